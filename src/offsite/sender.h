/*
 * offsite/sender.h: `varve backup to`: copies a server's store to a bucket, all the time.
 */
#ifndef OFFSITE_SENDER_H
#define OFFSITE_SENDER_H

#include <varve/client.h>

#include "offsite/job.h"

/* Runs until `options->stops` is set, sends the commits that it still holds, and returns VARVE_OK.
 * It fails only at its start, where a wrong setting is the likely cause: like bucket_put, or like
 * any call of the client. Later it logs failures and tries again. `client` is only copied. */
MUST_CHECK enum varve_status sender_run(struct varve_client *client,
                                        const struct job_options *options,
                                        struct varve_error *ret_error);

#endif
