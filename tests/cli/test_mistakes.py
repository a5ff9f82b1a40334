"""Mistakes with the programs, and traps that others set for them, must do no harm in silence."""

import concurrent.futures
import glob
import itertools
import json
import os
import pathlib
import re
import shlex
import shutil
import signal
import subprocess
import tempfile
import time

import pytest

import harness
from cli_case import (
    CTRL_C,
    HOUR_S,
    UNREACHABLE_URL,
    FolderCase,
    json_lines,
    parse_json_lines,
    program_path,
    read_tree,
    start_daemon,
    start_on_terminal,
    wait_for_exit_status,
)
from constants import KIB
from exit_status import VarveExit
from nemesis import ALWAYS, Switches
from programs import TIMEOUT_S, varve_path
from tokens import write_private

ROOT, USER = 0, 4711  # user ids
EXPIRES_AT = int(time.time()) + 1000000  # long after the tests


class EmptyArguments(FolderCase):
    """An empty argument usually comes from a shell variable that is not set. The tests take the
    options and commands from the help texts, so that a new one cannot be forgotten."""

    def options_with_a_value(self, *command):
        text = self.output_of(*command, "--help").decode()
        return re.findall(r"(?m)^  (?:-., )?(--[a-z0-9-]+)(?:=| \S)", text)

    def commands_of(self, *parent):
        """The commands of a program, or the subcommands of a command."""
        text = self.output_of(*parent, "--help").decode()
        return re.findall(r"(?m)^  (?:%s )?([a-z][a-z-]+)\s" % " ".join(parent), text)

    def all_options_with_a_value(self):
        """Yields (command, option) for all programs and their commands."""
        commands = [["varved"], ["varve-bench"], ["varve"]]
        commands += [
            [program, name]
            for program in ("varve", "varve-tool")
            for name in self.commands_of(program)
            if name != "serve"
        ]
        for parent in (
            ["varve", "backup"],
            ["varve", "token"],
            ["varve", "cluster"],
            ["varve-tool", "cluster"],
        ):
            commands += [[*parent, name] for name in self.commands_of(*parent)]
        for command in commands:
            if command == ["varve", "token", "create"]:  # it checks --prefix after these
                command += ["name", "--scopes=read"]
            for option in self.options_with_a_value(*command):
                if option == "--prefix":  # even if it is accepted, no real server may be asked
                    command = [*command, "--url", UNREACHABLE_URL]
                yield command, option

    def test_every_option_refuses_an_empty_or_missing_value(self):
        options = list(self.all_options_with_a_value())
        self.assertGreater(len(options), 90, "the options are no longer found in the help texts")

        for number, (command, option) in enumerate(options, 1):
            mistakes = [[option, ""], [option + "="], [option, "--no-sync"], [option]]
            if command == ["varved"] and option != "--data-dir":
                mistakes = [[option + "="]]  # the setting may be a switch, which needs no value
            if harness.BUDGET == "small":  # each option gets only one of them, in turn
                mistakes = [mistakes[number % len(mistakes)]]
            for mistake in mistakes:
                self.assert_usage_error(*command, *mistake, says=option)

        self.assertEqual(os.listdir(self.dir), [])

    def test_every_environment_variable_refuses_an_empty_value(self):
        for option in self.options_with_a_value("varved"):
            name = "VARVE_" + option.removeprefix("--").upper().replace("-", "_")
            self.assert_usage_error("varved", "--check-config", env={name: ""}, says=name)
        for name in ("VARVE_URL", "VARVE_CACERT", "VARVE_CLIENT_TOKEN_FILE", "VARVE_CLIENT_TOKEN"):
            self.assert_usage_error("varve", "count", env={name: ""}, says=name)

    def test_a_url_with_an_empty_host_is_refused(self):
        for url in ("http://", "https:///", "http://:7070"):
            self.assert_usage_error(
                "varve", "count", env={"VARVE_URL": url}, says="host is missing"
            )

    def test_every_command_refuses_an_empty_operand_and_creates_nothing(self):
        for command in self.commands_of("varve"):
            self.assert_usage_error("varve", "--url", "./new", command, "")
        for command in self.commands_of("varve-tool"):
            for operands in ([""], ["./new", ""], ["", "./new"]):
                self.assert_usage_error("varve-tool", command, *operands, says="empty")

        self.assertEqual(os.listdir(self.dir), [])

    def test_all_keys_are_deleted_only_by_all_with_yes(self):
        self.varve("put", "a", "")

        self.assert_usage_error(
            "varve", "--url", self.url, "del", "--prefix", "", "--yes", says="--all"
        )
        for args in (
            ["--yes"],
            ["--all"],
            ["--all", "--yes=false"],
            ["--all", "-y", "a"],
            ["--all", "-y", "--prefix", "b"],
            ["--key64", "-y", "--prefix", "=="],
        ):  # an empty prefix in base64
            self.varve("del", *args, code=VarveExit.USAGE)
        self.assertEqual(self.varve("count"), b"1\n")

        self.varve("del", "--all", "--yes")
        self.assertEqual(self.varve("count"), b"0\n")

    def test_durations_need_their_unit(self):
        for command in (
            ["varve", "put", "k", "v", "--ttl", "10"],
            ["varve-tool", "stress", "--kill-every", "10", "./new"],
            ["varve-bench", "--duration=10"],
        ):
            self.assert_usage_error(*command, says="needs a unit")


@pytest.mark.quick
class Places(FolderCase):
    """What --url names."""

    def test_an_address_without_its_scheme_does_not_become_a_store(self):
        os.mkdir(self.dir + "/localhost")  # not even if a folder has that name

        for address in ("db.example", "localhost", "db:7070", "db:7070/", "http:/db"):
            for command in (
                ["varve", "--url", address, "put", "k", "v"],
                ["varve-tool", "stress", "--operations=1", address],
            ):
                done = self.run_program(*command)
                self.assertNotEqual(done.returncode, VarveExit.OK, command)
                self.assertIn(b"must begin with http://", done.stderr + done.stdout)

        self.assertEqual(glob.glob(self.dir + "/**/*", recursive=True), [self.dir + "/localhost"])

    def test_only_writes_create_a_store(self):
        for args, given in (
            (["count"], b""),
            (["del", "k"], b""),
            (["shell"], b"ls\nget k\n"),
            (["import", "--dry-run"], b'{"count":0}\n'),
            (["compact"], b""),
        ):
            self.run_varve("./data", *args, given=given)
            self.assertEqual(os.listdir(self.dir), [], args)

        self.varve("shell", given=b"put k v\nget k\n", url="./data")

        # Once the store exists, its path needs no slash.
        self.assertEqual(self.varve("get", "k", url="data"), b"v")

    def test_a_url_that_could_have_no_effect_is_refused_instead_of_ignored(self):
        self.varve("serve", "--check-config", url="./data", code=VarveExit.USAGE)
        self.varve("shell", given=b"put --url ./other k v\n", code=VarveExit.USAGE)

    def test_an_option_of_the_shell_applies_to_its_commands(self):
        self.varve("--key64", "shell", given=b"put %s v\n" % harness.url64(b"a").encode())

        self.assertEqual(self.varve("ls"), b"a\n")

    def health_through_a_dead_proxy(self, url, *options, code, insecure_variable="false"):
        """Returns the message. The proxy keeps each request away from the real network."""
        write_private(self.dir + "/token", "secret\n")
        env = {
            "http_proxy": UNREACHABLE_URL,
            "https_proxy": UNREACHABLE_URL,
            "VARVE_CLIENT_INSECURE": insecure_variable,
        }
        return self.varve_stderr(*options, "health", url=url, env=env, code=code)

    def test_a_token_is_not_sent_to_another_machine_over_plain_http(self):
        for url in ("http://db.example", "https://db.example,http://db.example"):
            message = self.health_through_a_dead_proxy(
                url, "--token-file=token", code=VarveExit.USAGE
            )

            self.assertIn("unencrypted", message)

    def test_an_address_is_accepted_if_no_token_is_exposed_or_the_user_allows_it(self):
        """UNREACHABLE shows that varve has accepted the address, and has tried to connect."""
        token = "--token-file=token"
        for url, options, variable in (
            ("http://db.example", [token, "--insecure"], "false"),
            ("http://db.example", [token], "true"),
            ("http://db.example", [token], "True"),
            ("http://db.example", [], "FALSE"),
            ("http://db.example", [], "false"),
            ("https://db.example", [token], "false"),
            ("http://localhost:1", [token], "false"),
        ):
            message = self.health_through_a_dead_proxy(
                url, *options, insecure_variable=variable, code=VarveExit.UNREACHABLE
            )

            self.assertNotIn("unencrypted", message, (url, options))


class Shell(FolderCase):
    def test_a_script_exits_with_the_status_of_its_first_failure(self):
        for script, code in (
            (b"GET none\nquit\n", VarveExit.OK),  # in capitals, it prints (nil)
            (b"get none\nput b 2\n", VarveExit.NO_SUCH_KEY),
            (b"putt\nput b 2\nquit\n", VarveExit.USAGE),
            (b"put 'b\n\n", VarveExit.USAGE),
            (b"put a 2 --if-absent\nget none\nexit\n", VarveExit.CONDITION_FAILED),
            (b"del a\0b\n", VarveExit.USAGE),
        ):
            self.varve("shell", given=b"put a 1\n" + script, code=code)

    def start_shell_on_terminal(self):
        """Returns its process id, and a function that types and then waits for some output."""
        env = {"TERM": "dumb", "HOME": self.dir, "LSAN_OPTIONS": "detect_leaks=0"}  # libedit leaks
        shell, terminal = start_on_terminal([varve_path(), "--url", self.url, "shell"], env)
        self.addCleanup(os.close, terminal)

        def is_asleep():
            return pathlib.Path("/proc/%d/stat" % shell).read_text("ascii").split()[2] == "S"

        def type_text(typed, then_expect):
            harness.until(is_asleep)
            os.write(terminal, typed)
            shown = b""
            while then_expect not in shown:
                shown += os.read(terminal, 65536)
            return shown

        type_text(b"", then_expect=b"varve> ")
        return shell, type_text

    def test_completion_lists_key_with_line_feed_on_one_line(self):
        self.url = self.dir + "/data"  # the shell runs in another directory
        self.varve("put", "k/a\nb", "v")
        self.varve("put", "k/c", "v")
        shell, type_text = self.start_shell_on_terminal()

        shown = type_text(b"get k/\t", then_expect=b"k/c")
        os.kill(shell, signal.SIGKILL)
        wait_for_exit_status(shell)

        self.assertIn(b"k/a\\x0ab", shown)

    def test_ctrl_c_cancels_the_line_or_the_command_but_not_the_shell(self):
        self.url, prompt = start_daemon(self).url, b"varve> "
        shell, type_text = self.start_shell_on_terminal()

        type_text(b"put lost 1", then_expect=b"lost 1")  # a line that is not finished
        type_text(CTRL_C, then_expect=prompt)
        type_text(b"top\n", then_expect=b"level")  # a command that runs until it is stopped
        type_text(CTRL_C, then_expect=prompt)
        type_text(b"put lost\n", then_expect=b"Ctrl-D")  # a command that waits for its value
        type_text(CTRL_C, then_expect=prompt)
        type_text(b"put after 1\n", then_expect=prompt)
        type_text(b"quit\n", then_expect=b"quit")

        self.assertEqual(wait_for_exit_status(shell), VarveExit.OK)
        self.assertEqual(self.varve("ls"), b"after\n")
        self.assertIn("top", pathlib.Path(self.dir, ".varve_history").read_text("utf-8"))


def export_of(items):
    """The text of an export with these (key, value), which all expire at EXPIRES_AT."""
    lines = [
        {"key": key, "value": harness.b64(value), "expires_at": EXPIRES_AT} for key, value in items
    ]
    return json_lines(*lines, {"count": len(lines)})


@pytest.mark.quick
class SmallRequests(FolderCase):
    """The server takes bodies of at most 4 KiB."""

    # Many requests' worth. The value of k/large fits into a request only without base64.
    VALUES = {**{"k/%03d" % number: bytes(100) for number in range(300)}, "k/large": bytes(4000)}

    def setUp(self):
        super().setUp()
        self.url = start_daemon(self, "--max-body-bytes=4K", "--sync=false").url

    def test_import_if_absent_counts_rightly_across_many_small_requests(self):
        export, total = export_of(self.VALUES.items()), len(self.VALUES)
        self.varve("put", "k/150", "old")  # one key of the export exists already

        first = self.varve_stderr("import", "--if-absent", given=export)
        second = self.varve_stderr("import", "--if-absent", given=export)

        self.assertIn("%d keys written, 1 existing" % (total - 1), first)
        self.assertIn("0 keys written, %d existing" % total, second)
        self.assertEqual(self.varve("get", "k/150"), b"old")

    def test_import_and_del_handle_more_keys_than_fit_into_a_request(self):
        self.varve("put", "k/150", "to be overwritten")

        self.varve("import", given=export_of(self.VALUES.items()))

        self.assertEqual(self.stored_values(), self.VALUES)
        sent_alone = self.exported_items("k/large")[0]  # its expiry has become a time to live
        self.assertAlmostEqual(sent_alone["expires_at"], EXPIRES_AT, delta=TIMEOUT_S)

        self.varve("del", "--prefix", "k/", "--yes")
        self.assertEqual(self.varve("count"), b"0\n")

    def test_import_names_a_key_whose_value_exceeds_any_request(self):
        export = export_of([("huge", bytes(5000))])  # the server takes 4 KiB

        self.assertIn("huge", self.varve_stderr("import", given=export, code=VarveExit.REFUSED))


@pytest.mark.quick
class PutAsInOtherPrograms(FolderCase):
    def test_a_dash_or_an_at_sign_with_a_file_is_stored_only_after_two_dashes(self):
        pathlib.Path(self.dir, "app.yaml").touch()

        for value, advice in ("-", "omit the -"), ("@app.yaml", "--file app.yaml"):
            self.varve("put", "k", "@old")  # there is no file of this name

            self.assertIn(advice, self.varve_stderr("put", "k", value, code=VarveExit.USAGE))
            self.assertEqual(self.varve_text("get", "k"), "@old")

            self.varve("put", "k", "--", value)
            self.assertEqual(self.varve_text("get", "k"), value)

    def test_a_key_with_an_equals_sign_needs_a_value(self):
        message = self.varve_stderr("put", "k=v", code=VarveExit.USAGE)
        self.varve("put", "year=2026", given=b"input")
        self.varve("put", "year=2027", "")

        self.assertIn("put KEY VALUE", message)
        self.assertEqual(self.stored_values(), {"year=2026": b"input", "year=2027": b""})


@pytest.mark.quick
class ImportAndExport(FolderCase):
    def test_export_refuses_a_prefix_that_is_meant_as_the_name_of_its_output(self):
        self.varve("put", "a.json", "v")

        done = self.varve_result("export", "dump.json", code=VarveExit.USAGE)

        self.assertEqual(done.stdout, b"")
        self.assertIn(b"> dump.json", done.stderr)
        # A prefix is accepted if a key has it, or if it does not look like a file's name.
        self.assertIn(b'"count":1', self.varve("export", "a.json"))
        self.assertIn(b'"count":0', self.varve("export", "none/"))

    def test_export_falls_back_to_an_encoding_from_which_import_restores_each_byte(self):
        most_readable = {
            b'{"n": 123456789012345678901, "x":1.10}': "json",
            b"null": "json",
            b'"\\u0000"': "json",
            b"": "utf8",
            b"text": "utf8",
            b" 1": "utf8",
            b"[\n]": "utf8",
            b'{"a":1,"a":2}': "utf8",
            '"\u2028"'.encode(): "utf8",
            b"\xff": "base64",
            b"\0": "base64",
        }
        values = {"%02d" % number: value for number, value in enumerate(most_readable)}
        self.varve("import", given=export_of(values.items()))

        for wanted in "json", "utf8":
            export = self.varve("export", "--encoding", wanted)
            self.varve("del", "--all", "--yes")
            self.varve("import", given=export)

            self.assertEqual(
                [item["encoding"] for item in parse_json_lines(export)[:-1]],
                [name.replace("json", wanted) for name in most_readable.values()],
            )
            self.assertEqual(self.stored_values(), values)

    def test_import_takes_exports_as_editors_and_cat_leave_them(self):
        first, second = export_of([("a", b"1")]), export_of([("b", b"2")])
        byte_order_mark = b"\xef\xbb\xbf"
        text = byte_order_mark + first.replace(b"\n", b"\r\n") + b"\n" + second + b" \n"

        self.varve("import", "-", given=text)

        self.assertEqual(self.stored_values(), {"a": b"1", "b": b"2"})

    def test_import_notices_a_truncated_export_behind_a_complete_one(self):
        complete = export_of([("a", b"1")])
        item, _last_line = export_of([("b", b"2")]).splitlines(keepends=True)

        for truncated in (item[:5], item):
            self.varve("import", given=complete + truncated, code=VarveExit.OTHER_FAILURE)

    def test_the_example_in_the_help_of_import_can_be_imported(self):
        lines = re.findall(rb"(?m)^  ({.*\n)", self.varve("help", "import"))

        self.assertRegex(self.varve_stderr("import", given=b"".join(lines)), "^1 key written\n")

    def test_import_recognises_other_formats_and_says_what_to_do(self):
        for name, text, hint in (
            ("compressed", b"\x1f\x8b\x08", "gzip"),
            ("UTF-16", "{}\n".encode("utf-16"), "iconv"),
            ("indented JSON", b'{\n "key": "a"\n}\n', "--key FIELD"),
            ("an export of Consul", b'[\n{"key":"a","flags":0,"value":"MQ=="}]', "Consul"),
            ("a response of etcd", b'{"header":{"revision":1},"kvs":[]}\n', "migration.md"),
            ("an item of etcd", b'{"key":"YQ==","create_revision":2,"value":"MQ=="}\n', "etcd"),
            ("CSV", b"a,1\n", "--csv"),
        ):
            self.assertIn(hint, self.varve_stderr("import", given=text, code=VarveExit.USAGE), name)

    def test_import_refuses_lines_that_are_almost_json(self):
        for line in (
            b'{"key":"a\t","value":""}',  # a tab that is not escaped
            b'{"key":"\xff","value":""}',  # not UTF-8
            b'{"key":"a","value":"","revision":01}',  # a leading zero
            b'{"key":"a","value":""}}',
            b'{"key":"a","value":"","key":"b"}',
            b'{"key":"a","value":"",}',
            b'{"key":"a","value":"\\","encoding":"utf8"}',
        ):  # the string does not end
            self.varve("import", given=line + b'\n{"count":1}\n', code=VarveExit.USAGE)

    def test_import_decodes_the_escapes_of_json_and_each_encoding(self):
        self.varve(
            "import",
            given=b'{"key":"\\u0041","value":"\\/w=="}\n'  # base64 of 0xff
            b'{"key":"b","value":"\\n","encoding":"utf8"}\n'
            b'{"key":"c","value":"x","encoding":"json"}\n'
            b'{"count":3}\n',
        )

        self.assertEqual(self.stored_values(), {"A": b"\xff", "b": b"\n", "c": b'"x"'})

    @pytest.mark.full_only
    def test_import_honours_a_time_to_live(self):
        """The value of c fits into a request only without base64, so it is sent alone."""
        export = json_lines(
            {"key": "a", "value": "", "ttl": HOUR_S},
            {"op": "put", "key": "b", "value": "", "ttl_ms": HOUR_S * 1000},
            {"key": "c", "value": harness.b64(bytes(4000)), "ttl": HOUR_S},
            {"count": 3},
        )

        for url in ("./data", start_daemon(self, "--max-body-bytes=4K").url):
            self.varve("import", given=export, url=url)

            for key in "abc":
                expires_at = self.varve_json("get", "--json", key, url=url).get("expires_at", 0)
                self.assertAlmostEqual(expires_at, time.time() + HOUR_S, delta=600, msg=(url, key))

    def test_import_refuses_what_it_does_not_understand(self):
        for line, says in (
            (b'{"key":"a","value":"","tll":5}', 'the field "tll" is unknown'),
            (b'{"key":"a","value":"","count":0}', 'an item cannot have a "count" field'),
            (b'{"key":"a","value":"","ttl":0}', '"ttl" must be'),
            (b'{"op":"delete","key":"a","value":""}', '"value" is not a field'),
            (b'{"op":"delete","key":"a"}', "import accepts only puts"),
            (b'{"count":0,"more":true}', 'the field "more" is unknown'),
        ):
            self.assert_usage_error(
                "varve",
                "--url",
                self.url,
                "import",
                given=line + b'\n{"count":1}\n',
                says="line 1: " + says,
            )

        self.assertEqual(self.stored_values(), {})

    def test_import_skips_an_expired_item_instead_of_overwriting_a_live_key(self):
        self.varve("put", "a", "live")
        export = json_lines(
            {"key": "a", "value": "", "expires_at": 5},  # in 1970
            {"key": "b", "value": ""},
            {"count": 2},
        )

        summary = self.varve_json("import", "--json", given=export)

        self.assertEqual(
            summary,
            {
                "written": 1,
                "kept": 0,
                "expired": 1,
                "duplicates": 0,
                "complete": True,
                "dry_run": False,
                "bad": 0,
                "replaced": None,
                "revision_before": 1,
            },
        )
        self.assertEqual(self.stored_values(), {"a": b"live", "b": b""})

    def test_import_commits_its_batches_in_order_and_stops_at_a_failure(self):
        """Each batch of 5000 items (BATCH_KEYS) is filled while the one before is being sent."""
        self.url = start_daemon(self, "--sync=false", "--max-value-bytes=1K").url
        items = [("k%d" % (number % 7), b"%d" % number) for number in range(16000)]
        last_values = dict(items)  # every batch overwrites the same seven keys

        self.varve("import", given=export_of(items))
        self.assertEqual(self.stored_values(), last_values)

        # The server refuses the first batch, so no later one may empty the values.
        too_large = ("huge", bytes(2000))
        self.varve(
            "import",
            given=export_of([too_large, *((key, b"") for key, _ in items)]),
            code=VarveExit.REFUSED,
        )
        self.assertEqual(self.stored_values(), last_values)

    def test_import_reads_csv_with_a_heading_quotes_and_empty_values(self):
        self.varve("import", "--csv", given=b'key,value\r\na,1\r\n"b,""","x\n\ny"\n\nc,\nd,""')

        self.assertEqual(self.stored_values(), {"a": b"1", 'b,"': b"x\n\ny", "c": b"", "d": b""})

    def test_import_refuses_csv_with_wrong_columns_or_stray_quotes(self):
        for text in (b"a\n", b"a,1,2\n", b",1\n", b'a,"1\n', b'a,"1"2\n'):
            self.varve("import", "--csv", given=text, code=VarveExit.USAGE)

    def test_import_of_a_folder_stores_its_files_by_path_and_follows_no_link(self):
        site = pathlib.Path(self.dir, "site")
        (site / "css").mkdir(parents=True)
        files = {"index.html": b"", "css/a.css": bytes(range(256)) * 1000}
        for name, content in files.items():
            (site / name).write_bytes(content)
        (site / "link").symlink_to("/etc/passwd")

        for spelling in ("site", "site/", "./site//"):
            message = self.varve_stderr("import", spelling, "--add", "w/")

            self.assertIn("link: skipped", message)
            self.assertEqual(self.stored_values(), {"w/" + name: files[name] for name in files})

    def test_batch_refuses_an_export_that_lacks_an_item(self):
        first_item, *rest = export_of([("a", b""), ("b", b"")]).splitlines(keepends=True)

        self.varve("batch", given=b"".join(rest), code=VarveExit.USAGE)
        self.varve("batch", given=b"".join([first_item, *rest]))

    def export_to_a_reader_that_pauses(self, prefix, meanwhile):
        """Reads nothing until the server has cancelled the stream, and `meanwhile()` has run.
        Returns the exported keys, the exit status and the messages."""

        def cancelled_scans():
            scans = self.varve_json("stats", "--json")["server"]["scans"]
            return scans["idle"] + scans["slow"]

        before = cancelled_scans()
        with subprocess.Popen(
            [varve_path(), "--url", self.url, "export", prefix],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        ) as export:
            harness.until(lambda: cancelled_scans() > before)
            meanwhile()
            text, messages = export.communicate(timeout=TIMEOUT_S)
        *items, last_line = parse_json_lines(text)
        self.assertEqual(last_line["count"], len(items))
        return [item["key"] for item in items], export.returncode, messages

    @pytest.mark.full_only
    def test_export_resumes_after_its_reader_has_paused_and_reports_a_lost_snapshot(self):
        self.url = start_daemon(self, "--stream-idle=100ms", "--sync=false").url
        keys = ["k/%02d" % number for number in range(24)]  # 12 MiB, more than all buffers hold
        self.varve("import", given=export_of((key, bytes(512 * KIB)) for key in [*keys, "l"]))

        exported, status, messages = self.export_to_a_reader_that_pauses("k/", lambda: None)
        self.assertEqual((exported, status), (keys, VarveExit.OK), messages)
        self.assertNotIn(b"paused", messages)

        # If the store changes during the pause, the export is complete, but not one snapshot.
        exported, status, messages = self.export_to_a_reader_that_pauses(
            "k/", meanwhile=lambda: self.varve("put", "other", "v")
        )
        self.assertEqual((exported, status), (keys, VarveExit.OTHER_FAILURE), messages)
        self.assertIn(b"paused", messages)


@pytest.mark.quick
class LatestExpiry(FolderCase):
    END_OF_9999 = 253402300799  # in Unix seconds

    def test_batch_takes_an_expiry_up_to_the_end_of_the_year_9999(self):
        def put_with(**expiry):
            return json_lines({"key": "far", "value": "", **expiry})

        for url in (start_daemon(self).url, "./data"):
            self.varve("batch", given=put_with(expires_at=self.END_OF_9999), url=url)

            for too_late in (
                put_with(expires_at=self.END_OF_9999 + 1),
                put_with(expires_at=2**53),
                put_with(expires_at_ms=self.END_OF_9999 * 1000 + 1),
            ):
                self.assert_usage_error(
                    "varve", "--url", url, "batch", given=too_late, says="expires_at"
                )

    def test_a_later_expiry_reads_as_the_end_of_9999_so_that_it_can_be_imported(self):
        """A store that is opened without a server takes any time to live."""
        self.varve(
            "batch", given=json_lines({"key": "far", "value": "", "expires_at": self.END_OF_9999})
        )
        self.varve("put", "farther", "", "--ttl=%dms" % 2**53)
        self.varve("put", "farthest", "", "--ttl=%dms" % 2**62)

        importer = start_daemon(self)
        self.varve("import", given=self.varve("export"), url=importer.url)
        on_the_same_store = harness.Daemon()
        self.addCleanup(on_the_same_store.remove)
        on_the_same_store.data_dir = self.dir + "/data"

        for url in (importer.url, on_the_same_store.start().url):
            self.assertEqual(self.varve("ls", url=url), b"far\nfarther\nfarthest\n")
            self.assertEqual(
                [item["expires_at"] for item in self.exported_items(url=url)],
                [self.END_OF_9999] * 3,
            )
            read = self.varve_json("batch", given=b'{"op":"get","key":"farthest"}', url=url)
            self.assertEqual(read["results"][0]["expires_at"], self.END_OF_9999)


@pytest.mark.quick
class ControlCharacters(FolderCase):
    def test_varve_tool_escapes_control_characters_in_keys_values_and_paths(self):
        """Otherwise, whoever can choose a key could control the terminal of an operator."""
        controls = "[\x9b\x1b\x07\u202e]"  # CSI, ESC, the bell, and right-to-left override
        key, store = "a\x9b2J\x1b]0;x\x07\u202e", "./s\x9b\x1b"
        self.varve("shell", given=f"put '{key}' '{key}'\nflush\n".encode(), url=store)
        (table,) = glob.glob(self.dir + "/*/*.sst")
        (manifest,) = glob.glob(self.dir + "/*/manifest-*")

        reports = [["dump", "sst", table], ["dump", "manifest", manifest], ["verify", store]]
        failures = [["restore", store, store], ["dump", key, key], ["verify", "--" + key]]
        for args in (
            *reports,
            *([*report, "--json"] for report in reports),
            ["repair", store],
            ["backup", store, store + "2"],
            *failures,
        ):
            done = self.run_program("varve-tool", *args)
            self.assertNotRegex((done.stdout + done.stderr).decode(), controls, args)

        # The escapes lose nothing.
        dumped = json.loads(self.output_of("varve-tool", "dump", "sst", table, "--json"))
        self.assertEqual(dumped["key"], key)


class Root(FolderCase):
    """Root works on a store of another user, who cannot even reach it by its path."""

    def setUp(self):
        super().setUp()
        harness.require(
            os.geteuid() == ROOT and harness.succeeds(self.use_rights_of_root),
            "there is no right to become another user and to change that user's files",
        )

    def use_rights_of_root(self):
        """In a container, root may lack any of these capabilities."""
        with tempfile.NamedTemporaryFile(dir=self.dir) as file:
            os.chown(file.name, USER, USER)  # CAP_CHOWN
            os.chmod(file.name, 0o600)  # CAP_FOWNER
            os.truncate(file.name, 0)  # CAP_DAC_OVERRIDE
        subprocess.check_call(["true"], user=USER, group=USER)  # CAP_SETUID and CAP_SETGID

    def make_store(self, name, owner, value="v"):
        """Its only key is "k"."""
        self.varve("put", "k", value, url="./" + name)
        self.chown_tree(name, owner)

    def chown_tree(self, name, owner):
        subprocess.run(["chown", "-hR", "%d:%d" % (owner, owner), name], cwd=self.dir, check=True)

    def files_of_user(self):
        return [
            path
            for path in pathlib.Path(self.dir).rglob("*")
            if not path.is_symlink() and path.is_file() and path.stat().st_uid == USER
        ]

    def copy_for_user_with_links(self, original, pattern, link, target):
        """Copies a folder for USER, with links to `target` in place of the files of `pattern`."""
        copy = tempfile.mkdtemp(dir=self.dir)
        shutil.copytree(os.path.join(self.dir, original), copy, dirs_exist_ok=True)
        self.chown_tree(copy, USER)
        for path in glob.glob(copy + "/" + pattern):
            os.remove(path)
            link(target, path)
        return copy

    def run_every_program_as_root(self, store, backup):
        """Each of them may fail."""
        with subprocess.Popen(
            [
                program_path("varved"),
                "--data-dir",
                store,
                "--drain-delay=0",
                "--recovery-mode=missing-tables",
                "--listen=127.0.0.1:%d" % harness.free_port(),
            ],
            stderr=subprocess.PIPE,
        ) as daemon:
            next((line for line in daemon.stderr if b"ready" in line), None)
            daemon.terminate()
            daemon.communicate()

        restored = store + "-restored"
        os.mkdir(restored)
        self.chown_tree(restored, USER)
        self.run_program("varve-tool", "repair", "--accept-data-loss", store)
        self.run_program("varve-tool", "restore", backup, restored)
        self.run_varve(store, "put", "k", "v")

    def test_links_in_a_users_store_neither_reveal_nor_change_a_file_of_root(self):
        line, secret = b"only root may read this\n", pathlib.Path(self.dir, "secret")
        content = line * 300
        write_private(secret, content.decode())
        self.make_store("store", owner=USER)
        self.output_of("varve-tool", "backup", "store", "backup")

        for link, pattern in itertools.product(
            (os.symlink, os.link), ("CURRENT", "manifest-*", "*.sst", "*.wal", "LOCK")
        ):
            store = self.copy_for_user_with_links("store", pattern, link, target=secret)
            backup = self.copy_for_user_with_links("backup", pattern, link, target=secret)

            self.run_every_program_as_root(store, backup)

            for path in self.files_of_user():
                self.assertNotIn(b"only root may read", path.read_bytes(), (link, pattern, path))
            self.assertEqual(secret.read_bytes(), content, (link, pattern))

    def test_root_follows_a_users_link_only_to_a_folder_of_that_user(self):
        self.make_store("of-root", owner=ROOT)
        self.output_of("varve-tool", "backup", "of-root", "backup-of-root")
        self.make_store("of-user", owner=USER, value="the user's")
        os.makedirs(self.dir + "/users/new")
        for name in ("of-root", "backup-of-root", "of-user"):
            os.symlink("../" + name, self.dir + "/users/" + name)
        self.chown_tree("users", USER)

        for command in (
            ["varve-tool", "restore", "users/backup-of-root", "users/new"],
            ["varve-tool", "repair", "users/of-root"],
            ["varve", "--url", "users/of-root", "put", "k", "v"],
        ):
            self.assertIn(b"symbolic link", self.run_program(*command).stderr, command)

        self.assertEqual(self.varve("get", "k", url="users/of-user"), b"the user's")

    def test_the_files_of_a_repair_and_a_restore_by_root_belong_to_the_folders_owner(self):
        self.make_store("repaired", owner=USER, value="v")
        self.output_of("varve-tool", "backup", "repaired", "backup")
        os.remove(self.dir + "/repaired/CURRENT")
        os.mkdir(self.dir + "/restored")
        self.chown_tree("restored", USER)

        self.output_of("varve-tool", "repair", "repaired")
        self.output_of("varve-tool", "restore", "backup", "restored")

        for store in ("repaired", "restored"):
            self.assertEqual(self.varve("get", "k", url=store), b"v")
            owners = {
                (path.stat().st_uid, path.stat().st_gid)
                for path in pathlib.Path(self.dir, store).rglob("*")
            }
            self.assertEqual(owners, {(USER, USER)}, store)

    def make_backup_of_root_and_volume_of_user(self):
        self.make_store("original", owner=ROOT)
        self.output_of("varve-tool", "backup", "original", "backup")
        os.mkdir(self.dir + "/volume")
        self.chown_tree("volume", USER)

    def test_with_replace_and_no_earlier_store_root_restores_as_the_parent_folders_owner(self):
        self.make_backup_of_root_and_volume_of_user()

        for store in ("volume/plain", "volume/with-slash/", self.dir + "/volume/absolute"):
            self.output_of("varve-tool", "restore", "backup", store, "--replace")

            self.assertEqual(self.varve("get", "k", url=store), b"v")
        owners = {
            (path.stat().st_uid, path.stat().st_gid)
            for path in pathlib.Path(self.dir, "volume").rglob("*")
        }
        self.assertEqual(owners, {(USER, USER)})

    def test_a_failed_restore_by_root_leaves_no_empty_store_behind(self):
        self.make_backup_of_root_and_volume_of_user()

        done = self.run_program("varve-tool", "restore", "absent", "volume/store", "--replace")

        self.assertNotEqual(done.returncode, 0)
        self.assertEqual(os.listdir(self.dir + "/volume"), [])

    def test_root_creates_no_store_behind_a_users_link_to_a_folder_of_root(self):
        self.make_backup_of_root_and_volume_of_user()
        os.mkdir(self.dir + "/of-root")
        os.symlink("../of-root", self.dir + "/volume/link")

        done = self.run_program("varve-tool", "restore", "backup", "volume/link/store", "--replace")

        self.assertIn(b"symbolic link", done.stderr)
        self.assertEqual(os.listdir(self.dir + "/of-root"), [])

    def make_protected_store(self, name):
        """Makes a store of root in root's folder "protected", and returns that folder."""
        os.mkdir(self.dir + "/protected")
        self.make_store("protected/" + name, owner=ROOT, value="root's")
        return pathlib.Path(self.dir, "protected")

    def test_root_replaces_no_store_of_its_own_behind_a_users_link(self):
        self.make_backup_of_root_and_volume_of_user()
        protected = self.make_protected_store("store")
        os.symlink("../protected/store", self.dir + "/volume/store")
        os.symlink("../protected", self.dir + "/volume/parent")
        os.symlink("volume/store", self.dir + "/link-of-root")
        before = read_tree(protected)

        for store in ("volume/store", "volume/store/", "volume/parent/store", "link-of-root"):
            with self.subTest(store):
                done = self.run_program("varve-tool", "restore", "backup", store, "--replace")

                self.assertEqual(os.listdir(protected), ["store"])
                self.assertTrue(read_tree(protected) == before)
                self.assertIn(b"symbolic link", done.stderr)

    def test_a_link_of_root_does_not_hide_a_users_link_in_its_target(self):
        self.make_backup_of_root_and_volume_of_user()
        self.make_protected_store("store")
        os.symlink("../protected/store", self.dir + "/volume/store")
        os.symlink("volume/store", self.dir + "/link-of-root")

        done = self.run_varve("./link-of-root", "put", "k", "v")

        self.assertIn(b"symbolic link", done.stderr)

    def test_root_replaces_a_users_store_behind_links_of_root_and_of_that_user(self):
        self.make_backup_of_root_and_volume_of_user()
        self.make_store("volume/real", owner=USER, value="earlier")
        os.symlink("real", self.dir + "/volume/store")
        os.symlink(self.dir + "/volume/store", self.dir + "/link-of-root")

        self.output_of("varve-tool", "restore", "backup", "link-of-root", "--replace")

        self.assertEqual(self.varve("get", "k", url="volume/real"), b"v")
        self.assertEqual(self.varve("get", "k", url="volume/real.old-1"), b"earlier")

    def restore_while_folder_becomes_link(self, *args, folder, target):
        """Holds a restore at its first sync, which is after its checks, and meanwhile puts a link
        to `target` in the place of `folder`. Returns the CompletedProcess."""
        switches, path = Switches(self.dir), pathlib.Path(self.dir, folder)
        switches.set("sync_hangs", ALWAYS)
        with concurrent.futures.ThreadPoolExecutor() as pool:
            restore = pool.submit(
                self.run_program, "varve-tool", "restore", "backup", *args, env=switches.env()
            )
            harness.until(lambda: switches.injected_count() > 0)
            path.rename(path.with_name("moved"))
            path.symlink_to(target)
            switches.clear()
            return restore.result()

    def test_root_follows_no_link_that_takes_the_place_of_the_store_during_a_restore(self):
        self.make_backup_of_root_and_volume_of_user()
        self.make_store("volume/store", owner=USER)
        protected = self.make_protected_store("store")

        done = self.restore_while_folder_becomes_link(
            "volume/store", "--replace", folder="volume/store", target=protected / "store"
        )

        self.assertEqual(os.listdir(protected), ["store"])
        self.assertIn(b"was moved while this command", done.stderr)

    def test_root_renames_nothing_behind_a_link_that_appears_on_the_path_during_a_restore(self):
        """Without --replace, a restore ends by renaming STORE.partial to STORE."""
        self.make_backup_of_root_and_volume_of_user()
        os.mkdir(self.dir + "/volume/parent")
        protected = self.make_protected_store("store.partial")

        done = self.restore_while_folder_becomes_link(
            "volume/parent/store", folder="volume/parent", target=protected
        )

        self.assertEqual(os.listdir(protected), ["store.partial"])
        self.assertRegex(done.stderr, b"cannot be renamed: .*symbolic link")


class Package(FolderCase):
    def harmless_postrm(self):
        """The package's script, with a debconf that says yes, and an rm that prints its paths."""
        module = pathlib.Path(self.dir, "confmodule")
        module.write_text(
            "db_fset() { :; }; db_input() { :; }; db_go() { :; }\n"
            "db_get() { RET=true; }; rm() { shift; printf '%s\\n' \"$@\"; }\n",
            "ascii",
        )
        script = (harness.TOP / "config/packaging/debian/varved.postrm").read_text("utf-8")
        return script.replace("/usr/share/debconf/confmodule", shlex.quote(str(module)))

    def test_purging_the_package_from_an_image_removes_only_files_of_that_image(self):
        """With `dpkg --root`, a path without DPKG_ROOT would delete the data of the host."""
        script = self.harmless_postrm()

        removed = subprocess.check_output(
            ["/bin/sh", "-c", script, "postrm", "purge"],
            text=True,
            env={"DPKG_ROOT": "/an image", "PATH": self.dir},
        )

        self.assertIn("/an image/var/lib/private/varve\n", removed)
        top_folders = {"/".join(path.split("/")[:4]) for path in removed.splitlines()}
        self.assertEqual(
            top_folders, {"/an image/var/lib", "/an image/etc/varve", "/an image/etc/systemd"}
        )
