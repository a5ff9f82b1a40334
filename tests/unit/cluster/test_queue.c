/* Which requests an entry takes, and how each of them ends. */
#include "cluster/replication/queue.h"

#include "base/slice.h"
#include "must.h"
#include "suite.h"

#define TIMEOUT_MS 1000u
#define ENTRY_BYTES (64u << 10)
#define PART_BYTES (56u << 10)
#define WAITS VARVE_WOULD_BLOCK /* the status of a request that has not been delivered */

static struct queue queue;
static struct payload payload;
static struct varve_write_request requests[5000];
static size_t request_count;
static uint8_t batch_bytes[3 * ENTRY_BYTES];
static struct varve_batch *batch;
static uint64_t now_ms, number;

static void receive(struct varve_write_receiver *receiver, struct varve_write_request *list)
{
    for (; list != NULL; list = list->next) {
        ck_assert_ptr_eq(list->receiver, receiver);
        list->receiver = NULL; /* so a second delivery fails */
    }
}
static struct varve_write_receiver receivers[2] = {{receive}, {receive}};

static enum varve_status status_of(const struct varve_write_request *request)
{
    return request->receiver != NULL ? WAITS : request->status;
}

/* With 0 bytes, adds a barrier; with `ends_entry`, a range deletion; otherwise a put. */
static struct varve_write_request *add(size_t bytes, uint32_t tries, bool ends_entry)
{
    struct varve_write_request *request = &requests[request_count++];
    *request = (struct varve_write_request){.batch = bytes > 0 ? batch : NULL,
                                            .receiver = &receivers[request_count % 2],
                                            .tries = tries};
    queue_prepare(request, &(struct varve_proposal){
                               varve_slice_of(batch_bytes, bytes), .unpacked_bytes = bytes,
                               .has_puts = !ends_entry, .ends_entry = ends_entry});
    struct requests finished = {0};
    queue_add(&queue, request, now_ms, &finished);
    requests_deliver(&finished);
    return request;
}

static Record__Batch *payload_batch(size_t index)
{
    return (Record__Batch *)(void *)payload.batches.data + index;
}

/* Starts the next entry in this channel, and returns the number of its batches. */
static size_t take_in(size_t channel)
{
    ck_ok(queue_take(&queue, channel, now_ms, &payload));
    number = queue.last_number;
    return payload.batches.size / sizeof(Record__Batch);
}

/* The same in channel 0, for an entry that is in the log at once. */
static size_t take(void)
{
    const size_t count = take_in(0);
    queue_mark_resolved(&queue, 0);
    return count;
}

/* Applies an entry of `count` batches, which get the revisions from 1. */
static void apply(const char *node, uint64_t entry_number, size_t count, uint32_t tries,
                  enum varve_status status)
{
    static struct varve_applied results[COUNT_OF(requests)];
    static Record__Batch *list[COUNT_OF(requests)];
    Record__Batch one = {.tries = tries};
    for (size_t i = 0; i < count; i++) {
        results[i] = (struct varve_applied){batch, status, status == VARVE_OK ? i + 1 : 0};
        list[i] = &one;
    }
    Record__Entry entry = {
        .node = (char *)node, .number = entry_number, .n_batches = count, .batches = list};
    struct requests finished = {0};
    queue_applied(&queue, &entry, strcmp(node, queue.node) == 0 ? 1 : 0, results, now_ms,
                  &finished);
    requests_deliver(&finished);
}

static size_t commit(void)
{
    size_t count = take();
    apply(queue.node, number, count, 0, VARVE_OK);
    return count;
}

static void pass(uint64_t ms)
{
    struct requests finished = {0};
    now_ms += ms;
    queue_expire(&queue, now_ms, VARVE_NO_QUORUM, &finished);
    requests_deliver(&finished);
}

/* Adds a barrier that needs no entry. */
static struct varve_write_request *add_read(void)
{
    struct varve_write_request *request = &requests[request_count++];
    *request = (struct varve_write_request){.receiver = receivers, .sync = VARVE_SYNC_OFF};
    queue_add(&queue, request, now_ms, NULL);
    return request;
}

TEST(the_reader_finishes_only_the_reads_that_it_has_taken)
{
    queue.has_reader = true;
    struct varve_write_request *early = add_read();
    ck_assert(queue_take_reads(&queue));
    struct varve_write_request *late = add_read();
    ck_assert_uint_eq(queue_due_ms(&queue, now_ms), UINT64_MAX);

    struct requests finished = {0};
    ck_assert_uint_eq(queue_finish_reads(&queue, &finished), 1);
    requests_deliver(&finished);
    ck_ok(status_of(early));
    ck_assert_int_eq(status_of(late), WAITS);
    pass(TIMEOUT_MS);
    ck_assert_int_eq(status_of(late), VARVE_NO_QUORUM);
}

TEST(reads_that_lose_the_reader_keep_their_deadlines)
{
    queue.has_reader = true;
    struct varve_write_request *first = add_read();
    ck_assert(queue_take_reads(&queue));
    pass(1);
    struct varve_write_request *second = add(0, 0, false);
    pass(1);
    struct varve_write_request *third = add_read();
    queue_stop_using_reader(&queue);

    pass(TIMEOUT_MS - 2);
    ck_assert_int_eq(status_of(first), VARVE_NO_QUORUM);
    pass(1);
    ck_assert_int_eq(status_of(second), VARVE_NO_QUORUM);
    commit();
    ck_ok(status_of(third));
}

TEST(a_read_waits_for_a_write_of_unknown_outcome)
{
    queue.has_reader = true;
    add(10, 0, false);
    take_in(0);
    pass(TIMEOUT_MS);

    struct varve_write_request *read = add_read();
    ck_assert(!queue_take_reads(&queue));
    queue_mark_resolved(&queue, 0);
    commit();
    ck_ok(status_of(read));
}

TEST(batches_get_through_when_entries_shrink)
{
    queue.entry_bytes = 2 * ENTRY_BYTES;
    struct varve_write_request *begun = add(3 * ENTRY_BYTES, 0, false);
    commit();
    struct varve_write_request *waiting = add(2 * ENTRY_BYTES, 0, false);

    queue.entry_bytes = ENTRY_BYTES;
    queue_refuse_puts(&queue, NULL);
    ck_assert_uint_eq(commit(), 1);
    ck_assert_uint_eq(payload_batch(0)->encoded.len, 3 * ENTRY_BYTES - 2 * PART_BYTES);
    ck_ok(status_of(begun));
    for (int i = 0; i < 3; i++)
        commit();
    ck_ok(status_of(waiting));
}

TEST(an_entry_takes_all_that_waits)
{
    ck_assert_uint_eq(queue_due_ms(&queue, now_ms), UINT64_MAX);
    struct varve_write_request *first = add(10, 0, false), *barrier = add(0, 0, false),
                               *second = add(20, 0, false);
    ck_assert_uint_eq(queue_due_ms(&queue, now_ms), now_ms);
    ck_assert_uint_eq(commit(), 2);
    ck_assert_uint_eq(payload_batch(1)->encoded.len, 20);
    ck_assert_mem_eq(payload_batch(1)->encoded.data, batch_bytes, 20);
    ck_ok(status_of(barrier));
    ck_ok(status_of(second));
    ck_assert_uint_eq(first->revision, 1);
    ck_assert_uint_eq(second->revision, 2);
}

TEST(a_barrier_waits_for_an_entry_that_is_sent_after_it)
{
    add(0, 0, false);
    take();
    struct varve_write_request *barrier = add(0, 0, false);
    apply(queue.node, number, 0, 0, VARVE_OK);
    take();
    apply("other", number, 0, 0, VARVE_OK);
    apply(queue.node, number - 1, 0, 0, VARVE_OK);
    ck_status(status_of(barrier), WAITS);
    apply(queue.node, number, 0, 0, VARVE_OK);
    ck_ok(status_of(barrier));
}

TEST(an_entry_is_bounded_in_bytes_and_in_batches)
{
    add(ENTRY_BYTES, 0, false);
    for (size_t i = 1; i < COUNT_OF(requests); i++)
        add(1, 0, false);
    ck_assert_uint_eq(commit(), 1);
    size_t count = commit();
    ck_assert(count > 1000 && count < COUNT_OF(requests) - 1);
    ck_assert_uint_eq(count + commit(), COUNT_OF(requests) - 1);
}

TEST(an_entry_is_bounded_in_unpacked_bytes)
{
    const size_t unpacked[] = {2 * QUEUE_UNPACKED_BYTES_MAX, QUEUE_UNPACKED_BYTES_MAX / 2,
                               QUEUE_UNPACKED_BYTES_MAX / 2};
    for (size_t i = 0; i < COUNT_OF(unpacked); i++)
        queue_prepare(add(10, 0, false),
                      &(struct varve_proposal){varve_slice_of(batch_bytes, 10), unpacked[i]});
    ck_assert_uint_eq(commit(), 1);
    ck_assert_uint_eq(commit(), 2);
}

TEST(a_range_deletion_ends_its_entry)
{
    add(10, 0, false);
    add(10, 0, true);
    add(10, 0, false);
    ck_assert_uint_eq(commit(), 2);
    ck_assert_uint_eq(commit(), 1);
}

TEST(only_a_write_that_was_sent_has_an_unknown_outcome)
{
    struct varve_write_request *sent = add(10, 0, false), *barrier = add(0, 0, false);
    pass(TIMEOUT_MS / 2);
    struct varve_write_request *later = add(10, 0, false);
    take();
    struct varve_write_request *unsent = add(10, 0, false);
    pass(TIMEOUT_MS / 2);
    ck_status(status_of(sent), VARVE_OUTCOME_UNKNOWN);
    ck_status(status_of(barrier), VARVE_NO_QUORUM);
    ck_status(status_of(unsent), WAITS);
    apply(queue.node, number, 2, 0, VARVE_OK);
    ck_ok(status_of(later));
    ck_assert_uint_eq(later->revision, 2);
    pass(TIMEOUT_MS / 2);
    ck_status(status_of(unsent), VARVE_NO_QUORUM);
}

TEST(a_large_batch_travels_in_parts_beside_small_ones)
{
    struct varve_write_request *large = add(3 * PART_BYTES + 1, 0, false);
    struct buf whole = {0};
    uint64_t hash = 0;
    for (size_t index = 0; index < 3; index++) {
        add(10, 0, false);
        ck_assert_uint_eq(commit(), 1);
        ck_assert(payload.part_index == index && payload.parts.count == index + 1);
        ck_assert_uint_eq(payload.dropped_id, 0);
        must_ok(buf_append_slice(&whole, payload.part));
        hash = log_hash_part(hash, payload.part);
        pass(TIMEOUT_MS - 1); /* each part restarts the timeout */
        ck_status(status_of(large), WAITS);
    }

    ck_assert_uint_eq(commit(), 1);
    const Record__Parts *parts = payload_batch(0)->parts;
    ck_assert(payload.part.size == 0 && payload.dropped_id == parts->id);
    ck_assert(parts->count == 3 && parts->part_bytes == PART_BYTES && parts->hash == hash);
    must_ok(buf_append(&whole, payload_batch(0)->encoded.data, payload_batch(0)->encoded.len));
    ck_assert_uint_eq(whole.size, 3 * PART_BYTES + 1);
    ck_assert_mem_eq(whole.data, batch_bytes, whole.size);
    ck_ok(status_of(large));
    buf_deinit(&whole);
}

TEST(a_large_batch_ends_only_when_etcd_has_all_its_parts)
{
    struct varve_write_request *large = add(3 * PART_BYTES + 1, 0, false);
    take_in(1);
    take_in(2);
    ck_assert(payload.part_index == 1 && payload.parts.count == 0);
    queue_mark_resolved(&queue, 1);
    commit();
    ck_assert(payload.part_index == 2 && payload.parts.count == 1);

    ck_assert_uint_eq(queue_due_ms(&queue, now_ms), UINT64_MAX);
    ck_assert_uint_eq(commit(), 0);
    queue_mark_resolved(&queue, 2);
    ck_assert_uint_eq(commit(), 1);
    ck_ok(status_of(large));
}

TEST(abandoned_parts_are_dropped_once_none_is_in_flight)
{
    struct varve_write_request *large = add(2 * ENTRY_BYTES, 0, false);
    take_in(1);
    const uint64_t id = payload.parts.id;
    pass(TIMEOUT_MS);
    ck_status(status_of(large), VARVE_NO_QUORUM);
    commit();
    ck_assert_uint_eq(payload.dropped_id, 0);

    queue_mark_resolved(&queue, 1);
    commit();
    ck_assert_uint_eq(payload.dropped_id, id);
    commit();
    ck_assert_uint_eq(payload.dropped_id, 0);
}

TEST(small_writes_pass_one_that_does_not_fit_and_that_is_first_in_the_next)
{
    add(3 * PART_BYTES, 0, false);
    struct varve_write_request *medium = add(ENTRY_BYTES / 2, 0, false), *small = add(10, 0, false);
    ck_assert_uint_eq(commit(), 1);
    ck_ok(status_of(small));
    ck_assert_uint_le(payload.bytes.size, ENTRY_BYTES);
    ck_assert_uint_eq(commit(), 1);
    ck_ok(status_of(medium));
    commit();
    ck_assert_uint_eq(payload.part_index, 1);
    pass(TIMEOUT_MS);
}

TEST(each_channel_gets_the_results_of_its_own_entry)
{
    struct varve_write_request *first = add(10, 0, false);
    take_in(0);
    struct varve_write_request *second = add(10, 0, false), *barrier = add(0, 0, false);
    take_in(1);
    apply(queue.node, number - 1, 1, 0, VARVE_CONFLICT);
    ck_status(status_of(first), VARVE_CONFLICT);
    ck_assert(status_of(second) == WAITS && status_of(barrier) == WAITS);
    apply(queue.node, number, 1, 0, VARVE_OK);
    ck_assert(status_of(second) == VARVE_OK && status_of(barrier) == VARVE_OK);
}

TEST(no_request_can_overtake_a_write_of_unknown_outcome)
{
    struct varve_write_request *lost = add(10, 0, false);
    take_in(1);
    pass(TIMEOUT_MS);
    ck_status(status_of(lost), VARVE_OUTCOME_UNKNOWN);

    struct varve_write_request *write = add(10, 0, false), *barrier = add(0, 0, false);
    ck_assert_uint_eq(queue_due_ms(&queue, now_ms), UINT64_MAX);
    commit(); /* a heartbeat */
    ck_assert(status_of(write) == WAITS && status_of(barrier) == WAITS);

    queue_mark_resolved(&queue, 1);
    commit();
    ck_assert(status_of(write) == VARVE_OK && status_of(barrier) == VARVE_OK);
}

TEST(a_further_channel_waits_for_a_full_entry_or_a_moment)
{
    queue.last_open_channel = 1;
    add(10, 0, false);
    take_in(0);
    add(10, 0, false);
    ck_assert_uint_eq(queue_next_channel(&queue), 1);
    ck_assert_uint_eq(queue_due_ms(&queue, now_ms), now_ms + QUEUE_GATHER_MS);
    add(ENTRY_BYTES, 0, false);
    ck_assert_uint_eq(queue_due_ms(&queue, now_ms), now_ms);
    take_in(1);
    ck_assert_uint_eq(queue_due_ms(&queue, now_ms), UINT64_MAX);
    pass(TIMEOUT_MS);
}

TEST(fast_responses_open_channels_and_slow_ones_close_them)
{
    for (size_t i = 0; i < 2 * LOG_PROPOSAL_CHANNELS; i++)
        queue_responded(&queue, 0, 30, 250);
    ck_assert_uint_eq(queue.last_open_channel, 1);
    for (size_t i = 0; i < 2 * LOG_PROPOSAL_CHANNELS; i++)
        queue_responded(&queue, queue.last_open_channel, 70, 250);
    ck_assert_uint_eq(queue.last_open_channel, LOG_PROPOSAL_CHANNELS - 1);

    queue_responded(&queue, 0, 71, 250);
    queue_responded(&queue, 0, 60, 100);
    ck_assert_uint_eq(queue.last_open_channel, LOG_PROPOSAL_CHANNELS - 3);
    queue_failed(&queue);
    ck_assert_uint_eq(queue.last_open_channel, 0);
}

TEST(the_wait_follows_the_distance_but_leaves_time_for_further_attempts)
{
    queue.timeout_ms = 5000;
    ck_assert_uint_eq(queue_wait_after_response(&queue, 0, 200, 250), 250); /* it was not alone */
    queue.channels[0].is_alone = true;
    ck_assert_uint_eq(queue_wait_after_response(&queue, 0, 200, 500), 1000);
    ck_assert_uint_eq(queue_wait_after_response(&queue, 0, 900, 1000), 1000);
    ck_assert_uint_eq(queue_wait_after_response(&queue, 0, 600, 2000), 1000);
    ck_assert_uint_eq(queue_wait_after_response(&queue, 0, 900, 2000), 2000);
    ck_assert_uint_eq(queue_wait_after_response(&queue, 0, 100, 1000), 500);
    ck_assert_uint_eq(queue_wait_after_response(&queue, 0, 1, 250), 250);
}

TEST(timeouts_lengthen_the_wait_once_an_election_would_be_over)
{
    static const uint64_t waits_ms[] = {250, 250, 250, 250, 500, 1000, 2000, 4000, 4000};
    for (size_t i = 0; i + 1 < COUNT_OF(waits_ms); i++)
        ck_assert_uint_eq(queue_wait_after_timeout(&queue, waits_ms[i]), waits_ms[i + 1]);

    (void)queue_wait_after_response(&queue, 0, 1, 1000);
    ck_assert_uint_eq(queue_wait_after_timeout(&queue, 500), 500);
    ck_assert_uint_eq(queue_wait_after_timeout(&queue, 500), 1000);
}

TEST(the_write_quota_is_for_all_channels_together)
{
    queue.write_quota_bytes = 100;
    add(60, 0, false);
    take_in(1);
    const uint64_t first = number;
    add(60, 0, false);
    ck_assert_uint_eq(commit(), 0);
    apply(queue.node, first, 1, 0, VARVE_OK);
    ck_assert_uint_eq(commit(), 1);
}

TEST_LOOP(retried_batches_give_way_to_one_that_keeps_losing, 0, 2)
{
    apply("z", 1, 1, QUEUE_CONFLICTS_MAX - 1, VARVE_CONFLICT);
    add(10, 1, false);
    ck_assert_uint_eq(commit(), 1);

    apply("z", 2, 1, QUEUE_CONFLICTS_MAX, VARVE_CONFLICT);
    struct varve_write_request *held = add(10, QUEUE_CONFLICTS_MAX, false);
    ck_assert_uint_eq(queue_due_ms(&queue, now_ms), now_ms + QUEUE_GIVE_WAY_MS);
    add(10, 0, false);
    add(10, QUEUE_CONFLICTS_MAX + 1, false); /* as many conflicts, and the earlier name */
    ck_assert_uint_eq(commit(), 2);
    ck_status(status_of(held), WAITS);
    if (_i == 0)
        apply("z", 3, 1, QUEUE_CONFLICTS_MAX + 1, VARVE_OK);
    else
        pass(QUEUE_GIVE_WAY_MS);
    add(10, 0, false);
    ck_assert_uint_eq(commit(), 2);
    ck_assert_uint_eq(held->revision, 1);
}

TEST(sums_give_way_to_a_transaction_of_their_own_node)
{
    add(10, QUEUE_CONFLICTS_MAX, false);
    take();
    apply(queue.node, number, 1, QUEUE_CONFLICTS_MAX, VARVE_CONFLICT);
    struct varve_write_request *sum = add(10, 0, false);
    queue_prepare(sum, &(struct varve_proposal){varve_slice_of(batch_bytes, 10), .is_sum = true});
    add(10, QUEUE_CONFLICTS_MAX + 1, false);
    ck_assert_uint_eq(take(), 1);
    apply(queue.node, number, 1, QUEUE_CONFLICTS_MAX + 1, VARVE_OK);
    ck_status(status_of(sum), WAITS);
    ck_assert_uint_eq(commit(), 1);
}

TEST(puts_stay_within_the_write_quota_and_deletes_pass)
{
    queue.write_quota_bytes = 100;
    ck_status(status_of(add(101, 0, false)), VARVE_NO_SPACE);
    add(60, 0, false);
    struct varve_write_request *waits = add(10, 0, false);
    queue_prepare(waits, &(struct varve_proposal){varve_slice_of(batch_bytes, 10),
                                                  .unpacked_bytes = 60, .has_puts = true});
    add(500, 0, true);
    ck_assert_uint_eq(commit(), 2);

    queue.write_quota_bytes = 50;
    ck_assert_uint_eq(queue_due_ms(&queue, now_ms), UINT64_MAX);
    struct requests finished = {0};
    queue_refuse_puts(&queue, &finished);
    requests_deliver(&finished);
    ck_status(status_of(waits), VARVE_NO_SPACE);
    ck_assert_uint_eq(queue.refused_bytes, 101);
}

TEST(a_slowed_queue_takes_writes_half_of_the_time_and_barriers_always)
{
    size_t taken = 0;
    queue.is_slowed = true;
    for (unsigned ms = 0; ms < QUEUE_SLOW_PERIOD_MS; ms++, pass(1)) {
        struct varve_write_request *write = add(10, 0, false), *barrier = add(0, 0, false);
        commit();
        ck_ok(status_of(barrier));
        if (status_of(write) == VARVE_OK)
            taken++;
    }
    ck_assert_uint_eq(taken, QUEUE_SLOW_PERIOD_MS / 2);
}

static void setup(void)
{
    queue = (struct queue){"m", TIMEOUT_MS, ENTRY_BYTES, UINT64_MAX};
    request_count = 0;
    now_ms = 1;
    must_ok(varve_batch_new(&batch));
    for (size_t i = 0; i < sizeof batch_bytes; i++)
        batch_bytes[i] = (uint8_t)(i % 251);
}

static void teardown(void)
{
    for (size_t i = 0; i < request_count; i++)
        ck_assert_int_ne(status_of(&requests[i]), WAITS);
    queue_deinit(&queue);
    payload_deinit(&payload);
    varve_batch_free(batch);
}

int main(void)
{
    return suite_run(setup, teardown);
}
