"""One list of scenarios for the clients in api/clients: each client against each kind of store.

This file has the scenarios for failures, and those that need a certain kind of store. scenario.py
has the helpers.
"""

import concurrent.futures
import contextlib
import json
import os
import signal
import threading
import unittest
import unittest.mock

import pytest

from cluster import LONG_TIMEOUTS, SLOTS, open_site, shard, slot_of, start_groups
from constants import BATCH_OPS_MAX, MIB
from drivers import AsyncioDriver, ChromiumDriver, Failure, NodeDriver, PythonDriver, op, varve
from feeds import FeedScenarios
from harness import WAIT_TIMEOUT_S, Daemon, b64, budget_choose, free_port, until
from keys import KeyScenarios
from locks import LockScenarios
from scenario import ENDLESS_S, EVERY_TRY, LONG_TTL_S
from tokens import bearer_token, token_lines, use_token_file
from transactions import TransactionScenarios, outside_in_each_attempt, outside_in_first_attempt

pytestmark = pytest.mark.integration


def url_without_server():
    return "http://127.0.0.1:%d" % free_port()


class Scenarios(KeyScenarios, TransactionScenarios, FeedScenarios, LockScenarios):
    def test_without_a_server_a_read_a_watch_and_a_lock_are_unavailable(self):
        """A watch and a lock wait out an outage, but only once the URL has proved to be right."""
        self.connect([url_without_server()], timeout=0.1)

        self.assert_fails("Unavailable", "get", self.prefix)
        self.call("watch", self.prefix)
        self.assert_fails("Unavailable", "next_commit")
        self.call("begin_lock", "holder", self.prefix)
        self.assert_fails("Unavailable", "await_lock", "holder")

    def test_a_write_goes_to_the_next_node_if_nothing_was_sent_to_the_first(self):
        counter = self.prefix + "k"
        self.call("connect", [url_without_server(), self.owner_url], token=self.token)

        if self.Driver is ChromiumDriver:  # fetch does not tell a page why it has failed
            self.assert_fails("OutcomeUnknown", "put", counter, "10")
        self.assertEqual(self.call("add", counter, 1), 1)

    def test_a_write_without_a_response_is_not_repeated_at_the_next_node(self):
        counter = self.prefix + "k"
        proxy = self.connect_through_proxy()
        self.connect([proxy.url, self.owner_url])
        proxy.lose_next(b'"add"', count=EVERY_TRY)

        self.assert_fails("OutcomeUnknown", "add", counter, 1)

        self.assertEqual(self.value_of(counter), "1")
        if self.Driver is not ChromiumDriver:  # it sends again by itself
            self.assertEqual(proxy.lost, 1)

    def test_patch_without_response_is_not_repeated(self):
        key, is_browser = self.prefix + "k", self.Driver is ChromiumDriver
        self.call("put", key, "{}")
        proxy = self.connect_through_proxy()
        self.connect([proxy.url, self.owner_url])
        proxy.lose_next(b'"patch"' if is_browser else b"PATCH /kv", count=EVERY_TRY)

        self.assert_fails("OutcomeUnknown", "patch", key, {"a": 1})

        self.assertEqual(self.value_of(key), '{"a":1}')
        if not is_browser:  # it sends again by itself
            self.assertEqual(proxy.lost, 1)

    def test_a_read_without_a_response_is_repeated(self):
        proxy = self.connect_through_proxy()
        self.connect([proxy.url, self.owner_url])
        proxy.lose_next(b"GET /kv")

        self.assertIsNone(self.call("get", self.prefix + "absent"))

        self.assertEqual(proxy.lost, 1)

    def leave_four_idle_connections(self, proxy):
        proxy.hold_requests(b"DELETE /kv")
        self.call("begin_calls", 4, "delete", self.prefix + "absent")
        until(lambda: len(proxy.held) >= 4)
        proxy.released.set()
        self.call("await_calls")

    def test_put_and_delete_are_not_repeated(self):
        """HTTP allows that on a connection that was used before, and some libraries would do it."""
        key = self.prefix + "k"
        for request, call in ((b"PUT /kv", ("put", key, "v")), (b"DELETE /kv", ("delete", key))):
            with self.subTest(request):
                proxy = self.connect_through_proxy()
                self.leave_four_idle_connections(proxy)
                proxy.lose_next(request, count=EVERY_TRY)

                self.assert_fails("OutcomeUnknown", *call)

                if self.Driver is not ChromiumDriver:  # it sends again by itself
                    self.assertEqual(proxy.lost, 1)

    def test_a_read_succeeds_although_all_idle_connections_get_a_reset(self):
        proxy = self.connect_through_proxy()
        self.leave_four_idle_connections(proxy)

        proxy.forget_connections("reset")

        self.assertEqual(self.call("count", self.prefix), 0)

    def assert_every_kind_of_call_is_refused(self, code):
        self.call("watch", self.prefix)
        self.call("begin_lock", "holder", self.prefix)
        for call in (
            ("next_commit",),
            ("await_lock", "holder"),
            ("get", self.prefix),
            ("put", self.prefix, ""),
            ("mirror", self.prefix),
        ):
            self.assertEqual(self.assert_fails("Refused", *call).code, code)

    def test_a_wrong_token_is_an_error_at_once(self):
        self.call("connect", self.urls, token="wrong", timeout=ENDLESS_S)

        self.assert_every_kind_of_call_is_refused("invalid_token")


class OneNode(Scenarios):
    token = "secret"
    VALUE_BYTES_MAX = MIB

    @classmethod
    def setUpClass(cls):
        cls.owner = Daemon(["--max-value-bytes=%d" % cls.VALUE_BYTES_MAX])
        cls.addClassCleanup(cls.owner.remove)
        use_token_file(cls.owner, token_lines({"app": ("read,write", cls.token)}))
        cls.driver = cls.start_driver()
        cls.addClassCleanup(cls.driver.close)
        cls.owner_url = cls.owner.start().url
        cls.urls = [cls.owner_url]

    def test_a_value_above_the_servers_limit_is_refused_with_the_servers_code(self):
        failure = self.assert_fails("Refused", "put", self.prefix, "x" * 2 * self.VALUE_BYTES_MAX)

        self.assertEqual(failure.code, "value_too_large")

    def test_get_many_takes_more_keys_than_a_batch_does(self):
        *absent, last = keys = [str(number) for number in range(BATCH_OPS_MAX + 1)]
        self.call("put", last, "v")

        items = self.call("get_many", keys)

        self.assertEqual(items, [None] * len(absent) + [self.call("get", last)])

    def test_a_transaction_beyond_a_batch_writes_nothing(self):
        """Its read becomes a check, which is one operation too many."""
        puts = [op("put", self.prefix + str(number), "") for number in range(BATCH_OPS_MAX)]

        failure = self.assert_fails("Refused", "transaction", [op("get", self.prefix), *puts])

        self.assertEqual((failure.code, self.call("count", self.prefix)), ("batch_too_large", 0))

    def test_renewals_and_watches_do_not_wait_for_a_connection(self):
        """Otherwise slow requests that use up max_connections would make the client lose a lock."""
        max_connections = 2

        def watch_sees_a_renewal(key):
            """False if the lock expires first, as it may on a busy machine."""
            proxy = self.connect_through_proxy(max_connections=max_connections)
            self.acquire("holder", key, ttl=2)
            proxy.hold_requests(b"DELETE /kv")
            self.call("begin_calls", max_connections + 3, "delete", self.prefix + "absent")
            until(lambda: len(proxy.held) >= max_connections)

            self.call("watch", key, progress=True)
            self.call("next_commit")  # the watch has begun
            renewal = self.call("next_commit")["changes"]

            self.assertEqual(len(proxy.held), max_connections)  # the other calls still wait
            proxy.released.set()
            self.call("await_calls")
            with contextlib.suppress(Failure):  # it may be lost by now
                self.call("end_lock", "holder")
            return renewal

        self.assertTrue(any(watch_sees_a_renewal(self.prefix + str(tries)) for tries in range(5)))

    def test_a_key_whose_time_of_change_is_after_the_year_9999_can_be_read(self):
        """The server takes times of up to 48 bits, but Python's datetime ends with that year."""
        key = self.prefix + "k"
        put = {"op": "put", "key": key, "value": b64(b"v"), "modified_at_ms": 2**48 - 1}
        self.owner.request("POST", "/kv/batch", {"ops": [put]}, bearer_token(self.token))

        self.assertEqual(self.value_of(key), "v")

    def test_a_transfer_on_a_slow_link_may_take_longer_than_the_timeout(self):
        """The timeout measures silence. A busy machine may need several tries."""

        def try_call(*call):
            with contextlib.suppress(Failure):
                return self.call(*call)

        proxy = self.connect_through_proxy(timeout=1)
        proxy.bytes_per_second = 400_000
        value = "x" * 600_000  # takes at least 1.5 s in each direction

        until(lambda: try_call("put", self.prefix, value))
        item = until(lambda: try_call("get", self.prefix))

        self.assertEqual(item["value"], value)

    def test_a_watch_with_progress_yields_empty_commits_for_writes_outside_its_prefix(self):
        self.call("watch", self.prefix, progress=True)
        self.call("next_commit")

        revision = self.call("put", "elsewhere", "v")

        while (commit := self.call("next_commit"))["revision"] < revision:
            pass
        self.assertEqual((commit["reset"], commit["changes"]), (False, []))

    def test_a_watch_or_mirror_that_cannot_begin_fails_although_reads_are_served(self):
        """Only one that has begun waits out an outage. Before, the cause may be permanent."""

        def read_is_served():
            with contextlib.suppress(Failure):  # the timeout is short
                return self.call("get", self.prefix) is None

        proxy = self.connect_through_proxy(timeout=0.3)
        until(read_is_served)

        proxy.lose_next(b"GET /changes", count=1000)  # all of them

        self.assert_fails("Unavailable", "mirror", self.prefix)
        self.call("watch", self.prefix)
        self.assert_fails("Unavailable", "next_commit")

    def test_a_watch_and_a_wait_for_a_lock_outlast_a_restart_of_the_server(self):
        self.call("watch", self.prefix)
        self.call("next_commit")

        self.owner.stop()
        self.call("begin_lock", "holder", "{unwatched}/lock", ttl=LONG_TTL_S)
        self.owner.start()

        self.call("await_lock", "holder")
        self.call("end_lock", "holder")
        self.call("get", self.prefix)  # unlike a write, it is repeated if its connection is dead
        revision = self.call("put", self.prefix + "k", "v")
        self.assertEqual(self.call("next_commit")["revision"], revision)


class OneNodeWithTls(OneNode):
    """Adds what a browser does not let a client do."""

    @classmethod
    def start_driver(cls):
        cls.owner.use_tls(is_ca=False)  # Deno refuses the certificate of a CA from a server
        cls.ca_file = cls.owner.certificate
        return cls.Driver(cls.ca_file)

    def use_driver(self, driver):
        """`self.call` goes to this driver for the rest of the test."""
        self.addCleanup(driver.close)
        self.call = driver.call

    def test_a_wrong_certificate_is_an_error_at_once(self):
        # The certificate is valid only for the address.
        self.connect([self.owner_url.replace("127.0.0.1", "localhost")], timeout=ENDLESS_S)
        self.assert_every_kind_of_call_is_refused("untrusted_certificate")

        # This client does not know the CA.
        self.use_driver(self.Driver(ca_file=None))
        self.connect(self.urls, timeout=ENDLESS_S)
        self.assert_every_kind_of_call_is_refused("untrusted_certificate")

    def test_plain_http_to_tls_port_hints_at_https(self):
        self.connect([self.owner_url.replace("https:", "http:")], timeout=1)

        write = self.assert_fails("OutcomeUnknown", "put", self.prefix + "k", "v")
        read = self.assert_fails("Unavailable", "get", self.prefix + "k")

        self.assertIn("write https://", str(write))
        self.assertIn("write https://", str(read))

    def test_writes_and_a_mirror_wait_out_a_restart(self):
        counter, writes = self.prefix + "k", 3
        self.call("mirror", self.prefix)

        self.owner.stop()
        until(lambda: self.mirror_holds({}, stale=True))
        self.call("begin_calls", writes, "add", counter, 1)
        self.owner.start()

        self.assertCountEqual(self.call("await_calls"), range(1, writes + 1))
        until(lambda: self.mirror_holds({"k": str(writes)}))

    def client_with_silent_connections(self, timeout):
        """Returns the `call` of a new client, whose idle connections lead nowhere."""
        self.use_driver(self.Driver())
        proxy = self.connect_through_proxy(timeout=timeout)
        self.leave_four_idle_connections(proxy)
        proxy.forget_connections("silence")
        return self.call

    def test_reads_and_writes_succeed_after_a_nat_has_forgotten_the_idle_connections(self):
        """A read tries a new connection after half of its timeout. A write has no second try, so no
        connection is used after four idle seconds. The read here takes longer than that."""
        writer = self.client_with_silent_connections(timeout=12)
        reader = self.client_with_silent_connections(timeout=12)

        self.assertIsNone(reader("get", self.prefix))
        self.assertEqual(writer("add", self.prefix, 1), 1)


class LargeReads(unittest.TestCase):
    def test_a_retry_reads_its_keys_one_by_one_if_they_are_too_large_for_a_batch(self):
        daemon = Daemon()
        self.addCleanup(daemon.remove)
        daemon.start()
        for key in "abc":
            daemon.request("PUT", "/raw/" + key, bytes(9 * MIB))  # 36 MiB together, in base64
        gets = [{"op": "get", "key": key} for key in "abc"]
        self.assertEqual(daemon.request("POST", "/kv/batch", {"ops": gets}).status, 413)

        # Unlike a plain get, these steps do not pass their values back to the test.
        reads = [outside_in_each_attempt("use_last_transaction", "get", key) for key in "abc"]
        for driver in PythonDriver(), NodeDriver():
            self.addCleanup(driver.close)
            driver.call("connect", daemon.url, timeout=WAIT_TIMEOUT_S)

            driver.call(
                "transaction", [*reads, op("get", "d"), outside_in_first_attempt("put", "d", "")]
            )

            self.assertEqual(driver.call("attempts"), 2)


class ThousandKeys(unittest.TestCase):
    @pytest.mark.races_timer
    def test_mirrors_end_with_the_keys_that_were_renewed(self):
        """The server restarts while the keys live. Nothing is written after that, so each mirror
        must notice the expiries by itself."""
        daemon = Daemon()
        self.addCleanup(daemon.remove)
        writer, *_ = drivers = [PythonDriver(), AsyncioDriver(), NodeDriver()]
        daemon.start()
        for driver in drivers:
            self.addCleanup(driver.close)
            driver.call("connect", daemon.url)
            driver.call("mirror", "k/")
        keys = ["k/%04d" % number for number in range(1000)]
        renewed = keys[::2]

        writer.call("batch", [op("put", key, "", ttl=6) for key in keys])
        writer.call("batch", [op("touch", key, ttl=LONG_TTL_S) for key in renewed])
        daemon.stop()
        daemon.start()

        for driver in drivers:
            until(
                lambda driver=driver: (
                    driver.call("last_callback") == {"stale": False, "keys": renewed}
                )
            )


class OnSite(Scenarios):
    """A subclass has `start_store`, which starts clusters."""

    @classmethod
    def settings(cls):
        return {"http_threads": 1, **LONG_TIMEOUTS}

    @classmethod
    def setUpClass(cls):
        cls.site = open_site(cls)
        cls.token, cls.driver = cls.site.token, cls.Driver(cls.site.ca_file)
        cls.addClassCleanup(cls.driver.close)
        cls.start_store()

    @property
    def owner_url(self):
        return self.owner.address_url


class Cluster(OnSite):
    """The first node that the client knows is down, except in the test of faults."""

    sends_add_to_paused_node = True

    @classmethod
    def start_store(cls):
        # The first of the group has etcd's leader, so it comes last here, which saves an election.
        cls.nodes = cls.site.group("n", **cls.settings()).start().nodes[::-1]
        cls.nodes[0].kill()
        cls.urls, cls.owner = [node.address_url for node in cls.nodes], cls.nodes[1]

    def kill_or_pause_each_node_in_turn(self, progress):
        """Restarts each when the client has made progress without it. The second one is paused."""

        def await_progress():
            progress.clear()
            self.assertTrue(progress.wait(WAIT_TIMEOUT_S))

        for _ in range(budget_choose(1, 1, 30)):
            for node in self.nodes:
                await_progress()
                node.signal(signal.SIGSTOP if node is self.nodes[1] else signal.SIGKILL)
                await_progress()  # perhaps of a write from before the fault
                await_progress()
                node.kill()
                node.start()

    def begin_watch_and_mirror_with_short_timeout(self):
        """Returns None if that timeout strikes before the first response."""
        try:
            self.connect(self.urls, timeout=1)
            self.call("mirror", self.prefix)
            self.call("watch", self.prefix)
            return self.call("next_commit")
        except Failure as failure:
            self.assertEqual(failure.kind, "Unavailable", failure)
            return None

    @pytest.mark.races_timer
    def test_counting_while_nodes_fail_repeats_no_add_and_a_watch_misses_none(self):
        counter = self.prefix + "k"
        self.nodes[0].start()  # it is down in all other tests
        self.addCleanup(self.nodes[0].kill)
        until(self.begin_watch_and_mirror_with_short_timeout, "the watch begins")

        sums, unknown, progress = [], 0, threading.Event()
        with concurrent.futures.ThreadPoolExecutor() as pool:
            faults = pool.submit(self.kill_or_pause_each_node_in_turn, progress)
            while not concurrent.futures.wait([faults], timeout=0.005).done:
                try:
                    sums.append(self.call("add", counter, 1))
                    progress.set()
                except Failure as failure:
                    self.assertIn(failure.kind, ("OutcomeUnknown", "Unavailable"))
                    unknown += failure.kind == "OutcomeUnknown"
        faults.result()

        # Each add has taken effect at most once. One that the paused node got has no response.
        self.assertEqual(sums, sorted(set(sums)))
        if self.sends_add_to_paused_node:
            self.assertGreater(unknown, 0)
        self.assertLessEqual(sums[-1], len(sums) + unknown)

        # The watch yields each value exactly once, and the mirror reaches the last one.
        for count in range(1, sums[-1] + 1):
            commit = self.call("next_commit")
            self.assertEqual([change["value"] for change in commit["changes"]], [str(count)])
        until(lambda: int(self.call("read_mirror")["values"].get(counter, 0)) >= sums[-1])


class Shards(OnSite):
    """The client knows only the group that does not have the test's keys."""

    @classmethod
    def start_store(cls):
        start_groups([cls.site.group(name, nodes=1, **cls.settings()) for name in ("low", "high")])
        cls.low, cls.high = cls.site.nodes
        shard(low=cls.low, high=cls.high)

    def setUp(self):
        tag = self.id().split(".")[-1]
        is_low = slot_of(tag) < SLOTS // 2
        self.owner, other = (self.low, self.high) if is_low else (self.high, self.low)
        self.urls = [other.address_url]
        super().setUp()

    def test_keys_without_a_tag_are_read_listed_and_deleted_across_groups(self):
        keys = ["k%d" % i for i in range(8)]  # both groups get some
        for key in keys:
            self.call("put", key, key)

        self.assertEqual([self.value_of(key) for key in keys], keys)
        self.assertEqual([item["key"] for item in self.call("range", "k")], keys)
        self.assertEqual([item["value"] for item in self.call("get_many", keys)], keys)
        self.assertEqual(self.call("keys", "k", after="k2", limit=4), ["k3", "k4", "k5", "k6"])
        self.assertEqual(self.call("keys", "k", after="k5", reverse=True), keys[:5][::-1])

        self.call("delete_range", "k")
        self.assertEqual(self.call("count", "k"), 0)

    def test_a_mirror_or_a_batch_of_keys_without_a_tag_is_refused(self):
        deletes = [op("delete", "k%d" % i) for i in range(8)]

        self.assertEqual(self.assert_fails("Refused", "mirror", "k").code, "needs_group")
        self.assertEqual(self.assert_fails("Refused", "batch", deletes).code, "cross_slot")

    def test_a_transaction_without_one_tag_is_refused(self):
        written = self.prefix + "k"
        reads = [op("get", "{a}/k"), op("get", "{b}/k")]

        for steps in reads, [*reads, op("put", written, "v")]:
            self.assertEqual(self.assert_fails("Refused", "transaction", steps).code, "cross_slot")

        self.assertIsNone(self.value_of(written))

    def test_a_lock_without_a_tag_passes_to_its_waiter(self):
        """The lock and the tickets of its queue may then belong to different groups."""
        first = self.acquire("first", "lock")
        self.call("begin_lock", "second", "lock", ttl=LONG_TTL_S)

        self.call("end_lock", "first")

        self.assertGreater(self.call("await_lock", "second")["revision"], first["revision"])
        self.call("end_lock", "second")


@pytest.mark.gate
class PythonOneNode(OneNodeWithTls, unittest.TestCase):
    Driver = PythonDriver

    def test_a_refusal_is_reported_although_it_arrives_before_the_body_is_sent(self):
        """The value is far larger than the buffers of a connection."""
        failure = self.assert_fails("Refused", "put", "k", "x" * 40 * MIB)

        self.assertEqual(failure.code, "value_too_large")

    def test_an_empty_ca_file_does_not_mean_the_cas_of_the_system(self):
        with unittest.mock.patch.dict(os.environ, VARVE_CACERT=os.devnull):
            self.assertRaisesRegex(ValueError, "no certificate", varve.connect, self.urls)

    def test_closing_the_client_ends_a_watch_in_another_thread_without_an_error(self):
        self.call("watch", self.prefix)
        self.call("next_commit")
        further_commits = self.driver.pool.submit(list, self.driver.feed)
        self.call("get", self.prefix)  # meanwhile the watch begins to wait for the server

        self.driver.db.close()

        self.assertEqual(further_commits.result(WAIT_TIMEOUT_S), [])


class PythonCluster(Cluster, unittest.TestCase):
    Driver = PythonDriver


class PythonShards(Shards, unittest.TestCase):
    Driver = PythonDriver


class AsyncioOneNode(PythonOneNode):
    Driver = AsyncioDriver


class AsyncioCluster(Cluster, unittest.TestCase):
    Driver = AsyncioDriver


class AsyncioShards(Shards, unittest.TestCase):
    Driver = AsyncioDriver


class ChromiumOneNode(OneNode, unittest.TestCase):
    Driver = ChromiumDriver

    @classmethod
    def start_driver(cls):
        driver = ChromiumDriver()
        cls.owner.args += ["--cors-origins", driver.site.origin]
        return driver

    # Of the requests of a transaction, only the commit contains this.
    COMMIT = b'"value"'

    def begin_increment_and_overtake_its_commit(self, proxy, key):
        """Another client sets the key to 10, while the proxy holds the increment's commit back."""
        proxy.hold_requests(self.COMMIT)
        self.call("begin_calls", 1, "increment_by_update", key)
        until(lambda: proxy.held)
        with varve.connect(self.urls, token=self.token, timeout=WAIT_TIMEOUT_S) as other:
            other.put(key, "10")
        proxy.released.set()

    def test_without_receipts_a_conflict_of_the_commit_itself_has_an_unknown_outcome(self):
        key = self.prefix + "k"
        self.begin_increment_and_overtake_its_commit(self.connect_through_proxy(), key)

        failure = self.assert_fails("OutcomeUnknown", "await_calls")

        self.assertIn("the browser may have sent this write twice", str(failure))
        self.assertEqual(self.value_of(key), "10")

    def test_with_receipts_a_conflict_of_the_commit_itself_is_retried(self):
        key = self.prefix + "k"
        proxy = self.connect_through_proxy(receipt_prefix=self.prefix + "receipts/")
        self.begin_increment_and_overtake_its_commit(proxy, key)

        self.call("await_calls")

        self.assertEqual(self.value_of(key), "11")

    def test_with_receipts_a_commit_that_the_browser_resends_succeeds_once(self):
        key, receipts = self.prefix + "k", self.prefix + "receipts/"
        proxy = self.connect_through_proxy(receipt_prefix=receipts)
        proxy.lose_next(self.COMMIT)

        revision = self.call("increment_by_update", key)

        item, [receipt] = self.call("get", key), self.call("range", receipts)
        self.assertEqual((proxy.lost, item["value"], item["revision"]), (1, "1", revision))
        self.assertIsNotNone(receipt["expires_at"])

    def test_with_receipts_a_late_copy_of_a_failed_commit_keeps_the_retry_from_being_applied(self):
        """The first commit requires that the key is absent. It fails, but a copy of it arrives when
        the key is absent again."""
        key = self.prefix + "k"
        proxy = self.connect_through_proxy(receipt_prefix=self.prefix + "receipts/")
        proxy.hold_requests(b'"get"')  # the prefetch of the second attempt
        self.call(
            "begin_calls",
            1,
            "transaction",
            [op("get", key), outside_in_first_attempt("put", key, ""), op("put", key, "ours")],
        )
        until(lambda: proxy.held)
        commit = next(sent for sent in proxy.sent if self.COMMIT in sent).split(b"\r\n\r\n")[-1]

        self.call("delete", key)
        self.owner.request(
            "POST",
            "/kv/batch",
            {"ops": list(map(json.loads, commit.splitlines()))},
            bearer_token(self.token),
        )
        written_by_copy = self.call("get", key)
        proxy.released.set()

        self.assert_fails("OutcomeUnknown", "await_calls")
        self.assertEqual(self.call("get", key), written_by_copy)

    def test_an_empty_prefix_for_receipts_is_refused(self):
        self.assert_fails("UsageError", "connect", self.urls, receipt_prefix="")

    def test_preflights_are_cached_but_values_are_not(self):
        """A browser that used its copy of a value would skip the GET, or make it conditional."""
        key, rounds = self.prefix + "k", 3
        proxy = self.connect_through_proxy()

        for _ in range(rounds):
            self.call("increment_by_update", key)
            self.call("get", key)
            self.call("range", self.prefix)

        sent = b"".join(proxy.sent)
        self.assertEqual(sent.count(b"OPTIONS /kv"), 3)  # the URLs of the key, a batch and a range
        self.assertEqual(sent.count(b"GET /kv"), 3 * rounds)
        self.assertNotIn(b"if-none-match", sent.lower())


class InChromium:
    Driver = ChromiumDriver

    @classmethod
    def settings(cls):
        return {**super().settings(), "cors_origins": cls.driver.site.origin}


class ChromiumCluster(InChromium, Cluster, unittest.TestCase):
    # A browser reads the counter before each add, and that read moves on to another node.
    # test_browser_resends.py covers an add whose response is lost.
    sends_add_to_paused_node = False


class ChromiumShards(InChromium, Shards, unittest.TestCase):
    pass
