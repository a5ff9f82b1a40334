"""Short runs of the load programs: counters.c and hostile.py. The slow scripts run them longer."""

import subprocess

import pytest

import hostile
from constants import KIB
from harness import ProcessCase, budget_choose, require_built
from resp import CommandCase

pytestmark = pytest.mark.concurrent


def lockstep_command(clients):
    """A round may take long here, because the test is about resources and not about latency."""
    return [require_built("LOCKSTEP"), "--clients", str(clients), "--round-seconds", "120"]


class Counters(ProcessCase):
    @pytest.mark.many_writers
    def test_concurrent_compare_and_set_loses_and_repeats_no_increment(self):
        """The program fails unless each counter equals its number of acknowledged increments."""
        command = [
            require_built("COUNTERS"),
            "--address",
            "127.0.0.1:%d" % self.daemon.port,
            "--seconds",
            str(budget_choose(1, 2, 3)),
        ]

        result = subprocess.run(command, capture_output=True, text=True, check=False)

        print(result.stdout + result.stderr)
        self.assertEqual(result.returncode, 0, result)
        self.daemon.stop()


class Hostile(ProcessCase):
    """Caches and timeouts are small, so that all limits are reached in a short time."""

    env = {
        "VARVE_MEMTABLE_BYTES": "8MiB",
        "VARVE_BLOCK_CACHE_BYTES": "16MiB",
        "VARVE_HEADER_TIMEOUT": "2s",
    }

    def test_under_hostile_http_traffic_a_normal_client_is_served_and_no_descriptor_leaks(self):
        """Slow, oversized, smuggled and flooding requests arrive at once; see hostile.py. The
        latency of the normal client and the memory are printed, but not checked."""
        port, pid = self.daemon.port, self.daemon.process.pid
        lockstep = lockstep_command(clients=budget_choose(128, 1024, 1024))
        hostile.raise_open_files_limit()
        hostile.put_large_values(port)
        before = hostile.usage_once_settled(port, pid)

        errors, attack, after = hostile.attack_and_check(
            port,
            pid,
            seconds=budget_choose(5, 9, 9),  # more than twice header_timeout
            slow_sender_count=budget_choose(200, 1000, 1000),
            lockstep=lockstep,
            before=before,
        )

        self.assertEqual(errors, [])  # a wrong response, a leak, or a daemon that is not ready
        latencies_ms = attack.results.pop("healthy")
        self.assertGreater(len(latencies_ms), 0)
        self.assertGreater(attack.results["slow_senders"], 0, "no slow sender was disconnected")
        print(
            "healthy client: %d requests, p99 %.1f ms; %s; memory %d to %d KiB"
            % (
                len(latencies_ms),
                hostile.percentile(latencies_ms, 0.99),
                attack.results,
                before.memory_bytes // KIB,
                after.memory_bytes // KIB,
            )
        )
        self.daemon.stop()


class HostileCommands(CommandCase):
    def test_under_hostile_redis_traffic_a_normal_client_is_served_and_no_descriptor_leaks(self):
        """Slow, oversized and flooding commands arrive at once; see hostile.py."""
        port, pid = self.daemon.port, self.daemon.process.pid
        lockstep = lockstep_command(clients=8)
        hostile.raise_open_files_limit()
        hostile.put_large_values(port)
        before = hostile.usage_once_settled(port, pid)

        errors, attack, _ = hostile.attack_and_check(
            port,
            pid,
            seconds=3,
            slow_sender_count=100,
            lockstep=lockstep,
            before=before,
            resp_port=self.resp_port,
        )

        self.assertEqual(errors, [])  # a wrong reply, a leak, or a daemon that is not ready
        self.assertGreater(len(attack.results["healthy"]), 0)  # it has a latency for each request
