/* Tables: scans, seeks and gets find everything that was written, and failures are reported. */
#include "format/sstable_reader.h"
#include "format/sstable_writer.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/crc32c.h"
#include "base/hash.h"
#include "budget.h"
#include "format/version.h"
#include "prng.h"
#include "sstable_fixture.h"
#include "stored.h"
#include "support.h"

/* Checks a stored value against entry `i`, reading its value block if it has one. */
static void ck_value(struct fixture *f, size_t i, struct varve_slice stored)
{
    const struct put found = stored_put_decode(buf_slice(&f->keys[i]), stored);
    if (!put_has_value_block(&found)) {
        ck_slice_eq(stored, buf_slice(&f->values[i]));
        return;
    }

    struct block_ref pin = {0};
    ck_ok(sstable_reader_fetch_value(f->reader, &f->fetcher.base, &found.reference, true, &pin));
    ck_slice_eq(pin.data,
                stored_put_decode(buf_slice(&f->keys[i]), buf_slice(&f->values[i])).value);
    f->fetcher.base.release(&f->fetcher.base, &pin);
}

static void ck_stands(const struct entry_iterator *it, struct fixture *f, size_t i)
{
    if (i >= f->count) {
        ck_assert(!it->valid);
        ck_ok(it->status);
        return;
    }
    ck_assert(it->valid);
    ck_slice_eq(it->key, buf_slice(&f->keys[i]));
    ck_value(f, i, it->value);
}

/* Picks a random entry's key as a seek target. The key is either left unchanged, given another tag,
 * truncated or extended. */
static void target_make(const struct fixture *f, struct prng *prng, struct buf *ret)
{
    struct varve_slice key = buf_slice(&f->keys[prng_below(prng, f->count)]);
    struct varve_slice user = entry_user_key(key);
    uint64_t tag = entry_key_tag(key);
    ck_ok(buf_assign(ret, user));
    switch (prng_below(prng, 5)) {
    case 0:
        break;
    case 1:
        tag -= prng_between(prng, 1, 6000);
        break;
    case 2:
        tag = entry_tag(10000 - prng_below(prng, 60), ENTRY_KIND_SEEK);
        break;
    case 3:
        ret->size = 1 + prng_below(prng, user.size);
        tag = entry_tag(ENTRY_SEQUENCE_MAX, ENTRY_KIND_SEEK);
        break;
    default:
        ck_ok(buf_append_byte(ret, (uint8_t)prng_next(prng)));
        tag = entry_tag(ENTRY_SEQUENCE_MAX, ENTRY_KIND_SEEK);
        break;
    }
    ck_ok(buf_append_fixed64(ret, tag));
}

static void check_get(struct fixture *f, struct varve_slice target)
{
    uint64_t tag = 0;
    struct varve_slice value = {0};
    struct block_ref pin = {0};
    enum varve_status status =
        sstable_reader_get(f->reader, &f->fetcher.base, target, true, &tag, &value, &pin);
    size_t i = entries_lower_bound(f, target);
    bool there = i < f->count && varve_slice_compare(entry_user_key(buf_slice(&f->keys[i])),
                                                     entry_user_key(target)) == 0;
    ck_status(status, there ? VARVE_OK : VARVE_NOT_FOUND);
    if (there) {
        ck_assert_uint_eq(tag, entry_key_tag(buf_slice(&f->keys[i])));
        ck_value(f, i, value);
        ck_ok(
            sstable_reader_probe(f->reader, &f->fetcher.base, hash_slice(entry_user_key(target))));
        f->fetcher.base.release(&f->fetcher.base, &pin);
    }
}

static void check_table(struct fixture *f, uint64_t seed)
{
    struct entry_iterator *it = NULL;
    ck_ok(sstable_iterator_new(f->reader, &f->fetcher.base, true, &it));
    it->ops->seek_first(it);
    for (size_t i = 0; i < f->count; i++) {
        ck_stands(it, f, i);
        it->ops->next(it);
    }
    ck_stands(it, f, f->count);
    it->ops->seek_last(it);
    for (size_t i = f->count; i-- > 0;) {
        ck_stands(it, f, i);
        it->ops->prev(it);
    }
    ck_stands(it, f, f->count);

    struct prng prng = prng_make(seed);
    struct buf target = {0};
    for (unsigned round = 0; round < budget_choose(100, 600, 600); round++) {
        target_make(f, &prng, &target);
        size_t at = entries_lower_bound(f, buf_slice(&target));
        it->ops->seek(it, buf_slice(&target));
        ck_stands(it, f, at);
        if (at < f->count && at > 0 && prng_chance(&prng, 50)) {
            it->ops->prev(it);
            ck_stands(it, f, at - 1);
            it->ops->next(it);
            it->ops->next(it);
            ck_stands(it, f, at + 1);
        }
        check_get(f, buf_slice(&target));
    }
    buf_deinit(&target);
    entry_iterator_free(it);
    ck_assert_uint_eq(f->fetcher.pinned, 0);
}

TEST(against_an_array)
{
    static const struct {
        size_t count;
        unsigned versions;
        size_t block_bytes, bloom_bits;
    } cases[] = {
        {1, 1, 4096, 10},   {2, 2, 1, 10},      {300, 1, 1, 0},
        {300, 40, 100, 10}, {1500, 1, 500, 10}, {1500, 5, 500, 32},
        {3000, 3, 4096, 1}, {900, 40, 1, 0},    {3000, 3, 100, 32},
    };
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        struct fixture f;
        fixture_init(&f);
        entries_make(&f, cases[i].count, cases[i].versions, i);
        ck_ok(table_write(&f, cases[i].block_bytes, cases[i].bloom_bits));
        table_open(&f);
        ck_assert_int_eq(sstable_reader_has_filter(f.reader), cases[i].bloom_bits != 0);
        check_table(&f, i);
        sstable_reader_free(f.reader);
        ck_ok(sstable_reader_open_within(f.env, f.path, FILE_ID, f.file_bytes, 0, &f.reader, NULL));
        if (sstable_reader_partitions(f.reader) != NULL)
            check_table(&f, i);
        else
            ck_assert_uint_lt(f.written.data_block_count, 400);
        fixture_deinit(&f);
    }
}

/* The first half of the entries has compressible values (one repeated byte), the second half has
 * random values. */
TEST(compressed)
{
    static const enum compression kinds[] = {COMPRESSION_NONE, COMPRESSION_LZ4, COMPRESSION_ZSTD};
    uint64_t bytes[3] = {0};
    for (size_t k = 0; k < 3; k++) {
        struct fixture f;
        fixture_init(&f);
        entries_make(&f, 2000, 3, 8);
        for (size_t i = 0; i < 1000; i++) {
            if (f.values[i].size != 0)
                memset(f.values[i].data + PUT_FLAGS_BYTES, 'v', f.values[i].size - PUT_FLAGS_BYTES);
        }
        ck_ok(table_write_compressed(&f, 1000, 10, kinds[k]));
        bytes[k] = f.file_bytes;
        table_open(&f);
        check_table(&f, k);
        fixture_deinit(&f);
    }
    ck_assert_uint_lt(bytes[1], bytes[0] / 5 * 4);
    ck_assert_uint_lt(bytes[2], bytes[0] / 5 * 4);
}

TEST(properties_describe_the_entries)
{
    struct fixture f;
    fixture_init(&f);
    entries_make(&f, 500, 3, 1);
    ck_ok(table_write(&f, 1000, 10));
    table_open(&f);
    uint64_t tombstones = 0, key_bytes = 0, value_bytes = 0;
    for (size_t i = 0; i < f.count; i++) {
        tombstones += entry_tag_kind(entry_key_tag(buf_slice(&f.keys[i]))) == ENTRY_DELETE;
        key_bytes += f.keys[i].size;
        value_bytes += stored_put_decode(buf_slice(&f.keys[i]), buf_slice(&f.values[i])).value.size;
    }
    const struct sstable_properties *both[] = {&f.written, sstable_reader_properties(f.reader)};
    for (size_t i = 0; i < 2; i++) {
        const struct sstable_properties *p = both[i];
        ck_assert_uint_eq(p->file_id, FILE_ID);
        ck_assert_uint_eq(p->salt, f.written.salt);
        ck_assert_uint_eq(p->entry_count, f.count);
        ck_assert_uint_eq(p->tombstone_count, tombstones);
        ck_assert_uint_eq(p->expiring_count, 0);
        ck_assert_uint_eq(p->raw_key_bytes, key_bytes);
        ck_assert_uint_eq(p->raw_value_bytes, value_bytes);
        ck_assert_uint_gt(p->data_block_count, 10);
        ck_assert_uint_eq(p->sequence_max, 10000);
        ck_assert_uint_eq(p->sequence_min, 9980);
        ck_assert_uint_eq(p->time_min_ms, 5);
        ck_assert_uint_eq(p->time_max_ms, 6);
        ck_slice_eq(buf_slice(&p->smallest), buf_slice(&f.keys[0]));
        ck_slice_eq(buf_slice(&p->largest), buf_slice(&f.keys[f.count - 1]));
    }
    ck_assert_uint_eq(sstable_reader_file_id(f.reader), FILE_ID);
    ck_assert_str_eq(sstable_reader_path(f.reader), f.path);
    ck_assert_uint_gt(sstable_reader_memory_bytes(f.reader), 500 * 10 / 8);
    fixture_deinit(&f);
}

TEST(filter_avoids_block_reads)
{
    struct fixture f;
    fixture_init(&f);
    entries_make(&f, 2000, 1, 2);
    ck_ok(table_write(&f, 1000, 10));
    table_open(&f);
    size_t wrong = 0;
    for (unsigned i = 0; i < 5000; i++) {
        char text[32];
        snprintf(text, sizeof text, "none/%u", i);
        uint64_t hash = hash_slice(varve_slice_str(text));
        sstable_reader_prefetch_filter(f.reader, hash);
        wrong += sstable_reader_may_contain(f.reader, hash);
    }
    ck_assert_uint_lt(wrong, 150);
    fixture_deinit(&f);
}

/* Index keys are the shortest separators. Each case gives two adjacent user keys and the separator
 * expected between them. */
TEST(separators)
{
    static const struct {
        const char *last, *next, *separator;
    } cases[] = {
        {"abcdef", "abzz", "abd"},
        {"abcdef", "abd", "abce"},
        {"abc", "abcd", "abc"},
        {"a", "b", "a"},
        {"abc", "abd", "abc"},
        {"abcd", "abdx", "abd"},
        {"ab\xff\xffz", "ac", "ab\xff\xffz"},
        {"ab\xff"
         "bz",
         "ac",
         "ab\xff"
         "c"},
        {"same", "same", "same"},
        {"abc", "abe", "abc"},
    };
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        struct fixture f;
        fixture_init(&f);
        support_key(&f.keys[0], cases[i].last, 9, ENTRY_PUT);
        support_key(&f.keys[1], cases[i].next, 8, ENTRY_PUT);
        f.count = 2;
        for (size_t k = 0; k < f.count; k++)
            ck_ok(buf_append_zeros(&f.values[k], PUT_FLAGS_BYTES));
        ck_ok(table_write(&f, 1, 10));
        table_open(&f);
        const struct sstable_index *index = sstable_reader_index(f.reader);
        ck_assert(sstable_index_user_key_is(index, 0, varve_slice_str(cases[i].separator)));
        ck_assert_uint_eq(sstable_index_find(index, buf_slice(&f.keys[0])), 0);
        ck_assert_uint_eq(sstable_index_find(index, buf_slice(&f.keys[1])), 1);
        check_table(&f, i);
        fixture_deinit(&f);
    }
}

static const struct sstable_identity by_hand_identity = {.file_id = FILE_ID, .salt = 77};

static struct block_handle block_store(struct buf *file, struct varve_slice block)
{
    struct block_handle handle = {.offset = file->size, .size = block.size};
    ck_ok(buf_append_slice(file, block));
    ck_ok(buf_append_byte(file, COMPRESSION_NONE));
    uint32_t crc = sstable_block_crc(by_hand_identity, handle.offset, file->data + handle.offset,
                                     block.size + 1);
    ck_ok(buf_append_fixed32(file, crc32c_mask(crc)));
    return handle;
}

/* A hand-written table with one entry per block. Its separators are as great as possible, just
 * below the next block's key. */
static void wide_table_make(struct fixture *f)
{
    struct buf file = {0}, key = {0}, properties = {0};
    struct block_builder data, index;
    struct varve_slice block = {0};
    struct sstable_footer footer = {.identity = by_hand_identity};
    ck_ok(buf_append_zeros(&file, SSTABLE_HEADER_BYTES));
    sstable_header_encode(file.data, by_hand_identity, FORMAT_VERSION);
    block_builder_init(&data, 16);
    block_builder_init(&index, 3);
    for (size_t i = 0; i < f->count; i++) {
        uint8_t handle[BLOCK_HANDLE_BYTES_MAX];
        block_builder_clear(&data);
        ck_ok(block_builder_add(&data, buf_slice(&f->keys[i]), buf_slice(&f->values[i])));
        ck_ok(block_builder_finish(&data, &block));
        uint8_t *end = block_handle_encode(handle, block_store(&file, block));
        ck_ok(buf_assign(&key, buf_slice(&f->keys[i + 1 < f->count ? i + 1 : i])));
        /* A greater tag sorts first, so the separator comes just before the next key. */
        if (i + 1 < f->count)
            key.data[key.size - ENTRY_TAG_BYTES]++;
        ck_ok(block_builder_add(&index, buf_slice(&key),
                                varve_slice_of(handle, (size_t)(end - handle))));
    }
    footer.filter = block_store(&file, varve_slice_of(NULL, 0));
    ck_ok(block_builder_finish(&index, &block));
    footer.index = block_store(&file, block);
    const struct sstable_properties p = {.file_id = FILE_ID,
                                         .entry_count = f->count,
                                         .data_block_count = f->count,
                                         .smallest = f->keys[0],
                                         .largest = f->keys[f->count - 1]};
    ck_ok(sstable_properties_encode(&p, &properties));
    footer.properties = block_store(&file, buf_slice(&properties));
    ck_ok(buf_append_zeros(&file, SSTABLE_FOOTER_BYTES));
    footer.version = FORMAT_VERSION;
    sstable_footer_encode(file.data + file.size - SSTABLE_FOOTER_BYTES, &footer);
    support_file_write(f->path, buf_slice(&file));
    f->file_bytes = file.size;
    block_builder_deinit(&data);
    block_builder_deinit(&index);
    buf_deinit(&file);
    buf_deinit(&key);
    buf_deinit(&properties);
}

/* If a target lies between a block's last key and its separator, the matching entry may be in the
 * next block. */
TEST(get_between_blocks)
{
    for (unsigned by_hand = 0; by_hand < 2; by_hand++) {
        struct fixture f;
        fixture_init(&f);
        for (f.count = 0; f.count < 12; f.count++) {
            support_key(&f.keys[f.count], f.count < 6 ? "key" : "key2", 100 - f.count % 6 * 10,
                        ENTRY_PUT);
            ck_ok(buf_append_format(&f.values[f.count], "%c%zu", 0, f.count));
        }
        if (by_hand)
            wide_table_make(&f);
        else
            ck_ok(table_write(&f, 1, 10)); /* one entry per block */
        table_open(&f);
        struct buf target = {0};
        static const char *const users[] = {"ke", "key", "key1", "key2", "key3"};
        for (size_t u = 0; u < sizeof users / sizeof users[0]; u++) {
            for (uint64_t sequence = 101; sequence > 40; sequence--) {
                support_key(&target, users[u], sequence, ENTRY_KIND_SEEK);
                check_get(&f, buf_slice(&target));
            }
        }
        buf_deinit(&target);
        check_table(&f, 5);
        fixture_deinit(&f);
    }
}

TEST(table_that_differs_from_the_manifest)
{
    struct fixture f;
    fixture_init(&f);
    entries_make(&f, 50, 1, 3);
    ck_ok(table_write(&f, 500, 10));
    struct varve_error error = {0};
    struct sstable_reader *reader = NULL;
    ck_status(sstable_reader_open(f.env, f.path, FILE_ID + 1, f.file_bytes, &reader, &error),
              VARVE_CORRUPT);
    ck_assert_str_eq(error.path, f.path);
    ck_status(sstable_reader_open(f.env, f.path, FILE_ID, f.file_bytes + 1, &reader, &error),
              VARVE_CORRUPT);
    ck_status(sstable_reader_open(f.env, "/nonexistent/1.sst", 1, 1, &reader, &error),
              VARVE_NOT_FOUND);
    ck_assert_ptr_null(reader);
    table_open(&f);
    fixture_deinit(&f);
}

TEST(newer_version)
{
    struct fixture f;
    fixture_init(&f);
    entries_make(&f, 50, 1, 3);
    ck_ok(table_write(&f, 500, 10));
    struct buf content = {0};
    support_file_read(f.path, &content);
    uint8_t *footer = content.data + content.size - SSTABLE_FOOTER_BYTES;
    fixed32_encode(footer + 56, FORMAT_VERSION + 1);
    fixed32_encode(footer + 84, crc32c_mask(crc32c_extend(0, footer, 84)));
    support_file_write(f.path, buf_slice(&content));
    struct sstable_reader *reader = NULL;
    ck_status(sstable_reader_open(f.env, f.path, FILE_ID, f.file_bytes, &reader, NULL),
              VARVE_UNSUPPORTED);
    buf_deinit(&content);
    fixture_deinit(&f);
}

/* Sets the compression byte of a block and a matching crc. */
static void compression_set(struct fixture *f, struct block_handle handle, uint8_t compression)
{
    struct buf content = {0};
    support_file_read(f->path, &content);
    uint8_t *block = content.data + handle.offset;
    block[handle.size] = compression;
    const struct sstable_identity identity = {FILE_ID, f->written.salt};
    uint32_t crc = sstable_block_crc(identity, handle.offset, block, handle.size + 1);
    fixed32_encode(block + handle.size + 1, crc32c_mask(crc));
    support_file_write(f->path, buf_slice(&content));
    buf_deinit(&content);
}

TEST(unsupported_compression)
{
    struct fixture f;
    fixture_init(&f);
    entries_make(&f, 50, 1, 3);
    ck_ok(table_write(&f, SIZE_MAX, 10)); /* one block */
    struct buf content = {0};
    struct sstable_footer footer = {0};
    support_file_read(f.path, &content);
    ck_ok(sstable_footer_decode(content.data + content.size - SSTABLE_FOOTER_BYTES, content.size,
                                &footer));
    buf_deinit(&content);
    const struct block_handle data = {.offset = SSTABLE_HEADER_BYTES,
                                      .size = footer.filter.offset - SSTABLE_HEADER_BYTES -
                                              SSTABLE_BLOCK_TRAILER_BYTES};
    uint8_t *block = NULL;
    size_t size = 0;
    table_open(&f);
    ck_ok(sstable_reader_read_block(f.reader, data, &block, &size));
    buffer_free(block);
    compression_set(&f, data, COMPRESSION_ZSTD + 1);
    ck_status(sstable_reader_read_block(f.reader, data, &block, &size), VARVE_UNSUPPORTED);
    compression_set(&f, data, COMPRESSION_LZ4); /* marks an uncompressed block as LZ4 */
    ck_status(sstable_reader_read_block(f.reader, data, &block, &size), VARVE_CORRUPT);
    const struct block_handle parts[] = {footer.index, footer.properties};
    struct sstable_reader *reader = NULL;
    for (size_t i = 0; i < 2; i++) {
        compression_set(&f, parts[i], COMPRESSION_LZ4);
        ck_status(sstable_reader_open(f.env, f.path, FILE_ID, f.file_bytes, &reader, NULL),
                  VARVE_UNSUPPORTED);
        compression_set(&f, parts[i], COMPRESSION_NONE);
    }
    compression_set(&f, footer.filter, COMPRESSION_LZ4);
    struct varve_error error = {0};
    ck_ok(sstable_reader_open(f.env, f.path, FILE_ID, f.file_bytes, &reader, NULL));
    ck_status(sstable_reader_load_filter(reader, true, &error), VARVE_UNSUPPORTED);
    ck_assert_str_eq(error.path, f.path);
    compression_set(&f, footer.filter, COMPRESSION_NONE);
    ck_ok(sstable_reader_load_filter(reader, true, NULL));
    sstable_reader_free(reader);
    fixture_deinit(&f);
}

TEST(misplaced_block)
{
    struct fixture f;
    fixture_init(&f);
    entries_make(&f, 50, 1, 3);
    ck_ok(table_write(&f, 500, 10));
    table_open(&f);
    uint8_t *data = NULL;
    size_t size = 0;
    const struct block_handle wrong[] = {
        {1, 100}, {0, UINT64_MAX}, {UINT64_MAX, 1}, {UINT64_MAX - 2, UINT64_MAX}, {f.file_bytes, 0},
    };
    for (size_t i = 0; i < sizeof wrong / sizeof wrong[0]; i++)
        ck_status(sstable_reader_read_block(f.reader, wrong[i], &data, &size), VARVE_CORRUPT);
    fixture_deinit(&f);
}

TEST(invalid_properties_are_rejected)
{
    struct sstable_properties p = {.file_id = 1, .entry_count = 1, .data_block_count = 1}, got;
    support_key(&p.smallest, "a", 1, ENTRY_PUT);
    support_key(&p.largest, "b", 1, ENTRY_PUT);
    struct buf bytes = {0};
    ck_ok(sstable_properties_encode(&p, &bytes));
    ck_ok(sstable_properties_decode(buf_slice(&bytes), &got));
    sstable_properties_deinit(&got);
    for (size_t size = 0; size < bytes.size; size++)
        ck_status(sstable_properties_decode(varve_slice_of(bytes.data, size), &got), VARVE_CORRUPT);
    /* unknown fields at the end are skipped */
    ck_ok(buf_append(&bytes, "\x63\x02xy", 4));
    ck_ok(sstable_properties_decode(buf_slice(&bytes), &got));
    sstable_properties_deinit(&got);
    ck_ok(buf_append(&bytes, "\x01\x01x", 3)); /* invalid: field tags must ascend */
    ck_status(sstable_properties_decode(buf_slice(&bytes), &got), VARVE_CORRUPT);

    struct sstable_properties wrong[6] = {p, p, p, p, p, p};
    wrong[0].entry_count = 0;
    wrong[1].tombstone_count = 2;
    wrong[2].sequence_min = 1;
    wrong[3].time_min_ms = 1;
    wrong[4].smallest = p.largest;
    wrong[4].largest = p.smallest;
    wrong[5].data_block_count = 2;
    for (size_t i = 0; i < sizeof wrong / sizeof wrong[0]; i++) {
        buf_clear(&bytes);
        ck_ok(sstable_properties_encode(&wrong[i], &bytes));
        ck_status(sstable_properties_decode(buf_slice(&bytes), &got), VARVE_CORRUPT);
    }
    buf_deinit(&bytes);
    sstable_properties_deinit(&p);
}

/* Each I/O call of the writer fails in turn. The failure is reported and no file stays open. */
TEST(writer_failures_are_reported)
{
    struct fixture f;
    fixture_init(&f);
    entries_make(&f, 200, 1, 3);
    for (uint64_t at = 1;; at++) {
        struct fault_rule rule = {
            .operations = FAULT_ANY, .nth_call = at, .status = VARVE_NO_SPACE, .short_write = true};
        fault_env_set_rule(f.fault, &rule);
        enum varve_status status = table_write(&f, 500, 10);
        ck_assert_uint_eq(fault_env_open_handles(f.fault), 0);
        fault_env_set_rule(f.fault, NULL);
        if (status == VARVE_OK) {
            ck_assert_uint_gt(at, 5); /* random, open, write, sync and close fail at least once */
            break;
        }
        ck_status(status, VARVE_NO_SPACE);
        if (at > 2)
            ck_ok(env_remove(f.env, f.path));
    }
    ck_status(table_write(&f, 500, 10), VARVE_EXISTS);
    fixture_deinit(&f);
}

TEST(reader_failures_are_reported)
{
    struct fixture f;
    fixture_init(&f);
    entries_make(&f, 100, 1, 3);
    ck_ok(table_write(&f, 500, 10));
    for (uint64_t at = 1;; at++) {
        struct fault_rule rule = {
            .operations = FAULT_OPEN | FAULT_READ | FAULT_SIZE, .nth_call = at, .status = VARVE_IO};
        fault_env_set_rule(f.fault, &rule);
        size_t entries = 0;
        enum varve_status status =
            sstable_reader_open(f.env, f.path, FILE_ID, f.file_bytes, &f.reader, NULL);
        if (status == VARVE_OK)
            status = sstable_reader_load_filter(f.reader, true, NULL);
        if (status == VARVE_OK) {
            struct entry_iterator *it = NULL;
            ck_ok(sstable_iterator_new(f.reader, &f.fetcher.base, true, &it));
            for (it->ops->seek_first(it); it->valid; it->ops->next(it))
                entries++;
            status = it->status;
            entry_iterator_free(it);
        }
        sstable_reader_free(f.reader);
        f.reader = NULL;
        ck_assert_uint_eq(fault_env_open_handles(f.fault), 0);
        ck_status(status, fault_env_selected_calls(f.fault) != 0 ? VARVE_IO : VARVE_OK);
        if (status == VARVE_OK) {
            ck_assert_uint_eq(entries, f.count);
            break;
        }
    }
    fault_env_set_rule(f.fault, NULL);
    fixture_deinit(&f);
}

TEST(large_values)
{
    struct fixture f;
    fixture_init(&f);
    for (f.count = 0; f.count < 5; f.count++) {
        char text[8];
        snprintf(text, sizeof text, "k%zu", f.count);
        support_key(&f.keys[f.count], text, 1, ENTRY_PUT);
        ck_ok(buf_append_zeros(&f.values[f.count], PUT_FLAGS_BYTES + f.count * 700000));
    }
    ck_ok(table_write(&f, 4096, 10));
    /* The writer buffers blocks, so the whole file takes only a few large writes. */
    ck_assert_uint_le(fault_env_calls(f.fault, FAULT_WRITE), 5);
    ck_assert_uint_eq(f.written.value_block_count, 4);
    ck_assert_uint_eq(f.written.data_block_count, 1);
    table_open(&f);
    check_table(&f, 1);
    fixture_deinit(&f);
}

/* That bounds how many values are lost with one data block. */
TEST(a_data_block_ends_after_16_mib_of_values)
{
    struct fixture f;
    fixture_init(&f);
    for (f.count = 0; f.count < 9; f.count++) {
        const char text[] = {(char)('a' + f.count), '\0'};
        support_key(&f.keys[f.count], text, 1, ENTRY_PUT);
        ck_ok(buf_append_zeros(&f.values[f.count], PUT_FLAGS_BYTES + (4 << 20)));
    }
    ck_ok(table_write_compressed(&f, 4096, 10, COMPRESSION_LZ4));
    ck_assert_uint_eq(f.written.data_block_count, 3);
    fixture_deinit(&f);
}

/* With and without a resident index, whose blocks then have gaps between them. */
TEST(small_and_large_values_mixed)
{
    struct fixture f;
    fixture_init(&f);
    entries_make(&f, 3000, 3, 9);
    for (size_t i = 0; i < f.count; i += 7)
        if (f.values[i].size != 0)
            ck_ok(buf_append_zeros(&f.values[i], 600));
    ck_ok(table_write(&f, 100, 10));
    ck_assert_uint_gt(f.written.value_block_count, 100);

    table_open(&f);
    check_table(&f, 1);
    sstable_reader_free(f.reader);
    ck_ok(sstable_reader_open_within(f.env, f.path, FILE_ID, f.file_bytes, 0, &f.reader, NULL));
    ck_assert_ptr_nonnull(sstable_reader_partitions(f.reader));
    check_table(&f, 2);
    fixture_deinit(&f);
}

static void ck_advised(const struct fixture *f, uint64_t count, uint64_t bytes)
{
    uint64_t advices = 0, advised = 0;
    fault_env_prefetches(f->fault, &advices, &advised);
    ck_assert_uint_eq(advices, count);
    ck_assert_uint_eq(advised, bytes);
}

/* A sequential scan prefetches ever larger ranges without gaps or overlaps. Random seeks and scans
 * of cached blocks prefetch nothing. */
TEST(read_ahead)
{
    struct fixture f;
    struct entry_iterator *it = NULL;
    fixture_init(&f);
    for (f.count = 0; f.count < ENTRIES_MAX; f.count++) {
        char text[8];
        snprintf(text, sizeof text, "k%05zu", f.count);
        support_key(&f.keys[f.count], text, 1, ENTRY_PUT);
        ck_ok(buf_append_zeros(&f.values[f.count], 400));
    }
    ck_ok(table_write(&f, 4096, 10));
    table_open(&f);
    const struct sstable_index *index = sstable_reader_index(f.reader);
    ck_ok(sstable_iterator_new(f.reader, &f.fetcher.base, false, &it));
    for (size_t i = 0; i < f.count; i += 100)
        it->ops->seek(it, buf_slice(&f.keys[f.count - 1 - i]));
    it->ops->seek_first(it);
    ck_advised(&f, 0, 0);

    f.fetcher.as_cached = true;
    for (it->ops->seek_first(it); it->valid; it->ops->next(it))
        ck_ok(it->status);
    ck_advised(&f, 0, 0);
    f.fetcher.as_cached = false;
    for (it->ops->seek_first(it); it->valid; it->ops->next(it))
        ck_ok(it->status);
    /* Prefetching starts after four blocks, which are 16 KiB. Ten growing requests, from 8 KiB to
     * 219 KiB, reach offset 711 KiB. Two of up to 256 KiB cover the rest of the table. */
    uint64_t bytes = sstable_index_offset(index, index->count) - sstable_index_offset(index, 4);
    ck_advised(&f, 10 + 2, bytes);
    entry_iterator_free(it);
    fixture_deinit(&f);
}
