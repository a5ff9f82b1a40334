"""`varve cp` and `varve mv`. tests/cluster/test_groups.py has them in a sharded store."""

import contextlib
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

import harness
import tokens
from cli_case import (
    HANG_UP,
    FolderCase,
    http_response,
    json_lines,
    run_on_scripted_server,
    start_daemon,
)
from constants import KEY_BYTES_MAX, KIB, MIB
from exit_status import VarveExit
from lossy import LossyProxy
from programs import varve_path

PAGE_KEYS = 2500  # of a copy, as in cp_mv.c; a move has smaller pages
MOVE_ALL = ["mv", "--prefix", "a/", "b/"]


class CopyCase(FolderCase):
    def put_all(self, values):
        rows = [b"%s,%s\n" % (key.encode(), value) for key, value in values.items()]
        self.varve("import", "--csv", given=b"".join(rows))


class InADirectory(CopyCase):
    @pytest.mark.quick
    def test_a_key_is_replaced_only_with_overwrite(self):
        for command, left in ("cp", {"a": b"new"}), ("mv", {}):
            self.put_all({"a": b"new", "b": b"old"})

            message = self.varve_stderr(command, "a", "b", code=VarveExit.CONDITION_FAILED)
            self.assertIn("b: skipped: this key already exists; --overwrite", message)
            self.assertEqual(self.stored_values(), {"a": b"new", "b": b"old"})

            self.varve(command, "a", "b", "--overwrite")
            self.assertEqual(self.stored_values(), {**left, "b": b"new"})

    def test_operands_that_are_missing_equal_or_overlapping_change_nothing(self):
        self.put_all({"a/b/1": b"v"})

        for operands in (
            ["a/b/1"],
            ["a/b/1", "a/b/1"],
            ["--prefix", "a/", "a/b/"],
            ["--prefix", "a/b/", "a/"],
            ["--prefix", "", "b/"],
            ["--prefix", "a/", ""],
            ["--prefix", "a/", "b/", "c/"],
            ["--prefix=", "b/"],
            ["--prefix=a/"],
            ["c/", "--prefix=a/"],  # either of them could be meant as the source
        ):
            self.varve("mv", "--overwrite", *operands, code=VarveExit.USAGE)
        self.varve("mv", "a/", "b/", code=VarveExit.NO_SUCH_KEY)

        self.assertEqual(self.stored_values(), {"a/b/1": b"v"})

    @pytest.mark.quick
    def test_the_source_is_on_the_left_wherever_prefix_stands(self):
        for command, left in ("cp", {"live/1": b"new"}), ("mv", {}):
            for operands in (
                ["--prefix", "live/", "saved/"],
                ["live/", "--prefix", "saved/"],
                ["live/", "saved/", "--prefix"],
                ["--prefix=live/", "saved/"],
            ):
                with self.subTest([command, *operands]):
                    self.put_all({"live/1": b"new", "saved/1": b"old"})

                    self.varve(command, *operands, "--overwrite")

                    self.assertEqual(self.stored_values(), {**left, "saved/1": b"new"})

    def test_the_help_shows_prefix_without_a_value(self):
        for command in "cp", "mv":
            self.assertRegex(self.varve_text("help", command), r"\n  --prefix  +both arguments")

    def test_a_prefix_without_keys_cannot_be_copied_but_can_be_moved(self):
        self.put_all({"users/1": b""})

        for options in [], ["--dry-run"]:
            arguments = ["--prefix", "usres/", "saved/", *options]

            message = self.varve_stderr("cp", *arguments, code=VarveExit.NO_SUCH_KEY)

            self.assertIn("usres/: no key has this prefix", message)
            self.varve("mv", *arguments)

    def test_a_dry_run_shows_the_first_five_old_and_new_names(self):
        self.put_all({"a/%d" % number: b"" for number in range(6)})

        message = self.varve_stderr("cp", "--prefix", "a/", "b", "--dry-run")

        names = ["  a/%d -> b%d" % (number, number) for number in range(5)]
        self.assertEqual(message.splitlines(), [*names, "6 keys would be copied"])

    def test_a_copy_writes_nothing_without_its_temporary_file(self):
        self.put_all({"a/1": b""})

        message = self.varve_stderr(
            "cp", "--prefix", "a/", "b/", env={"TMPDIR": "missing"}, code=VarveExit.OTHER_FAILURE
        )

        self.assertIn("a temporary file in missing: No such file or directory", message)
        self.assertEqual(list(self.stored_values()), ["a/1"])

    def test_a_key_stays_if_its_new_name_would_be_too_long(self):
        longest = "a/".ljust(KEY_BYTES_MAX, "0")
        self.put_all({longest: b"", "a/1": b""})

        self.varve("mv", "--prefix", "a/", "bb/", code=VarveExit.CONDITION_FAILED)

        self.assertEqual(list(self.stored_values()), [longest, "bb/1"])

    def test_all_pages_are_copied_and_moved_also_on_a_server(self):
        values = {"%04d" % number: b"%d" % number for number in range(2 * PAGE_KEYS)}
        values["0007"] = b"x" * (3 * MIB)  # ends its page early

        for self.url in "./data", start_daemon(self).url:  # noqa: B020 (it only sets a member)
            self.put_all({"a/" + name: value for name, value in values.items()})

            self.varve("cp", "--prefix", "a/", "c/")
            self.varve(*MOVE_ALL)

            self.assertEqual(
                self.stored_values(),
                {prefix + name: values[name] for prefix in ("b/", "c/") for name in values},
            )


class OnAServer(CopyCase):
    def setUp(self):
        super().setUp()
        daemon = start_daemon(self, "--max-body-bytes=4K")
        self.url = daemon.url
        self.proxy = self.enterContext(LossyProxy(daemon.port))

    @contextlib.contextmanager
    def between_read_and_write(self, *command):
        """Runs the block while the command's batch is held back. The command must then fail a
        condition. Yields the future of its messages."""
        self.proxy.hold_requests(b"POST /kv/batch")
        with ThreadPoolExecutor() as pool:
            messages = pool.submit(
                self.varve_stderr, *command, url=self.proxy.url, code=VarveExit.CONDITION_FAILED
            )
            harness.until(lambda: self.proxy.held)
            yield messages
            self.proxy.released.set()

    def test_both_keep_the_exact_expiry_and_only_a_move_the_modification_time(self):
        expiry = 4102444800123  # in the year 2100
        self.varve(
            "batch",
            given=b'{"key":"a/1","value":"","modified_at_ms":5,"expires_at_ms":%d}' % expiry,
        )

        self.varve("cp", "a/1", "c")
        self.varve(*MOVE_ALL)

        self.assertEqual(
            [
                (item["key"], item["expires_at_ms"], item["modified_at_ms"])
                for item in self.exported_items()
            ],
            [("b/1", expiry, 5), ("c", expiry, harness.RecentMs())],
        )

    def test_a_move_that_may_overwrite_gives_a_new_modification_time(self):
        self.varve("batch", given=b'{"key":"a/1","value":"","modified_at_ms":5}')

        self.varve(*MOVE_ALL, "--overwrite")

        [item] = self.exported_items()
        self.assertEqual(item["modified_at_ms"], harness.RecentMs())

    def test_a_copy_has_one_snapshot_and_its_temporary_file_has_no_name(self):
        keys = ["a/%04d" % number for number in range(PAGE_KEYS + 1)]
        self.put_all(dict.fromkeys(keys, b"old"))
        self.proxy.hold_requests(b"POST /kv/batch")
        copy_all = ["cp", "--prefix", "a/", "b/"]

        with ThreadPoolExecutor() as pool:
            copy = pool.submit(self.varve, *copy_all, url=self.proxy.url, env={"TMPDIR": self.dir})
            harness.until(lambda: self.proxy.held)
            self.varve("put", keys[-1], "new")  # the first key of the second page
            temporary_files = os.listdir(self.dir)
            self.proxy.released.set()

        copy.result()
        self.assertEqual(self.varve("get", "b/%04d" % PAGE_KEYS), b"old")
        self.assertEqual(temporary_files, [])

    def test_a_copy_writes_nothing_if_its_temporary_file_cannot_grow(self):
        """The small prefix fails only when stdio writes its buffer, after the last key."""
        self.put_all({"small/1": b"x" * 2 * KIB})
        self.put_all({"large/%d" % number: b"x" * 2 * KIB for number in range(100)})
        limit_files_to_one_block = ["sh", "-c", 'trap "" XFSZ; ulimit -f 1; exec "$@"', "sh"]

        for prefix in "small/", "large/":
            command = [varve_path(), "--url", self.url, "cp", "--prefix", prefix, "b/"]
            done = subprocess.run(
                [*limit_files_to_one_block, *command],
                env=harness.clean_env({"TMPDIR": self.dir}),
                capture_output=True,
                check=False,
            )

            self.assertEqual(done.returncode, VarveExit.OTHER_FAILURE)
            self.assertRegex(done.stderr, b"a temporary file in .*File too large")
            self.assertEqual(self.varve("count", "b/"), b"0\n")

    def test_a_dry_run_finds_collisions_and_changes_nothing(self):
        self.put_all({"a/1": b"", "a/2": b"", "b/1": b"old"})
        before = self.varve("export")

        summary = self.varve_json(*MOVE_ALL, "--dry-run", "--json", code=VarveExit.CONDITION_FAILED)
        message = self.varve_stderr(*MOVE_ALL, "--dry-run", "--overwrite")

        self.assertEqual(summary, {"written": 1, "skipped": 1, "complete": False, "dry_run": True})
        self.assertEqual(
            message, "  a/1 -> b/1\n  a/2 -> b/2\n2 keys would be moved, replacing 1\n"
        )
        self.assertEqual(self.varve("export"), before)

    @pytest.mark.quick
    def test_a_move_undoes_no_write_that_came_after_its_read(self):
        self.put_all(dict.fromkeys(["a/calm", "a/changed", "a/gone", "a/taken"], b"old"))

        with self.between_read_and_write(*MOVE_ALL) as messages:
            self.put_all({"a/changed": b"new", "b/taken": b"new"})
            self.varve("del", "a/gone")

        self.assertRegex(
            messages.result(),
            "a/changed: .*changed.*\n.*a/gone: .*deleted\n"
            ".*b/taken: .*exists.*\n1 key moved, 3 skipped",
        )
        self.assertEqual(
            self.stored_values(),
            {"b/calm": b"old", "a/changed": b"new", "a/taken": b"old", "b/taken": b"new"},
        )

    @pytest.mark.races_timer  # the key must be read before it expires
    def test_a_key_that_expires_during_its_move_replaces_nothing(self):
        self.varve("put", "b/1", "lasting")
        self.varve("put", "a/1", "brief", "--ttl=3s")

        with self.between_read_and_write(*MOVE_ALL, "--overwrite") as messages:
            harness.until(lambda: self.varve("ls", "a/") == b"")

        self.assertIn("expired", messages.result())
        self.assertEqual(self.stored_values(), {"b/1": b"lasting"})

    def test_a_move_fails_if_a_key_was_created_behind_it(self):
        self.varve("put", "a/2", "")

        with self.between_read_and_write(*MOVE_ALL) as messages:
            self.varve("put", "a/1", "")

        self.assertIn("created here during the move", messages.result())

    def test_a_key_that_fits_no_batch_stays_while_the_others_move(self):
        self.put_all({"a/1": b"", "a/2": b"x" * 4000, "a/3": b""})  # over 4 KiB in base64

        message = self.varve_stderr(*MOVE_ALL, code=VarveExit.CONDITION_FAILED)

        self.assertIn("a/2: skipped: the value is too large", message)
        self.assertEqual(list(self.stored_values()), ["a/2", "b/1", "b/3"])

    def test_a_move_whose_response_was_lost_can_be_repeated(self):
        self.varve("put", "a/1", "v")
        self.proxy.lose_next(b"POST /kv/batch")

        message = self.varve_stderr(*MOVE_ALL, url=self.proxy.url, code=VarveExit.OUTCOME_UNKNOWN)
        self.varve(*MOVE_ALL)

        self.assertIn("0 keys moved, and perhaps more", message)
        self.assertEqual(self.stored_values(), {"b/1": b"v"})


class OnAScriptedServer(CopyCase):
    def test_a_copy_writes_nothing_if_its_snapshot_is_cut_off(self):
        items = [{"key": "a/%04d" % number, "value": ""} for number in range(PAGE_KEYS + 1)]
        without_last_line = http_response(200, json_lines(*items))

        done, requests = run_on_scripted_server(
            [without_last_line, HANG_UP], "cp", "--prefix", "a/", "b/"
        )

        self.assertEqual(done.returncode, VarveExit.UNREACHABLE, done.stderr)
        self.assertEqual([request.split()[0] for request in requests], [b"GET"])


class WithAToken(CopyCase):
    def test_a_token_moves_keys_only_within_its_prefix(self):
        token, path = "shop-secret-0123456789", self.dir + "/tokens"
        tokens.write_private(path, "shop read,write %s prefix=shop/\n" % tokens.digest(token))
        self.url = start_daemon(self, "--token-file", path).url
        env = {"VARVE_CLIENT_TOKEN": token}
        self.varve("put", "shop/a/1", "v", env=env)

        for options in [], ["--dry-run", "--overwrite"]:
            self.varve("mv", "--prefix", "shop/", "b/", *options, env=env, code=VarveExit.REFUSED)
        self.varve("mv", "--prefix", "shop/a/", "shop/b/", env=env)

        self.assertEqual(self.varve("ls", "shop/", env=env), b"shop/b/1\n")
