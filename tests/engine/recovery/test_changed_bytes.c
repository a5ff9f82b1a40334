/*
 * Changes every byte of a small store, and truncates every file of it to every length.
 *
 * There are two stores: one was closed; the other one's process died with synced frames in the log,
 * followed by unsynced ones. Each image with one change is opened and read completely. These
 * results are correct:
 * - Opening or reading reports an error.
 * - The content is exactly right.
 * - For the store whose process died: the content is the state before some commit, and the log does
 *   not show that this commit was synced.
 * A wrong value, a missing key or an additional key is never correct.
 */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/minmax.h"
#include "budget.h"
#include "crash_env.h"
#include "engine/repair/repair.h"
#include "format/wal_reader.h"
#include "must.h"
#include "store_rig.h"
#include "suite.h"

#define COMMITS_MAX 160
#define TABLE_COMMITS 60
#define LOG_COMMITS 25
#define SYNCED_COMMITS 15
#define PATH_BYTES 64
#define FILES_MAX 32
#define TRAILING_ZEROS_TRIED 16 /* of the preallocated space at the end of a file */

struct frame {
    uint64_t offset, end_offset, synced_offset, commits; /* `commits` includes earlier frames */
};

/* The undamaged store, and every state that it has had. */
struct original {
    struct crash_env *crash;
    struct model at[COMMITS_MAX + 1]; /* at[n]: the content after n commits */
    size_t commits;
    size_t log_from; /* number of commits before the log's first frame */
    char log_path[PATH_BYTES];
    struct frame frames[COMMITS_MAX];
    size_t frame_count;
    /* How often each outcome occurred, for the summary line. */
    uint64_t images, refused, failed_reads, right, rolled_back;
};

static void options_make(struct varve_options *options)
{
    rig_options(options);
    options->level0_trigger = 60; /* only manual compactions run */
    options->level0_stop = 64;
    options->wal_segments_spare = 0;
}

static void commit_random_batch(struct original *original, struct varve_db *db, struct prng *prng,
                                enum varve_sync sync)
{
    struct model *model = &original->at[original->commits + 1];
    struct varve_batch *batch = NULL;
    char key[32], value[64];
    uint64_t revision = 0;
    model_clone(&original->at[original->commits], model);
    ck_assert_int_eq(varve_batch_new(&batch), VARVE_OK);
    size_t count = prng_chance(prng, 30) ? 3 : 1;
    for (size_t i = 0; i < count; i++) {
        snprintf(key, sizeof key, "key-%03u", (unsigned)prng_below(prng, 70));
        size_t size = (size_t)snprintf(value, sizeof value, "%016" PRIx64 "%s", prng_next(prng),
                                       prng_chance(prng, 30) ? "-and-some-more" : "");
        if (prng_chance(prng, 15)) {
            ck_assert_int_eq(varve_batch_delete(batch, varve_slice_str(key)), VARVE_OK);
            (void)model_delete(model, varve_slice_str(key));
        } else {
            ck_assert_int_eq(
                varve_batch_put(batch, varve_slice_str(key), varve_slice_of(value, size)),
                VARVE_OK);
            model_put(model, varve_slice_str(key), varve_slice_of(value, size), 0);
        }
    }
    /* The number of commits is part of the content, so all states differ. */
    uint64_t number = original->commits + 1;
    ck_assert_int_eq(
        varve_batch_put(batch, varve_slice_str("number"), varve_slice_of(&number, sizeof number)),
        VARVE_OK);
    model_put(model, varve_slice_str("number"), varve_slice_of(&number, sizeof number), 0);
    ck_assert_int_eq(varve_write(db, batch, sync, &revision), VARVE_OK);
    varve_batch_free(batch);
    original->commits++;
}

static struct varve_db *open_store_with_tables(struct original *original, struct prng *prng)
{
    struct varve_options options;
    options_make(&options);
    *original = (struct original){.crash = crash_env_new(7)};
    struct varve_db *db = rig_open(crash_env_env(original->crash), &options);
    for (size_t i = 0; i < TABLE_COMMITS; i++) {
        commit_random_batch(original, db, prng, VARVE_SYNC_OFF);
        if (i == TABLE_COMMITS / 2)
            rig_flush(db);
        if (i == TABLE_COMMITS * 3 / 4)
            rig_compact_fully(db);
    }
    rig_flush(db);
    original->log_from = original->commits;
    return db;
}

/* Records the positions of the frames in the log, as the log reader reports them. */
static void record_wal_frames(struct original *original, uint64_t segment_id)
{
    struct wal_reader reader = {0};
    struct wal_frame frame = {0};
    uint64_t commits = original->log_from;
    snprintf(original->log_path, PATH_BYTES, RIG_STORE "/%06" PRIu64 ".wal", segment_id);
    ck_assert_int_eq(wal_reader_open(&reader, crash_env_env(original->crash), original->log_path,
                                     segment_id, 0, NULL),
                     VARVE_OK);
    while (wal_reader_next(&reader, &frame) == VARVE_OK) {
        commits += frame.batch_count;
        original->frames[original->frame_count++] =
            (struct frame){.offset = frame.offset,
                           .end_offset = frame.end_offset,
                           .synced_offset = frame.synced_offset,
                           .commits = commits};
    }
    wal_reader_close(&reader);
    ck_assert_uint_eq(commits, original->commits);
}

/*
 * True if recovery may truncate the log to `commits` commits, given that it is damaged at `offset`
 * and intact again from offset `behind` on. The log must end just before the damaged frame, and no
 * intact frame may show that this frame was synced.
 */
static bool is_valid_truncation(const struct original *original, uint64_t offset, uint64_t behind,
                                uint64_t commits)
{
    uint64_t before = original->log_from, shown = 0, place = 0;
    size_t i = 0;
    for (; i < original->frame_count && original->frames[i].end_offset <= offset; i++)
        before = original->frames[i].commits;
    if (i == original->frame_count)
        return false;
    place = original->frames[i].offset;
    for (size_t f = 0; f < original->frame_count; f++)
        if ((f < i || original->frames[f].offset >= behind) &&
            original->frames[f].synced_offset > shown)
            shown = original->frames[f].synced_offset;
    return commits == before && shown <= place;
}

static void expect_right_content_or_error(struct original *original, struct varve_db *db,
                                          const char *path, uint64_t offset, uint64_t behind,
                                          const char *what)
{
    struct model found = {0};
    enum varve_status status = rig_try_read(db, NULL, &found);
    const struct model *full = &original->at[original->commits];
    if (status != VARVE_OK) {
        original->failed_reads++;
        ck_assert_msg(status == VARVE_CORRUPT || status == VARVE_UNSUPPORTED,
                      "%s at %" PRIu64 " %s: reading returns %s", path, offset, what,
                      varve_status_name(status));
    } else if (model_equal_ignoring_revisions(&found, full)) {
        original->right++;
    } else {
        const struct model_entry *entry = model_get(&found, varve_slice_str("number"));
        uint64_t commits = 0;
        if (entry != NULL && entry->value.size == sizeof commits)
            memcpy(&commits, entry->value.data, sizeof commits);
        ck_assert_msg(strcmp(path, original->log_path) == 0 && commits <= original->commits &&
                          is_valid_truncation(original, offset, behind, commits),
                      "%s at %" PRIu64 " %s: %" PRIu64 " commits remain", path, offset, what,
                      commits);
        ck_assert_msg(model_equal_ignoring_revisions(&found, &original->at[commits]),
                      "%s at %" PRIu64 " %s: wrong content", path, offset, what);
        original->rolled_back++;
    }
    model_deinit(&found);
}

static struct varve_db *repair_and_open(struct crash_env *image, struct repair_options repair)
{
    struct varve_options options;
    struct varve_error error = {0};
    enum varve_status status =
        store_repair(crash_env_env(image), RIG_STORE, &repair, &(struct repair_result){0}, &error);
    ck_assert_msg(status == VARVE_OK, "%s: %s", error.path, error.text);
    options_make(&options);
    return rig_open(crash_env_env(image), &options);
}

/* For a store that fails to open because its WAL is damaged: both kinds of repair must succeed.
 * After the one that stops at the damage, the content must be an earlier state of the store. */
static void expect_both_repairs_work(const struct original *original, struct crash_env *image,
                                     const char *path, uint64_t offset, const char *what)
{
    struct model found = {0};
    uint64_t commits = 0;

    struct crash_env *copy = crash_env_clone(image);
    db_abandon(repair_and_open(copy, (struct repair_options){.mode = REPAIR_ACCEPT_LOSS}));
    crash_env_free(copy);

    struct varve_db *db = repair_and_open(
        image, (struct repair_options){.mode = REPAIR_ACCEPT_LOSS, .stop_at_damage = true});
    ck_assert_int_eq(rig_try_read(db, NULL, &found), VARVE_OK);
    const struct model_entry *entry = model_get(&found, varve_slice_str("number"));
    if (entry != NULL && entry->value.size == sizeof commits)
        memcpy(&commits, entry->value.data, sizeof commits);
    ck_assert_msg(commits <= original->commits &&
                      model_equal_ignoring_revisions(&found, &original->at[commits]),
                  "%s at %" PRIu64 " %s: no earlier state", path, offset, what);
    model_deinit(&found);
    db_abandon(db);
}

/* Opens and reads an image whose file `path` is damaged at `offset`, in the way that `what` names.
 * `behind` is the offset of the first intact WAL frame after that. */
static void expect_no_wrong_result(struct original *original, struct crash_env *image,
                                   const char *path, uint64_t offset, uint64_t behind,
                                   const char *what)
{
    struct varve_options options;
    struct varve_error error = {0};
    struct varve_db *db = NULL;
    options_make(&options);
    enum varve_status status = rig_try_open(crash_env_env(image), &options, &db, &error);
    original->images++;
    if (status == VARVE_OK) {
        expect_right_content_or_error(original, db, path, offset, behind, what);
        db_abandon(db);
    } else {
        original->refused++;
        ck_assert_msg((status == VARVE_CORRUPT || status == VARVE_UNSUPPORTED) &&
                          error.text[0] != '\0' && error.path[0] != '\0',
                      "%s at %" PRIu64 " %s: the open returns %s (%s)", path, offset, what,
                      varve_status_name(status), error.text);
        if (strcmp(path, original->log_path) == 0)
            expect_both_repairs_work(original, image, path, offset, what);
    }
    ck_assert_uint_eq(crash_env_open_handles(image), 0);
}

struct file {
    char path[PATH_BYTES];
    uint64_t bytes, used; /* `used`: offset after the last byte that is not zero */
};
struct files {
    struct file at[FILES_MAX];
    size_t count;
};

static void add_to_file_list(void *context, const char *path, struct varve_slice content)
{
    struct files *files = context;
    if (strstr(path, "LOCK") != NULL)
        return;
    struct file *file = &files->at[files->count++];
    ck_assert_uint_le(files->count, FILES_MAX);
    snprintf(file->path, sizeof file->path, "%s", path);
    file->bytes = file->used = content.size;
    while (file->used > 0 && content.data[file->used - 1] == 0)
        file->used--;
}

static void try_each_flipped_byte(struct original *original, const struct file *file,
                                  uint64_t stride)
{
    static const uint8_t masks[] = {0x01, 0x80, 0xff};
    uint64_t end = min_u64(file->used + TRAILING_ZEROS_TRIED, file->bytes);
    for (uint64_t offset = 0; offset < end; offset++) {
        for (size_t m = 0; m < sizeof masks; m++) {
            char what[32];
            if ((offset * sizeof masks + m) % stride != budget_offset(stride))
                continue;
            struct crash_env *image = crash_env_clone(original->crash);
            snprintf(what, sizeof what, "XOR %02x", masks[m]);
            ck_assert(crash_env_flip_byte(image, file->path, offset, masks[m]));
            uint64_t behind = UINT64_MAX;
            for (size_t f = original->frame_count; f-- > 0 && original->frames[f].offset > offset;)
                behind = original->frames[f].offset;
            expect_no_wrong_result(original, image, file->path, offset, behind, what);
            crash_env_free(image);
        }
    }
}

static void try_each_truncation(struct original *original, const struct file *file, uint64_t stride)
{
    uint64_t end = min_u64(file->used + TRAILING_ZEROS_TRIED, file->bytes);
    for (uint64_t left = budget_offset(stride); left < end; left += stride) {
        struct crash_env *image = crash_env_clone(original->crash);
        ck_assert(crash_env_truncate_file(image, file->path, left));
        expect_no_wrong_result(original, image, file->path, left, UINT64_MAX, "cut");
        crash_env_free(image);
    }
}

/* Shorter runs try only every n-th change of a file. Returns that n. */
static uint64_t stride_of(const struct file *file, uint64_t stride)
{
    /* The reserve is larger than all other files together, and has only filler. */
    if (strstr(file->path, "RESERVE") != NULL && !budget_is_long())
        return 25 * stride;
    /* A tiny file, such as CURRENT, is tried four times as densely. */
    return file->used < 300 ? (stride + 3) / 4 : stride;
}

static void expect_no_wrong_result_after_any_damage(struct original *original)
{
    struct files files = {0};
    uint64_t total = 0;
    crash_env_each_file(original->crash, add_to_file_list, &files);
    for (size_t i = 0; i < files.count; i++)
        total += files.at[i].used;
    uint64_t stride = budget_choose(40, 4, 1);
    for (size_t i = 0; i < files.count; i++) {
        struct original before = *original;
        try_each_flipped_byte(original, &files.at[i], stride_of(&files.at[i], stride));
        try_each_truncation(original, &files.at[i], stride_of(&files.at[i], stride));
        printf("%-24s %6" PRIu64 " bytes: %6" PRIu64 " images, %6" PRIu64 " refused, %6" PRIu64
               " failed reads, %5" PRIu64 " correct, %5" PRIu64 " truncated\n",
               files.at[i].path, files.at[i].used, original->images - before.images,
               original->refused - before.refused, original->failed_reads - before.failed_reads,
               original->right - before.right, original->rolled_back - before.rolled_back);
    }

    /* These loose bounds only show that the store was large enough for both kinds of error. */
    ck_assert_uint_gt(total, 3000);
    ck_assert_uint_gt(original->refused, 400 / (3 + stride));
    ck_assert_uint_gt(original->failed_reads, 400 / stride);
}

static void original_deinit(struct original *original)
{
    for (size_t i = 0; i <= COMMITS_MAX; i++)
        model_deinit(&original->at[i]);
    crash_env_free(original->crash);
}

static void expect_undamaged_copy_is_right(struct original *original)
{
    struct crash_env *image = crash_env_clone(original->crash);
    expect_no_wrong_result(original, image, "", 0, 0, "whole");
    ck_assert_uint_eq(original->right, 1);
    crash_env_free(image);
}

/* In a copy of the store, one byte of one file is changed, or one file is truncated; each in turn.
 * Opening and reading that copy must report an error, or give exactly the original content. */
TEST(damage_to_any_byte_of_a_closed_store_never_gives_a_wrong_result)
{
    enum { SEED = 11, LAST_COMMITS = 5 };
    struct original original;
    struct prng prng = prng_make(SEED);
    struct varve_db *db = open_store_with_tables(&original, &prng);
    for (size_t i = 0; i < LAST_COMMITS; i++)
        commit_random_batch(&original, db, &prng,
                            i == LAST_COMMITS / 2 ? VARVE_SYNC_ON : VARVE_SYNC_OFF);
    ck_ok(varve_close(db));
    expect_undamaged_copy_is_right(&original);

    expect_no_wrong_result_after_any_damage(&original);

    /* A closed store has no unsynced commits, so no copy may have opened with an earlier state. */
    ck_assert_uint_eq(original.rolled_back, 0);
    original_deinit(&original);
}

/* In a copy of the store, one byte of one file is changed, or one file is truncated; each in turn.
 * Opening and reading that copy must report an error, or give the original content. Only damage
 * that looks like a torn tail of the WAL may roll the store back to an earlier commit. */
TEST(damage_to_any_byte_of_a_killed_store_costs_at_most_the_tail_of_its_wal)
{
    enum { SEED = 12 };
    struct original original;
    struct prng prng = prng_make(SEED);
    struct varve_db *db = open_store_with_tables(&original, &prng);
    for (size_t i = 0; i < LOG_COMMITS; i++) {
        const bool syncs = i < SYNCED_COMMITS && i % 3 == 0; /* leaves an unsynced tail */
        commit_random_batch(&original, db, &prng, syncs ? VARVE_SYNC_ON : VARVE_SYNC_OFF);
    }
    const uint64_t segment = rig_stats(db).wal_segment;
    db_abandon(db);
    record_wal_frames(&original, segment);
    expect_undamaged_copy_is_right(&original);

    expect_no_wrong_result_after_any_damage(&original);

    /* This loose bound only shows that the damage has hit the tail often enough. */
    ck_assert_uint_gt(original.rolled_back, budget_choose(10, 50, 50));
    original_deinit(&original);
}
