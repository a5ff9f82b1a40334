/*
 * The files that every store has are checked as well as the directory. After a copy by root, the
 * directory often has the right owner while the files in it belong to root.
 */
#include "service/ownership.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

/* Returns false only if permission is denied. Other errors, such as a missing file, return true. */
static bool is_open_to_us(const char *path, int mode)
{
    return faccessat(AT_FDCWD, path, mode, AT_EACCESS) == 0 || errno != EACCES;
}

/* Returns whether `dir` is a file, or a non-empty directory that is not a store, such as /var/lib.
 * Changing the owner of these would do harm. */
static bool is_no_store(const char *dir, const struct stat *info)
{
    DIR *listing = opendir(dir);
    if (listing == NULL)
        return !S_ISDIR(info->st_mode);
    bool has_current = false, has_content = false;
    for (const struct dirent *entry; (entry = readdir(listing)) != NULL;) {
        has_current |= strcmp(entry->d_name, "CURRENT") == 0;
        has_content |= entry->d_name[0] != '.' && strcmp(entry->d_name, "lost+found") != 0;
    }
    closedir(listing);
    return has_content && !has_current;
}

void ownership_report(const struct logger *logger, const char *dir)
{
    static const struct {
        const char *name;
        int mode;
    } parts[] = {{"", R_OK | W_OK | X_OK}, {"/LOCK", R_OK | W_OK}, {"/CURRENT", R_OK}};
    for (size_t i = 0; i < ARRAY_COUNT(parts); i++) {
        char path[PATH_MAX];
        struct stat info = {0};
        snprintf(path, sizeof path, "%s%s", dir, parts[i].name);
        if (is_open_to_us(path, parts[i].mode) || stat(path, &info) != 0 ||
            info.st_uid == geteuid())
            continue;
        if (i == 0 && is_no_store(dir, &info))
            return;
        logger_print(logger, VARVE_LOG_ERROR,
                     "%s belongs to user %u, but varved runs as user %u; to change the owner, run "
                     "as root: chown -R %u %s",
                     path, (unsigned)info.st_uid, (unsigned)geteuid(), (unsigned)geteuid(), dir);
        return;
    }
}
