/* Command lines, and the numbers, sizes and durations of all programs. */
#include "base/command_line_flags.h"

#include <stdio.h>
#include <string.h>

#include "suite.h"

#define TIMES_FLAG 2 /* its index below */

static const struct flag flags[] = {
    {"yes", FLAG_SWITCH, .letter = 'y'},
    {"long", FLAG_SWITCH, .letter = 'l'},
    {"times", FLAG_COUNT, "N", "how often", .least = 1, .most = 100, .default_text = "7",
     .letter = 'n'},
    {"size", FLAG_SIZE},
    {"ttl", FLAG_DURATION},
    {"idle_timeout", FLAG_DURATION},
    {"style", FLAG_CHOICE, "tiered|leveled"},
    {"data_dir", FLAG_TEXT},
    {"history", FLAG_TEXTS},
};

enum flag_places { FLAGS_ANYWHERE, FLAGS_BEFORE_OPERANDS };

/* Parses words that are separated by spaces; '' is an empty word. Returns the error's text, or else
 * "name:number " for each given flag and "[operand]" for each operand. Also checks that --times has
 * its default if it is not given. */
static const char *parse(const char *text, enum flag_places places)
{
    static char result[1024];
    char copy[256], *words[16], *rest = copy;
    struct flag_value values[ARRAY_COUNT(flags)] = {0};
    struct command_line line = {flags, ARRAY_COUNT(flags), values, words,
                                .stops_at_operand = places == FLAGS_BEFORE_OPERANDS};
    struct varve_error error = {0};
    int count = 0, at = 0;
    for (snprintf(copy, sizeof copy, "program %s", text); rest != NULL; count++) {
        words[count] = strsep(&rest, " ");
        if (strcmp(words[count], "''") == 0)
            words[count][0] = '\0';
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
    ck_assert(values[TIMES_FLAG].given || values[TIMES_FLAG].number == 7);
    return result;
}

static const struct valid_line {
    const char *name, *words, *parsed;
} valid_lines[] = {
    {"operands around a flag", "a --yes b - ''", "yes:1 [a][b][-][]"},
    {"a switch that is turned off again", "--yes --yes=false", ""},
    {"several letters in one word", "-yln5", "yes:1 long:1 times:5 "},
    {"the last value counts", "-n 5 --times 100 x", "times:100 [x]"},
    {"a flag that counts its repetitions", "--history a --history=b", "history:2 "},
    {"only operands follow --", "-- --yes -5", "[--yes][-5]"},
    {"texts that begin with a dash", "--data-dir -x --data_dir=--y", "data_dir:0 "},
    {"a size in bytes, and the index of a choice", "--size=2K --style leveled",
     "size:2048 style:1 "},
    {"the largest size", "--size=18446744073709551615", "size:18446744073709551615 "},
    {"a duration of 0 needs no unit", "--ttl=0 --idle-timeout=10ms", "ttl:0 idle_timeout:10 "},
    {"durations in milliseconds", "--ttl=2d --idle-timeout=3m",
     "ttl:172800000 idle_timeout:180000 "},
    {"words in another case", "--yes=True --long=FALSE --style=LEVELED", "yes:1 style:1 "},
    {"units in another case", "--size=2m --ttl=1H1m1S --idle-timeout=10MS",
     "size:2097152 ttl:3661000 idle_timeout:10 "},
};

TEST_EACH(valid_line_yields_its_flags_and_operands, line, valid_lines)
{
    ck_assert_str_eq(parse(line->words, FLAGS_ANYWHERE), line->parsed);
}

TEST(all_words_after_the_first_operand_are_operands_on_request)
{
    ck_assert_str_eq(parse("-y get -l -- k", FLAGS_BEFORE_OPERANDS), "yes:1 [get][-l][--][k]");
}

static const struct invalid_line {
    const char *name, *words, *message_part;
} invalid_lines[] = {
    {"duration without a unit", "--ttl=10", "--ttl: \"10\" needs a unit, as in 10s"},
    {"minutes or months", "--ttl=6M", "M could mean minutes or months"},
    {"minutes or months among other units", "--ttl=6M10MS", "M could mean minutes or months"},
    {"duration without a number", "--ttl=s", "--ttl: \"s\" is not"},
    {"duration above 2^64 ms", "--ttl=213503982335d", "--ttl: \"213503982335d\" is not"},
    {"size of 2^64", "--size=18446744073709551616", "is not a size"},
    {"count below its bounds", "--times=0", "from 1 to 100"},
    {"count above its bounds", "-n101", "from 1 to 100"},
    {"count with a unit", "--times=1K", "is not a number"},
    {"abbreviated choice", "--style=tier", "one of tiered|leveled"},
    {"switch with another word", "--yes=no", "true or false"},
    {"missing value", "--data-dir", "--data-dir needs a value"},
    {"flag in place of a value", "--data-dir --yes", "--data-dir needs a value"},
    {"empty value", "--data-dir ''", "--data-dir: it is empty"},
    {"swapped letters", "--data-dri=x", "--data-dri: unknown option; did you mean --data-dir?"},
    {"upper case and no dash", "--DATADIR", "did you mean --data-dir?"},
    {"only the first word of a name", "--idle=1s", "did you mean --idle-timeout?"},
    {"too short for a suggestion", "--ye", "--ye: unknown option; --help"},
    {"similar to no flag", "--colour", "--colour: unknown option; --help"},
    {"unknown letter", "-yx", "-x: unknown option"},
};

TEST_EACH(invalid_line_is_refused_with_a_message_that_says_why, line, invalid_lines)
{
    const char *message = parse(line->words, FLAGS_ANYWHERE);

    ck_assert_msg(strstr(message, line->message_part) != NULL, "%s: %s", line->words, message);
}

/* A shell variable that is not set must not change the meaning of a command. */
TEST(no_flag_takes_an_empty_value)
{
    for (size_t i = 0; i < ARRAY_COUNT(flags); i++) {
        char reason[FLAG_TEXT_BYTES];
        uint64_t number = 0;
        ck_assert_msg(!flag_read(&flags[i], "", &number, reason), "%s", flags[i].name);
    }
}

TEST(only_overridable_flags_switches_and_lists_repeat_on_request)
{
    static const struct flag strict[] = {
        {"keep", FLAG_COUNT, .is_overridable = true},
        {"yes", FLAG_SWITCH},
        {"history", FLAG_TEXTS},
        {"limit", FLAG_COUNT, .default_text = "7"},
    };
    struct flag_value values[ARRAY_COUNT(strict)] = {0};
    struct command_line line = {strict, ARRAY_COUNT(strict), values, .rejects_repeats = true};
    struct varve_error error = {0};
    char *first[] = {"program", "--keep=1", "--yes", "--history=a", "--limit=1"};
    char *second[] = {"program", "--keep=2", "--yes", "--history=b"};
    char *third[] = {"program", "--limit=2"};

    ck_ok(flags_parse(&line, ARRAY_COUNT(first), first, &error));
    ck_ok(flags_parse(&line, ARRAY_COUNT(second), second, &error));
    ck_assert_uint_eq(values[0].number, 2);
    ck_status(flags_parse(&line, ARRAY_COUNT(third), third, &error), VARVE_INVALID);
}
