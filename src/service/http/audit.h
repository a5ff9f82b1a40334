/*
 * service/http/audit.h: the log lines that say who used /admin and which clients were refused. They
 * are written at every log level. Auditing does not change the request.
 */
#ifndef SERVICE_HTTP_AUDIT_H
#define SERVICE_HTTP_AUDIT_H

#include <stdint.h>

struct event_loop;
struct exchange;

/* Call it when the response of `exchange` is final. Writes a log line if the request was for a path
 * under /admin, whatever its result, or if its token, origin or host was refused. Also counts
 * refused requests. */
void audit_exchange(struct exchange *exchange);
/* Logs the number of suppressed refusal lines for each rate limit window that has ended. */
void audit_left_out(struct event_loop *loop, uint64_t now_ms);

#endif
