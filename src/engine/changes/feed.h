/*
 * engine/changes/feed.h: what the subscribers and watches of a store share: one reader of new
 * commits, which wakes them, the chunks that it has read lately, and the decision to keep flushed
 * WAL segments. Read README.md first. Thread safe.
 */
#ifndef ENGINE_CHANGES_FEED_H
#define ENGINE_CHANGES_FEED_H

#include <stdatomic.h>

#include <varve/changes.h>

#include "engine/changes/interval_tree.h"
#include "engine/changes/wal_chunk.h"
#include "os/mutex.h"
#include "os/thread_pool.h"

#define FEED_RECENT_MAX THRESHOLD(512u, 8)

/* A range of keys, and the function that wakes whoever waits for a commit to it. A watch (which is
 * only woken) and a subscriber (which also reads the changes) each have one. Whatever changes is
 * guarded by feed.lock. */
struct listener {
    struct interval interval;
    void (*wake)(void *context);
    void *context;
    bool is_armed; /* it is in the tree feed.armed, and waits to be woken */
};

struct subscriber {
    struct listener listener;
    struct subscriber *previous, *next; /* guarded by feed.lock */

    /* These belong to the subscriber's thread. */
    uint64_t position;          /* the last revision that it has consumed or skipped */
    struct wal_chunk *chunk;    /* the one that it holds, or NULL */
    struct wal_place place;     /* the end of its last chunk */
    size_t refused_chunk_bytes; /* the size of its next chunk after VARVE_BUSY; else 0 */
    bool (*may_hold)(void *context, size_t bytes); /* see struct varve_changes_hooks */
};

struct feed {
    struct core *core;
    struct wal_set *wal;
    struct thread_job job;
    atomic_bool is_queued;  /* the job is queued or running */
    struct mutex save_lock; /* held while the manifest is told whether the feed is in use */
    _Atomic uint64_t subscribers, watches;
    atomic_bool is_saved; /* the manifest agrees with gauges.feed_in_use; set under `lock` */
    _Atomic uint64_t tended_ms;
    struct {
        struct mutex lock;
        struct interval *armed;
        struct subscriber *subscribers;
        struct wal_place read; /* how far the reader has read */
        uint64_t matched;      /* every listener that a commit up to this one concerns is woken */
        bool is_reading;
        uint64_t wakes;                            /* counts those by the reader */
        struct wal_chunk *recent[FEED_RECENT_MAX]; /* a ring, oldest first */
        size_t recent_first, recent_count, recent_bytes;
        struct wal_chunk *large; /* held chunks above CHUNK_BYTES */
        size_t large_bytes;
        struct wal_chunk *lingering; /* large chunks kept for further subscribers, newest first */
        uint64_t used_ms;            /* the store time at which the last subscriber left */
    } mu GUARDED;
};

void feed_init(struct feed *feed, struct core *core, struct wal_set *wal);
void feed_deinit(struct feed *feed); /* no subscriber or watch may be left, and no job */
/* Restores from the manifest whether the feed is in use. Call it after recovery. */
void feed_open(struct feed *feed);
/* Schedules the reader, the job that reads new commits from the WAL and wakes those who wait for
 * them. Does nothing if it is queued or running. */
void feed_schedule_reader(struct feed *feed);

/* Wakes all who are armed. Call it after a commit without a frame. */
void feed_wake_all(struct feed *feed);

/* Arms a watch for the commits from now on, or disarms it. */
void feed_watch(struct feed *feed, struct listener *listener, bool arms);

/* Adds the subscriber to the feed, at the position that `options` name. The feed is then in use, so
 * the store keeps flushed WAL segments. Fails like varve_changes_open. Call feed_leave even after a
 * failure. */
MUST_CHECK enum varve_status feed_join(struct feed *feed, struct subscriber *subscriber,
                                       const struct varve_changes_options *options);
/* Removes the subscriber from the feed, and releases what it holds. */
void feed_leave(struct feed *feed, struct subscriber *subscriber);

/* Replaces the subscriber's chunk (consecutive commits in memory) by the one that has the commit
 * after its position, reading it from the WAL if necessary. VARVE_END: the subscriber has caught
 * up, at least to `target_revision`, and will be woken by the next commit to its keys. Fails like
 * varve_changes_next, or with `must_not_wait` like varve_changes_next_cached. */
MUST_CHECK enum varve_status feed_next_chunk(struct feed *feed, struct subscriber *subscriber,
                                             uint64_t target_revision, bool must_not_wait);
/* Advances the subscriber's position over the commits that the reader has found to be of no
 * concern. */
void feed_catch_up(struct feed *feed, struct subscriber *subscriber);

/* True if feed_tend should be called. */
bool feed_is_due(struct feed *feed);
/* Drops the flushed WAL segments that need not be kept for subscribers any longer, and stops
 * keeping new ones if there has been no subscriber for changes_keep_ms. It may wait for the disk,
 * so a job calls it. */
void feed_tend(struct feed *feed);

#endif
