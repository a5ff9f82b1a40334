"""Small disks that a test can fill. They need user namespaces, but no root."""

import contextlib
import errno
import os
import pathlib
import shutil
import subprocess

from harness import require_namespaces

# Mounts a disk of $1 MiB at $0, and keeps its namespace alive. Each further argument is a folder
# on the disk that becomes a mount of its own.
HOLDER = """mount -t tmpfs -o "size=$1m,mode=755" tmpfs "$0"; shift
for name; do mkdir "$0/$name"; mount --bind "$0/$name" "$0/$name"; done
echo; exec cat"""


class SmallDisk:
    """A file system at `path`, which only programs under `launcher` see. The test itself reaches it
    as `dir`. `mounts` are like the state folders of a systemd unit: no hard link leaves them."""

    def __init__(self, test, path, size_mib, mounts=()):
        os.mkdir(path)
        command = [
            *require_namespaces("--mount"),
            "sh",
            "-ec",
            HOLDER,
            path,
            str(size_mib),
            *mounts,
        ]
        holder = test.enterContext(
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        )
        test.assertEqual(holder.stdout.readline(), b"\n", "the disk is not mounted")
        self.path, self.dir = str(path), pathlib.Path("/proc/%d/root%s" % (holder.pid, path))
        self.launcher = [
            "nsenter",
            "--user",
            "--mount",
            "--preserve-credentials",
            "--target=%d" % holder.pid,
        ]

    def free_mib(self):
        return shutil.disk_usage(self.dir).free >> 20

    def fill(self):
        """Takes all free space, for the file `filler`."""
        with open(self.dir / "filler", "ab", buffering=0) as file:
            try:
                while True:
                    file.write(bytes(1 << 20))
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise


def files_containing(directory, text):
    """The names of the files below the directory that contain these bytes."""
    found = []
    for path in pathlib.Path(directory).rglob("*"):
        with contextlib.suppress(FileNotFoundError, IsADirectoryError):  # a store removes files
            if text in path.read_bytes():
                found.append(path.name)
    return found
