/*
 * Keeps a copy of all values for each commit. The commits come from a function that stands between
 * the store's commit groups and their WAL.
 */
#include "model.h"

#include "base/minmax.h"
#include "engine/db_impl.h"
#include "simulator.h"

/* The clock offset may miss a small jump of the wall clock; see STEP_MS_MIN in store_clock.c. */
#define UNNOTICED_JUMP_MS 200
/* See CORRECTION_ERROR_MS in store_clock.c. */
#define CORRECTION_ERROR_MS 600000

static struct write writes[WRITES_MAX];
static size_t write_count;
static struct model_commit commits[WRITES_MAX + 1];
static struct model_commit *last_commit = commits;

static struct {
    uint64_t durable;      /* survives a power outage */
    uint64_t visible;      /* somebody has seen it, so each later read must */
    uint64_t written;      /* is in the WAL, so a read may see it; later commits are in doubt */
    uint64_t ever_written; /* also before a crash */
} revisions;

static struct {
    int64_t offset_min_ms, offset_max_ms; /* store time minus virtual time */
    int64_t unsaved_jumps_ms;             /* jumps ahead that the next open may take for downtime */
    int64_t unsaved_jumps_back_ms;        /* they may hide as much downtime from the next open */
    uint64_t seen_expiry_ms;              /* the latest expiry that a read has seen pass */
    bool may_go_back;                     /* at a restart */
    bool may_be_unsaved; /* true if a fault may keep the store from saving its time */
} store_time;

static struct varve_db *store;

/*
 * Commits.
 */

const struct model_commit *model_commit_at(uint64_t revision)
{
    const struct model_commit *commit = last_commit;
    while (commit->revision > revision)
        commit--;
    return commit;
}

uint64_t model_next_change(uint64_t revision, struct key_span keys)
{
    const struct model_commit *before = model_commit_at(revision);
    const struct model_commit *last = model_commit_at(revisions.written);
    for (const struct model_commit *commit = before + 1; commit <= last; commit++)
        for (int key = keys.start; key < keys.end; key++)
            if (commit->values[key] != before->values[key])
                return commit->revision;
    return NEVER;
}

static void forget_commits_after(uint64_t revision)
{
    for (; last_commit->revision > revision; last_commit--)
        model_find_write(last_commit->write->id)->revision = 0;
}

/*
 * Reads.
 */

static bool has_expired(const struct write *value, uint64_t time_ms)
{
    return value != NULL && value->expires_ms != 0 && value->expires_ms <= time_ms;
}

/* Whether a read can return `seen` for a key that holds `stored`. */
static bool may_see(const struct view *view, const struct write *stored, const struct write *seen)
{
    if (seen == stored)
        return !has_expired(stored, view->earliest_ms);
    return seen == NULL && has_expired(stored, view->latest_ms);
}

static uint64_t virtual_ms_plus(int64_t offset_ms)
{
    return sim_now() / MILLISECOND + (uint64_t)offset_ms;
}

/* The store's own read time gives exact bounds. Virtual time adds coarse ones, which hold even if
 * the store's clock is wrong. */
struct view view_begin(void)
{
    const uint64_t read_time_ms = store_clock_latest_read_time(&store->core.clock);
    const uint64_t least_ms = virtual_ms_plus(store_time.offset_min_ms) - STORE_CLOCK_HOLD_MS;
    return (struct view){.oldest_revision = revisions.visible,
                         .earliest_ms = max_u64(read_time_ms, least_ms)};
}

void view_end(struct view *view)
{
    const uint64_t read_time_ms = store_clock_latest_read_time(&store->core.clock);
    view->latest_ms = min_u64(read_time_ms, virtual_ms_plus(store_time.offset_max_ms));
    view->newest_revision = revisions.written;
}

void view_end_at(struct view *view, uint64_t revision)
{
    /* After a restart, the store's revision may lie in a gap above its last commit. */
    const uint64_t committed = model_commit_at(revision)->revision;
    CHECK(committed >= view->oldest_revision && committed <= revisions.written,
          "a read is at revision %" PRIu64 ", and not at one from %" PRIu64 " to %" PRIu64,
          revision, view->oldest_revision, revisions.written);
    revisions.visible = max_u64(revisions.visible, committed);

    view_end(view);
    view->oldest_revision = view->newest_revision = revision;
}

struct view view_of_snapshot(const struct varve_snapshot *snapshot)
{
    const uint64_t revision = varve_snapshot_revision(snapshot);
    return (struct view){revision, revision, snapshot->time_ms, snapshot->time_ms};
}

static unsigned id_of(const struct write *value)
{
    return value != NULL ? value->id : 0;
}

/* Notes that a read has found `value` expired, in a state up to that revision. */
static void note_expiry(struct write *value, uint64_t revision)
{
    if (value->seen_expired_by == 0 || revision < value->seen_expired_by)
        value->seen_expired_by = revision;
    store_time.seen_expiry_ms = max_u64(store_time.seen_expiry_ms, value->expires_ms);
    sim_count("reads of expired keys", 1);
}

void model_check_read(const struct view *view, int key, const struct write *value)
{
    const struct model_commit *first = model_commit_at(view->oldest_revision);
    const struct model_commit *last = model_commit_at(view->newest_revision);
    const struct model_commit *match = first;
    while (match <= last && !may_see(view, match->values[key], value))
        match++;

    struct write *stored = first->values[key];
    CHECK(match <= last,
          "key %d has the value of write %u, instead of %u (0 is none). That expires at %" PRIu64
          ". The read is at revision %" PRIu64 " to %" PRIu64 ", time %" PRIu64 " to %" PRIu64,
          key, id_of(value), id_of(stored), stored != NULL ? stored->expires_ms : 0,
          view->oldest_revision, view->newest_revision, view->earliest_ms, view->latest_ms);
    revisions.visible = max_u64(revisions.visible, match->revision);

    /* Only an expiry explains this result. A read at an unknown time is one of another store. */
    if (value != stored && stored == last->values[key] && stored != NULL &&
        view->latest_ms != NEVER)
        note_expiry(stored, last->revision);
}

/*
 * Writes.
 */

struct write *model_begin_write(void)
{
    const struct view began = view_begin();
    CHECK(write_count < WRITES_MAX, "the workload has more writes than the model can hold");
    struct write *write = &writes[write_count++];
    *write = (struct write){.id = (uint32_t)write_count, .began = began, .began_at = sim_now()};
    return write;
}

struct write *model_find_write(uint64_t id)
{
    CHECK(id >= 1 && id <= write_count, "there has been no write %" PRIu64, id);
    return &writes[id - 1];
}

static bool condition_holds_for(const struct write *write, const struct write *value)
{
    const uint64_t revision = value != NULL ? value->revision : 0;
    return (revision == write->condition.revision) != write->condition.is_negated;
}

/* Whether a write's condition can have that result after `commit`. Around its key's expiry, both
 * results are possible. */
static bool condition_may_be(bool result, const struct write *write, const struct view *view,
                             const struct model_commit *commit)
{
    const struct write *value = commit->values[write->condition.key];
    return (may_see(view, value, value) && condition_holds_for(write, value) == result) ||
           (may_see(view, value, NULL) && condition_holds_for(write, NULL) == result);
}

void model_check_conflict(const struct write *write)
{
    struct view view = write->began;
    view_end(&view);

    const struct model_commit *last = model_commit_at(view.newest_revision);
    for (const struct model_commit *commit = model_commit_at(view.oldest_revision); commit <= last;
         commit++)
        if (write->condition.is_set && condition_may_be(false, write, &view, commit))
            return;
    sim_fail("write %u has a conflict, although its condition has held all the time", write->id);
}

/* A lock must not seem to expire, and then be renewed by a write that has found it alive. */
static void check_renewal(const struct write *write)
{
    const bool needs_key_alive = write->condition.revision != 0 && !write->condition.is_negated;
    const uint64_t took_ms = (sim_now() - write->began_at) / MILLISECOND + ROUNDING_MS;
    if (!needs_key_alive || took_ms >= STORE_CLOCK_HOLD_MS)
        return;

    const struct write *value = model_commit_at(write->revision - 1)->values[write->condition.key];
    CHECK(value->seen_expired_by == 0 || value->seen_expired_by >= write->revision,
          "write %u has found key %d alive, which a read had found expired", write->id,
          write->condition.key);
}

void model_end_write(struct write *write, enum varve_status status, uint64_t revision)
{
    sim_trace("write %u ends with %s", write->id, varve_status_name(status));
    write->batch = NULL;
    if (status != VARVE_OK) {
        CHECK(write->revision == 0 || status == VARVE_OUTCOME_UNKNOWN,
              "write %u is refused, but is in the WAL", write->id);
        return;
    }

    CHECK(revision != 0 && revision == write->revision && revision <= revisions.written,
          "write %u is acknowledged as revision %" PRIu64 ", which is not its place in the WAL",
          write->id, revision);
    check_renewal(write);
    revisions.visible = max_u64(revisions.visible, revision);
    if (write->is_synced)
        revisions.durable = max_u64(revisions.durable, revision);
    sim_count("commits", 1);
}

static void append_commit(struct write *write, uint64_t revision)
{
    struct view view = write->began;
    view_end(&view);
    sim_trace("write %u goes to the WAL as revision %" PRIu64, write->id, revision);
    CHECK(write->revision == 0, "write %u is committed twice", write->id);
    CHECK(revision > revisions.ever_written, "that revision has been used before");
    CHECK(!write->condition.is_set || condition_may_be(true, write, &view, last_commit),
          "write %u is committed, although its condition is false", write->id);

    last_commit[1] = last_commit[0];
    last_commit++;
    last_commit->write = write;
    last_commit->revision = write->revision = revision;
    for (size_t i = 0; i < write->mutation_count; i++) {
        const struct mutation *mutation = &write->mutations[i];
        for (int key = mutation->keys.start; key < mutation->keys.end; key++)
            last_commit->values[key] = mutation->kind == PUT ? write : NULL;
    }
}

static struct write *find_write_of(const struct varve_batch *batch)
{
    for (size_t i = write_count; i-- > 0;)
        if (writes[i].batch == batch)
            return &writes[i];
    sim_fail("a batch is committed whose write has ended");
}

static enum varve_status (*write_group)(struct commit_env *env, const struct commit_group *group);

/* Takes the place of `write_group`, which writes a commit group to the WAL. */
static enum varve_status record_and_write_group(struct commit_env *env,
                                                const struct commit_group *group)
{
    /* If the last group's outcome was unknown, this one replaces it. */
    forget_commits_after(revisions.written);

    uint64_t revision = store->wal.last_sequence;
    for (struct varve_write_request *r = group->requests.first; r != NULL; r = r->next)
        if (pending_of(r)->decision == COMMIT_ACCEPTED)
            append_commit(find_write_of(r->batch), ++revision);

    const enum varve_status status = write_group(env, group);
    if (status == VARVE_OK)
        revisions.ever_written = revisions.written = revision;
    else if (status != VARVE_OUTCOME_UNKNOWN)
        forget_commits_after(revisions.written);
    return status;
}

/*
 * Restarts and clocks.
 */

void model_recover(uint64_t newest_revision, bool has_lost_power)
{
    const uint64_t needed = has_lost_power ? revisions.durable : revisions.visible;
    CHECK(newest_revision >= needed,
          "the store ends at revision %" PRIu64 ", and has lost %" PRIu64, newest_revision, needed);
    if (newest_revision < revisions.written)
        sim_count("crashes that lost unsynced commits", 1);

    forget_commits_after(newest_revision);
    revisions.visible = revisions.written = last_commit->revision;
}

void model_attach(struct varve_db *db)
{
    const bool is_restart = store != NULL;
    store = db;
    write_group = db->commit.env->write;
    db->commit.env->write = record_and_write_group;

    const int64_t opened_offset_ms = store_clock_offset_ms(&db->core.clock);
    const uint64_t before_ms = sim_now() / MILLISECOND;
    const uint64_t time_ms = core_read_time_ms(&db->core);
    const int64_t offset_min_ms = (int64_t)(time_ms - sim_now() / MILLISECOND) - ROUNDING_MS;

    /* An open that cannot tell how long the store was closed adds a lease, and so may an attempt
     * that has failed. */
    const int64_t gain_ms_max =
        store_time.unsaved_jumps_ms + UNNOTICED_JUMP_MS + 2 * (int64_t)STORE_CLOCK_LEASE_MS;
    CHECK(!is_restart || offset_min_ms <= store_time.offset_max_ms + gain_ms_max,
          "a restart has cost the keys %" PRId64 " ms", offset_min_ms - store_time.offset_max_ms);

    /* Downtime counts in full, unless the wall clock may have been corrected to store time. */
    const int64_t offset_max_ms = (int64_t)(time_ms - before_ms) + ROUNDING_MS;
    const int64_t loss_ms = store_time.offset_min_ms - offset_max_ms;
    const bool may_be_corrected = opened_offset_ms <= CORRECTION_ERROR_MS;
    CHECK(!is_restart || may_be_corrected ||
              loss_ms <= store_time.unsaved_jumps_back_ms + UNNOTICED_JUMP_MS,
          "a restart has not counted %" PRId64 " ms of downtime", loss_ms);
    store_time.offset_min_ms = offset_min_ms;
    store_time.offset_max_ms = offset_max_ms;
    CHECK(time_ms >= store_time.seen_expiry_ms || store_time.may_go_back,
          "a restart has revived a key that a read had found expired");
}

void model_expect_all_durable(void)
{
    revisions.durable = revisions.written;
    if (!store_time.may_be_unsaved)
        store_time.unsaved_jumps_ms = store_time.unsaved_jumps_back_ms = 0;
}

void model_note_clock_jump(int64_t jump_ms)
{
    if (jump_ms > 0) {
        store_time.unsaved_jumps_ms += jump_ms;
    } else {
        store_time.unsaved_jumps_back_ms -= jump_ms;
        store_time.may_go_back = true; /* a restart may seem quicker than it was */
    }
}

void model_allow_revived_keys(void)
{
    store_time.may_go_back = store_time.may_be_unsaved = true;
}
