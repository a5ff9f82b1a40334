/*
 * Requests go through transport/http.h, which has the timeouts. A URL is signed as it is written,
 * so paths have only characters that need no encoding, and a query is sorted and encoded here.
 */
#include "offsite/storage/s3.h"

#include <gnutls/crypto.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/minmax.h"
#include "base/slice.h"
#include "base/text/decimal.h"
#include "base/text/percent_encoding.h"
#include "offsite/storage/aws_credentials.h"
#include "offsite/storage/signature.h"
#include "offsite/storage/xml.h"
#include "os/clock.h"
#include "os/env.h"
#include "os/mutex.h"
#include "os/utc.h"
#include "transport/http.h"
#include "json/base64.h"

#define LABEL_CHARACTERS "abcdefghijklmnopqrstuvwxyz0123456789-" /* of a part of a host name */
#define NAME_CHARACTERS LABEL_CHARACTERS "ABCDEFGHIJKLMNOPQRSTUVWXYZ._"
#define PLACE_BYTES 400u
#define REGION_BYTES 64u
#define TIMEOUT_MS 30000u
#define RENEW_MS_MIN 1000u
#define PAGE_BYTES_MAX ((size_t)16 << 20)
#define PAGES_MAX 100000u /* of up to 1,000 objects; ends a listing that runs in circles */
#define MD5_BYTES 16u
#define CODE_BYTES 65u
#define REASON_BYTES 512u
#define ERROR_BYTES_MAX 65536u /* a longer body is not an error document */

/* The credentials that a handle shares with its copies, so that one renewal serves them all. */
struct shared_keys {
    struct mutex lock; /* guards all below; a leaf, held while credential_process runs */
    struct aws_credentials credentials GUARDED;
    uint64_t renew_ms GUARDED;        /* when to read them again, by monotonic_ms */
    uint64_t renewals GUARDED;        /* attempts so far */
    enum varve_status status GUARDED; /* of the last attempt */
    struct varve_error error GUARDED;
};

struct s3 {
    struct http http;
    struct url endpoint;
    struct buf target;            /* the path and query of the current request */
    char place[PLACE_BYTES];      /* BUCKET or BUCKET/PREFIX */
    char root[PLACE_BYTES + 2];   /* the path of the bucket; empty if the host names it */
    char prefix[PLACE_BYTES + 2]; /* empty, or with a slash at its end */
    char region[REGION_BYTES];
    struct retry_policy policy;

    /* Of the last response, if that was an error: such as 404 and NoSuchKey. */
    int http_status;
    char code[CODE_BYTES];

    /* The last failure. */
    enum varve_status status;
    char reason[REASON_BYTES];

    struct shared_keys *shared;
    bool is_copy; /* it only borrows `shared` */
    /* As in `shared`, when this handle last looked. It signs with these, without the lock. */
    struct aws_credentials credentials;
    uint64_t renewals;
};

/* Records a failure for s3_reason, and returns `status`. */
PRINTF_LIKE(3, 4)
static enum varve_status s3_fail(struct s3 *s3, enum varve_status status, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    vsnprintf(s3->reason, sizeof s3->reason, format, args);
    va_end(args);
    s3->status = status;
    return status_raise(status);
}

static enum varve_status s3_no_memory(struct s3 *s3)
{
    return s3_fail(s3, VARVE_NO_MEMORY, "out of memory");
}

static bool consists_of(const char *text, const char *characters, size_t max_bytes)
{
    return text[0] != '\0' && strlen(text) < max_bytes && text[strspn(text, characters)] == '\0';
}

/* Returns the domain of Amazon's servers in `region`. */
static const char *amazon_domain(const char *region)
{
    static const struct {
        const char *region_prefix, *domain;
    } partitions[] = {
        {"cn-", "amazonaws.com.cn"},    {"eusc-", "amazonaws.eu"},
        {"us-iso-", "c2s.ic.gov"},      {"us-isob-", "sc2s.sgov.gov"},
        {"eu-isoe-", "cloud.adc-e.uk"}, {"us-isof-", "csp.hci.ic.gov"},
    };
    for (size_t i = 0; i < ARRAY_COUNT(partitions); i++)
        if (slice_begins(varve_slice_str(region), varve_slice_str(partitions[i].region_prefix)))
            return partitions[i].domain;
    return "amazonaws.com";
}

bool s3_amazon_endpoint(const char *place, const char *region, char ret_url[S3_ENDPOINT_BYTES])
{
    /* Amazon prefers the bucket in the host, but its certificate covers no name with a dot there,
     * and a host name has neither case nor underscores. */
    const size_t bucket_size = strcspn(place, "/");
    const bool is_in_host = strspn(place, LABEL_CHARACTERS) == bucket_size;
    snprintf(ret_url, S3_ENDPOINT_BYTES, "https://%.*s%ss3.%.63s.%s",
             is_in_host ? (int)bucket_size : 0, place, is_in_host ? "." : "", region,
             amazon_domain(region));
    return is_in_host;
}

/* Sets s3->endpoint, s3->root, and s3->prefix for `place`, which is BUCKET or BUCKET/PREFIX.
 * The endpoint comes from the environment, or else from the profile, or is Amazon's. */
static enum varve_status locate(struct s3 *s3, const char *place, const char *region,
                                struct varve_error *ret_error)
{
    const int bucket_size = (int)strcspn(place, "/");
    const char *url = aws_variable("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL");
    if (url == NULL && s3->credentials.endpoint[0] != '\0')
        url = s3->credentials.endpoint;
    if (place[bucket_size] != '\0')
        snprintf(s3->prefix, sizeof s3->prefix, "%s/", place + bucket_size + 1);

    /* Other servers than Amazon's expect the bucket in the path. */
    char amazon[S3_ENDPOINT_BYTES];
    bool is_bucket_in_host = false;
    if (url == NULL) {
        is_bucket_in_host = s3_amazon_endpoint(place, region, amazon);
        url = amazon;
    }
    if (!is_bucket_in_host)
        snprintf(s3->root, sizeof s3->root, "/%.*s", bucket_size, place);
    if (strchr(url, ',') != NULL)
        return error_set(ret_error, VARVE_INVALID, "the S3 endpoint must be one URL, not a list");
    return url_parse(slice_trim(varve_slice_str(url)), &s3->endpoint, ret_error);
}

/* Reads the credentials, and plans to do so again after half of the time that they have left. */
static void shared_keys_renew(struct shared_keys *shared) REQUIRES(shared->lock)
{
    shared->status = aws_credentials_read(&shared->credentials, &shared->error);
    shared->renewals++;
    const uint64_t left_ms = left_of(shared->credentials.expires_ms, env_wall_ms(env_posix()));
    shared->renew_ms = UINT64_MAX;
    if (shared->credentials.expires_ms != 0)
        shared->renew_ms = monotonic_ms() + max_u64(left_ms / 2, RENEW_MS_MIN);
}

/* Copies the shared credentials into the handle. Renews them first if that is due, or if the server
 * has refused the handle's, and no other handle has renewed them since. Returns the status of the
 * last renewal; after a failure, the handle has the keys from before it. */
static enum varve_status credentials_update(struct s3 *s3, bool were_refused,
                                            struct varve_error *ret_error)
{
    struct shared_keys *shared = s3->shared;
    mutex_lock(&shared->lock);
    if (monotonic_ms() >= shared->renew_ms || (were_refused && s3->renewals == shared->renewals))
        shared_keys_renew(shared);
    s3->credentials = shared->credentials;
    s3->renewals = shared->renewals;
    const enum varve_status status = shared->status;
    if (status != VARVE_OK && ret_error != NULL)
        *ret_error = shared->error;
    mutex_unlock(&shared->lock);
    return status;
}

/* Gives the handle its own transport. Returns false if there is no memory. */
static bool transport_init(struct s3 *s3, const struct retry_policy *policy)
{
    s3->policy = *policy;
    s3->target = (struct buf){0};
    return http_init(&s3->http,
                     (struct http_options){.timeout_ms = TIMEOUT_MS,
                                           .stop_requested = policy->stop_requested,
                                           .ca_file = aws_variable("AWS_CA_BUNDLE", NULL)});
}

enum varve_status s3_open(const char *place, const struct retry_policy *policy, struct s3 **ret_s3,
                          struct varve_error *ret_error)
{
    /* Allow only paths that need no encoding or normalizing. The message does not repeat the
     * address, which may have a secret. */
    if (!consists_of(place, NAME_CHARACTERS "/", PLACE_BYTES) || place[0] == '/' ||
        strstr(place, "//") != NULL || strstr(place, "/.") != NULL)
        return error_set(ret_error, VARVE_INVALID,
                         "expected s3://BUCKET/PREFIX, using only letters, digits, and . _ - /");

    struct s3 *s3 = calloc(1, sizeof *s3);
    if (s3 != NULL)
        s3->shared = calloc(1, sizeof *s3->shared); /* with renew_ms 0, a renewal is due at once */
    if (s3 == NULL || s3->shared == NULL) {
        free(s3);
        return error_no_memory(ret_error);
    }
    mutex_init(&s3->shared->lock);
    enum varve_status status = credentials_update(s3, /* were_refused */ false, ret_error);

    const char *region = aws_variable("AWS_REGION", "AWS_DEFAULT_REGION");
    if (region == NULL)
        region = s3->credentials.region[0] != '\0' ? s3->credentials.region : "us-east-1";
    if (status == VARVE_OK && !consists_of(region, NAME_CHARACTERS, REGION_BYTES))
        status = error_set(ret_error, VARVE_INVALID,
                           "AWS_REGION or the profile's region is not a valid region name");
    if (status == VARVE_OK)
        status = locate(s3, place, region, ret_error);
    if (status == VARVE_OK && !transport_init(s3, policy))
        status = error_no_memory(ret_error);
    if (status != VARVE_OK) {
        s3_close(s3);
        return status;
    }

    snprintf(s3->place, sizeof s3->place, "%s", place);
    snprintf(s3->region, sizeof s3->region, "%.63s", region);
    *ret_s3 = s3;
    return VARVE_OK;
}

enum varve_status s3_copy(const struct s3 *s3, const struct retry_policy *policy,
                          struct s3 **ret_copy)
{
    struct s3 *copy = malloc(sizeof *copy);
    if (copy == NULL)
        return status_raise(VARVE_NO_MEMORY);
    *copy = *s3;
    copy->is_copy = true;
    if (!transport_init(copy, policy)) {
        free(copy);
        return status_raise(VARVE_NO_MEMORY);
    }
    *ret_copy = copy;
    return VARVE_OK;
}

void s3_close(struct s3 *s3)
{
    if (s3 == NULL)
        return;
    http_deinit(&s3->http);
    buf_deinit(&s3->target);
    if (!s3->is_copy) {
        mutex_deinit(&s3->shared->lock);
        free(s3->shared);
    }
    free(s3);
}

const char *s3_reason(const struct s3 *s3)
{
    return s3->reason;
}

/* Copies the code of an error response into `context`, which has CODE_BYTES. */
static enum varve_status on_error_element(void *context, struct varve_slice path,
                                          struct varve_slice text)
{
    if (slice_is(path, "/Error/Code") && text.size > 0)
        snprintf(context, CODE_BYTES, "%.*s", (int)text.size, (const char *)text.data);
    return VARVE_OK;
}

/* Returns whether an error code calls for a retry, whatever its HTTP status. We retry the failures
 * that botocore treats as transient. */
static bool is_transient_code(const char *code)
{
    static const char *const codes[] = {
        /* The request was damaged or delayed on its way. */
        "BadDigest", "XAmzContentSHA256Mismatch", "IncompleteBody", "RequestTimeout",
        "RequestTimeoutException", "RequestTimeTooSkewed",
        /* The server is busy. */
        "SlowDown", "PriorRequestNotComplete", "TooManyRequestsException", "RequestLimitExceeded",
        "BandwidthLimitExceeded", "LimitExceededException", "TransactionInProgressException",
        "ProvisionedThroughputExceededException"};
    for (size_t i = 0; i < ARRAY_COUNT(codes); i++)
        if (strcmp(code, codes[i]) == 0)
            return true;
    return strstr(code, "Throttl") != NULL; /* Throttling, RequestThrottled, and several more */
}

/* Returns what an error response means, by its HTTP status and S3's error code, which may be empty.
 * VARVE_NOT_FOUND: the object is missing. VARVE_IO: an outage, which may pass. VARVE_INVALID: a
 * refusal. */
static enum varve_status status_of_response(int http_status, const char *code)
{
    if (http_status == 404 && strcmp(code, "NoSuchKey") == 0)
        return VARVE_NOT_FOUND;
    if (strcmp(code, "NoSuchBucket") == 0)
        return VARVE_INVALID;

    /* Any other 404 may come from a proxy, while the server behind it restarts. With 409, S3 says
     * that another request for the object is in progress. */
    const bool is_outage = http_status >= 500 || http_status == 404 || http_status == 408 ||
                           http_status == 409 || http_status == 429 || is_transient_code(code);
    return is_outage ? VARVE_IO : VARVE_INVALID;
}

/* Turns S3's error response into the handle's failure, with a hint at the likely cause, and returns
 * its status. Of the body it uses only the error code, because the rest may repeat the request,
 * with the id of the key. */
static enum varve_status fail_with_response(struct s3 *s3)
{
    const int http_status = s3->http_status;

    /* A response that is not XML, such as the page of a proxy, has only its HTTP status. */
    char *code = s3->code;
    if (xml_read(buf_slice(&s3->http.response.body), on_error_element, code) == VARVE_NO_MEMORY)
        return s3_no_memory(s3);

    if (strcmp(code, "InvalidObjectState") == 0)
        return s3_fail(
            s3, VARVE_CORRUPT,
            "the object is archived; retrieve it first, for example with aws s3api restore-object");

    const char *hint = "";
    if (strcmp(code, "ExpiredToken") == 0 && !s3->credentials.is_renewable)
        hint = "; credentials in the environment cannot be renewed, so use a profile";
    else if (http_status == 401 || http_status == 403)
        hint = "; check the credentials, their permissions, and this machine's clock";
    else if (http_status == 301 || strcmp(code, "AuthorizationHeaderMalformed") == 0)
        hint = "; check AWS_REGION";
    return s3_fail(s3, status_of_response(http_status, code), "%s responded with %d %s%s",
                   s3->endpoint.text, http_status, code, hint);
}

struct body_receiver {
    struct buf *out;
    size_t max_bytes;
};

static enum varve_status receive(void *context, struct varve_slice part)
{
    struct body_receiver *to = context;
    if (part.size > to->max_bytes - to->out->size)
        return status_raise(VARVE_TOO_LARGE);
    return buf_append_slice(to->out, part);
}

bool s3_has_outage(const struct s3 *s3)
{
    return s3->status == VARVE_UNREACHABLE ||
           status_of_response(s3->http_status, s3->code) == VARVE_IO ||
           (strcmp(s3->code, "ExpiredToken") == 0 && s3->credentials.is_renewable);
}

/* Returns whether a response that claims success is not S3's, like the maintenance page of a proxy.
 * S3 confirms a PUT or a DELETE without a body, and neither our objects nor listings are HTML. */
static bool is_false_success(const struct http_response *response,
                             const struct http_request *request)
{
    if (request->part == NULL)
        return response->body.size > 0;
    const char *type = http_header(response, "Content-Type");
    return type != NULL && slice_begins(varve_slice_str(type), varve_slice_str("text/html"));
}

/* Checks a response that claims success. Returns VARVE_UNREACHABLE, which counts as an outage, if
 * it has an error in its body or is not from S3. */
static enum varve_status success_check(struct s3 *s3, const struct http_request *request)
{
    const struct body_receiver *to = request->context;
    const struct varve_slice body = buf_slice(to != NULL ? to->out : &s3->http.response.body);

    /* S3 may fail after it has sent the status. The whole body must be an error document, so that
     * no user's data at the start of an object can pass for one. */
    char code[CODE_BYTES] = "";
    if (body.size <= ERROR_BYTES_MAX) {
        const enum varve_status status = xml_read(body, on_error_element, code);
        if (status == VARVE_NO_MEMORY)
            return s3_no_memory(s3);
        if (status == VARVE_OK && code[0] != '\0')
            return s3_fail(s3, VARVE_UNREACHABLE, "%s responded with 200 %s", s3->endpoint.text,
                           code);
    }

    if (is_false_success(&s3->http.response, request))
        return s3_fail(s3, VARVE_UNREACHABLE, "%s did not send a valid S3 response",
                       s3->endpoint.text);
    return VARVE_OK;
}

/* Sends the request once, signed with the present credentials. Records the HTTP status and the
 * error code of a failure in `s3`. */
static enum varve_status send_signed(struct s3 *s3, struct http_request request)
{
    s3->code[0] = '\0';
    s3->http_status = 0;
    s3->status = VARVE_OK;
    const char *target = (const char *)s3->target.data;
    struct signature signature;
    enum varve_status status =
        signature_add(&request, &s3->endpoint, target, &s3->credentials, s3->region, &signature);
    if (status != VARVE_OK)
        return s3_fail(s3, status, "cannot sign the request: %s", varve_status_text(status));

    /* Drop what an earlier attempt has received. */
    struct body_receiver *to = request.context;
    if (to != NULL)
        buf_clear(to->out);
    status = http_send(&s3->http, &s3->endpoint, target, &request);
    if (status != VARVE_OK) {
        (void)s3_fail(s3, status, "%s", s3->http.response.failure);
    } else if (s3->http.response.status / 100 != 2) {
        s3->http_status = s3->http.response.status;
        return fail_with_response(s3);
    }

    /* A proxy's page may also exceed the size of the object that was expected. */
    if (status == VARVE_OK || status == VARVE_TOO_LARGE)
        RETURN_UNLESS_OK(success_check(s3, &request));
    return status;
}

/* Sends the request. Renews the credentials before that if they are about to expire. If the server
 * refuses them, renews them and sends the request once more. */
static enum varve_status send_and_renew(struct s3 *s3, const struct http_request *request)
{
    /* If this fails, the old keys may still work. Once they do not, the failure shows below. */
    (void)credentials_update(s3, /* were_refused */ false, NULL);

    /* Keys from a file have no known expiry, and servers report expired keys with different codes.
     * So any refusal up to HTTP status 403 may mean that. */
    const enum varve_status status = send_signed(s3, *request);
    const bool may_have_expired = status == VARVE_INVALID && s3->http_status <= 403;
    if (!may_have_expired || !s3->credentials.is_renewable)
        return status;

    struct varve_error error = {0};
    if (credentials_update(s3, /* were_refused */ true, &error) != VARVE_OK)
        return s3_fail(s3, VARVE_UNREACHABLE, "the credentials cannot be renewed: %s%s%s",
                       error.path, error.path[0] != '\0' ? ": " : "", error.text);
    return send_signed(s3, *request);
}

/* Sends the request to s3->target, and repeats it after transient failures. That is harmless,
 * because an object never gets other content. `name` is that of the object, for the log; it is
 * empty for a listing. */
static enum varve_status send_with_retries(struct s3 *s3, const char *name,
                                           struct http_request *request)
{
    struct varve_error error = {0};
    char digest[DIGEST_DIGITS + 1], header[sizeof "x-amz-content-sha256: " + DIGEST_DIGITS];
    enum varve_status status =
        object_digest(request->has_body ? request->body : varve_slice_str(""), digest, &error);
    if (status != VARVE_OK)
        return s3_fail(s3, status, "%s", error.text);
    snprintf(header, sizeof header, "x-amz-content-sha256: %s", digest);
    request->headers[SIGNED_DIGEST] = header;

    struct retry retry = {0};
    char reason[PLACE_BYTES + OBJECT_NAME_BYTES + REASON_BYTES + sizeof "s3:///: "];
    do {
        status = send_and_renew(s3, request);
        snprintf(reason, sizeof reason, "s3://%s/%s: %s", s3->place, name, s3_reason(s3));
    } while (status != VARVE_OK && s3_has_outage(s3) && retry_wait(&retry, &s3->policy, reason));
    request->headers[SIGNED_DIGEST] = NULL;
    return status;
}

static enum varve_status send_for_object(struct s3 *s3, const char *name,
                                         struct http_request *request)
{
    buf_clear(&s3->target);
    if (buf_append_format(&s3->target, "%s/%s%s", s3->root, s3->prefix, name) != VARVE_OK)
        return s3_no_memory(s3);
    return send_with_retries(s3, name, request);
}

/* Writes the Content-MD5 header, which a bucket with an object lock demands. On a system that
 * forbids MD5 it writes nothing. */
static enum varve_status md5_header_write(struct varve_slice bytes, struct buf *out)
{
    uint8_t md5[MD5_BYTES];
    if (gnutls_hash_fast(GNUTLS_DIG_MD5, bytes.data, bytes.size, md5) != 0)
        return VARVE_OK;
    RETURN_UNLESS_OK(buf_append_format(out, "content-md5: "));
    RETURN_UNLESS_OK(base64_encode(varve_slice_of(md5, sizeof md5), out));
    return buf_append_byte(out, 0);
}

enum varve_status s3_put(struct s3 *s3, const char *name, struct varve_slice bytes)
{
    struct buf md5 = {0};
    enum varve_status status = md5_header_write(bytes, &md5);

    /* md5.data is NULL if MD5 is not allowed. */
    struct http_request request = {
        .method = "PUT",
        .has_body = true,
        .body = bytes,
        .headers = {[SIGNED_CONTENT_MD5] = (const char *)md5.data,
                    [SIGNED_CONTENT_TYPE] = "content-type: application/octet-stream"}};
    if (status == VARVE_OK)
        status = send_for_object(s3, name, &request);
    else
        status = s3_no_memory(s3);
    buf_deinit(&md5);
    return status;
}

enum varve_status s3_get(struct s3 *s3, const char *name, size_t max_bytes, struct buf *out)
{
    /* Leave room for an error document, which may be larger than the object. */
    struct body_receiver to = {.out = out, .max_bytes = max_u64(max_bytes, ERROR_BYTES_MAX)};
    struct http_request request = {.method = "GET", .part = receive, .context = &to};
    RETURN_UNLESS_OK(send_for_object(s3, name, &request));
    if (out->size > max_bytes)
        return s3_fail(s3, VARVE_TOO_LARGE, "the object is larger than expected");
    return VARVE_OK;
}

enum varve_status s3_remove(struct s3 *s3, const char *name)
{
    return send_for_object(s3, name, &(struct http_request){.method = "DELETE"});
}

/* A page of a listing while it is read. */
struct listing_page {
    const char *prefix;
    s3_entry_fn each;
    void *context;
    struct buf *token;
    bool is_last, has_next; /* both false until IsTruncated has been read */

    /* The entry that is being read. */
    struct buf key;
    int64_t bytes;
    uint64_t modified_ms;
    bool has_bytes, has_time, is_archived;
};

/* Handles the end of an entry in a listing: passes it to the callback, without the prefix, and
 * resets `page` for the next one. VARVE_CORRUPT: it lacks its key, size or time. */
static enum varve_status entry_finish(struct listing_page *page)
{
    char name[OBJECT_NAME_BYTES];
    struct varve_slice key = buf_slice(&page->key);
    if (key.size == 0 || !page->has_bytes || !page->has_time)
        return status_raise(VARVE_CORRUPT);
    buf_clear(&page->key);
    const struct s3_entry entry = {.name = name, /* filled in below */
                                   .bytes = (uint64_t)page->bytes,
                                   .modified_ms = page->modified_ms,
                                   .is_archived = page->is_archived};
    page->has_bytes = page->has_time = page->is_archived = false;

    /* Skip a key that is outside the prefix, or too long to be varve's. */
    const struct varve_slice prefix = varve_slice_str(page->prefix);
    if (!slice_begins(key, prefix) || key.size - prefix.size >= sizeof name)
        return VARVE_OK;
    key = slice_skip(key, prefix.size);
    snprintf(name, sizeof name, "%.*s", (int)key.size, (const char *)key.data);
    return page->each(page->context, &entry);
}

/* Replaces `key` by the decoded `text`, which a listing has URL-encoded. An invalid escape is kept,
 * since some servers ignore encoding-type. That can only distort keys of other programs, because
 * ours contain neither % nor +. An escaped NUL is kept too, or it would truncate the name. */
static enum varve_status key_decode(struct varve_slice text, struct buf *key)
{
    buf_clear(key);
    while (text.size > 0) {
        struct varve_slice rest = text;
        uint8_t byte = 0;
        if (!percent_take_byte(&rest, &byte) || byte == 0) {
            byte = '%';
            rest = slice_skip(text, 1);
        }
        RETURN_UNLESS_OK(buf_append_byte(key, text.data[0] == '+' ? ' ' : byte));
        text = rest;
    }
    return VARVE_OK;
}

/* The callback for each XML element of a page of ListObjectsV2: collects its fields in `page`. An
 * element is reported at its end, so Contents comes after the fields of its entry. */
static enum varve_status on_page_element(void *context, struct varve_slice path,
                                         struct varve_slice text)
{
    struct listing_page *page = context;
    if (slice_is(path, "/ListBucketResult/Contents"))
        return entry_finish(page);
    if (slice_is(path, "/ListBucketResult/Contents/Key"))
        return key_decode(text, &page->key);
    if (slice_is(path, "/ListBucketResult/NextContinuationToken"))
        return buf_assign(page->token, text); /* encoding-type doesn't apply to it */

    if (slice_is(path, "/ListBucketResult/Contents/Size")) {
        page->has_bytes = digits_read_signed(text, &page->bytes) && page->bytes >= 0;
    } else if (slice_is(path, "/ListBucketResult/Contents/LastModified")) {
        page->has_time = utc_parse(text, &page->modified_ms);
    } else if (slice_is(path, "/ListBucketResult/Contents/StorageClass")) {
        page->is_archived = slice_is(text, "GLACIER") || slice_is(text, "DEEP_ARCHIVE");
    } else if (slice_is(path, "/ListBucketResult/IsTruncated")) {
        page->is_last = slice_is(text, "false");
        page->has_next = slice_is(text, "true");
    }
    return VARVE_OK;
}

enum varve_status s3_page_decode(struct varve_slice xml, const char *prefix, s3_entry_fn each,
                                 void *context, struct buf *ret_token)
{
    struct listing_page page = {
        .prefix = prefix, .each = each, .context = context, .token = ret_token};
    buf_clear(ret_token);
    const enum varve_status status = xml_read(xml, on_page_element, &page);
    buf_deinit(&page.key);
    if (status != VARVE_OK)
        return status;

    /* A part of a listing must never pass for the whole: it would hide the newest changes. */
    if (page.is_last)
        buf_clear(ret_token);
    else if (!page.has_next || ret_token->size == 0)
        return status_raise(VARVE_CORRUPT);
    return VARVE_OK;
}

static bool is_unreserved(uint8_t byte)
{
    return byte != 0 && strchr(NAME_CHARACTERS "~", byte) != NULL;
}

/* Appends `text`, and then `value`, percent-encoded as AWS's signature demands. */
static enum varve_status query_append(struct buf *out, const char *text, struct varve_slice value)
{
    RETURN_UNLESS_OK(buf_append_format(out, "%s", text));
    return percent_encode(value, is_unreserved, out);
}

/* A listing while it is read. Names are without the prefix. */
struct object_listing {
    s3_entry_fn each;
    void *context;
    struct buf token;              /* asks for the next page; empty for the first */
    char after[OBJECT_NAME_BYTES]; /* names up to this one are listed or skipped; may be empty */
    char last[OBJECT_NAME_BYTES];  /* the last name that has come */
    bool is_skipping;              /* the next page is requested by `after`, not by `token` */
    bool is_unsorted;              /* names have not come in order, so none can be skipped */
};

/* The callback for each entry of a page: notes its name, and passes it on. */
static enum varve_status on_entry(void *context, const struct s3_entry *entry)
{
    struct object_listing *listing = context;
    if (strcmp(entry->name, listing->after) <= 0)
        return VARVE_OK; /* a server that ignores start-after begins anew */
    listing->is_unsorted |= strcmp(entry->name, listing->last) < 0;
    snprintf(listing->last, sizeof listing->last, "%s", entry->name);
    return listing->each(listing->context, entry);
}

/* Makes the listing continue after a later name than its last one, if `skip` asks for that. */
static void listing_skip(struct object_listing *listing, s3_skip_fn skip)
{
    char name[OBJECT_NAME_BYTES];
    memcpy(name, listing->last, sizeof name);
    skip(listing->context, name);
    /* Skip only while the names have come in order. Otherwise it could hide a base from pruning. */
    if (listing->is_unsorted || strcmp(name, listing->last) <= 0)
        return;
    memcpy(listing->after, name, sizeof name);
    memcpy(listing->last, name, sizeof name);
    listing->is_skipping = true;
}

/* Fetches the next page of the listing (ListObjectsV2) into `out`. The parameters are sorted by
 * name, as the signature demands. Without encoding-type, another program's key could contain a
 * character that XML forbids, and make the whole page unreadable. */
static enum varve_status page_get(struct s3 *s3, const struct object_listing *listing,
                                  struct buf *out)
{
    const struct varve_slice token =
        listing->is_skipping ? varve_slice_str("") : buf_slice(&listing->token);
    struct buf *target = &s3->target;
    struct body_receiver to = {.out = out, .max_bytes = PAGE_BYTES_MAX};
    buf_clear(target);
    enum varve_status status =
        buf_append_format(target, "%s?", s3->root[0] != '\0' ? s3->root : "/");
    if (status == VARVE_OK && token.size > 0)
        status = query_append(target, "continuation-token=", token);
    if (status == VARVE_OK)
        status =
            buf_append_format(target, "%sencoding-type=url&list-type=2", token.size > 0 ? "&" : "");
    if (status == VARVE_OK && s3->prefix[0] != '\0')
        status = query_append(target, "&prefix=", varve_slice_str(s3->prefix));
    if (status == VARVE_OK && listing->is_skipping) {
        status = query_append(target, "&start-after=", varve_slice_str(s3->prefix));
        if (status == VARVE_OK)
            status = query_append(target, "", varve_slice_str(listing->after));
    }
    if (status != VARVE_OK)
        return s3_no_memory(s3);
    return send_with_retries(
        s3, /* name */ "",
        &(struct http_request){.method = "GET", .part = receive, .context = &to});
}

static enum varve_status ignore_entry(void *context, const struct s3_entry *entry)
{
    return VARVE_OK;
}

/* Like page_get, but asks again if the page is malformed, as it is if S3 fails while sending it.
 * The check comes first so that no entry is passed on twice. It doesn't wait as for an outage,
 * because a wrong endpoint would always respond like this. Returns VARVE_OK even if the last page
 * is malformed too. */
static enum varve_status page_get_whole(struct s3 *s3, const struct object_listing *listing,
                                        struct buf *out)
{
    const struct retry_policy briefly = {.stop_requested = s3->policy.stop_requested};
    for (struct retry retry = {0};;) {
        RETURN_UNLESS_OK(page_get(s3, listing, out));
        struct buf token = {0};
        const enum varve_status status =
            s3_page_decode(buf_slice(out), s3->prefix, ignore_entry, NULL, &token);
        buf_deinit(&token);
        if (status != VARVE_CORRUPT || !retry_wait(&retry, &briefly, /* reason */ ""))
            return VARVE_OK;
    }
}

enum varve_status s3_list(struct s3 *s3, s3_entry_fn each, s3_skip_fn skip, void *context)
{
    struct buf page = {0};
    struct object_listing listing = {.each = each, .context = context};
    enum varve_status status = VARVE_OK;
    for (unsigned pages = 0; status == VARVE_OK && (pages == 0 || listing.token.size > 0);
         pages++) {
        if (pages > 0 && skip != NULL)
            listing_skip(&listing, skip);
        status = page_get_whole(s3, &listing, &page);

        /* Some gateways reject start-after, and their error may look like an outage. The token
         * leads to the same names, only through more pages. */
        const bool has_skip_failed = listing.is_skipping && status != VARVE_OK;
        listing.is_skipping = false;
        if (has_skip_failed) {
            skip = NULL;
            status = page_get_whole(s3, &listing, &page);
        }
        if (status != VARVE_OK)
            break;

        /* A server whose tokens never end counts as one that sends a malformed page. */
        status = VARVE_CORRUPT;
        if (pages < PAGES_MAX)
            status =
                s3_page_decode(buf_slice(&page), s3->prefix, on_entry, &listing, &listing.token);
        if (status == VARVE_CORRUPT)
            status = s3_fail(s3, VARVE_IO, "the response is not a complete listing");
        else if (status != VARVE_OK)
            (void)s3_fail(s3, status, "%s", varve_status_text(status));
    }
    buf_deinit(&page);
    buf_deinit(&listing.token);
    return status;
}

static enum varve_status on_any_entry(void *context, const struct s3_entry *entry)
{
    return VARVE_END;
}

bool s3_has_key(struct s3 *s3, const char *begin)
{
    char own[sizeof s3->prefix];
    memcpy(own, s3->prefix, sizeof own);
    snprintf(s3->prefix, sizeof s3->prefix, "%s", begin);
    const enum varve_status status = s3_list(s3, on_any_entry, /* skip */ NULL, NULL);
    memcpy(s3->prefix, own, sizeof own);
    return status == VARVE_END;
}
