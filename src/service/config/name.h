/*
 * service/config/name.h: suggests a setting for a misspelt name, and recognises variables that
 * Kubernetes sets. This module changes no setting. Thread safe.
 */
#ifndef SERVICE_CONFIG_NAME_H
#define SERVICE_CONFIG_NAME_H

#include <stdbool.h>

/* Returns the setting with the most similar name, or NULL if none is similar. `name` can be written
 * as in a file, a variable or a flag. */
const char *config_name_resembling(const char *name);

/*
 * Returns whether Kubernetes set `variable` (NAME=value, from `environment`) for a Service in the
 * namespace. If the Service is called varve or varve-db, its variables look like settings:
 * VARVE_SERVICE_HOST, VARVE_DB_PORT_7070_TCP_ADDR. The value must also have the form that
 * Kubernetes uses, so the result for VARVE_PORT=7070 is false.
 */
bool config_name_is_service_link(const char *variable, char *const *environment);

#endif
