/*
 * The bounds on space, writes and shape hold through the lives that stores have: with a mixture of
 * applications, growing large, under a steady load, under a year of retention, and in a program
 * that is restarted all the time. rig/simulation.h has the checks, and says how to select seeds.
 */
#include <stdio.h>
#include <string.h>

#include "base/minmax.h"
#include "budget.h"
#include "must.h"
#include "simulation.h"
#include "sizes.h"
#include "suite.h"

#define APPLICATIONS_MAX 4u

/* The applications that share a store. */
struct applications {
    struct workload records; /* the data at rest */
    struct workload workloads[APPLICATIONS_MAX];
    size_t count;
};

/* Returns a workload of this kind, with a random size of values and amount of live data. */
static struct workload workload_draw(struct prng *prng, enum workload_kind kind, char prefix,
                                     uint64_t live_bytes_max)
{
    static const size_t sizes[] = {0, 30, 100, 100, 1000, 1000, 4000, WORKLOAD_VALUE_BYTES_MAX};
    const size_t value_bytes = sizes[prng_below(prng, COUNT_OF(sizes))];
    const uint64_t bytes = live_bytes_max >> prng_below(prng, 7); /* down to a 64th */
    const size_t entry_bytes = value_bytes + 100; /* the rest keeps empty values from being free */
    return (struct workload){
        .kind = kind,
        .prefix = prefix,
        .value_bytes = value_bytes,
        .is_compressible = prng_chance(prng, 25),
        .capacity = kind == WORKLOAD_QUEUE ? 20 : 1 + bytes / entry_bytes,
        .lifetime_ms = (LIFETIME_US_MAX / 1000) >> prng_below(prng, 10),
    };
}

/* Loads records of up to `records_bytes_max`, and draws a few applications that keep up to
 * `workload_bytes_max` each. */
static struct applications applications_begin(struct simulation *sim, uint64_t records_bytes_max,
                                              uint64_t workload_bytes_max)
{
    struct prng *prng = &sim->f.prng;
    struct applications all = {.records =
                                   workload_draw(prng, WORKLOAD_UPDATES, 'm', records_bytes_max)};
    workload_load(&all.records, &sim->client);

    /* Their keys lie on both sides of the records. */
    all.count = prng_between(prng, 1, APPLICATIONS_MAX);
    for (size_t i = 0; i < all.count; i++) {
        const enum workload_kind kind = (enum workload_kind)prng_below(prng, WORKLOAD_KINDS);
        all.workloads[i] = workload_draw(prng, kind, "azby"[i], workload_bytes_max);
        if (kind == WORKLOAD_UPDATES && prng_chance(prng, 70))
            all.workloads[i] = all.records;
        sim->has_scans |= kind == WORKLOAD_QUEUE;
    }
    return all;
}

/* Makes one request of the workload, and lets the time pass that it takes at this rate. */
static void request_at_rate(struct simulation *sim, struct workload *workload, uint64_t bytes_per_s)
{
    const uint64_t before = sim->client.bytes;
    workload_step(workload, &sim->client);
    simulation_pass_time(sim, 1 + (sim->client.bytes - before) * SECOND_US / bytes_per_s);
}

/* Far above the 16 KiB per second up to which a store counts as quiet. */
#define BUSY_BYTES_PER_S 200000u

/*
 * A mixture of applications, at changing paces.
 */

/* How fast the applications write. */
static const struct pace {
    const char *name;
    uint64_t gap_us;      /* between two requests, or else: */
    uint64_t bytes_per_s; /* the rate of keys and values */
    uint64_t pause_us;    /* after each burst of three memtables */
} paces[] = {
    {"a request a minute", .gap_us = MINUTE_US},
    /* A store is idle after 5 seconds without a commit, and a trickle is below 16 KiB a second. */
    {"just idle", .gap_us = 5100000},
    {"just not idle", .gap_us = 4900000},
    {"a request a second", .gap_us = SECOND_US},
    {"just a trickle", .bytes_per_s = 15000},
    {"just above a trickle", .bytes_per_s = 18000},
    {"busy", .bytes_per_s = BUSY_BYTES_PER_S},
    /* It is at rest after 15 quiet seconds. */
    {"bursts, too close for a rest", .bytes_per_s = 1000000, .pause_us = 14 * SECOND_US},
    {"bursts with rests", .bytes_per_s = 1000000, .pause_us = 26 * SECOND_US},
    {"saturation", .bytes_per_s = 100000000},
};

/* The most requests of a phase. The slowest pace has enough for two weeks. */
static uint64_t requests_of(const struct pace *pace)
{
    if (pace->gap_us == MINUTE_US)
        return budget_choose(1, 14, 14) * DAY_US / MINUTE_US;
    return pace->gap_us != 0 ? budget_choose(1500, 4000, 20000) : budget_choose(4000, 12000, 60000);
}

/* Runs the applications at one pace, until they have made enough requests or written enough. The
 * store is restarted often, seldom or never. */
static void phase_run(struct simulation *sim, struct applications *all, const struct pace *pace)
{
    /* One request in this many is followed by a restart. */
    static const uint64_t restart_odds[] = {5, 300, UINT64_MAX, UINT64_MAX};
    const uint64_t restarts_max = 150, mean_request_bytes_max = 500; /* these limit the run time */
    struct prng *prng = &sim->f.prng;
    const uint64_t requests = requests_of(pace), bytes = requests * mean_request_bytes_max;
    const uint64_t odds = restart_odds[prng_below(prng, COUNT_OF(restart_odds))];
    const uint64_t memtable_bytes = sim->f.options.memtable_bytes;
    const uint64_t bytes_end = sim->client.bytes + bytes,
                   restarts_end = sim->restarts + restarts_max;
    uint64_t checked_bytes = sim->client.bytes, paused_bytes = sim->client.bytes;
    sim->phase = pace->name;

    for (uint64_t i = 0; i < requests && sim->client.bytes < bytes_end; i++) {
        struct workload *workload = &all->workloads[i % all->count];
        if (pace->gap_us != 0) {
            workload_step(workload, &sim->client);
            simulation_pass_time(sim, pace->gap_us);
        } else {
            request_at_rate(sim, workload, pace->bytes_per_s);
        }
        if (pace->pause_us != 0 && sim->client.bytes >= paused_bytes + 3 * memtable_bytes) {
            simulation_pass_time(sim, pace->pause_us);
            paused_bytes = sim->client.bytes;
        }

        if (i % 64 == 0) {
            simulation_check_writes(sim);
            simulation_check_shape(sim);
        }
        /* To measure the space takes long. So it is done often only during an excess. */
        if (i % (requests / 8) == 0 || sim->client.bytes >= checked_bytes + bytes / 12 ||
            (sim->excess_since_us != 0 && i % 32 == 0)) {
            simulation_check_space(sim);
            checked_bytes = sim->client.bytes;
        }

        if (prng_below(prng, odds) == 0 && sim->restarts < restarts_end)
            simulation_restart(sim, prng_chance(prng, 50) ? STOP_BY_CLOSE : STOP_BY_KILL);
    }
    simulation_check_writes(sim);
}

/* A few applications run in four phases. Between these, records may be purged, and the store may
 * rest. */
static void mixed_life(struct simulation *sim)
{
    struct prng *prng = &sim->f.prng;
    struct applications all =
        applications_begin(sim, /* records */ MIB(4), /* each workload */ MIB(1));
    simulation_rest_and_check(sim);

    for (unsigned phase = 0; phase < 4; phase++) {
        /* Within ten seeds, each pace comes first once. */
        const uint64_t pace = phase == 0 ? sim->seed * 3 : prng_next(prng);
        phase_run(sim, &all, &paces[pace % COUNT_OF(paces)]);
        if (prng_chance(prng, 20))
            workload_purge(&all.records, &sim->client, (unsigned)prng_between(prng, 10, 100));
        if (prng_chance(prng, 40))
            simulation_rest_and_check(sim);
    }

    simulation_rest_and_check(sim);
    simulation_empty_and_check(sim);
}

/* The bounds on space, writes and shape are under "Three bounds" in src/engine/DESIGN.md. */
TEST(bounds_hold_for_mixed_applications_at_any_pace)
{
    simulations_run(mixed_life, /* seeds */ budget_choose(4, 10, 200));
}

/*
 * A store that grows to thousands of tables, and then loses much of its data.
 */

/* Several times as many as a sample of garbage has points, so that most tables get none. */
#define LARGE_STORE_TABLES 2000u
#define SMALL_TABLE_BYTES KIB(16)
#define LARGE_TABLE_BYTES MIB(1)

/* Adds `bytes` of keys and values at the pace of a busy client, and checks all bounds. */
static void grow_by(struct simulation *sim, struct workload *archive, uint64_t bytes)
{
    sim->phase = "growing";
    for (const uint64_t end = sim->client.bytes + bytes; sim->client.bytes < end;)
        request_at_rate(sim, archive, BUSY_BYTES_PER_S);
    simulation_check_space(sim);
    simulation_check_writes(sim);
    simulation_check_shape(sim);
}

/* Keeps the store busy for a minute with writes that make no old table due for a compaction. */
static void stay_busy_for_a_minute(struct simulation *sim)
{
    struct workload counters = {WORKLOAD_UPDATES, .prefix = 'z', .value_bytes = 4000,
                                .capacity = 3};
    for (const uint64_t end_us = clock_us + MINUTE_US; clock_us < end_us;)
        request_at_rate(sim, &counters, /* twice a trickle */ KIB(32));
}

/* The keys of the archive ascend, or are scattered. */
static void large_life(struct simulation *sim)
{
    static const size_t value_sizes[] = {500, 4000, 7000};
    struct prng *prng = &sim->f.prng;
    struct workload archive = {
        .kind = prng_chance(prng, 70) ? WORKLOAD_LOG : WORKLOAD_CACHE,
        .prefix = 'm',
        .value_bytes = value_sizes[prng_below(prng, COUNT_OF(value_sizes))],
        .capacity = UINT64_MAX, /* it deletes nothing by itself */
    };

    /* The table size is changed on the way, so that a few tables are far larger than the rest. */
    const uint64_t bytes = LARGE_STORE_TABLES * SMALL_TABLE_BYTES;
    sim->is_large = true;
    sim->table_bytes = LARGE_TABLE_BYTES;
    simulation_restart(sim, STOP_BY_CLOSE);
    grow_by(sim, &archive, prng_below(prng, bytes / 4));

    /* A flush ignores the table size, and its table may only be moved. So flush that early too. */
    const size_t usual_entries = sim->f.options.memtable_entries;
    sim->table_bytes = SMALL_TABLE_BYTES;
    sim->f.options.memtable_entries = SMALL_TABLE_BYTES / archive.value_bytes;
    simulation_restart(sim, STOP_BY_CLOSE);
    grow_by(sim, &archive, bytes / 2);
    grow_by(sim, &archive, bytes / 2);
    sim->f.options.memtable_entries = usual_entries;
    simulation_restart(sim, STOP_BY_CLOSE);
    const uint64_t tables = rig_stats(sim->f.db).tables; /* fewer, if large values overshoot */
    EXPECT(sim, tables >= LARGE_STORE_TABLES / 2, "the test has only %" PRIu64 " tables", tables);

    /* Half, so that the tables do not shrink much unless the garbage is found, or nearly all. */
    sim->phase = "after deletes";
    const uint64_t percent = prng_chance(prng, 50) ? 50 : prng_between(prng, 20, 95);
    while (archive.oldest < archive.next * percent / 100)
        workload_delete_oldest(&archive, &sim->client);
    stay_busy_for_a_minute(sim);
    const double used = simulation_space_used(sim);
    EXPECT(sim, used <= 1, "space: %.2f times what is allowed", used);
    simulation_check_shape(sim);

    simulation_rest_and_check(sim);
    simulation_empty_and_check(sim);
}

/* A sample of garbage looks into few of so many tables, and must still find all that matters. */
TEST(bounds_hold_for_thousands_of_tables_of_mixed_sizes)
{
    simulations_run(large_life, /* seeds */ budget_choose(2, 4, 200));
}

/*
 * A steady load that replaces its data a hundred times.
 */

#define TURNOVERS 100u

enum gauge {
    GAUGE_DISK_BYTES,
    GAUGE_FILES,
    GAUGE_MANIFEST_BYTES,
    GAUGE_TABLE_BYTES,
    GAUGE_RUNS,
    GAUGE_TOMBSTONES,
    GAUGE_RANGE_TOMBSTONES,
    GAUGE_COUNT
};

static const char *const gauge_names[GAUGE_COUNT] = {
    [GAUGE_DISK_BYTES] = "bytes on disk",
    [GAUGE_FILES] = "files",
    [GAUGE_MANIFEST_BYTES] = "bytes of the manifest",
    [GAUGE_TABLE_BYTES] = "bytes of tables",
    [GAUGE_RUNS] = "runs",
    [GAUGE_TOMBSTONES] = "tombstones",
    [GAUGE_RANGE_TOMBSTONES] = "range tombstones",
};

static void file_count(void *context, const char *path, struct varve_slice content)
{
    uint64_t *values = context;
    values[GAUGE_FILES]++;
    values[GAUGE_DISK_BYTES] += content.size;
    if (strstr(path, "manifest-") != NULL)
        values[GAUGE_MANIFEST_BYTES] += content.size;
}

/* Raises each of `peaks` to the current value of its gauge. */
static void gauges_note_peaks(struct simulation *sim, uint64_t peaks[GAUGE_COUNT])
{
    const struct varve_stats stats = rig_stats(sim->f.db);
    uint64_t values[GAUGE_COUNT] = {
        [GAUGE_TABLE_BYTES] = stats.table_bytes, [GAUGE_RANGE_TOMBSTONES] = stats.range_tombstones};
    crash_env_each_file(sim->f.crash, file_count, values);
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        values[GAUGE_RUNS] += stats.levels[l].runs;
    const struct table_list *tables = &sim->f.db->versions.manifest.mu.state.version->by_id;
    for (size_t t = 0; t < tables->count; t++)
        values[GAUGE_TOMBSTONES] += tables->tables[t]->meta.tombstone_count;

    for (size_t g = 0; g < GAUGE_COUNT; g++)
        peaks[g] = max_u64(peaks[g], values[g]);
}

/* One to four applications of the same kind keep eight memtables of live data, perhaps beside
 * records at rest. */
static void steady_life(struct simulation *sim)
{
    static const enum workload_kind kinds[] = {WORKLOAD_LOG, WORKLOAD_RANGE_LOG, WORKLOAD_CACHE,
                                               WORKLOAD_SESSIONS, WORKLOAD_UPDATES};
    static const size_t value_sizes[] = {300, 2000, 8000};
    struct prng *prng = &sim->f.prng;
    const uint64_t live_bytes = 8 * sim->f.options.memtable_bytes;
    const size_t value_bytes = value_sizes[prng_below(prng, COUNT_OF(value_sizes))];
    struct applications all = {
        .records = {WORKLOAD_UPDATES, .prefix = 'm', .value_bytes = 1000,
                    .capacity = prng_chance(prng, 50) ? 0 : prng_below(prng, 4000)},
        .count = prng_between(prng, 1, APPLICATIONS_MAX),
    };
    workload_load(&all.records, &sim->client);
    for (size_t i = 0; i < all.count; i++)
        all.workloads[i] = (struct workload){
            .kind = kinds[sim->seed / 2 % COUNT_OF(kinds)], /* each kind with both styles */
            .prefix = "azby"[i],
            .value_bytes = value_bytes,
            .capacity = live_bytes / all.count / value_bytes,
            .lifetime_ms = live_bytes * 1000 / BUSY_BYTES_PER_S,
        };

    /* Read the gauges twice for each memtable, and keep the peaks of each third of the time. */
    enum { FIRST, MIDDLE, LAST, THIRDS };
    uint64_t peaks[THIRDS][GAUGE_COUNT] = {{0}}, requests = 0;
    const uint64_t readings_per_turnover = 16, readings = TURNOVERS * readings_per_turnover;
    sim->phase = "steady";
    for (uint64_t reading = 0; reading < readings; reading++) {
        for (const uint64_t end = sim->client.bytes + live_bytes / readings_per_turnover;
             sim->client.bytes < end;)
            request_at_rate(sim, &all.workloads[requests++ % all.count], BUSY_BYTES_PER_S);
        gauges_note_peaks(sim, peaks[THIRDS * reading / readings]);
        simulation_check_shape(sim);
        if (reading % (readings / 10) == 0)
            simulation_check_space(sim);
    }
    simulation_check_writes(sim);

    /* What grows steadily is three times as high at the end as after the first third. Small numbers
     * also vary by chance, and tombstones are dropped in large steps, so these get some slack. */
    const uint64_t slack[GAUGE_COUNT] = {[GAUGE_RUNS] = 1,
                                         [GAUGE_TOMBSTONES] = live_bytes / value_bytes,
                                         [GAUGE_RANGE_TOMBSTONES] = 2 * all.count};
    for (size_t g = 0; g < GAUGE_COUNT; g++)
        EXPECT(sim, peaks[LAST][g] <= peaks[FIRST][g] * 3 / 2 + slack[g],
               "shape: the peak of %s rises from %" PRIu64 " to %" PRIu64 " and %" PRIu64,
               gauge_names[g], peaks[FIRST][g], peaks[MIDDLE][g], peaks[LAST][g]);
    simulation_rest_and_check(sim);
}

/* Whatever grew with the data that has passed through a store would one day fill its disk. */
TEST(disk_usage_files_runs_and_tombstones_level_off_under_a_steady_load)
{
    simulations_run(steady_life, /* seeds */ budget_choose(2, 10, 200));
}

/*
 * Time series, from which an hourly job deletes all that is older than a month.
 */

#define SERIES 8u
#define POINTS_PER_HOUR 4u /* of each series */
#define RETAINED_HOURS (30u * 24)
/* An hour is scaled down like the data. The store takes a sample of garbage every few hours. */
#define SCALED_HOUR_US (2 * SECOND_US)

/* Appends the points of one hour to each series, and then runs the job that deletes old ones. */
static void retention_hour(struct simulation *sim, struct workload series[SERIES])
{
    for (unsigned point = 0; point < POINTS_PER_HOUR * SERIES; point++)
        workload_step(&series[point % SERIES], &sim->client);
    for (size_t s = 0; s < SERIES; s++)
        workload_retain_newest(&series[s], &sim->client, RETAINED_HOURS * POINTS_PER_HOUR);
}

/* What some days of retention have cost. */
struct retention_costs {
    uint64_t written_bytes, flush_blocks; /* the blocks that flushes have read */
    uint64_t peaks[GAUGE_COUNT];
};

/* Runs the retention for some days, with a flush after every `hours_per_flush`. */
static struct retention_costs retention_days(struct simulation *sim, struct workload series[SERIES],
                                             uint64_t days, uint64_t hours_per_flush)
{
    struct retention_costs costs = {0};
    const uint64_t written_before = rig_stats(sim->f.db).flush_bytes + sim->compacted_bytes;
    for (uint64_t hour = 1; hour <= days * 24; hour++) {
        retention_hour(sim, series);
        if (hour % hours_per_flush == 0) {
            const uint64_t reads_before = rig_stats(sim->f.db).block_reads;
            rig_flush(sim->f.db);
            costs.flush_blocks += rig_stats(sim->f.db).block_reads - reads_before;

            /* Ranges that stayed would fill the list, if there were hundreds of series. */
            const uint64_t ranges = rig_stats(sim->f.db).range_tombstones;
            EXPECT(sim, ranges == 0, "%" PRIu64 " ranges have not counted as small", ranges);
        }
        simulation_pass_time(sim, SCALED_HOUR_US);
        if (hour % 24 == 0) {
            gauges_note_peaks(sim, costs.peaks);
            simulation_check_shape(sim);
            simulation_check_writes(sim);
        }
    }
    simulation_check_space(sim);
    costs.written_bytes = rig_stats(sim->f.db).flush_bytes + sim->compacted_bytes - written_before;
    return costs;
}

static void expect_level(struct simulation *sim, const char *what, uint64_t first, uint64_t last)
{
    /* What grows steadily is at least three times as high in the last third as in the first. Small
     * numbers also vary by chance. */
    const uint64_t slack = 2;
    EXPECT(sim, last <= first * 3 / 2 + slack, "%s: %" PRIu64 " at first, %" PRIu64 " at last",
           what, first, last);
}

/* After the first month, the live data stays the same. The passes are flushed one by one, or
 * several together. */
static void retention_life(struct simulation *sim)
{
    const uint64_t hours_per_flush = sim->seed / 2 % 2 == 0 ? 6 : 1; /* each with both styles */
    const uint64_t days_per_third = budget_choose(30, 122, 122);
    struct workload series[SERIES];
    for (size_t s = 0; s < SERIES; s++)
        series[s] = (struct workload){WORKLOAD_LOG, .prefix = (char)('a' + s), .value_bytes = 50,
                                      .capacity = UINT64_MAX}; /* it deletes nothing by itself */
    sim->phase = "the first month";
    (void)retention_days(sim, series, RETAINED_HOURS / 24, hours_per_flush);

    sim->phase = "retention";
    const struct retention_costs first =
        retention_days(sim, series, days_per_third, hours_per_flush);
    const struct retention_costs middle =
        retention_days(sim, series, days_per_third, hours_per_flush);
    const struct retention_costs last =
        retention_days(sim, series, days_per_third, hours_per_flush);
    printf("seed %" PRIu64 ": the thirds of the retention wrote %" PRIu64 ", %" PRIu64
           " and %" PRIu64 " KiB, and their flushes read %" PRIu64 ", %" PRIu64 " and %" PRIu64
           " blocks\n",
           sim->seed, first.written_bytes / KIB(1), middle.written_bytes / KIB(1),
           last.written_bytes / KIB(1), first.flush_blocks, middle.flush_blocks, last.flush_blocks);

    must(first.flush_blocks > 0); /* the counter sees the reads of flushes */
    expect_level(sim, "written bytes", first.written_bytes, last.written_bytes);
    expect_level(sim, "blocks that flushes read", first.flush_blocks, last.flush_blocks);
    for (size_t g = 0; g < GAUGE_COUNT; g++)
        expect_level(sim, gauge_names[g], first.peaks[g], last.peaks[g]);
    simulation_rest_and_check(sim);
}

/* Each range contains all keys that its series has ever deleted, but may cost only new ones. */
TEST(writes_space_and_work_level_off_in_a_year_of_hourly_retention)
{
    simulations_run(retention_life, /* seeds */ budget_choose(2, 4, 200));
}

/*
 * A program that opens the store, writes a little and closes it.
 */

/* No time passes while the store is open, so only those jobs run that a call waits for. Each close
 * thus meets a compaction that has not ended. */
static void short_lives(struct simulation *sim)
{
    struct applications all =
        applications_begin(sim, /* records */ MIB(1), /* each workload */ KIB(256));
    const uint64_t runs = budget_choose(200, 600, 600);
    const uint64_t bytes_per_run =
        sim->f.options.memtable_bytes >> prng_between(&sim->f.prng, 1, 4);
    uint64_t requests = 0;
    sim->phase = "in a short-lived program";

    for (uint64_t run = 1; run <= runs; run++) {
        for (const uint64_t end = sim->client.bytes + bytes_per_run; sim->client.bytes < end;)
            workload_step(&all.workloads[requests++ % all.count], &sim->client);
        crash_env_pass_ms(sim->f.crash, 1000); /* until the next run, so that keys expire */
        simulation_restart(sim, STOP_BY_CLOSE);

        simulation_check_writes(sim);
        simulation_check_shape(sim);
        if (run % 25 == 0) {
            const double used = simulation_space_used(sim);
            EXPECT(sim, used <= 1, "space: %.2f times what is allowed", used);
            sim->used->space = max_double(sim->used->space, used);
        }
    }
}

/* If each close cancelled the running compaction, such a store would grow without end. */
TEST(bounds_hold_for_a_program_that_writes_a_little_and_closes)
{
    simulations_run(short_lives, /* seeds */ budget_choose(2, 10, 200));
}
