/*
 * Stratified sampling with probability proportional to size: the table files are treated as one
 * byte sequence, and each sample point selects the entry at a byte offset. So the fraction of
 * points that hit garbage estimates the fraction of garbage bytes, even if entry sizes vary widely.
 */
#include "engine/jobs/garbage_sample.h"

#include "base/hash.h"
#include "engine/core/core.h"
#include "engine/manifest/read_state.h"
#include "engine/table/cache.h"
#include "format/index_cursor.h"

/* With this many points, the standard error is four percentage points at 20 % garbage. */
#define POINTS 100u

#define TABLE_BYTES_MIN ((uint64_t)4 << 20)

struct sampler {
    const struct lookup_env *env;
    const struct snapshots_keep *keep;
    struct read_state *read_state;
    struct garbage_sample *sample;
    unsigned garbage_points;
};

void garbage_sample_deinit(struct garbage_sample *sample)
{
    buf_deinit(&sample->first);
    buf_deinit(&sample->last);
    sample->percent = 0;
}

bool garbage_sample_pays(const struct version *version, const struct snapshots_keep *before,
                         const struct snapshots_keep *keep)
{
    if (version_bytes(version) < TABLE_BYTES_MIN || version->quarantined_count > 0)
        return false;
    bool changed = keep->sequence != before->sequence;
    for (size_t i = 0; !changed && i < version->by_id.count; i++) {
        const struct manifest_table *meta = &version->by_id.tables[i]->meta;
        changed = meta->expiry_min_ms <= keep->time_ms && meta->expiry_max_ms > before->time_ms;
    }
    return changed;
}

/* Counts the entry as garbage if even the oldest reader sees it as overwritten, deleted or expired.
 * In that case, also widens the sample's key range to include it. */
static enum varve_status entry_sample(struct sampler *sampler, struct varve_slice internal_key)
{
    const struct snapshots_keep *keep = sampler->keep;
    const struct varve_slice key = entry_user_key(internal_key);
    const uint64_t sequence = entry_tag_sequence(entry_key_tag(internal_key));
    struct garbage_sample *sample = sampler->sample;
    struct key_state newest = {0};
    size_t bytes = 0;

    if (sequence > keep->sequence)
        return VARVE_OK;
    enum varve_status status = lookup_key_state(sampler->env, sampler->read_state, keep->sequence,
                                                key, false, &newest, &bytes);
    const bool expired = expiry_has_passed(newest.expires_ms, keep->time_ms);
    if (status != VARVE_OK || (newest.revision == sequence && !expired))
        return status;
    if (sampler->garbage_points++ == 0 || user_key_compare(key, buf_slice(&sample->first)) < 0)
        status = buf_assign(&sample->first, key);
    if (status == VARVE_OK && user_key_compare(key, buf_slice(&sample->last)) > 0)
        status = buf_assign(&sample->last, key);
    return status;
}

/* True if the current entry of the data block at `handle` ends before the file's byte at `offset`.
 * That byte is in the block, or else in one of its value blocks, which come before it. */
static bool entry_is_before(const struct block_iterator *it, struct block_handle handle,
                            uint64_t offset)
{
    if (offset >= handle.offset) {
        const double fraction = (double)(offset - handle.offset) / (double)handle.size;
        return it->next_at <= fraction * it->restarts_offset;
    }

    struct put put;
    return entry_decode(entry_key_tag(it->base.key), it->base.value, &put) != VARVE_OK ||
           block_handle_end(value_block_handle(&put.reference)) <= offset;
}

/* Samples the entry that the byte at `offset` belongs to, or else the block's last entry. */
static enum varve_status block_sample(struct sampler *sampler, struct varve_slice block,
                                      struct block_handle handle, uint64_t offset)
{
    uint8_t key_room[BLOCK_KEY_ROOM_BYTES];
    struct block_iterator it = {0};
    block_iterator_use_key_buffer(&it, key_room);
    enum varve_status status = block_iterator_init(&it, block);
    if (status != VARVE_OK)
        return status;

    block_iterator_seek_first(&it);
    while (it.base.valid && it.next_at < it.restarts_offset && entry_is_before(&it, handle, offset))
        block_iterator_next(&it);
    return it.base.valid ? entry_sample(sampler, it.base.key) : it.base.status;
}

/* Finds the first data block that ends after `offset`, or else the last one. */
static enum varve_status block_find(struct index_cursor *index, uint64_t offset,
                                    struct block_handle *ret_handle)
{
    size_t low = 0, high = index->count - 1;
    while (low < high) {
        const size_t middle = low + (high - low) / 2;
        enum varve_status status = index_cursor_handle(index, middle, ret_handle);
        if (status != VARVE_OK)
            return status;
        if (block_handle_end(*ret_handle) > offset)
            high = middle;
        else
            low = middle + 1;
    }
    return index_cursor_handle(index, low, ret_handle);
}

static enum varve_status table_sample(struct sampler *sampler, const struct table *table,
                                      uint64_t offset)
{
    struct table_cache *tables = sampler->env->tables;
    struct block_fetcher *fetcher = table_cache_fetcher(tables);
    struct table_handle *open = NULL;
    struct index_cursor index = {0};
    struct block_handle handle = {0};
    struct block_ref block = {0};

    enum varve_status status = table_cache_acquire(tables, table, &open, NULL);
    if (status != VARVE_OK)
        return status;
    index_cursor_init(&index, table_handle_reader(open), fetcher, false);
    status = block_find(&index, offset, &handle);
    if (status == VARVE_OK)
        status = fetcher->fetch(fetcher, index.reader, handle, false, &block);
    if (status == VARVE_OK)
        status = block_sample(sampler, block.data, handle, offset);
    else
        table_cache_suspect(tables, table, status);
    fetcher->release(fetcher, &block);
    index_cursor_release(&index);
    table_cache_release(tables, open);
    return status;
}

enum varve_status garbage_sample_take(const struct lookup_env *env,
                                      const struct snapshots_keep *keep,
                                      struct garbage_sample *sample)
{
    uint64_t visible = 0, table_begin = 0;
    struct sampler sampler = {.env = env, .keep = keep, .sample = sample};
    sampler.read_state = read_state_slot_acquire(env->read_state, &visible);
    struct table *const *table = sampler.read_state->version->by_id.tables;
    const uint64_t step = version_bytes(sampler.read_state->version) / POINTS;
    enum varve_status status = VARVE_OK;

    for (unsigned i = 0; status == VARVE_OK && step > 0 && i < POINTS; i++) {
        /* Pick a random offset within the step, so that periodic data cannot hide garbage. */
        const uint64_t point = i * step + hash_mix(keep->time_ms + i) % step;
        for (; point - table_begin >= (*table)->meta.file_bytes; table++)
            table_begin += (*table)->meta.file_bytes;
        if (atomic_load(&env->core->closing) || !core_is_quiet(env->core))
            status = VARVE_BUSY;
        else
            status = table_sample(&sampler, *table, point - table_begin);
    }
    sample->percent = sampler.garbage_points * 100 / POINTS;
    read_state_unref(sampler.read_state);
    return status;
}
