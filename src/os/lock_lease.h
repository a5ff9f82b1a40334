/*
 * os/lock_lease.h: keeps a lock exclusive where the kernel's file locks don't reach, as between two
 * gVisor sandboxes. The holder signs the lock file and answers whoever asks for it there. A holder
 * that doesn't answer loses the lock, and its lease expires before the successor begins. See "File
 * locks" in README.md. Thread safe. Internal to os/.
 */
#ifndef OS_LOCK_LEASE_H
#define OS_LOCK_LEASE_H

#include "os/env.h"

/* Where the kernel's lock on the file must begin. On SMB, a lock denies access to its bytes through
 * every other descriptor, so it has to spare the signature and the reads of tools such as cp. */
#define LOCK_LEASE_KERNEL_OFFSET (1 << 30)

struct lock_lease;

/* Signs the lock file `fd`, which is `name` in the directory `dir_fd`. The caller must hold the
 * kernel's lock on the file, and keep both descriptors open until lock_lease_end. Takes a few
 * seconds if the last holder was beyond the reach of that lock and didn't release the file. Returns
 * VARVE_LOCKED if that holder answers, or if another process is taking the lock. */
MUST_CHECK enum varve_status lock_lease_begin(int dir_fd, const char *name, int fd,
                                              struct lock_lease **ret_lease);
/* Like lock_lease_begin, but only finds out whether somebody holds the lock. */
MUST_CHECK enum varve_status lock_lease_probe(int dir_fd, const char *name, int fd);
/* Releases the file, and drops the reference that lock_lease_begin returned. */
void lock_lease_end(struct lock_lease *lease);

/* See env_watch_lock. */
void lock_lease_watch(struct lock_lease *lease, env_lock_lost_fn on_lost, void *context);

/* The remaining functions accept NULL, which stands for a lease that never expires. A reference
 * keeps them usable after lock_lease_end. */
struct lock_lease *lock_lease_ref(struct lock_lease *lease);
void lock_lease_unref(struct lock_lease *lease);

/* Reads the lock file and extends the lease. Returns VARVE_LOCKED if the lock is lost. */
MUST_CHECK enum varve_status lock_lease_renew(struct lock_lease *lease);
/* Like lock_lease_renew, but only reads the clock unless the lease has expired. */
MUST_CHECK enum varve_status lock_lease_check(struct lock_lease *lease);

#endif
