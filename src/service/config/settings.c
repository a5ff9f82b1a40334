/* The reference count is decremented with memory_order_acq_rel, so that the last owner can free the
 * settings safely. */
#include "service/config/settings.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum varve_status settings_load(const struct service_config *config, struct settings **ret_settings,
                                struct varve_error *ret_error)
{
    struct settings *settings = calloc(1, sizeof *settings);
    if (settings == NULL)
        return error_no_memory(ret_error);
    atomic_init(&settings->references, 1);
    settings->config = *config;
    enum varve_status status = VARVE_OK;
    if (config->token_file[0] != '\0')
        status = token_list_load(config->token_file, &settings->tokens, ret_error);
    if (status == VARVE_OK && config->tls_cert_file[0] != '\0')
        status = tls_load(config->tls_cert_file, config->tls_key_file, &settings->tls, ret_error);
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
    const char *dir = getenv("CREDENTIALS_DIRECTORY");
    size_t size = dir != NULL ? strlen(dir) : 0;
    if (size > 0 && strncmp(path, dir, size) == 0 && path[size] == '/' && access(path, R_OK) != 0 &&
        errno == EACCES)
        path[0] = '\0';
}

struct cluster_options settings_of_cluster(const struct service_config *config)
{
    return (struct cluster_options){.name = config->cluster,
                                    .node_name = config->node_name,
                                    .creates = config->cluster_create,
                                    .data_dir = config->data_dir,
                                    .endpoints = config->etcd_endpoints,
                                    .ca_file = config->etcd_ca_file,
                                    .cert_file = config->etcd_cert_file,
                                    .key_file = config->etcd_key_file,
                                    .insecure = config->insecure,
                                    .peer_url = config->peer_url,
                                    .peer_ca_file = config->peer_ca_file,
                                    .peer_token_file = config->peer_token_file,
                                    .timeout_ms = config->cluster_timeout_ms,
                                    .keep_bytes = config->etcd_keep_bytes,
                                    .entry_bytes = config->etcd_entry_bytes,
                                    .shares_disk = config->etcd_shares_disk};
}

static enum varve_status check_cluster(struct service_config *seen, struct varve_error *ret_error)
{
    const bool is_pair = seen->etcd_cert_file[0] != '\0' && seen->etcd_key_file[0] != '\0';
    char *const paths[] = {seen->etcd_ca_file, seen->etcd_cert_file, seen->etcd_key_file,
                           seen->peer_ca_file, seen->peer_token_file};
    for (size_t i = 0; i < ARRAY_COUNT(paths); i++)
        leave_out_hidden(paths[i]);
    if (is_pair && seen->etcd_key_file[0] == '\0')
        seen->etcd_cert_file[0] = '\0';
    const struct cluster_options options = settings_of_cluster(seen);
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
    enum varve_status status = settings_load(&seen, &settings, ret_error);
    settings_unref(settings);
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
