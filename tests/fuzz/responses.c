/* Checks the error responses of request parsers. */
#include "responses.h"

#include <jansson.h>
#include <stdio.h>

#include "must.h"

/* Parses integers as doubles: an unsigned length in a response may overflow jansson's integers. */
#define LOAD_FLAGS (JSON_REJECT_DUPLICATES | JSON_DECODE_INT_AS_REAL)

void expect_valid_problem(enum varve_status status, struct problem *problem)
{
    if (status != VARVE_OK) {
        struct buf body = {0};
        must(problem->detail[0] != 0 || problem->error_count > 0);
        must_ok(problem_encode(problem, varve_slice_str("id"), &body));
        json_error_t error = {0};
        json_t *json = json_loadb((const char *)body.data, body.size, LOAD_FLAGS, &error);
        if (json == NULL)
            fprintf(stderr, "%s in %.*s\n", error.text, (int)body.size, (const char *)body.data);
        must(json_is_object(json));
        json_decref(json);
        buf_deinit(&body);
    }
    problem_deinit(problem);
    *problem = (struct problem){0};
}
