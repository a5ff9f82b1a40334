/*
 * programs/tool/stress_model.h: the expected content of a store. The model is in shared memory that
 * survives the process under test, and every write is recorded there first. So after a kill it is
 * known what the store may contain. Each worker writes its own keys, and no other worker accesses
 * their slots. The key after the last slot is a counter, which all workers increment by conditional
 * writes.
 */
#ifndef PROGRAMS_TOOL_STRESS_MODEL_H
#define PROGRAMS_TOOL_STRESS_MODEL_H

#include <stdatomic.h>
#include <stdint.h>

#include "base/buf.h"
#include "base/status.h"
#include "programs/common/store.h"

#define STRESS_WORKERS_MAX 64u
#define STRESS_BATCH_MAX 16u
#define STRESS_KEY_BYTES 48u

/* The state of a key. Versions count its writes, including deletes. A value depends on the seed,
 * the key and the version. */
struct stress_slot {
    uint32_t written;       /* the newest version so far */
    uint32_t current, next; /* versions before and after the pending write; 0 means absent */
};

struct stress_model {
    uint64_t seed;
    uint32_t keys, workers;
    atomic_bool stop_requested; /* asks the workers to end */
    atomic_bool kill_is_near;   /* lifts the rate limit, so that the kill hits a busy process */
    _Atomic uint64_t operations, checks;
    _Atomic uint64_t increments; /* acknowledged increments of the counter */
    atomic_bool has_failed;
    char failure[512]; /* set by the thread that set has_failed first */
    struct {
        uint32_t count, slots[STRESS_BATCH_MAX];
    } pending[STRESS_WORKERS_MAX]; /* the pending write of each worker */
    struct stress_slot slots[];
};

/* Creates a model that child processes share. VARVE_NO_MEMORY. Caller frees with
 * stress_model_free. */
MUST_CHECK enum varve_status stress_model_new(uint64_t seed, uint32_t keys, uint32_t workers,
                                              struct stress_model **ret_model);
void stress_model_free(struct stress_model *model);

/* Returns the slot's key, "varve-stress/SEED/SLOT", which points into `text`. The key includes the
 * seed so that several runs can use one store. */
struct varve_slice stress_key(const struct stress_model *model, uint32_t slot,
                              char text[STRESS_KEY_BYTES]);
/* Returns the value that the slot has at `version`, which it builds in `value`. One value in 200
 * may be large. If memory is short, records that with stress_fail and returns an empty value. */
struct varve_slice stress_value(struct stress_model *model, uint32_t slot, uint32_t version,
                                struct buf *value);
/* Returns whether `found` is that value, which it builds in `scratch`. Never true for version 0. */
bool stress_value_equals(struct stress_model *model, uint32_t slot, uint32_t version,
                         struct varve_slice found, struct buf *scratch);

/* Records the first failure and asks the workers to stop. Later failures are ignored. */
void stress_fail(struct stress_model *model, const char *format, ...) PRINTF_LIKE(2, 3);

#define STRESS_ALL UINT32_MAX
struct stress_scan {
    uint32_t from, to; /* range of slots; `to` is exclusive */
    uint32_t worker;   /* checks this worker's slots; use STRESS_ALL only if no worker writes */
    bool reverse;
    void (*interrupt)(void *context); /* called at the first item, and may write; may be NULL */
    void *context;
};

/* Scans a range of keys, and compares it with the model as that is when the scan begins. Records
 * any difference with stress_fail. */
void stress_check_range(struct stress_model *model, struct store *store,
                        const struct stress_scan *scan);

/*
 * Reads the counter, checks that it includes every acknowledged increment, and returns it. An
 * absent counter has value 0 and revision 0.
 */
uint64_t stress_check_counter(struct stress_model *model, struct store *store,
                              uint64_t *ret_revision);

/* After a kill: finds out which pending writes the store has applied, and updates the model.
 * Records a failure if a batch was applied only in part. */
void stress_resolve(struct stress_model *model, struct store *store);

#endif
