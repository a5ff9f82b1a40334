/*
 * programs/cli/import/input.h: buffers the unread part of a file, and counts its lines. Not thread
 * safe.
 *
 * All functions that take an input fail in the same way. VARVE_INVALID: the content is wrong, and
 * `problem` and `record_line` say how and where. Other failures are those of the system, and
 * status_reason describes them. Reading can continue only after VARVE_INVALID, and only if `record`
 * isn't empty: the problem is then confined to that record.
 */
#ifndef PROGRAMS_CLI_IMPORT_INPUT_H
#define PROGRAMS_CLI_IMPORT_INPUT_H

#include <stdio.h>

#include <varve/options.h>

#include "base/buf.h"
#include "base/slice.h"

#define INPUT_RECORD_BYTES_MAX VARVE_VALUE_BYTES_MAX
#define VALUE_TOO_LARGE "the value is too large: the store accepts at most %zu bytes"

/* To initialize, zero it and set the first two members. */
struct input {
    FILE *file;        /* borrowed */
    size_t read_bytes; /* the size of the smallest read */

    /* For a pipe, and otherwise NULL. It is called several times a second while a read waits for
     * data, and its failure becomes that of the read. stdio must hold no bytes of `file`. */
    enum varve_status (*on_pause)(void *context);
    /* Returns the store's limit for values; see input_check_value_size. May be NULL. */
    size_t (*read_value_limit)(void *context);
    void *context;
    uint64_t pause_at_ms; /* from this time on, an empty pipe counts as a pause */

    struct buf buffer;
    struct varve_slice unread; /* the end of `buffer`; each read moves it */
    bool has_ended;            /* nothing follows `unread` */
    char line_end; /* CR if the first row of CSV ends with a lone CR, else LF; 0: unknown */
    uint64_t consumed_bytes, consumed_lines;
    uint64_t record_line;      /* where the current record begins, from 1; 0: there is none */
    struct varve_slice record; /* its text once it is consumed, until the next read; else empty */
    uint64_t element;          /* its number in a JSON array, from 1; 0: it is in none */
    char problem[1024];
    bool is_not_utf8; /* that is the problem */
};
void input_deinit(struct input *input);

/* Reads the first bytes, and skips a byte order mark. Refuses compressed files and UTF-16. */
MUST_CHECK enum varve_status input_begin(struct input *input);

/* Extends `unread` to at least twice its size, or to just over `record_bytes_max`, or to the end of
 * the file. If a pipe pauses, it may add less, but at least one byte. Call it if the current record
 * is incomplete. Fails if that already exceeds the limit. */
MUST_CHECK enum varve_status input_read_more(struct input *input, size_t record_bytes_max);

/* Removes `size` bytes from the front of `unread`. They stay valid until the next read. */
void input_consume(struct input *input, size_t size);

/* Consumes the current record, which has `size` bytes, and sets `record` to its text. */
void input_end_record(struct input *input, size_t size);

/* Returns whether the first line of `unread` contains `byte`. */
bool input_first_line_has(const struct input *input, char byte);

/* Consumes any of the white space in `skipped`, and begins a record at the next byte, which is then
 * the first of `unread`. VARVE_END: the file has no such byte. */
MUST_CHECK enum varve_status input_find_record(struct input *input, const char *skipped);

/* Fails if the store cannot take a value of `bytes`, before that value takes memory. Values of up
 * to 1 MiB always pass, so that ordinary input needs no request for the limit. */
MUST_CHECK enum varve_status input_check_value_size(struct input *input, uint64_t bytes);

/* Sets `problem`, and returns VARVE_INVALID. */
enum varve_status input_fail(struct input *input, const char *format, ...) PRINTF_LIKE(2, 3);

struct varve_slice skip_byte_order_mark(struct varve_slice text);

#endif
