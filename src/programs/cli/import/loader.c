/*
 * One batch is filled while a thread sends the one before. Only one is in flight at a time, so
 * batches commit in the input's order.
 */
#include "programs/cli/import/loader.h"

#include <stdlib.h>

#include "base/hash.h"
#include "base/minmax.h"
#include "base/text/log_escape.h"
#include "client/server_clock.h"
#include "client/shard_groups.h"
#include "os/mutex.h"
#include "os/thread.h"
#include "programs/cli/store_limits.h"
#include "json/base64.h"

#define BATCH_KEYS 5000u /* with --if-absent each key takes two operations */
#define BATCH_BYTES ((size_t)4 << 20)
#define HASH_SLOTS_MIN ((size_t)1 << 11)
#define HASH_SLOTS_MAX ((size_t)1 << 23)
#define HASH_GROWTH 4u
#define HASHES_MAX 7000000u /* leaves a sixth of the slots free, so that searches stay short */

struct import_batch {
    struct buf bytes; /* keys and values of `ops`, in the same order */
    struct varve_client_op ops[2 * BATCH_KEYS];
    size_t count;
    uint64_t duplicates;   /* puts that replace an earlier one of the import */
    uint64_t last_line;    /* where its last record begins; 0 for the files of a directory */
    uint64_t last_element; /* the number of that record in a JSON array, or 0 */
};

/* The thread that writes one batch. While `is_running`, it owns the other members and the store. */
struct batch_sender {
    pthread_t thread;
    bool is_running;
    struct import_batch *batch;
    struct cli_bulk bulk;
    enum cli_exit result;
    uint64_t duplicates, last_line, last_element; /* of the batches that are completely written */
};

/* The hashes of the keys so far, with linear probing. */
struct key_set {
    uint64_t *slots; /* owned; a free slot is 0 */
    size_t capacity; /* a power of two, or 0 before the first key */
    size_t count;
    bool has_overflowed;
};

struct loader {
    struct loader_options options;
    struct import_batch batches[2], *batch;
    struct batch_sender sender;
    struct server_clock clock; /* zeroed until a key with an expiry needs it */
    size_t value_limit;        /* of the store, or 0 until a large record needs it */
    uint64_t expired;          /* keys that were left out */
    struct key_set seen;

    /* For a pass that doesn't write. */
    uint64_t checked; /* puts that have passed, including duplicates */
    bool looks_up;    /* true while a dry run asks the store which keys exist */
    char samples[SUMMARY_SAMPLES][ESCAPE_SHORT_BYTES];
};

/* With --if-absent, a check that the key is absent precedes each put. A dry run sends only that
 * check. */
static size_t ops_per_key(const struct loader *loader)
{
    return loader->options.writes && GIVEN(loader->options.cli, if_absent) ? 2 : 1;
}

/* Does nothing. Without it, cli_write_bulk would send a check that fits into no batch as a PUT. */
static void ignore_skipped(void *context, const struct varve_client_op *ops,
                           enum varve_status status)
{
}

struct loader *loader_create(const struct loader_options *options)
{
    struct loader *loader = calloc(1, sizeof *loader);
    if (loader == NULL)
        return NULL;
    loader->options = *options;
    loader->sender.bulk.cli = options->cli;
    loader->sender.bulk.ops_per_key = ops_per_key(loader);
    loader->sender.bulk.on_skipped = options->writes ? NULL : ignore_skipped;
    loader->looks_up = GIVEN(options->cli, dry_run);
    loader->batch = &loader->batches[0];
    return loader;
}

void loader_free(struct loader *loader)
{
    buf_deinit(&loader->batches[0].bytes);
    buf_deinit(&loader->batches[1].bytes);
    free(loader->seen.slots);
    free(loader);
}

/* Writing */

/* Writes the sender's batch, and counts it. In a pass that does not write, it has no puts. */
static void *send_batch(void *context)
{
    struct loader *loader = context;
    struct batch_sender *sender = &loader->sender;
    struct import_batch *batch = sender->batch;
    sender->result = cli_write_bulk(&sender->bulk, batch->ops, batch->count);

    if (sender->result == CLI_OK) {
        sender->duplicates += batch->duplicates;
        sender->last_line = batch->last_line;
        sender->last_element = batch->last_element;
    }
    return NULL;
}

/* Waits until the sender has written its batch, if it has one, and returns the result of that. */
static enum cli_exit sender_wait(struct batch_sender *sender)
{
    if (sender->is_running)
        pthread_join(sender->thread, NULL);
    sender->is_running = false;
    return sender->result;
}

/* Hands the current batch to the sender thread, as soon as that has written the previous one. Then
 * switches to the other batch, and empties it. VARVE_CANCELLED: the previous batch has failed. */
static enum varve_status submit_batch(struct loader *loader)
{
    struct batch_sender *sender = &loader->sender;
    struct import_batch *batch = loader->batch;

    /* Point the operations into `bytes` only now, because it moves while it grows. A check shares
     * its key with the put that follows it. */
    const uint8_t *at = batch->bytes.data;
    for (size_t i = 0; i < batch->count; i++) {
        struct varve_client_op *op = &batch->ops[i];
        op->key.data = at;
        op->value.data = at + op->key.size;
        if (op->kind == VARVE_CLIENT_PUT || !loader->options.writes)
            at += op->key.size + op->value.size;
    }

    if (sender_wait(sender) != CLI_OK)
        return VARVE_CANCELLED;
    sender->batch = batch;
    sender->is_running = thread_start(&sender->thread, send_batch, loader) == VARVE_OK;
    if (!sender->is_running)
        send_batch(loader); /* without a thread, write it here */

    loader->batch = batch == &loader->batches[0] ? &loader->batches[1] : &loader->batches[0];
    loader->batch->count = 0;
    loader->batch->duplicates = 0;
    buf_clear(&loader->batch->bytes);
    return VARVE_OK;
}

enum varve_status loader_flush(void *context)
{
    struct loader *loader = context;
    if (cli_interrupted || sender_wait(&loader->sender) != CLI_OK)
        return VARVE_CANCELLED;
    return loader->batch->count > 0 ? submit_batch(loader) : VARVE_OK;
}

enum cli_exit loader_finish(struct loader *loader, bool is_complete)
{
    if (is_complete)
        (void)submit_batch(loader); /* the sender keeps the failure */
    const enum cli_exit result = sender_wait(&loader->sender);
    if (!loader->options.writes)
        return result;

    /* Each group of a sharded store has its own revisions. Batches that each stay within one slot
     * don't reveal the groups, so ask. Any other store responds with an error. */
    struct varve_client *client = loader->options.cli->store->client;
    struct group *group = NULL;
    if (client != NULL && loader->sender.bulk.commits > 1 &&
        (client_groups(client) != NULL ||
         (result == CLI_OK && groups_read(client, client_named_nodes(client), &group) == VARVE_OK)))
        loader->sender.bulk.first_revision = 0;
    return result;
}

/* Checking */

/* Returns the slot that holds `hash`, or else the free slot where it belongs. */
static uint64_t *key_set_find(const struct key_set *set, uint64_t hash)
{
    const size_t mask = set->capacity - 1;
    size_t at = hash & mask;
    while (set->slots[at] != 0 && set->slots[at] != hash)
        at = (at + 1) & mask;
    return &set->slots[at];
}

/* Makes room for another key, unless the set has its largest size. The set starts small because
 * hashes land on random pages, so even a short input would fault in all of a large table. */
static enum varve_status key_set_reserve(struct key_set *set)
{
    if (set->count < set->capacity / 6 * 5 || set->capacity == HASH_SLOTS_MAX)
        return VARVE_OK;

    const struct key_set old = *set;
    const size_t capacity = max_u64(old.capacity * HASH_GROWTH, HASH_SLOTS_MIN);
    uint64_t *slots = calloc(capacity, sizeof *slots);
    if (slots == NULL)
        return status_raise(VARVE_NO_MEMORY);
    *set = (struct key_set){.slots = slots, .capacity = capacity, .count = old.count};
    for (size_t i = 0; i < old.capacity; i++) {
        if (old.slots[i] != 0)
            *key_set_find(set, old.slots[i]) = old.slots[i];
    }
    free(old.slots);
    return VARVE_OK;
}

/* Adds the key to the set, unless that is full. Returns false if the set had it already. Call
 * key_set_reserve first. */
static bool key_set_add(struct key_set *set, struct varve_slice key)
{
    const uint64_t hash = max_u64(hash_for_table(key), 1);
    uint64_t *slot = key_set_find(set, hash);
    if (*slot == hash)
        return false;

    if (set->count == HASHES_MAX) {
        set->has_overflowed = true;
        return true;
    }
    *slot = hash;
    set->count++;
    return true;
}

/* Remembers the key. If an earlier record had it, counts it or fails, as the options say. */
static enum varve_status track_key(struct loader *loader, struct input *input,
                                   struct varve_slice key, bool *ret_is_duplicate)
{
    *ret_is_duplicate = false;
    if (loader->options.duplicates == DUPLICATES_UNCHECKED)
        return VARVE_OK;
    RETURN_UNLESS_OK(key_set_reserve(&loader->seen));
    const bool is_new = key_set_add(&loader->seen, key);
    if (is_new)
        return VARVE_OK;

    char text[ESCAPE_SHORT_BYTES];
    if (loader->options.duplicates == DUPLICATES_FAIL)
        return input_fail(input,
                          "an earlier record also has the key \"%s\"; use another --key, or keep "
                          "the last one with --last-wins",
                          escape_short(key, text));
    loader->batch->duplicates++;
    *ret_is_duplicate = true;
    return VARVE_OK;
}

/* Returns whether `head`, followed by `tail`, begins with `prefix`. */
static bool joined_begins(struct varve_slice head, struct varve_slice tail,
                          struct varve_slice prefix)
{
    if (head.size >= prefix.size)
        return slice_begins(head, prefix);
    return slice_begins(prefix, head) && slice_begins(tail, slice_skip(prefix, head.size));
}

/* Fails unless the store can take the put, once --strip and --add have changed its key. */
static enum varve_status check_put(const struct loader_options *options, struct input *input,
                                   const struct varve_client_op *put)
{
    if (!slice_begins(put->key, options->strip))
        return input_fail(input, "the key does not begin with the --strip prefix");
    const size_t key_size = put->key.size - options->strip.size + options->add.size;
    if (key_size == 0)
        return input_fail(input, "the key is empty after --strip removes its prefix");
    if (key_size > VARVE_KEY_BYTES_MAX)
        return input_fail(input, "the key is longer than %u bytes", VARVE_KEY_BYTES_MAX);
    const bool is_encoded = store_keeps_base64(options->cli->store);
    if ((is_encoded ? base64_decoded_size(put->value) : put->value.size) > options->value_bytes_max)
        return input_fail(input, VALUE_TOO_LARGE, options->value_bytes_max);

    const struct varve_slice stripped = slice_skip(put->key, options->strip.size);
    if (!joined_begins(options->add, stripped, options->token_prefix)) {
        char text[ESCAPE_SHORT_BYTES];
        (void)input_fail(input, "this token may use only the keys that begin with \"%s\"",
                         escape_short(options->token_prefix, text));
        return status_raise(VARVE_DENIED);
    }
    return VARVE_OK;
}

/* Reads the server's clock, unless that has been done or the store is a directory. Returns
 * VARVE_CANCELLED after a failure, which it prints and keeps like that of a batch. */
static enum varve_status read_clock_once(struct loader *loader)
{
    const struct cli *cli = loader->options.cli;
    if (loader->clock.origin_ms != 0 || cli->store == NULL || cli->store->client == NULL)
        return VARVE_OK;

    if (sender_wait(&loader->sender) == CLI_OK) /* the sender uses the same connection */
        loader->sender.result =
            cli_report(cli, server_clock_read(cli->store->client, &loader->clock));
    return loader->sender.result == CLI_OK ? VARVE_OK : VARVE_CANCELLED;
}

size_t loader_read_value_limit(void *context)
{
    struct loader *loader = context;
    if (loader->value_limit == 0) {
        (void)sender_wait(&loader->sender); /* it uses the same connection, and keeps its failure */
        loader->value_limit = store_limits_read(loader->options.cli->store).value_bytes;
    }
    return loader->value_limit;
}

/* Ends the lookups of a dry run, with a note, if the store doesn't answer one for `key`. A token
 * may be allowed to write keys that it cannot read. */
static void try_lookup(struct loader *loader, struct varve_slice key)
{
    struct store *store = loader->options.cli->store;
    struct varve_client_op check = {.kind = VARVE_CLIENT_CHECK, .key = key};
    const enum varve_status status =
        STORE_CALL(store, batch, &check, 1, VARVE_CLIENT_SYNC_DEFAULT, NULL);
    if (status == VARVE_OK || status == VARVE_CONFLICT)
        return;
    cli_note("cannot look up which keys exist: %s", store_failure(store)->text);
    loader->looks_up = false;
}

/* Adds the lookup of a dry run for the key that ends the batch's bytes. */
static void add_lookup(struct loader *loader, size_t key_size)
{
    struct import_batch *batch = loader->batch;
    const struct varve_slice key =
        slice_skip(buf_slice(&batch->bytes), batch->bytes.size - key_size);
    const bool has_store = loader->options.cli->store != NULL;
    size_t sample = 0;
    while (sample < SUMMARY_SAMPLES && loader->samples[sample][0] != '\0')
        sample++;
    if (sample < SUMMARY_SAMPLES)
        escape_short(key, loader->samples[sample]);
    if (sample == 0 && has_store)
        try_lookup(loader, key);

    if (loader->looks_up && has_store)
        batch->ops[batch->count++] =
            (struct varve_client_op){.kind = VARVE_CLIENT_CHECK, .key = key};
    else
        buf_clear(&batch->bytes);
}

/* Applies --ttl, unless the put expires sooner by itself. */
static void limit_lifetime(const struct loader *loader, struct varve_client_op *put)
{
    const uint64_t ttl_ms = NUMBER_OF(loader->options.cli, ttl);
    if (ttl_ms == 0)
        return;
    uint64_t own_ms = put->ttl_ms != 0 ? put->ttl_ms : UINT64_MAX;
    if (put->attributes.expires_at_ms != 0)
        own_ms = left_of(put->attributes.expires_at_ms, server_clock_earliest_ms(&loader->clock));
    if (own_ms > ttl_ms) {
        put->ttl_ms = ttl_ms;
        put->attributes.expires_at_ms = 0;
    }
}

enum varve_status loader_add(struct loader *loader, struct input *input, struct varve_client_op put)
{
    const struct loader_options *options = &loader->options;
    struct import_batch *batch = loader->batch;
    if (cli_interrupted)
        return VARVE_CANCELLED;
    RETURN_UNLESS_OK(check_put(options, input, &put));

    /* Leave out a key that has expired: writing it would delete a live key of the same name. */
    if (put.attributes.expires_at_ms != 0)
        RETURN_UNLESS_OK(read_clock_once(loader));
    if (server_clock_has_passed(&loader->clock, put.attributes.expires_at_ms)) {
        loader->expired++;
        return VARVE_OK;
    }
    bool is_duplicate = false;
    RETURN_UNLESS_OK(track_key(loader, input, put.key, &is_duplicate));
    loader->checked++;
    if (!options->writes && (is_duplicate || !GIVEN(options->cli, dry_run)))
        return VARVE_OK;

    put.key = slice_skip(put.key, options->strip.size);
    RETURN_UNLESS_OK(buf_append_slice(&batch->bytes, options->add));
    RETURN_UNLESS_OK(buf_append_slice(&batch->bytes, put.key));
    put.key.size += options->add.size; /* submit_batch sets the pointers */
    if (options->writes) {
        RETURN_UNLESS_OK(buf_append_slice(&batch->bytes, put.value));
        limit_lifetime(loader, &put);
        if (GIVEN(options->cli, if_absent))
            batch->ops[batch->count++] =
                (struct varve_client_op){.kind = VARVE_CLIENT_CHECK, .key = put.key};
        batch->ops[batch->count++] = put;
        batch->last_line = input->record_line;
        batch->last_element = input->element;
    } else {
        add_lookup(loader, put.key.size);
    }

    if (batch->count >= ops_per_key(loader) * BATCH_KEYS || batch->bytes.size >= BATCH_BYTES)
        return submit_batch(loader);
    return VARVE_OK;
}

/* The summary */

/* Returns what the import would do. The lookups count the existing keys as kept. */
static struct summary summarize_plan(const struct loader *loader)
{
    const bool keeps = GIVEN(loader->options.cli, if_absent);
    const uint64_t existing = loader->sender.bulk.kept, duplicates = loader->sender.duplicates;
    struct summary summary = {
        .written = loader->checked - duplicates - (keeps ? existing : 0),
        .kept = keeps ? existing + duplicates : 0,
        .expired = loader->expired,
        .duplicates = keeps ? 0 : duplicates,
        .is_plan = true,
        .is_upper_bound = (keeps && !loader->looks_up) || loader->seen.has_overflowed,
        .is_looked_up = loader->looks_up,
        .replaced = keeps ? 0 : existing,
    };
    memcpy(summary.samples, loader->samples, sizeof summary.samples);
    return summary;
}

struct summary loader_summarize(const struct loader *loader)
{
    const struct batch_sender *sender = &loader->sender;
    if (loader->seen.has_overflowed)
        cli_note("the duplicate detection table was full after %u keys; duplicates among the later "
                 "keys were not detected",
                 HASHES_MAX);
    if (!loader->options.writes)
        return summarize_plan(loader);
    return (struct summary){
        .written = sender->bulk.written - sender->duplicates,
        .kept = sender->bulk.kept,
        .expired = loader->expired,
        .duplicates = sender->duplicates,
        .last_line = sender->last_line,
        .last_element = sender->last_element,
        .first_revision = sender->bulk.first_revision,
    };
}
