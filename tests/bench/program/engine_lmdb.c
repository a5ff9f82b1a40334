/*
 * LMDB at its best: a writable map, keys in order appended, and a read transaction and cursor for
 * each processor, which every get and iterator renews.
 */
#include "engine.h"

#include <errno.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include <lmdb.h>

#include "base/cache_line.h"
#include "os/thread.h"

#define MAP_BYTES ((size_t)64 << 30) /* the file is sparse */
#define READERS_MAX 1024u

struct lmdb_store {
    MDB_env *env;
    MDB_dbi dbi;
    struct {
        struct cache_line_pad pad;
        _Atomic(MDB_cursor *) cursor; /* NULL, or one whose transaction was reset */
    } spares[PROCESSOR_STRIPES];
};

static enum varve_status status_of(int error, const char *what, struct varve_error *ret_error)
{
    return error == 0 ? VARVE_OK
                      : error_set(ret_error, VARVE_IO, "lmdb: %s: %s", what, mdb_strerror(error));
}

static MDB_val val_of(struct varve_slice slice)
{
    return (MDB_val){slice.size, (void *)(uintptr_t)slice.data};
}

static void cursor_free(MDB_cursor *cursor)
{
    if (cursor == NULL)
        return;
    MDB_txn *txn = mdb_cursor_txn(cursor);
    mdb_cursor_close(cursor);
    mdb_txn_abort(txn);
}

static int environment_open(struct lmdb_store *store, const struct engine_settings *settings)
{
    MDB_txn *txn = NULL;
    int error = settings->create && mkdir(settings->path, 0700) != 0 && errno != EEXIST ? errno : 0;
    if (error == 0)
        error = mdb_env_create(&store->env);
    if (error == 0)
        error = mdb_env_set_mapsize(store->env, MAP_BYTES);
    if (error == 0)
        error = mdb_env_set_maxreaders(store->env, READERS_MAX);
    if (error == 0)
        error =
            mdb_env_open(store->env, settings->path, MDB_WRITEMAP | MDB_NOSYNC | MDB_NOTLS, 0600);
    if (error == 0)
        error = mdb_txn_begin(store->env, NULL, MDB_RDONLY, &txn);
    if (error == 0)
        error = mdb_dbi_open(txn, NULL, 0, &store->dbi);
    mdb_txn_abort(txn);
    return error == 0 ? mdb_env_set_userctx(store->env, store) : error;
}

static enum varve_status lmdb_open(const struct engine_settings *settings, void **ret_store,
                                   struct varve_error *ret_error)
{
    struct lmdb_store *store = calloc(1, sizeof *store);
    const int error = store != NULL ? environment_open(store, settings) : ENOMEM;
    if (error == 0) {
        *ret_store = store;
    } else if (store != NULL) {
        mdb_env_close(store->env);
        free(store);
    }
    return status_of(error, "open", ret_error);
}

static enum varve_status lmdb_close(void *self, struct varve_error *ret_error)
{
    struct lmdb_store *store = self;
    for (size_t i = 0; i < PROCESSOR_STRIPES; i++)
        cursor_free(store->spares[i].cursor);
    mdb_env_close(store->env);
    free(store);
    return VARVE_OK;
}

static enum varve_status lmdb_destroy(const char *path, struct varve_error *ret_error)
{
    static const char *const names[] = {"data.mdb", "lock.mdb"};
    for (size_t i = 0; i < ARRAY_COUNT(names); i++) {
        char *file = NULL;
        if (asprintf(&file, "%s/%s", path, names[i]) < 0)
            return status_of(ENOMEM, "destroy", ret_error);
        const int error = unlink(file) != 0 && errno != ENOENT ? errno : 0;
        free(file);
        if (error != 0)
            return status_of(error, "destroy", ret_error);
    }
    return VARVE_OK;
}

/* Puts the value, or deletes the key if it is NULL. */
static int commit(struct lmdb_store *store, MDB_val key, MDB_val *value, bool sync)
{
    MDB_txn *txn = NULL;
    int error = mdb_txn_begin(store->env, NULL, 0, &txn);
    if (error != 0)
        return error;
    error = value != NULL ? mdb_put(txn, store->dbi, &key, value, MDB_APPEND)
                          : mdb_del(txn, store->dbi, &key, NULL);
    if (error == MDB_KEYEXIST) /* it is not behind all others */
        error = mdb_put(txn, store->dbi, &key, value, 0);
    if (error != 0) {
        mdb_txn_abort(txn);
        return error == MDB_NOTFOUND ? 0 : error;
    }
    error = mdb_txn_commit(txn);
    return error == 0 && sync ? mdb_env_sync(store->env, 1) : error;
}

static enum varve_status lmdb_put(void *store, struct varve_slice key, struct varve_slice value,
                                  bool sync, struct varve_error *ret_error)
{
    MDB_val data = val_of(value);
    return status_of(commit(store, val_of(key), &data, sync), "put", ret_error);
}

static enum varve_status lmdb_remove(void *store, struct varve_slice key, bool sync,
                                     struct varve_error *ret_error)
{
    return status_of(commit(store, val_of(key), NULL, sync), "delete", ret_error);
}

static int cursor_new(struct lmdb_store *store, MDB_cursor **ret_cursor)
{
    MDB_txn *txn = NULL;
    int error = mdb_txn_begin(store->env, NULL, MDB_RDONLY, &txn);
    if (error == 0)
        error = mdb_cursor_open(txn, store->dbi, ret_cursor);
    if (error != 0)
        mdb_txn_abort(txn);
    return error;
}

static enum varve_status lmdb_iterator_new(void *self, void **ret_iterator,
                                           struct varve_error *ret_error)
{
    struct lmdb_store *store = self;
    MDB_cursor *cursor = atomic_exchange(&store->spares[processor_stripe()].cursor, NULL);
    int error = cursor != NULL ? mdb_txn_renew(mdb_cursor_txn(cursor)) : cursor_new(store, &cursor);
    if (error == 0)
        error = mdb_cursor_renew(mdb_cursor_txn(cursor), cursor);
    if (error == 0)
        *ret_iterator = cursor;
    else
        cursor_free(cursor);
    return status_of(error, "begin a read", ret_error);
}

static void lmdb_iterator_free(void *cursor)
{
    MDB_txn *txn = mdb_cursor_txn(cursor);
    struct lmdb_store *store = mdb_env_get_userctx(mdb_txn_env(txn));
    mdb_txn_reset(txn);
    cursor_free(atomic_exchange(&store->spares[processor_stripe()].cursor, cursor));
}

static enum varve_status move(MDB_cursor *cursor, MDB_val key, MDB_cursor_op how,
                              struct engine_entry *ret_entry, struct varve_error *ret_error)
{
    MDB_val value = {0};
    const int error = mdb_cursor_get(cursor, &key, &value, how);
    ret_entry->key = varve_slice_of(key.mv_data, key.mv_size);
    ret_entry->value = varve_slice_of(value.mv_data, value.mv_size);
    return error == MDB_NOTFOUND ? VARVE_END : status_of(error, "read", ret_error);
}

static enum varve_status lmdb_get(void *store, struct varve_slice key,
                                  struct engine_value *ret_value, struct varve_error *ret_error)
{
    struct engine_entry entry = {0};
    enum varve_status status = lmdb_iterator_new(store, &ret_value->owner.peer, ret_error);
    if (status != VARVE_OK)
        return status;
    status = move(ret_value->owner.peer, val_of(key), MDB_SET, &entry, ret_error);
    ret_value->data = entry.value;
    if (status != VARVE_OK)
        lmdb_iterator_free(ret_value->owner.peer);
    return status == VARVE_END ? VARVE_NOT_FOUND : status;
}

static void lmdb_value_release(struct engine_value *value)
{
    lmdb_iterator_free(value->owner.peer);
}

static enum varve_status lmdb_seek(void *cursor, struct varve_slice key,
                                   struct engine_entry *ret_entry, struct varve_error *ret_error)
{
    return move(cursor, val_of(key), key.size > 0 ? MDB_SET_RANGE : MDB_FIRST, ret_entry,
                ret_error);
}

static enum varve_status lmdb_next(void *cursor, struct engine_entry *ret_entry,
                                   struct varve_error *ret_error)
{
    return move(cursor, (MDB_val){0}, MDB_NEXT, ret_entry, ret_error);
}

static enum varve_status lmdb_last(void *cursor, struct engine_entry *ret_entry,
                                   struct varve_error *ret_error)
{
    return move(cursor, (MDB_val){0}, MDB_LAST, ret_entry, ret_error);
}

static enum varve_status lmdb_prev(void *cursor, struct engine_entry *ret_entry,
                                   struct varve_error *ret_error)
{
    return move(cursor, (MDB_val){0}, MDB_PREV, ret_entry, ret_error);
}

/* A B-tree has nothing to compact. */
static enum varve_status lmdb_compact(void *store, struct varve_error *ret_error)
{
    return VARVE_OK;
}

/* LMDB does not count what it writes; only the kernel's figure is known. */
static void lmdb_written(void *store, struct engine_written *ret_written)
{
    *ret_written = (struct engine_written){0};
}

static enum varve_status lmdb_stats(void *self, struct buf *text)
{
    MDB_stat stat = {0};
    if (mdb_env_stat(((struct lmdb_store *)self)->env, &stat) != 0)
        return VARVE_IO;
    return buf_append_format(text, "entries: %zu; depth: %u; leaves: %zu of %u bytes\n",
                             stat.ms_entries, stat.ms_depth, stat.ms_leaf_pages, stat.ms_psize);
}

const struct engine engine_lmdb = {
    .name = "lmdb",
    .is_leveled_only = true,
    .open = lmdb_open,
    .close = lmdb_close,
    .destroy = lmdb_destroy,
    .put = lmdb_put,
    .remove = lmdb_remove,
    .get = lmdb_get,
    .value_release = lmdb_value_release,
    .iterator_new = lmdb_iterator_new,
    .iterator_free = lmdb_iterator_free,
    .iterator_seek = lmdb_seek,
    .iterator_next = lmdb_next,
    .iterator_last = lmdb_last,
    .iterator_prev = lmdb_prev,
    .compact = lmdb_compact,
    .written = lmdb_written,
    .stats = lmdb_stats,
};
