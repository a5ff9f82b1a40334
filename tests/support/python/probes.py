"""Reads figures of a running daemon, and makes a client's connection misbehave."""

import pathlib
import re
import socket
import struct

from harness import require


def server_stats(daemon, headers=()):
    """The member `server` of GET /stats. The connection that asks counts in it."""
    return daemon.request("GET", "/stats", None, headers).json()["server"]


def metrics_text(daemon, headers=()):
    """The body of GET /metrics."""
    return daemon.request("GET", "/metrics", None, headers).body.decode()


def metric(daemon, series, headers=()):
    """The value of a series in /metrics, such as 'name{label="text"}'. None if it is absent."""
    found = re.search(r"(?m)^%s (\S+)$" % re.escape(series), metrics_text(daemon, headers))
    return float(found[1]) if found else None


def memory_mib(daemon, field):
    """A field of /proc/PID/status. VmHWM is the peak of resident memory, and RssAnon is what is
    resident now without mapped files. Skips the test if the kernel lacks that field."""
    require(
        field + ":" in pathlib.Path("/proc/self/status").read_text(),
        "/proc/PID/status has no " + field,
    )
    status = pathlib.Path("/proc/%d/status" % daemon.process.pid).read_text()
    return int(re.search(field + r":\s*(\d+) kB", status)[1]) // 1024


def count_unlogged(daemon, what):
    """Adds up the numbers in the log's lines "N more `what`", which stand for omitted lines."""
    return sum(map(int, re.findall(r"(\d+) more " + re.escape(what), daemon.log())))


def reset_on_close(conn):
    """Closing the connection will send a TCP reset, which the server notices at once."""
    conn.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


def limit_receive_buffer(conn, size):
    """Keeps the kernel from buffering much of a response that the client does not read."""
    conn.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, size)
