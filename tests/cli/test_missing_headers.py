"""What `varve`, and so the C client, does behind a proxy that removes response headers."""

import pytest

from cli_case import SharedServerCase, json_lines
from exit_status import VarveExit
from stripping_proxy import stripping_proxy

pytestmark = pytest.mark.quick


class WithoutLength(SharedServerCase):
    def proxy(self, cut_bytes: int = 0) -> str:
        return self.enterContext(
            stripping_proxy(self.daemon.port, "Content-Length", cut_bytes=cut_bytes)
        )

    def test_get_prints_whole_value(self) -> None:
        for value in b"", bytes(range(256)), b'{"value":"QQ==","key":"k","revision":1}':
            with self.subTest(value):
                self.varve("put", self.prefix, given=value)

                self.assertEqual(self.varve("get", self.prefix, url=self.proxy()), value)

    def test_get_prints_nothing_of_cut_off_value(self) -> None:
        for value in b"0123456789", b"1", b'{"still":"JSON"}!!':
            with self.subTest(value):
                self.varve("put", self.prefix, given=value)
                url = self.proxy(cut_bytes=2)  # JSON is complete without its last line feed

                output = self.varve("get", self.prefix, url=url, code=VarveExit.UNREACHABLE)

                self.assertEqual(output, b"")

    def test_cut_off_document_is_not_printed(self) -> None:
        url = self.proxy(cut_bytes=5)

        for command in ["stats", "--json"], ["health", "--json"], ["count"]:
            with self.subTest(command):
                self.assertEqual(self.varve(*command, url=url, code=VarveExit.UNREACHABLE), b"")

    def test_cut_off_conflict_is_not_reported_as_absent_key(self) -> None:
        revision = self.varve_json("put", self.prefix, "1", "--json")["revision"]
        put = ["put", self.prefix, "2", "--if-revision", str(revision + 1)]

        message = self.varve_stderr(
            *put, url=self.proxy(cut_bytes=5), code=VarveExit.OUTCOME_UNKNOWN
        )

        self.assertIn("cut off", message)

    def test_complete_responses_are_accepted(self) -> None:
        self.url = self.proxy()

        self.varve("put", self.prefix, "1")
        self.varve("put", self.prefix, "2", "--if-absent", code=VarveExit.CONDITION_FAILED)
        self.assertEqual(self.varve_text("ls", self.prefix), self.prefix + "\n")
        self.assertEqual(len(self.exported_items(self.prefix)), 1)
        self.varve("flush")
        self.varve("del", self.prefix)
        self.varve("get", self.prefix, code=VarveExit.NO_SUCH_KEY)


class WithoutRevision(SharedServerCase):
    def setUp(self) -> None:
        super().setUp()
        self.url = self.enterContext(stripping_proxy(self.daemon.port, "X-Varve-Revision"))

    def stored_revision(self) -> int:
        return self.varve_json("get", "--json", self.prefix, url=self.daemon.url)["revision"]

    def test_put_reports_its_revision(self) -> None:
        written = self.varve_json("put", self.prefix, "1", "--json")

        self.assertEqual(written["revision"], self.stored_revision())

    def test_batch_reports_its_revision(self) -> None:
        line = json_lines({"op": "put", "key": self.prefix, "value": ""})

        written = self.varve_json("batch", "--json", given=line)

        self.assertEqual(written["revision"], self.stored_revision())

    def test_import_reports_revision_before_it(self) -> None:
        row = self.prefix.encode() + b",1\n"

        summary = self.varve_json("import", "--csv", "--json", given=row)

        self.assertEqual(summary["revision_before"], self.stored_revision() - 1)

    def test_lock_passes_its_fencing_token(self) -> None:
        before = self.varve_json("put", self.prefix + "other", "", "--json")["revision"]

        token = self.varve("lock", self.prefix, "--", "printenv", "VARVE_LOCK_REVISION")

        self.assertGreater(int(token), before)

    def test_del_does_not_need_revision(self) -> None:
        self.varve("put", self.prefix, "1")

        self.varve("del", self.prefix)

        self.varve("get", self.prefix, code=VarveExit.NO_SUCH_KEY)
