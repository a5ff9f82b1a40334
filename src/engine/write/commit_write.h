/*
 * engine/write/commit_write.h: writes commit groups to the WAL and the memtable of a store, and
 * publishes them. It is the store's implementation of struct commit_env.
 */
#ifndef ENGINE_WRITE_COMMIT_WRITE_H
#define ENGINE_WRITE_COMMIT_WRITE_H

#include "engine/wal/wal.h"
#include "engine/write/commit_group.h"
#include "format/wal.h"

struct lookup_env;
struct reserve;
struct tombstone_list;
struct read_state;
struct write_controller;
struct disk_admission;

struct commit_write {
    struct commit_env env;
    const struct lookup_env *lookups;
    struct wal_set *wal;
    struct reserve *reserve;
    struct write_controller *controller;
    struct disk_admission *space;
    /* For a group with range deletions, from its `write` to its `publish`: the active memtable's
     * new list, and the read state that will have it. */
    struct tombstone_list *ranges;
    struct read_state *read_state;
    struct commit_time time GUARDED; /* of the last frame; under wal.lock */
    uint64_t ranges_since; /* the sequence before the last group that had range deletions */
};

/* Sets the functions and the lock of `write->env`. The caller has set all other members. */
void commit_write_init(struct commit_write *write);

/* Appends a sync marker with a replica's applied position, and returns that. The previous segment
 * is sealed then; the caller syncs the active one. Fails like the
 * `find_room` and `write` of a group of deletes. */
MUST_CHECK enum varve_status commit_write_position_locked(struct commit_write *write,
                                                          struct varve_position *ret_position)
    REQUIRES(write->wal->lock);

#endif
