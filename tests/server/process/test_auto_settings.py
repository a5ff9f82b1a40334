"""Only settings that are `auto` follow the machine, which has 256 MiB here."""

import signal
import unittest
from pathlib import Path

import pytest

from constants import MIB
from harness import Daemon, run_varved
from nemesis import Switches
from probes import metric

pytestmark = pytest.mark.quick

# Each setting with the metric of its effect, and with what `auto` gives in 256 MiB and in 2 GiB.
SIZES_MIB = {
    "block_cache_bytes": ("varve_cache_limit_bytes", 32, 256),
    "bodies_in_flight_bytes": ('varve_resource_limit{resource="body_bytes"}', 32, 256),
    "responses_in_flight_bytes": ("varve_http_response_bytes_in_flight_limit", 32, 256),
}
WARNING = "exceeds the limit of 256 MiB"


class SmallMachine(unittest.TestCase):
    def start(self, settings, cores=4):
        self.daemon = Daemon(["--http-threads=auto"])
        self.addCleanup(self.daemon.remove)
        self.file = Path(self.daemon.dir, "varved.conf")
        self.file.write_text(settings)
        switches = Switches(self.daemon.dir)
        switches.set("memory_mib", 256)
        switches.set("cores", cores)
        self.daemon.env = switches.env() | {"VARVE_CONFIG": str(self.file)}
        self.daemon.start()

    def config_in_use(self):
        return self.daemon.request("GET", "/stats").json()["config"]

    def test_a_printed_configuration_keeps_following_the_machine(self):
        self.start(run_varved("--print-config").stdout)

        self.assertNotIn("auto", self.config_in_use().values())
        for name, (series, small_mib, _) in SIZES_MIB.items():
            self.assertEqual(self.config_in_use()[name], "%dMiB" % small_mib)
            self.assertEqual(metric(self.daemon, series), small_mib * MIB, name)
        self.daemon.stop()
        self.assertNotIn(WARNING, self.daemon.log())

    def test_a_size_that_is_usual_on_larger_machines_is_obeyed_with_a_warning(self):
        for name, (series, _, usual_mib) in SIZES_MIB.items():
            with self.subTest(name):
                self.start("%s = %dMiB\n" % (name, usual_mib))

                self.assertEqual(metric(self.daemon, series), usual_mib * MIB)
                self.assertEqual(self.config_in_use()["memtable_bytes"], "16MiB")  # still auto
                self.daemon.wait_for_log_lines(WARNING)

    def test_many_cores_start_only_the_threads_that_the_memory_allows(self):
        self.start("", cores=192)

        self.assertEqual(self.config_in_use()["http_threads"], "4")
        self.assertLess(len(list(Path("/proc/%d/task" % self.daemon.process.pid).iterdir())), 50)

    def test_a_reload_returns_a_setting_to_auto(self):
        self.start("bodies_in_flight_bytes = 256MiB\n")

        self.file.write_text("")
        self.daemon.signal(signal.SIGHUP)

        self.daemon.wait_for_log_lines("reload: done")
        self.assertIn("bodies_in_flight_bytes = auto (was 256MiB)", self.daemon.log())
        self.assertNotIn("needs a restart", self.daemon.log())
        self.assertEqual(self.config_in_use()["bodies_in_flight_bytes"], "32MiB")
