/* Reads by forward scan, backward scan and get, to find a bug that affects only one of them. */
#include "store_rig.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/hash.h"
#include "sizes.h"

#define KEYS_AT_ONCE 4 /* see rig_key */

void rig_options(struct varve_options *options)
{
    varve_options_init(options);
    options->memtable_bytes = KIB(64);
    options->memtable_entries = 1000;
    options->max_memtables = 3;
    options->wal_segments_spare = 2;
    options->table_bytes = KIB(64);
    options->block_bytes = 1024;
    options->level0_trigger = 3;
    options->compression = VARVE_COMPRESSION_NONE; /* so that tests know the size of a flush */
    options->block_cache_bytes = MIB(1);
}

void rig_options_shrink_caches(struct varve_options *options)
{
    options->block_cache_bytes = KIB(32) + 24 * options->block_bytes;
    options->max_open_tables = 2;
}

enum varve_status rig_try_open(struct env *env, const struct varve_options *options,
                               struct varve_db **ret_db, struct varve_error *ret_error)
{
    struct varve_options small;
    rig_options(&small);
    return db_open(RIG_STORE, options != NULL ? options : &small, env, /* stepped */ true, ret_db,
                   ret_error);
}

struct varve_db *rig_open(struct env *env, const struct varve_options *options)
{
    struct varve_db *db = NULL;
    struct varve_error error = {0};
    enum varve_status status = rig_try_open(env, options, &db, &error);
    if (status != VARVE_OK)
        ck_abort_msg("%s: %s (%s at %" PRIu64 ")", varve_status_name(status), error.text,
                     error.path, error.offset);
    return db;
}

const char *rig_key(unsigned number)
{
    static thread_local char keys[KEYS_AT_ONCE][16];
    static thread_local unsigned turn;
    char *key = keys[turn++ % KEYS_AT_ONCE];
    snprintf(key, sizeof keys[0], "k%06u", number);
    return key;
}

struct varve_slice rig_key_slice(unsigned number)
{
    return varve_slice_str(rig_key(number));
}

struct varve_slice rig_letter_key(uint64_t number)
{
    static const char letters[] = "abcdefghijklmnopqrstuvwxyz";
    if (number >= strlen(letters))
        ck_abort_msg("there is no letter %" PRIu64, number);
    return varve_slice_of(&letters[number], 1);
}

void rig_put_and_flush(struct varve_db *db, struct rig_keys keys)
{
    char key[16], value[1000] = {0};
    ck_assert_uint_lt(keys.value_bytes, sizeof value);
    memset(value, keys.letter, keys.value_bytes);
    for (unsigned i = 0; i < keys.count; i++) {
        snprintf(key, sizeof key, "%c%07u", keys.letter, i * keys.step);
        rig_put(db, key, value, VARVE_SYNC_OFF);
    }
    rig_flush(db);
}

void rig_put(struct varve_db *db, const char *key, const char *value, enum varve_sync sync)
{
    ck_assert_int_eq(varve_put(db, varve_slice_str(key), varve_slice_str(value), sync, NULL),
                     VARVE_OK);
}

void rig_put_expiring_at(struct varve_db *db, const char *key, const char *value,
                         uint64_t expires_at_ms)
{
    const struct varve_attributes attributes = {.expires_at_ms = expires_at_ms};
    struct varve_batch *batch = NULL;
    ck_assert_int_eq(varve_batch_new(&batch), VARVE_OK);
    ck_assert_int_eq(
        varve_batch_put_with(batch, varve_slice_str(key), varve_slice_str(value), &attributes),
        VARVE_OK);
    ck_assert_int_eq(varve_write(db, batch, VARVE_SYNC_ON, NULL), VARVE_OK);
    varve_batch_free(batch);
}

enum varve_status rig_delete_range(struct varve_db *db, const char *start, const char *end,
                                   enum varve_sync sync, struct model *model)
{
    struct varve_batch *batch = NULL;
    ck_assert_int_eq(varve_batch_new(&batch), VARVE_OK);
    ck_assert_int_eq(varve_batch_delete_range(batch, varve_slice_str(start), varve_slice_str(end)),
                     VARVE_OK);
    enum varve_status status = varve_write(db, batch, sync, NULL);
    varve_batch_free(batch);
    if (status == VARVE_OK && model != NULL)
        model_delete_range(model, varve_slice_str(start), varve_slice_str(end));
    return status;
}

void rig_expect_value(struct varve_db *db, const char *key, const char *value)
{
    struct varve_value found = {0};
    enum varve_status status = varve_get(db, varve_slice_str(key), NULL, &found);
    ck_assert_msg(status == (value != NULL ? VARVE_OK : VARVE_NOT_FOUND), "%s gives %s", key,
                  varve_status_name(status));
    if (value != NULL)
        ck_assert_msg(varve_slice_compare(found.data, varve_slice_str(value)) == 0,
                      "%s has a wrong value", key);
    varve_value_release(&found);
}

void rig_expect_absent(struct varve_db *db, const char *key)
{
    rig_expect_value(db, key, NULL);
}

struct varve_stats rig_stats(struct varve_db *db)
{
    struct varve_stats stats = {0};
    varve_stats_read(db, &stats);
    return stats;
}

uint64_t rig_table_entries(struct varve_db *db)
{
    const struct varve_stats stats = rig_stats(db);
    uint64_t entries = 0;
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        entries += stats.levels[l].entries;
    return entries;
}

void rig_enable_change_feed(struct varve_db *db)
{
    struct varve_changes *changes = NULL;
    ck_assert_int_eq(varve_changes_open(db, &(struct varve_changes_options){0}, &changes),
                     VARVE_OK);
    varve_changes_close(changes);
}

void rig_mark_garbage(struct varve_db *db, uint64_t salt)
{
    uint64_t sequence = 0;
    struct read_state *read_state = read_state_slot_acquire(&db->versions.read_state, &sequence);
    for (size_t t = 0; t < read_state->version->by_id.count; t++) {
        struct table *table = read_state->version->by_id.tables[t];
        const uint64_t roll = hash_mix(salt + table->meta.file_id);
        if (roll % 2 == 0 && !table_is_quarantined(table))
            atomic_store(&table->garbage_bytes, 1 + roll % table->meta.file_bytes);
    }
    read_state_unref(read_state);
    background_schedule_compaction(&db->background);
}

bool rig_path_exists(struct env *env, const char *path)
{
    struct env_file_info info = {0};
    return env_info(env, path, &info) == VARVE_OK;
}

struct file_counter {
    const char *ending;
    unsigned count;
};

static enum varve_status count_if_ending_matches(void *context, const char *name)
{
    struct file_counter *counter = context;
    size_t size = strlen(name), ending = strlen(counter->ending);
    counter->count += size >= ending && strcmp(name + size - ending, counter->ending) == 0;
    return VARVE_OK;
}

unsigned rig_count_files(struct env *env, const char *dir, const char *ending)
{
    struct file_counter counter = {.ending = ending};
    ck_assert_int_eq(env_list(env, dir, count_if_ending_matches, &counter), VARVE_OK);
    return counter.count;
}

void rig_run_jobs(struct varve_db *db)
{
    while (db_step(db))
        ;
}

void rig_run_idle_work(struct varve_db *db)
{
    db_idle(db);
    rig_run_jobs(db);
}

/* Checks that a get finds what the iterator shows. Returns the status of the get. */
static enum varve_status expect_get_agrees(struct varve_db *db,
                                           const struct varve_snapshot *snapshot,
                                           const struct varve_iterator *it)
{
    struct varve_value value = {0};
    enum varve_status status = varve_get(db, varve_iterator_key(it), snapshot, &value);
    ck_assert_int_ne(status, VARVE_NOT_FOUND);
    if (status != VARVE_OK)
        return status;
    ck_assert(varve_slice_compare(value.data, varve_iterator_value(it)) == 0);
    ck_assert_uint_eq(value.revision, varve_iterator_revision(it));
    varve_value_release(&value);
    return VARVE_OK;
}

enum varve_status rig_try_read(struct varve_db *db, const struct varve_snapshot *snapshot,
                               struct model *model)
{
    const struct varve_iterator_options options = {.snapshot = snapshot};
    struct varve_iterator *it = NULL;
    enum varve_status status = varve_iterator_new(db, &options, &it);
    if (status != VARVE_OK)
        return status;
    status = varve_iterator_seek_first(it);
    while (status == VARVE_OK) {
        struct varve_slice key = varve_iterator_key(it);
        ck_assert_msg(model->count == 0 ||
                          varve_slice_compare(model->entries[model->count - 1]->key, key) < 0,
                      "keys do not ascend");
        model_put(model, key, varve_iterator_value(it), varve_iterator_revision(it));
        status = expect_get_agrees(db, snapshot, it);
        if (status == VARVE_OK)
            status = varve_iterator_next(it);
    }
    varve_iterator_free(it);
    return status == VARVE_END ? VARVE_OK : status;
}

static void expect_backwards(struct varve_db *db, const struct varve_snapshot *snapshot,
                             const struct model *model)
{
    const struct varve_iterator_options options = {.snapshot = snapshot, .fill_cache = true};
    struct varve_iterator *it = NULL;
    size_t at = model->count;
    ck_assert_int_eq(varve_iterator_new(db, &options, &it), VARVE_OK);
    enum varve_status status = varve_iterator_seek_last(it);
    for (; status == VARVE_OK; status = varve_iterator_prev(it)) {
        ck_assert_uint_gt(at, 0);
        at--;
        ck_assert(varve_slice_compare(varve_iterator_key(it), model->entries[at]->key) == 0);
        ck_assert(varve_slice_compare(varve_iterator_value(it), model->entries[at]->value) == 0);
    }
    ck_assert_int_eq(status, VARVE_END);
    ck_assert_uint_eq(at, 0);
    varve_iterator_free(it);
}

static void expect_content(struct varve_db *db, const struct varve_snapshot *snapshot,
                           const struct model *model,
                           bool (*is_equal)(const struct model *a, const struct model *b))
{
    struct model found = {0};
    ck_assert_int_eq(rig_try_read(db, snapshot, &found), VARVE_OK);
    ck_assert_msg(is_equal(&found, model),
                  "the store differs from the model; it has %zu keys, the model %zu", found.count,
                  model->count);
    model_deinit(&found);
    expect_backwards(db, snapshot, model);
}

void rig_expect_model(struct varve_db *db, const struct model *model)
{
    expect_content(db, NULL, model, model_equal);
}

void rig_expect_model_ignoring_revisions(struct varve_db *db, const struct model *model)
{
    expect_content(db, NULL, model, model_equal_ignoring_revisions);
}

void rig_expect_snapshot(struct varve_db *db, const struct varve_snapshot *snapshot,
                         const struct model *model)
{
    expect_content(db, snapshot, model, model_equal);
}
