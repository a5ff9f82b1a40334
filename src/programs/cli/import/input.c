/* The file is only read forwards, so it may be a pipe. */
#include "programs/cli/import/input.h"

#include <errno.h>
#include <stdarg.h>

#include "base/minmax.h"

#define SIGNATURE_BYTES_MAX 4u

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

    buffer->size += fread(buffer->data + kept, 1, wanted, input->file);
    input->unread = buf_slice(buffer);
    input->has_ended = feof(input->file) != 0;
    return ferror(input->file) != 0 ? status_of_errno(errno) : VARVE_OK;
}

void input_consume(struct input *input, size_t size)
{
    /* A line ends with LF, CR LF, or CR alone. */
    bool is_after_cr = input->is_after_cr;
    for (size_t i = 0; i < size; i++) {
        const uint8_t byte = input->unread.data[i];
        if (byte == '\r' || (byte == '\n' && !is_after_cr))
            input->consumed_lines++;
        is_after_cr = byte == '\r';
    }
    input->is_after_cr = is_after_cr;
    input->consumed_bytes += size;
    input->unread = slice_skip(input->unread, size);
}

enum varve_status input_find_record(struct input *input, const char *skipped)
{
    for (;;) {
        while (input->unread.size > 0 &&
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
        {"\x28\xb5\x2f\xfd", "this is compressed: use zstd -dc FILE | varve import"},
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
