/*
 * What a node tells of its cluster, and offers to its peers. GET /cluster is served from memory,
 * in every state.
 */
#include "service/routes/routes.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/slice.h"
#include "cluster/replication/checkpoints.h"
#include "cluster/supervision/members.h"
#include "service/config/managed_list.h"
#include "service/config/settings.h"
#include "service/http/exchange.h"
#include "service/message/headers.h"
#include "json/tree.h"

static const char *const no_params[] = {NULL};

static struct cluster *cluster_of(const struct exchange *exchange)
{
    return exchange->loop->service->cluster;
}

static enum varve_status prepare_node(struct exchange *exchange)
{
    if (cluster_of(exchange) == NULL)
        return problem_set(&exchange->problem, PROBLEM_NO_SUCH_PATH,
                           "this server is a single node, and belongs to no cluster");
    return VARVE_OK;
}

/* For the routes that concern all keys. */
static enum varve_status prepare(struct exchange *exchange)
{
    const struct varve_slice open = {0};
    enum varve_status status = exchange_admit(exchange, open, &open);
    return status == VARVE_OK ? prepare_node(exchange) : status;
}

/* Decodes what follows the route's prefix in the path, into the target's `key`. */
static enum varve_status prepare_name(struct exchange *exchange, const char *prefix)
{
    struct target *target = &exchange->target;
    enum varve_status status = prepare(exchange);
    if (status != VARVE_OK)
        return status;
    status = percent_decode(slice_skip(target->path, strlen(prefix)), false, &target->decoded,
                            &target->key);
    if (status == VARVE_INVALID)
        return problem_set(&exchange->problem, PROBLEM_NO_SUCH_PATH,
                           "the path has an invalid percent escape");
    return status == VARVE_OK ? status : exchange_set_status(exchange, status);
}

static enum exchange_outcome respond_json(struct exchange *exchange, enum varve_status status)
{
    return status == VARVE_OK
               ? exchange_respond(exchange, HTTP_OK, representation_types[REPRESENTATION_JSON])
               : exchange_fail(exchange, status);
}

static enum exchange_outcome refuse(struct exchange *exchange, enum problem_code code,
                                    const char *detail)
{
    (void)problem_set(&exchange->problem, code, "%s", detail);
    return exchange_refuse(exchange);
}

/* GET /cluster */

/* Leaves out an id that is not known. */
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

/* Lets a client compare the nodes of different groups, which do not see each other's records. */
static void add_digests(json_t **object, const struct settings *settings)
{
    const struct cluster_settings own = settings_to_compare(settings);
    json_t *digests = json_object();
    for (size_t i = 0; i < own.count; i++)
        tree_set(&digests, settings_compared_name(i), tree_uint(own.digests[i]));
    tree_set(object, "setting_digests", digests);
}

static void add_nodes(json_t **object, struct cluster *cluster, const struct settings *settings)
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
        if (cluster_node_runs_0_1_0(node) && settings->managed_version != 0)
            tree_set(&entry, "lacks_managed_tokens", json_true());
        tree_append(&list, entry);
    }
    tree_set(object, "nodes", list);
}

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
        tree_append(&list, entry);
    }
    tree_set(object, "members", list);
}

static void add_etcd(json_t **object, const struct service *service)
{
    struct members_view view;
    members_read(service->members, &view);
    json_t *etcd = json_object();
    tree_set(&etcd, "is_child", json_boolean(config_runs_etcd(service->config)));
    add_id(&etcd, "cluster_id", view.cluster_id);
    add_id(&etcd, "member_id", view.own_id);
    /* Only a quorum has a leader. */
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

/* How this node is, and what it concludes about the whole. */
static void add_state(json_t **object, struct service *service)
{
    struct cluster_stats stats;
    cluster_stats_read(service->cluster, &stats);
    const bool has_failed = service->failure != NULL;
    const char *reason = has_failed ? service->failure : cluster_why_not_ready(service->cluster);
    enum cluster_state state = cluster_state(service->cluster);
    if (state == CLUSTER_READY && !members_has_vote(service->members))
        state = CLUSTER_JOINING;

    tree_set(object, "state", tree_text(has_failed ? "failed" : cluster_state_name(state)));
    if (reason != NULL)
        tree_set(object, "reason", tree_text(reason));
    tree_set(object, "can_lose", tree_uint(stats.can_lose));
    if (stats.format != 0)
        tree_set(object, "format", tree_uint(stats.format));
}

/* Names the groups in which this node finds no healthy node. Without a map there are none. */
static enum varve_status add_groups_down(json_t **object, struct shards *shards)
{
    struct shards_overview *overview = malloc(sizeof *overview);
    if (overview == NULL)
        return status_raise(VARVE_NO_MEMORY);
    const enum varve_status status = shards_read_overview(shards, overview);
    if (status == VARVE_OK) {
        json_t *names = json_array();
        for (unsigned i = 0; i < overview->map.group_count; i++) {
            if (overview->healthy_counts[i] == 0)
                tree_append(&names, tree_text(overview->map.groups[i].name));
        }
        tree_set(object, "groups_down", names);
    }
    free(overview);
    return status == VARVE_NOT_FOUND ? VARVE_OK : status;
}

/* For `init --again`, which asks nodes that have no quorum, and perhaps no store. */
static void add_token_list(json_t **object, const struct settings *settings)
{
    struct buf text = {0};
    if (settings->managed == NULL || settings->managed_version == 0)
        return;
    const bool is_encoded =
        managed_list_encode(settings->managed, settings->managed_version, &text) == VARVE_OK;
    tree_set(object, "token_list", is_encoded ? tree_bytes(buf_slice(&text)) : NULL);
    buf_deinit(&text);
}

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
    if (service_db(service) != NULL)
        add_store(&body, service_db(service));
    add_nodes(&body, service->cluster, exchange->loop->settings);
    add_digests(&body, exchange->loop->settings);
    add_etcd(&body, service);
    if ((exchange->access.scopes & TOKEN_PEER) != 0)
        add_token_list(&body, exchange->loop->settings);
    const enum varve_status status =
        service_db(service) != NULL ? add_groups_down(&body, service->shards) : VARVE_OK;
    if (status != VARVE_OK) {
        json_decref(body);
        return exchange_fail(exchange, status);
    }
    return respond_json(exchange, tree_write(body, &exchange->response.body));
}

const struct route cluster_route = {
    .meter = METER_CLUSTER,
    .scopes = TOKEN_READ | TOKEN_PEER,
    .params = no_params,
    .prepare = prepare,
    .handle = handle_cluster,
};

/* GET /cluster/slots. A client with a token for a prefix needs the map too. */

static void tag_map(struct exchange *exchange, uint64_t revision)
{
    struct response *response = &exchange->response;
    response->has_revision = response->has_tag = true;
    response->revision = revision;
    response->tag_form = ENTITY_RAW;
}

static enum exchange_outcome handle_slots(struct exchange *exchange)
{
    const struct placement *placement = exchange->work.routing.placement;
    if (placement == NULL)
        return refuse(exchange, PROBLEM_NOT_FOUND, "this cluster is not sharded: it has no map");
    tag_map(exchange, placement_revision(placement));
    const enum varve_status status =
        exchange_check_known(exchange, placement_revision(placement), ENTITY_RAW);
    if (status == VARVE_CONFLICT)
        return exchange_respond(exchange, HTTP_NOT_MODIFIED, NULL);
    if (status != VARVE_OK)
        return exchange_refuse(exchange);

    /* Any token may read the map, but not the key at which a move stands. */
    struct buf *body = &exchange->response.body;
    const bool is_peer = (exchange->access.scopes & TOKEN_PEER) != 0;
    return respond_json(exchange, is_peer ? slot_map_write(&placement->map, body)
                                          : slot_map_write_public(&placement->map, body));
}

const struct route cluster_slots_route = {
    .meter = METER_CLUSTER,
    .scopes = TOKEN_SCOPES_ALL,
    .needs_store = true,
    .needs_barrier = true,
    .has_group = true,
    .params = no_params,
    .prepare = prepare_node,
    .handle = handle_slots,
};

/* PUT /admin/cluster/slots */

/* A map changes keys: it hides those of a slot that the group loses, and shows whatever the store
 * holds of a slot that it gains. So an administrator needs `write` too. */
static enum varve_status prepare_put_slots(struct exchange *exchange)
{
    enum varve_status status =
        access_require(&exchange->access, TOKEN_WRITE | TOKEN_PEER, &exchange->problem);
    return status == VARVE_OK ? prepare(exchange) : status;
}

/* The condition must name one map, or none: `If-Match: *` would overwrite a move unseen. */
static enum varve_status check_condition(struct exchange *exchange, uint64_t revision)
{
    struct problem *problem = &exchange->problem;
    struct entity_tags match = {0}, none = {0};
    enum varve_status status = exchange_read_tags(exchange, FIELD_IF_MATCH, &match);
    if (status == VARVE_OK)
        status = exchange_read_tags(exchange, FIELD_IF_NONE_MATCH, &none);
    if (status == VARVE_OK && (match.given ? match.any || none.given : !none.any)) {
        status = problem_set(problem, PROBLEM_CONDITION_REQUIRED,
                             "send If-Match with the ETag of /cluster/slots, or for the first map "
                             "If-None-Match: *");
    } else if (status == VARVE_OK &&
               (none.any ? revision != 0 : revision == 0 || !entity_tags_have(&match, revision))) {
        status = problem_set(problem, PROBLEM_PRECONDITION_FAILED,
                             "the group has another map; nothing was written");
        problem->has_current_revision = true;
        problem->current_revision = revision;
    }
    entity_tags_deinit(&match);
    entity_tags_deinit(&none);
    return status;
}

static enum varve_status run_parse_slots(struct exchange *exchange)
{
    struct varve_batch **batch = &exchange->transaction.batch;
    struct varve_error error = {0};
    struct slot_map *map = calloc(1, sizeof *map);
    enum varve_status status =
        map != NULL ? slot_map_parse(buf_slice(&exchange->body), map, &error) : VARVE_NO_MEMORY;
    if (status == VARVE_OK && *batch == NULL)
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

/* After VARVE_MOVED the request is restarted, and then its condition fails. */
static enum exchange_outcome finish_put_slots(struct exchange *exchange, enum varve_status status)
{
    if (status != VARVE_OK)
        return exchange_fail(exchange, status);
    tag_map(exchange, exchange_revision(exchange));
    status = tree_write(json_pack("{s:o}", "revision", tree_uint(exchange_revision(exchange))),
                        &exchange->response.body);
    return respond_json(exchange, status == VARVE_OK ? status : VARVE_OUTCOME_UNKNOWN);
}

static enum exchange_outcome commit_slots(struct exchange *exchange, enum varve_status status)
{
    if (status == VARVE_OK)
        return exchange_commit(exchange, finish_put_slots);
    return status == VARVE_INVALID ? exchange_refuse(exchange) : exchange_fail(exchange, status);
}

static enum exchange_outcome handle_put_slots(struct exchange *exchange)
{
    if (check_condition(exchange, placement_revision(exchange->work.routing.placement)) != VARVE_OK)
        return exchange_refuse(exchange);
    return exchange_work(exchange, THREAD_JOB_HIGH, run_parse_slots, commit_slots);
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

/* Sets the problem for a failure, with the text of `error`, and returns VARVE_INVALID then. */
static enum varve_status explain(struct exchange *exchange, enum varve_status status,
                                 const struct varve_error *error)
{
    if (status == VARVE_OK)
        return status;

    enum problem_code code = PROBLEM_NO_QUORUM;
    if (status == VARVE_NOT_FOUND)
        code = PROBLEM_NOT_FOUND;
    else if (status == VARVE_CONFLICT)
        code = PROBLEM_CONFLICT;
    else if (status == VARVE_BUSY)
        code = PROBLEM_RECOVERING;
    (void)problem_set(&exchange->problem, code, "%s", error->text);
    return VARVE_INVALID;
}

static enum exchange_outcome finish_change(struct exchange *exchange, enum varve_status status)
{
    if (status == VARVE_INVALID)
        return exchange_refuse(exchange);
    if (status == VARVE_OK && exchange->response.body.size == 0)
        return exchange_respond(exchange, HTTP_NO_CONTENT, NULL);
    return respond_json(exchange, status);
}

/* POST /admin/cluster/init */

static enum varve_status run_init(struct exchange *exchange)
{
    struct varve_error error = {0};
    const enum varve_status status = members_bootstrap(exchange->loop->service->members, &error);
    if (status != VARVE_OK && status != VARVE_EXISTS)
        return explain(exchange, status, &error);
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
    .prepare = prepare,
    .handle = handle_init,
};

/* POST /admin/cluster/format */

static enum varve_status run_format(struct exchange *exchange)
{
    struct varve_error error = {0};
    const enum varve_status status = cluster_raise_format(cluster_of(exchange), &error);
    if (status != VARVE_OK)
        return explain(exchange, status, &error);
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
    .prepare = prepare,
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
    return explain(exchange,
                   cluster_remove_node(cluster_of(exchange), exchange->target.key, &error), &error);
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
    enum varve_status status = checkpoints_create(cluster_checkpoints(cluster_of(exchange)),
                                                  exchange->db, &exchange->response.body, &error);

    /* Busy is no fault: a peer asks again and again until it is its turn. */
    if (status != VARVE_OK && status != VARVE_BUSY)
        logger_print(exchange->loop->service->logger, VARVE_LOG_WARNING,
                     "cannot make a checkpoint for a peer: %s: %s %s", varve_status_text(status),
                     error.path, error.text);
    return status;
}

static enum exchange_outcome handle_checkpoint(struct exchange *exchange)
{
    return exchange_work(exchange, THREAD_JOB_LOW, run_checkpoint, respond_json);
}

const struct route cluster_checkpoint_route = {
    .meter = METER_ADMIN,
    .scopes = TOKEN_ADMIN | TOKEN_PEER,
    .needs_store = true,
    .needs_barrier = true,
    .ignores_body = true,
    .params = no_params,
    .prepare = prepare,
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
    return checkpoints_open_file(cluster_checkpoints(cluster_of(exchange)), id, name, ret_fd,
                                 ret_bytes);
}

static enum exchange_outcome handle_file(struct exchange *exchange)
{
    return route_send_file(exchange, open_file);
}

const struct route cluster_file_route = {
    .meter = METER_ADMIN,
    .scopes = TOKEN_ADMIN | TOKEN_PEER,
    .needs_store = true,
    .params = no_params,
    .prepare = prepare_file,
    .handle = handle_file,
};
