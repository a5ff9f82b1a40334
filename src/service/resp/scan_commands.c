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

#include "base/minmax.h"
#include "base/slice.h"
#include "os/mutex.h"
#include "service/config/limits.h"

/*
 * The cursors of SCAN are kept in a ring buffer: a new cursor replaces the oldest. If the oldest
 * has not been used yet, it moves to a second ring, so that a fast scan does not evict the cursor
 * of a slow scan.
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
    } mu GUARDED;
};

enum varve_status scan_cursors_new(uint64_t random,
                                   struct scan_cursors **ret_cursors) LOCKS_UNCHECKED
{
    struct scan_cursors *cursors = calloc(1, sizeof *cursors);
    if (cursors == NULL)
        return status_raise(VARVE_NO_MEMORY);
    mutex_init(&cursors->mu.lock);
    cursors->mu.next = (random >> 12) + 1; /* 52 bits, so numbers stay below 2^53 */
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

    /* The new cursor replaces the oldest. If no client has used that one yet, move it to the second
     * ring, so that a fast scan does not evict the cursor of a slow one. */
    if (cursor->is_unused) {
        struct scan_cursor *kept = &cursors->mu.unused[cursors->mu.next_unused++ % UNUSED_CURSORS];
        buf_deinit(&kept->key);
        *kept = *cursor;
        *cursor = (struct scan_cursor){0};
    }
    enum varve_status status = buf_assign(&cursor->key, key);
    cursor->is_unused = status == VARVE_OK;
    cursor->number = 0;
    if (status == VARVE_OK)
        cursor->number = cursors->mu.next++;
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

    /* If a newer cursor has taken its place, it may be among the older, unused ones. */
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

/* Returns the lower of two end bounds. An empty slice is no bound. */
static struct varve_slice earlier_end(struct varve_slice a, struct varve_slice b)
{
    return a.size == 0 || (b.size > 0 && varve_slice_compare(b, a) < 0) ? b : a;
}

/* Opens the command's iterator at the first key from `start` on, or resumes it in a later step.
 * Returns the iterator's status. A token with a prefix sees only the keys that begin with it. The
 * iterator ends after the keys that begin with `wanted`, so it doesn't step over deleted keys
 * beyond them. */
static enum varve_status open_or_resume_walk(struct call *call, struct varve_slice start,
                                             struct varve_slice wanted)
{
    struct session_walk *walk = &call->session->progress.walk;
    if (work_is_cancelled(call->transaction->work))
        return VARVE_CANCELLED;
    if (walk->iterator != NULL)
        return varve_iterator_resume(walk->iterator);
    uint8_t token_end[TOKEN_PREFIX_BYTES_MAX], wanted_end[VARVE_KEY_BYTES_MAX];
    wanted.size = min_u64(wanted.size, sizeof wanted_end);
    struct varve_slice prefix = access_prefix(&call->session->access);
    struct varve_iterator_options options = {
        .keys_only = true,
        .start = varve_slice_compare(start, prefix) > 0 ? start : prefix,
        .end =
            earlier_end(slice_prefix_end(prefix, token_end), slice_prefix_end(wanted, wanted_end)),
        .max_hidden = LIMIT_SCAN_STEP_HIDDEN,
    };
    RETURN_UNLESS_OK(transaction_iterate(call->transaction, &options, &walk->iterator));
    return varve_iterator_seek_first(walk->iterator);
}

/* Returns `status`, unless the walk is only interrupted: it has paused (VARVE_PAUSED), or the
 * iterator has stopped among many deleted keys (VARVE_BUSY). Then it unpins the iterator's memory,
 * which other threads may need, and returns VARVE_PAUSED. */
static enum varve_status pause_walk_if_unfinished(struct call *call, enum varve_status status)
{
    struct varve_iterator *iterator = call->session->progress.walk.iterator;
    if (iterator == NULL || (status != VARVE_PAUSED && status != VARVE_BUSY))
        return status;
    varve_iterator_pause(iterator);
    return work_pause(call->transaction->work, RETRY_BUDGET);
}

/* Handles a key of a walk, or sets `*is_full` if the reply has no room for it. */
typedef enum varve_status walk_visit_fn(struct call *call, struct varve_slice key,
                                        const void *context, bool *is_full);

/* Calls `visit` for the keys from `start` on, until the step is over (VARVE_PAUSED), the keys with
 * the prefix `wanted` end (VARVE_END), or `visit` sets `*is_full` or returns a status other than
 * VARVE_OK. After VARVE_PAUSED from `visit`, the next step begins with the same key. */
static enum varve_status walk(struct call *call, struct varve_slice start,
                              struct varve_slice wanted, walk_visit_fn *visit, const void *context,
                              bool *is_full)
{
    struct work *work = call->transaction->work;
    enum varve_status status = open_or_resume_walk(call, start, wanted);
    struct varve_iterator *iterator = call->session->progress.walk.iterator;

    /* In a sharded store, transaction_finish_move skips the keys of other groups after each
     * move. */
    status = transaction_finish_move(call->db, work, iterator, /* reverse */ false, status);
    while (status == VARVE_OK) {
        status = visit(call, varve_iterator_key(iterator), context, is_full);
        work_charge_entry(work, iterator);
        if (*is_full)
            break;
        if (status == VARVE_OK)
            status = transaction_finish_move(call->db, work, iterator, /* reverse */ false,
                                             varve_iterator_next(iterator));
        if (status == VARVE_OK)
            status = work_check(work);
    }
    return pause_walk_if_unfinished(call, status);
}

/* SCAN and KEYS */

struct scan_request {
    struct varve_slice pattern, prefix;
    uint64_t keys_max;
    bool is_other_type; /* TYPE names a type that no key has */
};

/* Parses the options of SCAN: MATCH, TYPE and COUNT, each with a value. Returns false if it has
 * replied with an error. */
static bool read_scan_options(struct call *call, struct scan_request *request)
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
    request->keys_max = min_u64((uint64_t)count, SCAN_KEYS_MAX);
    return true;
}

/* Copies the key at which the cursor `number` continues to `ret_start`. VARVE_NOT_FOUND: there is
 * no such cursor, or its key is outside the token's prefix, and must not be revealed. */
static enum varve_status find_cursor(struct call *call, uint64_t number, struct buf *ret_start)
{
    struct session *session = call->session;
    RETURN_UNLESS_OK(scan_cursors_find(session->loop->service->scan_cursors, number, ret_start));
    return access_covers(&session->access, buf_slice(ret_start), NULL) ? VARVE_OK : VARVE_NOT_FOUND;
}

/* Appends the key's size and the key to the walk's results. VARVE_NO_MEMORY. VARVE_PAUSED: the
 * command has to wait in a queue for the memory, and then begins again. */
static enum varve_status add_found(struct call *call, struct varve_slice key)
{
    struct session_walk *walk = &call->session->progress.walk;
    uint32_t size = (uint32_t)key.size;

    /* The keys take memory twice: here, and later in the reply. */
    RETURN_UNLESS_OK(
        session_reserve_reply(call->session, 2 * (walk->found.size + sizeof size + key.size)));
    RETURN_UNLESS_OK(buf_append(&walk->found, &size, sizeof size));
    return buf_append_slice(&walk->found, key);
}

static const uint8_t *next_found(const uint8_t *at, struct varve_slice *ret_key)
{
    uint32_t size = 0;
    memcpy(&size, at, sizeof size);
    *ret_key = varve_slice_of(at + sizeof size, size);
    return at + sizeof size + size;
}

/* Replies with an array of the keys that add_found has collected. */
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
    if (next != NULL)
        RETURN_UNLESS_OK(
            scan_cursors_add(call->session->loop->service->scan_cursors, *next, &number));
    reply_array(call->reply, 2);
    snprintf(text, sizeof text, "%" PRIu64, number);
    reply_text(call->reply, text);
    reply_found(call);
    return VARVE_OK;
}

/* Adds `key` to the results if it matches. Returns VARVE_END if no further key can match. */
static enum varve_status collect_key(struct call *call, struct varve_slice key, const void *context,
                                     bool *is_full)
{
    const struct scan_request *request = context;
    struct session_progress *progress = &call->session->progress;
    if (!slice_begins(key, request->prefix))
        return VARVE_END;
    *is_full =
        progress->count == request->keys_max || progress->walk.found.size > LIMIT_RANGE_PAGE_BYTES;
    if (*is_full)
        return VARVE_OK;
    enum varve_status status =
        pattern_match(&progress->walk.match, request->pattern, key, call->transaction->work);
    if (status == VARVE_PAUSED)
        return status;

    progress->count++; /* as in Redis, COUNT limits the keys that are examined */
    if (status != VARVE_OK || request->is_other_type)
        return VARVE_OK; /* it does not match */
    return add_found(call, key);
}

/* SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]: replies with the next cursor and a page of
 * keys. It is called once for each step, until it no longer returns VARVE_PAUSED. */
enum varve_status walk_scan(struct call *call)
{
    struct session_walk *state = &call->session->progress.walk;
    struct scan_request request = {.pattern = varve_slice_str("*")};
    int64_t cursor = 0;
    if (!read_scan_options(call, &request))
        return VARVE_OK;
    if (!call_integer(call, 1, &cursor) || cursor < 0)
        return call_refuse(call, "ERR invalid cursor");

    /* Only the first step looks the cursor up. The cursor 0 begins a new scan. */
    enum varve_status status = VARVE_OK;
    if (state->iterator == NULL && cursor > 0)
        status = find_cursor(call, (uint64_t)cursor, &state->bound);
    if (status == VARVE_NOT_FOUND)
        return call_refuse(call,
                           "ERR the cursor is too old or from another process: start again with 0");
    if (status != VARVE_OK)
        return status;

    struct varve_slice start = buf_slice(&state->bound);
    if (varve_slice_compare(start, request.prefix) < 0)
        start = request.prefix;
    bool is_full = false;
    status = walk(call, start, request.prefix, collect_key, &request, &is_full);
    if (status == VARVE_END) /* the scan is complete */
        return reply_scan(call, NULL);
    if (!is_full)
        return status;

    /* The next page begins at the iterator's key. */
    const struct varve_slice next = varve_iterator_key(state->iterator);
    return reply_scan(call, &next);
}

/* KEYS pattern: replies with all keys that match. */
enum varve_status walk_keys(struct call *call)
{
    struct scan_request request = {.pattern = call_argument(call, 1), .keys_max = UINT64_MAX};
    request.prefix = pattern_prefix(request.pattern);
    bool is_full = false;
    enum varve_status status =
        walk(call, request.prefix, request.prefix, collect_key, &request, &is_full);
    if (is_full)
        return call_refuse(call, "ERR too many keys match: use SCAN");
    if (status != VARVE_END)
        return status;
    reply_found(call);
    return VARVE_OK;
}

static enum varve_status count_key(struct call *call, struct varve_slice key, const void *context,
                                   bool *is_full)
{
    call->session->progress.count++;
    return VARVE_OK;
}

enum varve_status walk_dbsize(struct call *call)
{
    const struct varve_slice none = {0};
    enum varve_status status = walk(call, none, none, count_key, NULL, &(bool){false});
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
static enum varve_status choose_random_key(const struct buf *first, const struct buf *last,
                                           struct buf *ret_key)
{
    size_t shared = 0;
    uint64_t random = 0;
    while (shared < first->size && shared < last->size && first->data[shared] == last->data[shared])
        shared++;
    if (getentropy(&random, sizeof random) != 0) /* any number will do */
        random = (uint64_t)(uintptr_t)ret_key;

    /* The first byte after the common prefix lies between those of the two keys. */
    unsigned low = shared < first->size ? first->data[shared] : 0;
    unsigned high = shared < last->size ? last->data[shared] : low;
    uint8_t byte = (uint8_t)(low + (high > low ? (random & 0xffff) % (high - low + 1) : 0));

    RETURN_UNLESS_OK(buf_assign(ret_key, varve_slice_of(first->data, shared)));
    RETURN_UNLESS_OK(buf_append_byte(ret_key, byte));
    return buf_append(ret_key, (uint8_t *)&random + 2, 6); /* its other six bytes */
}

/* RANDOMKEY: replies with some key, or null if there is none. It seeks the first key, then the
 * last, then a random target between them. Any of the seeks may take several steps, because there
 * may be any number of deleted keys on the way. */
enum varve_status walk_randomkey(struct call *call)
{
    struct session_progress *progress = &call->session->progress;
    struct buf *first = &progress->walk.bound, *last = &progress->walk.found, target = {0};
    const struct varve_slice none = {0};
    enum varve_status status = open_or_resume_walk(call, none, none);
    struct varve_iterator *iterator = progress->walk.iterator;
    struct work *work = call->transaction->work;

    /* The keys found so far say which seek is being resumed. Only the second one goes backwards. */
    status = transaction_finish_move(call->db, work, iterator, first->size > 0 && last->size == 0,
                                     status);

    if (status == VARVE_OK && first->size == 0) { /* the iterator is on the first key */
        status = buf_assign(first, varve_iterator_key(iterator));
        if (status == VARVE_OK)
            status = transaction_finish_move(call->db, work, iterator, /* reverse */ true,
                                             varve_iterator_seek_last(iterator));
    }

    if (status == VARVE_OK && last->size == 0) { /* the iterator is on the last key */
        status = buf_assign(last, varve_iterator_key(iterator));
        if (status == VARVE_OK)
            status = choose_random_key(first, last, &target);
        if (status == VARVE_OK)
            status = transaction_finish_move(call->db, work, iterator, /* reverse */ false,
                                             varve_iterator_seek(iterator, buf_slice(&target)));
        buf_deinit(&target);
    }

    /* The random target may lie after the last key, which is then the reply. */
    if (status == VARVE_OK)
        reply_bulk(call->reply, varve_iterator_key(iterator));
    else if (status == VARVE_END && last->size > 0)
        reply_bulk(call->reply, buf_slice(last));
    else if (status == VARVE_END) /* there are no keys */
        reply_null(call->reply);
    else
        return pause_walk_if_unfinished(call, status);
    return VARVE_OK;
}
