/*
 * GET /stats: the same metrics as /metrics, grouped, and with ratios. It only formats metrics, and
 * changes none.
 */
#include <string.h>

#include <varve/stats.h>

#include "base/histogram.h"
#include "service/metrics/metrics_export.h"
#include "json/jansson_tree.h"

/* Returns 0 if `whole` is 0. */
static double ratio(uint64_t part, uint64_t whole)
{
    return whole > 0 ? (double)part / (double)whole : 0;
}

static void add_group(json_t **object, const char *group, const struct metrics *metrics);

static void add_server(json_t **object, const struct metrics *metrics)
{
    tree_set(object, "version", tree_text(varve_version()));
    tree_set(object, "format_version", tree_uint(varve_format_version()));
    add_group(object, "server.scans", metrics);
    add_group(object, "server.waiting", metrics);
    add_group(object, "server.auth_failures", metrics);
}

static void add_config(json_t **object, const struct service_config *config)
{
    struct config_setting setting;
    json_t *settings = json_object();
    for (size_t i = 0; config_setting_at(config, i, &setting); i++)
        tree_set(&settings, setting.name, tree_text(setting.text));
    tree_set(object, "config", settings);
}

/* Adds the member "ops": for each kind of operation its count, its latency percentiles, and how
 * often it was deferred to a worker thread. */
static void add_ops(json_t **object, const struct meter *meter)
{
    static const struct {
        const char *name;
        double percent;
    } percentiles[] = {{"p50_us", 50}, {"p95_us", 95}, {"p99_us", 99}, {"p999_us", 99.9}};
    json_t *ops = json_object();
    for (int op = 0; op < METER_OP_COUNT; op++) {
        const struct histogram *histogram = &meter->latency_us[op];
        json_t *entry = json_object();
        tree_set(&entry, "count", tree_uint(atomic_load(&histogram->count)));
        for (size_t i = 0; i < ARRAY_COUNT(percentiles); i++)
            tree_set(&entry, percentiles[i].name,
                     tree_uint(histogram_percentile(histogram, percentiles[i].percent)));
        tree_set(&entry, "max_us", tree_uint(atomic_load(&histogram->max)));
        tree_set(&entry, "deferred", tree_uint(atomic_load(&meter->deferred[op])));
        tree_set(&ops, meter_op_name((enum meter_op)op), entry);
    }
    tree_set(object, "ops", ops);
}

static void add_latency(json_t **object, const char *name,
                        const struct varve_latency_stats *latency)
{
    json_t *entry = json_object();
    tree_set(&entry, "count", tree_uint(latency->count));
    tree_set(&entry, "p50_us", tree_uint(latency->p50_us));
    tree_set(&entry, "p95_us", tree_uint(latency->p95_us));
    tree_set(&entry, "p99_us", tree_uint(latency->p99_us));
    tree_set(&entry, "p999_us", tree_uint(latency->p999_us));
    tree_set(&entry, "max_us", tree_uint(latency->max_us));
    tree_set(object, name, entry);
}

static void add_wal(json_t **object, const struct metrics *metrics)
{
    const struct varve_stats *stats = &metrics->stats;
    tree_set(object, "batches_per_group", tree_real(ratio(stats->batches, stats->wal_groups)));
    add_latency(object, "sync", &metrics->latency[VARVE_LATENCY_SYNC]);
    add_latency(object, "group", &metrics->latency[VARVE_LATENCY_GROUP]);
}

static void add_levels(json_t **object, const struct varve_stats *stats)
{
    json_t *levels = json_array();
    for (unsigned level = 0; level < VARVE_LEVELS_MAX; level++) {
        json_t *entry = json_object();
        tree_set(&entry, "level", tree_uint(level));
        tree_set(&entry, "runs", tree_uint(stats->levels[level].runs));
        tree_set(&entry, "tables", tree_uint(stats->levels[level].tables));
        tree_set(&entry, "bytes", tree_uint(stats->levels[level].bytes));
        tree_set(&entry, "entries", tree_uint(stats->levels[level].entries));
        tree_append(&levels, entry);
    }
    tree_set(object, "levels", levels);
}

/* Adds the compactions by output level and reason, without combinations that did not occur. */
static void add_by_reason(json_t **object, const struct varve_stats *stats)
{
    json_t *list = json_array();
    for (unsigned level = 0; level < VARVE_LEVELS_MAX; level++) {
        for (size_t reason = 0; reason < VARVE_COMPACTION_REASONS; reason++) {
            const struct varve_compaction_stats *sums = &stats->compactions_by_level[level][reason];
            if (sums->count == 0)
                continue;
            json_t *entry = json_object();
            tree_set(&entry, "level", tree_uint(level));
            tree_set(&entry, "reason", tree_text(varve_compaction_reason_name(reason)));
            tree_set(&entry, "count", tree_uint(sums->count));
            tree_set(&entry, "bytes_read", tree_uint(sums->bytes_read));
            tree_set(&entry, "bytes_written", tree_uint(sums->bytes_written));
            tree_set(&entry, "seconds", tree_real((double)sums->us / 1e6));
            tree_append(&list, entry);
        }
    }
    tree_set(object, "by_reason", list);
}

static void add_compaction(json_t **object, const struct metrics *metrics)
{
    add_latency(object, "flush", &metrics->latency[VARVE_LATENCY_FLUSH]);
    add_latency(object, "compaction", &metrics->latency[VARVE_LATENCY_COMPACTION]);
    add_by_reason(object, &metrics->stats);
}

static void add_amplification(json_t **object, const struct metrics *metrics)
{
    const struct varve_stats *stats = &metrics->stats;
    tree_set(object, "read", tree_real(ratio(stats->block_reads, stats->gets + stats->seeks)));
}

static void add_cache(json_t **object, const struct metrics *metrics)
{
    const struct varve_stats *stats = &metrics->stats;
    tree_set(object, "hit_ratio", tree_real(ratio(stats->cache_hits, stats->cache_lookups)));
}

static void add_stalls(json_t **object, const struct metrics *metrics)
{
    tree_set(object, "state", tree_text(metrics_stall_name(metrics->stats.stall)));
    tree_set(object, "cause", tree_text(metrics_stall_cause_name(metrics->stats.stall_cause)));
}

static void add_store(json_t **object, const struct metrics *metrics)
{
    tree_set(object, "state", tree_text(metrics_state_name(metrics->stats.state)));
    tree_set(object, "history", tree_id(metrics->stats.history));
    tree_set(object, "clock_offset_seconds",
             tree_real((double)metrics->stats.clock_offset_ms / 1e3));
}

/* The functions that add a group's members that are not rows of metric_table. */
static const struct {
    const char *group;
    void (*add)(json_t **object, const struct metrics *metrics);
} other_members[] = {
    {"server", add_server},
    {"store", add_store},
    {"wal", add_wal},
    {"compaction", add_compaction},
    {"amplification", add_amplification},
    {"cache", add_cache},
    {"stalls", add_stalls},
};

static bool is_in(const struct metric *metric, const char *group)
{
    return metric->group != NULL && strcmp(metric->group, group) == 0;
}

/* Adds the object for one group of /stats, with the group's available rows of metric_table and
 * its `other_members`. A nested group such as "server.scans" gets the name after the dot. */
static void add_group(json_t **object, const char *group, const struct metrics *metrics)
{
    const char *dot = strchr(group, '.');
    json_t *members = json_object();
    for (size_t i = 0; i < metric_count; i++) {
        const struct metric *metric = &metric_table[i];
        const void *value = metric_value(metric, metrics);
        if (value == NULL || !is_in(metric, group))
            continue;
        if (metric->unit == METRICS_REAL)
            tree_set(&members, metric->member, tree_real(*(const double *)value));
        else
            tree_set(&members, metric->member, tree_uint(*(const uint64_t *)value));
    }
    for (size_t i = 0; i < ARRAY_COUNT(other_members); i++) {
        if (strcmp(other_members[i].group, group) == 0)
            other_members[i].add(&members, metrics);
    }
    tree_set(object, dot != NULL ? dot + 1 : group, members);
}

static bool is_first_of_its_group(const struct metric *metric)
{
    const struct metric *first = metric_table;
    while (!is_in(first, metric->group))
        first++;
    return first == metric;
}

/* Adds each top-level group of metric_table once. A group is left out if its first metric is
 * unavailable, as that of "cluster" is on a single server. */
static void add_groups(json_t **object, const struct metrics *metrics)
{
    for (size_t i = 0; i < metric_count; i++) {
        const struct metric *metric = &metric_table[i];
        const bool is_top_level = metric->group != NULL && strchr(metric->group, '.') == NULL;
        if (is_top_level && is_first_of_its_group(metric) && metric_value(metric, metrics) != NULL)
            add_group(object, metric->group, metrics);
    }
}

enum varve_status metrics_write_json(const struct metrics *metrics, struct buf *out)
{
    json_t *root = json_object();
    add_groups(&root, metrics);
    if (metrics->service != NULL) {
        add_config(&root, &metrics->settings->config);
        add_ops(&root, &metrics->meter);
    }
    if (metrics->has_store)
        add_levels(&root, &metrics->stats);
    return tree_write(root, out);
}
