"""Each error status with its code and members, and whether it closes the connection."""

import json
import pathlib
import random
from urllib.parse import urljoin

import pytest

from class_daemon import DaemonPerClass
from constants import BATCH_OPS_MAX, BODY_BYTES_MAX, KIB, MIB, VALUE_BYTES_MAX
from harness import CHUNKED, RAW, Case, ProcessCase, b64, budget_choose
from http_client import chunked, make_request
from probes import server_stats

TARGET_BYTES_MAX = 15 * KIB  # LIMIT_TARGET_BYTES


class Closing(Case):
    """Errors keep the connection open, except for 413, 414, 431 and invalid framing, whose
    responses announce the close."""

    def assert_refused_and_closed(self, request, status):
        """Sends the bytes of a request, and returns the response."""
        with self.connect() as conn:
            conn.send(request)
            answer = conn.response()
            self.assertEqual(answer.status, status, answer)
            self.assertTrue(answer.says_close(), answer)
            self.assertTrue(conn.wait_closed())
        return answer

    def test_too_large_a_value_gets_413_with_the_limit_and_its_size_and_changes_nothing(self):
        self.put(self.key(), b"before")
        value = bytes(VALUE_BYTES_MAX + 1)

        for name, body, headers in (
            ("JSON", {"value": b64(value)}, []),
            ("only announced", None, RAW + [("Content-Length", len(value))]),
            ("chunked", chunked(value, [MIB]), CHUNKED),
        ):
            with self.subTest(name):
                request = make_request("PUT", "/kv/" + self.prefix, body, headers)

                answer = self.assert_refused_and_closed(request, 413)

                problem = self.assert_problem(answer, 413, "value_too_large")
                self.assertEqual(
                    (problem["limit"], problem["actual"]), (VALUE_BYTES_MAX, len(value))
                )
        self.assertEqual(self.get(self.key()), b"before")

    def test_too_large_a_content_length_gets_413_before_the_body_is_sent(self):
        for headers in (RAW, []):
            for length in (BODY_BYTES_MAX + 1, 1 << 40, (1 << 63) - 1):
                request = make_request("PUT", "/kv/a", None, headers + [("Content-Length", length)])

                self.assert_problem(self.assert_refused_and_closed(request, 413), 413)

    def test_a_batch_with_too_many_operations_gets_413(self):
        ops = [{"op": "get", "key": "a"}] * (BATCH_OPS_MAX + 1)

        self.assert_refused_and_closed(make_request("POST", "/kv/batch", {"ops": ops}), 413)

    def test_a_batch_whose_results_would_be_too_large_gets_413(self):
        self.put(self.key(), bytes(VALUE_BYTES_MAX))
        self.addCleanup(self.delete, self.key())
        ops = [{"op": "get", "key": self.prefix}] * 3  # 3 times 16 MiB, where 32 MiB are allowed
        request = make_request("POST", "/kv/batch", {"ops": ops})

        answer = self.assert_refused_and_closed(request, 413)

        self.assertEqual(answer.json()["code"], "result_too_large")

    def test_a_target_gets_414_from_one_byte_over_its_limit(self):
        longest = "/kv/".ljust(TARGET_BYTES_MAX, "x")
        self.assert_rejected_but_open("GET", longest, 400)  # only its key is too long

        get = self.assert_refused_and_closed(make_request("GET", longest + "x"), 414)
        self.assert_refused_and_closed(make_request("PUT", longest + "x", b"v", RAW), 414)

        self.assert_problem(get, 414)

    def test_a_path_or_query_far_over_the_limit_of_15_kib_gets_414(self):
        """Lengths near 20 KiB are left out: if a request line almost fills the connection's memory,
        libmicrohttpd may close the connection without a response."""
        self.assert_refused_and_closed(make_request("GET", "/kv/a?x=" + "y" * 16000), 414)
        for length in (16 * KIB, 19800, 21 * KIB, 70 * KIB):
            self.assert_refused_and_closed(make_request("GET", "/kv/" + "x" * length), 414)

    def test_a_head_of_18_kib_is_parsed_however_target_and_fields_share_it(self):
        """The API promises 18 KiB for both together, where each field counts 64 bytes more."""
        promised_bytes, bytes_per_field = 18 * KIB, 64
        for target_bytes, count in ((3000, 1), (3000, 100), (9000, 20), (14000, 4), (15000, 30)):
            with self.subTest(target_bytes=target_bytes, fields=count):
                target = "/kv?key=a&".ljust(target_bytes - 1, "x")
                used = len(make_request("GET", target)) + bytes_per_field * (count + 1)  # and Host
                value = "y" * ((promised_bytes - used) // count - len("X-100: \r\n"))
                fields = [("X-%d" % (100 + number), value) for number in range(count)]

                answer = self.request("GET", target, None, fields)

                # It is no 414 or 431: the server has got as far as the unknown parameter "xxx".
                self.assertEqual(answer.status, 400, answer)
                self.assertEqual(answer.json()["code"], "invalid_parameter")

    def test_a_header_of_over_16_kib_gets_431_whether_it_has_many_fields_or_a_long_one(self):
        for count, value_bytes in ((160, 100), (400, 100), (1, 17000), (1, 40000)):
            headers = [("X-%03d" % number, "x" * value_bytes) for number in range(count)]

            self.assert_refused_and_closed(make_request("GET", "/health", None, headers), 431)

    def test_a_head_that_leaves_no_memory_for_a_response_gets_431_and_writes_nothing(self):
        """Target and header are each within their limit, but together they about fill the 20 KiB
        that libmicrohttpd has for a connection. The write must not happen unanswered."""
        target = "/kv/" + self.prefix + "%41" * 3000

        for head_bytes in range(19500, 20800, 50):
            headers = RAW + [("X", "x" * (head_bytes - len(target)))]
            self.assert_refused_and_closed(make_request("PUT", target, bytes(50000), headers), 431)

        self.assertEqual(self.request("GET", target).status, 404)

    def test_cookies_may_fill_the_header_up_to_its_limit_of_16_kib(self):
        """Browsers send the cookies of all services on localhost, whatever their ports are."""
        short = "name=value; "
        for size in (9000, 10020, 12000, 16000):
            for cookies in ("c" * size, short * (size // len(short))):
                answer = self.request("GET", "/health", None, [("Cookie", cookies)])
                self.assertEqual(answer.status, 200, size)

        too_many = make_request("GET", "/health", None, [("Cookie", "c" * 17000)])
        self.assert_refused_and_closed(too_many, 431)

    def test_errors_that_are_not_about_size_or_framing_keep_the_connection_open(self):
        revision = self.put(self.key(), b"v")
        own = "/kv/" + self.prefix
        as_text, wrong_tag = [("Accept", "text/plain")], [("If-Match", '"%d"' % (revision + 1))]
        failing_check = {"ops": [{"op": "check", "key": self.prefix, "revision": revision + 1}]}
        empty_key = {"ops": [{"op": "put", "key": "", "value": ""}]}
        conn = self.enterContext(self.connect())

        for name, status, *request in (
            ("absent key", 404, "GET", own + "absent"),
            ("bad escape", 400, "GET", "/kv/%zz"),
            ("key as text", 406, "GET", "/kv/a", None, as_text),
            ("empty key", 400, "POST", "/kv/batch", empty_key),
            ("bad cursor", 400, "GET", "/kv/range?cursor=x"),
            ("conditional put", 412, "PUT", own, b"v", RAW + wrong_tag),
            ("conditional delete", 412, "DELETE", own, None, wrong_tag),
            ("tag without quotes", 400, "PUT", own, b"v", RAW + [("If-Match", "1")]),
            ("failing check", 412, "POST", "/kv/batch", failing_check),
            ("batch is no object", 400, "POST", "/kv/batch", "[]"),
            ("ttl of 0", 400, "PUT", own, {"value": "", "ttl": 0}),
            ("bad parameter", 400, "POST", "/admin/flush?wait=x", b""),
            ("unknown path", 404, "POST", "/admin/none", b""),
            ("wrong method", 405, "GET", "/admin/flush"),
            ("unknown method", 405, "TRACE", "/kv/range"),
            ("start after end", 400, "GET", "/kv/range?start=b&end=a"),
            ("range as text", 406, "GET", "/kv/range", None, as_text),
        ):
            with self.subTest(name):
                answer = conn.request(*request)

                self.assert_problem(answer, status)
                self.assertFalse(answer.says_close(), (name, answer))
        self.assertEqual(self.get(self.key()), b"v")

    def test_the_body_of_a_put_to_a_bad_target_is_never_parsed_as_a_request(self):
        """The server may skip that body and continue, or close the connection."""
        hidden = make_request("PUT", "/kv/%shidden" % self.prefix, b"x", RAW)

        for target in ("/kv/%zz", "/kv/", "/none", "/kv/a?colour=1", "/health"):
            for body, headers in ((hidden, RAW), (chunked(hidden, [9]), CHUNKED)):
                with self.subTest(target, headers=headers), self.connect() as conn:
                    answer = conn.request("PUT", target, body, headers)
                    self.assertIn(answer.status, (400, 404, 405))
                    if not answer.says_close():
                        self.assertEqual(conn.request("GET", "/health/live").status, 200)

        self.assertIsNone(self.get(self.key("hidden")))


class RefusedUploads(Case):
    """A client that sends its whole body before it reads still gets the response."""

    body = bytes(24 * MIB)  # more than the kernel buffers for a server that does not read

    def assert_status_after_sending_all(self, request, status):
        with self.connect() as conn:
            conn.send(request)
            answer = conn.response()
            self.assertEqual(answer.status, status, answer)
            self.assertTrue(conn.wait_closed())

    def test_a_client_that_sends_24_mib_after_a_refused_header_still_gets_the_error(self):
        """If the server closed with unread input, the reset would destroy its response."""
        own = "/kv/" + self.prefix
        for name, target, headers, status in (
            ("value too large", own, RAW, 413),
            ("media type", own, [("Content-Type", "text/html")], 415),
            ("foreign origin", own, RAW + [("Origin", "http://foreign.example")], 403),
            ("compressed", own, RAW + [("If-Match", "*"), ("Content-Encoding", "gzip")], 415),
            ("unknown path", "/none", RAW, 404),
        ):
            with self.subTest(name):
                request = make_request("PUT", target, self.body, headers)

                self.assert_status_after_sending_all(request, status)

    def test_a_client_that_sends_chunks_far_beyond_the_limit_still_gets_the_413(self):
        request = make_request("PUT", "/kv/" + self.prefix, chunked(4 * self.body, [MIB]), CHUNKED)

        self.assert_status_after_sending_all(request, 413)

        self.assertIsNone(self.get(self.key()))

    def test_a_client_that_sends_an_endless_header_still_gets_the_431(self):
        """libmicrohttpd itself refuses such requests, without a media type."""
        with self.connect() as conn:
            conn.send(b"GET /health HTTP/1.1\r\nHost: localhost\r\nX: " + b"x" * len(self.body))

            self.assertIn(b" 431 ", conn.read_to_end().partition(b"\r\n")[0])

    def test_the_server_closes_first_after_refusing_an_upload_and_keeps_no_connection(self):
        conns = [self.connect() for _ in range(100)]

        for conn in conns:
            conn.send(make_request("PUT", "/none", b"x", RAW))
            self.assertEqual(conn.response().status, 404)
            self.assertTrue(conn.wait_closed())
        for conn in conns:
            conn.close()

        # Only the connection that asks for the figure remains.
        self.daemon.until(lambda: server_stats(self.daemon)["connections"] <= 1)


@pytest.mark.quick
class Methods(Case):
    def allowed_methods(self, wrong_method, target):
        """Those in the Allow field of the 405 that the request must get."""
        answer = self.request(wrong_method, target)
        self.assert_problem(answer, 405)
        return {name.strip() for name in answer.header("Allow").split(",")}

    def test_a_405_lists_exactly_the_methods_of_its_target(self):
        # /kv/range and /kv/batch also name the keys "range" and "batch".
        read_only, of_admin = {"GET", "HEAD"}, {"POST"}
        of_a_key = read_only | {"PUT", "PATCH", "DELETE"}
        for wrong_method, target, expected in (
            *((method, "/kv/a", of_a_key) for method in ("POST", "TRACE", "PROPFIND", "FOO")),
            ("POST", "/kv?key=a", of_a_key),
            ("POST", "/kv/range", of_a_key),
            ("TRACE", "/kv/range", of_a_key),
            ("TRACE", "/kv/batch", of_a_key | {"POST"}),
            ("PATCH", "/raw/a", read_only | {"PUT", "DELETE", "POST", "LOCK", "UNLOCK"}),
            ("PATCH", "/health/live", read_only),
            ("PATCH", "/health/ready", read_only),
            *(
                ("DELETE", path, read_only)
                for path in ("/health", "/metrics", "/stats", "/version", "/openapi.json")
            ),
            ("DELETE", "/admin/flush", of_admin),
            ("GET", "/admin/flush", of_admin),
            ("GET", "/admin/compact", of_admin),
            ("GET", "/admin/backup", of_admin),
        ):
            allowed = self.allowed_methods(wrong_method, target) - {"OPTIONS"}

            self.assertEqual(allowed, expected, (wrong_method, target))

    def test_methods_are_case_sensitive(self):
        for method in ("get", "Put", "delete"):
            self.assertIn(self.request(method, "/kv/a").status, (400, 405, 501), method)

    def test_a_put_with_a_body_to_a_read_only_path_gets_405(self):
        self.assert_rejected("PUT", "/health", 405, b"body", RAW)

    def test_get_and_head_are_served_wherever_a_405_lists_them(self):
        for target in ("/kv/a", "/kv/range", "/health", "/stats", "/metrics", "/version"):
            for method in self.allowed_methods("TRACE", target) & {"GET", "HEAD"}:
                self.assertNotEqual(self.request(method, target).status, 405)

    def test_a_parameter_that_only_another_method_has_is_refused_by_name(self):
        valid_bodies = {"PUT": {"value": ""}, "POST": {"ops": []}}
        for method, path, name, value in (
            ("GET", "/kv/a", "sync", "true"),
            ("GET", "/kv/a", "ttl", "5"),
            ("DELETE", "/kv/a", "encoding", "utf8"),
            ("DELETE", "/kv/a", "ttl", "5"),
            ("PUT", "/kv/a", "limit", "1"),
            ("POST", "/kv/batch", "prefix", "a"),
            ("PUT", "/kv/range", "prefix", "a"),
            ("POST", "/admin/flush", "sync", "true"),
            ("GET", "/kv/batch", "limit", "1"),
            ("DELETE", "/kv/range", "limit", "1"),
        ):
            body = valid_bodies.get(method) if path.startswith("/kv") else None

            self.assert_rejected(method, "%s?%s=%s" % (path, name, value), 400, body, names=name)


@pytest.mark.quick
class Admin(Case):
    def test_a_compaction_gets_202_unless_the_client_waits_for_it(self):
        self.put(self.key(), b"v")

        for query, status in (("", 202), ("?wait=false", 202), ("?wait=true", 200)):
            self.assertEqual(self.request("POST", "/admin/compact" + query).status, status, query)

        self.assertEqual(self.get(self.key()), b"v")

    def test_a_compaction_names_the_parameter_that_it_refuses(self):
        for query, name in (
            ("wait=2", "wait"),
            ("wait", "wait"),
            ("colour=1", "colour"),
            ("wait=true&wait=false", "wait"),
        ):
            self.assert_rejected("POST", "/admin/compact?" + query, 400, names=name)

    def test_expired_and_deleted_keys_stay_absent_after_repeated_compactions(self):
        keys = [self.key(str(number)) for number in range(20)]
        deleted, kept = keys[0::2], keys[1::2]
        for key in keys:
            self.put(key, b"v")
        self.put(self.key("expired"), b"v", "?ttl_ms=1")
        self.request("POST", "/admin/flush?wait=true")
        for key in deleted:
            self.delete(key)
        self.daemon.until(lambda: self.get(self.key("expired")) is None)

        for _ in range(2):
            self.assertEqual(self.request("POST", "/admin/compact?wait=true").status, 200)

            items = self.scan("prefix=" + self.prefix)["items"]
            self.assertEqual([item["key"].encode() for item in items], sorted(kept))

    def test_paths_that_only_resemble_an_admin_path_get_404(self):
        for target in ("/admin/flush/", "/admin/compactx", "/admin//flush", "/admin/FLUSH"):
            self.assert_problem(self.request("POST", target, b""), 404)


@pytest.mark.quick
class Documents(Case):
    def test_the_server_describes_its_main_paths_in_openapi_3_1(self):
        answer = self.request("GET", "/openapi.json")

        self.assertEqual(answer.status, 200)
        self.assertEqual(answer.header("Content-Type").split(";")[0], "application/json")
        document = answer.json()
        self.assertTrue(document["openapi"].startswith("3.1"))
        self.assertLessEqual(
            {"/kv/{key}", "/kv/range", "/kv/batch", "/health", "/stats", "/metrics", "/version"},
            set(document["paths"]),
        )

    def test_openapi_leads_to_where_it_was_fetched_whatever_the_headers_say(self):
        forged = [("X-Forwarded-Host", "evil.example"), ("X-Forwarded-Prefix", "/evil")]

        (server,) = self.request("GET", "/openapi.json", None, forged).json()["servers"]

        for base in "http://127.0.0.1:7071/", "https://proxy.example/stores/shop/":
            self.assertEqual(urljoin(base + "openapi.json", server["url"]), base)

    def test_stats_has_each_main_section_and_all_three_kinds_of_amplification(self):
        document = self.request("GET", "/stats").json()

        for member in (
            "server",
            "config",
            "ops",
            "memtable",
            "wal",
            "levels",
            "compaction",
            "amplification",
            "bloom",
            "index",
            "cache",
            "stalls",
            "disk",
        ):
            self.assertIn(member, document)
        for kind in ("write", "read", "space"):
            self.assertTrue(any(kind in member for member in document["amplification"]), kind)

    def test_different_errors_share_a_problem_code_only_if_they_share_their_status(self):
        self.put(self.key(), b"v")
        failing_requests = (
            ("GET", "/kv/none"),
            ("GET", "/kv/"),
            ("TRACE", "/kv/a"),
            ("PUT", "/kv/a"),
            ("GET", "/kv/a", None, [("Accept", "text/plain")]),
            ("PUT", "/kv/a", b"", [("Content-Type", "text/html")]),
            ("PUT", "/kv/a", None, [("Content-Length", 1024 * MIB)]),
            ("GET", "/kv/range?cursor=x"),
            ("PUT", "/kv/" + self.prefix, {"value": ""}, [("If-None-Match", "*")]),
            ("POST", "/kv/batch", {"ops": [{"op": "check", "key": "a", "revision": 9}]}),
        )

        statuses_by_code = {}
        for request in failing_requests:
            answer = self.request(*request)
            self.assertGreaterEqual(answer.status, 400)
            problem = self.assert_problem(answer, answer.status)
            statuses_by_code.setdefault(problem["code"], set()).add(answer.status)

        for statuses in statuses_by_code.values():
            self.assertEqual(len(statuses), 1, statuses_by_code)


@pytest.mark.quick
class DamagedBlock(DaemonPerClass, ProcessCase):
    """One bit of a data block is flipped. Reading that block returns a 500 with the reason, never a
    404, a wrong value or a shorter page."""

    @classmethod
    def prepare(cls):
        cls.values = {
            "d%04d" % number: b64(random.randbytes(200))
            for number in range(budget_choose(500, 2000, 2000))
        }
        ops = [{"op": "put", "key": key, "value": value} for key, value in cls.values.items()]
        cls.daemon.start()
        assert cls.daemon.request("POST", "/kv/batch", {"ops": ops}).status == 200
        for step in ("flush", "compact"):
            assert cls.daemon.request("POST", "/admin/%s?wait=true" % step).status == 200
        cls.daemon.stop()

        table = max(
            pathlib.Path(cls.daemon.data_dir).rglob("*.sst"), key=lambda path: path.stat().st_size
        )
        content = bytearray(table.read_bytes())
        content[50000] ^= 0x10  # the values take at least the first 100,000 bytes
        table.write_bytes(content)

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        with cls.daemon.connect() as conn:
            cls.get_responses = {key: conn.request("GET", "/kv/" + key) for key in cls.values}
        cls.damaged_keys = [key for key in cls.values if cls.get_responses[key].status != 200]

    def assert_reports_corruption(self, answer):
        return Case.assert_problem(self, answer, 500, "corruption")

    def test_a_get_returns_the_right_value_or_reports_the_damage_without_a_path(self):
        for key, answer in self.get_responses.items():
            if answer.status == 200:
                self.assertEqual(answer.json()["value"], self.values[key])
            else:
                problem = self.assert_reports_corruption(answer)
                self.assertNotIn(self.daemon.dir, json.dumps(problem))

        # One block of 4 KiB is damaged, which has about 20 of the keys.
        self.assertIn(len(self.damaged_keys), range(1, 200))
        self.assertEqual(self.daemon.request("GET", "/health/live").status, 200)

    def test_a_page_of_one_key_has_the_right_item_or_reports_the_damage(self):
        """An intact key may fail too, since the server reads on to see whether more items follow.
        A damaged key must never be skipped."""
        for key, value in self.values.items():
            answer = self.daemon.request("GET", "/kv/range?start=%s&limit=1" % key)

            if key in self.damaged_keys or answer.status != 200:
                self.assert_reports_corruption(answer)
            else:
                items = answer.json()["items"]
                self.assertEqual([(item["key"], item["value"]) for item in items], [(key, value)])

    def test_each_kind_of_scan_over_the_damaged_block_reports_it(self):
        first, last = self.damaged_keys[0], self.damaged_keys[-1]

        for query in (
            "limit=1000&start=" + first,
            "reverse=true&end=%s0" % last,  # just after it
            "count_only=true",
            "keys_only=true&limit=1000&start=" + first,
        ):
            self.assert_reports_corruption(self.daemon.request("GET", "/kv/range?" + query))

    def test_a_batch_that_reads_a_damaged_key_writes_nothing(self):
        answer = self.daemon.request(
            "POST",
            "/kv/batch",
            {
                "ops": [
                    {"op": "get", "key": self.damaged_keys[0]},
                    {"op": "put", "key": "new", "value": ""},
                ]
            },
        )

        self.assert_reports_corruption(answer)
        self.assertIsNone(self.get("new"))

    def test_a_head_of_a_damaged_key_gets_500_in_each_encoding(self):
        for query in ("", "?raw", "?encoding=utf8"):
            answer = self.daemon.request("HEAD", "/kv/" + self.damaged_keys[0] + query)

            self.assertEqual(answer.status, 500, query)
