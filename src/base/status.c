/* The names and texts of statuses, and the one place where statuses are raised. */
#include "base/status.h"

#include <errno.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include <varve/status.h>

/* The errno is kept for the statuses that have several causes. Each has its own variable,
 * because cleaning up after a failure may fail with another status. */
static thread_local int io_errno, no_space_errno, no_files_errno;

#define ERRNO_NEEDS_USER 4096 /* the kernel's own numbers end at 4095 */
static thread_local char needs_user_reason[96];

__attribute__((noinline)) enum varve_status status_raise(enum varve_status status)
{
    __asm__ volatile(""); /* keeps calls from being optimized away, so breakpoints work */
    if (status == VARVE_IO)
        io_errno = 0;
    return status;
}

enum varve_status status_raise_errno(enum varve_status status, int error)
{
    (void)status_raise(status); /* it returns its argument */
    if (status == VARVE_IO)
        io_errno = error;
    else if (status == VARVE_NO_SPACE)
        no_space_errno = error;
    else if (status == VARVE_NO_FILES)
        no_files_errno = error;
    return status;
}

enum varve_status status_of_errno(int error)
{
    switch (error) {
    case ENOSPC:
    case EDQUOT:
    case EFBIG: /* the file size limit was hit; writing to a new file may still work */
        return status_raise_errno(VARVE_NO_SPACE, error);
    case EMFILE:
    case ENFILE:
        return status_raise_errno(VARVE_NO_FILES, error);
    case ENOMEM:
        return status_raise(VARVE_NO_MEMORY);
    default:
        return status_raise_errno(VARVE_IO, error);
    }
}

int status_io_errno(void)
{
    return io_errno;
}

int status_errno_needs_user(unsigned uid)
{
    snprintf(needs_user_reason, sizeof needs_user_reason,
             "root cannot act as the directory's owner on this system; run this as user %u", uid);
    return ERRNO_NEEDS_USER;
}

const char *status_reason(enum varve_status status)
{
    /* One status stands for several limits, and each is raised in a different place. */
    if (status == VARVE_NO_SPACE && no_space_errno == EDQUOT)
        return "Disk quota exceeded";
    if (status == VARVE_NO_SPACE && no_space_errno == EFBIG)
        return "File too large; check ulimit -f, or under systemd LimitFSIZE=";
    if (status == VARVE_NO_FILES && no_files_errno == ENFILE)
        return "the system is out of file descriptors; check sysctl fs.file-max";
    if (status == VARVE_NO_FILES && no_files_errno == EMFILE)
        return "out of file descriptors; check ulimit -n, or under systemd LimitNOFILE=";
    if (status == VARVE_NO_FILES && no_files_errno == ENOSPC)
        return "too many watched file descriptors; check sysctl fs.epoll.max_user_watches";
    if (status == VARVE_NO_THREADS)
        return "cannot start a thread; check the limits on threads (ulimit -u, under systemd "
               "TasksMax=, a container's pids limit) and on address space (ulimit -v)";

    if (status != VARVE_IO || io_errno == 0)
        return varve_status_text(status);

    /* For mistakes in a setup, the system's text alone would mislead or not help. */
    switch (io_errno) {
    case ERRNO_NEEDS_USER:
        return needs_user_reason;
    case ELOOP:
        return "unexpected symbolic link in the path";
    case ENXIO:
        return "not a regular file";
    case EACCES:
        return "Permission denied; check its owner and mode, and those of its parent directories";
    case EROFS:
        return "Read-only file system; mount it writable, or under systemd set ReadWritePaths=";
    default:
        return strerror(io_errno);
    }
}

PRINTF_LIKE(5, 0)
static void fill_error(struct varve_error *ret_error, enum varve_status status, const char *path,
                       uint64_t offset, const char *format, va_list args)
{
    if (ret_error == NULL)
        return;
    ret_error->status = status;
    ret_error->offset = offset;
    snprintf(ret_error->path, sizeof ret_error->path, "%s", path != NULL ? path : "");
    vsnprintf(ret_error->text, sizeof ret_error->text, format, args);
}

enum varve_status error_set(struct varve_error *ret_error, enum varve_status status,
                            const char *format, ...)
{
    va_list args;
    va_start(args, format);
    fill_error(ret_error, status, NULL, STATUS_NO_OFFSET, format, args);
    va_end(args);
    return status_raise(status);
}

enum varve_status error_set_path(struct varve_error *ret_error, enum varve_status status,
                                 const char *path, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    fill_error(ret_error, status, path, STATUS_NO_OFFSET, format, args);
    va_end(args);
    return status_raise(status);
}

enum varve_status error_set_at(struct varve_error *ret_error, enum varve_status status,
                               const char *path, uint64_t offset, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    fill_error(ret_error, status, path, offset, format, args);
    va_end(args);
    return status_raise(status);
}

const char *varve_status_name(enum varve_status status)
{
    switch (status) {
#define STATUS_NAME(name, number, text)                                                            \
    case VARVE_##name:                                                                             \
        return #name;
        VARVE_STATUS_MAP(STATUS_NAME)
        INTERNAL_STATUS_MAP(STATUS_NAME)
#undef STATUS_NAME
    }
    return "UNKNOWN";
}

const char *varve_status_text(enum varve_status status)
{
    switch (status) {
#define STATUS_TEXT(name, number, text)                                                            \
    case VARVE_##name:                                                                             \
        return text;
        VARVE_STATUS_MAP(STATUS_TEXT)
        INTERNAL_STATUS_MAP(STATUS_TEXT)
#undef STATUS_TEXT
    }
    return "unknown status";
}

enum varve_status error_no_memory(struct varve_error *ret_error)
{
    return error_set(ret_error, VARVE_NO_MEMORY, "out of memory");
}
