/* Parsing of values with quotes and comments, as users and programs write them. */
#include "service/config/value.h"

#include "service/config/config.h"
#include "support.h"

static void ck_read(const char *text, enum config_source source, const char *wanted)
{
    char value[CONFIG_TEXT_BYTES] = "", reason[CONFIG_REASON_BYTES] = "";
    bool taken = config_value_read(text, source, value, reason);
    if (wanted == NULL) {
        ck_assert_msg(!taken, "%s is parsed as %s", text, value);
        ck_assert_uint_gt(strlen(reason), 10);
        return;
    }
    ck_assert_msg(taken, "%s: %s", text, reason);
    ck_assert_str_eq(value, wanted);

    /* Every accepted value can be written in the file syntax and read back unchanged. */
    char written[CONFIG_WRITTEN_BYTES], back[CONFIG_TEXT_BYTES] = "";
    config_value_write(value, written);
    ck_assert_msg(config_value_read(written, CONFIG_FROM_FILE, back, reason), "%s: %s", written,
                  reason);
    ck_assert_str_eq(back, value);
}

TEST(everywhere)
{
    static const struct {
        const char *text, *value; /* `value` is NULL if the text is rejected */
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
        {"\"data", NULL},
        {"data\"", NULL},
        {"'data", NULL},
        {"data'", NULL},
        {"\"", NULL},
        {"'data\"", NULL},
        {"/srv/\"a b\"/c", NULL},
        {"\"a\"b", NULL},
        {"\"a\" \"b\"", NULL},
        {"\"a\",", NULL},
        {"\"a\\\"b\"", NULL},
        {"data\\", NULL},
        {"C:\\data", NULL},
        {"\"C:\\data\"", NULL},
        {"~/data", NULL},
        {"\"~/data\"", NULL},
        {"$HOME/data", NULL},
        {"/srv/${X}", NULL},
        {"$(DATA)", NULL},
        {"%S/varve", NULL},
        {"= data", NULL},
        {"data,", NULL},
        {"a, b", "a, b"},
        {"c#", "c#"},
        {"\xe2\x80\x9c"
         "data\xe2\x80\x9d",
         NULL},
        {"data\xe2\x80\x99", NULL},
        {"data\xc2\xa0", NULL},
    };
    for (size_t i = 0; i < COUNT_OF(cases); i++)
        for (enum config_source source = CONFIG_FROM_FILE; source <= CONFIG_FROM_FLAG; source++)
            ck_read(cases[i].text, source, cases[i].value);
}

TEST(comments)
{
    static const struct {
        const char *text, *in_file, *in_flag;
    } cases[] = {
        {"data # on the ssd", "data", "data # on the ssd"},
        {"data\t#\tx", "data", NULL},
        {"data #", "data", "data #"},
        {"data ## x", "data", "data ## x"},
        {"a#b # c #d", "a#b", "a#b # c #d"},
        {"# data", "", "# data"},
        {"data #2", NULL, "data #2"}, /* rejected in a file, where "#2" is ambiguous */
        {"#2", NULL, "#2"},
        {"data# on the ssd", NULL, "data# on the ssd"},
        {"a#b c# d", NULL, "a#b c# d"},
        {"\"data\" #2", "data", NULL},
        {"\"data #2\" # x", "data #2", NULL},
    };
    for (size_t i = 0; i < COUNT_OF(cases); i++) {
        ck_read(cases[i].text, CONFIG_FROM_FILE, cases[i].in_file);
        ck_read(cases[i].text, CONFIG_FROM_ENVIRONMENT, NULL);
        if (cases[i].in_flag != NULL)
            ck_read(cases[i].text, CONFIG_FROM_FLAG, cases[i].in_flag);
    }
    ck_read("\"data #2\"", CONFIG_FROM_ENVIRONMENT, "data #2");
}

TEST(lengths)
{
    char text[CONFIG_TEXT_BYTES + 3];
    memset(text, 'x', sizeof text);
    text[0] = text[CONFIG_TEXT_BYTES] = '"';
    text[CONFIG_TEXT_BYTES + 1] = '\0';
    text[CONFIG_TEXT_BYTES - 1] = '\'';
    char value[CONFIG_TEXT_BYTES], reason[CONFIG_REASON_BYTES];
    ck_assert(config_value_read(text, CONFIG_FROM_FILE, value, reason));
    ck_assert_uint_eq(strlen(value), CONFIG_TEXT_BYTES - 1);
    ck_read(text, CONFIG_FROM_FILE, value); /* the value needs quotes when it is written back */
    text[CONFIG_TEXT_BYTES] = 'x';
    text[CONFIG_TEXT_BYTES + 1] = '"';
    text[CONFIG_TEXT_BYTES + 2] = '\0';
    ck_read(text, CONFIG_FROM_FILE, NULL);
    ck_read(text + 1, CONFIG_FROM_FILE, NULL);
}
