"""Holders of one lock, in all three clients, on a cluster that loses a node again and again.
Holders and waiters are killed and paused. HOLDERS and HOLDERS_FAULTS give their numbers."""

import collections
import concurrent.futures
import contextlib
import itertools
import os
import pathlib
import random
import signal
import subprocess
import sys
import threading
import time
import unittest

import pytest

from cluster import cut_power, open_site
from drivers import HERE, TOP, varve
from exit_status import VarveExit
from harness import clean_env, require_program, until
from processes import read_journal
from programs import varve_path

pytestmark = [pytest.mark.integration, pytest.mark.races_timer]

HOLDERS = int(os.environ.get("HOLDERS", "6"))
FAULTS = int(os.environ.get("HOLDERS_FAULTS", "6"))
KEY, TTL_S = "lock", 2
KINDS = ("python", "js", "command")

# One step of a holder's work. `token` is the lock's revision, which is its fencing token.
Step = collections.namedtuple("Step", "token time pid kind")


class Holders(unittest.TestCase):
    def setUp(self):
        require_program("node")
        site = self.site = open_site(self)
        # The changes of the whole run are read at its end.
        self.group = site.group("locks", http_threads=1, changes_keep="2h").start()
        self.urls = [node.url for node in self.group.nodes]
        self.journal = pathlib.Path(site.dir, "journal")
        self.journal.touch()
        self.processes, self.ends = {}, threading.Event()

    def keep_running(self, number):
        """Runs a holder, and starts it again whenever it ends."""
        arguments = {
            "python": [sys.executable, HERE / "holder.py", KEY, str(TTL_S)],
            "js": ["node", "--no-warnings", HERE / "holder.js", KEY, str(TTL_S)],
            "command": [
                varve_path(),
                "--timeout=2s",
                "lock",
                KEY,
                "--ttl=%ds" % TTL_S,
                "--",
                "sh",
                HERE / "holder.sh",
                KEY,
            ],
        }[KINDS[number % len(KINDS)]]
        while not self.ends.is_set():
            env = clean_env(
                {
                    "VARVE_URL": ",".join(random.sample(self.urls, len(self.urls))),
                    "HOLDER_SEED": str(random.getrandbits(32)),
                    "PYTHONPATH": str(TOP / "api/clients/python/src"),
                }
            )
            process = self.processes[number] = subprocess.Popen(
                [*self.site.client_launcher, *arguments, self.journal],
                env=env,
                stdin=subprocess.DEVNULL,
                stderr=subprocess.PIPE,
                text=True,
            )
            if self.ends.is_set():
                process.kill()
            errors = process.communicate()[1]
            # The command also exits when it is done, or has met a node that is down.
            self.assertIn(
                process.returncode,
                (
                    -signal.SIGKILL,
                    VarveExit.OK,
                    VarveExit.UNREACHABLE,
                    VarveExit.REFUSED,
                    VarveExit.OUTCOME_UNKNOWN,
                ),
                errors,
            )

    def lines(self, word):
        """The rest of each line of the journal that begins with this word; see holder.py."""
        return [rest for first, *rest in read_journal(self.journal) if first == word]

    def steps(self):
        return [
            Step(int(token), float(at), int(pid), kind)
            for token, at, pid, kind in self.lines("works")
        ]

    def await_holder(self, kinds=KINDS):
        """Returns the first step of the next holder of one of these kinds."""
        newest = max((step.token for step in self.steps()), default=0)
        size = None

        def find():
            nonlocal size
            if size == (size := self.journal.stat().st_size):
                return None
            return next((s for s in self.steps() if s.token > newest and s.kind in kinds), None)

        return until(find, lambda: "a new holder\n" + self.group.log_tails())

    def strike(self, kind, signal_number):
        """Sends a signal to a holder and to a waiter. Returns when somebody else has the lock."""
        # In a long queue, the wait for a certain kind would take most of the time.
        pid = self.await_holder([kind] if HOLDERS < 10 else KINDS).pid
        processes = list(self.processes.values())
        struck = [one for one in processes if one.pid == pid] + [random.choice(processes)]
        for process in struck:
            process.send_signal(signal_number)
        self.await_holder()
        for process in struck:
            process.send_signal(signal.SIGCONT)

    def cause_faults(self):
        """Pauses and kills each kind of holder in turn. For half of each such cycle, one machine
        is off, with its member of etcd."""
        cycle = list(itertools.product((signal.SIGSTOP, signal.SIGKILL), KINDS))
        power_off_before, power_on_before = cycle[1], cycle[4]
        off = None
        for fault in itertools.islice(itertools.cycle(cycle), FAULTS):
            if fault == power_off_before:
                self.await_holder()
                off = random.choice(self.group.machines)
                cut_power([off])
            elif fault == power_on_before:
                off.start()
                off.node.wait_ready()
            signal_number, kind = fault
            self.strike(kind, signal_number)

    def run_holders_under_faults(self):
        with concurrent.futures.ThreadPoolExecutor(HOLDERS) as pool:
            runners = [pool.submit(self.keep_running, number) for number in range(HOLDERS)]
            try:
                self.cause_faults()
            finally:
                self.ends.set()
                for process in list(self.processes.values()):
                    process.kill()
        for runner in runners:
            runner.result()

    def assert_only_the_holder_has_written(self, feed, last_revision):
        """Each guarded write was committed while the lock had its writer's id. Returns their
        number."""
        lock, tokens = None, []
        for commit in feed:
            for change in commit.changes:
                if change.key == KEY:
                    lock = change
                elif change.key == KEY + "/result":
                    token, holder = change.text.split()
                    self.assertIsInstance(lock, varve.Item, change)
                    self.assertEqual(holder, lock.text)
                    tokens.append(int(token))
            self.assertFalse(commit.reset)
            if commit.revision >= last_revision:
                break
        self.assertEqual(tokens, sorted(tokens))
        return len(tokens)

    def test_only_one_holder_works_and_writes_at_a_time_under_faults(self):
        """Processes in all three clients compete for one lock. They note each step of their work
        in a journal, with the lock's fencing token, and make writes that the lock guards."""
        db = self.enterContext(
            varve.connect(
                [node.address_url for node in self.group.nodes],
                token=self.site.token,
                ssl_context=self.site.tls,
            )
        )
        beginning = next(db.watch(KEY)).position
        began = time.monotonic()

        self.run_holders_under_faults()

        # A step's time is read before its holder looks at the lock. So not even a holder that was
        # paused has a step after the first of its successor.
        steps = sorted(self.steps(), key=lambda step: (step.time, step.token))
        for earlier, later in itertools.pairwise(steps):
            self.assertLessEqual(earlier.token, later.token, (earlier, later))
        self.assertEqual(
            len({step.token for step in steps}),
            len({(step.token, step.pid) for step in steps}),
            "two share a token",
        )

        def mark_end():
            with contextlib.suppress(varve.Unavailable, varve.OutcomeUnknown):  # an election
                return db.put(KEY + "/end", "")

        last_revision = until(mark_end, "the last write")
        writes = self.assert_only_the_holder_has_written(
            db.watch(KEY, since=beginning), last_revision
        )
        self.assertGreater(writes, 0)
        kinds = collections.Counter(kind for _, kind in {(s.token, s.kind) for s in steps})
        print(
            "%d holders, %d faults, %.0f s: acquisitions %s; guarded writes: %d accepted, "
            "%d refused"
            % (
                HOLDERS,
                FAULTS,
                time.monotonic() - began,
                dict(kinds),
                writes,
                len(self.lines("refused")),
            )
        )
