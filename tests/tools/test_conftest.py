"""Tests that conftest.py makes a failure name its subTest. No build is needed."""

import os
import shutil
import subprocess
import sys

import pytest

from harness import TOP

# Of its six cases, only the small pear fails.
TEST_WITH_NESTED_CASES = """
import unittest

class Fruit(unittest.TestCase):
    def test_all_but_one_case_pass(self):
        for number, name in enumerate(["apple", "pear", "plum"]):
            with self.subTest(name):
                for size in (10, 1):
                    with self.subTest(size=size):
                        self.assertFalse(number == 1 and size == 1)
"""


def test_a_failure_names_the_failing_subtest_and_the_one_around_it(tmp_path):
    """Without a plugin, pytest before version 9 shows only the assertion, which all cases share."""
    shutil.copy(TOP / "tests/conftest.py", tmp_path)
    (tmp_path / "test_fruit.py").write_text(TEST_WITH_NESTED_CASES)
    env = {
        "PATH": os.environ["PATH"],
        "PYTHONDONTWRITEBYTECODE": "1",
        "PYTHONPATH": str(TOP / "tests/support/python"),
    }

    done = subprocess.run(
        [sys.executable, "-m", "pytest", "--tb=short", "-rN"],
        cwd=tmp_path,
        env=env,
        stdout=subprocess.PIPE,
        text=True,
        check=False,
    )

    assert done.returncode == pytest.ExitCode.TESTS_FAILED, done.stdout
    named = [
        line.partition("in the case ")[2]
        for line in done.stdout.splitlines()
        if "in the case " in line
    ]
    assert named == ["size=1", "'pear'"], done.stdout  # from the inside out
