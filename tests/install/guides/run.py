#!/usr/bin/python3
"""Follows README.md and the guides as a reader does, and checks the rules in CONTRIBUTING.md.

    run.py [--rehearse] [--guides DIRECTORY] [--programs DIRECTORY] [PAGE...]

All shell commands of all pages are rehearsed with stand-ins (see rehearsal.py). The ```sh,
```python and ```js blocks of PAGES also run for real, in one shell for each page:

1. They run with `set -e`, on a store that already has keys. If the next block is ```json or
   ```text, that is exactly what they must print, apart from trailing white space and commit times.
2. They run again without `-e`. Now they may fail, but must not hang or overwrite a secret.
3. Blocks that start a server of their own run once more, while another server has their port.

No block may change a key outside example/. A ```c block is saved as example.c in the working
directory of the following blocks. Blocks that name a part of the repository run in its top
directory. ```console and ```shell blocks change the machine, so they run for real only in
cluster.py and in tests/slow/system.

For each page, `sh config/quickstart.sh` starts a server with a free port and temporary directories
for data and backups; it is stopped with Ctrl-C. In the blocks, 127.0.0.1:7070 is replaced by that
port, 127.0.0.1:7071 by another free one, and /var/lib/varve-backups by the temporary directory.
PATH contains the programs of the build. Commands that run tests/run.sh get --list added, because
they would run this program again. /usr/local and /etc are private to this program
(tests/install/apart.sh), so that blocks can install files there. Blocks of Python and JavaScript
can import the package varve.
"""

import argparse
import contextlib
import os
import pathlib
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request

from pages import harm_to_files, precious_files, read_blocks
from real_keys import RealKeys
from rehearsal import rehearse
from shell import Shell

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
    "api/guides/keys.md",
    "api/guides/files.md",
    "api/guides/library.md",
    "config/guides/access.md",
    "config/guides/backup.md",
    "api/clients/python/README.md",
    "api/clients/js/README.md",
)
# Many readers paste the first pages into the interactive zsh of a Mac.
PAGES_FOR_ZSH = PAGES[:2]
ZSH = ["zsh", "--no-rcs", "--interactive"]
REHEARSED_PAGES = ("*.md", ".github/*.md", "api/**/*.md", "config/**/*.md")
INTERPRETERS = {
    "python": ["python3", "-c"],
    "js": ["node", "--no-warnings", "--input-type=module", "-e"],
}
QUICKSTART = "sh config/quickstart.sh"
RUN_TESTS = "sh tests/run.sh"
README_WORDS_MAX = 1700  # as counted by wc -w
START_S, STOP_S, BLOCK_S = 300, 60, 120  # a hung command fails after this time

COMMIT_TIME = re.compile(r'("(?:modified_at|time)_ms":)\d{13}\b')
REVISION = re.compile(r'("revision":|If-Match: ")([1-9]\d*)')
# Blocks with such a text run at the top of the sources.
OF_REPOSITORY = re.compile(r"\b(?:config|tests|build)/|\b(?:meson|ninja) ")


def after_real_keys(text):
    """Pages show the revisions of an empty store, but here the real keys have taken the first."""
    return REVISION.sub(lambda found: f"{found[1]}{int(found[2]) + 1}", text)


def free_address():
    return "127.0.0.1:%d" % harness.free_port()


class Runner:
    """The server and the folders for one page. Its checks return what is wrong, or None."""

    def __init__(self, work, first_in_path):
        self.address = free_address()
        self.scratch = pathlib.Path(work, "scratch")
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
        toolchain = [
            os.path.dirname(os.path.realpath(program))
            for program in map(shutil.which, ("gcc", "node"))
            if program
        ]
        path = [*first_in_path, bin_dir, "/usr/local/bin", programs, *toolchain]
        self.env["PATH"] = ":".join([*path, "/usr/bin:/bin:/usr/sbin:/sbin"])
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

    def open_shell(self, command):
        env = {**self.env, "VARVE_URL": f"http://{self.address}"}
        return Shell(command, self.scratch, env)

    def paste(self, shell, block, other_address):
        text = after_real_keys(block.text)
        text = text.replace(ADDRESS, self.address).replace(BACKUPS, self.backups)
        text = text.replace(OTHER_ADDRESS, other_address)
        text = re.sub(r"(\b%s.*)$" % re.escape(RUN_TESTS), r"\1 --list", text, flags=re.M)
        text = text.replace("-C build", "-C " + shlex.quote(BUILD))
        directory = TOP if OF_REPOSITORY.search(text) else str(self.scratch)
        if block.language in INTERPRETERS:
            text = shlex.join([*INTERPRETERS[block.language], text])
        return shell.paste(f"cd {shlex.quote(directory)}\n{text}", BLOCK_S)

    def check_result(self, block, result):
        if result.status != 0:
            return f"status {result.status}\n{result.out}{result.err}"
        if block.answer is None:
            return None
        answer = after_real_keys(block.answer).replace(ADDRESS, self.address).rstrip()
        if COMMIT_TIME.sub(r"\1", result.out).rstrip() != COMMIT_TIME.sub(r"\1", answer):
            return f"shown:\n{answer}\ngot:\n{result.out.rstrip()}\n{result.err}"
        return None


def first_reading(runner, shell, blocks, keys):
    """Yields the line of each block, and what is wrong with it or None. So do the next two."""
    shell.paste("set -e", BLOCK_S)
    for block in blocks:
        if block.language == "c":
            (runner.scratch / "example.c").write_text(block.text, encoding="utf-8")
            continue
        result = runner.paste(shell, block, free_address())
        faults = [keys.check(), runner.check_result(block, result)]
        yield block.line, "; ".join(filter(None, faults)) or None
        if result.status != 0:
            return


def second_reading(runner, shell, blocks, keys):
    for block in blocks:
        if block.language == "c":
            continue
        before = precious_files(runner.scratch)
        result = runner.paste(shell, block, free_address())
        if result.status is None:
            yield block.line, f"a second run hangs\n{result.out}{result.err}"
            return
        yield block.line, keys.check() or harm_to_files(before, precious_files(runner.scratch))


def reading_with_port_taken(runner, shell, blocks, keys):
    for block in blocks:
        if OTHER_ADDRESS in block.text:
            result = runner.paste(shell, block, other_address=runner.address)
            if result.status is None:
                yield block.line, "it hangs if its port is taken"
                return
            yield block.line, "it writes to another server" if keys.new_changes() else None


def follow(text, shell_command, first_in_path):
    """Yields a line number of the page for each check, and what is wrong there or None."""
    blocks = [block for block in read_blocks(text) if block.language in ("sh", "c", *INTERPRETERS)]
    with tempfile.TemporaryDirectory(prefix="varve-readme-") as work:
        runner = Runner(work, first_in_path)
        with contextlib.ExitStack() as stack:
            stack.callback(runner.kill)
            if wrong := runner.start():
                yield 1, f"{QUICKSTART}: {wrong}"
                return
            for block in [block for block in blocks if block.text.strip() == QUICKSTART]:
                blocks.remove(block)
                yield block.line, runner.check_defaults()

            keys = RealKeys(f"http://{runner.address}")
            keys.put()
            for reading in (first_reading, second_reading, reading_with_port_taken):
                shell = runner.open_shell(shell_command)
                stack.callback(shell.kill)
                yield from reading(runner, shell, blocks, keys)
            yield 1, keys.check_survival()
            yield 1, runner.stop()


def check_readme():
    """The README must show its two commands, and stay short. Returns what is wrong, or None."""
    with open(os.path.join(TOP, PAGES[0]), encoding="utf-8") as file:
        text = file.read()
    for command in (QUICKSTART, RUN_TESTS):
        if f"```sh\n{command}\n```" not in text:
            return f"does not show `{command}`"
    words = len(text.split())
    if words > README_WORDS_MAX:
        return f"has {words} words; the limit is {README_WORDS_MAX}"
    return None


def parse_arguments():
    parser = argparse.ArgumentParser()
    parser.add_argument("--rehearse", action="store_true", help="only rehearse; needs no build")
    parser.add_argument("--guides", type=pathlib.Path, default=TOP, help="another checkout")
    parser.add_argument("--programs", action="append", default=[], help="goes first in PATH")
    parser.add_argument("pages", nargs="*", metavar="PAGE")
    return parser.parse_args()


def all_pages(top):
    paths = (path for pattern in REHEARSED_PAGES for path in sorted(top.glob(pattern)))
    return [str(path.relative_to(top)) for path in paths if "node_modules" not in path.parts]


def checks(arguments):
    """Yields the place of each check, and what is wrong there or None."""
    yield PAGES[0], check_readme()
    for page in arguments.pages or all_pages(arguments.guides):
        text = (arguments.guides / page).read_text(encoding="utf-8")
        runs = {"rehearsal": rehearse(text)}
        if page in PAGES and not arguments.rehearse:
            runs["sh"] = follow(text, ["sh"], arguments.programs)
            if page in PAGES_FOR_ZSH:
                runs["zsh"] = follow(text, ZSH, arguments.programs)
        for name, run in runs.items():
            for line, wrong in run:
                yield f"{page}:{line} ({name})", wrong


def main():
    passed = failed = 0
    for place, wrong in checks(parse_arguments()):
        if wrong is None:
            passed += 1
        else:
            failed += 1
            print(f"{place}: {wrong}", flush=True)
    print(f"readme: {passed} passed, {failed} failed, 0 skipped")
    return 1 if failed else 0


if __name__ == "__main__":
    if "APART" not in os.environ:
        os.execvp("sh", ["sh", APART, sys.executable, "-B", *sys.argv])
    sys.exit(main())
