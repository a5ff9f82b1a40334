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
 * A failure prints its sequence. Set VARVE_ORDER to repeat only that sequence: "tiered 4 wcw".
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
    STEP_ALL,
    STEP_PART,
    STEP_NOTHING,
    STEP_JOB,
    STEP_TIME,
    STEP_FULL
};
static const char step_names[] = "wfcpnjt!";
#define STEPS (sizeof step_names - 1)

struct style {
    const char *name;
    enum varve_compaction compaction;
    size_t level0_stop;
};
static const struct style styles[] = {
    {"tiered", VARVE_COMPACTION_TIERED, 3},
    {"tiered", VARVE_COMPACTION_TIERED, 4},
    {"leveled", VARVE_COMPACTION_LEVELED, 3},
    {"leveled", VARVE_COMPACTION_LEVELED, 4},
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
            fprintf(stderr, "VARVE_ORDER=\"%s %zu %s\": ", (world)->style->name,                   \
                    (world)->style->level0_stop, (world)->order);                                  \
            ck_abort_msg(__VA_ARGS__);                                                             \
        }                                                                                          \
    } while (0)

/* Writes the same two keys each time, so that all runs of level 0 overlap. */
static void world_write(struct world *world, bool must_succeed)
{
    struct varve_batch *batch = NULL;
    char value[32];
    size_t size = (size_t)snprintf(value, sizeof value, "write %u", ++world->writes);
    must_ok(varve_batch_new(&batch));
    must_ok(varve_batch_put(batch, varve_slice_str("a"), varve_slice_of(value, size)));
    must_ok(varve_batch_put(batch, varve_slice_str("m"), varve_slice_of(value, size)));
    enum varve_status status = varve_write(world->db, batch, VARVE_SYNC_OFF, NULL);
    EXPECT(world, status == VARVE_OK || !must_succeed, "write %u returns %s", world->writes,
           varve_status_name(status));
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
        world_write(world, !world->was_full);
        break;
    case STEP_FLUSH:
        status = varve_flush(db, false);
        break;
    case STEP_ALL:
        status = varve_compact(db, false);
        break;
    case STEP_PART:
        status = varve_compact_range(db, none, varve_slice_str("b"), false);
        break;
    case STEP_NOTHING:
        status = varve_compact_range(db, varve_slice_str("x"), none, false);
        break;
    case STEP_JOB:
        (void)db_step(db);
        break;
    case STEP_TIME:
        clock_us += PAUSE_US;
        db_idle(db);
        break;
    case STEP_FULL:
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
        world_write(world, true);
        rig_flush(world->db);
    }
}

/* Runs all background jobs, including manual compactions. */
static void world_rest(struct world *world)
{
    unsigned jobs = 0;
    while (jobs < JOBS_MAX && db_step(world->db))
        jobs++;
    EXPECT(world, jobs < JOBS_MAX, "the jobs do not end");
}

static void order_run(const struct style *style, const char *order)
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
        world_rest(&world);
    }
    for (unsigned i = 0; i < WRITES_AFTER; i++)
        world_write(&world, true);
    world_rest(&world);
    EXPECT(&world, world.db->background.mu.manual == NULL, "a manual compaction did not end");
    EXPECT(&world, varve_close(world.db) == VARVE_OK, "the close fails");
    fault_env_free(world.fault);
    crash_env_free(crash);
}

/* Executes all sequences of `length` steps, or one of every `stride`. */
static void orders_run(const struct style *style, size_t length, uint64_t stride)
{
    uint64_t count = 1, ran = 0;
    for (size_t i = 0; i < length; i++)
        count *= STEPS;
    for (uint64_t number = budget_offset(stride); number < count; number += stride) {
        char order[STEPS_MAX + 1] = {0};
        uint64_t rest = number;
        for (size_t i = 0; i < length; i++, rest /= STEPS)
            order[i] = step_names[rest % STEPS];
        order_run(style, order);
        ran++;
    }
    printf("%s %zu: %" PRIu64 " of %" PRIu64 " sequences of %zu steps\n", style->name,
           style->level0_stop, ran, count, length);
}

/* Runs the sequence in VARVE_ORDER if it names this style. False if the variable is not set. */
static bool order_from_environment(const struct style *style)
{
    const char *text = getenv("VARVE_ORDER");
    char name[16], order[2 * STEPS_MAX + 1];
    size_t stop = 0;
    if (text == NULL)
        return false;
    ck_assert_int_eq(sscanf(text, "%15s %zu %16s", name, &stop, order), 3);
    ck_assert_uint_eq(strspn(order, step_names), strlen(order));
    if (strcmp(name, style->name) == 0 && stop == style->level0_stop)
        order_run(style, order);
    return true;
}

SERIAL_TEST_LOOP(every_sequence_of_steps, 0, COUNT_OF(styles))
{
    const struct style *style = &styles[_i];
    if (order_from_environment(style))
        return;
    orders_run(style, 1, 1);
    orders_run(style, 2, 1);
    orders_run(style, 3, budget_choose(5, 1, 1));
    orders_run(style, 4, budget_choose(37, 7, 1));
    /* The strides are prime, so that the sampled sequences vary in every position. */
    orders_run(style, 7, budget_choose(100003, 10007, 11));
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

static void hold_init(struct hold *hold, struct fault_env *fault)
{
    struct fault_rule rule = hold_rule;
    *hold = (struct hold){.let_go = false};
    mutex_init(&hold->lock);
    cond_init(&hold->changed);
    rule.context = hold;
    fault_env_set_rule(fault, &rule);
}

static void hold_wait(struct hold *hold)
{
    mutex_lock(&hold->lock);
    while (!hold->held)
        cond_wait(&hold->changed, &hold->lock);
    mutex_unlock(&hold->lock);
}

static void hold_release(struct hold *hold)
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

/* Writes until a write is refused. */
static void *writer_run(void *context)
{
    struct writer *writer = context;
    while (writer->status == VARVE_OK)
        writer->status = varve_put(writer->db, varve_slice_str("key"), varve_slice_str("v"),
                                   VARVE_SYNC_OFF, NULL);
    return NULL;
}

static void wait_for_stall(struct varve_db *db, struct hold *hold)
{
    struct varve_stats stats = {0};
    hold_wait(hold);
    while (stats.stall != VARVE_STALL_STOPPED || stats.stall_cause != VARVE_STALL_BY_LEVEL0) {
        sleep_us(100);
        varve_stats_read(db, &stats);
    }
}

/* While a writer waits for level 0 and the compaction is blocked, flushes and checkpoints continue.
 * varve_interrupt ends the wait, for a program that wants to close the store. */
TEST(stalled_writer_blocks_nothing_else)
{
    struct hold hold;
    struct varve_options options;
    struct writer writer = {.status = VARVE_OK};
    struct crash_env *crash = crash_env_new(1);
    struct fault_env *fault = fault_env_new(crash_env_env(crash));
    rig_options(&options);
    options.level0_trigger = TRIGGER;
    options.level0_stop = 3;
    must_ok(db_open(RIG_STORE, &options, fault_env_env(fault), false, &writer.db, NULL));
    atomic_store(&writer.db->garbage.is_off, true); /* the hold is for the compaction */
    writer.db->core.options.memtable_entries = 1;
    hold_init(&hold, fault);
    must(pthread_create(&writer.thread, NULL, writer_run, &writer) == 0);
    wait_for_stall(writer.db, &hold);
    rig_flush(writer.db);
    ck_assert_int_eq(varve_checkpoint(writer.db, "/copy", NULL), VARVE_OK);
    varve_interrupt(writer.db);
    must(pthread_join(writer.thread, NULL) == 0);
    ck_assert_int_eq(writer.status, VARVE_CANCELLED);
    hold_release(&hold);
    ck_assert_int_eq(varve_close(writer.db), VARVE_OK);
    hold_deinit(&hold);
    fault_env_free(fault);
    crash_env_free(crash);
}

/* A list of writes that together exceed a memtable. Each forms its own commit group. */
#define QUEUED 40u
struct queue_rig {
    struct varve_write_receiver receiver; /* must be the first member */
    struct varve_write_request requests[QUEUED];
    atomic_size_t done;
};

static void count_done(struct varve_write_receiver *receiver, struct varve_write_request *list)
{
    struct queue_rig *rig = (struct queue_rig *)receiver;
    for (; list != NULL; list = list->next) {
        must(list->status == VARVE_OK);
        atomic_fetch_add(&rig->done, 1);
    }
}

static void queue_init(struct queue_rig *rig)
{
    static const uint8_t value[3000];
    *rig = (struct queue_rig){.receiver.deliver = count_done};
    for (size_t i = 0; i < QUEUED; i++) {
        struct varve_write_request *request = &rig->requests[i];
        request->receiver = &rig->receiver;
        request->next = i + 1 < QUEUED ? &rig->requests[i + 1] : NULL;
        must_ok(varve_batch_new(&request->batch));
        must_ok(varve_batch_put(request->batch, varve_slice_str(i == 0 ? "first" : "key"),
                                varve_slice_of(value, sizeof value)));
    }
}

static void queue_deinit(struct queue_rig *rig)
{
    for (size_t i = 0; i < QUEUED; i++)
        varve_batch_free(rig->requests[i].batch);
}

static struct varve_db *queue_store(struct env *env, size_t level0_trigger, size_t level0_stop)
{
    struct varve_options options;
    struct varve_db *db = NULL;
    rig_options(&options);
    options.group_bytes = 4096;
    options.max_memtables = 2;
    options.level0_trigger = level0_trigger;
    options.level0_stop = level0_stop;
    must_ok(db_open(RIG_STORE, &options, env, false, &db, NULL));
    db->core.options.memtable_entries = 1;
    return db;
}

/* Closing commits all queued writes, however often it has to wait for level 0. */
TEST(close_commits_stalled_writes)
{
    struct queue_rig rig;
    struct crash_env *crash = crash_env_new(1);
    struct varve_db *db = queue_store(crash_env_env(crash), TRIGGER, 3);
    queue_init(&rig);
    varve_write_async_list(db, rig.requests);
    ck_assert_int_eq(varve_close(db), VARVE_OK);
    ck_assert_uint_eq(atomic_load(&rig.done), QUEUED);
    queue_deinit(&rig);
    crash_env_free(crash);
}

/* A flush has moved the key of a conditional write to a table. The write must read the key again,
 * and that read blocks. All other writes commit meanwhile; the conditional write commits last. */
TEST(blocked_condition_delays_no_other_write)
{
    const uint64_t absent = 0;
    struct hold hold;
    struct queue_rig rig;
    struct crash_env *crash = crash_env_new(1);
    struct fault_env *fault = fault_env_new(crash_env_env(crash));
    struct varve_db *db = queue_store(fault_env_env(fault), 64, 1024);
    queue_init(&rig);
    must_ok(varve_batch_check(rig.requests[QUEUED / 2].batch,
                              &(struct varve_check){.key = varve_slice_str("first"),
                                                    .kind = VARVE_CHECK_IS_NOT,
                                                    .revisions = &absent,
                                                    .revision_count = 1}));
    hold_init(&hold, fault);
    varve_write_async_list(db, rig.requests);
    hold_wait(&hold);
    time_t deadline = time(NULL) + WAIT_S_MAX;
    while (atomic_load(&rig.done) < QUEUED - 1 && time(NULL) < deadline)
        sleep_us(100);
    size_t done = atomic_load(&rig.done);
    hold_release(&hold);
    ck_assert_int_eq(varve_close(db), VARVE_OK);
    ck_assert_uint_eq(done, QUEUED - 1);
    ck_assert_uint_eq(atomic_load(&rig.done), QUEUED);
    queue_deinit(&rig);
    hold_deinit(&hold);
    fault_env_free(fault);
    crash_env_free(crash);
}
