/* An append-only text file (programs/common/line_log.h), the first store in many textbooks. It is
 * neither sorted nor indexed, so it supports only puts, deletes and gets. */
#include <errno.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "os/sync.h"
#include "programs/bench/engine.h"
#include "programs/common/line_log.h"

#define FILE_NAME "database"

struct log_store {
    struct mutex lock; /* for appends */
    int fd;
    _Atomic uint64_t written_bytes;
};

static enum varve_status fail(enum varve_status status, const char *path,
                              struct varve_error *ret_error)
{
    return error_set(ret_error, status, path, STATUS_NO_OFFSET, "%s", status_reason(status));
}

static enum varve_status log_open(const struct engine_settings *settings, void **ret_store,
                                  struct varve_error *ret_error)
{
    struct buf path = {0};
    struct log_store *store = calloc(1, sizeof *store);
    if (store == NULL || buf_append_format(&path, "%s/" FILE_NAME, settings->path) != VARVE_OK) {
        free(store);
        return fail(VARVE_NO_MEMORY, settings->path, ret_error);
    }
    if (settings->create)
        (void)mkdir(settings->path, 0777); /* if the directory is missing, the open below fails */
    enum varve_status status = line_log_open((const char *)path.data, settings->create, &store->fd);
    buf_deinit(&path);
    if (status != VARVE_OK) {
        free(store);
        return fail(status, settings->path, ret_error);
    }
    mutex_init(&store->lock);
    *ret_store = store;
    return VARVE_OK;
}

static enum varve_status log_close(void *self, struct varve_error *ret_error)
{
    struct log_store *store = self;
    int result = close(store->fd);
    mutex_deinit(&store->lock);
    free(store);
    return result == 0 ? VARVE_OK : fail(status_of_errno(errno), NULL, ret_error);
}

static enum varve_status log_destroy(const char *path, struct varve_error *ret_error)
{
    struct buf file = {0};
    enum varve_status status = buf_append_format(&file, "%s/" FILE_NAME, path);
    if (status == VARVE_OK &&
        ((unlink((const char *)file.data) != 0 && errno != ENOENT) ||
         (rmdir(path) != 0 && errno != ENOENT && errno != ENOTEMPTY && errno != EEXIST)))
        status = status_of_errno(errno);
    buf_deinit(&file);
    return status == VARVE_OK ? VARVE_OK : fail(status, path, ret_error);
}

static enum varve_status append(struct log_store *store, struct varve_slice key,
                                const struct varve_slice *value, bool sync,
                                struct varve_error *ret_error)
{
    mutex_lock(&store->lock);
    enum varve_status status = line_log_set(store->fd, key, value, sync);
    store->written_bytes += key.size + (value != NULL ? value->size : 0) + 2;
    mutex_unlock(&store->lock);
    return status == VARVE_OK ? VARVE_OK : fail(status, NULL, ret_error);
}

static enum varve_status log_put(void *self, struct varve_slice key, struct varve_slice value,
                                 bool sync, struct varve_error *ret_error)
{
    return append(self, key, &value, sync, ret_error);
}

static enum varve_status log_remove(void *self, struct varve_slice key, bool sync,
                                    struct varve_error *ret_error)
{
    return append(self, key, NULL, sync, ret_error);
}

static enum varve_status log_get(void *self, struct varve_slice key, struct engine_value *ret_value,
                                 struct varve_error *ret_error)
{
    const struct log_store *store = self;
    struct buf value = {0};
    enum varve_status status = line_log_get(store->fd, key, &value);
    if (status != VARVE_OK) {
        buf_deinit(&value);
        return status == VARVE_NOT_FOUND ? status : fail(status, NULL, ret_error);
    }
    ret_value->data = buf_slice(&value);
    ret_value->owner.peer = value.data;
    return VARVE_OK;
}

static void log_value_release(struct engine_value *value)
{
    free(value->owner.peer);
}

static enum varve_status refuse_order(struct varve_error *ret_error)
{
    return error_set(ret_error, VARVE_UNSUPPORTED, NULL, STATUS_NO_OFFSET,
                     "the log engine does not support ordered scans: use fill*, overwrite, "
                     "readrandom, readmissing");
}

static enum varve_status log_iterator_new(void *self, void **ret_iterator,
                                          struct varve_error *ret_error)
{
    return refuse_order(ret_error);
}

static enum varve_status log_compact(void *self, struct varve_error *ret_error)
{
    return refuse_order(ret_error);
}

static void log_written(void *self, struct engine_written *ret_written)
{
    const struct log_store *store = self;
    *ret_written = (struct engine_written){.all_bytes = store->written_bytes};
}

static enum varve_status log_stats(void *self, struct buf *text)
{
    const struct log_store *store = self;
    return buf_append_format(text, "bytes appended: %" PRIu64 "\n", store->written_bytes);
}

const struct engine engine_log = {
    .name = "log",
    .open = log_open,
    .close = log_close,
    .destroy = log_destroy,
    .put = log_put,
    .remove = log_remove,
    .get = log_get,
    .value_release = log_value_release,
    .iterator_new = log_iterator_new,
    .compact = log_compact,
    .written = log_written,
    .stats = log_stats,
};
