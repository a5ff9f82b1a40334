/* varve token. The server checks everything, and passes each change on to its nodes and groups. */
#include "programs/cli/token.h"

#include <errno.h>

#include "programs/cli/api.h"
#include "programs/cli/command.h"
#include "programs/cli/output.h"
#include "programs/common/print_line.h"
#include "service/config/limits.h"
#include "service/config/tokens.h"
#include "json/base64.h"

#define TOKENS_PATH "/admin/tokens"
#define LIST_PATH "/admin/token-list"
#define CHANGE_MS 120000u /* a change may wait for a node that is down, in each group */

/* A POST sends client->body. */
static enum varve_status perform(struct varve_client *client, const char *method,
                                 const char *target)
{
    const bool is_change = strcmp(method, "GET") != 0;
    struct request request = {.method = method,
                              .writes = is_change,
                              .wait_ms = is_change ? client->timeout_ms + CHANGE_MS : 0,
                              .has_body = strcmp(method, "POST") == 0,
                              .headers = {strcmp(target, TOKENS_PATH) == 0
                                              ? "Content-Type: application/json"
                                              : "Content-Type: text/plain"}};
    enum varve_status status = target_begin(client, target);
    if (status == VARVE_OK)
        status = request_perform(client, &request);
    if (request_failed_with(client, "no_such_path"))
        return request_fail(client, status,
                            "%s runs 0.1.0, which knows only token_file; upgrade it",
                            nodes_url(client->nodes));
    return status;
}

/* The subcommands. Each sends its request, and leaves the response in the client. */

static enum varve_status create(struct cli *cli, struct varve_client *client, const char *name)
{
    json_t *scopes = json_array();
    struct varve_slice rest = varve_slice_str(TEXT_OF(cli, scopes)), scope = {0};
    while (slice_take_part(&rest, ',', &scope))
        tree_append(&scopes, tree_bytes(scope));

    json_t *body = json_pack("{s:o, s:o}", "name", tree_text(name), "scopes", scopes);
    if (GIVEN(cli, prefix))
        tree_set(&body, "prefix64",
                 GIVEN(cli, key64) ? tree_text(TEXT_OF(cli, prefix))
                                   : tree_base64url(varve_slice_str(TEXT_OF(cli, prefix))));
    buf_clear(&client->body);
    return tree_write(body, &client->body) == VARVE_OK ? perform(client, "POST", TOKENS_PATH)
                                                       : request_no_memory(client);
}

static enum varve_status list(struct cli *cli, struct varve_client *client, const char *operand)
{
    return perform(client, "GET",
                   GIVEN(cli, stale) ? TOKENS_PATH "?consistency=stale" : TOKENS_PATH);
}

static enum varve_status revoke_one(struct cli *cli, struct varve_client *client, const char *text)
{
    char name[TOKEN_NAME_BYTES], path[sizeof TOKENS_PATH + sizeof name];
    const char *wrong = token_parse_name(varve_slice_str(text), name);
    if (wrong != NULL)
        return request_fail(client, VARVE_INVALID, "%s; varve token ls shows the names", wrong);
    snprintf(path, sizeof path, TOKENS_PATH "/%s", name);
    return perform(client, "DELETE", path);
}

static enum varve_status export_list(struct cli *cli, struct varve_client *client,
                                     const char *operand)
{
    return perform(client, "GET", GIVEN(cli, stale) ? LIST_PATH "?consistency=stale" : LIST_PATH);
}

static enum varve_status import_list(struct cli *cli, struct varve_client *client, const char *path)
{
    /* One byte more than the server takes, so that it refuses a longer list as a whole. */
    const size_t bytes_max = LIMIT_TOKEN_FILE_BYTES + 1;
    buf_clear(&client->body);
    if (buf_reserve(&client->body, bytes_max) != VARVE_OK)
        return request_no_memory(client);

    const bool is_stdin = path == NULL || strcmp(path, "-") == 0;
    FILE *file = is_stdin ? stdin : fopen(path, "re");
    if (file != NULL)
        client->body.size = fread(client->body.data, 1, bytes_max, file);
    const int error = file == NULL || ferror(file) ? errno : 0;
    if (file != NULL && !is_stdin)
        (void)fclose(file); /* it was only read */
    if (error != 0)
        return request_fail(client, VARVE_IO, "cannot read the list: %s", strerror(error));
    return perform(client, "POST", GIVEN(cli, dry_run) ? LIST_PATH "?dry_run=true" : LIST_PATH);
}

/* Printing */

static enum varve_status print_table(json_t *tokens)
{
    enum varve_status status = VARVE_OK;
    printf("%-24s %-24s %-11s PREFIX\n", "NAME", "SCOPES", "SOURCE");
    for (size_t i = 0; status == VARVE_OK && i < json_array_size(tokens); i++) {
        json_t *token = json_array_get(tokens, i);
        char scopes[JOINED_BYTES], line[2 * JOINED_BYTES];
        snprintf(line, sizeof line, "%-24.64s %-24s %-11.16s ", member_text(token, "name"),
                 member_joined(token, "scopes", ",", scopes), member_text(token, "source"));

        struct buf prefix = {0};
        status = base64url_decode(varve_slice_str(member_text(token, "prefix64")), &prefix);
        if (status == VARVE_OK)
            status = output_escaped(varve_slice_str(line));
        if (status == VARVE_OK)
            status = output_escaped(prefix.size > 0 ? buf_slice(&prefix)
                                                    : varve_slice_str("(all keys)"));

        char groups[JOINED_BYTES];
        if (json_is_true(json_object_get(token, "shadowed")))
            printf("  [shadowed by token_file]");
        if (member_joined(token, "groups", ", ", groups)[0] != '\0')
            print_line(stdout, "  [only in %s]", groups);
        else
            putchar('\n');
        buf_deinit(&prefix);
    }
    return status;
}

/* Prints whichever members the response has. A new token stands alone on standard output. */
static enum varve_status print_response(struct cli *cli, json_t *response)
{
    char names[JOINED_BYTES];
    if (member_joined(response, "unconfirmed", ", ", names)[0] != '\0')
        (void)cli_fail(CLI_OK,
                       "these nodes do not respond, and get the change before their next write: %s",
                       names);
    if (GIVEN(cli, json))
        return output_tree(json_incref(response));

    const json_t *added = json_object_get(response, "added");
    for (size_t i = 0; json_is_string(json_array_get(added, i)); i++)
        print_line(stdout, "%s %s", GIVEN(cli, dry_run) ? "would add" : "added",
                   json_string_value(json_array_get(added, i)));
    if (json_object_get(response, "token") != NULL)
        print_line(stdout, "%s", member_text(response, "token"));

    json_t *tokens = json_object_get(response, "tokens");
    return tokens != NULL ? print_table(tokens) : VARVE_OK;
}

/* The command */

#define OPTIONS (WITH(scopes) | WITH(prefix) | WITH(stale) | WITH(dry_run))

static const struct subcommand {
    const char *name, *usage, *summary;
    int operands_min, operands_max;
    uint64_t options;
    enum varve_status (*send)(struct cli *cli, struct varve_client *client, const char *operand);
} subcommands[] = {
    {"create", "NAME --scopes read,write [--prefix PREFIX]", "print a new token, only this once", 1,
     1, WITH(scopes) | WITH(prefix), create},
    {"ls", "[--stale]", "list the names, scopes and prefixes", 0, 0, WITH(stale), list},
    {"revoke", "NAME", "make a token invalid on all nodes", 1, 1, 0, revoke_one},
    {"export", "[--stale]", "print the managed tokens' digests, as a token file", 0, 0, WITH(stale),
     export_list},
    {"import", "[FILE] [--dry-run]", "add the lines of an export or a token file", 0, 1,
     WITH(dry_run), import_list},
    {NULL},
};

static bool is_used_rightly(const struct cli *cli, const struct subcommand *one, int operand_count)
{
    for (size_t i = 0; i < OPTION_COUNT; i++) {
        if (cli->options[i].given && ((OPTIONS & ~one->options) >> i & 1) != 0)
            return false;
    }
    return operand_count >= one->operands_min && operand_count <= one->operands_max &&
           (one->send != create || GIVEN(cli, scopes));
}

static enum cli_exit run_token(struct cli *cli, int count, char **operands)
{
    struct varve_client *client = cli->store->client;
    if (GIVEN(cli, prefix) && TEXT_OF(cli, prefix)[0] == '\0')
        return cli_fail(CLI_USAGE, "--prefix: it is empty");

    const struct subcommand *one = subcommands;
    while (one->name != NULL && strcmp(one->name, count > 0 ? operands[0] : "") != 0)
        one++;
    if (one->name == NULL)
        return cli_fail(CLI_USAGE, "the subcommands of token are: " TOKEN_WORDS);
    if (!is_used_rightly(cli, one, count - 1))
        return cli_fail(CLI_USAGE, "usage: varve token %s %s", one->name, one->usage);
    if (client == NULL)
        return cli_fail(CLI_USAGE, "this command needs the URL of a server, not a directory");

    enum varve_status status = one->send(cli, client, count > 1 ? operands[1] : NULL);
    if (status != VARVE_OK)
        return cli_fail_store(cli, status, NULL);
    if (one->send == export_list)
        return output_value(buf_slice(&client->response), false) == VARVE_OK ? CLI_OK : CLI_OTHER;

    json_t *response = api_parse(buf_slice(&client->response));
    status = response != NULL ? print_response(cli, response) : VARVE_CORRUPT;
    json_decref(response);
    return status == VARVE_OK
               ? CLI_OK
               : cli_fail(CLI_OTHER, "cannot print the response: %s", varve_status_text(status));
}

static void print_subcommands(void)
{
    for (const struct subcommand *one = subcommands; one->name != NULL; one++)
        printf("  varve token %s %s\n        %s\n", one->name, one->usage, one->summary);
}

const struct command command_token = {
    .name = "token",
    .operands = "SUBCOMMAND ...",
    .summary = "create, list, revoke, export or import tokens",
    .options = OPTIONS,
    .operands_max = 2,
    .needs = NEEDS_SERVER,
    .run = run_token,
    .print_details = print_subcommands,
};

/* Groups */

/* Leaves the text in client->response. */
static enum varve_status read_list(struct varve_client *client, struct group *group,
                                   struct token_list **ret_list)
{
    client->nodes = &group->nodes;
    enum varve_status status = perform(client, "GET", LIST_PATH);

    /* A group of 0.1.0, or one without authentication, has no managed tokens. */
    if (request_failed_with(client, "no_such_path") || status == VARVE_EXISTS)
        buf_clear(&client->response);
    else if (status != VARVE_OK)
        return status;

    status = token_list_parse(buf_slice(&client->response), ret_list, NULL);
    return status == VARVE_OK ? status
                              : request_fail(client, status, "cannot read the tokens of group %s",
                                             group->listed.name);
}

enum varve_status token_share(struct varve_client *client, struct group *from, struct group *to)
{
    struct token_list *wanted = NULL, *present = NULL;
    enum varve_status status = read_list(client, to, &present);
    if (status == VARVE_OK)
        status = read_list(client, from, &wanted);

    /* Such a token may have been revoked while the group was no part of the store. */
    for (size_t i = 0; status == VARVE_OK && i < token_list_count(present); i++) {
        if (!token_list_has(wanted, token_list_at(present, i)))
            status =
                request_fail(client, VARVE_INVALID,
                             "group %s has a token %s that group %s lacks; revoke it there, "
                             "and run this again",
                             to->listed.name, token_list_at(present, i)->name, from->listed.name);
    }

    if (status == VARVE_OK && token_list_count(present) < token_list_count(wanted)) {
        client->nodes = &to->nodes;
        status = buf_assign(&client->body, buf_slice(&client->response)) == VARVE_OK
                     ? perform(client, "POST", LIST_PATH "?local=true")
                     : request_no_memory(client);
    }
    client->nodes = &client->named;
    token_list_free(wanted);
    token_list_free(present);
    return status;
}
