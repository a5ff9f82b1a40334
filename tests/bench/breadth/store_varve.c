/*
 * store_varve.c: the operations of store.h with libvarve-client.
 */
#include "store.h"

#include <err.h>

#include <varve/client.h>

static struct varve_client *client;
static struct varve_client *follower; /* a watch's callback must not use the watch's client */

static void check(const struct varve_client *used, enum varve_status status)
{
    if (status != VARVE_OK)
        errx(1, "%s", varve_client_failure(used)->text);
}

static size_t get(const char *key)
{
    struct varve_slice value;
    uint64_t revision;
    check(client, varve_client_get(client, varve_slice_str(key), &value, &revision));
    return value.size;
}

static size_t put(const char *key, struct varve_slice value)
{
    check(client, varve_client_put(client, varve_slice_str(key), value, NULL, NULL));
    return value.size;
}

static size_t batch(enum varve_client_op_kind kind, const char *const keys[BATCH_KEYS],
                    struct varve_slice value)
{
    struct varve_client_op ops[BATCH_KEYS];
    for (size_t i = 0; i < BATCH_KEYS; i++)
        ops[i] =
            (struct varve_client_op){.kind = kind, .key = varve_slice_str(keys[i]), .value = value};
    check(client, varve_client_batch(client, ops, BATCH_KEYS, VARVE_CLIENT_SYNC_DEFAULT, NULL));

    size_t bytes = 0;
    for (size_t i = 0; i < BATCH_KEYS; i++)
        bytes += ops[i].value.size;
    return bytes;
}

static size_t get_many(const char *const keys[BATCH_KEYS])
{
    return batch(VARVE_CLIENT_GET, keys, (struct varve_slice){0});
}

static size_t put_many(const char *const keys[BATCH_KEYS], struct varve_slice value)
{
    return batch(VARVE_CLIENT_PUT, keys, value);
}

struct totals {
    size_t items, bytes;
};

static enum varve_status add_item(void *context, const struct varve_client_item *item)
{
    struct totals *totals = context;
    totals->items++;
    totals->bytes += item->value.size;
    return VARVE_OK;
}

static struct totals scan(const char *prefix, bool keys_only)
{
    const struct varve_client_range range = {.prefix = varve_slice_str(prefix),
                                             .keys_only = keys_only};
    struct totals totals = {0};
    check(client, varve_client_range(client, &range, add_item, &totals, NULL));
    return totals;
}

static size_t range(const char *prefix)
{
    return scan(prefix, false).bytes;
}

static size_t keys(const char *prefix)
{
    return scan(prefix, true).items;
}

struct watcher {
    size_t seen, wanted;
    const char *key; /* if not NULL, each change is answered with a put of this key */
    struct varve_slice value;
};

static enum varve_status count_change(void *context, const struct varve_client_change *change)
{
    struct watcher *watcher = context;
    if (change->kind == VARVE_CLIENT_CHANGE_PUT)
        watcher->seen++;
    else if (change->kind != VARVE_CLIENT_CHANGE_START)
        return VARVE_OK;

    if (watcher->seen == watcher->wanted)
        return VARVE_CANCELLED;
    if (watcher->key != NULL)
        (void)put(watcher->key, watcher->value);
    return VARVE_OK;
}

static size_t follow(const char *prefix, const char *position, struct watcher watcher)
{
    const struct varve_client_follow what = {.prefix = varve_slice_str(prefix), .since = position};
    const enum varve_status status = varve_client_follow(follower, &what, count_change, &watcher);
    if (watcher.seen < watcher.wanted)
        check(follower, status);
    return watcher.seen;
}

static size_t watch(const char *prefix, const char *position, size_t count)
{
    return follow(prefix, position, (struct watcher){.wanted = count});
}

static size_t echo(const char *key, struct varve_slice value, size_t times)
{
    return follow(key, NULL, (struct watcher){.wanted = times, .key = key, .value = value});
}

struct store store_open(const char *url, const char *ca_file, const char *token)
{
    struct varve_client_options options;
    varve_client_options_init(&options);
    options.url = url;
    options.ca_file = ca_file;
    options.token = token;

    struct varve_error error;
    if (varve_client_open(&options, &client, &error) != VARVE_OK ||
        varve_client_open(&options, &follower, &error) != VARVE_OK)
        errx(1, "%s", error.text);
    return (struct store){get, put, get_many, put_many, range, keys, watch, echo};
}
