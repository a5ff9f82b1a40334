"""The steps of life_cycle.sh. Prints a Markdown table with a row for each.

    life_cycle.py DATA_GB DISK_GB LAUNCHER

LAUNCHER executes varved under its memory limit. All files are in TMPDIR, and may never take more
than DISK_GB together.
"""

import collections
import concurrent.futures
import contextlib
import json
import pathlib
import re
import subprocess
import sys
import tempfile
import time

import harness
from cluster.site import new_secret, write_secret
from constants import MIB
from life_cycle_clients import RECORD_BYTES, Clients, Records
from usage import disk_bytes, in_background, measure_process

GB = 10**9
STEADY_S = 180  # the writers fill a memtable in about two minutes
# The store is at rest when no job has ended for this long. It must be quiet for 15 seconds, and
# the next sample of garbage then follows after 10 seconds or more.
REST_S = 60
DELETED_PREFIX = "record/3/"  # a tenth of the store

# The bounds of src/engine/DESIGN.md, for the default settings.
SPACE_BUSY, SPACE_AT_REST, MEMTABLE_BYTES = 2.5, 1.3, 64 * MIB
WRITTEN_PER_CLIENT_BYTE = 55  # the bound also allows for freed bytes; this check is stricter
RUNS_MAX, BYTES_PER_FILE_MIN = 19, 2 * MIB

HEADS = [
    "step",
    "seconds",
    "reads in ms: median, 99 %, maximum",
    "writes in ms, likewise",
    "varved's memory in MiB",
    "the command's",
    "the store's disk in GB",
    "all disk in GB",
]


def format_latencies(seconds):
    if not seconds:
        return ""
    ms = sorted(1000 * value for value in seconds)
    return "%.1f, %.0f, %.0f" % (ms[len(ms) // 2], ms[len(ms) * 99 // 100], ms[-1])


class LifeCycle:
    def __init__(self, data_gb, disk_gb, launcher):
        self.records = Records(round(data_gb * GB) // RECORD_BYTES)
        self.disk_bytes_max = disk_gb * GB
        self.dir = pathlib.Path(tempfile.gettempdir())
        self.bucket, self.restored = self.dir / "bucket", self.dir / "restored"
        self.commands = []  # the processes of varve and varve-tool, in the order of their starts
        self.earlier_stats = []  # the last ones of each varved that was killed
        self.env = {}  # of the commands

        self.start_secured_server(launcher)
        self.clients = Clients(self.daemon, self.create_token("app", "read,write"), self.records)

    # Programs

    def start_secured_server(self, launcher):
        """With the settings that `varve-tool secure` and the systemd unit give it."""
        harness.DEFAULTS.clear()  # the settings of other tests; users have varved's own
        secret = write_secret(self.dir / "secret", new_secret())
        ca_file = self.dir / "ca.pem"
        ca_file.write_text(self.output_of("varve-tool", "cluster", "ca", secret))
        self.admin_token = self.output_of("varve-tool", "cluster", "token", secret).strip()

        daemon = self.daemon = harness.Daemon()
        daemon.tls = harness.client_context(ca_file)
        backup_dir = self.dir / "backups"
        backup_dir.mkdir()
        daemon.args = [
            "--secret-file",
            secret,
            "--peer-url",
            daemon.url,
            "--backup-dir",
            backup_dir,
        ]
        daemon.launcher = [launcher]
        daemon.start()
        self.env = {
            "VARVE_URL": daemon.url,
            "VARVE_CACERT": str(ca_file),
            "VARVE_CLIENT_TOKEN": self.admin_token,
        }

    def start_command(self, program, *args, **streams):
        path = pathlib.Path(harness.varved_path()).with_name(program)
        self.commands.append(
            subprocess.Popen(
                [path, *map(str, args)],
                stdin=subprocess.DEVNULL,
                env=harness.clean_env(self.env),
                **streams,
            )
        )
        return self.commands[-1]

    def output_of(self, program, *args):
        """Runs a command that must succeed. Returns what it has printed, on both streams."""
        process = self.start_command(
            program, *args, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        )
        output = process.communicate()[0]
        assert process.returncode == 0, f"{program} {args}: {output}"
        return output

    def create_token(self, name, scopes):
        return re.search(
            r"(?m)^varve\S+$", self.output_of("varve", "token", "create", name, "--scopes", scopes)
        )[0]

    def request(self, method, target):
        response = self.daemon.request(
            method, target, None, [("Authorization", "Bearer " + self.admin_token)]
        )
        assert response.status < 300, response
        return response

    def stats(self):
        return self.request("GET", "/stats").json()

    def wait_until_bucket_has(self, revision):
        """There is no deadline, because a base takes as long as the store is large."""
        while not any(
            span["first_revision"] <= revision <= span["last_revision"]
            for span in self.bucket_spans()
        ):
            time.sleep(1)

    def bucket_spans(self):
        """The periods that the bucket can restore."""
        process = self.start_command(
            "varve",
            "backup",
            "ls",
            self.bucket,
            "--json",
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
        )
        output = process.communicate()[0]
        return json.loads(output)["spans"] if output else []

    # The steps

    def make_first_base(self):
        with open(self.dir / "backup.log", "wb") as log:
            self.backup = self.start_command(
                "varve", "backup", "to", self.bucket, "--keep=14d", stderr=log
            )
        while not self.bucket_spans():
            assert self.backup.poll() is None, "the backup has exited"
            time.sleep(1)

    def kill_and_restart(self):
        self.earlier_stats.append(self.stats())
        self.daemon.kill()
        self.daemon.start()

    def wait_for_backup(self):
        self.wait_until_bucket_has(self.stats()["store"]["revision"])

    def delete_wrong_range(self):
        self.clients.deleted_prefix = DELETED_PREFIX
        response = self.request("DELETE", "/kv?prefix=" + DELETED_PREFIX)
        self.mistake = int(response.header("X-Varve-Revision"))
        self.wait_until_bucket_has(self.mistake)

    def undo(self):
        self.output_of(
            "varve",
            "backup",
            "undo",
            self.bucket,
            DELETED_PREFIX,
            "--yes",
            "--until",
            self.mistake - 1,
        )
        self.clients.deleted_prefix = None

    def restore(self):
        output = self.output_of("varve-tool", "restore", self.bucket, self.restored)
        self.restored_revision = int(re.search(r"restored .*: revision (\d+)", output)[1])

    def wait_until_at_rest(self):
        jobs, worked_at = None, time.monotonic()
        while time.monotonic() < worked_at + REST_S:
            time.sleep(1)
            now = self.stats()["compaction"]
            if now["running"] or jobs != (now["flushes"], now["compactions"]):
                jobs, worked_at = (now["flushes"], now["compactions"]), time.monotonic()

    def check_export(self, place, versions):
        process = self.start_command("varve", "--url", place, "export", stdout=subprocess.PIPE)
        self.records.check_export(process.stdout, versions)
        assert process.wait() == 0

    # Measuring and checking

    def step(self, name, action, *args, interrupts_clients=False):
        """Runs `action` in a thread, measures each second meanwhile, and prints the step's row."""
        peaks, began = collections.Counter(), time.monotonic()
        first_command = len(self.commands)
        working = in_background(action, *args)
        while not working.done():
            peaks |= self.measure(self.commands[first_command:])
            self.clients.check()
            concurrent.futures.wait([working], timeout=1)
        seconds = time.monotonic() - began
        working.result()

        latencies, failures = self.clients.take_figures()
        print(
            "| %s | %.1f | %s | %s | %d | %s | %.1f | %.1f |"
            % (
                name,
                seconds,
                format_latencies(latencies["read"]),
                format_latencies(latencies["write"]),
                peaks["varved"] // MIB,
                peaks["command"] // MIB or "",
                peaks["store"] / GB,
                peaks["all"] / GB,
            )
        )
        assert self.daemon.alive(), "varved has exited"
        assert interrupts_clients or not failures, f"requests have failed: {failures[:3]}"
        assert peaks["all"] <= self.disk_bytes_max, "the files take too much disk"

    def measure(self, commands):
        def memory_of(process):
            with contextlib.suppress(OSError, KeyError):  # it has just exited
                return measure_process(process.pid)["memory"]
            return 0

        running = [process for process in commands if process.returncode is None]
        return collections.Counter(
            varved=memory_of(self.daemon.process),
            command=max(map(memory_of, running), default=0),
            store=disk_bytes(self.daemon.data_dir),
            all=disk_bytes(self.dir),
        )

    def check_bounds(self, space_factor, extra_bytes):
        """Returns a sentence with the figures."""
        stats = self.stats()
        lives = [*self.earlier_stats, stats]  # the counters begin anew with each start
        live_bytes = self.records.count * RECORD_BYTES
        table_bytes, files = stats["disk"]["table_bytes"], stats["disk"]["tables"]
        runs = sum(level["runs"] for level in stats["levels"])
        written = sum(
            life["compaction"]["flush_bytes"] + life["compaction"]["bytes_written"]
            for life in lives
        ) / sum(life["store"]["user_write_bytes"] for life in lives)

        figures = (
            "The tables take %.2f times the live data, in %d runs and %d files, and %.2f "
            "bytes were written for each byte put."
            % (table_bytes / live_bytes, runs, files, written)
        )
        assert table_bytes <= space_factor * live_bytes + extra_bytes, figures
        assert written <= WRITTEN_PER_CLIENT_BYTE, figures
        assert runs <= RUNS_MAX and files <= table_bytes / BYTES_PER_FILE_MIN + 2 * runs, figures
        return figures

    def kill_programs(self):
        self.clients.must_stop.set()
        for process in self.commands:
            process.kill()
            process.wait()
        self.daemon.kill()

    def print_logs(self):
        """Without the lines for each request and each compaction, of which there are hundreds."""
        for line in self.daemon.log().splitlines():
            if not re.search(" info (audit|compacted|request) ", line):
                print(line, file=sys.stderr)
        with contextlib.suppress(FileNotFoundError):
            print((self.dir / "backup.log").read_text(), file=sys.stderr)

    def run(self):
        print("| " + " | ".join(HEADS) + " |\n" + "|---" * len(HEADS) + "|")
        self.step("load, in batches of 1,000", self.clients.load)

        self.clients.start()
        self.step("steady use", time.sleep, STEADY_S)
        busy = self.check_bounds(SPACE_BUSY, 4 * MEMTABLE_BYTES)
        self.step("`varve backup to`: the first base", self.make_first_base)
        self.step("kill -9, until it is ready", self.kill_and_restart, interrupts_clients=True)
        self.step("the backup catches up", self.wait_for_backup, interrupts_clients=True)
        self.step("a wrong delete of a tenth", self.delete_wrong_range)
        self.step("`varve backup undo`", self.undo)
        self.step("the backup catches up", self.wait_for_backup)
        self.step("`varve-tool restore`", self.restore)
        self.check_bounds(SPACE_BUSY, 4 * MEMTABLE_BYTES)
        self.clients.stop()
        self.clients.take_figures()

        self.step("coming to rest", self.wait_until_at_rest)
        at_rest = self.check_bounds(SPACE_AT_REST, 0)
        self.step(
            "export and check the store", self.check_export, self.daemon.url, self.records.versions
        )
        self.step(
            "export and check the restore",
            self.check_export,
            self.restored,
            self.records.versions_at(self.restored_revision),
        )
        assert len(self.bucket_spans()) == 1, "the backup has a gap"
        print(f"\nAfter the load: {busy}\nAt rest: {at_rest}")
        print(f"{len(self.records.writes):,} acknowledged writes after the load; none is lost.")


def main():
    life = LifeCycle(float(sys.argv[1]), int(sys.argv[2]), sys.argv[3])
    try:
        life.run()
    finally:
        life.kill_programs()
        life.print_logs()


if __name__ == "__main__":
    main()
