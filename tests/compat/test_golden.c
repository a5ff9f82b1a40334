/* Stores and backups that earlier releases wrote must open without manual migration. Those of
 * format 2, which was never released, must be refused and left as they are. The environment
 * variable VARVE_GOLDEN names the folder that has them, in one directory for each format.
 *
 * `test_golden DIRECTORY` writes the directory for a new format; add its name to `formats`. Never
 * regenerate an existing directory, and never change what `round_write` writes. */
#include <stdio.h>
#include <unistd.h>

#include "base/buf.h"
#include "engine/repair/repair.h"
#include "must.h"
#include "store_rig.h"
#include "suite.h"
#include "tmpdir.h"

static const char *const formats[] = {"format-3"};
#define FORMAT_COUNT ((int)(sizeof formats / sizeof formats[0]))

#define KEYS 240u
#define ROUNDS 5u
#define EXPIRY_MS UINT64_C(7258118400000) /* in the year 2200 */
#define PATH_BYTES 1024

static char *join(char path[PATH_BYTES], const char *dir, const char *name)
{
    must(dir != NULL && snprintf(path, PATH_BYTES, "%s/%s", dir, name) < PATH_BYTES);
    return path;
}

/* Adds keys with attributes to a round, and range deletions. Of these,
 * one stays in the manifest, one becomes point tombstones, and one is in the log. */
static void ranges_write(struct varve_batch *batch, struct model *model, unsigned round)
{
    static const uint8_t ranges[ROUNDS + 2][2] = {[2] = {20, 200}, {5, 9}, {230, 255}};
    const uint8_t start[] = {'r', ranges[round][0]}, end[] = {'r', ranges[round][1]};
    if (end[1] != 0) {
        must_ok(varve_batch_delete_range(batch, varve_slice_of(start, 2), varve_slice_of(end, 2)));
        model_delete_range(model, varve_slice_of(start, 2), varve_slice_of(end, 2));
    }
    for (unsigned i = 0; i < KEYS; i += round == 1 ? 1 : 20 + round) {
        const uint8_t name[] = {'r', (uint8_t)i};
        const struct varve_slice key = varve_slice_of(name, sizeof name);
        must_ok(varve_batch_put_with(batch, key, key,
                                     &(struct varve_attributes){.expires_at_ms = EXPIRY_MS + i,
                                                                .modified_at_ms = 1000 + i}));
        model_put(model, key, key, round);
    }
}

/* Applies one batch of writes (puts, large and expiring puts, deletes) to the model, and also to
 * `db` unless `db` is NULL. */
static void round_write(struct varve_db *db, struct model *model, unsigned round)
{
    struct varve_batch *batch = NULL;
    must_ok(varve_batch_new(&batch));
    ranges_write(batch, model, round);
    for (unsigned i = 0; i < KEYS; i += round) {
        const uint8_t name[] = {'k', 0, (uint8_t)i, 0xff};
        char text[5000] = "";
        snprintf(text, sizeof text, "value of key %u in round %u", i, round);
        struct varve_slice key = varve_slice_of(name, sizeof name);
        struct varve_slice value = varve_slice_of(text, i % 80 == 60 ? sizeof text : i % 80);
        if ((i + round) % 7 == 0) {
            must_ok(varve_batch_delete(batch, key));
            model_delete(model, key);
            continue;
        }
        must_ok(i % 11 == 0
                    ? varve_batch_put_with(batch, key, value,
                                           &(struct varve_attributes){.expires_at_ms = EXPIRY_MS})
                    : varve_batch_put(batch, key, value));
        model_put(model, key, value, round);
    }
    if (db != NULL)
        must_ok(varve_write(db, batch, VARVE_SYNC_ON, NULL));
    varve_batch_free(batch);
}

/* Creates a store with one table in the last level, two tables in level 0 and two frames in the
 * log. Returns the open store. */
static struct varve_db *store_write(const char *path, enum varve_compression bottom)
{
    struct varve_options options;
    struct varve_db *db = NULL;
    struct model model = {0};
    rig_options(&options);
    options.compression_bottom = bottom;
    must_ok(db_open(path, &options, env_posix(), true, &db, NULL));
    for (unsigned round = 1; round <= ROUNDS; round++) {
        round_write(db, &model, round);
        if (round <= 3)
            must_ok(round == 1 ? varve_compact(db, true) : varve_flush(db, true));
    }
    model_deinit(&model);
    return db;
}

static void format_write(const char *dir)
{
    char path[PATH_BYTES];
    must_ok(env_make_dir(env_posix(), dir));
    db_abandon(store_write(join(path, dir, "killed"), VARVE_COMPRESSION_LZ4));
    struct varve_db *db = store_write(join(path, dir, "closed"), VARVE_COMPRESSION_ZSTD);
    must_ok(varve_backup_create(db, join(path, dir, "backup"), 0, NULL, NULL));
    must_ok(varve_close(db));
}

struct copy {
    char from[PATH_BYTES];
    struct tmpdir to;
};

static void copy_init(struct copy *copy, const char *format, const char *name)
{
    char dir[PATH_BYTES];
    join(copy->from, join(dir, getenv("VARVE_GOLDEN"), format), name);
    tmpdir_make(&copy->to);
}

static enum varve_status copy_file(void *context, const char *name)
{
    struct copy *copy = context;
    char path[PATH_BYTES];
    struct buf content = {0};
    must_ok(env_read_file(env_posix(), join(path, copy->from, name), 4 << 20, &content));
    must_ok(env_replace_file(env_posix(), copy->to.path, tmpdir_path(&copy->to, name),
                             buf_slice(&content)));
    buf_deinit(&content);
    return VARVE_OK;
}

/* Checks that the store has the right values and revisions, and that its tables can be compacted
 * with new ones. */
static void store_expect(const char *path)
{
    struct varve_verify_report report = {0};
    struct varve_error error = {0};
    struct varve_db *db = NULL;
    struct model model = {0};
    for (unsigned round = 1; round <= ROUNDS; round++)
        round_write(NULL, &model, round);
    ck_assert_int_eq(varve_verify(path, NULL, NULL, &report, NULL), VARVE_OK);
    ck_assert_msg(varve_open(path, NULL, &db, &error) == VARVE_OK, "%s", error.text);
    rig_expect_model(db, &model);

    struct varve_value value = {0};
    must_ok(varve_get(db, varve_slice_str("r\1"), NULL, &value));
    ck_assert_uint_eq(value.attributes.expires_at_ms, EXPIRY_MS + 1);
    ck_assert_uint_eq(value.attributes.modified_at_ms, 1001);
    varve_value_release(&value);

    round_write(db, &model, ROUNDS + 1);
    must_ok(varve_compact(db, true));
    rig_expect_model_ignoring_revisions(db, &model);
    must_ok(varve_close(db));
    model_deinit(&model);
}

TEST_LOOP(stores_open, 0, 2 * FORMAT_COUNT)
{
    struct copy copy;
    copy_init(&copy, formats[_i / 2], _i % 2 == 0 ? "closed" : "killed");
    must_ok(env_list(env_posix(), copy.from, copy_file, &copy));
    store_expect(copy.to.path);
    tmpdir_remove(&copy.to);
}

static void no_loss_expect(void *context, const struct finding *finding, const char *line)
{
    (void)context;
    ck_assert_msg(!finding->is_loss, "%s", line);
}

TEST_LOOP(stores_can_be_repaired_without_their_manifest, 0, 2 * FORMAT_COUNT)
{
    const struct repair_options options = {.mode = REPAIR_LOSSLESS, .found = no_loss_expect};
    struct repair_result result;
    struct copy copy;
    copy_init(&copy, formats[_i / 2], _i % 2 == 0 ? "closed" : "killed");
    must_ok(env_list(env_posix(), copy.from, copy_file, &copy));
    must_ok(env_remove(env_posix(), tmpdir_path(&copy.to, "manifest-000001")));
    ck_assert_int_eq(store_repair(env_posix(), copy.to.path, &options, &result, NULL), VARVE_OK);
    store_expect(copy.to.path);
    tmpdir_remove(&copy.to);
}

TEST_LOOP(backups_can_be_restored, 0, FORMAT_COUNT)
{
    struct copy copy;
    copy_init(&copy, formats[_i], "backup");
    ck_assert_int_eq(varve_backup_restore(copy.from, copy.to.path, NULL, NULL), VARVE_OK);
    store_expect(copy.to.path);
    tmpdir_remove(&copy.to);
}

/* Compares a file of the copy with its original. An open may add the lock file, which is empty. */
static enum varve_status unchanged_expect(void *context, const char *name)
{
    struct copy *copy = context;
    char path[PATH_BYTES];
    struct buf original = {0}, now = {0};
    if (strcmp(name, "LOCK") != 0)
        ck_ok(env_read_file(env_posix(), join(path, copy->from, name), 4 << 20, &original));
    ck_ok(env_read_file(env_posix(), tmpdir_path(&copy->to, name), 4 << 20, &now));
    ck_assert_int_eq(varve_slice_compare(buf_slice(&original), buf_slice(&now)), 0);
    buf_deinit(&original);
    buf_deinit(&now);
    return VARVE_OK;
}

static void advice_expect(enum varve_status status, const struct varve_error *error)
{
    ck_status(status, VARVE_UNSUPPORTED);
    ck_assert_msg(strstr(error->text, "varve export") != NULL, "%s", error->text);
}

TEST(stores_of_an_earlier_format_are_refused_and_not_changed)
{
    const struct repair_options options = {.mode = REPAIR_ACCEPT_LOSS, .found = no_loss_expect};
    struct repair_result result;
    struct varve_verify_report report = {0};
    struct varve_error error = {0};
    struct varve_db *db = NULL;
    struct copy copy;
    copy_init(&copy, "format-2", "killed");
    must_ok(env_list(env_posix(), copy.from, copy_file, &copy));

    advice_expect(varve_open(copy.to.path, NULL, &db, &error), &error);
    advice_expect(varve_verify(copy.to.path, NULL, NULL, &report, &error), &error);
    advice_expect(store_repair(env_posix(), copy.to.path, &options, &result, &error), &error);
    must_ok(env_list(env_posix(), copy.from, unchanged_expect, &copy));
    must_ok(env_list(env_posix(), copy.to.path, unchanged_expect, &copy));

    /* Without the manifest, a repair must not take the other files for damaged ones. */
    must_ok(env_remove(env_posix(), tmpdir_path(&copy.to, "manifest-000001")));
    advice_expect(store_repair(env_posix(), copy.to.path, &options, &result, &error), &error);
    ck_assert_int_eq(rmdir(tmpdir_path(&copy.to, "lost")), 0); /* it is empty */
    must_ok(env_list(env_posix(), copy.to.path, unchanged_expect, &copy));
    tmpdir_remove(&copy.to);
}

TEST(backups_of_an_earlier_format_are_refused)
{
    struct varve_error error = {0};
    struct copy copy;
    copy_init(&copy, "format-2", "backup");
    advice_expect(varve_backup_restore(copy.from, copy.to.path, NULL, &error), &error);
    tmpdir_remove(&copy.to);
}

int main(int count, char **arguments)
{
    if (count == 2) {
        format_write(arguments[1]);
        return EXIT_SUCCESS;
    }
    return suite_run(NULL, NULL);
}
