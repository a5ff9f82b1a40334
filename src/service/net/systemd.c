/* The build defines WITHOUT_LIBSYSTEMD if the library is missing, or is not wanted. */
#include "service/net/systemd.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#ifndef WITHOUT_LIBSYSTEMD
#include <systemd/sd-daemon.h>

#define MESSAGE_BYTES 4096u /* systemd ignores longer ones */

enum varve_status systemd_check_support(struct varve_error *ret_error)
{
    return VARVE_OK;
}

void systemd_notify(const char *format, ...)
{
    char message[MESSAGE_BYTES];
    va_list args;
    va_start(args, format);
    vsnprintf(message, sizeof message, format, args);
    va_end(args);
    sd_notify(0, message);
}

uint64_t systemd_watchdog_ms(void)
{
    uint64_t timeout_us = 0;
    return sd_watchdog_enabled(0, &timeout_us) > 0 ? timeout_us / 1000 : 0;
}

int systemd_socket_count(bool unset_environment)
{
    return sd_listen_fds(unset_environment);
}
#else
enum varve_status systemd_check_support(struct varve_error *ret_error)
{
    /* Clients of the passed socket would wait forever. */
    const char *listen_pid = getenv("LISTEN_PID");
    if (listen_pid != NULL && strtol(listen_pid, NULL, 10) == getpid())
        return error_set(ret_error, VARVE_INVALID,
                         "this varved was built without libsystemd, which socket activation needs");

    /* systemd would kill a healthy server when its start or its watchdog times out. */
    const char *notify_socket = getenv("NOTIFY_SOCKET");
    if (notify_socket != NULL && notify_socket[0] != '\0')
        return error_set(ret_error, VARVE_INVALID,
                         "NOTIFY_SOCKET is set, but this varved was built without libsystemd; use "
                         "Type=exec without WatchdogSec, or unset the variable");
    return VARVE_OK;
}

/* After that check, there is nobody to notify, no watchdog and no socket. */

void systemd_notify(const char *format, ...)
{
}

uint64_t systemd_watchdog_ms(void)
{
    return 0;
}

int systemd_socket_count(bool unset_environment)
{
    return 0;
}
#endif
