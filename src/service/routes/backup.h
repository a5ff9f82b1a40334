/*
 * service/routes/backup.h: the handler of POST /admin/backup. It decides where the backup goes; the
 * engine decides what is copied.
 */
#ifndef SERVICE_ROUTES_BACKUP_H
#define SERVICE_ROUTES_BACKUP_H

#include "service/http/route.h"

extern const struct route backup_route;

#endif
