"""HTTP itself: framing, smuggling, keep-alive, pipelining, chunks, ids, errors."""

import contextlib

import pytest

from constants import MIB
from harness import CHUNKED, JSON, RAW, Case, b64
from http_client import ClosedError, chunked, make_request

pytestmark = pytest.mark.quick

USUAL_FIELDS = b"Host: localhost\r\nContent-Type: application/octet-stream\r\n"
LAST_CHUNK = b"0\r\n\r\n"
REQUEST_ID_BYTES_MAX = 128  # LIMIT_REQUEST_ID_BYTES
VALID_REQUEST_ID = r"\A[\x21-\x7e]{1,%d}\Z" % REQUEST_ID_BYTES_MAX  # visible ASCII


class Framing(Case):
    """Requests whose length a proxy could interpret differently (request smuggling). They get
    one 400, then the connection closes."""

    def assert_smuggling_fails(self, fields, body=b"", statuses=(400,), usual_fields=USUAL_FIELDS):
        """Sends a PUT with these fields, and a hidden second PUT behind its body. There must be a
        single response, with one of `statuses`, and neither key may be written. Returns that."""
        head = usual_fields + fields
        hidden = make_request("PUT", b"/kv/" + self.key("hidden"), b"x", RAW)
        with self.connect() as conn:
            conn.send(b"PUT /kv/%s HTTP/1.1\r\n%s\r\n" % (self.key("seen"), head) + body + hidden)
            answer = conn.response()
            self.assertIn(answer.status, statuses, (head, answer))
            self.assertNotIn(b"HTTP/1.1", conn.read_to_end(), head)
        self.assertIsNone(self.get(self.key("hidden")), head)
        self.assertIsNone(self.get(self.key("seen")), head)
        return answer

    def assert_refused_or_dropped(self, conn, statuses, case):
        """The server responds with one of `statuses` or sends nothing at all, and then closes."""
        try:
            self.assertIn(conn.response().status, statuses, case)
        except ClosedError:
            self.assertEqual(conn.pending, b"", case)
        self.assertTrue(conn.wait_closed(), case)

    def test_transfer_encoding_with_content_length_is_refused(self):
        for fields in (
            b"Transfer-Encoding: chunked\r\nContent-Length: 4\r\n",
            b"Content-Length: 4\r\nTransfer-Encoding: chunked\r\n",
            b"Content-Length: 0\r\nTransfer-Encoding: chunked\r\n",
            b"content-length: 5\r\ntransfer-encoding: CHUNKED\r\n",
        ):
            answer = self.assert_smuggling_fails(fields, LAST_CHUNK)

            self.assertTrue(answer.says_close(), answer)

    def test_any_transfer_encoding_but_plain_chunked_is_refused(self):
        # A recent libmicrohttpd refuses an unknown coding itself, with the 501 of RFC 9112.
        statuses = (400, 501) if self.has_libmicrohttpd_1() else (400,)

        for coding in (
            b"gzip",
            b"identity",
            b"xchunked",
            b"chunkedx",
            b"gzip, chunked",
            b"chunked, gzip",
            b"chunked, chunked",
            b"chunked;q=1",
            b'"chunked"',
            b"chunk",
            b"",
        ):
            answer = self.assert_smuggling_fails(
                b"Transfer-Encoding: %s\r\n" % coding, LAST_CHUNK, statuses
            )

            self.assertTrue(answer.says_close(), answer)

    def test_white_space_after_chunked_is_refused(self):
        """libmicrohttpd 0.9.75 would not detect that the body is chunked."""
        if self.has_libmicrohttpd_1():
            self.skipTest("it does from 1.0 on")

        for coding in (b"chunked ", b"chunked\t"):
            self.assert_smuggling_fails(b"Transfer-Encoding: %s\r\n" % coding, LAST_CHUNK)

    def test_a_second_transfer_encoding_is_refused(self):
        for second in (b"chunked", b"identity"):
            self.assert_smuggling_fails(
                b"Transfer-Encoding: chunked\r\nTransfer-Encoding: %s\r\n" % second, LAST_CHUNK
            )

    def test_a_second_content_length_is_refused_even_if_both_agree(self):
        for fields in (
            b"Content-Length: 4\r\nContent-Length: 4\r\n",
            b"Content-Length: 4\r\nContent-Length: 0\r\n",
            b"Content-Length: 0\r\nContent-Length: 4\r\n",
            b"Content-Length: 4\r\ncontent-length: 4\r\n",
        ):
            answer = self.assert_smuggling_fails(fields, b"abcd")

            self.assertTrue(answer.says_close(), answer)

    def test_a_content_length_that_is_not_plain_digits_is_refused(self):
        for length in (
            b"4, 4",
            b"+4",
            b"-4",
            b"0x4",
            b"4x",
            b"4 4",
            b"",
            b"4.0",
            b"1e1",
            b"four",
            b"\xb2",
        ):
            self.assert_smuggling_fails(b"Content-Length: %s\r\n" % length, b"abcd")

    def test_a_content_length_that_overflows_64_bits_is_refused(self):
        for length in (1 << 64, 10**26 - 1):
            with self.subTest(length), self.connect() as conn:
                conn.send(make_request("PUT", "/kv/a", None, [("Content-Length", length)]))
                answer = conn.response()

                self.assertIn(answer.status, (400, 413))  # as malformed, or as too large
                self.assertTrue(answer.says_close(), answer)
                conn.read_to_end()  # libmicrohttpd's own response contains its header twice

    def test_a_second_host_is_refused(self):
        for second in (b"Host: localhost", b"host: b"):
            answer = self.assert_smuggling_fails(
                second + b"\r\nContent-Length: 0\r\n", usual_fields=b"Host: localhost\r\n"
            )

            self.assertTrue(answer.says_close(), answer)

    def test_a_second_authorization_is_refused(self):
        answer = self.assert_smuggling_fails(
            b"Authorization: Bearer a\r\n" * 2 + b"Content-Length: 0\r\n"
        )

        self.assertTrue(answer.says_close(), answer)

    def test_a_request_without_host_is_refused(self):
        answer = self.assert_smuggling_fails(
            b"Content-Length: 0\r\n", usual_fields=b"Content-Type: application/octet-stream\r\n"
        )

        self.assertEqual(answer.status, 400)

    def test_field_names_with_characters_that_http_forbids_are_refused(self):
        for line in (
            b"Content-Length : 4",
            b"X Y: 1",
            b": 1",
            b"X(Y): 1",
            b'X"Y: 1',
            b"X/Y: 1",
            b"X[Y]: 1",
            b"X{Y}: 1",
            b"X@Y: 1",
            b"X\x01Y: 1",
            b"X\x7fY: 1",
            b"X\xe9Y: 1",
            b"X\tY: 1",
            b"X;Y: 1",
            b"X=Y: 1",
            b"X,Y: 1",
            b"Transfer-Encoding : chunked",
        ):
            self.assert_smuggling_fails(line + b"\r\nContent-Length: 0\r\n")

    def test_a_header_line_without_a_colon_is_refused(self):
        self.assert_smuggling_fails(b"nonsense\r\nContent-Length: 0\r\n")

    def test_a_space_before_the_first_field_is_refused(self):
        with self.connect() as conn:
            conn.send(b"GET /health HTTP/1.1\r\n Host: localhost\r\n\r\n")

            self.assertEqual(conn.response().status, 400)
            self.assertTrue(conn.wait_closed())

    def test_a_malformed_request_line_gets_an_error_or_no_response_and_is_closed(self):
        any_error = range(400, 600)
        for line in (
            b"GET /a b c HTTP/1.1",
            b"GET /health",
            b"GET  /health  HTTP/1.1",
            b"GET",
            b"GET /health HTTP/x.y",
            b"GET /health HTTPS/1.1",
            b"GET /health FTP/1.1",
            b"/health HTTP/1.1",
            b"G@T\x01 /health HTTP/1.1",
            b"GET //evil.example/a b HTTP/1.1",
            b"GET /health\tHTTP/1.1",
            b"GET\x0b/health HTTP/1.1",
        ):
            with self.connect() as conn:
                conn.send(line + b"\r\nHost: localhost\r\n\r\n")
                conn.shutdown_write()

                self.assert_refused_or_dropped(conn, any_error, case=line)

    def test_bytes_that_are_no_request_are_not_served_and_do_no_harm(self):
        for name, noise in (
            ("a hello of TLS", b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + bytes(200)),
            ("NULs", b"\0" * 100),
            ("empty lines", b"\r\n" * 50 + b"x\r\n\r\n"),
            ("no ASCII", b"\xff" * 5000 + b"\r\n\r\n"),
            ("a line that exceeds all buffers", b"a" * 40000),
        ):
            with self.subTest(name), self.connect() as conn:
                with contextlib.suppress(OSError):  # the server may close before all is sent
                    conn.send(noise)
                    conn.shutdown_write()

                self.assertNotIn(b" 200 ", conn.read_to_end(), name)
        self.assertEqual(self.request("GET", "/health").status, 200)

    def test_transfer_encoding_is_refused_in_http_1_0_which_has_no_chunks(self):
        with self.connect() as conn:
            conn.send(
                b"PUT /kv/x HTTP/1.0\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n" + LAST_CHUNK
            )
            answer = conn.response()

            self.assertEqual(answer.status, 400)
            self.assertTrue(answer.says_close(), answer)

    def test_a_malformed_chunk_closes_the_connection_and_writes_nothing(self):
        for name, chunk in (
            ("size is no number", b"zz\r\nabc\r\n"),
            ("negative size", b"-1\r\na\r\n"),
            ("size with 0x", b"0x3\r\nabc\r\n"),
            ("longer than its size", b"3\r\nabcX\r\n"),
            ("no size", b"\r\nabc\r\n"),
            ("size overflows", b"fffffffffffffffffff\r\nabc\r\n"),
            ("space before the size", b" 3\r\nabc\r\n"),
        ):
            with self.subTest(name), self.connect() as conn:
                conn.send(make_request("PUT", "/kv/" + self.prefix, chunk + LAST_CHUNK, CHUNKED))

                self.assert_refused_or_dropped(conn, statuses=(400, 413), case=name)
                self.assertIsNone(self.get(self.key()), name)

    @pytest.mark.full_only
    def test_body_that_ends_early_changes_nothing(self):
        for name, body, headers in (
            ("a byte is missing", b"abc", RAW + [("Content-Length", 4)]),
            ("the last chunk is missing", b"3\r\nabc\r\n", CHUNKED),
            ("the final line is missing", b"3\r\nabc\r\n0\r\n", CHUNKED),
        ):
            with self.subTest(name), self.connect() as conn:
                conn.send(make_request("PUT", "/kv/" + self.prefix, body, headers))
                conn.shutdown_write()

                self.assertNotIn(b" 200 ", conn.read_to_end(), name)
                self.assertIsNone(self.get(self.key()), name)


class Chunks(Case):
    def put_chunked(self, body, byte_by_byte=False):
        """Puts the test's key. That must succeed, and leave the connection usable."""
        with self.connect() as conn:
            request = make_request("PUT", "/kv/" + self.prefix, body, CHUNKED)
            if byte_by_byte:
                conn.send_slowly(request)
            else:
                conn.send(request)
            answer = conn.response()
            self.assertEqual(answer.status, 200, (body[:60], answer))
            self.assertEqual(conn.request("GET", "/health/live").status, 200)

    def test_a_value_is_the_same_however_it_is_divided_into_chunks(self):
        value = bytes(range(256)) * 20

        for sizes in ([1], [1, 2, 3], [7, 1, 4095], [4096], [100000], [1, 5000]):
            self.put_chunked(chunked(value, sizes))

            self.assertEqual(self.get(self.key()), value, sizes)

    def test_a_body_with_only_the_last_chunk_stores_an_empty_value(self):
        self.put_chunked(LAST_CHUNK)

        self.assertEqual(self.get(self.key()), b"")

    def test_a_chunk_size_may_have_either_case_and_leading_zeros(self):
        for ten in (b"a", b"A", b"0a", b"0000000a"):
            self.put_chunked(ten + b"\r\n0123456789\r\n" + LAST_CHUNK)

            self.assertEqual(self.get(self.key()), b"0123456789", ten)

    def test_chunk_extensions_are_ignored(self):
        if self.has_libmicrohttpd_1():
            self.skipTest("libmicrohttpd 1.0 refuses them")

        self.put_chunked(b'3;a=b\r\nabc\r\n2;c="d"\r\nde\r\n0;e\r\n\r\n')

        self.assertEqual(self.get(self.key()), b"abcde")

    def test_trailer_fields_are_ignored(self):
        self.put_chunked(b"3\r\nabc\r\n0\r\nX-Trailer: a\r\nX-Other: b\r\n\r\n")

        self.assertEqual(self.get(self.key()), b"abc")

    def test_a_chunked_request_may_arrive_byte_by_byte(self):
        self.put_chunked(chunked(b"slow value", [3]), byte_by_byte=True)

        self.assertEqual(self.get(self.key()), b"slow value")

    def test_the_name_of_the_coding_may_have_any_case(self):
        answer = self.request(
            "PUT",
            "/kv/" + self.prefix,
            b"1\r\nx\r\n" + LAST_CHUNK,
            RAW + [("Transfer-Encoding", "Chunked")],
        )

        self.assertEqual(answer.status, 200, answer)

    def test_the_json_of_a_put_and_of_a_batch_may_come_in_tiny_chunks(self):
        in_chunks = [("Transfer-Encoding", "chunked")]
        put_body = chunked(b'{"value":"aGk="}', [1, 2])
        batch_body = chunked(b'{"ops":[{"op":"get","key":"%s"}]}' % self.key(), [5, 1])

        put = self.request("PUT", "/kv/" + self.prefix, put_body, in_chunks)
        batch = self.request("POST", "/kv/batch", batch_body, in_chunks)

        self.assertEqual(put.status, 200, put)
        self.assertEqual(batch.json()["results"][0]["value"], "aGk=")


class Expect(Case):
    def test_a_client_that_expects_100_continue_is_asked_for_its_body(self):
        value = b"12345"
        head = RAW + [("Expect", "100-continue"), ("Content-Length", len(value))]

        with self.connect() as conn:
            conn.send(make_request("PUT", "/kv/" + self.prefix, None, head))
            self.assertEqual(conn.response(interim=True).status, 100)
            conn.send(value)
            self.assertEqual(conn.response().status, 200)

        self.assertEqual(self.get(self.key()), value)

    def test_a_client_that_expects_100_continue_need_not_wait_for_it(self):
        answer = self.request(
            "PUT", "/kv/" + self.prefix, b"12345", RAW + [("Expect", "100-continue")]
        )

        self.assertEqual(answer.status, 200)
        self.assertEqual(self.get(self.key()), b"12345")

    def test_too_large_body_gets_413_instead_of_100(self):
        head = RAW + [("Expect", "100-continue"), ("Content-Length", 1024 * MIB)]

        with self.connect() as conn:
            conn.send(make_request("PUT", "/kv/" + self.prefix, None, head))
            answer = conn.response(interim=True)

            self.assert_problem(answer, 413)
            self.assertTrue(answer.says_close(), answer)
            self.assertTrue(conn.wait_closed())

    def test_unsupported_type_gets_415_instead_of_100(self):
        head = [("Content-Type", "text/html"), ("Expect", "100-continue"), ("Content-Length", 5)]

        with self.connect() as conn:
            conn.send(make_request("PUT", "/kv/" + self.prefix, None, head))

            self.assert_problem(conn.response(interim=True), 415)


class LengthRequired(Case):
    def test_a_put_without_a_length_gets_411_and_writes_nothing(self):
        for headers in ([], RAW, JSON):
            self.assert_rejected("PUT", "/kv/" + self.prefix, 411, body=None, headers=headers)

        self.assertIsNone(self.get(self.key()))

    def test_only_a_raw_value_gets_the_advice_to_send_an_empty_body(self):
        self.assert_rejected("PUT", "/raw/" + self.prefix + "k", 411, names="Content-Length: 0")
        self.assert_rejected("PUT", "/kv/" + self.prefix, 411, names="this route needs one")

    def test_a_batch_without_a_length_gets_411(self):
        self.assert_rejected("POST", "/kv/batch", 411, body=None)


class KeepAlive(Case):
    def test_one_connection_serves_hundreds_of_requests(self):
        with self.connect() as conn:
            for turn in range(300):
                target = "/kv/" + self.prefix + str(turn % 7)  # a few keys are overwritten

                answer = conn.request("PUT", target + "?sync=false", b"%d" % turn, RAW)

                self.assertEqual(answer.status, 200)
                self.assertEqual(conn.request("GET", target + "?raw").body, b"%d" % turn)

    def test_connection_close_is_confirmed_and_honoured(self):
        for method, body in (("GET", None), ("PUT", b"v"), ("DELETE", None)):
            with self.subTest(method), self.connect() as conn:
                answer = conn.request(
                    method, "/kv/" + self.prefix, body, RAW + [("Connection", "close")]
                )

                self.assertTrue(answer.says_close(), answer)
                self.assertTrue(conn.wait_closed())

    def test_a_connection_of_http_1_0_is_closed_after_the_response(self):
        self.put(self.key(), b"v")

        with self.connect() as conn:
            conn.send(make_request("GET", "/kv/" + self.prefix + "?raw", version="HTTP/1.0"))

            self.assertEqual(conn.response().body, b"v")
            self.assertTrue(conn.wait_closed())

    def test_requests_may_arrive_byte_by_byte(self):
        with self.connect() as conn:
            conn.send_slowly(make_request("PUT", "/kv/" + self.prefix, b"slow", RAW))
            self.assertEqual(conn.response().status, 200)

            conn.send_slowly(make_request("GET", "/kv/" + self.prefix + "?raw"))
            self.assertEqual(conn.response().body, b"slow")

    def test_an_empty_line_before_a_request_is_ignored(self):
        with self.connect() as conn:
            conn.send(b"\r\n" + make_request("GET", "/health/live"))

            self.assertEqual(conn.response().status, 200)

    def test_the_server_survives_clients_that_leave_without_reading_their_responses(self):
        self.put(self.key(), bytes(4 * MIB))  # so that they leave while it is being sent

        for _ in range(30):
            with self.connect() as conn:
                conn.send(make_request("GET", "/kv/" + self.prefix + "?raw") * 3)
        for number in range(30):
            with self.connect() as conn:
                conn.send(make_request("PUT", "/kv/" + self.prefix + str(number), b"v", RAW))

        self.assertEqual(self.request("GET", "/health/ready").status, 200)


class Pipelining(Case):
    def test_each_pipelined_get_sees_the_put_just_before_it(self):
        values = [b"%d" % number for number in range(200)]
        requests = []
        for number, value in enumerate(values):
            target = "/kv/" + self.prefix + str(number % 5)  # a few keys are overwritten
            requests += [
                make_request("PUT", target, value, RAW),
                make_request("GET", target + "?raw"),
            ]

        with self.connect() as conn:
            conn.send(b"".join(requests))

            for value in values:
                put, get = conn.response(), conn.response()
                self.assertEqual((put.status, get.status, get.body), (200, 200, value))

    def test_errors_and_head_do_not_disturb_the_requests_pipelined_behind_them(self):
        good = ("GET", "/health/live", None, 200)  # the method, target, body and expected status
        absent_key = ("GET", "/kv/" + self.prefix, None, 404)
        bad_json = ("PUT", "/kv/" + self.prefix, "{", 400)
        bad_escape = ("GET", "/kv/%x", None, 400)
        head = ("HEAD", "/health/live", None, 200)
        requests = [good, absent_key, good, bad_json, good, bad_escape, good, head, good]

        with self.connect() as conn:
            conn.send(
                b"".join(make_request(method, target, body) for method, target, body, _ in requests)
            )

            for method, target, _, status in requests:
                self.assertEqual(conn.response(method).status, status, (method, target))

    def test_pipelined_batches_and_deletes_take_effect_in_order(self):
        key, rounds = self.key().decode(), 20
        put = make_request(
            "POST", "/kv/batch", {"ops": [{"op": "put", "key": key, "value": b64(b"x")}]}
        )
        get, delete = make_request("GET", "/kv/" + key), make_request("DELETE", "/kv/" + key)
        requests = [put, get, delete, get] * rounds

        with self.connect() as conn:
            conn.send(b"".join(requests))
            statuses = [conn.response().status for _ in requests]

        self.assertEqual(statuses, [200, 200, 204, 404] * rounds)

    def test_pipelined_requests_may_arrive_in_pieces_of_any_size(self):
        requests = [
            make_request("PUT", "/kv/" + self.prefix + str(number), b"%d" % number, RAW)
            for number in range(40)
        ]

        for piece_bytes in (1, 7, 61, 1000):
            with self.subTest(piece_bytes=piece_bytes), self.connect() as conn:
                conn.send_slowly(b"".join(requests), piece_bytes)

                for _ in requests:
                    self.assertEqual(conn.response().status, 200)

    def test_a_request_behind_connection_close_is_neither_answered_nor_executed(self):
        with self.connect() as conn:
            conn.send(
                make_request("GET", "/health/live", headers=[("Connection", "close")])
                + make_request("PUT", "/kv/" + self.prefix, b"v", RAW)
            )

            self.assertEqual(conn.response().status, 200)
            self.assertNotIn(b"HTTP/1.1", conn.read_to_end())
        self.assertIsNone(self.get(self.key()))


class RequestIds(Case):
    def id_in_error_for(self, sent_id):
        """The id of a 404 for a request with this id. The problem document must have it too."""
        answer = self.request("GET", "/kv/" + self.prefix, headers=[("X-Request-Id", sent_id)])
        self.assert_problem(answer, 404)
        return answer.header("X-Request-Id")

    def test_each_kind_of_response_has_a_request_id(self):
        self.put(self.key(), b"v")

        for method, target, body in (
            ("GET", "/kv/" + self.prefix, None),
            ("GET", "/kv/" + self.prefix + "?raw", None),
            ("PUT", "/kv/" + self.prefix, b'{"value":""}'),
            ("DELETE", "/kv/" + self.prefix, None),
            ("GET", "/kv/range?limit=1", None),
            ("GET", "/health", None),
            ("GET", "/stats", None),
            ("GET", "/metrics", None),
            ("GET", "/version", None),
            ("GET", "/none", None),
            ("POST", "/kv/batch", b'{"ops":[{"op":"get","key":"a"}]}'),
        ):
            answer = self.request(method, target, body)

            self.assertTrue(answer.header("X-Request-Id"), (method, target, answer))

    def test_generated_ids_are_unique_and_well_formed(self):
        ids = [self.request("GET", "/health").header("X-Request-Id") for _ in range(100)]

        self.assertEqual(len(set(ids)), len(ids))
        for text in ids:
            self.assertRegex(text, VALID_REQUEST_ID)

    def test_id_of_the_client_is_returned(self):
        for text in ("a", "x" * REQUEST_ID_BYTES_MAX, "0189-abc.DEF_~", "{braces}", "a:b/c?d#e"):
            self.assertEqual(self.id_in_error_for(text), text)

    def test_id_of_the_client_is_escaped_in_the_problem(self):
        for text in ('a"b', "a\\b", '"', "\\u0041", "</script>"):
            self.assertEqual(self.id_in_error_for(text), text)

    def test_an_id_that_is_too_long_empty_or_not_visible_ascii_is_replaced(self):
        for sent in (
            b"x" * (REQUEST_ID_BYTES_MAX + 1),
            b"",
            b"a\x01b",
            b"a\x7fb",
            b"a\x80b",
            b"\xc3\xa9",
            b"x" * 4000,
        ):
            returned = self.id_in_error_for(sent)

            self.assertNotEqual(returned.encode("latin-1"), sent)
            self.assertRegex(returned, VALID_REQUEST_ID)


class Problems(Case):
    def test_a_problem_stays_valid_json_whatever_bytes_it_quotes_from_the_client(self):
        """The error for an unknown query parameter quotes its name."""
        for name in ("%22", "%5C", "%0A", "%00", "%FF", "%3Cscript%3E", "%E2%80%A8"):
            self.assert_rejected_but_open("GET", "/kv/a?" + name + "=1", 400)
