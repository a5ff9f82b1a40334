/*
 * os/locate.h: finds files whose place depends on the system, or on how varve was installed.
 * Thread safe.
 */
#ifndef OS_LOCATE_H
#define OS_LOCATE_H

#include <limits.h>
#include <stdbool.h>

/* Finds the absolute path by which this program can be started again. In the portable archive that
 * is its launcher. Returns false if the system does not tell, as without /proc. */
bool locate_own_program(char ret_path[PATH_MAX]);

/* Finds an executable file by its path from the folder of this program. False if there is none. */
bool locate_sibling_program(const char *relative_path, char ret_path[PATH_MAX]);

/* Returns the static path of the PEM file with the CAs that the system trusts, or NULL. A TLS
 * library knows only the path of the distribution that has built it, which is not enough for the
 * portable archive. */
const char *locate_system_cas(void);

#endif
