/*
 * engine/core/store_files.h: lists the files in a store's directory. It opens none of them.
 */
#ifndef ENGINE_CORE_STORE_FILES_H
#define ENGINE_CORE_STORE_FILES_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/status.h"
#include "os/env.h"

struct id_list {
    uint64_t *ids; /* in ascending order */
    size_t count, capacity;
};
bool id_list_has(const struct id_list *list, uint64_t id);

struct store_scan {
    bool has_current, has_current_temporary, has_reserve;
    bool has_live; /* LIVE or LIVE.tmp exists */
    struct id_list manifests, segments, tables;
    uint64_t id_max; /* the highest manifest or table id */
};
/* Lists `dir`. The caller frees the result with store_scan_deinit. Ignores names that are not the
 * store's. */
MUST_CHECK enum varve_status store_scan_read(struct env *env, const char *dir,
                                             struct store_scan *ret_scan);
void store_scan_deinit(struct store_scan *scan);

#endif
