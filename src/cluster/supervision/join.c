/*
 * Starts this machine's member of etcd, lets it join, and replaces it. join_state_machine.c finds
 * the member's state, and `take_step` at the end of this file acts on it; begin reading there.
 *
 * No step waits for the next: each round looks at the folder and at a fresh list of members. So a
 * crash or a timeout at any point needs no handling of its own.
 */
#include "cluster/supervision/join_state_machine.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include "cluster/etcd/replicated_log.h"
#include "os/clock.h"

#define MISSED_LISTS_MIN 2u /* before a vote counts as lost; one may be due to an election */
#define WARN_EVERY_MS 15000u

/* What a round has found out so far, for its later steps. */
struct join_findings {
    enum members_store store; /* this and `history` are set in JOIN_WITHOUT_DATA */
    uint64_t history;
    struct contact *source; /* the member that has given `list`; NULL: none has */
    struct member_list list;
};

/* What the node may wait for. /health shows these texts to anybody, so they name no machine. */
static const char waits_for_cluster[] =
    "this node is waiting for a cluster but found none at its hosts; start them and check their "
    "health, or run `varve-tool cluster join` with a running node";
static const char waits_for_creation[] =
    "this node is waiting for a cluster, but none of its hosts belongs to one; if this is a new "
    "cluster, and only then, run `varve cluster init` on the first host";
static const char waits_for_secret[] =
    "this node and its hosts do not accept each other's certificates; check that they all use the "
    "same secret, cluster name, and host names";
static const char waits_for_quorum[] =
    "the cluster has no quorum; start its other machines, and check their health, disks and "
    "network; if most are lost or have new addresses, see cluster-recovery.md";
static const char waits_for_space[] = "this node cannot join because its disk is too full; free up "
                                      "space, and it will continue automatically";
static const char etcd_lacks_space[] = "the disk that holds this node's etcd data is full; free up "
                                       "space there, and etcd will continue automatically";
static const char etcd_is_too_old[] = "this machine's etcd is too old for the cluster; install the "
                                      "etcd release that the other machines run";
static const char waits_for_learner[] = "another machine is joining, and etcd adds only one at a "
                                        "time; wait, or stop that machine if it is stuck";
static const char waits_for_vote[] =
    "this node's etcd is not voting because it is starting, is hung, or cannot reach the other "
    "members' peer port (7270 by default); the node will restart it if this persists";
static const char waits_for_replacement[] =
    "this node's etcd data is damaged and will be replaced once the other members have a quorum "
    "without it; make sure that they are running";
static const char waits_for_third_opinion[] =
    "this node's etcd data differs from that of the other reachable members, and there is no "
    "majority to decide which is damaged; start the other machines, or see cluster-recovery.md";
static const char waits_for_namesake[] =
    "this node will replace an earlier node with the same name or address once it is sure that the "
    "earlier node is gone";
static const char waits_for_change[] =
    "this node is waiting for etcd to accept a membership change, which requires all other members "
    "to be up; if one is lost, run `varve cluster remove-node`";
static const char waits_to_be_reached[] =
    "the other nodes cannot reach this node's etcd yet; check its peer_url, and make sure that "
    "etcd's ports (the peer_url port plus 100 and plus 200) are open";
static const char waits_for_voters[] =
    "this node has just started and another node cannot reach it yet, perhaps because DNS still "
    "returns its old address; wait up to a minute";
static const char waits_to_catch_up[] = "this node's etcd is receiving the log; wait";
#define CLOSED_PORT_FORMAT                                                                         \
    "etcd is running on another machine, but this node cannot connect to its port %u; open that "  \
    "port in the firewall between the machines"
static const char waits_for_child[] = "etcd is not running on this node; see the server log";
static const char is_not_listed[] =
    "another machine does not list this one as a member; either this node was removed, or that "
    "machine was started from an old snapshot of its disk; see cluster-recovery.md";
static const char has_missed_creation[] =
    "the other machines have formed a new cluster (for example, after a restore), so only stale "
    "reads work; run `varve-tool cluster join` on this machine";

/* Reporting */

/* Records what the node is waiting for, and logs it; does not wait. /health shows `reason`, one of
 * the texts above. /cluster and the log also show the formatted detail. */
static void report_waiting(struct members *members, const char *reason, const char *format, ...)
    PRINTF_LIKE(3, 4);
static void report_waiting(struct members *members, const char *reason, const char *format, ...)
{
    char detail[MEMBERS_PROBLEM_BYTES / 2];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(detail, sizeof detail, format, arguments);
    va_end(arguments);
    snprintf(members->view.problem, sizeof members->view.problem, "%s (%s)", reason, detail);

    mutex_lock(&members->mu.lock);
    members->mu.reason = reason;
    mutex_unlock(&members->mu.lock);

    /* Most waits are over in seconds, so a new reason is only logged as information. One that lasts
     * is repeated now and then as a warning. */
    const bool is_new = reason != members->logged_reason;
    if (atomic_load(&members->stop_requested) ||
        (!is_new && monotonic_ms() < members->logged_ms + WARN_EVERY_MS))
        return;
    members->logged_reason = reason;
    members->logged_ms = monotonic_ms();
    log_write(&members->options.log, is_new ? VARVE_LOG_INFO : VARVE_LOG_WARNING, "%s",
              members->view.problem);
}

/* Like report_waiting, with the last error of `contact` as the detail. */
static void report_contact_failure(struct members *members, const char *reason,
                                   const struct contact *contact)
{
    report_waiting(members, reason, "%s: %s", contact->url, contact->channel.error);
}

/* Returns whether the varved at `host` says that its own etcd works. */
static bool runs_working_etcd(struct members *members, const struct host *host)
{
    struct host_answer answer;
    if (host_ask(&members->options, host, &members->stop_requested, &answer, NULL) != VARVE_OK)
        return false;
    const char *state = host_answer_member_state(&answer, answer.member_id);
    const bool works = state != NULL && (strcmp(state, member_state_name(MEMBER_FOLLOWER)) == 0 ||
                                         strcmp(state, member_state_name(MEMBER_LEADER)) == 0);
    json_decref(answer.view);
    return works;
}

/* Looks for another machine whose etcd works, but whose client port this one cannot connect to.
 * Reports that and returns true if there is one. */
static bool report_closed_port(struct members *members)
{
    struct hosts hosts;
    probe_other_hosts(members, &hosts);
    for (const struct host *host = hosts.at; host < hosts.at + hosts.count; host++) {
        char url[CLUSTER_URL_BYTES];
        struct contact *contact = contact_open(members, host_url(host, HOST_ETCD_CLIENT, url));
        if (contact_is_open(contact) || contact->channel.cause == GRPC_CAUSE_CERTIFICATE ||
            !runs_working_etcd(members, host))
            continue;

        /* Other threads read a reason without a lock, so its text never changes. */
        if (members->closed_port_reason[0] == '\0')
            snprintf(members->closed_port_reason, sizeof members->closed_port_reason,
                     CLOSED_PORT_FORMAT, host->port + HOST_ETCD_CLIENT);
        report_contact_failure(members, members->closed_port_reason, contact);
        return true;
    }
    return false;
}

static void report_not_waiting(struct members *members)
{
    mutex_lock(&members->mu.lock);
    members->mu.reason = members->logged_reason = NULL;
    mutex_unlock(&members->mu.lock);
    members->view.problem[0] = '\0';
}

/* Makes this round the last, and tells the server to stop, because this machine cannot be a member.
 * The server gets the status and the text from members_end_reason. */
static void stop_node(struct members *members, enum varve_status status, const char *format, ...)
    PRINTF_LIKE(3, 4);
static void stop_node(struct members *members, enum varve_status status, const char *format, ...)
{
    struct varve_error reason = {.status = status_raise(status), .offset = STATUS_NO_OFFSET};
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(reason.text, sizeof reason.text, format, arguments);
    va_end(arguments);

    mutex_lock(&members->mu.lock);
    members->mu.end = reason;
    atomic_store(&members->stop_requested, true);
    cond_broadcast(&members->mu.changed);
    mutex_unlock(&members->mu.lock);
    members->options.changed(members->options.context);
}

/* The child */

/* Writes `membership` to the folder. If that fails, reports why and returns false. */
static bool save_membership(struct members *members)
{
    struct varve_error error = {0};
    members->is_unsaved =
        etcd_dir_write(&members->etcd_dir, &members->membership, &error) != VARVE_OK;
    if (members->is_unsaved)
        report_waiting(members, waits_for_child, "%s: %s", error.path, error.text);
    return !members->is_unsaved;
}

/* Starts etcd as a child process, with the members of the saved list as its peers. If that fails,
 * reports why and delays the next start. Only with `is_new` can etcd begin a cluster, so one whose
 * data is lost never does. */
static void start_child(struct members *members, bool is_new)
{
    const struct membership *membership = &members->membership;
    char url[CLUSTER_URL_BYTES];
    struct buf initial = {0};
    struct varve_error error = {0};

    /* etcd matches the others by their URLs, and only needs their names to differ. */
    enum varve_status status = buf_append_format(&initial, "%s=%s", members->options.node_name,
                                                 host_url(&members->own, HOST_ETCD_PEER, url));
    for (size_t i = 0; status == VARVE_OK && i < membership->list.count; i++) {
        const struct cluster_member *member = &membership->list.at[i];
        if (member->id != membership->own_id)
            status = buf_append_format(&initial, ",_%zu=%s", i, member->peer_url);
    }

    const struct child_options options = {.program = members->program,
                                          .data_path = members->etcd_dir.data_path,
                                          .node = &members->options,
                                          .own = &members->own,
                                          .initial_cluster = (const char *)initial.data,
                                          .is_new = is_new};
    members->started_ms = monotonic_ms();
    /* Its data may have changed on the disk, so it has to be compared with the others' again. */
    corruption_check_forget_own(members);
    members->diverged_rounds = 0;
    if (status == VARVE_OK)
        status = child_process_start(&members->child, &options, &error);
    else
        status = error_no_memory(&error);
    buf_deinit(&initial);
    if (status != VARVE_OK) {
        report_waiting(members, waits_for_child, "%s: %s", error.path, error.text);
        join_pause_starts(members, monotonic_ms());
    }
}

/* Cleans up after this machine's etcd has exited by itself, reports why, and schedules the next
 * start. Several exits in a row with damaged data lead to a replacement of the member. */
static void reap_child(struct members *members)
{
    child_process_stop(&members->child);
    atomic_store(&members->has_vote, false);
    members->view.restarts++;
    log_write(&members->options.log, VARVE_LOG_WARNING, "etcd has exited; its last output: %s",
              members->child.last_words[0] != '\0' ? members->child.last_words : "none");

    /* On a full disk, etcd also fails in ways that look like damage. */
    const enum child_failure failure =
        space_is_short(members) ? CHILD_LACKS_SPACE : members->child.failure;
    join_count_exit(members, failure, monotonic_ms());

    const char *reason = waits_for_child;
    if (failure == CHILD_LACKS_SPACE)
        reason = etcd_lacks_space;
    else if (failure == CHILD_TOO_OLD)
        reason = etcd_is_too_old;
    else if (members->damaged_exits >= JOIN_DAMAGED_EXITS_MIN)
        reason = waits_for_replacement;
    report_waiting(members, reason, "%s: %s", members->etcd_dir.path, members->child.last_words);
    join_pause_starts(members, monotonic_ms());
}

/* Shows other threads whether this machine has a member, and ends a wait of members_bootstrap. */
static void publish_membership(struct members *members, bool is_member)
{
    mutex_lock(&members->mu.lock);
    members->mu.is_member = is_member;
    members->mu.is_founder = members->membership.is_founder;
    members->mu.bootstrap = false;
    members->mu.view.cluster_id = members->membership.list.cluster_id;
    members->mu.view.own_id = members->membership.own_id;
    cond_broadcast(&members->mu.changed);
    mutex_unlock(&members->mu.lock);
}

/* Clears the data of this machine's etcd and its member id, so that the machine can join as a new
 * member. The saved list of members stays, since it says where the others are. If the data cannot
 * be cleared, reports why and returns false. */
static bool forget_member(struct members *members)
{
    struct membership *membership = &members->membership;
    struct varve_error error = {0};

    /* A voter's data is kept for the operator. A learner has never voted, so no write has depended
     * on its data. */
    enum varve_status status = VARVE_OK;
    if (join_was_voter(members))
        status = etcd_dir_put_data_aside(&members->etcd_dir, &error);
    else
        status = etcd_dir_discard_data(&members->etcd_dir, &error);
    if (status != VARVE_OK) {
        report_waiting(members, waits_for_child, "%s: %s", error.path, error.text);
        return false;
    }

    /* This runs in every round without data, and mostly finds no member left to forget. */
    if (membership->own_id != 0 || membership->is_founder) {
        membership->own_id = membership->list.cluster_id = 0;
        membership->is_founder = false;
        members->damaged_exits = members->missed_lists = 0;
        publish_membership(members, /* is_member */ false);
    }
    return true;
}

/* Returns whether a new member fits on the disks, and with `needs_store` also a copy of the store.
 * Reports it if not. */
static bool check_space(struct members *members, struct contact *source, bool needs_store)
{
    struct varve_error error = {0};
    if (space_check(members, source, needs_store, &error) == VARVE_OK)
        return true;
    report_waiting(members, waits_for_space, "%s: %s", error.path, error.text);
    return false;
}

/* A machine without etcd's data */

/* Returns what a node has to wait for after contact_read_list has failed. */
static const char *explain_failure(struct contact *contact)
{
    if (admin_lacks_leader(&contact->channel))
        return waits_for_quorum;
    return contact->channel.cause == GRPC_CAUSE_CERTIFICATE ? waits_for_secret : waits_for_cluster;
}

/* Returns true if this machine has no saved list, and the varved of each host says that it is in no
 * cluster. A silent etcd does not show that: it may be slow, or have a full disk. */
static bool hosts_know_no_cluster(struct members *members, const struct hosts *hosts)
{
    bool is_new = members->membership.list.count == 0;
    for (size_t i = 0; is_new && i < hosts->count; i++) {
        struct host_answer answer;
        is_new = host_ask(&members->options, &hosts->at[i], &members->stop_requested, &answer,
                          NULL) == VARVE_OK &&
                 answer.cluster_id == 0;
        json_decref(answer.view);
    }
    return is_new;
}

/* Finds the cluster that this machine should join, by asking the etcd of each known host for its
 * members. Returns the connection to the first that has a quorum, with its list in `ret_list`. If
 * none has, reports the likeliest cause and returns NULL. Also returns NULL, and stops the node, if
 * the hosts are in two clusters. */
static struct contact *find_cluster(struct members *members, struct member_list *ret_list)
{
    struct hosts hosts;
    struct contact *source = NULL, *failed = NULL;
    const char *reason = waits_for_cluster;
    probe_other_hosts(members, &hosts);

    for (size_t i = 0; i < hosts.count; i++) {
        char url[CLUSTER_URL_BYTES];
        struct member_list list;
        struct contact *contact =
            contact_open(members, host_url(&hosts.at[i], HOST_ETCD_CLIENT, url));

        if (!contact_read_list(contact, &list)) {
            /* Keep the first specific reason. A host that is off gives only the general one. */
            if (reason == waits_for_cluster) {
                failed = contact;
                reason = explain_failure(contact);
            }
        } else if (source == NULL) {
            source = contact;
            *ret_list = list;
        } else if (list.cluster_id != ret_list->cluster_id) {
            stop_node(members, VARVE_INVALID,
                      "%s and %s belong to two different clusters; stop the machines of the wrong "
                      "cluster, or remove them from cluster_join",
                      source->address.host, contact->address.host);
            return NULL;
        }
    }

    if (source != NULL)
        return source;

    if (reason == waits_for_cluster && hosts_know_no_cluster(members, &hosts))
        reason = waits_for_creation;
    if (reason == waits_for_cluster && report_closed_port(members))
        return NULL;
    if (failed == NULL)
        report_waiting(members, reason, "cluster_join lists no other host");
    else if (reason == waits_for_quorum) /* this machine's vote may be lost permanently */
        report_waiting(members, reason,
                       "%s has no leader; only if most machines have lost their data, run "
                       "`varve-tool cluster init --again` on one that still has its data",
                       failed->url);
    else
        report_contact_failure(members, reason, failed);
    return NULL;
}

/* Reads the record in etcd of the node `name`, and counts in `suspect` how often it has changed.
 * Changes reveal a running node that only the others can reach. False: the read has failed. */
static bool watch_record(struct contact *source, const char *name, struct suspect *suspect)
{
    struct replicated_log_nodes *nodes = malloc(sizeof *nodes);
    const bool is_read =
        nodes != NULL &&
        contact_call_ok(source, replicated_log_read_nodes(&source->channel,
                                                          monotonic_ms() + ROUND_CALL_MS, nodes));
    for (size_t i = 0; is_read && i < nodes->count; i++) {
        const struct replicated_log_node *node = &nodes->at[i];
        if (strcmp(node->listed.name, name) != 0)
            continue;
        if (suspect->record_revision != 0 && suspect->record_revision != node->revision)
            suspect->record_changes++;
        suspect->record_revision = node->revision;
    }
    free(nodes);
    return is_read;
}

static void stop_for_namesake(struct members *members, const struct cluster_member *namesake)
{
    struct host host = {0};
    (void)host_of_member(namesake, &host); /* it is only for the text */
    stop_node(members, VARVE_INVALID,
              "node %s at %s:%u is running and has the same name or address as this node; change "
              "this node's name or address, or stop the other node",
              namesake->name, host.name, host.port);
}

/* Resolves a conflict with `namesake`, a member of etcd that has this machine's name or address,
 * and may be left from a lost machine. It is watched for several rounds. If it turns out to be
 * running, this node stops. Otherwise it is removed from the cluster through `source`, so that this
 * machine can join. */
static void replace_namesake(struct members *members, struct contact *source,
                             const struct cluster_member *namesake)
{
    struct suspect *suspect = &members->namesake;
    if (suspect->id != namesake->id)
        *suspect = (struct suspect){namesake->id, monotonic_ms()};

    /* It is running if its server responds, or if it keeps renewing its record in etcd. A dead
     * node's last write may still arrive, so one change of the record proves nothing. */
    const bool is_watched = watch_record(source, namesake->name, suspect);
    if (probe_is_alive(members, namesake) || suspect->record_changes >= 2) {
        stop_for_namesake(members, namesake);
        return;
    }

    if (!is_watched || !join_namesake_watch_is_over(members, namesake, monotonic_ms())) {
        report_waiting(members, waits_for_namesake, "%s", namesake->peer_url);
        return;
    }

    if (contact_call_ok(
            source, admin_remove(&source->channel, namesake->id, monotonic_ms() + ROUND_CALL_MS)))
        log_write(&members->options.log, VARVE_LOG_INFO, "removed the earlier member at %s",
                  namesake->peer_url);
    else
        report_contact_failure(members, waits_for_change, source);
}

/* Asks `source` to add this machine to etcd's cluster as a learner (a member without a vote). Then
 * saves its new id, and starts its etcd. */
static void add_self(struct members *members, struct contact *source)
{
    char url[CLUSTER_URL_BYTES];
    struct membership added = {0};
    if (!contact_call_ok(source, admin_add_learner(
                                     &source->channel, host_url(&members->own, HOST_ETCD_PEER, url),
                                     monotonic_ms() + ROUND_CALL_MS, &added.own_id, &added.list))) {
        report_contact_failure(members, waits_for_change, source);
        return;
    }

    log_write(&members->options.log, VARVE_LOG_INFO, "joining etcd as learner %" PRIx64,
              added.own_id);
    members->membership = added;
    members->has_exited = false;
    publish_membership(members, /* is_member */ true);
    if (save_membership(members))
        start_child(members, /* is_new */ false);
    else
        join_pause_starts(members, monotonic_ms());
}

/* Starts the child as the only member of a new cluster. */
static void create_cluster(struct members *members)
{
    members->membership = (struct membership){.is_founder = true};
    if (!save_membership(members))
        return;
    log_write(&members->options.log, VARVE_LOG_INFO, "creating cluster %s", members->options.name);
    start_child(members, /* is_new */ true);
    publish_membership(members, members->child.pid != 0);
}

/* Returns true if this machine's store, whose id is `history`, is a replica of the cluster at
 * `source`. Stops the node if that is another cluster, and reports it if etcd does not respond.
 * Replication would find a mismatch too, but only after this machine has got a vote in the wrong
 * cluster. */
static bool check_history(struct members *members, struct contact *source, uint64_t history)
{
    Record__Origin *origin = NULL;
    uint64_t revision = 0;
    if (!contact_call_ok(
            source, replicated_log_origin(&source->channel, NULL, (struct varve_slice){0},
                                          monotonic_ms() + ROUND_CALL_MS, &origin, &revision))) {
        report_contact_failure(members, waits_for_cluster, source);
        return false;
    }

    const bool is_same = origin->history == history;
    grpc_message_free(origin);
    if (!is_same)
        stop_node(members, VARVE_INVALID,
                  "this store belongs to another cluster; `varve-tool cluster join --again` sets "
                  "it aside");
    return is_same;
}

/* Forgets this machine's earlier member of etcd, which must not run without its data, and decides
 * how to get a new one. Returns the next state: JOIN_CREATING or JOIN_SEARCHING, or JOIN_IDLE after
 * a failure. */
static enum join_state reset_membership(struct members *members, struct join_findings *found)
{
    if (!forget_member(members))
        return JOIN_IDLE;

    /* The store is looked at only once in a round. If it became known between this decision and the
     * search, a machine that has to create a cluster would try to join one. */
    mutex_lock(&members->mu.lock);
    found->store = members->mu.store;
    found->history = members->mu.history;
    const bool bootstrap = members->mu.bootstrap;
    mutex_unlock(&members->mu.lock);
    return join_state_without_member(members, found->store, bootstrap);
}

/* Finds the cluster, whose members it puts into `found`, and checks that this machine's store
 * and disks allow a join. Returns the next state, or JOIN_IDLE if the machine cannot join now. */
static enum join_state search_cluster(struct members *members, struct join_findings *found)
{
    const enum members_store store = found->store;
    struct contact *source = NULL;
    if (store != STORE_UNKNOWN) /* otherwise the node is still opening it */
        source = find_cluster(members, &found->list);
    if (source == NULL) {
        /* Restart the watch on any member with this machine's name. Without a quorum it cannot
         * renew its record, so it would look dead. */
        members->namesake.id = 0;
        return JOIN_IDLE;
    }

    if (store == STORE_REPLICA && !check_history(members, source, found->history))
        return JOIN_IDLE;
    if (store == STORE_PLAIN) {
        stop_node(members, VARVE_INVALID,
                  "this store already contains data, so it can create a cluster but not join one; "
                  "`varve-tool cluster join --again` sets it aside");
        return JOIN_IDLE;
    }
    if (!check_space(members, source, /* needs_store */ store == STORE_EMPTY))
        return JOIN_IDLE;

    found->source = source;
    return join_state_of_candidate(members, &found->list);
}

/* A machine with etcd's data */

static void stop_as_clone(struct members *members, const struct cluster_member *own)
{
    stop_node(members, VARVE_INVALID,
              "this machine is a copy of the running node %s; run `varve-tool cluster join "
              "--again` with a unique --name and --address",
              own->name);
}

/* Starts the child with the data that it has. If this machine is a clone of a running one, stops
 * the node instead: it would take the messages that are meant for the original, and its name. */
static void start_etcd_unless_clone(struct members *members)
{
    const struct membership *membership = &members->membership;
    const struct cluster_member *own = member_list_find(&membership->list, membership->own_id);

    /* Before this process has started a child, an etcd that has its id must be the original. */
    if (members->started_ms == 0 && own != NULL && probe_runs_member(members, own))
        stop_as_clone(members, own);
    else
        start_child(members, /* is_new */ false);
}

/* Treats data that has vanished as damaged, so that the member is removed and then replaced. */
static void treat_data_as_damaged(struct members *members)
{
    members->damaged_exits = JOIN_DAMAGED_EXITS_MIN;
    report_waiting(members, waits_for_replacement, "%s has vanished", members->etcd_dir.data_path);
}

static void stop_as_removed(struct members *members)
{
    stop_node(members, VARVE_INVALID,
              "this node has been removed from its cluster; run `varve-tool cluster join --again` "
              "to add it back, or `varve-tool cluster leave` to use its store on its own");
}

/* Asks `source`, another member of etcd, to remove this machine's member, whose data is damaged and
 * whose process is down. The machine then joins as a new member. The others can commit the removal
 * only with a quorum of their own, so the data stays in place until a list of members shows that
 * they have. */
static void remove_damaged_member(struct members *members, struct contact *source)
{
    /* Do not leave without being able to return: that needs a known store, and disk space. */
    mutex_lock(&members->mu.lock);
    const bool knows_store = members->mu.store != STORE_UNKNOWN;
    mutex_unlock(&members->mu.lock);
    if (!knows_store || !check_space(members, source, /* needs_store */ false))
        return;

    /* Saved first, so that even after a crash the removal is not mistaken for the operator's. */
    members->membership.is_replacing = true;
    if (!save_membership(members))
        return;

    const uint64_t own_id = members->membership.own_id;
    if (contact_call_ok(source,
                        admin_remove(&source->channel, own_id, monotonic_ms() + ROUND_CALL_MS)))
        log_write(&members->options.log, VARVE_LOG_WARNING,
                  "removed damaged member %" PRIx64
                  "; its data is set aside in %s, and this node will join as a new member",
                  own_id, members->etcd_dir.path);
    else
        report_contact_failure(members, waits_for_replacement, source);
}

/* Asks etcd to remove the own learner. Its data is cleared only once a list lacks the member,
 * because an earlier request for promotion may still take effect. The next round repeats a
 * failure. */
static void remove_failed_learner(struct members *members, struct contact *source)
{
    const bool is_removed =
        contact_call_ok(source, admin_remove(&source->channel, members->membership.own_id,
                                             monotonic_ms() + ROUND_CALL_MS));

    /* Further attempts would fail too, and each would keep other machines from joining. */
    if (is_removed && members->child.pid == 0 && members->child.failure == CHILD_TOO_OLD)
        stop_node(members, VARVE_INVALID, "%s (%s)", etcd_is_too_old, members->program);
}

/* Gives the own member this machine's address in etcd's list. If a node still runs that member at
 * the listed address, this machine is a clone of it, and stops instead. */
static void update_member_address(struct members *members, struct contact *source,
                                  const struct member_list *list)
{
    const struct cluster_member *own = member_list_find(list, members->membership.own_id);
    char peer_url[CLUSTER_URL_BYTES];
    host_url(&members->own, HOST_ETCD_PEER, peer_url);

    if (probe_is_alive(members, own)) {
        stop_as_clone(members, own);
        return;
    }

    /* A learner joins again instead. Before 3.5.31 and 3.6.12, etcd lists a moved learner as a
     * voter without telling Raft, so it would never get its vote. */
    if (own->is_learner) {
        remove_failed_learner(members, source);
        return;
    }

    if (contact_call_ok(source, admin_move(&source->channel, own->id, peer_url,
                                           monotonic_ms() + ROUND_CALL_MS)))
        log_write(&members->options.log, VARVE_LOG_INFO, "moved this member from %s to %s",
                  own->peer_url, peer_url);
    else
        report_contact_failure(members, waits_for_change, source);
}

/* Asks the voters' nodes whether one of them reaches this machine's learner. etcd would also
 * promote a learner that nobody can connect to, and two such members could not communicate. */
static bool is_reached_by_voter(struct members *members, const struct member_list *list)
{
    bool is_reached = false;
    for (size_t i = 0; !is_reached && i < list->count; i++) {
        struct host host;
        struct host_answer answer;
        if (list->at[i].is_learner || !host_of_member(&list->at[i], &host) ||
            host_ask(&members->options, &host, &members->stop_requested, &answer, NULL) != VARVE_OK)
            continue;
        const char *state = host_answer_member_state(&answer, members->membership.own_id);
        is_reached = state != NULL && strcmp(state, member_state_name(MEMBER_LEARNER)) == 0;
        json_decref(answer.view);
    }
    return is_reached;
}

/* Publishes the URLs of etcd's voters to the node's replication, which waits for them before it
 * connects to etcd. `is_voter`: this machine's member is one of them, and then comes first. Also
 * records in `admission` whether that member has been a voter since the start. */
static void give_node_endpoints(struct members *members, const struct member_list *list,
                                bool is_voter)
{
    if (is_voter)
        atomic_store(&members->admission, ADMITTED_AS_VOTER);
    else if (atomic_load(&members->admission) == NOT_ADMITTED)
        atomic_store(&members->admission, ADMITTED_AS_LEARNER);

    size_t count = 0;
    mutex_lock(&members->mu.lock);
    if (is_voter)
        memcpy(members->mu.endpoints[count++], members->nearest[0], CLUSTER_URL_BYTES);
    for (const struct cluster_member *one = list->at; one < list->at + list->count; one++) {
        struct host host;
        if (one->id != members->membership.own_id && !one->is_learner && host_of_member(one, &host))
            host_url(&host, HOST_ETCD_CLIENT, members->mu.endpoints[count++]);
    }
    members->mu.endpoint_count = count;
    members->mu.view.own_id = members->membership.own_id; /* the creator has only just learnt it */
    mutex_unlock(&members->mu.lock);
}

/* Reports why no voter's node reaches this machine's learner. */
static void report_unreached(struct members *members, const struct member_list *list)
{
    /* The others cannot reach an etcd that is still starting, whatever the firewall does. */
    const uint64_t now_ms = monotonic_ms();
    const bool is_starting = probe_own_state(members) != MEMBER_LEARNER &&
                             (now_ms < members->started_ms + members->options.timeout_ms ||
                              join_child_makes_progress(members, now_ms));
    report_waiting(members, is_starting ? waits_to_catch_up : waits_to_be_reached, "%s",
                   member_list_find(list, members->membership.own_id)->peer_url);
}

/* Lets the node connect to etcd and download a peer's store while its member is still a learner.
 * Waits with that until a voter's machine has reached the learner. */
static void allow_store_download(struct members *members, const struct member_list *list)
{
    if (atomic_load(&members->admission) == NOT_ADMITTED && !is_reached_by_voter(members, list)) {
        report_unreached(members, list);
        return;
    }
    give_node_endpoints(members, list, /* is_voter */ false);
    report_not_waiting(members); /* from here on, the node itself says what it waits for */
}

/* Asks etcd to make the own learner a voter. Every member but the founder gets its vote here. */
static void seek_promotion(struct members *members, struct contact *source,
                           const struct member_list *list)
{
    if (!is_reached_by_voter(members, list)) {
        report_unreached(members, list);
        return;
    }

    /* etcd refuses until the learner has caught up. */
    if (!contact_call_ok(source, admin_promote(&source->channel, members->membership.own_id,
                                               monotonic_ms() + ROUND_CALL_MS)))
        report_contact_failure(members, waits_to_catch_up, source);
}

/* Counts a round in which this machine's etcd has not given the list of members, although the
 * cluster has a quorum. If that lasts, the node stops being ready. */
static void note_unresponsive_etcd(struct members *members, const struct member_list *list)
{
    give_node_endpoints(members, list,
                        /* is_voter */ true); /* it can serve through the other members */
    members->missed_lists++;
    if (members->missed_lists >= MISSED_LISTS_MIN)
        atomic_store(&members->has_vote, false);

    /* The reason for a recent exit of the child stays on show, since this one would mislead. */
    if (atomic_load(&members->has_vote) || join_child_is_failing(members, monotonic_ms()))
        return;
    const bool is_catching_up = atomic_load(&members->is_catching_up);
    report_waiting(members, is_catching_up ? waits_to_catch_up : waits_for_vote, "%s",
                   members->nearest[0]);
}

/* Returns whether this machine reaches `voter`, but that one's node has not reached this machine's
 * etcd since that started. An earlier contact may have been with the process before a restart, at
 * another address. A voter that is down does not count, since it may never return. */
static bool is_reached_one_way(struct members *members, const struct cluster_member *voter)
{
    struct host host;
    struct host_answer answer;
    const uint64_t running_ms = monotonic_ms() - members->started_ms;
    if (!probe_runs_member(members, voter) || !host_of_member(voter, &host) ||
        host_ask(&members->options, &host, &members->stop_requested, &answer, NULL) != VARVE_OK)
        return false;
    const bool is_mutual = host_answer_has_reached(&answer, members->membership.own_id, running_ms);
    json_decref(answer.view);
    return !is_mutual;
}

/* Returns true, and reports it, while a node that has just started has to wait for another voter to
 * reach it. Two restarted nodes that know only each other's old addresses are no quorum, so a
 * rolling restart must not continue yet. */
static bool awaits_voter(struct members *members, const struct member_list *list)
{
    if (monotonic_ms() >= atomic_load(&members->unreached_until_ms))
        return false;
    for (const struct cluster_member *one = list->at; one < list->at + list->count; one++) {
        if (one->id != members->membership.own_id && !one->is_learner &&
            is_reached_one_way(members, one)) {
            report_waiting(members, waits_for_voters, "%s", one->name);
            return true;
        }
    }
    atomic_store(&members->unreached_until_ms, 0);
    return false;
}

/* Lets the node become ready, because this machine's etcd is a healthy voter: it has given the list
 * of members, which needs a quorum, and its data agrees with the others'. */
static void allow_readiness(struct members *members, const struct member_list *list)
{
    give_node_endpoints(members, list, /* is_voter */ true);

    /* This member had asked for its own removal because of damage, but works again, and is still
     * listed. Withdraw the plan to replace it. */
    if (members->membership.is_replacing) {
        members->membership.is_replacing = false;
        (void)save_membership(members); /* the next round tries again */
    }

    members->missed_lists = 0;
    atomic_store(&members->has_vote, true);
    if (!awaits_voter(members, list) && !members->is_unsaved)
        report_not_waiting(members);
}

/* Stops this machine's etcd, because a majority of the voters has other data. It counts as damaged
 * and stays down for a while, so that the next round replaces the member. */
static void stop_diverged_etcd(struct members *members)
{
    log_write(&members->options.log, VARVE_LOG_WARNING,
              "this node's etcd data differs from that of a majority of members; stopping etcd");
    atomic_store(&members->has_vote, false);
    child_process_stop(&members->child);
    members->damaged_exits = JOIN_DAMAGED_EXITS_MIN;
    members->start_due_ms = monotonic_ms() + JOIN_START_PAUSE_MS_MAX;
    report_waiting(members, waits_for_replacement, "%s", members->etcd_dir.path);
}

/* Keeps the node from being ready while this machine's etcd runs, but is not known to have the same
 * data as the other members. If they differ and no majority shows which is damaged (a dispute), it
 * is also restarted once if it is the leader. */
static void withhold_readiness(struct members *members, const struct member_list *list)
{
    const bool is_disputed = members->agreement == AGREEMENT_DISPUTED;
    give_node_endpoints(members, list,
                        /* is_voter */ true); /* it can serve through the other members */
    members->missed_lists = 0;
    atomic_store(&members->has_vote, false);

    /* The comparison needs the others' client port, although the vote does not. */
    if (is_disputed)
        report_waiting(members, waits_for_third_opinion, "%s", members->nearest[0]);
    else if (!report_closed_port(members))
        report_waiting(members, waits_for_vote, "%s", members->nearest[0]);

    /* A leader sends its database to a member that is far behind, and the damage would then have
     * the majority. A restart hands the lead to another member. */
    if (is_disputed && probe_own_state(members) == MEMBER_LEADER && !members->has_yielded_lead) {
        members->has_yielded_lead = true;
        child_process_stop(&members->child);
    }
}

/* Reports the most likely cause why no member of etcd has given its list of members in this round:
 * the other hosts have formed a new cluster, a certificate was refused, the disk is full, or there
 * is no quorum. */
static void explain_missing_list(struct members *members)
{
    const struct members_view *view = &members->view;
    const struct contact *distrust = probe_find_distrust(members);
    members->missed_lists = 0; /* without a quorum, the child's silence is not its own fault */

    /* A missing quorum is reported only after a timeout, since etcd needs time to start and to
     * elect a leader. */
    if (view->foreign_count > 0)
        report_waiting(members, has_missed_creation, "%s", view->foreign_url);
    else if (distrust != NULL)
        report_contact_failure(members, waits_for_secret, distrust);
    else if (space_is_short(members))
        report_waiting(members, etcd_lacks_space, "%s", members->etcd_dir.path);
    else if (members->child.pid != 0 && view->count > 0 && view->healthy_voters == 0 &&
             monotonic_ms() > members->started_ms + members->options.timeout_ms)
        report_contact_failure(members, waits_for_quorum,
                               contact_open(members, members->nearest[0]));
}

/* The state machine */

/* Runs one step of the state machine that keeps this machine's etcd, a child process, a healthy
 * member of its cluster. Returns the state that follows at once. That is mostly JOIN_IDLE, which
 * ends the steps; the next round then finds the new state. `found` has etcd's list of members, and
 * the member that has given it. */
static enum join_state take_step(struct members *members, enum join_state state,
                                 struct join_findings *found)
{
    struct contact *source = found->source;
    const struct member_list *list = &found->list;

    switch (state) {
    case JOIN_IDLE:
        break;
    case JOIN_STARTING: /* etcd does not run, and has its data */
        start_etcd_unless_clone(members);
        break;
    case JOIN_DATA_LOST: /* a voter's data has vanished while the node runs */
        treat_data_as_damaged(members);
        break;
    case JOIN_WITHOUT_DATA: /* so the machine has to create or join a cluster */
        return reset_membership(members, found);
    case JOIN_CREATING:
        create_cluster(members);
        break;
    case JOIN_SEARCHING:
        return search_cluster(members, found);
    case JOIN_NAMESAKE_FOUND: /* a member has this machine's name or address already */
        replace_namesake(members, source, join_find_namesake(members, list));
        break;
    case JOIN_OTHER_IS_JOINING: /* etcd allows only one learner (a member without a vote) */
        report_waiting(members, waits_for_learner, "%s", join_find_learner(list)->peer_url);
        break;
    case JOIN_ADDING_SELF:
        add_self(members, source);
        break;
    case JOIN_WITHOUT_LIST: /* no member with a quorum responds */
        explain_missing_list(members);
        break;
    case JOIN_UNLISTED: /* the list lacks this member, but may be outdated */
        report_waiting(members, is_not_listed, "%s", source->url);
        break;
    case JOIN_REMOVED:
        stop_as_removed(members);
        break;
    case JOIN_REJOINING: /* it was removed as a learner, or at its own request */
        child_process_stop(&members->child);
        (void)forget_member(members); /* the next round tries again */
        break;
    case JOIN_ADDRESS_CHANGED:
        update_member_address(members, source, list);
        break;
    case JOIN_NAME_TAKEN: /* a machine with the same name or address has joined meanwhile */
        stop_for_namesake(members, join_find_namesake(members, list));
        break;
    case JOIN_LEARNER_FAILED: /* etcd has exited before it got its vote */
        remove_failed_learner(members, source);
        break;
    case JOIN_NEEDS_STORE: /* the learner gets its vote only when the node has caught up */
        allow_store_download(members, list);
        break;
    case JOIN_PROMOTING:
        seek_promotion(members, source, list);
        break;
    case JOIN_DAMAGED: /* etcd is down, and its data is damaged */
        remove_damaged_member(members, source);
        break;
    case JOIN_DIVERGED: /* a majority of the voters has other data */
        stop_diverged_etcd(members);
        break;
    case JOIN_UNRESPONSIVE: /* other members respond, but this machine's does not */
        note_unresponsive_etcd(members, list);
        break;
    case JOIN_UNVERIFIED: /* its data is not known to agree with that of the others */
        withhold_readiness(members, list);
        break;
    case JOIN_VOTING: /* all is well */
        allow_readiness(members, list);
        break;
    }
    return JOIN_IDLE;
}

static void take_steps(struct members *members, enum join_state state, struct join_findings *found)
{
    while (state != JOIN_IDLE)
        state = take_step(members, state, found);
}

static enum join_source classify_source(struct members *members, const struct contact *source)
{
    if (strcmp(source->url, members->nearest[0]) != 0)
        return JOIN_FROM_OTHER;
    if (corruption_check_is_verified(members, source->url))
        return JOIN_FROM_VERIFIED_CHILD;
    return JOIN_FROM_UNVERIFIED_CHILD;
}

/* Returns the state of this machine's member of etcd, by the list of members that this round has
 * read. If the list has that member, this first saves the list, and compares the data of its voters
 * to find a damaged one. */
static enum join_state accept_list(struct members *members, const struct join_findings *found)
{
    struct membership *membership = &members->membership;
    const struct member_list *list = &found->list;
    if (found->source == NULL)
        return JOIN_WITHOUT_LIST;

    /* This list is not saved: the old one has to tell whether the member was a voter. */
    if (member_list_find(list, membership->own_id) == NULL) {
        atomic_store(&members->has_vote, false);
        return join_state_of_unlisted(members, list);
    }

    /* Save the list, so that the node finds its peers after a restart. */
    if (members->is_unsaved || memcmp(&membership->list, list, sizeof *list) != 0) {
        memcpy(&membership->list, list, sizeof *list);
        (void)save_membership(members); /* an older list still has most addresses */
    }

    corruption_check_run(members, list);
    /* Count the rounds in a row in which a majority has other data than this member. Once they
     * agree, a later dispute may again restart it as the leader. */
    members->diverged_rounds =
        members->agreement == AGREEMENT_DIVERGED ? members->diverged_rounds + 1 : 0;
    if (members->agreement == AGREEMENT_FOUND)
        members->has_yielded_lead = false;
    return join_state_of_listed(members, list, classify_source(members, found->source));
}

struct contact *join_run_round(struct members *members)
{
    struct join_findings found = {0};

    /* First see that a child runs. Without etcd's data, that means to join or create a cluster. */
    if (child_process_has_exited(&members->child))
        reap_child(members);
    if (join_start_is_due(members, monotonic_ms())) {
        const bool has_data = etcd_dir_has_data(&members->etcd_dir);
        take_steps(members, join_state_without_child(members, has_data), &found);
    }

    /* Then, if this machine has a member, act on what the cluster's list says about it. */
    if (members->child.pid == 0 && members->membership.own_id == 0)
        return NULL;
    found.source = probe_list(members, &found.list);
    const enum join_state state = accept_list(members, &found);

    /* The node must know this before it gets etcd's addresses, or it would turn to the others. */
    const bool is_silent = state == JOIN_UNRESPONSIVE || state == JOIN_WITHOUT_LIST;
    atomic_store(&members->is_catching_up, is_silent && join_was_voter(members) &&
                                               join_child_makes_progress(members, monotonic_ms()));
    take_steps(members, state, &found);
    return found.source;
}
