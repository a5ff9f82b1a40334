"""The scenarios for locks; see scenario.py.

A lock is a key whose value is its holder's id. Those who wait for it have tickets under KEY.queue/.
The tests give each holder a name, by which they refer to its `with` block in the driver.
"""

import itertools
import os
import socket
import time

from drivers import ChromiumDriver, NodeDriver, op
from harness import until
from scenario import LONG_TTL_S, Scenario


class LockScenarios(Scenario):
    @property
    def lock_key(self):
        return self.prefix + "lock"

    def test_a_lock_is_a_key_whose_value_names_the_host_and_process_of_its_holder(self):
        lock = self.acquire("holder", self.lock_key)

        item = self.call("get", self.lock_key)
        self.assertEqual(lock, {"id": item["value"], "revision": item["revision"], "lost": False})
        if self.Driver is not ChromiumDriver:  # a page knows neither
            pid = self.driver.process.pid if isinstance(self.driver, NodeDriver) else os.getpid()
            *host_and_pid, _random = lock["id"].split(":")
            self.assertEqual(host_and_pid, [socket.gethostname(), str(pid)])
        self.call("end_lock", "holder")

    def test_the_batches_of_a_lock_write_only_while_it_is_held(self):
        result, late = self.prefix + "result", self.prefix + "late"
        self.acquire("holder", self.lock_key)

        self.call("batch", [op("put", result, "1")], lock="holder")
        # The failure of the caller's own check is not taken for the loss of the lock.
        self.assert_fails("Conflict", "batch", [op("check", result, revision=0)], lock="holder")

        self.call("end_lock", "holder")
        self.assert_fails("LockLost", "batch", [op("put", late, "1")], lock="holder")
        self.assertEqual(self.list_names(), ["result"])

    def test_a_wait_for_a_lock_that_is_held_times_out_and_leaves_no_key(self):
        self.acquire("holder", self.lock_key)

        for timeout in (0, 0.001):  # with 0 it tries once, and otherwise it joins the queue
            self.call("begin_lock", "waiter", self.lock_key, timeout=timeout)
            self.assert_fails("LockTimeout", "await_lock", "waiter")

        self.call("end_lock", "holder")
        self.assertEqual(self.list_names(), [])

    def test_a_lock_without_a_block_can_be_released_twice(self):
        holder_id = self.call("take_lock", self.lock_key, ttl=LONG_TTL_S)
        self.assertEqual(self.value_of(self.lock_key), holder_id)

        for _ in range(2):
            self.call("release_lock")

            self.assertEqual(self.list_names(), [])

    def test_releasing_a_lock_that_was_taken_away_fails_and_leaves_it_to_the_other(self):
        self.call("take_lock", self.lock_key, ttl=LONG_TTL_S)
        self.call("put", self.lock_key, "other")

        self.assert_fails("LockLost", "release_lock")

        self.assertEqual(self.value_of(self.lock_key), "other")

    def test_waiters_get_a_lock_in_order_and_each_with_a_higher_fencing_token(self):
        holders = ["first", "second", "third", "fourth"]
        tokens = [self.acquire(holders[0], self.lock_key)["revision"]]
        for count, waiter in enumerate(holders[1:], start=1):
            self.call("begin_lock", waiter, self.lock_key, ttl=LONG_TTL_S)
            until(lambda count=count: self.call("count", self.lock_key + ".queue/") == count)

        for holder, successor in itertools.pairwise(holders):
            self.call("end_lock", holder)
            tokens.append(self.call("await_lock", successor)["revision"])
        self.call("end_lock", holders[-1])

        self.assertEqual(tokens, sorted(set(tokens)))
        self.assertEqual(self.list_names(), [])

    def test_a_lock_is_renewed_until_it_is_taken_away(self):
        def acquire_and_see_a_renewal():
            """False if the lock expires first, as it may on a busy machine."""
            revision = self.acquire("holder", self.lock_key, ttl=3)["revision"]
            while (item := self.call("get", self.lock_key)) and item["revision"] == revision:
                time.sleep(0.05)
            if not item:
                self.assert_fails("LockLost", "end_lock", "holder")
            return item

        until(acquire_and_see_a_renewal, "the lock is renewed")

        self.call("put", self.lock_key, "other")

        late = self.prefix + "late"
        self.assert_fails("LockLost", "batch", [op("put", late, "1")], lock="holder")
        self.assertTrue(self.call("await_lock", "holder")["lost"])
        self.assert_fails("LockLost", "end_lock", "holder")
        self.assertEqual((self.value_of(self.lock_key), self.value_of(late)), ("other", None))

    def test_a_lock_counts_as_lost_if_its_renewals_get_no_response(self):
        proxy = self.connect_through_proxy()
        self.acquire("holder", self.lock_key, ttl=1.5)

        proxy.lose_all()

        self.assertTrue(self.call("await_loss", "holder"))
        self.assert_fails("LockLost", "end_lock", "holder")

    def test_a_lock_is_acquired_although_the_response_to_its_creation_is_lost(self):
        proxy = self.connect_through_proxy()
        proxy.lose_next(b"PUT /kv")

        lock = self.acquire("holder", self.lock_key)

        self.assertEqual((lock["id"], proxy.lost), (self.value_of(self.lock_key), 1))
        self.call("end_lock", "holder")

    def test_a_lock_is_acquired_although_several_responses_in_a_row_are_lost(self):
        """The first creation has succeeded, and the second must not make the client forget it. It
        would otherwise wait for its own lock to expire."""
        proxy = self.connect_through_proxy()
        proxy.lose_next(b"sync=true", count=3)  # both creations and renewals have this
        if self.Driver is ChromiumDriver:  # its preflight requests have the same URL
            proxy.lose_next(b"PUT /kv", count=3)

        lock = self.acquire("holder", self.lock_key, timeout=30)

        self.assertEqual(lock["id"], self.value_of(self.lock_key))
        self.call("end_lock", "holder")

    def test_a_lock_is_released_although_the_clients_connections_have_died(self):
        proxy = self.connect_through_proxy()
        self.acquire("holder", self.lock_key)
        proxy.forget_connections("reset")

        self.call("end_lock", "holder")

        self.assertEqual(self.list_names(), [])
