/*
 * Fuzz target: opens, scans and searches a table. Checksums reject nearly every mutation, so each
 * input is tried as it is and then again with corrected checksums.
 *
 * Large tables are also read in partitions. One seed lacks its partition map, so that the reader
 * computes valid checksums for mutated partitions.
 */
#include <stdlib.h>

#include "fix_checksums.h"
#include "format/sstable_reader.h"
#include "format/sstable_salvage.h"
#include "fuzz.h"
#include "must.h"
#include "os/memory/pages.h"
#include "small_files.h"

/* The seeds are a small table with each compression, and a partitioned one with and without its
 * map. */
bool fuzz_seed(unsigned which, struct buf *out)
{
    uint64_t file_bytes = 0;
    enum { WITH_MAP = COMPRESSION_ZSTD + 1, WITHOUT_MAP };
    if (which > WITHOUT_MAP)
        return false;
    if (which < WITH_MAP)
        small_table_make(fuzz_path(), (enum compression)which, &file_bytes);
    else
        small_table_make_partitioned(fuzz_path(), &file_bytes);
    fuzz_file_read(out);
    if (which == WITHOUT_MAP)
        small_table_hide_map(out);
    must_ok(env_remove(env_posix(), fuzz_path()));
    return true;
}

static enum varve_status fetch(struct block_fetcher *fetcher, struct sstable_reader *reader,
                               struct block_handle handle, bool fill, struct block_ref *ret)
{
    uint8_t *data = NULL;
    size_t size = 0;
    enum varve_status status = sstable_reader_read_block(reader, handle, &data, &size);
    if (status == VARVE_OK)
        *ret = (struct block_ref){.data = varve_slice_of(data, size), .pin = data};
    return status;
}

static void release(struct block_fetcher *fetcher, struct block_ref *ref)
{
    buffer_free(ref->pin);
    *ref = (struct block_ref){0};
}

static void try_value_block(struct sstable_reader *reader, struct entry_iterator *it)
{
    struct put put;
    if (entry_decode(entry_key_tag(it->key), it->value, &put) != VARVE_OK ||
        !put_has_value_block(&put))
        return;
    if (entry_iterator_read_value(it, &put) == VARVE_OK)
        must(put.value.size == put.reference.value_bytes);
    (void)!sstable_reader_verify_prefix(reader, &put.reference);
}

/* Scans must end and show only valid keys. Lookups may fail, but only as for a damaged table. */
static void scan_seek_and_get(struct sstable_reader *reader, size_t size)
{
    /* A user key of the seeds, with the tag of a tombstone with sequence 99. */
    static const uint8_t target[] = {'k', 'e', 'y', '/', '0', '0', '1', '0',
                                     0,   99,  0,   0,   0,   0,   0,   0};
    struct block_fetcher fetcher = {.fetch = fetch, .release = release};
    struct entry_iterator *it = NULL;
    must_ok(sstable_iterator_new(reader, &fetcher, /* fill */ false, &it));
    /* The reader does not check block handles across partitions, so a block may appear twice. */
    const size_t steps_max = sstable_reader_partitions(reader) != NULL ? size * size : size;
    size_t steps = 0;
    for (it->ops->seek_first(it); it->valid; it->ops->next(it), steps++) {
        must(entry_key_is_valid(it->key));
        try_value_block(reader, it);
    }
    must(steps <= steps_max);
    steps = 0;
    for (it->ops->seek_last(it); it->valid; it->ops->prev(it))
        steps++;
    must(steps <= steps_max);
    it->ops->seek(it, varve_slice_of(target, sizeof target));
    entry_iterator_free(it);

    uint64_t tag = 0;
    struct varve_slice value = {0};
    struct block_ref pin = {0};
    const uint64_t hash = size * 0x9e3779b97f4a7c15ull; /* any hash that varies with the input */
    if (sstable_reader_prefetch_filter(reader, hash) ||
        sstable_reader_load_filter(reader, /* may_wait */ true, NULL) == VARVE_OK) {
        const enum varve_status probed = sstable_reader_probe(reader, &fetcher, hash);
        must(probed == VARVE_OK || probed == VARVE_NOT_FOUND || probed == VARVE_CORRUPT);
    }
    enum varve_status status =
        sstable_reader_get(reader, &fetcher, varve_slice_of(target, sizeof target),
                           /* fill */ false, &tag, &value, &pin);
    must(status == VARVE_OK || status == VARVE_NOT_FOUND || status == VARVE_CORRUPT ||
         status == VARVE_UNSUPPORTED);
    release(&fetcher, &pin);
}

/* Reads the table as a repair does, without its index. */
static void try_without_index(struct varve_slice file)
{
    struct sstable_search search = {.file = file};
    struct block_iterator it = {0};
    if (!sstable_search_identify(file, &search.identity))
        return;

    while (sstable_search_next(&search) == VARVE_OK) {
        must(search.gap_offset + search.gap_bytes <= search.offset);
        must_ok(block_iterator_init(&it, search.block));
        for (block_iterator_seek_first(&it); it.base.valid; block_iterator_next(&it)) {
            struct put put;
            must_ok(entry_decode(entry_key_tag(it.base.key), it.base.value, &put));
            if (sstable_search_read_value(&search, &put) == VARVE_OK)
                must(put.value.size == put_value_bytes(&put));
        }
    }
    block_iterator_deinit(&it);
    sstable_search_deinit(&search);
}

static void try_table(const uint8_t *data, size_t size)
{
    struct sstable_reader *reader = NULL;
    struct varve_error error = {0};
    try_without_index(varve_slice_of(data, size));
    fuzz_file_write(data, size);
    if (sstable_reader_open(env_posix(), fuzz_path(), SMALL_TABLE_ID, size, &reader, &error) ==
        VARVE_OK)
        scan_seek_and_get(reader, size);
    sstable_reader_free(reader);
    if (sstable_reader_open_within(env_posix(), fuzz_path(), SMALL_TABLE_ID, size,
                                   /* room_bytes */ 0, &reader, &error) != VARVE_OK)
        return;
    if (sstable_reader_partitions(reader) != NULL)
        scan_seek_and_get(reader, size);
    sstable_reader_free(reader);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    try_table(data, size);
    if (size >= SSTABLE_FOOTER_BYTES) {
        struct buf fixed = {0};
        must_ok(buf_append(&fixed, data, size));
        fix_table_checksums(&fixed, SMALL_TABLE_ID);
        try_table(fixed.data, fixed.size);
        buf_deinit(&fixed);
    }
    return 0;
}
