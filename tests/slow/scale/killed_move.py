"""The check of killed_move.sh. Each key is a counter, so any lost write shows in its last value."""

import json
import os
import random
import signal
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import harness
from programs import run_varve, varve_path

KEYS, KILLS = int(os.environ["KEYS"]), 8
MOVE = ["mv", "--prefix", "old/", "new/"]
HOT_KEYS = 3000  # the writer chooses among this many keys that will move next


class KilledMove(harness.ProcessCase):
    def varve(self, *args, given=b""):
        done = run_varve(self.daemon.url, *args, given=given)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout

    def snapshot(self):
        """Returns {key: counter} of the whole store."""
        *items, _last_line = map(json.loads, self.varve("export", "--encoding=json").splitlines())
        return {item["key"]: item["value"] for item in items}

    def last_moved(self):
        page = self.daemon.request("GET", "/kv/range?prefix=new/&reverse=true&limit=1").json()
        return int(page["items"][0]["key"].removeprefix("new/")) if page["items"] else 0

    def write_until(self, stop):
        """Increments keys that have not moved yet. Returns the acknowledged count of each."""
        counters = [0] * KEYS
        with self.daemon.connect() as connection:
            while not stop.is_set():
                number = (self.last_moved() + random.randrange(HOT_KEYS)) % KEYS
                response = connection.request(
                    "PUT",
                    "/raw/old/%07d" % number,
                    b"%d" % (counters[number] + 1),
                    [("If-Match", "*")],
                )
                if response.status != 412:  # 412: the key has moved
                    self.assertLess(response.status, 300)
                    counters[number] += 1
        return counters

    def move_and_kill_beyond(self, number):
        """Returns how many keys the command has skipped because the writer had changed them."""
        with subprocess.Popen(
            [varve_path(), "--url", self.daemon.url, *MOVE], stderr=subprocess.PIPE
        ) as move:
            harness.until(lambda: self.last_moved() > number)
            move.kill()
            _, messages = move.communicate()
        self.assertEqual(move.returncode, -signal.SIGKILL, messages)
        return messages.count(b"changed")

    def test_no_key_and_no_write_is_lost(self):
        self.daemon.start()
        self.varve("import", "--csv", given=b"".join(b"old/%07d,0\n" % n for n in range(KEYS)))
        stop, conflicts = threading.Event(), 0

        with ThreadPoolExecutor() as pool:
            writer = pool.submit(self.write_until, stop)
            try:
                for kill in range(1, KILLS + 1):
                    conflicts += self.move_and_kill_beyond(KEYS * kill // (KILLS + 2))
                    numbers = sorted(int(key.partition("/")[2]) for key in self.snapshot())
                    self.assertTrue(numbers == list(range(KEYS)), "a key has no name, or two")
            finally:
                stop.set()
        self.varve(*MOVE)

        counters = writer.result()
        print("%d writes, %d conflicts with the move" % (sum(counters), conflicts))
        expected = {"new/%07d" % number: count for number, count in enumerate(counters)}
        self.assertEqual(self.snapshot().items() ^ expected.items(), set())
        self.assertGreater(conflicts, 0, "the writer has never met the move")
