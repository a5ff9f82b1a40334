/*
 * A line is assembled on the stack and written with one call, or queued for the writer thread, so
 * lines of several threads never mix. Text from outside is escaped with base/escape.h. A failure to
 * write the log is ignored, because it must not fail requests.
 */
#include "service/log/logger.h"

#include <inttypes.h>
#include <signal.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#include <varve/options.h>

#include "base/escape.h"
#include "service/config/config.h"
#include "service/log/writer.h"

#define TARGET_BYTES_SHOWN 512u

struct line {
    size_t size;
    char text[LOGGER_LINE_BYTES];
};

static const char *const level_names[] = {
    [VARVE_LOG_ERROR] = "error",
    [VARVE_LOG_WARNING] = "warning",
    [VARVE_LOG_INFO] = "info",
    [VARVE_LOG_DEBUG] = "debug",
};

static void line_add(struct line *line, const char *text)
{
    size_t room = sizeof line->text - 1 - line->size;
    size_t size = strlen(text);
    size_t taken = size < room ? size : room;
    memcpy(line->text + line->size, text, taken);
    line->size += taken;
}

static void line_add_uint(struct line *line, uint64_t number)
{
    char digits[24];
    snprintf(digits, sizeof digits, "%" PRIu64, number);
    line_add(line, digits);
}

/* Keeps `spare` bytes free for the end of the line. */
static void line_add_escaped(struct line *line, struct varve_slice bytes, enum escape_form form,
                             size_t spare)
{
    size_t taken = line->size + spare;
    if (taken < sizeof line->text)
        line->size += escape_write(line->text + line->size, sizeof line->text - taken, bytes, form);
}

static void line_begin(struct line *line, const struct logger *logger, enum varve_log_level level)
{
    struct timespec now = {0};
    struct tm utc = {0};
    clock_gettime(CLOCK_REALTIME, &now);
    gmtime_r(&now.tv_sec, &utc);
    char stamp[48];
    size_t size = strftime(stamp, sizeof stamp, "%Y-%m-%dT%H:%M:%S", &utc);
    snprintf(stamp + size, sizeof stamp - size, ".%06uZ", (unsigned)(now.tv_nsec / 1000));

    line->size = 0;
    if (logger->for_journald)
        line_add(line, journald_prefix(level));
    if (logger->format == CONFIG_LOG_JSON) {
        line_add(line, "{\"time\":\"");
        line_add(line, stamp);
        line_add(line, "\",\"level\":\"");
        line_add(line, level_names[level]);
        line_add(line, "\"");
    } else {
        line_add(line, stamp);
        line_add(line, " ");
        line_add(line, level_names[level]);
    }
}

static void line_end(struct line *line, const struct logger *logger, enum varve_log_level level)
{
    if (logger->format == CONFIG_LOG_JSON)
        line_add(line, "}");
    line->text[line->size++] = '\n'; /* line_add always keeps one byte free for it */
    if (logger->writer != NULL) {
        log_writer_put(logger->writer, line->text, line->size, level <= VARVE_LOG_WARNING);
        return;
    }
    ssize_t written = write(logger->fd, line->text, line->size);
    (void)written;
}

void logger_write(const struct logger *logger, enum varve_log_level level, const char *text)
{
    struct line line;
    bool json = logger->format == CONFIG_LOG_JSON;
    line_begin(&line, logger, level);
    line_add(&line, json ? ",\"message\":\"" : " ");
    line_add_escaped(&line, varve_slice_str(text), json ? ESCAPE_JSON : ESCAPE_TEXT, 4);
    if (json)
        line_add(&line, "\"");
    line_end(&line, logger, level);
}

void logger_log(void *context, enum varve_log_level level, const char *text)
{
    if (logger_wants(context, level))
        logger_write(context, level, text);
}

static void tell_lost(void *context, uint64_t count)
{
    char text[96];
    snprintf(text, sizeof text, "%" PRIu64 " log lines were dropped because the output was blocked",
             count);
    logger_write(context, VARVE_LOG_WARNING, text);
}

enum varve_status logger_start_writer(struct logger *logger)
{
    return log_writer_new(logger->fd, tell_lost, logger, &logger->writer);
}

void logger_stop_writer(struct logger *logger, uint64_t timeout_ms)
{
    /* An abandoned thread may still read logger->writer, through tell_lost. */
    if (log_writer_free(logger->writer, timeout_ms))
        logger->writer = NULL;
}

uint64_t logger_dropped(const struct logger *logger)
{
    return logger->writer != NULL ? log_writer_dropped(logger->writer) : 0;
}

void logger_print(const struct logger *logger, enum varve_log_level level, const char *format, ...)
{
    if (!logger_wants(logger, level))
        return;
    char text[LOGGER_LINE_BYTES];
    va_list args;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);
    logger_log((void *)(uintptr_t)logger, level, text);
}

void logger_request(const struct logger *logger, const struct logger_request *request)
{
    if (!logger_wants(logger, VARVE_LOG_DEBUG))
        return;
    struct line line;
    bool json = logger->format == CONFIG_LOG_JSON;
    struct varve_slice target = request->target;
    if (target.size > TARGET_BYTES_SHOWN)
        target.size = TARGET_BYTES_SHOWN;
    static const char *const json_names[] = {
        ",\"message\":\"request\",\"method\":\"",
        "\",\"target\":\"",
        "\",\"status\":",
        ",\"bytes_in\":",
        ",\"bytes_out\":",
        ",\"duration_us\":",
        ",\"request_id\":\"",
        "\"",
    };
    static const char *const text_names[] = {
        " request method=", " target=",      " status=",     " bytes_in=",
        " bytes_out=",      " duration_us=", " request_id=", "",
    };
    const char *const *names = json ? json_names : text_names;
    enum escape_form form = json ? ESCAPE_JSON : ESCAPE_FIELD;

    line_begin(&line, logger, VARVE_LOG_DEBUG);
    line_add(&line, names[0]);
    line_add_escaped(&line, varve_slice_str(request->method), form, LOGGER_LINE_BYTES / 2);
    line_add(&line, names[1]);
    line_add_escaped(&line, target, form, LOGGER_LINE_BYTES / 4);
    line_add(&line, names[2]);
    line_add_uint(&line, request->status);
    line_add(&line, names[3]);
    line_add_uint(&line, request->bytes_in);
    line_add(&line, names[4]);
    line_add_uint(&line, request->bytes_out);
    line_add(&line, names[5]);
    line_add_uint(&line, request->duration_us);
    line_add(&line, names[6]);
    line_add_escaped(&line, request->id, form, 4);
    line_add(&line, names[7]);
    line_end(&line, logger, VARVE_LOG_DEBUG);
}

void logger_audit(const struct logger *logger, const struct logger_audit *audit)
{
    bool json = logger->format == CONFIG_LOG_JSON;
    enum escape_form form = json ? ESCAPE_JSON : ESCAPE_FIELD;
    struct varve_slice target = audit->target;
    if (target.size > TARGET_BYTES_SHOWN)
        target.size = TARGET_BYTES_SHOWN;
    const struct {
        const char *json_name, *text_name;
        struct varve_slice value;
    } fields[] = {
        {",\"message\":\"audit\",\"method\":\"", " audit method=", varve_slice_str(audit->method)},
        {"\",\"target\":\"", " target=", target},
        {"\",\"token\":\"", " token=", varve_slice_str(audit->token)},
        {"\",\"peer\":\"", " peer=", varve_slice_str(audit->peer)},
        {"\",\"outcome\":\"", " outcome=", varve_slice_str(audit->outcome)},
    };
    struct line line;
    line_begin(&line, logger, audit->is_refusal ? VARVE_LOG_WARNING : VARVE_LOG_INFO);
    for (size_t i = 0; i < ARRAY_COUNT(fields); i++) {
        line_add(&line, json ? fields[i].json_name : fields[i].text_name);
        line_add_escaped(&line, fields[i].value, form, LOGGER_LINE_BYTES / 2);
    }
    line_add(&line, json ? "\",\"status\":" : " status=");
    line_add_uint(&line, audit->status);
    if (audit->revision != 0) {
        line_add(&line, json ? ",\"revision\":" : " revision=");
        line_add_uint(&line, audit->revision);
    }
    if (audit->ranges > 0) {
        line_add(&line, json ? ",\"ranges\":" : " ranges=");
        line_add_uint(&line, audit->ranges);
        line_add(&line, json ? ",\"prefix\":\"" : " prefix=");
        line_add_escaped(&line, audit->prefix, form, LOGGER_LINE_BYTES / 4);
        if (json)
            line_add(&line, "\"");
    }
    line_add(&line, json ? ",\"request_id\":\"" : " request_id=");
    line_add_escaped(&line, audit->id, form, 4);
    if (json)
        line_add(&line, "\"");
    line_end(&line, logger, VARVE_LOG_WARNING);
}

/*
 * The handler writes nothing itself; it gives the log's writer thread time to write the queued
 * lines. If the writer thread itself crashed, or a crashed thread holds the writer's lock, the wait
 * times out. The signal's default action is restored on entry to the handler, so a second signal
 * ends the process.
 */

#define LOG_TIMEOUT_MS 1000

static _Atomic(const struct log_writer *) writer_to_drain;

static void on_fatal(int number)
{
    const struct log_writer *writer = atomic_load(&writer_to_drain);
    if (writer != NULL)
        (void)log_writer_flush(writer, LOG_TIMEOUT_MS);
    (void)raise(number); /* takes effect when the handler returns */
}

void crash_save_log(const struct logger *logger)
{
    static const int fatal[] = {SIGSEGV, SIGABRT, SIGBUS, SIGFPE, SIGILL};
    atomic_store(&writer_to_drain, logger->writer);
    for (size_t i = 0; i < ARRAY_COUNT(fatal); i++) {
        struct sigaction before = {0};
        struct sigaction action = {.sa_handler = on_fatal, .sa_flags = (int)SA_RESETHAND};
        if (sigaction(fatal[i], NULL, &before) == 0 && before.sa_handler == SIG_DFL)
            (void)sigaction(fatal[i], &action, NULL);
    }
}

void crash_forget_log(void)
{
    atomic_store(&writer_to_drain, NULL);
}

/* A window begins with its first line instead of at fixed times, so that a short burst never spans
 * two windows. */

static bool is_over(const struct log_limit *limit, uint64_t now_ms)
{
    return now_ms - limit->since_ms >= LOG_LIMIT_WINDOW_MS;
}

bool log_limit_passes(struct log_limit *limit, uint64_t now_ms)
{
    if (limit->lines == 0 || is_over(limit, now_ms)) {
        limit->since_ms = now_ms;
        limit->lines = 0;
    }
    if (limit->lines == LOG_LIMIT_LINES) {
        limit->left_out++;
        return false;
    }
    limit->lines++;
    return true;
}

bool log_limit_is_idle(const struct log_limit *limit, uint64_t now_ms)
{
    return limit->left_out == 0 && (limit->lines == 0 || is_over(limit, now_ms));
}

uint64_t log_limit_take_left_out(struct log_limit *limit, uint64_t now_ms)
{
    uint64_t left_out = limit->left_out;
    if (left_out == 0 || !is_over(limit, now_ms))
        return 0;
    limit->left_out = 0;
    return left_out;
}

/*
 * systemd puts the device and inode of its log stream into JOURNAL_STREAM, so that a process whose
 * output was redirected later can detect that.
 */

bool journald_reads(int fd)
{
    char name[64];
    struct stat info = {0};
    const char *stream = getenv("JOURNAL_STREAM");
    if (stream == NULL || fstat(fd, &info) != 0)
        return false;
    snprintf(name, sizeof name, "%" PRIu64 ":%" PRIu64, info.st_dev, info.st_ino);
    return strcmp(stream, name) == 0;
}

const char *journald_prefix(enum varve_log_level level)
{
    switch (level) {
    case VARVE_LOG_ERROR:
        return "<3>";
    case VARVE_LOG_WARNING:
        return "<4>";
    case VARVE_LOG_INFO:
        return "<6>";
    case VARVE_LOG_DEBUG:
        return "<7>";
    }
    return "";
}
