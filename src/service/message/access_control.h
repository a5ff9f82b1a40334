/*
 * service/message/access_control.h: decides who may send a request: by its Authorization field (RFC
 * 6750) and scopes, and by its Host and origin. On any status other than VARVE_OK `ret_problem` is
 * set. Thread safe.
 */
#ifndef SERVICE_MESSAGE_ACCESS_CONTROL_H
#define SERVICE_MESSAGE_ACCESS_CONTROL_H

#include "base/status.h"
#include "service/config/config.h"
#include "service/config/token_auth.h"
#include "service/message/header_fields.h"
#include "service/message/problem.h"

/*
 * Looks up the request's token in `tokens`. If `tokens` is NULL, so is `*ret_token`. Fails with 401
 * unauthorized if the request has no token, and with 401 invalid_token if it is not in the list.
 * The caller checks the expiry.
 */
MUST_CHECK enum varve_status access_identify(const struct token_list *tokens,
                                             const struct fields *fields,
                                             const struct token **ret_token,
                                             struct problem *ret_problem);
/* Like access_identify, for a token `text` from the query parameter access_token. `tokens` must not
 * be NULL. Fails with 403 insufficient_scope if the token can do more than read. */
MUST_CHECK enum varve_status access_identify_by_query(const struct token_list *tokens,
                                                      struct varve_slice text,
                                                      const struct token **ret_token,
                                                      struct problem *ret_problem);
/* Fails with 401 unauthorized. */
enum varve_status access_ask_for_token(struct problem *ret_problem);
/* Fails with 401 invalid_token. The reason is the token's expiry if that time has passed, and
 * otherwise that the token is unknown. */
enum varve_status access_refuse_token(uint64_t expires_at_ms, struct problem *ret_problem);

/* Returns whether a 401 may offer Basic to this client. A browser would ask its user for the token,
 * remember it, and from then on send it by itself, also for other pages. */
bool access_may_offer_basic(const struct fields *fields);

/* Fails with 403 insufficient_scope unless the client has at least one of `scopes`. */
MUST_CHECK enum varve_status access_require(const struct access *access, unsigned scopes,
                                            struct problem *ret_problem);

/*
 * The functions below protect against requests of foreign web pages. Any web page can make its
 * visitor's browser send requests to this server. With DNS rebinding, where the page's own name
 * resolves to this server's address, it could also read the responses. So a request is refused if
 * it comes from a page of another origin that the setting cors_origins does not list, or if the
 * server has no tokens and its Host is not a name of this server. The Host check also applies to
 * clients other than browsers.
 */

/* The parts of a request that tell its origin and its destination. */
struct browser_request {
    const struct fields *fields;
    struct varve_slice target; /* as sent; it may contain a host */
    const struct service_config *config;
    bool has_tokens;      /* clients need a token */
    bool is_open;         /* the path needs no token, such as /health */
    bool may_be_linked;   /* another site may open it as a whole page, but not in a frame */
    bool may_be_embedded; /* a page of a listed origin may use it as an image or a link */
    bool is_local_socket; /* a Unix socket, which browsers cannot connect to */
};

/* Checks the request's Host and origin. On any status other than VARVE_OK `ret_problem` is set. */
MUST_CHECK enum varve_status browser_check(const struct browser_request *request,
                                           struct problem *ret_problem);

/* Checks Host more strictly, for a request that has passed browser_check and is about to be served
 * without a token. No token then keeps a foreign page from reading by DNS rebinding, so Host must
 * be an IP address or a known name. Fails with 401 unauthorized. */
MUST_CHECK enum varve_status browser_check_anonymous(const struct browser_request *request,
                                                     struct problem *ret_problem);

#endif
