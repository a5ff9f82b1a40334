/* A damaged table is read into memory and searched for blocks, so it does not matter which of its
 * parts are damaged. The keys of the neighboring intact blocks bound each lost range. */
#include "engine/repair/job.h"

#include "engine/table/table_open.h"
#include "format/old_formats.h"
#include "format/sstable_salvage.h"

struct salvage {
    struct repair_job *job;
    struct manifest_table meta; /* borrows its keys, which are empty if they are unknown */
    bool is_listed;             /* `meta` comes from a manifest */
    bool is_doubt;              /* what is reported is only possibly lost */
    struct sstable_search search;
    struct buf last_key; /* internal key of the last entry that was kept */
};

static bool is_damage(enum varve_status status)
{
    return status == VARVE_CORRUPT || status == VARVE_IO;
}

static struct varve_slice user_key_or_empty(struct varve_slice internal_key)
{
    return internal_key.size > 0 ? entry_user_key(internal_key) : internal_key;
}

/* Reports a table's entries between the last kept one, or else the table's start, and the internal
 * key `next` as lost. With salvage->is_doubt they are only possibly lost. */
static enum varve_status loss_report(const struct salvage *salvage, struct varve_slice next,
                                     const char *text)
{
    const struct buf *last = &salvage->last_key;
    const struct finding loss = {
        .kind = FILE_TABLE,
        .id = salvage->meta.file_id,
        .offset = salvage->search.gap_offset,
        .end_offset = salvage->search.gap_offset + salvage->search.gap_bytes,
        .text = text,
        .is_loss = !salvage->is_doubt,
        .is_doubt = salvage->is_doubt,
        .first_revision = salvage->meta.sequence_min,
        .last_revision = salvage->meta.sequence_max,
        .first_key = user_key_or_empty(buf_slice(last->size > 0 ? last : &salvage->meta.smallest)),
        .last_key = user_key_or_empty(next),
    };
    return repair_report(salvage->job, &loss);
}

/* Returns the record of a table of which only the id is known. */
static struct manifest_table table_unknown(uint64_t id)
{
    return (struct manifest_table){.file_id = id, .sequence_min = 1, .sequence_max = UINT64_MAX};
}

/* Reports the whole table as possibly lost. */
static enum varve_status doubt_report(struct repair_job *job, struct manifest_table meta,
                                      const char *text)
{
    const struct salvage salvage = {.job = job, .meta = meta, .is_doubt = true};
    return loss_report(&salvage, buf_slice(&meta.largest), text);
}

/* True if the entry is within the table's key and sequence ranges, or if those are unknown. An
 * entry outside them would break the order of the table's run. */
static bool entry_belongs(const struct manifest_table *meta, struct varve_slice key)
{
    return meta->largest.size == 0 || manifest_table_covers(meta, key);
}

/* Reports an entry whose value block is damaged, and writes a tombstone in its place, because an
 * older value of the key must not return. */
static enum varve_status damaged_value_replace(struct salvage *salvage, struct varve_slice key,
                                               const struct put *put)
{
    const uint64_t sequence = entry_tag_sequence(entry_key_tag(key));
    const struct finding loss = {
        .kind = FILE_TABLE,
        .id = salvage->meta.file_id,
        .offset = put->reference.block_offset,
        .end_offset = block_handle_end(value_block_handle(&put->reference)),
        .text = "a damaged value",
        .is_loss = true,
        .first_revision = sequence,
        .last_revision = sequence,
        .first_key = entry_user_key(key),
        .last_key = entry_user_key(key),
    };
    RETURN_UNLESS_OK(repair_report(salvage->job, &loss));

    uint8_t tombstone[ENTRY_KEY_BYTES_MAX];
    return repair_write(salvage->job, entry_tombstone_key(tombstone, key), &(struct put){0});
}

/* Copies an entry of an intact data block to the new table. A large value has a block of its own,
 * which may be damaged (VARVE_CORRUPT); only that key is lost then. */
static enum varve_status entry_keep(struct salvage *salvage, const struct entry_iterator *entry)
{
    /* A repair keeps only the newest entry of a key, so damage in an older one is no loss. */
    const struct varve_slice last = user_key_or_empty(buf_slice(&salvage->last_key));
    if (varve_slice_compare(entry_user_key(entry->key), last) == 0)
        return VARVE_OK;

    struct put put;
    RETURN_UNLESS_OK(entry_decode(entry_key_tag(entry->key), entry->value, &put));
    const enum varve_status status = sstable_search_read_value(&salvage->search, &put);
    if (status == VARVE_CORRUPT)
        return damaged_value_replace(salvage, entry->key, &put);
    RETURN_UNLESS_OK(status);
    return repair_write(salvage->job, entry->key, &put);
}

/* Copies the entries of the block that the search has found to the new table, and reports the
 * damaged blocks before it. Initializes `it`, which the caller frees. Sets `*is_foreign` if the
 * block belongs to another table. */
static enum varve_status block_keep(struct salvage *salvage, struct block_iterator *it,
                                    bool *is_foreign)
{
    RETURN_UNLESS_OK(block_iterator_init(it, salvage->search.block));
    block_iterator_seek_first(it);
    if (salvage->search.gap_bytes > 0)
        RETURN_UNLESS_OK(loss_report(salvage, it->base.key, "damaged blocks"));
    for (; it->base.valid; block_iterator_next(it)) {
        *is_foreign = !entry_belongs(&salvage->meta, it->base.key);
        if (*is_foreign)
            break;
        RETURN_UNLESS_OK(entry_keep(salvage, &it->base));
        RETURN_UNLESS_OK(buf_assign(&salvage->last_key, it->base.key));
    }
    return VARVE_OK;
}

/* Searches a damaged table for its intact data blocks, and writes their entries to a new table in
 * the same level and run. Reports the key ranges that are lost. */
static enum varve_status blocks_keep(struct salvage *salvage)
{
    enum varve_status status = VARVE_OK;
    for (bool is_foreign = false; status == VARVE_OK && !is_foreign;) {
        struct block_iterator it = {0};
        status = sstable_search_next(&salvage->search);
        if (status == VARVE_OK)
            status = block_keep(salvage, &it, &is_foreign);
        block_iterator_deinit(&it);
    }
    if (status != VARVE_OK && status != VARVE_END)
        return status;
    RETURN_UNLESS_OK(repair_write_end(salvage->job, salvage->meta.level, salvage->meta.run_id));

    /* Check that the end is there: by the table's last key or, if that is unknown, by whether the
     * search has found what follows the last data block. */
    const struct varve_slice largest = buf_slice(&salvage->meta.largest);
    if (largest.size > 0 && varve_slice_compare(buf_slice(&salvage->last_key), largest) != 0)
        return loss_report(salvage, largest, "the last blocks are damaged or missing");
    if (largest.size == 0 && !salvage->search.is_complete)
        return loss_report(salvage, largest,
                           "the end is damaged, or a crash left the table unfinished");
    return VARVE_OK;
}

/* Reads the whole file into `ret`, with zeros for unreadable sectors. A failure to open it does not
 * count as damage, but fails the repair. */
static enum varve_status content_read(struct repair_job *job, const char *path, uint64_t bytes,
                                      struct buf *ret)
{
    struct env_file *file = NULL;
    uint64_t unreadable_end = 0;
    enum varve_status status = VARVE_TOO_LARGE;
    if (bytes < SIZE_MAX)
        status = buf_reserve(ret, (size_t)bytes);
    if (status == VARVE_OK)
        status = env_open(job->files.env, path, ENV_OPEN_READ, &file);
    if (status == VARVE_OK) {
        ret->size = (size_t)bytes;
        status = env_file_salvage(file, 0, ret->data, ret->size, &unreadable_end);
        (void)env_file_close(file); /* it was only read */
    }
    if (status != VARVE_OK)
        return error_set_path(job->error, status, path, "cannot be read: %s",
                              status_reason(status));
    return VARVE_OK;
}

/* Reports a table as damaged for the reason `why`, reads its file of `bytes` into memory, and
 * writes its intact blocks to a new table. */
static enum varve_status table_salvage(struct salvage *salvage, const char *path, uint64_t bytes,
                                       const char *why)
{
    const struct finding found = {.kind = FILE_TABLE, .id = salvage->meta.file_id, .text = why};
    struct buf content = {0};
    enum varve_status status = content_read(salvage->job, path, bytes, &content);
    if (status == VARVE_OK)
        status = repair_report(salvage->job, &found);

    /* Blocks are recognized by the table's id and salt, which their checksums cover. If no manifest
     * gives these, take them from the file itself. It may be a renamed table. */
    struct sstable_identity identity = {found.id, salvage->meta.salt};
    const bool is_identified = status == VARVE_OK && !salvage->is_listed &&
                               sstable_search_identify(buf_slice(&content), &identity);
    if (is_identified && identity.file_id != found.id)
        status = doubt_report(salvage->job, salvage->meta,
                              "the table ID in the file does not match the file name");

    /* Without the salt, a block cannot be told from a value that imitates one. The search then gets
     * no content, so the whole table is reported as lost. */
    salvage->search = (struct sstable_search){
        .identity = identity,
        .old_modified_at_ms = salvage->is_listed ? old_table_modified_at_ms(&salvage->meta)
                                                 : env_wall_ms(salvage->job->files.env)};
    if (salvage->is_listed || is_identified)
        salvage->search.file = buf_slice(&content);

    /* Keep nothing of a table that the file LIVE shows to be obsolete under its real id. It could
     * bring deleted keys back. */
    const bool is_obsolete =
        is_identified && live_list_excludes(&salvage->job->live, identity.file_id);
    if (status == VARVE_OK && !is_obsolete)
        status = blocks_keep(salvage);

    sstable_search_deinit(&salvage->search);
    buf_deinit(&salvage->last_key);
    buf_deinit(&content);
    return status;
}

/* Keeps table `id` if it is intact; otherwise salvages what it can and reports the damage. `named`
 * is the table's record in the manifest, or NULL. */
static enum varve_status table_repair(struct repair_job *job, uint64_t id,
                                      const struct manifest_table *named)
{
    struct salvage salvage = {
        .job = job, .meta = named != NULL ? *named : table_unknown(id), .is_listed = named != NULL};
    struct varve_error why = {.text = "the table was in quarantine"}; /* unless a check fails */
    char path[FILENAME_BYTES_MAX];
    struct sstable_reader *reader = NULL;
    struct env_file_info info = {0};
    uint64_t blocks = 0;

    repair_raise_maxima(job, named != NULL ? named->sequence_max : 0, salvage.meta.time_max_ms);
    enum varve_status status = filename_path(path, job->files.dir, FILE_TABLE, id);
    if (status == VARVE_OK)
        status = env_info(job->files.env, path, &info);
    if (status == VARVE_NOT_FOUND)
        return loss_report(&salvage, buf_slice(&salvage.meta.largest), "the file is missing");
    RETURN_UNLESS_OK(status);

    /* Open the table and verify it. One that no manifest lists describes itself. */
    status = sstable_ends_check(job->files.env, path, &why);
    if (status == VARVE_OK)
        status = sstable_reader_open(job->files.env, path, id, info.size_bytes, &reader, &why);
    if (status == VARVE_OK && named == NULL) {
        salvage.meta = table_describe(sstable_reader_properties(reader), info.size_bytes);
        repair_raise_maxima(job, salvage.meta.sequence_max, salvage.meta.time_max_ms);
    }

    bool is_foreign =
        status == VARVE_OK && !table_matches(sstable_reader_properties(reader), &salvage.meta);
    if (status == VARVE_OK)
        status = table_verify(job->files.env, job->files.dir, &salvage.meta, &blocks, &why);

    /* Keep an intact table as it is. A table that the store had set aside as damaged (in
     * quarantine) has an entry count of 0 in the manifest. Even if it passes the checks now, it is
     * written anew like a damaged one. */
    const bool is_short = info.size_bytes < SSTABLE_FOOTER_BYTES;
    if (is_foreign)
        status = loss_report(&salvage, buf_slice(&salvage.meta.largest),
                             "the file is a table of another store");
    else if (status == VARVE_OK && salvage.meta.entry_count > 0)
        status = manifest_edit_add_table(&job->tables, &salvage.meta);
    else if (status == VARVE_OK || is_damage(status))
        status = table_salvage(&salvage, path, info.size_bytes,
                               is_short ? "too short for a table" : why.text);
    else if (why.status == status) /* no damage, but an error that ends the repair */
        *job->error = why;
    sstable_reader_free(reader);
    return status;
}

/* True if the manifest lists the table or once did, or if the table is older than the manifest. */
static bool manifest_knows(const struct repair_job *job, uint64_t id)
{
    for (size_t i = 0; job->manifest_id != 0 && i < job->replay.tables.added_count; i++)
        if (job->replay.tables.added[i].file_id == id)
            return true;
    return id < job->manifest_id;
}

/* True if a missing table may have been removed by a compaction whose manifest record is lost, so
 * that its data need not be lost. `salvaged` is the table's last intact record in the damaged
 * manifest. A gap is a place where records are lost; a record's `gaps` counts those before it. */
static bool may_be_replaced(const struct repair_job *job,
                            const struct salvaged_table_info *salvaged)
{
    const struct id_list *files = &job->files.scan.tables;

    /* A compaction that wrote no table shows only in the file LIVE, the separate list of live
     * files. Without that file (next_file_id is 0), any gap after the table's record may hide
     * one. */
    if (job->live.next_file_id == 0 && salvaged->gaps < job->salvage.gaps)
        return true;

    /* Any other compaction has left a table with a higher id that is not obsolete. Look for one
     * whose record is lost, or whose record comes after a further gap and has removed tables. */
    for (size_t i = files->count; i > 0 && files->ids[i - 1] > salvaged->file_id; i--) {
        const struct salvaged_table_info *later =
            manifest_salvage_find(&job->salvage, files->ids[i - 1]);
        if (!live_list_excludes(&job->live, files->ids[i - 1]) &&
            (later == NULL || (later->replaces_tables && later->gaps > salvaged->gaps)))
            return true;
    }
    return false;
}

/* Reports the missing tables of a store without a usable manifest. They are known from that
 * manifest's intact records (salvage), or from the file LIVE, the separate list of live files. A
 * table that a compaction may have replaced is reported only as possibly lost. */
static enum varve_status missing_report(struct repair_job *job)
{
    const char *text = "the file is missing, but a compaction may have replaced it";
    const struct id_list *files = &job->files.scan.tables;

    for (size_t i = 0; manifest_salvage_at(&job->salvage, i) != NULL; i++) {
        const struct salvaged_table_info *salvaged = manifest_salvage_at(&job->salvage, i);
        const uint64_t id = salvaged->file_id;
        if (salvaged->is_removed || id_list_has(files, id) || live_list_excludes(&job->live, id))
            continue; /* it is obsolete, or not missing */
        const struct manifest_table *meta = &job->salvage.edit.added[salvaged->table];
        if (may_be_replaced(job, salvaged))
            RETURN_UNLESS_OK(doubt_report(job, *meta, text));
        else /* this finds no file, and reports a certain loss */
            RETURN_UNLESS_OK(table_repair(job, id, meta));
    }

    /* LIVE may list a table whose manifest record is lost, but knows nothing else about it. */
    for (size_t at = 0; at < job->live.tables.size; at += sizeof(uint64_t)) {
        const uint64_t id = fixed64_decode(job->live.tables.data + at);
        const bool is_valid = id > 0 && id <= INT64_MAX;
        if (is_valid && !id_list_has(files, id) && manifest_salvage_find(&job->salvage, id) == NULL)
            RETURN_UNLESS_OK(doubt_report(job, table_unknown(id), text));
    }
    return VARVE_OK;
}

enum varve_status repair_salvage_tables(struct repair_job *job)
{
    const struct table_list *named = &job->state.version->by_id;
    const struct id_list *files = &job->files.scan.tables;
    for (size_t i = 0; i < named->count; i++)
        RETURN_UNLESS_OK(
            table_repair(job, named->tables[i]->meta.file_id, &named->tables[i]->meta));

    /* Adopt the tables that lost manifest records may have added, unless they are known to be
     * obsolete. It is unknown which tables they are newer than, so all must be merged. */
    for (size_t i = 0; job->adopts_unlisted_tables && i < files->count; i++) {
        const uint64_t id = files->ids[i];
        const struct salvaged_table_info *salvaged = manifest_salvage_find(&job->salvage, id);
        if (manifest_knows(job, id) || live_list_excludes(&job->live, id) ||
            (salvaged != NULL && salvaged->is_removed))
            continue;
        job->must_merge = true;
        const struct manifest_table *meta =
            salvaged != NULL ? &job->salvage.edit.added[salvaged->table] : NULL;
        RETURN_UNLESS_OK(table_repair(job, id, meta));
    }

    /* With a usable manifest, the first loop has reported the missing tables. */
    if (job->manifest_id != 0)
        return VARVE_OK;
    return missing_report(job);
}
