/*
 * A small disk with little live data, and a process that is killed repeatedly, at any write. After
 * each restart a delete must succeed. Memtables can be larger than the free space.
 */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "budget.h"
#include "full_disk_rig.h"
#include "must.h"
#include "sizes.h"
#include "suite.h"

#define KEYS 150u
#define VALUE_BYTES_MAX 2000u /* limits the live data to 300 KB, on a disk of 768 KiB */
#define RESTARTS 40u
#define WRITES_PER_RESTART_MAX 400u

/* Runs all background jobs, including those that are retried after a delay. */
static void run_jobs_and_their_retries(struct fixture *f)
{
    for (int i = 0; i < 4; i++) {
        clock_us += 11 * SECOND_US;
        rig_run_idle_work(f->db);
    }
}

/* Continues with the disk as the killed process left it. */
static void reattach_disk(struct fixture *f)
{
    fixture_cut_power(f, CRASH_KEEP_UNSYNCED);
    install_ticking_clock(f->env);
    crash_env_set_capacity(f->crash, DISK_BYTES);
}

static enum varve_status put_or_delete_random_key(struct fixture *f, struct prng *prng)
{
    char key[32], value[VALUE_BYTES_MAX];
    numbered_key_make(key, (unsigned)prng_below(prng, KEYS));
    if (prng_chance(prng, 20))
        return varve_delete(f->db, varve_slice_str(key), VARVE_SYNC_ON, NULL);
    size_t size = 1 + prng_below(prng, sizeof value);
    prng_bytes(prng, value, size);
    return varve_put(f->db, varve_slice_str(key), varve_slice_of(value, size), VARVE_SYNC_ON, NULL);
}

/* The disk stops at a random operation, as if the process died there. Until then, a write may only
 * be refused. */
static void write_until_killed(struct fixture *f, struct prng *prng)
{
    uint64_t until = crash_env_operations(f->crash) + 1 + prng_below(prng, 3000);
    crash_env_cut_power_after(f->crash, until);
    for (unsigned i = 0; i < WRITES_PER_RESTART_MAX && !crash_env_has_lost_power(f->crash); i++) {
        enum varve_status status = put_or_delete_random_key(f, prng);
        if (status == VARVE_BUSY || status == VARVE_NO_SPACE)
            run_jobs_and_their_retries(f);
        else
            ck_assert(status == VARVE_OK || crash_env_has_lost_power(f->crash));
    }
    fixture_kill(f);
}

/* The process is killed again and again, at any write. What it leaves behind must never fill the
 * small disk so far that the store cannot open, or that the user cannot delete. */
TEST_EACH(delete_succeeds_after_each_of_many_kills_on_a_small_disk, style, compaction_styles)
{
    static const size_t memtable_sizes[] = {KIB(64), KIB(256), MIB(1)}; /* up to above the disk's */
    const uint64_t first_seed = number_from_environment("VARVE_SEED", 1);
    for (uint64_t seed = first_seed; seed < first_seed + budget_choose(2, 7, 1000); seed++) {
        struct fixture f;
        struct prng prng = prng_make(seed);
        fixture_open_new_store(&f);
        f.options.compaction = style->compaction;
        fixture_kill(&f);

        for (unsigned restart = 0; restart < RESTARTS; restart++) {
            f.options.memtable_bytes = memtable_sizes[prng_below(&prng, COUNT_OF(memtable_sizes))];
            reattach_disk(&f);
            ck_assert_msg(rig_try_open(f.env, &f.options, &f.db, NULL) == VARVE_OK,
                          "seed %" PRIu64 ", restart %u: the store does not open", seed, restart);
            run_jobs_and_their_retries(&f);

            const enum varve_status status =
                varve_delete(f.db, varve_slice_str("key-000000"), VARVE_SYNC_ON, NULL);
            ck_assert_msg(status == VARVE_OK, "seed %" PRIu64 ", restart %u: a delete returns %s",
                          seed, restart, varve_status_name(status));

            write_until_killed(&f, &prng);
        }
        fixture_deinit(&f);
    }
}
