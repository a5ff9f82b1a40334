"""The ways in which one thread reaches the store: the client for Python, /raw/, the Redis port and
the command `varve`.

All of them raise the exceptions of the client for Python, so `varve.OutcomeUnknown` is the only one
after which a write may have happened. `code_of` names each error in the same way for all of them.
"""

import collections
import contextlib
import pathlib
import random
import re
import subprocess
import time

import harness
import varve
from cluster import COMMAND_TIMEOUT_S, slot_of
from exit_status import VarveExit
from http_client import ProtocolError, make_request
from programs import varve_path
from resp import ReplyError
from tokens import bearer_token
from varve._transport import NoResponse, NotSent

# Far above the time that a step may take, so that a slow request shows as a lack of progress.
TIMEOUT_S = 60
REDIRECTS_MAX = 5

NO_CONNECTION, NO_RESPONSE, STREAM_ENDED = "no connection", "no response", "stream ended"
# The Redis port and `varve` have no codes, so their messages stand for them. The first match
# counts.
CODES_OF_MESSAGES = {
    "^LOADING|is not ready|store is not open|store is being opened": "recovering",
    "is shutting down|the store is closed": "draining",
    "being moved": "slot_moving",
    "^TRYAGAIN|the cluster cannot be reached": "no_quorum",
    "^WRONGPASS|^ERR the command was canceled": "invalid_token",
    "^ERR the write may or may not": "outcome_unknown",
    "may be missing later writes": "backup is behind",
    "An earlier time works": "backup has a handover",
}
CODES_OF_EXITS = {
    VarveExit.UNREACHABLE: NO_CONNECTION,
    VarveExit.OUTCOME_UNKNOWN: "outcome_unknown",
}

Failure = collections.namedtuple("Failure", "code text began ended")


def code_of(error):
    """The code of HTTP's problem document, one of the three above, or else the class's name."""
    if str(error).startswith("the stream from"):
        return STREAM_ENDED
    causes = {NotSent: NO_CONNECTION, NoResponse: NO_RESPONSE}
    return error.code or causes.get(type(error.__cause__)) or type(error).__name__


def error_with(code, text):
    may_have_written = code in ("outcome_unknown", NO_RESPONSE)
    kind = varve.OutcomeUnknown if may_have_written else varve.Unavailable
    return kind(text, problem={"code": code})


def error_of_message(text, other_code):
    codes = (code for pattern, code in CODES_OF_MESSAGES.items() if re.search(pattern, text))
    return error_with(next(codes, other_code), text)


@contextlib.contextmanager
def network_errors_as(code):
    try:
        yield
    except (OSError, ProtocolError) as error:
        raise error_with(code, repr(error)) from error


def send_calls(conn, calls, if_silent=NO_RESPONSE):
    """Returns the replies of the Redis port. After any error it closes `conn`, and raises."""
    with contextlib.ExitStack() as cleanup, network_errors_as(if_silent):
        replies = cleanup.enter_context(conn).pipeline(calls)
        for reply in replies:
            if isinstance(reply, ReplyError):
                raise error_of_message(str(reply), other_code=str(reply).split()[0])
        cleanup.pop_all()
    return replies


class Connections:
    """`db` is the client for Python. `failures` has the errors so far, also those of requests that
    this client has repeated by itself."""

    def __init__(self, store):
        self.store, self.failures = store, []
        self.nodes = random.sample(store.nodes, len(store.nodes))  # the first one is preferred
        self.db = varve.connect(
            [node.address_url for node in self.nodes], timeout=TIMEOUT_S, ssl_context=store.site.tls
        )
        self._record_each_attempt(self.db._transport)
        self._mirrors = {}  # by prefix
        self._redis = {}  # by node
        self._redis_nodes = {}  # by slot, as MOVED has named them
        self._crowd = []  # the connections of post_at_once

    def close(self):
        self.db.close()
        self._close_crowd()
        for conn in self._redis.values():
            conn.close()

    def record(self, error, began):
        self.failures.append(Failure(code_of(error), str(error), began, time.monotonic()))

    def _record_each_attempt(self, transport):
        """The client tries again after a 503, which would hide that error from the test."""
        try_node = transport._try_node

        async def try_and_record(attempt):
            began = time.monotonic()
            try:
                return await try_node(attempt)
            except varve.VarveError as error:
                # A 401 only tells the client to read its token file again.
                is_answer = error.status in (401, 404, 412)
                if not is_answer and not transport.closed:
                    self.record(error, began)
                raise

        transport._try_node = try_and_record

    def _token(self, user="app"):
        return pathlib.Path(self.store.token_file(user)).read_text().strip()

    def mirror(self, prefix):
        """The first call loads it. It then follows the store until these connections are closed."""
        if prefix not in self._mirrors:
            self._mirrors[prefix] = self.db.mirror(prefix)
        return self._mirrors[prefix]

    def request(self, method, target, body=None):
        """Sends a request to any node, on a new connection. Returns the response if its status is
        200 or 404."""
        with network_errors_as(NO_CONNECTION):
            conn = random.choice(self.store.nodes).connect(anonymous=True)
        with conn, network_errors_as(NO_RESPONSE):
            answer = conn.request(method, target, body, bearer_token(self._token()))
        if answer.status not in (200, 404):
            raise error_with(answer.json()["code"], answer.json()["detail"])
        return answer

    def post_at_once(self, user, target, bodies):
        """Sends each body on its own connection, before it reads any response. It raises unless all
        succeed. The connections stay open for the next call, but not after an error."""
        if not all(conn.is_idle() for conn in self._crowd):  # the server has restarted
            self._close_crowd()
        with network_errors_as(NO_CONNECTION):
            while len(self._crowd) < len(bodies):
                self._crowd.append(self.nodes[0].connect(anonymous=True))

        headers = bearer_token(self._token(user))
        requests = [make_request("POST", target, body, headers) for body in bodies]
        with contextlib.ExitStack() as cleanup, network_errors_as(NO_RESPONSE):
            cleanup.callback(self._close_crowd)
            for conn, request in zip(self._crowd, requests):
                conn.send(request)
            for answer in [conn.response() for conn in self._crowd]:
                if answer.status != 200:
                    raise error_with(answer.json()["code"], answer.json()["detail"])
            cleanup.pop_all()

    def _close_crowd(self):
        while self._crowd:
            self._crowd.pop().close()

    # The Redis port

    def redis(self, command, key, *arguments):
        """Returns the reply to one command."""
        return self.pipeline(key, [(command, key, *arguments)])[0]

    def transaction(self, key, calls, after_watch=False):
        """Runs `calls` between MULTI and EXEC, at the group of `key`. Returns EXEC's reply."""
        return self.pipeline(key, [("multi",), *calls, ("exec",)], is_continued=after_watch)[-1]

    def pipeline(self, key, calls, is_continued=False):
        """Sends `calls` to the group of `key`, and returns the replies. Like a client for Redis
        Cluster, it follows MOVED. If it `is_continued`, it fails unless it can use the connection
        of the last call, which has a WATCH or a cursor."""
        for _ in range(REDIRECTS_MAX):
            node = self._redis_nodes.get(slot_of(key), self.nodes[0])
            try:
                conn = self._redis.pop(node) if is_continued else self._take_connection(node)
                replies = send_calls(conn, calls)
            except varve.VarveError as error:
                if error.code == "MOVED" and not is_continued:
                    self._redis_nodes[slot_of(key)] = self._node_named_by(error)
                    continue
                self._redis_nodes.clear()
                self.nodes.append(self.nodes.pop(0))  # the next step tries another node
                raise
            self._redis[node] = conn
            return replies
        raise error_with("MOVED", "the groups keep redirecting to each other")

    def _node_named_by(self, redirect):
        port = int(str(redirect).rpartition(":")[2])
        (node,) = [node for node in self.store.past_and_present_nodes() if node.resp_port == port]
        return node

    def _take_connection(self, node):
        """Returns the last connection to this node, or a new one if the node has closed that."""
        if conn := self._redis.pop(node, None):
            if conn.is_idle():
                return conn
            conn.close()

        with network_errors_as(NO_CONNECTION):
            conn = node.resp(anonymous=True)
        send_calls(conn, [("auth", self._token())], if_silent=NO_CONNECTION)
        return conn

    # The command line

    def run(self, *args, accepts=()):
        """Runs `varve` with the application's token; see `administer`."""
        return self.administer("--token-file", self.store.token_file("app"), *args, accepts=accepts)

    def administer(self, *args, nodes=None, accepts=()):
        """Runs `varve` with the administrator's token, and returns the CompletedProcess. It raises
        unless the exit status is 0, or among those that it `accepts`."""
        urls = ",".join(node.url for node in nodes or self.nodes)
        done = subprocess.run(
            [*self.store.site.client_launcher, varve_path(), "--url", urls, *args],
            env=harness.clean_env(self.store.env),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=COMMAND_TIMEOUT_S,
            check=False,
        )
        if done.returncode in CODES_OF_EXITS:
            raise error_with(CODES_OF_EXITS[done.returncode], done.stderr)
        if done.returncode not in (VarveExit.OK, *accepts):
            raise error_of_message(done.stderr, other_code=f"exit status {done.returncode}")
        return done
