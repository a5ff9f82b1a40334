/*
 * The bounds under heavy loads: of a client that never waits for the worker, and of one that writes
 * in bursts. Memtables and tables have 64 KiB, so a MiB here stands for a GiB. rig/simulation.h
 * says how to select seeds.
 */
#include "budget.h"
#include "bulk_load.h"
#include "must.h"
#include "sizes.h"
#include "suite.h"

#define VALUE_BYTES 1000u

/* A worker that cannot even follow the 4 MiB a second which the greatest slowdown admits. */
#define CRAWLING_MB_PER_S 1.0

/* An import of scattered keys, which sort after the records. It deletes nothing. */
static const struct workload import = {WORKLOAD_CACHE, .prefix = 'n', .value_bytes = VALUE_BYTES,
                                       .capacity = UINT64_MAX};

static bool is_tiered(const struct simulation *sim)
{
    return sim->f.options.compaction == VARVE_COMPACTION_TIERED;
}

/* Loads records of about `bytes` into the last level, and returns a workload that overwrites them.
 */
static struct workload records_load(struct simulation *sim, uint64_t bytes)
{
    struct workload records = {WORKLOAD_UPDATES, .prefix = 'm', .value_bytes = VALUE_BYTES,
                               .capacity = bytes / VALUE_BYTES};
    sim->is_large = true;
    workload_load(&records, &sim->client);
    rig_compact_fully(sim->f.db);
    simulation_pass_time(sim, MINUTE_US);
    return records;
}

/* Runs one of three loads at full speed, and checks the limits on runs. */
static struct bulk_load_peaks load_and_check_runs(struct simulation *sim, double worker_mb_per_s)
{
    enum { OVER_RECORDS, BESIDE_RECORDS, INTO_AN_EMPTY_STORE, KINDS };
    const uint64_t kind = sim->seed / 2 % KINDS; /* each kind with both styles */
    const uint64_t bytes = MIB(budget_choose(16, 24, 32));
    const struct workload records = records_load(sim, kind == INTO_AN_EMPTY_STORE ? 0 : bytes);
    struct workload workload = kind == OVER_RECORDS ? records : import;

    sim->phase = "during a bulk load";
    const struct bulk_load_peaks peaks = bulk_load(sim, &workload, bytes, worker_mb_per_s);

    const uint64_t runs_max = is_tiered(sim) ? 3 * sim->f.options.level0_trigger : 1;
    EXPECT(sim, peaks.deeper_runs <= runs_max, "shape: a level has had %" PRIu64 " runs",
           peaks.deeper_runs);
    simulation_pass_time(sim, SECOND_US); /* all due work is done */
    simulation_check_shape(sim);
    simulation_check_writes(sim);
    return peaks;
}

static void life_on_a_crawling_disk(struct simulation *sim)
{
    const double worker_mb_per_s = CRAWLING_MB_PER_S * (double)prng_between(&sim->f.prng, 1, 10);

    const struct bulk_load_peaks peaks = load_and_check_runs(sim, worker_mb_per_s);

    EXPECT(sim, peaks.stopped_bytes > 0, "%s", "the test's worker is too fast to need the stop");
}

/* No slowdown is enough here, so only the stop at level 0 can keep the limit. */
TEST(runs_stay_within_their_limit_however_slow_the_worker_is)
{
    simulations_run(life_on_a_crawling_disk, /* seeds */ budget_choose(1, 6, 200));
}

static void life_on_a_healthy_disk(struct simulation *sim)
{
    /* The leveled style writes three times as much, and so needs a faster disk. */
    const uint64_t slowest_mb_per_s = is_tiered(sim) ? 40 : 120;
    const uint64_t worker_mb_per_s = slowest_mb_per_s
                                     << (sim->seed / 6 % 4); /* up to 8 times that */

    const struct bulk_load_peaks peaks = load_and_check_runs(sim, (double)worker_mb_per_s);

    EXPECT(sim, peaks.level0_runs < sim->f.options.level0_stop,
           "writes have stopped, with a worker of %" PRIu64 " MB/s", worker_mb_per_s);
}

/* At real size a stop lasts many seconds, and varved refuses writes after five. */
TEST(slowdown_keeps_a_bulk_load_on_a_healthy_disk_from_the_stop_at_level0)
{
    simulations_run(life_on_a_healthy_disk, /* seeds */ budget_choose(2, 6, 200));
}

static void life_above_the_limit(struct simulation *sim)
{
    /* Gather 11 runs in a tier. Then lower the trigger from 4 to 2, and so the limit from 12 to 6.
     */
    sim->f.options.compaction = VARVE_COMPACTION_TIERED;
    simulation_restart(sim, STOP_BY_CLOSE);
    struct workload records = records_load(sim, MIB(32));
    while (bulk_load_deeper_runs(sim) < 11)
        (void)bulk_load(sim, &records, KIB(512), CRAWLING_MB_PER_S);
    sim->f.options.level0_trigger = 2;
    simulation_restart(sim, STOP_BY_KILL);

    sim->phase = "above the limit";
    const struct bulk_load_peaks first = bulk_load(sim, &records, KIB(512), CRAWLING_MB_PER_S);
    const uint64_t runs_after_first = bulk_load_deeper_runs(sim);
    (void)bulk_load(sim, &records, MIB(4), CRAWLING_MB_PER_S);
    const struct bulk_load_peaks last = bulk_load(sim, &records, MIB(4), CRAWLING_MB_PER_S);

    EXPECT(sim, runs_after_first > 6, "writes have waited for the whole tier, %" PRIu64 " bytes",
           first.stopped_bytes);
    EXPECT(sim, last.deeper_runs <= 6, "shape: a tier still has %" PRIu64 " runs",
           last.deeper_runs);
}

/* Earlier releases had no limit, so their stores may be far above it. */
TEST(store_above_the_limit_on_runs_works_its_way_down_while_it_accepts_writes)
{
    simulations_run(life_above_the_limit, /* seeds */ budget_choose(1, 2, 200));
}

static void life_after_dropping_an_archive(struct simulation *sim)
{
    /* The tiers grow to nearly a quarter of the store, with updates of a fifth of its keys. */
    sim->f.options.compaction = VARVE_COMPACTION_TIERED;
    simulation_restart(sim, STOP_BY_CLOSE);
    struct workload archive = {WORKLOAD_UPDATES, .prefix = 'a', .value_bytes = VALUE_BYTES,
                               .capacity = MIB(32) / VALUE_BYTES};
    workload_load(&archive, &sim->client);
    struct workload records = records_load(sim, MIB(8));
    (void)bulk_load(sim, &records, MIB(12), /* worker_mb_per_s */ 200);
    simulation_pass_time(sim, SECOND_US);

    sim->phase = "after the drop";
    ck_ok(rig_delete_range(sim->f.db, "a", "b", VARVE_SYNC_OFF, NULL));
    rig_flush(sim->f.db);
    while (rig_stats(sim->f.db).table_bytes > MIB(24))
        must(db_step(sim->f.db));
    const unsigned debt_percent = rig_stats(sim->f.db).debt_percent;
    simulation_restart(sim, STOP_BY_KILL);
    const unsigned debt_percent_after_restart = rig_stats(sim->f.db).debt_percent;
    const struct bulk_load_peaks peaks = bulk_load(sim, &records, MIB(16), 200);

    EXPECT(sim, debt_percent == 0 && debt_percent_after_restart == 0, "debts of %u and %u %%",
           debt_percent, debt_percent_after_restart);
    EXPECT(sim, peaks.level0_runs < sim->f.options.level0_stop, "%s", "writes have stopped");

    /* The tiers must catch up although the load has never paused. They may have half of the last
     * level's 8 MiB, plus 16 memtables. Level 0 has less than 2 MiB. */
    EXPECT(sim, rig_stats(sim->f.db).table_bytes < MIB(8 + 4 + 1 + 2), "space: %" PRIu64 " bytes",
           rig_stats(sim->f.db).table_bytes);
}

/* The same tiers are then far above their share, but writers have added no work by that. */
TEST(dropping_an_archive_adds_no_debt_and_the_tiers_catch_up_under_load)
{
    simulations_run(life_after_dropping_an_archive, /* seeds */ budget_choose(1, 2, 50));
}

/* Overwrites records with half of their size, in bursts of two to four memtables. */
static void life_in_bursts(struct simulation *sim)
{
    /* With two tiers instead of five, 16 MiB fill them as a terabyte fills those of a real store.
     */
    const uint64_t store_bytes = MIB(16);
    sim->f.options.max_levels = 4;
    simulation_restart(sim, STOP_BY_CLOSE);
    struct workload records = records_load(sim, store_bytes);
    const uint64_t burst_bytes = prng_between(&sim->f.prng, KIB(100), KIB(256));
    const uint64_t client_before = sim->client.bytes, compacted_before = sim->compacted_bytes;

    sim->phase = "in bursts";
    while (sim->client.bytes < client_before + store_bytes / 2) {
        (void)bulk_load(sim, &records, burst_bytes, /* worker_mb_per_s */ 200);
        for (unsigned second = 0; second < 12; second++) /* idle after 5, at rest only after 15 */
            simulation_pass_time(sim, SECOND_US);
        simulation_check_shape(sim);
    }

    /* The flush adds 1. The leveled style has no idle compactions, and only the general bound. */
    const double amplification = 1 + (double)(sim->compacted_bytes - compacted_before) /
                                         (double)(sim->client.bytes - client_before);
    EXPECT(sim, amplification < 12 || !is_tiered(sim), "writes: amplification of %.1f",
           amplification);
    simulation_check_writes(sim);
}

/* Each pause starts idle compactions. Their work must follow the burst's size, not the store's. */
TEST(pauses_between_bursts_do_not_multiply_what_is_written)
{
    simulations_run(life_in_bursts, /* seeds */ budget_choose(1, 4, 200));
}
