/*
 * These checks come first because a wrong address would cut a healthy member off from the others,
 * or a server from its clients.
 */
#include "programs/tool/address_check.h"

#include <stdio.h>
#include <string.h>

#include "base/text/shell_quote.h"
#include "cluster/etcd/grpc.h"
#include "programs/common/systemd_unit_query.h"
#include "service/config/tls.h"

enum varve_status address_check_name(const struct host *own, struct varve_error *ret_error)
{
    char url[CLUSTER_URL_BYTES];
    struct url address;
    struct grpc_sockets sockets = {0};
    if (strcmp(own->name, "0.0.0.0") == 0 || strcmp(own->name, "[::]") == 0 ||
        !grpc_address_parse(varve_slice_str(host_url(own, HOST_VARVED, url)), &address))
        return error_set(ret_error, VARVE_INVALID, "--address: other machines cannot connect to %s",
                         own->name);

    const char *failure = grpc_resolve(&address, &sockets);
    if (failure != NULL)
        return error_set(ret_error, VARVE_INVALID, "--address: cannot resolve %s: %s", own->name,
                         failure);
    return VARVE_OK;
}

/* Checks that the operator's certificate in `path`, if there is one, is valid for `name`. Otherwise
 * nobody could reach varved by that name, not even this command. */
static enum varve_status check_certificate(const char *path, const char *name,
                                           struct varve_error *ret_error)
{
    /* Remove the brackets around an IPv6 address. */
    char host[HOST_NAME_BYTES];
    snprintf(host, sizeof host, "%s", name[0] == '[' ? name + 1 : name);
    host[strcspn(host, "]")] = '\0';

    if (path[0] == '\0' || !tls_lacks_host(path, host))
        return VARVE_OK;
    return error_set(ret_error, VARVE_INVALID,
                     "the certificate in tls_cert_file is not valid for %s; pass one of its names "
                     "to --address, or remove tls_cert_file and tls_key_file from varved.conf",
                     name);
}

/* Checks that the socket unit serves other machines on `port`. Reads its address into `text`. */
static enum varve_status check_socket_unit(unsigned port, struct buf *text,
                                           struct varve_error *ret_error)
{
    /* systemctl prints an address like that of `listen`, followed by " (Stream)". */
    RETURN_UNLESS_OK(systemd_unit_show(SOCKET_UNIT, "Listen", text, ret_error));
    char *address = (char *)text->data, reason[CONFIG_REASON_BYTES];
    address[strcspn(address, " ")] = '\0';
    struct service_config parsed;
    const bool is_tcp =
        config_field_set(&config_fields[CONFIG_AT_listen], &parsed, address, reason);
    if (is_tcp && parsed.listen_port == port && !config_host_is_loopback(parsed.listen_host))
        return VARVE_OK;
    return error_set(ret_error, VARVE_INVALID,
                     SOCKET_UNIT " listens on %s, so other machines could not connect to port %u; "
                                 "first run `systemctl disable --now " SOCKET_UNIT
                                 "`, and see access.md",
                     address, port);
}

enum varve_status address_check_served(const struct local_service *service, const struct host *own,
                                       bool is_node, struct varve_error *ret_error)
{
    if (service->uses_socket_unit) {
        struct buf text = {0};
        const enum varve_status status = check_socket_unit(own->port, &text, ret_error);
        buf_deinit(&text);
        RETURN_UNLESS_OK(status);
    }

    /* If the operator's `listen` stays in force, its port must be the one that others are told. */
    const struct service_config *config = &service->config;
    char word[SHELL_WORD_BYTES];
    if (service->has_unit && local_service_keeps_listen(service, is_node) &&
        config->listen_port != own->port)
        return error_set(ret_error, VARVE_INVALID,
                         "listen is set to %s; change its port, or pass --address %s:%u",
                         config->listen, shell_quote(own->name, "HOST", word), config->listen_port);
    return check_certificate(config->tls_cert_file, own->name, ret_error);
}
