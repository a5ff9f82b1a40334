/*
 * Checks the promise of varve_erase by searching the simulated disk. Each key and each value
 * contains a marker with its own number, and nothing is compressed. A scan before the erasure tells
 * which markers are dead, so the check needs no model of crashes, faults, or expiry.
 *
 * The key space has slots. Keys begin with their slot's number, and ranges consist of whole slots.
 */
#include <stdio.h>
#include <stdlib.h>

#include "engine/db.h"
#include "engine/db_impl.h"
#include "workload.h"

#define MARKERS_MAX 8192
#define SLOTS_MAX 100
#define KEY_BYTES 32
#define MARKER_FORMAT "M#%04d"
#define MARKER_DIGITS 4
#define FEED_KEEP_MS 2000

static struct marker {
    int slot;
    /* The value of `writes_ended` after the last write that contained the marker, or NEVER while
     * one is under way or has failed. */
    uint64_t written_by;
    bool is_live;
} markers[MARKERS_MAX];
static int marker_count;
static uint64_t writes_ended;

static struct slot {
    char key[KEY_BYTES];
    int key_marker;
} slots[SLOTS_MAX];
static int slot_count;

static bool is_running, has_faults, uses_feed;
static uint64_t hold_time_max; /* of a snapshot or an iterator */

/* What an erasure has to remove: the markers in its slots that were written by `written_by`, and
 * that its scan didn't find. */
static struct {
    int first_slot, end_slot;
    uint64_t written_by;
} erasure;

static struct varve_slice text(const char *string)
{
    return varve_slice_of(string, strlen(string));
}

/*
 * Writing.
 */

static int add_marker(int slot)
{
    CHECK(marker_count < MARKERS_MAX, "raise MARKERS_MAX");
    markers[marker_count] = (struct marker){.slot = slot, .written_by = NEVER};
    return marker_count++;
}

/* The random part in front of the marker keeps prefix compression from hiding it. */
static void choose_key(int slot)
{
    slots[slot].key_marker = add_marker(slot);
    snprintf(slots[slot].key, KEY_BYTES, "%03d/%08x/" MARKER_FORMAT, slot,
             (unsigned)random_below(UINT32_MAX), slots[slot].key_marker);
}

static enum varve_status add_put(struct varve_batch *batch, int slot, int *ret_marker)
{
    static char value[20000];
    const size_t size = random_magnitude(16, workload.value_bytes_max);
    *ret_marker = add_marker(slot);
    snprintf(value, sizeof value, MARKER_FORMAT, *ret_marker);
    struct varve_attributes attributes = {0};
    if (one_in(workload.expiry_one_in))
        attributes.expires_at_ms =
            core_store_time_ms(&db->core) + random_magnitude(1, workload.time_to_live_ms_max);
    return varve_batch_put_with(batch, text(slots[slot].key), varve_slice_of(value, size),
                                &attributes);
}

/* Puts, overwrites, or deletes a key, or deletes a range whose bounds are keys. */
static void change_a_key(void)
{
    const int slot = (int)random_below((uint64_t)slot_count);
    const int other = (int)random_between((uint64_t)slot, (uint64_t)slot_count - 1);
    int used[2] = {slots[slot].key_marker, slots[slot].key_marker};
    struct varve_batch *batch = NULL;
    if (write_has_failed(varve_batch_new(&batch), "varve_batch_new"))
        return;

    enum varve_status status = VARVE_OK;
    bool deletes = true;
    if (other > slot && one_in(workload.range_delete_one_in)) {
        used[1] = slots[other].key_marker;
        status = varve_batch_delete_range(batch, text(slots[slot].key), text(slots[other].key));
    } else if (one_in(workload.delete_one_in)) {
        status = varve_batch_delete(batch, text(slots[slot].key));
    } else {
        deletes = false;
        status = add_put(batch, slot, &used[1]);
    }

    markers[used[0]].written_by = markers[used[1]].written_by = NEVER;
    if (status == VARVE_OK)
        status = varve_write(db, batch,
                             one_in(workload.sync_one_in) ? VARVE_SYNC_ON : VARVE_SYNC_OFF, NULL);
    varve_batch_free(batch);
    if (status == VARVE_BUSY || write_has_failed(status, "a write")) /* too many range deletions */
        return;
    markers[used[0]].written_by = markers[used[1]].written_by = ++writes_ended;
    if (deletes)
        choose_key(slot);
}

/*
 * The other clients.
 */

static void hold_an_iterator(void)
{
    struct varve_iterator *iterator = NULL;
    if (read_has_failed(varve_iterator_new(db, NULL, &iterator), "varve_iterator_new"))
        return;
    const enum varve_status status = varve_iterator_seek_first(iterator);
    if (status != VARVE_END)
        (void)read_has_failed(status, "a seek");
    if (one_in(2)) /* it then keeps only its snapshot, and not the files */
        varve_iterator_pause(iterator);
    sim_sleep(random_magnitude(1, hold_time_max));
    varve_iterator_free(iterator);
}

static void flush(void)
{
    (void)write_has_failed(varve_flush(db, /* wait */ false), "varve_flush");
}

static const struct client {
    const char *name;
    void (*operation)(void);
    uint64_t pause_in_writes, calls_max;
} clients[] = {
    {"writer", change_a_key, 1, 400},     {"reader", hold_an_iterator, 4, 50},
    {"reader", hold_an_iterator, 4, 50},  {"flusher", flush, 16, 20},
    {"rewriter", rewrite_tables, 32, 10}, {"nemesis", inject_fault, 64, 4},
};

static void *run_client(void *context)
{
    const struct client *client = context;
    for (uint64_t left = client->calls_max; left > 0 && is_running; left--) {
        think();
        client->operation();
        sleep_for_writes(client->pause_in_writes);
    }
    return NULL;
}

/*
 * The search.
 */

/* Returns the next marker in `*bytes` and advances past it, or returns NULL. */
static struct marker *next_marker(struct varve_slice *bytes)
{
    const uint8_t *end = bytes->data + bytes->size;
    for (const uint8_t *at = bytes->data; at != end; at++) {
        at = memmem(at, (size_t)(end - at), "M#", 2);
        if (at == NULL || end - at < 2 + MARKER_DIGITS)
            break;
        char digits[MARKER_DIGITS + 1] = {0};
        memcpy(digits, at + 2, MARKER_DIGITS);
        const long number = strtol(digits, NULL, 10);
        if (strspn(digits, "0123456789") == MARKER_DIGITS && number < marker_count) {
            *bytes = varve_slice_of(at + 1, (size_t)(end - at) - 1);
            return &markers[number];
        }
    }
    return NULL;
}

/* Sets `is_live` of all markers. Returns false if a fault prevents that. */
static bool find_live_markers(void)
{
    struct varve_iterator *iterator = NULL;
    for (int i = 0; i < MARKERS_MAX; i++)
        markers[i].is_live = false;

    enum varve_status status = varve_iterator_new(db, NULL, &iterator);
    if (status == VARVE_OK)
        status = varve_iterator_seek_first(iterator);
    for (; status == VARVE_OK; status = varve_iterator_next(iterator)) {
        struct varve_slice key = varve_iterator_key(iterator),
                           value = varve_iterator_value(iterator);
        next_marker(&key)->is_live = next_marker(&value)->is_live = true;
    }
    varve_iterator_free(iterator);
    return status == VARVE_END || !read_has_failed(status, "a scan");
}

static bool must_be_erased(const struct marker *marker)
{
    return marker->slot >= erasure.first_slot && marker->slot < erasure.end_slot &&
           marker->written_by <= erasure.written_by && !marker->is_live;
}

struct search {
    const char *dir, *when;
    bool skips_wal;
};

static void search_file(void *context, const char *path, struct varve_slice content)
{
    const struct search *search = context;
    if (strstr(path, search->dir) != path || strstr(path, "/lost/") != NULL ||
        (search->skips_wal && strstr(path, ".wal") != NULL))
        return;
    for (const struct marker *marker; (marker = next_marker(&content)) != NULL;)
        CHECK(!must_be_erased(marker), "%s contains marker %td %s", path, marker - markers,
              search->when);
}

static void search_store_and_backup(void)
{
    static int backup_count;
    const enum crash_loss loss = one_in(2) ? CRASH_LOSE_UNSYNCED : CRASH_LOSE_SOME_UNSYNCED;
    struct crash_env *image = crash_env_copy_after_power_cut(host.disk, random_below(NEVER), loss);
    crash_env_each_file(host.disk, search_file,
                        &(struct search){STORE_PATH, "after the erasure", uses_feed});
    host.checked_disk = image;
    crash_env_each_file(image, search_file,
                        &(struct search){STORE_PATH, "after a power outage", uses_feed});
    host.checked_disk = NULL;
    crash_env_free(image);

    char path[32];
    snprintf(path, sizeof path, "/backup-%02d", backup_count++);
    if (!write_has_failed(varve_backup_create(db, path, 0, NULL, NULL), "a backup"))
        crash_env_each_file(host.disk, search_file, &(struct search){path, "in a new backup"});
}

/* Erases some slots and checks the result. Returns whether the erasure succeeded. */
static bool erase_slots(void)
{
    erasure.written_by = writes_ended;
    if (!find_live_markers())
        return false;

    char start[KEY_BYTES] = "", end[KEY_BYTES] = "";
    erasure.first_slot = 0;
    erasure.end_slot = slot_count;
    if (one_in(2)) {
        erasure.first_slot = (int)random_below((uint64_t)slot_count);
        erasure.end_slot = erasure.first_slot +
                           (int)random_magnitude(1, (uint64_t)(slot_count - erasure.first_slot));
        snprintf(start, sizeof start, "%03d", erasure.first_slot);
        snprintf(end, sizeof end, "%03d", erasure.end_slot);
    }

    sim_trace("erasure of slots %d to %d", erasure.first_slot, erasure.end_slot - 1);
    const enum varve_status status = varve_erase(db, text(start), text(end));
    if (status == VARVE_NOT_ERASED) {
        CHECK(has_faults || hold_time_max > SECOND, "an erasure gives up on short reads");
        sim_count("erasures that a reader prevented", 1);
        return false;
    }
    if (write_has_failed(status, "varve_erase"))
        return false;

    for (int i = 0; i < marker_count; i++)
        sim_count("erased markers", must_be_erased(&markers[i]));
    search_store_and_backup();
    return true;
}

/*
 * The processes.
 */

/* Starts to follow the change feed from now on, so that the store keeps its flushed WAL. */
static struct varve_changes *subscribe(void)
{
    struct varve_changes *changes = NULL;
    CHECK_OK(varve_changes_open(db, &(struct varve_changes_options){0}, &changes));
    return changes;
}

/* Checks that the erasures have left the subscriber its place, and that the WAL that was kept for
 * it goes after its time. */
static void check_feed(struct varve_changes *changes, bool has_erased)
{
    struct varve_change change;
    enum varve_status status = VARVE_OK;
    while (status == VARVE_OK)
        status = varve_changes_next(changes, &change);
    CHECK(status == VARVE_END, "a subscriber gets %s", varve_status_name(status));
    varve_changes_close(changes);

    sim_sleep(FEED_KEEP_MS * MILLISECOND + 5 * SECOND); /* plus a few rounds of housekeeping */
    if (has_erased)
        crash_env_each_file(host.disk, search_file,
                            &(struct search){STORE_PATH, "after the time for subscribers"});
}

static void *run_process(void *context)
{
    struct sim_thread *threads[ARRAY_COUNT(clients)];
    think();
    CHECK_OK(db_open(STORE_PATH, &options, store_env, /* stepped */ false, &db, NULL));
    struct varve_changes *changes = uses_feed && !has_faults ? subscribe() : NULL;

    is_running = true;
    for (size_t i = 0; i < ARRAY_COUNT(clients); i++)
        threads[i] = sim_spawn(&host, clients[i].name, run_client, (void *)&clients[i]);
    bool has_erased = false;
    for (uint64_t left = random_below(4); left > 0; left--) {
        sleep_for_writes(random_magnitude(4, 512));
        think();
        has_erased = erase_slots();
    }
    sleep_for_writes(random_magnitude(4, 512));
    is_running = false;
    sim_set_deadline(NEVER, NULL); /* each client has its own */
    for (size_t i = 0; i < ARRAY_COUNT(clients); i++)
        sim_join(threads[i]);

    think();
    if (changes != NULL)
        check_feed(changes, has_erased);
    if (one_in(2))
        (void)write_has_failed(varve_close(db), "varve_close");
    sim_wake(&host);
    return NULL;
}

void run_erasure_scenario(void)
{
    slot_count = (int)random_magnitude(2, SLOTS_MAX);
    for (int slot = 0; slot < slot_count; slot++)
        choose_key(slot);
    uses_feed = one_in(4);

    for (uint64_t left = random_between(1, 3); left > 0; left--) {
        choose_options();
        options.compression = options.compression_bottom = VARVE_COMPRESSION_NONE;
        options.memory_budget_bytes = 0; /* so that idle readers don't get others rejected */
        options.changes_keep_ms = FEED_KEEP_MS;
        options.changes_keep_bytes = 1 << 30;
        hold_time_max = one_in(3) ? 20 * SECOND : 100 * MILLISECOND;
        has_faults = choose_faults(/* may_damage */ false);
        host.halts_at_disk_change = one_in(4) ? random_magnitude(8, 1024) : 0;
        sim_spawn(&host, "main", run_process, NULL);
        (void)sim_wait(&host, NEVER);

        machine_crash(&host, one_in(2) ? CRASH_KEEP_UNSYNCED : CRASH_LOSE_SOME_UNSYNCED);
        store_env = machine_new_env(&host);
        machine_heal(&host);
        forget_faults();
        db = NULL;
    }
}
