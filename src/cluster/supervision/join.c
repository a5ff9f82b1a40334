/*
 * The steps at every start; README.md has them. No step waits for the next: each round looks at the
 * folder and at a fresh list, and does the one thing that is due. So a crash or a timeout at any
 * point needs no handling of its own.
 */
#include "cluster/supervision/round.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/minmax.h"
#include "cluster/etcd/log.h"

#define START_PAUSE_MS_MIN 250u
#define START_PAUSE_MS_MAX 10000u
#define DAMAGED_EXITS_MIN 3u /* before etcd's data is replaced */
#define MISSED_LISTS_MIN 2u  /* before a vote counts as lost; one may be due to an election */
#define OUTVOTED_MIN 2u      /* before a member that runs counts as damaged */
#define WARN_EVERY_MS 15000u
#define WATCH_TIMEOUTS 2u /* times cluster_timeout, so 10 s by default */

/* What the node may wait for. /health shows these texts to anybody, so they name no machine. */
static const char waits_for_cluster[] =
    "this node waits for a cluster, and finds none at its hosts; start them and check their "
    "health, or run `varve-tool cluster join` with a node that runs";
static const char waits_for_creation[] =
    "this node waits for a cluster, and none of its hosts is in one; only for a new cluster, run "
    "`varve cluster init` at the first host";
static const char waits_for_secret[] =
    "this node and its hosts do not accept each other's certificates; check that the secret, the "
    "cluster's name and the hosts' names are the same as there";
static const char waits_for_quorum[] =
    "the cluster has no quorum; start its other machines, and check their health, disks and "
    "network; if most are lost or have new addresses, see cluster.md";
static const char waits_for_space[] =
    "this node cannot join, because its disk is too full; make room, and it continues by itself";
static const char etcd_lacks_space[] =
    "the disk of this node's etcd is full; make room on that disk, and etcd continues by itself";
static const char waits_for_learner[] = "another machine is joining, and etcd takes one at a time; "
                                        "wait, or stop that one if it is stuck";
static const char waits_for_vote[] =
    "this node's etcd does not vote, because it starts, hangs or does not reach the others; wait, "
    "since the node restarts it if that lasts";
static const char waits_for_replacement[] =
    "the data of this node's etcd is damaged; the node replaces it once the others have a quorum "
    "without it, so see that they run";
static const char waits_for_third_opinion[] =
    "this node's etcd has other data than the others that respond, and no majority says which is "
    "damaged; start the other machines, or see cluster.md";
static const char waits_for_namesake[] =
    "this node replaces an earlier one with its name or address, once it is sure that that is gone";
static const char waits_for_change[] =
    "this node waits until etcd accepts a change of its members, which needs all others to be up; "
    "if one is lost, run `varve cluster remove-node`";
static const char waits_to_be_reached[] =
    "the other nodes do not reach this one's etcd yet; check its peer_url, and that the two ports "
    "100 and 200 above that one's are open";
static const char waits_to_catch_up[] = "this node's etcd receives the log; wait";
static const char waits_for_child[] = "this node's etcd does not run; its server log says why";
static const char is_not_listed[] =
    "another machine does not list this one as a member; either this node was removed, or that "
    "machine was started from an old snapshot of its disk; see cluster.md";
static const char has_missed_creation[] =
    "the other machines have formed a new cluster, as after a restore, so only stale reads work; "
    "run `varve-tool cluster join` on this one";

/* Reporting */

static void wait_for(struct members *members, const char *reason, const char *format, ...)
    PRINTF_LIKE(3, 4);
static void wait_for(struct members *members, const char *reason, const char *format, ...)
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

    /* Most waits are over in seconds, and are no cause for a warning. */
    const bool is_new = reason != members->logged_reason;
    if (atomic_load(&members->stop_requested) ||
        (!is_new && monotonic_ms() < members->logged_ms + WARN_EVERY_MS))
        return;
    members->logged_reason = reason;
    members->logged_ms = monotonic_ms();
    log_write(&members->options.log, is_new ? VARVE_LOG_INFO : VARVE_LOG_WARNING, "%s",
              members->view.problem);
}

static void wait_for_contact(struct members *members, const char *reason,
                             const struct contact *contact)
{
    wait_for(members, reason, "%s: %s", contact->url, contact->channel.error);
}

static void stop_waiting(struct members *members)
{
    mutex_lock(&members->mu.lock);
    members->mu.reason = members->logged_reason = NULL;
    mutex_unlock(&members->mu.lock);
    members->view.problem[0] = '\0';
}

/* True while the reason for the child's last exit should stay on show. What goes wrong during the
 * short life of the next child would only mislead. */
static bool is_child_failing(const struct members *members)
{
    return members->child.pid == 0 ||
           (members->has_exited &&
            monotonic_ms() < members->started_ms + members->options.timeout_ms);
}

static void end(struct members *members, enum varve_status status, const char *format, ...)
    PRINTF_LIKE(3, 4);
static void end(struct members *members, enum varve_status status, const char *format, ...)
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

static bool save(struct members *members)
{
    struct varve_error error = {0};
    members->is_unsaved = folder_write(&members->folder, &members->membership, &error) != VARVE_OK;
    if (members->is_unsaved)
        wait_for(members, waits_for_child, "%s: %s", error.path, error.text);
    return !members->is_unsaved;
}

static void pause_starts(struct members *members)
{
    const uint64_t now_ms = monotonic_ms();
    if (now_ms > members->started_ms + ROUND_STEADY_MS)
        members->start_pause_ms = 0;
    members->start_due_ms = now_ms + members->start_pause_ms;
    members->start_pause_ms =
        min_u64(max_u64(2 * members->start_pause_ms, START_PAUSE_MS_MIN), START_PAUSE_MS_MAX);
}

/* Only with `is_new` can etcd begin a cluster, so one whose data is lost never does. */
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
                                          .data_path = members->folder.data_path,
                                          .node = &members->options,
                                          .own = &members->own,
                                          .initial_cluster = (const char *)initial.data,
                                          .is_new = is_new};
    members->started_ms = monotonic_ms();
    agreement_forget_own(members); /* its data may have changed on the disk */
    members->outvoted = 0;
    status = status == VARVE_OK ? child_start(&members->child, &options, &error)
                                : error_no_memory(&error);
    buf_deinit(&initial);
    if (status != VARVE_OK) {
        wait_for(members, waits_for_child, "%s: %s", error.path, error.text);
        pause_starts(members);
    }
}

/* False only if the saved list shows the own member as a learner. */
static bool was_voter(const struct members *members)
{
    const struct cluster_member *own =
        member_list_find(&members->membership.list, members->membership.own_id);
    return own == NULL || !own->is_learner;
}

static void note_exit(struct members *members)
{
    child_stop(&members->child);
    atomic_store(&members->has_vote, false);
    members->has_exited = true;
    members->view.restarts++;
    log_write(&members->options.log, VARVE_LOG_WARNING, "etcd has exited; its last output: %s",
              members->child.last_words[0] != '\0' ? members->child.last_words : "none");

    /* On a full disk, etcd also fails in ways that look like damage. */
    const enum child_failure failure =
        space_is_short(members) ? CHILD_LACKS_SPACE : members->child.failure;
    if (failure != CHILD_DAMAGED || monotonic_ms() > members->started_ms + ROUND_STEADY_MS)
        members->damaged_exits = 0;
    if (failure == CHILD_DAMAGED && was_voter(members))
        members->damaged_exits++;

    const char *reason =
        members->damaged_exits >= DAMAGED_EXITS_MIN ? waits_for_replacement : waits_for_child;
    wait_for(members, failure == CHILD_LACKS_SPACE ? etcd_lacks_space : reason, "%s: %s",
             members->folder.path, members->child.last_words);
    pause_starts(members);
}

static void set_member(struct members *members, bool is_member)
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

/* Makes way for a new member. The saved list stays, since it says where the others are. */
static bool forget_member(struct members *members)
{
    struct membership *membership = &members->membership;
    struct varve_error error = {0};
    const enum varve_status status = was_voter(members)
                                         ? folder_put_data_aside(&members->folder, &error)
                                         : folder_discard_data(&members->folder, &error);
    if (status != VARVE_OK) {
        wait_for(members, waits_for_child, "%s: %s", error.path, error.text);
        return false;
    }

    if (membership->own_id != 0 || membership->is_founder) {
        membership->own_id = membership->list.cluster_id = 0;
        membership->is_founder = false;
        members->damaged_exits = members->missed_lists = 0;
        set_member(members, false);
    }
    return true;
}

static bool has_space(struct members *members, struct contact *source, bool needs_store)
{
    struct varve_error error = {0};
    if (space_check(members, source, needs_store, &error) == VARVE_OK)
        return true;
    wait_for(members, waits_for_space, "%s: %s", error.path, error.text);
    return false;
}

/* A machine without etcd's data */

/* Asks a host's etcd for its members, which succeeds only if that etcd has a quorum. */
static bool ask_for_members(struct contact *contact, struct member_list *ret_list)
{
    const uint64_t until_ms = monotonic_ms() + ROUND_CALL_MS;
    return contact_is_open(contact) &&
           contact_note(contact, admin_list(&contact->channel, until_ms, ret_list));
}

/* Returns what a node has to wait for after ask_for_members has failed. */
static const char *explain_failure(struct contact *contact)
{
    if (admin_lacks_leader(&contact->channel))
        return waits_for_quorum;
    return host_error_is_distrust(contact->channel.error) ? waits_for_secret : waits_for_cluster;
}

/* True if no machine knows of a cluster. A silent etcd does not show that: it may be slow, or have
 * a full disk. */
static bool is_cluster_new(struct members *members, const struct hosts *hosts)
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

/* Asks all hosts. Returns the contact of one that has a quorum, or NULL. */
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

        if (!ask_for_members(contact, &list)) {
            /* Keep the first specific reason. A host that is off gives only the general one. */
            if (reason == waits_for_cluster) {
                failed = contact;
                reason = explain_failure(contact);
            }
        } else if (source == NULL) {
            source = contact;
            *ret_list = list;
        } else if (list.cluster_id != ret_list->cluster_id) {
            end(members, VARVE_INVALID,
                "%s and %s belong to two different clusters; stop the machines of the wrong one, "
                "or take them out of cluster_join",
                source->address.host, contact->address.host);
            return NULL;
        }
    }

    if (source != NULL)
        return source;

    if (reason == waits_for_cluster && is_cluster_new(members, &hosts))
        reason = waits_for_creation;
    if (failed == NULL)
        wait_for(members, reason, "cluster_join names no other host");
    else if (reason == waits_for_quorum) /* this machine's vote may be lost permanently */
        wait_for(members, reason,
                 "%s has no leader; only if most machines have lost their data, "
                 "run `varve-tool cluster init --again` on one that has not",
                 failed->url);
    else
        wait_for_contact(members, reason, failed);
    return NULL;
}

static bool has_own_address(const struct members *members, const struct cluster_member *member)
{
    struct host host;
    return host_of_member(member, &host) && host_equals(&host, &members->own);
}

static const struct cluster_member *find_namesake(const struct members *members,
                                                  const struct member_list *list)
{
    for (const struct cluster_member *one = list->at; one < list->at + list->count; one++) {
        if (one->id != members->membership.own_id &&
            (strcmp(one->name, members->options.node_name) == 0 || has_own_address(members, one)))
            return one;
    }
    return NULL;
}

/* Counts the changes of a node's record. They show a node that only the others can reach. */
static bool watch_record(struct contact *source, const char *name, struct suspect *suspect)
{
    struct log_nodes *nodes = malloc(sizeof *nodes);
    const bool is_read =
        nodes != NULL &&
        contact_note(source,
                     log_read_nodes(&source->channel, monotonic_ms() + ROUND_CALL_MS, nodes));
    for (size_t i = 0; is_read && i < nodes->count; i++) {
        const struct log_node *node = &nodes->at[i];
        if (strcmp(node->listed.name, name) != 0)
            continue;
        if (suspect->record_revision != 0 && suspect->record_revision != node->revision)
            suspect->record_changes++;
        suspect->record_revision = node->revision;
    }
    free(nodes);
    return is_read;
}

static void end_for_namesake(struct members *members, const struct cluster_member *namesake)
{
    struct host host = {0};
    (void)host_of_member(namesake, &host); /* it is only for the text */
    end(members, VARVE_INVALID,
        "the node %s at %s:%u is running, and has the same name or address as this one; give this "
        "one another, or stop that one",
        namesake->name, host.name, host.port);
}

static void replace_namesake(struct members *members, struct contact *source,
                             const struct cluster_member *namesake)
{
    struct suspect *suspect = &members->namesake;
    if (suspect->id != namesake->id)
        *suspect = (struct suspect){namesake->id, monotonic_ms()};

    /* The last entry of a dead node may still arrive, so one change proves nothing. */
    const bool is_watched = watch_record(source, namesake->name, suspect);
    if (probe_is_alive(members, namesake) || suspect->record_changes >= 2) {
        end_for_namesake(members, namesake);
        return;
    }

    /* A learner at this address is this machine's own, from before a crash. */
    const bool is_own = namesake->is_learner && has_own_address(members, namesake);
    const uint64_t watch_ms = is_own ? 0 : WATCH_TIMEOUTS * members->options.timeout_ms;
    if (!is_watched || monotonic_ms() < suspect->since_ms + watch_ms) {
        wait_for(members, waits_for_namesake, "%s", namesake->peer_url);
        return;
    }

    if (contact_note(source,
                     admin_remove(&source->channel, namesake->id, monotonic_ms() + ROUND_CALL_MS)))
        log_write(&members->options.log, VARVE_LOG_INFO, "removed the earlier member at %s",
                  namesake->peer_url);
    else
        wait_for_contact(members, waits_for_change, source);
}

static void add_self(struct members *members, struct contact *source,
                     const struct member_list *list)
{
    for (const struct cluster_member *one = list->at; one < list->at + list->count; one++) {
        if (one->is_learner) {
            wait_for(members, waits_for_learner, "%s", one->peer_url);
            return;
        }
    }

    char url[CLUSTER_URL_BYTES];
    struct membership added = {0};
    if (!contact_note(source, admin_add_learner(
                                  &source->channel, host_url(&members->own, HOST_ETCD_PEER, url),
                                  monotonic_ms() + ROUND_CALL_MS, &added.own_id, &added.list))) {
        wait_for_contact(members, waits_for_change, source);
        return;
    }

    log_write(&members->options.log, VARVE_LOG_INFO, "joining etcd as the learner %" PRIx64,
              added.own_id);
    members->membership = added;
    members->has_exited = false;
    set_member(members, true);
    if (save(members))
        start_child(members, false);
    else
        pause_starts(members);
}

static void found_cluster(struct members *members)
{
    members->membership = (struct membership){.is_founder = true};
    if (!save(members))
        return;
    log_write(&members->options.log, VARVE_LOG_INFO, "creating the cluster %s",
              members->options.name);
    start_child(members, true);
    set_member(members, members->child.pid != 0);
}

/* The node would find this out too, but only when its member already has a vote. */
static bool has_history(struct members *members, struct contact *source, uint64_t history)
{
    Record__Origin *origin = NULL;
    uint64_t revision = 0;
    if (!contact_note(source, log_origin(&source->channel, NULL, (struct varve_slice){0},
                                         monotonic_ms() + ROUND_CALL_MS, &origin, &revision))) {
        wait_for_contact(members, waits_for_cluster, source);
        return false;
    }

    const bool is_same = origin->history == history;
    grpc_message_free(origin);
    if (!is_same)
        end(members, VARVE_INVALID,
            "this store belongs to another cluster; `varve-tool cluster join --again` puts it "
            "aside");
    return is_same;
}

static void become_member(struct members *members)
{
    mutex_lock(&members->mu.lock);
    const enum members_store store = members->mu.store;
    const uint64_t history = members->mu.history;
    const bool bootstrap = members->mu.bootstrap;
    mutex_unlock(&members->mu.lock);

    /* The wish of `init --again` is void if the store has been exchanged for a replica since. */
    const bool has_own_store = store == STORE_PLAIN || store == STORE_EMPTY;
    if (bootstrap || (members->membership.must_create && has_own_store)) {
        found_cluster(members);
        return;
    }

    struct member_list list;
    struct contact *source = store != STORE_UNKNOWN ? find_cluster(members, &list) : NULL;
    if (source == NULL) {
        members->namesake.id = 0; /* a record cannot change without a quorum, so watch anew */
        return;
    }

    if (store == STORE_REPLICA && !has_history(members, source, history))
        return;

    if (store == STORE_PLAIN) {
        end(members, VARVE_INVALID,
            "this store has data of its own, so it can create a cluster, but not join one; "
            "`varve-tool cluster join --again` puts it aside");
        return;
    }
    if (!has_space(members, source, store == STORE_EMPTY))
        return;

    const struct cluster_member *namesake = find_namesake(members, &list);
    if (namesake != NULL)
        replace_namesake(members, source, namesake);
    else
        add_self(members, source, &list);
}

static void end_as_copy(struct members *members, const struct cluster_member *own)
{
    end(members, VARVE_INVALID,
        "this machine is a copy of the running node %s; run `varve-tool cluster join --again`, "
        "with a --name and an --address of its own",
        own->name);
}

/* A clone would take the messages that are meant for its original, and then that node's name. No
 * child has run yet, so an etcd that has this member's id is the original. */
static bool is_copy(struct members *members)
{
    const struct membership *membership = &members->membership;
    const struct cluster_member *own = member_list_find(&membership->list, membership->own_id);
    if (members->started_ms != 0 || own == NULL || !probe_runs_member(members, own))
        return false;
    end_as_copy(members, own);
    return true;
}

void join_run_child(struct members *members)
{
    if (child_has_exited(&members->child))
        note_exit(members);
    if (members->child.pid != 0 || monotonic_ms() < members->start_due_ms)
        return;

    /* It needs nobody's consent: after a power outage of all machines, nobody could respond. */
    if (folder_has_data(&members->folder)) {
        if (!is_copy(members))
            start_child(members, false);
        return;
    }

    /* The running node would take itself for the namesake of its own voter. So it first removes
     * that member, as if the data were damaged. */
    if (members->is_admitted && members->membership.own_id != 0 && was_voter(members)) {
        members->damaged_exits = DAMAGED_EXITS_MIN;
        wait_for(members, waits_for_replacement, "%s has vanished", members->folder.data_path);
        return;
    }

    /* An id is worth nothing without the data. */
    if (forget_member(members))
        become_member(members);
}

/* A machine with etcd's data */

static void note_removal(struct members *members, const struct contact *source,
                         const struct member_list *list)
{
    const bool may_rejoin = !was_voter(members) || members->membership.is_replacing;
    atomic_store(&members->has_vote, false);

    /* The list may be from before this member joined, if its machine has gone back to a snapshot.
     * A member that was really removed hears that from its peers, and exits. */
    if (!may_rejoin && members->child.pid != 0) {
        wait_for(members, is_not_listed, "%s", source->url);
        return;
    }

    /* A namesake is this machine's successor, even if it is down at the moment. */
    if (!may_rejoin || find_namesake(members, list) != NULL) {
        end(members, VARVE_INVALID,
            "this node has been removed from its cluster; to add it again, run `varve-tool cluster "
            "join --again`, and to use its store alone, `varve-tool cluster leave`");
        return;
    }

    /* A learner that took too long begins again, and so does a member with damaged data. */
    child_stop(&members->child);
    (void)forget_member(members); /* the next round tries again */
}

/* Removes the own member, whose etcd is not running. The others can commit that only with a quorum
 * of their own. The data stays in place until a list shows that they have. */
static void replace_member(struct members *members, struct contact *source)
{
    /* Do not leave without being able to return. */
    mutex_lock(&members->mu.lock);
    const bool knows_store = members->mu.store != STORE_UNKNOWN;
    mutex_unlock(&members->mu.lock);
    if (!knows_store || !has_space(members, source, false))
        return;

    /* After a crash, this tells the removal from one by the operator. */
    members->membership.is_replacing = true;
    if (!save(members))
        return;

    const uint64_t own_id = members->membership.own_id;
    if (contact_note(source,
                     admin_remove(&source->channel, own_id, monotonic_ms() + ROUND_CALL_MS)))
        log_write(&members->options.log, VARVE_LOG_WARNING,
                  "removed the damaged member %" PRIx64 "; its data is put aside in %s, and this "
                  "node joins as a new member",
                  own_id, members->folder.path);
    else
        wait_for_contact(members, waits_for_replacement, source);
}

static void move_member(struct members *members, struct contact *source,
                        const struct cluster_member *own, const char *peer_url)
{
    if (probe_is_alive(members, own))
        end_as_copy(members, own);
    else if (contact_note(source, admin_move(&source->channel, own->id, peer_url,
                                             monotonic_ms() + ROUND_CALL_MS)))
        log_write(&members->options.log, VARVE_LOG_INFO, "moved this member from %s to %s",
                  own->peer_url, peer_url);
    else
        wait_for_contact(members, waits_for_change, source);
}

/* etcd would promote a learner that only reaches the others, and then two such members could not
 * talk to each other. So a voter's node is asked whether it reaches this one. */
static bool is_reached(struct members *members, const struct member_list *list)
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

/* Gives the node the addresses of the voters, and thereby lets it claim its name. */
static void admit(struct members *members, const struct member_list *list, bool is_voter)
{
    if (is_voter || !members->is_admitted)
        atomic_store(&members->is_newcomer, !is_voter);
    members->is_admitted = true;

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
    members->mu.view.own_id = members->membership.own_id; /* a founder has only just learnt it */
    mutex_unlock(&members->mu.lock);
}

/* One voter more raises the quorum if their number is odd: from 1 to 2, or from 2 to 3. */
static bool raises_quorum(const struct member_list *list)
{
    size_t voters = 0;
    for (size_t i = 0; i < list->count; i++)
        voters += list->at[i].is_learner ? 0 : 1;
    return voters % 2 == 1;
}

/* Every member but the founder gets its vote here, and nowhere else. */
static void seek_promotion(struct members *members, struct contact *source,
                           const struct member_list *list)
{
    const uint64_t own_id = members->membership.own_id;
    const struct cluster_member *namesake = find_namesake(members, list);

    /* Two machines with one name have joined at the same time. */
    if (namesake != NULL) {
        end_for_namesake(members, namesake);
        return;
    }

    /* Its data may be incomplete. It is put aside only once the list lacks the member, because an
     * earlier request for promotion may still take effect. A failure is tried again. */
    if (members->has_exited) {
        contact_note(source,
                     admin_remove(&source->channel, own_id, monotonic_ms() + ROUND_CALL_MS));
        return;
    }

    /* A vote that raises the quorum makes the others depend on this machine. So its node first
     * fetches the store, and meanwhile says itself what it waits for. */
    const bool must_fetch = raises_quorum(list) && !atomic_load(&members->is_node_fit);
    if (must_fetch && (members->is_admitted || is_reached(members, list))) {
        admit(members, list, false);
        stop_waiting(members);
        return;
    }

    /* The others cannot reach an etcd that is still starting, whatever the firewall does. */
    if (must_fetch || !is_reached(members, list)) {
        const bool is_starting = probe_own_state(members) != MEMBER_LEARNER &&
                                 monotonic_ms() < members->started_ms + members->options.timeout_ms;
        wait_for(members, is_starting ? waits_to_catch_up : waits_to_be_reached, "%s",
                 member_list_find(list, own_id)->peer_url);
        return;
    }

    if (!contact_note(source,
                      admin_promote(&source->channel, own_id, monotonic_ms() + ROUND_CALL_MS)))
        wait_for_contact(members, waits_to_catch_up, source);
}

/* The own etcd is asked for the list first. If it gives one, it is part of a quorum. */
static void check_vote(struct members *members, const struct contact *source)
{
    if (strcmp(source->url, members->nearest[0]) != 0) {
        if (++members->missed_lists >= MISSED_LISTS_MIN)
            atomic_store(&members->has_vote, false);
        if (!atomic_load(&members->has_vote) && !is_child_failing(members))
            wait_for(members, waits_for_vote, "%s", members->nearest[0]);
        return;
    }

    /* The damage has passed before the others could remove this member. */
    if (members->membership.is_replacing) {
        members->membership.is_replacing = false;
        (void)save(members); /* the next round tries again */
    }

    members->missed_lists = 0;
    atomic_store(&members->has_vote, true);
    if (!members->is_unsaved)
        stop_waiting(members);
}

/* Stops the own member, which a majority contradicts, so that the next round replaces it. */
static void stop_outvoted_child(struct members *members)
{
    log_write(&members->options.log, VARVE_LOG_WARNING,
              "this node's etcd has other data than a majority of the members; stopping it");
    atomic_store(&members->has_vote, false);
    child_stop(&members->child);
    members->damaged_exits = DAMAGED_EXITS_MIN;
    members->start_due_ms = monotonic_ms() + START_PAUSE_MS_MAX;
    wait_for(members, waits_for_replacement, "%s", members->folder.path);
}

/* Keeps the node from being ready while its own member runs, but is not verified. */
static void await_verification(struct members *members, enum agreement agreement)
{
    members->missed_lists = 0;
    atomic_store(&members->has_vote, false);
    wait_for(members, agreement == AGREEMENT_DISPUTED ? waits_for_third_opinion : waits_for_vote,
             "%s", members->nearest[0]);

    /* A leader sends its database to a member that is far behind, and the damage would then have
     * the majority. A restart hands the lead to another member. */
    if (agreement == AGREEMENT_DISPUTED && probe_own_state(members) == MEMBER_LEADER &&
        !members->has_yielded_lead) {
        members->has_yielded_lead = true;
        child_stop(&members->child);
    }
}

/* No member has a quorum, so there is no list. This reports the most likely cause. */
static void explain_missing_list(struct members *members)
{
    const struct members_view *view = &members->view;
    const struct contact *distrust = probe_find_distrust(members);

    /* A missing quorum is reported only after a timeout, since etcd needs time to start and to
     * elect a leader. */
    if (view->foreign_count > 0)
        wait_for(members, has_missed_creation, "%s", view->foreign_url);
    else if (distrust != NULL)
        wait_for_contact(members, waits_for_secret, distrust);
    else if (space_is_short(members))
        wait_for(members, etcd_lacks_space, "%s", members->folder.path);
    else if (members->child.pid != 0 && view->count > 0 && view->healthy_voters == 0 &&
             monotonic_ms() > members->started_ms + members->options.timeout_ms)
        wait_for_contact(members, waits_for_quorum, contact_open(members, members->nearest[0]));
}

void join_follow_list(struct members *members, struct contact *source,
                      const struct member_list *list)
{
    struct membership *membership = &members->membership;
    if (source == NULL) {
        members->missed_lists = 0;
        explain_missing_list(members);
        return;
    }

    /* A node that the list lacks may have been removed. */
    const struct cluster_member *own = member_list_find(list, membership->own_id);
    if (own == NULL) {
        note_removal(members, source, list);
        return;
    }

    /* Save the list, so that the node finds its peers after a restart. */
    if (members->is_unsaved || memcmp(&membership->list, list, sizeof *list) != 0) {
        memcpy(&membership->list, list, sizeof *list);
        (void)save(members); /* an older list still has most addresses */
    }

    const enum agreement agreement = agreement_check(members, list);
    members->outvoted = agreement == AGREEMENT_OUTVOTED ? members->outvoted + 1 : 0;
    if (agreement == AGREEMENT_FOUND)
        members->has_yielded_lead = false;

    /* Take one step in each round: correct the own address, become a voter, then serve. */
    char peer_url[CLUSTER_URL_BYTES];
    if (strcmp(own->peer_url, host_url(&members->own, HOST_ETCD_PEER, peer_url)) != 0) {
        move_member(members, source, own, peer_url);
    } else if (own->is_learner) {
        seek_promotion(members, source, list);
    } else if (members->damaged_exits >= DAMAGED_EXITS_MIN && members->child.pid == 0) {
        replace_member(members, source);
    } else if (members->outvoted >= OUTVOTED_MIN) {
        stop_outvoted_child(members);
    } else {
        admit(members, list, true);
        if (strcmp(source->url, members->nearest[0]) == 0 &&
            !agreement_is_verified(members, source->url))
            await_verification(members, agreement);
        else
            check_vote(members, source);
    }
}
