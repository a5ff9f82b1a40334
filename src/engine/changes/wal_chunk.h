/*
 * engine/changes/wal_chunk.h: reads consecutive commits from the WAL into memory. A read holds no
 * lock. Thread safe.
 */
#ifndef ENGINE_CHANGES_WAL_CHUNK_H
#define ENGINE_CHANGES_WAL_CHUNK_H

#include <stdatomic.h>
#include <stdint.h>

#include "base/buf.h"
#include "format/batch_codec.h"

struct chunk_index;
struct core;
struct wal_reader;
struct wal_set;

/* A chunk has whole frames of up to this size together, or one larger frame. */
#define CHUNK_BYTES ((size_t)32 << 10)

/* The place in the log behind commit `revision`. */
struct wal_place {
    uint64_t revision;
    uint64_t segment_id, offset; /* 0: not known */
};

/* The commits after `before`, up to `end`. It has none if it only crosses a jump in the
 * revisions. */
struct wal_chunk {
    uint64_t before;
    struct wal_place end;
    struct buf batches; /* all are valid; read them with wal_chunk_take_batch */

    /* Set by chunk_index.c. */
    _Atomic uint64_t readers;            /* subscribers that could have used an index */
    _Atomic(struct chunk_index *) index; /* one allocation, or NULL */
    size_t index_bytes;

    /* Guarded by feed.lock. */
    size_t holders; /* subscribers that read it */
    bool is_recent, is_lingering;
    struct wal_chunk *next_large, *next_lingering;
};

/* Reads consecutive commits from the WAL into a new chunk, which the caller frees with
 * wal_chunk_free. It has the first commit after `from`, and may begin earlier. VARVE_END: there is
 * no such commit. VARVE_HISTORY_GONE: it is not kept any more, or its kept segment is damaged and
 * has now been dropped. VARVE_CORRUPT (a live segment), VARVE_IO, VARVE_NO_MEMORY, VARVE_NO_FILES.
 * `reader` begins zeroed and keeps the segment open for the next call; close it with
 * wal_reader_close, also after a failure. */
MUST_CHECK enum varve_status wal_chunk_read(struct wal_set *wal, struct wal_reader *reader,
                                            struct wal_place from, struct wal_chunk **ret_chunk);
void wal_chunk_free(struct core *core, struct wal_chunk *chunk);

/* Takes the next commit from `rest`, which begins as a chunk's `batches`, and sets up a reader for
 * its operations. False if there is none. */
bool wal_chunk_take_batch(struct varve_slice *rest, struct batch_reader *ret_reader);

/* True if a subscriber at `position` continues in this chunk. */
static inline bool wal_chunk_continues(const struct wal_chunk *chunk, uint64_t position)
{
    return chunk->before <= position && position < chunk->end.revision;
}

#endif
