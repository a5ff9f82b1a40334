"""Takes a lock again and again, for test_lock_contention.py. So do holder.js and holder.sh.

    holder.py KEY TTL_SECONDS JOURNAL

It appends "works REVISION TIME PID KIND" to the journal for each step of its work, and
"refused REVISION" if the server refuses a write because the lock is lost.
"""

import contextlib
import os
import random
import sys
import time

import varve

random.seed(os.environ["HOLDER_SEED"])

key, ttl, journal = sys.argv[1], float(sys.argv[2]), os.open(sys.argv[3], os.O_WRONLY | os.O_APPEND)


def note(*words):
    os.write(journal, " ".join(map(str, words)).encode() + b"\n")


def work(lock):
    # A few holders keep the lock for so long that they have to renew it.
    for _ in range(30 if random.random() < 0.03 else 2):
        now = time.time()
        if lock.lost.is_set():
            return
        note("works", lock.revision, now, os.getpid(), "python")

        # After a pause here, only the server can stop the write.
        time.sleep(0.05)
        try:
            lock.batch().put(key + "/result", "%d %s" % (lock.revision, lock.id)).commit()
        except varve.LockLost:
            note("refused", lock.revision)


db = varve.connect(timeout=2)
while True:
    with contextlib.suppress(varve.LockLost, varve.Unavailable, varve.OutcomeUnknown):
        with db.lock(key, ttl=ttl) as held:
            work(held)
