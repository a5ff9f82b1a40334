/*
 * service/config/current_settings.h: the current settings, together with the files that they name.
 * It does not apply them. They are immutable: a reload creates new settings that replace the old
 * ones, which are freed with their last reference. So a thread with a reference needs no lock and
 * sees a consistent state. Thread safe.
 */
#ifndef SERVICE_CONFIG_CURRENT_SETTINGS_H
#define SERVICE_CONFIG_CURRENT_SETTINGS_H

#include <stdatomic.h>
#include <stddef.h>

#include "base/status.h"
#include "cluster/common/options.h"
#include "cluster/common/types.h"
#include "secret/derived_credentials.h"
#include "service/config/config.h"
#include "service/config/tls.h"
#include "service/config/token_auth.h"

struct settings {
    _Atomic size_t references;
    struct service_config config;
    const struct credentials *credentials; /* borrowed; NULL: there is no secret */
    struct token_list *tokens;             /* owned; NULL: clients need no token */
    struct tls *tls;                       /* holds a reference; NULL: plain HTTP */

    /* Only settings_add_managed sets these. */
    struct settings *base;      /* holds a reference: the same without the managed tokens */
    struct token_list *managed; /* owned; NULL: their list is damaged */
    uint64_t managed_version;
    uint64_t token_generation; /* grows with each list that this process takes */
};

/* Derives the server's credentials from its secret; NULL if the settings name none. That
 * happens once, so a reload does not change them. Fails like secret_load and credentials_new. */
MUST_CHECK enum varve_status settings_derive_credentials(const struct service_config *config,
                                                         struct credentials **ret_credentials,
                                                         struct varve_error *ret_error);

/* Copies `config` and loads the token and TLS files that it names. `credentials` (may be NULL) add
 * tokens, and stand in for a missing certificate. Returns the errors of token_list_load and
 * tls_load. The caller gets the only reference. */
MUST_CHECK enum varve_status settings_load(const struct service_config *config,
                                           const struct credentials *credentials,
                                           struct settings **ret_settings,
                                           struct varve_error *ret_error);

enum settings_file { SETTINGS_TOKEN_FILE, SETTINGS_CERTIFICATE /* with its key */, SETTINGS_FILES };

/* Copies `running`, which settings_load or this function has made, and loads one of its files
 * again. Fails like settings_load. The caller gets the only reference. */
MUST_CHECK enum varve_status settings_load_file(const struct settings *running,
                                                enum settings_file file,
                                                struct settings **ret_settings,
                                                struct varve_error *ret_error);

/* Copies `running` like settings_load_file, and applies its unusable token file to the copy with
 * token_list_withdraw. Returns NULL after a transient error, including a lack of memory. */
struct settings *settings_withdraw_tokens(const struct settings *running);

/* Makes the settings that requests use. Unless clients need no token, their `tokens` are those of
 * `base` that are not withdrawn, and those of the managed list `text`. A managed token that clashes
 * with any token of `base` is left out. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status settings_add_managed(struct settings *base, struct varve_slice text,
                                                  uint64_t generation,
                                                  struct settings **ret_settings);

/* Returns digests of the settings that affect data or access, and so should be the same on all
 * nodes. */
struct cluster_settings settings_to_compare(const struct settings *settings);
/* Returns the name of the setting that has this index among those digests. */
const char *settings_compared_name(size_t index);

/* Reads the files that the settings name, like settings_load, but only to check them. */
MUST_CHECK enum varve_status settings_check(const struct service_config *config,
                                            struct varve_error *ret_error);

/* Adds a reference and returns `settings`. */
struct settings *settings_ref(struct settings *settings);
void settings_unref(struct settings *settings); /* accepts NULL */

/* Returns the cluster options that follow from the configuration, without callbacks and `members`.
 * `credentials` is NULL if there is no secret. The result borrows from both arguments. */
struct cluster_options settings_of_cluster(const struct service_config *config,
                                           const struct credentials *credentials);

#endif
