/* Tests that crash_env is an ordinary file system until the power cut, and tests the functions that
 * control and inspect it. */
#include <pthread.h>
#include <stdio.h>
#include <string.h>

#include "base/buf.h"
#include "crash_env.h"
#include "crash_scene.h"
#include "must.h"
#include "suite.h"
#include "tmpdir.h"

TEST(write_beyond_the_end_leaves_a_hole_of_zeros)
{
    enum { HOLE = 10, WRITTEN = 1000 };
    struct env_file *file = create("/d/a");

    write_fill(file, HOLE, 'x', WRITTEN);

    uint8_t bytes[2 * WRITTEN];
    size_t size = 0;
    ck_ok(env_file_read(file, 0, bytes, sizeof bytes, &size));
    ck_assert_uint_eq(size, HOLE + WRITTEN);
    ck_assert(is_filled(bytes, 0, HOLE) && is_filled(bytes + HOLE, 'x', WRITTEN));
    ck_ok(env_file_read(file, /* beyond the end */ 2 * WRITTEN, bytes, sizeof bytes, &size));
    ck_assert_uint_eq(size, 0);
    ck_ok(env_file_close(file));
}

TEST(truncated_bytes_are_zeros_when_the_file_grows_again)
{
    enum { KEPT = 20, REGROWN = 10 };
    uint8_t bytes[1000];
    struct env_file *file = create("/d/a");
    write_fill(file, 0, 'x', sizeof bytes);

    ck_ok(env_file_truncate(file, KEPT));
    ck_ok(env_file_truncate(file, KEPT + REGROWN));

    size_t size = 0;
    ck_ok(env_file_read(file, 0, bytes, sizeof bytes, &size));
    ck_assert_uint_eq(size, KEPT + REGROWN);
    ck_assert(is_filled(bytes, 'x', KEPT) && is_filled(bytes + KEPT, 0, REGROWN));
    ck_ok(env_file_close(file));
}

TEST(open_file_is_counted_until_it_is_closed)
{
    struct env_file *file = create("/d/a");
    ck_assert_uint_eq(crash_env_open_handles(crash), 1);

    ck_ok(env_file_close(file));

    ck_assert_uint_eq(crash_env_open_handles(crash), 0);
}

TEST(open_fails_as_on_a_real_file_system)
{
    struct env_file *file = NULL;
    ck_assert_int_eq(env_open(env, "/d/a", ENV_OPEN_READ, &file), VARVE_NOT_FOUND);
    /* There is no directory "/e". */
    ck_assert_int_eq(env_open(env, "/e/a", ENV_OPEN_WRITE | ENV_OPEN_CREATE, &file), VARVE_IO);

    create_durable_file("/d/a", 'a', /* size */ 5);
    ck_assert_int_eq(env_open(env, "/d/a", ENV_OPEN_CREATE | ENV_OPEN_EXCLUSIVE, &file),
                     VARVE_EXISTS);
}

TEST(hard_link_is_a_second_name_of_the_same_file)
{
    struct env_file_info info = {0};
    create_durable_file("/d/a", 'a', /* size */ 5);

    ck_assert_int_eq(env_link(env, "/d/a", "/d/b"), VARVE_OK);
    ck_assert_int_eq(env_link(env, "/d/a", "/d/b"), VARVE_EXISTS);

    /* A relative path starts at the root, and a double slash is a single one. */
    ck_assert_int_eq(env_info(env, "d//b", &info), VARVE_OK);
    ck_assert_uint_eq(info.link_count, 2);
    ck_assert_uint_eq(info.size_bytes, 5);
}

TEST(directory_is_removed_only_after_its_files_are_moved_or_removed)
{
    struct env_file_info info = {0};
    create_durable_file("/d/a", 'a', /* size */ 5);
    must_ok(env_link(env, "/d/a", "/d/b"));
    ck_assert_int_eq(env_remove_dir(env, "/d"), VARVE_EXISTS);

    ck_assert_int_eq(env_rename(env, "/d/b", "/c"), VARVE_OK);
    ck_assert_int_eq(env_remove(env, "/d/a"), VARVE_OK);
    ck_assert_int_eq(env_remove(env, "/d/a"), VARVE_NOT_FOUND);

    ck_assert_int_eq(env_remove_dir(env, "/d"), VARVE_OK);
    ck_assert_int_eq(env_info(env, "/c", &info), VARVE_OK);
    ck_assert_uint_eq(info.link_count, 1); /* "/c" is the only name left */
    ck_assert_int_eq(env_info(env, "/", &info), VARVE_OK);
    ck_assert(info.is_directory);
}

TEST(power_fails_during_the_scheduled_operation)
{
    create_durable_file("/d/a", 'a', SECTOR);
    struct env_file *file = create("/d/a");
    uint64_t done = crash_env_operations(crash);
    crash_env_cut_power_after(crash, done + 1);

    /* The write is the last operation that succeeds. The power fails during the sync. */
    write_fill(file, 0, 'b', SECTOR);
    ck_assert_uint_eq(crash_env_operations(crash), done + 1);
    ck_assert(!crash_env_has_lost_power(crash));
    ck_assert_int_eq(env_file_sync(file), VARVE_IO);
    ck_assert(crash_env_has_lost_power(crash));
    ck_assert_uint_eq(crash_env_operations(crash), done + 1);

    /* Without power, every call fails. */
    uint8_t byte = 0;
    size_t size = 0;
    ck_assert_int_eq(env_file_read(file, 0, &byte, 1, &size), VARVE_IO);
    ck_assert_int_eq(env_file_write(file, 0, varve_slice_of("c", 1)), VARVE_IO);
    ck_assert_int_eq(env_remove(env, "/d/a"), VARVE_IO);
    ck_assert_int_eq(env_make_dir(env, "/f"), VARVE_IO);
    struct env_lock *lock = NULL;
    ck_assert_int_eq(env_lock_file(env, "/d/LOCK", &lock), VARVE_IO);
    ck_assert_int_eq(env_file_close(file), VARVE_IO);

    /* The failed sync has not made the write durable. */
    struct buf content = {0};
    struct crash_env *image = crash_env_copy_after_power_cut(crash, 0, CRASH_LOSE_UNSYNCED);
    ck_assert(image_read(image, "/d/a", &content));
    ck_assert(is_filled(content.data, 'a', SECTOR));
    crash_env_free(image);
    image = crash_env_copy_after_power_cut(crash, 0, CRASH_KEEP_UNSYNCED);
    ck_assert(image_read(image, "/d/a", &content));
    ck_assert(is_filled(content.data, 'b', SECTOR));
    ck_assert_uint_eq(crash_env_operations(image), 0);
    crash_env_free(image);
    buf_deinit(&content);

    /* With the power restored, calls work again. */
    crash_env_cut_power_after(crash, CRASH_NEVER);
    ck_assert_int_eq(env_remove(env, "/d/a"), VARVE_OK);
}

TEST(everything_fails_after_the_power_cut)
{
    struct env_file *file = create("/d/a"), *other = NULL;
    struct env_file_info info = {0};
    uint64_t number = 0;
    crash_env_cut_power_after(crash, 0); /* during the next operation */

    ck_assert_int_eq(env_file_truncate(file, 10), VARVE_IO);
    ck_assert_int_eq(env_file_truncate(file, 20), VARVE_IO);
    ck_assert_int_eq(env_file_sync(file), VARVE_IO);
    ck_assert_int_eq(env_file_size(file, &number), VARVE_IO);
    ck_assert_int_eq(env_open(env, "/d/a", ENV_OPEN_READ, &other), VARVE_IO);
    ck_assert_int_eq(env_list(env, "/d", NULL, NULL), VARVE_IO);
    ck_assert_int_eq(env_make_dir(env, "/e"), VARVE_IO);
    ck_assert_int_eq(env_remove_dir(env, "/d"), VARVE_IO);
    ck_assert_int_eq(env_sync_dir(env, "/d"), VARVE_IO);
    ck_assert_int_eq(env_rename(env, "/d/a", "/d/b"), VARVE_IO);
    ck_assert_int_eq(env_link(env, "/d/a", "/d/b"), VARVE_IO);
    ck_assert_int_eq(env_remove(env, "/d/a"), VARVE_IO);
    ck_assert_int_eq(env_info(env, "/d/a", &info), VARVE_IO);
    ck_assert_int_eq(env_space(env, "/", &number, &number), VARVE_IO);

    crash_env_cut_power_after(crash, CRASH_NEVER);
    ck_assert_int_eq(env_info(env, "/d/a", &info), VARVE_OK);
    /* Only the first truncation, during which the power failed, took effect. */
    ck_assert_uint_eq(info.size_bytes, 10);
    ck_assert_int_eq(env_space(env, "/", &number, &number), VARVE_OK);
    must_ok(env_file_close(file));
}

TEST(truncating_open_is_one_operation_that_a_power_cut_may_undo)
{
    create_durable_file("/d/a", 'a', /* size */ 10);
    uint64_t done = crash_env_operations(crash);

    struct env_file *file = NULL;
    ck_assert_int_eq(env_open(env, "/d/a", ENV_OPEN_WRITE | ENV_OPEN_TRUNCATE, &file), VARVE_OK);
    must_ok(env_file_close(file));

    ck_assert_uint_eq(crash_env_operations(crash), done + 1);
    struct buf content = {0};
    struct crash_env *image = crash_env_copy_after_power_cut(crash, 0, CRASH_LOSE_UNSYNCED);
    ck_assert(image_read(image, "/d/a", &content) && content.size == 10);
    crash_env_free(image);
    image = crash_env_copy_after_power_cut(crash, 0, CRASH_KEEP_UNSYNCED);
    ck_assert(image_read(image, "/d/a", &content) && content.size == 0);
    crash_env_free(image);
    buf_deinit(&content);
}

TEST(failed_operations_do_not_count)
{
    uint64_t done = crash_env_operations(crash);
    struct env_file *file = NULL;

    ck_assert_int_eq(env_open(env, "/d/a", ENV_OPEN_WRITE, &file), VARVE_NOT_FOUND);
    ck_assert_int_eq(env_make_dir(env, "/d"), VARVE_EXISTS);
    ck_assert_int_eq(env_remove(env, "/d/a"), VARVE_NOT_FOUND);

    ck_assert_uint_eq(crash_env_operations(crash), done);
}

TEST(power_cut_releases_locks)
{
    struct env_lock *lock = NULL, *second = NULL;
    ck_assert_int_eq(env_lock_file(env, "/d/LOCK", &lock), VARVE_OK);
    ck_assert_int_eq(env_lock_file(env, "/d/LOCK", &second), VARVE_LOCKED);
    must_ok(env_sync_dir(env, "/d"));

    struct crash_env *image = crash_env_copy_after_power_cut(crash, 0, CRASH_KEEP_UNSYNCED);
    ck_assert_int_eq(env_lock_file(crash_env_env(image), "/d/LOCK", &second), VARVE_OK);
    env_unlock_file(crash_env_env(image), second);
    crash_env_free(image);

    /* Without a power cut, it takes a release to make the lock available. */
    env_unlock_file(env, lock);
    ck_assert_int_eq(env_lock_file(env, "/d/LOCK", &second), VARVE_OK);
    env_unlock_file(env, second);
}

TEST(injected_damage_is_durable_and_only_possible_within_a_file)
{
    enum { FILE_BYTES = 10, KEPT = 5, MASK = 'a' ^ 'X' };
    create_durable_file("/d/a", 'a', FILE_BYTES);

    ck_assert(crash_env_flip_byte(crash, "/d/a", /* offset */ 3, MASK));
    ck_assert(!crash_env_flip_byte(crash, "/d/a", /* offset */ FILE_BYTES, MASK));
    ck_assert(!crash_env_flip_byte(crash, "/d/missing", /* offset */ 0, MASK));
    ck_assert(crash_env_truncate_file(crash, "/d/a", KEPT));
    ck_assert(!crash_env_truncate_file(crash, "/d/a", KEPT + 1));

    struct buf content = {0};
    struct crash_env *image = crash_env_copy_after_power_cut(crash, 0, CRASH_LOSE_UNSYNCED);
    ck_assert(image_read(image, "/d/a", &content));
    ck_assert_uint_eq(content.size, KEPT);
    ck_assert_mem_eq(content.data, "aaaXa", KEPT);
    buf_deinit(&content);
    crash_env_free(image);
}

TEST(wall_clock_can_be_set_and_survives_a_power_cut)
{
    crash_env_set_wall_ms(crash, 1234);
    ck_assert_uint_eq(env_wall_ms(env), 1234);

    struct crash_env *image = crash_env_copy_after_power_cut(crash, 0, CRASH_LOSE_UNSYNCED);
    ck_assert_uint_eq(env_wall_ms(crash_env_env(image)), 1234);
    crash_env_free(image);
}

TEST(equal_seeds_give_equal_random_bytes)
{
    struct crash_env *same = crash_env_new(1); /* the seed that setup gives to `env` */
    uint8_t a[16], b[16];

    ck_assert_int_eq(env_random(env, a, sizeof a), VARVE_OK);
    ck_assert_int_eq(env_random(crash_env_env(same), b, sizeof b), VARVE_OK);

    ck_assert_mem_eq(a, b, sizeof a);
    ck_assert_int_eq(env_random(env, b, sizeof b), VARVE_OK); /* the next bytes differ */
    ck_assert_mem_ne(a, b, sizeof a);
    crash_env_free(same);
}

static void append_path_and_content(void *context, const char *path, struct varve_slice content)
{
    must_ok(buf_append_format(context, "%s=%.*s ", path, (int)content.size,
                              (const char *)content.data));
}

TEST(each_file_is_visited_in_alphabetical_order_with_its_content)
{
    create_durable_file("/d/b", 'b', /* size */ 2);
    create_durable_file("/d/a", 'a', /* size */ 1);
    create_durable_file("/c", 'c', /* size */ 1);

    struct buf text = {0};
    crash_env_each_file(crash, append_path_and_content, &text);

    ck_assert_str_eq((const char *)text.data, "/c=c /d/a=a /d/b=bb ");
    buf_deinit(&text);
}

TEST(dump_copies_the_files_to_a_real_directory)
{
    create_durable_file("/d/b", 'b', /* size */ 2);
    create_durable_file("/c", 'c', /* size */ 1);
    struct tmpdir dir = {0};
    tmpdir_make(&dir);

    crash_env_dump(crash, dir.path);

    struct buf text = {0};
    ck_ok(env_read_file(env_posix(), tmpdir_path(&dir, "d/b"), SIZE_MAX, &text));
    ck_slice_eq(buf_slice(&text), varve_slice_str("bb"));
    tmpdir_remove(&dir);
    buf_deinit(&text);
}

#define THREADS 3
#define ROUNDS 100
#define KEPT_BYTES 700 /* more than a sector, so that a torn file would show */

static enum varve_status ignore_name(void *context, const char *name)
{
    return VARVE_OK;
}

/* A thread that repeatedly creates, syncs, renames and reads a file of its own. */
static void *keep_replacing_own_file(void *context)
{
    int thread = *(int *)context;
    char made[32], kept[32];
    struct buf content = {0};
    snprintf(made, sizeof made, "/d/%d.made", thread);
    snprintf(kept, sizeof kept, "/d/%d.kept", thread);
    for (int round = 0; round < ROUNDS; round++) {
        struct env_file *file = create(made);
        write_fill(file, 0, (char)('0' + thread), KEPT_BYTES);
        must_ok(env_file_sync(file));
        must_ok(env_file_close(file));
        must_ok(env_rename(env, made, kept));
        must_ok(env_sync_dir(env, "/d"));
        must_ok(env_list(env, "/d", ignore_name, NULL));
        must_ok(env_read_file(env, kept, KEPT_BYTES, &content));
        must(is_filled(content.data, (char)('0' + thread), KEPT_BYTES));
    }
    buf_deinit(&content);
    return NULL;
}

/* Each thread keeps replacing its file "/d/N.kept" by one that is filled with its digit N, with
 * all the syncs that this needs. Meanwhile this thread simulates power cuts. */
TEST(file_that_a_thread_has_made_durable_is_whole_in_every_later_image)
{
    pthread_t threads[THREADS];
    int numbers[THREADS];
    bool was_there[THREADS] = {false};
    struct buf content = {0};
    for (int i = 0; i < THREADS; i++) {
        numbers[i] = i;
        ck_assert_int_eq(pthread_create(&threads[i], NULL, keep_replacing_own_file, &numbers[i]),
                         0);
    }

    for (uint64_t seed = 0; seed < IMAGES; seed++) {
        struct crash_env *image = crash_env_copy_after_power_cut(crash, seed, CRASH_LOSE_UNSYNCED);
        for (int i = 0; i < THREADS; i++) {
            char path[32];
            snprintf(path, sizeof path, "/d/%d.kept", i);
            bool there = image_read(image, path, &content);
            ck_assert(there || !was_there[i]);
            ck_assert(!there || is_filled(content.data, (char)('0' + i), KEPT_BYTES));
            was_there[i] = there;
        }
        crash_env_free(image);
    }

    for (int i = 0; i < THREADS; i++)
        ck_assert_int_eq(pthread_join(threads[i], NULL), 0);
    ck_assert_uint_eq(crash_env_open_handles(crash), 0);
    buf_deinit(&content);
}

int main(void)
{
    return suite_run(setup, teardown);
}
