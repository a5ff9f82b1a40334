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
#include "suite.h"

#define SMALL_DISK_BYTES ((uint64_t)384 << 10)

#define CALLERS 3u
#define CALLER_KEYS 250u
#define TURN_REFUSALS 10u
#define TURN_WRITES 200u

static atomic_bool stop;
static atomic_uint refused, written;

struct caller {
    struct varve_db *db;
    unsigned number;
    uint32_t holds[CALLER_KEYS]; /* the operation that wrote the key; 0: absent */
    bool unsure[CALLER_KEYS];    /* a later operation has an unknown outcome */
};

static void caller_key(char key[32], const struct caller *caller, unsigned at)
{
    snprintf(key, 32, "%u-%06u", caller->number, at);
}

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
            caller->unsure[at] = status != VARVE_OK;
        atomic_fetch_add(status == VARVE_OK ? &written : &refused, 1);
    }
    return NULL;
}

static void caller_check(struct varve_db *db, const struct caller *caller)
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
        ck_assert_msg(right || caller->unsure[at], "%s has a wrong value", key);
        varve_value_release(&found);
    }
}

/* Waits until `count` has grown by `more`. If the store hangs, the test times out. */
static void count_wait(atomic_uint *count, unsigned more)
{
    unsigned until = atomic_load(count) + more;
    while (atomic_load(count) < until)
        sleep_us(1000);
}

TEST_LOOP(concurrent_callers_on_a_full_disk, 0, 2)
{
    struct crash_env *crash = crash_env_new(1);
    struct varve_options options;
    struct caller callers[CALLERS] = {0};
    pthread_t threads[CALLERS];
    struct varve_db *db = NULL;
    struct varve_stats stats = {0};
    atomic_store(&stop, false);
    crash_env_set_capacity(crash, SMALL_DISK_BYTES);
    rig_options(&options);
    options.compaction = _i == 0 ? VARVE_COMPACTION_TIERED : VARVE_COMPACTION_LEVELED;
    ck_assert_int_eq(db_open(RIG_STORE, &options, crash_env_env(crash), false, &db, NULL),
                     VARVE_OK);
    for (unsigned i = 0; i < CALLERS; i++) {
        callers[i] = (struct caller){.db = db, .number = i};
        must(pthread_create(&threads[i], NULL, caller_run, &callers[i]) == 0);
    }
    for (unsigned turn = 0; turn < budget_choose(3, 5, 200); turn++) {
        crash_env_set_capacity(crash, SMALL_DISK_BYTES);
        count_wait(&refused, TURN_REFUSALS);
        crash_env_set_capacity(crash, 0);
        count_wait(&written, TURN_WRITES);
    }
    atomic_store(&stop, true);
    for (unsigned i = 0; i < CALLERS; i++) {
        must(pthread_join(threads[i], NULL) == 0);
        caller_check(db, &callers[i]);
    }
    do { /* the store must recover without further writes, or the test times out */
        sleep_us(1000);
        varve_stats_read(db, &stats);
    } while (stats.state != VARVE_STATE_OK);
    printf("%u writes, %u refused; %" PRIu64 " flushes, %" PRIu64 " compactions\n",
           atomic_load(&written), atomic_load(&refused), stats.flushes, stats.compactions);
    ck_assert_int_eq(varve_close(db), VARVE_OK);
    db = rig_open(crash_env_env(crash), &options);
    for (unsigned i = 0; i < CALLERS; i++)
        caller_check(db, &callers[i]);
    db_abandon(db);
    crash_env_free(crash);
}
