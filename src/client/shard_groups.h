/*
 * client/shard_groups.h: what a client knows of a sharded store, and to which group a part of a
 * batch goes. The client learns that a store is sharded from its first refusal, so other stores
 * cost nothing. Failures are stored in the client. Not thread safe.
 */
#ifndef CLIENT_SHARD_GROUPS_H
#define CLIENT_SHARD_GROUPS_H

#include "client/nodes.h"
#include "client/raw_request.h"
#include "json/slot_map.h"

#define GROUP_UNKNOWN 0xffu

struct group {
    struct slot_group listed; /* its name and addresses */
    struct nodes nodes;
    bool is_pinned;         /* no map replaces these addresses */
    struct slot_set slots;  /* after groups_refresh: those that it has */
    bool is_asked, is_read; /* in the last refresh */
    bool is_removed;        /* after groups_refresh: only outdated maps list it, such as its own */
    /* Its own map as it was last read, its index there, and that map's ETag. */
    struct slot_map *map;
    unsigned self;
    uint64_t map_revision;
};

static inline bool group_claims_slot(const struct group *group, unsigned slot)
{
    return group->is_read && group->map->owners[slot] == group->self;
}

struct groups {
    unsigned count;
    struct group at[SLOT_GROUPS_MAX];
    uint8_t owners[SLOT_COUNT]; /* indexes into `at`, or GROUP_UNKNOWN */
    bool is_refreshed;          /* and no map has been read since */
};

/* Returns what the client knows, or NULL until the store proves to be sharded. */
struct groups *client_groups(const struct varve_client *client);
/* Frees that, so that the client starts over. */
void groups_forget(struct varve_client *client);

/* Returns NULL if the client knows no such group. */
struct group *groups_find(const struct varve_client *client, const char *name);
/* Adds the group `listed` to those that the client knows, or renews its addresses. */
MUST_CHECK enum varve_status groups_set(struct varve_client *client,
                                        const struct slot_group *listed, struct group **ret_group);
/* Reads the slot map of the group that `nodes` belong to, and updates the client's list of groups
 * and owners from it. Sets `*ret_group` to that group, which keeps the map. The failure has HTTP
 * status 404 if the store is not sharded. */
MUST_CHECK enum varve_status groups_read(struct varve_client *client, struct nodes *nodes,
                                         struct group **ret_group);
/* Like groups_read for a known group. VARVE_CORRUPT: another group responds at its address. */
MUST_CHECK enum varve_status group_read(struct varve_client *client, struct group *group);
/* Sends group->map to the group, as a compare-and-swap: the map there must still have the revision
 * group->map_revision, or be absent if that is 0. Updates that revision. VARVE_CONFLICT: the map
 * there has changed. */
MUST_CHECK enum varve_status group_write(struct varve_client *client, struct group *group);
/* Finds the true owner of every slot, and fills each group's `slots`. A map is reliable only about
 * the slots that its own group claims, so this reads maps until each slot is claimed. With
 * `asks_all` it reads the remaining maps too, as far as their groups respond. VARVE_BUSY: no group
 * claims some slot. */
MUST_CHECK enum varve_status groups_refresh(struct varve_client *client, bool asks_all);

/* After a refresh: returns the group that is about to take the slot in a move, or NULL. */
const struct group *groups_find_importer(const struct groups *groups, unsigned slot);

/* After a refresh: returns a group other than `group` whose own map claims the slot. If there is
 * none, returns one whose map has a move of that slot, or else NULL. */
const struct group *groups_find_contender(const struct groups *groups, const struct group *group,
                                          unsigned slot);

/* Sends all further requests to this group, with its name. NULL for the group ends that. */
void groups_enter(struct varve_client *client, struct group *group);

/* Finds the group that is believed to have `key`, in a store that is known to be sharded. */
MUST_CHECK enum varve_status groups_find_owner(struct varve_client *client, struct varve_slice key,
                                               struct group **ret_group);

/* Decides whether to repeat a request to `group` that has ended with `*status`. Returns true if the
 * request had no effect, and the client has corrected its routing. If that correction fails,
 * `*status` receives the failure. `hops` counts the earlier tries. After a few of them, it gives up
 * at `end_ms`. */
bool groups_may_try_again(struct varve_client *client, enum varve_status *status,
                          struct group *group, unsigned hops, uint64_t end_ms);

#endif
