/*
 * The store itself reports whether it refuses or delays writes, so that health and writes always
 * agree.
 */
#include "service/metrics/health.h"

#include <stdio.h>

#include "os/thread_pool.h"
#include "service/metrics/metrics.h"

/* A wait of this length makes clients time out, so the service then counts as stalled. */
#define HEALTH_WAIT_MS_MAX 5000u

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

static void store_read(const struct varve_stats *stats, bool is_node, struct health *health)
{
    if (stats->state == VARVE_STATE_READ_ONLY) {
        health_set(health, HEALTH_READ_ONLY, stats->state_reason);
    } else if (stats->state == VARVE_STATE_NO_SPACE) {
        health_set(health, HEALTH_NO_SPACE, stats->state_reason);
    } else if (stats->writes_failure != VARVE_OK) {
        health->state = stats->writes_failure == VARVE_NO_SPACE ? HEALTH_NO_SPACE : HEALTH_STALLED;
        snprintf(health->reason, sizeof health->reason, "writes are refused: %s",
                 varve_status_text(stats->writes_failure));
    } else if (stats->writes_wait_ms >= HEALTH_WAIT_MS_MAX) {
        health->state = HEALTH_STALLED;
        bool stopped = stats->stall == VARVE_STALL_STOPPED;
        snprintf(health->reason, sizeof health->reason, "writes have waited for %" PRIu64 " s%s%s",
                 stats->writes_wait_ms / 1000, stopped ? ", stalled by " : "",
                 stopped ? metrics_stall_cause_name(stats->stall_cause) : "");
    } else if (stats->tables_damaged > 0) {
        health->state = HEALTH_DAMAGED;
        snprintf(
            health->reason, sizeof health->reason,
            "damaged tables: %" PRIu64 "; reads of some keys fail, everything else works, and the "
            "server log names the files; %s",
            stats->tables_damaged,
            is_node
                ? "the node heals itself while two others are ready; else, " CLUSTER_DAMAGE_ADVICE
                : "restore a backup, or see what varve discard-damaged would lose");
    }
}

/* Reports a stalled disk, and returns true then. Workers and scanners wait only for the disk and do
 * a bounded amount of work at a time, so a job that runs for HEALTH_WAIT_MS_MAX must be blocked on
 * the disk. */
static bool reads_read(struct service *service, struct health *health)
{
    uint64_t work_ms = thread_pool_busy_ms(service->workers);
    uint64_t scan_ms = thread_pool_busy_ms(service->scanners);
    uint64_t wait_ms = work_ms > scan_ms ? work_ms : scan_ms;
    if (wait_ms < HEALTH_WAIT_MS_MAX)
        return false;

    /* A cause that has been found already says more. */
    if (health_state_serves(health->state)) {
        health->state = HEALTH_STALLED;
        snprintf(health->reason, sizeof health->reason,
                 "a read has waited for the disk for %" PRIu64 " s", wait_ms / 1000);
    }
    return true;
}

/* Returns false for a single node, and for a node that is ready. */
static bool node_read(struct service *service, struct health *health)
{
    const char *reason = service->cluster != NULL ? cluster_why_not_ready(service->cluster) : NULL;
    if (reason == NULL)
        return false;
    const bool is_cut_off = cluster_state(service->cluster) == CLUSTER_CUT_OFF;
    health_set(health, is_cut_off ? HEALTH_CUT_OFF : HEALTH_RECOVERING, reason);
    return true;
}

/* For a store that is open, on a single node or on one that is ready. */
static void serving_read(struct service *service, const struct varve_stats *stats,
                         struct health *health)
{
    store_read(stats, service->cluster != NULL, health);

    /* A node refuses puts before its store would. */
    const char *reason = service->cluster != NULL ? cluster_why_no_puts(service->cluster) : NULL;
    if (reason != NULL && health_state_serves(health->state))
        health_set(health, HEALTH_NO_SPACE, reason);

    health->serves_reads = !reads_read(service, health);
}

void health_read(struct service *service, const struct varve_stats *stats,
                 struct health *ret_health)
{
    *ret_health = (struct health){.state = HEALTH_OK};
    switch (service_state(service)) {
    case SERVICE_RECOVERING:
        if (service->failure != NULL)
            health_set(ret_health, HEALTH_FAILED, service->failure);
        else if (!node_read(service, ret_health))
            health_set(ret_health, HEALTH_RECOVERING, "the store is being opened");
        break;
    case SERVICE_DRAINING:
        health_set(ret_health, HEALTH_DRAINING, "the server is shutting down");
        break;
    case SERVICE_READY:
        if (!node_read(service, ret_health))
            serving_read(service, stats, ret_health);
        break;
    }
}
