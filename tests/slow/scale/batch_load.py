"""Many clients that send large groups of small writes, in each form that the server accepts.

In each round, a client overwrites all of its keys with the round's number, and adds one marker key.
The store stays small that way, and a lost round still shows after later ones.
"""

import concurrent.futures
import json
import threading

from harness import ACCEPT_NDJSON, JSON
from http_client import chunked
from resp import Resp, pack

# Placeholders for numbers of the same width, so that the text of a round is built only once.
CLIENT, ROUND = "CCC", "RRRR"
CHUNK_BYTES = 4000


class Batch:
    """POST /kv/batch. Four digits are valid base64, so an export shows the same digits."""

    encoding = "base64"

    def encode(self, pairs):
        ops = [{"op": "put", "key": key, "value": value} for key, value in pairs]
        return json.dumps({"ops": ops}, separators=(",", ":")).encode()

    def connect(self, daemon):
        return daemon.connect()

    def post(self, conn, text):
        return conn.request("POST", "/kv/batch", text, JSON)

    def send(self, conn, text):
        """Returns True if the writes are acknowledged, or False if the server is busy."""
        answer = self.post(conn, text)
        assert answer.status == 200 or answer.json()["code"] == "busy", answer
        return answer.status == 200


class ChunkedBatch(Batch):
    def post(self, conn, text):
        headers = [*JSON, ("Transfer-Encoding", "chunked")]
        return conn.request("POST", "/kv/batch", chunked(text, [CHUNK_BYTES]), headers)


class Commands:
    """Commands for the Redis port. A PING follows them, so that replies needn't be parsed."""

    encoding = "utf8"

    def encode(self, pairs):
        return b"".join(pack(*command) for command in [*self.commands(pairs), ("PING",)])

    def connect(self, daemon):
        return Resp(daemon.resp_port, daemon.tls)

    def send(self, conn, text):
        conn.send(text)
        errors = [line for line in conn.read_until(b"+PONG\r\n").split(b"\r\n") if line[:1] == b"-"]
        assert all(line.startswith((b"-BUSY", b"-EXECABORT")) for line in errors), errors[:3]
        return not errors


class Mset(Commands):
    def commands(self, pairs):
        return [("MSET", *(word for pair in pairs for word in pair))]


class Pipeline(Commands):
    def commands(self, pairs):
        return [("SET", *pair) for pair in pairs]


class Multi(Pipeline):
    def commands(self, pairs):
        return [("MULTI",), *super().commands(pairs), ("EXEC",)]


FORMS = {
    "batch": Batch(),
    "chunked": ChunkedBatch(),
    "mset": Mset(),
    "multi": Multi(),
    "pipeline": Pipeline(),
}


def send_rounds(daemon, form, clients, writes, has_round):
    """Lets each client send `writes` writes per round, for as long as `has_round(number)` is true.
    Returns the acknowledged rounds of each client."""
    keys = ["%s/m%s" % (CLIENT, ROUND), *("%s/%d" % (CLIENT, n) for n in range(writes - 1))]
    template = form.encode([(key, ROUND) for key in keys])
    start = threading.Barrier(clients)

    def run_client(client):
        own = template.replace(CLIENT.encode(), b"%03d" % client)
        acknowledged, number = [], 0
        start.wait()
        conn = form.connect(daemon)
        while has_round(number):
            if form.send(conn, own.replace(ROUND.encode(), b"%04d" % number)):
                acknowledged.append(number)
            else:  # a crowded server closes the connection after a refusal
                conn.close()
                conn = form.connect(daemon)
            number += 1
        conn.close()
        return acknowledged

    with concurrent.futures.ThreadPoolExecutor(clients) as pool:
        return list(pool.map(run_client, range(clients)))


def check_stored(daemon, form, writes, acknowledged):
    """Fails unless the store contains each round in `acknowledged`, the result of send_rounds."""
    for client, rounds in enumerate(acknowledged):
        if not rounds:
            continue
        target = "/kv/range?prefix=%03d/&encoding=%s" % (client, form.encoding)
        lines = daemon.request("GET", target, None, ACCEPT_NDJSON).body.splitlines()[:-1]
        stored = {
            item["key"][4:]: int(item["value"]) for item in json.loads(b"[%s]" % b",".join(lines))
        }

        assert all(stored.get("m%04d" % number) == number for number in rounds), client
        assert all(stored.get(str(n), -1) >= rounds[-1] for n in range(writes - 1)), client
