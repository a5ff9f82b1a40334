/*
 * programs/tool/replace_check.h: what a restore finds out about the store that it is to replace.
 * That store may be damaged in any way. Nothing is changed. Thread safe.
 */
#ifndef PROGRAMS_TOOL_REPLACE_CHECK_H
#define PROGRAMS_TOOL_REPLACE_CHECK_H

#include "os/env.h"

#define REPLACE_ABOVE_MAX ((UINT64_C(1) << 52) - 1) /* the limit of the option revisions_above */

/* Checks that the folder `path` is a store or is empty, so that putting it aside moves nothing
 * else, and the advice to delete it later is safe. VARVE_INVALID: it is a backup or the database of
 * another engine, it has a folder that is not the store's, or it has only other files. Also fails
 * like env_list. */
MUST_CHECK enum varve_status replace_check_folder(struct env *env, const char *path,
                                                  struct varve_error *ret_error);

/* Returns the revision above which the successor of the store at `path` has to continue, so that
 * fencing tokens keep growing: that store's last one, or `above` if that is higher. If the store's
 * revision cannot be read, prints a warning and returns `above`. */
uint64_t replace_choose_above(struct env *env, const char *path, uint64_t above);

#endif
