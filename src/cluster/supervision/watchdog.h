/*
 * cluster/supervision/watchdog.h: restarts a child that runs but does not work: it hangs, or it is
 * deaf, which means that its peer port accepts no connection. For the thread "cluster-members".
 */
#ifndef CLUSTER_SUPERVISION_WATCHDOG_H
#define CLUSTER_SUPERVISION_WATCHDOG_H

#include "cluster/supervision/members_thread.h"

/* Checks this machine's etcd (the child process) if that is due, and stops it if it has hung or
 * accepted no peers for too long; the next round then starts it again. `has_list`: a member with a
 * quorum has responded in this round. */
void watchdog_check(struct members *members, bool has_list);

/* The decisions of watchdog_check. They use no network and no clock. */

/* Returns whether the child is due for a check, and if so schedules the next one. The watch begins
 * anew if `started_ms` is that of another child. */
bool watchdog_begin_check(struct watchdog *watchdog, uint64_t started_ms, bool child_runs,
                          uint64_t now_ms);
/* True if the child hangs. `is_down`: it does not respond to probes. */
bool watchdog_sees_hang(const struct watchdog *watchdog, bool is_down, unsigned missed_lists);
/* Compares `sample` with the last one, and sets `progress_ms` if the child has been catching up in
 * between: it has received a part of a snapshot, or has read its WAL or entries that it lacks. */
void watchdog_record_sample(struct watchdog *watchdog, const struct progress_sample *sample);
/* Returns for how long a child may fail its checks. `timeout_ms` is cluster_timeout. */
uint64_t watchdog_limit_ms(const struct watchdog *watchdog, uint64_t timeout_ms);
/* Records the result of a health check of the child. Returns true if it needs a restart, because
 * all checks have failed, and it has made no progress, for the time of watchdog_limit_ms. */
bool watchdog_record_check(struct watchdog *watchdog, bool has_failed, uint64_t timeout_ms,
                           uint64_t now_ms);
/* Doubles the limit after a restart, so that an etcd which is only slow gets its time in the
 * end. */
void watchdog_record_restart(struct watchdog *watchdog);

#endif
