/* Parsing of values with quotes and comments, as users and programs write them. */
#include "service/config/value_quoting.h"

#include <stdio.h>

#include "service/config/config.h"
#include "support.h"

#define REFUSED NULL

/* Checks that the text is read as `wanted`, or else that it is REFUSED with a reason. */
static void ck_reads_as(const char *text, enum config_source source, const char *wanted)
{
    char value[CONFIG_VALUE_BYTES] = "", reason[CONFIG_REASON_BYTES] = "";
    bool taken = config_value_read(text, source, value, reason);
    if (wanted == REFUSED) {
        ck_assert_msg(!taken, "%s is parsed as %s", text, value);
        ck_assert_uint_gt(strlen(reason), 10); /* a real explanation */
        return;
    }
    ck_assert_msg(taken, "%s: %s", text, reason);
    ck_assert_str_eq(value, wanted);

    /* Every accepted value can be written in the file syntax and read back unchanged. */
    char written[CONFIG_WRITTEN_BYTES], back[CONFIG_VALUE_BYTES] = "";
    config_value_write(value, written);
    ck_assert_msg(config_value_read(written, CONFIG_FROM_FILE, back, reason), "%s: %s", written,
                  reason);
    ck_assert_str_eq(back, value);
}

/* Enclosing quotes are removed. What looks like the syntax of another tool is refused, because
 * taking it literally would silently give a wrong value, such as a directory named "~". */
TEST(values_are_read_alike_from_files_variables_and_flags)
{
    static const struct {
        const char *text, *value;
    } cases[] = {
        {"", ""},
        {"data", "data"},
        {"a b", "a b"},
        {"/srv/a#b", "/srv/a#b"},
        {"bob's", "bob's"},
        {"a=b", "a=b"},
        {"50%", "50%"},
        {"c$", "c$"},
        {"caf\xc3\xa9", "caf\xc3\xa9"},
        /* Quotes. Within single ones, everything is literal. */
        {"\"data\"", "data"},
        {"'data'", "data"},
        {"\"\"", ""},
        {"\"bob's\"", "bob's"},
        {"\"it's #1'\"", "it's #1'"},
        {"'5\"'", "5\""},
        {"'a\\b'", "a\\b"},
        {"'~'", "~"},
        {"'$HOME'", "$HOME"},
        {"'\"data\"'", "\"data\""},
        {"'\xe2\x80\x9c'", "\xe2\x80\x9c"},
        /* Unbalanced or misplaced quotes. */
        {"\"data", REFUSED},
        {"data\"", REFUSED},
        {"'data", REFUSED},
        {"data'", REFUSED},
        {"\"", REFUSED},
        {"'data\"", REFUSED},
        {"/srv/\"a b\"/c", REFUSED},
        {"\"a\"b", REFUSED},
        {"\"a\" \"b\"", REFUSED},
        {"\"a\",", REFUSED},
        /* Escapes and expansions of a shell or of systemd. */
        {"\"a\\\"b\"", REFUSED},
        {"data\\", REFUSED},
        {"C:\\data", REFUSED},
        {"\"C:\\data\"", REFUSED},
        {"~/data", REFUSED},
        {"\"~/data\"", REFUSED},
        {"$HOME/data", REFUSED},
        {"/srv/${X}", REFUSED},
        {"$(DATA)", REFUSED},
        {"%S/varve", REFUSED},
        /* Leftovers of other formats, and harmless texts that resemble them. */
        {"= data", REFUSED},
        {"data,", REFUSED},
        {"a, b", "a, b"},
        {"c#", "c#"},
        /* Typographic quotes and a no-break space, as pasted from a document. */
        {"\xe2\x80\x9c"
         "data\xe2\x80\x9d",
         REFUSED},
        {"data\xe2\x80\x99", REFUSED},
        {"data\xc2\xa0", REFUSED},
    };

    for (size_t i = 0; i < COUNT_OF(cases); i++)
        for (enum config_source source = CONFIG_FROM_FILE; source <= CONFIG_FROM_FLAG; source++)
            ck_reads_as(cases[i].text, source, cases[i].value);
}

TEST(hash_begins_a_comment_in_a_file_is_refused_in_a_variable_and_kept_in_a_flag)
{
    static const struct {
        const char *text, *in_file,
            *in_flag; /* `in_flag` is NULL if the text is not tried as a flag */
    } cases[] = {
        {"data # on the ssd", "data", "data # on the ssd"},
        {"data\t#\tx", "data", NULL},
        {"data #", "data", "data #"},
        {"data ## x", "data", "data ## x"},
        {"a#b # c #d", "a#b", "a#b # c #d"},
        {"# data", "", "# data"},
        {"data #2", REFUSED, "data #2"}, /* rejected in a file, where "#2" is ambiguous */
        {"#2", REFUSED, "#2"},
        {"data# on the ssd", REFUSED, "data# on the ssd"},
        {"a#b c# d", REFUSED, "a#b c# d"},
        {"\"data\" #2", "data", NULL},
        {"\"data #2\" # x", "data #2", NULL},
    };

    for (size_t i = 0; i < COUNT_OF(cases); i++) {
        ck_reads_as(cases[i].text, CONFIG_FROM_FILE, cases[i].in_file);
        ck_reads_as(cases[i].text, CONFIG_FROM_ENVIRONMENT, REFUSED);
        if (cases[i].in_flag != NULL)
            ck_reads_as(cases[i].text, CONFIG_FROM_FLAG, cases[i].in_flag);
    }

    /* Within quotes, a variable may have a hash too. */
    ck_reads_as("\"data #2\"", CONFIG_FROM_ENVIRONMENT, "data #2");
}

TEST(quotes_do_not_count_towards_the_length_of_a_value)
{
    /* The longest value. Its apostrophe makes it need quotes when it is written back too. */
    char longest[CONFIG_VALUE_BYTES] = "", text[CONFIG_VALUE_BYTES + sizeof "\"\""];
    memset(longest, 'x', CONFIG_VALUE_BYTES - 1);
    longest[CONFIG_VALUE_BYTES - 2] = '\'';

    snprintf(text, sizeof text, "\"%s\"", longest);
    ck_reads_as(text, CONFIG_FROM_FILE, longest);

    /* One more byte is too long, with the opening quote or without. */
    snprintf(text, sizeof text, "\"%sx\"", longest);
    ck_reads_as(text, CONFIG_FROM_FILE, REFUSED);
    ck_reads_as(text + 1, CONFIG_FROM_FILE, REFUSED);
}
