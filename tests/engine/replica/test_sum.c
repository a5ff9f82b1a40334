/* The sums that a replica makes when it applies an entry. */
#include "format/replica.h"
#include "full_disk_rig.h"
#include "suite.h"

#define BATCHES_MAX 8u

static struct fixture f;
static struct varve_batch *batch;
static struct varve_applied batches[BATCHES_MAX];
static size_t count; /* of the batches that the next entry has so far */

static struct varve_position position(void)
{
    struct varve_position applied = {0};
    ck_assert(varve_replica_position(f.db, &applied, NULL));
    return applied;
}

static void propose(void)
{
    struct varve_proposal proposal = {0};
    ck_ok(varve_batch_encode(f.db, batch, &proposal));
    ck_ok(varve_batch_decode(batches[count++].batch, proposal.bytes));
    varve_batch_clear(batch);
}

static void propose_put(struct varve_slice value)
{
    ck_ok(varve_batch_put(batch, varve_slice_str("n"), value));
    propose();
}

static void propose_sum(int64_t amount, uint64_t ttl_ms)
{
    const struct varve_attributes attributes = {
        .expires_at_ms = ttl_ms != 0 ? varve_expiry_after_ms(f.db, ttl_ms) : 0};
    ck_ok(varve_batch_put_with(batch, varve_slice_str("n"), varve_slice_str(""), &attributes));
    varve_batch_make_sum(batch, amount);
    propose();
}

static enum varve_status try_apply(uint64_t later_ms)
{
    struct varve_position next = {position().version + 1, .time_ms = position().time_ms + later_ms};
    return varve_apply(f.db, &next, batches, count);
}

static void apply(uint64_t later_ms)
{
    ck_ok(try_apply(later_ms));
    count = 0;
}

static void expect_sum(size_t index, int64_t number)
{
    ck_ok(batches[index].status);
    ck_assert_int_eq(varve_batch_sum(batches[index].batch).number, number);
}

static void expect_refusal(size_t index, enum varve_sum_outcome outcome)
{
    ck_status(batches[index].status, VARVE_CONFLICT);
    ck_assert_int_eq(varve_batch_sum(batches[index].batch).outcome, outcome);
}

TEST(a_sum_sees_the_earlier_batches_of_its_entry)
{
    propose_sum(5, 0);
    propose_sum(-7, 0);
    propose_put(varve_slice_str("40"));
    propose_sum(2, 0);
    ck_ok(varve_batch_delete(batch, varve_slice_str("n")));
    propose();
    propose_sum(1, 0);
    apply(0);
    expect_sum(0, 5);
    expect_sum(1, -2);
    expect_sum(3, 42);
    expect_sum(5, 1);

    rig_flush(f.db);
    propose_sum(1, 0);
    apply(0);
    rig_expect_value(f.db, "n", "2");
}

TEST(a_refused_sum_leaves_its_neighbours_alone)
{
    propose_put(varve_slice_str("1.5"));
    propose_sum(1, 0);
    propose_put(varve_slice_str("1"));
    propose_sum(INT64_MAX, 0);
    propose_sum(1, 0);
    apply(0);
    expect_refusal(1, VARVE_SUM_NOT_A_NUMBER);
    expect_refusal(3, VARVE_SUM_OVERFLOWS);
    expect_sum(4, 2);
}

TEST(a_sum_keeps_the_expiry_and_begins_anew_after_it)
{
    propose_sum(1, 1000);
    apply(0);
    propose_sum(1, 0);
    apply(500);
    propose_sum(1, 5000);
    apply(499);
    expect_sum(0, 3);
    propose_sum(1, 0);
    apply(1);
    expect_sum(0, 1);
    apply(100000);
    rig_expect_value(f.db, "n", "1");
}

TEST(a_long_value_is_not_read)
{
    static uint8_t value[200000];
    memset(value, '1', sizeof value);
    propose_put(varve_slice_of(value, sizeof value));
    apply(0);
    rig_flush(f.db);

    const uint64_t before = rig_stats(f.db).block_reads;
    propose_sum(1, 0);
    apply(0);
    expect_refusal(0, VARVE_SUM_NOT_A_NUMBER);
    ck_assert_uint_le(rig_stats(f.db).block_reads, before + 1);
}

TEST(an_entry_that_is_applied_again_adds_once)
{
    propose_sum(1, 0);
    propose_sum(1, 0);
    ck_ok(try_apply(0));
    fixture_cut_power(&f, CRASH_LOSE_UNSYNCED);
    fixture_open(&f);
    ck_assert_uint_eq(position().version, 0);
    apply(0);
    rig_expect_value(f.db, "n", "2");
}

TEST(only_a_replica_takes_a_sum_and_only_of_one_put)
{
    struct varve_proposal proposal = {0};
    ck_ok(varve_batch_delete(batch, varve_slice_str("n")));
    varve_batch_make_sum(batch, 1);
    ck_status(varve_batch_encode(f.db, batch, &proposal), VARVE_INVALID);

    struct varve_db *plain = NULL;
    varve_batch_clear(batch);
    ck_ok(varve_batch_put(batch, varve_slice_str("n"), varve_slice_str("")));
    varve_batch_make_sum(batch, 1);
    ck_ok(db_open("/plain", &f.options, f.env, true, &plain, NULL));
    ck_status(varve_write(plain, batch, VARVE_SYNC_OFF, NULL), VARVE_INVALID);
    ck_ok(varve_close(plain));
}

static void setup(void)
{
    fixture_open_new_store(&f);
    fixture_close(&f);
    install_ticking_clock(f.env);
    f.options.replica = true;
    fixture_open(&f);
    ck_ok(varve_replica_begin(f.db));
    ck_ok(varve_batch_new(&batch));
    for (size_t i = 0; i < BATCHES_MAX; i++)
        ck_ok(varve_batch_new(&batches[i].batch));
    count = 0;
}

static void teardown(void)
{
    varve_batch_free(batch);
    for (size_t i = 0; i < BATCHES_MAX; i++)
        varve_batch_free(batches[i].batch);
    fixture_deinit(&f);
}

int main(void)
{
    return suite_run(setup, teardown);
}
