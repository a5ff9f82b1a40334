/* Besides its result, each change is checked against the rules on order, range and positions. */
#include "replica.h"

#include <check.h>
#include <inttypes.h>

#include "must.h"

static void wake(void *context)
{
    struct replica *replica = context;
    replica->is_woken = true;
}

static void read_range(struct replica *replica, const struct varve_snapshot *snapshot,
                       struct model *model)
{
    const struct varve_iterator_options options = {.snapshot = snapshot, .start = replica->start};
    struct varve_iterator *it = NULL;

    must_ok(varve_iterator_new(replica->db, &options, &it));
    enum varve_status status = varve_iterator_seek_first(it);
    for (; status == VARVE_OK; status = varve_iterator_next(it))
        model_put_with(model, varve_iterator_key(it), varve_iterator_value(it),
                       varve_iterator_revision(it), varve_iterator_attributes(it));
    ck_assert_int_eq(status, VARVE_END);
    varve_iterator_free(it);
}

static enum varve_status open_subscriber(struct replica *replica, bool resumes)
{
    const struct varve_changes_options options = {
        .interest = {.start = replica->start, .wake = wake, .context = replica},
        .has_since = resumes,
        .since = replica->position,
        .history = resumes ? replica->history : 0,
    };
    return varve_changes_open(replica->db, &options, &replica->changes);
}

static void restart_from_snapshot(struct replica *replica)
{
    const struct varve_snapshot *snapshot = NULL;

    replica->resets += replica->history != 0;
    model_deinit(&replica->model);
    must_ok(varve_changes_snapshot(replica->changes, &snapshot));
    read_range(replica, snapshot, &replica->model);
    replica->history = rig_stats(replica->db).history;
    replica->position = varve_snapshot_revision(snapshot);
    varve_snapshot_release(replica->db, snapshot);
}

enum varve_status replica_attach(struct replica *replica, struct varve_db *db)
{
    replica->db = db;
    const enum varve_status status =
        replica->history != 0 ? open_subscriber(replica, /* resumes */ true) : VARVE_OK;
    if (replica->changes != NULL)
        return status;
    must(status == VARVE_OK || status == VARVE_HISTORY_GONE || status == VARVE_HISTORY_CHANGED);
    must_ok(open_subscriber(replica, /* resumes */ false));
    restart_from_snapshot(replica);
    return status;
}

void replica_detach(struct replica *replica)
{
    varve_changes_close(replica->changes);
    replica->changes = NULL;
    replica->db = NULL;
}

void replica_deinit(struct replica *replica)
{
    replica_detach(replica);
    model_deinit(&replica->model);
}

void replica_clone(const struct replica *replica, struct replica *ret_copy)
{
    *ret_copy = (struct replica){
        .start = replica->start, .history = replica->history, .position = replica->position};
    model_clone(&replica->model, &ret_copy->model);
}

static void check_and_apply_change(struct replica *replica, const struct varve_change *change)
{
    must(varve_slice_compare(change->key, replica->start) >= 0);
    if (change->kind == VARVE_CHANGE_DELETE_RANGE)
        model_delete_range(&replica->model, change->key, change->end);
    else if (change->kind == VARVE_CHANGE_DELETE)
        (void)model_delete(&replica->model, change->key);
    else
        model_put_with(&replica->model, change->key, change->value, change->revision,
                       change->attributes);
}

/* Like replica_follow. With `skips_cache`, it does not first try to read from memory only. */
static enum varve_status follow(struct replica *replica, uint64_t commits, bool skips_cache)
{
    struct varve_change change = {0};

    replica->is_woken = false;
    while (commits > 0) {
        /* The revision of a commit of which only a part has been read, or 0. */
        const uint64_t open_commit = change.more ? change.revision : 0;
        enum varve_status status =
            skips_cache ? VARVE_WOULD_BLOCK : varve_changes_next_cached(replica->changes, &change);
        if (status == VARVE_WOULD_BLOCK)
            status = varve_changes_next(replica->changes, &change);
        if (status == VARVE_HISTORY_GONE && open_commit == 0) {
            restart_from_snapshot(replica);
            return status;
        }
        if (status == VARVE_END && open_commit == 0) {
            must(varve_changes_position(replica->changes) >= replica->position);
            replica->position = varve_changes_position(replica->changes);
            return status;
        }
        if (status != VARVE_OK)
            ck_abort_msg("after %" PRIu64 ": %s", replica->position, varve_status_name(status));
        const bool is_progress = change.kind == VARVE_CHANGE_PROGRESS;
        must(change.revision >= replica->position + !is_progress);
        must(open_commit == 0 || (change.revision == open_commit && !is_progress));
        if (!is_progress)
            check_and_apply_change(replica, &change);
        if (!change.more) {
            replica->position = change.revision;
            replica->commits += !is_progress;
            commits--;
        }
        must(change.more ? varve_changes_position(replica->changes) < change.revision
                         : varve_changes_position(replica->changes) == change.revision);
    }
    return VARVE_OK;
}

enum varve_status replica_follow(struct replica *replica, uint64_t commits)
{
    return follow(replica, commits, /* skips_cache */ false);
}

void replica_catch_up_and_expect_equal(struct replica *replica)
{
    struct model store = {0};

    while (follow(replica, UINT64_MAX, /* skips_cache */ true) != VARVE_END)
        continue;
    ck_assert_uint_eq(replica->position, rig_stats(replica->db).revision);
    read_range(replica, NULL, &store);
    model_expire(&replica->model, varve_store_time_ms(replica->db));
    ck_assert_msg(model_equal(&replica->model, &store), "the replica differs at %" PRIu64,
                  replica->position);
    must(model_attributes_equal(&replica->model, &store));
    model_deinit(&store);
}
