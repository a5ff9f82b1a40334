/* Prints messages and results, and remembers whether writing to standard output has failed. */
#include "programs/cli/output.h"

#include <errno.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/minmax.h"
#include "base/text/log_escape.h"
#include "programs/common/print_line.h"

#define PIECE_BYTES 4096u

volatile sig_atomic_t cli_interrupted;
static int write_error; /* errno of the first failed write to standard output; 0: none */

PRINTF_LIKE(1, 0)
static void print_message(const char *format, va_list args)
{
    char text[PRINT_LINE_BYTES];
    vsnprintf(text, sizeof text, format, args);
    print_line(stderr, "varve: %s", text);
}

void cli_note(const char *format, ...)
{
    va_list args;
    va_start(args, format);
    print_message(format, args);
    va_end(args);
}

enum cli_exit cli_fail(enum cli_exit result, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    print_message(format, args);
    va_end(args);
    return result;
}

void cli_note_key(struct varve_slice key, const char *text)
{
    char name[ESCAPE_SHORT_BYTES];
    fprintf(stderr, "varve: %s: ", escape_short(key, name));
    print_line(stderr, "%s", text);
}

enum cli_exit cli_fail_key(enum cli_exit result, struct varve_slice key, const char *text)
{
    cli_note_key(key, text);
    return result;
}

bool output_is_terminal(void)
{
    static int known = -1;
    if (known < 0)
        known = isatty(STDOUT_FILENO);
    return known == 1;
}

bool output_has_failed(void)
{
    return write_error != 0 || cli_interrupted;
}

/* Converts the outcome of a write to a status, and saves the errno of the first failure. After
 * Ctrl-C in the shell every write counts as failed, which ends the command. */
static enum varve_status check_write(bool is_written)
{
    if (!is_written && write_error == 0)
        write_error = errno;
    return is_written && !cli_interrupted ? VARVE_OK : VARVE_IO;
}

static enum varve_status write_bytes(struct varve_slice bytes)
{
    return check_write(bytes.size == 0 || fwrite(bytes.data, 1, bytes.size, stdout) == bytes.size);
}

/* Escapes and writes the text in pieces, so that a large value needs no large buffer. */
static enum varve_status write_escaped(struct varve_slice text, enum escape_form form)
{
    char line[4 * PIECE_BYTES]; /* a byte may become \xNN */
    while (text.size > 0) {
        /* Do not split a UTF-8 character: step back over up to four continuation bytes. */
        size_t size = min_u64(text.size, PIECE_BYTES);
        while (size < text.size && size > PIECE_BYTES - 4 && (text.data[size] & 0xc0) == 0x80)
            size--;
        size_t written = escape_write(line, sizeof line, varve_slice_of(text.data, size), form);
        RETURN_UNLESS_OK(write_bytes(varve_slice_of(line, written)));
        text = slice_skip(text, size);
    }
    return VARVE_OK;
}

enum varve_status output_escaped(struct varve_slice text)
{
    /* A person expects the backslashes of JSON as they are. A script must be able to tell them
     * from escapes. */
    return write_escaped(text, output_is_terminal() ? ESCAPE_DISPLAY : ESCAPE_TEXT);
}

enum varve_status output_value(struct varve_slice value, bool raw)
{
    if (raw || !output_is_terminal())
        return write_bytes(value);

    /* Escape each line by itself, so that line feeds stay. The last line always gets one, because a
     * prompt may follow. */
    while (value.size > 0) {
        const uint8_t *feed = memchr(value.data, '\n', value.size);
        const size_t size = feed != NULL ? (size_t)(feed - value.data) : value.size;
        RETURN_UNLESS_OK(output_escaped(varve_slice_of(value.data, size)));
        RETURN_UNLESS_OK(output_text("\n"));
        value = slice_skip(value, min_u64(size + 1, value.size));
    }
    return VARVE_OK;
}

enum varve_status output_key(struct varve_slice key)
{
    if (output_is_terminal())
        return output_escaped(key);
    return write_bytes(key);
}

enum varve_status output_json(struct varve_slice json)
{
    if (output_is_terminal())
        return check_write(print_json_text(stdout, json));
    return write_bytes(json);
}

enum varve_status output_json_line(struct varve_slice json)
{
    if (json.size > 0 && json.data[json.size - 1] == '\n') /* a server's response has one */
        json.size--;
    RETURN_UNLESS_OK(output_json(json));
    return output_text("\n");
}

enum varve_status output_written_line(const struct item_writer *writer)
{
    RETURN_UNLESS_OK(writer_status(writer));
    return output_json_line(buf_slice(writer->out));
}

enum varve_status output_tree(json_t *tree)
{
    struct buf text = {0};
    enum varve_status status = tree_write(tree, &text);
    if (status == VARVE_OK)
        status = output_json_line(buf_slice(&text));
    buf_deinit(&text);
    return status;
}

enum varve_status output_text(const char *text)
{
    return write_bytes(varve_slice_str(text));
}

enum varve_status output_format(const char *format, ...)
{
    char *text = NULL;
    va_list args;
    va_start(args, format);
    int size = vasprintf(&text, format, args);
    va_end(args);
    if (size < 0)
        return status_raise(VARVE_NO_MEMORY);

    /* A line feed at the end is written separately, because it would be escaped. */
    const bool has_feed = size > 0 && text[size - 1] == '\n';
    enum varve_status status =
        write_escaped(varve_slice_of(text, (size_t)size - has_feed), ESCAPE_DISPLAY);
    free(text);
    if (status != VARVE_OK || !has_feed)
        return status;
    return output_text("\n");
}

enum cli_exit output_exit_status(enum varve_status status)
{
    return status == VARVE_OK ? CLI_OK : CLI_OTHER;
}

enum cli_exit output_end(enum cli_exit result)
{
    if (fflush(stdout) != 0 && write_error == 0)
        write_error = errno;
    if (write_error == 0)
        return result;

    /* Forget the failure, because a shell continues after Ctrl-C. */
    const int error = write_error;
    write_error = 0;
    clearerr(stdout);
    if (error == EINTR && cli_interrupted) /* Ctrl-C has interrupted the write */
        return result;
    if (error == EPIPE)
        return CLI_PIPE_CLOSED;
    return cli_fail(CLI_OTHER, "cannot write the output: %s", strerror(error));
}
