/* Command lines, and the numbers, sizes and durations of all programs. */
#include "base/flags.h"

#include <stdio.h>
#include <string.h>

#include "suite.h"

static const struct flag flags[] = {
    {"yes", FLAG_SWITCH, .letter = 'y'},
    {"long", FLAG_SWITCH, .letter = 'l'},
    {"times", FLAG_COUNT, "N", "how often", 1, 100, "7", 'n'},
    {"size", FLAG_SIZE},
    {"ttl", FLAG_DURATION},
    {"idle_timeout", FLAG_DURATION},
    {"style", FLAG_CHOICE, "tiered|leveled"},
    {"data_dir", FLAG_TEXT},
};

/* Parses words that are separated by spaces; '' is an empty word. Returns the error's text, or the
 * given flags and the operands. */
static const char *parse(const char *text, bool stops_at_operand)
{
    static char result[1024];
    char copy[256], *words[16], *rest = copy;
    struct flag_value values[ARRAY_COUNT(flags)] = {0};
    struct command_line line = {flags, ARRAY_COUNT(flags), values, words, stops_at_operand};
    struct varve_error error = {0};
    int count = 0, at = 0;
    for (snprintf(copy, sizeof copy, "program %s", text); rest != NULL; count++) {
        words[count] = strsep(&rest, " ");
        words[count] += strcmp(words[count], "''") == 0 ? 2 : 0;
    }
    if (flags_parse(&line, count, words, &error) != VARVE_OK) {
        snprintf(result, sizeof result, "%s", error.text);
        return result;
    }
    result[0] = '\0';
    for (size_t i = 0; i < ARRAY_COUNT(flags); i++) {
        if (values[i].given)
            at += snprintf(result + at, 64, "%s:%" PRIu64 " ", flags[i].name, values[i].number);
    }
    for (char **operand = words; *operand != NULL; operand++)
        at += snprintf(result + at, 64, "[%s]", *operand);
    ck_assert(values[2].given || values[2].number == 7);
    return result;
}

TEST(valid_lines)
{
    static const char *const cases[][2] = {
        {"a --yes b - ''", "yes:1 [a][b][-][]"},
        {"--yes --yes=false", ""},
        {"-yln5", "yes:1 long:1 times:5 "},
        {"-n 5 --times 100 x", "times:100 [x]"},
        {"-- --yes -5", "[--yes][-5]"},
        {"--data-dir -x --data_dir=--y", "data_dir:0 "},
        {"--size=2K --style leveled", "size:2048 style:1 "},
        {"--size=18446744073709551615", "size:18446744073709551615 "},
        {"--ttl=0 --idle-timeout=10ms", "ttl:0 idle_timeout:10 "},
        {"--ttl=2d --idle-timeout=3m", "ttl:172800000 idle_timeout:180000 "},
    };
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++)
        ck_assert_str_eq(parse(cases[i][0], false), cases[i][1]);
    ck_assert_str_eq(parse("-y get -l -- k", true), "yes:1 [get][-l][--][k]");
}

TEST(errors_name_the_flag)
{
    static const char *const cases[][2] = {
        {"--ttl=10", "--ttl: \"10\" is not a duration"},
        {"--ttl=s", "--ttl: \"s\" is not"},
        {"--ttl=213503982335d", "--ttl: \"213503982335d\" is not"},
        {"--size=18446744073709551616", "is not a size"},
        {"--times=0", "from 1 to 100"},
        {"-n101", "from 1 to 100"},
        {"--times=1K", "is not a number"},
        {"--style=tier", "one of tiered|leveled"},
        {"--yes=no", "true or false"},
        {"--data-dir", "--data-dir: it needs a value"},
        {"--data-dir --yes", "--data-dir: it needs a value"},
        {"--data-dir ''", "--data-dir: it is empty"},
        {"--data-dri=x", "--data-dri: unknown option; did you mean --data-dir?"},
        {"--DATADIR", "did you mean --data-dir?"},
        {"--idle=1s", "did you mean --idle-timeout?"},
        {"--ye", "--ye: unknown option; --help"},
        {"--colour", "--colour: unknown option; --help"},
        {"-yx", "-x: unknown option"},
    };
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        const char *said = parse(cases[i][0], false);
        ck_assert_msg(strstr(said, cases[i][1]) != NULL, "%s: %s", cases[i][0], said);
    }
}

TEST(no_flag_takes_an_empty_value)
{
    for (size_t i = 0; i < ARRAY_COUNT(flags); i++) {
        char reason[FLAG_TEXT_BYTES];
        uint64_t number = 0;
        ck_assert_msg(!flag_read(&flags[i], "", &number, reason), "%s", flags[i].name);
    }
}
