/*
 * programs/tool/etcd_release.h: whether this machine's etcd is new enough. Not thread safe.
 */
#ifndef PROGRAMS_TOOL_ETCD_RELEASE_H
#define PROGRAMS_TOOL_ETCD_RELEASE_H

#include <jansson.h>

#include "base/status.h"

/* Runs `etcd --version`. VARVE_INVALID: that is too old for varve, or for the cluster whose
 * response to GET /cluster is `view`, which may be NULL. An etcd that cannot be asked passes, since
 * varved may find another. */
MUST_CHECK enum varve_status etcd_release_check(const json_t *view, struct varve_error *ret_error);

#endif
