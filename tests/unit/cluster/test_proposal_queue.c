/*
 * Which waiting requests the next entry of etcd's log takes, and how each of them ends. A request
 * is a write, or a barrier that a linearizable read waits for. Each channel has one entry in
 * flight. After each test, the teardown checks that no request still waits.
 */
#include "cluster/replication/proposal_queue.h"

#include "base/slice.h"
#include "engine/write/batch.h"
#include "must.h"
#include "suite.h"

#define OWN_NODE "m"
#define HOT_KEY "hot"
#define TIMEOUT_MS 1000u
#define ENTRY_BYTES (64u << 10)
#define PART_BYTES (ENTRY_BYTES - ENTRY_BYTES / 8) /* the rest of an entry is for small writes */
#define SMALL_BYTES 10u
#define STILL_WAITS VARVE_WOULD_BLOCK /* the status of a request that has not been delivered */
#define NOTHING_DUE UINT64_MAX        /* from proposals_due_ms */

static struct proposal_queue queue;
static struct payload payload; /* of the entry that was sent last */
static struct cluster_request requests[5000];
static size_t request_count;
static uint8_t batch_bytes[3 * ENTRY_BYTES]; /* each write has a prefix of these */
static struct varve_batch *batch;            /* of each write; it checks and puts HOT_KEY */
static uint64_t now_ms;

/* Adding requests */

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
    return request->receiver != NULL ? STILL_WAITS : request->status;
}

/* Adds a copy of `model` to the queue. The requests alternate between two receivers. */
static struct varve_write_request *add_request(struct cluster_request model,
                                               struct varve_proposal proposal)
{
    struct cluster_request *request = &requests[request_count++];
    *request = model;
    request->write.receiver = &receivers[request_count % COUNT_OF(receivers)];
    proposals_prepare(request, &proposal);
    struct requests finished = {0};
    proposals_add(&queue, request, now_ms, &finished);
    requests_deliver(&finished);
    return &request->write;
}

static struct varve_proposal put_of(size_t bytes)
{
    return (struct varve_proposal){varve_slice_of(batch_bytes, bytes), .unpacked_bytes = bytes,
                                   .shortest_ttl_ms = UINT32_MAX, .has_puts = true};
}

static struct varve_batch *new_put_of_key(const char *key)
{
    struct varve_batch *put = NULL;
    must_ok(varve_batch_new(&put));
    must_ok(varve_batch_put(put, varve_slice_str(key), varve_slice_str("")));
    must_ok(batch_seal(put, &(struct batch_sealed){0}));
    return put;
}

static struct varve_write_request *add_write(struct varve_proposal proposal)
{
    return add_request((struct cluster_request){.write.batch = batch}, proposal);
}

static struct varve_write_request *add_put(size_t bytes)
{
    return add_write(put_of(bytes));
}

/* Adds a small transaction that has already been tried so often, and has lost each time. */
static struct varve_write_request *add_retry(uint32_t tries)
{
    const struct cluster_request request = {.write.batch = batch, .tries = tries};
    return add_request(request, put_of(SMALL_BYTES));
}

static struct varve_write_request *add_range_deletion(size_t bytes)
{
    return add_write((struct varve_proposal){varve_slice_of(batch_bytes, bytes),
                                             .unpacked_bytes = bytes, .ends_entry = true});
}

/* Adds a barrier that needs an entry. */
static struct varve_write_request *add_barrier(void)
{
    return add_request((struct cluster_request){0}, (struct varve_proposal){0});
}

/* Adds a barrier that the barrier thread may serve without an entry. */
static struct varve_write_request *add_read(void)
{
    return add_request((struct cluster_request){.write.sync = VARVE_SYNC_OFF},
                       (struct varve_proposal){0});
}

/* Sending and applying entries */

static size_t payload_batch_count(void)
{
    return payload.batches.size / sizeof(Record__Batch);
}

static Record__Batch *payload_batch(size_t index)
{
    return (Record__Batch *)(void *)payload.batches.data + index;
}

/* Sends the next entry, and returns its number. It is in flight until proposals_mark_resolved. */
static uint64_t send_entry_in_channel(size_t channel)
{
    ck_ok(proposals_take(&queue, channel, now_ms, &payload));
    return queue.last_number;
}

/* The same in channel 0, for an entry that etcd confirms at once. It is not applied yet. */
static uint64_t send_confirmed_entry(void)
{
    const uint64_t number = send_entry_in_channel(0);
    proposals_mark_resolved(&queue, 0);
    return number;
}

struct applied {
    const char *node; /* NULL: this node */
    uint64_t number;
    size_t batches;
    uint32_t tries;           /* of each batch */
    enum varve_status status; /* of each batch; those with VARVE_OK get the revisions from 1 */
};

static void apply_entry(struct applied applied)
{
    static struct varve_applied results[COUNT_OF(requests)];
    static Record__Batch *list[COUNT_OF(requests)];
    Record__Batch one = {.tries = applied.tries};
    for (size_t i = 0; i < applied.batches; i++) {
        const uint64_t revision = applied.status == VARVE_OK ? i + 1 : 0;
        results[i] = (struct varve_applied){batch, applied.status, revision};
        list[i] = &one;
    }

    const bool is_own = applied.node == NULL;
    const Record__Entry entry = {.node = (char *)(is_own ? OWN_NODE : applied.node),
                                 .number = applied.number,
                                 .n_batches = applied.batches,
                                 .batches = list};
    struct requests finished = {0};
    proposals_applied(&queue, &entry, /* own_revision */ is_own ? 1 : 0, results,
                      proposals_find_claim(&entry, results), now_ms, &finished);
    requests_deliver(&finished);
}

/* Sends the next entry in channel 0 and applies it. Returns the number of its batches. */
static size_t commit_entry(void)
{
    const uint64_t number = send_confirmed_entry();
    apply_entry((struct applied){.number = number, .batches = payload_batch_count()});
    return payload_batch_count();
}

#define expect_next_entry_commits_batches(count) ck_assert_uint_eq(commit_entry(), count)

/* Advances the time. Overdue requests that were not sent fail with VARVE_NO_QUORUM. */
static void pass_ms(uint64_t ms)
{
    struct requests finished = {0};
    now_ms += ms;
    proposals_expire(&queue, now_ms, VARVE_NO_QUORUM, &finished);
    requests_deliver(&finished);
}

/* Reads */

/* A read that arrives later needs a round trip of its own, or it could miss a committed write. */
TEST(the_barrier_thread_finishes_only_the_reads_that_it_has_taken)
{
    queue.has_barrier_thread = true;
    struct varve_write_request *early = add_read();
    ck_assert(proposals_take_reads(&queue));
    struct varve_write_request *late = add_read();
    ck_assert_uint_eq(proposals_due_ms(&queue, now_ms), NOTHING_DUE); /* reads need no entry */

    struct requests finished = {0};
    ck_assert_uint_eq(proposals_finish_reads(&queue, &finished), 1);
    requests_deliver(&finished);

    ck_ok(status_of(early));
    ck_status(status_of(late), STILL_WAITS);
    pass_ms(TIMEOUT_MS);
    ck_status(status_of(late), VARVE_NO_QUORUM);
}

/* Without the barrier thread, reads join the barriers, which must stay in the order of their
 * deadlines. */
TEST(reads_that_lose_the_barrier_thread_keep_their_deadlines)
{
    queue.has_barrier_thread = true;
    struct varve_write_request *taken_read = add_read();
    const uint64_t first_deadline_ms = now_ms + TIMEOUT_MS;
    ck_assert(proposals_take_reads(&queue));
    pass_ms(1);
    struct varve_write_request *barrier = add_barrier();
    pass_ms(1);
    struct varve_write_request *waiting_read = add_read();

    proposals_stop_using_barrier_thread(&queue);

    pass_ms(first_deadline_ms - now_ms);
    ck_status(status_of(taken_read), VARVE_NO_QUORUM);
    pass_ms(1);
    ck_status(status_of(barrier), VARVE_NO_QUORUM);
    commit_entry();
    ck_ok(status_of(waiting_read));
}

/* The write may still commit, and must not do so after a read that has missed it. */
TEST(a_read_waits_for_a_write_of_unknown_outcome)
{
    const size_t channel = 0;
    queue.has_barrier_thread = true;
    add_put(SMALL_BYTES);
    send_entry_in_channel(channel);
    pass_ms(TIMEOUT_MS); /* etcd does not respond */

    struct varve_write_request *read = add_read();

    ck_assert(!proposals_take_reads(&queue));
    proposals_mark_resolved(&queue, channel);
    commit_entry();
    ck_ok(status_of(read));
}

/* What an entry takes */

TEST(an_entry_takes_all_waiting_requests_in_their_order)
{
    ck_assert_uint_eq(proposals_due_ms(&queue, now_ms), NOTHING_DUE);
    const size_t second_bytes = 2 * SMALL_BYTES;
    struct varve_write_request *first = add_put(SMALL_BYTES);
    struct varve_write_request *barrier = add_barrier();
    struct varve_write_request *second = add_put(second_bytes);
    ck_assert_uint_eq(proposals_due_ms(&queue, now_ms), now_ms);

    expect_next_entry_commits_batches(2); /* a barrier has no batch */

    ck_assert_uint_eq(payload_batch(1)->encoded.len, second_bytes);
    ck_assert_mem_eq(payload_batch(1)->encoded.data, batch_bytes, second_bytes);
    ck_ok(status_of(barrier));
    ck_ok(status_of(second));
    ck_assert_uint_eq(first->revision, 1);
    ck_assert_uint_eq(second->revision, 2);
}

/* Only such an entry is sure to follow all writes that were committed before the barrier came. */
TEST(a_barrier_waits_for_an_own_entry_that_is_sent_after_it)
{
    add_barrier();
    const uint64_t sent_before = send_confirmed_entry();
    struct varve_write_request *barrier = add_barrier();
    apply_entry((struct applied){.number = sent_before});
    const uint64_t sent_after = send_confirmed_entry();

    apply_entry((struct applied){.node = "other", .number = sent_after});
    apply_entry((struct applied){.number = sent_before}); /* a duplicate */
    ck_status(status_of(barrier), STILL_WAITS);

    apply_entry((struct applied){.number = sent_after});
    ck_ok(status_of(barrier));
}

TEST(an_entry_is_bounded_in_bytes_and_in_batches)
{
    const size_t tiny_puts = COUNT_OF(requests) - 1; /* more than an entry takes */
    add_put(ENTRY_BYTES);
    for (size_t i = 0; i < tiny_puts; i++)
        add_put(1);

    expect_next_entry_commits_batches(1); /* the first put fills it */
    const size_t in_second_entry = commit_entry();
    const size_t in_third_entry = commit_entry();

    ck_assert_uint_gt(in_second_entry, 1000); /* each counts with 16 bytes more, so 3,856 fit */
    ck_assert_uint_lt(in_second_entry, tiny_puts);
    ck_assert_uint_eq(in_second_entry + in_third_entry, tiny_puts);
}

/* Batches that compress well are small in an entry, but every node has to unpack them. */
TEST(an_entry_with_several_batches_is_bounded_in_unpacked_bytes)
{
    const struct varve_slice packed = varve_slice_of(batch_bytes, SMALL_BYTES);
    add_write((struct varve_proposal){packed, .unpacked_bytes = 2 * QUEUE_UNPACKED_BYTES_MAX});
    add_write((struct varve_proposal){packed, .unpacked_bytes = QUEUE_UNPACKED_BYTES_MAX / 2});
    add_write((struct varve_proposal){packed, .unpacked_bytes = QUEUE_UNPACKED_BYTES_MAX / 2});

    expect_next_entry_commits_batches(1); /* a single batch may exceed the bound */
    expect_next_entry_commits_batches(2); /* these reach it exactly */
}

TEST(a_range_deletion_is_the_last_batch_of_its_entry)
{
    add_put(SMALL_BYTES);
    add_range_deletion(SMALL_BYTES);
    add_put(SMALL_BYTES);

    expect_next_entry_commits_batches(2);
    expect_next_entry_commits_batches(1);
}

/* Any other request that times out has certainly had no effect, and gets VARVE_NO_QUORUM. */
TEST(only_a_write_that_was_sent_times_out_with_an_unknown_outcome)
{
    struct varve_write_request *sent = add_put(SMALL_BYTES), *barrier = add_barrier();
    pass_ms(TIMEOUT_MS / 2);
    struct varve_write_request *sent_with_time_left = add_put(SMALL_BYTES);
    const uint64_t entry = send_confirmed_entry();
    struct varve_write_request *unsent = add_put(SMALL_BYTES);

    pass_ms(TIMEOUT_MS / 2);
    ck_status(status_of(sent), VARVE_OUTCOME_UNKNOWN);
    ck_status(status_of(barrier), VARVE_NO_QUORUM);
    ck_status(status_of(unsent), STILL_WAITS);

    /* The write that still waits gets its own result, which is that of the second batch. */
    apply_entry((struct applied){.number = entry, .batches = 2});
    ck_ok(status_of(sent_with_time_left));
    ck_assert_uint_eq(sent_with_time_left->revision, 2);

    pass_ms(TIMEOUT_MS / 2);
    ck_status(status_of(unsent), VARVE_NO_QUORUM);
}

/* Large batches */

/* A batch that exceeds an entry is uploaded in parts, and a last entry commits it. */
TEST(a_large_batch_travels_in_parts_beside_small_ones)
{
    const size_t part_count = 3, large_bytes = part_count * PART_BYTES + 1;
    struct varve_write_request *large = add_put(large_bytes);
    struct buf received = {0};
    uint64_t hash = 0;

    /* Each of the first entries has one part and a small put. Each part restarts the timeout. */
    for (size_t index = 0; index < part_count; index++) {
        add_put(SMALL_BYTES);
        expect_next_entry_commits_batches(1);
        ck_assert(payload.part_index == index && payload.parts.count == index + 1);
        ck_assert_uint_eq(payload.dropped_id, 0);
        must_ok(buf_append_slice(&received, payload.part));
        hash = replicated_log_hash_part(hash, payload.part);
        pass_ms(TIMEOUT_MS - 1);
        ck_status(status_of(large), STILL_WAITS);
    }

    /* The last entry has the rest of the batch, describes the parts, and deletes them from etcd. */
    expect_next_entry_commits_batches(1);
    const Record__Batch *rest = payload_batch(0);
    ck_assert(payload.part.size == 0 && payload.dropped_id == rest->parts->id);
    ck_assert(rest->parts->count == part_count && rest->parts->part_bytes == PART_BYTES);
    ck_assert_uint_eq(rest->parts->hash, hash);
    must_ok(buf_append(&received, rest->encoded.data, rest->encoded.len));
    ck_slice_eq(buf_slice(&received), varve_slice_of(batch_bytes, large_bytes));
    ck_ok(status_of(large));
    buf_deinit(&received);
}

/* `parts.count` tells the other nodes how many leading parts etcd is known to have. */
TEST(a_large_batch_is_committed_only_when_etcd_has_all_its_parts)
{
    enum { CHANNEL_OF_PART_0 = 1, CHANNEL_OF_PART_1 };
    struct varve_write_request *large = add_put(3 * PART_BYTES + 1);
    send_entry_in_channel(CHANNEL_OF_PART_0);
    send_entry_in_channel(CHANNEL_OF_PART_1);
    ck_assert(payload.part_index == 1 && payload.parts.count == 0);

    /* etcd confirms the parts 0 and 2, but not yet the one between them. */
    proposals_mark_resolved(&queue, CHANNEL_OF_PART_0);
    commit_entry();
    ck_assert(payload.part_index == 2 && payload.parts.count == 1);
    ck_assert_uint_eq(proposals_due_ms(&queue, now_ms), NOTHING_DUE);
    expect_next_entry_commits_batches(0);

    proposals_mark_resolved(&queue, CHANNEL_OF_PART_1);
    expect_next_entry_commits_batches(1);
    ck_ok(status_of(large));
}

/* A part that is still in flight would arrive after the deletion, and stay in etcd for ever. An
 * entry's `dropped_id` names the batch whose parts it deletes, or is 0. */
TEST(parts_of_an_abandoned_batch_are_deleted_once_none_is_in_flight)
{
    const size_t slow_channel = 1;
    struct varve_write_request *large = add_put(2 * ENTRY_BYTES);
    send_entry_in_channel(slow_channel);
    const uint64_t id = payload.parts.id;
    pass_ms(TIMEOUT_MS);
    ck_status(status_of(large), VARVE_NO_QUORUM);
    commit_entry();
    ck_assert_uint_eq(payload.dropped_id, 0);

    proposals_mark_resolved(&queue, slow_channel);

    commit_entry();
    ck_assert_uint_eq(payload.dropped_id, id);
    commit_entry();
    ck_assert_uint_eq(payload.dropped_id, 0); /* only once */
}

/* Neither a large batch nor the writes that do not fit beside its parts may starve. */
TEST(a_write_that_does_not_fit_beside_a_part_is_overtaken_but_gets_the_next_entry)
{
    add_put(3 * PART_BYTES);
    struct varve_write_request *medium = add_put(ENTRY_BYTES / 2), *small = add_put(SMALL_BYTES);

    expect_next_entry_commits_batches(1); /* beside part 0 */
    ck_ok(status_of(small));
    ck_assert_uint_le(payload.bytes.size, ENTRY_BYTES);

    expect_next_entry_commits_batches(1);
    ck_ok(status_of(medium));

    commit_entry();
    ck_assert_uint_eq(payload.part_index, 1); /* the large batch continues */
    pass_ms(TIMEOUT_MS);                      /* no request may outlive the test */
}

TEST(large_batches_still_commit_after_the_size_of_entries_is_halved)
{
    const size_t old_part_bytes = 2 * PART_BYTES;
    queue.entry_bytes = 2 * ENTRY_BYTES;
    struct varve_write_request *begun = add_put(3 * ENTRY_BYTES);
    commit_entry(); /* with its only part */
    struct varve_write_request *fits_old_entry = add_put(2 * ENTRY_BYTES);

    queue.entry_bytes = ENTRY_BYTES;
    proposals_refuse_puts(&queue, NULL); /* this also decides anew which batches are large */

    /* The batch that has begun keeps the size of its parts. */
    expect_next_entry_commits_batches(1);
    ck_assert_uint_eq(payload_batch(0)->encoded.len, 3 * ENTRY_BYTES - old_part_bytes);
    ck_ok(status_of(begun));

    /* The other has become large, and needs entries for two parts and the rest. */
    for (int entry = 0; entry < 2 + 1; entry++)
        commit_entry();
    ck_ok(status_of(fits_old_entry));
}

/* An entry of 256 KiB may take a quarter of the timeout, and so one of 64 KiB a sixteenth. */
static const struct link_sample {
    const char *name;
    bool was_fast;
    size_t bytes;
    uint64_t took_ms;
    bool is_fast;
} link_samples[] = {
    {"a full entry is fast", false, ENTRY_BYTES, TIMEOUT_MS / 20, true},
    {"four times its size would be slow", false, ENTRY_BYTES, TIMEOUT_MS / 10, false},
    {"a small entry proves nothing", false, SMALL_BYTES, 0, false},
    {"a short delay changes nothing", true, ENTRY_BYTES, TIMEOUT_MS / 10, true},
    {"a heartbeat waits behind other nodes' entries", true, 0, TIMEOUT_MS / 3, false},
};

TEST_EACH(large_entries_need_a_link_that_has_proved_fast, sample, link_samples)
{
    queue.is_link_fast = sample->was_fast;

    proposals_measure_link(&queue, sample->bytes, sample->took_ms);

    ck_assert_int_eq(queue.is_link_fast, sample->is_fast);
}

/* Several channels */

TEST(each_channel_gets_the_results_of_its_own_entry)
{
    struct varve_write_request *first = add_put(SMALL_BYTES);
    const uint64_t first_entry = send_entry_in_channel(0);
    struct varve_write_request *second = add_put(SMALL_BYTES), *barrier = add_barrier();
    const uint64_t second_entry = send_entry_in_channel(1);

    apply_entry((struct applied){.number = first_entry, .batches = 1, .status = VARVE_CONFLICT});
    ck_status(status_of(first), VARVE_CONFLICT);
    ck_assert(status_of(second) == STILL_WAITS && status_of(barrier) == STILL_WAITS);

    apply_entry((struct applied){.number = second_entry, .batches = 1, .status = VARVE_OK});
    ck_assert(status_of(second) == VARVE_OK && status_of(barrier) == VARVE_OK);
}

/* The write may still commit, and would then overwrite what its client has written since. */
TEST(no_request_can_overtake_a_write_of_unknown_outcome)
{
    const size_t slow_channel = 1;
    struct varve_write_request *in_doubt = add_put(SMALL_BYTES);
    send_entry_in_channel(slow_channel);
    pass_ms(TIMEOUT_MS);
    ck_status(status_of(in_doubt), VARVE_OUTCOME_UNKNOWN);

    struct varve_write_request *write = add_put(SMALL_BYTES), *barrier = add_barrier();
    ck_assert_uint_eq(proposals_due_ms(&queue, now_ms), NOTHING_DUE);
    commit_entry(); /* a heartbeat, which must stay empty */
    ck_assert(status_of(write) == STILL_WAITS && status_of(barrier) == STILL_WAITS);

    proposals_mark_resolved(&queue, slow_channel);
    commit_entry();
    ck_assert(status_of(write) == VARVE_OK && status_of(barrier) == VARVE_OK);
}

/* While one entry is in flight, it pays to gather requests for the next. */
TEST(a_second_channel_waits_a_moment_unless_its_entry_is_full)
{
    queue.last_open_channel = 1;
    add_put(SMALL_BYTES);
    send_entry_in_channel(0);

    add_put(SMALL_BYTES);
    ck_assert_uint_eq(proposals_next_channel(&queue), 1);
    ck_assert_uint_eq(proposals_due_ms(&queue, now_ms), now_ms + QUEUE_GATHER_MS);

    add_put(ENTRY_BYTES);
    ck_assert_uint_eq(proposals_due_ms(&queue, now_ms), now_ms);

    send_entry_in_channel(1);
    ck_assert_uint_eq(proposals_due_ms(&queue, now_ms), NOTHING_DUE); /* both channels are busy */
    pass_ms(TIMEOUT_MS); /* no request may outlive the test */
}

/* A response is slow if it takes over twice the fastest time plus 10 ms, or over half of the time
 * that it is waited for. */
TEST(fast_responses_open_channels_and_slow_ones_close_them)
{
    const uint64_t fastest_ms = 30, still_fast_ms = 2 * fastest_ms + 10, wait_ms = 250;
    const size_t first = 0, last = REPLICATED_LOG_PROPOSAL_CHANNELS - 1,
                 many = 2 * REPLICATED_LOG_PROPOSAL_CHANNELS;

    /* Only a fast response in the last open channel opens another. */
    for (size_t i = 0; i < many; i++)
        proposals_responded(&queue, first, fastest_ms, wait_ms);
    ck_assert_uint_eq(queue.last_open_channel, first + 1);
    for (size_t i = 0; i < many; i++)
        proposals_responded(&queue, queue.last_open_channel, still_fast_ms, wait_ms);
    ck_assert_uint_eq(queue.last_open_channel, last);

    /* A slow response of either kind closes one channel. */
    const uint64_t short_wait_ms = 100;
    proposals_responded(&queue, first, still_fast_ms + 1, wait_ms);
    proposals_responded(&queue, first, short_wait_ms / 2 + 10, short_wait_ms);
    ck_assert_uint_eq(queue.last_open_channel, last - 2);

    proposals_failed(&queue);
    ck_assert_uint_eq(queue.last_open_channel, first);
}

/* How long an attempt waits for etcd */

/* With a timeout of 5000 ms for requests, a wait above 1250 ms is long. */
static const struct response {
    const char *name;
    bool was_alone; /* no other entry was in flight beside it */
    uint64_t took_ms, wait_ms, next_wait_ms;
} responses[] = {
    {"slow, but not alone: stays", false, .took_ms = 200, .wait_ms = 250, .next_wait_ms = 250},
    {"over a quarter: doubles", true, .took_ms = 200, .wait_ms = 500, .next_wait_ms = 1000},
    {"would become long: stays", true, .took_ms = 900, .wait_ms = 1000, .next_wait_ms = 1000},
    {"long, under a third: halves", true, .took_ms = 600, .wait_ms = 2000, .next_wait_ms = 1000},
    {"long, over a third: stays", true, .took_ms = 900, .wait_ms = 2000, .next_wait_ms = 2000},
    {"under an eighth: halves", true, .took_ms = 100, .wait_ms = 1000, .next_wait_ms = 500},
    {"at the minimum: stays", true, .took_ms = 1, .wait_ms = 250, .next_wait_ms = 250},
};

/* The wait doubles after a slow response and halves after a fast one. It does not double beyond a
 * quarter of a request's timeout, so that there is time for further attempts. */
TEST_EACH(the_wait_for_etcd_follows_its_response_times, response, responses)
{
    const size_t channel = 0;
    queue.timeout_ms = 5000;
    queue.channels[channel].is_alone = response->was_alone;

    const uint64_t next_wait_ms =
        proposals_wait_after_response(&queue, channel, response->took_ms, response->wait_ms);

    ck_assert_uint_eq(next_wait_ms, response->next_wait_ms);
}

/* An election takes up to 1000 ms. Members that are silent for longer are slow rather than gone. */
TEST(timeouts_double_the_wait_once_an_election_would_be_over)
{
    static const uint64_t waits_ms[] = {250,
                                        250,
                                        250,
                                        250, /* together an election */
                                        500,
                                        1000,
                                        2000,
                                        QUEUE_WAIT_MS_MAX,
                                        QUEUE_WAIT_MS_MAX};
    for (size_t i = 0; i + 1 < COUNT_OF(waits_ms); i++)
        ck_assert_uint_eq(proposals_wait_after_timeout(&queue, waits_ms[i]), waits_ms[i + 1]);

    /* Any response restarts the count, and two waits of 500 ms make an election again. */
    (void)proposals_wait_after_response(&queue, /* channel */ 0, /* took_ms */ 1,
                                        /* wait_ms */ 1000);
    ck_assert_uint_eq(proposals_wait_after_timeout(&queue, 500), 500);
    ck_assert_uint_eq(proposals_wait_after_timeout(&queue, 500), 2 * 500);
}

/* Reserved keys */

/* Applies a transaction of another node, which has read HOT_KEY. */
static void apply_transaction_of_node_z(uint32_t tries, enum varve_status status)
{
    apply_entry((struct applied){.node = "z", .batches = 1, .tries = tries, .status = status});
}

TEST(a_transaction_that_has_lost_only_a_few_conflicts_reserves_nothing)
{
    apply_transaction_of_node_z(QUEUE_CONFLICTS_MAX - 1, VARVE_CONFLICT);

    add_put(SMALL_BYTES);

    expect_next_entry_commits_batches(1);
}

static const struct reservation_end {
    const char *name;
    bool transaction_wins;
} reservation_ends[] = {
    {"until it wins", .transaction_wins = true},
    {"until its time is up", .transaction_wins = false},
};

/* Otherwise a distant node could lose every race for a key. */
TEST_EACH(writes_to_its_keys_wait_for_a_transaction_that_keeps_losing, end, reservation_ends)
{
    apply_transaction_of_node_z(QUEUE_CONFLICTS_MAX, VARVE_CONFLICT);
    struct varve_write_request *put = add_put(SMALL_BYTES);
    add_retry(QUEUE_CONFLICTS_MAX); /* it has lost one conflict fewer */
    ck_assert_uint_eq(proposals_due_ms(&queue, now_ms), now_ms + QUEUE_RESERVATION_MS);

    /* A retry with as many conflicts passes, as this node's name is before "z". */
    add_retry(QUEUE_CONFLICTS_MAX + 1);
    expect_next_entry_commits_batches(1);
    ck_status(status_of(put), STILL_WAITS);

    if (end->transaction_wins)
        apply_transaction_of_node_z(QUEUE_CONFLICTS_MAX + 1, VARVE_OK);
    else
        pass_ms(QUEUE_RESERVATION_MS);

    add_put(SMALL_BYTES);
    expect_next_entry_commits_batches(3);
    ck_assert_uint_eq(put->revision, 1); /* it has kept its place at the front */
}

TEST(writes_to_other_keys_do_not_wait_for_a_transaction_that_keeps_losing)
{
    struct varve_batch *other = new_put_of_key("other");
    apply_transaction_of_node_z(QUEUE_CONFLICTS_MAX, VARVE_CONFLICT);

    /* A plain put, and the first attempt of a transaction. */
    struct cluster_request request = {.write.batch = other};
    add_request(request, put_of(SMALL_BYTES));
    request.tries = 1;
    add_request(request, put_of(SMALL_BYTES));

    expect_next_entry_commits_batches(2);
    varve_batch_free(other);
}

TEST(a_waiting_write_is_compared_with_each_new_reservation)
{
    struct varve_batch *hot = batch, *other = new_put_of_key("other");
    apply_transaction_of_node_z(QUEUE_CONFLICTS_MAX, VARVE_CONFLICT);
    add_put(SMALL_BYTES);
    expect_next_entry_commits_batches(0);

    batch = other; /* the next loser has not read HOT_KEY */
    apply_transaction_of_node_z(2 * QUEUE_CONFLICTS_MAX, VARVE_CONFLICT);
    batch = hot;

    expect_next_entry_commits_batches(1);
    varve_batch_free(other);
}

/* Its parts change nothing, so only its last entry waits. */
TEST(a_large_batch_waits_for_a_reserved_key_too)
{
    apply_transaction_of_node_z(QUEUE_CONFLICTS_MAX, VARVE_CONFLICT);
    add_put(PART_BYTES + ENTRY_BYTES / 2);
    expect_next_entry_commits_batches(0); /* it has the only part */

    expect_next_entry_commits_batches(0);
    pass_ms(QUEUE_RESERVATION_MS);
    expect_next_entry_commits_batches(1);
}

static const struct slow_attempt {
    const char *name;
    uint64_t attempt_ms, reserved_ms;
} slow_attempts[] = {
    {"a short one", 10, QUEUE_RESERVATION_MS},
    {"twice its time", 120, 240},
    {"at most a quarter of the timeout", 400, TIMEOUT_MS / 4},
};

/* Otherwise a large batch would lose each time to the writes that go once its reservation has
 * ended. */
TEST_EACH(keys_stay_reserved_for_as_long_as_an_attempt_takes, row, slow_attempts)
{
    apply_transaction_of_node_z(QUEUE_CONFLICTS_MAX, VARVE_CONFLICT);
    pass_ms(row->attempt_ms);
    apply_transaction_of_node_z(QUEUE_CONFLICTS_MAX + 1, VARVE_CONFLICT);

    add_put(SMALL_BYTES);

    ck_assert_uint_eq(proposals_due_ms(&queue, now_ms), now_ms + row->reserved_ms);
    pass_ms(row->reserved_ms);
    expect_next_entry_commits_batches(1);
}

static const struct longest_hold {
    const char *name;
    uint32_t ttl_ms;
    uint64_t held_ms;
} longest_holds[] = {
    {"half of the timeout", UINT32_MAX, TIMEOUT_MS / 2},
    {"a quarter of its time to live, so that a lock does not lapse", 800, 200},
};

/* The transaction never wins, and renews its reservation with each loss. */
TEST_EACH(a_write_is_held_back_for_a_limited_time, row, longest_holds)
{
    const uint64_t attempt_ms = 50;
    uint32_t tries = QUEUE_CONFLICTS_MAX;
    apply_transaction_of_node_z(tries, VARVE_CONFLICT);
    struct varve_proposal put = put_of(SMALL_BYTES);
    put.shortest_ttl_ms = row->ttl_ms;
    add_write(put);

    for (uint64_t waited_ms = 0; waited_ms < row->held_ms; waited_ms += attempt_ms) {
        ck_assert_uint_gt(proposals_due_ms(&queue, now_ms), now_ms);
        pass_ms(attempt_ms);
        apply_transaction_of_node_z(++tries, VARVE_CONFLICT);
    }

    expect_next_entry_commits_batches(1);
}

static void apply_own_transaction(uint32_t tries, enum varve_status status)
{
    apply_entry((struct applied){.node = OWN_NODE, .batches = 1, .tries = tries, .status = status});
}

/* The scheduler lets a request pause that does so often. */
TEST(a_batch_has_lost_with_priority_only_if_its_keys_were_reserved_and_nobody_has_won)
{
    const uint32_t tries = QUEUE_CONFLICTS_MAX;
    apply_own_transaction(tries, VARVE_CONFLICT); /* this loss reserves its keys */
    ck_assert(!proposals_has_lost_with_priority(&queue, tries));

    apply_own_transaction(tries + 1, VARVE_CONFLICT);
    ck_assert(proposals_has_lost_with_priority(&queue, tries + 1));
    ck_assert(!proposals_has_lost_with_priority(&queue, tries)); /* another request */

    /* Two requests have the same rank. One wins, so the other has only waited for its turn. */
    apply_own_transaction(tries + 2, VARVE_OK);
    apply_own_transaction(tries + 2, VARVE_CONFLICT);
    ck_assert(!proposals_has_lost_with_priority(&queue, tries + 2));
}

/* The write quota and backpressure */

/* The quota bounds the bytes of puts that are sent but not yet applied. */
TEST(the_write_quota_is_for_all_channels_together)
{
    const size_t put_bytes = 60; /* one such put is within the quota, two are not */
    queue.write_quota_bytes = 100;
    add_put(put_bytes);
    const uint64_t in_other_channel = send_entry_in_channel(1);

    add_put(put_bytes);
    expect_next_entry_commits_batches(0);

    apply_entry((struct applied){.number = in_other_channel, .batches = 1});
    expect_next_entry_commits_batches(1);
}

/* The quota is this node's share of the free disk space. Deletions pass, as they free space. */
TEST(puts_stay_within_the_write_quota_and_deletions_pass)
{
    const size_t quota_bytes = 100, put_bytes = 60;
    queue.write_quota_bytes = quota_bytes;
    ck_status(status_of(add_put(quota_bytes + 1)), VARVE_NO_SPACE);

    /* A put counts with its unpacked size, so the second one has to wait for the first. */
    struct varve_proposal compressed = put_of(SMALL_BYTES);
    compressed.unpacked_bytes = put_bytes;
    add_put(put_bytes);
    struct varve_write_request *second_put = add_write(compressed);
    add_range_deletion(5 * quota_bytes);
    expect_next_entry_commits_batches(2); /* the first put and the deletion */

    /* If the quota shrinks below a waiting put, that is refused too. */
    queue.write_quota_bytes = put_bytes - 10;
    ck_assert_uint_eq(proposals_due_ms(&queue, now_ms), NOTHING_DUE);
    struct requests finished = {0};
    proposals_refuse_puts(&queue, &finished);
    requests_deliver(&finished);
    ck_status(status_of(second_put), VARVE_NO_SPACE);
    ck_assert_uint_eq(queue.refused_bytes, quota_bytes + 1); /* the largest refused put */
}

/* The queue is slowed to let another node catch up, which must not delay reads. */
TEST(a_slowed_queue_takes_writes_half_of_the_time_and_barriers_always)
{
    size_t taken_at_once = 0;
    queue.is_slowed = true;

    for (unsigned ms = 0; ms < QUEUE_SLOW_PERIOD_MS; ms++) {
        struct varve_write_request *write = add_put(SMALL_BYTES), *barrier = add_barrier();
        commit_entry();
        ck_ok(status_of(barrier));
        if (status_of(write) == VARVE_OK)
            taken_at_once++;
        pass_ms(1);
    }

    ck_assert_uint_eq(taken_at_once, QUEUE_SLOW_PERIOD_MS / 2);
}

static void setup(void)
{
    queue = (struct proposal_queue){.node = OWN_NODE,
                                    .timeout_ms = TIMEOUT_MS,
                                    .entry_bytes = ENTRY_BYTES,
                                    .write_quota_bytes = UINT64_MAX};
    request_count = 0;
    now_ms = 1;
    batch = new_put_of_key(HOT_KEY);
    must_ok(varve_batch_check(
        batch, &(struct varve_check){varve_slice_str(HOT_KEY), VARVE_CHECK_IS, &(uint64_t){1}, 1}));
    for (size_t i = 0; i < sizeof batch_bytes; i++)
        batch_bytes[i] = (uint8_t)(i % 251); /* a prime, so that all parts differ */
}

static void teardown(void)
{
    for (size_t i = 0; i < request_count; i++)
        ck_assert_int_ne(status_of(&requests[i].write), STILL_WAITS);
    proposals_deinit(&queue);
    payload_deinit(&payload);
    varve_batch_free(batch);
}

int main(void)
{
    return suite_run(setup, teardown);
}
