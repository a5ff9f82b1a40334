/*
 * base/buf.h: a growable byte buffer that owns its memory. Not thread safe.
 */
#ifndef BASE_BUF_H
#define BASE_BUF_H

#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <varve/slice.h>

#include "base/status.h"

/* A zeroed struct is an empty buf. */
struct buf {
    uint8_t *data;
    size_t size;
    size_t capacity;
};

/* Frees the memory and leaves the buf empty. */
void buf_deinit(struct buf *buf);
static inline void buf_clear(struct buf *buf)
{
    buf->size = 0;
}

/* Frees the unused capacity if that is more than half of a buf larger than `small_bytes`. The
 * content stays, but may move. */
void buf_shrink(struct buf *buf, size_t small_bytes);

/* Enlarges the buf so that `more` bytes fit after `size`. This is the slow path of buf_reserve.
 * It isn't marked as cold, or GCC would treat every function that fills a new buf as rarely run. */
MUST_CHECK __attribute__((noinline)) enum varve_status buf_grow(struct buf *buf, size_t more);

/* Makes room for `more` bytes after `size`; if the capacity must grow, it grows at least by half.
 * VARVE_NO_MEMORY leaves the buf unchanged. */
MUST_CHECK static inline enum varve_status buf_reserve(struct buf *buf, size_t more)
{
    const bool fits = more <= buf->capacity - buf->size;
    return __builtin_expect(fits, true) ? VARVE_OK : buf_grow(buf, more);
}
MUST_CHECK static inline enum varve_status buf_append(struct buf *buf, const void *data,
                                                      size_t size)
{
    RETURN_UNLESS_OK(buf_reserve(buf, size));
    if (size != 0)
        memcpy(buf->data + buf->size, data, size);
    buf->size += size;
    return VARVE_OK;
}
MUST_CHECK enum varve_status buf_append_slice(struct buf *buf, struct varve_slice slice);
MUST_CHECK enum varve_status buf_append_byte(struct buf *buf, uint8_t byte);
MUST_CHECK enum varve_status buf_append_zeros(struct buf *buf, size_t size);
/* Appends text as printf would, followed by a NUL that `size` does not count. */
MUST_CHECK enum varve_status buf_append_format(struct buf *buf, const char *format, ...)
    PRINTF_LIKE(2, 3);
MUST_CHECK enum varve_status buf_append_vformat(struct buf *buf, const char *format, va_list args)
    PRINTF_LIKE(2, 0);

/* Replaces the content. */
MUST_CHECK enum varve_status buf_assign(struct buf *buf, struct varve_slice slice);

/* Valid until the buf changes. */
static inline struct varve_slice buf_slice(const struct buf *buf)
{
    return varve_slice_of(buf->data, buf->size);
}

#endif
