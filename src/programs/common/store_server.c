/* A store behind a server, accessed with libvarve-client. */
#include <stdlib.h>

#include "client/request.h"
#include "programs/common/print_line.h"
#include "programs/common/store.h"

struct server {
    struct store store;
    struct varve_client *client;
    struct varve_client_options options; /* kept for opening further connections in `share` */
};

static struct varve_client *client_of(const struct store *store)
{
    return ((const struct server *)(const void *)store)->client;
}

static enum varve_status server_get(struct store *store, struct varve_slice key,
                                    struct varve_slice *ret_value, uint64_t *ret_revision)
{
    return varve_client_get(client_of(store), key, ret_value, ret_revision);
}

static enum varve_status server_put(struct store *store, struct varve_slice key,
                                    struct varve_slice value, const struct varve_client_write *how,
                                    uint64_t *ret_revision)
{
    return varve_client_put(client_of(store), key, value, how, ret_revision);
}

static enum varve_status server_remove(struct store *store, struct varve_slice key,
                                       const struct varve_client_write *how, uint64_t *ret_revision)
{
    return varve_client_delete(client_of(store), key, how, ret_revision);
}

static enum varve_status server_batch(struct store *store, struct varve_client_op *ops,
                                      size_t count, enum varve_client_sync sync,
                                      uint64_t *ret_revision)
{
    return varve_client_batch(client_of(store), ops, count, sync, ret_revision);
}

static enum varve_status server_range(struct store *store, const struct varve_client_range *range,
                                      varve_client_item_fn each, void *context,
                                      uint64_t *ret_revision)
{
    return varve_client_range(client_of(store), range, each, context, ret_revision);
}

static enum varve_status server_count(struct store *store, const struct varve_client_range *range,
                                      uint64_t *ret_count)
{
    return varve_client_count(client_of(store), range, ret_count);
}

static enum varve_status server_follow(struct store *store,
                                       const struct varve_client_follow *follow,
                                       varve_client_change_fn each, void *context)
{
    return varve_client_follow(client_of(store), follow, each, context);
}

static enum varve_status server_read(struct store *store, enum varve_client_document which,
                                     struct varve_slice *ret_json)
{
    return varve_client_read(client_of(store), which, ret_json);
}

static enum varve_status server_flush(struct store *store)
{
    return varve_client_flush(client_of(store));
}

static enum varve_status server_compact(struct store *store, struct varve_slice start,
                                        struct varve_slice end)
{
    return varve_client_compact(client_of(store), start, end);
}

static enum varve_status server_discard_damaged(struct store *store, bool accept_data_loss,
                                                varve_loss_fn each, void *context)
{
    return varve_client_discard_damaged(client_of(store), accept_data_loss, each, context);
}

static enum varve_status server_backup(struct store *store, const char *name, bool salvages,
                                       struct varve_client_backup *ret_backup)
{
    enum varve_status status = (salvages ? varve_client_backup_salvage
                                         : varve_client_backup)(client_of(store), name, ret_backup);
    const char *group = request_header(client_of(store), "X-Varve-Group");
    if (status == VARVE_OK && group != NULL)
        print_line(stderr, "warning: this backup holds only group %s of a sharded store", group);
    return status;
}

static const struct varve_client_failure *server_failure(const struct store *store)
{
    return varve_client_failure(client_of(store));
}

static enum varve_status server_share(struct store *store, struct store **ret_store)
{
    struct varve_error error;
    return store_open_server(&((struct server *)(void *)store)->options, ret_store, &error);
}

static enum varve_status server_close(struct store *store)
{
    varve_client_close(client_of(store));
    free(store);
    return VARVE_OK;
}

static const struct store_ops server_ops = {
    .share = server_share,
    .get = server_get,
    .put = server_put,
    .remove = server_remove,
    .batch = server_batch,
    .range = server_range,
    .count = server_count,
    .follow = server_follow,
    .read = server_read,
    .flush = server_flush,
    .compact = server_compact,
    .discard_damaged = server_discard_damaged,
    .backup = server_backup,
    .failure = server_failure,
    .close = server_close,
};

struct varve_client *store_client(const struct store *store)
{
    return store->ops == &server_ops ? client_of(store) : NULL;
}

enum varve_status store_open_server(const struct varve_client_options *options,
                                    struct store **ret_store, struct varve_error *ret_error)
{
    struct server *server = calloc(1, sizeof *server);
    if (server == NULL)
        return error_set(ret_error, VARVE_NO_MEMORY, NULL, STATUS_NO_OFFSET, "out of memory");
    server->store.ops = &server_ops;
    server->options = *options;
    enum varve_status status = varve_client_open(options, &server->client, ret_error);
    if (status == VARVE_OK)
        *ret_store = &server->store;
    else
        free(server);
    return status;
}
