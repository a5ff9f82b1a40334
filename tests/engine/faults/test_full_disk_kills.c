/*
 * A small disk with little live data, and a process that is killed repeatedly, at any write. After
 * each restart a delete must succeed. Memtables can be larger than the free space.
 */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "budget.h"
#include "fake_clock.h"
#include "must.h"
#include "recovery_rig.h"
#include "suite.h"

#define DISK_BYTES ((uint64_t)768 << 10)
#define KEYS 150u
#define VALUE_BYTES_MAX 2000u /* limits the live data to 300 KiB */
#define LIVES 40u
#define WRITES 400u

/* Runs all background jobs, including those that are retried after a delay. */
static void settle(struct fixture *f)
{
    for (int i = 0; i < 4; i++) {
        clock_us += 11000000;
        rig_run_idle_work(f->db);
    }
}

/* Continues with the disk as the killed process left it. */
static void disk_take_over(struct fixture *f)
{
    fixture_cut_power(f, CRASH_KEEP_UNSYNCED);
    fake_clock_install(f->env, 10);
    crash_env_set_capacity(f->crash, DISK_BYTES);
}

static enum varve_status write_any(struct fixture *f, struct prng *prng)
{
    char key[32], value[VALUE_BYTES_MAX];
    snprintf(key, sizeof key, "key-%06u", (unsigned)prng_below(prng, KEYS));
    if (prng_chance(prng, 20))
        return varve_delete(f->db, varve_slice_str(key), VARVE_SYNC_ON, NULL);
    size_t size = 1 + prng_below(prng, sizeof value);
    prng_bytes(prng, value, size);
    return varve_put(f->db, varve_slice_str(key), varve_slice_of(value, size), VARVE_SYNC_ON, NULL);
}

static void live(struct fixture *f, struct prng *prng)
{
    uint64_t until = crash_env_operations(f->crash) + 1 + prng_below(prng, 3000);
    crash_env_cut_power_after(f->crash, until);
    for (unsigned i = 0; i < WRITES && !crash_env_has_lost_power(f->crash); i++) {
        enum varve_status status = write_any(f, prng);
        if (status == VARVE_BUSY || status == VARVE_NO_SPACE)
            settle(f);
        else
            ck_assert(status == VARVE_OK || crash_env_has_lost_power(f->crash));
    }
    fixture_kill(f);
}

TEST_EACH(deletes_always_succeed, style, compaction_styles)
{
    static const size_t memtables[] = {64 << 10, 256 << 10, 1 << 20};
    uint64_t seed = number_from_environment("VARVE_SEED", 1), count = budget_choose(2, 7, 1000);
    for (uint64_t i = 0; i < count; i++) {
        struct fixture f;
        struct prng prng = prng_make(seed + i);
        fixture_open_new_store(&f);
        f.options.compaction = style->compaction;
        fixture_kill(&f);
        for (unsigned life = 0; life < LIVES; life++) {
            f.options.memtable_bytes = memtables[prng_below(&prng, 3)];
            disk_take_over(&f);
            if (rig_try_open(f.env, &f.options, &f.db, NULL) != VARVE_OK)
                ck_abort_msg("seed %" PRIu64 ", life %u: the store does not open", seed + i, life);
            settle(&f);
            enum varve_status status =
                varve_delete(f.db, varve_slice_str("key-000000"), VARVE_SYNC_ON, NULL);
            ck_assert_msg(status == VARVE_OK, "seed %" PRIu64 ", life %u: a delete returns %s",
                          seed + i, life, varve_status_name(status));
            live(&f, &prng);
        }
        fixture_deinit(&f);
    }
}
