/*
 * One pass over the patch puts the fields of all its nested objects into one hash table, keyed by
 * the enclosing field and the unescaped name. One pass over the target then looks up each name. It
 * copies a field that the patch doesn't have, and descends only where both sides have an object.
 * Neither pass skips a value and then enters it, so deep nesting costs nothing extra. The hash has
 * a random secret, so a client can't choose names that collide.
 *
 * Both texts are valid, so the scanner can't fail, and LIMIT_JSON_DEPTH bounds the recursion. Each
 * byte of the result stands for a different byte of the target or the patch, so their sizes add up
 * to enough room for it.
 */
#include "json/merge_patch.h"

#include <stdint.h>
#include <stdlib.h>

#include "base/hash.h"
#include "base/slice.h"
#include "json/scanner.h"

#define NO_FIELD 0u /* the index of the whole patch, which has no name and so is never found */

/* A field of the patch. The fields are stored in the order of the text. */
struct patch_field {
    struct varve_slice name;  /* with its quotes */
    struct varve_slice value; /* empty for an object, whose fields follow this one */
    uint32_t parent;          /* the index of the enclosing field */
    uint32_t end;             /* the index after the last field inside this one */
    uint32_t next_in_bucket;
    bool is_in_target;
};

struct merge {
    struct patch_field *fields; /* owned */
    uint32_t field_count;
    uint32_t *buckets; /* owned: the index of the first field in each */
    size_t bucket_count;
    struct buf unescaped; /* scratch memory for one name */
    uint8_t *out;         /* where the next byte of the result goes */
};

/* Returns an upper bound for the number of struct patch_field that the patch needs. */
static size_t count_fields(struct varve_slice patch)
{
    size_t count = 1; /* the whole patch */
    (void)scanner_count_fields(patch, /* depth */ 0, &count);
    return count;
}

size_t merge_patch_memory_bytes(struct varve_slice target, struct varve_slice patch)
{
    return target.size + patch.size +
           count_fields(patch) * (sizeof(struct patch_field) + sizeof(uint32_t));
}

static uint32_t *bucket_of(const struct merge *merge, uint32_t parent, struct varve_slice name)
{
    return &merge->buckets[hash_mix(hash_for_table(name) + parent) % merge->bucket_count];
}

/* Takes the value of the field `index` from `patch`, and adds the fields inside it to the table. */
static enum varve_status index_value(struct merge *merge, uint32_t index, struct scanner *patch)
{
    struct patch_field *field = &merge->fields[index];
    if (scanner_is_next(patch, '{')) {
        for (struct varve_slice quoted, name; scanner_take_name(patch, &quoted);) {
            RETURN_UNLESS_OK(scanner_unquote(quoted, &merge->unescaped, &name));
            uint32_t *bucket = bucket_of(merge, index, name);
            const uint32_t child = merge->field_count++;
            merge->fields[child] =
                (struct patch_field){.name = quoted, .parent = index, .next_in_bucket = *bucket};
            *bucket = child;
            RETURN_UNLESS_OK(index_value(merge, child, patch));
        }
        (void)scanner_take(patch, '}');
    } else {
        (void)scanner_take_value(patch, &field->value);
    }
    field->end = merge->field_count;
    return VARVE_OK;
}

/* Finds the field of the patch that is directly inside `parent` and has the name `quoted`. Sets
 * `*ret_index` to NO_FIELD if there is none. */
static enum varve_status find_field(struct merge *merge, uint32_t parent, struct varve_slice quoted,
                                    uint32_t *ret_index)
{
    struct varve_slice name;
    const enum varve_status status = scanner_unquote(quoted, &merge->unescaped, &name);
    *ret_index = NO_FIELD;
    if (status == VARVE_INVALID) /* the name has a lone surrogate, which a patch can't have */
        return VARVE_OK;
    RETURN_UNLESS_OK(status);

    uint32_t index = *bucket_of(merge, parent, name);
    while (index != NO_FIELD && (merge->fields[index].parent != parent ||
                                 !scanner_string_is(merge->fields[index].name, name)))
        index = merge->fields[index].next_in_bucket;
    *ret_index = index;
    return VARVE_OK;
}

static bool is_removal(const struct patch_field *field)
{
    return slice_is(field->value, "null");
}

static void skip_value(struct scanner *scanner)
{
    struct varve_slice unused;
    (void)scanner_take_value(scanner, &unused);
}

static void copy_out(struct merge *merge, const uint8_t *from, const uint8_t *to)
{
    merge->out = slice_copy(merge->out, varve_slice_of(from, (size_t)(to - from)));
}

static enum varve_status merge_value(struct merge *merge, uint32_t index, struct scanner *target);

/* Writes the fields directly inside `parent` that the target's object doesn't have. `is_first` is
 * true if the result's object has no field yet. */
static enum varve_status add_new_fields(struct merge *merge, uint32_t parent, bool is_first)
{
    for (uint32_t i = parent + 1; i < merge->fields[parent].end; i = merge->fields[i].end) {
        const struct patch_field *field = &merge->fields[i];
        if (field->is_in_target || is_removal(field))
            continue;

        if (!is_first)
            *merge->out++ = ',';
        is_first = false;
        merge->out = slice_copy(merge->out, field->name);
        *merge->out++ = ':';
        struct scanner absent = scanner_of(varve_slice_str("{}"));
        RETURN_UNLESS_OK(merge_value(merge, i, &absent));
    }
    return VARVE_OK;
}

/* Takes the object that `target` is at, and writes it with the changes inside `parent`. */
static enum varve_status merge_object(struct merge *merge, uint32_t parent, struct scanner *target)
{
    const uint8_t *brace = target->at++;
    scanner_skip_blanks(target);
    copy_out(merge, brace, target->at);

    /* A field is copied or removed together with the comma and the white space before it. */
    bool is_first = true;
    const uint8_t *gap = target->at;
    for (; !scanner_take(target, '}'); gap = target->at) {
        struct varve_slice name = {0};
        uint32_t index = NO_FIELD;
        (void)scanner_take(target, ',');
        (void)scanner_take_value(target, &name);
        (void)scanner_take(target, ':');
        scanner_skip_blanks(target);
        RETURN_UNLESS_OK(find_field(merge, parent, name, &index));

        const bool is_removed = index != NO_FIELD && is_removal(&merge->fields[index]);
        if (index == NO_FIELD || is_removed)
            skip_value(target);
        if (is_removed)
            continue;

        copy_out(merge, is_first ? name.data : gap, target->at);
        is_first = false;
        if (index != NO_FIELD) {
            merge->fields[index].is_in_target = true;
            RETURN_UNLESS_OK(merge_value(merge, index, target));
        }
    }

    RETURN_UNLESS_OK(add_new_fields(merge, parent, is_first));
    copy_out(merge, gap, target->at);
    return VARVE_OK;
}

/* Takes the value that `target` is at, and writes what the patch's field `index` makes of it. */
static enum varve_status merge_value(struct merge *merge, uint32_t index, struct scanner *target)
{
    const struct varve_slice replacement = merge->fields[index].value;
    if (replacement.size == 0 && scanner_is_next(target, '{'))
        return merge_object(merge, index, target);

    skip_value(target);
    if (replacement.size > 0) {
        merge->out += scanner_compact(replacement, merge->out);
        return VARVE_OK;
    }

    /* An object can't just be copied from the patch, because its nulls have to be dropped. */
    struct scanner empty = scanner_of(varve_slice_str("{}"));
    return merge_object(merge, index, &empty);
}

static enum varve_status merge_texts(struct merge *merge, struct varve_slice target,
                                     struct varve_slice patch, struct buf *out)
{
    struct scanner rest = scanner_of(patch);
    RETURN_UNLESS_OK(index_value(merge, /* index */ 0, &rest));

    buf_clear(out);
    RETURN_UNLESS_OK(buf_reserve(out, target.size + patch.size));
    merge->out = out->data;
    rest = scanner_of(target);
    scanner_skip_blanks(&rest);
    copy_out(merge, target.data, rest.at);
    RETURN_UNLESS_OK(merge_value(merge, /* index */ 0, &rest));
    copy_out(merge, rest.at, rest.end);
    out->size = (size_t)(merge->out - out->data);
    return VARVE_OK;
}

enum varve_status merge_patch_apply(struct varve_slice target, struct varve_slice patch,
                                    struct buf *out)
{
    const uint8_t *mistake = NULL;
    if (target.size == 0)
        return VARVE_INVALID;
    RETURN_UNLESS_OK(scanner_check_grammar(target, &mistake));

    const size_t count = count_fields(patch);
    struct merge merge = {
        .fields = calloc(count, sizeof *merge.fields),
        .field_count = 1,
        .buckets = calloc(count, sizeof *merge.buckets),
        .bucket_count = count,
    };
    const enum varve_status status = merge.fields != NULL && merge.buckets != NULL
                                         ? merge_texts(&merge, target, patch, out)
                                         : status_raise(VARVE_NO_MEMORY);
    free(merge.fields);
    free(merge.buckets);
    buf_deinit(&merge.unescaped);
    return status;
}
