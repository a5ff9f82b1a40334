/*
 * engine/replay_buffer.h: collects log entries in log order and sorts them once at the end. Large
 * values stay in the log file until they are needed. This file changes nothing on disk. Not thread
 * safe.
 */
#ifndef ENGINE_REPLAY_BUFFER_H
#define ENGINE_REPLAY_BUFFER_H

#include "format/batch_codec.h"
#include "format/entry.h"
#include "os/arena.h"
#include "os/env.h"

struct replay_item;

struct replay_buffer {
    struct arena arena;
    struct replay_item *items;
    size_t count, capacity;
    size_t bytes;           /* keys, values and their overhead */
    struct env_file **logs; /* open WAL files; the last one is being replayed */
    size_t log_count;
};
/* Frees the content. A zeroed buffer is empty. */
void replay_buffer_deinit(struct replay_buffer *buffer);

/* Removes all entries. */
void replay_buffer_clear(struct replay_buffer *buffer);

/* Sets the log file that contains the entries added from now on. The file must not change until the
 * buffer has been cleared twice or freed. Fails like env_open. */
MUST_CHECK enum varve_status replay_buffer_log(struct replay_buffer *buffer, struct env *env,
                                               const char *path);

/* Copies an operation whose value is at `value_offset` in the file. Its sequence must not be lower
 * than those before it. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status replay_buffer_add(struct replay_buffer *buffer, uint64_t sequence,
                                               const struct batch_op *op, uint64_t value_offset);

/* Sorts the entries and returns an iterator over them in internal-key order. The iterator borrows
 * the buffer, and nothing may be added until the iterator is freed (entry_iterator_free). If a
 * large value cannot be read back unchanged, the iterator fails (VARVE_IO, VARVE_CORRUPT).
 * VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status replay_buffer_sort(struct replay_buffer *buffer,
                                                struct entry_iterator **ret_iterator);

#endif
