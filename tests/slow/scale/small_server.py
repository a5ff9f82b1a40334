"""The work of small_server.sh: small_server.py LAUNCHER SECONDS [FORM...]. Prints a line for each
load, or fails."""

import sys
import time

from batch_load import FORMS, check_stored, send_rounds
from harness import DEFAULTS, Daemon, free_port
from probes import memory_mib

SHAPES = (130, 10000), (640, 1500)  # clients, and the writes that each sends at a time


def run_load(launcher, seconds, name, clients, writes):
    daemon = Daemon(env=dict.fromkeys(DEFAULTS))  # without the settings that tests normally use
    daemon.launcher, daemon.resp_port = [launcher], free_port()
    daemon.args += ["--resp-listen=127.0.0.1:%d" % daemon.resp_port]
    daemon.start()

    end = time.monotonic() + seconds
    try:
        rounds = send_rounds(daemon, FORMS[name], clients, writes, lambda _: time.monotonic() < end)
    finally:
        assert daemon.alive(), "%s: varved exited with %d" % (name, daemon.process.returncode)

    total = sum(map(len, rounds))
    assert total > 0, "nothing was acknowledged"
    check_stored(daemon, FORMS[name], writes, rounds)
    print(
        "%s, %d clients with %d writes: %d acknowledged, peak of resident memory %d MiB"
        % (name, clients, writes, total, memory_mib(daemon, "VmHWM")),
        flush=True,
    )
    daemon.stop()
    daemon.remove()


def main(launcher, seconds, *names):
    for name in names or FORMS:
        for clients, writes in SHAPES:
            run_load(launcher, float(seconds), name, clients, writes)


if __name__ == "__main__":
    main(*sys.argv[1:])
