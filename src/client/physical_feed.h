/*
 * client/physical_feed.h: the change feed for backups. Not thread safe.
 */
#ifndef CLIENT_PHYSICAL_FEED_H
#define CLIENT_PHYSICAL_FEED_H

#include <varve/client.h>

#include "base/macros.h"

/* Like varve_client_follow, but requests the physical feed, which includes handovers of slots. */
MUST_CHECK enum varve_status physical_feed_follow(struct varve_client *client,
                                                  const struct varve_client_follow *follow,
                                                  varve_client_change_fn each, void *context);

#endif
