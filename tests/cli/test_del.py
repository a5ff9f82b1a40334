"""What `varve del` selects and what it reports, on a directory and on a server."""

import pathlib

import pytest

from cli_case import FolderCase, start_daemon
from constants import KEY_BYTES_MAX
from exit_status import VarveExit
from harness import Daemon
from stripping_proxy import stripping_proxy
from tokens import TOKENS, token_lines, use_token_file

pytestmark = pytest.mark.quick

KEYS = ["a", "log/2025", "log/2026", "log/2027", "z"]


class DelCase(FolderCase):
    def fill(self):
        """Writes KEYS, and returns the store's revision."""
        return [self.varve_json("put", key, "v", "--json") for key in KEYS][-1]["revision"]

    def keys_left(self):
        return self.varve_text("ls").split()


class OnDirectory(DelCase):
    def test_deletion_prints_revision_before_it(self):
        for selection in ["--prefix", "log/"], ["--start", "a", "--end", "b"], ["--all"]:
            with self.subTest(selection):
                before = self.fill()

                done = self.varve_result("del", "--yes", *selection)

                self.assertEqual(done.stdout, b"")
                self.assertIn(b"the revision before the deletion is %d\n" % before, done.stderr)

    def test_selection_without_keys_says_so(self):
        self.fill()

        for selection in (
            ["--prefix", "lgo/"],
            ["--start", "b", "--end", "c"],
            ["--start", "a", "--end", "a"],
            ["--prefix", "log/", "--end", "log/"],
        ):
            for mode in [], ["--yes"], ["--dry-run"]:
                with self.subTest(selection + mode):
                    self.assertIn("no key matched", self.varve_stderr("del", *selection, *mode))
        self.assertEqual(self.keys_left(), KEYS)

    def test_bounds_include_start_and_exclude_end(self):
        for selection, deleted in (
            (["--start", "log/2025", "--end", "log/2027"], ["log/2025", "log/2026"]),
            (["--prefix", "log/", "--end", "log/2026"], ["log/2025"]),
            (["--prefix", "log/", "--start", "log/2026"], ["log/2026", "log/2027"]),
            (["--key64", "--start", "YQ", "--end", "Yg"], ["a"]),  # from a to b
        ):
            with self.subTest(selection):
                self.fill()

                self.varve("del", "--yes", *selection)

                self.assertEqual(self.keys_left(), [key for key in KEYS if key not in deleted])

    def test_start_in_last_prefix_reaches_greatest_key(self):
        greatest = b"\xff" * KEY_BYTES_MAX
        self.varve("put", b"\xffa", "v")

        for start in b"\xffb", greatest:
            self.varve("put", greatest, "v")
            self.varve("del", "--yes", "--prefix", b"\xff", "--start", start)

            self.assertEqual(self.varve("ls"), b"\xffa\n")

    def test_unsafe_selection_deletes_nothing(self):
        self.fill()

        for options, says in (
            (["--end", "log/2026"], "--start is missing"),
            (["--start", "log/2026"], "--end is missing"),
            (["--start", "z", "--end", "a"], "--start is greater than --end"),
            (["--prefix", "log/", "--end", ""], "empty"),
            (["--prefix", "log/", "--end", "2026"], 'did you mean "log/2026"'),
            (["--prefix", "", "--start", "a", "--end", "z"], "empty"),
            (["--start", "a", "--end", "z" * (KEY_BYTES_MAX + 1)], "too long"),
            (["--all", "--end", "b"], "expected keys"),
            (["a", "--start", "a", "--end", "b"], "expected keys"),
            (["log/", "--end", "log/2026"], "put --prefix before it"),
            (["log/", "--start", "log/2026"], "put --prefix before it"),
            (["a", "--if-revision", "1", "--dry-run"], "not both"),
        ):
            with self.subTest(says):
                message = self.varve_stderr("del", "--yes", *options, code=VarveExit.USAGE)

                self.assertIn(says, message)
                self.assertEqual(self.keys_left(), KEYS)

    def test_range_needs_consent(self):
        self.fill()

        message = self.varve_stderr("del", "--start", "a", "--end", "m", code=VarveExit.USAGE)

        self.assertIn("4 keys match:\n  a\n", message)
        self.assertEqual(self.keys_left(), KEYS)

    def test_preview_ends_with_last_key(self):
        """Otherwise, a wrong --end would look like the right one."""
        for number in range(1, 9):
            self.varve("put", f"k{number}", "v")

        for end, last_lines in ("k6", []), ("k7", ["k6"]), ("k8", ["...", "k7"]):
            for mode, code in (["--dry-run"], VarveExit.OK), ([], VarveExit.USAGE):
                with self.subTest(end=end, mode=mode):
                    message = self.varve_stderr("del", "--prefix=k", "--end", end, *mode, code=code)

                    shown = [line[2:] for line in message.splitlines() if line.startswith("  ")]
                    self.assertEqual(shown, ["k1", "k2", "k3", "k4", "k5", *last_lines])

    def test_dry_run_counts_and_writes_nothing(self):
        before = self.fill()

        for selection, count in (
            (["--prefix", "log/"], 3),
            (["--prefix", "log/", "--yes"], 3),
            (["--start", "log/2026", "--end", "m"], 2),
            (["--all"], len(KEYS)),
            (["log/2026", "absent", "z"], 2),
        ):
            with self.subTest(selection):
                message = self.varve_stderr("del", "--dry-run", *selection)

                self.assertIn("  log/2026\n", message)
                self.assertIn(f"{count} keys would be deleted", message)
        self.assertEqual(self.varve_json("put", "a", "v", "--json")["revision"], before + 1)

    def test_json_reports_each_outcome(self):
        before = self.fill()
        nothing = {"matched": False, "count": 0, "dry_run": False, "revision_before": None}

        for option, expected in (
            ("--dry-run", nothing | {"matched": True, "count": 3, "dry_run": True}),
            ("--yes", nothing | {"matched": True, "count": None, "revision_before": before}),
            ("--yes", nothing),
        ):
            self.assertEqual(self.varve_json("del", "--prefix=log/", "--json", option), expected)


class OnServer(OnDirectory):
    def setUp(self):
        super().setUp()
        self.daemon = start_daemon(self)
        self.url = self.daemon.url

    def test_deletion_succeeds_if_proxy_removes_revision(self):
        self.fill()
        proxy = self.enterContext(stripping_proxy(self.daemon.port, "X-Varve-Revision"))

        summary = self.varve_json("del", "--prefix=log/", "--yes", "--json", url=proxy)

        self.assertIsNone(summary["revision_before"])
        self.assertEqual(self.keys_left(), ["a", "z"])


class UnreadableKeys(DelCase):
    def test_damaged_keys_can_be_deleted(self):
        self.fill()
        self.varve("flush")
        for table in pathlib.Path(self.dir, "data").glob("*.sst"):
            table.write_bytes(table.read_bytes().replace(b"log/2025", b"log/2O25", 1))

        message = self.varve_stderr("del", "--prefix=log/", "--yes")

        self.assertIn("cannot tell whether any key matches", message)
        self.assertIn("the revision before the deletion is", message)

    def test_token_without_read_scope_can_delete(self):
        daemon = Daemon()
        self.addCleanup(daemon.remove)
        use_token_file(daemon, token_lines(TOKENS))
        self.url = daemon.start().url
        writer, reader = ({"VARVE_CLIENT_TOKEN": TOKENS[name][1]} for name in ("writer", "reader"))
        before = self.varve_json("put", "log/1", "v", "--json", env=writer)["revision"]

        summary = self.varve_json("del", "--prefix=log/", "--yes", "--json", env=writer)

        self.assertEqual((summary["matched"], summary["revision_before"]), (None, before))
        self.assertEqual(self.varve("ls", env=reader), b"")
