"""api/openapi.yaml against linters, and against the tables in the service's source."""

import base64
import json
import re
import unittest

import pytest

from documents import OpenApi, examples_of, path_of, problem_kinds, read_text, run_tool
from harness import LazyModule
from openapi_changes import without_references

pytestmark = [pytest.mark.integration, pytest.mark.gate]

jsonschema = LazyModule("jsonschema")

PROBLEM = "application/problem+json"
# These codes are documented in the introduction, because they belong to no operation.
CODES_OF_NO_OPERATION = {
    "no_such_path",
    "method_not_allowed",
    "foreign_origin",
    "unknown_host",
    "expectation_failed",
}
# The parameters and members that say what a request changes. Each may also end in 64.
NAMING = {"key", "prefix", "start", "end", "name"}


class Linters(unittest.TestCase):
    def test_spectral_finds_nothing_in_openapi(self):
        status, output = run_tool(
            "spectral",
            "lint",
            "--fail-severity",
            "hint",
            "--ruleset",
            path_of("tests/compat/spectral.yaml"),
            "api/openapi.yaml",
        )

        self.assertEqual(status, 0, output)

    def test_redocly_has_no_error_and_no_warning_for_openapi(self):
        _, output = run_tool(
            "redocly",
            "lint",
            "--config",
            path_of("tests/compat/redocly.yaml"),
            "--format",
            "json",
            "api/openapi.yaml",
        )

        report = json.loads(output[output.index("{") : output.rindex("}") + 1])
        self.assertEqual((report["totals"]["errors"], report["totals"]["warnings"]), (0, 0), output)


def objects_in(node, where=""):
    """Yields (path, object) for this object of JSON, and for all below it."""
    yield where, node
    for name, part in node.items():
        for inner in part if isinstance(part, list) else [part]:
            if isinstance(inner, dict):
                yield from objects_in(inner, "%s/%s" % (where, name))


def example_fields(request):
    """Yields (name, value) for each example of a parameter, or of a member of a body."""
    for where, node in objects_in(request):
        if "in" in node:  # a parameter
            values = [node["example"]] if "example" in node else node["schema"].get("examples", [])
            yield from ((node["name"], value) for value in values)
        elif "/example" in where:  # an object in the example of a body
            yield from node.items()
        elif where.endswith("/x-ndjson"):
            for line in node["example"].splitlines():
                yield from json.loads(line).items()
        else:  # perhaps the schema of a member
            yield from ((where.rpartition("/")[2], value) for value in node.get("examples", []))


class Document(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.api = OpenApi()
        cls.operations = list(cls.api.operations())
        cls.kinds = problem_kinds()  # by error code, from the service's problem.h

    def problem_examples(self):
        """Returns (operation, status, response, code, example) for each documented example of a
        problem."""
        for operation in self.operations:
            for status, response in operation.responses.items():
                media_type = response.get("content", {}).get(PROBLEM, {})
                for code, example in examples_of(media_type).items():
                    yield operation, status, response, code, example

    def test_openapi_lists_exactly_the_error_codes_of_the_service(self):
        documented = self.api.document["components"]["schemas"]["Problem"]["properties"]["code"]

        self.assertEqual(sorted(documented["enum"]), sorted(self.kinds))

    def test_each_error_code_has_an_example_or_is_named_in_the_introduction(self):
        with_example = {code for *_, code, _ in self.problem_examples()}

        self.assertEqual(with_example | CODES_OF_NO_OPERATION, set(self.kinds))
        for code in CODES_OF_NO_OPERATION:
            self.assertIn("`%s`" % code, self.api.document["info"]["description"])

    def test_each_example_of_an_error_agrees_with_the_table_in_the_service(self):
        for operation, status, response, code, example in self.problem_examples():
            kind, where = self.kinds[code], (operation.id, status, code)

            self.assertEqual(status, kind.status, where)
            self.assertEqual(
                {name: example[name] for name in ("code", "status", "title", "type")},
                {
                    "code": code,
                    "status": kind.status,
                    "title": kind.title,
                    "type": "/errors/" + code.replace("_", "-"),
                },
                where,
            )
            if kind.retry_after_s > 0:
                self.assertIn("Retry-After", response["headers"], where)

    def all_bodies(self):
        """Yields (description, media type object) for each request and response with a body."""
        for operation in self.operations:
            contents = {"request": operation.bodies}
            contents |= {
                status: response.get("content", {})
                for status, response in operation.responses.items()
            }
            for place, content in contents.items():
                for name, media_type in content.items():
                    yield (operation.id, place, name), media_type

    def test_each_body_has_examples_that_match_its_schema(self):
        for where, media_type in self.all_bodies():
            examples = examples_of(media_type)

            self.assertTrue(examples, where)
            for example in examples.values():
                jsonschema.validate(
                    example, self.api.schema(media_type["schema"]), jsonschema.Draft202012Validator
                )

    def test_examples_that_write_use_only_keys_and_names_that_begin_with_example(self):
        """Swagger UI and Postman send them with one click, perhaps to a server in production."""
        requests = {
            operation.id: {"parameters": list(operation.parameters), "bodies": operation.bodies}
            for operation in self.operations
            if operation.method not in ("GET", "HEAD")
        }

        names = {
            base64.urlsafe_b64decode(value + "==") if field.endswith("64") else value.encode()
            for field, value in example_fields(without_references(requests, self.api.document))
            if field.removesuffix("64") in NAMING
        }

        self.assertTrue(names)
        self.assertEqual({name for name in names if not name.startswith(b"example")}, set())

    def test_each_response_documents_its_request_id(self):
        for operation in self.operations:
            for status, response in operation.responses.items():
                self.assertIn("X-Request-Id", response["headers"], (operation.id, status))

    def test_no_schema_has_named_members_beside_typed_additional_ones(self):
        """Generators of TypeScript turn typed additionalProperties into an index signature, which
        every named member must satisfy. Their output would not compile."""
        mixed = [
            where
            for where, node in objects_in(self.api.document)
            if "properties" in node and isinstance(node.get("additionalProperties"), dict)
        ]

        self.assertEqual(mixed, [])

    def test_no_path_has_a_description_of_its_own(self):
        """One generator of TypeScript would take it for an operation."""
        for path, item in self.api.document["paths"].items():
            self.assertFalse({"description", "summary"} & set(item), path)

    def test_openapi_has_exactly_the_paths_of_the_router(self):
        """The router has whole paths, and the beginnings of those with a parameter. The routes for
        keys, under /kv and /raw/, are not in its table."""
        routed = set(re.findall(r'\{"(/[^"]*)", METHOD_', read_text("src/service/routes/router.c")))
        routed |= set(re.findall(r'_PATH "(/.*)"', read_text("src/service/routes/routes.h")))
        self.assertTrue(routed, "the patterns no longer find the router's table")

        documented = {
            path.partition("{")[0]
            for path in self.api.document["paths"]
            if not path.startswith(("/kv", "/raw/"))
        }

        self.assertEqual(documented | {"/"}, routed)  # "/" only redirects, and /ui describes that
