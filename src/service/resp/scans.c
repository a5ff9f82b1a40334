/*
 * Commands that read many keys. Each call runs one step, so that many clients share the scanner
 * threads. The state between two steps is in the session's progress.
 */
#include "service/resp/handlers.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include <varve/iterator.h>

#include "base/slice.h"
#include "os/sync.h"
#include "service/config/limits.h"

/*
 * The cursors are a ring buffer: a new cursor replaces the oldest. If the oldest has not been used
 * yet, it moves to a second ring, so that a fast scan does not evict the cursor of a slow scan.
 */

#define CURSORS 16384u
#define UNUSED_CURSORS 4096u

struct scan_cursor {
    uint64_t number; /* 0: none */
    bool is_unused;
    struct buf key;
};

struct scan_cursors {
    struct {
        struct mutex lock;
        uint64_t next; /* number of the next cursor */
        size_t next_unused;
        struct scan_cursor latest[CURSORS], unused[UNUSED_CURSORS];
    } mu;
};

enum varve_status scan_cursors_new(uint64_t random, struct scan_cursors **ret_cursors)
{
    struct scan_cursors *cursors = calloc(1, sizeof *cursors);
    if (cursors == NULL)
        return status_raise(VARVE_NO_MEMORY);
    mutex_init(&cursors->mu.lock);
    cursors->mu.next = (random >> 12) + 1;
    *ret_cursors = cursors;
    return VARVE_OK;
}

void scan_cursors_free(struct scan_cursors *cursors)
{
    if (cursors == NULL)
        return;
    for (size_t i = 0; i < CURSORS; i++)
        buf_deinit(&cursors->mu.latest[i].key);
    for (size_t i = 0; i < UNUSED_CURSORS; i++)
        buf_deinit(&cursors->mu.unused[i].key);
    mutex_deinit(&cursors->mu.lock);
    free(cursors);
}

enum varve_status scan_cursors_add(struct scan_cursors *cursors, struct varve_slice key,
                                   uint64_t *ret_number)
{
    mutex_lock(&cursors->mu.lock);
    uint64_t number = cursors->mu.next;
    struct scan_cursor *cursor = &cursors->mu.latest[number % CURSORS];
    if (cursor->is_unused) {
        struct scan_cursor *kept = &cursors->mu.unused[cursors->mu.next_unused++ % UNUSED_CURSORS];
        buf_deinit(&kept->key);
        *kept = *cursor;
        *cursor = (struct scan_cursor){0};
    }
    enum varve_status status = buf_assign(&cursor->key, key);
    cursor->is_unused = status == VARVE_OK;
    cursor->number = status == VARVE_OK ? cursors->mu.next++ : 0;
    mutex_unlock(&cursors->mu.lock);
    *ret_number = number;
    return status;
}

enum varve_status scan_cursors_find(struct scan_cursors *cursors, uint64_t number,
                                    struct buf *ret_key)
{
    enum varve_status status = VARVE_NOT_FOUND;
    mutex_lock(&cursors->mu.lock);
    struct scan_cursor *cursor = &cursors->mu.latest[number % CURSORS];
    for (size_t i = 0; cursor->number != number && i < UNUSED_CURSORS; i++)
        cursor = &cursors->mu.unused[i];
    if (number != 0 && cursor->number == number) {
        cursor->is_unused = false;
        status = buf_assign(ret_key, buf_slice(&cursor->key));
    }
    mutex_unlock(&cursors->mu.lock);
    return status;
}

/* Iteration in steps */

#define SCAN_KEYS_DEFAULT 10
#define SCAN_KEYS_MAX 10000

/* Opens the command's iterator at the first key from `start` on, or resumes it. A token for a
 * prefix sees a store that has only its keys. */
static enum varve_status walk_begin(struct call *call, struct varve_slice start)
{
    struct session_walk *walk = &call->session->progress.walk;
    if (work_is_cancelled(call->transaction->work))
        return VARVE_CANCELLED;
    if (walk->iterator != NULL)
        return varve_iterator_resume(walk->iterator);
    uint8_t end[TOKEN_PREFIX_BYTES_MAX];
    struct varve_slice prefix = access_prefix(&call->session->access);
    struct varve_iterator_options options = {
        .keys_only = true,
        .start = varve_slice_compare(start, prefix) > 0 ? start : prefix,
        .end = slice_prefix_end(prefix, end),
        .max_hidden = LIMIT_SCAN_STEP_HIDDEN,
    };
    enum varve_status status = transaction_iterate(call->transaction, &options, &walk->iterator);
    return status == VARVE_OK ? varve_iterator_seek_first(walk->iterator) : status;
}

/* Returns `status`, or VARVE_PAUSED if that asks for another step. Unpins the iterator's
 * memory until then, because other threads may need it. */
static enum varve_status walk_rest(struct call *call, enum varve_status status)
{
    const bool starts_over = call->transaction->work->reason == RETRY_BARRIER;
    if (starts_over || (status != VARVE_PAUSED && status != VARVE_BUSY))
        return status;
    varve_iterator_pause(call->session->progress.walk.iterator);
    return work_pause(call->transaction->work, RETRY_BUDGET);
}

/* Calls `visit` for the keys from `start` on, until the step is over (VARVE_PAUSED), the keys
 * end (VARVE_END), or `visit` returns a status other than VARVE_OK. After VARVE_PAUSED from
 * `visit`, the next step begins with the same key. */
static enum varve_status walk(struct call *call, struct varve_slice start,
                              enum varve_status (*visit)(struct call *call, struct varve_slice key,
                                                         const void *context),
                              const void *context)
{
    struct work *work = call->transaction->work;
    enum varve_status status = walk_begin(call, start);
    struct varve_iterator *iterator = call->session->progress.walk.iterator;
    status = transaction_finish_move(call->db, work, iterator, false, status);
    while (status == VARVE_OK) {
        status = visit(call, varve_iterator_key(iterator), context);
        work_charge_entry(work, iterator);
        if (status == VARVE_OK)
            status = transaction_finish_move(call->db, work, iterator, false,
                                             varve_iterator_next(iterator));
        if (status == VARVE_OK)
            status = work_check(work);
    }
    return walk_rest(call, status);
}

/* SCAN and KEYS */

struct scan_request {
    struct varve_slice pattern, prefix;
    uint64_t keys_max;
    bool is_other_type; /* TYPE names a type that no key has */
};

/* Returns false if it has replied with an error. */
static bool read_scan(struct call *call, struct scan_request *request)
{
    int64_t count = SCAN_KEYS_DEFAULT;
    for (size_t at = 2; at < call->count; at += 2) {
        bool has_value = at + 1 < call->count;
        if (has_value && call_is(call, at, "match")) {
            request->pattern = call_argument(call, at + 1);
        } else if (has_value && call_is(call, at, "type")) {
            request->is_other_type = !call_is(call, at + 1, "string");
        } else if (!has_value || !call_is(call, at, "count")) {
            (void)call_refuse_syntax(call);
            return false;
        } else if (!call_integer(call, at + 1, &count) || count < 1) {
            (void)call_refuse_integer(call);
            return false;
        }
    }
    request->prefix = pattern_prefix(request->pattern);
    request->keys_max = (uint64_t)(count < SCAN_KEYS_MAX ? count : SCAN_KEYS_MAX);
    return true;
}

/*
 * Looks up the key at which the client's cursor continues. Returns false after replying with an
 * error, or if the lookup fails with the error in `ret_status`.
 */
static bool read_cursor(struct call *call, struct buf *ret_start, enum varve_status *ret_status)
{
    int64_t number = 0;
    *ret_status = VARVE_OK;
    if (!call_integer(call, 1, &number) || number < 0) {
        (void)call_refuse(call, "ERR invalid cursor");
        return false;
    }
    if (number > 0)
        *ret_status = scan_cursors_find(call->session->loop->service->scan_cursors,
                                        (uint64_t)number, ret_start);
    if (number > 0 && *ret_status == VARVE_OK &&
        !access_covers(&call->session->access, buf_slice(ret_start), NULL))
        *ret_status = VARVE_NOT_FOUND; /* it would tell where another client's key is */
    if (*ret_status != VARVE_NOT_FOUND)
        return *ret_status == VARVE_OK;
    *ret_status = VARVE_OK;
    (void)call_refuse(call,
                      "ERR the cursor is too old or from another process: start again with 0");
    return false;
}

/* Appends the key's size and the key to the walk's results. VARVE_NO_MEMORY. VARVE_PAUSED: the
 * command has to wait in a queue for the memory, and then begins again. */
static enum varve_status add_found(struct call *call, struct varve_slice key)
{
    struct session_walk *walk = &call->session->progress.walk;
    uint32_t size = (uint32_t)key.size;
    enum varve_status status =
        session_reserve_reply(call->session, 2 * (walk->found.size + sizeof size + key.size));
    if (status == VARVE_OK)
        status = buf_append(&walk->found, &size, sizeof size);
    return status == VARVE_OK ? buf_append_slice(&walk->found, key) : status;
}

static const uint8_t *next_found(const uint8_t *at, struct varve_slice *ret_key)
{
    uint32_t size = 0;
    memcpy(&size, at, sizeof size);
    *ret_key = varve_slice_of(at + sizeof size, size);
    return at + sizeof size + size;
}

static void reply_found(struct call *call)
{
    const struct buf *found = &call->session->progress.walk.found;
    const uint8_t *end = found->data + found->size;
    struct varve_slice key = {0};
    size_t count = 0;
    for (const uint8_t *at = found->data; at < end; count++)
        at = next_found(at, &key);
    reply_array(call->reply, count);
    for (const uint8_t *at = found->data; at < end;) {
        at = next_found(at, &key);
        reply_bulk(call->reply, key);
    }
}

/* Replies to SCAN. `next` is the key at which the scan continues, or NULL if it is complete. */
static enum varve_status reply_scan(struct call *call, const struct varve_slice *next)
{
    uint64_t number = 0;
    char text[24];
    enum varve_status status = VARVE_OK;
    if (next != NULL)
        status = scan_cursors_add(call->session->loop->service->scan_cursors, *next, &number);
    if (status != VARVE_OK)
        return status;
    reply_array(call->reply, 2);
    snprintf(text, sizeof text, "%" PRIu64, number);
    reply_text(call->reply, text);
    reply_found(call);
    return VARVE_OK;
}

/* Adds `key` to the results if it matches. VARVE_END: no further key can match. VARVE_TOO_LARGE:
 * the page is full without this key. */
static enum varve_status collect(struct call *call, struct varve_slice key, const void *context)
{
    const struct scan_request *request = context;
    struct session_progress *progress = &call->session->progress;
    if (!slice_begins(key, request->prefix))
        return VARVE_END;
    if (progress->count == request->keys_max || progress->walk.found.size > LIMIT_RANGE_PAGE_BYTES)
        return VARVE_TOO_LARGE;
    enum varve_status status =
        pattern_match(&progress->walk.match, request->pattern, key, call->transaction->work);
    if (status == VARVE_PAUSED)
        return status;
    progress->count++;
    return status == VARVE_OK && !request->is_other_type ? add_found(call, key) : VARVE_OK;
}

enum varve_status walk_scan(struct call *call)
{
    struct session_walk *state = &call->session->progress.walk;
    struct scan_request request = {.pattern = varve_slice_str("*")};
    enum varve_status status = VARVE_OK;
    if (!read_scan(call, &request))
        return VARVE_OK;
    if (state->iterator == NULL && !read_cursor(call, &state->bound, &status))
        return status;
    struct varve_slice start = buf_slice(&state->bound);
    if (varve_slice_compare(start, request.prefix) < 0)
        start = request.prefix;
    status = walk(call, start, collect, &request);
    if (status != VARVE_TOO_LARGE)
        return status == VARVE_END ? reply_scan(call, NULL) : status;
    struct varve_slice next = varve_iterator_key(state->iterator);
    return reply_scan(call, &next);
}

enum varve_status walk_keys(struct call *call)
{
    struct scan_request request = {.pattern = call_argument(call, 1), .keys_max = UINT64_MAX};
    request.prefix = pattern_prefix(request.pattern);
    enum varve_status status = walk(call, request.prefix, collect, &request);
    if (status == VARVE_TOO_LARGE)
        return call_refuse(call, "ERR too many keys match: use SCAN");
    if (status != VARVE_END)
        return status;
    reply_found(call);
    return VARVE_OK;
}

static enum varve_status count_key(struct call *call, struct varve_slice key, const void *context)
{
    call->session->progress.count++;
    return VARVE_OK;
}

enum varve_status walk_dbsize(struct call *call)
{
    enum varve_status status = walk(call, (struct varve_slice){0}, count_key, NULL);
    if (status != VARVE_END)
        return status;
    reply_integer(call->reply, (int64_t)call->session->progress.count);
    return VARVE_OK;
}

/* RANDOMKEY */

/*
 * Builds the key that RANDOMKEY seeks to, roughly between `first` and `last`: their common prefix,
 * followed by random bytes.
 */
static enum varve_status choose_place(const struct buf *first, const struct buf *last,
                                      struct buf *ret_place)
{
    size_t shared = 0;
    uint64_t random = 0;
    while (shared < first->size && shared < last->size && first->data[shared] == last->data[shared])
        shared++;
    if (getentropy(&random, sizeof random) != 0)
        random = (uint64_t)(uintptr_t)ret_place;
    unsigned low = shared < first->size ? first->data[shared] : 0;
    unsigned high = shared < last->size ? last->data[shared] : low;
    uint8_t byte = (uint8_t)(low + (high > low ? (random & 0xffff) % (high - low + 1) : 0));
    enum varve_status status = buf_assign(ret_place, varve_slice_of(first->data, shared));
    if (status == VARVE_OK)
        status = buf_append_byte(ret_place, byte);
    return status == VARVE_OK ? buf_append(ret_place, (uint8_t *)&random + 2, 6) : status;
}

/* Seeks the first key, then the last, then a place between them. Any of the seeks may take several
 * steps, because there may be any number of deleted keys on the way. */
enum varve_status walk_randomkey(struct call *call)
{
    struct session_progress *progress = &call->session->progress;
    struct buf *first = &progress->walk.bound, *last = &progress->walk.found, place = {0};
    enum varve_status status = walk_begin(call, (struct varve_slice){0});
    struct varve_iterator *iterator = progress->walk.iterator;
    struct work *work = call->transaction->work;

    /* The keys found so far say which seek is being resumed. Only the second one goes backwards. */
    status = transaction_finish_move(call->db, work, iterator, first->size > 0 && last->size == 0,
                                     status);

    if (status == VARVE_OK && first->size == 0) {
        status = buf_assign(first, varve_iterator_key(iterator));
        if (status == VARVE_OK)
            status = transaction_finish_move(call->db, work, iterator, true,
                                             varve_iterator_seek_last(iterator));
    }

    if (status == VARVE_OK && last->size == 0) {
        status = buf_assign(last, varve_iterator_key(iterator));
        if (status == VARVE_OK)
            status = choose_place(first, last, &place);
        if (status == VARVE_OK)
            status = transaction_finish_move(call->db, work, iterator, false,
                                             varve_iterator_seek(iterator, buf_slice(&place)));
        buf_deinit(&place);
    }

    /* The random place may lie after the last key. */
    if (status == VARVE_OK)
        reply_bulk(call->reply, varve_iterator_key(iterator));
    else if (status == VARVE_END && last->size > 0)
        reply_bulk(call->reply, buf_slice(last));
    else if (status == VARVE_END)
        reply_null(call->reply);
    return status == VARVE_END ? VARVE_OK : walk_rest(call, status);
}
