/*
 * The store has no threads, so the client writes from within each compaction: when that creates its
 * first table, it holds no lock, and has changed nothing yet. The client then gets as much time as
 * the whole compaction would take. One MB a second is one byte a microsecond.
 */
#include "bulk_load.h"

#include <string.h>

#include "base/minmax.h"
#include "engine/picker/compaction_units.h"
#include "must.h"

/* The client's speed if nothing slows it down. */
#define CLIENT_MB_PER_S 500.0

/* The running load. It is global because the functions of an environment have no context. */
static struct load {
    struct simulation *sim;
    struct workload *workload;
    double worker_mb_per_s;
    uint64_t end_bytes;    /* of sim->client */
    struct env_ops disk;   /* the functions that the environment had before */
    bool is_job_accounted; /* the client has had its time during the current job */
    double client_us;      /* the time that the client has left; negative if it is ahead */
    double stopped_bytes;  /* compacted since the last put */
    struct bulk_load_peaks peaks;
} load;

uint64_t bulk_load_deeper_runs(struct simulation *sim)
{
    const struct version *version = sim->f.db->versions.manifest.mu.state.version;
    uint64_t most = 0;
    for (size_t l = 1; l < VARVE_LEVELS_MAX; l++)
        most = max_u64(most, version->levels[l].run_count);
    return most;
}

/* Makes one put, and flushes the memtable if it is full. Returns the microseconds that it took. */
static double put_once(void)
{
    struct varve_db *db = load.sim->f.db;
    const uint64_t bytes = load.sim->client.bytes, delayed_us = db->core.counters.slowdown_us;
    workload_step(load.workload, &load.sim->client);
    while (db->core.gauges.waiting_memtables > 0)
        must(db_step(db)); /* flushes go before compactions */

    load.stopped_bytes = 0;
    load.peaks.level0_runs = max_u64(load.peaks.level0_runs, db->core.gauges.level0_runs);
    return (double)(load.sim->client.bytes - bytes) / CLIENT_MB_PER_S +
           (double)(db->core.counters.slowdown_us - delayed_us);
}

/* Lets the client write for as long as the worker needs to merge `bytes`. */
static void write_during_compaction(uint64_t bytes)
{
    const struct core *core = &load.sim->f.db->core;
    load.client_us += (double)bytes / load.worker_mb_per_s;
    while (load.client_us > 0 && load.sim->client.bytes < load.end_bytes) {
        if (core->gauges.level0_runs < core->options.level0_stop) {
            load.client_us -= put_once();
            continue;
        }
        /* The next put would wait, at least until this compaction ends. */
        load.stopped_bytes += load.client_us * load.worker_mb_per_s;
        load.peaks.stopped_bytes = max_u64(load.peaks.stopped_bytes, (uint64_t)load.stopped_bytes);
        load.client_us = 0;
    }
}

static enum varve_status open_and_let_client_write(struct env *env, const char *path,
                                                   unsigned flags, struct env_file **ret_file)
{
    const struct running_compactions *compactions = &load.sim->f.db->compactions;
    const bool creates_table = (flags & ENV_OPEN_CREATE) != 0 && strstr(path, ".sst") != NULL;
    if (creates_table && compactions->running_count > 0 && !load.is_job_accounted) {
        load.is_job_accounted = true;
        write_during_compaction(plan_bytes(compactions->running[0]));
    }
    return load.disk.open(env, path, flags, ret_file);
}

struct bulk_load_peaks bulk_load(struct simulation *sim, struct workload *workload, uint64_t bytes,
                                 double worker_mb_per_s)
{
    load = (struct load){.sim = sim,
                         .workload = workload,
                         .worker_mb_per_s = worker_mb_per_s,
                         .end_bytes = sim->client.bytes + bytes,
                         .disk = *sim->f.ops};
    sim->f.ops->open = open_and_let_client_write;

    while (sim->client.bytes < load.end_bytes) {
        load.is_job_accounted = false;
        const bool has_worked = db_step(sim->f.db);
        if (!has_worked) /* the worker waits for the client */
            (void)put_once();
        load.peaks.deeper_runs = max_u64(load.peaks.deeper_runs, bulk_load_deeper_runs(sim));
    }

    sim->f.ops->open = load.disk.open;
    return load.peaks;
}
