"""The batch operation add."""

import time

import pytest

from contention import assert_concurrent_adds
from harness import Case, budget_choose
from tokens import AccessCase

pytestmark = [pytest.mark.quick, pytest.mark.concurrent]

LARGEST = 2**63 - 1


class Counters(Case):
    def add(self, **members):
        return self.batch([self.op("add", "n", **members)])["results"][0]

    def test_sums(self):
        self.assertEqual(self.add(), {"op": "add", "value": "1", "encoding": "utf8"})
        results = self.batch([self.op("add", "n", by=-LARGEST - 1), self.op("add", "n", by=0),
                              self.put_op("n", b"7"), self.op("add", "n", by=LARGEST - 7),
                              self.op("delete", "n"), self.op("add", "n", by=-2),
                              self.op("get", "n", encoding="utf8")])["results"]
        self.assertEqual([result.get("value") for result in results],
                         [str(-LARGEST), str(-LARGEST), None, str(LARGEST), None, "-2", "-2"])

    def test_no_number_writes_nothing(self):
        texts = (b"", b"x", b"1.0", b" 1", b"+1", b"01", b"1\n", b"%d" % LARGEST)
        for value, by in [(text, 1) for text in texts] + [(b"-2", -LARGEST), (b"%d" % 2**63, -1)]:
            self.put(self.key("n"), value)
            ops = [self.op("add", "other"), self.op("add", "n", by=by)]
            self.assert_rejected("POST", "/kv/batch", 409, {"ops": ops}, code="not_a_number",
                                 names="/ops/1")
            self.assertEqual((self.get(self.key("n")), self.get(self.key("other"))), (value, None))

    def test_mistakes(self):
        ops = [self.op("add", "n", by=by) for by in ("1", 1.5, LARGEST + 1, -LARGEST - 2)]
        ops += [self.op("add", "n", value=""), self.op("add", "n", ttl=0),
                self.op("add", "n", ttl=1, ttl_ms=1), self.op("get", "n", by=1),
                self.op("add", "n", expires_at=1)]
        for op in ops:
            self.assert_rejected("POST", "/kv/batch", 400, {"ops": [op]}, code="invalid_body")

    @pytest.mark.full_only
    def test_only_a_new_counter_gets_the_time_to_live(self):
        for lifetime in ({"ttl": 1000}, {"ttl_ms": 1000500}, {}):
            self.delete(self.key("n"))
            first = self.add(**lifetime)
            if lifetime:
                self.assertAlmostEqual(first["expires_at"], time.time() + 1000, delta=120)
            self.assertEqual(self.add(ttl=5), first | {"value": "2"})
            item = self.request("GET", "/kv/" + self.prefix + "n").json()
            for name in ("expires_at", "expires_at_ms"):
                self.assertEqual(item.get(name), first.get(name))

    @pytest.mark.full_only
    def test_a_window_ends(self):
        self.add(by=10**9, ttl_ms=20)
        self.daemon.until(lambda: self.add()["value"] == "1")

    @pytest.mark.full_only
    def test_32_clients(self):
        assert_concurrent_adds(self, [self.daemon], self.prefix + "n", budget_choose(3, 15, 1000))


class Scopes(AccessCase):
    def test_add_reads_and_writes(self):
        body = {"ops": [{"op": "add", "key": "n"}]}
        self.assertEqual([self.request(name, "POST", "/kv/batch", body).status
                          for name in ("reader", "writer", "both")], [403, 403, 200])
