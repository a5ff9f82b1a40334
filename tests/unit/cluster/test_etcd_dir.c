/* The file in which a node remembers its membership. */
#include "cluster/supervision/etcd_dir.h"

#include <jansson.h>
#include <stdlib.h>

#include "suite.h"
#include "tmpdir.h"

#define NEVER (-1)

static int allocations_before_failure = NEVER;
static struct tmpdir parent;
static struct etcd_dir dir;

static void *scarce_malloc(size_t size)
{
    if (allocations_before_failure == NEVER)
        return malloc(size);
    return allocations_before_failure-- == 0 ? NULL : malloc(size);
}

static void setup(void)
{
    json_set_alloc_funcs(scarce_malloc, free);
    tmpdir_make(&parent);
    etcd_dir_locate(&dir, tmpdir_path(&parent, "store"));
    ck_ok(etcd_dir_open(&dir, NULL));
}

static void teardown(void)
{
    etcd_dir_close(&dir);
    tmpdir_remove(&parent);
}

/* json_dumps ignores a failed allocation while it writes a field's name. */
TEST(failed_allocation_never_damages_membership)
{
    static const struct membership saved = {
        .own_id = 7,
        .list = {.cluster_id = 9, .count = 1, .at = {{.id = 7, .name = "east-1"}}},
    };
    ck_ok(etcd_dir_write(&dir, &saved, NULL));

    /* The first allocation fails, then the second, and so on, until the write needs fewer. */
    int failing = 0;
    for (bool has_failed = true; has_failed; failing++) {
        allocations_before_failure = failing;
        const enum varve_status status = etcd_dir_write(&dir, &saved, NULL);
        has_failed = allocations_before_failure == NEVER;
        allocations_before_failure = NEVER;

        static struct membership read;
        ck_assert(status == VARVE_OK || (has_failed && status == VARVE_NO_MEMORY));
        ck_ok(etcd_dir_read(&dir, &read, NULL));
        ck_assert_uint_eq(read.own_id, saved.own_id);
        ck_assert_str_eq(read.list.at[0].name, saved.list.at[0].name);
    }
    ck_assert_int_gt(failing, 1);
}

int main(void)
{
    return suite_run(setup, teardown);
}
