/* varve/status.h: the status codes that the library returns.
 *
 * 0 is success. A positive status is an expected outcome that the caller handles (there is no such
 * key, the iterator is at its end, try again later). A negative status is a failure that a caller
 * forwards unless it can recover from it. All functions here are thread safe and never fail.
 *
 * The comment of each function lists its statuses. Where it mentions a *system error*, that is one
 * of these:
 * VARVE_IO: a system call on a file has failed; `ret_error`, if there is one, has the reason.
 * VARVE_NO_FILES: the process or the system is out of file descriptors.
 * VARVE_NO_MEMORY: an allocation has failed. */
#ifndef VARVE_STATUS_H
#define VARVE_STATUS_H

#include <stdint.h>

#include <varve/slice.h>

#ifdef __cplusplus
extern "C" {
#endif

#define VARVE_API __attribute__((visibility("default")))
#define VARVE_MUST_CHECK __attribute__((warn_unused_result))

/* Columns: name, number, human-readable text. */
#define VARVE_STATUS_MAP(X)                                                                        \
    X(OK, 0, "ok")                                                                                 \
    X(NOT_FOUND, 1, "not found")                                                                   \
    X(END, 2, "end reached")                                                                       \
    X(BUSY, 3, "busy, try again later")                                                            \
    X(CONFLICT, 4, "a condition does not hold")                                                    \
    X(EXISTS, 5, "exists already")                                                                 \
    X(WOULD_BLOCK, 6, "would have to wait for the disk")                                           \
    X(NOT_ERASED, 8, "the compaction finished, but deleted data is still in use")                  \
    X(INVALID, -1, "invalid argument")                                                             \
    X(TOO_LARGE, -2, "too large")                                                                  \
    X(NO_MEMORY, -3, "out of memory")                                                              \
    X(NO_FILES, -4, "out of file descriptors")                                                     \
    X(IO, -5, "input/output error")                                                                \
    X(NO_SPACE, -6, "no space left on device")                                                     \
    X(CORRUPT, -7, "damaged data")                                                                 \
    X(READ_ONLY, -8, "the store is read-only")                                                     \
    X(OUTCOME_UNKNOWN, -9, "the write may or may not have happened")                               \
    X(CLOSED, -10, "the store is closed")                                                          \
    X(LOCKED, -11, "another process holds the store")                                              \
    X(UNSUPPORTED, -12, "a format that this build does not read")                                  \
    X(HISTORY_GONE, -13, "the changes since that revision are not kept any more")                  \
    X(HISTORY_CHANGED, -14, "that revision is not part of the store's history")                    \
    X(NO_THREADS, -15, "cannot start a thread")                                                    \
    X(CANCELLED, -19, "the operation was canceled")                                                \
    X(UNREACHABLE, -20, "the server cannot be reached")

/* varve's own build, which is C23, defines VARVE_OWN_BUILD so that the compiler warns about every
 * ignored status. Other programs get warnings only for functions marked VARVE_MUST_CHECK. */
#ifdef VARVE_OWN_BUILD
#define VARVE_NODISCARD [[nodiscard]]
#else
#define VARVE_NODISCARD
#endif
enum VARVE_NODISCARD varve_status {
#define VARVE_STATUS_ENUM(name, number, text) VARVE_##name = (number),
    VARVE_STATUS_MAP(VARVE_STATUS_ENUM)
#undef VARVE_STATUS_ENUM

    /* No function returns these. */
    VARVE_STATUS_RESERVED_1 = 7,
    VARVE_STATUS_RESERVED_2 = -16,
    VARVE_STATUS_RESERVED_3 = -17,
    VARVE_STATUS_RESERVED_4 = -18,
    VARVE_STATUS_RESERVED_5 = -21,
};
#undef VARVE_NODISCARD

/* These return a status's name without the prefix ("NOT_FOUND") and its text. The
 * strings are static. An unknown number gives "UNKNOWN" and "unknown status". */
VARVE_API const char *varve_status_name(enum varve_status status);
VARVE_API const char *varve_status_text(enum varve_status status);

/* A human-readable description of a failure, for opening, recovery and options. Filled only on
 * failure. `path` is empty and `offset` is UINT64_MAX where they do not apply. */
struct varve_error {
    enum varve_status status;
    uint64_t offset;
    char path[512];
    char text[512];
};

/* A damaged part of a table; see varve_discard_damaged. All bounds are inclusive. If only a large
 * value is damaged, the bounds are its key and its revision. */
struct varve_loss {
    uint64_t table; /* the number in the file's name */
    struct varve_slice first_key, last_key;
    uint64_t first_revision, last_revision;
    uint64_t keys_deleted; /* keys between the bounds whose older values are deleted too */
};
/* `loss` is borrowed until the call returns. */
typedef void (*varve_loss_fn)(void *context, const struct varve_loss *loss);

#ifdef __cplusplus
}
#endif
#endif
