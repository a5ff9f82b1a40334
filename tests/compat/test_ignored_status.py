"""The compiler warns about every ignored status in our own build, but not in users' programs."""

import json
import pathlib
import shlex
import subprocess

import pytest

import c_interface
from harness import require, varved_path

pytestmark = pytest.mark.quick

IGNORES_STATUS = """
#include <varve/client.h>
#include <varve/varve.h>

enum varve_status may_fail(void);

int main(void)
{
    may_fail();
}
"""


def test_own_build_warns_about_ignored_status():
    build = pathlib.Path(varved_path()).parents[2]
    database = build / "compile_commands.json"
    require(database.exists(), "the build directory of varved")
    entries = json.loads(database.read_text())
    entry = next(one for one in entries if one["file"].endswith("src/base/status.c"))
    # The sanitizer builds leave warnings to the others, and silence them with -w.
    command = [word for word in shlex.split(entry["command"]) if word != "-w"]
    compiler_and_flags = command[: command.index("-MD")]  # the rest names the files

    done = subprocess.run(
        [*compiler_and_flags, "-fsyntax-only", "-x", "c", "-"],
        input=IGNORES_STATUS,
        cwd=build,
        capture_output=True,
        text=True,
        check=False,
    )

    assert "unused-result" in done.stderr


def test_users_strict_c11_program_may_ignore_status():
    """The program is compiled to assembly, because GCC reports some unused results only then."""
    flags = ["-std=c11", "-Wall", "-Wextra", "-Wpedantic", "-S", "-o", "-"]

    done = c_interface.compile_text(IGNORES_STATUS, *flags)

    assert (done.returncode, done.stderr) == (0, "")
