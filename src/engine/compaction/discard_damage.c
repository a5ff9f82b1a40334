/* A table is replaced in four steps:
 *
 * 1. Read the file once, and find its intact blocks without the index. Between them lie the gaps.
 * 2. For each key of an older table that may have had an entry in a gap, make a tombstone with the
 *    sequence after that of the older entry.
 * 3. Merge the intact blocks and the tombstones into the table's own run. An entry whose value
 *    block is damaged becomes a tombstone too.
 * 4. Put a report and the damaged file in lost/, and only then install the edit.
 */
#include "engine/compaction/discard_damage.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/hash.h"
#include "base/minmax.h"
#include "base/text/log_escape.h"
#include "engine/compaction/merge.h"
#include "engine/compaction/neighbor_runs.h"
#include "engine/compaction/quarantine.h"
#include "engine/core/damage_report.h"
#include "engine/picker/compaction_units.h"
#include "engine/table/merge_iterator.h"
#include "engine/table/table_open.h"
#include "format/sstable_salvage.h"

/* The report lists deleted keys until it has this size. */
#define KEY_LIST_BYTES_MAX ((size_t)16 << 20)

/* The user keys whose entries may have been in damaged bytes. The bounds are inclusive. */
struct gap {
    struct buf first_key, last_key;
    uint64_t first_tag; /* of the last readable entry before the gap, with `first_key`; 0: none */
    bool last_key_is_intact; /* no entry of `last_key` is lost */
    uint64_t keys_deleted;
    uint64_t sequence; /* only for a damaged value: that of its entry */
};

struct discard {
    struct running_compactions *all;
    const struct table *table;
    struct read_state *read_state;
    bool is_preview;
    struct buf file;               /* empty if it is missing, or the file of another table */
    struct sstable_reader *reader; /* NULL if the table cannot be opened */
    bool has_filter;
    struct buf gaps;           /* an array of struct gap, in key order */
    struct buf damaged_values; /* the same, each with the one key; only for the reports */
    struct buf key_list;
    uint64_t skipped;
};

static size_t gap_count(const struct discard *discard)
{
    return discard->gaps.size / sizeof(struct gap);
}

static struct gap *gap_at(const struct discard *discard, size_t at)
{
    return (struct gap *)(void *)discard->gaps.data + at;
}

/* The losses are the gaps, and then the damaged values. */
static size_t loss_count(const struct discard *discard)
{
    return gap_count(discard) + discard->damaged_values.size / sizeof(struct gap);
}

static struct gap *loss_at(const struct discard *discard, size_t at)
{
    if (at < gap_count(discard))
        return gap_at(discard, at);
    return (struct gap *)(void *)discard->damaged_values.data + (at - gap_count(discard));
}

static bool key_equals(const struct buf *bound, struct varve_slice key)
{
    return varve_slice_compare(buf_slice(bound), key) == 0;
}

/*
 * The intact blocks, as a forward iterator.
 */

struct block_walk {
    struct entry_iterator base;
    const struct discard *discard;
    struct sstable_search search;
    struct block_iterator block;
    bool follows_damage; /* the current entry is the first after damaged bytes */
    size_t next_gap;     /* the first gap that does not end before the current key */
    struct put put;      /* the current entry with its value; see walk_read */
    uint8_t tombstone[ENTRY_KEY_BYTES_MAX];
};

/* False for an entry outside the ranges in the manifest, which would break the order of the run. */
static bool entry_belongs(const struct manifest_table *meta, struct varve_slice key)
{
    const uint64_t sequence = entry_tag_sequence(entry_key_tag(key));
    return sequence >= meta->sequence_min && sequence <= meta->sequence_max &&
           entry_key_compare(key, buf_slice(&meta->smallest)) >= 0 &&
           entry_key_compare(key, buf_slice(&meta->largest)) <= 0;
}

/* Makes the block iterator's entry the walk's current one. If the block has ended, takes the first
 * entry of the next intact block, and sets `follows_damage` if damaged bytes lie before that. */
static void walk_load_entry(struct block_walk *walk)
{
    const struct entry_iterator *entry = &walk->block.base;
    enum varve_status status = VARVE_OK;
    walk->follows_damage = false;
    while (status == VARVE_OK && !entry->valid) {
        status = sstable_search_next(&walk->search);
        if (status == VARVE_OK)
            status = block_iterator_init(&walk->block, walk->search.block);
        if (status == VARVE_OK)
            block_iterator_seek_first(&walk->block);
        walk->follows_damage = walk->search.gap_bytes > 0;
    }
    walk->base.valid = status == VARVE_OK && entry_belongs(&walk->discard->table->meta, entry->key);
    walk->base.status = status == VARVE_END ? VARVE_OK : status; /* VARVE_END: no block is left */
    walk->base.key = entry->key;
    walk->base.value = entry->value;
}

static void walk_step(struct block_walk *walk)
{
    block_iterator_next(&walk->block);
    walk_load_entry(walk);
}

/* True if a newer entry of the current key may have been lost in a gap (a damaged part of the
 * table). The current entry must then be dropped. Keys ascend, so it also advances `next_gap`. */
static bool walk_is_outdated(struct block_walk *walk)
{
    const struct varve_slice key = entry_user_key(walk->base.key);
    for (; walk->next_gap < gap_count(walk->discard); walk->next_gap++) {
        const struct gap *gap = gap_at(walk->discard, walk->next_gap);
        const int order = varve_slice_compare(key, buf_slice(&gap->last_key));
        if (order > 0)
            continue;

        /* Entries of a key are stored newest first. So only the last key of a gap can have lost
         * entries that are newer than an intact one. The exception is an entry that lies before the
         * gap, in a key that spans all of it: that entry is newer than the lost ones. */
        const bool precedes_gap = gap->first_tag != 0 && key_equals(&gap->first_key, key) &&
                                  entry_key_tag(walk->base.key) >= gap->first_tag;
        return order == 0 && !gap->last_key_is_intact && !precedes_gap;
    }
    return false;
}

/* Decodes the current entry and reads its value. VARVE_CORRUPT: the value block is damaged. */
static enum varve_status walk_read(struct block_walk *walk)
{
    RETURN_UNLESS_OK(entry_decode(entry_key_tag(walk->base.key), walk->base.value, &walk->put));
    return sstable_search_read_value(&walk->search, &walk->put);
}

/* Skips entries whose newer version may be lost, and reads the value of the next one. If that value
 * is damaged, shows a tombstone in its place, so that no older value becomes visible. */
static void walk_skip_to_kept(struct block_walk *walk)
{
    while (walk->base.valid && walk_is_outdated(walk))
        walk_step(walk);
    if (!walk->base.valid)
        return;

    const enum varve_status status = walk_read(walk);
    if (status == VARVE_CORRUPT) {
        walk->base.key = entry_tombstone_key(walk->tombstone, walk->base.key);
        walk->base.value = varve_slice_of(NULL, 0);
    } else if (status != VARVE_OK) {
        walk->base.valid = false;
        walk->base.status = status;
    }
}

static enum varve_status walk_read_value(struct entry_iterator *base, struct put *put)
{
    put->value = container_of(base, struct block_walk, base)->put.value;
    return VARVE_OK;
}

static void walk_seek_first(struct entry_iterator *base)
{
    struct block_walk *walk = container_of(base, struct block_walk, base);
    walk_load_entry(walk);
    walk_skip_to_kept(walk);
}

static void walk_next(struct entry_iterator *base)
{
    struct block_walk *walk = container_of(base, struct block_walk, base);
    walk_step(walk);
    walk_skip_to_kept(walk);
}

static void walk_deinit(struct entry_iterator *base)
{
    struct block_walk *walk = container_of(base, struct block_walk, base);
    block_iterator_deinit(&walk->block);
    sstable_search_deinit(&walk->search);
}

/* Returns an iterator over the intact entries of the table, for a single pass. entry_iterator_free
 * frees what it allocates, but not the struct. */
static struct block_walk walk_make(const struct discard *discard)
{
    static const struct entry_iterator_ops ops = {.seek_first = walk_seek_first,
                                                  .next = walk_next,
                                                  .free = walk_deinit,
                                                  .read_value = walk_read_value};
    const struct manifest_table *meta = &discard->table->meta;
    return (struct block_walk){
        .base.ops = &ops,
        .discard = discard,
        .search = {.identity = {meta->file_id, meta->salt}, .file = buf_slice(&discard->file)}};
}

/*
 * The gaps.
 */

/* True if the table's index shows that no earlier block has an entry of this user key. False also
 * if the index cannot be read. */
static bool entry_is_newest(const struct discard *discard, struct varve_slice internal_key)
{
    if (discard->reader == NULL)
        return false;
    const struct sstable_index *index = sstable_reader_index(discard->reader);
    const struct varve_slice key = entry_user_key(internal_key);
    uint8_t newest[ENTRY_KEY_BYTES_MAX];
    memcpy(newest, key.data, key.size);
    fixed64_encode(newest + key.size,
                   entry_tag(discard->table->meta.sequence_max, ENTRY_KIND_SEEK));
    return index != NULL && sstable_index_find(index, varve_slice_of(newest, internal_key.size)) ==
                                sstable_index_find(index, internal_key);
}

/* Records a gap, the range of user keys that may have had entries in a stretch of damaged bytes.
 * `before` and `after` are the internal keys of the intact entries on either side; an empty one
 * stands for that end of the table. */
static enum varve_status gap_add(struct discard *discard, struct varve_slice before,
                                 struct varve_slice after)
{
    const size_t count = gap_count(discard);
    const struct varve_slice first = before.size > 0 ? before : table_smallest(discard->table);
    const struct varve_slice last = after.size > 0 ? after : table_largest(discard->table);
    struct gap *previous = count > 0 ? gap_at(discard, count - 1) : NULL;
    struct gap gap = {.first_tag = before.size > 0 ? entry_key_tag(before) : 0,
                      .last_key_is_intact = after.size > 0 && entry_is_newest(discard, after)};

    /* If this gap begins in a key of which the previous one has lost entries, extend that gap. */
    if (previous != NULL && !previous->last_key_is_intact &&
        key_equals(&previous->last_key, entry_user_key(first))) {
        previous->last_key_is_intact = gap.last_key_is_intact;
        return buf_assign(&previous->last_key, entry_user_key(last));
    }

    RETURN_UNLESS_OK(buf_append(&discard->gaps, &gap, sizeof gap));
    RETURN_UNLESS_OK(buf_assign(&gap_at(discard, count)->first_key, entry_user_key(first)));
    return buf_assign(&gap_at(discard, count)->last_key, entry_user_key(last));
}

static enum varve_status damaged_value_add(struct discard *discard, struct varve_slice internal_key)
{
    const struct gap added = {.sequence = entry_tag_sequence(entry_key_tag(internal_key))};
    RETURN_UNLESS_OK(buf_append(&discard->damaged_values, &added, sizeof added));

    struct gap *loss = loss_at(discard, loss_count(discard) - 1);
    RETURN_UNLESS_OK(buf_assign(&loss->first_key, entry_user_key(internal_key)));
    return buf_assign(&loss->last_key, entry_user_key(internal_key));
}

/* Reads all intact entries of the damaged table, and records what is lost: the gaps between them,
 * and the values whose blocks are damaged. */
static enum varve_status losses_find(struct discard *discard)
{
    struct block_walk walk = walk_make(discard);
    struct buf last = {0};
    enum varve_status status = VARVE_OK;
    for (walk_load_entry(&walk); status == VARVE_OK && walk.base.valid; walk_step(&walk)) {
        if (walk.follows_damage)
            status = gap_add(discard, buf_slice(&last), walk.base.key);
        if (status == VARVE_OK)
            status = buf_assign(&last, walk.base.key);
        if (status == VARVE_OK)
            status = walk_read(&walk);
        if (status == VARVE_CORRUPT) /* the entry is intact, but its value block is not */
            status = damaged_value_add(discard, walk.base.key);
    }

    if (status == VARVE_OK)
        status = walk.base.status;

    /* If the intact entries end before the table's last key, the rest is a gap too. */
    if (status == VARVE_OK && !key_equals(&last, table_largest(discard->table)))
        status = gap_add(discard, buf_slice(&last), (struct varve_slice){0});
    walk_deinit(&walk.base);
    buf_deinit(&last);
    return status;
}

/* Opens the damaged table for its index and its Bloom filter. Damage in these is no failure:
 * discard->reader stays NULL, or `has_filter` false. Sets *ret_is_foreign if the file is an intact
 * table, but not the one that the manifest describes. */
static enum varve_status reader_open(struct discard *discard, const char *path, uint64_t bytes,
                                     bool *ret_is_foreign)
{
    const struct manifest_table *meta = &discard->table->meta;
    struct env *env = discard->all->core->env;
    enum varve_status status = sstable_ends_check(env, path, NULL);
    if (status == VARVE_OK)
        status = sstable_reader_open(env, path, meta->file_id, bytes, &discard->reader, NULL);

    *ret_is_foreign =
        status == VARVE_OK && !table_matches(sstable_reader_properties(discard->reader), meta);
    if (status == VARVE_OK && !*ret_is_foreign) {
        status = sstable_reader_load_filter(discard->reader, /* may_wait */ true, NULL);
        discard->has_filter = status == VARVE_OK;
    }
    return status_is_damage(status) ? VARVE_OK : status;
}

/* Reads the damaged table into discard->file. That stays empty if the file is missing or belongs to
 * another table. A file that exists but cannot be opened is a failure, not a loss, because only its
 * permissions may be wrong. */
static enum varve_status file_read(struct discard *discard)
{
    struct core *core = discard->all->core;
    char path[FILENAME_BYTES_MAX];
    struct env_file_info info = {0};
    struct env_file *file = NULL;
    uint64_t unreadable_end = 0;
    bool is_foreign = false;
    enum varve_status status =
        filename_path(path, core->dir, FILE_TABLE, discard->table->meta.file_id);
    if (status == VARVE_OK)
        status = env_info(core->env, path, &info);
    if (status == VARVE_OK)
        status = reader_open(discard, path, info.size_bytes, &is_foreign);
    if (status == VARVE_NOT_FOUND) /* all of the table's entries are lost */
        return VARVE_OK;
    if (status != VARVE_OK || is_foreign)
        return status;

    /* Unreadable sectors are read as zeros, so their blocks count as damaged. */
    const size_t bytes = (size_t)min_u64(info.size_bytes, discard->table->meta.file_bytes);
    RETURN_UNLESS_OK(buf_reserve(&discard->file, bytes));
    RETURN_UNLESS_OK(env_needed(env_open(core->env, path, ENV_OPEN_READ, &file)));
    discard->file.size = bytes;
    status = env_file_salvage(file, 0, discard->file.data, bytes, &unreadable_end);
    (void)env_file_close(file); /* it was only read */
    return status;
}

/*
 * The tombstones, as a forward iterator.
 */

struct tombstones {
    struct entry_iterator base;
    struct discard *discard;
    struct entry_iterator *older, *newer; /* all entries below the table, and all above it */
    size_t gap;                           /* the index of the gap that `older` is in */
    struct buf key;    /* the tombstone of the last older key that was looked at */
    struct buf target; /* for seeks */
};

/* Makes the iterator of a run skip what it cannot read. For struct neighbor_runs. */
static bool child_skip_damage(void *context, const struct run *run, struct entry_iterator *child)
{
    struct discard *discard = context;
    if (run != NULL)
        run_iterator_skip_damage(child, &discard->skipped);
    return true;
}

/* Opens an iterator over the runs that are older than the damaged table or, if `older` is false,
 * over the memtables and the newer runs. */
static enum varve_status neighbors_open(struct discard *discard, bool older,
                                        struct entry_iterator **ret_iterator)
{
    /* Damage among the newer entries can be skipped, because they only make the report more exact.
     * But an older entry that is overlooked would get no tombstone, and become visible. */
    const bool skips_damage = !older || discard->is_preview;
    const struct neighbor_runs neighbors = {.tables = discard->all->tables,
                                            .version = discard->read_state->version,
                                            .memtables = older ? NULL : discard->read_state,
                                            .table = discard->table,
                                            .older = older,
                                            .prepare = skips_damage ? child_skip_damage : NULL,
                                            .context = discard};
    RETURN_UNLESS_OK(neighbor_runs_open(&neighbors, ret_iterator));
    if (*ret_iterator == NULL) /* there are no such runs, so return an empty iterator */
        return merge_iterator_new(NULL, 0, ret_iterator);
    return VARVE_OK;
}

static enum varve_status key_make(struct buf *key, struct varve_slice user_key, uint64_t tag)
{
    RETURN_UNLESS_OK(buf_assign(key, user_key));
    return buf_append_fixed64(key, tag);
}

static enum varve_status tombstones_seek(struct tombstones *it, struct entry_iterator *in,
                                         struct varve_slice user_key)
{
    RETURN_UNLESS_OK(key_make(&it->target, user_key, UINT64_MAX));
    in->ops->seek(in, buf_slice(&it->target));
    return in->status;
}

/* Counts a key that gets a tombstone as lost in `gap`, and lists it for the report. Does neither if
 * readers cannot see the key's older value anyway. */
static enum varve_status deleted_key_report(struct tombstones *it, struct gap *gap,
                                            struct varve_slice key)
{
    /* The damaged table has an intact newer entry of the key, just before the gap. */
    if (gap->first_tag != 0 && key_equals(&gap->first_key, key))
        return VARVE_OK;

    /* A range tombstone hides the older value, or a newer run or memtable has the key. */
    if (tombstone_view_hides(read_state_ranges(it->discard->read_state, ENTRY_SEQUENCE_MAX), key,
                             entry_tag_sequence(entry_key_tag(it->older->key))))
        return VARVE_OK;
    RETURN_UNLESS_OK(tombstones_seek(it, it->newer, key));
    if (it->newer->valid && varve_slice_compare(entry_user_key(it->newer->key), key) == 0)
        return VARVE_OK;

    gap->keys_deleted++;
    struct buf *list = &it->discard->key_list;
    if (it->discard->is_preview || list->size >= KEY_LIST_BYTES_MAX)
        return VARVE_OK;
    char text[4 * VARVE_KEY_BYTES_MAX]; /* an escaped byte takes up to four */
    const size_t size = escape_write(text, sizeof text, key, ESCAPE_TEXT);
    return buf_append_format(list, "deleted: \"%.*s\"\n", (int)size, text);
}

/* True if the damaged table may have had a newer entry for the current put of `older`. */
static bool older_was_hidden(const struct tombstones *it)
{
    const struct discard *discard = it->discard;
    const uint64_t tag = entry_key_tag(it->older->key);
    return entry_tag_kind(tag) != ENTRY_DELETE &&
           entry_tag_sequence(tag) < discard->table->meta.sequence_max &&
           (!discard->has_filter ||
            sstable_reader_may_contain(discard->reader,
                                       hash_slice(entry_user_key(it->older->key))));
}

static bool discard_is_cancelled(void *context)
{
    const struct discard *discard = context;
    struct core *core = discard->all->core;
    if (discard->is_preview) /* it runs on the caller's thread */
        return core_check_interrupted(core) != VARVE_OK;
    return core_is_closing(core);
}

/* True if `older` is past all keys that may have lost entries in the gap. */
static bool older_is_past(const struct entry_iterator *older, const struct gap *gap)
{
    if (!older->valid)
        return true;
    const int order = varve_slice_compare(entry_user_key(older->key), buf_slice(&gap->last_key));
    return order > 0 || (order == 0 && gap->last_key_is_intact);
}

/* Does one step of the search for older values that the loss would uncover. These are the entries
 * of older runs (it->older) that lie in a gap, a key range that the damaged table has lost. Moves
 * to the next such entry, or to the next gap. Sets *ret_found if the entry that it leaves needs a
 * tombstone, whose internal key is then in it->key. */
static enum varve_status tombstones_step(struct tombstones *it, bool *ret_found)
{
    struct entry_iterator *older = it->older;
    struct gap *gap = gap_at(it->discard, it->gap);
    if (older_is_past(older, gap)) {
        it->gap++;
        if (it->gap == gap_count(it->discard))
            return VARVE_OK;
        return tombstones_seek(it, older, buf_slice(&gap_at(it->discard, it->gap)->first_key));
    }
    if (discard_is_cancelled(it->discard))
        return VARVE_CANCELLED;

    /* Only the newest of a key's older entries needs a tombstone. The tombstone gets that entry's
     * sequence plus one, the lowest that the lost entry can have had. */
    const struct varve_slice key = entry_user_key(older->key);
    const bool is_new_key =
        it->key.size == 0 || varve_slice_compare(entry_user_key(buf_slice(&it->key)), key) < 0;
    if (is_new_key) {
        const uint64_t sequence = entry_tag_sequence(entry_key_tag(older->key));
        *ret_found = older_was_hidden(it);
        RETURN_UNLESS_OK(key_make(&it->key, key, entry_tag(sequence + 1, ENTRY_DELETE)));
        if (*ret_found)
            RETURN_UNLESS_OK(deleted_key_report(it, gap, key));
    }

    older->ops->next(older);
    return older->status;
}

static void tombstones_next(struct entry_iterator *base)
{
    struct tombstones *it = container_of(base, struct tombstones, base);
    bool found = false;
    while (base->status == VARVE_OK && !found && it->gap < gap_count(it->discard))
        base->status = tombstones_step(it, &found);
    base->valid = base->status == VARVE_OK && found;
    base->key = buf_slice(&it->key);
}

static void tombstones_seek_first(struct entry_iterator *base)
{
    struct tombstones *it = container_of(base, struct tombstones, base);
    base->status = neighbors_open(it->discard, /* older */ true, &it->older);
    if (base->status == VARVE_OK)
        base->status = neighbors_open(it->discard, /* older */ false, &it->newer);
    if (base->status == VARVE_OK && gap_count(it->discard) > 0)
        base->status =
            tombstones_seek(it, it->older, buf_slice(&gap_at(it->discard, 0)->first_key));
    tombstones_next(base);
}

static void tombstones_free(struct entry_iterator *base)
{
    struct tombstones *it = container_of(base, struct tombstones, base);
    entry_iterator_free(it->older);
    entry_iterator_free(it->newer);
    buf_deinit(&it->key);
    buf_deinit(&it->target);
}

/* Returns an iterator over the tombstones that replace the lost entries, for a single pass.
 * entry_iterator_free frees what it allocates, but not the struct. */
static struct tombstones tombstones_make(struct discard *discard)
{
    static const struct entry_iterator_ops ops = {
        .seek_first = tombstones_seek_first, .next = tombstones_next, .free = tombstones_free};
    return (struct tombstones){.base.ops = &ops, .discard = discard};
}

/*
 * Reports.
 */

/* Returns the public description of the loss with this index. It borrows the keys. */
static struct varve_loss loss_describe(const struct discard *discard, size_t at)
{
    const struct manifest_table *meta = &discard->table->meta;
    const struct gap *gap = loss_at(discard, at);
    const bool is_value = at >= gap_count(discard);
    return (struct varve_loss){.table = meta->file_id,
                               .first_revision = is_value ? gap->sequence : meta->sequence_min,
                               .last_revision = is_value ? gap->sequence : meta->sequence_max,
                               .keys_deleted = gap->keys_deleted,
                               .first_key = buf_slice(&gap->first_key),
                               .last_key = buf_slice(&gap->last_key)};
}

/* Appends all losses of the table to `losses`, or none on failure. Each is a struct varve_loss
 * followed by the bytes of its two keys, which discard_losses_each puts together again. */
static enum varve_status losses_append(const struct discard *discard, struct buf *losses)
{
    struct buf added = {0};
    enum varve_status status = VARVE_OK;
    for (size_t i = 0; status == VARVE_OK && i < loss_count(discard); i++) {
        const struct varve_loss loss = loss_describe(discard, i);
        status = buf_append(&added, &loss, sizeof loss);
        if (status == VARVE_OK)
            status = buf_append_slice(&added, loss.first_key);
        if (status == VARVE_OK)
            status = buf_append_slice(&added, loss.last_key);
    }
    if (status == VARVE_OK)
        status = buf_append_slice(losses, buf_slice(&added)); /* all of them, or none */
    buf_deinit(&added);
    return status;
}

void discard_losses_each(struct varve_slice losses, varve_loss_fn each, void *context)
{
    for (size_t at = 0; at < losses.size;) {
        struct varve_loss loss;
        memcpy(&loss, losses.data + at, sizeof loss);
        loss.first_key.data = losses.data + at + sizeof loss;
        loss.last_key.data = loss.first_key.data + loss.first_key.size;
        at += sizeof loss + loss.first_key.size + loss.last_key.size;
        each(context, &loss);
    }
}

/* Writes a report to lost/: a line for each gap and each damaged value, and then the keys whose
 * older values were deleted. */
static enum varve_status report_write(const struct discard *discard)
{
    const struct manifest_table *meta = &discard->table->meta;
    struct buf report = {0};
    enum varve_status status = VARVE_OK;
    for (size_t i = 0; status == VARVE_OK && i < loss_count(discard); i++) {
        const struct varve_loss loss = loss_describe(discard, i);
        char text[80] = "a damaged value is discarded";
        if (i < gap_count(discard))
            snprintf(text, sizeof text, "discarded, and %" PRIu64 " older values deleted",
                     loss.keys_deleted);
        const struct finding finding = {.kind = FILE_TABLE,
                                        .id = meta->file_id,
                                        .text = text,
                                        .is_loss = true,
                                        .first_revision = loss.first_revision,
                                        .last_revision = loss.last_revision,
                                        .first_key = loss.first_key,
                                        .last_key = loss.last_key};
        status = finding_describe(&finding, &report);
        if (status == VARVE_OK)
            status = buf_append_byte(&report, '\n');
    }
    if (status == VARVE_OK)
        status = buf_append_slice(&report, buf_slice(&discard->key_list));
    if (status == VARVE_OK && discard->key_list.size >= KEY_LIST_BYTES_MAX)
        status = buf_append_format(&report, "further keys are not listed\n");
    if (status == VARVE_OK)
        status = damage_report_write(&discard->all->core->home, "discarded", meta->file_id,
                                     buf_slice(&report));
    buf_deinit(&report);
    return status;
}

/* Keeps the damaged file as a hard link in lost/. A failure is only logged: the file may be
 * missing, or the file system may have no links. */
static void file_link_to_lost(const struct discard *discard)
{
    struct core *core = discard->all->core;
    char dir[FILENAME_BYTES_MAX], from[FILENAME_BYTES_MAX], to[FILENAME_BYTES_MAX];
    struct env *lost = NULL;
    const uint64_t id = discard->table->meta.file_id;
    enum varve_status status = store_dir_hold_lost(&core->home, dir, &lost);
    if (status == VARVE_OK)
        status = filename_path(from, core->dir, FILE_TABLE, id);
    if (status == VARVE_OK)
        status = filename_path(to, dir, FILE_TABLE, id);
    if (status == VARVE_OK)
        status = env_link(lost, from, to);
    if (status == VARVE_OK)
        status = env_sync_dir(lost, dir);
    if (lost != NULL)
        env_release_dir(lost);
    if (status != VARVE_OK && status != VARVE_EXISTS)
        log_write(&core->log, VARVE_LOG_WARNING, "cannot keep table %" PRIu64 " in lost/: %s", id,
                  status_reason(status));
}

/*
 * Discarding.
 */

static enum varve_status discard_begin(struct discard *discard)
{
    RETURN_UNLESS_OK(file_read(discard));
    return losses_find(discard);
}

static void discard_deinit(struct discard *discard)
{
    for (size_t i = 0; i < loss_count(discard); i++) {
        buf_deinit(&loss_at(discard, i)->first_key);
        buf_deinit(&loss_at(discard, i)->last_key);
    }
    buf_deinit(&discard->gaps);
    buf_deinit(&discard->damaged_values);
    buf_deinit(&discard->key_list);
    buf_deinit(&discard->file);
    sstable_reader_free(discard->reader);
}

/* Writes the tables that replace the damaged one in its run, and adds them to `edit`. They have its
 * intact entries, and tombstones for the older values that its lost entries may have hidden.
 * VARVE_CORRUPT: an older table cannot be read either. */
static enum varve_status outputs_write(struct discard *discard, struct manifest_edit *edit)
{
    const struct manifest_table *meta = &discard->table->meta;
    struct block_walk walk = walk_make(discard);
    struct tombstones tombstones = tombstones_make(discard);
    struct entry_iterator *inputs[] = {&walk.base, &tombstones.base};
    struct merge_job job = {
        .core = discard->all->core,
        .versions = discard->all->versions,
        .keep = version_set_keep(discard->all->versions),
        .level = meta->level,
        .run_id = meta->run_id,
        .table_bytes = discard->all->core->options.table_bytes,
        .time_min_ms = meta->time_min_ms,
        .time_max_ms = meta->time_max_ms,
        .cancelled = discard_is_cancelled,
        .context = discard,
    };
    enum varve_status status = merge_iterator_new(inputs, ARRAY_COUNT(inputs), &job.input);
    if (status == VARVE_OK)
        status = compaction_merge_run(&job, edit);

    /* Making the tombstones reads the older tables. If that has met damage or an I/O error, return
     * VARVE_CORRUPT, by which varve_discard_damaged tells its caller that there is new damage, and
     * to try again later. The failed read has already reported the table, so a job will verify it
     * and put it in quarantine. */
    if (status_is_damage(status) && status == tombstones.base.status)
        status = status_raise(VARVE_CORRUPT);
    entry_iterator_free(job.input);
    return status;
}

/* Verifies the new tables, reports the losses, and installs the tables in place of the damaged one.
 * On failure removes them, and leaves `losses` as it was. */
static enum varve_status outputs_install(struct discard *discard, struct manifest_edit *edit,
                                         struct buf *losses)
{
    const struct manifest_table *meta = &discard->table->meta;
    const size_t losses_size = losses->size;
    enum varve_status status = compaction_merge_verify_outputs(discard->all->core, edit);
    if (status == VARVE_OK)
        status = manifest_edit_remove_table(edit, meta->level, meta->file_id);
    if (status == VARVE_OK)
        status = losses_append(discard, losses);

    /* Make the report durable before the edit, so that no crash leaves a loss without a record. */
    if (status == VARVE_OK && loss_count(discard) > 0)
        status = report_write(discard);
    if (status == VARVE_OK && loss_count(discard) > 0)
        file_link_to_lost(discard);
    if (status == VARVE_OK)
        status = version_set_install(discard->all->versions, edit, NULL);
    if (status != VARVE_OK) {
        losses->size = losses_size;
        version_set_drop_outputs(discard->all->versions, edit, status);
    }
    return status;
}

enum varve_status discard_table(struct running_compactions *compactions, const struct table *table,
                                struct buf *losses)
{
    struct discard discard = {.all = compactions, .table = table};
    struct manifest_edit edit = {0};
    uint64_t sequence = 0;
    discard.read_state = read_state_slot_acquire(&compactions->versions->read_state, &sequence);
    enum varve_status status = discard_begin(&discard);
    if (status == VARVE_OK)
        status = outputs_write(&discard, &edit);
    if (status == VARVE_OK)
        status = outputs_install(&discard, &edit, losses);
    if (status == VARVE_OK)
        log_write(&compactions->core->log, VARVE_LOG_WARNING,
                  "replaced the damaged table %" PRIu64 ": %s", table->meta.file_id,
                  loss_count(&discard) > 0 ? "data was lost; see the report in lost/"
                                           : "all its entries were readable");
    manifest_edit_deinit(&edit);
    discard_deinit(&discard);
    read_state_unref(discard.read_state);
    return status;
}

/* Appends to `losses` what discarding the table would lose. Writes nothing. */
static enum varve_status table_preview(struct discard *discard, struct buf *losses)
{
    struct tombstones tombstones = tombstones_make(discard);
    RETURN_UNLESS_OK(discard_begin(discard));

    /* Going through the tombstones counts the keys that they would delete. */
    tombstones_seek_first(&tombstones.base);
    while (tombstones.base.valid)
        tombstones_next(&tombstones.base);
    const enum varve_status status = tombstones.base.status;
    tombstones_free(&tombstones.base);
    RETURN_UNLESS_OK(status);
    return losses_append(discard, losses);
}

enum varve_status discard_preview(struct running_compactions *compactions, struct buf *losses)
{
    uint64_t sequence = 0;
    enum varve_status status = VARVE_OK;
    struct read_state *read_state =
        read_state_slot_acquire(&compactions->versions->read_state, &sequence);
    const struct table_list *tables = &read_state->version->by_id;
    for (size_t i = 0; status == VARVE_OK && i < tables->count; i++) {
        struct discard discard = {.all = compactions,
                                  .table = tables->tables[i],
                                  .read_state = read_state,
                                  .is_preview = true};
        if (table_may_be_damaged(discard.table))
            status = table_preview(&discard, losses);
        discard_deinit(&discard);
    }
    read_state_unref(read_state);
    return status;
}
