/*
 * programs/cli/lock_holder.h: finds the process that has a store open.
 */
#ifndef PROGRAMS_CLI_LOCK_HOLDER_H
#define PROGRAMS_CLI_LOCK_HOLDER_H

#include <stddef.h>

/* Describes the process that has the store open: " (process 12, which listens on 127.0.0.1:7070)".
 * Omits details that this user may not see. If nothing is known, the text is empty. */
void holder_describe(const char *directory, char *ret_text, size_t size);

#endif
