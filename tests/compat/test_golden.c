/* Stores and backups that earlier releases wrote must open without manual migration. Those of
 * format 2, which was never released, must be refused and left as they are. The environment
 * variable VARVE_GOLDEN names the folder that has them, in one directory for each format.
 *
 * `test_golden DIRECTORY` writes the directory for a new format; add it to `stores` and `backups`.
 * Never regenerate an existing directory, and never change what `round_write` writes. */
#include <stdio.h>
#include <unistd.h>

#include "base/buf.h"
#include "engine/repair/repair.h"
#include "must.h"
#include "sizes.h"
#include "store_rig.h"
#include "suite.h"
#include "tmpdir.h"

/* The `name` is a directory below VARVE_GOLDEN. */
struct golden {
    const char *name;
};
static const struct golden stores[] = {{"format-3/closed"}, {"format-3/killed"}};
static const struct golden backups[] = {{"format-3/backup"}};

#define KEYS 240u
#define ROUNDS 5u                         /* each is one commit, so its number is its revision */
#define EXPIRY_MS UINT64_C(7258118400000) /* in the year 2200 */
#define PATH_BYTES 1024
#define FILE_BYTES_MAX MIB(4)

static char *join(char path[PATH_BYTES], const char *dir, const char *name)
{
    must(dir != NULL && snprintf(path, PATH_BYTES, "%s/%s", dir, name) < PATH_BYTES);
    return path;
}

/* Adds keys with attributes to a round, and a range deletion to the rounds 2 to 4. Of these, one
 * stays in the manifest, one becomes point tombstones, and one is in the WAL. */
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
 * WAL. Returns the open store. */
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

/* Names the golden directory `name` as the source, and creates an empty target. */
static void copy_init(struct copy *copy, const char *name)
{
    join(copy->from, getenv("OWN_GOLDEN"), name);
    tmpdir_make(&copy->to);
}

static enum varve_status copy_file(void *context, const char *name)
{
    struct copy *copy = context;
    char path[PATH_BYTES];
    struct buf content = {0};
    must_ok(env_read_file(env_posix(), join(path, copy->from, name), FILE_BYTES_MAX, &content));
    must_ok(env_replace_file(env_posix(), copy->to.path, tmpdir_path(&copy->to, name),
                             buf_slice(&content)));
    buf_deinit(&content);
    return VARVE_OK;
}

/* Copies the golden directory `name` to `copy->to`, which the caller removes. */
static void copy_golden_store(struct copy *copy, const char *name)
{
    copy_init(copy, name);
    must_ok(env_list(env_posix(), copy->from, copy_file, copy));
}

/* Checks that the store has the right values and revisions, and that its tables can be compacted
 * with new ones. */
static void expect_golden_content_and_compact(const char *path)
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

    /* The model has no attributes, so check those that ranges_write gives to its key 1. */
    struct varve_value value = {0};
    must_ok(varve_get(db, varve_slice_str("r\1"), NULL, &value));
    ck_assert_uint_eq(value.attributes.expires_at_ms, EXPIRY_MS + 1);
    ck_assert_uint_eq(value.attributes.modified_at_ms, 1000 + 1);
    varve_value_release(&value);

    round_write(db, &model, ROUNDS + 1);
    must_ok(varve_compact(db, true));
    rig_expect_model_ignoring_revisions(db, &model);
    must_ok(varve_close(db));
    model_deinit(&model);
}

TEST_EACH(store_of_a_released_format_opens_with_all_its_content, store, stores)
{
    struct copy copy;
    copy_golden_store(&copy, store->name);

    expect_golden_content_and_compact(copy.to.path);

    tmpdir_remove(&copy.to);
}

static void fail_on_loss(void *context, const struct finding *finding, const char *line)
{
    (void)context;
    ck_assert_msg(!finding->is_loss, "%s", line);
}

/* A repair reads the tables and the WAL without the manifest, so it must know old formats too. */
TEST_EACH(store_of_a_released_format_is_repaired_without_its_manifest, store, stores)
{
    struct copy copy;
    copy_golden_store(&copy, store->name);
    must_ok(env_remove(env_posix(), tmpdir_path(&copy.to, "manifest-000001")));

    const struct repair_options options = {.mode = REPAIR_LOSSLESS, .found = fail_on_loss};
    struct repair_result result;
    ck_ok(store_repair(env_posix(), copy.to.path, &options, &result, NULL));

    expect_golden_content_and_compact(copy.to.path);
    tmpdir_remove(&copy.to);
}

TEST_EACH(backup_of_a_released_format_is_restored_with_all_its_content, backup, backups)
{
    struct copy copy;
    copy_init(&copy, backup->name);

    ck_ok(varve_backup_restore(copy.from, copy.to.path, NULL, NULL));

    expect_golden_content_and_compact(copy.to.path);
    tmpdir_remove(&copy.to);
}

/* Compares a file of the copy with its original. An open may add the lock file, which has no
 * data. */
static enum varve_status expect_file_unchanged(void *context, const char *name)
{
    struct copy *copy = context;
    char path[PATH_BYTES];
    struct buf original = {0}, now = {0};
    if (strcmp(name, "LOCK") == 0)
        return VARVE_OK;
    ck_ok(env_read_file(env_posix(), join(path, copy->from, name), FILE_BYTES_MAX, &original));
    ck_ok(env_read_file(env_posix(), tmpdir_path(&copy->to, name), FILE_BYTES_MAX, &now));
    ck_assert_int_eq(varve_slice_compare(buf_slice(&original), buf_slice(&now)), 0);
    buf_deinit(&original);
    buf_deinit(&now);
    return VARVE_OK;
}

/* The message must name the way to move the data: an export with the old build. */
static void expect_refusal_with_advice(enum varve_status status, const struct varve_error *error)
{
    ck_status(status, VARVE_UNSUPPORTED);
    ck_assert_msg(strstr(error->text, "varve export") != NULL, "%s", error->text);
}

/* Even this repair, which may give up data, must leave such a store alone. */
static enum varve_status repair_accepting_loss(const char *path, struct varve_error *ret_error)
{
    const struct repair_options options = {.mode = REPAIR_ACCEPT_LOSS, .found = fail_on_loss};
    struct repair_result result;
    return store_repair(env_posix(), path, &options, &result, ret_error);
}

TEST(store_of_an_unreleased_format_is_refused_by_open_verify_and_repair_and_not_changed)
{
    struct copy copy;
    copy_golden_store(&copy, "format-2/killed");
    const char *path = copy.to.path;

    struct varve_db *db = NULL;
    struct varve_verify_report report = {0};
    struct varve_error error = {0};
    expect_refusal_with_advice(varve_open(path, NULL, &db, &error), &error);
    expect_refusal_with_advice(varve_verify(path, NULL, NULL, &report, &error), &error);
    expect_refusal_with_advice(repair_accepting_loss(path, &error), &error);

    /* The first listing finds a file that is gone, and the second one that is new. */
    must_ok(env_list(env_posix(), copy.from, expect_file_unchanged, &copy));
    must_ok(env_list(env_posix(), path, expect_file_unchanged, &copy));
    tmpdir_remove(&copy.to);
}

/* Without the manifest, only the other files tell the format. They must not pass for damaged. */
TEST(repair_refuses_a_store_of_an_unreleased_format_even_without_its_manifest)
{
    struct copy copy;
    copy_golden_store(&copy, "format-2/killed");
    must_ok(env_remove(env_posix(), tmpdir_path(&copy.to, "manifest-000001")));

    struct varve_error error = {0};
    expect_refusal_with_advice(repair_accepting_loss(copy.to.path, &error), &error);

    /* A repair moves damaged files to lost/, and rmdir succeeds only if that is empty. */
    ck_assert_int_eq(rmdir(tmpdir_path(&copy.to, "lost")), 0);
    must_ok(env_list(env_posix(), copy.to.path, expect_file_unchanged, &copy));
    tmpdir_remove(&copy.to);
}

TEST(backup_of_an_unreleased_format_is_refused)
{
    struct copy copy;
    copy_init(&copy, "format-2/backup");

    struct varve_error error = {0};
    const enum varve_status status = varve_backup_restore(copy.from, copy.to.path, NULL, &error);

    expect_refusal_with_advice(status, &error);
    tmpdir_remove(&copy.to);
}

int main(int count, char **arguments)
{
    if (count == 2) {
        format_write(arguments[1]);
        return EXIT_SUCCESS;
    }

    /* The sources may belong to another user, whose files varve cannot open as root in every
     * sandbox. So the tests read a copy. */
    struct tmpdir golden;
    tmpdir_make(&golden);
    must(setenv("OWN_GOLDEN", golden.path, 1) == 0);
    must(system("cp -R \"$VARVE_GOLDEN\"/format-* \"$OWN_GOLDEN\" && "
                "chmod -R u+w \"$OWN_GOLDEN\"") == 0);
    const int result = suite_run(NULL, NULL);
    tmpdir_remove(&golden);
    return result;
}
