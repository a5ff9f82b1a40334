"""A continuous backup of a sharded store, and a model of what it must restore.

A writer puts and deletes *model* keys, and notes the revision of each write. A key's revisions rise
even when it moves to another group. So a group that has been restored to some revision must have
the last version of each of its keys up to that revision, whichever group has written it.

Keys that share a tag move together. Each tag has an *anchor*, a key that is written once. It shows
which restored group has the tag.
"""

import collections
import itertools
import random
import re
import subprocess
import tempfile
import threading
import time

import harness
from buckets import export, format_utc
from exit_status import ToolExit, VarveExit
from workload import try_request

PREFIX = "model/"
KEYS_PER_TAG = 20
WRITE_PAUSE_S = 0.02
SENDER_LIFE_S = 1, 20  # the shortest and the longest time until the sender is killed


def tag_of(key):
    return re.search("{(.*)}", key)[1]


class Model:
    """The acknowledged writes of the model keys. `send(key, value)` puts a key, or deletes it if
    the value is None. It returns the revision, 0 for a refusal, or None for an unknown outcome."""

    def __init__(self, send, tags, seed):
        self.send, self.tags, self.random = send, tags, random.Random(seed)
        self.numbers = itertools.count()
        self.versions = collections.defaultdict(list)  # {key: [(revision, value or None)]}
        self.doubtful = set()  # keys with a write of unknown outcome, which are not checked
        self.keys = {tag: [self.new_key(tag) for _ in range(KEYS_PER_TAG)] for tag in tags}
        self.anchors = {tag: harness.until(lambda tag=tag: self.add_anchor(tag)) for tag in tags}

    def new_key(self, tag):
        return "%s{%s}%d" % (PREFIX, tag, next(self.numbers))

    def write(self, key, value):
        """Returns whether the write was acknowledged."""
        revision = self.send(key, value)
        if revision is None:
            self.doubtful.add(key)
        elif revision != 0:
            self.versions[key].append((revision, value))
        return bool(revision)

    def add_anchor(self, tag):
        key = self.new_key(tag)
        return self.write(key, "anchor") and key

    def change_a_key(self, tags):
        """Overwrites or deletes a key of one of these tags. A doubtful key is replaced."""
        tag, index = self.random.choice(tags), self.random.randrange(KEYS_PER_TAG)
        key = self.keys[tag][index]
        exists = self.versions[key] and self.versions[key][-1][1]
        self.write(key, None if exists and self.random.random() < 0.3 else str(next(self.numbers)))
        if key in self.doubtful:
            self.keys[tag][index] = self.new_key(tag)

    def content_at(self, revision, tags):
        """{key: value} of these tags, in a group that has reached this revision."""
        content = {}
        for key, versions in self.versions.items():
            values = [value for written_at, value in versions if written_at <= revision]
            if tag_of(key) in tags and key not in self.doubtful and values and values[-1]:
                content[key] = values[-1]
        return content


class BackedUpWrites:
    """Writes model keys while `varve backup to` runs, and kills that now and then. `case` is a
    BucketCase, and `send` is as for Model. The writer prefers `busy_tags`, which the test sets to
    those that it will move."""

    def __init__(self, case, groups, send, tags, seed):
        self.case, self.groups, self.random = case, groups, random.Random(seed)
        self.model, self.busy_tags = Model(send, tags, self.random.random()), tags
        self.figures, self.errors, self.is_over = collections.Counter(), [], threading.Event()

        self.sender = case.start_backup([node for group in groups for node in group.nodes])
        self.wait_until_backed_up()
        self.began_ms = int(time.time() * 1000)
        self.threads = [
            threading.Thread(target=self._run, args=(work,), daemon=True)
            for work in (self._write, self._kill_sender)
        ]
        for thread in self.threads:
            thread.start()
        case.addCleanup(self.stop)

    def _run(self, work):
        try:
            work()
        except Exception as error:  # passes the error to the test
            self.errors.append(error)

    def _write(self):
        source = self.model.random
        while not self.is_over.wait(WRITE_PAUSE_S):
            self.model.change_a_key(self.busy_tags if source.random() < 0.8 else self.model.tags)

    def _kill_sender(self):
        while not self.is_over.wait(self.random.uniform(*SENDER_LIFE_S)):
            self._restart_sender()
            self.figures["kills of the sender"] += 1

    def _restart_sender(self):
        # By itself, it may end only because no node was up when it started.
        status = self.sender.process.poll()
        assert status is None or status > VarveExit.USAGE, self.sender.log()
        self.sender.kill()
        self.sender.start()

    def stop(self):
        self.is_over.set()
        for thread in self.threads:
            thread.join()

    def wait_until_backed_up(self):
        """Waits until the bucket can restore the present revision of each group."""
        for group in self.groups:
            view = harness.until(lambda group=group: try_request(group.nodes[0], "GET", "/cluster"))
            self.sender.until(
                lambda group=group, revision=view.json()["revision"]: any(
                    span.get("group") == group.name and span["last_revision"] >= revision
                    for span in self.case.spans()
                )
            )

    def restore(self, *args):
        """Returns the model keys of a restored store, or None, and the tool's output."""
        with tempfile.TemporaryDirectory(dir=self.case.dir) as store:
            done = subprocess.run(
                self.case.tool_command("restore", store, *args),
                env=harness.clean_env(self.case.env),
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                check=False,
            )
            self.case.assertIn(done.returncode, (0, ToolExit.OTHER_FAILURE), done.stdout)
            if done.returncode != 0:
                return None, done.stdout
            content = {key.decode(): item[0].decode() for key, item in export(store).items()}

        keys = [key for key in content if key.startswith(PREFIX) and key not in self.model.doubtful]
        return {key: content[key] for key in keys}, done.stdout

    def check_restore(self, moment):
        """Asserts that each group equals the model at the revision that it has reached at this
        time, and that the whole store is their union. Returns None, or else the earlier time that a
        refusal names."""
        whole, output = self.restore("--until", moment)
        if whole is None:
            self.case.assertIn("An earlier time works", output)
            return re.search(r"--until (\S+)", output)[1]

        union = {}
        for group in self.groups:
            revision = int(re.search(r"group %s .* at revision (\d+)" % group.name, output)[1])
            content, details = self.restore("--until", moment, "--group", group.name)
            self.case.assertIsNotNone(content, details)
            tags = {tag for tag, anchor in self.model.anchors.items() if anchor in content}
            self.case.assertEqual(content, self.model.content_at(revision, tags), output)
            self.case.assertFalse(union.keys() & content.keys(), output)
            union |= content

        self.case.assertEqual(whole, union, output)
        self.case.assertLessEqual(set(self.model.anchors.values()), whole.keys(), output)
        return None

    def check(self, restores):
        """Ends the writes, and restores the store to random times. Returns figures."""
        self.stop()
        ended_ms = int(time.time() * 1000)
        if self.errors:
            raise self.errors[0]
        self._restart_sender()
        self.wait_until_backed_up()
        self.sender.stop()

        # Neither a move nor a kill may have left a gap.
        spans = self.case.spans()
        names = [group.name for group in self.groups]
        self.case.assertCountEqual([span["group"] for span in spans], names, self.sender.log())

        self.figures["refused"] = 0
        for _ in range(restores):
            earlier = self.check_restore(format_utc(self.random.randint(self.began_ms, ended_ms)))
            if earlier:
                self.case.assertIsNone(self.check_restore(earlier))
            self.figures.update(restores=1, refused=bool(earlier))
        self.figures["model writes"] = sum(map(len, self.model.versions.values()))
        return self.figures
