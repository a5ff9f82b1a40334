/* The time limit has its own thread, because all other threads may be waiting for the disk. */
#include "service/shutdown_deadline.h"

#include <pthread.h>
#include <stdlib.h>
#include <unistd.h>

#include "os/mutex.h"
#include "service/log/writer.h"

#define LOG_TIMEOUT_MS 1000

struct shutdown_deadline {
    const struct logger *logger;
    const char *what;
    uint64_t limit_ms;
    int exit_code;
    pthread_t thread;
    struct {
        struct mutex lock;
        struct cond wake;
        bool ended;
    } mu GUARDED;
};

/* Waits for shutdown_deadline_end, on a thread of its own. If the time is up first, logs that and
 * exits the process. */
static void *run_watchdog(void *context)
{
    struct shutdown_deadline *limit = context;
    mutex_lock(&limit->mu.lock);
    bool in_time = true;
    while (!limit->mu.ended && in_time)
        in_time = cond_wait_for(&limit->mu.wake, &limit->mu.lock, limit->limit_ms);
    bool ended = limit->mu.ended;
    mutex_unlock(&limit->mu.lock);
    if (ended)
        return NULL;

    logger_print(limit->logger, VARVE_LOG_ERROR,
                 "the store has not %s within %" PRIu64
                 " s; the disk may be unresponsive. Exiting now; the next start will recover all "
                 "acknowledged writes from the WAL",
                 limit->what, limit->limit_ms / 1000);
    if (limit->logger->writer != NULL)
        (void)log_writer_flush(limit->logger->writer, LOG_TIMEOUT_MS);
    _exit(limit->exit_code);
}

struct shutdown_deadline *shutdown_deadline_begin(const struct logger *logger, const char *what,
                                                  uint64_t limit_ms, int exit_code)
{
    struct shutdown_deadline *limit = calloc(1, sizeof *limit);
    if (limit != NULL) {
        *limit = (struct shutdown_deadline){
            .logger = logger, .what = what, .limit_ms = limit_ms, .exit_code = exit_code};
        mutex_init(&limit->mu.lock);
        cond_init(&limit->mu.wake);
        if (thread_start(&limit->thread, run_watchdog, limit) == VARVE_OK)
            return limit;
        cond_deinit(&limit->mu.wake);
        mutex_deinit(&limit->mu.lock);
        free(limit);
    }
    logger_print(logger, VARVE_LOG_WARNING,
                 "cannot start a thread, so there is no time limit for the shutdown");
    return NULL;
}

void shutdown_deadline_end(struct shutdown_deadline *limit)
{
    if (limit == NULL)
        return;
    mutex_lock(&limit->mu.lock);
    limit->mu.ended = true;
    cond_signal(&limit->mu.wake);
    mutex_unlock(&limit->mu.lock);
    pthread_join(limit->thread, NULL);
    cond_deinit(&limit->mu.wake);
    mutex_deinit(&limit->mu.lock);
    free(limit);
}
