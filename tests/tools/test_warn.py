#!/usr/bin/python3
"""Tests that warn.py reports clang's warnings for any of the sources, and nothing else."""

import json
import os
import shlex
import subprocess
import sys
import tempfile
import unittest

import warn

FLAGS = 'clang-19 -Ilibone.a.p -I. -Wall -Wextra -Werror -std=gnu11 -O0'.split()
CLEAN_SOURCE = '#include "shared.h"\nint %s(int a);\nint %s(int a)\n{\n    return a;\n}\n'
# A second process compiles the last two files. The planted one is the first of these.
FILES = warn.SOURCES_PER_PROCESS + 2
PLANTED_FILE = 'file%d.c' % (FILES - 2)
FAILURE = 1  # the exit status of warn.py


class WarnTest(unittest.TestCase):
    def setUp(self):
        self.directory = tempfile.TemporaryDirectory()
        self.addCleanup(self.directory.cleanup)
        self.write('shared.h', 'struct shared {\n    int a;\n};\n')

    def write(self, name, text):
        with open(os.path.join(self.directory.name, name), 'w', encoding='utf-8') as file:
            file.write(text)

    def run_among_clean_sources(self, planted, clang_flags=(), options=()):
        """Runs warn.py on sources without warnings, and one whose text is `planted`."""
        commands = []
        for i in range(FILES):
            name, function = 'file%d.c' % i, 'file%d' % i
            clean = CLEAN_SOURCE % (function, function)
            self.write(name, planted if name == PLANTED_FILE else clean)
            words = [*FLAGS, *clang_flags, '-MD', '-MQ', 'o', '-MF', 'd', '-o', name + '.o',
                     '-c', name]
            commands.append({'file': name, 'command': shlex.join(words)})
        self.write('compile_commands.json', json.dumps(commands))
        return subprocess.run([sys.executable, warn.__file__, *options, self.directory.name],
                              check=False, capture_output=True, text=True)

    def assert_source_fails_with(self, planted, *messages):
        """warn.py reports one error for each message, all in the planted file, and fails."""
        done = self.run_among_clean_sources(planted)
        for text in messages:
            self.assertIn(text, done.stdout)
        found = [line.partition(':')[0] for line in done.stdout.split('\n') if 'error: ' in line]
        self.assertEqual(found, [PLANTED_FILE] * len(messages), done.stdout)
        self.assertEqual(done.returncode, FAILURE)

    def test_clean_sources_pass_silently_and_leave_no_object_files(self):
        done = self.run_among_clean_sources('extern int none;\n')

        self.assertEqual((done.returncode, done.stdout, done.stderr), (0, '', ''))
        self.assertFalse([name for name in os.listdir(self.directory.name) if name.endswith('.o')])

    def test_each_of_several_warnings_in_a_source_is_reported(self):
        self.assert_source_fails_with(
            '#include <stdio.h>\n'
            'void f(void) { int a; }\n'
            'void h(long a) { printf("%d", a); }\n'
            'int g(int a, unsigned b) { return a < b; }\n',
            '-Wunused-variable', '-Wformat', '-Wsign-compare')

    def test_a_warning_that_needs_flow_analysis_is_reported(self):
        self.assert_source_fails_with('int f(void) { int a; return a; }\n', '-Wuninitialized')

    def test_a_warning_that_only_the_end_of_a_file_reveals_is_reported(self):
        self.assert_source_fails_with('static void f(void) {}\n', '-Wunused-function')

    def test_a_syntax_error_is_reported(self):
        self.assert_source_fails_with('int f(void) { return 1 }\n', 'expected')

    def test_an_error_that_only_code_generation_finds_is_reported(self):
        """This is why warn.py lets clang generate LLVM IR, and does more than check the syntax."""
        self.assert_source_fails_with('void f(void) __attribute__((alias("none")));\n',
                                      'alias must point')

    def test_a_finding_of_the_static_analyser_is_a_failure(self):
        leak = '#include <stdlib.h>\nint f(void) { char *a = malloc(1); return a != NULL; }\n'

        done = self.run_among_clean_sources(leak, options=['--analyze', self.directory.name])

        self.assertIn('unix.Malloc', done.stdout)  # the name of the checker that finds leaks
        self.assertEqual(done.returncode, FAILURE)

    def test_a_warning_is_printed_but_no_failure_in_a_build_without_werror(self):
        done = self.run_among_clean_sources('void f(void) { int a; }\n', clang_flags=['-Wno-error'])

        self.assertIn('warning: ', done.stdout)
        self.assertEqual(done.returncode, 0)
