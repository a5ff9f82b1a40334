"""`varve import` of CSV and JSON files, and the checks that precede the writes of any import."""

import bz2
import csv
import io
import json
import lzma
import pathlib
import subprocess
import zipfile

import pytest

import harness
import tokens
from cli_case import (
    HANG_UP,
    UNREACHABLE_URL,
    json_lines,
    run_on_scripted_server,
    run_on_terminal,
    start_daemon,
)
from constants import KEY_BYTES_MAX, KIB, MIB
from exit_status import VarveExit
from import_case import BATCH_KEYS, BYTE_ORDER_MARK, ImportCase
from programs import TIMEOUT_S, varve_path

TABLE_OF_ONE_BATCH = b"id\n" + b"".join(b"%d\n" % number for number in range(BATCH_KEYS))


@pytest.mark.quick
class Formats(ImportCase):
    def test_tables_are_read_as_by_pythons_csv_module(self):
        """The header has an empty name, as pandas writes it. The last row is short."""
        rows = ['id|"na""me"|', '007|"a|""b""\r\nc"|\\', "", 'é| 5" disk |', '"3"']

        for delimiter, line_end, options in (
            (",", "\r\n", []),
            ("\t", "\n", []),
            (";", "\r", ["--delimiter", ";"]),
        ):
            text = line_end.join(rows).replace("|", delimiter)
            header, *cells = csv.reader(io.StringIO(text, newline=""), delimiter=delimiter)

            values = self.imported(
                BYTE_ORDER_MARK + text.encode(), "--key", "id", "--allow-short-rows", *options
            )

            self.assertEqual(
                {key: json.loads(value) for key, value in values.items()},
                {row[0]: dict(zip(header, row)) for row in cells if row},
            )

    def test_a_lone_cr_stays_in_its_cell_unless_the_header_ends_with_one(self):
        for name, text, expected in (
            ("inside a cell", b"v,id\na\rb,1\n", {"1": b"a\rb"}),
            ("at the start of a row", b"v,id\r\n\r\n\ra,1\r\n", {"1": b"\ra"}),
            ("before CR LF", b"id,v\r\n1,a\r\r\n", {"1": b"a\r"}),
            ("CR LF cut in half", b"id,v\r\n1,a\r", {"1": b"a"}),
            ("the header ends with one", b"id,v\r1,a\r2,b\r", {"1": b"a", "2": b"b"}),
        ):
            with self.subTest(name):
                self.assertEqual(self.imported(text, "--key", "id", "--value", "v"), expected)

    def test_a_stray_quote_in_tsv_never_swallows_rows_unasked(self):
        text, options = b'id\tv\n1\t"Al\n2\tb\n3\t12"\n', ("--key", "id", "--value", "v")

        self.assertIn("line 2: a quote joins", self.refusal_of(text, *options))
        self.assertEqual(
            self.imported(text, *options, "--quoting", "none"),
            {"1": b'"Al', "2": b"b", "3": b'12"'},
        )
        self.assertEqual(
            self.imported(text, *options, "--quoting", "csv"), {"1": b"Al\n2\tb\n3\t12"}
        )

    def test_json_records_lose_only_the_white_space_between_their_tokens(self):
        records = [
            b'{"tags":[{"id":0}], "id":1.50}',  # begins like a wrapped array
            b'{\r\n\t"id" : 123456789012345678901\n}',
            b'{"i\\u0064":"\\u00e9]", "a b": [ " \\" ", "\\\\" , 1E+2 ]}',
        ]
        array = b"[%s]" % b" ,\n".join(records)

        for text in b"\r\n".join(records), array, b'{"all": %s}\n' % array:
            self.assertEqual(
                self.imported(text, "--key", "id"),
                {
                    "1.50": b'{"tags":[{"id":0}],"id":1.50}',
                    "123456789012345678901": b'{"id":123456789012345678901}',
                    "é]": b'{"i\\u0064":"\\u00e9]","a b":[" \\" ","\\\\",1E+2]}',
                },
            )

    def test_a_field_may_be_nested_but_its_exact_name_comes_first(self):
        text = json_lines(
            {"a": {"b": {"c": 1}}, "v": {"w": "nested"}},
            {"a": {"b": {"c": 0}}, "a.b.c": 2, "v": {"w": ""}, "v.w": "exact"},
            {"a": {"b": 0}, "a.b": {"c": 3}, "v.w": "dot in the outer name"},
            {"a": {"b.c": 4}, "v.w": "dot in the inner name"},
        )

        self.assertEqual(
            self.imported(text, "--key", "a.b.c", "--value", "v.w"),
            {
                "1": b"nested",
                "2": b"exact",
                "3": b"dot in the outer name",
                "4": b"dot in the inner name",
            },
        )

    def test_records_names_the_array_among_other_members(self):
        wanted, other = [{"id": 1}], [{"id": 0}]

        for field, document in (
            ("all", {"n": 1, "before": other, "all": wanted, "x": {"all": other}, "end": None}),
            ("a.b.c", {"a": {"n": 1, "b": {"c": wanted, "d": other}, "c": other}, "b": other}),
            ("a.b", {"a": {"c": other}, "a.b": wanted}),
            ("a.b", {"a.b": wanted, "a": {"b": other}}),
        ):
            with self.subTest(document):
                text = json.dumps(document, indent=1).encode()

                values = self.imported(text, "--records", field, "--key", "id")

                self.assertEqual(values, {"1": b'{"id":1}'})

    def test_a_template_joins_fields_and_value_selects_one(self):
        text = json_lines({"c": "uk", "id": 1, "v": "A\n"}, {"c": "us", "id": 2, "v": [1]})

        values = self.imported(text, "--key", "u/{{{c}}}/{id}", "--value", "v")

        self.assertEqual(values, {"u/{uk}/1": b"A\n", "u/{us}/2": b"[1]"})

    def test_two_columns_may_have_a_header_in_any_case(self):
        values = self.imported(b'"Key","Value"\r\nkey,value\r\n', "--csv")

        self.assertEqual(values, {"key": b"value"})

    def test_without_a_key_the_error_lists_the_fields(self):
        record = b'{"key":"a","b":1,"c":2}'

        for text, *options in (
            (b"key,b,c\n",),
            (b"key,b,c\n", "--csv"),
            (record,),
            (b"[%s]" % record,),
            (b'{\n"all":[%s]}' % record,),
        ):
            self.assertRegex(self.refusal_of(text, *options), '--key FIELD.* "key", "b", "c"\n')


class BadInput(ImportCase):
    def test_a_bad_record_is_reported_with_its_line(self):
        for text, message in (
            (b'id,a\r\n1,"x\r\ny"\r\n2,x,y', "line 4: the row has 3 columns"),
            (b"id,a,a\n", 'line 1: the header has two columns named "a"'),
            (b"id:a\n1:2\n", 'the header has "id:a" (--delimiter'),
            (b"id,a\n1\n", "line 2: the row has 1 column, but the header has 2; if that is"),
            (b"id,a\n1,x\ry\n2\n", "line 3: the row has 1 column"),
            (b"id,a\r1,x\r2\r", "line 3: the row has 1 column"),
            (b'id,a\n1,"x"\r2,y\n', "line 2: column 2 continues after its closing quote"),
            (b"404: Not Found", 'line 1: the field "id" is missing; the header has "404: Not'),
            (b"a,b\n1\n", 'the field "id" is missing; the header has "a", "b"'),
            (b"a,id\n1,\n", 'line 2: the key field "id" is empty'),
            (
                b"id\n\xe9\n",
                "line 2: this is not UTF-8 text; convert the file, for example with iconv",
            ),
            (b'id\n"1\n2\n', "line 2: a quote is not closed"),
            (b'id\n"1"2\n', "line 2: column 1 continues after its closing quote"),
            (b"id\n" + b"k" * (KEY_BYTES_MAX + 1), "line 2: the key is longer"),
            (b'{"id":null}', 'line 1: the key field "id" is empty'),
            (b'{"id":{}}', "must be a string or a number"),
            (b'{"id":1,\n"id":2}', "line 2: invalid JSON: duplicate"),
            (b'{"id":1,\n"a":"\xe9"}', "line 2: invalid JSON"),
            (b'{"id":1}\n{"id":2', "line 2: a quote or bracket"),
            (b'{"id":1}\n{"id":"1"}', 'line 2: an earlier record also has the key "1"'),
            (b'{"all":[{"id":1}],"next":2}', 'the record has "all", "next"'),
            (b'[{"id":1},\n]', "line 2: expected a JSON object"),
            (b'[{"id":1}', "line 1: the input ends too early"),
            (b'[]\n{"id":1}', "line 2: expected the end of the input"),
        ):
            self.assertIn(message, self.refusal_of(text, "--key", "id"))

        self.assertEqual(self.stored_values(), {})

    def test_a_short_row_that_is_allowed_still_needs_its_key(self):
        message = self.refusal_of(b"a,id\n1\n", "--key", "id", "--allow-short-rows")

        self.assertIn('line 2: the field "id" is missing from this short row', message)

    def test_all_fields_are_compared_with_the_header_even_without_rows(self):
        for options in ["--key", "{id}/{typo}"], ["--key", "id", "--value", "typo"]:
            self.assertIn('the field "typo" is missing', self.refusal_of(b"id,a\n", *options))

    def test_errors_lead_to_nested_fields_and_to_records(self):
        mongo = b'{"_id": {"$oid": "01"}}'
        geo = b'{"type": "FeatureCollection", "features": [ {"properties": {"name": "Oslo"}} ]}'

        for text, options, advice in (
            (mongo, [], '"_id.$oid"'),
            (mongo, ["--key", "_id"], 'it has the nested fields "_id.$oid"'),
            (geo, [], "use --records FIELD"),
            (geo, ["--key", "name"], "use --records FIELD"),
            (geo, ["--key", "name", "--records", "features"], '"properties.name"'),
        ):
            self.assertIn(advice, self.refusal_of(text, *options))

    def test_the_object_around_named_records_is_checked_to_its_end(self):
        for text, message in (
            (b'{"error":"not found"}', 'the --records field "a.b" is missing'),
            (b'{"a":[{"b":[]}]}', 'the --records field "a.b" is missing'),
            (b"404: Not Found", "expected a JSON object"),
            (b'{"a":{"b":{}}}', "expected an array"),
            (b'{"n":01,"a":{"b":[]}}', "invalid JSON"),
            (b'{"a":{"b":[]},"n":1', "is not closed"),
            (b'{"a":{"b":[]}', "the input ends too early"),
            (b'{"a":{"b":[]},}', "expected a field name"),
            (b'{"a":{"b":[],"b":[]}}', "more than one field matches"),
            (b'{"a":{"b":[]},"a":{"b":[]}}', "more than one field matches"),
            (b'{"a":{"b":[]},"a.b":[]}', "more than one field matches"),
            (b'{"a":{"b":[]}}{}', 'the --records field "a.b" is missing'),
            (b'{"a":{"b":[]}}[]', "expected a JSON object"),
        ):
            with self.subTest(text):
                self.assertIn(message, self.refusal_of(text, "--records", "a.b", "--key", "id"))

    def test_binary_input_gets_advice_about_unpacking(self):
        archive = io.BytesIO()
        with zipfile.ZipFile(archive, "w") as files:
            files.writestr(zipfile.ZipInfo("table.csv"), TABLE_OF_ONE_BATCH)

        for packed in archive.getvalue(), lzma.compress(b"id\n1\n"), bz2.compress(b"id\n1\n"):
            for options in [], ["--key", "id"], ["--csv"]:
                message = self.refusal_of(packed, *options)

                self.assertIn("unpack it first", message)
                self.assertNotIn("iconv", message)

    def test_an_open_quote_does_not_make_it_buffer_the_whole_input(self):
        text = b'id\n"' + b"x" * (65 * MIB)

        self.assertIn("line 2: the record exceeds 64 MiB", self.refusal_of(text, "--key", "id"))

    def test_an_empty_input_fails_but_an_empty_table_does_not(self):
        self.varve("import", "--key", "id", given=b"", code=VarveExit.OTHER_FAILURE)

        for text in b"id\n", b"[]":
            self.assertEqual(self.imported(text, "--key", "id"), {})

    def test_empty_input_is_reported_as_empty(self):
        for options in [], ["--key", "id"], ["--csv"]:
            with self.subTest(options=options):
                message = self.varve_stderr(
                    "import", *options, given=b"", code=VarveExit.OTHER_FAILURE
                )

                self.assertIn("the input is empty", message)

    def test_wrong_options_are_refused(self):
        for options in (
            ["--key", "{id"],
            ["--key", "id}"],
            ["--key", "{{id}}"],
            ["--value", "id"],
            ["--delimiter", ";;"],
            ["--delimiter", '"'],
            ["--last-wins", "--if-absent"],
            ["--allow-short-rows"],
            ["--records", "a", "--key", "id"],
        ):
            self.assertIn(options[0], self.refusal_of(b"id,a\n1,2\n", "--csv", *options))

    def test_a_file_is_checked_before_its_first_batch_is_written(self):
        path = self.file_with(TABLE_OF_ONE_BATCH + b"too,long\n")

        message = self.varve_stderr("import", path, "--key", "id", code=VarveExit.USAGE)

        self.assertTrue(message.endswith("\n0 keys written\n"), message)
        self.assertEqual(self.varve("count"), b"0\n")

    def test_an_error_in_a_pipe_says_what_was_written(self):
        message = self.refusal_of(TABLE_OF_ONE_BATCH + b"unsent\ntoo,long\n", "--key", "id")

        self.assertIn("5000 keys written; all records up to line 5001 are imported", message)
        self.assertEqual(int(self.varve("count")), BATCH_KEYS)

    def test_an_error_in_an_array_names_its_record(self):
        for name, content, place in (
            ("no key", b'[{"id":1},{"id":2},{}]', "record 3, line 1"),
            ("a duplicate", b'[{"id":1},{"id":1}]', "record 2, line 1"),
            ("bad syntax", b'[{"id":1},\n\n{"id":x}]', "record 2, line 3"),
            ("no object", b'[{"id":1},7]', "record 2, line 1"),
            ("a wrapped array", b'{"rows":[{"id":1},{}]}', "record 2, line 1"),
            ("after the array, in no record", b'[{"id":1}]x', "line 1"),
        ):
            with self.subTest(name):
                message = self.refusal_of(content, "--key", "id")

                self.assertIn("standard input: %s: " % place, message)

    def test_an_error_in_a_piped_array_says_up_to_which_record_it_was_written(self):
        records = [{"id": number} for number in range(BATCH_KEYS)] + [{}]

        message = self.refusal_of(json.dumps(records).encode(), "--key", "id")

        # A pause of the pipe ends a batch early, so ask the store how many were written.
        self.assertIn("all up to record %d are imported" % int(self.varve("count")), message)

    def test_a_lost_response_is_not_reported_as_nothing_written(self):
        done, _ = run_on_scripted_server([HANG_UP], "import", "--csv", given=b"a,1\n")

        self.assertEqual(done.returncode, VarveExit.OUTCOME_UNKNOWN)
        self.assertIn(b"0 keys written, and perhaps more", done.stderr)

    def test_a_filtered_export_is_refused_with_the_last_line_that_it_needs(self):
        item = json_lines({"key": "a", "value": ""})

        for end, code in (b"", VarveExit.OTHER_FAILURE), (b'{"count":2}', VarveExit.USAGE):
            self.assertIn('{"count":1}', self.varve_stderr("import", given=item + end, code=code))

        self.assertEqual(self.stored_values(), {})

    def export_with_members(self, **members):
        """Exports the key "a", and sets these members in each line, as jq would."""
        self.varve("put", "a", "old")
        lines = self.varve("export", "a", "--encoding", "utf8").splitlines()
        return [json.loads(line) | members for line in lines]

    def test_an_export_is_imported_although_a_filter_has_edited_its_last_line_too(self):
        for members, expected in (
            ({"value": "new"}, {"a": b"new"}),
            ({"ttl": 3600}, {"a": b"old"}),
            ({"key": "b", "value": "new"}, {"a": b"old", "b": b"new"}),
        ):
            with self.subTest(members):
                lines = self.export_with_members(**members)

                self.assertEqual(self.imported(json_lines(*lines)), expected)

    def test_an_edited_export_is_still_refused_if_it_is_incomplete(self):
        item, last = self.export_with_members(value="new")

        for name, lines, code in (
            ("no last line", [item], VarveExit.OTHER_FAILURE),
            ("a lost item", [item, last | {"count": 2}], VarveExit.USAGE),
            ("all items lost", [last], VarveExit.USAGE),
            ("a limit", [item, last | {"truncated": True}], VarveExit.USAGE),
        ):
            with self.subTest(name):
                message = self.varve_stderr("import", given=json_lines(*lines), code=code)

                self.assertIn("the export is incomplete", message)

    def test_an_export_that_a_filter_has_spoiled_is_not_taken_for_other_records(self):
        item, last = self.export_with_members()

        for name, text in (
            ("an unknown member", json_lines(item | {"plan": "free"}, last)),
            ("jq without -c", json.dumps(item, indent=2).encode()),
        ):
            with self.subTest(name):
                self.assertIn("an export must have one valid item per line", self.refusal_of(text))

    def test_an_item_with_a_count_is_not_taken_for_the_last_line(self):
        lines = json_lines({"key": "a", "value": ""}, {"count": 1, "key": "b", "value": ""})

        self.assertIn('line 2: an item cannot have a "count" field', self.refusal_of(lines))

    def test_a_page_of_a_listing_is_not_taken_for_the_last_line(self):
        page = {"items": [{"key": "a", "value": ""}], "count": 1, "truncated": False}

        self.assertIn("this is not an export", self.refusal_of(json_lines(page)))

    def test_a_store_or_backup_is_refused_with_a_command_that_imports_its_keys(self):
        self.varve("put", "k", "v", url="./old")
        self.file_with(b"", "backups/notes")
        self.varve("backup", "create", "./backups/monday", url="./old")
        path = "%s:/usr/bin:/bin" % pathlib.Path(varve_path()).parent
        env = harness.clean_env({"PATH": path, "VARVE_URL": self.url})

        for folder in "old", "backups":
            message = self.varve_stderr("import", folder, code=VarveExit.USAGE)
            advice = message.splitlines()[0].partition("run: ")[2]
            subprocess.run(advice, shell=True, cwd=self.dir, env=env, check=True)

            self.assertEqual(self.stored_values(), {"k": b"v"})
            self.varve("del", "k")

    def test_a_bucket_is_refused_but_a_file_named_current_is_not(self):
        self.file_with(b"", "bucket/varve-bucket-1")
        self.file_with(b"1.0", "releases/CURRENT")

        self.assertIn("varve-tool restore", self.refusal_of(b"", "bucket"))
        self.assertEqual(self.imported(b"", "releases"), {"CURRENT": b"1.0"})


class Pipes(ImportCase):
    def test_records_are_written_while_their_pipe_stays_open(self):
        """The first part ends within the record b, which must wait for its rest."""
        self.url = start_daemon(self).url

        for options, first_part, rest in (
            (["--key", "id"], b"id\na\nb", b"b\n"),
            (["--key", "id"], b",id\r\n0,a\r\n1,b", b"b\r\n"),
            (["--csv"], b"a,\nb", b"b,\n"),
            (["--key", "id"], b'{"id":"a"}\n{"id":"b', b'b"}'),
            (["--key", "id"], b'[{"id":"a"},{"id":"b', b'b"}]'),
            (["--key", "id", "--records", "r"], b'{"r":[{"id":"a"},{"id":"b', b'b"}]}'),
            ([], b'{"key":"a","value":""}\n{"key":"b', b'b","value":""}\n{"count":2}'),
        ):
            command = [varve_path(), "--url", self.url, "import", *options]
            with (
                self.subTest(first_part),
                subprocess.Popen(
                    command, stdin=subprocess.PIPE, bufsize=0, env=harness.clean_env()
                ) as importer,
            ):
                importer.stdin.write(first_part)
                harness.until(lambda: self.varve("ls") == b"a\n")
                importer.communicate(rest, timeout=TIMEOUT_S)

                self.assertEqual(importer.returncode, VarveExit.OK)
                self.assertEqual(self.varve("ls"), b"a\nbb\n")
                self.varve("del", "--all", "--yes")

    def test_a_failed_write_ends_the_import_although_its_pipe_stays_open(self):
        command = [varve_path(), "--url", UNREACHABLE_URL, "import", "--csv"]

        with subprocess.Popen(
            command, stdin=subprocess.PIPE, bufsize=0, env=harness.clean_env()
        ) as importer:
            importer.stdin.write(b"a,1\n")

            self.assertEqual(importer.wait(TIMEOUT_S), VarveExit.UNREACHABLE)

    def test_in_a_script_of_the_shell_it_reads_the_lines_after_the_command(self):
        self.varve("shell", given=b"import --csv\na,1\n")

        self.assertEqual(self.stored_values(), {"a": b"1"})


class Passes(ImportCase):
    def test_with_last_wins_a_key_counts_once(self):
        path = self.file_with(b"a,1\nb,2\na,3\n")
        self.assertIn("--last-wins", self.refusal_of(b"", path, "--csv"))

        message = self.varve_stderr("import", path, "--csv", "--last-wins")

        self.assertEqual(message.splitlines()[0], "2 keys written, 1 duplicate replaced")
        self.assertEqual(self.stored_values(), {"a": b"3", "b": b"2"})

    def test_a_redirected_file_is_read_again_from_where_the_import_began(self):
        with open(self.file_with(b"# title\nid\n1\n"), "rb", buffering=0) as file:
            file.readline()
            subprocess.run(
                [varve_path(), "--url", self.url, "import", "--key", "id"],
                stdin=file,
                cwd=self.dir,
                env=harness.clean_env(),
                check=True,
            )

        self.assertEqual(self.stored_values(), {"1": b'{"id":"1"}'})

    def test_a_terminal_shows_the_progress_of_both_passes(self):
        shown, _ = run_on_terminal(
            [
                varve_path(),
                "--url",
                self.dir + "/data",
                "import",
                self.file_with(b"id\n1\n"),
                "--key",
                "id",
            ]
        )

        self.assertRegex(shown, rb"(?s)checking: \S+ 100 %.*importing: \S+ 100 %.*1 key written")

    def test_the_check_knows_the_servers_limit_for_values(self):
        self.url = start_daemon(self, "--max-value-bytes=1K").url
        self.file_with(bytes(KIB), "site/fits")
        self.varve("import", "site", "--dry-run")
        self.file_with(bytes(KIB + 1), "site/large")

        for options in ["--dry-run"], []:
            self.assertIn(
                "site/large: the value is too large", self.refusal_of(b"", "site", *options)
            )

        self.assertEqual(self.stored_values(), {})

    def test_a_token_that_cannot_read_the_limit_can_import(self):
        token_file = self.dir + "/tokens"
        tokens.write_private(token_file, tokens.token_lines(tokens.TOKENS))
        self.url = start_daemon(self, "--token-file", token_file).url
        command = ["import", "--csv", self.file_with(b"a,1\n")]
        env = {"VARVE_CLIENT_TOKEN": tokens.TOKENS["writer"][1]}

        self.assertIn("not checked", self.varve_stderr(*command, "--dry-run", env=env))
        self.assertEqual(
            self.varve_stderr(*command, env=env),
            "1 key written\nthe revision before the import is 0\n",
        )


class WithATokenForAPrefix(ImportCase):
    """The token may read and write the keys under "shop/"."""

    def setUp(self):
        super().setUp()
        token, path = "shop-secret-0123456789", self.dir + "/tokens"
        tokens.write_private(path, "shop read,write %s prefix=shop/\n" % tokens.digest(token))
        self.url = start_daemon(self, "--token-file", path).url
        self.env = {"VARVE_CLIENT_TOKEN": token}

    def test_a_key_outside_the_prefix_stops_the_import_before_it_writes(self):
        allowed = b"".join(b"shop/%d,v\n" % number for number in range(BATCH_KEYS))
        command = ["import", "--csv", self.file_with(allowed + b"shopping,v\n")]

        for options in [], ["--dry-run"]:
            message = self.varve_stderr(*command, *options, env=self.env, code=VarveExit.REFUSED)

            self.assertIn("line %d: " % (BATCH_KEYS + 1), message)
            self.assertIn('this token may use only the keys that begin with "shop/"', message)
        self.assertEqual(self.varve("count", "shop/", env=self.env), b"0\n")

    def test_the_prefix_applies_to_the_key_that_strip_and_add_have_made(self):
        for key, options, code in (
            ("a", ["--add", "shop/"], VarveExit.OK),
            ("b", ["--add", "shop/new/"], VarveExit.OK),
            ("op/c", ["--add", "sh"], VarveExit.OK),
            ("old/shop/d", ["--strip", "old/"], VarveExit.OK),
            ("shop/e", ["--add", "new/"], VarveExit.REFUSED),
            ("shop/f", ["--strip", "shop/"], VarveExit.REFUSED),
            ("ip/g", ["--add", "sh"], VarveExit.REFUSED),
            ("op/h", ["--add", "st"], VarveExit.REFUSED),
        ):
            with self.subTest(key):
                path = self.file_with(key.encode() + b",v\n")
                for mode in ["--dry-run"], []:
                    self.varve("import", "--csv", path, *options, *mode, env=self.env, code=code)

        stored = self.varve("ls", "shop/", env=self.env)
        self.assertEqual(stored, b"shop/a\nshop/c\nshop/d\nshop/new/b\n")
