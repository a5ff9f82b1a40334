/* This file decides which events get a line. service/log/logger.c formats the lines. */
#include "service/net/audit_log.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

static const char *name_in_log(const char *token)
{
    return token[0] != '\0' ? token : "-";
}

static void write_audit(struct audit_log *audit, const union connection_address *address,
                        struct logger_audit line)
{
    char peer[CONNECTION_ADDRESS_BYTES];
    connection_describe(address, peer);
    line.access.peer = peer;
    logger_audit(audit->logger, &line);
}

/* Counts a refusal, and writes the audit line unless it is of no interest. Any client can cause
 * refusals, so the rate of their lines is limited, separately for each reason. A refused token may
 * be a mistyped password, so no part of it is logged. */
void audit_log_access(struct audit_log *audit, uint64_t now_ms,
                      const union connection_address *address, enum meter_denial denial,
                      bool is_admin, struct logger_audit line)
{
    line.is_refusal = denial != METER_DENIAL_COUNT;
    if (line.is_refusal)
        meter_add(&audit->meter->denials[denial], 1);

    /* Outside of administration, neither granted access nor a missing token is worth a line. */
    if (!is_admin && (!line.is_refusal || denial == METER_DENIAL_MISSING_TOKEN))
        return;
    if (line.is_refusal && !log_limit_passes(&audit->denials[denial], now_ms))
        return;

    char text[LOGGER_HIDDEN_KEY_BYTES];
    if (line.key.size > 0)
        line.key = logger_hide_key(line.key, text);
    write_audit(audit, address, line);
}

/* Returns the rate limit for the token's audit lines of range deletions, and takes an idle entry if
 * it has none. Returns NULL if no entry is idle, which can happen only after a reload has brought
 * new tokens. */
static struct log_limit *find_deletion_limit(struct audit_log *audit, const char *token,
                                             uint64_t now_ms)
{
    struct deletion_limit *free_entry = NULL;
    for (size_t i = 0; i < ARRAY_COUNT(audit->deletions); i++) {
        struct deletion_limit *entry = &audit->deletions[i];
        if (strcmp(entry->token, token) == 0)
            return &entry->limit;
        if (free_entry == NULL && log_limit_is_idle(&entry->limit, now_ms))
            free_entry = entry;
    }
    if (free_entry == NULL)
        return NULL;
    snprintf(free_entry->token, sizeof free_entry->token, "%s", token);
    return &free_entry->limit;
}

/* Writes the audit line of range deletions, at a limited rate. A client that uses the store as a
 * queue deletes thousands of ranges a second, and with a line for each, the log would drop other
 * lines. Each token has its own limit, so that such a client hides no deletion by another. */
void audit_log_deletion(struct audit_log *audit, uint64_t now_ms,
                        const union connection_address *address, enum varve_status status,
                        struct logger_audit line)
{
    if (status != VARVE_OK && status != VARVE_OUTCOME_UNKNOWN)
        return;
    struct log_limit *limit = find_deletion_limit(audit, name_in_log(line.access.token), now_ms);
    if (limit != NULL && !log_limit_passes(limit, now_ms))
        return;

    line.access.outcome = status == VARVE_OK ? "ok" : "outcome_unknown";
    line.access.status = status == VARVE_OK ? 200 : 503;
    if (status != VARVE_OK)
        line.access.revision = 0;
    write_audit(audit, address, line);
}

void audit_log_report_suppressed(struct audit_log *audit, uint64_t now_ms)
{
    char text[128 + TOKEN_NAME_BYTES];
    for (int denial = 0; denial < METER_DENIAL_COUNT; denial++) {
        uint64_t count = log_limit_take_left_out(&audit->denials[denial], now_ms);
        if (count == 0)
            continue;
        snprintf(text, sizeof text, "%" PRIu64 " more similar rejections were not logged: %s",
                 count, meter_denial_name((enum meter_denial)denial));
        logger_write(audit->logger, VARVE_LOG_WARNING, text);
    }

    for (size_t i = 0; i < ARRAY_COUNT(audit->deletions); i++) {
        uint64_t count = log_limit_take_left_out(&audit->deletions[i].limit, now_ms);
        if (count == 0)
            continue;
        snprintf(text, sizeof text,
                 "audit: %" PRIu64 " more requests that deleted ranges were not logged: token=%s",
                 count, audit->deletions[i].token);
        logger_write(audit->logger, VARVE_LOG_INFO, text);
    }
}
