/* A window begins with its first line instead of at fixed times, so that a short burst never spans
 * two windows. */
#include "service/log/limit.h"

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

uint64_t log_limit_take_left_out(struct log_limit *limit, uint64_t now_ms)
{
    uint64_t left_out = limit->left_out;
    if (left_out == 0 || !is_over(limit, now_ms))
        return 0;
    limit->left_out = 0;
    return left_out;
}
