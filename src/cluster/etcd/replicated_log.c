/*
 * Each put of the key varve/log is an entry, and the key's version numbers the entries. README.md
 * lists the other keys.
 */
#include "cluster/etcd/replicated_log.h"

#include <stdio.h>

#include "base/hash.h"
#include "base/minmax.h"
#include "base/slice.h"
#include "cluster/etcd/etcd.pb-c.h"
#include "os/clock.h"

#define ORIGIN_KEY "varve/origin"
#define LOG_KEY "varve/log"
#define RESYNC_KEY "varve/healing"
#define TOKENS_KEY "varve/tokens"
#define ABSENT_KEY "varve/absent" /* is never put */
#define NODES_PREFIX "varve/nodes/"
#define NODES_END "varve/nodes0"
#define KEYS_BEGIN "varve/"
#define KEYS_END "varve0"
#define CHANNELS_PREFIX "varve/lanes/"
#define PARTS_PREFIX "varve/parts/"
#define KEY_BYTES 96u
#define READS_AT_ONCE 32u /* entries, and the parts of one of them */
static_assert(2 * READS_AT_ONCE + 1 <= GRPC_CALLS_MAX, "entries, parts and a watch at once");

static ProtobufCBinaryData bytes_of(struct varve_slice bytes)
{
    return (ProtobufCBinaryData){.len = bytes.size, .data = (uint8_t *)bytes.data};
}

static ProtobufCBinaryData key_of(const char *key)
{
    return bytes_of(varve_slice_str(key));
}

static struct varve_slice slice_of(ProtobufCBinaryData bytes)
{
    return varve_slice_of(bytes.data, bytes.len);
}

static enum varve_status malformed(struct grpc_channel *channel, const char *what)
{
    return grpc_fail(channel, VARVE_IO, "%s is malformed", what);
}

bool replicated_log_name_is_valid(struct varve_slice name)
{
    for (size_t i = 0; i < name.size; i++) {
        uint8_t c = name.data[i];
        if ((c < 'a' || c > 'z') && (c < '0' || c > '9') && c != '-')
            return false;
    }
    return name.size >= 1 && name.size < CLUSTER_NAME_BYTES;
}

bool replicated_log_url_is_valid(const char *url)
{
    struct url address;
    return strlen(url) < CLUSTER_URL_BYTES && grpc_address_parse(varve_slice_str(url), &address);
}

/* Waits for the response of a unary call, and ends the call. `ret_response` points to a pointer to
 * a message of `type`. */
static enum varve_status finish_call(struct grpc_channel *channel, struct grpc_call *call,
                                     const ProtobufCMessageDescriptor *type, uint64_t until_ms,
                                     void *ret_response)
{
    ProtobufCMessage *response = NULL;
    enum varve_status status = grpc_receive(channel, call, type, until_ms, &response);
    /* A revision in the future has the same code, so only the text tells the two apart. */
    if (status == VARVE_IO && call->code == GRPC_OUT_OF_RANGE && strstr(call->reason, "compacted"))
        status = VARVE_HISTORY_GONE;
    grpc_end(channel, call);
    memcpy(ret_response, &response, sizeof response);
    return status;
}

/* Like grpc_call_unary, but a revision that has been trimmed away gives VARVE_HISTORY_GONE. */
static enum varve_status call_unary(struct grpc_channel *channel, const char *path,
                                    const ProtobufCMessage *request,
                                    const ProtobufCMessageDescriptor *type, uint64_t until_ms,
                                    void *ret_response)
{
    struct grpc_call *call = NULL;
    RETURN_UNLESS_OK(grpc_begin(channel, path, request, /* is_streaming */ false, &call));
    return finish_call(channel, call, type, until_ms, ret_response);
}

static bool is_valid_header(const Etcd__Header *header)
{
    return header != NULL && header->revision > 0;
}

static bool is_valid_pair(const Etcd__KeyValue *kv)
{
    return kv != NULL && kv->mod_revision > 0 && kv->version > 0;
}

static bool is_valid_range(const Etcd__RangeResponse *range)
{
    for (size_t i = 0; range != NULL && i < range->n_kvs; i++) {
        if (!is_valid_pair(range->kvs[i]))
            return false;
    }
    return range != NULL;
}

/* Makes a read, and validates the response. On success the caller frees `*ret_range`. */
static enum varve_status read_range(struct grpc_channel *channel, const Etcd__RangeRequest *request,
                                    uint64_t until_ms, Etcd__RangeResponse **ret_range)
{
    RETURN_UNLESS_OK(call_unary(channel, "/etcdserverpb.KV/Range", &request->base,
                                &etcd__range_response__descriptor, until_ms, ret_range));
    if (is_valid_range(*ret_range) && is_valid_header((*ret_range)->header))
        return VARVE_OK;
    grpc_message_free(*ret_range);
    *ret_range = NULL;
    return malformed(channel, "the response to a read");
}

/* Transactions */

/* The records of the proposal channels, the entry, a part, and two deletions of parts. */
#define WRITES_MAX (REPLICATED_LOG_PROPOSAL_CHANNELS + 4)

/* The puts and deletes of a transaction. Keys are copied, and values borrowed. */
struct writes {
    const uint64_t *tokens_revision; /* if not NULL, the list of tokens must have it */
    size_t count;
    Etcd__RequestOp *list[WRITES_MAX];
    struct write {
        Etcd__RequestOp op;
        Etcd__PutRequest put;
        Etcd__DeleteRangeRequest delete;
        char key[KEY_BYTES], end[KEY_BYTES];
    } at[WRITES_MAX];
};

static struct write *add_write(struct writes *writes, const char *key)
{
    struct write *write = &writes->at[writes->count];
    etcd__request_op__init(&write->op);
    snprintf(write->key, KEY_BYTES, "%s", key);
    writes->list[writes->count++] = &write->op;
    return write;
}

static void add_put(struct writes *writes, const char *key, struct varve_slice value)
{
    struct write *write = add_write(writes, key);
    etcd__put_request__init(&write->put);
    write->put.key = key_of(write->key);
    write->put.value = bytes_of(value);
    write->op.put = &write->put;
}

/* If `key` ends with a slash, deletes all keys that begin with it. */
static void add_delete(struct writes *writes, const char *key)
{
    struct write *write = add_write(writes, key);
    etcd__delete_range_request__init(&write->delete);
    write->delete.key = key_of(write->key);
    write->op.delete_range = &write->delete;

    const size_t last = strlen(write->key) - 1;
    if (write->key[last] == '/') {
        memcpy(write->end, write->key, KEY_BYTES);
        write->end[last]++;
        write->delete.range_end = key_of(write->end);
    }
}

static const char *channel_key(char ret_key[KEY_BYTES], const char *node, size_t channel_index)
{
    if (channel_index == 0)
        snprintf(ret_key, KEY_BYTES, NODES_PREFIX "%s", node);
    else
        snprintf(ret_key, KEY_BYTES, CHANNELS_PREFIX "%s/%zu", node, channel_index);
    return ret_key;
}

static const char *part_key(char ret_key[KEY_BYTES], const char *node, uint64_t id, uint64_t index)
{
    snprintf(ret_key, KEY_BYTES, PARTS_PREFIX "%s/%" PRIu64 "/%" PRIu64, node, id, index);
    return ret_key;
}

/* Deletes the parts with this id; with 0, all parts of the node. */
static void add_delete_parts(struct writes *writes, const char *node, uint64_t id)
{
    char prefix[KEY_BYTES];
    if (id == 0)
        snprintf(prefix, KEY_BYTES, PARTS_PREFIX "%s/", node);
    else
        snprintf(prefix, KEY_BYTES, PARTS_PREFIX "%s/%" PRIu64 "/", node, id);
    add_delete(writes, prefix);
}

static Etcd__Compare compare_revision(const char *key, uint64_t revision)
{
    Etcd__Compare compare = ETCD__COMPARE__INIT;
    compare.target = ETCD__COMPARE__TARGET__MOD;
    compare.key = key_of(key);
    compare.equals_case = ETCD__COMPARE__EQUALS_MOD_REVISION;
    compare.mod_revision = (int64_t)revision;
    return compare;
}

/* Validates the response to write_if. If nothing was written, it must have the result of one
 * read. */
static bool is_valid_transaction(const Etcd__TxnResponse *response)
{
    return is_valid_header(response->header) &&
           (response->succeeded ||
            (response->n_responses == 1 && is_valid_range(response->responses[0]->range)));
}

/* Runs a transaction that makes the writes if `key` was last changed at `revision` (0: it does not
 * exist), and otherwise reads that key. VARVE_OK only means that etcd has responded; `succeeded` in
 * `*ret_response` says which it did, and the caller frees that. */
static enum varve_status write_if(struct grpc_channel *channel, const char *key, uint64_t revision,
                                  struct writes *writes, uint64_t until_ms,
                                  Etcd__TxnResponse **ret_response)
{
    Etcd__Compare compares[2] = {compare_revision(key, revision)};
    size_t compare_count = 1;
    if (writes->tokens_revision != NULL) /* the list of tokens must be unchanged too */
        compares[compare_count++] = compare_revision(TOKENS_KEY, *writes->tokens_revision);

    Etcd__RangeRequest read = ETCD__RANGE_REQUEST__INIT;
    read.key = key_of(key);
    Etcd__RequestOp failure = ETCD__REQUEST_OP__INIT;
    failure.range = &read;
    Etcd__TxnRequest request = ETCD__TXN_REQUEST__INIT;
    request.compare = (Etcd__Compare *[]){&compares[0], &compares[1]};
    request.n_compare = compare_count;
    request.success = writes->list;
    request.n_success = writes->count;
    request.failure = &failure;

    RETURN_UNLESS_OK(call_unary(channel, "/etcdserverpb.KV/Txn", &request.base,
                                &etcd__txn_response__descriptor, until_ms, ret_response));
    if (is_valid_transaction(*ret_response))
        return VARVE_OK;
    grpc_message_free(*ret_response);
    return malformed(channel, "the response to a write");
}

/* Returns the key that write_if has read instead of writing. NULL: it has written, or found
 * none. */
static const Etcd__KeyValue *conflicting_key(const Etcd__TxnResponse *response)
{
    if (response->succeeded || response->responses[0]->range->n_kvs == 0)
        return NULL;
    return response->responses[0]->range->kvs[0];
}

/* Makes the writes if `key` is at `*revision`, and sets that to their revision. VARVE_CONFLICT: the
 * key is at another. */
static enum varve_status compare_and_write(struct grpc_channel *channel, const char *key,
                                           uint64_t *revision, struct writes *writes,
                                           uint64_t until_ms)
{
    Etcd__TxnResponse *response = NULL;
    RETURN_UNLESS_OK(write_if(channel, key, *revision, writes, until_ms, &response));
    const bool has_written = response->succeeded;
    if (has_written)
        *revision = (uint64_t)response->header->revision;
    grpc_message_free(response);
    return has_written ? VARVE_OK : VARVE_CONFLICT;
}

/* Creates the cluster by putting its origin, and its first list of `tokens` unless that is empty.
 * Does nothing if etcd has an origin already. */
static enum varve_status put_origin(struct grpc_channel *channel, const Record__Origin *origin,
                                    struct varve_slice tokens, uint64_t until_ms)
{
    struct buf bytes = {0};
    struct writes writes = {0};
    if (grpc_message_append(&bytes, &origin->base) != VARVE_OK)
        return grpc_no_memory(channel);
    add_put(&writes, ORIGIN_KEY, buf_slice(&bytes));
    if (tokens.size > 0)
        add_put(&writes, TOKENS_KEY, tokens);

    uint64_t revision = 0; /* the key must not exist */
    const enum varve_status status =
        compare_and_write(channel, ORIGIN_KEY, &revision, &writes, until_ms);
    buf_deinit(&bytes);
    return status == VARVE_CONFLICT ? VARVE_OK : status;
}

/* Reads and decodes the origin, the record that creates a cluster. A serializable read is local to
 * the member, and needs no quorum. VARVE_NOT_FOUND: there is none. */
static enum varve_status read_origin(struct grpc_channel *channel, bool is_serializable,
                                     uint64_t until_ms, Record__Origin **ret_origin,
                                     uint64_t *ret_revision)
{
    Etcd__RangeRequest request = ETCD__RANGE_REQUEST__INIT;
    Etcd__RangeResponse *range = NULL;
    request.key = key_of(ORIGIN_KEY);
    request.serializable = is_serializable;
    enum varve_status status = read_range(channel, &request, until_ms, &range);
    if (status == VARVE_OK && range->n_kvs == 0)
        status = grpc_fail(channel, VARVE_NOT_FOUND, "etcd holds no cluster");
    if (status == VARVE_OK) {
        const Etcd__KeyValue *kv = range->kvs[0];
        *ret_revision = (uint64_t)kv->mod_revision;
        *ret_origin = record__origin__unpack(NULL, kv->value.len, kv->value.data);
        if (*ret_origin == NULL)
            status = grpc_fail(channel, VARVE_CORRUPT, "cannot decode " ORIGIN_KEY);
    }
    grpc_message_free(range);
    return status;
}

enum varve_status replicated_log_origin(struct grpc_channel *channel,
                                        const Record__Origin *if_absent, struct varve_slice tokens,
                                        uint64_t until_ms, Record__Origin **ret_origin,
                                        uint64_t *ret_revision)
{
    if (if_absent != NULL)
        RETURN_UNLESS_OK(put_origin(channel, if_absent, tokens, until_ms));
    return read_origin(channel, /* is_serializable */ false, until_ms, ret_origin, ret_revision);
}

enum varve_status replicated_log_check_origin(struct grpc_channel *channel, uint64_t history,
                                              uint64_t until_ms)
{
    Record__Origin *origin = NULL;
    uint64_t revision = 0;

    /* An origin never changes, so a local read is enough. Only its absence needs a quorum, since
     * the member may be behind. */
    enum varve_status status =
        read_origin(channel, /* is_serializable */ true, until_ms, &origin, &revision);
    if (status == VARVE_NOT_FOUND)
        status = read_origin(channel, /* is_serializable */ false, until_ms, &origin, &revision);
    if (status == VARVE_OK && origin->history != history)
        status = grpc_fail(channel, VARVE_NOT_FOUND, "etcd holds a different cluster");
    grpc_message_free(origin);
    return status;
}

/* True if a read has failed with `status` because the member has not reached its revision. */
static bool is_future_revision(const struct grpc_channel *channel, enum varve_status status)
{
    return status == VARVE_IO && strstr(channel->error, "future revision") != NULL;
}

enum varve_status replicated_log_check_position(struct grpc_channel *channel, uint64_t version,
                                                uint64_t revision, uint64_t until_ms)
{
    Etcd__RangeRequest request = ETCD__RANGE_REQUEST__INIT;
    Etcd__RangeResponse *range = NULL;
    request.key = key_of(LOG_KEY);
    request.revision = (int64_t)revision;
    request.serializable = request.keys_only = true;
    enum varve_status status = read_range(channel, &request, until_ms, &range);

    /* The member may only be behind. A linearizable read lets it catch up first. */
    if (is_future_revision(channel, status)) {
        request.serializable = false;
        status = read_range(channel, &request, until_ms, &range);
    }

    /* It lacks the entry if it has not got so far even now, or has another entry there. */
    bool lacks_entry = is_future_revision(channel, status);
    if (status == VARVE_OK)
        lacks_entry = range->n_kvs != 1 || (uint64_t)range->kvs[0]->version != version ||
                      (uint64_t)range->kvs[0]->mod_revision != revision;
    grpc_message_free(range);
    if (lacks_entry)
        return grpc_fail(channel, VARVE_NOT_FOUND,
                         "etcd's log is not the one this store applied: entry %" PRIu64
                         " is missing at revision %" PRIu64,
                         version, revision);

    /* If that part of the log has been trimmed, there is nothing to compare. */
    return status == VARVE_HISTORY_GONE ? VARVE_OK : status;
}

/* Reads the keys from `begin` to `end` as of `state->revision`, and hashes them into its digest. If
 * that revision is 0, reads the present one and sets it. VARVE_NOT_FOUND: the member has not
 * reached it. */
static enum varve_status add_to_digest(struct grpc_channel *channel, Etcd__RangeRequest *request,
                                       const char *begin, const char *end, uint64_t until_ms,
                                       struct replicated_log_state *state)
{
    Etcd__RangeResponse *range = NULL;
    request->key = key_of(begin);
    request->range_end = key_of(end);
    request->revision = (int64_t)state->revision;
    const enum varve_status status = read_range(channel, request, until_ms, &range);
    if (status != VARVE_OK)
        return is_future_revision(channel, status) ? VARVE_NOT_FOUND : status;

    if (state->revision == 0)
        state->revision = (uint64_t)range->header->revision;
    state->member_id = range->header->member_id;
    for (size_t i = 0; i < range->n_kvs; i++) {
        const Etcd__KeyValue *kv = range->kvs[i];
        const uint64_t parts[] = {state->digest, hash_slice(slice_of(kv->key)),
                                  (uint64_t)kv->mod_revision, (uint64_t)kv->version,
                                  hash_slice(slice_of(kv->value))};
        state->digest = hash_slice(varve_slice_of(parts, sizeof parts));
    }
    grpc_message_free(range);
    return VARVE_OK;
}

enum varve_status replicated_log_read_state(struct grpc_channel *channel, uint64_t until_ms,
                                            struct replicated_log_state *state)
{
    /* Hash the keys in three ranges. The first includes the log, whose newest entry may be large,
     * so leave out its values. */
    Etcd__RangeRequest request = ETCD__RANGE_REQUEST__INIT;
    request.keys_only = true;
    state->digest = 0;
    RETURN_UNLESS_OK(add_to_digest(channel, &request, KEYS_BEGIN, NODES_PREFIX, until_ms, state));

    /* The member has that revision now, so the other reads need no quorum. They skip the parts of
     * large batches. */
    request.keys_only = false;
    request.serializable = true;
    RETURN_UNLESS_OK(add_to_digest(channel, &request, NODES_PREFIX, PARTS_PREFIX, until_ms, state));
    return add_to_digest(channel, &request, TOKENS_KEY, KEYS_END, until_ms, state);
}

/* Adds the writes of a proposal to a transaction: the log entry, the record of the proposal channel
 * that sends it, and the parts of large batches that it stores or deletes. Such parts hold a batch
 * that exceeds one entry. */
static void add_proposal(struct writes *writes, const struct replicated_log_proposal *proposal)
{
    char key[KEY_BYTES];
    const char *node = proposal->node;
    add_put(writes, LOG_KEY, proposal->entry);
    add_put(writes, channel_key(key, node, proposal->channel_index), proposal->record);

    /* A claim is the first entry of a new process with this node's name. It rewrites the records of
     * all channels, so that no late proposal of the previous process can succeed, and deletes that
     * process's unfinished large batches. */
    if (proposal->is_claim) {
        for (size_t channel_index = 1; channel_index < REPLICATED_LOG_PROPOSAL_CHANNELS;
             channel_index++)
            add_put(writes, channel_key(key, node, channel_index), proposal->record);
        add_delete_parts(writes, node, 0);
    }

    if (proposal->part.size > 0)
        add_put(writes, part_key(key, node, proposal->part_id, proposal->part_index),
                proposal->part);
    if (proposal->dropped_id != 0)
        add_delete_parts(writes, node, proposal->dropped_id);
}

/* Finds out from the response to a proposal who has written the proposal channel's record last:
 * this proposal (`is_new`), or the process and the entry that the record names. Leaves `fence` as
 * it is if there is no record. Returns false if the record cannot be decoded. */
static bool decode_fence(const Etcd__TxnResponse *response, struct replicated_log_fence *fence)
{
    if (response->succeeded)
        *fence =
            (struct replicated_log_fence){(uint64_t)response->header->revision, .is_new = true};
    const Etcd__KeyValue *found = conflicting_key(response);
    if (found == NULL)
        return true;

    Record__Node *record = record__node__unpack(NULL, found->value.len, found->value.data);
    if (record == NULL)
        return false;
    *fence = (struct replicated_log_fence){(uint64_t)found->mod_revision, .boot = record->boot,
                                           .number = record->number};
    grpc_message_free(record);
    return true;
}

/* Makes the writes if the record of the proposal's channel is at the revision `proposal->fence`.
 * `ret_fence` says whether it has, or else who has written that record last. */
static enum varve_status write_fenced(struct grpc_channel *channel,
                                      const struct replicated_log_proposal *proposal,
                                      struct writes *writes, uint64_t until_ms,
                                      struct replicated_log_fence *ret_fence)
{
    char key[KEY_BYTES];
    channel_key(key, proposal->node, proposal->channel_index);

    Etcd__TxnResponse *response = NULL;
    *ret_fence = (struct replicated_log_fence){0};
    RETURN_UNLESS_OK(write_if(channel, key, proposal->fence, writes, until_ms, &response));
    const bool is_decoded = decode_fence(response, ret_fence);
    grpc_message_free(response);
    if (!is_decoded)
        return grpc_fail(channel, VARVE_CORRUPT, "cannot decode %s", key);
    return VARVE_OK;
}

enum varve_status replicated_log_await_proposal(struct grpc_channel *channel,
                                                const struct replicated_log_proposal *proposal,
                                                uint64_t until_ms,
                                                struct replicated_log_fence *ret_fence)
{
    /* A read would overtake the proposal. This changes nothing either, but it goes through Raft's
     * log, and so waits behind all that the leader has received. */
    struct writes writes = {0};
    add_delete(&writes, ABSENT_KEY);
    RETURN_UNLESS_OK(write_fenced(channel, proposal, &writes, until_ms, ret_fence));
    return ret_fence->is_new ? VARVE_NOT_FOUND : VARVE_OK;
}

enum varve_status replicated_log_propose(struct grpc_channel *channel,
                                         const struct replicated_log_proposal *proposal,
                                         uint64_t until_ms, struct replicated_log_fence *ret_fence)
{
    struct writes writes = {.tokens_revision = &proposal->tokens_revision};
    add_proposal(&writes, proposal);
    RETURN_UNLESS_OK(write_fenced(channel, proposal, &writes, until_ms, ret_fence));

    /* The transaction has two conditions. If nothing was written although the channel's record has
     * the expected revision, the one on the list of tokens has failed. */
    if (!ret_fence->is_new && ret_fence->revision == proposal->fence)
        return grpc_fail(channel, VARVE_MOVED, "the list of tokens has changed");
    return VARVE_OK;
}

bool replicated_log_is_over_quota(const struct grpc_channel *channel)
{
    return strstr(channel->error, "database space exceeded") != NULL;
}

enum varve_status replicated_log_forget(struct grpc_channel *channel, const char *node,
                                        uint64_t fence, uint64_t until_ms)
{
    char key[KEY_BYTES];
    struct writes writes = {0};
    Etcd__TxnResponse *response = NULL;
    snprintf(key, sizeof key, CHANNELS_PREFIX "%s/", node);
    add_delete(&writes, key);
    add_delete(&writes, channel_key(key, node, 0)); /* `key` is now that of the node's record */
    add_delete_parts(&writes, node, 0);
    RETURN_UNLESS_OK(write_if(channel, key, fence, &writes, until_ms, &response));

    /* A record that is gone already is no conflict. */
    const bool has_changed = conflicting_key(response) != NULL;
    grpc_message_free(response);
    return has_changed ? VARVE_CONFLICT : VARVE_OK;
}

/* Reading */

enum varve_status replicated_log_head(struct grpc_channel *channel, uint64_t until_ms,
                                      uint64_t *ret_revision)
{
    Etcd__RangeRequest request = ETCD__RANGE_REQUEST__INIT;
    Etcd__RangeResponse *range = NULL;
    request.key = key_of(ORIGIN_KEY);
    request.serializable = request.keys_only = true;
    RETURN_UNLESS_OK(read_range(channel, &request, until_ms, &range));
    *ret_revision = (uint64_t)range->header->revision;
    grpc_message_free(range);
    return VARVE_OK;
}

enum varve_status replicated_log_version(struct grpc_channel *channel, uint64_t until_ms,
                                         uint64_t *ret_version)
{
    Etcd__RangeRequest request = ETCD__RANGE_REQUEST__INIT;
    Etcd__RangeResponse *range = NULL;
    request.key = key_of(LOG_KEY);
    request.keys_only = true;
    enum varve_status status = read_range(channel, &request, until_ms, &range);
    if (status == VARVE_OK && range->n_kvs != 1)
        status = malformed(channel, "the log");
    else if (status == VARVE_OK) /* each put of the key is an entry, and etcd counts the puts */
        *ret_version = (uint64_t)range->kvs[0]->version;
    grpc_message_free(range);
    return status;
}

/* A series of reads of past revisions, several of which are under way at once. The past is the same
 * on all members, so they need no quorum. */
struct series {
    uint64_t count, wait_ms;
    /* Returns the revision of read `index`, and writes its key. */
    uint64_t (*locate)(struct series *series, uint64_t index, char ret_key[KEY_BYTES]);
    /* `kv` is NULL if the key did not exist then. */
    enum varve_status (*take)(struct series *series, const Etcd__KeyValue *kv);
};

/* Runs the reads of a series, and passes their results to `series->take` in order. They are
 * pipelined: up to READS_AT_ONCE are under way. Stops at the first failure. */
static enum varve_status read_series(struct grpc_channel *channel, struct series *series)
{
    struct grpc_call *calls[READS_AT_ONCE] = {0};
    enum varve_status status = VARVE_OK;
    uint64_t begun = 0, done = 0;
    while (status == VARVE_OK && done < series->count) {
        /* Begin further reads until the pipeline is full. */
        if (begun < min_u64(series->count, done + READS_AT_ONCE)) {
            char key[KEY_BYTES];
            Etcd__RangeRequest request = ETCD__RANGE_REQUEST__INIT;
            request.revision = (int64_t)series->locate(series, begun, key);
            request.key = key_of(key);
            request.serializable = true;
            status = grpc_begin(channel, "/etcdserverpb.KV/Range", &request.base,
                                /* is_streaming */ false, &calls[begun % READS_AT_ONCE]);
            if (status == VARVE_OK)
                begun++;
            continue;
        }

        /* Then wait for the oldest one. */
        Etcd__RangeResponse *range = NULL;
        status =
            finish_call(channel, calls[done++ % READS_AT_ONCE], &etcd__range_response__descriptor,
                        monotonic_ms() + series->wait_ms, &range);
        if (status == VARVE_OK && !is_valid_range(range))
            status = malformed(channel, "the response to a read");
        if (status == VARVE_OK)
            status = series->take(series, range->n_kvs > 0 ? range->kvs[0] : NULL);
        grpc_message_free(range);
    }

    /* After a failure, cancel the reads that are still under way. */
    for (; done < begun; done++)
        grpc_end(channel, calls[done % READS_AT_ONCE]);
    return status;
}

static enum varve_status pass_entry(const Etcd__KeyValue *kv, replicated_log_entry_fn each,
                                    void *context)
{
    const struct replicated_log_entry entry = {.version = (uint64_t)kv->version,
                                               .revision = (uint64_t)kv->mod_revision,
                                               .bytes = slice_of(kv->value)};
    return each(context, &entry);
}

struct entries {
    struct series series;
    uint64_t first;
    replicated_log_entry_fn each;
    void *context;
};

static uint64_t locate_entry(struct series *series, uint64_t index, char ret_key[KEY_BYTES])
{
    memcpy(ret_key, LOG_KEY, sizeof LOG_KEY);
    return container_of(series, struct entries, series)->first + index;
}

static enum varve_status take_entry(struct series *series, const Etcd__KeyValue *kv)
{
    struct entries *entries = container_of(series, struct entries, series);
    if (kv == NULL)
        return VARVE_OK;
    return pass_entry(kv, entries->each, entries->context);
}

enum varve_status replicated_log_read(struct grpc_channel *channel, uint64_t first, uint64_t last,
                                      uint64_t wait_ms, replicated_log_entry_fn each, void *context)
{
    struct entries entries = {
        {left_of(last + 1, first), wait_ms, locate_entry, take_entry}, first, each, context};
    return read_series(channel, &entries.series);
}

struct parts {
    struct series series;
    struct grpc_channel *channel;
    const char *node;
    const Record__Parts *wanted;
    uint64_t revision, first;
    struct buf *out;
};

static uint64_t locate_part(struct series *series, uint64_t index, char ret_key[KEY_BYTES])
{
    struct parts *parts = container_of(series, struct parts, series);
    part_key(ret_key, parts->node, parts->wanted->id, parts->first + index);
    return parts->revision;
}

static enum varve_status take_part(struct series *series, const Etcd__KeyValue *kv)
{
    struct parts *parts = container_of(series, struct parts, series);
    if (kv == NULL || kv->value.len != parts->wanted->part_bytes)
        return grpc_fail(parts->channel, VARVE_CORRUPT, "a part of a large batch is missing");
    if (buf_append_slice(parts->out, slice_of(kv->value)) != VARVE_OK)
        return grpc_no_memory(parts->channel);
    return VARVE_OK;
}

enum varve_status replicated_log_read_parts(struct grpc_channel *channel, const char *node,
                                            const Record__Parts *parts, uint64_t revision,
                                            uint64_t wait_ms, struct buf *out)
{
    /* Keep the whole parts that `out` has, and read the following ones. */
    const uint64_t first = min_u64(out->size / parts->part_bytes, parts->count);
    struct parts reading = {.series = {parts->count - first, wait_ms, locate_part, take_part},
                            .channel = channel,
                            .node = node,
                            .wanted = parts,
                            .revision = revision,
                            .first = first,
                            .out = out};
    out->size = first * parts->part_bytes;
    return read_series(channel, &reading.series);
}

uint64_t replicated_log_hash_part(uint64_t hash, struct varve_slice part)
{
    return hash_mix(hash ^ hash_slice(part));
}

static enum varve_status watch_receive(struct grpc_channel *channel, struct grpc_call *watch,
                                       uint64_t until_ms, Etcd__WatchResponse **ret_response)
{
    ProtobufCMessage *message = NULL;
    enum varve_status status =
        grpc_receive(channel, watch, &etcd__watch_response__descriptor, until_ms, &message);
    *ret_response = (Etcd__WatchResponse *)message;
    if (status == VARVE_OK && (*ret_response)->canceled)
        return grpc_fail(channel, VARVE_IO, "etcd canceled the watch");
    return status;
}

enum varve_status replicated_log_follow(struct grpc_channel *channel, uint64_t until_ms,
                                        struct grpc_call **ret_watch, uint64_t *ret_head)
{
    Etcd__WatchCreateRequest create = ETCD__WATCH_CREATE_REQUEST__INIT;
    Etcd__WatchRequest request = ETCD__WATCH_REQUEST__INIT;
    Etcd__WatchResponse *response = NULL;

    /* The watch always begins at the present. For one that begins in the past, etcd scans all later
     * revisions again and again, under a lock that its writes need. */
    create.key = key_of(LOG_KEY);
    create.fragment = true;
    request.create = &create;
    enum varve_status status = grpc_begin(channel, "/etcdserverpb.Watch/Watch", &request.base,
                                          /* is_streaming */ true, ret_watch);
    if (status == VARVE_OK)
        status = watch_receive(channel, *ret_watch, until_ms, &response);
    if (status == VARVE_OK && (!response->created || !is_valid_header(response->header)))
        status = malformed(channel, "the start of a watch");
    else if (status == VARVE_OK)
        *ret_head = (uint64_t)response->header->revision;
    grpc_message_free(response);
    return status;
}

enum varve_status replicated_log_next(struct grpc_channel *channel, struct grpc_call *watch,
                                      uint64_t until_ms, replicated_log_entry_fn each,
                                      void *context)
{
    Etcd__WatchResponse *response = NULL;
    enum varve_status status = watch_receive(channel, watch, until_ms, &response);
    for (size_t i = 0; status == VARVE_OK && i < response->n_events; i++) {
        const Etcd__Event *event = response->events[i];
        if (event->is_delete)
            status = grpc_fail(channel, VARVE_CORRUPT, "someone deleted " LOG_KEY);
        else if (!is_valid_pair(event->kv))
            status = malformed(channel, "an event");
        else
            status = pass_entry(event->kv, each, context);
    }
    grpc_message_free(response);
    return status;
}

/* Trimming */

enum varve_status replicated_log_trim(struct grpc_channel *channel, uint64_t revision,
                                      uint64_t until_ms)
{
    Etcd__CompactionRequest request = ETCD__COMPACTION_REQUEST__INIT;
    Etcd__CompactionResponse *response = NULL;
    request.revision = (int64_t)revision;
    enum varve_status status =
        call_unary(channel, "/etcdserverpb.KV/Compact", &request.base,
                   &etcd__compaction_response__descriptor, until_ms, &response);
    grpc_message_free(response);
    return status == VARVE_HISTORY_GONE ? VARVE_OK : status;
}

/* The list of tokens */

enum varve_status replicated_log_read_tokens(struct grpc_channel *channel, uint64_t until_ms,
                                             struct replicated_log_tokens *tokens)
{
    Etcd__RangeRequest request = ETCD__RANGE_REQUEST__INIT;
    Etcd__RangeResponse *range = NULL;
    request.key = key_of(TOKENS_KEY);
    RETURN_UNLESS_OK(read_range(channel, &request, until_ms, &range));
    tokens->read_revision = (uint64_t)range->header->revision;

    enum varve_status status = VARVE_OK;
    if (range->n_kvs > 0) { /* otherwise there is no list */
        tokens->revision = (uint64_t)range->kvs[0]->mod_revision;
        if (buf_assign(&tokens->text, slice_of(range->kvs[0]->value)) != VARVE_OK)
            status = grpc_no_memory(channel);
    }
    grpc_message_free(range);
    return status;
}

enum varve_status replicated_log_replace_tokens(struct grpc_channel *channel,
                                                struct varve_slice list, uint64_t until_ms,
                                                uint64_t *revision)
{
    struct writes writes = {0};
    add_put(&writes, TOKENS_KEY, list);
    const enum varve_status status =
        compare_and_write(channel, TOKENS_KEY, revision, &writes, until_ms);
    if (status == VARVE_CONFLICT)
        return grpc_fail(channel, VARVE_CONFLICT, "the token list keeps changing");
    return status;
}

/* The nodes */

/* Copies the settings out of a node's record. A newer release may have more digests, which are
 * dropped, or a longer `cache`, which then counts as empty. */
static void decode_settings(const Record__Node *record, struct cluster_settings *settings)
{
    settings->count = min_u64(record->n_setting_digests, CLUSTER_SETTINGS_MAX);
    for (size_t i = 0; i < settings->count; i++)
        settings->digests[i] = record->setting_digests[i];

    settings->file_token_count = min_u64(record->n_file_tokens, CLUSTER_FILE_TOKENS_MAX);
    for (size_t i = 0; i < settings->file_token_count; i++)
        settings->file_tokens[i] = record->file_tokens[i];

    if (record->cache.len < sizeof settings->cache)
        slice_copy((uint8_t *)settings->cache, slice_of(record->cache));
}

/* Decodes a node's record, whose key has the node's name. Returns false if either is invalid. */
static bool decode_node(const Etcd__KeyValue *kv, struct replicated_log_node *ret_node)
{
    struct varve_slice name = slice_of(kv->key), prefix = varve_slice_str(NODES_PREFIX);
    if (name.size < prefix.size)
        return false;
    name = slice_skip(name, prefix.size);
    if (!replicated_log_name_is_valid(name))
        return false;

    Record__Node *record = record__node__unpack(NULL, kv->value.len, kv->value.data);
    bool is_valid = record != NULL && record->state < CLUSTER_STATES &&
                    replicated_log_url_is_valid(record->url) &&
                    strlen(record->resp) < CLUSTER_URL_BYTES &&
                    record->needed_revision <= INT64_MAX;
    if (is_valid) {
        *ret_node = (struct replicated_log_node){
            .listed = {.state = (enum cluster_state)record->state,
                       .version = record->version,
                       .synced_version = record->synced_version,
                       .newest_format = record->format,
                       .member_id = record->member_id},
            .revision = (uint64_t)kv->mod_revision,
            .running_hash = record->running_hash,
            .format_in_use = record->format_in_use,
            .needed_revision = record->needed_revision,
            .clock_offset_ms = record->clock_offset_ms,
            .headroom_bytes = min_u64(record->headroom_bytes, INT64_MAX),
            .headroom_version = record->headroom_version,
            .refused_bytes = record->refused_bytes,
            .entry_bytes = record->entry_bytes,
            .makes_progress = record->makes_progress};
        slice_copy((uint8_t *)ret_node->listed.name, name);
        slice_copy((uint8_t *)ret_node->listed.url, varve_slice_str(record->url));
        slice_copy((uint8_t *)ret_node->listed.resp, varve_slice_str(record->resp));
        snprintf(ret_node->listed.release, sizeof ret_node->listed.release, "%s", record->release);
        decode_settings(record, &ret_node->listed.settings);
    }
    grpc_message_free(record);
    return is_valid;
}

enum varve_status replicated_log_read_nodes(struct grpc_channel *channel, uint64_t until_ms,
                                            struct replicated_log_nodes *ret_nodes)
{
    Etcd__RangeRequest request = ETCD__RANGE_REQUEST__INIT;
    Etcd__RangeResponse *range = NULL;
    request.key = key_of(NODES_PREFIX);
    request.range_end = key_of(NODES_END);
    request.limit = CLUSTER_NODES_MAX;
    enum varve_status status = read_range(channel, &request, until_ms, &range);
    if (status == VARVE_OK && (range->more || range->n_kvs > CLUSTER_NODES_MAX))
        status =
            grpc_fail(channel, VARVE_CORRUPT, "etcd lists more than %u nodes", CLUSTER_NODES_MAX);
    for (size_t i = 0; status == VARVE_OK && i < range->n_kvs; i++) {
        if (!decode_node(range->kvs[i], &ret_nodes->at[i]))
            status = grpc_fail(channel, VARVE_CORRUPT, "cannot decode a key under " NODES_PREFIX);
    }
    if (status == VARVE_OK) {
        ret_nodes->count = range->n_kvs;
        ret_nodes->revision = (uint64_t)range->header->revision;
    }
    grpc_message_free(range);
    return status;
}

/* Resync */

struct holder {
    char name[CLUSTER_NAME_BYTES];
    uint64_t revision; /* 0: nobody holds the key */
};

/* Reads which node holds RESYNC_KEY, the lock that allows one node at a time to discard its
 * store. */
static enum varve_status read_holder(struct grpc_channel *channel, uint64_t until_ms,
                                     struct holder *ret_holder)
{
    Etcd__RangeRequest request = ETCD__RANGE_REQUEST__INIT;
    Etcd__RangeResponse *range = NULL;
    request.key = key_of(RESYNC_KEY);
    *ret_holder = (struct holder){0};
    enum varve_status status = read_range(channel, &request, until_ms, &range);
    if (status == VARVE_OK && range->n_kvs > 0) {
        const struct varve_slice name = slice_of(range->kvs[0]->value);
        ret_holder->revision = (uint64_t)range->kvs[0]->mod_revision;
        if (replicated_log_name_is_valid(name))
            slice_copy((uint8_t *)ret_holder->name, name);
        else
            status = grpc_fail(channel, VARVE_CORRUPT, "cannot decode " RESYNC_KEY);
    }
    grpc_message_free(range);
    return status;
}

/* Returns whether the holder has been removed from the cluster, so that its lock may be taken
 * over. */
static bool is_forgotten(const struct holder *holder, const struct replicated_log_nodes *listed)
{
    for (size_t i = 0; i < listed->count; i++) {
        if (strcmp(listed->at[i].listed.name, holder->name) == 0)
            return false;
    }
    return listed->revision >= holder->revision; /* an older list may not have it yet */
}

enum varve_status replicated_log_begin_resync(struct grpc_channel *channel, const char *node,
                                              const struct replicated_log_nodes *listed,
                                              uint64_t until_ms)
{
    struct holder holder;
    struct writes writes = {0};
    RETURN_UNLESS_OK(read_holder(channel, until_ms, &holder));
    if (holder.revision != 0 && strcmp(holder.name, node) != 0 && !is_forgotten(&holder, listed))
        return VARVE_CONFLICT;

    /* Put the key even if the node has it already, so that a delayed deletion misses it. */
    add_put(&writes, RESYNC_KEY, varve_slice_str(node));
    return compare_and_write(channel, RESYNC_KEY, &holder.revision, &writes, until_ms);
}

enum varve_status replicated_log_end_resync(struct grpc_channel *channel, const char *node,
                                            uint64_t until_ms)
{
    struct holder holder;
    struct writes writes = {0};
    RETURN_UNLESS_OK(read_holder(channel, until_ms, &holder));
    if (strcmp(holder.name, node) != 0)
        return VARVE_OK;

    /* After a conflict the key has changed since it was read, and is not this call's to delete. */
    add_delete(&writes, RESYNC_KEY);
    const enum varve_status status =
        compare_and_write(channel, RESYNC_KEY, &holder.revision, &writes, until_ms);
    return status == VARVE_CONFLICT ? VARVE_OK : status;
}
