/* Tests recovery in isolation, with only the components that it needs instead of a whole store. */
#include "base/coding.h"
#include "crash_env.h"
#include "engine/core/options.h"
#include "engine/recovery/recovery.h"
#include "format/batch_codec.h"
#include "must.h"
#include "store_rig.h"
#include "suite.h"

struct parts {
    struct core core;
    struct version_set versions;
    struct wal_set wal;
};

static void ignore(struct version_set *versions, struct compaction_debt debt)
{
}

static void recover_without_a_store(struct parts *p, struct env *env)
{
    const bool is_stepped = true; /* no threads */
    const size_t chunk_bytes = 64 << 10, keep_bytes = 0, filter_bytes = 1 << 10;
    struct varve_options options;
    rig_options(&options);
    *p = (struct parts){0};
    must_ok(core_init(&p->core, RIG_STORE, &options, env, is_stepped, NULL));
    memory_budget_init(&p->core.memory, limits_memory_bytes(&options));
    version_set_init(&p->versions, &p->core, NULL, ignore);
    must_ok(manifest_state_init(&p->versions.manifest.mu.state));
    wal_set_init(&p->wal, &p->core, &p->versions, NULL);
    must_ok(
        memtable_pool_new(chunk_bytes, keep_bytes, filter_bytes, &p->core.memory, &p->wal.pool));
    must_ok(recovery_run(&p->wal, NULL));
}

/* Frees the components without flushing or sealing anything, as in a crash. */
static void crash_without_flushing(struct parts *p)
{
    version_set_deinit(&p->versions);
    memtable_pool_free(p->wal.pool);
    memory_budget_deinit(&p->core.memory);
    wal_set_deinit(&p->wal);
    core_deinit(&p->core);
}

static void append_put_to_wal(struct wal_set *wal, const char *key)
{
    const struct batch_op put = {.kind = ENTRY_PUT, .key = varve_slice_str(key)};
    struct buf batch = {0};
    must_ok(buf_append_fixed32(&batch, 1)); /* the number of operations */
    must_ok(batch_op_encode(&batch, &put));
    must_ok(wal_writer_begin(
        &wal->writer, ++wal->last_sequence,
        (struct commit_time){.store_ms = core_store_time_ms(wal->core), .wall_ms = 1}));
    must_ok(wal_writer_add(&wal->writer, buf_slice(&batch)));
    must_ok(wal_writer_commit(&wal->writer));
    buf_deinit(&batch);
}

/* Recovery needs only the core, the manifest and the WAL, and none of the store's other parts. */
TEST(recovery_alone_turns_the_wal_into_a_table_of_level_0)
{
    struct crash_env *crash = crash_env_new(1);
    struct parts p;
    recover_without_a_store(&p, crash_env_env(crash));
    append_put_to_wal(&p.wal, "b");
    append_put_to_wal(&p.wal, "a");
    crash_without_flushing(&p);

    recover_without_a_store(&p, crash_env_env(crash));

    const struct level *level0 = &p.versions.manifest.mu.state.version->levels[0];
    ck_assert_uint_eq(p.core.recovery.frames, 2); /* one for each put */
    ck_assert_uint_eq(level0->run_count, 1);
    ck_assert_uint_eq(level0->runs[0].totals.entries, 2);
    crash_without_flushing(&p);
    ck_assert_uint_eq(crash_env_open_handles(crash), 0);
    crash_env_free(crash);
}
