/*
 * format/wal_writer.h: appends frames to one segment. Not thread safe: the WAL mutex guards it.
 *
 * The writer preallocates space by writing zeros, in steps that double the file up to a limit, and
 * it overwrites the blocks of a recycled file in place. So most syncs write data only, no file
 * system metadata.
 */
#ifndef FORMAT_WAL_WRITER_H
#define FORMAT_WAL_WRITER_H

#include "base/buf.h"
#include "format/replica_state.h"
#include "format/wal.h"
#include "os/env.h"

/* One preallocation step multiplies the size of a small segment by this factor. */
#define WAL_GROWTH_FACTOR 2u

struct wal_writer {
    struct env *env;
    struct env_file *file;
    uint64_t segment_id;
    uint64_t salt;
    uint64_t offset;          /* offset of the next frame */
    uint64_t written_until;   /* the file is preallocated up to here, with zeros or old frames */
    uint64_t synced_offset;   /* everything before it is on stable storage */
    uint64_t zero_step_bytes; /* the largest preallocation step */
    uint32_t frames_since_sync;
    bool was_trimmed; /* by wal_writer_trim; the file then grows only by WAL_GROWTH_FACTOR */
    bool damaged;     /* a write or sync failed: no more frames can be written */
    bool sync_failed; /* the durable content is unknown: the writer can only be closed */
    struct buf frame; /* the frame being built */
    uint32_t batch_count;
};

/* Prepares a segment in `path`: recycles the file if it exists, else creates it. Writes and syncs a
 * header with a new salt and preallocates space. The caller syncs the directory and may then rename
 * the file. VARVE_NO_SPACE, VARVE_IO, ... */
MUST_CHECK enum varve_status wal_writer_open(struct wal_writer *writer, struct env *env,
                                             const char *path, uint64_t segment_id, uint64_t now_ms,
                                             uint64_t zero_step_bytes, uint32_t format);
void wal_writer_close(struct wal_writer *writer); /* does not sync; a zeroed writer is allowed */

/* Opens a segment whose frames end at `offset` and are all on stable storage. It accepts no more
 * frames and can only be sealed. */
MUST_CHECK enum varve_status wal_writer_open_for_sealing(struct wal_writer *writer, struct env *env,
                                                         const char *path, uint64_t segment_id,
                                                         uint64_t offset);

/* Preallocates space for a frame of `frame_bytes`, and more if disk space allows. The frame's
 * commit can then fail with VARVE_NO_SPACE only if the file system needs new blocks to overwrite
 * existing ones (copy on write). */
MUST_CHECK enum varve_status wal_writer_extend(struct wal_writer *writer, uint64_t frame_bytes);
/* Frees the preallocated space from `until` on; no frame may extend past `until`. */
void wal_writer_shrink(struct wal_writer *writer, uint64_t until);
/* Frees unused preallocated space: truncates the file to the end of its frames, rounded up to a
 * multiple of WAL_BYTES_MIN. Does nothing if the writer is closed or damaged. */
void wal_writer_trim(struct wal_writer *writer);

/* A frame is built in memory by wal_writer_begin and wal_writer_add, and written by
 * wal_writer_commit. After VARVE_NO_MEMORY, start again with wal_writer_begin. A damaged writer
 * accepts none of these calls. */

/* Starts a new frame in memory, whose first batch will have `first_sequence`. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status wal_writer_begin(struct wal_writer *writer, uint64_t first_sequence,
                                              struct commit_time time);
/* Appends a batch, with its length in front, to the frame that was begun. VARVE_NO_MEMORY.
 * VARVE_TOO_LARGE if the frame would exceed 4 GiB; it is then unchanged. */
MUST_CHECK enum varve_status wal_writer_add(struct wal_writer *writer, struct varve_slice batch);
/* Ends the frame's payload with a replica's position. Fails like wal_writer_add. */
MUST_CHECK enum varve_status wal_writer_add_position(struct wal_writer *writer,
                                                     const struct varve_position *position);
/* Completes the frame and writes it to the file, without a sync. If preallocating gives
 * VARVE_NO_SPACE, nothing of the frame was written and `damaged` stays false. Any other failure
 * sets `damaged`. */
MUST_CHECK enum varve_status wal_writer_commit(struct wal_writer *writer);

/* Syncs all frames written so far. Allowed on a writer that a failed write has damaged: the frames
 * before are still good. Never call it again after it failed. */
MUST_CHECK enum varve_status wal_writer_sync(struct wal_writer *writer);

#endif
