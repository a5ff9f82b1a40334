/* A line that arrives in one part is passed on in place, without a copy. */
#include "client/items/line_splitter.h"

#include <string.h>

#include <varve/options.h>

enum varve_status request_split_lines(void *context, struct varve_slice part)
{
    struct request_lines *lines = context;
    while (part.size > 0) {
        const uint8_t *feed = memchr(part.data, '\n', part.size);
        size_t size = feed != NULL ? (size_t)(feed - part.data) : part.size;
        struct varve_slice line = varve_slice_of(part.data, size);
        if (feed == NULL) { /* the line continues in the next part */
            if (lines->rest.size == 0)
                lines->gauge = (struct size_gauge){0};
            size_gauge_add(&lines->gauge, line);
            if (size_gauge_bytes(&lines->gauge) > VARVE_VALUE_BYTES_MAX)
                return status_raise(VARVE_CORRUPT);
            return buf_append_slice(&lines->rest, line);
        }
        if (lines->rest.size > 0) { /* the line began in an earlier part */
            RETURN_UNLESS_OK(buf_append_slice(&lines->rest, line));
            line = buf_slice(&lines->rest);
        }
        RETURN_UNLESS_OK(lines->each(lines->context, line));
        buf_clear(&lines->rest);
        part = varve_slice_of(feed + 1, part.size - size - 1);
    }
    return VARVE_OK;
}
