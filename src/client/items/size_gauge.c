/* Plain characters count as base64, which holds the fewest bytes. */
#include "client/items/size_gauge.h"

#include <string.h>

#include "base/minmax.h"
#include "base/slice.h"

#define SLACK_BYTES (UINT64_C(1) << 20)
#define UNICODE_ESCAPE_BYTES (sizeof "\\u0001" - 1)

void size_gauge_add(struct size_gauge *gauge, struct varve_slice text)
{
    gauge->text_bytes += text.size;
    while (text.size > 0) {
        if (gauge->is_in_escape) {
            gauge->unicode_escapes += text.data[0] == 'u';
            gauge->short_escapes += text.data[0] != 'u';
            gauge->is_in_escape = false;
            text = slice_skip(text, 1);
            continue;
        }
        const uint8_t *backslash = memchr(text.data, '\\', text.size);
        if (backslash == NULL)
            return;
        gauge->is_in_escape = true;
        text = slice_skip(text, (size_t)(backslash - text.data) + 1);
    }
}

uint64_t size_gauge_bytes(const struct size_gauge *gauge)
{
    /* A short escape counts as one character, because base64 may be written with \/. */
    const uint64_t characters = left_of(gauge->text_bytes - gauge->short_escapes,
                                        gauge->unicode_escapes * UNICODE_ESCAPE_BYTES);
    return left_of(characters / 4 * 3 + gauge->unicode_escapes, SLACK_BYTES);
}
