/* The operations that read: gets, snapshots, and iterators that pause anywhere. */
#include "workload.h"

#define SNAPSHOTS_MAX 80 /* more than the store tells apart when it compacts */
#define RANDOM_MOVES 16
#define NOWHERE (-1)

/*
 * Gets.
 */

enum varve_status get_unchecked(struct varve_db *store, int key,
                                const struct varve_snapshot *snapshot, struct write **ret_value)
{
    const unsigned flags = one_in(5) ? VARVE_GET_NO_VALUE : 0;
    struct varve_value value = {0};
    enum varve_status status = VARVE_WOULD_BLOCK;
    if (one_in(3))
        status = varve_get_with(store, key_bytes(key), snapshot, flags | VARVE_GET_CACHED, &value);
    if (status == VARVE_WOULD_BLOCK)
        status = varve_get_with(store, key_bytes(key), snapshot, flags, &value);

    *ret_value = NULL;
    if (status != VARVE_OK)
        return status == VARVE_NOT_FOUND ? VARVE_OK : status;

    if (one_in(16)) /* its memory must outlast flushes and evictions */
        sleep_for_writes(8);
    const struct varve_slice size_only = {.size = value.value_bytes};
    *ret_value = identify(flags == 0 ? value.data : size_only, value.revision, value.attributes);
    varve_value_release(&value);
    return VARVE_OK;
}

bool get_key(int key, const struct varve_snapshot *snapshot, struct write **ret_value)
{
    struct view view = snapshot != NULL ? view_of_snapshot(snapshot) : view_begin();
    if (read_has_failed(get_unchecked(db, key, snapshot, ret_value), "a get"))
        return false;
    if (snapshot == NULL)
        view_end(&view);

    sim_trace("get of key %d finds write %u", key, *ret_value != NULL ? (*ret_value)->id : 0);
    model_check_read(&view, key, *ret_value);
    return true;
}

void get_keys(void)
{
    const int key = random_key();
    if (one_in(10))
        varve_prefetch(db, (struct varve_slice[]){key_bytes(key), key_bytes(random_key())}, 2, 0);

    struct write *value = NULL;
    (void)get_key(key, NULL, &value);
    for (uint64_t left = random_magnitude(1, 8); left > 0; left--)
        (void)get_key(random_key(), NULL, &value);
}

/*
 * Iterators.
 */

enum direction { BACKWARD = -1, FORWARD = 1 };

struct scan {
    struct varve_iterator *iterator;
    struct key_span keys;
    struct view view;
    uint64_t pause_one_in;
    int key; /* on which it stands, or NOWHERE */
};

/* Resumes a move that has returned `status` until it is complete. Pauses at random, both within the
 * move and on its key. */
static enum varve_status complete_move(struct scan *scan, enum varve_status status)
{
    while (status == VARVE_BUSY || (status == VARVE_OK && one_in(scan->pause_one_in))) {
        if (status == VARVE_OK || (scan->pause_one_in != 0 && !one_in(4))) {
            sim_trace("scan pauses %s", status == VARVE_OK ? "on a key" : "among hidden entries");
            sim_count("pauses of iterators", 1);
            varve_iterator_pause(scan->iterator);
            sleep_for_writes(one_in(8) ? 16 : 1);
            think();
        }
        status = varve_iterator_resume(scan->iterator);
    }
    return status;
}

/* Checks the entry on which the iterator stands. */
static enum varve_status check_entry(struct scan *scan, int key)
{
    struct varve_iterator *iterator = scan->iterator;
    struct varve_slice bytes = {.size = varve_iterator_value_bytes(iterator)};
    if (!one_in(4))
        RETURN_UNLESS_OK(varve_iterator_read_value(iterator, &bytes));

    CHECK(key_number(varve_iterator_key(iterator)) == key, "a pause has moved the iterator");
    const struct write *value =
        identify(bytes, varve_iterator_revision(iterator), varve_iterator_attributes(iterator));
    sim_trace("scan finds write %u at key %d", value->id, key);
    model_check_read(&scan->view, key, value);
    return VARVE_OK;
}

/* Completes a move that has returned `status`. Checks that it arrives at the nearest key that is
 * present, from `first` on in that direction. */
static void check_move(struct scan *scan, enum varve_status status, int first,
                       enum direction direction)
{
    scan->key = NOWHERE;
    status = complete_move(scan, status);
    if (status != VARVE_END && read_has_failed(status, "a move of an iterator"))
        return;

    const int found = status == VARVE_OK ? key_number(varve_iterator_key(scan->iterator)) : NOWHERE;
    int key = first;
    for (; key >= scan->keys.start && key < scan->keys.end && key != found; key += direction)
        model_check_read(&scan->view, key, NULL);
    if (status == VARVE_END)
        return;
    CHECK(key >= scan->keys.start && key < scan->keys.end,
          "a move from key %d arrives at key %d, which is not on its way", first, found);

    /* A stream pauses in the middle of a large value, and then reads that again. */
    status = check_entry(scan, key);
    if (status == VARVE_OK && one_in(4)) {
        status = complete_move(scan, status);
        if (status == VARVE_OK)
            status = check_entry(scan, key);
    }
    if (!read_has_failed(status, "reading the value of an iterator"))
        scan->key = key;
}

static void step(struct scan *scan, enum direction direction)
{
    sim_trace("scan steps %s", direction == FORWARD ? "forward" : "back");
    const enum varve_status status = direction == FORWARD ? varve_iterator_next(scan->iterator)
                                                          : varve_iterator_prev(scan->iterator);
    check_move(scan, status, scan->key + direction, direction);
}

static void scan_whole_range(struct scan *scan)
{
    const enum direction direction = one_in(3) ? BACKWARD : FORWARD;
    sim_trace("scan seeks the %s of keys %d to %d, at revision %" PRIu64,
              direction == FORWARD ? "first" : "last", scan->keys.start, scan->keys.end - 1,
              scan->view.oldest_revision);
    if (direction == FORWARD)
        check_move(scan, varve_iterator_seek_first(scan->iterator), scan->keys.start, direction);
    else
        check_move(scan, varve_iterator_seek_last(scan->iterator), scan->keys.end - 1, direction);

    while (scan->key != NOWHERE)
        step(scan, direction);
}

static void move_at_random(struct scan *scan)
{
    const enum direction direction = one_in(2) ? BACKWARD : FORWARD;
    if (scan->key != NOWHERE && !one_in(5)) {
        step(scan, direction);
        return;
    }

    const int key = (int)random_between((uint64_t)scan->keys.start, (uint64_t)scan->keys.end - 1);
    sim_trace("scan seeks key %d or one %s it", key, direction == FORWARD ? "after" : "before");
    const enum varve_status status =
        direction == FORWARD ? varve_iterator_seek(scan->iterator, key_bytes(key))
                             : varve_iterator_seek_for_prev(scan->iterator, key_bytes(key));
    check_move(scan, status, key, direction);
}

/* Creates the iterator, with random options. Returns false if the store has a reason to refuse. */
static bool open_scan(struct scan *scan, const struct varve_snapshot *snapshot)
{
    *scan = (struct scan){.keys = random_range()};
    scan->pause_one_in = one_in(3) ? 0 : random_magnitude(3, 16);
    struct varve_iterator_options choices = {.snapshot = snapshot};
    choices.start = bound_bytes(scan->keys.start);
    choices.end = bound_bytes(scan->keys.end);
    choices.fill_cache = one_in(2);
    choices.max_hidden = one_in(4) ? 0 : random_magnitude(1, 16);
    choices.keys_only = one_in(4);

    scan->view = snapshot != NULL ? view_of_snapshot(snapshot) : view_begin();
    const enum varve_status status = varve_iterator_new(db, &choices, &scan->iterator);
    const bool is_over_budget = status == VARVE_BUSY && options.memory_budget_bytes > 0;
    if (is_over_budget || read_has_failed(status, "varve_iterator_new"))
        return false;
    if (snapshot == NULL)
        view_end_at(&scan->view, varve_iterator_view_revision(scan->iterator));
    return true;
}

void scan_snapshot(const struct varve_snapshot *snapshot)
{
    struct scan scan;
    if (!open_scan(&scan, snapshot))
        return;

    for (;;) {
        scan_whole_range(&scan);
        for (int left = one_in(3) ? RANDOM_MOVES : 0; left > 0; left--)
            move_at_random(&scan);
        if (one_in(2)) /* it may be renewed or freed in either state */
            varve_iterator_pause(scan.iterator);
        think();

        scan.view = view_begin();
        if (!one_in(3) || read_has_failed(varve_iterator_renew(scan.iterator), "a renewal"))
            break;
        view_end_at(&scan.view, varve_iterator_view_revision(scan.iterator));
    }
    varve_iterator_free(scan.iterator);
}

void scan_keys(void)
{
    scan_snapshot(NULL);
}

/*
 * Snapshots.
 */

/* Keeps many snapshots across flushes and compactions, and reads and releases them in any order. */
void hold_snapshots(void)
{
    const struct varve_snapshot *snapshots[SNAPSHOTS_MAX];
    size_t count = 0;
    for (uint64_t left = random_magnitude(1, SNAPSHOTS_MAX); left > 0 && running_writers > 0;
         left--) {
        struct view view = view_begin();
        if (!read_has_failed(varve_snapshot_acquire(db, &snapshots[count]), "taking a snapshot"))
            view_end_at(&view, varve_snapshot_revision(snapshots[count++]));
        sleep_for_writes(2);
    }

    while (count > 0) {
        const size_t chosen = random_below(count);
        struct write *value = NULL;
        think();
        if (one_in(3))
            scan_snapshot(snapshots[chosen]);
        else
            (void)get_key(random_key(), snapshots[chosen], &value);
        varve_snapshot_release(db, snapshots[chosen]);
        snapshots[chosen] = snapshots[--count];
    }
}
