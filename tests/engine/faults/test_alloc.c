/*
 * Fails each allocation of a script, one per run. The linker replaces the allocator with the
 * functions below. Each run executes the same script on a new store, and the k-th allocation within
 * calls of the store fails. The call that needed the memory must return the failure. No data may be
 * lost, invented or leaked, and the same call must succeed when it is repeated.
 */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "budget.h"
#include "engine/repair/repair.h"
#include "fake_clock.h"
#include "format/manifest_log.h"
#include "must.h"
#include "store_rig.h"
#include "suite.h"
#include "tmpdir.h"

static struct {
    bool armed;
    uint64_t calls, fail_at, failed;
} allocations;

static bool allocation_fails(void)
{
    if (!allocations.armed || ++allocations.calls != allocations.fail_at)
        return false;
    allocations.failed++;
    return true;
}

void *__real_malloc(size_t size);
void *__real_calloc(size_t count, size_t size);
void *__real_realloc(void *memory, size_t size);
void *__real_aligned_alloc(size_t alignment, size_t size);
char *__real_strdup(const char *text);
void *__wrap_malloc(size_t size);
void *__wrap_calloc(size_t count, size_t size);
void *__wrap_realloc(void *memory, size_t size);
void *__wrap_aligned_alloc(size_t alignment, size_t size);
char *__wrap_strdup(const char *text);

void *__wrap_malloc(size_t size)
{
    return allocation_fails() ? NULL : __real_malloc(size);
}
void *__wrap_calloc(size_t count, size_t size)
{
    return allocation_fails() ? NULL : __real_calloc(count, size);
}
void *__wrap_realloc(void *memory, size_t size)
{
    return allocation_fails() ? NULL : __real_realloc(memory, size);
}
void *__wrap_aligned_alloc(size_t alignment, size_t size)
{
    return allocation_fails() ? NULL : __real_aligned_alloc(alignment, size);
}
char *__wrap_strdup(const char *text)
{
    return allocation_fails() ? NULL : __real_strdup(text);
}

struct script {
    struct env env;
    char path[256];
    struct varve_db *db;
    struct model model;
    enum varve_recovery_mode recovery_mode;
};

/* Runs `call` with allocation failure injection enabled. If the call fails, checks that the
 * injected failure caused it, and retries. */
#define TRY(call)                                                                                  \
    do {                                                                                           \
        for (int tries_ = 0;; tries_++) {                                                          \
            uint64_t failed_ = allocations.failed;                                                 \
            allocations.armed = true;                                                              \
            enum varve_status status_ = (call);                                                    \
            allocations.armed = false;                                                             \
            if (status_ == VARVE_OK)                                                               \
                break;                                                                             \
            ck_assert_msg(tries_ == 0 && allocations.failed == 1,                                  \
                          "allocation %" PRIu64 ": line %d: %s returns %s again",                  \
                          allocations.fail_at, __LINE__, #call, varve_status_name(status_));       \
            ck_assert_msg(status_ == VARVE_NO_MEMORY || (failed_ == 1 && status_ == VARVE_BUSY),   \
                          "allocation %" PRIu64 ": line %d: %s returns %s", allocations.fail_at,   \
                          __LINE__, #call, varve_status_name(status_));                            \
            retry_failed_jobs(script);                                                             \
        }                                                                                          \
    } while (0)

/* Lets failed background jobs retry. */
static void retry_failed_jobs(struct script *script)
{
    clock_us += 10 * SECOND_US;
    if (script->db == NULL)
        return;
    rig_run_idle_work(script->db);
}

/* Puts one of 50 keys. The number selects it, the value, and whether the put is synced. */
static void script_put(struct script *script, unsigned number)
{
    char key[32];
    uint8_t value[200];
    memset(value, (int)(number * 31 % 256), sizeof value);
    struct varve_slice k =
        varve_slice_of(key, (size_t)snprintf(key, sizeof key, "key-%03u", number % 50));
    struct varve_slice v = varve_slice_of(value, 20 + number % 180);
    TRY(varve_put(script->db, k, v, number % 5 == 0 ? VARVE_SYNC_ON : VARVE_SYNC_OFF, NULL));
    model_put(&script->model, k, v, 0);
}

/* Writes a batch with puts, deletes and a range deletion. Two of its keys occur twice. */
static void script_batch(struct script *script, unsigned number)
{
    struct varve_batch *batch = NULL;
    char key[32];
    TRY(varve_batch_new(&batch));
    for (unsigned i = 0; i < 8; i++) {
        struct varve_slice k = varve_slice_of(
            key, (size_t)snprintf(key, sizeof key, "key-%03u", (number + i % 6) % 50));
        if (i % 3 == 2) {
            TRY(varve_batch_delete(batch, k));
            (void)model_delete(&script->model, k);
        } else {
            TRY(varve_batch_put(batch, k, varve_slice_str("of a batch")));
            model_put(&script->model, k, varve_slice_str("of a batch"), 0);
        }
    }
    const struct varve_slice start = varve_slice_str("key-01"), end = varve_slice_str("key-013");
    TRY(varve_batch_delete_range(batch, start, end));
    model_delete_range(&script->model, start, end);
    TRY(varve_write(script->db, batch, VARVE_SYNC_ON, NULL));
    varve_batch_free(batch);
}

/* Scans all keys once, forwards or backwards. After a failure, TRY repeats the whole scan. */
static enum varve_status scan_once(struct script *script, bool backwards)
{
    struct varve_iterator *it = NULL;
    const struct varve_iterator_options options = {
        .fill_cache = backwards, .start = varve_slice_str("a"), .end = varve_slice_str("z")};
    size_t count = 0;
    enum varve_status status = varve_iterator_new(script->db, &options, &it);
    if (status != VARVE_OK)
        return status;
    status = backwards ? varve_iterator_seek_last(it) : varve_iterator_seek_first(it);
    for (; status == VARVE_OK; count++)
        status = backwards ? varve_iterator_prev(it) : varve_iterator_next(it);
    varve_iterator_free(it);
    if (status != VARVE_END)
        return status;
    must(count == script->model.count);
    return VARVE_OK;
}

static enum varve_status get_all_keys(struct script *script)
{
    for (size_t i = 0; i < script->model.count; i++) {
        struct varve_value value = {0};
        enum varve_status status =
            varve_get(script->db, script->model.entries[i]->key, NULL, &value);
        if (status != VARVE_OK)
            return status;
        must(varve_slice_compare(value.data, script->model.entries[i]->value) == 0);
        varve_value_release(&value);
    }
    return VARVE_OK;
}

static void script_read(struct script *script)
{
    const struct varve_snapshot *snapshot = NULL;
    TRY(varve_snapshot_acquire(script->db, &snapshot));
    TRY(get_all_keys(script));
    TRY(scan_once(script, /* backwards */ false));
    TRY(scan_once(script, /* backwards */ true));
    varve_snapshot_release(script->db, snapshot);
}

static enum varve_status script_open(struct script *script)
{
    struct varve_options options;
    struct varve_error error = {0};
    rig_options(&options);
    options.wal_segments_spare = 1;
    options.recovery_mode = script->recovery_mode;
    return db_open(script->path, &options, &script->env, /* stepped */ true, &script->db, &error);
}

/* Follows from the first commit to the end. From then on, flushed segments are kept. */
static void script_follow(struct script *script)
{
    struct varve_changes *changes = NULL;
    struct varve_change change = {0};

    TRY(varve_changes_open(script->db, &(struct varve_changes_options){.has_since = true},
                           &changes));
    const uint64_t last = rig_stats(script->db).revision;
    for (uint64_t position = 0; position < last;) {
        TRY(varve_changes_next(changes, &change));
        ck_assert(change.revision == position + 1);
        position += !change.more;
    }
    varve_changes_close(changes);
}

/* Writes, reads, follows changes, flushes, compacts, and restarts after a kill and a close. */
static void script_of_ordinary_work(struct script *script)
{
    TRY(script_open(script));
    for (unsigned round = 0; round < 4; round++) {
        for (unsigned i = 0; i < 12; i++)
            script_put(script, round * 17 + i);
        script_batch(script, round * 11);
        if (round == 0)
            script_follow(script);
        if (round < 3)
            TRY(varve_flush(script->db, /* wait */ true));
        script_read(script);
        if (round == 1) { /* a sample, and rewrites for garbage */
            rig_mark_garbage(script->db, /* salt */ 0);
            retry_failed_jobs(script);
        }
    }
    TRY(varve_compact(script->db, /* wait */ true));
    script_read(script);
    script_put(script, 49);
    db_abandon(script->db);
    script->db = NULL;
    TRY(script_open(script));
    script_read(script);
    script_put(script, 48);

    /* A close that fails still closes the store, and loses nothing durable. */
    uint64_t failed = allocations.failed;
    allocations.armed = true;
    enum varve_status status = varve_close(script->db);
    allocations.armed = false;
    script->db = NULL;
    ck_assert_msg(status == VARVE_OK || allocations.failed > failed,
                  "allocation %" PRIu64 ": the close returns %s", allocations.fail_at,
                  varve_status_name(status));
    allocations.fail_at = 0;
    TRY(script_open(script));
    rig_expect_model_ignoring_revisions(script->db, &script->model);
    ck_assert_int_eq(varve_close(script->db), VARVE_OK);
}

/* Overwrites one byte of a file of the store. */
static void damage_file(struct script *script, enum file_kind kind, uint64_t id, long offset)
{
    char path[FILENAME_BYTES_MAX];
    must_ok(filename_path(path, script->path, kind, id));
    FILE *file = fopen(path, "r+b");
    must(file != NULL);
    must(fseek(file, offset, SEEK_SET) == 0);
    must(fputc(0xff, file) != EOF);
    must(fclose(file) == 0);
}

/* Runs the pending background jobs, whose allocations can fail like those of any call. */
static void script_run_jobs(struct script *script)
{
    allocations.armed = true;
    rig_run_jobs(script->db);
    allocations.armed = false;
    if (allocations.failed > 0)
        retry_failed_jobs(script);
}

/* A damaged table is quarantined, moved down, and skipped by compactions. */
static void script_with_a_damaged_table(struct script *script)
{
    TRY(script_open(script));
    for (unsigned round = 0; round < 14; round++) {
        for (unsigned i = 0; i < 10; i++)
            script_put(script, round * 17 + i);
        TRY(varve_flush(script->db, /* wait */ true));
        const struct version *version = script->db->versions.manifest.mu.state.version;
        if (round == 3)
            damage_file(script, FILE_TABLE, version->levels[0].runs[0].tables[0]->meta.file_id,
                        SSTABLE_HEADER_BYTES);
        else
            script_run_jobs(script);
    }
    script_run_jobs(script);
    const struct version *version = script->db->versions.manifest.mu.state.version;
    ck_assert_uint_eq(version->quarantined_count, 1);
    ck_assert_uint_lt(version->levels[0].run_count, script->db->core.options.level0_trigger);
    for (size_t i = 0; i < script->model.count; i++) {
        struct varve_value value = {0};
        const struct model_entry *entry = script->model.entries[i];
        enum varve_status status = varve_get(script->db, entry->key, NULL, &value);
        ck_assert(status == VARVE_OK || status == VARVE_CORRUPT);
        if (status == VARVE_OK)
            ck_assert_int_eq(varve_slice_compare(value.data, entry->value), 0);
        varve_value_release(&value);
    }
    db_abandon(script->db);
}

/* A table is missing. The store opens without it, and serves the keys of the other table. */
static void script_with_a_missing_table(struct script *script)
{
    char path[FILENAME_BYTES_MAX];
    struct varve_value value = {0};

    TRY(script_open(script));
    for (unsigned i = 0; i < 20; i++) {
        TRY(varve_put(script->db, varve_slice_of(&i, 1), varve_slice_str("v"), VARVE_SYNC_ON,
                      NULL));
        if (i % 10 == 9)
            TRY(varve_flush(script->db, /* wait */ true));
    }
    const struct table *oldest = script->db->versions.manifest.mu.state.version->by_id.tables[0];
    must_ok(filename_path(path, script->path, FILE_TABLE, oldest->meta.file_id));
    db_abandon(script->db);
    script->db = NULL;
    must_ok(env_remove(env_posix(), path));

    script->recovery_mode = VARVE_RECOVERY_MISSING_TABLES;
    TRY(script_open(script));
    TRY(varve_get(script->db, varve_slice_str("\x13"), NULL, &value)); /* the last key, 19 */
    varve_value_release(&value);
    db_abandon(script->db);
}

/* The eleventh write in the WAL is damaged. The repair keeps the ten before it. */
static void script_that_repairs_the_wal(struct script *script)
{
    const struct repair_options options = {.mode = REPAIR_ACCEPT_LOSS, .stop_at_damage = true};
    struct repair_result result;
    uint64_t offset = 0;

    /* Nothing fails before the damage: a retry lets jobs run, which may change the segment. */
    const uint64_t fail_at = allocations.fail_at;
    allocations.fail_at = 0;
    TRY(script_open(script));
    for (unsigned i = 0; i < 20; i++) {
        if (i == 10)
            offset = script->db->wal.writer.offset;
        TRY(varve_put(script->db, varve_slice_of(&i, 1), varve_slice_str("v"), VARVE_SYNC_ON,
                      NULL));
    }
    uint64_t segment_id = script->db->wal.writer.segment_id;
    db_abandon(script->db);
    script->db = NULL;
    damage_file(script, FILE_WAL, segment_id, (long)offset + 50); /* in the frame's header */

    allocations.calls = 0;
    allocations.fail_at = fail_at;
    TRY(store_repair(&script->env, script->path, &options, &result, NULL));
    TRY(script_open(script));
    allocations.fail_at = 0;
    rig_expect_value(script->db, "\x09", "v"); /* the last key before the damage */
    rig_expect_absent(script->db, "\x13");     /* the last key, 19 */
    db_abandon(script->db);
}

/* The manifest's first record and a table's footer are damaged. The repair loses no entry. */
static void script_that_repairs_metadata(struct script *script)
{
    const struct repair_options options = {.mode = REPAIR_LOSSLESS};
    struct repair_result result;
    uint64_t fail_at = allocations.fail_at;
    allocations.fail_at = 0;
    must_ok(script_open(script));
    for (unsigned i = 1; i < 60; i++) {
        script_put(script, i);
        if (i % 20 == 0)
            rig_flush(script->db);
    }
    const struct manifest *manifest = &script->db->versions.manifest;
    const struct manifest_table *table = &manifest->mu.state.version->by_id.tables[0]->meta;
    damage_file(script, FILE_TABLE, table->file_id, (long)table->file_bytes - 1);
    damage_file(script, FILE_MANIFEST, manifest->mu.writer.manifest_id,
                MANIFEST_HEADER_BYTES + MANIFEST_RECORD_HEADER_BYTES / 2);
    db_abandon(script->db);
    script->db = NULL;
    allocations.calls = 0;
    allocations.fail_at = fail_at;
    TRY(store_repair(&script->env, script->path, &options, &result, NULL));
    must_ok(script_open(script));
    rig_expect_model_ignoring_revisions(script->db, &script->model);
    must_ok(varve_close(script->db));
}

#define NO_ALLOCATION UINT64_MAX

/* Runs a script on a new store, and lets its allocation number `fail_at` fail. The script checks
 * the results. Returns the number of its allocations. */
static uint64_t run_script_and_fail(void (*run)(struct script *), uint64_t fail_at)
{
    struct tmpdir dir = {0};
    struct script script = {0};
    tmpdir_make(&dir);
    script.env.ops = env_posix()->ops;
    struct env_ops *ops = fake_clock_install(&script.env, /* step_us */ 1000);
    ops->hold_dir = NULL; /* hold_dir would return an env with the real clock */
    snprintf(script.path, sizeof script.path, "%s", tmpdir_path(&dir, "store"));
    allocations.calls = allocations.failed = 0;
    allocations.fail_at = fail_at;
    run(&script);
    model_deinit(&script.model);
    tmpdir_remove(&dir);
    return allocations.calls;
}

static const struct scenario {
    const char *name;
    void (*script)(struct script *script);
    bool gets_fewer_runs; /* because most of its allocations are those of ordinary work */
} scenarios[] = {
    {"ordinary work", script_of_ordinary_work, .gets_fewer_runs = false},
    {"compactions around a damaged table", script_with_a_damaged_table, .gets_fewer_runs = true},
    {"an open with a missing table", script_with_a_missing_table, .gets_fewer_runs = true},
    {"a repair of the WAL", script_that_repairs_the_wal, .gets_fewer_runs = true},
    {"a repair of the manifest and a table", script_that_repairs_metadata, .gets_fewer_runs = true},
};

enum { SCANNED_KEYS = 4, SCANNED_VERSIONS = 12 }; /* so many versions that moves seek past them */

static const struct salvaging_scan {
    const char *name;
    enum varve_status (*seek)(struct varve_iterator *it);
    enum varve_status (*step)(struct varve_iterator *it);
    size_t value_bytes;
} salvaging_scans[] = {
    {"backward", varve_iterator_seek_last, varve_iterator_prev, 1500},
    {"forward", varve_iterator_seek_first, varve_iterator_next, 1500},
    {"backward over value blocks", varve_iterator_seek_last, varve_iterator_prev, 70000},
    {"forward over value blocks", varve_iterator_seek_first, varve_iterator_next, 70000},
};

/* Nothing is damaged here, so the scan must either show every key or fail. */
TEST_EACH(failed_allocation_is_not_skipped_as_damage, scan, salvaging_scans)
{
    struct tmpdir dir = {0};
    struct varve_options defaults;
    struct varve_db *db = NULL;
    tmpdir_make(&dir);
    varve_options_init(&defaults);
    ck_ok(
        db_open(tmpdir_path(&dir, "store"), &defaults, env_posix(), /* stepped */ true, &db, NULL));
    const struct varve_snapshot *snapshots[SCANNED_VERSIONS]; /* each keeps one version */
    void *value = must_calloc(1, scan->value_bytes);
    for (size_t version = 0; version < SCANNED_VERSIONS; version++) {
        for (unsigned key = 0; key < SCANNED_KEYS; key++)
            must_ok(varve_put(db, rig_key_slice(key), varve_slice_of(value, scan->value_bytes),
                              VARVE_SYNC_OFF, NULL));
        must_ok(varve_snapshot_acquire(db, &snapshots[version]));
    }
    rig_flush(db);
    rig_expect_absent(db, "k000000+"); /* opens the table, so that all scans allocate the same */

    /* Fail each allocation in turn, until a scan needs fewer. */
    allocations.fail_at = 0;
    do {
        struct varve_iterator *it = NULL;
        const struct varve_iterator_options options = {.skip_damaged = true};
        must_ok(varve_iterator_new(db, &options, &it));
        unsigned shown = 0;
        allocations.calls = allocations.failed = 0;
        allocations.fail_at++;
        allocations.armed = true;
        enum varve_status status = scan->seek(it);
        for (; status == VARVE_OK; status = scan->step(it))
            shown++;
        allocations.armed = false;

        ck_assert_msg(status == VARVE_NO_MEMORY || (status == VARVE_END && shown == SCANNED_KEYS),
                      "allocation %" PRIu64 ": %s after %u keys", allocations.fail_at,
                      varve_status_name(status), shown);
        ck_assert_uint_eq(varve_iterator_skipped(it), 0);
        varve_iterator_free(it);
    } while (allocations.failed > 0);

    ck_assert_uint_gt(allocations.fail_at, 1);
    for (size_t version = 0; version < SCANNED_VERSIONS; version++)
        varve_snapshot_release(db, snapshots[version]);
    free(value);
    ck_ok(varve_close(db));
    tmpdir_remove(&dir);
}

/* A script runs many times, and each time another of its allocations fails. It checks that the call
 * returns VARVE_NO_MEMORY and succeeds when it is repeated, and that no data is lost or invented.
 * Only the long budget tries every allocation. */
TEST_EACH(failed_allocation_loses_nothing_and_its_call_can_be_repeated, scenario, scenarios)
{
    const uint64_t calls = run_script_and_fail(scenario->script, NO_ALLOCATION);
    ck_assert_uint_gt(calls, 100); /* so the allocator has been replaced */
    uint64_t runs = number_from_environment("VARVE_ALLOC_RUNS", budget_choose(60, 150, UINT64_MAX));
    if (scenario->gets_fewer_runs)
        runs = runs / 4 + 1;
    const uint64_t stride = calls / runs + 1;

    uint64_t failures = 0;
    for (uint64_t nth = 1 + budget_offset(stride); nth <= calls; nth += stride, failures++)
        run_script_and_fail(scenario->script, nth);

    printf("%" PRIu64 " of %" PRIu64 " allocations failed\n", failures, calls);
}
