/* varve help and varve completion. Both are generated from the tables of commands and options. */
#include <string.h>

#include "programs/cli/command.h"
#include "programs/cli/output.h"

#define SUMMARY_COLUMN 36

/* Runs `varve help`: prints the help of one command, or else lists all commands. */
static enum cli_exit help(struct cli *cli, int count, char **operands)
{
    if (count > 0) {
        const struct cli_command *command = command_find(cli, operands[0]);
        if (command == NULL)
            return cli_fail_unknown_command(cli, operands[0]);
        return command_print_help(command, count > 1 ? operands[1] : NULL);
    }

    printf("usage: varve [OPTION...] COMMAND [ARGUMENT...]\n\n");
    for (size_t i = 0; cli->commands[i] != NULL; i++) {
        const struct cli_command *command = cli->commands[i];
        const int width = printf("  %-10s %s", command->name, command->operands);
        printf("%*s%s\n", SUMMARY_COLUMN - width, "", command->summary);
    }
    printf("\n");
    cli_print_options(WITH_GLOBAL | WITH(version));
    printf("\n"
           "  VARVE_URL                    default for --url\n"
           "  VARVE_CLIENT_TOKEN_FILE      default for --token-file\n"
           "  VARVE_CLIENT_TOKEN           the token itself, if no token file is given\n"
           "  VARVE_CACERT                 default for --cacert\n"
           "  VARVE_CLIENT_INSECURE=true   the same as --insecure\n\n"
           "Run varve help COMMAND for the options of a command. Without a URL, varve finds the\n"
           "server on this machine from its settings, or else uses http://127.0.0.1:7070.\n"
           "Exit status: 0 success, 1 no such key, 2 usage error, 3 unreachable, 4 rejected,\n"
           "5 a condition failed, 6 a write may or may not have happened, 7 other error,\n"
           "8 compacted, but deleted data is still in use.\n");
    return CLI_OK;
}

const struct cli_command command_help = {
    .name = "help",
    .operands = "[COMMAND [SUBCOMMAND]]",
    .summary = "print this help, or the options of a command",
    .operands_max = 2,
    .needs = NEEDS_NOTHING,
    .run = help,
};

static void print_command_names(const struct cli *cli)
{
    for (size_t i = 0; cli->commands[i] != NULL; i++)
        printf("%s%s", i > 0 ? " " : "", cli->commands[i]->name);
}

/* Prints a rule of a completion script for each command that has subcommands: `before`, the
 * command's name, `between`, the names of its subcommands, and `after`. */
static void print_subcommand_rules(const struct cli *cli, const char *before, const char *between,
                                   const char *after)
{
    for (size_t i = 0; cli->commands[i] != NULL; i++) {
        const struct subcommand *subcommands = cli->commands[i]->subcommands;
        if (subcommands == NULL)
            continue;
        printf("%s%s%s", before, cli->commands[i]->name, between);
        for (size_t j = 0; subcommands[j].name != NULL; j++)
            printf("%s%s", j > 0 ? " " : "", subcommands[j].name);
        printf("%s", after);
    }
}

static bool takes_keys(const struct cli_command *command)
{
    return strstr(command->operands, "KEY") != NULL || strstr(command->operands, "PREFIX") != NULL;
}

/* Prints the names and synonyms of the commands whose operands are completed as keys. */
static void print_key_commands(const struct cli *cli, const char *separator)
{
    const char *before = "";
    for (size_t i = 0; cli->commands[i] != NULL; i++) {
        if (takes_keys(cli->commands[i])) {
            printf("%s%s", before, cli->commands[i]->name);
            before = separator;
        }
    }
    for (size_t i = 0; command_synonyms[i].name != NULL; i++) {
        if (takes_keys(command_find(cli, command_synonyms[i].command)))
            printf("%s%s", separator, command_synonyms[i].name);
    }
}

/* Prints the completion script for bash. It completes the names of commands and subcommands from
 * fixed lists, and keys by running varve ls in the current environment. */
static void print_bash(const struct cli *cli)
{
    printf("_varve() {\n"
           "    local word=${COMP_WORDS[COMP_CWORD]}\n"
           "    COMPREPLY=()\n"
           "    if [ \"$COMP_CWORD\" -eq 1 ]; then\n"
           "        mapfile -t COMPREPLY < <(compgen -W '");
    print_command_names(cli);
    printf("' -- \"$word\")\n"
           "        return\n"
           "    fi\n"
           "    case ${COMP_WORDS[1]} in\n"
           "    ");
    print_key_commands(cli, " | ");
    printf(")\n"
           "        mapfile -t COMPREPLY < <(varve ls --limit 50 -- ${word:+\"$word\"} "
           "2>/dev/null |\n"
           "            while IFS= read -r key; do printf '%%q\\n' \"$key\"; done)\n"
           "        ;;\n");
    print_subcommand_rules(cli, "    ", ") ((COMP_CWORD != 2)) || COMPREPLY=($(compgen -W '",
                           "' -- \"$word\")) ;;\n");
    printf("    help)\n"
           "        mapfile -t COMPREPLY < <(compgen -W '");
    print_command_names(cli);
    printf("' -- \"$word\")\n"
           "        ;;\n"
           "    esac\n"
           "}\n"
           "complete -o default -o nosort -F _varve varve\n");
}

/* Prints the completion script for zsh, which works like that for bash. */
static void print_zsh(const struct cli *cli)
{
    printf("#compdef varve\n"
           "_varve() {\n"
           "    if ((CURRENT == 2)); then\n"
           "        compadd ");
    print_command_names(cli);
    printf("\n"
           "    else\n"
           "        case ${words[2]} in\n"
           "        ");
    print_key_commands(cli, " | ");
    printf(")\n"
           "            compadd -- \"${(@f)$(varve ls --limit 50 -- $PREFIX 2>/dev/null)}\" ;;\n");
    print_subcommand_rules(cli, "        ", ") if ((CURRENT == 3)); then compadd ",
                           "; else _files; fi ;;\n");
    printf("        *) _files ;;\n"
           "        esac\n"
           "    fi\n"
           "}\n"
           "# Loaded from fpath, this file is the first completion itself.\n"
           "if [[ $zsh_eval_context[-1] = loadautofunc ]]; then _varve; else compdef _varve varve; "
           "fi\n");
}

/* Prints the completion script for fish, which also shows the summary of each command. */
static void print_fish(const struct cli *cli)
{
    for (size_t i = 0; cli->commands[i] != NULL; i++) {
        printf("complete -c varve -n __fish_use_subcommand -f -a %s -d '", cli->commands[i]->name);
        /* The summary stands in single quotes, so escape quotes and backslashes. */
        for (const char *at = cli->commands[i]->summary; *at != '\0'; at++)
            printf("%s%c", *at == '\'' || *at == '\\' ? "\\" : "", *at);
        printf("'\n");
    }
    print_subcommand_rules(cli, "complete -c varve -n 'test (commandline -opc)[-1] = ", "' -f -a '",
                           "'\n");
    printf("complete -c varve -n '__fish_seen_subcommand_from ");
    print_key_commands(cli, " ");
    /* fish would take what follows a tab for a description, and complete another key. */
    printf("' -f -a '(varve ls --limit 50 -- (commandline -ct | string match -r .+) 2>/dev/null | "
           "string match -rv \\t)'\n");
}

/* Runs `varve completion`: prints the script for the shell that the operand names. */
static enum cli_exit completion(struct cli *cli, int count, char **operands)
{
    static const struct {
        const char *shell;
        void (*print)(const struct cli *cli);
    } shells[] = {{"bash", print_bash}, {"zsh", print_zsh}, {"fish", print_fish}};
    for (size_t i = 0; i < ARRAY_COUNT(shells); i++)
        if (strcmp(operands[0], shells[i].shell) == 0) {
            shells[i].print(cli);
            return CLI_OK;
        }
    return cli_fail(CLI_USAGE, "there is no completion for %s, only for bash, zsh and fish",
                    operands[0]);
}

const struct cli_command command_completion = {
    .name = "completion",
    .operands = "bash|zsh|fish",
    .summary = "print a completion script; to load it: . <(varve completion bash)",
    .operands_min = 1,
    .operands_max = 1,
    .needs = NEEDS_NOTHING,
    .run = completion,
};
