/*
 * service/backup/erasure.h: erases deleted data from a server's directory, which contains the
 * copies that the server stages as well as its store. It does not depend on HTTP.
 */
#ifndef SERVICE_BACKUP_ERASURE_H
#define SERVICE_BACKUP_ERASURE_H

#include <varve/db.h>

struct service;

/* Like varve_erase on `db`, the service's store, but also covers the staged copies, and what other
 * nodes have deleted. With VARVE_NOT_ERASED, sets *ret_cause to a static string for the client. It
 * blocks for as long as the compaction takes. Thread safe. */
enum varve_status service_erase(struct service *service, struct varve_db *db,
                                struct varve_slice start, struct varve_slice end,
                                const char **ret_cause);

#endif
