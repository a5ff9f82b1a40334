/*
 * client/download.h: copies the files that a server lists, and checks them against that list. The
 * server is not trusted. Failures are stored in the client. Not thread safe.
 */
#ifndef CLIENT_DOWNLOAD_H
#define CLIENT_DOWNLOAD_H

#include "client/request.h"

#define DOWNLOAD_NAME_BYTES 40u /* with the NUL */
#define DOWNLOAD_LIST_BYTES_MAX ((size_t)8 << 20)

/* Names and ids consist of letters, digits, '.', '_' and '-', and do not begin with a '.'. */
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
    const char *route;        /* a file is at ROUTE/ID/NAME */
    const atomic_bool *stops; /* ends a call within a second, with VARVE_CLOSED; may be NULL */
    _Atomic uint64_t *bytes;  /* counts what has been received; may be NULL */
};

/* Asks `route` for a list. The server has `wait_ms` to begin its response. */
MUST_CHECK enum varve_status download_list(const struct download *download, const char *method,
                                           uint32_t wait_ms, struct download_list *ret_list);

/* Writes a file of the list to the new file `path`, and syncs it, but not its directory. After a
 * failure there is no file. VARVE_CORRUPT: it has another size or checksum. */
MUST_CHECK enum varve_status download_file(const struct download *download,
                                           const struct download_list *list,
                                           const struct download_file *file, const char *path);

#endif
