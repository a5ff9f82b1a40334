/*
 * varve-tool secure, and cluster init, join and leave. They check what they can before they change
 * anything, write the settings, restart varved, and wait. The joining itself is varved's. Without
 * systemd they only prepare the data of a stopped varved.
 */
#include "programs/tool/join.h"

#include <ctype.h>
#include <libgen.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "client/request.h"
#include "cluster/etcd/log.h"
#include "cluster/replication/checkpoints.h"
#include "format/filename.h"
#include "format/replica.h"
#include "os/env.h"
#include "os/sync.h"
#include "programs/common/print_line.h"
#include "programs/tool/address.h"
#include "programs/tool/machine.h"
#include "programs/tool/recovery.h"
#include "secret/credentials.h"
#include "service/config/managed_list.h"

#define CLUSTER_DEFAULT "varve"
#define POLL_US 200000u
#define QUIET_MS 10000u /* a wait that is shorter needs no explanation */

#define REFUSE(job, ...) error_set(&(job)->error, VARVE_INVALID, __VA_ARGS__)
#define GIVEN(job, flag) ((job)->values[CLUSTER_FLAG_##flag].given)
#define TEXT_OF(job, flag) ((job)->values[CLUSTER_FLAG_##flag].text)

struct job {
    const struct flag_value *values;
    struct machine machine;
    struct node_settings settings;
    struct membership membership; /* zeroed if the machine has none of etcd's data */
    struct member_list last_list; /* what it has saved, even if that data is gone */
    bool is_single;               /* the machine is to be a secure server without a cluster */
    bool has_new_secret;
    bool has_moved_data; /* so there is no way back to the settings before */

    /* For asking nodes. */
    struct credentials *credentials;
    struct cluster_options options;
    struct varve_error error;
};

/* Settings */

static enum varve_status ask_for_secret(struct job *job)
{
    char typed[4 * SECRET_TEXT_BYTES] = "";
    const char *text = typed;
    if (isatty(STDIN_FILENO))
        text = getpass("The cluster's secret (cluster.secret on any node): ");
    else if (fread(typed, 1, sizeof typed - 1, stdin) == 0)
        text = NULL;

    if (text == NULL)
        return REFUSE(job, "it needs the cluster's secret, on standard input or in --secret-file");
    return secret_parse(varve_slice_str(text), &job->settings.secret, &job->error);
}

static bool is_secured_alone(const struct machine *machine)
{
    return machine->is_secured && !config_is_node(&machine->config);
}

/* True if init or join has written the unit's settings. */
static bool was_made_node(const struct machine *machine)
{
    return machine->old_drop_in.size > 0 && !is_secured_alone(machine);
}

static enum varve_status choose_secret(struct job *job, bool may_generate)
{
    struct secret *secret = &job->settings.secret;
    if (GIVEN(job, SECRET_FILE))
        return secret_load(TEXT_OF(job, SECRET_FILE), secret, &job->error);

    /* A single server keeps its secret, and so its CA, unless it joins another's cluster. */
    const struct machine *machine = &job->machine;
    if (machine->old_secret.size > 0 && (may_generate || !is_secured_alone(machine)))
        return secret_load(machine->secret_path, secret, &job->error);
    if (may_generate && machine->old_drop_in.size == 0 && machine->config.secret_file[0] != '\0')
        return secret_load(machine->config.secret_file, secret, &job->error);

    job->has_new_secret = may_generate;
    return may_generate ? secret_generate(secret, &job->error) : ask_for_secret(job);
}

/* A flag comes first, then what the machine has been before, and then the default. */
static const char *choose(const struct flag_value *flag, const char *before, const char *standard)
{
    if (flag->given)
        return flag->text;
    return before[0] != '\0' ? before : standard;
}

static enum varve_status take_name(struct job *job, const char *text, const char *flag,
                                   char ret_name[CLUSTER_NAME_BYTES])
{
    if (!log_name_is_valid(varve_slice_str(text)))
        return REFUSE(job, "the name \"%s\" is not 1 to 32 of a-z, 0-9 and -; give one with %s",
                      text, flag);
    memcpy(ret_name, text, strlen(text) + 1);
    return VARVE_OK;
}

static enum varve_status choose_names(struct job *job)
{
    const struct service_config *config = &job->machine.config;
    struct node_settings *settings = &job->settings;
    char host[HOST_NAME_BYTES], address[CLUSTER_URL_BYTES];
    machine_find_name(host);
    snprintf(address, sizeof address, "%s:%u", host, config->listen_port);
    host[strcspn(host, ".")] = '\0';

    const char *own = choose(&job->values[CLUSTER_FLAG_ADDRESS], config->peer_url, address);
    if (!host_parse(varve_slice_str(own), &settings->own))
        return REFUSE(job, "\"%s\" is not HOST or HOST:PORT; give one with --address", own);
    if (job->is_single)
        return VARVE_OK;

    const enum varve_status status =
        take_name(job, choose(&job->values[CLUSTER_FLAG_NAME], config->node_name, host), "--name",
                  settings->name);
    if (status != VARVE_OK)
        return status;
    return take_name(job,
                     choose(&job->values[CLUSTER_FLAG_CLUSTER], config->cluster, CLUSTER_DEFAULT),
                     "--cluster", settings->cluster);
}

/* Without systemd the settings are the operator's, and nobody corrects the owner of a new folder.
 */
static enum varve_status check_without_unit(struct job *job)
{
    struct stat folder;
    if (!config_is_node(&job->machine.config))
        return REFUSE(job, "these settings are not those of a node; see containers.md");
    if (GIVEN(job, NAME) || GIVEN(job, ADDRESS) || GIVEN(job, CLUSTER) || GIVEN(job, SECRET_FILE))
        return REFUSE(job, "without systemd, change node_name, peer_url, cluster and the secret in "
                           "varved's own settings");
    if (stat(job->machine.config.data_dir, &folder) == 0 && geteuid() == 0 && folder.st_uid != 0)
        return REFUSE(job, "run this as the user %u, who owns the store", (unsigned)folder.st_uid);
    return machine_stop(&job->machine, &job->error);
}

static enum varve_status read_membership(struct job *job)
{
    struct membership saved;
    const enum varve_status status = folder_read(&job->machine.folder, &saved, &job->error);
    job->last_list = saved.list;
    if (folder_has_data(&job->machine.folder) || saved.must_create)
        job->membership = saved;

    /* As in varved, a damaged file counts as a lost one. */
    return status == VARVE_CORRUPT ? VARVE_OK : status;
}

static enum varve_status derive_credentials(struct job *job)
{
    const struct service_config *config = &job->machine.config;
    credentials_free(job->credentials);
    job->credentials = NULL;

    const struct credentials_options options = {job->settings.cluster, "", config->peer_ca_file};
    const enum varve_status status =
        credentials_new(&job->settings.secret, &options, &job->credentials, &job->error);
    if (status == VARVE_OK)
        job->options = (struct cluster_options){
            .peer_url = job->machine.has_unit ? "https:" : config->peer_url,
            .insecure = config->insecure,
            .peer_ca_file = job->credentials->paths[CREDENTIAL_PEER_CA],
            .peer_token_file = job->credentials->paths[CREDENTIAL_PEER_TOKEN]};
    return status;
}

static enum varve_status prepare(struct job *job, bool may_generate)
{
    const struct service_config *config = &job->machine.config;
    enum varve_status status =
        machine_read(&job->machine, GIVEN(job, CONFIG) ? TEXT_OF(job, CONFIG) : NULL, &job->error);
    if (status != VARVE_OK)
        return status;
    if (job->is_single && !job->machine.has_unit)
        return REFUSE(job, "without systemd, the setting secret_file does this; see access.md");
    if (job->is_single && config_is_node(config))
        return REFUSE(job, "this machine is a node of a cluster, which has set up its access");
    if (config->etcd_endpoints[0] != '\0')
        return REFUSE(job,
                      "etcd_endpoints is set, so this node uses an etcd that you run yourself");
    if (config->tls_cert_file[0] != '\0' && config->peer_ca_file[0] == '\0')
        return REFUSE(job, "this machine has a certificate of its own (tls_cert_file); set "
                           "peer_ca_file to its CA in varved.conf, on all machines");

    if (!job->machine.has_unit)
        status = check_without_unit(job);
    if (status == VARVE_OK)
        status = read_membership(job);
    if (status == VARVE_OK)
        status = choose_names(job);
    if (status == VARVE_OK && GIVEN(job, ADDRESS))
        status = address_check_name(&job->settings.own, &job->error);
    if (status == VARVE_OK)
        status = choose_secret(job, may_generate);
    return status == VARVE_OK ? derive_credentials(job) : status;
}

/* Waiting */

/* The machine's own name may not lead to it from here, so loopback is used where that works. */
static struct host local_host(const struct job *job)
{
    const struct service_config *config = &job->machine.config;
    struct host host = job->settings.own;
    const bool is_any = strcmp(config->listen_host, "0.0.0.0") == 0 ||
                        strncmp(config->listen_host, "127.", 4) == 0 ||
                        config->listen_host[0] == ':';
    if (config->tls_cert_file[0] == '\0')
        host_set_address(&host, is_any ? "127.0.0.1" : config->listen_host);
    return host;
}

/* Sends a request as the administrator. Returns the status of the response, or 0 if there was none.
 * After any failure, the job's error has the reason. */
static long send_request(struct job *job, const struct host *host, const char *method,
                         const char *path)
{
    char url[CLUSTER_URL_BYTES], token[SECRET_TEXT_BYTES];
    secret_token(&job->settings.secret, 0, SECRET_TOKEN_ADMIN, token);
    const struct varve_client_options options = {.url = host_url(host, HOST_VARVED, url),
                                                 .ca_file = job->options.peer_ca_file,
                                                 .token = token};
    struct varve_client *client = NULL;
    if (varve_client_open(&options, &client, &job->error) != VARVE_OK)
        return 0;

    struct request request = {.method = method, .headers = {"Accept: application/json"}};
    long http_status = 200;
    client->is_direct = true;
    if (target_begin(client, path) != VARVE_OK || request_perform(client, &request) != VARVE_OK) {
        http_status = client->failure.http_status;
        (void)REFUSE(job, "%s", client->failure.text);
    }
    varve_client_close(client);
    return http_status;
}

/* Settings do not travel. A node that lacks the load balancer's name, for example, is ready, and
 * yet fails every client that uses that name. */
static void warn_of_differences(json_t *view)
{
    json_t *nodes = json_object_get(view, "nodes");
    for (size_t i = 0; i < json_array_size(nodes); i++) {
        json_t *node = json_array_get(nodes, i), *names = json_object_get(node, "differs_in");
        for (size_t j = 0; json_is_string(json_array_get(names, j)); j++)
            print_line(stderr,
                       "varve-tool: warning: %s differs on the node %s; copy that setting, and "
                       "restart varved",
                       json_string_value(json_array_get(names, j)), tree_text_at(node, "name"));
    }
}

/* VARVE_BUSY: not yet, and the error says what it waits for. VARVE_CORRUPT: its store has failed.
 */
static enum varve_status check_ready(struct job *job, bool bootstrap)
{
    const struct host host = local_host(job);
    if (job->is_single)
        return send_request(job, &host, "GET", "/admin/tokens") == 200 ? VARVE_OK : VARVE_BUSY;

    struct host_answer answer;
    if (host_ask(&job->options, &host, NULL, &answer, &job->error) != VARVE_OK)
        return VARVE_BUSY;

    const char *state = tree_text_at(answer.view, "state");
    const char *problem = tree_text_at(json_object_get(answer.view, "etcd"), "problem");
    enum varve_status status = VARVE_OK;
    if (strcmp(state, "failed") == 0)
        status = error_set(&job->error, VARVE_CORRUPT, "%s", tree_text_at(answer.view, "reason"));
    else if (strcmp(state, "ready") != 0)
        status = error_set(&job->error, VARVE_BUSY, "%s",
                           problem[0] != '\0' ? problem : tree_text_at(answer.view, "reason"));
    else if (json_array_size(json_object_get(answer.view, "nodes")) == 0)
        status = error_set(&job->error, VARVE_BUSY, "the node has not read the list of nodes yet");
    else
        warn_of_differences(answer.view);
    json_decref(answer.view);

    if (status != VARVE_BUSY || !bootstrap || answer.cluster_id != 0)
        return status;

    /* Any failure but a conflict may pass. */
    return send_request(job, &host, "POST", "/admin/cluster/init") == 409 ? VARVE_INVALID
                                                                          : VARVE_BUSY;
}

static enum varve_status wait_until_ready(struct job *job, bool bootstrap)
{
    const uint64_t until_ms = monotonic_ms() + job->values[CLUSTER_FLAG_TIMEOUT].number;
    uint64_t told_ms = monotonic_ms();
    for (;;) {
        enum varve_status status = machine_check_unit(&job->error);
        if (status == VARVE_OK)
            status = check_ready(job, bootstrap);
        if (status != VARVE_BUSY || monotonic_ms() >= until_ms)
            return status;

        if (monotonic_ms() >= told_ms + QUIET_MS) {
            print_line(stderr, "varve-tool: waiting: %s", job->error.text);
            told_ms = monotonic_ms();
        }
        sleep_us(POLL_US);
    }
}

/* Returns whether varved has turned the store of a single server into a node's. It then opens only
 * with the new settings and the new secret. Stops varved, to look at the store. */
static bool has_become_node(struct job *job)
{
    struct store_position position = {0};
    struct varve_error error = {0};
    return !job->is_single && !config_is_node(&job->machine.config) &&
           machine_stop(&job->machine, &error) == VARVE_OK &&
           recovery_read_position(job->machine.config.data_dir, &position, &error) == VARVE_OK &&
           position.is_replica;
}

/* Puts the machine back as it was, unless its data has changed, and says which it is. */
static void revert(struct job *job)
{
    struct varve_error error = {0};
    if (!job->machine.has_unit)
        return;
    if (job->has_moved_data || has_become_node(job))
        print_line(stderr,
                   "varve-tool: the store has changed, so the new settings stay; fix the "
                   "cause below, and run this again%s",
                   GIVEN(job, AGAIN) ? ", but without --again" : "");
    else if (machine_revert(&job->machine, &error) == VARVE_OK)
        print_line(stderr, "varve-tool: the earlier settings are back");
    else
        (void)tool_fail("cannot put the settings back", error.status, &error);
}

/* Restarts varved with the new settings, and reverts that if varved refuses. Without a unit, the
 * operator starts it. */
static enum varve_status start_node(struct job *job, bool bootstrap)
{
    if (!job->machine.has_unit)
        return bootstrap ? machine_request_cluster(&job->machine, &job->error) : VARVE_OK;

    enum varve_status status = machine_configure(&job->machine, &job->settings, &job->error);
    const bool has_started = status == VARVE_OK;
    if (has_started)
        status = wait_until_ready(job, bootstrap);
    if (status != VARVE_OK)
        machine_print_log(&job->machine);

    /* A node that only takes long, or whose store has failed, may have its vote already. */
    if (!has_started || status == VARVE_INVALID)
        revert(job);
    if (status == VARVE_OK)
        status = machine_publish_ca(&job->machine, &job->settings.secret, &job->error);
    return status;
}

static int finish(struct job *job, const char *what, enum varve_status status)
{
    int result = TOOL_OK;
    if (status != VARVE_OK)
        result = tool_fail(status == VARVE_BUSY ? "the node is not ready in time" : what, status,
                           &job->error);
    if (status == VARVE_BUSY)
        print_line(stderr,
                   "varve-tool: varved keeps trying; to wait for it, or to change --address, "
                   "run this command again%s",
                   GIVEN(job, AGAIN) ? ", but without --again" : "");
    credentials_free(job->credentials);
    machine_deinit(&job->machine);
    return result;
}

/* Data */

enum varve_status join_leave_store(const char *path, struct varve_error *ret_error)
{
    /* etcd's folder is found by the store's name. */
    char copy[PATH_MAX];
    snprintf(copy, sizeof copy, "%s", path);
    if (strcmp(basename(copy), ".") == 0 || strcmp(basename(copy), "..") == 0)
        return error_set_path(ret_error, VARVE_INVALID, path,
                              "give a path that ends with the name of the store's folder");

    /* A folder that cannot be cleared is found before the store changes. */
    enum varve_status status = machine_check_etcd(path, ret_error);
    if (status == VARVE_OK)
        status = varve_replica_leave(path, ret_error);
    if (status != VARVE_OK)
        return status;
    status = checkpoints_clear(path);
    if (status != VARVE_OK)
        return error_set_path(ret_error, status, path,
                              "cannot remove its folder of checkpoints: %s", status_reason(status));
    return machine_clear_etcd(path, ret_error);
}

/* Stops varved, and makes its store one of its own. That may have happened in an earlier run. */
static enum varve_status stop_and_leave(struct job *job)
{
    const char *path = job->machine.config.data_dir;
    enum varve_status status = machine_stop(&job->machine, &job->error);
    if (status != VARVE_OK)
        return status;

    status = join_leave_store(path, &job->error);
    job->has_moved_data = true;
    if (status == VARVE_INVALID || status == VARVE_NOT_FOUND)
        return machine_clear_etcd(path, &job->error);
    return status;
}

/* Gives the stopped varved the store in `path`. */
static enum varve_status replace_store(struct job *job, const char *path)
{
    char old[PATH_MAX];
    const enum varve_status status =
        machine_replace_store(job->machine.config.data_dir, path, old, &job->error);
    if (status != VARVE_OK)
        return status;

    job->has_moved_data = true;
    print_line(stdout, "The earlier store is now %s. Delete it when you no longer need it.", old);
    return VARVE_OK;
}

/* Asks another member's node. One that is silent may only be cut off, which the operator has to
 * rule out. */
static bool lists_this_machine(struct job *job, const struct cluster_member *member)
{
    struct host host;
    struct host_answer answer;
    if (member->id == job->membership.own_id || !host_of_member(member, &host))
        return false;
    if (host_ask(&job->options, &host, NULL, &answer, NULL) != VARVE_OK) {
        print_line(stderr,
                   "varve-tool: warning: the node %s does not respond, so this assumes "
                   "that it is off",
                   member->name);
        return false;
    }

    const bool lists_it = host_answer_member_state(&answer, job->membership.own_id) != NULL;
    json_decref(answer.view);
    return lists_it && answer.cluster_id == job->membership.list.cluster_id;
}

/* A member that simply vanishes may take the others' quorum along. */
static enum varve_status check_may_leave(struct job *job)
{
    const struct member_list *list = &job->membership.list;
    for (const struct cluster_member *one = list->at; one < list->at + list->count; one++) {
        if (lists_this_machine(job, one))
            return REFUSE(job,
                          "the node %s still counts on this one; first run `varve cluster "
                          "remove-node`, for this node or for all others",
                          one->name);
    }
    return VARVE_OK;
}

/* Without a terminal, the answer is no. */
static bool ask_operator(const char *question)
{
    char line[16] = "";
    if (!isatty(STDIN_FILENO))
        return false;
    fprintf(stderr, "%s [y/N] ", question);
    return fgets(line, sizeof line, stdin) != NULL && tolower((unsigned char)line[0]) == 'y';
}

/* init */

static enum varve_status restore_store(struct job *job)
{
    char path[PATH_MAX];
    enum varve_status status = machine_make_store(job->machine.config.data_dir, path, &job->error);
    if (status != VARVE_OK)
        return status;

    print_line(stdout, "The new cluster has only what is restored, so later writes are lost. Nodes "
                       "that do not respond must stay off until they have joined it.");

    /* The flags from --until on are those of restore, in its order. A cluster does not begin with
     * --salvage or --replace, which come next there, and are unset here. */
    _Static_assert(CLUSTER_FLAG_COUNT + 2 <= TOOL_FLAGS_MAX, "restore reads two more values");
    char *operands[] = {(char *)TEXT_OF(job, FROM), path, NULL};
    if (tool_restore.run(operands, &job->values[CLUSTER_FLAG_UNTIL]) != TOOL_OK) {
        (void)rmdir(path); /* a restore that fails leaves it empty */
        return REFUSE(job, "nothing was changed");
    }

    status = machine_stop(&job->machine, &job->error);
    if (status == VARVE_OK)
        status = replace_store(job, path);
    return status == VARVE_OK ? machine_clear_etcd(job->machine.config.data_dir, &job->error)
                              : status;
}

/* A running varved is asked and not stopped, so that a refusal changes nothing. */
static enum varve_status read_own_position(struct job *job, struct store_position *ret_position)
{
    enum varve_status status =
        recovery_read_position(job->machine.config.data_dir, ret_position, &job->error);
    if (status == VARVE_NOT_FOUND)
        return REFUSE(job, "this machine has no store, so the new cluster would be empty; run this "
                           "on a machine that has one, or restore a backup with --from");
    if (status != VARVE_LOCKED)
        return status;

    /* The store of a single server is no replica. */
    if (!config_is_node(&job->machine.config))
        return VARVE_OK;

    struct host host = local_host(job);
    struct host_answer answer;
    host.port = job->machine.config.listen_port;
    status = host_ask(&job->options, &host, NULL, &answer, NULL);
    *ret_position = recovery_position_of(&answer);
    json_decref(answer.view);
    if (status != VARVE_OK || ret_position->history == 0)
        return REFUSE(job, "varved does not say how new its store is; stop it, and run this again");
    return VARVE_OK;
}

/* Refuses a store that is not known to be the newest, unless the operator accepts the loss. */
static enum varve_status check_is_newest(struct job *job, const struct recovery *recovery)
{
    struct store_position own = {0};
    enum varve_status status = read_own_position(job, &own);
    if (status != VARVE_OK)
        return status;

    /* A single server has no peers. Neither has a store that an earlier run has made a plain one.
     */
    if (!own.is_replica && job->last_list.count == 0)
        return VARVE_OK;

    struct varve_error loss = {0};
    status = recovery_compare(recovery, &own, &loss);
    if (status == VARVE_OK)
        return status;
    if (status == VARVE_CONFLICT && !GIVEN(job, ACCEPT_DATA_LOSS))
        return REFUSE(job, "%s; run this there, or add --accept-data-loss", loss.text);

    print_line(stderr, "varve-tool: warning: %s", loss.text);
    if (GIVEN(job, ACCEPT_DATA_LOSS) || ask_operator("Create the cluster from this store anyway?"))
        return VARVE_OK;
    return REFUSE(job, "nothing was changed; start the other nodes, and give new addresses with "
                       "--hosts, or compare the stores with `varve-tool cluster position`; to "
                       "continue from this store, add --accept-data-loss");
}

static enum varve_status begin_anew(struct job *job, const struct hosts *earlier_hosts)
{
    struct recovery recovery = {&job->options, &job->last_list, job->machine.config.node_name};
    for (size_t i = 0; i < earlier_hosts->count; i++) {
        if (!host_equals(&earlier_hosts->at[i], &job->settings.own))
            hosts_add(&recovery.hosts, &earlier_hosts->at[i]);
    }
    if (GIVEN(job, HOSTS) && !hosts_parse(&recovery.hosts, TEXT_OF(job, HOSTS)))
        return REFUSE(job, "--hosts takes HOST or HOST:PORT, separated by commas");

    /* A restore goes back on purpose, so it compares no stores, and needs no node to be running. */
    enum varve_status status = recovery_ask(&recovery, &job->error);
    if (status == VARVE_OK)
        status = recovery_check_quorum(&recovery, GIVEN(job, FROM), &job->error);
    if (status == VARVE_OK && !GIVEN(job, FROM))
        status = check_is_newest(job, &recovery);

    if (status == VARVE_OK)
        status = GIVEN(job, FROM) ? restore_store(job) : stop_and_leave(job);
    if (status == VARVE_OK)
        status = recovery_take_tokens(&recovery, job->machine.config.cluster,
                                      job->machine.config.data_dir, &job->error);
    recovery_deinit(&recovery);
    return status;
}

static bool machine_has_store(const struct machine *machine)
{
    char path[FILENAME_BYTES_MAX];
    struct env_file_info info = {0};
    return filename_path(path, machine->config.data_dir, FILE_CURRENT, 0) == VARVE_OK &&
           env_info(env_posix(), path, &info) == VARVE_OK;
}

/* Without --again, init must not begin a second cluster beside the one that a machine has been in.
 */
static enum varve_status check_may_continue(struct job *job)
{
    const struct machine *machine = &job->machine;
    if (!machine->has_unit)
        return REFUSE(job, "without systemd, start all nodes and run `varve cluster init`; to "
                           "replace a cluster, add --again");
    if (!was_made_node(machine))
        return VARVE_OK;

    if (folder_has_data(&machine->folder))
        return strcmp(job->settings.cluster, machine->config.cluster) == 0
                   ? VARVE_OK
                   : REFUSE(job, "this machine is in the cluster %s; another name needs --again",
                            machine->config.cluster);

    /* The machine that has created a cluster has no other hosts in its settings, so varved cannot
     * find out whether that cluster still runs. */
    if (!machine_has_store(machine))
        return REFUSE(job, "this machine has been a node, and has lost its data; to take its place "
                           "again, run `varve-tool cluster join` with another node; for a new, "
                           "empty cluster, first run `varve-tool cluster leave`");
    return VARVE_OK;
}

static void print_next_steps(const struct job *job)
{
    const struct host *own = &job->settings.own;
    if (!job->machine.has_unit) {
        print_line(
            stdout,
            "Start varved, which then creates the cluster. On each other machine, stop varved, "
            "run `varve-tool cluster join %s:%u`, and start it again.",
            own->name, own->port);
        return;
    }

    print_line(stdout, "The node %s of the cluster %s is ready. On each other machine, run:",
               job->settings.name, job->settings.cluster);
    printf("\n    sudo varve-tool cluster join %s:%u\n\n", own->name, own->port);

    struct buf text = {0};
    if (job->has_new_secret && secret_append_text(&job->settings.secret, &text) == VARVE_OK)
        printf("It asks for this secret. Whoever has it owns the cluster, so keep it safe:\n\n"
               "    %s\n",
               (const char *)text.data);
    print_line(stdout, "The secret is in %s.", job->machine.secret_path);
    print_line(
        stdout,
        "Set up a firewall, so that only the cluster's machines reach etcd's ports %u and %u.",
        own->port + HOST_ETCD_CLIENT, own->port + HOST_ETCD_PEER);
    buf_deinit(&text);
}

int join_run_init(const char *host, const struct flag_value *values)
{
    static struct job job;
    job.values = values;
    enum varve_status status = prepare(&job, true);
    if (status == VARVE_OK)
        status = address_check_served(&job.machine, &job.settings.own, !job.is_single, &job.error);
    if (status == VARVE_OK && !hosts_parse(&job.settings.hosts, job.machine.config.cluster_join))
        status = REFUSE(&job, "the setting cluster_join is malformed");
    if (status == VARVE_OK)
        status =
            GIVEN(&job, AGAIN) ? begin_anew(&job, &job.settings.hosts) : check_may_continue(&job);

    /* Otherwise the hosts from an earlier join stay. They keep a machine that has lost etcd's data
     * from beginning a second cluster. */
    if (GIVEN(&job, AGAIN) || job.settings.hosts.count <= 1)
        job.settings.hosts = (struct hosts){1, {job.settings.own}};

    if (status == VARVE_OK)
        status = start_node(&job, true);
    if (status == VARVE_OK)
        print_next_steps(&job);
    return finish(&job, "cannot create the cluster", status);
}

/* join */

#define OTHER_CAUSES_OF_DISTRUST                                                                   \
    "or init has printed another name for it, or it has a certificate of its own, whose CA must "  \
    "be in peer_ca_file here"

static enum varve_status ask_host(struct job *job, const char *text, struct host *ret_host,
                                  struct host_answer *ret_answer)
{
    struct varve_error error = {0};
    if (!host_parse(varve_slice_str(text), ret_host))
        return REFUSE(job, "\"%s\" is not HOST or HOST:PORT", text);

    if (host_ask(&job->options, ret_host, NULL, ret_answer, &error) != VARVE_OK) {
        const char *advice = "check the name, and that init or join has run there";
        if (host_error_is_distrust(error.text))
            advice = job->machine.old_secret.size > 0 && !is_secured_alone(&job->machine) &&
                             !GIVEN(job, SECRET_FILE)
                         ? "either it has another secret than this machine, so give that with "
                           "--secret-file, " OTHER_CAUSES_OF_DISTRUST
                         : "either the secret is wrong, " OTHER_CAUSES_OF_DISTRUST;
        return REFUSE(job, "%s: %s: %s", text, advice, error.text);
    }

    if (ret_answer->cluster_id == 0)
        return REFUSE(job, "%s is in no cluster yet; run `varve-tool cluster init` there", text);
    if (ret_answer->member_id == job->membership.own_id)
        return REFUSE(job, "%s is this machine; name another node of the cluster", text);

    /* Any of the nodes can take this one in later, if it should lose etcd's data. */
    struct hosts *hosts = &job->settings.hosts;
    const json_t *nodes = json_object_get(ret_answer->view, "nodes");
    hosts_add(hosts, ret_host);
    hosts_add(hosts, &job->settings.own);
    for (size_t i = 0; i < json_array_size(nodes) && hosts->count < CLUSTER_MEMBERS_MAX; i++) {
        struct host host;
        if (host_parse(varve_slice_str(tree_text_at(json_array_get(nodes, i), "url")), &host))
            hosts_add(hosts, &host);
    }
    return take_name(job, tree_text_at(ret_answer->view, "cluster"), "init", job->settings.cluster);
}

/* True if this machine was a voter, but is none in the cluster of `answer`. Its store may then have
 * writes that this cluster lacks. A learner, and a node that has lost its ids, help themselves. */
static bool is_outsider(const struct job *job, const struct host_answer *answer)
{
    const struct membership *membership = &job->membership;
    const struct cluster_member *own = member_list_find(&membership->list, membership->own_id);

    /* Even without etcd's data, the saved list says which cluster the store belongs to. */
    if (own == NULL && job->last_list.cluster_id != 0 &&
        job->last_list.cluster_id != answer->cluster_id)
        return true;
    if (own == NULL)
        return membership->must_create; /* it has left by `init --again` */
    return membership->list.cluster_id != answer->cluster_id ||
           (!own->is_learner && host_answer_member_state(answer, own->id) == NULL);
}

static bool has_store(struct job *job, const struct host *host)
{
    struct host_answer answer;
    if (host_ask(&job->options, host, NULL, &answer, NULL) != VARVE_OK)
        return false;
    const bool has_history = tree_id_at(answer.view, "history") != 0;
    json_decref(answer.view);
    return has_history;
}

/* A node reads the map of slots only with a quorum. A store that is not sharded has none. */
static bool has_quorum(struct job *job, const struct host *host)
{
    const long http_status = send_request(job, host, "GET", "/cluster/slots");
    return http_status == 200 || http_status == 404;
}

/* Puts the store aside, and etcd's data unless the cluster needs that. The host is asked after
 * varved has stopped here, so no two machines give up their data on the strength of each other. */
static enum varve_status put_data_aside(struct job *job, const struct host *host, bool is_member)
{
    char path[PATH_MAX];
    enum varve_status status = machine_make_store(job->machine.config.data_dir, path, &job->error);
    if (status != VARVE_OK)
        return status;

    status = machine_stop(&job->machine, &job->error);
    if (status == VARVE_OK && !has_store(job, host))
        status = REFUSE(job, "%s has no store now, so this machine keeps its own", host->name);
    if (status != VARVE_OK) {
        (void)rmdir(path); /* it is only an empty folder */
        revert(job);
        return status;
    }

    const bool keeps_vote = is_member && !has_quorum(job, host);
    status = replace_store(job, path);
    if (status != VARVE_OK)
        return status;
    if (!keeps_vote)
        return machine_clear_etcd(job->machine.config.data_dir, &job->error);
    print_line(stdout, "etcd's data stays, because the others have no quorum without it.");
    return VARVE_OK;
}

/* Puts aside what would keep this machine from joining the cluster of `answer`. */
static enum varve_status make_way(struct job *job, const struct host *host,
                                  const struct host_answer *answer)
{
    const bool is_out = is_outsider(job, answer);
    if (!is_out && !GIVEN(job, AGAIN))
        return VARVE_OK;

    /* The groups of a sharded store share their secret, so a wrong host would take it in. */
    if (strcmp(job->settings.cluster, job->machine.config.cluster) != 0 &&
        check_may_leave(job) != VARVE_OK)
        return REFUSE(job,
                      "%s is in the cluster %s, but the cluster %s still counts on this machine; "
                      "name a node of that one, or first run `varve cluster remove-node` there",
                      host->name, job->settings.cluster, job->machine.config.cluster);

    if (strcmp(tree_text_at(answer->view, "state"), "ready") != 0)
        return REFUSE(job, "%s is not ready, so this machine keeps its data; there: %s", host->name,
                      tree_text_at(answer->view, "reason"));
    if (!GIVEN(job, YES) && !GIVEN(job, AGAIN) &&
        !ask_operator("This machine has data, but is not in that cluster, as after a removal or a "
                      "restore.\nPut its store aside, and fetch the cluster's?"))
        return REFUSE(job,
                      "this machine has data, but is not in the cluster of %s, as after a removal "
                      "or a restore; with --yes, its data is put aside",
                      host->name);
    return put_data_aside(job, host, !is_out && folder_has_data(&job->machine.folder));
}

int join_run_join(const char *operand, const struct flag_value *values)
{
    static struct job job;
    struct host host;
    struct host_answer answer = {0};
    job.values = values;

    /* Errors repeat the host. */
    enum varve_status status =
        strstr(operand, SECRET_PREFIX) != NULL
            ? REFUSE(&job, "that is the secret; give a host, and the secret when you are asked")
            : prepare(&job, false);
    if (status == VARVE_OK)
        status = address_check_served(&job.machine, &job.settings.own, !job.is_single, &job.error);
    if (status == VARVE_OK)
        status = ask_host(&job, operand, &host, &answer);
    if (status == VARVE_OK)
        status = make_way(&job, &host, &answer);
    json_decref(answer.view);

    if (status == VARVE_OK)
        status = start_node(&job, false);
    if (status == VARVE_OK && !job.machine.has_unit)
        print_line(stdout, "Start varved, which then joins by its setting cluster_join.");
    else if (status == VARVE_OK)
        print_line(stdout, "The node %s of the cluster %s is ready.", job.settings.name,
                   job.settings.cluster);
    return finish(&job, "cannot join", status);
}

/* secure */

static void print_client_settings(const struct job *job)
{
    char url[CLUSTER_URL_BYTES];
    const struct machine *machine = &job->machine;
    const bool has_own_certificate = machine->config.tls_cert_file[0] != '\0';
    printf("varved serves the network, with TLS and tokens. A client needs:\n\n");
    print_line(stdout, "    the URL   %s", host_url(&job->settings.own, HOST_VARVED, url));
    print_line(stdout, "    the CA    %s",
               has_own_certificate ? machine->config.peer_ca_file : machine->ca_path);
    printf("    a token   sudo varve token create NAME --scopes read,write\n\n");
    print_line(stdout, "Whoever has the secret in %s owns this server.", machine->secret_path);
}

int join_run_secure(const char *host, const struct flag_value *values)
{
    static struct job job = {.is_single = true};
    job.values = values;
    enum varve_status status = prepare(&job, true);
    if (status == VARVE_OK)
        status = address_check_served(&job.machine, &job.settings.own, !job.is_single, &job.error);
    if (status == VARVE_OK)
        status = start_node(&job, false);
    if (status == VARVE_OK)
        print_client_settings(&job);
    return finish(&job, "cannot secure the server", status);
}

/* leave */

/* A machine that was secured, or that has managed tokens, keeps demanding tokens. */
static enum varve_status start_single_server(struct job *job, bool was_last)
{
    const struct managed_file tokens = managed_file_locate(job->machine.config.data_dir);
    job->is_single = job->machine.is_secured || access(tokens.path, F_OK) == 0;
    if (!job->is_single)
        return machine_unconfigure(&job->machine, &job->error);

    /* If the cluster may continue elsewhere, its clients must not mistake this server for a node.
     * A new secret gives it a CA that they do not trust. */
    enum varve_status status = VARVE_OK;
    job->settings.cluster[0] = '\0';
    if (!was_last) {
        print_line(stdout,
                   "The cluster has other nodes, so this machine gets a new secret and CA.");
        status = secret_generate(&job->settings.secret, &job->error);
    }
    if (status == VARVE_OK)
        status = derive_credentials(job);
    return status == VARVE_OK ? start_node(job, false) : status;
}

int join_run_leave(const char *host, const struct flag_value *values)
{
    static struct job job;
    job.values = values;
    enum varve_status status = prepare(&job, true);
    if (status == VARVE_OK && job.machine.has_unit && !was_made_node(&job.machine))
        status = REFUSE(&job, "neither init nor join has run on this machine");
    if (status == VARVE_OK)
        status = check_may_leave(&job);

    /* The saved list lags behind a removal. But no other node has confirmed this one's membership,
     * so if it still has a quorum, it is the whole cluster. */
    const struct host own = local_host(&job);
    const bool was_last =
        status == VARVE_OK && (job.membership.list.count == 1 || has_quorum(&job, &own));
    if (status == VARVE_OK)
        status = stop_and_leave(&job);
    if (status == VARVE_OK && job.machine.has_unit)
        status = start_single_server(&job, was_last);

    if (status == VARVE_OK && !job.machine.has_unit)
        print_line(stdout,
                   "The store has a new history. Start varved without the cluster's settings.");
    else if (status == VARVE_OK && job.is_single)
        print_line(stdout, "varved is a single server again, still with TLS and its tokens. Its "
                           "store has a new history.");
    else if (status == VARVE_OK)
        print_line(stdout, "varved is a single server again, with the settings that it had before "
                           "it joined. Its store has a new history.");
    return finish(&job, "cannot leave the cluster", status);
}
