/*
 * We can't use CURLOPT_AWS_SIGV4. Before 7.86, libcurl omits the port and the session token.
 * Versions 8.14 to 8.18 sign %2B as %20, and most of Amazon's continuation tokens contain a plus.
 */
#include "offsite/storage/signature.h"

#include <assert.h>
#include <gnutls/crypto.h>
#include <stdio.h>
#include <string.h>
#include <time.h>

#include "base/slice.h"
#include "base/text/hex.h"
#include "offsite/storage/object_format.h"
#include "os/env.h"

#define ALGORITHM "AWS4-HMAC-SHA256"
#define NAMES_BYTES 128u /* for the names of all signed fields */
#define SCOPE_BYTES 128u

static_assert(SIGNED_HEADER_COUNT < HTTP_HEADERS_MAX, "Authorization needs a line too");

static const char *value_of(const char *line)
{
    return strchr(line, ' ') + 1;
}

/* Writes the Host line for `endpoint`. A default port is omitted, because proxies drop it before
 * the server checks the signature. */
static void host_write(const struct url *endpoint, struct signature *signature)
{
    snprintf(signature->host, sizeof signature->host, "host: %s", endpoint->authority);
    if (endpoint->port == (endpoint->has_tls ? 443 : 80))
        *strrchr(signature->host, ':') = '\0';
}

/* Appends the canonical request to `out`, and writes the names of the fields that it covers. */
static enum varve_status canonical_write(const struct http_request *request,
                                         const char *endpoint_path, const char *target,
                                         char ret_names[NAMES_BYTES], struct buf *out)
{
    const int path_size = (int)strcspn(target, "?");
    const char *query = target[path_size] == '?' ? target + path_size + 1 : "";
    RETURN_UNLESS_OK(buf_append_format(out, "%s\n%s%.*s\n%s\n", request->method, endpoint_path,
                                       path_size, target, query));

    size_t used = 0;
    for (size_t i = 0; i < SIGNED_HEADER_COUNT; i++) {
        const char *line = request->headers[i];
        if (line == NULL)
            continue;
        const int name_size = (int)strcspn(line, ":");
        const struct varve_slice value = slice_trim(varve_slice_str(value_of(line)));
        RETURN_UNLESS_OK(buf_append_format(out, "%.*s:%.*s\n", name_size, line, (int)value.size,
                                           (const char *)value.data));
        used += (size_t)snprintf(ret_names + used, NAMES_BYTES - used, "%s%.*s",
                                 used > 0 ? ";" : "", name_size, line);
    }
    return buf_append_format(out, "\n%s\n%s", ret_names, value_of(request->headers[SIGNED_DIGEST]));
}

/* Replaces `key` by the HMAC of `text` under that key. */
static enum varve_status hmac_chain(struct buf *key, struct varve_slice text)
{
    uint8_t mac[DIGEST_DIGITS / 2];
    if (gnutls_hmac_fast(GNUTLS_MAC_SHA256, key->data, key->size, text.data, text.size, mac) != 0)
        return status_raise(VARVE_UNSUPPORTED);
    return buf_assign(key, varve_slice_of(mac, sizeof mac));
}

/* Computes the signature of the canonical request in `scratch`, which it then overwrites. */
static enum varve_status signature_compute(struct buf *scratch, const char *secret,
                                           const char *date, const char *scope,
                                           char ret_digits[DIGEST_DIGITS + 1])
{
    char digest[DIGEST_DIGITS + 1], to_sign[2 * SCOPE_BYTES + DIGEST_DIGITS];
    RETURN_UNLESS_OK(object_digest(buf_slice(scratch), digest, NULL));
    snprintf(to_sign, sizeof to_sign, ALGORITHM "\n%s\n%s\n%s", date, scope, digest);

    /* The signing key is derived from the secret and from each part of the scope in turn. */
    buf_clear(scratch);
    RETURN_UNLESS_OK(buf_append_format(scratch, "AWS4%s", secret));
    for (struct varve_slice rest = varve_slice_str(scope), part;
         slice_take_part(&rest, '/', &part);)
        RETURN_UNLESS_OK(hmac_chain(scratch, part));
    RETURN_UNLESS_OK(hmac_chain(scratch, varve_slice_str(to_sign)));
    hex_encode(scratch->data, scratch->size, ret_digits);
    return VARVE_OK;
}

enum varve_status signature_add(struct http_request *request, const struct url *endpoint,
                                const char *target, const struct aws_credentials *credentials,
                                const char *region, struct signature *ret_signature)
{
    const time_t now = (time_t)(env_wall_ms(env_posix()) / 1000);
    host_write(endpoint, ret_signature);
    strftime(ret_signature->date, sizeof ret_signature->date, "x-amz-date: %Y%m%dT%H%M%SZ",
             gmtime_r(&now, &(struct tm){0}));
    snprintf(ret_signature->token, sizeof ret_signature->token, "x-amz-security-token: %s",
             credentials->token);
    request->headers[SIGNED_HOST] = ret_signature->host;
    request->headers[SIGNED_DATE] = ret_signature->date;
    request->headers[SIGNED_TOKEN] = credentials->token[0] != '\0' ? ret_signature->token : NULL;

    const char *date = value_of(ret_signature->date);
    char scope[SCOPE_BYTES], names[NAMES_BYTES], digits[DIGEST_DIGITS + 1];
    snprintf(scope, sizeof scope, "%.8s/%s/s3/aws4_request", date, region);
    struct buf text = {0};
    enum varve_status status = canonical_write(request, url_path(endpoint), target, names, &text);
    if (status == VARVE_OK)
        status = signature_compute(&text, credentials->secret, date, scope, digits);
    buf_deinit(&text);
    RETURN_UNLESS_OK(status);

    snprintf(ret_signature->authorization, sizeof ret_signature->authorization,
             "Authorization: " ALGORITHM " Credential=%s/%s, SignedHeaders=%s, Signature=%s",
             credentials->key_id, scope, names, digits);
    request->headers[SIGNED_HEADER_COUNT] = ret_signature->authorization;
    return VARVE_OK;
}
