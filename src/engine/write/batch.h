/*
 * engine/write/batch.h: the content of a public batch, and how it is sealed for a commit.
 */
#ifndef ENGINE_WRITE_BATCH_H
#define ENGINE_WRITE_BATCH_H

#include <varve/batch.h>
#include <varve/options.h>

#include "base/buf.h"
#include "engine/core/server_hooks.h"
#include "engine/write/increment_result.h"

/* Marks a put whose value a replica computes, by adding `amount` to the key's current value. */
struct increment {
    uint64_t position; /* index of the put among the batch's operations, or INCREMENT_REPLACED */
    int64_t amount;
    struct varve_increment_result result;
};
/* batch_seal has dropped the put, because a later operation replaces it. */
#define INCREMENT_REPLACED UINT64_MAX

struct varve_batch {
    /* The encoded batch (batch_codec.h); empty after varve_batch_clear. batch_seal writes the
     * operation count into its header. */
    struct buf bytes;
    size_t count;            /* operations added */
    uint8_t ranges;          /* range deletions among them */
    size_t value_bytes_max;  /* the largest value's size */
    bool distinct;           /* the batch is known to have no duplicate keys */
    bool puts;               /* a put was added */
    bool has_given_expiries; /* expiries after `given_offset` need conversion to store time */
    size_t given_offset;
    bool has_durations; /* batch_assign has found expiries that are durations */
    struct {
        struct buf bytes;  /* revisions and keys, in the order of the conditions */
        struct buf checks; /* array of struct condition (conditions.h) */
        size_t count;
        uint64_t sequence;       /* the visible sequence when the keys were last read */
        unsigned reads;          /* number of times the keys were read */
        bool needs_time_held;    /* validation has found a key that is about to expire */
        varve_check_fn check_fn; /* NULL: the write is never cancelled */
        void *context;
    } conditions;
    struct {               /* for a replica */
        uint64_t required; /* the revision of the replica metadata for which the batch is made */
        struct buf bytes;  /* the next replica metadata; empty: it stays */
        uint64_t above;
        bool begins_epoch;
    } metadata;
    struct buf increments;       /* for a replica: array of struct increment, ordered by position */
    struct varve_sender *sender; /* borrowed; may be NULL */
    struct buf scratch;          /* space for batch_seal and varve_batch_encode, kept for reuse */
};

static inline size_t increment_count(const struct varve_batch *batch)
{
    return batch->increments.size / sizeof(struct increment);
}

static inline struct increment *increment_at(const struct varve_batch *batch, size_t index)
{
    return (struct increment *)(void *)batch->increments.data + index;
}

/* What the log and the memtable need to know of a sealed batch. */
struct batch_sealed {
    struct varve_slice bytes; /* borrowed until the batch changes */
    uint32_t op_count;
    uint8_t ranges;     /* range deletions among them */
    bool puts;          /* a put was added to the batch */
    size_t entry_bytes; /* space that its keys and values need in the memtable */
};

/* VARVE_INVALID if the batch is NULL or has no operations; VARVE_TOO_LARGE if it exceeds a limit of
 * the options. */
MUST_CHECK enum varve_status batch_check_limits(const struct varve_batch *batch,
                                                const struct varve_options *options);

/* Fills an empty batch with a copy of an encoded one, whose expiries are in store time or
 * durations, and seals it. Fails like batch_reader_next, and with VARVE_NO_MEMORY; the batch must
 * then be cleared. */
MUST_CHECK enum varve_status batch_assign(struct varve_batch *batch, struct varve_slice encoded);

/* Converts expiries to store time, which is ahead of the wall clock by `clock_offset_ms`. Each is
 * converted only once, so they remain correct if the batch is written again or extended. */
void batch_resolve_expiries(struct varve_batch *batch, int64_t clock_offset_ms);
/* For a batch from batch_assign: replaces each duration by the store time at which it ends, if it
 * begins at `begin_ms`. A second call changes nothing. */
void batch_resolve_durations(struct varve_batch *batch, uint64_t begin_ms);
/* Returns the shortest time to live of the puts, in milliseconds from the store time `now_ms`, and
 * at most UINT32_MAX. The batch must contain operations, and its expiries must be resolved. */
uint32_t batch_shortest_ttl_ms(const struct varve_batch *batch, uint64_t now_ms);

/* Drops all but the last operation on each key, and what later range deletions cover, and completes
 * the header. The batch must contain operations, and its expiries must be in store time. On
 * VARVE_NO_MEMORY the batch is unchanged. */
MUST_CHECK enum varve_status batch_seal(struct varve_batch *batch, struct batch_sealed *ret_sealed);

/* Frees the batch's buffers but not the struct, for a batch that does not come from
 * varve_batch_new. Leaves the struct zeroed, which is a valid empty batch. */
void batch_deinit(struct varve_batch *batch);

#endif
