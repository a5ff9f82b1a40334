/* The scanner's search for the end of a string. fuzz_scanner.c compares all of it with jansson. */
#include "json/scanner.h"

#include "base/slice.h"
#include "support.h"

static const struct string_case {
    const char *name, *ending;
} endings[] = {
    {"no escape", "\""},
    {"escaped quote", "\\\"x\""},
    {"escaped backslash", "\\\\\""},
    {"escaped backslash and quote", "\\\\\\\"\""},
};

/* Short and long strings are searched differently, and so are those near the end of the text. */
TEST_EACH(string_ends_at_first_unescaped_quote, row, endings)
{
    enum { LENGTH_MAX = 70 }; /* more than twice that of a short string */
    for (int before = 0; before <= LENGTH_MAX; before++) {
        for (int after = 0; after <= LENGTH_MAX; after++) {
            [[gnu::cleanup(buf_deinit)]] struct buf text = {};
            must_ok(buf_append_format(&text, "\"%*s%s", before, "", row->ending));
            const size_t string_bytes = text.size;
            must_ok(buf_append_format(&text, "%*s", after, after > 0 ? "\"" : ""));

            struct scanner scanner = scanner_of(buf_slice(&text));
            struct varve_slice string = {};
            ck_assert(scanner_take_value(&scanner, &string));

            ck_assert_uint_eq(string.size, string_bytes);
        }
    }
}
