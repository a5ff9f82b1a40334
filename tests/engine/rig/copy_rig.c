/*
 * A thread logs each write as a seed, from which the keys and values are derived. Each thread has
 * its own keys and its own log, so only the store orders the writes of different threads.
 */
#include "copy_rig.h"

#include <check.h>
#include <inttypes.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <varve/varve.h>

#include "fixture.h"
#include "must.h"
#include "os/clock.h"

#define KEYS_PER_THREAD 300u /* per thread */
#define BATCH_OPS_MAX 4u
#define VALUE_BYTES_MAX 200u
#define VALUE_RANDOM_BYTES 16u /* the rest of a value repeats one byte, so that it compresses */
/* How many writes the threads may run ahead of writer_threads_wait_for_writes. */
#define WRITES_AHEAD_MAX 6000u

/* Opens an existing store, which must need no repair of any kind. */
static struct varve_db *open_strictly(struct env *env, const char *path)
{
    struct varve_options options;
    struct varve_error error = {0};
    struct varve_db *db = NULL;
    rig_options(&options);
    options.create_if_missing = false;
    options.recovery_mode = VARVE_RECOVERY_STRICT;
    enum varve_status status = db_open(path, &options, env, /* stepped */ true, &db, &error);
    ck_assert_msg(status == VARVE_OK, "%s: %s: %s (%s)", path, varve_status_name(status),
                  error.text, error.path);
    return db;
}

void expect_usable_copy(struct env *env, const char *path, const struct model *model,
                        uint64_t revision)
{
    struct varve_db *db = open_strictly(env, path);
    rig_expect_model(db, model);
    const struct varve_stats stats = rig_stats(db);
    ck_assert_uint_gt(stats.revision, revision); /* a new copy skips some revision numbers */
    ck_assert_uint_ne(stats.history, 0);
    rig_put(db, "behind", "it", VARVE_SYNC_ON);
    ck_assert_int_eq(varve_close(db), VARVE_OK);

    db = open_strictly(env, path);
    rig_expect_value(db, "behind", "it");
    ck_assert_uint_eq(rig_stats(db).history, stats.history);
    db_abandon(db);
}

struct logged_write {
    uint64_t revision;
    uint64_t seed;
};

struct writer_thread {
    pthread_t thread;
    struct writer_threads *load;
    unsigned number;
    struct prng prng;
    struct logged_write *writes;
    size_t count, capacity;
};

struct writer_threads {
    struct varve_db *db;
    _Atomic uint64_t done, wanted;
    _Atomic bool stop;
    struct writer_thread threads[WRITER_THREADS];
};

/* Called for each write of a batch. `put` is NULL for a deletion. */
typedef void (*batch_op_fn)(void *context, struct varve_slice key, const struct varve_slice *put);

static void each_op_of_batch(unsigned thread, uint64_t seed, batch_op_fn each, void *context)
{
    struct prng prng = prng_make(seed);
    uint8_t bytes[VALUE_BYTES_MAX];
    char key[32];
    unsigned ops = 1 + (unsigned)prng_below(&prng, BATCH_OPS_MAX);
    for (unsigned i = 0; i < ops; i++) {
        snprintf(key, sizeof key, "%03u-%u", (unsigned)prng_below(&prng, KEYS_PER_THREAD), thread);
        prng_bytes(&prng, bytes, VALUE_RANDOM_BYTES);
        memset(bytes + VALUE_RANDOM_BYTES, (int)bytes[0], sizeof bytes - VALUE_RANDOM_BYTES);
        struct varve_slice value = varve_slice_of(
            bytes, VALUE_RANDOM_BYTES + prng_below(&prng, VALUE_BYTES_MAX - VALUE_RANDOM_BYTES));
        each(context, varve_slice_str(key), prng_chance(&prng, 10) ? NULL : &value);
    }
}

static void op_to_batch(void *context, struct varve_slice key, const struct varve_slice *put)
{
    struct varve_batch *batch = context;
    must_ok(put != NULL ? varve_batch_put(batch, key, *put) : varve_batch_delete(batch, key));
}

static void *writer_thread_main(void *context)
{
    struct writer_thread *thread = context;
    struct writer_threads *load = thread->load;
    struct varve_batch *batch = NULL;
    must_ok(varve_batch_new(&batch));
    while (!atomic_load(&load->stop)) {
        if (atomic_load(&load->done) > atomic_load(&load->wanted) + WRITES_AHEAD_MAX) {
            sleep_us(100);
            continue;
        }
        struct logged_write write = {.seed = prng_next(&thread->prng)};
        varve_batch_clear(batch);
        each_op_of_batch(thread->number, write.seed, op_to_batch, batch);
        must_ok(varve_write(load->db, batch, VARVE_SYNC_OFF, &write.revision));
        if (thread->count == thread->capacity) {
            thread->capacity = thread->capacity == 0 ? 1024 : thread->capacity * 2;
            thread->writes =
                must_realloc(thread->writes, thread->capacity, sizeof thread->writes[0]);
        }
        thread->writes[thread->count++] = write;
        atomic_fetch_add(&load->done, 1);
    }
    varve_batch_free(batch);
    return NULL;
}

struct writer_threads *writer_threads_start(struct varve_db *db, uint64_t seed)
{
    struct writer_threads *load = must_calloc(1, sizeof *load);
    load->db = db;
    for (unsigned i = 0; i < WRITER_THREADS; i++) {
        struct writer_thread *thread = &load->threads[i];
        *thread = (struct writer_thread){.load = load, .number = i, .prng = prng_make(seed + i)};
        must(pthread_create(&thread->thread, NULL, writer_thread_main, thread) == 0);
    }
    return load;
}

void writer_threads_wait_for_writes(struct writer_threads *load, uint64_t writes)
{
    uint64_t target = atomic_load(&load->done) + writes;
    atomic_store(&load->wanted, target);
    while (atomic_load(&load->done) < target)
        sleep_us(200);
}

void writer_threads_stop(struct writer_threads *load)
{
    atomic_store(&load->stop, true);
    for (unsigned i = 0; i < WRITER_THREADS; i++)
        pthread_join(load->threads[i].thread, NULL);
}

struct model_op {
    struct model *model;
    uint64_t revision;
};

static void op_to_model(void *context, struct varve_slice key, const struct varve_slice *put)
{
    struct model_op *op = context;
    if (put != NULL)
        model_put(op->model, key, *put, op->revision);
    else
        (void)model_delete(op->model, key);
}

void writer_threads_model_at(const struct writer_threads *load, uint64_t revision,
                             struct model *model)
{
    /* Each thread has its own keys, so the logs can be replayed one after the other. */
    for (unsigned i = 0; i < WRITER_THREADS; i++) {
        const struct writer_thread *thread = &load->threads[i];
        for (size_t w = 0; w < thread->count && thread->writes[w].revision <= revision; w++) {
            struct model_op op = {.model = model, .revision = thread->writes[w].revision};
            each_op_of_batch(i, thread->writes[w].seed, op_to_model, &op);
        }
    }
}

void writer_threads_free(struct writer_threads *load)
{
    for (unsigned i = 0; i < WRITER_THREADS; i++)
        free(load->threads[i].writes);
    free(load);
}

void fixture_open_with_faults(struct fixture *f)
{
    fixture_prepare(f);
    fixture_add_faults(f);
    f->prng = prng_make(/* seed */ 7);
    f->options.max_memtables = 6; /* so that several can wait for their flush */
    fixture_open(f);
}

void fixture_write_random_keys(struct fixture *f, unsigned writes)
{
    uint8_t value[300];
    char key[32];
    for (unsigned i = 0; i < writes; i++) {
        snprintf(key, sizeof key, "key-%03u", (unsigned)prng_below(&f->prng, 400));
        struct varve_slice k = varve_slice_str(key);
        if (prng_chance(&f->prng, 15)) {
            ck_assert_int_eq(varve_delete(f->db, k, VARVE_SYNC_OFF, &f->revision), VARVE_OK);
            (void)model_delete(&f->model, k);
            continue;
        }
        prng_bytes(&f->prng, value, sizeof value);
        struct varve_slice v = varve_slice_of(value, prng_below(&f->prng, sizeof value));
        ck_assert_int_eq(varve_put(f->db, k, v, VARVE_SYNC_OFF, &f->revision), VARVE_OK);
        model_put(&f->model, k, v, f->revision);
    }
}
