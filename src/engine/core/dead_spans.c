/*
 * The spans partition the key space: each one ends where the next one starts. The last span is
 * always unknown, and so are the keys before the first.
 */
#include "engine/core/dead_spans.h"

#include <stdlib.h>

#include <varve/options.h>

#include "base/minmax.h"
#include "base/slice.h"
#include "base/threshold.h"

/* Spans that use more memory than this are all forgotten. It's enough for about 1,000 queues. */
#define SPANS_BYTES_MAX THRESHOLD((size_t)256 << 10, 1024)
/* A merged span is useless to scans that are older than its newest part, so a dead span is merged
 * with its neighbor only after this many later reports. */
#define MERGE_DELAY_REPORTS THRESHOLD(64u, 2)

enum span_state {
    SPAN_UNKNOWN,
    SPAN_WATCHED, /* has no put after `since.sequence` */
    SPAN_DEAD,    /* has no visible key at `since` or later */
};

struct span {
    struct span_knowledge {
        enum span_state state;
        struct scan_moment since;
        uint64_t report; /* number of the report that found the span dead */
    } known;
    size_t start_bytes;
    uint8_t start[];
};

void dead_spans_init(struct dead_spans *dead)
{
    *dead = (struct dead_spans){0};
    mutex_init(&dead->mu.lock);
}

static struct span **spans_locked(struct dead_spans *dead) REQUIRES(dead->mu.lock)
{
    return (struct span **)(void *)dead->mu.spans.data;
}

static size_t count_locked(struct dead_spans *dead) REQUIRES(dead->mu.lock)
{
    return dead->mu.spans.size / sizeof(struct span *);
}

static struct varve_slice span_start(const struct span *span)
{
    return varve_slice_of(span->start, span->start_bytes);
}

static void forget_all_locked(struct dead_spans *dead) REQUIRES(dead->mu.lock)
{
    for (size_t i = 0; i < count_locked(dead); i++)
        free(spans_locked(dead)[i]);
    buf_deinit(&dead->mu.spans);
    dead->mu.bytes = dead->mu.walked = 0;
    atomic_store(&dead->has_spans, false);
}

void dead_spans_deinit(struct dead_spans *dead) LOCKS_UNCHECKED
{
    forget_all_locked(dead);
    mutex_deinit(&dead->mu.lock);
}

/* Returns the number of spans that start at or before `key`. The last of them contains it. */
static size_t rank_locked(struct dead_spans *dead, struct varve_slice key) REQUIRES(dead->mu.lock)
{
    size_t low = 0, high = count_locked(dead);
    while (low < high) {
        const size_t middle = low + (high - low) / 2;
        if (varve_slice_compare(span_start(spans_locked(dead)[middle]), key) <= 0)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

/* Splits the span that contains `key` so that a span starts at `key`, and returns that span's index
 * in *ret_at. Returns false if there is no room. */
static bool split_locked(struct dead_spans *dead, struct varve_slice key, size_t *ret_at)
    REQUIRES(dead->mu.lock)
{
    const size_t at = rank_locked(dead, key), count = count_locked(dead);
    const struct span *containing = at > 0 ? spans_locked(dead)[at - 1] : NULL;
    if (containing != NULL && varve_slice_compare(span_start(containing), key) == 0) {
        *ret_at = at - 1;
        return true;
    }

    const size_t bytes = sizeof(struct span) + key.size;
    if (dead->mu.bytes + bytes > SPANS_BYTES_MAX ||
        buf_reserve(&dead->mu.spans, sizeof(struct span *)) != VARVE_OK)
        return false;
    struct span *span = malloc(bytes);
    if (span == NULL)
        return false;
    span->known = containing != NULL ? containing->known : (struct span_knowledge){0};
    span->start_bytes = key.size;
    slice_copy(span->start, key);

    struct span **spans = spans_locked(dead);
    memmove(&spans[at + 1], &spans[at], (count - at) * sizeof *spans);
    spans[at] = span;
    dead->mu.spans.size += sizeof *spans;
    dead->mu.bytes += bytes;
    *ret_at = at;
    return true;
}

/* Splits spans so that those from *ret_from to before *ret_to cover exactly the keys from `first`
 * to `last` inclusive. If there is no room, forgets all spans and returns false. */
static bool isolate_locked(struct dead_spans *dead, struct varve_slice first,
                           struct varve_slice last, size_t *ret_from, size_t *ret_to)
    REQUIRES(dead->mu.lock)
{
    uint8_t end[VARVE_KEY_BYTES_MAX + 1];
    *slice_copy(end, last) = 0;
    if (split_locked(dead, first, ret_from) &&
        split_locked(dead, varve_slice_of(end, last.size + 1), ret_to))
        return true;
    forget_all_locked(dead);
    return false;
}

/* Extends `left` over its right neighbor and returns true, if both are unknown or both have been
 * dead for long enough. `reports` is the current number of reports. */
static bool try_merge(struct span_knowledge *left, const struct span_knowledge *right,
                      uint64_t reports)
{
    const uint64_t report = max_u64(left->report, right->report);
    if (left->state != right->state || left->state == SPAN_WATCHED ||
        (left->state == SPAN_DEAD && report + MERGE_DELAY_REPORTS > reports))
        return false;
    left->since.sequence = max_u64(left->since.sequence, right->since.sequence);
    left->since.time_ms = max_u64(left->since.time_ms, right->since.time_ms);
    left->report = report;
    return true;
}

/* Merges each span from index `from` to `to` inclusive into its left neighbor where possible. */
static void merge_locked(struct dead_spans *dead, size_t from, size_t to) REQUIRES(dead->mu.lock)
{
    struct span **spans = spans_locked(dead);
    size_t kept = from;
    for (size_t i = from; i <= to; i++) {
        if (kept > 0 && try_merge(&spans[kept - 1]->known, &spans[i]->known, dead->mu.reports)) {
            dead->mu.bytes -= sizeof(struct span) + spans[i]->start_bytes;
            free(spans[i]);
        } else {
            spans[kept++] = spans[i];
        }
    }
    memmove(&spans[kept], &spans[to + 1], (count_locked(dead) - to - 1) * sizeof *spans);
    dead->mu.spans.size -= (to + 1 - kept) * sizeof *spans;
}

void dead_spans_put(struct dead_spans *dead, struct varve_slice key)
{
    mutex_lock(&dead->mu.lock);
    /* Spans that no scan uses must not slow down puts forever. After this many puts, finding the
     * spans again costs less than those puts did. */
    dead->mu.idle_puts++;
    if (dead->mu.idle_puts > dead->mu.walked)
        forget_all_locked(dead);

    const size_t rank = rank_locked(dead, key);
    size_t from = 0, to = 0;
    if (rank > 0 && spans_locked(dead)[rank - 1]->known.state != SPAN_UNKNOWN &&
        isolate_locked(dead, key, key, &from, &to)) {
        spans_locked(dead)[from]->known.state = SPAN_UNKNOWN;
        merge_locked(dead, from, to);
    }
    mutex_unlock(&dead->mu.lock);
}

void dead_spans_report(struct dead_spans *dead, struct scan_moment moment, struct varve_slice first,
                       struct varve_slice last, uint64_t walked)
{
    mutex_lock(&dead->mu.lock);
    size_t from = 0, to = 0;
    if (isolate_locked(dead, first, last, &from, &to)) {
        /* Set the flag first. Then every batch after `announced` finds it set. */
        atomic_store(&dead->has_spans, true);
        const uint64_t announced = atomic_load(&dead->announced);
        dead->mu.reports++;
        dead->mu.walked += walked;
        dead->mu.idle_puts = 0;

        for (size_t i = from; i < to; i++) {
            struct span_knowledge *known = &spans_locked(dead)[i]->known;
            if (known->state == SPAN_UNKNOWN)
                *known = (struct span_knowledge){SPAN_WATCHED, {.sequence = announced}, 0};
            /* An older scan may have missed a put that was committed before the watch began. */
            if (known->state == SPAN_WATCHED && known->since.sequence <= moment.sequence)
                *known = (struct span_knowledge){SPAN_DEAD, moment, dead->mu.reports};
        }
        merge_locked(dead, from, to);
    }
    mutex_unlock(&dead->mu.lock);
}

static bool is_dead_at(const struct span *span, struct scan_moment moment)
{
    return span->known.state == SPAN_DEAD && span->known.since.sequence <= moment.sequence &&
           span->known.since.time_ms <= moment.time_ms;
}

bool dead_spans_find(struct dead_spans *dead, struct scan_moment moment, struct varve_slice key,
                     bool backward, struct buf *ret_bound)
{
    mutex_lock(&dead->mu.lock);
    struct span **spans = spans_locked(dead);
    const size_t rank = rank_locked(dead, key);
    bool is_found = rank > 0 && is_dead_at(spans[rank - 1], moment);
    if (is_found) {
        /* Include the dead neighbors that aren't merged yet. */
        size_t at = rank - 1;
        while (backward && at > 0 && is_dead_at(spans[at - 1], moment))
            at--;
        while (!backward && is_dead_at(spans[at], moment))
            at++;
        is_found = buf_assign(ret_bound, span_start(spans[at])) == VARVE_OK;
        dead->mu.idle_puts = 0;
    }
    mutex_unlock(&dead->mu.lock);
    return is_found;
}
