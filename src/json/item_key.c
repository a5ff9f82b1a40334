/* Few keys have escapes, and only those need jansson. */
#include "json/item_key.h"

#include <jansson.h>

#include <varve/options.h>

#include "base/slice.h"
#include "json/base64.h"
#include "json/scanner.h"

static enum varve_status unescape(struct varve_slice string, struct buf *out)
{
    json_t *text =
        json_loadb((const char *)string.data, string.size, JSON_DECODE_ANY | JSON_ALLOW_NUL, NULL);
    const enum varve_status status =
        text != NULL ? buf_append(out, json_string_value(text), json_string_length(text))
                     : VARVE_CORRUPT;
    json_decref(text);
    return status;
}

enum varve_status item_key_read(struct varve_slice text, struct buf *ret_key, bool *ret_is_prefix)
{
    struct varve_slice name, string;
    if (text.size == 0)
        return VARVE_END;
    struct scanner cursor = scanner_of(text);
    if (!scanner_take_member(&cursor, &name, &string))
        return VARVE_END;

    const bool is_base64 = slice_is(name, "\"key64\"") || slice_is(name, "\"prefix64\"");
    *ret_is_prefix = slice_is(name, "\"prefix\"") || slice_is(name, "\"prefix64\"");
    if (!is_base64 && !*ret_is_prefix && !slice_is(name, "\"key\""))
        return VARVE_NOT_FOUND;

    const struct varve_slice content = scanner_string_content(string);
    enum varve_status status = VARVE_CORRUPT;
    buf_clear(ret_key);
    if (is_base64)
        status = base64url_decode(content, ret_key);
    else if (content.size > 0 && memchr(content.data, '\\', content.size) != NULL)
        status = unescape(string, ret_key);
    else
        status = buf_append_slice(ret_key, content);

    if (status == VARVE_NO_MEMORY)
        return status;
    const bool is_key =
        status == VARVE_OK && ret_key->size > 0 && ret_key->size <= VARVE_KEY_BYTES_MAX;
    return is_key ? VARVE_OK : status_raise(VARVE_CORRUPT);
}
