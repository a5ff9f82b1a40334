/*
 * offsite/maintainer.h: the thread that keeps a bucket restorable. It checks the bucket, sends a
 * base when one is due or needed, and prunes.
 */
#ifndef OFFSITE_MAINTAINER_H
#define OFFSITE_MAINTAINER_H

#include <varve/client.h>

#include "offsite/job_state.h"
#include "offsite/storage/bucket.h"

/* Keeps the bucket restorable until the job ends, in rounds that inspect it, prune it, and send a
 * base (a full backup) when one is due or needed. It logs failures, and tries again. No other
 * thread may use `client` and `bucket` meanwhile. */
void maintainer_run(struct backup_job *job, struct varve_client *client, struct bucket *bucket);

#endif
