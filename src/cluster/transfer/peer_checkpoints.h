/*
 * cluster/transfer/peer_checkpoints.h: the copies of its store that a server offers for download:
 * checkpoints for peers (snapshot_transfer.h), and base backups for `varve backup to`
 * (service/backup/backup_dir.h). Each is a backup in data_dir/checkpoints, which shares its files
 * with the store, and is removed once nobody uses it. Thread safe.
 */
#ifndef CLUSTER_TRANSFER_PEER_CHECKPOINTS_H
#define CLUSTER_TRANSFER_PEER_CHECKPOINTS_H

#include <stdatomic.h>

#include <varve/db.h>

#include "format/backup_list.h"
#include "format/filename.h"
#include "os/log.h"
#include "os/mutex.h"

#define CHECKPOINTS_MAX 4u        /* for peers, which get the first slots */
#define CHECKPOINT_SLOTS 32u      /* the others are for base backups */
#define CHECKPOINT_ID_BYTES 17u   /* of a peer's, with the NUL */
#define CHECKPOINT_NAME_BYTES 32u /* of any, with the NUL */
#define CHECKPOINT_UNUSED_MS 60000u

struct checkpoints {
    const char *data_dir;
    const struct log *log;
    atomic_bool is_making; /* checkpoints_create is running */
    struct {
        struct mutex lock; /* never held during I/O */
        struct peer_checkpoint {
            char id[CHECKPOINT_NAME_BYTES]; /* "": this one is free */
            bool is_ready;                  /* otherwise it is being made or removed */
            uint64_t begun_ms, used_ms;     /* monotonic */
            struct backup_list list;
        } all[CHECKPOINT_SLOTS];
    } mu GUARDED;
};
/* `data_dir` and `log` are borrowed. Deinit removes the checkpoints; no call may be running. */
void checkpoints_init(struct checkpoints *checkpoints, const char *data_dir, const struct log *log);
void checkpoints_deinit(struct checkpoints *checkpoints);

/* Makes a checkpoint of the replica `db`, and appends its description to `json`:
 * {"id":"...","files":[{"name":"...","bytes":N,"crc32c":N}]}. Reads all tables that the newest
 * other checkpoint does not have, so call it on a worker, and after a barrier. VARVE_BUSY: another
 * is being made, or too many are in use. Otherwise fails like varve_replica_copy. */
MUST_CHECK enum varve_status checkpoints_create(struct checkpoints *checkpoints,
                                                struct varve_db *db, struct buf *json,
                                                struct varve_error *ret_error);

/* Reserves a slot for the base backup `name`, which the caller then creates at checkpoints_path.
 * Returns VARVE_EXISTS if that name is taken, or VARVE_BUSY if no slot is free. After a success,
 * call checkpoints_publish. */
MUST_CHECK enum varve_status checkpoints_reserve_base(struct checkpoints *checkpoints,
                                                      const char *name,
                                                      struct peer_checkpoint **ret_slot);
/* Starts the expiry of a copy that has been created with `status`, or frees its slot if that is a
 * failure. */
void checkpoints_publish(struct checkpoints *checkpoints, struct peer_checkpoint *slot,
                         enum varve_status status);
/* Removes the published copy `id`, if there is one. */
void checkpoints_remove(struct checkpoints *checkpoints, const char *id);

/* Opens the file `name` of the checkpoint `id` for a peer, and marks the checkpoint as used. The
 * caller sends its first `*ret_bytes` bytes, and closes `*ret_fd`; the file may be longer. `id` and
 * `name` are not trusted. VARVE_NOT_FOUND, VARVE_NO_FILES, VARVE_IO. */
MUST_CHECK enum varve_status checkpoints_open_file(struct checkpoints *checkpoints,
                                                   struct varve_slice id, struct varve_slice name,
                                                   int *ret_fd, uint64_t *ret_bytes);

/* Marks the checkpoint `id`, if there is one, as used. Call it while a file is being sent, which on
 * a slow link may take longer than an unused checkpoint is kept. */
void checkpoints_mark_used(struct checkpoints *checkpoints, struct varve_slice id);

/* Removes the checkpoints that have not been used in the CHECKPOINT_UNUSED_MS before the monotonic
 * time `now_ms`. */
void checkpoints_expire(struct checkpoints *checkpoints, uint64_t now_ms);

/* Returns whether a copy that was begun by the monotonic time `by_ms` still has files. */
bool checkpoints_has_older(struct checkpoints *checkpoints, uint64_t by_ms);

/* Writes the path of the entry `id` of the folder; with "", that of the folder. VARVE_TOO_LARGE. */
MUST_CHECK enum varve_status checkpoints_path(char ret_path[FILENAME_BYTES_MAX],
                                              const char *data_dir, const char *id);
/* Creates the folder unless it exists. Fails like env_make_dir, and sets `ret_error`. */
MUST_CHECK enum varve_status checkpoints_make_folder(const char *data_dir,
                                                     struct varve_error *ret_error);

/* Removes the checkpoints that earlier processes have left in `data_dir`, which no other process
 * may use. Fails like varve_backup_clear, but not with VARVE_NOT_FOUND. */
MUST_CHECK enum varve_status checkpoints_clear(const char *data_dir);

#endif
