/*
 * base/status.h: raising a status. By convention, a failure originates in a call to status_raise,
 * either directly or through error_set, so a single breakpoint there shows where it comes from.
 * Some code returns a status without that call, most often VARVE_CANCELLED.
 */
#ifndef BASE_STATUS_H
#define BASE_STATUS_H

#include <varve/status.h>

#include "base/macros.h"

#define STATUS_NO_OFFSET UINT64_MAX

/* The statuses that no public function returns. varve/status.h reserves their numbers. */
#define VARVE_PAUSED VARVE_STATUS_RESERVED_1
#define VARVE_DENIED VARVE_STATUS_RESERVED_2
#define VARVE_NO_QUORUM VARVE_STATUS_RESERVED_3
#define VARVE_MOVED VARVE_STATUS_RESERVED_4
#define VARVE_READS_TOO_LARGE VARVE_STATUS_RESERVED_5

/* The columns are those of VARVE_STATUS_MAP. */
#define INTERNAL_STATUS_MAP(X)                                                                     \
    X(PAUSED, 7, "paused, and has to be continued")                                                \
    X(DENIED, -16, "the token does not allow this")                                                \
    X(NO_QUORUM, -17, "the cluster cannot be reached")                                             \
    X(MOVED, -18, "the keys are not here, or are being moved")                                     \
    X(READS_TOO_LARGE, -21, "the request reads too much data")

/* Evaluates `call`, and returns its status from the enclosing function unless that is VARVE_OK.
 * Only for places where no lock is held and nothing has to be freed. */
#define RETURN_UNLESS_OK(call)                                                                     \
    do {                                                                                           \
        const enum varve_status call_status = (call);                                              \
        if (call_status != VARVE_OK)                                                               \
            return call_status;                                                                    \
    } while (0)

/* Returns `status`. */
enum varve_status status_raise(enum varve_status status);

/* Like status_raise, for a failed system call. Saves the errno `error` for status_reason. */
enum varve_status status_raise_errno(enum varve_status status, int error);

/* Raises the status for the errno of a failed system call: VARVE_NO_SPACE, VARVE_NO_FILES or
 * VARVE_NO_MEMORY for a limit, and VARVE_IO for everything else. */
enum varve_status status_of_errno(int error);

/* Returns the errno of this thread's last VARVE_IO, or 0 if that didn't come from a system call. */
int status_io_errno(void);

/* Returns the errno for a call that root has refused to make, because it cannot act as the user
 * `uid`, who owns the directory. For that errno, status_reason says as whom to run the command. */
int status_errno_needs_user(unsigned uid);

/* Returns the reason for a failure, for use in a message. If `status` is VARVE_IO and this thread's
 * last VARVE_IO came from a system call, the text describes the errno ("Permission denied"), with
 * advice for common setup mistakes. For VARVE_NO_SPACE, VARVE_NO_FILES and VARVE_NO_THREADS it
 * names the limit that caused this thread's last such failure of a system call. Otherwise it is
 * varve_status_text(status). The text is valid until this thread's next call. */
const char *status_reason(enum varve_status status);

/* Describes a failure in `ret_error`, which may be NULL, and returns `status` through status_raise.
 * Truncates texts that are too long. */
enum varve_status error_set(struct varve_error *ret_error, enum varve_status status,
                            const char *format, ...) PRINTF_LIKE(3, 4);

/* Like error_set, for a failure that concerns the file or directory `path`, which may be NULL. */
enum varve_status error_set_path(struct varve_error *ret_error, enum varve_status status,
                                 const char *path, const char *format, ...) PRINTF_LIKE(4, 5);

/* Like error_set_path, for a failure at a byte offset in the file, or at STATUS_NO_OFFSET. */
enum varve_status error_set_at(struct varve_error *ret_error, enum varve_status status,
                               const char *path, uint64_t offset, const char *format, ...)
    PRINTF_LIKE(5, 6);

/* Like error_set, for a failed allocation. Returns VARVE_NO_MEMORY. */
enum varve_status error_no_memory(struct varve_error *ret_error);

/* True if a read that failed with `status` may have met damage, as opposed to a lack of memory or
 * file descriptors. */
static inline bool status_is_damage(enum varve_status status)
{
    return status == VARVE_CORRUPT || status == VARVE_IO || status == VARVE_UNSUPPORTED;
}

/* True for a failure (negative). */
static inline bool status_failed(enum varve_status status)
{
    return (int)status < 0;
}

#endif
