/* The version is read once in each process. An upgrade of the package restarts varved. */
#include "cluster/supervision/etcd_program.h"

#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/minmax.h"
#include "base/slice.h"
#include "cluster/supervision/hosts.h"
#include "os/process/subprocess.h"
#include "os/system_info.h"

#define BUNDLED_PROGRAM "../libexec/varved/etcd" /* from the folder of varved */
#define PATH_DEFAULT "/usr/local/bin:/usr/bin"
#define VERSION_TIMEOUT_MS 10000

static struct {
    bool is_read;
    char path[PATH_MAX], release[CLUSTER_RELEASE_BYTES];
} installed;

enum varve_status etcd_find_program(char ret_path[PATH_MAX], struct varve_error *ret_error)
{
    if (system_find_sibling(BUNDLED_PROGRAM, ret_path))
        return VARVE_OK;

    const char *path = getenv("PATH");
    struct varve_slice rest = varve_slice_str(path != NULL ? path : PATH_DEFAULT);
    for (struct varve_slice dir = {0}; slice_take_part(&rest, ':', &dir);) {
        snprintf(ret_path, PATH_MAX, "%.*s/etcd", (int)dir.size, (const char *)dir.data);
        if (dir.size > 0 && access(ret_path, X_OK) == 0)
            return VARVE_OK;
    }
    return error_set(ret_error, VARVE_INVALID,
                     "etcd not found in PATH: a cluster needs etcd 3.4 or later; install varve's "
                     "package or archive, which provide it, or add etcd to PATH");
}

/* Returns the ETCD_VERSION of a text such as "3.4.23", or 0 for any other text. */
static unsigned parse_version(const char *text)
{
    unsigned major = 0, minor = 0, patch = 0;
    const int count = sscanf(text, "%3u.%3u.%3u", &major, &minor, &patch);
    return count == 3 ? ETCD_VERSION(major, minor, patch) : 0;
}

static void read_installed_release(void)
{
    installed.is_read = true;
    if (etcd_find_program(installed.path, NULL) != VARVE_OK)
        return;
    struct buf output = {0};
    char *const arguments[] = {installed.path, "--version", NULL};
    if (subprocess_run(arguments, VERSION_TIMEOUT_MS, &output, NULL) == VARVE_OK)
        (void)sscanf((const char *)output.data, "etcd Version: %15s", installed.release);
    buf_deinit(&output);
}

unsigned etcd_version(void)
{
    if (!installed.is_read)
        read_installed_release();
    return parse_version(installed.release);
}

/* Returns the version of the oldest member of the cluster whose GET /cluster is `view`, or 0 if
 * that is not known. */
static unsigned oldest_member_version(const json_t *view)
{
    const json_t *members = json_object_get(json_object_get(view, "etcd"), "members");
    unsigned oldest = 0;
    for (size_t i = 0; i < json_array_size(members); i++) {
        const unsigned version = parse_version(tree_text_at(json_array_get(members, i), "release"));
        if (i == 0 || version < oldest)
            oldest = version;
    }
    return oldest;
}

enum varve_status etcd_check_version(const json_t *view, struct varve_error *ret_error)
{
    /* etcd refuses a new member that is older than all others, by its major and minor number. And
     * varve needs learners, which 3.4 has introduced. */
    const unsigned oldest = (unsigned)max_u64(oldest_member_version(view), ETCD_VERSION(3, 4, 0));
    const unsigned major = oldest / 1000000, minor = oldest / 1000 % 1000;
    if (etcd_version() == 0 || etcd_version() >= ETCD_VERSION(major, minor, 0))
        return VARVE_OK;
    return error_set(ret_error, VARVE_INVALID,
                     "this machine's etcd is too old: %s is version %s, and the cluster needs "
                     "%u.%u or later",
                     installed.path, installed.release, major, minor);
}

uint64_t etcd_memory_bytes(size_t entry_bytes)
{
    /* With the settings in child_process.c, etcd keeps its last 1,500 entries in memory.
     * Before 3.5.14 it ignores one of them, and keeps 6,000. Go's garbage collector lets the heap
     * grow to twice that, and copies in transit come on top. */
    const uint64_t entries = etcd_version() >= ETCD_VERSION(3, 5, 14) ? 4096 : 16384;
    return entries * entry_bytes;
}
