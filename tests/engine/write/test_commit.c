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
#include "engine/core/snapshot.h"
#include "engine/table/block_cache.h"
#include "engine/write/commit.h"
#include "engine/write/commit_group.h"
#include "engine/write/conditions.h"
#include "engine/write/stall.h"
#include "must.h"
#include "os/clock.h"
#include "suite.h"
#include <varve/async.h>

#define MEMBERS_MAX 8u
#define LAST_SEQUENCE_BEFORE 10u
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
    struct snapshots snapshots;
    struct commit_source source;
    size_t requests_per_turn;
    void (*during_turn)(struct world *world, struct commit_turn *turn);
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

/* Records the frame as text: "[a-b]" has a put of a and a delete of b, and "[a]!" is synced. */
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

/* Records each result as text: the revision, counted from 1, or the name of the failure. */
static void deliver(struct varve_write_receiver *receiver, struct varve_write_request *list)
{
    struct world *world =
        (struct world *)(void *)((char *)receiver - offsetof(struct world, receiver));
    for (; list != NULL; list = list->next) {
        size_t used = strlen(world->results);
        if (list->status == VARVE_OK)
            snprintf(world->results + used, sizeof world->results - used, "%llu ",
                     (unsigned long long)list->revision - LAST_SEQUENCE_BEFORE);
        else
            snprintf(world->results + used, sizeof world->results - used, "%s ",
                     varve_status_name(list->status));
    }
}

/* Without threads, the caller of a write commits it. With threads, an asynchronous write waits for
 * the commit thread, which commit_start starts. */
enum threading { WITHOUT_THREADS, WITH_THREADS };

/* The caller frees the world with world_free. */
static struct world *world_new(enum threading threading)
{
    const bool stepped = threading == WITHOUT_THREADS;
    const size_t chunk_bytes = 64 << 10, keep_bytes = 0, filter_bytes = 4096;
    struct world *world = must_calloc(1, sizeof *world);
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
    must_ok(memtable_pool_new(chunk_bytes, keep_bytes, filter_bytes, &world->core.memory,
                              &world->pool));
    must_ok(memtable_new(world->pool, 1, (struct varve_slice){0}, &world->memtable));
    const struct batch_op first = {.kind = ENTRY_PUT, .key = varve_slice_str("first")};
    must_ok(memtable_reserve(world->memtable, 1, first.key.size));
    memtable_add(world->memtable, LAST_SEQUENCE_BEFORE, &first);
    must_ok(version_new_empty(&version));
    must_ok(read_state_new(&read_state));
    read_state_follow(read_state, NULL, version, world->memtable, NULL);
    version_unref(version);
    read_state_slot_init(&world->read_state);
    (void)read_state_slot_replace(&world->read_state, read_state);
    atomic_store(&world->read_state.visible, LAST_SEQUENCE_BEFORE);
    snapshots_init(&world->snapshots);
    mutex_init(&world->lock);
    stall_init(&world->stall, &world->core, NULL);
    world->lookups = (struct lookup_env){.core = &world->core, .read_state = &world->read_state};
    must_ok(block_cache_new(1 << 20, 0, &world->core.memory, &world->lookups.blocks));
    world->env = (struct commit_env){.core = &world->core,
                                     .stall = &world->stall,
                                     .read_state = &world->read_state,
                                     .snapshots = &world->snapshots,
                                     .lock = &world->lock,
                                     .observe = observe,
                                     .find_room = find_room,
                                     .write = write_frame,
                                     .publish = publish,
                                     .has_idle_work = has_idle_work,
                                     .do_idle_work = do_idle_work};
    commit_init(&world->commit, &world->env, QUEUE_BYTES);
    return world;
}

static void world_free(struct world *world)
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
    snapshots_deinit(&world->snapshots);
    core_deinit(&world->core);
    crash_env_free(world->crash);
    free(world);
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
static void submit_as_one_group(struct world *world, const char *members)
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

#define ENDLESS_FLUSHES 100u /* far more than a request's attempts to read its keys */

/* request_init, write_frame and deliver define the notation. */
static const struct group {
    const char *name;
    const char *requests, *frames, *results;
    enum varve_status room, write;
    unsigned flushes;
} groups[] = {
    {"requests share one frame", "a b c", "[abc]", "1 2 3 "},
    {"one synced request syncs the frame", "a b! c", "[abc]!", "1 2 3 "},
    {"conditions see the earlier writes of the group", "a?a a?a b=a -a a=a c?a", "[ab-ac]",
     "1 CONFLICT 2 3 CONFLICT 4 "},
    {"a failed sync fails its request", "a!", "[a]!", "OUTCOME_UNKNOWN ",
     .write = VARVE_OUTCOME_UNKNOWN},
    {"a failed sync also fails a request that conflicts with the group", "a?a a?a b!", "[ab]!",
     "OUTCOME_UNKNOWN OUTCOME_UNKNOWN OUTCOME_UNKNOWN ", .write = VARVE_OUTCOME_UNKNOWN},
    {"on a full disk, puts fail but deletes succeed", "a -b c -d", "[-b-d]",
     "NO_SPACE 1 NO_SPACE 2 ", .room = VARVE_NO_SPACE},
    {"on a full disk, puts alone write no frame", "a b", "", "NO_SPACE NO_SPACE ",
     .room = VARVE_NO_SPACE},
    {"another lack of room fails deletes too", "a -b", "", "BUSY BUSY ", .room = VARVE_BUSY},
    {"only the request whose read is stale waits for the next group", "a?b c", "[c][a]", "1 2 ",
     .flushes = 1},
    {"a repeated read sees the write that has passed it", "a?b b", "[b]", "1 CONFLICT ",
     .flushes = 1},
    {"endless flushes cannot starve a request", "a?b c", "[c][a]", "1 2 ",
     .flushes = ENDLESS_FLUSHES},
};

/* Each row submits requests together, and lists the WAL frames and the results that they must get.
 * For example, the puts "a b c" give the one frame "[abc]" and the revisions "1 2 3". A row may let
 * the search for room or the write fail, or let flushes make the reads of conditions stale. */
TEST_EACH(group_commit_writes_the_accepted_requests_and_answers_each, group, groups)
{
    struct world *world = world_new(WITHOUT_THREADS);
    world->room = group->room;
    world->write = group->write;
    world->flushes = group->flushes;

    submit_as_one_group(world, group->requests);

    ck_assert_str_eq(world->frames, group->frames);
    ck_assert_str_eq(world->results, group->results);
    /* Only after several stale reads are keys read under the lock, where no flush can
     * interfere. So the number of reads stays small. */
    ck_assert_uint_eq(world->locked_reads, group->flushes == ENDLESS_FLUSHES ? 1 : 0);
    ck_assert_uint_lt(world->reads, 10); /* a loose bound, far below ENDLESS_FLUSHES */
    if (group->write != VARVE_OK)        /* nothing becomes visible */
        ck_assert_uint_eq(atomic_load(&world->read_state.visible), LAST_SEQUENCE_BEFORE);
    world_free(world);
}

static struct varve_write_request queued[QUEUED_MAX];

static void queue_puts_of_b_until_busy(struct world *world)
{
    const size_t request_bytes_max = 32;
    enum varve_status status = VARVE_OK;
    size_t count = 0;
    world->during_write = NULL;
    for (; status == VARVE_OK && count < QUEUED_MAX; count++) {
        request_init(&queued[count], "b");
        queued[count].receiver = &world->receiver;
        status = commit_submit(&world->commit, &queued[count]);
    }
    ck_status(status, VARVE_BUSY);
    ck_assert_uint_gt(count, QUEUE_BYTES / request_bytes_max);
}

/* While the put of a is written, others fill the queue until one gets VARVE_BUSY. `frames` lists
 * the keys of each WAL frame in brackets, and `results` what was delivered to the callers. */
TEST(full_queue_refuses_a_request_at_once_and_accepts_later_ones)
{
    struct world *world = world_new(WITHOUT_THREADS);
    world->during_write = queue_puts_of_b_until_busy;

    submit_as_one_group(world, "a");
    submit_as_one_group(world, "c");

    /* The frames have only a and b, up to the last one. */
    const char *first_other_key = world->frames + strspn(world->frames, "[]ab");
    ck_assert_str_eq(first_other_key, "c]");
    ck_assert_ptr_null(strstr(world->results, "BUSY")); /* the refused request is not delivered */
    for (size_t i = 0; i < QUEUED_MAX; i++)
        varve_batch_free(queued[i].batch);
    world_free(world);
}

TEST(stopped_queue_refuses_requests)
{
    struct world *world = world_new(WITHOUT_THREADS);
    struct varve_write_request put = {0};
    request_init(&put, "a");

    commit_stop(&world->commit);

    ck_status(commit_submit(&world->commit, &put), VARVE_CLOSED);
    varve_batch_free(put.batch);
    world_free(world);
}

/* The commit thread also does housekeeping, which may hang on the disk while a write is queued. The
 * store reports that by `busy_since_us`, which is 0 while no write waits. */
TEST(write_counts_as_waiting_even_if_no_commit_group_has_begun)
{
    struct world *world = world_new(WITH_THREADS);
    struct varve_write_request put = {.receiver = &world->receiver};
    request_init(&put, "a");

    must_ok(commit_submit(&world->commit, &put)); /* the commit thread does not run yet */
    ck_assert_uint_ne(atomic_load(&world->stall.busy_since_us), 0);

    must_ok(commit_start(&world->commit));
    commit_stop(&world->commit); /* waits for the commit */
    ck_assert_uint_eq(atomic_load(&world->stall.busy_since_us), 0);
    varve_batch_free(put.batch);
    world_free(world);
}

struct writer {
    pthread_t thread;
    struct world *world;
    unsigned committed;
};

/* A batch commits only if the key still has the revision that this thread last saw. */
static void *compare_and_set_one_key_often(void *context)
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

/* Blocking writers pass the leadership to each other. If it were lost, this test would hang. */
TEST(concurrent_writers_all_finish_and_only_their_commits_use_revisions)
{
    struct world *world = world_new(WITH_THREADS);
    struct writer writers[4] = {0};
    uint64_t committed = 0;
    world->quiet = true; /* frames are not recorded */
    must_ok(commit_start(&world->commit));

    for (size_t i = 0; i < COUNT_OF(writers); i++) {
        writers[i].world = world;
        must(pthread_create(&writers[i].thread, NULL, compare_and_set_one_key_often, &writers[i]) ==
             0);
    }
    for (size_t i = 0; i < COUNT_OF(writers); i++) {
        must(pthread_join(writers[i].thread, NULL) == 0);
        committed += writers[i].committed;
    }

    ck_assert_uint_gt(committed, 0);
    ck_assert_uint_eq(atomic_load(&world->read_state.visible), LAST_SEQUENCE_BEFORE + committed);
    world_free(world);
}

#define EXPECTED_WRITERS 3u

static const struct wait {
    const char *name;
    uint64_t group_us, passed_us, arrived_writers, timeout_us;
} waits[] = {
    {"right after the group", .group_us = 200, .timeout_us = 200 / 2},
    {"later, with one writer missing", .group_us = 200, .passed_us = 30,
     .arrived_writers = EXPECTED_WRITERS - 1, .timeout_us = 200 / 2 - 30},
    {"all have arrived", .group_us = 200, .passed_us = 30, .arrived_writers = EXPECTED_WRITERS,
     .timeout_us = 0},
    {"after the deadline", .group_us = 200, .passed_us = 500, .timeout_us = 0},
    {"after a very slow group", .group_us = 60000000, .timeout_us = COMMIT_DELAY_US_MAX},
};

/* A leader waits for the writers of the previous group, so that they share the next sync. It waits
 * until they have all arrived, or until half of that group's duration has passed since its end, but
 * never longer than COMMIT_DELAY_US_MAX. */
TEST_EACH(commit_delay_is_at_most_half_as_long_as_the_previous_group, wait, waits)
{
    const uint64_t began_us = 5000, ended_us = began_us + wait->group_us;
    struct commit_delay delay = {0};
    commit_delay_expect(&delay, EXPECTED_WRITERS, began_us, ended_us);

    const uint64_t timeout_us =
        commit_delay_begin(&delay, wait->arrived_writers, ended_us + wait->passed_us);

    ck_assert_uint_eq(timeout_us, wait->timeout_us);
}

#define LEADERS 10000u

/* Returns how many of LEADERS leaders wait, if the expected writer arrives in every n-th wait. */
static unsigned count_waits(struct commit_delay *delay, unsigned arrives_every)
{
    const uint64_t expected = 1, none_arrived = 0, began_us = 0, ended_us = 200;
    unsigned count = 0;
    for (unsigned i = 0; i < LEADERS; i++) {
        commit_delay_expect(delay, expected, began_us, ended_us);
        if (commit_delay_begin(delay, none_arrived, ended_us) > 0)
            commit_delay_end(delay, ++count % arrives_every == 0 ? expected : none_arrived);
    }
    return count;
}

/* A wait that times out is wasted, so up to COMMIT_DELAY_BACKOFF_MAX (255) leaders after it do not
 * wait. Of 10,000 LEADERS, only about 40 then wait in vain. */
TEST(commit_delay_backs_off_after_timeouts_and_returns_when_waiting_pays)
{
    enum { NEVER = LEADERS, EVERY_SECOND_TIME = 2, ALWAYS = 1 }; /* when the writer arrives */
    const unsigned timeouts_max = 50; /* includes the first ones, while the backoff grows */
    struct commit_delay delay = {0};

    ck_assert_uint_lt(count_waits(&delay, NEVER), timeouts_max);
    ck_assert_uint_lt(count_waits(&delay, EVERY_SECOND_TIME), 2 * timeouts_max);

    ck_assert_uint_ge(count_waits(&delay, ALWAYS), LEADERS - COMMIT_DELAY_BACKOFF_MAX);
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

/* A second thread submits `latecomer` once the leader has begun to wait. */
static void write_with_latecomer(struct world *world, const char *leader, const char *latecomer)
{
    pthread_t thread;
    world->latecomer = latecomer;
    must(pthread_create(&thread, NULL, write_during_delay, world) == 0);
    write_blocking(world, leader);
    must(pthread_join(thread, NULL) == 0);
}

/* The next leader waits without a timeout, so a test hangs if it expects somebody in vain. */
static void make_next_delay_endless(struct world *world)
{
    world->commit.queue.delay.deadline_us = UINT64_MAX;
}

/* "a!" is a synced put of a, and "[a]!" a synced WAL frame with that put. */
TEST(single_writer_never_waits_for_others)
{
    struct world *world = world_new(WITH_THREADS);
    write_blocking(world, "a!");
    make_next_delay_endless(world);

    write_blocking(world, "a!"); /* would hang */

    ck_assert_str_eq(world->frames, "[a]![a]!");
    world_free(world);
}

/* "a!" is a synced put of a, and "[ab]!" a synced WAL frame with the puts of a and b. The test
 * hangs if a leader waits for a writer that never comes. */
TEST(leader_waits_for_as_many_synced_writers_as_the_previous_group_had)
{
    struct world *world = world_new(WITH_THREADS);
    write_blocking(world, "s!");
    world->commit.queue.delay.expected++; /* as if that group had had a second synced writer */

    make_next_delay_endless(world);
    write_with_latecomer(world, "a!", "b!");
    make_next_delay_endless(world);
    write_with_latecomer(world, "a!", "b"); /* this b is not synced, so it is not expected again */
    make_next_delay_endless(world);
    write_blocking(world, "a!");

    ck_assert_str_eq(world->frames, "[s]![ab]![ab]![a]!");
    world_free(world);
}

/* It has no sync to share. "u" is an unsynced put, and "[u]" its unsynced WAL frame. */
TEST(leader_with_an_unsynced_write_never_waits)
{
    struct world *world = world_new(WITH_THREADS);
    world->commit.queue.delay.expected = UINT64_MAX; /* more writers than will ever come */
    make_next_delay_endless(world);

    write_blocking(world, "u"); /* would hang */

    ck_assert_str_eq(world->frames, "[u]");
    world_free(world);
}

static bool next_leader_would_wait(struct world *world)
{
    return !commit_delay_all_arrived(&world->commit.queue.delay, world->commit.queue.pushed);
}

/* They could not share its sync anyway. "a!" is a synced put. */
TEST(leader_does_not_wait_for_writers_that_would_not_fit_into_its_group)
{
    struct world *world = world_new(WITHOUT_THREADS);
    write_blocking(world, "a!");
    ck_assert(next_leader_would_wait(world)); /* until that writer is back */

    world->commit.queue_bytes_max = SIZE_MAX;
    world->commit.queue.bytes =
        world->core.options.group_bytes; /* as if a full group were queued */
    write_blocking(world, "a!");

    ck_assert(!next_leader_would_wait(world));
    world->commit.queue.bytes = 0;
    world_free(world);
}

/* An idle store must still notice changes to its files. If it does not, this test hangs. */
TEST(idle_commit_thread_does_housekeeping_again_and_again)
{
    const unsigned several = 3;
    struct world *world = world_new(WITH_THREADS);
    world->commit.housekeeping = housekeep; /* counts its calls in `housekept` */
    world->commit.sleep_ms_max = 1;

    must_ok(commit_start(&world->commit));

    while (atomic_load(&world->housekept) < several)
        sleep_us(1000);
    world_free(world);
}

/* A writer may get the queue's lock just when the commit thread's wait of 50 ms has timed out, so
 * that its signal wakes nobody. The test delays a request at that moment, as that writer would. If
 * it misses the moment, it passes. */
TEST(commit_thread_does_not_sleep_on_a_delayed_write_whose_signal_came_after_its_timeout)
{
    struct world *world = world_new(WITH_THREADS);
    struct commit *commit = &world->commit;
    struct varve_write_request request = {.receiver = &world->receiver};
    must_ok(varve_batch_new(&request.batch));
    must_ok(varve_batch_put(request.batch, varve_slice_str("a"), varve_slice_str("")));
    must_ok(batch_seal(request.batch, &pending_of(&request)->sealed));
    request_take(&request);
    commit->sleep_ms_max = 3600 * 1000;
    world->stall.debt_percent = 100; /* without a debt, the delay would end at once */
    must_ok(commit_start(commit));
    sleep_us(25000);

    mutex_lock(&commit->queue.lock);
    sleep_us(50000);
    ck_assert(slowdown_delay(&commit->queue.slowdown, &request, /* delay_us */ 100000,
                             /* keeps_order */ false, env_mono_us(world->core.env)));
    commit->queue.wake_requested = true;
    commit->queue.thread_sleeps = false;
    cond_broadcast(&commit->queue.wake);
    mutex_unlock(&commit->queue.lock);

    while (atomic_load(&world->read_state.visible) == LAST_SEQUENCE_BEFORE)
        sleep_us(1000);
    world_free(world);
    varve_batch_free(request.batch);
}

/*
 * Turns.
 */

/* The source of the turns. The test has built the batches beforehand. */
static void take_some_requests(struct commit_source *source, struct commit_turn *turn)
{
    struct world *world = container_of(source, struct world, source);
    for (enum commit_turn_queue queue = 0; queue < COMMIT_TURN_QUEUES; queue++) {
        size_t taken = 0;
        while (taken < world->requests_per_turn && commit_turn_next(turn, queue) != NULL)
            taken++;
    }
    if (world->during_turn != NULL)
        world->during_turn(world, turn);
}

static struct varve_write_request submitted[MEMBERS_MAX];
static size_t submitted_count;

/* Submits a request in the notation of request_init. With "^" before it, it waits for a turn: "^."
 * only reads, and finds nothing, and "^#" has a batch that is not valid. With "+" instead, it is a
 * long one, and with "<" it goes first. */
static void submit(struct world *world, const char *text)
{
    must(submitted_count < MEMBERS_MAX);
    struct varve_write_request *request = &submitted[submitted_count++];
    const bool awaits_turn = *text == '^' || *text == '+' || *text == '<';
    *request = (struct varve_write_request){.receiver = &world->receiver};
    if (strcmp(text, "^.") == 0)
        request->status = VARVE_NOT_FOUND;
    else if (strcmp(text, "^#") == 0)
        must_ok(varve_batch_new(&request->batch));
    else
        request_init(request, text + awaits_turn);

    if (awaits_turn)
        commit_submit_for_turn(&world->commit, &world->source, request,
                               *text == '+' ? COMMIT_TURN_LONG : COMMIT_TURN_SHORT,
                               /* goes_first */ *text == '<');
    else
        must_ok(commit_submit(&world->commit, request));
}

/* Submits the requests, and only then starts the commit thread. Returns once all are delivered. */
static void commit_with_turns(struct world *world, const char *requests)
{
    char text[64], *next = text;
    snprintf(text, sizeof text, "%s", requests);
    world->source.build = take_some_requests;
    if (world->requests_per_turn == 0)
        world->requests_per_turn = MEMBERS_MAX;
    for (char *request; (request = strsep(&next, " ")) != NULL;)
        submit(world, request);

    must_ok(commit_start(&world->commit));
    for (bool has_leader = true; has_leader; sleep_us(100)) {
        mutex_lock(&world->commit.queue.lock);
        has_leader = world->commit.queue.has_leader;
        mutex_unlock(&world->commit.queue.lock);
    }
    commit_stop(&world->commit);
    while (submitted_count > 0)
        varve_batch_free(submitted[--submitted_count].batch);
}

static void submit_put_of_z_once(struct world *world, struct commit_turn *turn)
{
    world->during_turn = NULL;
    submit(world, "z");
}

/* As the first write does after a recovery on a full disk. */
static void skip_revisions(struct world *world, struct commit_turn *turn)
{
    atomic_fetch_add(&world->read_state.visible, 100);
}

static const struct turn_case {
    const char *name;
    const char *requests, *frames, *results;
    enum varve_status room, write;
    size_t requests_per_turn; /* from each queue; 0: all */
    void (*during_turn)(struct world *world, struct commit_turn *turn);
} turn_cases[] = {
    {"a turn goes first, and shares its frame", "a ^b ^c!", "[bca]!", "1 2 3 "},
    {"conditions see the turn's writes", "a?b c=b ^b", "[bc]", "1 CONFLICT 2 "},
    {"a request without a batch keeps its status", "^. ^a ^.", "[a]", "NOT_FOUND 1 NOT_FOUND "},
    {"a turn without batches writes no frame", "^.", "", "NOT_FOUND "},
    {"what a turn leaves goes into the next", "^a ^b ^c", "[ab][c]", "1 2 3 ",
     .requests_per_turn = 2},
    {"a request that returns goes first", "^a <b", "[ba]", "1 2 "},
    {"short and long requests have a queue each", "+a +b +c ^d", "[da][b][c]", "1 2 3 4 ",
     .requests_per_turn = 1},
    {"a write that is newer than the turn's time waits", "^a b", "[ab][z]", "1 2 3 ",
     .during_turn = submit_put_of_z_once},
    {"a refused batch pauses the rest of its turn only", "^a ^# ^b ^. c", "[ac]",
     "1 INVALID PAUSED PAUSED 2 "},
    {"a refused batch pauses a request that only reads", "^# ^.", "", "INVALID PAUSED "},
    {"a full disk pauses the deletes after a put", "^-a ^b ^-c ^d -e", "[-a-e]",
     "1 NO_SPACE PAUSED NO_SPACE 2 ", .room = VARVE_NO_SPACE},
    {"a failed sync pauses a request that may have read it", "^. ^a! ^.", "[a]!",
     "NOT_FOUND OUTCOME_UNKNOWN PAUSED ", .write = VARVE_OUTCOME_UNKNOWN},
    {"skipped revisions pause the whole turn", "^a b", "[b]", "PAUSED 101 ",
     .during_turn = skip_revisions},
};

/* The notation is that of `submit`, write_frame and deliver. Results are in order of delivery. */
TEST_EACH(turn_commits_only_what_does_not_depend_on_a_failure, row, turn_cases)
{
    struct world *world = world_new(WITH_THREADS);
    world->room = row->room;
    world->write = row->write;
    world->requests_per_turn = row->requests_per_turn;
    world->during_turn = row->during_turn;

    commit_with_turns(world, row->requests);

    ck_assert_str_eq(world->frames, row->frames);
    ck_assert_str_eq(world->results, row->results);
    ck_assert_uint_eq(atomic_load(&world->stall.busy_since_us), 0); /* no write counts as waiting */
    world_free(world);
}

#define LONG_TURN_US 50000u

static uint64_t turn_began_us[2];

static void take_long_while_a_write_waits(struct world *world, struct commit_turn *turn)
{
    const bool is_first = turn_began_us[0] == 0;
    turn_began_us[is_first ? 0 : 1] = monotonic_us();
    if (!is_first)
        return;
    submit(world, "z");
    sleep_us(LONG_TURN_US);
}

/* The time counts even after that write is done, because its client may be about to send more. */
TEST(after_a_turn_for_which_a_write_has_waited_the_next_one_waits_as_long)
{
    struct world *world = world_new(WITH_THREADS);
    world->requests_per_turn = 1;
    world->during_turn = take_long_while_a_write_waits;

    commit_with_turns(world, "^a ^b");

    ck_assert_str_eq(world->frames, "[a][z][b]");
    ck_assert_uint_ge(turn_began_us[1] - turn_began_us[0], 2 * LONG_TURN_US);
    world_free(world);
}

/*
 * The read time.
 */

#define SYNC_MS 100u
#define SOON_MS 50u     /* an expiry that falls into the sync */
#define LATER_MS 60000u /* one that no hold could reach */

static uint64_t expires_ms, lag_ms;

static void sync_slowly_and_measure_lag(struct world *world)
{
    crash_env_pass_ms(world->crash, SYNC_MS);
    lag_ms = core_store_time_ms(&world->core) - core_read_time_ms(&world->core);
}

static void read_expiring_key(struct world *world, struct commit_turn *turn)
{
    turn->earliest_expiry = expiry_mark(expires_ms);
}

static const struct hold {
    const char *name;
    const char *request;
    uint64_t lifetime_ms, lag_ms;
} holds[] = {
    {"a condition on a key that expires soon", "a=k", SOON_MS, .lag_ms = SYNC_MS},
    {"a condition on a key that expires later", "a=k", LATER_MS, .lag_ms = 0},
    {"a condition on another key", "a?b", SOON_MS, .lag_ms = 0},
    {"a turn that reads a key that expires soon", "^a", SOON_MS, .lag_ms = SYNC_MS},
    {"a turn that reads a key that expires later", "^a", LATER_MS, .lag_ms = 0},
};

TEST_EACH(readers_time_stands_still_only_while_a_commit_relies_on_an_expiring_key, hold, holds)
{
    struct world *world = world_new(WITH_THREADS);
    expires_ms = core_store_time_ms(&world->core) + hold->lifetime_ms;
    world->core.gauges.saved_time_ms = UINT64_MAX; /* there is no manifest to save the time in */
    const struct batch_op put = {
        .kind = ENTRY_PUT, .key = varve_slice_str("k"), .attributes.expires_at_ms = expires_ms};
    must_ok(memtable_reserve(world->memtable, 1, put.key.size + put_header_size(&put.attributes)));
    memtable_add(world->memtable, LAST_SEQUENCE_BEFORE, &put);
    world->during_turn = read_expiring_key;
    world->during_write = sync_slowly_and_measure_lag;

    commit_with_turns(world, hold->request);

    ck_assert_str_eq(world->results, "1 ");
    ck_assert_uint_eq(lag_ms, hold->lag_ms);
    ck_assert_uint_eq(core_read_time_ms(&world->core), core_store_time_ms(&world->core));
    world_free(world);
}
