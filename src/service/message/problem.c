/*
 * PROBLEM_MAP holds the fixed properties of each kind of problem. struct problem holds the
 * details of one request: text, limits, entries. A problem is set where it is detected, and encoded
 * when the response is sent.
 */
#include "service/message/problem.h"

#include <assert.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "service/config/limits.h"
#include "json/jansson_tree.h"

struct problem_kind {
    const char *code;
    int status;
    bool close;
    unsigned retry_after_s;
    const char *title;
};

static const struct problem_kind kinds[] = {
#define PROBLEM_KIND(name, code, status, close, retry, title) {code, status, close, retry, title},
    PROBLEM_MAP(PROBLEM_KIND)
#undef PROBLEM_KIND
};

static const struct problem_kind *kind_of(enum problem_code code)
{
    assert(code < PROBLEM_COUNT);
    return &kinds[code];
}

void problem_deinit(struct problem *problem)
{
    free(problem->errors);
    buf_deinit(&problem->failed_ops);
    json_decref(problem->members);
    *problem = (struct problem){0};
}

/* Raises and returns the status that corresponds to the problem's HTTP status. */
static enum varve_status raise_status_for(enum problem_code code)
{
    switch (kind_of(code)->status) {
    case 404:
        return status_raise(VARVE_NOT_FOUND);
    case 413:
    case 414:
        return status_raise(VARVE_TOO_LARGE);
    default:
        return status_raise(code == PROBLEM_OUT_OF_MEMORY ? VARVE_NO_MEMORY : VARVE_INVALID);
    }
}

static void set_code_and_detail(struct problem *problem, enum problem_code code, const char *format,
                                va_list args) PRINTF_LIKE(3, 0);
static void set_code_and_detail(struct problem *problem, enum problem_code code, const char *format,
                                va_list args)
{
    struct problem fresh = {.code = code};
    vsnprintf(fresh.detail, sizeof fresh.detail, format, args);
    problem_deinit(problem);
    *problem = fresh;
}

enum varve_status problem_set(struct problem *ret_problem, enum problem_code code,
                              const char *format, ...)
{
    va_list args;
    va_start(args, format);
    set_code_and_detail(ret_problem, code, format, args);
    va_end(args);
    return raise_status_for(code);
}

enum varve_status problem_set_limit(struct problem *ret_problem, enum problem_code code,
                                    uint64_t limit, uint64_t actual, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    set_code_and_detail(ret_problem, code, format, args);
    va_end(args);
    ret_problem->has_limit = ret_problem->has_actual = true;
    ret_problem->limit = limit;
    ret_problem->actual = actual;
    return raise_status_for(code);
}

enum problem_code problem_code_of(enum varve_status status)
{
    switch (status) {
    case VARVE_NOT_FOUND:
        return PROBLEM_NOT_FOUND;
    case VARVE_BUSY:
    case VARVE_WOULD_BLOCK:
    case VARVE_PAUSED:
    case VARVE_LOCKED:
    case VARVE_NO_THREADS:
        return PROBLEM_BUSY;
    case VARVE_CONFLICT:
        return PROBLEM_PRECONDITION_FAILED;
    case VARVE_EXISTS:
        return PROBLEM_CONFLICT;
    case VARVE_NOT_ERASED:
        return PROBLEM_NOT_ERASED;
    case VARVE_INVALID:
        return PROBLEM_INVALID_REQUEST;
    case VARVE_TOO_LARGE:
        return PROBLEM_BODY_TOO_LARGE;
    case VARVE_NO_MEMORY:
        return PROBLEM_OUT_OF_MEMORY;
    case VARVE_NO_FILES:
        return PROBLEM_OUT_OF_FILES;
    case VARVE_IO:
        return PROBLEM_IO_ERROR;
    case VARVE_NO_SPACE:
        return PROBLEM_NO_SPACE;
    case VARVE_CORRUPT:
        return PROBLEM_CORRUPTION;
    case VARVE_READ_ONLY:
        return PROBLEM_READ_ONLY;
    case VARVE_OUTCOME_UNKNOWN:
        return PROBLEM_OUTCOME_UNKNOWN;
    case VARVE_NO_QUORUM:
        return PROBLEM_NO_QUORUM;
    case VARVE_DENIED:
        return PROBLEM_INSUFFICIENT_SCOPE;
    case VARVE_READS_TOO_LARGE:
        return PROBLEM_READS_TOO_LARGE;
    case VARVE_CLOSED:
    case VARVE_CANCELLED: /* by a shutdown; exchange_set_status handles other causes */
        return PROBLEM_DRAINING;
    case VARVE_HISTORY_GONE:
        return PROBLEM_HISTORY_GONE;
    case VARVE_HISTORY_CHANGED:
        return PROBLEM_HISTORY_CHANGED;
    case VARVE_MOVED:
        return PROBLEM_SLOT_MOVING;
    case VARVE_OK:
    case VARVE_END:
    case VARVE_UNSUPPORTED:
    case VARVE_UNREACHABLE:
        break; /* no request should fail with one of these */
    }
    return PROBLEM_INTERNAL;
}

/* Returns the "detail" text for `status`. Clients must not see file names, so for file errors the
 * text refers to the server log, which has the names and the remedy. */
static const char *detail_of(enum varve_status status)
{
    if (status == VARVE_CORRUPT)
        return "a store file is damaged (see the server log); other keys can be read";
    if (status == VARVE_IO)
        return "a store file cannot be read or written; if this persists, see the server log";
    if (status == VARVE_NO_SPACE)
        return "the server is out of disk space; deletes still work; see /health for details";
    if (status == VARVE_HISTORY_GONE || status == VARVE_HISTORY_CHANGED)
        return "the changes after this position cannot be sent; start over with initial=true";
    return varve_status_text(status);
}

enum varve_status problem_set_status(struct problem *ret_problem, enum varve_status status)
{
    struct problem fresh = {.code = problem_code_of(status)};
    if (status == VARVE_DENIED) /* a 403 has WWW-Authenticate too (RFC 6750) */
        fresh.challenge = PROBLEM_CHALLENGE ", error=\"insufficient_scope\"";
    snprintf(fresh.detail, sizeof fresh.detail, "%s", detail_of(status));
    problem_deinit(ret_problem);
    *ret_problem = fresh;
    return status;
}

enum varve_status problem_set_refusal(struct problem *ret_problem, struct body_refusal *refusal,
                                      enum problem_code too_many)
{
    const enum problem_code codes[] = {
        [BODY_FAULT_SYNTAX] = PROBLEM_INVALID_JSON,
        [BODY_FAULT_CONTENT] = PROBLEM_INVALID_BODY,
        [BODY_FAULT_TOO_MANY] = too_many,
        [BODY_FAULT_VALUE_TOO_LARGE] = PROBLEM_VALUE_TOO_LARGE,
        [BODY_FAULT_NO_MEMORY] = PROBLEM_OUT_OF_MEMORY,
    };
    enum varve_status status =
        problem_set(ret_problem, codes[refusal->fault], "%s", refusal->detail);

    /* Only a 413 reports a limit. The problem takes over `errors`, which the refusal owned. */
    ret_problem->has_limit = ret_problem->has_actual = status == VARVE_TOO_LARGE;
    ret_problem->limit = refusal->limit;
    ret_problem->actual = refusal->actual;
    ret_problem->errors = refusal->errors;
    ret_problem->error_count = refusal->error_count;

    *refusal = (struct body_refusal){0};
    return status;
}

enum varve_status problem_add_failed_op(struct problem *problem, size_t index,
                                        uint64_t current_revision)
{
    struct problem_failed_op op = {.index = index, .current_revision = current_revision};
    return buf_append(&problem->failed_ops, &op, sizeof op);
}

int problem_http_status(const struct problem *problem)
{
    return kind_of(problem->code)->status;
}

bool problem_closes(const struct problem *problem)
{
    return kind_of(problem->code)->close;
}

unsigned problem_retry_after_s(const struct problem *problem)
{
    return kind_of(problem->code)->retry_after_s;
}

const char *problem_code_text(enum problem_code code)
{
    return kind_of(code)->code;
}

/* Adds the member "type", such as "/errors/value-too-large". */
static void add_type(json_t **body, const char *code)
{
    char type[64];
    snprintf(type, sizeof type, "/errors/%s", code);
    for (char *at = type; *at != '\0'; at++) {
        if (*at == '_')
            *at = '-';
    }
    tree_set(body, "type", tree_text(type));
}

static void add_instance(json_t **body, struct varve_slice request_id)
{
    char text[32 + LIMIT_REQUEST_ID_BYTES];
    int size = snprintf(text, sizeof text, "urn:varve:request:%.*s", (int)request_id.size,
                        (const char *)request_id.data);
    tree_set(body, "instance", tree_bytes(varve_slice_of(text, (size_t)size)));
}

static void add_errors(json_t **body, const struct problem *problem)
{
    json_t *errors = json_array();
    for (size_t i = 0; i < problem->error_count; i++) {
        json_t *error = json_object();
        tree_set(&error, "pointer", tree_text(problem->errors[i].pointer));
        tree_set(&error, "detail", tree_text(problem->errors[i].detail));
        tree_append(&errors, error);
    }
    tree_set(body, "errors", errors);
}

static void add_failed_ops(json_t **body, const struct problem *problem)
{
    json_t *ops = json_array();
    for (size_t at = 0; at < problem->failed_ops.size; at += sizeof(struct problem_failed_op)) {
        struct problem_failed_op op;
        memcpy(&op, problem->failed_ops.data + at, sizeof op);
        json_t *entry = json_object();
        tree_set(&entry, "index", tree_uint(op.index));
        tree_set(&entry, "current_revision", tree_uint(op.current_revision));
        tree_append(&ops, entry);
    }
    tree_set(body, "failed_ops", ops);
}

enum varve_status problem_encode(const struct problem *problem, struct varve_slice request_id,
                                 struct buf *out)
{
    assert(request_id.size <= LIMIT_REQUEST_ID_BYTES);
    const struct problem_kind *kind = kind_of(problem->code);
    json_t *body = json_object();
    add_type(&body, kind->code);
    tree_set(&body, "title", tree_text(kind->title));
    tree_set(&body, "status", tree_uint((uint64_t)kind->status));
    if (problem->detail[0] != '\0')
        tree_set(&body, "detail", tree_text(problem->detail));
    add_instance(&body, request_id);
    tree_set(&body, "code", tree_text(kind->code));

    /* The remaining members are extensions that only some problems have. */
    if (problem->has_limit)
        tree_set(&body, "limit", tree_uint(problem->limit));
    if (problem->has_actual)
        tree_set(&body, "actual", tree_uint(problem->actual));
    if (problem->allow != NULL)
        tree_set(&body, "allow", tree_text(problem->allow));
    if (problem->error_count > 0)
        add_errors(&body, problem);
    if (problem->has_current_revision)
        tree_set(&body, "current_revision", tree_uint(problem->current_revision));
    if (problem->history != 0) {
        tree_set(&body, "history", tree_id(problem->history));
        tree_set(&body, "oldest_revision", tree_uint(problem->oldest_revision));
    }
    if (problem->failed_ops.size > 0)
        add_failed_ops(&body, problem);

    /* Add the members that are specific to this problem, such as the owner group in a 421. */
    const char *name;
    json_t *value;
    json_object_foreach(problem->members, name, value)
    {
        tree_set(&body, name, json_incref(value));
    }
    return tree_write(body, out);
}
