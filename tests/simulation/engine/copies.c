/*
 * Checkpoints, backups, and the stores restored from them. Each copy has to contain the state at
 * its revision, both while the store continues and after a power outage.
 */
#include <stdio.h>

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

/* Opens a copy that is not a backup, and compares it with the model. */
static void check_keys(const struct copy *copy)
{
    struct varve_db *store = NULL;
    const enum varve_status status =
        db_open(copy->path, &options, store_env, /* stepped */ false, &store, NULL);
    if (write_has_failed(status, "opening a copy"))
        return;

    const struct view at_any_time = {copy->revision, copy->revision, .latest_ms = NEVER};
    for (int key = 0; key < workload.key_count; key++) {
        struct write *value = NULL;
        if (!read_has_failed(get_unchecked(store, key, NULL, &value), "a get from a copy"))
            model_check_read(&at_any_time, key, value);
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
        check_keys(store);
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
        check_keys(store);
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
