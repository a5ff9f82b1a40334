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

#define BACKUP_DIR "/backup"
#define BACKUP_LIST BACKUP_DIR "/" BACKUP_LIST_NAME
#define RESTORED_DIR "/restored"

#define KEYS 300u
#define VALUE_BYTES 200u
#define BACKUP_TIME_MS 1700000000000
#define LISTED_FILES_MIN 5 /* two tables, a WAL segment, the manifest and CURRENT */

/* Puts random values under random keys, and keeps the fixture's model and revision up to date. */
static void put_random_keys(struct fixture *f, unsigned writes)
{
    uint8_t value[VALUE_BYTES];
    char key[32];
    for (unsigned i = 0; i < writes; i++) {
        snprintf(key, sizeof key, "key-%03u", (unsigned)prng_below(&f->prng, KEYS));
        prng_bytes(&f->prng, value, sizeof value);
        struct varve_slice k = varve_slice_str(key), v = varve_slice_of(value, sizeof value);
        ck_ok(varve_put(f->db, k, v, VARVE_SYNC_OFF, &f->revision));
        model_put(&f->model, k, v, f->revision);
    }
}

/* Creates a store with tables on two levels and data in the WAL, and backs it up to BACKUP_DIR.
 * Returns what the backup reports about itself. */
static struct varve_backup_info open_filled_store_and_back_it_up(struct fixture *f)
{
    fixture_prepare(f);
    fixture_add_faults(f);
    f->prng = prng_make(3);
    fixture_open(f);
    crash_env_set_wall_ms(f->crash, BACKUP_TIME_MS);
    put_random_keys(f, 400);
    rig_compact_fully(f->db);
    put_random_keys(f, 60);
    rig_flush(f->db);
    put_random_keys(f, 30);

    struct varve_backup_info info = {0};
    struct varve_error error = {0};
    ck_ok(varve_backup_create(f->db, BACKUP_DIR, /* flags */ 0, &info, &error));
    return info;
}

/*
 * Restoring.
 */

TEST(new_backup_reports_its_revision_time_and_size)
{
    struct fixture f;

    const struct varve_backup_info info = open_filled_store_and_back_it_up(&f);

    ck_assert_uint_eq(info.revision, f.revision);
    ck_assert_uint_eq(info.store_time_ms, BACKUP_TIME_MS); /* the clock stands still */
    ck_assert_uint_ge(info.files, LISTED_FILES_MIN);
    ck_assert_uint_gt(info.bytes, KEYS * VALUE_BYTES); /* random values do not compress */
    fixture_deinit(&f);
}

TEST(restored_store_equals_the_store_at_the_time_of_the_backup)
{
    struct fixture f;
    struct model model_at_backup = {0};
    open_filled_store_and_back_it_up(&f);
    model_clone(&f.model, &model_at_backup);
    const uint64_t revision_at_backup = f.revision;
    put_random_keys(&f, 300); /* the store moves on, and replaces the backup's tables */
    rig_compact_fully(f.db);

    struct varve_backup_info verified = {0}, restored = {0};
    ck_ok(backup_verify(BACKUP_DIR, f.env, &verified, NULL));
    ck_ok(backup_restore(BACKUP_DIR, RESTORED_DIR, f.env, &restored, NULL));

    ck_assert_uint_eq(verified.revision, revision_at_backup);
    ck_assert_mem_eq(&verified, &restored, sizeof verified);
    ck_ok(store_verify(f.env, RESTORED_DIR, NULL, NULL, NULL, NULL));
    expect_usable_copy(f.env, RESTORED_DIR, &model_at_backup, revision_at_backup);
    rig_expect_model(f.db, &f.model);
    model_deinit(&model_at_backup);
    fixture_deinit(&f);
}

/* A restore copies files and never links them, so using the new store cannot harm the backup. */
TEST(restored_store_is_a_plain_store_that_shares_nothing_with_the_backup)
{
    struct fixture f;
    open_filled_store_and_back_it_up(&f);

    ck_ok(backup_restore(BACKUP_DIR, RESTORED_DIR, f.env, NULL, NULL));

    ck_assert(!rig_path_exists(f.env, RESTORED_DIR "/" BACKUP_LIST_NAME));
    ck_assert(!rig_path_exists(f.env, RESTORED_DIR ".partial"));
    struct env_file_info current = {0};
    must_ok(env_info(f.env, RESTORED_DIR "/CURRENT", &current));
    ck_assert_uint_eq(current.link_count, 1);
    expect_usable_copy(f.env, RESTORED_DIR, &f.model, f.revision); /* writes to the new store */
    ck_ok(backup_verify(BACKUP_DIR, f.env, NULL, NULL));
    fixture_deinit(&f);
}

TEST(restore_refuses_to_overwrite_a_closed_or_an_open_store)
{
    struct fixture f;
    open_filled_store_and_back_it_up(&f);
    put_random_keys(&f, 10); /* now the open store differs from the backup */
    ck_ok(backup_restore(BACKUP_DIR, RESTORED_DIR, f.env, NULL, NULL));

    ck_status(backup_restore(BACKUP_DIR, RESTORED_DIR, f.env, NULL, NULL), VARVE_EXISTS);
    ck_status(backup_restore(BACKUP_DIR, RIG_STORE, f.env, NULL, NULL), VARVE_EXISTS);

    rig_expect_model(f.db, &f.model);
    fixture_deinit(&f);
}

TEST(restore_refuses_a_target_with_other_files_and_leaves_it_unchanged)
{
    struct fixture f;
    struct varve_error error = {0};
    open_filled_store_and_back_it_up(&f);
    must_ok(env_make_dir(f.env, "/used"));
    must_ok(env_make_dir(f.env, "/used/photos"));

    ck_status(backup_restore(BACKUP_DIR, "/used", f.env, NULL, &error), VARVE_EXISTS);

    ck_assert(rig_path_exists(f.env, "/used/photos"));
    ck_assert(!rig_path_exists(f.env, "/used/LOCK"));
    fixture_deinit(&f);
}

/* A checkpoint lacks the list of files, the file BACKUP, so it cannot be verified as a backup. */
TEST(restore_refuses_a_source_that_is_a_checkpoint_or_missing)
{
    struct fixture f;
    struct varve_error error = {0};
    open_filled_store_and_back_it_up(&f);
    ck_ok(varve_checkpoint(f.db, "/checkpoint", NULL));

    ck_status(backup_restore("/checkpoint", RESTORED_DIR, f.env, NULL, &error), VARVE_CORRUPT);
    ck_assert_str_eq(error.path, "/checkpoint/BACKUP");
    ck_status(backup_restore("/nowhere", RESTORED_DIR, f.env, NULL, &error), VARVE_NOT_FOUND);

    ck_assert(!rig_path_exists(f.env, RESTORED_DIR));
    fixture_deinit(&f);
}

/*
 * Damaged backups.
 */

#define FILES_MAX 64

struct backup_files {
    struct found_file {
        char path[64];
        uint64_t bytes;
        uint64_t listed_bytes; /* what the checksum in the backup's list covers */
    } files[FILES_MAX];
    size_t count;
};

static void note_backup_file(void *context, const char *path, struct varve_slice content)
{
    struct backup_files *found = context;
    if (strncmp(path, BACKUP_DIR "/", strlen(BACKUP_DIR "/")) != 0 || strstr(path, "/LOCK") != NULL)
        return;
    must(found->count < FILES_MAX);
    struct found_file *file = &found->files[found->count++];
    snprintf(file->path, sizeof file->path, "%s", path);
    file->bytes = file->listed_bytes = content.size;
}

/* The caller frees the list with backup_list_deinit. */
static struct backup_list read_backup_list(struct fixture *f)
{
    struct backup_list list = {0};
    must_ok(backup_read_list(f->env, BACKUP_DIR, &list, NULL));
    return list;
}

/* Returns the files in BACKUP_DIR, including the list itself, but without LOCK. */
static struct backup_files find_backup_files(struct fixture *f)
{
    struct backup_files found = {0};
    crash_env_each_file(f->crash, note_backup_file, &found);

    struct backup_list list = read_backup_list(f);
    for (size_t l = 0; l < list.count; l++) {
        char path[FILENAME_BYTES_MAX];
        must_ok(filename_path(path, BACKUP_DIR, list.files[l].kind, list.files[l].id));
        for (size_t i = 0; i < found.count; i++)
            if (strcmp(found.files[i].path, path) == 0)
                found.files[i].listed_bytes = list.files[l].bytes;
    }
    backup_list_deinit(&list);
    return found;
}

static bool is_wal_segment(const struct found_file *file)
{
    return strstr(file->path, ".wal") != NULL;
}

/* Checks that verify and restore return VARVE_CORRUPT and name the file at `path`, and that the
 * restore leaves no directory. */
static void expect_verify_and_restore_blame(struct env *env, const char *path)
{
    struct varve_error error = {0};
    enum varve_status status = backup_verify(BACKUP_DIR, env, NULL, &error);
    ck_assert_msg(status == VARVE_CORRUPT, "%s: verify returns %s", path,
                  varve_status_name(status));
    ck_assert_str_eq(error.path, path);

    error = (struct varve_error){0};
    status = backup_restore(BACKUP_DIR, RESTORED_DIR, env, NULL, &error);
    ck_assert_msg(status == VARVE_CORRUPT, "%s: restore returns %s", path,
                  varve_status_name(status));
    ck_assert_str_eq(error.path, path);
    ck_assert(!rig_path_exists(env, RESTORED_DIR));
    ck_assert(!rig_path_exists(env, RESTORED_DIR ".partial"));
}

static const struct file_damage {
    const char *name;
    enum { FLIP_BIT, TRUNCATE, APPEND_BYTE, REMOVE } kind;
    enum { AT_FIRST_BYTE, AT_MIDDLE, AT_LAST_BYTE } place;
} file_damages[] = {
    {"a bit of the first byte is flipped", FLIP_BIT, AT_FIRST_BYTE},
    {"a bit in the middle is flipped", FLIP_BIT, AT_MIDDLE},
    {"a bit of the last byte is flipped", FLIP_BIT, AT_LAST_BYTE},
    {"the file is emptied", TRUNCATE, AT_FIRST_BYTE},
    {"the second half is missing", TRUNCATE, AT_MIDDLE},
    {"the last byte is missing", TRUNCATE, AT_LAST_BYTE},
    {.name = "a byte is appended", .kind = APPEND_BYTE},
    {.name = "the file is removed", .kind = REMOVE},
};

static void damage_file(struct crash_env *disk, const struct found_file *file,
                        const struct file_damage *damage)
{
    const uint64_t offsets[] = {[AT_FIRST_BYTE] = 0,
                                [AT_MIDDLE] = file->listed_bytes / 2,
                                [AT_LAST_BYTE] = file->listed_bytes - 1};
    struct env_file *handle = NULL;
    switch (damage->kind) {
    case FLIP_BIT:
        ck_assert(crash_env_flip_byte(disk, file->path, offsets[damage->place], /* mask */ 0x10));
        break;
    case TRUNCATE:
        ck_assert(crash_env_truncate_file(disk, file->path, offsets[damage->place]));
        break;
    case APPEND_BYTE:
        must_ok(env_open(crash_env_env(disk), file->path, ENV_OPEN_WRITE, &handle));
        must_ok(env_file_write(handle, file->bytes, varve_slice_str("x")));
        must_ok(env_file_close(handle));
        break;
    case REMOVE:
        must_ok(env_remove(crash_env_env(disk), file->path));
        break;
    }
}

/* Each file is damaged in turn, on its own clone of the disk. */
TEST_EACH(verify_and_restore_refuse_a_damaged_backup_and_name_the_file, damage, file_damages)
{
    struct fixture f;
    open_filled_store_and_back_it_up(&f);
    const struct backup_files backup = find_backup_files(&f);
    ck_assert_uint_ge(backup.count, LISTED_FILES_MIN + 1); /* and the list itself */

    for (size_t i = 0; i < backup.count; i++) {
        const struct found_file *file = &backup.files[i];
        if (damage->kind == APPEND_BYTE && is_wal_segment(file))
            continue; /* a segment may be longer than its frames, so that is no damage */
        struct crash_env *clone = crash_env_clone(f.crash);

        damage_file(clone, file, damage);

        expect_verify_and_restore_blame(crash_env_env(clone), file->path);
        crash_env_free(clone);
    }
    fixture_deinit(&f);
}

/* The backup lists a WAL segment with the length of its frames. The rest of the file is
 * preallocated, or has old frames from before the file was recycled. */
TEST(changed_byte_after_the_frames_of_a_wal_segment_is_no_damage)
{
    struct fixture f;
    open_filled_store_and_back_it_up(&f);
    const struct backup_files backup = find_backup_files(&f);

    unsigned changed_files = 0;
    for (size_t i = 0; i < backup.count; i++) {
        const struct found_file *file = &backup.files[i];
        if (file->listed_bytes == file->bytes)
            continue;
        ck_assert(is_wal_segment(file));
        ck_assert(crash_env_flip_byte(f.crash, file->path, file->listed_bytes, /* mask */ 0xff));
        changed_files++;
    }
    ck_assert_uint_gt(changed_files, 0);

    ck_ok(backup_verify(BACKUP_DIR, f.env, NULL, NULL));
    ck_ok(backup_restore(BACKUP_DIR, RESTORED_DIR, f.env, NULL, NULL));
    expect_usable_copy(f.env, RESTORED_DIR, &f.model, f.revision);
    fixture_deinit(&f);
}

/* A file may be truncated after its size was checked. Asking for one byte more than the file has
 * simulates that. */
TEST(checksum_and_copy_report_a_file_that_shrinks_as_corrupt)
{
    struct fixture f;
    const char *path = BACKUP_DIR "/CURRENT";
    struct env_file_info info = {0};
    uint32_t crc = 0;
    open_filled_store_and_back_it_up(&f);
    must_ok(env_info(f.env, path, &info));
    ck_ok(file_checksum(f.env, path, info.size_bytes, NULL, &crc));

    ck_status(file_checksum(f.env, path, info.size_bytes + 1, NULL, &crc), VARVE_CORRUPT);
    ck_status(file_copy(f.env, path, "/target", info.size_bytes + 1, NULL, &crc), VARVE_CORRUPT);

    /* The failed copy leaves its target to the caller, and a copy never overwrites a file. */
    ck_status(file_copy(f.env, path, "/target", /* bytes */ 1, NULL, &crc), VARVE_EXISTS);
    fixture_deinit(&f);
}

/* All checksums are right, so only a comparison with the files' content can find this. */
TEST(verify_refuses_a_list_whose_revision_differs_from_that_of_the_files)
{
    struct fixture f;
    struct buf text = {0};
    open_filled_store_and_back_it_up(&f);
    struct backup_list list = read_backup_list(&f);

    list.revision++;
    must_ok(backup_list_encode(&list, &text));
    must_ok(env_replace_file(f.env, BACKUP_DIR, BACKUP_LIST, buf_slice(&text)));

    struct varve_error error = {0};
    ck_status(backup_verify(BACKUP_DIR, f.env, NULL, &error), VARVE_CORRUPT);
    ck_assert_ptr_nonnull(strstr(error.text, "revision"));
    backup_list_deinit(&list);
    buf_deinit(&text);
    fixture_deinit(&f);
}

/* A list without its last line, which has the checksum. A file has a name, a size and a CRC. */
#define SEGMENT_LINE "000002.wal 4096 000000ff\n"
#define MANIFEST_LINE "manifest-000005 7 00000001\n"
#define CURRENT_LINE "CURRENT 41 12345678\n"
static const char valid_list[] = "varve-backup 1 revision=9 time_ms=8 files=4\n"
                                 "000003.sst 10 0000000a\n" SEGMENT_LINE MANIFEST_LINE CURRENT_LINE;

static const struct list_edit {
    const char *name;
    const char *old_text, *new_text;
    enum varve_status expected;
} list_edits[] = {
    {"no change", "1 rev", "1 rev", VARVE_OK},
    {"a later version", "varve-backup 1", "varve-backup 2", VARVE_UNSUPPORTED},
    {"a capital in the first word", "varve-backup", "Varve-backup", VARVE_CORRUPT},
    {"a leading zero", "revision=9", "revision=09", VARVE_CORRUPT},
    {"a negative number", "revision=9", "revision=-9", VARVE_CORRUPT},
    {"a number beyond 64 bits", "revision=9", "revision=99999999999999999999999", VARVE_CORRUPT},
    {"a wrong number of files", "files=4", "files=5", VARVE_CORRUPT},
    {"a trailing space", "files=4\n", "files=4 \n", VARVE_CORRUPT},
    {"an empty line", "files=4\n", "files=4\n\n", VARVE_CORRUPT},
    {"two spaces", "000003.sst 10", "000003.sst  10", VARVE_CORRUPT},
    {"a path outside the backup", "000003.sst", "../003.sst", VARVE_CORRUPT},
    {"a file that is never backed up", "000003.sst", "LOCK", VARVE_CORRUPT},
    {"an id of five digits", "000003.sst", "00003.sst", VARVE_CORRUPT},
    {"no size", "000003.sst 10", "000003.sst", VARVE_CORRUPT},
    {"a capital in a CRC", "0000000a", "0000000A", VARVE_CORRUPT},
    {"a CRC without leading zeros", "0000000a", "a", VARVE_CORRUPT},
    {"the same table twice", SEGMENT_LINE, "000003.sst 10 0000000a\n", VARVE_CORRUPT},
    {"tables in descending order", SEGMENT_LINE, "000002.sst 10 0000000a\n", VARVE_CORRUPT},
    {"two manifests", SEGMENT_LINE, "manifest-000004 1 0000000a\n", VARVE_CORRUPT},
    {"no CURRENT", CURRENT_LINE, "", VARVE_CORRUPT},
    {"CURRENT twice", CURRENT_LINE, CURRENT_LINE CURRENT_LINE, VARVE_CORRUPT},
    {"no manifest", MANIFEST_LINE, "", VARVE_CORRUPT},
    {"no line break after the last file", CURRENT_LINE, "CURRENT 41 12345678", VARVE_CORRUPT},
};

/* Each row replaces a part of a valid list. The list gets a matching checksum afterwards, so only
 * the parser can refuse it. */
TEST_EACH(backup_list_is_accepted_only_in_its_canonical_form, edit, list_edits)
{
    struct buf text = {0};
    const char *at = strstr(valid_list, edit->old_text);
    must(at != NULL);
    must_ok(buf_append_format(&text, "%.*s%s%s", (int)(at - valid_list), valid_list, edit->new_text,
                              at + strlen(edit->old_text)));
    const uint32_t crc = crc32c_extend(0, text.data, text.size);
    must_ok(buf_append_format(&text, "crc32c=%08" PRIx32 "\n", crc));

    struct backup_list list = {0};
    const enum varve_status status = backup_list_decode(buf_slice(&text), &list);

    ck_status(status, edit->expected);
    backup_list_deinit(&list);
    buf_deinit(&text);
}

/* A damaged digit must not pass for a later version of the format, which is VARVE_UNSUPPORTED. */
TEST(list_with_an_unknown_version_and_a_wrong_checksum_is_corrupt)
{
    const char *text = "varve-backup 2 and more\ncrc32c=00000000\n";
    struct backup_list list = {0};

    ck_status(backup_list_decode(varve_slice_str(text), &list), VARVE_CORRUPT);
}

/*
 * A backup is not a store.
 */

/* Opening would change the backup's files, which would then no longer match its list. */
TEST(backup_cannot_be_opened_or_destroyed_as_a_store)
{
    struct fixture f;
    struct varve_error error = {0};
    struct varve_db *db = NULL;
    open_filled_store_and_back_it_up(&f);

    ck_status(db_open(BACKUP_DIR, &f.options, f.env, /* stepped */ true, &db, &error),
              VARVE_INVALID);
    ck_assert_ptr_nonnull(strstr(error.text, "varve-tool restore"));
    ck_status(db_destroy(BACKUP_DIR, f.env, &error), VARVE_INVALID);

    ck_ok(backup_verify(BACKUP_DIR, f.env, NULL, NULL));
    fixture_deinit(&f);
}

/* A user may open a backup on purpose, by moving its list of files away. Putting the list back
 * does not undo that, because the open has written a new manifest. */
TEST(backup_that_was_opened_without_its_list_stays_an_ordinary_store)
{
    struct fixture f;
    struct varve_error error = {0};
    struct varve_db *db = NULL;
    open_filled_store_and_back_it_up(&f);

    must_ok(env_rename(f.env, BACKUP_LIST, BACKUP_DIR "/list"));
    ck_ok(db_open(BACKUP_DIR, &f.options, f.env, /* stepped */ true, &db, NULL));
    must_ok(env_rename(f.env, BACKUP_DIR "/list", BACKUP_LIST));

    /* It is no backup any more, neither while it is open nor afterwards. */
    ck_status(backup_verify(BACKUP_DIR, f.env, NULL, &error), VARVE_LOCKED);
    ck_status(backup_restore(BACKUP_DIR, RESTORED_DIR, f.env, NULL, &error), VARVE_LOCKED);
    ck_ok(varve_close(db));
    ck_status(backup_verify(BACKUP_DIR, f.env, NULL, &error), VARVE_CORRUPT);

    /* It opens like any store, and destroying it also removes the outdated list. */
    ck_ok(db_open(BACKUP_DIR, &f.options, f.env, /* stepped */ true, &db, NULL));
    ck_ok(varve_close(db));
    ck_ok(db_destroy(BACKUP_DIR, f.env, NULL));
    ck_assert(!rig_path_exists(f.env, BACKUP_DIR));
    fixture_deinit(&f);
}

TEST(destroy_keeps_a_users_file_that_has_the_name_of_a_backup_list)
{
    struct fixture f;
    const char *users_file = RIG_STORE "/" BACKUP_LIST_NAME;
    fixture_open_new_store(&f);
    fixture_close(&f);
    must_ok(env_replace_file(f.env, RIG_STORE, users_file, varve_slice_str("my notes")));

    ck_ok(db_destroy(RIG_STORE, f.env, NULL));

    ck_assert(rig_path_exists(f.env, users_file));
    fixture_deinit(&f);
}

/*
 * Backups of a damaged store.
 */

/* Flips a bit in a data block of the first table below level 0, and returns the table's path. */
static void damage_a_table(struct fixture *f, char ret_path[FILENAME_BYTES_MAX])
{
    const struct version *version = f->db->versions.manifest.mu.state.version;
    size_t level = 1;
    while (version->levels[level].run_count == 0)
        level++;
    const uint64_t id = version->levels[level].runs[0].tables[0]->meta.file_id;
    const uint64_t in_first_block = 100;
    must_ok(filename_path(ret_path, RIG_STORE, FILE_TABLE, id));
    ck_assert(crash_env_flip_byte(f->crash, ret_path, in_first_block, /* mask */ 1));
}

/* Lets a backup find the damage, and runs the job that then quarantines the table. */
static void damage_and_quarantine_a_table(struct fixture *f, char ret_path[FILENAME_BYTES_MAX])
{
    damage_a_table(f, ret_path);
    ck_status(varve_backup_create(f->db, "/failed", /* flags */ 0, NULL, NULL), VARVE_CORRUPT);
    rig_run_jobs(f->db);
    rig_flush(f->db);
}

/* Damage must be found when the backup is made. At the restore it would be too late. */
TEST(backup_of_a_store_with_a_damaged_table_fails_and_names_the_table)
{
    struct fixture f;
    struct varve_error error = {0};
    char table_path[FILENAME_BYTES_MAX];
    open_filled_store_and_back_it_up(&f);
    damage_a_table(&f, table_path);

    ck_status(varve_backup_create(f.db, "/second", /* flags */ 0, NULL, &error), VARVE_CORRUPT);

    ck_assert_ptr_nonnull(strstr(error.path, strrchr(table_path, '/')));
    ck_assert(!rig_path_exists(f.env, "/second"));
    ck_assert(!rig_path_exists(f.env, "/second.partial"));

    /* It still fails once a job has quarantined the table. */
    rig_run_jobs(f.db);
    ck_status(varve_backup_create(f.db, "/second", /* flags */ 0, NULL, &error), VARVE_CORRUPT);
    fixture_deinit(&f);
}

/* A copy of a table would fail here for lack of space. A hard link needs none. */
TEST(salvage_backup_links_a_damaged_table_whose_file_is_readable)
{
    struct fixture f;
    char table_path[FILENAME_BYTES_MAX];
    open_filled_store_and_back_it_up(&f);
    damage_and_quarantine_a_table(&f, table_path);
    const struct fault_rule no_space_for_tables = {
        .operations = FAULT_WRITE, .pattern = "*.sst", .nth_call = 1, .status = VARVE_NO_SPACE};
    fault_env_set_rule(f.fault, &no_space_for_tables);

    struct varve_backup_info info = {0};
    ck_ok(varve_backup_create(f.db, "/second", VARVE_BACKUP_SALVAGE, &info, NULL));

    ck_assert_uint_eq(info.tables_damaged, 1);
    fixture_deinit(&f);
}

TEST(salvage_backup_of_a_store_with_a_missing_table_restores_and_opens)
{
    struct fixture f;
    char table_path[FILENAME_BYTES_MAX];
    open_filled_store_and_back_it_up(&f);
    damage_and_quarantine_a_table(&f, table_path);
    must_ok(env_remove(f.env, table_path));

    ck_ok(varve_backup_create(f.db, "/second", VARVE_BACKUP_SALVAGE, NULL, NULL));

    struct varve_db *restored = NULL;
    ck_ok(backup_restore("/second", RESTORED_DIR, f.env, NULL, NULL));
    ck_ok(db_open(RESTORED_DIR, &f.options, f.env, /* stepped */ true, &restored, NULL));
    ck_ok(varve_close(restored));
    fixture_deinit(&f);
}

/* Where hard links do not work, as on another disk, tables are copied by other code. */
TEST(without_hard_links_only_a_salvage_backup_tolerates_a_missing_table)
{
    struct fixture f;
    char table_path[FILENAME_BYTES_MAX];
    open_filled_store_and_back_it_up(&f);
    damage_and_quarantine_a_table(&f, table_path);
    must_ok(env_remove(f.env, table_path));
    const struct fault_rule no_links = {
        .operations = FAULT_LINK, .nth_call = 1, .is_permanent = true, .status = VARVE_UNSUPPORTED};
    fault_env_set_rule(f.fault, &no_links);

    struct varve_backup_info info = {0};
    ck_ok(varve_backup_create(f.db, "/salvage", VARVE_BACKUP_SALVAGE, &info, NULL));
    ck_assert_uint_eq(info.tables_damaged, 1);

    ck_status(varve_backup_create(f.db, "/ordinary", /* flags */ 0, NULL, NULL), VARVE_IO);
    fixture_deinit(&f);
}

/*
 * Power cuts.
 */

/* A mount point exists already and cannot be replaced by a rename, so the restore fills it in
 * place. The power is cut at each file operation in turn, until a complete store survives. */
TEST(power_cut_during_a_restore_into_a_mount_point_leaves_no_half_store)
{
    struct fixture f;
    struct prng prng = prng_make(3);
    open_filled_store_and_back_it_up(&f);
    must_ok(env_make_dir(f.env, "/volume"));
    must_ok(env_make_dir(f.env, "/volume/lost+found"));
    must_ok(env_sync_dir(f.env, "/"));
    must_ok(env_sync_dir(f.env, "/volume"));
    f.options.create_if_missing = false;

    bool was_unfinished_once = false, opens = false;
    for (uint64_t cut = crash_env_operations(f.crash); !was_unfinished_once || !opens; cut++) {
        struct crash_env *disk = crash_env_clone(f.crash);
        crash_env_cut_power_after(disk, cut);
        const enum varve_status restore_status =
            backup_restore(BACKUP_DIR, "/volume", crash_env_env(disk), NULL, NULL);
        struct crash_env *after_cut =
            crash_env_copy_after_power_cut(disk, prng_next(&prng), CRASH_LOSE_SOME_UNSYNCED);

        struct env *env = crash_env_env(after_cut);
        struct varve_db *db = NULL;
        struct varve_error error = {0};
        const enum varve_status open_status =
            db_open("/volume", &f.options, env, /* stepped */ true, &db, &error);

        opens = open_status == VARVE_OK;
        if (opens) { /* then it must be complete */
            rig_expect_model(db, &f.model);
            ck_ok(varve_close(db));
        } else { /* then the restore must have failed, and a second one must succeed */
            ck_assert_int_ne(restore_status, VARVE_OK);
            ck_assert(open_status == VARVE_NOT_FOUND || strstr(error.text, "not finished") != NULL);
            was_unfinished_once |= open_status != VARVE_NOT_FOUND;
            ck_ok(backup_restore(BACKUP_DIR, "/volume", env, NULL, NULL));
            expect_usable_copy(env, "/volume", &f.model, f.revision);
        }
        crash_env_free(after_cut);
        crash_env_free(disk);
    }
    fixture_deinit(&f);
}

/* A directory that must be either complete or absent after any power cut. */
struct atomic_dir {
    struct fixture *f;
    const char *path;
    bool is_backup; /* otherwise it is a store */
    struct prng prng;
    unsigned power_cuts, cuts_that_left_it;
};

static void expect_complete_or_absent_after_power_cut(void *context)
{
    struct atomic_dir *dir = context;
    const enum crash_loss losses[] = {CRASH_LOSE_UNSYNCED, CRASH_KEEP_UNSYNCED,
                                      CRASH_LOSE_SOME_UNSYNCED, CRASH_LOSE_SOME_UNSYNCED};
    for (size_t i = 0; i < COUNT_OF(losses); i++) {
        struct crash_env *image =
            crash_env_copy_after_power_cut(dir->f->crash, prng_next(&dir->prng), losses[i]);
        struct env *env = crash_env_env(image);
        dir->power_cuts++;
        if (rig_path_exists(env, dir->path)) {
            dir->cuts_that_left_it++;
            ck_ok(dir->is_backup ? backup_verify(dir->path, env, NULL, NULL)
                                 : store_verify(env, dir->path, NULL, NULL, NULL, NULL));
        }
        crash_env_free(image);
    }
}

/* From now on, simulates four power cuts before each operation that may change the disk. */
static void expect_complete_or_absent_at_every_power_cut(struct atomic_dir *dir)
{
    const unsigned reads = FAULT_READ | FAULT_SIZE | FAULT_INFO;
    const struct fault_rule rule = {.operations = FAULT_ANY & ~reads,
                                    .nth_call = 1,
                                    .is_permanent = true,
                                    .hook = expect_complete_or_absent_after_power_cut,
                                    .context = dir};
    dir->prng = prng_make(1);
    fault_env_set_rule(dir->f->fault, &rule);
}

TEST(power_cut_during_a_backup_or_restore_leaves_a_complete_result_or_none)
{
    struct fixture f;
    struct varve_backup_info info = {0};
    open_filled_store_and_back_it_up(&f);
    put_random_keys(&f, 20);
    fixture_kill(&f);
    fixture_open(&f);

    struct atomic_dir result = {.f = &f, .path = "/second", .is_backup = true};
    expect_complete_or_absent_at_every_power_cut(&result);
    ck_ok(varve_backup_create(f.db, "/second", /* flags */ 0, &info, NULL));
    result.path = RESTORED_DIR;
    result.is_backup = false;
    ck_ok(backup_restore("/second", RESTORED_DIR, f.env, NULL, NULL));
    fault_env_set_rule(f.fault, NULL);

    /* The simulation was not idle: it cut the power often, and also found something to verify. */
    ck_assert_uint_gt(result.power_cuts, 100);
    ck_assert_uint_ge(result.cuts_that_left_it, 2);

    /* Once the calls have returned, both results are durable. */
    struct fixture after_cut = fixture_copy_after_power_cut(&f, CRASH_LOSE_UNSYNCED);
    ck_ok(backup_verify("/second", after_cut.env, NULL, NULL));
    expect_usable_copy(after_cut.env, RESTORED_DIR, &f.model, info.revision);
    fixture_deinit(&after_cut);
    fixture_deinit(&f);
}

static enum varve_status build_from_backup(void *env, const char *path,
                                           struct varve_error *ret_error)
{
    return backup_restore(BACKUP_DIR, path, env, NULL, ret_error);
}

/* A restore that has to open the store before it is complete builds it in a subdirectory of the
 * target, and then moves the files up. */
TEST(power_cut_while_a_store_is_built_in_a_subdirectory_leaves_all_or_nothing)
{
    struct fixture f;
    struct varve_backup_info info = {0};
    open_filled_store_and_back_it_up(&f);
    ck_ok(backup_verify(BACKUP_DIR, f.env, &info, NULL));

    struct atomic_dir store = {.f = &f, .path = RESTORED_DIR, .is_backup = false};
    expect_complete_or_absent_at_every_power_cut(&store);
    ck_ok(staged_dir_build_store(f.env, RESTORED_DIR, build_from_backup, f.env, NULL));
    fault_env_set_rule(f.fault, NULL);
    ck_assert_uint_ge(store.cuts_that_left_it, 1); /* there was something to verify */

    /* Once the call has returned, the store is durable, and the subdirectory is gone. */
    struct fixture after_cut = fixture_copy_after_power_cut(&f, CRASH_LOSE_UNSYNCED);
    expect_usable_copy(after_cut.env, RESTORED_DIR, &f.model, info.revision);
    ck_assert(!rig_path_exists(after_cut.env, RESTORED_DIR "/" STAGED_DIR_WORK));
    fixture_deinit(&after_cut);
    fixture_deinit(&f);
}

/* A half-removed backup under its own name would look like one that can be restored. */
TEST(power_cut_during_a_removal_leaves_the_complete_backup_or_none)
{
    struct fixture f;
    struct varve_error error = {0};
    open_filled_store_and_back_it_up(&f);

    struct atomic_dir backup = {.f = &f, .path = BACKUP_DIR, .is_backup = true};
    expect_complete_or_absent_at_every_power_cut(&backup);
    ck_ok(backup_remove(BACKUP_DIR, f.env, &error));
    fault_env_set_rule(f.fault, NULL);
    ck_assert_uint_ge(backup.cuts_that_left_it, 2); /* the early cuts had something to verify */

    ck_assert(!rig_path_exists(f.env, BACKUP_DIR));
    ck_assert(!rig_path_exists(f.env, BACKUP_DIR ".partial"));
    uint64_t leftovers = 0;
    ck_ok(staged_dir_sweep(f.env, "/", &leftovers));
    ck_assert_uint_eq(leftovers, 0);
    fixture_deinit(&f);
}

/* Only a backup's list of files proves that the directory is not a store that somebody uses. */
TEST(backup_removal_refuses_a_checkpoint)
{
    struct fixture f;
    struct varve_error error = {0};
    open_filled_store_and_back_it_up(&f);
    ck_ok(varve_checkpoint(f.db, "/checkpoint", NULL));

    ck_status(backup_remove("/checkpoint", f.env, &error), VARVE_CORRUPT);

    ck_assert(rig_path_exists(f.env, "/checkpoint/CURRENT"));
    fixture_deinit(&f);
}

/* This test has real threads and a real disk. The writers log each write with its revision, so the
 * content at any revision is known afterwards. */
TEST(backups_taken_during_concurrent_writes_restore_to_their_revisions)
{
    enum { BACKUPS = 10, WRITES_BEFORE_EACH = 700, WRITES_AFTERWARDS = 3000 };
    struct tmpdir dir;
    struct varve_options options;
    struct varve_db *db = NULL;
    tmpdir_make(&dir);
    rig_options(&options);
    must_ok(varve_open(tmpdir_path(&dir, "store"), &options, &db, NULL));
    struct writer_threads *writers = writer_threads_start(db, /* seed */ 23);

    struct varve_backup_info infos[BACKUPS] = {0};
    char paths[BACKUPS][TMPDIR_PATH_BYTES + 16];
    for (int i = 0; i < BACKUPS; i++) {
        snprintf(paths[i], sizeof paths[i], "%s/backup-%d", dir.path, i);
        writer_threads_wait_for_writes(writers, WRITES_BEFORE_EACH);
        ck_ok(varve_backup_create(db, paths[i], /* flags */ 0, &infos[i], NULL));
    }
    writer_threads_wait_for_writes(writers, WRITES_AFTERWARDS);
    writer_threads_stop(writers);
    ck_ok(varve_close(db));

    for (int i = 0; i < BACKUPS; i++) {
        struct model expected = {0};
        const char *restored = tmpdir_path(&dir, "restored");
        writer_threads_model_at(writers, infos[i].revision, &expected);
        ck_ok(varve_backup_verify(paths[i], NULL, NULL));
        ck_ok(varve_backup_restore(paths[i], restored, NULL, NULL));
        expect_usable_copy(env_posix(), restored, &expected, infos[i].revision);
        ck_ok(varve_destroy(restored, NULL));
        model_deinit(&expected);
    }
    writer_threads_free(writers);
    tmpdir_remove(&dir);
}
