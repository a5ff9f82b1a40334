/*
 * Non-blocking reads: they return what is in memtables, the block cache or the page cache.
 * Otherwise they report that they would block, and read nothing.
 */
#include <stdio.h>
#include <string.h>

#include <varve/varve.h>

#include "base/hash.h"
#include "crash_env.h"
#include "engine/core/server_hooks.h"
#include "fault_env.h"
#include "format/sstable_reader.h"
#include "store_rig.h"
#include "suite.h"

static struct crash_env *crash;
static struct fault_env *fault;
static struct varve_db *db;

static void store_open(void)
{
    crash = crash_env_new(3);
    fault = fault_env_new(crash_env_env(crash));
    db = rig_open(fault_env_env(fault), NULL);
}

static void store_close(void)
{
    ck_assert_int_eq(varve_close(db), VARVE_OK);
    fault_env_free(fault);
    crash_env_free(crash);
}

/* If the get succeeds, the value must be "v". */
static enum varve_status non_blocking_get(const char *key)
{
    struct varve_value value = {0};
    enum varve_status status =
        varve_get_with(db, varve_slice_str(key), NULL, VARVE_GET_CACHED, &value);
    if (status == VARVE_OK)
        ck_assert(varve_slice_compare(value.data, varve_slice_str("v")) == 0);
    varve_value_release(&value);
    return status;
}

static void put_k_and_m_into_a_table(void)
{
    rig_put(db, "k", "v", VARVE_SYNC_OFF);
    rig_put(db, "m", "v", VARVE_SYNC_OFF);
    rig_flush(db);
}

/* Opens the table by a blocking get of a key that its filter excludes, which reads no data block.
 */
static void open_table_without_reading_a_block(void)
{
    rig_expect_absent(db, "l");
}

/* Until this is called, the simulated page cache contains everything. From then on, nothing. */
static void empty_the_page_cache(void)
{
    static const struct fault_rule rule = {.operations = FAULT_READ_CACHED,
                                           .nth_call = 1,
                                           .is_permanent = true,
                                           .status = VARVE_WOULD_BLOCK};
    fault_env_set_rule(fault, &rule);
}

static enum varve_status non_blocking_seek(struct varve_iterator_options options)
{
    struct varve_iterator *iterator = NULL;
    enum varve_status status = varve_iterator_new_cached(db, &options, &iterator);
    if (status == VARVE_OK)
        status = varve_iterator_seek_first(iterator);
    varve_iterator_free(iterator);
    return status;
}

/* Unlike a get, it doesn't even use the page cache, because it may need many blocks. */
TEST(non_blocking_iterator_needs_an_open_table_and_a_cached_block)
{
    put_k_and_m_into_a_table();
    ck_ok(varve_close(db));
    db = rig_open(fault_env_env(fault), NULL);
    rig_run_jobs(db);
    struct varve_stats stats;

    ck_status(non_blocking_seek((struct varve_iterator_options){0}), VARVE_WOULD_BLOCK);
    varve_stats_read(db, &stats);
    ck_assert_uint_eq(stats.tables_open, 0);

    open_table_without_reading_a_block();
    ck_status(non_blocking_seek((struct varve_iterator_options){0}), VARVE_WOULD_BLOCK);

    rig_expect_value(db, "k", "v");
    ck_ok(non_blocking_seek((struct varve_iterator_options){0}));
    ck_status(non_blocking_seek((struct varve_iterator_options){.skip_damaged = true}),
              VARVE_WOULD_BLOCK);
}

#define LARGE_BYTES (4 * SSTABLE_INLINE_BLOCK_BYTES)

static const struct sized_value {
    const char *name;
    size_t bytes;
    bool is_random;
} sized_values[] = {
    {"one byte", .bytes = 1},
    {"large, zeros", .bytes = LARGE_BYTES},
    {"large, random", .bytes = LARGE_BYTES, .is_random = true},
};

/* Even from the page cache, a large block takes too long for an event loop. That includes a block
 * of zeros, which may be small on disk but is slow to decompress. */
TEST_EACH(non_blocking_get_refuses_a_large_block_that_a_blocking_get_reads, row, sized_values)
{
    static uint8_t value[LARGE_BYTES];
    const struct varve_slice key = varve_slice_str("large");
    struct varve_value found = {0};
    memset(value, 0, sizeof value);
    for (size_t i = 0; row->is_random && i < sizeof value; i++)
        value[i] = (uint8_t)(hash_mix(i) >> 32);
    value[0] = 'v';
    ck_ok(varve_put(db, key, varve_slice_of(value, row->bytes), VARVE_SYNC_OFF, NULL));
    put_k_and_m_into_a_table();
    open_table_without_reading_a_block();

    const enum varve_status status = non_blocking_get("large");

    ck_status(status, row->bytes > SSTABLE_INLINE_BLOCK_BYTES ? VARVE_WOULD_BLOCK : VARVE_OK);
    ck_ok(varve_get(db, key, NULL, &found));
    ck_assert_uint_eq(found.data.size, row->bytes);
    varve_value_release(&found);
}

TEST(gets_from_the_memtable_never_block)
{
    empty_the_page_cache();
    rig_put(db, "k", "v", VARVE_SYNC_OFF);

    ck_ok(non_blocking_get("k"));
    ck_status(non_blocking_get("absent"), VARVE_NOT_FOUND);

    ck_ok(varve_delete(db, varve_slice_str("k"), VARVE_SYNC_OFF, NULL));
    ck_status(non_blocking_get("k"), VARVE_NOT_FOUND);
}

TEST(non_blocking_get_refuses_to_read_the_disk_until_a_blocking_get_caches_the_block)
{
    put_k_and_m_into_a_table();
    empty_the_page_cache();

    ck_status(non_blocking_get("k"), VARVE_WOULD_BLOCK); /* the table is not even open */
    open_table_without_reading_a_block();
    const uint64_t reads = fault_env_calls(fault, FAULT_READ);
    ck_status(non_blocking_get("k"), VARVE_WOULD_BLOCK);
    ck_assert_uint_eq(fault_env_calls(fault, FAULT_READ), reads);

    rig_expect_value(db, "k", "v"); /* a blocking get */
    ck_ok(non_blocking_get("k"));
}

/* The simulated page cache contains every block, unless a test empties it. */
TEST(non_blocking_get_reads_a_block_from_the_page_cache)
{
    put_k_and_m_into_a_table();
    open_table_without_reading_a_block();

    ck_ok(non_blocking_get("k"));
}

/* The caller repeats such a get on another thread, so it would be counted twice. */
TEST(gets_that_would_block_are_not_counted)
{
    put_k_and_m_into_a_table();
    empty_the_page_cache();

    ck_status(non_blocking_get("k"), VARVE_WOULD_BLOCK);

    ck_assert_uint_eq(rig_stats(db).gets, 0);
}

static struct varve_write_request *delivered;

static void deliver(struct varve_write_receiver *receiver, struct varve_write_request *list)
{
    delivered = list;
}

/* varve_write_async_list must not block on the disk, whereas varve_write_async may. */
TEST(write_whose_condition_needs_the_disk_is_handed_back_and_can_be_repeated)
{
    const uint64_t revision_of_k = 1; /* k is the store's first write */
    const struct varve_check is_unchanged = {.key = varve_slice_str("k"),
                                             .kind = VARVE_CHECK_IS,
                                             .revisions = &revision_of_k,
                                             .revision_count = 1};
    struct varve_write_receiver receiver = {.deliver = deliver}; /* sets `delivered` */
    struct varve_write_request request = {.receiver = &receiver};
    put_k_and_m_into_a_table();
    empty_the_page_cache();
    ck_ok(varve_batch_new(&request.batch));
    ck_ok(varve_batch_check(request.batch, &is_unchanged));
    ck_ok(varve_batch_delete(request.batch, is_unchanged.key));

    varve_write_async_list(db, &request);
    ck_assert_ptr_eq(delivered, &request);
    ck_status(request.status, VARVE_WOULD_BLOCK);

    /* The condition still holds, so the first attempt has deleted nothing. */
    delivered = NULL;
    ck_ok(varve_write_async(db, &request));
    ck_assert_ptr_eq(delivered, &request);
    ck_ok(request.status);
    rig_expect_absent(db, "k");
    varve_batch_free(request.batch);
}

int main(void)
{
    return suite_run(store_open, store_close);
}
