/*
 * A lookup holds a reference to the read state and no lock. It searches the memtables first and
 * then the runs, from newest to oldest. The first entry found at or below the lookup's sequence is
 * the newest one.
 */
#include "engine/read/lookup.h"

#include "base/hash.h"
#include "base/minmax.h"
#include "engine/core/core.h"
#include "engine/table/block_cache.h"
#include "engine/table/table_cache.h"
#include "format/range_tombstone.h"

/* With a large `block_bytes`, even a small or absent key costs a large read. */
#define LARGE_BLOCK_BYTES THRESHOLD(256u << 10, 16 << 10)

static enum varve_status lookup_memtable(struct lookup *lookup, struct memtable *memtable)
{
    if (!memtable_may_contain(memtable, lookup->hash))
        return VARVE_NOT_FOUND;
    return memtable_get(memtable, lookup->target, &lookup->tag, &lookup->value);
}

static enum varve_status lookup_memtables(struct lookup *lookup)
{
    enum varve_status status = lookup_memtable(lookup, lookup->read_state->active);
    for (size_t i = 0; status == VARVE_NOT_FOUND && i < lookup->read_state->waiting_count; i++)
        status = lookup_memtable(lookup, lookup->read_state->waiting[i]);
    return status;
}

/* Handles the `status` of reading a table's filter. If the filter is damaged or unsupported, logs a
 * warning and makes the reader work without it from now on. Returns any other status unchanged. */
static enum varve_status tolerate_damaged_filter(const struct lookup *lookup,
                                                 struct sstable_reader *reader,
                                                 enum varve_status status)
{
    if (status != VARVE_CORRUPT && status != VARVE_UNSUPPORTED)
        return status;
    log_write(&lookup->env->core->log, VARVE_LOG_WARNING,
              "%s: the Bloom filter is damaged; reads continue without it",
              sstable_reader_path(reader));
    return sstable_reader_do_without_filter(reader);
}

/* Passes fetches on to the block cache, and counts what they read. */
struct counting_fetcher {
    struct block_fetcher base;
    struct block_fetcher *cache;
    size_t *read_bytes;
};

static enum varve_status counting_fetch(struct block_fetcher *fetcher,
                                        struct sstable_reader *reader, struct block_handle handle,
                                        bool fill, struct block_ref *ret)
{
    struct counting_fetcher *own = container_of(fetcher, struct counting_fetcher, base);
    enum varve_status status = own->cache->fetch(own->cache, reader, handle, fill, ret);
    if (status == VARVE_OK && ret->was_read)
        *own->read_bytes += ret->data.size;
    return status;
}

static enum varve_status counting_fetch_at(struct block_fetcher *fetcher,
                                           struct sstable_reader *reader,
                                           const struct sstable_index *index, size_t at, bool fill,
                                           struct block_ref *ret)
{
    struct counting_fetcher *own = container_of(fetcher, struct counting_fetcher, base);
    enum varve_status status = own->cache->fetch_at(own->cache, reader, index, at, fill, ret);
    if (status == VARVE_OK && ret->was_read)
        *own->read_bytes += ret->data.size;
    return status;
}

static void counting_release(struct block_fetcher *fetcher, struct block_ref *ref)
{
    struct counting_fetcher *own = container_of(fetcher, struct counting_fetcher, base);
    own->cache->release(own->cache, ref);
}

/* Returns whether the lookup's blocks enter the cache. Those of a prefetch do not, so that the real
 * lookup still counts as the one that has read them. */
static inline bool fills_cache(const struct lookup *lookup)
{
    return lookup->prefetcher == NULL;
}

static struct block_fetcher *lookup_fetcher(const struct lookup *lookup)
{
    struct block_cache *blocks = lookup->env->blocks;
    if (lookup->prefetcher != NULL)
        return lookup->prefetcher;
    return lookup->must_not_wait ? block_cache_fetcher_non_blocking(blocks)
                                 : block_cache_fetcher(blocks);
}

/* Searches one table for the key, its Bloom filter first, and updates the lookup's statistics. On
 * VARVE_OK the entry is in `lookup`. VARVE_NOT_FOUND: the table has no visible entry of the key. */
static enum varve_status lookup_table(struct lookup *lookup, struct sstable_reader *reader)
{
    struct counting_fetcher counting = {
        {.fetch = counting_fetch, .fetch_at = counting_fetch_at, .release = counting_release},
        lookup_fetcher(lookup),
        &lookup->read_bytes};
    const bool has_filter = sstable_reader_has_filter(reader);
    lookup->runs++;
    if (has_filter)
        lookup->filters++;

    enum varve_status status = sstable_reader_probe(reader, &counting.base, lookup->hash);
    if (status == VARVE_NOT_FOUND) {
        lookup->filtered_out++;
        return VARVE_NOT_FOUND;
    }
    if (status == VARVE_WOULD_BLOCK && lookup->prefetcher != NULL)
        return VARVE_NOT_FOUND; /* so that the filters of older runs are read at the same time */
    if (status != VARVE_OK)
        RETURN_UNLESS_OK(tolerate_damaged_filter(lookup, reader, status));

    /* The table may have the key, so read its data block. */
    lookup->blocks++;
    status = sstable_reader_get(reader, &counting.base, lookup->target, fills_cache(lookup),
                                &lookup->tag, &lookup->value, &lookup->ref);
    if (has_filter && status == VARVE_NOT_FOUND)
        lookup->false_positives++;
    return status;
}

/* Pins an open table, which the caller releases with table_cache_release. VARVE_WOULD_BLOCK: it is
 * not open, and the lookup must not wait. A table that cannot be opened is reported as suspect. */
static inline enum varve_status table_acquire(const struct lookup *lookup,
                                              const struct table *table,
                                              struct table_handle **ret_handle)
{
    struct table_cache *tables = lookup->env->tables;
    if (lookup->must_not_wait) {
        const bool is_open = table_cache_acquire_open(tables, table, ret_handle);
        return is_open ? VARVE_OK : VARVE_WOULD_BLOCK;
    }

    const enum varve_status status = table_cache_acquire(tables, table, ret_handle, NULL);
    if (status != VARVE_OK)
        table_cache_suspect(tables, table, status);
    return status;
}

/* Pins a table that may contain the key and appends it to `gathered`. Prefetches the key's cache
 * line in the table's filter, or loads the filter if necessary. */
static enum varve_status gather_table(struct lookup *lookup, const struct table *table)
{
    struct table_cache *tables = lookup->env->tables;
    struct table_handle *handle = NULL;
    RETURN_UNLESS_OK(table_acquire(lookup, table, &handle));

    enum varve_status status = VARVE_OK;
    struct sstable_reader *reader = table_handle_reader(handle);
    if (!sstable_reader_prefetch_filter(reader, lookup->hash)) {
        status = sstable_reader_load_filter(reader, !lookup->must_not_wait, NULL);
        status = tolerate_damaged_filter(lookup, reader, status);
    }
    if (status != VARVE_OK) {
        table_cache_release(tables, handle);
        return status;
    }
    lookup->gathered[lookup->gathered_count++] = handle;
    return VARVE_OK;
}

/* The table that was searched last. */
static const struct table *lookup_last_table(const struct lookup *lookup)
{
    return version_find(lookup->read_state->version, lookup->file_id);
}

/* Searches the gathered tables until one has the key or fails, and releases all of them. */
static enum varve_status search_gathered(struct lookup *lookup)
{
    enum varve_status status = VARVE_NOT_FOUND;
    for (size_t i = 0; i < lookup->gathered_count; i++) {
        struct sstable_reader *reader = table_handle_reader(lookup->gathered[i]);
        if (status == VARVE_NOT_FOUND) {
            lookup->file_id = sstable_reader_file_id(reader);
            status = lookup_table(lookup, reader);
            if (status_failed(status))
                table_cache_suspect(lookup->env->tables, lookup_last_table(lookup), status);
        }
        table_cache_release(lookup->env->tables, lookup->gathered[i]);
    }
    lookup->gathered_count = 0;
    return status;
}

/* Searches the runs, newest first, until one has the key. Tables are gathered LOOKUP_TABLES_AHEAD
 * at a time before they are searched, so that the cache misses in their filters overlap.
 * VARVE_NOT_FOUND: no table has the key. */
static enum varve_status lookup_tables(struct lookup *lookup)
{
    const struct version *version = lookup->read_state->version;
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++) {
        for (size_t r = 0; r < version->levels[l].run_count; r++) {
            /* Skip a run if no table covers the key, or if a range tombstone hides the key in all
             * of that table. */
            const struct table *table = run_find(&version->levels[l].runs[r], lookup->user_key);
            if (table == NULL || table->meta.sequence_max < lookup->hidden_below)
                continue;

            const enum varve_status failure = gather_table(lookup, table);
            if (failure == VARVE_OK && lookup->gathered_count < LOOKUP_TABLES_AHEAD)
                continue;

            /* Search the gathered tables even if this table failed to open: they are newer, so
             * the failure does not matter if one of them has the key. */
            enum varve_status status = search_gathered(lookup);
            if (status != VARVE_NOT_FOUND)
                return status;
            if (failure != VARVE_OK)
                return failure;
        }
    }
    return search_gathered(lookup);
}

enum varve_status lookup_find(struct lookup *lookup)
{
    const struct tombstone_view ranges =
        read_state_ranges(lookup->read_state, entry_tag_sequence(entry_key_tag(lookup->target)));
    enum varve_status status = lookup_memtables(lookup);

    /* Find the newest range tombstone over the key. It hides the entries below its sequence. Do so
     * before the tables are searched, so that those with only hidden entries are not read. */
    if (ranges.count > 0) {
        const uint64_t found_sequence = status == VARVE_OK ? entry_tag_sequence(lookup->tag) : 0;
        const struct range_tombstone *hiding =
            tombstone_view_hiding(ranges, lookup->user_key, found_sequence);
        lookup->hidden_below = hiding != NULL ? hiding->sequence : 0;
    }

    if (status == VARVE_NOT_FOUND)
        status = lookup_tables(lookup);
    if (status == VARVE_OK && entry_tag_sequence(lookup->tag) < lookup->hidden_below)
        return VARVE_NOT_FOUND;
    return status;
}

enum varve_status lookup_read_value(struct lookup *lookup, struct put *put)
{
    if (!put_has_value_block(put))
        return VARVE_OK;
    const struct table *table = lookup_last_table(lookup);
    struct table_handle *handle = NULL;
    RETURN_UNLESS_OK(table_acquire(lookup, table, &handle));

    /* The entry is decoded, so its data block is no longer needed. */
    struct block_fetcher *fetcher = lookup_fetcher(lookup);
    fetcher->release(fetcher, &lookup->ref);
    const enum varve_status status = sstable_reader_fetch_value(
        table_handle_reader(handle), fetcher, &put->reference, fills_cache(lookup), &lookup->ref);
    table_cache_release(lookup->env->tables, handle);
    if (status != VARVE_OK) {
        table_cache_suspect(lookup->env->tables, table, status);
        return status;
    }

    put->value = lookup->ref.data;
    if (lookup->ref.was_read)
        lookup->read_bytes += put->value.size;
    return VARVE_OK;
}

static enum varve_status entry_to_key_state(uint64_t tag, struct varve_slice value,
                                            struct key_state *ret_state)
{
    struct put put;
    RETURN_UNLESS_OK(entry_decode(tag, value, &put));

    *ret_state = (struct key_state){
        .revision = entry_tag_kind(tag) == ENTRY_DELETE ? 0 : entry_tag_sequence(tag),
        .expires_ms = put.attributes.expires_at_ms,
    };
    return VARVE_OK;
}

enum varve_status lookup_key_state(const struct lookup_env *env, struct read_state *read_state,
                                   uint64_t sequence, struct varve_slice key, unsigned flags,
                                   struct key_state *ret_state, size_t *bytes)
{
    const bool must_not_wait = (flags & LOOKUP_MUST_NOT_WAIT) != 0;
    uint8_t target[ENTRY_KEY_BYTES_MAX];
    struct lookup lookup = {.env = env,
                            .read_state = read_state,
                            .user_key = key,
                            .hash = hash_slice(key),
                            .target = lookup_target(target, key, sequence),
                            .must_not_wait = must_not_wait};

    enum varve_status status = lookup_find(&lookup);
    if (status == VARVE_OK)
        status = entry_to_key_state(lookup.tag, lookup.value, ret_state);
    else if (status == VARVE_NOT_FOUND)
        *ret_state = (struct key_state){0};

    /* A key that counts as expired must stay expired after a crash, which core_expiry_seen ensures.
     * The caller checks the expiry a moment later, so include a key that is about to expire. */
    if (status == VARVE_OK && ret_state->expires_ms != 0 &&
        ret_state->expires_ms <= core_store_time_ms(env->core) + STORE_CLOCK_LEASE_MS / 4)
        status = core_expiry_seen(env->core, ret_state->expires_ms, !must_not_wait);

    /* Add the work of this lookup to *bytes: the size of the entry, or that of the blocks that were
     * not cached and had to be unpacked. The blocks count only on request, or if they are large. */
    const size_t value_bytes = status == VARVE_OK ? lookup.value.size : 0;
    const bool counts_blocks =
        (flags & LOOKUP_COUNTS_BLOCKS) != 0 || lookup.read_bytes > LARGE_BLOCK_BYTES;
    *bytes += counts_blocks ? max_u64(lookup.read_bytes, value_bytes) : value_bytes;

    struct block_fetcher *fetcher = block_cache_fetcher(env->blocks);
    fetcher->release(fetcher, &lookup.ref);
    return status == VARVE_NOT_FOUND ? VARVE_OK : status; /* an absent key has revision 0 */
}

/* Finds the key's newest entry in the memtables. Returns VARVE_NOT_FOUND if they have none. */
static enum varve_status find_newest(const struct read_state *read_state, struct varve_slice key,
                                     uint64_t *ret_tag, struct varve_slice *ret_value)
{
    uint8_t target[ENTRY_KEY_BYTES_MAX];
    struct lookup lookup = {.read_state = (struct read_state *)(uintptr_t)read_state,
                            .hash = hash_slice(key),
                            .target = lookup_target(target, key, ENTRY_SEQUENCE_MAX)};

    RETURN_UNLESS_OK(lookup_memtables(&lookup));
    *ret_tag = lookup.tag;
    *ret_value = lookup.value;
    return VARVE_OK;
}

enum varve_status lookup_memtables_state(const struct read_state *read_state,
                                         struct varve_slice key, uint64_t sequence,
                                         struct key_state *ret_state)
{
    uint64_t tag = 0;
    struct varve_slice value;
    RETURN_UNLESS_OK(find_newest(read_state, key, &tag, &value));
    if (entry_tag_sequence(tag) <= sequence)
        return VARVE_NOT_FOUND;
    return entry_to_key_state(tag, value, ret_state);
}

uint64_t lookup_memtables_sequence(const struct read_state *read_state, struct varve_slice key)
{
    uint64_t tag = 0;
    struct varve_slice value;
    return find_newest(read_state, key, &tag, &value) == VARVE_OK ? entry_tag_sequence(tag) : 0;
}
