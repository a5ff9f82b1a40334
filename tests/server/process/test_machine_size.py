"""The server's memory, as if the machine had more or fewer cores and memory."""

import concurrent.futures
import random
import unittest
from pathlib import Path

import pytest

from harness import Daemon, b64, until
from nemesis import Switches
from probes import memory_mib

# Sanitizers replace the allocator, so this needs the release build.
pytestmark = pytest.mark.integration

VALUE = random.randbytes(1_000_000)
CLIENTS = 48


class MachineSize(unittest.TestCase):
    def start(self, *args, cores, machine_mib):
        daemon = Daemon(["--http-threads=auto", *args])
        self.addCleanup(daemon.remove)
        switches = Switches(daemon.dir)
        switches.set("cores", cores)
        switches.set("memory_mib", machine_mib)
        daemon.env = switches.env()
        return daemon.start()

    def write_and_read_480_mb(self, daemon):
        """The values are large, so they go through the workers. Refused requests are repeated."""

        def work(client):
            with daemon.connect() as conn:
                for number in range(10):
                    target = "/kv/%d/%d" % (number, client)
                    until(
                        lambda target=target: (
                            conn.request("PUT", target + "?sync=false", body).status == 200
                        )
                    )
                    until(lambda target=target: conn.request("GET", target).status == 200)

        body = ('{"value":"%s"}' % b64(VALUE)).encode()
        with concurrent.futures.ThreadPoolExecutor(CLIENTS) as pool:
            list(pool.map(work, range(CLIENTS)))

    def test_the_server_stays_within_a_machine_of_512_mib_with_any_number_of_cores(self):
        for cores in 2, 64:
            daemon = self.start(cores=cores, machine_mib=512)

            self.write_and_read_480_mb(daemon)

            peak_mib = memory_mib(daemon, "VmHWM")
            print(cores, "cores:", peak_mib, "MiB")
            self.assertLess(peak_mib, 512)
            daemon.stop()

    def test_a_small_memory_budget_holds_on_a_large_machine(self):
        """The budget is that of the store. The test allows the rest of the server as much again."""
        budget_mib = 64
        daemon = self.start(
            "--memory-budget=%dMiB" % budget_mib,
            "--memtable-bytes=8MiB",
            cores=64,
            machine_mib=256 * 1024,
        )

        self.write_and_read_480_mb(daemon)

        resident_mib = memory_mib(daemon, "RssAnon")
        print(resident_mib, "MiB")
        self.assertLess(resident_mib, 2 * budget_mib)

    def test_large_buffers_are_reused_without_page_faults_if_memory_is_ample(self):
        """A response of over 1 MB in fresh memory would take over 240 faults, one for each page."""

        def page_faults():
            fields = Path("/proc/%d/stat" % daemon.process.pid).read_text().split()
            return int(fields[9])  # minflt in proc(5)

        daemon = self.start(cores=2, machine_mib=16 * 1024)
        conn = self.enterContext(daemon.connect())
        conn.request("PUT", "/raw/large", VALUE)
        gets, before = 100, page_faults()

        for _ in range(gets):
            self.assertEqual(conn.request("GET", "/kv/large").status, 200)

        faults_per_get = (page_faults() - before) / gets
        print(faults_per_get, "page faults for each GET")
        self.assertLess(faults_per_get, 50)
