/*
 * Simulates the life of a store, and checks the bounds on space and on writes that
 * engine/jobs/README.md states. The engine is the real one, on a simulated disk and clock, with
 * memtables and tables of 64 KiB.
 *
 * A seed chooses the options, the data at rest, and a few applications (workloads.h). They then run
 * in phases, each with its own pace and rate of restarts. Between phases the store may rest, and at
 * the end it is emptied. "Live" is what a full compaction leaves of a copy of the store.
 *
 * VARVE_SEED selects the first seed, and VARVE_SEEDS their number.
 */
#include <inttypes.h>
#include <math.h>
#include <stdio.h>

#include "base/minmax.h"
#include "budget.h"
#include "fixture.h"
#include "must.h"
#include "suite.h"
#include "workloads.h"

#define SECOND_US ((uint64_t)1000000)
#define MINUTE_US (60 * SECOND_US)
#define DAY_US (24 * 60 * MINUTE_US)

/* The bound on writes. These factors are stricter than those of the design. */
#define WRITTEN_PER_CLIENT_BYTE 17.0
#define WRITTEN_PER_CLIENT_BYTE_FOR_SCANS 20.0
#define WRITTEN_PER_FREED_BYTE 6.0
#define OPERATION_OVERHEAD_BYTES 32u
#define RESTART_FRACTION_OF_MEMTABLE 64u

/* The header, properties and footer of a table. They matter only because tables are so small here.
 */
#define FILE_OVERHEAD_BYTES 500u

#define WORKLOADS_MAX 4u
#define LIFETIME_US_MAX (10 * MINUTE_US)

/* How fast the applications write. */
static const struct pace {
    const char *name;
    uint64_t gap_us;      /* between two requests, or else: */
    uint64_t bytes_per_s; /* the rate of keys and values */
    uint64_t pause_us;    /* after each burst of three memtables */
} paces[] = {
    {"a request a minute", .gap_us = MINUTE_US},
    {"just idle", .gap_us = 5100000},
    {"just not idle", .gap_us = 4900000},
    {"a request a second", .gap_us = SECOND_US},
    {"just a trickle", .bytes_per_s = 15000},
    {"just above a trickle", .bytes_per_s = 18000},
    {"busy", .bytes_per_s = 200000},
    {"bursts, too close for a rest", .bytes_per_s = 1000000, .pause_us = 14 * SECOND_US},
    {"bursts with rests", .bytes_per_s = 1000000, .pause_us = 26 * SECOND_US},
    {"saturation", .bytes_per_s = 100000000},
};

/* The worst that was seen, as a fraction of what each bound allows. */
struct extremes {
    double space, space_at_rest, writes, writes_since_rest, days;
};

struct simulation {
    uint64_t seed;
    const char *phase;
    struct fixture f;
    struct workload_client client;
    struct workload records; /* the data at rest */
    struct workload workloads[WORKLOADS_MAX];
    size_t workload_count;
    bool has_scans;
    uint64_t housekeeping_us; /* when housekeeping is due next */

    /* Totals of the times that the store was open before. */
    uint64_t flushed_before, compacted_before, restarts;
    /* The tightest limit on written bytes that any moment at rest implies, less the allowance for
     * client bytes and freed bytes; see writes_check. */
    double rest_limit, rest_allowance;
    /* If the space is above its bound: since when, and what clients had written by then. */
    uint64_t excess_since_us, excess_since_bytes;
    struct extremes *worst;
};

#define EXPECT(sim, condition, format, ...)                                                        \
    do {                                                                                           \
        if (!(condition))                                                                          \
            ck_abort_msg("seed %" PRIu64 ", %s, minute %" PRIu64 ": " format, (sim)->seed,         \
                         (sim)->phase, clock_us / MINUTE_US, __VA_ARGS__);                         \
    } while (0)

/*
 * Time and restarts.
 */

/* Lets time pass, and runs housekeeping like the commit thread: five times a second while requests
 * arrive, and otherwise every ten seconds. */
static void time_pass(struct simulation *sim, uint64_t us)
{
    const uint64_t until_us = clock_us + us;
    while (clock_us < until_us) {
        const uint64_t next_us = min_u64(until_us, clock_us + 10 * SECOND_US);
        crash_env_pass_ms(sim->f.crash, next_us / 1000 - clock_us / 1000);
        clock_us = next_us;
        if (clock_us >= sim->housekeeping_us) {
            db_idle(sim->f.db);
            sim->housekeeping_us = clock_us + SECOND_US / 5;
        }
        rig_run_jobs(sim->f.db);
    }
}

/* Closes or kills the store, and opens it again. Either flushes the WAL. */
static void restart(struct simulation *sim)
{
    const struct varve_stats before = rig_stats(sim->f.db);
    if (prng_chance(&sim->f.prng, 50))
        shut(&sim->f);
    else
        die(&sim->f);
    reopen(&sim->f);
    sim->client.db = sim->f.db;

    sim->flushed_before +=
        before.flush_bytes + left_of(rig_stats(sim->f.db).table_bytes, before.table_bytes);
    sim->compacted_before += before.compaction_bytes_written;
    sim->restarts++;
}

/*
 * The bound on writes.
 */

static uint64_t compacted_bytes(struct simulation *sim)
{
    return sim->compacted_before + rig_stats(sim->f.db).compaction_bytes_written;
}

struct writes {
    double written, allowed; /* over the store's life */
};

static struct writes writes_of(struct simulation *sim)
{
    const struct varve_stats stats = rig_stats(sim->f.db);
    const uint64_t flushed = sim->flushed_before + stats.flush_bytes;
    const uint64_t freed = left_of(flushed, stats.table_bytes);
    const uint64_t client_bytes =
        sim->client.bytes + sim->client.operations * OPERATION_OVERHEAD_BYTES +
        sim->restarts * sim->f.options.memtable_bytes / RESTART_FRACTION_OF_MEMTABLE;
    const double factor =
        WRITTEN_PER_CLIENT_BYTE + (sim->has_scans ? WRITTEN_PER_CLIENT_BYTE_FOR_SCANS : 0);
    return (struct writes){
        .written = (double)(flushed + sim->compacted_before + stats.compaction_bytes_written),
        .allowed = factor * (double)client_bytes + WRITTEN_PER_FREED_BYTE * (double)freed,
    };
}

/* Checks the bound over the store's life, and from each earlier moment at rest. */
static void writes_check(struct simulation *sim)
{
    const struct writes now = writes_of(sim);
    EXPECT(sim, now.written <= now.allowed, "writes: %.0f bytes, %.0f allowed", now.written,
           now.allowed);
    sim->worst->writes = fmax(sim->worst->writes, now.written / now.allowed);

    const double over = now.written - now.allowed - sim->rest_limit;
    EXPECT(sim, over <= 0, "writes since a rest: %.0f bytes too many, beyond a rewrite of %.0f",
           over, sim->rest_allowance);
    sim->worst->writes_since_rest =
        fmax(sim->worst->writes_since_rest, 1 + over / sim->rest_allowance);
}

/* Starts to count from this moment too, allowing for one rewrite of the store. */
static void writes_note_rest(struct simulation *sim)
{
    const struct varve_stats stats = rig_stats(sim->f.db);
    const struct writes now = writes_of(sim);
    const double store = (double)(stats.table_bytes + stats.memtable_bytes + FILE_OVERHEAD_BYTES);
    if (now.written - now.allowed + store < sim->rest_limit) {
        sim->rest_limit = now.written - now.allowed + store;
        sim->rest_allowance = store;
    }
}

/*
 * The bound on space.
 */

/* What a full compaction would leave. */
static uint64_t live_bytes(struct simulation *sim)
{
    struct fixture copy = fixture_image(&sim->f, CRASH_CUT_ALL);
    reopen(&copy);
    must_ok(varve_compact(copy.db, true));
    const uint64_t bytes = rig_stats(copy.db).table_bytes;
    fixture_deinit(&copy);
    return bytes;
}

/* Checks the bound under load. New garbage is found by the next sample, so an excess may last for
 * half a minute, or until clients have written a memtable and an eighth of the tables' size. */
static void space_check(struct simulation *sim)
{
    const uint64_t memtable_bytes = sim->f.options.memtable_bytes;
    const uint64_t bytes = rig_stats(sim->f.db).table_bytes, live = live_bytes(sim);
    const uint64_t allowed = live * 5 / 2 + 4 * memtable_bytes;
    if (bytes <= allowed) {
        sim->excess_since_us = 0;
        sim->worst->space = fmax(sim->worst->space, (double)bytes / (double)allowed);
        return;
    }

    if (sim->excess_since_us == 0) {
        sim->excess_since_us = clock_us;
        sim->excess_since_bytes = sim->client.bytes;
    }
    EXPECT(sim,
           clock_us < sim->excess_since_us + MINUTE_US / 2 &&
               sim->client.bytes < sim->excess_since_bytes + memtable_bytes + bytes / 8,
           "space: %" PRIu64 " bytes of tables for %" PRIu64 " live ones", bytes, live);
}

/* Lets the store rest until all sessions have expired, and checks all that must hold then. */
static void rest(struct simulation *sim)
{
    sim->phase = "at rest";
    time_pass(sim, LIFETIME_US_MAX + MINUTE_US);
    const struct varve_stats stats = rig_stats(sim->f.db);
    const uint64_t overhead = (1 + stats.tables) * FILE_OVERHEAD_BYTES;
    const uint64_t live = live_bytes(sim), allowed = live * 13 / 10 + overhead;
    EXPECT(sim, stats.table_bytes <= allowed,
           "space: %" PRIu64 " bytes of tables for %" PRIu64 " live ones", stats.table_bytes, live);
    sim->worst->space_at_rest =
        fmax(sim->worst->space_at_rest, (double)stats.table_bytes / (double)allowed);
    sim->excess_since_us = 0;

    /* The estimate is of the tables, while `live` also has what is in the memtable. */
    const uint64_t estimate = stats.live_bytes_estimate;
    EXPECT(sim,
           estimate <= live * 115 / 100 + overhead &&
               estimate + stats.memtable_bytes + overhead >= live * 85 / 100,
           "estimate: %" PRIu64 " live bytes instead of %" PRIu64, estimate, live);
    writes_check(sim);
    writes_note_rest(sim);

    /* Rewriting has ended. The first restart flushes the WAL, which may make a compaction due. */
    uint64_t compacted = compacted_bytes(sim);
    time_pass(sim, 60 * MINUTE_US);
    EXPECT(sim, compacted_bytes(sim) == compacted, "writes: %s", "rewriting does not end");
    restart(sim);
    time_pass(sim, 2 * MINUTE_US);
    writes_check(sim);
    compacted = compacted_bytes(sim);
    restart(sim);
    time_pass(sim, 2 * MINUTE_US);
    EXPECT(sim, compacted_bytes(sim) == compacted, "writes: %s", "a restart rewrites tables");
}

/*
 * The life of a store.
 */

static struct workload workload_draw(struct prng *prng, enum workload_kind kind, char prefix,
                                     uint64_t live_bytes_max)
{
    static const size_t sizes[] = {0, 30, 100, 100, 1000, 1000, 4000, WORKLOAD_VALUE_BYTES_MAX};
    const size_t value_bytes = sizes[prng_below(prng, COUNT_OF(sizes))];
    const uint64_t bytes = live_bytes_max >> prng_below(prng, 7);
    return (struct workload){
        .kind = kind,
        .prefix = prefix,
        .value_bytes = value_bytes,
        .is_compressible = prng_chance(prng, 25),
        .capacity = kind == WORKLOAD_QUEUE ? 20 : 1 + bytes / (value_bytes + 100),
        .lifetime_ms = (LIFETIME_US_MAX / 1000) >> prng_below(prng, 10),
    };
}

static void simulation_begin(struct simulation *sim)
{
    struct fixture *f = &sim->f;
    fixture_prepare(f, sim->seed);
    fixture_add_clock(f);
    f->options.compaction =
        (sim->seed + sim->seed / 10) % 2 == 0 ? VARVE_COMPACTION_TIERED : VARVE_COMPACTION_LEVELED;
    f->options.level0_trigger = 4;
    f->options.compression = f->options.compression_bottom =
        prng_chance(&f->prng, 80) ? VARVE_COMPRESSION_LZ4 : VARVE_COMPRESSION_NONE;
    reopen(f);
    sim->client = (struct workload_client){.db = f->db, .prng = prng_make(~sim->seed)};

    sim->records = workload_draw(&f->prng, WORKLOAD_UPDATES, 'm', 4 << 20);
    workload_load(&sim->records, &sim->client);

    /* Their keys lie on both sides of the records. */
    sim->workload_count = prng_between(&f->prng, 1, WORKLOADS_MAX);
    for (size_t i = 0; i < sim->workload_count; i++) {
        const enum workload_kind kind = (enum workload_kind)prng_below(&f->prng, WORKLOAD_KINDS);
        sim->workloads[i] = workload_draw(&f->prng, kind, "azby"[i], 1 << 20);
        if (kind == WORKLOAD_UPDATES && prng_chance(&f->prng, 70))
            sim->workloads[i] = sim->records;
        sim->has_scans |= kind == WORKLOAD_QUEUE;
    }
}

/* The most requests of a phase. The slowest pace has enough for two weeks. */
static uint64_t requests_of(const struct pace *pace)
{
    if (pace->gap_us == MINUTE_US)
        return budget_choose(1, 14, 14) * DAY_US / MINUTE_US;
    return pace->gap_us != 0 ? budget_choose(1500, 4000, 20000) : budget_choose(4000, 12000, 60000);
}

/* Runs the applications at one pace, until they have made enough requests or written enough. */
static void phase_run(struct simulation *sim, const struct pace *pace)
{
    const uint64_t requests = requests_of(pace), bytes = requests * 500;
    static const uint64_t restart_odds[] = {5, 300, UINT64_MAX, UINT64_MAX};
    const uint64_t odds = restart_odds[prng_below(&sim->f.prng, COUNT_OF(restart_odds))];
    const uint64_t memtable_bytes = sim->f.options.memtable_bytes;
    const uint64_t bytes_end = sim->client.bytes + bytes, restarts_end = sim->restarts + 150;
    uint64_t checked_bytes = sim->client.bytes, paused_bytes = sim->client.bytes;
    sim->phase = pace->name;

    for (uint64_t i = 0; i < requests && sim->client.bytes < bytes_end; i++) {
        const uint64_t before = sim->client.bytes;
        workload_step(&sim->workloads[i % sim->workload_count], &sim->client);
        time_pass(sim, pace->gap_us != 0
                           ? pace->gap_us
                           : 1 + (sim->client.bytes - before) * SECOND_US / pace->bytes_per_s);
        if (pace->pause_us != 0 && sim->client.bytes >= paused_bytes + 3 * memtable_bytes) {
            time_pass(sim, pace->pause_us);
            paused_bytes = sim->client.bytes;
        }

        /* To measure the space takes long. So it is done often only during an excess. */
        if (i % 64 == 0)
            writes_check(sim);
        if (i % (requests / 8) == 0 || sim->client.bytes >= checked_bytes + bytes / 12 ||
            (sim->excess_since_us != 0 && i % 32 == 0)) {
            space_check(sim);
            checked_bytes = sim->client.bytes;
        }

        if (prng_below(&sim->f.prng, odds) == 0 && sim->restarts < restarts_end)
            restart(sim);
    }
    writes_check(sim);
}

static void simulate(uint64_t seed, struct extremes *worst)
{
    struct simulation sim = {.seed = seed, .rest_limit = INFINITY, .worst = worst};
    struct prng *prng = &sim.f.prng;
    simulation_begin(&sim);
    rest(&sim);

    for (unsigned phase = 0; phase < 4; phase++) {
        /* Within ten seeds, each pace comes first once. */
        const uint64_t pace = phase == 0 ? seed * 3 : prng_next(prng);
        phase_run(&sim, &paces[pace % COUNT_OF(paces)]);
        if (prng_chance(prng, 20))
            workload_purge(&sim.records, &sim.client, (unsigned)prng_between(prng, 10, 100));
        if (prng_chance(prng, 40))
            rest(&sim);
    }
    rest(&sim);

    sim.phase = "emptied";
    must_ok(rig_delete_range(sim.f.db, "a", "~", VARVE_SYNC_OFF, NULL));
    time_pass(&sim, MINUTE_US);
    EXPECT(&sim, rig_stats(sim.f.db).table_bytes == 0, "space: %" PRIu64 " bytes are left",
           rig_stats(sim.f.db).table_bytes);
    worst->days = fmax(worst->days, (double)clock_us / DAY_US);
    fixture_finish(&sim.f);
}

TEST(space_and_writes_stay_within_their_bounds)
{
    const uint64_t first = budget_number("VARVE_SEED", 0);
    const uint64_t count = budget_number("VARVE_SEEDS", budget_choose(4, 10, 200));
    struct extremes worst = {0};
    for (uint64_t seed = first; seed < first + count; seed++)
        simulate(seed, &worst);
    printf("%" PRIu64 " seeds from %" PRIu64 ", up to %.0f days; the most that was used of each "
           "bound: space %.2f, at rest %.2f, writes %.2f, the rewrite after a rest %.2f\n",
           count, first, worst.days, worst.space, worst.space_at_rest, worst.writes,
           worst.writes_since_rest);
}
