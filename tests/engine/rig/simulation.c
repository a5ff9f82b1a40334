/* The limits here are those of engine/DESIGN.md, or stricter. */
#include "simulation.h"

#include <math.h>
#include <stdio.h>
#include <string.h>

#include "base/minmax.h"
#include "budget.h"
#include "must.h"

/* The bound on writes. These factors are stricter than those of the design. */
#define WRITTEN_PER_CLIENT_BYTE 17.0
#define WRITTEN_PER_CLIENT_BYTE_IF_LARGE 30.0
#define WRITTEN_PER_CLIENT_BYTE_FOR_SCANS 20.0
#define WRITTEN_PER_FREED_BYTE 6.0
#define OPERATION_OVERHEAD_BYTES 32u
#define RESTART_FRACTION_OF_MEMTABLE 64u

/* The header, properties and footer of a table. They matter only because tables are so small here.
 */
#define FILE_OVERHEAD_BYTES 500u

/* Neighbors in a run are merged if together they have less than this fraction of a table. */
#define TINY_TABLE_FRACTION 16u

/*
 * Time and restarts.
 */

void simulation_pass_time(struct simulation *sim, uint64_t us)
{
    /* Run housekeeping like the commit thread: five times a second while requests arrive, and
     * otherwise every ten seconds. */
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

static void store_open(struct simulation *sim)
{
    fixture_open(&sim->f);
    sim->client.db = sim->f.db;
    sim->f.db->core.options.table_bytes = sim->table_bytes; /* no job has run yet */
}

void simulation_restart(struct simulation *sim, enum simulation_stop stop)
{
    /* A close frees the statistics, so do its flush first, where it can be counted. */
    if (stop == STOP_BY_CLOSE)
        must_ok(varve_flush(sim->f.db, /* wait */ true));
    const struct varve_stats before = rig_stats(sim->f.db);
    if (stop == STOP_BY_CLOSE)
        fixture_close(&sim->f);
    else
        fixture_kill(&sim->f);
    store_open(sim);

    sim->flushed_before += before.flush_bytes;
    if (stop == STOP_BY_KILL) /* recovery has flushed the WAL */
        sim->flushed_before += left_of(rig_stats(sim->f.db).table_bytes, before.table_bytes);
    sim->restarts++;
}

/*
 * The bound on writes.
 */

/* Adds up what compactions write, from the line that each logs. Unlike the statistics, the log also
 * has those that end during a close. */
static void count_compacted_bytes(void *context, enum varve_log_level level, const char *line)
{
    static const char before_figure[] = " bytes read, ";
    struct simulation *sim = context;
    const char *found = strstr(line, before_figure);
    if (found != NULL)
        sim->compacted_bytes += strtoull(found + strlen(before_figure), NULL, 10);
}

struct writes {
    double written, allowed; /* over the store's life */
};

static struct writes writes_of(struct simulation *sim)
{
    const struct varve_stats stats = rig_stats(sim->f.db);
    const uint64_t flushed = sim->flushed_before + stats.flush_bytes;
    must(sim->compacted_bytes >= stats.compaction_bytes_written); /* the log was understood */
    const uint64_t freed = left_of(flushed, stats.table_bytes);
    const uint64_t client_bytes =
        sim->client.bytes + sim->client.operations * OPERATION_OVERHEAD_BYTES +
        sim->restarts * sim->f.options.memtable_bytes / RESTART_FRACTION_OF_MEMTABLE;
    double factor = sim->is_large ? WRITTEN_PER_CLIENT_BYTE_IF_LARGE : WRITTEN_PER_CLIENT_BYTE;
    if (sim->has_scans)
        factor += WRITTEN_PER_CLIENT_BYTE_FOR_SCANS;
    return (struct writes){
        .written = (double)(flushed + sim->compacted_bytes),
        .allowed = factor * (double)client_bytes + WRITTEN_PER_FREED_BYTE * (double)freed,
    };
}

void simulation_check_writes(struct simulation *sim)
{
    const struct writes now = writes_of(sim);
    EXPECT(sim, now.written <= now.allowed, "writes: %.0f bytes, %.0f allowed", now.written,
           now.allowed);
    sim->used->writes = fmax(sim->used->writes, now.written / now.allowed);

    const double over = now.written - now.allowed - sim->rest_limit;
    EXPECT(sim, over <= 0, "writes since a rest: %.0f bytes too many, beyond a rewrite of %.0f",
           over, sim->rest_allowance);
    sim->used->writes_since_rest =
        fmax(sim->used->writes_since_rest, 1 + over / sim->rest_allowance);
}

/* Starts to count from this moment too, allowing for one rewrite of the store. */
static void count_writes_from_this_rest(struct simulation *sim)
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
 * The bound on shape.
 */

void simulation_check_shape(struct simulation *sim)
{
    const struct varve_options *options = &sim->f.options;
    const struct varve_stats stats = rig_stats(sim->f.db);
    uint64_t runs = 0;
    for (size_t l = 0; l < options->max_levels; l++)
        runs += stats.levels[l].runs;

    /* Level 0 and each tier stay below the trigger. Any other level is one run. */
    const uint64_t crowded_levels =
        options->compaction == VARVE_COMPACTION_TIERED ? options->max_levels - 1 : 1;
    const uint64_t runs_max =
        crowded_levels * (options->level0_trigger - 1) + options->max_levels - crowded_levels;
    EXPECT(sim, runs <= runs_max, "shape: %" PRIu64 " runs, %" PRIu64 " allowed", runs, runs_max);
    sim->used->runs = fmax(sim->used->runs, (double)runs / (double)runs_max);

    /* The design allows each run two files for each tiny table that would fit into all tables, and
     * two more. Here all runs have to share the first of these terms. */
    const uint64_t tiny_bytes =
        min_u64(sim->table_bytes, options->memtable_bytes) / TINY_TABLE_FRACTION;
    const uint64_t files_max = 2 * stats.table_bytes / tiny_bytes + 2 * runs_max;
    EXPECT(sim, stats.tables <= files_max, "shape: %" PRIu64 " files, %" PRIu64 " allowed",
           stats.tables, files_max);
    sim->used->files = fmax(sim->used->files, (double)stats.tables / (double)files_max);
}

/*
 * The bound on space.
 */

/* What a full compaction would leave. */
static uint64_t live_bytes(struct simulation *sim)
{
    struct fixture copy = fixture_copy_after_power_cut(&sim->f, CRASH_KEEP_UNSYNCED);
    copy.options.log = NULL; /* its compactions do not count */
    fixture_open(&copy);
    must_ok(varve_compact(copy.db, /* wait */ true));
    const uint64_t bytes = rig_stats(copy.db).table_bytes;
    fixture_deinit(&copy);
    return bytes;
}

double simulation_space_used(struct simulation *sim)
{
    /* Under load, the design allows 2.5 times the live data, plus four memtables. */
    const uint64_t allowed = live_bytes(sim) * 5 / 2 + 4 * sim->f.options.memtable_bytes;
    return (double)rig_stats(sim->f.db).table_bytes / (double)allowed;
}

void simulation_check_space(struct simulation *sim)
{
    const uint64_t memtable_bytes = sim->f.options.memtable_bytes;
    const uint64_t bytes = rig_stats(sim->f.db).table_bytes;
    const double used = simulation_space_used(sim);
    if (used <= 1) {
        sim->excess_since_us = 0;
        sim->used->space = fmax(sim->used->space, used);
        return;
    }

    if (sim->excess_since_us == 0) {
        sim->excess_since_us = clock_us;
        sim->excess_since_bytes = sim->client.bytes;
    }
    EXPECT(sim,
           clock_us < sim->excess_since_us + MINUTE_US / 2 &&
               sim->client.bytes < sim->excess_since_bytes + memtable_bytes + bytes / 8,
           "space: %" PRIu64 " bytes of tables, %.2f times what is allowed", bytes, used);
}

/*
 * Rest, and the end.
 */

void simulation_rest_and_check(struct simulation *sim)
{
    const char *phase = sim->phase;
    sim->phase = "at rest";
    simulation_pass_time(sim, LIFETIME_US_MAX + MINUTE_US);
    const struct varve_stats stats = rig_stats(sim->f.db);
    /* At rest, the design allows 1.3 times the live data. */
    const uint64_t overhead = (1 + stats.tables) * FILE_OVERHEAD_BYTES;
    const uint64_t live = live_bytes(sim), allowed = live * 13 / 10 + overhead;
    EXPECT(sim, stats.table_bytes <= allowed,
           "space: %" PRIu64 " bytes of tables for %" PRIu64 " live ones", stats.table_bytes, live);
    sim->used->space_at_rest =
        fmax(sim->used->space_at_rest, (double)stats.table_bytes / (double)allowed);
    sim->excess_since_us = 0;

    /* The estimate may be off by 15 %. It is of the tables, while `live` also has the memtable. */
    const uint64_t estimate = stats.live_bytes_estimate;
    EXPECT(sim,
           estimate <= live * 115 / 100 + overhead &&
               estimate + stats.memtable_bytes + overhead >= live * 85 / 100,
           "estimate: %" PRIu64 " live bytes instead of %" PRIu64, estimate, live);
    simulation_check_writes(sim);
    count_writes_from_this_rest(sim);
    simulation_check_shape(sim);

    /* Rewriting has ended. The first restart flushes the WAL, which may make a compaction due. */
    uint64_t compacted = sim->compacted_bytes;
    simulation_pass_time(sim, 60 * MINUTE_US);
    EXPECT(sim, sim->compacted_bytes == compacted, "writes: %s", "rewriting does not end");
    simulation_restart(sim, prng_chance(&sim->f.prng, 50) ? STOP_BY_CLOSE : STOP_BY_KILL);
    simulation_pass_time(sim, 2 * MINUTE_US);
    simulation_check_writes(sim);
    compacted = sim->compacted_bytes;
    simulation_restart(sim, prng_chance(&sim->f.prng, 50) ? STOP_BY_CLOSE : STOP_BY_KILL);
    simulation_pass_time(sim, 2 * MINUTE_US);
    EXPECT(sim, sim->compacted_bytes == compacted, "writes: %s", "a restart rewrites tables");
    sim->phase = phase;
}

/* Gives each key an expiry, or else deletes it. Lets time pass as for a busy client. */
static void remove_each_key(struct simulation *sim, bool by_expiry)
{
    struct varve_iterator *it = NULL;
    must_ok(varve_iterator_new(sim->f.db, NULL, &it));
    enum varve_status status = varve_iterator_seek_first(it);
    for (; status == VARVE_OK; status = varve_iterator_next(it)) {
        if (by_expiry)
            workload_put(&sim->client, varve_iterator_key(it), varve_iterator_value(it),
                         LIFETIME_US_MAX / 1000);
        else
            workload_delete(&sim->client, varve_iterator_key(it));
        simulation_pass_time(sim, /* us */ 1000);
    }
    must(status == VARVE_END);
    varve_iterator_free(it);
}

void simulation_empty_and_check(struct simulation *sim)
{
    enum { BY_RANGE, KEY_BY_KEY, BY_EXPIRY, WAYS };
    switch (sim->seed % WAYS) {
    case BY_RANGE:
        sim->phase = "emptied by a range";
        must_ok(rig_delete_range(sim->f.db, "a", "~", VARVE_SYNC_OFF, NULL));
        break;
    case KEY_BY_KEY:
        sim->phase = "emptied key by key";
        remove_each_key(sim, /* by_expiry */ false);
        break;
    default:
        sim->phase = "emptied by expiry";
        remove_each_key(sim, /* by_expiry */ true);
        simulation_pass_time(sim, LIFETIME_US_MAX);
    }

    simulation_pass_time(sim, MINUTE_US);
    const uint64_t bytes = rig_stats(sim->f.db).table_bytes;
    EXPECT(sim, bytes == 0, "space: %" PRIu64 " bytes are left", bytes);
    simulation_check_writes(sim);
}

static void simulation_begin(struct simulation *sim)
{
    struct fixture *f = &sim->f;
    fixture_prepare_with_seed(f, sim->seed);
    fixture_add_clock(f);

    /* The order turns after each ten seeds, for tests in which the last digit selects a case. */
    f->options.compaction =
        (sim->seed + sim->seed / 10) % 2 == 0 ? VARVE_COMPACTION_TIERED : VARVE_COMPACTION_LEVELED;
    f->options.level0_trigger = 4; /* as by default */
    f->options.compression = f->options.compression_bottom =
        prng_chance(&f->prng, 80) ? VARVE_COMPRESSION_LZ4 : VARVE_COMPRESSION_NONE;
    f->options.log = count_compacted_bytes;
    f->options.log_context = sim;
    sim->table_bytes = f->options.table_bytes;
    sim->client.prng = prng_make(~sim->seed);
    store_open(sim);
}

void simulations_run(void (*life)(struct simulation *sim), uint64_t usual_seeds)
{
    const uint64_t first = number_from_environment("VARVE_SEED", 0);
    const uint64_t count = number_from_environment("VARVE_SEEDS", usual_seeds);
    struct bounds_used used = {0};
    for (uint64_t seed = first; seed < first + count; seed++) {
        struct simulation sim = {
            .seed = seed, .phase = "at first", .rest_limit = INFINITY, .used = &used};
        simulation_begin(&sim);
        life(&sim);
        fixture_close_and_deinit(&sim.f);
    }
    printf("%" PRIu64 " seeds from %" PRIu64 "; the most that was used of each bound: space %.2f, "
           "at rest %.2f, writes %.2f, the rewrite after a rest %.2f, runs %.2f, files %.2f\n",
           count, first, used.space, used.space_at_rest, used.writes, used.writes_since_rest,
           used.runs, used.files);
}
