/*
 * service/message/browser.h: protects against requests of foreign web pages. Any web page can make
 * its visitor's browser send requests to this server. With DNS rebinding, where the page's own name
 * resolves to this server's address, it could also read the responses. So a request is refused if
 * it comes from a page of another origin that the setting cors_origins does not list, or if its
 * Host is not a name of this server. The Host check also applies to clients other than browsers.
 * This file does not check tokens. Thread safe.
 */
#ifndef SERVICE_MESSAGE_BROWSER_H
#define SERVICE_MESSAGE_BROWSER_H

#include <stdbool.h>

#include "base/status.h"
#include "service/config/config.h"
#include "service/message/fields.h"
#include "service/message/problem.h"

/* The parts of a request that tell its origin and its destination. */
struct browser_request {
    const struct fields *fields;
    struct varve_slice target; /* as sent; it may contain a host */
    const struct service_config *config;
    bool has_tokens;      /* a token file is configured */
    bool is_open;         /* the path needs no token, such as /health */
    bool is_local_socket; /* a Unix socket, which browsers cannot connect to */
};

/* Checks the request's Host and origin. On any status other than VARVE_OK `ret_problem` is set. */
MUST_CHECK enum varve_status browser_check(const struct browser_request *request,
                                           struct problem *ret_problem);

#endif
