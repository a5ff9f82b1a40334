"""Runs tests of a single store against three groups behind HAProxy; see one_store.sh."""

import collections
import contextlib
import itertools
import random
import re
import subprocess
import sys
import threading
import unittest

from cluster import Site, slot_of, start_groups, varve
from documents import CONTRACT_COLLECTION, path_of, run_tool
from harness import Case, Daemon, client_context, free_port, make_certificate
from recipes import RecipeCase
from tokens import digest, write_private

CONTRACT = [
    "test_" + name
    for name in (
        "keys",
        "values",
        "raw",
        "batch",
        "conditional",
        "counters",
        "expiry",
        "touch",
        "times",
        "range",
        "delete_range",
        "reads",
        "scan.Count",
        "scan.Stream",
    )
]
RECIPES = [
    "test_recipes.WithTokens.test_curl_uploads_a_file_and_resumes_its_download",
    "test_recipes.WithTokens.test_ccache_finds_the_result_of_an_earlier_build_in_the_store",
    "test_recipes.WithTokens.test_git_clones_a_repository_whose_files_are_keys",
    "raw_clients.WithTokens.test_tofu",
]

# This is all that differs from a single store. config/guides/shards.md tells users of it.
#
# - The keys of a contract test get a tag, because its batches and revisions span several keys.
# - A test that fails is tried again between two moves, and the log shows both runs. Each step of a
#   move is a commit, a moved key gets a new revision, and range deletions are refused meanwhile.
# - Tests that start a daemon of their own are counted apart, or left out like all those of
#   /changes. So are those of /admin and of HTTP itself, which HAProxy speaks to the client here.
# - The slot of the collection's keys stays, since its requests pass ETags on to each other.
# - The test of OpenTofu looks at a lock, which has four more characters here.
# - These tests and requests of the collection may fail, by a pattern for their names:
EXCEPTIONS = {
    "Send a batch that only reads|List the first page": "each step of a move is a commit",
    "See what discarding damage would lose": "a node of any cluster fetches a store instead",
    "reading_batch_commits_nothing|checks_without_a_write|each_form_of_bounds": (
        "the revision of a range without a tag is the sum of the groups'"
    ),
    "Milliseconds.test_every_way_to_read": (
        "in any cluster, a batch that reads its own put shows an expiry that is 1 or 2 ms early"
    ),
    "Milliseconds.test_(every_way_to_write|a_key_is_gone)": (
        "in any cluster, the time of a commit may differ from the wall clock by half a second"
    ),
    "DeleteRange.test_stats|(Count|Stream).test_the_figures": (
        "/stats and /metrics have the figures of the node that is asked"
    ),
    "test_the_time_of_change_is_sent": "with a token, a response is private",
    "Batch.test_a_body_over_its_limit|test_head_of_a_(count|stream)": (
        "they want the connection closed, and HAProxy keeps the client's open"
    ),
}
MOVED_SLOTS = 1024

HAPROXY = """
global
    tune.bufsize 65536
listen varve
    mode http
    bind 127.0.0.1:%(plain)d
    bind 127.0.0.1:%(tls)d ssl crt %(dir)s/both.pem
    timeout connect 5s
    timeout client 60s
    timeout server 310s
    balance roundrobin
    http-reuse always
    acl has_token hdr(authorization) -m found
    http-request set-header Authorization "Bearer all" if { ssl_fc } !has_token
"""


class Balancer(Daemon):
    """HAProxy, in the place of a daemon. On its port with TLS it adds a token if there is none."""

    def __init__(self, site):
        super().__init__()
        self.connections = 0
        self.certificate, key = make_certificate(self.dir)
        self.plain = Daemon()
        self.tls = client_context(self.certificate)
        write_private(
            self.dir + "/both.pem",
            subprocess.check_output(["cat", self.certificate, key], text=True),
        )
        write_private(
            self.dir + "/tokens",
            "all read,write,admin %s\n%s"
            % (
                digest("all"),
                "".join(
                    "%s read,write %s prefix=%s/\n" % (name, digest(name), name)
                    for name in RecipeCase.prefixes
                ),
            ),
        )

        start_groups([site.group(name, 1, token_file=self.dir + "/tokens") for name in "abc"])
        self.nodes = site.nodes
        self.nodes[0].until(self.has_sharded, "the groups have their maps")

        self.port = free_port()
        write_private(
            self.dir + "/haproxy.cfg",
            HAPROXY % {"plain": self.plain.port, "tls": self.port, "dir": self.dir}
            + "".join(
                "    server n%d 127.0.0.1:%d ssl ca-file %s\n" % (i, node.port, site.ca_file)
                for i, node in enumerate(self.nodes)
            ),
        )
        with open(self.log_path, "ab") as log:
            self.process = subprocess.Popen(
                ["haproxy", "-db", "-f", self.dir + "/haproxy.cfg"], stdout=log, stderr=log
            )
        self.wait_ready()
        self.moves, self.is_over, self.at_rest = 0, threading.Event(), threading.Lock()

    def connect(self):
        self.connections += 1
        return super().connect()

    def cluster(self, *args):
        return varve(self.nodes[0], "cluster", *args)

    def has_sharded(self):
        with contextlib.suppress(AssertionError):
            return self.cluster("shard", *(node.url for node in self.nodes))

    def keep_moving(self):
        while not self.is_over.wait(0.5):
            slots = self.nodes[0].request("GET", "/cluster/slots").json()["slots"]
            first, last, owner = random.choice(slots)
            first = random.randrange(first, last + 1) // MOVED_SLOTS * MOVED_SLOTS
            if first <= slot_of("demo") < first + MOVED_SLOTS:  # the tag of the collection's keys
                continue
            with self.at_rest, contextlib.suppress(AssertionError):  # the map was only a hint
                self.cluster(
                    "move",
                    "%d-%d" % (first, first + MOVED_SLOTS - 1),
                    "--to",
                    random.choice("abc".replace(owner, "")),
                )
                self.moves += 1


def is_excepted(name):
    return any(re.search(pattern, name) for pattern in EXCEPTIONS)


def tests_of(suite):
    for test in suite:
        yield from tests_of(test) if isinstance(test, unittest.TestSuite) else [test]


def run_test(name):
    """Returns the last line of its first failure, or None."""
    result = unittest.TestResult()
    unittest.defaultTestLoader.loadTestsFromName(name).run(result)
    return next(
        (
            re.findall(r"^\w*(?:Error|Exception).*", text, re.M)[-1:] or [text]
            for _, text in result.failures + result.errors
        ),
        [None],
    )[0]


def run_collection(balancer):
    status, output = run_tool(
        "newman",
        "run",
        path_of(CONTRACT_COLLECTION),
        "--ssl-extra-ca-certs",
        balancer.certificate,
        "--env-var",
        "baseUrl=https://127.0.0.1:%d" % balancer.port,
        "--env-var",
        "token=all",
        "--color",
        "off",
        "--timeout-request",
        "30000",
    )
    failed = re.findall(r'inside "(.*)"', output)
    if status == 0 or (failed and all(map(is_excepted, failed))):
        return None
    return output[max(output.rfind("┘"), 0) :]


def adopt(balancer):
    """Makes the tests use the balancer, give their keys a tag, and find a lock's longer key."""
    plain_set_up, numbers = Case.setUp, itertools.count()

    def set_up(test):
        plain_set_up(test)
        test.prefix = "t/{%d}/" % next(numbers)

    def request(test, method, key, body=None):
        if key.endswith(".lock"):
            locks = balancer.request("GET", "/kv/range?prefix=" + key).json()["items"]
            key = locks[0]["key"] if locks else key
        return plain_request(test, method, key, body)

    plain_request, RecipeCase.request = RecipeCase.request, request
    Case.daemon, Case.setUp = balancer, set_up
    RecipeCase.daemon = balancer.plain
    RecipeCase.setUpClass = RecipeCase.tearDownClass = classmethod(lambda _: None)


def list_runs(balancer, parts):
    if "recipes" in parts:
        yield from ((name, lambda name=name: run_test(name)) for name in RECIPES)
    if "collection" in parts:
        yield "collection", lambda: run_collection(balancer)
    names = CONTRACT if "contract" in parts else [one for one in parts if one.startswith("test_")]
    loader = unittest.TestLoader()
    suite = loader.loadTestsFromNames(names)
    if loader.errors:  # the tests of a module that cannot be imported would be left out silently
        raise SystemExit(loader.errors[0])
    for test in tests_of(suite):
        if isinstance(test, Case):
            yield test.id(), lambda name=test.id(): run_test(name)


def main(parts):
    figures = collections.Counter(passed=0, failed=0)
    with contextlib.closing(Site()) as site:
        balancer = Balancer(site)
        adopt(balancer)
        mover = threading.Thread(target=balancer.keep_moving, daemon=True)
        mover.start()
        for name, run in list_runs(balancer, parts):
            if is_excepted(name):
                figures["excepted"] += 1
                continue
            connections, failure = balancer.connections, run()
            if failure:
                print(name, "failed among moves:", failure)
                figures["tried again between two moves"] += 1
                with balancer.at_rest:
                    failure = run()
            if failure:
                outcome = "failed"
            elif name in RECIPES + ["collection"] or balancer.connections > connections:
                outcome = "passed"
            else:
                outcome = "did not use the groups"
            figures[outcome] += 1
            print(name, outcome, failure or "", flush=True)
        balancer.is_over.set()
        mover.join()
        balancer.kill()
    print(
        "%s; %d moves"
        % (", ".join("%d %s" % (n, what) for what, n in figures.items()), balancer.moves)
    )
    return figures["failed"] > 0 or balancer.moves == 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:] or ["recipes", "collection", "contract"]))
