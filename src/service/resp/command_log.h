/*
 * service/resp/command_log.h: times served commands, counts them by token, and describes them for
 * the server log. A command is first only noted, because a failed commit takes it back, and because
 * its revision is not known before.
 */
#ifndef SERVICE_RESP_COMMAND_LOG_H
#define SERVICE_RESP_COMMAND_LOG_H

#include "service/resp/command.h"

/* Notes `session->current`, which has replied, and clears it. For the thread that has the session.
 * Without memory the command is left out, since a log must not fail it. */
void command_log_note(struct session *session);

/* Counts and logs the noted commands. `revision` is that of their commit, or 0. Call it on the
 * event loop while no pipeline is open, and before the session's input moves or its token changes.
 */
void command_log_flush(struct session *session, uint64_t revision);

#endif
