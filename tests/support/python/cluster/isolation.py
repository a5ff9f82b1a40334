"""What makes one machine look like several. Each part raises OSError if the system forbids it.
No namespace has a name, so none outlasts the process of the tests."""

import contextlib
import ctypes
import errno
import fcntl
import json
import os
import struct
import subprocess

from harness import forget_ports, until

# From <sched.h> and from ext4, for which Python has no names.
CLONE_NEWNS, CLONE_NEWNET = 0x20000, 0x40000000
FS_IOC_SHUTDOWN, SHUTDOWN_WITHOUT_FLUSH = 0x8004587D, 2
LIBC = ctypes.CDLL(None, use_errno=True)


def call(*command, script=None):
    """Runs a command that must succeed."""
    done = subprocess.run(
        command,
        input=script or "",
        capture_output=True,
        text=True,
        check=False,
        env=os.environ | {"PATH": os.environ["PATH"] + ":/usr/sbin:/sbin"},
    )
    if done.returncode != 0:
        raise OSError("%s: %s" % (" ".join(command), done.stderr.strip()))
    return done.stdout


class MountNamespace:
    """A view of the file system in which some paths are replaced. `launcher` is the prefix of a
    command that runs in it, with / as its working directory. It needs no root, only user
    namespaces, and lasts as long as a process that waits."""

    def __init__(self):
        is_root = os.geteuid() == 0

        # As a slave, it follows when the test mounts and unmounts a Disk.
        self.holder = subprocess.Popen(
            [
                "unshare",
                *([] if is_root else ["--map-root-user"]),
                "--mount",
                "--propagation=slave",
                "sh",
                "-c",
                "echo; exec cat",
            ],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        if not self.holder.stdout.readline():
            raise OSError(self.holder.communicate()[1])
        self.launcher = [
            "nsenter",
            "--target=%d" % self.holder.pid,
            "--mount",
            *([] if is_root else ["--user", "--preserve-credentials"]),
        ]

    def replace(self, path, replacement):
        call(*self.launcher, "mount", "--no-mtab", "--bind", replacement, path)

    def close(self):
        self.holder.kill()
        self.holder.communicate()


def become_router(undo):
    """Moves this thread into a network namespace that routes between Hosts, until the ExitStack
    `undo` is closed."""
    before = undo.enter_context(open("/proc/self/ns/net", "rb"))
    if LIBC.setns(before.fileno(), CLONE_NEWNET) != 0 or LIBC.unshare(CLONE_NEWNET) != 0:
        raise OSError("no network namespace")
    undo.callback(LIBC.setns, before.fileno(), CLONE_NEWNET)
    undo.callback(forget_ports)
    with open("/proc/sys/net/ipv4/ip_forward", "w", encoding="ascii") as file:
        file.write("1")

    # Tries a rule and a host out, so that a system that forbids either fails here.
    call("ip", "-batch", "-", script="link set lo up\nrule add from 10.0.0.2 blackhole")
    Host(0).close()


def isolate_mounts():
    """Moves this thread into a mount namespace of its own. Otherwise the namespace of another test
    could inherit a Disk, which would then stay shut down after `lose_power`."""
    if LIBC.unshare(CLONE_NEWNS) != 0:
        raise OSError("no mount namespace")
    call("mount", "--make-rslave", "/")


def prepare_disks(folder, undo):
    """Lets Disks be mounted in `folder`. Their images are in memory, where a sync costs nothing."""
    isolate_mounts()
    call("mount", "-t", "tmpfs", "varve", folder)
    undo.callback(call, "umount", "--lazy", folder)
    call("mount", "--make-shared", folder)

    # Tries a disk out, so that a system that forbids it fails here.
    trial = Disk(folder + "/trial", 16 << 20)
    trial.lose_power()
    call("umount", trial.path)


class Host:
    """A network namespace with a link to the router. It lasts as long as a process that waits."""

    ADDRESS = "10.0.%d.2"

    def __init__(self, number):
        self.address, self.router_device = self.ADDRESS % number, "to%d" % number
        self.holder = subprocess.Popen(
            ["unshare", "--net", "sh", "-c", "echo; exec cat"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        self.holder.stdout.readline()
        self.launcher = ["nsenter", "--net=/proc/%d/ns/net" % self.holder.pid]
        try:
            call(
                "ip",
                "-batch",
                "-",
                script=f"""
                link add name to{number} type veth peer name eth0 netns {self.holder.pid}
                address add 10.0.{number}.1/24 dev to{number}
                link set to{number} up""",
            )
            call(
                *self.launcher,
                "ip",
                "-batch",
                "-",
                script=f"""
                link set lo up
                address add {self.address}/24 dev eth0
                link set eth0 up
                route add default via 10.0.{number}.1""",
            )
        except OSError:
            self.close()
            raise

    @contextlib.contextmanager
    def slow_link(self, bits_per_s, queue_ms):
        """Limits the rate in both directions. A packet that would wait longer is dropped."""
        ends = (([], self.router_device), (self.launcher, "eth0"))
        for launcher, device in ends:
            call(
                *launcher,
                "tc",
                "qdisc",
                "add",
                "dev",
                device,
                "root",
                "tbf",
                "rate",
                str(bits_per_s),
                "burst",
                "32kb",
                "latency",
                "%dms" % queue_ms,
            )
        try:
            yield
        finally:
            for launcher, device in ends:
                call(*launcher, "tc", "qdisc", "del", "dev", device, "root")

    @contextlib.contextmanager
    def dead_link(self):
        """Drops all packets. Unlike a link that is down, that gives their senders no error."""
        call(*self.launcher, "ip", "address", "del", self.address + "/24", "dev", "eth0")
        try:
            yield
        finally:
            call(
                *self.launcher,
                "ip",
                "-batch",
                "-",
                script=f"""
                address add {self.address}/24 dev eth0
                route add default via {self.address[:-1]}1""",
            )

    def traffic(self):
        """(bytes received, bytes sent), with the headers of the packets."""
        counts = json.loads(call("ip", "-json", "-stats", "link", "show", self.router_device))
        return counts[0]["stats64"]["tx"]["bytes"], counts[0]["stats64"]["rx"]["bytes"]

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
            call(
                "mkfs.ext4", "-q", "-m0", "-b4096", "-N4096", "-E", "lazy_journal_init", self.image
            )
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
        """Gives back the space that `fill` or `leave_free` has taken."""
        with contextlib.suppress(FileNotFoundError):
            os.remove(self.path + "/filler")
            self.sync()

    def sync(self):
        """What the test itself has changed must survive the next power cut."""
        if self.image:
            call("sync", "--file-system", self.path)
