/*
 * programs/common/local_server.h: finds the server on this machine, for a `varve` that is given no
 * URL. Not thread safe.
 */
#ifndef PROGRAMS_COMMON_LOCAL_SERVER_H
#define PROGRAMS_COMMON_LOCAL_SERVER_H

#include "programs/common/store.h"

/* Opens a client of the varved on this machine. The URL comes from varved's settings, and so do the
 * CA and the token, unless the user has given them. Without such settings it uses `options.url`.
 * The store borrows static memory, so open only one at a time. Fails like store_open, config_load
 * and secret_load. */
MUST_CHECK enum varve_status local_server_open(struct varve_client_options options,
                                               struct store **ret_store,
                                               struct varve_error *ret_error);

#endif
