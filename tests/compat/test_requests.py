"""Requests generated from api/openapi.yaml. Each response must be documented, and each
documented response must occur."""

import json
import os
import re
import select
import shutil

import pytest

import server_states
from cluster import LONG_TIMEOUTS, open_site
from documents import OpenApi
from generate import JSON, Generator, encode
from harness import Case, Daemon, Response, make_request, parse_head, require, require_module
from tokens import TOKENS, bearer, token_lines, write_private

pytestmark = [pytest.mark.integration, pytest.mark.gate]

jsonschema = require_module("jsonschema")

PROBLEM = "application/problem+json"
NDJSON = "application/x-ndjson"  # the contentSchema of its schema describes each line
# Response fields that may only occur where they are documented.
OWN_FIELDS = ("ETag", "X-Varve-Revision", "Retry-After", "WWW-Authenticate", "Allow")
GOOD = {200, 202, 204, 304, 412}  # statuses of valid requests, whose conditions may be false

# Documented responses that no request here causes, with the reason.
NOT_PROVOKED = {
    ("flush", 500): "takes a disk that fails; tests/engine has such disks",
    ("followChanges", 500): "takes a log that cannot be read; tests/engine has such logs",
    ("discardDamaged", 500): "takes damage that is found meanwhile; tests/engine has such damage",
    ("listBackups", 500): "takes a folder that is gone; test_backups.py has one",
    **{(name, 500): "takes a damaged backup; test_backups.py has one"
       for name in ("getBackup", "deleteBackup", "getBackupFile")},
}

# On a full disk these operations succeed while the store has space in its reserve or can free some.
# The tests in tests/engine use disks without any space.
MAKE_ROOM = {"deleteKey", "deleteKeyByQuery", "deleteRaw", "flush", "compact", "backup",
             "discardDamaged"}


class Checker:
    """Compares the responses of an operation with its documentation."""

    def __init__(self, case, api, operation):
        self.case, self.api, self.operation = case, api, operation

    def check(self, answer, method=None):
        self.case.assertIn(answer.status, self.operation.responses, answer)
        response = self.operation.responses[answer.status]
        self.check_fields(answer, response)
        if (method or self.operation.method) != "HEAD":
            self.check_body(answer, response.get("content", {}))
        return answer

    def check_fields(self, answer, response):
        documented = response.get("headers", {})
        self.case.assertEqual(answer.header("X-Content-Type-Options"), "nosniff", answer)
        for name, field in documented.items():
            field = self.api.resolve(field)
            text = answer.header(name)
            if text is None:
                self.case.assertFalse(field.get("required", False), (name, answer))
                continue
            schema = self.api.resolve(field["schema"])
            value = int(text) if schema.get("type") == "integer" else text
            jsonschema.validate(value, schema, jsonschema.Draft202012Validator)
        for name in OWN_FIELDS:
            if name not in documented:
                self.case.assertIsNone(answer.header(name), (name, answer))

    def check_body(self, answer, content):
        if not content:
            self.case.assertEqual(answer.body, b"", answer)
            return
        media_type = (answer.header("Content-Type") or "").split(";")[0]
        self.case.assertIn(media_type, content, answer)
        if media_type.endswith("json") and media_type != NDJSON:
            jsonschema.validate(answer.json(), self.api.schema(content[media_type]["schema"]),
                                jsonschema.Draft202012Validator)
        if media_type == NDJSON:
            lines = self.api.schema(content[media_type]["schema"]["contentSchema"])
            for line in answer.body.decode().splitlines():
                jsonschema.validate(json.loads(line), lines, jsonschema.Draft202012Validator)
        if media_type == PROBLEM:
            self.case.assertIn(answer.json()["code"], content[media_type]["examples"], answer)


def kind_of(operation):
    """Names the operations that an ordinary server refuses."""
    return next((kind for kind in ("cluster", "admin/token") if kind in operation.path), None)


class RequestCase(Case):
    kind = None  # the case tries the operations for which kind_of returns this

    @classmethod
    def setUpClass(cls):
        if not hasattr(Case.daemon, "backup_dir"):
            if Case.daemon is not None:
                Case.daemon.stop()
                Case.daemon.remove()
            Case.daemon = server_states.ordinary()
        super().setUpClass()
        cls.api = OpenApi()
        cls.generator = Generator(cls.api)
        cls.operations = [operation for operation in cls.api.operations()
                          if kind_of(operation) == cls.kind]

    def each_operation(self):
        for operation in self.operations:
            with self.subTest(operation=operation.id):
                yield operation, Checker(self, self.api, operation)

    def ready(self):
        """Creates the keys of the examples, which expire later, and removes all backups."""
        for name in os.listdir(self.daemon.backup_dir):
            shutil.rmtree(os.path.join(self.daemon.backup_dir, name))
        for key in server_states.KEYS:
            answer = self.request("PUT", "/kv/" + key + "?ttl=3600", b"Ada", server_states.RAW)
            self.assertEqual(answer.status, 200, answer)

    def follow(self, daemon, target, headers):
        """Returns the beginning of a stream. A long poll gets a change to end it."""
        with daemon.connect() as conn:
            conn.send(make_request("GET", target, None, headers))
            while "wait=300" in target and not select.select([conn.socket], [], [], 0.05)[0]:
                self.ready()
            answer = Response(*parse_head(conn.read_until(b"\r\n\r\n")), b"")
            answer.body = conn.read_exactly(int(answer.header("Content-Length") or
                                                int(conn.read_until(b"\r\n"), 16)))
            return answer

    def send(self, operation, request, daemon=None, headers=()):
        if operation.path.startswith("/admin/backups/") and daemon is None:
            self.request("POST", "/admin/backup", {"name": "monday"})
        if operation.id == "followChanges":
            return self.follow(daemon or self.daemon, request.target(operation.path),
                               [*request.all_headers(), *headers])
        return (daemon or self.daemon).request(
            operation.method, request.target(operation.path), request.body,
            [*request.all_headers(), *headers])


class Generated(RequestCase):
    def test_valid_requests(self):
        for operation, checker in self.each_operation():
            for request in self.generator.valid(operation):
                with self.subTest(request=request.what):
                    self.ready()
                    answer = checker.check(self.send(operation, request))
                    self.assertIn(answer.status, GOOD, answer)

    def test_cursors(self):
        scan = next(operation for operation in self.operations if operation.id == "scanRange")
        self.ready()
        plain = self.generator.plain(scan)
        query = [("prefix", "user/"), ("limit", "1")]
        page = self.send(scan, plain._replace(query=query)).json()
        self.assertTrue(page["truncated"])
        for operation in self.operations:
            if operation.path == scan.path:
                request = plain._replace(query=[("cursor", page["next_cursor"])])
                answer = Checker(self, self.api, operation).check(self.send(operation, request))
                self.assertEqual(answer.status, 200, answer)

    def test_invalid_parameters(self):
        self.ready()
        for operation, checker in self.each_operation():
            for request in self.generator.bent_parameters(operation):
                with self.subTest(request=request.what):
                    answer = checker.check(self.send(operation, request))
                    self.assertEqual(answer.status, 400, answer)

    def test_invalid_bodies(self):
        for operation, checker in self.each_operation():
            for request in self.generator.bent_bodies(operation):
                with self.subTest(request=request.what):
                    answer = checker.check(self.send(operation, request))
                    self.assertEqual(answer.status, 400, answer)

    def test_head_is_get_without_a_body(self):
        for operation, checker in self.each_operation():
            if operation.method != "GET":
                continue
            self.ready()
            target = self.generator.plain(operation).target(operation.path)
            got = self.send(operation, self.generator.plain(operation))
            answer = checker.check(self.request("HEAD", target), method="HEAD")
            self.assertEqual((answer.status, answer.header("Content-Type"), answer.header("ETag")),
                             (got.status, got.header("Content-Type"), got.header("ETag")))

    def test_other_methods(self):
        allowed = {}
        for operation in self.operations:
            methods = allowed.setdefault(operation.path, set())
            methods |= {operation.method} | ({"HEAD"} if operation.method == "GET" else set())
        # These paths also address the keys "range" and "batch".
        allowed["/kv/range"] |= {"PUT", "DELETE"}
        allowed["/kv/batch"] |= {"GET", "HEAD", "PUT", "DELETE"}
        allowed["/raw/{key}"] |= {"LOCK", "UNLOCK"}  # OpenAPI has no place for them
        for path, methods in allowed.items():
            for method in {"GET", "HEAD", "PUT", "POST", "DELETE", "PATCH", "OPTIONS"} - methods:
                with self.subTest(path=path, method=method):
                    answer = self.request(method, path.replace("{key}", "a"))
                    self.assertEqual(answer.status, 405, answer)
                    if method != "HEAD":
                        self.assert_problem(answer, 405, "method_not_allowed")
                    self.assertEqual(set(answer.header("Allow").split(", ")), methods)

    def test_paths_that_do_not_exist(self):
        for path in ("/", "/nowhere", "/kv2", "/health/", "/admin", "/admin/flush/",
                     "/openapi.yaml"):
            with self.subTest(path=path):
                self.assert_problem(self.request("GET", path), 404, "no_such_path")


class HttpLayer(Case):
    """Responses that are sent before a handler runs."""

    requests = {
        400: b"GET /health HTTP/1.1\r\nno colon\r\nHost: localhost\r\n\r\n",
        413: b"PUT /kv/a HTTP/1.1\r\nHost: localhost\r\n"
             b"Content-Length: 99999999999999999999999\r\n\r\n",
        414: b"GET /" + b"a" * 40000 + b" HTTP/1.1\r\nHost: localhost\r\n\r\n",
        431: b"GET /health HTTP/1.1\r\nHost: localhost\r\nA: " + b"a" * 60000 + b"\r\n\r\n",
        505: b"GET /health HTTP/2.0\r\nHost: localhost\r\n\r\n",
    }

    def test_responses_match_the_table_of_codes(self):
        text = OpenApi().document["info"]["description"]
        self.assertEqual({int(status) for status in re.findall(r"^\| (\d{3}) \|", text, re.M)},
                         set(self.requests))
        for status, request in self.requests.items():
            with self.subTest(status=status), self.connect() as conn:
                conn.send(request)
                answer = conn.response()
                self.assertEqual(answer.status, status, answer)
                self.assertTrue(answer.says_close(), answer)
                self.assertIsNone(answer.header("Content-Type"), answer)
                self.assertIsNone(answer.header("X-Request-Id"), answer)


class Documented(RequestCase):
    """Causes each documented response of each operation, and tries to cause others."""

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.made = {}

    @classmethod
    def tearDownClass(cls):
        for daemon in cls.made.values():
            if daemon is not None:
                daemon.remove()

    def world(self, make):
        if make not in self.made:
            self.made[make] = make()
        require(self.made[make], "no file system can be mounted")
        return self.made[make]

    def plain(self, operation, **changes):
        return self.generator.plain(operation)._replace(**changes)

    def success(self, operation):
        self.ready()
        return self.send(operation, self.plain(operation))

    def done(self, operation):
        return self.send(operation, self.plain(operation, query=[("wait", "true")]))

    def batch(self, operation):
        """The example has the condition that a key is absent."""
        self.ready()
        self.request("DELETE", "/kv/user/2")
        return self.send(operation, self.plain(operation))

    def not_modified(self, operation):
        self.ready()
        return self.send(operation, self.plain(operation, headers=[("If-None-Match", "*")]))

    def bad_request(self, operation):
        plain = self.plain(operation)
        return self.send(operation, plain._replace(query=plain.query + [("colour", "1")],
                                                   headers=[("X-Method-Override", "TRACE")]))

    def unauthorized(self, operation):
        return self.send(operation, self.plain(operation), self.world(server_states.guarded))

    def forbidden(self, operation):
        reads = operation.method in ("GET", "HEAD") and not operation.path.startswith("/admin/")
        who = server_states.OPERATOR if reads else server_states.READER
        return self.send(operation, self.plain(operation), self.world(server_states.guarded), who)

    def not_found(self, operation):
        plain = self.plain(operation)
        path = {name: "absent" for name in plain.path}
        query = [(name, "absent" if name == "key" else value) for name, value in plain.query]
        return self.send(operation, plain._replace(path=path, query=query))

    def turned_off(self, operation):
        return self.send(operation, self.plain(operation),
                         self.world(server_states.without_console))

    def not_acceptable(self, operation):
        return self.send(operation, self.plain(operation, headers=[("Accept", "image/png")]))

    def conflict(self, operation):
        if operation.path.startswith("/admin/backups"):  # this server has no folder for them
            return self.send(operation, self.plain(operation), self.world(server_states.guarded),
                             server_states.OPERATOR)
        self.success(operation)
        if operation.id == "writeBatch":
            body = {"ops": [{"op": "add", "key": server_states.KEYS[0]}]}
            return self.send(operation, self.plain(operation, body=encode(JSON, body)))
        query = {"query": [("ID", "nobody")]} if operation.path.startswith("/raw/") else {}
        return self.send(operation, self.plain(operation, **query))

    def partial(self, operation, first=1):
        self.ready()
        return self.send(operation, self.plain(operation, headers=[("Range", "bytes=%d-" % first)]))

    def outside(self, operation):
        return self.partial(operation, 1000)

    def gone(self, operation):
        plain = self.plain(operation)
        return self.send(operation, plain._replace(query=plain.query + [("since", "9" * 18)]))

    def length_required(self, operation):
        plain = self.plain(operation)
        return self.send(operation, plain._replace(body=None))

    def precondition_failed(self, operation):
        if operation.id == "writeBatch":
            body = {"ops": [{"op": "check", "key": "absent", "revision": 1}]}
            return self.send(operation, self.plain(operation, body=encode(JSON, body)))
        return self.send(operation, self.plain(operation, headers=[("If-Match", '"1"')]))

    def too_large(self, operation):
        """Announces a large body and never sends it."""
        plain = self.plain(operation)
        with self.connect() as conn:
            conn.send(make_request(operation.method, plain.target(operation.path), None,
                                   [*plain.all_headers(), ("Content-Length", 1 << 30)]))
            return conn.response(operation.method)

    def target_too_long(self, operation):
        plain = self.plain(operation)
        return self.send(operation, plain._replace(query=plain.query + [("q", "x" * 16000)]))

    def unsupported_media_type(self, operation):
        coding = [("Content-Encoding", "gzip")] if operation.id in ("putRaw", "postRaw") else []
        return self.send(operation, self.plain(operation, media_type="text/css", headers=coding))

    def header_too_large(self, operation):
        return self.send(operation, self.plain(operation, headers=[("A", "a" * 17000)]))

    def failed(self, operation):
        daemon = self.world(server_states.damaged)
        if operation.id == "writeBatch":
            body = {"ops": [{"op": "get", "key": server_states.KEYS[0]}]}
            return self.send(operation, self.plain(operation, body=encode(JSON, body)), daemon)
        # A condition must read the key.
        if operation.method in ("PUT", "DELETE") or operation.id == "postRaw":
            request = self.plain(operation, headers=[("If-Match", '"1"')])
            return self.send(operation, request, daemon)
        query = [("wait", "true")] if operation.id in ("flush", "compact") else []
        plain = self.plain(operation)
        return self.send(operation, plain._replace(query=plain.query + query), daemon)

    def unavailable(self, operation):
        if operation.path.startswith("/health"):  # which no limit keeps out
            return self.send(operation, self.plain(operation), self.world(server_states.draining))
        return self.send(operation, self.plain(operation), self.world(server_states.Crowded),
                         server_states.READER)

    def no_space(self, operation):
        daemon = self.world(server_states.full)
        request = self.plain(operation)
        if 507 not in operation.responses or operation.id in MAKE_ROOM:
            return self.send(operation, request, daemon)
        return daemon.ask_when_full(lambda: self.send(operation, request, daemon))

    by_status = {
        304: not_modified, 400: bad_request, 401: unauthorized, 403: forbidden, 404: not_found,
        406: not_acceptable, 409: conflict, 411: length_required, 412: precondition_failed,
        413: too_large, 414: target_too_long, 415: unsupported_media_type, 431: header_too_large,
        410: gone, 500: failed, 503: unavailable, 507: no_space, 206: partial, 416: outside,
    }
    by_operation = {("flush", 200): done, ("compact", 200): done, ("writeBatch", 200): batch,
                    ("console", 404): turned_off}

    def provoke(self, operation, status):
        how = self.by_operation.get((operation.id, status))
        if how is None:
            how = self.by_status.get(status) or Documented.success
        return how(self, operation)

    def test_each_documented_response(self):
        for operation, checker in self.each_operation():
            for status in sorted(set(operation.responses) | set(self.by_status)):
                with self.subTest(status=status):
                    answer = checker.check(self.provoke(operation, status))
                    if (operation.id, status) in NOT_PROVOKED:
                        self.assertNotEqual(answer.status, status, answer)
                    elif status == 507 and operation.id in MAKE_ROOM:
                        pass
                    elif operation.responses.get(status, {}).get("x-sharded"):
                        pass  # OfCluster causes these
                    elif status in operation.responses:
                        self.assertEqual(answer.status, status, answer)

    def test_omitted_responses_are_documented(self):
        documented = {(operation.id, status) for operation in self.operations
                      for status in operation.responses}
        self.assertEqual(set(NOT_PROVOKED) - documented, set())


class OfTokens(RequestCase):
    kind = "admin/token"

    def test_responses(self):
        daemon = Daemon()
        self.addCleanup(daemon.remove)
        write_private(daemon.dir + "/tokens", token_lines(TOKENS))
        daemon.args += ["--token-file", daemon.dir + "/tokens"]
        daemon.start()

        repeated = {"createToken": 409, "revokeToken": 404}
        for operation, checker in self.each_operation():
            plain, root = self.generator.plain(operation), bearer("root")
            bent = [*self.generator.bent_parameters(operation),
                    *self.generator.bent_bodies(operation)]
            self.assertEqual(checker.check(self.send(operation, plain)).status, 409)
            for request, headers, status in (
                    *((one, root, 400) for one in bent), (plain, (), 401),
                    (plain, bearer("both"), 403), (plain, root, 200),
                    (plain, root, repeated.get(operation.id, 200))):
                answer = checker.check(self.send(operation, request, daemon, headers))
                self.assertEqual(answer.status, status, (request.what, answer))


class OfCluster(RequestCase):
    kind = "cluster"

    def test_a_single_node_has_none(self):
        for operation, checker in self.each_operation():
            answer = checker.check(self.send(operation, self.generator.plain(operation)))
            self.assert_problem(answer, 404, "no_such_path")

    def test_responses_of_a_node(self):
        site = open_site(self)
        tokens = site.dir + "/tokens"
        write_private(tokens, token_lines({"all": ("read,write,admin,peer", "all")}))
        node, = site.group("test", 1, node_name="a", token_file=tokens,
                           **LONG_TIMEOUTS).start().nodes
        node.token = "all"  # the requests of a move need the scope peer
        operations = {operation.id: operation for operation in self.operations}

        def ask(operation_id, status, body=None, headers=(), node=node, **path):
            operation = operations[operation_id]
            answer = node.request(operation.method, operation.path.format(**path), body, headers)
            Checker(self, self.api, operation).check(answer)
            self.assertEqual(answer.status, status, answer)
            return answer

        self.assertEqual(ask("getCluster", 200).json()["state"], "ready")
        ask("removeNode", 404, name="absent")
        node.until(lambda: node.cluster_stats()["nodes"] == 1)
        ask("removeNode", 409, name="a")
        ask("initCluster", 200)

        # A node that is not the first of its hosts, and is in no cluster, must not create one.
        second = site.group("other", 2, **LONG_TIMEOUTS).nodes[1].start(wait=False)
        second.until(lambda: second.responds_ok("/health/live"))
        ask("initCluster", 409, node=second)

        ask("raiseFormat", 200)
        checkpoint = ask("createCheckpoint", 200).json()
        for file in checkpoint["files"]:
            answer = ask("getCheckpointFile", 200, id=checkpoint["id"], file=file["name"])
            self.assertEqual(len(answer.body), file["bytes"])
        ask("getCheckpointFile", 404, id=checkpoint["id"], file="../../CURRENT")
        ask("getCheckpointFile", 404, id="absent", file=checkpoint["files"][0]["name"])

        ask("getSlots", 404)
        slots = {"groups": {name: [{"url": node.url}]
                            for name in ("test", "other")}, "slots": [[0, 16383, "test"]]}
        ask("putSlots", 428, slots)
        ask("putSlots", 400, {}, [("If-None-Match", "*")])
        tag = ask("putSlots", 200, slots, [("If-None-Match", "*")]).header("ETag")
        ask("putSlots", 412, slots, [("If-None-Match", "*")])
        self.assertEqual(ask("getSlots", 200).json(), slots)
        ask("getSlots", 304, None, [("If-None-Match", tag)])
        for operation in self.api.operations():
            if 421 not in operation.responses:
                continue
            plain = self.generator.plain(operation)
            cases = [(421, ("group", "other"))]
            cases += [(409, ("move", "none"))] * (operation.path in ("/kv/range", "/changes"))
            for status, parameter in cases:
                request = plain._replace(query=plain.query + [parameter],
                                         headers=[*plain.headers, ("X-Varve-Forward", "no")])
                answer = self.send(operation, request, node)
                Checker(self, self.api, operation).check(answer)
                self.assertEqual(answer.status, status, (operation.id, answer))
