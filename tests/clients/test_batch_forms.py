"""In a batch, each client sends keys and values in the form that the server reads fastest."""

import base64
import json
from typing import Any

import pytest

from drivers import NodeDriver, varve
from harness import WAIT_TIMEOUT_S, Case, b64, url64
from lossy import LossyProxy
from programs import run_varve

pytestmark = [pytest.mark.quick, pytest.mark.integration]

PLAIN = "plain text that is long enough to pay for the field 'encoding'"
# Each follows PLAIN in a key and in a value. "},{" also separates the operations in a JSON array.
ENDINGS = ["", '"', "\\", "\n", "\0", "\x7f", "é", "\u2028", "😀", "},{", '},{"op":"delete"}']


class BatchForms(Case):
    def setUp(self) -> None:
        super().setUp()
        self.proxy = self.enterContext(LossyProxy(self.daemon.port))
        self.pairs = [(self.prefix + PLAIN + ending, PLAIN + ending) for ending in ENDINGS]
        self.pairs.append((self.prefix + "short", "short"))

    def sent_ops(self) -> list[dict[str, Any]]:
        """Returns the operations of the last request, which must be a batch."""
        body = b"".join(self.proxy.sent).rpartition(b"\r\n\r\n")[2]
        return [json.loads(line) for line in body.splitlines()]

    def check_puts(self) -> None:
        """Checks the form of the puts that the client has just sent, and the stored bytes."""
        plain, quoted, *_, short = self.sent_ops()
        self.assertEqual((plain["key"], plain["value"]), self.pairs[0])
        self.assertEqual(quoted["value"], b64(PLAIN.encode() + b'"'))
        self.assertEqual(short["value"], b64(b"short"))

        gets = [{"op": "get", "key64": url64(key.encode())} for key, _ in self.pairs]
        results = self.daemon.request("POST", "/kv/batch", {"ops": gets}).json()["results"]
        stored = [base64.b64decode(result["value"]).decode() for result in results]
        self.assertEqual(stored, [value for _, value in self.pairs])

    def check_gets(self, found: list[Any]) -> None:
        self.assertEqual(self.sent_ops()[0], {"op": "get", "key": self.pairs[0][0]})
        self.assertEqual([tuple(pair) for pair in found], self.pairs)

    def check_python(self, convert: Any) -> None:
        db = self.enterContext(varve.connect(self.proxy.url, timeout=WAIT_TIMEOUT_S))

        with db.batch() as batch:
            for key, value in self.pairs:
                batch.put(convert(key), convert(value))
        self.check_puts()

        items = db.get_many([convert(key) for key, _ in self.pairs])
        self.check_gets([(item.key, item.text) for item in items])

    def test_python_with_strings(self) -> None:
        self.check_python(str)

    def test_python_with_bytes(self) -> None:
        self.check_python(str.encode)

    def test_javascript(self) -> None:
        driver = NodeDriver()
        self.addCleanup(driver.close)
        driver.call("connect", self.proxy.url, timeout=WAIT_TIMEOUT_S)

        def evaluate(body: str) -> Any:
            return driver.call("evaluate", f"const pairs = {json.dumps(self.pairs)}; {body}")

        evaluate("await pairs.reduce((batch, pair) => batch.put(...pair), db.batch()).commit();")
        self.check_puts()

        for read in "db.getMany(keys)", "Promise.all(keys.map((key) => db.get(key)))":
            found = evaluate(
                "const keys = pairs.map(([key]) => key);"
                f"return (await {read}).map((item) => [item.key, item.text()]);"
            )
            self.check_gets(found)

    def test_c(self) -> None:
        puts = [
            {"op": "put", "key64": url64(key.encode()), "value": b64(value.encode())}
            for key, value in self.pairs
        ]

        done = run_varve(self.proxy.url, "batch", given="\n".join(map(json.dumps, puts)).encode())

        self.assertEqual(done.returncode, 0, done.stderr)
        self.check_puts()
