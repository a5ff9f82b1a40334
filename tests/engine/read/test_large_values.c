/* Large values cost only the reads that ask for them, and their buffers are reused. */
#include <stdio.h>
#include <stdlib.h>

#include "crash_env.h"
#include "must.h"
#include "os/pages.h"
#include "store_rig.h"
#include "suite.h"

enum { OBJECTS = 8, LARGE_BYTES = 256 << 10, KEY_BYTES = 32 };

static struct crash_env *crash;
static struct varve_db *db;

static struct varve_slice key_of(char key[KEY_BYTES], int object, const char *part)
{
    return varve_slice_of(key, (size_t)snprintf(key, KEY_BYTES, "object/%d/%s", object, part));
}

/* Each object has a large "body" between two small values. The cache is too small for a body. */
static void store_fill(bool compresses)
{
    static uint8_t body[LARGE_BYTES];
    struct prng prng = prng_make(1);
    struct varve_options options;
    char key[KEY_BYTES];
    rig_options(&options);
    options.memtable_bytes = options.table_bytes = 8 << 20;
    options.block_cache_bytes = 1 << 20;
    options.compression = compresses ? VARVE_COMPRESSION_ZSTD : VARVE_COMPRESSION_NONE;
    crash = crash_env_new(1);
    db = rig_open(crash_env_env(crash), &options);
    for (size_t i = 0; !compresses && i < sizeof body; i++)
        body[i] = (uint8_t)prng_below(&prng, 256);
    for (int i = 0; i < 3 * OBJECTS; i++) {
        const char *const parts[] = {"about", "body", "checked"};
        const struct varve_slice value = varve_slice_of(body, i % 3 == 1 ? sizeof body : 100);
        must_ok(varve_put(db, key_of(key, i / 3, parts[i % 3]), value, VARVE_SYNC_OFF, NULL));
    }
    rig_flush(db);
}

static void store_close(void)
{
    ck_assert_uint_lt(rig_stats(db).block_read_bytes, LARGE_BYTES);
    must_ok(varve_close(db));
    crash_env_free(crash);
}

TEST_LOOP(gets_beside_large_values, 0, 2)
{
    char key[KEY_BYTES];
    store_fill(_i);
    for (int i = 0; i < OBJECTS; i++) {
        struct varve_value about = {0}, checked = {0};
        must_ok(varve_get(db, key_of(key, i, "about"), NULL, &about));
        must_ok(varve_get(db, key_of(key, i, "checked"), NULL, &checked));
        varve_value_release(&about);
        varve_value_release(&checked);
    }
    store_close();
}

static void range_expect(int object, const char *from, const char *to, size_t expected)
{
    char start[KEY_BYTES], end[KEY_BYTES];
    const struct varve_iterator_options options = {.start = key_of(start, object, from),
                                                   .end = key_of(end, object, to)};
    struct varve_iterator *it = NULL;
    must_ok(varve_iterator_new(db, &options, &it));
    for (int backward = 0; backward < 2; backward++) {
        size_t count = 0;
        enum varve_status status =
            backward ? varve_iterator_seek_last(it) : varve_iterator_seek_first(it);
        for (; status == VARVE_OK; count++)
            status = backward ? varve_iterator_prev(it) : varve_iterator_next(it);
        ck_assert_int_eq(status, VARVE_END);
        ck_assert_uint_eq(count, expected);
    }
    varve_iterator_free(it);
}

/* The bounds come as near to the large value as they can. */
TEST_LOOP(ranges_beside_large_values, 0, 2)
{
    store_fill(_i);
    for (int i = 0; i < OBJECTS; i++) {
        range_expect(i, "", "body", 1);
        range_expect(i, "b", "bod", 0);
        range_expect(i, "body\x01", "c", 0);
        range_expect(i, "body\x01", "z", 1);
    }
    store_close();
}

TEST_LOOP(a_scan_of_keys_reads_no_large_value, 0, 4)
{
    const bool backward = _i / 2;
    const struct varve_iterator_options options = {.keys_only = true};
    struct varve_iterator *it = NULL;
    size_t value_bytes = 0;
    store_fill(_i % 2);
    must_ok(varve_iterator_new(db, &options, &it));

    enum varve_status status =
        backward ? varve_iterator_seek_last(it) : varve_iterator_seek_first(it);
    while (status == VARVE_OK) {
        ck_assert_uint_eq(varve_iterator_value(it).size, 0);
        value_bytes += varve_iterator_value_bytes(it);
        status = backward ? varve_iterator_prev(it) : varve_iterator_next(it);
    }
    ck_assert_int_eq(status, VARVE_END);
    ck_assert_uint_eq(value_bytes, OBJECTS * (LARGE_BYTES + 200));
    varve_iterator_free(it);
    store_close();
}

TEST_LOOP(metadata_and_conditions_read_no_large_value, 0, 2)
{
    char key[KEY_BYTES];
    struct varve_batch *batch = NULL;
    store_fill(_i);
    must_ok(varve_batch_new(&batch));

    for (int i = 0; i < OBJECTS; i++) {
        struct varve_value body = {0};
        must_ok(varve_get_with(db, key_of(key, i, "body"), NULL, VARVE_GET_NO_VALUE, &body));
        ck_assert_uint_eq(body.value_bytes, LARGE_BYTES);
        ck_assert_uint_eq(body.data.size + varve_value_pinned_bytes(&body), 0);

        const struct varve_check check = {.key = key_of(key, i, "body"),
                                          .kind = VARVE_CHECK_IS,
                                          .revisions = &body.revision,
                                          .revision_count = 1};
        must_ok(varve_batch_check(batch, &check));
    }
    must_ok(varve_write(db, batch, VARVE_SYNC_OFF, NULL));
    varve_batch_free(batch);
    store_close();
}

TEST(overwritten_values_are_not_read)
{
    char key[KEY_BYTES];
    store_fill(false);
    for (int i = 0; i < OBJECTS; i++)
        must_ok(
            varve_put(db, key_of(key, i, "body"), varve_slice_str("small"), VARVE_SYNC_OFF, NULL));

    for (int i = 0; i < OBJECTS; i++)
        range_expect(i, "", "z", 3);
    rig_compact_fully(db);
    store_close();
}

/* A new mapping is zeroed, so a mark shows that a buffer was reused. */
static bool is_reused(size_t bytes)
{
    uint8_t *buffer = buffer_alloc(bytes);
    ck_assert_ptr_nonnull(buffer);
    const bool marked = buffer[0] == 'x';
    buffer[0] = buffer[bytes - 1] = 'x';
    buffer_free(buffer);
    return marked;
}

TEST(buffers_are_reused_within_a_limit)
{
    uint8_t *buffers[4];
    const size_t bytes = 3 << 20;
    for (size_t size = PAGES_BYTES_MIN; size <= bytes; size += size / 3) {
        buffer_spares_free();
        ck_assert(!is_reused(size));
        ck_assert(is_reused(size));
        ck_assert_uint_le(buffer_bytes(size), size + size / 4 + 32);
    }
    buffer_spares_free();
    for (int round = 0; round < 2; round++) {
        size_t reused = 0;
        for (size_t i = 0; i < ARRAY_COUNT(buffers); i++) {
            buffers[i] = buffer_alloc(bytes);
            ck_assert_ptr_nonnull(buffers[i]);
            reused += buffers[i][1] == 'y';
            buffers[i][1] = 'y';
        }
        ck_assert_uint_eq(reused, round * (BUFFER_SPARE_BYTES / buffer_bytes(bytes)));
        for (size_t i = 0; i < ARRAY_COUNT(buffers); i++)
            buffer_free(buffers[i]);
    }
}
