"""resp_listen, byte for byte: the line protocol, the grammar of RESP, and TLS."""

import random

import pytest

from constants import KEY_BYTES_MAX, MIB, VALUE_BYTES_MAX
from harness import not_under_tsan
from http_client import Connection
from resp import CommandCase, pack

pytestmark = pytest.mark.concurrent

ALL_AT_ONCE = None  # as the size of the pieces in which a client sends
OVERLONG = 9000  # bytes; a line has room for the longest key, and only a little more
TLS_HANDSHAKE = b"\x16\3\1"  # how a client of TLS begins
ONE_ERROR_LINE = rb"\AERROR [^\n]+\n\Z"
ONE_PROTOCOL_ERROR = rb"\A-ERR Protocol error[^\n]+\r\n\Z"


@pytest.mark.quick
class Lines(CommandCase):
    """The line protocol."""

    def test_put_get_and_delete_get_their_replies_however_the_input_is_split(self):
        dialogue = [
            (b"PUT a b 3\nxyz", b"OK\n"),  # the key is "a b", and the value has 3 bytes
            (b"GET a b\n", b"OK 3\nxyz"),
            (b"GET none\n", b"NOTFOUND\n"),
            (b"DELETE a b\n", b"OK\n"),
            (b"GET a b\n", b"NOTFOUND\n"),
            (b"DELETE none\n", b"OK\n"),
            (b"PUT empty 0\n", b"OK\n"),
            (b"GET empty\n", b"OK 0\n"),
            (b"\n", b""),  # an empty line is ignored
            (b"PUT binary 5\n\n\r\0 \n", b"OK\n"),
            (b"GET binary\n", b"OK 5\n\n\r\0 \n"),
        ]
        commands, replies = (b"".join(side) for side in zip(*dialogue))

        for piece_bytes in (ALL_AT_ONCE, 1, 7):
            with self.subTest(piece_bytes=piece_bytes):
                self.assertEqual(self.send_and_read_all(commands, piece_bytes), replies)

    def test_a_line_may_end_with_cr_lf(self):
        dialogue = [
            (b"PUT typed 2\r\nx\r", b"OK\n"),  # a value keeps its CR
            (b"\r\n", b""),
            (b"GET typed\n", b"OK 2\nx\r"),
            (b"GET typed\r\n", b"OK 2\nx\r"),
            (b"DELETE typed\r\n", b"OK\n"),
            (b"GET typed\n", b"NOTFOUND\n"),
        ]
        commands, replies = (b"".join(side) for side in zip(*dialogue))

        for piece_bytes in (ALL_AT_ONCE, 1):
            with self.subTest(piece_bytes=piece_bytes):
                self.assertEqual(self.send_and_read_all(commands, piece_bytes), replies)

    def test_the_connection_continues_after_an_error_if_the_commands_end_is_known(self):
        long_key = b"k" * (KEY_BYTES_MAX + 1)
        # This value must be skipped. If it were taken for commands, there would be more replies.
        huge_value = b"GET a\n\n\n" * ((VALUE_BYTES_MAX + MIB) // 8)

        for mistake, command in {
            "an unknown command": b"FETCH a\n",
            "GET of an empty key": b"GET \n",
            "GET of too long a key": b"GET %s\n" % long_key,
            "too long a line": b"DELETE %s\n" % (b"k" * OVERLONG),
            "PUT of an empty key": b"PUT  3\nabc",
            "PUT of too long a key": b"PUT %s 3\nabc" % long_key,
            "too large a value": b"PUT big %d\n%s" % (len(huge_value), huge_value),
        }.items():
            with self.subTest(mistake):
                replies = self.send_and_read_all(b"GET none\n" + command + b"GET none\n")

                self.assertRegex(replies, rb"\ANOTFOUND\nERROR [^\n]+\nNOTFOUND\n\Z")

    def test_the_connection_closes_after_a_put_whose_length_cannot_be_read(self):
        """Nobody knows where its value ends, so the GET behind it must get no reply. The error must
        arrive every time, although the server closes with input left."""
        puts = {
            "not a number": b"PUT a x\n",
            "missing": b"PUT a\n",
            "negative": b"PUT a -1\n",
            "beyond the longest line": b"PUT " + b"k" * OVERLONG,
            "above 64 bits": b"PUT a %s\n" % (b"9" * 20),
        }

        for _ in range(20):
            for length, put in puts.items():
                with self.subTest(length):
                    self.assertRegex(self.send_and_read_all(put + b"\nGET none\n"), ONE_ERROR_LINE)

    def test_a_command_that_is_hidden_in_another_protocol_does_not_run(self):
        """An attacker can often make a browser or server speak one of these protocols to this port,
        and can choose some of the later bytes."""
        hidden = b"\nPUT planted 1\nx\nSET planted x\r\n"
        overlong = b"x" * OVERLONG

        for protocol, start in {
            "TLS": TLS_HANDSHAKE + b"\2\0\1",
            "STUN": b"\0\1\0\x58!\x12\xa4B",
            "HTTP/2": b"PRI * HTTP/2.0\r\n\r",
            "SMTP": b"EHLO x\r",
            "SSH after empty lines": b"\n\r\nSSH-2.0-x\r",
            "HTTP for a proxy": b"GET http://x/ HTTP/1.1\r",
            "HTTP with a long path": b"GET /%s HTTP/1.1\r" % overlong,
            "a long unknown word": overlong,
            "TLS after a line command": b"GET none\n" + TLS_HANDSHAKE,
            "a long binary line after a line command": b"GET none\n\1" + overlong,
            "TLS after a Redis command": b"PING\r\n" + TLS_HANDSHAKE,
        }.items():
            with self.subTest(protocol):
                self.assertNotIn(b"OK", self.send_and_read_all(start + hidden))

                self.assertEqual(self.send_and_read_all(b"\r\n\nGET planted\n"), b"NOTFOUND\n")

    def test_a_tls_handshake_gets_an_error_at_once_although_it_has_no_line_feed(self):
        with Connection(self.resp_port) as conn:
            conn.send(TLS_HANDSHAKE)

            self.assertRegex(conn.read_to_end(), rb"\AERROR ")

    def test_the_http_port_runs_no_request_that_is_hidden_in_a_tls_handshake(self):
        hidden = b"\nPUT /kv/planted HTTP/1.0\r\nContent-Length: 1\r\n\r\nx"

        with self.daemon.connect() as conn:
            conn.send(TLS_HANDSHAKE + b"\2\0\1" + hidden)
            self.assertNotIn(b" 200 ", conn.read_to_end())

        self.assertEqual(self.send_and_read_all(b"GET planted\n"), b"NOTFOUND\n")

    def test_a_line_of_http_closes_the_connection_without_a_reply(self):
        """Otherwise any web page could send commands in the body of a request."""
        for sent in (
            b"POST / HTTP/1.1\r\nHost: x\r\n\r\nPUT a 1\nx",
            b"Host: x\r\n",
            b"GET /a HTTP/1.1\r\nHost: x\r\n\r\n",
            b"OPTIONS / HTTP/1.0\r\n\r\n",
        ):
            self.assertEqual(self.send_and_read_all(sent), b"", sent)

        # A command before that line may still get its reply, but none after it.
        self.assertIn(
            self.send_and_read_all(b"PING\r\nPOST / HTTP/1.1\r\nPING\r\n"), (b"", b"+PONG\r\n")
        )


@pytest.mark.quick
class Grammar(CommandCase):
    """RESP, the protocol of Redis."""

    def test_pipelined_commands_get_their_replies_however_the_input_is_split(self):
        dialogue = [
            (pack("set", "p", "1"), b"+OK\r\n"),
            (pack("incr", "p"), b":2\r\n"),
            (pack("get", "p"), b"$1\r\n2\r\n"),
            (b"PING\r\n", b"+PONG\r\n"),  # an inline command
            (pack("echo", b"\r\n*1\r\n"), b"$6\r\n\r\n*1\r\n\r\n"),  # it looks like RESP
            (b"*0\r\n\r\n", b""),  # an empty array and an empty line are ignored
            (pack("del", "p", "p"), b":1\r\n"),
            (pack("get", "p"), b"$-1\r\n"),
        ]
        commands, replies = (b"".join(side) for side in zip(*dialogue))

        for piece_bytes in (ALL_AT_ONCE, 1, 5):
            with self.subTest(piece_bytes=piece_bytes):
                self.assertEqual(self.send_and_read_all(commands, piece_bytes), replies)

    def test_the_words_of_an_inline_command_may_be_quoted(self):
        """People write such files for `redis-cli --pipe`."""
        commands = (
            b"""SET "i j" '{"a": 1}'\n"""
            b"""MSET  k "" l it's \r\n"""
            b"""MGET 'i j' k l\n"""
        )

        replies = self.send_and_read_all(commands)

        values = pack('{"a": 1}', "", "it's")  # an array of bulk strings
        self.assertEqual(replies, b"+OK\r\n+OK\r\n" + values)

    def test_a_malformed_quotation_gets_an_error_and_closes_the_connection(self):
        for mistake, word in {
            "only a quote": b'"',
            "not closed": b'"a',
            "text after it": b'"a"b',
            "escapes are not supported": rb'"a\n"',
        }.items():
            with self.subTest(mistake):
                replies = self.send_and_read_all(b"SET i %s\nPING\n" % word)

                self.assertRegex(replies, ONE_PROTOCOL_ERROR)

    def test_after_invalid_framing_the_connection_closes_and_no_later_command_runs(self):
        mistakes = {
            "a huge string": b"*1\r\n$99999999999\r\n",
            "a huge array": b"*99999999\r\n",
            "a count that is no number": b"*x\r\n",
            "a null string": b"*1\r\n$-1\r\n",
            "an integer as an argument": b"*1\r\n:1\r\n",
            "no carriage return": b"*1\n",
            "a string longer than announced": b"*2\r\n$3\r\nGET\r\n$1\r\nabc",
            "a count without an end": b"*" + b"1" * 99,
            "an inline command above 16 KiB": b"PING " + b"x" * 20000,
        }

        for mistake, start in mistakes.items():
            with self.subTest(mistake):
                replies = self.send_and_read_all(start + pack("set", "injected", "1"))
                self.assertRegex(replies, ONE_PROTOCOL_ERROR)

        self.assertIsNone(self.resp().call("get", "injected"))

    def test_a_client_may_send_a_long_pipeline_before_it_reads_any_reply(self):
        conn, value, count = self.resp(), b"x" * 100, 100000
        conn.call("set", "long", value)

        conn.send(pack("get", "long") * count)

        for _ in range(count):
            self.assertEqual(conn.reply(), value)

    @not_under_tsan("it has one client")
    def test_the_server_keeps_receiving_a_pipeline_while_its_replies_are_not_read(self):
        """The replies to the GETs fill the socket buffers, and so do the SETs behind them. If the
        server stopped reading, each side would wait for the other."""
        conn, value = self.resp(), b"x" * MIB
        gets, sets = 80, 30  # a client may send up to max_body_bytes (32 MiB) ahead
        conn.call("set", "wide", value)

        conn.send(pack("get", "wide") * gets + pack("set", "ahead", value) * sets)
        expected = [value] * gets + ["OK"] * sets
        if self.daemon.tls is None:
            conn.shutdown_write()
        else:  # in TLS, an end without a close message would break the connection
            conn.send(pack("quit"))
            expected.append("OK")

        for reply in expected:
            self.assertEqual(conn.reply(), reply)
        self.assertTrue(conn.wait_closed())


class Tls(CommandCase):
    def setUp(self):
        if self.daemon.tls is None:
            self.daemon.stop()
            self.daemon.use_tls()
            self.daemon.start()

    test_the_server_keeps_receiving_a_pipeline_while_its_replies_are_not_read = (
        Grammar.test_the_server_keeps_receiving_a_pipeline_while_its_replies_are_not_read
    )

    def test_commands_and_replies_may_span_many_tls_records_of_any_size(self):
        conn, large = self.resp(), random.randbytes(3 * MIB)

        replies = conn.pipeline([("set", "a", large), ("get", "a"), ("incr", "b")])
        self.assertEqual(replies, ["OK", large, 1])

        conn.send_slowly(pack("get", "b") + b"PING\r\n", piece=1)  # a record for each byte
        self.assertEqual((conn.reply(), conn.reply()), (b"1", "PONG"))

        self.assertTrue(conn.pipeline([("get", "a")] * 20) == [large] * 20)
        self.assertEqual(conn.call("quit"), "OK")
        self.assertTrue(conn.wait_closed())

    def test_a_client_without_tls_is_not_served(self):
        with Connection(self.resp_port) as plain:
            plain.send(b"PING\r\n" * 10)

            self.assertNotIn(b"PONG", plain.read_to_end())
