/* A requested name must parse as the name of a store's file, so it cannot leave the directory. */
#include "cluster/transfer/served_files.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>

#include "base/crc32c.h"
#include "base/slice.h"

static void file_describe(json_t **files, const char *name, uint64_t bytes, uint32_t crc)
{
    tree_append(files, json_pack("{s:s, s:o, s:o}", "name", name, "bytes", tree_uint(bytes),
                                 "crc32c", tree_uint(crc)));
}

json_t *served_files_describe(const struct backup_list *list, struct varve_slice list_text)
{
    char path[FILENAME_BYTES_MAX] = "";
    json_t *files = json_array();
    for (size_t i = 0; i < list->count; i++) {
        const struct backup_file *file = &list->files[i];
        (void)!filename_path(path, "", file->kind, file->id);    /* a name alone always fits */
        file_describe(&files, path + 1, file->bytes, file->crc); /* without the slash */
    }
    if (list_text.size > 0)
        file_describe(&files, BACKUP_LIST_NAME, list_text.size,
                      crc32c_extend(0, list_text.data, list_text.size));
    return files;
}

const struct backup_file *served_files_find(const struct backup_list *list, struct varve_slice name)
{
    char text[32] = "";
    struct backup_file file = {0};

    /* A name that is too long or contains a NUL fails the comparison of the lengths. */
    if (name.size < sizeof text)
        slice_copy((uint8_t *)text, name);
    if (strlen(text) != name.size || !filename_parse(text, &file.kind, &file.id))
        return NULL;
    for (size_t i = 0; i < list->count; i++)
        if (list->files[i].kind == file.kind && list->files[i].id == file.id)
            return &list->files[i];
    return NULL;
}

enum varve_status served_files_open(const char *dir, struct varve_slice name, int *ret_fd)
{
    char path[FILENAME_BYTES_MAX];
    if (snprintf(path, sizeof path, "%s/%.*s", dir, (int)name.size, (const char *)name.data) >=
        FILENAME_BYTES_MAX)
        return status_raise(VARVE_TOO_LARGE);
    *ret_fd = open(path, O_RDONLY | O_CLOEXEC | O_NOFOLLOW);
    return *ret_fd >= 0 ? VARVE_OK : status_of_errno(errno);
}
