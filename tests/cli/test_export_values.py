"""`varve export --format`, which prints only the values, as CSV or JSON Lines."""

import csv
import io
import json
import random
import subprocess

import pytest

import harness
from cli_case import json_lines, program_path, start_daemon
from exit_status import VarveExit
from import_case import ImportCase

DOCUMENTS = 300
SPOOL_CHUNK_BYTES = 1 << 20  # as in csv_spool.c
FOUND_COLUMNS_MAX = 16384  # as in export_values.c
# Random strings consist of what has a meaning to CSV, JSON, the import, or a spreadsheet.
PIECES = [*"\"',;|\t\r\n =+-@{}[]\\#.1aAé😀\u2028\ufeff\uff1d", "\r\n", "=1+1", "-5", "sep=;", "id"]


def random_string(rng, pieces_min=0):
    return "".join(rng.choices(PIECES, k=rng.randint(pieces_min, 5)))


def random_json(rng, depth=0):
    """Any JSON value. Its strings may have a NUL or a lone surrogate."""
    kinds = [
        lambda: random_string(rng) + rng.choice(["", "\0", "\ud83d"]),
        lambda: rng.choice([None, True, False, rng.getrandbits(80), -rng.random()]),
        lambda: [random_json(rng, depth + 1) for _ in range(rng.randrange(3))],
        lambda: {random_string(rng): random_json(rng, depth + 1) for _ in range(rng.randrange(3))},
    ]
    return rng.choice(kinds if depth < 3 else kinds[:2])()


def compact(document):
    return json.dumps(document, separators=(",", ":")).encode()


class ExportCase(ImportCase):
    def store(self, values):
        """Writes {key: bytes}."""
        items = [{"key": key, "value": harness.b64(value)} for key, value in values.items()]
        self.varve("import", given=json_lines(*items, {"count": len(items)}))

    def exported_and_deleted(self, *options):
        text = self.varve("export", *options)
        self.varve("del", "--all", "--yes")
        return text

    def failure_of(self, *options):
        return self.varve_stderr("export", *options, code=VarveExit.OTHER_FAILURE)


@pytest.mark.quick
class RoundTrips(ExportCase):
    """Each document has its key in the field "id"."""

    def test_value_may_have_byte_order_mark(self):
        self.store({"a": '{"id": "a"}'.encode("utf-8-sig")})

        self.assertEqual(self.varve("export", "--format=jsonl"), b'{"id":"a"}\n')
        self.assertEqual(self.varve("export", "--format=csv"), b'"id"\n"a"\n')

    def setUp(self):
        super().setUp()
        self.rng = random.Random(harness.SEED)
        self.url = start_daemon(self).url

    def test_json_comes_back_byte_for_byte(self):
        values = {
            str(number): compact(
                {"id": number, random_string(self.rng) + "x": random_json(self.rng)}
            )
            for number in range(DOCUMENTS)
        }

        for exporting, importing in (
            (["--format", "jsonl"], ["--key", "id"]),
            *((["--encoding", encoding], []) for encoding in ("base64", "utf8", "json")),
        ):
            with self.subTest(exporting, seed=harness.SEED):
                self.store(values)

                text = self.exported_and_deleted(*exporting)

                self.assertEqual(self.imported(text, *importing), values)

    def test_flat_documents_of_strings_come_back_from_csv(self):
        for table in range(10):
            names = sorted({"id"} | {random_string(self.rng, 1) for _ in range(table)})
            self.rng.shuffle(names)
            documents = {
                str(number): {name: random_string(self.rng) for name in names} | {"id": str(number)}
                for number in range(DOCUMENTS // 10)
            }
            with self.subTest(names, seed=harness.SEED):
                self.store({key: compact(document) for key, document in documents.items()})

                text = self.exported_and_deleted("--format", "csv")

                self.assertEqual(
                    self.imported_documents(text, "--key", "id", "--unescape"), documents
                )


@pytest.mark.quick
class Formats(ExportCase):
    def test_json_lines_has_one_line_per_value_and_no_last_line(self):
        self.store({"a": b'{\n  "n": 1.50\n}\n', "b": b"[1]", "c": b"7"})

        self.assertEqual(self.varve("export", "--format", "jsonl"), b'{"n":1.50}\n[1]\n7\n')

    def test_csv_writes_each_type_of_value(self):
        self.store({"1": b'{"a":"x\\"y","b":-1.50,"c":[1,"z"]}', "2": b'{"c":null,"a":true}'})

        text = self.varve("export", "--format", "csv")

        self.assertEqual(text, b'"a","b","c"\n"x""y",-1.50,"[1,""z""]"\ntrue,,\n')

    def test_csv_takes_columns_from_option(self):
        self.store({"1": b'{"a":1}', "2": b'{"b,c":2}'})
        options = "--format", "csv", "--columns", '"b,c", a'

        self.assertEqual(self.varve("export", *options), b'"b,c","a"\n,1\n2,\n')
        self.assertEqual(self.varve("export", "none/", *options), b'"b,c","a"\n')

    def test_formulas_get_apostrophe_but_negative_numbers_do_not(self):
        formulas = ["=1+1", "+1", "-1+1", "@SUM(1)", " =1", "\t=1", "\r=1", "\uff1d1", "'=1"]
        others = ["-1.5", "'twas", "1=1", "a;=1"]
        self.store({"k": compact({cell: cell for cell in formulas + others})})

        text = self.varve_text("export", "--format", "csv")

        expected = ["'" + cell for cell in formulas] + others
        self.assertEqual(list(csv.reader(io.StringIO(text, newline=""))), [expected, expected])

    def test_value_that_does_not_fit_fails_with_its_key(self):
        for value, options, cause in (
            (b"[1]", ["csv", "--columns", "a"], "the value is not a JSON object"),
            (b"[1]", ["csv"], "the value is not a JSON object"),
            (rb'{"a":"\ud83d"}', ["csv"], "a string has a lone surrogate"),
            (b'{"a":1,"a":2}', ["csv"], "the value is not JSON"),
            (b"Ada", ["jsonl"], "the value is not JSON"),
            (b"", ["jsonl"], "the value is not JSON"),
        ):
            with self.subTest(value):
                self.store({"first": b'{"a":1}', "second": value})

                message = self.failure_of("--format", *options)

                self.assertIn("second: " + cause, message)
                self.assertIn("the output is incomplete", message)

    def test_wrong_options_are_rejected(self):
        self.store({"k": b"{}"})

        for options in (
            ["--columns", "a"],
            ["--columns", "a,a", "--format", "csv"],
            ["--columns", "#key,#key", "--format", "csv"],
            ["--columns", '"a', "--format", "csv"],
            ["--encoding", "utf8", "--format", "csv"],
        ):
            self.assertIn(options[0], self.varve_stderr("export", *options, code=VarveExit.USAGE))


@pytest.mark.quick
class Columns(ExportCase):
    def csv_of(self, *options, **more):
        """Returns the rows and the messages."""
        done = self.varve_result("export", "--format", "csv", *options, **more)
        rows = csv.reader(io.StringIO(done.stdout.decode(), newline=""))
        return list(rows), done.stderr.decode()

    def store_large_table(self):
        """Stores rows that fill several chunks of the spool, and returns them. Only the last record
        has the field "late"."""
        texts = [f"{number}\n" + "x" * (SPOOL_CHUNK_BYTES // 10) for number in range(35)]
        values = {f"{number:02}": compact({"text": text}) for number, text in enumerate(texts)}
        self.store(values | {"last": b'{"late":1}'})
        return [["text", "late"], *([text, ""] for text in texts), ["", "1"]]

    def test_all_fields_get_columns_in_order_of_appearance(self):
        self.store({"1": b"{}", "2": b'{"b":2}', "3": rb'{"a":3,"\u0062":4}', "4": b'{"=c":5}'})

        rows, messages = self.csv_of()

        self.assertEqual(
            rows, [["b", "a", "'=c"], ["", "", ""], ["2", "", ""], ["4", "3", ""], ["", "", "5"]]
        )
        self.assertEqual(messages, "")

    def test_large_table_gets_column_of_last_record(self):
        expected = self.store_large_table()

        self.assertEqual(self.csv_of()[0], expected)

    def test_only_large_table_without_columns_needs_temporary_file(self):
        expected = self.store_large_table()
        env = {"TMPDIR": self.dir + "/missing"}

        rows, messages = self.csv_of(env=env, code=VarveExit.OTHER_FAILURE)

        self.assertEqual(rows, [])
        self.assertIn("set TMPDIR, or pass --columns", messages)
        self.assertEqual(self.csv_of("--columns", "text,late", env=env)[0], expected)
        self.assertEqual(self.csv_of("last", env=env)[0], [["late"], ["1"]])

    def test_write_after_header_is_not_exported(self):
        """The table is larger than a pipe, so the export is still running during the write."""
        self.url = start_daemon(self).url
        expected = self.store_large_table()
        command = [program_path("varve"), "--url", self.url, "export", "--format", "csv"]

        with subprocess.Popen(command, stdout=subprocess.PIPE, env=harness.clean_env()) as export:
            header = export.stdout.readline()
            self.varve("put", "last", '{"new":1}')
            text = (header + export.stdout.read()).decode()

        self.assertEqual(export.returncode, VarveExit.OK)
        self.assertEqual(list(csv.reader(io.StringIO(text, newline=""))), expected)

    def test_rows_before_bad_value_are_printed(self):
        self.store({"1": b'{"a":1}', "2": b'{"b":2}', "3": b"Ada"})

        rows, _ = self.csv_of(code=VarveExit.OTHER_FAILURE)

        self.assertEqual(rows, [["a", "b"], ["1", ""], ["", "2"]])

    def test_later_records_cannot_add_columns_without_limit(self):
        wide = compact(dict.fromkeys(range(FOUND_COLUMNS_MAX), 0))
        self.store({"1": wide, "2": b'{"one more":1}'})

        self.assertIn("select some with --columns", self.failure_of("--format", "csv"))

    def test_columns_select_fields_and_key(self):
        self.store({'=k"': rb'{"a":1,"key":2,"other":"\ud83d","\ud83d":3}'})

        rows, messages = self.csv_of("--columns", "key,#key,a")

        self.assertEqual(rows, [["key", "#key", "a"], ["2", "'=k\"", "1"]])
        self.assertEqual(messages, "")

    def test_field_named_like_key_is_not_lost(self):
        self.store({"k": b'{"#key":1,"##key":2}'})

        self.assertEqual(self.csv_of(), ([["#key", "##key"], ["1", "2"]], ""))
        self.assertEqual(
            self.csv_of("--columns", "#key,##key,###key"),
            ([["#key", "##key", "###key"], ["k", "1", "2"]], ""),
        )
        self.assertIn("use ##key", self.csv_of("--columns", "#key")[1])

    def test_key_that_is_not_utf8_fails_only_in_its_column(self):
        self.varve("put", b"\xff", '{"a":1}')

        self.assertEqual(self.csv_of()[0], [["a"], ["1"]])
        self.assertIn("not UTF-8", self.failure_of("--format", "csv", "--columns", "#key"))

    def test_each_column_that_no_record_has_is_named(self):
        self.store({"1": b'{"null":null}', "2": b'{"late":1}'})

        rows, messages = self.csv_of("--columns", "typo,null,late,key")

        self.assertEqual(rows[1:], [["", "", "", ""], ["", "", "1", ""]])
        typo, key = messages.splitlines()
        self.assertIn('no record has the field "typo"', typo)
        self.assertIn("for the key, use #key", key)

    def test_empty_cell_of_only_column_keeps_its_row(self):
        self.store({"1": b"{}", "2": b'{"a":1}', "3": b'{"a":null}'})

        for options in [], ["--columns", "a"]:
            self.assertEqual(self.csv_of(*options)[0], [["a"], [""], ["1"], [""]])
