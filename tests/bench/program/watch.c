/* A final sample is taken at the end, so even a short workload has one. */
#include "watch.h"

#include <stdlib.h>

#include "os/mutex.h"
#include "os/thread_pool.h"
#include "process.h"

#define WATCH_EVERY_MS 200

struct watch {
    struct thread_job job; /* must be the first field: a job is cast to its watch */
    struct thread_pool *pool;
    const char *path;          /* may be NULL */
    struct progress *progress; /* may be NULL */
    uint64_t max_bytes;        /* peak size of all tables; private to the thread until it ends */
    struct {
        struct mutex lock;
        struct cond ends;
        bool is_over;
    } mu;
};

/* The progress line. It uses a carriage return and the escape sequence that erases the rest of a
 * line, which all terminals support. */

#define NS_PER_S 1e9
#define HUNDRED 100.0
#define ERASE_LINE "\r\033[K"
#define LINE_BYTES 80

static void progress_begin(struct progress *progress, uint64_t now_ns)
{
    progress->begin_ns = now_ns;
    progress->last_ns = now_ns;
    progress->last_ops = 0;
}

static void progress_format(const struct progress *progress, uint64_t now_ns, uint64_t ops,
                            char *text, size_t size)
{
    double whole = (double)(progress->duration_ns != 0 ? progress->duration_ns : progress->ops);
    double part = (double)(progress->duration_ns != 0 ? now_ns - progress->begin_ns : ops);
    double passed_s = (double)(now_ns - progress->last_ns) / NS_PER_S;
    double rate = passed_s > 0 ? (double)(ops - progress->last_ops) / passed_s : 0;
    if (whole > 0)
        snprintf(text, size, "%s: %lu operations, %.0f %%, %.0f a second", progress->workload, ops,
                 part < whole ? part / whole * HUNDRED : HUNDRED, rate);
    else
        snprintf(text, size, "%s: %.0f s", progress->workload,
                 (double)(now_ns - progress->begin_ns) / NS_PER_S);
}

/* Prints the line over the previous one. */
static void progress_show(struct progress *progress, uint64_t now_ns)
{
    char text[LINE_BYTES];
    uint64_t ops = flow_ops(progress->flow);
    progress_format(progress, now_ns, ops, text, sizeof text);
    fprintf(progress->out, ERASE_LINE "%s", text);
    fflush(progress->out);
    progress->last_ns = now_ns;
    progress->last_ops = ops;
}

static void progress_clear(struct progress *progress)
{
    fprintf(progress->out, ERASE_LINE);
    fflush(progress->out);
}

/* The thread that watches. */

static void take_sample(struct watch *watch)
{
    uint64_t bytes = watch->path != NULL ? process_table_bytes(watch->path) : 0;
    if (bytes > watch->max_bytes)
        watch->max_bytes = bytes;
    if (watch->progress != NULL)
        progress_show(watch->progress, process_now_ns());
}

static void watch_run(struct thread_job *job)
{
    struct watch *watch = (struct watch *)job;
    bool is_over = false;
    while (!is_over) {
        mutex_lock(&watch->mu.lock);
        if (!watch->mu.is_over)
            (void)cond_wait_for(&watch->mu.ends, &watch->mu.lock, WATCH_EVERY_MS);
        is_over = watch->mu.is_over;
        mutex_unlock(&watch->mu.lock);
        take_sample(watch);
    }
}

static void watch_free(struct watch *watch)
{
    cond_deinit(&watch->mu.ends);
    mutex_deinit(&watch->mu.lock);
    free(watch);
}

enum varve_status watch_start(const char *path, struct progress *progress, struct watch **ret_watch)
{
    struct watch *watch = calloc(1, sizeof *watch);
    if (watch == NULL)
        return status_raise(VARVE_NO_MEMORY);
    watch->path = path;
    watch->progress = progress;
    if (progress != NULL)
        progress_begin(progress, process_now_ns());
    watch->job = (struct thread_job){.run = watch_run, .priority = THREAD_JOB_HIGH};
    mutex_init(&watch->mu.lock);
    cond_init(&watch->mu.ends);
    const struct thread_pool_options workers = {.name = "watch", .high_priority_workers = 1};
    enum varve_status status = thread_pool_new(&workers, &watch->pool);
    if (status != VARVE_OK) {
        watch_free(watch);
        return status;
    }
    thread_pool_submit(watch->pool, &watch->job);
    *ret_watch = watch;
    return VARVE_OK;
}

uint64_t watch_stop(struct watch *watch)
{
    if (watch == NULL)
        return 0;
    mutex_lock(&watch->mu.lock);
    watch->mu.is_over = true;
    cond_broadcast(&watch->mu.ends);
    mutex_unlock(&watch->mu.lock);
    thread_pool_free(watch->pool); /* waits for the last measurement */
    if (watch->progress != NULL)
        progress_clear(watch->progress);
    uint64_t max_bytes = watch->max_bytes;
    watch_free(watch);
    return max_bytes;
}
