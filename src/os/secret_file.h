/* os/secret_file.h: reads small files that hold keys or tokens, without parsing them. On request it
 * refuses files that other users can access. Thread safe. */
#ifndef OS_SECRET_FILE_H
#define OS_SECRET_FILE_H

#include <stddef.h>

#include "base/buf.h"
#include "base/status.h"

enum secret_file_rule {
    /* The file must belong to this user or to root. Other users must have no access, except that
     * the group may read a file owned by root. Under /run/secrets, others must only be unable to
     * write. */
    SECRET_FILE_PRIVATE,
    SECRET_FILE_ANY,
    /* Like SECRET_FILE_ANY, but a file that is missing, or that this process may not open, counts
     * as empty. Errors that may be transient are still reported. */
    SECRET_FILE_OR_EMPTY,
};

/* Appends the whole file to `out`. VARVE_INVALID if it is not a regular file, violates `rule` or is
 * larger than `bytes_max`. VARVE_NOT_FOUND, VARVE_IO, VARVE_NO_MEMORY. Every failure sets
 * `ret_error`. */
MUST_CHECK enum varve_status secret_file_read(const char *path, enum secret_file_rule rule,
                                              size_t bytes_max, struct buf *out,
                                              struct varve_error *ret_error);

#endif
