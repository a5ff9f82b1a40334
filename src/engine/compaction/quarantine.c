/*
 * After a compaction fails to read, all its inputs are verified completely, so one failure reveals
 * all damage in them. A damaged block remains damaged. But a failed read may be temporary, so it
 * counts as damage only if reads of the table have failed for some time.
 */
#include "engine/compaction/quarantine.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/hash.h"
#include "engine/core/file_copy.h"
#include "engine/picker/compaction_units.h"
#include "engine/table/table_open.h"

/*
 * Working around damaged tables. A Bloom filter has no false negatives. If a damaged table's filter
 * rejects a key, the table has no entry for it, so that key's entries may move past the table.
 * Without a filter, the table may contain any key in its range.
 */

void quarantine_close(struct quarantine *quarantine)
{
    for (size_t i = 0; i < quarantine->count; i++)
        if (quarantine->tables[i].handle != NULL)
            table_cache_release(quarantine->cache, quarantine->tables[i].handle);
    free(quarantine->tables);
    *quarantine = (struct quarantine){0};
}

/* Adds a table to the quarantine, and pins it with its whole Bloom filter. If either is unreadable,
 * the handle stays NULL, and the table counts as having every key in its range. The filter is not
 * loaded on demand, because a transient read error could then give two answers for one key. */
static void quarantine_add(struct quarantine *quarantine, const struct table *table)
{
    struct quarantined_table *added = &quarantine->tables[quarantine->count++];
    added->table = table;
    enum varve_status status = table_cache_acquire(quarantine->cache, table, &added->handle, NULL);
    if (status != VARVE_OK) {
        added->handle = NULL;
        return;
    }
    status = table_cache_load_filter(quarantine->cache, added->handle);
    if (status == VARVE_OK)
        return;
    table_cache_release(quarantine->cache, added->handle);
    added->handle = NULL;
}

enum varve_status quarantine_open(struct quarantine *quarantine, struct table_cache *cache,
                                  const struct version *version, const struct compaction_plan *plan)
{
    *quarantine = (struct quarantine){.cache = cache, .plan = plan};
    if (version->quarantined_count == 0)
        return VARVE_OK;
    quarantine->tables = calloc(version->quarantined_count, sizeof *quarantine->tables);
    if (quarantine->tables == NULL)
        return status_raise(VARVE_NO_MEMORY);
    for (size_t l = plan->output_level; l < VARVE_LEVELS_MAX; l++)
        for (size_t r = 0; r < version->levels[l].run_count; r++) {
            const struct run *run = &version->levels[l].runs[r];
            for (size_t t = 0; t < run->table_count; t++)
                if (table_is_quarantined(run->tables[t]) &&
                    key_range_overlaps(&plan->range, run->tables[t]))
                    quarantine_add(quarantine, run->tables[t]);
        }
    return VARVE_OK;
}

static bool table_may_hold(const struct quarantined_table *quarantined, struct varve_slice user_key,
                           uint64_t hash)
{
    const struct table *table = quarantined->table;
    return varve_slice_compare(user_key, entry_user_key(table_smallest(table))) >= 0 &&
           varve_slice_compare(user_key, entry_user_key(table_largest(table))) <= 0 &&
           (quarantined->handle == NULL ||
            sstable_reader_may_contain(table_handle_reader(quarantined->handle), hash));
}

bool quarantine_may_hold(const struct quarantine *quarantine, struct varve_slice user_key)
{
    if (quarantine->count == 0)
        return false;
    uint64_t hash = hash_slice(user_key);
    for (size_t i = 0; i < quarantine->count; i++)
        if (table_may_hold(&quarantine->tables[i], user_key, hash))
            return true;
    return false;
}

bool quarantine_splits(const struct quarantine *quarantine, const struct compaction_source *source)
{
    for (size_t i = 0; i < quarantine->count; i++)
        if (compaction_lifts(quarantine->plan, source, quarantine->tables[i].table))
            return true;
    return false;
}

struct split_iterator {
    struct entry_iterator base;
    const struct quarantine *quarantine;
    const struct compaction_source *source;
    struct entry_iterator *child;
    bool stays; /* the iterator returns only entries for which entry_stays equals this */
};

/* True if compacting the child's current entry would move it above a quarantined table that may
 * have a newer entry of the same key. */
static bool entry_stays(const struct split_iterator *it)
{
    const struct quarantine *quarantine = it->quarantine;
    struct varve_slice user_key = entry_user_key(it->child->key);
    uint64_t hash = hash_slice(user_key);
    for (size_t i = 0; i < quarantine->count; i++)
        if (compaction_lifts(quarantine->plan, it->source, quarantine->tables[i].table) &&
            table_may_hold(&quarantine->tables[i], user_key, hash))
            return true;
    return false;
}

/* Advances the child to an entry of the part that this iterator returns, and shows that entry. */
static void split_skip_other_part(struct split_iterator *it)
{
    while (it->child->valid && entry_stays(it) != it->stays)
        it->child->ops->next(it->child);
    it->base.valid = it->child->valid;
    it->base.status = it->child->status;
    it->base.key = it->child->key;
    it->base.value = it->child->value;
}

static void split_seek_first(struct entry_iterator *base)
{
    struct split_iterator *it = (struct split_iterator *)base;
    it->child->ops->seek_first(it->child);
    split_skip_other_part(it);
}

static void split_next(struct entry_iterator *base)
{
    struct split_iterator *it = (struct split_iterator *)base;
    assert(base->valid);
    it->child->ops->next(it->child);
    split_skip_other_part(it);
}

static enum varve_status split_read_value(struct entry_iterator *base, struct put *put)
{
    return entry_iterator_read_value(((struct split_iterator *)base)->child, put);
}

static void split_free(struct entry_iterator *base)
{
    struct split_iterator *it = (struct split_iterator *)base;
    entry_iterator_free(it->child);
    free(it);
}

static const struct entry_iterator_ops split_ops = {
    .seek_first = split_seek_first,
    .next = split_next,
    .free = split_free,
    .read_value = split_read_value,
};

enum varve_status quarantine_iterator_new(const struct quarantine *quarantine,
                                          const struct compaction_source *source, bool stays,
                                          struct entry_iterator **ret_iterator)
{
    struct split_iterator *it = calloc(1, sizeof *it);
    if (it == NULL)
        return status_raise(VARVE_NO_MEMORY);
    enum varve_status status =
        run_iterator_new(quarantine->cache, &source->run, /* fill */ false, &it->child);
    if (status != VARVE_OK) {
        free(it);
        return status;
    }
    it->base.ops = &split_ops;
    it->quarantine = quarantine;
    it->source = source;
    it->stays = stays;
    *ret_iterator = &it->base;
    return VARVE_OK;
}

/*
 * Finding damage.
 */

#define DAMAGE_UNREADABLE_US ((uint64_t)10000000)

/* Records a failed read of the table, and logs it if it is the first. Returns true if reads have
 * been failing for at least DAMAGE_UNREADABLE_US. */
static bool record_read_failure(struct core *core, struct table *table,
                                const struct varve_error *error)
{
    uint64_t now_us = env_mono_us(core->env), since_us = 0;
    if (atomic_compare_exchange_strong(&table->unreadable_since_us, &since_us, now_us)) {
        log_write(&core->log, VARVE_LOG_ERROR,
                  "%s: %s; reads of its keys fail until it is readable again", error->path,
                  error->text);
        return false;
    }
    return now_us - since_us >= DAMAGE_UNREADABLE_US;
}

/* Opens the table's file by its name, and verifies it. If it is intact, makes reads open it again
 * too: the file that the cache has open may be a damaged one that has been replaced since. */
static enum varve_status table_reverify(struct running_compactions *compactions,
                                        const struct table *table, struct varve_error *ret_error)
{
    const struct core *core = compactions->core;
    uint64_t blocks = 0;
    enum varve_status status = table_verify(core->env, core->dir, &table->meta, &blocks, ret_error);
    if (status == VARVE_OK)
        table_cache_drop(compactions->tables, table->meta.file_id);
    return status;
}

/* Verifies a table. Returns true, and logs the damage, if the table must go into quarantine.
 * Returns false if it is there already. */
static bool table_check_for_damage(struct running_compactions *compactions, struct table *table)
{
    struct core *core = compactions->core;
    struct varve_error error = {0};
    if (table_is_quarantined(table))
        return false;
    enum varve_status status = table_reverify(compactions, table, &error);
    if (status == VARVE_OK)
        atomic_store(&table->unreadable_since_us, 0);
    if (!status_is_damage(status)) /* intact, or not verified for lack of memory or descriptors */
        return false;

    /* An I/O error may be temporary, so it counts as damage only once it has lasted a while. */
    if (status == VARVE_IO) {
        const bool has_lasted = record_read_failure(core, table, &error);
        if (!has_lasted)
            return false;
    }

    char offset[32] = "";
    if (error.offset != STATUS_NO_OFFSET)
        snprintf(offset, sizeof offset, " at byte %" PRIu64, error.offset);
    log_write(
        &core->log, VARVE_LOG_ERROR,
        "%s is damaged%s: %s; reads of the affected keys fail, and compactions skip this table",
        error.path, offset, error.text);
    return true;
}

enum varve_status quarantine_add_to_edit(struct manifest_edit *edit, const struct table *table)
{
    struct manifest_table meta = table->meta; /* shallow copy; the edit copies the keys */

    /* The manifest marks a quarantined table by an entry count of 0. */
    meta.entry_count = meta.tombstone_count = meta.expiring_count = 0;
    meta.expiry_min_ms = meta.expiry_max_ms = 0;
    meta.superseded_count = meta.superseded_min = meta.superseded_max = 0;
    RETURN_UNLESS_OK(manifest_edit_remove_table(edit, meta.level, meta.file_id));
    return manifest_edit_add_table(edit, &meta);
}

typedef void (*table_fn)(void *context, const struct table *table);

/* Calls `each` for every table of the current version that is in quarantine, or, if `quarantined`
 * is false, for every other one. */
static void tables_each(struct version_set *versions, bool quarantined, table_fn each,
                        void *context)
{
    uint64_t sequence = 0;
    struct read_state *read_state = read_state_slot_acquire(&versions->read_state, &sequence);
    const struct version *version = read_state->version;
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        for (size_t r = 0; r < version->levels[l].run_count; r++) {
            const struct run *run = &version->levels[l].runs[r];
            for (size_t t = 0; t < run->table_count; t++)
                if (table_is_quarantined(run->tables[t]) == quarantined)
                    each(context, run->tables[t]);
        }
    read_state_unref(read_state);
}

/* Restores a table file that was deleted from outside, by copying it from the descriptor that the
 * store still has open. Does nothing if the file exists or is not open. */
static void table_rescue(void *context, const struct table *table)
{
    const struct running_compactions *compactions = context;
    struct core *core = compactions->core;
    char path[FILENAME_BYTES_MAX];
    struct env_file_info info = {0};
    struct table_handle *handle = NULL;
    uint32_t crc = 0;
    if (filename_path(path, core->dir, FILE_TABLE, table->meta.file_id) != VARVE_OK)
        return;
    if (env_info(core->env, path, &info) != VARVE_NOT_FOUND) /* the file is not missing */
        return;
    if (!table_cache_acquire_open(compactions->tables, table, &handle))
        return;

    enum varve_status status =
        file_copy_open(core->env, sstable_reader_file(table_handle_reader(handle)), path,
                       table->meta.file_bytes, NULL, &crc);
    if (status == VARVE_OK)
        status = env_sync_dir(core->env, core->dir);
    else if (status != VARVE_EXISTS) /* remove a partial copy, but not a file that has come back */
        (void)!env_remove(core->env, path);
    table_cache_release(compactions->tables, handle);

    if (status == VARVE_OK)
        log_write(&core->log, VARVE_LOG_ERROR,
                  "%s was removed while the store was open and has been recreated; find out what "
                  "is deleting the store's files",
                  path);
    else
        log_write(&core->log, VARVE_LOG_ERROR,
                  "%s was removed while the store was open; recreating it failed: %s", path,
                  status_reason(status));
}

void quarantine_rescue_deleted(struct running_compactions *compactions)
{
    tables_each(compactions->versions, /* quarantined */ false, table_rescue, compactions);
}

enum varve_status quarantine_damaged_inputs(struct running_compactions *compactions,
                                            const struct compaction_plan *plan,
                                            enum varve_status failure)
{
    struct core *core = compactions->core;
    struct manifest_edit edit = {0};
    enum varve_status status = VARVE_OK;

    /* Restore deleted files first, so that they do not count as damaged. */
    quarantine_rescue_deleted(compactions);
    for (size_t s = 0; s < plan->source_count; s++) {
        const struct run *run = &plan->sources[s].run;
        for (size_t t = 0; status == VARVE_OK && t < run->table_count; t++) {
            if (core_is_closing(core))
                status = VARVE_CANCELLED;
            else if (table_check_for_damage(compactions, run->tables[t]))
                status = quarantine_add_to_edit(&edit, run->tables[t]);
        }
    }

    /* If all inputs can be read now, the failure was temporary, and the caller retries. */
    if (status == VARVE_OK && edit.added_count == 0)
        status = failure;
    else if (status == VARVE_OK)
        status = version_set_install(compactions->versions, &edit, NULL);
    manifest_edit_deinit(&edit);
    return status;
}

bool table_may_be_damaged(const struct table *table)
{
    if (table_is_quarantined(table))
        return true;

    /* The read may have failed before the table was moved to its level. */
    for (const struct table *same = table; same != NULL; same = same->before)
        if (atomic_load(&same->has_failed_read))
            return true;
    return false;
}

enum varve_status quarantine_check_no_damage(struct running_compactions *compactions)
{
    uint64_t sequence = 0;
    enum varve_status status = VARVE_OK;
    struct read_state *read_state =
        read_state_slot_acquire(&compactions->versions->read_state, &sequence);
    const struct table_list *tables = &read_state->version->by_id;
    for (size_t i = 0; status == VARVE_OK && i < tables->count; i++) {
        if (!table_may_be_damaged(tables->tables[i]))
            continue;
        status = table_reverify(compactions, tables->tables[i], NULL);
        table_cache_suspect(compactions->tables, tables->tables[i], status);
    }
    read_state_unref(read_state);
    return status_is_damage(status) ? VARVE_CORRUPT : status;
}

/* Records in `edit` that the table leaves quarantine, by restoring the entry counts and expiry
 * times from the table's file. */
static enum varve_status edit_restore(struct table_cache *tables, struct manifest_edit *edit,
                                      const struct table *table)
{
    struct table_handle *handle = NULL;
    struct manifest_table meta = table->meta; /* shallow copy; the edit copies the keys */
    RETURN_UNLESS_OK(table_cache_acquire(tables, table, &handle, NULL));
    const struct sstable_properties *found = sstable_reader_properties(table_handle_reader(handle));
    meta.entry_count = found->entry_count;
    meta.tombstone_count = found->tombstone_count;
    meta.expiring_count = found->expiring_count;
    meta.expiry_min_ms = found->expiry_min_ms;
    meta.expiry_max_ms = found->expiry_max_ms;
    table_cache_release(tables, handle);
    RETURN_UNLESS_OK(manifest_edit_remove_table(edit, meta.level, meta.file_id));
    return manifest_edit_add_table(edit, &meta);
}

enum varve_status quarantine_recheck(struct running_compactions *compactions,
                                     const struct compaction_plan *plan)
{
    struct core *core = compactions->core;
    struct manifest_edit edit = {0};
    enum varve_status status = VARVE_OK;
    for (size_t s = 0; status == VARVE_OK && s < plan->source_count; s++) {
        /* Each source of such a plan is one quarantined table. */
        const struct table *table = plan->sources[s].run.tables[0];
        if (core_is_closing(core))
            status = VARVE_CANCELLED;
        else
            status = table_reverify(compactions, table, NULL);
        if (status == VARVE_OK)
            status = edit_restore(compactions->tables, &edit, table);
        if (status_is_damage(status))
            status = VARVE_OK; /* it stays in quarantine */
    }

    /* If no table has become readable, the quarantine stays as it is. */
    if (status == VARVE_OK && edit.added_count == 0)
        status = status_raise(VARVE_CORRUPT);
    if (status == VARVE_OK)
        status = version_set_install(compactions->versions, &edit, NULL);
    if (status == VARVE_OK)
        log_write(&core->log, VARVE_LOG_WARNING, "%zu previously damaged tables are readable again",
                  edit.added_count);
    manifest_edit_deinit(&edit);
    return status;
}

struct range_search {
    struct compaction_policy policy;
    bool found;
};

static void note_if_in_range(void *context, const struct table *table)
{
    struct range_search *search = context;
    search->found = search->found || policy_wants(&search->policy, table);
}

bool quarantine_overlaps(struct version_set *versions, struct varve_slice start,
                         struct varve_slice end)
{
    struct range_search search = {.policy = {.start = start, .end = end}};
    tables_each(versions, /* quarantined */ true, note_if_in_range, &search);
    return search.found;
}

static void table_log_damaged(void *context, const struct table *table)
{
    struct core *core = context;
    char path[FILENAME_BYTES_MAX];
    if (filename_path(path, core->dir, FILE_TABLE, table->meta.file_id) == VARVE_OK)
        log_write(&core->log, VARVE_LOG_ERROR,
                  "%s is marked as damaged: reads of some of its keys fail; %s", path,
                  core_is_replica(core) ? "replace this replica with a copy of another replica"
                                        : "restore a backup or discard the damaged blocks");
}

void quarantine_log(struct version_set *versions)
{
    tables_each(versions, /* quarantined */ true, table_log_damaged, versions->core);
}
