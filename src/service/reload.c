/*
 * The whole configuration is loaded and checked first, and then replaces the old one by exchanging
 * one pointer. Changing the path of the token file or the certificate needs a restart, so that a
 * reload cannot remove the protection with which the server was allowed to listen on its address.
 */
#include "service/reload.h"

#include "base/hash.h"
#include "cluster/cluster.h"
#include "os/clock.h"
#include "service/tokens/managed_tokens.h"

#define SYSTEMD_COPIES "/run/credentials/" /* where LoadCredential puts files */
#define READINGS_APART_MS 3000u /* at least; a program that writes a file has finished by then */

/* Counts and logs a reload that has failed. `what` begins the line. */
static void report_failure(struct service *service, const char *what, bool has_changed_tokens,
                           const struct varve_error *error)
{
    atomic_fetch_add_explicit(&service->reloads_failed, 1, memory_order_relaxed);
    logger_print(service->logger, VARVE_LOG_ERROR, "%s, and %s changed: %s%s%s", what,
                 has_changed_tokens ? "only tokens were" : "nothing was", error->path,
                 error->path[0] != '\0' ? ": " : "", error->text);
}

static void report_change(void *context, const struct config_change *change)
{
    const struct logger *logger = context;
    if (change->needs_restart)
        logger_print(logger, VARVE_LOG_WARNING,
                     "reload: %s = %s needs a restart; until then it stays %s", change->name,
                     change->to, change->from);
    else
        logger_print(logger, VARVE_LOG_INFO, "reload: %s = %s (was %s)", change->name, change->to,
                     change->from);
}

static void report_certificate(const struct logger *logger, const struct settings *settings)
{
    char date[32] = "";
    time_t expires_at = tls_expires_at(settings->tls);
    bool has_expired = expires_at <= time(NULL);
    struct tm utc = {0};
    if (gmtime_r(&expires_at, &utc) != NULL)
        strftime(date, sizeof date, "%Y-%m-%dT%H:%M:%SZ", &utc);
    logger_print(logger, has_expired ? VARVE_LOG_WARNING : VARVE_LOG_INFO,
                 "the certificate in %s %s %s", settings->config.tls_cert_file,
                 has_expired ? "expired at" : "is valid until", date);
}

static void report_tokens(const struct logger *logger, const struct settings *settings)
{
    const bool has_token_file = settings->config.token_file[0] != '\0';
    if (has_token_file && token_list_count(settings->tokens) == 0)
        logger_print(logger, VARVE_LOG_WARNING,
                     "%s contains no tokens, so every client without a managed token is rejected",
                     settings->config.token_file);
    else if (has_token_file)
        logger_print(logger, VARVE_LOG_INFO, "%zu tokens in %s%s",
                     token_list_count(settings->tokens), settings->config.token_file,
                     settings->credentials != NULL ? " and from the secret" : "");
}

void reload_report_files(const struct logger *logger, const struct settings *settings)
{
    report_tokens(logger, settings);
    if (settings->config.tls_cert_file[0] != '\0')
        report_certificate(logger, settings);
}

void reload_report_overridden(const struct logger *logger, const struct service_config *config)
{
    struct config_setting setting;
    for (size_t i = 0; config_setting_at(config, i, &setting); i++) {
        if (setting.is_overridden)
            logger_print(
                logger, VARVE_LOG_INFO,
                "%s is %s: a flag or environment variable overrides the configuration file",
                setting.name, setting.text);
    }
    if (config->ignored_variables[0] != '\0')
        logger_print(logger, VARVE_LOG_WARNING,
                     "ignoring variables that are not settings (probably set by Kubernetes):%s",
                     config->ignored_variables);
}

/* Reads the configuration again into `ret_fresh`. Then makes new settings from the `running` ones,
 * in which only the reloadable values are replaced, and with the token and TLS files read again. */
static enum varve_status load_new_settings(const struct settings *running,
                                           const struct reload_sources *sources,
                                           struct logger *logger, struct service_config *ret_fresh,
                                           struct settings **ret_settings,
                                           struct varve_error *ret_error)
{
    enum config_action action = CONFIG_RUN;
    struct service_config merged = running->config;
    RETURN_UNLESS_OK(config_check_rereadable(sources->count, sources->arguments,
                                             sources->environment, ret_error));
    RETURN_UNLESS_OK(config_load(ret_fresh, sources->count, sources->arguments,
                                 sources->environment, &action, ret_error));
    config_apply_reloadable(&merged, ret_fresh, NULL, NULL);
    auto_settings_resolve_reloadable(&merged, &sources->machine, &(struct log){logger_log, logger});
    return settings_load(&merged, running->credentials, ret_settings, ret_error);
}

/* Warns if the secret file has changed since the start, or can no longer be used. The server
 * derives its tokens and its CA from the secret only at the start. An operator who replaces a
 * leaked secret must not believe that a reload has locked the old one out. peer_ca_file is read
 * together with the secret, so it gets such a warning too. */
static void warn_if_secret_changed(const struct logger *logger, const struct settings *settings)
{
    const char *path = settings->config.secret_file;
    if (strncmp(path, SYSTEMD_COPIES, strlen(SYSTEMD_COPIES)) == 0) {
        logger_print(logger, VARVE_LOG_INFO,
                     "reload: systemd copies the secret only at startup, so a changed secret needs "
                     "a restart");
        return;
    }

    struct credentials *fresh = NULL;
    struct varve_error error = {0};
    if (settings_derive_credentials(&settings->config, &fresh, &error) != VARVE_OK)
        logger_print(logger, VARVE_LOG_WARNING, "reload: a restart would fail: %s: %s", error.path,
                     error.text);
    else if (fresh != NULL &&
             varve_slice_compare(buf_slice(&fresh->token_lines),
                                 buf_slice(&settings->credentials->token_lines)) != 0)
        logger_print(logger, VARVE_LOG_WARNING,
                     "reload: the secret in %s has changed, which needs a restart; until then the "
                     "old one stays valid",
                     path);
    else if (fresh != NULL && fresh->peer_ca_hash != settings->credentials->peer_ca_hash)
        logger_print(logger, VARVE_LOG_WARNING,
                     "reload: the CAs in %s have changed, which needs a restart",
                     settings->config.peer_ca_file);
    credentials_free(fresh);
}

/* Warns that a change of server_names does not reach the certificate, if that is derived from the
 * secret. Like the CA, it is made only at the start. */
static void warn_if_certificate_is_stale(const struct logger *logger,
                                         const struct service_config *before,
                                         const struct service_config *after)
{
    if (config_is_secured_by_secret(after) && after->tls_cert_file[0] == '\0' &&
        strcmp(before->server_names, after->server_names) != 0)
        logger_print(logger, VARVE_LOG_WARNING,
                     "reload: the certificate needs a restart to get the new server_names");
}

/* Makes `settings` the current ones. Takes ownership of the reference, also if it fails with
 * VARVE_NO_MEMORY. */
static enum varve_status publish(struct service *service, struct settings *settings,
                                 struct varve_error *ret_error)
{
    RETURN_UNLESS_OK(managed_tokens_set_settings(service, settings, ret_error));
    if (service->cluster != NULL)
        cluster_set_settings(service->cluster, settings_to_compare(service->loaded));
    return VARVE_OK;
}

/* One reading of the token file or the certificate. */
struct loaded_file {
    enum settings_file file;
    enum varve_status status; /* whether the file is usable */
    struct varve_error error;
    struct settings *settings; /* owned: what follows from the file; NULL if nothing does */
};

/* Reads `file` again. A token file that is unusable can still withdraw tokens. */
static struct loaded_file read_file(struct service *service, enum settings_file file)
{
    struct loaded_file reading = {.file = file};
    reading.status = settings_load_file(service->loaded, file, &reading.settings, &reading.error);
    if (reading.status != VARVE_OK && file == SETTINGS_TOKEN_FILE)
        reading.settings = settings_withdraw_tokens(service->loaded);
    return reading;
}

static uint64_t hash_of_file(const struct settings *settings, enum settings_file file)
{
    return file == SETTINGS_TOKEN_FILE ? token_list_file_hash(settings->tokens)
                                       : tls_hash(settings->tls);
}

/* Puts a reading into use, unless it changes nothing. Returns whether it has changed the settings.
 * If there is no memory for that, sets the reading's status and error. */
static bool use_if_changed(struct service *service, struct loaded_file *reading)
{
    struct settings *fresh = reading->settings;
    const enum settings_file file = reading->file;
    if (fresh == NULL || hash_of_file(fresh, file) == hash_of_file(service->loaded, file))
        return false;
    if (publish(service, settings_ref(fresh), &reading->error) != VARVE_OK) {
        reading->status = VARVE_NO_MEMORY;
        return false;
    }

    if (reading->status != VARVE_OK) {
        logger_print(service->logger, VARVE_LOG_WARNING,
                     "revoked the tokens that %s no longer grants", fresh->config.token_file);
        return true;
    }
    atomic_fetch_add_explicit(&service->reloads, 1, memory_order_relaxed);
    if (file == SETTINGS_TOKEN_FILE)
        report_tokens(service->logger, fresh);
    else
        report_certificate(service->logger, fresh);
    return true;
}

/* Applies the token file by itself, so that no mistake in a reload delays a revocation. Returns
 * whether that has changed the tokens. */
static bool reload_only_tokens(struct service *service)
{
    if (service->config->token_file[0] == '\0')
        return false;
    struct loaded_file reading = read_file(service, SETTINGS_TOKEN_FILE);
    const bool has_changed = use_if_changed(service, &reading);
    settings_unref(reading.settings);
    return has_changed;
}

void reload_run(struct service *service, struct service_config *written,
                const struct reload_sources *sources, struct logger *logger)
{
    struct service_config fresh;
    struct settings *settings = NULL;
    struct varve_error error = {0};
    enum varve_status status =
        load_new_settings(service->loaded, sources, logger, &fresh, &settings, &error);
    if (status == VARVE_OK)
        status = publish(service, settings, &error);
    if (status != VARVE_OK) {
        const bool has_changed_tokens = reload_only_tokens(service);
        report_failure(service, "reload failed", has_changed_tokens, &error);
        return;
    }

    atomic_fetch_add_explicit(&service->reloads, 1, memory_order_relaxed);
    atomic_store_explicit(&logger->level, settings->config.log_level, memory_order_relaxed);
    warn_if_certificate_is_stale(logger, written, &settings->config);
    config_apply_reloadable(written, &fresh, report_change, logger);
    reload_report_overridden(logger, &fresh);
    reload_report_files(logger, settings);
    warn_if_secret_changed(logger, settings);
    logger_print(logger, VARVE_LOG_INFO, "reload: done");
}

/* Files that come into use by themselves */

/* Reads `file`, and acts on the result if it is the same as that of the `last` reading. What comes
 * into use is this very reading, so a file that changes meanwhile does no harm. Each reading also
 * updates the file's gauge. */
static void check_file(struct service *service, enum settings_file file, struct file_reading *last)
{
    struct loaded_file reading = read_file(service, file);
    uint64_t hash = hash_slice(varve_slice_str(reading.error.text));
    if (reading.settings != NULL)
        hash ^= hash_of_file(reading.settings, file);
    atomic_store(&service->is_file_unusable[file], reading.status != VARVE_OK);

    /* After one reading, the file may be half written, or a certificate may still lack its key. */
    if (hash != last->hash) {
        *last = (struct file_reading){.hash = hash};
        settings_unref(reading.settings);
        return;
    }

    const bool has_changed = use_if_changed(service, &reading);
    settings_unref(reading.settings);
    if (reading.status != VARVE_OK && !last->is_reported) {
        report_failure(service, "a file cannot be used", has_changed, &reading.error);
        last->is_reported = true;
    }
}

void reload_changed_files(struct service *service, struct watched_files *watch)
{
    if (monotonic_ms() < watch->due_ms)
        return;

    /* Each is loaded by itself, so that a bad certificate delays no revocation. */
    if (service->config->token_file[0] != '\0')
        check_file(service, SETTINGS_TOKEN_FILE, &watch->last[SETTINGS_TOKEN_FILE]);
    if (service->config->tls_cert_file[0] != '\0')
        check_file(service, SETTINGS_CERTIFICATE, &watch->last[SETTINGS_CERTIFICATE]);
    watch->due_ms = monotonic_ms() + READINGS_APART_MS;
}
