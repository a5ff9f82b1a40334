/* varve through its public headers. */
#include "engine.h"

#include <stdlib.h>
#include <time.h>

#include <varve/varve.h>

#define BUSY_WAIT_NS 200000
#define BUSY_WAITS_MAX 300000 /* a minute of waiting in total */

static enum varve_status fail(enum varve_status status, const char *what,
                              struct varve_error *ret_error)
{
    return error_set(ret_error, status, "varve: %s: %s", what, varve_status_text(status));
}

static enum varve_compression compression_of(const struct engine_settings *settings)
{
    static const enum varve_compression kinds[] = {
        [ENGINE_COMPRESSION_NONE] = VARVE_COMPRESSION_NONE,
        [ENGINE_COMPRESSION_LZ4] = VARVE_COMPRESSION_LZ4,
        [ENGINE_COMPRESSION_ZSTD] = VARVE_COMPRESSION_ZSTD,
    };
    return kinds[settings->compression];
}

/* Sets the options that are equal for all stores. */
static void set_common_options(struct varve_options *options,
                               const struct engine_settings *settings)
{
    options->memtable_bytes = settings->memtable_bytes;
    options->max_memtables = ENGINE_WRITE_BUFFERS;
    options->block_bytes = ENGINE_BLOCK_BYTES;
    options->bloom_bits_per_key = ENGINE_BLOOM_BITS_PER_KEY;
    options->compaction_workers = ENGINE_BACKGROUND_THREADS - 1; /* the other thread flushes */
    options->compression = options->compression_bottom = compression_of(settings);
}

/* Sets the size of a memtable, and scales the default limits that go with it by the same factor. */
static void scale_default_options(struct varve_options *options, size_t memtable_bytes)
{
    const size_t default_bytes = options->memtable_bytes;
    options->memtable_bytes = memtable_bytes;
    options->memtable_entries = options->memtable_entries * memtable_bytes / default_bytes;
    options->table_bytes = options->table_bytes * memtable_bytes / default_bytes;
}

static enum varve_status varve_engine_open(const struct engine_settings *settings, void **ret_store,
                                           struct varve_error *ret_error)
{
    struct varve_options options;
    varve_options_init(&options);
    options.create_if_missing = settings->create;
    options.block_cache_bytes = settings->cache_bytes;
    options.memory_budget_bytes = settings->memory_budget_bytes;
    if (settings->is_scaled_production)
        scale_default_options(&options, settings->memtable_bytes);
    else
        set_common_options(&options, settings);
    if (settings->compaction == ENGINE_COMPACTION_LEVELED)
        options.compaction = VARVE_COMPACTION_LEVELED;
    else if (settings->compaction == ENGINE_COMPACTION_TIERED)
        options.compaction = VARVE_COMPACTION_TIERED;
    struct varve_db *db = NULL;
    enum varve_status status = varve_open(settings->path, &options, &db, ret_error);
    if (status == VARVE_OK)
        *ret_store = db;
    return status;
}

static enum varve_status varve_engine_close(void *store, struct varve_error *ret_error)
{
    enum varve_status status = varve_close(store);
    return status == VARVE_OK ? VARVE_OK : fail(status, "close", ret_error);
}

/* After VARVE_BUSY, sleeps briefly and returns true so that the caller retries the write, at most
 * BUSY_WAITS_MAX times. The other stores block stalled writers themselves. In both cases the wait
 * counts as part of the write. */
static bool wait_while_busy(enum varve_status status, unsigned *waits)
{
    if (status != VARVE_BUSY || *waits == BUSY_WAITS_MAX)
        return false;
    ++*waits;
    nanosleep(&(struct timespec){.tv_nsec = BUSY_WAIT_NS}, NULL);
    return true;
}

static enum varve_status varve_engine_put(void *store, struct varve_slice key,
                                          struct varve_slice value, bool sync,
                                          struct varve_error *ret_error)
{
    enum varve_sync how = sync ? VARVE_SYNC_ON : VARVE_SYNC_OFF;
    enum varve_status status = VARVE_OK;
    unsigned waits = 0;
    do {
        status = varve_put(store, key, value, how, NULL);
    } while (wait_while_busy(status, &waits));
    return status == VARVE_OK ? VARVE_OK : fail(status, "put", ret_error);
}

static enum varve_status varve_engine_remove(void *store, struct varve_slice key, bool sync,
                                             struct varve_error *ret_error)
{
    enum varve_sync how = sync ? VARVE_SYNC_ON : VARVE_SYNC_OFF;
    enum varve_status status = VARVE_OK;
    unsigned waits = 0;
    do {
        status = varve_delete(store, key, how, NULL);
    } while (wait_while_busy(status, &waits));
    return status == VARVE_OK ? VARVE_OK : fail(status, "delete", ret_error);
}

static enum varve_status varve_engine_get(void *store, struct varve_slice key,
                                          struct engine_value *ret_value,
                                          struct varve_error *ret_error)
{
    enum varve_status status = varve_get(store, key, NULL, &ret_value->owner.varve);
    if (status == VARVE_NOT_FOUND)
        return status;
    if (status != VARVE_OK)
        return fail(status, "get", ret_error);
    ret_value->data = ret_value->owner.varve.data;
    return VARVE_OK;
}

static void varve_engine_value_release(struct engine_value *value)
{
    varve_value_release(&value->owner.varve);
}

/* Prefetches the keys, and gets them. */
static enum varve_status varve_engine_get_batch(void *store,
                                                const struct varve_slice keys[ENGINE_BATCH_KEYS],
                                                struct engine_value ret_values[ENGINE_BATCH_KEYS],
                                                struct varve_error *ret_error)
{
    for (size_t i = 0, prefetched = 0; i < ENGINE_BATCH_KEYS; i++) {
        if (i == prefetched)
            prefetched += varve_prefetch(store, keys + i, ENGINE_BATCH_KEYS - i, /* flags */ 0);
        const enum varve_status status =
            varve_engine_get(store, keys[i], &ret_values[i], ret_error);
        if (status != VARVE_OK) {
            for (size_t earlier = 0; earlier < i; earlier++)
                varve_engine_value_release(&ret_values[earlier]);
            return status;
        }
    }
    return VARVE_OK;
}

static enum varve_status varve_engine_iterator_new(void *store, void **ret_iterator,
                                                   struct varve_error *ret_error)
{
    struct varve_iterator_options options = {.fill_cache = true};
    struct varve_iterator *iterator = NULL;
    enum varve_status status = varve_iterator_new(store, &options, &iterator);
    if (status != VARVE_OK)
        return fail(status, "new iterator", ret_error);
    *ret_iterator = iterator;
    return VARVE_OK;
}

static void varve_engine_iterator_free(void *iterator)
{
    varve_iterator_free(iterator);
}

static enum varve_status entry_read(const struct varve_iterator *iterator, enum varve_status status,
                                    struct engine_entry *ret_entry, struct varve_error *ret_error)
{
    if (status == VARVE_END)
        return status;
    if (status != VARVE_OK)
        return fail(status, "iterator", ret_error);
    ret_entry->key = varve_iterator_key(iterator);
    ret_entry->value = varve_iterator_value(iterator);
    return VARVE_OK;
}

static enum varve_status varve_engine_iterator_seek(void *iterator, struct varve_slice key,
                                                    struct engine_entry *ret_entry,
                                                    struct varve_error *ret_error)
{
    enum varve_status status =
        key.size == 0 ? varve_iterator_seek_first(iterator) : varve_iterator_seek(iterator, key);
    return entry_read(iterator, status, ret_entry, ret_error);
}

static enum varve_status varve_engine_iterator_seek_for_prev(void *iterator, struct varve_slice key,
                                                             struct engine_entry *ret_entry,
                                                             struct varve_error *ret_error)
{
    return entry_read(iterator, varve_iterator_seek_for_prev(iterator, key), ret_entry, ret_error);
}

static enum varve_status varve_engine_iterator_next(void *iterator, struct engine_entry *ret_entry,
                                                    struct varve_error *ret_error)
{
    return entry_read(iterator, varve_iterator_next(iterator), ret_entry, ret_error);
}

static enum varve_status varve_engine_iterator_last(void *iterator, struct engine_entry *ret_entry,
                                                    struct varve_error *ret_error)
{
    return entry_read(iterator, varve_iterator_seek_last(iterator), ret_entry, ret_error);
}

static enum varve_status varve_engine_iterator_prev(void *iterator, struct engine_entry *ret_entry,
                                                    struct varve_error *ret_error)
{
    return entry_read(iterator, varve_iterator_prev(iterator), ret_entry, ret_error);
}

static enum varve_status varve_engine_compact(void *store, struct varve_error *ret_error)
{
    enum varve_status status = varve_compact(store, true);
    return status == VARVE_OK ? VARVE_OK : fail(status, "compact", ret_error);
}

static void varve_engine_written(void *store, struct engine_written *ret_written)
{
    struct varve_stats stats = {0};
    varve_stats_read(store, &stats);
    ret_written->table_bytes = stats.flush_bytes + stats.compaction_bytes_written;
    ret_written->all_bytes = ret_written->table_bytes + stats.wal_bytes;
}

static enum varve_status varve_engine_stats(void *store, struct buf *text)
{
    struct varve_stats stats = {0};
    varve_stats_read(store, &stats);
    enum varve_status status =
        buf_append_format(text, "level      runs    tables           bytes         entries\n");
    for (size_t i = 0; i < VARVE_LEVELS_MAX && status == VARVE_OK; i++) {
        const struct varve_level_stats *level = &stats.levels[i];
        if (level->runs != 0)
            status = buf_append_format(text, "%5zu %9lu %9lu %15lu %15lu\n", i, level->runs,
                                       level->tables, level->bytes, level->entries);
    }
    if (status != VARVE_OK)
        return status;
    return buf_append_format(
        text,
        "flushes: %lu, %lu bytes; compactions: %lu, %lu bytes read, %lu written, %lu moves\n"
        "log: %lu bytes, %lu groups, %lu syncs; stalls: %lu, %lu us; "
        "slowdowns: %lu, %lu us\n"
        "filters: %lu checks, %lu filtered out, %lu false positives; cache: %lu lookups, %lu hits, "
        "%lu bytes\n"
        "memory: %lu bytes of %lu; index and filter of %lu open tables: %lu; "
        "early flushes: %lu, stalls: %lu\n",
        stats.flushes, stats.flush_bytes, stats.compactions, stats.compaction_bytes_read,
        stats.compaction_bytes_written, stats.trivial_moves, stats.wal_bytes, stats.wal_groups,
        stats.wal_syncs, stats.stalls, stats.stall_us, stats.slowdowns, stats.slowdown_us,
        stats.bloom_checks, stats.bloom_useful, stats.bloom_false_positives, stats.cache_lookups,
        stats.cache_hits, stats.cache_bytes, stats.memory_used_bytes, stats.memory_budget_bytes,
        stats.tables_open, stats.memory_table_bytes, stats.early_flushes, stats.memory_stalls);
}

/* Commits a batch without a sync, and waits during a write stall. */
static enum varve_status write_batch(struct varve_db *db, struct varve_batch *batch)
{
    enum varve_status status = VARVE_OK;
    unsigned waits = 0;
    do {
        status = varve_write(db, batch, VARVE_SYNC_OFF, NULL);
    } while (wait_while_busy(status, &waits));
    return status;
}

/* Deletes a range, in a batch of its own. */
static enum varve_status varve_engine_remove_range(void *store, struct varve_slice start,
                                                   struct varve_slice end,
                                                   struct varve_error *ret_error)
{
    struct varve_batch *batch = NULL;
    enum varve_status status = varve_batch_new(&batch);
    if (status == VARVE_OK)
        status = varve_batch_delete_range(batch, start, end);
    if (status == VARVE_OK)
        status = write_batch(store, batch);
    varve_batch_free(batch);
    return status == VARVE_OK ? VARVE_OK : fail(status, "delete range", ret_error);
}

/* Writes a key with an expiry, in a batch of its own. */
static enum varve_status varve_engine_put_expiring(void *store, struct varve_slice key,
                                                   struct varve_slice value, uint64_t ttl_ms,
                                                   struct varve_error *ret_error)
{
    const struct varve_attributes attributes = {
        .expires_at_ms = varve_expiry_after_ms(store, ttl_ms),
    };
    struct varve_batch *batch = NULL;
    enum varve_status status = varve_batch_new(&batch);
    if (status == VARVE_OK)
        status = varve_batch_put_with(batch, key, value, &attributes);
    if (status == VARVE_OK)
        status = write_batch(store, batch);
    varve_batch_free(batch);
    return status == VARVE_OK ? VARVE_OK : fail(status, "put with expiry", ret_error);
}

/* Looks for a memtable that awaits its flush, a running compaction, or a full level 0. The
 * statistics do not show other compactions that are due but have not started. */
static enum varve_status varve_engine_has_background_work(void *store, bool *ret_has_work,
                                                          struct varve_error *ret_error)
{
    struct varve_options defaults;
    varve_options_init(&defaults);
    struct varve_stats stats = {0};
    varve_stats_read(store, &stats);
    if (stats.writes_failure != VARVE_OK)
        return fail(stats.writes_failure, stats.state_reason, ret_error);
    *ret_has_work = stats.memtables > 1 || stats.compactions_running > 0 ||
                    stats.levels[0].runs >= defaults.level0_trigger;
    return VARVE_OK;
}

/* Reads the bytes of tables from the statistics, which are exact. */
static enum varve_status varve_engine_count_table_writes(void *store, uint64_t *ret_bytes,
                                                         struct varve_error *ret_error)
{
    struct engine_written written = {0};
    varve_engine_written(store, &written);
    *ret_bytes = written.table_bytes;
    return VARVE_OK;
}

const struct engine engine_varve = {
    .name = "varve",
    .has_lz4_and_zstd = true,
    .open = varve_engine_open,
    .close = varve_engine_close,
    .destroy = varve_destroy,
    .put = varve_engine_put,
    .remove = varve_engine_remove,
    .get = varve_engine_get,
    .get_batch = varve_engine_get_batch,
    .value_release = varve_engine_value_release,
    .iterator_new = varve_engine_iterator_new,
    .iterator_free = varve_engine_iterator_free,
    .iterator_seek = varve_engine_iterator_seek,
    .iterator_seek_for_prev = varve_engine_iterator_seek_for_prev,
    .iterator_next = varve_engine_iterator_next,
    .iterator_last = varve_engine_iterator_last,
    .iterator_prev = varve_engine_iterator_prev,
    .compact = varve_engine_compact,
    .written = varve_engine_written,
    .stats = varve_engine_stats,
    .remove_range = varve_engine_remove_range,
    .put_expiring = varve_engine_put_expiring,
    .has_background_work = varve_engine_has_background_work,
    .count_table_writes = varve_engine_count_table_writes,
};
