/*
 * What root does in the directories of other users. The owner of a store can replace any of its
 * files by a link to a file of root, and waits for root to run a repair that copies it. So:
 *
 * 1. Root opens and creates the files of another user's directory as that user, and never through a
 *    symbolic link. The kernel then refuses a hard link to root's file, and new files belong to the
 *    user. Only this thread's file system identity changes, and only for one call, because a server
 *    still needs root's rights for its ports and certificates, and a restore has two directories.
 * 2. On the way to the directory, root follows a link of another user only into a directory of the
 *    same user. Each step is relative to a descriptor, so nothing can be exchanged after its check.
 *
 * Without the capability to change the identity, links are still refused, and new files are root's.
 */
#include "os/env_posix.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <sys/fsuid.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <unistd.h>

/* Closes `fd`, and returns -1 with `error` in errno. */
static int fail(int fd, int error)
{
    if (fd >= 0)
        close(fd);
    errno = error;
    return -1;
}

/* Returns the user who decides where `name` leads; 0 for root. */
static uid_t link_owner(int dir_fd, const char *name)
{
    struct stat dir, link;
    if (fstatat(dir_fd, "", &dir, AT_EMPTY_PATH) != 0 ||
        fstatat(dir_fd, name, &link, AT_SYMLINK_NOFOLLOW) != 0)
        return (uid_t)-1;
    return dir.st_uid != 0 ? dir.st_uid : link.st_uid;
}

static int step(int dir_fd, const char *name)
{
    const struct posix_name at = {dir_fd, name};
    struct stat target;
    int fd = posix_open_at(&at, O_PATH | O_DIRECTORY | O_NOFOLLOW);
    if (fd >= 0 || errno != ENOTDIR)
        return fd;
    const uid_t owner = link_owner(dir_fd, name);
    fd = posix_open_at(&at, O_PATH | O_DIRECTORY);
    if (fd >= 0 && owner != 0 && (fstat(fd, &target) != 0 || target.st_uid != owner))
        return fail(fd, ELOOP);
    return fd;
}

/* Opens the directory that the first `size` bytes of the name lead to. */
static int walk(const struct posix_name *at, size_t size)
{
    char path[PATH_MAX], *rest = path;
    if (size >= sizeof path || at->name[0] == '\0')
        return fail(-1, size > 0 ? ENAMETOOLONG : ENOENT);
    snprintf(path, sizeof path, "%.*s", (int)size, at->name);
    int fd = step(at->dir_fd, path[0] == '/' ? "/" : ".");
    while (fd >= 0 && rest != NULL) {
        const char *name = strsep(&rest, "/");
        if (name[0] == '\0')
            continue;
        const int next = step(fd, name);
        (void)fail(fd, errno);
        fd = next;
    }
    return fd;
}

int posix_call_as_owner(const struct posix_name *at, posix_call_fn call, int flags)
{
    if (geteuid() != 0)
        return call(at, flags);
    const char *slash = strrchr(at->name, '/');
    const bool walks = slash != NULL && slash[1] != '\0';
    const struct posix_name leaf = {walks ? walk(at, (size_t)(slash - at->name) + 1) : at->dir_fd,
                                    walks ? slash + 1 : at->name};
    struct stat dir;
    int result = -1, death_signal = 0;
    if (leaf.dir_fd == -1 || fstatat(leaf.dir_fd, "", &dir, AT_EMPTY_PATH) != 0) {
        /* errno says why */
    } else if (dir.st_uid == 0) {
        result = call(&leaf, flags | O_NOFOLLOW);
        if (result < 0 && errno == ELOOP && link_owner(leaf.dir_fd, leaf.name) == 0)
            result = call(&leaf, flags);
    } else {
        (void)prctl(PR_GET_PDEATHSIG, &death_signal); /* a change of identity clears it */
        const gid_t group = (gid_t)setfsgid(dir.st_gid);
        const uid_t user = (uid_t)setfsuid(dir.st_uid);
        result = call(&leaf, flags | O_NOFOLLOW);
        const int error = errno;
        (void)setfsuid(user);
        (void)setfsgid(group);
        (void)prctl(PR_SET_PDEATHSIG, death_signal);
        errno = error;
    }
    if (walks)
        (void)fail(leaf.dir_fd, errno);
    return result;
}

int posix_open_dir(const struct posix_name *at, bool no_links)
{
    const int flags = O_PATH | O_DIRECTORY | (no_links ? O_NOFOLLOW : 0);
    if (geteuid() != 0)
        return posix_open_at(at, flags);
    return no_links ? posix_call_as_owner(at, posix_open_at, flags) : walk(at, strlen(at->name));
}

int env_posix_open_dir(const char *path)
{
    const int dir_fd = posix_open_dir(&(struct posix_name){AT_FDCWD, path}, false);
    if (dir_fd < 0)
        return -1;
    const int fd = posix_open_at(&(struct posix_name){dir_fd, "."}, O_RDONLY | O_DIRECTORY);
    (void)fail(dir_fd, errno);
    return fd;
}
