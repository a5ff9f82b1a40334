/*
 * RocksDB through its C API. Its statistics stay off because they slow down every call. The bytes
 * written by flushes and compactions come from the periodic summary, which RocksDB always keeps.
 */
#include "engine.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <rocksdb/c.h>

#include "process.h"

#define NS_PER_MS 1000000u
#define MEMTABLES_PER_BASE_LEVEL 4 /* as with the defaults: 64 MiB and 256 MiB */
#define INFO_LOG_ERRORS_ONLY 3     /* InfoLogLevel::ERROR_LEVEL, which the C API does not name */
#define MEMTABLE_FILTER_SHARE 0.02 /* of the memtable's size, as in OptimizeForPointLookup */

struct rocksdb_store {
    rocksdb_t *db;
    rocksdb_column_family_handle_t *family; /* the default one, which holds all keys */
    rocksdb_options_t *options;
    rocksdb_block_based_table_options_t *tables;
    rocksdb_cache_t *cache;
    rocksdb_compactionfilter_t *expiry_filter; /* NULL if no keys expire */
    struct varve_slice expiring_prefix;
    rocksdb_readoptions_t *read;
    rocksdb_writeoptions_t *write, *write_synced;
    uint64_t written_bytes_at_open; /* process_written_bytes() at open */
};

/* Takes ownership of `text`, RocksDB's error message. */
static enum varve_status fail(char *text, const char *what, struct varve_error *ret_error)
{
    enum varve_status status = error_set(ret_error, VARVE_IO, "rocksdb: %s: %s", what, text);
    rocksdb_free(text);
    return status;
}

static void store_free(struct rocksdb_store *store)
{
    if (store->family != NULL)
        rocksdb_column_family_handle_destroy(store->family);
    if (store->db != NULL)
        rocksdb_close(store->db);
    if (store->options != NULL)
        rocksdb_options_destroy(store->options);
    if (store->tables != NULL)
        rocksdb_block_based_options_destroy(store->tables);
    if (store->cache != NULL)
        rocksdb_cache_destroy(store->cache);
    if (store->expiry_filter != NULL)
        rocksdb_compactionfilter_destroy(store->expiry_filter);
    if (store->read != NULL)
        rocksdb_readoptions_destroy(store->read);
    if (store->write != NULL)
        rocksdb_writeoptions_destroy(store->write);
    if (store->write_synced != NULL)
        rocksdb_writeoptions_destroy(store->write_synced);
    free(store);
}

static int compression_of(const struct engine_settings *settings)
{
    static const int kinds[] = {
        [ENGINE_COMPRESSION_NONE] = rocksdb_no_compression,
        [ENGINE_COMPRESSION_LZ4] = rocksdb_lz4_compression,
        [ENGINE_COMPRESSION_ZSTD] = rocksdb_zstd_compression,
    };
    return kinds[settings->compression];
}

/* Tells a compaction to drop an entry if it has expired. The value of a key that expires begins
 * with its deadline, in the time of process_now_ns. */
static unsigned char expiry_filter_drops(void *self, int level, const char *key, size_t key_size,
                                         const char *value, size_t value_size, char **ret_new_value,
                                         size_t *ret_new_size, unsigned char *ret_is_changed)
{
    const struct rocksdb_store *store = self;
    const struct varve_slice prefix = store->expiring_prefix;
    uint64_t deadline_ns = 0;
    if (key_size < prefix.size || memcmp(key, prefix.data, prefix.size) != 0 ||
        value_size < sizeof deadline_ns)
        return false;
    memcpy(&deadline_ns, value, sizeof deadline_ns);
    return deadline_ns <= process_now_ns();
}

/* Returns the filter's name for RocksDB's log. */
static const char *expiry_filter_name(void *self)
{
    return "expiry";
}

/* Does nothing, because the filter's state is the store. RocksDB requires a destructor. */
static void expiry_filter_keep_state(void *self)
{
}

/* Lets compactions drop the expired keys under `prefix`. RocksDB has no expiry for single keys, so
 * its users install such a filter. */
static void store_set_expiry_filter(struct rocksdb_store *store, const char *prefix)
{
    store->expiring_prefix = varve_slice_str(prefix);
    store->expiry_filter = rocksdb_compactionfilter_create(store, expiry_filter_keep_state,
                                                           expiry_filter_drops, expiry_filter_name);
    rocksdb_options_set_compaction_filter(store->options, store->expiry_filter);
}

/* Sets the options that are usual in production, with the default proportions between memtables,
 * tables and levels. */
static void set_scaled_production_options(rocksdb_options_t *options, size_t memtable_bytes)
{
    rocksdb_options_set_compression(options, rocksdb_lz4_compression);
    rocksdb_options_set_level_compaction_dynamic_level_bytes(options, true);
    rocksdb_options_set_target_file_size_base(options, memtable_bytes);
    rocksdb_options_set_max_bytes_for_level_base(options,
                                                 MEMTABLES_PER_BASE_LEVEL * memtable_bytes);

    /* count_table_writes would count the log's lines about each flush and compaction. */
    rocksdb_options_set_info_log_level(options, INFO_LOG_ERRORS_ONLY);
}

/* Creates the block cache. HyperClockCache needs no locks, but the C API of Debian 12's RocksDB
 * doesn't offer it. */
static rocksdb_cache_t *cache_create(const struct engine_settings *settings)
{
#ifdef BENCH_WITH_HYPER_CLOCK_CACHE
    if (settings->is_tuned_for_gets)
        return rocksdb_cache_create_hyper_clock(settings->cache_bytes, ENGINE_BLOCK_BYTES);
#endif
    return rocksdb_cache_create_lru(settings->cache_bytes);
}

/* Lets a get skip the memtables that don't contain its key, and find the key in a data block by its
 * hash. Writes pay for both. */
static void store_tune_for_gets(struct rocksdb_store *store)
{
    rocksdb_options_set_memtable_prefix_bloom_size_ratio(store->options, MEMTABLE_FILTER_SHARE);
    rocksdb_options_set_memtable_whole_key_filtering(store->options, true);
    rocksdb_block_based_options_set_data_block_index_type(
        store->tables, rocksdb_block_based_table_data_block_index_type_binary_search_and_hash);
}

/* Leveled compaction and checksum verification (in reads and compactions) are not set here, because
 * they are RocksDB's defaults. */
static void store_set_options(struct rocksdb_store *store, const struct engine_settings *settings)
{
    store->tables = rocksdb_block_based_options_create();
    store->cache = cache_create(settings);
    rocksdb_block_based_options_set_block_size(store->tables, ENGINE_BLOCK_BYTES);
    rocksdb_block_based_options_set_block_cache(store->tables, store->cache);
    /* The table options take ownership of the filter. */
    rocksdb_block_based_options_set_filter_policy(
        store->tables, rocksdb_filterpolicy_create_bloom_full(ENGINE_BLOOM_BITS_PER_KEY));
    store->options = rocksdb_options_create();
    if (settings->is_tuned_for_gets)
        store_tune_for_gets(store); /* before the table options are copied */
    rocksdb_options_set_block_based_table_factory(store->options, store->tables);
    rocksdb_options_set_create_if_missing(store->options, settings->create);
    rocksdb_options_set_write_buffer_size(store->options, settings->memtable_bytes);
    rocksdb_options_set_max_write_buffer_number(store->options, ENGINE_WRITE_BUFFERS);
    if (settings->is_scaled_production)
        set_scaled_production_options(store->options, settings->memtable_bytes);
    else
        rocksdb_options_set_compression(store->options, compression_of(settings));
    if (settings->expiring_prefix != NULL)
        store_set_expiry_filter(store, settings->expiring_prefix);
    rocksdb_options_set_max_background_jobs(store->options, ENGINE_BACKGROUND_THREADS);
    if (settings->compaction == ENGINE_COMPACTION_TIERED)
        rocksdb_options_set_compaction_style(store->options, rocksdb_universal_compaction);
    store->read = rocksdb_readoptions_create();
    store->write = rocksdb_writeoptions_create();
    store->write_synced = rocksdb_writeoptions_create();
    rocksdb_writeoptions_set_sync(store->write_synced, 1);
}

static enum varve_status rocksdb_engine_open(const struct engine_settings *settings,
                                             void **ret_store, struct varve_error *ret_error)
{
    struct rocksdb_store *store = calloc(1, sizeof *store);
    if (store == NULL)
        return error_no_memory(ret_error);
    store->written_bytes_at_open = process_written_bytes();
    store_set_options(store, settings);

    /* The batched MultiGet needs the column family's handle, which rocksdb_open does not give. */
    const char *const family_name = "default";
    const rocksdb_options_t *const family_options = store->options;
    char *text = NULL;
    store->db = rocksdb_open_column_families(store->options, settings->path, 1, &family_name,
                                             &family_options, &store->family, &text);
    if (text != NULL) {
        store_free(store);
        return fail(text, "open", ret_error);
    }
    *ret_store = store;
    return VARVE_OK;
}

static enum varve_status rocksdb_engine_close(void *store, struct varve_error *ret_error)
{
    store_free(store);
    return VARVE_OK;
}

static enum varve_status rocksdb_engine_destroy(const char *path, struct varve_error *ret_error)
{
    rocksdb_options_t *options = rocksdb_options_create();
    char *text = NULL;
    rocksdb_destroy_db(options, path, &text);
    rocksdb_options_destroy(options);
    return text == NULL ? VARVE_OK : fail(text, "destroy", ret_error);
}

static enum varve_status rocksdb_engine_put(void *self, struct varve_slice key,
                                            struct varve_slice value, bool sync,
                                            struct varve_error *ret_error)
{
    struct rocksdb_store *store = self;
    char *text = NULL;
    rocksdb_put(store->db, sync ? store->write_synced : store->write, (const char *)key.data,
                key.size, (const char *)value.data, value.size, &text);
    return text == NULL ? VARVE_OK : fail(text, "put", ret_error);
}

static enum varve_status rocksdb_engine_remove(void *self, struct varve_slice key, bool sync,
                                               struct varve_error *ret_error)
{
    struct rocksdb_store *store = self;
    char *text = NULL;
    rocksdb_delete(store->db, sync ? store->write_synced : store->write, (const char *)key.data,
                   key.size, &text);
    return text == NULL ? VARVE_OK : fail(text, "remove", ret_error);
}

/* Wraps a value that RocksDB has pinned, and takes ownership of it. */
static struct engine_value value_of(rocksdb_pinnableslice_t *pinned)
{
    size_t size = 0;
    const char *data = rocksdb_pinnableslice_value(pinned, &size);
    return (struct engine_value){.data = varve_slice_of(data, size), .owner.peer = pinned};
}

static enum varve_status rocksdb_engine_get(void *self, struct varve_slice key,
                                            struct engine_value *ret_value,
                                            struct varve_error *ret_error)
{
    struct rocksdb_store *store = self;
    char *text = NULL;
    rocksdb_pinnableslice_t *pinned =
        rocksdb_get_pinned(store->db, store->read, (const char *)key.data, key.size, &text);
    if (text != NULL)
        return fail(text, "get", ret_error);
    if (pinned == NULL)
        return VARVE_NOT_FOUND;
    *ret_value = value_of(pinned);
    return VARVE_OK;
}

/* Gets the keys with the batched MultiGet, which looks up all keys of a table together. */
static enum varve_status rocksdb_engine_get_batch(void *self,
                                                  const struct varve_slice keys[ENGINE_BATCH_KEYS],
                                                  struct engine_value ret_values[ENGINE_BATCH_KEYS],
                                                  struct varve_error *ret_error)
{
    struct rocksdb_store *store = self;
    const char *key_data[ENGINE_BATCH_KEYS];
    size_t key_sizes[ENGINE_BATCH_KEYS];
    for (size_t i = 0; i < ENGINE_BATCH_KEYS; i++) {
        key_data[i] = (const char *)keys[i].data;
        key_sizes[i] = keys[i].size;
    }
    rocksdb_pinnableslice_t *pinned[ENGINE_BATCH_KEYS] = {0};
    char *texts[ENGINE_BATCH_KEYS] = {0};
    rocksdb_batched_multi_get_cf(store->db, store->read, store->family, ENGINE_BATCH_KEYS, key_data,
                                 key_sizes, pinned, texts, /* sorted_input */ false);

    /* The loop continues after a failure, because each key may have a message to free. */
    enum varve_status status = VARVE_OK;
    for (size_t i = 0; i < ENGINE_BATCH_KEYS; i++) {
        if (texts[i] != NULL)
            status = fail(texts[i], "MultiGet", ret_error);
        else if (pinned[i] != NULL)
            ret_values[i] = value_of(pinned[i]);
        else if (status == VARVE_OK)
            status = VARVE_NOT_FOUND;
    }
    if (status != VARVE_OK) {
        for (size_t i = 0; i < ENGINE_BATCH_KEYS; i++)
            rocksdb_pinnableslice_destroy(pinned[i]); /* accepts NULL */
    }
    return status;
}

static void rocksdb_engine_value_release(struct engine_value *value)
{
    rocksdb_pinnableslice_destroy(value->owner.peer);
}

static enum varve_status rocksdb_engine_iterator_new(void *self, void **ret_iterator,
                                                     struct varve_error *ret_error)
{
    struct rocksdb_store *store = self;
    *ret_iterator = rocksdb_create_iterator(store->db, store->read);
    return VARVE_OK;
}

static void rocksdb_engine_iterator_free(void *iterator)
{
    rocksdb_iter_destroy(iterator);
}

static enum varve_status entry_read(const rocksdb_iterator_t *iterator,
                                    struct engine_entry *ret_entry, struct varve_error *ret_error)
{
    if (!rocksdb_iter_valid(iterator)) {
        char *text = NULL;
        rocksdb_iter_get_error(iterator, &text);
        return text == NULL ? VARVE_END : fail(text, "iterator", ret_error);
    }
    size_t size = 0;
    const char *data = rocksdb_iter_key(iterator, &size);
    ret_entry->key = varve_slice_of(data, size);
    data = rocksdb_iter_value(iterator, &size);
    ret_entry->value = varve_slice_of(data, size);
    return VARVE_OK;
}

static enum varve_status rocksdb_engine_iterator_seek(void *iterator, struct varve_slice key,
                                                      struct engine_entry *ret_entry,
                                                      struct varve_error *ret_error)
{
    if (key.size == 0)
        rocksdb_iter_seek_to_first(iterator);
    else
        rocksdb_iter_seek(iterator, (const char *)key.data, key.size);
    return entry_read(iterator, ret_entry, ret_error);
}

static enum varve_status rocksdb_engine_iterator_seek_for_prev(void *iterator,
                                                               struct varve_slice key,
                                                               struct engine_entry *ret_entry,
                                                               struct varve_error *ret_error)
{
    rocksdb_iter_seek_for_prev(iterator, (const char *)key.data, key.size);
    return entry_read(iterator, ret_entry, ret_error);
}

static enum varve_status rocksdb_engine_iterator_next(void *iterator,
                                                      struct engine_entry *ret_entry,
                                                      struct varve_error *ret_error)
{
    rocksdb_iter_next(iterator);
    return entry_read(iterator, ret_entry, ret_error);
}

static enum varve_status rocksdb_engine_iterator_last(void *iterator,
                                                      struct engine_entry *ret_entry,
                                                      struct varve_error *ret_error)
{
    rocksdb_iter_seek_to_last(iterator);
    return entry_read(iterator, ret_entry, ret_error);
}

static enum varve_status rocksdb_engine_iterator_prev(void *iterator,
                                                      struct engine_entry *ret_entry,
                                                      struct varve_error *ret_error)
{
    rocksdb_iter_prev(iterator);
    return entry_read(iterator, ret_entry, ret_error);
}

static enum varve_status rocksdb_engine_compact(void *self, struct varve_error *ret_error)
{
    struct rocksdb_store *store = self;
    rocksdb_compact_range(store->db, NULL, 0, NULL, 0);
    return VARVE_OK;
}

/* `table_bytes` comes from RocksDB's compaction summary, which gives GiB with two decimals. RocksDB
 * writes all files with system calls, so `all_bytes` can come from the kernel's counter. */
static void rocksdb_engine_written(void *self, struct engine_written *ret_written)
{
    static const char mark[] = "Cumulative compaction: ";
    struct rocksdb_store *store = self;
    *ret_written = (struct engine_written){
        .all_bytes = process_written_bytes() - store->written_bytes_at_open,
    };
    char *text = rocksdb_property_value(store->db, "rocksdb.cfstats-no-file-histogram");
    if (text == NULL)
        return;
    const char *at = strstr(text, mark);
    if (at != NULL)
        ret_written->table_bytes =
            (uint64_t)(strtod(at + sizeof mark - 1, NULL) * (double)(1u << 30));
    rocksdb_free(text);
}

static enum varve_status rocksdb_engine_stats(void *self, struct buf *text)
{
    struct rocksdb_store *store = self;
    char *stats = rocksdb_property_value(store->db, "rocksdb.stats");
    if (stats == NULL)
        return VARVE_OK;
    enum varve_status status = buf_append_slice(text, varve_slice_str(stats));
    rocksdb_free(stats);
    return status;
}

/* Commits a batch without a sync, and frees it. `what` names the operation in an error. */
static enum varve_status write_and_free_batch(struct rocksdb_store *store,
                                              rocksdb_writebatch_t *batch, const char *what,
                                              struct varve_error *ret_error)
{
    char *text = NULL;
    rocksdb_write(store->db, store->write, batch, &text);
    rocksdb_writebatch_destroy(batch);
    return text == NULL ? VARVE_OK : fail(text, what, ret_error);
}

/* Deletes a range, in a batch of its own. */
static enum varve_status rocksdb_engine_remove_range(void *self, struct varve_slice start,
                                                     struct varve_slice end,
                                                     struct varve_error *ret_error)
{
    rocksdb_writebatch_t *batch = rocksdb_writebatch_create();
    rocksdb_writebatch_delete_range(batch, (const char *)start.data, start.size,
                                    (const char *)end.data, end.size);
    return write_and_free_batch(self, batch, "delete range", ret_error);
}

/* Writes the value with its deadline in front, where expiry_filter_drops finds it. */
static enum varve_status rocksdb_engine_put_expiring(void *self, struct varve_slice key,
                                                     struct varve_slice value, uint64_t ttl_ms,
                                                     struct varve_error *ret_error)
{
    const uint64_t deadline_ns = process_now_ns() + ttl_ms * NS_PER_MS;
    const char *key_data = (const char *)key.data;
    const char *parts[] = {(const char *)&deadline_ns, (const char *)value.data};
    const size_t part_sizes[] = {sizeof deadline_ns, value.size};
    rocksdb_writebatch_t *batch = rocksdb_writebatch_create();
    rocksdb_writebatch_putv(batch, 1, &key_data, &key.size, ARRAY_COUNT(parts), parts, part_sizes);
    return write_and_free_batch(self, batch, "put with expiry", ret_error);
}

/* Looks for a memtable that awaits its flush, or a compaction that is due or running. */
static enum varve_status rocksdb_engine_has_background_work(void *self, bool *ret_has_work,
                                                            struct varve_error *ret_error)
{
    /* In the order in which work moves on, so that none slips through between two reads. */
    static const char *const properties[] = {
        "rocksdb.num-immutable-mem-table",
        "rocksdb.compaction-pending",
        "rocksdb.num-running-compactions",
    };
    struct rocksdb_store *store = self;
    uint64_t count = 0;
    for (size_t i = 0; i < ARRAY_COUNT(properties) && count == 0; i++) {
        if (rocksdb_property_int(store->db, properties[i], &count) != 0)
            return error_set(ret_error, VARVE_UNSUPPORTED, "rocksdb: cannot read the property %s",
                             properties[i]);
    }
    *ret_has_work = count > 0;
    return VARVE_OK;
}

/* Takes what all other threads have written from the kernel's counters. The caller writes the WAL
 * itself, so this leaves the tables and the few bytes of the manifest. */
static enum varve_status rocksdb_engine_count_table_writes(void *self, uint64_t *ret_bytes,
                                                           struct varve_error *ret_error)
{
    const uint64_t own_bytes = process_thread_written_bytes();
    const uint64_t all_bytes = process_written_bytes();

    /* Opening the store has written files, so 0 means that a counter is missing. */
    if (own_bytes == 0 || all_bytes == 0)
        return error_set(ret_error, VARVE_UNSUPPORTED,
                         "rocksdb: the kernel does not count the bytes that threads write");
    *ret_bytes = all_bytes - own_bytes;
    return VARVE_OK;
}

const struct engine engine_rocksdb = {
    .name = "rocksdb",
    .has_lz4_and_zstd = true,
    .can_tune_for_gets = true,
    .open = rocksdb_engine_open,
    .close = rocksdb_engine_close,
    .destroy = rocksdb_engine_destroy,
    .put = rocksdb_engine_put,
    .remove = rocksdb_engine_remove,
    .get = rocksdb_engine_get,
    .get_batch = rocksdb_engine_get_batch,
    .value_release = rocksdb_engine_value_release,
    .iterator_new = rocksdb_engine_iterator_new,
    .iterator_free = rocksdb_engine_iterator_free,
    .iterator_seek = rocksdb_engine_iterator_seek,
    .iterator_seek_for_prev = rocksdb_engine_iterator_seek_for_prev,
    .iterator_next = rocksdb_engine_iterator_next,
    .iterator_last = rocksdb_engine_iterator_last,
    .iterator_prev = rocksdb_engine_iterator_prev,
    .compact = rocksdb_engine_compact,
    .written = rocksdb_engine_written,
    .stats = rocksdb_engine_stats,
    .remove_range = rocksdb_engine_remove_range,
    .put_expiring = rocksdb_engine_put_expiring,
    .has_background_work = rocksdb_engine_has_background_work,
    .count_table_writes = rocksdb_engine_count_table_writes,
};
