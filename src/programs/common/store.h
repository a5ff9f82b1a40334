/*
 * programs/common/store.h: the interface between varve's commands and a store. The store is either
 * behind a server, or a directory that this process opens itself. Not thread safe.
 */
#ifndef PROGRAMS_COMMON_STORE_H
#define PROGRAMS_COMMON_STORE_H

#include <varve/client.h>
#include <varve/options.h>

#include "base/status.h"
#include "programs/common/embedded_store.h"

/* Exactly one of `client` and `directory` is set. */
struct store {
    struct varve_client *client;
    struct embedded_store *directory;
};

/* STORE_CALL(store, flush) calls varve_client_flush or embedded_store_flush, and so on for all
 * functions of embedded_store.h. The handle is their first argument, and any others follow. */
#define STORE_CALL(store, function, ...)                                                           \
    ((store)->client != NULL ? varve_client_##function((store)->client, ##__VA_ARGS__)             \
                             : embedded_store_##function((store)->directory, ##__VA_ARGS__))

static inline const struct varve_client_failure *store_failure(const struct store *store)
{
    return STORE_CALL(store, failure);
}

/* Opens the server or directory that `options->url` names. A directory is opened with the options
 * `engine`; its name must contain a slash, unless it has a store already. For a server, environment
 * variables supply the token or its file, the CA and `insecure`, where `options` has none. A
 * process reads only one token file. VARVE_INVALID: a bad name, variable or token. */
MUST_CHECK enum varve_status store_open(const struct varve_client_options *options,
                                        struct varve_options engine, struct store **ret_store,
                                        struct varve_error *ret_error);
/* If `*text` is NULL, sets it to the variable, if there is one. VARVE_INVALID: that is empty. */
MUST_CHECK enum varve_status store_read_variable(const char *name, const char **text,
                                                 struct varve_error *ret_error);

/* Asks the store to exchange the values of ranges and batches as base64 text, or as bytes again.
 * Only a server does that; see client_set_keeps_base64. A directory always uses bytes, and so does
 * a NULL store, which a dry run may have. */
void store_set_keeps_base64(struct store *store, bool is_wanted);
bool store_keeps_base64(const struct store *store);

/* Returns a new handle to the same store, for another thread. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status store_share(struct store *store, struct store **ret_store);
/* Frees the handle. Fails like embedded_store_close. */
enum varve_status store_close(struct store *store);

#endif
