/* The service's settings are always made of two parts: what was loaded, and the list's text. One
 * lock covers both, so a reload and a change of tokens cannot undo each other. */
#include "service/tokens/managed_tokens.h"

#include <assert.h>
#include <stdio.h>

#include "base/minmax.h"
#include "cluster/cluster.h"
#include "os/env.h"
#include "service/config/current_settings.h"
#include "service/config/limits.h"
#include "service/config/managed_token_list.h"
#include "shards/broadcast.h"

#define REFUSE(change, status, ...) error_set(&(change)->error, status, __VA_ARGS__)

/* The list in use */

/* Refuses a single server's list that cannot be used, because serving without it would lock every
 * application out. */
static enum varve_status check_saved_list(struct varve_slice text, const char *path,
                                          struct varve_error *ret_error)
{
    if (managed_list_version(text) == 0)
        return error_set_path(ret_error, VARVE_INVALID, path,
                              "the list of tokens is damaged or was edited; move the file away, "
                              "start varved, and pass the correct lines to `varve token import`");

    struct token_list *list = NULL;
    struct varve_error error = {0};
    const enum varve_status status = token_list_parse(text, &list, &error);
    token_list_free(list);
    if (status == VARVE_NO_MEMORY)
        return error_no_memory(ret_error);

    /* The checksum is right, so a varved has written what this one does not understand. */
    if (status != VARVE_OK)
        return error_set_path(ret_error, status, path,
                              "the list of tokens was written by a later release; run that release "
                              "and revoke the token in %s",
                              error.text);
    return VARVE_OK;
}

enum varve_status managed_tokens_open(struct service *service, struct varve_error *ret_error)
{
    const struct service_config *config = service->config;
    const struct managed_file file = managed_file_locate(config->data_dir);
    struct buf *text = &service->managed.text;
    if (!config_has_tokens(config) && !config_is_node(config))
        return VARVE_OK;

    /* Check who may have written the file. If there is none, do not try to read it, because another
     * user could create one after the check. */
    struct varve_error error = {0};
    const enum varve_status status = managed_file_check(&file, &error);
    if (status == VARVE_NOT_FOUND)
        return VARVE_OK;
    if (status != VARVE_OK)
        return error_set_path(ret_error, status, error.path, "%s", error.text);
    RETURN_UNLESS_OK(managed_file_read(&file, text, ret_error));

    /* A node starts with a damaged file, because etcd has the list. */
    if (config_is_node(config) || text->size == 0)
        return VARVE_OK;
    return check_saved_list(buf_slice(text), file.path, ret_error);
}

void managed_tokens_reserve(struct service *service)
{
    const struct managed_file file = managed_file_locate(service->config->data_dir);
    enum varve_status status = VARVE_OK;
    mutex_lock(&service->managed.lock);
    if (service->managed.text.size > 0)
        status = managed_file_reserve(&file, buf_slice(&service->managed.text));
    mutex_unlock(&service->managed.lock);
    if (status != VARVE_OK)
        logger_print(service->logger, VARVE_LOG_WARNING,
                     "cannot write %s, so tokens cannot be revoked if the disk fills up: %s",
                     file.spare, status_reason(status));
}

/* Makes `settings` the current ones. Before that, logs if the list of managed tokens is damaged
 * (`managed` is NULL), and each managed token that is ignored. */
static void publish_locked(struct service *service, struct settings *settings)
    REQUIRES(service->managed.lock)
{
    assert(mutex_is_held(&service->managed.lock));
    const bool uses_list = settings->tokens != NULL && settings->managed != NULL;

    /* Until a node has read etcd's list it has only its mirror, which nobody needs to repair. */
    if (settings->managed == NULL && settings->token_generation == 0)
        logger_print(
            service->logger, VARVE_LOG_WARNING,
            "this node's copy of the tokens is damaged; it will use the cluster's list instead");
    else if (settings->managed == NULL)
        logger_print(service->logger, VARVE_LOG_ERROR, MANAGED_DAMAGE_ADVICE);
    for (size_t i = 0; uses_list && i < token_list_count(settings->managed); i++) {
        const struct token *token = token_list_at(settings->managed, i);
        if (!token_list_has(settings->tokens, token) &&
            !token_expiry_has_passed(token->expires_at_ms))
            logger_print(service->logger, VARVE_LOG_ERROR,
                         "ignoring managed token %s: token_file has a token with the same name or "
                         "digest, or there are more than %u tokens",
                         token->name, LIMIT_TOKENS);
    }
    service_set_settings(service, settings);
}

enum varve_status managed_tokens_set_settings(struct service *service, struct settings *loaded,
                                              struct varve_error *ret_error)
{
    struct settings *settings = NULL;
    mutex_lock(&service->managed.lock);
    const enum varve_status status = settings_add_managed(loaded, buf_slice(&service->managed.text),
                                                          service->managed.generation, &settings);
    if (status == VARVE_OK) {
        settings_unref(service->loaded);
        service->loaded = settings_ref(loaded);
        publish_locked(service, settings);
    }
    mutex_unlock(&service->managed.lock);

    settings_unref(loaded);
    if (status != VARVE_OK)
        return error_no_memory(ret_error);
    return VARVE_OK;
}

/* Puts the list of managed tokens in `text` into effect. VARVE_NO_MEMORY changes nothing. */
static enum varve_status use_text_locked(struct service *service, struct varve_slice text,
                                         uint64_t generation) REQUIRES(service->managed.lock)
{
    assert(mutex_is_held(&service->managed.lock));
    struct settings *settings = NULL;
    struct buf copy = {0};
    if (buf_assign(&copy, text) != VARVE_OK ||
        settings_add_managed(service->loaded, text, generation, &settings) != VARVE_OK) {
        buf_deinit(&copy);
        return VARVE_NO_MEMORY;
    }

    buf_deinit(&service->managed.text);
    service->managed.text = copy;
    service->managed.generation = generation;
    publish_locked(service, settings);
    return VARVE_OK;
}

/* A node's mirror */

/* Saves the list in use to the node's local file, its mirror. After a failure, managed_tokens_tick
 * tries again. */
static void write_mirror_locked(struct service *service) REQUIRES(service->managed.lock)
{
    assert(mutex_is_held(&service->managed.lock));
    const struct managed_file file = managed_file_locate(service->config->data_dir);
    struct varve_error error = {0};
    const bool has_failed =
        managed_file_write(&file, buf_slice(&service->managed.text), &error) != VARVE_OK;
    const bool had_failed = atomic_exchange(&service->managed.is_unsaved, has_failed);
    if (!has_failed || had_failed) /* only the first of several failures is handled */
        return;

    /* After a restart without a quorum, the outdated file would bring revoked tokens back. */
    const bool is_gone = managed_file_write(&file, (struct varve_slice){0}, NULL) == VARVE_OK;
    logger_print(service->logger, VARVE_LOG_ERROR,
                 "%s; until the write succeeds, this machine has %s", error.text,
                 is_gone ? "no copy of the tokens" : "an outdated copy of the tokens");
}

/* Saves a list that is newer than the cluster's, since this may be its only copy. */
static void keep_newer_list_locked(struct service *service) REQUIRES(service->managed.lock)
{
    struct managed_file file = managed_file_locate(service->config->data_dir);
    struct varve_error error = {0};
    memcpy(file.path + strlen(file.path), ".old", sizeof ".old");
    const bool is_kept =
        managed_file_write(&file, buf_slice(&service->managed.text), &error) == VARVE_OK;
    logger_print(service->logger, VARVE_LOG_WARNING,
                 "the cluster's list of tokens is replacing a newer list on this machine, so check "
                 "`varve token ls`; %s%s",
                 is_kept ? "the replaced list is saved in " : "", is_kept ? file.path : error.text);
}

enum varve_status managed_tokens_take(void *context, struct varve_slice text, uint64_t generation)
{
    struct service *service = context;
    mutex_lock(&service->managed.lock);
    const struct varve_slice before = buf_slice(&service->managed.text);
    const bool has_changed = varve_slice_compare(text, before) != 0;

    /* The cluster's list is older than this node's, whose copy may be the only one. */
    if (managed_list_version(text) < managed_list_version(before))
        keep_newer_list_locked(service);

    const enum varve_status status = use_text_locked(service, text, generation);
    if (status == VARVE_OK && has_changed)
        write_mirror_locked(service);
    mutex_unlock(&service->managed.lock);
    return status;
}

void managed_tokens_tick(struct service *service)
{
    if (!atomic_load(&service->managed.is_unsaved))
        return;
    mutex_lock(&service->managed.lock);
    write_mirror_locked(service);
    mutex_unlock(&service->managed.lock);
}

/* Editing */

/* Checks that the caller may create `token`. */
static enum varve_status check_grant(struct token_change *change, const struct token *token)
{
    unsigned allowed = change->caller.scopes;

    /* Every caller has the scope admin. If it also has read, it may grant these two. */
    if ((allowed & TOKEN_READ) != 0)
        allowed |= TOKEN_BACKUP | TOKEN_METRICS;

    if ((token->scopes & TOKEN_PEER) != 0 || token->is_anonymous)
        return REFUSE(change, VARVE_DENIED,
                      "%s: the peer scope and anonymous lines are allowed only in token_file",
                      token->name);
    if ((token->scopes & ~allowed) != 0)
        return REFUSE(change, VARVE_DENIED,
                      "%s: token %s cannot grant a scope that it does not have", token->name,
                      change->caller.name);

    /* Otherwise a temporary administrator could give itself permanent access. */
    const uint64_t limit_ms = change->caller.expires_at_ms;
    if (limit_ms != 0 && (token->expires_at_ms == 0 || token->expires_at_ms > limit_ms))
        return REFUSE(change, VARVE_DENIED,
                      "%s: token %s has an expiry and cannot create a token that outlives it",
                      token->name, change->caller.name);
    return VARVE_OK;
}

/* Removes the expired tokens that are in the way of `token` from both lists. */
static void drop_expired_obstacles(const struct token *token, struct token_list *managed,
                                   struct token_list *all)
{
    const struct token *expired = token_list_expired_obstacle(all, token);
    while (expired != NULL) {
        const struct token *saved = token_list_named(managed, expired->name);
        if (saved != NULL) /* an import may have skipped it */
            token_list_remove(managed, saved);
        token_list_remove(all, expired);
        expired = token_list_expired_obstacle(all, token);
    }
}

/* Rejects a change that clashes with `line` (may be NULL) of token_file, if that line is withdrawn.
 * It would still shadow a new token, and might come back after a revocation. */
static enum varve_status check_withdrawn(struct token_change *change, const struct token *line)
{
    if (line == NULL || !line->is_withdrawn)
        return VARVE_OK;
    return REFUSE(
        change, VARVE_CONFLICT,
        "%s was defined in token_file, which currently cannot be loaded; fix that file first",
        line->name);
}

/* Adds the token to `managed`, and to `all` the server's tokens. A list that has the very same
 * token stays as it is. So an import can be repeated, and can take over the lines of token_file. */
static enum varve_status add_token(struct token_change *change, const struct token *token,
                                   struct token_list *managed, const struct token_list *fixed,
                                   struct token_list *all)
{
    RETURN_UNLESS_OK(check_grant(change, token));
    RETURN_UNLESS_OK(check_withdrawn(change, token_list_named(fixed, token->name)));
    RETURN_UNLESS_OK(check_withdrawn(change, token_list_alias(fixed, token)));

    /* Clients drop these names from the path of a URL, so such a token could not be revoked. */
    if (strcmp(token->name, ".") == 0 || strcmp(token->name, "..") == 0)
        return REFUSE(change, VARVE_CONFLICT, "a token cannot have the name %s", token->name);

    const char *objection = NULL; /* why a list does not take the token */
    if (!token_list_has(all, token)) {
        drop_expired_obstacles(token, managed, all);
        objection = token_list_add(all, token);
    }
    if (objection == NULL && !token_list_has(managed, token))
        objection = token_list_add(managed, token);
    if (objection == NULL)
        return VARVE_OK;

    /* An export may have an expired token whose name is in use again. Nobody needs that one. */
    if (change->kind == TOKENS_IMPORT && token_expiry_has_passed(token->expires_at_ms))
        return VARVE_OK;
    if (token_list_named(all, token->name) != NULL)
        objection = "a token with this name already exists; choose another name";
    return REFUSE(change, VARVE_CONFLICT, "%s: %s", token->name, objection);
}

/* Refuses to revoke a token that the token_file of another node would still admit. */
static enum varve_status check_other_files(struct token_change *change, const struct token *token)
{
    struct service *service = change->service;
    struct cluster_node nodes[CLUSTER_NODES_MAX];
    const size_t count = service->cluster != NULL ? cluster_nodes(service->cluster, nodes) : 0;
    for (const struct cluster_node *node = nodes; node < nodes + count; node++) {
        for (size_t i = 0; i < node->settings.file_token_count; i++) {
            if (node->settings.file_tokens[i] == token_fingerprint(token))
                return REFUSE(change, VARVE_CONFLICT,
                              "%s is also in the token_file of node %s; delete its line there and "
                              "reload varved, or remove that node",
                              token->name, node->name);
        }
    }
    return VARVE_OK;
}

/* Removes the token `change->name` from `managed`, or refuses the revocation. `fixed` are the
 * tokens that cannot be revoked this way: those of token_file, and those that follow from the
 * secret. `is_retry`: an earlier attempt may have taken effect. */
static enum varve_status remove_token(struct token_change *change, struct token_list *managed,
                                      const struct token_list *fixed, bool is_retry)
{
    /* A revocation must not succeed if the token would still work. So look for a fixed token with
     * the same name, or with the same secret text (an alias). */
    const struct token *token = token_list_named(managed, change->name);
    const struct token *unmanaged = token_list_named(fixed, change->name);
    const struct token *alias = token != NULL ? token_list_alias(fixed, token) : NULL;

    /* A managed token that shares only its name with a fixed one is removed all the same. The fixed
     * one shadows it now, but it would work again once that is deleted. */
    change->leaves_namesake = unmanaged != NULL && token != NULL && alias == NULL;
    if (alias != NULL)
        unmanaged = alias;
    if (!change->leaves_namesake)
        RETURN_UNLESS_OK(check_withdrawn(change, unmanaged));
    if (unmanaged != NULL && !change->leaves_namesake)
        return REFUSE(
            change, VARVE_CONFLICT, "%s %s%s", unmanaged->name,
            unmanaged->source == TOKEN_FROM_SECRET
                ? "is derived from the secret, so it can be revoked only by changing the secret"
                : "is in token_file; delete its line on every machine, and reload varved",
            token != NULL ? "; it is also a managed token, so revoke it again afterward" : "");

    if (token == NULL && is_retry) /* the earlier attempt may have removed it */
        return VARVE_OK;
    if (token == NULL)
        return REFUSE(change, VARVE_NOT_FOUND, "there is no token %s", change->name);
    RETURN_UNLESS_OK(check_other_files(change, token));
    token_list_remove(managed, token);
    return VARVE_OK;
}

/* Applies the change to `managed`, a copy of the managed tokens in `settings`: revokes one, or adds
 * the new ones. `is_retry`: an earlier attempt may have taken effect. */
static enum varve_status edit_list(struct token_change *change, const struct settings *settings,
                                   bool is_retry, struct token_list *managed)
{
    /* The caller's token may have been revoked since its request was admitted. */
    if (!token_list_has(settings->tokens, &change->caller))
        return REFUSE(change, VARVE_DENIED, "the token %s has been revoked", change->caller.name);

    /* Only an import may replace a damaged list. */
    if (settings->managed == NULL && change->kind != TOKENS_IMPORT)
        return REFUSE(change, VARVE_CORRUPT, MANAGED_DAMAGE_ADVICE);
    if (change->kind == TOKENS_REVOKE)
        return remove_token(change, managed, settings->base->tokens, is_retry);

    struct token_list *all = token_list_copy(settings->tokens);
    if (all == NULL)
        return error_no_memory(&change->error);
    enum varve_status status = VARVE_OK;
    for (size_t i = 0; status == VARVE_OK && i < token_list_count(change->added); i++) {
        struct token token = *token_list_at(change->added, i);
        token.source = TOKEN_MANAGED;
        const bool was_listed = token_list_has(managed, &token);
        status = add_token(change, &token, managed, settings->base->tokens, all);
        change->is_new[i] |= !was_listed && token_list_has(managed, &token);
    }
    token_list_free(all);
    return status;
}

/* Applies the change (`context`) to the present list of managed tokens, and writes the new list to
 * `text`. It is a cluster_edit_fn. */
static enum varve_status edit_text(void *context, bool is_retry, struct buf *text)
{
    struct token_change *change = context;
    struct settings *settings = service_get_settings(change->service);
    struct token_list *managed = token_list_copy(settings->managed);
    enum varve_status status;
    if (managed != NULL)
        status = edit_list(change, settings, is_retry, managed);
    else
        status = error_no_memory(&change->error);

    /* The version grows, and follows the wall clock. So it also orders the lists of a cluster and
     * of one that was set up before it. */
    const uint64_t version = max_u64(settings->managed_version + 1, env_wall_ms(env_posix()));
    if (status == VARVE_OK && managed_list_encode(managed, version, text) != VARVE_OK)
        status = error_no_memory(&change->error);

    token_list_free(managed);
    settings_unref(settings);
    return status;
}

/* Changing */

/* Makes the change on a server without a cluster: writes the new list to its file, and then puts it
 * into effect. A dry run only computes the list. */
static enum varve_status change_single_server(struct token_change *change)
{
    struct service *service = change->service;
    const struct managed_file file = managed_file_locate(service->config->data_dir);
    struct buf text = {0};

    mutex_lock(&service->managed.lock);
    enum varve_status status = edit_text(change, /* is_retry */ false, &text);
    if (status == VARVE_OK && !change->is_dry_run)
        status = managed_file_write(&file, buf_slice(&text), &change->error);
    if (status == VARVE_OK && !change->is_dry_run &&
        use_text_locked(service, buf_slice(&text), service->managed.generation + 1) != VARVE_OK)
        status = REFUSE(change, VARVE_OUTCOME_UNKNOWN,
                        "out of memory: the change was saved but is not in effect; repeat it");
    mutex_unlock(&service->managed.lock);

    buf_deinit(&text);
    return status;
}

/* Writes the audit line of one token. `added` is NULL for a revocation. */
static void audit_token(const struct token_change *change, const struct token *added,
                        enum varve_status status)
{
    static const char *const verbs[] = {"created", "imported", "revoked"};
    struct buf rights = {0};
    const bool has_rights = added != NULL && buf_append_format(&rights, " scopes=") == VARVE_OK &&
                            token_append_scopes(added, &rights) == VARVE_OK &&
                            token_append_limits(added, &rights) == VARVE_OK;

    char text[LOGGER_LINE_BYTES];
    snprintf(text, sizeof text, "audit: %s the token %s: token=%s outcome=%s%s",
             verbs[change->kind], added != NULL ? added->name : change->name, change->caller.name,
             status == VARVE_OK ? "ok" : "outcome_unknown",
             has_rights ? (const char *)rights.data : "");
    logger_write(change->service->logger, VARVE_LOG_INFO, text);
    buf_deinit(&rights);
}

/* Writes an audit line for each token that the change has added or revoked. The request's own audit
 * line lacks their names, and is not written if its client has gone. */
static void audit_change(const struct token_change *change, enum varve_status status)
{
    if (change->kind == TOKENS_REVOKE) {
        audit_token(change, NULL, status);
        return;
    }
    for (size_t i = 0; i < token_list_count(change->added); i++) {
        if (change->is_new[i])
            audit_token(change, token_list_at(change->added, i), status);
    }
}

/* Makes and audits the change in the list of this server, or of its group. */
static enum varve_status change_own_list(struct token_change *change)
{
    struct cluster *cluster = change->service->cluster;
    enum varve_status status;
    if (cluster != NULL)
        status = cluster_change_tokens(cluster, edit_text, change, change->is_dry_run,
                                       &change->unconfirmed, &change->error);
    else
        status = change_single_server(change);
    if (!change->is_dry_run && (status == VARVE_OK || status == VARVE_OUTCOME_UNKNOWN))
        audit_change(change, status);
    return status;
}

/* Other groups */

/* Asks another group to make the change in its own list. Adds the nodes that have not confirmed it
 * there to `change->unconfirmed`. A created token travels as an import of its digest, so no other
 * group sees its text. */
static enum varve_status send_change(struct token_change *change, struct broadcast *others,
                                     const char *group, struct varve_error *ret_error)
{
    const bool revokes = change->kind == TOKENS_REVOKE;
    char target[64 + TOKEN_NAME_BYTES];
    snprintf(target, sizeof target, "/admin/%s%s?local=true%s", revokes ? "tokens/" : "token-list",
             change->name, change->is_dry_run ? "&dry_run=true" : "");

    struct buf text = {0};
    json_t *response = NULL;
    enum varve_status status = VARVE_OK;
    if (!revokes)
        status = managed_list_encode(change->added, /* version */ 1, &text);
    const struct broadcast_request request = {revokes ? "DELETE" : "POST", target,
                                              buf_slice(&text)};
    if (status == VARVE_OK)
        status = broadcast_send(others, group, &request, &response, ret_error);
    buf_deinit(&text);

    const json_t *names = json_object_get(response, "unconfirmed");
    for (size_t i = 0; status == VARVE_OK && json_is_string(json_array_get(names, i)); i++)
        status = buf_append_format(&change->unconfirmed, "%s/%s%c", group,
                                   json_string_value(json_array_get(names, i)), '\0');
    json_decref(response);
    if (status == VARVE_NO_MEMORY)
        return error_no_memory(ret_error);
    return status;
}

/* Sets the change's error for a group that has failed with `error`, and returns its status. */
static enum varve_status explain_failure(struct token_change *change, const char *group,
                                         const struct varve_error *error)
{
    if (change->is_dry_run)
        return REFUSE(change, error->status,
                      "nothing was changed because the check on group %s failed: %s", group,
                      error->text);

    /* Nobody gets the text of a token that was created only in part, but it occupies its name. */
    const char *advice = change->kind == TOKENS_CREATE ? "revoke the token, then repeat" : "repeat";
    return REFUSE(change, VARVE_OUTCOME_UNKNOWN,
                  "group %s has not confirmed the change, so %s it: %s", group, advice,
                  error->text);
}

/* Makes the change in this group, and then in each of the `others`. Returns VARVE_NOT_FOUND only if
 * no group has the token to revoke. */
static enum varve_status change_each_group(struct token_change *change, struct broadcast *others)
{
    /* A revocation that is repeated finds its token only in some groups. */
    enum varve_status result = change_own_list(change);
    if (result != VARVE_OK && result != VARVE_NOT_FOUND)
        return result;

    /* Continue after a failure, so that a revocation reaches all groups that it can. */
    for (unsigned i = 0; i < others->count; i++) {
        struct varve_error error = {0};
        const enum varve_status status = send_change(change, others, others->groups[i], &error);
        if (status == VARVE_OK && result == VARVE_NOT_FOUND)
            result = VARVE_OK;
        else if (status != VARVE_OK && status != VARVE_NOT_FOUND)
            result = explain_failure(change, others->groups[i], &error);
    }
    return result;
}

/* Makes the change in all groups of a sharded store. */
static enum varve_status change_all_groups(struct token_change *change)
{
    struct broadcast others;
    enum varve_status status = broadcast_init(&others, change->service->cluster,
                                              buf_slice(&change->authorization), &change->error);

    /* Try an addition as a dry run first, so that no group gets a token unless all would take
     * it. */
    if (status == VARVE_OK && change->kind != TOKENS_REVOKE && !change->is_dry_run) {
        change->is_dry_run = true;
        status = change_each_group(change, &others);
        change->is_dry_run = false;
    }

    if (status == VARVE_OK)
        status = change_each_group(change, &others);
    broadcast_deinit(&others);
    return status;
}

enum varve_status managed_tokens_change(struct token_change *change)
{
    if (change->authorization.size == 0) /* no other group is to get the change */
        RETURN_UNLESS_OK(change_own_list(change));
    else
        RETURN_UNLESS_OK(change_all_groups(change));
    if (!change->leaves_namesake)
        return VARVE_OK;

    /* A token of the same name from token_file or the secret still works. The caller may have meant
     * that one, so this is no success. */
    return REFUSE(change, VARVE_CONFLICT,
                  "the shadowed token %s was revoked, but an unmanaged token with the same name "
                  "still works; see `varve token ls`",
                  change->name);
}
