/*
 * service/metrics/metrics.h: the statistics of the service and its store, as Prometheus text and as
 * JSON. It only reads. Thread safe.
 */
#ifndef SERVICE_METRICS_METRICS_H
#define SERVICE_METRICS_METRICS_H

#include <varve/stats.h>

#include "base/buf.h"
#include "base/status.h"
#include "service/config/settings.h"
#include "service/core/meter.h"
#include "service/core/service.h"

#define METRICS_CONTENT_TYPE "text/plain; version=0.0.4; charset=utf-8"

/* The data for both formats. It is large, so allocate it on the heap. */
struct metrics {
    struct service *service;   /* borrowed */
    struct settings *settings; /* holds a reference */
    struct meter meter;        /* sum over all event loops */
    bool has_store;
    struct varve_stats stats;
    struct varve_latency_stats latency[VARVE_LATENCY_COUNT];
};

/* Describes how /stats and /metrics export a field of struct varve_stats. A new field needs only a
 * row in metrics.c. Each format has its own code for labelled or derived figures. */
struct metrics_figure {
    const char *group, *member;     /* names in /stats */
    const char *name, *type, *help; /* name, TYPE and HELP in /metrics */
    size_t offset; /* offset of the uint64_t in struct varve_stats or struct meter */
    double unit;   /* factor that converts the value to the unit of /metrics */
};
extern const struct metrics_figure metrics_figures[];
extern const size_t metrics_figure_count;
/* The counters in struct meter for commands received on resp_listen. */
extern const struct metrics_figure metrics_command_figures[];
extern const size_t metrics_command_figure_count;
/* Returns the figure's value from `counted`, which is a struct varve_stats or a struct meter. */
uint64_t metrics_figure_value(const struct metrics_figure *figure, const void *counted);

/* Collects the current figures. Caller frees with metrics_free. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status metrics_collect(struct service *service, struct metrics **ret);
void metrics_free(struct metrics *metrics); /* accepts NULL */

/* Names of write stalls and their causes. */
const char *metrics_stall_name(enum varve_stall stall);
const char *metrics_stall_cause_name(enum varve_stall_cause cause);

/* Append to `out`. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status metrics_write_text(const struct metrics *metrics, struct buf *out);
MUST_CHECK enum varve_status metrics_write_json(const struct metrics *metrics, struct buf *out);

#endif
