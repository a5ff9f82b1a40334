"""The batch operations of a lock's holder: touch, and the check by value."""

import concurrent.futures
import time

import pytest

from harness import Case, Daemon, b64, budget_choose
from tokens import AccessCase

pytestmark = [pytest.mark.quick, pytest.mark.concurrent]


class Touch(Case):
    def item(self, name):
        return self.request("GET", "/kv/" + self.prefix + name).json()

    @pytest.mark.full_only
    def test_sets_the_expiry_and_keeps_the_value(self):
        revision = self.put(self.key("k"), b"\0value", "?ttl=100")
        for lifetime, seconds in (({"ttl": 9000}, 9000), ({"ttl_ms": 3000500}, 3000), ({}, None)):
            answer = self.batch([self.op("touch", "k", **lifetime)])
            item = self.item("k")
            self.assertEqual(answer["results"], [{"op": "touch"}])
            self.assertEqual((item["value"], item["revision"]),
                             (b64(b"\0value"), answer["revision"]))
            self.assertGreater(item["revision"], revision)
            revision = item["revision"]
            if seconds:
                self.assertAlmostEqual(item["expires_at"], time.time() + seconds, delta=120)
            else:
                self.assertNotIn("expires_at", item)

    def test_the_key_expires(self):
        self.put(self.key("k"), b"v")
        self.batch([self.op("touch", "k", ttl_ms=20)])
        self.daemon.until(lambda: self.get(self.key("k")) is None)
        self.assert_rejected("POST", "/kv/batch", 412, {"ops": [self.op("touch", "k", ttl=100)]})

    def test_sees_earlier_writes(self):
        got = self.batch([self.put_op("k", b"new"), self.op("touch", "k", ttl=9000),
                          self.op("get", "k")])["results"][2]
        self.assertEqual((got["value"], got["expires_at"]),
                         (b64(b"new"), self.item("k")["expires_at"]))

    def test_an_absent_key_fails_like_a_check(self):
        revision = self.put(self.key("k"), b"v")
        for name in ("absent", "k"):
            ops = [self.op("check", "k", revision=revision), self.op("delete", "k"),
                   self.op("touch", name, ttl=100)]
            problem = self.assert_rejected("POST", "/kv/batch", 412, {"ops": ops},
                                           code="precondition_failed")
            self.assertEqual(problem["failed_ops"], [{"index": 2, "current_revision": 0}])
        self.assertEqual(self.item("k")["revision"], revision)

    def test_a_check_guards_it(self):
        revision = self.put(self.key("k"), b"v")
        ops = [self.op("touch", "k", ttl=100), self.op("check", "k", revision=revision + 1)]
        problem = self.assert_rejected("POST", "/kv/batch", 412, {"ops": ops})
        self.assertEqual(problem["failed_ops"], [{"index": 1, "current_revision": revision}])

    def test_the_feed_shows_a_put(self):
        revision = self.put(self.key("k"), b"v")
        self.batch([self.op("touch", "k", ttl=9000)])
        change, = self.request("GET", "/changes?wait=0&since=%d&key=%sk"
                               % (revision, self.prefix)).json()["changes"]
        self.assertLessEqual((self.item("k") | {"op": "put"}).items(), change.items())

    def test_mistakes(self):
        for members in ({"value": ""}, {"ttl": 0}, {"ttl": 1, "ttl_ms": 1}, {"expires_at": 1},
                        {"revision": 1}, {"by": 1}):
            self.assert_rejected("POST", "/kv/batch", 400,
                                 {"ops": [self.op("touch", "k", **members)]},
                                 code="invalid_body")

    @pytest.mark.full_only
    def test_never_brings_back_an_older_value(self):
        """Touches run beside adds, so a touch that wrote a stale value would lose a count."""
        rounds = budget_choose(20, 100, 5000)

        def repeat(kind):
            for _ in range(rounds):
                self.batch([self.op(kind, "n")], "?sync=false")

        self.put(self.key("n"), b"0")
        with concurrent.futures.ThreadPoolExecutor(8) as pool:
            list(pool.map(repeat, ["add", "touch"] * 4))
        self.assertEqual(self.get(self.key("n")), b"%d" % (4 * rounds))

    def test_limit_of_bytes(self):
        daemon = Daemon(["--max-value-bytes=2MiB", "--sync=false"])
        self.addCleanup(daemon.remove)
        daemon.start()
        for key in "ab":
            self.assertEqual(daemon.request("PUT", "/raw/" + key, bytes(2 << 20)).status // 100, 2)
        ops = [{"op": "touch", "key": key, "ttl": 100} for key in "ab"]
        self.assertEqual(daemon.request("POST", "/kv/batch", {"ops": ops[:1]}).status, 200)
        self.assert_problem(daemon.request("POST", "/kv/batch", {"ops": ops}), 413,
                            "batch_too_large", "/ops/1")


class Scopes(AccessCase):
    def test_touch_shows_no_value_and_needs_only_write(self):
        body = {"ops": [{"op": "put", "key": "k", "value": ""}, {"op": "touch", "key": "k"}]}
        self.assertEqual([self.request(name, "POST", "/kv/batch", body).status
                          for name in ("reader", "writer")], [403, 200])
        self.assertEqual(self.request("reader", "POST", "/kv/batch",
                                      {"ops": body["ops"][1:]}).status, 403)


class CheckValue(Case):
    def check(self, name, value):
        return self.op("check", name, value=b64(value))

    def failed_ops(self, *ops):
        return self.assert_rejected("POST", "/kv/batch", 412, {"ops": ops})["failed_ops"]

    def test_compares_the_bytes(self):
        revision = self.put(self.key("k"), b"mine")
        self.put(self.key("empty"), b"")
        self.batch([self.check("k", b"mine"), self.check("empty", b"")])
        for name, value, current in (("k", b"min", revision), ("k", b"mine!", revision),
                                     ("k", b"", revision), ("absent", b"", 0)):
            self.assertEqual(self.failed_ops(self.put_op("result", b"1"), self.check(name, value)),
                             [{"index": 1, "current_revision": current}])
        self.assertIsNone(self.get(self.key("result")))

    def test_sees_the_state_before_the_batch(self):
        self.put(self.key("k"), b"old")
        self.failed_ops(self.put_op("k", b"new"), self.check("k", b"new"))
        self.batch([self.op("delete", "k"), self.check("k", b"old")])

    def test_beside_a_check_of_a_revision(self):
        revision = self.put(self.key("k"), b"v")
        self.assertEqual(self.failed_ops(self.check("k", b"v"), self.op("check", "k", revision=0),
                                         self.put_op("result", b"")),
                         [{"index": 1, "current_revision": revision}])
        self.assert_rejected("POST", "/kv/batch", 400, names="not both",
                             body={"ops": [self.op("check", "k", value="", revision=revision)]})

    @pytest.mark.full_only
    def test_no_write_follows_the_end_of_the_value(self):
        def write_while_it_holds():
            last, ops = 0, [self.check("lock", b"mine"), self.op("add", "count")]
            with self.connect() as conn:
                while (answer := conn.request("POST", "/kv/batch", {"ops": ops})).status == 200:
                    last = answer.json()["revision"]
            self.assertEqual(answer.status, 412, answer)
            return last

        self.put(self.key("lock"), b"mine")
        with concurrent.futures.ThreadPoolExecutor() as pool:
            writers = [pool.submit(write_while_it_holds) for _ in range(3)]
            for _ in range(budget_choose(20, 100, 5000)):
                self.batch([self.check("lock", b"mine"), self.op("touch", "lock", ttl=9000)])
            self.assertFalse(any(writer.done() for writer in writers))
            ended = self.put(self.key("lock"), b"yours")
        self.assertLess(max(writer.result() for writer in writers), ended)


class CheckValueScopes(AccessCase):
    def test_needs_read(self):
        ops = [{"op": "check", "key": "k", "value": ""}, {"op": "delete", "key": "k"}]
        self.assertEqual([self.request(name, "POST", "/kv/batch", {"ops": ops}).status
                          for name in ("writer", "both")], [403, 412])
