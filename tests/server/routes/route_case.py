"""Helpers and constants that several files of this folder share.

slow/clients/one_store.sh also runs many of the route tests against a sharded store. one_store.py
beside it lists the ones that are allowed to fail there, so check that list when you rename a test.
"""

import concurrent.futures

from harness import ACCEPT_NDJSON, Case, Daemon, percent

NDJSON = [("Content-Type", "application/x-ndjson")]  # header fields of a request

ABSENT_REVISION = 0  # the revision of a key that does not exist
TABLE_HEADER_BYTES = 32  # the first block of an SSTable begins at this offset
TTL_MAX_S = 36525 * 86400  # LIMIT_TTL_S
CLOCK_TOLERANCE_S = 120  # for the time that passes between two steps of a test on a slow machine


class RouteCase(Case):
    """A `name` stands for the key `self.key(name)`, which no other test uses."""

    def kv_path(self, name=""):
        return "/kv/" + self.prefix + name

    def prefix_query(self, name=""):
        """Returns the query for this test's keys that begin with `name`."""
        return "prefix=" + percent(self.key(name))

    def get_item(self, name=""):
        """Returns the JSON response to a GET of a key that must exist."""
        answer = self.request("GET", self.kv_path(name))
        self.assertEqual(answer.status, 200, answer)
        return answer.json()

    def scan_own_keys(self, query=""):
        """Returns the first page of the keys with this test's prefix."""
        return self.scan("prefix=" + self.prefix + query)

    def names_of(self, items):
        """Returns the keys of these items without this test's prefix."""
        return [item["key"].removeprefix(self.prefix) for item in items]

    def export_own_keys(self, query=""):
        """Returns the NDJSON stream of the keys with this test's prefix, as bytes."""
        answer = self.request(
            "GET", "/kv/range?prefix=" + self.prefix + query, headers=ACCEPT_NDJSON
        )
        self.assertEqual(answer.status, 200, answer)
        return answer.body

    def post_ndjson_batch(self, lines):
        """Sends these bytes or this text as a batch in NDJSON, and returns the response."""
        return self.request("POST", "/kv/batch", lines, NDJSON)

    def assert_batch_rejected(self, ops, status, code=None, names=None):
        """Sends a batch that must be refused, and returns the problem document."""
        return self.assert_rejected(
            "POST", "/kv/batch", status, {"ops": ops}, code=code, names=names
        )

    def stats(self):
        return self.request("GET", "/stats").json()

    def flush(self):
        """Writes the memtable to a table, and waits for that."""
        self.assertEqual(self.request("POST", "/admin/flush?wait=true").status, 200)

    def compact(self):
        """Compacts the whole store, and waits for that."""
        self.assertEqual(self.request("POST", "/admin/compact?wait=true").status, 200)


def start_own_daemon(test, *args):
    """Starts a daemon with these flags, which is removed when `test` ends."""
    daemon = Daemon(args)
    test.addCleanup(daemon.remove)
    return daemon.start()


def run_in_threads(work, threads):
    """Calls work(0), work(1) and so on, each in its own thread. Returns the results in that order,
    or raises the first failure."""
    with concurrent.futures.ThreadPoolExecutor(threads) as pool:
        return list(pool.map(work, range(threads)))
