/*
 * programs/common/local.h: finds the server on this machine, for a `varve` that is given no URL.
 * Not thread safe.
 */
#ifndef PROGRAMS_COMMON_LOCAL_H
#define PROGRAMS_COMMON_LOCAL_H

#include "programs/common/store.h"

/* Like store_open for a server, but takes from varved's settings the URL, and also the CA and the
 * token if none is given. Without such settings it uses `options.url`. The store borrows static
 * memory, so open only one at a time. Also fails like config_load and secret_load. */
MUST_CHECK enum varve_status local_open(struct varve_client_options options,
                                        struct store **ret_store, struct varve_error *ret_error);

#endif
