/* Tests tables whose index and filter are read in partitions: how many bytes are read, tables
 * without a partition map, damage, and forged maps. test_sstable.c checks the results of scans,
 * seeks and gets on such tables against an array. */
#include "base/hash.h"
#include "small_files.h"
#include "sstable_fixture.h"

#define ENTRIES 1200u

struct table {
    struct fixture f;
    struct buf file;
    struct sstable_footer footer;
};

/* Writes one data block per entry. If `has_map` is false, the table looks like one written before
 * partition maps existed. */
static void table_make(struct table *t, bool has_map)
{
    *t = (struct table){0};
    fixture_init(&t->f);
    entries_make(&t->f, ENTRIES, 1, 1);
    ck_ok(table_write(&t->f, 1, 32));
    support_file_read(t->f.path, &t->file);
    t->footer = small_table_footer(&t->file);
    if (!has_map)
        small_table_hide_map(&t->file);
}

static enum varve_status table_reopen(struct table *t, size_t room_bytes)
{
    struct fixture *f = &t->f;
    sstable_reader_free(f->reader);
    f->reader = NULL;
    support_file_write(f->path, buf_slice(&t->file));
    return sstable_reader_open_within(f->env, f->path, FILE_ID, f->file_bytes, room_bytes,
                                      &f->reader, NULL);
}

static void table_deinit(struct table *t)
{
    buf_deinit(&t->file);
    fixture_deinit(&t->f);
}

static enum varve_status get(struct fixture *f, size_t i)
{
    uint64_t tag = 0;
    struct varve_slice value = {0};
    struct block_ref pin = {0};
    enum varve_status status = sstable_reader_get(f->reader, &f->fetcher.base,
                                                  buf_slice(&f->keys[i]), true, &tag, &value, &pin);
    if (status == VARVE_OK)
        ck_slice_eq(value, buf_slice(&f->values[i]));
    f->fetcher.base.release(&f->fetcher.base, &pin);
    return status;
}

static enum varve_status probe(struct fixture *f, size_t i)
{
    return sstable_reader_probe(f->reader, &f->fetcher.base,
                                hash_slice(entry_user_key(buf_slice(&f->keys[i]))));
}

/* Returns the number of entries for which `read` reports corruption. All other reads must
 * succeed. */
static size_t damaged(struct fixture *f, enum varve_status (*read)(struct fixture *, size_t))
{
    size_t count = 0;
    for (size_t i = 0; i < f->count; i++) {
        const enum varve_status status = read(f, i);
        ck_assert(status == VARVE_OK || status == VARVE_CORRUPT);
        count += status == VARVE_CORRUPT;
    }
    return count;
}

TEST(room_decides)
{
    struct table t;
    table_make(&t, true);
    ck_ok(table_reopen(&t, 0));
    ck_assert_uint_lt(fault_env_read_bytes(t.f.fault), 1024);
    const struct size_estimate resident = sstable_reader_resident_bytes(t.f.reader);
    ck_assert_uint_lt(sstable_reader_memory_bytes(t.f.reader), resident.likely / 20);
    ck_ok(table_reopen(&t, resident.max - 1));
    ck_assert_ptr_null(sstable_reader_index(t.f.reader));
    ck_ok(table_reopen(&t, resident.max));
    ck_assert_ptr_null(sstable_reader_partitions(t.f.reader));
    ck_assert_uint_ge(sstable_reader_memory_bytes(t.f.reader), resident.likely);
    ck_assert_uint_le(sstable_reader_memory_bytes(t.f.reader), resident.max);
    table_deinit(&t);
}

TEST(with_and_without_a_stored_map)
{
    for (int has_map = 0; has_map < 2; has_map++) {
        struct table t;
        table_make(&t, has_map);
        ck_ok(table_reopen(&t, 0));
        ck_assert_int_eq(fault_env_read_bytes(t.f.fault) < t.footer.index.size, has_map);
        ck_assert_uint_eq(damaged(&t.f, get) + damaged(&t.f, probe), 0);
        ck_assert_uint_eq(t.f.fetcher.fetched, 3 * ENTRIES);
        for (uint64_t i = 1; i <= 100; i++)
            ck_status(sstable_reader_probe(t.f.reader, &t.f.fetcher.base, hash_mix(i)),
                      VARVE_NOT_FOUND);
        ck_ok(sstable_reader_verify_map(t.f.reader, NULL));
        table_deinit(&t);
    }
}

TEST(damaged_filter)
{
    for (int has_map = 0; has_map < 2; has_map++) {
        struct table t;
        table_make(&t, has_map);
        memset(t.file.data + t.footer.filter.offset + PARTITION_FILTER_BYTES, 0, 64);
        ck_ok(table_reopen(&t, 0));
        ck_assert_uint_gt(damaged(&t.f, probe), 0);
        ck_ok(sstable_reader_do_without_filter(t.f.reader));
        ck_assert_uint_eq(damaged(&t.f, get) + damaged(&t.f, probe), 0);
        table_deinit(&t);
    }
}

/* Only the data blocks that the damaged index partition points to become unreadable. */
TEST(damaged_index)
{
    struct table t;
    table_make(&t, true);
    t.file.data[t.footer.index.offset + 6000] ^= 1;
    ck_ok(table_reopen(&t, 0));
    const struct partition_map *map = sstable_reader_partitions(t.f.reader);
    const size_t first = partition_map_first_block(map, 1), end = partition_map_first_block(map, 2);
    ck_assert_uint_eq(damaged(&t.f, get), end - first);

    struct entry_iterator *it = NULL;
    uint64_t seen = 0, skipped = 0;
    ck_ok(sstable_iterator_new(t.f.reader, &t.f.fetcher.base, true, &it));
    for (it->ops->seek_first(it); it->valid; it->ops->next(it))
        seen++;
    ck_status(it->status, VARVE_CORRUPT);
    ck_assert_uint_eq(seen, first);
    it->ops->seek(it, buf_slice(&t.f.keys[first]));
    ck_status(it->status, VARVE_CORRUPT);

    sstable_iterator_skip_damage(it, &skipped);
    it->ops->seek(it, buf_slice(&t.f.keys[first]));
    ck_slice_eq(it->key, buf_slice(&t.f.keys[end]));
    it->ops->prev(it);
    ck_slice_eq(it->key, buf_slice(&t.f.keys[first - 1]));
    ck_assert_uint_eq(skipped, 1 + end - first);
    entry_iterator_free(it);
    table_deinit(&t);
}

/* Changes each byte of the partition map and recomputes the checksum. Verification detects the
 * change, and reads stay within bounds and return no wrong value. */
TEST(forged_map)
{
    struct table t;
    table_make(&t, true);
    const struct block_handle map = small_table_map(&t.file);
    for (size_t i = 0; i < 2 * map.size; i++) {
        uint8_t *byte = t.file.data + map.offset + i / 2, bit = i % 2 == 0 ? 1 : 0x80;
        *byte ^= bit;
        small_table_seal_properties(&t.file);
        const enum varve_status opened = table_reopen(&t, 0);
        ck_status(opened == VARVE_OK ? sstable_reader_verify_map(t.f.reader, NULL) : opened,
                  VARVE_CORRUPT);
        for (size_t k = 0; opened == VARVE_OK && k < ENTRIES; k += 100) {
            enum varve_status status = probe(&t.f, k);
            if (status == VARVE_OK)
                status = get(&t.f, k);
            ck_assert(status == VARVE_OK || status == VARVE_NOT_FOUND || status == VARVE_CORRUPT);
        }
        *byte ^= bit;
    }
    table_deinit(&t);
}
