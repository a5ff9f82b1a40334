"""Commands of small educational databases, as their tutorials show them. Each session runs in a
shell with their folder in PATH, and the output must mean what the tutorial says."""

import contextlib
import json
import os
import pathlib
import re
import shlex
import shutil
import subprocess
import tempfile

import pytest

import harness
from nemesis import fault_switches
from programs import run_varve, varve_path

NAMES = "db", "lsm", "lsm-cli", "olive-cli", "lsm-stress", "lsm-dump", "lsm-wal-dump"


@pytest.mark.quick
class Names(harness.unittest.TestCase):
    def setUp(self):
        self.dir = tempfile.mkdtemp(prefix="varve-names-")
        self.addCleanup(shutil.rmtree, self.dir)
        folder = os.path.dirname(varve_path())
        self.port = harness.free_port()
        self.env = harness.clean_env({"VARVE_LISTEN": "127.0.0.1:%d" % self.port,
                                      "PATH": "%s/aliases:%s:/usr/bin:/bin" % (folder, folder)})

    def run_line(self, line, code=0, url=None, typed=""):
        """Runs a line of a tutorial, and returns its output."""
        if "curl " in line:
            harness.require_program("curl")
        env = dict(self.env, **({"VARVE_URL": url} if url else {}))
        done = subprocess.run(["sh", "-c", line], cwd=self.dir, env=env, input=typed, text=True,
                              capture_output=True, timeout=60, check=False)
        self.assertEqual(done.returncode, code, done.stderr)
        return done.stdout

    def serve(self, line):
        """Runs the line in the background until the test ends, on a free port."""
        with open(self.dir + "/log", "ab") as log:
            server = subprocess.Popen(["sh", "-c", "exec " + line], cwd=self.dir, env=self.env,
                                      stdout=log, stderr=log, stdin=subprocess.DEVNULL)
        self.addCleanup(server.wait)
        self.addCleanup(server.kill)
        url = "http://127.0.0.1:%d" % self.port

        def is_healthy():
            with contextlib.suppress(OSError, harness.ProtocolError):  # it may not listen yet
                with harness.Connection(self.port) as conn:
                    return conn.request("GET", "/health").status == 200
            return False
        harness.until(is_healthy, pathlib.Path(self.dir, "log").read_text)
        return server, url

    def test_help(self):
        for name in NAMES:
            self.assertRegex(self.run_line(name + " --help"), r"\Ausage: %s\b.*\n." % name)
            self.run_line(name + " much too many words", code=2)
        self.assertIn("--max-memtable-size", self.run_line("lsm serve --help"))
        self.assertEqual(os.listdir(self.dir), [])
        self.assertEqual(self.run_line("db set k --help && db get k"), "--help\n")

    def test_small_memtable(self):
        _, url = self.serve("lsm serve --max-memtable-size=10 --sstable-prefix=data")
        self.run_line("for i in $(seq 11); do lsm set k$i v || exit; done", url=url)
        sizes = "for table in data/*.sst; do lsm-dump $table | grep -c ^k; done; :"
        harness.until(lambda: "10" in self.run_line(sizes).split(), "a table of ten keys")

    def test_log_of_lines(self):
        """Designing Data-Intensive Applications: db_set and db_get."""
        self.run_line("db set mykey myvalue")
        self.assertEqual(self.run_line("db get mykey"), "myvalue\n")
        self.run_line("db set mykey newer")
        self.assertEqual(self.run_line("db get mykey"), "newer\n")
        self.assertEqual(self.run_line("cat database"), "mykey,myvalue\nmykey,newer\n")
        self.run_line("db get other", code=1)
        self.run_line("printf 'mykey,torn' >>database")  # as after a crash
        self.assertEqual(self.run_line("db get mykey"), "newer\n")
        with_any = "db set 'a,b' 'x\\y\nz' && db get 'a,b'"
        self.assertEqual(self.run_line(with_any), "x\\y\nz\n")

    def test_log_of_lines_compares_whole_keys(self):
        self.run_line("db set 1 one && db set 1.0 other && db set 1,x third && db set '' ''")
        self.assertEqual(self.run_line("db get 1 && db get ''"), "one\n\n")
        self.run_line("db get .", code=1)
        self.assertEqual(self.run_line("db set k '\\n\\c%s\n' && db get k"), "\\n\\c%s\n\n")

    def test_scripts_find_their_programs(self):
        """They need nothing of varve in PATH, even if they are called through a link."""
        folder = shlex.quote(os.path.dirname(varve_path()))
        self.env["PATH"] = "/usr/bin:/bin"
        self.run_line("ln -s %s/aliases/lsm-stress link && ./link" % folder)
        self.assertEqual(self.run_line(folder + "/aliases/lsm-cli", typed="GET key-099\n"),
                         "value-data-block-099\n")
        self.run_line("flock stress_storage ./link", code=3)

    def test_log_of_lines_waits_for_a_writer(self):
        """db does not truncate a line that another process is still appending."""
        self.run_line("printf 'k,half' >database")
        for command in ("get k", "set k v"):
            self.run_line("flock database timeout 0.3 db " + command, code=124)
        self.assertEqual(self.run_line("echo way >>database && db get k"), "halfway\n")

    def test_server(self):
        """An LSM tree behind HTTP, and its content after it was killed."""
        line = "lsm serve --max-memtable-size=1000 --sstable-prefix=data"
        server, url = self.serve(line)
        self.run_line("lsm set mykey myvalue", url=url)
        self.assertEqual(self.run_line("lsm get mykey", url=url), "myvalue\n")
        self.run_line("lsm get other", code=1, url=url)
        self.run_line("curl -sf -X POST %s/set -H 'Content-Type: application/json' "
                      "-d '{\"key\":\"user123\",\"value\":\"alice\"}'" % url)
        self.assertEqual(self.run_line("curl -sf '%s/get?key=user123'" % url),
                         '{"value":"alice"}\n')
        self.run_line("curl -sf '%s/get?key=user456'" % url, code=22)
        server.kill()
        server.wait()
        _, url = self.serve(line)
        self.assertEqual(self.run_line("lsm get user123", url=url), "alice\n")
        self.assertTrue(os.path.exists(self.dir + "/data/CURRENT"))
        self.run_line("olive-cli put k 'two words'", url=url)
        self.assertEqual(self.run_line("olive-cli get k", url=url), "two words\n")
        self.run_line("olive-cli delete k", url=url)
        self.run_line("olive-cli get k", code=1, url=url)

    def test_a_value_may_look_like_an_option(self):
        for value in ("-5", "--help", "--", "--no-sync"):
            for line in ("lsm set a %s && lsm get a", "olive-cli put b %s && olive-cli get b",
                         "echo PUT c %s | lsm-cli >/dev/null && echo GET c | lsm-cli"):
                with self.subTest(line % value):
                    self.assertEqual(self.run_line(line % value, url="./data"), value + "\n")

        # Options after the value still count.
        self.run_line("olive-cli put b v --if-absent", code=5, url="./data")
        self.run_line("echo PUT c v --if-absent | lsm-cli", code=5, url="./data")

    def test_inspection(self):
        """Fills a store, shows log and tables, reads and writes manually, and compacts."""
        self.run_line("lsm-stress")
        tables = sorted(name for name in os.listdir(self.dir + "/stress_storage")
                        if name.endswith(".sst"))
        self.assertEqual(len(tables), 3)
        self.assertRegex(self.run_line("lsm-wal-dump ./stress_storage/active.wal"),
                         r"\AKEY .*\| VALUE\nkey-099 .* value-data-block-099\n\Z")
        first = self.run_line("lsm-dump ./stress_storage/" + tables[0])
        keys = re.findall(r"(?m)^(key-\d+) .* value-data-block-\d+$", first)
        self.assertEqual(keys, sorted(keys))
        self.assertEqual(keys[0], "key-000")
        said = self.run_line("lsm-cli", typed='GET key-050\nSET key-050 "NewValue"\nGET key-050\n'
                                              'DELETE key-050\nGET key-050\nCOMPACT\nQUIT\n')
        self.assertEqual(said.split("\n"), ["value-data-block-050", "OK", "NewValue", "OK", "(nil)",
                                            "OK", ""])
        left = self.run_line("for file in ./stress_storage/*.sst; do lsm-dump $file; done")
        self.assertIn("key-049", left)
        self.assertNotIn("key-050", left)  # neither the value nor a tombstone

    def test_repl(self):
        """PUT, GET, DELETE, STATS and QUIT."""
        said = self.run_line("lsm-cli", typed="PUT name Ada\nGET name\nSTATS\nDELETE name\n"
                                              "GET name\nQUIT\n").split("\n")
        self.assertEqual((said[:2], said[-3:]), (["OK", "Ada"], ["OK", "(nil)", ""]))


@pytest.mark.quick
class Dump(harness.unittest.TestCase):
    """varve-tool dump reports damage where it is, and prints all intact data around it."""

    def setUp(self):
        self.dir = tempfile.mkdtemp(prefix="varve-dump-")
        self.addCleanup(shutil.rmtree, self.dir)
        self.tool = os.path.join(os.path.dirname(varve_path()), "varve-tool")

    def fill(self, *more):
        """Makes a store with 500 commits. Returns its files of one kind."""
        lines = "".join("put k%03d %s\n" % (i, "v" * 100) for i in range(500))
        run_varve(self.dir + "/data", "shell", given=(lines + "\n".join(more)).encode())

    def flip(self, ending, share):
        """Changes a byte of the largest file of a kind, at the fraction `share` of its size."""
        paths = [os.path.join(self.dir, "data", name) for name in os.listdir(self.dir + "/data")]
        path = max((path for path in paths if ending in path), key=os.path.getsize)
        with open(path, "r+b") as file:
            place = int(len(file.read().rstrip(b"\0")) * share)
            file.seek(place)
            byte = file.read(1)[0]
            file.seek(place)
            file.write(bytes([byte ^ 0x10]))
        return path

    def dump(self, kind, path, code, *options):
        done = subprocess.run([self.tool, "dump", *options, kind, path], capture_output=True,
                              text=True, timeout=60, check=False)
        self.assertEqual(done.returncode, code, done.stderr)
        return done.stdout

    def check(self, kind, path, least):
        """The first and the last key must be printed, some may be missing, and the damage must
        be located."""
        text = self.dump(kind, path, 1)
        keys = re.findall(r"(?m)^k(\d+) ", text)
        self.assertEqual((keys[0], keys[-1], keys), ("000", "499", sorted(keys)))
        self.assertGreaterEqual(len(keys), least)
        self.assertLess(len(keys), 500)
        self.assertRegex(text, r"(?m)^\*\*\* damaged at byte \d+: ")
        lines = [json.loads(line) for line in self.dump(kind, path, 1, "--json").splitlines()]
        self.assertEqual(sum("key" in line for line in lines), len(keys))
        self.assertEqual(sum("damaged" in line for line in lines), 1)

    def test_table(self):
        self.fill("flush")
        path = self.flip(".sst", 0.5)
        self.check("sst", path, 400)
        self.assertEqual(self.dump("sst", path, 1, "--keys", "--start", "k002", "--end", "k004")
                         .splitlines()[:2], ["k002", "k003"])

    def test_table_without_its_index(self):
        """Blocks have checksums, so they are readable even if the end of the file is missing."""
        self.fill("flush")
        path = self.flip(".sst", 0.998)  # near the end of the properties, before the footer
        keys = re.findall(r"(?m)^k(\d+) ", self.dump("sst", path, 1))
        self.assertEqual(keys, ["%03d" % i for i in range(500)])
        os.truncate(path, os.path.getsize(path) // 2)
        keys = re.findall(r"(?m)^k(\d+) ", self.dump("sst", path, 1))
        self.assertEqual(keys, ["%03d" % i for i in range(len(keys))])
        self.assertGreater(len(keys), 150)

    def test_ranges_and_milliseconds(self):
        store = os.path.join(os.path.dirname(__file__), "../compat/data/format-3/killed/")
        log = self.dump("wal", store + "000004.wal", 0)
        self.assertIn(r'delete range from "r\xe6" to "r\xff" at revision 4', log)
        self.assertIn("| 7258118400.024 |", log)
        manifest = self.dump("manifest", store + "manifest-000001", 0)
        self.assertIn(r'+ range from "r\x14" to "r\xc8" at revision 2', manifest)
        self.assertIn(" applied 2", manifest)

    def test_check_while_keys_expire(self):
        """A key expires whenever the tool reads the clock."""
        put = b'{"op": "put", "key": "k%d", "value": "", "ttl": %d}\n'
        self.fill()
        done = run_varve(self.dir + "/data", "batch",
                         given=b"".join(put % (i, 60 * i) for i in range(1, 1000)))
        self.assertEqual(done.returncode, 0, done.stderr)
        switches = fault_switches(self.dir)
        switches.set("clock_jumps", 1000000)
        done = subprocess.run([self.tool, "check", "--deep", self.dir + "/data"], text=True,
                              env={**os.environ, **switches.env()}, capture_output=True,
                              timeout=60, check=False)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        self.assertGreater(switches.injected_count(), 0)

    def test_check_of_a_store_on_another_file_system(self):
        """The copy beside the store cannot use hard links, as with a store at a mount point."""
        self.fill("flush")
        elsewhere = tempfile.mkdtemp(prefix="varve-http-", dir="/dev/shm")
        self.addCleanup(shutil.rmtree, elsewhere)
        os.symlink(self.dir + "/data", elsewhere + "/data")
        done = subprocess.run([self.tool, "check", "--deep", elsewhere + "/data"], text=True,
                              capture_output=True, timeout=60, check=False)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def test_check(self):
        """The command reports whether the store is undamaged, and changes nothing."""
        self.fill("flush", "put k001 newer")

        def check():
            done = subprocess.run([self.tool, "check", "--deep", self.dir + "/data"], text=True,
                                  capture_output=True, timeout=60, check=False)
            return done.returncode, done.stdout + done.stderr

        def content():
            files = [os.path.join(path, name) for path, _, names in os.walk(self.dir)
                     for name in names]
            return {file: pathlib.Path(file).read_bytes() for file in files}
        before = content()
        code, said = check()
        self.assertEqual(code, 0, said)
        self.assertIn("intact: 500 keys read", said)
        self.assertEqual(content(), before)
        self.flip(".sst", 0.5)
        self.assertEqual(check()[0], 1)

    def test_log(self):
        # A client that opens the store flushes the log when it ends, so this test needs a server
        # that is killed.
        daemon = harness.Daemon()
        self.addCleanup(daemon.remove)
        daemon.start()
        ops = "".join("put k%03d %s\n" % (i, "v" * 100) for i in range(500))
        run_varve(daemon.url, "shell", given=ops.encode())
        daemon.kill()
        os.rename(daemon.data_dir, self.dir + "/data")
        self.check("wal", self.flip(".wal", 0.5), 490)

    def test_manifest(self):
        self.fill("flush", "put a b", "flush", "put a c", "flush")
        path = self.flip("manifest", 0.5)
        text = self.dump("manifest", path, 1)
        self.assertIn("damaged at byte", text)
        self.assertIn("clean_shutdown 1", text)


class Stress(harness.unittest.TestCase):
    """varve-tool stress succeeds on a correct store, and detects wrong data."""

    def run_stress(self, target, *options):
        tool = os.path.join(os.path.dirname(varve_path()), "varve-tool")
        return subprocess.Popen([tool, "stress", *options, target], stdout=subprocess.PIPE,
                                stderr=subprocess.STDOUT, text=True)

    def test_kills(self):
        with tempfile.TemporaryDirectory(prefix="varve-stress-") as folder:
            process = self.run_stress(folder + "/data", "--seconds", "3", "--kill-every", "1s",
                                      "--keys", "2000")
            said = process.communicate(timeout=60)[0]
        self.assertEqual(process.returncode, 0, said)
        self.assertRegex(said, r"\Aright: \d{3,} operations, \d{3,} values checked, [12] kills")

    def test_rate(self):
        """The 101st operation has to wait for the next second."""
        with tempfile.TemporaryDirectory(prefix="varve-stress-") as folder:
            process = self.run_stress(folder + "/data", "--operations", "101", "--rate", "100",
                                      "--threads", "1")
            said = process.communicate(timeout=60)[0]
        self.assertRegex(said, r"\Aright: 101 operations, .* in [1-9]\d*\.\d s")

    def test_foreign_changes_are_detected(self):
        daemon = harness.Daemon()
        self.addCleanup(daemon.remove)
        daemon.start()
        url = daemon.url
        process = self.run_stress(url, "--seconds", "60", "--seed", "7", "--keys", "500")
        prefix = "varve-stress/%016x/" % 7
        harness.until(lambda: int(run_varve(url, "count", prefix).stdout) >= 100)
        run_varve(url, "del", "--prefix", prefix, "--yes")
        said = process.communicate(timeout=60)[0]
        self.assertEqual(process.returncode, 1, said)
        self.assertRegex(said, r"\AFAILED: .*\nwrong: .* seed 7\n")
