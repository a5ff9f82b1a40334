"""Restores to random moments equal a model, while and after the server, `varve backup to` and the
bucket fail at random under a client's writes.

OFFSITE_RESTORES sets the number of restores, and with it the number of faults. With
OFFSITE_S3=minio or rclone, the bucket is encrypted, and on that real S3 server behind a bad link.
offsite_case.py explains the words.
"""

import collections
import functools
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time

import pytest

import harness
from buckets import (
    BucketCase,
    FolderAsS3,
    Lifecycle,
    S3Handler,
    age_files,
    export,
    format_utc,
    s3_error,
)
from cli_case import DAY_S, HOUR_S
from cluster import LONG_TIMEOUTS, open_site
from exit_status import ToolExit, VarveExit
from harness import SEED, b64, url64
from http_client import ProtocolError
from nemesis import fault_switches
from offsite_case import (
    REPORT_DELAY_S,
    YEAR_S,
    SteppedClockCase,
    cut_last_byte,
    time_ms_of_base,
    wait_for_more_bases,
    wait_for_more_log_lines,
)
from probes import server_stats

pytestmark = pytest.mark.concurrent

RESTORES = int(os.environ.get("OFFSITE_RESTORES", harness.budget_choose(4, 12, 50)))
# Small, so that bases have many files, and compactions replace them.
SETTINGS = {"memtable_bytes": "256KiB", "table_bytes": "128KiB"}
SOON_MS, LATER_MS = 300, 10 * DAY_S * 1000  # times to live
KEY_COUNT = 60

# The model of the store after one commit. `content` is as buckets.export returns it.
Moment = collections.namedtuple("Moment", "revision time_ms content")


def live_value_of(row):
    """The value in a row of `varve backup versions`. Like the model, it leaves expired ones out."""
    expiry_ms = row.get("expires_at_ms", row.get("expires_at", 0) * 1000)
    return None if 0 < expiry_ms < time.time() * 1000 else row["value"]


def wait_until_brief_keys_have_expired():
    now = time.time()
    harness.until(lambda: time.time() > now + 2 * SOON_MS / 1000)


def content_at(moments, time_ms):
    return next((moment.content for moment in moments[::-1] if moment.time_ms <= time_ms), {})


def without_brief_keys(content):
    """Leaves out the keys that are about to expire, as the model does."""
    return {
        key: (value, changed_ms, expiry_ms)
        for key, (value, changed_ms, expiry_ms) in content.items()
        if not 0 < expiry_ms < changed_ms + LATER_MS // 2
    }


class LossyS3(FolderAsS3):
    """Once the first base is there, some uploads fail and take effect seconds later, and some take
    effect without a response. While `is_bad`, all do one or the other."""

    def __init__(self, root):
        super().__init__(root)
        self.RequestHandlerClass, self.page_size = LossyHandler, 20
        self.random, self.is_bad = random.Random(SEED), False
        self.late_puts, self.lost_responses = [], 0

    def server_close(self):
        super().server_close()
        for timer in self.late_puts:
            timer.cancel()
            timer.join()


class LossyHandler(S3Handler):
    def act(self, key, query, body):
        s3, act = self.server, super().act
        is_exposed = self.command == "PUT" and any(s3.root.glob("*/*/base/*"))
        if not is_exposed or s3.random.random() > (1 if s3.is_bad else 0.2):
            return act(key, query, body)
        if s3.random.random() < 0.5:
            timer = threading.Timer(s3.random.uniform(0, 3), act, (key, query, body))
            timer.start()
            s3.late_puts.append(timer)
            return s3_error(503, "SlowDown")
        act(key, query, body)
        s3.lost_responses += 1
        raise ConnectionResetError


class Writer(threading.Thread):
    """Commits random batches, and notes the content after each one. It does not use the feed."""

    def __init__(self, daemons):
        super().__init__(daemon=True)
        self.daemons, self.random = daemons, random.Random(SEED)
        self.moments = []
        self.stop_requested = threading.Event()
        self.failure = None

    def request(self, method, target, body=None):
        """Repeats the request, at random nodes, until one can serve it."""

        def attempt():
            try:
                response = random.choice(self.daemons).request(method, target, body)
                return response.status < 500 and response
            except (OSError, ProtocolError):
                return None

        return harness.until(attempt, "no node responds")

    def random_key(self):
        return b"k%02d" % self.random.randrange(KEY_COUNT) + self.random.choice([b"", b"\xff\0"])

    def random_operation(self, content):
        """Returns an operation, and applies it to `content`. There, None stands for a time that the
        server chooses, and an expiry of 0 for none."""
        key, kind = self.random_key(), self.random.random()
        if kind < 0.04:
            start, end = key, key[:2] + b"\xff"
            for covered in [other for other in content if start <= other < end]:
                del content[covered]
            return {"op": "delete_range", "start64": url64(start), "end64": url64(end)}
        if kind < 0.2:
            content.pop(key, None)
            return {"op": "delete", "key64": url64(key)}
        if kind < 0.3 and key in content and content[key][1] is not None:
            content[key] = (*content[key][:2], 0)
            return {"op": "touch", "key64": url64(key)}

        size = 300000 if self.random.random() < 0.01 else self.random.choice([0, 9, 200, 20000])
        value = self.random.choice([self.random.randbytes(size), 'ä"\n\0'.encode() * (size // 5)])
        lives_ms = self.random.choice([0, 0, SOON_MS, LATER_MS])
        content[key] = (value, None, None if lives_ms else 0)
        if lives_ms == SOON_MS:  # it is gone when the restores begin, and so is the older value
            del content[key]
        return {
            "op": "put",
            "key64": url64(key),
            "value": b64(value),
            **({"ttl_ms": lives_ms} if lives_ms else {}),
        }

    def expiry_of(self, key):
        item = self.request("GET", "/kv?key64=" + url64(key)).json()
        return item.get("expires_at_ms", item["expires_at"] * 1000)

    def commit(self):
        revision, _, content = self.moments[-1] if self.moments else (0, 0, {})
        content = dict(content)
        serial = b"%d" % len(self.moments)
        ops = [self.random_operation(content) for _ in range(self.random.choice([1, 1, 3, 10]))]
        content[b"serial"] = (serial, None, 0)

        # With the check, a batch whose outcome is unknown can be sent again.
        response = self.request(
            "POST",
            "/kv/batch",
            {
                "ops": [
                    {"op": "check", "key": "serial", "revision": revision},
                    *ops,
                    {"op": "put", "key": "serial", "value": b64(serial)},
                ]
            },
        )
        assert response.status in (200, 412), response
        item = self.request("GET", "/kv/serial?encoding=base64").json()
        assert item["value"] == b64(serial), (item, response)
        time_ms = item["modified_at_ms"]
        self.moments.append(
            Moment(
                item["revision"],
                time_ms,
                {
                    key: (
                        value,
                        changed or time_ms,
                        self.expiry_of(key) if expiry is None else expiry,
                    )
                    for key, (value, changed, expiry) in content.items()
                },
            )
        )

    def run(self):
        try:
            while not self.stop_requested.wait(0.03):
                self.commit()
        except Exception as failure:  # finish raises it
            self.failure = failure

    def finish(self):
        self.stop_requested.set()
        self.join()
        if self.failure:
            raise self.failure
        wait_until_brief_keys_have_expired()


class ModelCase(BucketCase):
    def setUp(self):
        super().setUp()
        print("seed", SEED, file=sys.stderr)
        self.random = random.Random(SEED)
        self.link = None
        if os.environ.get("OFFSITE_S3"):
            self.use_encryption()
            self.link = self.start_s3(os.environ["OFFSITE_S3"])
            self.check_that_a_wrong_secret_is_refused()

    def check_that_a_wrong_secret_is_refused(self):
        right, self.env = self.env, self.env | {"AWS_SECRET_ACCESS_KEY": "wrong"}
        self.assertIn(
            "SignatureDoesNotMatch", self.assert_restore_fails(code=ToolExit.OTHER_FAILURE)
        )
        self.env = right

    def restart_exited(self, senders):
        """Like systemd, it restarts a command that could not start."""
        for sender in senders:
            if sender.process.poll() is not None:
                # It may have found no server or no bucket, but must not have crashed.
                self.assertGreater(sender.process.returncode, VarveExit.USAGE, sender.log())
                sender.start()

    def wait_for_some_commits(self, writer, senders):
        goal = len(writer.moments) + self.random.randrange(1, 40)

        def is_reached():
            self.restart_exited(senders)
            return len(writer.moments) >= goal or not writer.is_alive()

        harness.until(is_reached)

    def break_bucket(self, writer, senders):
        if self.link:
            self.link.is_bad = True
            self.wait_for_some_commits(writer, senders)
            self.link.is_bad = False
        else:  # as if its disk were unmounted
            # A command that is still starting would create a new bucket in place of the folder.
            def all_have_opened():
                self.restart_exited(senders)
                return all(sender.has_opened_bucket() for sender in senders)

            harness.until(all_have_opened, lambda: "\n".join(sender.log() for sender in senders))

            self.folder.rename(self.dir / "away")
            self.wait_for_some_commits(writer, [])
            (self.dir / "away").rename(self.folder)

    def kill_and_restart(self, senders):
        for sender in senders:
            sender.kill()
        age_files(self.folder)
        for sender in senders:
            sender.start()

    def restore_while_running(self):
        """Restores to a listed time while the senders go on. Returns that time and the content."""
        while True:
            bases = set(self.folder.glob("*/base/*"))
            span = self.random.choice(harness.until(self.spans))
            last_ms = span["last_time_ms"]
            time_ms = self.random.choice(
                [self.random.randint(span["first_time_ms"], last_ms), last_ms]
            )
            with tempfile.TemporaryDirectory(dir=self.dir) as store:
                done = subprocess.run(
                    self.tool_command("restore", store, "--until", format_utc(time_ms)),
                    env=harness.clean_env(self.env),
                    capture_output=True,
                    check=False,
                )
                if done.returncode == ToolExit.OK:
                    return time_ms, without_brief_keys(export(store))
            # Only pruning may take a listed time away.
            self.assertTrue(bases - set(self.folder.glob("*/base/*")), (span, time_ms, done))

    def write_during_faults(self, daemons, senders, fail_server, is_enough=lambda: True):
        """Writes while the server, the senders and the bucket fail in turn, and then until
        `is_enough`. Restores right after each fault, before the backup has recovered from it.
        Returns the moments, once the bucket has the last of them."""
        senders[0].until(lambda: self.can_restore(0))
        writer = Writer(daemons)
        writer.start()
        self.addCleanup(writer.stop_requested.set)
        faults = [
            fail_server,
            lambda: self.kill_and_restart(senders),
            lambda: self.break_bucket(writer, senders),
        ]
        restored = []
        for _ in range(max(RESTORES // 4, 1)):
            for fault in self.random.sample(faults, len(faults)):
                self.wait_for_some_commits(writer, senders)
                fault()
                restored.append(self.restore_while_running())
        harness.until(
            lambda: self.wait_for_some_commits(writer, senders) or is_enough(), senders[0].log
        )
        writer.finish()
        for time_ms, content in restored:
            self.assertEqual(content, content_at(writer.moments, time_ms), time_ms)

        def has_all():
            for sender in senders:
                if sender.process.poll() is not None:
                    sender.start()
            # A base may arrive before the changes that lead to it, and is a second span until then.
            return self.can_restore(writer.moments[-1].revision) and len(self.spans()) == 1

        harness.until(has_all, senders[0].log)
        for sender in senders:
            sender.kill()
        return writer.moments

    def assert_listed_times_equal_model(self, moments):
        """Restores to both ends of each span that `ls` lists, and to a time between them."""
        for span in self.spans():
            first_ms, last_ms = span["first_time_ms"], span["last_time_ms"]
            for time_ms in {first_ms, self.random.randint(first_ms, last_ms), last_ms}:
                self.assertEqual(
                    self.restored_content("--until", format_utc(time_ms)),
                    content_at(moments, time_ms),
                    (span, time_ms),
                )

    def assert_bucket_equals_model(self, moments, candidates=None):
        """Restores to the end, and to random ones of `candidates`, or else of all moments, by
        revision and by time in turn. Then does the like with undo and `versions`."""
        candidates = candidates or moments
        self.assertEqual(self.restored_content(), moments[-1].content)
        self.assert_listed_times_equal_model(moments)
        for count in range(RESTORES):
            revision, time_ms, expected = self.random.choice(candidates)
            until = revision
            if count % 2:
                time_ms += self.random.randrange(20)
                until = format_utc(time_ms)
                expected = content_at(moments, time_ms)
            self.assertEqual(self.restored_content("--until", until), expected, until)
        print("%d restores of %d moments are equal" % (RESTORES + 1, len(moments)), file=sys.stderr)
        for _ in range(max(RESTORES // 2, 1)):
            self.assert_versions_equal_model(moments, self.random.choice(candidates))
        self.assert_narrow_reads_equal_restore(
            [self.random.choice(candidates).revision for _ in range(max(RESTORES // 4, 1))]
        )

    def assert_narrow_reads_equal_restore(self, revisions):
        """Undo and `versions` fetch only some tables, and yet agree with a full restore. The undo
        goes into an empty server, which then has all that it has read."""
        empty = self.add_backup_dir(harness.Daemon()).start()
        history = self.spans()[0]["history"]
        for revision in revisions:
            full = self.restored_content("--until", revision)
            key = b"k%02d" % self.random.randrange(KEY_COUNT)
            for prefix in (key, key[:2], key + b"\xff", b""):
                selection = ["--key64", url64(prefix)] if prefix else ["--all"]
                empty.request("DELETE", "/kv?start=a&end=z")
                expected = {name: item for name, item in full.items() if name.startswith(prefix)}
                code = VarveExit.NO_SUCH_KEY if prefix and not expected else VarveExit.OK
                self.undo_into(
                    empty, *selection, "--until", revision, "--history", history, code=code
                )
                self.assertEqual(export(empty), expected, (prefix, revision))

            row = self.versions(key, "--since", revision)[0]
            self.assertEqual(live_value_of(row), full.get(key, [None])[0], (key, revision))

    def assert_versions_equal_model(self, moments, since, *args):
        """Each moment from `since` on has the value of the last row before it, for a random key."""
        key = self.random.choice(sorted({key for _, _, content in moments for key in content}))
        rows = self.versions(key, "--since", since.revision, *args)
        self.assertLessEqual(rows[0]["revision"], since.revision)

        times = {revision: time_ms for revision, time_ms, _ in moments}
        for row in rows[1:]:
            self.assertGreater(row["revision"], since.revision)
            self.assertEqual(row["time_ms"], times[row["revision"]], row)
        for revision, _, content in moments[moments.index(since) :]:
            row = [row for row in rows if row["revision"] <= revision][-1]
            self.assertEqual(live_value_of(row), content.get(key, [None])[0], (key, revision))

    def write_some(self, daemon, moments):
        """Returns `moments`, extended by some commits."""
        writer = Writer([daemon])
        writer.random, writer.moments = self.random, list(moments)
        for _ in range(self.random.randrange(1, 15)):
            writer.commit()
        return writer.moments

    def start_single_server(self):
        """Returns the daemon, and a function that kills and restarts it."""
        daemon = self.add_backup_dir(
            harness.Daemon(env={"VARVE_" + name.upper(): text for name, text in SETTINGS.items()})
        ).start()

        def crash():
            daemon.kill()
            daemon.start()

        return daemon, crash


@harness.not_under_tsan("Pruning does the same with two commands")
class OneNode(ModelCase):
    def test_restores_equal_the_model_although_server_sender_and_bucket_have_failed(self):
        self.use_encryption()
        daemon, crash = self.start_single_server()
        sender = self.start_backup([daemon], "--every=2s")

        moments = self.write_during_faults([daemon], [sender], fail_server=crash)

        self.assert_bucket_equals_model(moments)


class LateUploads(ModelCase):
    def test_restores_equal_the_model_despite_late_puts_and_lost_responses(self):
        self.bucket = self.folder = self.dir / "shop"
        self.link = s3 = self.serve_as_s3(LossyS3(self.dir))
        daemon, crash = self.start_single_server()
        sender = self.start_backup([daemon], "--every=2s")

        moments = self.write_during_faults(
            [daemon],
            [sender],
            fail_server=crash,
            is_enough=lambda: s3.late_puts and s3.lost_responses,
        )

        self.assert_bucket_equals_model(moments)


class Gaps(ModelCase):
    """Commits are lost between runs of the sender, some of them after an idle period."""

    def drop_commits_on_the_server(self, daemon, moments):
        sent = moments[-1].revision
        while daemon.request("GET", "/changes?wait=0&since=%d" % sent).status != 410:  # Gone
            moments = self.write_some(daemon, moments)
            daemon.request("POST", "/admin/flush?wait=true")
        return moments

    def truncate_last_changes(self, _daemon, moments):
        cut_last_byte(max(self.folder.glob("*/changes/*")))
        return moments

    def back_up_until_fresh(self, daemon):
        now = time.time() + REPORT_DELAY_S
        sender = self.start_backup([daemon], "--every=1s")
        sender.until(lambda: server_stats(daemon)["offsite_backup_at"] > now)
        return sender

    def test_every_listed_time_equals_the_model(self):
        self.bucket = self.folder = self.dir / "shop"
        daemon = self.add_backup_dir(harness.Daemon(["--changes-keep-bytes=0"])).start()
        losses = [self.drop_commits_on_the_server, self.truncate_last_changes]
        rounds = [(lose, is_idle) for lose in losses for is_idle in (False, True)]
        moments, sender = [], self.back_up_until_fresh(daemon)

        for lose, is_idle in self.random.sample(rounds, len(rounds)):
            moments = self.write_some(daemon, moments)
            sender.until(functools.partial(self.can_restore, moments[-1].revision))
            if is_idle:
                wait_for_more_bases(sender, 2)
            sender.kill()
            moments = lose(daemon, moments)
            sender = self.back_up_until_fresh(daemon)
            self.assertEqual(without_brief_keys(self.restored_content()), moments[-1].content)
        sender.kill()

        self.assertGreater(len(self.spans()), 2)  # dropped commits alone make two gaps
        self.assert_listed_times_equal_model(moments)


class Pruning(ModelCase):
    def test_two_senders_that_prune_keep_every_moment_of_the_retention_period(self):
        daemon, crash = self.start_single_server()
        keep_ms = 250 * RESTORES + 1000  # a longer run keeps more moments to choose from
        senders = [
            self.start_backup([daemon], "--every=1s", "--keep=%dms" % keep_ms) for _ in range(2)
        ]

        def is_first_base_pruned():
            return not any(self.folder.glob("*/base/%016d-*" % 0))  # it has revision 0

        moments = self.write_during_faults(
            [daemon], senders, fail_server=crash, is_enough=is_first_base_pruned
        )

        newest_base_ms = max(map(time_ms_of_base, self.folder.glob("*/base/*.zst")))
        retained = [moment for moment in moments if moment.time_ms >= newest_base_ms - keep_ms]
        self.assert_bucket_equals_model(moments, candidates=retained or moments[-1:])
        print(sum(sender.log().count("pruned") for sender in senders), "prunes", file=sys.stderr)


class Cluster(ModelCase):
    def test_restores_equal_the_model_although_nodes_sender_and_bucket_have_failed(self):
        group = open_site(self).group("n", **LONG_TIMEOUTS, **SETTINGS)
        nodes = [self.add_backup_dir(node) for node in group.nodes]
        group.start()
        sender = self.start_backup(nodes, "--every=2s")
        killed = []

        def kill_next_node():
            """The node before comes back first. The sender begins with the first that is killed."""
            if killed:
                killed[-1].start()
            killed.append(nodes[len(killed) % len(nodes)])
            killed[-1].kill()

        moments = self.write_during_faults(nodes, [sender], fail_server=kill_next_node)

        self.assert_bucket_equals_model(moments)


class ClockSteps(SteppedClockCase):
    """The server's clock is stepped in both directions, in each state of the server and the sender.
    The model counts whole hours of real time, which pass only in outages of the server. A moment is
    a revision with {key: the hour at which it expires, or None}."""

    STEPS_S = (3 * HOUR_S, 3 * DAY_S, YEAR_S)
    LIVES_H = (None, 0, 1, 3, 5, 241)  # 0 is SOON_MS; the odd ones never end with an outage
    OUTAGE_H = 2

    def setUp(self):
        super().setUp()
        print("seed", SEED, file=sys.stderr)
        self.random = random.Random(SEED)
        self.hour, self.moments = 0, [(0, {})]
        self.sender = self.back_up_until(0, "--every=3s")

    def write(self):
        for life_h in self.random.sample(self.LIVES_H, len(self.LIVES_H)):
            key = "k%d" % self.random.randrange(20)
            query = "" if life_h is None else "?ttl_ms=%d" % (life_h * HOUR_S * 1000 or SOON_MS)
            expiry_h = None if life_h is None else self.hour + life_h
            self.moments.append((self.put(key + query), self.moments[-1][1] | {key: expiry_h}))
        wait_until_brief_keys_have_expired()

    def alive(self, content):
        return {
            key: None if expiry_h is None else expiry_h - self.hour
            for key, expiry_h in content.items()
            if expiry_h is None or expiry_h > self.hour
        }

    def step_while_idle(self, by_s):
        self.write()
        self.wait_until_restorable(self.sender, self.moments[-1][0])
        self.step_clock(by_s)

    def step_between_writes(self, by_s):
        self.write()
        self.step_clock(by_s)
        self.write()

    def step_while_sender_is_down(self, by_s):
        self.sender.kill()
        self.step_between_writes(by_s)
        self.sender.start()

    def step_while_sender_lags(self, by_s):
        harness.pause(self.sender.process)
        self.step_between_writes(by_s)
        self.sender.process.send_signal(signal.SIGCONT)

    def step_while_server_is_stopped(self, by_s):
        """A step ahead is the same as an outage there, so that is what the model calls it."""
        self.write()
        self.daemon.stop()
        self.step_clock(by_s if by_s < 0 else self.OUTAGE_H * HOUR_S)
        self.hour += 0 if by_s < 0 else self.OUTAGE_H
        self.daemon.start()

    def assert_restores_equal_model(self):
        last_revision, last = self.moments[-1]
        self.wait_until_restorable(self.sender, last_revision)
        self.wait_until_bucket_has_offset(self.sender)
        self.assertEqual(self.hours_left(self.daemon), self.alive(last))
        self.assertEqual(self.restored_hours_left(), self.alive(last))
        self.assertRegex(self.run_tool("drill"), r"\b%d keys?\b" % len(self.alive(last)))

        # A commit that the server dropped while the sender was down may be in a gap.
        revision, content = self.random.choice(
            [moment for moment in self.moments if self.can_restore(moment[0])]
        )
        self.assertEqual(self.restored_hours_left("--until", revision), self.alive(content))

    def test_restores_have_exactly_the_live_keys_after_each_step(self):
        ways = [
            self.step_while_idle,
            self.step_between_writes,
            self.step_while_sender_is_down,
            self.step_while_sender_lags,
            self.step_while_server_is_stopped,
        ]
        steps = [(way, sign) for way in ways for sign in (1, -1)] * max(RESTORES // 12, 1)

        for way, sign in self.random.sample(steps, len(steps)):
            by_s = sign * self.random.choice(self.STEPS_S)
            if self.clock_error_s + by_s < -3 * YEAR_S:  # before 2020, a clock counts as unset
                by_s = -3 * HOUR_S
            print(way.__name__, by_s, file=sys.stderr)
            way(by_s)

            self.assert_restores_equal_model()


class Snapshots(ModelCase):
    """Machines are lost, and old snapshots of them are booted. Each state that a machine has had
    stays restorable, and no restore chooses among them."""

    def wait_for_timeline(self, sender, moments):
        """Waits until the sender's timeline can restore the last moment. Returns its id."""

        def find_timeline():
            own = re.findall(r"sending the changes after (\w+)", sender.log())[-1:]
            return next(
                (
                    span["history"]
                    for span in self.spans()
                    if span["history"] in own and span["last_revision"] >= moments[-1].revision
                ),
                None,
            )

        return sender.until(find_timeline)

    def boot_snapshot_of(self, daemon):
        """The snapshot of a stopped server uses its revisions again. Another one skips some."""
        is_stopped = self.random.random() < 0.5
        if is_stopped:
            daemon.stop()
        snapshot = self.start_clone(daemon)
        if is_stopped:
            daemon.start()
        return snapshot

    def lose_machines(self, count):
        """Each machine gets writes, and more of them after a snapshot. Then it is lost, and the
        snapshot takes its place. Returns {timeline: its own moments} for the lost machines, and the
        timeline and the last moment of the one that is left."""
        daemon = self.add_backup_dir(harness.Daemon()).start()
        sender = self.start_backup([daemon], "--every=2s")
        sender.until(lambda: self.can_restore(0))
        moments, lost = [], {}
        for _ in range(count):
            inherited = len(moments)
            moments = self.write_some(daemon, moments)
            self.wait_for_timeline(sender, moments)

            snapshot = self.boot_snapshot_of(daemon)
            until_loss = self.write_some(daemon, moments)
            lost[self.wait_for_timeline(sender, until_loss)] = until_loss[inherited:]
            sender.kill()
            daemon.kill()

            daemon = snapshot
            if self.random.random() < 0.5:  # clients come before the backup
                moments = self.write_some(daemon, moments)
            sender = self.start_backup([daemon], "--every=2s")
            sender.until(lambda: "creating the first base" in sender.log())
            current = self.wait_for_timeline(sender, moments)
        sender.kill()
        return lost, current, moments[-1]

    def test_each_machine_that_is_replaced_by_its_snapshot_leaves_a_restorable_timeline(self):
        """A snapshot lacks the last writes of the lost machine, so its backup begins a new
        timeline. A moment is a revision, with the content that the store had then."""
        self.use_encryption()

        lost_timelines, current_timeline, last_moment = self.lose_machines(max(RESTORES // 4, 1))
        wait_until_brief_keys_have_expired()  # the moments leave out the keys with a short ttl

        # A restore offers the end of each timeline, and can reach a random moment of the lost ones.
        ends = {timeline: moments[-1].content for timeline, moments in lost_timelines.items()}
        self.assertEqual(self.restored_timelines(), ends | {current_timeline: last_moment.content})
        for timeline, moments in lost_timelines.items():
            chosen, moment = ["--history", timeline], self.random.choice(moments)
            self.assertEqual(
                self.restored_content(*chosen, "--until", moment.revision), moment.content
            )
            self.assert_versions_equal_model(moments, self.random.choice(moments), *chosen)
        print("%d timelines are equal" % (len(lost_timelines) + 1), file=sys.stderr)


class Freshness(ModelCase):
    """Whenever the metric is fresh, a plain restore gives the server's state. A fault that only a
    listing shows has until the next listing."""

    def setUp(self):
        super().setUp()
        self.use_encryption()
        self.daemon = self.add_backup_dir(harness.Daemon())
        self.switches, self.offset_s = fault_switches(self.daemon.dir), 0
        self.daemon.env = self.switches.env()
        self.daemon.start()
        self.model, self.checks, self.sender = {}, 0, None

    def back_up_to_a_new_place(self):
        self.bucket = "%s%d" % (str(self.bucket).rstrip("0123456789"), self.checks)
        self.restart_sender("--every=1s")

    def restart_sender(self, every):
        """A sender that writes to a folder has the server's clock."""
        if self.sender:
            self.sender.stop()
        right = self.env
        if not self.bucket.startswith("s3:"):
            self.env = right | self.daemon.env
        self.sender = self.start_backup([self.daemon], every)
        self.env = right
        self.assert_restore_is_right_once_fresh()

    def write(self, surely=False):
        """Unless `surely`, it may put nothing, so that the server stays idle, and may not flush."""
        for _ in range(self.random.randrange(1 if surely else 0, 4)):
            key, value = "k%d" % self.random.randrange(20), self.random.randbytes(5000)
            self.assertLess(self.daemon.request("PUT", "/raw/" + key, value).status, 300)
            self.model[key.encode()] = value
        if surely or self.random.random() < 0.5:
            self.daemon.request("POST", "/admin/flush?wait=true")

    def is_fresh(self, since):
        stats = self.daemon.request("GET", "/stats").json()
        return stats["server"]["offsite_backup_at"] > since + self.offset_s

    def assert_restore_is_right_once_fresh(self):
        now = time.time() + REPORT_DELAY_S
        self.sender.until(lambda: self.is_fresh(now))
        self.assertEqual(
            {key: item[0] for key, item in self.restored_content().items()},
            self.model,
            self.sender.log(),
        )
        self.checks += 1

    def let_clock_jump(self):
        offsets = {0, 2 * HOUR_S, -2 * HOUR_S, YEAR_S, -YEAR_S} - {self.offset_s}
        self.offset_s = self.random.choice(sorted(offsets))
        self.switches.set("clock_set", self.offset_s)
        wait_for_more_bases(self.sender, 2)
        self.assertNotIn("pruned", self.sender.log())

    def let_a_clone_interfere(self):
        # The clone lacks nothing, so it writes into the same folder.
        self.write(surely=True)
        self.assert_restore_is_right_once_fresh()
        clone = self.start_clone(self.daemon)
        clone.request("PUT", "/raw/of-the-clone", b"")
        other = self.start_backup([clone])
        wait_for_more_log_lines(self.sender, "back up to a different location", 1)
        noticed = time.time()
        other.kill()
        clone.kill()

        self.write()
        harness.until(lambda: time.time() > noticed + 3)  # reports come every second
        self.assertFalse(self.is_fresh(noticed + REPORT_DELAY_S), self.sender.log())
        self.assertIn(
            "choose one of these timelines", self.assert_restore_fails(code=ToolExit.USAGE)
        )
        self.back_up_to_a_new_place()

    def check_after_each_fault(self, more_faults):
        """Causes the faults in random order, among writes. The clock and a clone are always among
        them. After each, a restore must be right as soon as the metric says that it is fresh."""
        self.write()
        self.back_up_to_a_new_place()
        faults = [self.let_clock_jump, self.let_a_clone_interfere, *more_faults]
        for _ in range(max(RESTORES // 10, 1)):
            for fault in self.random.sample(faults, len(faults)):
                self.write()
                fault()
                self.write()
                self.assert_restore_is_right_once_fresh()
        print("%d restores with a fresh metric are equal" % self.checks, file=sys.stderr)

    def swap_disk_for_an_older_one(self):
        self.restart_sender("--every=24h")  # no base is due that would hide the loss
        harness.pause(self.sender.process)
        older = shutil.copytree(self.bucket, self.dir / "other")
        self.sender.process.send_signal(signal.SIGCONT)
        self.write(surely=True)
        self.assert_restore_is_right_once_fresh()

        os.rename(self.bucket, self.dir / ("removed%d" % self.checks))
        os.rename(older, self.bucket)
        self.write()

        self.assert_restore_is_right_once_fresh()
        self.restart_sender("--every=1s")

    def test_a_fresh_metric_means_a_right_restore_from_a_disk_that_is_swapped(self):
        self.bucket = self.dir / "disk"

        self.check_after_each_fault(more_faults=[self.swap_disk_for_an_older_one])

    def apply_lifecycle_rule(self, s3, affected_keys):
        """Adds all files, which later bases would use again, and half of the other objects."""
        self.write(surely=True)
        wait_for_more_bases(self.sender, 2)
        chance = random.Random(self.random.random())  # the number of objects varies
        affected_keys.update(
            key for key in list(s3.keys) if "/files/" in key or chance.random() < 0.5
        )
        # The first may follow an older listing.
        wait_for_more_log_lines(self.sender, "creating ", 2)

    def test_a_fresh_metric_means_a_right_restore_from_s3_that_archives_and_expires(self):
        port = self.link.port if self.link else self.serve_as_s3(FolderAsS3(self.dir)).server_port
        s3 = self.serve_as_s3(Lifecycle(port))

        self.check_after_each_fault(
            more_faults=[
                lambda: self.apply_lifecycle_rule(s3, s3.archived),
                lambda: self.apply_lifecycle_rule(s3, s3.expired),
            ]
        )
