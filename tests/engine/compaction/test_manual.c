/*
 * Manual compactions of a whole store or a key range: they run one after the other, and are
 * cancelled when the store closes.
 */
#include <pthread.h>
#include <sched.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "engine/compaction/manual.h"
#include "fixture.h"
#include "must.h"
#include "suite.h"

#define KEYS_A_LETTER 20u

static void prepare_without_automatic_compactions(struct fixture *f, enum varve_compaction style)
{
    fixture_prepare(f);
    f->options.compaction = style;
    f->options.level0_trigger = 60;
    f->options.level0_stop = 64;
}

static void open_with_threads(struct fixture *f)
{
    must_ok(db_open(RIG_STORE, &f->options, f->env, /* stepped */ false, &f->db, NULL));
}

/* Makes the fixture's model a copy of what the store has now. */
static void remember_content(struct fixture *f)
{
    ck_ok(rig_try_read(f->db, NULL, &f->model));
}

enum waiting { DO_NOT_WAIT, WAIT };

/* An empty bound is open. */
static enum varve_status compact_range(struct varve_db *db, const char *start, const char *end,
                                       enum waiting waiting)
{
    return varve_compact_range(db, varve_slice_str(start), varve_slice_str(end), waiting == WAIT);
}

/* Puts 40 KiB under keys with each letter from `from` to `to`, and flushes. Each call writes other
 * values. */
static void flush_letters(struct varve_db *db, char from, char to)
{
    static unsigned round;
    round++;
    char key[16], value[2048];
    memset(value, 'v', sizeof value);
    for (char letter = from; letter <= to; letter++) {
        for (unsigned i = 0; i < KEYS_A_LETTER; i++) {
            snprintf(key, sizeof key, "%c%02u", letter, i);
            snprintf(value, sizeof value, "%s in round %u", key, round);
            ck_ok(varve_put(db, varve_slice_str(key), varve_slice_of(value, sizeof value),
                            VARVE_SYNC_OFF, NULL));
        }
    }
    rig_flush(db);
}

/* Counts the tables that overlap a letter's keys and are above the deepest non-empty level. */
static size_t uncompacted_tables(struct varve_db *db, char letter)
{
    uint64_t sequence = 0;
    struct read_state *read_state = read_state_slot_acquire(&db->versions.read_state, &sequence);
    const struct version *version = read_state->version;
    size_t deepest = VARVE_LEVELS_MAX - 1, count = 0;
    char first[2] = {letter, 0}, end[2] = {(char)(letter + 1), 0};
    while (deepest > 0 && version->levels[deepest].run_count == 0)
        deepest--;
    for (size_t l = 0; l < deepest; l++)
        for (size_t r = 0; r < version->levels[l].run_count; r++)
            for (size_t t = 0; t < version->levels[l].runs[r].table_count; t++) {
                const struct table *table = version->levels[l].runs[r].tables[t];
                struct varve_slice smallest = entry_user_key(table_smallest(table));
                struct varve_slice largest = entry_user_key(table_largest(table));
                count += varve_slice_compare(largest, varve_slice_str(first)) >= 0 &&
                         varve_slice_compare(smallest, varve_slice_str(end)) < 0;
            }
    read_state_unref(read_state);
    return count;
}

TEST_EACH(compaction_of_a_range_leaves_the_tables_outside_it_alone, style, compaction_styles)
{
    struct fixture f;
    prepare_without_automatic_compactions(&f, style->compaction);
    f.options.compression_bottom = VARVE_COMPRESSION_NONE; /* or the last level is one tiny table */
    fixture_open(&f);
    flush_letters(f.db, 'a', 'z');
    rig_compact_fully(f.db);
    ck_assert_uint_eq(uncompacted_tables(f.db, 'm'), 0);
    flush_letters(f.db, 'a', 'c');
    flush_letters(f.db, 'k', 'l');
    flush_letters(f.db, 'm', 'n');
    remember_content(&f);
    const struct varve_stats before = rig_stats(f.db);

    ck_ok(compact_range(f.db, "m", "n", WAIT));

    const uint64_t read_bytes =
        rig_stats(f.db).compaction_bytes_read - before.compaction_bytes_read;
    ck_assert_uint_eq(uncompacted_tables(f.db, 'm'), 0);
    ck_assert_uint_gt(uncompacted_tables(f.db, 'a'), 0);
    ck_assert_uint_gt(uncompacted_tables(f.db, 'k'), 0);
    ck_assert_uint_gt(read_bytes, 0);
    ck_assert_uint_lt(read_bytes, before.table_bytes / 2); /* far from the whole store */
    rig_expect_model(f.db, &f.model);

    /* A range without an end reaches to the last key. */
    ck_ok(compact_range(f.db, "b", "", WAIT));
    ck_assert_uint_eq(uncompacted_tables(f.db, 'k'), 0);
    rig_expect_model(f.db, &f.model);
    fixture_close_and_deinit(&f);
}

TEST(compaction_refuses_a_reversed_or_empty_range_and_a_bound_longer_than_a_key)
{
    char too_long[VARVE_KEY_BYTES_MAX + 2] = "";
    memset(too_long, 'k', VARVE_KEY_BYTES_MAX + 1);
    struct fixture f;
    fixture_open_new_store(&f);

    ck_status(compact_range(f.db, "b", "a", WAIT), VARVE_INVALID);
    ck_status(compact_range(f.db, "a", "a", WAIT), VARVE_INVALID);
    ck_status(compact_range(f.db, too_long, "", WAIT), VARVE_INVALID);
    ck_status(compact_range(f.db, "", too_long, WAIT), VARVE_INVALID);

    ck_ok(compact_range(f.db, "", "", WAIT)); /* without bounds, it is the whole store */
    fixture_close_and_deinit(&f);
}

/* The store has no threads, so the requests stay queued until the test runs the jobs. */
TEST(full_queue_of_manual_compactions_accepts_only_a_request_that_it_has_already)
{
    struct fixture f;
    char start[16];
    prepare_without_automatic_compactions(&f, VARVE_COMPACTION_TIERED);
    fixture_open(&f);
    flush_letters(f.db, 'a', 'z');
    for (unsigned i = 0; i < MANUAL_MAX; i++) {
        snprintf(start, sizeof start, "c%02u", i);
        ck_ok(compact_range(f.db, start, "x", DO_NOT_WAIT));
    }

    ck_status(varve_compact(f.db, /* wait */ false), VARVE_BUSY);
    ck_ok(compact_range(f.db, start, "x", DO_NOT_WAIT)); /* the same as the last one */

    /* The queue is worked off, and then has room again. A close drops what is still queued. */
    rig_run_jobs(f.db);
    ck_assert_uint_eq(uncompacted_tables(f.db, 'm'), 0);
    rig_compact_fully(f.db);
    ck_ok(compact_range(f.db, "a", "b", DO_NOT_WAIT));
    fixture_close_and_deinit(&f);
}

/*
 * Several workers. A log function can hold a compaction, because each logs a line before it ends.
 */

static bool is_line_of_a_compaction(const char *text)
{
    return strstr(text, "compacted ") == text;
}

struct rendezvous {
    atomic_uint arrived;
    atomic_bool two_ran_together;
};
#define RENDEZVOUS_WAIT_S 120

static void hold_first_compaction_until_a_second_arrives(void *context, enum varve_log_level level,
                                                         const char *text)
{
    struct rendezvous *rendezvous = context;
    time_t deadline = time(NULL) + RENDEZVOUS_WAIT_S;
    (void)level;
    if (!is_line_of_a_compaction(text) || atomic_fetch_add(&rendezvous->arrived, 1) > 0)
        return;
    while (atomic_load(&rendezvous->arrived) < 2 && time(NULL) < deadline)
        sched_yield();
    atomic_store(&rendezvous->two_ran_together, atomic_load(&rendezvous->arrived) >= 2);
}

/* After an open or a compaction, a worker is briefly busy looking for work. */
static void wait_until_workers_are_idle(struct varve_db *db)
{
    for (bool all_idle = false; !all_idle; sched_yield()) {
        mutex_lock(&db->background.mu.lock);
        all_idle = true;
        for (size_t i = 0; i < db->background.slot_count; i++)
            all_idle = all_idle && db->background.mu.compactions[i].state == COMPACTION_SLOT_IDLE;
        mutex_unlock(&db->background.mu.lock);
    }
}

TEST(two_workers_compact_disjoint_parts_of_one_manual_request_at_the_same_time)
{
    /* Level 1 gets tables of two distant ranges, above a last level with all letters. */
    struct fixture f;
    prepare_without_automatic_compactions(&f, VARVE_COMPACTION_TIERED);
    f.options.compression_bottom = VARVE_COMPRESSION_NONE;
    f.options.level0_trigger = 2;
    fixture_open(&f);
    flush_letters(f.db, 'a', 'z');
    rig_compact_fully(f.db);
    flush_letters(f.db, 'a', 'b');
    flush_letters(f.db, 'm', 'n');
    rig_run_jobs(f.db);
    ck_assert_uint_eq(rig_stats(f.db).levels[0].runs, 0);
    ck_assert_uint_ge(rig_stats(f.db).levels[1].tables, 2);
    remember_content(&f);
    fixture_close(&f);

    struct rendezvous rendezvous = {0};
    f.options.compaction_workers = 2;
    f.options.log = hold_first_compaction_until_a_second_arrives;
    f.options.log_context = &rendezvous;
    open_with_threads(&f);
    wait_until_workers_are_idle(f.db);
    rig_compact_fully(f.db);

    ck_assert(atomic_load(&rendezvous.two_ran_together));
    rig_expect_model(f.db, &f.model);
    fixture_close_and_deinit(&f);
}

/* Requests a compaction of each letter, but waits only for every fourth, so that they overlap. */
static void request_compaction_of_each_letter(struct varve_db *db)
{
    for (char letter = 'a'; letter < 'z'; letter++) {
        char start[2] = {letter, 0}, end[2] = {(char)(letter + 1), 0};
        ck_ok(compact_range(db, start, end, letter % 4 == 0 ? WAIT : DO_NOT_WAIT));
    }
}

TEST_EACH(three_workers_lose_nothing_in_many_manual_and_automatic_compactions, style,
          compaction_styles)
{
    struct fixture f;
    prepare_without_automatic_compactions(&f, style->compaction);
    f.options.level0_trigger = 3; /* so automatic compactions run after all */
    f.options.compaction_workers = 3;
    open_with_threads(&f);

    for (int round = 0; round < 4; round++) {
        flush_letters(f.db, 'a', 'z');
        request_compaction_of_each_letter(f.db);
        rig_compact_fully(f.db);
        const char first = (char)('a' + 3 * round); /* a window of letters that moves on */
        flush_letters(f.db, first, (char)(first + 6));
    }
    remember_content(&f);
    rig_compact_fully(f.db);

    ck_assert_uint_eq(rig_stats(f.db).levels[0].runs, 0);
    wait_until_workers_are_idle(f.db);
    fixture_close(&f);
    fixture_open(&f);
    rig_expect_model(f.db, &f.model);
    fixture_close_and_deinit(&f);
}

/*
 * Callers that wait for a compaction.
 */

#define WAITERS 2

/* A manual compaction that is held until the store closes or the test releases it. */
struct held_compaction {
    struct varve_db *_Atomic db;
    atomic_bool is_held, is_released;
    pthread_t waiters[WAITERS];
};

static void hold_first_compaction(void *context, enum varve_log_level level, const char *text)
{
    struct held_compaction *held = context;
    (void)level;
    if (!is_line_of_a_compaction(text) || atomic_exchange(&held->is_held, true))
        return;
    while (!core_is_closing(&atomic_load(&held->db)->core) && !atomic_load(&held->is_released))
        sched_yield();
}

static void *compact_and_wait(void *context)
{
    struct held_compaction *held = context;
    enum varve_status *ret_status = must_calloc(1, sizeof *ret_status);
    *ret_status = compact_range(atomic_load(&held->db), "b", "y", WAIT);
    return ret_status;
}

/* Also fills the fixture's model. A later fixture_open of the store holds nothing. */
static void open_with_two_threads_waiting_for_a_held_compaction(struct fixture *f,
                                                                struct held_compaction *held)
{
    prepare_without_automatic_compactions(f, VARVE_COMPACTION_TIERED);
    fixture_open(f);
    flush_letters(f->db, 'a', 'z');
    flush_letters(f->db, 'f', 'p');
    remember_content(f);
    fixture_close(f);

    f->options.log = hold_first_compaction;
    f->options.log_context = held;
    open_with_threads(f);
    f->options.log = NULL;
    atomic_store(&held->db, f->db);
    for (size_t i = 0; i < WAITERS; i++)
        must(pthread_create(&held->waiters[i], NULL, compact_and_wait, held) == 0);

    unsigned waiting = 0;
    while (!atomic_load(&held->is_held) || waiting < WAITERS) {
        sched_yield();
        mutex_lock(&f->db->background.mu.lock);
        waiting = f->db->background.mu.waiters;
        mutex_unlock(&f->db->background.mu.lock);
    }
}

static void expect_both_threads_return_cancelled(struct held_compaction *held)
{
    for (size_t i = 0; i < WAITERS; i++) {
        void *status = NULL;
        must(pthread_join(held->waiters[i], &status) == 0);
        ck_status(*(enum varve_status *)status, VARVE_CANCELLED);
        free(status);
    }
}

/* A server interrupts its store at a shutdown, so that no request keeps waiting for long work. */
TEST(interrupt_cancels_present_and_later_waits_but_the_store_keeps_working)
{
    struct fixture f;
    struct held_compaction held = {.is_released = false};
    open_with_two_threads_waiting_for_a_held_compaction(&f, &held);

    varve_interrupt(f.db);

    expect_both_threads_return_cancelled(&held);
    ck_status(varve_compact(f.db, /* wait */ true), VARVE_CANCELLED);
    ck_status(varve_backup_create(f.db, "/backup", /* flags */ 0, NULL, NULL), VARVE_CANCELLED);
    ck_ok(varve_compact(f.db, /* wait */ false));
    rig_put(f.db, "later", "v", VARVE_SYNC_ON);

    /* After a restart nothing is lost, and the interrupt is over. */
    atomic_store(&held.is_released, true);
    fixture_close(&f);
    fixture_open(&f);
    rig_expect_value(f.db, "later", "v");
    ck_ok(varve_delete(f.db, varve_slice_str("later"), VARVE_SYNC_ON, NULL)); /* not in the model */
    rig_expect_model(f.db, &f.model);
    ck_ok(varve_backup_create(f.db, "/backup", /* flags */ 0, NULL, NULL));
    fixture_close_and_deinit(&f);
}

TEST(close_cancels_the_threads_that_wait_for_a_compaction_and_loses_nothing)
{
    struct fixture f;
    struct held_compaction held = {.is_released = false};
    open_with_two_threads_waiting_for_a_held_compaction(&f, &held);

    fixture_close(&f);

    expect_both_threads_return_cancelled(&held);
    fixture_open(&f);
    rig_expect_model(f.db, &f.model);
    fixture_close_and_deinit(&f);
}
