/* A power cut keeps what crash_env.h guarantees, may lose unsynced changes, and alters nothing
 * else. */
#include <string.h>

#include "base/buf.h"
#include "crash_env.h"
#include "crash_scene.h"
#include "must.h"
#include "suite.h"

/* An unsynced overwrite of the second sector endangers neither its neighbors nor the size. After
 * a sync it is durable too. */
TEST(synced_content_never_vanishes)
{
    const size_t file_bytes = 3 * SECTOR + 7; /* ends within a sector */
    create_durable_file("/d/a", 's', file_bytes);
    struct env_file *file = create("/d/a");
    write_fill(file, SECTOR, 'u', SECTOR);

    struct buf content = {0};
    for (uint64_t seed = 0; seed < IMAGES; seed++) {
        struct crash_env *image =
            crash_env_copy_after_power_cut(crash, seed, CRASH_LOSE_SOME_UNSYNCED);
        ck_assert(image_read(image, "/d/a", &content));
        ck_assert_uint_eq(content.size, file_bytes);
        ck_assert(is_filled(content.data, 's', SECTOR));
        ck_assert(is_filled(content.data + 2 * SECTOR, 's', file_bytes - 2 * SECTOR));
        crash_env_free(image);
    }

    must_ok(env_file_sync(file));
    for (uint64_t seed = 0; seed < IMAGES; seed++) {
        struct crash_env *image =
            crash_env_copy_after_power_cut(crash, seed, CRASH_LOSE_SOME_UNSYNCED);
        ck_assert(image_read(image, "/d/a", &content));
        ck_assert(is_filled(content.data + SECTOR, 'u', SECTOR));
        crash_env_free(image);
    }
    buf_deinit(&content);
    must_ok(env_file_close(file));
}

/* After a power cut, each sector holds exactly one of its three versions, never a mix. All
 * combinations of the two sectors' versions occur. */
TEST(unsynced_content_tears_at_sectors)
{
    enum { SHIFT = 100 }; /* where version 2 begins; version 1 stays around it */
    create_durable_file("/d/a", '0', 2 * SECTOR);
    struct env_file *file = create("/d/a");
    write_fill(file, 0, '1', 2 * SECTOR);
    write_fill(file, SHIFT, '2', SECTOR); /* part of each sector */

    struct buf content = {0};
    unsigned seen[3][3] = {{0}}; /* by the versions of the first and the second sector */
    for (uint64_t seed = 0; seed < IMAGES; seed++) {
        struct crash_env *image =
            crash_env_copy_after_power_cut(crash, seed, CRASH_LOSE_SOME_UNSYNCED);
        ck_assert(image_read(image, "/d/a", &content));
        ck_assert_uint_eq(content.size, 2 * SECTOR);
        int first = content.data[SHIFT] - '0';
        int second = content.data[SECTOR] - '0';
        ck_assert(first >= 0 && first <= 2 && second >= 0 && second <= 2);
        ck_assert(is_filled(content.data, first == 0 ? '0' : '1', SHIFT));
        ck_assert(is_filled(content.data + SHIFT, (char)('0' + first), SECTOR - SHIFT));
        ck_assert(is_filled(content.data + SECTOR, (char)('0' + second), SHIFT));
        ck_assert(
            is_filled(content.data + SECTOR + SHIFT, second == 0 ? '0' : '1', SECTOR - SHIFT));
        seen[first][second]++;
        crash_env_free(image);
    }

    for (int first = 0; first < 3; first++) {
        for (int second = 0; second < 3; second++)
            ck_assert_uint_gt(seen[first][second], 0);
    }
    buf_deinit(&content);
    must_ok(env_file_close(file));
}

/* Unsynced appended data is lost, reads as zeros or survives. The file may end up with any size it
 * has had since the last sync. */
TEST(unsynced_size_and_content_are_independent)
{
    create_durable_file("/d/a", 's', SECTOR);
    struct env_file *file = create("/d/a");
    write_fill(file, SECTOR, 'u', SECTOR);     /* an append */
    write_fill(file, 2 * SECTOR, 'v', SECTOR); /* a second append */
    write_fill(file, 0, 'w', SECTOR);          /* an overwrite of the synced sector */

    struct buf content = {0};
    bool zeros_seen = false, no_append_seen = false, one_append_seen = false,
         both_appends_seen = false;
    bool only_overwrite_seen = false;
    for (uint64_t seed = 0; seed < IMAGES; seed++) {
        struct crash_env *image =
            crash_env_copy_after_power_cut(crash, seed, CRASH_LOSE_SOME_UNSYNCED);
        ck_assert(image_read(image, "/d/a", &content));
        ck_assert(content.size >= SECTOR && content.size % SECTOR == 0);
        ck_assert_uint_le(content.size, 3 * SECTOR);
        bool is_overwritten = content.data[0] == 'w';
        ck_assert(is_filled(content.data, is_overwritten ? 'w' : 's', SECTOR));
        only_overwrite_seen |= is_overwritten && content.size == SECTOR;
        no_append_seen |= content.size == SECTOR;
        one_append_seen |= content.size == 2 * SECTOR;
        if (content.size >= 2 * SECTOR) {
            bool lost = content.data[SECTOR] == 0;
            ck_assert(is_filled(content.data + SECTOR, lost ? 0 : 'u', SECTOR));
            zeros_seen |= lost;
        }
        both_appends_seen |= content.size == 3 * SECTOR && content.data[2 * SECTOR] == 'v';
        crash_env_free(image);
    }

    /* Each outcome that the model allows must really occur. */
    ck_assert(zeros_seen && no_append_seen && one_append_seen && both_appends_seen &&
              only_overwrite_seen);
    buf_deinit(&content);
    must_ok(env_file_close(file));
}

/* The file either has its old content, or is truncated and has any part of the later append. */
TEST(lost_truncation_loses_what_follows)
{
    create_durable_file("/d/a", 's', 4 * SECTOR);
    struct env_file *file = create("/d/a");
    must_ok(env_file_truncate(file, SECTOR));
    write_fill(file, SECTOR, 'n', SECTOR);

    struct buf content = {0};
    bool old_seen = false, new_seen = false;
    for (uint64_t seed = 0; seed < IMAGES; seed++) {
        struct crash_env *image =
            crash_env_copy_after_power_cut(crash, seed, CRASH_LOSE_SOME_UNSYNCED);
        ck_assert(image_read(image, "/d/a", &content));
        ck_assert(is_filled(content.data, 's', SECTOR));
        if (content.size == 4 * SECTOR) { /* the truncation is lost */
            ck_assert(is_filled(content.data, 's', 4 * SECTOR));
            old_seen = true;
        } else if (content.size == 2 * SECTOR) { /* the truncation and the new size survive */
            bool lost = content.data[SECTOR] == 0;
            ck_assert(is_filled(content.data + SECTOR, lost ? 0 : 'n', SECTOR));
            new_seen |= !lost;
        } else { /* only the truncation survives */
            ck_assert_uint_eq(content.size, SECTOR);
        }
        crash_env_free(image);
    }

    ck_assert(old_seen && new_seen);
    buf_deinit(&content);
    must_ok(env_file_close(file));
}

TEST(new_file_may_vanish_until_its_directory_is_synced)
{
    struct env_file *file = create("/d/a");
    write_fill(file, 0, 'a', 10);
    must_ok(env_file_sync(file));
    must_ok(env_file_close(file));

    unsigned kept = count_power_cuts_that_keep("/d/a");
    ck_assert(kept > 0 && kept < IMAGES);
    struct crash_env *image = crash_env_copy_after_power_cut(crash, 0, CRASH_LOSE_UNSYNCED);
    ck_assert(!image_has(image, "/d/a"));
    crash_env_free(image);
    image = crash_env_copy_after_power_cut(crash, 0, CRASH_KEEP_UNSYNCED);
    ck_assert(image_has(image, "/d/a"));
    crash_env_free(image);

    must_ok(env_sync_dir(env, "/d"));
    ck_assert_uint_eq(count_power_cuts_that_keep("/d/a"), IMAGES);
}

TEST(new_directory_may_vanish_until_its_parent_is_synced)
{
    must_ok(env_make_dir(env, "/d/e"));
    must_ok(env_file_close(create("/d/e/a")));
    must_ok(env_sync_dir(env, "/d/e"));

    unsigned kept = count_power_cuts_that_keep("/d/e/a");
    ck_assert(kept > 0 && kept < IMAGES);

    must_ok(env_sync_dir(env, "/d"));
    ck_assert_uint_eq(count_power_cuts_that_keep("/d/e/a"), IMAGES);
}

TEST(removed_file_may_come_back_until_its_directory_is_synced)
{
    create_durable_file("/d/a", 'a', /* size */ 10);
    must_ok(env_remove(env, "/d/a"));

    unsigned kept = count_power_cuts_that_keep("/d/a");
    ck_assert(kept > 0 && kept < IMAGES);

    must_ok(env_sync_dir(env, "/d"));
    ck_assert_uint_eq(count_power_cuts_that_keep("/d/a"), 0);
}

/* After a power cut the target name holds either the old or the new file, complete. The source name
 * is gone if and only if the rename survived. */
TEST(rename_is_atomic)
{
    create_durable_file("/d/old", 'o', /* size */ 10);
    create_durable_file("/d/new", 'n', /* size */ 10);
    must_ok(env_rename(env, "/d/new", "/d/old"));

    struct buf content = {0};
    unsigned renamed = 0;
    for (uint64_t seed = 0; seed < IMAGES; seed++) {
        struct crash_env *image =
            crash_env_copy_after_power_cut(crash, seed, CRASH_LOSE_SOME_UNSYNCED);
        ck_assert(image_read(image, "/d/old", &content));
        bool is_new = content.data[0] == 'n';
        ck_assert(is_filled(content.data, is_new ? 'n' : 'o', /* size */ 10));
        ck_assert(image_has(image, "/d/new") == !is_new);
        renamed += is_new;
        crash_env_free(image);
    }

    /* The rename is not synced, so both outcomes occur. */
    ck_assert(renamed > 0 && renamed < IMAGES);
    buf_deinit(&content);
}

/* A rename between two directories becomes durable when either of them is synced. So do the changes
 * that the rename depends on, here the creation of the file. */
TEST(rename_across_directories_is_atomic)
{
    must_ok(env_make_dir(env, "/e"));
    must_ok(env_sync_dir(env, "/"));
    must_ok(env_file_close(create("/d/a")));
    must_ok(env_rename(env, "/d/a", "/e/a"));

    /* Before the sync, the file never has both names. */
    for (uint64_t seed = 0; seed < IMAGES; seed++) {
        struct crash_env *image =
            crash_env_copy_after_power_cut(crash, seed, CRASH_LOSE_SOME_UNSYNCED);
        ck_assert(!image_has(image, "/d/a") || !image_has(image, "/e/a"));
        crash_env_free(image);
    }

    must_ok(env_sync_dir(env, "/e"));
    ck_assert_uint_eq(count_power_cuts_that_keep("/e/a"), IMAGES);
    ck_assert_uint_eq(count_power_cuts_that_keep("/d/a"), 0);
}

/* After a file is removed and created again, a power cut leaves the old file, none or the new
 * one. */
TEST(changes_of_a_name_keep_their_order)
{
    create_durable_file("/d/a", 'o', /* size */ 1);
    must_ok(env_remove(env, "/d/a"));
    struct env_file *file = create("/d/a");
    write_fill(file, 0, 'n', /* size */ 1);
    must_ok(env_file_sync(file));
    must_ok(env_file_close(file));

    struct buf content = {0};
    bool none_seen = false, old_seen = false, new_seen = false;
    for (uint64_t seed = 0; seed < IMAGES; seed++) {
        struct crash_env *image =
            crash_env_copy_after_power_cut(crash, seed, CRASH_LOSE_SOME_UNSYNCED);
        const bool exists = image_read(image, "/d/a", &content);
        none_seen |= !exists;
        old_seen |= exists && content.data[0] == 'o';
        new_seen |= exists && content.data[0] == 'n';
        crash_env_free(image);
    }

    ck_assert(none_seen && old_seen && new_seen);
    buf_deinit(&content);
}

/* A later rename never survives without the earlier ones, so the file always has exactly one
 * name. */
TEST(renames_in_a_row_keep_their_order)
{
    create_durable_file("/d/a", 'a', /* size */ 1);
    must_ok(env_rename(env, "/d/a", "/d/b"));
    must_ok(env_rename(env, "/d/b", "/d/c"));

    unsigned seen[3] = {0}; /* how often the file is called a, b and c */
    for (uint64_t seed = 0; seed < IMAGES; seed++) {
        struct crash_env *image =
            crash_env_copy_after_power_cut(crash, seed, CRASH_LOSE_SOME_UNSYNCED);
        unsigned a = image_has(image, "/d/a");
        unsigned b = image_has(image, "/d/b");
        unsigned c = image_has(image, "/d/c");
        ck_assert_uint_eq(a + b + c, 1);
        seen[0] += a;
        seen[1] += b;
        seen[2] += c;
        crash_env_free(image);
    }

    ck_assert(seen[0] > 0 && seen[1] > 0 && seen[2] > 0);
}

/* A crash image is fully durable. A second power cut can lose only the changes made since. */
TEST(image_can_be_cut_again)
{
    struct env_file *file = create("/d/a");
    write_fill(file, 0, 'a', 3 * SECTOR);
    must_ok(env_file_close(file));
    struct crash_env *image = crash_env_copy_after_power_cut(crash, 0, CRASH_KEEP_UNSYNCED);

    must_ok(env_open(crash_env_env(image), "/d/a", ENV_OPEN_WRITE, &file));
    write_fill(file, SECTOR, 'b', SECTOR);
    must_ok(env_file_close(file));
    struct crash_env *second = crash_env_copy_after_power_cut(image, 0, CRASH_LOSE_UNSYNCED);

    /* The first write was never synced either, but it had survived into the image. */
    struct buf content = {0};
    ck_assert(image_read(second, "/d/a", &content));
    ck_assert_uint_eq(content.size, 3 * SECTOR);
    ck_assert(is_filled(content.data, 'a', 3 * SECTOR));
    buf_deinit(&content);
    crash_env_free(second);
    crash_env_free(image);
}

/* A failure of a crash test can only be replayed if its seed determines what is lost. */
TEST(equal_seeds_give_equal_images)
{
    struct env_file *file = create("/d/a");
    const size_t write_bytes = 300; /* not a whole sector, so sectors get several versions */
    for (unsigned i = 0; i < 50; i++)
        write_fill(file, i * write_bytes, (char)i, write_bytes);

    struct buf one = {0}, two = {0};
    bool has_kept_data = false;
    for (uint64_t seed = 0; seed < 50; seed++) {
        struct crash_env *a = crash_env_copy_after_power_cut(crash, seed, CRASH_LOSE_SOME_UNSYNCED);
        struct crash_env *clone = crash_env_clone(crash);
        struct crash_env *b = crash_env_copy_after_power_cut(clone, seed, CRASH_LOSE_SOME_UNSYNCED);
        bool there = image_read(a, "/d/a", &one);
        ck_assert(image_read(b, "/d/a", &two) == there);
        if (there)
            ck_assert_int_eq(varve_slice_compare(buf_slice(&one), buf_slice(&two)), 0);
        has_kept_data |= there && !is_filled(one.data, 0, one.size);
        crash_env_free(a);
        crash_env_free(b);
        crash_env_free(clone);
    }

    /* Images that are all empty would be equal too, and prove nothing. */
    ck_assert(has_kept_data);
    buf_deinit(&one);
    buf_deinit(&two);
    must_ok(env_file_close(file));
}

/* The operation during which the power fails reports a failure, but may have happened. */
TEST(operation_in_progress_may_take_effect)
{
    create_durable_file("/d/a", 'a', /* size */ 1);
    crash_env_cut_power_after(crash, crash_env_operations(crash)); /* during the next one */

    ck_assert_int_eq(env_rename(env, "/d/a", "/d/b"), VARVE_IO);

    unsigned kept = count_power_cuts_that_keep("/d/b");
    ck_assert(kept > 0 && kept < IMAGES);
    ck_assert_uint_eq(count_power_cuts_that_keep("/d/a"), IMAGES - kept);
}

TEST(hard_links_are_still_one_file_after_a_power_cut)
{
    create_durable_file("/d/a", 'a', /* size */ 10);
    must_ok(env_link(env, "/d/a", "/d/b"));
    must_ok(env_sync_dir(env, "/d"));

    struct crash_env *image = crash_env_copy_after_power_cut(crash, 0, CRASH_LOSE_SOME_UNSYNCED);
    struct env_file *file = NULL;
    must_ok(env_open(crash_env_env(image), "/d/a", ENV_OPEN_WRITE, &file));
    must_ok(env_file_write(file, 0, varve_slice_of("z", 1)));
    must_ok(env_file_close(file));

    /* The byte that was written to "/d/a" is read from "/d/b". */
    struct buf content = {0};
    ck_assert(image_read(image, "/d/b", &content));
    ck_assert_int_eq(content.data[0], 'z');
    buf_deinit(&content);
    crash_env_free(image);
}

int main(void)
{
    return suite_run(setup, teardown);
}
