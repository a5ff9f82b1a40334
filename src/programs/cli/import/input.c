/* The file is only read forwards, so it may be a pipe. */
#include "programs/cli/import/input.h"

#include <errno.h>
#include <poll.h>
#include <stdarg.h>
#include <unistd.h>

#include "base/minmax.h"
#include "os/clock.h"
#include "programs/cli/store_limits.h"

#define SIGNATURE_BYTES_MAX 3u /* no more than the shortest record, which must not have to wait */
/* A record from a pipe is parsed at the next pause, and written at the one after that. */
#define PAUSE_INTERVAL_MS 200u

void input_deinit(struct input *input)
{
    buf_deinit(&input->buffer);
}

enum varve_status input_fail(struct input *input, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    vsnprintf(input->problem, sizeof input->problem, format, args);
    va_end(args);
    return status_raise(VARVE_INVALID);
}

enum varve_status input_check_value_size(struct input *input, uint64_t bytes)
{
    if (bytes <= SMALL_INPUT_BYTES || input->read_value_limit == NULL)
        return VARVE_OK;
    const size_t limit = input->read_value_limit(input->context);
    return bytes > limit ? input_fail(input, VALUE_TOO_LARGE, limit) : VARVE_OK;
}

/* Appends `wanted` bytes of a pipe to the buffer, or fewer if the pipe ends or pauses. It does not
 * return after each read, because a long record would then be parsed again for each of them. */
static enum varve_status read_pipe(struct input *input, size_t wanted)
{
    struct buf *buffer = &input->buffer;
    struct pollfd source = {.fd = fileno(input->file), .events = POLLIN};
    const size_t kept = buffer->size;
    while (buffer->size < kept + wanted && !input->has_ended) {
        const int ready = poll(&source, 1, (int)left_of(input->pause_at_ms, monotonic_ms()));
        if (ready == 0) {
            RETURN_UNLESS_OK(input->on_pause(input->context));
            input->pause_at_ms = monotonic_ms() + PAUSE_INTERVAL_MS;
            if (buffer->size > kept)
                return VARVE_OK;
            continue;
        }

        const size_t left = kept + wanted - buffer->size;
        const ssize_t size = ready > 0 ? read(source.fd, buffer->data + buffer->size, left) : -1;
        if (size < 0)
            return status_of_errno(errno);
        buffer->size += (size_t)size;
        input->has_ended = size == 0;
    }
    return VARVE_OK;
}

/* Appends `wanted` bytes of a file to the buffer, or fewer if the file ends. */
static enum varve_status read_file(struct input *input, size_t wanted)
{
    input->buffer.size += fread(input->buffer.data + input->buffer.size, 1, wanted, input->file);
    input->has_ended = feof(input->file) != 0;
    return ferror(input->file) != 0 ? status_of_errno(errno) : VARVE_OK;
}

enum varve_status input_read_more(struct input *input, size_t record_bytes_max)
{
    struct buf *buffer = &input->buffer;
    const size_t kept = input->unread.size;
    if (kept > record_bytes_max)
        return input_fail(input, "the record exceeds %zu MiB, or a quote or bracket is not closed",
                          record_bytes_max >> 20);

    if (kept > 0)
        memmove(buffer->data, input->unread.data, kept);
    buffer->size = kept;
    const size_t wanted = max_u64(min_u64(kept, record_bytes_max - kept), input->read_bytes);
    RETURN_UNLESS_OK(buf_reserve(buffer, wanted));

    const enum varve_status status =
        input->on_pause != NULL ? read_pipe(input, wanted) : read_file(input, wanted);
    input->unread = buf_slice(buffer);
    return status;
}

void input_consume(struct input *input, size_t size)
{
    const char line_end = input->line_end == '\r' ? '\r' : '\n';
    const uint8_t *at = input->unread.data, *end = at + size;
    for (; (at = memchr(at, line_end, (size_t)(end - at))) != NULL; at++)
        input->consumed_lines++;
    input->consumed_bytes += size;
    input->unread = slice_skip(input->unread, size);
}

void input_end_record(struct input *input, size_t size)
{
    input->record = varve_slice_of(input->unread.data, size);
    input_consume(input, size);
}

bool input_first_line_has(const struct input *input, char byte)
{
    const uint8_t *at = input->unread.data, *end = at + input->unread.size;
    while (at < end && *at != (uint8_t)byte && *at != '\n' && *at != '\r')
        at++;
    return at < end && *at == (uint8_t)byte;
}

enum varve_status input_find_record(struct input *input, const char *skipped)
{
    input->record = (struct varve_slice){0};
    for (;;) {
        while (input->unread.size > 0 && input->unread.data[0] <= ' ' &&
               memchr(skipped, input->unread.data[0], strlen(skipped)) != NULL)
            input_consume(input, 1);
        input->record_line = input->consumed_lines + 1;
        if (input->unread.size > 0)
            return VARVE_OK;
        if (input->has_ended)
            return VARVE_END;
        RETURN_UNLESS_OK(input_read_more(input, INPUT_RECORD_BYTES_MAX));
    }
}

struct varve_slice skip_byte_order_mark(struct varve_slice text)
{
    const struct varve_slice mark = varve_slice_str("\xef\xbb\xbf");
    return slice_begins(text, mark) ? slice_skip(text, mark.size) : text;
}

enum varve_status input_begin(struct input *input)
{
    static const struct {
        const char *signature, *advice;
    } refused[] = {
        {"\x1f\x8b", "this is compressed: use gzip -dc FILE | varve import"},
        {"\x28\xb5\x2f", "this is compressed: use zstd -dc FILE | varve import"},
        {"\xff\xfe", "this is UTF-16: use iconv -f utf-16 -t utf-8 FILE | varve import"},
        {"\xfe\xff", "this is UTF-16: use iconv -f utf-16 -t utf-8 FILE | varve import"},
    };
    while (input->unread.size < SIGNATURE_BYTES_MAX && !input->has_ended)
        RETURN_UNLESS_OK(input_read_more(input, INPUT_RECORD_BYTES_MAX));

    for (size_t i = 0; i < ARRAY_COUNT(refused); i++) {
        if (slice_begins(input->unread, varve_slice_str(refused[i].signature)))
            return input_fail(input, "%s", refused[i].advice);
    }
    input_consume(input, input->unread.size - skip_byte_order_mark(input->unread).size);
    return VARVE_OK;
}
