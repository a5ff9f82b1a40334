/* Escaped text contains no line breaks or terminal controls, and cannot pass for other text. */
#include "base/text/log_escape.h"

#include <stdio.h>
#include <string.h>

#include "base/text/utf8.h"
#include "suite.h"
#include "utf8_encode.h"

static void expect_escaped(const char *text, enum escape_form form, const char *expected)
{
    char out[256];
    size_t size = escape_write(out, sizeof out, varve_slice_str(text), form);
    ck_assert_msg(size == strlen(expected) && memcmp(out, expected, size) == 0, "%.*s is not %s",
                  (int)size, out, expected);
}

static const struct escaping {
    const char *name, *text, *as_text, *as_field, *as_json;
} escapings[] = {
    {"visible characters and a space", "plain é😀", "plain é😀", "plain\\x20é😀", "plain é😀"},
    {"ASCII controls", "a\nb\x1b[2J\x7f", "a\\x0ab\\x1b[2J\\x7f", "a\\x0ab\\x1b[2J\\x7f",
     "a\\u000ab\\u001b[2J\\u007f"},
    {"backslash and quote", "\\\"", "\\x5c\"", "\\x5c\"", "\\u005c\\u0022"},
    {"bytes that are not UTF-8", "\xff\x9b", "\\xff\\x9b", "\\xff\\x9b", "\\u00ff\\u009b"},
    {"C1 controls", "\xc2\x9b\xc2\x85", "\\xc2\\x9b\\xc2\\x85", "\\xc2\\x9b\\xc2\\x85",
     "\\u009b\\u0085"},
    {"right-to-left override", "\xe2\x80\xae", "\\xe2\\x80\\xae", "\\xe2\\x80\\xae", "\\u202e"},
    {"language tag, which JSON writes as a surrogate pair", "\xf3\xa0\x80\x81",
     "\\xf3\\xa0\\x80\\x81", "\\xf3\\xa0\\x80\\x81", "\\udb40\\udc01"},
};

/* Text has \xNN for each escaped byte, a log field also escapes spaces, and JSON has \uNNNN. */
TEST_EACH(each_form_escapes_unsafe_characters_in_its_own_notation, escaping, escapings)
{
    expect_escaped(escaping->text, ESCAPE_TEXT, escaping->as_text);
    expect_escaped(escaping->text, ESCAPE_FIELD, escaping->as_field);
    expect_escaped(escaping->text, ESCAPE_JSON, escaping->as_json);
}

struct code_points {
    const char *name;
    uint32_t first, last;
};

static const struct code_points invisible_ranges[] = {
    {"C0 controls", 0, 0x1f},
    {"DEL and C1 controls", 0x7f, 0x9f},
    {"directional marks", 0x200e, 0x200f},
    {"separators, embeddings and overrides", 0x2028, 0x202e},
    {"directional isolates", 0x2066, 0x2069},
    {"byte order mark", 0xfeff, 0xfeff},
};

/* escape_plain_size returns 0 for a character that must be escaped. */
TEST_EACH(invisible_character_is_escaped_although_it_is_valid_utf8, range, invisible_ranges)
{
    for (uint32_t code = range->first; code <= range->last; code++) {
        uint8_t bytes[4];
        const struct varve_slice text = varve_slice_of(bytes, utf8_shortest_size(code));
        utf8_encode(code, text.size, bytes);

        ck_assert_uint_eq(utf8_char_size(text), text.size);
        ck_assert_msg(escape_plain_size(text) == 0, "U+%04X", code);
    }
}

static const struct code_points visible_ranges[] = {
    {"printable ASCII", 0x20, 0x7e},
    {"Latin before the soft hyphen", 0xa0, 0xac},
    {"Latin after the soft hyphen", 0xae, 0x17f},
    {"CJK ideographs", 0x4e00, 0x9fff},
    {"emoticons", 0x1f600, 0x1f64f},
    {"replacement character", 0xfffd, 0xfffd},
};

/* escape_plain_size returns the length of a character that can be shown as it is. */
TEST_EACH(visible_character_is_not_escaped, range, visible_ranges)
{
    for (uint32_t code = range->first; code <= range->last; code++) {
        uint8_t bytes[4];
        const struct varve_slice text = varve_slice_of(bytes, utf8_shortest_size(code));
        utf8_encode(code, text.size, bytes);

        ck_assert_msg(escape_plain_size(text) == text.size, "U+%04X", code);
    }
}

TEST(empty_text_has_no_plain_character)
{
    ck_assert_uint_eq(escape_plain_size(varve_slice_of(NULL, 0)), 0);
}

TEST(output_ends_before_the_first_character_that_does_not_fit_completely)
{
    const char text[] = "a\xe2\x80\xaeé"; /* the middle character is escaped */
    const size_t character_ends[] = {strlen("a"), strlen("a\\xe2\\x80\\xae"),
                                     strlen("a\\xe2\\x80\\xaeé")};
    const size_t whole_bytes = character_ends[COUNT_OF(character_ends) - 1];

    for (size_t room = 0; room <= whole_bytes + 1; room++) {
        char out[32];
        memset(out, 'x', sizeof out);
        const size_t written = escape_write(out, room, varve_slice_str(text), ESCAPE_TEXT);

        size_t last_end_that_fits = 0;
        for (size_t i = 0; i < COUNT_OF(character_ends) && character_ends[i] <= room; i++)
            last_end_that_fits = character_ends[i];
        ck_assert_uint_eq(written, last_end_that_fits);
        ck_assert_int_eq(out[room], 'x'); /* nothing is written beyond the room */
    }
}
