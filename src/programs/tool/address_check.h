/*
 * programs/tool/address_check.h: checks the address that others are to use for this machine, before
 * anything is changed. Each check fails with VARVE_INVALID, and `ret_error` says what to do.
 */
#ifndef PROGRAMS_TOOL_ADDRESS_CHECK_H
#define PROGRAMS_TOOL_ADDRESS_CHECK_H

#include "programs/tool/local_service.h"

/* Checks that the name resolves, and is not the wildcard for all networks. */
MUST_CHECK enum varve_status address_check_name(const struct host *own,
                                                struct varve_error *ret_error);

/* Checks that varved, as a node or as a single server, will listen on that port, with a certificate
 * for that name. */
MUST_CHECK enum varve_status address_check_served(const struct local_service *service,
                                                  const struct host *own, bool is_node,
                                                  struct varve_error *ret_error);

#endif
