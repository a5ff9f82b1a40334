/* The replay buffer returns the replayed WAL entries in key order, with their values. */
#include <stdlib.h>

#include "crash_env.h"
#include "engine/recovery/replay_buffer.h"
#include "must.h"
#include "prng.h"
#include "stored.h"
#include "suite.h"

#define LOG "/log"
#define ENTRIES 3000
#define VALUE_BYTES_MAX 1500
#define LOG_BYTES 65536

struct entry {
    struct buf key; /* an internal key */
    size_t offset, size;
};

struct fixture {
    struct crash_env *crash;
    struct env *env;
    struct replay_buffer buffer;
    struct buf log; /* content of the log file */
    struct entry entries[ENTRIES];
    size_t count;
};

static void write_and_open_random_log(struct fixture *f, struct prng *prng)
{
    struct env_file *file = NULL;
    must_ok(buf_append_zeros(&f->log, LOG_BYTES));
    prng_bytes(prng, f->log.data, f->log.size);
    must_ok(env_open(f->env, LOG, ENV_OPEN_WRITE | ENV_OPEN_CREATE, &file));
    must_ok(env_file_write(file, 0, buf_slice(&f->log)));
    must_ok(env_file_close(file));
    ck_assert_int_eq(replay_buffer_open_segment(&f->buffer, f->env, LOG), VARVE_OK);
}

/* The place of a value in the log. */
struct extent {
    size_t offset, size;
};

static void add(struct fixture *f, struct varve_slice key, enum entry_kind kind,
                struct extent value)
{
    const size_t offset = value.offset, size = value.size;
    struct entry *entry = &f->entries[f->count++];
    struct batch_op op = {.kind = kind, .key = key};
    *entry = (struct entry){.offset = offset, .size = kind == ENTRY_DELETE ? 0 : size};
    op.value = varve_slice_of(f->log.data + offset, size);
    must_ok(buf_append_slice(&entry->key, key));
    must_ok(buf_append_fixed64(&entry->key, entry_tag(f->count, kind)));
    ck_assert_int_eq(replay_buffer_add(&f->buffer, f->count, &op, offset), VARVE_OK);
}

/* Adds random entries. Keys use a small alphabet that includes 0, and many are short, so they share
 * prefixes, are prefixes of each other, and repeat. */
static void add_random_entries(struct fixture *f, struct prng *prng)
{
    static const uint8_t bytes[] = {0, 0, 'a', 0xff};
    uint8_t key[40];
    for (size_t i = 0; i < ENTRIES; i++) {
        size_t size = 1 + prng_below(prng, prng_chance(prng, 50) ? 4 : sizeof key);
        bool long_start = prng_chance(prng, 60);
        for (size_t k = 0; k < size; k++)
            key[k] = long_start && k < 20 ? 'a' : bytes[prng_below(prng, sizeof bytes)];
        size_t value =
            prng_chance(prng, 50) ? prng_below(prng, 40) : prng_below(prng, VALUE_BYTES_MAX);
        const size_t offset = prng_below(prng, f->log.size - VALUE_BYTES_MAX);
        add(f, varve_slice_of(key, size), prng_chance(prng, 20) ? ENTRY_DELETE : ENTRY_PUT,
            (struct extent){offset, value});
    }
}

static int compare(const void *a, const void *b)
{
    return entry_key_compare(buf_slice(&((const struct entry *)a)->key),
                             buf_slice(&((const struct entry *)b)->key));
}

static void expect_at_entry(const struct fixture *f, const struct entry_iterator *it, size_t at)
{
    const struct entry *entry = &f->entries[at];
    ck_assert(it->valid);
    ck_assert_int_eq(varve_slice_compare(it->key, buf_slice(&entry->key)), 0);
    ck_assert_int_eq(varve_slice_compare(stored_put_decode(it->key, it->value).value,
                                         varve_slice_of(f->log.data + entry->offset, entry->size)),
                     0);
}

static void expect_sorted_scans_and_seeks(struct fixture *f)
{
    struct entry_iterator *it = NULL;
    ck_assert_int_eq(replay_buffer_sort(&f->buffer, &it), VARVE_OK);
    qsort(f->entries, f->count, sizeof f->entries[0], compare);
    it->ops->seek_first(it);
    for (size_t i = 0; i < f->count; i++, it->ops->next(it))
        expect_at_entry(f, it, i);
    ck_assert(!it->valid && it->status == VARVE_OK);
    it->ops->seek_last(it);
    for (size_t i = f->count; i-- > 0; it->ops->prev(it))
        expect_at_entry(f, it, i);
    ck_assert(!it->valid && it->status == VARVE_OK);
    for (size_t i = 0; i < f->count; i += 7) {
        it->ops->seek(it, buf_slice(&f->entries[i].key));
        expect_at_entry(f, it, i);
    }
    entry_iterator_free(it);
}

static void entries_forget(struct fixture *f)
{
    for (size_t i = 0; i < f->count; i++)
        buf_deinit(&f->entries[i].key);
    f->count = 0;
}

static void set_up_with_random_log(struct fixture *f, struct prng *prng)
{
    *f = (struct fixture){.crash = crash_env_new(1)};
    f->env = crash_env_env(f->crash);
    write_and_open_random_log(f, prng);
}

static void tear_down(struct fixture *f)
{
    entries_forget(f);
    replay_buffer_deinit(&f->buffer);
    buf_deinit(&f->log);
    ck_assert_uint_eq(crash_env_open_handles(f->crash), 0);
    crash_env_free(f->crash);
}

TEST(buffer_returns_random_entries_sorted_and_with_their_values)
{
    static struct fixture f;
    struct prng prng = prng_make(3);
    set_up_with_random_log(&f, &prng);

    add_random_entries(&f, &prng);

    /* The size includes the values that stay in the log. On average, an entry's value has a little
     * more than 300 bytes. */
    ck_assert_uint_gt(f.buffer.bytes, ENTRIES * 300u);
    expect_sorted_scans_and_seeks(&f);
    tear_down(&f);
}

/* Values of more than 512 bytes (VALUE_BYTES_COPIED_MAX) are read from their log file later, so
 * each file must stay open for as long as the buffer has entries of it. */
TEST(cleared_buffer_can_be_reused_and_keeps_only_the_last_log_open)
{
    static struct fixture f;
    struct entry_iterator *it = NULL;
    struct prng prng = prng_make(3);
    set_up_with_random_log(&f, &prng);
    add_random_entries(&f, &prng);
    ck_ok(replay_buffer_sort(&f.buffer, &it));
    entry_iterator_free(it);

    replay_buffer_clear(&f.buffer);
    entries_forget(&f);
    ck_assert_uint_eq(f.buffer.bytes, 0);
    ck_assert_uint_eq(f.buffer.count, 0);

    add(&f, varve_slice_str("b"), ENTRY_PUT, (struct extent){.offset = 5, .size = 700});
    ck_ok(replay_buffer_open_segment(&f.buffer, f.env, LOG)); /* as a second log */
    add(&f, varve_slice_str("a"), ENTRY_PUT, (struct extent){.offset = 9, .size = 900});
    expect_sorted_scans_and_seeks(&f);
    ck_assert_uint_eq(crash_env_open_handles(f.crash), 2);

    replay_buffer_clear(&f.buffer);
    ck_assert_uint_eq(crash_env_open_handles(f.crash), 1);
    tear_down(&f);
}

TEST(opening_a_missing_log_fails)
{
    static struct fixture f;
    struct prng prng = prng_make(3);
    set_up_with_random_log(&f, &prng);

    ck_status(replay_buffer_open_segment(&f.buffer, f.env, "/none"), VARVE_NOT_FOUND);
    tear_down(&f);
}

static const struct log_change {
    const char *name;
    bool truncates;
} log_changes[] = {{"byte flipped", .truncates = false}, {"file truncated", .truncates = true}};

/* The buffer copies small values, but reads those of more than 512 bytes (VALUE_BYTES_COPIED_MAX)
 * from the log again. It must not return other bytes than those that were verified. */
TEST_EACH(scan_fails_at_a_large_value_that_has_changed_in_the_log, change, log_changes)
{
    const struct extent small = {.offset = 100, .size = 10}, large = {.offset = 1000, .size = 600};
    const size_t last_byte_of_large = large.offset + large.size - 1;
    static struct fixture f;
    struct prng prng = prng_make(4);
    struct entry_iterator *it = NULL;
    set_up_with_random_log(&f, &prng);
    add(&f, varve_slice_str("a"), ENTRY_PUT, small);
    add(&f, varve_slice_str("b"), ENTRY_PUT, large);

    if (change->truncates)
        ck_assert(crash_env_truncate_file(f.crash, LOG, last_byte_of_large));
    else
        ck_assert(crash_env_flip_byte(f.crash, LOG, last_byte_of_large, 0x10));

    ck_ok(replay_buffer_sort(&f.buffer, &it));
    it->ops->seek_first(it);
    expect_at_entry(&f, it, 0); /* "a" */
    it->ops->next(it);
    ck_assert(!it->valid);
    ck_status(it->status, VARVE_CORRUPT);
    entry_iterator_free(it);
    tear_down(&f);
}
