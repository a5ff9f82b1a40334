/*
 * External interference with an open store: its directory is renamed, its lock file is removed, the
 * program forks, closes its standard streams or changes its working directory, and directories of
 * other engines are opened as stores. All but the last few tests use the real file system.
 */
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/buf.h"
#include "crash_env.h"
#include "fault_env.h"
#include "must.h"
#include "store_rig.h"
#include "suite.h"
#include "tmpdir.h"

#define KEYS 400 /* enough for a few flushes and log segments */

static struct tmpdir dir;

static void setup(void)
{
    tmpdir_make(&dir);
}

static void teardown(void)
{
    tmpdir_remove(&dir);
}

static const char *in_dir(const char *name)
{
    return tmpdir_path(&dir, name);
}

static enum varve_status try_open(const char *path, struct varve_db **ret_db,
                                  struct varve_error *ret_error)
{
    struct varve_options options;
    rig_options(&options);
    return varve_open(path, &options, ret_db, ret_error);
}

static struct varve_db *open_store(const char *path)
{
    struct varve_db *db = NULL;
    struct varve_error error = {0};
    enum varve_status status = try_open(path, &db, &error);
    ck_assert_msg(status == VARVE_OK, "%s: %s", path, error.text);
    return db;
}

static void close_store(struct varve_db *db)
{
    ck_assert_int_eq(varve_close(db), VARVE_OK);
}

static void fill(struct varve_db *db, char letter)
{
    char key[16], value[200];
    memset(value, letter, sizeof value);
    value[sizeof value - 1] = '\0';
    for (int i = 0; i < KEYS; i++) {
        snprintf(key, sizeof key, "%c%05d", letter, i);
        rig_put(db, key, value, i % 50 == 0 ? VARVE_SYNC_ON : VARVE_SYNC_OFF);
    }
}

/* Returns how many of the keys that fill() writes for `letter` exist in the store. */
static int count(struct varve_db *db, char letter)
{
    char key[16];
    int found = 0;
    for (int i = 0; i < KEYS; i++) {
        struct varve_value value = {0};
        snprintf(key, sizeof key, "%c%05d", letter, i);
        enum varve_status status = varve_get(db, varve_slice_str(key), NULL, &value);
        ck_assert(status == VARVE_OK || status == VARVE_NOT_FOUND);
        found += status == VARVE_OK;
        varve_value_release(&value);
    }
    return found;
}

static void touch(const char *name, const char *content)
{
    FILE *file = fopen(in_dir(name), "w");
    must(file != NULL && fputs(content, file) >= 0 && fclose(file) == 0);
}

static bool exists(const char *name)
{
    return access(in_dir(name), F_OK) == 0;
}

/* Waits for a child process and returns its exit status. */
static int child_end(pid_t child)
{
    int how = -1;
    must(child > 0 && waitpid(child, &how, 0) == child);
    ck_assert_msg(WIFEXITED(how), "the child died of signal %d", WTERMSIG(how));
    return WEXITSTATUS(how);
}

TEST(renamed_store_keeps_working)
{
    struct varve_db *first = open_store(in_dir("data"));
    fill(first, 'a');
    must(rename(in_dir("data"), in_dir("data.old")) == 0);
    struct varve_db *second = open_store(in_dir("data"));
    fill(second, 'b');
    fill(first, 'c');
    fill(second, 'd');
    close_store(first);
    close_store(second);

    second = open_store(in_dir("data"));
    ck_assert_int_eq(count(second, 'b') + count(second, 'd'), 2 * KEYS);
    ck_assert_int_eq(count(second, 'a') + count(second, 'c'), 0);
    close_store(second);
    first = open_store(in_dir("data.old"));
    ck_assert_int_eq(count(first, 'a') + count(first, 'c'), 2 * KEYS);
    close_store(first);
}

TEST(relative_path_after_a_change_of_directory)
{
    char before[4096];
    must(getcwd(before, sizeof before) != NULL && chdir(dir.path) == 0);
    struct varve_db *db = open_store("store/");
    must(chdir("/") == 0);
    fill(db, 'a');
    close_store(db);
    must(chdir(in_dir("store")) == 0);
    db = open_store(".");
    ck_assert_int_eq(count(db, 'a'), KEYS);
    must(chdir(before) == 0);
    close_store(db);
    must(symlink(in_dir("store"), in_dir("link")) == 0);
    db = open_store(in_dir("link//"));
    ck_assert_int_eq(count(db, 'a'), KEYS);
    ck_assert_int_eq(try_open(in_dir("store"), &db, NULL), VARVE_LOCKED);
    close_store(db);
}

TEST(removed_lock_file_still_excludes_others)
{
    struct varve_db *second = NULL;
    struct varve_db *db = open_store(in_dir("store"));
    must(unlink(in_dir("store/LOCK")) == 0);
    ck_assert_int_eq(try_open(in_dir("store"), &second, NULL), VARVE_LOCKED);
    ck_assert_int_eq(varve_destroy(in_dir("store"), NULL), VARVE_LOCKED);
    ck_assert_int_eq(varve_verify(in_dir("store"), NULL, NULL, NULL, NULL), VARVE_LOCKED);
    ck_assert(exists("store/CURRENT") && !exists("store/LOCK"));
    must(mkdir(in_dir("store/LOCK"), 0700) == 0);
    ck_assert_int_eq(try_open(in_dir("store"), &second, NULL), VARVE_INVALID);
    ck_assert_int_eq(varve_verify(in_dir("store"), NULL, NULL, NULL, NULL), VARVE_LOCKED);
    must(rmdir(in_dir("store/LOCK")) == 0);
    close_store(db);
    close_store(open_store(in_dir("store")));
}

static void note_line(void *context, enum varve_log_level level, const char *text)
{
    if (level <= VARVE_LOG_WARNING)
        snprintf(context, 600, "%s", text);
}

/* Opens a store, changes its files with the shell command, and lets the store check them. */
static struct varve_db *open_and_change(const char *name, const char *shell, char log_text[600])
{
    struct varve_options options;
    struct varve_db *db = NULL;
    char command[1000];
    log_text[0] = '\0';
    rig_options(&options);
    options.log = note_line;
    options.log_context = log_text;
    must_ok(db_open(in_dir(name), &options, env_posix(), true, &db, NULL));
    snprintf(command, sizeof command, "cd '%s' && %s", dir.path, shell);
    must(system(command) == 0);
    db_idle(db);
    return db;
}

TEST(removed_and_moved_files_are_reported)
{
    char log_text[600];
    struct varve_db *db = open_and_change("quiet", "true", log_text);
    ck_assert_str_eq(log_text, "");
    close_store(db);
    db = open_and_change("unlocked", "rm unlocked/LOCK", log_text);
    ck_assert(strstr(log_text, "LOCK was removed") != NULL);
    close_store(db);
    db = open_and_change("moved", "mv moved elsewhere && mkdir moved", log_text);
    ck_assert(strstr(log_text, "moved while in use") != NULL);
    rig_put(db, "a", "1", VARVE_SYNC_ON);
    close_store(db);

    /* Each command damages CURRENT or the manifest. Unless the open store rewrites them, the next
     * open finds no store or an older state. */
    const char *const losses[] = {"rm lost/CURRENT", "rm lost/manifest-*",
                                  "for f in lost/manifest-*; do head -c 60 $f > x; cp x $f; done"};
    for (size_t i = 0; i < sizeof losses / sizeof losses[0]; i++) {
        db = open_and_change("lost", losses[i], log_text);
        ck_assert(strstr(log_text, "both were rewritten") != NULL);
        must(unlink(in_dir("lost/CURRENT")) == 0);
        close_store(db);
    }
    close_store(open_store(in_dir("lost")));

    /* The directory is gone, so any write acknowledged now would be lost when the process exits. */
    db = open_and_change("removed", "rm -r removed", log_text);
    ck_assert(strstr(log_text, "removed while in use") != NULL);
    ck_assert_int_eq(varve_delete(db, varve_slice_str("a"), VARVE_SYNC_ON, NULL), VARVE_READ_ONLY);
    db_abandon(db);
}

static void ignore(struct varve_write_receiver *receiver, struct varve_write_request *list)
{
    (void)receiver;
    (void)list;
}

/* Runs in a forked child and uses the parent's store. Each call must be refused without blocking.
 * Returns the child's exit status: 0 if all calls were refused. */
static int child_calls(struct varve_db *db, struct varve_iterator *it, struct varve_value *value,
                       const struct varve_snapshot *snapshot)
{
    const struct varve_slice key = varve_slice_str("a00000");
    struct varve_write_receiver receiver = {.deliver = ignore};
    struct varve_batch *batch = NULL;
    struct varve_value other = {0};
    struct varve_iterator *other_it = NULL;
    const struct varve_snapshot *other_snapshot = NULL;
    char path[300];

    must_ok(varve_batch_new(&batch));
    must_ok(varve_batch_put(batch, key, key));
    struct varve_write_request request = {.batch = batch, .receiver = &receiver};
    snprintf(path, sizeof path, "%s/copy", dir.path);
    const enum varve_status calls[] = {
        varve_put(db, key, key, VARVE_SYNC_ON, NULL),
        varve_delete(db, key, VARVE_SYNC_OFF, NULL),
        varve_write_async(db, &request),
        varve_get(db, key, NULL, &other),
        varve_get_with(db, key, NULL, VARVE_GET_CACHED, &other),
        varve_snapshot_acquire(db, &other_snapshot),
        varve_iterator_new(db, NULL, &other_it),
        varve_iterator_next(it),
        varve_iterator_prev(it),
        varve_iterator_seek_first(it),
        varve_flush(db, true),
        varve_compact(db, true),
        varve_checkpoint(db, path, NULL),
        varve_backup_create(db, path, 0, NULL, NULL),
    };
    for (size_t i = 0; i < sizeof calls / sizeof calls[0]; i++)
        if (calls[i] != VARVE_CLOSED)
            return (int)i + 1;
    varve_write_async_list(db, &request);
    struct varve_stats stats = rig_stats(db);
    varve_interrupt(db);
    varve_value_release(value);
    varve_snapshot_release(db, snapshot);
    varve_iterator_free(it);
    if (request.status != VARVE_CLOSED || stats.state != VARVE_STATE_READ_ONLY)
        return 100;
    return varve_close(db) == VARVE_CLOSED ? 0 : 101;
}

TEST(forked_child_is_refused)
{
    struct varve_value value = {0};
    struct varve_iterator *it = NULL;
    const struct varve_snapshot *snapshot = NULL;
    struct varve_db *db = open_store(in_dir("store"));
    fill(db, 'a');
    must_ok(varve_get(db, varve_slice_str("a00007"), NULL, &value));
    must_ok(varve_snapshot_acquire(db, &snapshot));
    must_ok(varve_iterator_new(db, NULL, &it));
    must_ok(varve_iterator_seek_first(it));
    pid_t child = fork();
    if (child == 0) {
        alarm(60);
        _exit(child_calls(db, it, &value, snapshot));
    }
    ck_assert_int_eq(child_end(child), 0);
    ck_assert_int_eq(varve_iterator_next(it), VARVE_OK);
    varve_iterator_free(it);
    varve_snapshot_release(db, snapshot);
    varve_value_release(&value);
    fill(db, 'b');
    close_store(db);
    db = open_store(in_dir("store"));
    ck_assert_int_eq(count(db, 'a') + count(db, 'b'), 2 * KEYS);
    close_store(db);
}

/* A forked child inherits its parent's descriptors. The child must not prevent the parent from
 * closing the store, nor another process from opening it after the parent has died. */
TEST(forked_child_holds_no_lock)
{
    int ready[2], hold[2];
    char byte = 0;
    must(pipe(ready) == 0 && pipe(hold) == 0);
    pid_t parent = fork();
    if (parent == 0) {
        struct varve_db *db = NULL;
        must_ok(try_open(in_dir("store"), &db, NULL));
        if (fork() == 0) {
            close(hold[1]);
            must(write(ready[1], "r", 1) == 1);
            _exit(read(hold[0], &byte, 1) == 0 ? 0 : 1); /* blocks until the test ends */
        }
        must(read(ready[0], &byte, 1) == 1);
        _exit(0); /* exits without closing the store, as if it was killed */
    }
    ck_assert_int_eq(child_end(parent), 0);
    struct varve_db *db = open_store(in_dir("store"));
    pid_t child = fork();
    if (child == 0) {
        close(hold[1]);
        _exit(read(hold[0], &byte, 1) == 0 ? 0 : 1);
    }
    close_store(db);
    close_store(open_store(in_dir("store")));
    close(hold[1]);
    ck_assert_int_eq(child_end(child), 0);
    close(hold[0]);
    close(ready[0]);
    close(ready[1]);
}

/* A program closes its standard streams, but still prints to them. So the store must not use the
 * descriptors 0, 1 and 2 for its files. */
TEST(standard_streams_never_reach_store_files)
{
    pid_t child = fork();
    if (child == 0) {
        struct varve_db *db = NULL;
        const char text[] = "a line for somebody who reads the output\n";
        close(0);
        close(1);
        close(2);
        if (try_open(in_dir("store"), &db, NULL) != VARVE_OK)
            _exit(1);
        for (int i = 0; i < KEYS; i++) {
            char key[16];
            snprintf(key, sizeof key, "a%05d", i);
            if (varve_put(db, varve_slice_str(key), varve_slice_str(text), VARVE_SYNC_OFF, NULL) !=
                VARVE_OK)
                _exit(2);
            for (int fd = 0; fd < 3; fd++)
                if (write(fd, text, sizeof text) >= 0 || errno != EBADF)
                    _exit(3);
        }
        _exit(0);
    }
    ck_assert_int_eq(child_end(child), 0);
    struct varve_db *db = open_store(in_dir("store"));
    ck_assert_int_eq(count(db, 'a'), KEYS);
    close_store(db);
}

/* Three stores must all stay readable when the process has only one free file descriptor for their
 * tables. */
TEST(stores_share_scarce_descriptors)
{
    static const char *const names[] = {"one", "two", "three"};
    struct varve_db *stores[3] = {NULL};
    struct rlimit before = {0};
    for (size_t i = 0; i < 3; i++) {
        stores[i] = open_store(in_dir(names[i]));
        fill(stores[i], 'a');
        rig_compact_fully(stores[i]);
        close_store(stores[i]);
    }

    /* Without threads, because a background job might have the one descriptor just then. */
    for (size_t i = 0; i < 3; i++)
        ck_ok(db_open(in_dir(names[i]), NULL, env_posix(), true, &stores[i], NULL));
    int lowest_free = dup(0);
    must(lowest_free >= 0 && close(lowest_free) == 0);
    must(getrlimit(RLIMIT_NOFILE, &before) == 0);
    struct rlimit one_more = {(rlim_t)lowest_free + 1, before.rlim_max};
    must(setrlimit(RLIMIT_NOFILE, &one_more) == 0);
    int found = 0;
    for (size_t i = 0; i < 6; i++)
        found += count(stores[i % 3], 'a');
    must(setrlimit(RLIMIT_NOFILE, &before) == 0);
    ck_assert_int_eq(found, 6 * KEYS);
    for (size_t i = 0; i < 3; i++)
        close_store(stores[i]);
}

TEST(files_of_other_engines_are_not_changed)
{
    struct varve_db *db = NULL;
    struct varve_error error = {0};
    must(mkdir(in_dir("other"), 0755) == 0);
    touch("other/CURRENT", "MANIFEST-000005\n");
    touch("other/000004.sst", "keys and values");
    ck_assert_int_eq(try_open(in_dir("other"), &db, &error), VARVE_UNSUPPORTED);
    ck_assert(strstr(error.text, "LevelDB or RocksDB") != NULL);
    ck_assert_int_eq(varve_destroy(in_dir("other"), &error), VARVE_UNSUPPORTED);
    ck_assert_int_eq(varve_verify(in_dir("other"), NULL, NULL, NULL, &error), VARVE_UNSUPPORTED);
    ck_assert(strstr(error.text, "LevelDB or RocksDB") != NULL);
    ck_assert(exists("other/CURRENT") && exists("other/000004.sst") && !exists("other/LOCK"));

    must(unlink(in_dir("other/CURRENT")) == 0); /* only the foreign table is left */
    ck_assert_int_eq(varve_destroy(in_dir("other"), &error), VARVE_NOT_FOUND);
    ck_assert(exists("other/000004.sst") && !exists("other/LOCK"));
    must(unlink(in_dir("other/000004.sst")) == 0);
    ck_assert_int_eq(varve_destroy(in_dir("other"), &error), VARVE_OK);
    ck_assert(!exists("other"));
}

/* Other users might create links in the backup directory. A backup must not follow them. */
TEST(backup_follows_no_symbolic_links)
{
    struct varve_error error = {0};
    struct varve_db *other = open_store(in_dir("other"));
    fill(other, 'o');
    close_store(other);
    struct varve_db *db = open_store(in_dir("store"));
    fill(db, 'a');
    must(mkdir(in_dir("backups"), 0755) == 0);
    must(symlink(in_dir("other"), in_dir("backups/one.partial")) == 0);
    ck_assert_int_eq(varve_backup_create(db, in_dir("backups/one"), 0, NULL, &error), VARVE_IO);

    must(mkdir(in_dir("backups/two.partial"), 0755) == 0);
    must(link(in_dir("other/CURRENT"), in_dir("backups/two.partial/STAGED")) == 0); /* a leftover */
    must(symlink(in_dir("other/CURRENT"), in_dir("backups/two.partial/CURRENT.tmp")) == 0);
    must(link(in_dir("other/CURRENT"), in_dir("backups/two.partial/BACKUP.tmp")) == 0);
    must(symlink(in_dir("elsewhere"), in_dir("backups/two.partial/LOCK")) == 0);
    ck_assert_int_eq(varve_backup_create(db, in_dir("backups/two"), 0, NULL, &error), VARVE_IO);
    ck_assert(!exists("elsewhere"));
    must(unlink(in_dir("backups/two.partial/LOCK")) == 0);
    ck_assert_int_eq(varve_backup_create(db, in_dir("backups/two"), 0, NULL, &error), VARVE_OK);
    ck_assert_int_eq(varve_backup_verify(in_dir("backups/two"), NULL, &error), VARVE_OK);
    close_store(db);
    other = open_store(in_dir("other"));
    ck_assert_int_eq(count(other, 'o'), KEYS);
    close_store(other);
}

/* If only CURRENT is lost, the error message includes the line that CURRENT must contain. */
TEST(lost_current_can_be_restored)
{
    static const char *const losses[] = {"rm store/CURRENT", "truncate -s 0 store/CURRENT"};
    struct varve_error error = {0};
    struct varve_db *db = open_store(in_dir("store"));
    fill(db, 'a');
    close_store(db);
    must(chdir(dir.path) == 0);
    for (size_t i = 0; i < sizeof losses / sizeof losses[0]; i++) {
        must(system(losses[i]) == 0);
        ck_assert_int_eq(try_open("store", &db, &error), VARVE_CORRUPT);
        const char *line = strstr(error.text, "varve 1 manifest-");
        ck_assert_msg(line != NULL, "%s", error.text);
        FILE *file = fopen("store/CURRENT", "w");
        must(file != NULL && fprintf(file, "%s\n", line) > 0 && fclose(file) == 0);
        db = open_store("store");
        ck_assert_int_eq(count(db, 'a'), KEYS);
        close_store(db);
    }
    must(chdir("/") == 0);
}

/* Recovery saves the torn tail of the log in lost/. If lost/ is a symbolic link, opening the store
 * must fail. */
TEST(recovery_follows_no_symbolic_links)
{
    struct varve_options options;
    struct varve_error error = {0};
    struct varve_db *db = NULL;
    struct buf log = {0};
    rig_options(&options);
    must_ok(db_open(in_dir("store"), &options, env_posix(), true, &db, NULL));
    rig_put(db, "a", "kept", VARVE_SYNC_ON);
    rig_put(db, "b", "torn", VARVE_SYNC_OFF);
    db_abandon(db);
    const char *path = in_dir("store/000001.wal");
    must_ok(env_read_file(env_posix(), path, (size_t)64 << 20, &log));
    uint8_t *value = memmem(log.data, log.size, "torn", 4);
    must(value != NULL);
    struct env_file *file = NULL;
    must_ok(env_open(env_posix(), path, ENV_OPEN_WRITE, &file));
    must_ok(env_file_write(file, (uint64_t)(value - log.data), varve_slice_of("TORN", 4)));
    must_ok(env_file_close(file));
    buf_deinit(&log);

    must(mkdir(in_dir("elsewhere"), 0755) == 0);
    must(symlink(in_dir("elsewhere"), in_dir("store/lost")) == 0);
    ck_assert_int_eq(try_open(in_dir("store"), &db, &error), VARVE_IO);
    must(rmdir(in_dir("elsewhere")) == 0); /* succeeds only if nothing was written there */
    must(unlink(in_dir("store/lost")) == 0);
    db = open_store(in_dir("store"));
    rig_expect_value(db, "a", "kept");
    rig_expect_absent(db, "b");
    ck_assert(exists("store/lost"));
    close_store(db);
}

/* Opening a store must fail if CURRENT is a named pipe. Reading the pipe would block forever. */
TEST(named_pipes_do_not_block)
{
    struct varve_db *db = NULL;
    struct varve_error error = {0};
    close_store(open_store(in_dir("store")));
    must(unlink(in_dir("store/CURRENT")) == 0 && mkfifo(in_dir("store/CURRENT"), 0600) == 0);
    ck_assert_int_eq(try_open(in_dir("store"), &db, &error), VARVE_IO);
    ck_assert(strstr(error.text, "not a regular file") != NULL);
}

TEST(errors_name_the_reason)
{
    struct varve_db *db = NULL;
    struct varve_error error = {0};
    touch("file", "");
    ck_assert_int_eq(try_open(in_dir("file/store"), &db, &error), VARVE_IO);
    ck_assert(strstr(error.text, "Not a directory") != NULL);
    ck_assert_int_eq(try_open(in_dir("none/store"), &db, &error), VARVE_NOT_FOUND);
    ck_assert(strstr(error.text, "parent directory does not exist") != NULL);
    close_store(open_store(in_dir("store")));
    must(unlink(in_dir("store/LOCK")) == 0 && symlink("elsewhere", in_dir("store/LOCK")) == 0);
    ck_assert_int_eq(try_open(in_dir("store"), &db, &error), VARVE_IO);
    ck_assert(strstr(error.text, "symbolic link") != NULL);
    ck_assert(!exists("store/elsewhere"));
}

/* A new store's directory entry is durable before the first write, with or without trailing slashes
 * in the path. */
TEST(name_of_a_new_store_is_durable)
{
    static const char *const paths[] = {"/store", "/store/", "/store//"};
    for (size_t i = 0; i < sizeof paths / sizeof paths[0]; i++)
        for (int made = 0; made < 2; made++) {
            struct crash_env *crash = crash_env_new(1);
            struct varve_options options;
            struct varve_db *db = NULL;
            rig_options(&options);
            if (made == 1) /* the directory exists, but its parent was never synced */
                must_ok(env_make_dir(crash_env_env(crash), "/store"));
            must_ok(db_open(paths[i], &options, crash_env_env(crash), true, &db, NULL));
            rig_put(db, "a", "1", VARVE_SYNC_ON);
            struct crash_env *image = crash_env_copy_after_power_cut(crash, 1, CRASH_LOSE_UNSYNCED);
            db_abandon(db);
            db = rig_open(crash_env_env(image), &options);
            rig_expect_value(db, "a", "1");
            db_abandon(db);
            crash_env_free(image);
            crash_env_free(crash);
        }
}

/* Makes `operations` fail with `fault` from the k-th call on, as if files had disappeared or
 * appeared. Reads and writes of an existing key may succeed or fail, but must not pass the fault on
 * as a normal result such as "key not found". Returns true if a fault was injected. */
static bool outcomes_hold(unsigned operations, enum varve_status fault, uint64_t k)
{
    struct varve_options options;
    struct crash_env *crash = crash_env_new(1);
    struct fault_env *faults = fault_env_new(crash_env_env(crash));
    const struct fault_rule rule = {
        .operations = operations, .nth_call = k, .is_permanent = true, .status = fault};
    char value[2000];
    memset(value, 'v', sizeof value);
    rig_options(&options);
    struct varve_db *db = rig_open(fault_env_env(faults), &options);
    fill(db, 'a');
    rig_flush(db);
    fault_env_set_rule(faults, &rule);
    for (int i = 0; i < KEYS; i++) {
        char key[16];
        struct varve_value got = {0};
        snprintf(key, sizeof key, "a%05d", i);
        const enum varve_status outcomes[] = {
            varve_get(db, varve_slice_str(key), NULL, &got),
            varve_put(db, varve_slice_str("large"), varve_slice_of(value, sizeof value),
                      VARVE_SYNC_OFF, NULL),
            varve_delete(db, varve_slice_str(key), VARVE_SYNC_ON, NULL),
        };
        varve_value_release(&got);
        for (size_t o = 0; o < sizeof outcomes / sizeof outcomes[0]; o++)
            ck_assert_msg((int)outcomes[o] <= 0 || outcomes[o] == VARVE_BUSY,
                          "%s from call %llu on: call %zu of key %d returns %s",
                          varve_status_name(fault), (unsigned long long)k, o, i,
                          varve_status_name(outcomes[o]));
    }
    bool reached = fault_env_selected_calls(faults) > 0;
    fault_env_set_rule(faults, NULL);
    db_abandon(db);
    fault_env_free(faults);
    crash_env_free(crash);
    return reached;
}

TEST(missing_files_are_never_missing_keys)
{
    for (uint64_t k = 1; k < 200 && outcomes_hold(FAULT_ANY, VARVE_NOT_FOUND, k); k += 1 + k / 8)
        ;
    const unsigned makes = FAULT_OPEN | FAULT_RENAME;
    for (uint64_t k = 1; k < 200 && outcomes_hold(makes, VARVE_EXISTS, k); k += 1 + k / 8)
        ;
}

int main(void)
{
    return suite_run(setup, teardown);
}
