/*
 * Without systemd, the operator writes the settings and starts varved, so the steps that would do
 * that are skipped.
 */
#include "programs/tool/setup_steps.h"

#include <stdio.h>
#include <sys/stat.h>
#include <unistd.h>

#include "client/client_setup.h"
#include "client/raw_request.h"
#include "cluster/etcd/replicated_log.h"
#include "cluster/supervision/disk_space.h"
#include "cluster/supervision/etcd_program.h"
#include "os/clock.h"
#include "programs/common/print_line.h"
#include "programs/tool/address_check.h"
#include "programs/tool/cluster_recovery.h"
#include "service/config/machine_limits.h"

#define CLUSTER_DEFAULT "varve"
#define POLL_US 200000u
#define REPORT_INTERVAL_MS 10000u /* how often a long wait prints what it is waiting for */

/* Settings */

static enum varve_status ask_for_secret(struct setup_job *job)
{
    char typed[4 * SECRET_TEXT_BYTES] = "";
    const char *text = typed;
    if (isatty(STDIN_FILENO))
        text = getpass("The cluster's secret (cluster.secret on any node): ");
    else if (fread(typed, 1, sizeof typed - 1, stdin) == 0)
        text = NULL;

    if (text == NULL)
        return REFUSE(
            job,
            "the cluster's secret is required; pass it on standard input or with --secret-file");
    return secret_parse(varve_slice_str(text), &job->settings.secret, &job->error);
}

/* True for a single server that `secure` has set up. */
static bool is_secured_alone(const struct local_service *service)
{
    return service->is_secured && !config_is_node(&service->config);
}

bool setup_has_made_node(const struct local_service *service)
{
    return service->old_drop_in.size > 0 && !is_secured_alone(service);
}

bool setup_has_cluster_secret(const struct local_service *service)
{
    return service->old_secret.size > 0 && !is_secured_alone(service);
}

/* Sets the secret that varved is to use: the one in --secret-file, or else the machine's own. If
 * there is neither, join asks the operator, and the other commands generate one. */
static enum varve_status choose_secret(struct setup_job *job, bool is_joining)
{
    const struct local_service *service = &job->service;
    struct secret *secret = &job->settings.secret;
    if (GIVEN(job, SECRET_FILE))
        return secret_load(TEXT_OF(job, SECRET_FILE), secret, &job->error);

    /* A single server keeps its secret, and so its CA, unless it joins another's cluster. */
    if (is_joining && !setup_has_cluster_secret(service))
        return ask_for_secret(job);
    if (service->old_secret.size > 0)
        return secret_load(service->secret_path, secret, &job->error);

    /* This tool has not configured the machine, but the operator has set secret_file by hand. */
    if (service->old_drop_in.size == 0 && service->config.secret_file[0] != '\0')
        return secret_load(service->config.secret_file, secret, &job->error);

    job->has_new_secret = true;
    return secret_generate(secret, &job->error);
}

/* Returns the flag's text if it is given, or else the current setting, or else the default. */
static const char *flag_or_setting(const struct setup_job *job, enum cluster_flag flag,
                                   const char *setting, const char *default_text)
{
    if (job->values[flag].given)
        return job->values[flag].text;
    return setting[0] != '\0' ? setting : default_text;
}

enum varve_status setup_copy_name(struct setup_job *job, const char *text, const char *option,
                                  char ret_name[CLUSTER_NAME_BYTES])
{
    if (!replicated_log_name_is_valid(varve_slice_str(text)))
        return REFUSE(
            job,
            "the name \"%s\" must be 1 to 32 characters from a-z, 0-9, and -; specify one with %s",
            text, option);
    memcpy(ret_name, text, strlen(text) + 1);
    return VARVE_OK;
}

/* Sets this machine's address in job->settings, and for a node also its name and its cluster's. */
static enum varve_status choose_address_and_names(struct setup_job *job)
{
    const struct service_config *config = &job->service.config;
    struct node_settings *settings = &job->settings;

    /* By default the address has the full host name, and the node is named after its first part. */
    char host[HOST_NAME_BYTES], address[CLUSTER_URL_BYTES];
    local_service_find_name(host);
    snprintf(address, sizeof address, "%s:%u", host, config->listen_port);
    host[strcspn(host, ".")] = '\0';

    const char *own = flag_or_setting(job, CLUSTER_FLAG_ADDRESS, config->peer_url, address);
    if (!host_parse(varve_slice_str(own), &settings->own))
        return REFUSE(job, "\"%s\" is not HOST or HOST:PORT; specify one with --address", own);
    if (job->is_single)
        return VARVE_OK;

    const char *name = flag_or_setting(job, CLUSTER_FLAG_NAME, config->node_name, host);
    RETURN_UNLESS_OK(setup_copy_name(job, name, "--name", settings->name));
    name = flag_or_setting(job, CLUSTER_FLAG_CLUSTER, config->cluster, CLUSTER_DEFAULT);
    return setup_copy_name(job, name, "--cluster", settings->cluster);
}

/* Checks that the command can work without systemd. It then changes only the data of a stopped
 * varved, and the operator writes the settings. */
static enum varve_status check_without_unit(struct setup_job *job)
{
    if (!config_is_node(&job->service.config))
        return REFUSE(job, "these settings do not configure a cluster node; see containers.md");
    if (GIVEN(job, NAME) || GIVEN(job, ADDRESS) || GIVEN(job, CLUSTER) || GIVEN(job, SECRET_FILE))
        return REFUSE(job, "without systemd, change node_name, peer_url, cluster and the secret in "
                           "varved's own settings");

    /* Folders that root creates would stay root's, since no systemd corrects their owner. */
    struct stat folder;
    if (stat(job->service.config.data_dir, &folder) == 0 && geteuid() == 0 && folder.st_uid != 0)
        return REFUSE(job, "run this command as user %u, who owns the store",
                      (unsigned)folder.st_uid);
    return local_service_stop(&job->service, &job->error); /* only checks that varved is stopped */
}

/* Refuses a machine whose current settings this command cannot handle. */
static enum varve_status check_settings(struct setup_job *job)
{
    const struct service_config *config = &job->service.config;
    if (job->is_single && !job->service.has_unit)
        return REFUSE(job, "without systemd, use the secret_file setting instead; see access.md");
    if (job->is_single && config_is_node(config))
        return REFUSE(
            job, "this machine is a cluster node, so its access is already set up by the cluster");
    if (config->etcd_endpoints[0] != '\0')
        return REFUSE(job,
                      "etcd_endpoints is set, so this node uses an etcd that you run yourself");
    if (config->tls_cert_file[0] != '\0' && config->peer_ca_file[0] == '\0')
        return REFUSE(job, "this machine has its own certificate (tls_cert_file); set peer_ca_file "
                           "to its CA in varved.conf, on all machines");
    return VARVE_OK;
}

/* Reads what varved has saved about its place in a cluster. The list of members is always kept. The
 * membership counts only if etcd's data is still there, or a new cluster has been requested. */
static enum varve_status read_membership(struct setup_job *job)
{
    struct membership saved;
    const enum varve_status status = etcd_dir_read(&job->service.etcd_dir, &saved, &job->error);
    job->last_list = saved.list;
    if (etcd_dir_has_data(&job->service.etcd_dir) || saved.must_create)
        job->membership = saved;

    /* As in varved, a damaged file counts as a lost one. */
    return status == VARVE_CORRUPT ? VARVE_OK : status;
}

enum varve_status setup_derive_credentials(struct setup_job *job)
{
    const struct service_config *config = &job->service.config;
    credentials_free(job->credentials);
    job->credentials = NULL;

    const struct credentials_options options = {job->settings.cluster, "", config->peer_ca_file};
    RETURN_UNLESS_OK(
        credentials_new(&job->settings.secret, &options, &job->credentials, &job->error));

    /* Only the scheme of peer_url is used. The settings that this tool writes always have TLS. */
    job->options =
        (struct cluster_options){.peer_url = job->service.has_unit ? "https:" : config->peer_url,
                                 .insecure = config->insecure,
                                 .peer_ca_file = job->credentials->paths[CREDENTIAL_PEER_CA],
                                 .peer_token_file = job->credentials->paths[CREDENTIAL_PEER_TOKEN]};
    return VARVE_OK;
}

enum varve_status setup_begin(struct setup_job *job, bool is_joining)
{
    const char *config_path = GIVEN(job, CONFIG) ? TEXT_OF(job, CONFIG) : NULL;
    RETURN_UNLESS_OK(local_service_read(&job->service, config_path, &job->error));
    RETURN_UNLESS_OK(check_settings(job));
    if (!job->service.has_unit)
        RETURN_UNLESS_OK(check_without_unit(job));
    RETURN_UNLESS_OK(read_membership(job));

    RETURN_UNLESS_OK(choose_address_and_names(job));
    if (GIVEN(job, ADDRESS))
        RETURN_UNLESS_OK(address_check_name(&job->settings.own, &job->error));
    RETURN_UNLESS_OK(choose_secret(job, is_joining));
    return setup_derive_credentials(job);
}

enum varve_status setup_check_address(struct setup_job *job)
{
    return address_check_served(&job->service, &job->settings.own, !job->is_single, &job->error);
}

enum varve_status setup_check_etcd(struct setup_job *job, const json_t *view)
{
    const bool needs_new_member = GIVEN(job, AGAIN) || !etcd_dir_has_data(&job->service.etcd_dir);
    if (needs_new_member)
        RETURN_UNLESS_OK(space_check_for_etcd(job->service.config.data_dir, &job->error));
    RETURN_UNLESS_OK(etcd_check_version(view, &job->error));

    const uint64_t memory = local_service_memory_bytes(&job->service);
    const enum varve_status status =
        machine_check_node_memory(&job->service.config, memory, &job->error);
    const bool is_init_again = view == NULL && GIVEN(job, AGAIN);
    if (status == VARVE_OK || !is_init_again)
        return status;

    /* This may be the last machine of a cluster, so nothing may stand in the way of its recovery.
     */
    print_line(stderr, "varve-tool: warning: %s", job->error.text);
    return VARVE_OK;
}

/* Waiting */

struct host setup_local_host(const struct setup_job *job)
{
    const struct service_config *config = &job->service.config;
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

long setup_send_request(struct setup_job *job, const struct host *host, const char *method,
                        const char *path)
{
    char url[CLUSTER_URL_BYTES], token[SECRET_TEXT_BYTES];
    secret_token(&job->settings.secret, 0, SECRET_TOKEN_ADMIN, token);
    const struct varve_client_options options = {.url = host_url(host, HOST_VARVED, url),
                                                 .ca_file = job->options.peer_ca_file,
                                                 .token = token};
    struct varve_client *client = NULL;
    if (client_open_direct(&options, NULL, &client, &job->error) != VARVE_OK)
        return 0;

    struct http_request request = {.method = method, .headers = {"Accept: application/json"}};
    long http_status = 200;
    if (request_send(client, &request, "%s", path) != VARVE_OK) {
        http_status = varve_client_failure(client)->http_status;
        (void)REFUSE(job, "%s", varve_client_failure(client)->text);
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
            print_line(
                stderr,
                "varve-tool: warning: %s differs on node %s; copy that setting and restart varved",
                json_string_value(json_array_get(names, j)), tree_text_at(node, "name"));
    }
}

/* Evaluates a node's response to GET /cluster. VARVE_OK: it is ready. VARVE_BUSY: it is not yet.
 * VARVE_CORRUPT: its store has failed. In both cases job->error has the reason. */
static enum varve_status check_node_state(struct setup_job *job, json_t *view)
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
static enum varve_status poll_varved(struct setup_job *job, bool creates_cluster)
{
    /* A single server is ready when it accepts the administrator's token. */
    const struct host host = setup_local_host(job);
    if (job->is_single) {
        const long http_status = setup_send_request(job, &host, "GET", "/admin/tokens");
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
    const long http_status = setup_send_request(job, &host, "POST", "/admin/cluster/init");
    return http_status == 409 ? VARVE_INVALID : VARVE_BUSY;
}

/* Polls varved until it is ready or has failed. VARVE_BUSY: it is not ready after --timeout.
 * VARVE_INVALID: it does not start, or refuses to create a cluster. */
static enum varve_status wait_until_ready(struct setup_job *job, bool creates_cluster)
{
    const uint64_t deadline_ms = monotonic_ms() + job->values[CLUSTER_FLAG_TIMEOUT].number;
    uint64_t reported_ms = monotonic_ms();
    for (;;) {
        enum varve_status status = local_service_check_unit(&job->error);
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
static bool stop_and_detect_conversion(struct setup_job *job)
{
    /* The machine is not to become a node, or it was one before. */
    if (job->is_single || config_is_node(&job->service.config))
        return false;

    struct store_position position = {0};
    struct varve_error error = {0};
    if (local_service_stop(&job->service, &error) != VARVE_OK)
        return false;
    if (cluster_recovery_read_position(job->service.config.data_dir, &position, &error) != VARVE_OK)
        return false;
    return position.is_replica;
}

void setup_revert(struct setup_job *job)
{
    if (!job->service.has_unit)
        return; /* without systemd, this tool writes no settings */

    if (!job->has_changed_store)
        job->has_changed_store = stop_and_detect_conversion(job);

    struct varve_error error = {0};
    if (job->has_changed_store)
        print_line(stderr,
                   "varve-tool: the store has changed, so the new settings were kept; fix the "
                   "error below and run this command again%s",
                   GIVEN(job, AGAIN) ? ", but without --again" : "");
    else if (local_service_revert(&job->service, &error) == VARVE_OK)
        print_line(stderr, "varve-tool: restored the previous settings");
    else
        (void)tool_fail("cannot restore the previous settings", error.status, &error);
}

enum varve_status setup_start_varved(struct setup_job *job, bool creates_cluster)
{
    /* Without systemd the operator starts varved. A request to create a cluster waits in a file. */
    if (!job->service.has_unit && creates_cluster)
        return local_service_request_cluster(&job->service, &job->error);
    if (!job->service.has_unit)
        return VARVE_OK;

    enum varve_status status = local_service_configure(&job->service, &job->settings, &job->error);
    const bool has_started = status == VARVE_OK;
    if (has_started)
        status = wait_until_ready(job, creates_cluster);
    if (status == VARVE_OK)
        return VARVE_OK;

    /* Revert only if varved could not start or has refused (VARVE_INVALID). A node that only takes
     * long, or whose store has failed, may be a voter already, whom the others' quorum needs. */
    local_service_print_log(&job->service);
    if (!has_started || status == VARVE_INVALID)
        setup_revert(job);
    return status;
}

int setup_finish(struct setup_job *job, const char *what, enum varve_status status)
{
    if (status == VARVE_BUSY) {
        (void)tool_fail("timed out waiting for the node to become ready", status, &job->error);
        print_line(stderr,
                   "varve-tool: varved keeps trying; to wait for it, or to change --address, "
                   "run this command again%s",
                   GIVEN(job, AGAIN) ? ", but without --again" : "");
    } else if (status != VARVE_OK) {
        (void)tool_fail(what, status, &job->error);
    }
    json_decref(job->response);
    credentials_free(job->credentials);
    held_store_close(&job->store);
    local_service_deinit(&job->service);
    return tool_exit_of(status);
}
