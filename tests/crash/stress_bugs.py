"""Runs `varve-tool stress` with the bugs of seeded_bugs.py. It must find each one for which no
reason is given here why it cannot.

    stress_bugs.py BUILD_ROOT [NAME ...]
"""

import pathlib
import sys
import tempfile

from seeded_bugs import BUGS, check_up_to_date, mutant_program, run

TOOL = "src/programs/varve-tool"
SECONDS_MAX = 60  # a run ends at its first wrong result

OUT_OF_REACH = {
    "needs a power cut; after a kill the kernel still has what was not synced": """
        segment-name-not-synced switch-without-sync acknowledged-before-sync table-not-synced
        table-name-not-synced manifest-edit-not-synced revisions-given-twice
        torn-beginning-overlooked durable-before-the-seal flushed-before-the-seal
        lost-end-overlooked new-store-not-named""",
    "needs a damaged or missing file": """
        block-crc-ignored damaged-part-not-saved segment-beyond-overlooked partition-crc-ignored
        repair-takes-obsolete-tables older-table-moved-above-damage
        newer-entries-sink-below-damage older-entries-pass-the-filter salvage-scan-trusts-any-get
        salvage-scan-turns-too-late replaced-file-stays-open needed-log-given-up
        discarding-uncovers-older-values discarding-keeps-an-outdated-entry""",
    "needs a second bug, in a planner": "order-of-age-not-checked",
    "needs a disk that fails or is full": """
        failed-sync-forgiven conflict-with-a-write-that-failed written-behind-a-torn-frame
        failures-never-tried-again failed-manifest-left-behind sweep-before-the-log-is-durable
        sweep-below-a-snapshot leftovers-go-before-the-manifest-is-safe puts-take-the-reserve
        full-disk-is-not-swept tables-too-large-to-sweep log-too-long-to-flush
        reserve-too-small-to-sweep sweep-without-the-reserve expiry-starts-no-sweep
        sweep-keeps-scattered-tombstones no-sweep-is-thorough deletes-use-up-the-reserve
        floor-stays-lowered level0-stops-a-crowded-disk compaction-that-cannot-fit
        flush-that-cannot-fit refused-put-fills-the-disk synced-before-the-seal""",
    "needs a copy of the store": """
        copy-taken-for-its-origin linked-segment-reused copied-files-overlooked""",
    "needs a wall clock that is set": """
        clock-believed expiry-by-a-clock-that-was-set expiry-seen-but-not-saved""",
    "needs range deletions or milliseconds": """
        range-retired-too-early range-applied-below-a-snapshot small-range-misses-a-run
        condition-overlooks-a-range repair-forgets-ranges milliseconds-come-back""",
    "needs a cluster": """
        node-reads-without-a-barrier node-shares-an-earlier-barrier node-calls-a-sent-write-refused
        node-takes-results-of-an-older-entry node-trims-what-one-disk-has node-keeps-a-wrong-file
        node-writes-without-a-fence node-reads-after-a-failed-barrier
        replica-drops-by-unsynced-time replica-position-not-with-data""",
    "needs several groups": """
        move-keeps-what-an-attempt-left move-stops-before-the-freeze move-skips-deletes
        pages-of-other-slots""",
    "needs a follower": """
        follower-skips-a-dropped-segment lost-commit-not-noticed feed-use-not-recorded
        wake-up-misses-a-subtree kept-segments-fill-the-disk""",
    "needs foreign files or processes, or closed standard streams": """
        lock-hangs-on-a-file lock-outlives-the-process files-under-standard-streams
        another-engine-not-recognised planted-link-followed""",
    "needs more than 64 snapshots at once; stress has one for each of at most 64 threads":
        "versions-of-later-snapshots-dropped",
    "needs a manual compaction during a write stall": "manual-look-for-due-work",
    "changes no result, only time, space or the copies in lost/": """
        read-again-without-an-end cut-tail-not-saved covered-tables-stay
        superseded-entries-not-counted release-asks-for-nothing garbage-in-the-way-of-scans-stays
        versions-between-snapshots-stay a-trickle-is-a-load tables-never-partitioned
        garbage-in-a-table-stays expiry-asks-for-nothing deletes-stay-in-an-idle-memtable
        scans-leave-deletes-in-the-memtable large-garbage-stays""",
}
REASONS = {name: reason for reason, names in OUT_OF_REACH.items() for name in names.split()}


def stress(program, seconds):
    with tempfile.TemporaryDirectory(prefix="varve-stress-") as folder:
        return run([program, "stress", "--seconds", str(seconds), "--kill-every", "2s", "./data"],
                   folder, timeout=seconds + 60)


def is_found(build, source_root, bug):
    name, file, old, new, test = bug
    # One bug affects keys of a single size. Those of stress have 40 bytes.
    bug = name, file, old, new.replace("user_key.size == 9", "user_key.size == 40"), test
    with tempfile.TemporaryDirectory(prefix="varve-bug-") as folder:
        program = mutant_program(build, source_root, bug, TOOL, pathlib.Path(folder))
        done = stress(program, SECONDS_MAX)
    found = done.returncode == 1 and "FAILED: " in done.stdout
    print(f"{'found' if found else 'NOT FOUND'}: {name}", *done.stdout.splitlines(), sep="\n    ",
          flush=True)
    return found


def main(build, names):
    source_root = pathlib.Path(__file__).resolve().parents[2]
    check_up_to_date(source_root)
    bugs = {bug[0]: bug for bug in BUGS}
    if unknown := set(names) - set(bugs):
        raise SystemExit(f"no such bugs: {sorted(unknown)}")
    control = stress(build / TOOL, 3)
    if control.returncode != 0:
        raise SystemExit(f"stress fails without a bug:\n{control.stdout}")
    if not names:
        names = [name for name in bugs if name not in REASONS]
        for name in filter(REASONS.get, bugs):
            print(f"out of reach: {name}: {REASONS[name]}")
    found = sum(is_found(build, source_root, bugs[name]) for name in names)
    print(f"{found} found, {len(names) - found} not found, {len(bugs) - len(names)} not tried")
    return 0 if found == len(names) else 1


if __name__ == "__main__":
    sys.exit(main(pathlib.Path(sys.argv[1]).resolve(), sys.argv[2:]))
