"""A full disk, simulated by a limit on file sizes, which needs no privileges.
tests/engine/faults/test_full_disk.c tests the effects on the engine, with deletes and
compactions."""

import resource

from harness import RAW, ProcessCase, budget_choose

FILE_BYTES_WHEN_FULL = 8192  # smaller than any segment of the WAL
VALUE = b"v" * 9000


class FullDisk(ProcessCase):
    args = ("--memtable-bytes=1MiB",)

    def setUp(self):
        super().setUp()
        self.acknowledged = {}
        for number in range(budget_choose(50, 200, 1000)):
            self.assertEqual(self.try_put("k%d" % number, VALUE), 200)

    def limit_file_size(self, size):
        hard = resource.prlimit(self.daemon.process.pid, resource.RLIMIT_FSIZE)[1]
        resource.prlimit(self.daemon.process.pid, resource.RLIMIT_FSIZE, (size, hard))

    def start_on_a_full_disk(self):
        """The daemon inherits the limit from this process."""
        soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
        resource.setrlimit(resource.RLIMIT_FSIZE, (FILE_BYTES_WHEN_FULL, hard))
        try:
            self.daemon.start(wait=False)
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
        self.daemon.until(lambda: self.daemon.responds_ok("/kv/k0?raw"))

    def try_put(self, key, value):
        """Returns the status."""
        status = self.daemon.request("PUT", "/kv/" + key, value, RAW).status
        if status == 200:
            self.acknowledged[key] = value
        return status

    def assert_all_acknowledged_values_are_readable(self):
        for key, value in self.acknowledged.items():
            self.assertEqual(self.get(key), value, key)

    def wait_for_health(self, status):
        self.daemon.until(lambda: self.daemon.request("GET", "/health").status == status)

    def test_reads_continue_on_a_full_disk_and_writes_resume_when_there_is_space_again(self):
        self.limit_file_size(FILE_BYTES_WHEN_FULL)

        # It is a 503 if a part was written to the WAL, so that the outcome is unknown.
        self.assertIn(self.try_put("refused", VALUE), (500, 503, 507))
        self.wait_for_health(503)
        self.assert_all_acknowledged_values_are_readable()

        self.limit_file_size(resource.RLIM_INFINITY)

        self.wait_for_health(200)  # although nobody writes
        self.assertEqual(self.try_put("again", b"v"), 200)
        self.assert_all_acknowledged_values_are_readable()

    def test_after_a_crash_the_server_starts_on_a_full_disk_and_serves_reads(self):
        self.daemon.kill()

        self.start_on_a_full_disk()

        # It reports the trouble, but is ready, so that a load balancer still sends it reads.
        self.assert_all_acknowledged_values_are_readable()
        health = self.daemon.request("GET", "/health")
        self.assertEqual((health.status, health.json()["status"]), (503, "no_space"))
        self.assertIn("File too large", health.json()["reason"])  # the error of the size limit
        ready = self.daemon.request("GET", "/health/ready")
        self.assertEqual((ready.status, ready.json()["status"]), (200, "no_space"))
        self.assertEqual(self.try_put("refused", b"v"), 507)

        # With space, it accepts writes without a restart.
        self.limit_file_size(resource.RLIM_INFINITY)
        self.wait_for_health(200)
        self.assertEqual(self.try_put("again", b"v"), 200)
        self.assert_all_acknowledged_values_are_readable()
        self.daemon.stop()
