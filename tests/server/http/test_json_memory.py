"""JSON of any shape takes little more memory than its text."""

import json

import pytest

from harness import JSON, RAW, ProcessCase
from probes import memory_mib

# Objects that are nested 60 deep. They are 1 MB of text, but would be 55 MiB as a tree.
NESTED = b",".join([b'{"":' * 60 + b"0" + b"}" * 60] * 3200)
GROWTH_MIB_MAX = 24  # less than half of that tree


@pytest.mark.quick
class Trees(ProcessCase):
    args = ("--simple-paths",)
    # AddressSanitizer would otherwise keep freed memory and the frames of returned functions.
    env = {"ASAN_OPTIONS": "quarantine_size_mb=0:detect_stack_use_after_return=0"}

    def assert_served_in_little_memory(self, *request, status):
        """The request gets this status, and hardly raises the peak of the server's memory. Returns
        the response."""
        before = memory_mib(self.daemon, "VmHWM")
        answer = self.daemon.request(*request)
        self.assertEqual(answer.status, status, answer)
        self.assertLess(memory_mib(self.daemon, "VmHWM") - before, GROWTH_MIB_MAX, request[:2])
        return answer

    def test_refused_bodies_build_no_large_tree(self):
        """In each body, %s stands for 1 MB of nested objects, whose tree would take 55 MiB."""
        for name, method, target, body in (
            ("array as ttl", "PUT", "/kv/a", b'{"value":"","ttl":[%s]}'),
            ("late syntax error", "PUT", "/kv/a", b'{"encoding":"json","value":[%s,oops]}'),
            ("array as key", "POST", "/kv/batch", b'{"ops":[{"op":"get","key":[%s]}]}'),
            ("missing comma", "POST", "/kv/batch", b'{"ops":[%s {}]}'),
            ("array as text", "POST", "/set", b'{"key":"a","value":[%s]}'),
            ("array as name", "POST", "/admin/backup", b'{"name":[%s]}'),
        ):
            with self.subTest(name):
                self.assert_served_in_little_memory(method, target, body % NESTED, JSON, status=400)

    def test_the_id_of_a_large_lock_is_found_without_a_tree(self):
        lock = b'{"Info":[%s],"ID":"\\u006de"}' % NESTED  # the ID is "me", with an escape

        self.assert_served_in_little_memory("LOCK", "/raw/a", lock, JSON, status=200)

        self.assert_served_in_little_memory("UNLOCK", "/raw/a", b'{"ID":"me"}', JSON, status=200)

    def test_a_large_document_is_validated_to_its_end_without_a_tree(self):
        """A PUT as JSON refuses an invalid document. A GET that prefers JSON sends it as utf8."""
        wide = json.dumps({str(number): 0 for number in range(1000)}).encode()
        for name, last_element, put_status, encoding in (
            ("escaped name, large number", rb'{"\u0061":1e300}', 200, b"json"),
            ("many fields", wide, 200, b"json"),
            ("syntax error", b"oops", 400, b"utf8"),
            ("name repeated by an escape", rb'{"\u0061":0,"a":0}', 400, b"utf8"),
            ("number out of range", b"1e999", 400, b"utf8"),
            ("name repeated among many", wide[:-1] + b',"7":0}', 400, b"utf8"),
        ):
            with self.subTest(name):
                document = b"[%s,%s]" % (NESTED, last_element)
                body = b'{"encoding":"json","value":%s}' % document

                self.assert_served_in_little_memory("PUT", "/kv/a", body, JSON, status=put_status)
                self.assert_served_in_little_memory("PUT", "/raw/b", document, RAW, status=200)
                read = self.assert_served_in_little_memory("GET", "/kv/b?encoding=json", status=200)

                self.assertIn(b'"encoding":"%s"' % encoding, read.body[-200:])  # after the value

    def test_document_with_half_a_million_values_is_stored_and_read_as_json(self):
        line = json.dumps({"type": "LineString", "coordinates": [[13.4, 52.5]] * 170_000}).encode()
        body = b'{"encoding":"json","value":%s}' % line

        self.assert_served_in_little_memory("PUT", "/kv/a", body, JSON, status=200)

        read = self.assert_served_in_little_memory("GET", "/kv/a?encoding=json", status=200)
        self.assertIn(b'"value":%s,"encoding":"json"' % line, read.body)

    def test_export_of_many_wide_documents_is_accepted_as_a_batch(self):
        document = {"field%d" % number: number for number in range(25)}
        line = json.dumps({"key": "a", "value": document, "encoding": "json"}) + "\n"
        headers = [("Content-Type", "application/x-ndjson")]

        self.assert_served_in_little_memory("POST", "/kv/batch", line * 9000, headers, status=200)

    def test_an_error_late_in_a_large_body_is_reported_with_its_line_and_column(self):
        good_lines = 5000
        ops = b",\n".join([b'{"op":"get","key":"a"}'] * good_lines)
        body = b'{"ops":[%s\n{}]}' % ops  # a comma is missing before the last line

        answer = self.assert_served_in_little_memory("POST", "/kv/batch", body, JSON, status=400)

        self.assertIn("line %d, column 1" % (good_lines + 1), answer.json()["detail"])
