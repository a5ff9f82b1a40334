/*
 * libmicrohttpd parses the header in place: it replaces the space, colon or CRLF after each part by
 * NULs. So the parts of a well-formed header are at known distances from each other, and the last
 * one ends at the end of the header. A folded line, a NUL byte, a bare LF or a line with an empty
 * name (where libmicrohttpd ends the header) leaves a gap. Only addresses are compared here.
 *
 * libmicrohttpd 1.0 arranges the parts differently, but refuses such headers itself in strict mode.
 */
#include "service/http/smuggling_check.h"

#include <microhttpd.h>
#include <stdint.h>
#include <string.h>

#include "service/config/limits.h"

#define VERSION_BYTES 8u /* length of "HTTP/1.1" */
#define CRLF_BYTES 2u

bool smuggling_library_is_strict(void)
{
    return MHD_get_version()[0] != '0'; /* "0.9.75", "1.0.1" */
}

/* Returns whether the text is a token in the grammar of HTTP (RFC 9110), as a method must be. */
static bool is_token(const char *text)
{
    static const char marks[] = "!#$%&'*+-.^_`|~";
    if (*text == '\0')
        return false;
    for (; *text != '\0'; text++) {
        char c = *text;
        bool alphanumeric =
            (c >= '0' && c <= '9') || (c >= 'A' && c <= 'Z') || (c >= 'a' && c <= 'z');
        if (!alphanumeric && strchr(marks, c) == NULL)
            return false;
    }
    return true;
}

static bool contains(struct varve_slice text, char c)
{
    return text.size > 0 && memchr(text.data, c, text.size) != NULL;
}

/* Returns whether the parsed parts of the header follow each other without gaps in libmicrohttpd's
 * buffer. It parses in place, so a gap shows bytes that it has skipped, such as a folded line or a
 * NUL, which a proxy may read differently. */
static bool is_contiguous(const struct raw_header *raw)
{
    uintptr_t begin = (uintptr_t)raw->method;
    uintptr_t at = begin + strlen(raw->method) + 1;
    if ((uintptr_t)raw->target_at != at)
        return false;
    at += raw->target.size + 1;
    if ((uintptr_t)raw->version != at)
        return false;
    at += VERSION_BYTES + CRLF_BYTES;
    for (size_t i = 0; i < raw->fields->count; i++) {
        const struct header *header = &raw->fields->list[i];
        if ((uintptr_t)header->name.data != at)
            return false;
        at += header->name.size + 1;
        if ((uintptr_t)header->value.data < at) /* spaces may precede the value */
            return false;
        at = (uintptr_t)header->value.data + header->value.size + CRLF_BYTES;
    }
    return begin + raw->size == at + CRLF_BYTES;
}

enum varve_status smuggling_check(const struct raw_header *raw, struct problem *ret_problem)
{
    if (!is_token(raw->method))
        return problem_set(ret_problem, PROBLEM_BAD_FRAMING,
                           "the method is not a valid HTTP token");
    if (contains(raw->target, ' ') || contains(raw->target, '\r'))
        return problem_set(ret_problem, PROBLEM_BAD_FRAMING,
                           "the request target contains a space or a carriage return");
    if (!smuggling_library_is_strict() && !is_contiguous(raw))
        return problem_set(ret_problem, PROBLEM_BAD_FRAMING,
                           "the header contains NUL bytes, folded lines or malformed line ends");

    bool is_1_0 = strcmp(raw->version, "HTTP/1.0") == 0;
    if (!is_1_0 && fields_find(raw->fields, FIELD_HOST) == NULL)
        return problem_set(ret_problem, PROBLEM_BAD_FRAMING, "Host is missing");
    if (is_1_0 && fields_find(raw->fields, FIELD_TRANSFER_ENCODING) != NULL)
        return problem_set(ret_problem, PROBLEM_BAD_FRAMING,
                           "HTTP/1.0 does not support Transfer-Encoding");

    if (raw->size - raw->target.size > LIMIT_HEADER_BYTES)
        return problem_set_limit(ret_problem, PROBLEM_HEADER_TOO_LARGE, LIMIT_HEADER_BYTES,
                                 raw->size - raw->target.size, "the header is larger than %u bytes",
                                 LIMIT_HEADER_BYTES);
    return VARVE_OK;
}
