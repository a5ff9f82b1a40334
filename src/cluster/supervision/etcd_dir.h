/*
 * cluster/supervision/etcd_dir.h: the folder of a node's own etcd. It lies beside the store, and
 * has its name with "-etcd" appended:
 *
 *   data/          etcd's own files
 *   data.old-N/    those of earlier memberships; only the operator deletes them
 *   LOCK           locked by the process that uses the folder
 *   members.json   what the node remembers of its membership
 *
 * For one thread at a time. Failures are those of the file system, and set `ret_error`.
 */
#ifndef CLUSTER_SUPERVISION_ETCD_DIR_H
#define CLUSTER_SUPERVISION_ETCD_DIR_H

#include <limits.h>

#include "cluster/etcd/admin.h"

struct etcd_dir {
    char path[PATH_MAX - 32], data_path[PATH_MAX];
    int fd; /* -1 if the folder is not open */
    struct env_lock *lock;
};

struct membership {
    uint64_t own_id;   /* 0: not known yet */
    bool is_founder;   /* this node's store begins the cluster */
    bool must_create;  /* `init --again` has asked the next start to create a cluster */
    bool is_replacing; /* this node has asked for its own removal, and joins again after that */
    struct member_list list; /* the last one; its cluster id is 0 if there was none yet */
};

/* Sets the paths. That is enough for the functions that only read. */
void etcd_dir_locate(struct etcd_dir *dir, const char *data_dir);
/* Creates the folder if it is missing, and locks it. VARVE_LOCKED. */
MUST_CHECK enum varve_status etcd_dir_open(struct etcd_dir *dir, struct varve_error *ret_error);
void etcd_dir_close(struct etcd_dir *dir);

/* Returns whether the folder has the data of a member of etcd, by a file of its WAL. Also true if
 * that cannot be found out. */
bool etcd_dir_has_data(const struct etcd_dir *dir);

/* True if the open folder is on the disk of this store, or if that is unknown. Thread safe. */
bool etcd_dir_shares_disk(const struct etcd_dir *dir, const char *data_dir);

/* Reads the saved membership. Zeroes it if there is no file, and if the file is malformed, which
 * gives VARVE_CORRUPT. */
MUST_CHECK enum varve_status etcd_dir_read(const struct etcd_dir *dir,
                                           struct membership *ret_membership,
                                           struct varve_error *ret_error);
/* Saves the membership, atomically and durably. */
MUST_CHECK enum varve_status etcd_dir_write(const struct etcd_dir *dir,
                                            const struct membership *membership,
                                            struct varve_error *ret_error);

/* For the following ones, the folder is open and etcd has exited. No data is no failure. */

/* Renames etcd's data to the first name data.old-N that is free. */
MUST_CHECK enum varve_status etcd_dir_put_data_aside(const struct etcd_dir *dir,
                                                     struct varve_error *ret_error);
/* Deletes etcd's data. That is only for a learner, on whose data no write has ever depended. */
MUST_CHECK enum varve_status etcd_dir_discard_data(const struct etcd_dir *dir,
                                                   struct varve_error *ret_error);
/* Puts etcd's data aside, and forgets the membership. */
MUST_CHECK enum varve_status etcd_dir_clear(const struct etcd_dir *dir,
                                            struct varve_error *ret_error);

#endif
