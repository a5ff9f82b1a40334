/*
 * cluster/supervision/disk_space.h: the check of a machine's disk that varved and varve-tool both
 * make before etcd first starts. members_thread.h has the checks of the thread "cluster-members".
 * Thread safe.
 */
#ifndef CLUSTER_SUPERVISION_DISK_SPACE_H
#define CLUSTER_SUPERVISION_DISK_SPACE_H

#include "base/status.h"

/* Checks that a new member of etcd fits on the disk beside the store at `data_dir`, apart from the
 * data that it is going to receive. VARVE_NO_SPACE; the error's text has the numbers. */
MUST_CHECK enum varve_status space_check_for_etcd(const char *data_dir,
                                                  struct varve_error *ret_error);

#endif
