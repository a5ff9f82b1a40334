/*
 * base/command_line_flags.h: the command lines of all programs, and their numbers, sizes and
 * durations. A table describes the flags. Thread safe.
 *
 *   --name=value, --name value   _ and - are the same in a name
 *   --name, --name=false         a switch
 *   -r, -rl, -n5, -n 5           letters
 *   --                           only operands follow
 *
 * Units, choices, true, and false match in any letter case, so use a choice's index rather than its
 * text. The exception is M in a duration, which is rejected because it could mean months.
 *
 * A shell variable that is not set must not change the meaning of a command. So an empty value is
 * refused, and so is the next flag in place of a value.
 */
#ifndef BASE_COMMAND_LINE_FLAGS_H
#define BASE_COMMAND_LINE_FLAGS_H

#include <stddef.h>
#include <stdint.h>

#include "base/status.h"

#define FLAG_TEXTS_MAX 32u   /* repetitions of one flag */
#define FLAG_TEXT_BYTES 256u /* for a reason, a formatted number or a line of help */

enum flag_kind {
    FLAG_SWITCH,   /* true or false: 1 or 0 */
    FLAG_TEXT,     /* not empty */
    FLAG_ANY_TEXT, /* the caller checks it */
    FLAG_TEXTS,    /* like FLAG_TEXT, but it may be repeated */
    FLAG_COUNT,    /* digits */
    FLAG_SIZE,     /* bytes: digits, and optionally K, KiB, M, MiB, G or GiB */
    /* Milliseconds: digits and ms, s, m, h, d or w, or several of these with falling units: 1h30m.
     * Only 0 needs no unit. */
    FLAG_DURATION,
    FLAG_CHOICE, /* the index of a word in `form` */
};

struct flag {
    const char *name;
    enum flag_kind kind;
    const char *form; /* the value in the help, such as "FILE"; for FLAG_CHOICE "a|b|c" */
    const char *help;
    uint64_t least, most;     /* bounds of a number; `most` 0: no upper bound */
    const char *default_text; /* of a number or choice; NULL: 0 */
    char letter;              /* 0: none */
    bool is_overridable;      /* true if the last value counts even with `rejects_repeats` */
};

struct flag_value {
    bool given;       /* false also for --switch=false */
    const char *text; /* borrowed from the arguments; NULL if the flag is absent */
    uint64_t number;
    const char *texts[FLAG_TEXTS_MAX]; /* all values of FLAG_TEXTS; `number` counts them */
};

/* Parses the value of a flag. If it is invalid, returns false and writes the reason. */
bool flag_read(const struct flag *flag, const char *text, uint64_t *ret_number,
               char ret_reason[FLAG_TEXT_BYTES]);
/* Writes the value of a switch, number or choice in a form that flag_read accepts. */
void flag_format(const struct flag *flag, uint64_t number, char ret_text[FLAG_TEXT_BYTES]);
/* Writes the flag as on a command line, such as --if-absent. Returns `ret_text`. */
const char *flag_spell(const struct flag *flag, char ret_text[FLAG_TEXT_BYTES]);
/* Writes the flag's line of the help, without a line feed. Returns `ret_text`. */
const char *flag_describe(const struct flag *flag, char ret_text[FLAG_TEXT_BYTES]);

/* Finds the name that a typed word most likely misspells. Set `typed`, and offer each name. */
struct similar {
    const char *typed;
    const char *nearest; /* NULL: no name was similar */
    uint64_t edits;
};
/* Makes `name`, which is borrowed, the nearest one if it is similar to the typed word and nearer
 * than all names before. Returns whether it did. */
bool similar_offer(struct similar *similar, const char *name);
/* Returns the flag that `name` most likely misspells, or NULL if none is similar. */
const struct flag *flags_find_similar(const struct flag *flags, size_t count, const char *name);

struct command_line {
    const struct flag *flags;
    size_t flag_count;
    struct flag_value *values; /* one per flag: zeroed, or from an earlier command line */
    /* Receives the operands and a NULL. May be the arguments themselves. NULL: none is allowed. */
    char **operands;
    bool stops_at_operand; /* everything after the first operand is an operand, too */
    /* NULL, or a flag that is a switch here, whatever its kind. --name=TEXT means --name TEXT,
     * where TEXT must be the first operand. */
    const struct flag *operand_switch;
    /* The second operand is a program. A flag after it is refused, because it may be meant for that
     * program; -- before the program passes it on. */
    bool takes_command;
    /* If true, a second value for a flag is an error, even if the first came from an earlier
     * command line. If false, the last value counts. Switches may always be repeated. */
    bool rejects_repeats;
    int operand_count;    /* result */
    bool has_double_dash; /* result: -- has ended the flags */
};

/* Parses `arguments[1]` to `arguments[count - 1]` into the values and operands of `line`. If
 * `line->operands` is NULL, operands are refused. VARVE_INVALID: `ret_error` names the bad
 * argument. */
MUST_CHECK enum varve_status flags_parse(struct command_line *line, int count,
                                         char *const *arguments, struct varve_error *ret_error);

/* Whether --help or -h stands among these arguments, before any --. */
bool flags_ask_for_help(int count, char *const *arguments);

#endif
