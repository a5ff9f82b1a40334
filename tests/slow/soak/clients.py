"""The clients of the soak, and its subscriber. Each client checks what it reads, and counts its
acknowledged puts. Values are random, so they take their full size on disk."""

import collections
import concurrent.futures
import itertools
import random
import threading
import time
import zlib

import varve
from tokens import bearer_token

RECORDS, RECORD_BYTES, RECORDS_PER_BATCH = 200_000, 1000, 200
LOCKS = 2
SESSION_S = 45
CACHE_OBJECT_BYTES_MAX = 200_000

Copy = collections.namedtuple("Copy", "size checksum expires_at")


def record_key(number):
    return f"records/{number:06}"


def folder_of(key):
    return key.partition("/")[0]


class Subscriber:
    """Follows all keys from the empty store on, and keeps the size and the checksum of each."""

    def __init__(self, db):
        self.copies, self.puts = {}, collections.Counter()
        self.lock = threading.Lock()  # for `copies`
        self.commits = db.watch()
        next(self.commits)  # the feed has begun

    def follow_until(self, last_key):
        for commit in self.commits:
            assert not commit.reset, "the subscriber has missed changes"
            with self.lock:
                for change in commit.changes:
                    self._apply(change)
            if last_key in self.copies:
                return

    def _apply(self, change):
        if isinstance(change, varve.Deleted):
            self.copies.pop(change.key, None)
            return
        expires_at = change.expires_at.timestamp() if change.expires_at else float("inf")
        self.copies[change.key] = Copy(
            len(change.key) + len(change.value), zlib.crc32(change.value), expires_at
        )
        self.puts[folder_of(change.key)] += 1

    def live(self):
        """The copies of the keys that have not expired."""
        now = time.time()
        with self.lock:
            self.copies = {key: copy for key, copy in self.copies.items() if copy.expires_at > now}
            return dict(self.copies)


class Clients:
    """Each kind of client has a method that does one step. They spread over `nodes`."""

    def __init__(self, nodes, token):
        self.nodes, self.token = nodes, token
        self.dbs = [
            varve.connect(node.address_url, token=token, ssl_context=node.site.tls)
            for node in nodes
        ]
        self.acknowledged = []  # the folder of each put; appending is thread-safe
        self.lock_turns = [0] * LOCKS
        self.jobs_added = self.jobs_done = 0
        self.sessions, self.objects = collections.deque(maxlen=100), collections.deque(maxlen=2000)
        self.redis = None  # the connection of the present phase

    def load_records(self):
        for first in range(0, RECORDS, RECORDS_PER_BATCH):
            with random.choice(self.dbs).batch() as batch:
                for number in range(first, first + RECORDS_PER_BATCH):
                    batch.put(record_key(number), random.randbytes(RECORD_BYTES))
        self.acknowledged += ["records"] * RECORDS

    def update_under_lock(self):
        """Raises a counter without a condition, which only the lock makes right. Also replaces one
        of the records at rest."""
        db, number = random.choice(self.dbs), random.randrange(LOCKS)
        with db.lock(f"locks/{number}") as lock:
            item = db.get(f"turns/{number}")
            assert (int(item.text) if item else 0) == self.lock_turns[number]
            with lock.batch() as batch:
                batch.put(f"turns/{number}", str(self.lock_turns[number] + 1))
                batch.put(record_key(random.randrange(RECORDS)), random.randbytes(RECORD_BYTES))
            self.lock_turns[number] += 1
        self.acknowledged += ["turns", "records"]

    def add_job(self):
        random.choice(self.dbs).put(f"jobs/{self.jobs_added:09}", random.randbytes(500))
        self.jobs_added += 1
        self.acknowledged.append("jobs")

    def do_jobs(self):
        """Scans from the start of the queue, and so over the tombstones of all earlier jobs."""
        db = random.choice(self.dbs)
        for job in db.range("jobs/", limit=10):
            assert job.key == f"jobs/{self.jobs_done:09}", "a job is missing, or has come back"
            db.delete(job.key)
            self.jobs_done += 1

    def use_session(self):
        """Begins a session, and reads a recent one, on the Redis port."""
        key, value = f"sessions/{random.getrandbits(128):032x}", random.randbytes(2000)
        expires_at = time.monotonic() + SESSION_S
        assert self.redis.call("set", key, value, "ex", SESSION_S) == "OK"
        self.acknowledged.append("sessions")
        self.sessions.append((key, value, expires_at))

        key, value, expires_at = random.choice(self.sessions)
        found = self.redis.call("get", key)
        assert found == value or (found is None and time.monotonic() > expires_at - 1), key

    def read_cache(self):
        """On a new connection, like a compiler's cache. The object may have been evicted."""
        key, checksum = random.choice(self.objects)
        answer = random.choice(self.nodes).request(
            "GET", "/raw/" + key, None, bearer_token(self.token)
        )
        assert answer.status == 404 or zlib.crc32(answer.body) == checksum, answer

    def fill_cache(self):
        key = f"builds/{random.getrandbits(128):032x}"
        value = random.randbytes(random.randrange(CACHE_OBJECT_BYTES_MAX))
        answer = random.choice(self.nodes).request(
            "PUT", "/raw/" + key, value, bearer_token(self.token)
        )
        assert answer.status == 200, answer
        self.acknowledged.append("builds")
        self.objects.append((key, zlib.crc32(value)))
        self.read_cache()

    def subscribe_briefly(self):
        """A subscriber that disconnects must leave nothing behind."""
        commits = random.choice(self.dbs).watch("turns/", initial=True)
        next(commits)
        commits.close()

    def run(self, phase, seconds):
        """Runs the clients of the phase "busy" or "quiet", and raises the first error of any."""
        steps_per_s = {
            "busy": [(self.update_under_lock, 3)] * 3
            + [
                (self.add_job, 30),
                (self.do_jobs, 10),
                (self.use_session, 50),
                (self.fill_cache, 20),
                (self.subscribe_briefly, 2),
            ],
            "quiet": [
                (self.update_under_lock, 1),
                (self.add_job, 1),
                (self.do_jobs, 1),
                (self.use_session, 1),
                (self.read_cache, 1),
                (self.subscribe_briefly, 0.1),
            ],
        }[phase]
        with (
            random.choice(self.nodes).resp(anonymous=True) as self.redis,
            concurrent.futures.ThreadPoolExecutor(len(steps_per_s)) as pool,
        ):
            self.redis.call("auth", self.token)
            for job in [pool.submit(repeat, step, rate, seconds) for step, rate in steps_per_s]:
                job.result()


def repeat(step, per_second, seconds):
    """Calls `step` at this rate, or as often as it can."""
    began = time.monotonic()
    for count in itertools.count():
        due = max(began + count / per_second, time.monotonic())
        if due >= began + seconds:
            return
        time.sleep(max(0, due - time.monotonic()))
        step()
