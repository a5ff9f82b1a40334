"""Requests are charged for the memory that they hold, including their parsed form."""

import json
import unittest

import pytest

from constants import BATCH_OPS_MAX, BODY_BYTES_MAX, MIB, UNCHARGED_BYTES
from harness import JSON, Daemon, b64, free_port
from http_client import chunked, make_request
from nemesis import ALWAYS, Switches
from probes import metric, server_stats
from resp import ReplyError, Resp, pack

PARSED_OP_BYTES = 200  # at least: a struct varve_client_op and a struct transaction_write
COMMIT_ENTRY_BYTES = 40  # at least: a struct sealed_op and two slots of its hash table


def puts(count, value=""):
    ops = [{"op": "put", "key": "k%d" % number, "value": value} for number in range(count)]
    return json.dumps({"ops": ops}, separators=(",", ":")).encode()


class SmallServerCase(unittest.TestCase):
    def start(self, *args, machine_mib=256):
        self.daemon = Daemon(args)
        self.addCleanup(self.daemon.remove)
        self.daemon.resp_port = free_port()
        self.daemon.args += ["--resp-listen=127.0.0.1:%d" % self.daemon.resp_port]
        self.switches = Switches(self.daemon.dir)
        self.switches.set("memory_mib", machine_mib)
        self.daemon.env = self.switches.env()
        self.daemon.start()

    def resp(self):
        return self.enterContext(Resp(self.daemon.resp_port, self.daemon.tls))

    def begin_request(self, method, target, body, headers=JSON):
        conn = self.enterContext(self.daemon.connect())
        conn.send(make_request(method, target, body, headers))
        return conn

    def used(self, resource):
        series = 'varve_token_resource_used{token="",resource="%s"}' % resource
        return metric(self.daemon, series) or 0

    def until_used(self, resource, at_least):
        self.daemon.until(
            lambda: self.used(resource) >= at_least, "%s is below %d" % (resource, at_least)
        )


@pytest.mark.quick
@pytest.mark.normal_limits
@pytest.mark.unforced  # a forced rerun would wait for the hanging sync before it is charged
class Charges(SmallServerCase):
    """A hanging sync keeps each write waiting for its commit, with all that it holds."""

    def setUp(self):
        self.start("--max-body-bytes=1MiB", "--bodies-in-flight-bytes=1MiB")
        self.switches.set("sync_hangs", ALWAYS)

    def test_batch_is_charged_for_its_operations_until_its_response(self):
        count = 1500
        body = puts(count)
        self.assertLess(len(body), UNCHARGED_BYTES)

        conn = self.begin_request("POST", "/kv/batch", body)

        self.until_used("body_bytes", count * PARSED_OP_BYTES)
        self.switches.clear()
        self.assertEqual(conn.response().status, 200)
        self.daemon.until(lambda: self.used("body_bytes") == 0)

    def test_batches_with_many_operations_wait_for_memory(self):
        """The operations of the first batch exceed the limit of 1 MiB by themselves, and those of
        the second the limit for small batches."""
        first = self.begin_request("POST", "/kv/batch", puts(BATCH_OPS_MAX))
        self.until_used("body_bytes", BATCH_OPS_MAX * PARSED_OP_BYTES)
        second = self.begin_request("POST", "/kv/batch", puts(1000))
        self.until_used("small_body_bytes", 1000 * PARSED_OP_BYTES)

        in_chunks = chunked(puts(1000), [100]), [*JSON, ("Transfer-Encoding", "chunked")]
        waiting = [
            self.begin_request("POST", "/kv/batch", puts(1000)),
            self.begin_request("POST", "/kv/batch", *in_chunks),
        ]

        self.daemon.until(lambda: server_stats(self.daemon)["requests_in_line"] == len(waiting))
        few_ops = {"ops": [{"op": "get", "key": "k" * 4000}] * 10}  # as large, but it doesn't wait
        self.assertEqual(self.daemon.request("POST", "/kv/batch", few_ops).status, 200)
        self.switches.clear()
        self.assertEqual({conn.response().status for conn in (first, second, *waiting)}, {200})

    def test_json_value_is_charged_for_its_copy_and_its_field_names(self):
        fields, hash_bytes = 20000, 8
        body = json.dumps({"encoding": "json", "value": dict.fromkeys(range(fields), 0)})

        self.begin_request("PUT", "/kv/a", body)

        self.until_used("body_bytes", 2 * len(body) + fields * hash_bytes)

    def test_mset_is_charged_for_the_entries_of_its_commit(self):
        count = 10000

        self.resp().send(pack("MSET", *(word for n in range(count) for word in (n, ""))))

        self.until_used("commit_bytes", count * COMMIT_ENTRY_BYTES)

    def test_open_transaction_reserves_memory_in_large_steps(self):
        """While memory is short, each reservation can mean a wait in the queue."""
        conn, charges = self.resp(), set()
        conn.call("MULTI")
        for _ in range(100):
            conn.call("SET", "a", bytes(1000))

        for _ in range(20):  # these add a fifth, and one step adds half
            conn.call("SET", "a", bytes(1000))
            charges.add(self.used("body_bytes"))

        self.assertLessEqual(len(charges), 3)  # an idle session also frees its input buffer
        self.assertGreater(min(charges), 100 * 1000)

    def test_exec_is_charged_for_the_entries_of_its_commit(self):
        count, conn = 10000, self.resp()
        conn.pipeline([("MULTI",), *(("SET", number, "") for number in range(count))])

        conn.send(pack("EXEC"))

        self.until_used("commit_bytes", count * COMMIT_ENTRY_BYTES)


@pytest.mark.quick
class OneLargeRequest(SmallServerCase):
    @pytest.mark.lengthy
    def test_largest_batch_succeeds_on_a_small_server(self):
        self.start()
        body = puts(BATCH_OPS_MAX, b64(bytes(2487)))
        self.assertTrue(0.99 * BODY_BYTES_MAX < len(body) <= BODY_BYTES_MAX)

        answer = self.daemon.request("POST", "/kv/batch", body, JSON)

        self.assertEqual(len(answer.json()["results"]), BATCH_OPS_MAX)

    def test_unfinished_upload_leaves_room_for_batches(self):
        """With the memory for parsing it, the upload would take all 32 MiB of the limit."""
        self.start("--body-min-rate=1")
        request = make_request("PUT", "/kv/a", json.dumps({"value": b64(bytes(14 * MIB))}), JSON)
        upload = self.enterContext(self.daemon.connect())
        upload.send(request[:-1])
        self.until_used("body_bytes", len(request) - UNCHARGED_BYTES)

        batch = self.daemon.request("POST", "/kv/batch", puts(2000), JSON)
        upload.send(request[-1:])

        self.assertEqual((batch.status, upload.response().status), (200, 200))

    def test_command_beyond_a_quarter_of_the_memory_gets_oom(self):
        """Each absent key of MSETNX takes over 200 bytes, so 100,000 exceed 16 MiB."""
        self.start(machine_mib=64)
        conn = self.resp()
        words = [word for number in range(100_000) for word in (number, "")]

        self.assertRaisesRegex(ReplyError, "^OOM", conn.call, "MSETNX", *words)

        self.assertEqual(conn.call("DBSIZE"), 0)
        self.assertEqual(conn.call("MSETNX", *words[: 2 * BATCH_OPS_MAX]), 1)

    @pytest.mark.unforced
    def test_client_that_does_not_read_holds_no_parsed_operations(self):
        self.start()
        self.daemon.request("PUT", "/raw/a", bytes(1000))
        gets = {"ops": [{"op": "get", "key": "a"}] * BATCH_OPS_MAX}  # a response of 14 MB

        self.begin_request("POST", "/kv/batch", gets, headers=()).read_until(b"\r\n")

        self.daemon.until(lambda: self.used("body_bytes") == 0)
        self.assertGreater(self.used("response_bytes"), 10 * MIB)
