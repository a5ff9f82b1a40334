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

static void parts_recover(struct parts *p, struct env *env)
{
    struct varve_options options;
    rig_options(&options);
    *p = (struct parts){0};
    must_ok(core_init(&p->core, RIG_STORE, &options, env, true, NULL));
    memory_budget_init(&p->core.memory, limits_memory_bytes(&options));
    version_set_init(&p->versions, &p->core, NULL, ignore);
    must_ok(manifest_state_init(&p->versions.manifest.mu.state));
    wal_set_init(&p->wal, &p->core, &p->versions, NULL);
    must_ok(memtable_pool_new(1 << 16, 0, 1 << 10, &p->core.memory, &p->wal.pool));
    must_ok(recovery_run(&p->wal, NULL));
}

/* Frees the components without flushing or sealing anything, as in a crash. */
static void parts_drop(struct parts *p)
{
    version_set_deinit(&p->versions);
    memtable_pool_free(p->wal.pool);
    memory_budget_deinit(&p->core.memory);
    wal_set_deinit(&p->wal);
    core_deinit(&p->core);
}

static void frame_write(struct wal_set *wal, const char *key)
{
    const struct batch_op put = {.kind = ENTRY_PUT, .key = varve_slice_str(key)};
    struct buf batch = {0};
    must_ok(buf_append_fixed32(&batch, 1));
    must_ok(batch_op_encode(&batch, &put));
    must_ok(wal_writer_begin(&wal->writer, ++wal->last_sequence,
                             (struct commit_time){core_store_time_ms(wal->core), 1}));
    must_ok(wal_writer_add(&wal->writer, buf_slice(&batch)));
    must_ok(wal_writer_commit(&wal->writer));
    buf_deinit(&batch);
}

TEST(log_becomes_a_table)
{
    struct crash_env *crash = crash_env_new(1);
    struct parts p;
    parts_recover(&p, crash_env_env(crash));
    frame_write(&p.wal, "b");
    frame_write(&p.wal, "a");
    parts_drop(&p);

    parts_recover(&p, crash_env_env(crash));
    const struct level *level = &p.versions.manifest.mu.state.version->levels[0];
    ck_assert_uint_eq(p.core.recovery.frames, 2);
    ck_assert_uint_eq(level->run_count, 1);
    ck_assert_uint_eq(level->runs[0].totals.entries, 2);
    parts_drop(&p);
    ck_assert_uint_eq(crash_env_open_handles(crash), 0);
    crash_env_free(crash);
}
