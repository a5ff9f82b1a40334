/* "Covered tombstones" in src/engine/range/README.md: which go, and what a queue then costs. */
#include "budget.h"
#include "fixture.h"
#include "must.h"
#include "suite.h"

#define SNAPSHOTS 3u

static void key_put(struct fixture *f, unsigned number, struct model *model)
{
    const struct varve_slice key = rig_key_slice(number), value = varve_slice_str("message");
    uint64_t revision = 0;
    must_ok(varve_put(f->db, key, value, VARVE_SYNC_OFF, &revision));
    if (model != NULL)
        model_put(model, key, value, revision);
}

static void keys_delete(struct fixture *f, unsigned first, unsigned end, enum varve_sync sync)
{
    must_ok(rig_delete_range(f->db, rig_key(first), rig_key(end), sync, &f->model));
}

/* A store with 200 keys in tables, in which a range of more than five keys is not small. */
static void set_up(struct fixture *f, uint64_t seed)
{
    fixture_prepare_with_seed(f, seed);
    fixture_open(f);
    for (unsigned i = 0; i < 200; i++)
        key_put(f, i, &f->model);
    rig_compact_fully(f->db);
    f->db->core.options.memtable_entries = 50;
}

/* A reader may take the new list while the commit before it is still the visible one. */
TEST(a_tombstone_covers_only_once_it_is_visible)
{
    struct fixture f;
    set_up(&f, 1);
    for (unsigned head = 10; head < 100; head += 10) {
        uint64_t sequence = 0;
        keys_delete(&f, 0, head, VARVE_SYNC_OFF);
        struct read_state *state = read_state_slot_acquire(&f.db->versions.read_state, &sequence);
        ck_assert_uint_le(read_state_range_count(state), 2);
        ck_assert(head == 10 ||
                  range_view_hides(read_state_ranges(state, sequence - 1), rig_key_slice(0), 1));
        read_state_unref(state);
    }
    fixture_deinit(&f);
}

/* The covered tombstone is in the log (0) or in the manifest (1), and a power cut loses the rest.
 */
TEST_LOOP(a_lost_cover_brings_no_older_deletion_back, 0, 2)
{
    struct fixture f;
    struct model durable = {0};
    set_up(&f, 1);
    keys_delete(&f, 0, 20, VARVE_SYNC_ON);
    if (_i == 1)
        rig_flush(f.db);
    model_clone(&f.model, &durable);
    keys_delete(&f, 0, 40, VARVE_SYNC_OFF);
    keys_delete(&f, 0, 60, VARVE_SYNC_OFF);
    rig_run_jobs(f.db);

    fixture_cut_power(&f, CRASH_LOSE_UNSYNCED);
    fixture_open(&f);
    rig_expect_model(f.db, &durable);
    model_deinit(&durable);
    fixture_deinit(&f);
}

/* Ranges with few different bounds often cover each other. Every snapshot keeps its view. */
TEST(random_nested_ranges)
{
    for (uint64_t seed = 1; seed <= budget_choose(5, 30, 3000); seed++) {
        struct fixture f;
        const struct varve_snapshot *snapshots[SNAPSHOTS] = {0};
        struct model seen[SNAPSHOTS] = {{0}};
        set_up(&f, seed);

        for (unsigned step = 0; step < 300; step++) {
            const uint64_t choice = prng_below(&f.prng, 100);
            const unsigned first = 50 * (unsigned)prng_below(&f.prng, 3);
            const size_t s = prng_below(&f.prng, SNAPSHOTS);
            if (choice < 35) {
                keys_delete(&f, first, first + 1 + (unsigned)prng_below(&f.prng, 70),
                            VARVE_SYNC_OFF);
            } else if (choice < 70) {
                for (int i = 0; i < 5; i++)
                    key_put(&f, (unsigned)prng_below(&f.prng, 200), &f.model);
            } else if (choice < 85) {
                varve_snapshot_release(f.db, snapshots[s]);
                snapshots[s] = NULL;
                if (choice < 78) {
                    must_ok(varve_snapshot_acquire(f.db, &snapshots[s]));
                    model_deinit(&seen[s]);
                    model_clone(&f.model, &seen[s]);
                }
            } else if (choice < 92) {
                rig_flush(f.db);
            } else {
                (void)db_step(f.db);
            }
            rig_expect_model(f.db, &f.model);
            if (snapshots[s] != NULL)
                rig_expect_snapshot(f.db, snapshots[s], &seen[s]);
        }

        for (size_t s = 0; s < SNAPSHOTS; s++) {
            varve_snapshot_release(f.db, snapshots[s]);
            model_deinit(&seen[s]);
        }
        fixture_kill(&f);
        fixture_open(&f);
        rig_expect_model(f.db, &f.model);
        fixture_deinit(&f);
    }
}

/* What a store has done so far, in units of about one entry or tombstone. */
static uint64_t work_of(const struct fixture *f, uint64_t listed)
{
    const struct varve_stats stats = rig_stats(f->db);
    return listed + 30 * stats.cache_lookups +
           (stats.flush_bytes + stats.compaction_bytes_read + stats.compaction_bytes_written) / 30;
}

/*
 * A consumer deletes from the prefix up to its position: just behind the producer (0), in a long
 * backlog (1), and there beside an old snapshot (2). Or all keys are deleted and written again (3).
 */
TEST_LOOP(the_work_of_a_queue_stays_level, 0, 4)
{
    const bool has_backlog = _i == 1 || _i == 2, deletes_all = _i == 3;
    const unsigned turns = (deletes_all ? 20000 : 100000) / (unsigned)budget_choose(4, 1, 1);
    /* Work comes in lumps: a merge of the whole backlog, up to 20,000 turns apart. Each part must
     * be long enough to have one. Work that grew with the turns would make the last fifth cost nine
     * times the first, and the second half three times. */
    const unsigned parts = (unsigned)budget_choose(2, 5, 5);
    const struct varve_snapshot *snapshot = NULL;
    uint64_t work[6] = {0}, listed = 0;
    struct fixture f;
    fixture_prepare(&f);
    varve_options_init(&f.options);
    fixture_open(&f);
    for (unsigned i = 0; has_backlog && i < turns; i++)
        key_put(&f, i, NULL);
    rig_flush(f.db);
    if (_i == 2)
        must_ok(varve_snapshot_acquire(f.db, &snapshot));

    work[0] = work_of(&f, listed);
    for (unsigned turn = 1; turn <= turns; turn++) {
        if (deletes_all) {
            must_ok(rig_delete_range(f.db, "", "", VARVE_SYNC_OFF, NULL));
            for (unsigned i = 0; i < 5; i++)
                key_put(&f, i, NULL);
        } else {
            key_put(&f, has_backlog ? turns + turn : turn, NULL);
            must_ok(rig_delete_range(f.db, "k", rig_key(turn), VARVE_SYNC_OFF, NULL));
        }

        /* Each commit copies the memtable's list, and each read searches all lists. */
        if (turn % 100 == 0) {
            rig_run_jobs(f.db);
            const uint64_t tombstones = rig_stats(f.db).range_tombstones;
            ck_assert_uint_le(tombstones, 4);
            listed += 100 * tombstones;
        }
        if (turn % (turns / parts) == 0)
            work[turn / (turns / parts)] = work_of(&f, listed);
    }

    ck_assert_uint_le(work[parts] - work[parts - 1], 2 * (work[1] - work[0]));
    varve_snapshot_release(f.db, snapshot);
    fixture_deinit(&f);
}
