/*
 * service/resp/strings.h: commands on values. They do not use sockets. service/resp/command.h says
 * when handlers are called.
 */
#ifndef SERVICE_RESP_STRINGS_H
#define SERVICE_RESP_STRINGS_H

#include "service/resp/command.h"

command_fn string_get, string_set, string_setnx, string_setex, string_psetex, string_getset,
    string_getdel, string_getex, string_mget, string_mset, string_msetnx, string_strlen,
    string_getrange, string_setrange, string_append, string_incr, string_decr, string_incrby,
    string_decrby;

#endif
