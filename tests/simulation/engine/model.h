/*
 * tests/simulation/engine/model.h: what the store must contain at each revision. The model learns
 * the order of the commits as they go to the WAL. So it needs no search, and fails the run at the
 * very call that has a wrong result.
 *
 * Keys are numbers. The value of a key is the write that has put it, or NULL if it is absent.
 */
#ifndef TESTS_SIMULATION_ENGINE_MODEL_H
#define TESTS_SIMULATION_ENGINE_MODEL_H

#include <varve/varve.h>

#define KEYS_MAX 96
#define WRITES_MAX 16384 /* of one run */
#define MUTATIONS_MAX 4  /* of one write */
#define ROUNDING_MS 2    /* between two readings of clocks */

struct key_span {
    int start, end; /* without `end` */
};

/* The states that a read may have seen: any revision and any store time within these bounds. */
struct view {
    uint64_t oldest_revision, newest_revision;
    uint64_t earliest_ms, latest_ms;
};

struct write {
    uint32_t id; /* from 1 */
    struct mutation {
        enum { PUT, DELETE, DELETE_RANGE } kind;
        struct key_span keys;
    } mutations[MUTATIONS_MAX];
    size_t mutation_count;
    size_t value_bytes;  /* of each put */
    uint64_t expires_ms; /* of each put, in store time; 0: never */
    struct {
        bool is_set, is_negated;
        int key;
        uint64_t revision;
    } condition;
    bool is_synced;
    struct varve_batch *batch; /* while it is under way */

    /* Kept by the model. */
    struct view began;
    uint64_t began_at;
    uint64_t revision;        /* 0: it is not in the WAL */
    uint64_t seen_expired_by; /* a read up to this revision has found it expired; 0: none has */
};

struct model_commit {
    const struct write *write;
    uint64_t revision;
    struct write *values[KEYS_MAX]; /* after it */
};

/*
 * Restarts and clocks.
 */

/* Forgets the commits that a crash has lost. Fails the run if any of them had to survive. */
void model_recover(uint64_t newest_revision, bool has_lost_power);
/* Follows the commits of a store that has just been opened. */
void model_attach(struct varve_db *db);
/* Notes that all commits so far, and the clock offset, must survive a power outage. */
void model_expect_all_durable(void);
/* Call it before the wall clock is set. */
void model_note_clock_jump(int64_t jump_ms);
/* Notes that the store may have failed to save its time, so that a restart may revive keys. */
void model_allow_revived_keys(void);

/*
 * Writes.
 */

struct write *model_begin_write(void); /* returns an empty one */
struct write *model_find_write(uint64_t id);
/* Checks the result of a write. Never lets another thread run, so a receiver may call it. */
void model_end_write(struct write *write, enum varve_status status, uint64_t revision);
/* Checks that a write's condition was false at some point since it began. */
void model_check_conflict(const struct write *write);

/*
 * Reads. Call view_begin before a read of the current state, and view_end after it.
 */

struct view view_begin(void);
void view_end(struct view *view);
/* Ends a view whose revision the store has reported, and checks that revision. */
void view_end_at(struct view *view, uint64_t revision);
struct view view_of_snapshot(const struct varve_snapshot *snapshot);

void model_check_read(const struct view *view, int key, const struct write *value);

/* The last commit up to that revision. Before the first one, that is an empty commit. */
const struct model_commit *model_commit_at(uint64_t revision);
/* The revision of the first commit after `revision` that has changed one of `keys`, or NEVER. */
uint64_t model_next_change(uint64_t revision, struct key_span keys);

#endif
