/* A Bloom filter has no false negatives. If a damaged table's filter rejects a key, the table has
 * no entry for it, so that key's entries may move past the table. Without a filter, the table may
 * contain any key in its range. */
#include "engine/compaction/quarantine.h"

#include <assert.h>
#include <stdlib.h>

#include "base/hash.h"
#include "engine/plan/units.h"

void quarantine_close(struct quarantine *quarantine)
{
    for (size_t i = 0; i < quarantine->count; i++)
        if (quarantine->tables[i].handle != NULL)
            table_cache_release(quarantine->cache, quarantine->tables[i].handle);
    free(quarantine->tables);
    *quarantine = (struct quarantine){0};
}

/* Adds a table to the quarantine and loads its whole filter, if readable. Repeated probes for the
 * same key must agree. If filter partitions were loaded on demand, a transient read error could
 * change the answer. */
static void table_add(struct quarantine *quarantine, const struct table *table)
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
                    table_add(quarantine, run->tables[t]);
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

static void split_skip(struct split_iterator *it)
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
    split_skip(it);
}

static void split_next(struct entry_iterator *base)
{
    struct split_iterator *it = (struct split_iterator *)base;
    assert(base->valid);
    it->child->ops->next(it->child);
    split_skip(it);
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
};

enum varve_status quarantine_iterator_new(const struct quarantine *quarantine,
                                          const struct compaction_source *source, bool stays,
                                          struct entry_iterator **ret_iterator)
{
    struct split_iterator *it = calloc(1, sizeof *it);
    if (it == NULL)
        return status_raise(VARVE_NO_MEMORY);
    enum varve_status status = run_iterator_new(quarantine->cache, &source->run, false, &it->child);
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
