/*
 * Expected values are regenerated on demand, so the model needs only a few bytes per key.
 */
#include "programs/tool/stress_model.h"

#include <assert.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>

#include "base/coding.h"
#include "base/hash.h"
#include "base/minmax.h"

#define SMALL_BYTES 200u
#define LARGE_BYTES (64u << 10)
#define LARGE_EVERY 200u

static size_t model_bytes(uint32_t keys)
{
    return sizeof(struct stress_model) + keys * sizeof(struct stress_slot);
}

enum varve_status stress_model_new(uint64_t seed, uint32_t keys, uint32_t workers,
                                   struct stress_model **ret_model)
{
    assert(workers >= 1 && workers <= STRESS_WORKERS_MAX && keys >= workers);
    struct stress_model *model =
        mmap(NULL, model_bytes(keys), PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (model == MAP_FAILED)
        return status_raise(VARVE_NO_MEMORY);
    model->seed = seed;
    model->keys = keys;
    model->workers = workers;
    *ret_model = model;
    return VARVE_OK;
}

void stress_model_free(struct stress_model *model)
{
    munmap(model, model_bytes(model->keys));
}

struct varve_slice stress_key(const struct stress_model *model, uint32_t slot,
                              char text[STRESS_KEY_BYTES])
{
    snprintf(text, STRESS_KEY_BYTES, "varve-stress/%016" PRIx64 "/%010u", model->seed, slot);
    return varve_slice_str(text);
}

struct varve_slice stress_value(struct stress_model *model, uint32_t slot, uint32_t version,
                                struct buf *value)
{
    uint64_t random = hash_mix(model->seed ^ hash_mix((uint64_t)slot << 32 | version));
    const size_t size = random % (random % LARGE_EVERY == 0 ? LARGE_BYTES : SMALL_BYTES);

    /* The bytes are pseudo-random. They are written in whole words, which needs extra room. */
    buf_clear(value);
    if (buf_reserve(value, size + sizeof random) != VARVE_OK) {
        stress_fail(model, "out of memory");
        return buf_slice(value);
    }
    for (size_t at = 0; at < size; at += sizeof random) {
        random = hash_mix(random + 1);
        memcpy(value->data + at, &random, sizeof random);
    }
    value->size = size;
    return buf_slice(value);
}

void stress_fail(struct stress_model *model, const char *format, ...)
{
    va_list args;
    if (atomic_exchange(&model->has_failed, true))
        return;
    va_start(args, format);
    vsnprintf(model->failure, sizeof model->failure, format, args);
    va_end(args);
    atomic_store(&model->stop_requested, true);
}

bool stress_value_equals(struct stress_model *model, uint32_t slot, uint32_t version,
                         struct varve_slice found, struct buf *scratch)
{
    return version != 0 &&
           varve_slice_compare(found, stress_value(model, slot, version, scratch)) == 0;
}

struct range_check {
    struct stress_model *model;
    struct stress_scan scan;
    uint32_t *versions; /* expected version of slot scan.from + i; 0 for other workers' slots */
    uint32_t at, end;   /* next slot to check; first slot past the range, in scan order */
    struct buf scratch;
};

static bool is_checked(const struct range_check *check, uint32_t slot)
{
    return check->scan.worker == STRESS_ALL || slot % check->model->workers == check->scan.worker;
}

static void advance(struct range_check *check)
{
    check->at += check->scan.reverse ? -1u : 1u;
}

/* Advances check->at to `slot`. The scan returned none of the slots passed over, so the model must
 * have them as absent. */
static void check_gap(struct range_check *check, uint32_t slot)
{
    struct stress_model *model = check->model;
    for (; check->at != slot && check->at != check->end; advance(check)) {
        uint32_t version = check->versions[check->at - check->scan.from];
        if (version != 0)
            stress_fail(model, "key %u is missing from a scan; expected version %u", check->at,
                        version);
    }
}

/* Checks one item of a scan against the model: its key, its order, the keys that were skipped
 * before it, and its value. Cancels the scan once a failure has been recorded. */
static enum varve_status check_item(void *context, const struct varve_client_item *item)
{
    struct range_check *check = context;
    struct stress_model *model = check->model;

    /* A key is "varve-stress/SEED/SLOT". */
    char text[STRESS_KEY_BYTES] = "";
    unsigned slot = 0;
    memcpy(text, item->key.data, min_u64(item->key.size, sizeof text - 1));
    if (sscanf(text, "varve-stress/%*16x/%10u", &slot) != 1 || slot >= model->keys) {
        stress_fail(model, "a scan returned a key that was never written: %.*s",
                    (int)item->key.size, (const char *)item->key.data);
        return VARVE_CANCELLED;
    }

    /* Move on to this slot. If it is not ahead of the scan's position, that runs to the end. */
    check_gap(check, slot);
    if (check->at != slot || slot == check->end) {
        stress_fail(model, "a scan returned key %u twice, out of order or out of bounds", slot);
        return VARVE_CANCELLED;
    }
    advance(check);

    /* Only the first item interrupts the scan. */
    if (check->scan.interrupt != NULL)
        check->scan.interrupt(check->scan.context);
    check->scan.interrupt = NULL;

    if (!is_checked(check, slot))
        return VARVE_OK; /* another worker owns this key, and may change it at any time */
    atomic_fetch_add(&model->checks, 1);
    uint32_t version = check->versions[slot - check->scan.from];
    if (!stress_value_equals(model, slot, version, item->value, &check->scratch))
        stress_fail(model, "a scan returned a wrong value for key %u: %zu bytes, not version %u",
                    slot, item->value.size, version);
    return atomic_load(&model->has_failed) ? VARVE_CANCELLED : VARVE_OK;
}

void stress_check_range(struct stress_model *model, struct store *store,
                        const struct stress_scan *scan)
{
    const uint32_t from = scan->from, to = scan->to;
    assert(from < to && to <= model->keys);
    char start[STRESS_KEY_BYTES], end[STRESS_KEY_BYTES];
    const struct varve_client_range range = {.start = stress_key(model, from, start),
                                             .end = stress_key(model, to, end),
                                             .reverse = scan->reverse};
    struct range_check check = {
        .model = model,
        .scan = *scan,
        .versions = calloc(to - from, sizeof(uint32_t)),
        .at = scan->reverse ? to - 1 : from,
        .end = scan->reverse ? from - 1 : to,
    };
    if (check.versions == NULL) {
        stress_fail(model, "out of memory");
        return;
    }

    /* Copy the expected versions, because the scan's interruption may write newer ones. */
    for (uint32_t slot = from; slot < to; slot++)
        if (is_checked(&check, slot))
            check.versions[slot - from] = model->slots[slot].current;

    enum varve_status status = STORE_CALL(store, range, &range, check_item, &check, NULL);
    if (status == VARVE_OK)
        check_gap(&check, check.end); /* no key may be missing after the last item */
    else
        stress_fail(model, "a range failed: %s", store_failure(store)->text);
    buf_deinit(&check.scratch);
    free(check.versions);
}

uint64_t stress_check_counter(struct stress_model *model, struct store *store,
                              uint64_t *ret_revision)
{
    char key[STRESS_KEY_BYTES];
    struct varve_slice value = {0};
    uint64_t least = atomic_load(&model->increments);
    *ret_revision = 0;
    enum varve_status status =
        STORE_CALL(store, get, stress_key(model, model->keys, key), &value, ret_revision);

    /* Each worker may have one increment that is visible but not acknowledged yet. */
    uint64_t most = atomic_load(&model->increments) + model->workers;
    uint64_t count = value.size == sizeof count ? fixed64_decode(value.data) : 0;
    if (status != VARVE_OK && status != VARVE_NOT_FOUND)
        stress_fail(model, "a get failed: %s", store_failure(store)->text);
    else if (count < least || count > most)
        stress_fail(model, "the counter is %" PRIu64 " after %" PRIu64 " increments", count, least);
    atomic_fetch_add(&model->checks, 1);
    return count;
}

/* What a kill has done to a write that was not acknowledged yet. */
enum outcome { OUTCOME_UNKNOWN, OUTCOME_APPLIED, OUTCOME_NOT_APPLIED, OUTCOME_WRONG };

/* Reads the slot's key to find out whether its pending write was applied. OUTCOME_WRONG: the get
 * has failed, or has returned neither the old nor the new value. */
static enum outcome find_outcome(struct stress_model *model, struct store *store, uint32_t slot,
                                 struct buf *scratch)
{
    const struct stress_slot *state = &model->slots[slot];
    char text[STRESS_KEY_BYTES];
    struct varve_slice value = {0};
    enum varve_status status = STORE_CALL(store, get, stress_key(model, slot, text), &value, NULL);

    /* Version 0 stands for an absent key. */
    if (status == VARVE_NOT_FOUND && state->next == 0)
        return OUTCOME_APPLIED;
    if (status == VARVE_NOT_FOUND && state->current == 0)
        return OUTCOME_NOT_APPLIED;
    if (status != VARVE_OK)
        return OUTCOME_WRONG;
    if (stress_value_equals(model, slot, state->next, value, scratch))
        return OUTCOME_APPLIED;
    if (stress_value_equals(model, slot, state->current, value, scratch))
        return OUTCOME_NOT_APPLIED;
    return OUTCOME_WRONG;
}

/* Returns whether the store has applied the batch that this worker had pending at the kill. Records
 * a failure unless all of its keys agree on that. */
static bool check_pending_batch(struct stress_model *model, struct store *store, uint32_t worker,
                                struct buf *scratch)
{
    enum outcome previous = OUTCOME_UNKNOWN;
    for (uint32_t i = 0; i < model->pending[worker].count; i++) {
        const uint32_t slot = model->pending[worker].slots[i];
        if (model->slots[slot].next == model->slots[slot].current)
            continue; /* nothing to see, as after the delete of an absent key */

        const enum outcome outcome = find_outcome(model, store, slot, scratch);
        if (outcome == OUTCOME_WRONG)
            stress_fail(model, "after a kill, key %u has neither its old nor its new value", slot);
        else if (previous != OUTCOME_UNKNOWN && outcome != previous)
            stress_fail(model, "after a kill, the batch with key %u is applied only in part", slot);
        previous = outcome;
    }
    return previous == OUTCOME_APPLIED;
}

void stress_resolve(struct stress_model *model, struct store *store)
{
    /* The counter may include increments that the kill has left unacknowledged. */
    uint64_t revision = 0;
    atomic_store(&model->increments, stress_check_counter(model, store, &revision));

    struct buf scratch = {0};
    for (uint32_t worker = 0; worker < model->workers; worker++) {
        const bool is_applied = check_pending_batch(model, store, worker, &scratch);
        for (uint32_t i = 0; i < model->pending[worker].count; i++) {
            struct stress_slot *state = &model->slots[model->pending[worker].slots[i]];
            if (is_applied)
                state->current = state->next;
            else
                state->next = state->current;
        }
        model->pending[worker].count = 0;
    }
    buf_deinit(&scratch);
}
