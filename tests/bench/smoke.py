#!/usr/bin/python3
"""Shows with tiny sizes that the benchmarks still work. The gate runs it; nothing is measured.

smoke.py BUILD verify ENGINE    runs varve-bench, which checks what it reads back
smoke.py BUILD script NAME      runs NAME.sh of this folder, and checks its tables
"""

import json
import os
import re
import subprocess
import sys
import tempfile
import unittest

BUILD, MODE, NAME = sys.argv[1:]
HERE = os.path.dirname(os.path.abspath(__file__))
# Every key shape and value kind. The two are independent, so this omits the other combinations.
DATA = [("decimal", "binary"), ("path", "json"), ("uuid", "json"), ("time", "json")]


def run_varve_bench(*options):
    return subprocess.run(
        [os.path.join(BUILD, "tests/bench/varve-bench"), f"--engine={NAME}", *options],
        capture_output=True,
        text=True,
        check=False,
    )


class VerifiedRun(unittest.TestCase):
    def test_workloads_read_back_what_they_have_written(self):
        """varve-bench fails if a key is missing or out of order, or has another key's value. With
        --verify, each scan also compares all values with a model of the last writes."""
        for shape, kind in DATA:
            with self.subTest(keys=shape, values=kind):
                self.check_all_workloads(f"--keys={shape}", f"--values={kind}")

    def check_all_workloads(self, *data_options):
        keys = 2000
        memtable = "64K"  # the smallest; the keys fill several, so that reads meet tables too
        one_op_per_key = [
            "fillseq",
            "readseq",
            "filluniquerandom",
            "overwrite",
            "readrandom",
            "readhot",
            "readmissing",
            "multireadrandom",
            "seekrandom",
            "scanrandom",
            "scanreverse",
            "scanlatest",
            "readwhilewriting",
            "readseq",
            "readreverse",
            "deleterandom",
        ]
        after_deletes = ["readseq", "scanlatest", "compact", "readreverse"]
        ycsb = ["ycsba", "ycsbb", "ycsbc", "ycsbd", "ycsbe", "ycsbf"]
        workloads = [*one_op_per_key, *after_deletes, *ycsb, "scanlatest", "dropcaches", "readseq"]

        done = run_varve_bench(
            f"--num={keys}",
            f"--memtable-bytes={memtable}",
            "--scan-keys=20",
            *data_options,
            "--verify",
            "--json",
            "--benchmarks=" + ",".join(workloads),
        )

        self.assertEqual((done.returncode, done.stderr), (0, ""))
        reports = [json.loads(line) for line in done.stdout.splitlines()]
        self.assertEqual([report["workload"] for report in reports], workloads)
        last = {report["workload"]: report for report in reports}
        for report in reports[: len(one_op_per_key)] + [last[name] for name in ycsb]:
            self.assertEqual(report["ops"], keys, report["workload"])

        # An operation of a scan is a key that it has found. As many random deletes as there are
        # keys miss each key with a probability of 1 / e, which is 0.37.
        keys_left = reports[len(one_op_per_key)]["ops"]
        self.assertAlmostEqual(keys_left / keys, 0.37, delta=0.05)
        self.assertEqual(last["readreverse"]["ops"], keys_left)

        # Of YCSB's workloads, only D and E add keys, and they write nothing else.
        inserted = last["ycsbd"]["puts"] + last["ycsbe"]["puts"]
        self.assertGreater(inserted, 0)
        self.assertEqual(last["readseq"]["ops"], keys_left + inserted)

    def test_batches_and_scans_read_as_many_entries_as_they_claim(self):
        """The scripts name these lengths in their rows. A shorter read would only look faster."""
        reads, scan_keys, batch_keys = 10, 5, 100
        entry_bytes = 16 + 100  # the default sizes of a key and a value

        # With the default seed, no scan starts so near to an end of the store that it stops early.
        done = run_varve_bench(
            "--num=2000",
            f"--reads={reads}",
            f"--scan-keys={scan_keys}",
            "--json",
            "--benchmarks=fillseq,dropcaches,multireadrandom,scanrandom,scanreverse,scanlatest",
        )

        self.assertEqual((done.returncode, done.stderr), (0, ""))
        reports = map(json.loads, done.stdout.splitlines())
        read_bytes = {report["workload"]: report["user_bytes"] for report in reports}
        self.assertEqual(read_bytes["multireadrandom"], reads * batch_keys * entry_bytes)
        self.assertEqual(read_bytes["scanrandom"], reads * scan_keys * entry_bytes)
        self.assertEqual(read_bytes["scanreverse"], reads * scan_keys * entry_bytes)
        self.assertEqual(read_bytes["scanlatest"], reads * (1 + 20) * entry_bytes)  # seek and steps

    def test_scanlatest_handles_both_ends_of_the_store(self):
        """With one key, the bound is past the last key, and the first step leaves the store."""
        reads, entry_bytes = 3, 16 + 100

        done = run_varve_bench(
            "--num=1", f"--reads={reads}", "--verify", "--json", "--benchmarks=fillseq,scanlatest"
        )

        self.assertEqual((done.returncode, done.stderr), (0, ""))
        report = json.loads(done.stdout.splitlines()[-1])
        self.assertEqual(report["user_bytes"], reads * entry_bytes)

    def test_scanlatest_fails_if_a_step_skips_a_key(self):
        """One key of 1,000 is deleted. A scan is 20 times as likely to step over it as to seek it,
        and with the default seed, that happens first."""
        store = [f"--db={self.enterContext(tempfile.TemporaryDirectory())}", "--num=1000"]
        filled = run_varve_bench(*store, "--writes=1", "--benchmarks=fillseq,deleterandom")
        self.assertEqual((filled.returncode, filled.stderr), (0, ""))

        done = run_varve_bench(*store, "--use-existing-db", "--benchmarks=scanlatest")

        self.assertEqual(done.returncode, 1)
        self.assertIn("was written but is not found by a backward scan", done.stderr)

    def test_threads_load_every_time_key(self):
        """readseq fails unless it finds every key. The count divides evenly among neither the
        threads nor the devices, which have 100 reports each."""
        keys, threads = 2345, 3

        done = run_varve_bench(
            f"--num={keys}",
            f"--threads={threads}",
            "--keys=time",
            "--json",
            "--benchmarks=filluniquerandom,readseq",
        )

        self.assertEqual((done.returncode, done.stderr), (0, ""))
        self.assertEqual(json.loads(done.stdout.splitlines()[-1])["ops"], threads * keys)

    def test_unsupported_data_options_are_rejected(self):
        """Ignoring an option would measure something other than what the command says."""
        complaints = {
            "--keys=path --key-bytes=16": "--keys=path cannot be used with --key-bytes",
            "--keys=uuid --families=4": "--keys=uuid cannot be used with --key-bytes or --families",
            "--keys=time --num=1000000001": "--keys=time allows 1000000000",
            "--values=json --value-bytes=31": "--values=json needs at least 32",
        }
        for options, complaint in complaints.items():
            with self.subTest(options):
                done = run_varve_bench(*options.split())

                self.assertEqual(done.returncode, 2)
                self.assertIn(complaint, done.stderr)

    def test_rate_and_duration_limit_the_operations(self):
        """A busy machine may drop operations, but never starts more than were scheduled."""
        rate, seconds = 200, 1

        done = run_varve_bench(
            "--num=2000",
            f"--rate={rate}",
            f"--duration={seconds}s",
            "--json",
            "--benchmarks=fillseq,overwrite",
        )

        self.assertEqual((done.returncode, done.stderr), (0, ""))
        overwrite = json.loads(done.stdout.splitlines()[-1])
        self.assertEqual(overwrite["rate"], rate)
        self.assertLessEqual(overwrite["ops"], rate * seconds)

    def test_run_fails_if_the_store_lacks_keys(self):
        """If varve-bench accepted wrong results, a run that passes would prove nothing."""
        complaints = {
            "readrandom": "was written but is not found",
            "multireadrandom": "was written but is not found",
            "seekrandom": "was written but is not found by a seek",
            "scanreverse": "was written but is not found by a seek",
            "scanlatest": "was written but is not found by a backward scan",
            "readseq": "read 1000 entries, but 2000 keys were written",
        }
        folder = self.enterContext(tempfile.TemporaryDirectory())
        filled = run_varve_bench(f"--db={folder}", "--num=1000", "--benchmarks=fillseq")
        self.assertEqual((filled.returncode, filled.stderr), (0, ""))

        for workload, complaint in complaints.items():
            with self.subTest(workload):
                done = run_varve_bench(
                    f"--db={folder}", "--use-existing-db", "--num=2000", f"--benchmarks={workload}"
                )

                self.assertEqual(done.returncode, 1)  # a failed run; 2 would be a wrong option
                self.assertIn(complaint, done.stderr)

    def test_run_fails_if_the_store_has_other_data(self):
        """Also shows that --keys and --values affect what is written."""
        complaints = {
            "--keys=uuid --values=json --benchmarks=readrandom": "was written but is not found",
            "--keys=time --values=json --benchmarks=readseq": "was never written",
            "--keys=path --values=binary --benchmarks=readrandom": "value that was never written",
        }
        store = [f"--db={self.enterContext(tempfile.TemporaryDirectory())}", "--num=1000"]
        filled = run_varve_bench(*store, "--keys=path", "--values=json", "--benchmarks=fillseq")
        self.assertEqual((filled.returncode, filled.stderr), (0, ""))

        for options, complaint in complaints.items():
            with self.subTest(options):
                done = run_varve_bench(*store, "--use-existing-db", *options.split())

                self.assertEqual(done.returncode, 1)
                self.assertIn(complaint, done.stderr)


# The settings of all scripts. Each script explains its own at its top.
TINY_SIZES = {
    "JEMALLOC": "",
    "ROUNDS": "1",
    "NUM": "50",
    "KEY_SHAPE": "",
    "VALUE_KIND": "",
    "THREADS": "2",
    "SECONDS_EACH": "1",
    "READS": "300",
    "KEYS": "1000",
    "MEMTABLE": "64K",
    "LENGTH": "30",
    "LOOPS": "8",
    "CLIENTS": "4",
    "REQUESTS": "300",
}
SCRIPTS_WITH_DATA_SETTINGS = ["engine", "engine_ycsb", "lmdb"]
SCENARIOS = [
    "cache",
    "retention",
    "retention-8-logs",
    "retention-by-range",
    "builds",
    "purge",
    "queue",
    "slow-queue",
    "lock-and-update",
    "sessions",
    "text-log",
    "documents",
    "overwrites",
]
COLD_READS = [
    "get",
    "batch of 100 gets",
    "seek and 4 nexts",
    "scan of 1,000 keys",
    "reverse scan of 1,000 keys",
]
# For each script, the titles of its tables and their rows.
TABLES = {
    "lmdb": {
        "read": [
            f"{state}, {read}"
            for state in ("compacted", "fresh", "overwritten", "compacted, 4 families")
            for read in ("get", "seek", "next", "20 steps back")
        ],
        "two threads": ["get", "seek"],
    },
    "engine": {
        "workload": [
            "fillseq",
            "fillrandom",
            "fillsync",
            "overwrite",
            "readrandom",
            "readmissing",
            "readseq",
            "seekrandom",
            "scanlatest",
            "readrandom, compacted",
            "readhot, compacted",
            "readseq, compacted",
            "readrandom, beyond the cache",
            "seekrandom, beyond the cache",
            "fillsync, 2 threads",
            "readrandom, 2 threads",
            "readwhilewriting, 2 threads",
        ]
    },
    "engine_ycsb": {
        "workload": [
            "A: 50 % reads, 50 % updates",
            "B: 95 % reads, 5 % updates",
            "C: only reads",
            "D: 95 % reads of the newest keys, 5 % inserts",
            "E: 95 % scans of 1 to 100 keys, 5 % inserts",
            "F: 50 % reads, 50 % read-modify-writes",
        ]
    },
    "cold": {"cold read": COLD_READS, "from the disk": COLD_READS},
    "scenarios": {
        "write amplification": SCENARIOS,
        "space amplification": SCENARIOS,
        "CPU time": SCENARIOS,
    },
    "counter": {
        "HTTP, loops": ["8"],
        "refused, loops": ["8"],
        "Redis port, loops": ["8"],
        "per sync, loops": ["8"],
    },
}
# For each script, the columns that all its tables have.
COLUMNS = {
    "lmdb": ["varve", "LMDB", "vs. LMDB"],
    "engine": [
        "varve",
        "varve, crc in software",
        "LevelDB",
        "RocksDB",
        "tuned RocksDB",
        "vs. best peer",
        "the same, crc in software",
    ],
    "engine_ycsb": ["varve", "LevelDB", "RocksDB", "tuned RocksDB", "vs. best peer"],
    "scenarios": [
        "varve, tiered",
        "varve, leveled",
        "RocksDB",
        "tiered/RocksDB",
        "leveled/RocksDB",
    ],
}
# The columns of each table, by its title, for a script whose tables differ in them.
COLUMNS_BY_TITLE = {
    "cold read": ["varve", "LevelDB", "RocksDB", "tuned RocksDB", "vs. best peer"],
    "from the disk": ["varve", "LevelDB", "RocksDB", "tuned RocksDB"],
    "HTTP, loops": ["add", "get and put", "put", "webdis INCR", "add/put", "add/webdis"],
    "refused, loops": ["add", "get and put", "put", "webdis INCR"],
    "Redis port, loops": ["INCR", "SET", "Redis INCR", "Redis SET", "INCR/SET", "INCR/Redis"],
    "per sync, loops": ["add", "get and put", "put", "INCR", "SET"],
}


def parse_markdown_tables(text):
    """Returns the title, the columns and the rows of each table. A row is a list of its cells, of
    which the first is its name."""
    tables = []
    for table in re.findall(r"(?:^\|.*\n)+", text, re.M):
        (title, *columns), _rule, *rows = (line[2:-2].split(" | ") for line in table.splitlines())
        tables.append((title, columns, rows))
    return tables


def may_be_empty(row_name, column, cells):
    if "crc in software" in column:
        # engine.sh measures that only with one thread, and within the cache.
        return "threads" in row_name or "beyond the cache" in row_name
    if column.endswith("/RocksDB"):
        return cells["RocksDB"] == "0"  # it has flushed nothing, so there is no ratio
    return False


def run_script(**settings):
    # varved would refuse the variables of the tests, such as VARVE_BUDGET, as unknown settings.
    inherited = {k: v for k, v in os.environ.items() if not k.startswith("VARVE_")}
    done = subprocess.run(
        ["sh", os.path.join(HERE, NAME + ".sh")],
        env=inherited | {"SHOW_BUILD": BUILD} | TINY_SIZES | settings,  # so it builds nothing
        capture_output=True,
        text=True,
        check=False,
    )
    print(done.stdout, done.stderr, sep="")
    return done


class Script(unittest.TestCase):
    def test_script_prints_its_tables_with_a_figure_in_every_cell(self):
        """results.py finds the figures for README.md by the names of rows and columns."""
        done = run_script()

        self.assertEqual(done.returncode, 0)
        tables = parse_markdown_tables(done.stdout)
        self.assertEqual([title for title, _, _ in tables], list(TABLES[NAME]))
        for title, columns, rows in tables:
            self.assertEqual(columns, COLUMNS_BY_TITLE.get(title) or COLUMNS[NAME])
            self.assertEqual([row_name for row_name, *_ in rows], TABLES[NAME][title])
            for row_name, *figures in rows:
                cells = dict(zip(columns, figures, strict=True))
                for column, cell in cells.items():
                    if not may_be_empty(row_name, column, cells):
                        self.assertRegex(cell, r"^\d", f"{title}: {row_name}: {column}")

    @unittest.skipUnless(NAME in SCRIPTS_WITH_DATA_SETTINGS, "its keys and values are fixed")
    def test_script_measures_other_keys_and_values(self):
        done = run_script(KEY_SHAPE="path", VALUE_KIND="json")

        self.assertEqual(done.returncode, 0)
        self.assertIn("path keys with json values", done.stdout)
        row_names = [row_name for row_name, *_ in parse_markdown_tables(done.stdout)[0][2]]
        all_row_names = next(iter(TABLES[NAME].values()))
        self.assertEqual(row_names, [name for name in all_row_names if "families" not in name])

    @unittest.skipUnless(NAME in SCRIPTS_WITH_DATA_SETTINGS, "its keys and values are fixed")
    def test_script_passes_keys_and_values_to_varve_bench(self):
        """The tables look alike for all data, but only varve-bench rejects an unknown choice."""
        for setting, option in {"KEY_SHAPE": "--keys", "VALUE_KIND": "--values"}.items():
            with self.subTest(setting):
                done = run_script(**{setting: "unknown"})

                self.assertEqual(done.returncode, 1)
                self.assertRegex(done.stderr, f"varve-bench: {option}.*unknown")


if __name__ == "__main__":
    unittest.main(argv=[sys.argv[0], {"verify": "VerifiedRun", "script": "Script"}[MODE]])
