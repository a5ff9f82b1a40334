"""`varve export --format`, which prints only the values, as CSV or JSON Lines."""

import csv
import io
import json
import random

import pytest

import harness
from cli_case import json_lines, start_daemon
from exit_status import VarveExit
from import_case import ImportCase

DOCUMENTS = 300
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

    def test_csv_takes_columns_from_first_record(self):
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
            (b'{"a":1,"b":2}', ["csv"], 'the field "b" has no column'),
            (b'{"a":1,"b":2}', ["csv", "--columns", "a"], 'the field "b" has no column'),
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
            ["--columns", '"a', "--format", "csv"],
            ["--encoding", "utf8", "--format", "csv"],
        ):
            self.assertIn(options[0], self.varve_stderr("export", *options, code=VarveExit.USAGE))
