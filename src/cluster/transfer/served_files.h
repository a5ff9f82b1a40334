/*
 * cluster/transfer/served_files.h: the files of a checkpoint or backup, as a server offers them
 * to client/file_download.h. Only what their list names is served. Thread safe.
 */
#ifndef CLUSTER_TRANSFER_SERVED_FILES_H
#define CLUSTER_TRANSFER_SERVED_FILES_H

#include "format/backup_list.h"
#include "json/jansson_tree.h"

/* Returns a new array [{"name":"...","bytes":N,"crc32c":N}], or NULL without memory. Unless
 * `list_text` is empty, it is the content of one more file, BACKUP. */
json_t *served_files_describe(const struct backup_list *list, struct varve_slice list_text);

/* Returns NULL unless the list has a file of that name, which is not trusted. */
const struct backup_file *served_files_find(const struct backup_list *list,
                                            struct varve_slice name);

/* Opens a file whose name has been found. The caller closes `*ret_fd`.
 * VARVE_TOO_LARGE, VARVE_NO_FILES, VARVE_IO. */
MUST_CHECK enum varve_status served_files_open(const char *dir, struct varve_slice name,
                                               int *ret_fd);

#endif
