"""varve with the URLs of several nodes: when it goes on to the next one, and what it says of them.
Scripted servers stand in for nodes in each state."""

import contextlib
import http.server
import json
import threading

import pytest

import harness
from exit_status import VarveExit
from programs import run_varve
from test_watch import HISTORY, lines_of

pytestmark = pytest.mark.concurrent

HANG_UP = None


def problem(code, status=503, **more):
    return status, json.dumps({"code": code, "detail": "it says " + code, **more}).encode()


def view(state, *others):
    nodes = [{"name": "n%d" % i, "url": "http://n%d" % i, "state": one, "version": 9 - i,
              "seen_ms": seen_ms, "release": "1.2.3"}
             for i, (one, seen_ms) in enumerate([(state, 0), *others])]
    return 200, json.dumps({"cluster": "shop", "node": "n0", "state": state, "revision": 7,
                            "nodes": nodes}).encode()


class Case(harness.Case):
    def scripted(self, *responses, slots=lambda: problem("not_found", 404)):
        """A server that sends these responses, and then repeats the last. Each is status, body and
        any header fields. Returns its URL and the targets that it was asked for."""
        asked = []

        class Handler(http.server.BaseHTTPRequestHandler):
            def respond(self):
                self.rfile.read(int(self.headers.get("Content-Length", 0)))
                if self.path == "/cluster/slots":
                    response = slots()
                else:
                    response = responses[min(len(asked), len(responses) - 1)]
                    asked.append(self.path)
                if response is not HANG_UP:
                    self.send_response(response[0])
                    self.send_header("Content-Length", len(response[1]))
                    for field in response[2:]:
                        self.send_header(*field)
                    if response[0] == 503:
                        self.send_header("Retry-After", 1)
                    self.end_headers()
                    with contextlib.suppress(OSError):
                        self.wfile.write(response[1])

            do_GET = do_POST = do_PUT = respond

            def log_message(self, *_):
                pass

        server = http.server.HTTPServer(("127.0.0.1", 0), Handler)
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        return "http://127.0.0.1:%d" % server.server_port, asked

    def varve(self, urls, *args, code=0):
        done = run_varve(",".join(urls), "--timeout=50s", *args)
        self.assertEqual(done.returncode, code, done.stderr)
        return done.stdout


class Failover(Case):
    def setUp(self):
        super().setUp()
        self.live, self.dead = "http://127.0.0.1:%d/" % self.daemon.port, "http://127.0.0.1:1"

    def test_refusals_lead_to_the_next_node(self):
        refusing = [self.scripted(problem(code))
                    for code in ("recovering", "draining", "no_quorum")]
        urls = [self.dead, *(url for url, _ in refusing), " " + self.live]
        self.varve(urls, "put", self.prefix, "v")
        self.assertEqual(self.varve(urls, "get", self.prefix), b"v")
        self.assertEqual([len(asked) for _, asked in refusing], [2, 2, 2])

    def test_a_write_of_unknown_outcome_is_not_repeated_but_a_read_is(self):
        for response in (HANG_UP, problem("outcome_unknown")):
            url, asked = self.scripted(response)
            self.varve([url, self.live], "put", self.prefix, "v", code=VarveExit.OUTCOME_UNKNOWN)
            self.assertEqual((len(asked), self.get(self.key())), (1, None))
        self.varve([self.scripted(HANG_UP)[0], self.live], "get", self.prefix,
                   code=VarveExit.NO_SUCH_KEY)

    def test_other_refusals_hold_for_all_nodes(self):
        self.varve([self.scripted(problem("no_space", 507))[0], self.live], "put", "k", "v",
                   code=VarveExit.REFUSED)

    def test_all_nodes_are_tried_again_while_one_asks_for_it(self):
        url, asked = self.scripted(problem("recovering"), (200, b"late"))
        self.assertEqual(self.varve([url, self.dead], "get", "k"), b"late")
        self.assertEqual(len(asked), 2)
        self.varve([self.dead, self.dead], "get", "k", code=VarveExit.UNREACHABLE)

    def test_each_address_is_checked(self):
        for bad in ("", "127.0.0.1:1", "http://", "http://u@127.0.0.1"):
            self.varve([self.live, bad], "get", "k", code=VarveExit.USAGE)

    def test_a_follower_changes_nodes(self):
        def feed(*more):
            return 200, lines_of({"op": "start", "history": HISTORY, "revision": 1}, *more)

        first, _ = self.scripted(feed({"op": "delete", "key": "a", "revision": 2},
                                      {"op": "end", "code": "no_quorum"}), problem("no_quorum"))
        fetched, _ = self.scripted(problem("history_gone", 410))
        last, asked = self.scripted(feed({"op": "delete", "key": "b", "revision": 3}),
                                    problem("history_changed", 410))
        lines = self.varve([first, self.dead, fetched, last], "watch",
                           code=VarveExit.REFUSED).splitlines()
        self.assertEqual([json.loads(line).get("key") for line in lines], [None, "a", "b"])
        self.assertIn("since=%s.2" % HISTORY, asked[0])
        self.varve([fetched, self.dead], "watch", "--since=1", code=VarveExit.REFUSED)


@pytest.mark.quick
class Groups(Case):
    """What real groups do is in test_groups.py."""

    def import_two_keys(self, url, code):
        lines = b'{"key": "a", "value": ""}\n{"key": "b", "value": ""}\n{"count":2}\n'
        done = run_varve(url, "--timeout=50s", "import", given=lines)
        self.assertEqual(done.returncode, code, done.stderr)

    @staticmethod
    def unreachable_group():
        slots = {"groups": {"b": [{"url": "http://127.0.0.1:1"}]}, "slots": [[0, 16383, "b"]]}
        return 200, json.dumps(slots).encode(), ("ETag", '"1"'), ("X-Varve-Group", "b")

    def test_a_single_key_is_left_to_the_node(self):
        other, asked = self.scripted((200, b"value"))
        url, _ = self.scripted(problem("wrong_group", 421, slot=1, group="b", urls=[other]))
        self.assertIn(b"it says wrong_group", run_varve(url, "get", "k").stderr)
        self.assertEqual(asked, [])

    def test_a_group_out_of_reach_is_left_to_the_nodes(self):
        written = json.dumps({"revision": 1, "results": [{"op": "put"}] * 2}).encode()
        url, asked = self.scripted(problem("cross_slot", 400),
                                   (200, written, ("X-Varve-Revision", "1")),
                                   slots=self.unreachable_group)
        self.import_two_keys(url, code=0)
        self.assertRegex(asked[1], r"^/kv/batch\?.*group=b$")

    def test_malformed_hints_are_refused(self):
        good = {"slot": 1, "group": "b", "urls": [self.daemon.url]}
        for change in ({"slot": 16384}, {"slot": -1}, {"group": "x" * 99}, {"urls": []},
                       {"urls": [1]}, {"urls": ["file:///etc/passwd"]}, {"urls": ["http://" * 99]}):
            url, asked = self.scripted(problem("cross_slot", 400),
                                       problem("wrong_group", 421, **good | change),
                                       slots=self.unreachable_group)
            self.import_two_keys(url, code=VarveExit.OTHER_FAILURE)
            self.assertEqual(len(asked), 2, change)


@pytest.mark.quick
class Status(Case):
    def test_exit_status(self):
        whole, lacking, alone = (self.scripted(one)[0] for one in (
            view("ready", ("ready", 900)), view("ready", ("ready", 60000)), view("cut_off")))
        self.assertRegex(self.varve([alone, whole], "cluster", "status"),
                         rb"revision 7[^\0]*\n  n1 +ready +1 +0\.9 s  1\.2\.3 +- +http://n1\n")
        self.assertIn(b"silent",
                      self.varve([lacking], "cluster", "status", code=VarveExit.CONDITION_FAILED))
        self.assertEqual(json.loads(self.varve([alone], "cluster", "status", "--json",
                                               code=VarveExit.REFUSED)),
                         json.loads(view("cut_off")[1]))
        for is_child, code in ((False, 0), (True, 5)):
            etcd = {"is_child": is_child, "members": [{"name": "no-node", "state": "follower"}]}
            text = json.dumps(json.loads(view("ready")[1]) | {"etcd": etcd}).encode()
            self.varve([self.scripted((200, text))[0]], "cluster", "status", code=code)
        self.varve(["http://127.0.0.1:1"], "cluster", "status", code=VarveExit.UNREACHABLE)
        self.varve([self.daemon.url], "cluster", "status", code=VarveExit.REFUSED)
