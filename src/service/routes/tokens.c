/*
 * The routes of `varve token`. All pass a barrier first, so that a node has the present list of
 * tokens, and knows whether its store is sharded.
 */
#include "service/routes/routes.h"

#include <stdio.h>
#include <stdlib.h>

#include "service/config/limits.h"
#include "service/config/managed_list.h"
#include "service/config/settings.h"
#include "service/http/exchange.h"
#include "service/tokens/managed_tokens.h"
#include "shards/broadcast.h"
#include "json/base64.h"
#include "json/tree.h"

#define CREATE_BODY_BYTES_MAX 4096u

static enum varve_status prepare(struct exchange *exchange)
{
    /* Anybody could plant a token here, which would be valid once the server is secured. */
    if (exchange->loop->settings->tokens == NULL)
        return problem_set(&exchange->problem, PROBLEM_CONFLICT,
                           "this server has no authentication, so it manages no tokens; first run "
                           "`sudo varve-tool secure`, or set secret_file");
    return VARVE_OK;
}

static enum exchange_outcome respond(struct exchange *exchange, enum varve_status status,
                                     const char *type)
{
    if (status != VARVE_OK)
        return exchange_fail(exchange, status);
    return exchange_respond(exchange, HTTP_OK, type);
}

static enum exchange_outcome refuse(struct exchange *exchange, enum varve_status status,
                                    const char *text)
{
    struct problem *problem = &exchange->problem;
    (void)problem_set_status(problem, status);
    if (status == VARVE_CONFLICT)
        problem->code = PROBLEM_CONFLICT;
    else if (status == VARVE_UNREACHABLE)
        problem->code = PROBLEM_GROUP_UNAVAILABLE;
    snprintf(problem->detail, sizeof problem->detail, "%.255s", text);
    return exchange_refuse(exchange);
}

/* Starts a task that passes the caller's token on to the other groups, from `authorization`. */
static enum exchange_outcome start_in_all_groups(struct exchange *exchange,
                                                 struct buf *authorization, exchange_task_fn *task,
                                                 exchange_then_fn *then)
{
    /* The field is copied, because the header goes with its connection. */
    const struct header *field = fields_find(&exchange->fields, FIELD_AUTHORIZATION);
    if (buf_assign(authorization, field->value) != VARVE_OK)
        return exchange_fail(exchange, VARVE_NO_MEMORY);
    return exchange_start_task(exchange, SCHEDULER_TO_TOKENS_OF_ALL, task, then);
}

/* GET /admin/tokens, and GET /admin/token-list */

json_t *route_describe_access(const struct access *access)
{
    json_t *scopes = json_array();
    for (unsigned scope = TOKEN_READ; scope <= TOKEN_SCOPES_ALL; scope <<= 1) {
        if ((access->scopes & scope) != 0)
            tree_append(&scopes, tree_text(token_scopes_text(scope)));
    }
    return json_pack("{s:o, s:o, s:o}", "name", tree_text(access->name), "scopes", scopes,
                     "prefix64", tree_base64url(access_prefix(access)));
}

static json_t *describe_token(const struct token *token, enum token_source source)
{
    static const char *const sources[] = {"token_file", "secret", "managed"};
    const struct access access = token_access(token);
    json_t *entry = route_describe_access(&access);
    tree_set(&entry, "source", tree_text(sources[source]));
    tree_set(&entry, "fingerprint", json_sprintf("%08" PRIx32, token_fingerprint(token)));
    return entry;
}

/* Describes the tokens in use, and then the managed ones that another hides. Such a token comes
 * back when the other one goes, so it must not be overlooked. */
static json_t *describe_tokens(const struct settings *settings)
{
    json_t *list = json_array();
    for (size_t i = 0; i < token_list_count(settings->tokens); i++) {
        const struct token *token = token_list_at(settings->tokens, i);
        tree_append(&list, describe_token(token, token->source));
    }

    for (size_t i = 0; i < token_list_count(settings->managed); i++) {
        const struct token *token = token_list_at(settings->managed, i);
        const struct token *in_use = token_list_named(settings->tokens, token->name);
        if (in_use != NULL && in_use->source == TOKEN_MANAGED)
            continue;
        json_t *entry = describe_token(token, TOKEN_MANAGED);
        tree_set(&entry, "shadowed", json_true());
        tree_append(&list, entry);
    }
    return json_pack("{s:o, s:o}", "version", tree_uint(settings->managed_version), "tokens", list);
}

/* Adds a group's tokens to `merged`, an object with a member for each different token. That is the
 * token's entry, with "groups". Returns false if there is no memory. */
static bool merge_tokens(json_t *merged, const json_t *tokens, const char *group)
{
    bool is_merged = true;
    for (size_t i = 0; is_merged && i < json_array_size(tokens); i++) {
        json_t *entry = json_array_get(tokens, i);
        char *key = json_dumps(entry, JSON_SORT_KEYS);
        if (key != NULL && json_object_get(merged, key) == NULL &&
            json_object_set_new(entry, "groups", json_array()) == 0)
            (void)json_object_set(merged, key, entry); /* if it fails, so does the next call */
        is_merged = json_array_append_new(json_object_get(json_object_get(merged, key), "groups"),
                                          tree_text(group)) == 0;
        free(key);
    }
    return is_merged;
}

/* Replaces the tokens in `*body`, which are this group's, by those of all groups. Only a token that
 * some group lacks gets "groups". */
static enum varve_status add_other_groups(struct broadcast *others, const char *own, json_t **body,
                                          struct varve_error *ret_error)
{
    const struct broadcast_request request = {"GET", "/admin/tokens"};
    json_t *merged = json_object();
    bool is_merged = merge_tokens(merged, json_object_get(*body, "tokens"), own);
    for (unsigned i = 0; is_merged && i < others->count; i++) {
        json_t *response = NULL;
        struct varve_error error = {0};
        if (broadcast_send(others, others->groups[i], &request, &response, &error) != VARVE_OK) {
            json_decref(merged);
            return error_set(ret_error, VARVE_UNREACHABLE,
                             "cannot list the tokens of group %s (--stale lists this node's): %s",
                             others->groups[i], error.text);
        }
        is_merged = merge_tokens(merged, json_object_get(response, "tokens"), others->groups[i]);
        json_decref(response);
    }

    const char *key;
    json_t *entry, *list = json_array();
    json_object_foreach(merged, key, entry)
    {
        if (json_array_size(json_object_get(entry, "groups")) > others->count)
            json_object_del(entry, "groups");
        tree_append(&list, json_incref(entry));
    }
    json_decref(merged);
    tree_set(body, "tokens", list);
    return is_merged ? VARVE_OK : error_no_memory(ret_error);
}

/* The state of a request that lists the tokens of all groups. */
struct listing {
    json_t *body;             /* owned */
    struct buf authorization; /* owned: the caller's header field */
    struct varve_error error;
};

static void free_listing(void *context)
{
    struct listing *listing = context;
    json_decref(listing->body);
    buf_deinit(&listing->authorization);
    free(listing);
}

static enum varve_status run_listing(struct exchange *exchange)
{
    struct listing *listing = exchange->state;
    struct service *service = exchange->loop->service;
    struct broadcast others;
    enum varve_status status = broadcast_init(&others, service->cluster,
                                              buf_slice(&listing->authorization), &listing->error);
    if (status == VARVE_OK)
        status =
            add_other_groups(&others, service->config->cluster, &listing->body, &listing->error);
    broadcast_deinit(&others);
    return status;
}

static enum exchange_outcome finish_listing(struct exchange *exchange, enum varve_status status)
{
    struct listing *listing = exchange->state;
    if (status != VARVE_OK)
        return refuse(exchange, status, listing->error.text);
    return respond(exchange, tree_write(json_incref(listing->body), &exchange->response.body),
                   representation_types[REPRESENTATION_JSON]);
}

static enum exchange_outcome list_all_groups(struct exchange *exchange)
{
    struct listing *listing = exchange_new_state(exchange, sizeof *listing, free_listing);
    if (listing == NULL)
        return exchange_refuse(exchange);
    listing->body = describe_tokens(exchange->loop->settings);
    return start_in_all_groups(exchange, &listing->authorization, run_listing, finish_listing);
}

static enum exchange_outcome handle_read(struct exchange *exchange)
{
    const struct settings *settings = exchange->loop->settings;
    struct buf *body = &exchange->response.body;
    if (settings->managed == NULL) {
        (void)problem_set(&exchange->problem, PROBLEM_CORRUPTION, MANAGED_DAMAGE_ADVICE);
        return exchange_refuse(exchange);
    }

    if (slice_is(exchange->target.path, TOKEN_LIST_PATH))
        return respond(exchange,
                       managed_list_encode(settings->managed, settings->managed_version, body),
                       "text/plain; charset=utf-8");

    /* A node that asks for the list names the group, and wants only that one's tokens. */
    if (exchange->work.routing.placement != NULL && !exchange->work.reads_stale &&
        !field_set_has(exchange->fields.set, FIELD_GROUP))
        return list_all_groups(exchange);
    return respond(exchange, tree_write(describe_tokens(settings), body),
                   representation_types[REPRESENTATION_JSON]);
}

/* What all changes share */

struct change_state {
    struct token_change change;
    char text[TOKEN_TEXT_BYTES]; /* of a created token */
};

static void free_state(void *context)
{
    struct change_state *state = context;
    token_list_free(state->change.added);
    buf_deinit(&state->change.unconfirmed);
    buf_deinit(&state->change.authorization);
    free(state);
}

static enum varve_status run_change(struct exchange *exchange)
{
    struct change_state *state = exchange->state;
    return managed_tokens_change(&state->change);
}

static json_t *list_new_names(const struct token_change *change)
{
    json_t *names = json_array();
    for (size_t i = 0; i < token_list_count(change->added); i++) {
        if (change->is_new[i])
            tree_append(&names, tree_text(token_list_at(change->added, i)->name));
    }
    return names;
}

static enum exchange_outcome finish_change(struct exchange *exchange, enum varve_status status)
{
    const struct change_state *state = exchange->state;
    const struct buf *names = &state->change.unconfirmed;
    if (status != VARVE_OK)
        return refuse(exchange, status, state->change.error.text);

    json_t *body = json_object(), *unconfirmed = json_array();
    for (size_t at = 0; at < names->size; at += strlen((const char *)names->data + at) + 1)
        tree_append(&unconfirmed, tree_text((const char *)names->data + at));
    if (state->change.kind == TOKENS_CREATE)
        tree_set(&body, "token", tree_text(state->text));
    if (state->change.kind == TOKENS_IMPORT)
        tree_set(&body, "added", list_new_names(&state->change));
    tree_set(&body, "unconfirmed", unconfirmed);

    status = tree_write(body, &exchange->response.body);
    return respond(exchange, status == VARVE_OK ? status : VARVE_OUTCOME_UNKNOWN,
                   representation_types[REPRESENTATION_JSON]);
}

/* Fills in what to change, from the request. After a failure the problem is set. */
typedef enum varve_status read_change_fn(struct exchange *exchange, struct change_state *state);

static enum exchange_outcome begin_change(struct exchange *exchange, read_change_fn *read_change)
{
    const struct query *query = &exchange->target.query;
    struct problem *problem = &exchange->problem;
    struct change_state *state = exchange_new_state(exchange, sizeof *state, free_state);
    bool is_local = false;
    if (state == NULL || query_get_bool(query, "local", &is_local, problem) != VARVE_OK ||
        query_get_bool(query, "dry_run", &state->change.is_dry_run, problem) != VARVE_OK ||
        read_change(exchange, state) != VARVE_OK)
        return exchange_refuse(exchange);

    state->change.service = exchange->loop->service;
    state->change.caller = exchange->peer->token;
    if (is_local || exchange->work.routing.placement == NULL)
        return exchange_start_task(exchange, SCHEDULER_TO_TOKENS, run_change, finish_change);
    return start_in_all_groups(exchange, &state->change.authorization, run_change, finish_change);
}

/* POST /admin/tokens */

/* Returns 0 unless it is an array of different scopes. */
static unsigned read_scopes(const json_t *names)
{
    unsigned scopes = 0;
    for (size_t i = 0; i < json_array_size(names); i++) {
        const unsigned scope = token_scope_find(tree_slice(json_array_get(names, i)));
        if (scope == 0 || (scopes & scope) != 0)
            return 0;
        scopes |= scope;
    }
    return scopes;
}

/* Returns NULL, or what is wrong. Anything unknown is refused: a token whose prefix was overlooked
 * would open all keys. */
static const char *make_token(json_t *body, struct buf *decoded, struct change_state *state)
{
    const char *name = NULL, *text = NULL, *text64 = NULL;
    json_t *scopes = NULL;

    /* null passes only beside the other form: an unset variable must not open all keys. */
    if (json_is_string(json_object_get(body, "prefix")))
        tree_drop_null(body, "prefix64");
    if (json_is_string(json_object_get(body, "prefix64")))
        tree_drop_null(body, "prefix");
    if (json_unpack(body, "{s:s, s:o, s?s, s?s !}", "name", &name, "scopes", &scopes, "prefix",
                    &text, "prefix64", &text64) != 0 ||
        (text != NULL && text64 != NULL))
        return "expected a JSON object with \"name\", \"scopes\", and perhaps \"prefix\" or "
               "\"prefix64\"";
    if (read_scopes(scopes) == 0)
        return "the scopes must be one or more of read, write, admin, backup and metrics, each "
               "only once";
    if (text64 != NULL &&
        (base64url_decode(varve_slice_str(text64), decoded) != VARVE_OK || decoded->size == 0))
        return "\"prefix64\" is empty, or is not base64url";

    struct token token;
    const struct varve_slice prefix = text != NULL ? varve_slice_str(text) : buf_slice(decoded);
    const char *wrong =
        token_generate(varve_slice_str(name), read_scopes(scopes), prefix, &token, state->text);
    return wrong != NULL ? wrong : token_list_add(state->change.added, &token);
}

static enum varve_status read_create(struct exchange *exchange, struct change_state *state)
{
    const struct buf *text = &exchange->body;
    if (text->size > CREATE_BODY_BYTES_MAX)
        return problem_set(&exchange->problem, PROBLEM_INVALID_BODY, "the body is too long");
    state->change.kind = TOKENS_CREATE;
    state->change.added = token_list_copy(NULL);
    if (state->change.added == NULL)
        return exchange_set_status(exchange, VARVE_NO_MEMORY);

    struct buf decoded = {0};
    json_t *body = json_loadb((const char *)text->data, text->size, JSON_REJECT_DUPLICATES, NULL);
    const char *wrong = make_token(body, &decoded, state);
    json_decref(body);
    buf_deinit(&decoded);
    return wrong == NULL ? VARVE_OK
                         : problem_set(&exchange->problem, PROBLEM_INVALID_BODY, "%s", wrong);
}

static enum exchange_outcome handle_create(struct exchange *exchange)
{
    return begin_change(exchange, read_create);
}

/* POST /admin/token-list */

static enum varve_status read_import(struct exchange *exchange, struct change_state *state)
{
    struct token_change *change = &state->change;
    struct problem *problem = &exchange->problem;
    const struct varve_slice text = buf_slice(&exchange->body);
    if (text.size > LIMIT_TOKEN_FILE_BYTES)
        return problem_set(problem, PROBLEM_INVALID_BODY, "the list is too long");

    change->kind = TOKENS_IMPORT;
    const enum varve_status status = token_list_parse(text, &change->added, &change->error);
    if (status == VARVE_NO_MEMORY)
        return exchange_set_status(exchange, status);
    if (status != VARVE_OK)
        return problem_set(problem, PROBLEM_INVALID_BODY, "%s", change->error.text);

    /* A line that is cut off may have lost its prefix. */
    if (text.size == 0 || text.data[text.size - 1] != '\n')
        return problem_set(problem, PROBLEM_INVALID_BODY,
                           "the list is empty or incomplete: it must end with a line feed");
    if (managed_list_is_altered(text))
        return problem_set(problem, PROBLEM_INVALID_BODY,
                           "the export does not match its checksum; if you have edited it on "
                           "purpose, delete its first line");
    return VARVE_OK;
}

static enum exchange_outcome handle_import(struct exchange *exchange)
{
    return begin_change(exchange, read_import);
}

/* DELETE /admin/tokens/NAME */

static enum varve_status read_revoke(struct exchange *exchange, struct change_state *state)
{
    struct target *target = &exchange->target;
    struct varve_slice name = {0};
    const enum varve_status status = percent_decode(slice_skip(target->path, strlen(TOKEN_PATH)),
                                                    false, &target->decoded, &name);
    if (status != VARVE_OK)
        return exchange_set_status(exchange, status);

    const char *wrong = token_parse_name(name, state->change.name);
    state->change.kind = TOKENS_REVOKE;
    return wrong == NULL ? VARVE_OK
                         : problem_set(&exchange->problem, PROBLEM_INVALID_REQUEST, "%s", wrong);
}

static enum exchange_outcome handle_revoke(struct exchange *exchange)
{
    return begin_change(exchange, read_revoke);
}

/* A token with the scope admin never has a prefix. */
#define FOR_ADMINISTRATORS                                                                         \
    .meter = METER_ADMIN, .scopes = TOKEN_ADMIN, .needs_store = true, .needs_barrier = true,       \
    .prepare = prepare

const struct route tokens_read_route = {
    FOR_ADMINISTRATORS,
    .may_be_stale = true,
    .params = (const char *const[]){"consistency", NULL},
    .handle = handle_read,
};

const struct route tokens_create_route = {
    FOR_ADMINISTRATORS,
    .takes_body = true,
    .params = (const char *const[]){NULL},
    .handle = handle_create,
};

const struct route tokens_import_route = {
    FOR_ADMINISTRATORS,
    .takes_body = true,
    .params = (const char *const[]){"local", "dry_run", NULL},
    .handle = handle_import,
};

const struct route tokens_revoke_route = {
    FOR_ADMINISTRATORS,
    .params = (const char *const[]){"local", NULL},
    .handle = handle_revoke,
};
