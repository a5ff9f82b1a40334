/*
 * client/file_download.h: copies the files that a server lists, and checks them against that list.
 * The server is not trusted. Failures are stored in the client. Not thread safe.
 */
#ifndef CLIENT_FILE_DOWNLOAD_H
#define CLIENT_FILE_DOWNLOAD_H

#include "client/raw_request.h"

#define DOWNLOAD_NAME_BYTES 65u /* with the NUL */
#define DOWNLOAD_LIST_BYTES_MAX ((size_t)8 << 20)

/* Names and ids consist of letters, digits and . _ - : +, and do not begin with a dot. */
bool download_name_is_plain(const char *name);

struct download_file {
    char name[DOWNLOAD_NAME_BYTES];
    uint64_t bytes;
    uint32_t crc;
};

/* A zeroed struct is an empty list. */
struct download_list {
    char id[DOWNLOAD_NAME_BYTES];
    struct download_file *files; /* owned; sorted by name, each name once */
    size_t count;
};
void download_list_deinit(struct download_list *list);

/* Decodes {"id","files":[{"name","bytes","crc32c"}]}. VARVE_CORRUPT, VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status download_list_decode(struct varve_slice json,
                                                  struct download_list *ret_list);
/* NULL if there is none. */
const struct download_file *download_list_find(const struct download_list *list, const char *name);

struct download {
    struct varve_client *client;
    const char *route; /* a file is at ROUTE/ID/NAME */
    const char *dir;   /* the directory that receives the files */
    /* Ends a call within a second, with VARVE_CANCELLED. May be NULL. */
    const atomic_bool *stop_requested;
    _Atomic uint64_t *bytes; /* counts what has been received; may be NULL */
    /* Called as a file is received or compared, with its bytes so far; may be NULL. */
    void (*progress)(void *context, uint64_t bytes);
    void *context;
};

/* Requests the list of files from `download->route`, and decodes it. The server has `wait_ms` to
 * begin its response, or the client's timeout if that is 0. The caller frees `ret_list`. */
MUST_CHECK enum varve_status download_list(const struct download *download, const char *method,
                                           uint32_t wait_ms, struct download_list *ret_list);

/* Makes `path` a synced copy of a file of the list; the caller syncs the directory. A file that is
 * there stays if it has the listed size and checksum, and is removed otherwise, never written into.
 * A failed download leaves no file. VARVE_CORRUPT: the server sends other bytes. */
MUST_CHECK enum varve_status download_file(const struct download *download,
                                           const struct download_list *list,
                                           const struct download_file *file, const char *path);

/* Like download_file, but replaces the content of `out`. Ignores `download->dir`. */
MUST_CHECK enum varve_status download_bytes(const struct download *download,
                                            const struct download_list *list,
                                            const struct download_file *file, struct buf *out);

#endif
