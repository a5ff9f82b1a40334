/* Each function wraps a few calls of etcd's API. Texts from etcd are truncated, and not trusted. */
#include "cluster/etcd/admin.h"

#include <stdio.h>

#include "cluster/etcd/etcd.pb-c.h"

#define CLUSTER_SERVICE "/etcdserverpb.Cluster/"
#define MAINTENANCE_SERVICE "/etcdserverpb.Maintenance/"

/* Makes a call, and discards its response. */
static enum varve_status call_for_effect(struct grpc_channel *channel, const char *path,
                                         const ProtobufCMessage *request, uint64_t until_ms)
{
    Etcd__Empty *response = NULL;
    const enum varve_status status =
        grpc_call_unary(channel, path, request, &etcd__empty__descriptor, until_ms, &response);
    grpc_message_free(response);
    return status;
}

enum varve_status admin_status(struct grpc_channel *channel, uint64_t until_ms,
                               struct member_status *ret_status)
{
    const Etcd__Empty request = ETCD__EMPTY__INIT;
    Etcd__StatusResponse *response = NULL;
    RETURN_UNLESS_OK(grpc_call_unary(channel, MAINTENANCE_SERVICE "Status", &request.base,
                                     &etcd__status_response__descriptor, until_ms, &response));
    if (response->header == NULL) {
        grpc_message_free(response);
        return grpc_fail(channel, VARVE_IO, "etcd's status response is malformed");
    }

    *ret_status = (struct member_status){
        .cluster_id = response->header->cluster_id,
        .member_id = response->header->member_id,
        .leader_id = response->leader,
        .revision = (uint64_t)response->header->revision,
        .committed_index = response->committed_index,
        .applied_index = response->applied_index,
        .is_leader = response->leader == response->header->member_id,
        .is_learner = response->is_learner,
        .file_bytes = response->db_size > 0 ? (uint64_t)response->db_size : 0,
        .used_bytes = response->db_size_in_use > 0 ? (uint64_t)response->db_size_in_use : 0};
    snprintf(ret_status->release, sizeof ret_status->release, "%s", response->version);

    /* Take the alarms from the status's texts, because etcd's own call for alarms writes to its
     * log. */
    for (size_t i = 0; i < response->n_errors; i++) {
        ret_status->has_space_alarm |= strstr(response->errors[i], "NOSPACE") != NULL;
        ret_status->has_corrupt_alarm |= strstr(response->errors[i], "CORRUPT") != NULL;
    }
    grpc_message_free(response);
    return VARVE_OK;
}

bool admin_lacks_leader(const struct grpc_channel *channel)
{
    return strstr(channel->error, "no leader") != NULL;
}

/* Members */

const struct cluster_member *member_list_find(const struct member_list *list, uint64_t id)
{
    for (size_t i = 0; i < list->count; i++) {
        if (list->at[i].id == id)
            return &list->at[i];
    }
    return NULL;
}

/* Copies the members in a response of etcd into `ret_list`. VARVE_IO: the response is malformed. */
static enum varve_status decode_list(struct grpc_channel *channel, const Etcd__Header *header,
                                     Etcd__Member *const *members, size_t count,
                                     struct member_list *ret_list)
{
    if (header == NULL || header->cluster_id == 0 || count > CLUSTER_MEMBERS_MAX)
        return grpc_fail(channel, VARVE_IO, "etcd's member list is malformed or too long");

    /* All bytes are set, so that two lists can be compared with memcmp. */
    memset(ret_list, 0, sizeof *ret_list);
    ret_list->cluster_id = header->cluster_id;
    ret_list->count = count;
    for (size_t i = 0; i < count; i++) {
        const Etcd__Member *from = members[i];
        struct cluster_member *to = &ret_list->at[i];
        to->id = from->id;
        to->is_learner = from->is_learner;
        snprintf(to->name, sizeof to->name, "%s", from->name);
        if (from->n_peer_urls > 0)
            snprintf(to->peer_url, sizeof to->peer_url, "%s", from->peer_urls[0]);
        if (from->n_client_urls > 0)
            snprintf(to->client_url, sizeof to->client_url, "%s", from->client_urls[0]);
    }
    return VARVE_OK;
}

enum varve_status admin_list(struct grpc_channel *channel, uint64_t until_ms,
                             struct member_list *ret_list)
{
    /* A member responds with its own copy of the list, which may be stale. A linearizable read of
     * any key first brings it up to date. */
    Etcd__RangeRequest read = ETCD__RANGE_REQUEST__INIT;
    read.key = (ProtobufCBinaryData){.len = 1, .data = (uint8_t *)"/"};
    RETURN_UNLESS_OK(call_for_effect(channel, "/etcdserverpb.KV/Range", &read.base, until_ms));

    const Etcd__Empty request = ETCD__EMPTY__INIT;
    Etcd__MemberListResponse *response = NULL;
    RETURN_UNLESS_OK(grpc_call_unary(channel, CLUSTER_SERVICE "MemberList", &request.base,
                                     &etcd__member_list_response__descriptor, until_ms, &response));
    const enum varve_status status =
        decode_list(channel, response->header, response->members, response->n_members, ret_list);
    grpc_message_free(response);
    return status;
}

enum varve_status admin_add_learner(struct grpc_channel *channel, const char *peer_url,
                                    uint64_t until_ms, uint64_t *ret_id,
                                    struct member_list *ret_list)
{
    Etcd__MemberAddRequest request = ETCD__MEMBER_ADD_REQUEST__INIT;
    Etcd__MemberAddResponse *response = NULL;
    request.peer_url = (char *)peer_url;
    request.is_learner = true;
    RETURN_UNLESS_OK(grpc_call_unary(channel, CLUSTER_SERVICE "MemberAdd", &request.base,
                                     &etcd__member_add_response__descriptor, until_ms, &response));
    enum varve_status status =
        decode_list(channel, response->header, response->members, response->n_members, ret_list);
    if (status == VARVE_OK) {
        *ret_id = response->member != NULL ? response->member->id : 0;
        if (member_list_find(ret_list, *ret_id) == NULL)
            status = grpc_fail(channel, VARVE_IO,
                               "the newly added member is missing from etcd's member list");
    }
    grpc_message_free(response);
    return status;
}

/* Makes the call `path` for the member `id`. `peer_url` may be NULL. */
static enum varve_status change_member(struct grpc_channel *channel, const char *path, uint64_t id,
                                       const char *peer_url, uint64_t until_ms)
{
    Etcd__MemberRequest request = ETCD__MEMBER_REQUEST__INIT;
    request.id = id;
    if (peer_url != NULL)
        request.peer_url = (char *)peer_url;
    return call_for_effect(channel, path, &request.base, until_ms);
}

enum varve_status admin_promote(struct grpc_channel *channel, uint64_t id, uint64_t until_ms)
{
    return change_member(channel, CLUSTER_SERVICE "MemberPromote", id, NULL, until_ms);
}

enum varve_status admin_move(struct grpc_channel *channel, uint64_t id, const char *peer_url,
                             uint64_t until_ms)
{
    return change_member(channel, CLUSTER_SERVICE "MemberUpdate", id, peer_url, until_ms);
}

enum varve_status admin_remove(struct grpc_channel *channel, uint64_t id, uint64_t until_ms)
{
    return change_member(channel, CLUSTER_SERVICE "MemberRemove", id, NULL, until_ms);
}

/* Maintenance */

enum varve_status admin_defragment(struct grpc_channel *channel, uint64_t until_ms)
{
    const Etcd__Empty request = ETCD__EMPTY__INIT;
    return call_for_effect(channel, MAINTENANCE_SERVICE "Defragment", &request.base, until_ms);
}

enum varve_status admin_clear_space_alarms(struct grpc_channel *channel, uint64_t until_ms)
{
    /* The default action lists the alarms. */
    Etcd__AlarmRequest request = ETCD__ALARM_REQUEST__INIT;
    Etcd__AlarmResponse *response = NULL;
    enum varve_status status =
        grpc_call_unary(channel, MAINTENANCE_SERVICE "Alarm", &request.base,
                        &etcd__alarm_response__descriptor, until_ms, &response);

    /* Each alarm belongs to a member, and is cleared by a call of its own. */
    request.action = ETCD__ALARM_REQUEST__ACTION__DEACTIVATE;
    request.type = ETCD__ALARM_TYPE__NOSPACE;
    for (size_t i = 0; status == VARVE_OK && i < response->n_alarms; i++) {
        if (response->alarms[i]->type != ETCD__ALARM_TYPE__NOSPACE)
            continue;
        request.member_id = response->alarms[i]->member_id;
        status = call_for_effect(channel, MAINTENANCE_SERVICE "Alarm", &request.base, until_ms);
    }
    grpc_message_free(response);
    return status;
}
