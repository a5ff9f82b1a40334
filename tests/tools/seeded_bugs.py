#!/usr/bin/env python3
"""Seeded bugs: each of them must be caught by a test of its own.

A bug is one edit of one source file. The file is compiled with the edit by the build's own command,
and the test program is linked with it in front of the engine's library. The bug is caught if its
test passes without it, and fails or hangs with it. A bug of a client for Python or JavaScript goes
into a copy of api/clients, which the test finds in the variable CLIENTS.

    seeded_bugs.py BUILD_ROOT [--all | --some N] [--tests-in c|python] [--by TEST] [--list]
                   [NAME ...]

Without --all or names, N bugs run (default 3). The commit of the sources selects them, so each
commit tries others, and a failure can be repeated. VARVE_BUDGET=long means --all. --tests-in takes
only bugs whose test is in that language. --by names another test, such as
cluster/test_machine_faults.py for the bugs of a node. --list only prints the names.
"""

import argparse
import collections
import functools
import json
import os
import pathlib
import random
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import time

import bug_list

Bug = collections.namedtuple("Bug", "name file original replacement test")
BUGS = [Bug(*row) for row in bug_list.BUGS]
TOP = pathlib.Path(__file__).resolve().parents[2]
CLIENTS = "../api/clients"  # from src, like the file of a bug
# With its bug, a test in C counts as hung after this multiple of its time without the bug.
HANG_FACTOR, HANG_SECONDS_MIN = 5, 60
PYTEST_TESTS_FAILED = 1  # its other statuses mean that no test has run


def run(command, cwd, check=False, **extra):
    return subprocess.run(
        command,
        cwd=cwd,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
        check=check,
        **extra,
    )


def compile_entry(build, source):
    """The build's own command for a source of a static library, of varve or of varve-tool."""
    for entry in json.loads((build / "compile_commands.json").read_text()):
        file = (pathlib.Path(entry["directory"]) / entry["file"]).resolve()
        if file == source.resolve() and re.search(r"libvarve-|/varve(-tool)?\.p/", entry["output"]):
            return entry
    raise SystemExit(f"{source}: the build does not compile it")


def link_command(build, program):
    text = run(["ninja", "-t", "commands", program], build).stdout.strip().splitlines()
    if not text:
        raise SystemExit(f"{program}: the build does not know it")
    return shlex.split(text[-1])


def mutant_object(build, bug, folder):
    """Compiles the bug's file with the bug, and returns the path of the object in `folder`."""
    source = TOP / "src" / bug.file
    mutant = folder / source.name
    mutant.write_text(source.read_text().replace(bug.original, bug.replacement))

    entry = compile_entry(build, source)
    command = shlex.split(entry["command"])
    output = folder / (mutant.stem + ".o")
    for index, word in enumerate(command):
        if word == "-o":
            command[index + 1] = str(output)
        elif word in ("-MF", "-MQ"):
            command[index + 1] = str(folder / "depend")
        elif (pathlib.Path(entry["directory"]) / word).resolve() == source.resolve():
            command[index] = str(mutant)
    done = run(command + ["-Wno-error"], entry["directory"])
    if done.returncode != 0:
        raise SystemExit(f"{bug.name}: does not compile\n{done.stdout}")
    return output


def check_up_to_date():
    """Checks that the edits of all bugs still apply, not only of those that run today."""
    for bug in BUGS:
        count = (TOP / "src" / bug.file).read_text().count(bug.original)
        if count != 1:
            raise SystemExit(
                f"{bug.name}: {bug.file} has the line {count} times; bring the bug up to date"
            )


def mutant_program(build, bug, program, folder):
    """Links a program of the build with the bug, and returns its path in `folder`."""
    object_file = mutant_object(build, bug, folder)
    command = link_command(build, program)
    executable = folder / "test"

    # A program's own objects are in no library, so the original one has to be left out.
    original_object = "/%s.o" % bug.file.removeprefix("programs/").replace("/", "_")
    command = [word for word in command if not word.endswith(original_object)]
    at = command.index("-o")
    command[at + 1] = str(executable)
    # The linker uses the first definition of a symbol, so the object file precedes the
    # libraries.
    command.insert(at + 2, str(object_file))
    linked = run(command, build)
    if linked.returncode != 0:
        raise SystemExit(f"{bug.name}: does not link\n{linked.stdout}")
    return executable


def mutant_clients(bug, folder):
    """Copies the clients with the bug, and returns their path in `folder`."""
    copy = shutil.copytree(
        TOP / "src" / CLIENTS,
        folder / "clients",
        copy_function=shutil.copyfile,
        ignore=shutil.ignore_patterns("node_modules", "__pycache__"),
    )
    mutant = copy / pathlib.Path(bug.file).relative_to(CLIENTS)
    mutant.write_text(mutant.read_text().replace(bug.original, bug.replacement))
    return copy


def is_in_python(test):
    return ".py" in test


def run_test(build, test, programs, timeout=None):
    """Runs a test with the programs of the build, and returns the completed process. `programs`
    maps the paths of some of them in the build, or CLIENTS, to replacements."""

    def program(path):
        return str(programs.get(path, build / path))

    with tempfile.TemporaryDirectory(prefix="varve-bug-") as folder:
        environment = dict(os.environ, CK_FORK="no", TMPDIR=folder)
        # The tests must catch the bugs with their standard budget and seed, whichever suite runs.
        for name in ("VARVE_BUDGET", "VARVE_SEED", "PYTEST_ADDOPTS"):
            environment.pop(name, None)
        if not is_in_python(test):
            return run([program("tests/" + test)], folder, env=environment, timeout=timeout)

        environment |= {
            "VARVED": program("src/programs/varved"),
            "VARVE": program("src/programs/varve"),
            "VARVE_TOOL": program("src/programs/varve-tool"),
            "FAULTS": program("tests/support/c/faults.so"),
            "CLIENTS": str(programs.get(CLIENTS, TOP / "api/clients")),
        }
        return run(
            ["sh", TOP / "tests/tools/pytest.sh", "--exitfirst", TOP / "tests" / test],
            folder,
            env=environment,
        )


@functools.cache
def seconds_to_pass(build, test):
    """How long the test takes without any bug. None if it fails; its output is printed then."""
    began = time.monotonic()
    done = run_test(build, test, {})
    if done.returncode != 0:
        print(done.stdout)
        return None
    return time.monotonic() - began


def program_with(bug, test):
    """The path in the build of the program that gets the bug."""
    if not is_in_python(test):
        return "tests/" + test
    if bug.name.startswith("tool-"):
        return "src/programs/varve-tool"
    if bug.file.startswith(("programs/cli/", "client/")):
        return "src/programs/varve"
    return "src/programs/varved"


def why_not_caught(build, bug, test):
    """None if the test catches the bug."""
    seconds = seconds_to_pass(build, test)
    if seconds is None:
        return "it fails without the bug too"

    with tempfile.TemporaryDirectory(prefix="varve-bug-") as folder:
        if bug.file.startswith(CLIENTS):
            mutants = {CLIENTS: mutant_clients(bug, pathlib.Path(folder))}
        else:
            program = program_with(bug, test)
            mutants = {program: mutant_program(build, bug, program, pathlib.Path(folder))}
        try:
            done = run_test(
                build, test, mutants, timeout=max(HANG_FACTOR * seconds, HANG_SECONDS_MIN)
            )
        except subprocess.TimeoutExpired:
            return None  # the bug makes it hang

    if done.returncode == 0:
        return "it passes with the bug"
    if is_in_python(test):
        # The first line of the error shows whether the test has failed for the right reason.
        print(*re.findall(r"^E +(.{,150})", done.stdout, re.M)[:1])
        if done.returncode != PYTEST_TESTS_FAILED:
            return f"pytest exits with {done.returncode}"
    return None


def read_commit():
    """The commit of a checkout or of a source archive, whether or not files have been changed."""
    script = TOP / "config/packaging/commit.sh"
    return run(["sh", script], TOP, check=True).stdout.strip().removesuffix("-dirty")


def choose(arguments):
    """The bugs that the command line selects."""
    if arguments.names:
        by_name = {bug.name: bug for bug in BUGS}
        if unknown := set(arguments.names) - set(by_name):
            raise SystemExit(f"no bug is called {', '.join(sorted(unknown))}")
        return [by_name[name] for name in arguments.names]

    bugs = BUGS
    if arguments.tests_in:
        bugs = [bug for bug in BUGS if is_in_python(bug.test) == (arguments.tests_in == "python")]
    if arguments.all or os.environ.get("VARVE_BUDGET") == "long":
        return bugs
    return random.Random(read_commit()).sample(bugs, min(arguments.some, len(bugs)))


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("build", type=pathlib.Path)
    parser.add_argument("--all", action="store_true")
    parser.add_argument("--some", type=int, default=3)
    parser.add_argument("--tests-in", choices=("c", "python"))
    parser.add_argument("--by")
    parser.add_argument("--list", action="store_true")
    parser.add_argument("names", nargs="*")
    arguments = parser.parse_intermixed_args()

    check_up_to_date()
    bugs = choose(arguments)
    if arguments.list:
        print(*(bug.name for bug in bugs), sep="\n")
        return 0

    failed = 0
    for bug in bugs:
        test = arguments.by or bug.test
        if reason := why_not_caught(arguments.build.resolve(), bug, test):
            print(f"NOT CAUGHT: {bug.name} by {test}: {reason}", flush=True)
            failed += 1
        else:
            print(f"caught: {bug.name} by {test}", flush=True)
    print(f"{len(bugs) - failed} passed, {failed} failed, 0 skipped")
    return 1 if failed or not bugs else 0


if __name__ == "__main__":
    sys.exit(main())
