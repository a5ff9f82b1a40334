/* Sums: batches that add an amount to the decimal value of a key when a replica applies them. The
 * main counter is the key "n", which is absent at first. */
#include "engine/replica/api.h"
#include "engine/replica/counter_increment.h"
#include "full_disk_rig.h"
#include "replica_steps.h"
#include "suite.h"

#define BATCHES_MAX 8u

static struct fixture f;
static struct varve_batch *batch;
static struct varve_applied batches[BATCHES_MAX];
static size_t count; /* of the batches that the next entry has so far */

/* The queue_ functions add a batch to the next entry. They return where its result will be. */
static const struct varve_applied *queue_batch(void)
{
    ck_ok(send_through_log(f.db, batch, batches[count].batch));
    return &batches[count++];
}

static void queue_put(const char *value)
{
    ck_ok(varve_batch_put(batch, varve_slice_str("n"), varve_slice_str(value)));
    queue_batch();
}

static void queue_delete(void)
{
    ck_ok(varve_batch_delete(batch, varve_slice_str("n")));
    queue_batch();
}

static const struct varve_applied *queue_add_with(int64_t amount,
                                                  struct varve_attributes attributes)
{
    ck_ok(varve_batch_put_with(batch, varve_slice_str("n"), varve_slice_str(""), &attributes));
    ck_ok(varve_batch_make_increment(batch, amount));
    return queue_batch();
}

static const struct varve_applied *queue_add(int64_t amount)
{
    return queue_add_with(amount, (struct varve_attributes){0});
}

static struct varve_attributes expiring_after_ms(uint64_t ttl_ms)
{
    return (struct varve_attributes){.expires_at_ms = varve_expiry_after_ms(f.db, ttl_ms)};
}

static void apply_entry_and_keep_it_queued(uint64_t time_ms)
{
    struct varve_position next = {applied_position(f.db).version + 1, .time_ms = time_ms};
    ck_ok(varve_apply(f.db, &next, batches, count));
}

static void apply_entry_at(uint64_t time_ms)
{
    apply_entry_and_keep_it_queued(time_ms);
    count = 0;
}

static void apply_entry(void)
{
    apply_entry_at(applied_position(f.db).time_ms);
}

static void expect_sum(const struct varve_applied *applied, int64_t number)
{
    ck_ok(applied->status);
    ck_assert_int_eq(varve_batch_increment_result(applied->batch, 0).number, number);
}

static void expect_refusal(const struct varve_applied *applied,
                           enum varve_increment_outcome outcome)
{
    ck_status(applied->status, VARVE_CONFLICT);
    ck_assert_int_eq(varve_batch_increment_result(applied->batch, 0).outcome, outcome);
}

/* All batches change the counter "n". An absent counter counts as 0. */
TEST(increment_sees_the_earlier_batches_of_its_entry_and_values_in_tables)
{
    const struct varve_applied *first = queue_add(5);
    const struct varve_applied *after_sum = queue_add(-7);
    queue_put("40");
    const struct varve_applied *after_put = queue_add(2);
    queue_delete();
    const struct varve_applied *after_delete = queue_add(1);

    apply_entry();

    expect_sum(first, 5);
    expect_sum(after_sum, 5 - 7);
    expect_sum(after_put, 40 + 2);
    expect_sum(after_delete, 1);

    rig_flush(f.db);
    queue_add(1);
    apply_entry();
    rig_expect_value(f.db, "n", "2");
}

/* All batches change the same counter. */
TEST(refused_sum_changes_nothing_for_the_other_batches_of_its_entry)
{
    queue_put("1.5");
    const struct varve_applied *to_fraction = queue_add(1);
    queue_put("1");
    const struct varve_applied *too_much = queue_add(INT64_MAX);
    const struct varve_applied *last = queue_add(1);

    apply_entry();

    expect_refusal(to_fraction, VARVE_INCREMENT_NOT_A_NUMBER);
    expect_refusal(too_much, VARVE_INCREMENT_OVERFLOWS);
    expect_sum(last, 1 + 1);
}

/* A rate limit counts this way. The expiry of an increment applies only if it creates the counter
 * "n". */
TEST(increment_keeps_the_expiry_of_its_counter_and_begins_anew_after_it)
{
    const uint64_t ttl_ms = 1000, start_ms = applied_position(f.db).time_ms;
    queue_add_with(1, expiring_after_ms(ttl_ms));
    apply_entry_at(start_ms);

    /* Neither an increment without an expiry, nor one with a later expiry, prolongs the counter's
     * life. */
    queue_add(1);
    apply_entry_at(start_ms + ttl_ms / 2);
    const struct varve_applied *just_before = queue_add_with(1, expiring_after_ms(5 * ttl_ms));
    apply_entry_at(start_ms + ttl_ms - 1);
    expect_sum(just_before, 1 + 1 + 1);

    /* This sum creates a new counter, which does not expire. */
    const struct varve_applied *at_expiry = queue_add(1);
    apply_entry_at(start_ms + ttl_ms);
    expect_sum(at_expiry, 1);
    apply_entry_at(start_ms + 101 * ttl_ms);
    rig_expect_value(f.db, "n", "1");
}

/* The entry's data block has the size of the value, which is enough to refuse the sum. */
TEST(increment_does_not_read_a_value_that_is_too_long_to_be_a_number)
{
    static char digits[200000 + 1];
    memset(digits, '1', sizeof digits - 1);
    queue_put(digits);
    apply_entry();
    rig_flush(f.db);
    const uint64_t reads_before = rig_stats(f.db).block_reads;

    const struct varve_applied *sum = queue_add(1);
    apply_entry();

    expect_refusal(sum, VARVE_INCREMENT_NOT_A_NUMBER);
    ck_assert_uint_le(rig_stats(f.db).block_reads, reads_before + 1); /* not the value's block */
}

/* Applying an increment turns its batch into a put of the result. That must not affect a second
 * attempt.
 */
TEST(entry_that_is_applied_again_after_a_power_cut_adds_only_once)
{
    queue_add(1);
    queue_add(1);
    apply_entry_and_keep_it_queued(applied_position(f.db).time_ms);

    fixture_cut_power(&f, CRASH_LOSE_UNSYNCED);
    fixture_open(&f);
    ck_assert_uint_eq(applied_position(f.db).version, 0); /* the entry is lost */
    apply_entry();

    rig_expect_value(f.db, "n", "2");
}

TEST(increment_of_a_batch_without_a_put_is_invalid)
{
    const int64_t amount = 1;
    struct varve_proposal proposal = {0};
    ck_ok(varve_batch_delete(batch, varve_slice_str("n")));
    ck_ok(varve_batch_make_increment(batch, amount));

    ck_status(varve_batch_encode(f.db, batch, &proposal), VARVE_INVALID);
}

/*
 * Increments next to other operations.
 */

static void allow_mixed_batches(void)
{
    ck_ok(varve_replica_raise_format(f.db, MIXED_INCREMENTS_FORMAT));
}

static void add_put(const char *key, const char *value)
{
    ck_ok(varve_batch_put(batch, varve_slice_str(key), varve_slice_str(value)));
}

static void add_increment(const char *key, int64_t amount)
{
    add_put(key, "");
    ck_ok(varve_batch_make_increment(batch, amount));
}

static void require_absent(const char *key)
{
    const uint64_t absent = 0;
    ck_ok(varve_batch_check(
        batch, &(struct varve_check){varve_slice_str(key), VARVE_CHECK_IS, &absent, 1}));
}

static const struct neighbor {
    const char *name;
    bool is_check;
} neighbors[] = {{"put", false}, {"check", true}};

TEST_EACH(mixed_batch_is_not_encoded_before_format_is_raised, neighbor, neighbors)
{
    struct varve_proposal proposal = {0};
    add_increment("n", 1);
    if (neighbor->is_check)
        require_absent("other");
    else
        add_put("other", "");

    ck_assert(!varve_replica_can_mix_increments(f.db));
    ck_status(varve_batch_encode(f.db, batch, &proposal), VARVE_UNSUPPORTED);

    allow_mixed_batches();
    ck_assert(varve_replica_can_mix_increments(f.db));
    ck_ok(varve_batch_encode(f.db, batch, &proposal));
}

/* The node may have crashed before it told its peers of the new format. */
TEST(reopened_store_waits_for_format_to_be_raised_again)
{
    allow_mixed_batches();
    queue_put("1");
    apply_entry();
    rig_flush(f.db);

    fixture_close(&f);
    fixture_open(&f);

    ck_assert(!varve_replica_can_mix_increments(f.db));
}

/* Nodes that only know format 3 must be able to apply it. */
TEST(lone_increment_keeps_its_format_3_encoding)
{
    const uint8_t expected[] = {0 /* uncompressed */,
                                1 /* condition */,
                                3 /* its kind */,
                                /* the amount: */ 5,
                                0,
                                0,
                                0,
                                0,
                                0,
                                0,
                                0};
    struct varve_proposal proposal = {0};
    add_increment("n", 5);

    ck_ok(varve_batch_encode(f.db, batch, &proposal));

    ck_assert_mem_eq(proposal.bytes.data, expected, sizeof expected);
}

/* Sealing removes the first put of "twice" and that of "range/a", which moves both increments. */
TEST(increments_survive_removal_of_replaced_operations)
{
    allow_mixed_batches();
    queue_put("40");
    add_put("twice", "first");
    add_increment("n", 2);
    add_put("range/a", "");
    add_put("twice", "second");
    add_increment("m", -1);
    ck_ok(varve_batch_delete_range(batch, varve_slice_str("range/"), varve_slice_str("range0")));
    const struct varve_applied *mixed = queue_batch();

    apply_entry();

    expect_sum(mixed, 40 + 2);
    ck_assert_int_eq(varve_batch_increment_result(mixed->batch, 1).number, -1);
    rig_expect_value(f.db, "n", "42");
    rig_expect_value(f.db, "m", "-1");
    rig_expect_value(f.db, "twice", "second");
}

TEST(impossible_increment_rejects_its_whole_batch)
{
    allow_mixed_batches();
    add_put("word", "text");
    queue_batch();
    add_increment("n", 100);
    add_put("word2", "");
    add_increment("word", 1);
    const struct varve_applied *rejected = queue_batch();
    require_absent("word2");
    add_increment("n", 1);
    const struct varve_applied *next = queue_batch();

    apply_entry();

    ck_status(rejected->status, VARVE_CONFLICT);
    ck_assert_int_eq(varve_batch_increment_result(rejected->batch, 1).outcome,
                     VARVE_INCREMENT_NOT_A_NUMBER);
    expect_sum(next, 1);
    rig_expect_value(f.db, "word", "text");
}

/* The same deposit is in the log twice, as after a client's retry. */
TEST(failed_check_discards_increments)
{
    const struct varve_applied *deposits[2];
    allow_mixed_batches();
    for (size_t i = 0; i < ARRAY_COUNT(deposits); i++) {
        require_absent("marker");
        add_put("marker", "");
        add_increment("n", 100);
        deposits[i] = queue_batch();
    }

    apply_entry();

    expect_sum(deposits[0], 100);
    ck_status(deposits[1]->status, VARVE_CONFLICT);
    rig_expect_value(f.db, "n", "100");
}

TEST(increment_that_is_overwritten_is_invalid)
{
    struct varve_proposal proposal = {0};
    allow_mixed_batches();
    add_increment("n", 1);
    add_put("n", "5");

    ck_status(varve_batch_encode(f.db, batch, &proposal), VARVE_INVALID);
}

TEST(batch_has_limited_number_of_increments)
{
    for (unsigned i = 0; i < VARVE_BATCH_INCREMENTS_MAX; i++)
        add_increment((char[]){(char)('A' + i), '\0'}, 1);
    add_put("n", "");

    ck_status(varve_batch_make_increment(batch, 1), VARVE_TOO_LARGE);
}

/* The positions of the increments in an encoded batch that has ENCODED_PUTS puts. */
#define ENCODED_PUTS (VARVE_BATCH_INCREMENTS_MAX + 2)
static const struct encoded_positions {
    const char *name;
    int first, step, count;
    enum varve_status status;
} encoded_positions[] = {
    {"most allowed", 1, 1, VARVE_BATCH_INCREMENTS_MAX, VARVE_OK},
    {"too many", 1, 1, VARVE_BATCH_INCREMENTS_MAX + 1, VARVE_CORRUPT},
    {"repeated", 1, 0, 2, VARVE_CORRUPT},
    {"descending", 2, -1, 2, VARVE_CORRUPT},
    {"zero", 0, 1, 1, VARVE_CORRUPT},
    {"beyond the operations", ENCODED_PUTS, 1, 1, VARVE_CORRUPT},
};

TEST_EACH(decoder_validates_positions_of_increments, row, encoded_positions)
{
    const uint8_t uncompressed = 0, kind_with_position = 4;
    struct batch_sealed sealed = {0};
    struct buf encoded = {0};
    ck_ok(buf_append_byte(&encoded, uncompressed));
    ck_ok(buf_append_varint(&encoded, (uint64_t)row->count));
    for (int i = 0; i < row->count; i++) {
        ck_ok(buf_append_byte(&encoded, kind_with_position));
        ck_ok(buf_append_varint(&encoded, (uint64_t)(row->first + i * row->step)));
        ck_ok(buf_append_fixed64(&encoded, /* amount */ 1));
    }
    for (unsigned i = 0; i < ENCODED_PUTS; i++)
        add_put((char[]){(char)('A' + i), '\0'}, "");
    ck_ok(batch_seal(batch, &sealed));
    ck_ok(buf_append_slice(&encoded, sealed.bytes));

    ck_status(varve_batch_decode(batches[0].batch, buf_slice(&encoded)), row->status);
    buf_deinit(&encoded);
}

/* Only a replica computes sums. A plain store would write the put's empty value instead. */
TEST(plain_store_refuses_a_sum)
{
    const int64_t amount = 1;
    struct varve_db *plain = open_store_at(&f, "/plain");
    ck_ok(varve_batch_put(batch, varve_slice_str("n"), varve_slice_str("")));
    ck_ok(varve_batch_make_increment(batch, amount));

    ck_status(varve_write(plain, batch, VARVE_SYNC_OFF, NULL), VARVE_INVALID);
    ck_ok(varve_close(plain));
}

static void setup(void)
{
    fixture_open_new_store(&f);
    fixture_close(&f);
    install_ticking_clock(f.env);
    fixture_open_as_replica(&f);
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
