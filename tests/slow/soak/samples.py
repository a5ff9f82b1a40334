"""Measures the programs of the soak, and checks the series of these samples.

A sample is a dict with `minute`, `cycle` (from 1), `phase`, `seconds_left` in that phase, `alerts`,
and `figures`, which is {name of the figure: {whose it is: its value}}. Sizes are in bytes.
"""

import collections
import itertools
import re
import statistics

from usage import disk_bytes, measure_process

MIB = 1 << 20
MEMTABLE_BYTES = 64 * MIB
# The bounds of src/engine/DESIGN.md. For writes this check is stricter: the design allows a factor
# of 57, and more for freed bytes.
SPACE_BUSY, SPACE_AT_REST, WRITE_FACTOR = 2.5, 1.3, 42

# What must level off, with the noise that is allowed for: a factor, and an amount on top of it.
LEVELS = {
    "memory": (1.15, 16 * MIB),
    "descriptors": (1.15, 8),
    "threads": (1, 3),
    "disk": (1.25, 0),
}
# The newest base, one for the retention period, and one in case the clock has jumped.
BASES_KEPT = 3
IDLE_BACKUP_MEMORY_MAX = 32 * MIB
# What must stand still in the last minute of an idle phase.
STILL = ("tables written", "log lines", "bucket requests")


def measure_node(node):
    """The figures of a varved: those of its process, its files and its engine."""
    metrics = collections.Counter()
    text = node.request("GET", "/metrics").body.decode()
    for name, value in re.findall(r"(?m)^varve_(\w+)(?:\{.*\})? (\S+)$", text):
        metrics[name] += float(value)
    return measure_process(node.process.pid) | {
        "disk": disk_bytes(node.data_dir),
        "log lines": node.log().count("\n"),
        "tables": metrics["table_bytes"],
        "tables written": metrics["flush_bytes_total"] + metrics["compaction_written_bytes_total"],
        "clients wrote": metrics["user_write_bytes_total"],
        "block cache": metrics["cache_bytes"],
        "open tables": metrics["tables_open"],
    }


def is_idle_end(sample):
    """Whether it is from the last minute of an idle phase."""
    return sample["phase"] == "idle" and sample["seconds_left"] <= 60


def find_alerts(samples):
    """An alert that is still pending after an idle phase would fire if that lasted longer."""
    for sample in samples:
        for name, state in sample["alerts"]:
            if state == "firing" or is_idle_end(sample):
                yield f"{name} is {state} in cycle {sample['cycle']}"


def find_broken_bounds(samples):
    for sample in samples:
        figures = sample["figures"]
        live = figures["live"]["subscriber"]
        is_at_rest = sample["phase"] != "busy" and sample["seconds_left"] <= 60
        limit = SPACE_AT_REST * live if is_at_rest else SPACE_BUSY * live + 4 * MEMTABLE_BYTES
        for node, tables in figures["tables"].items():
            where = f"{node}, {sample['phase']} phase of cycle {sample['cycle']}"
            if tables > limit:
                yield f"{where}: the tables are too large"
            if figures["tables written"][node] > WRITE_FACTOR * figures["clients wrote"][node]:
                yield f"{where}: too many tables were written"


def find_growth(samples):
    """Compares the last cycle with those of the first half, when busy and when idle. The cycles
    are alike, so what grows in an hour continues for months."""
    last_cycle = samples[-1]["cycle"]
    moments = {
        "busy": [sample for sample in samples if sample["phase"] == "busy"],
        "idle": [sample for sample in samples if is_idle_end(sample)],
    }
    for (when, chosen), (name, (factor, amount)) in itertools.product(
        moments.items(), LEVELS.items()
    ):
        for owner in samples[-1]["figures"][name]:
            # Means, because it is chance whether a sample meets a short peak.
            means = [
                statistics.mean(sample["figures"][name][owner] for sample in cycle)
                for _, cycle in itertools.groupby(chosen, lambda sample: sample["cycle"])
            ]
            before, now = max(means[: last_cycle // 2 + 1]), means[-1]
            if now > before * factor + amount:
                yield f"{name} of {owner} grows: when {when}, from {before:,.0f} to {now:,.0f}"


def find_unpruned(samples):
    """The bucket keeps its last bases, and the changes since the oldest of them. The files that
    only pruned bases name stay for a week, so an hour says nothing about those."""
    idle = [sample for sample in samples if is_idle_end(sample)]
    if any(sample["figures"]["bases"]["backup"] > BASES_KEPT for sample in idle):
        yield "the bucket keeps too many bases"

    when_full = next(sample for sample in idle if sample["cycle"] == BASES_KEPT)
    before, now = (sample["figures"]["changes"]["backup"] for sample in (when_full, idle[-1]))
    if now > 1.25 * before:  # the same noise as for a disk in LEVELS
        yield f"the changes in the bucket grow from {before:,} to {now:,} bytes"


def find_kept_buffers(samples):
    for sample in filter(is_idle_end, samples):
        if sample["figures"]["memory"]["backup"] > IDLE_BACKUP_MEMORY_MAX:
            yield f"the backup keeps its buffers while idle in cycle {sample['cycle']}"


def find_work_without_cause(samples):
    for cycle, minute in itertools.groupby(filter(is_idle_end, samples), lambda s: s["cycle"]):
        first, *_, last = (sample["figures"] for sample in minute)
        for name in STILL:
            for owner, value in last[name].items():
                if more := value - first[name][owner]:
                    yield f"{name} of {owner}: {more:,.0f} more while idle in cycle {cycle}"


def find_problems(samples):
    """Returns a sentence for each promise that the samples break."""
    checks = (
        find_alerts,
        find_broken_bounds,
        find_growth,
        find_unpruned,
        find_kept_buffers,
        find_work_without_cause,
    )
    return sorted({problem for check in checks for problem in check(samples)})
