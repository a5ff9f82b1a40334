/* The body is sent without a copy; only the header fields are copied. */
#include "service/http/response.h"

#include <string.h>

#include "service/config/settings.h"
#include "service/http/cors.h"
#include "service/http/stream.h"
#include "json/digits.h"

/* Size of the blocks in which a stream is sent to HTTP/1.0 clients, because HTTP/1.0 has no
 * chunks. */
#define STREAM_BLOCK_BYTES (32u << 10)

static bool add_header(struct MHD_Response *out, const char *name, const char *value)
{
    return MHD_add_response_header(out, name, value) == MHD_YES;
}

static bool add_revision_headers(struct MHD_Response *out, const struct response *response)
{
    if (response->has_tag) {
        /* A page has a weak ETag, because its "revision" grows even if its items do not change. */
        bool is_page = response->tag_form == ENTITY_PAGE;
        char tag[2 + ENTITY_TAG_BYTES] = "W/";
        entity_tag_format(is_page ? response->page_hash : response->revision, response->tag_form,
                          tag + 2);
        if (!add_header(out, "ETag", is_page ? tag : tag + 2))
            return false;
    }
    char text[DIGITS_MAX + 1];
    text[digits_write(response->revision, text)] = '\0';
    return add_header(out, "X-Varve-Revision", text);
}

static bool add_retry_after(struct MHD_Response *out, unsigned seconds)
{
    if (seconds == 0)
        return true;
    char text[DIGITS_MAX + 1];
    text[digits_write(seconds, text)] = '\0';
    return add_header(out, "Retry-After", text);
}

/* Adds the Keep-Alive header, which says how long an idle connection stays open. Only clients that
 * send "Connection: keep-alive" get it, because others do not read it. */
static bool add_keep_alive(struct MHD_Response *out, const struct exchange *exchange)
{
    const struct header *connection = fields_find(&exchange->fields, FIELD_CONNECTION);
    uint64_t timeout_s = exchange->loop->settings->config.idle_timeout_ms / 1000;
    if (connection == NULL || timeout_s == 0 ||
        exchange->response.length == RESPONSE_LENGTH_UNKNOWN ||
        !header_value_is(slice_trim(connection->value), "keep-alive"))
        return true;
    char text[sizeof "timeout=" + DIGITS_MAX] = "timeout=";
    (void)digits_write(timeout_s, text + strlen(text));
    return add_header(out, "Keep-Alive", text) &&
           MHD_set_response_options(out, MHD_RF_SEND_KEEP_ALIVE_HEADER, MHD_RO_END) == MHD_YES;
}

/* Adds the Vary header, which lists the request headers that the response depends on. */
static bool add_vary(struct MHD_Response *out, const struct exchange *exchange)
{
    bool by_origin = cors_varies(exchange);
    if (!exchange->varies_by_accept)
        return !by_origin || add_header(out, "Vary", "Origin");
    return add_header(out, "Vary", by_origin ? "Accept, Origin" : "Accept");
}

static bool add_headers(struct MHD_Response *out, const struct exchange *exchange)
{
    const struct response *response = &exchange->response;
    bool closes = (exchange->has_problem && problem_closes(&exchange->problem)) ||
                  service_state(exchange->loop->service) == SERVICE_DRAINING;
    return add_header(out, "X-Request-Id", exchange->id.text) &&
           (response->content_type == NULL ||
            add_header(out, "Content-Type", response->content_type)) &&
           (!response->has_revision || add_revision_headers(out, response)) &&
           (!response->nosniff || add_header(out, "X-Content-Type-Options", "nosniff")) &&
           add_retry_after(out, response->retry_after_s) &&
           (!exchange->has_problem || exchange->problem.allow == NULL ||
            add_header(out, "Allow", exchange->problem.allow)) &&
           (!exchange->has_problem || exchange->problem.challenge == NULL ||
            add_header(out, "WWW-Authenticate", exchange->problem.challenge)) &&
           (!exchange->has_problem || exchange->problem.code != PROBLEM_UNSUPPORTED_ENCODING ||
            add_header(out, "Accept-Encoding", "identity")) &&
           add_vary(out, exchange) && cors_add_headers(out, exchange) &&
           (closes ? add_header(out, "Connection", "close") : add_keep_alive(out, exchange));
}

/* Content reader of a body that is not sent. */
static ssize_t read_nothing(void *context, uint64_t offset, char *data, size_t size)
{
    return MHD_CONTENT_READER_END_WITH_ERROR;
}

/* Makes a response to HEAD. Without a known length libmicrohttpd 0.9.75 would send a terminating
 * chunk even for HEAD. The strict HTTP/1.0 mode makes it close the connection instead. */
static struct MHD_Response *make_length(size_t length)
{
    bool is_known = length != RESPONSE_LENGTH_UNKNOWN;
    struct MHD_Response *out = MHD_create_response_from_callback(
        is_known ? length : MHD_SIZE_UNKNOWN, 1, read_nothing, NULL, NULL);
    if (out == NULL || is_known ||
        MHD_set_response_options(out, MHD_RF_HTTP_1_0_COMPATIBLE_STRICT, MHD_RO_END) == MHD_YES)
        return out;
    MHD_destroy_response(out);
    return NULL;
}

static ssize_t read_stream(void *context, uint64_t position, char *buffer, size_t size)
{
    ssize_t bytes = stream_read(context, buffer, size);
    if (bytes == STREAM_END)
        return MHD_CONTENT_READER_END_OF_STREAM;
    return bytes == STREAM_CUT ? MHD_CONTENT_READER_END_WITH_ERROR : bytes;
}

static struct MHD_Response *make_body(struct exchange *exchange)
{
    const struct response *response = &exchange->response;
    if (response->streams)
        return MHD_create_response_from_callback(MHD_SIZE_UNKNOWN, STREAM_BLOCK_BYTES, read_stream,
                                                 exchange, NULL);
    if (response->is_length_only)
        return make_length(response->length);
    struct varve_slice body = response_bytes(response);
    return MHD_create_response_from_buffer(body.size, (void *)(uintptr_t)body.data,
                                           MHD_RESPMEM_PERSISTENT);
}

struct MHD_Response *response_make(struct exchange *exchange)
{
    struct MHD_Response *out = make_body(exchange);
    if (out == NULL || add_headers(out, exchange))
        return out;
    MHD_destroy_response(out);
    return NULL;
}
