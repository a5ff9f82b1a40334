/*
 * A sharded store, as clients of Redis Cluster expect to see it. Any node of a group takes writes,
 * but they send them to one master. So a group's first healthy node is shown as that, and the
 * others as its replicas. Nodes without a Redis port are left out.
 */
#include "service/resp/handlers.h"

#include <gnutls/crypto.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/text/hex.h"
#include "cluster/cluster.h"
#include "service/state/node.h"
#include "shards/shards.h"

#define ID_BYTES 20u /* of SHA-1 */

struct shown_node {
    char id[2 * ID_BYTES + 1];
    char host[SLOT_ADDRESS_BYTES]; /* without brackets */
    int port;
    bool is_healthy, is_self;
};

struct shown_nodes {
    unsigned count;
    struct shown_node at[SLOT_NODES_MAX]; /* the first is the master */
};

bool slots_are_enabled(const struct call *call)
{
    return call->session->loop->service->shards != NULL && call->db != NULL &&
           varve_metadata_revision(call->db) != 0;
}

/* Makes a node's id in the form of Redis Cluster, 40 hexadecimal digits, from its group and URL. */
static void make_id(const char *group, const char *url, char ret_id[2 * ID_BYTES + 1])
{
    char name[2 * CONFIG_TEXT_BYTES];
    uint8_t digest[ID_BYTES] = {0};
    snprintf(name, sizeof name, "%s/%s", group, url);
    (void)gnutls_hash_fast(GNUTLS_DIG_SHA1, name, strlen(name), digest);
    hex_encode(digest, sizeof digest, ret_id);
}

/* Splits HOST:PORT or [HOST]:PORT into the host and the port of `member`. */
static void read_address(const char *resp, struct shown_node *member)
{
    const char *colon = strrchr(resp, ':');
    const int brackets = resp[0] == '[' && colon[-1] == ']';
    snprintf(member->host, sizeof member->host, "%.*s", (int)(colon - resp) - 2 * brackets,
             resp + brackets);
    member->port = (int)strtol(colon + 1, NULL, 10);
}

/* Lists the nodes of the group `index` as Redis clients are to see them. */
static void list_members(const struct call *call, const struct shards_overview *overview,
                         unsigned index, struct shown_nodes *ret_members)
{
    const struct service_config *config = call->session->loop->service->config;
    const struct slot_group *group = &overview->map.groups[index];
    ret_members->count = 0;
    for (unsigned i = 0; i < group->node_count; i++) {
        const struct slot_node *node = &group->nodes[i];
        if (node->resp[0] == '\0') /* it has no Redis port */
            continue;
        struct shown_node *member = &ret_members->at[ret_members->count++];
        make_id(group->name, node->url, member->id);
        read_address(node->resp, member);
        member->is_healthy = i < overview->healthy_counts[index]; /* healthy ones come first */
        member->is_self =
            strcmp(group->name, config->cluster) == 0 && strcmp(node->url, config->peer_url) == 0;
        work_charge(&call->session->work, WORK_ENTRY_BYTES);
    }
}

/* Redirects the client to the group that owns `slot`: replies with MOVED and the first of its nodes
 * that has a Redis port, or with CLUSTERDOWN if none has. */
static void reply_moved(struct call *call, unsigned slot)
{
    struct shards *shards = call->session->loop->service->shards;
    struct shard shard;
    struct shown_node master;
    const enum varve_status status = shards_locate(shards, slot, &shard);
    if (status != VARVE_OK) {
        reply_status(call->reply, status);
        return;
    }
    for (unsigned i = 0; i < shard.group.node_count; i++) {
        if (shard.group.nodes[i].resp[0] == '\0')
            continue;
        shards_count_redirect(shards);
        read_address(shard.group.nodes[i].resp, &master);
        reply_error(call->reply, "MOVED %u %s:%d", slot, master.host, master.port);
        return;
    }
    reply_error(call->reply, "CLUSTERDOWN slot %u belongs to group %s, which has no resp_listen",
                slot, shard.group.name);
}

static void reply_lost_map(struct call *call)
{
    char reason[PLACEMENT_LOSS_BYTES] = PLACEMENT_LOSS_TEXT; /* in case it has just ended */
    (void)service_describe_lost_map(call->session->loop->service, reason);
    reply_error(call->reply, "CLUSTERDOWN %s", reason);
}

void slots_reply_refusal(struct call *call)
{
    const struct routing *routing = &call->session->work.routing;
    if (routing->refusal == REFUSAL_WRONG_GROUP)
        reply_moved(call, routing->slot);
    else if (routing->refusal == REFUSAL_FROZEN)
        reply_error(call->reply, "TRYAGAIN slot %u is being moved", routing->slot);
    else if (routing->refusal == REFUSAL_RANGE_IN_MOVE)
        reply_error(call->reply, "TRYAGAIN the group is involved in a slot move");
    else if (routing->refusal == REFUSAL_UNCONFIRMED)
        reply_error(call->reply, "CLUSTERDOWN the group has slots that are not confirmed");
    else if (routing->refusal == REFUSAL_MAP_LOST)
        reply_lost_map(call);
    else
        reply_error(call->reply, "CROSSSLOT Keys in request don't hash to the same slot");
}

/* CLUSTER. Each subcommand writes a reply, or a text that is sent as one. */

struct report {
    struct call *call;
    struct shards_overview overview;
    struct shown_nodes groups[SLOT_GROUPS_MAX];
    struct buf text;
};

/* Returns how many members CLUSTER SLOTS shows: the master, and the replicas that are up, as in
 * Redis. */
static unsigned count_shown(const struct shown_nodes *members)
{
    unsigned count = members->count > 0;
    while (count < members->count && members->at[count].is_healthy)
        count++;
    return count;
}

/* CLUSTER SLOTS: replies with an entry for each range of slots: its first and last slot, and then
 * the host, port and id of each node. Ranges of groups without a Redis port are left out. */
static enum varve_status report_slots(struct report *report)
{
    const struct slot_map *map = &report->overview.map;
    struct reply *reply = report->call->reply;
    size_t ranges = 0;
    for (unsigned first = 0; first < SLOT_COUNT; first = slot_map_range_end(map, first) + 1) {
        if (report->groups[map->owners[first]].count > 0)
            ranges++;
    }
    reply_array(reply, ranges);
    for (unsigned first = 0; first < SLOT_COUNT; first = slot_map_range_end(map, first) + 1) {
        const struct shown_nodes *members = &report->groups[map->owners[first]];
        if (members->count == 0)
            continue;
        reply_array(reply, 2 + count_shown(members));
        reply_integer(reply, first);
        reply_integer(reply, slot_map_range_end(map, first));
        for (unsigned i = 0; i < count_shown(members); i++) {
            reply_array(reply, 4);
            reply_text(reply, members->at[i].host);
            reply_integer(reply, members->at[i].port);
            reply_text(reply, members->at[i].id);
            reply_map(reply, 0); /* no further addresses */
        }
    }
    return call_charge_reply(report->call);
}

/* Writes the map that describes one node in the reply to CLUSTER SHARDS. */
static void reply_member(struct call *call, const struct shown_node *member, bool is_master)
{
    struct reply *reply = call->reply;
    const bool has_tls = call->session->transport.tls != NULL;
    reply_map(reply, 7);
    reply_text_pair(reply, "id", member->id);
    reply_text_pair(reply, "ip", member->host);
    reply_text_pair(reply, "endpoint", member->host);
    reply_text_pair(reply, "role", is_master ? "master" : "replica");
    reply_text_pair(reply, "health", member->is_healthy ? "online" : "fail");
    reply_integer_pair(reply, has_tls ? "tls-port" : "port", member->port);
    reply_integer_pair(reply, "replication-offset", 0);
}

/* CLUSTER SHARDS: replies with a map for each group, of its ranges of slots and its nodes. The
 * ranges are counted first, because an array begins with its length. */
static enum varve_status report_shards(struct report *report)
{
    const struct slot_map *map = &report->overview.map;
    struct reply *reply = report->call->reply;
    reply_array(reply, map->group_count);
    for (unsigned group = 0; group < map->group_count; group++) {
        struct slot_set slots;
        size_t ranges = 0;
        slot_map_slots_of(map, group, &slots);
        for (unsigned first, last, from = 0; slot_set_next(&slots, from, &first, &last);
             from = last + 1)
            ranges++;
        reply_map(reply, 2);
        reply_text(reply, "slots");
        reply_array(reply, 2 * ranges);
        for (unsigned first, last, from = 0; slot_set_next(&slots, from, &first, &last);
             from = last + 1) {
            reply_integer(reply, first);
            reply_integer(reply, last);
        }
        reply_text(reply, "nodes");
        reply_array(reply, report->groups[group].count);
        for (unsigned i = 0; i < report->groups[group].count; i++)
            reply_member(report->call, &report->groups[group].at[i], /* is_master */ i == 0);
    }
    return call_charge_reply(report->call);
}

/* Appends the line of CLUSTER NODES for a group's member `index`; the member 0 is the master. The
 * fields are: id, address, flags, the master's id, ping, pong, epoch, link state and slots. */
static enum varve_status add_node_line(struct report *report, unsigned group, unsigned index)
{
    const struct shown_node *master = report->groups[group].at, *member = master + index;
    struct slot_set slots = {0};
    RETURN_UNLESS_OK(buf_append_format(
        &report->text, "%s %s:%d@0 %s%s%s %s 0 0 %u %sconnected", member->id, member->host,
        member->port, member->is_self ? "myself," : "", index == 0 ? "master" : "slave",
        member->is_healthy ? "" : ",fail", index == 0 ? "-" : master->id, group + 1,
        member->is_healthy ? "" : "dis"));

    /* Only the master's line lists the slots: as ranges, or as single numbers. */
    if (index == 0)
        slot_map_slots_of(&report->overview.map, group, &slots);
    for (unsigned first, last, from = 0; slot_set_next(&slots, from, &first, &last);
         from = last + 1) {
        RETURN_UNLESS_OK(buf_append_format(&report->text, " %u", first));
        if (last != first)
            RETURN_UNLESS_OK(buf_append_format(&report->text, "-%u", last));
    }
    return buf_append_byte(&report->text, '\n');
}

static enum varve_status report_nodes(struct report *report)
{
    for (unsigned group = 0; group < report->overview.map.group_count; group++) {
        for (unsigned i = 0; i < report->groups[group].count; i++)
            RETURN_UNLESS_OK(add_node_line(report, group, i));
    }
    return call_reply_value(report->call, buf_slice(&report->text));
}

/* CLUSTER INFO: replies with the numbers of slots, nodes and groups. The state is always ok,
 * because a group that is down does not keep the others from serving. */
static enum varve_status report_info(struct report *report)
{
    const struct shards_overview *overview = &report->overview;
    unsigned failed = 0, nodes = 0, owners = 0;
    for (unsigned group = 0; group < overview->map.group_count; group++) {
        struct slot_set slots;
        slot_map_slots_of(&overview->map, group, &slots);
        if (overview->healthy_counts[group] == 0)
            failed += slot_set_count(&slots);
        if (slot_set_count(&slots) > 0)
            owners++;
        nodes += report->groups[group].count;
    }
    RETURN_UNLESS_OK(buf_append_format(
        &report->text,
        "cluster_state:ok\r\ncluster_slots_assigned:%u\r\ncluster_slots_ok:%u\r\n"
        "cluster_slots_pfail:0\r\ncluster_slots_fail:%u\r\ncluster_known_nodes:%u\r\n"
        "cluster_size:%u\r\ncluster_current_epoch:%" PRIu64 "\r\ncluster_my_epoch:%" PRIu64 "\r\n",
        SLOT_COUNT, SLOT_COUNT - failed, failed, nodes, owners, overview->revision,
        overview->revision));
    return call_reply_value(report->call, buf_slice(&report->text));
}

/* Reads the slot map and the nodes of all groups, and lets `run` write the reply from them. */
static enum varve_status run_report(struct call *call, enum varve_status (*run)(struct report *))
{
    struct report *report = malloc(sizeof *report);
    if (report == NULL)
        return status_raise(VARVE_NO_MEMORY);
    report->call = call;
    report->text = (struct buf){0};
    enum varve_status status =
        shards_read_overview(call->session->loop->service->shards, &report->overview);
    for (unsigned i = 0; status == VARVE_OK && i < report->overview.map.group_count; i++) {
        list_members(call, &report->overview, i, &report->groups[i]);
        work_charge(&call->session->work, SLOT_COUNT); /* for a pass over the slot map */
    }
    if (status == VARVE_OK)
        status = run(report);
    buf_deinit(&report->text);
    free(report);
    return status;
}

/* CLUSTER: serves the subcommands by which clients of Redis Cluster find the node for a key. */
enum varve_status slots_cluster(struct call *call)
{
    static const struct {
        const char *name;
        enum varve_status (*run)(struct report *report);
    } subcommands[] = {{"slots", report_slots},
                       {"shards", report_shards},
                       {"nodes", report_nodes},
                       {"info", report_info}};
    const struct service *service = call->session->loop->service;

    /* A node that is not ready may not have its map yet, and must not say that there is none. */
    if (service->shards != NULL && !slots_are_enabled(call) &&
        service_is_joining(call->session->loop->service)) {
        call_refuse_loading(call, "this node is not ready yet");
        return VARVE_OK;
    }

    /* Clients recognise this error by its words. */
    if (!slots_are_enabled(call))
        return call_refuse(call, "ERR This instance has cluster support disabled");

    /* A foreign map would send the client to the groups of the real store. */
    char reason[PLACEMENT_LOSS_BYTES];
    if (service_describe_lost_map(call->session->loop->service, reason)) {
        reply_error(call->reply, "CLUSTERDOWN %s", reason);
        return VARVE_OK;
    }

    for (size_t i = 0; call->count == 2 && i < ARRAY_COUNT(subcommands); i++) {
        if (call_is(call, 1, subcommands[i].name))
            return run_report(call, subcommands[i].run);
    }
    if (call->count == 3 && call_is(call, 1, "keyslot")) {
        reply_integer(call->reply, slot_of_key(call_argument(call, 2)));
    } else if (call->count == 2 && call_is(call, 1, "myid")) {
        char id[2 * ID_BYTES + 1];
        make_id(service->config->cluster, service->config->peer_url, id);
        reply_text(call->reply, id);
    } else {
        return call_refuse(call, "ERR unknown subcommand or wrong number of arguments for CLUSTER");
    }
    return VARVE_OK;
}
