/* Implements held_locks.h. */
#include "programs/cli/cluster/held_locks.h"

#include <jansson.h>

#include "base/coding.h"
#include "base/hash_slot.h"
#include "base/slice.h"
#include "base/text/log_escape.h"
#include "client/raw_request.h"
#include "json/jansson_load.h"

#define LOCK_SUFFIX ".lock"

/* Appends the key to the buffer `context` if it is named like a lock. One with a tag keeps its
 * name. */
static enum varve_status collect_candidate(void *context, const struct varve_client_item *item)
{
    const size_t suffix_bytes = sizeof LOCK_SUFFIX - 1;
    unsigned slot = 0;
    if (item->key.size <= suffix_bytes ||
        !slice_is(slice_skip(item->key, item->key.size - suffix_bytes), LOCK_SUFFIX) ||
        slot_of_prefix(item->key, &slot))
        return VARVE_OK;
    return buf_append_prefixed(context, item->key);
}

/* Returns VARVE_CONFLICT if the key's value names a holder, unlike a file such as Cargo.lock. */
static enum varve_status check_candidate(struct varve_client *client, struct varve_slice key)
{
    struct varve_slice value = {0};
    const enum varve_status status = varve_client_get(client, key, &value, NULL);
    if (status != VARVE_OK)
        return status == VARVE_NOT_FOUND ? VARVE_OK : status;

    json_error_t error;
    json_t *lock = tree_load(value, 0, &error);
    if (lock == NULL && tree_ran_out_of_memory(&error))
        return request_no_memory(client);
    const bool is_held = json_is_string(json_object_get(lock, "ID"));
    json_decref(lock);
    if (!is_held)
        return VARVE_OK;

    char name[ESCAPE_SHORT_BYTES];
    return request_fail(client, VARVE_CONFLICT,
                        "cannot shard while the lock %s is held, because sharding renames it; wait "
                        "for its holder, or delete that key if the holder is gone",
                        escape_short(key, name));
}

enum varve_status held_locks_check(struct varve_client *client, struct nodes *nodes)
{
    const struct varve_client_range all = {.keys_only = true};
    struct buf candidates = {0};
    client_use_nodes(client, nodes);
    enum varve_status status =
        varve_client_range(client, &all, collect_candidate, &candidates, NULL);

    struct varve_slice rest = buf_slice(&candidates), key = {0};
    while (status == VARVE_OK && slice_take_prefixed(&rest, &key))
        status = check_candidate(client, key);
    client_use_nodes(client, NULL);
    buf_deinit(&candidates);
    return status;
}
