/*
 * The restore of each group stops by that group's own clock, or at the end of its own folder. So
 * the restored groups may have a slot twice, or not at all.
 */
#include "offsite/group_restore.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <varve/iterator.h>

#include "base/minmax.h"
#include "engine/core/server_hooks.h"
#include "os/utc.h"

/* Which folders belong to the store */

/* Returns the time of the folder's newest object. Its changes follow its bases in one array. */
static uint64_t end_ms(const struct history *history)
{
    uint64_t time_ms = 0;
    for (size_t i = 0; i < history->base_count + history->changes_count; i++)
        time_ms = max_u64(time_ms, history->bases[i].time_ms);
    return time_ms;
}

static int compare_folders(const void *a, const void *b)
{
    const struct restored_folder *x = a, *y = b;
    if (x->reason != y->reason)
        return x->reason > y->reason ? -1 : 1;
    const uint64_t of_x = end_ms(&x->timeline), of_y = end_ms(&y->timeline);
    return (of_x < of_y) - (of_x > of_y);
}

uint64_t groups_sort(struct restored_folder *folders, size_t count)
{
    qsort(folders, count, sizeof *folders, compare_folders);
    uint64_t latest_ms = 0;
    for (size_t i = 0; i < count; i++)
        latest_ms = max_u64(latest_ms, end_ms(&folders[i].timeline));
    return latest_ms;
}

static bool lists_group(const struct slot_map *map, const char *group)
{
    return slot_map_find(map, varve_slice_str(group)) >= 0;
}

bool groups_mention(const struct restored_folder *folders, size_t count, const char *group)
{
    for (size_t i = 0; i < count; i++) {
        const struct slot_map *map = &folders[i].map;
        if (lists_group(map, group) || slot_map_has_handover_with(map, group, NULL))
            return true;
    }
    return false;
}

/* Returns whether `map` knows any of the nodes that `other` lists. */
static bool knows_a_node_of(const struct slot_map *map, const struct slot_map *other)
{
    for (unsigned i = 0; i < other->group_count; i++) {
        if (slot_map_knows_a_node(map, &other->groups[i]))
            return true;
    }
    return false;
}

bool groups_are_one_store(const struct restored_folder *folders, size_t index)
{
    /* The running store has named these itself, so their maps need not prove anything. */
    const struct restored_folder *folder = &folders[index];
    if (folders[0].reason == FOLDER_OF_SERVER && folder->reason == FOLDER_OF_SERVER)
        return true;

    /* Two stores may have the same names for their groups, so compare addresses too. Each map lists
     * the nodes of all groups, and a single one in common is enough. */
    bool is_first = true;
    for (const struct restored_folder *other = folders; other < folder; other++) {
        if (knows_a_node_of(&other->store_map, &folder->store_map) ||
            knows_a_node_of(&folder->store_map, &other->store_map))
            return true;
        is_first &= other->store_map.group_count == 0;
    }
    return is_first && folder->reason == folders[0].reason;
}

/* Coverage */

bool groups_suffice(const struct restored_folder *folders, size_t count,
                    const struct restored_folder *folder)
{
    const char *group = folder->timeline.group;
    const uint64_t folder_end_ms = end_ms(&folder->timeline);
    struct slot_set covered = {0};
    bool are_all_later = true, is_outside = false;
    for (const struct restored_folder *other = folders; other < folders + count; other++) {
        if (slot_set_count(&other->slots) == 0)
            continue;
        slot_set_unite(&covered, &other->slots);

        /* A folder that ends earlier may have missed a move of its slots to this group. */
        const bool is_later = !other->result.is_at_end || other->result.time_ms >= folder_end_ms;
        are_all_later &= is_later;

        /* A map lacks the groups that were removed, those of other stores, and those that were
         * added after it. Only the last kind may have slots. */
        if (!lists_group(&other->map, group))
            is_outside |= is_later || slot_map_has_handover_with(&other->map, group, NULL) ||
                          other->reason > folder->reason;
    }
    return slot_set_count(&covered) == SLOT_COUNT && (are_all_later || is_outside);
}

bool groups_supersede(const struct restored_folder *folders, size_t count,
                      const struct restored_folder *folder)
{
    struct slot_set left = folder->slots;
    for (size_t i = 0; i < count; i++) {
        if (folders[i].result.time_ms > folder->result.time_ms)
            slot_set_subtract(&left, &folders[i].slots);
    }
    return slot_set_count(&folder->slots) > 0 && slot_set_count(&left) == 0;
}

bool group_is_whole_store(const struct restored_folder *folder)
{
    const struct slot_map *map = &folder->map;
    if (!folder->result.has_own_map || map->group_count == 1)
        return true;
    if (slot_map_range_end(map, 0) < SLOT_COUNT - 1)
        return false;

    /* One group has all slots, but a map does not say whose it is. It is that group's if it has had
     * slots at its last handover: it was the first group, or has taken some. */
    for (unsigned i = map->handovers.count; i-- > 0;) {
        if (map->handovers.at[i].kind != SLOT_OTHER_GROUPS)
            return map->handovers.at[i].kind != SLOT_GAVE;
    }
    return false;
}

/* Returns the first slot that is not in exactly one of the folders, or SLOT_COUNT. Sets
 * `ret_owners` to two that have it, or to NULL. Folders whose oldest base is later than `time_ms`
 * do not count. */
static unsigned find_flaw(const struct restored_folder *folders, size_t count, uint64_t time_ms,
                          const struct restored_folder *ret_owners[2])
{
    for (unsigned slot = 0; slot < SLOT_COUNT; slot++) {
        size_t owners = 0;
        ret_owners[0] = ret_owners[1] = NULL;
        for (size_t i = 0; i < count && owners < 2; i++) {
            if (slot_set_has(&folders[i].slots, slot) &&
                folders[i].timeline.bases[0].time_ms <= time_ms)
                ret_owners[owners++] = &folders[i];
        }
        if (owners != 1)
            return slot;
    }
    return SLOT_COUNT;
}

/* Returns the time of the folder's last handover, or 0 if it has none. */
static uint64_t last_handover_ms(const struct restored_folder *folder)
{
    const struct slot_handovers *handovers = &folder->map.handovers;
    return handovers->count > 0 ? handovers->at[handovers->count - 1].time_ms : 0;
}

/* Undoes the folder's handovers from `time_ms` on. */
static void rewind_to_before(struct restored_folder *folder, uint64_t time_ms)
{
    const int self = slot_map_find(&folder->map, varve_slice_str(folder->timeline.group));
    if (self < 0) { /* the map is another group's, so its handovers are too */
        folder->map.handovers.count = 0;
        return;
    }
    while (last_handover_ms(folder) >= time_ms)
        slot_map_undo_handover(&folder->map, (unsigned)self);
    slot_map_slots_of(&folder->map, (unsigned)self, &folder->slots);
}

/* Undoes the handovers of all folders, the latest first, until they have each slot once. Returns
 * the last time at which that was so, or 0 if they do not remember one. */
static uint64_t find_earlier_time(struct restored_folder *folders, size_t count)
{
    for (;;) {
        uint64_t latest_ms = 0;
        for (size_t i = 0; i < count; i++)
            latest_ms = max_u64(latest_ms, last_handover_ms(&folders[i]));
        if (latest_ms == 0)
            return 0;

        const struct restored_folder *owners[2];
        for (size_t i = 0; i < count; i++)
            rewind_to_before(&folders[i], latest_ms);
        if (find_flaw(folders, count, latest_ms - 1, owners) == SLOT_COUNT)
            return latest_ms - 1;
    }
}

enum varve_status groups_check_coverage(struct restored_folder *folders, size_t count,
                                        const struct bucket *bucket, struct varve_error *ret_error)
{
    const struct restored_folder *owners[2];
    const unsigned slot = find_flaw(folders, count, RESTORE_NO_LIMIT, owners);
    if (slot == SLOT_COUNT)
        return VARVE_OK;

    char flaw[2 * SLOT_NAME_BYTES + 32] = "no group has";
    if (owners[1] != NULL)
        snprintf(flaw, sizeof flaw, "groups %s and %s both have", owners[0]->timeline.group,
                 owners[1]->timeline.group);

    char time[UTC_TEXT_BYTES], advice[64] = "No earlier time is known to work";
    const uint64_t earlier_ms = find_earlier_time(folders, count);
    if (earlier_ms != 0)
        snprintf(advice, sizeof advice, "An earlier time works: --until %s",
                 utc_format(earlier_ms, time));
    return bucket_fail(
        bucket, NULL, VARVE_NOT_FOUND, ret_error,
        "%s slot %u. Either slots were being moved at that time, or a group's backup is lagging, "
        "has ended, or starts too late. Use --group to restore a single group. %s",
        flaw, slot, advice);
}

/* Copying */

/* Copies the keys of `slots` that the iterator shows. `batch` is empty. Each batch is synced, so
 * that no large part of the WAL goes to the disk at once, and stalls a server that shares it. */
static enum varve_status copy_all(struct varve_iterator *iterator, const struct slot_set *slots,
                                  struct varve_batch *batch, struct varve_db *to,
                                  const atomic_bool *stop_requested)
{
    enum varve_status status = varve_iterator_seek_first(iterator);
    for (; status == VARVE_OK; status = varve_iterator_next(iterator)) {
        const struct varve_slice key = varve_iterator_key(iterator);
        const struct varve_attributes attributes = varve_iterator_attributes(iterator);
        if (slot_set_has(slots, slot_of_key(key)))
            RETURN_UNLESS_OK(
                varve_batch_put_with(batch, key, varve_iterator_value(iterator), &attributes));
        if (varve_batch_bytes(batch) < RESTORE_BATCH_BYTES)
            continue;

        if (stop_requested != NULL && atomic_load(stop_requested))
            return status_raise(VARVE_CANCELLED);
        RETURN_UNLESS_OK(varve_write(to, batch, VARVE_SYNC_ON, NULL));
        varve_batch_clear(batch);
    }

    if (status != VARVE_END)
        return status;
    return varve_batch_count(batch) > 0 ? varve_write(to, batch, VARVE_SYNC_ON, NULL) : VARVE_OK;
}

enum varve_status group_copy_keys(const struct restore_request *request, const char *from_path,
                                  const struct slot_set *slots, struct varve_db *to,
                                  const atomic_bool *stop_requested, struct varve_error *ret_error)
{
    struct varve_db *from = NULL;
    RETURN_UNLESS_OK(restore_reopen_store(from_path, request->env, &from, ret_error));
    db_raise_format(to, db_format(from));

    const struct varve_iterator_options options = {.start = request->start, .end = request->end};
    struct varve_iterator *iterator = NULL;
    struct varve_batch *batch = NULL;
    enum varve_status status = varve_iterator_new(from, &options, &iterator);
    if (status == VARVE_OK)
        status = varve_batch_new(&batch);
    if (status == VARVE_OK)
        status = copy_all(iterator, slots, batch, to, stop_requested);
    if (status != VARVE_OK)
        (void)error_set(ret_error, status, "cannot copy the keys of group %s: %s",
                        request->history->group, status_reason(status));

    varve_batch_free(batch);
    varve_iterator_free(iterator);
    return restore_close_store(from_path, from, status, ret_error);
}
