/*
 * service/message/access.h: authenticates a request by its Authorization field (RFC 6750) and
 * checks its scopes. It does not depend on any handler. On any status other than VARVE_OK
 * `ret_problem` is set. Thread safe.
 */
#ifndef SERVICE_MESSAGE_ACCESS_H
#define SERVICE_MESSAGE_ACCESS_H

#include "base/status.h"
#include "service/config/tokens.h"
#include "service/message/fields.h"
#include "service/message/problem.h"

/*
 * Looks up the request's token in `tokens` and sets `ret_access`. If `tokens` is NULL, every client
 * has all scopes. Fails with 401 unauthorized if the request has no token, and with 401
 * invalid_token if its token is not in the list.
 */
MUST_CHECK enum varve_status access_identify(const struct token_list *tokens,
                                             const struct fields *fields, struct access *ret_access,
                                             struct problem *ret_problem);

/* Fails with 403 insufficient_scope unless the client has at least one of `scopes`. */
MUST_CHECK enum varve_status access_require(const struct access *access, unsigned scopes,
                                            struct problem *ret_problem);

#endif
