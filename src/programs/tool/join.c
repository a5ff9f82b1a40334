/*
 * varve-tool secure, and cluster init, join and leave. They check what they can before they change
 * anything, write the settings, restart varved, and wait. The joining itself is varved's. Without
 * systemd they only prepare the data of a stopped varved.
 */
#include "programs/tool/join.h"

#include <ctype.h>
#include <libgen.h>
#include <stdio.h>
#include <sys/stat.h>
#include <unistd.h>

#include "client/request.h"
#include "cluster/etcd/log.h"
#include "cluster/replication/checkpoints.h"
#include "cluster/supervision/etcd_program.h"
#include "cluster/supervision/space.h"
#include "format/filename.h"
#include "format/replica.h"
#include "os/env.h"
#include "os/sync.h"
#include "programs/common/print_line.h"
#include "programs/tool/address.h"
#include "programs/tool/machine.h"
#include "programs/tool/recovery.h"
#include "programs/tool/replace.h"
#include "secret/credentials.h"
#include "service/config/machine.h"
#include "service/config/managed_list.h"

#define CLUSTER_DEFAULT "varve"
#define POLL_US 200000u
#define REPORT_INTERVAL_MS 10000u /* how often a long wait prints what it is waiting for */

#define REFUSE(job, ...) error_set(&(job)->error, VARVE_INVALID, __VA_ARGS__)
#define GIVEN(job, flag) ((job)->values[CLUSTER_FLAG_##flag].given)
#define TEXT_OF(job, flag) ((job)->values[CLUSTER_FLAG_##flag].text)

/* One run of init, join, secure or leave. */
struct job {
    const struct flag_value *values;
    struct machine machine;
    struct node_settings settings; /* what the machine is to become */
    struct membership membership;  /* zeroed if the machine has none of etcd's data */
    struct member_list last_list;  /* the saved members, even if etcd's data is gone */
    bool is_single;                /* the machine is to be a secure server without a cluster */
    bool has_new_secret;
    bool has_changed_store; /* so the earlier settings must not be restored */

    /* For requests to nodes. */
    struct credentials *credentials;
    struct cluster_options options;
    json_t *response; /* owned: the body of the last one, or NULL */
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

/* True for a single server that `secure` has set up. */
static bool is_secured_alone(const struct machine *machine)
{
    return machine->is_secured && !config_is_node(&machine->config);
}

/* True if init or join has written the unit's settings. */
static bool was_made_node(const struct machine *machine)
{
    return machine->old_drop_in.size > 0 && !is_secured_alone(machine);
}

/* True if the machine has a secret, other than that of a secure single server. */
static bool has_cluster_secret(const struct machine *machine)
{
    return machine->old_secret.size > 0 && !is_secured_alone(machine);
}

/* Sets the secret that varved is to use: the one in --secret-file, or else the machine's own. If
 * there is neither, join asks the operator, and the other commands generate one. */
static enum varve_status choose_secret(struct job *job, bool is_joining)
{
    const struct machine *machine = &job->machine;
    struct secret *secret = &job->settings.secret;
    if (GIVEN(job, SECRET_FILE))
        return secret_load(TEXT_OF(job, SECRET_FILE), secret, &job->error);

    /* A single server keeps its secret, and so its CA, unless it joins another's cluster. */
    if (is_joining && !has_cluster_secret(machine))
        return ask_for_secret(job);
    if (machine->old_secret.size > 0)
        return secret_load(machine->secret_path, secret, &job->error);

    /* This tool has not configured the machine, but the operator has set secret_file by hand. */
    if (machine->old_drop_in.size == 0 && machine->config.secret_file[0] != '\0')
        return secret_load(machine->config.secret_file, secret, &job->error);

    job->has_new_secret = true;
    return secret_generate(secret, &job->error);
}

/* Returns the flag's text if it is given, or else the current setting, or else the default. */
static const char *flag_or_setting(const struct job *job, enum cluster_flag flag,
                                   const char *setting, const char *default_text)
{
    if (job->values[flag].given)
        return job->values[flag].text;
    return setting[0] != '\0' ? setting : default_text;
}

/* Validates and copies the name of a node or cluster. `option` is where a user can give another. */
static enum varve_status copy_name(struct job *job, const char *text, const char *option,
                                   char ret_name[CLUSTER_NAME_BYTES])
{
    if (!log_name_is_valid(varve_slice_str(text)))
        return REFUSE(job, "the name \"%s\" is not 1 to 32 of a-z, 0-9 and -; give one with %s",
                      text, option);
    memcpy(ret_name, text, strlen(text) + 1);
    return VARVE_OK;
}

/* Sets this machine's address in job->settings, and for a node also its name and its cluster's. */
static enum varve_status choose_address_and_names(struct job *job)
{
    const struct service_config *config = &job->machine.config;
    struct node_settings *settings = &job->settings;

    /* By default the address has the full host name, and the node is named after its first part. */
    char host[HOST_NAME_BYTES], address[CLUSTER_URL_BYTES];
    machine_find_name(host);
    snprintf(address, sizeof address, "%s:%u", host, config->listen_port);
    host[strcspn(host, ".")] = '\0';

    const char *own = flag_or_setting(job, CLUSTER_FLAG_ADDRESS, config->peer_url, address);
    if (!host_parse(varve_slice_str(own), &settings->own))
        return REFUSE(job, "\"%s\" is not HOST or HOST:PORT; give one with --address", own);
    if (job->is_single)
        return VARVE_OK;

    const char *name = flag_or_setting(job, CLUSTER_FLAG_NAME, config->node_name, host);
    RETURN_UNLESS_OK(copy_name(job, name, "--name", settings->name));
    name = flag_or_setting(job, CLUSTER_FLAG_CLUSTER, config->cluster, CLUSTER_DEFAULT);
    return copy_name(job, name, "--cluster", settings->cluster);
}

/* Checks that the command can work without systemd. It then changes only the data of a stopped
 * varved, and the operator writes the settings. */
static enum varve_status check_without_unit(struct job *job)
{
    if (!config_is_node(&job->machine.config))
        return REFUSE(job, "these settings are not those of a node; see containers.md");
    if (GIVEN(job, NAME) || GIVEN(job, ADDRESS) || GIVEN(job, CLUSTER) || GIVEN(job, SECRET_FILE))
        return REFUSE(job, "without systemd, change node_name, peer_url, cluster and the secret in "
                           "varved's own settings");

    /* Folders that root creates would stay root's, since no systemd corrects their owner. */
    struct stat folder;
    if (stat(job->machine.config.data_dir, &folder) == 0 && geteuid() == 0 && folder.st_uid != 0)
        return REFUSE(job, "run this as the user %u, who owns the store", (unsigned)folder.st_uid);
    return machine_stop(&job->machine, &job->error); /* only checks that varved is stopped */
}

/* Refuses a machine whose current settings this command cannot handle. */
static enum varve_status check_settings(struct job *job)
{
    const struct service_config *config = &job->machine.config;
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
    return VARVE_OK;
}

/* Reads what varved has saved about its place in a cluster. The list of members is always kept. The
 * membership counts only if etcd's data is still there, or a new cluster has been requested. */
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

/* Derives from the chosen secret the CA and the token with which this tool talks to nodes, and sets
 * job->options to use them. */
static enum varve_status derive_credentials(struct job *job)
{
    const struct service_config *config = &job->machine.config;
    credentials_free(job->credentials);
    job->credentials = NULL;

    const struct credentials_options options = {job->settings.cluster, "", config->peer_ca_file};
    RETURN_UNLESS_OK(
        credentials_new(&job->settings.secret, &options, &job->credentials, &job->error));

    /* Only the scheme of peer_url is used. The settings that this tool writes always have TLS. */
    job->options =
        (struct cluster_options){.peer_url = job->machine.has_unit ? "https:" : config->peer_url,
                                 .insecure = config->insecure,
                                 .peer_ca_file = job->credentials->paths[CREDENTIAL_PEER_CA],
                                 .peer_token_file = job->credentials->paths[CREDENTIAL_PEER_TOKEN]};
    return VARVE_OK;
}

/* Begins each command: reads and checks the machine's current state, and chooses the address, the
 * names and the secret in job->settings. varved and its data stay as they are. */
static enum varve_status prepare_job(struct job *job, bool is_joining)
{
    const char *config_path = GIVEN(job, CONFIG) ? TEXT_OF(job, CONFIG) : NULL;
    RETURN_UNLESS_OK(machine_read(&job->machine, config_path, &job->error));
    RETURN_UNLESS_OK(check_settings(job));
    if (!job->machine.has_unit)
        RETURN_UNLESS_OK(check_without_unit(job));
    RETURN_UNLESS_OK(read_membership(job));

    RETURN_UNLESS_OK(choose_address_and_names(job));
    if (GIVEN(job, ADDRESS))
        RETURN_UNLESS_OK(address_check_name(&job->settings.own, &job->error));
    RETURN_UNLESS_OK(choose_secret(job, is_joining));
    return derive_credentials(job);
}

static enum varve_status check_address_is_served(struct job *job)
{
    return address_check_served(&job->machine, &job->settings.own, !job->is_single, &job->error);
}

/* Refuses a machine that cannot run a member of etcd. `view` is as in etcd_check_version. */
static enum varve_status check_etcd_can_run(struct job *job, const json_t *view)
{
    const bool needs_new_member = GIVEN(job, AGAIN) || !folder_has_data(&job->machine.folder);
    if (needs_new_member)
        RETURN_UNLESS_OK(space_check_for_etcd(job->machine.config.data_dir, &job->error));
    RETURN_UNLESS_OK(etcd_check_version(view, &job->error));

    const uint64_t memory = machine_memory_bytes(&job->machine);
    const enum varve_status status =
        machine_check_node_memory(&job->machine.config, memory, &job->error);
    const bool is_init_again = view == NULL && GIVEN(job, AGAIN);
    if (status == VARVE_OK || !is_init_again)
        return status;

    /* This may be the last machine of a cluster, so nothing may stand in the way of its recovery.
     */
    print_line(stderr, "varve-tool: warning: %s", job->error.text);
    return VARVE_OK;
}

/* Waiting */

/* Returns the address at which this tool reaches the varved of this machine. */
static struct host local_host(const struct job *job)
{
    const struct service_config *config = &job->machine.config;
    struct host host = job->settings.own;

    /* The operator's certificate is only known to be valid for the machine's public address. */
    if (config->tls_cert_file[0] != '\0')
        return host;

    /* Otherwise use an IP address, because the machine's name may not lead to it from here. */
    const bool serves_loopback = strcmp(config->listen_host, "0.0.0.0") == 0 ||
                                 strncmp(config->listen_host, "127.", 4) == 0 ||
                                 config->listen_host[0] == ':'; /* :: or ::1 */
    host_set_address(&host, serves_loopback ? "127.0.0.1" : config->listen_host);
    return host;
}

/* Sends a request as the administrator. Returns 200 for any success, the HTTP status of a failure,
 * or 0 if there was no response. After a failure, job->error has the reason. */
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
    client->is_direct = true; /* ignore http_proxy */
    if (target_begin(client, path) != VARVE_OK || request_perform(client, &request) != VARVE_OK) {
        http_status = client->failure.http_status;
        (void)REFUSE(job, "%s", client->failure.text);
    }
    json_decref(job->response);
    job->response = request_parse_response(client, JSON_DECODE_INT_AS_REAL);
    varve_client_close(client);
    return http_status;
}

/* Prints a warning for each setting that differs between nodes, according to the response to GET
 * /cluster. Settings are not replicated. A node that lacks the load balancer's name, for example,
 * is ready, and yet fails every client that uses that name. */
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

/* Evaluates a node's response to GET /cluster. VARVE_OK: it is ready. VARVE_BUSY: it is not yet.
 * VARVE_CORRUPT: its store has failed. In both cases job->error has the reason. */
static enum varve_status check_node_state(struct job *job, json_t *view)
{
    const char *state = tree_text_at(view, "state"), *reason = tree_text_at(view, "reason");
    const char *etcd_problem = tree_text_at(json_object_get(view, "etcd"), "problem");
    if (strcmp(state, "failed") == 0)
        return error_set(&job->error, VARVE_CORRUPT, "%s", reason);
    if (strcmp(state, "ready") != 0)
        return error_set(&job->error, VARVE_BUSY, "%s",
                         etcd_problem[0] != '\0' ? etcd_problem : reason);
    if (json_array_size(json_object_get(view, "nodes")) == 0)
        return error_set(&job->error, VARVE_BUSY, "the node has not read the list of nodes yet");

    warn_of_differences(view);
    return VARVE_OK;
}

/* Asks this machine's varved once whether it is ready. With `creates_cluster`, also tells it to
 * create a cluster if it is in none yet. VARVE_BUSY: ask again; job->error says what is missing.
 * VARVE_CORRUPT: its store has failed. VARVE_INVALID: it refuses to create a cluster. */
static enum varve_status poll_varved(struct job *job, bool creates_cluster)
{
    /* A single server is ready when it accepts the administrator's token. */
    const struct host host = local_host(job);
    if (job->is_single) {
        const long http_status = send_request(job, &host, "GET", "/admin/tokens");
        return http_status == 200 ? VARVE_OK : VARVE_BUSY;
    }

    struct host_answer answer;
    if (host_ask(&job->options, &host, NULL, &answer, &job->error) != VARVE_OK)
        return VARVE_BUSY; /* it may not be listening yet */
    const enum varve_status status = check_node_state(job, answer.view);
    json_decref(answer.view);

    const bool is_in_cluster = answer.cluster_id != 0;
    if (status != VARVE_BUSY || !creates_cluster || is_in_cluster)
        return status;

    /* 409 Conflict is final. After a success or any other failure, keep polling. */
    const long http_status = send_request(job, &host, "POST", "/admin/cluster/init");
    return http_status == 409 ? VARVE_INVALID : VARVE_BUSY;
}

/* Polls varved until it is ready or has failed. VARVE_BUSY: it is not ready after --timeout.
 * VARVE_INVALID: it does not start, or refuses to create a cluster. */
static enum varve_status wait_until_ready(struct job *job, bool creates_cluster)
{
    const uint64_t deadline_ms = monotonic_ms() + job->values[CLUSTER_FLAG_TIMEOUT].number;
    uint64_t reported_ms = monotonic_ms();
    for (;;) {
        enum varve_status status = machine_check_unit(&job->error);
        if (status == VARVE_OK)
            status = poll_varved(job, creates_cluster);
        if (status != VARVE_BUSY || monotonic_ms() >= deadline_ms)
            return status;

        if (monotonic_ms() >= reported_ms + REPORT_INTERVAL_MS) {
            print_line(stderr, "varve-tool: waiting: %s", job->error.text);
            reported_ms = monotonic_ms();
        }
        sleep_us(POLL_US);
    }
}

/* Returns whether varved has converted a single server's store into a node's during this command.
 * Such a store opens only with the new settings and the new secret. If that is possible at all,
 * this stops varved, in order to open the store. */
static bool stop_and_detect_conversion(struct job *job)
{
    /* The machine is not to become a node, or it was one before. */
    if (job->is_single || config_is_node(&job->machine.config))
        return false;

    struct store_position position = {0};
    struct varve_error error = {0};
    if (machine_stop(&job->machine, &error) != VARVE_OK)
        return false;
    if (recovery_read_position(job->machine.config.data_dir, &position, &error) != VARVE_OK)
        return false;
    return position.is_replica;
}

/* After a failure, restores the earlier settings, unless the store has changed and no longer fits
 * them. Tells the operator which settings are in force. */
static void revert_settings(struct job *job)
{
    if (!job->machine.has_unit)
        return; /* without systemd, this tool writes no settings */

    if (!job->has_changed_store)
        job->has_changed_store = stop_and_detect_conversion(job);

    struct varve_error error = {0};
    if (job->has_changed_store)
        print_line(stderr,
                   "varve-tool: the store has changed, so the new settings stay; fix the "
                   "cause below, and run this again%s",
                   GIVEN(job, AGAIN) ? ", but without --again" : "");
    else if (machine_revert(&job->machine, &error) == VARVE_OK)
        print_line(stderr, "varve-tool: the earlier settings are back");
    else
        (void)tool_fail("cannot put the settings back", error.status, &error);
}

/* Restarts varved with job->settings, and waits until it is ready. If varved rejects the settings,
 * reverts them. VARVE_BUSY: it is not ready after --timeout. */
static enum varve_status start_varved(struct job *job, bool creates_cluster)
{
    /* Without systemd the operator starts varved. A request to create a cluster waits in a file. */
    if (!job->machine.has_unit && creates_cluster)
        return machine_request_cluster(&job->machine, &job->error);
    if (!job->machine.has_unit)
        return VARVE_OK;

    enum varve_status status = machine_configure(&job->machine, &job->settings, &job->error);
    const bool has_started = status == VARVE_OK;
    if (has_started)
        status = wait_until_ready(job, creates_cluster);
    if (status == VARVE_OK)
        return VARVE_OK;

    /* Revert only if varved could not start or has refused (VARVE_INVALID). A node that only takes
     * long, or whose store has failed, may be a voter already, whom the others' quorum needs. */
    machine_print_log(&job->machine);
    if (!has_started || status == VARVE_INVALID)
        revert_settings(job);
    return status;
}

/* Ends a command: prints its failure, if any, after the words `what`, and frees the job's memory.
 * Returns the exit code. VARVE_BUSY means that the wait for varved has timed out. */
static int finish_job(struct job *job, const char *what, enum varve_status status)
{
    if (status == VARVE_BUSY) {
        (void)tool_fail("the node is not ready in time", status, &job->error);
        print_line(stderr,
                   "varve-tool: varved keeps trying; to wait for it, or to change --address, "
                   "run this command again%s",
                   GIVEN(job, AGAIN) ? ", but without --again" : "");
    } else if (status != VARVE_OK) {
        (void)tool_fail(what, status, &job->error);
    }
    json_decref(job->response);
    credentials_free(job->credentials);
    machine_deinit(&job->machine);
    return tool_exit_of(status);
}

/* Data */

enum varve_status join_leave_store(const char *path, struct varve_error *ret_error)
{
    /* etcd's folder has the store's name with a suffix, so the path must end with that name. */
    char copy[PATH_MAX];
    snprintf(copy, sizeof copy, "%s", path);
    if (strcmp(basename(copy), ".") == 0 || strcmp(basename(copy), "..") == 0)
        return error_set_path(ret_error, VARVE_INVALID, path,
                              "give a path that ends with the name of the store's folder");

    /* Check etcd's folder first, so that the store stays unchanged if that cannot be cleared. */
    RETURN_UNLESS_OK(machine_check_etcd(path, ret_error));
    RETURN_UNLESS_OK(varve_replica_leave(path, ret_error));

    const enum varve_status status = checkpoints_clear(path);
    if (status != VARVE_OK)
        return error_set_path(ret_error, status, path,
                              "cannot remove its folder of checkpoints: %s", status_reason(status));
    return machine_clear_etcd(path, ret_error);
}

/* Stops varved, turns its store into one that belongs to no cluster, and puts etcd's data aside. */
static enum varve_status stop_and_leave(struct job *job)
{
    const char *path = job->machine.config.data_dir;
    RETURN_UNLESS_OK(machine_stop(&job->machine, &job->error));
    const enum varve_status status = join_leave_store(path, &job->error);
    job->has_changed_store = true;

    /* The store belongs to no cluster, as after an earlier run, or there is no store. */
    if (status == VARVE_INVALID || status == VARVE_NOT_FOUND)
        return machine_clear_etcd(path, &job->error);
    return status;
}

#define MOUNT_ADVICE "see \"If the store is a mount point\" in cluster.md"

/* Puts the store of the stopped varved aside, and moves the folder `path` into its place. */
static enum varve_status replace_store(struct job *job, const char *path)
{
    RETURN_UNLESS_OK(machine_replace_store(job->machine.config.data_dir, path, &job->error));
    job->has_changed_store = true;
    return VARVE_OK;
}

/* Asks another member of this machine's cluster, and returns whether it still lists this machine.
 * A member that does not respond counts as a no. But it may only be cut off, so the operator gets a
 * warning. */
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

/* Refuses if another member still lists this machine. The others could lose their quorum if it left
 * without being removed first. */
static enum varve_status check_may_leave(struct job *job)
{
    const struct member_list *list = &job->membership.list;
    for (size_t i = 0; i < list->count; i++) {
        if (lists_this_machine(job, &list->at[i]))
            return REFUSE(job,
                          "the node %s still counts on this one; first run `varve cluster "
                          "remove-node`, for this node or for all others",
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
static enum varve_status restore_store(struct job *job)
{
    char path[PATH_MAX];
    RETURN_UNLESS_OK(
        machine_make_store(job->machine.config.data_dir, MOUNT_ADVICE, path, &job->error));
    print_line(stdout, "The new cluster has only what is restored, so later writes are lost. Nodes "
                       "that do not respond must stay off until they have joined it.");

    /* Run `varve-tool restore`. Our last four flags, from --until on, are its first four. Its other
     * two, --salvage and --replace, fall on the unused values behind ours, and so are unset. */
    _Static_assert(CLUSTER_FLAG_COUNT + 2 <= TOOL_FLAGS_MAX, "restore reads two more values");
    char *operands[] = {(char *)TEXT_OF(job, FROM), path, NULL};
    struct flag_value values[TOOL_FLAGS_MAX];
    memcpy(values, job->values, sizeof values);
    struct flag_value *above = &values[CLUSTER_FLAG_ABOVE];
    above->number = replace_choose_above(job->machine.config.data_dir, above->number);
    if (tool_restore.run(operands, &values[CLUSTER_FLAG_UNTIL]) != TOOL_OK) {
        (void)rmdir(path); /* a restore that fails leaves it empty */
        return REFUSE(job, "nothing was changed");
    }

    RETURN_UNLESS_OK(machine_stop(&job->machine, &job->error));
    RETURN_UNLESS_OK(replace_store(job, path));
    return machine_clear_etcd(job->machine.config.data_dir, &job->error);
}

/* Finds the history and the revision of this machine's store. If varved has the store open, this
 * asks varved instead of stopping it, so that the command can still refuse without any effect. */
static enum varve_status read_own_position(struct job *job, struct store_position *ret_position)
{
    enum varve_status status =
        recovery_read_position(job->machine.config.data_dir, ret_position, &job->error);
    if (status == VARVE_NOT_FOUND)
        return REFUSE(job, "this machine has no store, so the new cluster would be empty; run this "
                           "on a machine that has one, or restore a backup with --from");
    if (status != VARVE_LOCKED)
        return status;

    /* varved is running. If it is a single server, the caller's zeroed position is right: its store
     * is no replica. */
    if (!config_is_node(&job->machine.config))
        return VARVE_OK;

    struct host host = local_host(job);
    struct host_answer answer;
    host.port = job->machine.config.listen_port; /* it still runs with the old settings */
    status = host_ask(&job->options, &host, NULL, &answer, NULL);
    *ret_position = recovery_position_of(&answer);
    json_decref(answer.view);
    if (status != VARVE_OK || ret_position->history == 0)
        return REFUSE(job, "varved does not say how new its store is; stop it, and run this again");
    return VARVE_OK;
}

/* Checks that no other node has a newer store than this machine, since a new cluster from this
 * store would lose writes otherwise. The operator can accept that loss. */
static enum varve_status check_is_newest(struct job *job, const struct recovery *recovery)
{
    struct store_position own = {0};
    RETURN_UNLESS_OK(read_own_position(job, &own));

    /* There is nobody to compare with: this is a single server, or has left in an earlier run. */
    if (!own.is_replica && job->last_list.count == 0)
        return VARVE_OK;

    struct varve_error loss = {0};
    const enum varve_status status = recovery_compare(recovery, &own, &loss);
    if (status == VARVE_OK)
        return VARVE_OK;

    /* VARVE_CONFLICT: a newer store is known to exist, so only the flag can accept the loss. */
    if (status == VARVE_CONFLICT && !GIVEN(job, ACCEPT_DATA_LOSS))
        return REFUSE(job, "%s; run this there, or add --accept-data-loss", loss.text);

    print_line(stderr, "varve-tool: warning: %s", loss.text);
    if (GIVEN(job, ACCEPT_DATA_LOSS))
        return VARVE_OK;

    /* Some stores could not be compared, so a loss is only possible. A yes is enough for that. */
    if (ask_operator("Create the cluster from this store anyway?"))
        return VARVE_OK;
    return REFUSE(job, "nothing was changed; start the other nodes, and give new addresses with "
                       "--hosts, or compare the stores with `varve-tool cluster position`; to "
                       "continue from this store, add --accept-data-loss");
}

/* Checks that the old cluster cannot continue on the other machines, and then prepares the store
 * and the tokens with which the new one begins. The store is this machine's own, or is restored
 * from the backup that --from names. */
static enum varve_status prepare_first_store(struct job *job, struct recovery *recovery)
{
    const struct service_config *config = &job->machine.config;
    RETURN_UNLESS_OK(recovery_ask(recovery, &job->error));

    /* A restore goes back on purpose, so it compares no stores. All other nodes must be off. */
    const bool restores = GIVEN(job, FROM);
    RETURN_UNLESS_OK(recovery_check_quorum(recovery, /* must_be_off */ restores, &job->error));
    if (restores) {
        RETURN_UNLESS_OK(restore_store(job));
    } else {
        RETURN_UNLESS_OK(check_is_newest(job, recovery));
        RETURN_UNLESS_OK(stop_and_leave(job));
    }
    return recovery_take_tokens(recovery, config->cluster, config->data_dir, &job->error);
}

/* For `init --again`: gives up the old cluster, so that varved can create a new one. First asks the
 * other machines, which are those of the saved list, of the settings and of --hosts. */
static enum varve_status abandon_old_cluster(struct job *job)
{
    const struct hosts *hosts = &job->settings.hosts;
    struct recovery recovery = {&job->options, &job->last_list, job->machine.config.node_name};
    for (size_t i = 0; i < hosts->count; i++) {
        if (!host_equals(&hosts->at[i], &job->settings.own))
            hosts_add(&recovery.hosts, &hosts->at[i]);
    }
    if (GIVEN(job, HOSTS) && !hosts_parse(&recovery.hosts, TEXT_OF(job, HOSTS)))
        return REFUSE(job, "--hosts takes HOST or HOST:PORT, separated by commas");

    const enum varve_status status = prepare_first_store(job, &recovery);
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

/* Checks that `init` without --again is safe here. It may be repeated on a node, but must not
 * create a second cluster beside the one that this machine has been in. */
static enum varve_status check_may_init(struct job *job)
{
    const struct machine *machine = &job->machine;
    if (!machine->has_unit)
        return REFUSE(job, "without systemd, start all nodes and run `varve cluster init`; to "
                           "replace a cluster, add --again");
    if (!was_made_node(machine))
        return VARVE_OK;

    /* With etcd's data, the node simply stays in its cluster. */
    if (folder_has_data(&machine->folder)) {
        if (strcmp(job->settings.cluster, machine->config.cluster) == 0)
            return VARVE_OK;
        return REFUSE(job, "this machine is in the cluster %s; another name needs --again",
                      machine->config.cluster);
    }

    /* A wiped node's cluster may still be running. varved cannot always find that out, because the
     * machine that has created a cluster has no other hosts in its settings. */
    if (!machine_has_store(machine))
        return REFUSE(job, "this machine has been a node, and has lost its data; to take its place "
                           "again, run `varve-tool cluster join` with another node; for a new, "
                           "empty cluster, first run `varve-tool cluster leave`");
    return VARVE_OK;
}

/* Tells the operator how the other machines join the new cluster. */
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

/* Makes this machine the first node of a cluster. With --again, that replaces its current one. */
static enum varve_status create_cluster(struct job *job)
{
    struct node_settings *settings = &job->settings;
    RETURN_UNLESS_OK(prepare_job(job, /* is_joining */ false));
    RETURN_UNLESS_OK(check_address_is_served(job));
    RETURN_UNLESS_OK(check_etcd_can_run(job, NULL));
    if (!hosts_parse(&settings->hosts, job->machine.config.cluster_join))
        return REFUSE(job, "the setting cluster_join is malformed");
    if (GIVEN(job, AGAIN))
        RETURN_UNLESS_OK(abandon_old_cluster(job));
    else
        RETURN_UNLESS_OK(check_may_init(job));

    /* A new cluster has only this host. But without --again, the hosts of an earlier join stay in
     * the settings: they keep a machine that has lost etcd's data from creating a second one. */
    if (GIVEN(job, AGAIN) || settings->hosts.count <= 1)
        settings->hosts = (struct hosts){.count = 1, .at = {settings->own}};

    RETURN_UNLESS_OK(start_varved(job, /* creates_cluster */ true));
    print_next_steps(job);
    return VARVE_OK;
}

int join_run_init(const char *host, const struct flag_value *values)
{
    static struct job job;
    job.values = values;
    return finish_job(&job, "cannot create the cluster", create_cluster(&job));
}

/* join */

#define OTHER_CAUSES_OF_DISTRUST                                                                   \
    "or init has printed another name for it, or it has a certificate of its own, whose CA must "  \
    "be in peer_ca_file here"

/* Returns what the operator should check if the host that is to be joined cannot be asked. */
static const char *advice_for(const struct job *job, const struct varve_error *error)
{
    if (!host_error_is_distrust(error->text))
        return "check the name, and that init or join has run there";

    /* A certificate was refused. The operator may not know that the machine's secret was used. */
    if (has_cluster_secret(&job->machine) && !GIVEN(job, SECRET_FILE))
        return "either it has another secret than this machine, so give that with "
               "--secret-file, " OTHER_CAUSES_OF_DISTRUST;
    return "either the secret is wrong, " OTHER_CAUSES_OF_DISTRUST;
}

/* Asks the host that the operator has named in `text` about its cluster, and copies the cluster's
 * name and hosts into job->settings. The caller releases ret_answer->view after any status. */
static enum varve_status discover_cluster(struct job *job, const char *text, struct host *ret_host,
                                          struct host_answer *ret_answer)
{
    struct varve_error error = {0};
    if (!host_parse(varve_slice_str(text), ret_host))
        return REFUSE(job, "\"%s\" is not HOST or HOST:PORT", text);
    if (host_ask(&job->options, ret_host, NULL, ret_answer, &error) != VARVE_OK)
        return REFUSE(job, "%s: %s: %s", text, advice_for(job, &error), error.text);
    if (ret_answer->cluster_id == 0)
        return REFUSE(job, "%s is in no cluster yet; run `varve-tool cluster init` there", text);
    if (ret_answer->member_id == job->membership.own_id)
        return REFUSE(job, "%s is this machine; name another node of the cluster", text);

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
    return copy_name(job, tree_text_at(ret_answer->view, "cluster"), "init", job->settings.cluster);
}

/* True if this machine comes from another cluster than that of `answer`, or has been removed from
 * it. Its store may then have writes that this cluster lacks. */
static bool is_outsider(const struct job *job, const struct host_answer *answer)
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
static bool host_has_store(struct job *job, const struct host *host)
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
static bool host_has_quorum(struct job *job, const struct host *host)
{
    const long http_status = send_request(job, host, "GET", "/cluster/slots");
    return http_status == 200 || http_status == 404;
}

/* Stops varved, and replaces its store with an empty folder, so that it fetches the cluster's store
 * when it joins. Also puts etcd's data aside, unless the cluster needs this machine's vote.
 * `is_member`: this machine has etcd's data of the cluster of `host`. */
static enum varve_status put_data_aside(struct job *job, const struct host *host, bool is_member)
{
    char path[PATH_MAX];
    RETURN_UNLESS_OK(
        machine_make_store(job->machine.config.data_dir, MOUNT_ADVICE, path, &job->error));

    /* Ask the host only after varved has stopped here. Otherwise two machines could each see the
     * other's store, and both give up their own. */
    enum varve_status status = machine_stop(&job->machine, &job->error);
    if (status == VARVE_OK && !host_has_store(job, host))
        status = REFUSE(job, "%s has no store now, so this machine keeps its own", host->name);
    if (status != VARVE_OK) {
        (void)rmdir(path); /* it is only an empty folder */
        revert_settings(job);
        return status;
    }

    const bool is_vote_needed = is_member && !host_has_quorum(job, host);
    RETURN_UNLESS_OK(replace_store(job, path));
    if (!is_vote_needed)
        return machine_clear_etcd(job->machine.config.data_dir, &job->error);
    print_line(stdout, "etcd's data stays, because the others have no quorum without it.");
    return VARVE_OK;
}

/* Puts this machine's data aside if it would keep the machine from joining the cluster of `host`,
 * or if --again asks for that. `answer` is the host's response to GET /cluster. */
static enum varve_status put_data_aside_if_needed(struct job *job, const struct host *host,
                                                  const struct host_answer *answer)
{
    const bool has_foreign_data = is_outsider(job, answer);
    if (!has_foreign_data && !GIVEN(job, AGAIN))
        return VARVE_OK;

    /* The clusters of a sharded store share their secret. So if the operator has named a host of
     * the wrong one, that would accept this machine, although its own cluster still needs it. */
    const bool changes_cluster = strcmp(job->settings.cluster, job->machine.config.cluster) != 0;
    if (changes_cluster && check_may_leave(job) != VARVE_OK)
        return REFUSE(job,
                      "%s is in the cluster %s, but the cluster %s still counts on this machine; "
                      "name a node of that one, or first run `varve cluster remove-node` there",
                      host->name, job->settings.cluster, job->machine.config.cluster);

    if (strcmp(tree_text_at(answer->view, "state"), "ready") != 0)
        return REFUSE(job, "%s is not ready, so this machine keeps its data; there: %s", host->name,
                      tree_text_at(answer->view, "reason"));

    bool is_confirmed = GIVEN(job, YES) || GIVEN(job, AGAIN);
    if (!is_confirmed)
        is_confirmed =
            ask_operator("This machine has data, but is not in that cluster, as after a removal or "
                         "a restore.\nPut its store aside, and fetch the cluster's?");
    if (!is_confirmed)
        return REFUSE(job,
                      "this machine has data, but is not in the cluster of %s, as after a removal "
                      "or a restore; with --yes, its data is put aside",
                      host->name);

    const bool is_member = !has_foreign_data && folder_has_data(&job->machine.folder);
    return put_data_aside(job, host, is_member);
}

/* Makes this machine a node of the cluster to which the host `host_text` belongs. */
static enum varve_status join_cluster(struct job *job, const char *host_text)
{
    /* Check this first, because later errors would print the secret as the name of a host. */
    if (strstr(host_text, SECRET_PREFIX) != NULL)
        return REFUSE(job, "that is the secret; give a host, and the secret when you are asked");
    RETURN_UNLESS_OK(prepare_job(job, /* is_joining */ true));
    RETURN_UNLESS_OK(check_address_is_served(job));

    struct host host;
    struct host_answer answer = {0};
    enum varve_status status = discover_cluster(job, host_text, &host, &answer);
    if (status == VARVE_OK)
        status = check_etcd_can_run(job, answer.view);
    if (status == VARVE_OK)
        status = put_data_aside_if_needed(job, &host, &answer);
    json_decref(answer.view);
    if (status != VARVE_OK)
        return status;

    RETURN_UNLESS_OK(start_varved(job, /* creates_cluster */ false));
    if (job->machine.has_unit)
        print_line(stdout, "The node %s of the cluster %s is ready.", job->settings.name,
                   job->settings.cluster);
    else
        print_line(stdout, "Start varved, which then joins by its setting cluster_join.");
    return VARVE_OK;
}

int join_run_join(const char *host, const struct flag_value *values)
{
    static struct job job;
    job.values = values;
    return finish_job(&job, "cannot join", join_cluster(&job, host));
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

static enum varve_status secure_server(struct job *job)
{
    RETURN_UNLESS_OK(prepare_job(job, /* is_joining */ false));
    RETURN_UNLESS_OK(check_address_is_served(job));
    RETURN_UNLESS_OK(start_varved(job, /* creates_cluster */ false));

    /* The operator's own `listen` may win over that of this tool, so ask varved which it uses. */
    const struct host host = local_host(job);
    if (send_request(job, &host, "GET", "/stats") != 200)
        return VARVE_INVALID;
    struct service_config *config = &job->machine.config;
    const char *listen = tree_text_at(json_object_get(job->response, "config"), "listen");
    char reason[CONFIG_REASON_BYTES];
    if (!config_field_set(&config_fields[CONFIG_AT_listen], config, listen, reason))
        return REFUSE(job, "varved does not report its address: %s", reason);

    if (config_host_is_loopback(config->listen_host) && !job->machine.uses_socket_unit)
        print_line(stdout,
                   "varved has TLS and tokens, but only this machine can connect by HTTP, because "
                   "you have set listen to %s.",
                   config->listen);
    else
        print_client_settings(job);
    return VARVE_OK;
}

int join_run_secure(const struct flag_value *values)
{
    static struct job job = {.is_single = true};
    job.values = values;
    return finish_job(&job, "cannot secure the server", secure_server(&job));
}

/* leave */

/* Starts varved as a single server after it has left its cluster. `was_last`: the cluster had no
 * other nodes. */
static enum varve_status start_single_server(struct job *job, bool was_last)
{
    /* A machine that was secured, or that has managed tokens, keeps TLS and tokens. Any other one
     * returns to the settings that it had before it joined. */
    const struct managed_file tokens = managed_file_locate(job->machine.config.data_dir);
    const bool stays_secure = job->machine.is_secured || access(tokens.path, F_OK) == 0;
    if (!stays_secure)
        return machine_unconfigure(&job->machine, &job->error);
    job->is_single = true;
    job->settings.cluster[0] = '\0';

    /* If the cluster may continue elsewhere, its clients must not mistake this server for a node.
     * A new secret gives it a CA that they do not trust. */
    if (!was_last) {
        print_line(stdout,
                   "The cluster has other nodes, so this machine gets a new secret and CA.");
        RETURN_UNLESS_OK(secret_generate(&job->settings.secret, &job->error));
    }
    RETURN_UNLESS_OK(derive_credentials(job));
    return start_varved(job, /* creates_cluster */ false);
}

/* Tells the operator what a continuous backup and its drill need after `leave`. They may run on
 * another machine. `was_last`: the cluster had no other nodes. */
static void print_backup_advice(const struct job *job, bool was_last)
{
    if (!was_last) {
        print_line(stdout, "If the cluster continues and has a backup, remove this server from "
                           "VARVE_URL in backup.env. If this server replaces the cluster, see "
                           "\"Go back to one node\" in cluster.md for the backup and the drill.");
        return;
    }
    printf("If you use `varve backup to`, edit its backup.env:\n\n");
    if (job->is_single || !job->machine.has_unit)
        printf("  1. Leave only this server in VARVE_URL.\n");
    else
        printf("  1. Set VARVE_URL, VARVE_CACERT and VARVE_CLIENT_TOKEN as before the cluster.\n");
    printf("  2. Restart varve-backup. It warns once of another store, and sends a new base.\n"
           "  3. Add `--history ID` to DRILL_OPTIONS, or the drill fails. The ID is in the last\n"
           "     line of `varve backup ls BUCKET`, once that base is complete.\n");
}

/* Turns this node into a single server, if no other node still counts on it. */
static enum varve_status leave_cluster(struct job *job)
{
    RETURN_UNLESS_OK(prepare_job(job, /* is_joining */ false));
    if (job->machine.has_unit && !was_made_node(&job->machine))
        return REFUSE(job, "neither init nor join has run on this machine");
    RETURN_UNLESS_OK(check_may_leave(job));

    /* The saved list may still have nodes that were removed. But no other node lists this one, so
     * if it still has a quorum, it is the whole cluster. */
    const struct host own = local_host(job);
    const bool was_last = job->membership.list.count == 1 || host_has_quorum(job, &own);
    RETURN_UNLESS_OK(stop_and_leave(job));
    if (!job->machine.has_unit) {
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

int join_run_leave(const struct flag_value *values)
{
    static struct job job;
    job.values = values;
    return finish_job(&job, "cannot leave the cluster", leave_cluster(&job));
}
