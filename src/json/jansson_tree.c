/* This file handles what jansson leaves to its callers: NUL bytes, large numbers, and text that is
 * not UTF-8. */
#include "json/jansson_tree.h"

#include <assert.h>
#include <math.h>
#include <stdio.h>
#include <string.h>

#include "base/minmax.h"
#include "base/text/log_escape.h"
#include "base/text/utf8.h"
#include "json/base64.h"
#include "json/limits.h"
#include "json/scanner.h"

/* \u0000 and values that are no objects are allowed, because callers explain those better. */
#define PARSE_FLAGS (JSON_REJECT_DUPLICATES | JSON_ALLOW_NUL | JSON_DECODE_ANY)
#define WRITE_FLAGS (JSON_COMPACT | JSON_ENCODE_ANY | JSON_REAL_PRECISION(15))
#define REPLACEMENT_CHARACTER "\xef\xbf\xbd" /* U+FFFD */

/* Parsing */

/* What jansson reads in turn: the text before the hole, "null", and the text after the hole. */
struct parser_input {
    struct varve_slice parts[3];
};

static json_t *input_load(struct parser_input input, size_t flags, json_error_t *ret_error)
{
    return tree_load_parts(input.parts, ARRAY_COUNT(input.parts), flags, ret_error);
}

/* Truncates the input after LIMIT_TREE_VALUES values, which bounds the memory of its tree. Returns
 * whether anything is left out. */
static bool input_truncate(struct parser_input *input)
{
    size_t budget = LIMIT_TREE_VALUES;
    bool is_truncated = false;

    /* A text cannot have more values than bytes, so most need not be counted. */
    if (input->parts[0].size + input->parts[2].size <= budget)
        return false;
    for (size_t i = 0; i < ARRAY_COUNT(input->parts); i++) {
        struct varve_slice *part = &input->parts[i];
        const size_t size = part->size;
        if (is_truncated) /* in an earlier part */
            part->size = 0;
        else if (size > 0)
            *part = scanner_cut_after_values(*part, &budget);
        is_truncated |= part->size < size;
    }
    return is_truncated;
}

/* Refuses a text that has too many values for a tree, and no error among the first of them. */
static enum varve_status refuse_large(struct varve_slice text, struct syntax_error *ret_error)
{
    const uint8_t *at = NULL;
    const enum varve_status status = scanner_check(text, /* depth */ 0, &at);
    if (status == VARVE_NO_MEMORY)
        return status;

    if (status == VARVE_INVALID)
        *ret_error = (struct syntax_error){at, json_error_invalid_syntax,
                                           "invalid JSON, or an object with a duplicate key"};
    else
        *ret_error =
            (struct syntax_error){text.data, json_error_invalid_syntax,
                                  "too many fields or elements; data belongs in \"value\""};
    return status_raise(VARVE_INVALID);
}

/* Repairs an object that was parsed with all integers as reals, because one has overflowed. Parses
 * each real member again from `text`, so that those that fit into 64 bits are integers again.
 * jansson keeps the members in the order of `text`. Returns false if memory runs out. */
static bool restore_integers(json_t *object, struct varve_slice text)
{
    struct scanner scanner = scanner_of(text);
    struct varve_slice name, value;
    for (void *at = json_object_iter(object);
         at != NULL && scanner_take_member(&scanner, &name, &value);
         at = json_object_iter_next(object, at)) {
        if (!json_is_real(json_object_iter_value(at)))
            continue;
        json_error_t error;
        json_t *exact = tree_load(value, PARSE_FLAGS, &error);
        if (exact != NULL)
            json_object_iter_set_new(object, at, exact);
        else if (tree_ran_out_of_memory(&error))
            return false;
    }
    return true;
}

enum varve_status tree_parse(struct varve_slice text, struct varve_slice hole, json_t **ret_tree,
                             struct syntax_error *ret_error)
{
    struct parser_input input = {{text}};
    if (hole.size > 0) {
        assert(hole.data >= text.data && hole.data + hole.size <= text.data + text.size);
        input.parts[0].size = (size_t)(hole.data - text.data);
        input.parts[1] = varve_slice_str("null");
        input.parts[2] = slice_skip(text, input.parts[0].size + hole.size);
    }

    /* jansson overlooks a NUL byte after a number or a literal. */
    for (size_t i = 0; i < ARRAY_COUNT(input.parts); i++) {
        const struct varve_slice part = input.parts[i];
        const uint8_t *nul = part.size > 0 ? memchr(part.data, 0, part.size) : NULL;
        if (nul != NULL) {
            *ret_error =
                (struct syntax_error){nul, json_error_null_character, "unexpected NUL character"};
            return status_raise(VARVE_INVALID);
        }
    }

    json_error_t error = {0};
    struct parser_input bounded = input;
    const bool is_truncated = input_truncate(&bounded);
    *ret_tree = input_load(bounded, PARSE_FLAGS, &error);

    /* An integer beyond 64 bits is valid JSON, but jansson accepts it only as a real. */
    if (*ret_tree == NULL && json_error_code(&error) == json_error_numeric_overflow) {
        *ret_tree = input_load(bounded, PARSE_FLAGS | JSON_DECODE_INT_AS_REAL, &error);
        if (!restore_integers(*ret_tree, text)) {
            json_decref(*ret_tree);
            *ret_tree = NULL;
            return status_raise(VARVE_NO_MEMORY);
        }
    }

    /* jansson has found no error before the truncation, so the text is refused for its size. */
    if (is_truncated &&
        (*ret_tree != NULL || json_error_code(&error) == json_error_premature_end_of_input)) {
        json_decref(*ret_tree);
        *ret_tree = NULL;
        return refuse_large(text, ret_error);
    }
    if (*ret_tree != NULL)
        return VARVE_OK;

    if (tree_ran_out_of_memory(&error))
        return status_raise(VARVE_NO_MEMORY);

    /* Convert jansson's position to one in `text`. If it lies after the hole, jansson has counted
     * the bytes of "null" instead of those of the hole. */
    size_t offset = error.position > 0 ? (size_t)error.position - 1 : 0;
    if (offset + 1 >= input.parts[0].size + input.parts[1].size)
        offset = offset + hole.size - input.parts[1].size;
    ret_error->at = slice_skip(text, (size_t)min_u64(offset, text.size)).data;
    ret_error->code = json_error_code(&error);

    /* The usual cause of a line break in a string is the program base64, which wraps its lines. */
    const bool is_line_break =
        slice_begins(varve_slice_str(error.text), varve_slice_str("unexpected newline"));
    snprintf(ret_error->detail, sizeof ret_error->detail, "%s",
             is_line_break ? "a string cannot contain a line break; write \\n, or use base64 -w0"
                           : error.text);
    return status_raise(VARVE_INVALID);
}

/* Building */

json_t *tree_uint(uint64_t number)
{
    return json_integer((json_int_t)min_u64(number, INT64_MAX));
}

json_t *tree_id(uint64_t id)
{
    return json_sprintf("%016" PRIx64, id);
}

json_t *tree_real(double number)
{
    if (!isfinite(number))
        return json_null();
    const bool is_whole = fabs(number) < 1e15 && (double)(json_int_t)number == number;
    return is_whole ? json_integer((json_int_t)number) : json_real(number);
}

/* Turns `text` into a JSON string, and frees it. Returns NULL if `status`, the result of building
 * the text, is a failure. */
static json_t *string_of(struct buf *text, enum varve_status status)
{
    const char *data = text->size > 0 ? (const char *)text->data : "";
    json_t *string = status == VARVE_OK ? json_stringn(data, text->size) : NULL;
    buf_deinit(text);
    return string;
}

json_t *tree_bytes(struct varve_slice bytes)
{
    struct buf text = {0};
    enum varve_status status = VARVE_OK;
    while (status == VARVE_OK && bytes.size > 0) {
        const size_t size = utf8_char_size(bytes); /* 0: not UTF-8 */
        if (size > 0)
            status = buf_append(&text, bytes.data, size);
        else
            status = buf_append_slice(&text, varve_slice_str(REPLACEMENT_CHARACTER));
        bytes = slice_skip(bytes, max_u64(size, 1));
    }
    return string_of(&text, status);
}

json_t *tree_text(const char *text)
{
    return tree_bytes(varve_slice_str(text));
}

json_t *tree_base64url(struct varve_slice bytes)
{
    struct buf text = {0};
    return string_of(&text, base64url_encode(bytes, &text));
}

void tree_set(json_t **object, const char *name, json_t *value)
{
    if (json_object_set_new(*object, name, value) != 0) {
        json_decref(*object);
        *object = NULL;
    }
}

void tree_append(json_t **array, json_t *value)
{
    if (json_array_append_new(*array, value) != 0) {
        json_decref(*array);
        *array = NULL;
    }
}

/* Writing */

struct output {
    struct buf *text;
    enum varve_status status; /* jansson ignores a failure while it writes the name of a member */
};

/* Appends a piece of jansson's output, which consists of whole characters, to the buffer. jansson
 * escapes only ASCII, so longer characters that could mislead a terminal are escaped here. Returns
 * -1 if there is no memory. */
static int output_write(const char *data, size_t size, void *context)
{
    struct output *output = context;
    struct varve_slice rest = varve_slice_of(data, size);
    while (output->status == VARVE_OK && rest.size > 0) {
        char escaped[sizeof "\\uNNNN\\uNNNN"];
        struct varve_slice character =
            varve_slice_of(rest.data, (size_t)max_u64(utf8_char_size(rest), 1));
        rest = slice_skip(rest, character.size);
        if (character.size > 1)
            character = varve_slice_of(
                escaped, escape_write(escaped, sizeof escaped, character, ESCAPE_JSON));
        output->status = buf_append_slice(output->text, character);
    }
    return output->status == VARVE_OK ? 0 : -1;
}

enum varve_status tree_write(json_t *tree, struct buf *out)
{
    struct output output = {.text = out};
    const bool is_written =
        tree != NULL && json_dump_callback(tree, output_write, &output, WRITE_FLAGS) == 0;
    json_decref(tree);
    return is_written ? output.status : status_raise(VARVE_NO_MEMORY);
}
