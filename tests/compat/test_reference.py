"""api/reference.md: it says what OpenAPI says, and its examples work.

The tests rely on this layout of the page:

- Each operation has a section whose heading is its route, such as "### GET /kv/{key}", except
  for variants and internal routes.
- A "- Variants: ..." list item names operations that share the section's parameters, statuses, and
  scope, apart from any statuses after the words "never returns". The variants on /kv also take the
  parameters under "Keys in the query", and their examples are there too.
- Each of INTERNAL_ROUTES has only a table row, with its route, scope, and purpose.
- A parameter is a row of a table whose second column is query, header or body. The parameters of
  the path need no row, because the heading shows them.
- A list item such as "- Statuses: ..." or "- Other parameters: ..." names statuses, or links to
  the common parameters that it names, or says "same as" with a link to another operation.
- In the response to an example, "..." stands for any text, and a long line may be wrapped.
"""

import re
import runpy
import subprocess
import tempfile
import unittest
from urllib.parse import urlsplit

import pytest

from cluster import LONG_TIMEOUTS, open_site
from documents import OpenApi, path_of, problem_kinds, read_text
from harness import WAIT_TIMEOUT_S, clean_env, require_program, until
from server_states import ordinary, secured
from tokens import TOKENS

pytestmark = [pytest.mark.integration, pytest.mark.gate]

read_blocks = runpy.run_path(path_of("tests/install/guides/pages.py"))["read_blocks"]
RealKeys = runpy.run_path(path_of("tests/install/guides/real_keys.py"))["RealKeys"]
DEFAULT_URL = "http://127.0.0.1:7070"
ROUTE = re.compile(r"[A-Z]+ /\S*")
QUERY_KEYS_HEADING = "Keys in the query"
INTERNAL_HEADING = "Routes that varve calls itself"
# The page leaves the details of these routes to OpenAPI. Don't add one that users call.
INTERNAL_ROUTES = {
    "GET /ui/{file}",
    "POST /offsite",
    "POST /admin/cluster/checkpoint",
    "GET /admin/cluster/checkpoint/{id}/{file}",
}
# A reader copies these members from a response into a later command.
COPIED_MEMBERS = ("next_cursor", "history")
# The values of these members differ from run to run, or from release to release.
VARYING_MEMBERS = (
    *COPIED_MEMBERS,
    "modified_at_ms",
    "created_at",
    "version",
    "format_version",
    "format",
)
# This function takes the place of curl. It reports each request on the standard error stream.
REPORTING_CURL = r"""curl() { command curl -q -sS -w '%{stderr}%{method} %{url}\n' "$@"; }"""


def split_at(marks, text):
    """Returns the text under each heading that begins with `marks`, by heading."""
    parts = re.split(r"^%s (.*)\n" % marks, text, flags=re.M)
    headings = parts[1::2]
    assert len(headings) == len(set(headings)), "a heading occurs twice"
    return dict(zip(headings, parts[2::2]))


PAGE = read_text("api/reference.md")
CHAPTERS = split_at("##", PAGE)
SECTIONS = split_at("###?", PAGE)
ROUTES = [heading for heading in SECTIONS if ROUTE.fullmatch(heading)]


# What the page says


def quoted_names(text):
    return re.findall(r"`([^`]+)`", text)


def anchor_of(heading):
    return re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")


def list_items(section, label):
    """The list items of a section whose label, before the colon, contains `label`."""
    items = re.findall(r"^- ([\w ]+):(.*(?:\n  .*)*)", SECTIONS[section], re.M)
    return " ".join(text for name, text in items if label in name.lower())


def variants_of(route):
    return [name for name in quoted_names(list_items(route, "variants")) if ROUTE.fullmatch(name)]


def takes_key_in_query(variant):
    return variant.endswith(" /kv")


# Maps each variant to the route whose section describes it.
VARIANTS = {variant: route for route in ROUTES for variant in variants_of(route)}


def internal_rows():
    """Returns the route of each row that has both a scope and a purpose."""
    return re.findall(r"^\| `([^`]+)` \| [^|]+ \| [^|]+ \|$", SECTIONS[INTERNAL_HEADING], re.M)


def parameter_rows(section):
    rows = re.findall(r"^\|([^|]*)\| (query|header|body) \|", SECTIONS[section], re.M)
    return {(name, place) for names, place in rows for name in quoted_names(names)}


def status_rows(section):
    return {int(status) for status in re.findall(r"^\| (\d{3}) \|", SECTIONS[section], re.M)}


def routes_referred_to(text):
    return re.findall(r"same as \[`([^`]+)`\]", text)


def parameters_on_page(route):
    """A set of (name, place). A name that the table of common parameters lacks has no place."""
    if route in VARIANTS:
        key_parameters = parameter_rows(QUERY_KEYS_HEADING) if takes_key_in_query(route) else set()
        return parameters_on_page(VARIANTS[route]) | key_parameters

    listed = list_items(route, "parameters")
    common_places = dict(parameter_rows("Parameters of some routes"))
    common_names = quoted_names("".join(re.findall(r"\[([^]]*)\]\(#common-parameters\)", listed)))

    parameters = parameter_rows(route) | parameter_rows("Parameters of every route")
    parameters |= {(name, common_places.get(name)) for name in common_names}
    return parameters.union(*map(parameters_on_page, routes_referred_to(listed)))


def statuses_in(text):
    return {int(status) for status in re.findall(r"\b\d{3}\b", text)}


def statuses_on_page(route):
    if route in VARIANTS:
        excluded = list_items(VARIANTS[route], "variants").partition("never returns")[2]
        return statuses_on_page(VARIANTS[route]) - statuses_in(excluded)

    listed = list_items(route, "statuses")
    statuses = statuses_in(listed) | status_rows("Statuses of every route")
    return statuses.union(*map(statuses_on_page, routes_referred_to(listed)))


def examples_in(section):
    """A list of (command, response), read in the same way as those of the guides."""
    blocks = read_blocks(SECTIONS[section])
    return [(block.text, block.answer) for block in blocks if block.language == "sh"]


def routes_shown_in(section):
    """Returns the routes that need an example in this section."""
    if section == QUERY_KEYS_HEADING:
        return set(filter(takes_key_in_query, VARIANTS))
    if section in ROUTES:
        return {section} | {name for name in variants_of(section) if not takes_key_in_query(name)}
    return set()


# What OpenAPI says


def members_of(api, schema):
    """The names of the members of an object, and of the objects in its lists."""
    schema = api.resolve(schema)
    names = set(schema.get("properties", {}))
    parts = schema.get("allOf", []) + schema.get("oneOf", [])
    parts += [
        member["items"] for member in schema.get("properties", {}).values() if "items" in member
    ]
    return names.union(*(members_of(api, part) for part in parts))


def parameters_in_openapi(api, operation):
    parameters = {
        (parameter["name"], parameter["in"])
        for parameter in operation.parameters
        if parameter["in"] != "path"
    }
    body = operation.bodies.get("application/json", {}).get("schema", {})
    return parameters | {(name, "body") for name in members_of(api, body)}


class PageAgainstOpenApi(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.api = OpenApi()
        cls.operations = {
            "%s %s" % (operation.method, operation.path): operation
            for operation in cls.api.operations()
        }
        # A route that only one of them has fails the first test, and the others pass over it.
        cls.routes = [route for route in (*ROUTES, *VARIANTS) if route in cls.operations]

    def assert_same(self, on_page, in_openapi, subject):
        self.assertFalse(in_openapi - on_page, subject + ": the page lacks these")
        self.assertFalse(on_page - in_openapi, subject + ": OpenAPI lacks these")

    def test_page_describes_each_operation_once(self):
        variants = [variant for route in ROUTES for variant in variants_of(route)]

        self.assertCountEqual(ROUTES + variants + internal_rows(), self.operations)

    def test_only_internal_routes_omit_their_details(self):
        self.assertCountEqual(internal_rows(), INTERNAL_ROUTES)

    def test_variants_are_head_or_query_forms_of_their_route(self):
        for variant, route in VARIANTS.items():
            forms = {route, route.replace("GET ", "HEAD ")}
            forms |= {form.replace(" /kv/{key}", " /kv") for form in forms}

            self.assertIn(variant, forms)

    def test_table_of_contents_links_to_each_operation(self):
        contents = PAGE.partition("\n## ")[0]

        links = set(re.findall(r"\[`([^`]+)`\]\(#([^)]*)\)", contents))

        anchors = {(route, anchor_of(route)) for route in ROUTES}
        anchors.add(("?key=", anchor_of(QUERY_KEYS_HEADING)))
        self.assertEqual(links, anchors)
        self.assertIn("(#%s)" % anchor_of(INTERNAL_HEADING), contents)

    def test_each_operation_lists_its_parameters(self):
        for route in self.routes:
            self.assert_same(
                parameters_on_page(route),
                parameters_in_openapi(self.api, self.operations[route]),
                route,
            )

    def test_each_operation_lists_its_statuses(self):
        for route in self.routes:
            self.assert_same(statuses_on_page(route), set(self.operations[route].responses), route)

    def test_table_of_common_statuses_explains_those_that_link_to_it(self):
        links = re.findall(r"\[([\d, ]+)\]\(#common-statuses\)", PAGE)  # such as [404, 412](...)

        linked = {int(status) for link in links for status in link.split(",")}

        self.assertEqual(status_rows("Statuses of some routes"), linked)

    def test_each_error_code_is_listed_with_its_status(self):
        codes = self.api.document["components"]["schemas"]["Problem"]["properties"]["code"]["enum"]
        kinds = problem_kinds()

        rows = re.findall(r"^\| `(\w+)` \| (\d{3}) \|", SECTIONS["Error codes"], re.M)

        self.assert_same(
            {(code, int(status)) for code, status in rows},
            {(code, kinds[code].status) for code in codes},
            "error codes",
        )

    def test_each_operation_names_a_scope(self):
        self.assertEqual([route for route in ROUTES if not list_items(route, "scope")], [])

    def test_each_operation_has_a_curl_example_with_its_response(self):
        """The Examples tests check which route each example requests."""
        for section in SECTIONS:
            count = sum(
                bool(command.startswith("curl ") and response)
                for command, response in examples_in(section)
            )

            self.assertGreaterEqual(count, len(routes_shown_in(section)), section)


def copied_members(response):
    return dict(re.findall(r'"(%s)":"([^"]*)"' % "|".join(COPIED_MEMBERS), response))


def is_shown_by(shown, response):
    def without_varying_values(text):
        return re.sub(r'("(?:%s)":)(?:\d+|"[^"]*")' % "|".join(VARYING_MEMBERS), r"\1", text)

    lines = without_varying_values(shown).strip().splitlines()
    pattern = r"\s*".join(".*".join(map(re.escape, line.strip().split("..."))) for line in lines)
    return re.fullmatch(pattern, without_varying_values(response).strip(), re.S) is not None


def is_request_to(route, method, url):
    path_pattern = re.sub(r"\\\{\w+\\\}", ".+", re.escape(route))
    return re.fullmatch(path_pattern, "%s %s" % (method, urlsplit(url).path)) is not None


def write_header_file(token, folder):
    """Runs the page's command that writes the Authorization header to a file. Returns its path."""
    (block,) = read_blocks(SECTIONS["Tokens"])
    return subprocess.check_output(
        ["sh", "-ec", block.text.removeprefix("$ ") + 'printf %s "$AUTH"'],
        env=clean_env({"TOKEN": token, "TMPDIR": folder}),
        text=True,
    )


def run_command(command, folder, variables):
    """Repeats the command after `no_quorum`, as a user would. etcd refuses to remove a member in
    the first seconds after it has joined. Returns the last process, and the number of attempts."""
    attempts = 0

    def attempt():
        nonlocal attempts
        attempts += 1
        done = subprocess.run(
            ["sh", "-ec", REPORTING_CURL + "\n" + command],
            cwd=folder,
            env=clean_env(variables),
            text=True,
            capture_output=True,
            timeout=WAIT_TIMEOUT_S,
            check=False,
        )
        return None if done.stdout.rstrip().endswith('"code":"no_quorum"}') else done

    return until(attempt, "this gets only no_quorum: " + command), attempts


class Examples(unittest.TestCase):
    def run_examples(self, chapters, url, token=None, **variables):
        """Runs the examples in the page's order. Each must send a request to a route of its section
        and print the response that the page shows, and each of those routes must get a request."""
        require_program("curl")
        folder = self.enterContext(tempfile.TemporaryDirectory())
        replacements = {DEFAULT_URL: url}
        if token:
            variables["AUTH"] = write_header_file(token, folder)

        sections = [
            section
            for chapter in chapters
            for section in (chapter, *split_at("###", CHAPTERS[chapter]))
        ]
        for section in sections:
            routes = routes_shown_in(section)
            requested = set()
            for command, shown in examples_in(section):
                for on_page, real in replacements.items():
                    command = command.replace(on_page, real)
                done, attempts = run_command(command, folder, {"URL": url, **variables})

                # A removal that got a 503 may have taken effect, and then its repetition gets a
                # 404. The test of clusters checks that the node is gone.
                is_repeated_removal = (
                    section == "DELETE /admin/cluster/nodes/{name}" and attempts > 1
                )
                if is_repeated_removal and done.stdout.startswith("HTTP/1.1 404"):
                    requested.add(section)
                    continue
                self.assertEqual(done.returncode, 0, "%s: %s" % (section, done.stderr))
                self.assertTrue(
                    is_shown_by(shown, done.stdout),
                    "%s shows\n%s\nbut gets\n%s" % (section, shown, done.stdout[:3000]),
                )
                if routes:
                    method, last_url = done.stderr.splitlines()[-1].split()
                    matches = {route for route in routes if is_request_to(route, method, last_url)}
                    self.assertTrue(
                        matches, "%s: the example sends %s %s" % (section, method, last_url)
                    )
                    requested |= matches

                real_values = copied_members(done.stdout)
                replacements |= {
                    value: real_values[name] for name, value in copied_members(shown).items()
                }
            self.assertEqual(requested, routes, section + ": a route has no example")

    def test_examples_work_on_an_empty_server(self):
        daemon = ordinary()
        self.addCleanup(daemon.remove)
        chapters = [chapter for chapter in CHAPTERS if chapter not in ("Tokens", "Clusters")]
        url = "http://127.0.0.1:%d" % daemon.port
        keys = RealKeys(url)

        self.run_examples(chapters, url)

        self.assertIsNone(keys.check())

    def test_examples_of_tokens_work_on_a_server_with_tls_and_tokens(self):
        daemon = secured("root")
        self.addCleanup(daemon.remove)

        self.run_examples(
            ["Tokens"],
            "https://127.0.0.1:%d" % daemon.port,
            token=TOKENS["root"][1],
            CURL_CA_BUNDLE=daemon.certificate,
        )

    def test_examples_of_clusters_work_on_three_nodes(self):
        site = open_site(self)
        first_node = site.group("example", nodes=3, **LONG_TIMEOUTS).start().nodes[0]

        self.run_examples(
            ["Clusters"], first_node.address_url, token=site.token, CURL_CA_BUNDLE=site.ca_file
        )

        def names():
            return {node["name"] for node in first_node.request("GET", "/cluster").json()["nodes"]}

        first_node.until(lambda: names() == {"example0", "example1"}, "example2 is removed")
