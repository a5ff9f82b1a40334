/*
 * varve-tool cluster and varve-tool secure: their flags, help and dispatch, and the actions that
 * leave varved's settings alone. setup_commands.c has those that change them.
 */
#include <stdio.h>
#include <string.h>

#include "programs/common/print_line.h"
#include "programs/tool/cluster_recovery.h"
#include "programs/tool/local_service.h"
#include "programs/tool/setup_commands.h"

static const struct flag flags[CLUSTER_FLAG_COUNT] = {
    [CLUSTER_FLAG_NAME] = {"name", FLAG_TEXT, "NAME",
                           "the node's name; by default the first part of the host name"},
    [CLUSTER_FLAG_ADDRESS] = {"address", FLAG_TEXT, "HOST[:PORT]",
                              "address for other nodes; by default the host name"},
    [CLUSTER_FLAG_SECRET_FILE] = {"secret_file", FLAG_TEXT, "FILE",
                                  "the cluster's secret; by default the machine's own"},
    [CLUSTER_FLAG_TIMEOUT] = {"timeout", FLAG_DURATION, "TIME",
                              "how long to wait until the node is ready", 1, 0, "2m"},
    [CLUSTER_FLAG_AGAIN] = {"again", FLAG_SWITCH, NULL,
                            "init: replace the current cluster; join: fetch a new store"},
    [CLUSTER_FLAG_YES] = {"yes", FLAG_SWITCH, NULL, "move existing data aside without asking",
                          .letter = 'y'},
    [CLUSTER_FLAG_CLUSTER] = {"cluster", FLAG_TEXT, "NAME", "the cluster's name; by default varve"},
    [CLUSTER_FLAG_CONFIG] = {"config", FLAG_TEXT, "FILE",
                             "without systemd: the settings of the stopped varved"},
    [CLUSTER_FLAG_HOSTS] = {"hosts", FLAG_TEXT, "HOST,...",
                            "with --again: new addresses of the other machines"},
    [CLUSTER_FLAG_ACCEPT_DATA_LOSS] =
        {"accept_data_loss", FLAG_SWITCH, NULL,
         "with --again: continue even if this store is not the newest"},
    [CLUSTER_FLAG_FROM] = {"from", FLAG_TEXT, "BACKUP",
                           "with --again: restore this backup or bucket"},
    [CLUSTER_FLAG_UNTIL] = {"until", FLAG_TEXT, "WHEN", "with --from: stop at a time or revision"},
    [CLUSTER_FLAG_HISTORY] = {"history", FLAG_TEXTS, "ID", "with --from: which store to restore"},
    [CLUSTER_FLAG_ABOVE] = {"above", FLAG_COUNT, "REVISION",
                            "with --from: start new revisions far above this one", 0,
                            (UINT64_C(1) << 52) - 1},
    [CLUSTER_FLAG_KEY_FILE] = {"key_file", FLAG_TEXT, "FILE", "with --from: the bucket's key"},
};

/* Prints `text`, or the error if making the text has failed with `status`. Frees the text, and
 * returns the exit code. */
static int print_text(enum varve_status status, struct buf *text, const struct varve_error *error)
{
    if (status == VARVE_OK)
        fwrite(text->data, 1, text->size, stdout); /* main reports a failure */
    buf_deinit(text);
    if (status != VARVE_OK)
        return tool_fail("cannot print the result", status, error);
    return TOOL_OK;
}

/* Loads the secret from `path`, or this machine's if `path` is NULL. */
static enum varve_status load_secret(const char *path, struct secret *ret_secret,
                                     struct varve_error *ret_error)
{
    static struct local_service service;
    if (path != NULL)
        return secret_load(path, ret_secret, ret_error);

    enum varve_status status = local_service_read(&service, NULL, ret_error);
    if (status == VARVE_OK)
        status = secret_load(service.secret_path, ret_secret, ret_error);
    local_service_deinit(&service);
    return status;
}

static int run_secret(const char *operand, const struct flag_value *values)
{
    struct secret secret;
    struct buf text = {0};
    struct varve_error error = {0};
    enum varve_status status = secret_generate(&secret, &error);
    if (status == VARVE_OK)
        status = secret_append_text(&secret, &text);
    return print_text(status, &text, &error);
}

static int run_ca(const char *path, const struct flag_value *values)
{
    struct secret secret;
    struct buf text = {0};
    struct varve_error error = {0};
    enum varve_status status = load_secret(path, &secret, &error);
    if (status == VARVE_OK)
        status = secret_append_cas(&secret, NULL, &text, &error);
    return print_text(status, &text, &error);
}

static int run_token(const char *path, const struct flag_value *values)
{
    struct secret secret;
    struct buf text = {0};
    struct varve_error error = {0};
    enum varve_status status = load_secret(path, &secret, &error);
    if (status == VARVE_OK) {
        char token[SECRET_TEXT_BYTES];
        secret_token(&secret, 0, SECRET_TOKEN_ADMIN, token);
        status = buf_append_format(&text, "%s\n", token);
    }
    return print_text(status, &text, &error);
}

/* Takes the stopped store in `path` out of its cluster; without a path, this machine. */
static int run_leave(const char *path, const struct flag_value *values)
{
    struct varve_error error = {0};
    if (path == NULL)
        return setup_run_leave(values);

    const enum varve_status status = setup_leave_store(path, &error);
    if (status != VARVE_OK)
        return tool_fail("cannot leave the cluster", status, &error);
    print_line(stdout, "%s has left its cluster, and begins a new history when it is opened", path);
    print_line(stdout, "This store does not contain writes that only other nodes applied.");
    return TOOL_OK;
}

static int run_position(const char *path, const struct flag_value *values)
{
    struct store_position position = {0};
    struct varve_error error = {0};
    const enum varve_status status = cluster_recovery_read_position(path, &position, &error);
    if (status != VARVE_OK)
        return tool_fail("cannot read the position", status, &error);

    print_line(stdout, "revision %" PRIu64 " of history %016" PRIx64 "%s", position.revision,
               position.history, position.is_replica ? "" : ", which belongs to no cluster");
    return TOOL_OK;
}

/* Sets of flags, with one bit for each. */
#define WITH(flag) (1u << CLUSTER_FLAG_##flag)
#define WITH_NODE                                                                                  \
    (WITH(NAME) | WITH(ADDRESS) | WITH(SECRET_FILE) | WITH(TIMEOUT) | WITH(AGAIN) | WITH(CONFIG))
#define WITH_RECOVERY (WITH(HOSTS) | WITH(ACCEPT_DATA_LOSS))
#define WITH_RESTORE (WITH(UNTIL) | WITH(HISTORY) | WITH(ABOVE) | WITH(KEY_FILE))

static const struct action {
    const char *name, *usage, *summary, *example;
    int (*run)(const char *operand, const struct flag_value *values);
    unsigned allowed_flags;
    bool takes_operand, needs_operand;
} actions[] = {
    {"init", "init", "create a cluster from this machine's varved and its data",
     "init --address a.example", setup_run_init,
     WITH_NODE | WITH(CLUSTER) | WITH(FROM) | WITH_RESTORE | WITH_RECOVERY},
    {"join", "join HOST", "add this machine to the cluster of HOST",
     "join a.example --secret-file secret", setup_run_join, WITH_NODE | WITH(YES),
     .takes_operand = true, .needs_operand = true},
    {"leave", "leave [STORE]",
     "make this machine a single server; with STORE, convert only that stopped store", "leave",
     run_leave, WITH(CONFIG), .takes_operand = true},
    {"position", "position STORE", "print the revision of a stopped store, to find the newest",
     "position /var/lib/private/varve", run_position, .takes_operand = true, .needs_operand = true},
    {"secret", "secret", "print a new secret", "secret", run_secret},
    {"ca", "ca [FILE]", "print the CA for clients, from this machine's secret or FILE",
     "ca > varve-ca.pem", run_ca, .takes_operand = true},
    {"token", "token [FILE]", "print the admin token, from this machine's secret or FILE", "token",
     run_token, .takes_operand = true},
};

/* Returns the action `name`, or NULL. */
static const struct action *find_action(const char *name)
{
    for (size_t i = 0; i < ARRAY_COUNT(actions); i++)
        if (strcmp(actions[i].name, name) == 0)
            return &actions[i];
    return NULL;
}

static void print_action_help(FILE *file, const struct action *action)
{
    char line[FLAG_TEXT_BYTES];
    fprintf(file, "usage: varve-tool cluster %s\n%s\n", action->usage, action->summary);
    for (unsigned i = 0; i < CLUSTER_FLAG_COUNT; i++)
        if ((action->allowed_flags >> i & 1) != 0)
            fprintf(file, "%s\n", flag_describe(&flags[i], line));
    fprintf(file, "example: varve-tool cluster %s\n", action->example);
}

/* Prints the help of the first action that `arguments` name, or else lists all actions. */
static void print_help(FILE *file, char **arguments)
{
    while (*arguments != NULL && find_action(*arguments) == NULL)
        arguments++;
    if (*arguments != NULL) {
        print_action_help(file, find_action(*arguments));
        return;
    }

    fprintf(file, "usage: varve-tool cluster %s\n", tool_cluster.arguments);
    for (size_t i = 0; i < ARRAY_COUNT(actions); i++)
        fprintf(file, "  %-15s %s\n", actions[i].usage, actions[i].summary);
    fprintf(file, "Run varve-tool cluster ACTION --help for options and an example.\n");
}

/* Prints what is wrong, and the action's help. Returns TOOL_USAGE. */
static int refuse(const struct action *action, const char *what)
{
    print_line(stderr, "varve-tool: %s", what);
    print_action_help(stderr, action);
    return TOOL_USAGE;
}

/* Suggests an action that is similar to `name`, or else lists all. Returns TOOL_USAGE. */
static int refuse_unknown_action(const char *name)
{
    struct similar similar = {.typed = name};
    for (size_t i = 0; i < ARRAY_COUNT(actions); i++)
        (void)similar_offer(&similar, actions[i].name);
    if (similar.nearest == NULL)
        return tool_refuse(&tool_cluster, "there is no such action");
    print_line(stderr, "varve-tool: there is no such action; did you mean %s?", similar.nearest);
    return TOOL_USAGE;
}

/* Finds the action that operands[0] names, checks that the operand and the options fit it, and runs
 * it. Returns the exit code. */
static int run_cluster(char **operands, const struct flag_value *values)
{
    const struct action *action = find_action(operands[0]);
    if (action == NULL)
        return refuse_unknown_action(operands[0]);
    if (operands[1] == NULL && action->needs_operand)
        return refuse(action, "an argument is missing");
    if (operands[1] != NULL && !action->takes_operand)
        return refuse(action, "too many arguments");

    unsigned given = 0;
    for (unsigned i = 0; i < CLUSTER_FLAG_COUNT; i++) {
        if (values[i].given)
            given |= 1u << i;
    }
    if ((given & ~action->allowed_flags) != 0)
        return refuse(action, "an option does not apply to this action");
    if ((given & WITH(FROM)) != 0 && (given & WITH(AGAIN)) == 0)
        return refuse(action, "--from replaces the store, so it needs --again");
    if ((given & WITH_RECOVERY) != 0 && (given & WITH(AGAIN)) == 0)
        return refuse(action, "--hosts and --accept-data-loss need --again");
    if ((given & WITH_RESTORE) != 0 && (given & WITH(FROM)) == 0)
        return refuse(action, "--until, --history, --above and --key-file need --from");
    return action->run(operands[1], values);
}

const struct tool_command tool_cluster = {
    .name = "cluster",
    .arguments = "ACTION [OPERAND]",
    .summary = "init, join or leave a cluster; print a secret, CA or token",
    .operand_count = 1,
    .optional_count = 1,
    .flags = flags,
    .flag_count = CLUSTER_FLAG_COUNT,
    .run = run_cluster,
    .print_help = print_help,
};

/* varve-tool secure */

static const struct flag secure_flags[] = {
    {"address", FLAG_TEXT, "HOST[:PORT]", "address for clients; by default the host name"},
    {"secret_file", FLAG_TEXT, "FILE", "the secret; by default the machine's own, or a new one"},
    {"timeout", FLAG_DURATION, "TIME", "how long to wait until the server is ready", 1, 0, "2m"},
};

static int run_secure(char **operands, const struct flag_value *values)
{
    const struct flag_value all[CLUSTER_FLAG_COUNT] = {[CLUSTER_FLAG_ADDRESS] = values[0],
                                                       [CLUSTER_FLAG_SECRET_FILE] = values[1],
                                                       [CLUSTER_FLAG_TIMEOUT] = values[2]};
    return setup_run_secure(all);
}

const struct tool_command tool_secure = {
    .name = "secure",
    .arguments = "[OPTION...]",
    .summary = "open this machine's server to the network, with TLS and tokens",
    .flags = secure_flags,
    .flag_count = ARRAY_COUNT(secure_flags),
    .run = run_secure,
};
