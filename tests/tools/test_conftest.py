"""Tests conftest.py, and the parts of the harness that need no build."""

import os
import shutil
import subprocess
import sys

import pytest

import harness
from conftest import EXIT_SKIPPED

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

TESTS_OF_WHICH_ONE_LACKS_A_MODULE = """
from harness import LazyModule

absent = LazyModule("no_such_module")

def test_needy():
    absent.function()

def test_plain():
    pass
"""


def run_pytest(folder, source, *options):
    """Runs a file of tests with this source, beside a copy of conftest.py."""
    shutil.copy(harness.TOP / "tests/conftest.py", folder)
    (folder / "test_example.py").write_text(source)
    env = {
        "PATH": os.environ["PATH"],
        "PYTHONDONTWRITEBYTECODE": "1",
        "PYTHONPATH": str(harness.TOP / "tests/support/python"),
    }
    return subprocess.run(
        [sys.executable, "-m", "pytest", "--tb=short", "-rN", *options],
        cwd=folder,
        env=env,
        stdout=subprocess.PIPE,
        text=True,
        check=False,
    )


def test_a_failure_names_the_failing_subtest_and_the_one_around_it(tmp_path):
    """Without a plugin, pytest before version 9 shows only the assertion, which all cases share."""
    done = run_pytest(tmp_path, TEST_WITH_NESTED_CASES)

    assert done.returncode == pytest.ExitCode.TESTS_FAILED, done.stdout
    named = [
        line.partition("in the case ")[2]
        for line in done.stdout.splitlines()
        if "in the case " in line
    ]
    assert named == ["size=1", "'pear'"], done.stdout  # from the inside out


@pytest.mark.parametrize(
    ("selected", "status", "summary"),
    [
        ("needy", EXIT_SKIPPED, " 1 skipped, 1 deselected "),
        ("needy or plain", 0, " 1 passed, 1 skipped "),
        ("plain", 0, " 1 passed, 1 deselected "),
    ],
)
def test_only_selected_tests_count_as_skipped(tmp_path, selected, status, summary):
    done = run_pytest(tmp_path, TESTS_OF_WHICH_ONE_LACKS_A_MODULE, "-k", selected)

    assert done.returncode == status, done.stdout
    assert summary in done.stdout


def test_a_file_may_require_nothing_while_it_is_imported(tmp_path):
    """This fails even where the module exists, so that the mistake shows on every machine."""
    done = run_pytest(tmp_path, 'import harness; harness.require_module("json")')

    assert done.returncode == pytest.ExitCode.INTERRUPTED, done.stdout
    assert "only a test may require something" in done.stdout


@pytest.mark.parametrize(
    ("ephemeral", "blocks_outside"),
    [
        (range(16000, 65536), (16000 - 10000 - 200) // 50),  # gVisor
        (range(1024, 61000), (65536 - 61000 - 200) // 50),
        (range(1024, 65536), 0),
    ],
)
def test_ports_outside_the_ephemeral_range_are_used_first(ephemeral, blocks_outside):
    """Blocks have 50 ports, and begin at 10000. A node's etcd listens up to 200 above its port."""
    firsts = harness.port_blocks(harness.WITH_ETCD, ephemeral)

    for first in firsts[:blocks_outside]:
        assert first not in ephemeral and first + 200 + 49 not in ephemeral
    assert len(firsts) > 1000  # the others remain as a last resort
