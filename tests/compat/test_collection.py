"""The Postman collection that checks each route: its content, and a run of it with newman."""

import re
import unittest
from urllib.parse import urlsplit

import pytest

from documents import (CONTRACT_COLLECTION, OpenApi, path_of, read_json, requests_of, run_tool,
                       script_of)
from harness import Daemon

pytestmark = [pytest.mark.integration, pytest.mark.gate]

ENVIRONMENT = "tests/compat/postman/contract.postman_environment.json"


def path_asked(item):
    url = item["request"]["url"]
    return urlsplit((url if isinstance(url, str) else url["raw"]).replace("{{baseUrl}}", "")).path


class Collection(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.collection = read_json(CONTRACT_COLLECTION)
        cls.requests = list(requests_of(cls.collection))

    def test_valid_collection(self):
        self.assertIn("/collection/v2.1.0/", self.collection["info"]["schema"])
        names = [name for name, _ in self.requests]
        self.assertEqual(len(names), len(set(names)), "a name is there twice")

    def test_each_request_checks_its_response(self):
        for name, item in self.requests:
            with self.subTest(request=name):
                script = script_of(item, "test")
                self.assertIn("pm.test(", script)
                self.assertRegex(script, r"pm\.response\.to\.have\.status\(\d{3}\)")
                checks = re.findall(r"pm\.test\(", script)
                self.assertGreaterEqual(script.count("pm.expect(") + script.count(".to.have."),
                                        len(checks), "a test without an assertion")

    def test_each_variable_has_a_default(self):
        defaults = {value["key"]: value["value"] for value in self.collection["variable"]}
        text = "\n".join(str(item) for _, item in self.requests) + str(self.collection["auth"])
        used = set(re.findall(r"\{\{(\w+)\}\}", text))
        used |= set(re.findall(r"[vV]ariables\.(?:get|set)\('(\w+)'", text))
        self.assertEqual(used, set(defaults))
        self.assertNotIn("pm.environment", text)
        # Environment variables hide collection variables, so the environment must not contain those
        # that scripts set.
        written = set(re.findall(r"collectionVariables\.set\('(\w+)'", text))
        chosen = {value["key"]: value["value"] for value in read_json(ENVIRONMENT)["values"]}
        self.assertEqual(chosen, {key: value for key, value in defaults.items()
                                  if key not in written})

    def test_contains_each_operation(self):
        def operation_of(method, path):
            if path.startswith("/kv/") and (method, path) not in documented:
                path = "/kv/{key}"
            path = re.sub(r"^/raw/.+", "/raw/{key}", path)
            path = re.sub(r"^/ui/.+", "/ui/{file}", path)
            path = re.sub(r"/backups/[^/]+", "/backups/{name}", path)
            path = path.replace("{name}/CURRENT", "{name}/{file}")
            path = re.sub(r"/(nodes|tokens)/.+", r"/\1/{name}", path)
            path = re.sub(r"/checkpoint/.+", "/checkpoint/{id}/{file}", path)
            return method, path
        documented = {(operation.method, operation.path) for operation in OpenApi().operations()}
        asked = {operation_of(item["request"]["method"], path_asked(item))
                 for _, item in self.requests}
        # The collection also runs against clusters, and these two cannot be undone.
        self.assertEqual(documented - asked,
                         {("POST", "/admin/cluster/init"), ("POST", "/admin/cluster/format")})


class Newman(unittest.TestCase):
    def test_runs_on_a_new_and_on_a_used_store(self):
        daemon = Daemon()
        try:
            daemon.start()
            for turn, environment in (("fresh", ()),
                                      ("used", ("--environment", path_of(ENVIRONMENT)))):
                with self.subTest(store=turn):
                    status, output = run_tool(
                        "newman", "run", path_of(CONTRACT_COLLECTION), *environment,
                        "--env-var", "baseUrl=http://127.0.0.1:%d" % daemon.port, "--color", "off",
                        "--timeout-request", "30000")
                    self.assertEqual(status, 0, output)
            daemon.stop()
        finally:
            daemon.remove()
