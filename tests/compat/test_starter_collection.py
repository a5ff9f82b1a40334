"""The Postman collection for new users, in api/postman: it teaches, and is safe to run."""

import json
import os
import re
import tempfile
import unittest

import pytest

from documents import path_of, read_json, read_text, requests_of, run_tool, script_of
from harness import RAW, ProcessCase
from server_states import secured
from tokens import TOKENS

pytestmark = [pytest.mark.integration, pytest.mark.gate]

COLLECTION = "api/postman/varve.postman_collection.json"
ENVIRONMENT = "api/postman/varve.postman_environment.json"
PREFIX = "example/postman/"
FOLDERS = [folder["name"] for folder in read_json(COLLECTION)["item"]]
REQUESTS = dict(requests_of(read_json(COLLECTION)))


def run_newman(base_url, *options):
    status, output = run_tool(
        "newman",
        "run",
        path_of(COLLECTION),
        "--color",
        "off",
        "--env-var",
        "baseUrl=" + base_url,
        *options,
    )
    assert status == 0, output


def member_paths(value, path=""):
    """The paths of all members in a JSON value, such as /items/0/key."""
    if not isinstance(value, (dict, list)):
        return set()
    members = value.items() if isinstance(value, dict) else enumerate(value)
    paths = set()
    for name, member in members:
        paths |= {"%s/%s" % (path, name)} | member_paths(member, "%s/%s" % (path, name))
    # The server leaves this one out if the time of expiry happens to be a whole second.
    return paths - {"/expires_at_ms"}


def outline_of(response, body):
    """What two runs have in common: the media type, and the members or the start of each line."""
    media_type = next(
        (field["value"] for field in response["header"] if field["key"] == "Content-Type"), ""
    )
    if media_type.endswith("json"):
        return {media_type} | member_paths(json.loads(body))
    return {media_type} | {line.split()[0] for line in body.splitlines() if line}


class Content(unittest.TestCase):
    def test_each_request_has_a_description_a_saved_example_and_a_check(self):
        for name, item in REQUESTS.items():
            request = dict(item["request"])
            description = request.pop("description", "")

            self.assertTrue(description, name)
            self.assertEqual(
                [example["originalRequest"] for example in item["response"]], [request], name
            )
            self.assertIn(
                "pm.response.to.have.status(%d)" % item["response"][0]["code"],
                script_of(item, "test"),
                name,
            )

    def test_collection_has_the_values_of_the_environment_as_defaults(self):
        defaults = {value["key"]: value["value"] for value in read_json(COLLECTION)["variable"]}

        environment = {value["key"]: value["value"] for value in read_json(ENVIRONMENT)["values"]}

        # Any other variable in the environment would hide the one that a script sets.
        self.assertEqual(environment, {"baseUrl": "http://127.0.0.1:7070", "token": ""})
        self.assertLessEqual(environment.items(), defaults.items())


class Runs(ProcessCase):
    def run_collection(self, *options):
        run_newman(self.daemon.url, *options)

    def stored_items(self):
        return self.daemon.request("GET", "/kv/range").json()["items"]

    def test_two_runs_leave_the_store_as_it_was(self):
        # The collection writes under PREFIX. These keys are next to that, or like its own.
        for key in ("greeting", "example/postman", "example/postman0", "user/1/settings"):
            self.daemon.request("PUT", "/kv/" + key, b"of somebody else", RAW)
        before = self.stored_items()

        self.run_collection()
        self.run_collection("--environment", path_of(ENVIRONMENT))

        self.assertEqual(self.stored_items(), before)

    def test_run_succeeds_after_one_that_has_not_cleaned_up(self):
        self.run_collection(*("--folder=" + name for name in FOLDERS if name != "Clean up"))
        keys_left = [item["key"] for item in self.stored_items()]

        self.run_collection()

        self.assertEqual({key[: len(PREFIX)] for key in keys_left}, {PREFIX})
        self.assertEqual(self.stored_items(), [])

    def test_saved_examples_have_the_status_and_members_of_real_responses(self):
        """Values such as revisions differ from run to run, so only the outline is compared."""
        report = os.path.join(self.daemon.dir, "report.json")

        self.run_collection("--reporters", "cli,json", "--reporter-json-export", report)

        responses = [execution["response"] for execution in read_json(report)["run"]["executions"]]
        self.assertEqual(len(responses), len(REQUESTS))
        for (name, item), response in zip(REQUESTS.items(), responses):
            (example,) = item["response"]
            saved = outline_of(example, example["body"])
            real = outline_of(response, bytes(response["stream"]["data"]).decode())
            self.assertEqual(example["code"], response["code"], name)
            self.assertFalse(saved - real, name + ": the server does not send these")
            if not example["name"].endswith("(shortened)"):
                self.assertFalse(real - saved, name + ": the example lacks these")


class SecuredRun(unittest.TestCase):
    def test_run_succeeds_with_tls_and_a_token_that_only_reads_and_writes(self):
        daemon = secured("both")
        self.addCleanup(daemon.remove)
        _, token = TOKENS["both"]
        environment = self.enterContext(tempfile.NamedTemporaryFile("w"))
        (template,) = re.findall(r"printf '(.*?)'", read_text("api/postman/README.md"))
        print(template % token, file=environment, flush=True)

        run_newman(
            "https://127.0.0.1:%d" % daemon.port,
            "--environment",
            environment.name,
            "--ssl-extra-ca-certs",
            daemon.certificate,
        )
