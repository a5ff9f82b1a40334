"""A single server with a secret: `varve token`, its routes, and how `varve` finds the server.

A server accepts three kinds of tokens: those of its token_file, those that follow from its secret,
and the managed ones, which `varve token` creates. It keeps the managed ones in a list beside the
store.
"""

import os
import pathlib
import shutil
import signal
import subprocess
import unittest

import pytest

from cluster import cluster_tool, new_secret, write_secret
from disks import SmallDisk
from exit_status import ToolExit, VarvedExit, VarveExit
from harness import (
    Daemon,
    client_context,
    crc32c,
    free_port,
    make_certificate,
    percent,
    require,
    require_namespaces,
    run_varved,
    varved_path,
)
from http_client import make_request
from programs import run_varve, run_varve_tool, varve_path
from resp import Resp
from tokens import bearer_token, digest, write_private

FILE_TOKEN = "token-of-the-file"  # token_file gives it the name "from-file"
TOKENS_MAX = 128  # LIMIT_TOKENS
TOKEN_NAME_BYTES_MAX = 63
TOKEN_PREFIX_BYTES_MAX = 256


def start_secured_daemon(case, add_cleanup):
    """Starts a daemon with a secret and a token_file. Sets the attributes that `Secured` uses on
    `case`, which is a test or its class."""
    case.daemon = daemon = Daemon()
    add_cleanup(daemon.remove)
    case.dir, case.resp_port = pathlib.Path(daemon.dir), free_port()
    case.token_list, case.token_file = case.dir / "data-tokens/list", case.dir / "file"
    case.secret = write_secret(daemon.dir + "/secret", new_secret())
    case.admin_token = cluster_tool("token", case.secret).strip()
    (case.dir / "ca.pem").write_text(cluster_tool("ca", case.secret))
    write_private(case.token_file, "from-file read,write %s\n" % digest(FILE_TOKEN))

    daemon.tls = client_context(case.dir / "ca.pem")
    daemon.args = [
        "--token-file",
        case.token_file,
        "--backup-dir",
        case.dir,
        "--resp-listen",
        "127.0.0.1:%d" % case.resp_port,
        "--http-threads=2",
    ]
    daemon.env = {"VARVE_SECRET_FILE": case.secret, "VARVE_LISTEN": "0.0.0.0:%d" % daemon.port}
    daemon.start()


class Secured(unittest.TestCase):
    """Each test has its own daemon. `varve` gets no URL, but the server's own variables, as in the
    container image. From those it derives the address, the CA and the administrator's token."""

    def setUp(self):
        start_secured_daemon(self, self.addCleanup)

    def varve(self, *args, exits=VarveExit.OK, token=None, stdin="", **env):
        """Runs varve, which must exit with this status. Returns its output, or after a failure its
        error message."""
        done = run_varve(
            None,
            *args,
            given=stdin.encode(),
            env=self.daemon.env | {"VARVE_CLIENT_TOKEN": token} | env,
        )
        self.assertEqual(done.returncode, exits, done.stderr)
        if exits == VarveExit.OK:
            return done.stdout.decode()
        self.assertEqual(done.stdout, b"")
        return done.stderr.decode()

    def create_token(self, name, scopes="read,write", *flags, **options):
        """Returns the new token, or after an expected failure the error message."""
        return self.varve("token", "create", name, "--scopes", scopes, *flags, **options).strip()

    def status_of_put(self, token, key=b"k"):
        headers = bearer_token(token) if token else ()
        return self.daemon.request("PUT", "/kv?key=" + percent(key), {"value": ""}, headers).status

    def reload(self):
        count = self.daemon.log().count("reload: done")
        self.daemon.signal(signal.SIGHUP)
        self.daemon.until(lambda: self.daemon.log().count("reload: done") > count)

    def reload_with_token_file(self, text):
        write_private(self.token_file, text)
        self.reload()

    def assert_start_fails(self, reason):
        """The daemon must refuse to start, and must log this reason anew."""
        before = self.daemon.log().count(reason)
        self.assertEqual(self.daemon.start(wait=False).wait_for_exit(), VarvedExit.BAD_SETTINGS)
        self.assertEqual(self.daemon.log().count(reason), before + 1, self.daemon.log_tail())


class SharedSecured(Secured):
    """The tests of such a class share one daemon."""

    @classmethod
    def setUpClass(cls):
        start_secured_daemon(cls, cls.addClassCleanup)
        cls.addClassCleanup(cls.daemon.stop)

    def setUp(self):
        pass


@pytest.mark.concurrent
class Commands(Secured):
    @pytest.mark.quick
    def test_a_new_token_works_within_its_prefix_and_is_listed_but_never_stored(self):
        self.assertFalse(self.token_list.parent.exists())  # only the first token creates it

        token = self.create_token("shop", "read,write", "--prefix", "shop/")

        self.assertRegex(token, r"\Avarve-[0-9a-f]{64}\Z")
        self.assertEqual(self.status_of_put(token, b"shop/a"), 200)
        self.assertEqual(self.status_of_put(token, b"outside"), 403)
        self.assertEqual(self.status_of_put(FILE_TOKEN), 200)
        self.assertRegex(
            self.varve("token", "ls"),
            r"from-file +read,write +token_file +\(all keys\)\n"
            r"cluster-admin .* secret .*\n"
            r".* secret .*\n"
            r"shop +read,write +managed +shop/\n",
        )
        self.daemon.wait_for_log_lines(
            "audit: created the token shop: token=cluster-admin "
            "outcome=ok scopes=read,write prefix=shop/"
        )
        self.assertNotIn(token, self.token_list.read_text() + self.daemon.log())

    @pytest.mark.quick
    def test_a_token_survives_a_reload_and_a_kill_and_works_until_it_is_revoked(self):
        token = self.create_token("shop", "read,write", "--prefix", "shop/")

        self.reload()
        self.assertEqual(self.status_of_put(token, b"shop/a"), 200)
        self.daemon.kill()
        self.daemon.start()
        self.assertEqual(self.status_of_put(token, b"shop/a"), 200)

        self.varve("token", "revoke", "shop")

        self.assertEqual(self.status_of_put(token, b"shop/a"), 401)
        self.assertEqual(self.status_of_put(token=None), 401)  # an empty list opens nothing
        self.daemon.wait_for_log_lines("audit: revoked the token shop: token=cluster-admin")
        self.daemon.stop()

    @pytest.mark.quick
    def test_a_revocation_leaves_disk_space_reserved_for_the_next_one(self):
        """That must also hold on a file system that cannot exchange two names."""
        self.create_token("first")
        self.create_token("second")

        self.varve("token", "revoke", "first")

        spare = self.token_list.with_name("spare")
        self.assertGreaterEqual(spare.stat().st_size, self.token_list.stat().st_size)

    @pytest.mark.quick
    def test_the_scope_metrics_opens_only_metrics_and_stats_and_takes_no_prefix(self):
        token = self.create_token("prometheus", "metrics")

        for status, method, target in (
            (200, "GET", "/metrics"),
            (200, "GET", "/stats"),
            (403, "GET", "/raw/k"),
            (403, "GET", "/kv/range"),
            (403, "GET", "/changes?wait=0"),
            (403, "GET", "/cluster"),
            (403, "DELETE", "/raw/k"),
            (403, "GET", "/admin/tokens"),
        ):
            answer = self.daemon.request(method, target, None, bearer_token(token))
            self.assertEqual(answer.status, status, target)
        with Resp(self.resp_port, self.daemon.tls) as session:
            session.call("auth", token)
            for reply in session.pipeline([("get", "k"), ("dbsize",), ("config", "get", "*")]):
                self.assertIn("NOPERM", str(reply))

        # Metrics describe the whole store, so a prefix could not limit them.
        error = self.create_token("mixed", "read,metrics", "--prefix=a/", exits=VarveExit.REFUSED)
        self.assertIn("prefix", error)

    def test_a_revocation_ends_open_streams_and_transactions_even_if_the_name_is_used_again(self):
        token = self.create_token("app")
        stream = self.enterContext(self.daemon.connect())
        stream.send(make_request("GET", "/changes", None, bearer_token(token)))
        self.assertIn(b" 200 ", stream.read_until(b"\r\n\r\n"))
        session = self.enterContext(Resp(self.resp_port, self.daemon.tls))
        session.pipeline([("auth", token), ("multi",), ("set", "k", "v")])

        self.varve("token", "revoke", "app")
        self.create_token("app")

        self.assertEqual(session.read_to_end(), b"")
        stream.read_to_end()  # it would time out if the stream were still open
        self.varve("get", "k", exits=VarveExit.NO_SUCH_KEY)

    def test_a_restore_neither_revives_a_revoked_token_nor_loses_a_newer_one(self):
        revoked = self.create_token("revoked")
        self.varve("backup", "create", "monday")
        self.varve("token", "revoke", "revoked")
        newer = self.create_token("newer")

        self.daemon.stop()
        shutil.rmtree(self.daemon.data_dir)
        restore = run_varve_tool("restore", self.dir / "monday", self.daemon.data_dir)
        self.assertEqual(restore.returncode, ToolExit.OK)
        self.daemon.start()

        self.assertEqual(self.status_of_put(revoked), 401)
        self.assertEqual(self.status_of_put(newer), 200)

    def test_a_restore_that_replaces_the_store_keeps_the_tokens(self):
        def replace_store_with(backup):
            return run_varve_tool("restore", "--replace", self.dir / backup, self.daemon.data_dir)

        self.varve("backup", "create", "monday")
        token = self.create_token("app")
        self.assertEqual(self.status_of_put(token, b"after-the-backup"), 200)

        self.assertIn(b"stop varved first", replace_store_with("monday").stdout)
        self.daemon.stop()
        self.assertNotEqual(replace_store_with("no-such-backup").returncode, ToolExit.OK)
        self.assertEqual(replace_store_with("monday").returncode, ToolExit.OK)

        # Only the attempt that has succeeded has set a store aside.
        self.assertEqual(
            sorted(path.name for path in self.dir.glob("data*")),
            ["data", "data-tokens", "data.old-1"],
        )
        self.daemon.start()
        answer = self.daemon.request("GET", "/kv/after-the-backup", None, bearer_token(token))
        self.assertEqual(answer.status, 404)  # the key is gone, but the token is accepted

    def test_only_an_admin_grants_scopes_and_none_that_exceeds_their_own(self):
        """The scope backup can follow all changes, so granting it needs read as well."""
        grantable_by = {
            "read,write": [],
            "admin": ["admin"],
            "read,admin": ["read", "admin", "backup"],
        }

        for own_scopes, grantable in grantable_by.items():
            caller_name = own_scopes.replace(",", ".")
            caller = self.create_token(caller_name, own_scopes)
            for scope in ("read", "write", "admin", "backup", "peer"):
                with self.subTest(caller=own_scopes, grants=scope):
                    name = caller_name + "-" + scope
                    status = VarveExit.OK if scope in grantable else VarveExit.REFUSED

                    self.create_token(name, scope, token=caller, exits=status)
                    self.varve(
                        "token",
                        "import",
                        token=caller,
                        exits=status,
                        stdin="%s-imported %s %s\n" % (name, scope, digest(name)),
                    )

    def test_not_even_a_token_with_the_scope_peer_grants_that_scope(self):
        write_private(self.token_file, "from-file admin,peer %s\n" % digest(FILE_TOKEN))
        self.daemon.signal(signal.SIGHUP)
        self.daemon.wait_for_log_lines("reload: done")

        error = self.create_token("node", "peer", token=FILE_TOKEN, exits=VarveExit.REFUSED)

        self.assertIn("peer scope and anonymous lines are allowed only in token_file", error)

    def test_an_export_restores_a_token_with_any_prefix_and_can_be_imported_twice(self):
        prefix = 'a b\n#%41"\u20ac'  # with each character that means something in a token file
        token = self.create_token("odd", "write", "--prefix", prefix)
        export = self.varve("token", "export")
        self.assertEqual(len(export.splitlines()), 2)  # the checksum, and one token
        self.varve("token", "revoke", "odd")

        dry_run = self.varve("token", "import", "--dry-run", stdin=export)
        first = self.varve("token", "import", stdin=export)
        second = self.varve("token", "import", stdin=export)

        self.assertEqual((dry_run, first, second), ("would add odd\n", "added odd\n", ""))
        self.assertEqual(self.status_of_put(token, prefix.encode()), 200)
        self.assertEqual(self.status_of_put(token, b"a b"), 403)  # the prefix is not shortened

    def test_an_imported_token_can_be_revoked_only_once_token_file_no_longer_has_it(self):
        """Otherwise the revocation would succeed, and the token would still work."""
        self.varve("token", "import", self.token_file)

        error = self.varve("token", "revoke", "from-file", exits=VarveExit.REFUSED)
        self.assertIn("revoke it again", error)

        # The same holds if the file has the token under another name.
        self.reload_with_token_file("renamed write %s\n" % digest(FILE_TOKEN))
        error = self.varve("token", "revoke", "from-file", exits=VarveExit.REFUSED)
        self.assertIn("renamed is in token_file", error)

        self.reload_with_token_file("")
        self.assertEqual(self.status_of_put(FILE_TOKEN), 200)
        self.varve("token", "revoke", "from-file")
        self.assertEqual(self.status_of_put(FILE_TOKEN), 401)

    def test_a_token_that_one_in_token_file_shadows_is_listed_and_can_be_revoked(self):
        """Otherwise it would work again as soon as the other one leaves the file."""
        shadowed = self.create_token("app")
        self.reload_with_token_file("app read,write %s\n" % digest("another token"))
        self.assertRegex(
            self.varve("token", "ls"),
            r"app .* token_file .*\n(.*\n)*app .* managed .*\[shadowed by token_file]\n",
        )

        # It is revoked, but the command fails, because the user may have meant the other one.
        self.assertIn("still works", self.varve("token", "revoke", "app", exits=VarveExit.REFUSED))

        self.assertNotIn("managed", self.varve("token", "ls"))
        self.reload_with_token_file("")
        self.assertEqual(self.status_of_put(shadowed), 401)

    def test_a_reload_keeps_the_old_secret_and_says_that_a_new_one_needs_a_restart(self):
        self.reload()
        self.assertNotIn("restart", self.daemon.log())

        write_secret(self.secret, new_secret())
        self.reload()

        self.assertRegex(self.daemon.log(), "warning reload: the secret .* needs a restart")
        self.assertEqual(self.status_of_put(self.admin_token), 200)

    def test_a_reload_says_that_the_certificate_gets_new_server_names_only_at_a_restart(self):
        config = self.dir / "varved.conf"
        config.write_text("")
        self.daemon.stop()
        self.daemon.args += ["--config", config]
        self.daemon.start()

        config.write_text("server_names = db.example\n")
        self.reload()

        self.assertIn("warning reload: the certificate needs a restart", self.daemon.log())

    def test_a_reload_says_that_new_cas_of_the_peers_need_a_restart(self):
        peer_ca, _ = make_certificate(self.dir, "peer")
        self.daemon.stop()
        self.daemon.args += ["--peer-ca-file", peer_ca]
        self.daemon.start()
        self.reload()
        self.assertNotIn("restart", self.daemon.log())

        make_certificate(self.dir, "peer")
        self.reload()

        self.assertRegex(self.daemon.log(), "warning reload: the CAs in .* needs a restart")

    def test_a_damaged_list_stops_the_start_and_is_left_as_it_is(self):
        self.create_token("shop", "write", "--prefix", "shop/")
        self.daemon.stop()
        intact = self.token_list.read_text()

        for damage, text in {
            "empty": "",
            "the prefix is cut off": intact.partition(" prefix")[0],
            "another scope": intact.replace("write", "admin"),
        }.items():
            with self.subTest(damage):
                self.token_list.write_text(text)

                self.assert_start_fails(reason="list of tokens is damaged")
                self.assertEqual(self.token_list.read_text(), text)

    def test_an_intact_list_with_an_unknown_scope_is_blamed_on_a_later_release(self):
        self.create_token("shop", "write")
        self.daemon.stop()
        # The first line is "# varve tokens, checksum C, version V". C covers all that follows it.
        content = self.token_list.read_bytes()
        covered = content[content.index(b", version") :].replace(b"write", b"teleport")
        self.token_list.write_bytes(b"# varve tokens, checksum %08x%s" % (crc32c(covered), covered))

        self.assert_start_fails(reason="a later release")

        self.assertRegex(self.daemon.log(), "a later release; .* line 2")

    def test_a_revocation_that_cannot_be_saved_fails_and_has_no_effect(self):
        token = self.create_token("app")
        self.token_list.unlink()
        self.token_list.mkdir()  # a file cannot replace a directory

        error = self.varve("token", "revoke", "app", exits=VarveExit.OTHER_FAILURE)

        self.assertIn("cannot write", error)
        self.assertEqual(self.status_of_put(token), 200)

    def test_the_folder_of_the_list_is_not_created_beside_a_store_that_is_a_mount_point(self):
        """In a container, that folder and all tokens would vanish with the container."""
        self.daemon.stop()
        self.daemon.launcher = [
            *require_namespaces("--mount"),
            "sh",
            "-c",
            'mount --bind "$0" "$0" && exec "$@"',
            self.daemon.data_dir,
        ]
        self.daemon.start()

        self.assertIn("mount point", self.create_token("app", exits=VarveExit.OTHER_FAILURE))

        self.token_list.parent.mkdir()  # as the error advises
        self.assertEqual(self.status_of_put(self.create_token("app")), 200)

    def test_a_server_without_authentication_creates_no_token_and_says_how_to_secure_it(self):
        self.daemon.stop()
        self.daemon.args, self.daemon.tls = [], None
        self.daemon.env = {"VARVE_LISTEN": "127.0.0.1:%d" % self.daemon.port}  # and no secret
        self.daemon.start()

        error = self.create_token("app", exits=VarveExit.REFUSED)

        self.assertIn("varve-tool secure", error)
        self.assertFalse(self.token_list.parent.exists())


@pytest.mark.concurrent
class Mistakes(SharedSecured):
    """The list has the token "app", and no test may change it."""

    def setUp(self):
        if not self.token_list.exists():
            self.create_token("app", "read,write", "--prefix=a")
        self.list_before = self.token_list.read_text()

    def tearDown(self):
        self.assertEqual(self.token_list.read_text(), self.list_before)

    def test_a_name_that_any_kind_of_token_has_cannot_be_created_again(self):
        for source, name in {
            "managed": "app",
            "token_file": "from-file",
            "secret": "cluster-admin",
        }.items():
            with self.subTest(source):
                self.assertIn("exists", self.create_token(name, exits=VarveExit.REFUSED))

    def test_an_invalid_name_scope_or_prefix_is_refused_with_its_reason(self):
        long_prefix = "--prefix=" + "p" * (TOKEN_PREFIX_BYTES_MAX + 1)

        for arguments, reason in (
            (("a\nb", "read,write"), "a name must"),
            (("..", "read"), "cannot have the name"),  # a URL would lose it
            (("x" * (TOKEN_NAME_BYTES_MAX + 1), "read,write"), "too long"),
            (("x", "reed"), "scopes must"),
            (("x", "read,"), "scopes must"),
            (("x", "admin", "--prefix=a"), "with a prefix"),
            (("x", "read", long_prefix), str(TOKEN_PREFIX_BYTES_MAX)),
        ):
            self.assertIn(reason, self.create_token(*arguments, exits=VarveExit.REFUSED))

    def test_an_empty_null_or_misspelt_prefix_never_gives_a_token_for_all_keys(self):
        self.assertIn("empty", self.create_token("x", "read", "--prefix=", exits=VarveExit.USAGE))

        for members in (
            {"prefix": ""},
            {"prefix": None},
            {"prefix": None, "prefix64": None},
            {"prefix64": "="},
            {"Prefix": "a/"},
        ):
            answer = self.daemon.request(
                "POST",
                "/admin/tokens",
                {"name": "x", "scopes": ["read"]} | members,
                bearer_token(self.admin_token),
            )
            self.assertEqual(answer.status, 400, members)

    def test_only_a_managed_token_with_exactly_that_name_can_be_revoked(self):
        for case, name, status, reason in (
            ("in token_file", "from-file", VarveExit.REFUSED, "delete its line"),
            ("from the secret", "cluster-admin", VarveExit.REFUSED, "changing the secret"),
            ("a part of the name", "ap", VarveExit.NO_SUCH_KEY, "no token ap"),
            ("a query in the name", "app?local=true", VarveExit.REFUSED, "a name must"),
        ):
            with self.subTest(case):
                self.assertIn(reason, self.varve("token", "revoke", name, exits=status))

    def test_an_import_with_any_mistake_adds_none_of_its_tokens(self):
        valid = "good read %s\n" % digest("good")
        existing = 4  # "app", "from-file", and two that follow from the secret
        one_too_many = "".join(
            "t%d read %s\n" % (i, digest(str(i))) for i in range(TOKENS_MAX - existing + 1)
        )

        for reason, lines in {
            "empty": "",
            "incomplete": valid.removesuffix("\n"),
            "line 2": valid + "bad\n",
            "exists": valid + "app read %s\n" % digest("other"),
            "same digest": valid + "twin read %s\n" % digest(self.admin_token),
            "anonymous": "all read anonymous prefix=a\n",
            "the limit is %d" % TOKENS_MAX: one_too_many,
        }.items():
            error = self.varve("token", "import", stdin=lines, exits=VarveExit.REFUSED)

            self.assertIn(reason, error)

    def test_an_edited_or_truncated_export_is_refused_because_of_its_checksum(self):
        export = self.varve("token", "export")
        first_line = export.splitlines(keepends=True)[0]

        for damaged in (export.replace("prefix=a", "prefix=b"), first_line):
            error = self.varve("token", "import", stdin=damaged, exits=VarveExit.REFUSED)

            self.assertIn("checksum", error)


@pytest.mark.gate
class File(Secured):
    """The file with the list of managed tokens."""

    def is_accepted(self, token):
        return self.daemon.request("GET", "/token", None, bearer_token(token)).status == 200

    def test_tokens_can_be_revoked_on_a_full_disk_and_stay_revoked(self):
        """The shorter list is written over a spare file. The server must create that at its start
        if it is missing, as after the list was copied from another machine."""
        self.daemon.stop()
        disk = SmallDisk(self, self.dir / "disk", size_mib=64)
        self.daemon.launcher, self.daemon.data_dir = disk.launcher, disk.path + "/store"
        self.daemon.start()
        names = ["t%d" % number for number in range(100)]  # several blocks; each is its own token
        lines = "".join("%s read %s\n" % (name, digest(name)) for name in names)
        self.assertEqual(
            self.daemon.request(
                "POST", "/admin/token-list", lines.encode(), bearer_token(self.admin_token)
            ).status,
            200,
        )
        (disk.dir / "store-tokens/spare").unlink()

        for revoked_by_one_process in (names[:4], names[4:8]):  # the second starts on a full disk
            self.daemon.kill()
            self.daemon.start()
            for name in revoked_by_one_process:
                disk.fill()
                self.varve("token", "revoke", name)
                self.assertFalse(self.is_accepted(name))

        self.daemon.kill()
        (disk.dir / "filler").unlink()
        self.daemon.start()
        self.assertEqual([name for name in names if not self.is_accepted(name)], names[:8])

    def test_a_list_or_folder_that_every_user_may_change_stops_the_start(self):
        token = self.create_token("app")
        self.daemon.stop()

        for path in (self.token_list, self.token_list.parent):
            path.chmod(0o777)
            self.assert_start_fails(reason="run chmod -R o-w (%s)" % path)
            path.chmod(0o770)  # the group may write, as fsGroup of Kubernetes leaves it

        self.daemon.start()
        self.assertEqual(self.status_of_put(token), 200)

    def test_a_list_of_another_user_is_trusted_only_if_its_group_may_write_to_the_store(self):
        """Whoever can write to the store controls the server anyway. This case arises when a
        container is restarted with another user and the same group."""
        require(os.geteuid() == 0, "root, to give files away")
        token, store = self.create_token("app"), pathlib.Path(self.daemon.data_dir)
        self.daemon.stop()
        group = 4000

        for path, other_user in ((self.token_list.parent, 4001), (self.token_list, 4002)):
            os.chown(path, other_user, group)
            self.assert_start_fails(reason="belongs to user %d" % other_user)
        shutil.chown(store, user="root", group=group)  # but the group may not write yet
        self.assert_start_fails(reason="belongs to user")

        store.chmod(0o770)
        self.daemon.start()
        self.assertEqual(self.status_of_put(token), 200)


class Finding(SharedSecured):
    """Without a URL, `varve` reads the server's settings, and derives a token from its secret."""

    def test_with_a_secret_the_server_may_listen_on_all_addresses(self):
        done = run_varved("--check-config", "--listen=0.0.0.0:1", "--secret-file", self.secret)

        self.assertEqual(done.returncode, VarvedExit.OK, done)

    def test_the_local_server_is_reached_without_the_proxy(self):
        self.varve("put", "k", "v", https_proxy="http://127.0.0.1:1", no_proxy=None)

    def test_a_given_token_is_never_replaced_by_the_one_from_the_secret(self):
        self.assertIn("unknown", self.varve("get", "k", token="wrong", exits=VarveExit.REFUSED))
        self.assertIn("empty", self.varve("get", "k", token="", exits=VarveExit.USAGE))

    def test_a_given_url_gets_no_token_from_the_secret(self):
        error = self.varve(
            "--url=https://127.0.0.1:%d" % self.daemon.port,
            "--cacert",
            self.dir / "ca.pem",
            "get",
            "k",
            exits=VarveExit.REFUSED,
        )

        self.assertIn("Authorization", error)

    def test_the_error_for_an_unreadable_secret_suggests_sudo(self):
        error = self.varve("health", exits=VarveExit.USAGE, VARVE_SECRET_FILE="/absent")

        self.assertIn("try sudo", error)

    def test_a_server_without_the_same_secret_gets_no_token_even_if_its_ca_is_given(self):
        """Otherwise any user who listens on that port could receive the administrator's token."""
        clients_secret = write_secret(self.daemon.dir + "/other", new_secret())

        error = self.varve(
            "get",
            "k",
            exits=VarveExit.UNREACHABLE,
            VARVE_SECRET_FILE=clients_secret,
            VARVE_CACERT=str(self.dir / "ca.pem"),
        )

        self.assertIn("certificate", error)

    @pytest.mark.quick
    def test_the_token_from_the_secret_goes_to_no_url_that_a_command_names(self):
        url = "https://localhost:%d" % self.daemon.port

        for subcommand in ("shard", "add"):
            error = self.varve("cluster", subcommand, url, exits=VarveExit.UNREACHABLE)

            self.assertIn("is not sent to", error)

    def test_in_a_container_varve_finds_the_server_by_the_flags_of_process_1(self):
        """Process 1 is a shell here, but the arguments after its script are those of varved."""
        script = '"%s" token ls; exit $?' % varve_path()  # the exit keeps the shell from an exec
        varved_command = [
            varved_path(),
            "--secret-file",
            self.secret,
            "--listen=0.0.0.0:%d" % self.daemon.port,
        ]

        done = subprocess.run(
            [
                *require_namespaces("--pid", "--fork", "--mount-proc"),
                "sh",
                "-c",
                script,
                *varved_command,
            ],
            env={"PATH": os.environ["PATH"]},
            capture_output=True,
            check=False,
        )

        self.assertIn(b"cluster-admin", done.stdout, done.stderr)


class OwnCertificate(Secured):
    def test_varve_reaches_the_local_server_although_its_certificate_is_for_another_name(self):
        self.daemon.stop()
        certificate, key = make_certificate(self.daemon.dir, "own")  # it is valid for 127.0.0.1
        self.daemon.host = "127.0.0.2"
        self.daemon.env |= {
            "VARVE_TLS_CERT_FILE": certificate,
            "VARVE_TLS_KEY_FILE": key,
            "VARVE_LISTEN": "127.0.0.2:%d" % self.daemon.port,
        }
        self.daemon.tls = client_context(certificate)
        self.daemon.tls.check_hostname = False  # for the harness, which waits until it is ready
        self.daemon.start()

        self.varve("put", "k", "v", exits=VarveExit.OK)
