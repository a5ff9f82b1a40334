"""A reader's shell, which keeps its variables and its jobs from one pasted block to the next."""

import collections
import contextlib
import os
import select
import signal
import subprocess

# `status` is None if the commands hang.
Result = collections.namedtuple("Result", "status out err")


class Shell:
    def __init__(self, command, directory, env=None):
        self.out, self.err = (directory.with_suffix(suffix) for suffix in (".out", ".err"))
        self.process = subprocess.Popen(
            command,
            cwd=directory,
            env=env,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
            start_new_session=True,
        )

    def paste(self, text, timeout_s):
        """Types the commands, since a shell parses a file that it reads by other rules."""
        for path in (self.out, self.err):
            path.unlink(missing_ok=True)  # a background job may still write to it
            path.touch()
        print(
            f"{{\n{text}\n}} </dev/null >>'{self.out}' 2>>'{self.err}'\necho $?",
            file=self.process.stdin,
            flush=True,
        )
        status = None
        if select.select([self.process.stdout], [], [], timeout_s)[0]:
            # After `set -e`, a failure ends the shell.
            status = int(self.process.stdout.readline() or self.process.wait())
        out, err = (path.read_text("utf-8", "replace") for path in (self.out, self.err))
        return Result(status, out, err)

    def kill(self):
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()
