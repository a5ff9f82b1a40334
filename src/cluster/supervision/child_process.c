/*
 * etcd gets its settings as environment variables, in an otherwise empty environment. It ignores an
 * unknown variable, but refuses an unknown flag, so one list serves several releases of etcd.
 */
#include "cluster/supervision/child_process.h"

#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/random.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/minmax.h"
#include "cluster/supervision/etcd_program.h"
#include "os/clock.h"
#include "os/libc_compat.h"
#include "os/thread.h"
#include "json/jansson_load.h"

#define VARIABLES_MAX 40u
#define QUOTA_FACTOR 16u /* of keep_bytes; four times as much as at which puts are refused */
#define QUOTA_BYTES_MIN ((uint64_t)1 << 30)
#define ELECTION_MS_MIN 500u
#define ELECTION_MS_MAX 50000u /* etcd's limit */
#define STOP_MS 4000u          /* a leader first transfers its leadership */
#define STOP_POLL_US 10000u
#define LINE_BYTES 4096u
#define LINES_PER_MINUTE 12u
#define EXIT_CANNOT_EXECUTE 127

/* Settings */

uint64_t child_process_quota_bytes(const struct cluster_options *node)
{
    return max_u64(QUOTA_FACTOR * node->keep_bytes, QUOTA_BYTES_MIN);
}

/* Appends etcd's settings to `out` as environment variables, in lines of NAME=VALUE. */
static enum varve_status write_variables(const struct child_options *options, uint64_t token,
                                         struct buf *out)
{
    const struct cluster_options *node = options->node;
    struct host bound = {.port = options->own->port};
    host_set_address(&bound, node->listen_host);
    char urls[4][CLUSTER_URL_BYTES];

    /* The token makes the ids of a new cluster differ from those of any earlier one. */
    RETURN_UNLESS_OK(buf_append_format(
        out,
        "ETCD_NAME=%s\nETCD_DATA_DIR=%s\n"
        "ETCD_LISTEN_CLIENT_URLS=%s\nETCD_LISTEN_PEER_URLS=%s\n"
        "ETCD_ADVERTISE_CLIENT_URLS=%s\nETCD_INITIAL_ADVERTISE_PEER_URLS=%s\n"
        "ETCD_INITIAL_CLUSTER=%s\nETCD_INITIAL_CLUSTER_STATE=%s\n"
        "ETCD_INITIAL_CLUSTER_TOKEN=%" PRIx64 "\n",
        node->node_name, options->data_path, host_url(&bound, HOST_ETCD_CLIENT, urls[0]),
        host_url(&bound, HOST_ETCD_PEER, urls[1]),
        host_url(options->own, HOST_ETCD_CLIENT, urls[2]),
        host_url(options->own, HOST_ETCD_PEER, urls[3]), options->initial_cluster,
        options->is_new ? "new" : "existing", token));

    /* Clients and other members must both show a certificate of this cluster's CA. */
    static const char *const prefixes[] = {"ETCD_", "ETCD_PEER_"};
    for (size_t i = 0; i < ARRAY_COUNT(prefixes); i++) {
        const char *prefix = prefixes[i];
        RETURN_UNLESS_OK(buf_append_format(
            out, "%sCLIENT_CERT_AUTH=true\n%sTRUSTED_CA_FILE=%s\n%sCERT_FILE=%s\n%sKEY_FILE=%s\n",
            prefix, prefix, node->ca_file, prefix, node->cert_file, prefix, node->key_file));
    }

    /* etcd 3.7 has dropped the prefix of two settings, and 3.6 refuses to get both spellings. */
    const char *experimental = etcd_version() < ETCD_VERSION(3, 7, 0) ? "EXPERIMENTAL_" : "";

    /* An operator who raises the timeout for a slow link thereby slows elections too. */
    const uint64_t election_ms =
        min_u64(max_u64(node->timeout_ms / 10, ELECTION_MS_MIN), ELECTION_MS_MAX);
    return buf_append_format(
        out,
        "ETCD_PRE_VOTE=true\nETCD_ELECTION_TIMEOUT=%" PRIu64 "\n"
        "ETCD_HEARTBEAT_INTERVAL=%" PRIu64 "\nETCD_QUOTA_BACKEND_BYTES=%" PRIu64 "\n"
        /* The check of a member's source address fails behind NAT, and with two networks. */
        "ETCD_%sPEER_SKIP_CLIENT_SAN_VERIFICATION=true\n"
        /* By default etcd holds 100,000 entries in memory; see etcd_memory_bytes. */
        "ETCD_SNAPSHOT_COUNT=1000\nETCD_%sSNAPSHOT_CATCHUP_ENTRIES=500\n"
        /* Its WAL makes an entry durable. By default etcd also syncs its database after each one,
         * unless they come over ten times a second, and that is most of an idle node's writes. */
        "ETCD_BACKEND_BATCH_INTERVAL=60s\nETCD_BACKEND_BATCH_LIMIT=200\n"
        "ETCD_LOGGER=zap\nETCD_LOG_LEVEL=warn\nETCD_LOG_OUTPUTS=stderr\n"
        /* etcd 3.4 does not start on arm64 without this. */
        "ETCD_UNSUPPORTED_ARCH=arm64\n",
        election_ms, election_ms / 10, child_process_quota_bytes(node), experimental, experimental);
}

/* Turns the lines of `text` into an array like environ. No setting contains a line feed. */
static void split_variables(struct buf *text, char *ret_variables[VARIABLES_MAX])
{
    size_t count = 0;
    char *rest = NULL;
    for (char *line = strtok_r((char *)text->data, "\n", &rest);
         line != NULL && count < VARIABLES_MAX - 1; line = strtok_r(NULL, "\n", &rest))
        ret_variables[count++] = line;
    ret_variables[count] = NULL;
}

/* Output */

/* Returns whether `message` is one of the harmless warnings that a healthy etcd writes. */
static bool is_noise(const char *message)
{
    static const char *const beginnings[] = {
        /* At each start. */
        "unrecognized environment variable", "simple token is not", "Running http and grpc",
        "running etcd on unsupported", "check file permission", "failed to detect default",
        "established TCP streaming connection",
        /* Each node trims the log, so one often asks for what another has just done. */
        "failed to apply request: mvcc: required revision has been compacted"};
    for (size_t i = 0; i < ARRAY_COUNT(beginnings); i++) {
        if (strncmp(message, beginnings[i], strlen(beginnings[i])) == 0)
            return true;
    }

    /* etcd 3.4 reports each of its variables, before it has read the one for its log level. */
    return strstr(message, " | pkg/flags: ") != NULL;
}

/* Returns why etcd has exited, by the fatal line that it has written. Damaged data makes it fail in
 * too many ways to list them. So each fatal line counts as damage, unless it names a cause that new
 * data would not remove. */
static enum child_failure classify_fatal_line(const char *line)
{
    static const char *const other_causes[] = {"bind: ",
                                               "too many open files",
                                               "out of memory",
                                               "cannot allocate memory",
                                               "newosproc",
                                               "temporarily unavailable",
                                               "permission denied",
                                               "not permitted",
                                               "read-only file system",
                                               "already locked",
                                               "cannot be executed"};
    if (strstr(line, "no space left") != NULL || strstr(line, "quota exceeded") != NULL)
        return CHILD_LACKS_SPACE;
    if (strstr(line, "downgrade") != NULL || strstr(line, "incompatible with current") != NULL)
        return CHILD_TOO_OLD;
    for (size_t i = 0; i < ARRAY_COUNT(other_causes); i++) {
        if (strstr(line, other_causes[i]) != NULL)
            return CHILD_CANNOT_RUN;
    }
    return CHILD_DAMAGED;
}

/* Parses a line of etcd's output, which is JSON. Returns NULL for other lines, such as a panic of
 * Go's runtime. The caller releases the result. */
static json_t *parse_line(const char *line)
{
    /* etcd's numbers may exceed a signed 64-bit integer, and its texts quote keys, which may have
     * NULs. */
    const size_t flags = JSON_DECODE_INT_AS_REAL | JSON_ALLOW_NUL;
    json_t *object = tree_load(varve_slice_str(line), flags, NULL);

    /* A long line has been truncated, mostly within a string. Level and message come first, so find
     * the longest beginning that is valid once its string and the object are closed. */
    for (int size = (int)strlen(line); object == NULL && line[0] == '{' && size > 0; size--) {
        char closed[LINE_BYTES + 2];
        snprintf(closed, sizeof closed, "%.*s\"}", size, line);
        object = tree_load(varve_slice_str(closed), flags, NULL);
    }
    return object;
}

/* Copies a line of etcd's output into varved's log, and remembers it as the likely reason if etcd
 * exits. */
static void handle_output_line(struct child_process *child, const char *line)
{
    char text[CHILD_WORDS_BYTES];
    json_t *object = parse_line(line);
    const char *error = tree_text_at(object, "error"), *level = tree_text_at(object, "level");
    snprintf(text, sizeof text, "%.150s%s%.160s",
             object != NULL ? tree_text_at(object, "msg") : line, error[0] != '\0' ? ": " : "",
             error);

    /* Lines that are not JSON come from Go's runtime, or from etcd 3.4's old logger (C:
     * critical). */
    const bool is_fatal = strcmp(level, "fatal") == 0 || strcmp(level, "panic") == 0 ||
                          strncmp(line, "panic", 5) == 0 || strncmp(line, "fatal", 5) == 0 ||
                          (object == NULL && strstr(line, " C | ") != NULL);
    const bool is_minor = strcmp(level, "info") == 0 || text[0] == '\0' || is_noise(text);
    json_decref(object);

    /* Keep the last important line, but none after a fatal one: only a stack trace follows that. */
    if (!is_minor && child->failure == CHILD_NO_FAILURE) {
        memcpy(child->last_words, text, sizeof text);
        if (is_fatal)
            child->failure = classify_fatal_line(line);
    }

    /* Limit the rate of warnings: while a member is down, etcd complains many times a second. */
    const uint64_t now_ms = monotonic_ms();
    if (now_ms >= child->minute_ms + 60000) {
        child->minute_ms = now_ms;
        child->lines = 0;
    }
    const bool is_shown = !is_minor && child->lines < LINES_PER_MINUTE;
    if (!is_minor)
        child->lines++;
    log_write(child->log, is_shown ? VARVE_LOG_WARNING : VARVE_LOG_DEBUG, "etcd: %s", text);
}

/* The thread that reads etcd's output and splits it into lines, truncating long ones. The end of
 * the output shows that etcd has exited. */
static void *output_reader_main(void *context)
{
    struct child_process *child = context;
    char piece[LINE_BYTES], line[LINE_BYTES];
    size_t size = 0;
    for (;;) {
        const ssize_t count = read(child->output_fd, piece, sizeof piece);
        if (count == 0 || (count < 0 && errno != EINTR))
            break;

        for (ssize_t i = 0; i < count; i++) {
            if (piece[i] == '\n') {
                line[size] = '\0';
                handle_output_line(child, line);
                size = 0;
            } else if (size < sizeof line - 1) {
                line[size++] = piece[i];
            }
        }
    }
    atomic_store(&child->has_closed, true);
    return NULL;
}

/* The process */

/* Turns the forked process into etcd, with its output going to `output_fd`. Runs between fork and
 * exec, so it makes only calls that are safe in a signal handler. */
[[noreturn]] static void exec_etcd(const struct child_options *options, char **variables,
                                   pid_t parent, int output_fd)
{
    static const char failure[] = "fatal: the program cannot be executed\n";

    /* Have the kernel kill etcd when varved dies. If that has happened already, no signal will
     * come. */
    if (prctl(PR_SET_PDEATHSIG, SIGKILL) != 0 || getppid() != parent)
        _exit(EXIT_CANNOT_EXECUTE);

    sigset_t none;
    sigemptyset(&none);
    sigprocmask(SIG_SETMASK, &none, NULL); /* exec would keep the signals blocked */

    /* A process group of its own keeps Ctrl-C from etcd: varved needs it to finish its requests. */
    setpgid(0, 0);

    /* etcd inherits only its output, and the descriptors of its certificates and key. */
    dup2(output_fd, STDOUT_FILENO);
    dup2(output_fd, STDERR_FILENO);
    close_range(STDERR_FILENO + 1, ~0u, CLOSE_RANGE_CLOEXEC); /* varved's own have it already */
    for (enum credential which = CREDENTIAL_ETCD_CA; which <= CREDENTIAL_ETCD_KEY; which++)
        fcntl(options->node->credentials->fds[which], F_SETFD, 0);

    execve(options->program, (char *[]){(char *)options->program, NULL}, variables);
    const ssize_t written = write(STDERR_FILENO, failure, sizeof failure - 1);
    (void)written; /* the exit says enough */
    _exit(EXIT_CANNOT_EXECUTE);
}

static void kill_and_wait(struct child_process *child)
{
    kill(child->pid, SIGKILL);
    while (waitpid(child->pid, NULL, 0) < 0 && errno == EINTR)
        continue;
    child->pid = 0;
}

/* Forks and executes etcd with the environment `variables`, and starts the thread that reads its
 * output from a pipe. After a failure no process is left. */
static enum varve_status spawn(struct child_process *child, const struct child_options *options,
                               char **variables)
{
    int fds[2];
    if (pipe2(fds, O_CLOEXEC) != 0)
        return status_of_errno(errno);

    const pid_t parent = getpid(), pid = fork();
    if (pid == 0)
        exec_etcd(options, variables, parent, fds[1]);
    enum varve_status status = VARVE_OK;
    if (pid < 0)
        status = status_of_errno(errno);
    close(fds[1]);

    if (status == VARVE_OK) {
        /* Only the rate limit of the log carries over from the previous process. */
        *child = (struct child_process){child->log, pid, .output_fd = fds[0],
                                        .minute_ms = child->minute_ms, .lines = child->lines};
        status = thread_start(&child->reader, output_reader_main, child);
        if (status == VARVE_OK)
            pthread_setname_np(child->reader, "cluster-etcd");
        else
            kill_and_wait(child);
    }
    if (status != VARVE_OK)
        close(fds[0]);
    return status;
}

enum varve_status child_process_start(struct child_process *child,
                                      const struct child_options *options,
                                      struct varve_error *ret_error)
{
    struct buf text = {0};
    char *variables[VARIABLES_MAX];
    uint64_t token = 0;
    enum varve_status status;
    if (getrandom(&token, sizeof token, 0) == sizeof token)
        status = write_variables(options, token, &text);
    else
        status = status_of_errno(errno);
    if (status == VARVE_OK) {
        split_variables(&text, variables);
        status = spawn(child, options, variables);
    }
    buf_deinit(&text);

    if (status != VARVE_OK)
        return error_set_path(ret_error, status, options->program, "cannot start it: %s",
                              status_reason(status));
    return VARVE_OK;
}

bool child_process_has_exited(struct child_process *child)
{
    return child->pid != 0 && atomic_load(&child->has_closed);
}

uint64_t child_process_read_bytes(const struct child_process *child)
{
    char path[32];
    snprintf(path, sizeof path, "/proc/%d/io", (int)child->pid);
    FILE *file = fopen(path, "re");
    if (file == NULL)
        return 0;

    /* The first field, rchar, counts calls of read; gVisor calls it char. etcd maps its database,
     * which shows only in read_bytes. */
    uint64_t by_calls = 0, from_disk = 0;
    const int count =
        fscanf(file, "%*s %" SCNu64 " wchar: %*u syscr: %*u syscw: %*u read_bytes: %" SCNu64,
               &by_calls, &from_disk);
    fclose(file);
    return count == 2 ? by_calls + from_disk : 0;
}

void child_process_stop(struct child_process *child)
{
    if (child->pid == 0)
        return;

    /* Nobody has waited for the process yet, so its number cannot be another one's. */
    kill(child->pid, SIGTERM);
    const uint64_t until_ms = monotonic_ms() + STOP_MS;
    while (!child_process_has_exited(child) && monotonic_ms() < until_ms)
        sleep_us(STOP_POLL_US);
    kill_and_wait(child);

    pthread_join(child->reader, NULL);
    close(child->output_fd);
}
