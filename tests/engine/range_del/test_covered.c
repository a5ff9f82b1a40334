/*
 * A range tombstone is dropped once a newer one covers its range. No deleted key may come back, and
 * a queue must not become slower with time. See "Covered tombstones" in
 * src/engine/range_del/README.md.
 */
#include "budget.h"
#include "fixture.h"
#include "must.h"
#include "suite.h"

#define KEYS 200u
#define SNAPSHOTS 3u

/* Puts the key with this number, and adds it to `model` unless that is NULL. */
static void put_key(struct fixture *f, unsigned number, struct model *model)
{
    const struct varve_slice key = rig_key_slice(number), value = varve_slice_str("message");
    uint64_t revision = 0;
    must_ok(varve_put(f->db, key, value, VARVE_SYNC_OFF, &revision));
    if (model != NULL)
        model_put(model, key, value, revision);
}

/* Deletes the keys from `first` to before `end`, in the store and in its model. */
static void delete_range(struct fixture *f, unsigned first, unsigned end, enum varve_sync sync)
{
    must_ok(rig_delete_range(f->db, rig_key(first), rig_key(end), sync, &f->model));
}

/* Opens a store with KEYS keys in tables. A flush turns a small range into point tombstones, but
 * here only ranges of up to five keys are small: a tenth of memtable_entries. */
static void open_store_with_keys(struct fixture *f, uint64_t seed)
{
    fixture_prepare_with_seed(f, seed);
    fixture_open(f);
    for (unsigned i = 0; i < KEYS; i++)
        put_key(f, i, &f->model);
    rig_compact_fully(f->db);
    f->db->core.options.memtable_entries = 50;
}

/* A commit publishes its list of tombstones before it becomes visible. A reader in between cannot
 * see the newest tombstone, and so still needs the one that it covers. */
TEST(covered_tombstone_stays_until_the_covering_one_is_visible)
{
    struct fixture f;
    const uint64_t sequence_of_key_0 = 1; /* it was the first put */
    open_store_with_keys(&f, /* seed */ 1);
    delete_range(&f, 0, 10, VARVE_SYNC_OFF);
    ck_assert_uint_eq(rig_stats(f.db).range_tombstones, 1);

    for (unsigned end = 20; end < 100; end += 10) {
        delete_range(&f, 0, end, VARVE_SYNC_OFF); /* covers all earlier ranges */

        uint64_t newest = 0;
        struct read_state *state = read_state_slot_acquire(&f.db->versions.read_state, &newest);
        const struct tombstone_view one_commit_earlier = read_state_ranges(state, newest - 1);
        ck_assert(tombstone_view_hides(one_commit_earlier, rig_key_slice(0), sequence_of_key_0));
        ck_assert_uint_le(read_state_range_count(state), 2); /* the newest, and the one before */
        read_state_unref(state);
    }
    fixture_deinit(&f);
}

static const struct tombstone_place {
    const char *name;
    bool is_flushed;
} tombstone_places[] = {
    {"the synced tombstone is in the WAL", false},
    {"the synced tombstone is in the manifest", true},
};

/* If an unsynced tombstone replaced a durable one on disk, a power cut would lose both. */
TEST_EACH(synced_range_deletion_survives_the_loss_of_unsynced_ones_that_cover_it, place,
          tombstone_places)
{
    struct fixture f;
    struct model durable = {0};
    open_store_with_keys(&f, /* seed */ 1);
    delete_range(&f, 0, 20, VARVE_SYNC_ON);
    if (place->is_flushed)
        rig_flush(f.db);
    model_clone(&f.model, &durable);

    /* It takes two, because the newest commit's tombstone covers nothing yet. */
    delete_range(&f, 0, 40, VARVE_SYNC_OFF);
    delete_range(&f, 0, 60, VARVE_SYNC_OFF);
    rig_run_jobs(f.db);
    fixture_cut_power(&f, CRASH_LOSE_UNSYNCED);
    fixture_open(&f);

    rig_expect_model(f.db, &durable);
    model_deinit(&durable);
    fixture_deinit(&f);
}

/* A snapshot, or NULL, and the content that it must show. */
struct held_snapshot {
    const struct varve_snapshot *snapshot;
    struct model model;
};

/* Deletes a range, puts keys, replaces or releases one of the snapshots, flushes, or runs a job.
 * Returns the snapshot that was drawn for this step. */
static struct held_snapshot *take_random_step(struct fixture *f, struct held_snapshot *snapshots)
{
    const uint64_t percent = prng_below(&f->prng, 100);
    /* Ranges have only three different starts, so that they often cover each other. */
    const unsigned first = 50 * (unsigned)prng_below(&f->prng, 3);
    struct held_snapshot *held = &snapshots[prng_below(&f->prng, SNAPSHOTS)];

    if (percent < 35) {
        delete_range(f, first, first + 1 + (unsigned)prng_below(&f->prng, 70), VARVE_SYNC_OFF);
    } else if (percent < 70) {
        for (int i = 0; i < 5; i++)
            put_key(f, (unsigned)prng_below(&f->prng, KEYS), &f->model);
    } else if (percent < 85) {
        varve_snapshot_release(f->db, held->snapshot);
        held->snapshot = NULL;
        if (percent < 78) {
            must_ok(varve_snapshot_acquire(f->db, &held->snapshot));
            model_deinit(&held->model);
            model_clone(&f->model, &held->model);
        }
    } else if (percent < 92) {
        rig_flush(f->db);
    } else {
        (void)db_step(f->db);
    }
    return held;
}

/* Random puts, flushes and snapshots are mixed with range deletions that often cover each other.
 * Dropping a covered tombstone must bring no key back, now or in a snapshot or after a restart. */
TEST(store_and_snapshots_match_their_models_under_random_nested_ranges)
{
    const unsigned steps = 300;
    for (uint64_t seed = 1; seed <= budget_choose(5, 30, 3000); seed++) {
        struct fixture f;
        struct held_snapshot snapshots[SNAPSHOTS] = {{0}};
        open_store_with_keys(&f, seed);

        for (unsigned step = 0; step < steps; step++) {
            const struct held_snapshot *held = take_random_step(&f, snapshots);
            rig_expect_model(f.db, &f.model);
            if (held->snapshot != NULL)
                rig_expect_snapshot(f.db, held->snapshot, &held->model);
        }

        for (size_t s = 0; s < SNAPSHOTS; s++) {
            varve_snapshot_release(f.db, snapshots[s].snapshot);
            model_deinit(&snapshots[s].model);
        }
        fixture_kill(&f);
        fixture_open(&f);
        rig_expect_model(f.db, &f.model);
        fixture_deinit(&f);
    }
}

static const struct queue {
    const char *name;
    unsigned turns; /* with the standard budget */
    bool has_backlog, has_old_snapshot, deletes_all;
} queues[] = {
    {"the consumer is just behind the producer", .turns = 100000},
    {"the consumer has a long backlog", .turns = 100000, .has_backlog = true},
    {"a long backlog beside an old snapshot", .turns = 100000, .has_backlog = true,
     .has_old_snapshot = true},
    {"all keys are deleted and written again", .turns = 20000, .deletes_all = true},
};

/* Produces a message after the `backlog`, and deletes all up to number `turn` with one range. */
static void produce_and_consume(struct fixture *f, const struct queue *queue, unsigned backlog,
                                unsigned turn)
{
    if (queue->deletes_all) {
        must_ok(rig_delete_range(f->db, "", "", VARVE_SYNC_OFF, NULL));
        for (unsigned i = 0; i < 5; i++)
            put_key(f, i, NULL);
    } else {
        put_key(f, backlog + turn, NULL);
        must_ok(rig_delete_range(f->db, "k", rig_key(turn), VARVE_SYNC_OFF, NULL));
    }
}

/* What the store has read and written so far, in units of about one entry. */
static uint64_t table_work(const struct fixture *f)
{
    const uint64_t entries_per_block = 30, bytes_per_entry = 30; /* rough weights */
    const struct varve_stats stats = rig_stats(f->db);
    const uint64_t bytes =
        stats.flush_bytes + stats.compaction_bytes_read + stats.compaction_bytes_written;
    return entries_per_block * stats.cache_lookups + bytes / bytes_per_entry;
}

/* Runs `count` turns from `first` on, and checks that the lists of tombstones stay short. Returns
 * the work, in entries and tombstones that were handled. */
static uint64_t run_turns_and_expect_few_tombstones(struct fixture *f, const struct queue *queue,
                                                    unsigned backlog, unsigned first,
                                                    unsigned count)
{
    const unsigned turns_per_check = 100;
    const uint64_t tombstones_max = 4; /* a few, instead of one for each turn */
    const uint64_t table_work_before = table_work(f);
    uint64_t list_work = 0;
    for (unsigned turn = first; turn < first + count; turn++) {
        produce_and_consume(f, queue, backlog, turn);
        if (turn % turns_per_check != 0)
            continue;
        rig_run_jobs(f->db);
        const uint64_t tombstones = rig_stats(f->db).range_tombstones;
        ck_assert_uint_le(tombstones, tombstones_max);
        /* Each commit copies the memtable's list, and each read searches all lists. */
        list_work += turns_per_check * tombstones;
    }
    return list_work + table_work(f) - table_work_before;
}

/*
 * A queue's consumer deletes from the prefix up to its position, again and again. If covered
 * tombstones piled up, each turn would cost more than the one before.
 */
TEST_EACH(work_per_turn_of_a_queue_does_not_grow_with_time, queue, queues)
{
    const unsigned turns = queue->turns / (unsigned)budget_choose(4, 1, 1);
    const unsigned backlog = queue->has_backlog ? turns : 0;
    /* A merge of the whole backlog comes at least every 20,000 turns, and each part needs one. */
    const unsigned parts = (unsigned)budget_choose(2, 5, 5), turns_per_part = turns / parts;
    const struct varve_snapshot *snapshot = NULL;
    struct fixture f;
    fixture_prepare(&f);
    varve_options_init(&f.options);
    fixture_open(&f);
    for (unsigned i = 0; i < backlog; i++)
        put_key(&f, i, NULL);
    rig_flush(f.db);
    if (queue->has_old_snapshot)
        must_ok(varve_snapshot_acquire(f.db, &snapshot));

    uint64_t work[5] = {0}; /* of each part */
    for (unsigned part = 0; part < parts; part++)
        work[part] = run_turns_and_expect_few_tombstones(&f, queue, backlog,
                                                         1 + part * turns_per_part, turns_per_part);

    /* With linear growth, the second half would cost three times the first, and the last fifth nine
     * times. */
    ck_assert_uint_le(work[parts - 1], 2 * work[0]);
    varve_snapshot_release(f.db, snapshot);
    fixture_deinit(&f);
}
