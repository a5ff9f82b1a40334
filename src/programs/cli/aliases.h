/*
 * programs/cli/aliases.h: aliases of varve. If varve is started through a link called lsm, db,
 * lsm-cli or olive-cli, it accepts the commands of the small store with that name.
 */
#ifndef PROGRAMS_CLI_ALIASES_H
#define PROGRAMS_CLI_ALIASES_H

#include <stdbool.h>

#include "programs/cli/command.h"

/* Runs the alias that `arguments[0]` names, and stores its exit code in `*ret_result`. Returns
 * false if `arguments[0]` is not an alias. */
bool names_run(int count, char **arguments, enum cli_exit *ret_result);

#endif
