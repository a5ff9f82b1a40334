/*
 * service/config/file_shares.h: divides the process's file descriptors between the store and
 * connections. The store has priority: without descriptors it cannot write, while a client over the
 * limit can retry. This module opens and closes no files.
 */
#ifndef SERVICE_CONFIG_FILE_SHARES_H
#define SERVICE_CONFIG_FILE_SHARES_H

#include <stddef.h>

/* Connections over the limit that are accepted only to send them a 503. */
#define FILE_SHARES_REFUSED 64u

struct file_shares {
    size_t tables;      /* table files that the store may keep open */
    size_t connections; /* open connections, including those that only get a 503 */
};

/* Divides `files` descriptors for a server with `loops` event loops. `connections` and `tables` are
 * the configured limits. */
struct file_shares file_shares_divide(size_t files, size_t loops, size_t connections,
                                      size_t tables);

/* Returns how many connections can be served if `asked` are configured and `files` descriptors are
 * available. If `files` is 0, descriptors are unlimited. */
size_t file_shares_served(size_t files, size_t asked);
/* Returns how many connections are accepted in addition to `served`, only to send them a 503. */
size_t file_shares_refused(size_t files, size_t served);

#endif
