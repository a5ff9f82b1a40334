#!/usr/bin/python3
"""Tests that count.py counts the results in a log correctly, and never hides a failure."""

import unittest

import count


def summary_of_check(checks, failures=0, errors=0):
    """The line with which a program of tests in C ends."""
    percent = 100 * (checks - failures - errors) // checks
    return f"{percent}%: Checks: {checks}, Failures: {failures}, Errors: {errors}\n"


class CountTest(unittest.TestCase):
    def assert_counts(self, meson_result, output, passed=0, failed=0, skipped=0):
        self.assertEqual(count.count_test(meson_result, output), (passed, failed, skipped))

    def test_cases_in_c_count_as_passed_unless_they_are_failures_or_errors(self):
        self.assert_counts("OK", "rows\n" + summary_of_check(checks=7), passed=7)

        output = summary_of_check(checks=7, failures=2, errors=1) + "a.c:1:F: no\n"
        self.assert_counts("FAIL", output, passed=7 - 2 - 1, failed=2 + 1)

    def test_several_summaries_of_one_program_are_added_up(self):
        output = summary_of_check(checks=7) + summary_of_check(checks=5)

        self.assert_counts("OK", output, passed=7 + 5)

    def test_a_case_in_c_that_the_machine_cannot_run_counts_as_skipped(self):
        """The library Check cannot skip a case, so its summary takes that one for passed."""
        output = "SKIPPED [1] a: needs b\n" + summary_of_check(checks=7)

        self.assert_counts("OK", output, passed=7 - 1, skipped=1)

    def test_cases_that_pytest_has_deselected_do_not_count(self):
        self.assert_counts(
            "OK", "== 4 passed, 2 skipped, 9 deselected in 0.10s ==\n", passed=4, skipped=2
        )

    def test_errors_of_pytest_count_as_failed(self):
        self.assert_counts(
            "FAIL", "= 1 failed, 4 passed, 2 errors in 61.0s (0:01:01) =\n", passed=4, failed=1 + 2
        )

    def test_cases_of_unittest_count_as_passed_unless_its_last_line_says_otherwise(self):
        self.assert_counts("OK", "....\nRan 4 tests in 0.1s\n\nOK\n", passed=4)
        self.assert_counts("OK", "Ran 4 tests in 0.1s\n\nOK (skipped=1)\n", passed=4 - 1, skipped=1)
        self.assert_counts(
            "FAIL",
            "Ran 9 tests in 0.1s\n\nFAILED (failures=1, errors=2, skipped=3)\n",
            passed=9 - 1 - 2 - 3,
            failed=1 + 2,
            skipped=3,
        )

    def test_a_program_without_a_summary_counts_as_one_case(self):
        self.assert_counts("OK", "fine", passed=1)
        self.assert_counts("FAIL", "", failed=1)
        self.assert_counts("SKIP", "", skipped=1)

    def test_a_program_that_meson_finds_failed_counts_as_failed_whatever_it_has_printed(self):
        """It may crash or hang after its summary, for example in a sanitizer's check for leaks."""
        for meson_result in ("FAIL", "TIMEOUT", "ERROR", "INTERRUPT", "UNEXPECTEDPASS"):
            with self.subTest(meson_result):
                self.assert_counts(meson_result, summary_of_check(checks=7), passed=7, failed=1)
