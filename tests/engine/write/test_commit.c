/*
 * Tests group commit without a store. The test provides a memtable and a fake WAL that records
 * frames as text. Each case lists the submitted requests, the written frames, and the result of
 * each request.
 */
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "crash_env.h"
#include "engine/core/core.h"
#include "engine/table/block_cache.h"
#include "engine/write/commit.h"
#include "engine/write/commit_group.h"
#include "engine/write/conditions.h"
#include "engine/write/stall.h"
#include "must.h"
#include "suite.h"
#include <varve/async.h>

#define MEMBERS_MAX 8u
#define BASE 10u /* the last sequence before the test */
#define QUEUE_BYTES 1024u
#define QUEUED_MAX 128u
#define WRITES 500u

struct world {
    struct commit_env env;
    struct commit commit;
    struct crash_env *crash;
    struct core core;
    struct stall stall;
    struct mutex lock;
    struct read_state_slot read_state;
    struct memtable_pool *pool;
    struct memtable *memtable;
    struct lookup_env lookups;
    struct varve_write_receiver receiver;
    char frames[1024], results[1024];
    bool quiet; /* frames are not recorded */
    /* The statuses that find_room and write_frame return. */
    enum varve_status room, write;
    unsigned flushes; /* number of condition reads that a simulated flush makes stale */
    _Atomic unsigned reads, locked_reads, housekept;
    const char *latecomer; /* the request that arrives during a commit delay */
    void (*during_write)(struct world *world);
};

static struct world *world_of(struct commit_env *env)
{
    return (struct world *)env;
}

/*
 * Reads the keys of the batch's conditions. While `flushes` is not 0, simulates a concurrent flush
 * that makes the read stale, unless the lock is held.
 */
static enum varve_status observe(struct commit_env *env, struct varve_batch *batch,
                                 bool must_not_wait)
{
    struct world *world = world_of(env);
    enum varve_status status = conditions_observe(&world->lookups, batch, must_not_wait);
    world->reads++;
    world->locked_reads += mutex_is_held(&world->lock);
    if (world->flushes > 0 && !mutex_is_held(&world->lock)) {
        world->flushes--;
        batch->conditions.sequence = 0;
    }
    return status;
}

static enum varve_status find_room(struct commit_env *env, const struct write_size *size)
{
    return size->puts ? world_of(env)->room : VARVE_OK;
}

static enum varve_status write_frame(struct commit_env *env, const struct commit_group *group)
{
    struct world *world = world_of(env);
    if (world->quiet)
        return VARVE_OK;
    strcat(world->frames, "[");
    for (struct varve_write_request *r = group->requests.first; r != NULL; r = r->next) {
        struct batch_reader reader = {0};
        struct batch_op op = {0};
        if (pending_of(r)->decision != COMMIT_ACCEPTED)
            continue;
        must_ok(batch_reader_init(&reader, pending_of(r)->sealed.bytes));
        must_ok(batch_reader_next(&reader, &op));
        strcat(world->frames, op.kind == ENTRY_DELETE ? "-" : "");
        strncat(world->frames, (const char *)op.key.data, op.key.size);
    }
    strcat(world->frames, group->size.sync ? "]!" : "]");
    if (world->during_write != NULL)
        world->during_write(world);
    return world->write;
}

static void publish(struct commit_env *env, const struct commit_group *group)
{
    struct world *world = world_of(env);
    uint64_t sequence = atomic_load(&world->read_state.visible);
    for (struct varve_write_request *r = group->requests.first; r != NULL; r = r->next) {
        struct batch_reader reader = {0};
        struct batch_op op = {0};
        if (pending_of(r)->decision != COMMIT_ACCEPTED)
            continue;
        r->revision = ++sequence;
        must_ok(memtable_reserve(world->memtable, 1, pending_of(r)->sealed.entry_bytes));
        must_ok(batch_reader_init(&reader, pending_of(r)->sealed.bytes));
        must_ok(batch_reader_next(&reader, &op));
        memtable_add(world->memtable, sequence, &op);
    }
    atomic_store(&world->read_state.visible, sequence);
}

static bool has_idle_work(struct commit_env *env)
{
    return false;
}

static void do_idle_work(struct commit_env *env)
{
}

static bool housekeep(struct commit *commit)
{
    atomic_fetch_add(
        &((struct world *)(void *)((char *)commit - offsetof(struct world, commit)))->housekept, 1);
    return false;
}

static void deliver(struct varve_write_receiver *receiver, struct varve_write_request *list)
{
    struct world *world =
        (struct world *)(void *)((char *)receiver - offsetof(struct world, receiver));
    for (; list != NULL; list = list->next) {
        size_t used = strlen(world->results);
        if (list->status == VARVE_OK)
            snprintf(world->results + used, sizeof world->results - used, "%llu ",
                     (unsigned long long)list->revision - BASE);
        else
            snprintf(world->results + used, sizeof world->results - used, "%s ",
                     varve_status_name(list->status));
    }
}

static void world_open(struct world *world, bool stepped)
{
    const struct thread_pool_options workers = {.name = "test", .high_priority_workers = 1};
    struct varve_options options;
    struct read_state *read_state = NULL;
    struct version *version = NULL;
    varve_options_init(&options);
    *world = (struct world){.receiver.deliver = deliver, .crash = crash_env_new(1)};
    must_ok(
        core_init(&world->core, "/store", &options, crash_env_env(world->crash), stepped, NULL));
    must_ok(thread_pool_new(&workers, &world->core.pool));
    memory_budget_init(&world->core.memory, SIZE_MAX);
    must_ok(memtable_pool_new(64 << 10, 0, 4096, &world->core.memory, &world->pool));
    must_ok(memtable_new(world->pool, 1, (struct varve_slice){0}, &world->memtable));
    const struct batch_op first = {.kind = ENTRY_PUT, .key = varve_slice_str("first")};
    must_ok(memtable_reserve(world->memtable, 1, first.key.size));
    memtable_add(world->memtable, BASE, &first);
    must_ok(version_new_empty(&version));
    must_ok(read_state_new(&read_state));
    read_state_follow(read_state, NULL, version, world->memtable, NULL);
    version_unref(version);
    read_state_slot_init(&world->read_state);
    (void)read_state_slot_replace(&world->read_state, read_state);
    atomic_store(&world->read_state.visible, BASE);
    mutex_init(&world->lock);
    stall_init(&world->stall, &world->core, NULL, NULL);
    world->lookups = (struct lookup_env){.core = &world->core, .read_state = &world->read_state};
    must_ok(block_cache_new(1 << 20, 0, &world->core.memory, &world->lookups.blocks));
    world->env = (struct commit_env){.core = &world->core,
                                     .stall = &world->stall,
                                     .read_state = &world->read_state,
                                     .lock = &world->lock,
                                     .observe = observe,
                                     .find_room = find_room,
                                     .write = write_frame,
                                     .publish = publish,
                                     .has_idle_work = has_idle_work,
                                     .do_idle_work = do_idle_work};
    commit_init(&world->commit, &world->env, QUEUE_BYTES);
}

static void world_close(struct world *world)
{
    commit_stop(&world->commit);
    commit_deinit(&world->commit);
    thread_pool_free(world->core.pool);
    read_state_slot_deinit(&world->read_state);
    memtable_unref(world->memtable);
    memtable_pool_free(world->pool);
    block_cache_free(world->lookups.blocks);
    memory_budget_deinit(&world->core.memory);
    stall_deinit(&world->stall);
    mutex_deinit(&world->lock);
    core_deinit(&world->core);
    crash_env_free(world->crash);
}

/*
 * Builds a request from text. "a" puts the key a, and "-a" deletes it. "a?b" puts a only if b is
 * absent, and "a=b" only if b exists. "a!" is a synced put.
 */
static void request_init(struct varve_write_request *request, const char *text)
{
    bool deletes = *text == '-';
    struct varve_slice key = varve_slice_of(text + deletes, 1);
    const char *rest = text + deletes + 1;
    uint64_t absent = 0;
    must_ok(varve_batch_new(&request->batch));
    must_ok(deletes ? varve_batch_delete(request->batch, key)
                    : varve_batch_put(request->batch, key, varve_slice_str("v")));
    if (*rest == '?' || *rest == '=')
        must_ok(varve_batch_check(
            request->batch,
            &(struct varve_check){.key = varve_slice_of(rest + 1, 1),
                                  .kind = *rest == '?' ? VARVE_CHECK_IS : VARVE_CHECK_IS_NOT,
                                  .revisions = &absent,
                                  .revision_count = 1}));
    request->sync = *rest == '!' ? VARVE_SYNC_ON : VARVE_SYNC_OFF;
}

/* Submits all requests at once, so that they form one group. */
static void members_submit(struct world *world, const char *members)
{
    struct varve_write_request requests[MEMBERS_MAX] = {0};
    char text[64], *next = text;
    size_t count = 0;
    snprintf(text, sizeof text, "%s", members);
    for (char *member; (member = strsep(&next, " ")) != NULL; count++) {
        must(count < MEMBERS_MAX);
        request_init(&requests[count], member);
        requests[count].receiver = &world->receiver;
        if (count > 0)
            requests[count - 1].next = &requests[count];
    }
    commit_submit_list(&world->commit, requests);
    for (size_t i = 0; i < count; i++)
        varve_batch_free(requests[i].batch);
}

static const struct {
    const char *members, *frames, *results;
    enum varve_status room, write;
    unsigned flushes;
} cases[] = {
    {"a b c", "[abc]", "1 2 3 "},
    {"a b! c", "[abc]!", "1 2 3 "},
    /* Conditions see the writes of earlier requests in the group. */
    {"a?a a?a b=a -a a=a c?a", "[ab-ac]", "1 CONFLICT 2 3 CONFLICT 4 "},
    /* A failed sync fails all requests, even those that conflict with an earlier request. */
    {"a!", "[a]!", "OUTCOME_UNKNOWN ", .write = VARVE_OUTCOME_UNKNOWN},
    {"a?a a?a b!", "[ab]!", "OUTCOME_UNKNOWN OUTCOME_UNKNOWN OUTCOME_UNKNOWN ",
     .write = VARVE_OUTCOME_UNKNOWN},
    /* On a full disk, puts fail but deletes succeed. */
    {"a -b c -d", "[-b-d]", "NO_SPACE 1 NO_SPACE 2 ", .room = VARVE_NO_SPACE},
    {"a b", "", "NO_SPACE NO_SPACE ", .room = VARVE_NO_SPACE},
    {"a -b", "", "BUSY BUSY ", .room = VARVE_BUSY},
    /*
     * If a flush makes a request's condition reads stale, only that request waits for the next
     * group.
     */
    {"a?b c", "[c][a]", "1 2 ", .flushes = 1},
    {"a?b b", "[b]", "1 CONFLICT ", .flushes = 1},
    {"a?b c", "[c][a]", "1 2 ", .flushes = 100},
};

TEST_LOOP(group_commit, 0, COUNT_OF(cases))
{
    struct world *world = must_calloc(1, sizeof *world);
    world_open(world, true);
    world->room = cases[_i].room;
    world->write = cases[_i].write;
    world->flushes = cases[_i].flushes;
    members_submit(world, cases[_i].members);
    ck_assert_str_eq(world->frames, cases[_i].frames);
    ck_assert_str_eq(world->results, cases[_i].results);
    /* After some attempts the keys are read under the lock, where no flush can interfere. */
    ck_assert_uint_eq(world->locked_reads, cases[_i].flushes == 100);
    ck_assert_uint_lt(world->reads, 10);
    if (cases[_i].write != VARVE_OK)
        ck_assert_uint_eq(atomic_load(&world->read_state.visible), BASE);
    world_close(world);
    free(world);
}

static struct varve_write_request queued[QUEUED_MAX];

/* Fills the queue while the first group is written. */
static void queue_fill(struct world *world)
{
    enum varve_status status = VARVE_OK;
    size_t count = 0;
    world->during_write = NULL;
    for (; status == VARVE_OK && count < QUEUED_MAX; count++) {
        request_init(&queued[count], "b");
        queued[count].receiver = &world->receiver;
        status = commit_submit(&world->commit, &queued[count]);
    }
    ck_assert_int_eq(status, VARVE_BUSY);
    ck_assert_uint_gt(count, QUEUE_BYTES / 32);
}

TEST(a_full_queue_is_busy)
{
    struct world *world = must_calloc(1, sizeof *world);
    struct varve_write_request after = {0};
    world_open(world, true);
    world->during_write = queue_fill;
    members_submit(world, "a");
    members_submit(world, "c");
    /* The frames contain only a and b, except for the last frame, which is "[c]". */
    ck_assert_uint_eq(strspn(world->frames, "[a]b"), strlen(world->frames) - 2);
    ck_assert_ptr_null(strstr(world->results, "BUSY")); /* a refused request is not delivered */
    commit_stop(&world->commit);
    request_init(&after, "a");
    ck_assert_int_eq(commit_submit(&world->commit, &after), VARVE_CLOSED);
    varve_batch_free(after.batch);
    for (size_t i = 0; i < QUEUED_MAX; i++)
        varve_batch_free(queued[i].batch);
    world_close(world);
    free(world);
}

/* The commit thread also does housekeeping, which may hang on the disk while a write is queued. */
TEST(a_write_is_stalled_even_if_no_commit_group_has_begun)
{
    struct world *world = must_calloc(1, sizeof *world);
    struct varve_write_request request = {0};
    world_open(world, /* stepped */ false);
    request_init(&request, "a");
    request.receiver = &world->receiver;

    must_ok(commit_submit(&world->commit, &request)); /* the commit thread does not run yet */
    ck_assert_uint_ne(atomic_load(&world->stall.busy_since_us), 0);
    must_ok(commit_start(&world->commit));
    commit_stop(&world->commit);

    ck_assert_uint_eq(atomic_load(&world->stall.busy_since_us), 0);
    varve_batch_free(request.batch);
    world_close(world);
    free(world);
}

struct writer {
    pthread_t thread;
    struct world *world;
    unsigned committed;
};

/* Thread function: updates one key by compare-and-set, taking turns with the other threads as
 * commit leader. A batch commits only if the key still has the revision that this thread last
 * saw. */
static void *write_often(void *context)
{
    struct writer *writer = context;
    uint64_t revision = 0;
    struct varve_batch *batch = NULL;
    must_ok(varve_batch_new(&batch));
    for (unsigned i = 0; i < WRITES; i++) {
        struct varve_write_request request = {.batch = batch};
        varve_batch_clear(batch);
        must_ok(varve_batch_put(batch, varve_slice_str("k"), varve_slice_str("v")));
        must_ok(varve_batch_check(batch, &(struct varve_check){.key = varve_slice_str("k"),
                                                               .revisions = &revision,
                                                               .revision_count = 1}));
        must_ok(commit_submit(&writer->world->commit, &request));
        bool held = varve_batch_check_held(batch, 0, &revision);
        ck_assert_int_eq(request.status, held ? VARVE_OK : VARVE_CONFLICT);
        writer->committed += held;
        revision = held ? request.revision : revision;
    }
    varve_batch_free(batch);
    return NULL;
}

TEST(callers_become_leaders_in_turn)
{
    struct world *world = must_calloc(1, sizeof *world);
    struct writer writers[4] = {0};
    uint64_t committed = 0;
    world_open(world, false);
    world->quiet = true;
    must_ok(commit_start(&world->commit));
    for (size_t i = 0; i < 4; i++) {
        writers[i].world = world;
        must(pthread_create(&writers[i].thread, NULL, write_often, &writers[i]) == 0);
    }
    for (size_t i = 0; i < 4; i++) {
        must(pthread_join(writers[i].thread, NULL) == 0);
        committed += writers[i].committed;
    }
    ck_assert_uint_gt(committed, 0);
    ck_assert_uint_eq(atomic_load(&world->read_state.visible), BASE + committed);
    world_close(world);
    free(world);
}

static const struct {
    uint64_t group_us, passed_us, arrived, timeout_us;
} delays[] = {
    {200, 0, 0, 100},
    {200, 30, 2, 70},
    {200, 30, 3, 0},  /* all 3 expected writers have arrived */
    {200, 500, 0, 0}, /* the deadline has passed */
    {60000000, 0, 0, COMMIT_DELAY_US_MAX},
};

TEST_LOOP(commit_delay_is_bounded, 0, COUNT_OF(delays))
{
    struct commit_delay delay = {0};
    const uint64_t end_us = 5000 + delays[_i].group_us;
    commit_delay_expect(&delay, 3, 5000, end_us);
    ck_assert_uint_eq(commit_delay_begin(&delay, delays[_i].arrived, end_us + delays[_i].passed_us),
                      delays[_i].timeout_us);
}

/* Returns how many of 10,000 leaders wait, if every `period`th wait succeeds. */
static unsigned delays_count(struct commit_delay *delay, unsigned period)
{
    unsigned waits = 0;
    for (unsigned i = 0; i < 10000; i++) {
        commit_delay_expect(delay, 1, 0, 200);
        if (commit_delay_begin(delay, 0, 200) > 0)
            commit_delay_end(delay, ++waits % period == 0);
    }
    return waits;
}

TEST(commit_delay_backs_off_and_recovers)
{
    struct commit_delay delay = {0};
    ck_assert_uint_lt(delays_count(&delay, 10000), 50);
    ck_assert_uint_lt(delays_count(&delay, 2), 100);
    ck_assert_uint_ge(delays_count(&delay, 1), 10000 - COMMIT_DELAY_BACKOFF_MAX);
    ck_assert_uint_eq(delay.backoff, 0);
}

static void write_blocking(struct world *world, const char *text)
{
    struct varve_write_request request = {0};
    request_init(&request, text);
    must_ok(commit_submit(&world->commit, &request));
    must_ok(request.status);
    varve_batch_free(request.batch);
}

static void *write_during_delay(void *context)
{
    struct world *world = context;
    for (bool delays_now = false; !delays_now; sleep_us(100)) {
        mutex_lock(&world->commit.queue.lock);
        delays_now = world->commit.queue.leader_delays;
        mutex_unlock(&world->commit.queue.lock);
    }
    write_blocking(world, world->latecomer);
    return NULL;
}

/*
 * The test sets each commit delay's deadline to infinity, so it hangs if a leader waits for a
 * writer that never comes.
 */
TEST(leader_waits_for_the_writers_of_the_previous_group)
{
    struct world *world = must_calloc(1, sizeof *world);
    struct commit_delay *delay = &world->commit.queue.delay;
    world_open(world, false);
    for (unsigned i = 0; i < 2; i++) {
        write_blocking(world, "s!");
        delay->deadline_us = UINT64_MAX;
    }
    delay->expected++; /* as if the group had had a second writer */
    for (unsigned i = 0; i < 2; i++) {
        pthread_t thread;
        world->latecomer = i == 0 ? "b!" : "b";
        must(pthread_create(&thread, NULL, write_during_delay, world) == 0);
        write_blocking(world, "a!");
        must(pthread_join(thread, NULL) == 0);
        delay->deadline_us = UINT64_MAX;
    }
    write_blocking(world, "a!"); /* does not wait for the unsynced writer */
    *delay = (struct commit_delay){.expected = UINT64_MAX, .deadline_us = UINT64_MAX};
    write_blocking(world, "u");
    ck_assert_str_eq(world->frames, "[s]![s]![ab]![ab]![a]![u]");
    world_close(world);
    free(world);
}

TEST(writers_that_would_not_fit_are_not_expected)
{
    struct world *world = must_calloc(1, sizeof *world);
    struct commit *commit = &world->commit;
    world_open(world, true);
    write_blocking(world, "a!");
    ck_assert(!commit_delay_all_arrived(&commit->queue.delay, commit->queue.pushed));
    commit->queue_bytes_max = SIZE_MAX;
    commit->queue.bytes = world->core.options.group_bytes; /* as if a full group were queued */
    write_blocking(world, "a!");
    ck_assert(commit_delay_all_arrived(&commit->queue.delay, commit->queue.pushed));
    commit->queue.bytes = 0;
    world_close(world);
    free(world);
}

/* Housekeeping must also run in an idle store, to notice changes to the store's files. */
TEST(idle_commit_thread_does_housekeeping)
{
    struct world *world = must_calloc(1, sizeof *world);
    world_open(world, false);
    world->commit.housekeeping = housekeep;
    world->commit.sleep_ms_max = 1;
    must_ok(commit_start(&world->commit));
    while (atomic_load(&world->housekept) < 3)
        sleep_us(1000);
    world_close(world);
    free(world);
}
