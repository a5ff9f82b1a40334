"""A single server with a secret: `varve token`, its routes, and how `varve` finds the server."""

import os
import pathlib
import shutil
import signal
import subprocess
import unittest

import pytest

from cluster import cluster_tool, new_secret, write_secret
from disks import SmallDisk
from exit_status import VarveExit
from harness import (Daemon, client_context, crc32c, free_port, make_certificate, make_request,
                     percent, require, require_namespaces, run_varved, varved_path)
from programs import run_varve, run_varve_tool, varve_path
from resp import Resp
from tokens import bearer_token, digest, write_private


class Secured(unittest.TestCase):
    """`varve` gets no URL, but the server's own variables, as in the image."""

    def setUp(self):
        self.daemon = daemon = Daemon()
        self.addCleanup(daemon.remove)
        self.dir, self.resp_port = pathlib.Path(daemon.dir), free_port()
        self.list = self.dir / "data-tokens/list"
        self.secret = write_secret(daemon.dir + "/secret", new_secret())
        self.admin = cluster_tool("token", self.secret).strip()
        (self.dir / "ca.pem").write_text(cluster_tool("ca", self.secret))
        write_private(self.dir / "file", "old read,write %s\n" % digest("old-token"))

        daemon.tls = client_context(self.dir / "ca.pem")
        daemon.args = ["--token-file", self.dir / "file", "--backup-dir", self.dir,
                       "--resp-listen", "127.0.0.1:%d" % self.resp_port, "--http-threads=2"]
        daemon.env = {"VARVE_SECRET_FILE": self.secret, "VARVE_LISTEN": "0.0.0.0:%d" % daemon.port}
        daemon.start()

    def varve(self, *args, code=0, token=None, given="", **env):
        """Returns the output, or after a failure the message."""
        done = run_varve(None, *args, given=given.encode(),
                         env=self.daemon.env | {"VARVE_CLIENT_TOKEN": token} | env)
        self.assertEqual(done.returncode, code, done.stderr)
        if code:
            self.assertEqual(done.stdout, b"")
        return (done.stderr if code else done.stdout).decode()

    def create(self, name, scopes="read,write", *more, **options):
        return self.varve("token", "create", name, "--scopes", scopes, *more, **options).strip()

    def put(self, token, key=b"k"):
        headers = bearer_token(token) if token else ()
        return self.daemon.request("PUT", "/kv?key=" + percent(key), {"value": ""}, headers).status

    def reload(self):
        count = self.daemon.log().count("reload: done")
        self.daemon.signal(signal.SIGHUP)
        self.daemon.until(lambda: self.daemon.log().count("reload: done") > count)


@pytest.mark.concurrent
class Commands(Secured):
    @pytest.mark.quick
    def test_a_token_works_until_it_is_revoked(self):
        self.assertFalse(self.list.parent.exists())
        token = self.create("shop", "read,write", "--prefix", "shop/")
        self.assertRegex(token, r"\Avarve-[0-9a-f]{64}\Z")
        self.assertEqual([self.put(token, b"shop/a"), self.put(token), self.put("old-token")],
                         [200, 403, 200])
        self.assertRegex(self.varve("token", "ls"), r"old +read,write +token_file +\(all keys\)\n"
                         r"cluster-admin .* secret .*\n.*\nshop +read,write +managed +shop/\n")
        self.daemon.wait_for_log_lines("audit: created the token shop: token=cluster-admin "
                                       "outcome=ok scopes=read,write prefix=shop/")
        self.assertNotIn(token, self.list.read_text() + self.daemon.log())

        self.reload()
        self.assertEqual(self.put(token, b"shop/a"), 200)
        self.daemon.kill()
        self.daemon.start()
        self.assertEqual(self.put(token, b"shop/a"), 200)

        self.varve("token", "revoke", "shop")
        self.assertEqual([self.put(token, b"shop/a"), self.put(None)], [401, 401])
        self.daemon.wait_for_log_lines("audit: revoked the token shop: token=cluster-admin")
        self.daemon.stop()

    @pytest.mark.quick
    def test_the_scope_metrics_opens_no_data(self):
        token = self.create("prometheus", "metrics")
        for status, method, target in (
                (200, "GET", "/metrics"), (200, "GET", "/stats"), (403, "GET", "/raw/k"),
                (403, "GET", "/kv/range"), (403, "GET", "/changes?wait=0"),
                (403, "GET", "/cluster"), (403, "DELETE", "/raw/k"), (403, "GET", "/admin/tokens")):
            answer = self.daemon.request(method, target, None, bearer_token(token))
            self.assertEqual(answer.status, status, target)
        with Resp(self.resp_port, self.daemon.tls) as session:
            session.call("auth", token)
            for reply in session.pipeline([("get", "k"), ("dbsize",), ("config", "get", "*")]):
                self.assertIn("NOPERM", str(reply))
        self.assertIn("prefix",
                      self.create("mixed", "read,metrics", "--prefix=a/", code=VarveExit.REFUSED))

    def test_open_connections_end_even_if_the_name_returns(self):
        token = self.create("app")
        with self.daemon.connect() as stream, Resp(self.resp_port, self.daemon.tls) as session:
            stream.send(make_request("GET", "/changes", None, bearer_token(token)))
            self.assertIn(b" 200 ", stream.read_until(b"\r\n\r\n"))
            session.pipeline([("auth", token), ("multi",), ("set", "k", "v")])

            self.varve("token", "revoke", "app")
            self.create("app")
            self.assertIn("NOAUTH", str(session.pipeline([("exec",)])))
            stream.read_to_end()
        self.varve("get", "k", code=VarveExit.NO_SUCH_KEY)

    def test_a_restore_revives_no_token(self):
        revoked = self.create("revoked")
        self.varve("backup", "monday")
        self.varve("token", "revoke", "revoked")
        later = self.create("later")

        self.daemon.stop()
        shutil.rmtree(self.daemon.data_dir)
        self.assertEqual(run_varve_tool("restore", self.dir / "monday",
                                        self.daemon.data_dir).returncode, 0)
        self.daemon.start()
        self.assertEqual([self.put(revoked), self.put(later)], [401, 200])

    def test_a_restore_that_replaces_the_store_keeps_the_tokens(self):
        self.varve("backup", "monday")
        token = self.create("app")
        self.assertEqual(self.put(token), 200)
        restore = "restore", "--replace", self.dir / "monday", self.daemon.data_dir
        self.assertIn(b"stop varved first", run_varve_tool(*restore).stdout)

        self.daemon.stop()
        self.assertNotEqual(run_varve_tool(*restore[:2], self.dir / "none", restore[3]).returncode,
                            0)
        self.assertEqual(run_varve_tool(*restore).returncode, 0)
        self.assertEqual(sorted(path.name for path in self.dir.glob("data*")),
                         ["data", "data-tokens", "data.old-1"])
        self.daemon.start()
        self.assertEqual(self.daemon.request("GET", "/kv/k", None, bearer_token(token)).status, 404)

    def test_mistakes_change_nothing(self):
        self.create("app")
        before = self.list.read_text()
        for args, code, text in (
                (("app",), 4, "exists"), (("old",), 4, "exists"), (("cluster-admin",), 4, "exists"),
                (("a\nb",), 4, "a name must"), (("x" * 64,), 4, "too long"),
                (("x", "reed"), 4, "scopes must"), (("x", "read,"), 4, "scopes must"),
                (("x", "admin", "--prefix=a"), 4, "with a prefix"),
                (("x", "read", "--prefix="), 2, "empty"),
                (("x", "read", "--prefix=" + "p" * 257), 4, "256")):
            self.assertIn(text, self.create(*args, code=code))
        for name, code, text in (("old", 4, "delete its line"), ("cluster-admin", 4, "new secret"),
                                 ("ap", 1, "no token ap"), ("app?local=true", 4, "a name must")):
            self.assertIn(text, self.varve("token", "revoke", name, code=code))

        good = "good read %s\n" % digest("good")
        many = "".join("t%d read %s\n" % (i, digest(str(i))) for i in range(125))
        for given, text in (("", "empty"), (good[:-1], "incomplete"), (good + "bad\n", "line 2"),
                            (good + "app read %s\n" % digest("other"), "exists"),
                            (good + "twin read %s\n" % digest(self.admin), "same digest"),
                            ("all read anonymous prefix=a\n", "anonymous"), (many, "at most 128")):
            self.assertIn(text, self.varve("token", "import", given=given, code=VarveExit.REFUSED))

        for more in ({"prefix": ""}, {"prefix": None}, {"prefix": None, "prefix64": None},
                     {"prefix64": "="}, {"Prefix": "a/"}):
            body = {"name": "x", "scopes": ["read"]} | more
            answer = self.daemon.request("POST", "/admin/tokens", body, bearer_token(self.admin))
            self.assertEqual(answer.status, 400, more)
        self.assertEqual(self.list.read_text(), before)
        self.daemon.stop()

    def test_nobody_grants_more_than_they_have(self):
        for own, allowed in (("read,write", ""), ("admin", "admin"),
                             ("read,admin", "read admin backup")):
            caller = self.create(own.replace(",", "."), own)
            for scope in "read", "write", "admin", "backup", "peer":
                name, code = own.replace(",", ".") + scope, 0 if scope in allowed else 4
                self.create(name, scope, token=caller, code=code)
                self.varve("token", "import", token=caller, code=code,
                           given="%s-2 %s %s\n" % (name, scope, digest(name)))

    def test_export_and_import_keep_any_prefix(self):
        prefix = "a b\n#%41\"\u20ac"
        token = self.create("odd", "write", "--prefix", prefix)
        text = self.varve("token", "export")
        self.assertEqual(len(text.splitlines()), 2)
        self.varve("token", "revoke", "odd")

        for damaged in text.replace("prefix=a", "prefix=b"), text.splitlines(True)[0]:
            self.assertIn("checksum",
                          self.varve("token", "import", given=damaged, code=VarveExit.REFUSED))
        self.varve("token", "create", "..", "--scopes=read", code=VarveExit.REFUSED)
        self.assertEqual(self.varve("token", "import", "--dry-run", given=text), "would add odd\n")
        self.assertEqual(self.varve("token", "import", given=text), "added odd\n")
        self.assertEqual(self.varve("token", "import", given=text), "")
        self.assertEqual([self.put(token, prefix.encode()), self.put(token, b"a b")], [200, 403])

    def test_a_token_moves_out_of_the_file(self):
        self.varve("token", "import", self.dir / "file")
        write_private(self.dir / "file", "renamed write %s\n" % digest("old-token"))
        self.reload()
        self.assertIn("renamed is in token_file",
                      self.varve("token", "revoke", "old", code=VarveExit.REFUSED))

        write_private(self.dir / "file", "")
        self.reload()
        self.assertEqual(self.put("old-token"), 200)
        self.varve("token", "revoke", "old")
        self.assertEqual(self.put("old-token"), 401)

    def test_a_shadowed_token_is_listed_and_can_be_revoked(self):
        leaked = self.create("app")
        write_private(self.dir / "file", "app read,write %s\n" % digest("new-token"))
        self.reload()
        self.assertRegex(
            self.varve("token", "ls"),
            r"app .* token_file .*\n(.*\n)*app .* managed .*\[shadowed by token_file]\n")
        self.assertIn("still works", self.varve("token", "revoke", "app", code=VarveExit.REFUSED))
        self.assertNotIn("managed", self.varve("token", "ls"))

        write_private(self.dir / "file", "")
        self.reload()
        self.assertEqual(self.put(leaked), 401)

    def test_a_reload_says_that_a_new_secret_needs_a_restart(self):
        self.reload()
        self.assertNotIn("restart", self.daemon.log())
        write_secret(self.secret, new_secret())
        self.reload()
        self.assertRegex(self.daemon.log(), "warning reload: the secret .* needs a restart")
        self.assertEqual(self.put(self.admin), 200)

    def test_a_damaged_list_stops_the_start(self):
        self.create("shop", "write", "--prefix", "shop/")
        self.daemon.stop()
        text = self.list.read_text()
        for damaged in "", text.partition(" prefix")[0], text.replace("write", "admin"):
            self.list.write_text(damaged)
            self.assertEqual(self.daemon.start(wait=False).wait_for_exit(), 2)
            self.assertEqual(self.list.read_text(), damaged)
        self.assertEqual(self.daemon.log().count("list of tokens is damaged"), 3)

    def test_a_list_of_a_later_release_stops_the_start(self):
        self.create("shop", "write")
        self.daemon.stop()
        rest = self.list.read_bytes().partition(b", version")[2].replace(b"write", b"teleport")
        rest = b", version" + rest
        self.list.write_bytes(b"# varve tokens, checksum %08x%s" % (crc32c(rest), rest))
        self.assertEqual(self.daemon.start(wait=False).wait_for_exit(), 2)
        self.assertRegex(self.daemon.log(), "a later release .* line 2")

    def test_a_change_that_cannot_be_saved_fails(self):
        token = self.create("app")
        self.list.unlink()
        self.list.mkdir()
        self.assertIn("cannot write",
                      self.varve("token", "revoke", "app", code=VarveExit.OTHER_FAILURE))
        self.assertEqual(self.put(token), 200)

    def test_a_token_in_both_places_is_said_to_need_both_steps(self):
        self.varve("token", "import", given=(self.dir / "file").read_text())
        self.assertIn("revoke it again",
                      self.varve("token", "revoke", "old", code=VarveExit.REFUSED))

    def test_no_folder_is_created_beside_a_volume(self):
        self.daemon.stop()
        self.daemon.launcher = [*require_namespaces("--mount"), "sh", "-c",
                                'mount --bind "$0" "$0" && exec "$@"', self.daemon.data_dir]
        self.daemon.start()
        self.assertIn("mount point", self.create("app", code=VarveExit.OTHER_FAILURE))
        self.list.parent.mkdir()
        self.assertEqual(self.put(self.create("app")), 200)

    def test_a_server_without_authentication_refuses(self):
        self.daemon.stop()
        self.daemon.args, self.daemon.tls = [], None
        self.daemon.env = {"VARVE_LISTEN": "127.0.0.1:%d" % self.daemon.port}
        self.daemon.start()
        self.assertIn("varve-tool secure", self.create("app", code=VarveExit.REFUSED))
        self.assertFalse(self.list.parent.exists())


@pytest.mark.gate
class File(Secured):
    def test_tokens_are_revoked_on_a_full_disk(self):
        self.daemon.stop()
        disk = SmallDisk(self, self.dir / "disk", 64)
        self.daemon.launcher, self.daemon.data_dir = disk.launcher, disk.path + "/store"
        self.daemon.start()

        def is_valid(name):
            return self.daemon.request("GET", "/token", None, bearer_token(name)).status == 200

        def add(*names):
            lines = "".join("%s read %s\n" % (name, digest(name)) for name in names)
            return self.daemon.request("POST", "/admin/token-list", lines.encode(),
                                       bearer_token(self.admin)).status

        # The list has several blocks, and no spare file, as if it had been copied here.
        names = ["t%d" % number for number in range(100)]
        self.assertEqual(add(*names), 200)
        (disk.dir / "store-tokens/spare").unlink()
        for first in 0, 4:
            self.daemon.kill()
            self.daemon.start()
            for name in names[first:first + 4]:
                disk.fill()
                self.varve("token", "revoke", name)
                self.assertFalse(is_valid(name))

        self.daemon.kill()
        (disk.dir / "filler").unlink()
        self.daemon.start()
        self.assertEqual([name for name in names if not is_valid(name)], names[:8])

    def assert_no_start(self, reason):
        self.daemon.start(wait=False)
        self.assertEqual(self.daemon.wait_for_exit(), 2)
        self.assertIn(reason, self.daemon.log_tail())

    def test_a_list_that_everybody_may_change_stops_the_start(self):
        token = self.create("app")
        self.daemon.stop()
        for path in self.list, self.list.parent:
            path.chmod(0o777)
            self.assert_no_start("run chmod -R o-w (%s)" % path)
            path.chmod(0o770)  # as fsGroup leaves it
        self.daemon.start()
        self.assertEqual(self.put(token), 200)

    def test_the_list_belongs_to_somebody_who_controls_the_store(self):
        require(os.geteuid() == 0, "root, to give files away")
        token, store = self.create("app"), pathlib.Path(self.daemon.data_dir)
        self.daemon.stop()
        for user, path in enumerate([self.list.parent, self.list], 4001):
            os.chown(path, user, 4000)
            self.assert_no_start("belongs to user %d" % user)

        # A container gets another user, and keeps its group.
        os.chown(store, 0, 4000)
        self.assert_no_start("belongs to user")
        store.chmod(0o770)
        self.daemon.start()
        self.assertEqual(self.put(token), 200)


class Finding(Secured):
    def test_the_secret_opens_the_network(self):
        done = run_varved("--check-config", "--listen=0.0.0.0:1", "--secret-file", self.secret)
        self.assertEqual(done.returncode, 0, done)

    def test_what_is_given_wins(self):
        self.varve("put", "k", "v", https_proxy="http://127.0.0.1:1", no_proxy=None)
        self.assertIn("unknown", self.varve("get", "k", token="wrong", code=VarveExit.REFUSED))
        self.assertIn("empty", self.varve("get", "k", token="", code=VarveExit.USAGE))
        self.assertIn("Authorization", self.varve(
            "--url=https://127.0.0.1:%d" % self.daemon.port, "--cacert", self.dir / "ca.pem",
            "get", "k", code=VarveExit.REFUSED))
        self.assertIn("try sudo",
                      self.varve("health", code=VarveExit.USAGE, VARVE_SECRET_FILE="/absent"))

    def test_an_impostor_gets_no_token_whatever_ca_is_given(self):
        other = write_secret(self.daemon.dir + "/other", new_secret())
        self.assertIn("certificate",
                      self.varve("get", "k", code=VarveExit.UNREACHABLE, VARVE_SECRET_FILE=other,
                                 VARVE_CACERT=str(self.dir / "ca.pem")))

    def test_the_token_goes_to_no_other_url(self):
        url = "https://localhost:%d" % self.daemon.port
        self.assertIn("does not go to",
                      self.varve("cluster", "shard", url, code=VarveExit.UNREACHABLE))

    def test_a_certificate_for_another_name(self):
        self.daemon.stop()
        certificate, key = make_certificate(self.daemon.dir, "own")
        self.daemon.host = "127.0.0.2"
        self.daemon.env |= {"VARVE_TLS_CERT_FILE": certificate, "VARVE_TLS_KEY_FILE": key,
                            "VARVE_LISTEN": "127.0.0.2:%d" % self.daemon.port}
        self.daemon.tls = client_context(certificate)
        self.daemon.tls.check_hostname = False
        self.daemon.start()
        self.varve("put", "k", "v")

    def test_the_flags_of_a_containers_first_process(self):
        script = '"%s" token ls; exit $?' % varve_path()
        done = subprocess.run(
            [*require_namespaces("--pid", "--fork", "--mount-proc"), "sh", "-c", script,
             varved_path(), "--secret-file", self.secret, "--listen=0.0.0.0:%d" % self.daemon.port],
            env={"PATH": os.environ["PATH"]}, capture_output=True, check=False)
        self.assertIn(b"cluster-admin", done.stdout, done.stderr)
