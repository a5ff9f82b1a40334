/*
 * service/log/writer.h: writes log lines on a separate thread. The reader of a log (a pager, a
 * container runtime, a terminal) may stop reading at any time, and no thread that serves requests
 * or holds a lock of the store may wait for it. So lines are queued in bounded memory. Those that
 * do not fit are dropped, counted, and reported when the log can be written again. The writer does
 * not format lines. Thread safe.
 */
#ifndef SERVICE_LOG_WRITER_H
#define SERVICE_LOG_WRITER_H

#include <stddef.h>
#include <stdint.h>

#include "base/status.h"

#define LOG_WRITER_QUEUE_BYTES (256u << 10)

struct log_writer;

/* Called on the writer's thread when there is space again after lines were dropped. `count` is the
 * number of lines dropped since the last call. The callback may log. */
typedef void (*log_writer_lost_fn)(void *context, uint64_t count);

/* Creates a writer and starts its thread, which writes to `fd`. `fd` is borrowed. May fail with
 * VARVE_NO_MEMORY or VARVE_NO_THREADS. Caller frees with log_writer_free. */
MUST_CHECK enum varve_status log_writer_new(int fd, log_writer_lost_fn lost, void *context,
                                            struct log_writer **ret_writer);
/* Waits up to `timeout_ms` for the queued lines, stops the thread, and frees the writer. Returns
 * false if the thread hangs in a write. It is then abandoned and the writer is not freed, so
 * `context` and `fd` must stay valid until the process ends. Accepts NULL. */
bool log_writer_free(struct log_writer *writer, uint64_t timeout_ms);

/* Queues a whole line, or drops it if there is no space. Never waits for the log's reader. The last
 * quarter of the space is reserved for important lines. */
void log_writer_put(struct log_writer *writer, const char *line, size_t size, bool is_important);

/* Waits until all queued lines have been written, but at most `timeout_ms`. Returns whether they
 * have. May be called in signal handlers. */
bool log_writer_flush(const struct log_writer *writer, uint64_t timeout_ms);

uint64_t log_writer_dropped(const struct log_writer *writer); /* lines dropped so far */

#endif
