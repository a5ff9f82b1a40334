/* Builds the path and query of a request. */
#include <string.h>

#include "base/text/decimal.h"
#include "base/text/percent_encoding.h"
#include "base/text/utf8.h"
#include "client/client_impl.h"
#include "json/base64.h"

#define PERCENT_BYTES_MAX 1024u

enum varve_status target_begin(struct varve_client *client, const char *path)
{
    buf_clear(&client->target);
    if (buf_append_format(&client->target, "%s", path) != VARVE_OK)
        return request_no_memory(client);
    return VARVE_OK;
}

enum varve_status target_begin_range(struct varve_client *client, const char *path,
                                     const struct varve_client_range *range)
{
    if (range->group != NULL && range->group[0] == '\0')
        return request_fail(client, VARVE_INVALID, "the group's name is empty");

    RETURN_UNLESS_OK(target_begin(client, path));
    RETURN_UNLESS_OK(target_add_bytes(client, "prefix", range->prefix));
    RETURN_UNLESS_OK(target_add_bytes(client, "start", range->start));
    if (range->group != NULL)
        RETURN_UNLESS_OK(target_add_bytes(client, "group", varve_slice_str(range->group)));
    if (range->stale)
        RETURN_UNLESS_OK(target_add_bytes(client, "consistency", varve_slice_str("stale")));
    return target_add_bytes(client, "end", range->end);
}

/* Returns whether the byte needs no escape in a query. Slashes and colons are legal there. */
static bool is_plain(uint8_t byte)
{
    return (byte >= '0' && byte <= '9') || (byte >= 'A' && byte <= 'Z') ||
           (byte >= 'a' && byte <= 'z') || (byte != 0 && strchr("-._~/:", byte));
}

static bool needs_escapes(struct varve_slice bytes)
{
    size_t plain = 0;
    while (plain < bytes.size && is_plain(bytes.data[plain]))
        plain++;
    return plain < bytes.size;
}

/* Returns the character that has to precede the next parameter of `target`. */
static char query_separator(const struct buf *target)
{
    return memchr(target->data, '?', target->size) != NULL ? '&' : '?';
}

/* Appends a parameter to the query. Short text is percent-encoded, so that it is readable in the
 * server's log. So is long text without escapes, such as a cursor, which has no other form.
 * Everything else is sent as NAME64 in base64url, which is shorter: even two bounds of 4 KiB fit
 * into a request target. */
static enum varve_status append_parameter(struct buf *target, const char *name,
                                          struct varve_slice bytes)
{
    if (!needs_escapes(bytes) || (bytes.size <= PERCENT_BYTES_MAX && utf8_is_text(bytes))) {
        RETURN_UNLESS_OK(buf_append_format(target, "%c%s=", query_separator(target), name));
        RETURN_UNLESS_OK(percent_encode(bytes, is_plain, target));
    } else {
        RETURN_UNLESS_OK(buf_append_format(target, "%c%s64=", query_separator(target), name));
        RETURN_UNLESS_OK(base64url_encode(bytes, target));
    }
    return buf_append_format(target, "%s", ""); /* adds a NUL */
}

enum varve_status target_add_bytes(struct varve_client *client, const char *name,
                                   struct varve_slice bytes)
{
    if (bytes.size > 0 && append_parameter(&client->target, name, bytes) != VARVE_OK)
        return request_no_memory(client);
    return VARVE_OK;
}

enum varve_status target_add_uint(struct varve_client *client, const char *name, uint64_t number)
{
    char digits[DIGITS_MAX];
    return target_add_bytes(client, name, varve_slice_of(digits, digits_write(number, digits)));
}

enum varve_status target_add_sync(struct varve_client *client, enum varve_client_sync sync)
{
    if (sync == VARVE_CLIENT_SYNC_DEFAULT)
        return VARVE_OK;
    const char *value = sync == VARVE_CLIENT_SYNC_ON ? "true" : "false";
    return target_add_bytes(client, "sync", varve_slice_str(value));
}
