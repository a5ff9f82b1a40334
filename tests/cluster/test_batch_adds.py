"""Adds inside a batch, whose sums the nodes of a cluster compute when they apply the log.

Such a batch must not conflict on its counter, and must behave as it does on a single server. See
"Increments" in src/engine/replica/README.md.
"""

import collections
import concurrent.futures
import math
import random
import time
from typing import Any

import pytest

from cluster_case import ClusterCase
from harness import SEED, Daemon, budget_choose, enter_context, until

pytestmark = [pytest.mark.gate, pytest.mark.concurrent]

Json = dict[str, Any]

ADDS_MAX = 32  # VARVE_BATCH_INCREMENTS_MAX
INT64_MAX = 2**63 - 1

PREFIX = "random/"
KEYS = [PREFIX + name for name in "abcdefgh"]
NUMBERS = ["0", "7", "-3", str(INT64_MAX), str(-INT64_MAX - 1)]
# The last one is long enough to get a block of its own in a table.
NOT_NUMBERS = ["", "text", "1.5", "007", str(INT64_MAX + 1), "1" * 20000]
AMOUNTS = [1, 1, 1, -1, 0, 100, INT64_MAX, -INT64_MAX - 1]
# They are a factor of ten apart, so that an expiry time tells which one it came from.
LONG_TTLS_S = [10**4, 10**5, 10**6]
BRIEF_TTL_MS = 20
WEIGHTS = {
    "add": 8,
    "put": 4,
    "get": 2,
    "check": 2,
    "value": 1,
    "touch": 1,
    "delete": 1,
    "range": 1,
}


def op(name: str, key: str, **fields: Any) -> Json:
    return {"op": name, "key": key, **fields}


def put(key: str, value: str = "1", **fields: Any) -> Json:
    return op("put", key, value=value, encoding="utf8", **fields)


def random_ttl(rng: random.Random) -> Json:
    if rng.random() < 0.05:
        return {"ttl_ms": BRIEF_TTL_MS}
    return {"ttl": rng.choice(LONG_TTLS_S)} if rng.random() < 0.3 else {}


def random_op(rng: random.Random, items: list[Json]) -> Json:
    """Most checks hold for `items`, the current data. A revision is the number of a commit."""
    (kind,) = rng.choices(list(WEIGHTS), list(WEIGHTS.values()))
    key, value = rng.choice(KEYS), rng.choice(NUMBERS if rng.random() < 0.7 else NOT_NUMBERS)
    current = next((item for item in items if item["key"] == key and rng.random() < 0.7), {})
    start, end = sorted(rng.sample(KEYS, 2))
    bounds = rng.choice([{"prefix": key}, {"start": start, "end": end}])
    return {
        "add": op("add", key, by=rng.choice(AMOUNTS), **random_ttl(rng)),
        "put": put(key, value, **random_ttl(rng)),
        "get": op("get", key, encoding="utf8"),
        "check": op("check", key, revision=current.get("revision", 0)),
        "value": op("check", key, value=current.get("value", value), encoding="utf8"),
        "touch": op("touch", key, **random_ttl(rng)),
        "delete": op("delete", key),
        "range": {"op": "delete_range", **bounds},
    }[kind]


class Store:
    """A server or a cluster, with revisions and times translated so that they can be compared."""

    def __init__(self, conns: list[Any]) -> None:
        self.conns = conns
        self.revisions = [0]  # of each commit, by its number; 0 stands for an absent key

    def request(self, method: str, target: str, body: Json | None = None) -> tuple[int, Json]:
        answer = random.choice(self.conns).request(method, target, body)
        return answer.status, answer.json()

    def run(self, ops: list[Json]) -> tuple[int, Json]:
        own_ops = [
            one | {"revision": self.revisions[one["revision"]]} if "revision" in one else one
            for one in ops
        ]
        status, body = self.request("POST", "/kv/batch", {"ops": own_ops})
        if status == 200 and body["revision"] > self.revisions[-1]:
            self.revisions.append(body["revision"])
        return status, self.translate(body)

    def items(self) -> list[Json]:
        """Returns the data, once the keys with a brief time to live have expired."""

        def read_if_settled() -> list[list[Json]]:
            _, page = self.request("GET", "/kv/range?encoding=utf8&prefix=" + PREFIX)
            items = self.translate(page["items"])
            return [items] if all(item.get("expires_at") != "soon" for item in items) else []

        return until(read_if_settled, "the brief keys expire")[0]

    def translate(self, value: Any, name: str = "") -> Any:
        if isinstance(value, list):
            return [self.translate(element) for element in value]
        if isinstance(value, dict):
            varying = "expires_at_ms", "modified_at_ms", "instance"
            return {key: self.translate(value[key], key) for key in value if key not in varying}
        if name in ("revision", "current_revision"):
            return self.revisions.index(value)
        if name == "expires_at":
            left_s = value - time.time()
            return "soon" if left_s < min(LONG_TTLS_S) / 10 else 10 ** round(math.log10(left_s))
        return value


class BatchAdds(ClusterCase):
    maxDiff = None

    @classmethod
    def setUpClass(cls) -> None:
        super().setUpClass()
        cls.nodes = [cls.add_node(name) for name in "abc"]
        cls.group.start()

    def batch(self, *ops: Json, node: int = 0) -> Any:
        return self.nodes[node % len(self.nodes)].request("POST", "/kv/batch", {"ops": ops})

    def count(self, statistic: str) -> int:
        return self.nodes[0].cluster_stats()[statistic]

    def test_random_batches_behave_as_on_single_server(self) -> None:
        server = Daemon().start()
        self.addCleanup(server.remove)
        conns = [enter_context(self, one.connect()) for one in (server, *self.nodes)]
        single, cluster = Store(conns[:1]), Store(conns[1:])
        for store in single, cluster:  # so that even a batch that only reads has a known revision
            store.run([put(KEYS[0])])
        rng, items, outcomes = random.Random(SEED), single.items(), collections.Counter()

        for number in range(budget_choose(300, 600, 20000)):
            ops = [random_op(rng, items) for _ in range(rng.randint(1, 6))]
            if number % 100 == 50:  # the applier then finds the counters in tables
                self.flush(rng.choice(self.nodes))
            status, body = single.run(ops)
            items = single.items()

            situation = "batch %d of seed %d: %.2000s" % (number, SEED, ops)
            self.assertEqual(cluster.run(ops), (status, body), situation)
            self.assertEqual(cluster.items(), items, situation)
            outcomes["overflow" if "overflow" in body.get("detail", "") else status] += 1

        self.assertEqual(set(outcomes), {200, 409, 412, "overflow"})

    def test_first_failing_operation_decides_error(self) -> None:
        """Checks of revisions come last, because a single server evaluates them at the commit."""
        self.batch(put("order/word", "text"))
        bad_add, good_add = op("add", "order/word"), op("add", "order/n")
        bad_revision = op("check", "order/absent", revision=1)
        bad_value = op("check", "order/absent", value="")
        bad_touch = op("touch", "order/absent")

        for name, (ops, status) in {
            "add, then check of a value": ([bad_add, bad_value], 409),
            "add, then touch": ([bad_add, bad_touch], 409),
            "check of a revision, then add": ([bad_revision, bad_add], 409),
            "check of a value, then add": ([bad_value, bad_add], 412),
            "touch, then add": ([bad_touch, bad_add], 412),
            "only a check of a revision": ([bad_revision], 412),
        }.items():
            with self.subTest(name):
                answer = self.batch(good_add, put("order/put"), *ops)

                self.assertEqual(answer.status, status, answer)
                page = self.nodes[1].request("GET", "/kv/range?prefix=order/").json()
                self.assertEqual([item["key"] for item in page["items"]], ["order/word"])

    def test_concurrent_batches_on_one_counter_need_one_attempt(self) -> None:
        clients, rounds = 9, budget_choose(5, 10, 300)
        self.batch(put("rate"))

        def run(client: int, counter: str, others: list[Json]) -> list[int]:
            sums = []
            for number in range(rounds):
                marker = "%s/done/%d/%d" % (counter, client, number)
                deposit = op("check", marker, revision=0), put(marker), op("add", counter)
                answer = self.batch(*others, *deposit, node=client)
                self.assertEqual(answer.status, 200, answer)
                sums.append(int(answer.json()["results"][-1]["value"]))
            return sums

        for name, others in {
            "deposit": [],
            "get of another key": [op("get", "rate")],
            "another key written twice": [put("twice"), put("twice")],
            "deletion of another range": [{"op": "delete_range", "prefix": "empty/"}],
            "most adds": [op("add", "many/%d" % i) for i in range(ADDS_MAX - 1)],
        }.items():
            with self.subTest(name), concurrent.futures.ThreadPoolExecutor(clients) as pool:
                before = self.count("batches_applied")

                jobs = [pool.submit(run, client, name, others) for client in range(clients)]
                sums = sorted(number for job in jobs for number in job.result())

                self.assertEqual(sums, list(range(1, clients * rounds + 1)))
                self.batch(op("get", name))  # the first node has then applied them all
                self.assertEqual(self.count("batches_applied") - before, clients * rounds)

    def test_add_reads_first_only_if_batch_needs_its_sum(self) -> None:
        """A batch that reads takes a barrier, and can conflict."""
        add = op("add", "read/n")
        other_adds = [op("add", "read/%d" % i) for i in range(ADDS_MAX)]

        for name, (others, barriers) in {
            "put of another key": ([put("read/other")], 0),
            "as many adds as allowed": (other_adds[1:], 0),
            "one add too many": (other_adds, 1),
            "second add": ([add], 1),
            "get": ([op("get", "read/n")], 1),
            "delete": ([op("delete", "read/n")], 1),
            "deletion of its range": ([{"op": "delete_range", "prefix": "read/"}], 1),
        }.items():
            with self.subTest(name):
                before = self.count("barriers")

                self.assertEqual(self.batch(add, *others).status, 200)

                self.assertEqual(self.count("barriers") - before, barriers)
