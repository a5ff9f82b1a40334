"""Clients that send random batches on a few hot keys, and record them for replay.py."""

import itertools
import random
import time

from http_client import ClosedError
from replay import DONE, FAILED, NOT_A_NUMBER, READING_OPS, REFUSED, Request, item_of

FOLDERS = ("hot/a/", "hot/b/")
KEYS = [folder + name for folder in FOLDERS for name in "123"]
# The relative frequency of each kind of operation. A range deletion empties many keys at once.
OPS = {"get": 30, "put": 20, "add": 20, "touch": 8, "check": 6, "delete": 4, "delete_range": 1}
OPS_PER_BATCH_MAX = 5
# A hot key is overwritten within milliseconds, so it must expire about as soon.
TTLS_MS = (1, 2, 3, 5, 10, 20, 50)
# The shares of all requests. Batches that only delete still commit on a full disk.
PLAIN_SHARE, READING_SHARE, DELETING_SHARE = 0.05, 0.25, 0.05
EXPIRING_SHARE = 0.5  # of the operations that can set a time to live
TEXT_SHARE = 0.1  # of the values; an add refuses these
VALUE_STEP = 10**6  # between the numbers that puts write, so that adds do not reach the next
UTF8 = {"encoding": "utf8"}
READ_ALL = [{"op": "get", "key": key, **UTF8} for key in KEYS]

NUMBERS = itertools.count(1)  # for unique values and tags


def now_ms():
    return time.time() * 1000


class Client:
    """Sends one request at a time. `latest` has the last item that any client has read of each key,
    so that conditions often hold. `errors` are the codes that the present fault may cause."""

    def __init__(self, conn, seed, latest, errors=()):
        self.conn, self.random, self.latest, self.errors = conn, random.Random(seed), latest, errors

    def random_op(self, kinds):
        kind = self.random.choices(kinds, [OPS[kind] for kind in kinds])[0]
        op = {"op": kind, "key": self.random.choice(KEYS)}
        if kind in ("put", "add", "touch") and self.random.random() < EXPIRING_SHARE:
            op["ttl_ms"] = self.random.choice(TTLS_MS)

        if kind == "get":
            return op | UTF8
        if kind == "put":
            text = "text " if self.random.random() < TEXT_SHARE else ""
            return op | {"value": text + str(next(NUMBERS) * VALUE_STEP), **UTF8}
        if kind == "add":
            return op | {"by": self.random.randint(1, 9)}
        if kind == "check":
            item = self.latest.get(op["key"], {})
            by_revision = {"revision": item.get("revision", 0)}
            by_value = {"value": item.get("value", ""), **UTF8}
            return op | self.random.choice((by_revision, by_value))
        if kind == "delete_range":
            start, end = sorted(self.random.sample(KEYS, 2))
            bounds = ({"start": start, "end": end}, {"prefix": self.random.choice(FOLDERS)})
            return {"op": kind, **self.random.choice(bounds)}
        return op

    def send_random_request(self):
        """Returns the Request, and whether it was sent as a batch."""
        if self.random.random() < PLAIN_SHARE:
            return self.send_plain(self.random_op(["put", "delete"])), False

        choices = (READING_OPS, ("get", "delete", "delete_range"), list(OPS))
        shares = (READING_SHARE, DELETING_SHARE, 1 - READING_SHARE - DELETING_SHARE)
        kinds = self.random.choices(choices, shares)[0]
        ops = [self.random_op(kinds) for _ in range(self.random.randint(1, OPS_PER_BATCH_MAX))]

        # replay.py explains the tag. No batch reads it, so it causes no conflict.
        if any("ttl_ms" in op for op in ops):
            ops.append(
                {"op": "put", "key": "hot/tag", "value": str(next(NUMBERS)), "ttl_ms": 1, **UTF8}
            )
        elif any(op["op"] not in READING_OPS for op in ops):
            ops.append({"op": "delete", "key": "hot/tag/%d" % next(NUMBERS)})
        return self.send_batch(ops), True

    def send_batch(self, ops):
        request, answer = self.send(ops, "POST", "/kv/batch", {"ops": ops})
        if request.outcome == DONE:
            document = answer.json()
            request.revision = document["revision"]
            request.results = [item_of(result) for result in document["results"]]
            for op, result in zip(ops, document["results"]):
                if op["op"] == "get":
                    assert result["found"] == ("value" in result), answer
                    self.latest[op["key"]] = result
        return request

    def send_plain(self, op):
        """Sends a put or a delete as a PUT or a DELETE with a condition. For the model, that is a
        batch that begins with a check."""
        revision = self.latest.get(op["key"], {}).get("revision", 0)
        condition = ("If-Match", '"%d"' % revision) if revision else ("If-None-Match", "*")
        body = {name: op[name] for name in op if name not in ("op", "key")} or None
        ops = [{"op": "check", "key": op["key"], "revision": revision}, op]
        return self.send(ops, op["op"].upper(), "/kv/" + op["key"], body, [condition])[0]

    def send(self, ops, *http_request):
        """Returns the Request with its outcome, and the response. Without one, that is None."""
        request = Request(ops, sent=now_ms())
        try:
            answer = self.conn.request(*http_request)
        except (ConnectionError, ClosedError):
            if "closed" not in self.errors:
                raise
            return request, None
        request.received = now_ms()

        if answer.status < 300:
            request.outcome, request.revision = DONE, int(answer.header("X-Varve-Revision"))
            return request, answer
        problem = answer.json()
        if problem["code"] == NOT_A_NUMBER:
            request.outcome, request.failures = REFUSED, {NOT_A_NUMBER}
        elif problem["code"] == "precondition_failed":
            failed = problem.get("failed_ops") or [{"index": 0, **problem}]
            request.outcome = REFUSED
            request.failures = {(op["index"], op["current_revision"]) for op in failed}
        else:
            # A slow machine can stall writes. Any other `busy`, as for conflicts, is a failure.
            is_stall = problem["code"] == "busy" and "stalled" in problem["detail"]
            assert is_stall or problem["code"] in self.errors, (problem, ops)
            if problem["code"] != "outcome_unknown":
                request.outcome = FAILED
        return request, answer
