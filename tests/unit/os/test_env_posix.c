/* The real environment on a real directory, and the helpers for whole files. */
#include <errno.h>
#include <linux/capability.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/buf.h"
#include "crash_env.h"
#include "fault_env.h"
#include "kernel.h"
#include "must.h"
#include "os/env_posix.h"
#include "sizes.h"
#include "suite.h"
#include "tmpdir.h"

#define OTHER_UID 4711 /* any user and group but our own */
#define OTHER_GID 4712

static struct tmpdir dir;
static struct env *env;

static void setup(void)
{
    tmpdir_make(&dir);
    env = env_posix();
}

static void teardown(void)
{
    tmpdir_remove(&dir);
}

static const char *in_dir(const char *name)
{
    return tmpdir_path(&dir, name);
}

static struct env_file *open_file(const char *name, unsigned flags)
{
    struct env_file *file = NULL;
    must_ok(env_open(env, in_dir(name), flags, &file));
    return file;
}

static void create_file(const char *name, const char *content)
{
    struct env_file *file = open_file(name, ENV_OPEN_WRITE | ENV_OPEN_CREATE);
    must_ok(env_file_write(file, 0, varve_slice_str(content)));
    must_ok(env_file_close(file));
}

TEST(write_beyond_the_end_leaves_a_hole_of_zeros)
{
    const size_t hole_bytes = 4;
    struct env_file *file = open_file("a", ENV_OPEN_WRITE | ENV_OPEN_CREATE | ENV_OPEN_EXCLUSIVE);

    ck_ok(env_file_write(file, hole_bytes, varve_slice_str("hello")));
    ck_ok(env_file_write(file, 0, varve_slice_of(NULL, 0))); /* changes nothing */
    ck_ok(env_file_sync(file));

    uint64_t bytes = 0;
    ck_ok(env_file_size(file, &bytes));
    ck_assert_uint_eq(bytes, hole_bytes + strlen("hello"));
    char data[16];
    size_t size = 0;
    ck_ok(env_file_read(file, /* offset */ 2, data, sizeof data, &size));
    ck_assert_uint_eq(size, bytes - 2);
    ck_assert_mem_eq(data, "\0\0hello", size);
    ck_ok(env_file_read(file, /* beyond the end */ 100, data, sizeof data, &size));
    ck_assert_uint_eq(size, 0);
    ck_ok(env_file_close(file));
}

TEST(truncation_shortens_the_file)
{
    struct env_file *file = open_file("a", ENV_OPEN_WRITE | ENV_OPEN_CREATE);
    must_ok(env_file_write(file, 0, varve_slice_str("123456789")));

    ck_ok(env_file_truncate(file, 6));

    uint64_t bytes = 0;
    ck_ok(env_file_size(file, &bytes));
    ck_assert_uint_eq(bytes, 6);
    ck_ok(env_file_close(file));
}

TEST(large_file_is_written_and_read_back_in_one_call_each)
{
    size_t size = MIB(5);
    uint8_t *data = must_calloc(1, size);
    for (size_t i = 0; i < size; i++)
        data[i] = (uint8_t)(i * 7 + (i >> 8)); /* any pattern that shows a misplaced byte */
    struct env_file *file = open_file("a", ENV_OPEN_WRITE | ENV_OPEN_CREATE);

    ck_assert_int_eq(env_file_write(file, 0, varve_slice_of(data, size)), VARVE_OK);
    uint8_t *back = must_calloc(1, size);
    size_t read = 0;
    ck_assert_int_eq(env_file_read(file, 0, back, size, &read), VARVE_OK);

    ck_assert_uint_eq(read, size);
    ck_assert(memcmp(data, back, size) == 0);
    free(back);
    free(data);
    must_ok(env_file_close(file));
}

TEST(missing_file_is_not_created_without_the_flag)
{
    struct env_file *file = NULL;
    ck_status(env_open(env, in_dir("a"), ENV_OPEN_READ, &file), VARVE_NOT_FOUND);
    ck_status(env_open(env, in_dir("a"), ENV_OPEN_WRITE, &file), VARVE_NOT_FOUND);
}

TEST(exclusive_creation_refuses_an_existing_file)
{
    const unsigned exclusive = ENV_OPEN_WRITE | ENV_OPEN_CREATE | ENV_OPEN_EXCLUSIVE;
    struct env_file *file = NULL;
    create_file("a", "abc");

    ck_status(env_open(env, in_dir("a"), exclusive, &file), VARVE_EXISTS);
}

TEST(file_opened_for_reading_cannot_be_changed)
{
    create_file("a", "abc");

    struct env_file *file = open_file("a", ENV_OPEN_READ | ENV_OPEN_RANDOM);

    ck_status(env_file_write(file, 0, varve_slice_str("x")), VARVE_IO);
    ck_status(env_file_truncate(file, 0), VARVE_IO);
    must_ok(env_file_close(file));
}

TEST(truncating_open_empties_the_file)
{
    create_file("a", "abc");

    struct env_file *file = open_file("a", ENV_OPEN_WRITE | ENV_OPEN_TRUNCATE);

    uint64_t bytes = UINT64_MAX;
    must_ok(env_file_size(file, &bytes));
    ck_assert_uint_eq(bytes, 0);
    must_ok(env_file_close(file));
}

static enum varve_status append_name(void *context, const char *name)
{
    return buf_append_format(context, "<%s>", name);
}

static enum varve_status count_and_return_end(void *context, const char *name)
{
    (*(int *)context)++;
    return VARVE_END;
}

TEST(directory_is_created_only_once)
{
    ck_ok(env_make_dir(env, in_dir("d")));
    ck_status(env_make_dir(env, in_dir("d")), VARVE_EXISTS);
}

TEST(listing_has_the_files_but_no_dot_entries)
{
    struct buf names = {0}; /* gets each name as <name> */
    must_ok(env_make_dir(env, in_dir("d")));
    ck_ok(env_list(env, in_dir("d"), append_name, &names));
    ck_assert_uint_eq(names.size, 0);

    create_file("d/a", "");
    ck_ok(env_sync_dir(env, in_dir("d")));

    ck_ok(env_list(env, in_dir("d"), append_name, &names));
    ck_assert_str_eq((const char *)names.data, "<a>");
    buf_deinit(&names);
}

TEST(missing_directory_can_be_neither_listed_nor_synced)
{
    ck_status(env_list(env, in_dir("none"), append_name, NULL), VARVE_NOT_FOUND);
    ck_status(env_sync_dir(env, in_dir("none")), VARVE_IO);
}

TEST(listing_stops_at_the_first_failure_of_its_callback_and_returns_it)
{
    create_file("a", "");
    create_file("b", "");

    int calls = 0;
    enum varve_status status = env_list(env, dir.path, count_and_return_end, &calls);

    ck_status(status, VARVE_END);
    ck_assert_int_eq(calls, 1);
}

TEST(directory_is_removed_only_when_it_is_empty)
{
    must_ok(env_make_dir(env, in_dir("d")));
    create_file("d/a", "");
    ck_status(env_remove_dir(env, in_dir("d")), VARVE_EXISTS);

    must_ok(env_remove(env, in_dir("d/a")));

    ck_ok(env_remove_dir(env, in_dir("d")));
}

TEST(link_count_follows_the_names_of_a_file)
{
    if (!kernel_require_link_counts())
        return;

    struct env_file_info info = {0};
    create_file("a", "");

    ck_ok(env_link(env, in_dir("a"), in_dir("b")));
    ck_status(env_link(env, in_dir("a"), in_dir("b")), VARVE_EXISTS);
    ck_ok(env_info(env, in_dir("a"), &info));
    ck_assert_uint_eq(info.link_count, 2);

    ck_ok(env_remove(env, in_dir("a")));
    ck_ok(env_rename(env, in_dir("b"), in_dir("c")));
    ck_status(env_info(env, in_dir("b"), &info), VARVE_NOT_FOUND);
    ck_ok(env_info(env, in_dir("c"), &info));
    ck_assert_uint_eq(info.link_count, 1);
}

TEST(info_tells_a_file_from_a_directory)
{
    struct env_file_info of_file = {0}, of_dir = {0};
    create_file("a", "");

    ck_ok(env_info(env, in_dir("a"), &of_file));
    ck_ok(env_info(env, dir.path, &of_dir));

    ck_assert(!of_file.is_directory);
    ck_assert(of_dir.is_directory);
}

TEST(removed_file_can_be_neither_removed_nor_renamed)
{
    create_file("a", "");

    ck_ok(env_remove(env, in_dir("a")));

    ck_status(env_remove(env, in_dir("a")), VARVE_NOT_FOUND);
    ck_status(env_rename(env, in_dir("a"), in_dir("c")), VARVE_IO);
    ck_assert_str_eq(status_reason(VARVE_IO), "No such file or directory");
}

/* VARVE_UNSUPPORTED would be misread as an unsupported format. */
TEST(link_across_devices_is_an_io_error_with_the_reason_of_the_system)
{
    ck_status(posix_status(EXDEV), VARVE_IO);
    ck_assert_str_eq(status_reason(VARVE_IO), "Invalid cross-device link");
}

/* The file size limit causes a short write. env_file_write must try to write the rest, and report
 * the failure of that attempt. */
TEST(short_write_is_continued)
{
    struct rlimit before = {0};
    ck_assert_int_eq(getrlimit(RLIMIT_FSIZE, &before), 0);
    struct rlimit small = {.rlim_cur = 100, .rlim_max = before.rlim_max};
    void (*handler)(int) = signal(SIGXFSZ, SIG_IGN);
    struct env_file *file = open_file("a", ENV_OPEN_WRITE | ENV_OPEN_CREATE);
    uint8_t data[200] = {0}; /* twice the limit */

    /* The limit also applies to the test framework's writes, so use no ck_assert until it is
     * lifted. */
    must(setrlimit(RLIMIT_FSIZE, &small) == 0);
    enum varve_status status = env_file_write(file, 0, varve_slice_of(data, sizeof data));
    must(setrlimit(RLIMIT_FSIZE, &before) == 0);
    signal(SIGXFSZ, handler);

    ck_assert_int_eq(status, VARVE_NO_SPACE);
    ck_assert_ptr_nonnull(strstr(status_reason(status), "File too large"));
    uint64_t bytes = 0;
    must_ok(env_file_size(file, &bytes));
    ck_assert_uint_eq(bytes, small.rlim_cur);
    must_ok(env_file_close(file));
}

TEST(lack_of_file_descriptors_has_its_own_status)
{
    struct rlimit before = {0};
    struct env_file *file = NULL;
    struct env_lock *lock = NULL;
    ck_assert_int_eq(getrlimit(RLIMIT_NOFILE, &before), 0);
    struct rlimit none = {.rlim_cur = 0, .rlim_max = before.rlim_max};

    must(setrlimit(RLIMIT_NOFILE, &none) == 0);
    enum varve_status opened = env_open(env, in_dir("a"), ENV_OPEN_WRITE | ENV_OPEN_CREATE, &file);
    enum varve_status locked = env_lock_file(env, in_dir("LOCK"), &lock);
    enum varve_status listed = env_list(env, dir.path, append_name, NULL);
    must(setrlimit(RLIMIT_NOFILE, &before) == 0);

    ck_assert_int_eq(opened, VARVE_NO_FILES);
    ck_assert_int_eq(locked, VARVE_NO_FILES);
    ck_assert_int_eq(listed, VARVE_NO_FILES);
}

TEST(maximum_of_open_files_is_the_soft_limit_of_the_process)
{
    struct rlimit before = {0};
    must(getrlimit(RLIMIT_NOFILE, &before) == 0);
    const struct rlimit few = {.rlim_cur = 99, .rlim_max = before.rlim_max};

    must(setrlimit(RLIMIT_NOFILE, &few) == 0);

    ck_assert_uint_eq(env_files_max(), few.rlim_cur);
    must(setrlimit(RLIMIT_NOFILE, &before) == 0);
}

TEST(no_space_has_its_own_status)
{
    struct env_file *file = NULL;
    must_ok(env_open(env, "/dev/full", ENV_OPEN_WRITE, &file));
    ck_assert_int_eq(env_file_write(file, 0, varve_slice_of("x", 1)), VARVE_NO_SPACE);
    must_ok(env_file_close(file));
}

TEST(disk_space_is_reported_only_for_an_existing_path)
{
    uint64_t free_bytes = 0, total_bytes = 0;
    ck_assert_int_eq(env_space(env, dir.path, &free_bytes, &total_bytes), VARVE_OK);
    ck_assert_uint_gt(total_bytes, 0);
    ck_assert_uint_le(free_bytes, total_bytes);

    ck_assert_int_eq(env_space(env, in_dir("none"), &free_bytes, &total_bytes), VARVE_IO);
}

TEST(lock_excludes_this_process_until_it_is_released)
{
    struct env_lock *lock = NULL, *second = NULL;
    ck_assert_int_eq(env_lock_file(env, in_dir("LOCK"), &lock), VARVE_OK);
    ck_assert_int_eq(env_lock_file(env, in_dir("LOCK"), &second), VARVE_LOCKED);

    /* The lock survives closing another descriptor of the file, unlike a classic POSIX lock. */
    must_ok(env_file_close(open_file("LOCK", ENV_OPEN_READ)));
    ck_assert_int_eq(env_lock_file(env, in_dir("LOCK"), &second), VARVE_LOCKED);

    env_unlock_file(env, lock);
    ck_assert_int_eq(env_lock_file(env, in_dir("LOCK"), &second), VARVE_OK);
    env_unlock_file(env, second);
}

TEST(lock_in_a_missing_directory_is_an_io_error)
{
    struct env_lock *lock = NULL;
    ck_assert_int_eq(env_lock_file(env, in_dir("none/LOCK"), &lock), VARVE_IO);
}

TEST(lock_excludes_other_processes)
{
    struct env_lock *lock = NULL;
    ck_assert_int_eq(env_lock_file(env, in_dir("LOCK"), &lock), VARVE_OK);

    pid_t child = fork();
    if (child == 0) {
        struct env_lock *second = NULL;
        _exit(env_lock_file(env, in_dir("LOCK"), &second) == VARVE_LOCKED ? 0 : 1);
    }
    ck_assert_int_gt(child, 0);

    int state = -1;
    ck_assert_int_eq(waitpid(child, &state, 0), child);
    ck_assert_int_eq(state, 0); /* the child got VARVE_LOCKED */
    env_unlock_file(env, lock);
}

TEST(wall_clock_counts_milliseconds_since_1970)
{
    ck_assert_uint_gt(env_wall_ms(env), 1500000000000ull); /* July 2017 */
}

TEST(monotonic_clock_does_not_go_back)
{
    uint64_t before = env_mono_us(env);
    ck_assert_uint_ge(env_mono_us(env), before);
}

TEST(random_source_does_not_repeat_itself)
{
    uint8_t a[32] = {0}, b[32] = {0};
    ck_assert_int_eq(env_random(env, a, sizeof a), VARVE_OK);
    ck_assert_int_eq(env_random(env, b, sizeof b), VARVE_OK);
    ck_assert_mem_ne(a, b, sizeof a);
}

TEST(failed_read_of_a_whole_file_leaves_the_buffer_unchanged)
{
    const size_t limit = strlen("12345") - 1;
    struct buf content = {0};
    must_ok(buf_append(&content, "before", strlen("before")));
    create_file("large", "12345");

    ck_status(env_read_file(env, in_dir("missing"), limit, &content), VARVE_NOT_FOUND);
    ck_status(env_read_file(env, in_dir("large"), limit, &content), VARVE_TOO_LARGE);

    ck_slice_eq(buf_slice(&content), varve_slice_str("before"));
    buf_deinit(&content);
}

TEST(replaced_file_is_read_back_whole_and_leaves_no_temporary_file)
{
    const struct varve_slice text = varve_slice_str("12345");
    struct buf content = {0}, names = {0};
    must_ok(buf_append(&content, "before", strlen("before"))); /* a read replaces this */

    ck_ok(env_replace_file(env, dir.path, in_dir("a"), text));
    ck_ok(env_read_file(env, in_dir("a"), /* limit */ text.size, &content));
    ck_slice_eq(buf_slice(&content), text);

    ck_ok(env_replace_file(env, dir.path, in_dir("a"), varve_slice_of(NULL, 0)));
    ck_ok(env_read_file(env, in_dir("a"), /* limit */ text.size, &content));
    ck_assert_uint_eq(content.size, 0);

    ck_ok(env_list(env, dir.path, append_name, &names));
    ck_assert_str_eq((const char *)names.data, "<a>");
    buf_deinit(&content);
    buf_deinit(&names);
}

/* Checks that "/a" holds "old" or "new" after each of many random power cuts. */
static void expect_old_or_new_after_power_cut(struct crash_env *crash, bool must_be_new)
{
    for (uint64_t seed = 0; seed < 40; seed++) {
        struct crash_env *image =
            crash_env_copy_after_power_cut(crash, seed, CRASH_LOSE_SOME_UNSYNCED);
        struct buf content = {0};
        ck_assert_int_eq(env_read_file(crash_env_env(image), "/a", 10, &content), VARVE_OK);
        ck_assert_uint_eq(content.size, 3);
        bool is_new = memcmp(content.data, "new", 3) == 0;
        ck_assert(is_new || (!must_be_new && memcmp(content.data, "old", 3) == 0));
        buf_deinit(&content);
        crash_env_free(image);
    }
}

/* Cuts the power at each operation in turn. Once env_replace_file succeeds, the file is durable. */
TEST(replacement_survives_a_power_cut)
{
    bool done = false;
    for (uint64_t k = 0; !done; k++) {
        struct crash_env *crash = crash_env_new(k);
        struct env *inside = crash_env_env(crash);
        must_ok(env_replace_file(inside, "/", "/a", varve_slice_of("old", 3)));

        crash_env_cut_power_after(crash, crash_env_operations(crash) + k);
        done = env_replace_file(inside, "/", "/a", varve_slice_of("new", 3)) == VARVE_OK;

        expect_old_or_new_after_power_cut(crash, /* must_be_new */ done);
        crash_env_free(crash);
    }
}

/* Each call fails in turn. The failure is reported, and the file has the old or the new content. */
TEST(replacement_reports_every_failure)
{
    for (uint64_t k = 1;; k++) {
        struct crash_env *crash = crash_env_new(k);
        struct fault_env *fault = fault_env_new(crash_env_env(crash));
        must_ok(env_replace_file(crash_env_env(crash), "/", "/a", varve_slice_of("old", 3)));
        struct fault_rule rule = {.operations = FAULT_ANY, .nth_call = k, .status = VARVE_NO_SPACE};
        fault_env_set_rule(fault, &rule);

        enum varve_status status =
            env_replace_file(fault_env_env(fault), "/", "/a", varve_slice_of("new", 3));

        /* The last round has fewer than k calls, so none fails. */
        bool has_failed = fault_env_selected_calls(fault) > 0;
        ck_assert_int_eq(status, has_failed ? VARVE_NO_SPACE : VARVE_OK);
        expect_old_or_new_after_power_cut(crash, /* must_be_new */ !has_failed);
        struct env_file_info info = {0};
        ck_assert_int_eq(env_info(crash_env_env(crash), "/a.tmp", &info), VARVE_NOT_FOUND);
        ck_assert_uint_eq(fault_env_open_handles(fault), 0);
        fault_env_free(fault);
        crash_env_free(crash);
        if (!has_failed)
            break;
    }
}

/* Creates a file and a directory through the environment `held`, and returns their stat results. */
static void create_file_and_subdir(struct env *held, const char *name, struct stat *ret_file,
                                   struct stat *ret_dir)
{
    char path[64];
    struct env_file *file = NULL;
    snprintf(path, sizeof path, "store/%s-file", name);
    must_ok(env_open(held, in_dir(path), ENV_OPEN_WRITE | ENV_OPEN_CREATE, &file));
    must_ok(env_file_close(file));
    ck_assert_int_eq(stat(in_dir(path), ret_file), 0);
    snprintf(path, sizeof path, "store/%s-dir", name);
    must_ok(env_make_dir(held, in_dir(path)));
    ck_assert_int_eq(stat(in_dir(path), ret_dir), 0);
}

/* False, and the test is skipped, unless this process may give a directory away and still write to
 * it. In a container, even root may lack these capabilities. */
static bool give_to_other_user(const char *path)
{
    const bool is_given = chown(path, OTHER_UID, OTHER_GID) == 0;
    const bool is_writable = access(path, W_OK) == 0;
    if (is_given && !is_writable)
        must(chown(path, geteuid(), getegid()) == 0); /* so that it can be removed */
    return suite_require(is_given && is_writable, "the rights of root");
}

/* Creates the directory "store", and returns an environment that holds it. */
static struct env *hold_new_store_dir(void)
{
    static char store[256]; /* the environment borrows its path */
    struct env *held = NULL;
    snprintf(store, sizeof store, "%s", in_dir("store"));
    must_ok(env_make_dir(env, store));
    must_ok(env_hold_dir(env, store, /* flags */ 0, &held));
    return held;
}

TEST(group_may_write_new_files_only_if_it_may_write_their_directory)
{
    struct stat file, subdir;
    mode_t before = umask(022);
    struct env *held = hold_new_store_dir();

    /* By default the group may read, and others have no access. */
    create_file_and_subdir(held, "private", &file, &subdir);
    ck_assert_uint_eq(file.st_mode & 0777, 0640);
    ck_assert_uint_eq(subdir.st_mode & 0777, 0750);

    ck_assert_int_eq(chmod(in_dir("store"), 0770), 0);
    create_file_and_subdir(held, "shared", &file, &subdir);
    ck_assert_uint_eq(file.st_mode & 0777, 0660);
    ck_assert_uint_eq(subdir.st_mode & 0777, 0770);

    umask(077); /* no access for the group, whatever the permissions of the directory are */
    create_file_and_subdir(held, "masked", &file, &subdir);
    ck_assert_uint_eq(file.st_mode & 0777, 0600);
    umask(before);
    env_release_dir(held);
}

/* Otherwise a tool that root runs would leave files that the store's own user cannot open. */
TEST(files_that_root_creates_belong_to_the_owner_of_their_directory)
{
    struct stat file, subdir;
    struct env *held = hold_new_store_dir();
    ck_assert_int_eq(chmod(in_dir("store"), 0770), 0);

    if (give_to_other_user(in_dir("store")) && kernel_require_setfsuid(OTHER_UID)) {
        create_file_and_subdir(held, "root", &file, &subdir);

        ck_assert_uint_eq(file.st_uid, OTHER_UID);
        ck_assert_uint_eq(file.st_gid, OTHER_GID);
        ck_assert_uint_eq(subdir.st_uid, OTHER_UID);
    }
    env_release_dir(held);
}

/* Switches one of this thread's permitted capabilities on or off. */
static void set_capability(unsigned capability, bool is_effective)
{
    struct __user_cap_header_struct header = {.version = _LINUX_CAPABILITY_VERSION_3};
    struct __user_cap_data_struct sets[_LINUX_CAPABILITY_U32S_3];
    must(syscall(SYS_capget, &header, sets) == 0);
    sets[0].effective &= ~(1u << capability);
    if (is_effective)
        sets[0].effective |= sets[0].permitted & (1u << capability);
    must(syscall(SYS_capset, &header, sets) == 0);
}

/* Without this capability setfsuid or setfsgid does nothing, and reports no error. */
static void expect_refusal_without_capability(struct env *held, unsigned capability)
{
    struct env_file *file = NULL;
    set_capability(capability, false);
    const enum varve_status opened =
        env_open(held, in_dir("store/new"), ENV_OPEN_WRITE | ENV_OPEN_CREATE, &file);
    const enum varve_status made = env_make_dir(held, in_dir("store/new"));
    set_capability(capability, true);

    ck_status(opened, VARVE_IO);
    ck_status(made, VARVE_IO);
    ck_assert_ptr_nonnull(strstr(status_reason(made), "run this as user 4711")); /* OTHER_UID */
    ck_assert_int_eq(access(in_dir("store/new"), F_OK), -1);
}

TEST(root_creates_nothing_in_a_directory_if_it_cannot_act_as_its_owner)
{
    struct env *held = hold_new_store_dir();

    if (give_to_other_user(in_dir("store"))) {
        expect_refusal_without_capability(held, CAP_SETUID);
        expect_refusal_without_capability(held, CAP_SETGID);
    }
    env_release_dir(held);
}

/* The owner of a directory must not become the owner of files that root has linked into it. */
TEST(linked_file_keeps_its_owner)
{
    char store[256];
    struct env *held = NULL;
    struct env_file *file = open_file("of-root", ENV_OPEN_WRITE | ENV_OPEN_CREATE);
    struct stat info;
    must_ok(env_file_close(file));
    snprintf(store, sizeof store, "%s", in_dir("store"));
    must_ok(env_make_dir(env, store));
    must_ok(env_link(env, in_dir("of-root"), in_dir("store/linked")));
    if (!give_to_other_user(store))
        return;

    must_ok(env_hold_dir(env, store, 0, &held));
    ck_assert_int_eq(
        env_open(held, in_dir("store/linked"), ENV_OPEN_WRITE | ENV_OPEN_CREATE, &file), VARVE_IO);

    ck_assert_int_eq(stat(in_dir("of-root"), &info), 0);
    ck_assert_uint_eq(info.st_uid, 0); /* root */
    env_release_dir(held);
}

int main(void)
{
    return suite_run(setup, teardown);
}
