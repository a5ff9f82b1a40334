/*
 * Blocking and asynchronous writers, readers, iterators, snapshots, flushes, compactions and
 * statistics, all at the same time on one small store. Each writer has its own keys and writes
 * ascending numbers, so readers detect stale values, partly visible batches, and snapshots that
 * change. At the end everything is verified, before and after reopening. Threads use must(), so a
 * failure aborts the program.
 */
#include <inttypes.h>
#include <pthread.h>
#include <sched.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "budget.h"
#include "fixture.h"
#include "must.h"
#include "os/mutex.h"
#include "sizes.h"
#include "store_rig.h"
#include "suite.h"

/* The numbers of writer threads. */
#define BLOCKING 3u
#define ASYNC 2u
#define WRITERS (BLOCKING + ASYNC)
#define KEYS 40u        /* per writer; the first two keys are always written together */
#define WINDOW 16u      /* requests that an asynchronous writer has in flight */
#define WIPED_KEYS 150u /* too many to become point tombstones */
#define PADDING_BYTES 180u
#define LIFETIME_MS 3600001u /* of keys that expire; the simulated clock never gets there */

struct value_form {
    uint64_t writer, count;
    uint8_t padding[PADDING_BYTES];
};

/* What the threads share. */
struct shared {
    struct varve_db *db;
    uint64_t writes; /* per writer */
    uint64_t *revisions[WRITERS];
    uint64_t wiper_writes;
    uint64_t last[WRITERS][KEYS];           /* the last number written to each key */
    _Atomic uint64_t acknowledged[WRITERS]; /* per writer: last acknowledged value of key 0 */
    _Atomic unsigned writers_left;
    _Atomic uint64_t reads, scans, snapshots, flushes;
};

struct task {
    struct shared *shared;
    unsigned number;
    pthread_t thread;
};

static struct varve_slice key_make(char key[32], unsigned writer, unsigned number)
{
    return varve_slice_of(key, (size_t)snprintf(key, 32, "w%u-%03u", writer, number));
}

static struct value_form value_make(unsigned writer, uint64_t count)
{
    struct value_form value = {.writer = writer, .count = count};
    memset(value.padding, (int)(count % 256), sizeof value.padding);
    return value;
}

static uint64_t check_and_decode_count(struct varve_slice data, unsigned writer)
{
    struct value_form value;
    must(data.size == sizeof value);
    memcpy(&value, data.data, sizeof value);
    must(value.writer == writer);
    must(value.padding[0] == value.count % 256);
    must(value.padding[PADDING_BYTES - 1] == value.count % 256);
    return value.count;
}

/* Builds the writer's batch number `count`. It writes keys 0 and 1 together, or one other key. Some
 * batches first delete a range, and write all its keys again. No reader may then miss one of them.
 */
static void fill_batch(struct shared *shared, struct varve_batch *batch, unsigned writer,
                       uint64_t count)
{
    char key[32];
    struct value_form value = value_make(writer, count);
    unsigned number = count % 3 == 0 ? 0 : 2 + (unsigned)(count * 7 % (KEYS - 2));
    unsigned keys = number == 0 ? 2 : 1;
    varve_batch_clear(batch);
    if (count % 15 == 0) { /* a multiple of 3, so the batch begins at key 0 */
        char end[32];
        keys = count % 300 == 0 ? KEYS : 2;
        must_ok(
            varve_batch_delete_range(batch, key_make(key, writer, 0), key_make(end, writer, keys)));
    }
    for (unsigned i = 0; i < keys; i++) {
        const struct varve_slice name = key_make(key, writer, number + i),
                                 bytes = varve_slice_of(&value, sizeof value);
        must_ok(count % 5 == 1 ? varve_batch_put_with(batch, name, bytes,
                                                      &(struct varve_attributes){
                                                          .expires_at_ms = varve_expiry_after_ms(
                                                              shared->db, LIFETIME_MS)})
                               : varve_batch_put(batch, name, bytes));
        shared->last[writer][number + i] = count;
    }
}

static void *blocking_writer(void *context)
{
    struct task *task = context;
    struct shared *shared = task->shared;
    struct varve_batch *batch = NULL;
    must_ok(varve_batch_new(&batch));
    for (uint64_t count = 1; count <= shared->writes; count++) {
        uint64_t *revision = &shared->revisions[task->number][count];
        enum varve_status status = VARVE_OK;
        fill_batch(shared, batch, task->number, count);
        do
            status = varve_write(shared->db, batch, count % 4 == 0 ? VARVE_SYNC_ON : VARVE_SYNC_OFF,
                                 revision);
        while (status == VARVE_BUSY);
        must_ok(status);
        must(*revision > shared->revisions[task->number][count - 1]);
        if (count % 3 == 0)
            atomic_store(&shared->acknowledged[task->number], count);
    }
    varve_batch_free(batch);
    atomic_fetch_sub(&shared->writers_left, 1);
    return NULL;
}

/*
 * Holds one request with its batch. The writer may reuse the slot once the store has delivered the
 * request's result.
 */
struct async_slot {
    struct varve_write_request request; /* must be the first member */
    uint64_t count;
    bool queued;
};
struct async_writer {
    struct varve_write_receiver receiver; /* must be the first member */
    struct shared *shared;
    unsigned number;
    struct async_slot slots[WINDOW];
    struct {
        struct mutex lock;
        struct cond delivered;
        size_t free;
        uint64_t delivered_count;
    } mu;
};

static void async_deliver(struct varve_write_receiver *receiver, struct varve_write_request *list)
{
    struct async_writer *writer = (struct async_writer *)receiver;
    uint64_t before = 0;
    mutex_lock(&writer->mu.lock);
    while (list != NULL) {
        struct async_slot *slot = (struct async_slot *)list;
        struct varve_write_request *next = list->next;
        must(slot->queued);
        slot->queued = false;
        must_ok(list->status);
        must(list->revision > before);
        before = list->revision;
        writer->shared->revisions[writer->number][slot->count] = list->revision;
        writer->mu.free++;
        writer->mu.delivered_count++;
        list = next;
    }
    cond_signal(&writer->mu.delivered);
    mutex_unlock(&writer->mu.lock);
}

static struct async_slot *slot_take(struct async_writer *writer)
{
    struct async_slot *slot = NULL;
    mutex_lock(&writer->mu.lock);
    while (writer->mu.free == 0)
        cond_wait(&writer->mu.delivered, &writer->mu.lock);
    for (size_t i = 0; i < WINDOW && slot == NULL; i++)
        if (!writer->slots[i].queued)
            slot = &writer->slots[i];
    writer->mu.free--;
    slot->queued = true;
    mutex_unlock(&writer->mu.lock);
    return slot;
}

static void *async_writer(void *context)
{
    struct task *task = context;
    struct shared *shared = task->shared;
    struct async_writer writer = {.receiver = {.deliver = async_deliver},
                                  .shared = shared,
                                  .number = task->number,
                                  .mu = {.free = WINDOW}};
    mutex_init(&writer.mu.lock);
    cond_init(&writer.mu.delivered);
    for (size_t i = 0; i < WINDOW; i++)
        must_ok(varve_batch_new(&writer.slots[i].request.batch));
    for (uint64_t count = 1; count <= shared->writes; count++) {
        struct async_slot *slot = slot_take(&writer);
        fill_batch(shared, slot->request.batch, task->number, count);
        slot->count = count;
        slot->request.receiver = &writer.receiver;
        slot->request.sync = count % 8 == 0 ? VARVE_SYNC_ON : VARVE_SYNC_OFF;
        enum varve_status status = VARVE_OK;
        do
            status = varve_write_async(shared->db, &slot->request);
        while (status == VARVE_BUSY);
        must_ok(status);
    }
    mutex_lock(&writer.mu.lock);
    while (writer.mu.free < WINDOW)
        cond_wait(&writer.mu.delivered, &writer.mu.lock);
    must(writer.mu.delivered_count == shared->writes);
    mutex_unlock(&writer.mu.lock);
    for (uint64_t count = 1; count <= shared->writes; count++)
        must(shared->revisions[task->number][count] > shared->revisions[task->number][count - 1]);
    for (size_t i = 0; i < WINDOW; i++)
        varve_batch_free(writer.slots[i].request.batch);
    cond_deinit(&writer.mu.delivered);
    mutex_deinit(&writer.mu.lock);
    atomic_fetch_sub(&shared->writers_left, 1);
    return NULL;
}

/* On a busy machine the writers may be done before another thread has had its turn. */
static bool should_continue(struct shared *shared)
{
    return atomic_load(&shared->writers_left) > 0 || atomic_load(&shared->scans) == 0 ||
           atomic_load(&shared->snapshots) == 0;
}

/* Returns the number stored in the key's value, or 0 if the key is absent. */
static uint64_t get_count(struct shared *shared, unsigned writer, unsigned number,
                          const struct varve_snapshot *snapshot)
{
    char key[32];
    struct varve_value value = {0};
    enum varve_status status =
        varve_get(shared->db, key_make(key, writer, number), snapshot, &value);
    if (status == VARVE_NOT_FOUND)
        return 0;
    must_ok(status);
    uint64_t count = check_and_decode_count(value.data, writer);
    varve_value_release(&value);
    return count;
}

/* Checks that a key's value never decreases and that acknowledged writes are visible. */
static void *reader(void *context)
{
    struct task *task = context;
    struct shared *shared = task->shared;
    struct prng prng = prng_make(task->number);
    uint64_t seen[WRITERS][KEYS] = {{0}};
    while (should_continue(shared)) {
        unsigned writer = (unsigned)prng_below(&prng, WRITERS);
        unsigned number = prng_chance(&prng, 30) ? 0 : (unsigned)prng_below(&prng, KEYS);
        uint64_t acknowledged =
            number == 0 && writer < BLOCKING ? atomic_load(&shared->acknowledged[writer]) : 0;
        uint64_t count = get_count(shared, writer, number, NULL);
        must(count >= seen[writer][number]);
        must(count >= acknowledged);
        seen[writer][number] = count;
        atomic_fetch_add(&shared->reads, 1);
    }
    return NULL;
}

/* Scans the store and returns the number of keys. The keys must be in order, each writer's keys 0
 * and 1 must come from the same batch, and no entry may be newer than the iterator. */
static unsigned scan_and_check(struct varve_iterator *it, bool backwards)
{
    uint64_t pair[WRITERS][2] = {{0}};
    char before[32] = {0};
    unsigned keys = 0, wiped = 0;
    enum varve_status status =
        backwards ? varve_iterator_seek_last(it) : varve_iterator_seek_first(it);
    for (; status == VARVE_OK;
         status = backwards ? varve_iterator_prev(it) : varve_iterator_next(it)) {
        char key[32] = {0};
        unsigned writer = 0, number = 0;
        must(varve_iterator_key(it).size < sizeof key);
        memcpy(key, varve_iterator_key(it).data, varve_iterator_key(it).size);
        must(sscanf(key, "w%u-%u", &writer, &number) == 2 &&
             (writer < WRITERS ? number < KEYS : writer == WRITERS));
        must(keys == 0 || (backwards ? strcmp(key, before) < 0 : strcmp(key, before) > 0));
        memcpy(before, key, sizeof key);
        uint64_t count =
            writer < WRITERS ? check_and_decode_count(varve_iterator_value(it), writer) : 0;
        wiped += writer == WRITERS;
        if (writer < WRITERS && number < 2)
            pair[writer][number] = count;
        must(varve_iterator_revision(it) <= varve_iterator_view_revision(it));
        if (keys++ % 16 == 0) { /* gives a flush time to replace the memtable */
            varve_iterator_pause(it);
            sched_yield();
            must_ok(varve_iterator_resume(it));
            must(varve_slice_compare(varve_iterator_key(it), varve_slice_str(key)) == 0);
        }
    }
    must(status == VARVE_END);
    must(wiped == 0 || wiped == WIPED_KEYS);
    for (unsigned w = 0; w < WRITERS; w++)
        must(pair[w][0] == pair[w][1]);
    return keys;
}

/* An iterator shows the same keys in both directions, and a renewed one is up to date. */
static void *scanner(void *context)
{
    struct task *task = context;
    while (should_continue(task->shared)) {
        const struct varve_iterator_options options = {.fill_cache = task->number % 2 == 0};
        struct varve_iterator *it = NULL;
        must_ok(varve_iterator_new(task->shared->db, &options, &it));
        unsigned forwards = scan_and_check(it, /* backwards */ false);
        must(scan_and_check(it, /* backwards */ true) == forwards);
        const uint64_t revision = rig_stats(task->shared->db).revision;
        must_ok(varve_iterator_renew(it));
        must(varve_iterator_view_revision(it) >= revision);
        (void)scan_and_check(it, /* backwards */ false);
        varve_iterator_free(it);
        atomic_fetch_add(&task->shared->scans, 1);
    }
    return NULL;
}

/* Repeated reads of a snapshot return the same values, however long it is kept. */
static void *snapshotter(void *context)
{
    struct task *task = context;
    struct shared *shared = task->shared;
    while (should_continue(shared)) {
        const struct varve_snapshot *snapshot = NULL;
        uint64_t first[WRITERS][KEYS];
        must_ok(varve_snapshot_acquire(shared->db, &snapshot));
        for (unsigned w = 0; w < WRITERS; w++) {
            for (unsigned k = 0; k < KEYS; k++)
                first[w][k] = get_count(shared, w, k, snapshot);
            must(first[w][0] == first[w][1]);
        }
        for (unsigned round = 0; round < 3; round++)
            for (unsigned w = 0; w < WRITERS; w++)
                for (unsigned k = 0; k < KEYS; k++)
                    must(get_count(shared, w, k, snapshot) == first[w][k]);
        varve_snapshot_release(shared->db, snapshot);
        atomic_fetch_add(&shared->snapshots, 1);
    }
    return NULL;
}

/* Flushes, compacts and marks garbage in turn, with and without waiting. Checks the statistics. */
static void *maintainer(void *context)
{
    struct task *task = context;
    struct shared *shared = task->shared;
    uint64_t revision = 0;
    for (unsigned round = 0; should_continue(shared); round++) {
        struct varve_stats stats = {0};
        struct varve_latency_stats latency = {0};
        const bool waits = round % 2 == 0;
        enum varve_status status =
            round % 3 == 0 ? varve_compact(shared->db, waits) : varve_flush(shared->db, waits);
        must(status == VARVE_OK || status == VARVE_BUSY);
        if (round % 3 == 2)
            rig_mark_garbage(shared->db, round);
        varve_stats_read(shared->db, &stats);
        must(stats.state == VARVE_STATE_OK);
        must(stats.revision >= revision);
        revision = stats.revision;
        varve_latency_read(shared->db, VARVE_LATENCY_GROUP, &latency);
        must(latency.p50_us <= latency.max_us);
        atomic_fetch_add(&shared->flushes, 1);
    }
    return NULL;
}

static void write_until_accepted(struct shared *shared, struct varve_batch *batch)
{
    enum varve_status status = VARVE_BUSY;
    while (status == VARVE_BUSY)
        status = varve_write(shared->db, batch, VARVE_SYNC_OFF, NULL);
    must_ok(status);
    shared->wiper_writes++;
}

/* Fills a range of keys that no other thread uses, and deletes it. Scans see all of it or nothing.
 */
static void *wiper(void *context)
{
    struct shared *shared = ((struct task *)context)->shared;
    struct varve_batch *batch = NULL;
    struct varve_value value = {0};
    char key[32];
    must_ok(varve_batch_new(&batch));
    for (unsigned round = 0; should_continue(shared); round++) {
        varve_batch_clear(batch);
        for (unsigned i = 0; i < WIPED_KEYS; i++)
            must_ok(varve_batch_put(batch, key_make(key, WRITERS, i), varve_slice_str("wiped")));
        write_until_accepted(shared, batch);
        if (round % 2 == 0) {
            enum varve_status status = varve_flush(shared->db, /* wait */ true);
            must(status == VARVE_OK || status == VARVE_BUSY);
        }
        varve_batch_clear(batch);
        must_ok(
            varve_batch_delete_range(batch, key_make(key, WRITERS, 0), varve_slice_of(NULL, 0)));
        write_until_accepted(shared, batch);
        must(varve_get(shared->db, key_make(key, WRITERS, round % WIPED_KEYS), NULL, &value) ==
             VARVE_NOT_FOUND);
    }
    varve_batch_free(batch);
    return NULL;
}

static void expect_last_write_of_each_key(struct shared *shared)
{
    uint64_t present = 0, found = 0;
    for (unsigned w = 0; w < WRITERS; w++)
        for (unsigned k = 0; k < KEYS; k++) {
            ck_assert_uint_eq(get_count(shared, w, k, NULL), shared->last[w][k]);
            present += shared->last[w][k] != 0;
        }
    struct varve_iterator *it = NULL;
    ck_assert_int_eq(varve_iterator_new(shared->db, NULL, &it), VARVE_OK);
    found = scan_and_check(it, /* backwards */ false);
    ck_assert_uint_eq(found, present);
    varve_iterator_free(it);
}

static int number_compare(const void *a, const void *b)
{
    uint64_t x = *(const uint64_t *)a, y = *(const uint64_t *)b;
    return (x > y) - (x < y);
}

/* Each write has its own revision, and the only gaps are the writes of the wiper. */
static void expect_distinct_revisions(struct shared *shared)
{
    uint64_t *all = must_calloc(WRITERS * shared->writes, sizeof *all);
    for (unsigned w = 0; w < WRITERS; w++)
        memcpy(all + w * shared->writes, shared->revisions[w] + 1, shared->writes * sizeof *all);
    qsort(all, WRITERS * shared->writes, sizeof *all, number_compare);
    for (uint64_t i = 1; i < WRITERS * shared->writes; i++)
        ck_assert_uint_gt(all[i], all[i - 1]);
    ck_assert_uint_eq(rig_stats(shared->db).revision,
                      WRITERS * shared->writes + shared->wiper_writes);
    free(all);
}

static void *(*const roles[])(void *) = {reader,      reader,     scanner, scanner,
                                         snapshotter, maintainer, wiper};
#define ROLES (sizeof roles / sizeof roles[0])

/* Starts the writers and a thread for each role, and waits until all have ended. */
static void run_all_threads(struct shared *shared)
{
    struct task tasks[WRITERS + ROLES];
    atomic_store(&shared->writers_left, WRITERS);
    for (unsigned i = 0; i < WRITERS + ROLES; i++) {
        tasks[i] = (struct task){.shared = shared, .number = i};
        must(pthread_create(&tasks[i].thread, NULL,
                            i < BLOCKING  ? blocking_writer
                            : i < WRITERS ? async_writer
                                          : roles[i - WRITERS],
                            &tasks[i]) == 0);
    }
    for (unsigned i = 0; i < WRITERS + ROLES; i++)
        must(pthread_join(tasks[i].thread, NULL) == 0);

    const struct varve_stats stats = rig_stats(shared->db);
    printf("%" PRIu64 " writes in %" PRIu64 " groups, %" PRIu64 " reads, %" PRIu64
           " scans, %" PRIu64 " snapshots; %" PRIu64 " flushes, %" PRIu64 " compactions, %" PRIu64
           " waits\n",
           stats.batches, stats.wal_groups, shared->reads, shared->scans, shared->snapshots,
           stats.flushes, stats.compactions, stats.stalls);
}

/* Opens a store with threads. Its limits are low, so that writers often wait. */
static void open_small_store_with_threads(struct fixture *f)
{
    f->options.max_memtables = 2;
    f->options.group_bytes = KIB(4);
    f->options.compaction_workers = 4;
    ck_ok(db_open(RIG_STORE, &f->options, f->env, /* stepped */ false, &f->db, NULL));
}

/* Writers, readers, scans, snapshots and compactions run at the same time. Each thread checks what
 * it reads: no value is stale, no batch is partly visible, and no snapshot changes. */
TEST_EACH(concurrent_readers_see_whole_batches_and_no_write_is_lost, style, compaction_styles)
{
    const uint64_t writes = budget_choose(1500, 5000, 200000);
    struct fixture f;
    fixture_prepare_with_seed(&f, writes);
    f.options.compaction = style->compaction;
    if (style == &compaction_styles[budget_offset(COUNT_OF(compaction_styles))])
        rig_options_shrink_caches(&f.options); /* for one style, which VARVE_SEED selects */
    open_small_store_with_threads(&f);
    struct shared shared = {.db = f.db, .writes = writes};
    for (unsigned i = 0; i < WRITERS; i++)
        shared.revisions[i] = must_calloc(writes + 1, sizeof(uint64_t));

    run_all_threads(&shared);

    ck_assert_uint_eq(rig_stats(f.db).batches, WRITERS * writes + shared.wiper_writes);
    ck_assert_uint_gt(rig_stats(f.db).flushes, 3); /* so the readers did meet several flushes */
    ck_assert_uint_gt(shared.scans, 0);
    ck_assert_uint_gt(shared.snapshots, 0);
    expect_distinct_revisions(&shared);
    expect_last_write_of_each_key(&shared);
    fixture_close(&f);
    fixture_open(&f);
    shared.db = f.db;
    expect_last_write_of_each_key(&shared);
    for (unsigned i = 0; i < WRITERS; i++)
        free(shared.revisions[i]);
    fixture_close_and_deinit(&f);
}
