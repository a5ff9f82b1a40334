/* varve token. The server checks everything, and passes each change on to its nodes and groups. */
#include "programs/cli/token.h"

#include <errno.h>

#include "client/client_setup.h"
#include "client/server_clock.h"
#include "os/utc.h"
#include "programs/cli/api_request.h"
#include "programs/cli/command.h"
#include "programs/cli/output.h"
#include "programs/common/print_line.h"
#include "service/config/limits.h"
#include "service/config/managed_token_list.h"
#include "service/config/token_auth.h"
#include "json/base64.h"

#define TOKENS_PATH "/admin/tokens"
#define LIST_PATH "/admin/token-list"
#define CHANGE_MS 120000u /* a change may wait for a node that is down, in each group */

/* Sends a request to one of the token routes, and leaves the response in the client. A POST sends
 * `body`: JSON to TOKENS_PATH, and a token file to LIST_PATH. */
static enum varve_status token_request(struct varve_client *client, const char *method,
                                       const char *target, struct varve_slice body)
{
    const bool is_change = strcmp(method, "GET") != 0;
    const bool is_json = strcmp(target, TOKENS_PATH) == 0;
    struct http_request request = {
        .method = method,
        .writes = is_change,
        .wait_ms = is_change ? client_timeout_ms(client) + CHANGE_MS : 0,
        .has_body = strcmp(method, "POST") == 0,
        .body = body,
        .headers = {is_json ? "Content-Type: application/json" : "Content-Type: text/plain"}};
    return request_send(client, &request, "%s", target);
}

/* The subcommands. Each sends its request, and leaves the response in the client. */

/* Asks the server for a new token with this name, --scopes, and perhaps --prefix and --ttl. */
static enum varve_status send_create(struct cli *cli, struct varve_client *client, const char *name)
{
    json_t *scopes = json_array();
    struct varve_slice rest = varve_slice_str(TEXT_OF(cli, scopes)), scope = {0};
    while (slice_take_part(&rest, ',', &scope))
        tree_append(&scopes, tree_bytes(scope));

    json_t *body = json_pack("{s:o, s:o}", "name", tree_text(name), "scopes", scopes);
    if (GIVEN(cli, prefix) && GIVEN(cli, key64)) /* it is in base64url already */
        tree_set(&body, "prefix64", tree_text(TEXT_OF(cli, prefix)));
    else if (GIVEN(cli, prefix))
        tree_set(&body, "prefix64", tree_base64url(varve_slice_str(TEXT_OF(cli, prefix))));
    if (GIVEN(cli, ttl))
        tree_set(&body, "ttl_ms", tree_uint(NUMBER_OF(cli, ttl)));

    struct buf text = {0};
    const enum varve_status status =
        tree_write(body, &text) == VARVE_OK
            ? token_request(client, "POST", TOKENS_PATH, buf_slice(&text))
            : request_no_memory(client);
    buf_deinit(&text);
    return status;
}

static enum varve_status send_revoke(struct varve_client *client, const char *text)
{
    char name[TOKEN_NAME_BYTES], path[sizeof TOKENS_PATH + sizeof name];
    const char *problem = token_parse_name(varve_slice_str(text), name);
    if (problem != NULL)
        return request_fail(client, VARVE_INVALID, "%s; varve token ls shows the names", problem);
    snprintf(path, sizeof path, TOKENS_PATH "/%s", name);
    return token_request(client, "DELETE", path, (struct varve_slice){0});
}

/* Sends the token file `path` to the server, which adds its tokens. NULL or "-" stands for standard
 * input. */
static enum varve_status send_import(struct cli *cli, struct varve_client *client, const char *path)
{
    /* Read one byte more than the server accepts, so that it refuses a list that is too long,
     * instead of importing its beginning. */
    static char list[LIMIT_TOKEN_FILE_BYTES + 1];
    const bool is_stdin = path == NULL || strcmp(path, "-") == 0;
    FILE *file = is_stdin ? stdin : fopen(path, "re");
    const size_t size = file != NULL ? fread(list, 1, sizeof list, file) : 0;
    const int error = file == NULL || ferror(file) ? errno : 0;
    if (file != NULL && !is_stdin)
        (void)fclose(file); /* it was only read */
    if (error != 0)
        return request_fail(client, VARVE_IO, "cannot read the list: %s", strerror(error));
    return token_request(client, "POST",
                         GIVEN(cli, dry_run) ? LIST_PATH "?dry_run=true" : LIST_PATH,
                         varve_slice_of(list, size));
}

/* Printing */

/* Prints a row of `varve token ls`. */
static enum varve_status print_token(json_t *token)
{
    char scopes[JOINED_BYTES], line[2 * JOINED_BYTES];
    snprintf(line, sizeof line, "%-24.64s %-24s %-11.16s ", member_text(token, "name"),
             member_joined(token, "scopes", ",", scopes), member_text(token, "source"));

    struct buf prefix = {0};
    enum varve_status status =
        base64url_decode(varve_slice_str(member_text(token, "prefix64")), &prefix);
    if (status == VARVE_OK)
        status = output_escaped(varve_slice_str(line));
    if (status == VARVE_OK)
        status =
            output_escaped(prefix.size > 0 ? buf_slice(&prefix) : varve_slice_str("(all keys)"));
    buf_deinit(&prefix);

    char time[UTC_TEXT_BYTES];
    const uint64_t expires_at_ms = member_uint(token, "expires_at_ms");
    if (expires_at_ms != 0)
        printf("  [%s %s]", json_is_true(json_object_get(token, "expired")) ? "expired" : "expires",
               utc_format(expires_at_ms, time));

    char groups[JOINED_BYTES]; /* named only if other groups of a sharded store lack the token */
    if (json_is_true(json_object_get(token, "shadowed")))
        printf("  [shadowed by token_file]");
    if (member_joined(token, "groups", ", ", groups)[0] != '\0')
        print_line(stdout, "  [only in %s]", groups);
    else
        putchar('\n');
    return status;
}

static enum varve_status print_table(json_t *tokens)
{
    printf("%-24s %-24s %-11s PREFIX\n", "NAME", "SCOPES", "SOURCE");
    for (size_t i = 0; i < json_array_size(tokens); i++)
        RETURN_UNLESS_OK(print_token(json_array_get(tokens, i)));
    return VARVE_OK;
}

/* Prints the JSON response of any subcommand. A new token is alone on standard output, so that a
 * script can capture it. */
static enum varve_status print_response(struct cli *cli, json_t *response)
{
    char names[JOINED_BYTES];
    if (member_joined(response, "unconfirmed", ", ", names)[0] != '\0')
        cli_note(
            "these nodes did not respond; they will apply the change before their next write: %s",
            names);
    if (GIVEN(cli, json))
        return output_tree(json_incref(response));

    /* import responds with "added", create with "token", and ls with "tokens". */
    const json_t *added = json_object_get(response, "added");
    for (size_t i = 0; json_is_string(json_array_get(added, i)); i++)
        print_line(stdout, "%s %s", GIVEN(cli, dry_run) ? "would add" : "added",
                   json_string_value(json_array_get(added, i)));
    if (json_object_get(response, "token") != NULL)
        print_line(stdout, "%s", member_text(response, "token"));

    char time[UTC_TEXT_BYTES];
    const uint64_t expires_at_ms = member_uint(response, "expires_at_ms");
    if (expires_at_ms != 0)
        cli_note("the token expires at %s", utc_format(expires_at_ms, time));

    json_t *tokens = json_object_get(response, "tokens");
    if (tokens == NULL)
        return VARVE_OK;
    return print_table(tokens);
}

/* The command */

enum token_subcommand { CREATE, LS, REVOKE, EXPORT, IMPORT };

static const struct subcommand subcommands[] = {
    [CREATE] = {"create", "NAME --scopes SCOPES",
                "create a token and print it; it cannot be shown again",
                "shop --scopes read,write --prefix shop/", 1, 1,
                WITH(scopes) | WITH(prefix) | WITH(ttl), .required_options = WITH(scopes)},
    [LS] = {"ls", "", "list the tokens, with their scopes and prefixes", "", 0, 0, WITH(stale)},
    [REVOKE] = {"revoke", "NAME", "revoke a token on all nodes", "shop", 1, 1},
    [EXPORT] = {"export", "", "print the digests of the managed tokens, as a token file",
                "> tokens.txt", 0, 0, WITH(stale)},
    [IMPORT] = {"import", "[FILE]", "add the tokens of an export or a token file",
                "tokens.txt --dry-run", 0, 1, WITH(dry_run)},
    {NULL},
};

/* Sends the request of the chosen subcommand. `operand` is NULL if there is none. */
static enum varve_status send_subcommand(struct cli *cli, struct varve_client *client,
                                         const char *operand)
{
    switch ((enum token_subcommand)cli->subcommand) {
    case CREATE:
        return send_create(cli, client, operand);
    case REVOKE:
        return send_revoke(client, operand);
    case EXPORT:
        return token_request(client, "GET",
                             GIVEN(cli, stale) ? LIST_PATH "?consistency=stale" : LIST_PATH,
                             (struct varve_slice){0});
    case IMPORT:
        return send_import(cli, client, operand);
    case LS:
        break;
    }
    return token_request(client, "GET",
                         GIVEN(cli, stale) ? TOKENS_PATH "?consistency=stale" : TOKENS_PATH,
                         (struct varve_slice){0});
}

/* Runs `varve token`: sends the subcommand's request, and prints the response. */
static enum cli_exit run_token(struct cli *cli, int count, char **operands)
{
    struct varve_client *client = cli->store->client;
    if (GIVEN(cli, prefix) && TEXT_OF(cli, prefix)[0] == '\0')
        return cli_fail(CLI_USAGE, "--prefix: it is empty");
    if (client == NULL)
        return cli_fail(CLI_USAGE, "this command needs the URL of a server, not a directory");

    enum varve_status status = send_subcommand(cli, client, count > 0 ? operands[0] : NULL);
    if (status != VARVE_OK)
        return cli_fail_store(cli, status, NULL);
    if (cli->subcommand == EXPORT) /* its response is a token file, not JSON */
        return output_exit_status(output_value(request_response_body(client), /* raw */ false));

    json_t *response = request_parse_response(client, 0);
    status = VARVE_CORRUPT;
    if (response != NULL)
        status = print_response(cli, response);
    json_decref(response);
    if (status != VARVE_OK)
        return cli_fail(CLI_OTHER, "cannot print the response: %s", varve_status_text(status));
    return CLI_OK;
}

const struct cli_command command_token = {
    .name = "token",
    .operands = "SUBCOMMAND ...",
    .summary = "create, list, revoke, export or import tokens",
    .needs = NEEDS_STORE,
    .run = run_token,
    .subcommands = subcommands,
};

/* Groups */

/* Reads the managed tokens of a group. Replaces `text` by their text, and leaves the
 * client pointed at that group's nodes. */
static enum varve_status read_group_tokens(struct varve_client *client, struct group *group,
                                           struct buf *text, struct token_list **ret_list)
{
    client_use_nodes(client, &group->nodes);
    enum varve_status status = token_request(client, "GET", LIST_PATH, (struct varve_slice){0});

    /* A group without authentication has no managed tokens. It reports that as a 409. */
    if (status != VARVE_OK && status != VARVE_EXISTS)
        return status;
    buf_clear(text);
    if (status == VARVE_OK && buf_append_slice(text, request_response_body(client)) != VARVE_OK)
        return request_no_memory(client);

    status = token_list_parse(buf_slice(text), ret_list, NULL);
    if (status != VARVE_OK)
        return request_fail(client, status, "cannot read the tokens of group %s",
                            group->listed.name);
    return VARVE_OK;
}

/* Returns a token of `list` that `other` lacks, or NULL. Expired tokens do not count, because each
 * group drops them by itself. */
static const struct token *find_missing(const struct token_list *list,
                                        const struct token_list *other,
                                        const struct server_clock *clock)
{
    for (size_t i = 0; i < token_list_count(list); i++) {
        const struct token *token = token_list_at(list, i);
        if (!token_list_has(other, token) && !server_clock_has_passed(clock, token->expires_at_ms))
            return token;
    }
    return NULL;
}

enum varve_status token_ask_if_ever_managed(struct varve_client *client, struct group *group,
                                            bool *ret_has_had_tokens)
{
    struct token_list *list = NULL;
    struct buf text = {0};
    const enum varve_status status = read_group_tokens(client, group, &text, &list);
    client_use_nodes(client, NULL);
    token_list_free(list);

    /* The first line has the list's version, which each change raises. */
    *ret_has_had_tokens = status == VARVE_OK && managed_list_version(buf_slice(&text)) > 0;
    buf_deinit(&text);
    return status;
}

enum varve_status token_share(struct varve_client *client, struct group *from, struct group *to)
{
    struct token_list *wanted = NULL, *present = NULL;
    struct server_clock clock = {0};
    struct buf text = {0};
    enum varve_status status = read_group_tokens(client, to, &text, &present);
    if (status == VARVE_OK)
        status = server_clock_read(client, &clock);
    if (status == VARVE_OK)
        status = read_group_tokens(client, from, &text, &wanted);

    /* Refuse a token that only `to` has: it may have been revoked while `to` was outside the store.
     */
    const struct token *stray = status == VARVE_OK ? find_missing(present, wanted, &clock) : NULL;
    if (stray != NULL)
        status = request_fail(client, VARVE_INVALID,
                              "group %s has token %s, but group %s does not; revoke the token in "
                              "group %s and run this command again",
                              to->listed.name, stray->name, from->listed.name, to->listed.name);

    /* If `to` lacks some, import the list of `from` there. */
    if (status == VARVE_OK && find_missing(wanted, present, &clock) != NULL) {
        client_use_nodes(client, &to->nodes);
        status = token_request(client, "POST", LIST_PATH "?local=true", buf_slice(&text));
    }
    client_use_nodes(client, NULL);
    buf_deinit(&text);
    token_list_free(wanted);
    token_list_free(present);
    return status;
}
