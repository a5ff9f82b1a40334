/*
 * service/tokens/managed_tokens.h: the tokens that `varve token` creates and revokes. This file
 * adds them to the service's settings, keeps their file, and changes the list. README.md explains
 * the design. Thread safe, except where noted.
 */
#ifndef SERVICE_TOKENS_MANAGED_TOKENS_H
#define SERVICE_TOKENS_MANAGED_TOKENS_H

#include "service/config/limits.h"
#include "service/state/service.h"

#define MANAGED_DAMAGE_ADVICE                                                                      \
    "the list of managed tokens is damaged, so none of them is valid; `varve token import` "       \
    "starts a new list"

/* These three are for the main thread. */

/* Reads the file with the list of managed tokens, if there is one. Call it once, before the first
 * settings are set. Fails like managed_file_check and managed_file_read, and with VARVE_INVALID if
 * the list of a single server is damaged. */
MUST_CHECK enum varve_status managed_tokens_open(struct service *service,
                                                 struct varve_error *ret_error);
/* Makes `loaded` and the managed tokens the service's settings. Takes ownership of the reference,
 * also if it fails with VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status managed_tokens_set_settings(struct service *service,
                                                         struct settings *loaded,
                                                         struct varve_error *ret_error);
/* Tries again to write a node's mirror, if that has failed. Call it every few seconds. */
void managed_tokens_tick(struct service *service);

/* Reserves the space for revocations, which a copied list lacks. Logs a failure.
 * Call it once the store is locked, so that a second server never writes to these files. */
void managed_tokens_reserve(struct service *service);

/* Puts the cluster's list of tokens into effect on this node, and saves it in the node's local copy
 * (its mirror). It is `tokens.take` of struct cluster_options; `context` is the service.
 * VARVE_NO_MEMORY leaves the old list in effect. */
MUST_CHECK enum varve_status managed_tokens_take(void *context, struct varve_slice text,
                                                 uint64_t generation);

struct token_change {
    struct service *service;
    struct token caller;
    enum { TOKENS_CREATE, TOKENS_IMPORT, TOKENS_REVOKE } kind;
    struct token_list *added;    /* owned; for the first two kinds */
    char name[TOKEN_NAME_BYTES]; /* of the token to revoke */
    bool is_dry_run;             /* only check the change */
    /* Owned: the caller's header field. Empty, unless the other groups are to get the change. */
    struct buf authorization;

    bool is_new[LIMIT_TOKENS]; /* for each of `added`: this group's list has lacked it */
    bool leaves_namesake;      /* token_file or the secret has another token of the revoked name */
    struct buf unconfirmed;    /* owned; as for cluster_change_tokens, or as GROUP/NODE */
    struct varve_error error;
};

/*
 * Makes and audits the change, on a server whose clients need tokens. Waits for the disk or for
 * etcd. Every failure sets `change->error`.
 *
 * VARVE_DENIED: the caller may not grant that, or is revoked. VARVE_CONFLICT: a token does not fit
 * the list, or is not managed; a shadowed one of its name is revoked then. VARVE_NOT_FOUND.
 * VARVE_CORRUPT: the list is damaged. Also fails like managed_file_write and cluster_change_tokens.
 *
 * VARVE_UNREACHABLE: a group is down; nothing has changed. VARVE_OUTCOME_UNKNOWN: a group may lack
 * the change.
 */
MUST_CHECK enum varve_status managed_tokens_change(struct token_change *change);

#endif
