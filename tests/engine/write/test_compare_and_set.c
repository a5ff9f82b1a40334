/*
 * Threads increment counters by compare-and-set, using blocking, asynchronous and list writes.
 * Meanwhile some reads of tables fail or return damaged bytes, and the memtables are so small that
 * most condition reads are stale by commit time. Another thread flushes, compacts and creates
 * checkpoints. At the end each counter must equal the number of acknowledged increments.
 */
#include <inttypes.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <string.h>

#include "budget.h"
#include "crash_env.h"
#include "fault_env.h"
#include "must.h"
#include "os/clock.h"
#include "store_rig.h"
#include "suite.h"

#define COUNTERS 6u
#define ADDERS 6u /* two for each way of writing */
#define VALUE_BYTES 1000u
#define MEMTABLE_ENTRIES 4u

enum way { WRITE_BLOCKING, WRITE_ASYNC, WRITE_LIST, WAYS };

struct slot {
    struct varve_write_request request; /* must be the first member */
    unsigned returned;                  /* number of deliveries; protected by the adder's lock */
};

struct adder {
    struct varve_write_receiver receiver; /* must be the first member */
    pthread_t thread;
    struct varve_db *db;
    enum way way;
    uint64_t rounds;
    struct slot slots[COUNTERS];
    struct {
        struct mutex lock;
        struct cond delivered;
        size_t pending; /* requests that are not delivered yet */
    } mu;
    uint64_t added[COUNTERS], conflicts, failures;
};

static void deliver(struct varve_write_receiver *receiver, struct varve_write_request *list)
{
    struct adder *adder = (struct adder *)receiver;
    mutex_lock(&adder->mu.lock);
    for (; list != NULL; list = list->next) {
        must(list->receiver == receiver && adder->mu.pending > 0);
        must(((struct slot *)list)->returned++ == 0);
        adder->mu.pending--;
    }
    cond_signal(&adder->mu.delivered);
    mutex_unlock(&adder->mu.lock);
}

static void add_pending(struct adder *adder, size_t count)
{
    mutex_lock(&adder->mu.lock);
    adder->mu.pending += count;
    mutex_unlock(&adder->mu.lock);
}

static void wait_until_none_is_pending(struct adder *adder)
{
    mutex_lock(&adder->mu.lock);
    while (adder->mu.pending > 0)
        cond_wait(&adder->mu.delivered, &adder->mu.lock);
    mutex_unlock(&adder->mu.lock);
}

/* Reads a counter and prepares the write that increments it. False if the counter cannot be read
 * now. */
static bool slot_prepare(struct adder *adder, unsigned counter)
{
    struct slot *slot = &adder->slots[counter];
    struct varve_batch *batch = slot->request.batch;
    struct varve_value value = {0};
    uint8_t bytes[VALUE_BYTES] = {0};
    uint64_t number = 0;
    slot->returned = 0;
    slot->request = (struct varve_write_request){.batch = batch, .sync = VARVE_SYNC_OFF};
    enum varve_status status = varve_get(adder->db, rig_letter_key(counter), NULL, &value);
    if (status != VARVE_OK && status != VARVE_NOT_FOUND)
        return false;
    if (status == VARVE_OK)
        memcpy(&number, value.data.data, sizeof number);
    number++;
    memcpy(bytes, &number, sizeof number);
    varve_batch_clear(batch);
    must_ok(varve_batch_put(batch, rig_letter_key(counter), varve_slice_of(bytes, sizeof bytes)));
    must_ok(varve_batch_check(batch, &(struct varve_check){.key = rig_letter_key(counter),
                                                           .kind = VARVE_CHECK_IS,
                                                           .revisions = &value.revision,
                                                           .revision_count = 1}));
    varve_value_release(&value);
    return true;
}

static void write_async(struct adder *adder, struct slot *slot)
{
    slot->returned = 0;
    slot->request.receiver = &adder->receiver;
    add_pending(adder, 1);
    enum varve_status status = varve_write_async(adder->db, &slot->request);
    if (status == VARVE_OK)
        return;
    slot->request.status = status;
    slot->request.next = NULL;
    deliver(&adder->receiver, &slot->request);
}

/* Submits the list without blocking. Writes that return VARVE_WOULD_BLOCK are resubmitted with
 * varve_write_async, which may block. */
static void write_list(struct adder *adder, struct varve_write_request *list, size_t count)
{
    add_pending(adder, count);
    varve_write_async_list(adder->db, list);
    wait_until_none_is_pending(adder);
    for (unsigned i = 0; i < COUNTERS; i++)
        if (adder->slots[i].returned == 1 && adder->slots[i].request.status == VARVE_WOULD_BLOCK)
            write_async(adder, &adder->slots[i]);
}

static void round_write(struct adder *adder)
{
    struct varve_write_request *list = NULL;
    size_t count = 0;
    for (unsigned i = 0; i < COUNTERS; i++) {
        struct slot *slot = &adder->slots[i];
        if (!slot_prepare(adder, i))
            continue;
        if (adder->way == WRITE_ASYNC) {
            write_async(adder, slot);
        } else if (adder->way == WRITE_BLOCKING) {
            slot->request.status = varve_write(adder->db, slot->request.batch, VARVE_SYNC_OFF,
                                               &slot->request.revision);
            slot->returned = 1;
        } else {
            slot->request.receiver = &adder->receiver;
            slot->request.next = list;
            list = &slot->request;
            count++;
        }
    }
    if (count > 0)
        write_list(adder, list, count);
    wait_until_none_is_pending(adder);
}

static void *adder_run(void *context)
{
    struct adder *adder = context;
    for (uint64_t round = 0; round < adder->rounds; round++) {
        round_write(adder);
        for (unsigned i = 0; i < COUNTERS; i++) {
            enum varve_status status = adder->slots[i].request.status;
            if (adder->slots[i].returned == 0)
                continue;
            bool failed = status == VARVE_CORRUPT || status == VARVE_IO || status == VARVE_BUSY;
            must(status == VARVE_OK || status == VARVE_CONFLICT || failed);
            adder->added[i] += status == VARVE_OK;
            adder->conflicts += status == VARVE_CONFLICT;
            adder->failures += failed;
            if (status == VARVE_BUSY)
                sleep_us(200);
        }
    }
    return NULL;
}

/*
 * The level-0 limits are either so high that writes never stall, or so low that they stall all the
 * time.
 */
static const struct form {
    const char *name;
    enum varve_compaction compaction;
    size_t level0_trigger, level0_stop;
    uint64_t failing_every;    /* every Nth table read fails */
    enum varve_status failure; /* VARVE_OK: the read returns damaged bytes */
} forms[] = {
    {"tiered, no stalls, many damaged reads", VARVE_COMPACTION_TIERED, .level0_trigger = 64,
     .level0_stop = 1024, .failing_every = 9},
    {"tiered, stalls, damaged reads", VARVE_COMPACTION_TIERED, .level0_trigger = 2,
     .level0_stop = 4, .failing_every = 300},
    {"leveled, stalls, damaged reads", VARVE_COMPACTION_LEVELED, .level0_trigger = 2,
     .level0_stop = 3, .failing_every = 300},
    {"leveled, stalls, I/O errors", VARVE_COMPACTION_LEVELED, .level0_trigger = 2, .level0_stop = 4,
     .failing_every = 300, .failure = VARVE_IO},
};

/* A clock that runs 50 times faster, to shorten the half-second retry delay of failed jobs. */
static uint64_t read_fast_clock(struct env *env)
{
    (void)env;
    return 50 * env_mono_us(env_posix());
}

static struct varve_db *open_store_with_threads(struct fault_env *fault, const struct form *form)
{
    struct varve_options options;
    struct varve_db *db = NULL;
    rig_options(&options);
    options.compaction = form->compaction;
    options.compaction_workers = 3;
    options.max_memtables = 2;
    options.level0_trigger = form->level0_trigger;
    options.level0_stop = form->level0_stop;
    must_ok(db_open(RIG_STORE, &options, fault_env_env(fault), false, &db, NULL));
    return db;
}

struct maintainer {
    pthread_t thread;
    struct varve_db *db;
    atomic_bool stop;
};

/* Runs random manual compactions, checkpoints and flushes while the other threads write. */
static void *run_maintenance(void *context)
{
    struct maintainer *maintainer = context;
    struct prng prng = prng_make(number_from_environment("VARVE_SEED", 7));
    for (unsigned i = 0; !atomic_load(&maintainer->stop); i++) {
        char path[32];
        struct varve_slice from = rig_letter_key((unsigned)prng_below(&prng, COUNTERS));
        bool wait = prng_chance(&prng, 30);
        enum varve_status status = VARVE_OK;
        switch (prng_below(&prng, 8)) {
        case 0:
            status = varve_compact(maintainer->db, wait);
            break;
        case 1:
            snprintf(path, sizeof path, "/copy-%u", i);
            status = varve_checkpoint(maintainer->db, path, NULL);
            break;
        case 2:
        case 3:
            status = varve_flush(maintainer->db, wait);
            break;
        default:
            status = varve_compact_range(maintainer->db, from, varve_slice_of(NULL, 0), wait);
        }
        must(status == VARVE_OK || status == VARVE_BUSY || status == VARVE_CORRUPT ||
             status == VARVE_IO);
        sleep_us(prng_below(&prng, 300));
    }
    return NULL;
}

static void adder_init(struct adder *adder, struct varve_db *db, enum way way)
{
    *adder = (struct adder){
        .receiver = {.deliver = deliver},
        .db = db,
        .way = way,
        .rounds = budget_choose(60, 300, 10000),
    };
    mutex_init(&adder->mu.lock);
    cond_init(&adder->mu.delivered);
    for (unsigned i = 0; i < COUNTERS; i++)
        must_ok(varve_batch_new(&adder->slots[i].request.batch));
}

static void adder_deinit(struct adder *adder)
{
    for (unsigned i = 0; i < COUNTERS; i++)
        varve_batch_free(adder->slots[i].request.batch);
    cond_deinit(&adder->mu.delivered);
    mutex_deinit(&adder->mu.lock);
}

static void expect_counters_equal_acknowledged_increments(struct varve_db *db,
                                                          const struct adder adders[ADDERS])
{
    for (unsigned i = 0; i < COUNTERS; i++) {
        struct varve_value value = {0};
        uint64_t number = 0, added = 0;
        ck_assert_int_eq(varve_get(db, rig_letter_key(i), NULL, &value), VARVE_OK);
        memcpy(&number, value.data.data, sizeof number);
        varve_value_release(&value);
        for (unsigned a = 0; a < ADDERS; a++)
            added += adders[a].added[i];
        ck_assert_uint_eq(number, added);
    }
}

static void increment_from_threads_during_maintenance(struct adder adders[ADDERS],
                                                      struct varve_db *db)
{
    struct maintainer maintainer = {.db = db};
    uint64_t conflicts = 0, failures = 0;
    for (unsigned a = 0; a < ADDERS; a++)
        adder_init(&adders[a], db, (enum way)(a % WAYS));
    must(pthread_create(&maintainer.thread, NULL, run_maintenance, &maintainer) == 0);
    for (unsigned a = 0; a < ADDERS; a++)
        must(pthread_create(&adders[a].thread, NULL, adder_run, &adders[a]) == 0);
    for (unsigned a = 0; a < ADDERS; a++) {
        must(pthread_join(adders[a].thread, NULL) == 0);
        conflicts += adders[a].conflicts;
        failures += adders[a].failures;
    }
    atomic_store(&maintainer.stop, true);
    must(pthread_join(maintainer.thread, NULL) == 0);
    struct varve_stats stats = rig_stats(db);
    printf("%" PRIu64 " conflicts, %" PRIu64 " failures; %" PRIu64 " flushes, %" PRIu64
           " compactions, %" PRIu64 " waits\n",
           conflicts, failures, stats.flushes, stats.compactions, stats.stalls);
}

/* Threads increment counters by compare-and-set, while another flushes and compacts, and some reads
 * of tables fail. The memtables are so small that a flush overtakes most reads of conditions. A
 * counter is too low if a conflict was overlooked, and too high if a refused write was applied. */
TEST_EACH(counters_equal_the_acknowledged_increments_despite_flushes_and_failures, form, forms)
{
    const struct fault_rule some_reads_fail = {.operations = FAULT_READ,
                                               .pattern = "*.sst",
                                               .nth_call = 1,
                                               .every = form->failing_every,
                                               .status = form->failure,
                                               .read = FAULT_READ_DAMAGED};
    struct adder adders[ADDERS];
    struct crash_env *crash = crash_env_new(1);
    struct fault_env *fault = fault_env_new(crash_env_env(crash));
    struct env_ops ops = *fault_env_env(fault)->ops;
    ops.mono_us = read_fast_clock; /* so that failed jobs are retried soon */
    fault_env_env(fault)->ops = &ops;
    struct varve_db *db = open_store_with_threads(fault, form);
    db->core.options.memtable_entries = MEMTABLE_ENTRIES; /* the open would reject so few */

    fault_env_set_rule(fault, &some_reads_fail);
    increment_from_threads_during_maintenance(adders, db);
    fault_env_set_rule(fault, NULL);

    expect_counters_equal_acknowledged_increments(db, adders);
    ck_ok(varve_close(db));
    db = open_store_with_threads(fault, form);
    expect_counters_equal_acknowledged_increments(db, adders);
    ck_ok(varve_close(db));
    for (unsigned a = 0; a < ADDERS; a++)
        adder_deinit(&adders[a]);
    fault_env_free(fault);
    crash_env_free(crash);
}
