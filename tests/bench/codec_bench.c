/*
 * Parses a small request, once with varve's own JSON code and once with Jansson.
 * tests/bench/codecs.sh counts the instructions of each function named run_*.
 */
#include <stdlib.h>

#include <jansson.h>

#include "must.h"
#include "service/body/request_body.h"
#include "json/base64.h"
#include "json/validator.h"

#define ROUNDS 1000
#define VALUE_BYTES 100

static struct buf value, text, body, out;

/* Also checks the members and decodes the value, which run_parse_library does not. */
static void run_parse_own(void)
{
    static struct problem problem;
    struct lifetime lifetime = {0};
    must_ok(request_body_parse_put(buf_slice(&body), VALUE_BYTES, &out, &lifetime, &problem));
}

static void run_parse_library(void)
{
    json_t *object = json_loadb((char *)body.data, body.size, JSON_TEXT_FLAGS, NULL);
    must(object != NULL);
    json_decref(object);
}

int main(void)
{
    /* The pointers are volatile, so that the compiler inlines none of the functions. */
    static void (*volatile runs[])(void) = {run_parse_own, run_parse_library};
    for (uint8_t i = 0; i < VALUE_BYTES; i++)
        must_ok(buf_append_slice(&value, varve_slice_of(&i, 1)));
    must_ok(base64_encode(buf_slice(&value), &text));
    must_ok(buf_append_format(&body, "{\"value\":\"%.*s\"}", (int)text.size, (char *)text.data));
    for (size_t i = 0; i < sizeof runs / sizeof runs[0]; i++) {
        for (int round = 0; round < ROUNDS; round++) {
            buf_clear(&out);
            must_ok(buf_reserve(&out, 2 * VALUE_BYTES));
            runs[i]();
        }
    }
    return EXIT_SUCCESS;
}
