/*
 * shards/backup_pace.h: keeps a move from outrunning the continuous backups of its group. They read
 * the move's writes from the WAL, which keeps only so much. "Moves and backups" in README.md
 * explains the design. The caller passes in the time, by monotonic_ms.
 */
#ifndef SHARDS_BACKUP_PACE_H
#define SHARDS_BACKUP_PACE_H

#include <stdint.h>

#include "os/mutex.h"

#define BACKUP_PATIENCE_MS 60000u /* with a backup whose revision does not rise */
#define BACKUP_SENDERS_MAX 8u

/* How far the backups of this group have got, as they have told this node. Thread safe. */
struct backup_reports {
    struct {
        struct mutex lock; /* a leaf */
        struct backup_report {
            uint64_t bucket;   /* tells the backups apart */
            uint64_t revision; /* all commits up to this one are in the bucket */
            uint64_t risen_ms; /* when that last rose, or was the store's own; 0: an unused entry */
        } at[BACKUP_SENDERS_MAX];
    } mu GUARDED;
};
void backup_reports_init(struct backup_reports *reports);
void backup_reports_deinit(struct backup_reports *reports);

/* Records that the backup to `bucket` has sent `revision`, while the store is at `store_revision`.
 * If there are too many backups, the one that has made no progress for longest is forgotten. */
void backup_reports_add(struct backup_reports *reports, uint64_t bucket, uint64_t revision,
                        uint64_t store_revision, uint64_t now_ms);

/* Returns whether a backup that still makes progress has not sent `revision` yet. */
bool backup_reports_lag(struct backup_reports *reports, uint64_t revision, uint64_t now_ms);

/* Divides a mover's writes into portions. Zero it to begin. For one thread. */
struct backup_pace {
    uint64_t portion_bytes;  /* written since the last portion ended */
    uint64_t ended_revision; /* of the store when that ended */
    uint64_t due_revision;   /* when the one before ended; backups must have sent this much */
};

/* Counts `bytes` that the mover has written, which have taken the store to `revision`. A portion is
 * an eighth of `kept_bytes_max`, which is what the WAL may keep. So a mover that waits for
 * `due_revision` leaves at most a quarter of that unsent. */
void backup_pace_count(struct backup_pace *pace, uint64_t bytes, uint64_t revision,
                       uint64_t kept_bytes_max);

#endif
