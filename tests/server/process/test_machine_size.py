"""The server's memory, as if the machine had more or fewer cores and memory."""

import concurrent.futures
import random
import re
import unittest
from pathlib import Path

import pytest

from harness import Daemon, b64, until
from nemesis import Switches

# Sanitizers replace the allocator, so this needs the release build.
pytestmark = pytest.mark.integration

VALUE = random.randbytes(1_000_000)
CLIENTS = 48


class MachineSize(unittest.TestCase):
    def start(self, cores, memory_mib, *args):
        daemon = Daemon(["--http-threads=auto", *args])
        self.addCleanup(daemon.remove)
        switches = Switches(daemon.dir)
        switches.set("cores", cores)
        switches.set("memory_mib", memory_mib)
        daemon.env = switches.env()
        return daemon.start()

    def memory_mib(self, daemon, figure):
        status = Path("/proc/%d/status" % daemon.process.pid).read_text()
        return int(re.search(figure + r":\s*(\d+)", status)[1]) >> 10

    def load(self, daemon):
        """Writes and reads 480 MB in large values, which go through the workers."""
        def work(client):
            with daemon.connect() as conn:
                for number in range(10):
                    target = "/kv/%d/%d" % (number, client)
                    until(lambda target=target:
                          conn.request("PUT", target + "?sync=false", body).status == 200)
                    until(lambda target=target: conn.request("GET", target).status == 200)

        body = ('{"value":"%s"}' % b64(VALUE)).encode()
        with concurrent.futures.ThreadPoolExecutor(CLIENTS) as pool:
            list(pool.map(work, range(CLIENTS)))

    def test_512_mib_are_enough_with_any_number_of_cores(self):
        for cores in 2, 64:
            daemon = self.start(cores, 512)
            self.load(daemon)
            print(cores, "cores:", self.memory_mib(daemon, "VmHWM"), "MiB")
            self.assertLess(self.memory_mib(daemon, "VmHWM"), 512)
            daemon.stop()

    def test_a_memory_budget_holds_on_a_large_machine(self):
        daemon = self.start(64, 256 << 10, "--memory-budget=64MiB", "--memtable-bytes=8MiB")
        self.load(daemon)
        print(self.memory_mib(daemon, "RssAnon"), "MiB")
        self.assertLess(self.memory_mib(daemon, "RssAnon"), 64 + 64)

    def test_large_buffers_are_kept_if_memory_is_ample(self):
        def page_faults():
            return int(Path("/proc/%d/stat" % daemon.process.pid).read_text().split()[9])

        daemon = self.start(2, 16 << 10)
        with daemon.connect() as conn:
            conn.request("PUT", "/raw/large", VALUE)
            before = page_faults()
            for _ in range(100):
                self.assertEqual(conn.request("GET", "/kv/large").status, 200)
        print((page_faults() - before) / 100, "page faults for each GET")
        self.assertLess(page_faults() - before, 100 * 50)
