/*
 * The routes for the state of a cluster, its map of slots, its administration and checkpoints.
 * GET /cluster is served from memory, in every state.
 */
#include "service/routes/routes.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/slice.h"
#include "cluster/cluster.h"
#include "cluster/supervision/members.h"
#include "cluster/transfer/peer_checkpoints.h"
#include "os/clock.h"
#include "service/config/current_settings.h"
#include "service/config/managed_token_list.h"
#include "service/http/exchange.h"
#include "service/message/header_values.h"
#include "service/state/node.h"
#include "shards/shards.h"
#include "json/jansson_tree.h"

static const char *const no_params[] = {NULL};

static struct cluster *cluster_of(const struct exchange *exchange)
{
    return exchange->loop->service->cluster;
}

static enum varve_status require_cluster(struct exchange *exchange)
{
    if (cluster_of(exchange) == NULL)
        return problem_set(&exchange->problem, PROBLEM_NO_SUCH_PATH,
                           "this is a single server that does not belong to a cluster");
    return VARVE_OK;
}

/* Prepares a route that concerns all keys: refuses a token that is limited to a prefix, and a
 * server that belongs to no cluster. */
static enum varve_status prepare_for_all_keys(struct exchange *exchange)
{
    const struct varve_slice open = {0};
    RETURN_UNLESS_OK(exchange_admit(exchange, open, &open));
    return require_cluster(exchange);
}

/* Does what prepare_for_all_keys does, and decodes the part of the path that follows `prefix` into
 * the target's `key`. On failure the problem is set. */
static enum varve_status prepare_name(struct exchange *exchange, const char *prefix)
{
    struct target *target = &exchange->target;
    RETURN_UNLESS_OK(prepare_for_all_keys(exchange));
    const enum varve_status status = percent_decode(
        slice_skip(target->path, strlen(prefix)), /* form */ false, &target->decoded, &target->key);
    if (status == VARVE_INVALID)
        return problem_set(&exchange->problem, PROBLEM_NO_SUCH_PATH,
                           "the path has an invalid percent escape");
    if (status != VARVE_OK)
        return exchange_set_status(exchange, status);
    return VARVE_OK;
}

static enum exchange_outcome refuse(struct exchange *exchange, enum problem_code code,
                                    const char *detail)
{
    (void)problem_set(&exchange->problem, code, "%s", detail);
    return exchange_refuse(exchange);
}

/* GET /cluster */

/* Adds an id to the object, unless it is 0, which means that it is not known. */
static void add_id(json_t **object, const char *name, uint64_t id)
{
    if (id != 0)
        tree_set(object, name, tree_id(id));
}

static void add_store(json_t **object, struct varve_db *db)
{
    struct varve_stats stats;
    varve_stats_read(db, &stats);
    add_id(object, "history", stats.history);
    tree_set(object, "revision", tree_uint(stats.revision));
    tree_set(object, "store_bytes", tree_uint(stats.table_bytes + stats.wal_live_bytes));
}

/* Names the settings in which a node differs from this one, if there are any. */
static void add_differences(json_t **object, unsigned differences)
{
    if (differences == 0)
        return;
    json_t *names = json_array();
    for (size_t i = 0; i < CLUSTER_SETTINGS_MAX; i++) {
        if ((differences >> i & 1) != 0)
            tree_append(&names, tree_text(settings_compared_name(i)));
    }
    tree_set(object, "differs_in", names);
}

/* Adds a digest of each setting that should be the same everywhere. With those a client can compare
 * the nodes of different groups, which do not see each other's records. */
static void add_digests(json_t **object, const struct settings *settings)
{
    const struct cluster_settings own = settings_to_compare(settings);
    json_t *digests = json_object();
    for (size_t i = 0; i < own.count; i++)
        tree_set(&digests, settings_compared_name(i), tree_uint(own.digests[i]));
    tree_set(object, "setting_digests", digests);
}

/* Adds "nodes": what each node of the cluster has last recorded about itself. */
static void add_nodes(json_t **object, struct cluster *cluster)
{
    struct cluster_node nodes[CLUSTER_NODES_MAX];
    const size_t count = cluster_nodes(cluster, nodes);
    json_t *list = json_array();
    for (const struct cluster_node *node = nodes; node < nodes + count; node++) {
        json_t *entry = json_object();
        tree_set(&entry, "name", tree_text(node->name));
        tree_set(&entry, "url", tree_text(node->url));
        if (node->resp[0] != '\0')
            tree_set(&entry, "resp", tree_text(node->resp));
        tree_set(&entry, "state", tree_text(cluster_state_name(node->state)));
        tree_set(&entry, "version", tree_uint(node->version));
        tree_set(&entry, "synced_version", tree_uint(node->synced_version));
        tree_set(&entry, "seen_ms", tree_uint(node->seen_ms));
        tree_set(&entry, "release", tree_text(node->release));
        tree_set(&entry, "newest_format", tree_uint(node->newest_format));
        add_id(&entry, "member_id", node->member_id);
        add_differences(&entry, cluster_node_differences(cluster, node));
        tree_append(&list, entry);
    }
    tree_set(object, "nodes", list);
}

/* Adds "members": the members of etcd, with the state in which this node has found them. */
static void add_members(json_t **object, const struct members_view *view)
{
    json_t *list = json_array();
    for (const struct member_view *member = view->at; member < view->at + view->count; member++) {
        json_t *entry = json_object();
        add_id(&entry, "id", member->listed.id);
        tree_set(&entry, "name", tree_text(member->listed.name));
        tree_set(&entry, "peer_url", tree_text(member->listed.peer_url));
        tree_set(&entry, "state", tree_text(member_state_name(member->state)));
        tree_set(&entry, "votes", json_boolean(!member->listed.is_learner));
        tree_set(&entry, "release", tree_text(member->release));
        if (member->reached_ms != 0)
            tree_set(&entry, "reached_ms_ago", tree_uint(monotonic_ms() - member->reached_ms));
        tree_append(&list, entry);
    }
    tree_set(object, "members", list);
}

/* Adds "etcd": what this node knows about its etcd cluster, including any trouble. */
static void add_etcd(json_t **object, const struct service *service)
{
    struct members_view view;
    members_read(service->members, &view);
    json_t *etcd = json_object();
    tree_set(&etcd, "is_child", json_boolean(config_runs_etcd(service->config)));
    add_id(&etcd, "cluster_id", view.cluster_id);
    add_id(&etcd, "member_id", view.own_id);
    /* A member is healthy only if it has a leader, and only a quorum elects one. */
    tree_set(&etcd, "has_quorum", json_boolean(view.healthy_voters > 0));
    add_members(&etcd, &view);

    if (view.has_corrupt_alarm || view.has_space_alarm)
        tree_set(&etcd, "alarm", tree_text(view.has_corrupt_alarm ? "CORRUPT" : "NOSPACE"));
    if (view.foreign_count > 0)
        tree_set(&etcd, "foreign_url", tree_text(view.foreign_url));
    if (view.problem[0] != '\0')
        tree_set(&etcd, "problem", tree_text(view.problem));
    tree_set(object, "etcd", etcd);
}

/* Adds this node's state and why it is not ready, if so. Also adds how many nodes the cluster can
 * lose, and the format that it writes, if that is known. */
static void add_state(json_t **object, struct service *service)
{
    struct cluster_stats stats;
    cluster_stats_read(service->cluster, &stats);
    const bool has_failed = service->failure != NULL;
    const char *reason = has_failed ? service->failure : cluster_why_not_ready(service->cluster);
    enum cluster_state state = cluster_state(service->cluster);

    /* A node has not finished joining until its member of etcd votes, and the others reach it. */
    if (state == CLUSTER_READY && !members_allows_readiness(service->members))
        state = CLUSTER_JOINING;

    tree_set(object, "state", tree_text(has_failed ? "failed" : cluster_state_name(state)));
    if (reason != NULL)
        tree_set(object, "reason", tree_text(reason));
    tree_set(object, "can_lose", tree_uint(stats.can_lose));
    if (stats.format != 0)
        tree_set(object, "format", tree_uint(stats.format));
}

/* Adds what concerns a sharded store: "groups_down", the groups in which this node finds no healthy
 * node; and if they apply, "move_waits_for_backup" and "lost_map". */
static enum varve_status add_sharding(json_t **object, struct service *service)
{
    char lost_map[PLACEMENT_LOSS_BYTES];
    if (service_describe_lost_map(service, lost_map))
        tree_set(object, "lost_map", tree_text(lost_map));

    struct shards_overview *overview = malloc(sizeof *overview);
    if (overview == NULL)
        return status_raise(VARVE_NO_MEMORY);
    const enum varve_status status = shards_read_overview(service->shards, overview);
    if (status == VARVE_OK) {
        json_t *names = json_array();
        for (unsigned i = 0; i < overview->map.group_count; i++) {
            if (overview->healthy_counts[i] == 0)
                tree_append(&names, tree_text(overview->map.groups[i].name));
        }
        tree_set(object, "groups_down", names);
        if (overview->map.move.waits_for_backup)
            tree_set(object, "move_waits_for_backup", json_true());
    }
    free(overview);
    return status == VARVE_NOT_FOUND ? VARVE_OK : status; /* not found: the store is not sharded */
}

/* Adds the list of managed tokens, if there is one. `init --again` takes it from here, because it
 * asks nodes that have no quorum, and perhaps no store. */
static void add_token_list(json_t **object, const struct settings *settings)
{
    struct buf text = {0};
    if (settings->managed == NULL || settings->managed_version == 0)
        return;
    json_t *list = NULL; /* to tree_set, NULL means that there is no memory */
    if (managed_list_encode(settings->managed, settings->managed_version, &text) == VARVE_OK)
        list = tree_bytes(buf_slice(&text));
    tree_set(object, "token_list", list);
    buf_deinit(&text);
}

/* Handles GET /cluster: responds with this node's view of the nodes, etcd and the other groups. */
static enum exchange_outcome handle_cluster(struct exchange *exchange)
{
    struct service *service = exchange->loop->service;
    json_t *body = json_object();
    tree_set(&body, "cluster", tree_text(service->config->cluster));
    tree_set(&body, "node", tree_text(service->config->node_name));
    tree_set(&body, "url", tree_text(service->config->peer_url));
    if (service->resp_address[0] != '\0')
        tree_set(&body, "resp", tree_text(service->resp_address));
    add_state(&body, service);
    if (service_db(service) != NULL) /* the store is open */
        add_store(&body, service_db(service));
    add_nodes(&body, service->cluster);
    add_digests(&body, exchange->loop->settings);
    add_etcd(&body, service);
    if ((exchange->access.scopes & TOKEN_PEER) != 0)
        add_token_list(&body, exchange->loop->settings);

    enum varve_status status = VARVE_OK;
    if (service_db(service) != NULL)
        status = add_sharding(&body, service);
    if (status != VARVE_OK) {
        json_decref(body);
        return exchange_fail(exchange, status);
    }
    return route_respond_json(exchange, tree_write(body, &exchange->response.body));
}

const struct route cluster_route = {
    .meter = METER_CLUSTER,
    .scopes = TOKEN_READ | TOKEN_PEER,
    .params = no_params,
    .prepare = prepare_for_all_keys,
    .handle = handle_cluster,
};

/* GET /cluster/slots. A client with a token for a prefix needs the map too. */

static void set_map_etag(struct exchange *exchange, uint64_t revision)
{
    struct response *response = &exchange->response;
    response->has_revision = response->has_tag = true;
    response->revision = revision;
    response->tag_form = ENTITY_RAW;
}

/* Handles GET /cluster/slots: responds with the map that says which group has each slot. */
static enum exchange_outcome handle_slots(struct exchange *exchange)
{
    const struct placement *placement = exchange->work.routing.placement;
    if (placement == NULL)
        return refuse(exchange, PROBLEM_NOT_FOUND, "this cluster is not sharded: it has no map");
    set_map_etag(exchange, placement_revision(placement));
    bool is_known = false;
    if (exchange_check_known(exchange, exchange->response.revision, ENTITY_RAW, &is_known) !=
        VARVE_OK)
        return exchange_refuse(exchange);
    if (is_known)
        return exchange_respond(exchange, HTTP_NOT_MODIFIED, NULL);

    /* Any token may read the map, but only other nodes may see the key that a move has reached. */
    struct buf *body = &exchange->response.body;
    if ((exchange->access.scopes & TOKEN_PEER) != 0)
        return route_respond_json(exchange, slot_map_write(&placement->map, body));
    return route_respond_json(exchange, slot_map_write_public(&placement->map, body));
}

const struct route cluster_slots_route = {
    .meter = METER_CLUSTER,
    .scopes = TOKEN_SCOPES_ALL,
    .needs_store = true,
    .needs_barrier = true,
    .has_group = true,
    .params = no_params,
    .prepare = require_cluster,
    .handle = handle_slots,
};

/* PUT /admin/cluster/slots */

static enum varve_status prepare_put_slots(struct exchange *exchange)
{
    /* A map changes keys: it hides those of a slot that the group loses, and shows whatever the
     * store holds of a slot that it gains. So an administrator needs `write` too. */
    RETURN_UNLESS_OK(
        access_require(&exchange->access, TOKEN_WRITE | TOKEN_PEER, &exchange->problem));
    return prepare_for_all_keys(exchange);
}

/* Checks the tags of If-Match and If-None-Match against the current map, whose `revision` is 0 if
 * there is none. On failure `problem` is set. */
static enum varve_status check_map_tags(const struct entity_tags *match,
                                        const struct entity_tags *none_match, uint64_t revision,
                                        struct problem *problem)
{
    /* The client must say which map it replaces: `If-Match: *` would overwrite a move unseen. */
    const bool expects_map = match->given && !match->any && !none_match->given;
    const bool expects_no_map = !match->given && none_match->any;
    if (!expects_map && !expects_no_map)
        return problem_set(problem, PROBLEM_CONDITION_REQUIRED,
                           "send If-Match with the ETag of /cluster/slots, or If-None-Match: * to "
                           "create the first map");
    if (expects_no_map && revision == 0)
        return VARVE_OK;
    if (expects_map && revision != 0 && entity_tags_have(match, revision))
        return VARVE_OK;

    const enum varve_status status =
        problem_set(problem, PROBLEM_PRECONDITION_FAILED,
                    "the group's current map does not match the precondition; nothing was written");
    problem->has_current_revision = true;
    problem->current_revision = revision;
    return status;
}

/* Checks that the request's condition names the current map. On failure the problem is set. */
static enum varve_status check_condition(struct exchange *exchange, uint64_t revision)
{
    struct entity_tags match = {0}, none_match = {0};
    enum varve_status status = exchange_read_tags(exchange, FIELD_IF_MATCH, &match);
    if (status == VARVE_OK)
        status = exchange_read_tags(exchange, FIELD_IF_NONE_MATCH, &none_match);
    if (status == VARVE_OK)
        status = check_map_tags(&match, &none_match, revision, &exchange->problem);
    entity_tags_deinit(&match);
    entity_tags_deinit(&none_match);
    return status;
}

/* Parses the body as a map of slots, and fills the transaction's batch with the write that installs
 * it. VARVE_INVALID: the map is malformed or does not suit this group, and the problem is set. */
static enum varve_status build_map_batch(struct exchange *exchange)
{
    struct varve_batch **batch = &exchange->transaction.batch;
    struct varve_error error = {0};
    struct slot_map *map = calloc(1, sizeof *map);
    if (map == NULL)
        return VARVE_NO_MEMORY;

    enum varve_status status = slot_map_parse_strict(buf_slice(&exchange->body), map, &error);
    if (status == VARVE_OK && *batch == NULL) /* an exchange keeps its batch for reuse */
        status = varve_batch_new(batch);
    if (status == VARVE_OK)
        status = placement_propose(exchange->work.routing.placement,
                                   exchange->loop->service->config->cluster, exchange->db, map,
                                   *batch, &error);
    free(map);
    if (status == VARVE_INVALID)
        (void)problem_set(&exchange->problem, PROBLEM_INVALID_BODY, "%s", error.text);
    return status;
}

/* Responds after the commit of the map. If another map came first (VARVE_MOVED), the request is
 * restarted instead, and then its condition fails. */
static enum exchange_outcome finish_put_slots(struct exchange *exchange, enum varve_status status)
{
    if (status != VARVE_OK)
        return exchange_fail(exchange, status);
    set_map_etag(exchange, exchange_revision(exchange));
    status = tree_write(json_pack("{s:o}", "revision", tree_uint(exchange_revision(exchange))),
                        &exchange->response.body);
    if (status != VARVE_OK) /* the map is committed, so do not say that it failed */
        status = VARVE_OUTCOME_UNKNOWN;
    return route_respond_json(exchange, status);
}

static enum exchange_outcome commit_slots(struct exchange *exchange, enum varve_status status)
{
    if (status == VARVE_INVALID) /* the problem is set */
        return exchange_refuse(exchange);
    if (status != VARVE_OK)
        return exchange_fail(exchange, status);
    return exchange_commit(exchange, finish_put_slots);
}

static enum exchange_outcome handle_put_slots(struct exchange *exchange)
{
    if (check_condition(exchange, placement_revision(exchange->work.routing.placement)) != VARVE_OK)
        return exchange_refuse(exchange);
    return exchange_work(exchange, THREAD_JOB_HIGH, build_map_batch, commit_slots);
}

const struct route cluster_put_slots_route = {
    .meter = METER_ADMIN,
    .scopes = TOKEN_ADMIN | TOKEN_PEER,
    .needs_store = true,
    .needs_barrier = true,
    .is_conditional = true,
    .takes_body = true,
    .needs_body = true,
    .params = no_params,
    .prepare = prepare_put_slots,
    .handle = handle_put_slots,
};

/* The operator's changes of the cluster. Each runs on a worker, and can be repeated. */

/* Sets the problem for a change of the cluster that has failed with `status`, with the text of
 * `error`, and returns VARVE_INVALID to say so. VARVE_OK is passed through. */
static enum varve_status set_change_problem(struct exchange *exchange, enum varve_status status,
                                            const struct varve_error *error)
{
    if (status == VARVE_OK)
        return status;

    enum problem_code code = PROBLEM_NO_QUORUM; /* etcd has not confirmed the change */
    if (status == VARVE_NOT_FOUND)
        code = PROBLEM_NOT_FOUND;
    else if (status == VARVE_CONFLICT || status == VARVE_NO_SPACE) /* only the operator can help */
        code = PROBLEM_CONFLICT;
    else if (status == VARVE_BUSY) /* this node is not ready for it yet */
        code = PROBLEM_RECOVERING;
    (void)problem_set(&exchange->problem, code, "%s", error->text);
    return VARVE_INVALID;
}

static enum exchange_outcome finish_change(struct exchange *exchange, enum varve_status status)
{
    if (status == VARVE_INVALID) /* set_change_problem has set the problem */
        return exchange_refuse(exchange);
    if (status == VARVE_OK && exchange->response.body.size == 0)
        return exchange_respond(exchange, HTTP_NO_CONTENT, NULL);
    return route_respond_json(exchange, status);
}

/* POST /admin/cluster/init */

static enum varve_status run_init(struct exchange *exchange)
{
    struct varve_error error = {0};
    const enum varve_status status = members_bootstrap(exchange->loop->service->members, &error);
    if (status != VARVE_OK && status != VARVE_EXISTS)
        return set_change_problem(exchange, status, &error);
    return tree_write(json_pack("{s:b}", "created", status == VARVE_OK), &exchange->response.body);
}

static enum exchange_outcome handle_init(struct exchange *exchange)
{
    return exchange_work(exchange, THREAD_JOB_LOW, run_init, finish_change);
}

const struct route cluster_init_route = {
    .meter = METER_ADMIN,
    .scopes = TOKEN_ADMIN,
    .params = no_params,
    .prepare = prepare_for_all_keys,
    .handle = handle_init,
};

/* POST /admin/cluster/format */

static enum varve_status run_format(struct exchange *exchange)
{
    struct varve_error error = {0};
    const enum varve_status status = cluster_raise_format(cluster_of(exchange), &error);
    if (status != VARVE_OK)
        return set_change_problem(exchange, status, &error);
    return tree_write(json_pack("{s:o}", "format", tree_uint(varve_format_version())),
                      &exchange->response.body);
}

static enum exchange_outcome handle_format(struct exchange *exchange)
{
    return exchange_work(exchange, THREAD_JOB_LOW, run_format, finish_change);
}

const struct route cluster_format_route = {
    .meter = METER_ADMIN,
    .scopes = TOKEN_ADMIN,
    .needs_store = true,
    .needs_barrier = true, /* which checks the token by the present list */
    .params = no_params,
    .prepare = prepare_for_all_keys,
    .handle = handle_format,
};

/* DELETE /admin/cluster/nodes/NAME */

static enum varve_status prepare_remove_node(struct exchange *exchange)
{
    return prepare_name(exchange, CLUSTER_NODE_PATH);
}

static enum varve_status run_remove_node(struct exchange *exchange)
{
    struct varve_error error = {0};
    return set_change_problem(
        exchange, cluster_remove_node(cluster_of(exchange), exchange->target.key, &error), &error);
}

static enum exchange_outcome handle_remove_node(struct exchange *exchange)
{
    return exchange_work(exchange, THREAD_JOB_LOW, run_remove_node, finish_change);
}

const struct route cluster_remove_node_route = {
    .meter = METER_ADMIN,
    .scopes = TOKEN_ADMIN,
    .needs_store = true,
    .needs_barrier = true, /* which checks the token by the present list */
    .params = no_params,
    .prepare = prepare_remove_node,
    .handle = handle_remove_node,
};

/* POST /admin/cluster/checkpoint */

static enum varve_status run_checkpoint(struct exchange *exchange)
{
    struct varve_error error = {0};
    enum varve_status status = checkpoints_create(&exchange->loop->service->checkpoints,
                                                  exchange->db, &exchange->response.body, &error);

    /* VARVE_BUSY is not worth a warning: a peer asks again and again until it is its turn. */
    if (status != VARVE_OK && status != VARVE_BUSY)
        logger_print(exchange->loop->service->logger, VARVE_LOG_WARNING,
                     "cannot create a checkpoint for a peer: %s: %s %s", varve_status_text(status),
                     error.path, error.text);
    return status;
}

static enum exchange_outcome handle_checkpoint(struct exchange *exchange)
{
    return exchange_work(exchange, THREAD_JOB_LOW, run_checkpoint, route_respond_json);
}

const struct route cluster_checkpoint_route = {
    .meter = METER_ADMIN,
    .scopes = TOKEN_ADMIN | TOKEN_PEER,
    .needs_store = true,
    .needs_barrier = true,
    .ignores_body = true,
    .params = no_params,
    .prepare = prepare_for_all_keys,
    .handle = handle_checkpoint,
};

/* GET /admin/cluster/checkpoint/ID/FILE */

static enum varve_status prepare_file(struct exchange *exchange)
{
    return prepare_name(exchange, CLUSTER_FILE_PATH);
}

static enum varve_status open_file(struct exchange *exchange, int *ret_fd, uint64_t *ret_bytes)
{
    struct varve_slice id = {0}, name = exchange->target.key;
    (void)slice_take_part(&name, '/', &id);
    return checkpoints_open_file(&exchange->loop->service->checkpoints, id, name, ret_fd,
                                 ret_bytes);
}

static void keep_checkpoint(struct exchange *exchange)
{
    struct varve_slice id = {0}, name = exchange->target.key;
    (void)slice_take_part(&name, '/', &id);
    checkpoints_mark_used(&exchange->loop->service->checkpoints, id);
}

static enum exchange_outcome handle_file(struct exchange *exchange)
{
    return route_send_file(exchange, open_file, keep_checkpoint);
}

const struct route cluster_file_route = {
    .meter = METER_ADMIN,
    .scopes = TOKEN_ADMIN | TOKEN_PEER,
    .needs_store = true,
    .params = no_params,
    .prepare = prepare_file,
    .handle = handle_file,
};
