/*
 * service/resp/clients.h: commands that concern the connection and the server. They neither read
 * nor write keys. service/resp/command.h says when handlers are called.
 */
#ifndef SERVICE_RESP_CLIENTS_H
#define SERVICE_RESP_CLIENTS_H

#include "service/resp/command.h"

command_fn client_ping, client_echo, client_quit, client_hello, client_auth, client_reset,
    client_select, client_client, client_config, client_info, client_time;

#endif
