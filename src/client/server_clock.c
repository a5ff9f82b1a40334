/* Reads the Date header of one response, and counts on from there with the boot time, so that a
 * step of the local wall clock has no effect either. */
#include "client/server_clock.h"

#include "client/raw_request.h"
#include "os/clock.h"
#include "os/env.h"

/* A date is rounded down to a second, and comes from a clock that may lag by a kernel tick. */
#define DATE_ERROR_MS 1010u

struct server_clock server_clock_starting_at(uint64_t time_ms)
{
    return (struct server_clock){.origin_ms = time_ms != 0 ? time_ms - boottime_ms() : 0};
}

int64_t server_clock_last_date_s(const struct varve_client *client)
{
    return http_date_s(request_response(client));
}

struct server_clock server_clock_of_response(const struct varve_client *client, uint64_t sent_ms)
{
    const int64_t date_s = server_clock_last_date_s(client);
    const uint64_t date_ms = (uint64_t)date_s * 1000, now_ms = env_wall_ms(env_posix());

    /* If the date confirms the local clock, that supplies the milliseconds. */
    if (date_s < 0 || (sent_ms < date_ms + DATE_ERROR_MS && now_ms >= date_ms))
        return server_clock_starting_at(now_ms);
    struct server_clock clock = server_clock_starting_at(date_ms);
    clock.error_ms = DATE_ERROR_MS;
    return clock;
}

enum varve_status server_clock_read(struct varve_client *client, struct server_clock *ret_clock)
{
    struct http_request request = {.method = "GET", .headers = {"Cache-Control: no-cache"}};
    const uint64_t sent_ms = env_wall_ms(env_posix());
    const enum varve_status status = request_send(client, &request, "/health/live");

    /* Any response will do, even an error from a proxy that doesn't pass this route on. */
    if (server_clock_last_date_s(client) < 0)
        return status != VARVE_OK ? status : request_unexpected_response(client);
    *ret_clock = server_clock_of_response(client, sent_ms);
    return VARVE_OK;
}

uint64_t server_clock_earliest_ms(const struct server_clock *clock)
{
    return clock->origin_ms != 0 ? clock->origin_ms + boottime_ms() : env_wall_ms(env_posix());
}

uint64_t server_clock_latest_ms(const struct server_clock *clock)
{
    return server_clock_earliest_ms(clock) + clock->error_ms;
}
