/* Secret and drop-in are read before they are replaced, so that a failure can put them back. */
#include "programs/tool/machine.h"

#include <ctype.h>
#include <errno.h>
#include <fcntl.h>
#include <grp.h>
#include <libgen.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#include "base/slice.h"
#include "os/env.h"
#include "os/secret_file.h"
#include "programs/common/print_line.h"
#include "programs/common/unit.h"
#include "service/config/managed_list.h"

#define DROP_IN_TITLE "# Written by varve-tool, which also replaces and removes this file.\n"
#define SECURED_LINE "# varved keeps TLS and tokens outside a cluster too.\n"
#define TOKENS_GROUP "varve-tokens"
#define USUAL_DATA_DIR "/var/lib/varve" /* systemd itself makes the folders beside this one */
#define RESTARTS_MAX 1u /* a varved that systemd has restarted more often does not come up */
#define FILE_BYTES_MAX (64u << 10)
#define SUFFIX_BYTES 24u

extern char **environ;

static enum varve_status fail_errno(const char *path, const char *what,
                                    struct varve_error *ret_error)
{
    return error_set_path(ret_error, status_of_errno(errno), path, "cannot %s: %s", what,
                          strerror(errno));
}

/* Programs */

#define RUN(ret_error, ...) run_quietly((char *const[]){__VA_ARGS__, NULL}, ret_error)
static enum varve_status run_quietly(char *const *arguments, struct varve_error *ret_error)
{
    struct buf out = {0};
    const enum varve_status status = unit_run(arguments, &out, ret_error);
    buf_deinit(&out);
    return status;
}

/* Reading */

static enum varve_status read_old(const char *path, struct buf *out, struct varve_error *ret_error)
{
    const enum varve_status status =
        secret_file_read(path, SECRET_FILE_ANY, FILE_BYTES_MAX, out, ret_error);
    return status == VARVE_NOT_FOUND ? VARVE_OK : status;
}

static enum varve_status read_without_unit(struct machine *machine, const char *config_path,
                                           struct varve_error *ret_error)
{
    struct service_config *config = &machine->config;
    char *const arguments[] = {"varved", "--config", (char *)config_path};
    enum config_action action = CONFIG_RUN;
    const enum varve_status status =
        config_load(config, config_path != NULL ? 3 : 1, arguments, environ, &action, ret_error);
    if (status != VARVE_OK)
        return status;
    if (config->secret_file[0] == '\0')
        return error_set(
            ret_error, VARVE_INVALID,
            "the settings in --config and the variables VARVE_* name no secret; to use " UNIT
            ", unset VARVE_DATA_DIR");

    snprintf(machine->secret_path, sizeof machine->secret_path, "%s", config->secret_file);
    folder_locate(&machine->folder, config->data_dir);
    return secret_file_read(machine->secret_path, SECRET_FILE_ANY, FILE_BYTES_MAX,
                            &machine->old_secret, ret_error);
}

enum varve_status machine_read(struct machine *ret_machine, const char *config_path,
                               struct varve_error *ret_error)
{
    struct buf state = {0};
    *ret_machine =
        (struct machine){.has_unit = config_path == NULL && getenv("VARVE_DATA_DIR") == NULL};
    if (!ret_machine->has_unit)
        return read_without_unit(ret_machine, config_path, ret_error);
    if (geteuid() != 0)
        return error_set(ret_error, VARVE_INVALID, "this needs root; try sudo");

    char dir[CONFIG_TEXT_BYTES] = "";
    enum varve_status status = unit_load_config(&ret_machine->config, dir, ret_error);
    snprintf(ret_machine->secret_path, sizeof ret_machine->secret_path, "%s/" UNIT_SECRET, dir);
    snprintf(ret_machine->tokens_path, sizeof ret_machine->tokens_path, "%s/tokens", dir);
    snprintf(ret_machine->ca_path, sizeof ret_machine->ca_path, "%s/" UNIT_CA, dir);
    if (status == VARVE_OK)
        status = unit_show("ActiveState", &state, ret_error);
    if (status == VARVE_OK)
        ret_machine->was_running = strncmp((const char *)state.data, "activ", 5) == 0; /* -ating */
    buf_deinit(&state);

    folder_locate(&ret_machine->folder, ret_machine->config.data_dir);
    if (status == VARVE_OK)
        status = read_old(DROP_IN, &ret_machine->old_drop_in, ret_error);
    if (status == VARVE_OK)
        status = read_old(ret_machine->secret_path, &ret_machine->old_secret, ret_error);
    ret_machine->is_secured = slice_begins(buf_slice(&ret_machine->old_drop_in),
                                           varve_slice_str(DROP_IN_TITLE SECURED_LINE));
    return status;
}

void machine_find_name(char ret_name[HOST_NAME_BYTES])
{
    const struct addrinfo hints = {.ai_flags = AI_CANONNAME};
    struct addrinfo *found = NULL;
    if (gethostname(ret_name, HOST_NAME_BYTES) != 0)
        ret_name[0] = '\0';
    if (getaddrinfo(ret_name, NULL, &hints, &found) == 0) {
        if (found->ai_canonname != NULL && strncmp(found->ai_canonname, "localhost", 9) != 0)
            snprintf(ret_name, HOST_NAME_BYTES, "%s", found->ai_canonname);
        freeaddrinfo(found);
    }
    for (char *at = ret_name; *at != '\0'; at++)
        *at = (char)tolower((unsigned char)*at);
}

void machine_deinit(struct machine *machine)
{
    buf_deinit(&machine->old_drop_in);
    buf_deinit(&machine->old_secret);
}

/* Writing */

/* Replaces a file atomically; without content, removes it. Only root can read it at any time,
 * unless `mode` says otherwise. */
static enum varve_status put_file(const char *path, const struct buf *content, mode_t mode,
                                  struct varve_error *ret_error)
{
    if (content->size == 0)
        return unlink(path) == 0 || errno == ENOENT ? VARVE_OK
                                                    : fail_errno(path, "remove it", ret_error);

    char dir[PATH_MAX];
    snprintf(dir, sizeof dir, "%s", path);
    const mode_t mask = umask(0077);
    const enum varve_status status =
        env_replace_file(env_posix(), dirname(dir), path, buf_slice(content));
    umask(mask);
    if (status != VARVE_OK)
        return error_set_path(ret_error, status, path, "cannot write it: %s",
                              status_reason(status));
    return chmod(path, mode) == 0 ? VARVE_OK : fail_errno(path, "change its mode", ret_error);
}

/* It may be the only copy, and other machines or backups may still need it. */
static enum varve_status keep_old_secret(const struct machine *machine,
                                         struct varve_error *ret_error)
{
    char path[PATH_MAX];
    if (machine->old_secret.size == 0)
        return VARVE_OK;
    snprintf(path, sizeof path, "%s.old", machine->secret_path);
    return put_file(path, &machine->old_secret, 0600, ret_error);
}

static bool uses_own_tokens(const struct machine *machine)
{
    const char *path = machine->config.token_file;
    return path[0] != '\0' && strcmp(path, machine->tokens_path) != 0;
}

/* varved has a new user at each start, so it reads the tokens through a group. */
static enum varve_status prepare_tokens(const struct machine *machine,
                                        struct varve_error *ret_error)
{
    const char *path = machine->tokens_path;
    const enum varve_status status =
        RUN(ret_error, "groupadd", "--system", "--force", TOKENS_GROUP);
    if (status != VARVE_OK)
        return status;

    const int fd = open(path, O_WRONLY | O_CREAT | O_CLOEXEC, 0600);
    if (fd < 0 || close(fd) != 0 || chmod(path, 0640) != 0)
        return fail_errno(path, "create it", ret_error);
    return RUN(ret_error, "chgrp", TOKENS_GROUP, (char *)path);
}

/* Creates a folder beside a store that the operator has moved, and lets the unit write there. In
 * its sandbox, varved may be unable to create the folder itself. */
static enum varve_status open_folder(const char *data_dir, const char *path, struct buf *drop_in,
                                     struct varve_error *ret_error)
{
    /* If there is no store yet, varved is to create that too, so it can write beside it. */
    struct stat store;
    if (strcmp(data_dir, USUAL_DATA_DIR) == 0 || stat(data_dir, &store) != 0)
        return VARVE_OK;

    const bool is_new = mkdir(path, 0700) == 0;
    if (is_new ? lchown(path, store.st_uid, store.st_gid) != 0 : errno != EEXIST)
        return fail_errno(path, "create it", ret_error);

    /* With the minus, the unit still starts if somebody removes the folder. */
    return buf_append_format(drop_in, "ReadWritePaths=-%s\n", path) == VARVE_OK
               ? VARVE_OK
               : error_no_memory(ret_error);
}

bool machine_keeps_listen(const struct machine *machine, bool is_node)
{
    const struct service_config *config = &machine->config;
    const char *host = config->listen_host;

    /* `secure` opens a server on loopback only once. After that, the operator has closed it. */
    if (strncmp(host, "127.", 4) == 0 || strcmp(host, "::1") == 0)
        return !is_node && machine->old_drop_in.size > 0 && config->file_sets_listen;

    /* An address for all networks may be the drop-in's own. */
    if (strcmp(host, "0.0.0.0") == 0 || strcmp(host, "::") == 0)
        return config->file_sets_listen && !config->overridden[CONFIG_AT_listen];
    return true;
}

static enum varve_status write_drop_in(const struct machine *machine,
                                       const struct node_settings *settings, struct buf *out)
{
    const struct host *own = &settings->own;
    const bool is_node = settings->cluster[0] != '\0';

    /* The secret's setting has its old name, so that a node can go back to 0.1.0. Its folder is
     * written out, because systemd knows %d only from version 251 on. */
    enum varve_status status = buf_append_format(
        out,
        DROP_IN_TITLE "%s"
                      "[Unit]\nWants=network-online.target\nAfter=network-online.target\n\n"
                      "[Service]\nIPAddressAllow=any\n"
                      "LoadCredential=" UNIT_CREDENTIAL ":%s\n"
                      "Environment=VARVE_CLUSTER_SECRET_FILE=" CONFIG_UNIT_SECRET_PATH "\n"
                      "Environment=VARVE_PEER_URL=https://%s:%u\n",
        !is_node || machine->is_secured ? SECURED_LINE : "", machine->secret_path, own->name,
        own->port);

    if (status == VARVE_OK && is_node)
        status = buf_append_format(out,
                                   "StateDirectory=varve-etcd\n"
                                   "Environment=VARVE_CLUSTER=%s VARVE_NODE_NAME=%s\n"
                                   "Environment=VARVE_CLUSTER_JOIN=",
                                   settings->cluster, settings->name);
    for (size_t i = 0; status == VARVE_OK && i < settings->hosts.count; i++)
        status = buf_append_format(out, "%s:%u%s", settings->hosts.at[i].name,
                                   settings->hosts.at[i].port,
                                   i + 1 < settings->hosts.count ? "," : "\n");

    /* A `listen` that the operator adds to the file later wins, even one on loopback. */
    const struct service_config *config = &machine->config;
    const bool is_ipv6 = own->name[0] == '[' || strcmp(config->listen_host, "::") == 0;
    if (status == VARVE_OK && !machine_keeps_listen(machine, is_node))
        status = buf_append_format(out, "Environment=VARVE_LISTEN=%s:%u%s\n",
                                   is_ipv6 ? "[::]" : "0.0.0.0", own->port,
                                   config->file_sets_listen ? "" : " " CONFIG_ANY_LISTEN_WINS "=1");

    if (status == VARVE_OK && !uses_own_tokens(machine))
        status = buf_append_format(
            out, "SupplementaryGroups=" TOKENS_GROUP "\nEnvironment=VARVE_TOKEN_FILE=%s\n",
            machine->tokens_path);
    return status;
}

enum varve_status machine_stop(const struct machine *machine, struct varve_error *ret_error)
{
    if (machine->has_unit)
        return RUN(ret_error, "systemctl", "stop", UNIT);

    /* A node holds the lock of this folder even if it has no store. */
    struct folder folder = machine->folder;
    const enum varve_status status = folder_open(&folder, ret_error);
    folder_close(&folder);
    if (status == VARVE_LOCKED)
        return error_set(ret_error, status,
                         "varved is running; stop it first, as containers.md shows");
    return status;
}

/* A node counts as started only when it has a store, which may take hours. So this does not wait.
 */
static enum varve_status start(struct varve_error *ret_error)
{
    enum varve_status status = RUN(ret_error, "systemctl", "daemon-reload");
    if (status == VARVE_OK)
        status = RUN(ret_error, "systemctl", "enable", "--quiet", UNIT);
    if (status == VARVE_OK)
        status = RUN(ret_error, "systemctl", "reset-failed", UNIT);
    return status == VARVE_OK ? RUN(ret_error, "systemctl", "start", "--no-block", UNIT) : status;
}

static enum varve_status stop_with(const struct machine *machine, const struct buf *secret,
                                   const struct buf *drop_in, struct varve_error *ret_error)
{
    enum varve_status status = put_file(machine->secret_path, secret, 0600, ret_error);
    if (status == VARVE_OK && mkdir(DROP_IN_DIR, 0755) != 0 && errno != EEXIST)
        status = fail_errno(DROP_IN_DIR, "create it", ret_error);
    if (status == VARVE_OK)
        status = put_file(DROP_IN, drop_in, 0644, ret_error);
    if (status == VARVE_OK)
        status = RUN(ret_error, "systemctl", "daemon-reload");
    return status == VARVE_OK ? machine_stop(machine, ret_error) : status;
}

enum varve_status machine_configure(struct machine *machine, const struct node_settings *settings,
                                    struct varve_error *ret_error)
{
    struct buf secret = {0}, drop_in = {0};
    enum varve_status status = VARVE_OK;
    if (secret_append_text(&settings->secret, &secret) != VARVE_OK ||
        write_drop_in(machine, settings, &drop_in) != VARVE_OK)
        status = error_no_memory(ret_error);
    if (status == VARVE_OK && !uses_own_tokens(machine))
        status = prepare_tokens(machine, ret_error);

    const char *data_dir = machine->config.data_dir;
    const struct managed_file list = managed_file_locate(data_dir);
    if (status == VARVE_OK)
        status = open_folder(data_dir, list.dir, &drop_in, ret_error);
    if (status == VARVE_OK && settings->cluster[0] != '\0')
        status = open_folder(data_dir, machine->folder.path, &drop_in, ret_error);

    const bool has_same_secret =
        varve_slice_compare(buf_slice(&secret), buf_slice(&machine->old_secret)) == 0;
    const bool has_same_drop_in =
        varve_slice_compare(buf_slice(&drop_in), buf_slice(&machine->old_drop_in)) == 0;
    if (status == VARVE_OK && !has_same_secret)
        status = keep_old_secret(machine, ret_error);
    if (status == VARVE_OK && !(has_same_secret && has_same_drop_in))
        status = stop_with(machine, &secret, &drop_in, ret_error);
    machine->started_at = time(NULL);
    if (status == VARVE_OK)
        status = start(ret_error);
    buf_deinit(&secret);
    buf_deinit(&drop_in);
    return status;
}

enum varve_status machine_publish_ca(const struct machine *machine, const struct secret *secret,
                                     struct varve_error *ret_error)
{
    struct buf text = {0};
    enum varve_status status = secret_append_cas(secret, NULL, &text, ret_error);
    if (status == VARVE_OK)
        status = put_file(machine->ca_path, &text, 0644, ret_error);
    buf_deinit(&text);
    return status;
}

enum varve_status machine_revert(struct machine *machine, struct varve_error *ret_error)
{
    const enum varve_status status =
        stop_with(machine, &machine->old_secret, &machine->old_drop_in, ret_error);
    return status == VARVE_OK && machine->was_running ? start(ret_error) : status;
}

enum varve_status machine_unconfigure(const struct machine *machine, struct varve_error *ret_error)
{
    /* With the secret in place, a later init would make a twin of the cluster that was left. */
    const struct buf none = {0};
    enum varve_status status = keep_old_secret(machine, ret_error);
    if (status == VARVE_OK)
        status = put_file(machine->ca_path, &none, 0, ret_error);
    if (status == VARVE_OK)
        status = stop_with(machine, &none, &none, ret_error);
    return status == VARVE_OK ? RUN(ret_error, "systemctl", "start", UNIT) : status;
}

enum varve_status machine_check_unit(struct varve_error *ret_error)
{
    /* After most failures systemd restarts varved for ever, so the unit never counts as failed. */
    struct buf text = {0};
    enum varve_status status = unit_show("NRestarts", &text, ret_error);
    const bool keeps_failing =
        status == VARVE_OK && strtoul((const char *)text.data, NULL, 10) > RESTARTS_MAX;
    if (status == VARVE_OK)
        status = unit_show("ActiveState", &text, ret_error);

    if (status == VARVE_OK && (keeps_failing || strcmp((const char *)text.data, "failed") == 0)) {
        status = unit_show("StatusText", &text, ret_error);
        if (status == VARVE_OK)
            status = error_set(ret_error, VARVE_INVALID, "%s",
                               text.size > 2 ? (const char *)text.data : "varved does not start");
    }
    buf_deinit(&text);
    return status;
}

void machine_print_log(const struct machine *machine)
{
    char since[32];
    struct buf text = {0};
    snprintf(since, sizeof since, "--since=@%lld", (long long)machine->started_at);
    char *const arguments[] = {"journalctl", "--unit",       UNIT,      since, "--priority=warning",
                               "--lines=6",  "--output=cat", "--quiet", NULL};

    /* The log only adds to the caller's own error, so it is left out if it cannot be read. */
    if (machine->started_at != 0 && unit_run(arguments, &text, NULL) == VARVE_OK) {
        char *rest = NULL;
        for (char *line = strtok_r((char *)text.data, "\n", &rest); line != NULL;
             line = strtok_r(NULL, "\n", &rest))
            print_line(stderr, "varve-tool: systemd's journal: %s", line);
    }
    buf_deinit(&text);
}

/* Folders */

enum varve_status machine_check_etcd(const char *data_dir, struct varve_error *ret_error)
{
    struct folder folder;
    folder_locate(&folder, data_dir);
    folder.fd = env_posix_open_dir(folder.path);
    if (folder.fd < 0 && errno == ELOOP)
        return error_set_path(
            ret_error, VARVE_IO, folder.path,
            "a user's link leads to a folder that is not theirs, so root does not follow it");
    folder_close(&folder);
    return VARVE_OK;
}

enum varve_status machine_clear_etcd(const char *data_dir, struct varve_error *ret_error)
{
    struct folder folder;
    folder_locate(&folder, data_dir);
    if (access(folder.path, F_OK) != 0 && errno == ENOENT)
        return VARVE_OK;

    enum varve_status status = folder_open(&folder, ret_error);
    if (status == VARVE_OK)
        status = folder_clear(&folder, ret_error);
    folder_close(&folder);
    return status;
}

enum varve_status machine_request_cluster(const struct machine *machine,
                                          struct varve_error *ret_error)
{
    return folder_write(&machine->folder, &(struct membership){.must_create = true}, ret_error);
}

/* systemd's folder of a store is a link. */
static enum varve_status find_store(const char *data_dir, char ret_path[PATH_MAX],
                                    struct varve_error *ret_error)
{
    if (realpath(data_dir, ret_path) == NULL)
        return fail_errno(data_dir, "find the store; start varved once", ret_error);
    if (strlen(ret_path) + SUFFIX_BYTES >= PATH_MAX)
        return error_set_path(ret_error, VARVE_INVALID, ret_path, "the path is too long");
    return VARVE_OK;
}

enum varve_status machine_make_store(const char *data_dir, char ret_path[PATH_MAX],
                                     struct varve_error *ret_error)
{
    struct statx store;
    const enum varve_status status = find_store(data_dir, ret_path, ret_error);
    if (status != VARVE_OK)
        return status;
    if (statx(AT_FDCWD, ret_path, 0, STATX_UID | STATX_GID, &store) != 0)
        return fail_errno(ret_path, "read it", ret_error);
    if ((store.stx_attributes & STATX_ATTR_MOUNT_ROOT) != 0)
        return error_set_path(
            ret_error, VARVE_INVALID, ret_path,
            "the store is a mount point, so it cannot be put aside; see \"If the store is a "
            "mount point\" in cluster.md");

    snprintf(ret_path + strlen(ret_path), SUFFIX_BYTES, ".new-%ld", (long)getpid());
    if (mkdir(ret_path, 0700) != 0 || lchown(ret_path, store.stx_uid, store.stx_gid) != 0)
        return fail_errno(ret_path, "create it", ret_error);
    return VARVE_OK;
}

enum varve_status machine_replace_store(const char *data_dir, const char *path,
                                        char ret_old[PATH_MAX], struct varve_error *ret_error)
{
    char store[PATH_MAX];
    enum varve_status status = find_store(data_dir, store, ret_error);
    if (status != VARVE_OK)
        return status;

    const size_t size = strlen(store);
    memcpy(ret_old, store, size);
    unsigned number = 1;
    do
        snprintf(ret_old + size, SUFFIX_BYTES, ".old-%u", number++);
    while (access(ret_old, F_OK) == 0);

    if (rename(store, ret_old) != 0)
        return fail_errno(store, "put it aside", ret_error);
    if (rename(path, store) != 0)
        return fail_errno(path, "make it the store", ret_error);
    status = env_sync_dir(env_posix(), dirname(store));
    if (status != VARVE_OK)
        return error_set_path(ret_error, status, store, "cannot sync it: %s",
                              status_reason(status));
    return VARVE_OK;
}
