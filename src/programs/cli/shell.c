/*
 * varve shell: reads commands, one per line, and runs them on one open store. Words can be quoted
 * as in a shell, but JSON needs no quotes. The upper-case commands PUT, SET, GET, DELETE, DEL,
 * STATS, COMPACT and FLUSH respond like the small stores of textbooks: with OK, the value, (nil),
 * or a short summary.
 */
#include <assert.h>
#include <errno.h>
#include <histedit.h>
#include <langinfo.h>
#include <locale.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/buf.h"
#include "base/slice.h"
#include "base/text/log_escape.h"
#include "programs/cli/command.h"
#include "programs/cli/output.h"
#include "programs/cli/store_limits.h"
#include "programs/common/print_line.h"
#include "json/jansson_load.h"
#include "json/scanner.h"

#define HISTORY_LINES 1000
#define COMPLETE_KEYS 40u
#define WORDS_MAX 1000000u       /* of a line */
#define QUOTED_BYTES_PER_BYTE 4u /* the most that quoting takes, in '\'' */

struct shell {
    struct cli *cli;
    size_t line_bytes_max; /* 0 until a line is large enough to ask the store */
    /* At the prompt, that of the last command; otherwise that of the last failure. */
    enum cli_exit result;
    bool has_read_absent_key; /* true if the last line was a get or ttl of an absent key */
    bool has_sh_syntax;       /* true if the last line seems to have a comment or an operator */
    bool has_ended;
};

static const struct {
    const char *word, *command;
    bool says_ok;
} upper_case_commands[] = {
    {"PUT", "put", true},         {"SET", "put", true},     {"GET", "get", false},
    {"DELETE", "del", true},      {"DEL", "del", true},     {"STATS", "stats", false},
    {"COMPACT", "compact", true}, {"FLUSH", "flush", true},
};

static bool is_quit(const char *word)
{
    return strcasecmp(word, "quit") == 0 || strcasecmp(word, "exit") == 0;
}

/* Runs a command on the shell's store. Its options do not affect later commands. */
static enum cli_exit run_command(struct shell *shell, const struct cli_command *command, int count,
                                 char **words, bool is_upper_case)
{
    /* Other commands reject the extra words, but del would take them for keys. */
    if (command == &command_del && shell->has_sh_syntax)
        return cli_fail(CLI_USAGE, "nothing was deleted: a comment or a second command needs a "
                                   "line of its own; if that word is a key, quote it");

    struct cli own = {.commands = shell->cli->commands,
                      .shell = shell->cli,
                      .in_shell = true,
                      .is_upper_case = is_upper_case};
    own.options[OPTION_json] = shell->cli->options[OPTION_json];
    own.options[OPTION_key64] = shell->cli->options[OPTION_key64];
    enum cli_exit result = cli_run(&own, command, count, words);

    /* Other commands have this exit status too, such as a cp that had nothing to copy. */
    const bool is_read = command == &command_get || command == &command_ttl;
    shell->has_read_absent_key = is_read && result == CLI_ABSENT;
    return is_upper_case && shell->has_read_absent_key ? CLI_OK : result; /* no failure for GET */
}

/* Runs upper_case_commands[i] as the ordinary command that it stands for. Prints OK after a command
 * that has no output of its own. */
static enum cli_exit run_upper_case(struct shell *shell, size_t i, int count, char **words)
{
    char name[16];
    snprintf(name, sizeof name, "%s", upper_case_commands[i].command);
    words[0] = name;
    const struct cli_command *command = command_find(shell->cli, name);
    assert(command != NULL);

    /* Turn PUT KEY VALUE into put KEY -- VALUE, because the value may look like an option. */
    char end_of_options[] = "--";
    char *with_value[] = {name, NULL, end_of_options, NULL, NULL};
    if (command->takes_value && count == 3) {
        with_value[1] = words[1];
        with_value[3] = words[2];
        words = with_value;
        count++;
    }

    enum cli_exit result = run_command(shell, command, count, words, /* is_upper_case */ true);
    if (upper_case_commands[i].says_ok && result == CLI_OK)
        printf("OK\n");
    return result;
}

/* Runs the command that the first word names, or ends the shell if that is quit or exit. */
static enum cli_exit run_words(struct shell *shell, int count, char **words)
{
    for (size_t i = 0; i < ARRAY_COUNT(upper_case_commands); i++)
        if (strcmp(words[0], upper_case_commands[i].word) == 0)
            return run_upper_case(shell, i, count, words);
    shell->has_ended = is_quit(words[0]);
    if (shell->has_ended)
        return CLI_OK;

    /* These three commands take over the process, so the shell does not offer them. */
    const struct cli_command *command = command_find(shell->cli, words[0]);
    if (command == NULL || command == &command_shell || command == &command_serve ||
        command == &command_lock)
        return cli_fail_unknown_command(shell->cli, words[0]);
    return run_command(shell, command, count, words, /* is_upper_case */ false);
}

/* Returns whether a line of `size` bytes is too long for the largest value that the store takes. */
static bool is_too_long(struct shell *shell, size_t size)
{
    if (size <= SMALL_INPUT_BYTES)
        return false;
    if (shell->line_bytes_max == 0)
        shell->line_bytes_max =
            QUOTED_BYTES_PER_BYTE * store_limits_read(shell->cli->store).value_bytes +
            SMALL_INPUT_BYTES;
    return size > shell->line_bytes_max;
}

static enum cli_exit fail_too_long(const struct shell *shell)
{
    return cli_fail(CLI_REFUSED,
                    "the line is too long: the limit is %u words, and for this store %zu bytes",
                    WORDS_MAX, shell->line_bytes_max);
}

/* Sets `ret_size` to the size of the JSON object or array that `text` begins with, if a word ends
 * with it, and otherwise to 0, as for the key {user1}/name. VARVE_INVALID: the line ends inside the
 * JSON, as when several lines of it are pasted. Returns VARVE_NO_MEMORY if memory runs out. */
static enum varve_status measure_json_word(struct varve_slice text, size_t *ret_size)
{
    json_error_t parsed;
    const size_t flags = JSON_DISABLE_EOF_CHECK | JSON_DECODE_INT_AS_REAL | JSON_ALLOW_NUL;
    json_t *tree = tree_load(text, flags, &parsed);
    if (tree == NULL && tree_ran_out_of_memory(&parsed))
        return status_raise(VARVE_NO_MEMORY);
    if (tree == NULL && json_error_code(&parsed) == json_error_premature_end_of_input)
        return status_raise(VARVE_INVALID);

    /* strchr also finds the NUL at the end of the text. */
    const bool is_word = tree != NULL && strchr(" \t\n", text.data[parsed.position]) != NULL;
    *ret_size = is_word ? (size_t)parsed.position : 0;
    json_decref(tree);
    return VARVE_OK;
}

/* Like measure_json_word, for a line that is too large for a tree, which takes up to 75 times the
 * size of its text. It also rejects duplicate names and deep nesting, like the server. */
static enum varve_status measure_large_json_word(struct varve_slice text, size_t *ret_size)
{
    struct scanner scanner = scanner_of(text);
    struct varve_slice value;
    if (!scanner_take_value(&scanner, &value))
        return status_raise(VARVE_INVALID);

    const enum varve_status status = scanner_check(value, /* depth */ 0, NULL);
    if (status == VARVE_NO_MEMORY)
        return status;

    /* Brackets that span words must be JSON, or each of those words would be scanned again. */
    const bool is_json = status == VARVE_OK;
    if (!is_json && strcspn((const char *)value.data, " \t") < value.size)
        return status_raise(VARVE_INVALID);
    *ret_size = is_json && strchr(" \t\n", text.data[value.size]) != NULL ? value.size : 0;
    return VARVE_OK;
}

static enum cli_exit fail_invalid_json(void)
{
    return cli_fail(CLI_USAGE, "not valid JSON on one line; to pass it as text, quote it");
}

static enum cli_exit fail_unfinished_word(void)
{
    return cli_fail(CLI_USAGE, "the closing quote is missing, or the line ends with a backslash");
}

/* Appends the word that `text` begins with to `out`, without its quotes, and sets `ret_size` to its
 * size in `text`. `out` must have room for it. May set shell->has_sh_syntax. Prints a failure. */
static enum cli_exit unquote_word(struct shell *shell, const char *text, struct buf *out,
                                  size_t *ret_size)
{
    char quote = '\0';         /* the quote that is open, if any */
    bool in_bracket = false;   /* the word has had an unquoted { or [ */
    bool has_operator = false; /* the word has had an unquoted &, |, < or > */
    const char *at = text;
    shell->has_sh_syntax |= strchr("#;&|<>", *at) != NULL;
    for (; *at != '\0' && (quote != '\0' || strchr(" \t\n", *at) == NULL); at++) {
        if (*at == '\\' && quote != '\'') {
            at++;
            if (*at == '\0' || *at == '\n')
                return fail_unfinished_word();
            if (quote == '"' && strchr("\"'\\", *at) == NULL) /* "C:\temp" keeps its backslash */
                out->data[out->size++] = '\\';
        } else if (*at == quote) {
            quote = '\0';
            continue;
        } else if (quote == '\0' && (*at == '"' || *at == '\'')) {
            if (in_bracket) /* a word like {'on':True} would silently lose its quotes */
                return fail_invalid_json();
            quote = *at;
            continue;
        } else if (quote == '\0') {
            in_bracket |= *at == '{' || *at == '[';
            const bool is_operator = strchr("&|<>", *at) != NULL;
            has_operator |= is_operator;
            shell->has_sh_syntax |= *at == ';' || (is_operator && at[1] == *at);
        }
        out->data[out->size++] = (uint8_t)*at;
    }

    /* A last word such as a|b is just a key, but any word after it may be another command's. */
    shell->has_sh_syntax |= has_operator && at[strspn(at, " \t\n")] != '\0';
    *ret_size = (size_t)(at - text);
    return quote == '\0' ? CLI_OK : fail_unfinished_word();
}

/* Puts the words of the line into the empty buffer `out`, each followed by a NUL. A word that is
 * JSON, such as {"on": true}, keeps its quotes. Sets shell->has_sh_syntax. Prints a failure.
 * libedit's tokenizer grows its buffer in fixed steps, which is quadratic if realloc copies. */
static enum cli_exit split_line(struct shell *shell, const char *line, struct buf *out,
                                size_t *ret_count)
{
    /* No word grows, and its NUL takes the place of the character that ends it. */
    const struct varve_slice whole = varve_slice_str(line);
    if (buf_reserve(out, whole.size + 1) != VARVE_OK)
        return cli_fail(CLI_OTHER, "out of memory");

    shell->has_sh_syntax = false;
    *ret_count = 0;
    for (const char *at = line + strspn(line, " \t"); *at != '\0' && *at != '\n';) {
        if (*ret_count == WORDS_MAX)
            return fail_too_long(shell);

        size_t size = 0;
        enum varve_status status = VARVE_OK;
        const bool may_be_json = *at == '{' || *at == '[';
        const struct varve_slice rest = slice_skip(whole, (size_t)(at - line));
        if (may_be_json && whole.size <= SMALL_INPUT_BYTES)
            status = measure_json_word(rest, &size);
        else if (may_be_json)
            status = measure_large_json_word(rest, &size);
        if (status == VARVE_NO_MEMORY)
            return cli_fail(CLI_OTHER, "out of memory");
        if (status != VARVE_OK)
            return fail_invalid_json();

        if (size > 0) {
            memcpy(out->data + out->size, at, size);
            out->size += size;
        } else {
            const enum cli_exit result = unquote_word(shell, at, out, &size);
            if (result != CLI_OK)
                return result;
        }
        out->data[out->size++] = '\0';
        ++*ret_count;
        at += size + strspn(at + size, " \t");
    }
    return CLI_OK;
}

/* Runs the `count` words that split_line has put into `text`. */
static enum cli_exit run_split_line(struct shell *shell, char *text, size_t count)
{
    char **words = calloc(count + 1, sizeof *words);
    if (words == NULL)
        return cli_fail(CLI_OTHER, "out of memory");
    for (size_t i = 0; i < count; i++) {
        words[i] = text;
        text += strlen(text) + 1;
    }

    const enum cli_exit result = run_words(shell, (int)count, words);
    free(words);
    return result;
}

/* Runs the line as a command, and flushes its output. If that cannot be written, the shell ends. */
static enum cli_exit run_line(struct shell *shell, const char *line)
{
    if (line[strspn(line, " \t")] == '#') /* a comment */
        return CLI_OK;

    struct buf text = {0};
    size_t count = 0;
    enum cli_exit result = split_line(shell, line, &text, &count);
    if (result == CLI_OK && count > 0)
        result = run_split_line(shell, (char *)text.data, count);
    buf_deinit(&text);

    const enum cli_exit flushed = output_end(CLI_OK);
    if (flushed == CLI_OK)
        return result;
    shell->has_ended = true;
    return flushed;
}

static char *prompt(EditLine *editor)
{
    static char text[] = "varve> ";
    return text;
}

struct matches {
    struct buf common; /* common prefix of all matches */
    struct buf list;   /* one match per line */
    size_t count;
};

/* Adds the item's key to the list of matches, and shortens their common prefix to what the key
 * shares with it. */
static enum varve_status add_match(void *context, const struct varve_client_item *item)
{
    struct matches *matches = context;
    size_t same = 0;
    while (same < matches->common.size && same < item->key.size &&
           matches->common.data[same] == item->key.data[same])
        same++;
    matches->common.size = same;
    matches->count++;
    if (matches->count == 1)
        RETURN_UNLESS_OK(buf_assign(&matches->common, item->key));

    char name[4 * VARVE_KEY_BYTES_MAX]; /* a byte may become \xNN */
    const size_t size = escape_write(name, sizeof name, item->key, ESCAPE_DISPLAY);
    RETURN_UNLESS_OK(buf_append(&matches->list, name, size));
    return buf_append_byte(&matches->list, '\n');
}

static void match_commands(struct matches *matches, const struct cli_command *const *commands,
                           struct varve_slice word)
{
    for (size_t i = 0; commands[i] != NULL; i++)
        if (strncmp(commands[i]->name, (const char *)word.data, word.size) == 0) {
            const struct varve_client_item item = {.key = varve_slice_str(commands[i]->name)};
            (void)add_match(matches, &item); /* if there is no memory, the match is omitted */
        }
}

/* Adds the first COMPLETE_KEYS keys that begin with `word` to the matches, and finds the common
 * prefix of all such keys. After a failed read, nothing is completed. */
static void match_keys(struct matches *matches, struct store *store, struct varve_slice word)
{
    struct varve_client_range range = {
        .prefix = word, .limit = COMPLETE_KEYS, .keys_only = true, .paged = true};
    enum varve_status status = STORE_CALL(store, range, &range, add_match, matches, NULL);
    if (status == VARVE_OK && matches->count == COMPLETE_KEYS) {
        /* There may be more. Keys are sorted, so the last one is enough to shorten the common
         * prefix to that of all. It is not added to the list. */
        size_t listed = matches->list.size;
        range.reverse = true;
        range.limit = 1;
        status = STORE_CALL(store, range, &range, add_match, matches, NULL);
        matches->list.size = listed;
    }
    if (status != VARVE_OK)
        buf_clear(&matches->common);
}

/* Returns how many bytes at the front of `text` are visible characters that need no quotes. */
static size_t plain_word_size(struct varve_slice text)
{
    size_t size = 0, step = 1;
    while (step > 0 && size < text.size && strchr(" \"'\\", text.data[size]) == NULL) {
        step = escape_plain_size(varve_slice_of(text.data + size, text.size - size));
        size += step;
    }
    return size;
}

/* Handles the Tab key: completes the word before the cursor, as a command if it is the first, and
 * otherwise as a key. Inserts what all matches have in common, or if that is nothing new, lists
 * them. The result tells libedit what to redraw. */
static unsigned char complete(EditLine *editor, int key)
{
    struct shell *shell = NULL;
    struct matches matches = {0};
    const LineInfo *line = el_line(editor);
    const char *word = line->cursor;
    el_get(editor, EL_CLIENTDATA, &shell);
    while (word > line->buffer && word[-1] != ' ')
        word--;

    const struct varve_slice typed = varve_slice_of(word, (size_t)(line->cursor - word));
    if (word == line->buffer)
        match_commands(&matches, shell->cli->commands, typed);
    else if (shell->cli->store != NULL)
        match_keys(&matches, shell->cli->store, typed);
    matches.common.size = plain_word_size(buf_slice(&matches.common)); /* what needs no quotes */

    unsigned char result = CC_ERROR; /* beeps */
    if (matches.common.size > typed.size && buf_append_byte(&matches.common, '\0') == VARVE_OK) {
        el_insertstr(editor, (const char *)matches.common.data + typed.size);
        result = CC_REFRESH;
    } else if (matches.count > 1) {
        printf("\n");
        if (output_value(buf_slice(&matches.list), /* raw */ false) == VARVE_OK &&
            fflush(stdout) == 0)
            result = CC_REDISPLAY;
    }
    buf_deinit(&matches.common);
    buf_deinit(&matches.list);
    return result;
}

static volatile sig_atomic_t is_command_running;

/* Handles Ctrl-C, which drops the typed line, or asks the running command to end. A second one
 * during a command ends the process, because the command may be stuck waiting for its server. */
static void on_interrupt(int number)
{
    if (is_command_running && cli_interrupted && signal(number, SIG_DFL) != SIG_ERR)
        (void)raise(number);
    cli_interrupted = true;
}

/* Reads lines at the prompt and runs them, until the shell ends. Saves the history to the file
 * `path` after each line, unless `path` is empty. */
static void run_typed_lines(struct shell *shell, EditLine *editor, History *lines, const char *path)
{
    const struct sigaction action = {.sa_handler = on_interrupt}; /* no SA_RESTART: ends a read */
    bool saves_history = path[0] != '\0';
    sigaction(SIGINT, &action, NULL);
    while (!shell->has_ended) {
        HistEvent event;
        int size = 0;
        cli_interrupted = false;
        const char *line = el_gets(editor, &size);
        if (line == NULL || size <= 0) { /* Ctrl-C only drops the line; Ctrl-D ends the shell */
            printf("\n");
            shell->has_ended = !cli_interrupted;
            continue;
        }
        if (line[0] == '\n')
            continue;

        /* Lines may contain secrets, so only the user may read the history file. */
        history(lines, &event, H_ENTER, line);
        const mode_t before = umask(077);
        if (saves_history && history(lines, &event, H_SAVE, path) == -1) {
            (void)cli_fail(CLI_OTHER, "%s: cannot save the history", path);
            saves_history = false; /* say it only once */
        }
        umask(before);

        cli_interrupted = false;
        is_command_running = true;
        shell->result = run_line(shell, line);
        is_command_running = false;
        clearerr(stdin); /* the command may have read until Ctrl-C or Ctrl-D */
    }
}

/* Switches to a UTF-8 locale, and returns false if there is none. In any other locale libedit would
 * silently drop non-ASCII letters, so that a command would name another key or a shorter prefix. */
static bool select_utf8_locale(void)
{
    if (setlocale(LC_CTYPE, "C.UTF-8") == NULL)
        setlocale(LC_CTYPE, "");
    if (strcmp(nl_langinfo(CODESET), "UTF-8") == 0)
        return true;

    cli_note("no UTF-8 locale is installed, so there is no prompt or history; type a command");
    return false;
}

/* Sets up libedit with a prompt, history and completion, and runs the lines that the user types. */
static void run_interactively(struct shell *shell)
{
    char path[4096] = "";
    const char *home = getenv("HOME");
    HistEvent event;
    History *history_lines = history_init();
    EditLine *editor = el_init("varve", stdin, stdout, stderr);
    if (history_lines == NULL || editor == NULL) {
        shell->result = cli_fail(CLI_OTHER, "cannot use the terminal");
        return;
    }

    if (home != NULL && home[0] != '\0')
        snprintf(path, sizeof path, "%s/.varve_history", home);
    history(history_lines, &event, H_SETSIZE, HISTORY_LINES);
    history(history_lines, &event, H_SETUNIQUE, 1);
    if (path[0] != '\0')
        history(history_lines, &event, H_LOAD, path);

    el_set(editor, EL_EDITOR, "emacs");
    el_set(editor, EL_PROMPT, prompt);
    el_set(editor, EL_HIST, history, history_lines);
    el_set(editor, EL_CLIENTDATA, shell);
    el_set(editor, EL_ADDFN, "complete", "Completes the word", complete);
    el_set(editor, EL_BIND, "^I", "complete", NULL);
    el_set(editor, EL_SIGNAL, 1);
    el_source(editor, NULL); /* the user's ~/.editrc */

    run_typed_lines(shell, editor, history_lines, path);
    history_end(history_lines);
    el_end(editor);
}

/* Replaces `line` by the next line of standard input, with a NUL after it. VARVE_END: there is
 * none. VARVE_TOO_LARGE: it is too long, and only partly read. status_reason describes the rest. */
static enum varve_status read_line(struct shell *shell, struct buf *line)
{
    buf_clear(line);
    for (int byte = 0; byte != '\n' && (byte = getc_unlocked(stdin)) != EOF;) {
        if (is_too_long(shell, line->size + 1))
            return status_raise(VARVE_TOO_LARGE);
        RETURN_UNLESS_OK(buf_reserve(line, sizeof "x"));
        line->data[line->size++] = (uint8_t)byte;
        line->data[line->size] = '\0';
    }
    if (ferror(stdin) != 0) /* half a line may name another key */
        return status_of_errno(errno);
    return line->size > 0 ? VARVE_OK : VARVE_END;
}

/* Runs a line from read_line. */
static enum cli_exit run_script_line(struct shell *shell, struct buf *line)
{
    char *text = (char *)line->data;
    if (strlen(text) != line->size)
        return cli_fail(CLI_USAGE, "a line contains a NUL");
    if (line->size >= 2 && strcmp(text + line->size - 2, "\r\n") == 0) /* a Windows line ending */
        memcpy(text + line->size - 2, "\n", sizeof "\n");
    return run_line(shell, text);
}

/* Runs each line of standard input as a command. A script stops at the first failure, because later
 * lines may depend on that one, as a del does on the cp before it. It continues after a read of an
 * absent key. Somebody who types the lines sees each failure, so then nothing stops the shell. */
static void run_script(struct shell *shell)
{
    const bool is_typed = isatty(STDIN_FILENO) == 1;
    struct buf line = {0};
    for (size_t number = 1; !shell->has_ended; number++) {
        const enum varve_status status = read_line(shell, &line);
        if (status == VARVE_END)
            break;

        enum cli_exit result;
        shell->has_read_absent_key = false;
        if (status == VARVE_OK)
            result = run_script_line(shell, &line);
        else if (status == VARVE_TOO_LARGE)
            result = fail_too_long(shell);
        else
            result = cli_fail(CLI_OTHER, "standard input: %s", status_reason(status));
        if (result != CLI_OK && shell->result != CLI_UNKNOWN) /* nothing may hide that one */
            shell->result = result;
        if (result != CLI_OK && !shell->has_read_absent_key && !is_typed && !shell->has_ended) {
            cli_note("the script stopped at line %zu", number);
            shell->has_ended = true;
        }
        shell->has_ended |= status != VARVE_OK; /* the rest of that line is no command */
    }
    buf_deinit(&line);
}

static enum cli_exit run_shell(struct cli *cli, int count, char **operands)
{
    struct shell shell = {.cli = cli};
    cli->in_shell = true;
    if (isatty(STDIN_FILENO) == 1 && output_is_terminal() && select_utf8_locale())
        run_interactively(&shell);
    else
        run_script(&shell);
    return shell.result;
}

const struct cli_command command_shell = {
    .name = "shell",
    .operands = "",
    .summary = "read commands interactively, with history and completion",
    .needs = NEEDS_PLACE,
    .run = run_shell,
};
