/* Collects the metrics of a running service for both formats. The event loops keep counting
 * meanwhile. */
#include <stdlib.h>

#include "cluster/cluster.h"
#include "os/env.h"
#include "service/metrics/metrics_export.h"
#include "shards/shards.h"

/* Copies the metrics of the server itself into `metrics`: its counters, those of the process, and
 * the use of caches and shared resources. */
static void collect_server(struct service *service, struct metrics *metrics)
{
    metrics->server.started_at = (uint64_t)service->started_at;
    metrics->server.uptime_seconds = (uint64_t)(time(NULL) - service->started_at);
    metrics->server.http_threads = service->loop_count;
    metrics->server.connections = atomic_load(&service->connections);
    metrics->server.reloads = atomic_load(&service->reloads);
    metrics->server.reloads_failed = atomic_load(&service->reloads_failed);
    for (size_t file = 0; file < SETTINGS_FILES; file++)
        metrics->server.file_unusable[file] = atomic_load(&service->is_file_unusable[file]);
    metrics->server.log_lines_dropped = logger_dropped(service->logger);
    metrics->server.disk_size_bytes = atomic_load(&service->disk_space.size_bytes);
    metrics->server.disk_free_bytes = atomic_load(&service->disk_space.free_bytes);

    /* `offsite_at` is the newest state that an offsite backup has reported as restorable. If the
     * clock was set back since, it lies in the future and would look fresh, so report none. */
    const uint64_t offsite_at = atomic_load(&service->offsite_ms) / 1000;
    metrics->server.offsite_at = offsite_at <= env_wall_ms(env_posix()) / 1000 ? offsite_at : 0;
    metrics->server.offsite_failing = atomic_load(&service->is_offsite_failing);

    metrics->server.reruns = atomic_load(&service->reruns);
    metrics->server.rerun_us = atomic_load(&service->rerun_us);
    metrics->server.keys_evicted = atomic_load(&service->caches.keys_evicted);
    metrics->server.cache_puts_held = atomic_load(&service->caches.puts_held);
    caches_report(&service->caches, &metrics->caches);
    process_info_read(&metrics->process);

    const struct quota_figures *totals = metrics->quotas.totals;
    quotas_report(&service->quotas, &metrics->quotas);
    metrics->server.scans = totals[RESOURCE_SCANS].used + totals[RESOURCE_STREAMS].used;
    for (int resource = 0; resource < RESOURCE_COUNT; resource++)
        metrics->server.in_line += totals[resource].waiting;
    metrics->server.body_bytes = totals[RESOURCE_SMALL_BODIES].used + totals[RESOURCE_BODIES].used;
    for (int resource = RESOURCE_SMALL_RESPONSES; resource <= RESOURCE_RESPONSES; resource++) {
        metrics->server.response_bytes += totals[resource].used;
        metrics->server.response_limit += metrics->quotas.limits[resource];
        metrics->server.responses_refused += totals[resource].refused;
    }
}

enum varve_status metrics_collect(struct service *service, struct metrics **ret)
{
    struct metrics *metrics = calloc(1, sizeof *metrics);
    if (metrics == NULL)
        return status_raise(VARVE_NO_MEMORY);
    metrics->service = service;
    metrics->settings = service_get_settings(service);
    for (size_t i = 0; i < service->meter_count; i++)
        meter_merge(&metrics->meter, service->meters[i]);
    collect_server(service, metrics);
    if (service->cluster != NULL)
        cluster_stats_read(service->cluster, &metrics->cluster);
    if (service->shards != NULL)
        shards_stats_read(service->shards, &metrics->cluster);
    struct varve_db *db = service_db(service);
    if (db != NULL) /* NULL: the store is not open */
        metrics_read_store(metrics, db);
    *ret = metrics;
    return VARVE_OK;
}

void metrics_free(struct metrics *metrics)
{
    if (metrics != NULL)
        settings_unref(metrics->settings);
    free(metrics);
}
