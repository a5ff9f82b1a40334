/*
 * While varved is down, any user of the machine could listen on its port. So the token that follows
 * from the secret is used only with the CA from the server's own settings, and the client connects
 * to the address in `listen` and to nothing else.
 */
#include "programs/common/local_server.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "client/client_setup.h"
#include "cluster/supervision/hosts.h"
#include "os/secret_file.h"
#include "programs/common/systemd_unit_query.h"
#include "secret/derived_credentials.h"
#include "service/config/tls.h"

#define FILE_BYTES_MAX (64u << 10)
#define ARGUMENTS_MAX 256
#define LOADER_ARGUMENTS 5 /* see config/packaging/launcher.c */

struct local {
    struct service_config config;
    char ca_path[CONFIG_TEXT_BYTES + 16]; /* what varve-tool has published; may be empty */
    struct credentials *credentials;
    char url[2 * TLS_HOST_BYTES], token[SECRET_TEXT_BYTES];
    char rule[3 * TLS_HOST_BYTES]; /* for CURLOPT_CONNECT_TO */
};

/* The settings */

/* Splits `text`, whose words each end with a NUL, and keeps the words from the first program named
 * varved on. Those before it belong to a wrapper, such as an init. Returns their number. */
static int find_varved_arguments(struct buf *text, char *ret_arguments[ARGUMENTS_MAX])
{
    if (text->size == 0 || text->data[text->size - 1] != '\0')
        return 0;

    int count = 0;
    for (size_t at = 0; at < text->size && count < ARGUMENTS_MAX;) {
        char *word = (char *)text->data + at;
        const char *slash = strrchr(word, '/');
        const char *file_name = slash != NULL ? slash + 1 : word;
        if (count > 0 || strcmp(file_name, "varved") == 0)
            ret_arguments[count++] = word;
        at += strlen(word) + 1;
    }
    return count;
}

/* Loads the settings from the command line of process 1. In a container, that process is varved, or
 * has varved among its arguments. Otherwise `*ret_is_found` is false. */
static enum varve_status load_from_container(struct local *local, bool *ret_is_found,
                                             struct varve_error *ret_error)
{
    struct buf text = {0};
    char *arguments[ARGUMENTS_MAX];
    int count = 0;
    if (secret_file_read("/proc/1/cmdline", SECRET_FILE_ANY, FILE_BYTES_MAX, &text, NULL) ==
        VARVE_OK)
        count = find_varved_arguments(&text, arguments);

    /* In the portable archive, the dynamic loader and its options come before the program. */
    const bool has_loader = count > LOADER_ARGUMENTS && strcmp(arguments[1], "--library-path") == 0;
    const int first = has_loader ? LOADER_ARGUMENTS : 0;

    enum config_action action = CONFIG_RUN;
    enum varve_status status = VARVE_OK;
    *ret_is_found = count > 0;
    if (count > 0)
        status = config_load(&local->config, count - first, arguments + first, environ, &action,
                             ret_error);
    buf_deinit(&text);
    return status;
}

static bool has_varved_variable(void)
{
    return getenv("VARVE_CONFIG") != NULL || getenv("VARVE_LISTEN") != NULL ||
           getenv("VARVE_SECRET_FILE") != NULL;
}

/* Loads the settings of the systemd unit, which varve-tool has configured. */
static enum varve_status load_from_unit(struct local *local, struct varve_error *ret_error)
{
    char dir[CONFIG_TEXT_BYTES], *secret_path = local->config.secret_file;
    const enum varve_status status = systemd_unit_load_config(&local->config, dir, ret_error);

    /* Only the service can see systemd's copy of the secret, so read the original. */
    if (status == VARVE_OK && strstr(secret_path, "/" UNIT_CREDENTIAL) != NULL) {
        snprintf(secret_path, CONFIG_TEXT_BYTES, "%.480s/" UNIT_SECRET, dir);
        snprintf(local->ca_path, sizeof local->ca_path, "%s/" UNIT_CA, dir);
    }
    return status;
}

/* Loads varved's settings from the first source that has any, and sets `*ret_is_found` to whether
 * there is one. */
static enum varve_status load_settings(struct local *local, bool *ret_is_found,
                                       struct varve_error *ret_error)
{
    RETURN_UNLESS_OK(load_from_container(local, ret_is_found, ret_error));
    if (*ret_is_found)
        return VARVE_OK;

    char *const arguments[] = {"varved", "--config=" SETTINGS_DIR "/varved.conf"};
    enum config_action action = CONFIG_RUN;
    *ret_is_found = true;
    if (has_varved_variable())
        return config_load(&local->config, 1, arguments, environ, &action, ret_error);
    if (access(DROP_IN, F_OK) == 0)
        return load_from_unit(local, ret_error);

    /* Nothing says that a server uses the usual file, or uses it alone. So it's no failure if that
     * file can't be loaded, and the default URL applies. */
    *ret_is_found = config_load(&local->config, 2, arguments, NULL, &action, NULL) == VARVE_OK;
    return VARVE_OK;
}

/* The client */

/* Sets the URL of the local server from its setting `listen`. Also sets the rule for libcurl that
 * sends each connection to that address, whatever host the URL names. */
static void choose_url(struct local *local)
{
    const struct service_config *config = &local->config;

    /* A server that listens on all networks is reached over loopback. A container may lack ::1. */
    const char *address = config->listen_host;
    if (strcmp(address, "0.0.0.0") == 0 || strcmp(address, "::") == 0)
        address = "127.0.0.1";
    struct host listener;
    host_set_address(&listener, address);

    /* The operator's certificate may not be for that address. The URL then has one of its names,
     * which is never looked up. */
    char name[TLS_HOST_BYTES];
    const char *host = listener.name;
    if (tls_lacks_host(config->tls_cert_file, address) &&
        tls_find_host(config->tls_cert_file, name))
        host = name;

    snprintf(local->url, sizeof local->url, "%s://%s:%u", config_has_tls(config) ? "https" : "http",
             host, config->listen_port);
    snprintf(local->rule, sizeof local->rule, "%s:%u:%s:", host, config->listen_port,
             listener.name);
}

/* Reads the server's secret, and derives the administrator's token and the CA from it. The file may
 * belong to another user, as it does for root in a container. */
static enum varve_status read_secret(struct local *local, struct varve_error *ret_error)
{
    struct buf text = {0};
    struct secret secret;
    enum varve_status status = secret_file_read(local->config.secret_file, SECRET_FILE_ANY,
                                                FILE_BYTES_MAX, &text, ret_error);
    if (status == VARVE_OK)
        status = secret_parse(buf_slice(&text), &secret, ret_error);
    buf_deinit(&text);
    if (status != VARVE_OK)
        return status;

    secret_token(&secret, 0, SECRET_TOKEN_ADMIN, local->token);
    return credentials_new(&secret, &(struct credentials_options){"", "", ""}, &local->credentials,
                           ret_error);
}

/* Returns the file by which the server's certificate can be verified, or NULL. */
static const char *own_ca(const struct local *local)
{
    if (local->config.tls_cert_file[0] != '\0')
        return local->config.tls_cert_file;
    if (local->credentials != NULL)
        return local->credentials->paths[CREDENTIAL_PEER_CA];
    return access(local->ca_path, R_OK) == 0 ? local->ca_path : NULL;
}

/* Completes `options` with the token and the CA that follow from the server's settings, where the
 * user has given none. VARVE_INVALID: the server's certificate cannot be verified at all. */
static enum varve_status choose_access(struct local *local, struct varve_client_options *options,
                                       struct varve_error *ret_error)
{
    const bool has_ca = options->ca_file != NULL || getenv("VARVE_CACERT") != NULL;
    const bool has_token = options->token_file != NULL || getenv("VARVE_CLIENT_TOKEN") != NULL ||
                           getenv("VARVE_CLIENT_TOKEN_FILE") != NULL;

    /* A user who may not read the secret can still connect, if there is a CA from elsewhere. */
    if (config_is_secured_by_secret(&local->config)) {
        struct varve_error error = {0};
        const enum varve_status status = read_secret(local, &error);
        if (status != VARVE_OK && !has_ca && own_ca(local) == NULL)
            return error_set_path(ret_error, VARVE_INVALID, local->config.secret_file,
                                  "%s; try sudo, or pass --url, --cacert, and --token-file",
                                  error.text);
    }

    /* The token from the secret is used only with the server's own CA, even if the user has given
     * another. Otherwise somebody else who listens on that port could receive it. */
    if (!has_token && local->credentials != NULL)
        options->token = local->token;
    if (!has_ca || options->token != NULL)
        options->ca_file = own_ca(local);
    return VARVE_OK;
}

enum varve_status local_server_open(struct varve_client_options options, struct store **ret_store,
                                    struct varve_error *ret_error)
{
    static struct local local;
    const struct varve_options no_engine = {0};
    bool has_settings = false;
    RETURN_UNLESS_OK(load_settings(&local, &has_settings, ret_error));
    if (!has_settings)
        return store_open(&options, no_engine, ret_store, ret_error);

    choose_url(&local);
    options.url = local.url;
    RETURN_UNLESS_OK(choose_access(&local, &options, ret_error));
    RETURN_UNLESS_OK(store_open(&options, no_engine, ret_store, ret_error));

    struct varve_client *client = (*ret_store)->client;
    assert(client != NULL); /* the URL has a scheme, so it is no directory */
    client_http_options(client)->is_direct = true;
    client_http_options(client)->connect_to = local.rule;

    /* The token from the secret must not leave this machine. So the client contacts no other node,
     * and lets this one forward its requests. */
    if (options.token != NULL)
        client_confine_token(client, local.url);
    return VARVE_OK;
}
