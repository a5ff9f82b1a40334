"""A full disk, simulated by a limit on file sizes, which needs no privileges.
tests/engine/faults/test_full_disk.c tests the effects on the engine, with deletes and
compactions."""

import resource
import unittest

from harness import RAW, Daemon, budget_choose

FILE_BYTES = 8192  # smaller than any log segment


class FullDisk(unittest.TestCase):
    def setUp(self):
        self.daemon = Daemon(["--memtable-bytes=1MiB"])
        self.addCleanup(self.daemon.remove)
        self.daemon.start()
        self.values = {}

    def limit(self, size):
        hard = resource.prlimit(self.daemon.process.pid, resource.RLIMIT_FSIZE)[1]
        resource.prlimit(self.daemon.process.pid, resource.RLIMIT_FSIZE, (size, hard))

    def put(self, key, value):
        status = self.daemon.request("PUT", "/kv/" + key, value, RAW).status
        if status == 200:
            self.values[key] = value
        return status

    def expect_values(self):
        for key, value in self.values.items():
            answer = self.daemon.request("GET", "/kv/%s?raw" % key)
            self.assertEqual((answer.status, answer.body), (200, value), key)

    def wait_for_health(self, status):
        self.daemon.until(lambda: self.daemon.request("GET", "/health").status == status)

    def test_reads_continue_and_writes_recover(self):
        for n in range(budget_choose(50, 200, 1000)):
            self.assertEqual(self.put("k%d" % n, b"v" * 9000), 200)
        self.limit(FILE_BYTES)
        # 503: a part was written to the log, so the outcome is unknown.
        self.assertIn(self.put("refused", b"v" * 9000), (500, 503, 507))
        self.wait_for_health(503)
        self.expect_values()
        self.limit(resource.RLIM_INFINITY)
        self.wait_for_health(200)  # although nobody writes
        self.assertEqual(self.put("again", b"v"), 200)
        self.expect_values()

    def test_starts_on_a_full_disk(self):
        for n in range(budget_choose(50, 200, 1000)):
            self.assertEqual(self.put("k%d" % n, b"v" * 9000), 200)
        self.daemon.kill()
        soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
        resource.setrlimit(resource.RLIMIT_FSIZE, (FILE_BYTES, hard))
        try:
            self.daemon.start(wait=False)
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
        self.daemon.until(lambda: self.daemon.responds_ok("/kv/k0?raw"))
        self.expect_values()
        answer = self.daemon.request("GET", "/health")
        self.assertEqual((answer.status, answer.json()["status"]), (503, "no_space"))
        self.assertIn("File too large", answer.json()["reason"])
        ready = self.daemon.request("GET", "/health/ready")
        self.assertEqual((ready.status, ready.json()["status"]), (200, "no_space"))
        self.assertEqual(self.put("refused", b"v"), 507)
        self.limit(resource.RLIM_INFINITY)
        self.wait_for_health(200)
        self.assertEqual(self.put("again", b"v"), 200)
        self.expect_values()
        self.daemon.stop()
