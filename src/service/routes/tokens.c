/*
 * The routes of `varve token`. All pass a barrier first, so that a node has the present list of
 * tokens, and knows whether its store is sharded.
 */
#include "service/routes/routes.h"

#include <stdio.h>
#include <stdlib.h>

#include "os/env.h"
#include "service/config/current_settings.h"
#include "service/config/limits.h"
#include "service/config/managed_token_list.h"
#include "service/http/exchange.h"
#include "service/tokens/managed_tokens.h"
#include "shards/broadcast.h"
#include "json/base64.h"
#include "json/jansson_tree.h"

#define CREATE_BODY_BYTES_MAX 4096u

static enum varve_status require_authentication(struct exchange *exchange)
{
    /* Anybody could plant a token here, which would be valid once the server is secured. */
    if (exchange->loop->settings->tokens == NULL)
        return problem_set(&exchange->problem, PROBLEM_CONFLICT,
                           "this server has no authentication, so it cannot manage tokens; first "
                           "run `sudo varve-tool secure`, or set secret_file");
    return VARVE_OK;
}

static enum exchange_outcome refuse_with_text(struct exchange *exchange, enum varve_status status,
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

/* Starts a task that calls the other groups with the caller's token. First copies the request's
 * Authorization header into `authorization`, where the task finds it. */
static enum exchange_outcome start_in_all_groups(struct exchange *exchange,
                                                 struct buf *authorization, exchange_task_fn *task,
                                                 exchange_then_fn *then)
{
    /* Copy the header, because its memory is freed if the connection closes. */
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
    json_t *entry = json_pack("{s:o, s:o, s:o}", "name", tree_text(access->name), "scopes", scopes,
                              "prefix64", tree_base64url(access_prefix(access)));
    if (access->expires_at_ms != 0)
        tree_set(&entry, "expires_at_ms", tree_uint(access->expires_at_ms));
    return entry;
}

static json_t *describe_token(const struct token *token, enum token_source source)
{
    static const char *const sources[] = {"token_file", "secret", "managed"};
    const struct access access = token_access(token);
    json_t *entry = route_describe_access(&access);
    tree_set(&entry, "source", tree_text(sources[source]));
    tree_set(&entry, "fingerprint", json_sprintf("%08" PRIx32, token_fingerprint(token)));
    if (token->expires_at_ms != 0)
        tree_set(&entry, "expired", json_boolean(token_expiry_has_passed(token->expires_at_ms)));
    return entry;
}

/* Describes the tokens in use, and then the managed ones that are shadowed by a token of the same
 * name. Such a token becomes valid again when the other one is removed, so it must be listed. */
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
        if (in_use != NULL && in_use->source == TOKEN_MANAGED) /* it was listed above */
            continue;
        json_t *entry = describe_token(token, TOKEN_MANAGED);
        if (!token_expiry_has_passed(token->expires_at_ms)) /* otherwise it never works again */
            tree_set(&entry, "shadowed", json_true());
        tree_append(&list, entry);
    }
    return json_pack("{s:o, s:o}", "version", tree_uint(settings->managed_version), "tokens", list);
}

/* Adds the array `tokens` of one group to `merged`. That object has a member for each distinct
 * token: its name is the token's description as text, and its value is that description with an
 * array "groups" of the groups that have it. Returns false if there is no memory. */
static bool merge_tokens(json_t *merged, const json_t *tokens, const char *group)
{
    for (size_t i = 0; i < json_array_size(tokens); i++) {
        json_t *entry = json_array_get(tokens, i);
        char *key = json_dumps(entry, JSON_SORT_KEYS);
        const bool is_new = key != NULL && json_object_get(merged, key) == NULL;
        if (is_new) {
            if (json_object_set_new(entry, "groups", json_array()) == 0)
                (void)json_object_set(merged, key, entry);
        }

        /* After any failure above, `groups` is NULL, and appending to it fails too. */
        json_t *groups = json_object_get(json_object_get(merged, key), "groups");
        const bool is_added = json_array_append_new(groups, tree_text(group)) == 0;
        free(key);
        if (!is_added)
            return false;
    }
    return true;
}

/* Asks the other groups for their tokens, and merges those into "tokens" of `*body`, which has this
 * group's. A token that some group lacks gets a member "groups" that names those which have it. */
static enum varve_status add_other_groups(struct broadcast *others, const char *own_group,
                                          json_t **body, struct varve_error *ret_error)
{
    const struct broadcast_request request = {"GET", "/admin/tokens"};
    json_t *merged = json_object();
    bool is_merged = merge_tokens(merged, json_object_get(*body, "tokens"), own_group);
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
        const size_t group_count = json_array_size(json_object_get(entry, "groups"));
        if (group_count > others->count) /* this group and all others have it */
            json_object_del(entry, "groups");
        tree_append(&list, json_incref(entry));
    }
    json_decref(merged);
    tree_set(body, "tokens", list);
    if (!is_merged)
        return error_no_memory(ret_error);
    return VARVE_OK;
}

/* The state of a request that lists the tokens of all groups. */
struct token_listing {
    json_t *body;             /* owned */
    struct buf authorization; /* owned: the caller's header field */
    struct varve_error error;
};

static void free_listing(void *context)
{
    struct token_listing *listing = context;
    json_decref(listing->body);
    buf_deinit(&listing->authorization);
    free(listing);
}

static enum varve_status run_listing(struct exchange *exchange)
{
    struct token_listing *listing = exchange->state;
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
    struct token_listing *listing = exchange->state;
    if (status != VARVE_OK)
        return refuse_with_text(exchange, status, listing->error.text);
    return route_respond_json(exchange,
                              tree_write(json_incref(listing->body), &exchange->response.body));
}

static enum exchange_outcome list_all_groups(struct exchange *exchange)
{
    struct token_listing *listing = exchange_new_state(exchange, sizeof *listing, free_listing);
    if (listing == NULL)
        return exchange_refuse(exchange);
    listing->body = describe_tokens(exchange->loop->settings);
    return start_in_all_groups(exchange, &listing->authorization, run_listing, finish_listing);
}

/* Handles GET /admin/tokens, which describes the tokens in JSON, and GET /admin/token-list, which
 * exports the managed ones as text. */
static enum exchange_outcome handle_read(struct exchange *exchange)
{
    const struct settings *settings = exchange->loop->settings;
    struct buf *body = &exchange->response.body;
    if (settings->managed == NULL) { /* the stored list is damaged */
        (void)problem_set(&exchange->problem, PROBLEM_CORRUPTION, MANAGED_DAMAGE_ADVICE);
        return exchange_refuse(exchange);
    }

    if (slice_is(exchange->target.path, TOKEN_LIST_PATH)) {
        const enum varve_status status =
            managed_list_encode(settings->managed, settings->managed_version, body);
        if (status != VARVE_OK)
            return exchange_fail(exchange, status);
        return exchange_respond(exchange, HTTP_OK, "text/plain; charset=utf-8");
    }

    /* A sharded store lists the tokens of all groups. But a stale read wants only this node's, and
     * so does another node that is collecting them, which names this group in a header. */
    if (exchange->work.routing.placement != NULL && !exchange->work.reads_stale &&
        !field_set_has(exchange->fields.set, FIELD_GROUP))
        return list_all_groups(exchange);
    return route_respond_json(exchange, tree_write(describe_tokens(settings), body));
}

/* What all changes share */

struct change_state {
    struct token_change change;
    char text[TOKEN_TEXT_BYTES]; /* of a created token */
    uint64_t expires_at_ms;      /* of a created token; 0: never */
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

/* Responds after the creation, import or revocation of tokens has ended with `status`. The member
 * "unconfirmed" names the nodes that have not confirmed the change. */
static enum exchange_outcome finish_change(struct exchange *exchange, enum varve_status status)
{
    const struct change_state *state = exchange->state;
    const struct buf *names = &state->change.unconfirmed;
    if (status != VARVE_OK)
        return refuse_with_text(exchange, status, state->change.error.text);

    /* `names` has a NUL after each name. */
    json_t *body = json_object(), *unconfirmed = json_array();
    for (size_t at = 0; at < names->size; at += strlen((const char *)names->data + at) + 1)
        tree_append(&unconfirmed, tree_text((const char *)names->data + at));
    if (state->change.kind == TOKENS_CREATE)
        tree_set(&body, "token", tree_text(state->text));
    if (state->expires_at_ms != 0)
        tree_set(&body, "expires_at_ms", tree_uint(state->expires_at_ms));
    if (state->change.kind == TOKENS_IMPORT)
        tree_set(&body, "added", list_new_names(&state->change));
    tree_set(&body, "unconfirmed", unconfirmed);

    status = tree_write(body, &exchange->response.body);
    if (status != VARVE_OK) /* the change is made, so do not say that it failed */
        status = VARVE_OUTCOME_UNKNOWN;
    return route_respond_json(exchange, status);
}

/* Fills in what to change, from the request. After a failure the problem is set. */
typedef enum varve_status read_change_fn(struct exchange *exchange, struct change_state *state);

/* Reads a change of the managed tokens from the request with `read_change`, and has a writer make
 * it. finish_change then responds. */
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

    /* In a sharded store all groups get the change, unless the parameter "local" is set. */
    if (is_local || exchange->work.routing.placement == NULL)
        return exchange_start_task(exchange, SCHEDULER_TO_WRITER, run_change, finish_change);
    return start_in_all_groups(exchange, &state->change.authorization, run_change, finish_change);
}

/* POST /admin/tokens */

/* Returns the mask for an array of scope names, or 0 if it is empty or has an unknown or repeated
 * one. */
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

/* Sets the token's expiry from the member "ttl" or "ttl_ms"; an absent one is NULL. A JSON null is
 * refused, or a client's unset variable would make a permanent token. Returns NULL, or what is
 * wrong. */
static const char *read_expiry(const json_t *ttl, const json_t *ttl_ms, struct token *token)
{
    if (ttl == NULL && ttl_ms == NULL)
        return NULL;
    if (ttl != NULL && ttl_ms != NULL)
        return "specify \"ttl\" or \"ttl_ms\", but not both";

    const uint64_t unit_ms = ttl != NULL ? 1000 : 1;
    const json_int_t count = json_integer_value(ttl != NULL ? ttl : ttl_ms); /* 0 for other types */
    if (count <= 0 || (uint64_t)count > LIMIT_CONFIGURED_TTL_MS / unit_ms)
        return "\"ttl\" (seconds) or \"ttl_ms\" must be a positive integer, and at most ten years";
    token->expires_at_ms = env_wall_ms(env_posix()) + (uint64_t)count * unit_ms;
    return NULL;
}

/* Generates the token that `body` describes, and adds it to the change in `state`. `decoded` is
 * scratch space for the prefix. Returns NULL, or what is wrong with the request. */
static const char *generate_token(json_t *body, struct buf *decoded, struct change_state *state)
{
    const char *name = NULL, *text = NULL, *text64 = NULL;
    json_t *scopes = NULL, *ttl = NULL, *ttl_ms = NULL;

    /* A null "prefix" or "prefix64" counts as absent only if the other one is given. Otherwise a
     * client's unset variable would make a token for all keys. */
    if (json_is_string(json_object_get(body, "prefix")))
        tree_drop_null(body, "prefix64");
    if (json_is_string(json_object_get(body, "prefix64")))
        tree_drop_null(body, "prefix");

    /* The "!" refuses unknown members: a token whose prefix was misspelled would open all keys. */
    if (json_unpack(body, "{s:s, s:o, s?s, s?s, s?o, s?o !}", "name", &name, "scopes", &scopes,
                    "prefix", &text, "prefix64", &text64, "ttl", &ttl, "ttl_ms", &ttl_ms) != 0 ||
        (text != NULL && text64 != NULL))
        return "expected a JSON object with \"name\" and \"scopes\", optionally \"prefix\" or "
               "\"prefix64\", and optionally \"ttl\" or \"ttl_ms\"";
    if (read_scopes(scopes) == 0)
        return "the scopes must be one or more of read, write, admin, backup and metrics, each "
               "only once";
    if (text64 != NULL &&
        (base64url_decode(varve_slice_str(text64), decoded) != VARVE_OK || decoded->size == 0))
        return "\"prefix64\" is empty, or is not base64url";

    struct token token;
    const struct varve_slice prefix = text != NULL ? varve_slice_str(text) : buf_slice(decoded);
    const char *mistake =
        token_generate(varve_slice_str(name), read_scopes(scopes), prefix, &token, state->text);
    if (mistake == NULL)
        mistake = read_expiry(ttl, ttl_ms, &token);
    if (mistake != NULL)
        return mistake;
    state->expires_at_ms = token.expires_at_ms;
    return token_list_add(state->change.added, &token);
}

/* Fills in the change for POST /admin/tokens: a new token. On failure the problem is set. */
static enum varve_status read_create(struct exchange *exchange, struct change_state *state)
{
    const struct buf *text = &exchange->body;
    if (text->size > CREATE_BODY_BYTES_MAX)
        return problem_set(&exchange->problem, PROBLEM_INVALID_BODY, "the body is too long");
    state->change.kind = TOKENS_CREATE;
    state->change.added = token_list_copy(NULL); /* an empty list */
    if (state->change.added == NULL)
        return exchange_set_status(exchange, VARVE_NO_MEMORY);

    json_error_t error;
    json_t *body = tree_load(buf_slice(text), JSON_REJECT_DUPLICATES, &error);
    if (body == NULL && tree_ran_out_of_memory(&error))
        return exchange_set_status(exchange, VARVE_NO_MEMORY);

    struct buf decoded = {0};
    const char *mistake = generate_token(body, &decoded, state);
    json_decref(body);
    buf_deinit(&decoded);
    if (mistake != NULL)
        return problem_set(&exchange->problem, PROBLEM_INVALID_BODY, "%s", mistake);
    return VARVE_OK;
}

static enum exchange_outcome handle_create(struct exchange *exchange)
{
    return begin_change(exchange, read_create);
}

/* POST /admin/token-list */

/* Fills in the change for POST /admin/token-list: the tokens of the list in the body. On failure
 * the problem is set. */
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

    /* A last line that is truncated may have lost its prefix, and would then open all keys. */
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

/* Fills in the change for DELETE /admin/tokens/NAME. On failure the problem is set. */
static enum varve_status read_revoke(struct exchange *exchange, struct change_state *state)
{
    struct target *target = &exchange->target;
    struct varve_slice name = {0};
    const enum varve_status status = percent_decode(slice_skip(target->path, strlen(TOKEN_PATH)),
                                                    /* form */ false, &target->decoded, &name);
    if (status != VARVE_OK)
        return exchange_set_status(exchange, status);

    const char *mistake = token_parse_name(name, state->change.name);
    state->change.kind = TOKENS_REVOKE;
    if (mistake != NULL)
        return problem_set(&exchange->problem, PROBLEM_INVALID_REQUEST, "%s", mistake);
    return VARVE_OK;
}

static enum exchange_outcome handle_revoke(struct exchange *exchange)
{
    return begin_change(exchange, read_revoke);
}

/* A token with the scope admin never has a prefix. */
#define FOR_ADMINISTRATORS                                                                         \
    .meter = METER_ADMIN, .scopes = TOKEN_ADMIN, .needs_store = true, .needs_barrier = true,       \
    .prepare = require_authentication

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
