"""The client reads items in any valid JSON, rejects what is malformed, and passes values on
unchanged."""

import base64
import json
import unittest

import pytest

from cli_case import (
    FolderCase,
    SharedServerCase,
    http_response,
    json_lines,
    run_on_scripted_server,
    start_daemon,
)
from exit_status import VarveExit

EXPORTED_ITEM = '{"key":"é😀","value":"//8=","encoding":"base64","revision":7}\n'.encode()
ITEM_SPELLINGS = {
    "white space": ' { "key" :\t"é😀" ,\r"value" : "//8=" , "revision" : 7 } ',
    "other order": '{"revision":7,"encoding":"base64","value":"//8=","key":"é😀"}',
    "escapes": r'{"k\u0065y":"\u00e9\ud83d\ude00","value":"\/\/8\u003d","revision":7}',
    "unknown fields": '{"a":{"key":["]}",null]},"key":"é😀","value":"//8=","revision":7,"z":-1.5}',
    "real number": '{"key":"é😀","value":"//8=","revision":0.7e1}',
}
MALFORMED_ITEMS = {
    "not closed": b'{"key":"k","value":""',
    "trailing comma": b'{"key":"k","value":"",}',
    "missing comma": b'{"key":"k" "value":""}',
    "two keys": b'{"key":"k","key":"l","value":""}',
    "invalid UTF-8": b'{"key":"\xff","value":""}',
    "lone surrogate": rb'{"key":"\ud83d","value":""}',
    "invalid unknown field": b'{"key":"k","value":"","later":[tru]}',
    "invalid base64": b'{"key":"k","value":"QWR"}',
    "fraction": b'{"key":"k","value":"","revision":1.5}',
    "no object": b'["key"]',
}
# They differ in whether they need escapes, are text, and are long enough to be sent as text.
VALUES = {
    "empty": b"",
    "short": b"Ada",
    "long": "é\u2028x".encode() * 100,
    "quoted": b'say "hi"\\\n' * 100,
    "document": b'{"a":[1.50,"\\u00e9"]}',
    "nul": b"a\0b" * 100,
    "binary": bytes(range(256)),
}


def page(*items: bytes, count: int = 1) -> bytes:
    body = b'{ "count": %d, "items": [ %s ], "truncated": false }' % (count, b" , ".join(items))
    return http_response(200, body)


def stream(item: bytes) -> bytes:
    return http_response(200, item + b'\n{"count":1,"revision":7}\n')


@pytest.mark.quick
class Responses(unittest.TestCase):
    def test_any_spelling_of_an_item_is_read(self) -> None:
        for name, text in ITEM_SPELLINGS.items():
            with self.subTest(name):
                exported, _ = run_on_scripted_server([stream(text.encode())], "export")
                listed, _ = run_on_scripted_server([page(text.encode())], "ls", "-0", "-v")

                self.assertEqual(exported.stdout.splitlines(keepends=True)[0], EXPORTED_ITEM)
                self.assertEqual(listed.stdout, "é😀".encode() + b"\0\xff\xff\0")

    def test_malformed_item_is_rejected(self) -> None:
        for name, text in MALFORMED_ITEMS.items():
            for response, command in (stream(text), "export"), (page(text), "ls"):
                with self.subTest(name, command=command):
                    done, _ = run_on_scripted_server([response], command)

                    self.assertNotEqual(done.returncode, VarveExit.OK)
                    self.assertEqual(done.stdout, b"")

    def test_page_with_wrong_count_is_rejected(self) -> None:
        for count in 0, 2:
            with self.subTest(count=count):
                done, _ = run_on_scripted_server([page(b'{"key":"k"}', count=count)], "ls")

                self.assertIn(b"unexpected response", done.stderr)

    def test_page_with_wrong_syntax_around_its_items_is_rejected(self) -> None:
        pages = {
            "empty": b"",
            "no items": b'{"count":0}',
            "items not an array": b'{"items":{"key":"a"},"count":1}',
            "missing comma": b'{"items":[{"key":"a"}{"key":"b"}],"count":2}',
            "trailing comma": b'{"items":[{"key":"a"},],"count":1}',
            "items twice": b'{"items":[],"items":[{"key":"a"}],"count":0}',
            "error before the items": b'{"other":[,],"items":[],"count":0}',
            "cut off": b'{"items":[{"key":"a"}],"count":1',
        }
        for name, body in pages.items():
            with self.subTest(name):
                done, _ = run_on_scripted_server([http_response(200, body)], "ls")

                self.assertIn(b"unexpected response", done.stderr)

    def test_get_needs_no_time_headers(self) -> None:
        """A 0.7.0 node sends none. A plain get returns no times, so it needn't ask again."""
        done, requests = run_on_scripted_server([http_response(200, b"\xff\0")], "get", "k")

        self.assertEqual((done.returncode, done.stdout), (VarveExit.OK, b"\xff\0"))
        self.assertIn(b"Accept: application/octet-stream", requests[0])


@pytest.mark.quick
class Values(SharedServerCase):
    def values_under(self, prefix: str) -> dict[str, bytes]:
        """Reads each key with a raw get, which involves no JSON."""
        return {name: self.varve("get", prefix + name) for name in VALUES}

    def test_values_survive_export_import_and_copy(self) -> None:
        source = self.prefix + "source/"
        for name, value in VALUES.items():
            self.varve("put", source + name, given=value)

        for encoding in "base64", "utf8", "json":
            exported = self.varve("export", source, "--encoding", encoding)
            target = f"{self.prefix}{encoding}/"
            self.varve("import", "--strip", source, "--add", target, given=exported)
        self.varve("cp", "--prefix", source, self.prefix + "copy/")

        for folder in "base64/", "utf8/", "json/", "copy/":
            self.assertEqual(self.values_under(self.prefix + folder), VALUES, folder)

    def test_values_survive_lines_that_only_a_batch_reads(self) -> None:
        puts = [
            {"op": "put", "key": self.prefix + name, "value": base64.b64encode(value).decode()}
            for name, value in VALUES.items()
        ]

        self.varve("import", given=json_lines(*puts, {"count": len(puts)}))
        self.varve("batch", given=json_lines(*({**put, "key": put["key"] + "2"} for put in puts)))

        self.assertEqual(self.values_under(self.prefix), VALUES)
        for name, value in VALUES.items():
            self.assertEqual(self.varve("get", f"{self.prefix}{name}2"), value)

    def test_shell_gets_bytes_after_a_command_that_keeps_base64(self) -> None:
        key = self.prefix + "a/k"
        self.varve("put", key, "Ada")
        commands = [f"export {key}", f"get --json {key}", f"cp --prefix {key} {self.prefix}b/"]

        script = "".join(f"{command}\nls -v {key}\n" for command in commands)
        output = self.varve_text("shell", given=script.encode())

        self.assertEqual(output.count(f"{key}\tAda\n"), len(commands))


@pytest.mark.quick
class Imports(FolderCase):
    def test_value_limit_counts_decoded_bytes(self) -> None:
        limit = 1024
        url = start_daemon(self, f"--max-value-bytes={limit}").url
        for size, code in (limit, VarveExit.OK), (limit + 1, VarveExit.USAGE):
            item = {"key": "k", "value": base64.b64encode(bytes(size)).decode()}
            export = json_lines(item, {"count": 1})

            self.varve("import", "--dry-run", given=export, url=url, code=code)

    def test_text_never_takes_more_room_in_a_batch_than_base64(self) -> None:
        """Escaped, this line break would take six characters for two bytes."""
        value = "\x85".encode() * 300
        line = json_lines({"op": "put", "key": "k", "value": base64.b64encode(value).decode()})
        written = http_response(200, b'{"revision":1,"results":[{}]}')

        done, requests = run_on_scripted_server([written], "batch", given=line)

        self.assertEqual(done.returncode, VarveExit.OK, done.stderr)
        self.assertIn(value, requests[0])

    def test_duplicates_are_found_after_their_table_has_grown(self) -> None:
        keys = 10_000  # the table starts with 2,048 slots, and grows twice
        rows = b"".join(b"%d,v\n" % (number % keys) for number in range(2 * keys))

        output = self.varve(
            "import", "--csv", "--last-wins", "--dry-run", "--json", given=rows, url="./store"
        )

        self.assertEqual(json.loads(output)["duplicates"], keys)
