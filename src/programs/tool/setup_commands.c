/*
 * varve-tool secure, and cluster init, join and leave. They check what they can before they change
 * anything, write the settings, restart varved, and wait. varved itself does the joining. Without
 * systemd they only prepare the data of a stopped varved.
 */
#include "programs/tool/setup_commands.h"

#include <ctype.h>
#include <libgen.h>
#include <stdio.h>
#include <unistd.h>

#include "base/text/shell_quote.h"
#include "cluster/transfer/peer_checkpoints.h"
#include "engine/replica/api.h"
#include "format/filename.h"
#include "os/env.h"
#include "programs/common/print_line.h"
#include "programs/tool/cluster_recovery.h"
#include "programs/tool/replace_check.h"
#include "service/config/managed_token_list.h"

/* Data */

enum varve_status setup_leave_store(const char *path, struct varve_error *ret_error)
{
    /* etcd's folder has the store's name with a suffix, so the path must end with that name. */
    char copy[PATH_MAX];
    snprintf(copy, sizeof copy, "%s", path);
    if (strcmp(basename(copy), ".") == 0 || strcmp(basename(copy), "..") == 0)
        return error_set_path(ret_error, VARVE_INVALID, path,
                              "specify a path that ends with the name of the store's directory");

    /* Check etcd's folder first, so that the store stays unchanged if that cannot be cleared. */
    RETURN_UNLESS_OK(local_service_check_etcd(path, ret_error));
    RETURN_UNLESS_OK(varve_replica_leave(path, ret_error));

    const enum varve_status status = checkpoints_clear(path);
    if (status != VARVE_OK)
        return error_set_path(ret_error, status, path, "cannot remove its checkpoint directory: %s",
                              status_reason(status));
    return local_service_clear_etcd(path, ret_error);
}

/* Stops varved, turns its store into one that belongs to no cluster, and puts etcd's data aside. */
static enum varve_status stop_and_leave(struct setup_job *job)
{
    const char *path = job->service.config.data_dir;
    RETURN_UNLESS_OK(local_service_stop(&job->service, &job->error));
    const enum varve_status status = setup_leave_store(path, &job->error);
    job->has_changed_store = true;

    /* The store belongs to no cluster, as after an earlier run, or there is no store. */
    if (status == VARVE_INVALID || status == VARVE_NOT_FOUND)
        return local_service_clear_etcd(path, &job->error);
    return status;
}

#define MOUNT_ADVICE "see \"If the store is a mount point\" in cluster-recovery.md"

/* Puts the store of the stopped varved aside, and moves the new folder into its place. */
static enum varve_status replace_store(struct setup_job *job)
{
    RETURN_UNLESS_OK(held_store_replace(&job->store, &job->error));
    job->has_changed_store = true;
    return VARVE_OK;
}

/* Asks another member of this machine's cluster, and returns whether it still lists this machine.
 * A member that does not respond counts as a no. But it may only be cut off, so the operator gets a
 * warning. */
static bool lists_this_machine(struct setup_job *job, const struct cluster_member *member)
{
    struct host host;
    struct host_answer answer;
    if (member->id == job->membership.own_id || !host_of_member(member, &host))
        return false;
    if (host_ask(&job->options, &host, NULL, &answer, NULL) != VARVE_OK) {
        print_line(stderr, "varve-tool: warning: node %s does not respond; assuming that it is off",
                   member->name);
        return false;
    }

    const bool lists_it = host_answer_member_state(&answer, job->membership.own_id) != NULL;
    json_decref(answer.view);
    return lists_it && answer.cluster_id == job->membership.list.cluster_id;
}

/* Refuses if another member still lists this machine. The others could lose their quorum if it left
 * without being removed first. */
static enum varve_status check_may_leave(struct setup_job *job)
{
    const struct member_list *list = &job->membership.list;
    for (size_t i = 0; i < list->count; i++) {
        if (lists_this_machine(job, &list->at[i]))
            return REFUSE(job,
                          "node %s still lists this machine as a member; first run `varve cluster "
                          "remove-node` for this machine or for all other nodes",
                          list->at[i].name);
    }
    return VARVE_OK;
}

/* Asks a yes-or-no question. Without a terminal, the answer is no. */
static bool ask_operator(const char *question)
{
    char line[16] = "";
    if (!isatty(STDIN_FILENO))
        return false;
    fprintf(stderr, "%s [y/N] ", question);
    return fgets(line, sizeof line, stdin) != NULL && tolower((unsigned char)line[0]) == 'y';
}

/* init */

/* Restores the backup that --from names into a new folder. Only if that succeeds does it stop
 * varved, replace the store with that folder, and put etcd's data aside. */
static enum varve_status restore_store(struct setup_job *job)
{
    /* After the loss of all volumes there is no store, and a node creates none while it waits for
     * its cluster. Under systemd, the unit creates the folder. */
    if (!job->service.has_unit)
        RETURN_UNLESS_OK(local_service_ensure_folder(job->service.config.data_dir, &job->error));

    RETURN_UNLESS_OK(held_store_open(&job->store, job->service.config.data_dir, &job->error));
    RETURN_UNLESS_OK(held_store_make_new(&job->store, MOUNT_ADVICE, &job->error));
    print_line(stdout, "The new cluster will contain only the restored data, so later writes are "
                       "lost. Nodes that do not respond must stay off until they have joined it.");

    /* Run `varve-tool restore`. Our last four flags, from --until on, are its first four. Its other
     * three fall on the unused values behind ours, and so are unset. */
    static_assert(CLUSTER_FLAG_COUNT + 3 <= TOOL_FLAGS_MAX, "restore reads three more values");
    char *operands[] = {(char *)TEXT_OF(job, FROM), job->store.new_path, NULL};
    struct flag_value values[TOOL_FLAGS_MAX];
    memcpy(values, job->values, sizeof values);
    struct flag_value *above = &values[CLUSTER_FLAG_ABOVE];
    above->number =
        replace_choose_above(job->store.env, job->service.config.data_dir, above->number);
    if (tool_restore_for_cluster(operands, &values[CLUSTER_FLAG_UNTIL], job->settings.cluster) !=
        TOOL_OK)
        return REFUSE(job, "nothing was changed");

    RETURN_UNLESS_OK(local_service_stop(&job->service, &job->error));
    RETURN_UNLESS_OK(replace_store(job));
    return local_service_clear_etcd(job->service.config.data_dir, &job->error);
}

/* Finds the history and the revision of this machine's store. If varved has the store open, this
 * asks varved instead of stopping it, so that the command can still refuse without any effect. */
static enum varve_status read_own_position(struct setup_job *job,
                                           struct store_position *ret_position)
{
    enum varve_status status =
        cluster_recovery_read_position(job->service.config.data_dir, ret_position, &job->error);
    if (status == VARVE_NOT_FOUND)
        return REFUSE(job, "this machine has no store, so the new cluster would be empty; run this "
                           "on a machine that has one, or restore a backup with --from");
    if (status != VARVE_LOCKED)
        return status;

    /* varved is running. If it is a single server, the caller's zeroed position is right: its store
     * is no replica. */
    if (!config_is_node(&job->service.config))
        return VARVE_OK;

    struct host host = setup_local_host(job);
    struct host_answer answer;
    host.port = job->service.config.listen_port; /* it still runs with the old settings */
    status = host_ask(&job->options, &host, NULL, &answer, NULL);
    *ret_position = cluster_recovery_position_of(&answer);
    json_decref(answer.view);
    if (status != VARVE_OK || ret_position->history == 0)
        return REFUSE(
            job,
            "cannot get the store's revision from varved; stop varved and run this command again");
    return VARVE_OK;
}

/* Checks that no other node has a newer store than this machine, since a new cluster from this
 * store would lose writes otherwise. The operator can accept that loss. */
static enum varve_status check_is_newest(struct setup_job *job,
                                         const struct cluster_recovery *recovery)
{
    struct store_position own = {0};
    RETURN_UNLESS_OK(read_own_position(job, &own));

    /* There is nobody to compare with: this is a single server, or has left in an earlier run. */
    if (!own.is_replica && job->last_list.count == 0)
        return VARVE_OK;

    struct varve_error loss = {0};
    const enum varve_status status = cluster_recovery_compare(recovery, &own, &loss);
    if (status == VARVE_OK)
        return VARVE_OK;

    /* VARVE_CONFLICT: a newer store is known to exist, so only the flag can accept the loss. */
    if (status == VARVE_CONFLICT && !GIVEN(job, ACCEPT_DATA_LOSS))
        return REFUSE(job, "%s; run this command on that node, or add --accept-data-loss",
                      loss.text);

    print_line(stderr, "varve-tool: warning: %s", loss.text);
    if (GIVEN(job, ACCEPT_DATA_LOSS))
        return VARVE_OK;

    /* Some stores could not be compared, so a loss is only possible. A yes is enough for that. */
    if (ask_operator("Create the cluster from this store anyway?"))
        return VARVE_OK;
    return REFUSE(job, "nothing was changed; start the other nodes and pass any new addresses with "
                       "--hosts, or compare the stores with `varve-tool cluster position`; to "
                       "continue from this store, add --accept-data-loss");
}

/* Checks that the old cluster cannot continue on the other machines, and then prepares the store
 * and the tokens with which the new one begins. The store is this machine's own, or is restored
 * from the backup that --from names. */
static enum varve_status prepare_first_store(struct setup_job *job,
                                             struct cluster_recovery *recovery)
{
    const struct service_config *config = &job->service.config;
    RETURN_UNLESS_OK(cluster_recovery_ask(recovery, &job->error));

    /* A restore goes back on purpose, so it compares no stores. All other nodes must be off. */
    const bool restores = GIVEN(job, FROM);
    RETURN_UNLESS_OK(
        cluster_recovery_check_quorum(recovery, /* must_be_off */ restores, &job->error));
    if (restores) {
        RETURN_UNLESS_OK(restore_store(job));
    } else {
        RETURN_UNLESS_OK(check_is_newest(job, recovery));
        RETURN_UNLESS_OK(stop_and_leave(job));
    }
    return cluster_recovery_take_tokens(recovery, config->cluster, config->data_dir, &job->error);
}

/* For `init --again`: gives up the old cluster, so that varved can create a new one. First asks the
 * other machines, which are those of the saved list, of the settings and of --hosts. */
static enum varve_status abandon_old_cluster(struct setup_job *job)
{
    const struct hosts *hosts = &job->settings.hosts;
    struct cluster_recovery recovery = {&job->options, &job->last_list,
                                        job->service.config.node_name};
    for (size_t i = 0; i < hosts->count; i++) {
        if (!host_equals(&hosts->at[i], &job->settings.own))
            hosts_add(&recovery.hosts, &hosts->at[i]);
    }
    if (GIVEN(job, HOSTS) && !hosts_parse(&recovery.hosts, TEXT_OF(job, HOSTS)))
        return REFUSE(job, "--hosts takes HOST or HOST:PORT, separated by commas");

    const enum varve_status status = prepare_first_store(job, &recovery);
    cluster_recovery_deinit(&recovery);
    return status;
}

static bool machine_has_store(const struct local_service *service)
{
    char path[FILENAME_BYTES_MAX];
    struct env_file_info info = {0};
    return filename_path(path, service->config.data_dir, FILE_CURRENT, 0) == VARVE_OK &&
           env_info(env_posix(), path, &info) == VARVE_OK;
}

/* Checks that `init` without --again is safe here. It may be repeated on a node, but must not
 * create a second cluster beside the one that this machine has been in. */
static enum varve_status check_may_init(struct setup_job *job)
{
    const struct local_service *service = &job->service;
    if (!service->has_unit)
        return REFUSE(job, "without systemd, start all nodes and run `varve cluster init`; to "
                           "replace a cluster, add --again");
    if (!setup_has_made_node(service))
        return VARVE_OK;

    /* With etcd's data, the node simply stays in its cluster. */
    if (etcd_dir_has_data(&service->etcd_dir)) {
        if (strcmp(job->settings.cluster, service->config.cluster) == 0)
            return VARVE_OK;
        return REFUSE(job,
                      "this machine is already in cluster %s; to use a different name, add --again",
                      service->config.cluster);
    }

    /* A wiped node's cluster may still be running. varved cannot always find that out, because the
     * machine that has created a cluster has no other hosts in its settings. */
    if (!machine_has_store(service))
        return REFUSE(job, "this machine was a cluster node but has lost its data; to rejoin, run "
                           "`varve-tool cluster join` with another node; for a new, empty cluster, "
                           "first run `varve-tool cluster leave`");
    return VARVE_OK;
}

/* Tells the operator how the other machines join the new cluster. */
static void print_next_steps(const struct setup_job *job)
{
    char word[SHELL_WORD_BYTES];
    const struct host *own = &job->settings.own;
    const char *host = shell_quote(own->name, "HOST", word); /* IPv6 has brackets */
    if (!job->service.has_unit) {
        print_line(
            stdout,
            "Start varved, which then creates the cluster. On each other machine, stop varved, "
            "run `varve-tool cluster join %s:%u`, and start it again.",
            host, own->port);
        return;
    }

    print_line(stdout, "The node %s of the cluster %s is ready. On each other machine, run:",
               job->settings.name, job->settings.cluster);
    printf("\n    sudo varve-tool cluster join %s:%u\n\n", host, own->port);

    struct buf text = {0};
    if (job->has_new_secret && secret_append_text(&job->settings.secret, &text) == VARVE_OK)
        printf(
            "It asks for this secret. Anyone who has it controls the cluster, so keep it safe:\n\n"
            "    %s\n",
            (const char *)text.data);
    print_line(stdout, "The secret is in %s.", job->service.secret_path);
    print_line(
        stdout,
        "Set up a firewall, so that only the cluster's machines reach etcd's ports %u and %u.",
        own->port + HOST_ETCD_CLIENT, own->port + HOST_ETCD_PEER);
    buf_deinit(&text);
}

/* Makes this machine the first node of a cluster. With --again, that replaces its current one. */
static enum varve_status create_cluster(struct setup_job *job)
{
    struct node_settings *settings = &job->settings;
    RETURN_UNLESS_OK(setup_begin(job, /* is_joining */ false));
    RETURN_UNLESS_OK(setup_check_address(job));
    RETURN_UNLESS_OK(setup_check_etcd(job, NULL));
    if (!hosts_parse(&settings->hosts, job->service.config.cluster_join))
        return REFUSE(job, "the cluster_join setting is malformed");
    if (GIVEN(job, AGAIN))
        RETURN_UNLESS_OK(abandon_old_cluster(job));
    else
        RETURN_UNLESS_OK(check_may_init(job));

    /* A new cluster has only this host. But without --again, the hosts of an earlier join stay in
     * the settings: they keep a machine that has lost etcd's data from creating a second one. */
    if (GIVEN(job, AGAIN) || settings->hosts.count <= 1)
        settings->hosts = (struct hosts){.count = 1, .at = {settings->own}};

    RETURN_UNLESS_OK(setup_start_varved(job, /* creates_cluster */ true));
    print_next_steps(job);
    return VARVE_OK;
}

int setup_run_init(const char *host, const struct flag_value *values)
{
    static struct setup_job job;
    job.values = values;
    return setup_finish(&job, "cannot create the cluster", create_cluster(&job));
}

/* join */

#define OTHER_CAUSES_OF_DISTRUST                                                                   \
    "or init printed a different name for it, or it has its own certificate, whose CA must "       \
    "be in this machine's peer_ca_file"

/* Returns what the operator should check if the host that is to be joined cannot be asked. */
static const char *advice_for(const struct setup_job *job, const struct host_answer *answer)
{
    if (!answer->is_distrusted)
        return "check the name, and that init or join has run there";

    /* A certificate was refused. The operator may not know that the machine's secret was used. */
    if (setup_has_cluster_secret(&job->service) && !GIVEN(job, SECRET_FILE))
        return "either its secret differs from this machine's (pass it with "
               "--secret-file), " OTHER_CAUSES_OF_DISTRUST;
    return "either the secret is wrong, " OTHER_CAUSES_OF_DISTRUST;
}

/* Asks the host that the operator has named in `text` about its cluster, and copies the cluster's
 * name and hosts into job->settings. The caller releases ret_answer->view after any status. */
static enum varve_status discover_cluster(struct setup_job *job, const char *text,
                                          struct host *ret_host, struct host_answer *ret_answer)
{
    struct varve_error error = {0};
    if (!host_parse(varve_slice_str(text), ret_host))
        return REFUSE(job, "\"%s\" is not HOST or HOST:PORT", text);
    if (host_ask(&job->options, ret_host, NULL, ret_answer, &error) != VARVE_OK)
        return REFUSE(job, "%s: %s: %s", text, advice_for(job, ret_answer), error.text);
    if (ret_answer->cluster_id == 0)
        return REFUSE(job, "%s is not in a cluster yet; run `varve-tool cluster init` there", text);
    if (ret_answer->member_id == job->membership.own_id)
        return REFUSE(job, "%s is this machine; specify another node of the cluster", text);

    /* Remember all nodes, so that this one can rejoin through any of them if it loses its data. */
    struct hosts *hosts = &job->settings.hosts;
    const json_t *nodes = json_object_get(ret_answer->view, "nodes");
    hosts_add(hosts, ret_host);
    hosts_add(hosts, &job->settings.own);
    for (size_t i = 0; i < json_array_size(nodes) && hosts->count < CLUSTER_MEMBERS_MAX; i++) {
        struct host host;
        if (host_parse(varve_slice_str(tree_text_at(json_array_get(nodes, i), "url")), &host))
            hosts_add(hosts, &host);
    }
    return setup_copy_name(job, tree_text_at(ret_answer->view, "cluster"), "init",
                           job->settings.cluster);
}

/* True if this machine comes from another cluster than that of `answer`, or has been removed from
 * it. Its store may then have writes that this cluster lacks. */
static bool is_outsider(const struct setup_job *job, const struct host_answer *answer)
{
    const struct membership *membership = &job->membership;
    const struct cluster_member *own = member_list_find(&membership->list, membership->own_id);
    if (own == NULL) {
        /* Even without etcd's data, the saved list says which cluster the store belongs to. */
        const uint64_t last_cluster_id = job->last_list.cluster_id;
        if (last_cluster_id != 0 && last_cluster_id != answer->cluster_id)
            return true;
        return membership->must_create; /* it has left by `init --again` */
    }
    if (membership->list.cluster_id != answer->cluster_id)
        return true;

    /* A learner (a member without a vote) that was removed joins again by itself. */
    const bool is_removed = host_answer_member_state(answer, own->id) == NULL;
    return is_removed && !own->is_learner;
}

/* Asks the host whether it has an open store. */
static bool host_has_store(struct setup_job *job, const struct host *host)
{
    struct host_answer answer;
    if (host_ask(&job->options, host, NULL, &answer, NULL) != VARVE_OK)
        return false;
    const bool has_history = tree_id_at(answer.view, "history") != 0;
    json_decref(answer.view);
    return has_history;
}

/* Asks the host for the map of slots, which a node can read only with a quorum. 404 also counts: it
 * means that the store is not sharded. */
static bool host_has_quorum(struct setup_job *job, const struct host *host)
{
    const long http_status = setup_send_request(job, host, "GET", "/cluster/slots");
    return http_status == 200 || http_status == 404;
}

/* Stops varved, and replaces its store with an empty folder, so that it fetches the cluster's store
 * when it joins. Also puts etcd's data aside, unless the cluster needs this machine's vote.
 * `is_member`: this machine has etcd's data of the cluster of `host`. */
static enum varve_status put_data_aside(struct setup_job *job, const struct host *host,
                                        bool is_member)
{
    RETURN_UNLESS_OK(held_store_open(&job->store, job->service.config.data_dir, &job->error));
    RETURN_UNLESS_OK(held_store_make_new(&job->store, MOUNT_ADVICE, &job->error));

    /* Ask the host only after varved has stopped here. Otherwise two machines could each see the
     * other's store, and both give up their own. */
    enum varve_status status = local_service_stop(&job->service, &job->error);
    if (status == VARVE_OK && !host_has_store(job, host))
        status = REFUSE(job, "%s has no store now, so this machine keeps its own", host->name);
    if (status != VARVE_OK) {
        setup_revert(job);
        return status;
    }

    const bool is_vote_needed = is_member && !host_has_quorum(job, host);
    RETURN_UNLESS_OK(replace_store(job));
    if (!is_vote_needed)
        return local_service_clear_etcd(job->service.config.data_dir, &job->error);
    print_line(stdout, "Keeping etcd's data, because the other nodes have no quorum without it.");
    return VARVE_OK;
}

/* Puts this machine's data aside if it would keep the machine from joining the cluster of `host`,
 * or if --again asks for that. `answer` is the host's response to GET /cluster. */
static enum varve_status put_data_aside_if_needed(struct setup_job *job, const struct host *host,
                                                  const struct host_answer *answer)
{
    const bool has_foreign_data = is_outsider(job, answer);
    if (!has_foreign_data && !GIVEN(job, AGAIN))
        return VARVE_OK;

    /* The clusters of a sharded store share their secret. So if the operator has named a host of
     * the wrong one, that would accept this machine, although its own cluster still needs it. */
    const bool changes_cluster = strcmp(job->settings.cluster, job->service.config.cluster) != 0;
    if (changes_cluster && check_may_leave(job) != VARVE_OK)
        return REFUSE(
            job,
            "%s is in cluster %s, but cluster %s still lists this machine as a member; specify a "
            "node of that cluster, or first run `varve cluster remove-node` there",
            host->name, job->settings.cluster, job->service.config.cluster);

    if (strcmp(tree_text_at(answer->view, "state"), "ready") != 0)
        return REFUSE(job, "%s is not ready, so this machine keeps its data; that node reports: %s",
                      host->name, tree_text_at(answer->view, "reason"));

    bool is_confirmed = GIVEN(job, YES) || GIVEN(job, AGAIN);
    if (!is_confirmed)
        is_confirmed = ask_operator("This machine has data, but is not in that cluster (for "
                                    "example, after a removal or a restore).\n"
                                    "Move its store aside and fetch the cluster's store?");
    if (!is_confirmed)
        return REFUSE(job,
                      "this machine has data, but is not in the cluster of %s (for example, after "
                      "a removal or a restore); add --yes to move the data aside",
                      host->name);

    const bool is_member = !has_foreign_data && etcd_dir_has_data(&job->service.etcd_dir);
    return put_data_aside(job, host, is_member);
}

/* Makes this machine a node of the cluster to which the host `host_text` belongs. */
static enum varve_status join_cluster(struct setup_job *job, const char *host_text)
{
    /* Check this first, because later errors would print the secret as the name of a host. */
    if (strstr(host_text, SECRET_PREFIX) != NULL)
        return REFUSE(job, "the argument is the secret, not a host; specify a host, and enter the "
                           "secret when prompted");
    RETURN_UNLESS_OK(setup_begin(job, /* is_joining */ true));
    RETURN_UNLESS_OK(setup_check_address(job));

    struct host host;
    struct host_answer answer = {0};
    enum varve_status status = discover_cluster(job, host_text, &host, &answer);
    if (status == VARVE_OK)
        status = setup_check_etcd(job, answer.view);
    if (status == VARVE_OK)
        status = put_data_aside_if_needed(job, &host, &answer);
    json_decref(answer.view);
    if (status != VARVE_OK)
        return status;

    RETURN_UNLESS_OK(setup_start_varved(job, /* creates_cluster */ false));
    if (job->service.has_unit)
        print_line(stdout, "The node %s of the cluster %s is ready.", job->settings.name,
                   job->settings.cluster);
    else
        print_line(stdout, "Start varved, which then joins using its cluster_join setting.");
    return VARVE_OK;
}

int setup_run_join(const char *host, const struct flag_value *values)
{
    static struct setup_job job;
    job.values = values;
    return setup_finish(&job, "cannot join", join_cluster(&job, host));
}

/* secure */

static void print_client_settings(const struct setup_job *job)
{
    char url[CLUSTER_URL_BYTES];
    const struct local_service *service = &job->service;
    const bool has_own_certificate = service->config.tls_cert_file[0] != '\0';
    printf("varved serves the network, with TLS and tokens. A client needs:\n\n");
    print_line(stdout, "    the URL   %s", host_url(&job->settings.own, HOST_VARVED, url));
    print_line(stdout, "    the CA    %s",
               has_own_certificate ? service->config.peer_ca_file : service->ca_path);
    printf("    a token   sudo varve token create NAME --scopes read,write\n\n");
    if (!has_own_certificate)
        printf("Other host names and addresses work only if they are listed in server_names.\n");
    print_line(stdout, "Anyone who has the secret in %s controls this server.",
               service->secret_path);
}

static enum varve_status secure_server(struct setup_job *job)
{
    RETURN_UNLESS_OK(setup_begin(job, /* is_joining */ false));
    RETURN_UNLESS_OK(setup_check_address(job));
    RETURN_UNLESS_OK(setup_start_varved(job, /* creates_cluster */ false));

    /* The operator's own `listen` may win over that of this tool, so ask varved which it uses. */
    const struct host host = setup_local_host(job);
    if (setup_send_request(job, &host, "GET", "/stats") != 200)
        return VARVE_INVALID;
    struct service_config *config = &job->service.config;
    const char *listen = tree_text_at(json_object_get(job->response, "config"), "listen");
    char reason[CONFIG_REASON_BYTES];
    if (!config_field_set(&config_fields[CONFIG_AT_listen], config, listen, reason))
        return REFUSE(job, "varved does not report its address: %s", reason);

    if (config_host_is_loopback(config->listen_host) && !job->service.uses_socket_unit)
        print_line(stdout,
                   "varved has TLS and tokens, but only this machine can connect by HTTP, because "
                   "you have set listen to %s.",
                   config->listen);
    else
        print_client_settings(job);
    return VARVE_OK;
}

int setup_run_secure(const struct flag_value *values)
{
    static struct setup_job job = {.is_single = true};
    job.values = values;
    return setup_finish(&job, "cannot secure the server", secure_server(&job));
}

/* leave */

/* Starts varved as a single server after it has left its cluster. `was_last`: the cluster had no
 * other nodes. */
static enum varve_status start_single_server(struct setup_job *job, bool was_last)
{
    /* A machine that was secured, or that has managed tokens, keeps TLS and tokens. Any other one
     * returns to the settings that it had before it joined. */
    const struct managed_file tokens = managed_file_locate(job->service.config.data_dir);
    const bool stays_secure = job->service.is_secured || access(tokens.path, F_OK) == 0;
    if (!stays_secure)
        return local_service_unconfigure(&job->service, &job->error);
    job->is_single = true;
    job->settings.cluster[0] = '\0';

    /* If the cluster may continue elsewhere, its clients must not mistake this server for a node.
     * A new secret gives it a CA that they do not trust. */
    if (!was_last) {
        print_line(stdout,
                   "The cluster has other nodes, so this machine gets a new secret and CA.");
        RETURN_UNLESS_OK(secret_generate(&job->settings.secret, &job->error));
    }
    RETURN_UNLESS_OK(setup_derive_credentials(job));
    return setup_start_varved(job, /* creates_cluster */ false);
}

/* Tells the operator what a continuous backup and its drill need after `leave`. They may run on
 * another machine. `was_last`: the cluster had no other nodes. */
static void print_backup_advice(const struct setup_job *job, bool was_last)
{
    if (!was_last) {
        print_line(stdout, "If the cluster continues and has a backup, remove this server from "
                           "VARVE_URL in backup.env. If this server replaces the cluster, see "
                           "\"Go back to one node\" in cluster.md for the backup and the drill.");
        return;
    }
    printf("If you use `varve backup to`, edit its backup.env:\n\n");
    if (job->is_single || !job->service.has_unit)
        printf("  1. Leave only this server in VARVE_URL.\n");
    else
        printf("  1. Set VARVE_URL, VARVE_CACERT and VARVE_CLIENT_TOKEN back to their pre-cluster "
               "values.\n");
    printf("  2. Restart varve-backup. It warns once about a different store and sends a new base "
           "backup.\n"
           "  3. Add `--history ID` to DRILL_OPTIONS, or the drill fails. The ID is in the last\n"
           "     line of `varve backup ls BUCKET`, once that base is complete.\n");
}

/* Turns this node into a single server, if no other node still counts on it. */
static enum varve_status leave_cluster(struct setup_job *job)
{
    RETURN_UNLESS_OK(setup_begin(job, /* is_joining */ false));
    if (job->service.has_unit && !setup_has_made_node(&job->service))
        return REFUSE(job, "neither init nor join has run on this machine");
    RETURN_UNLESS_OK(check_may_leave(job));

    /* The saved list may still have nodes that were removed. But no other node lists this one, so
     * if it still has a quorum, it is the whole cluster. */
    const struct host own = setup_local_host(job);
    const bool was_last = job->membership.list.count == 1 || host_has_quorum(job, &own);
    RETURN_UNLESS_OK(stop_and_leave(job));
    if (!job->service.has_unit) {
        print_line(stdout,
                   "The store has a new history. Start varved without the cluster's settings.");
        print_backup_advice(job, was_last);
        return VARVE_OK;
    }

    RETURN_UNLESS_OK(start_single_server(job, was_last));
    if (job->is_single) /* it has stayed a secure server */
        print_line(stdout, "varved is a single server again, still with TLS and its tokens. Its "
                           "store has a new history.");
    else
        print_line(stdout, "varved is a single server again, with the settings that it had before "
                           "it joined. Its store has a new history.");
    print_backup_advice(job, was_last);
    return VARVE_OK;
}

int setup_run_leave(const struct flag_value *values)
{
    static struct setup_job job;
    job.values = values;
    return setup_finish(&job, "cannot leave the cluster", leave_cluster(&job));
}
