"""Mistakes with the programs, and traps that others set for them, must do no harm in silence."""

import glob
import json
import os
import pathlib
import pty
import re
import shlex
import shutil
import signal
import subprocess
import tempfile
import time
import unittest

import pytest

import harness
from programs import TIMEOUT_S, run_varve, varve_path
from tokens import write_private

USER = 4711
EXPIRES_AT = int(time.time()) + 1000000
ROOT = pathlib.Path(__file__).resolve().parents[2]


def program(name):
    folder = "../../tests/bench" if name == "varve-bench" else ""
    return os.path.join(os.path.dirname(varve_path()), folder, name)


class Case(unittest.TestCase):
    def setUp(self):
        self.dir = tempfile.mkdtemp(prefix="varve-mistakes-")
        self.addCleanup(shutil.rmtree, self.dir)

    def call(self, name, *args, env=None, given=b""):
        return subprocess.run([program(name), *args], cwd=self.dir, input=given, check=False,
                              env=harness.clean_env(env or {}), capture_output=True,
                              timeout=TIMEOUT_S)

    def well(self, name, *args, **more):
        done = self.call(name, *args, **more)
        self.assertEqual(done.returncode, 0, (args, done.stderr))
        return done.stdout

    def refused(self, *args, says="", **more):
        done = self.call(*args, **more)
        self.assertEqual(done.returncode, 2, (args, more, done.stderr))
        self.assertIn(says.encode(), done.stderr.split(b"\n")[0], args)

    def serve(self, *args):
        daemon = harness.Daemon(list(args))
        self.addCleanup(daemon.remove)
        return daemon.start().url


class Empty(Case):
    """The options come from the help texts, so that a new one cannot be forgotten."""

    def options(self, *args):
        return re.findall(r"(?m)^  (?:-., )?(--[a-z0-9-]+)(?:=| \S)", self.well(*args).decode())

    def commands(self, name):
        return re.findall(r"(?m)^  ([a-z]+) ", self.well(name, "--help").decode())

    def test_every_option(self):
        lines = [["varved"], ["varve-bench"], ["varve"]]
        lines += [[name, command] for name in ("varve", "varve-tool")
                  for command in self.commands(name) if command != "serve"]
        count = 0
        for line in lines:
            for option in self.options(*line, "--help"):
                count += 1
                if option == "--prefix":
                    line = [*line, "--url", "http://127.0.0.1:1"]
                forms = [[option, ""], [option + "="], [option, "--no-sync"], [option]]
                if line == ["varved"] and option != "--data-dir":
                    forms = [[option + "="]]  # a switch needs no value
                if harness.BUDGET == "small":
                    forms = [forms[count % len(forms)]]
                for rest in forms:
                    self.refused(*line, *rest, says=option)
        self.assertGreater(count, 90)
        self.assertEqual(os.listdir(self.dir), [])

    def test_every_variable(self):
        for option in self.options("varved", "--help"):
            name = "VARVE" + option[1:].upper().replace("-", "_")
            self.refused("varved", "--check-config", env={name: ""}, says=name)
        for name in ("VARVE_URL", "VARVE_CACERT", "VARVE_CLIENT_TOKEN_FILE", "VARVE_CLIENT_TOKEN"):
            self.refused("varve", "count", env={name: ""}, says=name)
        for url in ("http://", "https:///", "http://:7070"):
            self.refused("varve", "count", env={"VARVE_URL": url}, says="host is missing")

    def test_every_operand(self):
        for command in self.commands("varve"):
            self.refused("varve", "--url", "./new", command, "")
        for command in self.commands("varve-tool"):
            for operands in ([""], ["./new", ""], ["", "./new"]):
                self.refused("varve-tool", command, *operands, says="empty")
        self.assertEqual(os.listdir(self.dir), [])

    def test_deleting_all_keys_has_a_word_of_its_own(self):
        at = "varve", "--url", "./data"
        self.well(*at, "put", "a", "")
        self.refused(*at, "del", "--prefix", "", "--yes", says="--all")
        for args in (["--yes"], ["--all"], ["--all", "--yes=false"], ["--all", "-y", "a"],
                     ["--all", "-y", "--prefix", "b"], ["--key64", "-y", "--prefix", "=="]):
            self.refused(*at, "del", *args)
        self.assertEqual(self.well(*at, "count"), b"1\n")
        self.well(*at, "del", "--all", "--yes")
        self.assertEqual(self.well(*at, "count"), b"0\n")

    def test_durations_need_their_unit(self):
        self.refused("varve", "put", "k", "v", "--ttl", "10", says="duration")
        self.refused("varve-tool", "stress", "--kill-every", "10", "./new", says="duration")
        self.refused("varve-bench", "--duration=10", says="duration")


@pytest.mark.quick
class Places(Case):
    def test_host_name_does_not_become_a_store(self):
        os.mkdir(self.dir + "/localhost")
        for name in ("db.example", "localhost", "db:7070", "db:7070/", "http:/db"):
            for args in (["varve", "--url", name, "put", "k", "v"],
                         ["varve-tool", "stress", "--operations=1", name]):
                done = self.call(*args)
                self.assertNotEqual(done.returncode, 0, args)
                self.assertIn(b"must begin with http://", done.stderr + done.stdout)
        self.assertEqual(glob.glob(self.dir + "/**/*", recursive=True), [self.dir + "/localhost"])

    def test_only_writes_create_a_store(self):
        at = "varve", "--url", "./data"
        for args, given in ((["count"], b""), (["del", "k"], b""), (["shell"], b"ls\nget k\n"),
                            (["import", "--dry-run"], b'{"count":0}\n'), (["compact"], b"")):
            self.call(*at, *args, given=given)
            self.assertEqual(os.listdir(self.dir), [], args)
        self.well(*at, "shell", given=b"put k v\nget k\n")
        self.assertEqual(self.well("varve", "--url", "data", "get", "k"), b"v")

    def test_no_option_is_lost(self):
        at = "varve", "--url", "./data"
        self.assertEqual(self.call(*at, "serve", "--check-config").returncode, 2)
        self.assertEqual(self.call(*at, "shell", given=b"put --url ./other k v\n").returncode, 2)
        self.well(*at, "--key64", "shell", given=b"put YQ v\n")
        self.assertEqual(self.well(*at, "ls"), b"a\n")

    def test_token_over_plain_http(self):
        write_private(self.dir + "/token", "secret\n")
        env = {"http_proxy": "http://127.0.0.1:1", "https_proxy": "http://127.0.0.1:1"}
        token = "--token-file=token"
        for url, options, insecure, is_refused in (
                ("http://db.example", [token], "false", True),
                ("https://db.example,http://db.example", [token], "false", True),
                ("http://db.example", [token, "--insecure"], "false", False),
                ("http://db.example", [token], "true", False),
                ("http://db.example", [], "false", False),
                ("https://db.example", [token], "false", False),
                ("http://localhost:1", [token], "false", False)):
            done = self.call("varve", "--url", url, *options, "health",
                             env=env | {"VARVE_CLIENT_INSECURE": insecure})
            self.assertEqual((done.returncode, b"unencrypted" in done.stderr),
                             (2, True) if is_refused else (3, False), (url, options, done.stderr))


class Shell(Case):
    def test_script_reports_its_failure(self):
        for script, code in ((b"GET none\nquit\n", 0), (b"get none\nput b 2\n", 1),
                             (b"putt\nput b 2\nquit\n", 2), (b"put 'b\n\n", 2),
                             (b"put a 2 --if-absent\nget none\nexit\n", 5), (b"del a\0b\n", 2)):
            done = self.call("varve", "--url", "./data", "shell", given=b"put a 1\n" + script)
            self.assertEqual(done.returncode, code, script)

    def test_ctrl_c_ends_only_the_line_or_the_command(self):
        url = self.serve()
        child, terminal = pty.fork()
        if child == 0:
            signal.alarm(TIMEOUT_S)
            env = {"TERM": "dumb", "HOME": self.dir, "LSAN_OPTIONS": "detect_leaks=0"}  # libedit's
            os.execve(varve_path(), ["varve", "--url", url, "shell"], harness.clean_env(env))
        self.addCleanup(os.close, terminal)

        def is_asleep():
            return pathlib.Path("/proc/%d/stat" % child).read_text("ascii").split()[2] == "S"

        for typed, shows in ((b"", b"varve> "), (b"put lost 1", b"lost 1"), (b"\3", b"varve> "),
                             (b"top\n", b"level"), (b"\3", b"varve> "),
                             (b"put lost\n", b"Ctrl-D"), (b"\3", b"varve> "),
                             (b"put after 1\n", b"varve> "), (b"quit\n", b"quit")):
            harness.until(is_asleep)
            os.write(terminal, typed)
            shown = b""
            while shows not in shown:
                shown += os.read(terminal, 65536)
        self.assertEqual(os.waitpid(child, 0)[1], 0)
        self.assertEqual(run_varve(url, "ls").stdout, b"after\n")
        self.assertIn("top", pathlib.Path(self.dir, ".varve_history").read_text("utf-8"))


def export_of(items):
    lines = [{"key": key, "value": harness.b64(value), "expires_at": EXPIRES_AT}
             for key, value in items]
    return "\n".join(map(json.dumps, [*lines, {"count": len(lines)}])).encode() + b"\n"


@pytest.mark.quick
class Transfer(Case):
    def test_small_limits(self):
        """The value of k/large fits into a body only without base64."""
        at = "varve", "--url", self.serve("--max-body-bytes=4K", "--sync=false")
        text = export_of([*(("k/%03d" % i, bytes(100)) for i in range(300)),
                          ("k/large", bytes(4000))])
        self.well(*at, "put", "k/150", "old")
        self.assertIn(b"300 keys written, 1 existing",
                      self.call(*at, "import", "--if-absent", given=text).stderr)
        self.assertIn(b"0 keys written, 301 existing",
                      self.call(*at, "import", "--if-absent", given=text).stderr)
        self.assertEqual(self.well(*at, "get", "k/150"), b"old")
        self.well(*at, "import", given=text)
        items = [json.loads(line) for line in self.well(*at, "export").splitlines()[:-1]]
        self.assertEqual([item["value"] for item in items],
                         [json.loads(line)["value"] for line in text.splitlines()[:-1]])
        self.assertAlmostEqual(items[-1]["expires_at"], EXPIRES_AT, delta=TIMEOUT_S)
        done = self.call(*at, "import", given=export_of([("huge", bytes(5000))]))
        self.assertEqual((done.returncode, b"huge" in done.stderr), (4, True))
        self.well(*at, "del", "--prefix", "k/", "--yes")
        self.assertEqual(self.well(*at, "count"), b"0\n")

    def contents(self, *at):
        items = map(json.loads, self.well(*at, "export").splitlines()[:-1])
        return {item["key"]: harness.base64.b64decode(item["value"]) for item in items}

    def test_name_of_a_file_as_prefix(self):
        at = "varve", "--url", "./data"
        self.well(*at, "put", "a.json", "v")
        done = self.call(*at, "export", "dump.json")
        self.assertEqual((done.returncode, done.stdout), (2, b""))
        self.assertIn(b"> dump.json", done.stderr)
        self.assertIn(b'"count":1', self.well(*at, "export", "a.json"))
        self.assertIn(b'"count":0', self.well(*at, "export", "none/"))

    def test_exports_as_editors_and_cat_leave_them(self):
        at = "varve", "--url", "./data"
        first, second = export_of([("a", b"1")]), export_of([("b", b"2")])
        text = b"\xef\xbb\xbf" + first.replace(b"\n", b"\r\n") + b"\n" + second + b" \n"
        self.well(*at, "import", "-", given=text)
        self.assertEqual(self.contents(*at), {"a": b"1", "b": b"2"})
        for cut in (5, second.index(b"\n") + 1):
            self.assertEqual(self.call(*at, "import", given=first + second[:cut]).returncode, 7)

    def test_the_example_in_the_help_is_an_export(self):
        lines = re.findall(rb"(?m)^  ({.*\n)", self.well("varve", "help", "import"))
        done = self.call("varve", "--url", "./data", "import", given=b"".join(lines))
        self.assertEqual((done.returncode, done.stderr), (0, b"1 key written\n"))

    def test_other_formats_are_named(self):
        for text, word in ((b"\x1f\x8b\x08", b"gzip"), ("{}\n".encode("utf-16"), b"iconv"),
                           (b'{\n "key": "a"\n}\n', b"jq -c ."), (b"[\n\t{\n", b"Consul"),
                           (b'{"header":{"revision":1}}\n', b"migration.md"),
                           (b'{"key":"YQ==","create_revision":2,"value":"MQ=="}\n', b"etcd"),
                           (b"a,1\n", b"--csv")):
            done = self.call("varve", "--url", "./data", "import", given=text)
            self.assertEqual((done.returncode, word in done.stderr), (2, True), done.stderr)

    def test_lines_that_only_resemble_an_export(self):
        at = "varve", "--url", "./data"
        for line in (b'{"key":"a\t","value":""}', b'{"key":"\xff","value":""}',
                     b'{"key":"a","value":"","revision":01}', b'{"key":"a","value":""}}',
                     b'{"key":"a","value":"","key":"b"}', b'{"key":"a","value":"",}',
                     b'{"key":"a","value":"\\","encoding":"utf8"}'):
            done = self.call(*at, "import", given=line + b'\n{"count":1}\n')
            self.assertEqual(done.returncode, 2, line)
        self.well(*at, "import", given=b'{"key":"\\u0041","value":"\\/w=="}\n'
                  b'{"key":"b","value":"\\n","encoding":"utf8"}\n'
                  b'{"key":"c","value":"x","encoding":"json"}\n{"count":3}\n')
        self.assertEqual(self.contents(*at), {"A": b"\xff", "b": b"\n", "c": b'"x"'})

    @pytest.mark.full_only
    def test_import_honours_a_time_to_live(self):
        """The value of c fits into a request only without base64, so it is sent alone."""
        lines = [{"key": "a", "value": "", "ttl": 3600},
                 {"op": "put", "key": "b", "value": "", "ttl_ms": 3600000},
                 {"key": "c", "value": harness.b64(bytes(4000)), "ttl": 3600}, {"count": 3}]
        for url in ("./data", self.serve("--max-body-bytes=4K")):
            at = "varve", "--url", url
            self.well(*at, "import", given="\n".join(map(json.dumps, lines)).encode())
            for key in "abc":
                item = json.loads(self.well(*at, "get", "--json", key))
                self.assertAlmostEqual(item.get("expires_at", 0), time.time() + 3600, delta=600)

    def test_import_refuses_what_it_does_not_understand(self):
        at = "varve", "--url", "./data"
        for line, says in ((b'{"key":"a","value":"","tll":5}', 'the member "tll" is unknown'),
                           (b'{"key":"a","value":"","count":0}', 'the member "count" is unknown'),
                           (b'{"key":"a","value":"","ttl":0}', '"ttl" must be'),
                           (b'{"op":"delete","key":"a","value":""}', '"value" is not a member'),
                           (b'{"op":"delete","key":"a"}', "import takes only puts"),
                           (b'{"count":0,"more":true}', 'the member "more" is unknown')):
            self.refused(*at, "import", given=line + b'\n{"count":1}\n', says="line 1: " + says)
        self.assertEqual(self.contents(*at), {})

    def test_expired_item_leaves_a_live_key(self):
        at = "varve", "--url", "./data"
        self.well(*at, "put", "a", "live")
        said = self.well(*at, "import", "--json", given=b'{"key":"a","value":"","expires_at":5}\n'
                         b'{"key":"b","value":""}\n{"count":2}\n')
        self.assertEqual(json.loads(said), {"written": 1, "kept": 0, "expired": 1,
                                            "complete": True, "dry_run": False})
        self.assertEqual(self.contents(*at), {"a": b"live", "b": b""})

    def test_batches_commit_in_order_and_stop_at_a_failure(self):
        at = "varve", "--url", self.serve("--sync=false", "--max-value-bytes=1K")
        items = [("k%d" % (i % 7), b"%d" % i) for i in range(16000)]
        self.well(*at, "import", given=export_of(items))
        self.assertEqual(self.contents(*at), dict(items))
        text = export_of([("huge", bytes(2000)), *((key, b"") for key, _ in items)])
        self.assertEqual(self.call(*at, "import", given=text).returncode, 4)
        self.assertEqual(self.contents(*at), dict(items))

    def test_csv(self):
        at = "varve", "--url", "./data"
        self.well(*at, "import", "--csv",
                  given=b'key,value\r\na,1\r\n"b,""","x\n\ny"\n\nc,\nd,""')
        self.assertEqual(self.contents(*at), {"a": b"1", 'b,"': b"x\n\ny", "c": b"", "d": b""})
        for text in (b"a\n", b"a,1,2\n", b",1\n", b'a,"1\n', b'a,"1"2\n', b'a,1"2"\n'):
            self.assertEqual(self.call(*at, "import", "--csv", given=text).returncode, 2, text)

    def test_directory(self):
        at, site = ("varve", "--url", "./data"), pathlib.Path(self.dir, "site")
        (site / "css").mkdir(parents=True)
        files = {"index.html": b"", "css/a.css": bytes(range(256)) * 1000}
        for name, content in files.items():
            (site / name).write_bytes(content)
        (site / "link").symlink_to("/etc/passwd")
        for name in ("site", "site/", "./site//"):
            done = self.call(*at, "import", name, "--add", "w/")
            self.assertEqual((done.returncode, b"link: left out" in done.stderr), (0, True))
            self.assertEqual(self.contents(*at), {"w/" + key: files[key] for key in files})

    def test_latest_expiry_can_be_read_back(self):
        """Whatever time a store takes, it can be listed, exported and imported again."""
        latest = 253402300799  # the end of the year 9999
        server, directory = ("varve", "--url", self.serve()), ("varve", "--url", "./data")
        line = b'{"key":"far","value":"","%s":%d}\n'
        for at in (server, directory):
            self.well(*at, "batch", given=line % (b"expires_at", latest))
            for too_late in ((b"expires_at", latest + 1), (b"expires_at", 2**53),
                             (b"expires_at_ms", latest * 1000 + 1)):
                self.refused(*at, "batch", given=line % too_late, says="expires_at")

        # A store that is opened directly takes any time to live.
        for key, ms in (("farther", 2**53), ("farthest", 2**62)):
            self.well(*directory, "put", key, "", "--ttl=%dms" % ms)
        self.well(*server, "import", given=self.well(*directory, "export"))
        daemon = harness.Daemon()
        self.addCleanup(daemon.remove)
        daemon.data_dir = self.dir + "/data"
        for at in (server, ("varve", "--url", daemon.start().url)):
            self.assertEqual(self.well(*at, "ls"), b"far\nfarther\nfarthest\n")
            items = [json.loads(text) for text in self.well(*at, "export").splitlines()[:-1]]
            self.assertEqual([item["expires_at"] for item in items], [latest] * 3)
            got = self.well(*at, "batch", given=b'{"op":"get","key":"farthest"}')
            self.assertEqual(json.loads(got)["results"][0]["expires_at"], latest)

    def test_batch_checks_the_count_of_an_export(self):
        text = export_of([("a", b""), ("b", b"")])
        at = "varve", "--url", "./data", "batch"
        self.assertEqual(self.call(*at, given=text.split(b"\n", 1)[1]).returncode, 2)
        self.well(*at, given=text)

    @pytest.mark.full_only
    def test_reader_that_pauses(self):
        url = self.serve("--stream-idle=100ms", "--sync=false")
        at = "varve", "--url", url
        keys = ["k/%02d" % i for i in range(24)]
        self.well(*at, "import", given=export_of((key, bytes(1 << 19)) for key in [*keys, "l"]))

        def cancelled():
            scans = json.loads(self.well(*at, "stats", "--json"))["server"]["scans"]
            return scans["idle"] + scans["slow"]

        for code in (0, 7):
            before = cancelled()
            with subprocess.Popen([varve_path(), *at[1:], "export", "k/"], stdout=subprocess.PIPE,
                                  stderr=subprocess.PIPE) as export:
                harness.until(lambda before=before: cancelled() > before)
                if code != 0:
                    self.well(*at, "put", "other", "v")
                text, said = export.communicate(timeout=TIMEOUT_S)
            *items, end = map(json.loads, text.splitlines())
            self.assertEqual(([item["key"] for item in items], end["count"]), (keys, len(keys)))
            self.assertEqual((export.returncode, b"paused" in said), (code, code != 0), said)


@pytest.mark.quick
class Controls(Case):
    def test_tool_prints_none(self):
        key, store = "a\x9b2J\x1b]0;x\x07\u202e", "./s\x9b\x1b"
        self.well("varve", "--url", store, "shell", given=("put '%s' '%s'\nflush\n"
                                                           % (key, key)).encode())
        [table], [manifest] = (glob.glob(self.dir + "/*/" + n) for n in ("*.sst", "manifest-*"))
        lines = [["dump", "sst", table], ["dump", "manifest", manifest], ["verify", store]]
        for args in [*lines, *([*line, "--json"] for line in lines), ["repair", store],
                     ["backup", store, store + "2"], ["restore", store, store], ["dump", key, key],
                     ["verify", "--" + key]]:
            done = self.call("varve-tool", *args)
            self.assertNotRegex((done.stdout + done.stderr).decode(), "[\x9b\x1b\x07\u202e]", args)
        self.assertEqual(json.loads(self.well("varve-tool", *lines[0], "--json"))["key"], key)


class Root(Case):
    """Root works on a store of another user, who cannot even reach it by its path."""

    def setUp(self):
        super().setUp()
        harness.require(os.geteuid() == 0 and harness.succeeds(self.use_rights_of_root),
                        "there is no right to become another user and to change that user's files")

    def use_rights_of_root(self):
        """In a container, root may lack any of these capabilities."""
        with tempfile.NamedTemporaryFile(dir=self.dir) as file:
            os.chown(file.name, USER, USER)  # CAP_CHOWN
            os.chmod(file.name, 0o600)  # CAP_FOWNER
            os.truncate(file.name, 0)  # CAP_DAC_OVERRIDE
        subprocess.check_call(["true"], user=USER, group=USER)  # CAP_SETUID and CAP_SETGID

    def make(self, name, owner):
        self.well("varve", "--url", "./" + name, "put", "k", name)
        self.give(name, owner)

    def give(self, name, owner):
        subprocess.run(["chown", "-hR", "%d:%d" % (owner, owner), name], cwd=self.dir, check=True)

    def files_of_user(self):
        return [path for path in pathlib.Path(self.dir).rglob("*") if not path.is_symlink()
                and path.is_file() and path.stat().st_uid == USER]

    def test_links_in_a_store_give_nothing_away(self):
        secret = b"only root may read this\n" * 300
        write_private(self.dir + "/secret", secret.decode())
        self.make("model", USER)
        self.well("varve-tool", "backup", "model", "model-backup")
        for number, (link, pattern) in enumerate(
                (link, pattern) for link in (os.symlink, os.link)
                for pattern in ("CURRENT", "manifest-*", "*.sst", "*.wal", "LOCK")):
            store, backup, new = ("%s/%s%d" % (self.dir, n, number) for n in "sbn")
            os.mkdir(new)
            for model, copy in (("/model", store), ("/model-backup", backup)):
                shutil.copytree(self.dir + model, copy)
                self.give(copy, USER)
                for path in glob.glob(copy + "/" + pattern):
                    os.remove(path)
                    link(self.dir + "/secret", path)
            self.give(new, USER)
            daemon = subprocess.Popen(
                [program("varved"), "--data-dir", store, "--drain-delay=0",
                 "--recovery-mode=missing-tables",
                 "--listen=127.0.0.1:%d" % harness.free_port()], stderr=subprocess.PIPE)
            with daemon:
                next((line for line in daemon.stderr if b"ready" in line), None)
                daemon.terminate()
                daemon.communicate()
            self.call("varve-tool", "repair", "--accept-data-loss", store)
            self.call("varve-tool", "restore", backup, new)
            self.call("varve", "--url", store, "put", "k", "v")
            for path in self.files_of_user():
                self.assertNotIn(secret[:20], path.read_bytes(), (link, pattern, path))
            self.assertEqual(pathlib.Path(self.dir, "secret").read_bytes(), secret)

    def test_link_in_place_of_the_store(self):
        self.make("of-root", 0)
        self.make("own", USER)
        self.well("varve-tool", "backup", "of-root", "backup")
        os.makedirs(self.dir + "/user/new")
        for name in ("of-root", "backup", "own"):
            os.symlink("../" + name, self.dir + "/user/" + name)
        self.give("user", USER)
        for args in (["varve-tool", "restore", "user/backup", "user/new"],
                     ["varve-tool", "repair", "user/of-root"],
                     ["varve", "--url", "user/of-root", "put", "k", "v"]):
            self.assertIn(b"symbolic link", self.call(*args).stderr, args)
        self.assertEqual(self.well("varve", "--url", "user/own", "get", "k"), b"own")

    def test_new_files_belong_to_the_owner(self):
        self.make("store", USER)
        self.well("varve-tool", "backup", "store", "backup")
        os.remove(self.dir + "/store/CURRENT")
        os.mkdir(self.dir + "/new")
        self.give("new", USER)
        self.well("varve-tool", "repair", "store")
        self.well("varve-tool", "restore", "backup", "new")
        for name in ("store", "new"):
            self.assertEqual(self.well("varve", "--url", name, "get", "k"), b"store")
            self.assertEqual({(path.stat().st_uid, path.stat().st_gid)
                              for path in pathlib.Path(self.dir, name).rglob("*")}, {(USER, USER)})


class Package(Case):
    def test_purge_stays_within_dpkg_root(self):
        """The script runs with a debconf that says yes, and an rm that only prints."""
        module = pathlib.Path(self.dir, "confmodule")
        module.write_text("db_fset() { :; }; db_input() { :; }; db_go() { :; }\n"
                          "db_get() { RET=true; }; rm() { shift; printf '%s\\n' \"$@\"; }\n",
                          "ascii")
        script = (ROOT / "config/packaging/debian/varved.postrm").read_text("utf-8")
        script = script.replace("/usr/share/debconf/confmodule", shlex.quote(str(module)))
        removed = subprocess.check_output(["/bin/sh", "-c", script, "postrm", "purge"], text=True,
                                          env={"DPKG_ROOT": "/an image", "PATH": self.dir})
        self.assertIn("/an image/var/lib/private/varve\n", removed)
        self.assertEqual({"/".join(line.split("/")[:4]) for line in removed.splitlines()},
                         {"/an image/var/lib", "/an image/etc/varve", "/an image/etc/systemd"})
