/*
 * The store itself reports whether it refuses or delays writes, so that health and writes always
 * agree.
 */
#include "service/metrics/health.h"

#include <stdio.h>

#include "base/minmax.h"
#include "cluster/cluster.h"
#include "engine/core/server_hooks.h"
#include "os/thread_pool.h"
#include "service/config/limits.h"
#include "service/metrics/metrics_export.h"
#include "service/state/node.h"

static const struct {
    const char *name;
    bool serves;
} states[HEALTH_STATE_COUNT] = {
#define HEALTH_ROW(constant, name, serves) {name, serves},
    HEALTH_STATES(HEALTH_ROW)
#undef HEALTH_ROW
};

const char *health_state_name(enum health_state state)
{
    return states[state].name;
}

bool health_state_serves(enum health_state state)
{
    return states[state].serves;
}

static void health_set(struct health *health, enum health_state state, const char *reason)
{
    health->state = state;
    snprintf(health->reason, sizeof health->reason, "%s", reason);
}

/* Sets `health` to the most serious fault in the store's statistics, or leaves it unchanged if
 * there is none. `is_node` selects the advice for a node of a cluster. */
static void report_store_fault(const struct varve_stats *stats, bool is_node, struct health *health)
{
    if (stats->state == VARVE_STATE_READ_ONLY) {
        health_set(health, HEALTH_READ_ONLY, stats->state_reason);
    } else if (stats->state == VARVE_STATE_NO_SPACE) {
        health_set(health, HEALTH_NO_SPACE, stats->state_reason);
    } else if (stats->writes_failure != VARVE_OK) {
        health->state = stats->writes_failure == VARVE_NO_SPACE ? HEALTH_NO_SPACE : HEALTH_STALLED;
        snprintf(health->reason, sizeof health->reason, "writes are rejected: %s",
                 varve_status_text(stats->writes_failure));
    } else if (stats->writes_wait_ms >= LIMIT_STALL_MS) {
        health->state = HEALTH_STALLED;
        bool stopped = stats->stall == VARVE_STALL_STOPPED;
        snprintf(health->reason, sizeof health->reason,
                 "writes have been waiting for %" PRIu64 " s%s%s", stats->writes_wait_ms / 1000,
                 stopped ? ", stalled by " : "",
                 stopped ? metrics_stall_cause_name(stats->stall_cause) : "");
    } else if (stats->tables_damaged > 0) {
        health->state = HEALTH_DAMAGED;
        snprintf(health->reason, sizeof health->reason,
                 "damaged tables: %" PRIu64 " (the server log lists the files); reads of some keys "
                 "fail, but everything else works; %s",
                 stats->tables_damaged,
                 is_node ? "the node heals itself as long as two others are ready; "
                           "otherwise, " CLUSTER_DAMAGE_ADVICE
                         : "restore a backup, or see what varve discard-damaged would lose");
    }
}

/* Returns whether reads are stuck on the disk, and then marks `health` as stalled. The threads of
 * both pools wait only for the disk, and do a bounded amount of work at a time, so a job that has
 * run for LIMIT_STALL_MS must be blocked there. */
static bool report_stalled_reads(struct service *service, struct health *health)
{
    uint64_t work_ms = thread_pool_busy_ms(service->workers);
    uint64_t scan_ms = thread_pool_busy_ms(service->scanners);
    uint64_t wait_ms = max_u64(work_ms, scan_ms);
    if (wait_ms < LIMIT_STALL_MS)
        return false;

    /* If the service is unhealthy already, keep that reason, which is more specific. */
    if (health_state_serves(health->state)) {
        health->state = HEALTH_STALLED;
        snprintf(health->reason, sizeof health->reason,
                 "a read has been waiting for the disk for %" PRIu64 " s", wait_ms / 1000);
    }
    return true;
}

/* Reports what keeps an open store from serving writes or reads, and sets `serves_reads`. */
static void report_storage_faults(struct service *service, const struct varve_stats *stats,
                                  struct health *health)
{
    report_store_fault(stats, service->cluster != NULL, health);

    /* A node of a cluster refuses puts before its store is full, so ask the cluster too. */
    const char *reason = service->cluster != NULL ? cluster_why_no_puts(service->cluster) : NULL;
    if (reason != NULL && health_state_serves(health->state))
        health_set(health, HEALTH_NO_SPACE, reason);

    const bool are_reads_stalled = report_stalled_reads(service, health);
    health->serves_reads = !are_reads_stalled && !varve_is_taken_over(service_db(service));
}

void health_read(struct service *service, const struct varve_stats *stats,
                 struct health *ret_health)
{
    /* /health gives one reason, so the first of those below that applies is reported. */
    *ret_health = (struct health){.state = HEALTH_OK};
    const enum service_state state = service_state(service);
    if (state == SERVICE_DRAINING) {
        health_set(ret_health, HEALTH_DRAINING, "the server is shutting down");
        return;
    }
    if (state == SERVICE_RECOVERING && service->failure != NULL) {
        health_set(ret_health, HEALTH_FAILED, service->failure);
        return;
    }

    struct cluster *cluster = service->cluster; /* NULL on a single server */
    const char *why_not_ready = cluster != NULL ? cluster_why_not_ready(cluster) : NULL;
    char lost_map[PLACEMENT_LOSS_BYTES];
    if (why_not_ready != NULL && cluster_state(cluster) == CLUSTER_CUT_OFF)
        health_set(ret_health, HEALTH_CUT_OFF, why_not_ready);
    else if (why_not_ready != NULL)
        health_set(ret_health, HEALTH_RECOVERING, why_not_ready);
    else if (state == SERVICE_RECOVERING)
        health_set(ret_health, HEALTH_RECOVERING, "the store is being opened");
    else if (service_describe_lost_map(service, lost_map))
        health_set(ret_health, HEALTH_CUT_OFF, lost_map); /* from the rest of its store */
    else
        report_storage_faults(service, stats, ret_health);
}
