/*
 * tests/support/c/http_client.h: a small blocking HTTP/1.1 client for test programs.
 *
 * The caller composes the bytes of a request, which are sent unchanged. Responses must have a
 * Content-Length. Only one thread may use a client. Aborts the program when out of memory.
 */
#ifndef TESTS_SUPPORT_C_HTTP_CLIENT_H
#define TESTS_SUPPORT_C_HTTP_CLIENT_H

#include <stddef.h>
#include <stdint.h>

/* A growing byte buffer. Starts zeroed; free it with text_deinit. */
struct text {
    char *data;
    size_t bytes;
    size_t capacity;
};

void text_deinit(struct text *text);
void text_append(struct text *text, const void *data, size_t bytes);
void text_format(struct text *text, const char *format, ...) __attribute__((format(printf, 2, 3)));
void text_append_base64(struct text *text, const void *data, size_t bytes);

/* Appends a request. Omits Content-Length and the body if `body_bytes` is 0, and Content-Type if
 * `type` is NULL. */
void text_append_request(struct text *text, const char *method, const char *target,
                         const char *type, const void *body, size_t body_bytes);

struct http_response {
    int status;
    bool closes;       /* the server will close the connection after this response */
    uint64_t revision; /* X-Varve-Revision, or 0 */
    const char *body;  /* not terminated by NUL */
    size_t body_bytes;
};

enum http_parse { HTTP_WHOLE, HTTP_MORE, HTTP_MALFORMED };

/* Parses a response at the start of `data`. If it is complete, returns HTTP_WHOLE and sets both
 * out-parameters; `body` is borrowed from `data`. Interim (1xx) responses count as malformed. */
enum http_parse http_response_parse(const char *data, size_t bytes,
                                    struct http_response *ret_response, size_t *ret_bytes);

/* Returns the revision from the response's JSON body or header, or 0 if neither has one. */
uint64_t http_response_revision(const struct http_response *response);

/* A socket connected to "address:port", with TCP_NODELAY; -1 with errno on failure. */
int http_connect(const char *address);

struct http_client {
    int fd;
    struct text in;
    size_t in_done; /* bytes at the start of `in` that belong to the previous response */
};

/* Returns 0, or -1 with errno. A client that failed to open needs no close. */
int http_client_open(struct http_client *client, const char *address);
void http_client_close(struct http_client *client);

/* Sends all bytes. Returns false if the connection was closed or timed out. */
bool http_client_send(struct http_client *client, const void *data, size_t bytes);

/* Reads the next response. Its body points into the client's buffer and is valid until the next
 * response is read. Returns false if the connection was closed or timed out, or if the response is
 * not valid HTTP. */
bool http_client_receive(struct http_client *client, struct http_response *ret_response);

/* Sends one request without a body and waits for its response. */
bool http_client_request(struct http_client *client, const char *method, const char *target,
                         struct http_response *ret_response);

/* splitmix64: a bijection on 64-bit numbers. With a counter as argument it is a random number
 * generator. */
uint64_t http_mix64(uint64_t number);

/* The monotonic clock. */
uint64_t http_now_us(void);

#endif
