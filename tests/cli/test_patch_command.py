"""`varve patch`, and patches in `varve batch` and `varve shell`, on a directory and on a server."""

import json
import pathlib

import pytest

from cli_case import HANG_UP, FolderCase, json_lines, run_on_scripted_server, start_daemon
from exit_status import VarveExit

pytestmark = pytest.mark.quick


class OnDirectory(FolderCase):
    def test_patch_keeps_other_bytes_and_expiry(self):
        self.varve("put", "k", '{"price": 1.10, "n":1,"old":2}', "--ttl", "1h")
        before = self.varve_json("get", "k", "--json")

        written = self.varve_json("patch", "k", '{"n":2,"old":null}', "--json")

        after = self.varve_json("get", "k", "--json")
        self.assertEqual(self.varve("get", "k"), b'{"price": 1.10, "n":2}')
        self.assertEqual(written, {"revision": after["revision"]})
        self.assertAlmostEqual(after["expires_at_ms"], before["expires_at_ms"], delta=1000)

    def test_patch_comes_from_each_kind_of_input(self):
        self.varve("put", "k", "{}")
        pathlib.Path(self.dir, "patch.json").write_text('{\n  "file": 1\n}\n', encoding="utf-8")

        self.varve("patch", "k", "--file", "patch.json")
        self.varve("patch", "k", given=b'{"input":2}')
        self.varve("shell", given=b'patch k {"shell": 3}\n')
        results = self.varve_json(
            "batch", given=json_lines({"op": "patch", "key": "k", "value": {"batch": [{}, {}]}})
        )["results"]

        self.assertEqual(results, [{"op": "patch"}])
        self.assertEqual(
            self.varve_json("get", "k"), {"file": 1, "input": 2, "shell": 3, "batch": [{}, {}]}
        )

    def test_patch_honors_revision(self):
        revision = str(self.varve_json("put", "k", "{}", "--json")["revision"])

        self.varve("patch", "k", '{"a":1}', "--if-revision", revision)
        self.varve(
            "patch", "k", '{"a":2}', "--if-revision", revision, code=VarveExit.CONDITION_FAILED
        )

        self.assertEqual(self.varve("get", "k"), b'{"a":1}')

    def test_failed_patch_changes_nothing(self):
        self.varve("put", "json", "{}")
        self.varve("put", "text", "Ada")

        for arguments, code, says in (
            (["absent", "{}"], VarveExit.NO_SUCH_KEY, "there is no such key"),
            (["absent", "{}", "--if-revision=1"], VarveExit.NO_SUCH_KEY, "there is no such key"),
            (["text", "{}"], VarveExit.REFUSED, "is not JSON"),
            (["json", "{a:1}"], VarveExit.USAGE, "not valid JSON"),
            (["json"], VarveExit.USAGE, "not valid JSON"),  # the input is empty
            (["json", "{}", "--file=f"], VarveExit.USAGE, "not both"),
            (["json", "{}", "--if-revision=0"], VarveExit.USAGE, "at least 1"),
            (["json", "{}", "--ttl=1h"], VarveExit.USAGE, "does not apply"),
        ):
            with self.subTest(arguments):
                self.assertIn(says, self.varve_stderr("patch", *arguments, code=code))
        self.assertEqual(self.stored_values(), {"json": b"{}", "text": b"Ada"})

    def test_patch_must_be_object(self):
        """By RFC 7396, each of these would replace the whole document."""
        self.varve("put", "k", '{"a":1}')

        for patch in "null", "7", ' [{"op":"remove","path":"/a"}]', json.dumps('{"a":2}'):
            line = json_lines({"op": "patch", "key": "k", "value": json.loads(patch)})
            for arguments, given in (
                (["patch", "k", patch], b""),
                (["patch", "k"], patch.encode()),
                (["shell"], f"patch k '{patch}'\n".encode()),
                (["batch"], line),
            ):
                with self.subTest(arguments=arguments, given=given):
                    message = self.varve_stderr(*arguments, given=given, code=VarveExit.USAGE)

                    self.assertRegex(message, "must be a JSON object; .* use put")
        self.assertEqual(self.varve("get", "k"), b'{"a":1}')

    def test_patch_file_may_have_byte_order_mark(self):
        self.varve("put", "k", "{}")
        pathlib.Path(self.dir, "patch.json").write_text('{"a":1}\r\n', encoding="utf-8-sig")

        self.varve("patch", "k", "--file", "patch.json")

        self.assertEqual(self.varve("get", "k"), b'{"a":1}')

    def test_invalid_patch_names_cause(self):
        self.varve("put", "k", "{}")

        for given, says in (
            ('{"a":1}'.encode("utf-16"), "UTF-16"),
            ('{"a":1}'.encode("utf-16-be"), "UTF-16"),
            (b'{"a":1,\n}', "line 2, column 1"),
            (b'{"a":1,"a":2}', "duplicate"),
            (b"\n", "empty"),
            (b'{"a":' * 1000 + b"1" + b"}" * 1000, "nest"),
        ):
            with self.subTest(says):
                message = self.varve_stderr("patch", "k", given=given, code=VarveExit.USAGE)

                self.assertIn(says, message)
                self.assertNotIn("quote it", message)

    def test_invalid_argument_gets_advice_on_quoting(self):
        self.varve("put", "k", "{}")

        message = self.varve_stderr("patch", "k", "{a:1}", code=VarveExit.USAGE)

        self.assertRegex(message, "line 1, column 2: .*; quote it")

    def test_batch_names_patch_of_absent_key(self):
        ops = {"op": "put", "key": "a", "value": ""}, {"op": "patch", "key": "b", "value": {}}

        message = self.varve_stderr(
            "batch", given=json_lines(*ops), code=VarveExit.CONDITION_FAILED
        )

        self.assertIn("b: operation 2 found no such key", message)
        self.assertEqual(self.varve("ls"), b"")


class OnServer(OnDirectory):
    def setUp(self):
        super().setUp()
        self.url = start_daemon(self).url

    def test_patch_without_response_is_not_repeated(self):
        done, requests = run_on_scripted_server([HANG_UP, HANG_UP], "patch", "k", "{}")

        self.assertEqual(done.returncode, VarveExit.OUTCOME_UNKNOWN)
        (request,) = requests
        self.assertTrue(request.startswith(b"PATCH /kv?key=k "), request)
