/*
 * The Prometheus text format, version 0.0.4. Most series are metric_table; the others need
 * labels or calculations. Times are in seconds, as Prometheus recommends. This file only formats
 * metrics, and changes none.
 */
#include <assert.h>
#include <stddef.h>
#include <stdio.h>
#include <string.h>

#include <varve/stats.h>

#include "base/text/percent_encoding.h"
#include "cluster/supervision/members.h"
#include "service/metrics/health.h"
#include "service/metrics/metrics_export.h"

/* The output. After a failure nothing more is appended, and `status` is checked once at the end. */
struct text {
    struct buf *out;
    enum varve_status status;
};

static void begin_metric(struct text *text, const char *name, const char *type, const char *help)
{
    if (text->status == VARVE_OK)
        text->status =
            buf_append_format(text->out, "# HELP %s %s\n# TYPE %s %s\n", name, help, name, type);
}

/* Appends one sample. `labels` is empty, or has the form {name="value",…}. */
static void add_uint(struct text *text, const char *name, const char *labels, uint64_t value)
{
    if (text->status == VARVE_OK)
        text->status = buf_append_format(text->out, "%s%s %" PRIu64 "\n", name, labels, value);
}

static void add_number(struct text *text, const char *name, const char *labels, double value)
{
    if (text->status == VARVE_OK)
        text->status = buf_append_format(text->out, "%s%s %.9g\n", name, labels, value);
}

/* Appends one sample that has a single label. */
static void add_labeled(struct text *text, const char *name, const char *label,
                        const char *label_value, uint64_t value)
{
    if (text->status == VARVE_OK)
        text->status = buf_append_format(text->out, "%s{%s=\"%s\"} %" PRIu64 "\n", name, label,
                                         label_value, value);
}

static uint64_t uint_at_offset(const void *object, size_t offset)
{
    uint64_t value = 0;
    memcpy(&value, (const char *)object + offset, sizeof value);
    return value;
}

#define COUNTER "counter"
#define GAUGE "gauge"

/* Appends a sample for each available row of metric_table that has a name in /metrics. */
static void add_metric_table(struct text *text, const struct metrics *metrics)
{
    char family[96] = ""; /* the name of the last metric, without its labels */
    for (size_t i = 0; i < metric_count; i++) {
        const struct metric *metric = &metric_table[i];
        const void *value = metric_value(metric, metrics);
        if (value == NULL || metric->name == NULL)
            continue;

        /* Consecutive rows that differ only in their labels share one HELP and TYPE. */
        const size_t size = strcspn(metric->name, "{");
        if (size != strlen(family) || strncmp(metric->name, family, size) != 0) {
            snprintf(family, sizeof family, "%.*s", (int)size, metric->name);
            begin_metric(text, family, metric->type, metric->help);
        }

        /* `unit` is the factor that converts an integer, such as microseconds to seconds. */
        if (metric->unit == METRICS_REAL)
            add_number(text, metric->name, "", *(const double *)value);
        else if (metric->unit == 1)
            add_uint(text, metric->name, "", *(const uint64_t *)value);
        else
            add_number(text, metric->name, "", (double)*(const uint64_t *)value * metric->unit);
    }
}

/* Appends the gauges that have one sample for each level of the LSM tree. */
static void add_levels(struct text *text, const struct varve_stats *stats)
{
    static const struct {
        const char *name, *help;
        size_t offset;
    } fields[] = {
        {"varve_level_runs", "Runs, by level.", offsetof(struct varve_level_stats, runs)},
        {"varve_level_tables", "Tables, by level.", offsetof(struct varve_level_stats, tables)},
        {"varve_level_bytes", "Bytes in tables, by level.",
         offsetof(struct varve_level_stats, bytes)},
        {"varve_level_entries", "Entries in tables, by level. Damaged tables are not counted.",
         offsetof(struct varve_level_stats, entries)},
    };
    for (size_t i = 0; i < ARRAY_COUNT(fields); i++) {
        begin_metric(text, fields[i].name, GAUGE, fields[i].help);
        for (unsigned level = 0; level < VARVE_LEVELS_MAX; level++) {
            char labels[32];
            snprintf(labels, sizeof labels, "{level=\"%u\"}", level);
            add_uint(text, fields[i].name, labels,
                     uint_at_offset(&stats->levels[level], fields[i].offset));
        }
    }
}

/* Appends the write stall's state and cause, each as one sample for every possible value. */
static void add_stall(struct text *text, const struct varve_stats *stats)
{
    begin_metric(text, "varve_write_stall", GAUGE,
                 "1 if the state label is the current write stall state, else 0.");
    for (enum varve_stall stall = VARVE_STALL_NONE; stall <= VARVE_STALL_STOPPED; stall++)
        add_labeled(text, "varve_write_stall", "state", metrics_stall_name(stall),
                    stats->stall == stall);

    begin_metric(text, "varve_write_stall_cause", GAUGE,
                 "1 if the cause label is the cause of the current write stall, else 0.");
    for (enum varve_stall_cause cause = VARVE_STALL_BY_LEVEL0; cause <= VARVE_STALL_BY_MEMORY;
         cause++)
        add_labeled(text, "varve_write_stall_cause", "cause", metrics_stall_cause_name(cause),
                    stats->stall_cause == cause);
}

/* Adds the compactions by output level and reason, without combinations that did not occur. */
static void add_compactions(struct text *text, const struct varve_stats *stats)
{
    static const struct {
        const char *name, *help;
        size_t offset;
        bool is_us;
    } fields[] = {
        {"varve_compactions_total", "Compactions, by output level and reason.",
         offsetof(struct varve_compaction_stats, count), false},
        {"varve_compaction_read_bytes_total",
         "Bytes read by compactions, by output level and reason.",
         offsetof(struct varve_compaction_stats, bytes_read), false},
        {"varve_compaction_written_bytes_total",
         "Bytes written by compactions, by output level and reason.",
         offsetof(struct varve_compaction_stats, bytes_written), false},
        {"varve_compaction_seconds_total", "Time spent in compactions, by output level and reason.",
         offsetof(struct varve_compaction_stats, us), true},
    };
    for (size_t i = 0; i < ARRAY_COUNT(fields); i++) {
        begin_metric(text, fields[i].name, COUNTER, fields[i].help);
        for (unsigned level = 0; level < VARVE_LEVELS_MAX; level++)
            for (size_t reason = 0; reason < VARVE_COMPACTION_REASONS; reason++) {
                const struct varve_compaction_stats *sums =
                    &stats->compactions_by_level[level][reason];
                if (sums->count == 0)
                    continue;
                char labels[64];
                snprintf(labels, sizeof labels, "{level=\"%u\",reason=\"%s\"}", level,
                         varve_compaction_reason_name(reason));
                const uint64_t value = uint_at_offset(sums, fields[i].offset);
                if (fields[i].is_us)
                    add_number(text, fields[i].name, labels, (double)value / 1e6);
                else
                    add_uint(text, fields[i].name, labels, value);
            }
    }
}

/* Histograms. */

struct distribution {
    const uint64_t *bounds;     /* upper bounds */
    const uint64_t *cumulative; /* the number of values up to each bound, and then their total */
    size_t bound_count;
    uint64_t sum;
    double unit; /* factor that converts the values to the unit of the metric */
};

#define MICROSECOND 1e-6

/* Appends the samples of a histogram: NAME_bucket for each bound and for +Inf, NAME_sum and
 * NAME_count. `label` is empty, or has the form name="value",… without braces. */
static void add_histogram(struct text *text, const char *name, const char *label,
                          const struct distribution *values)
{
    char full[96], labels[160];
    const char *comma = label[0] != '\0' ? "," : "";
    const uint64_t count = values->cumulative[values->bound_count];
    snprintf(full, sizeof full, "%s_bucket", name);
    for (size_t i = 0; i < values->bound_count; i++) {
        snprintf(labels, sizeof labels, "{%s%sle=\"%g\"}", label, comma,
                 (double)values->bounds[i] * values->unit);
        add_uint(text, full, labels, values->cumulative[i]);
    }
    snprintf(labels, sizeof labels, "{%s%sle=\"+Inf\"}", label, comma);
    add_uint(text, full, labels, count);

    /* The sum and the count have no label "le", and no braces if that leaves none. */
    snprintf(labels, sizeof labels, label[0] != '\0' ? "{%s}" : "%s", label);
    snprintf(full, sizeof full, "%s_sum", name);
    add_number(text, full, labels, (double)values->sum * values->unit);
    snprintf(full, sizeof full, "%s_count", name);
    add_uint(text, full, labels, count);
}

/* Appends the histogram of batches per group commit. Its bounds are the powers of two. */
static void add_group_sizes(struct text *text, const struct varve_stats *stats)
{
    static const char name[] = "varve_wal_group_batches";
    uint64_t bounds[VARVE_GROUP_SIZES], cumulative[VARVE_GROUP_SIZES], count = 0;
    for (size_t i = 0; i < VARVE_GROUP_SIZES; i++) {
        count += stats->wal_group_sizes[i];
        bounds[i] = UINT64_C(1) << i;
        cumulative[i] = count;
    }
    struct distribution sizes = {
        .bounds = bounds,
        .cumulative = cumulative,
        .bound_count = VARVE_GROUP_SIZES - 1, /* the last class has no upper bound */
        .sum = stats->batches,
        .unit = 1,
    };
    begin_metric(text, name, "histogram", "Batches per commit group.");
    add_histogram(text, name, "", &sizes);
}

/* Appends a histogram for each kind of latency that the store measures. */
static void add_store_latency(struct text *text, const struct metrics *metrics)
{
    static const struct {
        enum varve_latency which;
        const char *name, *help;
    } kinds[] = {
        {VARVE_LATENCY_SYNC, "varve_wal_sync_duration_seconds", "Duration of a WAL sync."},
        {VARVE_LATENCY_GROUP, "varve_wal_group_duration_seconds",
         "Duration of a commit group, from append to publish."},
        {VARVE_LATENCY_FLUSH, "varve_flush_duration_seconds", "Duration of a flush."},
        {VARVE_LATENCY_COMPACTION, "varve_compaction_duration_seconds",
         "Duration of a compaction."},
    };

    /* The extra bound UINT64_MAX yields the total from the same call, so that all counts agree. */
    uint64_t bounds_us[METER_BOUND_COUNT + 1] = {[METER_BOUND_COUNT] = UINT64_MAX};
    memcpy(bounds_us, meter_bounds_us, sizeof meter_bounds_us);
    for (size_t i = 0; i < ARRAY_COUNT(kinds); i++) {
        const struct varve_latency_stats *latency = &metrics->latency[kinds[i].which];
        uint64_t cumulative[METER_BOUND_COUNT + 1] = {0};
        struct distribution times = {
            .bounds = meter_bounds_us,
            .cumulative = cumulative,
            .bound_count = METER_BOUND_COUNT,
            .sum = latency->sum_us,
            .unit = MICROSECOND,
        };
        varve_latency_buckets(service_db(metrics->service), kinds[i].which, bounds_us,
                              METER_BOUND_COUNT + 1, cumulative);
        begin_metric(text, kinds[i].name, "histogram", kinds[i].help);
        add_histogram(text, kinds[i].name, "", &times);
    }
}

/* Metrics of the service. */

static void add_request_count(struct text *text, const char *name, const char *label,
                              const struct meter_requests *requests)
{
    char labels[128];
    snprintf(labels, sizeof labels, "{%s}", label);
    add_uint(text, name, labels, atomic_load(&requests->count));
}

/* Appends the histogram of the durations of `requests`, whose buckets are not yet cumulative. */
static void add_request_times(struct text *text, const char *name, const char *label,
                              const struct meter_requests *requests)
{
    uint64_t cumulative[METER_BOUND_COUNT + 1], count = 0;
    for (size_t i = 0; i <= METER_BOUND_COUNT; i++) {
        count += atomic_load(&requests->buckets[i]);
        cumulative[i] = count;
    }
    struct distribution times = {
        .bounds = meter_bounds_us,
        .cumulative = cumulative,
        .bound_count = METER_BOUND_COUNT,
        .sum = atomic_load(&requests->sum_us),
        .unit = MICROSECOND,
    };
    add_histogram(text, name, label, &times);
}

/* Calls `add` for each combination of route, method and status that has occurred. */
static void add_requests(struct text *text, const char *name, const struct meter *meter,
                         void (*add)(struct text *text, const char *name, const char *label,
                                     const struct meter_requests *requests))
{
    for (int route = 0; route < METER_ROUTE_COUNT; route++) {
        for (int method = 0; method < METER_METHOD_COUNT; method++) {
            for (int status = 0; status < METER_STATUS_COUNT; status++) {
                const struct meter_requests *requests = &meter->requests[route][method][status];
                char label[112], code[8];
                if (atomic_load(&requests->count) == 0)
                    continue;
                unsigned number = meter_status_code((enum meter_status)status);
                snprintf(code, sizeof code, "%u", number);
                snprintf(label, sizeof label, "method=\"%s\",route=\"%s\",code=\"%s\"",
                         meter_method_name((enum request_method)method),
                         meter_route_path((enum meter_route)route), number != 0 ? code : "other");
                add(text, name, label, requests);
            }
        }
    }
}

static void add_deferred(struct text *text, const struct meter *meter)
{
    static const char name[] = "varve_http_reads_deferred_total";
    begin_metric(text, name, COUNTER,
                 "Requests whose reads waited for the disk on a worker thread, by operation.");
    for (enum meter_op op = 0; op < METER_OP_COUNT; op++)
        add_labeled(text, name, "op", meter_op_name(op), atomic_load(&meter->deferred[op]));
}

static void add_http(struct text *text, const struct meter *meter)
{
    static const char count[] = "varve_http_requests_total";
    static const char times[] = "varve_http_request_duration_seconds";
    begin_metric(text, count, COUNTER, "Requests, by method, route and status code.");
    add_requests(text, count, meter, add_request_count);
    begin_metric(text, times, "histogram",
                 "Time from the request line to the response, by method, route and status code.");
    add_requests(text, times, meter, add_request_times);
}

static void add_command_times(struct text *text, const struct meter *meter)
{
    static const char name[] = "varve_command_duration_seconds";
    begin_metric(text, name, "histogram",
                 "Time from the arrival of a command on resp_listen until its reply is ready.");
    add_request_times(text, name, "", &meter->command_times);
}

/* Appends the limit of each shared resource, and for each token what it holds, waits for and was
 * refused. Samples of tokens are left out if they are 0, because there is one for each token and
 * resource. */
static void add_quotas(struct text *text, const struct quota_report *report)
{
    static const struct {
        const char *name, *type, *help;
        size_t offset;
    } fields[] = {
        {"varve_token_resource_used", GAUGE, "What a token holds of a shared resource.",
         offsetof(struct quota_figures, used)},
        {"varve_token_requests_in_line", GAUGE, "Requests of a token that wait for a resource.",
         offsetof(struct quota_figures, waiting)},
        {"varve_token_requests_refused_total", COUNTER,
         "A token's requests that were denied a resource, immediately or after waiting.",
         offsetof(struct quota_figures, refused)},
    };
    char labels[64 + TOKEN_NAME_BYTES];

    begin_metric(text, "varve_resource_limit", GAUGE, "The limit of a shared resource.");
    for (enum resource resource = 0; resource < RESOURCE_COUNT; resource++)
        add_labeled(text, "varve_resource_limit", "resource", resource_name(resource),
                    report->limits[resource]);

    for (size_t i = 0; i < ARRAY_COUNT(fields); i++) {
        begin_metric(text, fields[i].name, fields[i].type, fields[i].help);
        for (unsigned token = 0; token < report->token_count; token++) {
            for (int resource = 0; resource < RESOURCE_COUNT; resource++) {
                const uint64_t value =
                    uint_at_offset(&report->accounts[token][resource], fields[i].offset);
                if (value == 0)
                    continue;
                snprintf(labels, sizeof labels, "{token=\"%s\",resource=\"%s\"}",
                         report->names[token], resource_name((enum resource)resource));
                add_uint(text, fields[i].name, labels, value);
            }
        }
    }
}

/* Appends the number of requests of each token. */
static void add_token_requests(struct text *text, const struct metrics *metrics)
{
    static const char name[] = "varve_token_requests_total";
    const struct quota_report *report = &metrics->quotas;
    const struct token_list *tokens = metrics->settings->tokens;
    begin_metric(text, name, COUNTER, "Requests and commands of resp_listen, by token.");
    for (unsigned token = 0; token < report->token_count; token++) {
        /* Report a configured token even at 0, so that Prometheus's increase() sees its first
         * request. Skip other idle accounts, such as those of other groups. */
        if (report->requests[token] > 0 ||
            (tokens != NULL && token_list_named(tokens, report->names[token]) != NULL))
            add_labeled(text, name, "token", report->names[token], report->requests[token]);
    }
}

/* Appends the expiry time of each token that has one. Without any, the metric is left out. */
static void add_token_expiries(struct text *text, const struct token_list *tokens)
{
    static const char name[] = "varve_token_expiry_timestamp_seconds";
    bool has_begun = false;
    for (size_t i = 0; tokens != NULL && i < token_list_count(tokens); i++) {
        const struct token *token = token_list_at(tokens, i);
        if (token->expires_at_ms == 0)
            continue;
        if (!has_begun)
            begin_metric(text, name, GAUGE, "When the token expires, in unix seconds.");
        has_begun = true;
        add_labeled(text, name, "token", token->name, token->expires_at_ms / 1000);
    }
}

static bool is_plain_in_label(uint8_t byte)
{
    return byte > ' ' && byte <= '~' && strchr("\"\\%", byte) == NULL;
}

/* Appends one sample with a key prefix as its label. A prefix may have any bytes, so those that a
 * label cannot hold are percent-encoded. */
static void add_prefix_sample(struct text *text, const char *name, struct varve_slice prefix,
                              uint64_t value)
{
    if (text->status == VARVE_OK)
        text->status = buf_append_format(text->out, "%s{prefix=\"", name);
    if (text->status == VARVE_OK)
        text->status = percent_encode(prefix, is_plain_in_label, text->out);
    if (text->status == VARVE_OK)
        text->status = buf_append_format(text->out, "\"} %" PRIu64 "\n", value);
}

static void add_caches(struct text *text, const struct cache_report *report)
{
    static const char limit[] = "varve_eviction_limit_bytes", used[] = "varve_eviction_used_bytes";
    begin_metric(text, limit, GAUGE, "A prefix's size limit, from the cache setting.");
    for (unsigned i = 0; i < report->count; i++)
        add_prefix_sample(text, limit, report->rules[i].prefix, report->rules[i].size_bytes);

    begin_metric(text, used, GAUGE, "Estimated bytes of the keys and values in a cache.");
    for (unsigned i = 0; i < report->count; i++)
        add_prefix_sample(text, used, report->rules[i].prefix, report->used_bytes[i]);
}

/* Appends the expiry time of each kind of TLS certificate that is in use. Without any, the metric
 * is left out altogether. */
static void add_certificates(struct text *text, const struct metrics *metrics)
{
    static const char name[] = "varve_tls_certificate_expiry_timestamp_seconds";
    /* The certificates of a cluster come first. The extra index is for the server's own. */
    static const char *const labels[CERTIFICATE_COUNT + 1] = {
        [CERTIFICATE_PEER_CA] = "{certificate=\"peer_ca\"}",
        [CERTIFICATE_ETCD_CA] = "{certificate=\"etcd_ca\"}",
        [CERTIFICATE_ETCD_CLIENT] = "{certificate=\"etcd_client\"}",
        [CERTIFICATE_ETCD_SERVER] = "{certificate=\"etcd_server\"}",
        [CERTIFICATE_COUNT] = "{certificate=\"server\"}"};
    uint64_t expires_at[CERTIFICATE_COUNT + 1] = {0};
    if (metrics->service->members != NULL) {
        struct members_view view;
        members_read(metrics->service->members, &view);
        memcpy(expires_at, view.expires_at, sizeof view.expires_at);
    }
    if (metrics->settings->tls != NULL)
        expires_at[CERTIFICATE_COUNT] = (uint64_t)tls_expires_at(metrics->settings->tls);

    bool has_begun = false;
    for (size_t i = 0; i < ARRAY_COUNT(labels); i++) {
        if (expires_at[i] == 0) /* no certificate of this kind */
            continue;
        if (!has_begun)
            begin_metric(text, name, GAUGE,
                         "When the first certificate of this kind expires, in unix seconds.");
        has_begun = true;
        add_uint(text, name, labels[i], expires_at[i]);
    }
}

static void add_build_info(struct text *text)
{
    char labels[96];
    begin_metric(text, "varve_build_info", GAUGE,
                 "Always 1. The labels are the versions of varve and its file format.");
    snprintf(labels, sizeof labels, "{version=\"%s\",format_version=\"%u\"}", varve_version(),
             varve_format_version());
    add_uint(text, "varve_build_info", labels, 1);
}

static void add_health(struct text *text, const struct metrics *metrics)
{
    struct health health;
    begin_metric(text, "varve_state", GAUGE,
                 "State reported by /health: 1 for the current one, else 0.");
    health_read(metrics->service, &metrics->stats, &health);
    for (enum health_state state = HEALTH_OK; state < HEALTH_STATE_COUNT; state++)
        add_labeled(text, "varve_state", "state", health_state_name(state), health.state == state);
}

/* Appends the time of the newest backup in backup_dir. A server that has none leaves it out, so
 * that no alert fires on their age. */
static void add_last_backup(struct text *text, const struct metrics *metrics)
{
    static const char name[] = "varve_last_backup_timestamp_seconds";
    const uint64_t backup_ms = atomic_load(&metrics->service->backups.newest_ms);
    if (backup_ms == 0)
        return;
    begin_metric(text, name, GAUGE, "When the newest backup was made, in unix seconds.");
    add_uint(text, name, "", backup_ms / 1000);
}

static void add_clock_offset(struct text *text, int64_t offset_ms)
{
    static const char name[] = "varve_clock_offset_seconds";
    begin_metric(text, name, GAUGE, "How far the key expiry clock is ahead of the wall clock.");
    add_number(text, name, "", (double)offset_ms / 1e3);
}

static void add_history(struct text *text, uint64_t history)
{
    char labels[48];
    begin_metric(text, "varve_history_info", GAUGE,
                 "Always 1. The label changes after a restore, a repair or accepted data loss.");
    snprintf(labels, sizeof labels, "{history=\"%016" PRIx64 "\"}", history);
    add_uint(text, "varve_history_info", labels, 1);
}

enum varve_status metrics_write_text(const struct metrics *metrics, struct buf *out)
{
    assert(metrics->service != NULL);
    struct text text = {.out = out};
    add_build_info(&text);
    add_health(&text, metrics);
    add_http(&text, &metrics->meter);
    add_command_times(&text, &metrics->meter);
    add_quotas(&text, &metrics->quotas);
    add_token_requests(&text, metrics);
    add_token_expiries(&text, metrics->settings->tokens);
    add_caches(&text, &metrics->caches);
    add_certificates(&text, metrics);
    add_last_backup(&text, metrics);
    add_deferred(&text, &metrics->meter);
    add_metric_table(&text, metrics);
    if (metrics->has_store) {
        add_clock_offset(&text, metrics->stats.clock_offset_ms);
        add_history(&text, metrics->stats.history);
        add_levels(&text, &metrics->stats);
        add_stall(&text, &metrics->stats);
        add_compactions(&text, &metrics->stats);
        add_store_latency(&text, metrics);
        add_group_sizes(&text, &metrics->stats);
    }
    return text.status;
}
