"""What the tests of continuous backups share beyond buckets.py.

`varve backup to`, here the sender, keeps a store in a bucket. A base is a full backup, which
consists of files. Changes are objects with the commits that follow. A span is a period that can be
restored without a gap. src/offsite/README.md explains the design.
"""

import contextlib
import json
import os
import shutil
import tempfile
import threading
import time

import harness
from buckets import BucketCase, ServerCase, export
from cli_case import DAY_S, HOUR_S, UNREACHABLE_URL
from nemesis import fault_switches
from programs import run_varve

YEAR_S = 365 * DAY_S
# A restore skips a random number of revisions, but far fewer than this.
HUGE_REVISION = 2**50
BASE_IS_COMPLETE = "is complete"  # in the sender's log
REPORT_DELAY_S = 1  # a report of the backup's age may take so long to reach the server


def time_ms_of_base(path):
    """The time in the name of a base, which is REVISION-TIME.zst."""
    return int(path.stem.split("-")[1])


def modified_at_ms(daemon, key):
    _value, time_ms, _expiry = export(daemon)[key.encode()]
    return time_ms


def wait_until_later_than(time_ms):
    """Afterwards, a write to a single server gets a later time."""
    harness.until(lambda: time.time() * 1000 > time_ms + 2)


def revision_of_next_write(store):
    """Puts the key "new" into the store in this directory."""
    return json.loads(run_varve(str(store), "put", "new", "v", "--json").stdout)["revision"]


def with_flipped_bit(content, offset):
    damaged = bytearray(content)
    damaged[offset] ^= 1
    return bytes(damaged)


def cut_last_byte(path):
    path.write_bytes(path.read_bytes()[:-1])


def wait_for_more_log_lines(sender, text, count):
    """Waits until the sender has logged `text` so many more times."""
    goal = sender.log().count(text) + count
    sender.until(lambda: sender.log().count(text) >= goal)


def wait_for_more_bases(sender, count):
    wait_for_more_log_lines(sender, BASE_IS_COMPLETE, count)


def wait_until_changes_are_dropped(daemon, since):
    """For a daemon with --changes-keep-bytes=0, whose feed then responds with 410 Gone."""
    harness.until(lambda: daemon.request("GET", "/changes?wait=0&since=%d" % since).status == 410)


# Hooks for FolderAsS3. Each returns the status of a refusal, or None.


def accept_all(_method, _key):
    return None


def refuse_new_bases(method, key):
    return 403 if method == "PUT" and "/base/" in key else None


class OffsiteCase(ServerCase):
    """Each test has a new server and an empty folder as its bucket. A put without a value writes
    "v", and the first write has revision 1."""

    def restart_daemon(self, *more_args):
        self.daemon.stop()
        self.daemon.args += more_args
        self.daemon.start()

    def restart_daemon_with_faults(self):
        """Returns the switches of the faults. self.daemon.env gives them to other programs."""
        self.daemon.stop()
        switches = fault_switches(self.daemon.dir)
        self.daemon.env = switches.env()
        self.daemon.start()
        return switches

    def replace_daemon_by_an_empty_one(self):
        self.daemon = self.add_backup_dir(harness.Daemon()).start()

    def back_up_each_in_its_own_object(self, base_revision, keys):
        """Backs up a base, puts each key and waits for its object of changes, and stops."""
        sender = self.back_up_until(base_revision)
        for key in keys:
            self.put_and_wait_for_backup(sender, key)
        sender.stop()

    def miss_a_write(self, key):
        """Puts the key while no sender runs, lets the server drop that commit, and backs up a new
        base. Returns the time of the put. The daemon needs --changes-keep-bytes=0."""
        missed = self.put_and_flush(key)
        last = self.put_and_flush("after-" + key)
        wait_until_changes_are_dropped(self.daemon, since=missed - 1)
        self.back_up_until(last).stop()
        return modified_at_ms(self.daemon, key)

    def wait_until_restorable(self, sender, revision):
        sender.until(lambda: self.can_restore(revision))

    def restored_keys(self, *args):
        return list(self.restored_content(*args))

    def revisions_of_spans(self):
        """The first and the last revision of each period that the bucket can restore."""
        return [(span["first_revision"], span["last_revision"]) for span in self.spans()]

    def largest_file(self):
        """The table, if the bucket's bases have only one."""
        return max(self.objects("files"), key=os.path.getsize)

    def backup_ls(self, bucket):
        """Runs `varve backup ls`, which needs no server. Returns the CompletedProcess."""
        return run_varve(UNREACHABLE_URL, "backup", "ls", str(bucket))

    def bases_on_server(self):
        """The backups that the server has made for the sender, or is still making."""
        return os.listdir(self.daemon.data_dir + "/checkpoints")

    def hold_requests(self, s3, part_of_key):
        """Lets these requests hang. Returns an event that is set at the first of them, and one that
        lets them continue."""
        has_arrived, may_continue = threading.Event(), threading.Event()

        def hook(_method, key):
            if part_of_key in key:
                has_arrived.set()
                may_continue.wait()

        s3.hook = hook
        self.addCleanup(may_continue.set)
        return has_arrived, may_continue


class SteppedClockCase(OffsiteCase):
    """The server and all commands share a wall clock, which is `clock_error_s` ahead."""

    def setUp(self):
        super().setUp()
        self.switches, self.clock_error_s = self.restart_daemon_with_faults(), 0
        self.env = self.daemon.env

    def step_clock(self, by_s):
        self.clock_error_s += by_s
        for switch in "clock_set", "date_set":
            self.switches.set(switch, self.clock_error_s)

    def wait_until_bucket_has_offset(self, sender):
        """Waits until the newest clock reading in the bucket has the server's clock offset."""
        self.daemon.request("GET", "/kv/range")  # makes the server notice a step

        def is_recorded():
            newest = max((path.name for path in self.objects("clock")), default="0-0-0")
            _, store_ms, wall_ms = map(int, newest.split("-"))
            stats = self.daemon.request("GET", "/stats").json()
            return store_ms - wall_ms == round(stats["store"]["clock_offset_seconds"] * 1000)

        sender.until(is_recorded)

    def hours_left(self, place):
        """{key: its time to live in whole hours, or None} of a Daemon or a directory."""
        now_s = time.time() + self.clock_error_s
        return {
            key.decode(): round((expiry_ms / 1000 - now_s) / HOUR_S) if expiry_ms else None
            for key, (_, _, expiry_ms) in export(place, self.env).items()
        }

    def restored_hours_left(self, *args):
        with tempfile.TemporaryDirectory(dir=self.dir) as store:
            self.run_tool("restore", store, *args)
            return self.hours_left(store)


class SharedBackupCase(OffsiteCase):
    """A backup takes seconds, so `make_backup` runs once for the class. Each test gets a copy of
    its bucket, and shares its daemon. `self.shared` has any attributes that it has set."""

    def make_backup(self):
        raise NotImplementedError

    @classmethod
    def setUpClass(cls):
        cls.shared = cls()
        with contextlib.ExitStack() as cleanups:
            cls.shared.addCleanup = cleanups.callback
            OffsiteCase.setUp(cls.shared)
            cls.shared.make_backup()
            cls.cleanups = cleanups.pop_all()

    @classmethod
    def tearDownClass(cls):
        cls.cleanups.close()

    def setUp(self):
        BucketCase.setUp(self)
        self.daemon, self.key_args = self.shared.daemon, self.shared.key_args
        shutil.copytree(self.shared.folder, self.folder)
