#!/usr/bin/python3
"""Freezes what a release promises, for the tests of all later builds.

Usage: freeze.py BUILD_DIRECTORY

Replaces data/interface, and writes data/release-VERSION unless that exists. The programs and the
libraries must be built, and etcd must be in PATH.
"""

import contextlib
import gzip
import http.client
import json
import os
import pathlib
import random
import shutil
import sys
import tempfile
import threading
import time

sys.dont_write_bytecode = True
sys.path.append(str(pathlib.Path(__file__).resolve().parents[1] / "support/python"))

import test_interface
from buckets import BackupProcess, format_utc, url_of
from cluster import LONG_TIMEOUTS, Site, addresses_of, start_groups, varve
from harness import Daemon, b64, until, url64
from test_released import DATA, export, guarded_daemon, key_options, run_program
from tokens import bearer_token, digest

EXPIRES_AT = 4260211200  # in the year 2105
SMALL_KEYS = 2100  # with 32 bits each in the filter, their table has a partition map


def ask(daemon, method, target, body=None, headers=(), status=200):
    """Sends a request, whose response must have this status."""
    response = daemon.request(method, target, body, headers)
    assert response.status == status, response
    return response


def commit(daemon, *ops, status=200):
    return ask(daemon, "POST", "/kv/batch", {"ops": ops}, status=status).json().get("revision")


def put(key, value, **more):
    """All keys have the same tag, so that a sharded store takes them in one batch."""
    return {"op": "put", "key": "{t}" + key, "value": b64(value), **more}


def write_all_kinds(daemon, prefix):
    """Makes each kind of commit, and returns the last revision."""
    tagged = "{t}" + prefix
    first = commit(daemon, *(put(f"{prefix}{number:02}", b"%d" % number) for number in range(20)))
    commit(
        daemon,
        put(prefix + "empty", b""),
        put(prefix + "large", b"compressible " * 2000),
        {"op": "put", "key64": url64(tagged.encode() + b"\0\xff"), "value": b64(b"\xff\0")},
    )
    imported = {
        "key": tagged + "expires",
        "value": b64(b"late"),
        "expires_at": EXPIRES_AT,
        "modified_at_ms": 1000,
    }
    ask(
        daemon,
        "POST",
        "/kv/batch",
        json.dumps(imported) + "\n",
        [("Content-Type", "application/x-ndjson")],
    )
    commit(daemon, put(prefix + "expired", b"soon", ttl_ms=1))

    commit(
        daemon,
        {"op": "check", "key": tagged + "01", "revision": first},
        put(prefix + "01", b"checked"),
    )
    commit(
        daemon,
        {"op": "check", "key": tagged + "01", "revision": first},
        put(prefix + "01", b"refused"),
        status=412,
    )
    commit(daemon, {"op": "add", "key": tagged + "02", "by": -40})
    commit(daemon, put(prefix + "04", b"marker"), {"op": "add", "key": tagged + "02", "by": 3})

    commit(daemon, {"op": "delete", "key": tagged + "03"})
    revision = commit(daemon, {"op": "delete_range", "start": tagged + "05", "end": tagged + "15"})
    until(lambda: daemon.request("GET", f"/raw/%7Bt%7D{prefix}expired").status == 404)
    return revision


def copy_store(source, target):
    """git keeps no empty folder."""
    shutil.copytree(source, target)
    for path in target.iterdir():
        if path.is_dir() and not any(path.iterdir()):
            path.rmdir()


def freeze_server(folder, stack):
    """Writes the store of a varved that was killed, its backup and its bucket. Returns what they
    contain."""
    work = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
    (work / "backups").mkdir()
    daemon = Daemon(["--backup-dir", str(work / "backups"), "--bloom-bits-per-key=32"]).start()
    stack.callback(daemon.remove)

    def is_in_bucket(revision):
        return any(
            path.name.split("-")[1] == f"{revision:016}" for path in work.glob("bucket/*/changes/*")
        )

    # The base has a table in the last level, and commits in the WAL.
    commit(daemon, *(put(f"small/{number:04}", b"") for number in range(SMALL_KEYS)))
    write_all_kinds(daemon, "compacted/")
    ask(daemon, "POST", "/admin/compact?wait=true")
    write_all_kinds(daemon, "base/")
    sender = BackupProcess(url_of(daemon), work / "bucket", (), {}).start()
    stack.callback(sender.remove)
    sender.until(lambda: list(work.glob("bucket/*/base/*")))

    # The sender follows the store, so the flush keeps a segment for the change feed.
    write_all_kinds(daemon, "flushed/")
    ask(daemon, "POST", "/admin/flush?wait=true")
    ask(daemon, "POST", "/admin/backup", {"name": "golden"})
    expected = {"at_time": export(daemon), "time": format_utc(time.time_ns() // 1000000)}
    time.sleep(0.01)  # the next commit is after that time

    # These commits are only in the WAL.
    revision = write_all_kinds(daemon, "last/")
    expected["last"] = export(daemon)
    sender.until(lambda: is_in_bucket(revision))
    sender.stop()
    daemon.kill()

    copy_store(daemon.data_dir, folder / "store")
    copy_store(work / "backups/golden", folder / "backup")
    copy_store(work / "bucket", folder / "bucket")
    return expected


def freeze_secured(folder, stack):
    """Writes a list of managed tokens, and an encrypted bucket with a base and changes."""
    daemon = guarded_daemon()
    stack.callback(daemon.remove)
    daemon.args += ["--backup-dir", daemon.dir]
    daemon.start()
    ask(
        daemon,
        "POST",
        "/admin/token-list",
        "app write %s prefix=app/\n" % digest("app"),
        bearer_token("admin"),
    )
    shutil.copytree(daemon.data_dir + "-tokens", folder / "tokens")

    bucket = pathlib.Path(daemon.dir, "bucket")
    sender = BackupProcess(
        url_of(daemon), bucket, key_options(daemon.dir), {"VARVE_CLIENT_TOKEN": "admin"}
    ).start()
    stack.callback(sender.remove)
    sender.until(lambda: list(bucket.glob("*/base/*")))
    ask(daemon, "PUT", "/raw/key", b"secret", bearer_token("admin"))
    sender.until(lambda: list(bucket.glob(f"*/changes/*-{1:016}-*")))
    sender.stop()
    copy_store(bucket, folder / "encrypted")


class Recorder(threading.Thread):
    """Records all writes to an etcd, which forgets them when a node trims the log."""

    def __init__(self, etcd):
        super().__init__(daemon=True)
        self.writes = {}  # by revision, in the form of a transaction's requests
        connection = http.client.HTTPSConnection(
            etcd.url.removeprefix("https://"), context=etcd.tls
        )
        connection.request(
            "POST",
            "/v3/watch",
            json.dumps({"create_request": {"key": b64(b"varve/"), "range_end": b64(b"varve0")}}),
        )
        self.response = connection.getresponse()
        self.response.readline()  # the watch is created
        self.start()

    def run(self):
        with contextlib.suppress(OSError, http.client.HTTPException):  # etcd is killed in the end
            for line in self.response:
                writes = {}
                for event in json.loads(line).get("result", {}).get("events", []):
                    pair = event["kv"]
                    write = {"request_put": {"key": pair["key"], "value": pair.get("value", "")}}
                    if event.get("type") == "DELETE":
                        write = {"request_delete_range": {"key": pair["key"]}}
                    writes.setdefault(int(pair["mod_revision"]), []).append(write)
                self.writes |= writes


def freeze_cluster(folder, stack):
    """Writes an early store of a node, and all that its etcd has seen until later. Returns what the
    node has in the end."""
    # The etcd is separate, because the recorder must watch it from before the node's first write.
    site = stack.enter_context(contextlib.closing(Site()))
    etcd = site.new_etcd().start()
    until(etcd.serves, etcd.log_tail)
    recorder = Recorder(etcd)
    (node,) = site.group("test", 1, [etcd], node_name="a", **LONG_TIMEOUTS).start().nodes

    def set_map(condition):
        slots = {"slots": [[0, 16383, "test"]], "groups": {"test": addresses_of(node)}}
        return ask(node, "PUT", "/admin/cluster/slots", slots, [condition]).header("ETag")

    write_all_kinds(node, "stored/")
    tag = set_map(("If-None-Match", "*"))
    node.stop()
    copy_store(node.data_dir, folder / "node")

    node.start()
    write_all_kinds(node, "logged/")
    set_map(("If-Match", tag))
    # With a separate etcd, an entry of the log has at most 64 KiB, so this takes two.
    commit(node, put("in-parts", random.Random(1).randbytes(70 << 10)))
    expected = {"cluster": export(node, "?group=test")}
    export(node, "?group=test")  # its barrier writes a record from after the last commit
    node.stop()

    record = etcd.request("kv/range", key=b64(b"varve/nodes/a"))
    expected["record"] = record["kvs"][0]["value"]
    revisions = range(2, int(record["header"]["revision"]) + 1)  # a new etcd is at revision 1
    until(lambda: revisions[-1] in recorder.writes)
    write_packed(folder / "log.json.gz", [recorder.writes[revision] for revision in revisions])
    return expected


def freeze_sharded(folder, stack):
    """Writes the bucket of two groups, whose changes have a move of slots. Returns its content."""
    work = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
    site = stack.enter_context(contextlib.closing(Site()))
    groups = [site.group(name, 1, backup_dir=work, **LONG_TIMEOUTS) for name in ("east", "west")]
    east, west = (group.nodes[0] for group in start_groups(groups))
    bucket = work / "bucket"

    def write_all(prefix):
        for number in range(20):  # enough for each group to get some
            ask(east, "PUT", f"/raw/{prefix}{number}", b"%d" % number)

    def is_in_bucket(node):
        view = ask(node, "GET", "/cluster").json()
        return list(bucket.glob(f"{view['history']}/changes/*-{view['revision']:016}-*"))

    write_all("base/")
    varve(east, "cluster", "shard", east.url, west.url)
    sender = BackupProcess(east.url, bucket, (), {}, site.client_launcher).start()
    stack.callback(sender.remove)
    sender.until(lambda: len(list(bucket.glob("*/base/*"))) == len(groups))

    varve(east, "cluster", "rebalance")
    write_all("moved/")
    sender.until(lambda: is_in_bucket(east) and is_in_bucket(west))
    sender.stop()
    copy_store(bucket, folder / "sharded")
    return {"sharded": export(east)}


def write_packed(path, document):
    path.write_bytes(gzip.compress(json.dumps(document).encode()))


def freeze_data(target):
    with contextlib.ExitStack() as stack:
        folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        expected = freeze_server(folder, stack) | freeze_cluster(folder, stack)
        expected |= freeze_sharded(folder, stack)
        freeze_secured(folder, stack)
        write_packed(folder / "expected.json.gz", expected)
        shutil.copytree(folder, target)


def main(arguments):
    if len(arguments) != 1 or arguments[0].startswith("-"):
        sys.exit(__doc__)
    programs = pathlib.Path(arguments[0]).resolve() / "src/programs"
    os.environ |= {"VARVED": str(programs / "varved"), "VARVE": str(programs / "varve")}

    test_interface.freeze()
    print(f"wrote {test_interface.FROZEN}")

    target = DATA / ("release-" + run_program("varved", "--version").split()[1])
    if target.exists():
        print(f"kept {target}; if that version is not published yet, delete it and run this again")
    else:
        freeze_data(target)
        print(f"wrote {target}")


if __name__ == "__main__":
    main(sys.argv[1:])
