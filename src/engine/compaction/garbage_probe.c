/* The keys that are looked up ascend, so lookups use iterators. Each block of the other runs is
 * then read at most once, however many keys fall into it. */
#include "engine/compaction/garbage_probe.h"

#include <assert.h>
#include <stdlib.h>

#include "base/minmax.h"
#include "engine/compaction/neighbor_runs.h"
#include "engine/picker/compaction_units.h"

/* A seek reads a block of every run, so it costs as much as many steps, or as reading a few blocks
 * in sequence. */
#define STEPS_BEFORE_SEEK THRESHOLD(32u, 2)
#define BYTES_BEFORE_SEEK (8u << 10)

enum varve_status key_probe_find(struct key_probe *probe, struct varve_slice user_key,
                                 uint64_t sequence)
{
    struct entry_iterator *it = probe->iterator;
    if (it == NULL)
        return VARVE_OK;

    /* The first key, and one below the previous key, need a seek. */
    bool must_seek = true;
    if (probe->target.size > 0) {
        const int order = user_key_compare(entry_user_key(buf_slice(&probe->target)), user_key);
        if (order == 0) /* the same key again, so `found` is still right */
            return it->status;
        must_seek = order > 0;
    }

    enum varve_status status = buf_assign(&probe->target, user_key);
    if (status == VARVE_OK)
        status = buf_append_fixed64(&probe->target, entry_tag(sequence, ENTRY_KIND_SEEK));
    if (status != VARVE_OK) {
        buf_clear(&probe->target);
        return status;
    }

    /* Keys usually ascend in small steps, and a few moves are cheaper than a seek. */
    const struct varve_slice target = buf_slice(&probe->target);
    if (must_seek)
        it->ops->seek(it, target);
    for (size_t steps = 0, bytes = 0; it->valid && entry_key_compare(it->key, target) < 0;
         steps++) {
        if (steps < STEPS_BEFORE_SEEK && bytes < BYTES_BEFORE_SEEK) {
            bytes += it->value.size;
            it->ops->next(it);
        } else {
            it->ops->seek(it, target);
        }
    }
    probe->found = it->valid && user_key_compare(entry_user_key(it->key), user_key) == 0;
    return it->status;
}

void key_probe_deinit(struct key_probe *probe)
{
    entry_iterator_free(probe->iterator);
    buf_deinit(&probe->target);
}

/*
 * The iterator over unhidden entries. Its iterators `table` and `newer` move forward together.
 * `newer` catches up entry by entry, or with a seek if it is far behind.
 */

struct unhidden_iterator {
    struct entry_iterator base;
    struct entry_iterator *table;
    struct key_probe newer;
    uint64_t keep_sequence, needed_sequence;
};

/* Advances `table` past the entries whose key is also in the newer data, and makes the next one the
 * current entry. Remembers the greatest sequence that has hidden an entry. */
static void skip_hidden(struct unhidden_iterator *it)
{
    struct entry_iterator *table = it->table;
    enum varve_status status = VARVE_OK;
    while (status == VARVE_OK && table->valid) {
        status = key_probe_find(&it->newer, entry_user_key(table->key), it->keep_sequence);
        if (status != VARVE_OK || !it->newer.found)
            break;
        it->needed_sequence = max_u64(it->needed_sequence,
                                      entry_tag_sequence(entry_key_tag(it->newer.iterator->key)));
        table->ops->next(table);
    }
    it->base.valid = status == VARVE_OK && table->valid;
    it->base.status = status != VARVE_OK ? status : table->status;
    it->base.key = table->key;
    it->base.value = table->value;
}

static void seek_first(struct entry_iterator *base)
{
    struct unhidden_iterator *it = (struct unhidden_iterator *)base;
    it->table->ops->seek_first(it->table);
    skip_hidden(it);
}

static void next(struct entry_iterator *base)
{
    struct unhidden_iterator *it = (struct unhidden_iterator *)base;
    assert(base->valid);
    it->table->ops->next(it->table);
    skip_hidden(it);
}

static enum varve_status read_value(struct entry_iterator *base, struct put *put)
{
    return entry_iterator_read_value(((struct unhidden_iterator *)base)->table, put);
}

static void iterator_free(struct entry_iterator *base)
{
    struct unhidden_iterator *it = (struct unhidden_iterator *)base;
    entry_iterator_free(it->table);
    key_probe_deinit(&it->newer);
    free(it);
}

static const struct entry_iterator_ops unhidden_ops = {
    .seek_first = seek_first, .next = next, .free = iterator_free, .read_value = read_value};

uint64_t unhidden_iterator_needed_sequence(const struct entry_iterator *iterator)
{
    if (iterator->ops != &unhidden_ops)
        return 0;
    return ((const struct unhidden_iterator *)iterator)->needed_sequence;
}

enum varve_status unhidden_iterator_new(struct entry_iterator *table, struct entry_iterator *newer,
                                        uint64_t keep_sequence,
                                        struct entry_iterator **ret_iterator)
{
    struct unhidden_iterator *it = calloc(1, sizeof *it);
    if (it == NULL) {
        entry_iterator_free(table);
        entry_iterator_free(newer);
        return status_raise(VARVE_NO_MEMORY);
    }
    it->base.ops = &unhidden_ops;
    it->table = table;
    it->newer.iterator = newer;
    it->keep_sequence = keep_sequence;
    *ret_iterator = &it->base;
    return VARVE_OK;
}

/*
 * The runs above and below the tables.
 */

/* True if `child` has keys in the range of the tables, or cannot tell. `run` is NULL for a
 * memtable. */
static bool child_overlaps(const struct table_probes *probes, const struct run *run,
                           struct entry_iterator *child)
{
    uint8_t target[ENTRY_KEY_BYTES_MAX];
    if (run != NULL && key_range_tables(&probes->range, run).count == 0)
        return false; /* known without reading the disk */

    child->ops->seek(child, entry_seek_key(target, probes->range.smallest));
    if (child->status != VARVE_OK)
        return true; /* the first lookup reports the failure */
    return child->valid &&
           varve_slice_compare(entry_user_key(child->key), probes->range.largest) <= 0;
}

/* Selects a newer run or a memtable if it overlaps the tables. Damage in it is skipped, because
 * overlooking a newer entry only keeps garbage. */
static bool newer_child_prepare(void *context, const struct run *run, struct entry_iterator *child)
{
    struct table_probes *probes = context;
    if (run != NULL)
        run_iterator_skip_damage(child, &probes->skipped);
    return child_overlaps(probes, run, child);
}

/* Selects an older run if it overlaps the tables. Its quarantined tables are not read; see
 * damaged_table_may_hold. */
static bool older_child_prepare(void *context, const struct run *run, struct entry_iterator *child)
{
    run_iterator_skip_quarantined(child);
    return child_overlaps(context, run, child);
}

enum varve_status table_probes_open(struct table_probes *probes, struct table_cache *tables,
                                    const struct version *version,
                                    const struct read_state *memtables, struct table_list subject)
{
    bool has_dead_entries = false;
    *probes = (struct table_probes){.version = version, .table = subject.tables[0]};
    for (size_t t = 0; t < subject.count; t++) {
        const struct manifest_table *meta = &subject.tables[t]->meta;
        key_range_add(&probes->range, subject.tables[t]);
        has_dead_entries |= meta->tombstone_count > 0 || meta->expiring_count > 0;
    }

    struct neighbor_runs neighbors = {.tables = tables,
                                      .version = version,
                                      .memtables = memtables,
                                      .table = probes->table,
                                      .prepare = newer_child_prepare,
                                      .context = probes};
    RETURN_UNLESS_OK(neighbor_runs_open(&neighbors, &probes->newer.iterator));

    /* Older runs only decide whether tombstones and expired puts may be dropped. */
    if (!has_dead_entries)
        return VARVE_OK;
    neighbors.memtables = NULL;
    neighbors.older = true;
    neighbors.prepare = older_child_prepare;
    return neighbor_runs_open(&neighbors, &probes->older.iterator);
}

void table_probes_deinit(struct table_probes *probes)
{
    key_probe_deinit(&probes->newer);
    key_probe_deinit(&probes->older);
    *probes = (struct table_probes){0};
}

/* True if the key is in the range of an older table that is in quarantine. */
static bool damaged_table_may_hold(const struct table_probes *probes, struct varve_slice user_key)
{
    const struct version *version = probes->version;
    for (uint32_t l = 0; version->quarantined_count > 0 && l < VARVE_LEVELS_MAX; l++)
        for (size_t r = 0; r < version->levels[l].run_count; r++) {
            const struct run *run = &version->levels[l].runs[r];
            const struct table *table = run_find(run, user_key);
            if (table != NULL && table_is_quarantined(table) &&
                run_is_older(l, run->id, probes->table))
                return true;
        }
    return false;
}

bool table_probes_older_may_hold(struct table_probes *probes, struct varve_slice user_key)
{
    if (damaged_table_may_hold(probes, user_key))
        return true;
    const enum varve_status status = key_probe_find(&probes->older, user_key, ENTRY_SEQUENCE_MAX);
    return status != VARVE_OK || probes->older.found;
}

enum varve_status table_probes_skip_hidden(struct table_probes *probes, uint64_t keep_sequence,
                                           struct entry_iterator **entries)
{
    struct entry_iterator *all = *entries, *newer = probes->newer.iterator;
    if (newer == NULL)
        return VARVE_OK;
    *entries = probes->newer.iterator = NULL;
    return unhidden_iterator_new(all, newer, keep_sequence, entries);
}
