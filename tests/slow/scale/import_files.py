"""The checks of import_files.sh."""

import base64
import csv
import io
import json
import os
import pathlib
import re
import subprocess

import harness
from exit_status import VarveExit
from programs import run_varve, varve_path

# Files below /usr/share, each with its key field and further options.
REAL_FILES = [
    ("ieee-data/oui.csv", "Assignment", "--last-wins"),  # a few numbers were assigned twice
    ("ieee-data/oui36.csv", "Assignment"),
    ("ieee-data/mam.csv", "Assignment"),
    ("ieee-data/iab.csv", "Assignment"),
    ("distro-info/debian.csv", "series", "--allow-short-rows"),
    ("distro-info/ubuntu.csv", "series", "--allow-short-rows"),
    ("iso-codes/json/iso_15924.json", "alpha_4"),
    ("iso-codes/json/iso_3166-1.json", "alpha_2"),
    ("iso-codes/json/iso_3166-2.json", "code"),
    ("iso-codes/json/iso_3166-3.json", "alpha_4"),
    ("iso-codes/json/iso_4217.json", "numeric"),
    ("iso-codes/json/iso_639-2.json", "alpha_3"),
    ("iso-codes/json/iso_639-3.json", "alpha_3"),
    ("iso-codes/json/iso_639-5.json", "name"),
]
HASHES_MAX = 7000000  # as in loader.c
PEAK_MIB_MAX = 200


def read_by_python(path):
    with open(path, encoding="utf-8", newline="") as file:
        if path.endswith(".json"):
            [records] = json.load(file).values()
            return records
        header, *rows = csv.reader(file)
        return [dict(zip(header, row)) for row in rows]


def damaged_versions(text):
    """Yields the CSV cut at each byte, and with each comma or line end removed or doubled."""
    for size in range(len(text)):
        yield text[:size]
    for found in re.finditer(rb",|\r\n", text):
        for times in 0, 2:
            yield text[: found.start()] + found[0] * times + text[found.end() :]


class Import(harness.ProcessCase):
    def varve(self, *args, launcher=()):
        """Returns the CompletedProcess of a command that must succeed, however long it takes."""
        done = subprocess.run(
            [*launcher, varve_path(), "--url", self.daemon.url, *args],
            capture_output=True,
            text=True,
            check=False,
        )
        self.assertEqual(done.returncode, 0, done.stderr)
        return done

    def test_real_files_equal_what_python_reads(self):
        for name, field, *options in REAL_FILES:
            path = "/usr/share/" + name
            expected = {record[field]: record for record in read_by_python(path)}
            self.varve("del", "--all", "--yes")

            summary = self.varve("import", path, "--key", field, *options).stderr

            *items, _last_line = map(json.loads, self.varve("export").stdout.splitlines())
            stored = {item["key"]: json.loads(base64.b64decode(item["value"])) for item in items}
            self.assertEqual(stored, expected, name)
            self.assertRegex(summary, "^%d keys written" % len(expected))
            print(name, summary, end="")

    def test_a_damaged_table_is_refused_or_has_all_cells_in_each_row(self):
        lines = pathlib.Path("/usr/share/ieee-data/oui.csv").read_bytes().splitlines(keepends=True)
        header_and_twenty_rows = b"".join(lines[:21])
        accepted = refused = 0

        for number, text in enumerate(damaged_versions(header_and_twenty_rows)):
            prefix = "%d/" % number
            done = run_varve(
                self.daemon.url, "import", "--key", prefix + "{Assignment}", given=text
            )
            if done.returncode != VarveExit.OK:
                expected = VarveExit.USAGE if text else VarveExit.OTHER_FAILURE
                self.assertEqual(done.returncode, expected, done.stderr)
                refused += 1
                continue

            header, *rows = filter(None, csv.reader(io.StringIO(text.decode(), newline="")))
            exported = self.varve("export", prefix, "--encoding", "json").stdout.splitlines()[:-1]
            self.assertCountEqual(
                [json.loads(line)["value"] for line in exported],
                [dict(zip(header, row, strict=True)) for row in rows],
                text,
            )
            accepted += 1
        print("%d damaged tables were refused, and %d have all their cells" % (refused, accepted))

    def check_large_file(self, opening, record, separator, closing):
        """`record` is a format with a place for the number in its field "id"."""
        count = int(os.environ["MEGABYTES"]) * 1000000 // len(record % 0 + separator)
        path = pathlib.Path(self.daemon.dir, "large")
        with open(path, "wb") as file:
            file.write(opening + record % 0)
            file.writelines(separator + record % number for number in range(1, count))
            file.write(closing)

        done = self.varve("import", path, "--key", "id", launcher=["time", "--format=%M"])

        peak_mib = int(done.stderr.split()[-1]) / 1024
        print("%d bytes, %d keys, a peak of %d MiB" % (path.stat().st_size, count, peak_mib))
        self.assertLess(peak_mib, PEAK_MIB_MAX)
        self.assertEqual(int(self.varve("count").stdout), count)
        self.assertEqual("was full" in done.stderr, count > HASHES_MAX)

    def test_a_large_table_takes_little_memory_and_says_if_it_has_too_many_keys_to_compare(self):
        self.check_large_file(b"id,text\n", b"%09d," + b"x" * 260, b"\n", b"\n")

    def test_a_large_array_on_one_line_takes_little_memory(self):
        record = b'{"id":"%09d","text":"' + b"x" * 2000 + b'"}'
        self.check_large_file(b'{"all":[', record, b",", b"]}")
