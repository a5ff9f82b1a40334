/*
 * engine/wal/wal.h: the write-ahead log (WAL) of an open store, which is a sequence of files called
 * segments. Begin at struct wal_set: its member `lock` is the WAL's mutex. The commit leader holds
 * that while it appends a group of writes to the active segment, syncs it, and inserts the writes
 * into the memtable (engine/write/commit_write.c).
 *
 * The functions here manage the segments: they rotate to the next one, seal the previous one, and
 * recycle those that are flushed. See "WAL rotation" in README.md. format/wal_writer.h writes the
 * bytes.
 */
#ifndef ENGINE_WAL_WAL_H
#define ENGINE_WAL_WAL_H

#include <stdatomic.h>
#include <stddef.h>
#include <stdint.h>

#include "base/status.h"
#include "engine/wal/readable_segments.h"
#include "format/wal_writer.h"
#include "os/mutex.h"

struct background;
struct core;
struct memtable;
struct memtable_pool;
struct version_set;

/* A pin protects the segments `first` to `last`, inclusive, while a checkpoint copies them. A
 * pinned segment that becomes obsolete is recycled or removed only when its last pin is gone. The
 * caller owns the struct; wal_pin links it into the list of pins, and wal_unpin unlinks it. */
struct wal_pin {
    struct wal_pin *next;
    uint64_t first, last;
};

/* The list of all pins. It has its own lock, so that a checkpoint holds none that writers need. */
struct wal_pins {
    struct {
        struct mutex lock; /* a leaf lock */
        struct wal_pin *first;
        uint64_t retired_end; /* the last segment that was retired while pinned, plus 1 */
    } mu GUARDED;
};

/* Pins the segments `first` to `last`. The caller holds manifest.lock, so that they cannot be
 * retired before they are pinned. */
void wal_pin(struct wal_pins *pins, struct wal_pin *pin, uint64_t first, uint64_t last);

#define WAL_SPARES_MAX 64

/* Obsolete segments that are kept for recycling, because their blocks are already allocated. They
 * are kept only while there is enough free space. */
struct wal_spares {
    struct core *core;
    struct {
        struct mutex lock; /* a leaf lock */
        uint64_t ids[WAL_SPARES_MAX];
        uint64_t segment_bytes[WAL_SPARES_MAX];
        size_t count;
        uint64_t barred_id; /* no segment up to this one becomes a spare */
    } mu GUARDED;
    _Atomic uint64_t bytes; /* total size of the spare segments */
    atomic_bool wanted;     /* segments fill fast enough to make recycling worthwhile */
};

/* The invalid bytes at the end of a segment, which recovery truncates. */
struct lost_tail {
    uint64_t segment_id, offset, end_offset;
};

/* Copies the tail to lost/<segment>.wal-<offset>, durably. */
MUST_CHECK enum varve_status lost_tail_save(struct core *core, const struct lost_tail *tail);

/* The WAL: the active segment, the previous one until it is sealed, and the next one. */
struct wal_set {
    struct core *core;
    struct version_set *versions;
    struct background *background;
    struct memtable_pool *pool;
    /* The WAL's mutex. It guards the fields below, inserts into the memtable, and making writes
     * visible. */
    struct mutex lock;
    struct wal_writer writer GUARDED;
    struct memtable *memtable GUARDED; /* the active one; referenced by the read state */
    _Atomic uint64_t begun_us;         /* monotonic time at which the segment became active */
    uint64_t last_sequence GUARDED;    /* of the last frame */
    uint64_t marked_offset GUARDED;    /* the synced_offset recorded in the last frame */
    size_t range_deletes GUARDED;      /* in the active segment */
    uint64_t max_bytes GUARDED;        /* the size limit of a segment on this disk */
    /* Revisions that recovery must skip, but had no space to record. The next seal does. */
    uint64_t pending_skip GUARDED;
    bool must_rotate GUARDED; /* the active segment is damaged, or cannot grow */
    bool must_flush GUARDED;  /* flush now, while the table still fits on the disk */
    bool must_seal GUARDED; /* the previous segment (`full`) must be sealed before the next frame */
    struct {
        struct mutex lock;              /* held while sealing the segment */
        struct wal_writer writer;       /* the previous segment; its file is NULL once sealed */
        uint64_t last_sequence;         /* of its last frame, plus any pending skip */
        struct varve_position position; /* of a replica, at the rotation */
        /* WAL tails that recovery truncated but had no space to save. They are saved before a
         * segment is sealed or created. */
        struct lost_tail tails[2];
        size_t tail_count;
    } full GUARDED;
    /* The id of an already sealed segment that recovery made active; 0: none. */
    uint64_t sealed_id GUARDED;
    struct {
        struct mutex lock;        /* held while the segment is created */
        struct wal_writer writer; /* created in advance; its file is NULL until then */
        uint64_t id;              /* the segment that is needed next; 0: not known yet */
    } next GUARDED;
    struct wal_spares spares;
    struct wal_pins pins; /* segments that are being copied */
    struct wal_segments segments;
    struct mutex drop_lock; /* held while kept segments are dropped, so that they retire in order */
};
void wal_set_init(struct wal_set *wal, struct core *core, struct version_set *versions,
                  struct background *background);
void wal_set_deinit(struct wal_set *wal);

/* Creates WAL segment `id`, by recycling a spare file if there is one. The file and its name are
 * durable on return. After a failure there is no file. */
MUST_CHECK enum varve_status wal_create_segment(struct wal_set *wal, uint64_t id,
                                                struct wal_writer *ret_writer);

/* The number of bytes by which a segment is preallocated at a time, given the free space. */
uint64_t wal_zero_step_bytes(struct wal_set *wal, uint64_t free_bytes);

/* True if the disk is known to be full and has less than `bytes` free. The caller then does not
 * try, because each refused write would fill the disk completely for a moment. */
bool wal_cannot_grow(const struct wal_set *wal, uint64_t bytes);

/* True if the active segment is large and old enough to justify a flush before the memtable is
 * full. False while another memtable awaits its flush, because rotating could stall writes. */
bool wal_is_long(const struct wal_set *wal, uint64_t now_us);
/* True if the store is at rest, and the active segment is large enough to justify a flush. A much
 * smaller one counts than for wal_is_long, because it may never grow. */
bool wal_is_long_at_rest(const struct wal_set *wal);

/* Rotates the WAL: starts the next segment and a new memtable, and schedules the flush of the old
 * one. The previous segment moves to `full` and still has to be sealed; see "WAL rotation" in
 * README.md. On failure nothing has changed. VARVE_NO_SPACE, VARVE_READ_ONLY, VARVE_NO_MEMORY,
 * VARVE_NO_FILES, VARVE_BUSY (too many memtables wait). */
MUST_CHECK enum varve_status wal_rotate_locked(struct wal_set *wal) REQUIRES(wal->lock);

/* Starts a flush of the active memtable before it is full, if its segment is still `segment_id` and
 * no other memtable waits for its flush. A full disk puts the store in state NO_SPACE, and any
 * other failure is only logged. The caller holds no lock. */
void wal_flush_early(struct wal_set *wal, uint64_t segment_id);

/* Seals the previous segment (`full`), if there is one: syncs it, records its length in the
 * manifest, and closes it. If another thread is doing that, waits for it. On OK, every frame before
 * the active segment is durable; hold wal.lock for as long as you rely on that. On failure the
 * segment stays unsealed; the errors are those of wal_rotate_locked. */
MUST_CHECK enum varve_status wal_seal(struct wal_set *wal);
/* Calls wal_seal, and clears `must_seal`. Call it before writing the next frame. */
MUST_CHECK enum varve_status wal_seal_locked(struct wal_set *wal) REQUIRES(wal->lock);

/* Syncs a segment and records the sync in the statistics. Call it with the lock that guards
 * `writer`. A failure makes the store read-only. */
MUST_CHECK enum varve_status wal_sync_segment(struct core *core, struct wal_writer *writer);

/* Syncs the active segment as far as it is written now. Releases wal.lock during the sync, so that
 * writes continue. The previous segment must be sealed. After VARVE_NO_FILES or VARVE_NO_MEMORY the
 * call can be repeated. Any other failure makes the store read-only, and returns
 * VARVE_READ_ONLY. */
MUST_CHECK enum varve_status wal_sync_active_locked(struct wal_set *wal) REQUIRES(wal->lock);

/* Makes all visible entries survive a power failure: seals, and then syncs the active segment. Do
 * not hold wal.lock. Fails like wal_seal, or with the sync's error, which makes the store
 * read-only. */
MUST_CHECK enum varve_status wal_sync_all(struct wal_set *wal);

/* Syncs and seals the whole log, and marks the store as cleanly shut down. If `must_rotate` is
 * still set (for example, there was no space for the next segment), the active segment is only
 * synced, and the shutdown is not marked as clean. Fails with VARVE_READ_ONLY, or with the error of
 * a sync, of wal_seal or of version_set_install. */
MUST_CHECK enum varve_status wal_finish(struct wal_set *wal);

/* For the background job after a rotation: seals the previous segment and creates the next one. If
 * a step fails, the next write that depends on it retries it and reports any error. */
void wal_maintain(struct wal_set *wal);

/* Makes the segments up to `id` be removed instead of recycled when they become obsolete, for
 * example because a checkpoint may have hard links to them. The caller may hold any lock. */
void wal_stop_recycling(struct wal_set *wal, uint64_t id);

/* Ensures that no segment after the active one reuses a file that exists now, because a recycled
 * file keeps its old frames behind the new ones. Fails like env_remove. */
enum varve_status wal_forget_files_locked(struct wal_set *wal) REQUIRES(wal->lock);

/* Frees spare segments and preallocated WAL space. */
void wal_trim(struct wal_set *wal);
/* True if trimming is worthwhile: the WAL holds more unused disk space than the next writes would
 * preallocate anyway. */
bool wal_can_trim(const struct wal_set *wal);

/* Records in the edit of a flush that the segments up to `id` are kept for subscribers, if the
 * change feed is in use. */
MUST_CHECK enum varve_status wal_to_keep(struct wal_set *wal, uint64_t id,
                                         struct manifest_edit *edit);
/* Disposes of the segments up to `id` once their flush is installed: keeps them for subscribers as
 * far as wal_kept_bytes_max allows, and retires the rest. */
void wal_keep(struct wal_set *wal, uint64_t id);
/* Returns how much disk space the segments that are kept for subscribers may take now. */
uint64_t wal_kept_bytes_max(struct wal_set *wal);
/* Retires kept segments, oldest first, while the rules say so. Returns the id of the last one, or
 * 0. */
uint64_t wal_drop_kept(struct wal_set *wal, const struct wal_drop_rules *rules);
/* For a full disk: removes the kept and the spare segments. True if there were any. */
bool wal_free_space(struct wal_set *wal);
/* Removes a pin, and retires the obsolete segments that only this pin has kept. Call it without
 * locks. */
void wal_unpin(struct wal_set *wal, struct wal_pin *pin);

#endif
