#!/usr/bin/python3
"""Runs the commands of README.md and of the guides, and compares what they print.

Each ```sh, ```python and ```js block is run; if the next block is ```json or ```text, that is
exactly what it must print (except for trailing white space and times of commits).
A ```c block is saved as example.c in the working directory of the following blocks. Blocks that
name a part of the repository run in its top directory. ```console and ```shell blocks change the
machine, and are not run; tests/slow/system/readme.sh runs those of the README on a new system.

For each page, `sh config/quickstart.sh` starts a server with an empty store, a free port and
temporary directories for data and backups; it is stopped with Ctrl-C. In the blocks,
127.0.0.1:7070 is replaced by that port, 127.0.0.1:7071 by another free one, and
/var/lib/varve-backups by the temporary directory. PATH contains the programs of the build. Commands
that run tests/run.sh get --list added, because they would run this program again. /usr/local and
/etc are private to this program (tests/install/apart.sh), so that blocks can install files there.
Blocks of Python and JavaScript can import the package varve.
"""

import os
import re
import shlex
import signal
import subprocess
import sys
import tempfile
import textwrap
import time
import urllib.error
import urllib.request

TOP = os.path.abspath(os.path.join(os.path.dirname(__file__), "../../.."))
sys.path.append(os.path.join(TOP, "tests/support/python"))

import harness

ADDRESS = "127.0.0.1:7070"
OTHER_ADDRESS = "127.0.0.1:7071"
BACKUPS = "/var/lib/varve-backups"
APART = os.path.join(TOP, "tests/install/apart.sh")
BUILD = os.path.join(os.environ.get("BUILD_DIR", TOP), "build")
PAGES = (
    "README.md",
    "api/guides/tour.md",
    "api/guides/library.md",
    "config/guides/operate.md",
    "config/guides/access.md",
    "config/guides/backup.md",
    "config/guides/tuning.md",
    "api/clients/python/README.md",
    "api/clients/js/README.md",
)
INTERPRETERS = {
    "sh": ["sh", "-e", "-c"],
    "python": ["python3", "-c"],
    "js": ["node", "--no-warnings", "--input-type=module", "-e"],
}
QUICKSTART = "sh config/quickstart.sh"
RUN_TESTS = "sh tests/run.sh"
README_LINES_MAX = 200
START_S, STOP_S, BLOCK_S = 300, 60, 120  # a hung command fails after this time

COMMIT_TIME = re.compile(r'("(?:modified_at|time)_ms":)\d{13}\b')
BLOCK = re.compile(r"^ *```(\w+)\n(.*?)^ *```$", re.M | re.S)  # also in a numbered list
# Blocks with such a text run at the top of the sources.
OF_REPOSITORY = re.compile(r"\b(?:config|tests|build)/|\b(?:meson|ninja) ")


def read_blocks(text):
    """A list of (line, language, text)."""
    return [
        (text.count("\n", 0, m.start()) + 1, m[1], textwrap.dedent(m[2]))
        for m in BLOCK.finditer(text)
    ]


def pair_blocks(blocks):
    """Joins each block with its expected output: (line, language, text, output or None)."""
    pairs = []
    for i, (line, language, text) in enumerate(blocks):
        answer = None
        if i + 1 < len(blocks) and blocks[i + 1][1] in ("json", "text"):
            answer = blocks[i + 1][2]
        if language == "c" or language in INTERPRETERS:
            pairs.append((line, language, text, answer))
    return pairs


def free_address():
    return "127.0.0.1:%d" % harness.free_port()


class Runner:
    """The server and the folders for one page. Its checks return what is wrong, or None."""

    def __init__(self, work):
        self.address = free_address()
        self.scratch = os.path.join(work, "scratch")
        self.data = os.path.join(work, "data")
        self.backups = os.path.join(work, "backups")
        bin_dir = os.path.join(work, "bin")
        for path in (self.scratch, self.backups, bin_dir):
            os.makedirs(path)
        with open(os.path.join(bin_dir, "sudo"), "w", encoding="utf-8") as file:
            file.write('#!/bin/sh\nexec "$@"\n')
        os.chmod(file.name, 0o755)
        self.env = {k: v for k, v in os.environ.items() if not k.startswith("VARVE_")}
        programs = os.path.join(BUILD, "src/programs")
        self.env["PATH"] = f"{bin_dir}:/usr/local/bin:{programs}:/usr/bin:/bin:/usr/sbin:/sbin"
        self.env["PYTHONPATH"] = os.path.join(TOP, "api/clients/python/src")
        self.env["PYTHONDONTWRITEBYTECODE"] = "1"
        os.makedirs(os.path.join(work, "node_modules"))
        os.symlink(os.path.join(TOP, "api/clients/js"), os.path.join(work, "node_modules/varve"))
        self.log = os.path.join(work, "log")
        self.process = None

    def start(self):
        """Runs quickstart as the README does, except for the port and the directories."""
        command = QUICKSTART.split() + [
            "--listen",
            self.address,
            "--data-dir",
            self.data,
            "--backup-dir",
            self.backups,
        ]
        with open(self.log, "wb") as log:
            self.process = subprocess.Popen(
                command,
                cwd=TOP,
                env=self.env,
                stdout=log,
                stderr=log,
                stdin=subprocess.DEVNULL,
                start_new_session=True,
            )
        end = time.monotonic() + START_S
        while time.monotonic() < end and self.process.poll() is None:
            try:
                with urllib.request.urlopen(f"http://{self.address}/health", timeout=5):
                    return None
            except (urllib.error.URLError, OSError):
                time.sleep(0.05)
        return "it does not serve:\n" + self.log_tail()

    def stop(self):
        self.process.send_signal(signal.SIGINT)
        status = self.process.wait(STOP_S)
        return None if status == 0 else f"Ctrl-C ended it with {status}:\n" + self.log_tail()

    def kill(self):
        if self.process is not None and self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()

    def log_tail(self):
        with open(self.log, encoding="utf-8", errors="replace") as log:
            return "".join(log.readlines()[-20:])

    def check_defaults(self):
        """Without arguments, quickstart must use the README's address and data directory."""
        done = subprocess.run(
            QUICKSTART.split() + ["--print-config"],
            cwd=TOP,
            env=self.env,
            capture_output=True,
            text=True,
            timeout=START_S,
            check=False,
        )
        for setting in (r"^listen\s*=\s*127\.0\.0\.1:7070$", r"^data_dir\s*=\s*(?:\./)?data$"):
            if not re.search(setting, done.stdout, re.M):
                return f"its settings lack {setting}:\n{done.stdout}{done.stderr}"
        return None

    def run_block(self, language, text, answer):
        text = text.replace(ADDRESS, self.address).replace(BACKUPS, self.backups)
        text = text.replace(OTHER_ADDRESS, free_address())
        text = re.sub(r"(\b%s.*)$" % re.escape(RUN_TESTS), r"\1 --list", text, flags=re.M)
        text = text.replace("-C build", "-C " + shlex.quote(BUILD))
        done = subprocess.run(
            [*INTERPRETERS[language], text],
            env=self.env,
            stdin=subprocess.DEVNULL,
            cwd=TOP if OF_REPOSITORY.search(text) else self.scratch,
            capture_output=True,
            text=True,
            timeout=BLOCK_S,
            check=False,
        )
        if done.returncode != 0:
            return f"status {done.returncode}\n{done.stdout}{done.stderr}"
        if answer is None:
            return None
        answer = answer.replace(ADDRESS, self.address)
        if COMMIT_TIME.sub(r"\1", done.stdout).rstrip() != COMMIT_TIME.sub(r"\1", answer).rstrip():
            return f"shown:\n{answer.rstrip()}\ngot:\n{done.stdout.rstrip()}\n{done.stderr}"
        return None

    def run(self, language, text, answer):
        """Runs one block. Returns the error, or None."""
        if language == "c":
            with open(os.path.join(self.scratch, "example.c"), "w", encoding="utf-8") as file:
                file.write(text)
            return None
        if text.strip() == QUICKSTART:
            return self.check_defaults()
        return self.run_block(language, text, answer)


def run_page(page, count):
    """Calls `count` for each check, with its place and with what is wrong or None."""
    with open(os.path.join(TOP, page), encoding="utf-8") as file:
        blocks = pair_blocks(read_blocks(file.read()))
    with tempfile.TemporaryDirectory(prefix="varve-readme-") as work:
        runner = Runner(work)
        try:
            count(QUICKSTART, runner.start())
            for line, language, text, answer in blocks:
                count(f"{page}:{line}", runner.run(language, text, answer))
            if runner.process.poll() is None:
                count(QUICKSTART, runner.stop())
        finally:
            runner.kill()


def check_readme():
    """The README must show its two commands, and stay short. Returns what is wrong, or None."""
    with open(os.path.join(TOP, PAGES[0]), encoding="utf-8") as file:
        text = file.read()
    for command in (QUICKSTART, RUN_TESTS):
        if f"```sh\n{command}\n```" not in text:
            return f"does not show `{command}`"
    lines = text.count("\n")
    return f"has {lines} lines" if lines > README_LINES_MAX else None


def main():
    passed = failed = 0

    def count(where, wrong):
        nonlocal passed, failed
        if wrong is None:
            passed += 1
        else:
            failed += 1
            print(f"{where}: {wrong}")

    count(PAGES[0], check_readme())
    for page in PAGES:
        run_page(page, count)
    print(f"readme: {passed} passed, {failed} failed, 0 skipped")
    return 1 if failed else 0


if __name__ == "__main__":
    if "APART" not in os.environ:
        os.execvp("sh", ["sh", APART, sys.executable, os.path.abspath(__file__)])
    sys.exit(main())
