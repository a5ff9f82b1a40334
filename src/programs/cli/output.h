/*
 * programs/cli/output.h: what varve reports: its exit status, its messages on stderr, and its
 * standard output. Files and pipes get the exact bytes of keys and values, but a terminal never
 * gets control characters.
 */
#ifndef PROGRAMS_CLI_OUTPUT_H
#define PROGRAMS_CLI_OUTPUT_H

#include <signal.h>
#include <stdint.h>

#include <varve/slice.h>

#include "programs/common/progress.h"
#include "json/item_writer.h"
#include "json/jansson_tree.h"

/* The exit status of varve. */
enum cli_exit {
    CLI_OK = 0,
    CLI_ABSENT = 1, /* there is no such key */
    CLI_USAGE = 2,
    CLI_UNREACHABLE = 3,
    CLI_REFUSED = 4,   /* the store has refused the request, or is not ready */
    CLI_CONDITION = 5, /* a condition failed */
    CLI_UNKNOWN = 6,   /* it is not known whether a write has happened */
    CLI_OTHER = 7,
    CLI_NOT_ERASED = 8, /* a compaction has finished, but deleted data is still in use */
    CLI_INTERRUPTED = 130,
    CLI_PIPE_CLOSED = 141, /* the exit status that shells report after SIGPIPE */
};

/* Set by Ctrl-C in an interactive shell, or after cli_defer_stop. Long commands then end early. */
extern volatile sig_atomic_t cli_interrupted;

/* Prints "varve: …" to stderr, with untrusted text escaped. Returns `result`. */
enum cli_exit cli_fail(enum cli_exit result, const char *format, ...) PRINTF_LIKE(2, 3);
/* Like cli_fail, about a key, which may contain any byte. */
enum cli_exit cli_fail_key(enum cli_exit result, struct varve_slice key, const char *text);
/* These print the same way, for a message that does not decide the exit status. */
void cli_note(const char *format, ...) PRINTF_LIKE(1, 2);
void cli_note_key(struct varve_slice key, const char *text);

/* Returns the ending of a noun that follows this number, as in "2 keys". */
static inline const char *plural_s(uint64_t count)
{
    return count == 1 ? "" : "s";
}

/* These print the exact bytes to a file or pipe. On a terminal, unprintable bytes are escaped as
 * \xNN unless `raw` is set; output_key also escapes line feeds. VARVE_IO: writing failed; see
 * output_end. */
MUST_CHECK enum varve_status output_value(struct varve_slice value, bool raw);
MUST_CHECK enum varve_status output_key(struct varve_slice key);
/* Escapes like output_key on a terminal, wherever the output goes. In a file or pipe it also
 * escapes backslashes, so that the original can be recovered. */
MUST_CHECK enum varve_status output_escaped(struct varve_slice text);
/* On a terminal, control characters are written as \uNNNN, which is equivalent JSON. */
MUST_CHECK enum varve_status output_json(struct varve_slice json);
/* Like output_json, and adds a line feed. */
MUST_CHECK enum varve_status output_json_line(struct varve_slice json);
/* Prints the writer's JSON as a line. VARVE_NO_MEMORY: the writer has failed. */
MUST_CHECK enum varve_status output_written_line(const struct item_writer *writer);
/* Prints the tree as a line, and frees it. VARVE_NO_MEMORY also if it is NULL. */
MUST_CHECK enum varve_status output_tree(json_t *tree);
MUST_CHECK enum varve_status output_text(const char *text);
/* Prints like printf. Unprintable bytes are escaped wherever the output goes, except for a line
 * feed at the end, so that no argument can add a line. */
MUST_CHECK enum varve_status output_format(const char *format, ...) PRINTF_LIKE(1, 2);

bool output_is_terminal(void);
/* Whether a write has failed, or Ctrl-C has ended the output. */
bool output_has_failed(void);

/* Converts the status of the functions above to an exit status. It prints no message, because
 * output_end reports a failed write. */
enum cli_exit output_exit_status(enum varve_status status);

/* Flushes standard output. Returns `result` if all output was written. Otherwise returns
 * CLI_PIPE_CLOSED if the reader has closed the pipe, or prints the error and returns CLI_OTHER. */
enum cli_exit output_end(enum cli_exit result);

#endif
