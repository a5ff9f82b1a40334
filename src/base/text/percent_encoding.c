/* Each caller decides which bytes need no escape, because their rules differ. */
#include "base/text/percent_encoding.h"

enum varve_status percent_encode(struct varve_slice bytes, bool (*is_plain)(uint8_t),
                                 struct buf *out)
{
    RETURN_UNLESS_OK(buf_reserve(out, 3 * bytes.size + 1)); /* all bytes escaped, and the NUL */
    for (size_t i = 0; i < bytes.size; i++) {
        const uint8_t byte = bytes.data[i];
        if (is_plain(byte)) {
            out->data[out->size++] = byte;
        } else {
            out->data[out->size++] = '%';
            out->data[out->size++] = (uint8_t)hex_digit_upper(byte >> 4);
            out->data[out->size++] = (uint8_t)hex_digit_upper(byte);
        }
    }
    out->data[out->size] = '\0';
    return VARVE_OK;
}
