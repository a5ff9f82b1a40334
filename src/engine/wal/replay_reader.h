/*
 * engine/wal/replay_reader.h: reads the batches of a store's WAL, segment after segment, and says
 * whether a segment is damaged or ends in a torn tail. Recovery, verification and repair share
 * these rules. Changes nothing on disk.
 */
#ifndef ENGINE_WAL_REPLAY_READER_H
#define ENGINE_WAL_REPLAY_READER_H

#include "engine/manifest/store_check.h"
#include "format/wal_reader.h"

/* Validates the batches of a frame. VARVE_CORRUPT or VARVE_UNSUPPORTED unless the frame has as many
 * valid batches as it says. */
MUST_CHECK enum varve_status wal_replay_check_frame(const struct wal_frame *frame);

/* Receives a batch and its sequence. The batch is valid until the call returns. */
typedef enum varve_status (*log_batch_fn)(void *context, const struct wal_frame *frame,
                                          struct varve_slice batch, uint64_t sequence);

/* Damage in a segment: the bytes from `offset` to `end_offset` contain no valid frame. */
struct wal_replay_damage {
    const struct varve_error *what; /* description of the damage */
    uint64_t segment_id, offset, end_offset;
    uint64_t next_sequence; /* of the next valid frame; 0: none follows, or it is unknown */
};
/* Returns VARVE_OK to continue at the next valid frame. Any other status ends the replay. */
typedef enum varve_status (*wal_replay_damage_fn)(void *context,
                                                  const struct wal_replay_damage *damage);

struct wal_replay {
    struct env *env;
    const char *dir;
    const struct manifest_state *state;
    log_batch_fn each;            /* NULL: batches are only checked */
    wal_replay_damage_fn damaged; /* NULL: damage ends the replay with VARVE_CORRUPT */
    /* Set only by a repair. It receives each intact frame before its batches. The manifest is then
     * not relied on: a frame need not continue the one before it, and this function decides what is
     * missing. Segments are opened with wal_reader_open_damaged. */
    enum varve_status (*found)(void *context, const struct wal_frame *frame);
    void *context;
    /* The replay updates the fields below, which must be zero at the start. */
    uint64_t next_sequence; /* expected sequence of the next frame; 0: unknown */
    bool has_gap;           /* frames are missing here, so the next one may have a later sequence */
    uint64_t commit_time_ms; /* the latest commit time of the replayed frames */
    uint64_t segments, frames;
    uint64_t first_sequence;        /* of the first frame of the last segment; 0: it has none */
    struct varve_position position; /* of the last frame that has one */
};

/* The frames of a segment end at `offset`. If `torn` is not NULL, the bytes from there to
 * `end_offset` are a torn tail, and `torn` says why they are not part of the log. */
struct wal_replay_end {
    uint64_t offset, end_offset;
    const char *torn;
    uint64_t frames_dropped; /* valid frames in the torn tail */
};

/* Passes the batches of WAL segment `id` to replay->each, and says in *ret_end where they end. Call
 * it in ascending order of ids. Damage goes to replay->damaged, and the replay continues after it;
 * without that callback it returns VARVE_CORRUPT. Passes on the errors of both callbacks. */
MUST_CHECK enum varve_status wal_replay_segment(struct wal_replay *replay, uint64_t id,
                                                struct wal_replay_end *ret_end,
                                                struct varve_error *ret_error);

/* Replays all live WAL segments in order, and reports missing or unexpected ones as damage. `ended`
 * (may be NULL) receives the end of each segment. */
MUST_CHECK enum varve_status
wal_replay_all(struct wal_replay *replay, const struct store_files *files,
               void (*ended)(void *context, uint64_t id, const struct wal_replay_end *end),
               struct varve_error *ret_error);

/* The last sequence of the store, as far as it was replayed. */
static inline uint64_t wal_replay_last_sequence(const struct wal_replay *replay)
{
    uint64_t last = replay->state->last_sequence;
    return replay->next_sequence > last + 1 ? replay->next_sequence - 1 : last;
}

/* The position of a replica, as far as it was replayed. */
static inline struct varve_position wal_replay_position(const struct wal_replay *replay)
{
    return replay->position.version > replay->state->position.version ? replay->position
                                                                      : replay->state->position;
}

#endif
