/* Collects the figures of a running service for both formats. The event loops keep counting
 * meanwhile. */
#include <stdlib.h>

#include "service/config/budgets.h"
#include "service/metrics/metrics.h"

static void collect_server(struct service *service, struct metrics *metrics)
{
    const struct service_config *config = &metrics->settings->config;
    metrics->server.started_at = (uint64_t)service->started_at;
    metrics->server.uptime_seconds = (uint64_t)(time(NULL) - service->started_at);
    metrics->server.http_threads = service->loop_count;
    metrics->server.connections = atomic_load(&service->connections);
    metrics->server.connections_limit =
        file_budget_served(service->connection_files, config->max_connections);
    metrics->server.body_bytes_used = atomic_load(&service->body_bytes);
    metrics->server.response_bytes_used = atomic_load(&service->response_bytes);
    metrics->server.response_bytes_limit = atomic_load(&service->response_bytes_max);
    metrics->server.responses_refused = atomic_load(&service->responses_refused);
    metrics->server.waiting = atomic_load(&service->waiting);
    metrics->server.waiting_limit = service_waiting_max(metrics->server.connections_limit);
    metrics->server.streams = atomic_load(&service->streams);
    metrics->server.scans = atomic_load(&service->scans) + metrics->server.streams;
    metrics->server.scans_limit = config->max_streams;
    metrics->server.reloads = atomic_load(&service->reloads);
    metrics->server.reloads_failed = atomic_load(&service->reloads_failed);
    metrics->server.log_lines_dropped = logger_dropped(service->logger);
    metrics->server.disk_size_bytes = atomic_load(&service->disk_space.size_bytes);
    metrics->server.disk_free_bytes = atomic_load(&service->disk_space.free_bytes);
    process_info_read(&metrics->process);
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
    if (db != NULL)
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
