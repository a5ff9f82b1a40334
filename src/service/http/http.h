/*
 * service/http/http.h: HTTP for an event loop. It receives requests, passes them to the handlers of
 * the service's router and sends the responses. It does not depend on any particular handler.
 */
#ifndef SERVICE_HTTP_HTTP_H
#define SERVICE_HTTP_HTTP_H

#include "service/message/problem.h"
#include "service/net/loop.h"

extern const struct protocol http_protocol;

/* Ends the followers and the waiting requests that an HTTP loop has now. Streams get an "end" line
 * with the code, and the others that problem; but for PROBLEM_DRAINING they respond as if their
 * time were over. Returns at once. Any thread. */
void http_end_waits(struct event_loop *loop, enum problem_code code);

#endif
