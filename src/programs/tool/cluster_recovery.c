/* Nodes are identified by their names, since all their addresses may have changed. */
#include "programs/tool/cluster_recovery.h"

#include <stdio.h>

#include "engine/core/options.h"
#include "engine/replica/api.h"
#include "programs/common/print_line.h"
#include "service/config/managed_token_list.h"

/* Positions */

enum varve_status cluster_recovery_read_position(const char *path,
                                                 struct store_position *ret_position,
                                                 struct varve_error *ret_error)
{
    struct varve_options options;
    struct varve_db *db = NULL;
    varve_options_init(&options);
    options.create_if_missing = false;
    options_allow_replica(&options); /* accept the store of a node too */
    RETURN_UNLESS_OK(varve_open(path, &options, &db, ret_error));

    struct varve_stats stats;
    varve_stats_read(db, &stats);
    *ret_position = (struct store_position){stats.history, stats.revision,
                                            .is_replica = varve_replica_position(db, NULL, NULL)};

    const enum varve_status status = varve_close(db);
    if (status != VARVE_OK)
        return error_set(ret_error, status, "cannot close the store: %s", status_reason(status));
    return VARVE_OK;
}

struct store_position cluster_recovery_position_of(const struct host_answer *answer)
{
    const json_int_t revision = json_integer_value(json_object_get(answer->view, "revision"));
    return (struct store_position){tree_id_at(answer->view, "history"), (uint64_t)revision, true};
}

/* Asking */

static const json_t *etcd_field(const struct host_answer *answer, const char *name)
{
    return json_object_get(json_object_get(answer->view, "etcd"), name);
}

/* True if the host that gave `answer` is in the cluster that is to be replaced. If this machine has
 * lost etcd's folder, it does not know that cluster's id, so any cluster counts. */
static bool is_in_old_cluster(const struct cluster_recovery *recovery,
                              const struct host_answer *answer)
{
    const uint64_t cluster_id = recovery->list->cluster_id;
    return answer->cluster_id != 0 && (cluster_id == 0 || answer->cluster_id == cluster_id);
}

/* Records a member's name, and adds its host to those that will be asked, unless it is this
 * machine. Returns false if memory is short. */
static bool add_member(struct cluster_recovery *recovery, const char *name, const char *peer_url)
{
    struct cluster_member member = {0};
    struct host host;
    snprintf(member.peer_url, sizeof member.peer_url, "%s", peer_url);
    if (strcmp(name, recovery->own_name) != 0 && host_of_member(&member, &host))
        hosts_add(&recovery->hosts, &host);

    /* A member without a name has never started. */
    return name[0] == '\0' || json_object_set_new(recovery->names, name, json_null()) == 0;
}

/* Asks one host for its view of the cluster, and adds the members that it lists to `recovery`. The
 * answer stays zeroed if the host is off, or turns out to be this machine. */
static enum varve_status ask_host(struct cluster_recovery *recovery, const struct host *host,
                                  struct host_answer *ret_answer, struct varve_error *ret_error)
{
    struct varve_error error = {0};
    const enum varve_status status = host_ask(recovery->options, host, NULL, ret_answer, &error);
    if (status == VARVE_UNREACHABLE && !ret_answer->is_distrusted)
        return VARVE_OK; /* nothing responds there, not even with a wrong certificate */

    /* The host is running. If it has moved, its certificate is still for its earlier address. */
    if (status != VARVE_OK && host_ask_moved(recovery->options, host, ret_answer) != VARVE_OK)
        return error_set(ret_error, VARVE_INVALID,
                         "%s is running, but it and this machine cannot authenticate each other; "
                         "compare their secrets: %s",
                         host->name, error.text);

    const bool is_this_machine =
        strcmp(tree_text_at(ret_answer->view, "node"), recovery->own_name) == 0;
    if (is_this_machine) {
        json_decref(ret_answer->view);
        *ret_answer = (struct host_answer){0};
    }
    if (!is_in_old_cluster(recovery, ret_answer))
        return VARVE_OK;

    /* The host may know members that have joined while this machine was off. */
    const json_t *members = etcd_field(ret_answer, "members");
    for (size_t i = 0; i < json_array_size(members); i++) {
        const json_t *member = json_array_get(members, i);
        if (!add_member(recovery, tree_text_at(member, "name"), tree_text_at(member, "peer_url")))
            return error_no_memory(ret_error);
    }
    return VARVE_OK;
}

enum varve_status cluster_recovery_ask(struct cluster_recovery *recovery,
                                       struct varve_error *ret_error)
{
    const struct member_list *list = recovery->list;
    recovery->names = json_object();
    for (size_t i = 0; i < list->count; i++) {
        if (!add_member(recovery, list->at[i].name, list->at[i].peer_url))
            return error_no_memory(ret_error);
    }

    /* ask_host appends the hosts that it learns of, so those are asked too. */
    for (size_t i = 0; i < recovery->hosts.count; i++)
        RETURN_UNLESS_OK(
            ask_host(recovery, &recovery->hosts.at[i], &recovery->answers[i], ret_error));
    return VARVE_OK;
}

void cluster_recovery_deinit(struct cluster_recovery *recovery)
{
    for (size_t i = 0; i < recovery->hosts.count; i++)
        json_decref(recovery->answers[i].view);
    json_decref(recovery->names);
}

/* Deciding */

/* True if, by a node's answer, its cluster has a quorum or may soon have one. A majority of voters
 * that are up counts even without a leader, because they may be about to elect one. */
static bool may_have_quorum(const struct host_answer *answer)
{
    const json_t *members = etcd_field(answer, "members");
    size_t voters = 0, down = 0;
    for (size_t i = 0; i < json_array_size(members); i++) {
        const json_t *member = json_array_get(members, i);
        if (!json_is_true(json_object_get(member, "votes")))
            continue;
        voters++;
        if (strcmp(tree_text_at(member, "state"), "down") == 0)
            down++;
    }

    /* No voters means that nothing is known: a node shows no members until it has asked them. */
    return voters == 0 || 2 * down < voters || json_is_true(etcd_field(answer, "has_quorum"));
}

enum varve_status cluster_recovery_check_quorum(const struct cluster_recovery *recovery,
                                                bool must_be_off, struct varve_error *ret_error)
{
    for (size_t i = 0; i < recovery->hosts.count; i++) {
        const struct host_answer *answer = &recovery->answers[i];
        const bool is_obstacle =
            is_in_old_cluster(recovery, answer) && (must_be_off || may_have_quorum(answer));
        if (!is_obstacle)
            continue;

        /* A node without a quorum may just have started, and not yet know that the others are gone.
         * Waiting is then enough. */
        const bool is_certain = must_be_off || json_is_true(etcd_field(answer, "has_quorum"));
        return error_set(ret_error, VARVE_INVALID,
                         "node %s is running, and the current cluster may still have a quorum; %s",
                         tree_text_at(answer->view, "node"),
                         is_certain
                             ? "to replace that cluster, first stop all other nodes (`systemctl "
                               "stop varved`, or their containers)"
                             : "it has no quorum right now, so try again in ten seconds");
    }
    return VARVE_OK;
}

/* Returns why the store of the node `name` cannot be compared with this machine's, which has the id
 * `history`. Returns NULL if it can: revisions are comparable within one history. */
static const char *why_incomparable(const struct cluster_recovery *recovery, const char *name,
                                    uint64_t history)
{
    const char *reason = "does not respond";
    for (size_t i = 0; i < recovery->hosts.count; i++) {
        const struct host_answer *answer = &recovery->answers[i];
        if (strcmp(tree_text_at(answer->view, "node"), name) != 0)
            continue;

        const uint64_t found = cluster_recovery_position_of(answer).history;
        if (found == history)
            return NULL;
        reason = found == 0 ? "has no open store"
                            : "is already in a new cluster, which this machine could join";
    }
    return reason;
}

/* Prints a warning for each store that cannot be compared, and returns whether there is any. */
static bool warn_of_unknown_stores(const struct cluster_recovery *recovery,
                                   const struct store_position *own)
{
    bool has_unknown = json_object_size(recovery->names) == 0;
    if (has_unknown)
        print_line(stderr, "varve-tool: warning: this machine has no list of the other nodes");

    for (void *at = json_object_iter(recovery->names); at != NULL;
         at = json_object_iter_next(recovery->names, at)) {
        const char *name = json_object_iter_key(at);
        const char *reason = why_incomparable(recovery, name, own->history);
        if (reason != NULL && strcmp(name, recovery->own_name) != 0) {
            print_line(stderr, "varve-tool: warning: node %s %s", name, reason);
            has_unknown = true;
        }
    }
    return has_unknown;
}

enum varve_status cluster_recovery_compare(const struct cluster_recovery *recovery,
                                           const struct store_position *own,
                                           struct varve_error *ret_error)
{
    const bool has_unknown = warn_of_unknown_stores(recovery, own);

    /* Find the host with the highest revision. Only those of the same history are comparable. */
    uint64_t highest = own->revision;
    size_t newest = 0;
    for (size_t i = 0; i < recovery->hosts.count; i++) {
        const struct store_position other = cluster_recovery_position_of(&recovery->answers[i]);
        if (other.history == own->history && other.revision > highest) {
            highest = other.revision;
            newest = i;
        }
    }

    if (highest > own->revision)
        return error_set(
            ret_error, VARVE_CONFLICT,
            "node %s at %s has a newer store, with revision %" PRIu64
            "; a cluster created from this store would lose the writes after revision %" PRIu64,
            tree_text_at(recovery->answers[newest].view, "node"), recovery->hosts.at[newest].name,
            highest, own->revision);
    if (has_unknown)
        return error_set(ret_error, VARVE_UNREACHABLE,
                         "acknowledged writes may be lost: this store ends at revision %" PRIu64
                         ", and other nodes may have later ones",
                         own->revision);

    /* Stores are synced once a second, so after a crash the last writes may be only in etcd's data,
     * which the new cluster does not use. */
    print_line(
        stdout,
        "No machine has a newer store than this one, at revision %" PRIu64
        ". If machines crashed or lost power, writes from their last few seconds may be lost.",
        own->revision);
    return VARVE_OK;
}

/* Tokens */

/* True if each other node that any list names has responded. False if no node is known at all. */
static bool have_all_responded(const struct cluster_recovery *recovery)
{
    for (void *at = json_object_iter(recovery->names); at != NULL;
         at = json_object_iter_next(recovery->names, at)) {
        const char *name = json_object_iter_key(at);
        bool has_responded = strcmp(name, recovery->own_name) == 0;
        for (size_t i = 0; i < recovery->hosts.count; i++)
            has_responded |= strcmp(tree_text_at(recovery->answers[i].view, "node"), name) == 0;
        if (!has_responded)
            return false;
    }
    return json_object_size(recovery->names) > 0;
}

enum varve_status cluster_recovery_take_tokens(const struct cluster_recovery *recovery,
                                               const char *cluster, const char *data_dir,
                                               struct varve_error *ret_error)
{
    const struct managed_file file = managed_file_locate(data_dir);
    struct buf own = {0};
    enum varve_status status = managed_file_read(&file, &own, ret_error);

    /* Find the list with the highest version. A damaged one has version 0, so it never wins. */
    struct varve_slice newest = buf_slice(&own);
    const char *source = NULL; /* the node that has `newest`; NULL: this one */
    for (size_t i = 0; i < recovery->hosts.count; i++) {
        const json_t *view = recovery->answers[i].view;
        const struct varve_slice text = varve_slice_str(tree_text_at(view, "token_list"));
        if (strcmp(tree_text_at(view, "cluster"), cluster) == 0 &&
            managed_list_version(text) > managed_list_version(newest)) {
            newest = text;
            source = tree_text_at(view, "node");
        }
    }

    if (status == VARVE_OK && source != NULL) {
        print_line(stdout, "Using the newer list of tokens from node %s.", source);
        status = managed_file_write(&file, newest, ret_error);
    }
    if (status == VARVE_OK && !have_all_responded(recovery))
        print_line(stderr,
                   "varve-tool: warning: a node that does not respond may have a newer list "
                   "of tokens, so revoked ones may be valid again; check `varve token ls`");
    buf_deinit(&own);
    return status;
}
