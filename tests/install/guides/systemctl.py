#!/usr/bin/python3
"""Stands in for systemctl on the machines of cluster.py. It starts, reloads, stops and shows a
unit of $UNITS, with the programs, variables, credentials and folders of unit and drop-ins.
It knows nothing of users, sandboxes and restarts; `cluster.py SYSTEM` has those.
"""

import collections
import glob
import os
import pathlib
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import time


def read_unit(name):
    """All values of each setting, with the specifiers replaced."""
    unit = collections.defaultdict(list)
    for path in (
        f"{os.environ['UNITS']}/{name}.service",
        *glob.glob(f"/etc/systemd/system/{name}.service.d/*.conf"),
    ):
        for line in pathlib.Path(path).read_text(encoding="utf-8").splitlines():
            key, _, value = line.partition("=")
            unit[key].append(value.replace("%S", "/var/lib"))
    return unit


def environment_of(unit):
    pairs = " ".join(unit["Environment"]).split()
    return dict(pair.split("=", 1) for pair in pairs)


def main_pid(name):
    """The number of the unit's process, or None."""
    try:
        pid = int(pathlib.Path(f"/run/{name}.pid").read_text(encoding="utf-8"))
        os.kill(pid, 0)
        return pid
    except (FileNotFoundError, ProcessLookupError):
        return None


def start(name):
    if main_pid(name):
        return
    unit = read_unit(name)
    for folder in " ".join(unit["StateDirectory"]).split():
        os.makedirs(f"/var/lib/private/{folder}", 0o700, exist_ok=True)
        if not os.path.islink(f"/var/lib/{folder}"):
            os.symlink(f"private/{folder}", f"/var/lib/{folder}")
    os.makedirs(f"/run/credentials/{name}.service", exist_ok=True)
    for credential, source in (text.split(":") for text in unit["LoadCredential"]):
        shutil.copy(source, f"/run/credentials/{name}.service/{credential}")
    program, *arguments = unit["ExecStart"][0].split()
    notices = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    notices.bind(f"\0{name}")
    notices.settimeout(0.1)
    with open(f"/var/lib/{name}.log", "ab") as log:
        process = subprocess.Popen(
            [shutil.which(os.path.basename(program)), *arguments],
            start_new_session=True,
            env={"NOTIFY_SOCKET": f"@{name}", "PATH": os.environ["PATH"], **environment_of(unit)},
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
        )
    pathlib.Path(f"/run/{name}.pid").write_text(str(process.pid), encoding="utf-8")

    # Like systemd, it waits until such a service says that it is ready; see sd_notify(3).
    while unit["Type"] == ["notify"] and "--no-block" not in sys.argv:
        try:
            if b"READY=1" in notices.recv(4096):
                return
        except TimeoutError:
            if process.poll() is not None:
                sys.exit(f"{name} has ended with status {process.returncode}")


def reload(name):
    """Like systemd, it leaves the credentials as they were at the start."""
    unit = read_unit(name)
    for command in unit["ExecReload"]:
        program, *arguments = shlex.split(command.replace("${MAINPID}", str(main_pid(name))))
        subprocess.run(
            [shutil.which(os.path.basename(program)), *arguments],
            check=True,
            env={"PATH": os.environ["PATH"], **environment_of(unit)},
            stdout=subprocess.DEVNULL,
        )


def stop(name):
    if pid := main_pid(name):
        os.kill(pid, signal.SIGTERM)
    while main_pid(name):
        time.sleep(0.02)
    reset_failed(name)


def reset_failed(name):
    if not main_pid(name):
        pathlib.Path(f"/run/{name}.pid").unlink(missing_ok=True)


def show(name):
    """Prints the value of the one property that the arguments ask for."""
    if name.endswith(".socket"):  # it starts no sockets
        print("inactive" if "--property=ActiveState" in sys.argv else "disabled")
        return
    unit, log = read_unit(name), pathlib.Path(f"/var/lib/{name}.log")
    stopped = "failed" if os.path.exists(f"/run/{name}.pid") else "inactive"
    errors = [line for line in log.read_text(encoding="utf-8").splitlines() if " error" in line]
    (wanted,) = (word.split("=")[1] for word in sys.argv if word.startswith("--property="))
    print(
        {
            "ExecStart": unit["ExecStart"][0],
            "Environment": " ".join(unit["Environment"]),
            "ActiveState": "active" if main_pid(name) else stopped,
            **{limit: ["infinity", *unit[limit]][-1] for limit in ("MemoryMax", "MemoryHigh")},
            "NRestarts": 0,
            "StatusText": errors[-1] if errors else "",
        }[wanted]
    )


VERBS = {
    "start": [start],
    "stop": [stop],
    "restart": [stop, start],
    "reload": [reload],
    "show": [show],
    "reset-failed": [reset_failed],
    "enable": [],
    "daemon-reload": [],
}


def main():
    verb, *names = (word for word in sys.argv[1:] if not word.startswith("--"))
    for step in VERBS[verb]:
        for name in names:
            step(name.removesuffix(".service"))


if __name__ == "__main__":
    main()
