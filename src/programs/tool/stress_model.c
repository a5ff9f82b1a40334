/*
 * Expected values are regenerated on demand, so the model needs only a few bytes per key.
 */
#include "programs/tool/stress_model.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>

#include "base/coding.h"
#include "base/hash.h"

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

enum varve_status stress_value(const struct stress_model *model, uint32_t slot, uint32_t version,
                               struct buf *value)
{
    uint64_t random = hash_mix(model->seed ^ hash_mix((uint64_t)slot << 32 | version));
    size_t size = random % LARGE_EVERY == 0 ? random % LARGE_BYTES : random % SMALL_BYTES;
    buf_clear(value);
    enum varve_status status = buf_reserve(value, size + sizeof random);
    for (; status == VARVE_OK && value->size < size; value->size += sizeof random) {
        random = hash_mix(random + 1);
        memcpy(value->data + value->size, &random, sizeof random);
    }
    value->size = status == VARVE_OK ? size : 0;
    return status;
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

static bool has_version(struct stress_model *model, uint32_t slot, uint32_t version,
                        struct varve_slice found, struct buf *scratch)
{
    if (stress_value(model, slot, version, scratch) != VARVE_OK)
        stress_fail(model, "out of memory");
    return varve_slice_compare(found, buf_slice(scratch)) == 0;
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

static enum varve_status check_item(void *context, const struct varve_client_item *item)
{
    struct range_check *check = context;
    struct stress_model *model = check->model;
    char text[STRESS_KEY_BYTES] = "";
    unsigned slot = 0;
    memcpy(text, item->key.data, item->key.size < sizeof text ? item->key.size : sizeof text - 1);
    if (sscanf(text, "varve-stress/%*16x/%10u", &slot) != 1 || slot >= model->keys) {
        stress_fail(model, "a scan returned a key that was never written: %.*s",
                    (int)item->key.size, (const char *)item->key.data);
        return VARVE_END;
    }
    check_gap(check, slot);
    if (check->at != slot || slot == check->end) {
        stress_fail(model, "a scan returned key %u twice, out of order or out of bounds", slot);
        return VARVE_END;
    }
    advance(check);
    if (check->scan.interrupt != NULL)
        check->scan.interrupt(check->scan.context);
    check->scan.interrupt = NULL;
    if (!is_checked(check, slot))
        return VARVE_OK;
    atomic_fetch_add(&model->checks, 1);
    uint32_t version = check->versions[slot - check->scan.from];
    if (version == 0 || !has_version(model, slot, version, item->value, &check->scratch))
        stress_fail(model, "a scan returned a wrong value for key %u: %zu bytes, not version %u",
                    slot, item->value.size, version);
    return atomic_load(&model->has_failed) ? VARVE_END : VARVE_OK;
}

void stress_check_range(struct stress_model *model, struct store *store,
                        const struct stress_scan *scan)
{
    const uint32_t from = scan->from, to = scan->to;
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
    for (uint32_t slot = from; slot < to; slot++)
        if (is_checked(&check, slot))
            check.versions[slot - from] = model->slots[slot].current;
    enum varve_status status = STORE_CALL(store, range, &range, check_item, &check, NULL);
    if (status == VARVE_OK)
        check_gap(&check, check.end);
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

/*
 * Returns 1 if the pending write of this slot was applied, 0 if it was not, and -1 if the get fails
 * or returns neither the old nor the new value.
 */
static int find_outcome(struct stress_model *model, struct store *store, uint32_t slot,
                        struct buf *scratch)
{
    const struct stress_slot *at = &model->slots[slot];
    char text[STRESS_KEY_BYTES];
    struct varve_slice value = {0};
    enum varve_status status = STORE_CALL(store, get, stress_key(model, slot, text), &value, NULL);

    /* Version 0 stands for an absent key. */
    if (status == VARVE_NOT_FOUND && at->next == 0)
        return 1;
    if (status == VARVE_NOT_FOUND)
        return at->current == 0 ? 0 : -1;
    if (status != VARVE_OK)
        return -1;
    if (at->next != 0 && has_version(model, slot, at->next, value, scratch))
        return 1;
    return at->current != 0 && has_version(model, slot, at->current, value, scratch) ? 0 : -1;
}

void stress_resolve(struct stress_model *model, struct store *store)
{
    struct buf scratch = {0};
    uint64_t revision = 0;
    atomic_store(&model->increments, stress_check_counter(model, store, &revision));
    for (uint32_t w = 0; w < model->workers; w++) {
        uint32_t count = model->pending[w].count;
        int outcome = -2; /* find_outcome's result for the whole batch; -2 while unknown */
        for (uint32_t i = 0; i < count; i++) {
            uint32_t slot = model->pending[w].slots[i];
            struct stress_slot *at = &model->slots[slot];
            if (at->next == at->current) /* deleting an absent key has no visible effect */
                continue;
            int one = find_outcome(model, store, slot, &scratch);
            if (one < 0 || (outcome >= 0 && one != outcome))
                stress_fail(model, "after a kill, key %u has %s", slot,
                            one < 0 ? "neither its value before the last write nor the one after it"
                                    : "a different outcome than the rest of its batch");
            outcome = one;
        }
        for (uint32_t i = 0; i < count; i++) {
            struct stress_slot *at = &model->slots[model->pending[w].slots[i]];
            at->current = at->next = outcome == 1 ? at->next : at->current;
        }
        model->pending[w].count = 0;
    }
    buf_deinit(&scratch);
}
