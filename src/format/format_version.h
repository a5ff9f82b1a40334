/*
 * format/format_version.h: the version of the format, which segments, tables, manifests and the
 * entries of a cluster's log all carry. See "How versions change" in FORMAT.md.
 */
#ifndef FORMAT_FORMAT_VERSION_H
#define FORMAT_FORMAT_VERSION_H

#include "base/status.h"

/* The tests link a second varved with a format_version.c that has a higher number, to try an
 * upgrade. So all other code of varve asks format_version_newest. */
#ifndef FORMAT_VERSION
#define FORMAT_VERSION 4u
#endif
#define FORMAT_VERSION_OLDEST 3u

/* This build reads and writes the versions from FORMAT_VERSION_OLDEST to this one. */
uint32_t format_version_newest(void);
bool format_version_is_known(uint32_t version);

/* Returns the format in which to continue a store of format `version`, or of an unknown one if
 * `version` is 0. */
static inline uint32_t format_version_to_write(uint32_t version)
{
    return version > FORMAT_VERSION_OLDEST ? version : FORMAT_VERSION_OLDEST;
}

/* Returns VARVE_UNSUPPORTED unless this build reads `version`, which was found in the file `path`
 * at `offset`. `ret_error` (may be NULL) then says what the user can do. */
MUST_CHECK enum varve_status format_version_check(uint32_t version, const char *path,
                                                  uint64_t offset, struct varve_error *ret_error);

#endif
