"""Commands of small educational databases, as their tutorials show them. Each session runs in a
shell with their folder in PATH, and the output must mean what the tutorial says. The commands of
varve-tool on which they build are tested here too: dump, verify and stress."""

import contextlib
import glob
import os
import pathlib
import re
import shlex
import shutil
import subprocess
import tempfile

import pytest

import harness
import http_client
from cli_case import (
    MINUTE_S,
    FolderCase,
    json_lines,
    parse_json_lines,
    program_path,
    read_tree,
    start_daemon,
)
from exit_status import ToolExit, VarveExit
from nemesis import ALWAYS, fault_switches
from programs import TIMEOUT_S, varve_path

NAMES = "db", "lsm", "lsm-cli", "olive-cli", "lsm-stress", "lsm-dump", "lsm-wal-dump"
TIMEOUT_EXPIRED = 124  # the exit status of timeout(1)
CURL_HTTP_ERROR = 22  # that of `curl -f` for a status such as 404


@pytest.mark.quick
class Tutorials(FolderCase):
    def setUp(self):
        super().setUp()
        folder = os.path.dirname(varve_path())
        self.port = harness.free_port()
        self.env = harness.clean_env(
            {
                "VARVE_LISTEN": "127.0.0.1:%d" % self.port,
                "PATH": "%s/aliases:%s:/usr/bin:/bin" % (folder, folder),
            }
        )

    def sh(self, line, code=0, url=None, typed=""):
        """Runs a line in a shell, whose exit status must be `code`. Returns its output."""
        if "curl " in line:
            harness.require_program("curl")
        env = dict(self.env, **({"VARVE_URL": url} if url else {}))
        done = subprocess.run(
            ["sh", "-c", line],
            cwd=self.dir,
            env=env,
            input=typed,
            text=True,
            capture_output=True,
            timeout=TIMEOUT_S,
            check=False,
        )
        self.assertEqual(done.returncode, code, (line, done.stderr))
        return done.stdout

    def start_server(self, line):
        """Runs the line until the test ends, on a free port. Returns the process and its URL."""
        with open(self.dir + "/log", "ab") as log:
            server = subprocess.Popen(
                ["sh", "-c", "exec " + line],
                cwd=self.dir,
                env=self.env,
                stdout=log,
                stderr=log,
                stdin=subprocess.DEVNULL,
            )
        self.addCleanup(server.wait)
        self.addCleanup(server.kill)

        def is_healthy():
            with contextlib.suppress(OSError, http_client.ProtocolError):  # it may not listen yet
                with http_client.Connection(self.port) as conn:
                    return conn.request("GET", "/health").status == 200
            return False

        harness.until(is_healthy, pathlib.Path(self.dir, "log").read_text)
        return server, "http://127.0.0.1:%d" % self.port

    def test_help_and_wrong_usage_are_explained_and_create_no_file(self):
        for name in NAMES:
            self.assertRegex(self.sh(name + " --help"), r"\Ausage: %s\b.*\n." % name)
            self.sh(name + " much too many words", code=VarveExit.USAGE)
        self.assertIn("--max-memtable-size", self.sh("lsm serve --help"))

        self.assertEqual(os.listdir(self.dir), [])

    def test_a_value_may_look_like_an_option(self):
        self.assertEqual(self.sh("db set k --help && db get k"), "--help\n")
        for value in ("-5", "--help", "--", "--no-sync"):
            for line in (
                "lsm set a %s && lsm get a",
                "olive-cli put b %s && olive-cli get b",
                "echo PUT c %s | lsm-cli >/dev/null && echo GET c | lsm-cli",
            ):
                self.assertEqual(self.sh(line % value, url="./data"), value + "\n", line % value)

        # Options after the value still count. The keys b and c exist by now.
        for line in ("olive-cli put b v --if-absent", "echo PUT c v --if-absent | lsm-cli"):
            self.sh(line, code=VarveExit.CONDITION_FAILED, url="./data")

    def test_scripts_find_varve_without_path_even_through_a_link(self):
        aliases = shlex.quote(program_path("aliases"))
        self.env["PATH"] = "/usr/bin:/bin"

        self.sh("ln -s %s/lsm-stress link && ./link" % aliases)

        # That is the last key which lsm-stress writes.
        self.assertEqual(
            self.sh(aliases + "/lsm-cli", typed="GET key-099\n"), "value-data-block-099\n"
        )

    def test_lsm_stress_fails_if_another_process_has_its_store(self):
        self.varve("put", "k", "v", url="./stress_storage")

        self.sh("flock stress_storage lsm-stress", code=VarveExit.UNREACHABLE)

    # db is db_set and db_get of "Designing Data-Intensive Applications".

    def test_db_appends_a_line_for_each_set_and_gets_the_last_one(self):
        self.sh("db set mykey myvalue")
        self.assertEqual(self.sh("db get mykey"), "myvalue\n")

        self.sh("db set mykey newer")

        self.assertEqual(self.sh("db get mykey"), "newer\n")
        self.assertEqual(self.sh("cat database"), "mykey,myvalue\nmykey,newer\n")
        self.sh("db get other", code=VarveExit.NO_SUCH_KEY)

    def test_db_ignores_a_line_that_a_crash_has_torn(self):
        self.sh("db set mykey whole")

        self.sh("printf 'mykey,torn' >>database")

        self.assertEqual(self.sh("db get mykey"), "whole\n")

    def test_db_keeps_commas_backslashes_and_line_feeds(self):
        self.assertEqual(self.sh("db set 'a,b' 'x\\y\nz' && db get 'a,b'"), "x\\y\nz\n")
        self.assertEqual(self.sh("db set k '\\n\\c%s\n' && db get k"), "\\n\\c%s\n\n")

    def test_db_compares_whole_keys_and_not_patterns(self):
        self.sh("db set 1 one && db set 1.0 other && db set 1,x third && db set '' ''")

        self.assertEqual(self.sh("db get 1 && db get ''"), "one\n\n")
        self.sh("db get .", code=VarveExit.NO_SUCH_KEY)

    def test_db_waits_for_a_writer_instead_of_truncating_its_line(self):
        self.sh("printf 'k,half' >database")

        for command in ("get k", "set k v"):  # flock plays the writer, which is still appending
            self.sh("flock database timeout 0.3 db " + command, code=TIMEOUT_EXPIRED)

        self.assertEqual(self.sh("echo way >>database && db get k"), "halfway\n")

    # lsm and olive-cli are an LSM tree behind HTTP, and its clients.

    def test_lsm_flushes_a_memtable_at_the_given_number_of_entries(self):
        _, url = self.start_server("lsm serve --max-memtable-size=10 --sstable-prefix=data")

        self.sh("for i in $(seq 11); do lsm set k$i v || exit; done", url=url)

        keys_in_each_table = "for table in data/*.sst; do lsm-dump $table | grep -c ^k; done; :"
        harness.until(lambda: "10" in self.sh(keys_in_each_table).split(), "a table of ten keys")

    def test_lsm_serves_its_client_and_curl_and_keeps_their_writes_after_a_kill(self):
        serve = "lsm serve --max-memtable-size=1000 --sstable-prefix=data"
        server, url = self.start_server(serve)

        self.sh("lsm set mykey myvalue", url=url)
        self.assertEqual(self.sh("lsm get mykey", url=url), "myvalue\n")
        self.sh("lsm get other", code=VarveExit.NO_SUCH_KEY, url=url)

        self.sh(
            "curl -sf -X POST %s/set -H 'Content-Type: application/json' "
            '-d \'{"key":"user123","value":"alice"}\'' % url
        )
        self.assertEqual(self.sh("curl -sf '%s/get?key=user123'" % url), '{"value":"alice"}\n')
        self.sh("curl -sf '%s/get?key=user456'" % url, code=CURL_HTTP_ERROR)

        server.kill()
        server.wait()
        self.start_server(serve)
        self.assertEqual(self.sh("lsm get user123", url=url), "alice\n")
        self.assertTrue(os.path.exists(self.dir + "/data/CURRENT"), "--sstable-prefix is ignored")

    def test_olive_cli_puts_gets_and_deletes_a_key(self):
        _, url = self.start_server("lsm serve")

        self.sh("olive-cli put k 'two words'", url=url)
        self.assertEqual(self.sh("olive-cli get k", url=url), "two words\n")

        self.sh("olive-cli delete k", url=url)
        self.sh("olive-cli get k", code=VarveExit.NO_SUCH_KEY, url=url)

    # lsm-stress fills a store, into which lsm-dump, lsm-wal-dump and lsm-cli look.

    def test_lsm_stress_leaves_sorted_tables_and_a_wal_to_look_into(self):
        """It writes key-000 to key-099, and flushes after each 33, which leaves one in the WAL."""
        self.sh("lsm-stress")

        tables = sorted(glob.glob(self.dir + "/stress_storage/*.sst"))
        wal = self.sh("lsm-wal-dump ./stress_storage/active.wal")
        first_table = self.sh("lsm-dump ./stress_storage/" + os.path.basename(tables[0]))

        self.assertEqual(len(tables), 100 // 33)
        self.assertRegex(wal, r"\AKEY .*\| VALUE\nkey-099 .* value-data-block-099\n\Z")
        self.assertEqual(
            re.findall(r"(?m)^(key-\d+) .* value-data-block-\d+$", first_table),
            ["key-%03d" % number for number in range(33)],
        )

    def test_compact_in_lsm_cli_leaves_no_trace_of_a_deleted_key(self):
        self.sh("lsm-stress")
        session = [
            ("GET key-050", "value-data-block-050"),
            ('SET key-050 "NewValue"', "OK"),
            ("GET key-050", "NewValue"),
            ("DELETE key-050", "OK"),
            ("GET key-050", "(nil)"),
            ("COMPACT", "OK"),
        ]

        output = self.sh("lsm-cli", typed="".join(line + "\n" for line, _ in session) + "QUIT\n")

        self.assertEqual(output, "".join(response + "\n" for _, response in session))
        tables = self.sh("for file in ./stress_storage/*.sst; do lsm-dump $file; done")
        self.assertIn("key-049", tables)
        self.assertNotIn("key-050", tables)  # neither the value nor a tombstone

    def test_lsm_cli_responds_to_put_get_stats_and_delete_on_a_new_store(self):
        output = self.sh(
            "lsm-cli", typed="PUT name Ada\nGET name\nSTATS\nDELETE name\nGET name\nQUIT\n"
        )

        put, get, *_statistics, delete, get_again = output.splitlines()
        self.assertEqual((put, get, delete, get_again), ("OK", "Ada", "OK", "(nil)"))


@pytest.mark.quick
class DumpAndCheck(FolderCase):
    """varve-tool dump reports damage where it is, and prints all intact data around it."""

    KEYS = ["k%03d" % number for number in range(500)]

    def put_500_keys(self, then=()):
        """Commits each of KEYS with a value of 100 bytes, and `then` runs these commands."""
        lines = ["put %s %s" % (key, "v" * 100) for key in self.KEYS]
        self.varve("shell", given="\n".join([*lines, *then]).encode())

    def flip_bit_in_largest(self, pattern, at_fraction):
        """Damages the largest such file of ./data, at that part of its size. Returns its path."""
        path = max(glob.glob(self.dir + "/data/" + pattern), key=os.path.getsize)
        with open(path, "r+b") as file:
            place = int(len(file.read().rstrip(b"\0")) * at_fraction)
            file.seek(place)
            byte = file.read(1)[0]
            file.seek(place)
            file.write(bytes([byte ^ 0x10]))
        return path

    def dump(self, kind, path, *options, code):
        return self.output_of("varve-tool", "dump", *options, kind, path, code=code).decode()

    def keys_in(self, dump):
        return re.findall(r"(?m)^(k\d+) ", dump)

    def assert_dump_skips_only_the_damage(self, kind, path, lost_keys_max):
        text = self.dump(kind, path, code=ToolExit.DAMAGED)
        lines = parse_json_lines(self.dump(kind, path, "--json", code=ToolExit.DAMAGED))

        keys = self.keys_in(text)
        self.assertEqual((keys[0], keys[-1], keys), (self.KEYS[0], self.KEYS[-1], sorted(keys)))
        self.assertIn(len(self.KEYS) - len(keys), range(1, lost_keys_max + 1))
        self.assertRegex(text, r"(?m)^\*\*\* damaged at byte \d+: ")
        self.assertEqual(sum("key" in line for line in lines), len(keys))
        self.assertEqual(sum("damaged" in line for line in lines), 1)

    def test_dump_of_a_table_skips_only_the_damaged_block(self):
        self.put_500_keys(then=["flush"])
        table = self.flip_bit_in_largest("*.sst", at_fraction=0.5)

        # A block has some tens of these keys.
        self.assert_dump_skips_only_the_damage("sst", table, lost_keys_max=100)
        in_range = self.dump(
            "sst", table, "--keys", "--start", "k002", "--end", "k004", code=ToolExit.DAMAGED
        )
        self.assertEqual(in_range.splitlines(), ["k002", "k003"])  # the damage goes to stderr

    def test_dump_reads_the_blocks_of_a_table_whose_end_is_damaged_or_missing(self):
        """Blocks have checksums of their own, so they can be read without the index."""
        self.put_500_keys(then=["flush"])

        # This is near the end of the table's properties, before the footer.
        table = self.flip_bit_in_largest("*.sst", at_fraction=0.998)
        self.assertEqual(self.keys_in(self.dump("sst", table, code=ToolExit.DAMAGED)), self.KEYS)

        os.truncate(table, os.path.getsize(table) // 2)
        keys = self.keys_in(self.dump("sst", table, code=ToolExit.DAMAGED))
        self.assertEqual(keys, self.KEYS[: len(keys)])
        self.assertGreater(len(keys), 150)  # half of the 500, less the block that is cut

    def test_dump_of_a_wal_skips_only_the_damaged_commits(self):
        # Without a server, varve would flush the WAL when it exits.
        daemon = start_daemon(self)
        self.url = daemon.url
        self.put_500_keys()
        daemon.kill()
        os.rename(daemon.data_dir, self.dir + "/data")

        wal = self.flip_bit_in_largest("*.wal", at_fraction=0.5)

        # Each key is a commit of its own, so hardly more than one is lost.
        self.assert_dump_skips_only_the_damage("wal", wal, lost_keys_max=10)

    def test_dump_of_a_manifest_continues_behind_the_damage(self):
        self.put_500_keys(then=["flush", "put a b", "flush", "put a c", "flush"])
        manifest = self.flip_bit_in_largest("manifest*", at_fraction=0.5)

        text = self.dump("manifest", manifest, code=ToolExit.DAMAGED)

        self.assertIn("damaged at byte", text)
        self.assertIn("clean_shutdown 1", text)  # the last record

    def test_dump_prints_range_deletions_and_expiries_in_milliseconds(self):
        """The store never changes. `ranges_write` in compat/test_golden.c has its content."""
        # The sources may belong to another user, whose files root cannot dump in every sandbox.
        store = shutil.copytree(
            harness.TOP / "tests/compat/data/format-3/killed", pathlib.Path(self.dir, "killed")
        )

        wal = self.dump("wal", store / "000004.wal", code=ToolExit.OK)
        manifest = self.dump("manifest", store / "manifest-000001", code=ToolExit.OK)

        self.assertIn(r'delete range from "r\xe6" to "r\xff" at revision 4', wal)
        self.assertIn("| 7258118400.024 |", wal)  # an expiry 24 ms into the year 2200
        self.assertIn(r'+ range from "r\x14" to "r\xc8" at revision 2', manifest)
        self.assertIn(" applied 2", manifest)  # a table already lacks the keys that this deletes

    def verify_deep(self, store="./data", **more):
        return self.output_of("varve-tool", "verify", "--deep", store, **more).decode()

    def test_verify_deep_tells_an_intact_store_from_a_damaged_one_and_changes_nothing(self):
        self.put_500_keys(then=["flush", "put k001 newer"])
        before = read_tree(self.dir)

        report = self.verify_deep(code=ToolExit.OK)

        self.assertIn("intact: 500 keys read", report)
        self.assertTrue(read_tree(self.dir) == before, "the check has changed a file")

        self.flip_bit_in_largest("*.sst", at_fraction=0.5)
        self.verify_deep(code=ToolExit.DAMAGED)

    def test_keys_that_expire_during_a_check_are_not_taken_for_damage(self):
        self.put_500_keys()
        self.varve(
            "batch",
            given=json_lines(
                *(
                    {"op": "put", "key": "k%d" % minutes, "value": "", "ttl": minutes * MINUTE_S}
                    for minutes in range(1, 1000)
                )
            ),
        )
        switches = fault_switches(self.dir)
        switches.set("clock_jumps", ALWAYS)  # by a minute whenever it is read, so a key expires

        self.verify_deep(env=switches.env(), code=ToolExit.OK)

        self.assertGreater(switches.injected_count(), 0, "the clock has not jumped")

    def test_check_works_if_its_copy_is_on_another_file_system(self):
        """The copy beside the store cannot use hard links, as with a store at a mount point."""
        self.put_500_keys(then=["flush"])
        elsewhere = tempfile.mkdtemp(prefix="varve-http-", dir="/dev/shm")
        self.addCleanup(shutil.rmtree, elsewhere)
        os.symlink(self.dir + "/data", elsewhere + "/data")

        self.verify_deep(elsewhere + "/data", code=ToolExit.OK)


class Stress(FolderCase):
    """varve-tool stress succeeds on a correct store, and detects wrong data."""

    def start_stress(self, target, *options):
        return subprocess.Popen(
            [program_path("varve-tool"), "stress", *options, target],
            text=True,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )

    def test_stress_finds_all_values_again_after_it_has_killed_the_store(self):
        stress = self.start_stress(
            self.dir + "/data", "--seconds", "3", "--kill-every", "1s", "--keys", "2000"
        )

        report = stress.communicate(timeout=TIMEOUT_S)[0]

        # It has done real work. Three seconds have room for two kills, or for one if it is slow.
        self.assertEqual(stress.returncode, ToolExit.OK, report)
        self.assertRegex(report, r"\Aright: \d{3,} operations, \d{3,} values checked, [12] kills")

    def test_stress_lets_an_operation_beyond_its_rate_wait_for_the_next_second(self):
        stress = self.start_stress(
            self.dir + "/data", "--operations", "101", "--rate", "100", "--threads", "1"
        )

        report = stress.communicate(timeout=TIMEOUT_S)[0]

        self.assertRegex(report, r"\Aright: 101 operations, .* in [1-9]\d*\.\d s")  # 1 s or more

    def test_stress_fails_if_somebody_else_deletes_its_keys(self):
        self.url, seed = start_daemon(self).url, 7
        prefix = "varve-stress/%016x/" % seed
        stress = self.start_stress(
            self.url, "--seconds", "60", "--seed", str(seed), "--keys", "500"
        )
        harness.until(lambda: int(self.varve("count", prefix)) >= 100)

        self.varve("del", "--prefix", prefix, "--yes")
        report = stress.communicate(timeout=TIMEOUT_S)[0]

        self.assertEqual(stress.returncode, ToolExit.DAMAGED, report)
        self.assertRegex(report, r"\AFAILED: .*\nwrong: .* seed %d\n" % seed)
