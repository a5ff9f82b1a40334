"""/raw/<key>: values as they are, byte ranges, locks, Basic authentication, lifetimes."""

import email.utils
import hashlib
import pathlib
import random
import signal
import time
import unittest

import pytest

from constants import KEY_BYTES_MAX, MIB, VALUE_BYTES_MAX
from contention import count_under_lock, lock_info
from exit_status import VarvedExit
from harness import RAW, Daemon, b64, budget_choose, run_varved
from http_client import chunked
from route_case import RouteCase
from tokens import REALM, TOKENS, AccessCase

pytestmark = [pytest.mark.quick, pytest.mark.concurrent]

HTML_WITH_SCRIPT = b"<!doctype html><script>alert(1)</script>"
BROWSER_ACCEPT = "text/html,application/xhtml+xml,*/*;q=0.8"
DAY_S = 86400


class RawCase(RouteCase):
    def setUp(self):
        super().setUp()
        self.path = "/raw/" + self.prefix + "k"

    def send(self, method, body=None, query="", *, expect, **fields):
        """Sends a request for this test's key "k" under /raw/, which must get the status `expect`.
        Further arguments are header fields, with _ for -. Returns the response."""
        headers = [(name.replace("_", "-"), value) for name, value in fields.items()]
        answer = self.request(method, self.path + query, body, headers)
        self.assertEqual(answer.status, expect, answer)
        return answer


class Values(RawCase):
    def test_put_to_path_ending_in_slash_is_rejected(self):
        """If the URL has a query, `curl -T FILE` doesn't append the name of the file."""
        for query in "", "?ttl=3600":
            self.assert_rejected(
                "PUT", self.path + "/" + query, 400, b"photo", code="invalid_key", names="%2F"
            )

        self.assertIsNone(self.get(self.key("k/")))

    def test_key_ending_in_slash_stays_reachable(self):
        for target in self.path + "%2F", "/kv/" + self.prefix + "k/":
            with self.subTest(target):
                written = self.request("PUT", target, target.encode(), RAW)

                self.assertEqual(written.status, 200, written)
                self.assertEqual(self.request("GET", self.path + "/").body, target.encode())

    def test_the_body_is_the_value_whatever_content_type_and_accept_say(self):
        for method in ("PUT", "POST"):
            for kind in (
                "application/json",
                "application/x-www-form-urlencoded",
                "text/html",
                "application/vnd.gradle.build-cache-artifact.v2",
                None,
            ):
                # Under /kv/, this body would be decoded.
                value = b'{"value":"%s"}' % random.randbytes(6).hex().encode()
                content_type = {"Content_Type": kind} if kind else {}

                written = self.send(method, value, expect=200, **content_type)
                read = self.send("GET", Accept=kind or "*/*", expect=200)

                self.assertEqual(written.body, b"")
                self.assertEqual((read.body, self.get(self.key("k"))), (value, value))
                self.assertEqual(written.header("ETag"), read.header("ETag"))

    def test_a_value_may_be_uploaded_in_chunks_after_100_continue(self):
        self.send(
            "PUT",
            chunked(HTML_WITH_SCRIPT, sizes=[7]),
            Transfer_Encoding="chunked",
            Expect="100-continue",
            expect=200,
        )

        head = self.send("HEAD", expect=200)

        self.assertEqual(head.header("Content-Length"), str(len(HTML_WITH_SCRIPT)))

    def test_a_delete_gets_200_without_a_body_and_removes_the_key(self):
        self.send("PUT", b"v", expect=200)

        self.assertEqual(self.send("DELETE", expect=200).body, b"")

        self.assert_problem(self.send("GET", expect=404), 404, "not_found")

    def test_no_key_is_reserved_and_the_path_is_only_percent_decoded(self):
        odd_path = "a//../b%00%FF+"

        for path in ("range", "batch", odd_path):
            self.assertEqual(self.request("POST", "/raw/" + path, body=path).status, 200)
            self.assertEqual(self.request("GET", "/raw/" + path).body, path.encode())

        self.assertEqual(self.get(b"a//../b\0\xff+"), odd_path.encode())

    def test_a_key_that_is_empty_too_long_or_wrongly_escaped_is_refused(self):
        for path in ("", "?key=a", "k" * (KEY_BYTES_MAX + 1), "%zz"):
            self.assert_rejected("GET", "/raw/" + path, 400, code="invalid_key")

    def test_read_ignores_unknown_parameters(self):
        """Programs that were not written for varve add parameters of their own."""
        unknown = "?a=1&a=2&%zz&raw=no&encoding=x&key=b&"
        unknown += "&".join("p%d" % i for i in range(40))  # more than any other route takes

        self.send("PUT", b"v", expect=200)

        self.assertEqual(self.send("GET", query=unknown, expect=200).body, b"v")
        self.send("HEAD", query=unknown, expect=200)
        self.send("GET", query=unknown + "&consistency=maybe", expect=400)

    def test_write_rejects_unknown_parameters(self):
        self.send("PUT", b"old", expect=200)

        for method in "PUT", "POST", "DELETE", "LOCK", "UNLOCK":
            body = None if method == "DELETE" else b"new"
            for query in (
                "if_absent=true",
                "if_revision=999",
                "dry_run=true",
                "sync=true&TTL=60",
                "%zz",
                "wait=1",  # only reads take these two
                "consistency=stale",
                "rest-of-the-key",  # after a "?" that the client has not escaped
            ):
                with self.subTest(method=method, query=query):
                    target = self.path + "?" + query
                    self.assert_rejected(method, target, 400, body, code="invalid_parameter")

        self.assertEqual((self.get(self.key("k")), self.get(self.key("k.lock"))), (b"old", None))

    def test_write_rejects_parameters_of_other_writes(self):
        """An UNLOCK doesn't check that ID, and breaks any lock if it has no body."""
        self.send("PUT", b"old", expect=200)
        self.send("LOCK", lock_info("theirs"), expect=200)

        self.send("DELETE", query="?ttl=60", expect=400)
        self.send("UNLOCK", b"", "?ID=mine", expect=400)

        self.assertEqual(self.get(self.key("k")), b"old")
        self.assertEqual(self.get(self.key("k.lock")), lock_info("theirs"))

    def test_write_rejects_multipart_form(self):
        form = b'--x\r\nContent-Disposition: form-data; name="f"\r\n\r\nnew\r\n--x--\r\n'
        self.send("PUT", b"old", expect=200)

        for method in "PUT", "POST", "LOCK":
            for kind in "multipart/form-data; boundary=x", "Multipart/Form-Data ;boundary=x":
                answer = self.send(method, form, Content_Type=kind, expect=415)
                self.assertIn("curl -T", answer.json()["detail"])

        self.assertEqual((self.get(self.key("k")), self.get(self.key("k.lock"))), (b"old", None))

    def test_a_mistake_in_one_of_its_own_parameters_is_refused(self):
        for query in ("?ttl=0", "?ttl=1&ttl=1", "?ttl=1&ttl_ms=1", "?sync=maybe"):
            self.assert_rejected("PUT", self.path + query, 400, b"", code="invalid_parameter")

    def test_parameters_of_consul_and_s3_that_would_change_the_request_are_refused(self):
        self.send("PUT", b"old", expect=200)

        for query in "?cas=0", "?acquire=session", "?recurse", "?acl", "?tagging", "?versionId=3":
            self.assert_rejected("PUT", self.path + query, 400, b"new", code="invalid_parameter")
            self.assert_rejected("DELETE", self.path + query, 400, code="invalid_parameter")
            self.assert_rejected("GET", self.path + query, 400, code="invalid_parameter")

        self.assertEqual(self.get(self.key("k")), b"old")

    def test_conditions_apply_to_writes_reads_and_deletes(self):
        first_etag = self.send("POST", b"old", If_None_Match="*", expect=200).header("ETag")

        self.send("POST", b"new", If_None_Match="*", expect=412)
        self.send("GET", If_None_Match=first_etag, Range="bytes=0-0", expect=304)

        self.send("POST", b"new", If_Match=first_etag, expect=200)
        self.send("DELETE", If_Match=first_etag, expect=412)

    def test_a_write_must_match_its_content_md5(self):
        etag = self.send("POST", b"old", expect=200).header("ETag")
        right, wrong = (b64(hashlib.md5(body).digest()) for body in (b"new", b"other"))

        self.send("POST", b"new", Content_MD5=wrong, expect=400)
        self.send("POST", b"new", Content_MD5=right, If_Match=etag, expect=200)

    def test_a_partial_foreign_or_oversized_upload_is_refused(self):
        self.send("POST", b"old", expect=200)

        self.send("POST", b"new", Content_Range="bytes 0-2/9", expect=400)
        self.send("POST", b"new", Origin="https://elsewhere.example", expect=403)
        oversized = self.send("POST", Content_Length=VALUE_BYTES_MAX + MIB, expect=413)

        self.assert_problem(oversized, 413, "value_too_large")
        self.assertEqual(self.get(self.key("k")), b"old")

    def test_a_browser_runs_no_stored_value_or_lock(self):
        """A stored page would otherwise run with the origin of the API and the console."""
        self.path += ".html"
        self.send("PUT", HTML_WITH_SCRIPT, Content_Type="text/html", expect=200)
        self.send("LOCK", HTML_WITH_SCRIPT, Content_Type="text/html", expect=200)

        answers = [
            self.send("GET", Accept=BROWSER_ACCEPT, expect=200),
            self.send("HEAD", expect=200),
            self.send("GET", Range="bytes=%d-" % len("<!doctype html>"), expect=206),
            self.send("LOCK", b"", expect=423),  # these two show the lock's value
            self.send("UNLOCK", b"{}", expect=409),
            self.request("GET", self.kv_path("k.html?raw"), headers=[("Accept", BROWSER_ACCEPT)]),
        ]

        for answer in answers:
            self.assertEqual(answer.header("Content-Type"), "application/octet-stream", answer)
            self.assertEqual(answer.header("X-Content-Type-Options"), "nosniff", answer)
            self.assertEqual(answer.header("Content-Security-Policy"), "sandbox", answer)

    def test_a_browser_gets_json_for_an_item_or_an_error_that_contains_html(self):
        self.put(self.key("k.html"), HTML_WITH_SCRIPT)

        for target in (
            self.kv_path("k.html?encoding=utf8"),
            "/raw/%3Cscript%3E",
            "/kv/a?%3Cscript%3E",
        ):
            answer = self.request("GET", target, headers=[("Accept", BROWSER_ACCEPT)])

            self.assertRegex(answer.header("Content-Type"), r"^application/(problem\+)?json$")


class Ranges(RawCase):
    SIZES = (10, 300000)  # a large part of a value in a table is sent without a copy

    def put_and_flush(self, value):
        self.send("PUT", value, expect=200)
        self.flush()

    def test_a_byte_range_gets_206_with_the_part_that_lies_within_the_value(self):
        for size in self.SIZES:
            value, last = random.randbytes(size), size - 1
            self.put_and_flush(value)

            for case, asked, first_sent, last_sent in (
                ("the first byte", "0-0", 0, 0),
                ("from an offset", "3-", 3, last),
                ("a few bytes", "2-7", 2, 7),
                ("the last four bytes", "-4", size - 4, last),
                ("a suffix longer than the value", "-%d" % (size + 1), 0, last),
                ("all but both ends", "1-%d" % (last - 1), 1, last - 1),
                ("one beyond the end", "1-%d" % size, 1, last),
                ("an end above 64 bits", "%d-%s" % (last, "9" * 30), last, last),
            ):
                with self.subTest(case, size=size):
                    answer = self.send("GET", Range="bytes=" + asked, expect=206)

                    self.assertEqual(
                        answer.header("Content-Range"),
                        "bytes %d-%d/%d" % (first_sent, last_sent, size),
                    )
                    self.assertTrue(answer.body == value[first_sent : last_sent + 1])

    def test_a_byte_range_outside_the_value_gets_416_with_the_size(self):
        for size in self.SIZES:
            self.put_and_flush(random.randbytes(size))

            for asked in ("%d-" % size, "-0", "9" * 30 + "-", "%d-" % 2**64):
                answer = self.send("GET", Range="bytes=" + asked, expect=416)

                self.assert_problem(answer, 416, "range_not_satisfiable")
                self.assertEqual(answer.header("Content-Range"), "bytes */%d" % size)

    def test_an_empty_value_has_no_first_byte_but_is_its_own_suffix(self):
        self.send("PUT", b"", expect=200)

        self.send("GET", Range="bytes=0-", expect=416)
        self.send("GET", Range="bytes=-1", expect=200)

    def assert_whole_value(self, answer, value):
        self.assertEqual((answer.body, answer.header("Content-Range")), (value, None))
        self.assertEqual(answer.header("Accept-Ranges"), "bytes")

    def test_anything_but_one_valid_byte_range_is_ignored(self):
        self.send("PUT", b"value", expect=200)

        for asked in (
            "bytes=0-1,3-4",
            "bytes=3-1",
            "bytes=-",
            "bytes=a-",
            "bytes=1",
            "items=0-1",
            "b",
        ):
            self.assert_whole_value(self.send("GET", Range=asked, expect=200), b"value")

    def test_head_ignores_a_byte_range(self):
        self.send("PUT", b"value", expect=200)

        head = self.send("HEAD", Range="bytes=1-", expect=200)

        self.assertEqual(head.header("Content-Length"), str(len(b"value")))

    def test_with_if_range_a_part_is_sent_only_for_the_current_strong_etag(self):
        """A resumed download must never join parts of two values."""
        old_etag = self.send("PUT", b"", expect=200).header("ETag")
        etag = self.send("PUT", b"value", expect=200).header("ETag")

        part = self.send("GET", Range="Bytes=1-", If_Range=etag, expect=206)  # the unit has no case
        self.assertEqual(part.body, b"alue")

        for validator in (old_etag, "W/" + etag, "Wed, 21 Oct 2015 07:28:00 GMT"):
            answer = self.send("GET", Range="bytes=9-", If_Range=validator, expect=200)
            self.assert_whole_value(answer, b"value")


class Locks(RawCase):
    """The locks of Terraform's HTTP backend. The body of a LOCK is stored as the key KEY.lock, and
    its member "ID" names the holder."""

    def test_a_lock_is_a_key_of_its_own_and_cannot_be_taken_twice(self):
        self.send("LOCK", lock_info("holder"), expect=200)

        again = self.send("LOCK", lock_info("holder"), expect=423)

        self.assertEqual(again.body, lock_info("holder"))
        self.assertEqual(self.get(self.key("k.lock")), lock_info("holder"))
        self.assertIsNone(self.get(self.key("k")))

    def test_an_unlock_without_the_holders_id_is_refused_and_shows_the_lock(self):
        self.send("LOCK", lock_info("a"), expect=200)

        for case, body in {
            "another ID": lock_info("b"),
            "an empty ID": lock_info(""),
            "the ID of an object nested in the lock": lock_info("inner"),
            "no ID": b"{}",
            "not JSON": b"a",
            "a number": b'{"ID":1}',
        }.items():
            with self.subTest(case):
                self.assertEqual(self.send("UNLOCK", body, expect=409).body, lock_info("a"))

    def test_a_write_with_an_id_succeeds_only_while_that_id_holds_the_lock(self):
        self.assert_problem(self.send("POST", b"early", "?ID=a", expect=409), 409, "lock_not_held")

        self.send("LOCK", lock_info("a"), expect=200)
        self.send("POST", b"state", "?ID=a", expect=200)
        for other_id in ("?ID=b", "?ID=", "?ID", "?ID=aa"):
            self.send("POST", b"foreign", other_id, expect=409)
        self.send("POST", b"conditional", "?ID=a", If_None_Match="*", expect=412)

        for _ in ("releases the lock", "a retry succeeds too"):
            self.send("UNLOCK", rb'{"ID":"\u0061"}', expect=200)  # "a", as a JSON escape
        self.send("PUT", b"late", "?ID=a", expect=409)

        self.assertEqual(self.get(self.key("k")), b"state")
        self.assertIsNone(self.get(self.key("k.lock")))

    def test_delete_with_id_requires_that_lock(self) -> None:
        self.send("PUT", b"state", expect=200)
        self.send("DELETE", query="?ID=a", expect=409)  # there is no lock yet
        self.send("LOCK", lock_info("a"), expect=200)

        self.send("DELETE", query="?ID=b", expect=409)
        self.send("DELETE", query="?ID=a", If_None_Match="*", expect=412)
        self.assertEqual(self.get(self.key("k")), b"state")

        self.send("DELETE", query="?ID=a", expect=200)
        self.assertIsNone(self.get(self.key("k")))
        self.assertEqual(self.get(self.key("k.lock")), lock_info("a"))

    def test_a_lock_without_an_id_matches_no_id_but_can_be_released_by_force(self):
        for lock in (b"", b"text", lock_info("")):
            self.send("LOCK", lock, expect=200)

            self.send("UNLOCK", lock_info(""), expect=409)
            self.send("POST", b"x", "?ID=", expect=409)

            self.send("UNLOCK", body=None, expect=200)  # without a body, it releases any lock

    def test_a_lock_with_a_ttl_is_released_when_it_expires(self):
        self.send("LOCK", b"", "?ttl_ms=1", expect=200)

        self.daemon.until(lambda: self.request("LOCK", self.path, b"").status == 200)

    def test_a_key_cannot_be_locked_if_the_key_of_its_lock_would_be_too_long(self):
        key = "k" * (KEY_BYTES_MAX - len(".lock") + 1)

        self.assert_rejected("LOCK", "/raw/" + key, 400, b"", code="invalid_key")

    def test_only_keys_under_raw_can_be_locked(self):
        for path in ("/kv/a", "/kv/batch", "/kv?key=a", "/health"):
            self.assert_rejected("LOCK", path, 405, b"")

    @pytest.mark.full_only
    @pytest.mark.many_writers
    def test_clients_that_increment_a_value_under_its_lock_lose_no_update(self):
        clients, rounds = 8, budget_choose(3, 10, 300)

        count = count_under_lock([self.daemon] * clients, self.path, rounds)

        self.assertEqual(count, clients * rounds)


class Dates(RawCase):
    DATE, DATE_MS = "Sun, 09 Sep 2001 01:46:40 GMT", 1_000_000_000_000  # the same time

    def put_with_time(self, modified_at_ms):
        """Gives the key the value "abc", and returns its ETag."""
        put = self.put_op("k", b"abc") | {"modified_at_ms": modified_at_ms}
        return '"%d"' % self.batch([put])["revision"]

    def test_the_time_of_change_is_sent_as_last_modified_but_allows_no_caching(self):
        """Without no-store, a cache would guess from that date how long the value stays fresh."""
        etag = self.put_with_time(self.DATE_MS + 999)  # it is rounded down

        answers = [
            self.send("GET", expect=200),
            self.send("HEAD", expect=200),
            self.send("GET", Range="bytes=1-", expect=206),
            self.send("GET", If_None_Match=etag, expect=304),
        ]
        error = self.send("GET", Range="bytes=9-", expect=416)

        for answer in answers:
            self.assertEqual(answer.header("Last-Modified"), self.DATE, answer)
            self.assertEqual(answer.header("Cache-Control"), "no-store", answer)
        self.assertIsNone(error.header("Last-Modified"))

    def test_a_date_is_never_taken_as_proof_that_the_value_is_unchanged(self):
        """A key can change twice within a second."""
        self.put_with_time(self.DATE_MS)

        if_modified = self.send("GET", If_Modified_Since=self.DATE, expect=200)
        if_range = self.send("GET", If_Range=self.DATE, Range="bytes=1-", expect=200)

        self.assertEqual((if_modified.body, if_range.body), (b"abc", b"abc"))

    @pytest.mark.full_only
    def test_last_modified_is_never_in_the_future(self):
        self.put_with_time(4_000_000_000_000)  # in 2096

        date = self.send("GET", expect=200).header("Last-Modified")

        self.assertLessEqual(email.utils.parsedate_to_datetime(date).timestamp(), time.time())


class Tokens(AccessCase):
    def request_with_basic(self, credentials, method="GET", target="/raw/k", body=None):
        """Sends "user:password" as a browser would."""
        return self.daemon.request(
            method,
            target,
            body,
            [
                ("Authorization", "basic " + b64(credentials.encode())),
                ("User-Agent", "Mozilla/5.0"),
            ],
        )

    def offered_schemes(self, method, target, agent, token=None):
        answer = self.request(token, method, target, None, [("User-Agent", agent)])
        return [value.split()[0] for name, value in answer.headers if name == "www-authenticate"]

    def test_basic_is_offered_only_under_raw_to_a_program_without_a_token(self):
        """Some programs send their password only after such an offer. A browser would open a
        dialog for it."""
        self.assertEqual(self.offered_schemes("GET", "/raw/k", "git/2"), ["Bearer", "Basic"])
        self.assertEqual(self.offered_schemes("PUT", "/raw/k", "Maven"), ["Bearer", "Basic"])

        self.assertEqual(self.offered_schemes("GET", "/raw/k", "Mozilla/5.0"), ["Bearer"])
        self.assertEqual(self.offered_schemes("GET", "/kv/k", "git/2"), ["Bearer"])
        self.assertEqual(self.offered_schemes("GET", "/raw/k", "git/2", token="writer"), ["Bearer"])

    def test_a_token_works_as_the_password_of_any_user_but_nowhere_else_in_basic(self):
        _, token = TOKENS["both"]

        self.assertEqual(self.request_with_basic("ci:" + token, "PUT", body=b"v").status, 200)
        self.assertEqual(self.request_with_basic(":" + token).status, 200)

        for without_password in (token, token + ":", ":", ""):
            self.assert_refused(
                self.request_with_basic(without_password), 401, "unauthorized", challenge=REALM
            )
        for wrong_password in (token + ":x", "a:b:" + token):  # it begins after the first colon
            self.assert_refused(
                self.request_with_basic(wrong_password),
                401,
                "invalid_token",
                challenge=REALM + ', error="invalid_token"',
            )
        self.daemon.stop()
        self.assertNotIn(token, self.daemon.log())  # not even where it was sent as the user

    def test_a_response_to_a_request_with_a_token_is_closed_to_shared_caches(self):
        _, token = TOKENS["both"]
        self.request("both", "PUT", "/raw/k", b"v")

        for answer in (
            self.request_with_basic(":" + token),
            self.request_with_basic("x:" + token, target="/kv/range"),
            self.request("reader", "GET", "/raw/k"),
        ):
            self.assertEqual((answer.status, answer.header("Cache-Control")), (200, "no-store"))

    def test_locks_need_both_read_and_write_because_they_show_the_holder(self):
        for method in ("LOCK", "UNLOCK"):
            statuses = {
                token: self.request(token, method, "/raw/k", b"").status
                for token in ("reader", "writer", "both")
            }

            self.assertEqual(statuses, {"reader": 403, "writer": 403, "both": 200})


class Lifetimes(unittest.TestCase):
    """The setting `cache` gives the keys of a prefix a time to live, or the prefix a size."""

    def days_to_live_after_put(self, daemon, target):
        """Returns None if the key does not expire."""
        daemon.request("PUT", target, b"", RAW)
        key = target.split("/", 2)[2].partition("?")[0]
        item = daemon.request("GET", "/kv/" + key).json()
        return round((item["expires_at"] - time.time()) / DAY_S) if "expires_at" in item else None

    def test_a_raw_put_gets_the_ttl_of_its_longest_prefix_in_the_current_setting(self):
        daemon = Daemon()
        self.addCleanup(daemon.remove)
        config = pathlib.Path(daemon.dir, "conf")
        config.write_text("cache = c/ 1d, c/a=b/  3d,c/a 2d, c/x 1GiB\n")
        daemon.args += ["--config", config]
        daemon.start()

        for target, days in {
            "/raw/c%2F": 1,
            "/raw/c/ab": 2,
            "/raw/c/a=b/c": 3,
            "/raw/c": None,  # no prefix matches
            "/raw/c/xy": 1,  # the longer prefix has only a size
            "/raw/c/x?ttl=%d" % (10 * DAY_S): 10,  # the request's own ttl wins
            "/kv/c/y": None,
        }.items():  # the setting applies only under /raw/
            self.assertEqual(self.days_to_live_after_put(daemon, target), days, target)

        config.write_text("cache = c 5d\n")
        daemon.signal(signal.SIGHUP)
        daemon.until(lambda: self.days_to_live_after_put(daemon, "/raw/c%2F") == 5)

    def test_an_invalid_setting_cache_is_refused_and_named(self):
        prefixes_with_size_max = 32  # CACHES_MAX
        for mistake, texts in {
            "no prefix": ["14d", "a 1d, 1d", "1G", "1G 1d,", "1GiB 14d"],
            "neither a size nor a ttl": ["c/", "a 1d,,b 1d"],
            "no unit, or a size below 1 MiB": ["c/ 14", "c/ 0", "a 1K"],
            "two ttls or two sizes": ["a 1d,a 2d", "a 1d 2d", "a 1G 2G"],
            "a ttl above 3,650 days": ["a 3651d"],
            "prefixes with sizes overlap": ["a 1G,ab 1G", "ab 1G,a 1G 1d"],
            "m could mean minutes or megabytes": ["a 500m", "a 1d, b  2m"],
            "too many sizes": [",".join("%02d 1G" % i for i in range(prefixes_with_size_max + 1))],
        }.items():
            for text in texts:
                with self.subTest(mistake, text=text):
                    done = run_varved("--cache", text, "--check-config")

                    self.assertEqual(done.returncode, VarvedExit.BAD_SETTINGS)
                    self.assertIn("cache", done.stderr)
