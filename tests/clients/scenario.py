"""What the scenarios share, which each client must pass against each kind of store."""

import time

from drivers import Failure
from lossy import LossyProxy

LONG_TTL_S = 9000  # outlasts any test
ENDLESS_S = 600  # a timeout that a test does not wait for: it would fail before
EVERY_TRY = 100  # more tries of a request than any client or runtime makes
PAGE_ITEMS = 1000  # a client lists a range in pages of this size


class Scenario:
    """A subclass gives `driver`, its class `Driver`, and a store: `token`, `urls`, and the node
    `owner` at `owner_url`, which serves the test's keys.

    `self.call(NAME, ...)` calls the client under test; see drivers.py. Each test takes its keys
    from `self.prefix`. That is a {tag}, so in a sharded store they have one slot.
    """

    def setUp(self):
        self.prefix = "{%s}/" % self.id().split(".")[-1]
        self.call = self.driver.call
        self.connect(self.urls)

    def connect(self, urls, timeout=50, **options):
        self.call("connect", urls, timeout=timeout, token=self.token, **options)
        if len(urls) > 1:  # a browser learns only from a read that a node is down
            self.call("get", self.prefix)

    def connect_through_proxy(self, **options):
        """Returns the LossyProxy."""
        proxy = self.enterContext(LossyProxy(self.owner.port, self.owner.tls))
        self.connect([proxy.url], **options)
        return proxy

    def assert_fails(self, kind, *call, **options):
        """Asserts that a call raises this kind of error, and returns the Failure."""
        with self.assertRaises(Failure, msg=(call, options)) as caught:
            self.call(*call, **options)
        self.assertEqual(caught.exception.kind, kind, caught.exception)
        return caught.exception

    def assert_is_about_now(self, unix_time_s):
        """Allows for a slow machine, but not for a wrong unit or a time to live."""
        self.assertAlmostEqual(unix_time_s, time.time(), delta=600)

    def assert_expires_in(self, item, ttl_s):
        self.assert_is_about_now(item["expires_at"] - ttl_s)

    def value_of(self, key):
        """None if the key is absent."""
        item = self.call("get", key)
        return item and item["value"]

    def list_names(self, **options):
        """Lists the test's keys, and returns them without its prefix."""
        keys = self.call("keys", self.prefix, **options)
        return [key.removeprefix(self.prefix) for key in keys]

    def acquire(self, holder, key, ttl=LONG_TTL_S, **options):
        """Waits until a holder with this name has the lock. It keeps that until "end_lock"."""
        self.call("begin_lock", holder, key, ttl=ttl, **options)
        return self.call("await_lock", holder)
