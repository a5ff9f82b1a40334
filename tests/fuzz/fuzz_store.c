/*
 * Fuzz target: opens, reads, compacts, writes and closes a store whose process has died and whose
 * files have some changed bytes.
 *
 * The first byte of the input tells whether to correct the checksums. A list of changes follows.
 * Each has a file index, an offset (3 bytes), a length and the new bytes. Without corrected
 * checksums, everything that can be read must be the same before and after a compaction. The store
 * is in memory and does its background work in this thread, so every input is reproducible.
 */
#include <check.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "crash_env.h"
#include "engine/recovery/verify.h"
#include "engine/repair/repair.h"
#include "fix_checksums.h"
#include "format/filename.h"
#include "fuzz.h"
#include "must.h"
#include "prng.h"
#include "store_rig.h"

#define FILES_MAX 32u
#define CHANGES_MAX 8u
#define CHANGE_HEADER_BYTES 5u
#define CHANGE_BYTES_MAX 16u
#define STEPS_MAX 10000u /* of a scan; the store has fewer than 100 keys */

struct store_file {
    char path[64];
    size_t bytes;
};

static struct crash_env *template;
static struct store_file files[FILES_MAX];
static size_t file_count;

static void file_add(void *context, const char *path, struct varve_slice content)
{
    /* Skip empty files and LIVE. The file indexes in the saved corpus assume a list without
     * LIVE. */
    if (content.size == 0 || strstr(path, "LIVE") != NULL)
        return;
    must(file_count < FILES_MAX && strlen(path) < sizeof files[0].path);
    strcpy(files[file_count].path, path);
    files[file_count++].bytes = content.size;
}

static void options_make(struct varve_options *options)
{
    rig_options(options);
    options->wal_segments_spare = 0;
}

/* Creates a store with tables on two levels, value blocks, tombstones of keys and ranges, and a log
 * with synced frames and an unsynced one. */
static void template_make(void)
{
    struct varve_options options;
    char key[32], value[5000];
    options_make(&options);
    struct crash_env *crash = crash_env_new(1);
    struct varve_db *db = rig_open(crash_env_env(crash), &options);
    for (unsigned round = 0; round < 4; round++) {
        for (unsigned i = 0; i < 20; i++) {
            snprintf(key, sizeof key, "key/%03u", i * (round + 1));
            const int padding = i == 5 ? 4500 : (int)i; /* one value gets a value block */
            snprintf(value, sizeof value, "%u.%u %*s", round, i, padding, "");
            rig_put(db, key, value, VARVE_SYNC_ON);
        }
        must_ok(varve_delete(db, varve_slice_str("key/003"), VARVE_SYNC_ON, NULL));
        db->core.options.memtable_entries = 40; /* so that the range stays a range */
        if (round >= 2)
            must_ok(rig_delete_range(db, "key/010", "key/020", VARVE_SYNC_ON, NULL));
        if (round < 3)
            must_ok(varve_flush(db, /* wait */ true));
        if (round == 1)
            must_ok(varve_compact(db, /* wait */ true));
    }
    rig_put(db, "last", "unsynced", VARVE_SYNC_OFF);
    template = crash_env_copy_after_power_cut(crash, 1, CRASH_KEEP_UNSYNCED);
    must_ok(varve_close(db));
    crash_env_free(crash);
    crash_env_each_file(template, file_add, NULL);
    must(file_count > 4);
}

/* The first seed changes nothing. The others each change two bytes at offset 40 of a file, in turn
 * with and without corrected checksums. */
bool fuzz_seed(unsigned which, struct buf *out)
{
    if (template == NULL)
        template_make();
    if (which > 2 * file_count)
        return false;
    const uint8_t fixes_checksums = (uint8_t)which, file = (uint8_t)(which / 2);
    const uint8_t input[] = {fixes_checksums, file, /* offset */ 40, 0, 0, /* length */ 2, 7, 7};
    must_ok(buf_append(out, input, which == 0 ? 1 : sizeof input));
    return true;
}

static void fix_file_checksums(const char *path, struct buf *content)
{
    enum file_kind kind = FILE_CURRENT;
    uint64_t id = 0;
    if (!filename_parse(strrchr(path, '/') + 1, &kind, &id))
        return;
    if (kind == FILE_WAL)
        fix_segment_checksums(content);
    else if (kind == FILE_TABLE)
        fix_table_checksums(content, id);
    else if (kind == FILE_MANIFEST)
        fix_manifest_checksums(content);
}

static void file_change(struct env *env, const struct store_file *file, size_t at,
                        struct varve_slice bytes, bool fix_checksums)
{
    struct env_file *open = NULL;
    struct buf content = {0};
    must_ok(env_open(env, file->path, ENV_OPEN_READ | ENV_OPEN_WRITE, &open));
    must_ok(buf_reserve(&content, file->bytes));
    must_ok(env_file_read(open, 0, content.data, file->bytes, &content.size));
    must(content.size == file->bytes);
    if (bytes.size > content.size)
        bytes.size = content.size;
    memcpy(content.data + at % (content.size - bytes.size + 1), bytes.data, bytes.size);
    if (fix_checksums)
        fix_file_checksums(file->path, &content);
    must_ok(env_file_write(open, 0, buf_slice(&content)));
    must_ok(env_file_sync(open));
    must_ok(env_file_close(open));
    buf_deinit(&content);
}

static void changes_apply(struct env *env, struct varve_slice input, bool fix_checksums)
{
    for (unsigned n = 0; n < CHANGES_MAX && input.size > CHANGE_HEADER_BYTES; n++) {
        const uint8_t *at = input.data;
        size_t place = (size_t)at[1] | (size_t)at[2] << 8 | (size_t)at[3] << 16;
        size_t size = at[4] % CHANGE_BYTES_MAX + 1;
        if (size > input.size - CHANGE_HEADER_BYTES)
            size = input.size - CHANGE_HEADER_BYTES;
        file_change(env, &files[at[0] % file_count], place,
                    varve_slice_of(at + CHANGE_HEADER_BYTES, size), fix_checksums);
        input = varve_slice_of(at + CHANGE_HEADER_BYTES + size,
                               input.size - CHANGE_HEADER_BYTES - size);
    }
}

/* Scans the whole store in both directions, and checks only that the scans end. A changed file with
 * corrected checksums may have its keys in any order. */
static void expect_scans_end(struct varve_db *db)
{
    struct varve_iterator *it = NULL;
    if (varve_iterator_new(db, NULL, &it) != VARVE_OK)
        return;
    unsigned steps = 0;
    enum varve_status status = varve_iterator_seek_first(it);
    for (; status == VARVE_OK; status = varve_iterator_next(it))
        must(++steps < STEPS_MAX);
    status = varve_iterator_seek_last(it);
    for (; status == VARVE_OK; status = varve_iterator_prev(it))
        must(++steps < 2 * STEPS_MAX);
    varve_iterator_free(it);
}

/* Any call may fail in a damaged store. But unless the checksums were forged, a store that could be
 * read must have the same content after a compaction. */
static void read_compact_and_write(struct varve_db *db, bool has_fixed_checksums)
{
    struct model before = {0};
    bool is_read = false;
    if (has_fixed_checksums)
        expect_scans_end(db);
    else
        is_read = rig_try_read(db, NULL, &before) == VARVE_OK;
    (void)!varve_compact(db, /* wait */ true);
    if (has_fixed_checksums)
        expect_scans_end(db);
    else if (is_read)
        rig_expect_model_ignoring_revisions(db, &before);
    (void)!varve_put(db, varve_slice_str("new"), varve_slice_str("x"), VARVE_SYNC_ON, NULL);
    (void)!varve_flush(db, /* wait */ true);
    model_deinit(&before);
}

/* Each finding of a repair has a text, and is printed on one line. */
static void finding_check(void *context, const struct finding *finding, const char *line)
{
    (void)context;
    must(finding->text[0] != 0 && strchr(line, '\n') == NULL);
}

/* Repairs a copy of `image`. The repair must produce a valid store, unless the files seem to come
 * from a newer version of varve or exceed a limit. */
static void expect_copy_can_be_repaired(struct crash_env *image)
{
    const struct repair_options options = {.mode = REPAIR_ACCEPT_LOSS, .found = finding_check};
    struct repair_result result;
    struct crash_env *copy = crash_env_clone(image);
    enum varve_status status =
        store_repair(crash_env_env(copy), RIG_STORE, &options, &result, NULL);
    must(status == VARVE_OK || status == VARVE_UNSUPPORTED || status == VARVE_TOO_LARGE);
    if (status == VARVE_OK && result.was_damaged)
        must_ok(store_verify(crash_env_env(copy), RIG_STORE, NULL, NULL, NULL, NULL));
    must(crash_env_open_handles(copy) == 0);
    crash_env_free(copy);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct varve_options options;
    struct varve_db *db = NULL;
    struct varve_error error = {0};
    if (size == 0)
        return 0;
    if (template == NULL)
        template_make();
    bool fix_checksums = data[0] % 2 != 0;
    struct crash_env *image = crash_env_clone(template);
    changes_apply(crash_env_env(image), varve_slice_of(data + 1, size - 1), fix_checksums);

    expect_copy_can_be_repaired(image);

    options_make(&options);
    enum varve_status status = rig_try_open(crash_env_env(image), &options, &db, &error);
    if (status == VARVE_OK) {
        read_compact_and_write(db, fix_checksums);
        (void)!varve_close(db);
    } else {
        must(error.text[0] != 0);
    }
    must(crash_env_open_handles(image) == 0);
    crash_env_free(image);
    return 0;
}
