"""A virtual machine under QEMU, with a second disk that can lose its power."""

import base64
import json
import pathlib
import socket
import subprocess
import time

from harness import free_port, until

BOOT_TIMEOUT_S = COMMAND_TIMEOUT_S = 600
GUEST_PORTS = 7070, 7071

# Options of the kernel. With random addresses, QEMU would translate each new process's code anew.
FASTER_EMULATION = "norandmaps mitigations=off no_timer_check init_on_alloc=0"


class Disk:
    """A disk with a volatile write cache. nbdkit's filter keeps each write until the next flush, so
    killing nbdkit loses all that the guest has not flushed, and fails its further requests."""

    def __init__(self, folder, size):
        self.image, self.socket = folder / "disk.img", folder / "disk.socket"
        with open(self.image, "wb") as image:
            image.truncate(size)
        self.power_on()

    def power_on(self):
        self.process = subprocess.Popen(
            [
                "nbdkit",
                "--exit-with-parent",
                "--unix",
                self.socket,
                "--filter=cache",
                "file",
                self.image,
                "cache=writeback",
                "cache-min-block-size=4096",
            ]
        )
        until(self.socket.exists, "nbdkit does not start")

    def power_off(self):
        self.process.kill()
        self.process.wait()
        self.socket.unlink(missing_ok=True)


class Guest:
    """Boots the files kernel, initrd and root.img of the folder `image`, and leaves them unchanged.
    `disk` is its /dev/vdb. `ports` maps each of GUEST_PORTS to a port on the host's loopback
    address. The guest sees connections to those as coming from another machine."""

    def __init__(self, image, folder, disk):
        self.agent, self.console = folder / "agent.socket", folder / "console"
        self.ports = {port: free_port() for port in GUEST_PORTS}
        forwards = "".join(
            ",hostfwd=tcp:127.0.0.1:%d-:%d" % (host, guest) for guest, host in self.ports.items()
        )
        # A container may have the device although its processor cannot virtualize.
        flags = set(pathlib.Path("/proc/cpuinfo").read_text().split())
        has_kvm = pathlib.Path("/dev/kvm").exists() and bool(flags & {"vmx", "svm"})
        self.process = subprocess.Popen(
            [
                "qemu-system-x86_64",
                "-nodefaults",
                "-display",
                "none",
                "-m",
                "2048",
                "-accel",
                "kvm" if has_kvm else "tcg",
                "-serial",
                "file:%s" % self.console,
                "-kernel",
                image / "kernel",
                "-initrd",
                image / "initrd",
                "-append",
                "root=/dev/vda rw console=ttyS0 quiet " + FASTER_EMULATION,
                "-drive",
                "file=%s/root.img,format=raw,if=virtio,snapshot=on" % image,
                "-drive",
                "file=nbd:unix:%s,format=raw,if=virtio,werror=report" % disk.socket,
                "-netdev",
                "user,id=net,restrict=on" + forwards,
                "-device",
                "virtio-net-pci,netdev=net,romfile=",
                "-device",
                "virtio-rng-pci",
                "-chardev",
                "socket,id=agent,server=on,wait=off,path=%s" % self.agent,
                "-device",
                "virtio-serial",
                "-device",
                "virtserialport,chardev=agent,name=org.qemu.guest_agent.0",
            ]
        )
        self.connection = self.replies = None

    def close(self):
        self.process.kill()
        self.process.wait()

    def call_agent(self, command, **arguments):
        """Sends a command to the QEMU guest agent, and returns its result."""
        request = {"execute": command, "arguments": arguments}
        self.connection.sendall(json.dumps(request).encode() + b"\n")
        reply = json.loads(self.replies.readline())
        assert "return" in reply, reply
        return reply["return"]

    def wait_for_boot(self, count=1):
        """Waits until the guest has booted for the `count`th time, and has started its services."""
        deadline = time.monotonic() + BOOT_TIMEOUT_S
        until(self.console.exists, "QEMU does not start")
        while (text := self.console.read_text(errors="replace")).count("guest login:") < count:
            assert time.monotonic() < deadline, "the guest does not boot:\n" + text
            time.sleep(0.5)

        if self.connection is None:
            self.connection = socket.socket(socket.AF_UNIX)
            self.connection.settimeout(COMMAND_TIMEOUT_S)
            self.connection.connect(str(self.agent))
            self.replies = self.connection.makefile()
        self.run("systemctl is-system-running --wait || systemctl --failed")

    def reboot(self):
        boots = self.console.read_text(errors="replace").count("guest login:")
        self.connection.sendall(b'{"execute": "guest-shutdown", "arguments": {"mode": "reboot"}}\n')
        self.wait_for_boot(boots + 1)

    def run(self, script):
        """Runs a script as root, with the functions of life.sh. Each command must succeed. Returns
        the standard output."""
        prelude = ". /life.sh; trap '[ $? = 0 ] || journalctl -n 25 -u \"varve*\" >&2' EXIT\n"
        started = self.call_agent(
            "guest-exec",
            path="timeout",
            **{"capture-output": True},
            arg=[str(COMMAND_TIMEOUT_S), "sh", "-exc", prelude + script],
        )
        pause_s = 0.3
        while not (status := self.call_agent("guest-exec-status", **started))["exited"]:
            time.sleep(pause_s)
            pause_s = min(1.3 * pause_s, 2)  # the guest logs each call, which is slow without KVM

        output, errors = (
            base64.b64decode(status.get(name, "")).decode(errors="replace")
            for name in ("out-data", "err-data")
        )
        assert status.get("exitcode") == 0, output + errors[-8000:]
        return output.strip()
