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
#include "sizes.h"
#include "suite.h"

/* Prepares the default options, with which all commits of a test stay in one WAL segment. */
static void prepare_default_options(struct fixture *f)
{
    fixture_prepare(f);
    fixture_add_faults(f);
    varve_options_init(&f->options);
}

static void open_store(struct fixture *f)
{
    prepare_default_options(f);
    fixture_open(f);
}

static void put_bytes(struct fixture *f, const char *key, size_t value_bytes)
{
    void *value = must_calloc(1, value_bytes);
    must_ok(varve_put(f->db, varve_slice_str(key), varve_slice_of(value, value_bytes),
                      VARVE_SYNC_OFF, NULL));
    free(value);
}

static void count_wake_up(void *counter)
{
    ++*(unsigned *)counter;
}

/* The caller closes a subscriber from these functions with varve_changes_close. */
static struct varve_changes *subscribe(struct fixture *f, struct varve_changes_options options)
{
    struct varve_changes *changes = NULL;
    must_ok(varve_changes_open(f->db, &options, &changes));
    return changes;
}

/* An empty bound is open. If `wake_ups` is not NULL, it counts the subscriber's wake-ups. */
static struct varve_changes *subscribe_to_range(struct fixture *f, const char *start,
                                                const char *end, unsigned *wake_ups)
{
    const struct varve_interest interest = {.start = varve_slice_str(start),
                                            .end = varve_slice_str(end),
                                            .wake = wake_ups != NULL ? count_wake_up : NULL,
                                            .context = wake_ups};
    return subscribe(f, (struct varve_changes_options){.interest = interest});
}

static struct varve_changes *subscribe_to_all(struct fixture *f, unsigned *wake_ups)
{
    return subscribe_to_range(f, "", "", wake_ups);
}

static struct varve_changes *subscribe_to_key(struct fixture *f, const char *key)
{
    const struct varve_interest interest = {.start = varve_slice_str(key), .one_key = true};
    return subscribe(f, (struct varve_changes_options){.interest = interest});
}

static struct varve_changes *subscribe_after_revision(struct fixture *f, uint64_t revision)
{
    return subscribe(f, (struct varve_changes_options){.has_since = true, .since = revision});
}

/* Appends a change as "put KEY=VALUE", "delete KEY" or "delete [START,END)". */
static void describe_change(const struct varve_change *change, struct buf *text)
{
    const bool is_put = change->kind == VARVE_CHANGE_PUT;
    const bool is_range = change->kind == VARVE_CHANGE_DELETE_RANGE;
    must_ok(buf_append_format(text, "%s", is_put ? "put " : is_range ? "delete [" : "delete "));
    must_ok(buf_append_slice(text, change->key));
    must_ok(buf_append_format(text, "%s", is_put ? "=" : is_range ? "," : ""));
    must_ok(buf_append_slice(text, is_put ? change->value : change->end));
    must_ok(buf_append_format(text, "%s", is_range ? ")" : ""));
}

/* Reads changes with `next` up to VARVE_END, and compares them with `expected`. There, commas
 * separate the changes of a commit, which ends with its revision: "put a=1, delete b at 7;". */
static void expect_changes_by(enum varve_status (*next)(struct varve_changes *,
                                                        struct varve_change *),
                              struct varve_changes *changes, const char *expected)
{
    struct buf text = {0};
    struct varve_change change = {0};
    enum varve_status status = VARVE_OK;
    while ((status = next(changes, &change)) == VARVE_OK) {
        if (text.size > 0)
            must_ok(buf_append_byte(&text, ' '));
        describe_change(&change, &text);
        must_ok(change.more ? buf_append_format(&text, ",")
                            : buf_append_format(&text, " at %" PRIu64 ";", change.revision));
    }

    ck_status(status, VARVE_END);
    must_ok(buf_append_byte(&text, 0));
    ck_assert_str_eq((const char *)text.data, expected);
    buf_deinit(&text);
}

static void expect_changes(struct varve_changes *changes, const char *expected)
{
    expect_changes_by(varve_changes_next, changes, expected);
}

static void expect_changes_from_memory(struct varve_changes *changes, const char *expected)
{
    expect_changes_by(varve_changes_next_cached, changes, expected);
}

/* A subscriber is woken only if its last call has returned VARVE_END. */
static void arm_subscriber(struct varve_changes *changes)
{
    expect_changes_from_memory(changes, "");
}

/*
 * What subscribers see.
 */

TEST(subscriber_sees_only_the_part_of_each_commit_that_is_in_its_range)
{
    struct fixture f;
    open_store(&f);
    rig_put(f.db, "b", "old", VARVE_SYNC_ON); /* revision 1, before anybody subscribes */
    struct varve_changes *all = subscribe_to_all(&f, NULL);
    struct varve_changes *b_to_d = subscribe_to_range(&f, "b", "d", NULL);
    struct varve_changes *only_b = subscribe_to_key(&f, "b");
    struct varve_changes *from_c = subscribe_to_range(&f, "c", "", NULL);
    struct varve_changes *empty_range = subscribe_to_range(&f, "d", "b", NULL);

    /* Revision 2 is a batch whose range deletion undoes its first put. */
    struct varve_batch *batch = NULL;
    must_ok(varve_batch_new(&batch));
    must_ok(varve_batch_put(batch, varve_slice_str("b"), varve_slice_str("undone")));
    must_ok(varve_batch_delete_range(batch, varve_slice_str("a"), varve_slice_str("c")));
    must_ok(varve_batch_put(batch, varve_slice_str("b1"), varve_slice_str("1")));
    must_ok(varve_batch_put(batch, varve_slice_str("d"), varve_slice_str("")));
    must_ok(varve_write(f.db, batch, VARVE_SYNC_OFF, NULL));
    must_ok(varve_delete(f.db, varve_slice_str("c"), VARVE_SYNC_OFF, NULL)); /* revision 3 */
    must_ok(rig_delete_range(f.db, "", "", VARVE_SYNC_OFF, NULL)); /* revision 4: all keys */

    expect_changes(all, "delete [a,c), put b1=1, put d= at 2; delete c at 3; delete [,) at 4;");
    expect_changes(b_to_d, "delete [b,c), put b1=1 at 2; delete c at 3; delete [b,d) at 4;");
    expect_changes(only_b, "delete b at 2; delete b at 4;");
    expect_changes(from_c, "put d= at 2; delete c at 3; delete [c,) at 4;");
    expect_changes(empty_range, "");
    struct varve_changes *subscribers[] = {all, b_to_d, only_b, from_c, empty_range};
    for (size_t i = 0; i < COUNT_OF(subscribers); i++) {
        ck_assert_uint_eq(varve_changes_position(subscribers[i]), 4);
        varve_changes_close(subscribers[i]);
    }
    varve_batch_free(batch);
    fixture_close_and_deinit(&f);
}

static const struct bad_interest {
    const char *name;
    bool one_key;
    size_t start_bytes, end_bytes;
} bad_interests[] = {
    {"one key that is empty", .one_key = true},
    {"one key with an end", .one_key = true, .start_bytes = 1, .end_bytes = 1},
    {"one key that is too long", .one_key = true, .start_bytes = VARVE_KEY_BYTES_MAX + 1},
    /* A bound may be one byte longer than a key. */
    {"an end that is too long", .end_bytes = VARVE_KEY_BYTES_MAX + 2},
};

TEST_EACH(subscriber_and_watch_refuse_an_invalid_interest, bad, bad_interests)
{
    static const char bytes[VARVE_KEY_BYTES_MAX + 2] = "ab";
    const struct varve_interest interest = {.one_key = bad->one_key,
                                            .start = varve_slice_of(bytes, bad->start_bytes),
                                            .end = varve_slice_of(bytes, bad->end_bytes)};
    const struct varve_changes_options options = {.interest = interest};
    struct fixture f;
    open_store(&f);

    struct varve_changes *changes = NULL;
    struct varve_watch *watch = NULL;
    ck_status(varve_changes_open(f.db, &options, &changes), VARVE_INVALID);
    ck_status(varve_watch_open(f.db, &interest, &watch), VARVE_INVALID);

    fixture_close_and_deinit(&f);
}

/* A program that was built for other headers may have an option there, which must not be lost. */
TEST(subscriber_with_a_reserved_option_is_refused)
{
    struct fixture f;
    open_store(&f);
    const struct varve_changes_options options = {.reserved = {&f}};

    struct varve_changes *changes = NULL;
    ck_status(varve_changes_open(f.db, &options, &changes), VARVE_INVALID);

    fixture_close_and_deinit(&f);
}

/* The failed commit is in the WAL's file, from which subscribers read, but a get cannot see it. */
TEST(commit_whose_sync_failed_is_not_shown_to_subscribers)
{
    struct fixture f;
    open_store(&f);
    struct varve_changes *changes = subscribe_to_all(&f, NULL);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);

    const struct fault_rule sync_fails = {
        .operations = FAULT_SYNC, .nth_call = 1, .status = VARVE_IO};
    fault_env_set_rule(f.fault, &sync_fails);
    ck_status(varve_put(f.db, varve_slice_str("b"), varve_slice_str("2"), VARVE_SYNC_ON, NULL),
              VARVE_OUTCOME_UNKNOWN);

    expect_changes(changes, "put a=1 at 1;");
    varve_changes_close(changes);
    fixture_deinit(&f);
}

static const struct read_failure {
    const char *name;
    enum varve_status status;
} read_failures[] = {{"an I/O error", VARVE_IO}, {"no file descriptors", VARVE_NO_FILES}};

/* Each call that reads the WAL fails once, in a new store. That hits either the job that wakes
 * subscribers, or the subscriber itself, which then repeats its call. */
TEST_EACH(failed_read_of_the_wal_loses_no_wake_up_and_no_commit, failure, read_failures)
{
    enum { COMMITS = 100 };
    bool has_failed = true;
    for (uint64_t nth_call = 1; has_failed; nth_call++) {
        struct fixture f;
        unsigned wake_ups = 0;
        open_store(&f);
        struct varve_changes *changes = subscribe_to_all(&f, &wake_ups);
        arm_subscriber(changes);
        for (int i = 0; i < COMMITS; i++)
            put_bytes(&f, "a", 1000);

        const struct fault_rule rule = {.operations = FAULT_OPEN | FAULT_READ | FAULT_SIZE,
                                        .nth_call = nth_call,
                                        .status = failure->status};
        fault_env_set_rule(f.fault, &rule);
        rig_run_jobs(f.db);

        ck_assert_uint_eq(wake_ups, 1);
        uint64_t commits_seen = 0;
        struct varve_change change = {0};
        enum varve_status status = VARVE_OK;
        while ((status = varve_changes_next(changes, &change)) != VARVE_END) {
            if (status == VARVE_OK)
                ck_assert_uint_eq(change.revision, ++commits_seen);
            else
                ck_status(status, failure->status);
        }
        ck_assert_uint_eq(commits_seen, COMMITS);

        has_failed = fault_env_selected_calls(f.fault) > 0;
        ck_assert(has_failed || nth_call > 11); /* with fewer, the rule has missed calls */
        fault_env_set_rule(f.fault, NULL);
        varve_changes_close(changes);
        fixture_close_and_deinit(&f);
    }
}

/*
 * Subscribers in an event loop, which must never wait for the disk.
 */

/* The first subscriber has to record in the manifest that the feed is in use. */
TEST(only_the_first_subscriber_waits_for_the_disk_when_it_opens)
{
    struct fixture f;
    const struct varve_changes_options must_not_wait = {.must_not_wait = true};
    struct varve_changes *second = NULL;
    open_store(&f);
    ck_status(varve_changes_open(f.db, &must_not_wait, &second), VARVE_WOULD_BLOCK);
    struct varve_changes *first = subscribe_to_range(&f, "b", "c", NULL);
    const uint64_t disk_calls = fault_env_calls(f.fault, FAULT_ANY);

    ck_ok(varve_changes_open(f.db, &must_not_wait, &second));
    expect_changes_from_memory(first, "");

    ck_assert_uint_eq(fault_env_calls(f.fault, FAULT_ANY), disk_calls);
    varve_changes_close(second);
    varve_changes_close(first);
    fixture_close_and_deinit(&f);
}

TEST(commits_to_other_keys_advance_a_subscriber_without_waking_it)
{
    struct fixture f;
    unsigned wake_ups = 0;
    open_store(&f);
    struct varve_changes *b_keys = subscribe_to_range(&f, "b", "c", &wake_ups);
    arm_subscriber(b_keys);

    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    rig_put(f.db, "c", "2", VARVE_SYNC_OFF); /* the end of a range is not in it */
    rig_run_jobs(f.db);

    ck_assert_uint_eq(wake_ups, 0);
    ck_assert_uint_eq(varve_changes_position(b_keys), 2); /* past both commits */
    varve_changes_close(b_keys);
    fixture_close_and_deinit(&f);
}

/* The job that wakes subscribers has just read the new commits, and keeps them in memory. */
TEST(subscriber_that_keeps_up_is_woken_once_and_served_without_the_disk)
{
    struct fixture f;
    unsigned wake_ups = 0;
    open_store(&f);
    struct varve_changes *b_keys = subscribe_to_range(&f, "b", "c", &wake_ups);
    struct varve_changes *all =
        subscribe(&f, (struct varve_changes_options){.must_not_wait = true});
    arm_subscriber(b_keys);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    rig_put(f.db, "c", "2", VARVE_SYNC_OFF);
    rig_run_jobs(f.db);

    rig_put(f.db, "b", "3", VARVE_SYNC_OFF);
    rig_put(f.db, "bb", "4", VARVE_SYNC_OFF);
    rig_run_jobs(f.db);

    ck_assert_uint_eq(wake_ups, 1);
    ck_assert_uint_eq(varve_changes_position(b_keys), 2); /* just before what it has yet to read */
    const uint64_t disk_calls = fault_env_calls(f.fault, FAULT_ANY);
    expect_changes_from_memory(b_keys, "put b=3 at 3; put bb=4 at 4;");
    expect_changes_from_memory(all, "put a=1 at 1; put c=2 at 2; put b=3 at 3; put bb=4 at 4;");
    ck_assert_uint_eq(fault_env_calls(f.fault, FAULT_ANY), disk_calls);
    varve_changes_close(all);
    varve_changes_close(b_keys);
    fixture_close_and_deinit(&f);
}

/* VARVE_END promises that the subscriber has seen all commits from before it was opened. So it must
 * not be told to wait for the job that brings such a commit into memory. */
TEST(new_subscriber_is_sent_to_the_disk_for_an_earlier_commit_that_is_not_in_memory)
{
    struct fixture f;
    open_store(&f);
    struct varve_changes *earlier = subscribe_to_all(&f, NULL);
    arm_subscriber(earlier);
    rig_put(f.db, "b", "in memory", VARVE_SYNC_OFF);
    rig_run_jobs(f.db);
    expect_changes_from_memory(earlier, "put b=in memory at 1;");
    rig_put(f.db, "b", "on disk", VARVE_SYNC_OFF); /* the job does not run for this one */

    struct varve_changes *late = subscribe_after_revision(&f, 1);

    struct varve_change change = {0};
    ck_status(varve_changes_next_cached(late, &change), VARVE_WOULD_BLOCK);
    expect_changes(late, "put b=on disk at 2;");
    varve_changes_close(late);
    varve_changes_close(earlier);
    fixture_close_and_deinit(&f);
}

/*
 * What subscribers cost.
 */

/* Nothing is queued for a subscriber, so one that has stopped reading cannot slow writers down. */
TEST(subscriber_that_ignores_its_wake_up_causes_no_further_jobs_reads_or_memory)
{
    struct fixture f;
    unsigned wake_ups = 0;
    open_store(&f);
    struct varve_changes *changes = subscribe_to_all(&f, &wake_ups);
    arm_subscriber(changes);
    rig_put(f.db, "a", "1", VARVE_SYNC_OFF);
    rig_run_jobs(f.db); /* wakes the subscriber, which never reads */
    const uint64_t reads = fault_env_calls(f.fault, FAULT_READ);
    const uint64_t memory_bytes = rig_stats(f.db).memory_read_bytes;

    for (int i = 0; i < 1000; i++) {
        put_bytes(&f, "a", 100);
        ck_assert_msg(!db_step(f.db), "the commit has scheduled a job");
    }

    ck_assert_uint_eq(fault_env_calls(f.fault, FAULT_READ), reads);
    ck_assert_uint_eq(rig_stats(f.db).memory_read_bytes, memory_bytes);
    ck_assert_uint_eq(wake_ups, 1);
    varve_changes_close(changes);
    fixture_close_and_deinit(&f);
}

#define LONG_SEGMENT_COMMITS 8000u

/* Writes about 9 MiB to the key "a", in commits of 1,000 bytes. The 501st of each thousand has
 * 100,000 bytes. A sync marker, which is a frame without a commit, follows every seventh. */
static void write_segment_of_9_mib(struct fixture *f)
{
    for (unsigned i = 0; i < LONG_SEGMENT_COMMITS; i++) {
        put_bytes(f, "a", i % 1000 == 500 ? 100000 : 1000);
        if (i % 7 == 0) {
            must_ok(wal_sync_all(&f->db->wal));
            commit_idle(&f->db->commit);
        }
    }
}

static bool is_near_a_large_commit(uint64_t revision)
{
    return revision % 1000 >= 490 && revision % 1000 < 510;
}

/* A segment has no index, so a subscriber finds its position by a binary search in the file. Large
 * commits are the hard case for that search, so every position near them is tried. */
TEST(subscriber_finds_any_position_in_a_long_segment_by_reading_a_small_part)
{
    const uint64_t sixth_of_the_segment = MIB(9) / 6;
    struct fixture f;
    open_store(&f);
    rig_enable_change_feed(f.db);
    write_segment_of_9_mib(&f);

    for (uint64_t since = 0; since < LONG_SEGMENT_COMMITS;
         since += is_near_a_large_commit(since) ? 1 : 10) {
        const uint64_t read_before = fault_env_read_bytes(f.fault);
        struct varve_changes *changes = subscribe_after_revision(&f, since);
        struct varve_change change = {0};
        ck_ok(varve_changes_next(changes, &change));

        ck_assert_uint_eq(change.revision, since + 1);
        ck_assert_uint_lt(fault_env_read_bytes(f.fault) - read_before, sixth_of_the_segment);
        varve_changes_close(changes);
    }
    fixture_close_and_deinit(&f);
}

/* One call must not search a long WAL to its end, or its thread would be blocked for that long. */
TEST(subscriber_of_unchanged_keys_returns_progress_after_each_mib_of_wal)
{
    const uint64_t commits_per_mib_max = 1100; /* a commit has at least 1,000 bytes */
    struct fixture f;
    open_store(&f);
    struct varve_changes *unchanged_keys = subscribe_to_range(&f, "x", "y", NULL);
    write_segment_of_9_mib(&f); /* all to the key "a" */

    unsigned progress_reports = 0;
    uint64_t position = 0;
    struct varve_change change = {0};
    while (varve_changes_next(unchanged_keys, &change) == VARVE_OK) {
        ck_assert_int_eq(change.kind, VARVE_CHANGE_PROGRESS);
        ck_assert_uint_gt(change.revision, position);
        ck_assert_uint_lt(change.revision, position + commits_per_mib_max);
        position = change.revision;
        progress_reports++;
    }

    ck_assert_uint_ge(progress_reports, LONG_SEGMENT_COMMITS / commits_per_mib_max);
    ck_assert_uint_eq(varve_changes_position(unchanged_keys), LONG_SEGMENT_COMMITS);
    varve_changes_close(unchanged_keys);
    fixture_close_and_deinit(&f);
}

/* A subscriber keeps the commit that it is reading in memory. Large commits may take an eighth of
 * the memory budget together: 5 MiB here, which is room for one commit of 3 MiB, but not two. */
TEST(subscribers_share_a_large_commit_and_a_second_one_waits_for_its_memory)
{
    const size_t large_bytes = MIB(3);
    struct fixture f;
    prepare_default_options(&f);
    f.options.memory_budget_bytes = MIB(40);
    f.options.memtable_bytes = MIB(40) / 3; /* the budget must hold two, and the cache */
    f.options.block_cache_bytes = MIB(1);
    fixture_open(&f);
    put_bytes(&f, "first large", large_bytes);
    put_bytes(&f, "second large", large_bytes);
    put_bytes(&f, "small", 10);

    /* Ten subscribers read the first large commit, and hold a single copy of it. */
    struct varve_change change = {0};
    struct varve_changes *at_first[10];
    for (size_t i = 0; i < COUNT_OF(at_first); i++) {
        at_first[i] = subscribe_after_revision(&f, 0);
        ck_status(varve_changes_next_cached(at_first[i], &change), VARVE_WOULD_BLOCK);
        ck_ok(varve_changes_next(at_first[i], &change));
        ck_assert_uint_eq(change.value.size, large_bytes);
    }
    ck_assert_uint_lt(rig_stats(f.db).memory_read_bytes, 2 * large_bytes);

    /* The second one is refused, and a retry reads nothing. A small commit is not affected. */
    struct varve_changes *at_second = subscribe_after_revision(&f, 1);
    struct varve_changes *at_small = subscribe_after_revision(&f, 2);
    ck_status(varve_changes_next(at_second, &change), VARVE_BUSY);
    const uint64_t read_bytes = fault_env_read_bytes(f.fault);
    ck_status(varve_changes_next(at_second, &change), VARVE_BUSY);
    ck_assert_uint_eq(fault_env_read_bytes(f.fault), read_bytes);
    ck_ok(varve_changes_next(at_small, &change));

    /* Once the first is released, the second can be read. In the end all memory is returned. */
    for (size_t i = 0; i < COUNT_OF(at_first); i++)
        varve_changes_close(at_first[i]);
    ck_ok(varve_changes_next(at_second, &change));
    ck_assert_uint_eq(change.revision, 2);
    varve_changes_close(at_second);
    varve_changes_close(at_small);
    ck_assert_uint_eq(rig_stats(f.db).memory_read_bytes, 0);
    fixture_close_and_deinit(&f);
}

enum { TENANTS = 40, KEYS_PER_TENANT = 3 };

/* Returns a key such as "07/2", or the tenant's prefix "07" if `number` is negative. */
static const char *tenant_key(char text[static 32], unsigned tenant, int number)
{
    snprintf(text, 32, number < 0 ? "%02u" : "%02u/%d", tenant, number);
    return text;
}

static void subscribe_to_each_tenant(struct fixture *f, struct varve_changes *ret[static TENANTS])
{
    char start[32], end[32];
    for (unsigned i = 0; i < TENANTS; i++) {
        ret[i] = subscribe_to_range(f, tenant_key(start, i, -1), tenant_key(end, i + 1, -1), NULL);
        arm_subscriber(ret[i]);
    }
}

/* Commits one batch that puts the keys of all tenants, highest first. */
static void put_keys_of_all_tenants(struct fixture *f, size_t value_bytes)
{
    char key[32];
    struct varve_batch *batch = NULL;
    void *value = must_calloc(1, value_bytes + 1);
    must_ok(varve_batch_new(&batch));
    for (int number = KEYS_PER_TENANT - 1; number >= 0; number--)
        for (unsigned i = 0; i < TENANTS; i++)
            must_ok(varve_batch_put(batch, varve_slice_str(tenant_key(key, i, number)),
                                    varve_slice_of(value, value_bytes)));
    must_ok(varve_write(f->db, batch, VARVE_SYNC_OFF, NULL));
    varve_batch_free(batch);
    free(value);
}

/* Reads all changes, checks their number, and returns how much of the WAL was searched. */
static size_t count_searched_bytes(struct varve_changes *changes, unsigned expected_changes)
{
    struct varve_change change = {0};
    size_t bytes = 0;
    unsigned count = 0;
    while (varve_changes_next(changes, &change) == VARVE_OK) {
        bytes += change.read_bytes;
        count += change.kind != VARVE_CHANGE_PROGRESS;
    }
    ck_assert_uint_eq(count, expected_changes);
    return bytes;
}

/* The first subscribers decode the whole chunk, and the later ones use its index. */
TEST(many_subscribers_each_see_their_changes_in_commit_order)
{
    struct fixture f;
    struct varve_changes *tenants[TENANTS];
    open_store(&f);
    subscribe_to_each_tenant(&f, tenants);

    put_keys_of_all_tenants(&f, 0);
    rig_put(f.db, "no tenant", "", VARVE_SYNC_OFF);
    ck_ok(rig_delete_range(f.db, "", "no", VARVE_SYNC_OFF, NULL));
    put_keys_of_all_tenants(&f, 0);
    rig_run_jobs(f.db);

    for (unsigned i = 0; i < TENANTS; i++) {
        char puts[64], expected[256];
        snprintf(puts, sizeof puts, "put %02u/2=, put %02u/1=, put %02u/0=", i, i, i);
        snprintf(expected, sizeof expected, "%s at 1; delete [%02u,%02u) at 3; %s at 4;", puts, i,
                 i + 1, puts);
        expect_changes_from_memory(tenants[i], expected);
        ck_assert_uint_eq(varve_changes_position(tenants[i]), 4);
        varve_changes_close(tenants[i]);
    }
    ck_assert_uint_eq(rig_stats(f.db).memory_read_bytes, 0);
    fixture_close_and_deinit(&f);
}

static const struct shared_batch {
    const char *name;
    size_t value_bytes;
} shared_batches[] = {
    {"fits among the recent chunks", 1000},
    {"exceeds the 4 MiB of recent chunks", MIB(5) / TENANTS / KEYS_PER_TENANT},
};

/* The subscribers read one after the other, as they do on the few threads of a server. */
TEST_EACH(woken_subscribers_do_not_each_read_the_whole_batch, batch, shared_batches)
{
    const size_t batch_bytes = batch->value_bytes * TENANTS * KEYS_PER_TENANT;
    struct fixture f;
    struct varve_changes *tenants[TENANTS];
    open_store(&f);
    subscribe_to_each_tenant(&f, tenants);
    put_keys_of_all_tenants(&f, batch->value_bytes);
    rig_run_jobs(f.db);
    const uint64_t read_before = fault_env_read_bytes(f.fault);

    size_t searched_bytes = 0;
    for (unsigned i = 0; i < TENANTS; i++)
        searched_bytes += count_searched_bytes(tenants[i], KEYS_PER_TENANT);

    ck_assert_uint_lt(searched_bytes, 10 * batch_bytes); /* eight decode it before it's indexed */
    ck_assert_uint_lt(fault_env_read_bytes(f.fault) - read_before, 2 * batch_bytes);
    feed_tend(&f.db->feed);
    ck_assert_uint_lt(rig_stats(f.db).memory_read_bytes, MIB(4));
    for (unsigned i = 0; i < TENANTS; i++)
        varve_changes_close(tenants[i]);
    fixture_close_and_deinit(&f);
}

/*
 * Watches, compared with a model.
 */

/* Returns one or two random letters in `text`, or in `empty_percent` of the calls an empty slice.
 */
static struct varve_slice random_bound(struct prng *prng, char text[2], unsigned empty_percent)
{
    text[0] = (char)('a' + prng_below(prng, 16));
    text[1] = (char)('a' + prng_below(prng, 16));
    return varve_slice_of(text, prng_chance(prng, empty_percent) ? 0 : prng_between(prng, 1, 2));
}

/* A watch, and a model of its state. */
struct watcher {
    char start_text[2], end_text[2];
    struct varve_interest interest;
    struct varve_watch *watch;
    unsigned wake_ups, expected_wake_ups;
    bool is_armed;
};

/* Closes the watch if there is one, and opens another: on one key, or on a range. */
static void watch_random_keys(struct fixture *f, struct prng *prng, struct watcher *watcher)
{
    const bool one_key = prng_chance(prng, 30);
    const unsigned open_start_percent = one_key ? 0 : 3, open_end_percent = one_key ? 100 : 3;
    varve_watch_close(watcher->watch);
    watcher->interest = (struct varve_interest){
        .start = random_bound(prng, watcher->start_text, open_start_percent),
        .end = random_bound(prng, watcher->end_text, open_end_percent),
        .one_key = one_key,
        .wake = count_wake_up,
        .context = &watcher->wake_ups};
    must_ok(varve_watch_open(f->db, &watcher->interest, &watcher->watch));
    watcher->is_armed = true;
}

static bool is_within(struct varve_slice key, struct varve_slice start, struct varve_slice end)
{
    return varve_slice_compare(key, start) >= 0 &&
           (end.size == 0 || varve_slice_compare(key, end) < 0);
}

/* A put of `key`, or a deletion of the range from `key` to `end`. */
struct random_commit {
    char key_text[2], end_text[2];
    struct varve_slice key, end;
    bool is_range;
};

static void commit_random_put_or_range_deletion(struct fixture *f, struct prng *prng,
                                                struct random_commit *ret)
{
    ret->key = random_bound(prng, ret->key_text, /* empty_percent */ 0);
    ret->end = random_bound(prng, ret->end_text, /* empty_percent */ 10);
    ret->is_range = prng_chance(prng, 15) && is_within(ret->key, ret->key, ret->end);

    struct varve_batch *batch = NULL;
    must_ok(varve_batch_new(&batch));
    must_ok(ret->is_range ? varve_batch_delete_range(batch, ret->key, ret->end)
                          : varve_batch_put(batch, ret->key, ret->key));
    must_ok(varve_write(f->db, batch, VARVE_SYNC_OFF, NULL));
    varve_batch_free(batch);
}

/* Two ranges overlap if the greater of their starts is in both. */
static bool overlaps(const struct varve_interest *interest, const struct random_commit *commit)
{
    const struct varve_slice start =
        varve_slice_compare(commit->key, interest->start) > 0 ? commit->key : interest->start;
    const bool is_in_commit = commit->is_range ? is_within(start, commit->key, commit->end)
                                               : varve_slice_compare(start, commit->key) == 0;
    const bool is_in_interest = interest->one_key
                                    ? varve_slice_compare(start, interest->start) == 0
                                    : is_within(start, interest->start, interest->end);
    return is_in_commit && is_in_interest;
}

/* The store finds watches in an interval tree. The model here checks each of them by brute force.
 */
TEST(commit_wakes_exactly_the_armed_watches_that_overlap_its_keys)
{
    enum { WATCHERS = 300 };
    struct prng prng = prng_make(number_from_environment("VARVE_SEED", 1));
    struct watcher *watchers = must_calloc(WATCHERS, sizeof *watchers);
    struct fixture f;
    open_store(&f);
    for (size_t i = 0; i < WATCHERS; i++)
        watch_random_keys(&f, &prng, &watchers[i]);

    for (uint64_t round = budget_choose(300, 1500, 100000); round > 0; round--) {
        struct random_commit commit;
        commit_random_put_or_range_deletion(&f, &prng, &commit);
        /* A watch that is armed after the commit is not woken by it, although the job runs later.
         */
        struct watcher *armed_late = &watchers[prng_below(&prng, WATCHERS)];
        varve_watch_arm(armed_late->watch);
        rig_run_jobs(f.db);

        for (struct watcher *w = watchers; w < watchers + WATCHERS; w++) {
            const bool must_wake =
                w != armed_late && w->is_armed && overlaps(&w->interest, &commit);
            w->expected_wake_ups += must_wake;
            w->is_armed = w == armed_late || (w->is_armed && !must_wake);
            must(w->wake_ups == w->expected_wake_ups);

            const unsigned replace_percent = w->is_armed ? 1 : 30; /* so that most stay armed */
            if (prng_chance(&prng, replace_percent))
                watch_random_keys(&f, &prng, w);
        }
        if (prng_chance(&prng, /* percent */ 2))
            rig_flush(f.db);
    }

    /* Unlike subscribers, watches make the store keep neither flushed segments nor memory. */
    const struct varve_stats stats = rig_stats(f.db);
    ck_assert_uint_eq(stats.changes_watches, WATCHERS);
    ck_assert_uint_eq(stats.changes_followers, 0);
    ck_assert_uint_gt(stats.flushes, 0);
    ck_assert_uint_eq(stats.changes_kept_bytes, 0);
    ck_assert_uint_eq(stats.memory_read_bytes, 0);
    for (size_t i = 0; i < WATCHERS; i++)
        varve_watch_close(watchers[i].watch);
    free(watchers);
    fixture_close_and_deinit(&f);
}
