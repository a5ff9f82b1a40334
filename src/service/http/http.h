/*
 * service/http/http.h: HTTP for an event loop. It receives requests, passes them to the handlers of
 * the service's router and sends the responses. It does not depend on any particular handler.
 */
#ifndef SERVICE_HTTP_HTTP_H
#define SERVICE_HTTP_HTTP_H

#include "service/http/route.h"
#include "service/message/problem.h"
#include "service/net/event_loop.h"

extern const struct protocol http_protocol;

/* What HTTP needs of the proxy (service/proxy/proxy.h). The server puts it into the service. All
 * are called on the event loop's thread. */
struct proxy_hooks {
    /* Continues a request after EXCHANGE_NOT_LOCAL. May restart it, and so return that again. */
    enum exchange_outcome (*take_over)(struct exchange *exchange);
    /* Frees `exchange->forward`, which is not NULL, and cancels its calls to other nodes. */
    void (*release)(struct exchange *exchange);
    /* Advances the loop's calls to other nodes. Returns true if there is more to do at once. */
    bool (*run_calls)(struct event_loop *loop);
    /* Closes the loop's connections to other nodes, after its last request. */
    void (*close_calls)(struct event_loop *loop);
};

/* Ends the subscribers and the waiting requests that an HTTP loop has now. Streams get an "end"
 * line with the code, and the others that problem; but for PROBLEM_DRAINING they respond as if
 * their time were over. Returns at once. Any thread. */
void http_end_waits(struct event_loop *loop, enum problem_code code);

#endif
