"""The forced server takes each of its paths, and its scheduler meets each reason for a retry.

Otherwise the other tests could pass with --forced only because nothing is forced any more.
"""

import itertools
import os
import pathlib
import re

import pytest

from cluster import LONG_TIMEOUTS, open_site, shard, slot_of, start_groups
from constants import KIB
from harness import TOP, until
from resp import CommandCase

pytestmark = [pytest.mark.quick, pytest.mark.forced_only]

TAG = "{b}"  # its slot is in the first half


def names_of_reasons():
    header = (TOP / "src/service/transaction/work_context.h").read_text()
    return set(re.findall(r"^    (RETRY_\w+),", header, re.M)) - {"RETRY_NONE"}


def events_of_paths():
    header = (TOP / "tests/server/forced/forced.h").read_text()
    return set(re.findall(r'^    X\(\w+, \d+, "(.+)"\)', header, re.M))


class Paths(CommandCase):
    def send_one_of_each(self, server, redis, number):
        """Requests of all kinds, with checks of their results. `number` counts the calls from 1."""
        counter, large, by_http = TAG + "counter", TAG + "large", TAG + "http"
        replies = redis.pipeline([("incr", counter), ("set", large, bytes(100 * KIB))])
        self.assertEqual(replies, [number, "OK"])
        self.assertEqual(redis.call("mget", counter, counter), [b"%d" % number] * 2)
        self.assertEqual(redis.call("keys", "*counter"), [counter.encode()])

        ops = [{"op": "add", "key": by_http}, {"op": "get", "key": counter}]
        self.assertEqual(server.request("POST", "/kv/batch", {"ops": ops}).status, 200)
        self.assertEqual(server.request("GET", "/raw/%7Bb%7Dhttp").body, b"%d" % number)
        self.assertEqual(server.request("GET", "/kv/%7Bb%7Dlarge").status, 200)
        self.assertEqual(server.request("GET", "/changes?wait=0&prefix=%7Bb%7D").status, 200)

    def test_a_server_and_a_sharded_node_together_take_all_paths(self):
        site = open_site(self)
        groups = start_groups([site.group(name, nodes=1, **LONG_TIMEOUTS) for name in "ab"])
        first, second = (group.nodes[0] for group in groups)
        shard(a=first, b=second)
        self.assertLess(slot_of(TAG), 8192)
        clients = [(self.daemon, self.resp()), (first, self.enterContext(first.resp()))]
        missing = names_of_reasons() | events_of_paths()
        self.assertLessEqual({"RETRY_DISK", "a read would block"}, missing)  # the headers are read
        numbers = itertools.count(1)

        def take_more_paths():
            number = next(numbers)
            for server, redis in clients:
                self.send_one_of_each(server, redis, number)
            trace = pathlib.Path(os.environ["FORCED_TRACE"]).read_text()
            missing.difference_update([text for text in missing if text in trace])
            return not missing

        until(take_more_paths, lambda: "the trace lacks %s" % sorted(missing))
