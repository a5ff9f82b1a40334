/* Only the first field is checked, so the cost does not depend on the size of the value. */
#include "json/item_key.h"

#include <varve/options.h>

#include "base/slice.h"
#include "json/base64.h"
#include "json/scanner.h"

enum varve_status item_key_read(struct varve_slice text, struct buf *ret_key,
                                enum item_head *ret_head)
{
    struct varve_slice name, string;
    *ret_head = ITEM_HEAD_INCOMPLETE;
    if (text.size == 0)
        return VARVE_OK;
    struct scanner cursor = scanner_of(text);
    if (!scanner_take_member(&cursor, &name, &string))
        return VARVE_OK;

    const bool is_base64 = slice_is(name, "\"key64\"") || slice_is(name, "\"prefix64\"");
    const bool is_prefix = slice_is(name, "\"prefix\"") || slice_is(name, "\"prefix64\"");
    *ret_head = ITEM_HEAD_OTHER;
    if (!is_base64 && !is_prefix && !slice_is(name, "\"key\""))
        return VARVE_OK;
    *ret_head = is_prefix ? ITEM_HEAD_PREFIX : ITEM_HEAD_KEY;

    struct buf unescaped = {0};
    struct varve_slice key = {0};
    enum varve_status status = scanner_check(string, /* depth */ 0, NULL);
    if (status == VARVE_OK)
        status = scanner_unquote(string, &unescaped, &key);
    buf_clear(ret_key);
    if (status == VARVE_OK)
        status = is_base64 ? base64url_decode(key, ret_key) : buf_append_slice(ret_key, key);
    buf_deinit(&unescaped);

    if (status == VARVE_NO_MEMORY)
        return status;
    if (status != VARVE_OK || ret_key->size == 0 || ret_key->size > VARVE_KEY_BYTES_MAX)
        return status_raise(VARVE_CORRUPT);
    return VARVE_OK;
}
