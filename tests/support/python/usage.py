"""Measures what a process or a folder uses while some work runs. Sizes are in bytes."""

import concurrent.futures
import contextlib
import os
import pathlib
import re
import threading


def in_background(function, *args):
    """Returns the Future of the call. Its thread does not keep a failed test from exiting."""
    future = concurrent.futures.Future()

    def call():
        try:
            future.set_result(function(*args))
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=call, daemon=True).start()
    return future


def measure_process(pid):
    """The figures of a process, as Linux reports them."""
    text = "".join(pathlib.Path(f"/proc/{pid}/{name}").read_text() for name in ("status", "io"))
    fields = {name: int(value) for name, value in re.findall(r"(?m)^(\w+):\s+(\d+)", text)}
    # utime and stime; see proc(5).
    times = pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()[11:13]
    return {
        "memory": fields["VmRSS"] * 1024,
        "threads": fields["Threads"],
        "descriptors": len(os.listdir(f"/proc/{pid}/fd")),
        "written": fields["write_bytes"],
        "processor": sum(map(int, times)) / os.sysconf("SC_CLK_TCK"),
    }


def disk_bytes(folder):
    """The space that the files take, like `du`. Hard links count once."""
    sizes = {}
    for parent, _, names in os.walk(folder):
        for name in names:
            with contextlib.suppress(FileNotFoundError):  # it has just been removed
                info = os.stat(os.path.join(parent, name))
                sizes[info.st_ino] = info.st_blocks * 512
    return sum(sizes.values())
