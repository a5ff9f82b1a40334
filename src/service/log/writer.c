/*
 * There are two buffers. Lines are appended to one of them, under a lock that is held only for the
 * copy, while the thread writes the other one. The thread waits for the descriptor with poll and
 * then writes at most as much as a pipe accepts at once, so that it can be stopped even if the
 * reader hangs. The descriptor may be shared with other processes, so it is not made non-blocking.
 */
#include "service/log/writer.h"

#include <errno.h>
#include <limits.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "os/clock.h"
#include "os/mutex.h"
#include "os/thread.h"

#define POLL_MS 100
#define DRAIN_POLL_US 500
#define IMPORTANT_BYTES (LOG_WRITER_QUEUE_BYTES / 4)

struct line_buffer {
    size_t size;
    char bytes[LOG_WRITER_QUEUE_BYTES];
};

struct log_writer {
    int fd;
    log_writer_lost_fn lost;
    void *context;
    pthread_t thread;
    atomic_bool stop_requested;                /* tells the thread to stop waiting for the reader */
    atomic_bool ended;                         /* the thread has ended */
    _Atomic uint64_t queued_bytes, done_bytes; /* totals; equal when the queue has drained */
    _Atomic uint64_t dropped;                  /* lines dropped so far */

    struct {
        struct mutex lock;
        struct cond filled;
        struct line_buffer *filling;
        uint64_t unreported; /* dropped lines that were not reported yet */
        bool stopping;       /* no more lines will be added */
    } mu GUARDED;
    struct line_buffer buffers[2];
};

/* Waits until the descriptor is writable. Returns false if it is broken, or if the writer has to
 * stop. */
static bool wait_writable(const struct log_writer *writer)
{
    struct pollfd polled = {.fd = writer->fd, .events = POLLOUT};
    int ready = 0;
    while (ready == 0 || (ready < 0 && errno == EINTR)) {
        if (atomic_load(&writer->stop_requested))
            return false;
        ready = poll(&polled, 1, POLL_MS);
    }
    return ready > 0 && (polled.revents & POLLOUT) != 0;
}

/* Returns how many bytes to write next: the whole lines that fit in PIPE_BUF. A pipe writes that
 * much atomically, so lines of different processes do not mix. A longer line is split. */
static size_t next_write_size(const char *lines, size_t size)
{
    if (size <= PIPE_BUF)
        return size;
    const char *end = memrchr(lines, '\n', PIPE_BUF);
    return end != NULL ? (size_t)(end - lines) + 1 : PIPE_BUF;
}

/* Writes the buffer's lines to the descriptor. Those that cannot be written are counted as dropped,
 * because a logging failure must not fail requests. */
static void write_buffer(struct log_writer *writer, const struct line_buffer *buffer)
{
    const char *at = buffer->bytes;
    size_t rest = buffer->size;
    while (rest > 0 && wait_writable(writer)) {
        ssize_t written = write(writer->fd, at, next_write_size(at, rest));
        if (written < 0 && errno != EINTR && errno != EAGAIN)
            break;
        if (written > 0) {
            at += written;
            rest -= (size_t)written;
        }
    }

    for (; rest > 0; at++, rest--) {
        if (*at == '\n')
            atomic_fetch_add(&writer->dropped, 1);
    }
}

/* Waits until there is something to write or report. Then returns the filled buffer, and makes the
 * other one take new lines. `ret_unreported` gets the number of lines dropped since the last call.
 * Returns NULL when the writer is stopping and nothing is left. */
static struct line_buffer *swap_buffers(struct log_writer *writer, uint64_t *ret_unreported)
{
    mutex_lock(&writer->mu.lock);
    while (writer->mu.filling->size == 0 && writer->mu.unreported == 0 && !writer->mu.stopping)
        cond_wait(&writer->mu.filled, &writer->mu.lock);
    struct line_buffer *buffer = writer->mu.filling;
    bool is_last = buffer->size == 0 && writer->mu.unreported == 0;
    writer->mu.filling = buffer == &writer->buffers[0] ? &writer->buffers[1] : &writer->buffers[0];
    *ret_unreported = writer->mu.unreported;
    writer->mu.unreported = 0;
    mutex_unlock(&writer->mu.lock);
    return is_last ? NULL : buffer;
}

/* Runs the writer's thread: writes one buffer after the other, and reports dropped lines, until the
 * writer stops. */
static void *writer_main(void *context)
{
    struct log_writer *writer = context;
    uint64_t unreported = 0;
    for (;;) {
        struct line_buffer *buffer = swap_buffers(writer, &unreported);
        if (buffer == NULL)
            break;

        size_t size = buffer->size;
        write_buffer(writer, buffer);
        buffer->size = 0; /* this thread owns the buffer until the next swap */
        if (unreported > 0)
            writer->lost(writer->context, unreported);
        atomic_fetch_add(&writer->done_bytes, size);
    }
    atomic_store(&writer->ended, true);
    return NULL;
}

/* Starts the thread with all signals blocked, because other threads handle them. */
static enum varve_status start_thread(struct log_writer *writer)
{
    sigset_t all, before;
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    enum varve_status status = thread_start(&writer->thread, writer_main, writer);
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    if (status == VARVE_OK)
        pthread_setname_np(writer->thread, "log");
    return status;
}

enum varve_status log_writer_new(int fd, log_writer_lost_fn lost, void *context,
                                 struct log_writer **ret_writer) LOCKS_UNCHECKED
{
    struct log_writer *writer = calloc(1, sizeof *writer);
    if (writer == NULL)
        return status_raise(VARVE_NO_MEMORY);
    writer->fd = fd;
    writer->lost = lost;
    writer->context = context;
    writer->mu.filling = &writer->buffers[0];
    mutex_init(&writer->mu.lock);
    cond_init(&writer->mu.filled);
    enum varve_status status = start_thread(writer);
    if (status != VARVE_OK) {
        cond_deinit(&writer->mu.filled);
        mutex_deinit(&writer->mu.lock);
        free(writer);
        return status;
    }
    *ret_writer = writer;
    return VARVE_OK;
}

bool log_writer_flush(const struct log_writer *writer, uint64_t timeout_ms)
{
    const struct timespec step = {.tv_nsec = DRAIN_POLL_US * 1000};
    uint64_t until_us = monotonic_us() + timeout_ms * 1000;
    while (atomic_load(&writer->done_bytes) != atomic_load(&writer->queued_bytes)) {
        if (monotonic_us() >= until_us)
            return false;
        nanosleep(&step, NULL);
    }
    return true;
}

bool log_writer_free(struct log_writer *writer, uint64_t timeout_ms)
{
    if (writer == NULL)
        return true;
    (void)log_writer_flush(writer, timeout_ms);
    atomic_store(&writer->stop_requested, true);
    mutex_lock(&writer->mu.lock);
    writer->mu.stopping = true;
    cond_signal(&writer->mu.filled);
    mutex_unlock(&writer->mu.lock);

    /* The thread notices the request within one poll; wait for two, a millisecond at a time.
     * Despite poll, it can block in a write if another process has filled the pipe. It is then left
     * running, and its memory is not freed. */
    for (int i = 0; i < 2 * POLL_MS && !atomic_load(&writer->ended); i++)
        sleep_us(1000);
    if (!atomic_load(&writer->ended)) {
        pthread_detach(writer->thread);
        return false;
    }
    pthread_join(writer->thread, NULL);
    cond_deinit(&writer->mu.filled);
    mutex_deinit(&writer->mu.lock);
    free(writer);
    return true;
}

void log_writer_put(struct log_writer *writer, const char *line, size_t size, bool is_important)
{
    size_t limit = LOG_WRITER_QUEUE_BYTES - (is_important ? 0 : IMPORTANT_BYTES);
    mutex_lock(&writer->mu.lock);
    struct line_buffer *buffer = writer->mu.filling;
    if (buffer->size + size <= limit) {
        memcpy(buffer->bytes + buffer->size, line, size);
        buffer->size += size;
        atomic_fetch_add(&writer->queued_bytes, size);
    } else {
        writer->mu.unreported++;
        atomic_fetch_add(&writer->dropped, 1);
    }
    cond_signal(&writer->mu.filled);
    mutex_unlock(&writer->mu.lock);
}

uint64_t log_writer_dropped(const struct log_writer *writer)
{
    return atomic_load(&writer->dropped);
}
