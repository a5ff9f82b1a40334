/*
 * varve/changes.h: follows the commits of a store, and waits for a commit in a range of keys.
 *
 * A position is a revision: a subscriber at N has seen every commit up to N. A subscriber is a
 * place in the store's log, not a queue, so a slow one delays no writer. It gets every later commit
 * once and in order, or VARVE_HISTORY_GONE; never a gap. A commit can be followed as soon as
 * varve_get can see it, which for a write without sync is before it is durable. Expiry is no
 * commit.
 *
 * While there are subscribers, and for changes_keep_ms after the last one, the store keeps flushed
 * log segments (varve/options.h). Positions survive restarts and crashes for as long.
 *
 * A subscriber or a watch is used by one thread at a time. Close all of them before varve_close.
 */
#ifndef VARVE_CHANGES_H
#define VARVE_CHANGES_H

#include <varve/db.h>

#ifdef __cplusplus
extern "C" {
#endif

/* The positions that can be followed from. */
struct varve_history {
    uint64_t id;              /* revisions of different histories are not comparable; never 0 */
    uint64_t oldest_revision; /* the earliest position */
    uint64_t revision;        /* the newest commit */
};

/* Never waits for the disk. */
VARVE_API void varve_history_read(struct varve_db *db, struct varve_history *ret_history);

/* The keys that a subscriber or a watch is interested in, and how it is told of a commit there. */
struct varve_interest {
    /* From `start` (inclusive) to `end` (exclusive); an empty slice is no bound. Both are copied,
     * and have at most VARVE_KEY_BYTES_MAX + 1 bytes. If `end` is not above `start`, nothing is
     * ever seen. */
    struct varve_slice start, end;
    bool one_key; /* only the key `start`; `end` must be empty */

    /* May be NULL. Called on a thread of the store, with a lock held: it must be quick, and must
     * neither block nor call the store. It may be called before the call that armed it has
     * returned, but never after the subscriber or watch is closed. */
    void (*wake)(void *context);
    void *context;
};

/*
 * Subscribers.
 */

struct varve_changes;

/* A zeroed struct follows all keys from now on. */
struct varve_changes_options {
    struct varve_interest interest;
    bool has_since; /* false: begin at the store's revision */
    uint64_t since;
    uint64_t history;   /* the history of `since`; 0: whichever the store has */
    bool must_not_wait; /* for an event loop; see varve_changes_open */
    /* May be NULL. Leaves out the puts and deletes of keys for which it returns false. Called by
     * varve_changes_next and _next_cached, with `selection`. */
    bool (*selects)(void *selection, struct varve_slice key);
    void *selection;
    /* May be NULL. A subscriber keeps the commit that it reads in memory. Those above 32 KiB may
     * take an eighth of the store's memory budget together; this function replaces that limit. It
     * is called with the commit's size and `interest.context`, and may refuse it (false), which
     * causes VARVE_BUSY. A size of 0 says that the subscriber has let go of it. It is called by the
     * subscriber's own calls, with a lock held, and must neither block nor call the store. */
    bool (*may_hold)(void *context, size_t bytes);
};

/* The caller frees the subscriber with varve_changes_close. The first subscriber after a time
 * without any waits for a sync of the manifest; with `must_not_wait` it gets VARVE_WOULD_BLOCK
 * instead. VARVE_HISTORY_CHANGED: the caller has seen commits that this store does not have.
 * `history` is another one, or `since` is above the store's revision or among those that a crash
 * has skipped. In a node of a sharded store, also if its slots have changed after `since`.
 * VARVE_HISTORY_GONE: `since` is below oldest_revision. After either, begin again with a snapshot.
 * VARVE_INVALID, VARVE_NO_MEMORY. */
VARVE_API VARVE_MUST_CHECK enum varve_status
varve_changes_open(struct varve_db *db, const struct varve_changes_options *options,
                   struct varve_changes **ret_changes);
VARVE_API void varve_changes_close(struct varve_changes *changes); /* accepts NULL; never waits */

/* For a subscriber that begins empty: takes a snapshot and moves the subscriber to its revision.
 * The caller copies the snapshot's keys, frees it with varve_snapshot_release, and follows from
 * there. Never waits for the disk. VARVE_NO_MEMORY, VARVE_HISTORY_CHANGED (as for
 * varve_changes_next). */
VARVE_API VARVE_MUST_CHECK enum varve_status
varve_changes_snapshot(struct varve_changes *changes, const struct varve_snapshot **ret_snapshot);

enum varve_change_kind {
    VARVE_CHANGE_PUT,
    VARVE_CHANGE_DELETE, /* also if the key was absent */
    /* Deletes from `key` to `end`, clipped to the interest; an empty slice is no bound. A
     * subscriber of one key gets VARVE_CHANGE_DELETE instead. */
    VARVE_CHANGE_DELETE_RANGE,
    /* No change: the call has searched its share of the log (1 MiB), and found nothing up to
     * `revision`. Call again. Never comes inside a commit. */
    VARVE_CHANGE_PROGRESS,
};

/* The slices are borrowed until the next call of varve_changes_next, _next_cached, _snapshot or
 * _close. */
struct varve_change {
    enum varve_change_kind kind;
    uint64_t revision;
    bool more; /* its commit has further changes; otherwise `revision` is a position */
    struct varve_slice key, end, value;
    struct varve_attributes attributes; /* of a put */
    uint64_t time_ms;  /* the wall-clock time of its commit, in Unix milliseconds */
    size_t read_bytes; /* how much of the log the call has searched */
};

/* Returns the next change. The changes of a commit, applied in order, give its result. May read
 * from the disk, but never waits for a commit.
 * VARVE_END: there is none up to the revision that the store had when the call began. `wake` is now
 * armed: it is called once when there may be more. Each call disarms it.
 * VARVE_HISTORY_CHANGED: only in a node of a sharded store, when its slots have changed.
 * VARVE_HISTORY_GONE: the subscriber has fallen behind what is kept. VARVE_BUSY: there is no room
 * for another large commit (see `may_hold`); try again later, for `wake` is not armed. VARVE_IO,
 * VARVE_CORRUPT, VARVE_NO_MEMORY, VARVE_NO_FILES. A failure loses nothing: the call can be
 * repeated. */
VARVE_API VARVE_MUST_CHECK enum varve_status varve_changes_next(struct varve_changes *changes,
                                                                struct varve_change *ret_change);
/* Like varve_changes_next, for an event loop. A subscriber that keeps up is served from memory.
 * VARVE_WOULD_BLOCK: it is behind, or the commit has more than 2 MiB; call varve_changes_next on
 * another thread. At VARVE_END it has seen all that was committed before it was opened; a commit of
 * the last moment may be missing, and `wake` follows. */
VARVE_API VARVE_MUST_CHECK enum varve_status
varve_changes_next_cached(struct varve_changes *changes, struct varve_change *ret_change);

/* The position to resume from: all changes up to it have been returned. After VARVE_END it keeps
 * advancing over commits to other keys. Never waits for the disk. */
VARVE_API uint64_t varve_changes_position(struct varve_changes *changes);

/*
 * Watches, for reads that wait for a change: arm, read, and if the result is not the one awaited,
 * sleep until `wake` or until the earliest expiry that the read has seen. No commit that the read
 * has missed goes unnoticed. A watch keeps no log, and none of these calls waits for the disk.
 */

struct varve_watch;

/* Returns an armed watch: `wake` is called once, after the next commit in the range. Commits to
 * other keys wake it only if the log cannot be read; new replica metadata does. The caller frees it
 * with varve_watch_close. VARVE_INVALID, VARVE_NO_MEMORY. */
VARVE_API VARVE_MUST_CHECK enum varve_status varve_watch_open(struct varve_db *db,
                                                              const struct varve_interest *interest,
                                                              struct varve_watch **ret_watch);
VARVE_API void varve_watch_arm(struct varve_watch *watch);   /* also if it is armed already */
VARVE_API void varve_watch_close(struct varve_watch *watch); /* accepts NULL */

#ifdef __cplusplus
}
#endif

#endif
