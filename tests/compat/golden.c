/* The sources may belong to another user, whose files varve cannot open as root in every sandbox,
 * so the golden files are read with stdio. */
#include "golden.h"

#include <dirent.h>
#include <stdio.h>

#include "engine/recovery/verify.h"
#include "must.h"

#define KEYS 240u
#define EXPIRY_MS UINT64_C(7258118400000) /* in the year 2200 */
#define NOW_MS UINT64_C(4102444800000)    /* in the year 2100 */
#define PATH_BYTES 1024

void golden_read_file(const struct golden *golden, const char *name, struct buf *out)
{
    char path[PATH_BYTES], piece[4096];
    must(snprintf(path, sizeof path, GOLDEN_DIR "/%s/%s", golden->name, name) < PATH_BYTES);
    FILE *file = fopen(path, "rb");
    must(file != NULL);
    while (!feof(file) && !ferror(file))
        must_ok(buf_append(out, piece, fread(piece, 1, sizeof piece, file)));
    must(!ferror(file) && fclose(file) == 0);
}

struct crash_env *golden_load(const struct golden *golden, const char *dir)
{
    struct crash_env *crash = crash_env_new(1);
    struct env *env = crash_env_env(crash);
    crash_env_set_wall_ms(crash, NOW_MS);
    must_ok(env_make_dir(env, dir));
    must_ok(env_sync_dir(env, "/"));

    char path[PATH_BYTES];
    must(snprintf(path, sizeof path, GOLDEN_DIR "/%s", golden->name) < PATH_BYTES);
    DIR *listing = opendir(path);
    must(listing != NULL);
    for (const struct dirent *entry = readdir(listing); entry != NULL; entry = readdir(listing)) {
        if (entry->d_name[0] == '.')
            continue;
        struct buf content = {0};
        golden_read_file(golden, entry->d_name, &content);
        must(snprintf(path, sizeof path, "%s/%s", dir, entry->d_name) < PATH_BYTES);
        must_ok(env_replace_file(env, dir, path, buf_slice(&content)));
        buf_deinit(&content);
    }
    must(closedir(listing) == 0);
    return crash;
}

/* Adds keys with attributes to a round, and a range deletion to the rounds 2 to 4. Of these, one
 * stays in the manifest, one becomes point tombstones, and one is in the WAL. */
static void ranges_write(struct varve_batch *batch, struct model *model, unsigned round,
                         unsigned format)
{
    static const uint8_t ranges[GOLDEN_ROUNDS + 2][2] = {[2] = {20, 200}, {5, 9}, {230, 255}};
    const uint8_t start[] = {'r', ranges[round][0]}, end[] = {'r', ranges[round][1]};
    if (end[1] != 0) {
        must_ok(varve_batch_delete_range(batch, varve_slice_of(start, 2), varve_slice_of(end, 2)));
        model_delete_range(model, varve_slice_of(start, 2), varve_slice_of(end, 2));
    }
    for (unsigned i = 0; i < KEYS; i += round == 1 ? 1 : 20 + round) {
        const uint8_t name[] = {'r', (uint8_t)i};
        const struct varve_slice key = varve_slice_of(name, sizeof name);
        const struct varve_attributes attributes = {.expires_at_ms = EXPIRY_MS + i,
                                                    .modified_at_ms = format >= 3 ? 1000 + i : 0};
        must_ok(varve_batch_put_with(batch, key, key, &attributes));
        model_put_with(model, key, key, round, attributes);
    }
}

/* Format 2 added range deletions and expiries in milliseconds. Format 3 added times of change, and
 * blocks for large values. */
void golden_write_round(struct varve_db *db, struct model *model, unsigned round, unsigned format)
{
    struct varve_batch *batch = NULL;
    must_ok(varve_batch_new(&batch));
    if (format >= 2)
        ranges_write(batch, model, round, format);
    for (unsigned i = 0; i < KEYS; i += round) {
        const uint8_t name[] = {'k', 0, (uint8_t)i, 0xff};
        char text[5000] = "";
        snprintf(text, sizeof text, "value of key %u in round %u", i, round);
        const bool is_large = format >= 3 && i % 80 == 60;
        struct varve_slice key = varve_slice_of(name, sizeof name);
        struct varve_slice value = varve_slice_of(text, is_large ? sizeof text : i % 80);
        if ((i + round) % 7 == 0) {
            must_ok(varve_batch_delete(batch, key));
            model_delete(model, key);
            continue;
        }
        const struct varve_attributes attributes = {.expires_at_ms = i % 11 == 0 ? EXPIRY_MS : 0};
        must_ok(varve_batch_put_with(batch, key, value, &attributes));
        model_put_with(model, key, value, round, attributes);
    }
    if (db != NULL)
        must_ok(varve_write(db, batch, VARVE_SYNC_ON, NULL));
    varve_batch_free(batch);
}

void golden_expect_content(struct varve_db *db, const struct golden *golden)
{
    struct model model = {0};
    for (unsigned round = 1; round <= GOLDEN_ROUNDS; round++)
        golden_write_round(NULL, &model, round, golden->format);
    rig_expect_model(db, &model);

    for (size_t i = 0; i < model.count; i++) {
        const struct varve_attributes expected = model.entries[i]->attributes;
        struct varve_value value = {0};
        must_ok(varve_get(db, model.entries[i]->key, NULL, &value));
        must(value.attributes.expires_at_ms == expected.expires_at_ms);
        must(value.attributes.modified_at_ms != 0);
        must(expected.modified_at_ms == 0 ||
             value.attributes.modified_at_ms == expected.modified_at_ms);
        varve_value_release(&value);
    }
    model_deinit(&model);
}

void golden_expect_store(struct env *env, const struct golden *golden)
{
    struct varve_error error = {0};
    ck_assert_msg(store_verify(env, RIG_STORE, NULL, NULL, NULL, &error) == VARVE_OK, "%s: %s",
                  error.path, error.text);
    struct varve_db *db = rig_open(env, NULL);
    golden_expect_content(db, golden);
    must_ok(varve_close(db));
}
