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

struct frame {
    uint64_t offset, end_offset, synced_offset, commits; /* `commits` includes earlier frames */
};

struct bytes {
    struct crash_env *crash;
    struct model at[COMMITS_MAX + 1]; /* at[n]: the content after n commits */
    size_t commits;
    size_t log_from; /* number of commits before the log's first frame */
    char log_path[PATH_BYTES];
    struct frame frames[COMMITS_MAX];
    size_t frame_count;
    /* How often each outcome occurred, for the summary line. */
    uint64_t images, refused, failed_reads, right, cut;
};

static void options_make(struct varve_options *options)
{
    rig_options(options);
    options->level0_trigger = 60;
    options->level0_stop = 64;
    options->wal_segments_spare = 0;
}

static void commit(struct bytes *bytes, struct varve_db *db, struct prng *prng, bool sync)
{
    struct model *model = &bytes->at[bytes->commits + 1];
    struct varve_batch *batch = NULL;
    char key[32], value[64];
    uint64_t revision = 0;
    model_clone(&bytes->at[bytes->commits], model);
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
    uint64_t number = bytes->commits + 1;
    ck_assert_int_eq(
        varve_batch_put(batch, varve_slice_str("number"), varve_slice_of(&number, sizeof number)),
        VARVE_OK);
    model_put(model, varve_slice_str("number"), varve_slice_of(&number, sizeof number), 0);
    ck_assert_int_eq(varve_write(db, batch, sync ? VARVE_SYNC_ON : VARVE_SYNC_OFF, &revision),
                     VARVE_OK);
    varve_batch_free(batch);
    bytes->commits++;
}

static struct varve_db *store_make(struct bytes *bytes, struct prng *prng)
{
    struct varve_options options;
    options_make(&options);
    *bytes = (struct bytes){.crash = crash_env_new(7)};
    struct varve_db *db = rig_open(crash_env_env(bytes->crash), &options);
    for (size_t i = 0; i < TABLE_COMMITS; i++) {
        commit(bytes, db, prng, false);
        if (i == TABLE_COMMITS / 2)
            rig_flush(db);
        if (i == TABLE_COMMITS * 3 / 4)
            rig_compact_fully(db);
    }
    rig_flush(db);
    bytes->log_from = bytes->commits;
    return db;
}

/* Records the positions of the frames in the log, as the log reader reports them. */
static void frames_gather(struct bytes *bytes, uint64_t segment_id)
{
    struct wal_reader reader = {0};
    struct wal_frame frame = {0};
    uint64_t commits = bytes->log_from;
    snprintf(bytes->log_path, PATH_BYTES, RIG_STORE "/%06" PRIu64 ".wal", segment_id);
    ck_assert_int_eq(
        wal_reader_open(&reader, crash_env_env(bytes->crash), bytes->log_path, segment_id, 0, NULL),
        VARVE_OK);
    while (wal_reader_next(&reader, &frame) == VARVE_OK) {
        commits += frame.batch_count;
        bytes->frames[bytes->frame_count++] = (struct frame){.offset = frame.offset,
                                                             .end_offset = frame.end_offset,
                                                             .synced_offset = frame.synced_offset,
                                                             .commits = commits};
    }
    wal_reader_close(&reader);
    ck_assert_uint_eq(commits, bytes->commits);
}

/*
 * True if recovery may truncate the log to `commits` commits, given that it is damaged at `offset`
 * and intact again from offset `behind` on. The log must end just before the damaged frame, and no
 * intact frame may show that this frame was synced.
 */
static bool is_valid_truncation(const struct bytes *bytes, uint64_t offset, uint64_t behind,
                                uint64_t commits)
{
    uint64_t before = bytes->log_from, shown = 0, place = 0;
    size_t i = 0;
    for (; i < bytes->frame_count && bytes->frames[i].end_offset <= offset; i++)
        before = bytes->frames[i].commits;
    if (i == bytes->frame_count)
        return false;
    place = bytes->frames[i].offset;
    for (size_t f = 0; f < bytes->frame_count; f++)
        if ((f < i || bytes->frames[f].offset >= behind) && bytes->frames[f].synced_offset > shown)
            shown = bytes->frames[f].synced_offset;
    return commits == before && shown <= place;
}

static void check_opened(struct bytes *bytes, struct varve_db *db, const char *path,
                         uint64_t offset, uint64_t behind, const char *what)
{
    struct model found = {0};
    enum varve_status status = rig_try_read(db, NULL, &found);
    const struct model *full = &bytes->at[bytes->commits];
    if (status != VARVE_OK) {
        bytes->failed_reads++;
        ck_assert_msg(status == VARVE_CORRUPT || status == VARVE_UNSUPPORTED,
                      "%s at %" PRIu64 " %s: reading returns %s", path, offset, what,
                      varve_status_name(status));
    } else if (model_equal_ignoring_revisions(&found, full)) {
        bytes->right++;
    } else {
        const struct model_entry *entry = model_get(&found, varve_slice_str("number"));
        uint64_t commits = 0;
        if (entry != NULL && entry->value.size == sizeof commits)
            memcpy(&commits, entry->value.data, sizeof commits);
        ck_assert_msg(strcmp(path, bytes->log_path) == 0 && commits <= bytes->commits &&
                          is_valid_truncation(bytes, offset, behind, commits),
                      "%s at %" PRIu64 " %s: %" PRIu64 " commits remain", path, offset, what,
                      commits);
        ck_assert_msg(model_equal_ignoring_revisions(&found, &bytes->at[commits]),
                      "%s at %" PRIu64 " %s: wrong content", path, offset, what);
        bytes->cut++;
    }
    model_deinit(&found);
}

static struct varve_db *repaired_open(struct crash_env *image, bool stop_at_damage)
{
    const struct repair_options repair = {.mode = REPAIR_ACCEPT_LOSS,
                                          .stop_at_damage = stop_at_damage};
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
static void repairs_try(const struct bytes *bytes, struct crash_env *image, const char *path,
                        uint64_t offset, const char *what)
{
    struct model found = {0};
    uint64_t commits = 0;

    struct crash_env *copy = crash_env_clone(image);
    db_abandon(repaired_open(copy, false));
    crash_env_free(copy);

    struct varve_db *db = repaired_open(image, true);
    ck_assert_int_eq(rig_try_read(db, NULL, &found), VARVE_OK);
    const struct model_entry *entry = model_get(&found, varve_slice_str("number"));
    if (entry != NULL && entry->value.size == sizeof commits)
        memcpy(&commits, entry->value.data, sizeof commits);
    ck_assert_msg(commits <= bytes->commits &&
                      model_equal_ignoring_revisions(&found, &bytes->at[commits]),
                  "%s at %" PRIu64 " %s: no earlier state", path, offset, what);
    model_deinit(&found);
    db_abandon(db);
}

static void image_try(struct bytes *bytes, struct crash_env *image, const char *path,
                      uint64_t offset, uint64_t behind, const char *what)
{
    struct varve_options options;
    struct varve_error error = {0};
    struct varve_db *db = NULL;
    options_make(&options);
    enum varve_status status = rig_try_open(crash_env_env(image), &options, &db, &error);
    bytes->images++;
    if (status == VARVE_OK) {
        check_opened(bytes, db, path, offset, behind, what);
        db_abandon(db);
    } else {
        bytes->refused++;
        ck_assert_msg((status == VARVE_CORRUPT || status == VARVE_UNSUPPORTED) &&
                          error.text[0] != '\0' && error.path[0] != '\0',
                      "%s at %" PRIu64 " %s: the open returns %s (%s)", path, offset, what,
                      varve_status_name(status), error.text);
        if (strcmp(path, bytes->log_path) == 0)
            repairs_try(bytes, image, path, offset, what);
    }
    ck_assert_uint_eq(crash_env_open_handles(image), 0);
}

struct file {
    char path[PATH_BYTES];
    uint64_t bytes, used; /* `used`: offset after the last byte that is not zero */
};
struct files {
    struct file at[32];
    size_t count;
};

static void file_note(void *context, const char *path, struct varve_slice content)
{
    struct files *files = context;
    if (strstr(path, "LOCK") != NULL)
        return;
    struct file *file = &files->at[files->count++];
    ck_assert_uint_le(files->count, 32);
    snprintf(file->path, sizeof file->path, "%s", path);
    file->bytes = file->used = content.size;
    while (file->used > 0 && content.data[file->used - 1] == 0)
        file->used--;
}

static void file_flip(struct bytes *bytes, const struct file *file, uint64_t stride)
{
    static const uint8_t masks[] = {0x01, 0x80, 0xff};
    uint64_t end = file->used + 16 < file->bytes ? file->used + 16 : file->bytes;
    for (uint64_t offset = 0; offset < end; offset++) {
        for (size_t m = 0; m < sizeof masks; m++) {
            char what[32];
            if ((offset * sizeof masks + m) % stride != budget_offset(stride))
                continue;
            struct crash_env *image = crash_env_clone(bytes->crash);
            snprintf(what, sizeof what, "XOR %02x", masks[m]);
            ck_assert(crash_env_flip_byte(image, file->path, offset, masks[m]));
            uint64_t behind = UINT64_MAX;
            for (size_t f = bytes->frame_count; f-- > 0 && bytes->frames[f].offset > offset;)
                behind = bytes->frames[f].offset;
            image_try(bytes, image, file->path, offset, behind, what);
            crash_env_free(image);
        }
    }
}

static void file_cut(struct bytes *bytes, const struct file *file, uint64_t stride)
{
    uint64_t end = file->used + 16 < file->bytes ? file->used + 16 : file->bytes;
    for (uint64_t left = budget_offset(stride); left < end; left += stride) {
        struct crash_env *image = crash_env_clone(bytes->crash);
        ck_assert(crash_env_truncate_file(image, file->path, left));
        image_try(bytes, image, file->path, left, UINT64_MAX, "cut");
        crash_env_free(image);
    }
}

static uint64_t stride_of(const struct file *file, uint64_t stride)
{
    /* The reserve is larger than all other files together, and has only filler. */
    if (strstr(file->path, "RESERVE") != NULL && !budget_is_long())
        return 25 * stride;
    return file->used < 300 ? (stride + 3) / 4 : stride;
}

static void bytes_try_all(struct bytes *bytes)
{
    struct files files = {0};
    uint64_t total = 0;
    crash_env_each_file(bytes->crash, file_note, &files);
    for (size_t i = 0; i < files.count; i++)
        total += files.at[i].used;
    uint64_t stride = budget_choose(40, 4, 1);
    for (size_t i = 0; i < files.count; i++) {
        struct bytes before = *bytes;
        file_flip(bytes, &files.at[i], stride_of(&files.at[i], stride));
        file_cut(bytes, &files.at[i], stride_of(&files.at[i], stride));
        printf("%-24s %6" PRIu64 " bytes: %6" PRIu64 " images, %6" PRIu64 " refused, %6" PRIu64
               " failed reads, %5" PRIu64 " correct, %5" PRIu64 " truncated\n",
               files.at[i].path, files.at[i].used, bytes->images - before.images,
               bytes->refused - before.refused, bytes->failed_reads - before.failed_reads,
               bytes->right - before.right, bytes->cut - before.cut);
    }
    ck_assert_uint_gt(total, 3000);
    ck_assert_uint_gt(bytes->refused, 400 / (3 + stride));
    ck_assert_uint_gt(bytes->failed_reads, 400 / stride);
}

static void bytes_deinit(struct bytes *bytes)
{
    for (size_t i = 0; i <= COMMITS_MAX; i++)
        model_deinit(&bytes->at[i]);
    crash_env_free(bytes->crash);
}

static void bytes_expect_whole(struct bytes *bytes)
{
    struct crash_env *image = crash_env_clone(bytes->crash);
    image_try(bytes, image, "", 0, 0, "whole");
    ck_assert_uint_eq(bytes->right, 1);
    crash_env_free(image);
}

TEST(a_closed_store)
{
    struct bytes bytes;
    struct prng prng = prng_make(11);
    struct varve_db *db = store_make(&bytes, &prng);
    for (size_t i = 0; i < 5; i++)
        commit(&bytes, db, &prng, i == 2);
    ck_assert_int_eq(varve_close(db), VARVE_OK);
    bytes_expect_whole(&bytes);
    bytes_try_all(&bytes);
    ck_assert_uint_eq(bytes.cut, 0);
    bytes_deinit(&bytes);
}

TEST(a_store_after_a_crash)
{
    struct bytes bytes;
    struct prng prng = prng_make(12);
    struct varve_db *db = store_make(&bytes, &prng);
    for (size_t i = 0; i < LOG_COMMITS; i++)
        commit(&bytes, db, &prng, i < SYNCED_COMMITS && i % 3 == 0);
    struct varve_stats stats = rig_stats(db);
    db_abandon(db);
    frames_gather(&bytes, stats.wal_segment);
    bytes_expect_whole(&bytes);
    bytes_try_all(&bytes);
    ck_assert_uint_gt(bytes.cut, budget_choose(10, 50, 50));
    bytes_deinit(&bytes);
}
