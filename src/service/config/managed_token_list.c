/* The first line is a comment, so the whole text is also a valid token file. */
#include "service/config/managed_token_list.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/crc32c.h"
#include "base/minmax.h"
#include "os/env.h"
#include "os/libc_compat.h"
#include "os/system_info.h"
#include "service/config/limits.h"

#define TITLE "# varve tokens, checksum "
#define HEAD_BYTES (sizeof TITLE - 1 + 8) /* up to the end of the checksum */
#define VERSION_LABEL ", version "

/* Writes the title and the checksum with which `text` has to begin. `text` has at least
 * HEAD_BYTES. */
static void format_checksum_head(struct varve_slice text, char ret_head[HEAD_BYTES + 1])
{
    snprintf(ret_head, HEAD_BYTES + 1, TITLE "%08" PRIx32,
             crc32c_extend(0, text.data + HEAD_BYTES, text.size - HEAD_BYTES));
}

enum varve_status managed_list_encode(const struct token_list *list, uint64_t version,
                                      struct buf *out)
{
    buf_clear(out);
    RETURN_UNLESS_OK(
        buf_append_format(out, TITLE "00000000" VERSION_LABEL "%" PRIu64 "\n", version));
    for (size_t i = 0; i < token_list_count(list); i++)
        RETURN_UNLESS_OK(token_append_line(token_list_at(list, i), out));

    /* Replace the zeros with the checksum. */
    char head[HEAD_BYTES + 1];
    format_checksum_head(buf_slice(out), head);
    memcpy(out->data, head, HEAD_BYTES);
    return VARVE_OK;
}

uint64_t managed_list_version(struct varve_slice text)
{
    char head[HEAD_BYTES + 1], digits[19] = ""; /* too few for a version that could overflow */
    const size_t version_at = HEAD_BYTES + strlen(VERSION_LABEL);
    if (text.size <= version_at)
        return 0;
    format_checksum_head(text, head);
    if (memcmp(text.data, head, HEAD_BYTES) != 0)
        return 0;

    memcpy(digits, text.data + version_at, min_u64(text.size - version_at, sizeof digits - 1));
    return strtoull(digits, NULL, 10);
}

bool managed_list_is_altered(struct varve_slice text)
{
    char head[HEAD_BYTES + 1] = "";
    if (!slice_begins(text, varve_slice_str(TITLE)))
        return false;
    if (text.size < HEAD_BYTES)
        return true;
    format_checksum_head(text, head);
    return memcmp(text.data, head, HEAD_BYTES) != 0;
}

enum varve_status managed_list_decode(struct varve_slice text, struct token_list **ret_list)
{
    if (text.size > 0 && managed_list_version(text) == 0)
        return status_raise(VARVE_INVALID);
    return token_list_parse(text, ret_list, NULL);
}

/* The file */

struct managed_file managed_file_locate(const char *data_dir)
{
    struct managed_file file = {.data_dir = data_dir};
    size_t size = strlen(data_dir);
    while (size > 1 && data_dir[size - 1] == '/')
        size--;
    snprintf(file.dir, sizeof file.dir, "%.*s-tokens", (int)size, data_dir);
    snprintf(file.path, sizeof file.path, "%.*s-tokens/list", (int)size, data_dir);
    snprintf(file.spare, sizeof file.spare, "%.*s-tokens/spare", (int)size, data_dir);
    return file;
}

enum varve_status managed_file_read(const struct managed_file *file, struct buf *text,
                                    struct varve_error *ret_error)
{
    enum varve_status status = env_read_file(env_posix(), file->path, LIMIT_TOKEN_FILE_BYTES, text);

    /* No empty file is ever written, so one must count as damaged. An empty text would mean that
     * there is no file, so make it a line break, which has no valid checksum. */
    if (status == VARVE_OK && text->size == 0)
        status = buf_append_byte(text, '\n');
    if (status == VARVE_OK || status == VARVE_NOT_FOUND)
        return VARVE_OK;
    return error_set_path(ret_error, status, file->path, "cannot read the list of tokens: %s",
                          status_reason(status));
}

/* Returns whether whoever owns the entry could change the store anyway. In a container, the user
 * may differ from one start to the next, and then only the group stays the same. */
static bool has_trusted_owner(const struct stat *entry, const char *data_dir)
{
    struct stat store;
    if (entry->st_uid == 0 || entry->st_uid == geteuid())
        return true;
    return stat(data_dir, &store) == 0 &&
           (entry->st_uid == store.st_uid ||
            (entry->st_gid == store.st_gid && (store.st_mode & S_IWGRP) != 0));
}

/* Checks that only trusted users can change the file or folder at `path`, also if that is a
 * symbolic link. VARVE_INVALID: it has an untrusted owner, or is world-writable. */
static enum varve_status check_permissions(const char *path, const char *data_dir,
                                           struct varve_error *ret_error)
{
    struct stat name, target;
    if (lstat(path, &name) != 0 || stat(path, &target) != 0)
        return error_set_path(ret_error, errno == ENOENT ? VARVE_NOT_FOUND : status_of_errno(errno),
                              path, "cannot read the list of tokens: %s", strerror(errno));

    /* Both the link and its target need a trusted owner; `entry` is the link if that has none. */
    const struct stat *entry = has_trusted_owner(&name, data_dir) ? &target : &name;
    if (!has_trusted_owner(entry, data_dir))
        return error_set_path(
            ret_error, VARVE_INVALID, path,
            "the list of tokens belongs to user %u, who is neither varved's user nor the store's "
            "owner; review its contents, then change its owner to user %u with chown -R",
            (unsigned)entry->st_uid, (unsigned)geteuid());
    if ((target.st_mode & S_IWOTH) != 0)
        return error_set_path(
            ret_error, VARVE_INVALID, path,
            "the list of tokens is world-writable; review its contents, then run chmod -R o-w");
    return VARVE_OK;
}

enum varve_status managed_file_check(const struct managed_file *file, struct varve_error *ret_error)
{
    /* A folder without a list admits nobody. An empty volume often has any mode. */
    RETURN_UNLESS_OK(check_permissions(file->path, file->data_dir, ret_error));
    return check_permissions(file->dir, file->data_dir, ret_error);
}

/* Returns whether the list's folder does not exist yet and data_dir is a mount point. In a
 * container, a new folder beside a volume would vanish with the container. */
static bool lacks_durable_folder(const struct managed_file *file)
{
    return access(file->dir, F_OK) != 0 && system_is_mount_point(file->data_dir);
}

static enum varve_status make_folder(const struct managed_file *file)
{
    char parent[sizeof file->path];
    snprintf(parent, sizeof parent, "%s/..", file->dir);
    const enum varve_status status = env_make_dir(env_posix(), file->dir);
    if (status == VARVE_EXISTS)
        return VARVE_OK;
    if (status != VARVE_OK)
        return status;
    return env_sync_dir(env_posix(), parent);
}

/* Writes the text over the spare file, and syncs it. The spare reserves disk space for the next
 * list of tokens: overwriting it takes no new space unless the text is longer. */
static enum varve_status fill_spare(struct env *env, const struct managed_file *file,
                                    struct varve_slice text)
{
    struct env_file *spare = NULL;
    RETURN_UNLESS_OK(env_open(env, file->spare, ENV_OPEN_WRITE | ENV_OPEN_CREATE, &spare));

    /* The spare may have been the list until the last swap. That swap has to be durable before the
     * file is overwritten. */
    enum varve_status status = env_sync_dir(env, file->dir);
    if (status == VARVE_OK)
        status = env_file_write(spare, 0, text);
    if (status == VARVE_OK)
        status = env_file_truncate(spare, text.size);
    if (status == VARVE_OK)
        status = env_file_sync(spare);
    const enum varve_status closed = env_file_close(spare);
    return status != VARVE_OK ? status : closed;
}

/* Makes the spare file, which holds `text`, the list. The old list becomes the spare, and so keeps
 * its space for the next revocation. */
static enum varve_status swap_in_spare(struct env *env, const struct managed_file *file,
                                       struct varve_slice text)
{
    const int dir = env_posix_open_dir(file->dir);
    const bool has_swapped =
        dir >= 0 && renameat2(dir, strrchr(file->spare, '/') + 1, dir, strrchr(file->path, '/') + 1,
                              RENAME_EXCHANGE) == 0;
    if (dir >= 0)
        close(dir);

    /* NFS and gVisor cannot exchange two names. A rename frees the old list's space, so reserve it
     * again at once. This revocation has worked even if that fails. */
    if (!has_swapped) {
        RETURN_UNLESS_OK(env_rename(env, file->spare, file->path));
        (void)!fill_spare(env, file, text);
    }
    return env_sync_dir(env, file->dir);
}

/* Replaces the list of tokens with `text`, and keeps the spare file at least as long as the list.
 * The spare reserves disk space, so that a token can be revoked even on a full disk. */
static enum varve_status save_text(struct env *env, const struct managed_file *file,
                                   struct varve_slice text)
{
    struct env_file_info old = {0};
    const bool shrinks = env_info(env, file->path, &old) == VARVE_OK && !old.is_directory &&
                         text.size <= old.size_bytes;

    /* A longer list enlarges the spare first: no token is added without the room to revoke it. */
    if (!shrinks) {
        RETURN_UNLESS_OK(fill_spare(env, file, text));
        return env_replace_file(env, file->dir, file->path, text);
    }

    if (fill_spare(env, file, text) == VARVE_OK)
        return swap_in_spare(env, file, text);

    /* A copy-on-write file system needs space even to overwrite. So free the space of the spare,
     * and write a new file. */
    (void)!env_remove(env, file->spare); /* if it stays, the next call says what is wrong */
    return env_replace_file(env, file->dir, file->path, text);
}

/* Replaces the list's file with `text`, or removes it if `text` is empty. The folder is held open
 * meanwhile, so that root follows no link which the server's user has made. */
static enum varve_status replace_file(const struct managed_file *file, struct varve_slice text)
{
    struct env *env = NULL;
    RETURN_UNLESS_OK(env_hold_dir(env_posix(), file->dir, 0, &env));
    enum varve_status status = VARVE_OK;
    if (text.size > 0) {
        status = save_text(env, file, text);
    } else {
        status = env_remove(env, file->path);
        if (status == VARVE_OK)
            status = env_sync_dir(env, file->dir);
    }
    env_release_dir(env);
    return status;
}

enum varve_status managed_file_reserve(const struct managed_file *file, struct varve_slice text)
{
    struct env *env = NULL;
    RETURN_UNLESS_OK(env_hold_dir(env_posix(), file->dir, 0, &env));

    /* The spare may become the list, so one that is not fit for that is replaced. */
    if (check_permissions(file->spare, file->data_dir, NULL) != VARVE_OK ||
        access(file->spare, W_OK) != 0)
        (void)!env_remove(env, file->spare); /* usually there is none */
    const enum varve_status status = fill_spare(env, file, text);
    env_release_dir(env);
    return status;
}

enum varve_status managed_file_write(const struct managed_file *file, struct varve_slice text,
                                     struct varve_error *ret_error)
{
    if (text.size > 0 && lacks_durable_folder(file))
        return error_set(ret_error, VARVE_IO,
                         "data_dir is a mount point, so you must create or mount the directory %s "
                         "to hold the list of tokens",
                         file->dir);

    enum varve_status status = VARVE_OK;
    if (text.size > 0)
        status = make_folder(file);
    if (status == VARVE_OK)
        status = replace_file(file, text);
    if (status == VARVE_OK)
        return VARVE_OK;
    if (status == VARVE_NOT_FOUND && text.size == 0)
        return VARVE_OK; /* there was no file to remove */
    return error_set(ret_error, status == VARVE_NO_SPACE ? status : VARVE_IO, "cannot write %s: %s",
                     file->path, status_reason(status));
}
