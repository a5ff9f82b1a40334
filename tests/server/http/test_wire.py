"""Requests that arrive in parts, incomplete requests, and unusual forms."""

import pytest

from harness import CHUNKED, RAW, Case, ProcessCase, b64
from http_client import ClosedError, chunked, make_request, parse_head

ANY_RESPONSE, ANY_SUCCESS = b"HTTP/1.1", b"HTTP/1.1 2"  # how such status lines begin


def send_and_read_all(daemon, data):
    """Sends `data` and the end of the input. Returns all that the server sends until it closes."""
    with daemon.connect() as conn:
        conn.send(data)
        conn.shutdown_write()
        return conn.read_to_end()


class SplitInTwo(Case):
    """A request that arrives in two parts has the same effect, wherever it is split."""

    def send_split_at_each_byte(self, data):
        """Sends `data` again and again on one connection, each time in two other parts. After each
        time it yields the connection, and the position of the split."""
        conn = self.enterContext(self.connect())
        for at in range(1, len(data)):
            conn.send(data[:at])
            conn.send(data[at:])
            yield conn, at

    def test_a_raw_put_may_be_split_anywhere(self):
        value = b"a\r\n\r\nb"  # it looks like the end of a header
        request = make_request("PUT", "/kv/%s?sync=false" % self.prefix, value, RAW)

        for conn, at in self.send_split_at_each_byte(request):
            self.assertEqual(conn.response().status, 200, at)

        self.assertEqual(self.get(self.key()), value)

    def test_a_chunked_put_may_be_split_anywhere(self):
        """The value itself looks like the framing of chunks."""
        extension = b"" if self.has_libmicrohttpd_1() else b';x="y"'  # 1.0 refuses extensions
        first, second = b"\r\n0", b"\r\n"
        body = b"3%s\r\n%s\r\n" % (extension, first) + b"002\r\n%s\r\n" % second
        request = make_request(
            "PUT", "/kv/%s?sync=false" % self.prefix, body + b"0\r\nX: y\r\n\r\n", CHUNKED
        )  # with a trailer

        for conn, at in self.send_split_at_each_byte(request):
            self.assertEqual(conn.response().status, 200, at)

        self.assertEqual(self.get(self.key()), first + second)

    def test_a_json_put_may_be_split_anywhere_even_within_an_escape(self):
        text = "\u00e9\U0001f600"
        request = make_request(
            "PUT", "/kv/%s?sync=false" % self.prefix, {"encoding": "utf8", "value": text}
        )

        for conn, at in self.send_split_at_each_byte(request):
            self.assertEqual(conn.response().status, 200, at)

        self.assertEqual(self.get(self.key()), text.encode())

    def test_a_get_may_be_split_anywhere_even_within_an_escape(self):
        self.put(self.key("a b"), b"v")
        request = make_request("GET", "/kv/%sa%%20b?raw" % self.prefix)

        for conn, at in self.send_split_at_each_byte(request):
            self.assertEqual(conn.response().body, b"v", at)

    def test_a_pipelined_put_and_get_may_be_split_anywhere(self):
        put = make_request("PUT", "/kv/%s?sync=false" % self.prefix, b"pair", RAW)
        get = make_request("GET", "/kv/%s?raw" % self.prefix)

        for conn, at in self.send_split_at_each_byte(put + get):
            self.assertEqual(conn.response().status, 200, at)
            self.assertEqual(conn.response().body, b"pair", at)

    def test_a_refused_put_and_a_pipelined_batch_may_be_split_anywhere(self):
        bad_json = make_request("PUT", "/kv/" + self.prefix, b"{")
        batch = make_request("POST", "/kv/batch", {"ops": [{"op": "get", "key": "a"}]})

        for conn, at in self.send_split_at_each_byte(bad_json + batch):
            self.assertEqual(conn.response().status, 400, at)
            self.assertEqual(conn.response().status, 200, at)


class Truncated(ProcessCase):
    """An incomplete request has no effect, wherever it ends."""

    env = {"VARVE_REQUEST_TIMEOUT": "3s", "VARVE_HEADER_TIMEOUT": "3s"}

    def assert_no_truncation_succeeds(self, request):
        """Sends each proper prefix of the request on a connection of its own, which then ends."""
        conns = [self.daemon.connect() for _ in request]
        for length, conn in enumerate(conns):
            conn.send(request[:length])
            conn.shutdown_write()
        for length, conn in enumerate(conns):
            self.assertNotIn(ANY_SUCCESS, conn.read_to_end(), length)
            conn.close()
        self.assertEqual(self.daemon.request("GET", "/health").status, 200)

    def test_a_truncated_put_or_batch_writes_nothing(self):
        for request in (
            make_request("PUT", "/kv/a", b"some value", RAW),
            make_request("PUT", "/kv/a", {"value": "aGk="}),
            make_request("PUT", "/kv/a", chunked(b"some value", [3]), CHUNKED),
            make_request(
                "POST", "/kv/batch", {"ops": [{"op": "put", "key": "a", "value": b64(b"some")}]}
            ),
        ):
            self.assert_no_truncation_succeeds(request)

            self.assertIsNone(self.get("a"), request)

    def test_a_truncated_delete_deletes_nothing(self):
        self.put("kept", b"v")

        self.assert_no_truncation_succeeds(make_request("DELETE", "/kv/kept"))

        self.assertEqual(self.get("kept"), b"v")


@pytest.mark.quick
class HeaderForms(Case):
    def put_request(self, *lines):
        """A PUT of the test's key with exactly these header lines. Its body has five bytes."""
        return b"PUT /kv/%s HTTP/1.1\r\n%s\r\n\r\nvalue" % (self.key(), b"\r\n".join(lines))

    def assert_put_succeeds_with(self, *lines):
        with self.connect() as conn:
            conn.send(self.put_request(*lines))
            answer = conn.response()
            self.assertEqual(answer.status, 200, (lines, answer))
            self.assertEqual(conn.request("GET", "/health/live").status, 200)
        self.assertEqual(self.get(self.key()), b"value")

    def test_field_names_may_have_any_case(self):
        self.assert_put_succeeds_with(
            b"host: localhost", b"CONTENT-TYPE: application/octet-stream", b"content-LENGTH: 5"
        )

    def test_white_space_around_field_values_is_optional(self):
        self.assert_put_succeeds_with(
            b"Host:localhost", b"Content-Type:application/octet-stream", b"Content-Length:5"
        )
        self.assert_put_succeeds_with(
            b"Host: \t localhost \t",
            b"Content-Type: \t application/octet-stream \t",
            b"Content-Length: \t 5",
        )

    def test_the_length_may_have_leading_zeros(self):
        self.assert_put_succeeds_with(
            b"Host: localhost", b"Content-Type: application/octet-stream", b"Content-Length: 0005"
        )

    def test_unknown_fields_are_ignored(self):
        self.assert_put_succeeds_with(
            b"Host: localhost",
            b"Content-Type: application/octet-stream",
            b"X-Unknown: \xff\x80",
            b"X-Empty:",
            b"X-Colons: a:b:c",
            b"X-Unknown: again",
            b"Content-Length: 5",
        )

    def test_fields_that_do_not_affect_the_request_may_be_repeated(self):
        self.assert_put_succeeds_with(
            b"Host: localhost",
            b"Content-Type: application/octet-stream",
            b"User-Agent: a",
            b"User-Agent: b",
            b"Cookie: a=b",
            b"Cookie: c=d",
            b"Content-Length: 5",
        )

    def test_a_field_that_continues_on_the_next_line_is_refused(self):
        """Proxies disagree about such folded lines."""
        for folded in (b"X: a\r\n b", b"X: a\r\n\tb", b"Content-Length:\r\n 5"):
            with self.connect() as conn:
                conn.send(self.put_request(b"Host: localhost", folded, b"Content-Length: 5"))

                self.assertEqual(conn.response().status, 400, folded)
                self.assertNotIn(ANY_RESPONSE, conn.read_to_end(), folded)
        self.assertIsNone(self.get(self.key()))

    def test_nul_and_carriage_return_in_field_values_are_refused(self):
        for value in (b"a\0b", b"\0", b"a\rb", b"a\r"):
            request = self.put_request(
                b"Host: localhost",
                b"X: " + value,
                b"Content-Type: application/octet-stream",
                b"Content-Length: 5",
            )

            self.assertNotIn(ANY_SUCCESS, send_and_read_all(self.daemon, request), value)
        self.assertIsNone(self.get(self.key()))

    def test_nul_and_carriage_return_in_the_target_are_refused(self):
        for byte in (b"\0", b"\r"):
            for target in (b"/health" + byte, b"/kv/a" + byte + b"b", b"/health?" + byte):
                received = send_and_read_all(self.daemon, make_request("GET", target))

                self.assertNotIn(ANY_SUCCESS, received, target)

    def test_a_bare_line_feed_in_the_header_never_turns_the_body_into_a_request(self):
        """Parsers disagree about whether a line feed without a carriage return ends a line."""
        hidden = make_request("PUT", b"/kv/" + self.key("hidden"), b"x", RAW)
        start = b"PUT /kv/%s HTTP/1.1\r\nContent-Type: application/octet-stream\r\n" % self.key()

        for fields in (
            b"Host: localhost\nContent-Length: %d\r\n\r\n",
            b"Host: localhost\r\nContent-Length: %d\n\r\n",
            b"Host: localhost\r\nX: y\nContent-Length: %d\r\n\r\n",
            b"Host: localhost\r\nContent-Length: %d\r\nX: y\nContent-Length: 0\r\n\r\n",
        ):
            send_and_read_all(self.daemon, start + fields % len(hidden) + hidden)

            self.assertIsNone(self.get(self.key("hidden")), fields)

    def test_bare_line_feeds_in_the_header_are_refused(self):
        for request in (
            b"GET /health HTTP/1.1\nHost: localhost\r\n\r\n",
            b"GET /health HTTP/1.1\r\nHost: localhost\n\r\n",
            b"GET /health HTTP/1.1\r\nHost: localhost\r\n\n",
            b"GET /health HTTP/1.1\nHost: localhost\n\n",
        ):
            self.assertNotIn(b" 200 ", send_and_read_all(self.daemon, request), request)

    def test_chunks_with_a_bare_line_feed_store_the_right_value_or_nothing(self):
        for body in (b"5\nvalue\r\n0\r\n\r\n", b"5\r\nvalue\n0\r\n\r\n", b"5\r\nvalue\r\n0\n\n"):
            put = make_request("PUT", "/kv/" + self.prefix, body, CHUNKED)

            send_and_read_all(self.daemon, put + make_request("GET", "/health/live"))

            self.assertIn(self.get(self.key()), (None, b"value"), body)


@pytest.mark.quick
class Bodies(Case):
    def test_the_body_of_a_get_delete_or_head_is_never_parsed_as_a_request(self):
        """The server may skip that body and continue, or close the connection."""
        hidden = make_request("PUT", "/kv/%shidden" % self.prefix, b"x", RAW)
        next_request = make_request("GET", "/health/live")

        for framing, body in (
            ([], hidden),
            ([("Transfer-Encoding", "chunked")], chunked(hidden, [7])),
        ):
            for method in ("GET", "DELETE", "HEAD"):
                with self.subTest(method, framing=framing), self.connect() as conn:
                    conn.send(
                        make_request(method, "/kv/" + self.prefix, body, framing) + next_request
                    )
                    if not conn.response(method).says_close():
                        self.assertEqual(conn.response().json(), {"status": "ok"})

        self.assertIsNone(self.get(self.key("hidden")))

    def test_a_delete_may_have_an_empty_body(self):
        with self.connect() as conn:
            answer = conn.request("DELETE", "/kv/" + self.prefix, b"")

            self.assertEqual(answer.status, 204, answer)
            self.assertEqual(conn.request("GET", "/health/live").status, 200)

    def test_an_unsupported_media_type_is_refused_without_waiting_for_the_body(self):
        announcement = [("Content-Type", "text/html"), ("Content-Length", 9)]

        for method, target in (("PUT", "/kv/a"), ("POST", "/kv/batch")):
            with self.subTest(target), self.connect() as conn:
                conn.send(make_request(method, target, None, announcement))
                answer = conn.response()

                self.assert_problem(answer, 415)
                self.assertTrue(answer.says_close(), answer)
                self.assertTrue(conn.wait_closed())

    def test_100_continue_also_asks_for_a_chunked_body(self):
        with self.connect() as conn:
            conn.send(
                make_request(
                    "PUT", "/kv/" + self.prefix, b"", CHUNKED + [("Expect", "100-continue")]
                )
            )
            self.assertEqual(conn.response(interim=True).status, 100)

            conn.send(chunked(b"value", [2]))

            self.assertEqual(conn.response().status, 200)
        self.assertEqual(self.get(self.key()), b"value")

    def test_expect_and_100_continue_may_have_any_case(self):
        with self.connect() as conn:
            conn.send(
                make_request(
                    "PUT",
                    "/kv/" + self.prefix,
                    None,
                    RAW + [("expect", "100-Continue"), ("Content-Length", 5)],
                )
            )
            self.assertEqual(conn.response(interim=True).status, 100)

            conn.send(b"value")
            self.assertEqual(conn.response().status, 200)

    def test_a_request_without_a_body_may_expect_100_continue(self):
        answer = self.request("GET", "/health/live", None, [("Expect", "100-continue")])

        self.assertEqual(answer.status, 200)

    def test_a_client_of_http_1_0_gets_no_100_continue(self):
        with self.connect() as conn:
            conn.send(
                make_request(
                    "PUT",
                    "/kv/" + self.prefix,
                    b"value",
                    RAW + [("Expect", "100-continue")],
                    version="HTTP/1.0",
                )
            )

            self.assertEqual(conn.response(interim=True).status, 200)


class Versions(Case):
    def test_other_versions_than_1_0_and_1_1_are_refused(self):
        for version in ("HTTP/2.0", "HTTP/0.9", "HTTP/1.10", "HTTP/11", "http/1.1"):
            request = make_request("GET", "/health", version=version)

            status_line = send_and_read_all(self.daemon, request).split(b"\r\n")[0]

            self.assertNotIn(b" 200 ", status_line, version)

    def test_the_preface_of_http_2_is_refused(self):
        preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

        self.assertNotIn(b" 200 ", send_and_read_all(self.daemon, preface))

    def test_keep_alive_in_http_1_0_is_either_confirmed_and_honoured_or_neither(self):
        with self.connect() as conn:
            conn.send(
                make_request(
                    "GET", "/health", headers=[("Connection", "keep-alive")], version="HTTP/1.0"
                )
            )
            answer = conn.response()

            self.assertEqual(answer.status, 200)
            if (answer.header("Connection") or "").lower() == "keep-alive":
                self.assertEqual(conn.request("GET", "/health").status, 200)
            else:
                self.assertTrue(conn.wait_closed())

    def test_responses_are_http_1_1(self):
        for target in ("/health", "/none", "/kv/%zz"):
            self.assertEqual(self.request("GET", target).version, "HTTP/1.1")

    def test_close_is_honoured_anywhere_in_the_list_of_the_connection_field(self):
        for value in ("close, te", "TE, Close", "te,close"):
            with self.connect() as conn:
                answer = conn.request("GET", "/health", None, [("Connection", value)])

                self.assertEqual(answer.status, 200)
                self.assertTrue(conn.wait_closed(), value)

    def test_connections_stay_open_and_clients_that_say_keep_alive_learn_a_timeout(self):
        advice = "timeout=5"  # KEEP_ALIVE_S_MAX in src/service/http/response.c
        for headers, expected in (
            ([], None),
            ([("Connection", "keep-alive")], advice),
            ([("Connection", "Keep-Alive")], advice),
        ):
            with self.subTest(headers), self.connect() as conn:
                for _ in range(3):
                    answer = conn.request("GET", "/health", None, headers)

                    self.assertFalse(answer.says_close(), answer)
                    self.assertEqual(answer.header("Keep-Alive"), expected)


class Floods(Case):
    def test_a_thousand_requests_that_are_sent_at_once_are_all_answered(self):
        with self.connect() as conn:
            conn.send(make_request("GET", "/health/live") * 1000)

            for number in range(1000):
                self.assertEqual(conn.response().status, 200, number)

    def test_a_half_close_behind_many_requests_causes_no_error_response(self):
        """The server may take a half-close for the client's departure, and so need not answer all
        of them."""
        requests = 50

        received = send_and_read_all(self.daemon, make_request("GET", "/health/live") * requests)

        successes = received.count(b"HTTP/1.1 200 ")
        self.assertEqual(successes, received.count(b"HTTP/1.1 "))
        self.assertLessEqual(successes, requests)

    def test_a_request_before_a_half_close_gets_a_whole_response_or_none(self):
        with self.connect() as conn:
            conn.send(make_request("GET", "/health/live"))
            conn.shutdown_write()

            try:
                self.assertEqual(conn.response().status, 200)
            except ClosedError:
                self.assertEqual(conn.pending, b"")

    def test_large_responses_to_pipelined_requests_arrive_intact(self):
        value, requests = bytes(range(256)) * 4096, 20
        self.put(self.key(), value)

        with self.connect() as conn:
            conn.send(make_request("GET", "/kv/%s?raw" % self.prefix) * requests)

            for _ in range(requests):
                self.assertTrue(conn.response().body == value)

    def test_each_line_of_a_long_header_may_arrive_in_a_segment_of_its_own(self):
        request = make_request("GET", "/health", None, [("X-%d" % n, "y") for n in range(50)])

        with self.connect() as conn:
            for line in request.splitlines(keepends=True):
                conn.send(line)

            self.assertEqual(conn.response().status, 200)

    @pytest.mark.many_writers
    def test_a_hundred_connections_that_write_at_once_each_store_their_last_value(self):
        conns = {str(number): self.enterContext(self.connect()) for number in range(100)}
        values = (b"0", b"1", b"2")

        for value in values:
            for name, conn in conns.items():
                conn.send(
                    make_request("PUT", "/kv/%s%s?sync=false" % (self.prefix, name), value, RAW)
                )
            for conn in conns.values():
                self.assertEqual(conn.response().status, 200)

        for name in conns:
            self.assertEqual(self.get(self.key(name)), values[-1])


@pytest.mark.quick
class Heads(Case):
    def test_responses_repeat_no_field_and_state_the_true_length_of_their_body(self):
        """Each response is read to the close of its connection, which shows its true length."""
        self.put(self.key(), b"v")
        at_most_once = {
            "content-length",
            "content-type",
            "etag",
            "date",
            "connection",
            "allow",
            "x-request-id",
            "x-varve-revision",
            "retry-after",
            "transfer-encoding",
        }

        for method, target in (
            ("GET", "/kv/" + self.prefix),
            ("GET", "/kv/none"),
            ("DELETE", "/kv/none"),
            ("TRACE", "/kv/a"),
            ("GET", "/metrics"),
            ("GET", "/kv/range?limit=1"),
            ("GET", "/stats"),
            ("HEAD", "/stats"),
        ):
            with self.subTest(method + " " + target), self.connect() as conn:
                conn.send(make_request(method, target, None, [("Connection", "close")]))
                head, _, body = conn.read_to_end().partition(b"\r\n\r\n")
                _, status, _, headers = parse_head(head)  # it refuses control characters

                names = [name for name, _ in headers]
                for name in at_most_once:
                    self.assertLessEqual(names.count(name), 1, (target, headers))
                if method == "HEAD":
                    self.assertEqual(body, b"")
                elif status != 204 and "content-length" in names:
                    self.assertEqual(int(dict(headers)["content-length"]), len(body), target)
