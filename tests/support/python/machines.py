"""Several machines on this one, each with a varved and perhaps a member of etcd.

    site = Site()
    group = site.group("shop", nodes=3, members=3, etcd_keep_bytes="1MiB").start()
    group.machines[0].node.request("GET", "/cluster")
    site.close()

With `members=CHILDREN` each varved runs its own etcd. Otherwise the test runs it.

Where the process may do so, each machine has a network namespace, and each program a file system
of its own. The process itself moves into a namespace that routes between the machines, so no packet
leaves them. Nothing of this has a name, and all of it ends with the process. Elsewhere the machines
share loopback and the temporary directory: no link can be cut, and a power cut only kills.

The environment variable FAULTS names the library of faults.c.
"""

import contextlib
import ctypes
import errno
import fcntl
import glob
import os
import secrets
import shutil
import signal
import ssl
import struct
import subprocess
import tempfile

from etcd import EtcdProcess, etcd_path
from harness import (ONE_PORT, WITH_ETCD, Daemon, ProtocolError, forget_ports, free_port, until,
                     varved_path)
from nemesis import ALWAYS, Switches
from resp import Resp

CLONE_NEWNS, CLONE_NEWNET = 0x20000, 0x40000000
FS_IOC_SHUTDOWN, SHUTDOWN_WITHOUT_FLUSH = 0x8004587d, 2
STORE_DISK_BYTES, ETCD_DISK_BYTES = 256 << 20, 1 << 30
ETCD_FLAGS = ["--pre-vote", "--heartbeat-interval=50", "--election-timeout=500",
              "--snapshot-count=1000", "--strict-reconfig-check=false"]
ETCD_ENV = {"GOMAXPROCS": "1"}
CHILDREN = "children"
LIBC = ctypes.CDLL(None, use_errno=True)


def call(*command, script=None):
    done = subprocess.run(command, input=script or "", capture_output=True, text=True, check=False,
                          env=os.environ | {"PATH": os.environ["PATH"] + ":/usr/sbin:/sbin"})
    if done.returncode != 0:
        raise OSError("%s: %s" % (" ".join(command), done.stderr.strip()))


def new_secret():
    return "varve-secret-" + secrets.token_hex(32)


def write_secret(path, *lines):
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w") as file:
        print(*lines, sep="\n", file=file)
    return path


class Host:
    """A network namespace with a link to the router. It lasts as long as a process that waits."""

    def __init__(self, number):
        self.address = "10.0.%d.2" % number
        self.holder = subprocess.Popen(["unshare", "--net", "sh", "-c", "echo; exec cat"],
                                       stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.holder.stdout.readline()
        self.launcher = ["nsenter", "--net=/proc/%d/ns/net" % self.holder.pid]
        try:
            call("ip", "-batch", "-", script=f"""
                link add name to{number} type veth peer name eth0 netns {self.holder.pid}
                address add 10.0.{number}.1/24 dev to{number}
                link set to{number} up""")
            call(*self.launcher, "ip", "-batch", "-", script=f"""
                link set lo up
                address add {self.address}/24 dev eth0
                link set eth0 up
                route add default via 10.0.{number}.1""")
        except OSError:
            self.close()
            raise

    def close(self):
        self.holder.communicate()


class Disk:
    """An ext4 file system in a file, or without `size` a plain directory."""

    def __init__(self, path, size=None):
        self.path, self.image = path, size and path + ".image"
        os.mkdir(path)
        if self.image:
            with open(self.image, "wb") as file:
                file.truncate(size)
            call("mkfs.ext4", "-q", "-m0", "-b4096", "-N4096", "-E", "lazy_journal_init",
                 self.image)
            self.mount()

    def mount(self):
        call("mount", "-o", "loop,noinit_itable,noauto_da_alloc", self.image, self.path)

    def lose_power(self):
        """Drops all that was not synced, also of the journal. Its programs must have ended."""
        if self.image:
            folder = os.open(self.path, os.O_RDONLY)
            fcntl.ioctl(folder, FS_IOC_SHUTDOWN, struct.pack("I", SHUTDOWN_WITHOUT_FLUSH))
            os.close(folder)
            until(self._unmount, "%s is unmounted" % self.path)
            self.mount()

    def _unmount(self):
        """A child that is just being started may still have a copy of a descriptor."""
        return LIBC.umount(self.path.encode()) == 0

    def fill(self):
        """Takes all space that is free now."""
        with open(self.path + "/filler", "ab") as file:
            try:
                os.posix_fallocate(file.fileno(), 0, os.path.getsize(self.image))
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise

    def leave_free(self, size):
        """Takes all space but `size` bytes."""
        space = os.statvfs(self.path)
        with open(self.path + "/filler", "ab") as file:
            os.posix_fallocate(file.fileno(), 0, space.f_bavail * space.f_frsize - size)

    def free(self):
        with contextlib.suppress(FileNotFoundError):
            os.remove(self.path + "/filler")
            self.sync()

    def sync(self):
        """What the test itself has changed must survive the next power cut."""
        if self.image:
            call("sync", "--file-system", self.path)


class Member(EtcdProcess):
    """A member of etcd."""

    def __init__(self, machine):
        self.machine = machine
        self.disk = machine.site.disk(machine.name + "-etcd", ETCD_DISK_BYTES)
        super().__init__(machine.name, machine.free_url(), machine.free_url(),
                         self.disk.path + "/data",
                         "%s/%s-etcd.log" % (machine.site.dir, machine.name))
        self.joins = False  # it replaces a member
        self.flags = []  # override the others

    def start(self):
        self.machine.site.expect_open()
        self.launch(*ETCD_FLAGS, "--initial-cluster-state", "existing" if self.joins else "new",
                    *self.flags,
                    members=[one.member for one in self.machine.group.machines if one.member],
                    launcher=self.machine.launcher, env=ETCD_ENV)

    def join(self):
        """Starts empty, as a member that has been added. True once that has worked. It ends
        if it cannot reach the others at once."""
        if self.process.poll() is not None:
            shutil.rmtree(self.data_dir, ignore_errors=True)
            self.joins = True
            self.start()
        return self.serves()

    def is_leader(self):
        status = self.ask("maintenance/status")
        return "leader" in status and status["leader"] == status["header"]["member_id"]


class Child(Member):
    """The member that a machine's varved runs. The test finds its process by its environment."""

    def __init__(self, machine):
        super().__init__(machine)
        self.url = "https://%s:%d" % (machine.address, machine.node.port + 100)
        self.data_dir = machine.node.data_dir + "-etcd/data"
        os.symlink(self.disk.path, machine.node.data_dir + "-etcd")
        machine.node.disk.sync()

    def find(self):
        """Returns the number and the environment of its process, or None."""
        for path in glob.glob("/proc/[0-9]*/environ"):
            with contextlib.suppress(OSError), open(path, "rb") as file:
                text = file.read().decode(errors="replace")
                if "\0ETCD_DATA_DIR=%s\0" % self.data_dir in text:
                    return int(path.split("/")[2]), dict(
                        pair.split("=", 1) for pair in text.split("\0") if pair)
        return None

    def signal(self, number):
        if found := self.find():
            with contextlib.suppress(ProcessLookupError):
                os.kill(found[0], number)

    def start(self):
        """varved does that."""

    def kill(self):
        self.signal(signal.SIGKILL)

    def wait_end(self):
        until(lambda: not self.find(), "%s's etcd ends with its varved" % self.machine.name)

    def empty(self):
        for name in ("data", "data.old"):
            shutil.rmtree("%s/%s" % (self.disk.path, name), ignore_errors=True)
        with contextlib.suppress(FileNotFoundError):
            os.remove(self.disk.path + "/members.json")
        self.disk.sync()

    def request(self, path, timeout=None, **request):
        """The test borrows the child's own certificate."""
        if self.tls is None:
            pid, env = self.find() or (0, {})
            ca, certificate, key = (env.get("ETCD_%s_FILE" % name, "/").replace("self", str(pid))
                                    for name in ("TRUSTED_CA", "CERT", "KEY"))
            tls = ssl.create_default_context(cafile=ca)
            tls.load_cert_chain(certificate, key)
            self.tls = tls
        return super().request(path, timeout, **request)

    def log_tail(self):
        return "its etcd writes to the log of varved"


class Node(Daemon):
    """A machine's varved. `settings` may be changed between its starts."""

    def __init__(self, machine):
        super().__init__()
        self.site, self.host, self.launcher = machine.site, machine.address, machine.launcher
        self.url = machine.free_url(WITH_ETCD if machine.group.has_children else ONE_PORT)
        self.resp_url = machine.free_url()
        self.port, self.resp_port = (int(url.split(":")[2]) for url in (self.url, self.resp_url))
        self.disk = machine.site.disk(machine.name + "-varve", STORE_DISK_BYTES)
        self.data_dir = self.disk.path + "/data"
        self.log_path = "%s/%s-varve.log" % (machine.site.dir, machine.name)
        self.switches = Switches(self.dir)
        self.settings = {"node_name": machine.name, "peer_url": self.url, "insecure": "true",
                         "resp_listen": self.resp_url.removeprefix("http://")}
        self.starts = 0

    def start(self, wait=True, streams=True):
        self.site.expect_open()
        self.starts += 1
        self.env = {"VARVE_" + name.upper(): str(value) for name, value in self.settings.items()}
        self.env["http_proxy"] = "http://127.0.0.1:1"  # not for the way to other nodes
        self.env |= self.switches.env() if os.environ.get("FAULTS") else {}
        return super().start(wait, streams)

    def resp(self):
        return Resp(self.resp_port, host=self.host)

    def state(self):
        """None while it does not listen."""
        try:
            return self.request("GET", "/cluster").json().get("state")
        except (OSError, ProtocolError):
            return None

    def create_cluster(self):
        self.until(lambda: self.answers("/health/live") and
                   self.request("POST", "/admin/cluster/init").status == 200, "it is created")

    def empty(self):
        shutil.rmtree(self.data_dir, ignore_errors=True)
        self.disk.sync()

    def fill_disk(self):
        if self.disk.image:
            self.disk.fill()
        else:
            self.switches.set("disk_full", ALWAYS)

    def free_disk(self):
        self.disk.free()
        self.switches.set("disk_full", 0)


class Machine:
    def __init__(self, group, name, has_member):
        self.group, self.site, self.name = group, group.site, name
        host = self.site.host()
        self.address, self.launcher = (host.address, host.launcher) if host else ("127.0.0.1", [])
        self.node = Node(self)
        if group.has_children:
            self.member = Child(self)
        else:
            self.member = Member(self) if has_member else None
        self.programs = [program for program in (self.member, self.node) if program]

    def free_url(self, offsets=ONE_PORT):
        return "http://%s:%d" % (self.address, free_port(offsets))

    def start(self):
        if self.member:
            self.member.start()
        self.node.start(wait=False)


class Group:
    """A cluster. The first `members` of its machines run etcd, and the first node creates it."""

    def __init__(self, site, name, nodes, members, settings):
        self.site, self.name, self.settings = site, name, {"cluster": name, **settings}
        self.has_children = members == CHILDREN
        self.machines, self.nodes = [], []
        for i in range(nodes):
            self._add("%s%d" % (name, i), not self.has_children and i < members)

        if self.has_children:
            secret_path = "%s/%s.secret" % (site.dir, name)
            write_secret(secret_path, new_secret())
            self.settings = {"cluster_secret_file": secret_path, **self.settings, "cluster_join":
                             ",".join(node.url.removeprefix("http://") for node in self.nodes)}
        else:
            urls = [machine.member.url for machine in self.machines[:members]]
            for i, node in enumerate(self.nodes):
                nearest = i % members
                node.settings |= {"cluster_create": "true" if i == 0 else "false",
                                  "etcd_endpoints": ",".join(urls[nearest:] + urls[:nearest])}
        for node in self.nodes:
            node.settings |= self.settings

    def _add(self, name, has_member):
        self.machines.append(Machine(self, name, has_member))
        self.nodes.append(self.machines[-1].node)

    def add_machine(self, **settings):
        """For a group with children. It is not started."""
        self._add("%s%d" % (self.name, len(self.machines)), False)
        self.nodes[-1].settings |= self.settings | settings
        return self.machines[-1]

    def start(self):
        for machine in self.machines:
            machine.start()
        if self.has_children:
            self.nodes[0].create_cluster()
        for node in self.nodes:
            node.wait_ready()
        self.nodes[0].settings["cluster_create"] = "false"
        return self

    def log_tails(self):
        return "\n".join("%s: %s" % (machine.name, program.log_tail())
                         for machine in self.machines for program in machine.programs)


def cut_power(machines):
    """Ends these machines at once, and drops what they have not synced. They have children."""
    for machine in machines:
        machine.node.process.kill()
    for machine in machines:
        machine.node.process.wait()
        machine.member.wait_end()
        for program in machine.programs:
            program.disk.lose_power()


class Site:
    """Create and close it on the main thread, while no other one runs."""

    def __init__(self, isolates=True):
        varved_path()
        etcd_path()
        self.groups, self.hosts = [], []
        self.undo, self.is_closed = contextlib.ExitStack(), False
        self.dir = self.undo.enter_context(tempfile.TemporaryDirectory(prefix="varve-site-"))
        self.has_links = isolates and self._attempt(self._become_router)
        self.has_disks = isolates and self._attempt(self._prepare_disks)

    def _attempt(self, prepare):
        with contextlib.suppress(OSError), contextlib.ExitStack() as undo:
            prepare(undo)
            self.undo.push(undo.pop_all())
            return True
        return False

    def _become_router(self, undo):
        before = undo.enter_context(open("/proc/self/ns/net", "rb"))
        if LIBC.setns(before.fileno(), CLONE_NEWNET) != 0 or LIBC.unshare(CLONE_NEWNET) != 0:
            raise OSError("no network namespace")
        undo.callback(LIBC.setns, before.fileno(), CLONE_NEWNET)
        undo.callback(forget_ports)
        with open("/proc/sys/net/ipv4/ip_forward", "w", encoding="ascii") as file:
            file.write("1")
        call("ip", "-batch", "-", script="link set lo up\nrule add from 10.0.0.2 blackhole")
        Host(0).close()

    def _prepare_disks(self, undo):
        """The images are in memory, where a sync costs nothing."""
        if LIBC.unshare(CLONE_NEWNS) != 0:
            raise OSError("no mount namespace")
        call("mount", "--make-rslave", "/")
        call("mount", "-t", "tmpfs", "varve", self.dir)
        undo.callback(call, "umount", "--lazy", self.dir)
        trial = Disk(self.dir + "/trial", 16 << 20)
        trial.lose_power()
        call("umount", trial.path)

    def group(self, name, nodes=3, members=3, **settings):
        self.groups.append(Group(self, name, nodes, members, settings))
        return self.groups[-1]

    def host(self):
        if not self.has_links:
            return None
        self.hosts.append(Host(len(self.hosts) + 1))
        return self.hosts[-1]

    def disk(self, name, size):
        return Disk("%s/%s" % (self.dir, name), size if self.has_disks else None)

    @contextlib.contextmanager
    def cut(self, links):
        """Meanwhile drops all packets from the first to the second machine of each pair."""
        def change(verb):
            call("ip", "-batch", "-", script="".join(
                "rule %s from %s to %s blackhole\n" % (verb, source.address, target.address)
                for source, target in links))

        change("add")
        try:
            yield
        finally:
            change("del")

    def expect_open(self):
        """Keeps a thread that outlives a failed test from starting a program."""
        if self.is_closed:
            raise AssertionError("the site is closed")

    def close(self):
        self.is_closed = True
        for machine in (machine for group in self.groups for machine in group.machines):
            machine.node.remove()
            if machine.member:
                machine.member.kill()
        for host in self.hosts:
            host.close()
        self.undo.close()
