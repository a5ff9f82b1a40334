/* Parses flags and their values. A default is parsed like any other value, so an invalid one in a
 * table of flags is noticed at once. */
#include "base/command_line_flags.h"

#include <ctype.h>
#include <inttypes.h>
#include <stdckdint.h>
#include <stdio.h>
#include <string.h>
#include <strings.h>

#include "base/minmax.h"

#define NAME_BYTES 64u     /* longer than any flag's name */
#define LONG_NAME_BYTES 8u /* from this length on, a misspelling may have two mistakes */
#define HELP_COLUMN 28

/* Values. */

struct unit_suffix {
    const char *text;
    uint64_t factor;
};

/* The units of each kind of number. The first unit that divides a number is used for output. */
static const struct {
    const char *name, *advice;
    struct unit_suffix units[8];
} number_kinds[] = {
    /* clang-format off */
    [FLAG_COUNT] = {"number", "", {{"", 1}}},
    [FLAG_SIZE] = {"size", "; the units are K, M and G, as in 64M",
                   {{"GiB", 1u << 30}, {"G", 1u << 30}, {"MiB", 1u << 20}, {"M", 1u << 20},
                    {"KiB", 1u << 10}, {"K", 1u << 10}, {"", 1}}},
    [FLAG_DURATION] = {"duration", "; the units are ms, s, m, h, d and w, as in 1h30m",
                       {{"d", 86400000}, {"h", 3600000}, {"m", 60000}, {"s", 1000}, {"ms", 1},
                        {"w", 604800000}}},
    /* clang-format on */
};

/* Returns whether `text` contains an amount whose unit is a capital M, such as "6M" in "6M2d". */
static bool may_mean_months(const char *text)
{
    for (const char *at = strchr(text, 'M'); at != NULL; at = strchr(at + 1, 'M')) {
        if (at > text && isdigit((unsigned char)at[-1]) && !isalpha((unsigned char)at[1]))
            return true;
    }
    return false;
}

/* Takes one amount, such as "30m" or "64K", from the front of `*text`. Sets *ret_number to its
 * digits and *ret_factor to the value of its unit. `is_first`: no amount has preceded it. Returns
 * false if there are no digits, they overflow, or the unit is wrong. */
static bool take_amount(const struct flag *flag, const char **text, bool is_first,
                        uint64_t *ret_number, uint64_t *ret_factor)
{
    const char *rest = *text;
    for (*ret_number = 0; *rest >= '0' && *rest <= '9'; rest++) {
        if (ckd_mul(ret_number, *ret_number, 10) ||
            ckd_add(ret_number, *ret_number, (uint64_t)(*rest - '0')))
            return false;
    }
    if (rest == *text)
        return false;

    /* Only a duration may continue with another amount, as in "1h30m". */
    const size_t size = flag->kind == FLAG_DURATION ? strcspn(rest, "0123456789") : strlen(rest);
    *text = rest + size;
    for (const struct unit_suffix *unit = number_kinds[flag->kind].units; unit->text != NULL;
         unit++) {
        if (strlen(unit->text) == size && strncasecmp(rest, unit->text, size) == 0) {
            *ret_factor = unit->factor;
            return true;
        }
    }

    /* A duration of one amount needs no unit if it is 0. */
    *ret_factor = 1;
    return size == 0 && is_first && *ret_number == 0;
}

/* Parses a count, a size or a duration, which is the sum of its amounts. Returns false if it is
 * malformed or outside the flag's bounds (`most` 0: no upper bound). */
static bool read_number(const struct flag *flag, const char *text, uint64_t *ret_number)
{
    uint64_t sum = 0, previous_factor = UINT64_MAX;
    do {
        const bool is_first = previous_factor == UINT64_MAX;
        uint64_t number = 0, factor = 0;
        if (!take_amount(flag, &text, is_first, &number, &factor))
            return false;
        if (factor >= previous_factor) /* units must get smaller: "1h30m", not "30m1h" */
            return false;
        if (ckd_mul(&number, number, factor) || ckd_add(&sum, sum, number))
            return false;
        previous_factor = factor;
    } while (*text != '\0');
    *ret_number = sum;
    return sum >= flag->least && (flag->most == 0 || sum <= flag->most);
}

static const char *choices_of(const struct flag *flag)
{
    return flag->kind == FLAG_SWITCH ? "false|true" : flag->form;
}

/* Finds the index of `text` among `choices`, such as "a|b|c", ignoring letter case. Returns false
 * if it is not there. */
static bool read_choice(const char *choices, const char *text, uint64_t *ret_index)
{
    for (*ret_index = 0;; ++*ret_index) {
        size_t size = strcspn(choices, "|");
        if (size == strlen(text) && strncasecmp(choices, text, size) == 0)
            return true;
        if (choices[size] == '\0')
            return false;
        choices += size + 1;
    }
}

bool flag_read(const struct flag *flag, const char *text, uint64_t *ret_number,
               char ret_reason[FLAG_TEXT_BYTES])
{
    /* Each case writes its reason in advance; the caller uses it only if the result is false. */
    switch (flag->kind) {
    case FLAG_TEXT:
    case FLAG_ANY_TEXT:
    case FLAG_TEXTS:
        snprintf(ret_reason, FLAG_TEXT_BYTES, "it is empty");
        return text[0] != '\0' || flag->kind == FLAG_ANY_TEXT;
    case FLAG_SWITCH:
        snprintf(ret_reason, FLAG_TEXT_BYTES, "\"%.64s\" is not true or false", text);
        return read_choice(choices_of(flag), text, ret_number);
    case FLAG_CHOICE:
        snprintf(ret_reason, FLAG_TEXT_BYTES, "\"%.64s\" is not one of %s", text, flag->form);
        return read_choice(choices_of(flag), text, ret_number);
    case FLAG_COUNT:
    case FLAG_SIZE:
    case FLAG_DURATION:
        break;
    }

    const bool has_only_digits = text[0] != '\0' && text[strspn(text, "0123456789")] == '\0';
    if (flag->kind == FLAG_DURATION && has_only_digits && text[0] != '0') {
        snprintf(ret_reason, FLAG_TEXT_BYTES, "\"%.24s\" needs a unit, as in %.24ss", text, text);
        return false;
    }
    if (flag->kind == FLAG_DURATION && may_mean_months(text)) {
        snprintf(ret_reason, FLAG_TEXT_BYTES,
                 "\"%.64s\" is ambiguous: M could mean minutes or months; use m for minutes, or d "
                 "for days",
                 text);
        return false;
    }

    /* The reason for a number names its bounds, if it has any. */
    char least[FLAG_TEXT_BYTES], most[FLAG_TEXT_BYTES], bounds[64] = "";
    flag_format(flag, flag->least, least);
    flag_format(flag, flag->most, most);
    if (flag->most != 0)
        snprintf(bounds, sizeof bounds, " from %.24s to %.24s", least, most);
    else if (flag->least != 0)
        snprintf(bounds, sizeof bounds, " of at least %.24s", least);
    snprintf(ret_reason, FLAG_TEXT_BYTES, "\"%.64s\" is not a %s%s%s", text,
             number_kinds[flag->kind].name, bounds, number_kinds[flag->kind].advice);
    return read_number(flag, text, ret_number);
}

void flag_format(const struct flag *flag, uint64_t number, char ret_text[FLAG_TEXT_BYTES])
{
    if (flag->kind == FLAG_SWITCH || flag->kind == FLAG_CHOICE) {
        /* `number` is the index of a word in a list such as "a|b|c". */
        const char *choice = choices_of(flag);
        for (; number > 0; number--)
            choice += strcspn(choice, "|") + 1;
        snprintf(ret_text, FLAG_TEXT_BYTES, "%.*s", (int)strcspn(choice, "|"), choice);
        return;
    }

    /* Use the first unit that divides the number. Every kind has a unit with the factor 1. */
    const struct unit_suffix *unit = number_kinds[flag->kind].units;
    while (number % unit->factor != 0)
        unit++;
    snprintf(ret_text, FLAG_TEXT_BYTES, "%" PRIu64 "%s", number / unit->factor,
             number != 0 ? unit->text : "");
}

/* Names. */

const char *flag_spell(const struct flag *flag, char ret_text[FLAG_TEXT_BYTES])
{
    snprintf(ret_text, FLAG_TEXT_BYTES, "--%s", flag->name);
    for (char *at = strchr(ret_text, '_'); at != NULL; at = strchr(at, '_'))
        *at = '-';
    return ret_text;
}

const char *flag_describe(const struct flag *flag, char ret_text[FLAG_TEXT_BYTES])
{
    char name[FLAG_TEXT_BYTES], usage[2 * NAME_BYTES];
    /* "-x, " for a flag with a letter, and otherwise empty. */
    const char letter[] = {flag->letter != 0 ? '-' : '\0', flag->letter, ',', ' ', '\0'};
    const bool has_default = flag->default_text != NULL;
    snprintf(usage, sizeof usage, "%s%.60s %.60s", letter, flag_spell(flag, name),
             flag->form != NULL ? flag->form : "");
    snprintf(ret_text, FLAG_TEXT_BYTES, "  %-*s %s%s%s%s", HELP_COLUMN, usage, flag->help,
             has_default ? " (default " : "", has_default ? flag->default_text : "",
             has_default ? ")" : "");
    return ret_text;
}

static char normalize(char c)
{
    return c == '-' ? '_' : (char)tolower((unsigned char)c);
}

/* Returns the Damerau-Levenshtein distance between a typed word and a name: how many letters must
 * be inserted, deleted, replaced, or swapped with their neighbor. Upper case in the word, and - for
 * _, count as no edits. */
static uint64_t count_edits(const char *typed, const char *name)
{
    /* edits[t][n] is the distance between the first t letters of `typed` and the first n of `name`.
     */
    uint64_t edits[NAME_BYTES + 1][NAME_BYTES + 1] = {0};
    const size_t typed_size = strnlen(typed, NAME_BYTES), name_size = strnlen(name, NAME_BYTES);
    for (size_t n = 0; n <= name_size; n++)
        edits[0][n] = n;
    for (size_t t = 1; t <= typed_size; t++) {
        const char letter = normalize(typed[t - 1]);
        edits[t][0] = t;
        for (size_t n = 1; n <= name_size; n++) {
            const uint64_t replaced = edits[t - 1][n - 1] + (letter != name[n - 1]);
            edits[t][n] = min_u64(min_u64(edits[t - 1][n], edits[t][n - 1]) + 1, replaced);
            if (t > 1 && n > 1 && letter == name[n - 2] && normalize(typed[t - 2]) == name[n - 1])
                edits[t][n] = min_u64(edits[t][n], edits[t - 2][n - 2] + 1);
        }
    }

    /* A name without its last words, such as max_body for max_body_bytes, counts as one edit. */
    if (typed_size < name_size && edits[typed_size][typed_size] == 0 && name[typed_size] == '_')
        return 1;
    return edits[typed_size][name_size];
}

bool similar_offer(struct similar *similar, const char *name)
{
    /* Two edits can turn a short name into another word, such as "all" into "ask", or "export" into
     * "expire". And a word of two letters would be similar to many names. */
    const uint64_t edits = count_edits(similar->typed, name);
    const uint64_t edits_max = strlen(name) >= LONG_NAME_BYTES ? 2 : 1;
    if (edits > edits_max || strlen(similar->typed) <= 2)
        return false;
    if (similar->nearest != NULL && edits >= similar->edits)
        return false;
    similar->nearest = name;
    similar->edits = edits;
    return true;
}

const struct flag *flags_find_similar(const struct flag *flags, size_t count, const char *name)
{
    struct similar similar = {.typed = name};
    const struct flag *nearest = NULL;
    for (size_t i = 0; i < count; i++)
        if (similar_offer(&similar, flags[i].name))
            nearest = &flags[i];
    return nearest;
}

/* Command lines. */

struct parser {
    struct command_line *line;
    char *const *next, *const *end; /* the arguments that are left */
    struct varve_error *error;
};

#define REFUSE(parser, ...) error_set((parser)->error, VARVE_INVALID, __VA_ARGS__)

/* Parses and stores the value of a flag. `text` is the value if it stands in the same argument as
 * the flag. If it is NULL, a switch is turned on, and any other flag takes the next argument. */
static enum varve_status set_flag(struct parser *parser, const struct flag *flag, const char *text)
{
    struct flag_value *value = &parser->line->values[flag - parser->line->flags];
    char name[FLAG_TEXT_BYTES], reason[FLAG_TEXT_BYTES];
    const bool may_repeat = !parser->line->rejects_repeats || flag->is_overridable ||
                            flag->kind == FLAG_SWITCH || flag->kind == FLAG_TEXTS;
    if (value->text != NULL && !may_repeat)
        return REFUSE(parser, "%s is specified more than once, but takes only one value",
                      flag_spell(flag, name));

    if (text == NULL && flag->kind == FLAG_SWITCH)
        text = "true";
    if (text == NULL) {
        if (parser->next == parser->end)
            return REFUSE(parser, "%s needs a value", flag_spell(flag, name));
        /* An unset shell variable must not turn the next flag into this one's value. */
        if (strncmp(*parser->next, "--", 2) == 0)
            return REFUSE(parser, "%s needs a value; for one that begins with --, write %s=VALUE",
                          flag_spell(flag, name), name);
        text = *parser->next++;
    }

    const uint64_t earlier_count = value->number;
    value->text = text;
    if (!flag_read(flag, text, &value->number, reason))
        return REFUSE(parser, "%s: %s", flag_spell(flag, name), reason);
    if (flag->kind == FLAG_TEXTS) {
        if (earlier_count == FLAG_TEXTS_MAX)
            return REFUSE(parser, "%s: at most %u times", flag_spell(flag, name), FLAG_TEXTS_MAX);
        value->texts[earlier_count] = text;
        value->number = earlier_count + 1;
    }

    /* --switch=false counts as not given. */
    value->given = flag->kind != FLAG_SWITCH || value->number != 0;
    return VARVE_OK;
}

/* Turns on line->operand_switch. `text` is what follows its "=", or NULL. */
static enum varve_status set_operand_switch(struct parser *parser, char *text)
{
    struct command_line *line = parser->line;
    line->values[line->operand_switch - line->flags] = (struct flag_value){true, "true", 1};
    if (text == NULL)
        return VARVE_OK;

    /* After another operand, nobody can tell which of the two is meant to come first. */
    char name[FLAG_TEXT_BYTES];
    if (line->operand_count > 0)
        return REFUSE(parser, "%s=VALUE must stand before the other arguments",
                      flag_spell(line->operand_switch, name));
    line->operands[line->operand_count++] = text;
    return VARVE_OK;
}

/* Fails for the unknown flag in the argument `word`, and suggests a flag that is similar to `name`.
 * The message leaves out a value after "=", which may be a secret. */
static enum varve_status refuse_unknown(struct parser *parser, const char *word, const char *name)
{
    const struct command_line *line = parser->line;
    const struct flag *similar = flags_find_similar(line->flags, line->flag_count, name);
    const int size = (int)min_u64(strcspn(word, "="), NAME_BYTES);
    char meant[FLAG_TEXT_BYTES];
    if (similar != NULL)
        return REFUSE(parser, "%.*s: unknown option; did you mean %s?", size, word,
                      flag_spell(similar, meant));
    return REFUSE(parser, "%.*s: unknown option; --help lists them%s", size, word,
                  line->operands != NULL ? " (write -- before an argument that begins with -)"
                                         : "");
}

/* Parses an argument of the form --name or --name=value, and sets that flag. In the name, - is the
 * same as _. */
static enum varve_status parse_long_flag(struct parser *parser, char *word)
{
    char *equals = strchr(word, '='), *text = equals != NULL ? equals + 1 : NULL;
    char name[NAME_BYTES];
    snprintf(name, sizeof name, "%.*s", (int)strcspn(word + 2, "="), word + 2);
    for (char *at = strchr(name, '-'); at != NULL; at = strchr(at, '-'))
        *at = '_';
    for (size_t i = 0; i < parser->line->flag_count; i++) {
        const struct flag *flag = &parser->line->flags[i];
        if (strcmp(flag->name, name) == 0)
            return flag == parser->line->operand_switch ? set_operand_switch(parser, text)
                                                        : set_flag(parser, flag, text);
    }
    return refuse_unknown(parser, word, name);
}

/* Parses an argument of one-letter flags, such as -r, -rl or -n5, and sets those flags. */
static enum varve_status parse_short_flags(struct parser *parser, const char *word)
{
    const struct flag *const end = parser->line->flags + parser->line->flag_count;
    for (const char *at = word + 1; *at != '\0'; at++) {
        const struct flag *flag = parser->line->flags;
        while (flag < end && flag->letter != *at)
            flag++;
        if (flag == end)
            return refuse_unknown(parser, (char[]){'-', *at, '\0'}, word + 1);
        if (flag->kind != FLAG_SWITCH) /* the rest of the word, if there is one, is its value */
            return set_flag(parser, flag, at[1] != '\0' ? at + 1 : NULL);
        RETURN_UNLESS_OK(set_flag(parser, flag, NULL));
    }
    return VARVE_OK;
}

enum varve_status flags_parse(struct command_line *line, int count, char *const *arguments,
                              struct varve_error *ret_error)
{
    struct parser parser = {line, arguments + 1, arguments + count, ret_error};
    enum varve_status status = VARVE_OK;
    bool flags_ended = false;
    char reason[FLAG_TEXT_BYTES];

    /* Apply the defaults, except where an earlier command line has given a value. */
    for (size_t i = 0; i < line->flag_count; i++) {
        const struct flag *flag = &line->flags[i];
        if (flag->default_text != NULL && line->values[i].text == NULL &&
            !flag_read(flag, flag->default_text, &line->values[i].number, reason))
            return REFUSE(&parser, "the default of %s: %s", flag->name, reason);
    }

    line->operand_count = 0;
    while (status == VARVE_OK && parser.next < parser.end) {
        char *word = *parser.next++;
        const bool is_operand = flags_ended || word[0] != '-' || word[1] == '\0'; /* also "-" */
        if (is_operand) {
            if (line->operands == NULL)
                return REFUSE(&parser, "\"%.64s\" is not a flag; --help lists them", word);
            line->operands[line->operand_count++] = word;
            flags_ended |= line->stops_at_operand;
        } else if (line->takes_command && line->operand_count > 1) {
            return REFUSE(&parser,
                          "write -- before the command, or its options would not reach it");
        } else if (strcmp(word, "--") == 0 && line->operands != NULL) {
            flags_ended = true;
            line->has_double_dash = true;
        } else if (word[1] == '-') {
            status = parse_long_flag(&parser, word);
        } else {
            status = parse_short_flags(&parser, word);
        }
    }
    if (line->operands != NULL)
        line->operands[line->operand_count] = NULL;
    return status;
}

bool flags_ask_for_help(int count, char *const *arguments)
{
    for (int i = 1; i < count && strcmp(arguments[i], "--") != 0; i++) {
        if (strcmp(arguments[i], "--help") == 0 || strcmp(arguments[i], "-h") == 0)
            return true;
    }
    return false;
}
