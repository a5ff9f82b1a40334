"""JSON of any shape takes little more memory than its text."""

import json
import pathlib
import re

import pytest

from harness import JSON, RAW, Daemon, ProcessCase

NESTED = b",".join([b'{"":' * 60 + b"0" + b"}" * 60] * 3200)  # 1 MB of text, and 55 MiB of tree
GROWTH_MIB_MAX = 24


@pytest.mark.quick
class Trees(ProcessCase):
    def setUp(self):
        # A sanitizer would otherwise keep freed memory.
        self.daemon = Daemon(["--simple-paths"], {"ASAN_OPTIONS": "quarantine_size_mb=0"})
        self.addCleanup(self.daemon.remove)
        self.daemon.start()

    def peak_mib(self):
        status = pathlib.Path("/proc/%d/status" % self.daemon.process.pid).read_text()
        return int(re.search(r"VmHWM:\s*(\d+)", status)[1]) // 1024

    def send(self, status, *request):
        before = self.peak_mib()
        answer = self.daemon.request(*request)
        self.assertEqual(answer.status, status, answer)
        self.assertLess(self.peak_mib() - before, GROWTH_MIB_MAX, request[:2])
        return answer

    def test_refused_bodies_build_no_large_tree(self):
        for method, target, body in (
                ("PUT", "/kv/a", b'{"value":"","ttl":[%s]}'),
                ("PUT", "/kv/a", b'{"encoding":"json","value":[%s,oops]}'),
                ("POST", "/kv/batch", b'{"ops":[{"op":"get","key":[%s]}]}'),
                ("POST", "/kv/batch", b'{"ops":[%s {}]}'),
                ("POST", "/set", b'{"key":"a","value":[%s]}'),
                ("POST", "/admin/backup", b'{"name":[%s]}')):
            self.send(400, method, target, body % NESTED, JSON)

    def test_a_large_lock_keeps_its_id(self):
        self.send(200, "LOCK", "/raw/a", b'{"Info":[%s],"ID":"\\u006de"}' % NESTED, JSON)
        self.send(200, "UNLOCK", "/raw/a", b'{"ID":"me"}', JSON)

    def test_documents_are_checked_without_a_tree(self):
        wide = json.dumps({str(number): 0 for number in range(1000)}).encode()
        for last, encoding in ((rb'{"\u0061":1e300}', "json"), (wide, "json"), (b"oops", "utf8"),
                               (rb'{"\u0061":0,"a":0}', "utf8"), (b"1e999", "utf8"),
                               (wide[:-1] + b',"7":0}', "utf8")):
            document = b"[%s,%s]" % (NESTED, last)
            self.send(200 if encoding == "json" else 400, "PUT", "/kv/a",
                      b'{"encoding":"json","value":%s}' % document, JSON)
            self.send(200, "PUT", "/raw/b", document, RAW)
            answer = self.send(200, "GET", "/kv/b?encoding=json")
            self.assertIn(b'"encoding":"%s"' % encoding.encode(), answer.body[-200:])

    def test_an_error_late_in_a_large_body_has_its_place(self):
        ops = b",\n".join([b'{"op":"get","key":"a"}'] * 5000)
        answer = self.send(400, "POST", "/kv/batch", b'{"ops":[%s\n{}]}' % ops, JSON)
        self.assertIn("line 5001, column 1", answer.json()["detail"])
