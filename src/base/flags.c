/* Defaults are parsed like any other value, so a wrong table fails on every command line. */
#include "base/flags.h"

#include <ctype.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/minmax.h"

#define NAME_BYTES 64u /* longer than any flag's name */
#define EDITS_MAX 2u   /* swapping two letters counts as two edits */
#define HELP_COLUMN 28

/* Values. */

struct unit {
    const char *text;
    uint64_t factor;
};

/* The first unit that divides a number is used for output. */
static const struct {
    const char *description;
    struct unit units[8];
} numbers[] = {
    /* clang-format off */
    [FLAG_COUNT] = {"number (digits only)", {{"", 1}}},
    [FLAG_SIZE] = {"size (digits, directly followed by K, M or G)",
                   {{"GiB", 1u << 30}, {"G", 1u << 30}, {"MiB", 1u << 20}, {"M", 1u << 20},
                    {"KiB", 1u << 10}, {"K", 1u << 10}, {"", 1}}},
    [FLAG_DURATION] = {"duration (digits, directly followed by ms, s, m, h, d or w)",
                       {{"d", 86400000}, {"h", 3600000}, {"m", 60000}, {"s", 1000}, {"ms", 1},
                        {"w", 604800000}}},
    /* clang-format on */
};

/* Takes digits and their unit from the front of `*text`. */
static bool take_amount(const struct flag *flag, const char **text, bool is_first,
                        uint64_t *ret_number, uint64_t *ret_factor)
{
    const char *rest = *text, *ending = strrchr(flag->name, '_');
    for (*ret_number = 0; *rest >= '0' && *rest <= '9'; rest++) {
        if (__builtin_mul_overflow(*ret_number, 10, ret_number) ||
            __builtin_add_overflow(*ret_number, (uint64_t)(*rest - '0'), ret_number))
            return false;
    }
    if (rest == *text)
        return false;
    const size_t size = flag->kind == FLAG_DURATION ? strcspn(rest, "0123456789") : strlen(rest);
    const struct unit *unit = numbers[flag->kind].units;
    while (unit->text != NULL &&
           (strlen(unit->text) != size || memcmp(rest, unit->text, size) != 0))
        unit++;
    *text = rest + size;
    *ret_factor = unit->text != NULL ? unit->factor : 1;
    return unit->text != NULL ||
           (size == 0 && is_first &&
            (*ret_number == 0 || (ending != NULL && strcmp(ending, "_ms") == 0)));
}

static bool read_number(const struct flag *flag, const char *text, uint64_t *ret_number)
{
    uint64_t sum = 0, number = 0, factor = UINT64_MAX;
    do {
        const uint64_t before = factor;
        if (!take_amount(flag, &text, before == UINT64_MAX, &number, &factor) || factor >= before ||
            __builtin_mul_overflow(number, factor, &number) ||
            __builtin_add_overflow(sum, number, &sum))
            return false;
    } while (*text != '\0');
    *ret_number = sum;
    return sum >= flag->least && (flag->most == 0 || sum <= flag->most);
}

static const char *choices_of(const struct flag *flag)
{
    return flag->kind == FLAG_SWITCH ? "false|true" : flag->form;
}

static bool read_choice(const char *choices, const char *text, uint64_t *ret_index)
{
    for (*ret_index = 0;; ++*ret_index) {
        size_t size = strcspn(choices, "|");
        if (size == strlen(text) && strncmp(choices, text, size) == 0)
            return true;
        if (choices[size] == '\0')
            return false;
        choices += size + 1;
    }
}

bool flag_read(const struct flag *flag, const char *text, uint64_t *ret_number,
               char ret_reason[FLAG_TEXT_BYTES])
{
    char least[FLAG_TEXT_BYTES], most[FLAG_TEXT_BYTES];
    switch (flag->kind) {
    case FLAG_TEXT:
    case FLAG_ANY_TEXT:
        snprintf(ret_reason, FLAG_TEXT_BYTES, "it is empty");
        return text[0] != '\0' || flag->kind == FLAG_ANY_TEXT;
    case FLAG_SWITCH:
    case FLAG_CHOICE:
        snprintf(ret_reason, FLAG_TEXT_BYTES, "\"%.64s\" is not %s%s", text,
                 flag->kind == FLAG_SWITCH ? "true or false" : "one of ",
                 flag->kind == FLAG_SWITCH ? "" : flag->form);
        return read_choice(choices_of(flag), text, ret_number);
    case FLAG_COUNT:
    case FLAG_SIZE:
    case FLAG_DURATION:
        break;
    }
    flag_format(flag, flag->least, least);
    flag_format(flag, flag->most, most);
    snprintf(ret_reason, FLAG_TEXT_BYTES, "\"%.64s\" is not a %s from %.24s %s%.24s", text,
             numbers[flag->kind].description, least, flag->most != 0 ? "to " : "up",
             flag->most != 0 ? most : "");
    return read_number(flag, text, ret_number);
}

void flag_format(const struct flag *flag, uint64_t number, char ret_text[FLAG_TEXT_BYTES])
{
    if (flag->kind == FLAG_SWITCH || flag->kind == FLAG_CHOICE) {
        const char *choice = choices_of(flag);
        for (; number > 0; number--)
            choice += strcspn(choice, "|") + 1;
        snprintf(ret_text, FLAG_TEXT_BYTES, "%.*s", (int)strcspn(choice, "|"), choice);
        return;
    }
    const struct unit *unit = numbers[flag->kind].units;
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

/* Returns the edit distance: how many letters must be inserted, deleted or replaced. A name without
 * its last words, such as max_body for max_body_bytes, counts as one edit. */
static uint64_t count_edits(const char *from, const char *to)
{
    uint64_t row[NAME_BYTES + 1] = {0};
    const size_t height = strlen(from), width = strnlen(to, NAME_BYTES);
    for (size_t i = 0; i <= width; i++)
        row[i] = i;
    for (size_t line = 1; line <= height; line++) {
        uint64_t diagonal = row[0];
        row[0] = line;
        for (size_t i = 1; i <= width; i++) {
            const uint64_t replaced = diagonal + (normalize(from[line - 1]) != to[i - 1]);
            diagonal = row[i];
            row[i] = min_u64(min_u64(row[i], row[i - 1]) + 1, replaced);
        }
    }
    return height < width && row[height] == 0 && to[height] == '_' ? 1 : row[width];
}

bool similar_offer(struct similar *similar, const char *name)
{
    const uint64_t edits = count_edits(similar->typed, name);
    if (strlen(similar->typed) <= EDITS_MAX ||
        edits >= (similar->nearest != NULL ? similar->edits : EDITS_MAX + 1))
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
        nearest = similar_offer(&similar, flags[i].name) ? &flags[i] : nearest;
    return nearest;
}

/* Command lines. */

struct parser {
    struct command_line *line;
    char *const *next, *const *end; /* the arguments that are left */
    struct varve_error *error;
};

#define REFUSE(parser, ...) error_set((parser)->error, VARVE_INVALID, __VA_ARGS__)

/* `text` is the value if it stands in the same argument as the flag, else NULL. */
static enum varve_status set_flag(struct parser *parser, const struct flag *flag, const char *text)
{
    struct flag_value *value = &parser->line->values[flag - parser->line->flags];
    char name[FLAG_TEXT_BYTES], reason[FLAG_TEXT_BYTES];
    if (text == NULL && flag->kind == FLAG_SWITCH)
        text = "true";
    if (text == NULL && parser->next == parser->end)
        return REFUSE(parser, "%s: it needs a value", flag_spell(flag, name));
    if (text == NULL && strncmp(*parser->next, "--", 2) == 0)
        return REFUSE(parser, "%s: it needs a value (join one that begins with -- to it by =)",
                      flag_spell(flag, name));
    value->text = text != NULL ? text : *parser->next++;
    if (!flag_read(flag, value->text, &value->number, reason))
        return REFUSE(parser, "%s: %s", flag_spell(flag, name), reason);
    value->given = flag->kind != FLAG_SWITCH || value->number != 0;
    return VARVE_OK;
}

/* The message leaves out a value, which may be a secret. */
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

static enum varve_status parse_name(struct parser *parser, const char *word)
{
    const char *equals = strchr(word, '=');
    char name[NAME_BYTES];
    snprintf(name, sizeof name, "%.*s", (int)strcspn(word + 2, "="), word + 2);
    for (char *at = strchr(name, '-'); at != NULL; at = strchr(at, '-'))
        *at = '_';
    for (size_t i = 0; i < parser->line->flag_count; i++) {
        const struct flag *flag = &parser->line->flags[i];
        const bool is_old = flag->old_name != NULL && strcmp(flag->old_name, name) == 0;
        if (is_old || strcmp(flag->name, name) == 0) {
            parser->line->values[i].has_old_name = is_old;
            return set_flag(parser, flag, equals != NULL ? equals + 1 : NULL);
        }
    }
    return refuse_unknown(parser, word, name);
}

static enum varve_status parse_letters(struct parser *parser, const char *word)
{
    const struct flag *const end = parser->line->flags + parser->line->flag_count;
    enum varve_status status = VARVE_OK;
    for (const char *at = word + 1; status == VARVE_OK && *at != '\0'; at++) {
        const struct flag *flag = parser->line->flags;
        while (flag < end && flag->letter != *at)
            flag++;
        if (flag == end)
            return refuse_unknown(parser, (char[]){'-', *at, '\0'}, word + 1);
        if (flag->kind != FLAG_SWITCH)
            return set_flag(parser, flag, at[1] != '\0' ? at + 1 : NULL);
        status = set_flag(parser, flag, NULL);
    }
    return status;
}

enum varve_status flags_parse(struct command_line *line, int count, char *const *arguments,
                              struct varve_error *ret_error)
{
    struct parser parser = {line, arguments + 1, arguments + count, ret_error};
    enum varve_status status = VARVE_OK;
    bool flags_ended = false;
    char reason[FLAG_TEXT_BYTES];
    for (size_t i = 0; i < line->flag_count; i++) {
        const struct flag *flag = &line->flags[i];
        if (flag->default_text != NULL && line->values[i].text == NULL &&
            !flag_read(flag, flag->default_text, &line->values[i].number, reason))
            return REFUSE(&parser, "the default of %s: %s", flag->name, reason);
    }
    line->operand_count = 0;
    while (status == VARVE_OK && parser.next < parser.end) {
        char *word = *parser.next++;
        if (flags_ended || word[0] != '-' || word[1] == '\0') {
            if (line->operands == NULL)
                return REFUSE(&parser, "\"%.64s\" is not a flag; --help lists them", word);
            line->operands[line->operand_count++] = word;
            flags_ended |= line->stops_at_operand;
        } else if (strcmp(word, "--") == 0 && line->operands != NULL) {
            flags_ended = true;
        } else {
            status = word[1] == '-' ? parse_name(&parser, word) : parse_letters(&parser, word);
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
