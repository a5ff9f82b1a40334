/*
 * service/metrics/metrics_export.h: the statistics of the service and its store, as Prometheus text
 * and as JSON. It only reads. Thread safe.
 */
#ifndef SERVICE_METRICS_METRICS_EXPORT_H
#define SERVICE_METRICS_METRICS_EXPORT_H

#include <varve/stats.h>

#include "base/buf.h"
#include "base/status.h"
#include "service/config/current_settings.h"
#include "service/counters/request_meter.h"
#include "service/counters/system_stats.h"
#include "service/state/service.h"

#define METRICS_CONTENT_TYPE "text/plain; version=0.0.4; charset=utf-8"

/* The data for both formats. It is large, so allocate it on the heap. */
struct metrics {
    struct service *service;   /* borrowed; NULL: only the metrics of the store are valid */
    struct settings *settings; /* holds a reference */
    struct meter meter;        /* sum over all event loops */
    struct process_info process;
    struct { /* copied from the service and its settings */
        uint64_t started_at, uptime_seconds, http_threads, connections, scans, in_line;
        uint64_t reloads, reloads_failed, log_lines_dropped, disk_size_bytes, disk_free_bytes;
        uint64_t body_bytes;                                        /* including small batches */
        uint64_t response_bytes, response_limit, responses_refused; /* of both resources */
        uint64_t file_unusable[SETTINGS_FILES];
        uint64_t offsite_at, offsite_failing;
        uint64_t keys_evicted, cache_puts_held;
        uint64_t reruns, rerun_us;
    } server;
    struct quota_report quotas;
    struct cache_report caches;
    struct cluster_stats cluster; /* valid in a cluster */
    bool has_store;               /* the remaining members are valid */
    struct varve_stats stats;
    struct varve_latency_stats latency[VARVE_LATENCY_COUNT];
};

/* Describes how /stats and /metrics export a number of struct metrics. A new metric needs only a
 * row in metrics_export.c. Each format has its own code for histograms, lists and texts. */
struct metric {
    const char *group, *member; /* names in /stats, "a.b" for a group in a group; NULL: not there */
    /* Name with any labels, TYPE and HELP in /metrics; NULL: not there. Rows that differ only in
     * their labels stand together. */
    const char *name, *type, *help;
    size_t offset; /* of the number in struct metrics */
    double unit;   /* converts a uint64_t to the unit of /metrics; METRICS_REAL: it is a double */
};
#define METRICS_REAL 0
extern const struct metric metric_table[];
extern const size_t metric_count;
/* Returns the address of the metric's uint64_t or double in `metrics`. Returns NULL if the metric
 * is unavailable, because there is no open store, no service or no cluster. */
const void *metric_value(const struct metric *metric, const struct metrics *metrics);

/* Collects the current metrics. Caller frees with metrics_free. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status metrics_collect(struct service *service, struct metrics **ret);
void metrics_free(struct metrics *metrics); /* accepts NULL */

/* Reads only the metrics of the store. That is enough for metrics_write_json, so that varve shows
 * the same names for a directory as for a server. */
void metrics_read_store(struct metrics *metrics, struct varve_db *db);

/* Names of the store's states, and of write stalls and their causes. */
const char *metrics_state_name(enum varve_state state);
const char *metrics_stall_name(enum varve_stall stall);
const char *metrics_stall_cause_name(enum varve_stall_cause cause);

/* Appends the body of /metrics, in Prometheus's text format. `metrics` must come from
 * metrics_collect. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status metrics_write_text(const struct metrics *metrics, struct buf *out);
/* Appends the body of /stats. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status metrics_write_json(const struct metrics *metrics, struct buf *out);

#endif
