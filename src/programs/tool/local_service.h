/*
 * programs/tool/local_service.h: this machine's varved.service, as `varve-tool cluster` changes it:
 * the secret, one drop-in, and systemctl. Without systemd, as in a container, the operator writes
 * the settings, and stops and starts varved. Failures set `ret_error`. Not thread safe.
 */
#ifndef PROGRAMS_TOOL_LOCAL_SERVICE_H
#define PROGRAMS_TOOL_LOCAL_SERVICE_H

#include <time.h>

#include "cluster/supervision/etcd_dir.h"
#include "cluster/supervision/hosts.h"
#include "os/env.h"
#include "secret/root_secret.h"
#include "service/config/config.h"

struct local_service {
    struct service_config config; /* as the unit would start with it now */
    char secret_path[CONFIG_TEXT_BYTES + 16], tokens_path[CONFIG_TEXT_BYTES + 16];
    char ca_path[CONFIG_TEXT_BYTES + 16];
    struct etcd_dir etcd_dir;                   /* of its etcd; not open */
    struct buf old_drop_in, old_secret, old_ca; /* as they were found; empty: there was none */
    time_t started_at; /* when local_service_configure has started varved; 0: it has not */
    bool was_running;
    bool uses_socket_unit; /* now, or after a reboot; its address replaces `listen` */
    bool is_secured;       /* by `secure`, even if it has become a node since */
    bool has_unit;         /* false: varved does not run under systemd */
};

/* Reads how varved is set up on this machine. Its settings are those of the systemd unit. But with
 * `config_path`, or with VARVE_DATA_DIR as in the container image, systemd is not used, and they
 * come from that file and the environment. VARVE_INVALID: the caller is not root, or there is no
 * such unit. Call local_service_deinit in any case. */
MUST_CHECK enum varve_status local_service_read(struct local_service *ret_service,
                                                const char *config_path,
                                                struct varve_error *ret_error);
void local_service_deinit(struct local_service *service);

/* Returns the memory that varved and its etcd may use: that of the machine or the container, or the
 * unit's limit if that is lower. UINT64_MAX: not known. */
uint64_t local_service_memory_bytes(const struct local_service *service);

/* Writes the host name in lower case; the fully qualified one, if the machine knows that. */
void local_service_find_name(char ret_name[HOST_NAME_BYTES]);

/* What makes the machine a node. With an empty `cluster` it is a secure single server, which needs
 * only `secret` and `own`. */
struct node_settings {
    struct secret secret;
    char cluster[CLUSTER_NAME_BYTES], name[CLUSTER_NAME_BYTES];
    struct host own;
    struct hosts hosts;
};

/* Returns whether local_service_configure leaves the setting `listen` alone, because the operator
 * has chosen it. Otherwise it makes varved listen on all networks. `is_node` says whether varved is
 * to be a node or a single server. */
bool local_service_keeps_listen(const struct local_service *service, bool is_node);

/* Writes the secret, its CA and the drop-in, and restarts varved. Does not wait until it serves. If
 * they are as before, it only starts varved. A secret that is replaced stays as cluster.secret.old.
 * Beside a store that is not in the usual place, it creates the folders for tokens and etcd. */
MUST_CHECK enum varve_status local_service_configure(struct local_service *service,
                                                     const struct node_settings *settings,
                                                     struct varve_error *ret_error);
/* Undoes local_service_configure and local_service_stop. varved then runs only if it did at
 * local_service_read. */
MUST_CHECK enum varve_status local_service_revert(struct local_service *service,
                                                  struct varve_error *ret_error);
/* Removes the drop-in, puts the secret aside, and starts varved as a single server. */
MUST_CHECK enum varve_status local_service_unconfigure(const struct local_service *service,
                                                       struct varve_error *ret_error);

/* Stops varved. Without a unit it cannot, and returns VARVE_LOCKED if varved is running. */
MUST_CHECK enum varve_status local_service_stop(const struct local_service *service,
                                                struct varve_error *ret_error);

/* Asks systemd whether varved has failed. VARVE_INVALID: it has exited permanently, or exits after
 * each restart. The error has varved's own reason, if systemd knows one. */
MUST_CHECK enum varve_status local_service_check_unit(struct varve_error *ret_error);
/* Prints the unit's last warnings and errors since `started_at`, from the journal to stderr. */
void local_service_print_log(const struct local_service *service);

/* These need a stopped varved. */

/* Checks the path of etcd's folder beside this store. VARVE_IO: it has a symbolic link that root
 * must not follow. */
MUST_CHECK enum varve_status local_service_check_etcd(const char *data_dir,
                                                      struct varve_error *ret_error);

/* Puts the data of the etcd beside this store aside, if there is any. */
MUST_CHECK enum varve_status local_service_clear_etcd(const char *data_dir,
                                                      struct varve_error *ret_error);

/* Makes the next start of varved create a cluster. etcd's data has been put aside. */
MUST_CHECK enum varve_status local_service_request_cluster(const struct local_service *service,
                                                           struct varve_error *ret_error);

/* Creates the folder `path`, unless it exists. Root creates it as the owner of its parent folder,
 * by the rules of os/env_posix_as_root.c. Fails like env_make_dir. */
MUST_CHECK enum varve_status local_service_ensure_folder(const char *path,
                                                         struct varve_error *ret_error);

/* A store that is being replaced. Its path is resolved only once, because the server's user may
 * change the links and folders on that path at any time. */
struct held_store {
    struct env *env; /* in it, `data_dir` keeps naming the store; NULL: nothing is held */
    int parent_fd;   /* the folder in which the store is renamed */
    struct env_file_info info;
    char path[PATH_MAX];     /* absolute, and without links */
    char new_path[PATH_MAX]; /* of the folder that is to replace it; "": there is none yet */
};

/* Opens the store at `data_dir`, which is borrowed, and the folder that contains it. VARVE_IO: the
 * path has a link that root must not follow. Call held_store_close in any case. */
MUST_CHECK enum varve_status held_store_open(struct held_store *ret_store, const char *data_dir,
                                             struct varve_error *ret_error);
/* Creates the empty folder store->new_path beside the store, with the same owner. VARVE_INVALID:
 * the store is a mount point, so it cannot be replaced. The message then ends with `advice`. */
MUST_CHECK enum varve_status held_store_make_new(struct held_store *store, const char *advice,
                                                 struct varve_error *ret_error);
/* Renames the store to STORE.old-N, and the new folder to the store's name. Tells the user where
 * the earlier store is. VARVE_INVALID: something else has taken the store's place. */
MUST_CHECK enum varve_status held_store_replace(const struct held_store *store,
                                                struct varve_error *ret_error);
/* Releases the store, and removes a new folder that is unused and empty. Accepts a zeroed one. */
void held_store_close(struct held_store *store);

#endif
