/* The operations that write: random batches, through each of the three ways into the store. */
#include "engine/core/server_hooks.h"
#include "engine/core/store_clock.h"
#include "engine/write/commit_turn.h"
#include "workload.h"

#define REQUESTS_MAX 4 /* that one client has under way */
#define LARGE_VALUE_BYTES_MIN 2000

/* A write that is under way. */
struct request {
    struct varve_write_request base;
    struct write *write;
    struct varve_batch *batch;
    bool deletes_range, is_delivered;
    uint64_t revision_in_turn; /* which its turn has counted on; 0: it has none */
    struct varve_sender sender;
    bool is_abandoned;
};

/*
 * Random batches.
 */

/* Reads a key, and makes the write depend on its revision. */
static enum varve_status add_condition(struct write *write)
{
    const int key = random_key();
    struct write *value = NULL;
    if (!get_key(key, NULL, &value))
        return VARVE_OK;
    think();

    write->condition.is_set = true;
    write->condition.is_negated = one_in(8);
    write->condition.key = key;
    write->condition.revision = value != NULL ? value->revision : 0;
    sim_trace("write %u: if key %d has%s revision %" PRIu64, write->id, key,
              write->condition.is_negated ? " not" : "", write->condition.revision);

    struct varve_check check = {key_bytes(key), VARVE_CHECK_IS, &write->condition.revision, 1};
    if (write->condition.is_negated)
        check.kind = VARVE_CHECK_IS_NOT;
    if (write->condition.is_negated || one_in(2))
        return varve_batch_check(write->batch, &check);

    struct varve_earlier_read read = {.since = write->began.oldest_revision};
    if (value != NULL && value->expires_ms != 0)
        read.same_expiry = expiry_mark(value->expires_ms);
    return varve_batch_check_since(write->batch, &check, read);
}

static enum varve_status add_put(struct write *write, int key)
{
    sim_trace("write %u: put key %d, %zu bytes, expiry %" PRIu64, write->id, key,
              write->value_bytes, write->expires_ms);
    write->mutations[write->mutation_count++] = (struct mutation){PUT, {key, key + 1}};
    struct varve_attributes attributes = {.modified_at_ms = write->id};
    if (write->expires_ms != 0)
        attributes.expires_at_ms = expiry_mark(write->expires_ms);
    return varve_batch_put_with(write->batch, key_bytes(key), value_bytes(write), &attributes);
}

static enum varve_status add_delete(struct write *write, int key)
{
    sim_trace("write %u: delete key %d", write->id, key);
    write->mutations[write->mutation_count++] = (struct mutation){DELETE, {key, key + 1}};
    return varve_batch_delete(write->batch, key_bytes(key));
}

static enum varve_status add_range_delete(struct request *request, struct key_span keys)
{
    struct write *write = request->write;
    sim_trace("write %u: delete keys %d to %d", write->id, keys.start, keys.end - 1);
    request->deletes_range = true;
    write->mutations[write->mutation_count++] = (struct mutation){DELETE_RANGE, keys};
    const struct varve_slice start = bound_bytes(keys.start);
    return varve_batch_delete_range(write->batch, start, bound_bytes(keys.end));
}

static enum varve_status add_mutation(struct request *request)
{
    struct write *write = request->write;
    if (one_in(workload.range_delete_one_in))
        return add_range_delete(request, random_range());

    const int key = write->condition.is_set && one_in(2) ? write->condition.key : random_key();
    return one_in(workload.delete_one_in) ? add_delete(write, key) : add_put(write, key);
}

static void set_time_to_live(struct write *write, uint64_t ms)
{
    write->expires_ms = expiry_to_store(varve_expiry_after_ms(db, ms), /* clock offset */ 0);
}

static void deliver(struct varve_write_receiver *receiver, struct varve_write_request *list)
{
    for (; list != NULL; list = list->next) {
        struct request *request = container_of(list, struct request, base);
        CHECK(!request->is_delivered, "write %u is delivered twice", request->write->id);
        if (list->status != VARVE_WOULD_BLOCK) /* otherwise its client submits it again */
            model_end_write(request->write, list->status, list->revision);
        request->is_delivered = true;
        sim_wake(request);
    }
}

/* Makes a request with an empty batch. */
static enum varve_status begin_request(struct request *request)
{
    static struct varve_write_receiver receiver = {deliver};
    struct write *write = model_begin_write();
    write->is_synced = one_in(workload.sync_one_in);
    write->value_bytes = one_in(workload.large_value_one_in)
                             ? random_magnitude(LARGE_VALUE_BYTES_MIN, VALUE_BYTES_MAX)
                             : random_magnitude(1, workload.value_bytes_max) - 1;
    if (one_in(workload.expiry_one_in))
        set_time_to_live(write, random_magnitude(1, workload.time_to_live_ms_max));

    const enum varve_status status = varve_batch_new(&write->batch);
    *request = (struct request){
        .base = {write->batch, &receiver, write->is_synced ? VARVE_SYNC_ON : VARVE_SYNC_OFF},
        .write = write,
        .batch = write->batch};
    return status;
}

/* Makes a request with a random batch. Returns false if a fault prevents that. */
static bool prepare_request(struct request *request, bool has_condition)
{
    enum varve_status status = begin_request(request);
    if (status == VARVE_OK && has_condition)
        status = add_condition(request->write);
    for (uint64_t left = random_magnitude(1, MUTATIONS_MAX); status == VARVE_OK && left > 0; left--)
        status = add_mutation(request);
    if (!write_has_failed(status, "building a batch"))
        return true;

    model_end_write(request->write, status, 0);
    varve_batch_free(request->batch);
    return false;
}

/*
 * Results.
 */

static void await_delivery(struct request *request)
{
    while (!request->is_delivered)
        (void)sim_wait(request, NEVER);
}

/* Checks that the request had a reason if it has failed, and frees its batch. */
static void finish_request(struct request *request)
{
    const enum varve_status status = request->base.status;
    varve_batch_free(request->batch);

    if (status == VARVE_CONFLICT) {
        model_check_conflict(request->write);
        sim_count("conflicts", 1);
    } else if (status == VARVE_BUSY &&
               (request->deletes_range || options.memory_budget_bytes > 0)) {
        sim_count("writes beyond the limit on range tombstones or on the queue", 1);
    } else if (status == VARVE_BUSY && request->is_abandoned && request->sender.held_at != 0) {
        sim_count("abandoned writes that are superseded", 1);
    } else if (status == VARVE_PAUSED && request->revision_in_turn != 0) {
        sim_count("writes that follow a failure in their turn", 1);
    } else if (!write_has_failed(status, "a write") && request->revision_in_turn != 0) {
        CHECK(request->base.revision == request->revision_in_turn,
              "another commit has come between write %u and its turn's snapshot",
              request->write->id);
        sim_count("commits in turns", 1);
    }
}

/*
 * Blocking writes.
 */

static void commit_and_wait(struct request *request)
{
    struct varve_write_request *base = &request->base;
    base->status = varve_write(db, request->batch, base->sync, &base->revision);
    model_end_write(request->write, base->status, base->revision);
    finish_request(request);
}

void write_and_wait(void)
{
    struct request request;
    if (prepare_request(&request, /* has_condition */ one_in(3)))
        commit_and_wait(&request);
}

enum varve_status put_one_key(void)
{
    struct request request;
    CHECK_OK(begin_request(&request));
    CHECK_OK(add_put(request.write, random_key()));
    commit_and_wait(&request);
    return request.base.status;
}

void remove_key(int key, enum removal removal)
{
    struct request request;
    do { /* the limit on range tombstones may reject a range deletion */
        CHECK_OK(begin_request(&request));
        if (removal == BY_EXPIRY) {
            set_time_to_live(request.write, random_magnitude(1, SECOND / MILLISECOND));
            CHECK_OK(add_put(request.write, key));
        } else if (removal == BY_RANGE_DELETE) {
            CHECK_OK(add_range_delete(&request, (struct key_span){key, key + 1}));
        } else {
            CHECK_OK(add_delete(request.write, key));
        }
        commit_and_wait(&request);
        removal = BY_DELETE;
    } while (request.base.status == VARVE_BUSY);
}

/*
 * Asynchronous writes, as an event loop makes them.
 */

/* Submits a request whose condition has to be read from the disk, as a worker would. */
static void submit_again(struct request *request)
{
    request->is_delivered = false;
    const enum varve_status status = varve_write_async(db, &request->base);
    if (status == VARVE_OK) {
        await_delivery(request);
        return;
    }
    request->base.status = status;
    model_end_write(request->write, status, 0);
}

void write_asynchronously(void)
{
    struct request requests[REQUESTS_MAX];
    size_t count = 0;
    for (uint64_t left = random_magnitude(1, REQUESTS_MAX); left > 0; left--)
        count += prepare_request(&requests[count], /* has_condition */ one_in(3));
    if (count == 0)
        return;

    for (size_t i = 1; i < count; i++)
        requests[i - 1].base.next = &requests[i].base;
    varve_write_async_list(db, &requests[0].base);

    for (size_t i = 0; i < count; i++) {
        await_delivery(&requests[i]);
        if (requests[i].base.status == VARVE_WOULD_BLOCK)
            submit_again(&requests[i]);
        finish_request(&requests[i]);
    }
}

static bool has_given_up(struct varve_sender *sender)
{
    return container_of(sender, struct request, sender)->is_abandoned;
}

void give_up_and_write_again(void)
{
    struct request old, newer;
    if (!prepare_request(&old, /* has_condition */ one_in(2)))
        return;
    old.sender.may_have_left = has_given_up;
    varve_batch_set_sender(old.batch, &old.sender);
    varve_write_async_list(db, &old.base);
    think();

    old.is_abandoned = true;
    enum varve_status status = begin_request(&newer);
    if (status == VARVE_OK)
        status = add_delete(newer.write, old.write->mutations[0].keys.start);
    if (write_has_failed(status, "building a batch")) {
        model_end_write(newer.write, status, 0);
        varve_batch_free(newer.batch);
    } else {
        commit_and_wait(&newer);
    }

    await_delivery(&old);
    if (old.base.status == VARVE_WOULD_BLOCK) { /* the service holds it back for a worker */
        old.sender.held_at = old.write->began.oldest_revision + 1;
        submit_again(&old);
    }
    finish_request(&old);
    CHECK(newer.write->revision == 0 || old.write->revision < newer.write->revision,
          "abandoned write %u has undone write %u", old.write->id, newer.write->id);
}

/*
 * Writes in turns, whose batches are handed over on the commit thread.
 */

static struct request *take_from_turn(struct commit_turn *turn)
{
    struct varve_write_request *next = one_in(2) ? commit_turn_next(turn, COMMIT_TURN_LONG) : NULL;
    for (int queue = 0; next == NULL && queue < COMMIT_TURN_QUEUES; queue++)
        next = commit_turn_next(turn, queue);
    return next != NULL ? container_of(next, struct request, base) : NULL;
}

static void build_turn(struct commit_source *source, struct commit_turn *turn)
{
    uint64_t revision = varve_snapshot_revision(turn->snapshot);
    for (uint64_t left = random_magnitude(1, 2 * REQUESTS_MAX); left > 0; left--) {
        struct request *request = take_from_turn(turn);
        if (request == NULL)
            return;

        struct write *value = NULL;
        if (get_key(random_key(), turn->snapshot, &value) && value != NULL &&
            value->expires_ms != 0) {
            const uint64_t expiry = expiry_mark(value->expires_ms);
            if (turn->earliest_expiry == 0 || expiry < turn->earliest_expiry)
                turn->earliest_expiry = expiry;
        }
        request->base.status = VARVE_OK;
        request->base.batch = request->batch;
        request->revision_in_turn = ++revision;
    }
}

void write_in_turns(void)
{
    static struct commit_source source = {build_turn};
    struct request requests[REQUESTS_MAX];
    size_t count = 0;
    for (uint64_t left = random_magnitude(1, REQUESTS_MAX); left > 0; left--)
        count += prepare_request(&requests[count], /* has_condition */ false);

    for (size_t i = 0; i < count; i++) {
        const enum commit_turn_queue queue = one_in(2) ? COMMIT_TURN_SHORT : COMMIT_TURN_LONG;
        requests[i].base.batch = NULL;
        varve_write_in_turn(db, &source, &requests[i].base, queue, /* goes_first */ one_in(4));
    }
    for (size_t i = 0; i < count; i++) {
        await_delivery(&requests[i]);
        finish_request(&requests[i]);
    }
}
