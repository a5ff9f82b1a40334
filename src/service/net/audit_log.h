/*
 * service/net/audit_log.h: the audit lines of both ports: refused access, requests of
 * administrators, and range deletions. Any client can cause such lines, so their rate is limited.
 * Each event loop has its own struct, which is for the loop's thread only. `now_ms` is monotonic.
 */
#ifndef SERVICE_NET_AUDIT_LOG_H
#define SERVICE_NET_AUDIT_LOG_H

#include "service/config/limits.h"
#include "service/config/token_auth.h"
#include "service/counters/request_meter.h"
#include "service/log/logger.h"
#include "service/net/connection_state.h"

/* Limits the audit lines about the range deletions of one token. */
struct deletion_limit {
    char token[TOKEN_NAME_BYTES]; /* "": the entry is unused */
    struct log_limit limit;
};

/* The owner sets the first two members, and zeroes the others. */
struct audit_log {
    const struct logger *logger; /* borrowed */
    struct meter *meter;         /* borrowed; it counts the refusals */
    struct log_limit denials[METER_DENIAL_COUNT];
    struct deletion_limit deletions[LIMIT_TOKENS];
};

/* Writes an audit line, to which it adds the client's address. `denial` is METER_DENIAL_COUNT if
 * access was granted. Otherwise it is counted, and the rate of its lines is limited. A missing
 * token is only logged for a request that `is_admin`. Hides `line.key` as in the slow log. */
void audit_log_access(struct audit_log *audit, uint64_t now_ms,
                      const union connection_address *address, enum meter_denial denial,
                      bool is_admin, struct logger_audit line);

/* Writes the audit line of `line.ranges` range deletions, with the client's address and the
 * outcome, unless their commit has written nothing. Call it when that commit has ended with
 * `status`, also if the client is gone. The rate of these lines is limited for each token. */
void audit_log_deletion(struct audit_log *audit, uint64_t now_ms,
                        const union connection_address *address, enum varve_status status,
                        struct logger_audit line);

/* Logs how many lines each rate limit has suppressed, once its window has ended. Call it about
 * twice a second. */
void audit_log_report_suppressed(struct audit_log *audit, uint64_t now_ms);

#endif
