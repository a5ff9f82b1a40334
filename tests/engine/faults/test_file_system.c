/*
 * Fails every file system call of a script, once or from then on, in every possible way.
 *
 * A script of 400 operations runs on the crash environment through the fault environment. For each
 * kind of call and each k, the k-th call fails. The store must not hang, crash or leak, and must
 * keep these promises:
 * - An acknowledged write is visible, also after the fault has ended and the store was reopened. If
 *   it was durable, it also survives a power cut.
 * - A refused write is never visible. Only a write with an unknown outcome may be visible or not.
 * - Reads are never wrong, and continue when writes fail.
 */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "budget.h"
#include "crash_env.h"
#include "fake_clock.h"
#include "fault_env.h"
#include "must.h"
#include "store_rig.h"
#include "suite.h"

#define OPERATIONS 400u
#define KEYS 60u
#define VALUE_BYTES_MAX 2500u
/* Maximum number of possible states of a key. Each unknown outcome and each write that is not
 * durable adds one. */
#define CANDIDATES_MAX 128

/*
 * The possible states of a key. A state is the number of the operation that wrote the key, from
 * which the value is derived, or 0 if the key is absent.
 */
struct key_history {
    uint32_t may[CANDIDATES_MAX];
    size_t count;
};

struct fault_run {
    struct fault_rule rule;
    struct crash_env *crash;
    struct fault_env *fault;
    struct varve_db *db;
    struct prng prng;
    struct key_history keys[KEYS]; /* possible states now */
    struct key_history cut[KEYS];  /* states a power cut may leave: last durable or later */
    uint64_t unknown, refused, acknowledged, last_revision;
    char name[128];
};

#define RUN_ASSERT(run, condition, ...)                                                            \
    do {                                                                                           \
        if (!(condition)) {                                                                        \
            fprintf(stderr, "%s: ", (run)->name);                                                  \
            ck_abort_msg(__VA_ARGS__);                                                             \
        }                                                                                          \
    } while (0)

static void key_make(char key[32], uint32_t number)
{
    snprintf(key, 32, "key-%03u", number);
}

static size_t value_make(uint8_t value[VALUE_BYTES_MAX], uint32_t operation)
{
    struct prng prng = prng_make(operation);
    size_t size = 8 + prng_below(&prng, VALUE_BYTES_MAX - 8);
    memset(value, (int)(operation % 251), size);
    memcpy(value, &operation, sizeof operation);
    return size;
}

static void state_set(struct key_history *state, uint32_t operation)
{
    state->may[0] = operation;
    state->count = 1;
}

static void state_add(struct fault_run *run, struct key_history *state, uint32_t operation)
{
    RUN_ASSERT(run, state->count < CANDIDATES_MAX, "too many unknown outcomes");
    state->may[state->count++] = operation;
}

static void options_make(struct varve_options *options)
{
    rig_options(options);
    options->memtable_entries = 1000;
    options->wal_segments_spare = 1;
    options->level0_trigger = 2;
    options->level0_stop = 5;
    options->max_open_tables = 16;
}

/* True if the status guarantees that nothing was written. */
static bool is_refusal(enum varve_status status)
{
    return status == VARVE_NO_SPACE || status == VARVE_READ_ONLY || status == VARVE_BUSY ||
           status == VARVE_NO_FILES;
}

/* Records that the current state of every key is durable. */
static void states_durable(struct fault_run *run)
{
    memcpy(run->cut, run->keys, sizeof run->cut);
}

/* The value of the key must match one of its first `may` possible states. */
static void key_expect(struct fault_run *run, struct varve_db *db, uint32_t number,
                       const struct key_history *state, size_t may)
{
    uint8_t expected[VALUE_BYTES_MAX];
    char key[32];
    struct varve_value value = {0};
    uint32_t operation = 0;

    key_make(key, number);
    enum varve_status status = varve_get(db, varve_slice_str(key), NULL, &value);
    if (status != VARVE_OK && status != VARVE_NOT_FOUND) {
        RUN_ASSERT(run, fault_env_selected_calls(run->fault) > 0 && status < 0,
                   "get of %s returns %s without a fault", key, varve_status_name(status));
        return;
    }
    if (status == VARVE_OK) {
        RUN_ASSERT(run, value.data.size >= sizeof operation, "%s: the value is too short", key);
        memcpy(&operation, value.data.data, sizeof operation);
        size_t size = value_make(expected, operation);
        RUN_ASSERT(run, varve_slice_compare(value.data, varve_slice_of(expected, size)) == 0,
                   "%s: the value is wrong", key);
        varve_value_release(&value);
    }
    bool known = false;
    for (size_t i = 0; i < may; i++)
        known = known || state->may[i] == operation;
    RUN_ASSERT(run, known, "%s: has the value of operation %u instead of %u (%zu candidates)", key,
               operation, state->may[0], may);
}

/*
 * Checks a key against its possible states. `visible` means that the store has not been reopened
 * since the writes, so writes with an unknown outcome must not show.
 */
static void key_check(struct fault_run *run, struct varve_db *db, uint32_t number, bool visible)
{
    const struct key_history *state = &run->keys[number];
    key_expect(run, db, number, state, visible ? 1 : state->count);
}

static void keys_check(struct fault_run *run, struct varve_db *db, bool visible)
{
    for (uint32_t i = 0; i < KEYS; i++)
        key_check(run, db, i, visible);
}

/* Checks that a scan returns the expected number of keys. It may fail only after a fault. */
static void scan_check(struct fault_run *run, struct varve_db *db)
{
    struct model found = {0};
    enum varve_status status = rig_try_read(db, NULL, &found);
    size_t count = 0;
    if (status != VARVE_OK) {
        RUN_ASSERT(run, fault_env_selected_calls(run->fault) > 0,
                   "a scan returns %s without a fault", varve_status_name(status));
    } else {
        for (uint32_t i = 0; i < KEYS; i++)
            count += run->keys[i].may[0] != 0;
        RUN_ASSERT(run, found.count == count, "a scan returns %zu of %zu keys", found.count, count);
    }
    model_deinit(&found);
}

static void write_account(struct fault_run *run, enum varve_status status, const uint32_t *keys,
                          size_t count, uint32_t operation, uint32_t deleted_from)
{
    for (size_t i = 0; i < count; i++) {
        struct key_history *state = &run->keys[keys[i]];
        uint32_t holds = i >= deleted_from ? 0 : operation;
        if (status == VARVE_OK)
            state_set(state, holds);
        else if (status == VARVE_OUTCOME_UNKNOWN)
            state_add(run, state, holds);
        if (status == VARVE_OK || status == VARVE_OUTCOME_UNKNOWN)
            state_add(run, &run->cut[keys[i]], holds);
    }
    RUN_ASSERT(run, status == VARVE_OK || status == VARVE_OUTCOME_UNKNOWN || is_refusal(status),
               "operation %u: a write returns %s", operation, varve_status_name(status));
    RUN_ASSERT(run, status == VARVE_OK || fault_env_selected_calls(run->fault) > 0,
               "operation %u: a write returns %s without a fault", operation,
               varve_status_name(status));
    run->acknowledged += status == VARVE_OK;
    run->unknown += status == VARVE_OUTCOME_UNKNOWN;
    run->refused += is_refusal(status);
}

static void do_write(struct fault_run *run, uint32_t operation)
{
    uint8_t value[VALUE_BYTES_MAX];
    char key[32];
    uint32_t keys[3];
    struct varve_batch *batch = NULL;
    uint64_t revision = 0;
    size_t count = prng_chance(&run->prng, 20) ? 3 : 1;
    uint32_t deleted_from = prng_chance(&run->prng, 15) ? (uint32_t)count - 1 : (uint32_t)count;
    uint32_t base = (uint32_t)prng_below(&run->prng, KEYS);
    enum varve_sync sync = prng_chance(&run->prng, 50) ? VARVE_SYNC_ON : VARVE_SYNC_OFF;

    ck_assert_int_eq(varve_batch_new(&batch), VARVE_OK);
    size_t size = value_make(value, operation);
    for (uint32_t i = 0; i < count; i++) {
        keys[i] = (base + i * 7) % KEYS;
        key_make(key, keys[i]);
        ck_assert_int_eq(i >= deleted_from ? varve_batch_delete(batch, varve_slice_str(key))
                                           : varve_batch_put(batch, varve_slice_str(key),
                                                             varve_slice_of(value, size)),
                         VARVE_OK);
    }
    enum varve_status status = varve_write(run->db, batch, sync, &revision);
    write_account(run, status, keys, count, operation, deleted_from);
    if (status == VARVE_OK) {
        RUN_ASSERT(run, revision > run->last_revision, "revisions do not increase");
        run->last_revision = revision;
        if (sync == VARVE_SYNC_ON)
            states_durable(run);
    }
    varve_batch_free(batch);
}

static bool store_open(struct fault_run *run, struct env *env)
{
    struct varve_options options;
    options_make(&options);
    run->db = NULL;
    struct varve_error error = {0};
    enum varve_status status = rig_try_open(env, &options, &run->db, &error);
    RUN_ASSERT(run, status == VARVE_OK || fault_env_selected_calls(run->fault) > 0,
               "the open returns %s: %s (%s at %" PRIu64 ")", varve_status_name(status), error.text,
               error.path, error.offset);
    return status == VARVE_OK;
}

/*
 * Reopening resolves all unknown outcomes. Records the state found for each key as its only
 * possible state.
 */
static void states_settle(struct fault_run *run)
{
    for (uint32_t i = 0; i < KEYS; i++) {
        char key[32];
        struct varve_value value = {0};
        uint32_t operation = 0;
        key_make(key, i);
        enum varve_status status = varve_get(run->db, varve_slice_str(key), NULL, &value);
        if (status == VARVE_OK) {
            memcpy(&operation, value.data.data, sizeof operation);
            varve_value_release(&value);
        }
        if (status == VARVE_OK || status == VARVE_NOT_FOUND)
            state_set(&run->keys[i], operation);
    }
    states_durable(run); /* an open writes the whole log to tables */
}

/* Removes the fault, reopens the store and checks that it kept all its promises. */
static bool store_reopen_whole(struct fault_run *run)
{
    fault_env_set_rule(run->fault, NULL);
    RUN_ASSERT(run, fault_env_open_handles(run->fault) == 0, "handles were not closed");
    if (!store_open(run, fault_env_env(run->fault)))
        return false;
    keys_check(run, run->db, false);
    states_settle(run);
    scan_check(run, run->db);
    struct varve_stats stats = rig_stats(run->db);
    RUN_ASSERT(run, stats.revision >= run->last_revision, "revisions go back");
    return true;
}

static void script(struct fault_run *run)
{
    for (uint32_t i = 1; i <= OPERATIONS; i++) {
        uint64_t roll = prng_below(&run->prng, 100);
        if (roll < 72)
            do_write(run, i);
        else if (roll < 84)
            key_check(run, run->db, (uint32_t)prng_below(&run->prng, KEYS), true);
        else if (roll < 88)
            (void)db_step(run->db);
        else if (roll < 91)
            db_idle(run->db);
        else if (roll < 92)
            (void)!varve_flush(run->db, false);
        else if (roll < 93) {
            if (varve_flush(run->db, true) == VARVE_OK)
                states_durable(run);
            rig_mark_garbage(run->db, i);
        } else if (roll < 97)
            scan_check(run, run->db);
        else if (roll < 98)
            (void)!varve_compact(run->db, true);
        else if (i > OPERATIONS / 3 && i % 3 == 0) {
            (void)varve_close(run->db);
            run->db = NULL;
            RUN_ASSERT(run, fault_env_open_handles(run->fault) == 0,
                       "the close leaves handles open");
            if (!store_open(run, fault_env_env(run->fault)))
                return;
            keys_check(run, run->db, false);
            states_settle(run);
            rig_enable_change_feed(run->db);
        }
    }
}

/*
 * Removes the fault and checks that reads still work. Persistent I/O errors of syncs must have made
 * the store read-only, and a read-only store must not sync again.
 */
static void end_check(struct fault_run *run)
{
    if (run->db == NULL)
        return;
    struct varve_stats stats = rig_stats(run->db);
    if (run->rule.operations == FAULT_SYNC && run->rule.status == VARVE_IO &&
        run->rule.is_permanent && fault_env_selected_calls(run->fault) > 0)
        RUN_ASSERT(run, stats.state == VARVE_STATE_READ_ONLY, "a failed sync is not reported");
    fault_env_set_rule(run->fault, NULL);
    keys_check(run, run->db, true);
    scan_check(run, run->db);
    if (stats.state == VARVE_STATE_READ_ONLY) {
        uint64_t syncs = fault_env_calls(run->fault, FAULT_SYNC);
        ck_assert_int_eq(
            varve_put(run->db, varve_slice_str("x"), varve_slice_str("y"), VARVE_SYNC_ON, NULL),
            VARVE_READ_ONLY);
        RUN_ASSERT(run, fault_env_calls(run->fault, FAULT_SYNC) == syncs,
                   "a read-only store repeats a sync");
    }
}

/* After a power cut at this point everything durable must be there. */
static void power_cut_check(struct fault_run *run)
{
    static const enum crash_loss modes[] = {CRASH_LOSE_UNSYNCED, CRASH_LOSE_SOME_UNSYNCED};
    for (size_t m = 0; m < sizeof modes / sizeof modes[0]; m++) {
        struct crash_env *image =
            crash_env_copy_after_power_cut(run->crash, run->rule.nth_call, modes[m]);
        struct varve_options options;
        struct varve_error error = {0};
        struct varve_db *db = NULL;
        options_make(&options);
        enum varve_status status = rig_try_open(crash_env_env(image), &options, &db, &error);
        RUN_ASSERT(run, status == VARVE_OK, "after a power cut the open returns %s: %s (%s)",
                   varve_status_name(status), error.text, error.path);
        for (uint32_t i = 0; i < KEYS; i++)
            key_expect(run, db, i, &run->cut[i], run->cut[i].count);
        db_abandon(db);
        crash_env_free(image);
    }
}

/* Checks that a store that ran out of space accepts writes again once the fault is removed. */
static void recovers_check(struct fault_run *run)
{
    struct varve_stats stats = rig_stats(run->db);
    if (stats.state == VARVE_STATE_READ_ONLY)
        return;
    clock_us += 10000000;
    rig_run_idle_work(run->db);
    stats = rig_stats(run->db);
    RUN_ASSERT(run, stats.state == VARVE_STATE_OK, "the state of the idle store remains %d (%s)",
               (int)stats.state, stats.state_reason);
    uint64_t revision = 0;
    enum varve_status status = varve_put(run->db, varve_slice_str("key-000"),
                                         varve_slice_str("yyyy"), VARVE_SYNC_ON, &revision);
    RUN_ASSERT(run, status == VARVE_OK, "after the fault a write returns %s (state %d, %s)",
               varve_status_name(status), (int)stats.state, stats.state_reason);
    status = varve_delete(run->db, varve_slice_str("key-000"), VARVE_SYNC_ON, &revision);
    RUN_ASSERT(run, status == VARVE_OK, "after the fault a delete returns %s",
               varve_status_name(status));
    state_set(&run->keys[0], 0);
    run->last_revision = revision;
    status = varve_flush(run->db, true);
    RUN_ASSERT(run, status == VARVE_OK, "after the fault a flush returns %s",
               varve_status_name(status));
}

/*
 * Runs the script with this fault rule and checks the store. Returns how many calls matched the
 * rule, including those that failed.
 */
static uint64_t run_once(const struct fault_rule *rule, const char *kind)
{
    struct fault_run run = {.rule = *rule,
                            .prng = prng_make(number_from_environment("VARVE_SEED", 5))};
    snprintf(run.name, sizeof run.name, "%s %s at %" PRIu64 "%s%s", kind,
             varve_status_name(rule->status), rule->nth_call,
             rule->is_permanent ? " permanently" : "", rule->short_write ? " (half written)" : "");
    run.crash = crash_env_new(3);
    run.fault = fault_env_new(crash_env_env(run.crash));
    fake_clock_install(fault_env_env(run.fault), 1);
    for (uint32_t i = 0; i < KEYS; i++)
        state_set(&run.keys[i], 0);
    states_durable(&run);
    fault_env_set_rule(run.fault, rule);
    if (store_open(&run, fault_env_env(run.fault)))
        script(&run);
    uint64_t matched = fault_env_matched_calls(run.fault);
    power_cut_check(&run);
    if (run.db != NULL) {
        end_check(&run);
        recovers_check(&run);
        if (rule->nth_call % 2 == 0)
            (void)varve_close(run.db);
        else
            db_abandon(run.db);
    }
    if (store_reopen_whole(&run)) {
        recovers_check(&run);
        ck_assert_int_eq(varve_close(run.db), VARVE_OK);
    } else {
        RUN_ASSERT(&run, false, "the store does not open after the fault");
    }
    RUN_ASSERT(&run, fault_env_open_handles(run.fault) == 0, "handles were not closed");
    RUN_ASSERT(&run, crash_env_open_handles(run.crash) == 0, "handles were not closed");
    fault_env_free(run.fault);
    crash_env_free(run.crash);
    return matched;
}

static const struct {
    unsigned operation;
    const char *name;
} kinds[] = {
    {FAULT_OPEN, "open"},     {FAULT_READ, "read"},     {FAULT_WRITE, "write"},
    {FAULT_SYNC, "sync"},     {FAULT_SIZE, "size"},     {FAULT_CLOSE, "close"},
    {FAULT_LIST, "list"},     {FAULT_RENAME, "rename"}, {FAULT_SYNC_DIR, "sync_dir"},
    {FAULT_REMOVE, "remove"}, {FAULT_INFO, "info"},     {FAULT_MAKE_DIR, "make_dir"},
    {FAULT_LOCK, "lock"},     {FAULT_RANDOM, "random"},
};

static const struct {
    enum varve_status status;
    bool short_write;
} ways[] = {
    {VARVE_IO, false}, {VARVE_NO_SPACE, false}, {VARVE_NO_SPACE, true}, {VARVE_NO_FILES, false}};

static void runs_of_way(enum varve_status status, bool short_write)
{
    /* Each k gets two runs: in the first only the k-th call fails, in the second all calls from
     * there on. */
    uint64_t runs_per_kind =
        number_from_environment("VARVE_FAULT_RUNS", budget_choose(1, 8, 100000));
    uint64_t runs = 0;
    for (size_t i = 0; i < sizeof kinds / sizeof kinds[0]; i++) {
        struct fault_rule rule = {.operations = kinds[i].operation,
                                  .nth_call = UINT64_MAX,
                                  .status = status,
                                  .short_write = short_write};
        if (short_write && kinds[i].operation != FAULT_WRITE)
            continue;
        uint64_t calls = run_once(&rule, kinds[i].name);
        uint64_t stride = calls / runs_per_kind + 1;
        for (uint64_t k = 1 + budget_offset(stride); k <= calls; k += stride) {
            rule.nth_call = k;
            rule.is_permanent = false;
            run_once(&rule, kinds[i].name);
            rule.is_permanent = true;
            run_once(&rule, kinds[i].name);
            runs += 2;
        }
    }
    printf("%s%s: %" PRIu64 " runs\n", varve_status_name(status),
           short_write ? ", half written" : "", runs);
}

TEST_LOOP(every_file_system_call_fails_once, 0, COUNT_OF(ways))
{
    runs_of_way(ways[_i].status, ways[_i].short_write);
}

/* WAL preallocation needs its own test: it makes so few calls that the runs above rarely hit
 * one. */
TEST(failed_preallocation_refuses_the_write)
{
    static const uint8_t value[40000];
    const struct fault_rule rule = {.operations = FAULT_WRITE, .nth_call = 1, .status = VARVE_IO};
    struct varve_options options;
    struct crash_env *crash = crash_env_new(3);
    struct fault_env *fault = fault_env_new(crash_env_env(crash));
    rig_options(&options);
    struct varve_db *db = rig_open(fault_env_env(fault), &options);
    fault_env_set_rule(fault, &rule);
    ck_assert_int_eq(varve_put(db, varve_slice_str("k"), varve_slice_of(value, sizeof value),
                               VARVE_SYNC_ON, NULL),
                     VARVE_READ_ONLY);
    db_abandon(db);
    fault_env_free(fault);
    crash_env_free(crash);
}
