/* The reference count is decremented with memory_order_acq_rel, so that the last owner can free the
 * settings safely. */
#include "service/config/settings.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "cluster/members/hosts.h"

enum varve_status settings_derive_credentials(const struct service_config *config,
                                              struct credentials **ret_credentials,
                                              struct varve_error *ret_error)
{
    struct secret secret;
    *ret_credentials = NULL;
    if (config->secret_file[0] == '\0')
        return VARVE_OK;
    const enum varve_status status = secret_load(config->secret_file, &secret, ret_error);
    if (status != VARVE_OK)
        return status;

    /* The certificates have each name by which the server may be reached. Only a node needs a
     * peer_url, and cluster_check refuses a malformed one. */
    struct host own = {0};
    char names[3 * CONFIG_TEXT_BYTES];
    if (!host_parse(varve_slice_str(config->peer_url), &own))
        (void)gethostname(own.name, sizeof own.name - 1); /* after a failure it stays empty */
    snprintf(names, sizeof names, "%s,%s,%s", own.name, config->listen_host, config->server_names);
    const struct credentials_options options = {config->cluster, names, config->peer_ca_file};
    return credentials_new(&secret, &options, ret_credentials, ret_error);
}

enum varve_status settings_load(const struct service_config *config,
                                const struct credentials *credentials,
                                struct settings **ret_settings, struct varve_error *ret_error)
{
    struct settings *settings = calloc(1, sizeof *settings);
    if (settings == NULL)
        return error_no_memory(ret_error);
    atomic_init(&settings->references, 1);
    settings->config = *config;
    settings->credentials = credentials;

    enum varve_status status = VARVE_OK;
    const struct varve_slice derived =
        credentials != NULL ? buf_slice(&credentials->token_lines) : (struct varve_slice){0};
    if (config_has_tokens(config))
        status = token_list_load(config->token_file, derived, &settings->tokens, ret_error);

    if (status == VARVE_OK && config->tls_cert_file[0] != '\0')
        status = tls_load(config->tls_cert_file, config->tls_key_file, &settings->tls, ret_error);
    else if (status == VARVE_OK && credentials != NULL && config_has_tls(config))
        status = tls_load(credentials->paths[CREDENTIAL_CERT], credentials->paths[CREDENTIAL_KEY],
                          &settings->tls, ret_error);

    if (status != VARVE_OK) {
        settings_unref(settings);
        return status;
    }
    *ret_settings = settings;
    return VARVE_OK;
}

/* Clears `path` if it names an unreadable systemd credential. The settings check runs as an
 * ExecReload command, and systemd hides credentials from those. Skipping the file is safe:
 * credentials are copied at startup, so a reload cannot change them. */
static void leave_out_hidden(char *path)
{
    /* Newer versions of systemd do not even tell such a command where the credentials are. */
    const char *dir = getenv("CREDENTIALS_DIRECTORY");
    if (dir == NULL)
        dir = "/run/credentials";

    const size_t size = strlen(dir);
    if (size > 0 && strncmp(path, dir, size) == 0 && path[size] == '/' && access(path, R_OK) != 0 &&
        errno == EACCES)
        path[0] = '\0';
}

struct cluster_options settings_of_cluster(const struct service_config *config,
                                           const struct credentials *credentials)
{
    struct cluster_options options = {.name = config->cluster,
                                      .node_name = config->node_name,
                                      .may_create = config->cluster_create,
                                      .data_dir = config->data_dir,
                                      .endpoints = config->etcd_endpoints,
                                      .runs_etcd = config_runs_etcd(config),
                                      .credentials = credentials,
                                      .hosts = config->cluster_join,
                                      .listen_host = config->listen_host,
                                      .ca_file = config->etcd_ca_file,
                                      .cert_file = config->etcd_cert_file,
                                      .key_file = config->etcd_key_file,
                                      .insecure = config->insecure,
                                      .peer_url = config->peer_url,
                                      .peer_ca_file = config->peer_ca_file,
                                      .peer_token_file = config->peer_token_file,
                                      .timeout_ms = config->cluster_timeout_ms,
                                      .keep_bytes = config->etcd_keep_bytes,
                                      .adapts_entries = config->etcd_entry_bytes == 0,
                                      .shares_disk = config->etcd_shares_disk};
    if (credentials == NULL)
        return options;

    options.peer_ca_file = credentials->paths[CREDENTIAL_PEER_CA];
    if (options.peer_token_file[0] == '\0')
        options.peer_token_file = credentials->paths[CREDENTIAL_PEER_TOKEN];
    if (options.runs_etcd) {
        options.ca_file = credentials->paths[CREDENTIAL_ETCD_CA];
        options.cert_file = credentials->paths[CREDENTIAL_ETCD_CERT];
        options.key_file = credentials->paths[CREDENTIAL_ETCD_KEY];
    }
    return options;
}

static enum varve_status check_cluster(struct service_config *seen, struct varve_error *ret_error)
{
    const bool is_pair = seen->etcd_cert_file[0] != '\0' && seen->etcd_key_file[0] != '\0';
    char *const paths[] = {seen->etcd_ca_file, seen->etcd_cert_file, seen->etcd_key_file,
                           seen->peer_token_file};
    for (size_t i = 0; i < ARRAY_COUNT(paths); i++)
        leave_out_hidden(paths[i]);
    if (is_pair && seen->etcd_key_file[0] == '\0')
        seen->etcd_cert_file[0] = '\0';
    const struct cluster_options options = settings_of_cluster(seen, NULL);
    return cluster_check(&options, ret_error);
}

enum varve_status settings_check(const struct service_config *config, struct varve_error *ret_error)
{
    struct service_config seen = *config;
    struct settings *settings = NULL;
    leave_out_hidden(seen.token_file);
    leave_out_hidden(seen.tls_key_file);
    leave_out_hidden(seen.tls_cert_file);
    if (seen.tls_key_file[0] == '\0') /* the certificate cannot be checked without its key */
        seen.tls_cert_file[0] = '\0';
    leave_out_hidden(seen.secret_file);
    leave_out_hidden(seen.peer_ca_file);

    struct credentials *credentials = NULL;
    enum varve_status status = settings_derive_credentials(&seen, &credentials, ret_error);
    if (status == VARVE_OK)
        status = settings_load(&seen, credentials, &settings, ret_error);
    settings_unref(settings);
    credentials_free(credentials);
    return status == VARVE_OK && config_is_node(config) ? check_cluster(&seen, ret_error) : status;
}

struct settings *settings_ref(struct settings *settings)
{
    atomic_fetch_add_explicit(&settings->references, 1, memory_order_relaxed);
    return settings;
}

void settings_unref(struct settings *settings)
{
    if (settings == NULL ||
        atomic_fetch_sub_explicit(&settings->references, 1, memory_order_acq_rel) > 1)
        return;
    token_list_free(settings->tokens);
    tls_free(settings->tls);
    free(settings);
}
