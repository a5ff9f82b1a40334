"""The deletion of ranges: DELETE /kv with bounds, and "delete_range" in batches."""

import base64
import random

import pytest

from harness import Case, budget_choose, percent, url64

pytestmark = pytest.mark.quick

RANGES_MAX = 100


class DeleteRange(Case):
    NAMES = ["a", "a/", "a/1", "a/2", "a0", "b"]

    def setUp(self):
        super().setUp()
        self.fill()

    def fill(self):
        self.batch([self.put_op(name, b"v") for name in self.NAMES])

    def left(self):
        return [item["key"].removeprefix(self.prefix)
                for item in self.scan("prefix=" + self.prefix)["items"]]

    def members(self, bounds):
        """Puts the test's prefix before each bound that is not empty."""
        return {name: (url64 if name.endswith("64") else bytes.decode)(self.key(text))
                if text else "" for name, text in bounds.items()}

    def target(self, bounds):
        return "/kv?" + "&".join("%s=%s" % member for member in self.members(bounds).items())

    def test_each_form_of_the_bounds(self):
        for bounds in ({"prefix": "a/"}, {"prefix64": "a/"}, {"start": "a/", "end": "a0"},
                       {"start64": "a/", "end": "a0"}, {"start": "a/", "end64": "a0"}):
            answer = self.request("DELETE", self.target(bounds) + "&sync=false")
            self.assertEqual((answer.status, answer.body), (204, b""), answer)
            self.assertEqual(int(answer.header("X-Varve-Revision")), self.scan("")["revision"])
            self.assertEqual(self.left(), ["a", "a0", "b"])
            self.fill()
            results = self.batch([{"op": "delete_range", **self.members(bounds)}])["results"]
            self.assertEqual(results, [{"op": "delete_range"}])
            self.assertEqual(self.left(), ["a", "a0", "b"])
            self.fill()

    def test_prefix_that_ends_in_the_greatest_byte(self):
        for prefix, kept in ((self.key("a") + b"\xff", self.key("b")), (b"\xff\xff", b"\xff\xfe")):
            for key in (prefix, prefix + b"\xff", kept):
                self.put(key, b"v")
            self.assertEqual(self.request("DELETE", "/kv?prefix=" + percent(prefix)).status, 204)
            self.assertEqual([self.get(key) for key in (prefix, prefix + b"\xff", kept)],
                             [None, None, b"v"])

    def test_mistakes_delete_nothing(self):
        for bounds in ({}, {"prefix": ""}, {"prefix64": ""}, {"start": "a"}, {"end": "z"},
                       {"start": "a", "end": ""}, {"start": "", "end": "z"},
                       {"start": "", "end": ""}, {"start": "b", "end": "a"},
                       {"start": "a", "end": "a"}, {"prefix": "a", "key": "a"},
                       {"prefix": "a", "end": "z"}, {"prefix": "a", "start": ""},
                       {"prefix": "a", "prefix64": "a"}, {"prefix": "a", "limit": "1"},
                       {"prefix": "a" * 4096}, {"start": "a", "end": "z" * 4096}):
            with self.subTest(bounds=str(bounds)[:80]):
                self.assert_rejected_but_open("DELETE", self.target(bounds), 400)
                ops = [self.op("delete", "b"), {"op": "delete_range", **self.members(bounds)}]
                self.assert_rejected_but_open("POST", "/kv/batch", 400, {"ops": ops})
        for field in ("If-Match", "If-None-Match", "If-Unmodified-Since"):
            self.assert_rejected_but_open("DELETE", self.target({"prefix": "a"}), 400, None,
                                          [(field, "*")])
        self.assert_rejected_but_open("DELETE", self.target({"prefix": "a"}), 400,
                                      {"prefix": "a/1"})
        for op in (self.op("delete", "b", prefix="a"), {"op": "delete_range", "prefix": None},
                   {"op": "delete_range", "prefix": self.prefix, "revision": 1}):
            self.assert_rejected_but_open("POST", "/kv/batch", 400, {"ops": [op]})
        for target in ("/kv/range?prefix=", "/kv/?prefix=", "/kv/b?prefix="):
            self.assert_rejected_but_open("DELETE", target + self.prefix, 400)
        self.assertEqual(self.left(), self.NAMES)

    def test_limit_of_a_batch(self):
        ops = [{"op": "delete_range", "prefix": "%sa/%d" % (self.prefix, number)}
               for number in range(RANGES_MAX + 1)]
        problem = self.assert_rejected("POST", "/kv/batch", 413, {"ops": ops},
                                       code="batch_too_large")
        self.assertEqual((problem["limit"], self.left()), (RANGES_MAX, self.NAMES))
        self.batch(ops[:RANGES_MAX])
        self.assertEqual(self.left(), ["a", "a/", "a0", "b"])

    def test_conditions_see_the_state_before_and_after(self):
        wipe = {"op": "delete_range", "prefix": self.prefix + "a"}
        check = self.op("check", "a", revision=self.put(self.key("a"), b"v"))
        self.batch([wipe, check])
        self.assert_rejected("POST", "/kv/batch", 412, {"ops": [check, self.put_op("b", b"")]})

    def test_gets_of_a_batch_against_a_model(self):
        """The batches are long enough for the index of a transaction's writes."""
        source, model = random.Random(1), dict.fromkeys(self.NAMES, b"v")
        for _ in range(budget_choose(10, 40, 200)):
            ops, found = [], []
            for number in range(source.choice((5, 60))):
                low, high = sorted(source.sample(self.NAMES, 2))
                name, chance = source.choice(self.NAMES), source.random()
                if chance < 0.4:
                    ops.append(self.put_op(name, b"%d" % number))
                    model[name] = b"%d" % number
                elif chance < 0.9:
                    ops.append(self.op("get", name))
                    found.append(model.get(name))
                else:
                    ops.append({"op": "delete_range", **self.members({"start": low, "end": high})})
                    model = {key: value for key, value in model.items() if not low <= key < high}
            self.assertEqual([base64.b64decode(result["value"]) if result["found"] else None
                              for result in self.batch(ops, "?sync=false")["results"]
                              if result["op"] == "get"], found)
            self.assertEqual(self.left(), sorted(model))

    def test_figures(self):
        before = self.request("GET", "/stats").json()["store"]
        self.request("DELETE", self.target({"prefix": "a"}))
        after = self.request("GET", "/stats").json()["store"]
        self.assertEqual(after["range_deletes"], before["range_deletes"] + 1)
        self.assertIn("range_tombstones", after)
