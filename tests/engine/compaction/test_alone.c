/* Tests compactions in isolation, with only the components that they need instead of a whole
 * store. */
#include <stdio.h>

#include "array_iterator.h"
#include "crash_env.h"
#include "engine/compaction/compaction_job.h"
#include "engine/compaction/merge.h"
#include "engine/core/options.h"
#include "engine/manifest/table_removal.h"
#include "must.h"
#include "sizes.h"
#include "store_rig.h"
#include "suite.h"

#define KEYS 6000u            /* a merge checks for cancellation after every 4,096 entries */
#define VISIBLE_SEQUENCE 100u /* above those of all entries */

struct parts {
    struct crash_env *crash;
    struct core core;
    struct table_removal removal;
    struct version_set versions;
    struct running_compactions compactions;
    struct memtable_pool *memtables;
    struct block_cache *blocks;
    struct table_cache *tables;
};

static void ignore_debt(struct version_set *versions, struct compaction_debt debt)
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
    must_ok(core_init(&p->core, RIG_STORE, &options, crash_env_env(p->crash), /* stepped */ true,
                      NULL));
    memory_budget_init(&p->core.memory, limits_memory_bytes(&options));
    table_removal_init(&p->removal, &p->core, &p->versions);
    version_set_init(&p->versions, &p->core, &p->removal.owner, ignore_debt);
    running_compactions_init(&p->compactions, &p->core, &p->versions);
    must_ok(block_cache_new(MIB(1), MIB(1), &p->core.memory, &p->blocks));
    must_ok(table_cache_new(p->core.env, p->core.dir, /* open_max */ 16, p->blocks, &p->tables));
    p->versions.tables = p->removal.tables = p->compactions.tables = p->tables;

    struct manifest *manifest = &p->versions.manifest;
    must_ok(manifest_state_init(&manifest->mu.state));
    manifest->mu.broken = true; /* there is no manifest file yet; the first edit creates one */
    must_ok(memtable_pool_new(/* chunk_bytes */ KIB(64), /* keep_bytes */ 0,
                              /* filter_bytes */ KIB(1), &p->core.memory, &p->memtables));
    must_ok(memtable_new(p->memtables, 1, version_expected(manifest->mu.state.version), &memtable));
    must_ok(read_state_new(&read_state));
    read_state_follow(read_state, NULL, manifest->mu.state.version, memtable, NULL);
    memtable_unref(memtable);
    version_set_begin(&p->versions, read_state, VISIBLE_SEQUENCE);
}

static void parts_deinit(struct parts *p)
{
    version_set_deinit(&p->versions);
    running_compactions_deinit(&p->compactions);
    table_cache_free(p->tables);
    block_cache_free(p->blocks);
    memtable_pool_free(p->memtables);
    table_removal_deinit(&p->removal);
    memory_budget_deinit(&p->core.memory);
    core_deinit(&p->core);
    ck_assert_uint_eq(crash_env_open_handles(p->crash), 0);
    crash_env_free(p->crash);
}

static enum varve_status merge_into_new_table(struct parts *p, const struct array *array,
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
    enum varve_status status = compaction_merge_run(&job, edit);
    entry_iterator_free(job.input);
    return status;
}

/* Adds a run to level 0. All its entries have sequence number `sequence`. */
static void add_level0_run(struct parts *p, uint64_t sequence)
{
    struct array array = {0};
    struct manifest_edit edit = {0};
    char key[16];
    for (unsigned i = 0; i < KEYS; i++) {
        snprintf(key, sizeof key, "key-%05u", i);
        array_add(&array, varve_slice_str(key), entry_tag(sequence, ENTRY_PUT),
                  varve_slice_of("\0v", 2)); /* a byte of flags, and the value */
    }
    must_ok(merge_into_new_table(p, &array, &edit));
    must_ok(version_set_install(&p->versions, &edit, NULL));
    manifest_edit_deinit(&edit);
    array_deinit(&array);
}

static unsigned table_files(struct parts *p)
{
    return rig_count_files(p->core.env, p->core.dir, ".sst");
}

TEST(cancelled_compaction_leaves_no_output_and_can_be_executed_again)
{
    struct parts p;
    parts_init(&p);
    add_level0_run(&p, /* sequence */ 1);
    add_level0_run(&p, /* sequence */ 2);
    const struct compaction_task task = {.mode = COMPACTION_ON_REQUEST,
                                         .manual_sequence = VISIBLE_SEQUENCE};
    struct compaction *compaction = NULL;
    bool is_unblocked = false;
    must_ok(compaction_begin(&p.compactions, &task, &compaction, &is_unblocked));
    ck_assert_ptr_nonnull(compaction);

    atomic_store(&p.core.closing, true); /* that cancels compactions */
    ck_status(compaction_execute(compaction), VARVE_CANCELLED);
    ck_assert_uint_eq(table_files(&p), 2); /* just the inputs */

    atomic_store(&p.core.closing, false);
    ck_ok(compaction_execute(compaction));
    ck_ok(compaction_finish(compaction, VARVE_OK));
    ck_assert_uint_eq(table_files(&p), 1); /* just the output */
    ck_assert_uint_eq(p.versions.manifest.mu.state.version->levels[0].run_count, 0);
    parts_deinit(&p);
}

/* Stored puts. The first byte has the flags, and each flag announces a field before the value. */
#define VALID_PUT "\2modified"  /* PUT_MODIFIED, which takes 6 bytes */
#define TRUNCATED_PUT "\1short" /* PUT_EXPIRES, which takes 8 */

/* The entry that follows the key "b" with sequence 2. */
static const struct bad_entry {
    const char *name;
    const char *key;
    uint64_t sequence;
    const char *stored;
} bad_entries[] = {
    {"the keys descend", "a", .sequence = 3, .stored = VALID_PUT},
    {"the newer version comes second", "b", .sequence = 3, .stored = VALID_PUT},
    {"the entry is repeated", "b", .sequence = 2, .stored = VALID_PUT},
    {"the put is too short for its flags", "c", .sequence = 3, .stored = TRUNCATED_PUT},
};

/* Checksums cannot catch these: they only prove that a block has not changed since it was written.
 */
TEST_EACH(merge_reports_a_misordered_or_malformed_entry_and_leaves_no_table, bad, bad_entries)
{
    struct parts p;
    struct array input = {0};
    struct manifest_edit edit = {0};
    parts_init(&p);
    array_add(&input, varve_slice_str("b"), entry_tag(2, ENTRY_PUT), varve_slice_str(VALID_PUT));
    array_add(&input, varve_slice_str(bad->key), entry_tag(bad->sequence, ENTRY_PUT),
              varve_slice_str(bad->stored));

    ck_status(merge_into_new_table(&p, &input, &edit), VARVE_CORRUPT);

    ck_assert_uint_eq(table_files(&p), 0);
    manifest_edit_deinit(&edit);
    array_deinit(&input);
    parts_deinit(&p);
}
