/*
 * Threads put and delete their own keys while the disk repeatedly becomes full and gets space
 * again. Each result must be correct, and no thread may wait forever.
 */
#include <inttypes.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>

#include "budget.h"
#include "crash_env.h"
#include "full_disk_rig.h"
#include "must.h"
#include "os/clock.h"
#include "sizes.h"
#include "suite.h"

#define SMALL_DISK_BYTES KIB(384) /* less than the callers' keys need */

#define CALLERS 3u
#define CALLER_KEYS 250u
#define UNLIMITED_CAPACITY 0
#define REFUSALS_PER_TURN 10u
#define WRITES_PER_TURN 200u

static atomic_bool stop;
static atomic_uint refused, written;

struct caller {
    struct varve_db *db;
    pthread_t thread;
    unsigned number;
    uint32_t holds[CALLER_KEYS];  /* the operation that wrote the key; 0: absent */
    bool is_unknown[CALLER_KEYS]; /* a later operation has an unknown outcome */
};

static void caller_key(char key[32], const struct caller *caller, unsigned at)
{
    snprintf(key, 32, "%u-%06u", caller->number, at);
}

/* Puts and deletes random keys until `stop` is set, and records what each must hold. */
static void *caller_run(void *context)
{
    struct caller *caller = context;
    struct prng prng = prng_make(caller->number + 1);
    for (uint32_t i = 1; !atomic_load(&stop); i++) {
        char key[32], value[VALUE_BYTES + 1];
        unsigned at = (unsigned)prng_below(&prng, CALLER_KEYS);
        bool deletes = prng_below(&prng, 3) == 0;
        enum varve_sync sync = prng_below(&prng, 2) == 0 ? VARVE_SYNC_ON : VARVE_SYNC_OFF;
        caller_key(key, caller, at);
        numbered_value_make(value, i);
        enum varve_status status =
            deletes
                ? varve_delete(caller->db, varve_slice_str(key), sync, NULL)
                : varve_put(caller->db, varve_slice_str(key), varve_slice_str(value), sync, NULL);
        uint32_t now = deletes ? 0 : i;
        must(status == VARVE_OK || status == VARVE_OUTCOME_UNKNOWN || status == VARVE_NO_SPACE ||
             status == VARVE_BUSY);
        if (status == VARVE_OK)
            caller->holds[at] = now;
        if (status == VARVE_OK || status == VARVE_OUTCOME_UNKNOWN)
            caller->is_unknown[at] = status != VARVE_OK;
        atomic_fetch_add(status == VARVE_OK ? &written : &refused, 1);
    }
    return NULL;
}

/* Checks that each key is as the caller's last acknowledged write left it. */
static void expect_callers_keys(struct varve_db *db, const struct caller *caller)
{
    for (unsigned at = 0; at < CALLER_KEYS; at++) {
        char key[32], value[VALUE_BYTES + 1];
        struct varve_value found = {0};
        caller_key(key, caller, at);
        numbered_value_make(value, caller->holds[at]);
        enum varve_status status = varve_get(db, varve_slice_str(key), NULL, &found);
        ck_assert(status == VARVE_OK || status == VARVE_NOT_FOUND);
        bool right = caller->holds[at] == 0
                         ? status == VARVE_NOT_FOUND
                         : status == VARVE_OK &&
                               varve_slice_compare(found.data, varve_slice_str(value)) == 0;
        ck_assert_msg(right || caller->is_unknown[at], "%s has a wrong value", key);
        varve_value_release(&found);
    }
}

/* Waits until `count` has grown by `more`. If the store hangs, the test times out. */
static void wait_for_more(atomic_uint *count, unsigned more)
{
    unsigned until = atomic_load(count) + more;
    while (atomic_load(count) < until)
        sleep_us(1000);
}

/* The store must get there by itself. If it does not, the test times out. */
static void wait_until_state_is_ok(struct varve_db *db)
{
    do
        sleep_us(1000);
    while (rig_stats(db).state != VARVE_STATE_OK);
}

/* Threads put and delete their own keys, while the disk is full and has space in turns. Each key
 * must end as its last acknowledged write left it. A thread that hangs makes the test time out. */
TEST_EACH(threads_get_true_results_while_the_disk_repeatedly_fills_up, style, compaction_styles)
{
    struct fixture f;
    struct caller callers[CALLERS] = {0};
    fixture_prepare(&f);
    crash_env_set_capacity(f.crash, SMALL_DISK_BYTES);
    f.options.compaction = style->compaction;
    ck_ok(db_open(RIG_STORE, &f.options, f.env, /* stepped */ false, &f.db, NULL));
    atomic_store(&stop, false);
    for (unsigned i = 0; i < CALLERS; i++) {
        callers[i] = (struct caller){.db = f.db, .number = i};
        must(pthread_create(&callers[i].thread, NULL, caller_run, &callers[i]) == 0);
    }

    for (unsigned turn = 0; turn < budget_choose(3, 5, 200); turn++) {
        crash_env_set_capacity(f.crash, SMALL_DISK_BYTES);
        wait_for_more(&refused, REFUSALS_PER_TURN);
        crash_env_set_capacity(f.crash, UNLIMITED_CAPACITY);
        wait_for_more(&written, WRITES_PER_TURN);
    }
    atomic_store(&stop, true);

    for (unsigned i = 0; i < CALLERS; i++) {
        must(pthread_join(callers[i].thread, NULL) == 0);
        expect_callers_keys(f.db, &callers[i]);
    }
    wait_until_state_is_ok(f.db);
    const struct varve_stats stats = rig_stats(f.db);
    printf("%u writes, %u refused; %" PRIu64 " flushes, %" PRIu64 " compactions\n",
           atomic_load(&written), atomic_load(&refused), stats.flushes, stats.compactions);
    fixture_close(&f);
    fixture_open(&f);
    for (unsigned i = 0; i < CALLERS; i++)
        expect_callers_keys(f.db, &callers[i]);
    fixture_deinit(&f);
}

/* A read-only store flushes no more, so a writer that waited for the flush again would hang.
 * Without threads, a wait runs the next job, and fails if there is none. */
TEST(writer_that_waits_for_space_is_told_that_the_store_has_turned_read_only)
{
    struct fixture f;
    fixture_prepare(&f);
    fixture_add_faults(&f);
    crash_env_set_capacity(f.crash, DISK_BYTES);
    fixture_open(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_OFF);
    ck_ok(varve_flush(f.db, /* wait */ false));
    while (reserve_free_space(&f.db->reserve)) /* puts wait until the reserve is back */
        continue;
    static const uint8_t zeros[DISK_BYTES];
    must_ok(env_write_file(f.env, "/other", varve_slice_of(zeros, crash_env_free_bytes(f.crash))));

    fault_env_set_rule(f.fault, &(struct fault_rule){FAULT_SYNC, .nth_call = 1, .status = VARVE_IO,
                                                     .is_permanent = true});
    const enum varve_status status =
        varve_put(f.db, varve_slice_str("b"), varve_slice_str("2"), VARVE_SYNC_OFF, NULL);

    ck_status(status, VARVE_READ_ONLY);
    fixture_deinit(&f);
}

static const struct manual_job {
    const char *name;
    enum varve_status manifest_failure, result;
} manual_jobs[] = {{"full disk", VARVE_NO_SPACE, VARVE_NO_SPACE},
                   {"I/O error", VARVE_IO, VARVE_READ_ONLY}};

/* Whether the manifest has got its record is unknown, but the keys are the same either way. */
TEST_EACH(compaction_that_cannot_write_the_manifest_reports_the_cause, job, manual_jobs)
{
    struct fixture f;
    fixture_prepare(&f);
    fixture_add_faults(&f);
    fixture_open(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_OFF);
    rig_flush(f.db);

    fault_env_set_rule(f.fault,
                       &(struct fault_rule){FAULT_WRITE, "manifest-*", .nth_call = 1,
                                            .is_permanent = true, .status = job->manifest_failure});

    ck_status(varve_compact(f.db, /* wait */ true), job->result);
    fixture_deinit(&f);
}

/* Discards and manual compactions share one queue. Without threads, a call that would wait for ever
 * fails instead. */
TEST(discard_does_not_wait_behind_a_compaction_whose_flush_fails)
{
    struct fixture f;
    fixture_prepare(&f);
    fixture_add_faults(&f);
    fixture_open(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_OFF);
    fault_env_set_rule(f.fault,
                       &(struct fault_rule){FAULT_WRITE, "*.sst*", .nth_call = 1,
                                            .is_permanent = true, .status = VARVE_NO_SPACE});
    ck_ok(varve_compact(f.db, /* wait */ false));

    ck_ok(varve_discard_damaged(f.db, /* accept_data_loss */ true, NULL, NULL));

    rig_expect_value(f.db, "a", "1");
    fixture_deinit(&f);
}

static void put_a_mib_and_run_jobs(struct fixture *f)
{
    for (unsigned i = 0; i < MIB(1) / VALUE_BYTES; i++) {
        ck_ok(put_numbered_key(f, i % CALLER_KEYS, VARVE_SYNC_ON, &f->model));
        rig_run_jobs(f->db);
    }
}

/* On a small disk, WAL segments end early. A recycled one has its blocks from the start, so the
 * store must not rely on their growth to notice that the disk is larger now. */
TEST(memtables_get_their_full_size_again_after_the_disk_was_enlarged)
{
    struct fixture f;
    fixture_prepare(&f);
    f.options.memtable_bytes = MIB(4);
    f.options.memtable_entries = MIB(4) / VALUE_BYTES;
    f.options.wal_segments_spare = 2;
    crash_env_set_capacity(f.crash, MIB(8)); /* its segments end at a 32nd of that */
    fixture_open(&f);
    put_a_mib_and_run_jobs(&f);
    const uint64_t flushes = rig_stats(f.db).flushes;

    crash_env_set_capacity(f.crash, UNLIMITED_CAPACITY);
    put_a_mib_and_run_jobs(&f);

    ck_assert_uint_le(rig_stats(f.db).flushes, flushes + 1); /* that of the active memtable */
    fixture_deinit(&f);
}
