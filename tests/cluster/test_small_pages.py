"""A page that the event loop serves equals the one that a scanner reads, in each kind of store."""

import itertools
import time
import unittest
from collections.abc import Callable
from typing import Any
from urllib.parse import urlencode

import pytest

from cluster import LONG_TIMEOUTS, SLOTS, addresses_of, open_site, replace_map, start_groups
from harness import Daemon, b64

pytestmark = [pytest.mark.gate, pytest.mark.concurrent]

Json = dict[str, Any]
Request = Callable[..., Any]  # like Daemon.request

LOOP_ITEMS_MAX = 100  # LIMIT_INLINE_PAGE_ITEMS
LOOP_HIDDEN_MAX = 256  # LIMIT_INLINE_PAGE_HIDDEN
TTL_MS = 50


def put(key: str, size: int = 10, **fields: Any) -> Json:
    return {"op": "put", "key": key, "value": b64(b"v" * size), **fields}


def delete(key: str) -> Json:
    return {"op": "delete", "key": key}


# What lies among a prefix's keys a/0 to c/3.
OBSTACLES: dict[str, Callable[[str], list[Json]]] = {
    "tombstones/": lambda prefix: [delete(prefix + "a/1"), delete(prefix + "c/3")],
    "many-tombstones/": lambda prefix: [
        delete(f"{prefix}b/0{number}") for number in range(2 * LOOP_HIDDEN_MAX)
    ],
    "range/": lambda prefix: [{"op": "delete_range", "prefix": prefix + "b/"}],
    "expired/": lambda prefix: [put(prefix + name, ttl_ms=TTL_MS) for name in ("a/0", "b/2")],
    "value-block/": lambda prefix: [put(prefix + "b/1", 20_000)],
    "large-value/": lambda prefix: [put(prefix + "b/1", 200_000)],
}
NAMES = [f"{folder}/{number}" for folder in "abc" for number in range(4)]
OPTIONS = [{}, {"delimiter": "/"}, {"keys_only": "true"}, {"encoding": "utf8"}]


class SmallPages(unittest.TestCase):
    def write(self, request: Request, ops: list[Json]) -> None:
        for op in ops:  # one by one, because a batch can't span groups
            if op["op"] == "delete_range":
                answer = request("DELETE", "/kv?prefix=" + op["prefix"])
            else:
                answer = request("POST", "/kv/batch?sync=false", {"ops": [op]})
            self.assertIn(answer.status, (200, 204), answer)

    def items(self, request: Request, **params: Any) -> list[Json]:
        answer = request("GET", "/kv/range?" + urlencode(params))
        self.assertEqual(answer.status, 200, answer)
        return answer.json()["items"]

    def compare_pages(self, request: Request) -> None:
        for prefix, option, reverse in itertools.product(OBSTACLES, OPTIONS, ("false", "true")):
            query = {"prefix": prefix, "reverse": reverse, **option}
            # The first page may find expired keys and cold blocks, and the last finds neither.
            first = self.items(request, **query, limit=LOOP_ITEMS_MAX)
            by_scanner = self.items(request, **query, limit=LOOP_ITEMS_MAX + 1)

            self.assertEqual(first, by_scanner, query)
            for limit in 2, LOOP_ITEMS_MAX:
                self.assertEqual(
                    self.items(request, **query, limit=limit), by_scanner[:limit], query
                )

    def check(self, nodes: list[Any]) -> None:
        """Compares pages while the obstacles are in the memtable, and again after a flush."""

        def flush() -> None:
            for node in nodes:
                self.assertEqual(node.request("POST", "/admin/flush?wait=true").status, 200)

        self.write(nodes[0].request, [put(prefix + name) for prefix in OBSTACLES for name in NAMES])
        flush()
        for prefix, make_ops in OBSTACLES.items():
            self.write(nodes[0].request, make_ops(prefix))
        time.sleep(2 * TTL_MS / 1000)

        self.compare_pages(nodes[-1].request)
        flush()
        self.compare_pages(nodes[-1].request)
        self.assertEqual(len(self.items(nodes[-1].request, prefix="expired/")), len(NAMES) - 2)

    def test_server(self) -> None:
        daemon = Daemon()
        self.addCleanup(daemon.remove)

        self.check([daemon.start()])

    def test_cluster(self) -> None:
        group = open_site(self).group("a", nodes=2, **LONG_TIMEOUTS).start()

        self.check(group.nodes)

    def test_sharded_store(self) -> None:
        site = open_site(self)
        groups = start_groups([site.group(name, nodes=1, **LONG_TIMEOUTS) for name in "ab"])
        nodes = [group.nodes[0] for group in groups]
        halves = [[0, SLOTS // 2 - 1, "a"], [SLOTS // 2, SLOTS - 1, "b"]]
        addresses = {group.name: addresses_of(group.nodes[0]) for group in groups}
        for node in nodes:
            replace_map(node, {"slots": halves, "groups": addresses})

        self.check(nodes)
