#!/usr/bin/env python3
"""Mutation testing: checks that each mutant in mutants.py is caught by the test that it names.

A mutant is one wrong edit of one source file. The file is compiled with the edit by the build's own
command, and the test program is linked with it in front of the engine's library. The mutant is
caught if its test passes without it, and fails or hangs with it. A mutant of a client for Python or
JavaScript goes into a copy of api/clients, which the test finds in the variable CLIENTS.

    mutation_testing.py BUILD_ROOT [--all | --some N] [--tests-in c|python] [--by TEST] [--list]
                        [NAME ...]

Without --all or names, N mutants run (default 3). The commit of the sources selects them, so each
commit tries others, and a failure can be repeated. VARVE_BUDGET=long means --all. --tests-in takes
only mutants whose test is in that language. --by names another test, such as
cluster/test_machine_faults.py for the mutants of a node. --list only prints the names.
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

import mutants
import promise_mutants
import simulated_mutants

Mutant = collections.namedtuple("Mutant", "name file original replacement test")
MUTANTS = [
    Mutant(*row) for table in (mutants, promise_mutants, simulated_mutants) for row in table.MUTANTS
]
TOP = pathlib.Path(__file__).resolve().parents[2]
# A test in Python may be followed by this option of pytest, and then runs that program.
FORCED_OPTION, FORCED_PROGRAM = " --forced=normal", "tests/server/forced/varved-forced-normal"
CLIENTS = "../api/clients"  # from src, like the file of a mutant
# With its mutant, a test in C counts as hung after this multiple of its time without the mutant.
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


def compile_entry(build, source, link):
    """The build's own command for a source. If the build compiles it several times, this is the one
    for the object or the library that the command `link` uses."""
    for entry in json.loads((build / "compile_commands.json").read_text()):
        file = (pathlib.Path(entry["directory"]) / entry["file"]).resolve()
        target = entry["output"].partition(".p/")[0]  # Meson keeps its objects in TARGET.p
        if file == source.resolve() and target in link:
            return entry
    raise SystemExit(f"{source}: the build does not compile it")


def link_command(build, program):
    text = run(["ninja", "-t", "commands", program], build).stdout.strip().splitlines()
    if not text:
        raise SystemExit(f"{program}: the build does not know it")
    return shlex.split(text[-1])


def mutant_object(build, mutant, link, folder):
    """Compiles the mutant's file with its edit. Returns the path of the object in `folder`."""
    source = TOP / "src" / mutant.file
    edited = folder / source.name
    edited.write_text(source.read_text().replace(mutant.original, mutant.replacement))

    entry = compile_entry(build, source, link)
    command = shlex.split(entry["command"])
    output = folder / (edited.stem + ".o")
    for index, word in enumerate(command):
        if word == "-o":
            command[index + 1] = str(output)
        elif word in ("-MF", "-MQ"):
            command[index + 1] = str(folder / "depend")
        elif (pathlib.Path(entry["directory"]) / word).resolve() == source.resolve():
            command[index] = str(edited)
    done = run(command + ["-Wno-error"], entry["directory"])
    if done.returncode != 0:
        raise SystemExit(f"{mutant.name}: does not compile\n{done.stdout}")
    return output


def check_up_to_date():
    """Checks that the edits of all mutants still apply, not only of those that run today."""
    for mutant in MUTANTS:
        count = (TOP / "src" / mutant.file).read_text().count(mutant.original)
        if count != 1:
            raise SystemExit(
                f"{mutant.name}: {mutant.file} has the line {count} times; update the mutant"
            )


def mutant_program(build, mutant, program, folder):
    """Links a program of the build with the mutant, and returns its path in `folder`."""
    command = link_command(build, program)
    object_file = mutant_object(build, mutant, command, folder)
    executable = folder / "test"

    # A program's own objects are in no library, so the original one has to be left out.
    original_object = "/%s.o" % mutant.file.removeprefix("programs/").replace("/", "_")
    command = [word for word in command if not word.endswith(original_object)]
    at = command.index("-o")
    command[at + 1] = str(executable)
    # The linker uses the first definition of a symbol, so the object file precedes the
    # libraries.
    command.insert(at + 2, str(object_file))
    linked = run(command, build)
    if linked.returncode != 0:
        raise SystemExit(f"{mutant.name}: does not link\n{linked.stdout}")
    return executable


def mutant_clients(mutant, folder):
    """Copies the clients with the mutant, and returns their path in `folder`."""
    copy = shutil.copytree(
        TOP / "src" / CLIENTS,
        folder / "clients",
        copy_function=shutil.copyfile,
        ignore=shutil.ignore_patterns("node_modules", "__pycache__"),
    )
    edited = copy / pathlib.Path(mutant.file).relative_to(CLIENTS)
    edited.write_text(edited.read_text().replace(mutant.original, mutant.replacement))
    return copy


def is_in_python(test):
    return ".py" in test


def run_test(build, test, programs, timeout=None):
    """Runs a test with the programs of the build, and returns the completed process. `programs`
    maps the paths of some of them in the build, or CLIENTS, to replacements."""

    def program(path):
        return str(programs.get(path, build / path))

    with tempfile.TemporaryDirectory(prefix="varve-mutant-") as folder:
        environment = dict(os.environ, CK_FORK="no", TMPDIR=folder)
        # A test must catch its mutant with its standard budget and seed, whichever suite runs.
        for name in ("VARVE_BUDGET", "VARVE_SEED", "PYTEST_ADDOPTS"):
            environment.pop(name, None)
        if test.startswith("simulation/") and programs:
            # Any change of the code shifts the seeds, so the simulation gets as many as it needs.
            # One failed seed is enough, and the simulation reports a hang by itself.
            environment |= {"VARVE_BUDGET": "long", "VARVE_FAILURES": "1"}
            timeout = None
        if not is_in_python(test):
            return run([program("tests/" + test)], folder, env=environment, timeout=timeout)

        environment |= {
            "VARVED": program("src/programs/varved"),
            "VARVED_FORCED_NORMAL": program(FORCED_PROGRAM),
            "VARVE": program("src/programs/varve"),
            "VARVE_TOOL": program("src/programs/varve-tool"),
            "FAULTS": program("tests/support/c/faults.so"),
            "GAUGES": program("tests/support/c/gauges.so"),
            "CLIENTS": str(programs.get(CLIENTS, TOP / "api/clients")),
        }
        path, *options = test.split()
        return run(
            ["sh", TOP / "tests/tools/pytest.sh", "--exitfirst", TOP / "tests" / path, *options],
            folder,
            env=environment,
        )


@functools.cache
def seconds_to_pass(build, test):
    """How long the test takes without any mutant. None if it fails; its output is printed then."""
    began = time.monotonic()
    done = run_test(build, test, {})
    if done.returncode != 0:
        print(done.stdout)
        return None
    return time.monotonic() - began


def program_with(mutant, test):
    """The path in the build of the program that gets the mutant."""
    if not is_in_python(test):
        return "tests/" + test
    if test.endswith(FORCED_OPTION):
        return FORCED_PROGRAM
    if mutant.name.startswith("tool-"):
        return "src/programs/varve-tool"
    if mutant.file.startswith(("programs/cli/", "client/")):
        return "src/programs/varve"
    return "src/programs/varved"


def why_not_caught(build, mutant, test):
    """None if the test catches the mutant."""
    seconds = seconds_to_pass(build, test)
    if seconds is None:
        return "it fails without the mutant too"

    with tempfile.TemporaryDirectory(prefix="varve-mutant-") as folder:
        if mutant.file.startswith(CLIENTS):
            programs = {CLIENTS: mutant_clients(mutant, pathlib.Path(folder))}
        else:
            program = program_with(mutant, test)
            programs = {program: mutant_program(build, mutant, program, pathlib.Path(folder))}
        try:
            done = run_test(
                build, test, programs, timeout=max(HANG_FACTOR * seconds, HANG_SECONDS_MIN)
            )
        except subprocess.TimeoutExpired:
            return None  # the mutant makes it hang

    if done.returncode == 0:
        return "it passes with the mutant"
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
    """The mutants that the command line selects."""
    if arguments.names:
        by_name = {mutant.name: mutant for mutant in MUTANTS}
        if unknown := set(arguments.names) - set(by_name):
            raise SystemExit(f"no mutant is called {', '.join(sorted(unknown))}")
        return [by_name[name] for name in arguments.names]

    candidates = MUTANTS
    if arguments.tests_in:
        candidates = [
            mutant
            for mutant in MUTANTS
            if is_in_python(mutant.test) == (arguments.tests_in == "python")
        ]
    if arguments.all or os.environ.get("VARVE_BUDGET") == "long":
        return candidates
    return random.Random(read_commit()).sample(candidates, min(arguments.some, len(candidates)))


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
    chosen = choose(arguments)
    if arguments.list:
        print(*(mutant.name for mutant in chosen), sep="\n")
        return 0

    failed = 0
    for mutant in chosen:
        test = arguments.by or mutant.test
        if reason := why_not_caught(arguments.build.resolve(), mutant, test):
            print(f"NOT CAUGHT: {mutant.name} by {test}: {reason}", flush=True)
            failed += 1
        else:
            print(f"caught: {mutant.name} by {test}", flush=True)
    print(f"{len(chosen) - failed} passed, {failed} failed, 0 skipped")
    return 1 if failed or not chosen else 0


if __name__ == "__main__":
    sys.exit(main())
