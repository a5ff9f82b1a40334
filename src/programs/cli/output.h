/*
 * programs/cli/output.h: prints to standard output: exact bytes to files and pipes, but never
 * control characters to a terminal.
 */
#ifndef PROGRAMS_CLI_OUTPUT_H
#define PROGRAMS_CLI_OUTPUT_H

#include <stdbool.h>
#include <stdint.h>

#include <varve/slice.h>

#include "programs/cli/command.h"
#include "programs/common/progress.h"
#include "json/tree.h"

/* These print the exact bytes to a file or pipe. On a terminal, unprintable bytes are escaped as
 * \xNN unless `raw` is set; output_key also escapes line feeds. VARVE_IO: writing failed; see
 * output_end. */
MUST_CHECK enum varve_status output_value(struct varve_slice value, bool raw);
MUST_CHECK enum varve_status output_key(struct varve_slice key);
/* Escapes like output_key on a terminal, wherever the output goes. */
MUST_CHECK enum varve_status output_escaped(struct varve_slice text);
/* On a terminal, control characters are written as \uNNNN, which is equivalent JSON. */
MUST_CHECK enum varve_status output_json(struct varve_slice json);
/* Prints the tree as a line, and frees it. VARVE_NO_MEMORY also if it is NULL. */
MUST_CHECK enum varve_status output_tree(json_t *tree);
MUST_CHECK enum varve_status output_text(const char *text);
MUST_CHECK enum varve_status output_format(const char *format, ...) PRINTF_LIKE(1, 2);

bool output_is_terminal(void);
bool output_has_failed(void);

/* Flushes standard output. Returns `result` if all output was written. Otherwise returns
 * CLI_PIPE_CLOSED if the reader has closed the pipe, or prints the error and returns CLI_OTHER. */
enum cli_exit output_end(enum cli_exit result);

#endif
