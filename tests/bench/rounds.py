"""What the timed benchmarks in Python share. They write files for table.py to the folder that is
their first argument."""

import os
import sys

SECONDS = int(os.environ.get("SECONDS_EACH") or 5)  # shorter rounds measure mostly noise


def note(table, row, column, figure):
    """Adds one round's figure to the file of this table."""
    with open(os.path.join(sys.argv[1], table), "a", encoding="utf-8") as file:
        print(row, column, figure, sep="\t", file=file)


def processor_seconds(pids):
    ticks = 0
    for pid in pids:
        with open("/proc/%d/stat" % pid, encoding="ascii") as file:
            fields_after_name = file.read().rpartition(") ")[2].split()
        ticks += sum(map(int, fields_after_name[11:13]))  # utime and stime; see proc(5)
    return ticks / os.sysconf("SC_CLK_TCK")


def time_round(row, column, pids, load, *arguments):
    """Calls `load`, which sends requests for SECONDS and returns their rate. Notes that rate in the
    table "rates", and in "costs" the microseconds of processor time that these processes have spent
    on one request. Returns the rate."""
    before = processor_seconds(pids)
    rate = float(load(*arguments))
    note("rates", row, column, rate)
    note("costs", row, column, (processor_seconds(pids) - before) * 1e6 / (rate * SECONDS))
    return rate
