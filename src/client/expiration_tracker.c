/* Nothing here reads this machine's wall clock. Times of the server are only compared with each
 * other, and the server is asked whether the keys with the earliest times are still there. */
#include "client/expiration_tracker.h"

#include <search.h>
#include <stdlib.h>
#include <string.h>

#include "base/minmax.h"
#include "client/client_impl.h"
#include "os/clock.h"

#define PROBE_KEYS 100u        /* in one request */
#define PROBE_INTERVAL_MS 500u /* shorter than the heartbeat, so that each one brings a probe */
#define CLOCK_SLACK_MS 3000u   /* a smaller step of the server's clock could be rounding or delay */
#define REVISION_UNKNOWN UINT64_MAX /* no feed passes it, so nothing is reported */

struct expiring_key {
    struct varve_slice key; /* first, so that the tree compares it like a bare slice */
    uint64_t revision;
    struct varve_attributes attributes;
    size_t heap_index;
    bool is_absent;   /* a probe has not found it: it has expired, or its delete is on its way */
    bool is_outdated; /* true if the server's clock was set after `attributes` were read */
    uint8_t bytes[];
};

/* The heap and the tree */

static int compare_keys(const void *one, const void *other)
{
    return varve_slice_compare(*(const struct varve_slice *)one,
                               *(const struct varve_slice *)other);
}

static bool comes_first(const struct expiring_key *one, const struct expiring_key *other)
{
    if (one->is_absent != other->is_absent)
        return one->is_absent;
    if (one->is_outdated != other->is_outdated)
        return one->is_outdated;
    return one->attributes.expires_at_ms < other->attributes.expires_at_ms;
}

static void heap_swap(struct expiring_key **heap, size_t one, size_t other)
{
    struct expiring_key *moved = heap[one];
    heap[one] = heap[other];
    heap[other] = moved;
    heap[one]->heap_index = one;
    heap[other]->heap_index = other;
}

/* Moves the key at `index` up or down to its place in the heap. */
static void heap_restore(struct expirations *tracker, size_t index)
{
    struct expiring_key **heap = tracker->heap;
    for (; index > 0 && comes_first(heap[index], heap[(index - 1) / 2]); index = (index - 1) / 2)
        heap_swap(heap, index, (index - 1) / 2);

    for (size_t child = 2 * index + 1; child < tracker->count; child = 2 * index + 1) {
        if (child + 1 < tracker->count && comes_first(heap[child + 1], heap[child]))
            child++;
        if (!comes_first(heap[child], heap[index]))
            return;
        heap_swap(heap, index, child);
        index = child;
    }
}

/* Takes a key out of the heap. It stays in the array, just behind the heap's new end. */
static struct expiring_key *heap_take(struct expirations *tracker, size_t index)
{
    heap_swap(tracker->heap, index, --tracker->count);
    if (index < tracker->count)
        heap_restore(tracker, index);
    return tracker->heap[tracker->count];
}

/* Adds the key that is just behind the heap's end. */
static void heap_extend(struct expirations *tracker)
{
    tracker->count++;
    heap_restore(tracker, tracker->count - 1);
}

static struct expiring_key *find_key(const struct expirations *tracker, struct varve_slice key)
{
    struct expiring_key **node = tfind(&key, &tracker->by_key, compare_keys);
    return node != NULL ? *node : NULL;
}

static void forget_key(struct expirations *tracker, struct expiring_key *entry)
{
    (void)heap_take(tracker, entry->heap_index);
    tdelete(entry, &tracker->by_key, compare_keys);
    free(entry);
}

/* Adds an item to the heap and the tree, if it has a time to live. VARVE_CORRUPT: its key is
 * tracked already. */
static enum varve_status track_item(void *context, const struct varve_client_item *item)
{
    struct expirations *tracker = context;
    if (item->attributes.expires_at_ms == 0)
        return VARVE_OK;

    if (tracker->count == tracker->capacity) {
        const size_t capacity = max_u64(2 * tracker->capacity, PROBE_KEYS);
        struct expiring_key **heap = realloc(tracker->heap, capacity * sizeof *heap);
        if (heap == NULL)
            return request_no_memory(tracker->client);
        tracker->heap = heap;
        tracker->capacity = capacity;
    }

    struct expiring_key *entry = malloc(sizeof *entry + item->key.size);
    if (entry == NULL)
        return request_no_memory(tracker->client);
    *entry = (struct expiring_key){.key = varve_slice_of(entry->bytes, item->key.size),
                                   .revision = item->revision,
                                   .attributes = item->attributes,
                                   .heap_index = tracker->count};
    memcpy(entry->bytes, item->key.data, item->key.size);
    struct expiring_key **in_tree = tsearch(entry, &tracker->by_key, compare_keys);
    if (in_tree == NULL || *in_tree != entry) {
        free(entry);
        if (in_tree == NULL)
            return request_no_memory(tracker->client);
        return request_unexpected_response(tracker->client); /* it has listed the key twice */
    }
    tracker->heap[tracker->count] = entry;
    heap_extend(tracker);
    return VARVE_OK;
}

void expirations_deinit(struct expirations *tracker)
{
    while (tracker->count > 0)
        forget_key(tracker, tracker->heap[tracker->count - 1]);
    free(tracker->heap);
    tracker->heap = NULL;
    tracker->capacity = 0;
}

/* Changes */

/* Calls `each` for the keys that the followed range has now. */
static enum varve_status scan_keys(struct expirations *tracker, varve_client_item_fn each)
{
    const struct varve_client_follow *follow = tracker->follow;
    const struct varve_client_range range = {.prefix = follow->prefix,
                                             .start = follow->start,
                                             .end = follow->end,
                                             .group = follow->group,
                                             .keys_only = true,
                                             .paged = true};
    return varve_client_range(tracker->client, &range, each, tracker, NULL);
}

/* Forgets all keys, and tracks those that the range has now. The feed has begun already, so it
 * brings every change that this scan misses. */
static enum varve_status track_present_keys(struct expirations *tracker)
{
    expirations_deinit(tracker);
    RETURN_UNLESS_OK(server_clock_read(tracker->client, &tracker->clock));
    if (tracker->follow->initial) /* the feed itself sends them */
        return VARVE_OK;
    return scan_keys(tracker, track_item);
}

/* Returns whether the key had expired when `change` overwrote or deleted it. No probe can tell that
 * afterwards. */
static bool expired_before(const struct expirations *tracker, const struct expiring_key *entry,
                           const struct varve_client_change *change)
{
    /* A touch keeps the time of change, and an add keeps the expiry. Both prove that the key was
     * there, even if their commit is stamped a moment after its expiry. */
    const struct varve_attributes *old = &entry->attributes, *now = &change->item.attributes;
    if (now->modified_at_ms == old->modified_at_ms || now->expires_at_ms == old->expires_at_ms)
        return false;

    /* If the server's clock was set in between, the two times can't be compared. */
    const uint64_t latest_ms = server_clock_latest_ms(&tracker->clock) + CLOCK_SLACK_MS;
    if (entry->is_outdated || change->time_ms > latest_ms)
        return false;
    return change->time_ms > old->expires_at_ms;
}

/* Stops tracking a key that `change` overwrites or deletes. Reports it if it had expired. */
static enum varve_status untrack_changed_key(struct expirations *tracker,
                                             struct expiring_key *entry,
                                             const struct varve_client_change *change)
{
    enum varve_status status = VARVE_OK;
    if (expired_before(tracker, entry, change))
        status = tracker->each(tracker->context, entry->key, entry->attributes.expires_at_ms);
    forget_key(tracker, entry);
    return status;
}

static enum varve_status apply_write(struct expirations *tracker,
                                     const struct varve_client_change *change)
{
    struct expiring_key *entry = find_key(tracker, change->item.key);
    if (entry != NULL)
        RETURN_UNLESS_OK(untrack_changed_key(tracker, entry, change));
    if (change->kind == VARVE_CLIENT_CHANGE_DELETE)
        return VARVE_OK;
    return track_item(tracker, &change->item);
}

/* For tfind: whether a range deletion lies before a key (-1), covers it (0), or lies after it (1).
 */
static int compare_range_with_key(const void *range, const void *member)
{
    const struct varve_client_change *change = range;
    const struct expiring_key *entry = member;
    if (varve_slice_compare(entry->key, change->item.key) < 0)
        return 1;
    return change->end.size == 0 || varve_slice_compare(entry->key, change->end) < 0 ? 0 : -1;
}

/* Stops tracking the keys that a range deletion covers, and reports those that had expired. */
static enum varve_status apply_range_deletion(struct expirations *tracker,
                                              const struct varve_client_change *change)
{
    for (;;) {
        struct expiring_key **node = tfind(change, &tracker->by_key, compare_range_with_key);
        if (node == NULL)
            return VARVE_OK;
        RETURN_UNLESS_OK(untrack_changed_key(tracker, *node, change));
    }
}

enum varve_status expirations_take(struct expirations *tracker,
                                   const struct varve_client_change *change)
{
    switch (change->kind) {
    case VARVE_CLIENT_CHANGE_START:
        return track_present_keys(tracker);
    case VARVE_CLIENT_CHANGE_PUT:
    case VARVE_CLIENT_CHANGE_DELETE:
        return apply_write(tracker, change);
    case VARVE_CLIENT_CHANGE_DELETE_RANGE:
        return apply_range_deletion(tracker, change);
    default:
        return VARVE_OK;
    }
}

/* Steps of the server's clock */

static enum varve_status update_expiry(void *context, const struct varve_client_item *item)
{
    struct expirations *tracker = context;
    struct expiring_key *entry = find_key(tracker, item->key);
    if (entry != NULL && entry->revision == item->revision) {
        entry->attributes = item->attributes;
        entry->is_outdated = false;
        heap_restore(tracker, entry->heap_index);
    }
    return VARVE_OK;
}

/* Reads the expiries again if the last response shows that the server's clock was set, because that
 * has moved them all. A key that stays outdated is gone or has changed, so it is probed first. */
static enum varve_status follow_clock_step(struct expirations *tracker)
{
    const int64_t date_ms = server_clock_last_date_s(tracker->client) * 1000;
    const int64_t step_ms = date_ms - (int64_t)server_clock_earliest_ms(&tracker->clock);
    if (date_ms < 0 || llabs(step_ms) <= CLOCK_SLACK_MS)
        return VARVE_OK;

    const struct server_clock clock = server_clock_starting_at((uint64_t)date_ms);
    const size_t count = tracker->count;
    for (tracker->count = 0; tracker->count < count; heap_extend(tracker))
        tracker->heap[tracker->count]->is_outdated = true;
    RETURN_UNLESS_OK(scan_keys(tracker, update_expiry));
    tracker->clock = clock;
    return VARVE_OK;
}

/* Probes */

static bool has_absent_keys(const struct expirations *tracker)
{
    return tracker->count > 0 && tracker->heap[0]->is_absent; /* they come first in the heap */
}

/* Takes the next keys to expire out of the heap, asks the server about them, and marks those that
 * are absent. Sets `*is_done` if no key is left, or if one is unchanged, because keys that expire
 * later are then alive too. */
static enum varve_status probe_next_keys(struct expirations *tracker, bool *is_done)
{
    struct varve_client_op checks[PROBE_KEYS];
    const size_t count = min_u64(tracker->count, PROBE_KEYS);
    for (size_t i = 0; i < count; i++) {
        const struct expiring_key *entry = heap_take(tracker, 0);
        checks[i] = (struct varve_client_op){
            .kind = VARVE_CLIENT_CHECK, .key = entry->key, .revision = entry->revision};
    }

    /* In a sharded store each group needs a batch. VARVE_CONFLICT only says that a check failed. */
    for (size_t done = 0, sent = 0; done < count; done += sent) {
        const enum varve_status status = varve_client_batch_some(
            tracker->client, checks + done, count - done, VARVE_CLIENT_SYNC_DEFAULT, &sent);
        if (status != VARVE_OK && status != VARVE_CONFLICT)
            return status;
    }

    /* A failed check has the key's current revision, and 0 for an absent key. */
    *is_done = count == 0;
    for (size_t i = 0; i < count; i++) {
        find_key(tracker, checks[i].key)->is_absent = checks[i].failed && checks[i].revision == 0;
        *is_done |= !checks[i].failed;
    }
    return VARVE_OK;
}

static enum varve_status ignore_item(void *context, const struct varve_client_item *item)
{
    (void)context, (void)item;
    return VARVE_OK;
}

/* Marks the tracked keys that the server no longer has. If there are any, stores a revision at
 * which they were absent. They are reported once the change feed has passed it. */
static enum varve_status probe(struct expirations *tracker)
{
    const size_t count = tracker->count;
    enum varve_status status = VARVE_OK;
    for (bool is_done = false; status == VARVE_OK && !is_done;)
        status = probe_next_keys(tracker, &is_done);

    /* The probed keys were taken out of the heap, but are still in its array. Put them back. */
    while (tracker->count < count)
        heap_extend(tracker);
    if (!has_absent_keys(tracker))
        return status;

    /* Keys that were found absent need a revision, even if a later probe has failed. The responses
     * to probes do not have the store's revision, so read any small range for it. */
    const struct varve_client_range range = {.prefix = tracker->heap[0]->key,
                                             .group = tracker->follow->group,
                                             .limit = 1,
                                             .keys_only = true,
                                             .paged = true};
    uint64_t revision = 0;
    status = varve_client_range(tracker->client, &range, ignore_item, NULL, &revision);
    tracker->absent_at_revision = status == VARVE_OK ? revision : REVISION_UNKNOWN;
    return status;
}

/* Reports the absent keys, once the feed has passed the revision of their probe. A key that was
 * deleted instead has been forgotten by then. */
static enum varve_status report_absent_keys(struct expirations *tracker, uint64_t feed_revision)
{
    enum varve_status status = VARVE_OK;
    while (status == VARVE_OK && has_absent_keys(tracker) &&
           feed_revision >= tracker->absent_at_revision) {
        struct expiring_key *entry = tracker->heap[0];
        status = tracker->each(tracker->context, entry->key, entry->attributes.expires_at_ms);
        forget_key(tracker, entry);
    }
    return status;
}

enum varve_status expirations_check(struct expirations *tracker, uint64_t feed_revision)
{
    RETURN_UNLESS_OK(report_absent_keys(tracker, feed_revision));
    if (monotonic_ms() < tracker->next_probe_ms)
        return VARVE_OK;

    /* Absent keys are waiting for the feed to pass the revision of their probe. Another probe would
     * raise that revision, so that the feed might never catch up. */
    if (has_absent_keys(tracker) && tracker->absent_at_revision != REVISION_UNKNOWN)
        return VARVE_OK;

    enum varve_status status = probe(tracker);
    if (status == VARVE_OK && tracker->count > 0) /* otherwise it has sent no request */
        status = follow_clock_step(tracker);
    tracker->next_probe_ms = monotonic_ms() + PROBE_INTERVAL_MS;
    if (status != VARVE_OK)
        return request_failure_is_transient(tracker->client) ? VARVE_OK : status;
    return report_absent_keys(tracker, feed_revision);
}
