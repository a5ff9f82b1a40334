/*
 * service/resp/resp.h: the Redis and line protocols for an event loop. It gives the sessions their
 * time slices and commits their writes. It does not know what individual commands do. Code that
 * HTTP needs too belongs in service/transaction, service/scheduler, or service/net.
 */
#ifndef SERVICE_RESP_RESP_H
#define SERVICE_RESP_RESP_H

#include "service/net/event_loop.h"

extern const struct protocol resp_protocol;

#endif
