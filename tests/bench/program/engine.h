/*
 * engine.h: the interface between a benchmark and a store, and the settings that are
 * the same for all stores.
 *
 * All functions are thread safe, except open, close and destroy; an iterator belongs to one thread.
 * Functions with `ret_error` describe their failure there and return its status.
 */
#ifndef TESTS_BENCH_PROGRAM_ENGINE_H
#define TESTS_BENCH_PROGRAM_ENGINE_H

#include <stddef.h>
#include <stdint.h>

#include <varve/db.h>
#include <varve/slice.h>

#include "base/buf.h"
#include "base/status.h"

#define ENGINE_WRITE_BUFFERS 2 /* one active, one being flushed */
#define ENGINE_BLOCK_BYTES ((size_t)4 << 10)
#define ENGINE_BLOOM_BITS_PER_KEY 10
#define ENGINE_BACKGROUND_THREADS 2
#define ENGINE_BATCH_KEYS 100 /* the keys of one get_batch */

enum engine_compaction {
    ENGINE_COMPACTION_OWN, /* the engine's default */
    ENGINE_COMPACTION_LEVELED,
    ENGINE_COMPACTION_TIERED, /* RocksDB calls it universal; LevelDB does not have it */
};

enum engine_compression {
    ENGINE_COMPRESSION_NONE,
    ENGINE_COMPRESSION_LZ4,
    ENGINE_COMPRESSION_ZSTD
};

struct engine_settings {
    const char *path;
    bool create; /* create a missing store; if false, a missing store is an error */
    size_t cache_bytes;
    size_t memtable_bytes;      /* size of a write buffer */
    size_t memory_budget_bytes; /* 0: the default; varve only */
    enum engine_compaction compaction;
    enum engine_compression compression; /* on all levels */
    bool is_tuned_for_gets;              /* RocksDB only */

    /* Sets the store up as for production instead of like the other stores, and scales its tables
     * and levels with `memtable_bytes`. `compression` is ignored: varve keeps its defaults, and
     * RocksDB gets lz4 and dynamic level sizes. Only for these two. */
    bool is_scaled_production;
    /* The prefix of exactly those keys that put_expiring writes; NULL: there are none. Borrowed
     * until close. */
    const char *expiring_prefix;
};

/* A value that stays pinned until value_release. */
struct engine_value {
    struct varve_slice data;
    union {
        struct varve_value varve;
        void *peer;
    } owner;
};

/* Valid until the iterator moves or is freed. */
struct engine_entry {
    struct varve_slice key, value;
};

/* Bytes written since open: by flushes and compactions, and in total including the WAL. */
struct engine_written {
    uint64_t table_bytes, all_bytes;
};

struct engine {
    const char *name;
    bool is_leveled_only;
    bool has_lz4_and_zstd;
    bool can_tune_for_gets;

    enum varve_status (*open)(const struct engine_settings *settings, void **ret_store,
                              struct varve_error *ret_error);
    /* Always frees the store, even on failure. */
    enum varve_status (*close)(void *store, struct varve_error *ret_error);
    /* Removes the files of a closed store. */
    enum varve_status (*destroy)(const char *path, struct varve_error *ret_error);

    /* Blocks while the store stalls writes. */
    enum varve_status (*put)(void *store, struct varve_slice key, struct varve_slice value,
                             bool sync, struct varve_error *ret_error);
    /* Blocks during a write stall, as put does. Succeeds whether or not the key exists. */
    enum varve_status (*remove)(void *store, struct varve_slice key, bool sync,
                                struct varve_error *ret_error);
    /* VARVE_NOT_FOUND when the key is absent. */
    enum varve_status (*get)(void *store, struct varve_slice key, struct engine_value *ret_value,
                             struct varve_error *ret_error);
    /* Gets several keys at once. On success the caller releases all values; on failure there are
     * none to release. VARVE_NOT_FOUND when any key is absent. NULL if the store has nothing better
     * than one get after another. */
    enum varve_status (*get_batch)(void *store, const struct varve_slice keys[ENGINE_BATCH_KEYS],
                                   struct engine_value ret_values[ENGINE_BATCH_KEYS],
                                   struct varve_error *ret_error);
    void (*value_release)(struct engine_value *value);

    enum varve_status (*iterator_new)(void *store, void **ret_iterator,
                                      struct varve_error *ret_error);
    void (*iterator_free)(void *iterator);
    /* Moves to the first entry whose key is >= `key`; VARVE_END if there is none. `key` may be
     * empty. */
    enum varve_status (*iterator_seek)(void *iterator, struct varve_slice key,
                                       struct engine_entry *ret_entry,
                                       struct varve_error *ret_error);
    /* Moves to the last entry whose key is <= `key`, or returns VARVE_END if there is none. NULL if
     * the store has nothing better than a seek and a step back. */
    enum varve_status (*iterator_seek_for_prev)(void *iterator, struct varve_slice key,
                                                struct engine_entry *ret_entry,
                                                struct varve_error *ret_error);
    enum varve_status (*iterator_next)(void *iterator, struct engine_entry *ret_entry,
                                       struct varve_error *ret_error);
    /* For reverse scans: move to the last entry, or to the previous entry. */
    enum varve_status (*iterator_last)(void *iterator, struct engine_entry *ret_entry,
                                       struct varve_error *ret_error);
    enum varve_status (*iterator_prev)(void *iterator, struct engine_entry *ret_entry,
                                       struct varve_error *ret_error);

    /* Compacts the whole store and waits until it is done. */
    enum varve_status (*compact)(void *store, struct varve_error *ret_error);
    void (*written)(void *store, struct engine_written *ret_written);
    /* Appends the store's own statistics as text. */
    enum varve_status (*stats)(void *store, struct buf *text);

    /* An engine has either all of the following functions or none. Their writes are not synced. */

    /* Deletes the keys from `start` (inclusive) to `end` (exclusive) with one range tombstone. */
    enum varve_status (*remove_range)(void *store, struct varve_slice start, struct varve_slice end,
                                      struct varve_error *ret_error);
    /* Writes a key that the store may drop after `ttl_ms`. What a read of it returns depends on the
     * engine. */
    enum varve_status (*put_expiring)(void *store, struct varve_slice key, struct varve_slice value,
                                      uint64_t ttl_ms, struct varve_error *ret_error);
    /* Tells whether a flush or a compaction is running or due. */
    enum varve_status (*has_background_work)(void *store, bool *ret_has_work,
                                             struct varve_error *ret_error);
    /* Reads a counter of the bytes that flushes and compactions write. Unlike that of `written`, it
     * is not rounded. The calling thread must be the only one that writes to the store. */
    enum varve_status (*count_table_writes)(void *store, uint64_t *ret_bytes,
                                            struct varve_error *ret_error);
};

extern const struct engine engine_varve;
extern const struct engine engine_leveldb; /* only if built in */
extern const struct engine engine_rocksdb; /* only if built in */
extern const struct engine engine_lmdb;    /* only if built in */

/* VARVE_NOT_FOUND: no such engine. VARVE_UNSUPPORTED: the engine was not built in. */
MUST_CHECK enum varve_status engine_find(const char *name, const struct engine **ret_engine,
                                         struct varve_error *ret_error);

#endif
