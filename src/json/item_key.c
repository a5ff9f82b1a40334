/* The scanner finds the first member, and jansson parses its string. */
#include "json/item_key.h"

#include <varve/options.h>

#include "base/slice.h"
#include "json/base64.h"
#include "json/jansson_tree.h"
#include "json/scanner.h"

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

    json_t *key = NULL;
    struct syntax_error error;
    enum varve_status status = tree_parse(string, (struct varve_slice){0}, &key, &error);
    buf_clear(ret_key);
    if (json_is_string(key) && is_base64)
        status = base64url_decode(tree_slice(key), ret_key);
    else if (json_is_string(key))
        status = buf_append_slice(ret_key, tree_slice(key));
    json_decref(key);

    if (status == VARVE_NO_MEMORY)
        return status;
    if (status != VARVE_OK || ret_key->size == 0 || ret_key->size > VARVE_KEY_BYTES_MAX)
        return status_raise(VARVE_CORRUPT);
    return VARVE_OK;
}
