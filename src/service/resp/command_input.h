/*
 * service/resp/command_input.h: splits the bytes that a client has sent into commands. It does not
 * know what they mean. There are two protocols, and the first line of a connection decides which
 * one it uses:
 *
 *   RESP  *2\r\n$3\r\nGET\r\n$1\r\na\r\n   or an inline command: PING\r\n
 *   line  GET <key>\n   PUT <key> <value_len>\n<value_bytes>   DELETE <key>\n
 *
 * It parses bytes in memory, and continues where it stopped when more have been received. Not
 * thread safe.
 */
#ifndef SERVICE_RESP_COMMAND_INPUT_H
#define SERVICE_RESP_COMMAND_INPUT_H

#include <stddef.h>

#include <varve/slice.h>

#include "base/buf.h"
#include "base/status.h"

enum input_grammar { INPUT_UNDECIDED, INPUT_RESP, INPUT_LINE };

enum input_result {
    INPUT_PARTIAL,  /* incomplete: more bytes are needed */
    INPUT_COMPLETE, /* the command, or the requested part of it, is parsed */
    INPUT_REFUSED,  /* invalid, see `error`; the next command can still be parsed */
    INPUT_BROKEN,   /* invalid, see `error`; the connection must be closed */
    INPUT_BROWSER,  /* the input is HTTP, so it may come from a web page */
};

/* The position of an argument. `at` is its offset from the beginning of the command. */
struct input_span {
    size_t at, size;
};

struct command_input {
    enum input_grammar grammar;
    bool is_complete;
    size_t at;         /* bytes parsed so far; the command's size once it is complete */
    struct buf spans;  /* owned: struct input_span of each word */
    size_t wanted;     /* number of arguments that are still missing */
    bool has_size;     /* the size of the next argument is known */
    size_t size;       /* size of the next argument, if has_size */
    const char *error; /* static: message for INPUT_REFUSED and INPUT_BROKEN */
    size_t drop_bytes; /* bytes to skip after a refused command */
    bool drops_line;   /* skip everything up to the end of the line */
};

struct input_limits {
    size_t arguments, argument_bytes, command_bytes;
};

/* Continues to parse the command at the beginning of `bytes`. Does nothing if it is already
 * complete. Ignore a complete command that has no arguments. Returns INPUT_BROKEN if an allocation
 * fails. */
enum input_result command_input_read(struct command_input *input, struct varve_slice bytes,
                                     const struct input_limits *limits);

static inline size_t command_input_count(const struct command_input *input)
{
    return input->spans.size / sizeof(struct input_span);
}

/* Resets the parser for the next command. */
void command_input_next(struct command_input *input);
/*
 * Returns how many bytes at the start of `bytes` belong to a refused command. The parser counts
 * them as skipped, so the caller must discard them.
 */
size_t command_input_drop(struct command_input *input, struct varve_slice bytes);
/* Returns how many bytes of the current argument are still missing. */
size_t command_input_missing(const struct command_input *input, size_t available);
void command_input_deinit(struct command_input *input);

#endif
