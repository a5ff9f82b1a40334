/* The checks use the open descriptor, not the path, so that nobody can swap the file in between.
 * The file is opened without blocking, because it might be a pipe. */
#include "os/secret_file.h"

#include <errno.h>
#include <fcntl.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#define OTHERS_MASK 077u
/* Files owned by root may be group-readable. Kubernetes mounts secrets as root, and gives other
 * users access through the group. */
#define OTHERS_MASK_OF_ROOT 037u

/* Container systems mount secrets in /run/secrets, readable for all, and Compose with the owner
 * that they have on the host. There it is the container that keeps other users out. */
static bool is_container_secret(const char *path, const struct stat *info)
{
    static const char folder[] = "/run/secrets/";
    return strncmp(path, folder, strlen(folder)) == 0 && strstr(path, "/../") == NULL &&
           (info->st_mode & S_IWOTH) == 0;
}

static enum varve_status system_error(const char *path, struct varve_error *ret_error)
{
    return error_set_path(ret_error, errno == ENOENT ? VARVE_NOT_FOUND : status_of_errno(errno),
                          path, "cannot be read: %s", strerror(errno));
}

/* Returns whether `error`, an errno of open, lasts until somebody changes the path or its mode. */
static bool is_permanent(int error)
{
    return error == ENOENT || error == ENOTDIR || error == ELOOP || error == ENXIO ||
           error == EACCES || error == EPERM;
}

/* Checks that the open file is a regular one, satisfies `rule`, and has at most `bytes_max`. */
static enum varve_status check_file(int fd, const char *path, enum secret_file_rule rule,
                                    size_t bytes_max, struct varve_error *ret_error)
{
    struct stat info = {0};
    if (fstat(fd, &info) != 0)
        return system_error(path, ret_error);
    if (!S_ISREG(info.st_mode))
        return error_set_path(ret_error, VARVE_INVALID, path, "is not a regular file");

    if (is_container_secret(path, &info)) /* the container keeps other users out */
        rule = SECRET_FILE_ANY;
    if (rule == SECRET_FILE_PRIVATE && info.st_uid != 0 && info.st_uid != geteuid())
        return error_set_path(
            ret_error, VARVE_INVALID, path,
            "belongs to user %u; it must belong to this process's user (%u) or to root",
            (unsigned)info.st_uid, (unsigned)geteuid());
    /* A file of root may be readable by its group, because Kubernetes mounts secrets like that. */
    const unsigned mask = info.st_uid == 0 ? OTHERS_MASK_OF_ROOT : OTHERS_MASK;
    if (rule == SECRET_FILE_PRIVATE && (info.st_mode & mask) != 0)
        return error_set_path(ret_error, VARVE_INVALID, path,
                              "has mode %04o, which gives other users access; it must be "
                              "0600 or stricter (chmod 600), or 0640 if root owns it",
                              (unsigned)info.st_mode & 07777u);
    if (info.st_size < 0 || (uint64_t)info.st_size > bytes_max)
        return error_set_path(ret_error, VARVE_INVALID, path, "is larger than %zu bytes",
                              bytes_max);
    return VARVE_OK;
}

/* Appends the rest of the file to `out`. Enforces `bytes_max` even if the file grows meanwhile. */
static enum varve_status read_all(int fd, const char *path, size_t bytes_max, struct buf *out,
                                  struct varve_error *ret_error)
{
    char piece[4096];
    size_t total = 0;
    for (;;) {
        ssize_t size = read(fd, piece, sizeof piece);
        if (size < 0 && errno == EINTR)
            continue;
        if (size < 0)
            return system_error(path, ret_error);
        if (size == 0)
            return VARVE_OK;
        total += (size_t)size;
        if (total > bytes_max)
            return error_set_path(ret_error, VARVE_INVALID, path, "is larger than %zu bytes",
                                  bytes_max);
        if (buf_append(out, piece, (size_t)size) != VARVE_OK)
            return error_no_memory(ret_error);
    }
}

enum varve_status secret_file_read(const char *path, enum secret_file_rule rule, size_t bytes_max,
                                   struct buf *out, struct varve_error *ret_error)
{
    int fd = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK | O_NOCTTY);
    if (fd < 0 && rule == SECRET_FILE_OR_EMPTY && is_permanent(errno))
        return VARVE_OK;
    if (fd < 0)
        return system_error(path, ret_error);
    enum varve_status status = check_file(fd, path, rule, bytes_max, ret_error);
    if (status == VARVE_OK)
        status = read_all(fd, path, bytes_max, out, ret_error);
    close(fd);
    return status;
}
