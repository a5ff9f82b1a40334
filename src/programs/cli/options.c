/* Parses options and prints their help texts, both from the table CLI_OPTION_MAP. */
#include <ctype.h>
#include <errno.h>
#include <getopt.h>
#include <stdlib.h>
#include <string.h>

#include "programs/cli/command.h"

#define NAME_BYTES 32u
#define COLUMN_WIDTH 26

enum option_kind { FLAG, TEXT, NUMBER, DURATION };

static const struct {
    const char *name;
    char letter;
    enum option_kind kind;
    const char *value, *help;
} options[] = {
#define OPTION_ROW(name, letter, kind, value, help) {#name, letter, kind, value, help},
    CLI_OPTION_MAP(OPTION_ROW)
#undef OPTION_ROW
};

/* Returns the name of option `i` as spelled on the command line: if_absent becomes if-absent. */
static const char *option_name(size_t i, char name[NAME_BYTES])
{
    snprintf(name, NAME_BYTES, "%s", options[i].name);
    for (char *at = name; *at != '\0'; at++)
        if (*at == '_')
            *at = '-';
    return name;
}

static bool read_number(const char *text, uint64_t *ret_number, const char **ret_rest)
{
    char *end = NULL;
    errno = 0;
    *ret_number = strtoull(text, &end, 10);
    *ret_rest = end;
    return isdigit((unsigned char)text[0]) && errno == 0;
}

static bool read_value(struct cli_value *value, enum option_kind kind)
{
    static const struct {
        const char *unit;
        uint64_t ms;
    } units[] = {{"ms", 1}, {"s", 1000}, {"m", 60000}, {"h", 3600000}, {"d", 86400000}, {"", 1000}};
    const char *rest = "";
    if (kind == FLAG || kind == TEXT)
        return true;
    if (!read_number(value->text, &value->number, &rest))
        return false;
    if (kind == NUMBER)
        return *rest == '\0';
    for (size_t i = 0; i < ARRAY_COUNT(units); i++)
        if (strcmp(rest, units[i].unit) == 0 && value->number > 0 &&
            value->number <= UINT64_MAX / units[i].ms) {
            value->number *= units[i].ms;
            return true;
        }
    return false;
}

/* getopt_long returns OPTION_FIRST + index for a long option, and the letter for a short one. */
#define OPTION_FIRST 256

struct table {
    char names[OPTION_COUNT][NAME_BYTES];
    struct option rows[OPTION_COUNT + 1];
    char letters[2 * OPTION_COUNT + 3];
};

/* Converts the options to the tables for getopt_long. */
static void make_table(struct table *table, unsigned allowed, bool until_operand)
{
    size_t count = 0, at = 0;
    if (until_operand)
        table->letters[at++] = '+';
    table->letters[at++] = ':'; /* distinguishes a missing value from an unknown option */
    for (size_t i = 0; i < OPTION_COUNT; i++) {
        bool has_value = options[i].kind != FLAG;
        if ((allowed & 1u << i) == 0)
            continue;
        table->rows[count] = (struct option){option_name(i, table->names[count]),
                                             has_value ? required_argument : no_argument, NULL,
                                             (int)(OPTION_FIRST + i)};
        count++;
        if (options[i].letter != 0)
            table->letters[at++] = options[i].letter;
        if (options[i].letter != 0 && has_value)
            table->letters[at++] = ':';
    }
}

static size_t option_of(int found)
{
    for (size_t i = 0; found < OPTION_FIRST && i < OPTION_COUNT; i++)
        if (options[i].letter == found)
            return i;
    return (size_t)found - OPTION_FIRST;
}

int cli_parse(struct cli *cli, const char *command, unsigned allowed, bool until_operand, int count,
              char **arguments)
{
    struct table table = {0};
    make_table(&table, allowed, until_operand);
    opterr = 0;
    optind = 0; /* resets getopt_long */
    for (;;) {
        int found = getopt_long(count, arguments, table.letters, table.rows, NULL);
        if (found == -1)
            return optind;
        if (found == '?' || found == ':') {
            cli_fail(CLI_USAGE, "%s%s%s: %s (write -- before a key or value that begins with -)",
                     command, command[0] != '\0' ? ": " : "", arguments[optind - 1],
                     found == ':' ? "a value is missing" : "unknown option");
            return -1;
        }
        size_t i = option_of(found);
        struct cli_value *value = &cli->options[i];
        value->given = true;
        value->text = optarg;
        if (!read_value(value, options[i].kind)) {
            char name[NAME_BYTES];
            cli_fail(CLI_USAGE, "--%s %s: not a %s", option_name(i, name), optarg,
                     options[i].kind == NUMBER ? "whole number" : "time, such as 10s, 5m or 1h");
            return -1;
        }
    }
}

void cli_print_options(FILE *file, unsigned allowed)
{
    for (size_t i = 0; i < OPTION_COUNT; i++) {
        char name[NAME_BYTES], text[2 * NAME_BYTES] = "";
        if ((allowed & 1u << i) == 0)
            continue;
        int at =
            options[i].letter != 0 ? snprintf(text, sizeof text, "-%c, ", options[i].letter) : 0;
        snprintf(text + at, sizeof text - (size_t)at, "--%s%s%s", option_name(i, name),
                 options[i].value != NULL ? " " : "",
                 options[i].value != NULL ? options[i].value : "");
        fprintf(file, "  %-*s %s\n", COLUMN_WIDTH, text, options[i].help);
    }
}
