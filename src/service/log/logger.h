/*
 * service/log/logger.h: the log of varved, one line per event, as text or as JSON objects. Control
 * characters are escaped, so that nothing in a request can forge a line. This module formats the
 * lines; service/log/writer.h queues them. Thread safe after setup.
 */
#ifndef SERVICE_LOG_LOGGER_H
#define SERVICE_LOG_LOGGER_H

#include <stdatomic.h>
#include <stdint.h>

#include <varve/options.h>
#include <varve/slice.h>

#include "base/status.h"
#include "service/config/config.h"

#define LOGGER_LINE_BYTES 2048u /* longer lines are truncated */

struct log_writer;

struct logger {
    int fd;            /* borrowed; without `writer`, each line is one write call */
    _Atomic int level; /* enum varve_log_level; may change at any time */
    enum config_log_format format;
    bool for_journald;         /* lines begin with their level for journald */
    struct log_writer *writer; /* from logger_start_writer; NULL: callers write directly */
};

static inline bool logger_wants(const struct logger *logger, enum varve_log_level level)
{
    return (int)level <= atomic_load_explicit(&logger->level, memory_order_relaxed);
}

/* Starts a thread that writes the lines, so that no other thread waits for a slow reader of the
 * log. May fail with VARVE_NO_THREADS or VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status logger_start_writer(struct logger *logger);
/* Waits up to `timeout_ms` for queued lines to be written, then stops the writer thread. A thread
 * that hangs in a write is abandoned, so `logger` must stay valid until the process ends. */
void logger_stop_writer(struct logger *logger, uint64_t timeout_ms);
uint64_t logger_dropped(const struct logger *logger); /* lines dropped so far */

/* A varve_log_fn; `context` is the logger. */
void logger_log(void *context, enum varve_log_level level, const char *text);

/* Like logger_log, but ignores the logger's level. */
void logger_write(const struct logger *logger, enum varve_log_level level, const char *text);

void logger_print(const struct logger *logger, enum varve_log_level level, const char *format, ...)
    PRINTF_LIKE(3, 4);

/* The fields that request lines and audit lines share, on either port. All is borrowed, and long
 * values are truncated. No field of either line ever holds a stored value, a password, or a token
 * itself. */
struct logger_access {
    struct varve_slice id, target;
    const char *method, *peer, *outcome;
    const char *token; /* its name; "": there is none */
    unsigned status;   /* of HTTP */
    uint64_t revision; /* of the request's commit; 0: there is none, or it is not known */
};

/* Borrowed keys that are `step_bytes` apart, such as a member of each struct in an array. */
struct logger_keys {
    const struct varve_slice *first;
    size_t count, step_bytes;
};

struct logger_request {
    struct logger_access access;
    struct logger_keys keys;
    uint64_t bytes_in, duration_us;
    uint64_t bytes_out; /* 0: there are none, or they are not known */
    bool is_slow;
};
/* Writes the line of a finished request, regardless of the logger's level. If its keys do not fit,
 * the line is repeated with the next ones. */
void logger_request(const struct logger *logger, const struct logger_request *request);

struct logger_audit {
    struct logger_access access;
    bool is_refusal;           /* a refusal is logged as a warning, anything else as info */
    size_t ranges;             /* the number of ranges that the request has deleted; usually 0 */
    struct varve_slice prefix; /* that all keys of these ranges have */
    struct varve_slice key;    /* what may be shown of a refused request's key; usually empty */
};
/* Writes one line about a client's access, regardless of the logger's level. */
void logger_audit(const struct logger *logger, const struct logger_audit *audit);

#define LOGGER_FOLDER_BYTES_SHOWN 14u /* an id of 64 bits has 16 hexadecimal digits */
#define LOGGER_HIDDEN_KEY_BYTES (LOGGER_FOLDER_BYTES_SHOWN + 1)

/* Returns what the log may show of a key, which could be a secret such as a session id: its first
 * folder, and then a star. A long folder is left out too, because it may be an id itself. The
 * result points into `ret_text`. */
struct varve_slice logger_hide_key(struct varve_slice key, char ret_text[LOGGER_HIDDEN_KEY_BYTES]);

/* Returns whether `fd` is the log stream that the variable JOURNAL_STREAM names. */
bool journald_reads(int fd);

/* Returns the prefix, such as "<4>", that marks a line's level. The journal strips the prefix. */
const char *journald_prefix(enum varve_log_level level);

/* Installs a handler for fatal signals (such as SIGSEGV or SIGABRT). It waits briefly for the
 * queued log lines to be written, then ends the process. Signals that already have a handler keep
 * it. `logger` is borrowed and must keep its writer until crash_forget_log. For the main thread. */
void crash_save_log(const struct logger *logger);
void crash_forget_log(void);

/* Limits the rate of log lines that any client can cause. Each window allows LOG_LIMIT_LINES lines
 * of a kind; the others are counted. A zeroed struct is ready for use. Not thread safe. */
#define LOG_LIMIT_LINES 20u
#define LOG_LIMIT_WINDOW_MS 10000u

struct log_limit {
    uint64_t since_ms; /* when the window began */
    unsigned lines;    /* lines written in this window */
    uint64_t left_out; /* suppressed lines that have not been reported yet */
};

/* Returns whether a line may be written now. If not, counts the line as suppressed. */
bool log_limit_passes(struct log_limit *limit, uint64_t now_ms);

/* Returns whether the limit is as good as new: no window is open, and nothing is left to report. */
bool log_limit_is_idle(const struct log_limit *limit, uint64_t now_ms);

/* Returns the number of suppressed lines and resets it. Returns 0 until the window has ended. */
uint64_t log_limit_take_left_out(struct log_limit *limit, uint64_t now_ms);

#endif
