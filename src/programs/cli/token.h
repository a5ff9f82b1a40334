/*
 * programs/cli/token.h: the parts of `varve token` that `varve cluster` uses when a group joins a
 * store. Failures are stored in the client.
 */
#ifndef PROGRAMS_CLI_TOKEN_H
#define PROGRAMS_CLI_TOKEN_H

#include "client/shard_groups.h"

/* Finds out whether anybody has ever changed the managed tokens of the group. After a restore on a
 * new machine nobody has, since a backup has no tokens. */
MUST_CHECK enum varve_status token_ask_if_ever_managed(struct varve_client *client,
                                                       struct group *group,
                                                       bool *ret_has_had_tokens);

/* Copies the managed tokens of the group `from` to the group `to`, which joins its store.
 * VARVE_INVALID: `to` has a token that `from` lacks. Call it before the maps list `to`, and again
 * afterwards, because `to` misses any change of the tokens in between. */
MUST_CHECK enum varve_status token_share(struct varve_client *client, struct group *from,
                                         struct group *to);

#endif
