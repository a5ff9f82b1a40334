"""Requests generated from api/openapi.yaml. Each response must be documented, and each
documented response must occur."""

import json
import os
import re
import select
import shutil

import pytest

import server_states
from cluster import LONG_TIMEOUTS, addresses_of, open_site
from documents import OpenApi
from generate import JSON, Generator, encode
from harness import RAW, Case, Daemon, LazyModule, require
from http_client import Response, make_request, parse_head
from tokens import TOKENS, bearer, token_lines, write_private

pytestmark = [pytest.mark.integration, pytest.mark.gate]

jsonschema = LazyModule("jsonschema")

PROBLEM = "application/problem+json"
NDJSON = "application/x-ndjson"  # the contentSchema of its schema describes each line
# Response fields that may only occur where they are documented.
OWN_FIELDS = (
    "ETag",
    "X-Varve-Revision",
    "X-Varve-Modified-At-Ms",
    "X-Varve-Expires-At-Ms",
    "Retry-After",
    "WWW-Authenticate",
    "Allow",
    "Accept-Patch",
)
STATUSES_OF_VALID_REQUESTS = {200, 202, 204, 304, 412}  # a condition may be false

# Documented responses that no request here causes, with the reason.
NOT_PROVOKED = {
    ("flush", 500): "takes a disk that fails; tests/engine has such disks",
    ("followChanges", 500): "takes a log that cannot be read; tests/engine has such logs",
    ("discardDamaged", 500): "takes damage that is found meanwhile; tests/engine has such damage",
    ("listBackups", 500): "takes a folder that is gone; test_backups.py has one",
    **{
        (name, 500): "takes a damaged backup; test_backups.py has one"
        for name in ("getBackup", "deleteBackup", "getBackupFile")
    },
}

# On a full disk these operations succeed while the store has space in its reserve or can free some.
# The tests in tests/engine use disks without any space.
MAKE_ROOM = {
    "deleteKey",
    "deleteKeyByQuery",
    "deleteRaw",
    "flush",
    "compact",
    "backup",
    "discardDamaged",
}


class Checker:
    """Compares the responses of an operation with its documentation."""

    def __init__(self, case, api, operation):
        self.case, self.api, self.operation = case, api, operation

    def check(self, response, method=None):
        """Fails unless the status, the header fields and the body are as documented."""
        try:
            self.case.assertIn(response.status, self.operation.responses, response)
            documented = self.operation.responses[response.status]
            self.check_fields(response, documented.get("headers", {}))
            if (method or self.operation.method) != "HEAD":
                self.check_body(response, documented.get("content", {}))
        except (AssertionError, jsonschema.ValidationError) as error:
            raise AssertionError(f"{self.operation.id} differs from OpenAPI: {error}") from None

    def check_fields(self, response, documented):
        self.case.assertEqual(response.header("X-Content-Type-Options"), "nosniff", response)
        is_console_file = self.operation.path.startswith("/ui") and response.status in (200, 304)
        cache_control = "no-cache" if is_console_file else "no-store"
        self.case.assertEqual(response.header("Cache-Control"), cache_control, response)
        for name, field in documented.items():
            field = self.api.resolve(field)
            text = response.header(name)
            if text is None:
                self.case.assertFalse(field.get("required", False), (name, response))
                continue
            schema = self.api.resolve(field["schema"])
            value = int(text) if schema.get("type") == "integer" else text
            jsonschema.validate(value, schema, jsonschema.Draft202012Validator)
        for name in OWN_FIELDS:
            if name not in documented:
                self.case.assertIsNone(response.header(name), (name, response))

    def check_body(self, response, content):
        if not content:
            self.case.assertEqual(response.body, b"", response)
            return
        media_type = (response.header("Content-Type") or "").split(";")[0]
        self.case.assertIn(media_type, content, response)
        if media_type.endswith("json") and media_type != NDJSON:
            jsonschema.validate(
                response.json(),
                self.api.schema(content[media_type]["schema"]),
                jsonschema.Draft202012Validator,
            )
        if media_type == NDJSON:
            lines = self.api.schema(content[media_type]["schema"]["contentSchema"])
            for line in response.body.decode().splitlines():
                jsonschema.validate(json.loads(line), lines, jsonschema.Draft202012Validator)
        if media_type == PROBLEM:
            self.case.assertIn(response.json()["code"], content[media_type]["examples"], response)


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
        cls.operations = [
            operation for operation in cls.api.operations() if kind_of(operation) == cls.kind
        ]

    def assert_documented(self, operation, response, method=None):
        Checker(self, self.api, operation).check(response, method)

    def send_and_check(self, operation, request, daemon=None, headers=()):
        """Returns the response, which must be one that OpenAPI documents for the operation."""
        response = self.send(operation, request, daemon, headers)
        self.assert_documented(operation, response)
        return response

    def reset_store(self):
        """Creates the keys of the examples, which expire later, and removes all backups."""
        for name in os.listdir(self.daemon.backup_dir):
            shutil.rmtree(os.path.join(self.daemon.backup_dir, name))
        for key in server_states.KEYS:
            response = self.request("PUT", "/kv/" + key + "?ttl=3600", b'"Ada"', RAW)
            self.assertEqual(response.status, 200, response)

    def follow(self, daemon, target, headers):
        """Returns the beginning of a stream. A long poll gets a change to end it."""
        with daemon.connect() as conn:
            conn.send(make_request("GET", target, None, headers))
            while "wait=300" in target and not select.select([conn.socket], [], [], 0.05)[0]:
                self.reset_store()
            response = Response(*parse_head(conn.read_until(b"\r\n\r\n")), b"")
            response.body = conn.read_exactly(
                int(response.header("Content-Length") or int(conn.read_until(b"\r\n"), 16))
            )
            return response

    def send(self, operation, request, daemon=None, headers=()):
        if operation.path.startswith("/admin/backups/") and daemon is None:
            self.request("POST", "/admin/backup", {"name": "example"})
        if operation.id == "followChanges":
            return self.follow(
                daemon or self.daemon,
                request.target(operation.path),
                [*request.all_headers(), *headers],
            )
        return (daemon or self.daemon).request(
            operation.method,
            request.target(operation.path),
            request.body,
            [*request.all_headers(), *headers],
        )


class Generated(RequestCase):
    def test_each_valid_request_is_accepted_and_gets_a_documented_response(self):
        for operation in self.operations:
            for request in self.generator.valid(operation):
                self.reset_store()

                response = self.send_and_check(operation, request)

                self.assertIn(
                    response.status,
                    STATUSES_OF_VALID_REQUESTS,
                    (operation.id, request.what, response),
                )

    def test_a_real_cursor_gets_a_documented_response(self):
        """The generator cannot make up a valid cursor, so this test takes one from a first page."""
        self.reset_store()  # it has two keys under example/
        first_page = self.request("GET", "/kv/range?prefix=example/&limit=1").json()
        self.assertTrue(first_page["truncated"])
        with_cursor = [("cursor", first_page["next_cursor"])]

        for operation in self.operations:
            if operation.path == "/kv/range":  # GET and HEAD
                request = self.generator.plain(operation)._replace(query=with_cursor)
                response = self.send_and_check(operation, request)

                self.assertEqual(response.status, 200, response)

    def test_each_invalid_parameter_gets_a_documented_400(self):
        self.reset_store()

        for operation in self.operations:
            for request in self.generator.invalid_parameters(operation):
                response = self.send_and_check(operation, request)

                self.assertEqual(response.status, 400, (operation.id, request.what, response))

    def test_each_invalid_body_gets_a_documented_400(self):
        for operation in self.operations:
            for request in self.generator.invalid_bodies(operation):
                response = self.send_and_check(operation, request)

                self.assertEqual(response.status, 400, (operation.id, request.what, response))

    def test_head_has_the_status_media_type_and_etag_of_get(self):
        def outline(response):
            return response.status, response.header("Content-Type"), response.header("ETag")

        for operation in (one for one in self.operations if one.method == "GET"):
            self.reset_store()
            request = self.generator.plain(operation)

            get = self.send(operation, request)
            head = self.request("HEAD", request.target(operation.path))

            self.assert_documented(operation, head, method="HEAD")
            self.assertEqual(outline(head), outline(get), operation.id)

    def allowed_methods(self):
        """Returns {path: its methods}."""
        allowed = {}
        for operation in self.operations:
            methods = allowed.setdefault(operation.path, set())
            methods |= {operation.method} | ({"HEAD"} if operation.method == "GET" else set())
        # These paths also address the keys "range" and "batch".
        allowed["/kv/range"] |= {"PUT", "PATCH", "DELETE"}
        allowed["/kv/batch"] |= {"GET", "HEAD", "PUT", "PATCH", "DELETE"}
        allowed["/raw/{key}"] |= {"LOCK", "UNLOCK"}  # OpenAPI has no place for them
        return allowed

    def test_an_undocumented_method_gets_405_with_the_allowed_ones(self):
        for path, allowed in self.allowed_methods().items():
            for method in {"GET", "HEAD", "PUT", "POST", "DELETE", "PATCH", "OPTIONS"} - allowed:
                response = self.request(method, path.replace("{key}", "a"))

                self.assertEqual(response.status, 405, (method, path, response))
                self.assertEqual(set(response.header("Allow").split(", ")), allowed, path)
                if method != "HEAD":  # its response has no body
                    self.assert_problem(response, 405, "method_not_allowed")

    def test_a_path_that_only_resembles_a_documented_one_gets_404(self):
        for path in (
            "/",
            "/nowhere",
            "/kv2",
            "/health/",
            "/admin",
            "/admin/flush/",
            "/openapi.yaml",
        ):
            response = self.request("GET", path)

            self.assertEqual(response.status, 404, path)
            self.assert_problem(response, 404, "no_such_path")


class HttpLayer(Case):
    """Responses that are sent before a handler runs."""

    REQUESTS_BY_STATUS = {
        400: b"GET /health HTTP/1.1\r\nno colon\r\nHost: localhost\r\n\r\n",
        413: b"PUT /kv/a HTTP/1.1\r\nHost: localhost\r\n"
        b"Content-Length: 99999999999999999999999\r\n\r\n",
        414: b"GET /" + b"a" * 40000 + b" HTTP/1.1\r\nHost: localhost\r\n\r\n",
        431: b"GET /health HTTP/1.1\r\nHost: localhost\r\nA: " + b"a" * 60000 + b"\r\n\r\n",
        505: b"GET /health HTTP/2.0\r\nHost: localhost\r\n\r\n",
    }

    def test_the_introduction_of_openapi_lists_exactly_these_statuses(self):
        introduction = OpenApi().document["info"]["description"]

        in_table = {int(status) for status in re.findall(r"^\| (\d{3}) \|", introduction, re.M)}

        self.assertEqual(in_table, set(self.REQUESTS_BY_STATUS))

    def test_a_malformed_request_gets_a_bare_response_that_closes_the_connection(self):
        """No handler has run, so there is no problem document and no request id."""
        for status, request in self.REQUESTS_BY_STATUS.items():
            with self.connect() as conn:
                conn.send(request)
                response = conn.response()

            self.assertEqual(response.status, status, response)
            self.assertTrue(response.says_close(), response)
            self.assertIsNone(response.header("Content-Type"), response)
            self.assertIsNone(response.header("X-Request-Id"), response)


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

    def daemon_in_state(self, make):
        """The daemon from this function of server_states, which is started only once."""
        if make not in self.made:
            self.made[make] = make()
        require(self.made[make], "no file system can be mounted")
        return self.made[make]

    def plain(self, operation, **changes):
        return self.generator.plain(operation)._replace(**changes)

    def plain_for_name(self, operation, key):
        """The plain request for another key, or another backup or file."""
        plain = self.plain(operation)
        query = [(name, key if name == "key" else value) for name, value in plain.query]
        return plain._replace(path=dict.fromkeys(plain.path, key), query=query)

    # Each of the following methods tries to cause one status, and returns the response.

    def success(self, operation):
        self.reset_store()
        return self.send(operation, self.plain(operation))

    def done(self, operation):
        return self.send(operation, self.plain(operation, query=[("wait", "true")]))

    def batch(self, operation):
        """The example has the condition that a key is absent."""
        self.reset_store()
        self.request("DELETE", "/kv/example/2")
        return self.send(operation, self.plain(operation))

    def not_modified(self, operation):
        self.reset_store()
        return self.send(operation, self.plain(operation, headers=[("If-None-Match", "*")]))

    def bad_request(self, operation):
        plain = self.plain(operation)
        return self.send(
            operation,
            plain._replace(
                query=plain.query + [("colour", "1")], headers=[("X-Method-Override", "TRACE")]
            ),
        )

    def unauthorized(self, operation):
        return self.send(
            operation, self.plain(operation), self.daemon_in_state(server_states.guarded)
        )

    def forbidden(self, operation):
        reads = operation.method in ("GET", "HEAD") and not operation.path.startswith("/admin/")
        who = server_states.OPERATOR if reads else server_states.READER
        return self.send(
            operation, self.plain(operation), self.daemon_in_state(server_states.guarded), who
        )

    def not_found(self, operation):
        return self.send(operation, self.plain_for_name(operation, "absent"))

    def turned_off(self, operation):
        return self.send(
            operation, self.plain(operation), self.daemon_in_state(server_states.without_console)
        )

    def not_acceptable(self, operation):
        return self.send(operation, self.plain(operation, headers=[("Accept", "image/png")]))

    def not_erased(self, operation):
        """A base backup that is staged in the store's directory keeps the old files."""
        base = "offsite-0123456789abcdef"
        self.assertEqual(self.request("POST", "/admin/backup", {"name": base}).status, 200)
        response = self.done(operation)
        self.assertLess(self.request("DELETE", "/admin/backups/" + base).status, 300)
        return response

    def conflict(self, operation):
        if operation.id == "compact":
            return self.not_erased(operation)
        if operation.path.startswith("/admin/backups"):  # this server has no folder for them
            return self.send(
                operation,
                self.plain(operation),
                self.daemon_in_state(server_states.guarded),
                server_states.OPERATOR,
            )
        self.success(operation)
        if operation.method == "PATCH":
            self.request("PUT", "/kv/" + server_states.KEYS[0], b"not JSON", RAW)
        if operation.id == "writeBatch":
            body = {"ops": [{"op": "add", "key": server_states.KEYS[0]}]}
            return self.send(operation, self.plain(operation, body=encode(JSON, body)))
        query = {"query": [("ID", "nobody")]} if operation.path.startswith("/raw/") else {}
        return self.send(operation, self.plain(operation, **query))

    def partial(self, operation, first=1):
        self.reset_store()
        return self.send(operation, self.plain(operation, headers=[("Range", "bytes=%d-" % first)]))

    def range_not_satisfiable(self, operation):
        return self.partial(operation, first=1000)  # beyond the end of the value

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
            conn.send(
                make_request(
                    operation.method,
                    plain.target(operation.path),
                    None,
                    [*plain.all_headers(), ("Content-Length", 1 << 30)],
                )
            )
            return conn.response(operation.method)

    def target_too_long(self, operation):
        """The limit is 15 KiB."""
        plain = self.plain(operation)
        return self.send(operation, plain._replace(query=plain.query + [("q", "x" * 16000)]))

    def unsupported_media_type(self, operation):
        coding = [("Content-Encoding", "gzip")] if operation.id in ("putRaw", "postRaw") else []
        return self.send(operation, self.plain(operation, media_type="text/css", headers=coding))

    def header_too_large(self, operation):
        return self.send(operation, self.plain(operation, headers=[("A", "a" * 17000)]))

    def failed(self, operation):
        daemon = self.daemon_in_state(server_states.damaged)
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
            return self.send(
                operation, self.plain(operation), self.daemon_in_state(server_states.draining)
            )
        return self.send(
            operation,
            self.plain(operation),
            self.daemon_in_state(server_states.Crowded),
            server_states.READER,
        )

    def no_space(self, operation):
        daemon = self.daemon_in_state(server_states.full)
        request = self.plain(operation)
        if operation.method == "PATCH":  # it needs a key that exists
            request = self.plain_for_name(operation, daemon.DOCUMENT)
        if 507 not in operation.responses or operation.id in MAKE_ROOM:
            return self.send(operation, request, daemon)
        return daemon.ask_when_full(lambda: self.send(operation, request, daemon))

    by_status = {
        304: not_modified,
        400: bad_request,
        401: unauthorized,
        403: forbidden,
        404: not_found,
        406: not_acceptable,
        409: conflict,
        411: length_required,
        412: precondition_failed,
        413: too_large,
        414: target_too_long,
        415: unsupported_media_type,
        431: header_too_large,
        410: gone,
        500: failed,
        503: unavailable,
        507: no_space,
        206: partial,
        416: range_not_satisfiable,
    }
    by_operation = {
        ("flush", 200): done,
        ("compact", 200): done,
        ("writeBatch", 200): batch,
        ("console", 404): turned_off,
    }

    def provoke(self, operation, status):
        how = self.by_operation.get((operation.id, status))
        if how is None:
            how = self.by_status.get(status) or Documented.success
        return how(self, operation)

    def can_be_provoked(self, operation, status):
        """False if the attempt at this documented status may get another one."""
        if status == 507 and operation.id in MAKE_ROOM:
            return False
        return not operation.responses[status].get("x-sharded")  # OfCluster causes these

    def test_each_documented_status_occurs_and_no_attempt_causes_an_undocumented_one(self):
        """Each operation gets the attempt for every known status, also for those it should lack."""
        for operation in self.operations:
            for status in sorted(set(operation.responses) | set(self.by_status)):
                response = self.provoke(operation, status)

                self.assert_documented(operation, response)
                if (operation.id, status) in NOT_PROVOKED:
                    self.assertNotEqual(response.status, status, "remove it from NOT_PROVOKED")
                elif status in operation.responses and self.can_be_provoked(operation, status):
                    self.assertEqual(response.status, status, (operation.id, response))

    def test_the_list_of_responses_that_are_not_provoked_has_no_outdated_entry(self):
        documented = {
            (operation.id, status)
            for operation in self.operations
            for status in operation.responses
        }

        self.assertEqual(set(NOT_PROVOKED) - documented, set())


class OfTokens(RequestCase):
    kind = "admin/token"

    def test_a_server_without_authentication_refuses_to_manage_tokens(self):
        for operation in self.operations:
            response = self.send_and_check(operation, self.generator.plain(operation))

            self.assertEqual(response.status, 409, operation.id)

    def start_daemon_with_tokens(self):
        daemon = Daemon()
        self.addCleanup(daemon.remove)
        write_private(daemon.dir + "/tokens", token_lines(TOKENS))
        daemon.args += ["--token-file", daemon.dir + "/tokens"]
        return daemon.start()

    def test_the_operations_on_tokens_need_an_administrator_and_respond_as_documented(self):
        daemon = self.start_daemon_with_tokens()
        administrator, without_admin_scope = bearer("root"), bearer("both")
        # The second time, the name is taken, or the token is gone. The others can be repeated.
        status_when_repeated = {"createToken": 409, "revokeToken": 404}

        def assert_status(status, operation, request, headers):
            response = self.send_and_check(operation, request, daemon, headers)
            self.assertEqual(response.status, status, (operation.id, request.what, response))

        for operation in self.operations:
            for invalid in (
                *self.generator.invalid_parameters(operation),
                *self.generator.invalid_bodies(operation),
            ):
                assert_status(400, operation, invalid, administrator)

            valid = self.generator.plain(operation)
            assert_status(401, operation, valid, headers=())
            assert_status(403, operation, valid, without_admin_scope)
            assert_status(200, operation, valid, administrator)
            assert_status(
                status_when_repeated.get(operation.id, 200), operation, valid, administrator
            )


class OfCluster(RequestCase):
    kind = "cluster"

    def test_a_single_server_has_none_of_the_routes_of_a_cluster(self):
        for operation in self.operations:
            response = self.send_and_check(operation, self.generator.plain(operation))

            self.assert_problem(response, 404, "no_such_path")

    def assert_responds(self, operation_id, status, body=None, headers=(), node=None, **path):
        """Sends a request to self.node. Returns the response, which must be as documented."""
        (operation,) = [one for one in self.operations if one.id == operation_id]
        response = (node or self.node).request(
            operation.method, operation.path.format(**path), body, headers
        )
        self.assert_documented(operation, response)
        self.assertEqual(response.status, status, response)
        return response

    def test_a_node_responds_as_documented_to_each_operation_of_a_cluster(self):
        site = open_site(self)
        tokens = site.dir + "/tokens"
        write_private(tokens, token_lines({"all": ("read,write,admin,peer", "all")}))
        (self.node,) = (
            site.group("test", 1, node_name="a", token_file=tokens, **LONG_TIMEOUTS).start().nodes
        )
        self.node.token = "all"  # the requests of a move need the scope peer

        self.check_the_operations_on_members(site)
        self.check_that_the_files_of_a_checkpoint_and_no_others_are_served()
        self.check_that_the_slot_map_is_written_only_under_a_condition()
        self.check_that_requests_for_another_group_or_an_unknown_move_are_refused()

    def check_the_operations_on_members(self, site):
        self.assertEqual(self.assert_responds("getCluster", 200).json()["state"], "ready")
        self.assert_responds("removeNode", 404, name="absent")
        self.node.until(lambda: self.node.cluster_stats()["nodes"] == 1)
        self.assert_responds("removeNode", 409, name="a")  # it is the only one
        self.assert_responds("initCluster", 200)

        # A node that is not the first of its hosts, and is in no cluster, must not create one.
        second = site.group("other", 2, **LONG_TIMEOUTS).nodes[1].start(wait=False)
        second.until(lambda: second.responds_ok("/health/live"))
        self.assert_responds("initCluster", 409, node=second)

        self.assert_responds("raiseFormat", 200)

    def check_that_the_files_of_a_checkpoint_and_no_others_are_served(self):
        checkpoint = self.assert_responds("createCheckpoint", 200).json()

        for file in checkpoint["files"]:
            response = self.assert_responds(
                "getCheckpointFile", 200, id=checkpoint["id"], file=file["name"]
            )
            self.assertEqual(len(response.body), file["bytes"])
        self.assert_responds("getCheckpointFile", 404, id=checkpoint["id"], file="../../CURRENT")
        self.assert_responds(
            "getCheckpointFile", 404, id="absent", file=checkpoint["files"][0]["name"]
        )

    def check_that_the_slot_map_is_written_only_under_a_condition(self):
        slot_map = {
            "groups": {name: addresses_of(self.node) for name in ("test", "other")},
            "slots": [[0, 16383, "test"]],
        }  # all of them
        if_absent = [("If-None-Match", "*")]
        self.assert_responds("getSlots", 404)

        self.assert_responds("putSlots", 428, slot_map)
        self.assert_responds("putSlots", 400, {}, if_absent)
        tag = self.assert_responds("putSlots", 200, slot_map, if_absent).header("ETag")
        self.assert_responds("putSlots", 412, slot_map, if_absent)

        self.assertEqual(self.assert_responds("getSlots", 200).json()["slots"], slot_map["slots"])
        self.assert_responds("getSlots", 304, None, [("If-None-Match", tag)])

    def check_that_requests_for_another_group_or_an_unknown_move_are_refused(self):
        for operation in (one for one in self.api.operations() if 421 in one.responses):
            parameters_by_status = {421: ("group", "other")}
            if operation.path in ("/kv/range", "/changes"):  # a move reads through these
                parameters_by_status[409] = ("move", "none")
            plain = self.generator.plain(operation)

            for status, parameter in parameters_by_status.items():
                request = plain._replace(
                    query=plain.query + [parameter],
                    headers=[*plain.headers, ("X-Varve-Forward", "no")],
                )
                response = self.send_and_check(operation, request, self.node)
                self.assertEqual(response.status, status, (operation.id, response))
