"""The Postman collection that checks each route: its content, and a run of it with newman."""

import re
import unittest
from urllib.parse import urlsplit

import pytest

from documents import (
    CONTRACT_COLLECTION,
    OpenApi,
    path_of,
    read_json,
    requests_of,
    run_tool,
    script_of,
)
from harness import ProcessCase

pytestmark = [pytest.mark.integration, pytest.mark.gate]

ENVIRONMENT = "tests/compat/postman/contract.postman_environment.json"
# The patterns that turn a request's path into that of its operation in OpenAPI, in this order.
PATH_TEMPLATES = [
    (r"^/raw/.+", "/raw/{key}"),
    (r"^/ui/.+", "/ui/{file}"),
    (r"/backups/[^/]+", "/backups/{name}"),
    (r"\{name\}/CURRENT", "{name}/{file}"),
    (r"/(nodes|tokens)/.+", r"/\1/{name}"),
    (r"/checkpoint/.+", "/checkpoint/{id}/{file}"),
]


def operation_of(item, documented):
    """The method and the path in OpenAPI of a request of the collection."""
    method, url = item["request"]["method"], item["request"]["url"]
    path = urlsplit((url if isinstance(url, str) else url["raw"]).replace("{{baseUrl}}", "")).path
    if path.startswith("/kv/") and (method, path) not in documented:
        path = "/kv/{key}"
    for pattern, template in PATH_TEMPLATES:
        path = re.sub(pattern, template, path)
    return method, path


def values_of(variables):
    return {variable["key"]: variable["value"] for variable in variables}


class Collection(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.collection = read_json(CONTRACT_COLLECTION)
        cls.requests = list(requests_of(cls.collection))
        cls.defaults = values_of(cls.collection["variable"])
        cls.all_text = "\n".join(
            [*(str(item) for _, item in cls.requests), str(cls.collection["auth"])]
        )

    def test_the_collection_has_format_2_1_and_a_unique_name_for_each_request(self):
        names = [name for name, _ in self.requests]

        self.assertIn("/collection/v2.1.0/", self.collection["info"]["schema"])
        self.assertEqual(len(names), len(set(names)), "a name is there twice")

    def test_each_request_checks_its_status_and_has_no_empty_test(self):
        for name, item in self.requests:
            script = script_of(item, "test")
            tests = script.count("pm.test(")
            assertions = script.count("pm.expect(") + script.count(".to.have.")

            self.assertGreater(tests, 0, name)
            self.assertRegex(script, r"pm\.response\.to\.have\.status\(\d{3}\)", name)
            self.assertGreaterEqual(assertions, tests, name + ": a test has no assertion")

    def test_the_collection_has_a_default_for_exactly_the_variables_that_it_uses(self):
        """So it also runs without an environment."""
        in_requests = re.findall(r"\{\{(\w+)\}\}", self.all_text)
        in_scripts = re.findall(r"[vV]ariables\.(?:get|set)\('(\w+)'", self.all_text)

        self.assertEqual({*in_requests, *in_scripts}, set(self.defaults))
        self.assertNotIn("pm.environment", self.all_text)

    def test_the_environment_has_the_defaults_except_for_variables_that_scripts_set(self):
        """A variable of the environment would hide the value that a script has set."""
        set_by_scripts = set(re.findall(r"collectionVariables\.set\('(\w+)'", self.all_text))

        environment = values_of(read_json(ENVIRONMENT)["values"])

        self.assertEqual(
            environment,
            {name: value for name, value in self.defaults.items() if name not in set_by_scripts},
        )

    def test_the_collection_has_a_request_for_each_operation_of_openapi(self):
        documented = {(operation.method, operation.path) for operation in OpenApi().operations()}

        requested = {operation_of(item, documented) for _, item in self.requests}

        # The collection also runs against clusters, and these two cannot be undone.
        self.assertEqual(
            documented - requested,
            {("POST", "/admin/cluster/init"), ("POST", "/admin/cluster/format")},
        )


class Newman(ProcessCase):
    def assert_collection_passes(self, *options):
        status, output = run_tool(
            "newman",
            "run",
            path_of(CONTRACT_COLLECTION),
            *options,
            "--env-var",
            "baseUrl=http://127.0.0.1:%d" % self.daemon.port,
            "--color",
            "off",
            "--timeout-request",
            "30000",
        )
        self.assertEqual(status, 0, output)

    def test_the_collection_passes_on_a_new_store_and_again_with_its_environment(self):
        self.assert_collection_passes()
        self.assert_collection_passes("--environment", path_of(ENVIRONMENT))

        self.daemon.stop()  # this fails unless it exits cleanly
