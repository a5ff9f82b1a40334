#!/usr/bin/python3
"""Tests that count.py counts the results in a log correctly, and never hides a failure."""

import unittest

import count

CHECK = '{}%: Checks: {}, Failures: {}, Errors: {}\n'


class CountTest(unittest.TestCase):
    def assert_counts(self, result, output, *expected):
        self.assertEqual(count.count_test(result, output), expected)

    def test_check(self):
        self.assert_counts('OK', 'rows\n' + CHECK.format(100, 7, 0, 0), 7, 0, 0)
        self.assert_counts('FAIL', CHECK.format(57, 7, 2, 1) + 'a.c:1:F: no\n', 4, 3, 0)

    def test_several_runs_in_one_program(self):
        self.assert_counts('OK', CHECK.format(100, 7, 0, 0) + CHECK.format(100, 5, 0, 0), 12, 0, 0)

    def test_a_case_of_check_that_the_machine_cannot_run(self):
        self.assert_counts('OK', 'SKIPPED [1] a: needs b\n' + CHECK.format(100, 7, 0, 0), 6, 0, 1)

    def test_pytest(self):
        self.assert_counts('OK', '== 4 passed, 2 skipped, 9 deselected in 0.10s ==\n', 4, 0, 2)
        self.assert_counts('FAIL', '= 1 failed, 4 passed, 2 errors in 61.0s (0:01:01) =\n', 4, 3, 0)

    def test_unittest(self):
        self.assert_counts('OK', '....\nRan 4 tests in 0.1s\n\nOK\n', 4, 0, 0)
        self.assert_counts('OK', 'Ran 4 tests in 0.1s\n\nOK (skipped=1)\n', 3, 0, 1)
        self.assert_counts(
            'FAIL', 'Ran 9 tests in 0.1s\n\nFAILED (failures=1, errors=2, skipped=3)\n', 3, 3, 3)

    def test_program_without_counts(self):
        self.assert_counts('OK', 'fine', 1, 0, 0)
        self.assert_counts('FAIL', '', 0, 1, 0)
        self.assert_counts('SKIP', '', 0, 0, 1)

    def test_result_of_meson_overrides_counts(self):
        for result in ('FAIL', 'TIMEOUT', 'ERROR', 'INTERRUPT', 'UNEXPECTEDPASS'):
            self.assert_counts(result, CHECK.format(100, 7, 0, 0), 7, 1, 0)
