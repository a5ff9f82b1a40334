"""The subscriber of the soak, which knows what the store must hold."""

import collections
import threading
import zlib

import varve

Copy = collections.namedtuple("Copy", "size checksum expires_at")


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

    def live_at(self, moment):
        """The copies of the keys that have not expired at that value of time.time. It forgets the
        others, so no later call may ask for an earlier moment."""
        with self.lock:
            self.copies = {key: one for key, one in self.copies.items() if one.expires_at > moment}
            return dict(self.copies)
