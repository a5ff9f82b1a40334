"""The deletion of ranges: DELETE /kv with bounds, and "delete_range" in batches."""

import base64
import random

import pytest

from constants import KEY_BYTES_MAX
from harness import budget_choose, percent, url64
from route_case import RouteCase

pytestmark = pytest.mark.quick

BATCH_RANGES_MAX = 100  # VARVE_BATCH_RANGES_MAX


class DeleteRange(RouteCase):
    def put_keys(self, names):
        self.batch([self.put_op(name, b"v") for name in names])

    def remaining_keys(self):
        return self.names_of(self.scan_own_keys()["items"])

    def own_bounds(self, bounds):
        """Puts the test's prefix before each bound that is not empty, and encodes those whose name
        ends in 64."""
        return {
            name: (url64 if name.endswith("64") else bytes.decode)(self.key(text)) if text else ""
            for name, text in bounds.items()
        }

    def range_target(self, **bounds):
        return "/kv?" + "&".join("%s=%s" % member for member in self.own_bounds(bounds).items())

    def delete_range_op(self, **bounds):
        return {"op": "delete_range", **self.own_bounds(bounds)}

    def test_each_form_of_bounds_deletes_exactly_its_range(self):
        """All these bounds mean the keys that begin with "a/", because "0" follows "/"."""
        inside, outside = ["a/", "a/1", "a/2"], ["a", "a0", "b"]
        for bounds in (
            {"prefix": "a/"},
            {"prefix64": "a/"},
            {"start": "a/", "end": "a0"},
            {"start64": "a/", "end": "a0"},
            {"start": "a/", "end64": "a0"},
        ):
            with self.subTest("DELETE /kv", **bounds):
                self.put_keys(inside + outside)

                answer = self.request("DELETE", self.range_target(**bounds) + "&sync=false")

                self.assertEqual((answer.status, answer.body), (204, b""), answer)
                self.assertEqual(int(answer.header("X-Varve-Revision")), self.scan("")["revision"])
                self.assertEqual(self.remaining_keys(), outside)

            with self.subTest("in a batch", **bounds):
                self.put_keys(inside + outside)

                results = self.batch([self.delete_range_op(**bounds)])["results"]

                self.assertEqual(results, [{"op": "delete_range"}])
                self.assertEqual(self.remaining_keys(), outside)

    def test_a_prefix_that_ends_in_0xff_deletes_only_its_own_keys(self):
        """The end of such a range cannot be found by adding one to the prefix's last byte."""
        for prefix, neighbour in (
            (self.key("a") + b"\xff", self.key("b")),
            (b"\xff\xff", b"\xff\xfe"),
        ):
            inside = [prefix, prefix + b"\xff"]
            for key in (*inside, neighbour):
                self.put(key, b"v")

            answer = self.request("DELETE", "/kv?prefix=" + percent(prefix))

            self.assertEqual(answer.status, 204)
            self.assertEqual([self.get(key) for key in inside], [None, None])
            self.assertEqual(self.get(neighbour), b"v")

    def test_invalid_bounds_are_refused_and_delete_nothing(self):
        """An unset variable in a script must never mean "all keys"."""
        keys = ["a", "a/", "a/1", "a/2", "a0", "b"]
        self.put_keys(keys)
        too_long = "z" * KEY_BYTES_MAX  # together with the test's own prefix
        mistakes = {
            "a bound is missing": [{}, {"start": "a"}, {"end": "z"}],
            "a bound is empty": [
                {"prefix": ""},
                {"prefix64": ""},
                {"start": "a", "end": ""},
                {"start": "", "end": "z"},
                {"start": "", "end": ""},
            ],
            "start is not below end": [{"start": "b", "end": "a"}, {"start": "a", "end": "a"}],
            "a prefix must stand alone": [
                {"prefix": "a", "key": "a"},
                {"prefix": "a", "end": "z"},
                {"prefix": "a", "start": ""},
                {"prefix": "a", "prefix64": "a"},
                {"prefix": "a", "limit": "1"},
            ],
            "a bound is too long": [{"prefix": too_long}, {"start": "a", "end": too_long}],
        }

        for mistake, examples in mistakes.items():
            for bounds in examples:
                with self.subTest(mistake, bounds=str(bounds)[:80]):
                    self.assert_rejected_but_open("DELETE", self.range_target(**bounds), 400)
                    ops = [self.op("delete", "b"), self.delete_range_op(**bounds)]
                    self.assert_rejected_but_open("POST", "/kv/batch", 400, {"ops": ops})

        self.assertEqual(self.remaining_keys(), keys)

    def test_a_condition_or_a_body_on_a_range_is_refused_instead_of_ignored(self):
        """Ignoring it would delete more than the client has asked for."""
        self.put_keys(["a", "a/1"])
        target = self.range_target(prefix="a")

        for field in ("If-Match", "If-None-Match", "If-Unmodified-Since"):
            self.assert_rejected_but_open("DELETE", target, 400, headers=[(field, "*")])
        self.assert_rejected_but_open("DELETE", target, 400, body={"prefix": "a/1"})

        self.assertEqual(self.remaining_keys(), ["a", "a/1"])

    def test_a_malformed_range_operation_is_refused_and_deletes_nothing(self):
        self.put_keys(["a", "b"])
        mistakes = {
            "a plain delete takes no prefix": self.op("delete", "b", prefix="a"),
            "the prefix is null": {"op": "delete_range", "prefix": None},
            "a range takes no revision": {
                "op": "delete_range",
                "prefix": self.prefix,
                "revision": 1,
            },
        }

        for mistake, op in mistakes.items():
            with self.subTest(mistake):
                self.assert_rejected_but_open("POST", "/kv/batch", 400, {"ops": [op]})

        self.assertEqual(self.remaining_keys(), ["a", "b"])

    def test_a_prefix_is_refused_on_any_path_but_kv_itself(self):
        self.put_keys(["a", "b"])

        for path in ("/kv/range", "/kv/", "/kv/b"):
            self.assert_rejected_but_open("DELETE", path + "?prefix=" + self.prefix, 400)

        self.assertEqual(self.remaining_keys(), ["a", "b"])

    def test_a_batch_may_delete_ranges_up_to_its_limit_but_not_one_more(self):
        self.put_keys(["a/", "a/1", "a/2", "b"])
        ops = [self.delete_range_op(prefix="a/%d" % n) for n in range(BATCH_RANGES_MAX + 1)]

        problem = self.assert_batch_rejected(ops, 413, code="batch_too_large")
        self.assertEqual(problem["limit"], BATCH_RANGES_MAX)
        self.assertEqual(self.remaining_keys(), ["a/", "a/1", "a/2", "b"])

        self.batch(ops[:BATCH_RANGES_MAX])
        self.assertEqual(self.remaining_keys(), ["a/", "b"])

    def test_a_check_sees_a_range_deletion_only_in_later_batches(self):
        check = self.op("check", "a", revision=self.put(self.key("a"), b"v"))

        self.batch([self.delete_range_op(prefix="a"), check])  # succeeds

        self.assert_batch_rejected([check, self.put_op("b", b"")], 412)

    def test_gets_in_random_batches_match_a_model(self):
        """A get must see the puts and range deletions before it in its batch. A transaction looks
        up a few writes in a list, and many in an index, so there are short and long batches."""
        names = ["a", "a/", "a/1", "a/2", "a0", "b"]
        self.put_keys(names)
        source, model = random.Random(1), dict.fromkeys(names, b"v")

        for _ in range(budget_choose(10, 40, 200)):
            ops, expected = [], []
            for number in range(source.choice((5, 60))):
                start, end = sorted(source.sample(names, 2))
                name, chance = source.choice(names), source.random()
                if chance < 0.4:
                    ops.append(self.put_op(name, b"%d" % number))
                    model[name] = b"%d" % number
                elif chance < 0.9:
                    ops.append(self.op("get", name))
                    expected.append(model.get(name))
                else:
                    ops.append(self.delete_range_op(start=start, end=end))
                    model = {key: value for key, value in model.items() if not start <= key < end}

            results = self.batch(ops, "?sync=false")["results"]

            self.assertEqual(
                [
                    base64.b64decode(result["value"]) if result["found"] else None
                    for result in results
                    if result["op"] == "get"
                ],
                expected,
            )
            self.assertEqual(self.remaining_keys(), sorted(model))

    def test_stats_count_a_range_deletion_once(self):
        self.put_keys(["a", "a/1"])
        before = self.stats()["store"]

        self.request("DELETE", self.range_target(prefix="a"))

        after = self.stats()["store"]
        self.assertEqual(after["range_deletes"], before["range_deletes"] + 1)
        self.assertIn("range_tombstones", after)
