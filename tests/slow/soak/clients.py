"""What the clients do. Each class has some keys, a model of them, and the steps that use them.

A step is a method that takes the Connections of its thread, and asserts that all answers are right.
Any of its requests may raise an error of the store, and the step then begins again. `check` asserts
that the store equals the model, while no step runs.

Keys that are used together have the tag {shop}. The others are spread over all groups. Values are
random, so they take their full size on disk.
"""

import collections
import contextlib
import dataclasses
import itertools
import json
import math
import random
import tempfile
import threading
import time
import zlib

import varve
from exit_status import VarveExit
from harness import b64, until

TAG = "{shop}"


class Tally:
    """The bounds of a number in the store that each successful write raises by one."""

    def __init__(self):
        self.acknowledged = self.possible = 0  # the second includes writes of unknown outcome
        self.lock = threading.Lock()

    @contextlib.contextmanager
    def write(self):
        """A context for one write. After any error but OutcomeUnknown it must not have happened."""
        with self.lock:
            self.possible += 1
        try:
            yield
        except varve.VarveError as error:
            with self.lock:
                self.possible -= not isinstance(error, varve.OutcomeUnknown)
            raise
        with self.lock:
            self.acknowledged += 1

    def check(self, number):
        """No write may be running. Afterwards no outcome is unknown any more."""
        bounds = self.acknowledged, self.possible
        self.acknowledged = self.possible = number
        assert bounds[0] <= number <= bounds[1], f"{number} is not within {bounds}"


class Counter:
    """One key that clients of both ports raise, alone and within their large batches."""

    KEY = f"hits/{TAG}"

    def __init__(self):
        self.tally, self.sums = Tally(), set()

    def count(self, send):
        """`send()` adds 1, and returns the sum. Each sum is new, and counts all earlier writes."""
        least = self.tally.acknowledged + 1
        with self.tally.write():
            total = send()
            assert least <= total <= self.tally.possible, f"the sum {total} is wrong"
            assert total not in self.sums, f"two clients got the sum {total}"
            self.sums.add(total)

    def add(self, to):
        self.count(lambda: to.db.add(self.KEY))

    def incr(self, to):
        self.count(lambda: to.redis("incr", self.KEY))

    def incr_and_get(self, to):
        def send():
            total, text = to.transaction(self.KEY, [("incr", self.KEY), ("get", self.KEY)])
            assert int(text) == total, "another write got into the transaction"
            return total

        self.count(send)

    def check(self, to):
        item = to.db.get(self.KEY)
        self.tally.check(int(item.text) if item else 0)


class Bank:
    """Accounts whose balances always add up to 0. They fill several pages of a range. Transfers
    are between the first and the last ones, so a reader that has no snapshot gets another sum."""

    PREFIX, COPY_PREFIX = f"accounts/{TAG}/", "copies/"

    def __init__(self, counter, accounts):
        self.counter = counter
        self.keys = [f"{self.PREFIX}{number:04}" for number in range(accounts)]

    def load(self, to):
        with to.db.batch() as batch:
            for key in self.keys:
                batch.put(key, "0")

    def assert_balanced(self, values):
        balances = list(map(int, values))
        assert len(balances) == len(self.keys), f"there are {len(balances)} accounts"
        assert sum(balances) == 0, f"the balances add up to {sum(balances)}"

    def choose_transfer(self):
        return random.choice(self.keys[:4]), random.choice(self.keys[-4:]), random.randint(-9, 9)

    def transfer_by_http(self, to):
        source, target, amount = self.choose_transfer()

        def move(tx):
            tx.put(source, str(int(tx.get(source).text) - amount))
            tx.put(target, str(int(tx.get(target).text) + amount))

        to.db.transaction(move)

    def transfer_by_redis(self, to):
        source, target, amount = self.choose_transfer()
        while True:
            watch = [("watch", source, target), ("mget", source, target)]
            old = list(map(int, to.pipeline(source, watch)[1]))
            calls = [("set", source, old[0] - amount), ("set", target, old[1] + amount)]
            if to.transaction(source, calls, after_watch=True):
                return

    def payments(self):
        """(key, amount) for all accounts. The amounts add up to 0."""
        amount = random.randint(-9, 9)
        return zip(self.keys, itertools.cycle([amount, -amount]))

    def pay_all_by_http(self, to):
        batch = to.db.batch().add(Counter.KEY)
        for key, amount in self.payments():
            batch.add(key, amount)

        def send():
            total, *balances = batch.commit().sums
            self.assert_balanced(balances)
            return total

        self.counter.count(send)

    def pay_all_by_redis(self, to):
        calls = [("incr", Counter.KEY), *(("incrby", *payment) for payment in self.payments())]

        def send():
            total, *balances = to.transaction(Counter.KEY, calls)
            self.assert_balanced(balances)
            return total

        self.counter.count(send)

    def export(self, to):
        *items, _ = to.run("export", self.PREFIX, "--encoding=utf8").stdout.splitlines()
        self.assert_balanced(json.loads(item)["value"] for item in items)

    def read_all_by_redis(self, to):
        self.assert_balanced(to.redis("mget", *self.keys))

    def wait_for_mirror(self, to):
        """A write reaches the mirror, which never shows half of a commit."""
        mirror, key = to.mirror(self.PREFIX), self.keys[len(self.keys) // 2]
        revision = to.db.batch().add(key, 0).commit().revision
        until(lambda: mirror[key].revision >= revision, lambda: f"the mirror lags: {mirror.error}")
        self.assert_balanced(item.text for item in mirror.values())

    def copy(self, to):
        to.run("cp", "--overwrite", "--prefix", self.PREFIX, self.COPY_PREFIX)
        self.assert_balanced(item.text for item in to.db.range(self.COPY_PREFIX))

    def check(self, to):
        self.assert_balanced(item.text for item in to.db.range(self.PREFIX))


class Locks:
    """A counter that is raised without a condition, which only its lock makes right."""

    KEY, TURNS_KEY = f"locks/{TAG}", f"turns/{TAG}"

    def __init__(self):
        self.tally, self.fencing_token = Tally(), 0

    def take_turn(self, to):
        with to.db.lock(self.KEY) as lock:
            assert lock.revision > self.fencing_token, "the fencing token has not grown"
            self.fencing_token = lock.revision

            turns = self.read_turns(to)
            with self.tally.write():
                lock.batch().put(self.TURNS_KEY, str(turns + 1)).commit()

    def run_command(self, to):
        before = self.fencing_token
        done = to.run("lock", self.KEY, "--", "printenv", "VARVE_LOCK_REVISION")
        assert int(done.stdout) > before, "the fencing token has not grown"

    def subscribe_briefly(self, to):
        """A subscriber that disconnects must leave nothing behind."""
        with contextlib.closing(to.db.watch(self.TURNS_KEY, initial=True)) as commits:
            next(commits)

    def read_turns(self, to):
        item = to.db.get(self.TURNS_KEY)
        return int(item.text) if item else 0

    def check(self, to):
        self.tally.check(self.read_turns(to))


class Queue:
    """One producer adds jobs, and each of them is taken exactly once."""

    PREFIX = f"jobs/{TAG}/"

    def __init__(self):
        self.numbers = itertools.count()
        self.added, self.doubtful = set(), set()  # the second: a write's outcome is unknown
        self.taken_at = {}

    @contextlib.contextmanager
    def writing(self, key):
        try:
            yield
        except varve.OutcomeUnknown:
            self.doubtful.add(key)
            raise

    def add_job(self, to):
        key = f"{self.PREFIX}{next(self.numbers):09}"
        with self.writing(key):
            to.db.put(key, random.randbytes(500))
        self.added.add(key)

    def take_jobs(self, to, take):
        """Scans from the start of the queue, and so over the tombstones of all earlier jobs."""
        began = time.monotonic()
        for job in to.db.range(self.PREFIX, limit=10):
            assert self.taken_at.get(job.key, math.inf) > began, f"{job.key} has come back"
            with self.writing(job.key), contextlib.suppress(varve.Conflict):
                if take(job):
                    assert job.key not in self.taken_at, f"{job.key} was taken twice"
                    self.taken_at[job.key] = time.monotonic()

    def take_jobs_by_http(self, to):
        self.take_jobs(to, lambda job: to.db.delete(job.key, if_revision=job.revision))

    def take_jobs_by_redis(self, to):
        self.take_jobs(to, lambda job: to.redis("getdel", job.key))

    def check(self, to):
        wrong = set(to.db.keys(self.PREFIX)) ^ (self.added - self.taken_at.keys())
        assert wrong <= self.doubtful, f"missing or come back: {wrong - self.doubtful}"


@dataclasses.dataclass
class Session:
    """Its key expires between `earliest` and `latest`, by time.monotonic."""

    key: str
    value: bytes
    earliest: float
    latest: float
    was_seen_expired: bool = False


class Sessions:
    """Keys that expire neither early nor late, and never come back."""

    CLOCK_ERROR_S = 1  # a cluster's time comes from its log; see cluster.md

    def __init__(self, ttl_s, guests=0):
        self.guest_keys = [f"guests/{TAG}/{number}" for number in range(guests)]
        self.ttl_s, self.recent, self.begun = ttl_s, collections.deque(maxlen=200), 0

    def begin(self, to):
        key, value = f"sessions/{random.getrandbits(128):032x}", random.randbytes(2000)
        earliest = time.monotonic() + self.ttl_s
        assert to.redis("set", key, value, "ex", self.ttl_s) == "OK"
        self.recent.append(Session(key, value, earliest, time.monotonic() + self.ttl_s))
        self.begun += 1

    def read(self, to):
        for session in self.choose():
            must_be_gone = time.monotonic() > session.latest + self.CLOCK_ERROR_S
            was_seen_expired, earliest = session.was_seen_expired, session.earliest
            found = to.redis("get", session.key)

            if found is None:
                assert time.monotonic() > earliest - self.CLOCK_ERROR_S, "it has expired early"
                session.was_seen_expired = True
            else:
                assert found == session.value and not must_be_gone, "it is wrong, or expires late"
                assert not was_seen_expired, "it has come back"

    def extend(self, to):
        """Only one thread may run this step."""
        for session in self.choose():
            began, was_seen_expired = time.monotonic(), session.was_seen_expired
            session.latest = math.inf  # until the outcome is known
            with contextlib.suppress(varve.Conflict):
                to.db.touch(session.key, ttl=self.ttl_s)
                assert not was_seen_expired, "it has come back"
                session.earliest = began + self.ttl_s
            session.latest = time.monotonic() + self.ttl_s

    def choose(self):
        """A list with one recent session, if there is any."""
        return [random.choice(self.recent)] if self.recent else []

    def delete_guests(self, to):
        """Deletes many keys with one command, while one of them expires each millisecond."""
        keys = self.guest_keys
        to.transaction(TAG, [("set", key, "", "px", 1 + at) for at, key in enumerate(keys)])
        to.redis("del", *keys)
        assert to.redis("exists", *keys) == 0


class Cache:
    """Objects under a prefix that the setting `cache` limits. Any of them may be evicted."""

    PREFIX = "builds/"
    OBJECT_BYTES_MAX = 200_000

    def __init__(self):
        self.recent, self.written = collections.deque(maxlen=2000), 0

    def fill(self, to):
        """Uses a new connection for each request, like a compiler's cache."""
        key = f"{self.PREFIX}{random.getrandbits(128):032x}"
        value = random.randbytes(random.randrange(self.OBJECT_BYTES_MAX))
        to.request("PUT", "/raw/" + key, value)
        self.recent.append((key, zlib.crc32(value)))
        self.written += 1
        self.read_by_http(to)

    def read_by_http(self, to):
        key, checksum = random.choice(self.recent)
        answer = to.request("GET", "/raw/" + key)
        assert answer.status == 404 or zlib.crc32(answer.body) == checksum, answer

    def read_by_redis(self, to):
        if self.recent:
            key, checksum = random.choice(self.recent)
            value = to.redis("get", key)
            assert value is None or zlib.crc32(value) == checksum

    def size(self, to):
        return sum(len(item.value) for item in to.db.range(self.PREFIX))


class Log:
    """Entries in the order of their numbers, of which only the newest are kept."""

    PREFIX = f"log/{TAG}/"
    KEPT, ENTRIES_PER_APPEND = 2000, 100

    def __init__(self):
        self.end = 0  # all entries before it are acknowledged

    def key(self, number):
        return f"{self.PREFIX}{number:09}"

    def append(self, to):
        """Only one thread may run this step. After an error it writes the same keys again."""
        numbers = range(self.end, self.end + self.ENTRIES_PER_APPEND)
        pairs = ((self.key(number), random.randbytes(200)) for number in numbers)
        to.redis("mset", *itertools.chain.from_iterable(pairs))
        self.end = numbers.stop

    def delete_old(self, to):
        end = self.end
        cutoff = max(end - self.KEPT, 0)
        to.db.delete_range(start=self.PREFIX, end=self.key(cutoff))

        kept = list(to.db.keys(self.PREFIX, end=self.key(end)))
        assert kept == list(map(self.key, range(cutoff, end))), "the wrong entries are left"

    check = delete_old


class Folders:
    """Folders that are written, overwritten and deleted by prefix, again and again, while other
    clients list them. Each change raises a folder's *version* by one. The version is the value of
    all its keys, and in every third version the folder is deleted."""

    PREFIX = f"drafts/{TAG}/"
    # Each folder is a small range, and together they have enough keys for a scan to pause often.
    COUNT, KEYS = 10, 1000
    VERSIONS_PER_LIFE = 3  # deleted, written, overwritten

    def __init__(self):
        self.versions = {f"{self.PREFIX}{number:02}/": 0 for number in range(self.COUNT)}

    def keys_of(self, folder):
        return [f"{folder}{number:04}" for number in range(self.KEYS)]

    def value_in(self, version):
        return str(version) if version % self.VERSIONS_PER_LIFE else None

    def change_all(self, to):
        """Only one thread may run this step. After an error it repeats the change that failed."""
        version = min(self.versions.values()) + 1
        value = self.value_in(version)

        # The first values get into a table. The second ones stay in the memtable with the range
        # tombstone, until a flush turns that into point tombstones while scans pass over them.
        if value:
            to.administer("flush", nodes=[random.choice(to.store.nodes)])

        for folder in (folder for folder, old in self.versions.items() if old < version):
            if value:
                pairs = zip(self.keys_of(folder), itertools.repeat(value))
                to.redis("mset", *itertools.chain.from_iterable(pairs))
            else:
                to.db.delete_range(folder)
            self.versions[folder] = version

    def assert_lists_right(self, list_all):
        """`list_all()` returns {key: value}. Each key must be as in a version of that time."""
        before = dict(self.versions)
        listed = list_all()
        for folder, first in before.items():
            last = self.versions[folder] + 1  # the next change may be under way
            allowed = set(map(self.value_in, range(first, last + 1)))
            wrong = set(map(listed.get, self.keys_of(folder))) - allowed
            assert not wrong, f"{folder} has the values {wrong} in the versions {first} to {last}"

    def list_by_http(self, to, reverse=False):
        self.assert_lists_right(
            lambda: {item.key: item.text for item in to.db.range(self.PREFIX, reverse=reverse)}
        )

    def list_backward(self, to):
        self.list_by_http(to, reverse=True)

    def export(self, to):
        def list_all():
            *lines, _ = to.run("export", self.PREFIX, "--encoding=utf8").stdout.splitlines()
            return {item["key"]: item["value"] for item in map(json.loads, lines)}

        self.assert_lists_right(list_all)

    check = list_by_http


class Crowd:
    """So many connections that the server is crowded, with a token of their own. They all send a
    batch at once, so that there are not enough permits, and some batches wait and run again."""

    PREFIX, KEYS_PER_BATCH = "crowd/", 3

    def __init__(self, connections):
        self.folders = [f"{self.PREFIX}{number:03}/" for number in range(connections)]

    def write_all(self, to):
        """Only one thread may run this step."""
        value = random.randbytes(100)
        batches = [
            [f"{folder}{number}" for number in range(self.KEYS_PER_BATCH)]
            for folder in self.folders
        ]
        bodies = [
            {"ops": [{"op": "put", "key": key, "value": b64(value)} for key in keys]}
            for keys in batches
        ]
        to.post_at_once("crowd", "/kv/batch", bodies)

        found = {item.key: item.value for item in to.db.range(self.PREFIX)}
        expected = dict.fromkeys(itertools.chain.from_iterable(batches), value)
        assert found == expected, "an acknowledged batch is missing"


class Records:
    """Data at rest, without a tag. Their values change, but their keys do not."""

    PREFIX = "records/"

    def __init__(self, count, value_bytes):
        self.keys = [f"{self.PREFIX}{number:06}" for number in range(count)]
        self.value_bytes, self.written = value_bytes, 0

    def import_all(self, to):
        """All values of one import begin with the same random mark."""
        mark = random.randbytes(8)
        with tempfile.NamedTemporaryFile("w") as file:
            for key in self.keys:
                value = mark + random.randbytes(self.value_bytes - len(mark))
                print(json.dumps({"key": key, "value": b64(value)}), file=file)
            print(json.dumps({"count": len(self.keys)}), file=file, flush=True)
            to.run("import", file.name)
        self.written += len(self.keys)

        sample = map(to.db.get, random.sample(self.keys, 20))
        assert all(item.value.startswith(mark) for item in sample), "a record was not imported"

    def replace_one(self, to):
        to.db.put(random.choice(self.keys), random.randbytes(self.value_bytes))
        self.written += 1

    def list_by_http(self, to):
        is_reverse = random.choice([False, True])
        listed = list(to.db.keys(self.PREFIX, reverse=is_reverse))
        assert listed == sorted(self.keys, reverse=is_reverse), "keys are missing, or repeated"
        assert to.db.count(self.PREFIX) == len(self.keys), "the count is wrong"

    def list_by_redis(self, to):
        """SCAN covers only one group, so this step is not for a sharded store."""
        cursor, listed = 0, []
        while cursor != b"0":
            call = "scan", cursor, "match", self.PREFIX + "*", "count", 1000
            ((cursor, keys),) = to.pipeline(self.PREFIX, [call], is_continued=bool(cursor))
            listed += map(bytes.decode, keys)
        assert listed == self.keys, "keys are missing, or repeated"

    check = list_by_http


class Files:
    """Counters that `varve mv` takes from one folder to the other, while a client raises them."""

    PREFIX = f"files/{TAG}/"
    COUNT = 1500  # more than one page

    def __init__(self):
        self.tally, self.folders = Tally(), [self.PREFIX + "a/", self.PREFIX + "b/"]
        self.names = [f"{number:04}" for number in range(self.COUNT)]

    def load(self, to):
        with to.db.batch() as batch:
            for name in self.names:
                batch.put(self.folders[0] + name, "0")

    def move_all(self, to):
        """Only one thread may run this step. `mv` skips a key that changes meanwhile, and says so
        with its exit status."""
        source, target = self.folders
        move, skipped = ("mv", "--prefix", source, target), VarveExit.CONDITION_FAILED
        while to.run(*move, accepts=[skipped]).returncode == skipped:
            pass
        assert to.db.count(source) == 0, "mv has left keys behind"
        self.folders = [target, source]

    def edit(self, to):
        name, folders = random.choice(self.names), self.folders

        def add_one(tx):
            items = [item for folder in folders if (item := tx.get(folder + name))]
            assert len(items) == 1, f"{len(items)} folders have the file {name}"
            tx.put(items[0].key, str(int(items[0].text) + 1))

        with self.tally.write():
            to.db.transaction(add_one)

    def check(self, to):
        items = list(to.db.range(self.PREFIX))
        assert sorted(item.key.rpartition("/")[2] for item in items) == self.names
        self.tally.check(sum(int(item.text) for item in items))
