/*
 * engine/write/commit_group.h: commits a list of write requests as one frame of the WAL. It reaches
 * the store only through struct commit_env, which a test can provide without a store.
 */
#ifndef ENGINE_WRITE_COMMIT_GROUP_H
#define ENGINE_WRITE_COMMIT_GROUP_H

#include <varve/async.h>

#include "engine/write/write_request.h"
#include "format/wal.h"

struct commit_group {
    struct request_list requests;
    struct write_size size; /* total size of the accepted requests (members) */
    uint64_t began_us;      /* monotonic start time, taken before the lock is acquired */
    bool conditional;       /* at least one member has conditions */
    bool has_delayed;       /* a member was delayed, and its caller may have given up meanwhile */
    bool needs_time_held;   /* a member relies on a key that is about to expire */
    const struct varve_position *position; /* of a replica, after the group; otherwise NULL */
    uint64_t entry_wall_ms; /* the wall-clock time of a replica's entry; otherwise 0 */
    struct {
        size_t count;            /* the first so many requests come from a turn (commit_turn.h) */
        uint64_t sequence;       /* of the turn's snapshot */
        struct commit_time time; /* which the whole group gets */
    } turn;
};

struct core;
struct snapshots;
struct stall;
struct read_state_slot;

struct commit_env {
    struct core *core;
    struct stall *stall;
    struct read_state_slot *read_state;
    struct snapshots *snapshots;
    struct mutex *lock; /* held while a group is committed */

    /* Reads the keys of a batch's conditions, as conditions_observe. */
    enum varve_status (*observe)(struct commit_env *env, struct varve_batch *batch,
                                 bool must_not_wait);

    /* The following are called with `lock` held. */

    /* Makes room for a group, as write_controller_find_locked. */
    enum varve_status (*find_room)(struct commit_env *env, const struct write_size *size);
    /* Writes the accepted members to the WAL as one frame, and makes it durable if
     * `group->size.sync`. VARVE_OUTCOME_UNKNOWN: the members may or may not be committed after
     * recovery. After any other failure they are not committed. */
    enum varve_status (*write)(struct commit_env *env, const struct commit_group *group);
    /* After `write`: assigns the members' revisions, inserts them into the memtable and makes them
     * visible. */
    void (*publish)(struct commit_env *env, const struct commit_group *group);
    /* has_idle_work returns true if there is work to do once writes pause. do_idle_work does it. */
    bool (*has_idle_work)(struct commit_env *env);
    void (*do_idle_work)(struct commit_env *env);
};

/* Counts a request as an accepted member. The caller adds it to the list. */
void commit_group_count(struct commit_group *group, struct varve_write_request *request,
                        bool sync_by_default);

/* Commits the group: makes room, validates its members, writes them to the WAL and makes them
 * visible. Sets the status and revision of every member, also on failure. */
void commit_group_run_locked(struct commit_env *env, struct commit_group *group)
    REQUIRES(env->lock);

/* Accounts for a group that has been published, or has failed with `status`. */
void commit_group_account(struct commit_env *env, const struct commit_group *group,
                          enum varve_status status);

/* Removes and returns the asynchronous requests whose condition keys must be reread. If there are
 * any, *ret_count is their number. Blocking callers check the decision and requeue their own
 * requests. */
struct request_list commit_group_take_again(struct commit_group *group, size_t *ret_count);

#endif
