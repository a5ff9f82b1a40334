"""The server accepts no query parameter that api/openapi.yaml lacks for that path and method.

The server tells what it accepts: it refuses the first unknown parameter of a request by name, and
lists the allowed ones. So each request here has an unknown parameter, and changes nothing.
"""

import pathlib
import re
import unittest

import pytest

from cluster import LONG_TIMEOUTS, open_site
from documents import OpenApi, path_of
from generate import Generator
from tokens import token_lines, write_private

pytestmark = [pytest.mark.integration, pytest.mark.gate]

# Advice may follow the list, after a semicolon.
REFUSAL = re.compile(r'the query parameter "\w+" is unknown; allowed: ([^;]*)')
DETAIL_BYTES_MAX = 255  # a longer detail is truncated, and may have lost a part of the list
UNKNOWN = "cas"  # a read under /raw/ ignores most unknown parameters, but not this one of Consul


def query_names(operation):
    return {parameter["name"] for parameter in operation.parameters if parameter["in"] == "query"}


def is_raw_read(operation) -> bool:
    return operation.path.startswith("/raw/") and operation.method in ("GET", "HEAD")


def names_taken_early():
    """The server removes some parameters, such as `group`, before it checks the others. No refusal
    lists those, so their names come from the sources, and the test tries each on each route."""
    return {
        name
        for path in pathlib.Path(path_of("src/service")).rglob("*.c")
        for name in re.findall(r'query_take\([^,]+,\s*"(\w+)"', path.read_text("utf-8"))
    }


class Parameters(unittest.TestCase):
    def setUp(self):
        # Only a node of a cluster has all routes and all parameters.
        site = open_site(self)
        tokens = site.dir + "/tokens"
        write_private(tokens, token_lines({"all": ("read,write,admin,peer", "all")}))
        (self.node,) = site.group("test", 1, token_file=tokens, **LONG_TIMEOUTS).start().nodes
        self.node.token = "all"
        self.api = OpenApi()
        self.taken_early = names_taken_early()
        self.assertIn("group", self.taken_early, "the pattern no longer finds these parameters")

    def detail_of_refusal(self, operation, request, *names):
        """Sends the request with these parameters added. Returns why the server refuses it."""
        request = request._replace(query=request.query + [(name, "test") for name in names])
        method = "GET" if operation.method == "HEAD" else operation.method  # a body is needed
        response = self.node.request(
            method, request.target(operation.path), request.body, request.all_headers()
        )
        self.assertGreaterEqual(response.status, 400, (operation.id, names, response))
        return response.json()["detail"]

    def accepted(self, operation, request):
        detail = self.detail_of_refusal(operation, request, UNKNOWN)
        self.assertRegex(detail, REFUSAL, operation.id)
        self.assertLess(len(detail), DETAIL_BYTES_MAX, detail)
        names = set(REFUSAL.search(detail)[1].split(", ")) - {"none"}
        if is_raw_read(operation):  # it ignores all that it does not list
            return names
        return names | {
            name
            for name in self.taken_early
            if f'"{name}" is unknown'
            not in self.detail_of_refusal(operation, request, name, UNKNOWN)
        }

    def documented(self, operation):
        if not is_raw_read(operation):
            return query_names(operation)
        # This list includes the token, which OpenAPI has as a security scheme, not as a parameter.
        schemes = self.api.document["components"]["securitySchemes"].values()
        return {scheme["name"] for scheme in schemes if scheme.get("in") == "query"}.union(
            query_names(operation)
        )

    def test_openapi_has_each_query_parameter_that_the_server_accepts(self):
        undocumented = set()

        for operation in self.api.operations():
            requests = [Generator(self.api).plain(operation)]
            if (operation.method, operation.path) == ("DELETE", "/kv"):  # a range is another route
                requests.append(requests[0]._replace(query=[("prefix", "a")]))
            for request in requests:
                for name in self.accepted(operation, request) - self.documented(operation):
                    undocumented.add(f"{operation.method} {operation.path}?{name}")

        self.assertEqual(undocumented, set(), "add these to api/openapi.yaml")
