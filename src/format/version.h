/*
 * format/version.h: the version of the format, which segments, tables and manifests all carry. See
 * "How versions change" in FORMAT.md.
 */
#ifndef FORMAT_VERSION_H
#define FORMAT_VERSION_H

#include "base/status.h"

#define FORMAT_VERSION 3u

/* Returns VARVE_UNSUPPORTED unless this build reads `version`, which was found in the file `path`
 * at `offset`. `ret_error` (may be NULL) then says what the user can do. */
MUST_CHECK enum varve_status format_version_check(uint32_t version, const char *path,
                                                  uint64_t offset, struct varve_error *ret_error);

#endif
