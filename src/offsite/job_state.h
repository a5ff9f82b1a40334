/*
 * offsite/job_state.h: what the three threads of a sender share. `varve backup to` has one sender,
 * or one for each group of a sharded store. README.md describes them. Thread safe.
 */
#ifndef OFFSITE_JOB_STATE_H
#define OFFSITE_JOB_STATE_H

#include <stdatomic.h>

#include "client/nodes.h"
#include "os/log.h"
#include "os/mutex.h"
#include "json/slot_map.h"

struct job_options {
    const char *address;         /* of the bucket */
    const char *key_file;        /* NULL: it is not encrypted */
    const char *group;           /* the only group to back up; NULL: the whole store */
    uint64_t interval_ms;        /* the longest that a commit waits to be sent */
    uint64_t every_ms;           /* between two bases */
    uint64_t keep_ms;            /* how far back a restore stays possible */
    struct log log;              /* called by all threads */
    atomic_bool *stop_requested; /* set it to end the job */
};

/* Names the recovery window that the subscriber is extending. */
struct window_id {
    uint64_t history;  /* of the server; 0: nothing is being followed */
    uint64_t timeline; /* the id of its folder in the bucket */
    /* Where it began after a gap or after damaged changes; only a base at or above this revision
     * leads into it. 0: it continues what the bucket had. */
    uint64_t begin;
    uint64_t disk; /* that of struct bucket */
};

struct job_state {
    struct window_id window; /* from the subscriber */
    /* From the subscriber: the time of the newest state that it has sent, by monotonic_ms; 0: none.
     * It wraps around for a state from before the machine's start, so use only differences. */
    uint64_t sent_ms;
    bool is_restorable; /* from the maintainer: a complete base and changes lead to that state */

    /* From the subscriber: the number of its open connection to the feed, or 0. The revision of the
     * state that it has sent counts only if it was sent on that connection. */
    uint64_t connection, sent_connection, sent_revision;
    bool is_upload_failing; /* from the subscriber: the bucket refuses changes, or stays down */
};

struct backup_job {
    const struct job_options *options;
    struct {
        struct mutex lock; /* a leaf; never held during input or output */
        struct job_state state;
        char group[SLOT_NAME_BYTES]; /* empty until the store is known to be sharded */
        struct nodes nodes;          /* of that group; empty: those that the user has named */
    } mu GUARDED;
    atomic_bool is_retired; /* its group has left the store, so the job ends */

    /* From the subscriber: up to where the labeled folder of a group has the commits; 0: it follows
     * no such folder. Moves of slots wait for this. */
    _Atomic uint64_t uploaded_revision;

    /* From the maintainer, for backup_job_is_failing. They outlast a recovery window. */
    _Atomic unsigned base_failures, prune_failures; /* in a row */
    _Atomic uint64_t base_begun_ms; /* of the base that is being sent, by monotonic_ms; 0: none */
};

struct job_state backup_job_read(struct backup_job *job);

void backup_job_read_group(struct backup_job *job, char ret_group[SLOT_NAME_BYTES]);
void backup_job_set_group(struct backup_job *job, const char *group);

/* Sets the addresses of the job's group, and gives them to one thread's client. Without memory,
 * both leave the old addresses in place, and the next call tries again. */
void backup_job_set_nodes(struct backup_job *job, const struct nodes *nodes);
void backup_job_update_client(struct backup_job *job, struct varve_client *client);

/* Whether bases or pruning keep failing: twice in a row, or with a base that hangs for a day. */
bool backup_job_is_failing(struct backup_job *job);

/* For the subscriber. A recovery window that differs from the current one is not restorable yet. */
void backup_job_set_window(struct backup_job *job, struct window_id window);
void backup_job_set_connection(struct backup_job *job, uint64_t connection);
void backup_job_set_sent(struct backup_job *job, uint64_t revision, uint64_t sent_ms);
void backup_job_set_upload_failing(struct backup_job *job); /* until the next backup_job_set_sent */
/* For the maintainer. Does nothing if the subscriber has left `window` meanwhile. */
void backup_job_set_restorable(struct backup_job *job, struct window_id window, bool is_restorable);

static inline bool window_id_equals(struct window_id a, struct window_id b)
{
    return a.history == b.history && a.timeline == b.timeline && a.begin == b.begin &&
           a.disk == b.disk;
}

#define JOB_TICK_MS 50u /* how often a waiting thread looks at the shared state */

/* Whether a stop is requested, or the job is retired. */
bool backup_job_is_ending(const struct backup_job *job);
/* Sleeps for `ms`. Returns false, without sleeping on, as soon as the job is ending. */
bool backup_job_wait(const struct backup_job *job, uint64_t ms);

/* Waits until the subscriber has uploaded the changes up to `revision` that it got on this
 * connection to the feed. Returns false if the connection or the job ends first, or the bucket
 * refuses changes. */
bool backup_job_wait_sent(struct backup_job *job, uint64_t connection, uint64_t revision);

/* The longest pauses while the backup is not current. A listing may cost hundreds of requests. */
#define JOB_PAUSE_MS_MAX 30000u
#define JOB_LISTING_PAUSE_MS_MAX 300000u

/* Returns the pause after one more failure: 250 ms, and then twice the last, up to `max_ms`. */
uint64_t backup_job_next_pause_ms(uint64_t pause_ms, uint64_t max_ms);

/* Logs "WHAT: ERROR", unless the job is ending, which cancels requests. */
void backup_job_warn(const struct backup_job *job, const char *what,
                     const struct varve_error *error);

#endif
