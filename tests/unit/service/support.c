/* Shared by the unit tests of the service. */
#include "support.h"

void ck_bytes(struct varve_slice bytes, struct varve_slice expected)
{
    ck_assert_msg(varve_slice_compare(bytes, expected) == 0, "got \"%.*s\", expected \"%.*s\"",
                  (int)bytes.size, (const char *)bytes.data, (int)expected.size,
                  (const char *)expected.data);
}

void ck_text(struct varve_slice bytes, const char *expected)
{
    ck_bytes(bytes, varve_slice_str(expected));
}

void ck_problem(struct problem *problem, enum problem_code code, const char *word)
{
    ck_assert_msg(problem->code == code, "got %s (%s), expected %s",
                  problem_code_text(problem->code), problem->detail, problem_code_text(code));
    ck_assert_msg(problem->detail[0] != '\0', "%s without a detail", problem_code_text(code));
    if (word != NULL)
        ck_assert_msg(strstr(problem->detail, word) != NULL, "\"%s\" does not mention %s",
                      problem->detail, word);
    problem_deinit(problem);
}

uint8_t *exact_copy(struct varve_slice bytes, struct varve_slice *ret_copy)
{
    uint8_t *copy = malloc(bytes.size > 0 ? bytes.size : 1);
    ck_assert_ptr_nonnull(copy);
    if (bytes.size > 0)
        memcpy(copy, bytes.data, bytes.size);
    *ret_copy = varve_slice_of(copy, bytes.size);
    return copy;
}

void repeat(struct buf *out, const char *text, size_t count)
{
    enum varve_status status = VARVE_OK;
    for (; count > 0 && status == VARVE_OK; count--)
        status = buf_append(out, text, strlen(text));
    ck_ok(status);
}

size_t split_header_lines(const char *const *lines, struct header *ret_headers, size_t count_max)
{
    size_t count = 0;
    for (; lines[count] != NULL; count++) {
        ck_assert_uint_lt(count, count_max);
        const char *mark = strstr(lines[count], ": ");
        ck_assert_ptr_nonnull(mark);
        ret_headers[count].name = varve_slice_of(lines[count], (size_t)(mark - lines[count]));
        ret_headers[count].value = varve_slice_str(mark + strlen(": "));
    }
    return count;
}

struct fields read_fields(const struct header *headers, size_t count)
{
    struct fields fields = {0};
    struct problem problem = {0};
    ck_ok(fields_read(headers, count, &fields, &problem));
    return fields;
}
