/*
 * Fuzz target: the readers of formats 1 and 2. The first byte of the input says whether the rest is
 * a manifest, a segment, or a table. Its checksums are corrected, because they would reject nearly
 * every mutation. The seeds are files of the golden stores.
 */
#include "fix_checksums.h"
#include "format/batch_codec.h"
#include "format/manifest_log.h"
#include "format/old_formats.h"
#include "format/sstable_salvage.h"
#include "format/wal_reader.h"
#include "fuzz.h"
#include "golden.h"
#include "must.h"

static const struct golden stores[] = {{"format-1/killed", 1}, {"format-2/killed", 2}};

enum input_kind { INPUT_MANIFEST, INPUT_SEGMENT, INPUT_TABLE, INPUT_COMPRESSED_TABLE, INPUT_KINDS };
static const struct input_file {
    const char *name;
    uint64_t id;
} files[INPUT_KINDS] = {
    {"manifest-000001", 1}, {"000004.wal", 4}, {"000005.sst", 5}, {"000003.sst", 3}};

bool fuzz_seed(unsigned which, struct buf *out)
{
    if (which >= ARRAY_COUNT(stores) * INPUT_KINDS)
        return false;
    must_ok(buf_append_byte(out, (uint8_t)which));
    golden_read_file(&stores[which / INPUT_KINDS], files[which % INPUT_KINDS].name, out);
    return true;
}

static void expect_clean_end(enum varve_status status)
{
    must(status == VARVE_OK || status == VARVE_CORRUPT || status == VARVE_UNSUPPORTED);
}

/* A translated edit is written to a new manifest, so the current decoder must accept it. */
static enum varve_status edit_check(void *context, const struct manifest_edit *edit)
{
    struct buf encoded = {0};
    struct manifest_edit again = {0};
    must_ok(manifest_edit_encode(edit, &encoded));
    must_ok(manifest_edit_decode(buf_slice(&encoded), &again));
    for (size_t i = 0; format_is_old(edit->format) && i < again.added_count; i++)
        must(table_is_old(&again.added[i]));
    manifest_edit_deinit(&again);
    buf_deinit(&encoded);
    return VARVE_OK;
}

static void gap_check(void *context, uint64_t offset, uint64_t size)
{
    must(size > 0);
}

static void manifest_try(struct env *env, const char *path, uint64_t id)
{
    uint64_t bad_offset = 0;
    bool valid_follows = false;
    expect_clean_end(
        manifest_read(env, path, id, edit_check, NULL, &bad_offset, &valid_follows, NULL));
    expect_clean_end(manifest_read_around_damage(env, path, id, edit_check, gap_check, NULL, NULL));
}

static void batches_decode(struct varve_slice payload)
{
    struct varve_slice batch = {0};
    while (wal_frame_next_batch(&payload, &batch) == VARVE_OK) {
        struct batch_reader reader = {0};
        struct batch_op op = {0};
        enum varve_status status = batch_reader_init(&reader, batch);
        while (status == VARVE_OK)
            status = batch_reader_next(&reader, &op);
        expect_clean_end(status == VARVE_END ? VARVE_OK : status);
    }
}

/* Reads the segment as a repair does, which also covers the frames after a damaged one. */
static void segment_try(struct env *env, const char *path, uint64_t id)
{
    struct wal_reader reader;
    enum varve_status status = wal_reader_open_damaged(&reader, env, path, id, 0, NULL);
    expect_clean_end(status);
    if (status == VARVE_UNSUPPORTED)
        return;

    struct wal_frame frame = {0};
    uint64_t sequence = 0;
    do {
        while ((status = wal_reader_next(&reader, &frame)) == VARVE_OK)
            batches_decode(frame.payload);
        must(status == VARVE_END);
    } while (wal_reader_skip_damage(&reader, &sequence) == VARVE_OK);
    wal_reader_close(&reader);
}

/* The table writer requires valid keys in ascending order. */
static enum varve_status entry_check(void *last_key, struct varve_slice key, const struct put *put)
{
    const struct varve_slice last = buf_slice(last_key);
    must(entry_key_is_valid(key) && !put_has_value_block(put));
    must(last.size == 0 || user_key_compare(entry_user_key(last), entry_user_key(key)) < 0);
    return buf_assign(last_key, key);
}

static void table_try(struct env *env, struct varve_slice content, uint64_t id)
{
    const struct manifest_table meta = {.file_id = id, .file_bytes = content.size};
    struct buf last_key = {0};
    expect_clean_end(old_table_read(env, RIG_STORE, &meta, entry_check, &last_key, NULL, NULL));
    buf_deinit(&last_key);

    struct sstable_search search = {.identity = {id, OLD_TABLE_SALT}, .file = content};
    enum varve_status status = VARVE_OK;
    while (status == VARVE_OK)
        status = sstable_search_next(&search);
    must(status == VARVE_END);
    sstable_search_deinit(&search);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    if (size == 0)
        return 0;
    const enum input_kind kind = data[0] % INPUT_KINDS;
    const struct input_file *file = &files[kind];
    struct buf content = {0}, path = {0};
    must_ok(buf_append(&content, data + 1, size - 1));
    if (kind == INPUT_MANIFEST)
        fix_manifest_checksums(&content);
    else if (kind == INPUT_SEGMENT)
        fix_segment_checksums(&content);
    else
        fix_table_checksums(&content, file->id);

    struct crash_env *disk = crash_env_new(1);
    struct env *env = crash_env_env(disk);
    must_ok(env_make_dir(env, RIG_STORE));
    must_ok(buf_append_format(&path, RIG_STORE "/%s", file->name));
    must_ok(env_replace_file(env, RIG_STORE, (const char *)path.data, buf_slice(&content)));

    if (kind == INPUT_MANIFEST)
        manifest_try(env, (const char *)path.data, file->id);
    else if (kind == INPUT_SEGMENT)
        segment_try(env, (const char *)path.data, file->id);
    else
        table_try(env, buf_slice(&content), file->id);

    must(crash_env_open_handles(disk) == 0);
    crash_env_free(disk);
    buf_deinit(&path);
    buf_deinit(&content);
    return 0;
}
