/*
 * A stalled write always ends.
 *
 * The test runs every sequence of a few steps on a store whose level 0 is nearly full. The steps
 * are writes that fill a memtable, non-blocking flushes and manual compactions, single background
 * jobs, the passing of time, and a disk that is full for one file. The store has no threads: a
 * stalled writer runs the queued jobs itself, and its write fails if there are none. With threads
 * that writer would wait forever. A write may only fail after the disk was full, and writes must
 * continue once space is free again.
 *
 * A failure prints its sequence. Set VARVE_ORDER to repeat only that sequence: "tiered 4 wcw". The
 * number is level0_stop, and the letters are those of `step_names`.
 */
#include <inttypes.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "budget.h"
#include "crash_env.h"
#include "fake_clock.h"
#include "fault_env.h"
#include "must.h"
#include "os/clock.h"
#include "store_rig.h"
#include "suite.h"

#define STEPS_MAX 8u
/* The number of writes after each sequence. Each fills a memtable, so together they produce far
 * more runs than level 0 can hold. */
#define WRITES_AFTER 8u
#define JOBS_MAX 200u /* far more than the possible number of jobs */
#define TRIGGER 2u
#define PAUSE_US 60000000u
#define WAIT_S_MAX 60 /* reached only if the test hangs */

enum step {
    STEP_WRITE,
    STEP_FLUSH,
    STEP_COMPACT_ALL,
    STEP_COMPACT_PART,
    STEP_COMPACT_EMPTY_RANGE,
    STEP_JOB,
    STEP_TIME,
    STEP_DISK_FULL
};
/* One letter for each step, in the same order. */
static const char step_names[] = "wfcpnjt!";
#define STEPS (sizeof step_names - 1)

struct style {
    const char *name;
    enum varve_compaction compaction;
    size_t level0_stop;
};
static const struct style styles[] = {
    {"tiered 3", VARVE_COMPACTION_TIERED, .level0_stop = 3},
    {"tiered 4", VARVE_COMPACTION_TIERED, .level0_stop = 4},
    {"leveled 3", VARVE_COMPACTION_LEVELED, .level0_stop = 3},
    {"leveled 4", VARVE_COMPACTION_LEVELED, .level0_stop = 4},
};

struct world {
    const struct style *style;
    const char *order;
    struct fault_env *fault;
    struct varve_db *db;
    unsigned writes;
    bool was_full;
};

#define EXPECT(world, condition, ...)                                                              \
    do {                                                                                           \
        if (!(condition)) {                                                                        \
            fprintf(stderr, "VARVE_ORDER=\"%s %s\": ", (world)->style->name, (world)->order);      \
            ck_abort_msg(__VA_ARGS__);                                                             \
        }                                                                                          \
    } while (0)

enum outcome { MUST_SUCCEED, MAY_BE_REFUSED };

/* Writes the same two keys each time, so that all runs of level 0 overlap. */
static void world_write(struct world *world, enum outcome outcome)
{
    struct varve_batch *batch = NULL;
    char value[32];
    size_t size = (size_t)snprintf(value, sizeof value, "write %u", ++world->writes);
    must_ok(varve_batch_new(&batch));
    must_ok(varve_batch_put(batch, varve_slice_str("a"), varve_slice_of(value, size)));
    must_ok(varve_batch_put(batch, varve_slice_str("m"), varve_slice_of(value, size)));
    enum varve_status status = varve_write(world->db, batch, VARVE_SYNC_OFF, NULL);
    EXPECT(world, status == VARVE_OK || outcome == MAY_BE_REFUSED, "write %u returns %s",
           world->writes, varve_status_name(status));
    EXPECT(world, status == VARVE_OK || status == VARVE_NO_SPACE || status == VARVE_BUSY,
           "write %u returns %s", world->writes, varve_status_name(status));
    varve_batch_free(batch);
}

static void step_do(struct world *world, enum step step)
{
    static const struct fault_rule full = {
        .operations = FAULT_WRITE, .pattern = "*.sst", .nth_call = 1, .status = VARVE_NO_SPACE};
    struct varve_db *db = world->db;
    struct varve_slice none = varve_slice_of(NULL, 0);
    enum varve_status status = VARVE_OK;
    switch (step) {
    case STEP_WRITE:
        world_write(world, world->was_full ? MAY_BE_REFUSED : MUST_SUCCEED);
        break;
    case STEP_FLUSH:
        status = varve_flush(db, false);
        break;
    case STEP_COMPACT_ALL:
        status = varve_compact(db, false);
        break;
    case STEP_COMPACT_PART:
        status = varve_compact_range(db, none, varve_slice_str("b"), false);
        break;
    case STEP_COMPACT_EMPTY_RANGE:
        status = varve_compact_range(db, varve_slice_str("x"), none, false);
        break;
    case STEP_JOB:
        (void)db_step(db);
        break;
    case STEP_TIME:
        clock_us += PAUSE_US;
        db_idle(db);
        break;
    case STEP_DISK_FULL:
        fault_env_set_rule(world->fault, &full);
        world->was_full = true;
        break;
    }
    EXPECT(world, status == VARVE_OK || world->was_full, "%c gives %s", step_names[step],
           varve_status_name(status));
}

static void world_open(struct world *world)
{
    struct varve_options options;
    rig_options(&options);
    options.compaction = world->style->compaction;
    options.max_memtables = 2;
    options.level0_trigger = TRIGGER;
    options.level0_stop = world->style->level0_stop;
    options.max_levels = 3;
    world->db = rig_open(fault_env_env(world->fault), &options);
    world->db->core.options.memtable_entries = 1; /* the open would reject such a small value */
    rig_run_jobs(world->db);
    for (size_t run = 0; run + 1 < options.level0_stop; run++) {
        world_write(world, MUST_SUCCEED);
        rig_flush(world->db);
    }
}

/* Runs all background jobs, including manual compactions. */
static void run_all_jobs(struct world *world)
{
    unsigned jobs = 0;
    while (jobs < JOBS_MAX && db_step(world->db))
        jobs++;
    EXPECT(world, jobs < JOBS_MAX, "the jobs do not end");
}

static void run_sequence_and_expect_writes_continue(const struct style *style, const char *order)
{
    struct world world = {.style = style, .order = order};
    struct crash_env *crash = crash_env_new(1);
    world.fault = fault_env_new(crash_env_env(crash));
    fake_clock_install(fault_env_env(world.fault), 1);
    world_open(&world);
    for (const char *step = order; *step != '\0'; step++)
        step_do(&world, (enum step)(strchr(step_names, *step) - step_names));
    if (world.was_full) {
        fault_env_set_rule(world.fault, NULL);
        clock_us += PAUSE_US;
        db_idle(world.db);
        run_all_jobs(&world);
    }
    for (unsigned i = 0; i < WRITES_AFTER; i++)
        world_write(&world, MUST_SUCCEED);
    run_all_jobs(&world);
    EXPECT(&world, world.db->background.mu.manual == NULL, "a manual compaction did not end");
    EXPECT(&world, varve_close(world.db) == VARVE_OK, "the close fails");
    fault_env_free(world.fault);
    crash_env_free(crash);
}

/* Of all sequences with this number of steps, one of every `stride`. */
struct sample {
    size_t steps;
    uint64_t stride;
};

static void expect_writes_continue_after_sequences(const struct style *style, struct sample sample)
{
    uint64_t count = 1, ran = 0;
    for (size_t i = 0; i < sample.steps; i++)
        count *= STEPS;
    for (uint64_t number = budget_offset(sample.stride); number < count; number += sample.stride) {
        char order[STEPS_MAX + 1] = {0};
        uint64_t rest = number;
        for (size_t i = 0; i < sample.steps; i++, rest /= STEPS)
            order[i] = step_names[rest % STEPS];
        run_sequence_and_expect_writes_continue(style, order);
        ran++;
    }
    printf("%s: %" PRIu64 " of %" PRIu64 " sequences of %zu steps\n", style->name, ran, count,
           sample.steps);
}

/* Runs the sequence in VARVE_ORDER if it names this style. False if the variable is not set. */
static bool run_sequence_from_environment(const struct style *style)
{
    const char *text = getenv("VARVE_ORDER");
    if (text == NULL)
        return false;
    const char *last_space = strrchr(text, ' ');
    ck_assert_ptr_nonnull(last_space);
    const char *order = last_space + 1;
    ck_assert_uint_eq(strspn(order, step_names), strlen(order));
    if (varve_slice_compare(varve_slice_of(text, (size_t)(last_space - text)),
                            varve_slice_str(style->name)) == 0)
        run_sequence_and_expect_writes_continue(style, order);
    return true;
}

/* Level 0 is one run short of stopping writes. Then follows a sequence of steps: writes, flushes,
 * manual compactions, single jobs, pauses, or a disk that is full once. Afterwards, further writes
 * must succeed. If one fails, it has found no job to wait for, and would hang in a real store. */
SERIAL_TEST_EACH(stalled_write_has_a_job_to_wait_for_after_any_sequence_of_steps, style, styles)
{
    /* The strides are prime, so that the sampled sequences vary in every position. */
    const struct sample samples[] = {
        {.steps = 1, .stride = 1},
        {.steps = 2, .stride = 1},
        {.steps = 3, .stride = budget_choose(5, 1, 1)},
        {.steps = 4, .stride = budget_choose(37, 7, 1)},
        {.steps = 7, .stride = budget_choose(100003, 10007, 11)},
    };
    if (run_sequence_from_environment(style)) /* VARVE_ORDER repeats a failure */
        return;

    for (size_t i = 0; i < COUNT_OF(samples); i++)
        expect_writes_continue_after_sequences(style, samples[i]);
}

/* Reads of tables block until the test releases them. */
struct hold {
    struct mutex lock;
    struct cond changed;
    bool held, let_go;
};

static void hold_read(void *context)
{
    struct hold *hold = context;
    mutex_lock(&hold->lock);
    hold->held = true;
    cond_broadcast(&hold->changed);
    while (!hold->let_go)
        cond_wait(&hold->changed, &hold->lock);
    mutex_unlock(&hold->lock);
}

static const struct fault_rule hold_rule = {.operations = FAULT_READ,
                                            .pattern = "*.sst",
                                            .nth_call = 1,
                                            .is_permanent = true,
                                            .hook = hold_read};

static void block_table_reads(struct hold *hold, struct fault_env *fault)
{
    struct fault_rule rule = hold_rule;
    *hold = (struct hold){.let_go = false};
    mutex_init(&hold->lock);
    cond_init(&hold->changed);
    rule.context = hold;
    fault_env_set_rule(fault, &rule);
}

static void wait_for_a_blocked_read(struct hold *hold)
{
    mutex_lock(&hold->lock);
    while (!hold->held)
        cond_wait(&hold->changed, &hold->lock);
    mutex_unlock(&hold->lock);
}

static void unblock_table_reads(struct hold *hold)
{
    mutex_lock(&hold->lock);
    hold->let_go = true;
    cond_broadcast(&hold->changed);
    mutex_unlock(&hold->lock);
}

static void hold_deinit(struct hold *hold)
{
    cond_deinit(&hold->changed);
    mutex_deinit(&hold->lock);
}

struct writer {
    pthread_t thread;
    struct varve_db *db;
    enum varve_status status;
};

static void *put_until_refused(void *context)
{
    struct writer *writer = context;
    while (writer->status == VARVE_OK)
        writer->status = varve_put(writer->db, varve_slice_str("key"), varve_slice_str("v"),
                                   VARVE_SYNC_OFF, NULL);
    return NULL;
}

static void wait_until_level0_stops_writes(struct varve_db *db, struct hold *hold)
{
    struct varve_stats stats = {0};
    wait_for_a_blocked_read(hold);
    while (stats.stall != VARVE_STALL_STOPPED || stats.stall_cause != VARVE_STALL_BY_LEVEL0) {
        sleep_us(100);
        varve_stats_read(db, &stats);
    }
}

static struct varve_db *
open_with_threads_and_one_write_per_memtable(struct env *env, const struct varve_options *options)
{
    const bool is_stepped = false;
    struct varve_db *db = NULL;
    must_ok(db_open(RIG_STORE, options, env, is_stepped, &db, NULL));
    db->core.options.memtable_entries = 1; /* the open would reject such a small value */
    return db;
}

/* The stalled writer must not hold a lock that flushes and checkpoints need. A program that wants
 * to close the store ends the wait with varve_interrupt. */
TEST(stalled_writer_blocks_neither_flush_nor_checkpoint_and_can_be_interrupted)
{
    struct hold hold;
    struct varve_options options;
    struct writer writer = {.status = VARVE_OK};
    struct crash_env *crash = crash_env_new(1);
    struct fault_env *fault = fault_env_new(crash_env_env(crash));
    rig_options(&options);
    options.level0_trigger = TRIGGER;
    options.level0_stop = TRIGGER + 1;
    writer.db = open_with_threads_and_one_write_per_memtable(fault_env_env(fault), &options);
    atomic_store(&writer.db->garbage.is_off, true); /* so that only compactions read tables */

    /* The compaction cannot read its inputs, so level 0 fills up. */
    block_table_reads(&hold, fault);
    must(pthread_create(&writer.thread, NULL, put_until_refused, &writer) == 0);
    wait_until_level0_stops_writes(writer.db, &hold);

    rig_flush(writer.db);
    ck_ok(varve_checkpoint(writer.db, "/copy", NULL));
    varve_interrupt(writer.db);
    must(pthread_join(writer.thread, NULL) == 0);
    ck_status(writer.status, VARVE_CANCELLED);

    unblock_table_reads(&hold);
    ck_ok(varve_close(writer.db));
    hold_deinit(&hold);
    fault_env_free(fault);
    crash_env_free(crash);
}

/* A list of writes that together exceed a memtable. Each forms its own commit group. */
#define QUEUED 40u
struct put_list {
    struct varve_write_receiver receiver; /* must be the first member */
    struct varve_write_request requests[QUEUED];
    atomic_size_t succeeded;
};

static void count_successes(struct varve_write_receiver *receiver, struct varve_write_request *list)
{
    struct put_list *rig = (struct put_list *)receiver;
    for (; list != NULL; list = list->next) {
        must(list->status == VARVE_OK);
        atomic_fetch_add(&rig->succeeded, 1);
    }
}

static void prepare_list_of_puts(struct put_list *rig)
{
    static const uint8_t value[3000];
    *rig = (struct put_list){.receiver.deliver = count_successes};
    for (size_t i = 0; i < QUEUED; i++) {
        struct varve_write_request *request = &rig->requests[i];
        request->receiver = &rig->receiver;
        request->next = i + 1 < QUEUED ? &rig->requests[i + 1] : NULL;
        must_ok(varve_batch_new(&request->batch));
        must_ok(varve_batch_put(request->batch, varve_slice_str(i == 0 ? "first" : "key"),
                                varve_slice_of(value, sizeof value)));
    }
}

static void free_list_of_puts(struct put_list *rig)
{
    for (size_t i = 0; i < QUEUED; i++)
        varve_batch_free(rig->requests[i].batch);
}

struct level0_limits {
    size_t trigger, stop;
};

/* Each put of the list is a commit group of its own, and becomes a run of level 0. */
static struct varve_db *open_with_one_run_per_put(struct env *env, struct level0_limits level0)
{
    struct varve_options options;
    rig_options(&options);
    options.group_bytes = 4096;
    options.max_memtables = 2;
    options.level0_trigger = level0.trigger;
    options.level0_stop = level0.stop;
    return open_with_threads_and_one_write_per_memtable(env, &options);
}

/* The QUEUED puts make far more runs than level 0 may have, so they stall again and again. */
TEST(close_commits_all_queued_writes_even_if_they_stall)
{
    const struct level0_limits tight = {.trigger = TRIGGER, .stop = TRIGGER + 1};
    struct put_list puts;
    struct crash_env *crash = crash_env_new(1);
    struct varve_db *db = open_with_one_run_per_put(crash_env_env(crash), tight);
    prepare_list_of_puts(&puts);

    varve_write_async_list(db, puts.requests);
    ck_ok(varve_close(db));

    ck_assert_uint_eq(atomic_load(&puts.succeeded), QUEUED);
    free_list_of_puts(&puts);
    crash_env_free(crash);
}

/* The first of the QUEUED puts writes the key "first", and one in the middle has a condition on it.
 * By its turn, the key has been flushed, so the condition has to read a table. */
TEST(condition_whose_read_blocks_delays_no_other_write)
{
    const struct level0_limits never_reached = {.trigger = 64, .stop = 1024};
    const uint64_t absent = 0;
    const struct varve_check first_exists = {.key = varve_slice_str("first"),
                                             .kind = VARVE_CHECK_IS_NOT,
                                             .revisions = &absent,
                                             .revision_count = 1};
    struct hold hold;
    struct put_list puts;
    struct crash_env *crash = crash_env_new(1);
    struct fault_env *fault = fault_env_new(crash_env_env(crash));
    struct varve_db *db = open_with_one_run_per_put(fault_env_env(fault), never_reached);
    prepare_list_of_puts(&puts);
    must_ok(varve_batch_check(puts.requests[QUEUED / 2].batch, &first_exists));

    block_table_reads(&hold, fault);
    varve_write_async_list(db, puts.requests);
    wait_for_a_blocked_read(&hold);
    const time_t deadline = time(NULL) + WAIT_S_MAX;
    while (atomic_load(&puts.succeeded) < QUEUED - 1 && time(NULL) < deadline)
        sleep_us(100);
    const size_t succeeded_while_blocked = atomic_load(&puts.succeeded);
    unblock_table_reads(&hold);
    ck_ok(varve_close(db));

    ck_assert_uint_eq(succeeded_while_blocked, QUEUED - 1); /* all but the conditional put */
    ck_assert_uint_eq(atomic_load(&puts.succeeded), QUEUED);
    free_list_of_puts(&puts);
    hold_deinit(&hold);
    fault_env_free(fault);
    crash_env_free(crash);
}
