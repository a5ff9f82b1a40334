/*
 * A line is assembled on the stack and written with one call, or queued for the writer thread, so
 * lines of several threads never mix. Text from outside is escaped with base/text/log_escape.h. A
 * failure to write the log is ignored, because it must not fail requests.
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

#include "base/minmax.h"
#include "base/slice.h"
#include "base/text/log_escape.h"
#include "service/config/config.h"
#include "service/log/writer.h"

/* How much of a field is shown, after escaping. All fields of a line fit into LOGGER_LINE_BYTES. */
#define BYTES_SHOWN 512u     /* a target, a key or a prefix */
#define ID_BYTES_SHOWN 256u  /* a request's id */
#define TEXT_BYTES_SHOWN 80u /* any other */
#define END_BYTES 16u        /* for the punctuation around a value, and at the end of a line */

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
    size_t taken = min_u64(strlen(text), room);
    memcpy(line->text + line->size, text, taken);
    line->size += taken;
}

static void line_add_uint(struct line *line, uint64_t number)
{
    char digits[24];
    snprintf(digits, sizeof digits, "%" PRIu64, number);
    line_add(line, digits);
}

/* Appends `bytes` with escapes, truncated so that `spare` bytes stay free for the rest of the
 * line. */
static void line_add_escaped(struct line *line, struct varve_slice bytes, enum escape_form form,
                             size_t spare)
{
    size_t taken = line->size + spare;
    if (taken < sizeof line->text)
        line->size += escape_write(line->text + line->size, sizeof line->text - taken, bytes, form);
}

/* Begins a line with the current time in UTC and the level, as text or as an open JSON object. */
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

/* Ends the line, and queues it for the writer thread, or writes it directly if there is none. */
static void line_end(struct line *line, const struct logger *logger, enum varve_log_level level)
{
    if (logger->format == CONFIG_LOG_JSON)
        line_add(line, "}");
    line->text[line->size++] = '\n'; /* line_add always keeps one byte free for it */
    if (logger->writer != NULL) {
        log_writer_put(logger->writer, line->text, line->size,
                       /* is_important */ level <= VARVE_LOG_WARNING);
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
    line_add_escaped(&line, varve_slice_str(text), json ? ESCAPE_JSON : ESCAPE_TEXT, /* spare */ 4);
    if (json)
        line_add(&line, "\"");
    line_end(&line, logger, level);
}

void logger_log(void *context, enum varve_log_level level, const char *text)
{
    if (logger_wants(context, level))
        logger_write(context, level, text);
}

static void log_dropped_lines(void *context, uint64_t count)
{
    char text[96];
    snprintf(text, sizeof text, "%" PRIu64 " log lines were dropped because the output was blocked",
             count);
    logger_write(context, VARVE_LOG_WARNING, text);
}

enum varve_status logger_start_writer(struct logger *logger)
{
    return log_writer_new(logger->fd, log_dropped_lines, logger, &logger->writer);
}

void logger_stop_writer(struct logger *logger, uint64_t timeout_ms)
{
    /* An abandoned thread may still read logger->writer, through log_dropped_lines. */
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

/* Lines with fields. Each field is ` name=value` in text, and a member in JSON. */

static bool is_json(const struct logger *logger)
{
    return logger->format == CONFIG_LOG_JSON;
}

static void line_add_name(struct line *line, const struct logger *logger, const char *name)
{
    line_add(line, is_json(logger) ? ",\"" : " ");
    line_add(line, name);
    line_add(line, is_json(logger) ? "\":" : "=");
}

/* Truncates the escaped value to `bytes_max`, so that it leaves room for the other fields. */
static void line_add_value(struct line *line, const struct logger *logger, struct varve_slice value,
                           size_t bytes_max)
{
    const char *quote = is_json(logger) ? "\"" : "";
    line_add(line, quote);
    line_add_escaped(line, value, is_json(logger) ? ESCAPE_JSON : ESCAPE_FIELD,
                     max_u64(left_of(sizeof line->text, line->size + bytes_max), END_BYTES));
    line_add(line, quote);
}

/* For a text that is usually short. */
static void line_add_text(struct line *line, const struct logger *logger, const char *name,
                          const char *text)
{
    line_add_name(line, logger, name);
    line_add_value(line, logger, varve_slice_str(text), TEXT_BYTES_SHOWN);
}

static void line_add_bytes(struct line *line, const struct logger *logger, const char *name,
                           struct varve_slice bytes)
{
    line_add_name(line, logger, name);
    line_add_value(line, logger, bytes, BYTES_SHOWN);
}

static void line_add_number(struct line *line, const struct logger *logger, const char *name,
                            uint64_t number)
{
    line_add_name(line, logger, name);
    line_add_uint(line, number);
}

/* Begins a request line or an audit line, with the fields that both have. */
static void line_begin_access(struct line *line, const struct logger *logger,
                              enum varve_log_level level, const char *message,
                              const struct logger_access *access)
{
    line_begin(line, logger, level);
    line_add(line, is_json(logger) ? ",\"message\":" : " ");
    line_add_value(line, logger, varve_slice_str(message), TEXT_BYTES_SHOWN);
    line_add_text(line, logger, "method", access->method);
    line_add_bytes(line, logger, "target", access->target);
    line_add_text(line, logger, "token", access->token[0] != '\0' ? access->token : "-");
    line_add_text(line, logger, "peer", access->peer);
    line_add_text(line, logger, "outcome", access->outcome);
    line_add_number(line, logger, "status", access->status);
    if (access->revision != 0)
        line_add_number(line, logger, "revision", access->revision);
}

static struct varve_slice key_at(const struct logger_keys *keys, size_t index)
{
    return *(const struct varve_slice *)(const void *)((const char *)keys->first +
                                                       index * keys->step_bytes);
}

/* Appends keys from the index `next` on: at least one, and more while they are sure to fit. Returns
 * the index of the first key that is left for another line. A text line repeats the field `key`;
 * JSON has the first in "key" and the others in an array "more_keys". */
static size_t line_add_keys(struct line *line, const struct logger *logger,
                            const struct logger_keys *keys, size_t next)
{
    line_add_bytes(line, logger, "key", key_at(keys, next++));
    const size_t second = next;
    const size_t key_bytes_max = BYTES_SHOWN + 2 * END_BYTES;
    for (; next < keys->count && line->size + key_bytes_max < sizeof line->text; next++) {
        if (is_json(logger))
            line_add(line, next == second ? ",\"more_keys\":[" : ",");
        else
            line_add(line, " key=");
        line_add_value(line, logger, key_at(keys, next), BYTES_SHOWN);
    }
    if (is_json(logger) && next > second)
        line_add(line, "]");
    return next;
}

void logger_request(const struct logger *logger, const struct logger_request *request)
{
    size_t next_key = 0;
    do {
        struct line line;
        line_begin_access(&line, logger, VARVE_LOG_INFO, "request", &request->access);
        line_add_number(&line, logger, "duration_us", request->duration_us);
        if (request->is_slow) {
            line_add_name(&line, logger, "slow");
            line_add(&line, "true");
        }
        line_add_number(&line, logger, "bytes_in", request->bytes_in);
        if (request->bytes_out > 0)
            line_add_number(&line, logger, "bytes_out", request->bytes_out);
        line_add_name(&line, logger, "request_id");
        line_add_value(&line, logger, request->access.id, ID_BYTES_SHOWN);
        if (request->keys.count > 0)
            next_key = line_add_keys(&line, logger, &request->keys, next_key);
        line_end(&line, logger, VARVE_LOG_INFO);
    } while (next_key < request->keys.count);
}

void logger_audit(const struct logger *logger, const struct logger_audit *audit)
{
    struct line line;
    line_begin_access(&line, logger, audit->is_refusal ? VARVE_LOG_WARNING : VARVE_LOG_INFO,
                      "audit", &audit->access);
    if (audit->ranges > 0) {
        line_add_number(&line, logger, "ranges", audit->ranges);
        line_add_bytes(&line, logger, "prefix", audit->prefix);
    }
    if (audit->key.size > 0)
        line_add_bytes(&line, logger, "key", audit->key);
    line_add_name(&line, logger, "request_id");
    line_add_value(&line, logger, audit->access.id, ID_BYTES_SHOWN);
    line_end(&line, logger, VARVE_LOG_WARNING); /* as important as a warning if the queue is full */
}

struct varve_slice logger_hide_key(struct varve_slice key, char ret_text[LOGGER_HIDDEN_KEY_BYTES])
{
    size_t size = 0;
    for (size_t i = 0; size == 0 && i + 1 < key.size && i < LOGGER_FOLDER_BYTES_SHOWN; i++) {
        if (key.data[i] == '/' || key.data[i] == ':')
            size = i + 1;
    }
    slice_copy((uint8_t *)ret_text, varve_slice_of(key.data, size));
    ret_text[size] = '*';
    return varve_slice_of(ret_text, size + 1);
}

/*
 * Saving the log at a crash. The signal handler writes nothing itself; it gives the log's writer
 * thread time to write the queued lines. If the writer thread itself crashed, or a crashed thread
 * holds the writer's lock, the wait times out. The signal's default action is restored on entry to
 * the handler, so a second signal ends the process.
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

/* Rate limits. A window begins with its first line instead of at fixed times, so that a short burst
 * never spans two windows. */

static bool window_is_over(const struct log_limit *limit, uint64_t now_ms)
{
    return now_ms - limit->since_ms >= LOG_LIMIT_WINDOW_MS;
}

bool log_limit_passes(struct log_limit *limit, uint64_t now_ms)
{
    if (limit->lines == 0 || window_is_over(limit, now_ms)) {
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
    return limit->left_out == 0 && (limit->lines == 0 || window_is_over(limit, now_ms));
}

uint64_t log_limit_take_left_out(struct log_limit *limit, uint64_t now_ms)
{
    uint64_t left_out = limit->left_out;
    if (left_out == 0 || !window_is_over(limit, now_ms))
        return 0;
    limit->left_out = 0;
    return left_out;
}

/* systemd puts the device and inode of its log stream into JOURNAL_STREAM, so that a process whose
 * output was redirected later can detect that. */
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
