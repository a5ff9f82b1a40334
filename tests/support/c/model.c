/* A sorted array of pointers: too slow for millions of keys, but simple enough to be correct. */
#include "model.h"

#include <stdlib.h>
#include <string.h>

#include "must.h"

#define CAPACITY_MIN 16

/* The key and the value follow the entry in the same allocation. */
static struct model_entry *entry_new(struct varve_slice key, struct varve_slice value,
                                     uint64_t revision)
{
    struct model_entry *entry = must_calloc(1, sizeof *entry + key.size + value.size);
    uint8_t *bytes = (uint8_t *)(entry + 1);
    if (key.size != 0)
        memcpy(bytes, key.data, key.size);
    if (value.size != 0)
        memcpy(bytes + key.size, value.data, value.size);
    entry->key = varve_slice_of(bytes, key.size);
    entry->value = varve_slice_of(bytes + key.size, value.size);
    entry->revision = revision;
    return entry;
}

void model_deinit(struct model *model)
{
    if (model == NULL)
        return;
    for (size_t i = 0; i < model->count; i++)
        free(model->entries[i]);
    free(model->entries);
    *model = (struct model){0};
}

size_t model_seek(const struct model *model, struct varve_slice key)
{
    size_t low = 0;
    size_t high = model->count;
    while (low < high) {
        size_t middle = low + (high - low) / 2;
        if (varve_slice_compare(model->entries[middle]->key, key) < 0)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

static bool has_key_at(const struct model *model, size_t i, struct varve_slice key)
{
    return i < model->count && varve_slice_compare(model->entries[i]->key, key) == 0;
}

void model_put(struct model *model, struct varve_slice key, struct varve_slice value,
               uint64_t revision)
{
    struct model_entry *entry = entry_new(key, value, revision);
    size_t i = model_seek(model, key);
    if (has_key_at(model, i, key)) {
        free(model->entries[i]);
        model->entries[i] = entry;
        return;
    }
    if (model->count == model->capacity) {
        model->capacity = model->capacity == 0 ? CAPACITY_MIN : 2 * model->capacity;
        model->entries = must_realloc(model->entries, model->capacity, sizeof(void *));
    }
    memmove(&model->entries[i + 1], &model->entries[i], (model->count - i) * sizeof(void *));
    model->entries[i] = entry;
    model->count++;
}

void model_put_with(struct model *model, struct varve_slice key, struct varve_slice value,
                    uint64_t revision, struct varve_attributes attributes)
{
    model_put(model, key, value, revision);
    model->entries[model_seek(model, key)]->attributes = attributes;
}

void model_expire(struct model *model, uint64_t now_ms)
{
    size_t kept = 0;
    for (size_t i = 0; i < model->count; i++) {
        struct model_entry *entry = model->entries[i];
        if (entry->attributes.expires_at_ms != 0 && entry->attributes.expires_at_ms <= now_ms)
            free(entry);
        else
            model->entries[kept++] = entry;
    }
    model->count = kept;
}

void model_delete_range(struct model *model, struct varve_slice start, struct varve_slice end)
{
    const size_t from = model_seek(model, start);
    const size_t to = end.size > 0 ? model_seek(model, end) : model->count;
    if (from >= to)
        return;
    for (size_t i = from; i < to; i++)
        free(model->entries[i]);
    memmove(&model->entries[from], &model->entries[to], (model->count - to) * sizeof(void *));
    model->count -= to - from;
}

bool model_delete(struct model *model, struct varve_slice key)
{
    size_t i = model_seek(model, key);
    if (!has_key_at(model, i, key))
        return false;
    free(model->entries[i]);
    model->count--;
    memmove(&model->entries[i], &model->entries[i + 1], (model->count - i) * sizeof(void *));
    return true;
}

const struct model_entry *model_get(const struct model *model, struct varve_slice key)
{
    size_t i = model_seek(model, key);
    return has_key_at(model, i, key) ? model->entries[i] : NULL;
}

void model_clone(const struct model *model, struct model *ret)
{
    *ret = (struct model){.count = model->count, .capacity = model->count};
    if (model->count == 0)
        return;
    ret->entries = must_calloc(model->count, sizeof(void *));
    for (size_t i = 0; i < model->count; i++) {
        const struct model_entry *entry = model->entries[i];
        ret->entries[i] = entry_new(entry->key, entry->value, entry->revision);
        ret->entries[i]->attributes = entry->attributes;
    }
}

static bool entries_equal(const struct model *a, const struct model *b, bool revisions)
{
    if (a->count != b->count)
        return false;
    for (size_t i = 0; i < a->count; i++) {
        const struct model_entry *x = a->entries[i];
        const struct model_entry *y = b->entries[i];
        if (varve_slice_compare(x->key, y->key) != 0 ||
            varve_slice_compare(x->value, y->value) != 0 ||
            (revisions && x->revision != y->revision))
            return false;
    }
    return true;
}

bool model_equal(const struct model *a, const struct model *b)
{
    return entries_equal(a, b, /* revisions */ true);
}

bool model_equal_ignoring_revisions(const struct model *a, const struct model *b)
{
    return entries_equal(a, b, /* revisions */ false);
}

bool model_attributes_equal(const struct model *a, const struct model *b)
{
    for (size_t i = 0; i < a->count; i++)
        if (memcmp(&a->entries[i]->attributes, &b->entries[i]->attributes,
                   sizeof(struct varve_attributes)) != 0)
            return false;
    return true;
}
