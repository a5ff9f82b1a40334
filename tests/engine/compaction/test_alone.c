/* Tests compactions in isolation, with only the components that they need instead of a whole
 * store. */
#include <stdio.h>

#include "array_iterator.h"
#include "crash_env.h"
#include "engine/compaction/merge.h"
#include "engine/compaction/run.h"
#include "engine/core/options.h"
#include "engine/manifest/removal.h"
#include "must.h"
#include "store_rig.h"
#include "suite.h"

#define KEYS 6000u /* enough for a compaction to reach a cancellation check */

struct parts {
    struct crash_env *crash;
    struct core core;
    struct removal removal;
    struct version_set versions;
    struct compactions compactions;
    struct memtable_pool *memtables;
    struct block_cache *blocks;
    struct table_cache *tables;
};

static void ignore(struct version_set *versions, struct compaction_debt debt)
{
    (void)versions;
    (void)debt;
}

static void parts_init(struct parts *p)
{
    struct varve_options options;
    struct memtable *memtable = NULL;
    struct read_state *read_state = NULL;
    rig_options(&options);
    *p = (struct parts){.crash = crash_env_new(1)};
    must_ok(core_init(&p->core, RIG_STORE, &options, crash_env_env(p->crash), true, NULL));
    memory_budget_init(&p->core.memory, limits_memory_bytes(&options));
    removal_init(&p->removal, &p->core, &p->versions);
    version_set_init(&p->versions, &p->core, &p->removal.owner, ignore);
    compactions_init(&p->compactions, &p->core, &p->versions);
    must_ok(block_cache_new(1 << 20, 1 << 20, &p->core.memory, &p->blocks));
    must_ok(table_cache_new(p->core.env, p->core.dir, 16, p->blocks, &p->tables));
    p->removal.tables = p->compactions.tables = p->tables;

    struct manifest *manifest = &p->versions.manifest;
    must_ok(manifest_state_init(&manifest->mu.state));
    manifest->mu.broken = true; /* there is no manifest file yet; the first edit creates one */
    must_ok(memtable_pool_new(1 << 16, 0, 1 << 10, &p->core.memory, &p->memtables));
    must_ok(memtable_new(p->memtables, 1, version_expected(manifest->mu.state.version), &memtable));
    must_ok(read_state_new(&read_state));
    read_state_follow(read_state, NULL, manifest->mu.state.version, memtable, NULL);
    memtable_unref(memtable);
    version_set_begin(&p->versions, read_state, 100);
}

static void parts_deinit(struct parts *p)
{
    version_set_deinit(&p->versions);
    compactions_deinit(&p->compactions);
    table_cache_free(p->tables);
    block_cache_free(p->blocks);
    memtable_pool_free(p->memtables);
    removal_deinit(&p->removal);
    memory_budget_deinit(&p->core.memory);
    core_deinit(&p->core);
    ck_assert_uint_eq(crash_env_open_handles(p->crash), 0);
    crash_env_free(p->crash);
}

static enum varve_status table_write(struct parts *p, const struct array *array,
                                     struct manifest_edit *edit)
{
    const struct merge_job job = {
        .core = &p->core,
        .versions = &p->versions,
        .input = array_iterator_new(array, NULL, NULL),
        .keep = {.sequence = 1},
        .run_id = manifest_new_run_id(&p->versions.manifest),
        .table_bytes = UINT64_MAX,
    };
    enum varve_status status = merge_run(&job, edit);
    entry_iterator_free(job.input);
    return status;
}

/* Adds a run to level 0. All its entries have sequence number `sequence`. */
static void run_add(struct parts *p, uint64_t sequence)
{
    struct array array = {0};
    struct manifest_edit edit = {0};
    char key[16];
    for (unsigned i = 0; i < KEYS; i++) {
        snprintf(key, sizeof key, "key-%05u", i);
        array_add(&array, varve_slice_str(key), entry_tag(sequence, ENTRY_PUT),
                  varve_slice_of("\0v", 2));
    }
    must_ok(table_write(p, &array, &edit));
    must_ok(version_set_install(&p->versions, &edit, NULL));
    manifest_edit_deinit(&edit);
    array_deinit(&array);
}

static enum varve_status name_count(void *context, const char *name)
{
    *(unsigned *)context += strstr(name, ".sst") != NULL;
    return VARVE_OK;
}

static unsigned table_files(struct parts *p)
{
    unsigned count = 0;
    must_ok(env_list(p->core.env, p->core.dir, name_count, &count));
    return count;
}

/* A cancelled compaction leaves no files, and can be executed again. */
TEST(cancelled_compaction_can_be_repeated)
{
    struct parts p;
    const struct compaction_task task = {.mode = COMPACTION_ON_REQUEST, .manual_sequence = 100};
    struct compaction *compaction = NULL;
    bool alone = false;
    parts_init(&p);
    run_add(&p, 1);
    run_add(&p, 2);
    must_ok(compaction_begin(&p.compactions, &task, &compaction, &alone));
    ck_assert_ptr_nonnull(compaction);
    atomic_store(&p.core.closing, true);
    ck_assert_int_eq(compaction_execute(compaction), VARVE_CANCELLED);
    ck_assert_uint_eq(table_files(&p), 2);
    atomic_store(&p.core.closing, false);
    must_ok(compaction_execute(compaction));
    must_ok(compaction_finish(compaction, VARVE_OK));
    ck_assert_uint_eq(table_files(&p), 1);
    const struct version *version = p.versions.manifest.mu.state.version;
    ck_assert_uint_eq(version->levels[0].run_count, 0);
    parts_deinit(&p);
}

static const struct {
    const char *first, *second;
    uint64_t first_tag, second_tag;
    const char *value;
} unsound[] = {
    {"b", "a", 2 << 8 | ENTRY_PUT, 3 << 8 | ENTRY_PUT, "\2modified"},
    {"a", "a", 2 << 8 | ENTRY_PUT, 3 << 8 | ENTRY_PUT, "\2modified"},
    {"a", "a", 2 << 8 | ENTRY_PUT, 2 << 8 | ENTRY_PUT, "\2modified"},
    {"a", "b", 2 << 8 | ENTRY_PUT, 3 << 8 | ENTRY_PUT, "\1short"},
};

/*
 * A merge reports misordered, duplicate or malformed entries as damage. Checksums cannot catch
 * these: they only prove that a block was not changed since it was written.
 */
TEST_LOOP(invalid_entries_are_damage, 0, COUNT_OF(unsound))
{
    struct parts p;
    struct array array = {0};
    struct manifest_edit edit = {0};
    parts_init(&p);
    array_add(&array, varve_slice_str(unsound[_i].first), unsound[_i].first_tag,
              varve_slice_str("\2modified"));
    array_add(&array, varve_slice_str(unsound[_i].second), unsound[_i].second_tag,
              varve_slice_str(unsound[_i].value));
    ck_assert_int_eq(table_write(&p, &array, &edit), VARVE_CORRUPT);
    ck_assert_uint_eq(table_files(&p), 0);
    manifest_edit_deinit(&edit);
    array_deinit(&array);
    parts_deinit(&p);
}
