/* Data that is being read stays in memory when a flush or a compaction writes it to new tables. */
#include <stdio.h>

#include "fixture.h"
#include "must.h"
#include "sizes.h"
#include "suite.h"

#define KEYS 4000u
#define VALUE_BYTES 100u

static const struct rig_keys all_keys = {'k', KEYS, /* step */ 1, VALUE_BYTES};

static void open_with_keys(struct fixture *f, size_t cache_bytes)
{
    fixture_prepare(f);
    f->options.block_cache_bytes = cache_bytes;
    fixture_open(f);
    rig_put_and_flush(f->db, all_keys);
    rig_compact_fully(f->db);
}

/* Returns the number of blocks that the gets read from files. */
static uint64_t get_all_keys(struct varve_db *db)
{
    const uint64_t reads = rig_stats(db).block_reads;
    for (unsigned i = 0; i < KEYS; i++) {
        char key[16];
        struct varve_value value;
        snprintf(key, sizeof key, "k%07u", i);
        must_ok(varve_get(db, varve_slice_str(key), nullptr, &value));
        varve_value_release(&value);
    }
    return rig_stats(db).block_reads - reads;
}

/* Overwrites keys all over the store, and merges them into the last level. */
static void rewrite_store(struct varve_db *db)
{
    rig_put_and_flush(db, (struct rig_keys){'k', KEYS / 100, /* step */ 101, VALUE_BYTES});
    rig_compact_fully(db);
}

TEST(data_in_use_stays_cached)
{
    struct fixture f;
    open_with_keys(&f, MIB(16));
    ck_assert_uint_gt(get_all_keys(f.db), 0);

    rewrite_store(f.db);

    ck_assert_uint_eq(get_all_keys(f.db), 0);
    fixture_close_and_deinit(&f);
}

TEST(unread_data_is_not_cached)
{
    struct fixture f;
    open_with_keys(&f, MIB(16));
    const uint64_t empty_bytes = rig_stats(f.db).cache_bytes;

    rewrite_store(f.db);

    ck_assert_uint_lt(rig_stats(f.db).cache_bytes, empty_bytes + KEYS * VALUE_BYTES / 10);
    fixture_close_and_deinit(&f);
}

TEST(data_leaves_cache_once_readers_stop)
{
    struct fixture f;
    open_with_keys(&f, MIB(16));
    get_all_keys(f.db);
    rewrite_store(f.db);
    const uint64_t warm_bytes = rig_stats(f.db).cache_bytes;

    rewrite_store(f.db);

    ck_assert_uint_lt(rig_stats(f.db).cache_bytes, warm_bytes - KEYS * VALUE_BYTES * 9 / 10);
    fixture_close_and_deinit(&f);
}

/* Loading more would evict other tables' blocks. Each block that is loaded counts as a lookup. */
TEST(outputs_are_loaded_only_while_cache_has_room)
{
    struct fixture f;
    const size_t cache_bytes = KEYS * VALUE_BYTES; /* the keys don't fit too */
    open_with_keys(&f, cache_bytes);
    get_all_keys(f.db);
    rig_put_and_flush(f.db, (struct rig_keys){'k', KEYS / 100, /* step */ 101, VALUE_BYTES});
    const uint64_t lookups = rig_stats(f.db).cache_lookups;

    rig_compact_fully(f.db);

    const uint64_t loaded_bytes = (rig_stats(f.db).cache_lookups - lookups) * f.options.block_bytes;
    ck_assert_uint_gt(loaded_bytes, cache_bytes / 2);
    ck_assert_uint_lt(loaded_bytes, cache_bytes);
    fixture_close_and_deinit(&f);
}

TEST(flushed_data_stays_in_memory_only_while_store_is_read)
{
    struct fixture f;
    open_with_keys(&f, MIB(16));
    const struct rig_keys first_keys = {'k', KEYS / 20, /* step */ 1, VALUE_BYTES};
    get_all_keys(f.db);

    rig_put_and_flush(f.db, first_keys);
    const uint64_t block_reads = rig_stats(f.db).block_reads;
    rig_put_and_flush(f.db, first_keys); /* nobody has read since the last flush */
    ck_assert_uint_eq(rig_stats(f.db).block_reads, block_reads);
    ck_assert_uint_gt(get_all_keys(f.db), 0);

    rig_put_and_flush(f.db, first_keys);
    ck_assert_uint_eq(get_all_keys(f.db), 0);
    fixture_close_and_deinit(&f);
}
