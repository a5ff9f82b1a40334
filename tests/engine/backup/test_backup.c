/*
 * A restored backup equals the store at the time of the backup. Unfinished and damaged backups are
 * rejected with an error that names the file.
 */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/buf.h"
#include "base/crc32c.h"
#include "copy_rig.h"
#include "engine/backup/backup.h"
#include "engine/backup/staged_dir.h"
#include "engine/core/file_copy.h"
#include "engine/recovery/verify.h"
#include "fixture.h"
#include "format/backup_list.h"
#include "must.h"
#include "suite.h"
#include "tmpdir.h"

#define BACKUP "/backup"
#define RESTORED "/restored"
#define FILES_MAX 64
#define PATH_MAX_BYTES 64

static void fill(struct fixture *f, unsigned writes)
{
    uint8_t value[200];
    char key[32];
    for (unsigned i = 0; i < writes; i++) {
        snprintf(key, sizeof key, "key-%03u", (unsigned)prng_below(&f->prng, 300));
        prng_bytes(&f->prng, value, sizeof value);
        struct varve_slice k = varve_slice_str(key), v = varve_slice_of(value, sizeof value);
        ck_assert_int_eq(varve_put(f->db, k, v, VARVE_SYNC_OFF, &f->revision), VARVE_OK);
        model_put(&f->model, k, v, f->revision);
    }
}

/* Creates a store with tables on two levels and data in the WAL, and backs it up. */
static void set_up(struct fixture *f)
{
    fixture_prepare(f);
    fixture_add_faults(f);
    f->prng = prng_make(3);
    fixture_open(f);
    crash_env_set_wall_ms(f->crash, 1700000000000);
    fill(f, 400);
    rig_compact_fully(f->db);
    fill(f, 60);
    rig_flush(f->db);
    fill(f, 30);
    struct varve_backup_info info = {0};
    struct varve_error error = {0};
    ck_assert_int_eq(varve_backup_create(f->db, BACKUP, 0, &info, &error), VARVE_OK);
    ck_assert_uint_eq(info.revision, f->revision);
    ck_assert_uint_eq(info.store_time_ms, 1700000000000);
    ck_assert_uint_ge(info.files, 5);
    ck_assert_uint_gt(info.bytes, 300 * 200);
}

TEST(test_restores_what_was_backed_up)
{
    struct fixture f;
    struct varve_backup_info info = {0}, again = {0};
    struct env_file_info file = {0};
    struct model then = {0};
    set_up(&f);
    model_clone(&f.model, &then);
    uint64_t revision = f.revision;
    fill(&f, 300);
    rig_compact_fully(f.db);

    ck_assert_int_eq(backup_verify(BACKUP, f.env, &info, NULL), VARVE_OK);
    ck_assert_int_eq(backup_restore(BACKUP, RESTORED, f.env, &again, NULL), VARVE_OK);
    ck_assert_uint_eq(info.revision, revision);
    ck_assert_mem_eq(&info, &again, sizeof info);
    ck_assert(!rig_path_exists(f.env, RESTORED "/BACKUP"));
    ck_assert(!rig_path_exists(f.env, RESTORED ".partial"));
    must_ok(env_info(f.env, RESTORED "/CURRENT", &file));
    ck_assert_uint_eq(file.link_count, 1);
    ck_assert_int_eq(store_verify(f.env, RESTORED, NULL, NULL, NULL, NULL), VARVE_OK);
    expect_usable_copy(f.env, RESTORED, &then, revision);
    ck_assert_int_eq(backup_verify(BACKUP, f.env, NULL, NULL), VARVE_OK);

    /* An existing target is not changed. */
    ck_assert_int_eq(backup_restore(BACKUP, RESTORED, f.env, NULL, NULL), VARVE_EXISTS);
    ck_assert_int_eq(backup_restore(BACKUP, RIG_STORE, f.env, NULL, NULL), VARVE_EXISTS);
    rig_expect_model(f.db, &f.model);
    model_deinit(&then);
    fixture_deinit(&f);
}

/* The paths of a backup's files. */
struct file_paths {
    char paths[FILES_MAX][PATH_MAX_BYTES];
    uint64_t bytes[FILES_MAX];
    size_t count;
};

static void path_gather(void *context, const char *path, struct varve_slice content)
{
    struct file_paths *files = context;
    if (strncmp(path, BACKUP "/", strlen(BACKUP "/")) != 0 || strstr(path, "/LOCK") != NULL)
        return;
    must(files->count < FILES_MAX);
    snprintf(files->paths[files->count], PATH_MAX_BYTES, "%s", path);
    files->bytes[files->count++] = content.size;
}

/* Both verify and restore must reject the backup and name this file. */
static void expect_refused(struct env *env, const char *path)
{
    struct varve_error error = {0};
    enum varve_status status = backup_verify(BACKUP, env, NULL, &error);
    ck_assert_msg(status == VARVE_CORRUPT, "%s: verify returns %s", path,
                  varve_status_name(status));
    ck_assert_str_eq(error.path, path);
    error = (struct varve_error){0};
    status = backup_restore(BACKUP, RESTORED, env, NULL, &error);
    ck_assert_msg(status == VARVE_CORRUPT, "%s: restore returns %s", path,
                  varve_status_name(status));
    ck_assert_str_eq(error.path, path);
    ck_assert(!rig_path_exists(env, RESTORED) && !rig_path_exists(env, RESTORED ".partial"));
}

/* Returns the file's size in the backup's file list, or `bytes` if the file is not listed. */
static uint64_t bytes_that_count(struct env *env, const char *path, uint64_t bytes)
{
    struct buf text = {0};
    struct backup_list list = {0};
    must_ok(env_read_file(env, BACKUP "/" BACKUP_LIST_NAME, 1 << 20, &text));
    must_ok(backup_list_decode(buf_slice(&text), &list));
    for (size_t i = 0; i < list.count; i++) {
        char name[FILENAME_BYTES_MAX];
        must_ok(filename_path(name, BACKUP, list.files[i].kind, list.files[i].id));
        if (strcmp(name, path) == 0)
            bytes = list.files[i].bytes;
    }
    backup_list_deinit(&list);
    buf_deinit(&text);
    return bytes;
}

static void file_lengthen(struct env *env, const char *path, uint64_t bytes)
{
    struct env_file *file = NULL;
    must_ok(env_open(env, path, ENV_OPEN_WRITE, &file));
    must_ok(env_file_write(file, bytes, varve_slice_str("x")));
    must_ok(env_file_close(file));
}

/*
 * Simulates a file that is truncated after its size was checked, by asking for one byte more than
 * the file has.
 */
TEST(test_file_that_shrinks_while_read)
{
    struct fixture f;
    uint32_t crc = 0;
    struct env_file_info info = {0};
    set_up(&f);
    must_ok(env_info(f.env, BACKUP "/CURRENT", &info));
    ck_assert_int_eq(file_checksum(f.env, BACKUP "/CURRENT", info.size_bytes, NULL, &crc),
                     VARVE_OK);
    ck_assert_int_eq(file_checksum(f.env, BACKUP "/CURRENT", info.size_bytes + 1, NULL, &crc),
                     VARVE_CORRUPT);
    ck_assert_int_eq(file_copy(f.env, BACKUP "/CURRENT", "/x", info.size_bytes + 1, NULL, &crc),
                     VARVE_CORRUPT);
    ck_assert_int_eq(file_copy(f.env, BACKUP "/CURRENT", "/x", 1, NULL, &crc), VARVE_EXISTS);
    fixture_deinit(&f);
}

TEST(test_rejects_a_damaged_file)
{
    struct fixture f;
    struct file_paths files = {0};
    set_up(&f);
    crash_env_each_file(f.crash, path_gather, &files);
    ck_assert_uint_ge(files.count, 6);
    for (size_t i = 0; i < files.count; i++) {
        const char *path = files.paths[i];
        uint64_t bytes = bytes_that_count(f.env, path, files.bytes[i]);
        const uint64_t offsets[] = {0, bytes / 2, bytes - 1};
        for (size_t k = 0; k < 3; k++) {
            struct crash_env *image = crash_env_clone(f.crash);
            ck_assert(crash_env_flip_byte(image, path, offsets[k], 0x10));
            expect_refused(crash_env_env(image), path);
            crash_env_free(image);
        }
        const uint64_t lengths[] = {0, bytes / 2, bytes - 1};
        for (size_t k = 0; k < 3; k++) {
            struct crash_env *image = crash_env_clone(f.crash);
            ck_assert(crash_env_truncate_file(image, path, lengths[k]));
            expect_refused(crash_env_env(image), path);
            crash_env_free(image);
        }
        if (strstr(path, ".wal") == NULL) {
            struct crash_env *image = crash_env_clone(f.crash);
            file_lengthen(crash_env_env(image), path, files.bytes[i]);
            expect_refused(crash_env_env(image), path);
            crash_env_free(image);
        }
        struct crash_env *image = crash_env_clone(f.crash);
        must_ok(env_remove(crash_env_env(image), path));
        expect_refused(crash_env_env(image), path);
        crash_env_free(image);
    }
    fixture_deinit(&f);
}

/*
 * Bytes beyond a segment's sealed length are not checked: a recycled segment has old frames there.
 */
TEST(test_segment_is_checked_up_to_its_sealed_length)
{
    struct fixture f;
    struct file_paths files = {0};
    unsigned seen = 0;
    set_up(&f);
    crash_env_each_file(f.crash, path_gather, &files);
    for (size_t i = 0; i < files.count; i++) {
        uint64_t bytes = bytes_that_count(f.env, files.paths[i], files.bytes[i]);
        if (bytes == files.bytes[i])
            continue;
        ck_assert(strstr(files.paths[i], ".wal") != NULL);
        ck_assert(crash_env_flip_byte(f.crash, files.paths[i], bytes, 0xff));
        seen++;
    }
    ck_assert_uint_gt(seen, 0);
    ck_assert_int_eq(backup_verify(BACKUP, f.env, NULL, NULL), VARVE_OK);
    ck_assert_int_eq(backup_restore(BACKUP, RESTORED, f.env, NULL, NULL), VARVE_OK);
    expect_usable_copy(f.env, RESTORED, &f.model, f.revision);
    fixture_deinit(&f);
}

TEST(test_rejects_other_directories)
{
    struct fixture f;
    struct varve_error error = {0};
    set_up(&f);
    ck_assert_int_eq(varve_checkpoint(f.db, "/checkpoint", NULL), VARVE_OK);
    ck_assert_int_eq(backup_restore("/checkpoint", RESTORED, f.env, NULL, &error), VARVE_CORRUPT);
    ck_assert_str_eq(error.path, "/checkpoint/BACKUP");
    ck_assert_int_eq(backup_restore("/nowhere", RESTORED, f.env, NULL, &error), VARVE_NOT_FOUND);
    ck_assert(!rig_path_exists(f.env, RESTORED));

    fixture_deinit(&f);
}

/* The target can be a mount point, which exists already and cannot be replaced. After a power cut
 * at any file operation, an incomplete directory must not open as a store, and the next restore
 * must succeed. */
TEST(test_restores_into_an_empty_directory)
{
    struct fixture f;
    struct varve_error error = {0};
    struct varve_db *db = NULL;
    struct prng prng = prng_make(3);
    set_up(&f);
    must_ok(env_make_dir(f.env, "/volume"));
    must_ok(env_make_dir(f.env, "/volume/lost+found"));
    must_ok(env_make_dir(f.env, "/used"));
    must_ok(env_make_dir(f.env, "/used/photos"));
    must_ok(env_sync_dir(f.env, "/"));
    must_ok(env_sync_dir(f.env, "/volume"));
    ck_assert_int_eq(backup_restore(BACKUP, "/used", f.env, NULL, &error), VARVE_EXISTS);
    ck_assert(!rig_path_exists(f.env, "/used/LOCK") && rig_path_exists(f.env, "/used/photos"));

    uint64_t refused = 0;
    for (uint64_t k = crash_env_operations(f.crash); refused == 0 || db == NULL; k++) {
        struct crash_env *image = crash_env_clone(f.crash);
        struct env *env = crash_env_env(image);
        crash_env_cut_power_after(image, k);
        enum varve_status status = backup_restore(BACKUP, "/volume", env, NULL, &error);
        struct crash_env *after =
            crash_env_copy_after_power_cut(image, prng_next(&prng), CRASH_LOSE_SOME_UNSYNCED);
        env = crash_env_env(after);
        f.options.create_if_missing = false;
        enum varve_status opened = db_open("/volume", &f.options, env, true, &db, &error);
        if (opened == VARVE_OK) {
            rig_expect_model(db, &f.model);
            ck_assert_int_eq(varve_close(db), VARVE_OK);
        } else {
            ck_assert(status != VARVE_OK);
            ck_assert(opened == VARVE_NOT_FOUND || strstr(error.text, "not finished") != NULL);
            refused += opened != VARVE_NOT_FOUND;
            ck_assert_int_eq(backup_restore(BACKUP, "/volume", env, NULL, &error), VARVE_OK);
            expect_usable_copy(env, "/volume", &f.model, f.revision);
            db = NULL;
        }
        crash_env_free(after);
        crash_env_free(image);
    }
    fixture_deinit(&f);
}

/*
 * Opening a backup as a store would change its files, which would then no longer match the backup's
 * file list. The open is therefore refused unless the list is removed.
 */
TEST(test_is_not_opened_as_a_store)
{
    struct fixture f;
    struct varve_error error = {0};
    struct varve_db *opened = NULL;
    set_up(&f);
    ck_assert_int_eq(db_open(BACKUP, &f.options, f.env, true, &opened, &error), VARVE_INVALID);
    ck_assert(strstr(error.text, "varve-tool restore") != NULL);
    ck_assert_int_eq(db_destroy(BACKUP, f.env, &error), VARVE_INVALID);
    ck_assert_int_eq(backup_verify(BACKUP, f.env, NULL, NULL), VARVE_OK);

    must_ok(env_rename(f.env, BACKUP "/BACKUP", BACKUP "/list"));
    must_ok(db_open(BACKUP, &f.options, f.env, true, &opened, NULL));
    must_ok(env_rename(f.env, BACKUP "/list", BACKUP "/BACKUP"));
    ck_assert_int_eq(backup_verify(BACKUP, f.env, NULL, &error), VARVE_LOCKED);
    ck_assert_int_eq(backup_restore(BACKUP, RESTORED, f.env, NULL, &error), VARVE_LOCKED);
    ck_assert_int_eq(varve_close(opened), VARVE_OK);
    ck_assert_int_eq(backup_verify(BACKUP, f.env, NULL, &error), VARVE_CORRUPT);
    must_ok(db_open(BACKUP, &f.options, f.env, true, &opened, NULL)); /* an ordinary store now */
    ck_assert_int_eq(varve_close(opened), VARVE_OK);
    ck_assert_int_eq(db_destroy(BACKUP, f.env, NULL), VARVE_OK);
    ck_assert(!rig_path_exists(f.env, BACKUP));

    must_ok(db_open(BACKUP, &f.options, f.env, true, &opened, NULL));
    must_ok(varve_close(opened));
    must_ok(env_replace_file(f.env, BACKUP, BACKUP "/BACKUP", varve_slice_str("my notes")));
    ck_assert_int_eq(db_destroy(BACKUP, f.env, NULL), VARVE_OK);
    ck_assert(rig_path_exists(f.env, BACKUP "/BACKUP"));
    fixture_deinit(&f);
}

/* Damage in the store is found when the backup is made, not when it is restored. */
TEST(test_finds_damage_during_the_backup)
{
    struct fixture f;
    struct varve_error error = {0};
    char path[FILENAME_BYTES_MAX];
    set_up(&f);
    const struct version *version = f.db->versions.manifest.mu.state.version;
    size_t l = 1;
    while (version->levels[l].run_count == 0)
        l++;
    uint64_t id = version->levels[l].runs[0].tables[0]->meta.file_id;
    must_ok(filename_path(path, RIG_STORE, FILE_TABLE, id));
    ck_assert(crash_env_flip_byte(f.crash, path, 100, 1));
    ck_assert_int_eq(varve_backup_create(f.db, "/second", 0, NULL, &error), VARVE_CORRUPT);
    ck_assert(strstr(error.path, strrchr(path, '/')) != NULL);
    ck_assert(!rig_path_exists(f.env, "/second") && !rig_path_exists(f.env, "/second.partial"));

    /* Once the damage is known, a normal backup still fails, but a salvage backup succeeds. */
    struct varve_backup_info info = {0};
    rig_run_jobs(f.db);
    ck_assert_int_eq(varve_backup_create(f.db, "/second", 0, NULL, &error), VARVE_CORRUPT);
    const struct fault_rule no_copies = {
        .operations = FAULT_WRITE, .pattern = "*.sst", .nth_call = 1, .status = VARVE_NO_SPACE};
    rig_flush(f.db);
    fault_env_set_rule(f.fault, &no_copies); /* a readable table is linked, and needs no space */
    ck_assert_int_eq(varve_backup_create(f.db, "/second", VARVE_BACKUP_SALVAGE, &info, &error),
                     VARVE_OK);
    fault_env_set_rule(f.fault, NULL);
    ck_assert_uint_eq(info.tables_damaged, 1);
    must_ok(env_remove(f.env, path));
    ck_assert_int_eq(varve_backup_create(f.db, "/third", VARVE_BACKUP_SALVAGE, &info, &error),
                     VARVE_OK);
    const struct fault_rule no_links = {
        .operations = FAULT_LINK, .nth_call = 1, .is_permanent = true, .status = VARVE_UNSUPPORTED};
    fault_env_set_rule(f.fault, &no_links);
    ck_assert_int_eq(varve_backup_create(f.db, "/copied", VARVE_BACKUP_SALVAGE, &info, &error),
                     VARVE_OK);
    ck_assert_uint_eq(info.tables_damaged, 1);
    ck_assert_int_eq(varve_backup_create(f.db, "/refused", 0, NULL, &error), VARVE_IO);
    fault_env_set_rule(f.fault, NULL);
    ck_assert_int_eq(backup_restore("/third", RESTORED, f.env, NULL, &error), VARVE_OK);
    struct varve_db *restored = NULL;
    must_ok(db_open(RESTORED, &f.options, f.env, true, &restored, &error));
    ck_assert_int_eq(varve_close(restored), VARVE_OK);
    fixture_deinit(&f);
}

struct cut_check {
    struct fixture *f;
    const char *path;
    bool is_backup;
    struct prng prng;
    unsigned images, found;
};

static void cut_hook(void *context)
{
    struct cut_check *check = context;
    const enum crash_loss modes[] = {CRASH_LOSE_UNSYNCED, CRASH_KEEP_UNSYNCED,
                                     CRASH_LOSE_SOME_UNSYNCED, CRASH_LOSE_SOME_UNSYNCED};
    for (size_t i = 0; i < sizeof modes / sizeof modes[0]; i++) {
        struct crash_env *image =
            crash_env_copy_after_power_cut(check->f->crash, prng_next(&check->prng), modes[i]);
        struct env *env = crash_env_env(image);
        check->images++;
        if (rig_path_exists(env, check->path)) {
            check->found++;
            ck_assert_int_eq(check->is_backup
                                 ? backup_verify(check->path, env, NULL, NULL)
                                 : store_verify(env, check->path, NULL, NULL, NULL, NULL),
                             VARVE_OK);
        }
        crash_env_free(image);
    }
}

/* Calls cut_hook before each operation that changes the disk. */
static struct fault_rule cut_rule(struct cut_check *check)
{
    return (struct fault_rule){.operations = FAULT_ANY & ~(FAULT_READ | FAULT_SIZE | FAULT_INFO),
                               .nth_call = 1,
                               .is_permanent = true,
                               .status = VARVE_OK,
                               .hook = cut_hook,
                               .context = check};
}

/* A power cut at any time during backup or restore leaves a complete result or none. */
TEST(test_power_cuts)
{
    struct fixture f;
    struct varve_backup_info info = {0};
    set_up(&f);
    fill(&f, 20);
    db_abandon(f.db);
    struct fault_env *fault = fault_env_new(f.env);
    struct env *env = fault_env_env(fault);
    f.db = rig_open(env, &f.options);
    struct cut_check check = {.f = &f, .path = "/second", .is_backup = true, .prng = prng_make(1)};
    const struct fault_rule rule = cut_rule(&check);
    fault_env_set_rule(fault, &rule);
    ck_assert_int_eq(varve_backup_create(f.db, "/second", 0, &info, NULL), VARVE_OK);
    check.path = RESTORED;
    check.is_backup = false;
    ck_assert_int_eq(backup_restore("/second", RESTORED, env, NULL, NULL), VARVE_OK);
    fault_env_set_rule(fault, NULL);
    struct crash_env *image = crash_env_copy_after_power_cut(f.crash, 1, CRASH_LOSE_UNSYNCED);
    ck_assert_int_eq(backup_verify("/second", crash_env_env(image), NULL, NULL), VARVE_OK);
    expect_usable_copy(crash_env_env(image), RESTORED, &f.model, info.revision);
    crash_env_free(image);
    ck_assert_uint_gt(check.images, 100);
    ck_assert_uint_ge(check.found, 2);
    db_abandon(f.db);
    f.db = NULL;
    ck_assert_uint_eq(fault_env_open_handles(fault), 0);
    fault_env_free(fault);
    fixture_deinit(&f);
}

static enum varve_status build_from_backup(void *env, const char *path,
                                           struct varve_error *ret_error)
{
    return backup_restore(BACKUP, path, env, NULL, ret_error);
}

/* A store that is built in a subdirectory, too, appears whole or not at all. */
TEST(test_power_cuts_while_a_store_is_built)
{
    struct fixture f;
    struct varve_backup_info info = {0};
    set_up(&f);
    must_ok(backup_verify(BACKUP, f.env, &info, NULL));
    struct fault_env *fault = fault_env_new(f.env);
    struct env *env = fault_env_env(fault);
    struct cut_check check = {.f = &f, .path = RESTORED, .prng = prng_make(1)};
    const struct fault_rule rule = cut_rule(&check);
    fault_env_set_rule(fault, &rule);
    must_ok(staged_dir_build_store(env, RESTORED, build_from_backup, env, NULL));
    fault_env_set_rule(fault, NULL);

    struct crash_env *image = crash_env_copy_after_power_cut(f.crash, 1, CRASH_LOSE_UNSYNCED);
    expect_usable_copy(crash_env_env(image), RESTORED, &f.model, info.revision);
    ck_assert(!rig_path_exists(crash_env_env(image), RESTORED "/restoring"));
    crash_env_free(image);
    ck_assert_uint_ge(check.found, 1);
    ck_assert_uint_eq(fault_env_open_handles(fault), 0);
    fault_env_free(fault);
    fixture_deinit(&f);
}

/*
 * After a power cut at any point of a removal, the backup's path either holds the complete backup
 * or does not exist.
 */
TEST(test_removal)
{
    struct fixture f;
    struct varve_error error = {0};
    uint64_t count = 0;
    set_up(&f);
    ck_assert_int_eq(varve_checkpoint(f.db, "/checkpoint", NULL), VARVE_OK);
    ck_assert_int_eq(backup_remove("/checkpoint", f.env, &error), VARVE_CORRUPT);
    struct fault_env *fault = fault_env_new(f.env);
    struct cut_check check = {.f = &f, .path = BACKUP, .is_backup = true, .prng = prng_make(1)};
    const struct fault_rule rule = cut_rule(&check);
    fault_env_set_rule(fault, &rule);
    ck_assert_int_eq(backup_remove(BACKUP, fault_env_env(fault), &error), VARVE_OK);
    fault_env_free(fault);
    ck_assert(!rig_path_exists(f.env, BACKUP));
    ck_assert(!rig_path_exists(f.env, BACKUP ".partial"));
    ck_assert_int_eq(staged_dir_sweep(f.env, "/", &count), VARVE_OK);
    ck_assert_uint_eq(count, 0);
    ck_assert_uint_ge(check.found, 2);
    fixture_deinit(&f);
}

static const char list_text[] = "varve-backup 1 revision=9 time_ms=8 files=4\n"
                                "000003.sst 10 0000000a\n"
                                "000002.wal 4096 000000ff\n"
                                "manifest-000005 7 00000001\n"
                                "CURRENT 41 12345678\n";

static enum varve_status list_try(const char *body)
{
    struct buf text = {0};
    struct backup_list list = {0};
    must_ok(buf_append_format(&text, "%s", body));
    must_ok(
        buf_append_format(&text, "crc32c=%08" PRIx32 "\n", crc32c_extend(0, text.data, text.size)));
    enum varve_status status = backup_list_decode(buf_slice(&text), &list);
    backup_list_deinit(&list);
    buf_deinit(&text);
    return status;
}

/* Lists with a valid checksum are still refused if their text is not canonical. */
TEST(test_rejects_lists_that_are_not_canonical)
{
    static const struct {
        const char *from, *to;
        enum varve_status status;
    } cases[] = {
        {"1 rev", "1 rev", VARVE_OK},
        {"varve-backup 1", "varve-backup 2", VARVE_UNSUPPORTED},
        {"varve-backup", "Varve-backup", VARVE_CORRUPT},
        {"revision=9", "revision=09", VARVE_CORRUPT},
        {"revision=9", "revision=-9", VARVE_CORRUPT},
        {"revision=9", "revision=99999999999999999999999", VARVE_CORRUPT},
        {"files=4", "files=5", VARVE_CORRUPT},
        {"files=4\n", "files=4 \n", VARVE_CORRUPT},
        {"files=4\n", "files=4\n\n", VARVE_CORRUPT},
        {"000003.sst 10", "000003.sst  10", VARVE_CORRUPT},
        {"000003.sst", "../003.sst", VARVE_CORRUPT},
        {"000003.sst", "LOCK", VARVE_CORRUPT},
        {"000003.sst", "00003.sst", VARVE_CORRUPT},
        {"000003.sst 10", "000003.sst", VARVE_CORRUPT},
        {"0000000a", "0000000A", VARVE_CORRUPT},
        {"0000000a", "a", VARVE_CORRUPT},
        {"000002.wal 4096 000000ff\n", "000003.sst 10 0000000a\n", VARVE_CORRUPT},
        {"000002.wal 4096 000000ff\n", "000002.sst 10 0000000a\n", VARVE_CORRUPT},
        {"000002.wal 4096 000000ff\n", "manifest-000004 1 0000000a\n", VARVE_CORRUPT},
        {"CURRENT 41 12345678\n", "", VARVE_CORRUPT},
        {"CURRENT 41 12345678\n", "CURRENT 41 12345678\nCURRENT 41 12345678\n", VARVE_CORRUPT},
        {"manifest-000005 7 00000001\n", "", VARVE_CORRUPT},
        {"CURRENT 41 12345678\n", "CURRENT 41 12345678", VARVE_CORRUPT},
    };
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        const char *at = strstr(list_text, cases[i].from);
        struct buf text = {0};
        must(at != NULL);
        must_ok(buf_append_format(&text, "%.*s%s%s", (int)(at - list_text), list_text, cases[i].to,
                                  at + strlen(cases[i].from)));
        enum varve_status status = list_try((const char *)text.data);
        ck_assert_msg(status == cases[i].status, "%s gives %s", cases[i].to,
                      varve_status_name(status));
        buf_deinit(&text);
    }
    /* An unknown version is reported only if the checksum is valid. */
    static const char newer[] = "varve-backup 2 and more\ncrc32c=00000000\n";
    struct backup_list list = {0};
    ck_assert_int_eq(backup_list_decode(varve_slice_str(newer), &list), VARVE_CORRUPT);
}

/* The file list is well-formed, but its revision does not match the backup's files. */
TEST(test_rejects_a_list_of_another_revision)
{
    struct fixture f;
    struct buf text = {0};
    struct backup_list list = {0};
    struct varve_error error = {0};
    set_up(&f);
    must_ok(env_read_file(f.env, BACKUP "/" BACKUP_LIST_NAME, 1 << 20, &text));
    must_ok(backup_list_decode(buf_slice(&text), &list));
    list.revision++;
    buf_clear(&text);
    must_ok(backup_list_encode(&list, &text));
    must_ok(env_replace_file(f.env, BACKUP, BACKUP "/" BACKUP_LIST_NAME, buf_slice(&text)));
    ck_assert_int_eq(backup_verify(BACKUP, f.env, NULL, &error), VARVE_CORRUPT);
    ck_assert(strstr(error.text, "revision") != NULL);
    backup_list_deinit(&list);
    buf_deinit(&text);
    fixture_deinit(&f);
}

#define LOAD_BACKUPS 10

TEST(test_under_load)
{
    struct tmpdir dir;
    struct varve_options options;
    struct varve_db *db = NULL;
    struct varve_backup_info infos[LOAD_BACKUPS] = {0};
    char path[LOAD_BACKUPS][TMPDIR_PATH_BYTES + 16];

    tmpdir_make(&dir);
    rig_options(&options);
    must_ok(varve_open(tmpdir_path(&dir, "store"), &options, &db, NULL));
    struct writer_threads *load = writer_threads_start(db, 23);
    for (int i = 0; i < LOAD_BACKUPS; i++) {
        snprintf(path[i], sizeof path[i], "%s/backup-%d", dir.path, i);
        writer_threads_wait_for_writes(load, 700);
        ck_assert_int_eq(varve_backup_create(db, path[i], 0, &infos[i], NULL), VARVE_OK);
    }
    writer_threads_wait_for_writes(load, 3000);
    writer_threads_stop(load);
    ck_assert_int_eq(varve_close(db), VARVE_OK);
    for (int i = 0; i < LOAD_BACKUPS; i++) {
        struct model model = {0};
        const char *restored = tmpdir_path(&dir, "restored");
        writer_threads_model_at(load, infos[i].revision, &model);
        ck_assert_int_eq(varve_backup_verify(path[i], NULL, NULL), VARVE_OK);
        ck_assert_int_eq(varve_backup_restore(path[i], restored, NULL, NULL), VARVE_OK);
        expect_usable_copy(env_posix(), restored, &model, infos[i].revision);
        ck_assert_int_eq(varve_destroy(restored, NULL), VARVE_OK);
        model_deinit(&model);
    }
    writer_threads_free(load);
    tmpdir_remove(&dir);
}
