/*
 * service/reload.h: reloads the configuration while varved runs. It replaces the settings as a
 * whole (service/config/current_settings.h), and the event loops pick them up by themselves. This
 * file touches no connection. The token file and the certificate also reload without a signal.
 */
#ifndef SERVICE_RELOAD_H
#define SERVICE_RELOAD_H

#include "service/config/auto_settings.h"
#include "service/config/current_settings.h"
#include "service/log/logger.h"
#include "service/state/service.h"

/* The parameters of config_load and auto_settings_resolve. Borrowed while varved runs. */
struct reload_sources {
    int count;
    char *const *arguments;
    char *const *environment;
    struct machine_limits machine; /* as it was at the start */
};

/* Reads the configuration again from its original sources, together with the token file and the
 * certificate. If anything is wrong, that is logged and only the token file is applied. Otherwise
 * the event loops use the new settings from their next iteration on, and settings that need a
 * restart are logged.
 * `written` has the running settings before "auto" was resolved, and is updated.
 * Only the thread that sets the service's settings may call it. */
void reload_run(struct service *service, struct service_config *written,
                const struct reload_sources *sources, struct logger *logger);

/* What reload_changed_files remembers between its calls. Zero it before the first. */
struct watched_files {
    uint64_t due_ms; /* of the next reading */
    struct file_reading {
        uint64_t hash;    /* of what the file grants, and of any reason why it cannot be used */
        bool is_reported; /* that reason has been logged */
    } last[SETTINGS_FILES];
};

/* Reads the token file and the certificate, and puts each into use if it has changed and the last
 * two readings agree. A file that cannot be used can only withdraw tokens. It is logged once, and
 * has service->is_file_unusable set for as long as that lasts. Reads neither the configuration nor
 * the secret. Call it every few seconds, on the thread of reload_run. */
void reload_changed_files(struct service *service, struct watched_files *watch);

/* Logs the settings of the configuration file that a flag or an environment variable overrides. */
void reload_report_overridden(const struct logger *logger, const struct service_config *config);

/* Logs the number of tokens and the certificate's expiry date. Also warns if the token file is
 * empty. */
void reload_report_files(const struct logger *logger, const struct settings *settings);

#endif
