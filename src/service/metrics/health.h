/*
 * service/metrics/health.h: determines the state of the service for both /health and the metrics.
 * It has no side effects.
 */
#ifndef SERVICE_METRICS_HEALTH_H
#define SERVICE_METRICS_HEALTH_H

#include <varve/stats.h>

#include "service/state/service.h"

/* X(constant, name, whether the state counts as serving). /health responds with 200 in a serving
 * state and with 503 in any other. */
#define HEALTH_STATES(X)                                                                           \
    X(OK, "ok", true)                                                                              \
    X(DAMAGED, "damaged", true) /* reads of some keys fail */                                      \
    X(RECOVERING, "recovering", false)                                                             \
    X(CUT_OFF, "cut_off", false)                                                                   \
    X(FAILED, "failed", false) /* a node has closed its store, and only its etcd runs */           \
    X(DRAINING, "draining", false)                                                                 \
    X(READ_ONLY, "read_only", false)                                                               \
    X(NO_SPACE, "no_space", false)                                                                 \
    X(STALLED, "stalled", false)

enum health_state {
#define HEALTH_CONSTANT(constant, name, serves) HEALTH_##constant,
    HEALTH_STATES(HEALTH_CONSTANT)
#undef HEALTH_CONSTANT
        HEALTH_STATE_COUNT
};
const char *health_state_name(enum health_state state);
bool health_state_serves(enum health_state state);

struct health {
    enum health_state state;
    bool serves_reads; /* /health/ready responds with 200 */
    char reason[768];  /* empty if the state is HEALTH_OK */
};

/* Determines the service's state and the reason for it, as /health reports them. `stats` are the
 * store's statistics; they are read only if the service is ready. */
void health_read(struct service *service, const struct varve_stats *stats,
                 struct health *ret_health);

#endif
