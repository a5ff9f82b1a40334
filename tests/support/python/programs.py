"""Runs the programs varve and varve-tool."""

import subprocess

import harness
from harness import require_built

TIMEOUT_S = 60


def varve_path():
    return harness.require_built("VARVE")


def unless_given(option, args):
    """Returns a list with `option`, a default such as "--timeout=50s", or an empty list if `args`
    include that option, because varve rejects a second value."""
    name = option.partition("=")[0]
    return [] if any(str(arg).partition("=")[0] == name for arg in args) else [option]


def run_varve(url, *args, given=b"", launcher=(), **more):
    """Runs varve with `given` as its input. Returns the CompletedProcess, whose output and errors
    are bytes."""
    env = harness.clean_env({"VARVE_URL": url, **more.pop("env", {})})
    return subprocess.run(
        [*launcher, varve_path(), *args],
        env=env,
        input=given,
        capture_output=True,
        timeout=TIMEOUT_S,
        check=False,
        **more,
    )


def run_varve_tool(*args):
    """Returns the CompletedProcess. Its `stdout` has the errors too."""
    path = require_built("VARVE_TOOL")
    return subprocess.run(
        [path, *args], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=120, check=False
    )
