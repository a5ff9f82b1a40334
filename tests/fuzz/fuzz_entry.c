/* Fuzz target: an entry of the replicated log. Two replicas decode and apply it, one of them after
 * a flush, and must agree with each other and with what they recover. */
#include "cluster/etcd/replicated_log.h"
#include "crash_env.h"
#include "engine/core/options.h"
#include "engine/replica/api.h"
#include "engine/replica/counter_increment.h"
#include "fuzz.h"
#include "must.h"
#include "store_rig.h"

#define BATCHES_MAX 16u

#define ENTRY_VERSION 2u /* of the fuzzed entry; a node has applied one before it */

/* Where a node has its data. The second kind also crashes and recovers after the fuzzed entry. */
enum node_kind { IN_MEMTABLE, FLUSHED_AND_RECOVERED };

struct node {
    struct crash_env *disk;
    struct varve_options options;
    struct varve_db *db;
};

static void node_open(struct node *node)
{
    must_ok(rig_try_open(crash_env_env(node->disk), &node->options, &node->db, NULL));
}

/* Creates a replica that has applied a put of the key "a". */
static void node_init(struct node *node, enum node_kind kind)
{
    node->disk = crash_env_new(/* seed */ 1);
    rig_options(&node->options);
    options_allow_replica(&node->options);
    node_open(node);
    must_ok(varve_replica_begin(node->db));
    must_ok(varve_replica_raise_format(node->db, MIXED_INCREMENTS_FORMAT));
    struct varve_batch *batch = NULL;
    must_ok(varve_batch_new(&batch));
    must_ok(varve_batch_put(batch, varve_slice_str("a"), varve_slice_str("1")));
    must_ok(varve_apply(node->db, &(struct varve_position){.version = ENTRY_VERSION - 1},
                        &(struct varve_applied){batch}, 1));
    varve_batch_free(batch);
    if (kind == FLUSHED_AND_RECOVERED)
        must_ok(varve_flush(node->db, /* wait */ true));
}

static void node_deinit(struct node *node)
{
    db_abandon(node->db);
    crash_env_free(node->disk);
}

enum seed { WITH_DELETE, COMPRESSED_WITH_RANGE, METADATA, INCREMENT, MIXED_INCREMENTS, SEED_COUNT };

static void fill_seed_batch(enum seed seed, struct varve_db *db, struct varve_batch *batch)
{
    const struct varve_slice a = varve_slice_str("a"), b = varve_slice_str("b");
    if (seed == METADATA) {
        const struct varve_metadata_change change = {varve_slice_str("label"), .above = 1 << 20,
                                                     true /* it begins an epoch */};
        must_ok(varve_batch_set_metadata(batch, &change));
        return;
    }
    if (seed == INCREMENT) {
        must_ok(varve_batch_put(batch, a, varve_slice_str("")));
        must_ok(varve_batch_make_increment(batch, 7));
        return;
    }

    /* The others have a condition, a put that expires, another put, and then either two
     * increments or a deletion. */
    static const uint8_t zeros[2000];
    const uint64_t revisions[] = {0, 1};
    const struct varve_check check = {
        .key = a, .revisions = revisions, .revision_count = ARRAY_COUNT(revisions)};
    const struct varve_attributes expiring = {.expires_at_ms = varve_expiry_after_ms(db, 9)};
    const size_t value_bytes = seed == COMPRESSED_WITH_RANGE ? sizeof zeros : 1;
    must_ok(varve_batch_check(batch, &check));
    must_ok(varve_batch_put_with(batch, b, varve_slice_str("2"), &expiring));
    must_ok(varve_batch_put(batch, varve_slice_str("c"), varve_slice_of(zeros, value_bytes)));
    if (seed == MIXED_INCREMENTS) {
        must_ok(varve_batch_put(batch, varve_slice_str("d"), varve_slice_str("")));
        must_ok(varve_batch_make_increment(batch, INT64_MAX)); /* overflows in the second copy */
        must_ok(varve_batch_put_with(batch, a, varve_slice_str(""), &expiring));
        must_ok(varve_batch_make_increment(batch, -7));
        return;
    }
    must_ok(seed == WITH_DELETE ? varve_batch_delete(batch, a)
                                : varve_batch_delete_range(batch, a, b));
}

bool fuzz_seed(unsigned which, struct buf *out)
{
    if (which >= SEED_COUNT)
        return false;
    struct node node = {0};
    struct varve_batch *batch = NULL;
    struct varve_proposal proposal = {0};
    node_init(&node, IN_MEMTABLE);
    must_ok(varve_batch_new(&batch));
    fill_seed_batch(which, node.db, batch);
    must_ok(varve_batch_encode(node.db, batch, &proposal));

    /* Three of the entries have their batch twice, so that the second sees the first's effect. */
    Record__Batch encoded = RECORD__BATCH__INIT, *batches[] = {&encoded, &encoded};
    Record__Entry entry = RECORD__ENTRY__INIT;
    encoded.encoded =
        (ProtobufCBinaryData){proposal.bytes.size, (uint8_t *)(uintptr_t)proposal.bytes.data};
    entry.time_ms = varve_replica_clock_ms(node.db, &entry.clock_offset_ms);
    entry.clock_offset_ms -= 1000; /* as from a node whose wall clock is a second ahead */
    entry.batches = batches;
    entry.n_batches = which == COMPRESSED_WITH_RANGE || which == METADATA ? 1 : 2;
    must_ok(buf_reserve(out, record__entry__get_packed_size(&entry)));
    out->size += record__entry__pack(&entry, out->data + out->size);
    varve_batch_free(batch);
    node_deinit(&node);
    return true;
}

/* Applies the entry to a new node. Returns a hash of its state: its running hash, its metadata's
 * revision, and all keys with their revisions and values. */
static uint64_t apply_and_hash(const Record__Entry *entry, struct varve_applied *batches,
                               enum node_kind kind)
{
    struct node node = {0};
    struct varve_position position = {.version = ENTRY_VERSION,
                                      .time_ms = entry->time_ms,
                                      .clock_offset_ms = entry->clock_offset_ms};
    struct varve_position recovered = {0};
    struct varve_iterator *it = NULL;
    node_init(&node, kind);

    enum varve_status status = varve_apply(node.db, &position, batches, entry->n_batches);
    must(status == VARVE_OK || status == VARVE_INVALID);
    must_ok(varve_replica_sync(node.db));
    if (kind == FLUSHED_AND_RECOVERED) {
        db_abandon(node.db);
        node_open(&node);
    }
    must(varve_replica_position(node.db, &recovered, NULL));
    must(recovered.version == (status == VARVE_OK ? ENTRY_VERSION : ENTRY_VERSION - 1));

    uint64_t result = recovered.running_hash + varve_metadata_revision(node.db);
    must_ok(varve_iterator_new(node.db, NULL, &it));
    for (status = varve_iterator_seek_first(it); status == VARVE_OK;
         status = varve_iterator_next(it))
        result = hash_mix(result + varve_iterator_revision(it)) ^
                 hash_slice(varve_iterator_key(it)) ^
                 hash_mix(hash_slice(varve_iterator_value(it)));
    must(status == VARVE_END);
    varve_iterator_free(it);
    node_deinit(&node);
    return result;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct varve_applied batches[BATCHES_MAX] = {0};
    Record__Entry *entry = record__entry__unpack(NULL, size, data);
    bool is_valid = entry != NULL && entry->n_batches <= BATCHES_MAX;
    for (size_t i = 0; is_valid && i < entry->n_batches; i++) {
        const ProtobufCBinaryData *bytes = &entry->batches[i]->encoded;
        must_ok(varve_batch_new(&batches[i].batch));
        enum varve_status status =
            varve_batch_decode(batches[i].batch, varve_slice_of(bytes->data, bytes->len));
        must(status == VARVE_OK || status == VARVE_CORRUPT || status == VARVE_UNSUPPORTED);
        is_valid = status == VARVE_OK;
    }
    if (is_valid)
        must(apply_and_hash(entry, batches, IN_MEMTABLE) ==
             apply_and_hash(entry, batches, FLUSHED_AND_RECOVERED));
    for (size_t i = 0; i < BATCHES_MAX; i++)
        varve_batch_free(batches[i].batch);
    grpc_message_free(entry);
    return 0;
}
