"""The model of etcd in tests/simulation responds to a node's calls as the real one does."""

import contextlib
import json
import os
import subprocess
import tempfile
import unittest
from urllib.request import urlopen

import pytest

from cluster.etcd import EtcdProcess
from harness import free_port, require, until

# An election between two calls would change their results.
pytestmark = [pytest.mark.integration, pytest.mark.races_timer]


def results_of(program, *arguments):
    require(program in os.environ, "the simulation in this build")
    output = subprocess.check_output([os.environ[program], *arguments], text=True, timeout=300)
    return [line for line in output.splitlines() if line.startswith("> ")]


def new_url():
    return "http://127.0.0.1:%d" % free_port()


class Contract(unittest.TestCase):
    def start_three_members(self):
        folder = self.enterContext(tempfile.TemporaryDirectory())
        members = [
            EtcdProcess(name, new_url(), new_url(), f"{folder}/{name}", f"{folder}/{name}.log")
            for name in "abc"
        ]
        for member in members:
            self.addCleanup(member.kill)
            member.launch("--pre-vote", members=members)

        # The cluster's version takes entries of Raft, which must not come between the calls.
        def has_agreed_on_its_version(member):
            with contextlib.suppress(OSError), urlopen(member.url + "/version") as response:
                versions = json.load(response)
                return (
                    versions["etcdserver"].split(".")[:2] == versions["etcdcluster"].split(".")[:2]
                )

        until(lambda: all(map(has_agreed_on_its_version, members)), "etcd has started")
        return members

    def test_the_model_and_etcd_give_the_same_results(self):
        members = self.start_three_members()

        of_etcd = results_of(
            "CONTRACT_OF_ETCD",
            *(member.url for member in members),
            *(str(member.process.pid) for member in members),
        )
        of_model = results_of("CONTRACT_OF_MODEL", "0")  # any seed

        self.maxDiff = None
        self.assertEqual(of_model, of_etcd)
        self.assertIn("no leader", of_etcd[-1])  # so both have run to the end
