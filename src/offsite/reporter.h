/*
 * offsite/reporter.h: the thread of a sender that tells the nodes how current their backup is.
 */
#ifndef OFFSITE_REPORTER_H
#define OFFSITE_REPORTER_H

#include "offsite/job_state.h"

/* Sends reports until the job ends: the backup's age, for the nodes' alerts, and in a sharded store
 * the revision that it has sent, for which moves wait. `address` is that of the bucket. `client` is
 * for this thread alone. */
void reporter_run(struct backup_job *job, struct varve_client *client, const char *address);

#endif
