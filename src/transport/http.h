/*
 * transport/http.h: sends one HTTP request, once, and reports whether the server may have received
 * it. It knows neither varved's API nor S3's, and never retries. Not thread safe.
 */
#ifndef TRANSPORT_HTTP_H
#define TRANSPORT_HTTP_H

#include <stdatomic.h>
#include <stddef.h>
#include <stdint.h>

#include "base/buf.h"
#include "transport/url.h"

#define HTTP_HEADERS_MAX 7u
/* Maximum size of a response in memory. A page that ends with the largest value has 90 MiB. */
#define HTTP_BODY_BYTES_MAX ((size_t)128 << 20)

/* These may change between requests. The pointers are borrowed and may be NULL. */
struct http_options {
    uint32_t timeout_ms;               /* for connecting, and for a silence after that */
    const atomic_bool *stop_requested; /* cancels a request that doesn't have its own flag */
    const char *ca_file;               /* the only CAs to trust, or NULL for the system's */
    const char *cert_file, *key_file;  /* a client certificate and its key, in PEM */
    const char *connect_to;            /* a rule for CURLOPT_CONNECT_TO */
    bool is_direct;                    /* ignore http_proxy and the like, as always for loopback */
    bool insecure;                     /* see url_may_carry_secret */
};

/* Receives the next piece of the body of an HTTP 200 response. Returning anything but VARVE_OK
 * aborts the request. */
typedef enum varve_status (*http_part_fn)(void *context, struct varve_slice part);

struct http_request {
    const char *method;
    const char *headers[HTTP_HEADERS_MAX]; /* whole lines; any of them may be NULL */
    bool has_body;                         /* send `body`, even if it is empty */
    struct varve_slice body;               /* borrowed; must not point into the response */
    bool writes;                           /* libcurl must not resend the request */
    bool may_take_long;                    /* the timeout applies only to connecting */
    uint32_t connect_ms;                   /* if not 0, replaces the timeout for connecting */
    uint32_t wait_ms;                      /* if not 0, replaces the timeout after connecting */
    const atomic_bool *stop_requested;     /* if not NULL, cancels the request when set */
    http_part_fn part;                     /* if NULL, the body is collected in the response */
    void *context;

    /* http_send sets the remaining fields. */
    unsigned sent_count;           /* how often a server may have received it, over all attempts */
    bool has_part;                 /* the last attempt has called `part` */
    enum varve_status part_status; /* the result of the last attempt's last call */
};

/* The result of the last attempt. */
struct http_response {
    int status;              /* the HTTP status, or 0 unless the whole response has arrived */
    struct buf header_lines; /* each ends with a NUL */
    struct buf body;         /* unless it went to the request's `part` */
    char failure[512];       /* why http_send failed */
    bool is_cut_off;         /* the failure is that the response began but didn't end */
    bool is_distrusted;      /* the failure is that its certificate cannot be verified */
};

/* Connections stay open between requests. */
struct http {
    struct http_options options;
    struct buf authorization; /* the Authorization line with a NUL after it, or empty for none */
    struct http_response response;

    void *curl;          /* libcurl's handle */
    unsigned generation; /* process_generation of the only process that may use or free `curl` */
    struct buf full_url; /* scratch space */
};

/* Returns false if there is no memory. http_deinit is safe after that, and for a zeroed struct. */
MUST_CHECK bool http_init(struct http *http, struct http_options options);
void http_deinit(struct http *http);

/* Returns whether http->authorization, if there is one, may be sent to `url`. If it may not, the
 * macro explains why. */
#define HTTP_UNENCRYPTED_TOKEN                                                                     \
    "the token would be sent to another machine unencrypted; use https://, or set insecure"
bool http_may_send_to(const struct http *http, const struct url *url);

/*
 * Sends `request` for `target`, a percent-encoded path with an optional query, to `url`. Returns
 * VARVE_OK if the whole response has arrived, whatever its HTTP status. Otherwise it describes the
 * failure in the response and returns one of these:
 *
 *   VARVE_OUTCOME_UNKNOWN  the request writes, and the server may have received it
 *   VARVE_UNREACHABLE      there is no response, and the request doesn't write or wasn't sent
 *   VARVE_CANCELLED        the same, because a stop was requested
 *   VARVE_INVALID          the URL isn't an HTTP server's, or the authorization must not go there
 *   VARVE_NO_MEMORY, or the failure of the request's `part`
 */
MUST_CHECK enum varve_status http_send(struct http *http, const struct url *url, const char *target,
                                       struct http_request *request);

/* Returns the value of a header field, or NULL. It is valid until the next request. */
const char *http_header(const struct http_response *response, const char *name);
/* Returns the decimal number in a header field, or 0 if there is none. */
uint64_t http_header_number(const struct http_response *response, const char *name);
/* Returns whether the header says where the body ends. If it doesn't, the body ends with the
 * connection, so http_send succeeds even if the body was cut off. */
bool http_is_framed(const struct http_response *response);
/* Returns the Date field in Unix seconds, or -1 if there is none. */
int64_t http_date_s(const struct http_response *response);

/* Sets the options that all of varve's libcurl handles share, including which CAs to trust. With a
 * `ca_file`, the handle trusts no others, and reads the file for each new connection. Returns false
 * if libcurl rejects that; the handle must not be used then. */
MUST_CHECK bool http_prepare_handle(void *curl, const char *ca_file);

#endif
