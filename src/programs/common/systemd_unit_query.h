/*
 * programs/common/systemd_unit_query.h: asks systemd about this machine's varved.service. Failures
 * set `ret_error`. Not thread safe.
 */
#ifndef PROGRAMS_COMMON_SYSTEMD_UNIT_QUERY_H
#define PROGRAMS_COMMON_SYSTEMD_UNIT_QUERY_H

#include "service/config/config.h"

#define UNIT "varved.service"
#define SOCKET_UNIT "varved.socket"
#define DROP_IN_DIR "/etc/systemd/system/" UNIT ".d"
#define DROP_IN DROP_IN_DIR "/10-cluster.conf" /* early, so that the operator's own ones win */
#define UNIT_CREDENTIAL "cluster-secret"       /* systemd's copy of the secret */

/* Files beside the settings. */
#define UNIT_SECRET "cluster.secret"
#define UNIT_CA "varve-ca.pem" /* public */

/* Reads a property of a unit into `out`, as a string. Fails like subprocess_run. */
MUST_CHECK enum varve_status systemd_unit_show(const char *unit, const char *property,
                                               struct buf *out, struct varve_error *ret_error);

/* Loads the settings with which the unit would start now, and names the folder of their file.
 * VARVE_INVALID: there is no such unit. Also fails like config_load. */
MUST_CHECK enum varve_status systemd_unit_load_config(struct service_config *ret_config,
                                                      char ret_dir[CONFIG_TEXT_BYTES],
                                                      struct varve_error *ret_error);

#endif
