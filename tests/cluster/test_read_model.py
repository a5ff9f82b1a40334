"""Spin finds no stale read in read_barrier.pml, and finds one without each of its rules."""

import os
import subprocess
import tempfile
import unittest

import pytest

from harness import budget_choose, require_program

pytestmark = pytest.mark.integration

MODEL = os.path.join(os.path.dirname(os.path.abspath(__file__)), "read_barrier.pml")
STALE_READ = "assertion violated (version>=acknowledged)"


def search(**switches):
    """Visits all states of the model, up to the first error. Returns Spin's report. The head
    of the model explains the switches."""
    defines = ["-D%s=%d" % pair for pair in switches.items()]
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run([require_program("spin"), "-a", *defines, MODEL], cwd=folder, check=True)
        subprocess.run(
            ["cc", "-O1", "-w", "-DSAFETY", "-DMEMLIM=8000", "-o", "pan", "pan.c"],
            cwd=folder,
            check=True,
        )

        # -E: a read that is left to an entry blocks in the model, which is no error.
        return subprocess.run(
            ["./pan", "-E", "-n"], cwd=folder, check=True, text=True, stdout=subprocess.PIPE
        ).stdout


class Model(unittest.TestCase):
    def test_a_complete_search_finds_no_stale_read(self):
        for voters in budget_choose([3], [3], [2, 3, 4, 5]):
            with self.subTest(voters=voters):
                report = search(VOTERS=voters, ENTRIES=budget_choose(3, 3, 4))

                self.assertIn("errors: 0", report)
                self.assertNotRegex(report, "not completed|too small")

    def test_reads_pass_after_an_election_and_a_change_of_members(self):
        """Rules that allowed no read would also allow no stale one. NEVER_READS adds the assertion
        that no such read passes, which begins with `version == 0`. Spin must refute it."""
        self.assertIn("(version==0)", search(NEVER_READS=1, ENTRIES=3))

    def test_a_read_can_be_stale_if_it_may_ask_the_leader(self):
        self.assertIn(STALE_READ, search(ASKS_LEADER=1, ENTRIES=2))

    def test_a_read_can_be_stale_if_five_voters_are_allowed(self):
        self.assertIn(STALE_READ, search(VOTERS=5, VOTERS_MAX=5, ENTRIES=2))

    def test_a_read_can_be_stale_if_the_leader_may_have_been_removed(self):
        self.assertIn(STALE_READ, search(ANY_LEADER=1, VOTERS=4, CHANGES=1, ENTRIES=3))

    def test_a_read_can_be_stale_if_it_compares_the_term_instead_of_the_index(self):
        self.assertIn(STALE_READ, search(COMPARES_TERM=1, CHANGES=0, ENTRIES=3))
