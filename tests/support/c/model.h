/*
 * tests/support/c/model.h: a model of a store: a sorted map from keys to values and revisions. Not
 * thread safe. Aborts the program when out of memory.
 */
#ifndef TESTS_SUPPORT_C_MODEL_H
#define TESTS_SUPPORT_C_MODEL_H

#include <stddef.h>
#include <stdint.h>

#include <varve/attributes.h>
#include <varve/slice.h>

struct model_entry {
    struct varve_slice key, value; /* owned by the model */
    uint64_t revision;
    struct varve_attributes attributes; /* zeroed, unless model_put_with has set them */
};

/* A zeroed struct is an empty model. `entries` is sorted by key and can be iterated directly. */
struct model {
    struct model_entry **entries;
    size_t count, capacity;
};

/* Frees all entries. */
void model_deinit(struct model *model);

/* Adds or replaces an entry. Copies key and value. */
void model_put(struct model *model, struct varve_slice key, struct varve_slice value,
               uint64_t revision);
/* Like model_put, with attributes. */
void model_put_with(struct model *model, struct varve_slice key, struct varve_slice value,
                    uint64_t revision, struct varve_attributes attributes);
/* Removes the entries that have expired at this time. */
void model_expire(struct model *model, uint64_t now_ms);
/* Deletes the keys from `start` to before `end`. An empty bound is open. */
void model_delete_range(struct model *model, struct varve_slice start, struct varve_slice end);
/* Deletes the key. Returns false if it was missing. */
bool model_delete(struct model *model, struct varve_slice key);

/* NULL if the key is missing. Valid until that key changes. */
const struct model_entry *model_get(const struct model *model, struct varve_slice key);

/* The index of the first key >= `key`; `count` if there is none. */
size_t model_seek(const struct model *model, struct varve_slice key);

/* Copies the model into `ret`, which must be empty. */
void model_clone(const struct model *model, struct model *ret);

/* True if both have the same keys, values and revisions. */
bool model_equal(const struct model *a, const struct model *b);
/* True if both have the same keys and values. */
bool model_equal_ignoring_revisions(const struct model *a, const struct model *b);
/* True if each key has the same attributes in both. The models must have the same keys. */
bool model_attributes_equal(const struct model *a, const struct model *b);

#endif
