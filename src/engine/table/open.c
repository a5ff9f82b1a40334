/*
 * The manifest repeats the table's properties. Sequences, flush times and keys together identify a
 * table, so no extra id is needed.
 */
#include "engine/table/open.h"

#include "format/filename.h"

/* The entry count is not compared for a table in quarantine, whose counts in `meta` are 0. */
bool table_matches(const struct sstable_properties *found, const struct manifest_table *meta)
{
    return (meta->entry_count == 0 || meta->entry_count == found->entry_count) &&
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
        return error_set(ret_error, status, dir, STATUS_NO_OFFSET, "the path is too long");
    status = sstable_reader_open_within(env, path, meta->file_id, meta->file_bytes, room_bytes,
                                        &reader, ret_error);
    if (status == VARVE_NOT_FOUND)
        return error_set(ret_error, VARVE_CORRUPT, path, STATUS_NO_OFFSET,
                         "the table is listed in the manifest but is missing");
    if (status != VARVE_OK)
        return status;
    if (!table_matches(sstable_reader_properties(reader), meta)) {
        sstable_reader_free(reader);
        return error_set(ret_error, VARVE_CORRUPT, path, STATUS_NO_OFFSET,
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
        .entry_count = properties->entry_count,
        .tombstone_count = properties->tombstone_count,
        .expiring_count = properties->expiring_count,
        .expiry_min_s = properties->expiry_min_s,
        .expiry_max_s = properties->expiry_max_s,
        .sequence_min = properties->sequence_min,
        .sequence_max = properties->sequence_max,
        .time_min_ms = properties->time_min_ms,
        .time_max_ms = properties->time_max_ms,
        .smallest = properties->smallest,
        .largest = properties->largest,
    };
}
