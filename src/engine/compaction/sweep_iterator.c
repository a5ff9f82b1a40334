/* The iterators `table` and `newer` move forward together. `newer` catches up entry by entry, or
 * with a seek if it is far behind. */
#include "engine/compaction/sweep_iterator.h"

#include <stdlib.h>

#include "base/buf.h"

#define STEPS_BEFORE_SEEK 4u

struct sweep_iterator {
    struct entry_iterator base;
    struct entry_iterator *table, *newer;
    struct snapshots_keep keep;
    struct buf target; /* seek key for `newer`: the user key last checked, at the GC horizon */
    bool hidden;       /* all entries of that key are hidden */
    uint64_t hidden_bytes;
    bool begun; /* `newer` has a position to continue from */
};

/* Checks whether `newer` has an entry of the key at or below the GC horizon. */
static enum varve_status check_if_hidden(struct sweep_iterator *it, struct varve_slice user_key)
{
    struct entry_iterator *newer = it->newer;
    enum varve_status status = buf_assign(&it->target, user_key);
    if (status == VARVE_OK)
        status = buf_append_fixed64(&it->target, entry_tag(it->keep.sequence, ENTRY_KIND_SEEK));
    if (status != VARVE_OK)
        return status;
    struct varve_slice target = buf_slice(&it->target);
    if (!it->begun)
        newer->ops->seek(newer, target);
    it->begun = true;
    for (unsigned i = 0; newer->valid && entry_key_compare(newer->key, target) < 0; i++) {
        if (i < STEPS_BEFORE_SEEK)
            newer->ops->next(newer);
        else
            newer->ops->seek(newer, target);
    }
    it->hidden = newer->valid && varve_slice_compare(entry_user_key(newer->key), user_key) == 0;
    return newer->status;
}

/* Advances `table` past hidden entries, if any, and makes its entry the current one. */
static void skip_hidden(struct sweep_iterator *it)
{
    struct entry_iterator *table = it->table;
    enum varve_status status = VARVE_OK;
    while (status == VARVE_OK && table->valid) {
        struct varve_slice user_key = entry_user_key(table->key);
        bool same = it->target.size > ENTRY_TAG_BYTES &&
                    varve_slice_compare(entry_user_key(buf_slice(&it->target)), user_key) == 0;
        if (!same)
            status = check_if_hidden(it, user_key);
        if (status != VARVE_OK || !it->hidden)
            break;
        it->hidden_bytes += table->key.size + table->value.size;
        table->ops->next(table);
    }
    it->base.valid = status == VARVE_OK && table->valid;
    it->base.status = status != VARVE_OK ? status : table->status;
    it->base.key = table->key;
    it->base.value = table->value;
}

static void seek_first(struct entry_iterator *base)
{
    struct sweep_iterator *it = (struct sweep_iterator *)base;
    buf_clear(&it->target);
    it->begun = false;
    it->hidden_bytes = 0;
    it->table->ops->seek_first(it->table);
    skip_hidden(it);
}

static void next(struct entry_iterator *base)
{
    struct sweep_iterator *it = (struct sweep_iterator *)base;
    assert(base->valid);
    it->table->ops->next(it->table);
    skip_hidden(it);
}

static void iterator_free(struct entry_iterator *base)
{
    struct sweep_iterator *it = (struct sweep_iterator *)base;
    entry_iterator_free(it->table);
    entry_iterator_free(it->newer);
    buf_deinit(&it->target);
    free(it);
}

static const struct entry_iterator_ops sweep_ops = {
    .seek_first = seek_first, .next = next, .free = iterator_free};

uint64_t sweep_iterator_hidden_bytes(const struct entry_iterator *iterator)
{
    return ((const struct sweep_iterator *)iterator)->hidden_bytes;
}

enum varve_status sweep_iterator_new(struct entry_iterator *table, struct entry_iterator *newer,
                                     struct snapshots_keep keep,
                                     struct entry_iterator **ret_iterator)
{
    struct sweep_iterator *it = calloc(1, sizeof *it);
    if (it == NULL) {
        entry_iterator_free(table);
        entry_iterator_free(newer);
        return status_raise(VARVE_NO_MEMORY);
    }
    it->base.ops = &sweep_ops;
    it->table = table;
    it->newer = newer;
    it->keep = keep;
    *ret_iterator = &it->base;
    return VARVE_OK;
}
