/*
 * client/request.h: the inside of a client: its list of nodes, its token, and the functions that
 * build an HTTP request and perform it, with a timeout, at the first node that takes it. Not thread
 * safe.
 */
#ifndef CLIENT_REQUEST_H
#define CLIENT_REQUEST_H

#include <curl/curl.h>
#include <jansson.h>
#include <stdatomic.h>
#include <stddef.h>
#include <stdint.h>

#include <varve/client.h>

#include "base/buf.h"
#include "base/status.h"
#include "client/size_gauge.h"
#include "os/secret_file.h"

#define REQUEST_HEADERS_MAX 7u
/* Maximum size of a response in memory. A page that ends with the largest value has 90 MiB. */
#define REQUEST_BODY_BYTES_MAX ((size_t)128 << 20)

/* Servers with the same data. A zeroed struct is an empty list. */
struct nodes {
    struct buf urls; /* each ends with a NUL */
    size_t count;
    size_t at; /* offset of the URL in use */
};

/* Returns whether a secret may be sent to `url`, which begins with http:// or https://. It may if
 * that is encrypted, if it stays on this machine, or if the user has set `insecure`. */
bool url_may_carry_secret(const char *url, bool insecure);

/* Returns whether `from` is an https:// URL, while `to` is or lists an http:// one. Such an address
 * in a slot map must get no token, even on loopback, where any local user may be listening. */
bool url_is_downgrade(const char *from, const char *to);

/* Makes `curl` trust the CAs in the PEM file `ca_file`, and no others. NULL stands for the system's
 * CAs. The file is read for each new connection. Returns false if libcurl refuses that; the handle
 * must not be used then. */
MUST_CHECK bool tls_set_trust(CURL *curl, const char *ca_file);

/* Appends the comma-separated URLs in `text` to `nodes`. Every URL that a client uses is checked
 * here. VARVE_INVALID: one is malformed, or must not get the token of `client`. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status nodes_add(struct nodes *nodes, const struct varve_client *client,
                                       const char *text, struct varve_error *ret_error);
const char *nodes_url(const struct nodes *nodes); /* the one in use */
/* Turns to the next node, and after the last to the first. */
void nodes_advance(struct nodes *nodes);

struct varve_client {
    CURL *curl;
    unsigned generation;   /* process_generation of the only process that may use or free `curl` */
    struct nodes named;    /* the URLs that the user has named in the options */
    struct nodes *nodes;   /* where the next request goes: `named`, or the nodes of a group */
    struct buf url;        /* of the last attempt, with the target */
    struct groups *groups; /* NULL until the store proves to be sharded; see shard_groups.h */
    const char *group;     /* if not NULL, each request names this group */
    bool needs_forwarding; /* it cannot reach all groups, so `named` gets all requests */
    bool follows_physically; /* varve_client_follow asks for a backup's feed, with handovers */
    /* If true, the values of a range's items and of a batch's operations are valid base64 text, as
     * on the wire. That saves a caller that only passes them on from decoding and encoding them. */
    bool keeps_base64;
    char *ca_file;
    struct buf authorization; /* the header line with the token; empty: none */
    char *token_file;         /* owned: it is read again after a 401; NULL: the token is fixed */
    enum secret_file_rule token_file_rule;
    uint32_t timeout_ms;
    bool retry, insecure;
    /* Applies to requests without a `stop_requested` of their own. May be NULL. */
    const atomic_bool *stop_requested;
    bool is_for_s3;                   /* true if the server is S3 instead of varved */
    const char *cert_file, *key_file; /* borrowed: a client certificate in PEM; or both NULL */
    bool is_direct;                   /* ignores http_proxy and the like, as always for loopback */
    const char *only_url;             /* borrowed: its token may go nowhere else; or NULL */
    struct curl_slist *connect_to;    /* borrowed; for CURLOPT_CONNECT_TO, or NULL */
    struct buf target, body;          /* path with query, and body of the request */
    struct buf header_lines;          /* of the response, each with a NUL at its end */
    struct buf response;              /* body of the response; results borrow from it */
    struct buf bytes;                 /* decoded values; results borrow from it */
    struct varve_client_failure failure;
};

/* Replaces the client's token by the one in the first line of `text`. `path` names the source of
 * the text in an error, and may be NULL. VARVE_INVALID: that line is no token. VARVE_NO_MEMORY.
 * After a failure the client keeps its token. */
MUST_CHECK enum varve_status client_set_token(struct varve_client *client, struct varve_slice text,
                                              const char *path, struct varve_error *ret_error);
/* The same with the text of client->token_file. Also fails like secret_file_read. */
MUST_CHECK enum varve_status client_read_token(struct varve_client *client,
                                               struct varve_error *ret_error);
/* Sets the file from which the client takes a new token after a 401. Does not read it.
 * VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status client_set_token_file(struct varve_client *client, const char *path,
                                                   enum secret_file_rule rule,
                                                   struct varve_error *ret_error);

/* Creates a client with the same options and a connection of its own, for another thread.
 * VARVE_NO_MEMORY, which is stored in `client`. */
MUST_CHECK enum varve_status client_copy(struct varve_client *client,
                                         struct varve_client **ret_copy);

/* Receives the next piece of the body of an HTTP 200 response. Returning anything but VARVE_OK
 * aborts the request. */
typedef enum varve_status (*request_part_fn)(void *context, struct varve_slice part);

struct request {
    const char *method;
    bool writes;                              /* libcurl must not resend the request */
    bool may_take_long;                       /* the timeout applies only to connecting */
    uint32_t wait_ms;                         /* if not 0, replaces the timeout after connecting */
    const atomic_bool *stop_requested;        /* if not NULL, ends the request when set */
    bool has_body;                            /* the body is client->body */
    const char *headers[REQUEST_HEADERS_MAX]; /* at least one; the others may be NULL */
    request_part_fn part;                     /* NULL: the body is stored in client->response */
    void *context;
    /* request_perform sets the remaining members. */
    bool begun;          /* the server may have received the request */
    bool has_part;       /* `part` has been called */
    unsigned sent_count; /* how many attempts, with any node, a server may have received */
    uint64_t revision;
    enum varve_status part_status;
};

/* Sends the request for client->target to client->nodes, and receives the response. If a node fails
 * without having done anything, tries the next one. After a 401, tries any new token that
 * client->token_file has. With client->retry, also obeys Retry-After until client->timeout_ms is
 * over. VARVE_OK: the HTTP status is 2xx. Failures are stored in client->failure. */
MUST_CHECK enum varve_status request_perform(struct varve_client *client, struct request *request);

/* Like request_perform, but tries only the node in use, and then turns to the next. So calling it
 * client->named.count times reaches each node once. */
MUST_CHECK enum varve_status request_perform_round_robin(struct varve_client *client,
                                                         struct request *request);

/* Returns the value of a header field of the last response, or NULL. */
const char *request_header(const struct varve_client *client, const char *name);
/* Returns the decimal number in a header field of the last response, or 0 if there is none. */
uint64_t request_header_number(const struct varve_client *client, const char *name);
/* Parses the body of the last response with jansson's `flags`. Returns NULL if that fails, which
 * jansson's getters accept. The caller frees the tree with json_decref. */
json_t *request_parse_response(const struct varve_client *client, size_t flags);
/* Returns whether the last failure is an outage, of the server or behind a proxy. */
static inline bool request_failure_is_transient(const struct varve_client *client)
{
    const struct varve_client_failure *failure = &client->failure;
    return failure->status == VARVE_UNREACHABLE || failure->status == VARVE_BUSY ||
           failure->http_status == 502 || failure->http_status == 504;
}
static inline bool request_failed_with(const struct varve_client *client, const char *code)
{
    return strcmp(client->failure.code, code) == 0;
}

/* With this as its `context`, request_split_lines is a request_part_fn that passes each whole line
 * to `each`, without its line feed. The caller frees `rest`. */
struct request_lines {
    request_part_fn each;
    void *context;
    struct buf rest;         /* the beginning of a line that is not complete yet */
    struct size_gauge gauge; /* of `rest`, unless that is empty */
};
/* Splits a response body that arrives in parts into lines. `context` is a struct request_lines.
 * VARVE_CORRUPT: a line is longer than any that varved sends. */
MUST_CHECK enum varve_status request_split_lines(void *context, struct varve_slice part);

/* Stores the failure in the client and returns `status`. */
enum varve_status request_fail(struct varve_client *client, enum varve_status status,
                               const char *format, ...) PRINTF_LIKE(3, 4);
/* The same with VARVE_NO_MEMORY. */
enum varve_status request_no_memory(struct varve_client *client);
/* The same with VARVE_CORRUPT, for a response that varved would not send. */
enum varve_status request_unexpected_response(struct varve_client *client);

/*
 * The functions below build the path and query of a request in client->target. A failure
 * (VARVE_NO_MEMORY) is stored in the client.
 */

/* Starts a new target with `path`, which may contain a query. */
MUST_CHECK enum varve_status target_begin(struct varve_client *client, const char *path);

/* Like target_begin, and adds the range's prefix or bounds, `group` and `stale` to the query.
 * VARVE_INVALID: the range has both a prefix and a bound, or an empty group name. */
MUST_CHECK enum varve_status target_begin_range(struct varve_client *client, const char *path,
                                                const struct varve_client_range *range);

/* These functions add a parameter to the query. They add nothing for empty `bytes` or for
 * VARVE_CLIENT_SYNC_DEFAULT. */
MUST_CHECK enum varve_status target_add_bytes(struct varve_client *client, const char *name,
                                              struct varve_slice bytes);
MUST_CHECK enum varve_status target_add_uint(struct varve_client *client, const char *name,
                                             uint64_t number);
MUST_CHECK enum varve_status target_add_sync(struct varve_client *client,
                                             enum varve_client_sync sync);

#endif
