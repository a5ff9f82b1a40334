/*
 * offsite/store_sender.h: `varve backup to`, which continuously copies a whole store to a bucket.
 */
#ifndef OFFSITE_STORE_SENDER_H
#define OFFSITE_STORE_SENDER_H

#include <varve/client.h>

#include "offsite/job_state.h"

/* Backs the store up to the bucket continuously, with one sender for each group if it is sharded.
 * When `options->stop_requested` is set, it sends the commits that it still holds, and returns
 * VARVE_OK. It fails at its start, where a wrong setting is the likely cause: like bucket_put, or
 * like any call of the client. Later it logs failures and tries again, and fails only if commits
 * stay unsent at the stop. `client` is only copied. */
MUST_CHECK enum varve_status store_sender_run(struct varve_client *client,
                                              const struct job_options *options,
                                              struct varve_error *ret_error);

#endif
