/* Short text is percent-encoded, so that it is readable in the server's log. Everything else is
 * sent as base64url, which is shorter: even two bounds of 4 KiB fit into a request target. */
#include "client/target.h"

#include <string.h>

#include "base/utf8.h"
#include "json/base64.h"

#define PERCENT_BYTES_MAX 1024u

static enum varve_status checked(struct varve_client *client, enum varve_status status)
{
    return status == VARVE_OK ? VARVE_OK : request_fail(client, status, "out of memory");
}

enum varve_status target_begin(struct varve_client *client, const char *path)
{
    buf_clear(&client->target);
    return checked(client, buf_append_format(&client->target, "%s%s", client->url, path));
}

static enum varve_status add_name(struct varve_client *client, const char *name)
{
    struct buf *target = &client->target;
    bool has_query = memchr(target->data, '?', target->size) != NULL;
    return buf_append_format(target, "%c%s=", has_query ? '&' : '?', name);
}

static enum varve_status append_percent(struct buf *out, struct varve_slice bytes)
{
    static const uint8_t hex[] = "0123456789ABCDEF";
    enum varve_status status = buf_reserve(out, 3 * bytes.size);
    for (size_t i = 0; status == VARVE_OK && i < bytes.size; i++) {
        uint8_t byte = bytes.data[i];
        bool is_plain = (byte >= '0' && byte <= '9') || (byte >= 'A' && byte <= 'Z') ||
                        (byte >= 'a' && byte <= 'z') || (byte != 0 && strchr("-._~/:", byte));
        const uint8_t escape[] = {'%', hex[byte >> 4], hex[byte & 0xf]};
        status = is_plain ? buf_append_byte(out, byte) : buf_append(out, escape, sizeof escape);
    }
    return status;
}

enum varve_status target_add_bytes(struct varve_client *client, const char *name,
                                   struct varve_slice bytes)
{
    if (bytes.size == 0)
        return VARVE_OK;
    char name64[32];
    bool is_short = bytes.size <= PERCENT_BYTES_MAX && utf8_is_text(bytes);
    snprintf(name64, sizeof name64, "%s64", name);
    enum varve_status status = add_name(client, is_short ? name : name64);
    if (status == VARVE_OK)
        status = is_short ? append_percent(&client->target, bytes)
                          : base64url_encode(bytes, &client->target);
    if (status == VARVE_OK)
        status = buf_append_format(&client->target, "%s", ""); /* adds a NUL */
    return checked(client, status);
}

enum varve_status target_add_uint(struct varve_client *client, const char *name, uint64_t number)
{
    enum varve_status status = add_name(client, name);
    if (status == VARVE_OK)
        status = buf_append_format(&client->target, "%" PRIu64, number);
    return checked(client, status);
}

enum varve_status target_add_sync(struct varve_client *client, enum varve_client_sync sync)
{
    if (sync == VARVE_CLIENT_SYNC_DEFAULT)
        return VARVE_OK;
    enum varve_status status = add_name(client, "sync");
    if (status == VARVE_OK)
        status = buf_append_format(&client->target, "%s",
                                   sync == VARVE_CLIENT_SYNC_ON ? "true" : "false");
    return checked(client, status);
}
