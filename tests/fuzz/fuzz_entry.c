/* Fuzz target: an entry of the replicated log. Two replicas decode and apply it, one of them after
 * a flush, and must agree with each other and with what they recover. */
#include "cluster/etcd/log.h"
#include "crash_env.h"
#include "format/replica.h"
#include "fuzz.h"
#include "must.h"
#include "store_rig.h"

#define BATCHES_MAX 16u

struct node {
    struct crash_env *disk;
    struct varve_options options;
    struct varve_db *db;
};

static void node_open(struct node *node)
{
    must_ok(rig_try_open(crash_env_env(node->disk), &node->options, &node->db, NULL));
}

static void node_init(struct node *node, bool flushes)
{
    node->disk = crash_env_new(1);
    rig_options(&node->options);
    node->options.replica = true;
    node_open(node);
    must_ok(varve_replica_begin(node->db));
    struct varve_batch *batch = NULL;
    must_ok(varve_batch_new(&batch));
    must_ok(varve_batch_put(batch, varve_slice_str("a"), varve_slice_str("1")));
    must_ok(varve_apply(node->db, &(struct varve_position){1}, &(struct varve_applied){batch}, 1));
    varve_batch_free(batch);
    if (flushes)
        must_ok(varve_flush(node->db, true));
}

static void node_deinit(struct node *node)
{
    db_abandon(node->db);
    crash_env_free(node->disk);
}

bool fuzz_seed(unsigned which, struct buf *out)
{
    if (which >= 4)
        return false;
    const uint64_t revisions[] = {0, 1};
    struct node node = {0};
    struct varve_batch *batch = NULL;
    struct varve_proposal proposal = {0};
    node_init(&node, false);
    must_ok(varve_batch_new(&batch));
    must_ok(varve_batch_check(batch, &(struct varve_check){.key = varve_slice_str("a"),
                                                           .revisions = revisions,
                                                           .revision_count = 2}));
    must_ok(varve_batch_put_with(
        batch, varve_slice_str("b"), varve_slice_str("2"),
        &(struct varve_attributes){.expires_at_ms = varve_expiry_after_ms(node.db, 9)}));
    static const uint8_t compressible[2000];
    must_ok(varve_batch_put(batch, varve_slice_str("c"),
                            varve_slice_of(compressible, which == 1 ? 2000 : 1)));
    must_ok(which == 0
                ? varve_batch_delete(batch, varve_slice_str("a"))
                : varve_batch_delete_range(batch, varve_slice_str("a"), varve_slice_str("b")));
    if (which == 2) {
        varve_batch_clear(batch);
        must_ok(varve_batch_set_metadata(
            batch, &(struct varve_metadata_change){varve_slice_str("label"), 1 << 20, true}));
    }
    if (which == 3) {
        varve_batch_clear(batch);
        must_ok(varve_batch_put(batch, varve_slice_str("a"), varve_slice_str("")));
        varve_batch_make_sum(batch, 7);
    }
    must_ok(varve_batch_encode(node.db, batch, &proposal));

    Record__Batch encoded = RECORD__BATCH__INIT, *batches[] = {&encoded, &encoded};
    Record__Entry entry = RECORD__ENTRY__INIT;
    encoded.encoded =
        (ProtobufCBinaryData){proposal.bytes.size, (uint8_t *)(uintptr_t)proposal.bytes.data};
    entry.time_ms = varve_replica_clock_ms(node.db, &entry.clock_offset_ms);
    entry.clock_offset_ms -= 1000;
    entry.batches = batches;
    entry.n_batches = which == 0 || which == 3 ? 2 : 1;
    must_ok(buf_reserve(out, record__entry__get_packed_size(&entry)));
    out->size += record__entry__pack(&entry, out->data + out->size);
    varve_batch_free(batch);
    node_deinit(&node);
    return true;
}

/* Returns a hash of the running hash and the content. */
static uint64_t node_run(const Record__Entry *entry, struct varve_applied *batches, bool flushes)
{
    struct node node = {0};
    struct varve_position position = {2, .time_ms = entry->time_ms,
                                      .clock_offset_ms = entry->clock_offset_ms};
    struct varve_position recovered = {0};
    struct varve_iterator *it = NULL;
    node_init(&node, flushes);
    enum varve_status status = varve_apply(node.db, &position, batches, entry->n_batches);
    must(status == VARVE_OK || status == VARVE_INVALID);
    must_ok(varve_replica_sync(node.db));
    if (flushes) {
        db_abandon(node.db);
        node_open(&node);
    }
    must(varve_replica_position(node.db, &recovered, NULL));
    must(recovered.version == (status == VARVE_OK ? 2 : 1));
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
        must(node_run(entry, batches, false) == node_run(entry, batches, true));
    for (size_t i = 0; i < BATCHES_MAX; i++)
        varve_batch_free(batches[i].batch);
    grpc_message_free(entry);
    return 0;
}
