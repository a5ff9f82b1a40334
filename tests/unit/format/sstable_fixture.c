/*
 * Creates random entries in ascending order, as the table writer needs them.
 */
#include "sstable_fixture.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "prng.h"
#include "stored.h"

void fixture_init(struct fixture *f)
{
    memset(f, 0, sizeof *f);
    tmpdir_make(&f->dir);
    f->fault = fault_env_new(env_posix());
    f->env = fault_env_env(f->fault);
    snprintf(f->path, sizeof f->path, "%s", tmpdir_path(&f->dir, "000042.sst"));
    support_fetcher_init(&f->fetcher);
    f->keys = calloc(ENTRIES_MAX, sizeof *f->keys);
    f->values = calloc(ENTRIES_MAX, sizeof *f->values);
    ck_assert(f->keys != NULL && f->values != NULL);
}

void fixture_deinit(struct fixture *f)
{
    ck_assert_uint_eq(f->fetcher.pinned, 0);
    sstable_reader_free(f->reader);
    sstable_properties_deinit(&f->written);
    ck_assert_uint_eq(fault_env_open_handles(f->fault), 0);
    fault_env_free(f->fault);
    for (size_t i = 0; i < ENTRIES_MAX; i++) {
        buf_deinit(&f->keys[i]);
        buf_deinit(&f->values[i]);
    }
    free(f->keys);
    free(f->values);
    tmpdir_remove(&f->dir);
}

void add_random_entries(struct fixture *f, struct random_entries entries)
{
    const size_t count = entries.count;
    const unsigned versions_max = entries.versions_max != 0 ? entries.versions_max : 1;
    struct prng prng = prng_make(entries.seed);
    unsigned number = 0;
    char text[64];
    while (f->count < count) {
        number += 1 + (unsigned)prng_below(&prng, 3);
        snprintf(text, sizeof text, "user/%05u%s", number, prng_chance(&prng, 30) ? "/tail" : "");
        size_t versions = 1 + prng_below(&prng, versions_max);
        for (size_t v = 0; v < versions && f->count < count; v++, f->count++) {
            enum entry_kind kind = prng_chance(&prng, 20) ? ENTRY_DELETE : ENTRY_PUT;
            set_internal_key(&f->keys[f->count], text, NEWEST_SEQUENCE - v * SEQUENCE_STEP, kind);
            uint8_t value[80];
            size_t size = prng_below(&prng, sizeof value);
            prng_bytes(&prng, value, size);
            if (kind == ENTRY_PUT)
                stored_put_make(&f->values[f->count], (struct varve_attributes){0},
                                varve_slice_of(value, size));
        }
    }
}

void add_put_of_zeros(struct fixture *f, const char *user_key, uint64_t sequence,
                      size_t stored_bytes)
{
    set_internal_key(&f->keys[f->count], user_key, sequence, ENTRY_PUT);
    ck_ok(buf_append_zeros(&f->values[f->count++], stored_bytes));
}

void add_numbered_puts(struct fixture *f, size_t count, size_t stored_bytes)
{
    for (size_t i = 0; i < count; i++) {
        char user_key[32];
        snprintf(user_key, sizeof user_key, "k%05zu", i);
        add_put_of_zeros(f, user_key, /* sequence */ 1, stored_bytes);
    }
}

size_t entries_lower_bound(const struct fixture *f, struct varve_slice target)
{
    size_t low = 0, high = f->count;
    while (low < high) {
        size_t middle = low + (high - low) / 2;
        if (entry_key_compare(buf_slice(&f->keys[middle]), target) < 0)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

enum varve_status write_table(struct fixture *f, struct layout layout)
{
    const struct sstable_writer_options options = {.file_id = FILE_ID,
                                                   .block_bytes = layout.block_bytes,
                                                   .restart_interval = 16,
                                                   .bloom_bits_per_key = layout.bloom_bits,
                                                   .compression = layout.compression,
                                                   .time_min_ms = TABLE_TIME_MIN_MS,
                                                   .time_max_ms = TABLE_TIME_MAX_MS};
    struct sstable_writer *writer = NULL;
    enum varve_status status = sstable_writer_new(f->env, f->path, &options, &writer);
    if (status != VARVE_OK)
        return status;
    for (size_t i = 0; i < f->count && status == VARVE_OK; i++)
        status =
            stored_entry_add_to_table(writer, buf_slice(&f->keys[i]), buf_slice(&f->values[i]));
    if (status == VARVE_OK) {
        ck_assert_uint_gt(sstable_writer_bytes(writer), 0);
        status = sstable_writer_finish(writer, &f->written, &f->file_bytes);
    }
    sstable_writer_free(writer);
    return status;
}

void open_table(struct fixture *f)
{
    struct varve_error error = {0};
    ck_ok(sstable_reader_open(f->env, f->path, FILE_ID, f->file_bytes, &f->reader, &error));
    ck_ok(sstable_reader_load_filter(f->reader, /* may_wait */ true, &error));
}

enum varve_status reopen_table_within(struct fixture *f, size_t room_bytes)
{
    sstable_reader_free(f->reader);
    f->reader = NULL;
    return sstable_reader_open_within(f->env, f->path, FILE_ID, f->file_bytes, room_bytes,
                                      &f->reader, NULL);
}

struct entry_iterator *new_table_iterator(struct fixture *f)
{
    struct entry_iterator *it = NULL;
    /* The fetcher has no cache, so `fill` has no effect. */
    ck_ok(sstable_iterator_new(f->reader, &f->fetcher.base, /* fill */ true, &it));
    return it;
}
