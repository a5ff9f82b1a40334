/*
 * Non-blocking reads: they return what is in memtables, the block cache or the page cache.
 * Otherwise they report that they would block, and read nothing.
 */
#include <stdio.h>
#include <string.h>

#include <varve/varve.h>

#include "base/hash.h"
#include "crash_env.h"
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

static enum varve_status cached(const char *key)
{
    struct varve_value value = {0};
    enum varve_status status =
        varve_get_with(db, varve_slice_str(key), NULL, VARVE_GET_CACHED, &value);
    if (status == VARVE_OK)
        ck_assert(varve_slice_compare(value.data, varve_slice_str("v")) == 0);
    varve_value_release(&value);
    return status;
}

/* Puts "k" and a neighbour into one table. */
static void put_and_flush(void)
{
    rig_put(db, "k", "v", VARVE_SYNC_OFF);
    rig_put(db, "m", "v", VARVE_SYNC_OFF);
    rig_flush(db);
}

/* Simulates a page cache that contains nothing if `cold` is true, and everything otherwise. */
static void page_cache_set(bool cold)
{
    static const struct fault_rule rule = {.operations = FAULT_READ_CACHED,
                                           .nth_call = 1,
                                           .is_permanent = true,
                                           .status = VARVE_WOULD_BLOCK};
    fault_env_set_rule(fault, cold ? &rule : NULL);
}

/* A non-blocking get refuses a large block, even a block of zeros, which is small on disk but slow
 * to decompress. The get of a missing key opens the table without reading a data block. */
TEST_LOOP(large_blocks_would_block, 0, 3)
{
    static uint8_t value[4 * SSTABLE_INLINE_BLOCK_BYTES];
    const size_t sizes[] = {1, sizeof value, sizeof value};
    struct varve_value found = {0};
    memset(value, 0, sizeof value);
    for (size_t i = 0; _i == 2 && i < sizeof value; i++)
        value[i] = (uint8_t)(hash_mix(i) >> 32);
    value[0] = 'v';
    ck_assert_int_eq(varve_put(db, varve_slice_str("large"), varve_slice_of(value, sizes[_i]),
                               VARVE_SYNC_OFF, NULL),
                     VARVE_OK);
    put_and_flush();
    ck_assert_int_eq(varve_get(db, varve_slice_str("lost"), NULL, &found), VARVE_NOT_FOUND);
    ck_assert_int_eq(cached("large"), _i == 0 ? VARVE_OK : VARVE_WOULD_BLOCK);
    ck_assert_int_eq(varve_get(db, varve_slice_str("large"), NULL, &found), VARVE_OK);
    ck_assert_uint_eq(found.data.size, sizes[_i]);
    varve_value_release(&found);
}

TEST(memtable_reads_never_block)
{
    page_cache_set(true);
    rig_put(db, "k", "v", VARVE_SYNC_OFF);
    ck_assert_int_eq(cached("k"), VARVE_OK);
    ck_assert_int_eq(cached("absent"), VARVE_NOT_FOUND);
    ck_assert_int_eq(varve_delete(db, varve_slice_str("k"), VARVE_SYNC_OFF, NULL), VARVE_OK);
    ck_assert_int_eq(cached("k"), VARVE_NOT_FOUND);
}

TEST(cold_blocks_would_block)
{
    put_and_flush();
    page_cache_set(true);
    ck_assert_int_eq(cached("k"), VARVE_WOULD_BLOCK); /* the table is not even open */
    rig_expect_absent(db, "l");                       /* opens it; the filter excludes the key */
    uint64_t reads = fault_env_calls(fault, FAULT_READ);
    ck_assert_int_eq(cached("k"), VARVE_WOULD_BLOCK);
    ck_assert_uint_eq(fault_env_calls(fault, FAULT_READ), reads);
    rig_expect_value(db, "k", "v"); /* a blocking get, which caches the block */
    ck_assert_int_eq(cached("k"), VARVE_OK);
}

TEST(blocks_in_the_page_cache_are_read)
{
    put_and_flush();
    rig_expect_absent(db, "l");
    page_cache_set(false);
    ck_assert_int_eq(cached("k"), VARVE_OK);
}

TEST(gets_that_would_block_are_not_counted)
{
    put_and_flush();
    page_cache_set(true);
    ck_assert_int_eq(cached("k"), VARVE_WOULD_BLOCK);
    struct varve_stats stats = rig_stats(db);
    ck_assert_uint_eq(stats.gets, 0);
}

static struct varve_write_request *delivered;

static void deliver(struct varve_write_receiver *receiver, struct varve_write_request *list)
{
    delivered = list;
}

/* varve_write_async_list must not block on the disk, whereas varve_write_async may. */
TEST(conditions_that_would_block_write_nothing)
{
    static const uint64_t first = 1;
    struct varve_check check = {varve_slice_str("k"), VARVE_CHECK_IS, &first, 1};
    struct varve_write_receiver receiver = {.deliver = deliver};
    struct varve_write_request request = {.receiver = &receiver};

    put_and_flush();
    page_cache_set(true);
    ck_assert_int_eq(varve_batch_new(&request.batch), VARVE_OK);
    ck_assert_int_eq(varve_batch_check(request.batch, &check), VARVE_OK);
    ck_assert_int_eq(varve_batch_delete(request.batch, check.key), VARVE_OK);
    varve_write_async_list(db, &request);
    ck_assert_ptr_eq(delivered, &request);
    ck_assert_int_eq(request.status, VARVE_WOULD_BLOCK);

    delivered = NULL;
    ck_assert_int_eq(varve_write_async(db, &request), VARVE_OK);
    ck_assert_ptr_eq(delivered, &request);
    ck_assert_int_eq(request.status, VARVE_OK);
    rig_expect_absent(db, "k");
    varve_batch_free(request.batch);
}

int main(void)
{
    return suite_run(store_open, store_close);
}
