"""A plugin of pytest: with --forced, each Daemon is a varved that takes its rare paths at random.

tests/server/forced/README.md explains that. A failure shows the end of its test's trace, and the
command that replays it.
"""

import os
import pathlib
import shlex
import tempfile
import zlib

import pytest

import harness

# The markers of the tests that each mode leaves out.
MODES = {"normal": {"unforced"}, "tiny": {"unforced", "normal_limits"}}
TRACE_LINES = 60


def pytest_addoption(parser):
    parser.addoption(
        "--forced", choices=MODES, help="force the server's rare paths, with normal or tiny limits"
    )


def pytest_collection_modifyitems(config, items):
    left_out = MODES.get(config.getoption("forced"), {"forced_only"})
    deselected = [item for item in items if any(map(item.get_closest_marker, left_out))]
    config.hook.pytest_deselected(items=deselected)
    items[:] = [item for item in items if item not in deselected]


@pytest.fixture(autouse=True, scope="module")
def forced_servers(request):
    """Each file has a seed of its own, and new servers. So it can be replayed alone."""
    mode = request.config.getoption("forced")
    if mode is None:
        yield
        return

    seed = zlib.crc32(request.path.name.encode(), harness.SEED)
    with tempfile.NamedTemporaryFile(prefix="varve-trace-") as trace:
        os.environ.update(FORCED_SEED=str(seed), FORCED_TRACE=trace.name)
        harness.FORCED_PROGRAM = harness.require_built("VARVED_FORCED_" + mode.upper())
        yield
        del os.environ["FORCED_TRACE"]


def pytest_runtest_setup():
    if "FORCED_TRACE" in os.environ and os.path.exists(os.environ["FORCED_TRACE"]):
        os.truncate(os.environ["FORCED_TRACE"], 0)


def replay_command(item):
    """It runs the whole file, because the tests before have used the same server."""
    names = ("VARVED", "VARVED_LOOPS", "VARVE_BUDGET")
    variables = [f"{name}={shlex.quote(os.environ[name])}" for name in names if name in os.environ]
    words = ["pytest", "--forced=" + item.config.getoption("forced"), str(item.path)]
    if item.config.option.markexpr:
        words += ["-m", item.config.option.markexpr]
    return " ".join([*variables, f"VARVE_SEED={harness.SEED}", shlex.join(words)])


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item):
    report = (yield).get_result()
    if not report.failed or item.config.getoption("forced") is None:
        return
    if "FORCED_TRACE" in os.environ:
        lines = pathlib.Path(os.environ["FORCED_TRACE"]).read_text().splitlines()
        report.sections.append(("forced paths", "\n".join(lines[-TRACE_LINES:])))
    report.sections.append(("to replay it", replay_command(item)))
