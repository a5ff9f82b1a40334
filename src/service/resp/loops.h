/*
 * service/resp/loops.h: all event loops of resp_listen, from the start of the server to its end.
 * It starts and stops them, and does not touch their connections. There are as many as for HTTP. If
 * resp_listen is not set there are none, and the functions do nothing. For the server's thread.
 */
#ifndef SERVICE_RESP_LOOPS_H
#define SERVICE_RESP_LOOPS_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/status.h"
#include "service/core/service.h"

/*
 * Opens the listening sockets and creates `count` event loops. Returns the errors of listener_open
 * and command_loop_new, and describes them in `ret_error`. The caller must call command_loops_free
 * even after a failure.
 */
MUST_CHECK enum varve_status command_loops_open(struct service *service, size_t count,
                                                struct varve_error *ret_error);
/* Starts the threads of all loops. VARVE_IO. */
MUST_CHECK enum varve_status command_loops_start(struct service *service);
void command_loops_drain(struct service *service, uint64_t interrupt_at_ms, uint64_t until_ms);
void command_loops_join(struct service *service);
void command_loops_free(struct service *service);

/* Returns whether each loop has completed an iteration within `limit_ms`. */
bool command_loops_are_alive(const struct service *service, uint64_t now_ms, uint64_t limit_ms);

#endif
