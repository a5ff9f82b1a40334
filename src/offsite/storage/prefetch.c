/*
 * The object with the number N uses the slot N % SLOTS, which has a connection of its own. A worker
 * runs an ordinary bucket_get there. The slot belongs to that worker from the submission of its job
 * until it sets `is_done`, and to the caller at all other times.
 */
#include "offsite/storage/prefetch.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/minmax.h"
#include "os/mutex.h"
#include "os/system_info.h"
#include "os/thread_pool.h"

#define SLOTS 16u
#define WINDOW_BYTES (UINT64_C(160) << 20) /* has room for two tables of the default size */
#define MEMORY_FRACTION 8u /* the window takes at most one in this many bytes of the limit */
#define STOP_POLL_MS 100u

struct wanted {
    char name[OBJECT_NAME_BYTES];
    uint64_t bytes;
    size_t max_bytes;
};

struct prefetch_slot {
    struct thread_job job;
    struct prefetch *prefetch;
    struct bucket bucket;
    struct wanted wanted;

    /* The results of bucket_get. */
    enum varve_status status;
    struct buf content;
    struct varve_error error;
    bool is_done GUARDED; /* by prefetch->lock */
};

struct prefetch {
    struct bucket *bucket;
    struct thread_pool *pool;
    struct buf wanted;     /* an array of struct wanted: all objects that were added */
    size_t started;        /* the number of objects whose download has begun */
    _Atomic size_t taken;  /* the number of objects that the caller has got */
    uint64_t window_bytes; /* of the objects that are started, and not taken */
    uint64_t window_bytes_max;
    atomic_bool stop_requested;

    struct mutex lock; /* a leaf */
    struct cond slot_is_done;
    struct prefetch_slot slots[SLOTS];
};

/* Passes on a slot's message about a retry only if the caller needs that object next. In an outage,
 * all slots have the same to say. */
static void slot_log(void *context, enum varve_log_level level, const char *text)
{
    const struct prefetch_slot *slot = context;
    const struct prefetch *prefetch = slot->prefetch;
    if (slot == &prefetch->slots[atomic_load(&prefetch->taken) % SLOTS])
        log_write(&prefetch->bucket->retry.log, level, "%s", text);
}

/* Downloads the slot's object, on a worker. */
static void slot_run(struct thread_job *job)
{
    struct prefetch_slot *slot = container_of(job, struct prefetch_slot, job);
    struct prefetch *prefetch = slot->prefetch;
    slot->status = bucket_get(&slot->bucket, slot->wanted.name, slot->wanted.max_bytes,
                              &slot->content, &slot->error);
    mutex_lock(&prefetch->lock);
    slot->is_done = true;
    cond_signal(&prefetch->slot_is_done);
    mutex_unlock(&prefetch->lock);
}

enum varve_status prefetch_new(struct bucket *bucket, struct prefetch **ret_prefetch,
                               struct varve_error *ret_error)
{
    struct prefetch *prefetch = calloc(1, sizeof *prefetch);
    if (prefetch == NULL)
        return error_no_memory(ret_error);
    prefetch->bucket = bucket;
    prefetch->window_bytes_max = min_u64(WINDOW_BYTES, memory_limit_of_process() / MEMORY_FRACTION);
    mutex_init(&prefetch->lock);
    cond_init(&prefetch->slot_is_done);

    const struct thread_pool_options options = {
        .name = "prefetch", .high_priority_workers = SLOTS, .on_demand = true};
    enum varve_status status = thread_pool_new(&options, &prefetch->pool);
    if (status != VARVE_OK)
        (void)error_set(ret_error, status, "%s", status_reason(status));
    for (size_t i = 0; status == VARVE_OK && i < SLOTS; i++) {
        struct prefetch_slot *slot = &prefetch->slots[i];
        const struct retry_policy policy = {.patience_ms = bucket->retry.patience_ms,
                                            .log = {.write = slot_log, .context = slot},
                                            .stop_requested = &prefetch->stop_requested};
        *slot = (struct prefetch_slot){.job.run = slot_run, .prefetch = prefetch};
        status = bucket_copy(bucket, &policy, &slot->bucket, ret_error);
    }

    if (status == VARVE_OK)
        *ret_prefetch = prefetch;
    else
        prefetch_free(prefetch);
    return status;
}

void prefetch_free(struct prefetch *prefetch)
{
    if (prefetch == NULL)
        return;
    atomic_store(&prefetch->stop_requested, true);
    thread_pool_free(prefetch->pool);
    for (size_t i = 0; i < SLOTS; i++) {
        bucket_close(&prefetch->slots[i].bucket);
        buf_deinit(&prefetch->slots[i].content);
    }
    cond_deinit(&prefetch->slot_is_done);
    mutex_deinit(&prefetch->lock);
    buf_deinit(&prefetch->wanted);
    free(prefetch);
}

/* Starts the downloads of the next objects, as far as slots and memory are free. An object that is
 * larger than the window is downloaded alone, and only while the caller waits for it, because until
 * then the caller holds the previous one. */
static void window_fill(struct prefetch *prefetch, bool is_caller_waiting)
{
    const struct wanted *all = (const void *)prefetch->wanted.data;
    const size_t count = prefetch->wanted.size / sizeof *all, taken = atomic_load(&prefetch->taken);
    for (; prefetch->started < count && prefetch->started < taken + SLOTS; prefetch->started++) {
        const struct wanted *next = &all[prefetch->started];
        const bool is_needed_now = is_caller_waiting && prefetch->started == taken;
        if (!is_needed_now && prefetch->window_bytes + next->bytes > prefetch->window_bytes_max)
            return;

        /* Allocate on this thread, or malloc would keep freed buffers for each worker. After a
         * failure the download tries again, and reports it. */
        struct prefetch_slot *slot = &prefetch->slots[prefetch->started % SLOTS];
        if (next->bytes <= WINDOW_BYTES)
            (void)!buf_reserve(&slot->content, next->bytes + CIPHER_OVERHEAD_BYTES);
        slot->wanted = *next;
        mutex_lock(&prefetch->lock);
        slot->is_done = false;
        mutex_unlock(&prefetch->lock);
        prefetch->window_bytes += next->bytes;
        thread_pool_submit(prefetch->pool, &slot->job);
    }
}

enum varve_status prefetch_add(struct prefetch *prefetch, const char *name, uint64_t bytes,
                               size_t max_bytes, struct varve_error *ret_error)
{
    struct wanted wanted = {.bytes = bytes, .max_bytes = max_bytes};
    snprintf(wanted.name, sizeof wanted.name, "%s", name);
    if (buf_append(&prefetch->wanted, &wanted, sizeof wanted) != VARVE_OK)
        return error_no_memory(ret_error);
    window_fill(prefetch, /* is_caller_waiting */ false);
    return VARVE_OK;
}

/* Waits until the slot's download has ended. A signal handler cannot wake this thread, so it polls
 * for a stop, and passes that on to the workers. */
static void slot_wait(struct prefetch *prefetch, const struct prefetch_slot *slot)
{
    mutex_lock(&prefetch->lock);
    for (;;) {
        if (retry_is_stopped(&prefetch->bucket->retry))
            atomic_store(&prefetch->stop_requested, true);
        if (slot->is_done)
            break;
        (void)cond_wait_for(&prefetch->slot_is_done, &prefetch->lock, STOP_POLL_MS);
    }
    mutex_unlock(&prefetch->lock);
}

enum varve_status prefetch_get(struct prefetch *prefetch, const char *name, size_t max_bytes,
                               struct buf *out, struct varve_error *ret_error)
{
    buf_deinit(out); /* first, so that its memory does not add to the window's */
    window_fill(prefetch, /* is_caller_waiting */ true);

    const size_t taken = atomic_load(&prefetch->taken);
    struct prefetch_slot *slot = &prefetch->slots[taken % SLOTS];
    if (taken == prefetch->started || strcmp(slot->wanted.name, name) != 0)
        return bucket_get(prefetch->bucket, name, max_bytes, out, ret_error);

    slot_wait(prefetch, slot);
    if (atomic_load(&prefetch->stop_requested))
        return bucket_fail(prefetch->bucket, name, VARVE_CANCELLED, ret_error, "cannot be read: %s",
                           varve_status_text(VARVE_CANCELLED));

    const enum varve_status status = slot->status;
    if (status != VARVE_OK && ret_error != NULL)
        *ret_error = slot->error;
    *out = slot->content;
    slot->content = (struct buf){0};
    prefetch->window_bytes -= slot->wanted.bytes;
    atomic_store(&prefetch->taken, taken + 1);
    window_fill(prefetch, /* is_caller_waiting */ false);
    return status;
}
