/*
 * service/resp/workers.h: executes a session's next command on another thread: on a worker if it
 * needs the disk, and on a scanner, in steps, if it reads many keys. A worker also commits the
 * command's writes. This file touches no socket.
 */
#ifndef SERVICE_RESP_WORKERS_H
#define SERVICE_RESP_WORKERS_H

#include <stdbool.h>

#include "service/resp/session.h"

/*
 * Hands the session to a scanner if `walks`, otherwise to a worker. When the command has been
 * served, that thread delivers `session->delivery` to `receiver`.
 */
void command_workers_serve(struct session *session, bool walks,
                           struct varve_write_receiver *receiver);

#endif
