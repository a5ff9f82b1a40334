/* The event loops share the cursors of SCAN, because a client may continue a scan on another
 * connection. */
#include "service/resp/loops.h"

#include <stdlib.h>
#include <unistd.h>

#include "service/net/listener.h"
#include "service/resp/handlers.h"
#include "service/resp/loop.h"

static void report(const struct service *service, const char *address, bool is_exposed)
{
    const struct service_config *config = service->config;
    bool has_tls = config->tls_cert_file[0] != '\0';
    logger_print(service->logger, VARVE_LOG_INFO, "serving Redis clients on %s%s", address,
                 has_tls ? " with TLS" : "");
    if (is_exposed && (!has_tls || config->token_file[0] == '\0'))
        logger_print(service->logger, VARVE_LOG_WARNING,
                     "insecure: without both TLS and a token file, others on the network can read "
                     "and change the data at %s",
                     address);
}

enum varve_status command_loops_open(struct service *service, size_t count,
                                     struct varve_error *ret_error)
{
    char address[LISTENER_ADDRESS_BYTES] = "";
    if (service->config->resp_listen[0] == '\0')
        return VARVE_OK;
    int *fds = calloc(count, sizeof *fds);
    service->command_loops = calloc(count, sizeof(struct command_loop *));
    service->command_meters = calloc(count, sizeof(struct meter *));
    enum varve_status status = VARVE_OK;
    if (fds == NULL || service->command_loops == NULL || service->command_meters == NULL ||
        scan_cursors_new(service->random, &service->scan_cursors) != VARVE_OK)
        status = error_set(ret_error, VARVE_NO_MEMORY, NULL, STATUS_NO_OFFSET, "out of memory");
    if (status == VARVE_OK)
        status = listener_open_resp(service->config, count, fds, address, ret_error);
    bool is_exposed = status == VARVE_OK && listener_is_exposed(fds[0]);
    for (size_t i = 0; status == VARVE_OK && i < count; i++) {
        status = command_loop_new(service, (unsigned)i, fds[i], &service->command_loops[i]);
        if (status == VARVE_OK)
            service->command_loop_count = i + 1;
        else
            (void)error_set(ret_error, status, NULL, STATUS_NO_OFFSET,
                            "cannot create an event loop: %s", status_reason(status));
        for (size_t unused = i + 1; status != VARVE_OK && unused < count; unused++)
            close(fds[unused]);
    }
    for (size_t i = 0; i < service->command_loop_count; i++)
        service->command_meters[i] = command_loop_meter(service->command_loops[i]);
    free(fds);
    if (status == VARVE_OK)
        report(service, address, is_exposed);
    return status;
}

enum varve_status command_loops_start(struct service *service)
{
    enum varve_status status = VARVE_OK;
    for (size_t i = 0; status == VARVE_OK && i < service->command_loop_count; i++)
        status = command_loop_start(service->command_loops[i]);
    return status;
}

void command_loops_drain(struct service *service, uint64_t interrupt_at_ms, uint64_t until_ms)
{
    for (size_t i = 0; i < service->command_loop_count; i++)
        command_loop_drain(service->command_loops[i], interrupt_at_ms, until_ms);
}

void command_loops_join(struct service *service)
{
    for (size_t i = 0; i < service->command_loop_count; i++)
        command_loop_join(service->command_loops[i]);
}

void command_loops_free(struct service *service)
{
    for (size_t i = 0; i < service->command_loop_count; i++)
        command_loop_free(service->command_loops[i]);
    free(service->command_loops);
    free(service->command_meters);
    scan_cursors_free(service->scan_cursors);
}

bool command_loops_are_alive(const struct service *service, uint64_t now_ms, uint64_t limit_ms)
{
    for (size_t i = 0; i < service->command_loop_count; i++) {
        uint64_t beat_ms = command_loop_heartbeat_ms(service->command_loops[i]);
        if (now_ms > beat_ms && now_ms - beat_ms > limit_ms)
            return false;
    }
    return true;
}
