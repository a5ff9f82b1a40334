/*
 * service/log/limit.h: limits the rate of log lines that any client can cause. Each window allows
 * LOG_LIMIT_LINES lines of a kind; the others are counted and reported in one line. It writes no
 * lines itself. A zeroed struct is ready for use. Not thread safe.
 */
#ifndef SERVICE_LOG_LIMIT_H
#define SERVICE_LOG_LIMIT_H

#include <stdbool.h>
#include <stdint.h>

#define LOG_LIMIT_LINES 20u
#define LOG_LIMIT_WINDOW_MS 10000u

struct log_limit {
    uint64_t since_ms; /* when the window began */
    unsigned lines;    /* lines written in this window */
    uint64_t left_out; /* suppressed lines that have not been reported yet */
};

/* Returns whether a line may be written now. If not, counts the line as suppressed. */
bool log_limit_passes(struct log_limit *limit, uint64_t now_ms);

/* Returns the number of suppressed lines and resets it. Returns 0 until the window has ended. */
uint64_t log_limit_take_left_out(struct log_limit *limit, uint64_t now_ms);

#endif
