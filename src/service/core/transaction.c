/*
 * The way of a request:
 *
 *   1. admit sees each key and range, before anything is read or written.
 *   2. A read looks among the transaction's writes, and then in the store (read_store).
 *   3. transaction_seal encodes conditions and writes as a batch.
 *   4. transaction_submit hands the batch to the store, which validates the conditions.
 *
 * Few transactions read their own writes. So the index of written keys is created only by the first
 * read that would have to search many writes, and is updated from then on.
 */
#include "service/core/transaction.h"

#include <stdlib.h>
#include <string.h>

#include <varve/changes.h>

#include "base/hash.h"
#include "base/minmax.h"
#include "base/slice.h"
#include "format/replica.h"
#include "service/config/tokens.h"
#include "json/digits.h"

#define KEYS_WITHOUT_INDEX 8u
#define CONDITIONS_OF_A_KEY 2u /* If-Match and If-None-Match; such a write needs only one step */
/* Limits the memory for a transaction's copies. The input size does not bound it, because a short
 * command such as APPEND copies a whole value. */
#define COPIED_BYTES_MAX (32u << 20) /* in addition to max_value_bytes */
/* The most that a node reads for one condition: a block, which has no value above this size. */
#define CONDITION_READ_BYTES (16u << 10)

struct transaction_condition {
    struct varve_check check; /* `revisions` is NULL if `revision` is the only one */
    uint64_t revision;
    bool was_read;     /* it stands for a read, which the request has been charged for */
    bool is_evaluated; /* on the snapshot, where the key has the revision `found` */
    uint64_t found;
};

struct transaction_copy {
    struct transaction_copy *next;
    size_t size; /* including this header */
    uint8_t data[];
};

static struct transaction_write *writes_of(const struct transaction *transaction)
{
    return (struct transaction_write *)(void *)transaction->writes.data;
}

static const size_t *ranges_of(const struct transaction *transaction)
{
    return (const size_t *)(const void *)transaction->ranges.data;
}

static struct transaction_condition *conditions_of(const struct transaction *transaction)
{
    return (struct transaction_condition *)(void *)transaction->conditions.data;
}

static size_t condition_count(const struct transaction *transaction)
{
    return transaction->conditions.size / sizeof(struct transaction_condition);
}

/* The index */

/* An array of `count` structs of `stride` bytes, each of which begins with its key. */
struct keys {
    const uint8_t *items;
    size_t stride, count;
};

static struct varve_slice key_at(struct keys keys, size_t at)
{
    return *(const struct varve_slice *)(const void *)(keys.items + at * keys.stride);
}

/* Returns the entry of `key`, or the empty entry where it belongs. */
static uint32_t *index_entry(const struct transaction_index *index, struct keys keys,
                             struct varve_slice key)
{
    size_t at = hash_for_table(key) & (index->size - 1);
    while (index->entries[at] != 0 &&
           varve_slice_compare(key_at(keys, index->entries[at] - 1), key) != 0)
        at = (at + 1) & (index->size - 1);
    return &index->entries[at];
}

/* Forgets the index if it has more than the first `count` keys. */
static void index_truncate(struct transaction_index *index, size_t count)
{
    if (index->count <= count)
        return;
    free(index->entries);
    *index = (struct transaction_index){0};
}

/* Finds the 1-based position of the last item with `key`; 0: there is none. */
static enum varve_status index_find(struct transaction_index *index, struct keys keys,
                                    struct varve_slice key, size_t *ret_position)
{
    if (keys.count <= KEYS_WITHOUT_INDEX) {
        *ret_position = keys.count;
        while (*ret_position > 0 && varve_slice_compare(key_at(keys, *ret_position - 1), key) != 0)
            --*ret_position;
        return VARVE_OK;
    }
    if (keys.count * 2 > index->size) {
        size_t size = 64;
        while (size < keys.count * 4)
            size *= 2;
        index_truncate(index, 0);
        index->entries = calloc(size, sizeof *index->entries);
        if (index->entries == NULL)
            return status_raise(VARVE_NO_MEMORY);
        index->size = size;
    }
    for (; index->count < keys.count; index->count++)
        *index_entry(index, keys, key_at(keys, index->count)) = (uint32_t)index->count + 1;
    *ret_position = *index_entry(index, keys, key);
    return VARVE_OK;
}

/* Memory and savepoints */

uint8_t *transaction_allocate(struct transaction *transaction, size_t size)
{
    if (transaction->copied_bytes + size > transaction->max_value_bytes + COPIED_BYTES_MAX)
        return NULL;
    struct transaction_copy *copy = malloc(sizeof *copy + size);
    if (copy == NULL)
        return NULL;
    copy->size = sizeof *copy + size;
    transaction->copied_bytes += copy->size;
    copy->next = transaction->copies;
    transaction->copies = copy;
    return copy->data;
}

enum varve_status transaction_copy(struct transaction *transaction, struct varve_slice bytes,
                                   struct varve_slice *ret_copy)
{
    uint8_t *copy = transaction_allocate(transaction, bytes.size);
    if (copy == NULL)
        return status_raise(VARVE_NO_MEMORY);
    if (bytes.size > 0)
        memcpy(copy, bytes.data, bytes.size);
    *ret_copy = varve_slice_of(copy, bytes.size);
    return VARVE_OK;
}

struct transaction_mark transaction_mark(const struct transaction *transaction)
{
    return (struct transaction_mark){.writes = transaction_write_count(transaction),
                                     .conditions = condition_count(transaction),
                                     .bytes = transaction->bytes,
                                     .copied_bytes = transaction->copied_bytes};
}

void transaction_go_back(struct transaction *transaction, struct transaction_mark mark)
{
    transaction->writes.size = mark.writes * sizeof(struct transaction_write);
    transaction->conditions.size = mark.conditions * sizeof(struct transaction_condition);
    while (transaction->ranges.size > 0 &&
           ranges_of(transaction)[transaction_range_count(transaction) - 1] >= mark.writes)
        transaction->ranges.size -= sizeof(size_t);
    transaction->bytes = mark.bytes;
    transaction->validated = 0;
    index_truncate(&transaction->write_index, mark.writes);
    index_truncate(&transaction->condition_index, 0);
    while (transaction->copied_bytes > mark.copied_bytes) {
        struct transaction_copy *next = transaction->copies->next;
        transaction->copied_bytes -= transaction->copies->size;
        free(transaction->copies);
        transaction->copies = next;
    }
}

static void release_snapshot(struct transaction *transaction)
{
    if (transaction->snapshot != NULL)
        varve_snapshot_release(transaction->db, transaction->snapshot);
    transaction->snapshot = NULL;
}

void transaction_clear(struct transaction *transaction, size_t kept_bytes)
{
    size_t bytes = transaction->writes.capacity + transaction->conditions.capacity;
    if (transaction->batch != NULL) {
        bytes += varve_batch_bytes(transaction->batch);
        varve_batch_clear(transaction->batch);
    }
    release_snapshot(transaction);
    transaction->read_since = 0;
    transaction_go_back(transaction, (struct transaction_mark){0});
    if (bytes < kept_bytes)
        return;
    buf_deinit(&transaction->writes);
    buf_deinit(&transaction->ranges);
    buf_deinit(&transaction->conditions);
    varve_batch_free(transaction->batch);
    transaction->batch = NULL;
}

void transaction_deinit(struct transaction *transaction)
{
    transaction_clear(transaction, 0);
}

/* Admission */

enum varve_status transaction_admit(struct work *work, struct varve_slice start,
                                    const struct varve_slice *end)
{
    work_charge(work, WORK_ENTRY_BYTES + start.size + (end != NULL ? end->size : 0));
    if (work->access != NULL && !access_covers(work->access, start, end))
        return status_raise(VARVE_DENIED);
    return work_is_cancelled(work) ? VARVE_CANCELLED : VARVE_OK;
}

/* Like transaction_admit, and checks that the keys are this group's. Commands of many clients may
 * share a transaction; it is committed only if the oldest of their maps still holds. */
static enum varve_status admit(struct transaction *transaction, struct varve_slice start,
                               const struct varve_slice *end, bool writes)
{
    struct routing *routing = &transaction->work->routing;
    const enum varve_status status = transaction_admit(transaction->work, start, end);
    if (status != VARVE_OK || !routing->is_node)
        return status;
    if (transaction->writes.size == 0 && transaction->conditions.size == 0)
        transaction->map_revision = placement_revision(routing->placement);
    return end != NULL ? routing_check_range(routing, start, *end, writes)
                       : routing_check_key(routing, start, writes);
}

static enum varve_status confirm_map(struct transaction *transaction)
{
    struct routing *routing = &transaction->work->routing;
    return routing->is_node ? routing_confirm(routing, transaction->db) : VARVE_OK;
}

/* Decides whether a request that has looked up `bytes` may read one more key. The store calls it
 * too, while it reads the keys of conditions. */
static enum varve_status may_read_on(void *context, size_t bytes)
{
    const struct work *work = context;
    if (work->place != WORK_UNBOUNDED && bytes > WORK_READ_BYTES)
        return VARVE_READS_TOO_LARGE;
    return work_is_cancelled(work) ? VARVE_CANCELLED : VARVE_OK;
}

/* Writing */

static enum varve_status admit_to_cache(struct work *work, const struct transaction_write *put)
{
    if (work->caches == NULL)
        return VARVE_OK;
    const enum varve_status status =
        caches_admit_put(work->caches, put->key, put->value.size, &work->cache_waiter);
    return status == VARVE_PAUSED ? work_pause(work, RETRY_CACHE_FULL) : status;
}

static enum varve_status add_write(struct transaction *transaction,
                                   const struct transaction_write *write)
{
    /* Routes and commands check the scope earlier, with a better message. This check holds even if
     * one of them declares the wrong scope. */
    const struct access *access = transaction->work->access;
    if (access != NULL && (access->scopes & TOKEN_WRITE) == 0)
        return status_raise(VARVE_DENIED);

    if (!write->is_range && write->value.size > transaction->max_value_bytes)
        return VARVE_TOO_LARGE;
    enum varve_status status =
        admit(transaction, write->key, write->is_range ? &write->value : NULL, true);
    if (status == VARVE_OK && !write->is_delete)
        status = admit_to_cache(transaction->work, write);
    if (status == VARVE_OK)
        status = buf_append(&transaction->writes, write, sizeof *write);
    if (status == VARVE_OK)
        transaction->bytes += write->key.size + write->value.size;
    work_charge(transaction->work, write->value.size);
    return status;
}

enum varve_status transaction_put(struct transaction *transaction, struct varve_slice key,
                                  struct varve_slice value, struct varve_attributes attributes)
{
    const struct transaction_write write = {.key = key, .value = value, .attributes = attributes};
    return add_write(transaction, &write);
}

enum varve_status transaction_delete(struct transaction *transaction, struct varve_slice key)
{
    return add_write(transaction, &(struct transaction_write){.key = key, .is_delete = true});
}

/* Makes `deleted_prefix` cover one more range, which is not in `ranges` yet. */
static void note_deleted_prefix(struct transaction *transaction, struct varve_slice prefix)
{
    struct deleted_prefix *noted = &transaction->deleted_prefix;
    const bool is_first = transaction_range_count(transaction) == 0;
    const size_t most = min_u64(prefix.size, is_first ? sizeof noted->data : noted->size);
    size_t size = 0;
    for (; size < most && (is_first || noted->data[size] == prefix.data[size]); size++)
        noted->data[size] = prefix.data[size];
    noted->size = size;
}

enum varve_status transaction_delete_range(struct transaction *transaction,
                                           struct varve_slice start, struct varve_slice end)
{
    struct transaction_write write = {
        .key = start, .value = end, .is_delete = true, .is_range = true};
    size_t index = transaction_write_count(transaction);
    if (transaction_range_count(transaction) == VARVE_BATCH_RANGES_MAX)
        return VARVE_TOO_LARGE;
    enum varve_status status = buf_reserve(&transaction->ranges, sizeof index);
    if (status == VARVE_OK)
        status = add_write(transaction, &write);
    if (status != VARVE_OK)
        return status;

    note_deleted_prefix(transaction, range_shared_prefix(start, end));
    return buf_append(&transaction->ranges, &index, sizeof index);
}

enum varve_status transaction_delete_prefix(struct transaction *transaction,
                                            struct varve_slice prefix)
{
    uint8_t *end = transaction_allocate(transaction, prefix.size);
    return end != NULL
               ? transaction_delete_range(transaction, prefix, slice_prefix_end(prefix, end))
               : status_raise(VARVE_NO_MEMORY);
}

enum varve_status transaction_require(struct transaction *transaction,
                                      const struct varve_check *check)
{
    struct transaction_condition condition = {.check = *check, .revision = check->revisions[0]};
    struct varve_slice copy = {0};
    enum varve_status status = admit(transaction, check->key, NULL, false);
    if (status == VARVE_OK && check->revision_count > 1)
        status = transaction_copy(
            transaction, varve_slice_of(check->revisions, check->revision_count * sizeof(uint64_t)),
            &copy);
    condition.check.revisions = (const void *)copy.data;
    return status == VARVE_OK ? buf_append(&transaction->conditions, &condition, sizeof condition)
                              : status;
}

enum varve_status transaction_require_revision(struct transaction *transaction,
                                               struct varve_slice key, uint64_t revision)
{
    return transaction_require(transaction, &(struct varve_check){.key = key,
                                                                  .kind = VARVE_CHECK_IS,
                                                                  .revisions = &revision,
                                                                  .revision_count = 1});
}

static struct varve_check check_of(const struct transaction_condition *condition)
{
    struct varve_check check = condition->check;
    if (check.revisions == NULL)
        check.revisions = &condition->revision;
    return check;
}

/* Reading */

/* A transaction that writes compares its own expiries with log time, so that has to be current. */
static enum varve_status check_barrier(struct transaction *transaction)
{
    return transaction->will_write ? barrier_require_time(transaction->db, transaction->work)
                                   : barrier_check(transaction->db, transaction->work);
}

/* Takes the status of a call that must not wait for the disk. */
static enum varve_status pause_for_disk(struct work *work, enum varve_status status)
{
    return status == VARVE_WOULD_BLOCK ? work_pause(work, RETRY_DISK) : status;
}

enum varve_status transaction_snapshot(struct transaction *transaction)
{
    if (transaction->snapshot != NULL)
        return VARVE_OK;
    enum varve_status status = check_barrier(transaction);
    if (status == VARVE_OK)
        status = varve_snapshot_acquire(transaction->db, &transaction->snapshot);
    if (status != VARVE_OK)
        return status;

    /* If the map is still the store's, it is that of the snapshot. So its reads need no check. */
    status = confirm_map(transaction);
    if (status == VARVE_OK)
        transaction->revision = varve_snapshot_revision(transaction->snapshot);
    else
        release_snapshot(transaction);
    return status;
}

/* `flags` is 0 or VARVE_GET_NO_VALUE. */
static enum varve_status read_store(struct transaction *transaction, struct varve_slice key,
                                    unsigned flags, struct varve_value *ret_value)
{
    struct work *work = transaction->work;
    *ret_value = (struct varve_value){0};
    enum varve_status status = may_read_on(work, work->read_bytes);
    if (status != VARVE_OK)
        return status;

    if (work->place == WORK_ON_LOOP)
        flags |= VARVE_GET_CACHED;
    status = varve_get_with(transaction->db, key, transaction->snapshot, flags, ret_value);
    if (status == VARVE_OK)
        status = barrier_check_expiry(transaction->db, work, ret_value->attributes.expires_at_ms);
    if (status == VARVE_PAUSED) {
        varve_value_release(ret_value);
        return status;
    }
    if (status == VARVE_OK && work->caches != NULL)
        caches_note_read(work->caches, key);

    /* A value that is not wanted still counts if it had to be read with its key's block. */
    const size_t unwanted_bytes = min_u64(ret_value->value_bytes, ret_value->read_bytes);
    work->read_bytes += max_u64(ret_value->data.size, unwanted_bytes);
    work_charge(work, max_u64(ret_value->data.size, ret_value->read_bytes));

    if (transaction->snapshot != NULL || confirm_map(transaction) == VARVE_OK)
        return pause_for_disk(work, status);
    varve_value_release(ret_value);
    return VARVE_MOVED;
}

/* Returns the 1-based position of the last write that affects `key`. `position` is that of the last
 * write with that very key, or 0. A range that begins with the key counts as one, and rightly so.
 */
static size_t find_last_write(struct transaction *transaction, struct varve_slice key,
                              size_t position)
{
    const size_t *ranges = ranges_of(transaction);
    for (size_t i = transaction_range_count(transaction); i > 0 && ranges[i - 1] >= position; i--) {
        const struct transaction_write *range = &writes_of(transaction)[ranges[i - 1]];
        work_charge(transaction->work, key.size);
        if (varve_slice_compare(key, range->key) >= 0 &&
            (range->value.size == 0 || varve_slice_compare(key, range->value) < 0))
            return ranges[i - 1] + 1;
    }
    return position;
}

/* Returns the expiry that a read of the committed write would show; 0: never. */
static uint64_t unix_expiry_ms(struct varve_db *db, const struct transaction_write *write)
{
    const uint64_t given_ms = write->attributes.expires_at_ms;
    return given_ms != 0 ? varve_expiry_unix_ms(db, given_ms) : 0;
}

/* The wall clock may be set between two of these calls. So the expiry is converted both before and
 * after the time is read: one of the two then has the same clock offset as that. */
static bool has_expired(struct varve_db *db, const struct transaction_write *write)
{
    const uint64_t expires_ms = unix_expiry_ms(db, write);
    if (expires_ms == 0)
        return false;
    const uint64_t now_ms = varve_store_time_ms(db);
    return expires_ms <= now_ms && unix_expiry_ms(db, write) <= now_ms;
}

static enum varve_status read_written(struct transaction *transaction, size_t at,
                                      struct varve_value *ret_value)
{
    const struct transaction_write *write = &writes_of(transaction)[at];
    if (at < transaction->depends_on)
        transaction->depends_on = at;
    if (write->is_delete || has_expired(transaction->db, write))
        return VARVE_NOT_FOUND;
    *ret_value = (struct varve_value){.data = write->value,
                                      .value_bytes = write->value.size,
                                      .revision = TRANSACTION_OWN_REVISION,
                                      .attributes = write->attributes,
                                      .same_expiry = write->attributes.expires_at_ms};
    ret_value->attributes.expires_at_ms = unix_expiry_ms(transaction->db, write);
    work_charge(transaction->work, write->value.size);
    return VARVE_OK;
}

/* Returns a revision that no read from now on precedes. */
static uint64_t read_since(struct transaction *transaction)
{
    struct varve_history history;
    if (transaction->snapshot != NULL)
        return transaction->revision;
    if (transaction->read_since == 0) {
        varve_history_read(transaction->db, &history);
        transaction->read_since = history.revision;
    }
    return transaction->read_since;
}

/* Decides whether the request may read `key` now. */
static enum varve_status begin_read(struct transaction *transaction, struct varve_slice key)
{
    if (transaction->work->place == WORK_ON_LOOP && work_is_spent(transaction->work))
        return work_pause(transaction->work, RETRY_BUDGET);
    const enum varve_status status = admit(transaction, key, NULL, false);
    return status == VARVE_OK ? check_barrier(transaction) : status;
}

/* Reads from the store. In a transaction that writes, what it finds becomes a condition. */
static enum varve_status read_committed(struct transaction *transaction, struct varve_slice key,
                                        unsigned flags, struct varve_value *ret_value)
{
    if (!transaction->will_write)
        return read_store(transaction, key, flags, ret_value);

    const uint64_t since = read_since(transaction);
    const enum varve_status status = read_store(transaction, key, flags, ret_value);
    if (status != VARVE_OK && status != VARVE_NOT_FOUND)
        return status;

    uint64_t revision = status == VARVE_OK ? ret_value->revision : 0;
    struct transaction_condition condition = {
        .check = {.key = key,
                  .kind = VARVE_CHECK_IS,
                  .revision_count = 1,
                  .read_since =
                      revision == 0 || ret_value->attributes.expires_at_ms == 0 ? since : 0},
        .revision = revision,
        .was_read = true,
        .is_evaluated = transaction->snapshot != NULL,
        .found = revision};
    if (buf_append(&transaction->conditions, &condition, sizeof condition) == VARVE_OK)
        return status;
    if (status == VARVE_OK)
        varve_value_release(ret_value);
    return VARVE_NO_MEMORY;
}

static enum varve_status read_key(struct transaction *transaction, struct varve_slice key,
                                  unsigned flags, struct varve_value *ret_value)
{
    struct keys written = {transaction->writes.data, sizeof(struct transaction_write),
                           transaction_write_count(transaction)};
    size_t position = 0;
    enum varve_status status = begin_read(transaction, key);
    if (status == VARVE_OK && written.count > 0)
        status = index_find(&transaction->write_index, written, key, &position);
    if (status != VARVE_OK)
        return status;

    position = find_last_write(transaction, key, position);
    if (position > 0)
        return read_written(transaction, position - 1, ret_value);
    return read_committed(transaction, key, flags, ret_value);
}

enum varve_status transaction_read_committed(struct transaction *transaction,
                                             struct varve_slice key, struct varve_value *ret_value)
{
    const enum varve_status status = begin_read(transaction, key);
    return status == VARVE_OK ? read_committed(transaction, key, 0, ret_value) : status;
}

enum varve_status transaction_read(struct transaction *transaction, struct varve_slice key,
                                   struct varve_value *ret_value)
{
    return read_key(transaction, key, 0, ret_value);
}

enum varve_status transaction_read_metadata(struct transaction *transaction, struct varve_slice key,
                                            struct varve_value *ret_value)
{
    return read_key(transaction, key, VARVE_GET_NO_VALUE, ret_value);
}

enum varve_status transaction_iterate(struct transaction *transaction,
                                      const struct varve_iterator_options *options,
                                      struct varve_iterator **ret_iterator)
{
    enum varve_status status = admit(transaction, options->start, &options->end, false);
    if (status == VARVE_OK)
        status = barrier_check(transaction->db, transaction->work);
    if (status == VARVE_OK)
        status = varve_iterator_new(transaction->db, options, ret_iterator);
    if (status != VARVE_OK)
        return status == VARVE_BUSY ? VARVE_NO_MEMORY : status;

    if (options->snapshot == NULL) /* a snapshot has been confirmed when it was taken */
        status = confirm_map(transaction);
    if (status != VARVE_OK) {
        varve_iterator_free(*ret_iterator);
        *ret_iterator = NULL;
    }
    return status;
}

enum varve_status transaction_finish_move(struct varve_db *db, struct work *work,
                                          struct varve_iterator *iterator, bool reverse,
                                          enum varve_status status)
{
    const struct slot_set *cover = routing_cover(&work->routing);
    while (cover != NULL && status == VARVE_OK &&
           !slot_set_has(cover, slot_of_key(varve_iterator_key(iterator)))) {
        work_charge_entry(work, iterator);
        status = reverse ? varve_iterator_prev(iterator) : varve_iterator_next(iterator);
        if (status == VARVE_OK && work_is_spent(work)) {
            varve_iterator_pause(iterator);
            status = VARVE_BUSY;
        }
    }

    if (status != VARVE_OK || work->barrier_expiry == 0)
        return status;
    return barrier_check_expiry(db, work, varve_iterator_attributes(iterator).expires_at_ms);
}

/* Counters */

enum varve_status transaction_add(struct transaction *transaction, struct varve_slice key,
                                  int64_t amount, uint64_t if_absent_ms,
                                  struct transaction_sum *ret_sum)
{
    struct transaction_write write = {.key = key, .attributes.expires_at_ms = if_absent_ms};
    struct varve_value old = {0};
    char text[DIGITS_MAX + 1];
    *ret_sum = (struct transaction_sum){0};
    enum varve_status status = transaction_read(transaction, key, &old);
    if (status != VARVE_OK && status != VARVE_NOT_FOUND)
        return status;
    if (status == VARVE_OK) {
        write.attributes.expires_at_ms = old.same_expiry;
        if (!digits_read_signed(old.data, &ret_sum->number))
            ret_sum->outcome = VARVE_SUM_NOT_A_NUMBER;
        else if (amount > 0 ? ret_sum->number > INT64_MAX - amount
                            : ret_sum->number < INT64_MIN - amount)
            ret_sum->outcome = VARVE_SUM_OVERFLOWS;
        varve_value_release(&old);
    }
    if (ret_sum->outcome != VARVE_SUM_WRITTEN)
        return VARVE_INVALID;
    ret_sum->number += amount;
    status = transaction_copy(transaction,
                              varve_slice_of(text, digits_write_signed(ret_sum->number, text)),
                              &write.value);
    ret_sum->text = write.value;
    ret_sum->expires_at_ms = unix_expiry_ms(transaction->db, &write);
    return status == VARVE_OK ? add_write(transaction, &write) : status;
}

/* The nodes read no more for a sum than for one condition, which is too little to be charged. */
enum varve_status transaction_seal_sum(struct transaction *transaction, struct varve_slice key,
                                       int64_t amount, uint64_t if_absent_ms)
{
    const struct transaction_write write = {.key = key, .attributes.expires_at_ms = if_absent_ms};
    enum varve_status status = add_write(transaction, &write);
    if (status == VARVE_OK)
        status = transaction_seal(transaction);
    if (status == VARVE_OK)
        varve_batch_make_sum(transaction->batch, amount);
    return status;
}

/* Following */

static enum varve_status admit_interest(struct transaction *transaction,
                                        const struct varve_interest *interest)
{
    return admit(transaction, interest->start, interest->one_key ? NULL : &interest->end, false);
}

/* A group's slots stay the same as long as the store lets a subscriber continue. */
static bool is_covered(void *routing, struct varve_slice key)
{
    return slot_set_has(routing_cover(routing), slot_of_key(key));
}

enum varve_status transaction_follow(struct transaction *transaction,
                                     struct varve_changes_options options,
                                     struct varve_changes **ret_changes)
{
    enum varve_status status = admit_interest(transaction, &options.interest);
    if (status == VARVE_OK)
        status = barrier_require_time(transaction->db, transaction->work);
    options.must_not_wait = transaction->work->place == WORK_ON_LOOP;
    options.selection = &transaction->work->routing;
    options.selects = routing_cover(options.selection) != NULL ? is_covered : NULL;
    if (status != VARVE_OK)
        return status;
    status = varve_changes_open(transaction->db, &options, ret_changes);
    if (confirm_map(transaction) == VARVE_OK)
        return pause_for_disk(transaction->work, status);
    if (status == VARVE_OK)
        varve_changes_close(*ret_changes);
    *ret_changes = NULL;
    return VARVE_MOVED;
}

enum varve_status transaction_follow_snapshot(struct transaction *transaction,
                                              struct varve_changes *changes)
{
    enum varve_status status = varve_changes_snapshot(changes, &transaction->snapshot);
    if (status == VARVE_OK)
        transaction->revision = varve_snapshot_revision(transaction->snapshot);
    return status;
}

enum varve_status transaction_next_change(struct transaction *transaction,
                                          struct varve_changes *changes,
                                          struct varve_change *ret_change)
{
    struct work *work = transaction->work;
    if (work_is_cancelled(work))
        return VARVE_CANCELLED;
    enum varve_status status = work->place == WORK_ON_LOOP
                                   ? varve_changes_next_cached(changes, ret_change)
                                   : varve_changes_next(changes, ret_change);
    if (status == VARVE_OK)
        work_charge(work, WORK_ENTRY_BYTES + ret_change->read_bytes);
    return pause_for_disk(work, status);
}

enum varve_status transaction_watch(struct transaction *transaction,
                                    const struct varve_interest *interest,
                                    struct varve_watch **watch)
{
    enum varve_status status = admit_interest(transaction, interest);
    if (status == VARVE_OK && *watch == NULL)
        return varve_watch_open(transaction->db, interest, watch);
    if (status == VARVE_OK)
        varve_watch_arm(*watch);
    return status;
}

/* Committing */

bool transaction_has_read(const struct transaction *transaction)
{
    for (size_t i = 0; i < condition_count(transaction); i++) {
        if (conditions_of(transaction)[i].was_read)
            return true;
    }
    return false;
}

bool transaction_condition_held(const struct transaction *transaction, size_t index,
                                uint64_t *ret_revision)
{
    if (transaction->writes.size > 0)
        return varve_batch_check_held(transaction->batch, index, ret_revision);
    const struct transaction_condition *condition = &conditions_of(transaction)[index];
    struct varve_check check = check_of(condition);
    bool is_listed = false;
    for (size_t i = 0; i < check.revision_count; i++)
        is_listed |= check.revisions[i] == condition->found;
    *ret_revision = condition->found;
    return is_listed == (check.kind == VARVE_CHECK_IS);
}

/* Looks up the revision for the next condition, unless an earlier one has the same key. */
static enum varve_status evaluate_next(struct transaction *transaction)
{
    struct transaction_condition *conditions = conditions_of(transaction);
    struct transaction_condition *next = &conditions[transaction->validated];
    struct keys earlier = {transaction->conditions.data, sizeof *next, transaction->validated};
    struct varve_value value = {0};
    size_t position = 0;
    enum varve_status status = work_check(transaction->work);
    work_charge(transaction->work, WORK_ENTRY_BYTES + next->check.key.size);
    if (status == VARVE_OK)
        status = index_find(&transaction->condition_index, earlier, next->check.key, &position);
    if (status == VARVE_OK && position == 0)
        status = read_store(transaction, next->check.key, VARVE_GET_NO_VALUE, &value);
    next->found = position > 0 ? conditions[position - 1].found : value.revision;
    return status == VARVE_NOT_FOUND ? VARVE_OK : status;
}

static enum varve_status evaluate_all(struct transaction *transaction)
{
    enum varve_status status = transaction_snapshot(transaction);
    while (status == VARVE_OK && transaction->validated < condition_count(transaction)) {
        if (!conditions_of(transaction)[transaction->validated].is_evaluated)
            status = evaluate_next(transaction);
        if (status == VARVE_OK)
            transaction->validated++;
    }
    return status;
}

/* Every node reads the keys of an entry's conditions, and none can refuse that any more. So if they
 * could exceed the limit of a request, they are read here first. What is found decides nothing. */
static enum varve_status admit_conditions(struct transaction *transaction)
{
    size_t unread = 0;
    if (!varve_replica_position(transaction->db, NULL, NULL))
        return VARVE_OK;
    for (size_t i = 0; i < condition_count(transaction); i++) {
        if (!conditions_of(transaction)[i].was_read)
            unread++;
    }
    const bool are_few = unread <= CONDITIONS_OF_A_KEY ||
                         transaction->max_value_bytes <= WORK_READ_BYTES / (unread - 1);
    return are_few ? VARVE_OK : evaluate_all(transaction);
}

static enum varve_status validate(struct transaction *transaction)
{
    size_t count = condition_count(transaction);
    uint64_t revision = 0;
    enum varve_status status = evaluate_all(transaction);
    for (size_t i = 0; status == VARVE_OK && i < count; i++)
        status = transaction_condition_held(transaction, i, &revision) ? VARVE_OK : VARVE_CONFLICT;
    return status;
}

enum varve_status transaction_fill(const struct transaction *transaction,
                                   struct transaction_mark begin, struct transaction_mark end,
                                   struct varve_batch **batch)
{
    enum varve_status status = VARVE_OK;
    if (*batch == NULL)
        status = varve_batch_new(batch);
    else
        varve_batch_clear(*batch);
    if (status == VARVE_OK && transaction->map_revision != 0)
        varve_batch_require_metadata(*batch, transaction->map_revision);
    for (size_t i = begin.conditions; status == VARVE_OK && i < end.conditions; i++) {
        struct varve_check check = check_of(&conditions_of(transaction)[i]);
        status = varve_batch_check(*batch, &check);
    }
    for (size_t i = begin.writes; status == VARVE_OK && i < end.writes; i++) {
        const struct transaction_write *write = &writes_of(transaction)[i];
        if (write->is_range)
            status = varve_batch_delete_range(*batch, write->key, write->value);
        else if (write->is_delete)
            status = varve_batch_delete(*batch, write->key);
        else
            status = varve_batch_put_with(*batch, write->key, write->value, &write->attributes);
    }
    return status;
}

enum varve_status transaction_reserve(struct transaction *transaction)
{
    struct work *work = transaction->work;

    /* Each node validates the conditions on its one applying thread, which can neither wait nor
     * refuse. So that work is charged here, before the batch enters the log. */
    size_t bytes = transaction->bytes;
    if (condition_count(transaction) > 0 && varve_replica_position(transaction->db, NULL, NULL))
        bytes += condition_count(transaction) * CONDITION_READ_BYTES;
    const enum varve_status status = work_reserve_bytes(work, RESOURCE_COMMITS, bytes);

    const size_t ranges = transaction_range_count(transaction);
    if (status != VARVE_OK || ranges == 0 || work->quotas == NULL)
        return status;
    tombstones_count(work->tombstones, transaction->db);
    return work_reserve(work, RESOURCE_RANGE_TOMBSTONES, ranges);
}

enum varve_status transaction_seal(struct transaction *transaction)
{
    bool writes = transaction->writes.size > 0;
    enum varve_status status = writes ? admit_conditions(transaction) : validate(transaction);
    if (writes && status == VARVE_OK)
        status = transaction_reserve(transaction);
    if (writes && status == VARVE_OK)
        status = transaction_fill(transaction, (struct transaction_mark){0},
                                  transaction_mark(transaction), &transaction->batch);
    if (writes && status == VARVE_OK)
        varve_batch_set_check_fn(transaction->batch, may_read_on, transaction->work);
    if (status != VARVE_PAUSED)
        release_snapshot(transaction);
    return status;
}

/* This repeats reads that have passed their barriers, and for which their requests have been
 * charged. So it needs no barrier, and takes as many budgets as it needs. */
enum varve_status transaction_validate_reads(struct transaction *transaction)
{
    if (condition_count(transaction) < 2)
        return VARVE_OK;

    struct work work;
    enum varve_status status = VARVE_OK;
    transaction->work = &work;
    do {
        work = (struct work){.has_barrier = true};
        status = transaction_seal(transaction);
    } while (status == VARVE_PAUSED && work.reason == RETRY_BUDGET);
    transaction->work = NULL;
    return status == VARVE_PAUSED ? VARVE_CONFLICT : status;
}

void transaction_submit(struct varve_db *db, struct varve_write_request *list,
                        enum work_place place)
{
    if (place == WORK_ON_LOOP) {
        varve_write_async_list(db, list);
        return;
    }
    if (list->receiver == NULL) {
        list->status = varve_write(db, list->batch, list->sync, &list->revision);
        return;
    }
    enum varve_status status = varve_write_async(db, list);
    if (status == VARVE_OK)
        return; /* the request belongs to the store */
    list->status = status;
    list->next = NULL;
    list->receiver->deliver(list->receiver, list);
}

enum varve_status transaction_commit(struct transaction *transaction, enum varve_sync sync,
                                     uint64_t *ret_revision)
{
    struct varve_write_request write = {.sync = sync, .status = transaction_seal(transaction)};
    write.batch = transaction->batch;
    write.revision = transaction->revision;
    if (write.status == VARVE_OK && transaction->writes.size > 0)
        transaction_submit(transaction->db, &write, WORK_ON_WORKER);
    if (write.status == VARVE_OK && ret_revision != NULL)
        *ret_revision = write.revision;
    return write.status;
}
