"""Short runs of the load programs: counters and hostile traffic."""

import subprocess

import pytest

import hostile
from harness import ProcessCase, budget_choose, require_built
from resp import CommandCase

pytestmark = pytest.mark.concurrent

ATTACK_S = budget_choose(5, 9, 9)


class Counters(ProcessCase):
    def test_counters_equal_the_increments(self):
        result = subprocess.run([require_built("COUNTERS"), "--address",
                                 "127.0.0.1:%d" % self.daemon.port, "--seconds",
                                 str(budget_choose(1, 2, 3))],
                                capture_output=True, text=True, check=False)
        print(result.stdout + result.stderr)
        self.assertEqual(result.returncode, 0, result)
        self.daemon.stop()


class Hostile(ProcessCase):
    """Small caches and deadlines, so that all limits are reached in a short time. The latency of
    the normal client is printed, but not checked."""

    env = {"VARVE_MEMTABLE_BYTES": "8MiB", "VARVE_BLOCK_CACHE_BYTES": "16MiB",
           "VARVE_HEADER_TIMEOUT": "2s"}

    def test_resources_are_released(self):
        lockstep = [require_built("LOCKSTEP"), "--clients", str(budget_choose(128, 1024, 1024)),
                    "--round-seconds", "120"]
        senders = budget_choose(200, 1000, 1000)
        hostile.raise_limit()
        pid = self.daemon.process.pid
        hostile.prepare(self.daemon.port)
        before = hostile.settled(self.daemon.port, pid)
        errors, attack, after = hostile.attack_once(self.daemon.port, pid, ATTACK_S, senders,
                                                    lockstep, before)
        self.assertEqual(errors, [])
        took = attack.results.pop("healthy")
        self.assertGreater(len(took), 0)
        self.assertGreater(attack.results["slow_senders"], 0, "no slow sender was ended")
        print("healthy client: %d requests, p99 %.1f ms; %s; memory %d to %d KiB"
              % (len(took), hostile.percentile(took, 0.99), attack.results,
                 before.memory >> 10, after.memory >> 10))
        self.daemon.stop()


class HostileCommands(CommandCase):
    def test_resources_are_released(self):
        lockstep = [require_built("LOCKSTEP"), "--clients", "8", "--round-seconds", "120"]
        port, pid = self.daemon.port, self.daemon.process.pid
        hostile.raise_limit()
        hostile.prepare(port)
        errors, attack, _ = hostile.attack_once(port, pid, 3, 100, lockstep,
                                                hostile.settled(port, pid), self.resp_port)
        self.assertEqual(errors, [])
        self.assertGreater(len(attack.results["healthy"]), 0)
