/* A buf grows at least by half, so that appending n bytes one by one costs O(n) copies. */
#include "base/buf.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/minmax.h"

#define BUF_CAPACITY_MIN 64u
#define DOUBLING_BYTES_MAX (16u << 10)
#define BUF_CAPACITY_MAX ((size_t)PTRDIFF_MAX) /* so that pointers can be subtracted */

void buf_deinit(struct buf *buf)
{
    if (buf == NULL || buf->data == NULL)
        return;
    free(buf->data);
    *buf = (struct buf){0};
}

enum varve_status buf_grow(struct buf *buf, size_t more)
{
    if (more > BUF_CAPACITY_MAX - buf->size)
        return status_raise(VARVE_NO_MEMORY);

    /* Grow by at least half, so that many small appends cause few copies. A small buffer doubles,
     * because the calls of realloc cost more than the memory that it may waste. */
    const size_t step = buf->capacity < DOUBLING_BYTES_MAX ? buf->capacity : buf->capacity / 2;
    const size_t grown =
        buf->capacity < BUF_CAPACITY_MAX / 2 ? buf->capacity + step : BUF_CAPACITY_MAX;
    const size_t capacity = max_u64(max_u64(buf->size + more, grown), BUF_CAPACITY_MIN);
    uint8_t *data = realloc(buf->data, capacity);
    if (data == NULL)
        return status_raise(VARVE_NO_MEMORY);
    buf->data = data;
    buf->capacity = capacity;
    return VARVE_OK;
}

enum varve_status buf_append_slice(struct buf *buf, struct varve_slice slice)
{
    return buf_append(buf, slice.data, slice.size);
}

enum varve_status buf_append_byte(struct buf *buf, uint8_t byte)
{
    return buf_append(buf, &byte, 1);
}

enum varve_status buf_append_zeros(struct buf *buf, size_t size)
{
    RETURN_UNLESS_OK(buf_reserve(buf, size));
    if (size != 0)
        memset(buf->data + buf->size, 0, size);
    buf->size += size;
    return VARVE_OK;
}

/* Formats the text twice; the first pass only measures it. */
enum varve_status buf_append_vformat(struct buf *buf, const char *format, va_list args)
{
    va_list copy;
    va_copy(copy, args);
    int length = vsnprintf(NULL, 0, format, copy);
    va_end(copy);
    if (length < 0)
        return status_raise(VARVE_INVALID);
    RETURN_UNLESS_OK(buf_reserve(buf, (size_t)length + 1));
    vsnprintf((char *)buf->data + buf->size, (size_t)length + 1, format, args);
    buf->size += (size_t)length;
    return VARVE_OK;
}

enum varve_status buf_append_format(struct buf *buf, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    const enum varve_status status = buf_append_vformat(buf, format, args);
    va_end(args);
    return status;
}

enum varve_status buf_assign(struct buf *buf, struct varve_slice slice)
{
    if (slice.size > buf->capacity)
        RETURN_UNLESS_OK(buf_reserve(buf, slice.size - buf->size));
    if (slice.size != 0)
        memmove(buf->data, slice.data, slice.size);
    buf->size = slice.size;
    return VARVE_OK;
}

void buf_shrink(struct buf *buf, size_t small_bytes)
{
    if (buf->capacity <= small_bytes || buf->capacity / 2 <= buf->size)
        return;

    /* Without memory for the copy, the buf stays as it is. */
    struct buf smaller = {0};
    if (buf_append(&smaller, buf->data, buf->size) != VARVE_OK)
        return;
    buf_deinit(buf);
    *buf = smaller;
}
