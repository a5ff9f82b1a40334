/*
 * Few transactions read their own writes. So the index of written keys is created only by the first
 * read that would have to search many writes, and is updated from then on.
 */
#include "service/core/transaction.h"

#include <stdlib.h>
#include <string.h>

#include "base/hash.h"

#define WRITES_WITHOUT_INDEX 8u
/* Limits the memory for a transaction's copies. The input size does not bound it, because a short
 * command such as APPEND copies a whole value. */
#define COPIED_BYTES_MAX (32u << 20) /* in addition to value_bytes_max */

struct transaction_condition {
    struct varve_slice key;
    uint64_t revision; /* 0: absent */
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

static size_t condition_count(const struct transaction *transaction)
{
    return transaction->conditions.size / sizeof(struct transaction_condition);
}

static void free_copies(struct transaction *transaction, size_t kept_bytes)
{
    while (transaction->copied_bytes > kept_bytes) {
        struct transaction_copy *next = transaction->copies->next;
        transaction->copied_bytes -= transaction->copies->size;
        free(transaction->copies);
        transaction->copies = next;
    }
}

void transaction_clear(struct transaction *transaction)
{
    transaction_go_back(transaction, (struct transaction_mark){0});
}

void transaction_deinit(struct transaction *transaction)
{
    free_copies(transaction, 0);
    buf_deinit(&transaction->writes);
    buf_deinit(&transaction->conditions);
    free(transaction->index.entries);
    *transaction = (struct transaction){0};
}

uint8_t *transaction_allocate(struct transaction *transaction, size_t size)
{
    if (transaction->copied_bytes + size > transaction->value_bytes_max + COPIED_BYTES_MAX)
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

/* Returns the hash index entry of `key`, or the empty entry where it belongs. */
static uint32_t *find_entry(const struct transaction *transaction, struct varve_slice key)
{
    const struct transaction_write *writes = writes_of(transaction);
    size_t mask = transaction->index.size - 1;
    size_t at = hash_slice(key) & mask;
    uint32_t *entries = transaction->index.entries;
    while (entries[at] != 0 && varve_slice_compare(writes[entries[at] - 1].key, key) != 0)
        at = (at + 1) & mask;
    return &entries[at];
}

static enum varve_status follow_writes(struct transaction *transaction)
{
    size_t count = transaction_write_count(transaction);
    if (count * 2 > transaction->index.size) {
        size_t size = 64;
        while (size < count * 4)
            size *= 2;
        uint32_t *entries = calloc(size, sizeof *entries);
        if (entries == NULL)
            return status_raise(VARVE_NO_MEMORY);
        free(transaction->index.entries);
        transaction->index.entries = entries;
        transaction->index.size = size;
        transaction->index.count = 0;
    }
    for (; transaction->index.count < count; transaction->index.count++)
        *find_entry(transaction, writes_of(transaction)[transaction->index.count].key) =
            (uint32_t)transaction->index.count + 1;
    return VARVE_OK;
}

/* Finds the last write of `key`; NULL: there is none. */
static enum varve_status find_write(struct transaction *transaction, struct varve_slice key,
                                    const struct transaction_write **ret_write)
{
    const struct transaction_write *writes = writes_of(transaction);
    size_t count = transaction_write_count(transaction);
    *ret_write = NULL;
    if (count > WRITES_WITHOUT_INDEX) {
        enum varve_status status = follow_writes(transaction);
        uint32_t number = status == VARVE_OK ? *find_entry(transaction, key) : 0;
        if (number != 0)
            *ret_write = &writes[number - 1];
        return status;
    }
    while (count > 0 && varve_slice_compare(writes[count - 1].key, key) != 0)
        count--;
    if (count > 0)
        *ret_write = &writes[count - 1];
    return VARVE_OK;
}

static enum varve_status read_written(struct transaction *transaction,
                                      const struct transaction_write *write,
                                      struct varve_value *ret_value)
{
    size_t at = (size_t)(write - writes_of(transaction));
    if (at < transaction->depends_on)
        transaction->depends_on = at;
    uint64_t expires_at =
        write->expires_at > 0 ? varve_expiry_unix_s(transaction->db, write->expires_at) : 0;
    if (write->is_delete ||
        (expires_at > 0 && expires_at <= varve_store_time_ms(transaction->db) / 1000))
        return VARVE_NOT_FOUND;
    *ret_value = (struct varve_value){
        .data = write->value, .revision = UINT64_MAX, .expires_at = expires_at};
    return VARVE_OK;
}

enum varve_status transaction_read(struct transaction *transaction, struct varve_slice key,
                                   struct varve_value *ret_value)
{
    const struct transaction_write *write = NULL;
    if (transaction->is_own && transaction->writes.size > 0) {
        enum varve_status status = find_write(transaction, key, &write);
        if (status != VARVE_OK)
            return status;
        if (write != NULL)
            return read_written(transaction, write, ret_value);
    }
    enum varve_status status =
        transaction->may_block
            ? varve_get(transaction->db, key, transaction->snapshot, ret_value)
            : varve_get_cached(transaction->db, key, transaction->snapshot, ret_value);
    if (!transaction->is_own || (status != VARVE_OK && status != VARVE_NOT_FOUND))
        return status;
    struct transaction_condition condition = {
        .key = key, .revision = status == VARVE_OK ? ret_value->revision : 0};
    if (buf_append(&transaction->conditions, &condition, sizeof condition) == VARVE_OK)
        return status;
    if (status == VARVE_OK)
        varve_value_release(ret_value);
    return VARVE_NO_MEMORY;
}

enum varve_status transaction_expect(struct transaction *transaction, struct varve_slice key,
                                     uint64_t revision)
{
    struct varve_value value = {0};
    enum varve_status status = transaction_read(transaction, key, &value);
    if (status == VARVE_OK || status == VARVE_NOT_FOUND)
        status = value.revision == revision ? VARVE_OK : VARVE_CONFLICT;
    varve_value_release(&value);
    return status;
}

static enum varve_status add_write(struct transaction *transaction,
                                   const struct transaction_write *write)
{
    enum varve_status status = buf_append(&transaction->writes, write, sizeof *write);
    if (status == VARVE_OK)
        transaction->bytes += write->key.size + write->value.size;
    return status;
}

enum varve_status transaction_put(struct transaction *transaction, struct varve_slice key,
                                  struct varve_slice value, uint64_t expires_at)
{
    if (value.size > transaction->value_bytes_max)
        return VARVE_TOO_LARGE;
    return add_write(transaction, &(struct transaction_write){
                                      .key = key, .value = value, .expires_at = expires_at});
}

enum varve_status transaction_delete(struct transaction *transaction, struct varve_slice key)
{
    return add_write(transaction, &(struct transaction_write){.key = key, .is_delete = true});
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
    transaction->bytes = mark.bytes;
    free_copies(transaction, mark.copied_bytes);
    if (transaction->index.count > transaction_write_count(transaction)) {
        memset(transaction->index.entries, 0,
               transaction->index.size * sizeof *transaction->index.entries);
        transaction->index.count = 0;
    }
}

enum varve_status transaction_validate(const struct transaction *transaction)
{
    const struct transaction_condition *conditions = (const void *)transaction->conditions.data;
    size_t count = condition_count(transaction);
    if (count < 2)
        return VARVE_OK;
    struct transaction reader = {.db = transaction->db, .may_block = transaction->may_block};
    enum varve_status status = varve_snapshot_acquire(reader.db, &reader.snapshot);
    if (status != VARVE_OK)
        return status;
    for (size_t i = 0; status == VARVE_OK && i < count; i++)
        status = transaction_expect(&reader, conditions[i].key, conditions[i].revision);
    varve_snapshot_release(reader.db, reader.snapshot);
    return status == VARVE_WOULD_BLOCK ? VARVE_CONFLICT : status;
}

enum varve_status transaction_fill(const struct transaction *transaction,
                                   struct transaction_mark begin, struct transaction_mark end,
                                   struct varve_batch *batch)
{
    const struct transaction_condition *conditions = (const void *)transaction->conditions.data;
    enum varve_status status = VARVE_OK;
    for (size_t i = begin.conditions; status == VARVE_OK && i < end.conditions; i++) {
        const struct transaction_condition *condition = &conditions[i];
        struct varve_check check = {.key = condition->key,
                                    .kind = VARVE_CHECK_IS,
                                    .revisions = &condition->revision,
                                    .revision_count = 1};
        status = varve_batch_check(batch, &check);
    }
    for (size_t i = begin.writes; status == VARVE_OK && i < end.writes; i++) {
        const struct transaction_write *write = &writes_of(transaction)[i];
        if (write->is_delete)
            status = varve_batch_delete(batch, write->key);
        else if (write->expires_at > 0)
            status = varve_batch_put_expiring(batch, write->key, write->value, write->expires_at);
        else
            status = varve_batch_put(batch, write->key, write->value);
    }
    return status;
}
