/*
 * service/http/http.h: the callbacks for libmicrohttpd. They receive requests, pass them to
 * handlers and send the responses. This file does not depend on any particular handler.
 */
#ifndef SERVICE_HTTP_HTTP_H
#define SERVICE_HTTP_HTTP_H

#include "service/http/event_loop.h"

/* For event_loop_new. */
extern const struct event_loop_calls http_calls;

#endif
