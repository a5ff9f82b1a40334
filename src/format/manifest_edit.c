/*
 * An edit is a list of tagged fields in a fixed order, so it has exactly one encoding. Unknown tags
 * are rejected: skipping a change to the set of tables would lose data.
 */
#include "format/manifest_edit.h"

#include <assert.h>
#include <stdlib.h>

#include <varve/options.h>

#include "base/slice.h"
#include "format/range_tombstone.h"

#define ID_MAX ((uint64_t)INT64_MAX)

/* On disk; never renumber. */
enum edit_tag {
    TAG_NEXT_FILE_ID = 1,
    TAG_NEXT_RUN_ID = 2,
    TAG_LAST_SEQUENCE = 3,
    TAG_STORE_TIME = 4,
    TAG_FIRST_LIVE_SEGMENT = 5,
    TAG_LAST_SEGMENT = 6,
    TAG_CLEAN_SHUTDOWN = 7,
    TAG_SEALED = 8, /* tags 8 to 10 may be repeated */
    TAG_REMOVED = 9,
    TAG_ADDED = 10,
    TAG_HISTORY = 12, /* tags 12 to 15 occur at most once */
    TAG_COPY = 13,
    TAG_WALL_TIME = 14,
    TAG_BORN = 15,
    TAG_RANGE_ADDED = 17, /* tags 17 and 18 may be repeated */
    TAG_RANGE_RETIRED = 18,
    TAG_FEED_IN_USE = 20,
    TAG_KEPT = 21, /* may be repeated */
    TAG_FIRST_KEPT_SEGMENT = 22,
    TAG_NEEDED_SEQUENCE = 23,
    TAG_REPLICA = 24,
    TAG_POSITION = 25,
    TAG_METADATA = 26,
};

static bool tag_is_repeatable(uint64_t tag)
{
    return (tag >= TAG_SEALED && tag <= TAG_ADDED) || tag == TAG_RANGE_ADDED ||
           tag == TAG_RANGE_RETIRED || tag == TAG_KEPT;
}

bool manifest_table_covers(const struct manifest_table *table, struct varve_slice key)
{
    const uint64_t sequence = entry_tag_sequence(entry_key_tag(key));
    return sequence >= table->sequence_min && sequence <= table->sequence_max &&
           entry_key_compare(key, buf_slice(&table->smallest)) >= 0 &&
           entry_key_compare(key, buf_slice(&table->largest)) <= 0;
}

void manifest_table_deinit(struct manifest_table *table)
{
    if (table == NULL)
        return;
    buf_deinit(&table->smallest);
    buf_deinit(&table->largest);
}

enum varve_status manifest_metadata_new(const struct varve_metadata *content,
                                        struct manifest_metadata **ret_metadata)
{
    struct manifest_metadata *metadata = malloc(sizeof *metadata + content->bytes.size);
    if (metadata == NULL)
        return status_raise(VARVE_NO_MEMORY);
    slice_copy(metadata->bytes, content->bytes);
    metadata->shown = *content;
    metadata->shown.bytes.data = metadata->bytes;
    atomic_init(&metadata->references, 1);
    *ret_metadata = metadata;
    return VARVE_OK;
}

struct manifest_metadata *manifest_metadata_ref(struct manifest_metadata *metadata)
{
    if (metadata != NULL)
        atomic_fetch_add_explicit(&metadata->references, 1, memory_order_relaxed);
    return metadata;
}

void manifest_metadata_unref(struct manifest_metadata *metadata)
{
    if (metadata != NULL &&
        atomic_fetch_sub_explicit(&metadata->references, 1, memory_order_acq_rel) == 1)
        free(metadata);
}

void manifest_edit_deinit(struct manifest_edit *edit)
{
    if (edit == NULL)
        return;
    for (size_t i = 0; i < edit->added_count; i++)
        manifest_table_deinit(&edit->added[i]);
    free(edit->added);
    free(edit->removed);
    free(edit->sealed);
    free(edit->kept);
    buf_deinit(&edit->ranges_added);
    buf_deinit(&edit->ranges_retired);
    manifest_metadata_unref(edit->metadata);
    *edit = (struct manifest_edit){0};
}

/* Returns the array of `count` elements with room for one more. Its capacity is not stored: it
 * doubles whenever `count` is a power of two. Returns NULL without memory; the old array is then
 * still valid. */
static void *array_grow(void *array, size_t count, size_t element_bytes)
{
    const bool is_full = (count & (count - 1)) == 0; /* 0, or a power of two */
    if (!is_full)
        return array;
    const size_t capacity = count != 0 ? count * 2 : 1;
    void *grown = NULL;
    if (capacity <= SIZE_MAX / element_bytes)
        grown = realloc(array, capacity * element_bytes);
    if (grown == NULL)
        (void)status_raise(VARVE_NO_MEMORY);
    return grown;
}

enum varve_status manifest_edit_add_sealed(struct manifest_edit *edit, uint64_t segment_id,
                                           uint64_t length)
{
    struct manifest_sealed *sealed =
        array_grow(edit->sealed, edit->sealed_count, sizeof *edit->sealed);
    if (sealed == NULL)
        return VARVE_NO_MEMORY;
    edit->sealed = sealed;
    sealed[edit->sealed_count++] =
        (struct manifest_sealed){.segment_id = segment_id, .length = length};
    return VARVE_OK;
}

enum varve_status manifest_edit_add_kept(struct manifest_edit *edit,
                                         const struct manifest_segment *segment)
{
    struct manifest_segment *kept = array_grow(edit->kept, edit->kept_count, sizeof *edit->kept);
    if (kept == NULL)
        return VARVE_NO_MEMORY;
    edit->kept = kept;
    kept[edit->kept_count++] = *segment;
    return VARVE_OK;
}

enum varve_status manifest_edit_remove_table(struct manifest_edit *edit, uint32_t level,
                                             uint64_t file_id)
{
    struct manifest_removed *removed =
        array_grow(edit->removed, edit->removed_count, sizeof *edit->removed);
    if (removed == NULL)
        return VARVE_NO_MEMORY;
    edit->removed = removed;
    removed[edit->removed_count++] = (struct manifest_removed){.level = level, .file_id = file_id};
    return VARVE_OK;
}

enum varve_status manifest_edit_add_table(struct manifest_edit *edit,
                                          const struct manifest_table *table)
{
    struct manifest_table *added = array_grow(edit->added, edit->added_count, sizeof *edit->added);
    if (added == NULL)
        return VARVE_NO_MEMORY;
    edit->added = added;

    struct manifest_table copy = *table;
    copy.smallest = (struct buf){0};
    copy.largest = (struct buf){0};
    enum varve_status status = buf_append_slice(&copy.smallest, buf_slice(&table->smallest));
    if (status == VARVE_OK)
        status = buf_append_slice(&copy.largest, buf_slice(&table->largest));
    if (status != VARVE_OK) {
        manifest_table_deinit(&copy);
        return status;
    }
    added[edit->added_count++] = copy;
    return VARVE_OK;
}

static enum varve_status numbers_encode(struct buf *out, const uint64_t *numbers, size_t count)
{
    for (size_t i = 0; i < count; i++)
        RETURN_UNLESS_OK(buf_append_varint(out, numbers[i]));
    return VARVE_OK;
}

/* Appends each of its arguments to `out` as a varint. */
#define NUMBERS_ENCODE(out, ...)                                                                   \
    numbers_encode(out, (const uint64_t[]){__VA_ARGS__},                                           \
                   sizeof((const uint64_t[]){__VA_ARGS__}) / sizeof(uint64_t))

static enum varve_status table_encode(const struct manifest_table *t, struct buf *out)
{
    RETURN_UNLESS_OK(NUMBERS_ENCODE(
        out, TAG_ADDED, t->level, t->run_id, t->file_id, t->file_bytes, t->entry_count,
        t->tombstone_count, t->expiring_count, t->expiry_min_ms, t->expiry_max_ms, t->sequence_min,
        t->sequence_max, t->time_min_ms, t->time_max_ms, t->compression, t->superseded_count,
        t->superseded_min, t->superseded_max, t->applied));
    RETURN_UNLESS_OK(buf_append_fixed64(out, t->salt));
    RETURN_UNLESS_OK(buf_append_prefixed(out, buf_slice(&t->smallest)));
    return buf_append_prefixed(out, buf_slice(&t->largest));
}

/* Returns the member of `edit` for a tag that stands for one number, and points *ret_has at the
 * flag that says whether it is present. Returns NULL for all other tags. */
static uint64_t *number_field(struct manifest_edit *edit, uint64_t tag, bool **ret_has)
{
    switch (tag) {
    case TAG_NEXT_FILE_ID:
        *ret_has = &edit->has_next_file_id;
        return &edit->next_file_id;
    case TAG_NEXT_RUN_ID:
        *ret_has = &edit->has_next_run_id;
        return &edit->next_run_id;
    case TAG_LAST_SEQUENCE:
        *ret_has = &edit->has_last_sequence;
        return &edit->last_sequence;
    case TAG_STORE_TIME:
        *ret_has = &edit->has_store_time;
        return &edit->store_time_ms;
    case TAG_FIRST_LIVE_SEGMENT:
        *ret_has = &edit->has_first_live_segment;
        return &edit->first_live_segment;
    case TAG_LAST_SEGMENT:
        *ret_has = &edit->has_last_segment;
        return &edit->last_segment;
    case TAG_HISTORY:
        *ret_has = &edit->has_history;
        return &edit->history;
    case TAG_WALL_TIME:
        *ret_has = &edit->has_wall_time;
        return &edit->wall_time_ms;
    case TAG_BORN:
        *ret_has = &edit->has_born;
        return &edit->born_ns;
    case TAG_FIRST_KEPT_SEGMENT:
        *ret_has = &edit->has_first_kept_segment;
        return &edit->first_kept_segment;
    case TAG_NEEDED_SEQUENCE:
        *ret_has = &edit->has_needed_sequence;
        return &edit->needed_sequence;
    default:
        return NULL;
    }
}

/* Appends those fields from `first_tag` to `last_tag` that the edit has. Each of these tags must
 * stand for one number. */
static enum varve_status number_fields_encode(const struct manifest_edit *edit, uint64_t first_tag,
                                              uint64_t last_tag, struct buf *out)
{
    struct manifest_edit e = *edit; /* a shallow copy, because number_field takes no const edit */
    for (uint64_t tag = first_tag; tag <= last_tag; tag++) {
        bool *has = NULL;
        const uint64_t *field = number_field(&e, tag, &has);
        assert(field != NULL);
        if (*has)
            RETURN_UNLESS_OK(NUMBERS_ENCODE(out, tag, *field));
    }
    return VARVE_OK;
}

/* Appends a field with `tag` for each of the encoded range tombstones in `ranges`. */
static enum varve_status ranges_encode(enum edit_tag tag, struct varve_slice ranges,
                                       struct buf *out)
{
    struct range_tombstone tombstone;
    while (range_tombstone_take(&ranges, &tombstone)) {
        RETURN_UNLESS_OK(buf_append_varint(out, tag));
        RETURN_UNLESS_OK(range_tombstone_encode(&tombstone, out));
    }
    return VARVE_OK;
}

/* Appends the edit's fields that concern the change feed. */
static enum varve_status feed_encode(const struct manifest_edit *edit, struct buf *out)
{
    if (edit->has_feed_in_use)
        RETURN_UNLESS_OK(NUMBERS_ENCODE(out, TAG_FEED_IN_USE, edit->feed_in_use));
    for (size_t i = 0; i < edit->kept_count; i++) {
        const struct manifest_segment *s = &edit->kept[i];
        RETURN_UNLESS_OK(
            NUMBERS_ENCODE(out, TAG_KEPT, s->id, s->length, s->before, s->last, s->time_ms));
    }
    return number_fields_encode(edit, TAG_FIRST_KEPT_SEGMENT, TAG_FIRST_KEPT_SEGMENT, out);
}

/* Appends the edit's fields that concern a replica. */
static enum varve_status replica_encode(const struct manifest_edit *edit, struct buf *out)
{
    const struct varve_position *p = &edit->position;
    if (edit->has_replica)
        RETURN_UNLESS_OK(NUMBERS_ENCODE(out, TAG_REPLICA, edit->replica));
    if (edit->has_position)
        RETURN_UNLESS_OK(NUMBERS_ENCODE(out, TAG_POSITION, p->version, p->log_revision, p->time_ms,
                                        p->entry_hash, p->running_hash,
                                        (uint64_t)p->clock_offset_ms));
    if (edit->metadata == NULL)
        return VARVE_OK;
    const struct varve_metadata *metadata = &edit->metadata->shown;
    RETURN_UNLESS_OK(NUMBERS_ENCODE(out, TAG_METADATA, metadata->revision, metadata->epoch));
    return buf_append_prefixed(out, metadata->bytes);
}

enum varve_status manifest_edit_encode(const struct manifest_edit *edit, struct buf *out)
{
    /* Fields are written in the order of their tags, so that an edit has only one encoding. */
    RETURN_UNLESS_OK(number_fields_encode(edit, TAG_NEXT_FILE_ID, TAG_LAST_SEGMENT, out));
    if (edit->has_clean_shutdown)
        RETURN_UNLESS_OK(NUMBERS_ENCODE(out, TAG_CLEAN_SHUTDOWN, edit->clean_shutdown));
    for (size_t i = 0; i < edit->sealed_count; i++)
        RETURN_UNLESS_OK(
            NUMBERS_ENCODE(out, TAG_SEALED, edit->sealed[i].segment_id, edit->sealed[i].length));
    for (size_t i = 0; i < edit->removed_count; i++)
        RETURN_UNLESS_OK(
            NUMBERS_ENCODE(out, TAG_REMOVED, edit->removed[i].level, edit->removed[i].file_id));
    for (size_t i = 0; i < edit->added_count; i++)
        RETURN_UNLESS_OK(table_encode(&edit->added[i], out));

    RETURN_UNLESS_OK(number_fields_encode(edit, TAG_HISTORY, TAG_HISTORY, out));
    if (edit->has_copy)
        RETURN_UNLESS_OK(NUMBERS_ENCODE(out, TAG_COPY, edit->copy));
    RETURN_UNLESS_OK(number_fields_encode(edit, TAG_WALL_TIME, TAG_BORN, out));

    RETURN_UNLESS_OK(ranges_encode(TAG_RANGE_ADDED, buf_slice(&edit->ranges_added), out));
    RETURN_UNLESS_OK(ranges_encode(TAG_RANGE_RETIRED, buf_slice(&edit->ranges_retired), out));
    RETURN_UNLESS_OK(feed_encode(edit, out));
    RETURN_UNLESS_OK(number_fields_encode(edit, TAG_NEEDED_SEQUENCE, TAG_NEEDED_SEQUENCE, out));
    return replica_encode(edit, out);
}

static bool id_is_valid(uint64_t id)
{
    return id != 0 && id <= ID_MAX;
}

/* Checks the count and the sequences of the overwritten entries that a table keeps for
 * snapshots. */
static bool superseded_is_valid(const struct manifest_table *t)
{
    if (t->superseded_count == 0)
        return t->superseded_min == 0 && t->superseded_max == 0;
    return t->superseded_count < t->entry_count && t->superseded_min <= t->superseded_max &&
           t->superseded_max <= t->sequence_max;
}

/* Parses an added table into the zeroed *ret_table, and advances `in` past it. Its smallest and
 * largest key are returned as slices of the input instead. Returns false if it is malformed or
 * contradicts itself. */
static bool table_take(struct varve_slice *in, struct manifest_table *ret_table,
                       struct varve_slice *ret_smallest, struct varve_slice *ret_largest)
{
    struct manifest_table *t = ret_table;
    uint64_t level = 0, compression = 0;
    /* clang-format off */
    uint64_t *const numbers[] = { /* in the order of table_encode */
        &level, &t->run_id, &t->file_id, &t->file_bytes, &t->entry_count, &t->tombstone_count,
        &t->expiring_count, &t->expiry_min_ms, &t->expiry_max_ms, &t->sequence_min,
        &t->sequence_max, &t->time_min_ms, &t->time_max_ms, &compression, &t->superseded_count,
        &t->superseded_min, &t->superseded_max, &t->applied};
    /* clang-format on */
    for (size_t i = 0; i < ARRAY_COUNT(numbers); i++) {
        if (!slice_take_varint(in, numbers[i]))
            return false;
    }
    if (!slice_take_fixed64(in, &t->salt) || !slice_take_prefixed(in, ret_smallest) ||
        !slice_take_prefixed(in, ret_largest))
        return false;

    /* Level and compression go into narrower types, so check them first. */
    if (level >= VARVE_LEVELS_MAX || compression > COMPRESSION_ZSTD)
        return false;
    t->level = (uint32_t)level;
    t->compression = (enum compression)compression;

    /* The engine subtracts these counts and searches by these bounds, without further checks. */
    return id_is_valid(t->file_id) && t->tombstone_count <= t->entry_count &&
           t->expiring_count <= t->entry_count - t->tombstone_count &&
           t->expiry_min_ms <= t->expiry_max_ms && t->sequence_min <= t->sequence_max &&
           t->sequence_max <= ENTRY_SEQUENCE_MAX && t->time_min_ms <= t->time_max_ms &&
           superseded_is_valid(t) && t->applied <= ENTRY_SEQUENCE_MAX &&
           entry_key_is_valid(*ret_smallest) && entry_key_is_valid(*ret_largest) &&
           entry_key_compare(*ret_smallest, *ret_largest) <= 0;
}

/* Takes an added table from the front of `*in`, and adds it to the edit. An invalid one is
 * VARVE_CORRUPT, or VARVE_UNSUPPORTED if one of its keys has a kind from a newer version. */
static enum varve_status table_decode(struct varve_slice *in, struct manifest_edit *edit)
{
    struct manifest_table table = {0};
    struct varve_slice smallest = {0}, largest = {0};
    if (!table_take(in, &table, &smallest, &largest))
        return entry_key_refuse(entry_key_is_valid(smallest) ? largest : smallest);
    enum varve_status status = buf_assign(&table.smallest, smallest);
    if (status == VARVE_OK)
        status = buf_assign(&table.largest, largest);
    if (status == VARVE_OK)
        status = manifest_edit_add_table(edit, &table);
    manifest_table_deinit(&table);
    return status;
}

static enum varve_status range_decode(struct varve_slice *in, struct buf *ranges)
{
    struct range_tombstone tombstone;
    if (!range_tombstone_take(in, &tombstone))
        return status_raise(VARVE_CORRUPT);
    return range_tombstone_encode(&tombstone, ranges);
}

static enum varve_status kept_decode(struct varve_slice *in, struct manifest_edit *edit)
{
    struct manifest_segment s = {0};
    if (!slice_take_varint(in, &s.id) || !slice_take_varint(in, &s.length) ||
        !slice_take_varint(in, &s.before) || !slice_take_varint(in, &s.last) ||
        !slice_take_varint(in, &s.time_ms) || !id_is_valid(s.id) || s.before > s.last ||
        s.last > ENTRY_SEQUENCE_MAX)
        return status_raise(VARVE_CORRUPT);
    return manifest_edit_add_kept(edit, &s);
}

static enum varve_status position_decode(struct varve_slice *in, struct manifest_edit *edit)
{
    uint64_t n[6] = {0};
    for (size_t i = 0; i < ARRAY_COUNT(n); i++) {
        if (!slice_take_varint(in, &n[i]))
            return status_raise(VARVE_CORRUPT);
    }
    edit->has_position = true;
    edit->position = (struct varve_position){n[0], n[1], n[2], n[3], n[4], (int64_t)n[5]};
    return VARVE_OK;
}

static enum varve_status metadata_decode(struct varve_slice *in, struct manifest_edit *edit)
{
    struct varve_metadata metadata = {0};
    if (!slice_take_varint(in, &metadata.revision) || !slice_take_varint(in, &metadata.epoch) ||
        !slice_take_prefixed(in, &metadata.bytes) || metadata.revision == 0 ||
        metadata.revision > edit->last_sequence || metadata.epoch > metadata.revision ||
        metadata.bytes.size == 0 || metadata.bytes.size > VARVE_METADATA_BYTES_MAX)
        return status_raise(VARVE_CORRUPT);
    return manifest_metadata_new(&metadata, &edit->metadata);
}

static enum varve_status number_field_decode(struct varve_slice *in, uint64_t tag,
                                             struct manifest_edit *edit)
{
    bool *has = NULL;
    uint64_t *field = number_field(edit, tag, &has);
    assert(field != NULL);
    *has = true;
    if (!slice_take_varint(in, field))
        return status_raise(VARVE_CORRUPT);
    return VARVE_OK;
}

static enum varve_status flag_decode(struct varve_slice *in, bool *ret_has, bool *ret_flag)
{
    uint8_t flag = 0;
    if (!slice_take_byte(in, &flag) || flag > 1)
        return status_raise(VARVE_CORRUPT);
    *ret_has = true;
    *ret_flag = flag != 0;
    return VARVE_OK;
}

/* Takes the content of the field with `tag` from the front of `*in`, and stores it in the edit.
 * VARVE_CORRUPT if it is invalid; VARVE_UNSUPPORTED for an unknown tag. */
static enum varve_status field_decode(struct varve_slice *in, uint64_t tag,
                                      struct manifest_edit *edit)
{
    uint64_t id = 0, length = 0, level = 0;
    switch (tag) {
    /* Plain numbers. */
    case TAG_NEXT_FILE_ID:
    case TAG_NEXT_RUN_ID:
    case TAG_LAST_SEQUENCE:
    case TAG_STORE_TIME:
    case TAG_FIRST_LIVE_SEGMENT:
    case TAG_LAST_SEGMENT:
    case TAG_WALL_TIME:
    case TAG_BORN:
    case TAG_FIRST_KEPT_SEGMENT:
    case TAG_NEEDED_SEQUENCE:
        return number_field_decode(in, tag, edit);

    case TAG_CLEAN_SHUTDOWN:
        return flag_decode(in, &edit->has_clean_shutdown, &edit->clean_shutdown);
    case TAG_COPY:
        return flag_decode(in, &edit->has_copy, &edit->copy);

    /* 0 stands for a store that has no history yet, and is never written. */
    case TAG_HISTORY:
        if (number_field_decode(in, tag, edit) != VARVE_OK || edit->history == 0)
            return status_raise(VARVE_CORRUPT);
        return VARVE_OK;

    /* Fields that may be repeated: each adds an item to a list. */
    case TAG_SEALED:
        if (!slice_take_varint(in, &id) || !slice_take_varint(in, &length) || !id_is_valid(id))
            return status_raise(VARVE_CORRUPT);
        return manifest_edit_add_sealed(edit, id, length);
    case TAG_REMOVED:
        if (!slice_take_varint(in, &level) || !slice_take_varint(in, &id) ||
            level >= VARVE_LEVELS_MAX || !id_is_valid(id))
            return status_raise(VARVE_CORRUPT);
        return manifest_edit_remove_table(edit, (uint32_t)level, id);
    case TAG_ADDED:
        return table_decode(in, edit);
    case TAG_RANGE_ADDED:
        return range_decode(in, &edit->ranges_added);
    case TAG_RANGE_RETIRED:
        return range_decode(in, &edit->ranges_retired);

    /* The change feed, and replicas. */
    case TAG_FEED_IN_USE:
        return flag_decode(in, &edit->has_feed_in_use, &edit->feed_in_use);
    case TAG_KEPT:
        return kept_decode(in, edit);
    case TAG_REPLICA:
        return flag_decode(in, &edit->has_replica, &edit->replica);
    case TAG_POSITION:
        return position_decode(in, edit);
    case TAG_METADATA:
        return metadata_decode(in, edit);

    /* To ignore a field of a newer version could lose data. */
    default:
        return status_raise(VARVE_UNSUPPORTED);
    }
}

enum varve_status manifest_edit_decode(struct varve_slice payload, struct manifest_edit *ret_edit)
{
    struct manifest_edit edit = {0};
    uint64_t last_tag = 0;
    enum varve_status status = VARVE_OK;
    while (payload.size != 0 && status == VARVE_OK) {
        uint64_t tag = 0;
        /* Tags must ascend, and only those of lists may occur more than once. */
        if (!slice_take_varint(&payload, &tag) || tag < last_tag ||
            (tag == last_tag && !tag_is_repeatable(tag))) {
            status = status_raise(VARVE_CORRUPT);
            break;
        }
        last_tag = tag;
        status = field_decode(&payload, tag, &edit);
    }
    if (status != VARVE_OK) {
        manifest_edit_deinit(&edit);
        return status;
    }
    *ret_edit = edit;
    return VARVE_OK;
}
