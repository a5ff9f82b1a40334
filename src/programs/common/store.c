/*
 * Decides whether a name means a server or a directory. A mistyped address must not create a store
 * in a directory: the keys would never reach the server, and a later get would still find them,
 * which would hide the mistake.
 */
#include "programs/common/store.h"

#include <arpa/inet.h>
#include <assert.h>
#include <dirent.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>
#include <sys/stat.h>
#include <unistd.h>

#include "client/client_setup.h"
#include "format/filename.h"
#include "programs/common/print_line.h"

#define HINT_BYTES 160u
#define TOKEN_LINE_BYTES 4096
#define SERVER_HINT "a server's address must begin with http:// or https://"

/* An open store locks its directory with flock. /proc/locks names the process that holds the lock,
 * /proc/PID/fd lists its sockets, and /proc/net/tcp gives their addresses. */

#define TCP_STATE_LISTEN 0x0au
#define ADDRESS_BYTES (INET6_ADDRSTRLEN + 8)

/* Returns the PID of the process that holds the directory's lock, or 0 if it is unknown. */
static long find_lock_holder(const struct stat *directory)
{
    char line[256];
    long found = 0;
    FILE *locks = fopen("/proc/locks", "re");
    if (locks == NULL)
        return 0;

    /* A line looks like "1: FLOCK ADVISORY WRITE PID MAJOR:MINOR:INODE 0 EOF". */
    while (found == 0 && fgets(line, sizeof line, locks) != NULL) {
        long pid = 0;
        unsigned long inode = 0;
        if (sscanf(line, "%*s FLOCK %*s WRITE %ld %*x:%*x:%lu", &pid, &inode) == 2 && pid > 0 &&
            inode == directory->st_ino)
            found = pid;
    }
    (void)fclose(locks);
    return found;
}

/* Returns whether the process has the socket with this inode open. */
static bool has_socket(long pid, unsigned long inode)
{
    char path[320], wanted[64], target[64];
    snprintf(path, sizeof path, "/proc/%ld/fd", pid);
    DIR *files = opendir(path);
    if (files == NULL)
        return false;

    /* Each descriptor is a symbolic link there, and that of a socket leads to "socket:[INODE]". */
    snprintf(wanted, sizeof wanted, "socket:[%lu]", inode);
    bool is_found = false;
    while (!is_found) {
        const struct dirent *file = readdir(files);
        if (file == NULL)
            break;
        snprintf(path, sizeof path, "/proc/%ld/fd/%s", pid, file->d_name);
        const ssize_t size = readlink(path, target, sizeof target - 1);
        target[size > 0 ? size : 0] = '\0';
        is_found = strcmp(target, wanted) == 0;
    }
    closedir(files);
    return is_found;
}

/* Formats an address from /proc/net/tcp or tcp6 as "host:port". `digits` has eight hexadecimal
 * digits for each 32-bit word of the address, and the words are in the machine's byte order. */
static void format_address(const char *digits, unsigned port, char *ret_text, size_t size)
{
    uint32_t words[4] = {0};
    char address[INET6_ADDRSTRLEN] = "";
    const bool is_ipv4 =
        sscanf(digits, "%8x%8x%8x%8x", &words[0], &words[1], &words[2], &words[3]) == 1;
    inet_ntop(is_ipv4 ? AF_INET : AF_INET6, words, address, sizeof address);
    snprintf(ret_text, size, is_ipv4 ? "%s:%u" : "[%s]:%u", address, port);
}

/* Returns whether the list in `text` has this address already. */
static bool has_address(const char *text, const char *address)
{
    size_t size = strlen(address);
    for (const char *at = strstr(text, address); at != NULL; at = strstr(at + 1, address))
        if (at[size] == ' ' || at[size] == '\0')
            return true;
    return false;
}

/* Appends to `text` the addresses on which the process listens, as many as fit, joined by " and ".
 * `table` is "tcp" or "tcp6". All are listed, because /proc does not show which one serves HTTP. */
static void append_addresses(long pid, const char *table, char *text, size_t size)
{
    char path[64], line[512], digits[40], address[ADDRESS_BYTES];
    snprintf(path, sizeof path, "/proc/%ld/net/%s", pid, table);
    FILE *sockets = fopen(path, "re");
    if (sockets == NULL)
        return;

    /* The file has a line for each socket of the network namespace, also of other processes. */
    while (fgets(line, sizeof line, sockets) != NULL) {
        unsigned port = 0, state = 0;
        unsigned long inode = 0;
        const int fields = sscanf(line, "%*s %32[0-9A-F]:%x %*s %x %*s %*s %*s %*s %*s %lu", digits,
                                  &port, &state, &inode);
        if (fields != 4 || state != TCP_STATE_LISTEN || !has_socket(pid, inode))
            continue;

        /* Skip duplicates: each event loop of varved has its own socket for the same address. */
        format_address(digits, port, address, sizeof address);
        const size_t used = strlen(text);
        if (!has_address(text, address) && used + strlen(" and ") + strlen(address) < size)
            snprintf(text + used, size - used, "%s%s", used > 0 ? " and " : "", address);
    }
    (void)fclose(sockets);
}

/* Describes the process that has the store open: " (process 12, which listens on 127.0.0.1:7070)".
 * Omits details that this user may not see. If nothing is known, the text is empty. */
static void describe_lock_holder(const char *directory, char *ret_text, size_t size)
{
    struct stat info;
    char addresses[2 * ADDRESS_BYTES] = "";
    ret_text[0] = '\0';
    if (stat(directory, &info) != 0)
        return;
    const long pid = find_lock_holder(&info);
    if (pid == 0)
        return;

    append_addresses(pid, "tcp", addresses, sizeof addresses);
    append_addresses(pid, "tcp6", addresses, sizeof addresses);
    if (addresses[0] != '\0')
        snprintf(ret_text, size, " (process %ld, which listens on %s)", pid, addresses);
    else
        snprintf(ret_text, size, " (process %ld)", pid);
}

enum varve_status store_read_variable(const char *name, const char **text,
                                      struct varve_error *ret_error)
{
    if (*text != NULL)
        return VARVE_OK;
    *text = getenv(name);
    if (*text == NULL || **text != '\0')
        return VARVE_OK;
    return error_set(ret_error, VARVE_INVALID, "%s is empty; unset it to get the default", name);
}

/* Reads a token from the first line of a file, and warns if other users can read that file. Errors
 * leave out the path, because people give the token itself in its place by mistake. */
static enum varve_status read_token_line(const char *path, char ret_line[TOKEN_LINE_BYTES],
                                         struct varve_error *ret_error)
{
    /* Read without a buffer, so as to take no more than the line. The file may be a pipe, or
     * standard input with a value after the token. */
    struct stat info = {0};
    FILE *file = fopen(path, "re");
    const bool is_read = file != NULL && setvbuf(file, NULL, _IONBF, 0) == 0 &&
                         fstat(fileno(file), &info) == 0 &&
                         (fgets(ret_line, TOKEN_LINE_BYTES, file) != NULL || feof(file));

    const char *wrong = NULL;
    if (!is_read)
        wrong = strerror(errno);
    else if (ret_line[0] == '\0')
        wrong = "it is empty";
    else if (strlen(ret_line) == TOKEN_LINE_BYTES - 1)
        wrong = "its first line is too long";
    if (file != NULL)
        (void)fclose(file);
    if (wrong != NULL)
        return error_set(ret_error, VARVE_INVALID,
                         "the token file cannot be used: %s (VARVE_CLIENT_TOKEN takes the token "
                         "itself)",
                         wrong);

    /* Warn only of the user's own writable file. Others are usually mounted into a container. */
    const bool is_own_file =
        S_ISREG(info.st_mode) && info.st_uid == geteuid() && (info.st_mode & S_IWUSR) != 0;
    if (is_own_file && (info.st_mode & S_IROTH) != 0)
        print_line(stderr, "warning: other users can read %s; use chmod 600", path);
    return VARVE_OK;
}

/* Sets options->token from the token file, which the options or a variable name. Without such a
 * file it keeps a token that is given, or else takes that of VARVE_CLIENT_TOKEN, if there is
 * one. */
static enum varve_status find_token(struct varve_client_options *options,
                                    struct varve_error *ret_error)
{
    static char line[TOKEN_LINE_BYTES]; /* outlives all handles; a pipe can be read only once */
    RETURN_UNLESS_OK(
        store_read_variable("VARVE_CLIENT_TOKEN_FILE", &options->token_file, ret_error));
    if (options->token_file == NULL)
        return store_read_variable("VARVE_CLIENT_TOKEN", &options->token, ret_error);
    options->token = line;
    if (line[0] != '\0')
        return VARVE_OK; /* an earlier call has read it */
    return read_token_line(options->token_file, line, ret_error);
}

/* Sets options->insecure if its variable says so. */
static enum varve_status read_insecure_variable(struct varve_client_options *options,
                                                struct varve_error *ret_error)
{
    const char *text = getenv("VARVE_CLIENT_INSECURE");
    if (text == NULL || strcasecmp(text, "false") == 0)
        return VARVE_OK;
    if (strcasecmp(text, "true") != 0)
        return error_set(ret_error, VARVE_INVALID, "VARVE_CLIENT_INSECURE must be true or false");
    options->insecure = true;
    return VARVE_OK;
}

static enum varve_status open_server(struct varve_client_options options,
                                     struct varve_client **ret_client,
                                     struct varve_error *ret_error)
{
    RETURN_UNLESS_OK(find_token(&options, ret_error));
    RETURN_UNLESS_OK(store_read_variable("VARVE_CACERT", &options.ca_file, ret_error));
    RETURN_UNLESS_OK(read_insecure_variable(&options, ret_error));
    RETURN_UNLESS_OK(varve_client_open(&options, ret_client, ret_error));

    /* A pipe has only one token to give, but a regular file may get a new one. As in the first
     * reading, it is not refused for its mode. */
    struct stat info;
    if (options.token_file == NULL || stat(options.token_file, &info) != 0 ||
        !S_ISREG(info.st_mode))
        return VARVE_OK;
    const enum varve_status status =
        client_set_token_file(*ret_client, options.token_file, SECRET_FILE_ANY, ret_error);
    if (status != VARVE_OK)
        varve_client_close(*ret_client);
    return status;
}

static bool is_store(const char *directory)
{
    char path[FILENAME_BYTES_MAX];
    return filename_path(path, directory, FILE_CURRENT, 0) == VARVE_OK && access(path, F_OK) == 0;
}

/* Opens the store in the directory `name`. Creates one only if `engine` allows that and the name is
 * clearly a path. A mistyped URL must not create a store, whose keys would never reach the
 * server. */
static enum varve_status open_directory(const char *name, struct varve_options engine,
                                        struct embedded_store **ret_directory,
                                        struct varve_error *ret_error)
{
    const bool may_be_host = strchr(name, ':') != NULL; /* such as host:7070/ or http:/host */

    /* A mistyped URL with @ or ? may contain a password, so this error does not repeat the name. */
    if (!is_store(name) && may_be_host && strpbrk(name, "@?") != NULL)
        return error_set(ret_error, VARVE_INVALID,
                         SERVER_HINT ", and contain no query or password");
    if (!is_store(name) && strchr(name, '/') == NULL)
        return error_set_path(ret_error, VARVE_INVALID, name,
                              "there is no store here; " SERVER_HINT
                              ", and the path of a new store needs a slash: ./%.200s",
                              name);

    if (may_be_host)
        engine.create_if_missing = false;
    const enum varve_status status = embedded_store_open(name, &engine, ret_directory, ret_error);

    /* Add a hint to the error: which process has the store open, or how a URL is written. */
    char hint[HINT_BYTES] = "";
    if (status == VARVE_LOCKED)
        describe_lock_holder(name, hint, sizeof hint);
    else if (status == VARVE_NOT_FOUND && may_be_host)
        snprintf(hint, sizeof hint, " (" SERVER_HINT ")");
    const size_t used = strlen(ret_error->text);
    snprintf(ret_error->text + used, sizeof ret_error->text - used, "%s", hint);
    return status;
}

enum varve_status store_open(const struct varve_client_options *options,
                             struct varve_options engine, struct store **ret_store,
                             struct varve_error *ret_error)
{
    struct store *store = calloc(1, sizeof *store);
    if (store == NULL)
        return error_no_memory(ret_error);

    enum varve_status status;
    if (strstr(options->url, "://") != NULL)
        status = open_server(*options, &store->client, ret_error);
    else
        status = open_directory(options->url, engine, &store->directory, ret_error);
    if (status == VARVE_OK)
        *ret_store = store;
    else
        free(store);
    return status;
}

void store_set_keeps_base64(struct store *store, bool is_wanted)
{
    if (store != NULL && store->client != NULL)
        client_set_keeps_base64(store->client, is_wanted);
}

bool store_keeps_base64(const struct store *store)
{
    return store != NULL && store->client != NULL && client_keeps_base64(store->client);
}

enum varve_status store_share(struct store *store, struct store **ret_store)
{
    struct store *other = calloc(1, sizeof *other);
    if (other == NULL)
        return status_raise(VARVE_NO_MEMORY);

    enum varve_status status;
    if (store->client != NULL)
        status = client_copy(store->client, &other->client);
    else
        status = embedded_store_share(store->directory, &other->directory);
    if (status == VARVE_OK)
        *ret_store = other;
    else
        free(other);
    return status;
}

enum varve_status store_close(struct store *store)
{
    assert((store->client == NULL) != (store->directory == NULL));
    enum varve_status status = VARVE_OK;
    if (store->directory != NULL)
        status = embedded_store_close(store->directory);
    varve_client_close(store->client);
    free(store);
    return status;
}
