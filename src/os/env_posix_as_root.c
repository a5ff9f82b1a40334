/*
 * What root does in the directories of other users. The owner of a store can replace any of its
 * files by a link to a file of root, and then wait for root to run a repair that copies it. So:
 *
 * 1. Root opens and creates the files of another user's directory as that user, and never through a
 *    symbolic link. The kernel then refuses a hard link to root's file, and new files belong to the
 *    user. Only this thread's file system identity changes, and only for one call, because a server
 *    still needs root's rights for its ports and certificates, and a restore has two directories.
 * 2. On the way to the directory, root follows a link of another user only into a directory of the
 *    same user. Each step is relative to a descriptor, so nothing can be exchanged after its check.
 *    This includes the links in the target of root's own link, and the paths of a rename.
 *
 * Root cannot always change its identity: it may lack the capability, the user may be unknown in
 * its namespace, and gVisor has no setfsuid. It then opens nothing there, and the error names the
 * user.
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
#include <sys/vfs.h>
#include <unistd.h>

#include "os/process/fork_safety.h"

#define LINK_DEPTH_MAX 8u  /* of links that lead to links; each takes two paths on the stack */
#define PROCFS_TYPE 0x9fa0 /* PROC_SUPER_MAGIC in statfs(2) */

static int walk_to_dir(const struct posix_name *at, size_t size, unsigned depth);

/* Returns the user who controls where the link `name` leads: the directory's owner, or in a
 * directory of root the link's own. Returns 0 for root, and -1 after a failure. */
static uid_t link_owner(int dir_fd, const char *name)
{
    struct stat dir, link;
    if (fstatat(dir_fd, "", &dir, AT_EMPTY_PATH) != 0 ||
        fstatat(dir_fd, name, &link, AT_SYMLINK_NOFOLLOW) != 0)
        return (uid_t)-1;
    return dir.st_uid != 0 ? dir.st_uid : link.st_uid;
}

/* Opens the directory to which root's own link `at` leads. The kernel would follow any user's link
 * in its target, so this walks that path too. Returns an O_PATH descriptor, or -1 with errno. */
static int follow_link_of_root(const struct posix_name *at, unsigned depth)
{
    /* A link such as /proc/PID/root does not lead where its text says, and involves no path. */
    struct statfs fs;
    if (fstatfs(at->dir_fd, &fs) == 0 && fs.f_type == PROCFS_TYPE)
        return posix_open_at(at, O_PATH | O_DIRECTORY);

    /* If this fails, `at` is a plain file instead of a link. */
    char target[PATH_MAX] = "";
    const ssize_t size = readlinkat(at->dir_fd, at->name, target, sizeof target);
    if (size < 0 || depth == LINK_DEPTH_MAX) {
        errno = size < 0 ? ENOTDIR : ELOOP;
        return -1;
    }
    return walk_to_dir(&(struct posix_name){at->dir_fd, target}, (size_t)size, depth + 1);
}

/* Opens the directory `name`, one component of a path, with O_PATH. A symbolic link that another
 * user controls is followed only to a directory of that user, and fails with ELOOP otherwise.
 * Returns the descriptor, or -1 with errno. */
static int open_component(int dir_fd, const char *name, unsigned depth)
{
    const struct posix_name at = {dir_fd, name};
    struct stat target;
    int fd = posix_open_at(&at, O_PATH | O_DIRECTORY | O_NOFOLLOW);
    if (fd >= 0 || errno != ENOTDIR) /* with these flags, a link gives ENOTDIR */
        return fd;

    const uid_t owner = link_owner(dir_fd, name);
    if (owner == 0)
        return follow_link_of_root(&at, depth);
    fd = posix_open_at(&at, O_PATH | O_DIRECTORY);
    if (fd >= 0 && (fstat(fd, &target) != 0 || target.st_uid != owner)) {
        close(fd);
        errno = ELOOP;
        return -1;
    }
    return fd;
}

/* Opens the directory that the first `size` bytes of at->name lead to, one component at a time, so
 * that each symbolic link on the way is checked. `depth` counts the links that have led to this
 * path. Returns an O_PATH descriptor, or -1 with errno. */
static int walk_to_dir(const struct posix_name *at, size_t size, unsigned depth)
{
    char path[PATH_MAX], *rest = path;
    if (size >= sizeof path || at->name[0] == '\0') {
        errno = size > 0 ? ENAMETOOLONG : ENOENT;
        return -1;
    }
    snprintf(path, sizeof path, "%.*s", (int)size, at->name);
    int fd = open_component(at->dir_fd, path[0] == '/' ? "/" : ".", depth);
    while (fd >= 0 && rest != NULL) {
        const char *name = strsep(&rest, "/");
        if (name[0] == '\0') /* a leading, trailing or doubled slash */
            continue;
        const int next = open_component(fd, name, depth);
        close_keeping_errno(fd);
        fd = next;
    }
    return fd;
}

/* For root: runs `call` for `at` as the user who owns the directory at->dir_fd, and follows no link
 * that another user controls. Returns the result of `call`, or -1 with errno. */
static int call_as_dir_owner(const struct posix_name *at, posix_call_fn call, int flags)
{
    struct stat dir;
    if (fstatat(at->dir_fd, "", &dir, AT_EMPTY_PATH) != 0)
        return -1;

    /* In root's own directory, a symbolic link (ELOOP) is followed if it is root's too. */
    if (dir.st_uid == 0) {
        const int result = call(at, flags | O_NOFOLLOW);
        if (result < 0 && errno == ELOOP && link_owner(at->dir_fd, at->name) == 0)
            return call(at, flags);
        return result;
    }

    /* Take the owner's file system identity, in this thread and for this call only. */
    int death_signal = 0;
    (void)prctl(PR_GET_PDEATHSIG, &death_signal); /* a change of identity clears it */
    const gid_t group = (gid_t)setfsgid(dir.st_gid);
    const uid_t user = (uid_t)setfsuid(dir.st_uid);

    /* These calls report no error. They return the previous identity, so a repetition shows whether
     * they have worked. */
    const bool is_owner =
        (gid_t)setfsgid(dir.st_gid) == dir.st_gid && (uid_t)setfsuid(dir.st_uid) == dir.st_uid;
    const int result = is_owner ? call(at, flags | O_NOFOLLOW) : -1;
    const int error = is_owner ? errno : status_errno_needs_user(dir.st_uid);
    (void)setfsuid(user);
    (void)setfsgid(group);
    (void)prctl(PR_SET_PDEATHSIG, death_signal);
    errno = error;
    return result;
}

/* Returns `at` relative to its last directory, which root opens with walk_to_dir. After a failure
 * the result's dir_fd is -1, with errno. The caller calls close_parent in any case. */
static struct posix_name open_parent(const struct posix_name *at)
{
    const char *slash = strrchr(at->name, '/');
    if (geteuid() != 0 || slash == NULL || slash[1] == '\0')
        return *at;
    const size_t size = (size_t)(slash - at->name) + 1;
    return (struct posix_name){walk_to_dir(at, size, /* depth */ 0), slash + 1};
}

/* Closes the directory of `leaf`, if open_parent has opened one for `at`. Keeps errno. */
static void close_parent(const struct posix_name *leaf, const struct posix_name *at)
{
    if (leaf->dir_fd >= 0 && leaf->dir_fd != at->dir_fd)
        close_keeping_errno(leaf->dir_fd);
}

int posix_call_as_owner(const struct posix_name *at, posix_call_fn call, int flags)
{
    if (geteuid() != 0)
        return call(at, flags);

    /* It is the owner of the name's last directory who counts, so open that first. */
    const struct posix_name leaf = open_parent(at);
    const int result = leaf.dir_fd != -1 ? call_as_dir_owner(&leaf, call, flags) : -1;
    close_parent(&leaf, at);
    return result;
}

int posix_rename_at(const struct posix_name *from, const struct posix_name *to)
{
    const struct posix_name a = open_parent(from);
    if (a.dir_fd == -1)
        return -1;
    const struct posix_name b = open_parent(to);
    const int result = b.dir_fd != -1 ? renameat(a.dir_fd, a.name, b.dir_fd, b.name) : -1;
    close_parent(&a, from);
    close_parent(&b, to);
    return result;
}

int posix_open_dir(const struct posix_name *at, bool no_links)
{
    const int flags = O_PATH | O_DIRECTORY | (no_links ? O_NOFOLLOW : 0);
    if (geteuid() != 0)
        return posix_open_at(at, flags);
    if (no_links)
        return posix_call_as_owner(at, posix_open_at, flags);
    return walk_to_dir(at, strlen(at->name), /* depth */ 0);
}

int env_posix_open_dir(const char *path)
{
    const int dir_fd = posix_open_dir(&(struct posix_name){AT_FDCWD, path}, /* no_links */ false);
    if (dir_fd < 0)
        return -1;
    const int fd = posix_open_at(&(struct posix_name){dir_fd, "."}, O_RDONLY | O_DIRECTORY);
    close_keeping_errno(dir_fd);
    return fd;
}
