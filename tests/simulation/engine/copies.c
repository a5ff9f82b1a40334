/*
 * Checkpoints, backups, and the stores restored from them. Each copy has to contain the state at
 * its revision, both while the store continues and after a power outage.
 */
#include <stdio.h>

#include "engine/core/clock_reading.h"
#include "engine/core/options.h"
#include "engine/db.h"
#include "workload.h"

#define COPIES_MAX 64

static struct copy {
    char path[32];
    bool is_backup;   /* otherwise it can be opened as a store */
    bool is_complete; /* true if the call that creates it has returned VARVE_OK */
    uint64_t revision;
} copies[COPIES_MAX];
static size_t copy_count;

static struct copy *add_copy(bool is_backup)
{
    CHECK(copy_count < COPIES_MAX, "raise COPIES_MAX");
    struct copy *copy = &copies[copy_count++];
    copy->is_backup = is_backup;
    snprintf(copy->path, sizeof copy->path, "/copy-%zu", copy_count);
    return copy;
}

/* Gives a copy the time of the running store, as a restore from a bucket does, and returns that
 * time. No step of the wall clock since the copy was made may count as downtime. */
static uint64_t adopt_clock(struct varve_db *store)
{
    const struct clock_reading original = varve_clock_read(db);
    varve_clock_adopt(store, original);

    const struct clock_reading adopted = varve_clock_read(store);
    CHECK(clock_reading_offset_ms(adopted) == clock_reading_offset_ms(original),
          "a copy has another clock offset than the original");
    CHECK(adopted.store_ms <= varve_clock_read(db).store_ms + ROUNDING_MS,
          "the time of a copy is ahead of the original's");
    sim_count("copies that adopted the store's clock", 1);
    return original.store_ms;
}

/* Opens a copy that is not a backup, and compares it with the model. `adopts_clock` is only for the
 * first open of a copy of the running store. */
static void check_keys(const struct copy *copy, bool adopts_clock)
{
    struct varve_options copy_options = options;
    if (adopts_clock) {
        options_detach_clock(&copy_options);
        set_wall_clock_far_off();
    }
    struct varve_db *store = NULL;
    const enum varve_status status =
        db_open(copy->path, &copy_options, store_env, /* stepped */ false, &store, NULL);
    if (write_has_failed(status, "opening a copy"))
        return;

    const uint64_t earliest_ms = adopts_clock ? adopt_clock(store) : 0;
    const struct view view = {copy->revision, copy->revision, earliest_ms, .latest_ms = NEVER};
    for (int key = 0; key < workload.key_count; key++) {
        struct write *value = NULL;
        if (!read_has_failed(get_unchecked(store, key, NULL, &value), "a get from a copy"))
            model_check_read(&view, key, value);
    }
    (void)write_has_failed(varve_close(store), "closing a copy");
    sim_count("copies that were opened", 1);
}

/* Returns the store that it has restored, or NULL if a fault prevents that. */
static const struct copy *restore(const struct copy *backup)
{
    struct copy *restored = add_copy(/* is_backup */ false);
    struct varve_backup_info info = {0};
    sim_trace("restore of %s to %s", backup->path, restored->path);
    if (write_has_failed(varve_backup_restore(backup->path, restored->path, &info, NULL),
                         "a restore"))
        return NULL;
    restored->is_complete = true;
    restored->revision = backup->revision;
    return restored;
}

void copy_store(void)
{
    struct copy *copy = add_copy(/* is_backup */ one_in(2));
    sim_trace("%s to %s", copy->is_backup ? "backup" : "checkpoint", copy->path);

    struct varve_backup_info info = {0};
    struct view view = view_begin();
    const enum varve_status status = copy->is_backup
                                         ? varve_backup_create(db, copy->path, 0, &info, NULL)
                                         : varve_checkpoint(db, copy->path, &info.revision);
    if (write_has_failed(status, "copying the store"))
        return;
    copy->is_complete = true;
    copy->revision = info.revision;
    view_end_at(&view, info.revision);

    /* The store continues, and must not change the files that it shares with the copy. */
    sleep_for_writes(16);
    think();

    /* Restoring and opening both sync directories, which could hide a sync that was missing. So
     * some copies are left alone until the power fails. */
    const struct copy *store = copy->is_backup && !one_in(3) ? restore(copy) : copy;
    if (store != NULL && !store->is_backup && one_in(2))
        check_keys(store, /* adopts_clock */ one_in(2));
}

/* A copy that was reported as complete must be intact. Any other must be intact or absent. */
static void check_after_outage(const struct copy *copy)
{
    struct env_file_info directory = {0};
    if (!copy->is_complete && env_info(host.env, copy->path, &directory) == VARVE_NOT_FOUND)
        return;

    struct varve_error error = {0};
    struct varve_backup_info info = {0};
    struct varve_verify_report report = {0};
    const enum varve_status status = copy->is_backup
                                         ? varve_backup_verify(copy->path, &info, &error)
                                         : varve_verify(copy->path, NULL, NULL, &report, &error);
    CHECK(status == VARVE_OK, "%s has not survived the power outage: %s: %s", copy->path,
          error.path, error.text);
    if (!copy->is_complete)
        return;

    const struct copy *store = copy->is_backup ? restore(copy) : copy;
    if (store != NULL)
        check_keys(store, /* adopts_clock */ false);
    sim_count("copies that were checked after a power outage", 1);
}

void check_copies_after_outage(void)
{
    /* The stores that this call restores are left for the next outage. */
    static size_t checked_count;
    for (const size_t count = copy_count; checked_count < count; checked_count++) {
        think();
        check_after_outage(&copies[checked_count]);
    }
}
