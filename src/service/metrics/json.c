/*
 * GET /stats: the same figures as /metrics, grouped, and with ratios. It only formats figures, and
 * changes none.
 */
#include <stdio.h>
#include <string.h>

#include <varve/stats.h>

#include "base/histogram.h"
#include "service/core/resources.h"
#include "service/metrics/metrics.h"
#include "json/json_writer.h"

static void begin_group(struct json_writer *w, const char *name)
{
    json_write_name(w, name);
    json_write_object_begin(w);
}

/* Returns 0 if `whole` is 0. */
static double ratio(uint64_t part, uint64_t whole)
{
    return whole > 0 ? (double)part / (double)whole : 0;
}

static void write_scans(struct json_writer *w, const struct metrics *metrics)
{
    begin_group(w, "scans");
    json_member_uint(
        w, "now", atomic_load(&metrics->service->scans) + atomic_load(&metrics->service->streams));
    json_member_uint(w, "streams_now", atomic_load(&metrics->service->streams));
    json_member_uint(w, "streams_started", atomic_load(&metrics->meter.streams_started));
    json_member_uint(w, "stream_items", atomic_load(&metrics->meter.stream_items));
    for (int cut = CANCEL_NONE + 1; cut < CANCEL_REASON_COUNT; cut++)
        json_member_uint(w, cancel_reason_label((enum cancel_reason)cut),
                         atomic_load(&metrics->meter.scans_cut[cut]));
    json_write_object_end(w);
}

static void write_server(struct json_writer *w, const struct metrics *metrics)
{
    struct service *service = metrics->service;
    struct process_info info = {0};
    process_info_read(&info);
    begin_group(w, "server");
    json_member_text(w, "version", varve_version());
    json_member_uint(w, "format_version", varve_format_version());
    json_member_uint(w, "uptime_seconds", (uint64_t)(time(NULL) - service->started_at));
    json_member_uint(w, "http_threads", service->loop_count);
    json_member_uint(w, "connections", atomic_load(&service->connections));
    json_member_uint(w, "connections_refused", atomic_load(&metrics->meter.connections_refused));
    json_member_uint(w, "connections_timed_out",
                     atomic_load(&metrics->meter.connections_timed_out));
    json_member_uint(w, "body_bytes_in_flight", atomic_load(&service->body_bytes));
    json_member_uint(w, "response_bytes_in_flight", atomic_load(&service->response_bytes));
    json_member_uint(w, "responses_refused", atomic_load(&service->responses_refused));
    write_scans(w, metrics);
    json_member_uint(w, "reloads", atomic_load(&service->reloads));
    json_member_uint(w, "reloads_failed", atomic_load(&service->reloads_failed));
    json_member_uint(w, "log_lines_dropped", logger_dropped(service->logger));
    begin_group(w, "auth_failures");
    for (int denial = 0; denial < METER_DENIAL_COUNT; denial++)
        json_member_uint(w, meter_denial_name((enum meter_denial)denial),
                         atomic_load(&metrics->meter.denials[denial]));
    json_write_object_end(w);
    json_member_uint(w, "bytes_in", atomic_load(&metrics->meter.bytes_in));
    json_member_uint(w, "bytes_out", atomic_load(&metrics->meter.bytes_out));
    json_member_double(w, "cpu_seconds", info.cpu_seconds);
    json_member_uint(w, "resident_bytes", info.resident_bytes);
    json_member_uint(w, "open_fds", info.open_fds);
    json_write_object_end(w);
}

static void write_commands(struct json_writer *w, const struct meter *meter)
{
    begin_group(w, "commands");
    for (size_t i = 0; i < metrics_command_figure_count; i++)
        json_member_uint(w, metrics_command_figures[i].member,
                         metrics_figure_value(&metrics_command_figures[i], meter));
    json_write_object_end(w);
}

static void write_config(struct json_writer *w, const struct service_config *config)
{
    struct config_setting setting;
    begin_group(w, "config");
    for (size_t i = 0; config_setting_at(config, i, &setting); i++)
        json_member_bytes_lossy(w, setting.name, varve_slice_str(setting.text));
    json_write_object_end(w);
}

static void write_ops(struct json_writer *w, const struct meter *meter)
{
    static const struct {
        const char *name;
        double percent;
    } percentiles[] = {{"p50_us", 50}, {"p95_us", 95}, {"p99_us", 99}, {"p999_us", 99.9}};
    begin_group(w, "ops");
    for (int op = 0; op < METER_OP_COUNT; op++) {
        const struct histogram *histogram = &meter->latency_us[op];
        begin_group(w, meter_op_name((enum meter_op)op));
        json_member_uint(w, "count", atomic_load(&histogram->count));
        for (size_t i = 0; i < ARRAY_COUNT(percentiles); i++)
            json_member_uint(w, percentiles[i].name,
                             histogram_percentile(histogram, percentiles[i].percent));
        json_member_uint(w, "max_us", atomic_load(&histogram->max));
        json_member_uint(w, "deferred", atomic_load(&meter->deferred[op]));
        json_write_object_end(w);
    }
    json_write_object_end(w);
}

static void write_latency(struct json_writer *w, const char *name,
                          const struct varve_latency_stats *latency)
{
    begin_group(w, name);
    json_member_uint(w, "count", latency->count);
    json_member_uint(w, "p50_us", latency->p50_us);
    json_member_uint(w, "p95_us", latency->p95_us);
    json_member_uint(w, "p99_us", latency->p99_us);
    json_member_uint(w, "p999_us", latency->p999_us);
    json_member_uint(w, "max_us", latency->max_us);
    json_write_object_end(w);
}

static void write_wal(struct json_writer *w, const struct metrics *metrics)
{
    const struct varve_stats *stats = &metrics->stats;
    json_member_double(w, "batches_per_group", ratio(stats->batches, stats->wal_groups));
    write_latency(w, "sync", &metrics->latency[VARVE_LATENCY_SYNC]);
    write_latency(w, "group", &metrics->latency[VARVE_LATENCY_GROUP]);
}

static void write_memory(struct json_writer *w, const struct metrics *metrics)
{
    const struct varve_stats *stats = &metrics->stats;
    json_member_uint(w, "used_bytes", stats->memory_used_bytes);
    json_member_uint(w, "memtable_bytes", stats->memory_memtable_bytes);
    json_member_uint(w, "cache_bytes", stats->memory_cache_bytes);
    json_member_uint(w, "table_bytes", stats->memory_table_bytes);
    json_member_uint(w, "read_bytes", stats->memory_read_bytes);
    json_member_uint(w, "writer_bytes", stats->memory_writer_bytes);
    json_member_uint(w, "queue_bytes", stats->memory_queue_bytes);
}

static void write_levels(struct json_writer *w, const struct varve_stats *stats)
{
    json_write_name(w, "levels");
    json_write_array_begin(w);
    for (unsigned level = 0; level < VARVE_LEVELS_MAX; level++) {
        json_write_object_begin(w);
        json_member_uint(w, "level", level);
        json_member_uint(w, "runs", stats->levels[level].runs);
        json_member_uint(w, "tables", stats->levels[level].tables);
        json_member_uint(w, "bytes", stats->levels[level].bytes);
        json_member_uint(w, "entries", stats->levels[level].entries);
        json_write_object_end(w);
    }
    json_write_array_end(w);
}

/* Writes the compactions by output level and reason, without combinations that did not occur. */
static void write_by_reason(struct json_writer *w, const struct varve_stats *stats)
{
    json_write_name(w, "by_reason");
    json_write_array_begin(w);
    for (unsigned level = 0; level < VARVE_LEVELS_MAX; level++) {
        for (size_t reason = 0; reason < VARVE_COMPACTION_REASONS; reason++) {
            const struct varve_compaction_stats *sums = &stats->compactions_by_level[level][reason];
            if (sums->count == 0)
                continue;
            json_write_object_begin(w);
            json_member_uint(w, "level", level);
            json_member_text(w, "reason", varve_compaction_reason_name(reason));
            json_member_uint(w, "count", sums->count);
            json_member_uint(w, "bytes_read", sums->bytes_read);
            json_member_uint(w, "bytes_written", sums->bytes_written);
            json_member_double(w, "seconds", (double)sums->us / 1e6);
            json_write_object_end(w);
        }
    }
    json_write_array_end(w);
}

static void write_compaction(struct json_writer *w, const struct metrics *metrics)
{
    const struct varve_stats *stats = &metrics->stats;
    json_member_uint(w, "compactions", stats->compactions);
    json_member_uint(w, "bytes_read", stats->compaction_bytes_read);
    json_member_uint(w, "bytes_written", stats->compaction_bytes_written);
    write_latency(w, "flush", &metrics->latency[VARVE_LATENCY_FLUSH]);
    write_latency(w, "compaction", &metrics->latency[VARVE_LATENCY_COMPACTION]);
    write_by_reason(w, stats);
}

static void write_amplification(struct json_writer *w, const struct metrics *metrics)
{
    const struct varve_stats *stats = &metrics->stats;
    json_member_double(w, "write", stats->amplification.write);
    json_member_double(w, "write_with_wal", stats->amplification.write_with_wal);
    json_member_double(w, "runs_per_get", stats->amplification.runs_per_get);
    json_member_double(w, "blocks_per_get", stats->amplification.blocks_per_get);
    json_member_double(w, "read", ratio(stats->block_reads, stats->gets + stats->seeks));
    json_member_double(w, "space", stats->amplification.space);
}

static void write_bloom(struct json_writer *w, const struct metrics *metrics)
{
    json_member_double(w, "false_positive_rate", metrics->stats.amplification.false_positives);
}

static void write_cache(struct json_writer *w, const struct metrics *metrics)
{
    const struct varve_stats *stats = &metrics->stats;
    json_member_double(w, "hit_ratio", ratio(stats->cache_hits, stats->cache_lookups));
}

static void write_stalls(struct json_writer *w, const struct metrics *metrics)
{
    json_member_text(w, "state", metrics_stall_name(metrics->stats.stall));
    json_member_text(w, "cause", metrics_stall_cause_name(metrics->stats.stall_cause));
}

static void write_disk(struct json_writer *w, const struct metrics *metrics)
{
    struct disk_space *space = &metrics->service->disk_space;
    json_member_uint(w, "wal_bytes", metrics->stats.wal_live_bytes);
    json_member_uint(w, "size_bytes", atomic_load(&space->size_bytes));
    json_member_uint(w, "free_bytes", atomic_load(&space->free_bytes));
}

/* Writes `history` as a hex string, because it can exceed the precision of JavaScript numbers. */
static void write_history(struct json_writer *w, uint64_t history)
{
    char text[17];
    snprintf(text, sizeof text, "%016" PRIx64, history);
    json_member_text(w, "history", text);
}

static void write_store(struct json_writer *w, const struct metrics *metrics)
{
    static const char *const states[] = {
        [VARVE_STATE_OK] = "ok",
        [VARVE_STATE_NO_SPACE] = "no_space",
        [VARVE_STATE_READ_ONLY] = "read_only",
    };
    json_member_text(w, "state", states[metrics->stats.state]);
    write_history(w, metrics->stats.history);
    json_member_double(w, "clock_lead_seconds", (double)metrics->stats.clock_lead_ms / 1e3);
}

/* The functions that add a group's members that are not rows of metrics_figures. */
static const struct {
    const char *group;
    void (*write)(struct json_writer *w, const struct metrics *metrics);
} other_members[] = {
    {"store", write_store},
    {"memory", write_memory},
    {"wal", write_wal},
    {"compaction", write_compaction},
    {"amplification", write_amplification},
    {"bloom", write_bloom},
    {"cache", write_cache},
    {"stalls", write_stalls},
    {"disk", write_disk},
};

static void write_group(struct json_writer *w, const char *group, const struct metrics *metrics)
{
    begin_group(w, group);
    for (size_t i = 0; i < metrics_figure_count; i++) {
        if (strcmp(metrics_figures[i].group, group) == 0)
            json_member_uint(w, metrics_figures[i].member,
                             metrics_figure_value(&metrics_figures[i], &metrics->stats));
    }
    for (size_t i = 0; i < ARRAY_COUNT(other_members); i++) {
        if (strcmp(other_members[i].group, group) == 0)
            other_members[i].write(w, metrics);
    }
    json_write_object_end(w);
}

/* Writes one object for each group that occurs in metrics_figures. */
static void write_groups(struct json_writer *w, const struct metrics *metrics)
{
    for (size_t i = 0; i < metrics_figure_count; i++) {
        size_t first = 0;
        while (strcmp(metrics_figures[first].group, metrics_figures[i].group) != 0)
            first++;
        if (first == i)
            write_group(w, metrics_figures[i].group, metrics);
    }
}

enum varve_status metrics_write_json(const struct metrics *metrics, struct buf *out)
{
    struct json_writer w;
    json_writer_init(&w, out);
    json_write_object_begin(&w);
    write_server(&w, metrics);
    write_config(&w, &metrics->settings->config);
    write_ops(&w, &metrics->meter);
    write_commands(&w, &metrics->meter);
    if (metrics->has_store) {
        write_groups(&w, metrics);
        write_levels(&w, &metrics->stats);
    }
    json_write_object_end(&w);
    return json_writer_status(&w);
}
