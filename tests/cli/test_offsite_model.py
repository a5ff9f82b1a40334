"""Restores to random moments equal a model, although the server, `varve backup to` and the bucket
have failed at random while a client wrote.

OFFSITE_RESTORES sets the number of restores, and with it the number of faults. With
OFFSITE_S3=minio or rclone, the bucket is encrypted, and on that real S3 server behind a bad link.
"""

import os
import random
import re
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time

import pytest

import harness
from buckets import (AWS_KEYS, BadLink, BucketCase, FolderAsS3, Lifecycle, age_files, export,
                     format_utc)
from cluster import LONG_TIMEOUTS, open_site
from exit_status import ToolExit
from harness import SEED, ProtocolError, b64, url64
from nemesis import fault_switches

pytestmark = pytest.mark.concurrent

RESTORES = int(os.environ.get("OFFSITE_RESTORES", harness.budget_choose(4, 12, 50)))
# Small, so that bases have many files, and compactions replace them.
SETTINGS = {"memtable_bytes": "256KiB", "table_bytes": "128KiB"}
SOON_MS, LATER_MS = 300, 10 * 24 * 3600 * 1000


def expiry_ms_of(row):
    return row.get("expires_at_ms", row.get("expires_at", 0) * 1000)


class Writer(threading.Thread):
    """Commits random batches, and notes the content after each one. It does not use the feed."""

    def __init__(self, daemons):
        super().__init__(daemon=True)
        self.daemons, self.random = daemons, random.Random(SEED)
        self.moments = []  # of (revision, time, content as buckets.export returns it)
        self.ends = threading.Event()
        self.failure = None

    def ask(self, method, target, body=None):
        def attempt():
            try:
                answer = random.choice(self.daemons).request(method, target, body)
                return answer.status < 500 and answer
            except (OSError, ProtocolError):
                return None
        return harness.until(attempt, "no node responds")

    def key(self):
        return b"k%02d" % self.random.randrange(60) + self.random.choice([b"", b"\xff\0"])

    def operate(self, content):
        """Returns an operation, and applies it. None stands for a time that the server chooses."""
        key, kind = self.key(), self.random.random()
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
        return {"op": "put", "key64": url64(key), "value": b64(value),
                **({"ttl_ms": lives_ms} if lives_ms else {})}

    def expiry_of(self, key):
        item = self.ask("GET", "/kv?key64=" + url64(key)).json()
        return item.get("expires_at_ms", item["expires_at"] * 1000)

    def commit(self):
        revision, _, content = self.moments[-1] if self.moments else (0, 0, {})
        content = dict(content)
        serial = b"%d" % len(self.moments)
        ops = [self.operate(content) for _ in range(self.random.choice([1, 1, 3, 10]))]
        content[b"serial"] = (serial, None, 0)

        # With the check, a batch whose outcome is unknown can be sent again.
        answer = self.ask("POST", "/kv/batch", {"ops": [
            {"op": "check", "key": "serial", "revision": revision}, *ops,
            {"op": "put", "key": "serial", "value": b64(serial)}]})
        assert answer.status in (200, 412), answer
        item = self.ask("GET", "/kv/serial?encoding=base64").json()
        assert item["value"] == b64(serial), (item, answer)
        time_ms = item["modified_at_ms"]
        self.moments.append((item["revision"], time_ms, {
            key: (value, changed or time_ms, self.expiry_of(key) if expiry is None else expiry)
            for key, (value, changed, expiry) in content.items()}))

    def run(self):
        try:
            while not self.ends.wait(0.03):
                self.commit()
        except Exception as failure:  # finish raises it
            self.failure = failure

    def finish(self):
        self.ends.set()
        self.join()
        if self.failure:
            raise self.failure
        ended = time.time()
        harness.until(lambda: time.time() > ended + 2 * SOON_MS / 1000)


class ModelCase(BucketCase):
    def setUp(self):
        super().setUp()
        print("seed", SEED, file=sys.stderr)
        self.random = random.Random(SEED)
        self.link = None
        if os.environ.get("OFFSITE_S3"):
            self.use_encryption()
            self.start_s3(os.environ["OFFSITE_S3"])

    def start_s3(self, program):
        port = harness.free_port()
        self.folder = self.dir / "s3/bucket/shop"
        self.folder.parent.mkdir(parents=True)
        if program == "minio":
            args = ["server", "--address=127.0.0.1:%d" % port, "--certs-dir", self.dir / "certs"]
        else:
            args = ["serve", "s3", "--addr=127.0.0.1:%d" % port,
                    "--auth-key", ",".join(AWS_KEYS.values())]
            (self.folder / "0").mkdir(parents=True)
            for number in range(1001):  # so varve's objects are on the second page of a listing
                (self.folder / "0" / ("other %d" % number)).touch()
        env = dict(zip(("MINIO_ROOT_USER", "MINIO_ROOT_PASSWORD"), AWS_KEYS.values()),
                   MINIO_BROWSER="off", MINIO_UPDATE="off")
        server = subprocess.Popen([program, *args, "--quiet", self.dir / "s3"],
                                  env=harness.clean_env(env), stderr=subprocess.DEVNULL)
        self.addCleanup(server.wait)
        self.addCleanup(server.kill)

        def listens():
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", port)) == 0
        harness.until(listens)
        self.link = self.serve_as_s3(BadLink(port))

        right, self.env = self.env, self.env | {"AWS_SECRET_ACCESS_KEY": "wrong"}
        self.assertIn("SignatureDoesNotMatch",
                      self.assert_restore_fails(code=ToolExit.OTHER_FAILURE))
        self.env = right

    def restart_exited(self, senders):
        """Like systemd, it restarts a command that could not start."""
        for sender in senders:
            if sender.process.poll() is not None:
                self.assertGreater(sender.process.returncode, 2, sender.log())
                sender.start()

    def let_write(self, writer, senders):
        """Waits for some commits."""
        goal = len(writer.moments) + self.random.randrange(1, 40)

        def is_reached():
            self.restart_exited(senders)
            return len(writer.moments) >= goal or not writer.is_alive()
        harness.until(is_reached)

    def break_bucket(self, writer, senders):
        if self.link:
            self.link.is_bad = True
            self.let_write(writer, senders)
            self.link.is_bad = False
        else:  # as if its disk were unmounted
            # A command that is still starting would create a new bucket in place of the folder.
            def all_have_opened():
                self.restart_exited(senders)
                return all(sender.has_opened_bucket() for sender in senders)
            harness.until(all_have_opened, lambda: "\n".join(sender.log() for sender in senders))

            self.folder.rename(self.dir / "away")
            self.let_write(writer, [])
            (self.dir / "away").rename(self.folder)

    def kill_senders(self, senders):
        for sender in senders:
            sender.kill()
        age_files(self.folder)
        for sender in senders:
            sender.start()

    def run_faults(self, daemons, senders, fail_server, is_enough=lambda: True):
        """Writes until `is_enough`. Returns the moments, once the bucket has the last of them."""
        senders[0].until(lambda: self.can_restore(0))
        writer = Writer(daemons)
        writer.start()
        self.addCleanup(writer.ends.set)
        faults = [fail_server, lambda: self.kill_senders(senders),
                  lambda: self.break_bucket(writer, senders)]
        for _ in range(max(RESTORES // 4, 1)):
            for fault in self.random.sample(faults, len(faults)):
                self.let_write(writer, senders)
                fault()
        harness.until(lambda: self.let_write(writer, senders) or is_enough(), senders[0].log)
        writer.finish()

        def has_all():
            for sender in senders:
                if sender.process.poll() is not None:
                    sender.start()
            # A base may arrive before the changes that lead to it, and is a second span until then.
            return self.can_restore(writer.moments[-1][0]) and len(self.spans()) == 1
        harness.until(has_all, senders[0].log)
        for sender in senders:
            sender.kill()
        return writer.moments

    def compare(self, moments, candidates):
        """Restores to random ones of `candidates`, by revision and by time, and to the end."""
        self.assertEqual(self.restored_content(), moments[-1][2])
        for count in range(RESTORES):
            revision, time_ms, expected = self.random.choice(candidates)
            until = revision
            if count % 2:
                time_ms += self.random.randrange(20)
                until = format_utc(time_ms)
                expected = [content for _, at, content in moments if at <= time_ms][-1]
            self.assertEqual(self.restored_content("--until", until), expected, until)
        print("%d restores of %d moments are equal" % (RESTORES + 1, len(moments)), file=sys.stderr)
        for _ in range(max(RESTORES // 2, 1)):
            self.compare_versions(moments, self.random.choice(candidates))
        self.compare_narrow_reads([self.random.choice(candidates)[0]
                                   for _ in range(max(RESTORES // 4, 1))])

    def compare_narrow_reads(self, revisions):
        """Undo and `versions` fetch only some tables, and yet agree with a full restore. The undo
        goes into an empty server, which then has all that it has read."""
        empty = self.add_backup_dir(harness.Daemon()).start()
        history = self.spans()[0]["history"]
        for revision in revisions:
            full = self.restored_content("--until", revision)
            key = b"k%02d" % self.random.randrange(60)
            for prefix in (key, key[:2], key + b"\xff", b""):
                selection = ["--key64", url64(prefix)] if prefix else ["--all"]
                empty.request("DELETE", "/kv?start=a&end=z")
                expected = {name: item for name, item in full.items() if name.startswith(prefix)}
                self.undo_into(empty, *selection, "--until", revision, "--history", history,
                               code=1 if prefix and not expected else 0)  # 1: no key has it
                self.assertEqual(export(empty), expected, (prefix, revision))

            row = self.versions(key, "--since", revision)[0]
            has_expired = 0 < expiry_ms_of(row) < time.time() * 1000
            self.assertEqual(None if has_expired else row["value"], full.get(key, [None])[0],
                             (key, revision))

    def compare_versions(self, moments, since, *args):
        """Each moment from `since` on has the value of the last row before it, for a random key."""
        key = self.random.choice(sorted({key for _, _, content in moments for key in content}))
        rows = self.versions(key, "--since", since[0], *args)
        self.assertLessEqual(rows[0]["revision"], since[0])

        times = {revision: time_ms for revision, time_ms, _ in moments}
        for row in rows[1:]:
            self.assertGreater(row["revision"], since[0])
            self.assertEqual(row["time_ms"], times[row["revision"]], row)
        for revision, _, content in moments[moments.index(since):]:
            row = [row for row in rows if row["revision"] <= revision][-1]
            is_brief = 0 < expiry_ms_of(row) < time.time() * 1000  # the model leaves those out
            self.assertEqual(None if is_brief else row["value"], content.get(key, [None])[0],
                             (key, revision))

    def single_node(self):
        daemon = self.add_backup_dir(harness.Daemon(
            env={"VARVE_" + name.upper(): text for name, text in SETTINGS.items()})).start()

        def crash():
            daemon.kill()
            daemon.start()
        return daemon, crash


@harness.not_under_tsan("Pruning does the same with two commands")
class OneNode(ModelCase):
    def test_restores_equal_the_model(self):
        self.use_encryption()
        daemon, crash = self.single_node()
        moments = self.run_faults([daemon], [self.start_backup([daemon], "--every=2s")], crash)
        self.compare(moments, moments)


class Pruning(ModelCase):
    def test_two_commands_keep_every_moment_of_the_period(self):
        daemon, crash = self.single_node()
        keep_ms = 250 * RESTORES + 1000
        senders = [self.start_backup([daemon], "--every=1s",
                                     "--keep=%dms" % keep_ms) for _ in range(2)]
        moments = self.run_faults([daemon], senders, crash,  # until the first base is pruned
                                  lambda: not any(self.folder.glob("*/base/%016d-*" % 0)))

        newest_ms = max(int(path.stem.split("-")[1]) for path in self.folder.glob("*/base/*.zst"))
        self.compare(moments, [moment for moment in moments if moment[1] >= newest_ms - keep_ms]
                     or moments[-1:])
        print(sum(sender.log().count("pruned") for sender in senders), "prunes", file=sys.stderr)


class Cluster(ModelCase):
    def test_restores_equal_the_model(self):
        group = open_site(self).group("n", **LONG_TIMEOUTS, **SETTINGS)
        nodes = [self.add_backup_dir(node) for node in group.nodes]
        group.start()
        lost = []

        def lose_node():
            """The lost node comes back, and the next is lost. The command begins with the first."""
            if lost:
                lost[-1].start()
            lost.append(nodes[len(lost) % 3])
            lost[-1].kill()
        moments = self.run_faults(nodes, [self.start_backup(nodes, "--every=2s")], lose_node)
        self.compare(moments, moments)


class Snapshots(ModelCase):
    """Machines are lost, and old snapshots of them are booted. Each state that a machine has had
    stays restorable, and no restore chooses among them."""

    def write(self, daemon, moments):
        """Returns `moments`, extended by some commits."""
        writer = Writer([daemon])
        writer.random, writer.moments = self.random, list(moments)
        for _ in range(self.random.randrange(1, 15)):
            writer.commit()
        return writer.moments

    def wait_sent(self, sender, moments):
        """Waits until the command's line can restore the last moment. Returns that line."""
        def find_line():
            lines = re.findall(r"sending the changes after (\w+)", sender.log())[-1:]
            return next((span["history"] for span in self.spans() if span["history"] in lines
                         and span["last_revision"] >= moments[-1][0]), None)
        return sender.until(find_line)

    def test_each_line_equals_its_model(self):
        self.use_encryption()
        daemon = self.add_backup_dir(harness.Daemon()).start()
        sender = self.start_backup([daemon], "--every=2s")
        sender.until(lambda: self.can_restore(0))
        moments, lines = [], {}
        for _ in range(max(RESTORES // 4, 1)):
            first = len(moments)
            moments = self.write(daemon, moments)
            self.wait_sent(sender, moments)

            # The snapshot of a stopped server uses its revisions again. Another one skips some.
            if self.random.random() < 0.5:
                daemon.stop()
                snapshot = self.start_clone(daemon)
                daemon.start()
            else:
                snapshot = self.start_clone(daemon)
            lost = self.write(daemon, moments)
            lines[self.wait_sent(sender, lost)] = lost[first:]
            sender.kill()
            daemon.kill()

            daemon = snapshot
            if self.random.random() < 0.5:  # clients come before the backup
                moments = self.write(daemon, moments)
            sender = self.start_backup([daemon], "--every=2s")
            sender.until(lambda: "making the first base" in sender.log())
            last = self.wait_sent(sender, moments)
        lines[last] = moments[-1:]
        sender.kill()

        ended = time.time()
        harness.until(lambda: time.time() > ended + 2 * SOON_MS / 1000)
        self.assertEqual(self.restored_timelines(),
                         {line: own[-1][2] for line, own in lines.items()})
        del lines[last]
        for line, own in lines.items():
            revision, _, expected = self.random.choice(own)
            self.assertEqual(self.restored_content("--history", line, "--until", revision),
                             expected)
            self.compare_versions(own, self.random.choice(own), "--history", line)
        print("%d lines are equal" % (len(lines) + 1), file=sys.stderr)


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

    def begin(self):
        """Backs up to a new place."""
        self.bucket = "%s%d" % (str(self.bucket).rstrip("0123456789"), self.checks)
        self.restart("--every=1s")

    def restart(self, every):
        """The command for a folder has the server's clock."""
        if self.sender:
            self.sender.stop()
        right = self.env
        if not self.bucket.startswith("s3:"):
            self.env = right | self.daemon.env
        self.sender = self.start_backup([self.daemon], every)
        self.env = right
        self.check()

    def write(self, surely=False):
        for _ in range(self.random.randrange(surely, 4)):  # at times the server stays idle
            key, value = "k%d" % self.random.randrange(20), self.random.randbytes(5000)
            self.assertLess(self.daemon.request("PUT", "/raw/" + key, value).status, 300)
            self.model[key.encode()] = value
        if surely or self.random.random() < 0.5:
            self.daemon.request("POST", "/admin/flush?wait=true")

    def is_fresh(self, since):
        stats = self.daemon.request("GET", "/stats").json()
        return stats["server"]["offsite_backup_at"] > since + self.offset_s

    def check(self):
        now = time.time() + 1  # a report may be delayed
        self.sender.until(lambda: self.is_fresh(now))
        self.assertEqual({key: item[0] for key, item in self.restored_content().items()},
                         self.model,
                         self.sender.log())
        self.checks += 1

    def wait_for_log(self, text, count):
        goal = self.sender.log().count(text) + count
        self.sender.until(lambda: self.sender.log().count(text) >= goal)

    def set_clock(self):
        offsets = {0, 7200, -7200, 365 * 86400, -365 * 86400} - {self.offset_s}
        self.offset_s = self.random.choice(sorted(offsets))
        self.switches.set("clock_set", self.offset_s)
        self.wait_for_log("is complete", 2)
        self.assertNotIn("pruned", self.sender.log())

    def run_clone(self):
        # The clone lacks nothing, so it writes into the same folder.
        self.write(surely=True)
        self.check()
        clone = self.start_clone(self.daemon)
        clone.request("PUT", "/raw/of-the-clone", b"")
        other = self.start_backup([clone])
        self.wait_for_log("back up to another place", 1)
        noticed = time.time()
        other.kill()
        clone.kill()

        self.write()
        harness.until(lambda: time.time() > noticed + 3)  # reports come every second
        self.assertFalse(self.is_fresh(noticed + 1), self.sender.log())
        self.assertIn("choose one of these timelines",
                      self.assert_restore_fails(code=ToolExit.USAGE))
        self.begin()

    def run_rounds(self, *faults):
        self.write()
        self.begin()
        faults = [self.set_clock, self.run_clone, *faults]
        for _ in range(max(RESTORES // 10, 1)):
            for fault in self.random.sample(faults, len(faults)):
                self.write()
                fault()
                self.write()
                self.check()
        print("%d restores with a fresh metric are equal" % self.checks, file=sys.stderr)

    def test_in_a_folder(self):
        def swap_disk():
            """The other disk has an earlier state. No base is due that would hide that."""
            self.restart("--every=24h")
            harness.pause(self.sender.process)
            other = shutil.copytree(self.bucket, self.dir / "other")
            self.sender.process.send_signal(signal.SIGCONT)
            self.write(surely=True)
            self.check()
            os.rename(self.bucket, self.dir / ("removed%d" % self.checks))
            os.rename(other, self.bucket)
            self.write()
            self.check()
            self.restart("--every=1s")

        self.bucket = self.dir / "disk"
        self.run_rounds(swap_disk)

    def test_in_s3(self):
        port = self.link.port if self.link else self.serve_as_s3(FolderAsS3(self.dir)).server_port
        rule = self.serve_as_s3(Lifecycle(port))

        def apply_rule(keys):
            """It takes all files, which later bases would use again, and some other objects."""
            self.write(surely=True)
            self.wait_for_log("is complete", 2)
            luck = random.Random(self.random.random())  # the number of objects varies
            keys.update(key for key in list(rule.keys) if "/files/" in key or luck.random() < 0.5)
            self.wait_for_log("making ", 2)  # the first may follow an earlier listing

        self.run_rounds(lambda: apply_rule(rule.archived), lambda: apply_rule(rule.expired))
