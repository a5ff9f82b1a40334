"""What new users send: it works if it has only one meaning, or the error says what is expected."""

import base64

from harness import Case


class FirstRequests(Case):
    def send(self, method, target, body=None):
        return self.daemon.request(method, target, body, [("Content-Type", "application/json")])

    def test_an_encoding_may_be_spelled_utf_8_and_in_any_case(self):
        target = "/kv/" + self.prefix + "k"
        for name in "utf-8", "UTF-8", "UTF8":
            self.daemon.request("PUT", target, {"value": name, "encoding": name})

            item = self.daemon.request("GET", target + "?encoding=" + name).json()

            self.assertEqual((item["value"], item["encoding"]), (name, "utf8"))

    def test_a_boolean_parameter_may_be_capitalized_or_a_digit(self):
        for name in "ab":
            self.daemon.request("PUT", "/raw/" + self.prefix + name, b"")

        for reverse, first in ("True", "b"), ("1", "b"), ("False", "a"), ("0", "a"):
            target = "/kv/range?prefix=%s&reverse=%s" % (self.prefix, reverse)
            items = self.daemon.request("GET", target).json()["items"]
            self.assertEqual(items[0]["key"], self.prefix + first, reverse)

    def test_a_refusal_names_the_cause(self):
        wrapped = base64.encodebytes(bytes(100)).strip()
        for method, target, body, advice in (
            ("PUT", "/kv/k", b'{"value":"%s"}' % wrapped, "base64 -w0"),
            (
                "POST",
                "/kv/batch",
                b'{"ops":[{"op":"put","key":"k","value":"%s"}]}' % wrapped,
                "base64 -w0",
            ),
            ("PUT", "/kv/k", b'{"value":"","ttl":"60"}', "not a string"),
            ("PUT", "/kv/k?encoding=utf8", b'{"value":"text"}', "put it in the body"),
            ("PUT", "/kv/batch", b'{"ops":[]}', "POST /kv/batch"),
            ("POST", "/kv/batch", b'{"ops":[{"op":"get","key":"\\u0000"}]}', 'use "key64"'),
        ):
            with self.subTest(advice):
                self.assertIn(advice, self.send(method, target, body).json()["detail"])

    def test_a_refused_add_names_its_place_only_among_several_operations(self):
        add = {"op": "add", "key": self.prefix + "k"}
        self.daemon.request("PUT", "/raw/" + add["key"], b"text")

        for ops, beginning in ([add], "the key's value"), ([add, add], "/ops/0: the key's value"):
            answer = self.daemon.request("POST", "/kv/batch", {"ops": ops})
            self.assertRegex(answer.json()["detail"], "^" + beginning)
