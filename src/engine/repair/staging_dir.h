/*
 * engine/repair/staging_dir.h: manages the directory in which a repair writes its files, and swaps
 * those files with the originals. Not thread safe. All calls return the errors of the environment.
 */
#ifndef ENGINE_REPAIR_STAGING_DIR_H
#define ENGINE_REPAIR_STAGING_DIR_H

#include "engine/core/store_dir.h"

/* Must not be moved in memory while it is open. */
struct repair_staging {
    const struct store_dir *home;
    struct env *lost_env;
    struct env *env; /* used to access both `path` and the store */
    char lost[FILENAME_BYTES_MAX], path[FILENAME_BYTES_MAX];
};

/* Creates the staging directory if needed. Call repair_staging_close even if this call fails. */
MUST_CHECK enum varve_status repair_staging_open(struct repair_staging *staging,
                                                 const struct store_dir *home);
/* Removes the directory if it is empty. A zeroed struct is allowed. */
void repair_staging_close(struct repair_staging *staging);

/* Removes all staged files. Not allowed between repair_staging_commit and repair_staging_install.
 */
MUST_CHECK enum varve_status repair_staging_clear(struct repair_staging *staging);

/* Commits a repair: adds the report and a copy of the store's CURRENT to the staging directory.
 * Then marks the store as under repair, by giving CURRENT a content that no version opens. The
 * staging directory must already have the new manifest and CURRENT. The store may be marked even if
 * the call fails. */
MUST_CHECK enum varve_status repair_staging_commit(struct repair_staging *staging,
                                                   struct varve_slice report);
/* Moves the repair's new files from the staging directory into the store, after
 * repair_staging_commit. Moves the replaced originals to the directory returned in `ret_aside`. The
 * new CURRENT is moved last; a call that fails before that can be repeated. */
MUST_CHECK enum varve_status repair_staging_install(struct repair_staging *staging,
                                                    char ret_aside[FILENAME_BYTES_MAX],
                                                    struct varve_error *ret_error);

/* Checks whether the store is marked as under repair, so that only repair_staging_install remains.
 */
MUST_CHECK enum varve_status repair_staging_is_marked(const struct store_dir *home,
                                                      bool *ret_marked);

#endif
