"""api/openapi.yaml against linters, and against the tables in the service's source."""

import json
import re
import unittest

import pytest

from documents import OpenApi, examples_of, path_of, problem_kinds, read_text, run_tool
from harness import require_module

pytestmark = [pytest.mark.integration, pytest.mark.gate]

jsonschema = require_module("jsonschema")

PROBLEM = "application/problem+json"
# These codes are documented in the introduction, because they belong to no operation.
CODES_OF_NO_OPERATION = {"no_such_path", "method_not_allowed", "foreign_origin", "unknown_host",
                         "expectation_failed"}


class Linters(unittest.TestCase):
    def test_spectral(self):
        status, output = run_tool("spectral", "lint", "--fail-severity", "hint", "--ruleset",
                                  path_of("tests/compat/spectral.yaml"), "api/openapi.yaml")
        self.assertEqual(status, 0, output)

    def test_redocly(self):
        _, output = run_tool("redocly", "lint", "--config", path_of("tests/compat/redocly.yaml"),
                             "--format", "json", "api/openapi.yaml")
        report = json.loads(output[output.index("{"):output.rindex("}") + 1])
        self.assertEqual((report["totals"]["errors"], report["totals"]["warnings"]), (0, 0), output)


class Document(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.api = OpenApi()
        cls.operations = list(cls.api.operations())
        cls.kinds = problem_kinds()

    def problem_examples(self):
        """Returns (operation, status, response, code, example) for each documented example of a
        problem."""
        for operation in self.operations:
            for status, response in operation.responses.items():
                media_type = response.get("content", {}).get(PROBLEM, {})
                for code, example in examples_of(media_type).items():
                    yield operation, status, response, code, example

    def test_codes_are_those_of_the_service(self):
        documented = self.api.document["components"]["schemas"]["Problem"]["properties"]["code"]
        self.assertEqual(sorted(documented["enum"]), sorted(self.kinds))

    def test_each_code_has_an_example(self):
        shown = {code for *_, code, _ in self.problem_examples()}
        self.assertEqual(shown | CODES_OF_NO_OPERATION, set(self.kinds))
        for code in CODES_OF_NO_OPERATION:
            self.assertIn("`%s`" % code, self.api.document["info"]["description"])

    def test_examples_of_problems_match_the_service(self):
        for operation, status, response, code, example in self.problem_examples():
            with self.subTest(operation=operation.id, status=status, code=code):
                kind = self.kinds[code]
                self.assertEqual((example["code"], example["status"], example["title"]),
                                 (code, status, kind.title))
                self.assertEqual((kind.status, example["type"]),
                                 (status, "/errors/" + code.replace("_", "-")))
                if kind.retry_after_s > 0:
                    self.assertIn("Retry-After", response["headers"])

    def test_each_body_has_a_valid_example(self):
        for operation in self.operations:
            bodies = [("request", operation.bodies)]
            bodies += [(status, response.get("content", {}))
                       for status, response in operation.responses.items()]
            for where, content in bodies:
                for name, media_type in content.items():
                    with self.subTest(operation=operation.id, where=where, media_type=name):
                        examples = examples_of(media_type)
                        self.assertTrue(examples)
                        for example in examples.values():
                            jsonschema.validate(example, self.api.schema(media_type["schema"]),
                                                jsonschema.Draft202012Validator)

    def test_each_response_has_a_request_id(self):
        for operation in self.operations:
            for status, response in operation.responses.items():
                with self.subTest(operation=operation.id, status=status):
                    self.assertIn("X-Request-Id", response["headers"])

    def test_generators_of_typescript_can_use_it(self):
        """They turn typed additionalProperties into an index signature, which every named member
        must satisfy. One of them takes the description of a path for an operation."""
        def walk(node, where):
            rest = node.get("additionalProperties")
            if isinstance(rest, dict) and "properties" in node:
                self.fail(where + " has named members beside typed ones")
            for name, part in node.items():
                for inner in part if isinstance(part, list) else [part]:
                    if isinstance(inner, dict):
                        walk(inner, "%s/%s" % (where, name))
        walk(self.api.document, "")
        for path, item in self.api.document["paths"].items():
            self.assertFalse({"description", "summary"} & set(item), path)

    def test_paths_are_those_of_the_router(self):
        routed = set(re.findall(r'\{"(/[^"]*)", METHOD_', read_text("src/service/routes/router.c")))
        routed |= set(re.findall(r'_PATH "(/.*)"', read_text("src/service/routes/routes.h")))
        self.assertTrue(routed)
        documented = {path.partition("{")[0] for path in self.api.document["paths"]
                      if not path.startswith(("/kv", "/raw/"))}
        self.assertEqual(documented | {"/"}, routed)  # it only redirects, and /ui describes that
