/*
 * programs/cli/lock/descendants.h: signals all processes that this one has started, directly or
 * not. A process can leave its process group and its session, but it cannot leave the tree below a
 * subreaper. The tree is read from /proc. Functions that return an int return 0 or an errno.
 */
#ifndef PROGRAMS_CLI_LOCK_DESCENDANTS_H
#define PROGRAMS_CLI_LOCK_DESCENDANTS_H

#include <sys/types.h>

/* Makes this process the parent of descendants that lose their own, so that it has children for as
 * long as it has descendants. ESRCH: /proc is missing, or shows another namespace. */
int descendants_adopt(void);

/* Sends the signal `number` once to each descendant, and continues after a failure. One that is
 * forked meanwhile may be missed, unless it is in the process group `group`. That must be the group
 * of a child that has not been reaped, or 0. */
int descendants_signal(pid_t group, int number);

/* Kills and reaps all descendants, beginning with the process group `group` unless that is 0. If
 * one cannot be killed, prints that, and waits for it. */
void descendants_kill(pid_t group);

#endif
