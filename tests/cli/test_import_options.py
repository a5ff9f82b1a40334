"""The dry run of `varve import`, its key templates, --ttl, and --rejects."""

import json
import os
import pathlib

import pytest

import tokens
from cli_case import DAY_S, HOUR_S, MINUTE_S, json_lines, start_daemon
from constants import KEY_BYTES_MAX, KIB
from exit_status import VarveExit
from import_case import BATCH_KEYS, ImportCase

BAD_RECORDS_SHOWN = 20  # as in report.c


def pairs(numbers):
    return b"".join(b"%d,v\n" % number for number in numbers)


@pytest.mark.quick
class DryRun(ImportCase):
    def test_shows_sample_keys_without_creating_store(self):
        message = self.varve_stderr(
            "import", "--csv", "--add", "n/", "--dry-run", given=pairs(range(7))
        )

        self.assertEqual(
            message,
            "sample keys:\n  n/0\n  n/1\n  n/2\n  n/3\n  n/4\n"
            "7 keys would be written (7 new, 0 replaced)\n",
        )
        self.assertEqual(list(pathlib.Path(self.dir).iterdir()), [])

    def test_counts_new_and_replaced_keys_and_changes_nothing(self):
        """The input spans two batches and ends with a duplicate. Each third key exists."""
        total = BATCH_KEYS + 100
        existing = range(0, total, 3)

        for url in "./data", start_daemon(self).url:
            self.url = url
            self.varve("import", "--csv", given=pairs(existing))
            before = self.varve("export")  # its last line has the store's revision

            summary = self.varve_json(
                *("import", "--csv", "--last-wins", "--dry-run", "--json"),
                given=pairs([*range(total), 0]),
            )

            self.assertEqual(
                (summary["written"], summary["replaced"], summary["duplicates"]),
                (total, len(existing), 1),
            )
            self.assertEqual(self.varve("export"), before)

    def test_predicts_what_if_absent_keeps(self):
        self.varve("put", "0", "old")

        message = self.varve_stderr(
            "import", "--csv", "--if-absent", "--dry-run", given=pairs(range(3))
        )

        self.assertIn("\n2 keys would be written, 1 existing one kept\n", message)

    def test_does_not_claim_to_know_keys_that_token_cannot_read(self):
        path = self.dir + "/tokens"
        tokens.write_private(path, tokens.token_lines(tokens.TOKENS))
        self.url = start_daemon(self, "--token-file", path).url
        env = {"VARVE_CLIENT_TOKEN": tokens.TOKENS["writer"][1]}

        done = self.varve_result(
            "import", "--csv", "--if-absent", "--dry-run", "--json", given=pairs([1]), env=env
        )

        summary = json.loads(done.stdout)
        self.assertEqual((summary["written"], summary["kept"], summary["replaced"]), (None,) * 3)
        self.assertIn(b"cannot look up which keys exist", done.stderr)

    def test_lookup_that_exceeds_body_limit_writes_nothing(self):
        self.url = start_daemon(self, "--max-body-bytes=1K", "--max-value-bytes=1K").url

        self.varve("import", "--csv", "--dry-run", given=b"a,\n" + b"k" * KEY_BYTES_MAX + b",\n")

        self.assertEqual(self.stored_values(), {})

    def test_knows_exact_size_of_row_as_json(self):
        self.url = start_daemon(self, "--max-value-bytes=1K").url
        escapes, rest = divmod(KIB - len('{"id":"1","a":""}'), len(r"\u0001"))
        largest = b"id,a\n1," + b"\x01" * escapes + b"x" * rest

        self.varve("import", "--key", "id", "--dry-run", given=largest)

        self.assertIn("too large", self.refusal_of(largest + b"x", "--key", "id", "--dry-run"))

    def test_lists_first_bad_records_and_their_total(self):
        bad = BAD_RECORDS_SHOWN + 5
        text = b"id,a\n1,x\n" + b",no key\n" * bad + b"2,y\n"

        message = self.refusal_of(text, "--key", "id", "--dry-run")

        self.assertEqual(message.count('the key field "id" is empty'), BAD_RECORDS_SHOWN)
        self.assertIn("2 keys would be written (2 new, 0 replaced), %d bad records" % bad, message)

    def test_lists_bad_items_of_export_and_bad_files_of_directory(self):
        items = [{"key": key, "value": value} for key, value in zip("abc", ["", "?", "?"])]
        self.file_with(b"", "site/a")
        self.file_with(b"", "site/b")

        of_export = self.refusal_of(json_lines(*items, {"count": 3}), "--dry-run")
        of_directory = self.refusal_of(b"", "site", "--strip", "other/", "--dry-run")

        self.assertRegex(of_export, r"(?s)line 2: .*line 3: .*1 key would be written.* 2 bad")
        self.assertIn("2 bad records", of_directory)

    def test_gets_through_file_of_truncated_lines(self):
        """Searching the rest of the file for the end of each would take a quarter of an hour."""
        lines = 200_000
        path = self.file_with(b'{"a":{"id":1,"message":"no line has its end"\n' * lines)

        message = self.refusal_of(b"", path, "--key", "a.id", "--dry-run")

        self.assertIn("%d bad records" % lines, message)

    def test_does_not_pretend_to_have_checked_past_open_quote(self):
        message = self.refusal_of(b'id,a\n,x\n1,"y\n2,z\n', "--key", "id", "--dry-run")

        self.assertIn("line 3: a quote is not closed\n0 keys written, 1 bad record", message)


@pytest.mark.quick
class Templates(ImportCase):
    def keys_of(self, text, template):
        return list(self.imported(text, "--key", template))

    def test_padding_sorts_numbers(self):
        for text in b"id\n77\n9\n100\n", json_lines({"id": 77}, {"id": "9"}, {"id": 100}):
            self.assertEqual(self.keys_of(text, "p/{id:03}"), ["p/009", "p/077", "p/100"])

    def test_padding_rejects_what_would_sort_wrongly(self):
        for value in "1000", "-1", "1.5", "x":
            message = self.refusal_of(b"id\n%s\n" % value.encode(), "--key", "{id:03}")

            self.assertIn('"%s" is not a whole number of at most 3 digits' % value, message)

    def test_record_number_skips_empty_rows_and_spans_pages(self):
        for text in b"a,b\nx,y\n,\nx,y\n", b"[{}][{}]", b"{}\n\n{}\n":
            self.assertEqual(self.keys_of(text, "{#record}-{#record:02}"), ["1-01", "2-02"])

    def test_other_names_with_hash_or_colon_are_fields(self):
        text = b"#,#id,dc:title,t:30\n1,2,3,4\n"

        self.assertEqual(self.keys_of(text, "{#}{#id}{dc:title}{t:30}"), ["1234"])

    def test_separator_in_field_stops_import(self):
        path = self.file_with(b"customer,n\nBo,1/2\nFjord A/S,1\nNord A/S,1\n")

        for options in ["--dry-run"], []:
            message = self.refusal_of(b"", path, "--key", "order/{customer}/{n}", *options)

            self.assertRegex(
                message, 'line 3: .*"Fjord A/S".* prefix "order/Fjord A/".*--allow-separators'
            )
            self.assertNotIn("line 2", message)  # no separator follows the last field
        self.assertEqual(self.stored_values(), {})

    def test_separator_is_next_literal_text_of_template(self):
        for template, record in (
            ("{a}:{b}", '{"a":"x:y","b":1}'),
            ("{a}/{b}", '{"a":"x\\u002fy","b":1}'),
            ("{a}→{b}", '{"a":"x→y","b":1}'),
            ("{a}{b}/", '{"a":"x/y","b":1}'),
            ("{a}s/{b}", '{"a":"cats/dog","b":1}'),
            ("{{{a}}}/{b}", '{"a":"x}y","b":1}'),
        ):
            with self.subTest(template):
                message = self.refusal_of(record.encode(), "--key", template)

                self.assertIn("contains the separator", message)

    def test_letter_is_no_separator(self):
        self.assertEqual(self.keys_of(b"a,b\nbox,2\n", "{a}x{b}"), ["boxx2"])

    def test_separator_in_field_can_be_allowed(self):
        values = self.imported(b"dir,name\na/b,c\n", "--key", "{dir}/{name}", "--allow-separators")

        self.assertEqual(list(values), ["a/b/c"])

    def test_each_record_with_separator_goes_to_private_rejects_file(self):
        self.addCleanup(os.umask, os.umask(0))
        header, bad = b"customer,n\n", b"Fjord A/S,2\nNord A/S,3\n"
        options = "--key", "{customer}/{n}", "--rejects", "rejects.csv"

        self.varve(
            "import", *options, given=header + b"Fjord A,1\n" + bad, code=VarveExit.CONDITION_FAILED
        )

        rejects = pathlib.Path(self.dir, "rejects.csv")
        self.assertEqual(list(self.stored_values()), ["Fjord A/1"])
        self.assertEqual(rejects.read_bytes(), header + bad)
        self.assertEqual(rejects.stat().st_mode & 0o777, 0o600)


@pytest.mark.quick
class Writes(ImportCase):
    def test_revision_before_import_precedes_its_first_batch(self):
        for url in "./data", start_daemon(self).url:
            self.url = url
            before = self.varve_json("put", "other", "v", "--json")["revision"]

            message = self.varve_stderr("import", "--csv", given=pairs(range(BATCH_KEYS + 1)))

            self.assertIn("\nthe revision before the import is %d\n" % before, message)

    def test_ttl_limits_lifetime_of_each_key(self):
        self.varve("put", "absolute, sooner", "", "--ttl", "30m")
        self.varve("put", "absolute, later", "", "--ttl", "1d")
        items = self.exported_items() + [
            {"key": "none", "value": ""},
            {"key": "relative, sooner", "value": "", "ttl": 30 * MINUTE_S},
            {"key": "relative, later", "value": "", "ttl": DAY_S},
        ]

        self.varve("import", "--ttl", "1h", given=json_lines(*items, {"count": len(items)}))
        self.varve("import", "--ttl", "1h", "--key", "id", given=b"id\nrecord\n")

        for key in [item["key"] for item in items] + ["record"]:
            expected_s = 30 * MINUTE_S if "sooner" in key else HOUR_S
            self.assertAlmostEqual(int(self.varve("ttl", key)), expected_s, delta=10 * MINUTE_S)


@pytest.mark.quick
class Rejects(ImportCase):
    def import_with_rejects(self, text, *options):
        """Returns the keys that were imported, and the content of the file of rejects."""
        rejects = pathlib.Path(self.dir, "rejects")
        self.varve(
            *("import", self.file_with(text), "--rejects", "rejects", *options),
            code=VarveExit.CONDITION_FAILED,
        )
        result = list(self.stored_values()), rejects.read_bytes()
        rejects.unlink()
        self.varve("del", "--all", "--yes")
        return result

    def test_bad_rows_are_saved_as_they_are_below_header(self):
        bad = [b';"no\nkey"', b"1;duplicate", b"3", b"4;a;b", b"5;\xe9", b'6;"a "b" c"']
        text = b"\r\n".join([b"Title", b"ID;a", b"1;x", *bad, b"2;y"])

        keys, rejects = self.import_with_rejects(text, "--key", "id")

        self.assertEqual(keys, ["1", "2"])
        self.assertEqual(rejects, b"\n".join([b"ID;a", *bad, b""]))

    def test_bad_json_records_are_saved_as_they_are(self):
        one, two = b'{"id":1}', b'{"id":2}'
        lines = b'{ }\n{"id":5,"a":\n{"id":x}\nnull\n{"id":3,"a":"cut,\n{"id":4,\n'
        nested = b'{\n"id": x,\n"a": [\n{"id": 9}\n]\n}\n{"a":[\n{"id":8}\n],"id":NaN}\n'

        for name, text, expected, *options in (
            ("lines", b"%s\n%s%s\n" % (one, lines, two), lines),
            ("no record from inside a bad one", b"%s\n%s%s\n" % (one, nested, two), nested),
            ("array", b'[%s,null,{"id":x},{ },%s]' % (one, two), b'null\n{"id":x}\n{ }\n'),
            ("by ID", b'{"a":%s,"b":7,"c":%s}' % (one, two), b'{"b":7}\n', "--by-id"),
        ):
            with self.subTest(name):
                result = self.import_with_rejects(text, "--key", "id", *options)

                self.assertEqual(result, (["1", "2"], expected))

    def test_record_number_counts_bad_records(self):
        keys, _ = self.import_with_rejects(b"a,b\nx,y\nshort\nx,y\n", "--key", "{#record}")

        self.assertEqual(keys, ["1", "3"])

    def test_pipe_reports_what_was_left_out(self):
        summary = self.varve_json(
            *("import", "--csv", "--rejects", "rejects", "--json"),
            given=b"a,1\n,2\n",
            code=VarveExit.CONDITION_FAILED,
        )

        self.assertEqual((summary["written"], summary["bad"], summary["complete"]), (1, 1, False))
        self.assertEqual(pathlib.Path(self.dir, "rejects").read_bytes(), b",2\n")

    def test_no_file_is_left_without_bad_records_or_by_dry_run(self):
        command = "import", "--csv", "--rejects", "rejects"

        self.varve(*command, given=b"a,1\n")
        self.varve(*command, "--dry-run", given=b"a,1\n,2\n", code=VarveExit.CONDITION_FAILED)

        self.assertFalse(pathlib.Path(self.dir, "rejects").exists())

    def test_existing_file_is_never_overwritten(self):
        path = self.file_with(b"a,1\n,2\n")

        for options in [], ["--dry-run"]:
            message = self.refusal_of(b"", path, "--csv", "--rejects", path, *options)

            self.assertIn("already exists", message)
        self.assertEqual(pathlib.Path(path).read_bytes(), b"a,1\n,2\n")

    def test_first_row_with_extra_cell_is_not_preferred_to_later_rows(self):
        """Its decimal comma has shifted the cells, but it looks like a trailing separator."""
        path = self.file_with(b"id,price,note\n1,1,50,\n2,3,x\n")

        message = self.refusal_of(b"", path, "--key", "id", "--rejects", "rejects")

        self.assertIn("3 columns, but line 2 has 4 and the header has 3", message)
        self.assertEqual(self.stored_values(), {})

    def test_record_without_clear_end_stops_import(self):
        """Line 4 may be a row, or the rest of the cell above it."""
        path = self.file_with(b'id,a\n1,x\n2,"a "b" c\n3,d"\n')

        message = self.refusal_of(b"", path, "--key", "id", "--rejects", "rejects")

        self.assertIn("line 3: column 2 continues after its closing quote", message)
        self.assertEqual(self.stored_values(), {})
