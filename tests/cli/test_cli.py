"""The commands of varve, which do the same on a server and on a store's directory."""

import base64
import glob
import os
import random
import re
import subprocess
import tempfile
import time

import pytest

import harness
import listings
from cli_case import (
    HOUR_S,
    FolderCase,
    SharedServerCase,
    json_lines,
    parse_json_lines,
    start_daemon,
)
from constants import KEY_BYTES_MAX, MIB, VALUE_BYTES_MAX
from exit_status import VarveExit
from nemesis import ALWAYS, fault_switches
from programs import TIMEOUT_S, varve_path

pytestmark = pytest.mark.quick

PAGE_KEYS = 1000  # varve lists keys in pages of this size: PAGE_ITEMS_MAX in client/range.c


def key_of(item):
    """The key in a line of an export, as bytes."""
    if "key" in item:
        return item["key"].encode()
    return base64.urlsafe_b64decode(item["key64"] + "==")


def has_bound_outside_prefix(listing):
    given = listing.given()
    prefix = given.get("prefix", "")
    if prefix and given.get("end") == prefix[:-1] + chr(ord(prefix[-1]) + 1):
        del given["end"]  # the end of the prefix itself is allowed
    return any(not given.get(name, prefix).startswith(prefix) for name in ("start", "end", "after"))


class DiskUsage(SharedServerCase):
    """varve du. The bytes of a key are those of its name and of its value."""

    VALUE_SIZES = {"du/a": 1, "du/a/1": 10, "du/a/b/2": 100000, "du/b": 0, "du/c/": 7}

    def bytes_of(self, *keys):
        return sum(len(key) + self.VALUE_SIZES[key] for key in keys)

    def put_keys(self, url):
        for key, size in self.VALUE_SIZES.items():
            self.varve("put", key, given=b"x" * size, url=url)

    def rows_of_du(self, url, *args):
        """Returns (bytes, number of keys, name) of each row."""
        rows = (line.split(None, 2) for line in self.varve_text("du", *args, url=url).splitlines())
        return [(int(size), int(count), name) for size, count, name in rows]

    def test_du_has_a_row_for_each_folder_and_the_rows_add_up(self):
        for url in (self.url, self.daemon.dir + "/du-of-a-prefix"):
            self.put_keys(url)  # du/a, du/a/1, du/a/b/2, du/b and du/c/

            rows = self.rows_of_du(url, "du/")
            *json_rows, total = parse_json_lines(self.varve("du", "du/", "--json", url=url))

            # A row has the bytes, the number of keys, and the folder.
            self.assertEqual(
                rows,
                [
                    (self.bytes_of("du/a/1", "du/a/b/2"), 2, "du/a/"),
                    (self.bytes_of("du/c/"), 1, "du/c/"),
                    (self.bytes_of("du/a", "du/b"), 2, "(in no folder)"),
                    (self.bytes_of(*self.VALUE_SIZES), 5, "du/"),
                ],
            )
            self.assertEqual(sum(row["bytes"] for row in json_rows), total["bytes"])
            self.assertTrue(json_rows[-1]["outside_folders"])
            self.assertEqual(
                self.varve_json("du", "du/none", "--json", url=url),
                {"prefix": "du/none", "count": 0, "bytes": 0},
            )

    def test_du_without_a_prefix_covers_the_whole_store(self):
        store = self.daemon.dir + "/du-of-all"
        self.put_keys(store)  # all of them are in the folder du/

        rows = self.rows_of_du(store)

        size, count = self.bytes_of(*self.VALUE_SIZES), len(self.VALUE_SIZES)
        self.assertEqual(rows, [(size, count, "du/"), (size, count, "(all)")])


class Server(SharedServerCase):
    """The commands on a server. `self.prefix` is a key prefix that no other test uses."""

    def put_under_prefix(self, *names):
        for name in names:
            self.varve("put", self.prefix + name, "v")

    def ls_without_prefix(self, *args):
        """The names that `varve ls` prints, without this test's prefix."""
        return self.varve_text("ls", *args).replace(self.prefix, "").split()

    def assert_expires_in(self, item, seconds, slack_s):
        """`slack_s` is the time that the test may have taken since the write."""
        self.assertAlmostEqual(item["expires_at"], time.time() + seconds, delta=slack_s)

    # put and get

    def test_get_prints_exactly_the_bytes_that_put_has_read(self):
        key = self.prefix + "v"
        for size in (0, 1, 5, 3 * MIB + 1, VALUE_BYTES_MAX):
            value = random.Random(size).randbytes(size)

            self.assertEqual(self.varve("put", key, given=value), b"")

            self.assertTrue(self.varve("get", key) == value, "the value of %d bytes" % size)

    def test_put_takes_the_value_from_a_file(self):
        key, value = self.prefix + "v", b"\0 from a file\n"
        file = self.enterContext(tempfile.NamedTemporaryFile(buffering=0))
        file.write(value)

        self.varve("put", key, "--file", file.name)

        self.assertEqual(self.varve("get", key), value)

    def test_a_value_that_begins_with_a_dash_needs_two_dashes_before_it(self):
        key = self.prefix + "v"

        hint = self.varve_stderr("put", key, "-5", code=VarveExit.USAGE)
        self.varve("put", key, "--", "-5")

        self.assertIn("-- before an argument", hint)
        self.assertEqual(self.varve("get", key), b"-5")

    def test_a_conditional_write_happens_only_if_its_condition_holds(self):
        key, failed = self.prefix + "lock", VarveExit.CONDITION_FAILED
        self.varve("put", key, "a", "--if-absent")
        revision = self.varve_json("get", "--json", key)["revision"]

        self.varve("put", key, "b", "--if-absent", code=failed)
        self.varve("put", key, "b", "--if-revision", str(revision + 1), code=failed)
        self.varve("put", key, "b", "--if-revision", str(revision))
        self.varve("del", key, "--if-revision", str(revision), code=failed)  # it is outdated now

        self.assertEqual(self.varve("get", key), b"b")

    @pytest.mark.full_only
    def test_a_time_to_live_can_be_given_in_hours(self):
        key = self.prefix + "t"

        self.varve("put", key, "v", "--ttl", "2h")

        self.assert_expires_in(self.varve_json("get", "--json", key), 2 * HOUR_S, slack_s=60)

    def test_key_may_end_in_slash(self):
        """The server rejects such a PUT under /raw/, so the client must not use that route."""
        key = self.prefix + "directory/"

        self.varve("put", key, "Ada")

        self.assertEqual(self.varve("get", key), b"Ada")

    # ls and count

    def test_ls_and_count_honour_their_options(self):
        prefix, names = self.prefix, ["a", "b/1", "b/2", "b/x/3", "c"]
        self.put_under_prefix(*names)
        ls = self.ls_without_prefix

        self.assertEqual(ls(prefix), names)
        self.assertEqual(ls(prefix, "--dirs"), ["a", "b/", "c"])
        self.assertEqual(ls(prefix, "--dirs", "--limit", "2"), ["a", "b/"])
        self.assertEqual(ls(prefix + "b/", "--dirs"), ["b/1", "b/2", "b/x/"])
        self.assertEqual(ls(prefix, "--reverse", "--limit", "2"), ["c", "b/x/3"])
        self.assertEqual(ls("--start", prefix + "b/2", "--end", prefix + "c"), ["b/2", "b/x/3"])
        self.assertEqual(self.varve_text("ls", prefix + "b/1", "-0"), prefix + "b/1\0")
        self.assertEqual(self.varve("count", prefix), b"%d\n" % len(names))

    def test_ls_and_count_agree_with_a_model_for_random_bounds(self):
        """The model is Listing.expected in listings.py, which filters the keys in Python."""
        base = "cli-listings-"
        keys = listings.keys_under(base)
        self.varve("batch", given=json_lines(*({"key": key, "value": ""} for key in keys)))

        count = harness.budget_choose(small=30, standard=150, large=1500)
        for listing in listings.draw(base, count, delimiters=["/"]):
            bounds = [
                "--%s=%s" % (name, value)
                for name, value in listing.given().items()
                if name in ("prefix", "start", "end", "after")
            ]
            switches = ["--dirs"] * bool(listing.delimiter) + ["--reverse"] * listing.reverse
            if has_bound_outside_prefix(listing):
                for command in "ls", "count":
                    self.varve(command, *bounds, code=VarveExit.USAGE)
                continue
            listed = self.varve_text("ls", *bounds, *switches).split()
            counted = int(self.varve("count", *bounds))

            self.assertEqual(listed, listing.expected(keys), listing)
            without_folders = listing.but(delimiter=None, reverse=False)
            self.assertEqual(counted, len(without_folders.expected(keys)), listing)

    def test_ls_dirs_names_a_folder_once_although_it_fills_several_pages(self):
        keys_per_folder = PAGE_KEYS * 3 // 2
        self.varve(
            "batch",
            given=json_lines(
                *(
                    {"op": "put", "key": "%s%s/%04d" % (self.prefix, folder, number), "value": ""}
                    for folder in "ab"
                    for number in range(keys_per_folder)
                )
            ),
        )
        ls = self.ls_without_prefix

        self.assertEqual(ls(self.prefix, "--dirs"), ["a/", "b/"])
        self.assertEqual(ls(self.prefix, "--dirs", "--reverse"), ["b/", "a/"])
        self.assertEqual(
            self.varve_text("ls", self.prefix, "--dirs", "--after", self.prefix + "a/"),
            self.prefix + "b/\n",
        )
        self.assertEqual(self.varve("ls", self.prefix).count(b"\n"), 2 * keys_per_folder)

    def test_long_keys_are_listed_beyond_the_first_page(self):
        prefix = self.prefix + "p" * 4000  # a cursor has this twice, and nearly fills a request
        ops = [{"key": "%s%04d" % (prefix, i), "value": ""} for i in range(PAGE_KEYS + 1)]
        self.varve("batch", given=json_lines(*ops))

        for options in [], ["--reverse"]:
            self.assertEqual(self.varve("ls", prefix, *options).count(b"\n"), len(ops))

    def test_bounds_out_of_order_are_refused(self):
        for command in "ls", "count", "export":
            self.varve(command, "--start=b", "--end=a", code=VarveExit.REFUSED)

    # del

    def test_del_succeeds_although_one_of_its_keys_is_absent(self):
        self.put_under_prefix("present")

        self.varve("del", self.prefix + "present", self.prefix + "there is none")

        self.varve("get", self.prefix + "present", code=VarveExit.NO_SUCH_KEY)

    def test_del_removes_keys_by_prefix_only_with_the_option_and_consent(self):
        self.put_under_prefix("tess", "test", "test/1", "test2")
        test = self.prefix + "test"

        self.varve("del", test)
        self.assertEqual(self.ls_without_prefix(self.prefix), ["tess", "test/1", "test2"])

        self.varve("del", "--prefix", test, code=VarveExit.USAGE)  # it has no terminal to ask on
        self.assertEqual(self.ls_without_prefix(self.prefix), ["tess", "test/1", "test2"])

        self.varve("del", "--prefix", test, "--yes")
        self.assertEqual(self.ls_without_prefix(self.prefix), ["tess"])

    def test_deletion_by_prefix_reaches_the_greatest_key_and_does_not_wrap_around(self):
        """No key follows all those that begin with 0xff, so this prefix has no upper bound."""
        other, greatest = self.prefix, b"\xff" * KEY_BYTES_MAX
        self.varve("put", other, "v")
        self.varve("put", greatest, "v")

        self.varve("del", "--prefix", b"\xff", "--yes")

        self.varve("get", greatest, code=VarveExit.NO_SUCH_KEY)
        self.assertEqual(self.varve("get", other), b"v")

    # export and import

    def import_random_items(self, prefix):
        """Imports about 3000 items with any bytes as keys. A third of them has an expiry, and half
        a modification time. Returns their keys without the prefix, and their lines, both sorted."""
        source = random.Random(5)
        keys = {source.randbytes(source.randint(1, 40)) for _ in range(3000)}
        keys = sorted(keys | {b"\n", b"\0", b"\xff"})
        in_2096 = 4000000000
        items = [
            {
                "key64": harness.url64(prefix.encode() + key),
                "value": harness.b64(source.randbytes(source.randint(0, 200))),
                **({"expires_at": in_2096 + i} if i % 3 == 0 else {}),
                **({"modified_at_ms": 1000 + i} if i % 2 == 0 else {}),
            }
            for i, key in enumerate(keys)
        ]
        self.varve("import", given=json_lines(*items, {"count": len(items), "revision": 1}))
        return keys, items

    def parse_export(self, text, prefix):
        """Returns {key without the prefix: its value and times}, in the order of the export."""
        *items, last_line = parse_json_lines(text)
        by_key = {
            key_of(item)[len(prefix) :]: {
                name: item.get(name) for name in ("value", "expires_at", "modified_at_ms")
            }
            for item in items
        }
        self.assertEqual((last_line["count"], len(items)), (len(by_key), len(by_key)))
        return by_key

    def test_export_and_import_keep_keys_values_and_times(self):
        old_prefix, new_prefix = self.prefix + "x/", self.prefix + "y/"
        keys, imported = self.import_random_items(old_prefix)

        exported = self.varve("export", old_prefix)
        self.varve("import", "--strip", old_prefix, "--add", new_prefix, given=exported)

        original = self.parse_export(exported, old_prefix)
        copy = self.parse_export(self.varve("export", new_prefix), new_prefix)
        self.assertEqual(copy, original)
        self.assertEqual((list(original), list(copy)), (keys, keys))
        # An item that was imported without a modification time has got the time of the import.
        self.assertEqual(
            [item["modified_at_ms"] for item in original.values()],
            [item.get("modified_at_ms", harness.RECENT_MS) for item in imported],
        )

        self.check_that_import_if_absent_rewrites_nothing(exported, old_prefix)
        self.check_that_import_of_a_truncated_export_fails(exported)

    def check_that_import_if_absent_rewrites_nothing(self, exported, prefix):
        self.varve("import", "--if-absent", given=exported)

        # The lines have the keys' revisions, which any write would raise.
        self.assertEqual(self.varve("export", prefix).splitlines()[:-1], exported.splitlines()[:-1])

    def check_that_import_of_a_truncated_export_fails(self, exported):
        first_half = exported[: len(exported) // 2]
        without_last_line = b"".join(exported.splitlines(keepends=True)[:-1])

        for truncated in (first_half, without_last_line):
            self.varve("import", given=truncated, code=VarveExit.OTHER_FAILURE)

    def test_import_refuses_a_single_page_and_an_item_without_a_value(self):
        for line in ({"count": 0, "revision": 1, "truncated": True}, {"key": "a"}):
            self.varve("import", given=json_lines(line), code=VarveExit.USAGE)

    def test_batch_and_import_store_a_json_document_byte_for_byte(self):
        """Parsing and printing it would round its long number, and change its spelling."""
        key, document = self.prefix + "d", b'{"n": 123456789012345678901, "x":[1.10, "\\u00e9"]}'
        line = b'{"key":"%s","value" : %s,"encoding":"json"}\n' % (key.encode(), document)

        for command, last_line in (("batch", b""), ("import", b'{"count":1}\n')):
            self.varve(command, given=line + last_line)

            self.assertEqual(self.varve("get", key), document, command)
            self.varve("del", key)

    # incr, touch and batch

    @pytest.mark.full_only
    def test_incr_counts_from_zero_and_prints_the_sum(self):
        key = self.prefix + "n"

        self.assertEqual(self.varve("incr", key, "--ttl", "1h"), b"1\n")
        self.assertEqual(self.varve("incr", key, "--by", "-3"), b"-2\n")
        self.varve("incr", key, "--by", "1.5", code=VarveExit.USAGE)

        self.assertEqual(self.varve("get", key), b"-2")

    @pytest.mark.full_only
    def test_add_in_a_batch_is_exact_in_64_bits_and_keeps_the_expiry(self):
        key, int64_max = self.prefix + "n", 2**63 - 1
        self.varve("incr", key, "--by", "-2", "--ttl", "1h")

        added, read = self.varve_json(
            "batch",
            given=json_lines(
                {"op": "add", "key": key, "by": int64_max, "ttl": 1},  # a ttl is only for a new key
                {"op": "get", "key": key},
            ),
        )["results"]

        total = str(int64_max - 2)
        self.assertEqual((added["value"], read["value"]), (total, harness.b64(total.encode())))
        self.assertEqual(added["expires_at"], read["expires_at"])
        self.assert_expires_in(read, HOUR_S, slack_s=600)

    @pytest.mark.full_only
    def test_incr_refuses_an_overflow_and_leaves_the_value(self):
        key, two_below_int64_max = self.prefix + "n", str(2**63 - 3)
        self.varve("put", key, two_below_int64_max)

        done = self.run_varve(self.url, "incr", key, "--by", "3")

        self.assertIn(b"overflow", done.stderr)
        self.assertEqual(self.varve_text("get", key), two_below_int64_max)

    @pytest.mark.full_only
    def test_touch_sets_or_removes_the_expiry_and_keeps_the_value(self):
        key = self.prefix + "k"
        self.varve("put", key, "v")

        touched = self.varve_json("touch", key, "--ttl", "2h", "--json")
        item = self.varve_json("get", key, "--json")
        self.assertEqual(item["value"], harness.b64(b"v"))
        self.assertEqual(item["revision"], touched["revision"])
        self.assert_expires_in(item, 2 * HOUR_S, slack_s=120)

        self.assertEqual(self.varve("touch", key), b"")  # without --ttl, the key never expires
        self.assertNotIn("expires_at", self.varve_json("get", key, "--json"))

    @pytest.mark.full_only
    def test_touch_of_an_absent_key_is_a_failed_condition(self):
        key = self.prefix + "absent"

        self.varve("touch", key, "--ttl", "1h", code=VarveExit.CONDITION_FAILED)
        message = self.varve_stderr(
            "batch", given=json_lines({"op": "touch", "key": key}), code=VarveExit.CONDITION_FAILED
        )

        self.assertIn("operation 1 found no such key", message)

    @pytest.mark.full_only
    def test_batch_prints_a_result_for_each_operation_if_its_check_holds(self):
        key, ttl_s = self.prefix + "k", 1000
        batch = json_lines(
            {"op": "check", "key": key, "revision": 0},  # 0: it must be absent
            {"op": "put", "key": key, "value": "text", "encoding": "utf8", "ttl": ttl_s},
            {"op": "get", "key": key},
            {"op": "get", "key": self.prefix + "none"},
        )

        output = self.varve_json("batch", given=batch)
        self.varve("batch", given=batch, code=VarveExit.CONDITION_FAILED)  # now the key exists

        _check, _put, present, absent = output["results"]
        self.assert_expires_in(present, ttl_s, slack_s=30)
        del present["expires_at"]
        present.pop("expires_at_ms", None)  # it is left out on a whole second
        self.assertEqual(
            present,
            {
                "op": "get",
                "found": True,
                "value": harness.b64(b"text"),
                "encoding": "base64",
                "revision": output["revision"],
            },
        )
        self.assertEqual(absent, {"op": "get", "found": False})

    @pytest.mark.full_only
    def test_batch_names_each_line_that_it_does_not_understand(self):
        key = self.prefix + "k"
        batch = json_lines(
            {"op": "check", "key": key, "revision": 0},
            {"op": "put", "key": key, "value": "text", "encoding": "utf8", "ttl": 1000, "tll": 5},
            {"op": "get", "key": key, "by": 1},
        )

        message = self.varve_stderr("batch", given=batch, code=VarveExit.USAGE)

        self.assertEqual(
            message.splitlines(),
            [
                'varve: standard input: line 2: the field "tll" is unknown',
                'varve: standard input: line 3: "by" is not a field of "get"',
            ],
        )
        self.varve("batch", given=b"{}", code=VarveExit.USAGE)

    # shell

    def test_shell_runs_a_script_until_quit(self):
        """Commands in capitals respond as in other stores, with OK and (nil)."""
        key = self.prefix + "a b"
        script = [
            f"PUT \"{key}\" '1 2'",
            f'GET "{key}"',
            f'DELETE "{key}"',
            f'GET "{key}"',
            "put k v",
            "get k",
            "STATS",
            "QUIT",
            "get k",
        ]

        lines = self.varve_text("shell", given=("\n".join(script) + "\n").encode()).splitlines()

        responses, statistics = lines[:5], lines[5:]
        self.assertEqual(responses, ["OK", "1 2", "OK", "(nil)", "v"])  # `put` prints nothing
        self.assertGreaterEqual(len(statistics), 5, "STATS prints many lines")
        self.assertNotEqual(lines[-1], "v", "the get after QUIT has run")

    def test_shell_has_a_summary_of_one_screen_for_upper_case_stats(self):
        screen_lines = 24

        summary = self.varve_text("shell", given=b"PUT k v\nFLUSH\nSTATS\n").splitlines()[2:]
        everything = self.varve_text("shell", given=b"stats\n").splitlines()

        numbers = {name: int(number) for name, number in map(str.split, summary)}
        self.assertEqual(list(numbers)[:2], ["memtable_size", "num_sstables"])
        for name in "num_sstables", "sstable_bytes", "memory_bytes", "revision", "puts":
            self.assertGreater(numbers[name], 0, name)
        self.assertLess(len(summary), screen_lines)
        self.assertGreater(len(everything), screen_lines)

    def test_shell_script_refuses_a_put_without_a_value(self):
        self.varve("shell", given=b"put %s\n" % self.key("empty"), code=VarveExit.USAGE)

    def test_shell_takes_json_as_it_is_typed(self):
        key = "{tag}" + self.prefix  # it begins like JSON, but is none

        for value in (
            b'{"name":"Alice","age":30}',
            b'[1, "a b", {"c": null}]',
            b"{}",
            rb"""{"text": "it's \"quoted\" \\ \u0000"}""",
            b"[1%s]" % (b"0" * 30),
        ):
            for line in b"PUT %s %s\n", b"put %s %s --ttl 1h\n":
                self.varve("shell", given=line % (key.encode(), value))
                self.assertEqual(self.varve("get", key), value)

    def test_shell_takes_json_in_quotes_too(self):
        for value in b"""'{"a":1}'""", rb'"{\"a\":1}"', rb"{\"a\":1}":
            self.varve("shell", given=b"put %s %s\n" % (self.key(), value))

            self.assertEqual(self.varve("get", self.key()), b'{"a":1}')

    def test_shell_refuses_broken_json_instead_of_stripping_its_quotes(self):
        for value in b'{"a":tru}', b'[1,"a"]x', b'x{"a":1}', b'{ "a": 1', b"['a']", b"{":
            self.varve("shell", given=b"put %s %s\n" % (self.key(), value), code=VarveExit.USAGE)

        self.varve("get", self.key(), code=VarveExit.NO_SUCH_KEY)

    # The other commands

    def test_the_options_help_and_version_equal_the_commands_of_that_name(self):
        for option in ("--help", "-h"):
            self.assertEqual(self.varve(option), self.varve("help"))
            self.assertEqual(self.varve("put", option), self.varve("help", "put"))
        self.assertEqual(self.varve("--version"), self.varve("version"))

    def test_health_and_stats_report_no_problem_after_a_flush_and_a_compaction(self):
        self.varve("flush")
        self.varve("compact", "--start", "a", "--end", "b")

        self.assertEqual(self.varve("health"), b"ok\n")
        self.assertEqual(self.varve_json("health", "--json"), {"status": "ok"})
        self.assertIn("revision", self.varve_text("stats"))
        stats = self.varve_json("stats", "--json")  # a directory has the server's names
        self.assertEqual((stats["store"]["state"], stats["disk"]["tables_damaged"]), ("ok", 0))


class Directory(Server):
    """The same commands on a directory, without a server."""

    def setUp(self):
        super().setUp()
        self.url = self.enterContext(tempfile.TemporaryDirectory(prefix="varve-cli-")) + "/data"
        self.varve("put", "first", "makes the store")


class OnlyOnADirectory(FolderCase):
    def test_health_says_read_only_after_a_failed_sync(self):
        self.varve("put", "first", "makes the store")
        switches = fault_switches(self.dir)
        env = harness.clean_env({"VARVE_URL": self.dir + "/data", **switches.env()})
        keyboard, terminal = os.openpty()  # a script would stop at the failed put
        self.addCleanup(os.close, terminal)
        with (
            subprocess.Popen(
                [varve_path(), "shell"],
                env=env,
                bufsize=0,
                stdin=terminal,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
            ) as shell,
            open(keyboard, "wb", buffering=0) as typed,
        ):
            typed.write(b"health\n")
            self.assertEqual(shell.stdout.readline(), b"ok\n")

            switches.set("sync_fails", ALWAYS)
            typed.write(b"put k v\nhealth --json\nquit\n")
            output, _ = shell.communicate(timeout=TIMEOUT_S)

        self.assertRegex(output, rb'"status": ?"read_only"')

    def test_neither_a_read_nor_a_path_that_looks_like_an_address_creates_a_store(self):
        self.varve("get", "k", url=self.dir + "/none", code=VarveExit.UNREACHABLE)
        self.varve("put", "k", "v", url=self.dir + "/host:7070", code=VarveExit.UNREACHABLE)

        self.assertEqual(os.listdir(self.dir), [])

    def test_backup_takes_a_path_in_place_of_a_name(self):
        self.varve("put", "first", "makes the store")

        self.varve("backup", "create", self.dir + "/copy")

        self.assertIn("BACKUP", os.listdir(self.dir + "/copy"))

    def test_a_store_that_a_server_has_open_is_refused_with_the_servers_address(self):
        daemon = start_daemon(self)

        message = self.varve_stderr("get", "k", url=daemon.data_dir, code=VarveExit.UNREACHABLE)

        harness.require(os.path.exists("/proc/locks"), "there is no /proc/locks")
        self.assertIn("127.0.0.1:%d" % daemon.port, message)


class Damaged(FolderCase):
    """The keys a, b and c have a table each. The tables of a and b are damaged."""

    def setUp(self):
        super().setUp()
        self.daemon = start_daemon(self, env={"VARVE_BACKUP_DIR": self.dir})
        for key in "abc":
            self.daemon.request("PUT", "/kv/" + key, {"value": harness.b64(b"1")})
            self.daemon.request("POST", "/admin/flush?wait=true")
        for table in sorted(glob.glob(self.daemon.data_dir + "/*.sst"))[:2]:
            with open(table, "r+b") as file:
                file.seek(32)  # the first block, behind the header
                file.write(bytes(8))

    def assert_fails(self, *args):
        self.assertNotEqual(self.run_varve(self.url, *args).returncode, VarveExit.OK, args)

    def check_that_nothing_is_discarded_before_a_read_has_met_the_damage(self):
        for options in ([], ["--accept-data-loss"]):
            done = self.varve_result("discard-damaged", *options)

            self.assertEqual(done.stdout, b"")
            self.assertRegex(done.stderr, rb"no table is known to be damaged.*\n.*varve backup")

    def check_that_backup_succeeds_only_with_salvage(self, name):
        self.assertEqual(
            self.varve_stderr("backup", "create", name, "--salvage"),
            "varve: damaged tables in the backup: 2\n",
        )
        self.assert_fails("backup", "create", name + "-without-salvage")

    def check_that_export_succeeds_only_with_skip_damaged(self):
        self.assert_fails("export")

        done = self.varve_result("export", "--skip-damaged")

        item, last_line = parse_json_lines(done.stdout)
        self.assertEqual((item["key"], last_line["count"]), ("c", 1))
        self.assertIn(b"skipped: %d" % last_line["damaged"], done.stderr)
        self.varve("import", given=done.stdout, url="./new")

    def check_that_discard_damaged_only_lists_the_loss(self):
        done = self.varve_result("discard-damaged")

        self.assertEqual(done.stdout.count(b"would be lost: "), 2)
        self.assertIn(b"written since the damaged table are kept", done.stderr)
        self.assert_fails("export")

    def check_that_accepting_the_loss_leaves_a_healthy_store(self, backup_name):
        report = self.varve("discard-damaged", "--accept-data-loss")

        lost = re.findall(rb'(?m)^lost: table \d+, .* keys from "(.)" up to "\1"; ', report)
        self.assertCountEqual(lost, [b"a", b"b"])  # in the order in which they were found
        # For each of them, lost/ has the damaged file and a list of the deleted keys.
        self.assertEqual(len(glob.glob(self.daemon.data_dir + "/lost/*")), 2 * len(lost))
        self.assertEqual(self.varve("ls"), b"c\n")
        self.varve("backup", "create", backup_name)

    def check_each_step_of_the_recovery(self, backup_name):
        self.check_that_nothing_is_discarded_before_a_read_has_met_the_damage()
        self.check_that_backup_succeeds_only_with_salvage(backup_name)
        self.check_that_export_succeeds_only_with_skip_damaged()
        self.check_that_discard_damaged_only_lists_the_loss()
        self.check_that_accepting_the_loss_leaves_a_healthy_store(backup_name + "-afterwards")

    def test_a_damaged_server_can_be_salvaged_and_made_healthy(self):
        self.url = "http://127.0.0.1:%d" % self.daemon.port

        self.check_each_step_of_the_recovery(backup_name="part")

    def test_a_damaged_directory_can_be_salvaged_and_made_healthy(self):
        self.daemon.stop()
        self.url = self.daemon.data_dir

        self.check_each_step_of_the_recovery(backup_name=self.dir + "/part")
