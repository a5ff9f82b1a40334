"""The HAProxy of cluster.md in front of a group, and clients that keep their connection to it."""

import collections
import contextlib
import itertools
import pathlib
import re
import subprocess
import threading
import time
import types

from harness import TOP, free_port, require_program, until
from http_client import ANSWER_TIMEOUT_S, ProtocolError

from .node import NodeConnection
from .site import BALANCER_NAME

PAUSE_S = 0.1  # between the writes of a client


class Balancer:
    """Runs until the site closes. It gives each new connection to the next node that is ready."""

    def __init__(self, group):
        self.group, self.site, self.port = group, group.site, free_port()
        guide = (TOP / "config/guides/cluster.md").read_text()
        text = re.search(r"```haproxy\n(.*?)```", guide, re.S)[1]
        text = text.replace("bind :7070", "bind 127.0.0.1:%d" % self.port)
        text = text.replace("db.example", BALANCER_NAME)
        text = text.replace("/etc/haproxy/ca.pem", '"%s"' % self.site.ca_file)
        for name, node in zip("abc", group.nodes, strict=True):
            text = text.replace(name + ".example:7070", "%s:%d" % (node.host, node.port))

        config = pathlib.Path(self.site.dir, "haproxy.cfg")
        config.write_text(text)
        with open(self.site.dir + "/haproxy.log", "ab") as log:
            process = subprocess.Popen(
                [require_program("haproxy"), "-db", "-f", config],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        self.site.undo.callback(process.wait)
        self.site.undo.callback(process.kill)

    def connect(self):
        endpoint = types.SimpleNamespace(port=self.port, tls=self.site.tls, host="localhost")
        return NodeConnection(endpoint, self.site.token)

    def wait_all_up(self):
        """Returns when it sends new connections to each node."""

        def has_seen_all():
            with contextlib.suppress(OSError, ProtocolError), self.connect() as conn:
                seen.add(conn.request("GET", "/cluster").json()["url"])
            return len(seen) == len(self.group.nodes)

        seen = set()
        for node in self.group.nodes:
            node.wait_ready()
        until(has_seen_all, "the load balancer uses all nodes")


class KeepAliveWriters:
    """Clients of a Balancer that write new keys, like an application with a pool of connections.
    Each keeps its connection until that breaks, or a response says that it closes.

    revisions      {key: revision} of the writes that were acknowledged
    failures       a Counter of the other calls, by their error
    longest_gap_s  the longest time that a client has gone without a successful write
    """

    def __init__(self, balancer, prefix, count=6, timeout_s=ANSWER_TIMEOUT_S):
        self.balancer, self.prefix, self.timeout_s = balancer, prefix, timeout_s
        self.revisions, self.failures, self.longest_gap_s = {}, collections.Counter(), 0
        self.sent_at = [None] * count  # when each client sent its last successful write
        self.stopping = threading.Event()
        self.threads = [
            threading.Thread(target=self._write, args=(client,), daemon=True)
            for client in range(count)
        ]
        balancer.site.undo.callback(self.stopping.set)
        for thread in self.threads:
            thread.start()

    def _write(self, client):
        keys = ("%s/%d/%d" % (self.prefix, client, number) for number in itertools.count())
        while not self.stopping.wait(PAUSE_S):
            try:
                with self.balancer.connect() as conn:
                    conn.socket.settimeout(self.timeout_s)
                    while not self._put(client, conn, next(keys)).says_close():
                        if self.stopping.wait(PAUSE_S):
                            return
            except (OSError, ProtocolError) as error:
                self.failures[type(error).__name__] += 1

    def _put(self, client, conn, key):
        sent_at = time.monotonic()
        answer = conn.request("PUT", "/raw/" + key, b"value")
        if answer.status != 200:
            self.failures[answer.json()["code"]] += 1
            return answer

        self.revisions[key] = int(answer.header("ETag").strip('"'))
        gap_s = time.monotonic() - (self.sent_at[client] or sent_at)
        self.longest_gap_s, self.sent_at[client] = max(self.longest_gap_s, gap_s), sent_at
        return answer

    def are_served_since(self, since):
        """Whether each client has succeeded with a write that it has sent after this time."""
        return all(at and at > since for at in self.sent_at)

    def wait_all_served(self):
        since = time.monotonic()
        until(
            lambda: self.are_served_since(since),
            lambda: "each client of the load balancer is served; %s" % self.failures,
        )

    def stop(self):
        self.stopping.set()
        for thread in self.threads:
            thread.join()
