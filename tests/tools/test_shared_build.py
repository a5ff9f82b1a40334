"""Tests how config/quickstart.sh and tests/run.sh share their build. The scripts, Meson and the
compiler are the real ones, but the project has only a server of one line, and one test."""

import contextlib
import os
import shutil
import signal
import subprocess

import pytest

from harness import TOP, until

QUICKSTART, TESTS = "config/quickstart.sh", "tests/run.sh"
COPIED = (
    QUICKSTART,
    TESTS,
    "README.md",
    "config/packaging/shared_build.sh",
    "meson_options.txt",
    "tests/tools/count.py",
    "tests/tools/environment.sh",
    "tests/tools/needed.py",
)
WRITTEN = {
    "config/packaging/dependencies.sh": """
build_packages=
default_cc=$(command -v gcc)
install_packages() { true; }
install_etcd() { true; }
""",
    "meson.build": """
project('small', 'c')
stage = ['sh', meson.project_source_root() / 'stage.sh']
run_command(stage, 'configure', check: true)
subdir('src/programs')
alias_target('product', varved_exe)
if get_option('tests')
  run_command(stage, 'find-check', check: true)
  test('only', find_program('sh'), args: [stage[1], 'test'], depends: varved_exe, timeout: 0)
endif
""",
    "src/programs/meson.build": """
header = custom_target('header', output: 'empty.h', capture: true, command: [stage, 'compile'])
varved_exe = executable('varved', 'varved.c', header)
""",
    # The server prints the macro MARK, and serves until its input ends.
    "src/programs/varved.c": """
#include <stdio.h>
#ifndef MARK
#define MARK 0
#endif
int main(int count, char **arguments)
{
    printf("mark %d\\n", MARK);
    fflush(stdout);
    return count == 1 && getchar() != EOF;
}
""",
    # Tells that a stage is reached. Waits while the test holds it, and fails if the test says so.
    "stage.sh": """
cd "$(dirname "$0")"
touch "reached-$1"
while [ -e "hold-$1" ]; do sleep 0.05; done
[ ! -e "fail-$1" ]
""",
}


class Project:
    """The small project, and the commands that run in it."""

    def __init__(self, top):
        self.top, self.processes = top, []
        for name in (*COPIED, *WRITTEN):
            (top / name).parent.mkdir(parents=True, exist_ok=True)
            # As from a ZIP file, nothing is executable.
            (top / name).write_text(WRITTEN.get(name) or (TOP / name).read_text())

    def start(self, script, **variables):
        """The quickstart's server runs until `finish`."""
        log = self.top / f"log-{len(self.processes)}"
        with open(log, "wb") as file:
            process = subprocess.Popen(
                ["sh", script],
                cwd=self.top,
                env={"PATH": os.environ["PATH"], **variables},
                stdin=subprocess.PIPE,
                stdout=file,
                stderr=file,
                start_new_session=True,
            )
        process.output = log.read_text
        self.processes.append(process)
        return process

    def start_and_hold(self, script, stage):
        (self.top / f"reached-{stage}").unlink(missing_ok=True)
        (self.top / f"hold-{stage}").touch()
        process = self.start(script)
        until((self.top / f"reached-{stage}").exists, process.output)
        return process

    def release(self, stage):
        (self.top / f"hold-{stage}").unlink()

    def run(self, script, status=0, **variables):
        return finish(self.start(script, **variables), status)

    def meson(self, *arguments):
        subprocess.run(["meson", *arguments], cwd=self.top, check=True)

    def builds(self):
        return sorted({path.name for path in self.top.glob("build*")} - {"build-tools"})

    def compiled_at(self):
        (object_file,) = self.top.glob("build/src/**/*.o")
        return object_file.stat().st_mtime_ns


def finish(process, status=0):
    """Waits until the command has exited with this status, and returns its output."""
    process.stdin.close()
    until(lambda: process.poll() is not None, process.output)
    assert process.returncode == status, process.output()
    return process.output()


def kill(process):
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


@pytest.fixture
def project(tmp_path):
    project = Project(tmp_path / "my sources")
    yield project
    for hold in project.top.glob("hold-*"):
        hold.unlink()
    for process in project.processes:
        kill(process)


in_both_orders = pytest.mark.parametrize(
    ("first", "second"), [(QUICKSTART, TESTS), (TESTS, QUICKSTART)]
)


def test_only_users_gcc_and_node_take_precedence_over_debians(project, tmp_path):
    """The environment is read twice, because the gate starts each part with its own script."""
    for name in ("gcc", "node", "python3"):
        (tmp_path / name).write_text(f"#!/bin/sh\necho my {name}\n")
        (tmp_path / name).chmod(0o755)
    (project.top / "show.sh").write_text(
        "top=$PWD; . tests/tools/environment.sh; . tests/tools/environment.sh\n"
        "gcc; cc; node; command -v python3\n"
    )

    output = project.run("show.sh", PATH=f"{tmp_path}:{os.environ['PATH']}")

    assert output.splitlines() == ["my gcc", "my gcc", "my node", "/usr/bin/python3"]


@in_both_orders
def test_the_second_command_compiles_nothing(project, first, second):
    project.run(first)
    compiled_at = project.compiled_at()

    project.run(second)

    assert project.builds() == ["build"]
    assert project.compiled_at() == compiled_at


@in_both_orders
def test_a_command_waits_while_the_other_compiles(project, first, second):
    compiling = project.start_and_hold(first, "compile")

    waiting = project.start(second)
    until(lambda: "Waiting for another command" in waiting.output(), waiting.output)
    project.release("compile")

    finish(compiling)
    finish(waiting)
    assert project.builds() == ["build"]


def test_the_tests_run_while_the_server_does(project):
    server = project.start(QUICKSTART)
    until(lambda: "mark 0" in server.output(), server.output)

    assert "1 passed, 0 failed" in project.run(TESTS)

    assert server.poll() is None
    assert project.builds() == ["build"]


def test_the_server_starts_while_the_tests_run(project):
    project.start_and_hold(TESTS, "test")

    assert "mark 0" in project.run(QUICKSTART)

    assert project.builds() == ["build"]


@in_both_orders
@pytest.mark.parametrize("stage", ["configure", "compile"])
def test_a_killed_command_does_not_break_the_next(project, first, second, stage):
    kill(project.start_and_hold(first, stage))
    project.release(stage)

    project.run(second)
    project.run(first)

    assert project.builds() == ["build"]


def test_a_program_whose_linker_was_killed_is_linked_again(project):
    """As after a power outage. The tests run Meson, which declares all outputs up to date."""
    project.run(QUICKSTART)
    (project.top / "build/compiling-since").touch()
    program = project.top / "build/src/programs/varved"
    later = (project.top / "build/compiling-since").stat().st_mtime + 0.01
    program.write_bytes(b"")
    os.utime(program, (later, later))

    project.run(TESTS)

    assert "mark 0" in project.run(QUICKSTART)


def test_a_daemon_that_the_compiler_starts_does_not_keep_the_lock(project):
    """sccache starts one. This one lives until the test ends."""
    compiler = project.top.parent / "cc"
    compiler.write_text(f'sh "{project.top}/stage.sh" daemon >/dev/null 2>&1 &\nexec gcc "$@"\n')
    (project.top / "hold-daemon").touch()
    project.run(QUICKSTART, status=1, CC=f"sh {compiler}", CFLAGS="-DMARK=undeclared")

    project.run(TESTS, CC=f"sh {compiler}")
    project.run(TESTS, CC=f"sh {compiler}")

    assert "Waiting" not in project.run(QUICKSTART)


def test_a_run_of_the_tests_waits_if_both_folders_are_in_use(project):
    running = [project.start_and_hold(TESTS, "test") for _ in ("build", "build-quick")]

    third = project.start(TESTS)
    until(lambda: "Waiting for another run" in third.output(), third.output)
    project.run(QUICKSTART)  # is not kept waiting
    project.release("test")

    for process in (*running, third):
        finish(process)


def test_the_commands_work_with_a_search_path_for_cd(project):
    for script in (QUICKSTART, TESTS):
        project.run(script, CDPATH=".")


@pytest.mark.parametrize("text", ["/plain/path", "it's $HOME; `id` *", "a\\b\nc", "[::1]:7070", ""])
def test_quoted_text_is_pasted_as_one_word(text):
    script = '. "$top/config/packaging/shared_build.sh"; eval "printf %s. $(shell_quote "$1")"'

    output = subprocess.check_output(
        ["sh", "-c", script, "sh", text], env={**os.environ, "top": TOP}
    )

    assert output.decode() == text + "."


def test_the_quickstart_follows_each_change_of_its_flags(project):
    project.run(TESTS)

    assert "mark 7" in project.run(QUICKSTART, CFLAGS="-DMARK=7")
    assert "mark 8" in project.run(QUICKSTART, CC="gcc -DMARK=8")
    project.run(QUICKSTART, status=1, CFLAGS="-DMARK=undeclared")
    assert "mark 0" in project.run(QUICKSTART)

    assert project.builds() == ["build"]


def test_the_quickstart_does_not_replace_the_programs_of_running_tests(project):
    project.start_and_hold(TESTS, "test")
    compiled_at = project.compiled_at()

    assert "mark 7" in project.run(QUICKSTART, CFLAGS="-DMARK=7")

    assert project.compiled_at() == compiled_at


def test_the_quickstart_works_although_the_tests_cannot_be_configured(project):
    project.run(TESTS)
    (project.top / "fail-find-check").touch()
    (project.top / "meson.build").touch()  # as after an update of the sources

    project.run(QUICKSTART)
    project.run(TESTS, status=1)
    project.run(QUICKSTART)


@pytest.mark.parametrize("how", ["flags", "meson configure", "meson setup"])
def test_the_tests_leave_a_build_with_other_settings_alone(project, how):
    if how == "meson setup":
        project.meson("setup", "build", "-Dc_args=-DMARK=7")
    elif how == "meson configure":
        project.run(QUICKSTART)
        project.meson("configure", "build", "-Dc_args=-DMARK=7")
    assert "mark 7" in project.run(QUICKSTART, CFLAGS="-DMARK=7" if how == "flags" else "")
    compiled_at = project.compiled_at()

    project.run(TESTS)

    assert project.builds() == ["build", "build-quick"]
    assert project.compiled_at() == compiled_at


def test_the_tests_leave_a_build_alone_that_is_not_theirs_to_write(project):
    project.run(QUICKSTART)
    if os.geteuid() == 0:
        shutil.chown(project.top / "build", "nobody")
    else:
        (project.top / "build").chmod(0o555)

    project.run(TESTS)

    assert project.builds() == ["build", "build-quick"]


@pytest.mark.parametrize("script", [QUICKSTART, TESTS])
def test_on_a_mac_a_command_stops_at_once_and_prints_the_readmes_line_for_docker(project, script):
    on_a_mac = ["sh", "-c", 'uname() { echo Darwin; }; . "$0"', script]

    done = subprocess.run(
        on_a_mac,
        cwd=project.top,
        env={"PATH": os.environ["PATH"]},
        input="",
        capture_output=True,
        text=True,
        check=False,
    )

    assert (done.returncode, project.builds()) == (1, [])
    reason, command = done.stderr.splitlines()
    assert "needs Linux" in reason
    # That server has no tokens, so these two must keep other machines and web pages out.
    assert " -p 127.0.0.1:7070:7070 " in command
    assert " -e VARVE_SERVER_NAMES=localhost " in command
