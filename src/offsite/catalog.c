/* Sorted by name, the objects of a history stand together: bases, changes, clock readings, forks,
 * its label, and idle times. */
#include "offsite/catalog.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/minmax.h"
#include "base/slice.h"
#include "engine/core/revision_bump.h"
#include "os/env.h"

#define PROBES_MAX 8u

void catalog_deinit(struct catalog *catalog)
{
    free(catalog->objects);
    free(catalog->histories);
    *catalog = (struct catalog){0};
}

/* A listing while it is read. */
struct catalog_listing {
    struct changes_filter filter;
    struct buf objects; /* an array of struct object */
    bool has_foreign;
};

/* Whether the object has changes that the filter leaves out. */
static bool is_outside(const struct changes_filter *filter, const struct object *object)
{
    if (object->kind != OBJECT_CHANGES || filter->history == 0)
        return false;
    return object->history != filter->history || object->since < filter->low ||
           object->since >= filter->high;
}

/* The callback of a listing: collects the entry, if its name is varve's, and it is wanted. */
static enum varve_status object_add(void *context, const struct s3_entry *entry)
{
    struct catalog_listing *listing = context;
    struct object object;
    const bool is_ours = object_name_parse(entry->name, &object);
    listing->has_foreign |= !is_ours && entry->name[0] != '.';
    if (!is_ours || is_outside(&listing->filter, &object))
        return VARVE_OK;
    object.bytes = entry->bytes;
    object.modified_ms = entry->modified_ms;
    object.is_archived = entry->is_archived;
    return buf_append(&listing->objects, &object, sizeof object);
}

/* The callback at the end of a page. If that ends in changes that are not wanted, lets the listing
 * continue at the first change that the filter takes, or else after all changes of that history. */
static void changes_skip(void *context, char name[OBJECT_NAME_BYTES])
{
    const struct changes_filter *filter = &((const struct catalog_listing *)context)->filter;
    struct object last;
    if (!object_name_parse(name, &last) || !is_outside(filter, &last))
        return;
    const bool is_before = last.history == filter->history && last.since < filter->low;
    snprintf(name, OBJECT_NAME_BYTES, HISTORY_FORMAT "/changes/%016" PRIu64, last.history,
             is_before ? filter->low : REVISION_BUMP_LIMIT);
}

static int name_compare(const void *a, const void *b)
{
    return strcmp(a, b);
}

/* Adds an object to its history, the objects of one store. That is the last element of the array
 * `histories`, or else a new one. A history only points into the catalog's array, so objects must
 * come sorted by name: those of a history are then adjacent, with the bases first and the changes
 * next. */
static enum varve_status history_add(struct buf *histories, const struct object *object)
{
    const size_t count = histories->size / sizeof(struct history);
    const struct history *known = (const void *)histories->data;
    if (count == 0 || known[count - 1].id != object->history) {
        const struct history next = {.id = object->history, .bases = object};
        RETURN_UNLESS_OK(buf_append(histories, &next, sizeof next));
    }

    struct history *last = (struct history *)(void *)(histories->data + histories->size) - 1;
    if (object->kind == OBJECT_BASE) {
        last->base_count++;
    } else if (object->kind == OBJECT_CHANGES) {
        last->changes_count++;
    } else if (object->kind == OBJECT_CLOCK) {
        last->clock = object;
    } else if (object->kind == OBJECT_FORK) {
        last->fork = object;
    } else if (object->kind == OBJECT_LABEL) {
        last->group = object_label_group(object);
    } else { /* OBJECT_IDLE */
        if (last->idle_count == 0)
            last->idles = object;
        last->idle_count++;
    }
    last->changes = last->bases + last->base_count;
    last->highest = max_u64(last->highest, object->last);
    return VARVE_OK;
}

/* Checks `name`, that of the bucket's mark: an empty object whose name has the layout's version and
 * the id of the encryption key. Fails if either differs from what this command uses. */
static enum varve_status mark_check(const struct bucket *bucket, const char *name,
                                    struct varve_error *ret_error)
{
    if (strcmp(name, bucket->mark) == 0 || strcmp(name, OBJECT_MARK_GROUPS) == 0)
        return VARVE_OK;
    if (strcmp(name, OBJECT_MARK_NAME) == 0)
        return bucket_fail(bucket, NULL, VARVE_INVALID, ret_error,
                           "is not encrypted, but a key was specified. If this backup used to be "
                           "encrypted, someone has replaced it, so do not trust it. An encrypted "
                           "backup must start in a new location");
    if (slice_begins(varve_slice_str(name), varve_slice_str(OBJECT_MARK_ENCRYPTED)))
        return bucket_fail(bucket, NULL, VARVE_INVALID, ret_error, "is encrypted%s",
                           bucket->is_encrypted ? " with a different key"
                                                : "; specify its key with --key-file");
    return bucket_fail(bucket, name, VARVE_UNSUPPORTED, ret_error,
                       "a different version of varve writes to this bucket; this version supports "
                       "only " OBJECT_MARK_NAME " and " OBJECT_MARK_GROUPS);
}

enum varve_status catalog_check_object(const struct catalog *catalog, const struct object *object,
                                       struct varve_slice packed, struct varve_error *ret_error)
{
    const enum varve_status status = object_check(object->name, packed);
    if (status == VARVE_CORRUPT)
        return bucket_fail(catalog->bucket, object->name, status, ret_error,
                           "is damaged: it was truncated, altered or renamed");
    return status == VARVE_OK ? VARVE_OK : error_no_memory(ret_error);
}

/* Downloads `object` into `packed`, and runs catalog_check_object. */
static enum varve_status object_get(const struct catalog *catalog, const struct object *object,
                                    struct buf *packed, struct varve_error *ret_error)
{
    RETURN_UNLESS_OK(
        bucket_get(catalog->bucket, object->name, OBJECT_BYTES_MAX, packed, ret_error));
    return catalog_check_object(catalog, object, buf_slice(packed), ret_error);
}

/* Checks the encryption key of a bucket that has lost its mark (the object that names the key), by
 * reading one of the first history's newest objects. The mark is the oldest object, so a lifecycle
 * rule removes it first. */
static enum varve_status key_probe(const struct catalog *catalog, struct varve_error *ret_error)
{
    assert(catalog->history_count > 0);
    const struct history *history = &catalog->histories[0];
    const size_t count = history->base_count + history->changes_count;
    struct buf packed = {0};

    /* VARVE_CORRUPT means a wrong key or a damaged object, so try several. The changes follow the
     * bases in the same array. */
    enum varve_status status = VARVE_CORRUPT;
    for (size_t i = 1; status == VARVE_CORRUPT && i <= min_u64(count, PROBES_MAX); i++)
        status = object_get(catalog, &history->bases[count - i], &packed, ret_error);
    buf_deinit(&packed);

    if (status == VARVE_CORRUPT)
        return bucket_fail(catalog->bucket, NULL, VARVE_INVALID, ret_error,
                           "is missing its mark (the empty object that identifies a backup), and "
                           "its objects cannot be read %s",
                           catalog->bucket->is_encrypted ? "with this key" : "without a key");
    return status;
}

/* Groups the catalog's sorted objects into catalog->histories, and checks the bucket's mark, which
 * names its version and its key. Files and temporary objects belong to no history. */
static enum varve_status histories_find(struct catalog *catalog, struct varve_error *ret_error)
{
    struct buf histories = {0};
    enum varve_status status = VARVE_OK;
    for (size_t i = 0; status == VARVE_OK && i < catalog->count; i++) {
        struct object *object = &catalog->objects[i];
        if (catalog->bucket->is_encrypted) /* bases list their files with the plain sizes */
            object->bytes = left_of(object->bytes, CIPHER_OVERHEAD_BYTES);
        if (object->kind == OBJECT_MARK)
            status = mark_check(catalog->bucket, object->name, ret_error);
        else if (object->history != 0 && history_add(&histories, object) != VARVE_OK)
            status = error_no_memory(ret_error);
    }
    catalog->histories = (void *)histories.data;
    catalog->history_count = histories.size / sizeof *catalog->histories;
    return status;
}

enum varve_status catalog_read(struct catalog *catalog, struct bucket *bucket,
                               struct varve_error *ret_error)
{
    return catalog_read_filtered(catalog, bucket, (struct changes_filter){0}, ret_error);
}

enum varve_status catalog_read_filtered(struct catalog *catalog, struct bucket *bucket,
                                        struct changes_filter filter, struct varve_error *ret_error)
{
    struct catalog_listing listing = {.filter = filter};
    catalog_deinit(catalog);
    enum varve_status status = bucket_list(bucket, object_add, changes_skip, &listing, ret_error);
    *catalog = (struct catalog){.bucket = bucket,
                                .objects = (void *)listing.objects.data,
                                .count = listing.objects.size / sizeof *catalog->objects,
                                .has_foreign = listing.has_foreign};
    if (status == VARVE_OK && catalog->count > 0) {
        qsort(catalog->objects, catalog->count, sizeof *catalog->objects, name_compare);
        status = histories_find(catalog, ret_error);
    }

    /* The bucket's mark, an empty object, normally shows by its name whether the encryption key is
     * right. If that is missing, try the key on other objects. */
    if (status == VARVE_OK && catalog->history_count > 0 &&
        catalog_find(catalog, bucket->mark) == NULL)
        status = key_probe(catalog, ret_error);
    if (status != VARVE_OK)
        catalog_deinit(catalog);
    return status;
}

struct object *catalog_find(const struct catalog *catalog, const char *name)
{
    if (catalog->count == 0)
        return NULL;
    return bsearch(name, catalog->objects, catalog->count, sizeof *catalog->objects, name_compare);
}

const struct history *catalog_find_history(const struct catalog *catalog, uint64_t id)
{
    for (size_t i = 0; i < catalog->history_count; i++)
        if (catalog->histories[i].id == id)
            return &catalog->histories[i];
    return NULL;
}

bool catalog_has_label(const struct catalog *catalog, const char *group)
{
    for (size_t i = 0; i < catalog->history_count; i++) {
        const char *label = catalog->histories[i].group;
        if (label != NULL && (group == NULL || strcmp(label, group) == 0))
            return true;
    }
    return false;
}

enum varve_status catalog_put_label(struct bucket *bucket, uint64_t history, const char *group,
                                    struct varve_error *ret_error)
{
    char name[OBJECT_NAME_BYTES];
    const struct varve_slice empty = varve_slice_str("");
    object_label_write(history, group, name);
    RETURN_UNLESS_OK(bucket_put(bucket, OBJECT_MARK_GROUPS, empty, ret_error));
    return bucket_put(bucket, name, empty, ret_error);
}

enum varve_status catalog_check_name(const struct catalog *catalog, const char *name,
                                     struct varve_error *ret_error)
{
    if (!catalog->bucket->is_encrypted)
        return VARVE_OK;
    struct buf content = {0};
    const enum varve_status status = bucket_get(catalog->bucket, name, 0, &content, ret_error);
    buf_deinit(&content);
    return status;
}

enum varve_status catalog_check_label(const struct catalog *catalog, const struct history *history,
                                      struct varve_error *ret_error)
{
    if (history->group == NULL)
        return VARVE_OK;
    char name[OBJECT_NAME_BYTES];
    object_label_write(history->id, history->group, name);
    return catalog_check_name(catalog, name, ret_error);
}

enum varve_status catalog_put(struct bucket *bucket, const struct object *object,
                              struct varve_slice content, struct varve_error *ret_error)
{
    struct buf packed = {0};
    enum varve_status status = object_pack(object->name, content, &packed);
    if (status == VARVE_OK)
        status = bucket_put(bucket, object->name, buf_slice(&packed), ret_error);
    else
        (void)bucket_fail(bucket, object->name, status, ret_error, "cannot be compressed: %s",
                          varve_status_text(status));
    buf_deinit(&packed);
    return status;
}

enum varve_status catalog_decode_changes(const struct catalog *catalog, const struct object *object,
                                         struct varve_slice packed, varve_client_change_fn each,
                                         void *context, struct varve_error *ret_error)
{
    RETURN_UNLESS_OK(catalog_check_object(catalog, object, packed, ret_error));
    const enum varve_status status = changes_decode(object, packed, each, context);
    if (status_failed(status))
        (void)bucket_fail(catalog->bucket, object->name, status, ret_error,
                          "its changes cannot be used: %s", varve_status_text(status));
    return status;
}

enum varve_status catalog_get_changes(const struct catalog *catalog, const struct object *object,
                                      varve_client_change_fn each, void *context,
                                      struct varve_error *ret_error)
{
    struct buf packed = {0};
    enum varve_status status =
        bucket_get(catalog->bucket, object->name, OBJECT_BYTES_MAX, &packed, ret_error);
    if (status == VARVE_OK)
        status =
            catalog_decode_changes(catalog, object, buf_slice(&packed), each, context, ret_error);
    buf_deinit(&packed);
    if (status == VARVE_CORRUPT) /* `object` may be a copy, as in a selected timeline */
        catalog_find(catalog, object->name)->is_damaged = true;
    return status;
}

enum varve_status catalog_get_base(const struct catalog *catalog, const struct object *object,
                                   struct base *base, struct varve_error *ret_error)
{
    struct buf packed = {0};
    base_deinit(base);
    enum varve_status status = object_get(catalog, object, &packed, ret_error);
    if (status == VARVE_OK) {
        status = base_decode(object->name, buf_slice(&packed), base);
        if (status == VARVE_OK && base->list.revision != object->last) /* it contradicts its name */
            status = VARVE_CORRUPT;
        if (status != VARVE_OK) {
            base_deinit(base);
            (void)bucket_fail(catalog->bucket, object->name, status, ret_error,
                              "its list of files cannot be used: %s", varve_status_text(status));
        }
    }
    buf_deinit(&packed);
    return status;
}

static enum varve_status fail_archived(const struct catalog *catalog, const struct object *object,
                                       struct varve_error *ret_error)
{
    return bucket_fail(catalog->bucket, object->name, VARVE_CORRUPT, ret_error,
                       "is archived; exempt this prefix from the bucket's lifecycle rule");
}

enum varve_status catalog_check_base(const struct catalog *catalog, const struct base *base,
                                     struct varve_error *ret_error)
{
    for (size_t i = 0; i < base->list.count; i++) {
        char name[OBJECT_NAME_BYTES];
        const struct object *file = catalog_find(catalog, base_file_name(base, i, name));
        if (file == NULL || file->is_damaged || file->bytes != base->list.files[i].bytes)
            return bucket_fail(catalog->bucket, name, VARVE_CORRUPT, ret_error,
                               "is %s, but the base backup at revision %" PRIu64 " needs it",
                               file == NULL ? "missing" : "damaged", base->list.revision);
        if (file->is_archived)
            return fail_archived(catalog, file, ret_error);
    }
    return VARVE_OK;
}

enum varve_status catalog_get_complete_base(const struct catalog *catalog,
                                            const struct object *object, struct base *base,
                                            struct varve_error *ret_error)
{
    RETURN_UNLESS_OK(catalog_get_base(catalog, object, base, ret_error));
    if (object->is_archived) /* it has been retrieved, but that lasts only for some days */
        return fail_archived(catalog, object, ret_error);
    return catalog_check_base(catalog, base, ret_error);
}

uint64_t history_end_ms(const struct history *history)
{
    const struct object *furthest = NULL;
    for (size_t i = 0; i < history->changes_count; i++)
        if (furthest == NULL || history->changes[i].last > furthest->last)
            furthest = &history->changes[i];
    return furthest != NULL ? furthest->time_ms : 0;
}

uint64_t history_idle_until(const struct history *history, uint64_t revision)
{
    /* A time that is later than now, or than that of a later revision, came from a clock that was
     * ahead. It proves nothing, and could hide a gap. */
    const struct object *objects = history->bases; /* the changes follow the bases */
    const size_t count = history->base_count + history->changes_count;
    uint64_t latest_ms = env_wall_ms(env_posix());
    for (size_t i = 0; i < count; i++)
        if (objects[i].last > revision)
            latest_ms = min_u64(latest_ms, objects[i].time_ms);

    /* The object that begins a recovery window may have inherited its time from older changes. */
    uint64_t time_ms = 0;
    for (size_t i = 0; i < count; i++) {
        const struct object *object = &objects[i];
        const bool begins_window = object->kind == OBJECT_CHANGES && object->since == object->last;
        if (object->last == revision && object->time_ms <= latest_ms && !begins_window)
            time_ms = max_u64(time_ms, object->time_ms);
    }
    for (size_t i = 0; i < history->idle_count; i++)
        if (history->idles[i].last == revision)
            time_ms = max_u64(time_ms, history->idles[i].time_ms);
    return time_ms;
}

struct chain chain_begin(const struct history *history, const struct object *base)
{
    return (struct chain){.history = history, .revision = base->last, .time_ms = base->time_ms};
}

const struct object *chain_next(struct chain *chain)
{
    const struct history *history = chain->history;
    const struct object *best = NULL;

    /* The changes are sorted by `since`. Of those that begin at or before the chain's revision,
     * choose the one that ends last. */
    for (; chain->next < history->changes_count; chain->next++) {
        const struct object *changes = &history->changes[chain->next];
        if (changes->since > chain->revision)
            break;
        if (changes->bytes < OBJECT_BYTES_MIN) /* truncated, so treat it as missing */
            continue;
        if (changes->last > (best != NULL ? best->last : chain->revision))
            best = changes;
    }

    if (best != NULL) {
        chain->revision = best->last;
        chain->time_ms = best->time_ms;
    }
    return best;
}

struct chain chain_end(const struct history *history, const struct object *base)
{
    struct chain chain = chain_begin(history, base);
    for (;;) {
        const struct chain reached = chain;
        const struct object *changes = chain_next(&chain);
        if (changes == NULL || changes->is_archived || changes->is_damaged)
            return reached;
    }
}

bool chain_skip_gap(struct chain *chain)
{
    const struct history *history = chain->history;
    if (chain->revision >= history->highest)
        return false;

    if (chain->next < history->changes_count) {
        chain->revision = history->changes[chain->next].since;
        chain->time_ms = history->changes[chain->next].time_ms;
    } else { /* the last changes are missing, so only a base is left */
        chain->revision = history->highest;
        if (history->base_count > 0)
            chain->time_ms = history->bases[history->base_count - 1].time_ms;
    }
    return true;
}
