/*
 * The raw target is parsed from left to right and decoded once: scheme and authority of the
 * absolute form are removed, the query begins at the first '?', and the text after /kv/ is the key.
 * Reserved names are compared after decoding, so that an escaped spelling has the same meaning.
 */
#include "service/message/target.h"

#include <string.h>
#include <strings.h>

#include <varve/options.h>

#include "base/slice.h"

static const char allow_key[] = "GET, HEAD, PUT, DELETE";
static const char allow_batch[] = "GET, HEAD, PUT, DELETE, POST";

enum request_method request_method_parse(const char *text)
{
    static const struct {
        const char *text;
        enum request_method method;
    } methods[] = {
        {"GET", METHOD_GET},       {"HEAD", METHOD_HEAD}, {"PUT", METHOD_PUT},
        {"DELETE", METHOD_DELETE}, {"POST", METHOD_POST},
    };
    for (size_t i = 0; i < ARRAY_COUNT(methods); i++) {
        if (strcmp(text, methods[i].text) == 0)
            return methods[i].method;
    }
    return METHOD_OTHER;
}

/* Returns the length of a leading "http://" or "https://", or 0 if there is none. */
static size_t scheme_bytes(struct varve_slice raw)
{
    static const char *const schemes[] = {"http://", "https://"};
    for (size_t i = 0; i < ARRAY_COUNT(schemes); i++) {
        size_t size = strlen(schemes[i]);
        if (raw.size >= size && strncasecmp((const char *)raw.data, schemes[i], size) == 0)
            return size;
    }
    return 0;
}

struct varve_slice target_authority(struct varve_slice raw)
{
    bool is_path = raw.size > 0 && raw.data[0] == '/'; /* the most common case */
    size_t begin = is_path ? 0 : scheme_bytes(raw), end = begin;
    if (begin == 0)
        return (struct varve_slice){0};
    while (end < raw.size && raw.data[end] != '/' && raw.data[end] != '?')
        end++;
    return varve_slice_of(raw.data + begin, end - begin);
}

/* Converts "http://host/path" to "/path" (RFC 9112 section 3.2.2). */
static struct varve_slice strip_authority(struct varve_slice raw)
{
    struct varve_slice authority = target_authority(raw);
    size_t front = authority.data != NULL ? (size_t)(authority.data - raw.data) : 0;
    return slice_skip(raw, front + authority.size);
}

static enum varve_status check_key(struct varve_slice key, struct problem *ret_problem)
{
    if (key.size == 0)
        return problem_set(ret_problem, PROBLEM_INVALID_KEY, "the key is empty");
    if (key.size > VARVE_KEY_BYTES_MAX)
        return problem_set_limit(ret_problem, PROBLEM_INVALID_KEY, VARVE_KEY_BYTES_MAX, key.size,
                                 "the key is longer than %u bytes", VARVE_KEY_BYTES_MAX);
    return VARVE_OK;
}

static enum varve_status refuse_method(struct problem *ret_problem, const char *allow)
{
    enum varve_status status =
        problem_set(ret_problem, PROBLEM_METHOD_NOT_ALLOWED, "this path supports %s", allow);
    ret_problem->allow = allow;
    return status;
}

static enum varve_status check_key_method(enum request_method method, struct problem *ret_problem)
{
    if (method == METHOD_POST || method == METHOD_OTHER)
        return refuse_method(ret_problem, allow_key);
    return VARVE_OK;
}

/* Parses /kv?key= and /kv?key64=. */
static enum varve_status parse_query_key(struct target *target, enum request_method method,
                                         struct problem *ret_problem)
{
    target->kind = TARGET_KEY;
    target->key_from_query = true;
    enum varve_status status = check_key_method(method, ret_problem);
    if (status != VARVE_OK)
        return status;
    bool given = false;
    status = query_get_bytes(&target->query, "key", "key64", &target->key, &given, ret_problem);
    if (status != VARVE_OK)
        return status;
    if (!given)
        return problem_set(ret_problem, PROBLEM_INVALID_KEY,
                           "/kv needs a key: \"key\" or \"key64\" in the query, or /kv/<key>");
    return check_key(target->key, ret_problem);
}

/* Parses /kv/<key>. `raw_key` is the text after the slash. */
static enum varve_status parse_path_key(struct target *target, enum request_method method,
                                        struct varve_slice raw_key, struct problem *ret_problem)
{
    enum varve_status status = percent_decode(raw_key, false, &target->decoded, &target->key);
    if (status == VARVE_INVALID)
        return problem_set(ret_problem, PROBLEM_INVALID_KEY,
                           "the path has an invalid percent escape");
    if (status != VARVE_OK)
        return problem_set_status(ret_problem, status);
    if (slice_is(target->key, "range") && (method == METHOD_GET || method == METHOD_HEAD)) {
        target->kind = TARGET_RANGE;
        return VARVE_OK;
    }
    if (slice_is(target->key, "batch")) {
        target->kind = method == METHOD_POST ? TARGET_BATCH : TARGET_KEY;
        return method == METHOD_OTHER ? refuse_method(ret_problem, allow_batch) : VARVE_OK;
    }
    target->kind = TARGET_KEY;
    status = check_key(target->key, ret_problem);
    return status != VARVE_OK ? status : check_key_method(method, ret_problem);
}

enum varve_status target_parse(struct target *target, enum request_method method,
                               struct varve_slice raw, struct problem *ret_problem)
{
    if (raw.size > LIMIT_TARGET_BYTES)
        return problem_set_limit(ret_problem, PROBLEM_TARGET_TOO_LONG, LIMIT_TARGET_BYTES, raw.size,
                                 "the request target is longer than %u bytes", LIMIT_TARGET_BYTES);
    struct varve_slice rest = strip_authority(raw);
    struct varve_slice query = {0};
    const uint8_t *mark = rest.size > 0 ? memchr(rest.data, '?', rest.size) : NULL;
    target->path = rest;
    if (mark != NULL) {
        target->path.size = (size_t)(mark - rest.data);
        query = slice_skip(rest, target->path.size + 1);
    }
    if (target->path.size == 0)
        target->path = varve_slice_str("/");

    enum varve_status status = query_parse(&target->query, query, ret_problem);
    if (status != VARVE_OK)
        return status;
    if (slice_is(target->path, "/kv"))
        return parse_query_key(target, method, ret_problem);
    if (target->path.size >= 4 && memcmp(target->path.data, "/kv/", 4) == 0)
        return parse_path_key(target, method, slice_skip(target->path, 4), ret_problem);
    return VARVE_OK;
}

void target_deinit(struct target *target)
{
    query_deinit(&target->query);
    buf_deinit(&target->decoded);
}

enum varve_status target_check_params(const struct target *target, const char *const *names,
                                      struct problem *ret_problem)
{
    const char *all[LIMIT_QUERY_PARAMS + 3] = {0};
    size_t count = 0;
    if (target->key_from_query) {
        all[count++] = "key";
        all[count++] = "key64";
    }
    for (size_t i = 0; i < LIMIT_QUERY_PARAMS && names[i] != NULL; i++)
        all[count++] = names[i];
    return query_check_known(&target->query, all, ret_problem);
}
