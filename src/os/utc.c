/* The parser refuses a time without a zone, so that nobody has to guess which zone is meant. */
#include "os/utc.h"

#include <stdio.h>
#include <string.h>
#include <time.h>

const char *utc_format(uint64_t time_ms, char ret_text[UTC_TEXT_BYTES])
{
    const time_t seconds = (time_t)(time_ms / 1000);
    struct tm date = {0};
    gmtime_r(&seconds, &date);
    const size_t size = strftime(ret_text, UTC_TEXT_BYTES, "%Y-%m-%dT%H:%M:%S", &date);
    snprintf(ret_text + size, UTC_TEXT_BYTES - size, ".%03uZ", (unsigned)(time_ms % 1000));
    return ret_text;
}

/* Skips a fraction of a second, if one comes next, and returns its milliseconds. */
static unsigned take_fraction(const char **at)
{
    unsigned ms = 0;
    if (**at != '.')
        return 0;
    ++*at;
    for (unsigned weight = 100; **at >= '0' && **at <= '9'; weight /= 10)
        ms += weight * (unsigned)(*(*at)++ - '0');
    return ms;
}

bool utc_parse(struct varve_slice text, uint64_t *ret_time_ms)
{
    char copy[64];
    struct tm date = {0}, zone = {0};
    unsigned ms = 0;
    if (text.size <= strlen("2026-03-01T") || text.size >= sizeof copy)
        return false;
    snprintf(copy, sizeof copy, "%.*s", (int)text.size, (const char *)text.data);

    /* Parse the date, the hours and the minutes, and then the seconds if there are any. */
    const bool has_blank = text.data[strlen("2026-03-01")] == ' ';
    const char *at = strptime(copy, has_blank ? "%F %R" : "%FT%R", &date);
    if (at != NULL && *at == ':') {
        at = strptime(at, ":%S", &date);
        if (at != NULL)
            ms = take_fraction(&at);
    }

    /* The zone must follow, and end the text. */
    if (at == NULL || strptime(at, "%z", &zone) != copy + text.size)
        return false;

    /* Refuse a day that does not exist: timegm turns 30 February into a day of March. */
    const int day = date.tm_mday;
    const time_t seconds = timegm(&date) - zone.tm_gmtoff;
    if (seconds < 0 || date.tm_mday != day)
        return false;
    *ret_time_ms = (uint64_t)seconds * 1000 + ms;
    return true;
}
