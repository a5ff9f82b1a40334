/*
 * programs/common/store.h: the interface between varve's commands and a store. The store is either
 * behind a server, or a directory that this process opens itself. The functions behave like their
 * counterparts in varve/client.h, and their results are borrowed in the same way. Not thread safe.
 */
#ifndef PROGRAMS_COMMON_STORE_H
#define PROGRAMS_COMMON_STORE_H

#include <varve/client.h>
#include <varve/options.h>

#include "base/status.h"

struct store;

struct store_ops {
    /* Returns a new handle to the same store, for another thread. The caller frees it with
     * close. */
    enum varve_status (*share)(struct store *store, struct store **ret_store);
    enum varve_status (*get)(struct store *store, struct varve_slice key,
                             struct varve_slice *ret_value, uint64_t *ret_revision);
    enum varve_status (*put)(struct store *store, struct varve_slice key, struct varve_slice value,
                             const struct varve_client_write *how, uint64_t *ret_revision);
    enum varve_status (*remove)(struct store *store, struct varve_slice key,
                                const struct varve_client_write *how, uint64_t *ret_revision);
    enum varve_status (*batch)(struct store *store, struct varve_client_op *ops, size_t count,
                               enum varve_client_sync sync, uint64_t *ret_revision);
    enum varve_status (*range)(struct store *store, const struct varve_client_range *range,
                               varve_client_item_fn each, void *context, uint64_t *ret_revision);
    enum varve_status (*count)(struct store *store, const struct varve_client_range *range,
                               uint64_t *ret_count);
    enum varve_status (*follow)(struct store *store, const struct varve_client_follow *follow,
                                varve_client_change_fn each, void *context);
    enum varve_status (*read)(struct store *store, enum varve_client_document which,
                              struct varve_slice *ret_json);
    enum varve_status (*flush)(struct store *store);
    enum varve_status (*compact)(struct store *store, struct varve_slice start,
                                 struct varve_slice end);
    enum varve_status (*discard_damaged)(struct store *store, bool accept_data_loss,
                                         varve_loss_fn each, void *context);
    enum varve_status (*backup)(struct store *store, const char *name, bool salvages,
                                struct varve_client_backup *ret_backup);
    /* Describes the last failure. */
    const struct varve_client_failure *(*failure)(const struct store *store);
    /* Frees this handle. Closing the last handle of a directory also closes the store; VARVE_OK
     * then means that all writes are on stable storage. */
    enum varve_status (*close)(struct store *store);
};

/* Each implementation begins with this struct. */
struct store {
    const struct store_ops *ops;
};

/* Opens the server or directory that `options->url` names. A directory is named by a path with a
 * slash, or holds a store. A token file or CA file that is NULL comes from its variable, and
 * without a token file the token itself does. A process reads only one token file. Warns on stderr
 * if a token would travel unencrypted. VARVE_INVALID: a bad name, variable or token. */
MUST_CHECK enum varve_status store_open(const struct varve_client_options *options,
                                        struct varve_options engine, struct store **ret_store,
                                        struct varve_error *ret_error);
/* If `*text` is NULL, sets it to the variable, if there is one. VARVE_INVALID: that is empty. */
MUST_CHECK enum varve_status store_read_variable(const char *name, const char **text,
                                                 struct varve_error *ret_error);

/* Opens a handle to a server. The caller frees it with store->ops->close. The strings in `options`
 * are borrowed until then. */
MUST_CHECK enum varve_status store_open_server(const struct varve_client_options *options,
                                               struct store **ret_store,
                                               struct varve_error *ret_error);
/* The client behind a handle to a server, borrowed; NULL for a directory. */
struct varve_client *store_client(const struct store *store);
/* Opens a store in this process. Its `backup` function takes `name` as the path of a new
 * directory. */
MUST_CHECK enum varve_status store_open_directory(const char *path,
                                                  const struct varve_options *options,
                                                  struct store **ret_store,
                                                  struct varve_error *ret_error);

#endif
