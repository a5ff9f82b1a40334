/*
 * The random salt identifies a table. The manifest also repeats the table's properties, and the
 * engine relies on them without opening the file. So they are compared too.
 */
#include "engine/table/table_open.h"

#include <stdlib.h>

#include "base/hash.h"
#include "base/text/log_escape.h"
#include "format/filename.h"
#include "os/memory/pages.h"

/* The entry count is not compared for a table in quarantine, whose counts in `meta` are 0. */
bool table_matches(const struct sstable_properties *found, const struct manifest_table *meta)
{
    return meta->salt == found->salt &&
           (meta->entry_count == 0 || meta->entry_count == found->entry_count) &&
           meta->sequence_min == found->sequence_min && meta->sequence_max == found->sequence_max &&
           meta->time_min_ms == found->time_min_ms && meta->time_max_ms == found->time_max_ms &&
           varve_slice_compare(buf_slice(&meta->smallest), buf_slice(&found->smallest)) == 0 &&
           varve_slice_compare(buf_slice(&meta->largest), buf_slice(&found->largest)) == 0;
}

enum varve_status table_open(struct env *env, const char *dir, const struct manifest_table *meta,
                             struct sstable_reader **ret_reader, struct varve_error *ret_error)
{
    return table_open_within(env, dir, meta, SIZE_MAX, ret_reader, ret_error);
}

enum varve_status table_open_within(struct env *env, const char *dir,
                                    const struct manifest_table *meta, size_t room_bytes,
                                    struct sstable_reader **ret_reader,
                                    struct varve_error *ret_error)
{
    char path[FILENAME_BYTES_MAX];
    struct sstable_reader *reader = NULL;
    enum varve_status status = filename_path(path, dir, FILE_TABLE, meta->file_id);
    if (status != VARVE_OK)
        return error_set_path(ret_error, status, dir, "the path is too long");
    status = sstable_reader_open_within(env, path, meta->file_id, meta->file_bytes, room_bytes,
                                        &reader, ret_error);
    if (status == VARVE_NOT_FOUND) /* a caller could take that for a missing key */
        return error_set_path(ret_error, VARVE_CORRUPT, path,
                              "the table is listed in the manifest but is missing");
    if (status != VARVE_OK)
        return status;

    if (!table_matches(sstable_reader_properties(reader), meta)) {
        sstable_reader_free(reader);
        return error_set_path(ret_error, VARVE_CORRUPT, path,
                              "the table does not match the manifest: the file comes from another "
                              "store, or from an older copy of this one");
    }
    *ret_reader = reader;
    return VARVE_OK;
}

struct manifest_table table_describe(const struct sstable_properties *properties,
                                     uint64_t file_bytes)
{
    return (struct manifest_table){
        .file_bytes = file_bytes,
        .file_id = properties->file_id,
        .salt = properties->salt,
        .entry_count = properties->entry_count,
        .tombstone_count = properties->tombstone_count,
        .expiring_count = properties->expiring_count,
        .expiry_min_ms = properties->expiry_min_ms,
        .expiry_max_ms = properties->expiry_max_ms,
        .sequence_min = properties->sequence_min,
        .sequence_max = properties->sequence_max,
        .time_min_ms = properties->time_min_ms,
        .time_max_ms = properties->time_max_ms,
        .smallest = properties->smallest,
        .largest = properties->largest,
    };
}

/*
 * Verification. It reads blocks from the file, not from the cache, because they may be damaged only
 * on disk.
 */

/* Reads a block from the file into memory of its own, which direct_release frees. Counts the block,
 * or records its offset if the read fails. There is no cache, so `fill` is ignored. */
static enum varve_status direct_fetch(struct block_fetcher *fetcher, struct sstable_reader *reader,
                                      struct block_handle handle, bool fill, struct block_ref *ret)
{
    struct direct_fetcher *direct = (struct direct_fetcher *)(void *)fetcher;
    uint8_t *data = NULL;
    size_t size = 0;
    enum varve_status status = sstable_reader_read_block(reader, handle, &data, &size);
    if (status != VARVE_OK) {
        direct->failed_offset = handle.offset;
        return status;
    }
    direct->blocks++;
    *ret = (struct block_ref){.data = varve_slice_of(data, size), .pin = data, .was_read = true};
    return VARVE_OK;
}

static void direct_release(struct block_fetcher *fetcher, struct block_ref *ref)
{
    buffer_free(ref->pin);
    *ref = (struct block_ref){0};
}

struct direct_fetcher direct_fetcher_make(void)
{
    return (struct direct_fetcher){.base = {.fetch = direct_fetch, .release = direct_release},
                                   .failed_offset = STATUS_NO_OFFSET};
}

/* The state of table_verify. The counts are those of the entries that it has read so far. */
struct verification {
    const char *path;
    const struct manifest_table *meta;
    const struct sstable_reader *reader;
    const struct direct_fetcher *fetcher;
    struct varve_error *error;
    struct buf last_key;
    uint64_t entries, tombstones, expiring;
};

static enum varve_status entry_damage(const struct verification *check, const char *what)
{
    return error_set_path(check->error, VARVE_CORRUPT, check->path,
                          "entry %" PRIu64 " of the table: %s", check->entries, what);
}

/* Verifies the current entry's large value, which has a block of its own: reads that block, and
 * checks the prefix that precedes it in the file. A failure names the key and the damaged part. */
static enum varve_status value_check(struct verification *check, struct entry_iterator *it,
                                     struct put *put)
{
    const char *part = "the value";
    enum varve_status status = entry_iterator_read_value(it, put);
    if (status == VARVE_OK) {
        part = "the prefix of the value";
        status = sstable_reader_verify_prefix(check->reader, &put->reference);
    }
    if (status == VARVE_OK)
        return VARVE_OK;

    char key[256];
    const size_t key_size = escape_write(key, sizeof key, entry_user_key(it->key), ESCAPE_TEXT);
    return error_set_at(check->error, status, check->path, put->reference.block_offset,
                        "%s of the key \"%.*s\": %s", part, (int)key_size, key,
                        status_reason(status));
}

/* Verifies the iterator's current entry against the previous one, the table's record in the
 * manifest, and the Bloom filter. Then counts it, and remembers its key for the next call. */
static enum varve_status entry_check(struct verification *check, struct entry_iterator *it)
{
    if (!entry_key_is_valid(it->key))
        return entry_damage(check, "its key is malformed");
    struct varve_slice last = buf_slice(&check->last_key);
    uint64_t tag = entry_key_tag(it->key);
    uint64_t sequence = entry_tag_sequence(tag);
    if (check->entries == 0 && varve_slice_compare(it->key, buf_slice(&check->meta->smallest)) != 0)
        return entry_damage(check, "the first key differs from the smallest key in the manifest");
    if (check->entries > 0 && entry_key_compare(last, it->key) >= 0)
        return entry_damage(check, "its key is out of order");
    if (sequence < check->meta->sequence_min || sequence > check->meta->sequence_max)
        return entry_damage(check, "its sequence is outside the range in the manifest");
    if (!sstable_reader_may_contain(check->reader, hash_slice(entry_user_key(it->key))))
        return entry_damage(check, "its key is missing from the Bloom filter");

    struct put put;
    enum varve_status status = entry_decode(tag, it->value, &put);
    if (status != VARVE_OK)
        return error_set_path(check->error, status, check->path,
                              "entry %" PRIu64 " of the table: its attributes: %s", check->entries,
                              varve_status_text(status));
    if (put_has_value_block(&put))
        RETURN_UNLESS_OK(value_check(check, it, &put));

    if (entry_tag_kind(tag) == ENTRY_DELETE)
        check->tombstones++;
    if (put.attributes.expires_at_ms != 0)
        check->expiring++;
    check->entries++;
    return buf_assign(&check->last_key, it->key);
}

/* Reads and verifies all entries of the table. Then checks that their numbers and the last key are
 * those in the manifest. */
static enum varve_status entries_check(struct verification *check, struct entry_iterator *it)
{
    for (it->ops->seek_first(it); it->valid; it->ops->next(it))
        RETURN_UNLESS_OK(entry_check(check, it));
    if (it->status != VARVE_OK)
        return error_set_at(check->error, it->status, check->path, check->fetcher->failed_offset,
                            "the block after entry %" PRIu64 " of the table: %s", check->entries,
                            status_reason(it->status));

    bool counted = check->meta->entry_count != 0; /* quarantined tables have no counts */
    if (counted && (check->entries != check->meta->entry_count ||
                    check->tombstones != check->meta->tombstone_count ||
                    check->expiring != check->meta->expiring_count))
        return error_set_path(
            check->error, VARVE_CORRUPT, check->path,
            "the number or kinds of entries differ: the table has %" PRIu64 " entries "
            "(%" PRIu64 " tombstones, %" PRIu64 " expiring), but "
            "the manifest says %" PRIu64 " (%" PRIu64 ", %" PRIu64 ")",
            check->entries, check->tombstones, check->expiring, check->meta->entry_count,
            check->meta->tombstone_count, check->meta->expiring_count);

    if (varve_slice_compare(buf_slice(&check->last_key), buf_slice(&check->meta->largest)) != 0)
        return entry_damage(check, "the last key differs from the largest key in the manifest");
    return VARVE_OK;
}

enum varve_status table_verify(struct env *env, const char *dir, const struct manifest_table *meta,
                               uint64_t *ret_blocks, struct varve_error *ret_error)
{
    struct direct_fetcher direct = direct_fetcher_make(); /* bypasses the block cache */
    struct sstable_reader *reader = NULL;
    struct entry_iterator *it = NULL;

    /* Check that the file's header and footer agree. If the path is too long, table_open says
     * so. */
    char path[FILENAME_BYTES_MAX];
    if (filename_path(path, dir, FILE_TABLE, meta->file_id) == VARVE_OK)
        RETURN_UNLESS_OK(sstable_ends_check(env, path, ret_error));
    RETURN_UNLESS_OK(table_open(env, dir, meta, &reader, ret_error));

    struct verification check = {.path = sstable_reader_path(reader),
                                 .meta = meta,
                                 .reader = reader,
                                 .fetcher = &direct,
                                 .error = ret_error};
    enum varve_status status = sstable_reader_load_filter(reader, /* may_wait */ true, ret_error);
    if (status == VARVE_OK)
        status = sstable_iterator_new(reader, &direct.base, /* fill */ false, &it);
    if (status == VARVE_OK)
        status = entries_check(&check, it);
    if (status == VARVE_OK)
        status = sstable_reader_verify_map(reader, ret_error);

    *ret_blocks += direct.blocks;
    entry_iterator_free(it);
    sstable_reader_free(reader);
    buf_deinit(&check.last_key);
    return status;
}
