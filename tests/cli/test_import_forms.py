"""`varve import` of files as people and programs really write them. Each form gives the same result
as the clean file, or a message that names the cause."""

import json
import subprocess

import pytest

import harness
from cli_case import start_daemon
from exit_status import VarveExit
from import_case import BYTE_ORDER_MARK, ImportCase
from programs import TIMEOUT_S, varve_path

SEARCH_ROWS = 20  # as in table.c
CLEAN = {
    "1": {"id": "1", "name": "Ada", "city": "London"},
    "2": {"id": "2", "name": "Grace", "city": "Arlington, VA"},
}
# In these tables, ~ stands for the separator.
HEADER, ROWS = "id~name~city\n", '1~Ada~London\n2~Grace~"Arlington, VA"\n'
TABLE = HEADER + ROWS
ORDINARY_FORMS = {
    "clean": TABLE,
    "CR LF": TABLE.replace("\n", "\r\n"),
    "CR": TABLE.replace("\n", "\r"),
    "mixed line ends": TABLE.replace("\n", "\r\n", 2),
    "no final line end": TABLE[:-1],
    "byte order mark": "\ufeff" + TABLE,
    "space after each separator": TABLE.replace("~", "~ "),
    "aligned": 'id ~ name  ~ city\n 1 ~ Ada   ~ London \n 2 ~ Grace ~ "Arlington, VA" \n',
    "spaces after the names": "id ~name ~city \n" + ROWS,
    "stray space in the header": "id~ name~city\n" + ROWS,
    "empty rows": "\n~~\n" + HEADER + "~~\n   \n" + ROWS + '""~""~""\n~\n\n',
    "separator after each row": TABLE.replace("\n", "~\n"),
    "separator after the header": HEADER.replace("\n", "~\n") + ROWS,
    "separator after each record": HEADER + ROWS.replace("\n", "~\n"),
    "empty columns": "".join("~%s~~\n" % row.replace("~", "~~", 1) for row in TABLE.splitlines()),
    "title": "Customers\n\n" + TABLE,
    "title from a spreadsheet": ("Customers~~\n~~\n" + TABLE).replace("\n", "\r\n"),
    "title with CR": ("Customers\n" + TABLE).replace("\n", "\r"),
    "title with a comma": "Customers, March\n" + TABLE,
    "title with quotes": '"Best" customers\n' + TABLE,
    "title of two lines": '"Customers\nin March"~~\n' + TABLE,
    "title that is the key's field": "ID\n" + TABLE,
    "the same, with a subtitle": "id~~\nMarch~~\n~~\n" + TABLE,
    "as many comments as are searched": "# comment\n" * (SEARCH_ROWS - 1) + TABLE,
}


@pytest.mark.quick
class Tables(ImportCase):
    def check_ordinary_forms(self, separator):
        self.url = start_daemon(self).url

        for name, text in ORDINARY_FORMS.items():
            with self.subTest(name):
                content = text.replace("~", separator).encode()

                self.assertEqual(self.imported_documents(content, "--key", "id"), CLEAN)

    def test_ordinary_forms_with_commas(self):
        self.check_ordinary_forms(",")

    @pytest.mark.lengthy
    def test_ordinary_forms_with_other_separators(self):
        for separator in "\t;":
            self.check_ordinary_forms(separator)

    def test_header_decides_separator(self):
        for name, text, expected in (
            ("tabs", "id\ta,b\n1\tx,y\n", {"id": "1", "a,b": "x,y"}),
            ("decimal commas", "id;price\n1;1,5\n", {"id": "1", "price": "1,5"}),
            ("bars", "id|a\n1|x;y\n", {"id": "1", "a": "x;y"}),
            ("semicolon in a name", "id,a;b\n1,x\n", {"id": "1", "a;b": "x"}),
            ("quoted names", '"id";"a"\n"1";"x"\n', {"id": "1", "a": "x"}),
            ("line for Excel", "sep=:\r\nid:a\r\n1:x\r\n", {"id": "1", "a": "x"}),
        ):
            for options in [], ["--csv"]:
                with self.subTest(name, options=options):
                    documents = self.imported_documents(text.encode(), "--key", "id", *options)

                    self.assertEqual(documents, {"1": expected})

    def test_cells_keep_their_bytes(self):
        for name, text, expected in (
            ("clean header", "id,a\n1, x \n", {"id": "1", "a": " x "}),
            ("only the leading space is skipped", "id, a\n1, x \n", {"id": "1", "a": "x "}),
            ("in quotes", 'id , " a"\n1 , " x "\n', {"id": "1", " a": " x "}),
            ("name of only a space", '" ",id\nid,1\n', {" ": "id", "id": "1"}),
            ("index of pandas", ",id,a\n0,1,id\n", {"": "0", "id": "1", "a": "id"}),
            ("apostrophe", "id,a\n1,'=x\n", {"id": "1", "a": "'=x"}),
        ):
            with self.subTest(name):
                self.assertEqual(
                    self.imported_documents(text.encode(), "--key", "id"), {"1": expected}
                )

    def test_fields_match_in_any_case_but_exact_name_comes_first(self):
        self.assertEqual(
            self.imported_documents(b"ID,Name\n1,Ada\n", "--key", "id"),
            {"1": {"ID": "1", "Name": "Ada"}},
        )
        self.assertEqual(
            self.imported(b"ID,id,Name\n7,1,Ada\n", "--key", "id", "--value", "name"), {"1": b"Ada"}
        )

    def test_delimiter_settles_doubt_about_single_column(self):
        values = self.imported(b"id\nx\nid;a\n", "--key", "id", "--delimiter", ",")

        self.assertEqual(list(values), ["id;a", "x"])

    def test_skipped_lines_are_reported_once(self):
        path = self.file_with(b"Customers,\n,\nid,name\n1,Ada\n")

        message = self.varve_stderr("import", path, "--key", "id")

        self.assertEqual(message.count("line 3: found the header; skipped lines 1-2\n"), 1)

    def test_unclear_table_is_rejected_with_cause(self):
        too_many_comments = "# comment\n" * SEARCH_ROWS + "id,a\n1,x\n"

        for name, text, cause in (
            ("two separators", "id,a;id\n1,x;2\n", "whether ',' or ';' separates"),
            ("two headers", "id,7,\nid,a,b\n1,x,y\n", "whether this row or line 1 is the header"),
            ("subtitle or record", "id,\nx,\nID,a\n1,y\n", "this row or line 1 is the header"),
            ("the same, with semicolons", "id\nx\nID;a\n1;y\n", "this row or line 1 is the header"),
            ("better spelling", "ID,7\n,\nid,a\n1,x\n", "this row or line 1 is the header"),
            ("title or pandas", ",id\na,id\nx,1\n", "whether this row or line 1 is the header"),
            ("title as wide as the table", "All, March\nid,a\n1,x\n", "delete the titles"),
            ("header too far down", too_many_comments, "delete the titles or comments"),
            ("field only in the data", "column,type\nid,integer\n", 'field "id" is missing'),
            ("two spellings", "ID,Id\n1,2\n", 'the header has "ID", "Id"'),
            ("same name after trimming", "id,a, a\n", 'two columns named "a"'),
            ("inconsistent spaces", "id, a,b\n1,x, y\n", "whether a space after a separator"),
            ("two unnamed columns", "id,,\n1,x,\n2,,y\n", "columns 2 and 3 have values but no"),
            ("comma in a cell", "id,a,b\n1,x,\n2,x, y,\n", "4 columns, but line 2 has 3"),
            ("lost separator", "id,a,b,\n1,x,y,\n2,xy,\n", "3 columns, but line 2 has 4"),
            ("stray quotes", 'id,"Size" (cm)\n1,20\n', "line 1: column 2 continues after"),
            ("Markdown", "| id | a |\n|---|---|\n| 1 | x |\n", 'field "id" is missing'),
        ):
            with self.subTest(name):
                self.assertIn(cause, self.refusal_of(text.encode(), "--key", "id"))

        self.assertEqual(self.stored_values(), {})

    def test_key_without_fields_never_skips_filled_row(self):
        """Any row has the fields of this key, so a wider record could pass for the header."""
        options = "--key", "{#record}"

        self.assertEqual(
            self.imported_documents(b";\na;b\nx;y\n", *options), {"1": {"a": "x", "b": "y"}}
        )
        for text in b"name\nHopper, Grace\n", b"Sales\na;b\n", b"mail,\na@x,bounced\nb@x,\n":
            self.assertIn("is the header", self.refusal_of(text, *options))

    def test_key_without_fields_shows_assumed_header(self):
        message = self.varve_stderr("import", "--key", "{#record}", given=b"Sales, 2026\na,b\n")

        self.assertIn("line 1: assuming the header is Sales, 2026\n", message)

    def test_unnamed_column_with_values_is_in_each_document_of_file(self):
        path = self.file_with(b"id,\n1,\n2,note\n")

        self.assertEqual(
            self.imported_documents(b"", path, "--key", "id"),
            {"1": {"id": "1", "": ""}, "2": {"id": "2", "": "note"}},
        )

    def test_without_key_message_lists_likely_header(self):
        for text in (
            b';"Prices, 2026";;\n;Updated:;Jan 3;\n;id;a;b\n;1;x;y\n',
            b"id,a,b\n1,x,red|green|blue|black\n",
        ):
            self.assertIn('"id", "a", "b"\n', self.refusal_of(text))

    def test_header_is_found_however_slowly_pipe_delivers_it(self):
        """The import parses the title, which has the key's field, before the header arrives."""
        command = [varve_path(), "--url", self.url, "import", "--key", "id"]

        with subprocess.Popen(
            command, stdin=subprocess.PIPE, bufsize=0, cwd=self.dir, env=harness.clean_env()
        ) as importer:
            for part in b"id,\n", b",\n", b"id,", b"a\n1,x\n":
                importer.stdin.write(part)
                with self.assertRaises(subprocess.TimeoutExpired):
                    importer.wait(0.3)  # longer than PAUSE_INTERVAL_MS in input.c
            importer.communicate(timeout=TIMEOUT_S)

        self.assertEqual(importer.returncode, VarveExit.OK)
        self.assertEqual(self.stored_values(), {"1": b'{"id":"1","a":"x"}'})


@pytest.mark.quick
class KeysAndValues(ImportCase):
    """Two columns, with --csv and without --key."""

    def test_ordinary_forms(self):
        for name, text, *options in (
            ("empty rows", ',\ntea,"1,5"\n  \n,\n'),
            ("empty column", 'tea,"1,5",\n'),
            ("header with spaces", 'Key, Value\ntea, "1,5"\n'),
            ("header with semicolons", "key;value\ntea;1,5\n"),
            ("line for Excel", "sep=;\ntea;1,5\n"),
            ("option", "tea;1,5\n", "--delimiter", ";"),
        ):
            with self.subTest(name):
                self.assertEqual(self.imported(text.encode(), "--csv", *options), {"tea": b"1,5"})

    def test_unclear_rows_are_rejected_with_cause(self):
        for text, cause in (
            (b"tea;1,5\n", "whether ',' or ';' separates"),
            (b"value,key\n1,tea\n", "the key in the first column"),
            (b"tea,1\njam,2,\n", "line 2: expected two columns"),
        ):
            self.assertIn(cause, self.refusal_of(text, "--csv"))

    def test_semicolon_stays_in_key_if_quotes_or_option_say_so(self):
        for text, *options in (b'"a;b",1\n',), (b"a;b,1\n", "--delimiter", ","):
            self.assertEqual(self.imported(text, "--csv", *options), {"a;b": b"1"})


@pytest.mark.quick
class Json(ImportCase):
    def test_ordinary_forms(self):
        one, two = b'{"id":1}', b'{"id":2}'
        indented = json.dumps([{"id": 1}, {"id": 2}], indent="\t").encode()

        for name, text, *options in (
            ("lines with CR LF and blanks", b"\r\n %s \r\n\r\n%s\r\n \r\n" % (one, two)),
            ("lines with CR", b"%s\r%s" % (one, two)),
            ("lines with a byte order mark", BYTE_ORDER_MARK + b"%s\n%s" % (one, two)),
            ("array with a byte order mark", BYTE_ORDER_MARK + indented.replace(b"\n", b"\r\n")),
            ("pages", b"[%s][%s]" % (one, two)),
            ("empty pages", b"[]\n[%s]\n[]\n[%s]\n[]\n" % (one, two)),
            (
                "pages in objects",
                b'{"a":{"b":[%s]},"n":1}\n{"a.b":[]}{"n":null,"a":{"b":[%s]}}' % (one, two),
                *("--records", "a.b"),
            ),
        ):
            with self.subTest(name):
                self.assertEqual(self.imported(text, "--key", "id", *options), {"1": one, "2": two})

    def test_other_forms_are_rejected_with_cause(self):
        for text, cause in (
            (b'{"ID":1}', 'the field "id" is missing; the record has "ID"'),
            (b'// users\n[{"id":1}]', "delete the titles or comments"),
            (b'[{"id":1}][{"id":2},{}]', "record 3, line 1"),
            (b'[{"id":1}]{"message":"rate limit"}', "or another array"),
            (b'{"all":[{"id":1}]}{"all":[{"id":2}]}', "specify their array with --records"),
            (b'{"a":{"id":1},"b":{"id":2}}', "use --by-id"),
            (b'{"id":1}\n{"id":2,"a":"cut\n{"id":3}\n', "line 2: a quote or bracket"),
            (b'{"id":1}\n{"id":2,\n{"id":3}\n', "line 2: a quote or bracket"),
            (b"[Draft]\nid,a\n", "for CSV, use --csv"),
        ):
            with self.subTest(text):
                self.assertIn(cause, self.refusal_of(text, "--key", "id"))

    def test_members_are_records_with_by_id(self):
        for text, *options in (
            (b'{"a\\u002f": {"n": 1}, "b": {"n": 2}}',),
            (b'{"a/":{"n":1}}\n{}\n{"b":{"n":2}}',),
            (b'{"v":1,"all":{"a/":{"n":1},"b":{"n":2}},"end":{}}', "--records", "all"),
        ):
            with self.subTest(text):
                values = self.imported(text, "--by-id", "--key", "{n}:{#id}", *options)

                self.assertEqual(values, {"1:a/": b'{"n":1}', "2:b": b'{"n":2}'})

    def test_lone_surrogate_keeps_its_bytes(self):
        record = rb'{"id":1,"a":"\ud83d","\uDE00":"\\ud83d\ud83d\ude00"}'

        self.assertEqual(self.imported(record, "--key", "id"), {"1": record})

    def test_lone_surrogate_in_key_is_shown_as_file_spells_it(self):
        message = self.refusal_of(rb'{"id":"hi \ud83D"}', "--key", "id")

        self.assertIn(r'UTF-8 cannot encode: "hi \ud83D"', message)

    def test_lone_surrogate_hides_no_other_error(self):
        message = self.refusal_of(rb'{"id":1,"a":"\ud83d","a":2}', "--key", "id")

        self.assertIn("duplicate", message)
