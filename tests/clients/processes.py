"""Programs that a test runs beside itself."""

import subprocess


def start_process(test, command, **options):
    """Like subprocess.Popen. The process is killed when the test ends."""
    process = test.enterContext(subprocess.Popen(command, **options))
    test.addCleanup(process.kill)
    return process


def read_journal(path):
    """The words of each complete line of a file to which such programs append."""
    return [line.split() for line in path.read_text().split("\n")[:-1]]
