/*
 * programs/cli/token.h: what other commands need of `varve token`. Failures are stored in the
 * client.
 */
#ifndef PROGRAMS_CLI_TOKEN_H
#define PROGRAMS_CLI_TOKEN_H

#include "client/groups.h"

#define TOKEN_WORDS "create ls revoke export import"

/* Gives the managed tokens of a store's group to one that joins it. VARVE_INVALID: that one has
 * others. Call it before the maps list the group, and again afterwards: a change of the tokens in
 * between has passed the group by. */
MUST_CHECK enum varve_status token_share(struct varve_client *client, struct group *from,
                                         struct group *to);

#endif
