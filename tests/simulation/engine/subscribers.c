/* The operations that wait for commits: subscribers of the change feed, and watches. */
#include <string.h>

#include "engine/core/store_clock.h"
#include "workload.h"

#define DEFAULT_KEEP_BYTES (256u << 20) /* more than any run writes */

/* Where a subscriber stands. */
struct position {
    uint64_t history; /* 0: nowhere yet */
    uint64_t revision;
    const struct write *last_write; /* up to that revision; a crash may lose it */
};

/* The last subscriber leaves this to the next, also across a crash, as a mirror on another machine
 * would. */
static struct position saved;

/*
 * Wake-ups.
 */

static void set_flag(void *flag)
{
    *(bool *)flag = true;
    sim_wake(&running_writers);
}

static struct varve_interest interest_in(struct key_span keys, bool *is_woken)
{
    struct varve_interest interest = {.wake = set_flag, .context = is_woken};
    interest.one_key = keys.end == keys.start + 1 && one_in(2);
    interest.start = interest.one_key ? key_bytes(keys.start) : bound_bytes(keys.start);
    if (!interest.one_key)
        interest.end = bound_bytes(keys.end);
    return interest;
}

/* Waits for the wake-up that the store owes for a change of `keys` after `revision`. Returns false
 * if the writers have ended without such a change. */
static bool await_wake_up(bool *is_woken, struct key_span keys, uint64_t revision)
{
    sim_set_deadline(NEVER, NULL);
    while (!*is_woken && running_writers > 0)
        (void)sim_wait(&running_writers, NEVER);

    /* No later commit can make up for a lost wake-up any more. */
    sim_set_deadline(CALL_TIME_MAX, "the wait for a change that has been committed");
    if (!*is_woken && model_next_change(revision, keys) == NEVER)
        return false;
    while (!*is_woken)
        (void)sim_wait(&running_writers, NEVER);

    *is_woken = false;
    think();
    return true;
}

void watch_keys(void)
{
    bool is_woken = false;
    const struct key_span keys = random_range();
    const struct varve_interest interest = interest_in(keys, &is_woken);
    struct varve_watch *watch = NULL;
    if (read_has_failed(varve_watch_open(db, &interest, &watch), "varve_watch_open"))
        return;

    struct varve_history history;
    do {
        varve_watch_arm(watch);
        varve_history_read(db, &history);
        sim_trace("watch of keys %d to %d waits at revision %" PRIu64, keys.start, keys.end - 1,
                  history.revision);
    } while (!one_in(32) && await_wake_up(&is_woken, keys, history.revision));
    varve_watch_close(watch);
}

/*
 * Subscribers.
 */

struct subscriber {
    struct varve_changes *changes;
    struct key_span keys;
    struct position position;
    struct model_commit copy; /* the state at its position, and the changes that it has got since */
    bool is_woken;
};

static void set_position(struct subscriber *subscriber, uint64_t revision)
{
    subscriber->copy = *model_commit_at(revision);
    subscriber->position.revision = revision;
    subscriber->position.last_write = subscriber->copy.write;
    saved = subscriber->position;
}

/* Checks that the subscriber has got exactly the changes up to `revision`, and moves it there. */
static void advance(struct subscriber *subscriber, uint64_t revision)
{
    const struct key_span keys = subscriber->keys;
    const uint64_t next = model_next_change(subscriber->position.revision, keys);
    sim_trace("subscriber arrives at revision %" PRIu64, revision);
    CHECK(revision >= subscriber->position.revision, "the subscriber goes back");
    CHECK(revision <= next, "the subscriber has missed revision %" PRIu64, next);

    /* The feed knows no expiry, so this view has the time 0. */
    struct view view = {0};
    view_end_at(&view, revision);
    view.latest_ms = 0;
    for (int key = keys.start; key < keys.end; key++)
        model_check_read(&view, key, subscriber->copy.values[key]);
    set_position(subscriber, revision);
}

static void apply_change(struct subscriber *subscriber, const struct varve_change *change)
{
    struct key_span keys = {.start = change->key.size > 0 ? key_number(change->key) : 0};
    keys.end = keys.start + 1;
    if (change->kind == VARVE_CHANGE_DELETE_RANGE)
        keys.end = change->end.size > 0 ? key_number(change->end) : workload.key_count;
    CHECK(keys.start >= subscriber->keys.start && keys.end <= subscriber->keys.end &&
              change->revision > subscriber->position.revision,
          "the subscriber gets a change that it has not asked for");

    struct write *value = NULL;
    if (change->kind == VARVE_CHANGE_PUT)
        value = identify(change->value, change->revision, change->attributes);

    /* A continuous backup gets the store time of an expiry like this. */
    const struct clock_reading clock = varve_changes_read_clock(subscriber->changes);
    CHECK(value == NULL || value->expires_ms == 0 ||
              clock_reading_expiry(clock, change->attributes.expires_at_ms) ==
                  expiry_mark(value->expires_ms),
          "the clock reading of a change gives a wrong expiry");
    for (int key = keys.start; key < keys.end; key++)
        subscriber->copy.values[key] = value;
    sim_count("changes that subscribers got", 1);
}

/* Takes the next change, or waits for it. Returns false if the subscriber has to stop. */
static bool take_change(struct subscriber *subscriber)
{
    struct varve_change change;
    enum varve_status status = VARVE_WOULD_BLOCK;
    if (one_in(2))
        status = varve_changes_next_cached(subscriber->changes, &change);
    if (status == VARVE_WOULD_BLOCK)
        status = varve_changes_next(subscriber->changes, &change);

    switch (status) {
    case VARVE_OK:
        if (one_in(16)) /* the wall clock may be set while a large value is being sent */
            think();
        if (change.kind != VARVE_CHANGE_PROGRESS)
            apply_change(subscriber, &change);
        if (change.kind == VARVE_CHANGE_PROGRESS || !change.more)
            advance(subscriber, change.revision);
        return true;
    case VARVE_END:
        advance(subscriber, varve_changes_position(subscriber->changes));
        return await_wake_up(&subscriber->is_woken, subscriber->keys,
                             subscriber->position.revision);
    case VARVE_BUSY: /* another subscriber holds a large commit */
        sleep_for_writes(1);
        return true;
    case VARVE_HISTORY_GONE:
        if (options.changes_keep_bytes < DEFAULT_KEEP_BYTES)
            return false;
        return !read_has_failed(status, "varve_changes_next");
    default: /* a failure loses nothing, so the call can be repeated */
        return read_has_failed(status, "varve_changes_next");
    }
}

/* Begins anew with a snapshot, as a mirror does that has no copy. */
static void restart_from_snapshot(struct subscriber *subscriber)
{
    const struct varve_snapshot *snapshot = NULL;
    if (read_has_failed(varve_changes_snapshot(subscriber->changes, &snapshot), "a snapshot"))
        return;
    set_position(subscriber, varve_snapshot_revision(snapshot));
    scan_snapshot(snapshot);
    varve_snapshot_release(db, snapshot);
}

/* Opens the feed at the subscriber's position, or at the present if it has none. Returns false if
 * the store has a reason to refuse. */
static bool subscribe(struct subscriber *subscriber)
{
    const struct position since = subscriber->position;
    const struct varve_changes_options choices = {
        .interest = interest_in(subscriber->keys, &subscriber->is_woken),
        .has_since = since.history != 0,
        .since = since.revision,
        .history = since.history};
    const enum varve_status status = varve_changes_open(db, &choices, &subscriber->changes);
    sim_trace("subscriber of keys %d to %d opens at revision %" PRIu64 ": %s",
              subscriber->keys.start, subscriber->keys.end - 1, since.revision,
              varve_status_name(status));

    const bool has_seen_lost_commit = model_commit_at(since.revision)->write != since.last_write;
    if (status == VARVE_HISTORY_GONE || (status == VARVE_HISTORY_CHANGED && has_seen_lost_commit)) {
        saved = (struct position){0};
        return false;
    }
    if (write_has_failed(status, "varve_changes_open")) /* it may write to the manifest */
        return false;
    CHECK(!has_seen_lost_commit, "a subscriber resumes after a commit that a crash has lost");

    struct varve_history history;
    varve_history_read(db, &history);
    subscriber->position.history = history.id;
    set_position(subscriber,
                 choices.has_since ? since.revision : varve_changes_position(subscriber->changes));
    return true;
}

void follow_changes(void)
{
    struct subscriber subscriber = {.keys = random_range(), .position = saved};
    if (!subscribe(&subscriber))
        return;
    if (one_in(8))
        restart_from_snapshot(&subscriber);

    for (uint64_t left = random_magnitude(4, 1024); left > 0 && take_change(&subscriber); left--)
        think();
    varve_changes_close(subscriber.changes);
}
