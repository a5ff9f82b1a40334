/*
 * An edit changes only a few tables. So a new version shares unchanged runs with its base, and each
 * changed run is merged from three sorted lists: the run's tables, those that the edit removes, and
 * those that it adds. Keys are compared only around the added tables, because the others are known
 * to be disjoint. The edit is not trusted: it may come from a damaged manifest.
 */
#include "engine/table/version.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/minmax.h"
#include "engine/core/abbreviated_key.h"

/* The tables of a run, shared by versions. */
struct run_tables {
    _Atomic uint32_t references;
    struct table *tables[]; /* holds a reference to each */
};

enum varve_status table_new(const struct manifest_table *meta, struct table_owner *owner,
                            struct table **ret_table)
{
    struct table *table = calloc(1, sizeof *table);
    if (table == NULL)
        return status_raise(VARVE_NO_MEMORY);

    /* The two keys are buffers, so the table needs its own copies of them. */
    table->meta = *meta;
    table->meta.smallest = (struct buf){0};
    table->meta.largest = (struct buf){0};
    enum varve_status status = buf_assign(&table->meta.smallest, buf_slice(&meta->smallest));
    if (status == VARVE_OK)
        status = buf_assign(&table->meta.largest, buf_slice(&meta->largest));
    if (status != VARVE_OK) {
        manifest_table_deinit(&table->meta);
        free(table);
        return status;
    }
    atomic_init(&table->references, 1);
    atomic_init(&table->obsolete, false);
    table->owner = owner;
    *ret_table = table;
    return VARVE_OK;
}

void table_ref(struct table *table)
{
    atomic_fetch_add_explicit(&table->references, 1, memory_order_relaxed);
}

/* Drops a reference, and frees the struct with the last one. If the table is obsolete, its owner
 * then removes the file. */
void table_unref(struct table *table)
{
    if (table == NULL ||
        atomic_fetch_sub_explicit(&table->references, 1, memory_order_acq_rel) != 1)
        return;

    bool obsolete = atomic_load_explicit(&table->obsolete, memory_order_relaxed);
    struct table_owner *owner = table->owner;
    struct table *before = table->before;
    uint64_t file_id = table->meta.file_id;
    manifest_table_deinit(&table->meta);
    free(table);

    /* A table that was moved between levels has an earlier struct for the same file, which older
     * versions may still use. That struct then inherits the duty to have the file removed. */
    if (before != NULL) {
        if (obsolete)
            atomic_store_explicit(&before->obsolete, true, memory_order_release);
        table_unref(before);
    } else if (obsolete && owner != NULL) {
        owner->dropped(owner, file_id);
    }
}

enum varve_status version_new_empty(struct version **ret_version)
{
    struct version *version = calloc(1, sizeof *version);
    if (version == NULL)
        return status_raise(VARVE_NO_MEMORY);
    atomic_init(&version->references, 1);
    *ret_version = version;
    return VARVE_OK;
}

void version_ref(struct version *version)
{
    atomic_fetch_add_explicit(&version->references, 1, memory_order_relaxed);
}

struct run run_of(uint64_t id, struct table **tables, size_t count)
{
    struct run run = {.id = id, .table_count = count, .tables = tables};
    struct run_totals *totals = &run.totals;
    for (size_t t = 0; t < count; t++) {
        const struct manifest_table *meta = &tables[t]->meta;
        totals->file_bytes += meta->file_bytes;
        totals->entries += meta->entry_count;
        totals->sequence_max = max_u64(totals->sequence_max, meta->sequence_max);
        totals->expiring += meta->expiring_count;
        if (table_is_quarantined(tables[t]))
            totals->quarantined++;
    }
    return run;
}

static struct run_tables *run_shared(const struct run *run)
{
    return container_of(run->tables, struct run_tables, tables);
}

static const struct run *run_ref(const struct run *run)
{
    atomic_fetch_add_explicit(&run_shared(run)->references, 1, memory_order_relaxed);
    return run;
}

static void run_unref(struct run *run)
{
    struct run_tables *shared = run_shared(run);
    if (atomic_fetch_sub_explicit(&shared->references, 1, memory_order_acq_rel) != 1)
        return;
    for (size_t t = 0; t < run->table_count; t++)
        table_unref(run->tables[t]);
    free(shared);
}

static void level_deinit(struct level *level)
{
    for (size_t r = 0; r < level->run_count; r++)
        run_unref(&level->runs[r]);
    free(level->runs);
}

void version_unref(struct version *version)
{
    if (version == NULL ||
        atomic_fetch_sub_explicit(&version->references, 1, memory_order_acq_rel) != 1)
        return;
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        level_deinit(&version->levels[l]);
    free(version->by_id.tables);
    tombstone_list_unref(version->ranges);
    free(version);
}

/* Compares two tables for a sorted list; returns 0 if they clash (same id or overlap). */
typedef int (*table_order_fn)(const struct table *a, const struct table *b);

static int order_by_id(const struct table *a, const struct table *b)
{
    return (a->meta.file_id > b->meta.file_id) - (a->meta.file_id < b->meta.file_id);
}

/* Orders tables by their user key ranges. Ranges that share even one user key clash, because a run
 * must keep all entries of that key in one table. */
static int order_by_key(const struct table *a, const struct table *b)
{
    if (varve_slice_compare(table_last_key(a), table_first_key(b)) < 0)
        return -1;
    return varve_slice_compare(table_last_key(b), table_first_key(a)) < 0;
}

static int compare_ids(const void *a, const void *b)
{
    return order_by_id(*(struct table *const *)a, *(struct table *const *)b);
}

/* By level, newest run first, and by key within a run. */
static int compare_places(const void *a, const void *b)
{
    const struct manifest_table *meta_a = &(*(struct table *const *)a)->meta;
    const struct manifest_table *meta_b = &(*(struct table *const *)b)->meta;
    if (meta_a->level != meta_b->level)
        return meta_a->level < meta_b->level ? -1 : 1;
    if (meta_a->run_id != meta_b->run_id)
        return meta_a->run_id > meta_b->run_id ? -1 : 1;
    return entry_key_compare(buf_slice(&meta_a->smallest), buf_slice(&meta_b->smallest));
}

/* The index of the first table of `list` that does not sort before `table`. */
static size_t list_lower_bound(const struct table_list *list, const struct table *table,
                               table_order_fn order)
{
    size_t low = 0, high = list->count;
    while (low < high) {
        size_t middle = low + (high - low) / 2;
        if (order(list->tables[middle], table) < 0)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

/* Two tables that cannot be in one list. */
struct clash {
    const struct table *a, *b;
};

/* Appends `table`. If `order` is not NULL and the table does not sort after the list's last one,
 * sets *ret_clash and returns false instead. */
static bool list_append(struct table_list *list, struct table *table, table_order_fn order,
                        struct clash *ret_clash)
{
    struct table *last = list->count > 0 ? list->tables[list->count - 1] : NULL;
    if (order != NULL && last != NULL && order(last, table) >= 0) {
        *ret_clash = (struct clash){last, table};
        return false;
    }
    list->tables[list->count++] = table;
    return true;
}

/* Fills `merged` with `base` minus `removed` plus `added`, which are all sorted by `order`.
 * `merged` must be large enough. Returns false, and the two tables in *ret_clash, if `order` says
 * that two cannot be in one list: they have the same id, or overlap. */
static bool lists_merge(struct table_list *merged, const struct table_list *base,
                        const struct table_list *removed, const struct table_list *added,
                        table_order_fn order, struct clash *ret_clash)
{
    size_t b = 0, r = 0;
    for (size_t a = 0; a <= added->count; a++) {
        /* Copy the tables of `base` that come before the next added one, or in the last round all
         * the rest. They do not clash with each other, so only the one right after an added table
         * is checked. */
        size_t until =
            a < added->count ? list_lower_bound(base, added->tables[a], order) : base->count;
        table_order_fn check_order = a > 0 ? order : NULL;
        for (; b < until; b++) {
            if (r < removed->count && removed->tables[r] == base->tables[b]) {
                r++;
                continue;
            }
            if (!list_append(merged, base->tables[b], check_order, ret_clash))
                return false;
            check_order = NULL;
        }

        if (a < added->count && !list_append(merged, added->tables[a], order, ret_clash))
            return false;
    }
    return true;
}

/* The tables that an edit removes and adds. Both lists have the same sort order. */
struct changes {
    struct table_list removed; /* tables of the base version */
    struct table_list added;   /* holds a reference to each */
};

static void changes_sort(struct changes *changes, int (*compare)(const void *a, const void *b))
{
    qsort(changes->removed.tables, changes->removed.count, sizeof(struct table *), compare);
    qsort(changes->added.tables, changes->added.count, sizeof(struct table *), compare);
}

static void changes_deinit(struct changes *changes)
{
    for (size_t i = 0; i < changes->added.count; i++)
        table_unref(changes->added.tables[i]);
    free(changes->added.tables);
    free(changes->removed.tables);
}

static enum varve_status changes_remove(struct changes *changes, const struct version *base,
                                        const struct manifest_removed *removed,
                                        struct varve_error *ret_error)
{
    struct table *table = version_find(base, removed->file_id);
    if (table == NULL || table->meta.level != removed->level)
        return error_set(ret_error, VARVE_CORRUPT,
                         "a manifest edit removes table %" PRIu64 ", which is not in level %u",
                         removed->file_id, removed->level);
    changes->removed.tables[changes->removed.count++] = table;
    return VARVE_OK;
}

/* Creates the table that an edit adds, and appends it to changes->added. The edit may come from a
 * damaged manifest, so its record is validated first. */
static enum varve_status changes_add(struct changes *changes, const struct version *base,
                                     const struct manifest_table *meta, struct table_owner *owner,
                                     struct varve_error *ret_error)
{
    struct varve_slice smallest = buf_slice(&meta->smallest), largest = buf_slice(&meta->largest);
    if (meta->level >= VARVE_LEVELS_MAX || !entry_key_is_valid(smallest) ||
        !entry_key_is_valid(largest) || entry_key_compare(smallest, largest) > 0)
        return error_set(ret_error, VARVE_CORRUPT,
                         "a manifest edit adds table %" PRIu64 " with a bad level or key range",
                         meta->file_id);

    struct table *table = NULL;
    RETURN_UNLESS_OK(table_new(meta, owner, &table));

    /* If the base version has the same file, the edit moves it. Linking the two structs keeps the
     * file until neither is in use. */
    table->before = version_find(base, meta->file_id);
    if (table->before != NULL)
        table_ref(table->before);
    changes->added.tables[changes->added.count++] = table;
    return VARVE_OK;
}

/* Collects the tables that the edit removes from `base` and those that it adds, each sorted by file
 * id. The caller calls changes_deinit, even after a failure. */
static enum varve_status changes_init(struct changes *changes, const struct version *base,
                                      const struct manifest_edit *edit, struct table_owner *owner,
                                      struct varve_error *ret_error)
{
    /* One more, because calloc may return NULL for a size of 0. */
    changes->removed.tables = calloc(edit->removed_count + 1, sizeof(struct table *));
    changes->added.tables = calloc(edit->added_count + 1, sizeof(struct table *));
    if (changes->removed.tables == NULL || changes->added.tables == NULL)
        return status_raise(VARVE_NO_MEMORY);

    for (size_t i = 0; i < edit->removed_count; i++)
        RETURN_UNLESS_OK(changes_remove(changes, base, &edit->removed[i], ret_error));
    for (size_t i = 0; i < edit->added_count; i++)
        RETURN_UNLESS_OK(changes_add(changes, base, &edit->added[i], owner, ret_error));

    changes_sort(changes, compare_ids);
    for (size_t i = 1; i < changes->removed.count; i++)
        if (changes->removed.tables[i] == changes->removed.tables[i - 1])
            return error_set(ret_error, VARVE_CORRUPT,
                             "a manifest edit removes table %" PRIu64 " twice",
                             changes->removed.tables[i]->meta.file_id);
    return VARVE_OK;
}

/* Builds the new version's list of all tables, sorted by file id, from that of `base` and the
 * changes. VARVE_CORRUPT: an added table's id is in use. */
static enum varve_status by_id_build(struct version *version, const struct version *base,
                                     const struct changes *changes, struct varve_error *ret_error)
{
    struct clash clash = {0};
    size_t count = base->by_id.count - changes->removed.count + changes->added.count;
    version->by_id.tables = calloc(count + 1, sizeof(struct table *));
    if (version->by_id.tables == NULL)
        return status_raise(VARVE_NO_MEMORY);
    if (lists_merge(&version->by_id, &base->by_id, &changes->removed, &changes->added, order_by_id,
                    &clash))
        return VARVE_OK;
    return error_set(ret_error, VARVE_CORRUPT,
                     "a manifest edit adds table %" PRIu64 ", which already exists",
                     clash.b->meta.file_id);
}

/* Builds `run` from the tables of `base` and the changes of that run. If no table remains, `run`
 * stays zeroed. VARVE_CORRUPT: two of its tables would overlap. */
static enum varve_status run_build(struct run *run, const struct run *base,
                                   const struct changes *changes, struct varve_error *ret_error)
{
    const struct table_list before = {base->tables, base->table_count};
    size_t count = before.count - changes->removed.count + changes->added.count;
    struct clash clash = {0};
    if (count == 0)
        return VARVE_OK;
    struct run_tables *shared = malloc(sizeof *shared + count * sizeof(struct table *));
    if (shared == NULL)
        return status_raise(VARVE_NO_MEMORY);

    struct table_list merged = {.tables = shared->tables};
    if (!lists_merge(&merged, &before, &changes->removed, &changes->added, order_by_key, &clash)) {
        free(shared);
        return error_set(ret_error, VARVE_CORRUPT,
                         "tables %" PRIu64 " and %" PRIu64 " of run %" PRIu64 " overlap",
                         clash.a->meta.file_id, clash.b->meta.file_id, base->id);
    }

    atomic_init(&shared->references, 1);
    for (size_t t = 0; t < count; t++)
        table_ref(shared->tables[t]);
    *run = run_of(base->id, shared->tables, count);
    return VARVE_OK;
}

/* Takes the tables of a run from the front of a list. */
static struct table_list list_take_run(struct table_list *list, size_t level, uint64_t run_id)
{
    struct table_list taken = {.tables = list->tables};
    while (taken.count < list->count && taken.tables[taken.count]->meta.level == level &&
           taken.tables[taken.count]->meta.run_id == run_id)
        taken.count++;
    list->tables += taken.count;
    list->count -= taken.count;
    return taken;
}

/* The most runs that a level can have after the changes. */
static size_t runs_max(const struct level *base, const struct table_list *added, size_t level)
{
    size_t count = base->run_count;
    for (size_t i = 0; i < added->count && added->tables[i]->meta.level == level; i++)
        if (i == 0 || added->tables[i]->meta.run_id != added->tables[i - 1]->meta.run_id)
            count++;
    return count;
}

/* Builds level number `level` of a new version in `to`, from that level of the base version and its
 * changes. `left` has the changes of this and all deeper levels, sorted by level and run; those of
 * this level are taken from its front. After a failure, `to` has the runs made so far. */
static enum varve_status level_build(struct level *to, const struct level *base, size_t level,
                                     struct changes *left, struct varve_error *ret_error)
{
    size_t most = runs_max(base, &left->added, level);
    if (most == 0)
        return VARVE_OK;
    to->runs = calloc(most, sizeof *to->runs);
    if (to->runs == NULL)
        return status_raise(VARVE_NO_MEMORY);

    /* Runs are ordered newest first, that is, by descending id. Each round builds the next run: a
     * new one that the edit starts, or one of `base`. */
    for (size_t r = 0;;) {
        const bool has_added = left->added.count > 0 && left->added.tables[0]->meta.level == level;
        const bool has_base = r < base->run_count;
        struct run old = {0}; /* the run before the edit; it has no tables if it is new */
        if (has_added && (!has_base || left->added.tables[0]->meta.run_id > base->runs[r].id))
            old.id = left->added.tables[0]->meta.run_id;
        else if (has_base)
            old = base->runs[r++];
        else
            return VARVE_OK;

        struct changes changes = {.removed = list_take_run(&left->removed, level, old.id),
                                  .added = list_take_run(&left->added, level, old.id)};
        struct run *run = &to->runs[to->run_count];
        if (changes.removed.count + changes.added.count == 0)
            *run = *run_ref(&old); /* an unchanged run is shared with the base version */
        else
            RETURN_UNLESS_OK(run_build(run, &old, &changes, ret_error));

        /* A run that has lost all its tables disappears. */
        if (run->table_count > 0)
            to->run_count++;
    }
}

static enum varve_status ranges_build(struct version *version, const struct version *base,
                                      const struct manifest_edit *edit,
                                      struct varve_error *ret_error)
{
    enum varve_status status =
        tombstone_list_apply(base->ranges, buf_slice(&edit->ranges_added),
                             buf_slice(&edit->ranges_retired), &version->ranges);
    if (status == VARVE_CORRUPT)
        return error_set(ret_error, status,
                         "a manifest edit retires a range tombstone that does not exist");
    return status;
}

enum varve_status version_apply(const struct version *base, const struct manifest_edit *edit,
                                struct table_owner *owner, struct version **ret_version,
                                struct varve_error *ret_error)
{
    struct changes changes = {0};
    struct version *version = NULL;
    RETURN_UNLESS_OK(version_new_empty(&version));

    enum varve_status status = changes_init(&changes, base, edit, owner, ret_error);
    if (status == VARVE_OK)
        status = by_id_build(version, base, &changes, ret_error);
    if (status == VARVE_OK)
        status = ranges_build(version, base, edit, ret_error);

    /* Sort the changes in the order of levels and runs, so that each level can take its own from
     * the front of `left`. */
    if (status == VARVE_OK)
        changes_sort(&changes, compare_places);
    struct changes left = changes;
    for (size_t l = 0; l < VARVE_LEVELS_MAX && status == VARVE_OK; l++) {
        status = level_build(&version->levels[l], &base->levels[l], l, &left, ret_error);
        for (size_t r = 0; r < version->levels[l].run_count; r++)
            version->quarantined_count += version->levels[l].runs[r].totals.quarantined;
    }

    changes_deinit(&changes);
    if (status != VARVE_OK) {
        version_unref(version);
        return status;
    }
    *ret_version = version;
    return VARVE_OK;
}

static bool version_needs_tombstone(const struct version *version,
                                    const struct range_tombstone *tombstone)
{
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        for (size_t r = 0; r < version->levels[l].run_count; r++) {
            const struct table_list under = run_under(&version->levels[l].runs[r], tombstone);
            for (size_t t = 0; t < under.count; t++)
                if (table_needs(under.tables[t], tombstone))
                    return true;
        }
    return false;
}

enum varve_status version_retire_ranges(struct version *version, const struct snapshots_keep *keep,
                                        struct manifest_edit *edit)
{
    const struct varve_slice none = {0};
    struct tombstone_list *all = version->ranges, *uncovered = NULL, *needed = NULL;
    struct buf *retired = &edit->ranges_retired;
    assert(retired->size == 0);

    /* Retire the tombstones that lie within a newer one. */
    RETURN_UNLESS_OK(tombstone_list_covered(all, /* since */ 0, keep, retired));
    RETURN_UNLESS_OK(tombstone_list_apply(all, none, buf_slice(retired), &uncovered));

    /* Of the others, retire those that have nothing left to hide in any table. */
    enum varve_status status = VARVE_OK;
    for (size_t i = 0; status == VARVE_OK && i < tombstone_list_count(uncovered); i++)
        if (!version_needs_tombstone(version, &uncovered->items[i].tombstone))
            status = range_tombstone_encode(&uncovered->items[i].tombstone, retired);
    tombstone_list_unref(uncovered);
    if (status != VARVE_OK)
        return status;

    RETURN_UNLESS_OK(tombstone_list_apply(all, none, buf_slice(retired), &needed));
    version->ranges = needed;
    tombstone_list_unref(all);
    return VARVE_OK;
}

enum varve_status version_to_edit(const struct version *version, struct manifest_edit *edit)
{
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        for (size_t r = 0; r < version->levels[l].run_count; r++) {
            const struct run *run = &version->levels[l].runs[r];
            for (size_t t = 0; t < run->table_count; t++)
                RETURN_UNLESS_OK(manifest_edit_add_table(edit, &run->tables[t]->meta));
        }
    return tombstone_list_encode(version->ranges, &edit->ranges_added);
}

struct varve_slice version_expected(const struct version *version)
{
    struct varve_slice common = {0};
    size_t shortest = SIZE_MAX;
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++) {
        for (size_t r = 0; r < version->levels[l].run_count; r++) {
            const struct run *run = &version->levels[l].runs[r];
            /* A run is sorted, so all its keys share what its first and its last key share. */
            struct varve_slice first = table_first_key(run->tables[0]);
            struct varve_slice last = table_last_key(run->tables[run->table_count - 1]);
            if (common.data == NULL)
                common = first;
            common.size = key_common_bytes(common, first, common.size);
            common.size = key_common_bytes(common, last, common.size);
            shortest = min_u64(shortest, min_u64(first.size, last.size));
        }
    }

    /* Searches compare the 8 bytes after the prefix, so leave the shortest key that many. */
    return abbreviated_key_expect(common, shortest);
}

uint64_t version_level_bytes(const struct version *version, size_t level)
{
    assert(level < VARVE_LEVELS_MAX);
    uint64_t bytes = 0;
    for (size_t r = 0; r < version->levels[level].run_count; r++)
        bytes += version->levels[level].runs[r].totals.file_bytes;
    return bytes;
}

uint64_t version_bytes(const struct version *version)
{
    uint64_t bytes = 0;
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        bytes += version_level_bytes(version, l);
    return bytes;
}

struct table *version_find(const struct version *version, uint64_t file_id)
{
    const struct table wanted = {.meta.file_id = file_id};
    size_t at = list_lower_bound(&version->by_id, &wanted, order_by_id);
    if (at == version->by_id.count || version->by_id.tables[at]->meta.file_id != file_id)
        return NULL;
    return version->by_id.tables[at];
}

size_t run_first(const struct run *run, struct varve_slice user_key)
{
    size_t low = 0, high = run->table_count;
    while (low < high) {
        size_t middle = low + (high - low) / 2;
        if (user_key_compare(table_last_key(run->tables[middle]), user_key) < 0)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

struct table *run_find(const struct run *run, struct varve_slice user_key)
{
    size_t at = run_first(run, user_key);
    if (at == run->table_count)
        return NULL;
    struct table *table = run->tables[at];
    return user_key_compare(table_first_key(table), user_key) <= 0 ? table : NULL;
}

struct table_list run_overlap(const struct run *run, struct varve_slice smallest,
                              struct varve_slice largest)
{
    size_t from = run_first(run, smallest), to = run_first(run, largest);
    if (to < run->table_count &&
        varve_slice_compare(table_first_key(run->tables[to]), largest) <= 0)
        to++;
    return (struct table_list){.tables = run->tables + from, .count = left_of(to, from)};
}

struct table_list run_under(const struct run *run, const struct range_tombstone *tombstone)
{
    const size_t from = run_first(run, tombstone->start);
    size_t to = tombstone->end.size > 0 ? run_first(run, tombstone->end) : run->table_count;
    if (to < run->table_count && range_ends_after(tombstone->end, table_first_key(run->tables[to])))
        to++;
    return (struct table_list){.tables = run->tables + from, .count = to - from};
}

size_t run_lower_bound(const struct run *run, struct varve_slice internal_key)
{
    size_t low = 0, high = run->table_count;
    while (low < high) {
        size_t middle = low + (high - low) / 2;
        if (entry_key_compare(table_largest(run->tables[middle]), internal_key) < 0)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}
