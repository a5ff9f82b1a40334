"""Tokens that expire, on a single server."""

import json
import re
import time

import pytest

from exit_status import VarveExit
from harness import until
from http_client import make_request
from programs import run_varve
from resp import Resp
from test_managed_tokens import TOKENS_MAX, Secured
from tokens import bearer_token, digest

PAST, FUTURE = "2020-01-01T00:00:00.000Z", "2100-01-01T00:00:00.000Z"
DAY_S = 24 * 3600


def line(name, limits=""):
    """The line of a token whose text is its name."""
    return "%s read,write %s%s\n" % (name, digest(name), limits and " " + limits)


class Expiry(Secured):
    def import_lines(self, *lines, **options):
        return self.varve("token", "import", stdin="".join(lines), **options)

    def listed(self):
        tokens = json.loads(self.varve("--json", "token", "ls"))["tokens"]
        return {token["name"]: token for token in tokens}

    def request_as_admin(self, method, target, body=None):
        return self.daemon.request(method, target, body, bearer_token(self.admin_token))

    def assert_is_refused_as_expired(self, token):
        for target, headers in ("/kv/k", bearer_token(token)), ("/kv/k?access_token=" + token, ()):
            answer = self.daemon.request("GET", target, None, headers)
            self.assertEqual((answer.status, answer.json()["code"]), (401, "invalid_token"))
            self.assertIn("the token expired at 20", answer.json()["detail"])
        with Resp(self.resp_port, self.daemon.tls) as session:
            auth, get = session.pipeline([("auth", token), ("get", "k")])
            self.assertIn("WRONGPASS the token has expired", str(auth))
            self.assertIn("NOAUTH", str(get))

    @pytest.mark.quick
    def test_an_expired_token_is_refused_on_both_ports_also_after_a_restart(self):
        token = self.create_token("guest", "read", "--ttl=1ms")
        until(lambda: self.listed()["guest"]["expired"])

        self.assert_is_refused_as_expired(token)
        self.daemon.kill()
        self.daemon.start()
        self.assert_is_refused_as_expired(token)

    def test_a_line_of_the_token_file_can_expire(self):
        self.reload_with_token_file("old read %s expires=%s\n" % (digest("old"), PAST))

        self.assert_is_refused_as_expired("old")

    @pytest.mark.races_timer  # all must be open before the token expires
    def test_expiry_ends_streams_long_polls_uploads_and_redis_sessions(self):
        token = self.create_token("guest", "read,write", "--ttl=3s")
        stream, poll, upload = (self.enterContext(self.daemon.connect()) for _ in range(3))
        stream.send(make_request("GET", "/changes", None, bearer_token(token)))
        self.assertIn(b" 200 ", stream.read_until(b"\r\n\r\n"))
        poll.send(make_request("GET", "/kv/k?wait=300", None, bearer_token(token)))
        upload.send(make_request("PUT", "/raw/k", b"value", bearer_token(token))[:-1])
        session = self.enterContext(Resp(self.resp_port, self.daemon.tls))
        session.pipeline([("auth", token), ("multi",), ("set", "k", "v")])

        self.reload()  # new settings must not make the server forget the expiry

        self.assertIn(b"the token expired at", poll.read_until(b"}"))
        self.assertEqual(session.read_to_end(), b"")
        self.assertIn(b"invalid_token", stream.read_to_end())
        upload.read_to_end()  # the server has closed it
        self.varve("get", "k", exits=VarveExit.NO_SUCH_KEY)

    def test_a_token_works_until_the_time_that_the_list_and_the_metric_show(self):
        before_s = time.time()
        token = self.create_token("by-cli", "read,write", "--ttl=30d")
        self.request_as_admin(
            "POST", "/admin/tokens", {"name": "by-api", "scopes": ["read"], "ttl": 30 * DAY_S}
        )

        self.assertEqual(self.status_of_put(token), 200)
        for name in "by-cli", "by-api":
            expires_at_s = self.listed()[name]["expires_at_ms"] // 1000
            self.assertTrue(int(before_s) <= expires_at_s - 30 * DAY_S <= time.time())
            self.assertIn(
                'token_expiry_timestamp_seconds{token="%s"} %d\n' % (name, expires_at_s),
                self.request_as_admin("GET", "/metrics").body.decode(),
            )

    def test_the_creator_and_the_holder_of_a_token_learn_when_it_expires(self):
        body = {"name": "guest", "scopes": ["read"], "ttl": DAY_S}

        created = self.request_as_admin("POST", "/admin/tokens", body).json()
        own = self.daemon.request("GET", "/token", None, bearer_token(created["token"])).json()

        listed_ms = self.listed()["guest"]["expires_at_ms"]
        self.assertEqual((created["expires_at_ms"], own["expires_at_ms"]), (listed_ms, listed_ms))
        self.assertNotIn("expires_at_ms", self.request_as_admin("GET", "/token").json())

    def test_token_create_prints_the_expiry_beside_its_output(self):
        create = ("token", "create", "guest", "--scopes=read", "--ttl=1d")

        done = run_varve(None, *create, env=self.daemon.env)

        time_text = re.fullmatch(rb"varve: the token expires at (\S+)\n", done.stderr)[1].decode()
        self.assertIn("[expires %s]" % time_text, self.varve("token", "ls"))
        self.assertEqual(len(done.stdout.split()), 1)  # a script gets only the token

    def test_import_list_and_export_keep_the_time(self):
        self.import_lines(
            line("old", "expires=" + PAST), line("new", "prefix=a/ expires=2100-01-01T01:00+01:00")
        )

        table, export = self.varve("token", "ls"), self.varve("token", "export")

        self.assertIn("(all keys)  [expired %s]\n" % PAST, table)
        self.assertIn("a/  [expires %s]\n" % FUTURE, table)
        self.assertIn(line("old", "expires=" + PAST), export)
        self.assertIn(line("new", "expires=%s prefix=a/" % FUTURE), export)
        self.assertEqual(self.import_lines(export), "")  # it adds nothing
        self.import_lines(line("new", "prefix=a/"), exits=VarveExit.REFUSED)  # not the same token

    def test_a_wrong_expiry_never_makes_a_permanent_token(self):
        ten_years_s = 3650 * DAY_S
        for members in (
            *({"ttl": ttl} for ttl in (0, -1, None, "60", 1.5, ten_years_s + 1)),
            {"ttl": 1, "ttl_ms": 1000},
        ):
            answer = self.request_as_admin(
                "POST", "/admin/tokens", {"name": "guest", "scopes": ["read"], **members}
            )
            self.assertEqual(answer.status, 400, members)
        for expiry in (
            "",
            "0",
            "2100-01-01T00:00",
            "1970-01-01T00:00Z",
            "9999-12-31T23:59-01:00",
            PAST + " expires=" + FUTURE,
        ):
            self.import_lines(line("guest", "expires=" + expiry), exits=VarveExit.REFUSED)

        self.assertNotIn("guest", self.listed())

    def test_an_expiring_administrator_creates_no_token_that_outlives_it(self):
        headers = bearer_token(self.create_token("deputy", "read,admin", "--ttl=2d"))
        guest = {"name": "guest", "scopes": ["read"]}

        statuses = [
            self.daemon.request("POST", "/admin/tokens", guest | ttl, headers).status
            for ttl in ({}, {"ttl": 3 * DAY_S}, {"ttl": DAY_S})
        ]

        self.assertEqual(statuses, [403, 403, 200])

    def test_the_name_of_an_expired_token_is_free_and_an_old_export_does_not_take_it_back(self):
        self.import_lines(line("guest", "expires=" + PAST))

        token = self.create_token("guest")
        output = self.import_lines(line("guest", "expires=" + PAST), line("other"))

        self.assertEqual(output, "added other\n")
        self.assertEqual((self.status_of_put(token), self.status_of_put("guest")), (200, 401))

    def test_expired_tokens_give_their_room_to_new_ones_and_to_the_token_file(self):
        room = TOKENS_MAX - len(self.listed())
        self.import_lines(*(line("old%d" % number, "expires=" + PAST) for number in range(room)))

        token = self.create_token("new")
        self.reload_with_token_file(self.token_file.read_text() + line("added"))

        self.assertEqual((self.status_of_put(token), self.status_of_put("added")), (200, 200))

    def test_tokens_that_have_not_expired_yet_keep_their_room(self):
        room = TOKENS_MAX - len(self.listed())
        self.import_lines(*(line("t%d" % number, "expires=" + FUTURE) for number in range(room)))

        self.assertIn("too many tokens", self.create_token("new", exits=VarveExit.REFUSED))
