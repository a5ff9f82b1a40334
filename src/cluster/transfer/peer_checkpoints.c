/* A slot for a checkpoint is claimed under the lock, and filled or emptied without it. */
#include "cluster/transfer/peer_checkpoints.h"

#include <stdio.h>
#include <string.h>

#include "base/slice.h"
#include "cluster/transfer/served_files.h"
#include "engine/backup/backup.h"
#include "engine/backup/staged_dir.h"
#include "engine/replica/api.h"
#include "os/clock.h"
#include "os/mutex.h"

#define FOLDER "checkpoints"

/* If no slot is free, a checkpoint that has not been used for this long is evicted. */
#define EVICT_AFTER_MS 10000u

enum varve_status checkpoints_path(char ret_path[FILENAME_BYTES_MAX], const char *data_dir,
                                   const char *id)
{
    const int size = snprintf(ret_path, FILENAME_BYTES_MAX, "%s/" FOLDER "%s%s", data_dir,
                              id[0] != '\0' ? "/" : "", id);
    return size < FILENAME_BYTES_MAX ? VARVE_OK : status_raise(VARVE_TOO_LARGE);
}

enum varve_status checkpoints_make_folder(const char *data_dir, struct varve_error *ret_error)
{
    char path[FILENAME_BYTES_MAX];
    enum varve_status status = checkpoints_path(path, data_dir, "");
    if (status == VARVE_OK)
        status = env_make_dir(env_posix(), path);
    if (status == VARVE_OK || status == VARVE_EXISTS)
        return VARVE_OK;
    return error_set_path(ret_error, status, path, "cannot be created: %s", status_reason(status));
}

/* Removing */

static enum varve_status append_name(void *names, const char *name)
{
    return buf_append(names, name, strlen(name) + 1);
}

enum varve_status checkpoints_clear(const char *data_dir)
{
    char folder[FILENAME_BYTES_MAX], path[FILENAME_BYTES_MAX];
    struct buf names = {0}; /* of the folder's entries, each with a NUL */
    uint64_t count = 0;

    /* Remove the half-made copies, then each complete one, and then the folder itself. */
    enum varve_status status = checkpoints_path(folder, data_dir, "");
    if (status == VARVE_OK)
        status = varve_backup_clear(folder, &count);
    if (status == VARVE_OK)
        status = env_list(env_posix(), folder, append_name, &names);
    for (size_t at = 0; status == VARVE_OK && at < names.size;) {
        const char *name = (const char *)names.data + at;
        at += strlen(name) + 1;
        status = checkpoints_path(path, data_dir, name);
        if (status == VARVE_OK)
            status = staged_dir_remove(env_posix(), path);
    }
    buf_deinit(&names);
    if (status == VARVE_OK)
        status = env_remove_dir(env_posix(), folder);
    return status == VARVE_NOT_FOUND ? VARVE_OK : status; /* there may be no folder */
}

/* Removes the files of a checkpoint that the caller has claimed. What cannot be removed stays until
 * the next start. */
static void remove_files(const struct checkpoints *checkpoints, struct peer_checkpoint *checkpoint)
{
    char path[FILENAME_BYTES_MAX];
    enum varve_status status = checkpoints_path(path, checkpoints->data_dir, checkpoint->id);
    if (status == VARVE_OK)
        status = staged_dir_remove(env_posix(), path);
    if (status != VARVE_OK && status != VARVE_NOT_FOUND)
        log_write(checkpoints->log, VARVE_LOG_WARNING, "cannot remove %s: %s", path,
                  status_reason(status));
    backup_list_deinit(&checkpoint->list);
}

/* Removes the least recently used checkpoint in the first `slots` slots, if its last use is before
 * `before_ms`. Unless `id` is NULL, it considers only that one. Returns whether it removed one. */
static bool remove_oldest(struct checkpoints *checkpoints, size_t slots, const char *id,
                          uint64_t before_ms)
{
    struct peer_checkpoint *oldest = NULL;
    mutex_lock(&checkpoints->mu.lock);
    for (size_t i = 0; i < slots; i++) {
        struct peer_checkpoint *checkpoint = &checkpoints->mu.all[i];
        if (checkpoint->is_ready && (id == NULL || strcmp(id, checkpoint->id) == 0) &&
            checkpoint->used_ms < (oldest != NULL ? oldest->used_ms : before_ms))
            oldest = checkpoint;
    }
    if (oldest != NULL)
        oldest->is_ready = false; /* claims it, so that its files can go without the lock */
    mutex_unlock(&checkpoints->mu.lock);
    if (oldest == NULL)
        return false;

    remove_files(checkpoints, oldest);
    mutex_lock(&checkpoints->mu.lock);
    *oldest = (struct peer_checkpoint){0};
    mutex_unlock(&checkpoints->mu.lock);
    return true;
}

void checkpoints_expire(struct checkpoints *checkpoints, uint64_t at_ms)
{
    while (
        at_ms > CHECKPOINT_UNUSED_MS &&
        remove_oldest(checkpoints, CHECKPOINT_SLOTS, /* id */ NULL, at_ms - CHECKPOINT_UNUSED_MS))
        ;
}

void checkpoints_remove(struct checkpoints *checkpoints, const char *id)
{
    (void)remove_oldest(checkpoints, CHECKPOINT_SLOTS, id, UINT64_MAX);
}

bool checkpoints_has_older(struct checkpoints *checkpoints, uint64_t by_ms)
{
    bool has_older = false;
    mutex_lock(&checkpoints->mu.lock);
    for (size_t i = 0; i < CHECKPOINT_SLOTS; i++) {
        const struct peer_checkpoint *slot = &checkpoints->mu.all[i];
        has_older |= slot->id[0] != '\0' && slot->begun_ms <= by_ms;
    }
    mutex_unlock(&checkpoints->mu.lock);
    return has_older;
}

void checkpoints_init(struct checkpoints *checkpoints, const char *data_dir, const struct log *log)
{
    *checkpoints = (struct checkpoints){.data_dir = data_dir, .log = log};
    mutex_init(&checkpoints->mu.lock);
}

void checkpoints_deinit(struct checkpoints *checkpoints)
{
    char folder[FILENAME_BYTES_MAX];
    checkpoints_expire(checkpoints, UINT64_MAX);
    if (checkpoints_path(folder, checkpoints->data_dir, "") == VARVE_OK)
        (void)!env_remove_dir(env_posix(), folder); /* it may not exist */
    mutex_deinit(&checkpoints->mu.lock);
}

/* Making */

/* Reserves a free slot for the checkpoint `id`. Returns NULL if there is none. */
static struct peer_checkpoint *claim_slot(struct checkpoints *checkpoints, uint64_t id)
{
    struct peer_checkpoint *checkpoint = NULL;
    mutex_lock(&checkpoints->mu.lock);
    for (size_t i = 0; checkpoint == NULL && i < CHECKPOINTS_MAX; i++)
        if (checkpoints->mu.all[i].id[0] == '\0')
            checkpoint = &checkpoints->mu.all[i];
    if (checkpoint != NULL) {
        snprintf(checkpoint->id, sizeof checkpoint->id, "%016" PRIx64, id);
        checkpoint->begun_ms = monotonic_ms();
    }
    mutex_unlock(&checkpoints->mu.lock);
    return checkpoint;
}

enum varve_status checkpoints_reserve_base(struct checkpoints *checkpoints, const char *name,
                                           struct peer_checkpoint **ret_slot)
{
    enum varve_status status = VARVE_BUSY;
    mutex_lock(&checkpoints->mu.lock);
    for (size_t i = CHECKPOINTS_MAX; status != VARVE_EXISTS && i < CHECKPOINT_SLOTS; i++) {
        struct peer_checkpoint *slot = &checkpoints->mu.all[i];
        if (strcmp(slot->id, name) == 0) {
            status = VARVE_EXISTS;
        } else if (slot->id[0] == '\0') {
            status = VARVE_OK;
            *ret_slot = slot;
        }
    }
    if (status == VARVE_OK) {
        snprintf((*ret_slot)->id, sizeof(*ret_slot)->id, "%s", name);
        (*ret_slot)->begun_ms = monotonic_ms();
    }
    mutex_unlock(&checkpoints->mu.lock);
    return status;
}

void checkpoints_publish(struct checkpoints *checkpoints, struct peer_checkpoint *slot,
                         enum varve_status status)
{
    mutex_lock(&checkpoints->mu.lock);
    slot->is_ready = true;
    slot->used_ms = monotonic_ms();
    if (status != VARVE_OK)
        *slot = (struct peer_checkpoint){0};
    mutex_unlock(&checkpoints->mu.lock);
}

static enum varve_status checkpoint_describe(const struct peer_checkpoint *checkpoint,
                                             struct buf *out)
{
    json_t *files = served_files_describe(&checkpoint->list, (struct varve_slice){0});
    return tree_write(json_pack("{s:s, s:o}", "id", checkpoint->id, "files", files), out);
}

/* Writes the path of the newest checkpoint that is ready. False: there is none. */
static bool find_newest(struct checkpoints *checkpoints, char ret_path[FILENAME_BYTES_MAX])
{
    const struct peer_checkpoint *newest = NULL;
    mutex_lock(&checkpoints->mu.lock);
    for (size_t i = 0; i < CHECKPOINTS_MAX; i++) {
        const struct peer_checkpoint *checkpoint = &checkpoints->mu.all[i];
        if (checkpoint->is_ready &&
            (newest == NULL || checkpoint->list.revision > newest->list.revision))
            newest = checkpoint;
    }
    const bool is_found =
        newest != NULL && checkpoints_path(ret_path, checkpoints->data_dir, newest->id) == VARVE_OK;
    mutex_unlock(&checkpoints->mu.lock);
    return is_found;
}

/* Copies the store into the checkpoint's directory, and reads the list of its files. */
static enum varve_status copy_store(struct checkpoints *checkpoints,
                                    struct peer_checkpoint *checkpoint, struct varve_db *db,
                                    struct varve_error *ret_error)
{
    const char *data_dir = checkpoints->data_dir;
    char path[FILENAME_BYTES_MAX], earlier[FILENAME_BYTES_MAX];
    RETURN_UNLESS_OK(checkpoints_make_folder(data_dir, ret_error));
    enum varve_status status = checkpoints_path(path, data_dir, checkpoint->id);
    if (status != VARVE_OK)
        return error_set_path(ret_error, status, path, "cannot be created: %s",
                              status_reason(status));

    /* The tables that an earlier checkpoint has need not be read again. */
    const bool has_earlier = find_newest(checkpoints, earlier);
    RETURN_UNLESS_OK(varve_replica_copy(db, path, has_earlier ? earlier : NULL, ret_error));
    return backup_read_list(env_posix(), path, &checkpoint->list, ret_error);
}

/* Makes a checkpoint of `db` under a random id, and appends its description to `json`. VARVE_BUSY:
 * all slots are in use. */
static enum varve_status checkpoint_make(struct checkpoints *checkpoints, struct varve_db *db,
                                         struct buf *json, struct varve_error *ret_error)
{
    uint64_t id = 0;
    enum varve_status status = env_random(env_posix(), &id, sizeof id);
    if (status != VARVE_OK)
        return error_set(ret_error, status, "cannot get random numbers: %s", status_reason(status));

    /* If no slot is free, evict a checkpoint that no peer has used lately. */
    struct peer_checkpoint *checkpoint = claim_slot(checkpoints, id);
    if (checkpoint == NULL && monotonic_ms() > EVICT_AFTER_MS) {
        if (remove_oldest(checkpoints, CHECKPOINTS_MAX, /* id */ NULL,
                          monotonic_ms() - EVICT_AFTER_MS))
            checkpoint = claim_slot(checkpoints, id);
    }
    if (checkpoint == NULL)
        return error_set(ret_error, VARVE_BUSY, "%u checkpoints are already in use",
                         CHECKPOINTS_MAX);

    status = copy_store(checkpoints, checkpoint, db, ret_error);
    if (status == VARVE_OK) {
        status = checkpoint_describe(checkpoint, json);
        if (status != VARVE_OK)
            (void)error_set(ret_error, status, "%s", status_reason(status));
    }
    if (status != VARVE_OK)
        remove_files(checkpoints, checkpoint);
    checkpoints_publish(checkpoints, checkpoint, status);
    return status;
}

enum varve_status checkpoints_create(struct checkpoints *checkpoints, struct varve_db *db,
                                     struct buf *json, struct varve_error *ret_error)
{
    /* Two at once would each read the whole store. The later one can build on the earlier, which is
     * therefore finished even if no node is waiting for it anymore. */
    if (atomic_exchange(&checkpoints->is_making, true))
        return error_set(ret_error, VARVE_BUSY, "another checkpoint is being created");

    const enum varve_status status = checkpoint_make(checkpoints, db, json, ret_error);
    atomic_store(&checkpoints->is_making, false);
    return status;
}

/* Sending */

void checkpoints_mark_used(struct checkpoints *checkpoints, struct varve_slice id)
{
    mutex_lock(&checkpoints->mu.lock);
    for (size_t i = 0; i < CHECKPOINT_SLOTS; i++) {
        struct peer_checkpoint *checkpoint = &checkpoints->mu.all[i];
        if (checkpoint->is_ready && slice_is(id, checkpoint->id))
            checkpoint->used_ms = monotonic_ms();
    }
    mutex_unlock(&checkpoints->mu.lock);
}

enum varve_status checkpoints_open_file(struct checkpoints *checkpoints, struct varve_slice id,
                                        struct varve_slice name, int *ret_fd, uint64_t *ret_bytes)
{
    char dir[FILENAME_BYTES_MAX];
    enum varve_status status = VARVE_NOT_FOUND;

    mutex_lock(&checkpoints->mu.lock);
    for (size_t i = 0; i < CHECKPOINTS_MAX; i++) {
        struct peer_checkpoint *checkpoint = &checkpoints->mu.all[i];
        if (!checkpoint->is_ready || !slice_is(id, checkpoint->id))
            continue;
        const struct backup_file *file = served_files_find(&checkpoint->list, name);
        if (file != NULL) {
            checkpoint->used_ms = monotonic_ms();
            *ret_bytes = file->bytes;
            status = checkpoints_path(dir, checkpoints->data_dir, checkpoint->id);
        }
    }
    mutex_unlock(&checkpoints->mu.lock);
    RETURN_UNLESS_OK(status);
    return served_files_open(dir, name, ret_fd);
}
