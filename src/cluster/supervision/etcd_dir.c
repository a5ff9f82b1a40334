/*
 * Only what is inside the folder is ever renamed or removed. So the folder itself may be a mount
 * point, or a symbolic link that systemd has made.
 */
#include "cluster/supervision/etcd_dir.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <ftw.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "cluster/supervision/hosts.h"
#include "os/env.h"
#include "os/secret_file.h"
#include "json/jansson_load.h"
#include "json/jansson_tree.h"

#define MEMBERS_FILE "members.json"
#define FILE_BYTES_MAX (64u << 10)
#define ID_BYTES 17u
#define WALK_FDS 8

static enum varve_status fail_with_errno(const char *path, const char *what,
                                         struct varve_error *ret_error)
{
    return error_set_path(ret_error, status_of_errno(errno), path, "cannot %s: %s", what,
                          strerror(errno));
}

static const char *path_of(const struct etcd_dir *dir, const char *name, char ret_path[PATH_MAX])
{
    snprintf(ret_path, PATH_MAX, "%s/%.24s", dir->path, name);
    return ret_path;
}

void etcd_dir_locate(struct etcd_dir *dir, const char *data_dir)
{
    size_t size = strlen(data_dir);
    while (size > 1 && data_dir[size - 1] == '/')
        size--;
    snprintf(dir->path, sizeof dir->path, "%.*s-etcd", (int)size, data_dir);
    path_of(dir, "data", dir->data_path);
    dir->fd = -1;
    dir->lock = NULL;
}

enum varve_status etcd_dir_open(struct etcd_dir *dir, struct varve_error *ret_error)
{
    if (mkdir(dir->path, 0700) != 0 && errno != EEXIST)
        return fail_with_errno(dir->path, "create the etcd directory", ret_error);
    dir->fd = env_posix_open_dir(dir->path);
    if (dir->fd < 0)
        return fail_with_errno(dir->path, "open the etcd directory", ret_error);

    char lock_path[PATH_MAX];
    enum varve_status status =
        env_lock_file(env_posix(), path_of(dir, "LOCK", lock_path), &dir->lock);
    if (status == VARVE_LOCKED)
        return error_set_path(ret_error, status, dir->path,
                              "another process is using the etcd directory");
    if (status != VARVE_OK)
        return error_set_path(ret_error, status, lock_path, "cannot lock: %s",
                              status_reason(status));

    /* Sync the parent directory. etcd syncs what it creates, but not the entry of this folder. */
    char parent[PATH_MAX];
    status = env_sync_dir(env_posix(), path_of(dir, "..", parent));
    if (status != VARVE_OK)
        return error_set_path(ret_error, status, parent, "cannot sync it: %s",
                              status_reason(status));
    return VARVE_OK;
}

void etcd_dir_close(struct etcd_dir *dir)
{
    if (dir->lock != NULL)
        env_unlock_file(env_posix(), dir->lock);
    if (dir->fd >= 0)
        close(dir->fd);
    dir->lock = NULL;
    dir->fd = -1;
}

bool etcd_dir_has_data(const struct etcd_dir *dir)
{
    /* etcd creates the folder of its WAL under another name, and renames it when it is complete. */
    char path[PATH_MAX];
    DIR *wal = opendir(path_of(dir, "data/member/wal", path));
    if (wal == NULL)
        return errno != ENOENT;

    /* An empty folder does not count: etcd would start under its old id, having forgotten its
     * votes. */
    const struct dirent *entry = NULL;
    errno = 0;
    do
        entry = readdir(wal);
    while (entry != NULL && fnmatch("*.wal", entry->d_name, 0) != 0);
    const bool has_data = entry != NULL || errno != 0;
    closedir(wal);
    return has_data;
}

bool etcd_dir_shares_disk(const struct etcd_dir *dir, const char *data_dir)
{
    struct stat store, etcd;
    return stat(data_dir, &store) != 0 || fstat(dir->fd, &etcd) != 0 || store.st_dev == etcd.st_dev;
}

/* The membership */

/* Fills the zeroed `ret_membership` from the JSON of MEMBERS_FILE. Returns false if that is
 * malformed. */
static bool decode_membership(const json_t *root, struct membership *ret_membership)
{
    const json_t *members = json_object_get(root, "members");
    struct member_list *list = &ret_membership->list;
    if (!json_is_array(members) || json_array_size(members) > CLUSTER_MEMBERS_MAX)
        return false;

    ret_membership->own_id = tree_id_at(root, "member_id");
    ret_membership->is_founder = json_is_true(json_object_get(root, "is_founder"));
    ret_membership->must_create = json_is_true(json_object_get(root, "must_create"));
    ret_membership->is_replacing = json_is_true(json_object_get(root, "is_replacing"));
    list->cluster_id = tree_id_at(root, "cluster_id");
    for (; list->count < json_array_size(members); list->count++) {
        const json_t *from = json_array_get(members, list->count);
        struct cluster_member *to = &list->at[list->count];
        to->id = tree_id_at(from, "id");
        to->is_learner = json_is_true(json_object_get(from, "is_learner"));
        snprintf(to->name, sizeof to->name, "%s", tree_text_at(from, "name"));
        snprintf(to->peer_url, sizeof to->peer_url, "%s", tree_text_at(from, "peer_url"));
        snprintf(to->client_url, sizeof to->client_url, "%s", tree_text_at(from, "client_url"));
    }
    return true;
}

enum varve_status etcd_dir_read(const struct etcd_dir *dir, struct membership *ret_membership,
                                struct varve_error *ret_error)
{
    char path[PATH_MAX];
    struct buf text = {0};
    memset(ret_membership, 0, sizeof *ret_membership);
    enum varve_status status = secret_file_read(path_of(dir, MEMBERS_FILE, path), SECRET_FILE_ANY,
                                                FILE_BYTES_MAX, &text, ret_error);
    if (status == VARVE_OK) {
        json_error_t failure;
        json_t *root = tree_load(buf_slice(&text), 0, &failure);
        if (root == NULL && tree_ran_out_of_memory(&failure))
            status = error_no_memory(ret_error);
        else if (!decode_membership(root, ret_membership))
            status = error_set_path(ret_error, VARVE_CORRUPT, path, "is damaged");
        json_decref(root);
    }
    buf_deinit(&text);
    return status == VARVE_NOT_FOUND ? VARVE_OK : status;
}

static json_t *encode_id(uint64_t id)
{
    char text[ID_BYTES];
    snprintf(text, sizeof text, "%" PRIx64, id);
    return json_string(text);
}

/* Returns the JSON for MEMBERS_FILE, or NULL if memory is short. */
static json_t *encode_membership(const struct membership *membership)
{
    const struct member_list *list = &membership->list;
    json_t *members = json_array();
    for (const struct cluster_member *one = list->at; one < list->at + list->count; one++) {
        json_t *member = json_pack("{s:o, s:s, s:s, s:s, s:b}", "id", encode_id(one->id), "name",
                                   one->name, "peer_url", one->peer_url, "client_url",
                                   one->client_url, "is_learner", one->is_learner);
        if (json_array_append_new(members, member) != 0) {
            json_decref(members);
            return NULL;
        }
    }
    return json_pack("{s:o, s:o, s:b, s:b, s:b, s:o}", "cluster_id", encode_id(list->cluster_id),
                     "member_id", encode_id(membership->own_id), "is_founder",
                     membership->is_founder, "must_create", membership->must_create, "is_replacing",
                     membership->is_replacing, "members", members);
}

enum varve_status etcd_dir_write(const struct etcd_dir *dir, const struct membership *membership,
                                 struct varve_error *ret_error)
{
    [[gnu::cleanup(buf_deinit)]] struct buf text = {0};
    if (tree_write(encode_membership(membership), &text) != VARVE_OK)
        return error_no_memory(ret_error);

    char path[PATH_MAX];
    const enum varve_status status = env_replace_file(
        env_posix(), dir->path, path_of(dir, MEMBERS_FILE, path), buf_slice(&text));
    if (status != VARVE_OK)
        return error_set_path(ret_error, status, path, "cannot write it: %s",
                              status_reason(status));
    return VARVE_OK;
}

/* Clearing */

static int remove_entry(const char *path, const struct stat *info, int type, struct FTW *place)
{
    return remove(path);
}

enum varve_status etcd_dir_discard_data(const struct etcd_dir *dir, struct varve_error *ret_error)
{
    if (nftw(dir->data_path, remove_entry, WALK_FDS, FTW_DEPTH | FTW_PHYS) != 0 && errno != ENOENT)
        return fail_with_errno(dir->data_path, "remove it", ret_error);
    return VARVE_OK;
}

enum varve_status etcd_dir_put_data_aside(const struct etcd_dir *dir, struct varve_error *ret_error)
{
    char name[32];
    struct stat info;
    unsigned number = 1;
    do
        snprintf(name, sizeof name, "data.old-%u", number++);
    while (fstatat(dir->fd, name, &info, AT_SYMLINK_NOFOLLOW) == 0);

    if (renameat(dir->fd, "data", dir->fd, name) != 0) {
        if (errno == ENOENT) /* there is no data */
            return VARVE_OK;
        return fail_with_errno(dir->data_path, "move it aside", ret_error);
    }
    if (fsync(dir->fd) != 0)
        return fail_with_errno(dir->path, "sync it", ret_error);
    return VARVE_OK;
}

enum varve_status etcd_dir_clear(const struct etcd_dir *dir, struct varve_error *ret_error)
{
    char file[PATH_MAX];
    path_of(dir, MEMBERS_FILE, file);

    /* The data goes first. A membership without data counts for nothing, so a crash is harmless. */
    RETURN_UNLESS_OK(etcd_dir_put_data_aside(dir, ret_error));
    if ((unlinkat(dir->fd, MEMBERS_FILE, 0) != 0 && errno != ENOENT) || fsync(dir->fd) != 0)
        return fail_with_errno(file, "remove it", ret_error);
    return VARVE_OK;
}
