"""Runs the clients of Redis Cluster against two groups of two nodes, while slots move.

Each client counts in keys of all slots, a round at a time, and checks every reply. So a lost or a
repeated increment shows, and so does any error that reaches the program. The libraries keep their
connections and their maps throughout.
"""

import os
import subprocess
import sys
import threading
import time

from cluster import LONG_TIMEOUTS, Site, start_groups, varve
from harness import until

HERE = os.path.dirname(os.path.abspath(__file__))
KEYS = 40
# The slots of each move, and the group that gets them. At first a has the lower half.
MOVES = [("0-4999", "b"), ("2000-4999", "a"), ("8192-16383", "a")]


def run(*command, script=None):
    done = subprocess.run(
        [str(word) for word in command],
        input=script or "",
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert done.returncode == 0, (command, done.stdout[-2000:], done.stderr[-2000:])
    return done.stdout + done.stderr


def run_redis(program, node, *args, script=None):
    return run(
        *node.site.client_launcher,
        program,
        "--tls",
        "--cacert",
        node.site.ca_file,
        "-a",
        node.token,
        "-p",
        node.resp_port,
        *args,
        script=script,
    )


def cli_rounds(node):
    for number in range(1, sys.maxsize):
        output = run_redis(
            "redis-cli",
            node,
            "-c",
            "--no-auth-warning",
            script="".join("incr cli:%d\n" % key for key in range(KEYS)),
        )
        replies = [line for line in output.splitlines() if not line.startswith("-> Redirected")]
        assert replies == [str(number)] * KEYS, output
        yield


def benchmark_rounds(node):
    while True:
        output = run_redis(
            "redis-benchmark",
            node,
            "--cluster",
            "-q",
            "-t",
            "set,get,incr,mset",
            "-n",
            300,
            "-c",
            4,
            "-r",
            1000,
        )
        assert output.count("requests per second") == 4, output  # a line for each test of -t
        yield


def program_rounds(site, *command):
    """The program does a round for each line of its input, and prints "ok"."""
    with subprocess.Popen(
        [*site.client_launcher, *map(str, command)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as program:
        while True:
            print(file=program.stdin, flush=True)
            assert program.stdout.readline() == "ok\n", command
            yield


class Client(threading.Thread):
    def __init__(self, name, rounds):
        super().__init__(name=name, daemon=True)
        self.rounds, self.done, self.stops = rounds, 0, False
        self.start()

    def run(self):
        while not self.stops:
            next(self.rounds)
            self.done += 1
        self.rounds.close()


def let_each_finish_a_round(clients, when):
    """Waits for two more rounds of each, because the first may have begun earlier."""
    before = [client.done for client in clients]
    until(
        lambda: all(
            client.done > done + 1 or not client.is_alive() for client, done in zip(clients, before)
        ),
        "a round " + when,
    )
    failed = [client.name for client in clients if not client.is_alive()]
    assert not failed, "failed %s: %s" % (when, ", ".join(failed))


def main(site):
    a, b = start_groups([site.group(name, 2, **LONG_TIMEOUTS) for name in "ab"])
    varve(a, "cluster", "shard", a.url, b.url)
    node, port = a.nodes[0], a.nodes[0].resp_port
    varve(
        a,
        "import",
        given="".join(  # so that a move lasts
            '{"key":"%d","value":"%s"}\n' % (key, "x" * 1000) for key in range(40000)
        )
        + '{"count":40000}\n',
    )
    clients = [
        Client("redis-cli", cli_rounds(node)),
        Client("redis-benchmark", benchmark_rounds(node)),
        Client(
            "redis-py",
            program_rounds(
                site,
                os.environ.get("PYTHON", "/usr/bin/python3"),
                "-I",
                HERE + "/moves_client.py",
                port,
                KEYS,
            ),
        ),
        *(
            Client(name, program_rounds(site, "node", HERE + "/moves_client.js", port, KEYS, name))
            for name in ("ioredis", "node-redis")
        ),
    ]
    let_each_finish_a_round(clients, "before the moves")
    for slots, group in MOVES:
        before, began = [client.done for client in clients], time.monotonic()
        varve(a, "cluster", "move", slots, "--to", group)
        print(
            "%s moved to %s in %.1f s; rounds that ended meanwhile: %s"
            % (
                slots,
                group,
                time.monotonic() - began,
                ", ".join(
                    "%s %d" % (client.name, client.done - done)
                    for client, done in zip(clients, before)
                ),
            )
        )
        let_each_finish_a_round(clients, "during or after the move of " + slots)
    figures = [node.request("GET", "/stats").json()["cluster"] for node in a.nodes + b.nodes]
    print(
        "redirected: %d, held: %d"
        % tuple(sum(node[name] for node in figures) for name in ("redirects", "holds"))
    )
    for client in clients:
        client.stops = True
    for client in clients:
        client.join()


if __name__ == "__main__":
    SITE = Site()
    try:
        main(SITE)
    finally:
        SITE.close()
