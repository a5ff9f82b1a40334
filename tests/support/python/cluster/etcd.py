"""Members of etcd. The program comes from PATH; tests are skipped if there is none."""

import contextlib
import functools
import glob
import os
import pathlib
import re
import resource
import shutil
import signal
import socket
import ssl
import subprocess
import urllib.parse

from harness import (
    LOG_TAIL_BYTES,
    b64,
    free_port,
    pause,
    polling_connection,
    require_program,
    until,
)
from http_client import ANSWER_TIMEOUT_S, Connection, ProtocolError

DISK_BYTES = 1 << 30
DAMAGES = ("wal", "database", "no_wal")  # for Child.damage
QUIET_DAMAGES = ("record", "version", "origin", "skipped_entries")  # for Child.damage_undetectably
CLIENT_PORT_OFFSET, PEER_PORT_OFFSET = 100, 200  # from varved's port; see enum host_port


class Member:
    """What a test can ask of any member."""

    url = None  # for its clients
    tls = None  # the ssl.SSLContext of its clients

    def request(self, path, timeout=ANSWER_TIMEOUT_S, **request):
        """The response of etcd's JSON gateway."""
        address = urllib.parse.urlsplit(self.url)
        connect = functools.partial(Connection, address.port, self.tls, address.hostname, timeout)
        with polling_connection(self, connect) as conn:
            conn.socket.settimeout(timeout)  # an earlier request may have had another
            return conn.request("POST", "/v3/" + path, request).json()

    def try_request(self, path, **request):
        """Like request, but {} if there is no response within two seconds."""
        try:
            return self.request(path, 2, **request)
        except (OSError, ValueError, ProtocolError):
            return {}

    def serves(self):
        return "header" in self.try_request("kv/range", key="AA==")

    def is_leader(self):
        status = self.try_request("maintenance/status")
        return "leader" in status and status["leader"] == status["header"]["member_id"]

    def transfer_leadership(self, successor):
        """This member must be the leader. Returns when `successor` has been elected."""
        member_id = successor.request("maintenance/status")["header"]["member_id"]
        self.request("maintenance/transfer-leadership", targetID=member_id)
        until(successor.is_leader, "the successor leads")

    def read(self, revision=0):
        """The response to a read as of this revision, by default the newest."""
        return self.request("kv/range", key="AA==", revision=revision)

    def revisions(self, folder):
        """The revisions of the keys under varve/FOLDER. `folder` ends with a slash."""
        start = b"varve/" + folder.encode()
        found = self.request(
            "kv/range", key=b64(start), range_end=b64(start[:-1] + b"0"), keys_only=True
        )
        return [int(pair["mod_revision"]) for pair in found.get("kvs", [])]

    def forge_node(self, name, version, is_ready=False, cache=""):
        """Lists a node that has the running hash 0 at this version; see record.proto."""
        # The message Node, encoded by hand: format (field 1), url (4) and version (6).
        url, varint = b"http://127.0.0.1:1", bytes([version & 127 | 128, version >> 7])
        record = b"\x08\x01\x22%c%s\x30%s" % (len(url), url, varint)
        if is_ready:
            record += b"\x28\x03"  # state (5) is CLUSTER_READY
        if cache:
            record += b"\xa2\x01%c%s" % (len(cache), cache.encode())  # cache (20)
        self.request("kv/put", key=b64(b"varve/nodes/" + name.encode()), value=b64(record))


class Child(Member):
    """The member that a node runs. It ends with the node, and the node restarts it if it exits."""

    def __init__(self, machine):
        self.machine = machine
        self.url = "https://%s:%d" % (machine.address, machine.node.port + CLIENT_PORT_OFFSET)
        self.peer_address = (machine.address, machine.node.port + PEER_PORT_OFFSET)
        self.disk = machine.site.disk(machine.name + "-etcd", DISK_BYTES)
        self.data_dir = machine.node.data_dir + "-etcd/data"
        os.symlink(self.disk.path, machine.node.data_dir + "-etcd")
        machine.node.disk.sync()

    def find(self):
        """Returns the number and the environment of its process, or None."""
        for path in glob.glob("/proc/[0-9]*"):
            with contextlib.suppress(OSError):
                # The name comes first, because reading an environment waits for a busy process.
                if not pathlib.Path(path, "comm").read_bytes().startswith(b"etcd"):
                    continue
                text = pathlib.Path(path, "environ").read_text(errors="replace")
                if "\0ETCD_DATA_DIR=%s\0" % self.data_dir in text:
                    return int(path.split("/")[2]), dict(
                        pair.split("=", 1) for pair in text.split("\0") if pair
                    )
        return None

    @property
    def pid(self):
        return until(self.find, "%s's etcd runs" % self.machine.name)[0]

    def signal(self, number):
        """Does nothing if there is no process. SIGSTOP returns when all threads have stopped."""
        if found := self.find():
            with contextlib.suppress(ProcessLookupError):
                os.kill(found[0], number)
            if number == signal.SIGSTOP:
                until(lambda: not is_running(found[0]), "etcd stops")

    def kill(self):
        self.signal(signal.SIGKILL)

    def wait_for_exit(self):
        until(lambda: not self.find(), "%s's etcd ends with its varved" % self.machine.name)

    def damage(self, how="wal"):
        """Ruins the data of a stopped or paused member in one of DAMAGES."""
        pattern = "/member/snap/db" if how == "database" else "/member/wal/*.wal"
        for path in glob.glob(self.data_dir + pattern):
            if how == "no_wal":
                os.remove(path)
                continue
            with open(path, "r+b") as file:
                # The first bytes of a WAL are a length. The database has two copies of its head.
                file.seek(8)
                file.write(b"x" * (256 if how == "wal" else 256 << 10))
        self.disk.sync()

    def damage_undetectably(self, how):
        """Changes a few bytes in the member's database, in one of QUIET_DAMAGES. etcd runs with
        it, and notices nothing. Returns False if the file has no such data yet."""
        path = pathlib.Path(self.data_dir, "member/snap/db")
        data = path.read_bytes()

        # A stored key is followed by its first revision, its last one, its version and its value.
        def find(key):
            number = rb"([\x80-\xff]*[\x00-\x7f])"
            return list(re.finditer(b"%s\x10%s\x18%s\x20%s[*]" % (key, *[number] * 3), data))

        if how == "record":  # it refuses the next entry of each node
            places = [found.start(2) for found in find(b"varve/nodes/[a-z0-9-]+")]
        elif how == "version":  # it miscounts the log's entries
            places = [found.start(3) for found in find(b"varve/log")]
        elif how == "origin":  # this changes the last byte of the value
            places = [found.end() + data[found.end()] for found in find(b"varve/origin")]
        else:  # it believes that it has applied 2^24 more entries of Raft, and so applies none
            places = [found.end() + 4 for found in re.finditer(b"consistent_index", data)]

        with open(path, "r+b") as file:
            for place in places:
                os.pwrite(file.fileno(), bytes([data[place] ^ 1]), place)
        self.disk.sync()
        return bool(places)

    def peer_port_hangs(self):
        """Whether its peer port lets a handshake time out."""
        context = ssl._create_unverified_context()
        try:
            with socket.create_connection(self.peer_address, 1) as conn:
                context.wrap_socket(conn).close()
        except OSError as error:
            return isinstance(error, TimeoutError)
        return False

    def hang_peer_port(self):
        """etcd's peer port stops accepting once it has run out of file descriptors."""

        def hangs_without_descriptors():
            pid = self.pid
            try:
                limits = resource.prlimit(pid, resource.RLIMIT_NOFILE)
                resource.prlimit(pid, resource.RLIMIT_NOFILE, (1, limits[1]))
                hangs = self.peer_port_hangs()
                resource.prlimit(pid, resource.RLIMIT_NOFILE, limits)
            except ProcessLookupError:
                # Every 30 s etcd lists its WAL files, and exits if it cannot. Try its successor.
                return False
            return hangs

        until(hangs_without_descriptors, "the peer port is deaf")

    def receives_snapshot(self):
        return bool(glob.glob(self.data_dir + "/member/snap/tmp*"))

    def old_data(self):
        """The folders that have been put aside."""
        return sorted(glob.glob(self.data_dir + ".old-*"))

    def delete_data(self):
        for path in (self.data_dir, *self.old_data()):
            shutil.rmtree(path, ignore_errors=True)
        with contextlib.suppress(FileNotFoundError):
            os.remove(self.disk.path + "/members.json")
        self.disk.sync()

    def request(self, path, timeout=ANSWER_TIMEOUT_S, **request):
        """The test borrows the child's own certificate."""
        if self.tls is None:
            pid, env = self.find() or (0, {})
            ca, certificate, key = (
                env.get("ETCD_%s_FILE" % name, "/").replace("self", str(pid))
                for name in ("TRUSTED_CA", "CERT", "KEY")
            )
            tls = ssl.create_default_context(cafile=ca)
            tls.load_cert_chain(certificate, key)
            self.tls = tls
        return super().request(path, timeout, **request)


def is_running(pid):
    """Whether a thread of the process has neither stopped nor exited."""
    for path in glob.glob("/proc/%d/task/*/stat" % pid):
        with contextlib.suppress(OSError):  # the thread has exited
            if pathlib.Path(path).read_text().rpartition(") ")[2][0] in "RSD":
                return True
    return False


class EtcdProcess(Member):
    """A member that the test runs. Unless `launch` is told of others, it is a cluster by itself."""

    def __init__(self, name, url, peer_url, data_dir, log_path):
        self.name, self.url, self.peer_url = name, url, peer_url
        self.data_dir, self.log_path = data_dir, log_path
        self.process = None

    def launch(self, *flags, members=(), env=None):
        """Does not wait until it serves. No variable of the caller's environment configures it."""
        cluster = ",".join("%s=%s" % (one.name, one.peer_url) for one in members or [self])
        with open(self.log_path, "ab") as log:
            self.process = subprocess.Popen(
                [
                    require_program("etcd"),
                    "--name",
                    self.name,
                    "--data-dir",
                    self.data_dir,
                    "--listen-client-urls",
                    self.url,
                    "--advertise-client-urls",
                    self.url,
                    "--listen-peer-urls",
                    self.peer_url,
                    "--initial-advertise-peer-urls",
                    self.peer_url,
                    "--initial-cluster",
                    cluster,
                    *flags,
                ],
                env={"PATH": os.environ["PATH"], **(env or {})},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()

    def signal(self, number):
        if number == signal.SIGSTOP:
            pause(self.process)
        else:
            self.process.send_signal(number)

    def log_tail(self):
        with open(self.log_path, encoding="utf-8", errors="replace") as file:
            return "--- end of the log of etcd\n%s\n---" % file.read()[-LOG_TAIL_BYTES // 4 :]


class SeparateEtcd(EtcdProcess):
    """A member on loopback, as an operator runs it for `etcd_endpoints`. It speaks TLS. It and its
    clients use the same certificate."""

    def __init__(self, path, certificate, key):
        super().__init__(
            os.path.basename(path),
            "https://127.0.0.1:%d" % free_port(),
            "http://127.0.0.1:%d" % free_port(),
            path,
            path + ".log",
        )
        self.tls = ssl.create_default_context(cafile=certificate)
        self.tls.load_cert_chain(certificate, key)
        self.certificate, self.key = certificate, key

    def start(self, *flags, members=(), checks_clients=True):
        """Does not wait until it serves. `members` are all of its cluster, if it is not alone."""
        if checks_clients:
            flags += ("--client-cert-auth", "--trusted-ca-file", self.certificate)

        # By default etcd keeps 100,000 entries in memory, however large they are.
        self.launch(
            "--cert-file",
            self.certificate,
            "--key-file",
            self.key,
            "--pre-vote",
            "--snapshot-count=1000",
            *flags,
            members=members,
            env={"ETCD_EXPERIMENTAL_SNAPSHOT_CATCHUP_ENTRIES": "500"},
        )
        return self
