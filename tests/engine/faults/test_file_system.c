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
#include "fixture.h"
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

/* Makes a value that begins with the number of its operation. Returns its size. */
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
static void mark_states_durable(struct fault_run *run)
{
    memcpy(run->cut, run->keys, sizeof run->cut);
}

/* The value of the key must match one of its first `may` possible states. */
static void expect_key_in(struct fault_run *run, struct varve_db *db, uint32_t number,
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

/* Checks that the key is as its last acknowledged write left it. Until the store is reopened,
 * writes with an unknown outcome must not show. */
static void expect_acknowledged_key(struct fault_run *run, uint32_t number)
{
    expect_key_in(run, run->db, number, &run->keys[number], /* may */ 1);
}

/* For a store that has just been reopened: writes with an unknown outcome may show too. */
static void expect_possible_keys(struct fault_run *run)
{
    for (uint32_t i = 0; i < KEYS; i++)
        expect_key_in(run, run->db, i, &run->keys[i], run->keys[i].count);
}

/* Checks that a scan returns the expected number of keys. It may fail only after a fault. */
static void expect_scan_finds_all_keys(struct fault_run *run, struct varve_db *db)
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

/* Checks the status of a write, and updates the possible states of its keys. Those from the index
 * `deleted_from` on were deleted, and the others put. */
static void record_write(struct fault_run *run, enum varve_status status, const uint32_t *keys,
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
    record_write(run, status, keys, count, operation, deleted_from);
    if (status == VARVE_OK) {
        RUN_ASSERT(run, revision > run->last_revision, "revisions do not increase");
        run->last_revision = revision;
        if (sync == VARVE_SYNC_ON)
            mark_states_durable(run);
    }
    varve_batch_free(batch);
}

/* Returns false if the store does not open, which only an injected fault may cause. */
static bool try_open(struct fault_run *run, struct env *env)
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
static void resolve_unknown_outcomes(struct fault_run *run)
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
    mark_states_durable(run); /* an open writes the whole WAL to tables */
}

/* Removes the fault, reopens the store and checks that it kept all its promises. */
static bool reopen_without_fault_and_check(struct fault_run *run)
{
    fault_env_set_rule(run->fault, NULL);
    RUN_ASSERT(run, fault_env_open_handles(run->fault) == 0, "handles were not closed");
    if (!try_open(run, fault_env_env(run->fault)))
        return false;
    expect_possible_keys(run);
    resolve_unknown_outcomes(run);
    expect_scan_finds_all_keys(run, run->db);
    struct varve_stats stats = rig_stats(run->db);
    RUN_ASSERT(run, stats.revision >= run->last_revision, "revisions go back");
    return true;
}

/* Random operations, which are the same in each run. Ends early if a reopening fails. */
static void run_script(struct fault_run *run)
{
    for (uint32_t i = 1; i <= OPERATIONS; i++) {
        uint64_t roll = prng_below(&run->prng, 100);
        if (roll < 72)
            do_write(run, i);
        else if (roll < 84)
            expect_acknowledged_key(run, (uint32_t)prng_below(&run->prng, KEYS));
        else if (roll < 88)
            (void)db_step(run->db);
        else if (roll < 91)
            db_idle(run->db);
        else if (roll < 92)
            (void)!varve_flush(run->db, /* wait */ false);
        else if (roll < 93) {
            if (varve_flush(run->db, /* wait */ true) == VARVE_OK)
                mark_states_durable(run);
            rig_mark_garbage(run->db, i);
        } else if (roll < 97)
            expect_scan_finds_all_keys(run, run->db);
        else if (roll < 98)
            (void)!varve_compact(run->db, /* wait */ true);
        else if (i > OPERATIONS / 3 && i % 3 == 0) {
            (void)varve_close(run->db);
            run->db = NULL;
            RUN_ASSERT(run, fault_env_open_handles(run->fault) == 0,
                       "the close leaves handles open");
            if (!try_open(run, fault_env_env(run->fault)))
                return;
            expect_possible_keys(run);
            resolve_unknown_outcomes(run);
            rig_enable_change_feed(run->db);
        }
    }
}

/*
 * Removes the fault and checks that reads still work. Persistent I/O errors of syncs must have made
 * the store read-only, and a read-only store must not sync again.
 */
static void remove_fault_and_check_reads(struct fault_run *run)
{
    if (run->db == NULL)
        return;
    struct varve_stats stats = rig_stats(run->db);
    if (run->rule.operations == FAULT_SYNC && run->rule.status == VARVE_IO &&
        run->rule.is_permanent && fault_env_selected_calls(run->fault) > 0)
        RUN_ASSERT(run, stats.state == VARVE_STATE_READ_ONLY, "a failed sync is not reported");
    fault_env_set_rule(run->fault, NULL);
    for (uint32_t i = 0; i < KEYS; i++)
        expect_acknowledged_key(run, i);
    expect_scan_finds_all_keys(run, run->db);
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
static void expect_power_cut_keeps_durable_writes(struct fault_run *run)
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
            expect_key_in(run, db, i, &run->cut[i], run->cut[i].count);
        db_abandon(db);
        crash_env_free(image);
    }
}

/* Checks that a store that ran out of space accepts writes again once the fault is removed. */
static void expect_writes_work_again(struct fault_run *run)
{
    struct varve_stats stats = rig_stats(run->db);
    if (stats.state == VARVE_STATE_READ_ONLY)
        return;
    const bool was_stalled =
        stall_cause_now(&run->db->stall, /* must_rotate */ false) != VARVE_STALL_BY_NOTHING;
    clock_us += 10 * SECOND_US; /* so that failed jobs are due for a retry */
    rig_run_idle_work(run->db);

    /* If a failed compaction had stalled writes, its retry has only now ended the rejections. */
    if (was_stalled)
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
    status = varve_flush(run->db, /* wait */ true);
    RUN_ASSERT(run, status == VARVE_OK, "after the fault a flush returns %s",
               varve_status_name(status));
}

/*
 * Runs the script with this fault rule and checks the store. Returns how many calls matched the
 * rule, including those that failed.
 */
static uint64_t run_script_and_check(const struct fault_rule *rule, const char *kind)
{
    struct fault_run run = {.rule = *rule,
                            .prng = prng_make(number_from_environment("VARVE_SEED", 5))};
    snprintf(run.name, sizeof run.name, "%s %s at %" PRIu64 "%s%s", kind,
             varve_status_name(rule->status), rule->nth_call,
             rule->is_permanent ? " permanently" : "", rule->short_write ? " (half written)" : "");
    run.crash = crash_env_new(/* seed */ 3);
    run.fault = fault_env_new(crash_env_env(run.crash));
    fake_clock_install(fault_env_env(run.fault), /* step_us */ 1);
    for (uint32_t i = 0; i < KEYS; i++)
        state_set(&run.keys[i], 0);
    mark_states_durable(&run);
    fault_env_set_rule(run.fault, rule);
    if (try_open(&run, fault_env_env(run.fault)))
        run_script(&run);
    uint64_t matched = fault_env_matched_calls(run.fault);
    expect_power_cut_keeps_durable_writes(&run);
    if (run.db != NULL) {
        remove_fault_and_check_reads(&run);
        expect_writes_work_again(&run);
        if (rule->nth_call % 2 == 0) /* half of the runs end with a close, and half with a kill */
            (void)varve_close(run.db);
        else
            db_abandon(run.db);
    }
    if (reopen_without_fault_and_check(&run)) {
        expect_writes_work_again(&run);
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

static const struct call_kind {
    unsigned operation;
    const char *name;
} kinds[] = {
    {FAULT_OPEN, "open"},     {FAULT_READ, "read"},     {FAULT_WRITE, "write"},
    {FAULT_SYNC, "sync"},     {FAULT_SIZE, "size"},     {FAULT_CLOSE, "close"},
    {FAULT_LIST, "list"},     {FAULT_RENAME, "rename"}, {FAULT_SYNC_DIR, "sync_dir"},
    {FAULT_REMOVE, "remove"}, {FAULT_INFO, "info"},     {FAULT_MAKE_DIR, "make_dir"},
    {FAULT_LOCK, "lock"},     {FAULT_RANDOM, "random"},
};

static const struct failure {
    const char *name;
    enum varve_status status;
    bool short_write;
} failures[] = {
    {"an I/O error", VARVE_IO, .short_write = false},
    {"no space", VARVE_NO_SPACE, .short_write = false},
    {"no space after half of a write", VARVE_NO_SPACE, .short_write = true},
    {"no file descriptors", VARVE_NO_FILES, .short_write = false},
};

/* A script of random operations runs many times, and each time another file system call fails. Each
 * run checks that acknowledged writes stay, also after a restart, and durable ones after a power
 * cut. Refused writes must never show, and no read may be wrong. */
TEST_EACH(failed_file_system_call_loses_no_acknowledged_write, failure, failures)
{
    const uint64_t positions_per_kind =
        number_from_environment("VARVE_FAULT_RUNS", budget_choose(1, 8, 100000));
    uint64_t runs = 0;

    for (const struct call_kind *kind = kinds; kind < kinds + COUNT_OF(kinds); kind++) {
        if (failure->short_write && kind->operation != FAULT_WRITE)
            continue;
        struct fault_rule rule = {.operations = kind->operation,
                                  .nth_call = UINT64_MAX, /* the first run only counts the calls */
                                  .status = failure->status,
                                  .short_write = failure->short_write};
        const uint64_t calls = run_script_and_check(&rule, kind->name);
        const uint64_t stride = calls / positions_per_kind + 1;

        for (uint64_t nth = 1 + budget_offset(stride); nth <= calls; nth += stride) {
            rule.nth_call = nth;
            rule.is_permanent = false;
            run_script_and_check(&rule, kind->name);
            rule.is_permanent = true;
            run_script_and_check(&rule, kind->name);
            runs += 2;
        }
    }

    printf("%s: %" PRIu64 " runs\n", failure->name, runs);
}

/* A WAL segment is extended with zeros before a frame is written. If that fails, no byte of the
 * frame is on disk, so the put is refused instead of having an unknown outcome. */
TEST(put_is_refused_as_read_only_if_preallocating_the_wal_fails)
{
    static const uint8_t value[40000]; /* more than a new segment holds: WAL_BYTES_MIN */
    const struct fault_rule first_write_fails = {
        .operations = FAULT_WRITE, .nth_call = 1, .status = VARVE_IO};
    struct fixture f;
    fixture_prepare_with_seed(&f, 3);
    fixture_add_faults(&f);
    fixture_open(&f);

    fault_env_set_rule(f.fault, &first_write_fails);
    const enum varve_status status = varve_put(
        f.db, varve_slice_str("k"), varve_slice_of(value, sizeof value), VARVE_SYNC_ON, NULL);

    ck_status(status, VARVE_READ_ONLY);
    fixture_deinit(&f);
}
