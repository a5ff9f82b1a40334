/*
 * Corrupts each kind of file at every byte, and truncates it at every length. Then either the
 * damage is detected, or the content is exactly the same, or the tail of an unsealed log is lost
 * and classified correctly. A read never returns a wrong value. Only VARVE_BUDGET=long tests every
 * byte and length; other budgets test a sample that depends on the seed.
 */
#include <stdio.h>
#include <stdlib.h>

#include "budget.h"
#include "format/filename.h"
#include "format/manifest_log.h"
#include "format/sstable_reader.h"
#include "format/wal_reader.h"
#include "small_files.h"
#include "support.h"

/* The bits to flip in a byte: the lowest, the highest and all. */
static const uint8_t masks[] = {0x01, 0x80, 0xff};
#define MASKS (sizeof masks / sizeof masks[0])

/* A test tries every sample_step()-th byte or length, from sample_start() on. */
static size_t sample_step(void)
{
    return budget_choose(16, 4, 1);
}

static size_t sample_start(void)
{
    return budget_offset(sample_step());
}

struct file {
    struct tmpdir dir;
    char path[TMPDIR_PATH_BYTES + 32];
    struct env_file *file; /* open for writing */
    struct buf original;
};

static void file_init(struct file *f, const char *name)
{
    memset(f, 0, sizeof *f);
    tmpdir_make(&f->dir);
    snprintf(f->path, sizeof f->path, "%s", tmpdir_path(&f->dir, name));
}

/* Call it once the file has been written. Keeps its original content. */
static void open_for_damage(struct file *f)
{
    support_file_read(f->path, &f->original);
    ck_ok(env_open(env_posix(), f->path, ENV_OPEN_WRITE, &f->file));
}

static void file_deinit(struct file *f)
{
    ck_ok(env_file_close(f->file));
    buf_deinit(&f->original);
    tmpdir_remove(&f->dir);
}

/* Sets a byte of the file to its original value with the bits of `mask` flipped. */
static void flip_bits(struct file *f, size_t at, uint8_t mask)
{
    uint8_t byte = f->original.data[at] ^ mask;
    ck_ok(env_file_write(f->file, at, varve_slice_of(&byte, 1)));
}

static void restore_byte(struct file *f, size_t at)
{
    flip_bits(f, at, 0);
}

/* Shortens the file to the next length of the sample, which it returns in `ret_length`. That must
 * be SIZE_MAX at first. Returns false if no length is left. */
static bool truncate_further(struct file *f, size_t *ret_length)
{
    const bool is_first = *ret_length == SIZE_MAX;
    if (!is_first && *ret_length < sample_step())
        return false;
    *ret_length = is_first ? f->original.size - 1 - sample_start() : *ret_length - sample_step();
    ck_ok(env_file_truncate(f->file, *ret_length));
    return true;
}

/* Returns how many of `count` frames or records end at or before the offset `at`. That is also the
 * number of the one that has this byte. `offsets` has their starts, and the end of the last. */
static size_t count_ended_by(const uint64_t *offsets, size_t count, uint64_t at)
{
    size_t ended = 0;
    while (ended < count && offsets[ended + 1] <= at)
        ended++;
    return ended;
}

/* The result of a replay: every frame, and how the tail is classified. */
struct replay {
    enum varve_status opened, ended;
    size_t frames;
    struct buf content[SMALL_WAL_FRAMES];
    struct wal_tail tail;
};

static void replay_run(const char *path, uint64_t sealed, struct replay *r)
{
    struct wal_reader reader;
    struct wal_frame frame = {0};
    for (size_t i = 0; i < SMALL_WAL_FRAMES; i++)
        buf_clear(&r->content[i]);
    r->frames = 0;
    r->ended = VARVE_OK;
    r->opened = wal_reader_open(&reader, env_posix(), path, SMALL_WAL_SEGMENT, sealed, NULL);
    if (r->opened != VARVE_OK)
        return;
    while ((r->ended = wal_reader_next(&reader, &frame)) == VARVE_OK) {
        ck_assert_uint_lt(r->frames, SMALL_WAL_FRAMES);
        struct buf *content = &r->content[r->frames++];
        ck_ok(buf_append_format(
            content, "%llu %llu %llu %llu %u ", (unsigned long long)frame.offset,
            (unsigned long long)frame.first_sequence, (unsigned long long)frame.time.store_ms,
            (unsigned long long)frame.synced_offset, frame.batch_count));
        ck_ok(buf_append_slice(content, frame.payload));
    }
    if (sealed == NOT_SEALED)
        ck_ok(wal_reader_classify_tail(&reader, &r->tail));
    wal_reader_close(&reader);
}

static void replay_deinit(struct replay *r)
{
    for (size_t i = 0; i < SMALL_WAL_FRAMES; i++)
        buf_deinit(&r->content[i]);
}

/* Checks that `got` contains exactly the first `frames` frames of `intact`. */
static void expect_first_frames(const struct replay *intact, const struct replay *got,
                                size_t frames)
{
    ck_ok(got->opened);
    ck_assert_uint_eq(got->frames, frames);
    for (size_t i = 0; i < frames; i++)
        ck_slice_eq(buf_slice(&got->content[i]), buf_slice(&intact->content[i]));
}

/* Checks how the replay classified the log's tail, given that only frame `bad` is broken. The tail
 * is damaged if a later frame shows that this one was synced, and otherwise at worst torn. */
static void expect_tail_begins_at_frame(const struct small_wal *wal, const struct replay *got,
                                        size_t bad)
{
    bool shown_synced = false;
    for (size_t i = bad + 1; i < SMALL_WAL_FRAMES; i++)
        shown_synced |= wal->synced[i] > wal->offsets[bad];
    ck_status(got->ended, VARVE_END);
    ck_assert_uint_eq(got->tail.offset, wal->offsets[bad]);
    ck_assert_uint_eq(got->tail.frames_dropped, SMALL_WAL_FRAMES - bad - 1);
    if (shown_synced)
        ck_assert_int_eq(got->tail.kind, WAL_TAIL_DAMAGED);
    else if (bad + 1 < SMALL_WAL_FRAMES)
        ck_assert_int_eq(got->tail.kind, WAL_TAIL_TORN);
    else
        ck_assert_int_ne(got->tail.kind, WAL_TAIL_DAMAGED);
}

/* Writes a small segment, and replays it into `ret_intact`. */
static void make_wal(struct file *f, struct small_wal *ret_wal, struct replay *ret_intact)
{
    file_init(f, "000007.wal");
    small_wal_make(f->path, ret_wal);
    open_for_damage(f);
    replay_run(f->path, NOT_SEALED, ret_intact);
    ck_ok(ret_intact->opened);
    ck_assert_uint_eq(ret_intact->frames, SMALL_WAL_FRAMES);
}

TEST(wal_with_any_byte_changed_replays_exactly_the_frames_before_that_byte)
{
    struct file f;
    struct small_wal wal;
    struct replay intact = {0}, got = {0};
    make_wal(&f, &wal, &intact);
    const uint64_t frames_end = wal.offsets[SMALL_WAL_FRAMES];
    size_t damaged_tails = 0;

    for (size_t at = sample_start(); at < f.original.size; at += sample_step()) {
        for (size_t m = 0; m < MASKS; m++) {
            flip_bits(&f, at, masks[m]);
            replay_run(f.path, NOT_SEALED, &got);

            if (at < WAL_HEADER_BLOCK_BYTES) {
                ck_status(got.opened, VARVE_CORRUPT);
            } else if (at >= frames_end) { /* in preallocated space */
                expect_first_frames(&intact, &got, SMALL_WAL_FRAMES);
                ck_assert_int_ne(got.tail.kind, WAL_TAIL_DAMAGED);
            } else {
                const size_t bad = count_ended_by(wal.offsets, SMALL_WAL_FRAMES, at);
                expect_first_frames(&intact, &got, bad);
                expect_tail_begins_at_frame(&wal, &got, bad);
                damaged_tails += got.tail.kind == WAL_TAIL_DAMAGED;

                /* In a sealed segment, a broken frame is always reported as corruption. */
                replay_run(f.path, /* sealed */ frames_end, &got);
                expect_first_frames(&intact, &got, bad);
                ck_status(got.ended, VARVE_CORRUPT);
            }
        }
        restore_byte(&f, at);
    }

    /* The synced frames have several thousand bytes, so the sample must often have hit them. */
    ck_assert_uint_gt(damaged_tails, 1000 / sample_step());
    replay_deinit(&intact);
    replay_deinit(&got);
    file_deinit(&f);
}

TEST(wal_truncated_anywhere_replays_exactly_its_whole_frames)
{
    struct file f;
    struct small_wal wal;
    struct replay intact = {0}, got = {0};
    make_wal(&f, &wal, &intact);
    const uint64_t frames_end = wal.offsets[SMALL_WAL_FRAMES];

    for (size_t length = SIZE_MAX; truncate_further(&f, &length);) {
        replay_run(f.path, NOT_SEALED, &got);
        if (length < WAL_HEADER_BLOCK_BYTES) {
            ck_status(got.opened, VARVE_CORRUPT);
            continue;
        }
        const size_t whole = count_ended_by(wal.offsets, SMALL_WAL_FRAMES, length);
        expect_first_frames(&intact, &got, whole);
        ck_status(got.ended, VARVE_END);

        /* A partial frame is recognized as torn only if its segment id is left. */
        const size_t id_end = WAL_FRAME_SEGMENT + sizeof(uint64_t);
        const bool has_id = whole < SMALL_WAL_FRAMES && length - wal.offsets[whole] >= id_end;
        ck_assert_int_eq(got.tail.kind, has_id ? WAL_TAIL_TORN : WAL_TAIL_CLEAN);

        /* A sealed segment must have its whole length. */
        if (length < frames_end) {
            replay_run(f.path, /* sealed */ frames_end, &got);
            ck_status(got.opened, VARVE_CORRUPT);
        }
    }

    replay_deinit(&intact);
    replay_deinit(&got);
    file_deinit(&f);
}

/* Serializes all entries of a table into `ret`, and checks that some gets return no wrong result.
 * Returns the first error from opening or scanning the table, or VARVE_OK. */
static enum varve_status read_whole_table(const char *path, uint64_t file_bytes, struct buf *ret)
{
    struct support_fetcher fetcher;
    struct sstable_reader *reader = NULL;
    struct entry_iterator *it = NULL;
    struct buf key = {0};
    support_fetcher_init(&fetcher);
    buf_clear(ret);
    enum varve_status status =
        sstable_reader_open(env_posix(), path, SMALL_TABLE_ID, file_bytes, &reader, NULL);
    if (status == VARVE_OK)
        status = sstable_ends_check(env_posix(), path, NULL);
    if (status == VARVE_OK)
        status = sstable_reader_load_filter(reader, true, NULL);
    if (status != VARVE_OK) {
        sstable_reader_free(reader);
        return status;
    }
    ck_ok(sstable_iterator_new(reader, &fetcher.base, true, &it));
    for (it->ops->seek_first(it); status == VARVE_OK && it->valid; it->ops->next(it)) {
        struct put put;
        ck_ok(entry_decode(entry_key_tag(it->key), it->value, &put));
        status = entry_iterator_read_value(it, &put);
        if (status == VARVE_OK && put_has_value_block(&put))
            status = sstable_reader_verify_prefix(reader, &put.reference);
        ck_ok(buf_append_prefixed(ret, it->key));
        ck_ok(buf_append_prefixed(ret, it->value));
        ck_ok(buf_append_prefixed(ret, put.value));
    }
    if (status == VARVE_OK)
        status = it->status;
    entry_iterator_free(it);

    /* The newest version of key i is entry 2 * i. small_files.c says what that has. */
    for (unsigned i = 0; i < SMALL_TABLE_ENTRIES / 2; i += 7) {
        char text[16];
        uint64_t tag = 0;
        struct varve_slice value = {0};
        struct block_ref pin = {0};
        snprintf(text, sizeof text, "key/%04u", i);
        set_internal_key(&key, text, /* newer than all */ 1000, ENTRY_KIND_SEEK);
        enum varve_status got =
            sstable_reader_get(reader, &fetcher.base, buf_slice(&key), true, &tag, &value, &pin);
        ck_assert_int_ne(got, VARVE_NOT_FOUND); /* damage never makes a key absent */
        if (got == VARVE_OK) {
            char expected[16];
            snprintf(expected, sizeof expected, "value %u", 2 * i);
            bool deleted = 2 * i % 5 == 4;
            ck_assert_uint_eq(entry_tag_sequence(tag), SMALL_TABLE_ENTRIES + 40 - 2 * i);
            struct put put;
            ck_ok(entry_decode(tag, value, &put));
            ck_slice_eq(put.value, varve_slice_str(deleted ? "" : expected));
        }
        fetcher.base.release(&fetcher.base, &pin);
    }
    ck_assert_uint_eq(fetcher.pinned, 0);
    buf_deinit(&key);
    sstable_reader_free(reader);
    return status;
}

static uint64_t uncompressed_table_bytes(void)
{
    struct tmpdir dir;
    uint64_t bytes = 0;
    tmpdir_make(&dir);
    small_table_make(tmpdir_path(&dir, "plain"), COMPRESSION_NONE, &bytes);
    tmpdir_remove(&dir);
    return bytes;
}

static const struct table_kind {
    const char *name;
    enum compression compression;
} table_kinds[] = {
    {"uncompressed", COMPRESSION_NONE}, {"lz4", COMPRESSION_LZ4}, {"zstd", COMPRESSION_ZSTD}};

/* A checksum covers every byte of a table. */
TEST_EACH(table_with_any_byte_changed_is_reported_as_corrupt, kind, table_kinds)
{
    struct file f;
    uint64_t file_bytes = 0;
    struct buf intact = {0}, got = {0};
    file_init(&f, "000042.sst");
    small_table_make(f.path, kind->compression, &file_bytes);
    open_for_damage(&f);
    ck_ok(read_whole_table(f.path, file_bytes, &intact));
    if (kind->compression != COMPRESSION_NONE) /* some blocks must really be compressed */
        ck_assert_uint_lt(file_bytes, uncompressed_table_bytes());

    for (size_t at = sample_start(); at < f.original.size; at += sample_step()) {
        for (size_t m = 0; m < MASKS; m++) {
            flip_bits(&f, at, masks[m]);
            ck_status(read_whole_table(f.path, file_bytes, &got), VARVE_CORRUPT);
        }
        restore_byte(&f, at);
    }

    /* The restored table is intact, so each failure came from the one changed byte. */
    ck_ok(read_whole_table(f.path, file_bytes, &got));
    ck_slice_eq(buf_slice(&intact), buf_slice(&got));
    buf_deinit(&intact);
    buf_deinit(&got);
    file_deinit(&f);
}

TEST_EACH(table_truncated_anywhere_is_reported_as_corrupt, kind, table_kinds)
{
    struct file f;
    uint64_t file_bytes = 0;
    struct buf got = {0};
    file_init(&f, "000042.sst");
    small_table_make(f.path, kind->compression, &file_bytes);
    open_for_damage(&f);

    for (size_t length = SIZE_MAX; truncate_further(&f, &length);) {
        ck_status(read_whole_table(f.path, file_bytes, &got), VARVE_CORRUPT);
        /* The truncation is detected even if the reader is told to expect the truncated size. */
        ck_status(read_whole_table(f.path, length, &got), VARVE_CORRUPT);
    }

    buf_deinit(&got);
    file_deinit(&f);
}

#define NO_BAD_RECORD UINT64_MAX /* as `bad_offset` */

/* The result of reading a manifest. */
struct edits {
    size_t count;
    struct buf content[SMALL_MANIFEST_EDITS];
    uint64_t bad_offset;
    bool valid_follows;
};

static enum varve_status edit_keep(void *context, const struct manifest_edit *edit)
{
    struct edits *edits = context;
    ck_assert_uint_lt(edits->count, SMALL_MANIFEST_EDITS);
    return manifest_edit_encode(edit, &edits->content[edits->count++]);
}

static enum varve_status edits_read(const char *path, struct edits *edits)
{
    for (size_t i = 0; i < SMALL_MANIFEST_EDITS; i++)
        buf_clear(&edits->content[i]);
    edits->count = 0;
    return manifest_read(env_posix(), path, SMALL_MANIFEST_ID, edit_keep, edits, &edits->bad_offset,
                         &edits->valid_follows, NULL);
}

static void expect_first_edits(const struct edits *intact, const struct edits *got, size_t count)
{
    ck_assert_uint_eq(got->count, count);
    for (size_t i = 0; i < count; i++)
        ck_slice_eq(buf_slice(&got->content[i]), buf_slice(&intact->content[i]));
}

static void edits_deinit(struct edits *edits)
{
    for (size_t i = 0; i < SMALL_MANIFEST_EDITS; i++)
        buf_deinit(&edits->content[i]);
}

/* Writes a small manifest, and reads it into `ret_intact`. */
static void make_manifest(struct file *f, uint64_t ret_offsets[SMALL_MANIFEST_EDITS + 1],
                          struct edits *ret_intact)
{
    file_init(f, "manifest-000012");
    small_manifest_make(f->path, ret_offsets);
    open_for_damage(f);
    ck_ok(edits_read(f->path, ret_intact));
    ck_assert_uint_eq(ret_intact->count, SMALL_MANIFEST_EDITS);
    ck_assert_uint_eq(ret_intact->bad_offset, NO_BAD_RECORD);
}

/* A bad record is no error of the read. The caller learns where it is, and whether valid ones
 * follow, which tells damage from a torn tail. */
TEST(manifest_with_any_byte_changed_yields_exactly_the_edits_before_that_byte)
{
    struct file f;
    uint64_t offsets[SMALL_MANIFEST_EDITS + 1];
    struct edits intact = {0}, got = {0};
    make_manifest(&f, offsets, &intact);

    for (size_t at = sample_start(); at < f.original.size; at += sample_step()) {
        for (size_t m = 0; m < MASKS; m++) {
            flip_bits(&f, at, masks[m]);
            const enum varve_status status = edits_read(f.path, &got);

            if (at < MANIFEST_HEADER_BYTES) {
                ck_status(status, VARVE_CORRUPT);
                continue;
            }
            const size_t bad = count_ended_by(offsets, SMALL_MANIFEST_EDITS, at);
            ck_ok(status);
            expect_first_edits(&intact, &got, bad);
            ck_assert_uint_eq(got.bad_offset, offsets[bad]);
            ck_assert_int_eq(got.valid_follows, bad + 1 < SMALL_MANIFEST_EDITS);
        }
        restore_byte(&f, at);
    }

    edits_deinit(&intact);
    edits_deinit(&got);
    file_deinit(&f);
}

TEST(manifest_truncated_anywhere_yields_exactly_its_whole_edits)
{
    struct file f;
    uint64_t offsets[SMALL_MANIFEST_EDITS + 1];
    struct edits intact = {0}, got = {0};
    make_manifest(&f, offsets, &intact);

    for (size_t length = SIZE_MAX; truncate_further(&f, &length);) {
        const enum varve_status status = edits_read(f.path, &got);

        if (length < MANIFEST_HEADER_BYTES) {
            ck_status(status, VARVE_CORRUPT);
            continue;
        }
        const size_t whole = count_ended_by(offsets, SMALL_MANIFEST_EDITS, length);
        const bool ends_between_records = offsets[whole] == length;
        ck_ok(status);
        expect_first_edits(&intact, &got, whole);
        ck_assert_uint_eq(got.bad_offset, ends_between_records ? NO_BAD_RECORD : offsets[whole]);
        ck_assert(!got.valid_follows);
    }

    edits_deinit(&intact);
    edits_deinit(&got);
    file_deinit(&f);
}

/* CURRENT is the file that names the manifest. */
TEST(current_that_is_changed_truncated_or_extended_is_corrupt)
{
    char text[CURRENT_BYTES_MAX];
    const size_t size = current_encode(text, SMALL_MANIFEST_ID);
    uint64_t id = 0;

    for (size_t at = 0; at < size; at++) {
        const char original = text[at];
        for (int mask = 1; mask <= UINT8_MAX; mask++) {
            text[at] = (char)(original ^ mask);
            ck_status(current_decode(text, size, &id), VARVE_CORRUPT);
        }
        text[at] = original;
        ck_status(current_decode(text, /* size */ at, &id), VARVE_CORRUPT);
    }
    text[size] = '\n';
    ck_status(current_decode(text, size + 1, &id), VARVE_CORRUPT);

    ck_ok(current_decode(text, size, &id)); /* the original is valid */
    ck_assert_uint_eq(id, SMALL_MANIFEST_ID);
}
