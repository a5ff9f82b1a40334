"""Daemons in the states that documented responses need: with tokens, without free connections,
with damage, on a full disk."""

import glob
import os
import random
import signal
import subprocess
import time

from harness import RAW, WAIT_TIMEOUT_S, Daemon
from tokens import TOKENS, bearer_token, token_lines, write_private

# The keys in the examples of the document.
KEYS = ("example/1", "example/2")

READER_TOKEN, OPERATOR_TOKEN = "reader-0123456789abcdef", "operator-0123456789abcdef"
READER, OPERATOR = bearer_token(READER_TOKEN), bearer_token(OPERATOR_TOKEN)

FULL_BYTES = 12 << 20  # the size of the file system that gets full
FILL_SIZES = (20000, 2000, 200, 20, 0)  # ever smaller values fill its last gaps


def give_backup_dir(daemon):
    """Must be called before the daemon starts."""
    daemon.backup_dir = os.path.join(daemon.dir, "backups")
    os.mkdir(daemon.backup_dir)
    daemon.args += ["--backup-dir", daemon.backup_dir]
    return daemon


def ordinary():
    return give_backup_dir(Daemon()).start()


def without_console():
    return Daemon(["--console=false"]).start()


def give_tokens(daemon):
    """Gives it the tokens READER and OPERATOR. OPERATOR has no read access."""
    path = os.path.join(daemon.dir, "tokens")
    write_private(
        path, token_lines({"reader": ("read", READER_TOKEN), "operator": ("admin", OPERATOR_TOKEN)})
    )
    daemon.args += ["--token-file", path]
    return daemon


def guarded():
    """A daemon that demands a token, and has no folder for backups."""
    return give_tokens(Daemon()).start()


def secured(token_name):
    """A daemon with TLS, which accepts only this one of the TOKENS."""
    daemon = Daemon()
    daemon.use_tls()
    path = os.path.join(daemon.dir, "tokens")
    write_private(path, token_lines({token_name: TOKENS[token_name]}))
    daemon.args += ["--token-file", path]
    return daemon.start()


def draining():
    """A daemon that has got SIGTERM, and will still serve for ten minutes."""
    daemon = Daemon(env={"VARVE_DRAIN_DELAY": "10m"}).start()
    daemon.signal(signal.SIGTERM)
    daemon.until(lambda: not daemon.responds_ok("/health"))
    return daemon


class Crowded(Daemon):
    """A daemon that accepts one connection, which READER uses."""

    def __init__(self):
        super().__init__(env={"VARVE_MAX_CONNECTIONS": "1", "VARVE_IDLE_TIMEOUT": "60m"})
        give_tokens(self).start()
        self.held = self.connect()
        assert self.held.request("GET", "/token", None, READER).status == 200

    def remove(self):
        self.held.close()
        super().remove()


UNCOMPRESSED = {"VARVE_COMPRESSION": "none", "VARVE_COMPRESSION_BOTTOM": "none"}


def damaged():
    """A daemon with two tables, in which the blocks of the KEYS are damaged."""
    daemon = give_backup_dir(Daemon(env=dict(UNCOMPRESSED))).start()
    for table in range(2):
        for key in KEYS:
            daemon.request("PUT", "/kv/" + key, b"v" * 3000, RAW)
        # Without live data of its own, the older table would be dropped as garbage.
        daemon.request("PUT", "/kv/~%d" % table, b"v" * 30000 * len(KEYS), RAW)
        daemon.request("POST", "/admin/flush?wait=true")
    daemon.stop()
    tables = glob.glob(os.path.join(daemon.data_dir, "*.sst"))
    for table in tables:
        with open(table, "r+b") as file:
            file.seek(200)  # within the first value
            file.write(b"\xff" * 16)
    if len(tables) < 2:
        raise AssertionError("expected two tables to damage, found %r" % tables)
    return daemon.start()


class Full(Daemon):
    """A daemon whose file system is full."""

    DOCUMENT = "document"  # a key with a JSON value

    def __init__(self):
        super().__init__(env={"VARVE_MEMTABLE_BYTES": "1MiB", **UNCOMPRESSED})
        os.mkdir(self.data_dir)
        give_backup_dir(self)
        self.mounted = False

    def start(self, wait=True):
        subprocess.run(
            ["mount", "-t", "tmpfs", "-o", "size=%d" % FULL_BYTES, "tmpfs", self.data_dir],
            check=True,
        )
        self.mounted = True
        super().start(wait)
        self.request("PUT", "/kv/" + self.DOCUMENT, b"{}", RAW)
        self.fill_up()
        return self

    def fill_up(self):
        for size in FILL_SIZES:
            self.fill(random.randbytes(size))

    def ask_when_full(self, ask):
        """Returns the response to `ask`. Repeats the request if a compaction has just freed
        space."""
        deadline = time.monotonic() + WAIT_TIMEOUT_S
        while True:
            response = ask()
            if response.status == 507 or time.monotonic() > deadline:
                return response
            self.fill_up()

    def fill(self, value):
        """Uses a new key each time, because overwriting a key frees space."""
        for _ in range(2 * FULL_BYTES // (len(value) + 100)):
            if self.request("PUT", "/kv/" + random.randbytes(50).hex(), value, RAW).status == 507:
                return
        raise AssertionError("values of %d bytes never fill the disk" % len(value))

    def remove(self):
        self.kill()
        if self.mounted:
            subprocess.run(["umount", self.data_dir], check=True)
        self.mounted = False
        super().remove()


def full():
    """Returns None if the user has no permission to mount a file system."""
    daemon = Full()
    try:
        return daemon.start()
    except (OSError, subprocess.CalledProcessError):
        daemon.remove()
        return None
