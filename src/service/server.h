/*
 * service/server.h: runs varved from start to exit: listens, opens the store, starts the event
 * loops, and shuts them down. It serves no requests itself.
 */
#ifndef SERVICE_SERVER_H
#define SERVICE_SERVER_H

#include "base/status.h"
#include "service/config/config.h"
#include "service/log/logger.h"
#include "service/reload.h"

/* The exit status of varved. */
enum server_exit {
    SERVER_EXIT_OK = 0,
    SERVER_EXIT_FAILURE = 1, /* varved could not start, or could not close the store cleanly */
    SERVER_EXIT_CONFIG = 2,
    SERVER_EXIT_LOCKED = 3,   /* another process uses the directory or the address */
    SERVER_EXIT_DAMAGED = 4,  /* the store is damaged and needs an administrator */
    SERVER_EXIT_RESTART = -1, /* no exit: the node must be executed again, to fetch a store */
};

/* Blocks SIGHUP, so that a SIGHUP during startup stays pending for server_run instead of killing
 * the process. Call it before the settings are read. */
void server_defer_reloads(void);

/* Serves until SIGTERM or SIGINT; SIGHUP reloads the configuration from `sources`. Blocks these
 * signals and ignores SIGPIPE, SIGXFSZ, SIGUSR1 and SIGUSR2 for the whole process, so call it from
 * the main thread, before other threads start. */
enum server_exit server_run(const struct service_config *config,
                            const struct reload_sources *sources, struct logger *logger);

#endif
