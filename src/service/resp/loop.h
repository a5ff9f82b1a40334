/*
 * service/resp/loop.h: a thread that serves the clients of resp_listen: their sockets and time
 * limits, and the commits of their writes. It does not know what individual commands do. Only
 * functions that say so may be called from other threads.
 */
#ifndef SERVICE_RESP_LOOP_H
#define SERVICE_RESP_LOOP_H

#include <stdint.h>

#include "base/status.h"
#include "service/core/meter.h"
#include "service/core/service.h"

struct command_loop;

/*
 * Creates an event loop that accepts connections from `listen_fd`. Takes ownership of `listen_fd`,
 * even on failure. VARVE_IO, VARVE_NO_MEMORY, VARVE_NO_FILES. Free the loop with command_loop_free,
 * but not while its thread is running.
 */
MUST_CHECK enum varve_status command_loop_new(struct service *service, unsigned index,
                                              int listen_fd, struct command_loop **ret_loop);
void command_loop_free(struct command_loop *loop); /* accepts NULL */

/*
 * Starts the thread. VARVE_IO. command_loop_drain and command_loop_join work like event_loop_drain
 * and event_loop_join, and have no effect if the thread was not started.
 */
MUST_CHECK enum varve_status command_loop_start(struct command_loop *loop);
void command_loop_drain(struct command_loop *loop, uint64_t interrupt_at_ms, uint64_t until_ms);
void command_loop_join(struct command_loop *loop);

/* Any thread may call these functions. */
uint64_t command_loop_heartbeat_ms(const struct command_loop *loop);
const struct meter *command_loop_meter(const struct command_loop *loop);

#endif
