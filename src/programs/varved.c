/* varved: the HTTP service. Reads its settings and serves until it is stopped. */
#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include <varve/db.h>

#include "base/buf.h"
#include "os/memory/heap.h"
#include "os/process/fork_safety.h"
#include "os/system_info.h"
#include "programs/common/build_info.h"
#include "programs/common/print_line.h"
#include "service/config/config.h"
#include "service/config/current_settings.h"
#include "service/config/machine_limits.h"
#include "service/log/logger.h"
#include "service/net/listener.h"
#include "service/server.h"
#include "json/jansson_load.h"

#define LOG_TIMEOUT_MS 1000 /* how long shutdown waits for a stalled log reader */
#define OWN_PROGRAM "/proc/self/exe"

extern char **environ;

/* Prints `text`, unless making it has failed with `status`, and frees it. Returns the exit code. */
static int print_and_free(enum varve_status status, struct buf *text)
{
    int result = SERVER_EXIT_OK;
    if (status != VARVE_OK || fwrite(text->data, 1, text->size, stdout) != text->size ||
        fflush(stdout) != 0) {
        fprintf(stderr, "varved: cannot write the output: %s\n",
                strerror(status != VARVE_OK ? ENOMEM : errno));
        result = SERVER_EXIT_FAILURE;
    }
    buf_deinit(text);
    return result;
}

static int print_help(bool with_tuning)
{
    struct buf text = {0};
    enum varve_status status = buf_append_format(
        &text, "usage: varved [--config=FILE] [--SETTING=VALUE ...]\n"
               "       varved --print-config | --check-config | --version | --help | --help-all\n"
               "Serves a varve store over HTTP. Each setting below is shown with its default.\n\n");
    if (status == VARVE_OK)
        status = config_help(with_tuning, &text);
    return print_and_free(status, &text);
}

static int print_config(const struct service_config *config)
{
    struct buf text = {0};
    enum varve_status status = config_print(config, &text);
    return print_and_free(status, &text);
}

/* Starts the thread that writes the log, and runs the server until it stops. Returns an enum
 * server_exit. */
static int serve(const struct service_config *config, const struct reload_sources *sources)
{
    static struct logger logger = {.fd = STDERR_FILENO}; /* static: outlives this call */
    logger.level = config->log_level;
    logger.format = config->log_format;
    logger.for_journald = journald_reads(STDERR_FILENO);
    enum varve_status status = logger_start_writer(&logger);
    if (status != VARVE_OK) {
        fprintf(stderr, "varved: %s\n", status_reason(status));
        return SERVER_EXIT_FAILURE;
    }

    crash_save_log(&logger); /* so that queued lines are still written after a crash */
    int result = server_run(config, sources, &logger);
    crash_forget_log();
    logger_stop_writer(&logger, LOG_TIMEOUT_MS);
    return result;
}

/* Prints an error in the settings, and returns the exit code for that. */
static int refuse_config(const struct varve_error *error)
{
    print_line(stderr, "%svarved: %s%s%s",
               journald_reads(STDERR_FILENO) ? journald_prefix(VARVE_LOG_ERROR) : "", error->path,
               error->path[0] != '\0' ? ": " : "", error->text);
    return SERVER_EXIT_CONFIG;
}

/* Executes varved again in this process, and returns only if that fails. The signals of server_run
 * stay blocked, so one that arrives now waits for the new program. */
static int restart(int count, char **arguments)
{
    struct varve_error error = {0};
    if (config_check_rereadable(count, arguments, environ, &error) != VARVE_OK)
        return refuse_config(&error);
    listener_hand_on();

    /* Try the program's own path first, which keeps the name of the process. The link in /proc
     * also works if the file was replaced. */
    char path[PATH_MAX] = "";
    if (system_find_own_program(path))
        execv(path, arguments);
    execv(OWN_PROGRAM, arguments);
    fprintf(stderr, "varved: cannot execute itself again: %s\n", strerror(errno));
    return SERVER_EXIT_FAILURE;
}

int main(int count, char **arguments)
{
    static struct service_config config;
    struct varve_error error = {0};
    enum config_action action = CONFIG_RUN;
    tree_guard_allocations();
    server_defer_reloads();
    process_open_stdio();
    if (config_load(&config, count, arguments, environ, &action, &error) != VARVE_OK)
        return refuse_config(&error);

    switch (action) {
    case CONFIG_PRINT:
        return print_config(&config);
    case CONFIG_HELP:
    case CONFIG_HELP_ALL:
        return print_help(/* with_tuning */ action == CONFIG_HELP_ALL);
    case CONFIG_VERSION:
        printf("varved %s (format %u, commit %s)\n", varve_version(), varve_format_version(),
               build_commit);
        return SERVER_EXIT_OK;
    case CONFIG_CHECK:
        if (settings_check(&config, &error) != VARVE_OK)
            return refuse_config(&error);
        return SERVER_EXIT_OK;
    case CONFIG_RUN:
        break;
    }

    const struct machine_limits machine = machine_claim_limits(&config);
    const struct machine_defaults defaults =
        machine_defaults_choose(&machine, config.engine.memory_budget_bytes);
    heap_set_up(defaults.workers, defaults.keep_large_buffers);

    struct reload_sources sources = {count, arguments, environ, machine};
    const int result = serve(&config, &sources);
    if (result == SERVER_EXIT_RESTART) /* a node has to start over, to fetch a new store */
        return restart(count, arguments);
    return result;
}
