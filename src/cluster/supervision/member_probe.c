/*
 * Keeps the connections to etcd's members, reads their list, asks each for its status, and notes
 * when certificates expire. Each node asks every member itself. So it can tell which ones are down
 * even without a quorum, when no node can write its record.
 */
#include "cluster/supervision/members_thread.h"

#include <stdio.h>

#include <gnutls/x509.h>

#include "base/minmax.h"
#include "os/clock.h"
#include "os/secret_file.h"

#define FAILURES_UNTIL_DOWN 2u /* one slow response is no outage */
#define FILES_EVERY_MS 60000u
#define PEM_BYTES_MAX (1u << 20)

/* Certificates */

/* Returns the earlier of two times, of which 0 means none. */
static uint64_t earlier_expiry(uint64_t at, uint64_t other)
{
    return at == 0 || other == 0 ? max_u64(at, other) : min_u64(at, other);
}

/* Returns the earliest expiry of the certificates in `bytes`, in unix seconds; 0: there is none. */
static uint64_t find_expiry(gnutls_datum_t bytes, gnutls_x509_crt_fmt_t format)
{
    gnutls_x509_crt_t *list = NULL;
    unsigned count = 0;
    if (gnutls_x509_crt_list_import2(&list, &count, &bytes, format, 0) < 0)
        return 0;

    uint64_t at = 0;
    for (unsigned i = 0; i < count; i++) {
        const time_t one = gnutls_x509_crt_get_expiration_time(list[i]);
        at = earlier_expiry(at, one > 0 ? (uint64_t)one : 0);
        gnutls_x509_crt_deinit(list[i]);
    }
    gnutls_free(list);
    return at;
}

static uint64_t find_expiry_of_peer(const struct grpc_channel *channel)
{
    unsigned count = 0;
    uint64_t at = 0;
    if (channel->tls == NULL)
        return 0;
    const gnutls_datum_t *chain = gnutls_certificate_get_peers(channel->tls, &count);
    for (unsigned i = 0; i < count; i++)
        at = earlier_expiry(at, find_expiry(chain[i], GNUTLS_X509_FMT_DER));
    return at;
}

void probe_certificates(struct members *members)
{
    const char *const paths[] = {[CERTIFICATE_PEER_CA] = members->options.peer_ca_file,
                                 [CERTIFICATE_ETCD_CA] = members->options.ca_file,
                                 [CERTIFICATE_ETCD_CLIENT] = members->options.cert_file};
    if (members->files_read_ms != 0 && monotonic_ms() < members->files_read_ms + FILES_EVERY_MS)
        return;
    members->files_read_ms = monotonic_ms();

    /* A file that cannot be read keeps its last number. The connections that need it say why. */
    for (size_t i = 0; i < ARRAY_COUNT(paths); i++) {
        struct buf text = {0};
        if (paths[i][0] != '\0' &&
            secret_file_read(paths[i], SECRET_FILE_ANY, PEM_BYTES_MAX, &text, NULL) == VARVE_OK)
            members->view.expires_at[i] =
                find_expiry((gnutls_datum_t){text.data, (unsigned)text.size}, GNUTLS_X509_FMT_PEM);
        buf_deinit(&text);
    }

    /* Only a new connection shows a certificate that the operator's etcd has got meanwhile. */
    for (size_t i = 0; !members->options.runs_etcd && i < ROUND_CONTACTS; i++) {
        if (members->contacts[i].expires_at != 0)
            grpc_close(&members->contacts[i].channel);
    }
}

/* Contacts */

static bool is_interrupted(void *context)
{
    const struct members *members = context;
    return atomic_load(&members->stop_requested);
}

/* Returns the contact (a cached connection to etcd) for `url`. If there is none yet, takes a free
 * slot, or else one that this round has not used. There are enough for all URLs of a round. */
static struct contact *find_contact(struct members *members, const char *url)
{
    struct contact *spare = members->contacts;
    for (struct contact *one = members->contacts; one < members->contacts + ROUND_CONTACTS; one++) {
        if (strcmp(one->url, url) == 0)
            return one;
        if (spare->url[0] != '\0' && !one->is_used)
            spare = one;
    }

    grpc_close(&spare->channel);
    *spare = (struct contact){.channel = {is_interrupted, members}};
    snprintf(spare->url, sizeof spare->url, "%s", url);
    return spare;
}

/* Connects the contact to its URL, and records when the certificates of that etcd expire. */
static enum varve_status connect_contact(struct members *members, struct contact *contact)
{
    struct grpc_channel *channel = &contact->channel;
    if (!grpc_address_parse(varve_slice_str(contact->url), &contact->address))
        return grpc_fail(channel, VARVE_INVALID, "its URL is not of the form https://HOST:PORT");

    /* While the name server is down, the last addresses stay in use. */
    const char *failure = grpc_resolve(&contact->address, &contact->sockets);
    if (failure != NULL && contact->sockets.count == 0)
        return grpc_fail(channel, VARVE_IO, "cannot resolve the name: %s", failure);

    const enum varve_status status = grpc_connect(channel, &contact->address, &contact->sockets,
                                                  &members->tls_files, ROUND_CALL_MS);
    if (status == VARVE_OK)
        contact->expires_at = find_expiry_of_peer(channel);
    contact->is_reconnected = true;
    return status;
}

struct contact *contact_open(struct members *members, const char *url)
{
    struct contact *contact = find_contact(members, url);
    contact->is_used = true;

    /* A machine that is off costs the whole wait, so it gets one attempt in a round. */
    if (!contact_is_open(contact) && !contact->has_failed)
        contact->has_failed = connect_contact(members, contact) != VARVE_OK;
    return contact;
}

bool contact_call_ok(struct contact *contact, enum varve_status status)
{
    /* After a refusal by etcd itself, the connection is still good. */
    if (status != VARVE_OK && strncmp(contact->channel.error, "etcdserver:", 11) != 0) {
        grpc_close(&contact->channel);
        contact->has_failed |= status == VARVE_BUSY; /* a timeout: do not wait again this round */
    }
    return status == VARVE_OK;
}

void contacts_end_round(struct members *members)
{
    for (struct contact *one = members->contacts; one < members->contacts + ROUND_CONTACTS; one++) {
        if (!one->is_used && one->url[0] != '\0') {
            grpc_close(&one->channel);
            one->url[0] = '\0';
            one->expires_at = 0;
        }
        one->is_used = one->has_failed = false;
    }
}

static bool read_status(struct contact *contact)
{
    return contact_is_open(contact) &&
           contact_call_ok(contact, admin_status(&contact->channel, monotonic_ms() + ROUND_CALL_MS,
                                                 &contact->status));
}

/* The list */

bool contact_read_list(struct contact *contact, struct member_list *ret_list)
{
    return contact_is_open(contact) &&
           contact_call_ok(contact,
                           admin_list(&contact->channel, monotonic_ms() + ROUND_CALL_MS, ret_list));
}

void probe_other_hosts(const struct members *members, struct hosts *ret_hosts)
{
    const struct member_list *list = &members->membership.list;
    ret_hosts->count = 0;
    for (size_t i = 0; i < list->count; i++) {
        struct host host;
        if (host_of_member(&list->at[i], &host) && !host_equals(&host, &members->own))
            hosts_add(ret_hosts, &host);
    }
    for (size_t i = 0; i < members->hosts.count; i++) {
        if (!host_equals(&members->hosts.at[i], &members->own))
            hosts_add(ret_hosts, &members->hosts.at[i]);
    }
}

/* Reads the list of members from the etcd at `url`. Returns its contact, or NULL if that fails or
 * it belongs to another cluster. */
static struct contact *read_list(struct members *members, const char *url,
                                 struct member_list *ret_list)
{
    const uint64_t cluster_id = members->membership.list.cluster_id;
    struct contact *contact = contact_open(members, url);
    if (!contact_read_list(contact, ret_list))
        return NULL;
    return (cluster_id == 0 || ret_list->cluster_id == cluster_id) ? contact : NULL;
}

struct contact *probe_list(struct members *members, struct member_list *ret_list)
{
    struct membership *membership = &members->membership;

    /* The node that has created the cluster learns its ids from its own etcd. So does a node whose
     * saved membership is lost. */
    if (members->options.runs_etcd && membership->own_id == 0) {
        struct contact *own = contact_open(members, members->nearest[0]);
        if (!read_status(own))
            return NULL;
        membership->own_id = own->status.member_id;
        membership->list.cluster_id = own->status.cluster_id;
    }

    /* Ask the nearest first: this machine's own etcd, or the operator's endpoints. */
    struct contact *source = NULL;
    for (size_t i = 0; source == NULL && i < members->nearest_count; i++)
        source = read_list(members, members->nearest[i], ret_list);
    if (source != NULL || !members->options.runs_etcd)
        return source;

    /* The own etcd is down, a learner, or has been removed, so ask the other machines. */
    struct hosts hosts;
    char url[CLUSTER_URL_BYTES];
    probe_other_hosts(members, &hosts);
    for (size_t i = 0; source == NULL && i < hosts.count; i++)
        source = read_list(members, host_url(&hosts.at[i], HOST_ETCD_CLIENT, url), ret_list);
    return source;
}

/* The members */

/* Finds out which members are behind the operator's endpoints. */
static void identify_endpoints(struct members *members)
{
    for (size_t i = 0; i < members->nearest_count; i++) {
        struct contact *contact = contact_open(members, members->nearest[i]);
        if (member_list_find(&members->membership.list, contact->status.member_id) == NULL)
            (void)read_status(contact); /* if this fails, its member is asked at its own URL */
        if (i == 0)
            members->membership.own_id = contact->status.member_id;
    }
}

struct contact *contact_open_member(struct members *members, const struct cluster_member *member)
{
    char url[CLUSTER_URL_BYTES];
    struct host host;

    /* If the nodes run etcd, the own member is at a local address, and the others at their
     * hosts. */
    if (members->options.runs_etcd && member->id == members->membership.own_id)
        return contact_open(members, members->nearest[0]);
    if (members->options.runs_etcd && host_of_member(member, &host))
        return contact_open(members, host_url(&host, HOST_ETCD_CLIENT, url));

    /* Otherwise prefer a configured endpoint that leads to the member. The URL that it advertises
     * may be in a network that this machine is not in. */
    for (size_t i = 0; i < members->nearest_count; i++) {
        struct contact *contact = contact_open(members, members->nearest[i]);
        if (contact->status.member_id == member->id)
            return contact;
    }

    /* A member that has never started has no URL. The contact for "none" fails to connect. */
    return contact_open(members, member->client_url[0] != '\0' ? member->client_url : "none");
}

/* Asks a member of etcd for its status, and updates `seen`, its entry in the published view of the
 * members. Also collects its alarms and the expiry of its certificates. A single failure leaves the
 * member's state as it was. */
static void probe_member(struct members *members, struct member_view *seen)
{
    struct members_view *view = &members->view;
    struct contact *contact = contact_open_member(members, &seen->listed);
    const struct member_status *status = &contact->status;
    const uint64_t asked_ms = monotonic_ms();
    const bool has_status = read_status(contact);
    view->expires_at[CERTIFICATE_ETCD_SERVER] =
        earlier_expiry(view->expires_at[CERTIFICATE_ETCD_SERVER], contact->expires_at);

    /* Another etcd that responds at the member's address counts as a failure. */
    if (has_status && status->member_id == seen->listed.id &&
        status->cluster_id == view->cluster_id) {
        contact->failures = 0;
        seen->reached_ms = asked_ms;
        seen->state = status->is_leader ? MEMBER_LEADER : MEMBER_FOLLOWER;
        if (status->is_leader)
            memcpy(view->leader_url, contact->url, CLUSTER_URL_BYTES);
        if (status->is_learner)
            seen->state = MEMBER_LEARNER;
        memcpy(seen->release, status->release, sizeof seen->release);
        view->has_space_alarm |= status->has_space_alarm;
        view->has_corrupt_alarm |= status->has_corrupt_alarm;
        return;
    }

    contact->failures++;
    if (contact->failures >= FAILURES_UNTIL_DOWN) {
        /* A member that refuses only because it has no leader is running. */
        const bool answers =
            !has_status && contact_is_open(contact) && admin_lacks_leader(&contact->channel);
        seen->state = answers ? MEMBER_NO_LEADER : MEMBER_DOWN;
    }
}

void probe_members(struct members *members)
{
    const struct member_list *list = &members->membership.list;
    struct members_view *view = &members->view;
    struct member_view before[CLUSTER_MEMBERS_MAX];
    const size_t before_count = view->count;
    memcpy(before, view->at, sizeof before);
    if (!members->options.runs_etcd)
        identify_endpoints(members);

    view->cluster_id = list->cluster_id;
    view->own_id = members->membership.own_id;
    view->count = list->cluster_id != 0 ? list->count : 0;
    view->voters = view->healthy_voters = 0;
    view->has_space_alarm = view->has_corrupt_alarm = false;
    view->expires_at[CERTIFICATE_ETCD_SERVER] = 0;

    for (size_t i = 0; i < view->count; i++) {
        /* Begin with the member's state of the last round, which one failed probe does not
         * change. */
        struct member_view *seen = &view->at[i];
        *seen = (struct member_view){0};
        for (size_t old = 0; old < before_count; old++) {
            if (before[old].listed.id == list->at[i].id)
                *seen = before[old];
        }
        seen->listed = list->at[i];
        probe_member(members, seen);

        if (!seen->listed.is_learner)
            view->voters++;
        if (!seen->listed.is_learner && seen->state >= MEMBER_FOLLOWER)
            view->healthy_voters++;
    }
}

bool probe_runs_member(struct members *members, const struct cluster_member *member)
{
    char url[CLUSTER_URL_BYTES];
    struct host host;
    if (!host_of_member(member, &host))
        return false;

    struct contact *contact = contact_open(members, host_url(&host, HOST_ETCD_CLIENT, url));
    return read_status(contact) && contact->status.member_id == member->id;
}

bool probe_own_index(struct members *members, uint64_t *ret_index)
{
    /* The call for the list times out at an etcd that is far behind, which still gives its status.
     * So it gets a second attempt in this round. */
    find_contact(members, members->nearest[0])->has_failed = false;
    struct contact *own = contact_open(members, members->nearest[0]);

    const bool has_status = read_status(own);
    *ret_index = has_status ? own->status.committed_index : 0;
    return has_status || (contact_is_open(own) && admin_lacks_leader(&own->channel));
}

bool probe_is_deaf(struct members *members, const struct host *host)
{
    /* The kernel accepts connections even for a process that hangs, so the TLS handshake is the
     * test. */
    char url[CLUSTER_URL_BYTES];
    struct contact *contact = contact_open(members, host_url(host, HOST_ETCD_PEER, url));
    if (contact_is_open(contact)) {
        grpc_close(&contact->channel);
        return false;
    }

    /* Only a timeout or a refusal counts. Other failures may be this process's own, such as a lack
     * of file descriptors. */
    const enum grpc_cause cause = contact->channel.cause;
    return cause == GRPC_CAUSE_TIMEOUT || cause == GRPC_CAUSE_REFUSED;
}

enum member_state probe_own_state(const struct members *members)
{
    const struct members_view *view = &members->view;
    for (size_t i = 0; i < view->count; i++) {
        if (view->at[i].listed.id == members->membership.own_id)
            return view->at[i].state;
    }
    return MEMBER_UNKNOWN;
}

struct contact *probe_find_distrust(struct members *members)
{
    for (struct contact *one = members->contacts; one < members->contacts + ROUND_CONTACTS; one++) {
        if (one->is_used && !contact_is_open(one) && one->channel.cause == GRPC_CAUSE_CERTIFICATE)
            return one;
    }
    return NULL;
}

bool probe_is_alive(struct members *members, const struct cluster_member *member)
{
    struct host host;
    struct host_answer answer;
    if (!host_of_member(member, &host) ||
        host_ask(&members->options, &host, &members->stop_requested, &answer, NULL) != VARVE_OK)
        return false;

    /* The member's address may be an earlier one of this machine, and still lead here. This node's
     * own response does not count. */
    const bool is_self = strcmp(tree_text_at(answer.view, "url"), members->options.peer_url) == 0 &&
                         answer.member_id == members->membership.own_id;
    json_decref(answer.view);
    return answer.member_id == member->id && !is_self;
}
