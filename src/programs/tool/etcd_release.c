/* etcd refuses a new member that is older than all others, by its major and minor number. */
#include "programs/tool/etcd_release.h"

#include <stdio.h>

#include "base/minmax.h"
#include "cluster/supervision/child.h"
#include "programs/common/unit.h"

#define SERIES_MIN 3004u /* 3.4 is the first with learners */

/* Returns the major and minor number of etcd's release `text` as one number that sorts them: 3004
 * for "3.4.23". Returns 0 if the text is no release. */
static unsigned series_of(const char *text)
{
    unsigned major = 0, minor = 0;
    return sscanf(text, "%3u.%3u", &major, &minor) == 2 ? major * 1000 + minor : 0;
}

/* Returns the oldest series of etcd that can join the cluster whose GET /cluster is `view`: that of
 * its oldest member. Returns 0 if that is not known. */
static unsigned series_of_cluster(const json_t *view)
{
    const json_t *members = json_object_get(json_object_get(view, "etcd"), "members");
    unsigned oldest = 0;
    for (size_t i = 0; i < json_array_size(members); i++) {
        const unsigned series = series_of(tree_text_at(json_array_get(members, i), "release"));
        if (i == 0 || series < oldest)
            oldest = series;
    }
    return oldest;
}

enum varve_status etcd_release_check(const json_t *view, struct varve_error *ret_error)
{
    char program[PATH_MAX], release[CLUSTER_RELEASE_BYTES] = "";
    struct buf output = {0};
    if (child_find_program(program, NULL) == VARVE_OK &&
        unit_run((char *[]){program, "--version", NULL}, &output, NULL) == VARVE_OK)
        (void)sscanf((const char *)output.data, "etcd Version: %15s", release);
    buf_deinit(&output);

    const unsigned own = series_of(release);
    const unsigned needed = (unsigned)max_u64(series_of_cluster(view), SERIES_MIN);
    if (own == 0 || own >= needed)
        return VARVE_OK;
    return error_set(ret_error, VARVE_INVALID,
                     "this machine's etcd is too old: %s is version %s, and the cluster needs "
                     "%u.%u or later",
                     program, release, needed / 1000, needed % 1000);
}
