/*
 * GET /stats: the same figures as /metrics, grouped, and with ratios. It only formats figures, and
 * changes none.
 */
#include <stdio.h>
#include <string.h>

#include <varve/stats.h>

#include "base/histogram.h"
#include "service/metrics/metrics.h"
#include "json/item_writer.h"

static void begin_group(struct item_writer *w, const char *name)
{
    writer_name(w, name);
    writer_object_begin(w);
}

/* Returns 0 if `whole` is 0. */
static double ratio(uint64_t part, uint64_t whole)
{
    return whole > 0 ? (double)part / (double)whole : 0;
}

static void write_group(struct item_writer *w, const char *group, const struct metrics *metrics);

static void write_server(struct item_writer *w, const struct metrics *metrics)
{
    writer_member_text(w, "version", varve_version());
    writer_member_uint(w, "format_version", varve_format_version());
    write_group(w, "server.scans", metrics);
    write_group(w, "server.waiting", metrics);
    write_group(w, "server.auth_failures", metrics);
}

static void write_config(struct item_writer *w, const struct service_config *config)
{
    struct config_setting setting;
    begin_group(w, "config");
    for (size_t i = 0; config_setting_at(config, i, &setting); i++) {
        writer_member_bytes_lossy(w, setting.name, varve_slice_str(setting.text));
        if (setting.old_name != NULL) /* for clients of 0.1.0 */
            writer_member_bytes_lossy(w, setting.old_name, varve_slice_str(setting.text));
    }
    writer_object_end(w);
}

static void write_ops(struct item_writer *w, const struct meter *meter)
{
    static const struct {
        const char *name;
        double percent;
    } percentiles[] = {{"p50_us", 50}, {"p95_us", 95}, {"p99_us", 99}, {"p999_us", 99.9}};
    begin_group(w, "ops");
    for (int op = 0; op < METER_OP_COUNT; op++) {
        const struct histogram *histogram = &meter->latency_us[op];
        begin_group(w, meter_op_name((enum meter_op)op));
        writer_member_uint(w, "count", atomic_load(&histogram->count));
        for (size_t i = 0; i < ARRAY_COUNT(percentiles); i++)
            writer_member_uint(w, percentiles[i].name,
                               histogram_percentile(histogram, percentiles[i].percent));
        writer_member_uint(w, "max_us", atomic_load(&histogram->max));
        writer_member_uint(w, "deferred", atomic_load(&meter->deferred[op]));
        writer_object_end(w);
    }
    writer_object_end(w);
}

static void write_latency(struct item_writer *w, const char *name,
                          const struct varve_latency_stats *latency)
{
    begin_group(w, name);
    writer_member_uint(w, "count", latency->count);
    writer_member_uint(w, "p50_us", latency->p50_us);
    writer_member_uint(w, "p95_us", latency->p95_us);
    writer_member_uint(w, "p99_us", latency->p99_us);
    writer_member_uint(w, "p999_us", latency->p999_us);
    writer_member_uint(w, "max_us", latency->max_us);
    writer_object_end(w);
}

static void write_wal(struct item_writer *w, const struct metrics *metrics)
{
    const struct varve_stats *stats = &metrics->stats;
    writer_member_double(w, "batches_per_group", ratio(stats->batches, stats->wal_groups));
    write_latency(w, "sync", &metrics->latency[VARVE_LATENCY_SYNC]);
    write_latency(w, "group", &metrics->latency[VARVE_LATENCY_GROUP]);
}

static void write_levels(struct item_writer *w, const struct varve_stats *stats)
{
    writer_name(w, "levels");
    writer_array_begin(w);
    for (unsigned level = 0; level < VARVE_LEVELS_MAX; level++) {
        writer_object_begin(w);
        writer_member_uint(w, "level", level);
        writer_member_uint(w, "runs", stats->levels[level].runs);
        writer_member_uint(w, "tables", stats->levels[level].tables);
        writer_member_uint(w, "bytes", stats->levels[level].bytes);
        writer_member_uint(w, "entries", stats->levels[level].entries);
        writer_object_end(w);
    }
    writer_array_end(w);
}

/* Writes the compactions by output level and reason, without combinations that did not occur. */
static void write_by_reason(struct item_writer *w, const struct varve_stats *stats)
{
    writer_name(w, "by_reason");
    writer_array_begin(w);
    for (unsigned level = 0; level < VARVE_LEVELS_MAX; level++) {
        for (size_t reason = 0; reason < VARVE_COMPACTION_REASONS; reason++) {
            const struct varve_compaction_stats *sums = &stats->compactions_by_level[level][reason];
            if (sums->count == 0)
                continue;
            writer_object_begin(w);
            writer_member_uint(w, "level", level);
            writer_member_text(w, "reason", varve_compaction_reason_name(reason));
            writer_member_uint(w, "count", sums->count);
            writer_member_uint(w, "bytes_read", sums->bytes_read);
            writer_member_uint(w, "bytes_written", sums->bytes_written);
            writer_member_double(w, "seconds", (double)sums->us / 1e6);
            writer_object_end(w);
        }
    }
    writer_array_end(w);
}

static void write_compaction(struct item_writer *w, const struct metrics *metrics)
{
    const struct varve_stats *stats = &metrics->stats;
    write_latency(w, "flush", &metrics->latency[VARVE_LATENCY_FLUSH]);
    write_latency(w, "compaction", &metrics->latency[VARVE_LATENCY_COMPACTION]);
    write_by_reason(w, stats);
}

static void write_amplification(struct item_writer *w, const struct metrics *metrics)
{
    const struct varve_stats *stats = &metrics->stats;
    writer_member_double(w, "read", ratio(stats->block_reads, stats->gets + stats->seeks));
}

static void write_cache(struct item_writer *w, const struct metrics *metrics)
{
    const struct varve_stats *stats = &metrics->stats;
    writer_member_double(w, "hit_ratio", ratio(stats->cache_hits, stats->cache_lookups));
}

static void write_stalls(struct item_writer *w, const struct metrics *metrics)
{
    writer_member_text(w, "state", metrics_stall_name(metrics->stats.stall));
    writer_member_text(w, "cause", metrics_stall_cause_name(metrics->stats.stall_cause));
}

/* Writes `history` as a hex string, because it can exceed the precision of JavaScript numbers. */
static void write_history(struct item_writer *w, uint64_t history)
{
    char text[17];
    snprintf(text, sizeof text, "%016" PRIx64, history);
    writer_member_text(w, "history", text);
}

static void write_store(struct item_writer *w, const struct metrics *metrics)
{
    writer_member_text(w, "state", metrics_state_name(metrics->stats.state));
    write_history(w, metrics->stats.history);
    writer_member_double(w, "clock_offset_seconds", (double)metrics->stats.clock_offset_ms / 1e3);
}

/* The functions that add a group's members that are not rows of metrics_figures. */
static const struct {
    const char *group;
    void (*write)(struct item_writer *w, const struct metrics *metrics);
} other_members[] = {
    {"server", write_server},
    {"store", write_store},
    {"wal", write_wal},
    {"compaction", write_compaction},
    {"amplification", write_amplification},
    {"cache", write_cache},
    {"stalls", write_stalls},
};

static bool is_in(const struct metrics_figure *figure, const char *group)
{
    return figure->group != NULL && strcmp(figure->group, group) == 0;
}

static void write_group(struct item_writer *w, const char *group, const struct metrics *metrics)
{
    const char *dot = strchr(group, '.');
    begin_group(w, dot != NULL ? dot + 1 : group);
    for (size_t i = 0; i < metrics_figure_count; i++) {
        const struct metrics_figure *figure = &metrics_figures[i];
        const void *value = metrics_figure_value(figure, metrics);
        if (value == NULL || !is_in(figure, group))
            continue;
        if (figure->unit == METRICS_REAL)
            writer_member_double(w, figure->member, *(const double *)value);
        else
            writer_member_uint(w, figure->member, *(const uint64_t *)value);
    }
    for (size_t i = 0; i < ARRAY_COUNT(other_members); i++) {
        if (strcmp(other_members[i].group, group) == 0)
            other_members[i].write(w, metrics);
    }
    writer_object_end(w);
}

/* Writes one object for each outer group of metrics_figures whose first figure is known. */
static void write_groups(struct item_writer *w, const struct metrics *metrics)
{
    for (size_t i = 0; i < metrics_figure_count; i++) {
        const char *group = metrics_figures[i].group;
        size_t first = 0;
        if (group == NULL || strchr(group, '.') != NULL)
            continue;
        while (!is_in(&metrics_figures[first], group))
            first++;
        if (first == i && metrics_figure_value(&metrics_figures[i], metrics) != NULL)
            write_group(w, group, metrics);
    }
}

enum varve_status metrics_write_json(const struct metrics *metrics, struct buf *out)
{
    struct item_writer w;
    writer_init(&w, out);
    writer_object_begin(&w);
    write_groups(&w, metrics);
    if (metrics->service != NULL) {
        write_config(&w, &metrics->settings->config);
        write_ops(&w, &metrics->meter);
    }
    if (metrics->has_store)
        write_levels(&w, &metrics->stats);
    writer_object_end(&w);
    return writer_status(&w);
}
