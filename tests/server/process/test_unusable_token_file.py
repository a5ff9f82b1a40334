"""A reload revokes what the token file no longer grants, even if that reload fails."""

import os
import pathlib
import re
import resource
import signal

import pytest

from constants import MIB
from harness import ACCEPT_NDJSON, Daemon, ProcessCase, free_port, require_namespaces
from http_client import Response, make_request
from resp import ReplyError, Resp
from tokens import bearer_token, digest, use_token_file, write_private

pytestmark = pytest.mark.quick

END_OF_RELOAD = re.compile(r"reload: done|reload failed, .*\n")


def line(name: str, scopes: str = "read,write", limits: str = "") -> str:
    """Returns the line for a token whose text is its name."""
    return f"{name} {scopes} {digest(name)} {limits}".rstrip() + "\n"


ADMIN, SHOP = line("admin", "read,write,admin"), line("shop", limits="prefix=shop/")
KEPT = ADMIN + SHOP
REMOVED = line("leaked") + line("node", "peer") + "public read anonymous prefix=shop/\n"
TYPO = line("fresh", "wirte")
ALL_TOKENS = {"admin", "shop", "leaked", "node", "anonymous"}


class TokenFileCase(ProcessCase):
    def setUp(self) -> None:
        self.daemon, self.resp_port = Daemon(), free_port()
        self.addCleanup(self.daemon.remove)
        self.file = pathlib.Path(use_token_file(self.daemon, KEPT + REMOVED))
        self.config = pathlib.Path(self.daemon.dir, "varved.conf")
        self.config.write_text(f"resp_listen = 127.0.0.1:{self.resp_port}\n")
        self.daemon.args += ["--config", str(self.config)]
        self.daemon.start()

    def reload(self) -> str:
        """Sends SIGHUP, and returns the log line that ends the reload."""
        before = len(self.daemon.log())
        self.daemon.signal(signal.SIGHUP)
        return self.daemon.until(lambda: END_OF_RELOAD.search(self.daemon.log()[before:]))[0]

    def reload_with(self, text: str, mode: int = 0o600) -> str:
        write_private(self.file.with_suffix(".new"), text, mode)
        self.file.with_suffix(".new").replace(self.file)
        return self.reload()

    def works(self, token: str) -> bool:
        headers = [] if token == "anonymous" else bearer_token(token)
        return self.daemon.request("GET", "/kv/shop/a", headers=headers).status != 401

    def working_tokens(self) -> set[str]:
        return set(filter(self.works, ALL_TOKENS | {"fresh"}))


class Revocation(TokenFileCase):
    def test_flawed_file_keeps_only_unchanged_tokens(self) -> None:
        too_many = "".join(line(f"t{number}") for number in range(128))  # LIMIT_TOKENS
        for name, text, mode in (
            ("typo", TYPO + KEPT, 0o600),
            ("mode", line("fresh") + KEPT, 0o644),
            ("no final line feed", line("fresh") + KEPT.rstrip(), 0o600),
            ("repeated name", line("shop") + KEPT, 0o600),
            ("too many lines", too_many + KEPT, 0o600),
            ("byte order mark and CRLF", "\ufeff" + (KEPT + TYPO).replace("\n", "\r\n"), 0o600),
        ):
            with self.subTest(name):
                self.assertEqual(self.reload_with(KEPT + REMOVED), "reload: done")
                self.assertEqual(self.working_tokens(), ALL_TOKENS)

                outcome = self.reload_with(text, mode)

                self.assertEqual(self.working_tokens(), {"admin", "shop"})
                self.assertIn("only tokens were changed", outcome)

    def test_changed_line_grants_neither_old_nor_new_rights(self) -> None:
        for name, changed in (
            ("cut off before its prefix", line("shop").rstrip()),
            ("fewer scopes", line("shop", "read", "prefix=shop/") + TYPO),
            ("new expiry", SHOP.rstrip() + " expires=2999-01-01T00:00Z\n" + TYPO),
            ("commented out", "# " + SHOP + TYPO),
        ):
            with self.subTest(name):
                self.reload_with(KEPT)

                self.reload_with(ADMIN + changed)

                self.assertEqual(self.working_tokens(), {"admin"})

    def test_missing_or_unreadable_file_revokes_all_tokens(self) -> None:
        for name, put_in_its_place, remove in (
            ("nothing", lambda: None, lambda: None),
            ("link to itself", lambda: self.file.symlink_to(self.file), self.file.unlink),
            ("directory", self.file.mkdir, self.file.rmdir),
            ("pipe", lambda: os.mkfifo(self.file), self.file.unlink),
            ("huge file", lambda: write_private(self.file, "#" * MIB + "\n"), self.file.unlink),
        ):
            with self.subTest(name):
                self.assertEqual(self.reload_with(KEPT + REMOVED), "reload: done")
                self.file.unlink()
                put_in_its_place()

                self.reload()

                self.assertEqual(self.working_tokens(), set())
                remove()

    def test_file_without_read_permission_revokes_all_tokens(self) -> None:
        if os.geteuid() == 0:  # as an ordinary user of a namespace, root obeys the mode too
            require_namespaces()
            self.daemon.stop()
            self.daemon.launcher = ["unshare", "--map-user=1000", "--map-group=1000"]
            self.daemon.start()

        outcome = self.reload_with(KEPT + REMOVED, mode=0)

        self.assertIn("Permission denied", outcome)
        self.assertEqual(self.working_tokens(), set())

    def test_only_usable_file_restores_revoked_token(self) -> None:
        self.reload_with(KEPT + TYPO)

        self.reload_with(KEPT + REMOVED, mode=0o666)
        self.assertEqual(self.working_tokens(), {"admin", "shop"})

        self.reload_with(KEPT + REMOVED)
        self.assertEqual(self.working_tokens(), ALL_TOKENS)

    def test_transient_error_revokes_nothing(self) -> None:
        pid = self.daemon.process.pid
        limits = resource.prlimit(pid, resource.RLIMIT_NOFILE)
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (3, limits[1]))  # only the standard streams

        outcome = self.reload()

        resource.prlimit(pid, resource.RLIMIT_NOFILE, limits)
        self.assertRegex(outcome, "nothing was changed: .*Too many open files")
        self.assertEqual(self.working_tokens(), ALL_TOKENS)

    def test_mistake_in_settings_does_not_delay_revocation(self) -> None:
        self.config.write_text("log_level = loud\n")

        outcome = self.reload_with(KEPT)

        self.assertEqual(self.working_tokens(), {"admin", "shop"})
        self.assertIn("log_level", outcome)

    def test_revocation_reaches_open_feeds_and_redis_sessions(self) -> None:
        feed = self.enterContext(self.daemon.connect())
        feed.send(make_request("GET", "/changes", None, bearer_token("leaked") + ACCEPT_NDJSON))
        self.assertIn(b" 200 ", feed.read_until(b"\r\n\r\n"))
        leaked, kept, late = (self.enterContext(Resp(self.resp_port)) for _ in range(3))
        leaked.call("auth", "leaked")
        kept.call("auth", "admin")

        self.reload_with(KEPT + TYPO)

        self.assertFalse(self.works("leaked"))
        self.assertEqual(kept.call("set", "a", "secret"), "OK")
        self.assertEqual(leaked.read_to_end(), b"")
        self.assertNotIn(b'"key"', feed.read_to_end())
        self.assertIsInstance(late.pipeline([("auth", "leaked")])[0], ReplyError)

    def test_revocation_ends_long_poll(self) -> None:
        poll = self.enterContext(self.daemon.connect())
        poll.send(make_request("GET", "/raw/a?wait=300", None, bearer_token("leaked")))

        self.reload_with(KEPT, mode=0o644)

        self.assertEqual(poll.response().status, 401)


class Shadowing(TokenFileCase):
    def send(self, method: str, path: str, body: bytes | None = None) -> Response:
        headers = [*bearer_token("admin"), ("Content-Type", "text/plain")]
        return self.daemon.request(method, "/admin/" + path, body, headers)

    def test_dropped_line_keeps_shadowing_its_managed_token(self) -> None:
        """The managed token has no prefix, so it would grant more than the line did."""
        self.reload_with(ADMIN)
        self.assertEqual(self.send("POST", "token-list", line("shop").encode()).status, 200)
        self.reload_with(KEPT)

        self.reload_with(ADMIN + TYPO)
        self.assertEqual(self.send("POST", "token-list", line("other").encode()).status, 200)

        self.assertEqual(self.working_tokens(), {"admin"})
        listed = [
            each for each in self.send("GET", "tokens").json()["tokens"] if each["name"] == "shop"
        ]
        self.assertEqual(
            [(each["source"], each["shadowed"]) for each in listed], [("managed", True)]
        )
        self.reload_with(ADMIN)
        self.assertEqual(self.working_tokens(), {"admin", "shop"})

    def test_token_of_dropped_line_cannot_be_imported_or_revoked(self) -> None:
        """The import would have no effect, and the line's return would undo the revocation."""
        self.reload_with(ADMIN + TYPO)

        for answer in (
            self.send("POST", "token-list", SHOP.encode()),
            self.send("POST", "token-list", SHOP.replace("shop ", "alias ").encode()),
            self.send("DELETE", "tokens/shop"),
        ):
            self.assertEqual(answer.status, 409, answer)
            self.assertIn("fix that file first", answer.json()["detail"])
