/*
 * A batch may be large, so the scanner reads its operations, and jansson only explains their
 * errors. Their keys and values are copied into one buffer. Decoded text is never longer than its
 * JSON, so a buffer of the body's size is never reallocated and slices into it stay valid.
 */
#include "json/batch.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include <varve/batch.h>

#include "base/slice.h"
#include "base/text/decimal.h"
#include "json/base64.h"
#include "json/limits.h"

#define OP_POINTER_BYTES 32u

static void write_op_pointer(size_t index, char ret_pointer[OP_POINTER_BYTES])
{
    static const char parent[] = "/ops/";
    memcpy(ret_pointer, parent, sizeof parent - 1);
    size_t size = digits_write(index, ret_pointer + sizeof parent - 1);
    ret_pointer[sizeof parent - 1 + size] = '\0';
}

void batch_ops_deinit(struct batch_ops *batch)
{
    free(batch->ops);
    free(batch->encodings);
    buf_deinit(&batch->decoded);
    *batch = (struct batch_ops){0};
}

/* Where the operations are in the body. */
struct op_list {
    struct scanner cursor; /* at the next operation to read */
    bool in_lines;         /* one operation per line; false: the elements of an array */
    size_t count;
};

static bool take_line(struct scanner *cursor, struct varve_slice *ret_text)
{
    if (cursor->at == cursor->end)
        return false;
    size_t rest = (size_t)(cursor->end - cursor->at);
    const uint8_t *feed = memchr(cursor->at, '\n', rest);
    size_t size = feed != NULL ? (size_t)(feed - cursor->at) : rest;
    *ret_text = varve_slice_of(cursor->at, size);
    cursor->at = feed != NULL ? feed + 1 : cursor->end;
    return true;
}

/* Counts the elements of `array`, and points `ret_list` at the first. Returns false unless it is a
 * list of values with commas between them, in square brackets. */
static bool find_elements(struct varve_slice array, struct op_list *ret_list)
{
    struct scanner scanner = scanner_of(array);
    if (!scanner_take(&scanner, '['))
        return false;

    struct op_list list = {.cursor = scanner};
    for (struct varve_slice text; !scanner_take(&scanner, ']'); list.count++) {
        if ((list.count > 0 && !scanner_take(&scanner, ',')) ||
            !scanner_take_value(&scanner, &text))
            return false;
    }
    if (!scanner_is_at_end(&scanner))
        return false;
    *ret_list = list;
    return true;
}

#define LINES_HINT "; to send one operation per line, use application/x-ndjson"

static bool is_outer_member(struct varve_slice name)
{
    return slice_is(name, "ops");
}

/* Checks that the body's outer object has only the member "ops", an array that is not empty. `list`
 * is NULL if it is no array. Errors are recorded in `validator`. */
static void check_outer_members(struct validator *validator, json_t *root,
                                const struct op_list *list)
{
    const char *name;
    json_t *value;
    json_object_foreach(root, name, value)
    {
        /* Such a name suggests that the client did not wrap its operations in "ops". */
        const bool is_of_operation =
            strcmp(name, "op") == 0 || strcmp(name, "key") == 0 || strcmp(name, "key64") == 0;
        if (!is_outer_member(varve_slice_str(name)))
            validator_report_unknown(validator, "", name, is_of_operation ? LINES_HINT : "");
    }

    if (json_object_get(root, "ops") == NULL)
        validator_report(validator, "", NULL, "the field \"ops\" is missing");
    else if (list == NULL)
        validator_report(validator, "", "ops", "\"ops\" is not an array");
    else if (list->count == 0)
        validator_report(validator, "", "ops", "\"ops\" is empty");
}

/* Finds and counts the operations of a body {"ops":[…]}, without parsing them yet, and checks the
 * text around them. Errors about members are only recorded in `validator`. */
static enum varve_status find_ops(struct validator *validator, struct op_list *list)
{
    struct scanner scanner = scanner_of(validator->body);
    RETURN_UNLESS_OK(validator_check_shape(validator, validator->body));
    if (!scanner_is_next(&scanner, '{'))
        return validator_stop(validator, BODY_FAULT_SYNTAX,
                              "the body is not an object like {\"ops\":[...]}");

    /* jansson parses the body without the array. If the scanner cannot split the array into its
     * elements, jansson gets the whole body and says what is wrong. */
    const struct varve_slice ops = scanner_find_member(validator->body, "ops");
    const bool is_array = ops.size > 0 && find_elements(ops, list);
    json_t *root = NULL;
    struct syntax_error error;
    const enum varve_status status =
        tree_parse(validator->body, is_array ? ops : (struct varve_slice){0}, &root, &error);

    /* Two mistakes get better messages than jansson's: a body that is NDJSON, and a syntax error
     * inside a member that is unknown anyway. */
    if (status == VARVE_INVALID && error.code == json_error_end_of_input_expected &&
        *error.at == '{')
        return validator_refuse(validator, error.at,
                                "there is another object after the first" LINES_HINT);
    if (status == VARVE_INVALID &&
        validator_blame_unknown(validator, "", validator->body, &error, is_outer_member,
                                /* includes_value */ true))
        return status;

    if (status == VARVE_OK)
        check_outer_members(validator, root, is_array ? list : NULL);
    json_decref(root);
    return validator_check_syntax(validator, status, &error);
}

/* Returns whether `line` is the trailer of an exported stream: its first member is "count". */
static bool is_stream_end(struct varve_slice line)
{
    struct scanner cursor = scanner_of(line);
    struct varve_slice name = {0};
    return scanner_take(&cursor, '{') && scanner_take_value(&cursor, &name) &&
           slice_is(name, "\"count\"");
}

static bool is_trailer_member(const char *name)
{
    static const char *const names[] = {"count", "revision", "truncated", "next_cursor", "damaged"};
    for (size_t i = 0; i < ARRAY_COUNT(names); i++) {
        if (strcmp(name, names[i]) == 0)
            return true;
    }
    return false;
}

/*
 * Parses the trailer of an exported stream, which follows `count` lines. Reports an error if
 * "limit" truncated the export or if lines are missing, because a part would be mistaken for a full
 * copy.
 */
static enum varve_status check_stream_end(struct validator *validator, struct varve_slice line,
                                          const char *pointer, size_t count)
{
    json_t *end = NULL;
    validator->pointer = pointer;
    enum varve_status status = validator_check_shape(validator, line);
    if (status == VARVE_OK)
        status = validator_parse(validator, line, &end);
    validator->pointer = NULL;
    if (status != VARVE_OK)
        return status;

    const json_t *truncated = json_object_get(end, "truncated");
    const json_t *counted = json_object_get(end, "count");
    if (truncated != NULL && !json_is_false(truncated))
        validator_report(validator, pointer, "truncated",
                         "the stream is incomplete; export it without \"limit\"");
    else if (!json_is_number(counted) || json_number_value(counted) != (double)count)
        validator_report(validator, pointer, "count",
                         "the stream has %zu lines before this one; to import part of a stream, "
                         "omit its last line",
                         count);
    for (void *at = json_object_iter(end); at != NULL && !validator->full;
         at = json_object_iter_next(end, at)) {
        const char *name = json_object_iter_key(at);
        if (!is_trailer_member(name))
            validator_report_unknown(validator, pointer, name, "");
    }
    json_decref(end);
    return VARVE_OK;
}

/* Finds and counts the operations of an NDJSON body, one per line, without parsing them yet. The
 * last line feed may be missing. */
static enum varve_status find_lines(struct validator *validator, struct op_list *list)
{
    char pointer[OP_POINTER_BYTES];
    struct varve_slice text = {0};
    struct scanner cursor = scanner_of(validator->body);
    list->cursor = cursor;
    list->in_lines = true;
    while (take_line(&cursor, &text)) {
        write_op_pointer(list->count++, pointer);
        if (text_is_blank(text)) {
            validator->pointer = pointer;
            return validator_refuse(validator, text.data, "the line is blank");
        }
    }

    /* The last line of an export is a trailer with the number of lines, and no operation. */
    if (!is_stream_end(text))
        return VARVE_OK;
    list->count--;
    return check_stream_end(validator, text, pointer, list->count);
}

/* Parses the next operation of `list`, which is known to be there, into the batch. A line is
 * checked against the limits on nesting and fields now; for an array, the whole body has been. */
static enum varve_status read_op(struct operation_reader *reader, struct op_list *list,
                                 struct batch_ops *batch)
{
    struct varve_client_op *op = &batch->ops[batch->count];
    enum value_encoding *encoding = &batch->encodings[batch->count];
    if (!list->in_lines) {
        (void)scanner_take(&list->cursor, ',');
        return operation_read(reader, &list->cursor, op, encoding);
    }

    struct varve_slice text = {0};
    (void)take_line(&list->cursor, &text);
    RETURN_UNLESS_OK(validator_check_shape(reader->validator, text));
    struct scanner line = scanner_of(text);
    return operation_read(reader, &line, op, encoding);
}

static enum varve_status allocate_ops(struct validator *validator, const struct op_list *list,
                                      struct batch_ops *batch)
{
    if (list->count > LIMIT_BATCH_OPS)
        return validator_too_many(validator, "a batch", LIMIT_BATCH_OPS, list->count, "operations");

    batch->ops = calloc(list->count, sizeof *batch->ops);
    batch->encodings = calloc(list->count, sizeof *batch->encodings);
    if (batch->ops == NULL || batch->encodings == NULL ||
        buf_reserve(&batch->decoded, validator->body.size + BASE64_DECODE_SLACK) != VARVE_OK)
        return validator_out_of_memory(validator);
    return VARVE_OK;
}

/* Parses the operations of `list` into `batch`. Fails on a syntax error or a limit. Errors about
 * members are only recorded in `validator`, and parsing continues until its list is full. */
static enum varve_status read_ops(struct validator *validator, struct op_list *list,
                                  struct batch_ops *batch)
{
    char parent[OP_POINTER_BYTES];
    [[gnu::cleanup(operation_reader_deinit)]] struct operation_reader reader = {
        .validator = validator,
        .decoded = &batch->decoded,
        .parent = parent,
        .is_line = list->in_lines};
    size_t ranges = 0;
    RETURN_UNLESS_OK(allocate_ops(validator, list, batch));

    for (; batch->count < list->count && !validator->full; batch->count++) {
        write_op_pointer(batch->count, parent);
        RETURN_UNLESS_OK(read_op(&reader, list, batch));
        if (operation_has_range(operation_type_of(batch->ops[batch->count].kind)))
            ranges++;
    }

    if (ranges > VARVE_BATCH_RANGES_MAX)
        return validator_too_many(validator, "a batch", VARVE_BATCH_RANGES_MAX, ranges,
                                  "range deletions");
    return VARVE_OK;
}

enum varve_status batch_parse(struct varve_slice body, enum batch_form form, size_t value_bytes_max,
                              struct batch_ops *ret_ops, struct body_refusal *ret_refusal)
{
    struct validator validator = {.body = body, .value_bytes_max = value_bytes_max};
    struct batch_ops batch = {0};
    struct op_list list = {0};
    enum varve_status status = VARVE_OK;

    if (text_is_blank(body))
        status = validator_stop(&validator, BODY_FAULT_SYNTAX, "the body is empty");
    else
        status = validator_check_beginning(&validator);
    if (status == VARVE_OK)
        status = form == BATCH_LINES ? find_lines(&validator, &list) : find_ops(&validator, &list);
    if (status == VARVE_OK && list.count > 0)
        status = read_ops(&validator, &list, &batch);

    /* Errors about members do not end the parsing, so only the validator knows of them. */
    if (status == VARVE_OK && validator.status == VARVE_OK) {
        *ret_ops = batch;
        return VARVE_OK;
    }
    assert(validator.status != VARVE_OK); /* each failure is recorded there */
    batch_ops_deinit(&batch);
    *ret_refusal = validator.refusal;
    return validator.status;
}
