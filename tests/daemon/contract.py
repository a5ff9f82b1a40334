"""The black-box tests of the daemon and of the programs that talk to it.

Usage: contract.py [NAME[.CLASS[.TEST]]...] runs case_NAME.py of any folder, by default all of them.

The environment variable VARVED names the daemon's program. Prints the number of tests at the end.
Exits 77 if none could run.
"""

import glob
import os
import sys
import unittest

HERE = os.path.dirname(os.path.abspath(__file__))
FOLDERS = glob.glob(HERE + "/*/") + [HERE + "/../programs/", HERE + "/../golden/"]
sys.path[:0] = [HERE] + FOLDERS

from harness import Case  # noqa: E402

EXIT_SKIPPED = 77


class Result(unittest.TextTestResult):
    """Prints the daemon's log with each failure."""

    passed = 0  # testsRun does not tell, because it leaves out classes that skip as a whole

    def addSuccess(self, test):
        super().addSuccess(test)
        self.passed += 1

    def _log(self):
        if Case.daemon is not None:
            self.stream.writeln(Case.daemon.log_tail())

    def addFailure(self, test, err):
        super().addFailure(test, err)
        self._log()

    def addError(self, test, err):
        super().addError(test, err)
        self._log()


def test_ids(results):
    """All subtests of a test count as that one test."""
    return {getattr(test, "test_case", test).id() for test, _ in results}


def load(name):
    """The tests with this name. A module that skips while it is imported counts as one test."""
    try:
        return unittest.defaultTestLoader.loadTestsFromName(name)
    except unittest.SkipTest as missing:
        def skip(reason=str(missing)):
            raise unittest.SkipTest(reason)
        skip.__name__ = name
        return unittest.FunctionTestCase(skip)


def main(names):
    modules = ["case_" + name for name in names] or sorted(
        os.path.basename(path)[:-3] for folder in FOLDERS
        for path in glob.glob(folder + "case_*.py"))
    suite = unittest.TestSuite(map(load, modules))
    result = unittest.TextTestRunner(stream=sys.stdout, verbosity=2, resultclass=Result).run(suite)
    problems = []
    if Case.daemon is not None:
        try:
            Case.daemon.stop()
        except AssertionError as error:
            problems.append(str(error))
            print(error)
        Case.daemon.remove()
    broken = test_ids(result.failures + result.errors)
    failed, skipped = len(broken) + len(problems), len(test_ids(result.skipped) - broken)
    passed = result.passed
    print("%d passed, %d failed, %d skipped" % (passed, failed, skipped))
    if failed:
        return 1
    return 0 if passed else EXIT_SKIPPED


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
