/*
 * Checks whether a member of etcd and a store fit on this machine's disks, and measures the
 * snapshot that the child is receiving. A number that cannot be read counts in favour of joining:
 * the attempt then reports its own error, and a learner that fails harms nobody.
 */
#include "cluster/supervision/disk_space.h"

#include <libgen.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/minmax.h"
#include "cluster/supervision/members_thread.h"
#include "os/clock.h"
#include "os/env.h"

#define WAL_FILE_BYTES ((uint64_t)64 << 20) /* etcd preallocates two of these */
#define SPARE_DIVISOR 16u /* a store needs this part of its size again, for its reserve */

static uint64_t free_bytes_at(const char *path)
{
    uint64_t free_bytes = 0, total_bytes = 0;
    if (env_space(env_posix(), path, &free_bytes, &total_bytes) != VARVE_OK)
        return UINT64_MAX;
    return free_bytes;
}

bool space_is_short(const struct members *members)
{
    return free_bytes_at(members->etcd_dir.path) < WAL_FILE_BYTES;
}

struct folder_size {
    const char *path;
    const char *prefix; /* of the names of the files that count */
    uint64_t bytes;
};

static enum varve_status add_file_size(void *context, const char *name)
{
    struct folder_size *size = context;
    struct env_file_info info = {0};
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/%s", size->path, name);
    if (strncmp(name, size->prefix, strlen(size->prefix)) == 0 &&
        env_info(env_posix(), path, &info) == VARVE_OK)
        size->bytes += info.size_bytes;
    return VARVE_OK;
}

/* Returns the size of the files in the folder `path` whose names begin with `prefix`. Returns 0 if
 * there is no such folder yet. */
static uint64_t sum_file_sizes(const char *path, const char *prefix)
{
    struct folder_size size = {path, prefix};
    return env_list(env_posix(), path, add_file_size, &size) == VARVE_OK ? size.bytes : 0;
}

uint64_t space_incoming_snapshot_bytes(const struct members *members)
{
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/data/member/snap", members->etcd_dir.path);
    return sum_file_sizes(path, "tmp");
}

/* Returns how much more disk space a copy of the store on the machine of `source` would need here.
 * Returns 0 if that machine does not say. */
static uint64_t store_bytes_needed(struct members *members, const struct contact *source)
{
    struct host host;
    struct host_answer answer;
    if (!host_parse(varve_slice_str(source->url), &host))
        return 0;
    host.port -= HOST_ETCD_CLIENT; /* from the port of etcd to that of its varved */
    if (host_ask(&members->options, &host, &members->stop_requested, &answer, NULL) != VARVE_OK)
        return 0;
    const uint64_t bytes =
        (uint64_t)json_integer_value(json_object_get(answer.view, "store_bytes"));
    json_decref(answer.view);

    /* The files of an interrupted snapshot transfer are kept or replaced. */
    return left_of(bytes + bytes / SPARE_DIVISOR, sum_file_sizes(members->options.data_dir, ""));
}

static enum varve_status check_disk(const char *path, uint64_t bytes, struct varve_error *ret_error)
{
    const uint64_t free_bytes = free_bytes_at(path);
    if (free_bytes >= bytes)
        return VARVE_OK;
    return error_set_path(ret_error, VARVE_NO_SPACE, path,
                          "%" PRIu64 " MiB needed, but only %" PRIu64 " MiB free",
                          (bytes + (1u << 20) - 1) >> 20, free_bytes >> 20);
}

enum varve_status space_check_for_etcd(const char *data_dir, struct varve_error *ret_error)
{
    struct etcd_dir etcd_dir;
    struct varve_error shortage = {0};
    etcd_dir_locate(&etcd_dir, data_dir);

    /* A folder that does not exist yet is going to be on the disk of its parent. */
    const char *path = access(etcd_dir.path, F_OK) == 0 ? etcd_dir.path : dirname(etcd_dir.path);
    if (check_disk(path, 2 * WAL_FILE_BYTES, &shortage) == VARVE_OK)
        return VARVE_OK;
    return error_set(ret_error, VARVE_NO_SPACE,
                     "not enough space for etcd on the disk that holds %s: %s", shortage.path,
                     shortage.text);
}

enum varve_status space_check(struct members *members, struct contact *source, bool needs_store,
                              struct varve_error *ret_error)
{
    /* Refresh the size of the source's database. If that fails, the last known size counts. */
    contact_call_ok(
        source, admin_status(&source->channel, monotonic_ms() + ROUND_CALL_MS, &source->status));
    const uint64_t store_bytes = needs_store ? store_bytes_needed(members, source) : 0;
    uint64_t etcd_bytes = 2 * WAL_FILE_BYTES + source->status.file_bytes;
    if (etcd_dir_shares_disk(&members->etcd_dir, members->options.data_dir))
        etcd_bytes += store_bytes;

    RETURN_UNLESS_OK(check_disk(members->etcd_dir.path, etcd_bytes, ret_error));
    return check_disk(members->options.data_dir, store_bytes, ret_error);
}
