/*
 * Only blocks that readers came back to count as used. Loading a block doesn't, so a store whose
 * readers have left warms its outputs at most once more.
 */
#include "engine/compaction/warm_outputs.h"

#include "engine/core/core.h"
#include "engine/table/table_cache.h"

/* A flush's tables are loaded if there was a read for this many of their bytes. That's several
 * reads for each block, so loading them adds little to what the reads cost. */
#define FLUSHED_BYTES_PER_READ 512u
/* Fewer reads than this between two flushes lose too little time by missing the cache. */
#define READS_MIN 1000u

/* Drops the inputs' blocks, and returns the size in the files of those that readers were using. */
static uint64_t inputs_drop(struct table_cache *tables, const struct compaction_plan *plan)
{
    uint64_t used_bytes = 0;
    for (size_t s = 0; s < plan->source_count; s++) {
        for (size_t t = 0; t < plan->sources[s].run.table_count; t++) {
            const struct table *table = plan->sources[s].run.tables[t];
            struct table_handle *handle = nullptr;
            if (!table_cache_acquire_open(tables, table, &handle))
                continue;
            struct sstable_reader *reader = table_handle_reader(handle);
            const uint64_t blocks = sstable_reader_properties(reader)->data_block_count;
            used_bytes +=
                table_cache_drop_data_blocks(tables, reader) * (table->meta.file_bytes / blocks);
            table_cache_release(tables, handle);
        }
    }
    return used_bytes;
}

/* Reads those data blocks of a table into the cache for which it has room. */
static enum varve_status table_load(struct version_set *versions, const struct table *table)
{
    struct table_handle *handle = nullptr;
    RETURN_UNLESS_OK(table_cache_acquire(versions->tables, table, &handle, nullptr));
    struct block_fetcher *fetcher = table_cache_fetcher(versions->tables);
    struct sstable_reader *reader = table_handle_reader(handle);

    /* A table has no resident index if memory is too short even for that. */
    const struct sstable_index *index = sstable_reader_index(reader);
    const size_t count = index != nullptr ? index->count : 0;

    enum varve_status status = VARVE_OK;
    for (size_t at = 0; at < count && status == VARVE_OK && !core_is_closing(versions->core);
         at++) {
        const struct block_handle block = sstable_index_handle(index, at);
        if (!fetcher->has_room(fetcher, reader, block))
            continue;
        struct block_ref ref = {};
        status = fetcher->fetch(fetcher, reader, block, /* fill */ true, &ref);
        fetcher->release(fetcher, &ref);
    }
    table_cache_release(versions->tables, handle);
    return status;
}

static uint64_t output_bytes(const struct manifest_edit *edit)
{
    uint64_t bytes = 0;
    for (size_t i = 0; i < edit->added_count; i++)
        bytes += edit->added[i].file_bytes;
    return bytes;
}

static void outputs_load(struct version_set *versions, const struct manifest_edit *edit)
{
    uint64_t sequence = 0;
    struct read_state *state = read_state_slot_acquire(&versions->read_state, &sequence);
    struct version *version = state->version;
    version_ref(version);
    read_state_unref(state); /* it would keep flushed memtables in memory */

    for (size_t i = 0; i < edit->added_count && !core_is_closing(versions->core); i++) {
        const struct table *table = version_find(version, edit->added[i].file_id);
        if (table == nullptr) /* another compaction has already replaced it */
            continue;
        const enum varve_status status = table_load(versions, table);
        if (status != VARVE_OK)
            table_cache_suspect(versions->tables, table, status);
    }
    version_unref(version);
}

void compaction_warm_outputs(struct version_set *versions, const struct compaction_plan *plan,
                             const struct manifest_edit *edit)
{
    /* If readers use only a small part, they bring it back faster than all could be loaded. */
    if (inputs_drop(versions->tables, plan) >= output_bytes(edit) / 2)
        outputs_load(versions, edit);
}

void flush_warm_outputs(struct version_set *versions, uint64_t reads,
                        const struct manifest_edit *edit)
{
    if (reads >= READS_MIN && reads > output_bytes(edit) / FLUSHED_BYTES_PER_READ)
        outputs_load(versions, edit);
}
