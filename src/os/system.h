/*
 * os/system.h: which names mean this machine, and where it has varve's programs and its CAs. No
 * name server is asked. Thread safe.
 */
#ifndef OS_SYSTEM_H
#define OS_SYSTEM_H

#include <limits.h>
#include <stdbool.h>

/* True if `host`, as it is written in a URL, names this machine. That includes the wildcard
 * addresses 0.0.0.0 and [::]. `host` may be followed by a port and a path. */
bool host_is_loopback(const char *host);

/* Finds the absolute path by which this program can be started again. In the portable archive that
 * is its launcher. Returns false if the system does not tell, as without /proc. */
bool system_find_own_program(char ret_path[PATH_MAX]);

/* Finds an executable file by its path from the folder of this program. False if there is none. */
bool system_find_sibling(const char *relative_path, char ret_path[PATH_MAX]);

/* Returns the static path of the PEM file with the CAs that the system trusts, or NULL. A TLS
 * library knows only the path of the distribution that has built it, which is not enough for the
 * portable archive. */
const char *system_find_cas(void);

#endif
