/*
 * programs/common/embedded_store.h: a store that this process opens itself, behind the interface of
 * varve/client.h. A handle is for one thread at a time.
 */
#ifndef PROGRAMS_COMMON_EMBEDDED_STORE_H
#define PROGRAMS_COMMON_EMBEDDED_STORE_H

#include <varve/client.h>
#include <varve/options.h>

#include "base/status.h"

struct embedded_store;

/* Opens the store in the directory `path`, and returns its first handle. Fails like varve_open. */
MUST_CHECK enum varve_status embedded_store_open(const char *path,
                                                 const struct varve_options *options,
                                                 struct embedded_store **ret_store,
                                                 struct varve_error *ret_error);
/* Returns another handle to the same store. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status embedded_store_share(struct embedded_store *store,
                                                  struct embedded_store **ret_store);
/* Frees the handle. The last one also closes the store, and VARVE_OK then means that all writes are
 * on stable storage. */
enum varve_status embedded_store_close(struct embedded_store *store);

/* Each function below behaves like the varve_client function of the same name, and its results are
 * borrowed in the same way. */

/* Reads one key. The value is valid until the handle's next call. */
MUST_CHECK enum varve_status embedded_store_get(struct embedded_store *store,
                                                struct varve_slice key,
                                                struct varve_slice *ret_value,
                                                uint64_t *ret_revision);
/* Executes the operations atomically, and stores their results in them. */
MUST_CHECK enum varve_status embedded_store_batch(struct embedded_store *store,
                                                  struct varve_client_op *ops, size_t count,
                                                  enum varve_client_sync sync,
                                                  uint64_t *ret_revision);
MUST_CHECK enum varve_status embedded_store_put(struct embedded_store *store,
                                                struct varve_slice key, struct varve_slice value,
                                                const struct varve_client_write *how,
                                                uint64_t *ret_revision);
MUST_CHECK enum varve_status embedded_store_patch(struct embedded_store *store,
                                                  struct varve_slice key, struct varve_slice patch,
                                                  const struct varve_client_write *how,
                                                  uint64_t *ret_revision);
MUST_CHECK enum varve_status embedded_store_delete(struct embedded_store *store,
                                                   struct varve_slice key,
                                                   const struct varve_client_write *how,
                                                   uint64_t *ret_revision);
/* Calls `each` for every item of the range, and stops if that returns anything but VARVE_OK. */
MUST_CHECK enum varve_status embedded_store_range(struct embedded_store *store,
                                                  const struct varve_client_range *range,
                                                  varve_client_item_fn each, void *context,
                                                  uint64_t *ret_revision);
MUST_CHECK enum varve_status embedded_store_count(struct embedded_store *store,
                                                  const struct varve_client_range *range,
                                                  uint64_t *ret_count);
MUST_CHECK enum varve_status embedded_store_follow(struct embedded_store *store,
                                                   const struct varve_client_follow *follow,
                                                   varve_client_change_fn each, void *context);
/* Returns the store's statistics, health or version as JSON, in the form that a server gives. */
MUST_CHECK enum varve_status embedded_store_read(struct embedded_store *store,
                                                 enum varve_client_document which,
                                                 struct varve_slice *ret_json);
MUST_CHECK enum varve_status embedded_store_flush(struct embedded_store *store);
MUST_CHECK enum varve_status embedded_store_compact(struct embedded_store *store,
                                                    struct varve_slice start,
                                                    struct varve_slice end);
MUST_CHECK enum varve_status embedded_store_discard_damaged(struct embedded_store *store,
                                                            bool accept_data_loss,
                                                            varve_loss_fn each, void *context);
/* Backs up the store to the new directory `name`. */
MUST_CHECK enum varve_status embedded_store_backup(struct embedded_store *store, const char *name,
                                                   unsigned flags,
                                                   struct varve_client_backup *ret_backup);
const struct varve_client_failure *embedded_store_failure(const struct embedded_store *store);

#endif
