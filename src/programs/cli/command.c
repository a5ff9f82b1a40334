/* Runs a command with its options and its store, and holds what several commands need. */
#include "programs/cli/command.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

#include "base/minmax.h"
#include "base/slice.h"
#include "client/raw_request.h"
#include "client/server_clock.h"
#include "programs/cli/output.h"
#include "programs/common/local_server.h"
#include "programs/common/print_line.h"
#include "json/base64.h"

#define OP_SYNTAX_BYTES 48u /* about the JSON around a key and its value */

#define OPTION_ROW(name, kind, ...) {#name, FLAG_##kind, __VA_ARGS__},
const struct flag cli_flags[OPTION_COUNT] = {CLI_OPTION_MAP(OPTION_ROW)};

const struct command_synonym command_synonyms[] = {
    {"set", "put"}, {"rm", "del"},        {"delete", "del"}, {"list", "ls"},
    {"keys", "ls"}, {"status", "health"}, {"info", "stats"}, {NULL},
};

const struct cli_command *command_find(const struct cli *cli, const char *name)
{
    for (size_t i = 0; command_synonyms[i].name != NULL; i++)
        if (strcasecmp(command_synonyms[i].name, name) == 0)
            name = command_synonyms[i].command;
    for (size_t i = 0; cli->commands[i] != NULL; i++)
        if (strcasecmp(cli->commands[i]->name, name) == 0)
            return cli->commands[i];
    return NULL;
}

void cli_print_options(option_mask options)
{
    char line[FLAG_TEXT_BYTES];
    for (size_t i = 0; i < OPTION_COUNT; i++) {
        if ((options >> i & 1) != 0)
            puts(flag_describe(&cli_flags[i], line));
    }
}

/* Subcommands */

/* Returns the mask of the options that any subcommand takes; 0 if the command has none. */
static option_mask subcommand_all_options(const struct cli_command *command)
{
    option_mask options = 0;
    for (size_t i = 0; command->subcommands != NULL && command->subcommands[i].name != NULL; i++)
        options |= command->subcommands[i].options;
    return options;
}

/* Prints `label`, and then the line "varve COMMAND SUBCOMMAND ARGUMENTS". */
static void print_call(FILE *file, const char *label, const struct cli_command *command,
                       const struct subcommand *subcommand, const char *arguments)
{
    fprintf(file, "%svarve %s %s%s%s\n", label, command->name, subcommand->name,
            arguments[0] != '\0' ? " " : "", arguments);
}

static void print_subcommands(FILE *file, const struct cli_command *command)
{
    fprintf(file, "usage: varve %s %s\n%s\n\n", command->name, command->operands, command->summary);
    for (const struct subcommand *each = command->subcommands; each->name != NULL; each++) {
        print_call(file, "  ", command, each, each->operands);
        fprintf(file, "        %s\n", each->summary);
    }
    fprintf(file, "\nRun varve %s SUBCOMMAND --help for options and an example.\n", command->name);
}

/* Returns the subcommand `name`. If there is none, suggests a similar one or lists all, and returns
 * NULL. */
static const struct subcommand *subcommand_find_or_report(const struct cli_command *command,
                                                          const char *name)
{
    struct similar similar = {.typed = name};
    for (const struct subcommand *each = command->subcommands; each->name != NULL; each++) {
        if (strcmp(each->name, name) == 0)
            return each;

        /* Whoever looks for ls often types list, or misspells that. */
        const bool is_nearest =
            similar_offer(&similar, strcmp(each->name, "ls") == 0 ? "list" : each->name);
        if (is_nearest)
            similar.nearest = each->name;
    }

    if (similar.nearest != NULL) {
        cli_note("there is no subcommand \"%s\"; did you mean %s?", name, similar.nearest);
        return NULL;
    }
    cli_note("there is no subcommand \"%s\"", name);
    print_subcommands(stderr, command);
    return NULL;
}

/* Prints the usage, the options and an example of the subcommand `name`. With NULL, lists all
 * subcommands. If there is none of that name, reports that and returns CLI_USAGE. */
static enum cli_exit subcommand_print_help(const struct cli_command *command, const char *name)
{
    if (name == NULL) {
        print_subcommands(stdout, command);
        return CLI_OK;
    }
    const struct subcommand *subcommand = subcommand_find_or_report(command, name);
    if (subcommand == NULL)
        return CLI_USAGE;

    print_call(stdout, "usage: ", command, subcommand, subcommand->operands);
    printf("%s\n%s", subcommand->summary, subcommand->options != 0 ? "\n" : "");
    cli_print_options(subcommand->options);
    if (subcommand->details != NULL)
        printf("\n%s", subcommand->details);
    print_call(stdout, "\nexample: ", command, subcommand, subcommand->example);
    return CLI_OK;
}

static enum cli_exit subcommand_fail_usage(const struct cli_command *command,
                                           const struct subcommand *subcommand)
{
    print_call(stderr, "varve: usage: ", command, subcommand, subcommand->operands);
    return CLI_USAGE;
}

/* Sets cli->subcommand to the one that the first operand names. If there is none, or the other
 * operands or cli->options do not fit it, reports that and returns CLI_USAGE. */
static enum cli_exit subcommand_choose(struct cli *cli, const struct cli_command *command,
                                       int count, char **operands)
{
    if (count == 0) {
        cli_note("a subcommand is missing");
        print_subcommands(stderr, command);
        return CLI_USAGE;
    }
    const struct subcommand *chosen = subcommand_find_or_report(command, operands[0]);
    if (chosen == NULL)
        return CLI_USAGE;
    if (count - 1 < chosen->operands_min || count - 1 > chosen->operands_max)
        return subcommand_fail_usage(command, chosen);

    /* The parser has accepted the options of all subcommands. */
    const option_mask foreign = subcommand_all_options(command) & ~chosen->options;
    for (size_t i = 0; i < OPTION_COUNT; i++) {
        const bool is_foreign = cli->options[i].given && (foreign >> i & 1) != 0;
        const bool is_missing = !cli->options[i].given && (chosen->required_options >> i & 1) != 0;
        if (is_foreign || is_missing) {
            char name[FLAG_TEXT_BYTES];
            cli_note("%s %s", flag_spell(&cli_flags[i], name),
                     is_missing ? "is required" : "does not apply here");
            return subcommand_fail_usage(command, chosen);
        }
    }
    cli->subcommand = (size_t)(chosen - command->subcommands);
    return CLI_OK;
}

/* Commands */

enum cli_exit command_print_help(const struct cli_command *command, const char *word)
{
    if (command->subcommands != NULL)
        return subcommand_print_help(command, word);

    printf("usage: varve %s%s%s\n%s\n", command->name, command->operands[0] != '\0' ? " " : "",
           command->operands, command->summary);
    if (command->print_details != NULL) {
        printf("\n");
        command->print_details();
    }
    if (command->options != 0)
        printf("\n");

    option_mask options = command->options;
    if (command->takes_prefixes) {
        const struct flag prefix = {"prefix", FLAG_SWITCH, NULL, "both arguments are prefixes"};
        puts(flag_describe(&prefix, (char[FLAG_TEXT_BYTES]){0}));
        options &= ~WITH(prefix);
    }
    cli_print_options(options);
    return CLI_OK;
}

/* Returns whether the command may be suggested for a typed word that is similar to its name. One
 * that destroys data must also begin with the same three letters. Otherwise a question, such as
 * "match", could lead to a write, such as "batch". */
static bool is_safe_suggestion(const struct cli_command *command, const char *typed)
{
    return !command->destroys_data || strncasecmp(typed, command->name, 3) == 0;
}

/* Appends a word to a list with commas. What does not fit is cut off. */
static void append_to_list(char list[PRINT_LINE_BYTES], const char *word)
{
    const size_t size = strlen(list);
    snprintf(list + size, PRINT_LINE_BYTES - size, "%s%s", size > 0 ? ", " : "", word);
}

enum cli_exit cli_fail_unknown_command(const struct cli *cli, const char *name)
{
    static const char *const tool_commands[] = {"restore", "drill", "verify", "repair"};
    for (size_t i = 0; i < ARRAY_COUNT(tool_commands); i++)
        if (strcmp(name, tool_commands[i]) == 0)
            return cli_fail(CLI_USAGE, "this is a varve-tool command: run varve-tool %s", name);

    /* Suggest a similar name, unless the command exists and is only unavailable in the shell. */
    struct similar similar = {.typed = name};
    for (size_t i = 0; cli->commands[i] != NULL; i++)
        (void)similar_offer(&similar, cli->commands[i]->name);
    if (similar.nearest != NULL && command_find(cli, name) == NULL &&
        is_safe_suggestion(command_find(cli, similar.nearest), name))
        return cli_fail(CLI_USAGE, "there is no command \"%s\"; did you mean %s?", name,
                        similar.nearest);
    if (cli->in_shell)
        return cli_fail(CLI_USAGE, "there is no command \"%s\" here; help lists them", name);

    char names[PRINT_LINE_BYTES] = "";
    for (size_t i = 0; cli->commands[i] != NULL; i++)
        append_to_list(names, cli->commands[i]->name);
    return cli_fail(CLI_USAGE, "there is no command \"%s\"; see varve help for these commands: %s",
                    name, names);
}

/* Returns the exit status for the result of a call. `http_status` is that of the response, or 0 if
 * there was none. */
static enum cli_exit exit_status_of(enum varve_status status, int http_status)
{
    switch (status) {
    case VARVE_OK:
        return CLI_OK;
    case VARVE_NOT_FOUND:
        return CLI_ABSENT;
    case VARVE_UNREACHABLE:
    case VARVE_CANCELLED:
        return CLI_UNREACHABLE;
    case VARVE_CONFLICT:
        return CLI_CONDITION;
    case VARVE_OUTCOME_UNKNOWN:
        return CLI_UNKNOWN;
    case VARVE_NOT_ERASED:
        return CLI_NOT_ERASED;
    case VARVE_BUSY:
    case VARVE_INVALID:
    case VARVE_TOO_LARGE:
    case VARVE_EXISTS:
    case VARVE_NO_SPACE:
    case VARVE_READ_ONLY:
    case VARVE_HISTORY_GONE:
    case VARVE_HISTORY_CHANGED:
        return CLI_REFUSED;
    default:
        return http_status == 403 ? CLI_REFUSED : CLI_OTHER;
    }
}

enum cli_exit cli_fail_store(const struct cli *cli, enum varve_status status,
                             const struct varve_slice *key)
{
    /* The store has only passed on that a callback could not print. output_end reports why. */
    if (status == VARVE_IO && output_has_failed())
        return CLI_OTHER;

    const struct varve_client_failure *failure = store_failure(cli->store);
    const enum cli_exit result = exit_status_of(status, failure->http_status);
    const char *hint = failure->http_status == 401
                           ? " (pass a valid token with --token-file or VARVE_CLIENT_TOKEN)"
                           : "";
    if (key == NULL)
        return cli_fail(result, "%s%s", failure->text, hint);

    /* After a failed condition, failure->revision is the key's revision, or 0 if it is absent. */
    char text[PRINT_LINE_BYTES];
    if (status == VARVE_CONFLICT && failure->revision != 0)
        snprintf(text, sizeof text,
                 "nothing was written: the key exists, and its revision is %" PRIu64,
                 failure->revision);
    else if (status == VARVE_CONFLICT && NUMBER_OF(cli, if_revision) != 0)
        snprintf(text, sizeof text, "nothing was written: there is no such key");
    else if (status == VARVE_NOT_FOUND)
        snprintf(text, sizeof text, "there is no such key");
    else
        snprintf(text, sizeof text, "%s%s", failure->text, hint);
    return cli_fail_key(result, *key, text);
}

enum cli_exit cli_report(const struct cli *cli, enum varve_status status)
{
    if (status == VARVE_OK)
        return CLI_OK;
    return cli_fail_store(cli, status, NULL);
}

static enum cli_exit fail_with(enum cli_exit result, const struct varve_error *error)
{
    return cli_fail(result, "%s%s%s", error->path, error->path[0] != '\0' ? ": " : "", error->text);
}

enum cli_exit cli_fail_error(const struct varve_error *error)
{
    /* The error only names what was being read at the signal, which would look like damage. */
    if (error->status == VARVE_CANCELLED && cli_interrupted)
        return cli_fail(CLI_INTERRUPTED, "interrupted");
    return fail_with(exit_status_of(error->status, 0), error);
}

/* Sets cli->store to the server or directory that --url or VARVE_URL names, or else to the server
 * on this machine. Does nothing if it is set already. Prints a failure. */
static enum cli_exit open_store(struct cli *cli, enum cli_needs needs)
{
    struct varve_client_options options;
    struct varve_options engine;
    struct varve_error error = {0};
    const char *url = TEXT_OF(cli, url);
    if (cli->store != NULL)
        return CLI_OK;

    varve_client_options_init(&options);
    varve_options_init(&engine);
    enum varve_status status = store_read_variable("VARVE_URL", &url, &error);
    options.url = url != NULL ? url : options.url;
    options.token_file = TEXT_OF(cli, token_file);
    options.ca_file = TEXT_OF(cli, cacert);
    options.insecure = GIVEN(cli, insecure);
    if (GIVEN(cli, timeout))
        options.timeout_ms = (uint32_t)NUMBER_OF(cli, timeout);
    engine.create_if_missing = needs == NEEDS_WRITER;

    if (status == VARVE_OK && url != NULL)
        status = store_open(&options, engine, &cli->store, &error);
    else if (status == VARVE_OK)
        status = local_server_open(options, &cli->store, &error);
    if (status == VARVE_OK)
        return CLI_OK;

    /* Opening a server does not connect yet, so only its options can have been wrong. */
    const bool is_server = strstr(options.url, "://") != NULL;
    if (is_server || status == VARVE_INVALID)
        return fail_with(CLI_USAGE, &error);
    if (status == VARVE_NOT_FOUND && needs == NEEDS_PLACE)
        return CLI_OK; /* the shell starts without a store, and its first write creates one */
    if (status == VARVE_NOT_FOUND || status == VARVE_LOCKED)
        return fail_with(CLI_UNREACHABLE, &error);
    return fail_with(CLI_OTHER, &error);
}

enum cli_exit cli_close(struct cli *cli)
{
    if (cli->store == NULL)
        return CLI_OK;
    enum varve_status status = store_close(cli->store);
    cli->store = NULL;
    if (status != VARVE_OK)
        return cli_fail(CLI_UNKNOWN, "closing the store failed: %s", varve_status_text(status));
    return CLI_OK;
}

/* Says that an option is not among the `allowed` ones, and names the command's own options. */
static void report_foreign_option(const struct flag *flag, option_mask allowed)
{
    char name[FLAG_TEXT_BYTES], others[PRINT_LINE_BYTES] = "";
    for (size_t i = 0; i < OPTION_COUNT; i++) {
        if (((allowed & ~(WITH_GLOBAL | WITH(version))) >> i & 1) != 0)
            append_to_list(others, flag_spell(&cli_flags[i], name));
    }

    /* Name the letter too: whoever types `rm -r` does not mean --reverse. */
    char letter[sizeof " (-r)"] = "";
    if (flag->letter != 0)
        snprintf(letter, sizeof letter, " (-%c)", flag->letter);
    cli_note("%s%s does not apply here; %s%s", flag_spell(flag, name), letter,
             others[0] != '\0' ? "this command takes " : "help COMMAND lists the options", others);
}

int cli_parse(struct cli *cli, option_mask allowed, const struct cli_command *command, int count,
              char **arguments)
{
    struct command_line line = {cli_flags,
                                OPTION_COUNT,
                                cli->options,
                                arguments,
                                .stops_at_operand = command == NULL,
                                .takes_command = command != NULL && command->takes_command,
                                .rejects_repeats = true};
    if (command != NULL && command->takes_prefixes)
        line.operand_switch = &cli_flags[OPTION_prefix];
    struct varve_error error = {0};
    if (flags_parse(&line, count, arguments, &error) != VARVE_OK) {
        cli_note("%s", error.text);
        return -1;
    }

    /* The parser knows the options of all commands, so refuse those that are not allowed here. */
    for (size_t i = 0; i < OPTION_COUNT; i++) {
        if (cli->options[i].text != NULL && (allowed >> i & 1) == 0) {
            report_foreign_option(&cli_flags[i], allowed);
            return -1;
        }
    }
    cli->has_double_dash = line.has_double_dash;
    return line.operand_count;
}

enum cli_exit cli_run(struct cli *cli, const struct cli_command *command, int count,
                      char **arguments)
{
    /* Such a command parses its arguments itself, and would never see an option that stood before
     * its name. Parsing only the name, with no option allowed, refuses those. */
    if (command->takes_all) {
        if (cli_parse(cli, 0, command, 1, (char *[]){arguments[0]}) < 0)
            return CLI_USAGE;
        return command->run(cli, count, arguments);
    }

    /* A command in the shell uses the shell's connection, so it cannot choose another. */
    const option_mask global = cli->shell != NULL ? WITH_GLOBAL & ~WITH_CONNECTION : WITH_GLOBAL;
    const option_mask allowed = global | command->options | subcommand_all_options(command);
    count = cli_parse(cli, allowed, command, count, arguments);
    if (count < 0)
        return CLI_USAGE;
    if (GIVEN(cli, help))
        return command_print_help(command, count > 0 ? arguments[0] : NULL);

    if (command->subcommands != NULL) {
        const enum cli_exit result = subcommand_choose(cli, command, count, arguments);
        if (result != CLI_OK)
            return result;
        arguments++;
        count--;
    } else if (count < command->operands_min || count > command->operands_max) {
        return cli_fail(CLI_USAGE, "usage: varve %s%s%s", command->name,
                        command->operands[0] != '\0' ? " " : "", command->operands);
    }
    for (int i = 0; i < count; i++) {
        /* An empty operand is usually a shell variable that is not set. */
        const bool may_be_empty =
            (i == 1 && command->takes_value) || (i > 1 && command->takes_command);
        if (arguments[i][0] == '\0' && !may_be_empty)
            return cli_fail(CLI_USAGE, "%s: an argument is empty", command->name);
    }

    enum cli_needs needs = command->needs;
    if (needs == NEEDS_WRITER && GIVEN(cli, dry_run)) /* a dry run must not create a store */
        needs = NEEDS_PLACE;

    /* The shell keeps the store open for its later commands. */
    struct cli *owner = cli->shell != NULL ? cli->shell : cli;
    if (needs != NEEDS_NOTHING) {
        const enum cli_exit result = open_store(owner, needs);
        if (result != CLI_OK)
            return result;
    }
    cli->store = owner->store;
    return command->run(cli, count, arguments);
}

bool cli_read_key(const struct cli *cli, const char *text, struct varve_slice *ret_key)
{
    if (text == NULL) /* an option that was not given */
        return true;
    struct buf bytes = {0};
    *ret_key = varve_slice_str(text);
    if (!GIVEN(cli, key64))
        return true;

    const enum varve_status status = base64url_decode(*ret_key, &bytes);
    const bool is_only_padding = bytes.size == 0 && ret_key->size > 0;
    const bool is_valid = status == VARVE_OK && !is_only_padding;
    if (is_valid) {
        /* The key is shorter than its text, and a program may overwrite its arguments. */
        slice_copy((uint8_t *)(uintptr_t)text, buf_slice(&bytes));
        ret_key->size = bytes.size;
    } else {
        cli_note("%s: not base64url", text);
    }
    buf_deinit(&bytes);
    return is_valid;
}

/* Returns whether `bound`, the value of `option`, is empty or begins with `prefix`. Otherwise
 * prints an error that suggests the two joined, because the bound is often meant as a suffix. */
static bool check_bound(const struct cli *cli, const char *option, struct varve_slice bound,
                        struct varve_slice prefix)
{
    if (bound.size == 0 || slice_begins(bound, prefix))
        return true;

    [[gnu::cleanup(buf_deinit)]] struct buf key = {0}, encoded = {0};
    if (buf_assign(&key, prefix) != VARVE_OK || buf_append_slice(&key, bound) != VARVE_OK ||
        (GIVEN(cli, key64) && base64url_encode(buf_slice(&key), &encoded) != VARVE_OK)) {
        cli_note("out of memory");
        return false;
    }
    const struct buf *meant = GIVEN(cli, key64) ? &encoded : &key;
    cli_note("%s is outside the prefix: it must be a full key; did you mean \"%.*s\"?", option,
             (int)meant->size, (const char *)meant->data);
    return false;
}

/* Returns whether `key` is the first key after all keys that begin with `prefix`. */
static bool is_prefix_end(struct varve_slice key, struct varve_slice prefix)
{
    uint8_t end[VARVE_KEY_BYTES_MAX];
    return prefix.size <= sizeof end &&
           varve_slice_compare(key, slice_prefix_end(prefix, end)) == 0;
}

bool cli_read_range(struct cli *cli, int count, char **operands,
                    struct varve_client_range *ret_range)
{
    const char *prefix = count > 0 ? operands[0] : TEXT_OF(cli, prefix);
    const char *problem = NULL;
    if (prefix != NULL && prefix[0] == '\0')
        problem = "--prefix: it is empty";
    else if (count > 0 && GIVEN(cli, prefix))
        problem = "pass the prefix as an argument or with --prefix, but not both";
    else if (GIVEN(cli, group) && cli->store->client == NULL)
        problem = "--group: a directory has no groups";
    if (problem != NULL) {
        cli_note("%s", problem);
        return false;
    }

    ret_range->group = TEXT_OF(cli, group);
    if (!cli_read_key(cli, prefix, &ret_range->prefix) ||
        !cli_read_key(cli, TEXT_OF(cli, start), &ret_range->start) ||
        !cli_read_key(cli, TEXT_OF(cli, end), &ret_range->end) ||
        !cli_read_key(cli, TEXT_OF(cli, after), &cli->after))
        return false;
    if (!check_bound(cli, "--start", ret_range->start, ret_range->prefix) ||
        !check_bound(cli, "--after", cli->after, ret_range->prefix))
        return false;
    if (!is_prefix_end(ret_range->end, ret_range->prefix) &&
        !check_bound(cli, "--end", ret_range->end, ret_range->prefix))
        return false;
    varve_client_range_after(ret_range, cli->after, cli->after_bound);
    return true;
}

static enum varve_status save_key_size(void *context, const struct varve_client_item *item)
{
    *(long *)context = (long)item->key.size;
    return VARVE_OK;
}

long cli_first_key_size(struct cli *cli, struct varve_slice prefix)
{
    const struct varve_client_range first = {
        .prefix = prefix, .limit = 1, .keys_only = true, .paged = true};
    long size = 0;
    if (STORE_CALL(cli->store, range, &first, save_key_size, &size, NULL) != VARVE_OK)
        return -1;
    return size;
}

void cli_warn_of_wildcard(struct cli *cli, struct varve_slice prefix)
{
    if (!GIVEN(cli, key64) && prefix.size > 0 && memchr(prefix.data, '*', prefix.size) != NULL &&
        cli_first_key_size(cli, prefix) == 0)
        cli_note_key(prefix, "no key has this prefix; * is not a wildcard, so omit it");
}

bool cli_confirm(const char *question)
{
    char answer[16] = "";
    fprintf(stderr, "%s [y/N] ", question);
    if (fgets(answer, sizeof answer, stdin) == NULL)
        fputc('\n', stderr);
    return strcasecmp(answer, "y\n") == 0 || strcasecmp(answer, "yes\n") == 0;
}

enum varve_client_sync cli_sync(const struct cli *cli)
{
    return GIVEN(cli, no_sync) ? VARVE_CLIENT_SYNC_OFF : VARVE_CLIENT_SYNC_DEFAULT;
}

static size_t op_bytes(const struct varve_client_op *op)
{
    return op->key.size + op->value.size + OP_SYNTAX_BYTES;
}

static bool has_failed_check(const struct varve_client_op *ops, size_t count)
{
    for (size_t i = 0; i < count; i++) {
        if (ops[i].failed)
            return true;
    }
    return false;
}

/* Skips the keys with a failed check, and returns the number of their operations. Moves the other
 * operations to the end of `ops`, in their order. */
static size_t skip_failed_keys(const struct cli_bulk *bulk, struct varve_client_op *ops,
                               size_t count)
{
    size_t left = 0;
    for (size_t i = 0; i < count; i += bulk->ops_per_key) {
        if (!has_failed_check(&ops[i], bulk->ops_per_key)) {
            memmove(&ops[left], &ops[i], bulk->ops_per_key * sizeof *ops);
            left += bulk->ops_per_key;
        } else if (bulk->on_skipped != NULL) {
            bulk->on_skipped(bulk->context, &ops[i], VARVE_CONFLICT);
        }
    }
    memmove(&ops[count - left], ops, left * sizeof *ops);
    return count - left;
}

/* Writes a key that is too large for a batch with a PUT of its own: in a batch, base64 makes a
 * value a third larger. `check` becomes the condition of the PUT, and may be NULL. A PUT cannot
 * carry a time of change, so the key gets a new one. */
static enum varve_status put_without_batch(struct cli *cli, const struct varve_client_op *check,
                                           const struct varve_client_op *op, uint64_t *ret_revision)
{
    struct server_clock clock = {0};
    if (op->attributes.expires_at_ms != 0 && cli->store->client != NULL)
        RETURN_UNLESS_OK(server_clock_read(cli->store->client, &clock));

    const uint64_t now_ms = server_clock_earliest_ms(&clock);
    struct varve_client_write how = {
        .ttl_ms = op->ttl_ms,
        .if_absent = check != NULL && check->revision == 0,
        .if_revision = check != NULL ? check->revision : 0,
        .sync = cli_sync(cli),
    };
    /* A PUT takes only a time to live, and 0 would mean that the key never expires. */
    if (op->attributes.expires_at_ms != 0)
        how.ttl_ms = max_u64(left_of(op->attributes.expires_at_ms, now_ms), 1);
    if (!store_keeps_base64(cli->store))
        return STORE_CALL(cli->store, put, op->key, op->value, &how, ret_revision);

    struct buf value = {0};
    enum varve_status status = base64_decode(op->value, &value);
    if (status == VARVE_OK)
        status =
            varve_client_put(cli->store->client, op->key, buf_slice(&value), &how, ret_revision);
    else
        status = request_no_memory(cli->store->client); /* the text is valid */
    buf_deinit(&value);
    return status;
}

/* Returns how many of the operations fit into the next batch, and sets `ret_bytes` to their size.
 * The first key always fits. Each key has `ops_per_key` operations, and the last is its put. */
static size_t measure_batch(const struct cli_bulk *bulk, const struct varve_client_op *ops,
                            size_t count, size_t ops_per_key, size_t *ret_bytes)
{
    size_t fitting = ops_per_key;
    *ret_bytes = op_bytes(&ops[ops_per_key - 1]);
    for (; fitting < count; fitting += ops_per_key) {
        const size_t bytes = *ret_bytes + op_bytes(&ops[fitting + ops_per_key - 1]);
        if (bulk->max_bytes != 0 && bytes > bulk->max_bytes)
            break;
        *ret_bytes = bytes;
    }
    return fitting;
}

/* Writes the first `*count` operations as one batch. A sharded store takes only the keys of one
 * group at a time: those are moved to the front, and `*count` shrinks to their operations. */
static enum varve_status send_batch(const struct cli_bulk *bulk, struct varve_client_op *ops,
                                    size_t *count, uint64_t *ret_revision)
{
    const struct cli *cli = bulk->cli;
    struct varve_client *client = cli->store->client;
    if (client == NULL || bulk->must_not_divide)
        return STORE_CALL(cli->store, batch, ops, *count, cli_sync(cli), ret_revision);

    RETURN_UNLESS_OK(varve_client_batch_some(client, ops, *count, cli_sync(cli), count));
    return request_read_revision(client, ret_revision);
}

enum cli_exit cli_write_bulk(struct cli_bulk *bulk, struct varve_client_op *ops, size_t count)
{
    const bool has_checks = count > 0 && ops[0].kind == VARVE_CLIENT_CHECK;
    const size_t ops_per_key = bulk->ops_per_key;
    assert(count == 0 || count % ops_per_key == 0);
    while (count > 0 && !cli_interrupted) {
        size_t bytes = 0, sent = measure_batch(bulk, ops, count, ops_per_key, &bytes);
        uint64_t revision = 0;
        enum varve_status status = send_batch(bulk, ops, &sent, &revision);
        const bool is_one_key = sent == ops_per_key;

        /* The server's limit is not known, so halve the batch until it fits. */
        if (status == VARVE_TOO_LARGE && sent > ops_per_key) {
            bulk->max_bytes = bytes / 2;
            continue;
        }
        if (status == VARVE_TOO_LARGE && bulk->on_skipped == NULL) {
            status = put_without_batch(bulk->cli, has_checks ? &ops[0] : NULL,
                                       &ops[ops_per_key - 1], &revision);
            ops[0].failed = status == VARVE_CONFLICT; /* as a batch marks a failed check */
        }

        size_t done = 0; /* operations at the front that need not be sent again */
        if (status == VARVE_OK) {
            done = sent;
            bulk->written += done / ops_per_key;
            bulk->first_revision = bulk->commits == 0 ? revision : bulk->first_revision;
            bulk->commits++;
        } else if (status == VARVE_CONFLICT && has_checks) {
            /* Nothing was written. Skip the keys whose check has failed, and resend the rest. */
            done = skip_failed_keys(bulk, ops, sent);
            bulk->kept += done / ops_per_key;
        } else if (status == VARVE_TOO_LARGE && bulk->on_skipped != NULL) {
            bulk->on_skipped(bulk->context, ops, status);
            done = sent;
        }
        if (done == 0) /* another failure, or a conflict for which the server has named no key */
            return cli_fail_store(bulk->cli, status, is_one_key ? &ops[0].key : NULL);

        ops += done;
        count -= done;
    }
    return count == 0 ? CLI_OK : CLI_INTERRUPTED;
}
