/* Tests how much scans ask the kernel to prefetch: little if they are short, and large ranges if
 * they are long. Also tests which of their blocks enter the cache. */
#include "crash_env.h"
#include "fault_env.h"
#include "must.h"
#include "sizes.h"
#include "store_rig.h"
#include "suite.h"

struct fixture {
    struct crash_env *crash;
    struct fault_env *fault;
    struct varve_db *db;
};

struct prefetched {
    uint64_t requests, bytes;
};

/* Opens an empty store with uncompressed blocks of 4 KiB, and a memtable that no test fills. */
static void store_open(struct fixture *f, uint64_t table_bytes)
{
    struct varve_options options;
    rig_options(&options);
    options.block_bytes = KIB(4);
    options.memtable_bytes = MIB(16);
    options.table_bytes = table_bytes;
    options.memory_budget_bytes = MIB(128);
    options.compression = options.compression_bottom = VARVE_COMPRESSION_NONE;
    f->crash = crash_env_new(1);
    f->fault = fault_env_new(crash_env_env(f->crash));
    f->db = rig_open(fault_env_env(f->fault), &options);
}

static void store_close(struct fixture *f)
{
    must_ok(varve_close(f->db));
    fault_env_free(f->fault);
    crash_env_free(f->crash);
}

/* Writes and flushes `count` keys, whose numbers are 0, `step`, 2 * `step` and so on. */
static void flush_keys(struct fixture *f, unsigned count, unsigned step, size_t value_bytes)
{
    static const uint8_t zeros[40000];
    ck_assert_uint_le(value_bytes, sizeof zeros);
    const struct varve_slice value = varve_slice_of(zeros, value_bytes);
    for (unsigned i = 0; i < count; i++)
        must_ok(varve_put(f->db, rig_key_slice(i * step), value, VARVE_SYNC_OFF, NULL));
    rig_flush(f->db);
}

enum direction { FORWARD, BACKWARD };

/* Reads `count` keys and their values from one end of the store, and returns what that has
 * prefetched. The block cache stays empty, so every scan reads from the files. */
static struct prefetched scan_keys(struct fixture *f, enum direction direction, unsigned count)
{
    const struct varve_iterator_options options = {.fill_cache = false};
    struct prefetched before = {0}, after = {0};
    struct varve_iterator *it = NULL;
    fault_env_prefetches(f->fault, &before.requests, &before.bytes);
    must_ok(varve_iterator_new(f->db, &options, &it));
    must_ok(direction == FORWARD ? varve_iterator_seek_first(it) : varve_iterator_seek_last(it));
    for (unsigned i = 1; i < count; i++)
        must_ok(direction == FORWARD ? varve_iterator_next(it) : varve_iterator_prev(it));
    varve_iterator_free(it);
    fault_env_prefetches(f->fault, &after.requests, &after.bytes);
    return (struct prefetched){after.requests - before.requests, after.bytes - before.bytes};
}

static const struct scan_direction {
    const char *name;
    enum direction direction;
} directions[] = {{"forward", FORWARD}, {"backward", BACKWARD}};

TEST_EACH(scan_of_two_blocks_prefetches_nothing, row, directions)
{
    struct fixture f;
    store_open(&f, /* table_bytes */ MIB(16));
    flush_keys(&f, /* count */ 1000, /* step */ 1, /* value_bytes */ 400);

    const struct prefetched prefetched = scan_keys(&f, row->direction, 11); /* a block has ten */

    ck_assert_uint_eq(prefetched.bytes, 0);
    store_close(&f);
}

static const struct scan_kind {
    const char *name;
    enum direction direction;
    size_t value_bytes;
} scan_kinds[] = {
    {"forward, values in data blocks", FORWARD, 400},
    {"forward, values in value blocks", FORWARD, 20000},
    {"backward, values in data blocks", BACKWARD, 400},
    {"backward, values in value blocks", BACKWARD, 20000},
};

/* Nobody knows where a scan will stop; see format/sstable_iterator.c. */
TEST_EACH(scan_prefetches_in_proportion_to_its_length, kind, scan_kinds)
{
    const size_t value_bytes = kind->value_bytes;
    const unsigned keys = (unsigned)(MIB(2) / value_bytes);
    struct fixture f;
    store_open(&f, /* table_bytes */ MIB(16));
    flush_keys(&f, keys, /* step */ 1, value_bytes);

    for (unsigned count = 1; count < keys; count += 1 + count / 10) {
        const struct prefetched prefetched = scan_keys(&f, kind->direction, count);

        /* The requests cover the scan itself, and at most its length beyond it. An entry has less
         * than 30 bytes besides its value. The scan's last block may reach past its last entry, but
         * the first three are not prefetched, which makes up for that. */
        const uint64_t scanned_bytes = count * (value_bytes + 30);
        ck_assert_uint_le(prefetched.bytes, 2 * scanned_bytes);
    }
    store_close(&f);
}

/* Without prefetching, each block would take a round trip: 125 data blocks, or 25 value blocks. */
TEST_EACH(scan_of_half_a_megabyte_waits_for_the_disk_at_most_12_times, kind, scan_kinds)
{
    const unsigned keys = (unsigned)(KIB(500) / kind->value_bytes);
    struct fixture f;
    store_open(&f, /* table_bytes */ MIB(16));
    flush_keys(&f, 4 * keys, /* step */ 1, kind->value_bytes);
    rig_compact_fully(f.db);
    (void)scan_keys(&f, FORWARD, 4 * keys); /* opens the tables */
    fault_env_empty_page_cache(f.fault);

    (void)scan_keys(&f, kind->direction, keys);

    /* The first three or four blocks come singly. Then each round trip nearly doubles what has been
     * read. */
    ck_assert_uint_le(fault_env_disk_traffic(f.fault).round_trips, 12);
    store_close(&f);
}

TEST_EACH(long_scan_enters_the_next_table_with_large_requests, row, directions)
{
    const unsigned keys = 8000; /* with values of 1000 bytes, they almost fill 8 MiB */
    struct fixture f;
    store_open(&f, /* table_bytes */ MIB(1));
    flush_keys(&f, keys, /* step */ 1, /* value_bytes */ 1000);
    rig_compact_fully(f.db);
    ck_assert_uint_eq(rig_stats(f.db).tables, 8);

    const struct prefetched prefetched = scan_keys(&f, row->direction, keys);

    /* Ten requests are needed to grow to 256 KiB, and four of that size cover a table. If the scan
     * started over in each table, it would make about 90. */
    ck_assert_uint_le(prefetched.requests, 10 + 8 * 4);
    ck_assert_uint_ge(prefetched.bytes, keys * 1000);
    store_close(&f);
}

TEST_EACH(long_scan_keeps_large_requests_while_it_skips_overwritten_values, row, directions)
{
    const unsigned keys = 200;
    struct fixture f;
    store_open(&f, /* table_bytes */ MIB(16));
    flush_keys(&f, keys, /* step */ 1, /* value_bytes */ 40000);
    /* Overwrite every fifth key, so that the scan leaves gaps of 40 KB in the older table. */
    flush_keys(&f, keys / 5, /* step */ 5, /* value_bytes */ 1);

    const struct prefetched prefetched = scan_keys(&f, row->direction, keys);

    /* The table has 8 MB, which is 31 requests of 256 KiB. The first few requests are smaller. They
     * cover all but the first values. A scan that started over at each gap would prefetch less than
     * half of the table. */
    ck_assert_uint_le(prefetched.requests, 40);
    ck_assert_uint_ge(prefetched.bytes, 7000000);
    store_close(&f);
}

/* Reads the whole store forward, and returns how many blocks that has read from files. */
static uint64_t scan_all(struct fixture *f, bool fill_cache)
{
    const uint64_t reads_before = rig_stats(f->db).block_reads;
    struct varve_iterator *it = NULL;
    must_ok(
        varve_iterator_new(f->db, &(struct varve_iterator_options){.fill_cache = fill_cache}, &it));
    enum varve_status status = varve_iterator_seek_first(it);
    while (status == VARVE_OK)
        status = varve_iterator_next(it);
    ck_assert_int_eq(status, VARVE_END);
    varve_iterator_free(it);
    return rig_stats(f->db).block_reads - reads_before;
}

/* The keys take a third of the cache, which has 1 MiB. */
TEST(long_scan_fills_the_cache_only_on_request)
{
    struct fixture f;
    store_open(&f, /* table_bytes */ MIB(16));
    flush_keys(&f, /* count */ 3000, /* step */ 1, /* value_bytes */ 100);

    const uint64_t blocks = scan_all(&f, /* fill_cache */ false);

    ck_assert_uint_eq(scan_all(&f, /* fill_cache */ true), blocks);
    ck_assert_uint_eq(scan_all(&f, /* fill_cache */ true), 0);
    store_close(&f);
}

static void get_working_set(struct fixture *f)
{
    for (unsigned key = 0; key < 100; key++) {
        struct varve_value value;
        must_ok(varve_get(f->db, rig_key_slice(key), NULL, &value));
        varve_value_release(&value);
    }
}

/* The keys take four times the cache. */
TEST(long_scan_keeps_the_working_set_in_a_full_cache)
{
    struct fixture f;
    store_open(&f, /* table_bytes */ MIB(16));
    flush_keys(&f, /* count */ 4000, /* step */ 1, /* value_bytes */ 1000);
    get_working_set(&f);

    scan_all(&f, /* fill_cache */ true);

    const uint64_t reads_before = rig_stats(f.db).block_reads;
    get_working_set(&f);
    ck_assert_uint_eq(rig_stats(f.db).block_reads, reads_before);
    store_close(&f);
}

/* Seeks to every 40th of 4,000 keys, and returns how many blocks that has read from files. */
static uint64_t seek_all_over(struct fixture *f)
{
    const uint64_t reads_before = rig_stats(f->db).block_reads;
    struct varve_iterator *it = NULL;
    must_ok(varve_iterator_new(f->db, NULL, &it));
    for (unsigned key = 0; key < 4000; key += 40)
        must_ok(varve_iterator_seek(it, rig_key_slice(key)));
    varve_iterator_free(it);
    return rig_stats(f->db).block_reads - reads_before;
}

/* The large run takes four times the cache. The small one has 50 blocks of two keys each. */
TEST(full_cache_admits_the_blocks_that_seeks_read_in_a_small_run)
{
    struct fixture f;
    store_open(&f, /* table_bytes */ MIB(16));
    flush_keys(&f, /* count */ 4000, /* step */ 1, /* value_bytes */ 1000);
    flush_keys(&f, /* count */ 100, /* step */ 40, /* value_bytes */ 2100);
    for (unsigned key = 1; key < 4000; key += 2) { /* these are only in the large run */
        struct varve_value value;
        must_ok(varve_get(f.db, rig_key_slice(key), NULL, &value));
        varve_value_release(&value);
    }

    const uint64_t first_reads = seek_all_over(&f);

    /* Otherwise, only one in eight of all these blocks would be cached now. */
    ck_assert_uint_le(seek_all_over(&f), first_reads - 50);
    store_close(&f);
}
