/*
 * How long the compaction debt delays a write. The store has no threads, so it counts the delay
 * without sleeping. compaction/test_load.c shows that these delays are enough.
 */
#include <stdlib.h>

#include "fixture.h"
#include "must.h"
#include "sizes.h"
#include "suite.h"

/* At full debt, a MiB takes 250 ms while compactions run, and otherwise 20 ms. */
static const struct slowdown {
    const char *name;
    unsigned debt_percent, mib, expected_ms;
    bool is_compacting, is_refusing;
} slowdowns[] = {
    {"no debt", .debt_percent = 0, .mib = 1, .expected_ms = 0, .is_compacting = true},
    {"a tenth of 20 ms", .debt_percent = 10, .mib = 1, .expected_ms = 2, .is_compacting = true},
    {"an eighth of 250 ms", .debt_percent = 50, .mib = 1, .expected_ms = 31, .is_compacting = true},
    {"a large batch pays for each MiB", .debt_percent = 100, .mib = 4, .expected_ms = 1000,
     .is_compacting = true},
    {"but at most 3 s, to avoid `busy`", .debt_percent = 100, .mib = 15, .expected_ms = 3000,
     .is_compacting = true},
    {"no compaction can run, as on a crowded disk", .debt_percent = 100, .mib = 1,
     .expected_ms = 20},
    {"the disk has been too full for puts", .debt_percent = 100, .mib = 1, .expected_ms = 0,
     .is_refusing = true},
};

TEST_EACH(write_is_delayed_by_its_size_and_by_the_compaction_debt, slowdown, slowdowns)
{
    uint8_t *value = must_calloc(slowdown->mib, MIB(1));
    struct fixture f;
    fixture_prepare(&f);
    fixture_add_clock(&f);
    f.options.memtable_bytes = MIB(64);
    fixture_open(&f);
    rig_run_jobs(f.db);
    stall_set_debt(&f.db->stall, (struct compaction_debt){.tiers_percent = slowdown->debt_percent});
    if (slowdown->is_compacting)
        background_schedule_compaction(&f.db->background);
    if (slowdown->is_refusing)
        core_no_space(&f.db->core, CORE_NO_SPACE_LOG, "testing");

    ck_ok(varve_put(f.db, rig_key_slice(0), varve_slice_of(value, MIB(slowdown->mib)),
                    VARVE_SYNC_OFF, NULL));

    /* Each MiB or part of one also has a fixed delay, of at most 0.2 ms. */
    const uint64_t delay_ms = rig_stats(f.db).slowdown_us / 1000;
    ck_assert_uint_ge(delay_ms, slowdown->expected_ms);
    ck_assert_uint_le(delay_ms, slowdown->expected_ms + (slowdown->mib + 1) / 5);
    fixture_deinit(&f);
    free(value);
}
