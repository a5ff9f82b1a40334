"""Tells the tests in Python which build to run, and cleans up after each of their files.

The environment variable VARVED names the server's program. By default that is the newest one in
the folders build* at the top of the sources. The other programs come from the same build, unless
their own variables are set.

It also adds to the report of a failure: the name of the subTest, and the log of the shared daemon.
A run that has skipped all its tests exits with 77, so that Meson reports it as skipped.
"""

import contextlib
import os
import pathlib
import random
import signal
import unittest

import pytest

import harness

pytest_plugins = ["forced_paths"]

PROGRAMS = {
    "VARVE": "src/programs/varve",
    "VARVE_TOOL": "src/programs/varve-tool",
    "VARVED_NEXT": "tests/cluster/varved-next",
    "VARVED_FORCED_NORMAL": "tests/server/forced/varved-forced-normal",
    "VARVED_FORCED_TINY": "tests/server/forced/varved-forced-tiny",
    "COUNTERS": "tests/server/counters",
    "LOCKSTEP": "tests/server/lockstep",
    "CONTRACT_OF_ETCD": "tests/simulation/cluster/contract_of_etcd",
    "CONTRACT_OF_MODEL": "tests/simulation/cluster/contract_of_model",
    "FAULTS": "tests/support/c/faults.so",
    "GAUGES": "tests/support/c/gauges.so",
    "SCARCE_MEMORY": "tests/support/c/scarce_memory.so",
}
EXIT_SKIPPED = 77
PLAIN_SUBTEST = unittest.TestCase.subTest


@contextlib.contextmanager
def subtest_that_names_failures(test, *names, **values):
    """Replaces TestCase.subTest. Before version 9, pytest ends a test at its first failing case,
    and does not say which one that is. So the exception gets a note, which Python prints below its
    message from version 3.11 on."""
    with PLAIN_SUBTEST(test, *names, **values):
        try:
            yield
        except BaseException as error:
            # A case may be a value of megabytes, so each part is shortened.
            parts = ["%.200r" % (name,) for name in names]
            parts += ["%s=%.200r" % pair for pair in values.items()]
            error.__notes__ = [*getattr(error, "__notes__", []), "in the case " + ", ".join(parts)]
            raise


def pytest_configure():
    unittest.TestCase.subTest = subtest_that_names_failures

    # A script's background job ignores SIGINT, and so would the programs that tests interrupt.
    if signal.getsignal(signal.SIGINT) == signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)

    built = harness.TOP.glob("build*/src/programs/varved")
    varved = os.environ.get("VARVED") or max(built, key=os.path.getmtime, default=None)
    if varved is None:
        return  # the tests that need it say so
    os.environ["VARVED"] = os.path.abspath(varved)

    build = pathlib.Path(varved).absolute().parent.parent.parent
    for variable, path in PROGRAMS.items():
        if (build / path).exists():
            os.environ.setdefault(variable, str(build / path))

    # `sh tests/run.sh` unpacks etcd and other tools beside its builds.
    for folder in ("build-tools", "build-tools/npm/node_modules/.bin"):
        os.environ["PATH"] += os.pathsep + str(build.parent / folder)


def pytest_report_header():
    return "varved: " + os.environ.get("VARVED", "not built")


@pytest.hookimpl(hookwrapper=True)
def pytest_collection():
    harness.IS_COLLECTING = True
    yield
    harness.IS_COLLECTING = False


def pytest_sessionfinish(session):
    # A worker of pytest-xdist has no reporter, and its status does not matter.
    reporter = session.config.pluginmanager.get_plugin("terminalreporter")
    if reporter is None or session.exitstatus != pytest.ExitCode.OK:
        return
    if reporter.stats.get("skipped") and not reporter.stats.get("passed"):
        session.exitstatus = EXIT_SKIPPED


@pytest.fixture(autouse=True, scope="module")
def shared_daemon():
    """Stops the daemon that the tests of a file have shared. It must exit cleanly."""
    yield
    daemon, harness.Case.daemon = harness.Case.daemon, None
    if daemon is not None:
        try:
            daemon.stop()
        finally:
            daemon.remove()


def pytest_runtest_setup(item):
    # A test gets the same random numbers, whichever tests have run before it.
    random.seed(harness.SEED)
    harness.RUNS_ALONE = item.get_closest_marker("races_timer") is not None


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport():
    """Shows the log of the shared daemon with a failure."""
    report = (yield).get_result()
    if report.failed and harness.Case.daemon is not None:
        report.sections.append(("shared daemon", harness.Case.daemon.log_tail()))
