/*
 * A full disk: the store opens, serves reads, reports why it refuses writes, and accepts them again
 * by itself. It runs on the crash environment, which can also simulate power cuts.
 */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "budget.h"
#include "engine/compaction/manual.h"
#include "fault_env.h"
#include "full_disk_rig.h"
#include "must.h"
#include "sizes.h"
#include "suite.h"

#define UNLIMITED_CAPACITY 0

/* Checks the store's state, and that it has a reason unless it is VARVE_STATE_OK. */
static void expect_state(struct fixture *f, enum varve_state state)
{
    const struct varve_stats stats = rig_stats(f->db);
    ck_assert_int_eq(stats.state, state);
    ck_assert_int_eq(stats.state == VARVE_STATE_OK, stats.state_reason[0] == '\0');
}

/* Checks that synced puts of `count` numbered keys from `first` on succeed. Updates the model. */
static void expect_puts_succeed(struct fixture *f, unsigned first, unsigned count)
{
    for (unsigned i = first; i < first + count; i++)
        ck_ok(put_numbered_key(f, i, VARVE_SYNC_ON, &f->model));
}

static void expect_model_before_and_after_a_kill(struct fixture *f)
{
    rig_expect_model(f->db, &f->model);
    fixture_kill(f);
    fixture_open(f);
    rig_expect_model(f->db, &f->model);
}

/* Deletes the first key of the model, there and in the store. That must succeed. */
static void delete_first_key(struct fixture *f, enum varve_sync sync)
{
    const struct varve_slice key = f->model.entries[0]->key;
    ck_ok(varve_delete(f->db, key, sync, NULL));
    ck_assert(model_delete(&f->model, key));
}

/* Shrinks the disk to one byte, so that even deleting files makes no space available. */
static void remove_all_space(struct fixture *f)
{
    crash_env_set_capacity(f->crash, 1);
}

/* Simulates another program that takes all but `bytes` of the free space on a disk of DISK_BYTES.
 * Beyond that, the store can only use what it frees itself. */
static void leave_free_bytes(struct fixture *f, uint64_t bytes)
{
    crash_env_set_capacity(f->crash, DISK_BYTES - crash_env_free_bytes(f->crash) + bytes);
}

/* Kills the store if it is open, and opens it on a disk without any space. */
static void restart_without_any_space(struct fixture *f)
{
    if (f->db != NULL)
        fixture_kill(f);
    remove_all_space(f);
    fixture_open(f);
}

TEST_EACH(store_opens_on_a_full_disk_and_accepts_puts_once_there_is_space, style, compaction_styles)
{
    struct fixture f;
    fixture_open_on_small_disk(&f, style->compaction);
    const unsigned next = put_until_disk_is_full(&f, 0, VARVE_SYNC_ON, &f.model);
    ck_assert_uint_gt(f.model.count, 100); /* more than a memtable holds */
    expect_state(&f, VARVE_STATE_NO_SPACE);
    rig_expect_model(f.db, &f.model);

    /* However often it restarts without space, it serves all keys and refuses puts. */
    for (int restart = 0; restart < 3; restart++) {
        restart_without_any_space(&f);
        expect_state(&f, VARVE_STATE_NO_SPACE);
        rig_expect_model(f.db, &f.model);
        ck_status(put_numbered_key(&f, next, VARVE_SYNC_ON, &f.model), VARVE_NO_SPACE);
        rig_expect_model(f.db, &f.model);
    }

    /* With plenty of space, it recovers by itself. */
    crash_env_set_capacity(f.crash, 16 * DISK_BYTES);
    idle_for_four_seconds(&f);
    expect_state(&f, VARVE_STATE_OK);
    expect_puts_succeed(&f, next, /* count */ 100);
    expect_model_before_and_after_a_kill(&f);
    fixture_deinit(&f);
}

/* An open without space cannot write the files that it usually does. It must serve all keys anyway,
 * and leave a store that can be written, closed and killed as usual. */
TEST_EACH(store_opens_on_a_disk_that_became_full_after_it_stopped, style, compaction_styles)
{
    void (*const stops[])(struct fixture *) = {fixture_kill, fixture_close, fixture_close};
    unsigned next = 100; /* a key that is not there yet */
    struct fixture f;
    fixture_open_on_small_disk(&f, style->compaction);
    for (unsigned i = 0; i < 20; i++)
        ck_ok(put_numbered_key(&f, i, VARVE_SYNC_OFF, &f.model));
    fixture_close(&f);

    for (size_t round = 0; round < COUNT_OF(stops); round++) {
        remove_all_space(&f);
        fixture_open(&f);
        rig_expect_model(f.db, &f.model);
        crash_env_set_capacity(f.crash, DISK_BYTES);
        ck_ok(put_numbered_key(&f, next++, VARVE_SYNC_ON, &f.model));
        stops[round](&f);
    }

    fixture_open(&f);
    rig_expect_model(f.db, &f.model);
    fixture_deinit(&f);
}

/* The WAL ends with an incomplete frame. Recovery removes this torn tail only once there is space
 * to save a copy in lost/, and never applies it meanwhile. */
TEST(torn_tail_of_the_wal_is_saved_once_there_is_space)
{
    struct fixture f;
    fixture_open_new_store(&f);
    const uint64_t segment = active_wal_segment(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    rig_put(f.db, "b", "2", VARVE_SYNC_OFF);
    fixture_kill(&f);
    const struct wal_frame torn = find_wal_frame(&f, segment, 1); /* the put of b */
    const uint64_t in_its_payload = torn.offset + WAL_FRAME_HEADER_BYTES + 2;
    ck_assert(
        crash_env_flip_byte(f.crash, wal_segment_path(segment), in_its_payload, /* mask */ 1));

    for (int restart = 0; restart < 2; restart++) {
        restart_without_any_space(&f);
        rig_expect_value(f.db, "a", "1");
        rig_expect_absent(f.db, "b");
        ck_assert_uint_eq(count_files(&f, RIG_STORE "/lost/", ".wal-"), 0);
    }
    crash_env_set_capacity(f.crash, UNLIMITED_CAPACITY);
    idle_for_four_seconds(&f);
    rig_put(f.db, "c", "3", VARVE_SYNC_ON);

    struct found_files lost = {0};
    ck_assert_uint_eq(find_files(&f, RIG_STORE "/lost/", ".wal-", &lost), 1);
    ck_assert_uint_eq(lost.content.size, torn.end_offset - torn.offset);
    fixture_kill(&f);
    fixture_open(&f);
    rig_expect_value(f.db, "a", "1");
    rig_expect_absent(f.db, "b");
    rig_expect_value(f.db, "c", "3");
    buf_deinit(&lost.content);
    fixture_deinit(&f);
}

static const struct unsealed_segments {
    const char *name;
    bool is_b_torn;
    const char *b, *c; /* the values after recovery; NULL: absent */
    size_t saved_tails;
} unsealed_segments[] = {
    {"both segments are intact", .b = "2", .c = "3", .saved_tails = 0},
    {"the first is torn, so the second is dropped too", .is_b_torn = true, .saved_tails = 2},
};

static void expect_recovered_keys(struct fixture *f, const struct unsealed_segments *segments)
{
    rig_expect_value(f->db, "a", "1");
    rig_expect_value(f->db, "b", segments->b);
    rig_expect_value(f->db, "c", segments->c);
}

/* The process dies after a WAL rotation, before the old segment is sealed. Recovery must find the
 * same keys without space as with it. What it drops goes to lost/ once there is space. */
TEST_EACH(two_unsealed_wal_segments_are_recovered_on_a_full_disk, segments, unsealed_segments)
{
    struct fixture f;
    uint64_t first_segment = 0;
    fixture_open_new_store(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    rig_put(f.db, "b", "2", VARVE_SYNC_OFF);
    must_ok(manual_flush_begin(&f.db->manual, &first_segment)); /* only rotates the WAL */
    rig_put(f.db, "c", "3", VARVE_SYNC_OFF);
    fixture_cut_power(&f, CRASH_KEEP_UNSYNCED);
    if (segments->is_b_torn)
        damage_wal_frame(&f, first_segment, /* the frame of b */ 1);

    for (int restart = 0; restart < 2; restart++) {
        restart_without_any_space(&f);
        expect_recovered_keys(&f, segments);
    }
    crash_env_set_capacity(f.crash, UNLIMITED_CAPACITY);
    rig_put(f.db, "d", "4", VARVE_SYNC_ON);

    ck_assert_uint_eq(count_files(&f, RIG_STORE "/lost/", ".wal-"), segments->saved_tails);
    for (int restart = 0; restart < 2; restart++) {
        expect_recovered_keys(&f, segments);
        rig_expect_value(f.db, "d", "4");
        fixture_kill(&f);
        fixture_open(&f);
    }
    fixture_deinit(&f);
}

/* Returns a fixture that is not open, with a copy of the disk and the model. The new disk has no
 * limit yet. It continues the old one's count of operations, so a power cut that is scheduled below
 * that count happens at its first operation. */
static struct fixture clone_fixture(const struct fixture *f)
{
    struct fixture copy = {.crash = crash_env_clone(f->crash), .options = f->options};
    copy.env = crash_env_env(copy.crash);
    install_ticking_clock(copy.env);
    model_clone(&f->model, &copy.model);
    return copy;
}

/* Returns the content of the store that a power cut would leave of `f`. The caller frees it. */
static struct model content_after_power_cut(const struct fixture *f, uint64_t seed,
                                            enum crash_loss loss)
{
    struct model found = {0};
    struct crash_env *image = crash_env_copy_after_power_cut(f->crash, seed, loss);
    struct varve_db *db = rig_open(crash_env_env(image), &f->options);
    ck_ok(rig_try_read(db, NULL, &found));
    db_abandon(db);
    crash_env_free(image);
    return found;
}

/* Opens the store without space, gives it space, lets it recover, and kills it. Tries puts from key
 * `next` on in between. Any step may fail, because the power may be cut. */
static void try_to_open_on_a_full_disk_and_recover(struct fixture *f, unsigned next)
{
    remove_all_space(f);
    if (rig_try_open(f->env, &f->options, &f->db, NULL) != VARVE_OK)
        return;
    (void)put_numbered_key(f, next++, VARVE_SYNC_ON, &f->model);
    crash_env_set_capacity(f->crash, UNLIMITED_CAPACITY);
    idle_for_four_seconds(f);
    for (unsigned i = 0; i < 3; i++)
        (void)put_numbered_key(f, next++, VARVE_SYNC_ON, &f->model);
    idle_for_four_seconds(f);
    fixture_kill(f);
}

/* Checks that a power cut leaves all keys of the model, and at most the put in progress besides. */
static void expect_power_cut_keeps_model(const struct fixture *f, uint64_t seed,
                                         enum crash_loss loss)
{
    struct model found = content_after_power_cut(f, seed, loss);
    for (size_t i = 0; i < f->model.count; i++) {
        const struct model_entry *put = f->model.entries[i], *entry = model_get(&found, put->key);
        ck_assert_msg(entry != NULL && varve_slice_compare(entry->value, put->value) == 0,
                      "the power cut with seed %" PRIu64 " loses %.*s", seed, (int)put->key.size,
                      (const char *)put->key.data);
    }
    ck_assert_uint_le(found.count, f->model.count + 1);
    model_deinit(&found);
}

/* The power is cut at ever later operations, while the store opens on a full disk and while it
 * recovers after space is freed. The last run reaches its end without a cut. */
TEST_EACH(power_cut_while_recovering_from_a_full_disk_loses_no_synced_put, style, compaction_styles)
{
    const uint64_t stride = budget_choose(25, 5, 1);
    struct fixture full;
    fixture_open_on_small_disk(&full, style->compaction);
    const unsigned next = put_until_disk_is_full(&full, 0, VARVE_SYNC_ON, &full.model);
    fixture_kill(&full);

    unsigned runs_with_later_cut = 0; /* later than the first operation */
    bool was_cut = true;
    for (uint64_t cut_after = 0; was_cut; cut_after += stride) {
        struct fixture f = clone_fixture(&full);
        crash_env_cut_power_after(f.crash, cut_after);
        try_to_open_on_a_full_disk_and_recover(&f, next);
        was_cut = crash_env_has_lost_power(f.crash);
        runs_with_later_cut += cut_after > crash_env_operations(full.crash);

        expect_power_cut_keeps_model(&f, /* seed */ cut_after, CRASH_LOSE_UNSYNCED);
        expect_power_cut_keeps_model(&f, /* seed */ cut_after + 1, CRASH_LOSE_SOME_UNSYNCED);
        fixture_deinit(&f);
    }

    ck_assert_uint_gt(runs_with_later_cut, 2); /* so the cuts did reach into the recovery */
    fixture_deinit(&full);
}

/* Tries a tiny put, which may succeed only while the reserve is intact. Deletes its key again. */
static void expect_that_a_tiny_put_does_not_use_the_reserve(struct fixture *f)
{
    const struct varve_slice x = varve_slice_str("x");
    if (varve_put(f->db, x, x, VARVE_SYNC_ON, NULL) != VARVE_OK)
        return;
    ck_assert(!atomic_load(&f->db->reserve.released));
    ck_ok(varve_delete(f->db, x, VARVE_SYNC_ON, NULL));
}

/* Deletes may use the reserve, a file that holds disk space back for them. Otherwise a user could
 * never get out of a full disk. */
TEST_EACH(deletes_succeed_on_a_full_disk_and_make_room_for_puts, style, compaction_styles)
{
    struct fixture f;
    fixture_open_on_small_disk(&f, style->compaction);
    unsigned next = put_until_disk_is_full(&f, 0, VARVE_SYNC_ON, &f.model);
    idle_for_four_seconds(&f);
    while (put_numbered_key(&f, next, VARVE_SYNC_ON, &f.model) == VARVE_OK)
        next++; /* uses what the idle store has freed */
    leave_free_bytes(&f, 0);

    const size_t survivors = f.model.count / 10;
    while (f.model.count > survivors) {
        delete_first_key(&f, VARVE_SYNC_ON);
        expect_that_a_tiny_put_does_not_use_the_reserve(&f);
        if (f.model.count == survivors + 20) { /* the last 20 deletes follow a restart */
            fixture_kill(&f);
            fixture_open(&f);
        }
    }
    rig_expect_model(f.db, &f.model);
    rig_compact_fully(f.db);

    /* Twice the size of the surviving values leaves room for keys and indexes. */
    ck_assert_uint_lt(rig_stats(f.db).table_bytes, 2 * survivors * VALUE_BYTES);
    expect_puts_succeed(&f, next, /* count */ 20);
    expect_state(&f, VARVE_STATE_OK);
    expect_model_before_and_after_a_kill(&f);
    fixture_deinit(&f);
}

/*
 * The process was killed while its disk reserve was released, and other programs have taken that
 * space. The store must not spend the few free bytes on a flush for each delete.
 */
TEST_EACH(deletes_succeed_on_a_full_disk_without_a_reserve, style, compaction_styles)
{
    const unsigned deletes = 100; /* a table for each would need ten times the free space */
    struct fixture f;
    fixture_open_on_small_disk(&f, style->compaction);
    (void)put_until_disk_is_full(&f, 0, VARVE_SYNC_ON, &f.model);
    idle_for_four_seconds(&f);
    fixture_kill(&f);

    char reserve_path[FILENAME_BYTES_MAX];
    ck_ok(filename_path(reserve_path, RIG_STORE, FILE_RESERVE, /* id */ 0));
    const enum varve_status removed = env_remove(f.env, reserve_path);
    ck_assert(removed == VARVE_OK || removed == VARVE_NOT_FOUND);
    f.options.memtable_bytes = KIB(256); /* so that half a memtable does not limit the reserve */
    leave_free_bytes(&f, KIB(40));       /* less than a new reserve needs */
    fixture_open(&f);

    for (unsigned i = 0; i < deletes; i++)
        ck_ok(varve_delete(f.db, f.model.entries[i]->key, VARVE_SYNC_ON, NULL));
    fixture_deinit(&f);
}

/* Opens the store, deletes the first half of the model's keys in order, and kills it. Every second
 * delete is synced. Only a power cut may make one fail. Returns how many were acknowledged. */
static size_t open_and_delete_half_until_power_cut(struct fixture *f)
{
    size_t deleted = 0;
    if (rig_try_open(f->env, &f->options, &f->db, NULL) != VARVE_OK)
        return 0;
    for (; deleted < f->model.count / 2; deleted++) {
        const enum varve_sync sync = deleted % 2 == 0 ? VARVE_SYNC_ON : VARVE_SYNC_OFF;
        if (varve_delete(f->db, f->model.entries[deleted]->key, sync, NULL) != VARVE_OK) {
            ck_assert(crash_env_has_lost_power(f->crash));
            break;
        }
    }
    fixture_kill(f);
    return deleted;
}

/* Checks that a power cut leaves the model's keys except for about the first `deleted`. Up to two
 * of the last deletes may be lost, and the one in progress may have happened. */
static void expect_power_cut_leaves_the_undeleted_keys(const struct fixture *f, uint64_t seed,
                                                       size_t deleted)
{
    struct model found = content_after_power_cut(f, seed, CRASH_LOSE_SOME_UNSYNCED);
    const size_t gone = f->model.count - found.count;
    ck_assert_msg(gone + 2 >= deleted && gone <= deleted + 1,
                  "the power cut with seed %" PRIu64 ": %zu deletes, %zu keys are missing", seed,
                  deleted, gone);
    for (size_t i = 0; i < found.count; i++) {
        ck_slice_eq(found.entries[i]->key, f->model.entries[gone + i]->key);
        ck_slice_eq(found.entries[i]->value, f->model.entries[gone + i]->value);
    }
    model_deinit(&found);
}

/* To free space, the store drops deleted entries from tables while their tombstones are only in the
 * WAL. The power is cut at ever later operations of this work, until a run ends without a cut. The
 * deletes that survive must always be the oldest ones, without a gap. */
TEST_EACH(power_cut_while_deletes_free_space_loses_only_the_last_deletes, style, compaction_styles)
{
    const uint64_t stride = budget_choose(101, 23, 1);
    struct fixture full;
    fixture_open_on_small_disk(&full, style->compaction);
    (void)put_until_disk_is_full(&full, 0, VARVE_SYNC_ON, &full.model);
    idle_for_four_seconds(&full);
    fixture_kill(&full);
    const uint64_t used_bytes = DISK_BYTES - crash_env_free_bytes(full.crash);

    unsigned runs_with_later_cut = 0; /* later than the first operation */
    bool was_cut = true;
    for (uint64_t cut_after = 3; was_cut; cut_after += stride) {
        struct fixture f = clone_fixture(&full);
        crash_env_set_capacity(f.crash, used_bytes);
        crash_env_cut_power_after(f.crash, cut_after);
        const size_t deleted = open_and_delete_half_until_power_cut(&f);
        was_cut = crash_env_has_lost_power(f.crash);
        runs_with_later_cut += cut_after > crash_env_operations(full.crash);

        expect_power_cut_leaves_the_undeleted_keys(&f, /* seed */ cut_after, deleted);
        fixture_deinit(&f);
    }

    ck_assert_uint_gt(runs_with_later_cut, 4); /* so the cuts did reach into the deletes */
    fixture_deinit(&full);
}

/* Copies of a disk, with its unsynced changes. */
struct disk_copies {
    struct crash_env *original, *copies[16];
    size_t count;
};

static void copy_disk(void *context)
{
    struct disk_copies *disks = context;
    must(disks->count < COUNT_OF(disks->copies));
    disks->copies[disks->count++] = crash_env_clone(disks->original);
}

/* Compacts the store, and copies the disk whenever a manifest record is written but not synced. */
static struct disk_copies compact_and_copy_disk_before_each_manifest_sync(struct fixture *f)
{
    struct disk_copies disks = {.original = f->crash};
    const struct fault_rule rule = {.operations = FAULT_SYNC,
                                    .pattern = "manifest-*",
                                    .nth_call = 1,
                                    .is_permanent = true,
                                    .hook = copy_disk,
                                    .context = &disks};
    fault_env_set_rule(f->fault, &rule);
    rig_compact_fully(f->db);
    fault_env_set_rule(f->fault, NULL);
    return disks;
}

/* Checks that `disk` has the model of `f` after each of several random power cuts. */
static void expect_model_after_random_power_cuts(const struct fixture *f, struct crash_env *disk)
{
    for (uint64_t seed = 0; seed < 8; seed++) {
        struct crash_env *image =
            crash_env_copy_after_power_cut(disk, seed, CRASH_LOSE_SOME_UNSYNCED);
        struct varve_db *db = rig_open(crash_env_env(image), &f->options);
        rig_expect_model_ignoring_revisions(db, &f->model);
        db_abandon(db);
        crash_env_free(image);
    }
}

/*
 * The process dies before the manifest's last record is synced, the next open has no space, and
 * then the power fails. The manifest may lose that record, so the open must not have removed the
 * files that only this record made obsolete.
 */
TEST_EACH(open_removes_obsolete_files_only_after_the_manifest_is_durable, style, compaction_styles)
{
    struct fixture f;
    fixture_open_on_small_disk(&f, style->compaction);
    fixture_kill(&f);
    fixture_add_faults(&f);
    fixture_open(&f);
    /* Two tables and the memtable overlap, so that the compaction replaces files. */
    expect_puts_succeed(&f, 0, /* count */ 40);
    expect_puts_succeed(&f, 0, /* count */ 20);
    rig_flush(f.db);
    expect_puts_succeed(&f, 0, /* count */ 20);
    rig_flush(f.db);
    expect_puts_succeed(&f, 0, /* count */ 5);

    const struct disk_copies disks = compact_and_copy_disk_before_each_manifest_sync(&f);
    fixture_kill(&f);

    ck_assert_uint_ge(disks.count, 2); /* for the flush, and for the compaction */
    for (size_t i = 0; i < disks.count; i++) {
        crash_env_set_capacity(disks.copies[i], /* bytes */ 1);
        db_abandon(rig_open(crash_env_env(disks.copies[i]), &f.options));
        expect_model_after_random_power_cuts(&f, disks.copies[i]);
        crash_env_free(disks.copies[i]);
    }
    fixture_deinit(&f);
}

struct result_counter {
    struct varve_write_receiver receiver; /* must be the first member */
    size_t count;
};

static void count_results(struct varve_write_receiver *receiver, struct varve_write_request *list)
{
    for (; list != NULL; list = list->next)
        ((struct result_counter *)receiver)->count++;
}

/* Returns a synced request with an empty batch, which the caller frees. */
static struct varve_write_request new_request(struct result_counter *results)
{
    struct varve_write_request request = {.receiver = &results->receiver, .sync = VARVE_SYNC_ON};
    must_ok(varve_batch_new(&request.batch));
    return request;
}

/* Requests of several callers are committed together, but each must get its own result. */
TEST(full_disk_refuses_the_put_of_a_commit_group_but_not_its_deletes)
{
    struct fixture f;
    char value[VALUE_BYTES + 1];
    struct result_counter results = {.receiver.deliver = count_results};
    fixture_open_on_small_disk(&f, VARVE_COMPACTION_TIERED);
    numbered_value_make(value, put_until_disk_is_full(&f, 0, VARVE_SYNC_ON, &f.model));
    leave_free_bytes(&f, 0);
    struct varve_write_request first_delete = new_request(&results), put = new_request(&results),
                               second_delete = new_request(&results);
    must_ok(varve_batch_delete(first_delete.batch, varve_slice_str("key-000000")));
    must_ok(varve_batch_put(put.batch, varve_slice_str("new"), varve_slice_str(value)));
    must_ok(varve_batch_delete(second_delete.batch, varve_slice_str("key-000002")));
    first_delete.next = &put;
    put.next = &second_delete;

    varve_write_async_list(f.db, &first_delete);

    ck_assert_uint_eq(results.count, 3);
    ck_status(first_delete.status, VARVE_OK);
    ck_status(put.status, VARVE_NO_SPACE);
    ck_status(second_delete.status, VARVE_OK);
    rig_expect_absent(f.db, "key-000000");
    rig_expect_absent(f.db, "new");
    rig_expect_absent(f.db, "key-000002");
    varve_batch_free(first_delete.batch);
    varve_batch_free(put.batch);
    varve_batch_free(second_delete.batch);
    fixture_deinit(&f);
}

/* Puts a key with a sync. Like a client, waits and tries up to twice more if the store is busy. */
static enum varve_status put_with_retries(struct fixture *f, const char *key, const char *value)
{
    enum varve_status status = VARVE_BUSY;
    for (int tries = 0; tries < 3 && status == VARVE_BUSY; tries++) {
        if (tries > 0)
            idle_for_four_seconds(f);
        status =
            varve_put(f->db, varve_slice_str(key), varve_slice_str(value), VARVE_SYNC_ON, NULL);
    }
    return status;
}

/* Almost no data is live, so old and spare WAL segments must make way for the new writes. */
TEST_EACH(overwriting_one_key_never_fills_a_tiny_disk, style, compaction_styles)
{
    const unsigned puts = 2000; /* of VALUE_BYTES each: ten times the size of the disk */
    struct fixture f;
    char value[VALUE_BYTES + 1];
    fixture_open_on_small_disk(&f, style->compaction);
    crash_env_set_capacity(f.crash, 3 * f.options.memtable_bytes);
    f.options.wal_segments_spare = 4; /* more than the disk can hold */
    fixture_kill(&f);
    fixture_open(&f);

    for (unsigned i = 0; i < puts; i++) {
        numbered_value_make(value, i);
        ck_ok(put_with_retries(&f, "one", value));
    }

    expect_state(&f, VARVE_STATE_OK);
    ck_assert_uint_gt(rig_stats(f.db).reserve_bytes, 0);
    fixture_kill(&f);
    fixture_open(&f);
    rig_expect_value(f.db, "one", value);
    fixture_deinit(&f);
}

/*
 * The disk is too small for the WAL of a full memtable. The store must flush early, while there is
 * still space for the table.
 */
TEST_EACH(puts_succeed_if_the_memtable_is_larger_than_the_disk, style, compaction_styles)
{
    const unsigned puts = 3000; /* of VALUE_BYTES each: almost four times DISK_BYTES */
    const size_t live_keys = 20;
    struct fixture f;
    fixture_open_on_small_disk(&f, style->compaction);
    fixture_kill(&f);
    f.options.memtable_bytes = 2 * DISK_BYTES;
    fixture_open(&f);

    for (unsigned i = 0; i < puts; i++) {
        ck_ok(put_numbered_key(&f, i, VARVE_SYNC_OFF, &f.model));
        if (f.model.count > live_keys)
            delete_first_key(&f, VARVE_SYNC_OFF);
    }

    rig_expect_model(f.db, &f.model);
    fixture_deinit(&f);
}

/*
 * With two levels and scattered keys, each compaction rewrites the whole store. Such a compaction
 * stops fitting long before the disk is full. Level 0 then grows, and must not stop the puts.
 */
TEST_EACH(puts_continue_when_compactions_stop_fitting, style, compaction_styles)
{
    const uint64_t disk_bytes = 8 * DISK_BYTES, puts_for_half_of_it = disk_bytes / 2 / VALUE_BYTES;
    struct fixture f;
    fixture_open_on_small_disk(&f, style->compaction);
    fixture_kill(&f);
    crash_env_set_capacity(f.crash, disk_bytes);
    f.options.max_levels = 2;
    f.options.level0_stop = f.options.level0_trigger + 1;
    fixture_open(&f);

    for (unsigned i = 0; i < puts_for_half_of_it; i++) {
        const unsigned scattered_key = i * 7919 % 10007; /* with two primes, no key repeats */
        ck_ok(put_numbered_key(&f, scattered_key, VARVE_SYNC_OFF, &f.model));
        if (i % 20 == 0)
            idle_for_four_seconds(&f);
    }

    ck_assert_uint_gt(atomic_load(&f.db->core.gauges.level0_runs), f.options.level0_stop);
    rig_expect_model(f.db, &f.model);
    fixture_deinit(&f);
}

/* Once the store knows that the disk is full, clients that keep trying must not wear it out. Ever
 * smaller puts are tried, so that the last refused one lacks less than a block. */
TEST(puts_that_are_refused_for_lack_of_space_write_nothing)
{
    static const uint8_t value[KIB(128)];
    const uint64_t free_bytes = KIB(80);
    struct fixture f;
    fixture_open_on_small_disk(&f, VARVE_COMPACTION_TIERED);
    leave_free_bytes(&f, free_bytes);
    core_no_space(&f.db->core, CORE_NO_SPACE_LOG, "writing to the WAL");
    const uint64_t written_before = crash_env_written_bytes(f.crash);

    size_t size = sizeof value;
    while (varve_put(f.db, varve_slice_str("large"), varve_slice_of(value, size), VARVE_SYNC_OFF,
                     NULL) == VARVE_NO_SPACE) {
        ck_assert_uint_eq(crash_env_written_bytes(f.crash), written_before);
        size -= 512;
    }

    ck_assert_uint_lt(size, sizeof value); /* some were refused */
    ck_assert_uint_gt(size, free_bytes);   /* a put also gets the rest of the WAL segment */
    fixture_deinit(&f);
}

/* Simulates another program's file. Unlike leave_free_bytes, it leaves the disk's size as it is. */
static void write_filler(struct fixture *f, uint64_t bytes)
{
    void *zeros = must_calloc(1, bytes);
    ck_ok(env_replace_file(f->env, "/", "/filler", varve_slice_of(zeros, bytes)));
    free(zeros);
}

TEST(state_is_full_until_rejected_put_would_fit)
{
    static const uint8_t value[KIB(24)];
    const struct varve_slice key = varve_slice_str("large"), large = {value, sizeof value};
    struct fixture f;
    fixture_open_on_small_disk(&f, VARVE_COMPACTION_TIERED);
    leave_free_bytes(&f, 0);
    ck_status(varve_put(f.db, key, large, VARVE_SYNC_ON, NULL), VARVE_NO_SPACE);

    rig_put(f.db, "small", "fits into the WAL's first blocks", VARVE_SYNC_ON);
    idle_for_four_seconds(&f);
    expect_state(&f, VARVE_STATE_NO_SPACE);

    /* Nobody repeats the large put. */
    crash_env_set_capacity(f.crash, DISK_BYTES);
    idle_for_four_seconds(&f);
    expect_state(&f, VARVE_STATE_OK);
    fixture_deinit(&f);
}

/* Two ordinary puts would fit, but not the rejected one. Either an ordinary put or the passing of
 * time ends the state. */
TEST(one_oversized_put_does_not_keep_the_state_full)
{
    static const uint8_t value[MIB(3)];
    const struct varve_slice key = varve_slice_str("large"), large = {value, sizeof value};
    struct fixture f;
    fixture_open_on_small_disk(&f, VARVE_COMPACTION_TIERED);
    crash_env_set_capacity(f.crash, MIB(64));
    write_filler(&f, crash_env_free_bytes(f.crash) - MIB(2) - KIB(512));

    ck_status(varve_put(f.db, key, large, VARVE_SYNC_ON, NULL), VARVE_NO_SPACE);
    rig_run_idle_work(f.db);
    expect_state(&f, VARVE_STATE_NO_SPACE);
    idle_for_four_seconds(&f);
    expect_state(&f, VARVE_STATE_OK);

    ck_status(varve_put(f.db, key, large, VARVE_SYNC_ON, NULL), VARVE_NO_SPACE);
    rig_put(f.db, "small", "value", VARVE_SYNC_ON);
    expect_state(&f, VARVE_STATE_OK);
    fixture_deinit(&f);
}

TEST(restart_does_not_make_full_disk_look_healthy)
{
    struct fixture f;
    fixture_open_on_small_disk(&f, VARVE_COMPACTION_TIERED);
    fixture_close(&f);
    write_filler(&f, crash_env_free_bytes(f.crash) - KIB(40)); /* enough for the open itself */

    fixture_open(&f);

    expect_state(&f, VARVE_STATE_NO_SPACE);
    fixture_deinit(&f);
}

/* A full disk makes the store remove its spare WAL segments, but an empty one must not. */
TEST(spare_wal_segments_are_kept_and_reused_if_there_is_enough_space)
{
    const unsigned puts = 1000; /* of VALUE_BYTES each: about 15 memtables, and as many segments */
    struct fixture f;
    char value[VALUE_BYTES + 1];
    fixture_open_on_small_disk(&f, VARVE_COMPACTION_TIERED);
    crash_env_set_capacity(f.crash, MIB(64));

    for (unsigned i = 0; i < puts; i++) {
        numbered_value_make(value, i);
        rig_put(f.db, "one", value, VARVE_SYNC_OFF);
    }
    idle_for_four_seconds(&f);

    const struct varve_stats stats = rig_stats(f.db);
    ck_assert_uint_gt(stats.wal_segments_recycled, 0);
    ck_assert_uint_ge(stats.wal_spare_bytes, f.options.memtable_bytes); /* at least one segment */
    fixture_deinit(&f);
}

/* The reported free space ignores quotas, so the write that grows the reserve can fail halfway. */
TEST(reserve_keeps_its_size_while_a_quota_keeps_it_from_growing)
{
    const struct fault_rule quota = {.operations = FAULT_WRITE,
                                     .pattern = "RESERVE",
                                     .nth_call = 1,
                                     .is_permanent = true,
                                     .status = VARVE_NO_SPACE,
                                     .short_write = true};
    struct fixture f;
    struct env_file_info file = {0};
    fixture_open_new_store(&f);
    const uint64_t old_bytes = rig_stats(f.db).reserve_bytes;
    ck_assert_uint_gt(old_bytes, 0);
    fixture_kill(&f);

    fixture_add_faults(&f);
    fault_env_set_rule(f.fault, &quota);
    f.options.memtable_bytes *= 4; /* asks for a larger reserve */
    fixture_open(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    rig_flush(f.db);

    ck_assert_uint_gt(fault_env_selected_calls(f.fault), 0); /* it did try to grow */
    ck_assert_uint_eq(rig_stats(f.db).reserve_bytes, old_bytes);
    must_ok(env_info(f.env, RIG_STORE "/RESERVE", &file));
    ck_assert_uint_eq(file.size_bytes, old_bytes);

    /* Without the quota, it grows with the next flush. */
    fault_env_set_rule(f.fault, NULL);
    rig_put(f.db, "a", "2", VARVE_SYNC_ON);
    rig_flush(f.db);
    ck_assert_uint_gt(rig_stats(f.db).reserve_bytes, old_bytes);
    fixture_deinit(&f);
}
