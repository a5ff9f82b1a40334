/*
 * Tests conditional writes when a flush invalidates the read of the checked key, and reads fail.
 *
 * A memtable holds only a few writes, so most requests must read their keys again at commit. Each
 * table read fails in turn, with an I/O error, a short read or a changed byte. The fault occurs
 * once, periodically or permanently. In each case:
 * - Each request is delivered exactly once.
 * - The writes of acknowledged requests are visible, and their conditions were true in the order of
 *   revisions.
 * - The writes of refused requests are never visible.
 * - A conflict reports a revision that the key really had.
 */
#include <inttypes.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "budget.h"
#include "crash_env.h"
#include "engine/write/batch.h"
#include "fault_env.h"
#include "must.h"
#include "store_rig.h"
#include "suite.h"

#define KEYS 6u
#define ROUNDS 14u
#define SLOTS 16u
#define VALUE_BYTES 1500u
#define MEMTABLE_ENTRIES 2u
#define GROUP_BYTES 4096u

enum submission { SUBMIT_BLOCKING, SUBMIT_ASYNC, SUBMIT_LIST, SUBMISSIONS };

/* A put of one key, optionally conditional on the revision of the same or another key. */
struct slot {
    struct varve_write_request request; /* must be the first member */
    unsigned key, checked;              /* keys to put and check; checked == KEYS: no condition */
    uint64_t expected;                  /* expected revision of the checked key */
    uint64_t number;                    /* the number stored in the value */
    unsigned returned;                  /* how often the result was delivered */
};

struct key_model {
    uint64_t revision, number; /* both 0 if the key is absent */
};

struct world {
    char name[96];
    struct crash_env *crash;
    struct fault_env *fault;
    struct varve_db *db;
    struct prng prng;
    struct varve_write_receiver receivers[2];
    struct slot slots[SLOTS];
    struct key_model keys[KEYS];
    uint64_t number, conflicts, failed, rereads;
};

#define EXPECT(world, condition, ...)                                                              \
    do {                                                                                           \
        if (!(condition)) {                                                                        \
            fprintf(stderr, "%s: ", (world)->name);                                                \
            ck_abort_msg(__VA_ARGS__);                                                             \
        }                                                                                          \
    } while (0)

static void deliver(struct varve_write_receiver *receiver, struct varve_write_request *list)
{
    while (list != NULL) {
        struct slot *slot = (struct slot *)list;
        must(list->receiver == receiver);
        slot->returned++;
        list = list->next;
    }
}

static void store_open(struct world *world)
{
    struct varve_options options;
    rig_options(&options);
    options.max_memtables = 2;
    options.group_bytes = GROUP_BYTES;
    options.level0_trigger = 4;
    options.max_open_tables = 16;
    world->db = rig_open(fault_env_env(world->fault), &options);
    /* Set after the open, which would reject such a small value. */
    world->db->core.options.memtable_entries = MEMTABLE_ENTRIES;
}

static void slot_fill(struct world *world, struct slot *slot)
{
    uint8_t value[VALUE_BYTES] = {0};
    struct varve_batch *batch = slot->request.batch;
    varve_batch_clear(batch);
    *slot = (struct slot){
        .request = {.batch = batch, .sync = VARVE_SYNC_OFF},
        .key = (unsigned)prng_below(&world->prng, KEYS),
        .checked = (unsigned)prng_below(&world->prng, KEYS + 1),
        .number = ++world->number,
    };
    memcpy(value, &slot->number, sizeof slot->number);
    must_ok(varve_batch_put(batch, rig_letter_key(slot->key), varve_slice_of(value, sizeof value)));
    if (slot->checked == KEYS)
        return;
    slot->expected = world->keys[slot->checked].revision;
    if (prng_chance(&world->prng, 15))
        slot->expected += 1000000; /* a revision that the key never has */
    must_ok(varve_batch_check(batch, &(struct varve_check){.key = rig_letter_key(slot->checked),
                                                           .kind = VARVE_CHECK_IS,
                                                           .revisions = &slot->expected,
                                                           .revision_count = 1}));
}

static void slot_submit_async(struct world *world, struct slot *slot)
{
    enum varve_status status = varve_write_async(world->db, &slot->request);
    if (status == VARVE_OK)
        return;
    slot->request.status = status;
    slot->returned++;
}

/* Submits the writes as one non-blocking list. Each write that gets VARVE_WOULD_BLOCK is then
 * resubmitted on its own, and may block. */
static void slots_submit_list(struct world *world, size_t count)
{
    for (size_t i = 0; i + 1 < count; i++)
        world->slots[i].request.next = &world->slots[i + 1].request;
    varve_write_async_list(world->db, &world->slots[0].request);
    for (size_t i = 0; i < count; i++) {
        struct slot *slot = &world->slots[i];
        if (slot->returned != 1 || slot->request.status != VARVE_WOULD_BLOCK)
            continue;
        slot->returned = 0;
        slot_submit_async(world, slot);
    }
}

static void slots_submit(struct world *world, enum submission submission, size_t count)
{
    for (size_t i = 0; i < count; i++) {
        struct varve_write_request *request = &world->slots[i].request;
        request->receiver = &world->receivers[prng_below(&world->prng, 2)];
        if (submission == SUBMIT_ASYNC)
            slot_submit_async(world, &world->slots[i]);
        if (submission != SUBMIT_BLOCKING)
            continue;
        request->status =
            varve_write(world->db, request->batch, VARVE_SYNC_OFF, &request->revision);
        world->slots[i].returned++;
    }
    if (submission == SUBMIT_LIST)
        slots_submit_list(world, count);
}

/* The committed write with the lowest revision above `revision`, or NULL. */
static struct slot *next_accepted(struct world *world, size_t count, uint64_t revision)
{
    struct slot *next = NULL;
    for (size_t i = 0; i < count; i++) {
        struct slot *slot = &world->slots[i];
        if (slot->request.status == VARVE_OK && slot->request.revision > revision &&
            (next == NULL || slot->request.revision < next->request.revision))
            next = slot;
    }
    return next;
}

/* Whether `key` had this revision at any time during the round. */
static bool was_revision(const struct world *world, const struct key_model before[KEYS],
                         size_t count, unsigned key, uint64_t revision)
{
    bool was = before[key].revision == revision;
    for (size_t i = 0; i < count; i++)
        was = was || (world->slots[i].request.status == VARVE_OK && world->slots[i].key == key &&
                      world->slots[i].request.revision == revision);
    return was;
}

static void expect_refusal_is_justified(struct world *world, const struct slot *slot,
                                        const struct key_model before[KEYS], size_t count)
{
    enum varve_status status = slot->request.status;
    uint64_t current = 0;
    if (status == VARVE_CONFLICT) {
        EXPECT(world, slot->checked < KEYS, "a conflict without a condition");
        EXPECT(world, !varve_batch_check_held(slot->request.batch, 0, &current),
               "a conflict of a condition that held");
        EXPECT(world, current != slot->expected, "a conflict with the expected revision");
        EXPECT(world, was_revision(world, before, count, slot->checked, current),
               "a conflict with revision %" PRIu64 ", which the key never had", current);
        world->conflicts++;
        return;
    }
    EXPECT(world, fault_env_selected_calls(world->fault) > 0, "a write returns %s without a fault",
           varve_status_name(status));
    EXPECT(world,
           status == VARVE_IO || status == VARVE_CORRUPT || status == VARVE_READ_ONLY ||
               status == VARVE_BUSY,
           "a write returns %s", varve_status_name(status));
    world->failed++;
}

/* Applies the committed writes to the model in revision order, and checks that the condition of
 * each held when it committed. Also checks the refused writes, and that each result arrived
 * once. */
static void expect_results_fit_model(struct world *world, size_t count)
{
    struct key_model before[KEYS];
    uint64_t revision = 0, accepted = 0;
    memcpy(before, world->keys, sizeof before);
    for (size_t i = 0; i < count; i++)
        EXPECT(world, world->slots[i].returned == 1, "a request was delivered %u times",
               world->slots[i].returned);
    for (struct slot *slot; (slot = next_accepted(world, count, revision)) != NULL; accepted++) {
        revision = slot->request.revision;
        EXPECT(world,
               slot->checked == KEYS || world->keys[slot->checked].revision == slot->expected,
               "revision %" PRIu64 " was committed although its condition is false", revision);
        world->keys[slot->key] = (struct key_model){revision, slot->number};
    }
    for (size_t i = 0; i < count; i++)
        if (world->slots[i].request.status != VARVE_OK)
            expect_refusal_is_justified(world, &world->slots[i], before, count);
        else
            accepted--;
    EXPECT(world, accepted == 0, "a revision was used twice");
}

static void expect_keys_equal_model(struct world *world)
{
    for (unsigned key = 0; key < KEYS; key++) {
        struct varve_value value = {0};
        uint64_t number = 0;
        enum varve_status status = varve_get(world->db, rig_letter_key(key), NULL, &value);
        if (status != VARVE_OK && status != VARVE_NOT_FOUND) {
            EXPECT(world, fault_env_selected_calls(world->fault) > 0,
                   "a read returns %s without a fault", varve_status_name(status));
            continue;
        }
        if (status == VARVE_OK)
            memcpy(&number, value.data.data, sizeof number);
        EXPECT(world,
               number == world->keys[key].number && value.revision == world->keys[key].revision,
               "key %u has the value of write %" PRIu64 ", not %" PRIu64, key, number,
               world->keys[key].number);
        varve_value_release(&value);
    }
}

static void round_run(struct world *world)
{
    enum submission submission = (enum submission)prng_below(&world->prng, SUBMISSIONS);
    size_t count = 1 + prng_below(&world->prng, SLOTS);
    for (size_t i = 0; i < count; i++)
        slot_fill(world, &world->slots[i]);
    slots_submit(world, submission, count);
    for (size_t i = 0; i < count; i++)
        world->rereads += world->slots[i].request.batch->conditions.reads > 1;
    expect_results_fit_model(world, count);
    expect_keys_equal_model(world);
    for (uint64_t steps = prng_below(&world->prng, 4); steps > 0; steps--)
        (void)db_step(world->db);
}

/* Added to the seed. The test increases it until the workload causes rereads and conflicts. */
static uint64_t script;
#define SCRIPTS_MAX 20u

/* Executes the random workload once and returns the number of table reads. */
static uint64_t run_workload_and_check_each_write(const struct fault_rule *rule, const char *name,
                                                  struct world *ret_sum)
{
    struct world *world = must_calloc(1, sizeof *world);
    snprintf(world->name, sizeof world->name, "%s at %" PRIu64 "%s", name, rule->nth_call,
             rule->is_permanent ? " permanently"
             : rule->every > 0  ? " and repeatedly"
                                : "");
    world->prng = prng_make(number_from_environment("VARVE_SEED", 1) + script);
    world->crash = crash_env_new(1);
    world->fault = fault_env_new(crash_env_env(world->crash));
    for (size_t i = 0; i < 2; i++)
        world->receivers[i].deliver = deliver;
    for (size_t i = 0; i < SLOTS; i++)
        must_ok(varve_batch_new(&world->slots[i].request.batch));
    store_open(world);
    fault_env_set_rule(world->fault, rule);
    for (unsigned i = 0; i < ROUNDS; i++)
        round_run(world);
    uint64_t reads = fault_env_matched_calls(world->fault);
    fault_env_set_rule(world->fault, NULL);
    expect_keys_equal_model(world);
    (void)varve_close(world->db); /* fails if the store is read-only */
    store_open(world);
    expect_keys_equal_model(world);
    must_ok(varve_close(world->db));
    ret_sum->rereads += world->rereads;
    ret_sum->conflicts += world->conflicts;
    ret_sum->failed += world->failed;
    for (size_t i = 0; i < SLOTS; i++)
        varve_batch_free(world->slots[i].request.batch);
    fault_env_free(world->fault);
    crash_env_free(world->crash);
    free(world);
    return reads;
}

static const struct read_fault {
    const char *name;
    enum varve_status status;
    enum fault_read read;
} read_faults[] = {
    {"EIO", VARVE_IO, FAULT_READ_WHOLE},
    {"short reads", VARVE_OK, FAULT_READ_SHORT},
    {"damaged reads", VARVE_OK, FAULT_READ_DAMAGED},
};

/* Chooses a workload in which requests read their keys again and conflict. Returns the number of
 * its table reads. `rule` must select none of them. */
static uint64_t choose_workload_and_count_reads(const struct fault_rule *rule, const char *name,
                                                struct world *totals)
{
    uint64_t reads = run_workload_and_check_each_write(rule, name, totals);
    for (script = 0; (totals->rereads == 0 || totals->conflicts == 0) && script < SCRIPTS_MAX;) {
        script++;
        reads = run_workload_and_check_each_write(rule, name, totals);
    }
    ck_assert_uint_gt(totals->rereads, 0);
    ck_assert_uint_gt(totals->conflicts, 0);
    return reads;
}

/* The memtables are so small that most conditional writes have to read their keys from tables
 * again. Each of those reads fails in turn. Every request must be answered exactly once, and be
 * visible if and only if it was acknowledged, with a condition that was true. */
TEST_EACH(conditional_writes_stay_correct_whichever_table_read_fails, fault, read_faults)
{
    static const struct {
        bool is_permanent;
        uint64_t every;
    } recurrences[] = {{.is_permanent = false}, {.is_permanent = true}, {.every = 3}};
    struct fault_rule rule = {.operations = FAULT_READ,
                              .pattern = "*.sst",
                              .nth_call = UINT64_MAX, /* no read fails yet */
                              .status = fault->status,
                              .read = fault->read};
    struct world totals = {0};
    const uint64_t reads = choose_workload_and_count_reads(&rule, fault->name, &totals);
    ck_assert_uint_eq(totals.failed, 0);

    const uint64_t sampled_reads = budget_choose(4, 40, 100000), stride = reads / sampled_reads + 1;
    uint64_t runs = 0;
    for (rule.nth_call = 1 + budget_offset(stride); rule.nth_call <= reads; rule.nth_call += stride)
        for (size_t i = 0; i < COUNT_OF(recurrences); i++, runs++) {
            rule.is_permanent = recurrences[i].is_permanent;
            rule.every = recurrences[i].every;
            run_workload_and_check_each_write(&rule, fault->name, &totals);
        }

    ck_assert_uint_gt(totals.failed, 0); /* the faults have reached some writes */
    printf("%s: %" PRIu64 " reads, %" PRIu64 " runs, %" PRIu64
           " requests read their keys again, %" PRIu64 " conflicts, %" PRIu64 " failures\n",
           fault->name, reads, runs, totals.rereads, totals.conflicts, totals.failed);
}
