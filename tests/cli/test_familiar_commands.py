"""What users of other stores' clients try first must work, or say what to do instead."""

import glob
import json
import os
import pty
import signal
import termios
import time

import pytest

import harness
import test_mistakes
from nemesis import fault_switches
from programs import TIMEOUT_S, varve_path
from tokens import TOKENS, token_lines, write_private

pytestmark = pytest.mark.quick


class Case(test_mistakes.Case):
    url = "./data"

    def varve(self, *args, **more):
        return self.well("varve", "--url", self.url, *args, **more).decode()

    def said(self, code, *args, **more):
        done = self.call("varve", "--url", self.url, *args, **more)
        self.assertEqual(done.returncode, code, (args, done.stderr))
        return done.stderr.decode()


class Version(Case):
    def test_all_programs_name_the_same_commit(self):
        server = harness.run_varved("--version").stdout
        self.assertRegex(server, r"^varved [\d.]+ \(format \d+, "
                                 r"commit ([0-9a-f]{12}(-dirty)?|unknown)\)\n\Z")
        for program in ("varve", "varve-tool"):
            self.assertEqual(self.well(program, "--version").decode(),
                             server.replace("varved", program))


class Directory(Case):
    def test_words_of_other_clients(self):
        self.varve("shell", given=b"set a 1\r\nset 'b' 2\r\nset c 3\r\nrm b\r\ndelete c\r\n")
        self.assertEqual([self.varve(word, "-v") for word in ("keys", "list")], ["a\t1\n"] * 2)
        self.assertEqual(self.varve("status"), "ok\n")
        self.assertIn("revision", self.varve("info"))
        self.assertIn("did you mean export?", self.said(2, "exprot"))
        self.assertNotIn("did you mean", self.said(2, "shell", given=b"shell\nnonsense\n"))

    def test_commands_may_be_in_upper_case(self):
        self.varve("SET", "k", "v")

        self.assertEqual(self.varve("shell", given=b"TTL k\n"), "-1\n")

    def test_ttl_prints_the_seconds_that_are_left(self):
        self.varve("put", "expiring", "v", "--ttl=1h")
        self.varve("put", "permanent", "v")

        self.assertIn(int(self.varve("ttl", "expiring")), range(3600 - 2 * TIMEOUT_S, 3601))
        self.assertEqual(self.varve("ttl", "permanent"), "-1\n")
        self.assertIn("no such key", self.said(1, "ttl", "expirin"))

    def test_json_of_the_whole_store_is_one_line(self):
        self.varve("put", "k", "v")

        for command in "health", "stats":
            self.assertEqual(self.varve(command, "--json").count("\n"), 1)

    def test_listing(self):
        expiring = b'{"key":"k/t","value":"","expires_at":4102444800,"modified_at_ms":86400999}'
        self.varve("put", "k/a", "caf\u00e9\tau\nlait")
        self.varve("put", "k/d/1", given=b"\xff")
        self.varve("batch", given=expiring)
        self.varve("put", "other", "v")
        self.assertEqual(self.varve("ls", "--values", "--prefix", "k/"),
                         "k/a\tcaf\u00e9\\x09au\\x0alait\nk/d/1\t\\xff\nk/t\t\n")
        self.assertEqual(self.varve("ls", "-v0", "k/a"), "k/a\0caf\u00e9\tau\nlait\0")
        lines = self.varve("ls", "-l", "--dirs", "k/").splitlines()
        modified = json.loads(self.varve("get", "--json", "k/a"))["modified_at_ms"]
        self.assertEqual(modified, harness.RECENT_MS)
        self.assertEqual([line.split() for line in lines],
                         [["13", "1", time.strftime("%FT%TZ", time.gmtime(modified // 1000)), "-",
                           "k/a"],
                          ["-", "-", "-", "-", "k/d/"],
                          ["0", "3", "1970-01-02T00:00:00Z", "2100-01-01T00:00:00Z", "k/t"]])
        items = map(json.loads, self.varve("ls", "-v", "--json", "k/").splitlines())
        self.assertEqual([(item["value"], item["encoding"], item["size"]) for item in items],
                         [("caf\u00e9\tau\nlait", "utf8", 13), ("/w==", "base64", 1),
                          ("", "utf8", 0)])
        self.assertEqual(self.varve("count", "--prefix", "k/"), "3\n")
        self.said(2, "ls", "--prefix", "k/", "other")

    def test_folders_and_patterns(self):
        for key in ("f/1", "g/", "g/1", "star*"):
            self.varve("put", key, "v")
        self.assertIn("del --prefix", self.said(0, "del", "f/"))
        for args in (["del"], ["del", "-y", "--prefix"], ["ls"], ["count"]):
            self.assertIn("not a wildcard", self.said(0, *args, "f/*"))
        for args in (["ls", "star*"], ["del", "g/", "star*", "none", "none/"]):
            self.assertEqual(self.said(0, *args), "")
        self.assertEqual(self.varve("ls"), "f/1\ng/1\n")

    def test_time_of_change_in_the_first_second(self):
        self.varve("batch", given=b'{"key":"k","value":"","modified_at_ms":1}')
        self.assertEqual(self.varve("ls", "-l").split()[2:], ["1970-01-01T00:00:00Z", "-", "k"])

    def test_top_shows_free_space_only_if_it_is_known(self):
        self.varve("put", "k", "v")
        self.assertEqual("MiB free" in self.varve("top"), "://" in self.url)

    def test_absent_key(self):
        self.varve("put", "k", "v")
        for options in ([], ["--json"]):
            self.assertEqual(self.said(1, "get", "none", *options),
                             "varve: none: there is no such key\n")

    def test_failed_conditions(self):
        self.varve("put", "k", "v")
        self.assertEqual(self.said(5, "put", "k", "v", "--if-absent"),
                         "varve: k: nothing was written: the key exists, and its revision is 1\n")
        self.assertIn("no such key", self.said(5, "del", "none", "--if-revision", "1"))
        checks = b"".join(b'{"op":"check","key":"%s","revision":%d}\n' % pair
                          for pair in ((b"k", 1), (b"k", 7), (b"none", 1)))
        self.assertEqual(self.said(5, "batch", given=checks).splitlines()[:-1],
                         ["varve: k: operation 2 expects revision 7, but it is 1",
                          "varve: none: operation 3 expects revision 1, but it is 0 (no such key)"])


class Put(harness.Case):
    def test_members_of_an_item_get_their_own_hints(self):
        for name, hint in (("expires_at", '"ttl"'), ("expires_at_ms", '"ttl_ms"'),
                           ("modified_at_ms", "batch"), ("revision", "If-Match"), ("key", "URL"),
                           ("colour", 'the data belongs in "value"')):
            answer = self.daemon.request("PUT", "/kv/k", {"value": "", name: 4000000000})
            self.assertEqual(answer.status, 400)
            self.assertIn(hint, answer.json()["detail"])


class Server(Directory):
    def setUp(self):
        super().setUp()
        self.url = self.serve("--sync=false")


class Suggestions(Case):
    def test_a_question_never_leads_to_a_command_that_destroys_data(self):
        for word in "tel", "dec", "dir", "cat", "out", "match", "report", "decr":
            self.assertNotRegex(self.said(2, word, "k"), "mean (del|put|batch|import|incr)")

    def test_a_question_never_leads_to_an_option_that_deletes_more(self):
        for option in "--ask", "--test":  # two edits from --all and --yes
            self.assertNotIn("did you mean", self.said(2, "del", "--prefix=k", option))

    def test_a_command_of_another_store_is_not_taken_for_a_misspelling(self):
        for word in "expire", "flushdb", "unlock", "save":  # each is two edits from a command
            self.assertNotIn("did you mean", self.said(2, word))

    def test_a_clear_misspelling_of_such_a_command_is_corrected(self):
        for word, command in ("dell", "del"), ("improt", "import"):
            self.assertIn("did you mean %s?" % command, self.said(2, word))


class Others(Case):
    def test_ttl_goes_by_the_clock_of_the_server(self):
        self.url = self.serve()
        self.varve("put", "k", "v", "--ttl=1h")
        switches = fault_switches(self.dir)
        switches.set("clock_set", 86400)  # the client's clock is a day ahead

        left = int(self.varve("ttl", "k", env=switches.env()))

        self.assertIn(left, range(3600 - 2 * TIMEOUT_S, 3601))

    def test_durations(self):
        said = self.well("varved", "--print-config", "--changes-keep=1w1d1h30m")
        self.assertIn(b"changes_keep = 11610m\n", said)

    def test_large_values(self):
        self.assertIn("too large", self.said(4, "put", "k", "--file", "/dev/zero"))
        self.url = self.serve("--max-value-bytes=1K")
        self.assertIn("2000 bytes; the limit is 1024", self.said(4, "put", "k", given=bytes(2000)))

    def test_https_to_a_plain_port(self):
        self.url = self.serve().replace("http", "https")
        self.assertIn("an http:// port", self.said(3, "count"))

    def test_sources_of_the_token(self):
        token = TOKENS["both"][1]
        write_private(self.dir + "/tokens", token_lines(TOKENS))
        self.url = self.serve("--token-file", self.dir + "/tokens", "--sync=false")
        self.assertIn("VARVE_CLIENT_TOKEN", self.said(4, "count"))
        piped = "--token-file", "/dev/stdin"
        self.varve(*piped, "put", "k", given=(token + "\nvalue").encode())
        # Several connections share the token, although a pipe can be read only once.
        self.well("varve-tool", "stress", "--operations=4", "--threads=2", self.url,
                  env={"VARVE_CLIENT_TOKEN_FILE": "/dev/stdin"}, given=token.encode())
        self.assertEqual(self.varve("get", "k", env={"VARVE_CLIENT_TOKEN": token}), "value")
        self.assertIn("empty", self.said(2, *piped, "count"))
        write_private(self.dir + "/token", token)
        for mode, warns in ((0o600, False), (0o444, False), (0o644, True)):
            os.chmod(self.dir + "/token", mode)
            said = self.said(0, "--token-file", "token", "count", env={"VARVE_CLIENT_TOKEN": "x"})
            self.assertEqual("chmod" in said, warns)

    def test_secrets_are_not_repeated(self):
        self.url = "http://127.0.0.1:1"
        urls = ("http://u:SECRET@localhost", "redis://:SECRET@localhost", "u:SECRET@localhost",
                "u:SECRET@localhost/", "localhost:1?token=SECRET")
        for args in (["--token", "SECRET"], ["--token=SECRET"], ["--token-file", "SECRET"],
                     ["-a", "SECRET"], ["-pSECRET"], *(["--url", url] for url in urls)):
            self.assertNotIn("SECRET", self.said(2, *args, "count"))
        for env in ({"VARVE_CLIENT_TOKEN_FILE": "SECRET"}, {"VARVE_CLIENT_TOKEN": "a SECRET"}):
            self.assertNotIn("SECRET", self.said(2, "count", env=env))

    def on_terminal(self, *args, typed=b""):
        """Types after the first output. Returns that, the exit code and the terminal's modes."""
        child, terminal = pty.fork()
        if child == 0:
            signal.alarm(TIMEOUT_S)
            os.chdir(self.dir)
            os.execve(varve_path(), ["varve", "--url", self.url, *args], harness.clean_env({}))
        self.addCleanup(os.close, terminal)
        shown = os.read(terminal, 65536)
        os.write(terminal, typed)
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        return shown, code, termios.tcgetattr(terminal)[3]

    def test_terminal(self):
        self.varve("put", "k", "v")
        shown, _, modes = self.on_terminal("ls", "-l")
        self.assertRegex(shown, rb"\A +SIZE +REVISION +MODIFIED +EXPIRES +KEY")
        self.assertEqual(self.on_terminal("top", typed=b"q")[1:], (0, modes))

    def test_tool(self):
        self.varve("shell", given=b"put k v\nflush\nput k w\nbackup ./backup\n")
        for args in (["help", "restore"], ["restore", "-h"], ["restore", "backup", "--help"]):
            self.assertIn(b"usage: varve-tool restore", self.well("varve-tool", *args))
        self.assertEqual(self.well("varve-tool", "help"), self.well("varve-tool", "--help"))

        # A backup has no WAL segment if a flush was faster. A killed server always leaves one.
        daemon = harness.Daemon()
        self.addCleanup(daemon.remove)
        self.assertEqual(daemon.start().request("PUT", "/raw/k", b"v").status, 200)
        daemon.kill()
        for pattern, kind in ((self.dir + "/backup/*.sst", "sst"),
                              (daemon.data_dir + "/*.wal", "wal"),
                              (self.dir + "/backup/manifest-*", "manifest")):
            path = min(glob.glob(pattern))
            self.assertEqual(self.well("varve-tool", "dump", path),
                             self.well("varve-tool", "dump", kind, path))
        self.assertEqual(self.call("varve-tool", "dump", "backup/CURRENT").returncode, 2)
        for backup, code in (("backup", 0), ("none", 3)):
            done = self.call("varve-tool", "drill", backup, env={"TMPDIR": self.dir})
            self.assertEqual(done.returncode, code, done.stderr)
            self.assertCountEqual(os.listdir(self.dir), ["backup", "data"])

    def test_tool_on_a_store_in_use(self):
        daemon = harness.Daemon()
        self.addCleanup(daemon.remove)
        store = daemon.start().data_dir
        for args in (["verify", store], ["backup", store, "copy"]):
            self.assertIn(b"run varve backup", self.call("varve-tool", *args).stderr)
