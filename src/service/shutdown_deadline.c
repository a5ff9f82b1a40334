/* The time limit has its own thread, because all other threads may be waiting for the disk. */
#include "service/shutdown_deadline.h"

#include <pthread.h>
#include <stdlib.h>
#include <unistd.h>

#include "os/mutex.h"
#include "os/thread.h"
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
    struct shutdown_deadline *deadline = context;
    mutex_lock(&deadline->mu.lock);
    bool in_time = true;
    while (!deadline->mu.ended && in_time)
        in_time = cond_wait_for(&deadline->mu.wake, &deadline->mu.lock, deadline->limit_ms);
    bool ended = deadline->mu.ended;
    mutex_unlock(&deadline->mu.lock);
    if (ended)
        return NULL;

    logger_print(deadline->logger, VARVE_LOG_ERROR,
                 "the store has not %s within %" PRIu64
                 " s; the disk may be unresponsive. Exiting now; the next start will recover all "
                 "acknowledged writes from the WAL",
                 deadline->what, deadline->limit_ms / 1000);
    if (deadline->logger->writer != NULL)
        (void)log_writer_flush(deadline->logger->writer, LOG_TIMEOUT_MS);
    _exit(deadline->exit_code);
}

struct shutdown_deadline *shutdown_deadline_begin(const struct logger *logger, const char *what,
                                                  uint64_t limit_ms, int exit_code)
{
    struct shutdown_deadline *deadline = calloc(1, sizeof *deadline);
    if (deadline != NULL) {
        *deadline = (struct shutdown_deadline){
            .logger = logger, .what = what, .limit_ms = limit_ms, .exit_code = exit_code};
        mutex_init(&deadline->mu.lock);
        cond_init(&deadline->mu.wake);
        if (thread_start(&deadline->thread, run_watchdog, deadline) == VARVE_OK)
            return deadline;
        cond_deinit(&deadline->mu.wake);
        mutex_deinit(&deadline->mu.lock);
        free(deadline);
    }
    logger_print(logger, VARVE_LOG_WARNING,
                 "cannot start a thread, so there is no time limit for the shutdown");
    return NULL;
}

void shutdown_deadline_end(struct shutdown_deadline *deadline)
{
    if (deadline == NULL)
        return;
    mutex_lock(&deadline->mu.lock);
    deadline->mu.ended = true;
    cond_signal(&deadline->mu.wake);
    mutex_unlock(&deadline->mu.lock);
    pthread_join(deadline->thread, NULL);
    cond_deinit(&deadline->mu.wake);
    mutex_deinit(&deadline->mu.lock);
    free(deadline);
}
