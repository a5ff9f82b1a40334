/*
 * Subscribers and watches of a store without threads: what they see, whom a commit wakes, and what
 * they cost. The reader runs only when the test runs the jobs.
 */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "budget.h"
#include "fixture.h"
#include "must.h"
#include "replica.h"
#include "suite.h"

static struct varve_batch *batch; /* the next commit */

/* With the default options, so that all stays in one segment. */
static void set_up(struct fixture *f, size_t memory_budget_bytes)
{
    fixture_prepare(f);
    fixture_add_faults(f);
    varve_options_init(&f->options);
    if (memory_budget_bytes != 0) {
        f->options.memory_budget_bytes = memory_budget_bytes;
        f->options.memtable_bytes = memory_budget_bytes / 3;
        f->options.block_cache_bytes = 1 << 20;
    }
    fixture_open(f);
    must_ok(varve_batch_new(&batch));
}

static void tear_down(struct fixture *f)
{
    varve_batch_free(batch);
    fixture_close_and_deinit(f);
}

static void batch_write(struct fixture *f)
{
    must_ok(varve_write(f->db, batch, VARVE_SYNC_OFF, NULL));
    varve_batch_clear(batch);
}

static void sized_put(struct fixture *f, const char *key, size_t bytes)
{
    void *value = must_calloc(1, bytes);
    must_ok(
        varve_put(f->db, varve_slice_str(key), varve_slice_of(value, bytes), VARVE_SYNC_OFF, NULL));
    free(value);
}

static void count(void *context)
{
    ++*(unsigned *)context;
}

static struct varve_changes *follow(struct fixture *f, const char *start, const char *end,
                                    unsigned *wakes)
{
    const struct varve_changes_options options = {
        .interest = {.start = varve_slice_str(start),
                     .end = varve_slice_str(end != NULL ? end : ""),
                     .one_key = end == NULL,
                     .wake = wakes != NULL ? count : NULL,
                     .context = wakes}};
    struct varve_changes *changes = NULL;
    must_ok(varve_changes_open(f->db, &options, &changes));
    return changes;
}

static struct varve_changes *follow_since(struct fixture *f, uint64_t since)
{
    struct varve_changes *changes = NULL;
    must_ok(varve_changes_open(
        f->db, &(struct varve_changes_options){.has_since = true, .since = since}, &changes));
    return changes;
}

/* Checks the changes up to the end, written as "+key=value", "-key" or "[start,end)". A comma
 * follows one with `more`, and "@revision" one without. */
static void expect_changes(struct varve_changes *changes, bool cached, const char *expected)
{
    struct buf text = {0};
    struct varve_change c = {0};
    enum varve_status status = VARVE_OK;

    while ((status = (cached ? varve_changes_next_cached : varve_changes_next)(changes, &c)) ==
           VARVE_OK) {
        const bool is_put = c.kind == VARVE_CHANGE_PUT,
                   is_range = c.kind == VARVE_CHANGE_DELETE_RANGE;
        must_ok(buf_append_byte(&text, is_put ? '+' : is_range ? '[' : '-'));
        must_ok(buf_append_slice(&text, c.key));
        must_ok(buf_append_format(&text, "%s", is_put ? "=" : is_range ? "," : ""));
        must_ok(buf_append_slice(&text, is_put ? c.value : c.end));
        must_ok(buf_append_format(&text, "%s", is_range ? ")" : ""));
        must_ok(c.more ? buf_append_format(&text, ", ")
                       : buf_append_format(&text, "@%" PRIu64 " ", c.revision));
    }
    ck_status(status, VARVE_END);
    must_ok(buf_append_byte(&text, 0));
    ck_assert_str_eq((const char *)text.data, expected);
    buf_deinit(&text);
}

TEST(changes_are_clipped_to_what_is_followed)
{
    struct fixture f;
    set_up(&f, 0);
    rig_put(f.db, "b", "old", VARVE_SYNC_ON);
    struct varve_changes *all[] = {follow(&f, "", "", NULL), follow(&f, "b", "d", NULL),
                                   follow(&f, "b", NULL, NULL), follow(&f, "c", "", NULL),
                                   follow(&f, "d", "b", NULL)};
    must_ok(varve_batch_put(batch, varve_slice_str("b"), varve_slice_str("undone")));
    must_ok(varve_batch_delete_range(batch, varve_slice_str("a"), varve_slice_str("c")));
    must_ok(varve_batch_put(batch, varve_slice_str("b1"), varve_slice_str("1")));
    must_ok(varve_batch_put(batch, varve_slice_str("d"), varve_slice_str("")));
    batch_write(&f);
    must_ok(varve_delete(f.db, varve_slice_str("c"), VARVE_SYNC_OFF, NULL));
    must_ok(rig_delete_range(f.db, "", "", VARVE_SYNC_OFF, NULL));

    expect_changes(all[0], false, "[a,c), +b1=1, +d=@2 -c@3 [,)@4 ");
    expect_changes(all[1], false, "[b,c), +b1=1@2 -c@3 [b,d)@4 ");
    expect_changes(all[2], false, "-b@2 -b@4 ");
    expect_changes(all[3], false, "+d=@2 -c@3 [c,)@4 ");
    expect_changes(all[4], false, "");
    for (size_t i = 0; i < COUNT_OF(all); i++) {
        ck_assert_uint_eq(varve_changes_position(all[i]), 4);
        varve_changes_close(all[i]);
    }
    tear_down(&f);
}

TEST(bad_arguments_are_refused)
{
    static const char long_key[VARVE_KEY_BYTES_MAX + 2];
    const struct varve_interest bad[] = {
        {.one_key = true},
        {.one_key = true, .start = varve_slice_str("a"), .end = varve_slice_str("b")},
        {.one_key = true, .start = varve_slice_of(long_key, VARVE_KEY_BYTES_MAX + 1)},
        {.end = varve_slice_of(long_key, sizeof long_key)},
    };
    struct fixture f;
    struct varve_changes *changes = NULL;
    struct varve_watch *watch = NULL;

    set_up(&f, 0);
    for (size_t i = 0; i < COUNT_OF(bad); i++) {
        ck_status(
            varve_changes_open(f.db, &(struct varve_changes_options){.interest = bad[i]}, &changes),
            VARVE_INVALID);
        ck_status(varve_watch_open(f.db, &bad[i], &watch), VARVE_INVALID);
    }
    tear_down(&f);
}

TEST(a_subscriber_that_keeps_up_never_waits)
{
    struct fixture f;
    struct varve_changes *changes = NULL;
    const struct varve_changes_options now = {.must_not_wait = true};
    unsigned wakes = 0;

    set_up(&f, 0);
    ck_status(varve_changes_open(f.db, &now, &changes), VARVE_WOULD_BLOCK);
    struct varve_changes *b = follow(&f, "b", "c", &wakes);
    const uint64_t calls = fault_env_calls(f.fault, FAULT_ANY);
    ck_ok(varve_changes_open(f.db, &now, &changes));
    expect_changes(b, true, "");
    ck_assert_uint_eq(fault_env_calls(f.fault, FAULT_ANY), calls);

    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    rig_put(f.db, "c", "2", VARVE_SYNC_OFF);
    rig_run_jobs(f.db);
    ck_assert_uint_eq(wakes, 0);
    ck_assert_uint_eq(varve_changes_position(b), 2);
    rig_put(f.db, "b", "3", VARVE_SYNC_OFF);
    rig_put(f.db, "bb", "4", VARVE_SYNC_OFF);
    rig_run_jobs(f.db);
    ck_assert_uint_eq(wakes, 1);
    ck_assert_uint_eq(varve_changes_position(b), 2);
    const uint64_t reads = fault_env_calls(f.fault, FAULT_ANY);
    expect_changes(b, true, "+b=3@3 +bb=4@4 ");
    expect_changes(changes, true, "+a=1@1 +c=2@2 +b=3@3 +bb=4@4 ");
    ck_assert_uint_eq(fault_env_calls(f.fault, FAULT_ANY), reads);

    /* What was committed before a subscriber was opened is never left to a later wake-up. */
    struct varve_change change = {0};
    rig_put(f.db, "b", "5", VARVE_SYNC_OFF);
    struct varve_changes *late = follow_since(&f, 4);
    ck_status(varve_changes_next_cached(late, &change), VARVE_WOULD_BLOCK);
    expect_changes(late, false, "+b=5@5 ");
    varve_changes_close(late);
    varve_changes_close(changes);
    varve_changes_close(b);
    tear_down(&f);
}

TEST(a_failed_commit_is_not_shown)
{
    struct fixture f;
    set_up(&f, 0);
    struct varve_changes *changes = follow(&f, "", "", NULL);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    fault_env_set_rule(
        f.fault, &(struct fault_rule){.operations = FAULT_SYNC, .nth_call = 1, .status = VARVE_IO});
    ck_status(varve_put(f.db, varve_slice_str("b"), varve_slice_str("2"), VARVE_SYNC_ON, NULL),
              VARVE_OUTCOME_UNKNOWN);
    expect_changes(changes, false, "+a=1@1 ");
    varve_changes_close(changes);
    varve_batch_free(batch);
    db_abandon(f.db);
    fault_env_free(f.fault);
    crash_env_free(f.crash);
}

TEST(a_sleeping_subscriber_costs_writers_nothing)
{
    struct fixture f;
    unsigned wakes = 0;

    set_up(&f, 0);
    struct varve_changes *changes = follow(&f, "", "", &wakes);
    expect_changes(changes, true, "");
    rig_put(f.db, "a", "1", VARVE_SYNC_OFF);
    rig_run_jobs(f.db);
    const uint64_t reads = fault_env_calls(f.fault, FAULT_READ),
                   bytes = rig_stats(f.db).memory_read_bytes;
    for (int i = 0; i < 1000; i++) {
        sized_put(&f, "a", 100);
        ck_assert(!db_step(f.db));
    }
    ck_assert_uint_eq(fault_env_calls(f.fault, FAULT_READ), reads);
    ck_assert_uint_eq(rig_stats(f.db).memory_read_bytes, bytes);
    ck_assert_uint_eq(wakes, 1);
    varve_changes_close(changes);
    tear_down(&f);
}

/* A position in a long segment is found by reading a small part of it, and a search ends after its
 * share. */
TEST(work_is_bounded_in_a_long_log)
{
    enum { COMMITS = 8000 };
    struct fixture f;
    struct varve_change change = {0};
    unsigned progress = 0;

    set_up(&f, 0);
    struct varve_changes *none = follow(&f, "x", "y", NULL);
    for (int i = 0; i < COMMITS; i++) {
        sized_put(&f, "a", i % 1000 == 500 ? 100000 : 1000);
        if (i % 7 == 0) { /* adds a sync marker */
            must_ok(wal_sync_all(&f.db->wal));
            commit_idle(&f.db->commit);
        }
    }
    for (uint64_t since = 0; since < COMMITS;
         since += since % 1000 / 10 == 49 || since % 1000 / 10 == 50 ? 1 : 10) {
        const uint64_t before = fault_env_read_bytes(f.fault);
        struct varve_changes *changes = follow_since(&f, since);
        ck_ok(varve_changes_next(changes, &change));
        ck_assert_uint_eq(change.revision, since + 1);
        ck_assert_uint_lt(fault_env_read_bytes(f.fault) - before, 3 << 19);
        varve_changes_close(changes);
    }
    for (uint64_t last = 0; varve_changes_next(none, &change) == VARVE_OK; last = change.revision) {
        ck_assert_int_eq(change.kind, VARVE_CHANGE_PROGRESS);
        ck_assert(change.revision > last && change.revision < last + 1100);
        progress++;
    }
    ck_assert_uint_ge(progress, 7);
    ck_assert_uint_eq(varve_changes_position(none), COMMITS);
    varve_changes_close(none);
    tear_down(&f);
}

TEST(large_commits_are_shared_and_limited)
{
    enum { LARGE = 3 << 20 };
    struct fixture f;
    struct varve_change change = {0};
    struct varve_changes *same[10];

    set_up(&f, 40 << 20); /* subscribers may hold 5 MiB */
    sized_put(&f, "a", LARGE);
    sized_put(&f, "b", LARGE);
    sized_put(&f, "c", 10);
    for (size_t i = 0; i < COUNT_OF(same); i++) {
        same[i] = follow_since(&f, 0);
        ck_status(varve_changes_next_cached(same[i], &change), VARVE_WOULD_BLOCK);
        ck_ok(varve_changes_next(same[i], &change));
        ck_assert_uint_eq(change.value.size, LARGE);
    }
    ck_assert_uint_lt(rig_stats(f.db).memory_read_bytes, 2 * LARGE);
    struct varve_changes *second = follow_since(&f, 1), *small = follow_since(&f, 2);
    ck_status(varve_changes_next(second, &change), VARVE_BUSY);
    const uint64_t read_bytes = fault_env_read_bytes(f.fault);
    ck_status(varve_changes_next(second, &change), VARVE_BUSY);
    ck_assert_uint_eq(fault_env_read_bytes(f.fault), read_bytes);
    ck_ok(varve_changes_next(small, &change));
    for (size_t i = 0; i < COUNT_OF(same); i++)
        varve_changes_close(same[i]);
    ck_ok(varve_changes_next(second, &change));
    ck_assert_uint_eq(change.revision, 2);
    varve_changes_close(second);
    varve_changes_close(small);
    ck_assert_uint_eq(rig_stats(f.db).memory_read_bytes, 0);
    tear_down(&f);
}

/* Each call to the disk fails in turn. Whoever waits is woken, and nothing is skipped. */
TEST(a_failure_loses_nothing)
{
    static const enum varve_status failures[] = {VARVE_IO, VARVE_NO_FILES};
    uint64_t chosen = 1;

    for (uint64_t k = 0; chosen > 0; k++) {
        struct fixture f;
        struct varve_change change = {0};
        unsigned wakes = 0;
        uint64_t revision = 0;
        set_up(&f, 0);
        struct varve_changes *changes = follow(&f, "", "", &wakes);
        expect_changes(changes, true, "");
        for (int i = 0; i < 100; i++)
            sized_put(&f, "a", 1000);
        fault_env_set_rule(f.fault,
                           &(struct fault_rule){.operations = FAULT_OPEN | FAULT_READ | FAULT_SIZE,
                                                .nth_call = k / 2 + 1,
                                                .status = failures[k % 2]});
        rig_run_jobs(f.db);
        ck_assert_uint_eq(wakes, 1);
        for (enum varve_status status;
             (status = varve_changes_next(changes, &change)) != VARVE_END;)
            ck_assert(status == VARVE_OK ? change.revision == ++revision
                                         : status == failures[k % 2]);
        ck_assert_uint_eq(revision, 100);
        chosen = fault_env_selected_calls(f.fault);
        ck_assert(chosen > 0 || k > 20);
        fault_env_set_rule(f.fault, NULL);
        varve_changes_close(changes);
        tear_down(&f);
    }
}

/* A bound of one or two letters, or none. */
static struct varve_slice bound_pick(struct prng *prng, char text[2], unsigned open_percent)
{
    text[0] = (char)('a' + prng_below(prng, 16));
    text[1] = (char)('a' + prng_below(prng, 16));
    return varve_slice_of(text, prng_chance(prng, open_percent) ? 0 : prng_between(prng, 1, 2));
}

struct watcher {
    char bounds[2][2];
    struct varve_interest interest;
    struct varve_watch *watch;
    unsigned wakes, expected;
    bool is_armed;
};

static void watcher_open(struct fixture *f, struct prng *prng, struct watcher *watcher)
{
    const bool one_key = prng_chance(prng, 30);
    varve_watch_close(watcher->watch);
    watcher->interest =
        (struct varve_interest){.start = bound_pick(prng, watcher->bounds[0], one_key ? 0 : 3),
                                .end = bound_pick(prng, watcher->bounds[1], one_key ? 100 : 3),
                                .one_key = one_key,
                                .wake = count,
                                .context = &watcher->wakes};
    must_ok(varve_watch_open(f->db, &watcher->interest, &watcher->watch));
    watcher->is_armed = true;
}

static bool is_within(struct varve_slice key, struct varve_slice start, struct varve_slice end)
{
    return varve_slice_compare(key, start) >= 0 &&
           (end.size == 0 || varve_slice_compare(key, end) < 0);
}

/* Two ranges overlap if the greater start is in both. */
static bool is_concerned(const struct varve_interest *i, struct varve_slice key,
                         const struct varve_slice *end)
{
    const struct varve_slice start = varve_slice_compare(key, i->start) > 0 ? key : i->start;
    return (end != NULL ? is_within(start, key, *end) : varve_slice_compare(start, key) == 0) &&
           (i->one_key ? varve_slice_compare(start, i->start) == 0
                       : is_within(start, i->start, i->end));
}

TEST(a_commit_wakes_exactly_the_watches_of_its_keys)
{
    enum { WATCHERS = 300 };
    struct prng prng = prng_make(number_from_environment("VARVE_SEED", 1));
    struct watcher *watchers = must_calloc(WATCHERS, sizeof *watchers);
    struct fixture f;

    set_up(&f, 0);
    for (size_t i = 0; i < WATCHERS; i++)
        watcher_open(&f, &prng, &watchers[i]);
    for (uint64_t round = budget_choose(300, 1500, 100000); round > 0; round--) {
        char texts[2][2];
        const struct varve_slice key = bound_pick(&prng, texts[0], 0),
                                 end = bound_pick(&prng, texts[1], 10);
        const bool is_range = prng_chance(&prng, 15) && is_within(key, key, end);
        must_ok(is_range ? varve_batch_delete_range(batch, key, end)
                         : varve_batch_put(batch, key, key));
        batch_write(&f);
        /* A watch that is armed now has not missed this commit, although the reader lags. */
        struct watcher *late = &watchers[prng_below(&prng, WATCHERS)];
        varve_watch_arm(late->watch);
        rig_run_jobs(f.db);
        for (struct watcher *it = watchers; it < watchers + WATCHERS; it++) {
            const bool wakes = it != late && it->is_armed &&
                               is_concerned(&it->interest, key, is_range ? &end : NULL);
            it->expected += wakes;
            it->is_armed = it == late || (it->is_armed && !wakes);
            must(it->wakes == it->expected);
            if (prng_chance(&prng, it->is_armed ? 1 : 30))
                watcher_open(&f, &prng, it);
        }
        if (prng_chance(&prng, 2))
            rig_flush(f.db);
    }
    const struct varve_stats stats = rig_stats(f.db);
    ck_assert(stats.changes_watches == WATCHERS && stats.changes_followers == 0);
    ck_assert(stats.flushes > 0 && stats.changes_kept_bytes == 0 && stats.memory_read_bytes == 0);
    for (size_t i = 0; i < WATCHERS; i++)
        varve_watch_close(watchers[i].watch);
    free(watchers);
    tear_down(&f);
}
