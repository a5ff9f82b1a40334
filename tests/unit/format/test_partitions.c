/* Tests tables whose index and filter are read in partitions: how many bytes are read, tables
 * without a partition map, damage, and forged maps. test_sstable.c checks the results of scans,
 * seeks and gets on such tables against an array. */
#include "base/hash.h"
#include "format/bloom.h"
#include "small_files.h"
#include "sstable_fixture.h"

#define ENTRIES 1200u

struct table {
    struct fixture f;
    struct buf file; /* its bytes, which a test may change before it opens the table */
    struct sstable_footer footer;
};

enum stored_map { WITHOUT_STORED_MAP, WITH_STORED_MAP };

/* Writes one data block per entry. A table without a stored map looks like one that was written
 * before partition maps existed. */
static void make_table(struct table *t, enum stored_map map)
{
    *t = (struct table){0};
    fixture_init(&t->f);
    add_random_entries(&t->f, (struct random_entries){.count = ENTRIES, .seed = 1});
    ck_ok(
        write_table(&t->f, (struct layout){.block_bytes = ONE_ENTRY_PER_BLOCK, .bloom_bits = 32}));
    support_file_read(t->f.path, &t->file);
    t->footer = small_table_footer(&t->file);
    if (map == WITHOUT_STORED_MAP)
        small_table_hide_map(&t->file);
}

/* Writes `t->file` to the disk, and opens it with so much memory for its index and filter. */
static enum varve_status save_and_open_within(struct table *t, size_t room_bytes)
{
    support_file_write(t->f.path, buf_slice(&t->file));
    return reopen_table_within(&t->f, room_bytes);
}

static void table_deinit(struct table *t)
{
    buf_deinit(&t->file);
    fixture_deinit(&t->f);
}

/* Gets entry `i`. If that succeeds, checks its value. */
static enum varve_status get_entry(struct fixture *f, size_t i)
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

/* Asks the filter for the key of entry `i`. */
static enum varve_status probe_filter(struct fixture *f, size_t i)
{
    return sstable_reader_probe(f->reader, &f->fetcher.base,
                                hash_slice(entry_user_key(buf_slice(&f->keys[i]))));
}

/* Returns the number of entries for which `read` reports corruption. All other reads must
 * succeed. */
static size_t count_corrupt(struct fixture *f, enum varve_status (*read)(struct fixture *, size_t))
{
    size_t count = 0;
    for (size_t i = 0; i < f->count; i++) {
        const enum varve_status status = read(f, i);
        ck_assert(status == VARVE_OK || status == VARVE_CORRUPT);
        count += status == VARVE_CORRUPT;
    }
    return count;
}

TEST(index_is_kept_in_memory_only_if_its_largest_possible_size_fits)
{
    struct table t;
    make_table(&t, WITH_STORED_MAP);

    /* Without room, only the footer and the properties are read, and the map is small. */
    ck_ok(save_and_open_within(&t, NO_ROOM));
    const struct size_estimate resident = sstable_reader_resident_bytes(t.f.reader);
    ck_assert_uint_lt(fault_env_read_bytes(t.f.fault), KIB(1));
    ck_assert_uint_lt(sstable_reader_memory_bytes(t.f.reader), resident.likely / 20);

    ck_ok(save_and_open_within(&t, resident.max - 1));
    ck_assert_ptr_null(sstable_reader_index(t.f.reader));

    ck_ok(save_and_open_within(&t, resident.max));
    ck_assert_ptr_null(sstable_reader_partitions(t.f.reader));
    ck_assert_uint_ge(sstable_reader_memory_bytes(t.f.reader), resident.likely);
    ck_assert_uint_le(sstable_reader_memory_bytes(t.f.reader), resident.max);
    table_deinit(&t);
}

static const struct table_kind {
    const char *name;
    enum stored_map map;
} table_kinds[] = {{"map computed when opening", WITHOUT_STORED_MAP},
                   {"map stored in the table", WITH_STORED_MAP}};

TEST_EACH(partitioned_reader_finds_every_key_with_one_partition_per_lookup, kind, table_kinds)
{
    struct table t;
    make_table(&t, kind->map);

    ck_ok(save_and_open_within(&t, NO_ROOM));

    /* Opening reads the whole index only if it has to compute the map. */
    const bool has_read_index = fault_env_read_bytes(t.f.fault) >= t.footer.index.size;
    ck_assert_int_eq(has_read_index, kind->map == WITHOUT_STORED_MAP);

    /* A get fetches an index partition and a data block, and a probe one filter partition. */
    ck_assert_uint_eq(count_corrupt(&t.f, get_entry) + count_corrupt(&t.f, probe_filter), 0);
    ck_assert_uint_eq(t.f.fetcher.fetched, (2 + 1) * ENTRIES);

    /* With 32 bits per key, the filter rules out all of these absent hashes. */
    for (uint64_t i = 1; i <= 100; i++)
        ck_status(sstable_reader_probe(t.f.reader, &t.f.fetcher.base, hash_mix(i)),
                  VARVE_NOT_FOUND);
    ck_ok(sstable_reader_verify_map(t.f.reader, NULL));
    table_deinit(&t);
}

/* A line of zeros would make the keys that belong to it seem absent. */
TEST_EACH(damaged_filter_is_reported_and_the_table_is_readable_without_it, kind, table_kinds)
{
    struct table t;
    make_table(&t, kind->map);
    uint8_t *second_partition = t.file.data + t.footer.filter.offset + PARTITION_FILTER_BYTES;
    memset(second_partition, 0, BLOOM_LINE_BYTES);
    ck_ok(save_and_open_within(&t, NO_ROOM));
    ck_assert_uint_gt(count_corrupt(&t.f, probe_filter), 0);

    ck_ok(sstable_reader_do_without_filter(t.f.reader));

    ck_assert_uint_eq(count_corrupt(&t.f, get_entry) + count_corrupt(&t.f, probe_filter), 0);
    table_deinit(&t);
}

/* Each data block has one entry, so blocks and entries have the same numbers. */
TEST(damaged_index_partition_loses_only_the_blocks_that_it_points_to)
{
    const size_t partition = 1, byte_in_it = 6000; /* each has a little over 4,096 bytes */
    struct table t;
    make_table(&t, WITH_STORED_MAP);
    t.file.data[t.footer.index.offset + byte_in_it] ^= 1;
    ck_ok(save_and_open_within(&t, NO_ROOM));
    const struct partition_map *map = sstable_reader_partitions(t.f.reader);
    const size_t first_lost = partition_map_first_block(map, partition);
    const size_t lost = partition_map_first_block(map, partition + 1) - first_lost;

    ck_assert_uint_eq(count_corrupt(&t.f, get_entry), lost);

    /* A scan fails when it reaches them, and so does a seek. */
    struct entry_iterator *it = new_table_iterator(&t.f);
    size_t seen = 0;
    for (it->ops->seek_first(it); it->valid; it->ops->next(it))
        seen++;
    ck_status(it->status, VARVE_CORRUPT);
    ck_assert_uint_eq(seen, first_lost);
    it->ops->seek(it, buf_slice(&t.f.keys[first_lost]));
    ck_status(it->status, VARVE_CORRUPT);

    /* An iterator that skips damage passes them in both directions. */
    uint64_t skipped = 0;
    sstable_iterator_skip_damage(it, &skipped);
    it->ops->seek(it, buf_slice(&t.f.keys[first_lost]));
    ck_slice_eq(it->key, buf_slice(&t.f.keys[first_lost + lost]));
    it->ops->prev(it);
    ck_slice_eq(it->key, buf_slice(&t.f.keys[first_lost - 1]));
    ck_assert_uint_eq(skipped, 1 + lost); /* the seek skips the partition, prev each block */
    entry_iterator_free(it);
    table_deinit(&t);
}

/* The failed search knows only the partition's last block, which is far beyond the target. */
TEST(seek_before_stays_before_its_target_after_a_transient_read_error)
{
    struct table t;
    make_table(&t, WITH_STORED_MAP);
    ck_ok(save_and_open_within(&t, NO_ROOM));
    const size_t target = partition_map_first_block(sstable_reader_partitions(t.f.reader), 1) + 1;
    struct entry_iterator *it = new_table_iterator(&t.f);
    uint64_t skipped = 0;
    sstable_iterator_skip_damage(it, &skipped);
    fault_env_set_rule(t.f.fault, &(struct fault_rule){
                                      .operations = FAULT_READ, .nth_call = 1, .status = VARVE_IO});

    entry_iterator_seek_before(it, buf_slice(&t.f.keys[target]));

    ck_assert_uint_eq(skipped, 1);
    ck_assert(it->valid);
    ck_slice_eq(it->key, buf_slice(&t.f.keys[target - 1]));
    entry_iterator_free(it);
    table_deinit(&t);
}

/* Looks up a sample of the entries. Each may fail, but must not yield a wrong value. */
static void expect_no_wrong_value(struct fixture *f)
{
    for (size_t i = 0; i < f->count; i += 100) {
        enum varve_status status = probe_filter(f, i);
        if (status == VARVE_OK)
            status = get_entry(f, i);
        ck_assert(status == VARVE_OK || status == VARVE_NOT_FOUND || status == VARVE_CORRUPT);
    }
}

/* The checksum is corrected after each change, so only the map's content can give it away. */
TEST(forged_partition_map_fails_verification_and_yields_no_wrong_value)
{
    static const uint8_t flipped_bits[] = {0x01, 0x80};
    struct table t;
    make_table(&t, WITH_STORED_MAP);
    const struct block_handle map = small_table_map(&t.file);

    for (size_t at = map.offset; at < map.offset + map.size; at++) {
        for (size_t i = 0; i < COUNT_OF(flipped_bits); i++) {
            t.file.data[at] ^= flipped_bits[i];
            small_table_fix_properties_crc(&t.file);
            const enum varve_status opened = save_and_open_within(&t, NO_ROOM);

            if (opened == VARVE_OK) {
                ck_status(sstable_reader_verify_map(t.f.reader, NULL), VARVE_CORRUPT);
                expect_no_wrong_value(&t.f);
            } else {
                ck_status(opened, VARVE_CORRUPT);
            }
            t.file.data[at] ^= flipped_bits[i];
        }
    }

    table_deinit(&t);
}
