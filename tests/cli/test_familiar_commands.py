"""What users of other stores' clients try first must work, or say what to do instead."""

import glob
import os
import termios
import time

import pytest

import harness
from cli_case import (
    DAY_S,
    HOUR_S,
    UNREACHABLE_URL,
    FolderCase,
    json_lines,
    parse_json_lines,
    start_daemon,
    start_on_terminal,
    wait_for_exit_status,
)
from exit_status import ToolExit, VarveExit
from nemesis import fault_switches
from programs import TIMEOUT_S, varve_path
from tokens import TOKENS, token_lines, write_private

pytestmark = pytest.mark.quick

# The seconds that are left of an hour after two commands, however slow they are.
ALMOST_AN_HOUR = range(HOUR_S - 2 * TIMEOUT_S, HOUR_S + 1)


class Version(FolderCase):
    def test_all_programs_name_the_same_commit(self):
        server = harness.run_varved("--version").stdout

        self.assertRegex(
            server,
            r"^varved [\d.]+ \(format \d+, "
            r"commit ([0-9a-f]{12}(-dirty)?|unknown)\)\n\Z",
        )
        for program in ("varve", "varve-tool"):
            self.assertEqual(
                self.output_of(program, "--version").decode(), server.replace("varved", program)
            )


class Directory(FolderCase):
    """Each test begins with an empty store."""

    def test_the_names_of_other_clients_commands_work(self):
        self.varve("shell", given=b"set a 1\r\nset 'b' 2\r\nset c 3\r\nrm b\r\ndelete c\r\n")

        self.assertEqual(self.varve("keys", "-v"), b"a\t1\n")
        self.assertEqual(self.varve("list", "-v"), b"a\t1\n")
        self.assertEqual(self.varve("status"), b"ok\n")
        self.assertIn(b"revision", self.varve("info"))

    def test_only_a_misspelt_command_gets_a_suggestion(self):
        misspelt = self.varve_stderr("exprot", code=VarveExit.USAGE)
        # One command is only unavailable in the shell, and the other resembles none.
        others = "".join(
            self.varve_stderr("shell", given=line, code=VarveExit.USAGE)
            for line in (b"shell\n", b"nonsense\n")
        )

        self.assertIn("did you mean export?", misspelt)
        self.assertNotIn("did you mean", others)

    def test_commands_may_be_in_upper_case(self):
        self.varve("SET", "k", "v")

        self.assertEqual(self.varve("shell", given=b"TTL k\n"), b"-1\n")  # it never expires

    def test_ttl_prints_the_seconds_that_are_left(self):
        self.varve("put", "expiring", "v", "--ttl=1h")
        self.varve("put", "permanent", "v")

        self.assertIn(int(self.varve("ttl", "expiring")), ALMOST_AN_HOUR)
        self.assertEqual(self.varve("ttl", "permanent"), b"-1\n")
        self.assertIn(
            "no such key", self.varve_stderr("ttl", "expirin", code=VarveExit.NO_SUCH_KEY)
        )

    def test_health_and_stats_print_their_json_on_one_line(self):
        self.varve("put", "k", "v")

        for command in "health", "stats":
            self.assertEqual(self.varve(command, "--json").count(b"\n"), 1)

    def test_ls_prints_values_escaped_or_exact_or_as_json(self):
        text = "caf\u00e9\tau\nlait"
        for key, value in (("k/a", text.encode()), ("k/d/1", b"\xff"), ("k/t", b""), ("l", b"v")):
            self.varve("put", key, given=value)

        escaped = self.varve_text("ls", "--values", "--prefix", "k/")
        with_nul = self.varve_text("ls", "-v0", "k/a")
        items = parse_json_lines(self.varve("ls", "-v", "--json", "k/"))

        self.assertEqual(escaped, "k/a\tcaf\u00e9\\x09au\\x0alait\nk/d/1\t\\xff\nk/t\t\n")
        self.assertEqual(with_nul, "k/a\0" + text + "\0")
        self.assertEqual(
            [(item["value"], item["encoding"], item["size"]) for item in items],
            [
                (text, "utf8", len(text.encode())),
                (harness.b64(b"\xff"), "base64", 1),
                ("", "utf8", 0),
            ],
        )

    def test_long_listing_has_the_size_revision_and_times_of_each_key(self):
        start_of_2100 = 4102444800
        self.varve("put", "k/a", "five!")  # revision 1
        self.varve("put", "k/d/1", "v")
        self.varve(
            "batch",
            given=json_lines(
                {
                    "key": "k/t",
                    "value": "",  # revision 3
                    "modified_at_ms": DAY_S * 1000 + 999,
                    "expires_at": start_of_2100,
                }
            ),
        )
        put_at_ms = self.varve_json("get", "--json", "k/a")["modified_at_ms"]

        rows = [line.split() for line in self.varve_text("ls", "-l", "--dirs", "k/").splitlines()]

        self.assertEqual(put_at_ms, harness.RECENT_MS)
        put_at = time.strftime("%FT%TZ", time.gmtime(put_at_ms // 1000))
        # The columns are size, revision, modification time, expiry, and the key or the folder.
        self.assertEqual(
            rows,
            [
                ["5", "1", put_at, "-", "k/a"],
                ["-", "-", "-", "-", "k/d/"],
                ["0", "3", "1970-01-02T00:00:00Z", "2100-01-01T00:00:00Z", "k/t"],
            ],
        )

    def test_long_listing_takes_the_first_second_of_1970_for_a_time_and_not_for_none(self):
        self.varve("batch", given=b'{"key":"k","value":"","modified_at_ms":1}')

        _size, _revision, *rest = self.varve_text("ls", "-l").split()

        self.assertEqual(rest, ["1970-01-01T00:00:00Z", "-", "k"])

    def test_a_prefix_may_be_an_option_but_not_an_operand_too(self):
        self.varve("shell", given=b"put k/1 v\nput k/2 v\nput other v\n")

        self.assertEqual(self.varve("count", "--prefix", "k/"), b"2\n")
        self.varve("ls", "--prefix", "k/", "other", code=VarveExit.USAGE)

    def test_a_key_that_is_meant_as_a_folder_or_a_pattern_gets_a_hint(self):
        for key in ("f/1", "g/", "g/1", "star*"):
            self.varve("put", key, "v")

        self.assertIn("del --prefix", self.varve_stderr("del", "f/"))
        for command in (["del"], ["del", "-y", "--prefix"], ["ls"], ["count"]):
            self.assertIn("not a wildcard", self.varve_stderr(*command, "f/*"))

        # There is no hint if a key has that very name, or if the folder has no keys.
        self.assertEqual(self.varve_stderr("ls", "star*"), "")
        self.assertEqual(self.varve_stderr("del", "g/", "star*", "none", "none/"), "")
        self.assertEqual(self.varve("ls"), b"f/1\ng/1\n")

    def test_top_shows_the_free_space_only_for_a_server(self):
        self.varve("put", "k", "v")
        is_server = self.url.startswith("http")

        self.assertEqual(b"MiB free" in self.varve("top"), is_server)

    def test_get_names_an_absent_key(self):
        self.varve("put", "k", "v")

        for options in ([], ["--json"]):
            message = self.varve_stderr("get", "none", *options, code=VarveExit.NO_SUCH_KEY)

            self.assertEqual(message, "varve: none: there is no such key\n")

    def test_a_failed_condition_says_what_the_store_has_instead(self):
        self.varve("put", "k", "v")  # revision 1
        checks = json_lines(
            {"op": "check", "key": "k", "revision": 1},
            {"op": "check", "key": "k", "revision": 7},
            {"op": "check", "key": "none", "revision": 1},
        )
        failed = VarveExit.CONDITION_FAILED

        of_put = self.varve_stderr("put", "k", "v", "--if-absent", code=failed)
        of_del = self.varve_stderr("del", "none", "--if-revision", "1", code=failed)
        *of_checks, _summary = self.varve_stderr("batch", given=checks, code=failed).splitlines()

        self.assertEqual(
            of_put, "varve: k: nothing was written: the key exists, and its revision is 1\n"
        )
        self.assertIn("no such key", of_del)
        self.assertEqual(
            of_checks,
            [
                "varve: k: operation 2 expects revision 7, but it is 1",
                "varve: none: operation 3 expects revision 1, but it is 0 (no such key)",
            ],
        )


class Server(Directory):
    """The same tests, each with a new server."""

    def setUp(self):
        super().setUp()
        self.url = start_daemon(self, "--sync=false").url


class Put(harness.Case):
    def test_a_put_with_a_member_of_a_get_response_is_told_what_to_use_instead(self):
        for name, hint in (
            ("expires_at", '"ttl"'),
            ("expires_at_ms", '"ttl_ms"'),
            ("modified_at_ms", "batch"),
            ("revision", "If-Match"),
            ("key", "URL"),
            ("colour", 'the data belongs in "value"'),
        ):  # any other member
            response = self.daemon.request("PUT", "/kv/k", {"value": "", name: 4000000000})

            self.assertEqual(response.status, 400, name)
            self.assertIn(hint, response.json()["detail"])


class Suggestions(FolderCase):
    def usage_error_of(self, *args):
        return self.varve_stderr(*args, code=VarveExit.USAGE)

    def test_a_vague_resemblance_never_suggests_a_command_that_changes_data(self):
        for word in "tel", "dec", "dir", "cat", "out", "match", "report", "decr":
            self.assertNotRegex(self.usage_error_of(word, "k"), "mean (del|put|batch|import|incr)")

    def test_a_clear_misspelling_of_a_command_that_changes_data_is_corrected(self):
        for word, command in ("dell", "del"), ("improt", "import"):
            self.assertIn("did you mean %s?" % command, self.usage_error_of(word))

    def test_a_vague_resemblance_never_suggests_an_option_that_deletes_more(self):
        for option in "--ask", "--test":  # two edits from --all and --yes
            self.assertNotIn("did you mean", self.usage_error_of("del", "--prefix=k", option))

    def test_a_command_of_another_store_is_not_taken_for_a_misspelling(self):
        for word in "expire", "flushdb", "unlock", "save":  # each is two edits from a command
            self.assertNotIn("did you mean", self.usage_error_of(word))

    def test_an_unknown_command_gets_the_list_of_commands(self):
        self.assertRegex(self.usage_error_of("scan"), "for these commands: get, .* ls, ")

    def test_an_option_of_another_command_gets_the_list_of_this_ones_options(self):
        self.assertRegex(
            self.usage_error_of("rm", "-r", "user/"),
            r"--reverse \(-r\) does not apply here; this command takes .*--prefix",
        )


class Others(FolderCase):
    def test_ttl_goes_by_the_clock_of_the_server(self):
        self.url = start_daemon(self).url
        self.varve("put", "k", "v", "--ttl=1h")
        switches = fault_switches(self.dir)
        switches.set("clock_set", DAY_S)  # the client's clock is a day ahead

        left = int(self.varve("ttl", "k", env=switches.env()))

        self.assertIn(left, ALMOST_AN_HOUR)

    def test_a_duration_may_combine_weeks_days_hours_and_minutes(self):
        settings = self.output_of("varved", "--print-config", "--changes-keep=1w1d1h30m")

        self.assertIn(b"changes_keep = %dm\n" % ((7 + 1) * 24 * 60 + 60 + 30), settings)

    def test_put_refuses_an_endless_file(self):
        message = self.varve_stderr("put", "k", "--file", "/dev/zero", code=VarveExit.REFUSED)

        self.assertIn("too large", message)

    def test_a_value_that_is_too_large_is_refused_with_its_size_and_the_limit(self):
        self.url = start_daemon(self, "--max-value-bytes=1K").url

        message = self.varve_stderr("put", "k", given=bytes(2000), code=VarveExit.REFUSED)

        self.assertIn("2000 bytes; the limit is 1024", message)

    def test_https_to_a_plain_port_suggests_http(self):
        self.url = start_daemon(self).url.replace("http", "https")

        self.assertIn("an http:// port", self.varve_stderr("count", code=VarveExit.UNREACHABLE))

    def start_on_terminal(self, *args):
        """Returns the process id, the terminal, and the first output."""
        child, terminal = start_on_terminal([varve_path(), "--url", self.url, *args], cwd=self.dir)
        self.addCleanup(os.close, terminal)
        return child, terminal, os.read(terminal, 65536)

    def test_long_listing_has_a_heading_on_a_terminal(self):
        self.varve("put", "k", "v")

        child, _, shown = self.start_on_terminal("ls", "-l")
        wait_for_exit_status(child)

        self.assertRegex(shown, rb"\A +SIZE +REVISION +MODIFIED +EXPIRES +KEY")

    def test_top_exits_at_q_and_restores_the_modes_of_the_terminal(self):
        self.varve("put", "k", "v")
        ls, untouched_terminal, _ = self.start_on_terminal("ls")
        wait_for_exit_status(ls)
        top, terminal, _ = self.start_on_terminal("top")

        os.write(terminal, b"q")

        self.assertEqual(wait_for_exit_status(top), VarveExit.OK)
        self.assertEqual(termios.tcgetattr(terminal), termios.tcgetattr(untouched_terminal))


class Token(FolderCase):
    TOKEN = TOKENS["both"][1]  # it may read and write

    def start_server_that_needs_the_token(self):
        write_private(self.dir + "/tokens", token_lines(TOKENS))
        self.url = start_daemon(self, "--token-file", self.dir + "/tokens", "--sync=false").url

    def test_a_missing_or_empty_token_is_explained(self):
        self.start_server_that_needs_the_token()

        missing = self.varve_stderr("count", code=VarveExit.REFUSED)
        empty = self.varve_stderr(
            "--token-file", "/dev/stdin", "count", given=b"", code=VarveExit.USAGE
        )

        self.assertIn("VARVE_CLIENT_TOKEN", missing)
        self.assertIn("empty", empty)

    def test_the_token_may_come_from_a_pipe_or_a_variable(self):
        self.start_server_that_needs_the_token()

        # The first line of the input is the token, and the rest is left for the value.
        self.varve(
            "--token-file", "/dev/stdin", "put", "k", given=(self.TOKEN + "\nvalue").encode()
        )
        # Two connections share the token, although a pipe can be read only once. One of the random
        # operations may be a flush, so this token also has the scope admin.
        self.output_of(
            "varve-tool",
            "stress",
            "--operations=4",
            "--threads=2",
            self.url,
            env={"VARVE_CLIENT_TOKEN_FILE": "/dev/stdin"},
            given=TOKENS["root"][1].encode(),
        )

        self.assertEqual(self.varve("get", "k", env={"VARVE_CLIENT_TOKEN": self.TOKEN}), b"value")

    def test_a_token_file_that_all_can_read_gets_a_warning_unless_it_is_read_only(self):
        """A read-only file is usually mounted into a container, where chmod is no help."""
        self.start_server_that_needs_the_token()
        write_private(self.dir + "/token", self.TOKEN)

        for mode, warns in ((0o600, False), (0o444, False), (0o644, True)):
            os.chmod(self.dir + "/token", mode)
            messages = self.varve_stderr(
                "--token-file", "token", "count", env={"VARVE_CLIENT_TOKEN": "ignored-for-the-file"}
            )

            self.assertEqual("chmod" in messages, warns, oct(mode))

    def test_a_secret_in_the_wrong_place_is_refused_and_not_repeated(self):
        """Messages end up in logs. These are the places where other clients take a password."""
        self.url = UNREACHABLE_URL
        urls = (
            "http://u:SECRET@localhost",
            "redis://:SECRET@localhost",
            "u:SECRET@localhost",
            "u:SECRET@localhost/",
            "localhost:1?token=SECRET",
        )

        for args in (
            ["--token", "SECRET"],
            ["--token=SECRET"],
            ["--token-file", "SECRET"],
            ["-a", "SECRET"],
            ["-pSECRET"],
            *(["--url", url] for url in urls),
        ):
            self.assertNotIn("SECRET", self.varve_stderr(*args, "count", code=VarveExit.USAGE))
        for env in ({"VARVE_CLIENT_TOKEN_FILE": "SECRET"}, {"VARVE_CLIENT_TOKEN": "a SECRET"}):
            self.assertNotIn("SECRET", self.varve_stderr("count", env=env, code=VarveExit.USAGE))


class Tool(FolderCase):
    def varve_tool(self, *args, **more):
        return self.output_of("varve-tool", *args, **more)

    def make_store_and_backup(self):
        """Creates ./data and ./backup."""
        self.varve("shell", given=b"put k v\nflush\nput k w\nbackup create ./backup\n")

    def test_help_is_a_command_and_an_option_in_any_place(self):
        for args in (["help", "restore"], ["restore", "-h"], ["restore", "backup", "--help"]):
            self.assertIn(b"usage: varve-tool restore", self.varve_tool(*args))
        self.assertEqual(self.varve_tool("help"), self.varve_tool("--help"))

    def test_dump_tells_the_kind_of_a_file_by_its_name(self):
        self.make_store_and_backup()
        # A backup has no WAL segment if a flush was faster. A killed server always leaves one.
        killed = start_daemon(self)
        self.assertEqual(killed.request("PUT", "/raw/k", b"v").status, 200)
        killed.kill()

        for kind, pattern in (
            ("sst", self.dir + "/backup/*.sst"),
            ("wal", killed.data_dir + "/*.wal"),
            ("manifest", self.dir + "/backup/manifest-*"),
        ):
            path = min(glob.glob(pattern))
            self.assertEqual(self.varve_tool("dump", path), self.varve_tool("dump", kind, path))

        self.varve_tool("dump", "backup/CURRENT", code=ToolExit.USAGE)  # it is none of these

    def test_drill_removes_its_temporary_store_whether_or_not_it_succeeds(self):
        self.make_store_and_backup()

        for backup, code in (("backup", ToolExit.OK), ("absent", ToolExit.OTHER_FAILURE)):
            self.varve_tool("drill", backup, env={"TMPDIR": self.dir}, code=code)

            self.assertCountEqual(os.listdir(self.dir), ["backup", "data"])

    def test_a_store_that_a_server_has_open_gets_the_advice_to_use_varve_backup(self):
        store = start_daemon(self).data_dir

        for args in (["verify", store], ["backup", store, "copy"]):
            self.assertIn(b"run varve backup", self.run_program("varve-tool", *args).stderr)
