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
#include "fixture.h"
#include "must.h"
#include "sizes.h"
#include "suite.h"
#include "tmpdir.h"

#define KEYS 400 /* enough for a few flushes and WAL segments */

static struct tmpdir dir;

static void setup(void)
{
    tmpdir_make(&dir);
}

static void teardown(void)
{
    tmpdir_remove(&dir);
}

/* Returns a path in the temporary directory of the running test. */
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

/* Puts KEYS keys that begin with `letter`, such as a00007. Every fiftieth put is synced. */
static void put_keys(struct varve_db *db, char letter)
{
    char key[16], value[200];
    memset(value, letter, sizeof value);
    value[sizeof value - 1] = '\0';
    for (int i = 0; i < KEYS; i++) {
        snprintf(key, sizeof key, "%c%05d", letter, i);
        rig_put(db, key, value, i % 50 == 0 ? VARVE_SYNC_ON : VARVE_SYNC_OFF);
    }
}

/* Returns how many of the keys that put_keys writes for `letter` exist in the store. */
static int count_keys(struct varve_db *db, char letter)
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

static void write_file(const char *name, const char *content)
{
    FILE *file = fopen(in_dir(name), "w");
    must(file != NULL && fputs(content, file) >= 0 && fclose(file) == 0);
}

static bool exists(const char *name)
{
    return access(in_dir(name), F_OK) == 0;
}

static int wait_for_exit_status(pid_t child)
{
    int how = -1;
    must(child > 0 && waitpid(child, &how, 0) == child);
    ck_assert_msg(WIFEXITED(how), "the child died of signal %d", WTERMSIG(how));
    return WEXITSTATUS(how);
}

/* Runs a shell command in the test's directory. */
static void run_shell(const char *command)
{
    char line[1000];
    snprintf(line, sizeof line, "cd '%s' && %s", dir.path, command);
    must(system(line) == 0);
}

/* Opens a store without threads. It checks its directory only when the test calls db_idle. */
static struct varve_db *open_stepped(const char *path, const struct varve_options *options)
{
    struct varve_db *db = NULL;
    ck_ok(db_open(path, options, env_posix(), /* stepped */ true, &db, NULL));
    return db;
}

/*
 * The directory's path changes.
 */

/* A store reaches its files through a descriptor of its directory, not by their paths. */
TEST(open_store_that_is_renamed_never_writes_into_the_one_that_takes_its_path)
{
    struct varve_db *renamed = open_store(in_dir("data"));
    put_keys(renamed, 'a');

    must(rename(in_dir("data"), in_dir("data.old")) == 0);
    struct varve_db *successor = open_store(in_dir("data"));
    put_keys(successor, 'x');
    put_keys(renamed, 'b');
    put_keys(successor, 'y');
    close_store(renamed);
    close_store(successor);

    successor = open_store(in_dir("data"));
    ck_assert_int_eq(count_keys(successor, 'x') + count_keys(successor, 'y'), 2 * KEYS);
    ck_assert_int_eq(count_keys(successor, 'a') + count_keys(successor, 'b'), 0);
    close_store(successor);
    renamed = open_store(in_dir("data.old"));
    ck_assert_int_eq(count_keys(renamed, 'a') + count_keys(renamed, 'b'), 2 * KEYS);
    close_store(renamed);
}

TEST(store_opened_by_a_relative_path_survives_a_change_of_the_working_directory)
{
    char original_dir[4096];
    must(getcwd(original_dir, sizeof original_dir) != NULL && chdir(dir.path) == 0);
    struct varve_db *db = open_store("store/");

    must(chdir("/") == 0);
    put_keys(db, 'a');
    close_store(db);

    must(chdir(in_dir("store")) == 0);
    db = open_store(".");
    ck_assert_int_eq(count_keys(db, 'a'), KEYS);
    must(chdir(original_dir) == 0);
    close_store(db);
}

TEST(store_opened_through_a_symbolic_link_is_locked_under_its_real_path_too)
{
    struct varve_db *db = open_store(in_dir("store")), *second = NULL;
    put_keys(db, 'a');
    close_store(db);
    must(symlink(in_dir("store"), in_dir("link")) == 0);

    db = open_store(in_dir("link//"));

    ck_assert_int_eq(count_keys(db, 'a'), KEYS);
    ck_status(try_open(in_dir("store"), &second, NULL), VARVE_LOCKED);
    close_store(db);
}

/*
 * Files are removed while the store is open.
 */

/* People remove a lock file that they think is stale. So the store locks its directory as well. */
TEST(store_stays_locked_after_its_lock_file_is_removed)
{
    struct varve_db *db = open_store(in_dir("store")), *second = NULL;

    must(unlink(in_dir("store/LOCK")) == 0);

    ck_status(try_open(in_dir("store"), &second, NULL), VARVE_LOCKED);
    ck_status(varve_destroy(in_dir("store"), NULL), VARVE_LOCKED);
    ck_status(varve_verify(in_dir("store"), NULL, NULL, NULL, NULL), VARVE_LOCKED);
    ck_assert(exists("store/CURRENT") && !exists("store/LOCK")); /* they have changed nothing */
    close_store(db);
    close_store(open_store(in_dir("store")));
}

TEST(directory_in_place_of_the_lock_file_lets_nobody_into_an_open_store)
{
    struct varve_db *db = open_store(in_dir("store")), *second = NULL;

    must(unlink(in_dir("store/LOCK")) == 0);
    must(mkdir(in_dir("store/LOCK"), 0700) == 0);

    /* An open refuses any store whose LOCK is a directory, before it tries to lock it. */
    ck_status(try_open(in_dir("store"), &second, NULL), VARVE_INVALID);
    ck_status(varve_verify(in_dir("store"), NULL, NULL, NULL, NULL), VARVE_LOCKED);
    must(rmdir(in_dir("store/LOCK")) == 0);
    close_store(db);
    close_store(open_store(in_dir("store")));
}

static char last_warning[600];

static void note_warning(void *context, enum varve_log_level level, const char *text)
{
    if (level <= VARVE_LOG_WARNING)
        snprintf(last_warning, sizeof last_warning, "%s", text);
}

/* Opens "store" without threads, and lets it fill `last_warning`. */
static struct varve_db *open_store_noting_warnings(void)
{
    struct varve_options options;
    rig_options(&options);
    options.log = note_warning;
    last_warning[0] = '\0';
    return open_stepped(in_dir("store"), &options);
}

TEST(check_of_an_untouched_directory_logs_no_warning)
{
    struct varve_db *db = open_store_noting_warnings();

    db_idle(db); /* checks the directory */

    ck_assert_str_eq(last_warning, "");
    close_store(db);
}

TEST(removed_lock_file_is_reported_in_the_log)
{
    struct varve_db *db = open_store_noting_warnings();

    run_shell("rm store/LOCK");
    db_idle(db); /* checks the directory */

    ck_assert_ptr_nonnull(strstr(last_warning, "LOCK was removed"));
    close_store(db);
}

TEST(moved_directory_is_reported_in_the_log_and_still_takes_writes)
{
    struct varve_db *db = open_store_noting_warnings();

    run_shell("mv store elsewhere && mkdir store");
    db_idle(db); /* checks the directory */

    ck_assert_ptr_nonnull(strstr(last_warning, "moved while in use"));
    rig_put(db, "a", "1", VARVE_SYNC_ON);
    close_store(db);
}

static const struct file_loss {
    const char *name;
    const char *command;
} metadata_losses[] = {
    {"CURRENT is removed", "rm store/CURRENT"},
    {"the manifest is removed", "rm store/manifest-*"},
    {"the manifest is cut short", "for f in store/manifest-*; do head -c 60 $f > x; cp x $f; done"},
};

/* Otherwise the next open would find no store, or an older state of it. */
TEST_EACH(open_store_rewrites_current_and_the_manifest_if_one_is_lost, loss, metadata_losses)
{
    struct varve_db *db = open_store_noting_warnings();

    run_shell(loss->command);
    db_idle(db); /* checks the directory */
    ck_assert_ptr_nonnull(strstr(last_warning, "both were rewritten"));

    run_shell("rm store/CURRENT"); /* the close checks once more */
    close_store(db);
    close_store(open_store(in_dir("store")));
}

/* A write to a removed file would be acknowledged, and then lost when the process exits. */
TEST(store_whose_directory_is_removed_reports_that_and_becomes_read_only)
{
    struct varve_db *db = open_store_noting_warnings();

    run_shell("rm -r store");
    db_idle(db); /* checks the directory */

    ck_assert_ptr_nonnull(strstr(last_warning, "removed while in use"));
    ck_status(varve_delete(db, varve_slice_str("a"), VARVE_SYNC_ON, NULL), VARVE_READ_ONLY);
    db_abandon(db);
}

/*
 * Forks and file descriptors.
 */

static void ignore_results(struct varve_write_receiver *receiver, struct varve_write_request *list)
{
    (void)receiver;
    (void)list;
}

/* Runs in a forked child, and makes every kind of call on its parent's store. Aborts unless each is
 * refused. The calls that only release something must return without harm. */
static void expect_every_call_refused(struct varve_db *db, struct varve_iterator *it,
                                      struct varve_value *value,
                                      const struct varve_snapshot *snapshot)
{
    const struct varve_slice key = varve_slice_str("a00000");
    struct varve_write_receiver receiver = {.deliver = ignore_results};
    struct varve_batch *batch = NULL;
    struct varve_value new_value = {0};
    struct varve_iterator *new_it = NULL;
    const struct varve_snapshot *new_snapshot = NULL;
    must_ok(varve_batch_new(&batch));
    must_ok(varve_batch_put(batch, key, key));
    struct varve_write_request request = {.batch = batch, .receiver = &receiver};

    must(varve_put(db, key, key, VARVE_SYNC_ON, NULL) == VARVE_CLOSED);
    must(varve_delete(db, key, VARVE_SYNC_OFF, NULL) == VARVE_CLOSED);
    must(varve_write_async(db, &request) == VARVE_CLOSED);
    must(varve_get(db, key, NULL, &new_value) == VARVE_CLOSED);
    must(varve_get_with(db, key, NULL, VARVE_GET_CACHED, &new_value) == VARVE_CLOSED);
    must(varve_snapshot_acquire(db, &new_snapshot) == VARVE_CLOSED);
    must(varve_iterator_new(db, NULL, &new_it) == VARVE_CLOSED);
    must(varve_iterator_next(it) == VARVE_CLOSED);
    must(varve_iterator_prev(it) == VARVE_CLOSED);
    must(varve_iterator_seek_first(it) == VARVE_CLOSED);
    must(varve_flush(db, /* wait */ true) == VARVE_CLOSED);
    must(varve_compact(db, /* wait */ true) == VARVE_CLOSED);
    must(varve_checkpoint(db, in_dir("copy"), NULL) == VARVE_CLOSED);
    must(varve_backup_create(db, in_dir("copy"), /* flags */ 0, NULL, NULL) == VARVE_CLOSED);
    varve_write_async_list(db, &request);
    must(request.status == VARVE_CLOSED);
    must(rig_stats(db).state == VARVE_STATE_READ_ONLY);

    varve_interrupt(db);
    varve_value_release(value);
    varve_snapshot_release(db, snapshot);
    varve_iterator_free(it);
    must(varve_close(db) == VARVE_CLOSED);
}

/* A child has the store's memory and files, but not its threads. A call that went ahead there could
 * wait forever for a lock, or write into the parent's files. */
TEST(forked_child_is_refused_every_call_and_leaves_the_parents_store_intact)
{
    struct varve_value value = {0};
    struct varve_iterator *it = NULL;
    const struct varve_snapshot *snapshot = NULL;
    struct varve_db *db = open_store(in_dir("store"));
    put_keys(db, 'a');
    must_ok(varve_get(db, varve_slice_str("a00007"), NULL, &value));
    must_ok(varve_snapshot_acquire(db, &snapshot));
    must_ok(varve_iterator_new(db, NULL, &it));
    must_ok(varve_iterator_seek_first(it));

    const pid_t child = fork();
    if (child == 0) {
        alarm(60); /* kills the child if a call blocks */
        expect_every_call_refused(db, it, &value, snapshot);
        _exit(EXIT_SUCCESS);
    }
    ck_assert_int_eq(wait_for_exit_status(child), EXIT_SUCCESS);

    ck_ok(varve_iterator_next(it));
    varve_iterator_free(it);
    varve_snapshot_release(db, snapshot);
    varve_value_release(&value);
    put_keys(db, 'b');
    close_store(db);
    db = open_store(in_dir("store"));
    ck_assert_int_eq(count_keys(db, 'a') + count_keys(db, 'b'), 2 * KEYS);
    close_store(db);
}

enum { READ_END, WRITE_END };

/* Keeps a forked child alive until the test closes the pipe's write end. */
[[noreturn]] static void exit_when_pipe_is_closed(const int pipe_ends[2])
{
    char byte = 0;
    close(pipe_ends[WRITE_END]);
    _exit(read(pipe_ends[READ_END], &byte, 1) == 0 ? EXIT_SUCCESS : EXIT_FAILURE);
}

/* A forked child inherits its parent's descriptors, and with them it would inherit the lock. */
TEST(surviving_child_of_a_dead_process_does_not_keep_the_store_locked)
{
    int child_started[2], test_ended[2];
    char byte = 0;
    must(pipe(child_started) == 0 && pipe(test_ended) == 0);

    const pid_t owner = fork();
    if (owner == 0) {
        struct varve_db *db = NULL;
        must_ok(try_open(in_dir("store"), &db, NULL));
        if (fork() == 0) {
            must(write(child_started[WRITE_END], "s", 1) == 1);
            exit_when_pipe_is_closed(test_ended);
        }
        must(read(child_started[READ_END], &byte, 1) == 1);
        _exit(EXIT_SUCCESS); /* without closing the store, as if it were killed */
    }
    ck_assert_int_eq(wait_for_exit_status(owner), EXIT_SUCCESS);

    close_store(open_store(in_dir("store")));
    for (int end = READ_END; end <= WRITE_END; end++) {
        close(child_started[end]);
        close(test_ended[end]);
    }
}

/* A forked child inherits its parent's descriptors, and with them it would inherit the lock. */
TEST(store_can_be_closed_and_reopened_while_a_forked_child_lives)
{
    int test_ended[2];
    must(pipe(test_ended) == 0);
    struct varve_db *db = open_store(in_dir("store"));
    const pid_t child = fork();
    if (child == 0)
        exit_when_pipe_is_closed(test_ended);

    close_store(db);

    close_store(open_store(in_dir("store")));
    close(test_ended[WRITE_END]);
    ck_assert_int_eq(wait_for_exit_status(child), EXIT_SUCCESS);
    close(test_ended[READ_END]);
}

/* A program may close its standard streams, and still print to them. If the store had got the
 * descriptors 0, 1 or 2 for its files, that text would end up in them. */
TEST(store_never_uses_the_descriptors_of_closed_standard_streams)
{
    enum { OPEN_FAILED = 1, PUT_FAILED, STREAM_WAS_OPEN }; /* the child's exit statuses */
    const char text[] = "a line for somebody who reads the output\n";

    const pid_t child = fork();
    if (child == 0) {
        struct varve_db *db = NULL;
        for (int fd = STDIN_FILENO; fd <= STDERR_FILENO; fd++)
            close(fd);
        if (try_open(in_dir("store"), &db, NULL) != VARVE_OK)
            _exit(OPEN_FAILED);
        for (int i = 0; i < KEYS; i++) {
            char key[16];
            snprintf(key, sizeof key, "a%05d", i);
            if (varve_put(db, varve_slice_str(key), varve_slice_str(text), VARVE_SYNC_OFF, NULL) !=
                VARVE_OK)
                _exit(PUT_FAILED);
            for (int fd = STDIN_FILENO; fd <= STDERR_FILENO; fd++)
                if (write(fd, text, sizeof text) >= 0 || errno != EBADF)
                    _exit(STREAM_WAS_OPEN);
        }
        _exit(EXIT_SUCCESS);
    }

    ck_assert_int_eq(wait_for_exit_status(child), EXIT_SUCCESS);
    struct varve_db *db = open_store(in_dir("store"));
    ck_assert_int_eq(count_keys(db, 'a'), KEYS);
    close_store(db);
}

/* Returns the limit as it was, which the caller sets again. */
static struct rlimit allow_only_one_more_descriptor(void)
{
    struct rlimit usual = {0};
    const int lowest_free = dup(STDIN_FILENO);
    must(lowest_free >= 0 && close(lowest_free) == 0);
    must(getrlimit(RLIMIT_NOFILE, &usual) == 0);
    const struct rlimit one_more = {(rlim_t)lowest_free + 1, usual.rlim_max};
    must(setrlimit(RLIMIT_NOFILE, &one_more) == 0);
    return usual;
}

/* A store that finds no descriptor for a table makes all stores of the process close one. */
TEST(three_stores_stay_readable_with_one_descriptor_for_all_their_tables)
{
    enum { STORES = 3, ROUNDS = 2 };
    static const char *const names[STORES] = {"one", "two", "three"};
    struct varve_db *stores[STORES] = {NULL};
    for (size_t i = 0; i < STORES; i++) {
        stores[i] = open_store(in_dir(names[i]));
        put_keys(stores[i], 'a');
        rig_compact_fully(stores[i]);
        close_store(stores[i]);
    }
    for (size_t i = 0; i < STORES; i++) /* without threads, whose jobs might take the descriptor */
        stores[i] = open_stepped(in_dir(names[i]), NULL);

    const struct rlimit usual_limit = allow_only_one_more_descriptor();
    int found = 0;
    for (int round = 0; round < ROUNDS; round++)
        for (size_t i = 0; i < STORES; i++)
            found += count_keys(stores[i], 'a');
    must(setrlimit(RLIMIT_NOFILE, &usual_limit) == 0);

    ck_assert_int_eq(found, ROUNDS * STORES * KEYS);
    for (size_t i = 0; i < STORES; i++)
        close_store(stores[i]);
}

/*
 * Foreign files and links.
 */

/* LevelDB and RocksDB also have files named CURRENT, LOCK and *.sst. */
TEST(directory_of_leveldb_or_rocksdb_is_refused_by_name_and_left_unchanged)
{
    struct varve_db *db = NULL;
    struct varve_error open_error = {0}, verify_error = {0};
    must(mkdir(in_dir("other"), 0755) == 0);
    write_file("other/CURRENT", "MANIFEST-000005\n");
    write_file("other/000004.sst", "keys and values");

    ck_status(try_open(in_dir("other"), &db, &open_error), VARVE_UNSUPPORTED);
    ck_status(varve_destroy(in_dir("other"), NULL), VARVE_UNSUPPORTED);
    ck_status(varve_verify(in_dir("other"), NULL, NULL, NULL, &verify_error), VARVE_UNSUPPORTED);

    ck_assert_ptr_nonnull(strstr(open_error.text, "LevelDB or RocksDB"));
    ck_assert_ptr_nonnull(strstr(verify_error.text, "LevelDB or RocksDB"));
    ck_assert(exists("other/CURRENT") && exists("other/000004.sst") && !exists("other/LOCK"));
}

/* Without a manifest or a CURRENT of varve, a table may belong to another database. */
TEST(destroy_keeps_a_lone_table_file_but_removes_an_empty_directory)
{
    struct varve_error error = {0};
    must(mkdir(in_dir("other"), 0755) == 0);
    write_file("other/000004.sst", "keys and values");

    ck_status(varve_destroy(in_dir("other"), &error), VARVE_NOT_FOUND);
    ck_assert(exists("other/000004.sst") && !exists("other/LOCK"));

    must(unlink(in_dir("other/000004.sst")) == 0);
    ck_ok(varve_destroy(in_dir("other"), &error));
    ck_assert(!exists("other"));
}

/* Other users may be able to write to the folder for backups. A backup is built in NAME.partial, so
 * links that they plant there could make it overwrite any file, such as those of "victim". */
TEST(backup_never_writes_through_links_planted_in_its_partial_directory)
{
    const unsigned no_flags = 0;
    struct varve_db *victim = open_store(in_dir("victim"));
    put_keys(victim, 'v');
    close_store(victim);
    struct varve_db *db = open_store(in_dir("store"));
    put_keys(db, 'a');
    must(mkdir(in_dir("backups"), 0755) == 0);

    /* The directory itself is a link. */
    must(symlink(in_dir("victim"), in_dir("backups/one.partial")) == 0);
    ck_status(varve_backup_create(db, in_dir("backups/one"), no_flags, NULL, NULL), VARVE_IO);

    /* Its files are links. That of LOCK fails the backup, and the others are just removed. */
    must(mkdir(in_dir("backups/two.partial"), 0755) == 0);
    must(link(in_dir("victim/CURRENT"), in_dir("backups/two.partial/STAGED")) == 0); /* ours */
    must(symlink(in_dir("victim/CURRENT"), in_dir("backups/two.partial/CURRENT.tmp")) == 0);
    must(link(in_dir("victim/CURRENT"), in_dir("backups/two.partial/BACKUP.tmp")) == 0);
    must(symlink(in_dir("elsewhere"), in_dir("backups/two.partial/LOCK")) == 0);
    ck_status(varve_backup_create(db, in_dir("backups/two"), no_flags, NULL, NULL), VARVE_IO);
    ck_assert(!exists("elsewhere"));
    must(unlink(in_dir("backups/two.partial/LOCK")) == 0);
    ck_ok(varve_backup_create(db, in_dir("backups/two"), no_flags, NULL, NULL));
    ck_ok(varve_backup_verify(in_dir("backups/two"), NULL, NULL));
    close_store(db);

    victim = open_store(in_dir("victim"));
    ck_assert_int_eq(count_keys(victim, 'v'), KEYS);
    close_store(victim);
}

static const struct file_loss current_losses[] = {
    {"CURRENT is removed", "rm store/CURRENT"},
    {"CURRENT is emptied", "truncate -s 0 store/CURRENT"},
};

/* If only CURRENT is lost, the error ends with the line that it must contain. The test does what a
 * user would do with that advice. */
TEST_EACH(lost_current_can_be_restored_from_the_error_message, loss, current_losses)
{
    struct varve_error error = {0};
    struct varve_db *db = open_store(in_dir("store"));
    put_keys(db, 'a');
    close_store(db);
    run_shell(loss->command);

    ck_status(try_open(in_dir("store"), &db, &error), VARVE_CORRUPT);
    const char *line = strstr(error.text, "varve 1 manifest-");
    ck_assert_msg(line != NULL, "%s", error.text);
    FILE *current = fopen(in_dir("store/CURRENT"), "w");
    must(current != NULL && fprintf(current, "%s\n", line) > 0 && fclose(current) == 0);

    db = open_store(in_dir("store"));
    ck_assert_int_eq(count_keys(db, 'a'), KEYS);
    close_store(db);
}

/* Replaces the first occurrence of `old` in a file with other text of the same length. */
static void overwrite_text_in_file(const char *path, const char *old, const char *replacement)
{
    struct buf content = {0};
    struct env_file *file = NULL;
    must_ok(env_read_file(env_posix(), path, /* limit */ MIB(64), &content));
    const uint8_t *at = memmem(content.data, content.size, old, strlen(old));
    must(at != NULL && strlen(replacement) == strlen(old));
    must_ok(env_open(env_posix(), path, ENV_OPEN_WRITE, &file));
    must_ok(env_file_write(file, (uint64_t)(at - content.data), varve_slice_str(replacement)));
    must_ok(env_file_close(file));
    buf_deinit(&content);
}

/* Recovery saves the torn tail of the WAL in the subdirectory "lost". A link there could make it
 * write anywhere. */
TEST(recovery_refuses_to_save_a_torn_tail_through_a_symbolic_link)
{
    struct varve_options options;
    rig_options(&options);
    struct varve_db *db = open_stepped(in_dir("store"), &options);
    rig_put(db, "a", "kept", VARVE_SYNC_ON);
    rig_put(db, "b", "torn", VARVE_SYNC_OFF);
    db_abandon(db);
    overwrite_text_in_file(in_dir("store/000001.wal"), "torn", "TORN");
    must(mkdir(in_dir("elsewhere"), 0755) == 0);
    must(symlink(in_dir("elsewhere"), in_dir("store/lost")) == 0);

    ck_status(try_open(in_dir("store"), &db, NULL), VARVE_IO);
    ck_assert_msg(rmdir(in_dir("elsewhere")) == 0, "something was written through the link");

    /* Without the link, the same recovery succeeds. */
    must(unlink(in_dir("store/lost")) == 0);
    db = open_store(in_dir("store"));
    rig_expect_value(db, "a", "kept");
    rig_expect_absent(db, "b");
    ck_assert(exists("store/lost"));
    close_store(db);
}

/* Reading the pipe would block forever. */
TEST(open_fails_at_once_if_current_is_a_named_pipe)
{
    struct varve_db *db = NULL;
    struct varve_error error = {0};
    close_store(open_store(in_dir("store")));
    must(unlink(in_dir("store/CURRENT")) == 0 && mkfifo(in_dir("store/CURRENT"), 0600) == 0);

    ck_status(try_open(in_dir("store"), &db, &error), VARVE_IO);

    ck_assert_ptr_nonnull(strstr(error.text, "not a regular file"));
}

TEST(open_says_whether_the_parent_is_a_file_or_is_missing)
{
    struct varve_db *db = NULL;
    struct varve_error error = {0};
    write_file("file", "");

    ck_status(try_open(in_dir("file/store"), &db, &error), VARVE_IO);
    ck_assert_ptr_nonnull(strstr(error.text, "Not a directory"));

    ck_status(try_open(in_dir("missing/store"), &db, &error), VARVE_NOT_FOUND);
    ck_assert_ptr_nonnull(strstr(error.text, "parent directory does not exist"));
}

/* Locking creates the file if it is missing, so following the link could create any file. */
TEST(open_refuses_a_lock_file_that_is_a_symbolic_link)
{
    struct varve_db *db = NULL;
    struct varve_error error = {0};
    close_store(open_store(in_dir("store")));
    must(unlink(in_dir("store/LOCK")) == 0 && symlink("elsewhere", in_dir("store/LOCK")) == 0);

    ck_status(try_open(in_dir("store"), &db, &error), VARVE_IO);

    ck_assert_ptr_nonnull(strstr(error.text, "symbolic link"));
    ck_assert(!exists("store/elsewhere"));
}

/*
 * On a simulated disk.
 */

static const struct new_store {
    const char *name;
    const char *path;
    bool has_unsynced_dir; /* somebody has made the directory, but not synced its parent */
} new_stores[] = {
    {"a new directory", RIG_STORE, .has_unsynced_dir = false},
    {"a new directory, with a slash", RIG_STORE "/", .has_unsynced_dir = false},
    {"a new directory, with two slashes", RIG_STORE "//", .has_unsynced_dir = false},
    {"an empty directory", RIG_STORE, .has_unsynced_dir = true},
    {"an empty directory, with a slash", RIG_STORE "/", .has_unsynced_dir = true},
    {"an empty directory, with two slashes", RIG_STORE "//", .has_unsynced_dir = true},
};

/* The open has to sync the parent directory, or the power cut would take the whole store away.
 * Trailing slashes must not mislead it about which directory that is. */
TEST_EACH(first_synced_write_to_a_new_store_survives_a_power_cut, store, new_stores)
{
    struct fixture f;
    fixture_prepare(&f);
    if (store->has_unsynced_dir)
        must_ok(env_make_dir(f.env, RIG_STORE));
    ck_ok(db_open(store->path, &f.options, f.env, /* stepped */ true, &f.db, NULL));
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);

    fixture_cut_power(&f, CRASH_LOSE_UNSYNCED);

    fixture_open(&f);
    rig_expect_value(f.db, "a", "1");
    fixture_deinit(&f);
}

static int parent_sync_errno;
static enum varve_status (*sync_any_dir)(struct env *env, const char *path);

static enum varve_status sync_dir_except_root(struct env *env, const char *path)
{
    return strcmp(path, "/") == 0 ? status_of_errno(parent_sync_errno) : sync_any_dir(env, path);
}

static const struct parent_failure {
    const char *name;
    int error;
    enum varve_status status;
} parent_failures[] = {
    {"the disk fails", EIO, VARVE_IO},
    {"no descriptor is free", EMFILE, VARVE_NO_FILES},
    {"the parent belongs to another user", EACCES, VARVE_OK},
    {"the parent is on a read-only file system", EROFS, VARVE_OK},
};

/* The empty directory may be left from an open that failed to sync the parent. If the retry ignored
 * the same failure, a power cut could take the whole store away. */
TEST_EACH(new_store_in_empty_directory_requires_parent_sync_if_possible, failure, parent_failures)
{
    struct fixture f;
    fixture_prepare(&f);
    fixture_add_clock(&f); /* makes `f.ops` available */
    must_ok(env_make_dir(f.env, RIG_STORE));
    parent_sync_errno = failure->error;
    sync_any_dir = f.ops->sync_dir;
    f.ops->sync_dir = sync_dir_except_root;

    const enum varve_status status =
        db_open(RIG_STORE, &f.options, f.env, /* stepped */ true, &f.db, NULL);

    ck_status(status, failure->status);
    fixture_deinit(&f);
}

/* Failures are negative. Positive statuses are normal outcomes, such as VARVE_NOT_FOUND. */
static void expect_success_failure_or_busy(enum varve_status status, uint64_t nth_call)
{
    ck_assert_msg((int)status <= 0 || status == VARVE_BUSY, "faults from call %llu on give %s",
                  (unsigned long long)nth_call, varve_status_name(status));
}

static const struct name_fault {
    const char *name;
    unsigned operations;
    enum varve_status status;
} name_faults[] = {
    {"files disappear", FAULT_ANY, VARVE_NOT_FOUND},
    {"files appear", FAULT_OPEN | FAULT_RENAME, VARVE_EXISTS},
};

/* The file system and the store share their statuses. If VARVE_NOT_FOUND for a file reached the
 * caller of a get, it would mean "no such key". The faults begin at ever later calls, in steps that
 * grow by an eighth, up to the 200th. */
TEST_EACH(missing_or_existing_file_is_never_reported_as_an_outcome_about_a_key, fault, name_faults)
{
    static const char filler[2000]; /* these puts fill memtables, so that files are created */
    bool was_injected = true;
    for (uint64_t nth_call = 1; nth_call < 200 && was_injected; nth_call += 1 + nth_call / 8) {
        struct fixture f;
        fixture_prepare(&f);
        fixture_add_faults(&f);
        fixture_open(&f);
        put_keys(f.db, 'a');
        rig_flush(f.db);
        const struct fault_rule rule = {.operations = fault->operations,
                                        .nth_call = nth_call,
                                        .is_permanent = true,
                                        .status = fault->status};
        fault_env_set_rule(f.fault, &rule);

        for (int i = 0; i < KEYS; i++) {
            char text[16];
            snprintf(text, sizeof text, "a%05d", i);
            const struct varve_slice existing_key = varve_slice_str(text);
            struct varve_value value = {0};
            expect_success_failure_or_busy(varve_get(f.db, existing_key, NULL, &value), nth_call);
            expect_success_failure_or_busy(varve_put(f.db, varve_slice_str("large"),
                                                     varve_slice_of(filler, sizeof filler),
                                                     VARVE_SYNC_OFF, NULL),
                                           nth_call);
            expect_success_failure_or_busy(varve_delete(f.db, existing_key, VARVE_SYNC_ON, NULL),
                                           nth_call);
            varve_value_release(&value);
        }

        was_injected = fault_env_selected_calls(f.fault) > 0;
        fault_env_set_rule(f.fault, NULL);
        fixture_deinit(&f);
    }
}

int main(void)
{
    return suite_run(setup, teardown);
}
