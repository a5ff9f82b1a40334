/*
 * Runs varve-tool and checks its output and exit status. Also checks that `verify` changes no file.
 * The environment variable VARVE_TOOL names the program.
 */
#include <fcntl.h>
#include <jansson.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/buf.h"
#include "base/crc32c.h"
#include "copy_rig.h"
#include "must.h"
#include "programs/tool/tool.h"
#include "sizes.h"
#include "store_rig.h"
#include "suite.h"
#include "tmpdir.h"

#define OUTPUT_BYTES_MAX MIB(1)
#define STORE_KEYS 600u /* each has a commit of its own, so this is the store's revision too */

struct fixture {
    struct tmpdir dir;
    struct varve_options options;
    struct model model;
    uint64_t revision;
    struct buf output; /* stdout and stderr of the last run, NUL-terminated */
};

static const char *path_of(struct fixture *f, const char *name)
{
    return tmpdir_path(&f->dir, name);
}

/* Puts the keys with the numbers `from` to `to` - 1, each in a commit of its own. */
static void put_keys(struct fixture *f, struct varve_db *db, unsigned from, unsigned to)
{
    char key[16], value[64];
    for (unsigned i = from; i < to; i++) {
        snprintf(key, sizeof key, "key-%04u", i);
        snprintf(value, sizeof value, "the value of %04u", i);
        must_ok(varve_put(db, varve_slice_str(key), varve_slice_str(value), VARVE_SYNC_OFF,
                          &f->revision));
        model_put(&f->model, varve_slice_str(key), varve_slice_str(value), f->revision);
    }
}

/* Creates the directory "store" with STORE_KEYS keys in two tables, and closes it. */
static void make_closed_store(struct fixture *f)
{
    struct varve_db *db = NULL;
    *f = (struct fixture){0};
    tmpdir_make(&f->dir);
    rig_options(&f->options);
    must_ok(varve_open(path_of(f, "store"), &f->options, &db, NULL));
    put_keys(f, db, 0, STORE_KEYS - 100);
    must_ok(varve_flush(db, true));
    put_keys(f, db, STORE_KEYS - 100, STORE_KEYS);
    must_ok(varve_close(db));
}

static void fixture_deinit(struct fixture *f)
{
    model_deinit(&f->model);
    buf_deinit(&f->output);
    tmpdir_remove(&f->dir);
}

/* Runs varve-tool with these arguments in the fixture's directory. Returns its exit status. */
#define run_tool(f, ...) run_tool_with(f, (const char *[]){"varve-tool", __VA_ARGS__, NULL})

static int run_tool_with(struct fixture *f, const char **arguments)
{
    char tool[PATH_MAX];
    must(getenv("VARVE_TOOL") != NULL && realpath(getenv("VARVE_TOOL"), tool) != NULL);
    char output[TMPDIR_PATH_BYTES + 8];
    snprintf(output, sizeof output, "%s/out", f->dir.path);
    int status = 0;
    fflush(NULL);
    pid_t child = fork();
    must(child >= 0);
    if (child == 0) {
        int fd = open(output, O_WRONLY | O_CREAT | O_TRUNC, 0600);
        if (fd < 0 || dup2(fd, STDOUT_FILENO) < 0 || dup2(fd, STDERR_FILENO) < 0 ||
            chdir(f->dir.path) != 0)
            abort();
        execv(tool, (char **)arguments);
        abort();
    }
    must(waitpid(child, &status, 0) == child);
    must_ok(env_read_file(env_posix(), output, OUTPUT_BYTES_MAX, &f->output));
    must_ok(buf_append_byte(&f->output, 0));
    ck_assert_msg(WIFEXITED(status), "varve-tool died");
    return WEXITSTATUS(status);
}

static void expect_output(struct fixture *f, const char *text)
{
    ck_assert_msg(strstr((const char *)f->output.data, text) != NULL, "%s is not in: %s", text,
                  (const char *)f->output.data);
}

/* Parses the output of the last run. The caller frees the result with json_decref. */
static json_t *output_as_json(struct fixture *f)
{
    json_t *json = json_loads((const char *)f->output.data, 0, NULL);
    ck_assert_ptr_nonnull(json);
    return json;
}

static bool exists(struct fixture *f, const char *name)
{
    return rig_path_exists(env_posix(), path_of(f, name));
}

#define NAME_BYTES 64

/* If `name` is that of a table, copies it to `context`, which has NAME_BYTES. */
static enum varve_status keep_name_of_table(void *context, const char *name)
{
    const char *ending = strrchr(name, '.');
    if (ending != NULL && strcmp(ending, ".sst") == 0)
        snprintf(context, NAME_BYTES, "%s", name);
    return VARVE_OK;
}

/* Flips a bit in the first block of one of the tables in the directory `dir`. */
static void damage_a_table(struct fixture *f, const char *dir)
{
    const uint64_t offset = 50; /* the header before the first block has 32 bytes */
    char name[NAME_BYTES] = "", path[TMPDIR_PATH_BYTES + 96];
    struct env_file *file = NULL;
    uint8_t byte = 0;
    size_t size = 0;
    must_ok(env_list(env_posix(), path_of(f, dir), keep_name_of_table, name));
    ck_assert_str_ne(name, "");
    snprintf(path, sizeof path, "%s/%s/%s", f->dir.path, dir, name);
    must_ok(env_open(env_posix(), path, ENV_OPEN_WRITE, &file));
    must_ok(env_file_read(file, offset, &byte, 1, &size));
    byte ^= 1;
    must_ok(env_file_write(file, offset, varve_slice_of(&byte, 1)));
    must_ok(env_file_close(file));
}

/* A hash of all names and contents in a directory. */
struct digest {
    const char *dir;
    uint32_t sum;
};

static enum varve_status digest_add(void *context, const char *name)
{
    struct digest *digest = context;
    struct buf content = {0};
    char path[TMPDIR_PATH_BYTES + 96];
    snprintf(path, sizeof path, "%s/%s", digest->dir, name);
    must_ok(env_read_file(env_posix(), path, OUTPUT_BYTES_MAX, &content));
    digest->sum += crc32c_extend(crc32c_extend(1, name, strlen(name)), content.data, content.size);
    buf_deinit(&content);
    return VARVE_OK;
}

static uint32_t digest_of(const char *dir)
{
    struct digest digest = {.dir = dir};
    must_ok(env_list(env_posix(), dir, digest_add, &digest));
    return digest.sum;
}

TEST(restored_backup_has_the_content_and_the_revision_of_the_store)
{
    struct fixture f;
    make_closed_store(&f);

    ck_assert_int_eq(run_tool(&f, "backup", path_of(&f, "store"), path_of(&f, "backup")), TOOL_OK);
    expect_output(&f, "revision 600"); /* STORE_KEYS */
    ck_assert_int_eq(run_tool(&f, "verify", "backup"), TOOL_OK);
    expect_output(&f, "intact");
    ck_assert_int_eq(run_tool(&f, "restore", "backup", path_of(&f, "restored")), TOOL_OK);

    ck_assert_int_eq(run_tool(&f, "verify", "restored"), TOOL_OK);
    expect_usable_copy(env_posix(), path_of(&f, "restored"), &f.model, f.revision);
    fixture_deinit(&f);
}

TEST(backup_and_restore_do_not_overwrite_their_earlier_results)
{
    struct fixture f;
    make_closed_store(&f);
    ck_assert_int_eq(run_tool(&f, "backup", "store", "backup"), TOOL_OK);
    ck_assert_int_eq(run_tool(&f, "restore", "backup", "restored"), TOOL_OK);

    ck_assert_int_eq(run_tool(&f, "backup", "store", "backup"), TOOL_CANNOT);
    expect_output(&f, "exists already");
    ck_assert_int_eq(run_tool(&f, "restore", "backup", "restored"), TOOL_CANNOT);

    fixture_deinit(&f);
}

TEST(damaged_backup_fails_verify_and_restores_nothing)
{
    struct fixture f;
    make_closed_store(&f);
    ck_assert_int_eq(run_tool(&f, "backup", "store", "backup"), TOOL_OK);

    damage_a_table(&f, "backup");

    ck_assert_int_eq(run_tool(&f, "verify", "backup"), TOOL_DAMAGED);
    expect_output(&f, ".sst");
    ck_assert_int_eq(run_tool(&f, "restore", "backup", "restored"), TOOL_DAMAGED);
    ck_assert(!exists(&f, "restored"));
    fixture_deinit(&f);
}

/* Opens the store, and overwrites `commits` keys, which stay in the WAL. Returns the open store. */
static struct varve_db *open_and_write_to_wal(struct fixture *f, unsigned commits)
{
    struct varve_db *db = NULL;
    must_ok(db_open(path_of(f, "store"), &f->options, env_posix(), true, &db, NULL));
    put_keys(f, db, 100, 100 + commits);
    return db;
}

TEST(verify_refuses_a_store_that_is_open)
{
    struct fixture f;
    make_closed_store(&f);
    struct varve_db *db = open_and_write_to_wal(&f, /* commits */ 50);

    ck_assert_int_eq(run_tool(&f, "verify", "store"), TOOL_CANNOT);

    expect_output(&f, "open");
    db_abandon(db);
    fixture_deinit(&f);
}

/* Opening such a store would replay and seal its WAL, and so alter what an operator examines. */
TEST(verify_reads_the_wal_of_a_crashed_store_and_changes_no_file)
{
    const unsigned commits_in_wal = 50;
    struct fixture f;
    make_closed_store(&f);
    db_abandon(open_and_write_to_wal(&f, commits_in_wal)); /* as in a crash */
    const uint32_t before = digest_of(path_of(&f, "store"));

    ck_assert_int_eq(run_tool(&f, "verify", "--json", "store"), TOOL_OK);
    ck_assert_uint_eq(digest_of(path_of(&f, "store")), before);

    /* It does not even create a missing lock file. */
    must_ok(env_remove(env_posix(), path_of(&f, "store/LOCK")));
    ck_assert_int_eq(run_tool(&f, "verify", "--json", "store"), TOOL_OK);
    ck_assert(!exists(&f, "store/LOCK"));

    json_t *report = output_as_json(&f);
    ck_assert_str_eq(json_string_value(json_object_get(report, "kind")), "store");
    ck_assert_str_eq(json_string_value(json_object_get(report, "status")), "OK");
    ck_assert_int_eq(json_integer_value(json_object_get(report, "revision")), f.revision);
    ck_assert_int_eq(json_integer_value(json_object_get(report, "frames")), commits_in_wal);
    ck_assert_int_eq(json_integer_value(json_object_get(report, "entries")), STORE_KEYS);
    json_decref(report);
    fixture_deinit(&f);
}

TEST(verify_names_a_damaged_table_in_json_and_gives_advice_in_text)
{
    struct fixture f;
    make_closed_store(&f);
    damage_a_table(&f, "store");

    ck_assert_int_eq(run_tool(&f, "verify", "--json", "store"), TOOL_DAMAGED);
    json_t *report = output_as_json(&f);
    ck_assert_int_eq(json_integer_value(json_object_get(report, "problems")), 1);
    const json_t *finding = json_array_get(json_object_get(report, "findings"), 0);
    ck_assert_str_eq(json_string_value(json_object_get(finding, "kind")), "damaged");
    ck_assert(strstr(json_string_value(json_object_get(finding, "path")), ".sst") != NULL);
    json_decref(report);

    ck_assert_int_eq(run_tool(&f, "verify", "store"), TOOL_DAMAGED);
    expect_output(&f, "DAMAGED");
    expect_output(&f, "The totals below exclude damaged tables");
    expect_output(&f, "varve-tool repair --dry-run");
    fixture_deinit(&f);
}

TEST(damaged_store_gives_no_backup)
{
    struct fixture f;
    make_closed_store(&f);
    damage_a_table(&f, "store");

    ck_assert_int_eq(run_tool(&f, "backup", "store", "backup"), TOOL_DAMAGED);

    ck_assert(!exists(&f, "backup"));
    fixture_deinit(&f);
}

TEST(repair_of_an_intact_store_has_nothing_to_do)
{
    struct fixture f;
    make_closed_store(&f);

    ck_assert_int_eq(run_tool(&f, "repair", "store"), TOOL_OK);

    expect_output(&f, "nothing to repair");
    fixture_deinit(&f);
}

/* CURRENT only names the manifest. Without the manifest, nothing shows whether a table is gone. */
TEST(dry_run_of_repair_rules_out_a_loss_without_current_but_not_without_the_manifest)
{
    struct fixture f;
    make_closed_store(&f);

    must_ok(env_remove(env_posix(), path_of(&f, "store/CURRENT")));
    ck_assert_int_eq(run_tool(&f, "repair", "--dry-run", "store"), TOOL_DAMAGED);
    expect_output(&f, "no loss found");

    must_ok(env_remove(env_posix(), path_of(&f, "store/manifest-000001")));
    ck_assert_int_eq(run_tool(&f, "repair", "--dry-run", "store"), TOOL_DAMAGED);
    expect_output(&f, "data may be lost");

    ck_assert(!exists(&f, "store/lost")); /* a real repair would have created this folder */
    fixture_deinit(&f);
}

/* Removes CURRENT and the manifest, and repairs the store, which then has all keys in one table. */
static void expect_repair_rebuilds_the_manifest(struct fixture *f)
{
    must_ok(env_remove(env_posix(), path_of(f, "store/CURRENT")));
    must_ok(env_remove(env_posix(), path_of(f, "store/manifest-000001")));
    ck_assert_int_eq(run_tool(f, "repair", "store"), TOOL_OK);
    expect_output(f, "repaired, no usable manifest found: data may be lost");
}

TEST(repair_gives_up_a_damaged_block_only_with_accept_data_loss)
{
    struct fixture f;
    make_closed_store(&f);
    expect_repair_rebuilds_the_manifest(&f); /* so one table has all revisions, 1 to STORE_KEYS */
    damage_a_table(&f, "store");

    /* These only report. There is no earlier state to stop at, since the damage is in a table. */
    ck_assert_int_eq(run_tool(&f, "repair", "store"), TOOL_DAMAGED);
    expect_output(&f, "damaged blocks; revisions from 1 to 600, keys from \"key-0");
    ck_assert_int_eq(run_tool(&f, "repair", "--stop-at-damage", "store"), TOOL_CANNOT);
    expect_output(&f, "cannot recover an earlier state of the store");
    ck_assert_int_eq(run_tool(&f, "verify", "store"), TOOL_DAMAGED);

    ck_assert_int_eq(run_tool(&f, "repair", "--accept-data-loss", "store"), TOOL_OK);
    expect_output(&f, "a key whose value was damaged is absent; where blocks or frames are lost");
    ck_assert_int_eq(run_tool(&f, "verify", "--deep", "store"), TOOL_OK);
    fixture_deinit(&f);
}

TEST(wrong_commands_operands_and_options_are_usage_errors)
{
    struct fixture f;
    make_closed_store(&f);

    ck_assert_int_eq(run_tool(&f, /* no command */ NULL), TOOL_USAGE);
    ck_assert_int_eq(run_tool(&f, "verify", "--json", "--deep", "store"), TOOL_USAGE);
    ck_assert_int_eq(run_tool(&f, "mend", "/a"), TOOL_USAGE);
    ck_assert_int_eq(run_tool(&f, "verify"), TOOL_USAGE);
    ck_assert_int_eq(run_tool(&f, "verify", "/a", "/b"), TOOL_USAGE);
    ck_assert_int_eq(run_tool(&f, "backup", "--json", "/b"), TOOL_USAGE);
    ck_assert_int_eq(run_tool(&f, "repair", "--force", "store"), TOOL_USAGE);

    /* These two need no command. */
    ck_assert_int_eq(run_tool(&f, "--help"), TOOL_OK);
    ck_assert_int_eq(run_tool(&f, "--version"), TOOL_OK);
    fixture_deinit(&f);
}

TEST(missing_directory_is_a_failure_other_than_damage_and_is_not_created)
{
    struct fixture f = {0};
    tmpdir_make(&f.dir);

    ck_assert_int_eq(run_tool(&f, "verify", "nowhere"), TOOL_CANNOT);
    ck_assert_int_eq(run_tool(&f, "repair", "nowhere"), TOOL_CANNOT);
    ck_assert_int_eq(run_tool(&f, "restore", "nowhere", "target"), TOOL_CANNOT);
    ck_assert_int_eq(run_tool(&f, "backup", "nowhere", "target"), TOOL_CANNOT);

    ck_assert(!exists(&f, "nowhere"));
    fixture_deinit(&f);
}
