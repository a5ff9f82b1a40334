"""Users' text stays text: a key never becomes another line, and a path never becomes a command."""

import os
import pathlib
import re
import subprocess

import pytest

import harness
from cli_case import FolderCase, json_lines, parse_json_lines, program_path, run_on_terminal
from exit_status import ToolExit, VarveExit
from programs import TIMEOUT_S

pytestmark = pytest.mark.quick

LINE_BREAKS = [character.encode() for character in "\n\r\v\f\x1c\x1d\x1e\x85\u2028\u2029"]
ODD_NAMES = ["shop; touch ran; old", "it's $(touch ran) `touch ran`", 'a "b" *', "-caf\u00e9", "~"]


class Case(FolderCase):
    def put_keys(self, *keys, value=b"v"):
        items = [{"key64": harness.url64(key), "value": harness.b64(value)} for key in keys]
        self.varve("import", given=json_lines(*items, {"count": len(items)}))

    def paste(self, command):
        """Runs the command in sh, where `varve` works on self.url. Returns its output."""
        path = os.path.dirname(program_path("varve")) + ":" + os.environ["PATH"]
        return subprocess.run(
            command,
            shell=True,
            cwd=self.dir,
            env=harness.clean_env({"PATH": path, "VARVE_URL": self.url}),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            timeout=TIMEOUT_S,
            check=True,
        ).stdout


class Listings(Case):
    def test_cleanup_loop_deletes_only_listed_keys(self):
        """The bystanders are what the listed keys would become if they were split or escaped, or
        lost their NUL. They lie outside the listed range."""
        bystanders = [b"tmp/a\\x0auser/1", b"tmp/a\\x09b", b"tmp/ab", b"tmp/a", b"user/1"]
        unlistable = [b"tmp/a\nuser/1", b"tmp/a\0user/1", b"tmp/a\0b", b"tmp/a\tb"]
        # Only one process can open the directory, so the listing must end before the first del.
        listing = "varve ls --after tmp/a --end tmp/aA >listed"
        delete_each = 'while IFS= read -r key; do varve del -- "$key"; done'

        for pipeline in (
            f"{listing}; cat listed | {delete_each}",
            f"{listing} -v; cut -f 1 listed | {delete_each}",
            f"{listing} -0; xargs -0 varve del -- <listed",
        ):
            with self.subTest(pipeline):
                self.put_keys(*bystanders, *unlistable, b"tmp/a1")

                self.paste(pipeline)

                left = {item["key"].encode() for item in self.exported_items() if "key" in item}
                self.assertLessEqual(set(bystanders), left)
                self.assertNotIn(b"tmp/a1", left)

    def test_ls_reports_key_with_line_break_and_continues(self):
        self.put_keys(b"a", *(b"b" + line_break for line_break in LINE_BREAKS), b"c")

        for options in [], ["-l"], ["-v"], ["--dirs"]:
            done = self.varve_result("ls", *options, code=VarveExit.OTHER_FAILURE)

            self.assertEqual(len(done.stdout.decode().splitlines()), 2, options)
            self.assertEqual(len(done.stderr.decode().splitlines()), len(LINE_BREAKS), options)
            self.assertIn(b"b\\x0a: not listed", done.stderr)

    def test_ls_prints_other_keys_exactly(self):
        key = b"a\\x0a \x1b\xff"
        self.put_keys(key)

        self.assertEqual(self.varve("ls"), key + b"\n")
        self.assertEqual(self.varve("ls", "-v"), key + b"\tv\n")

    def test_null_json_and_terminal_list_key_with_line_feed(self):
        self.put_keys(b"a\nb")

        shown, status = run_on_terminal([program_path("varve"), "--url", self.dir + "/data", "ls"])

        self.assertEqual((shown, status), (b"a\\x0ab\r\n", VarveExit.OK))
        self.assertEqual(self.varve("ls", "-0"), b"a\nb\0")
        self.assertEqual(parse_json_lines(self.varve("ls", "--json"))[0]["key"], "a\nb")

    def test_value_with_nul_cannot_pose_as_key(self):
        self.put_keys(b"tmp/a", value=b"x\0user/1")

        self.assertEqual(self.varve("ls", "-v0", code=VarveExit.OTHER_FAILURE), b"")
        self.assertEqual(self.varve("ls", "-0"), b"tmp/a\0")

    def test_du_reports_folder_with_line_feed(self):
        self.put_keys(b"a\n1 1  user/x", b"b/x")

        rows = self.varve_text("du", code=VarveExit.OTHER_FAILURE).splitlines()

        self.assertEqual([row.split()[-1] for row in rows], ["b/", "(all)"])

    def test_dump_lists_exact_keys_and_reports_line_feed(self):
        self.put_keys(b"a\nb", b"a\\x0ab", b"c\xff")
        self.varve("flush")
        (table,) = pathlib.Path(self.dir, "data").glob("*.sst")

        done = self.run_program("varve-tool", "dump", "--keys", str(table))

        self.assertEqual(
            (done.stdout, done.returncode), (b"a\\x0ab\nc\xff\n", ToolExit.OTHER_FAILURE)
        )
        self.assertIn(b"a\\x0ab: not listed", done.stderr)

    def test_path_of_new_backup_stays_on_one_line(self):
        self.put_keys(b"k")

        self.assertEqual(self.varve("backup", "create", "./a\nb").count(b"\n"), 1)


class Advice(Case):
    def advice(self, *args, after):
        """Returns the end of the message with which varve rejects the arguments."""
        message = self.varve_stderr(*args, code=VarveExit.USAGE)
        return re.search(re.escape(after) + "(.*)", message)[1]

    def test_advice_to_import_a_store_works_as_pasted(self):
        for name in ODD_NAMES:
            self.varve("put", "k", name.strip("-"), url="./" + name)

            self.paste(self.advice("import", "--", name, after="run: "))

            self.assertEqual(self.varve_text("get", "k"), name.strip("-"))
        self.assertNotIn("ran", os.listdir(self.dir))

    def test_advice_to_import_a_backup_works_as_pasted(self):
        name = ODD_NAMES[0]
        self.varve("put", "k", "v", url="./source")
        self.varve("backup", "create", name, url="./source")

        self.paste(self.advice("import", name, after="run: "))

        self.assertEqual(self.varve("get", "k"), b"v")

    def test_advice_to_export_to_a_file_works_as_pasted(self):
        self.put_keys(b"k")
        name = "my keys; touch ran.json"

        self.paste(self.advice("export", name, after="use: "))

        self.assertEqual(sorted(os.listdir(self.dir)), ["data", name])

    def test_advice_for_an_at_sign_works_as_pasted(self):
        name = ODD_NAMES[1]
        pathlib.Path(self.dir, name).write_text("content")

        advice = self.advice("put", "k", "@" + name, after="use ")
        option, command = advice.split("; to store this text, use: ")

        self.assertEqual(self.paste(f"varve put k {option} && varve get k"), b"content")
        self.assertEqual(self.paste(f"varve {command} && varve get KEY").decode(), "@" + name)

    def test_advice_omits_path_that_the_message_would_alter(self):
        """Messages escape some characters and truncate long text, which would give another path."""
        for name in "a\\b", "a\nb", "a\x1bb", "'" * 100:
            self.varve("put", "k", "v", url="./" + name)

            advice = self.advice("import", name, after="run: ")

            self.assertEqual(advice, "varve --url DIR export | varve import")
