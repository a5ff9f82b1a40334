/* Text is escaped in pieces, so that large values need no large buffer. */
#include "programs/cli/output.h"

#include <errno.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/escape.h"
#include "programs/common/print_line.h"

#define PIECE_BYTES 4096u

volatile sig_atomic_t cli_interrupted;
static int write_error; /* errno of the first failed write to standard output; 0: none */

enum cli_exit cli_fail(enum cli_exit result, const char *format, ...)
{
    char text[PRINT_LINE_BYTES];
    va_list args;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);
    print_line(stderr, "varve: %s", text);
    return result;
}

enum cli_exit cli_fail_key(enum cli_exit result, struct varve_slice key, const char *text)
{
    char name[ESCAPE_SHORT_BYTES];
    fprintf(stderr, "varve: %s: ", escape_short(key, name));
    print_line(stderr, "%s", text);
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

/* Notes the first failure. After Ctrl-C in the shell all output fails, which ends the command. */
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

/* Escapes and writes the text in pieces that end at UTF-8 character boundaries. */
enum varve_status output_escaped(struct varve_slice text)
{
    char line[4 * PIECE_BYTES];
    while (text.size > 0) {
        size_t size = text.size < PIECE_BYTES ? text.size : PIECE_BYTES;
        while (size < text.size && size > PIECE_BYTES - 4 && (text.data[size] & 0xc0) == 0x80)
            size--;
        size_t written =
            escape_write(line, sizeof line, varve_slice_of(text.data, size), ESCAPE_TEXT);
        enum varve_status status = write_bytes(varve_slice_of(line, written));
        if (status != VARVE_OK)
            return status;
        text = varve_slice_of(text.data + size, text.size - size);
    }
    return VARVE_OK;
}

enum varve_status output_value(struct varve_slice value, bool raw)
{
    if (raw || !output_is_terminal())
        return write_bytes(value);
    enum varve_status status = VARVE_OK;
    while (status == VARVE_OK && value.size > 0) { /* line by line */
        const uint8_t *feed = memchr(value.data, '\n', value.size);
        size_t size = feed != NULL ? (size_t)(feed - value.data) : value.size;
        status = output_escaped(varve_slice_of(value.data, size));
        if (status == VARVE_OK)
            status = output_text("\n"); /* also after the last line, because a prompt may follow */
        if (feed != NULL)
            size++;
        value = varve_slice_of(value.data + size, value.size - size);
    }
    return status;
}

enum varve_status output_key(struct varve_slice key)
{
    return output_is_terminal() ? output_escaped(key) : write_bytes(key);
}

enum varve_status output_json(struct varve_slice json)
{
    return output_is_terminal() ? check_write(print_json_text(stdout, json)) : write_bytes(json);
}

enum varve_status output_tree(json_t *tree)
{
    struct buf text = {0};
    enum varve_status status = tree_write(tree, &text);
    if (status == VARVE_OK)
        status = output_json(buf_slice(&text));
    buf_deinit(&text);
    return status == VARVE_OK ? output_text("\n") : status;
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
    bool has_feed = size > 0 && text[size - 1] == '\n';
    enum varve_status status = output_key(varve_slice_of(text, (size_t)size - has_feed));
    free(text);
    return status == VARVE_OK && has_feed ? output_text("\n") : status;
}

enum cli_exit output_end(enum cli_exit result)
{
    if (fflush(stdout) != 0 && write_error == 0)
        write_error = errno;
    if (write_error == 0)
        return result;
    int error = write_error;
    write_error = 0;
    clearerr(stdout);
    if (error == EINTR && cli_interrupted)
        return result;
    return error == EPIPE ? CLI_PIPE_CLOSED
                          : cli_fail(CLI_OTHER, "cannot write the output: %s", strerror(error));
}
