/*
 * offsite/sender.h: continuously copies one server, cluster or group to a bucket. store_sender.h
 * runs the senders. Failures set `ret_error`. For one thread at a time.
 */
#ifndef OFFSITE_SENDER_H
#define OFFSITE_SENDER_H

#include <varve/client.h>

#include "offsite/job_state.h"

struct sender;

/* Copies a client for one thread of the backup. Each makes its own pauses, so the copy does not
 * retry. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status sender_copy_client(struct varve_client *model,
                                                const struct job_options *options,
                                                struct varve_client **ret_client,
                                                struct varve_error *ret_error);

/* Creates a sender, which accesses nothing yet. It copies `client`, and borrows `options`. Fails
 * like bucket_open. The caller frees it with sender_finish. */
MUST_CHECK enum varve_status sender_new(struct varve_client *client,
                                        const struct job_options *options,
                                        struct sender **ret_sender, struct varve_error *ret_error);
/* Returns the state of its threads, through which the caller may set its group and nodes. */
struct backup_job *sender_job(struct sender *sender);

/* Creates and marks the bucket, and prepares the first connection. The first sender of a command
 * does this before it starts, because a failure then most likely means a wrong setting. Fails like
 * bucket_put, or like any call of the client. */
MUST_CHECK enum varve_status sender_check(struct sender *sender, struct varve_error *ret_error);

/* Starts the threads, which log failures and try again. VARVE_NO_THREADS: the job is retired. */
MUST_CHECK enum varve_status sender_start(struct sender *sender, struct varve_error *ret_error);

/* Waits until the threads have sent the commits that they still hold, and frees the sender. If it
 * was started, its job must be ending. Fails if commits stay unsent. `ret_error` may be NULL. */
MUST_CHECK enum varve_status sender_finish(struct sender *sender, struct varve_error *ret_error);

#endif
