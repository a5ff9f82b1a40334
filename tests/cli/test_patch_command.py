"""`varve patch`, and patches in `varve batch` and `varve shell`, on a directory and on a server."""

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
