/*
 * service/resp/keys.h: commands on keys: whether they exist and when they expire. They do not
 * use sockets. service/resp/command.h says when handlers are called.
 */
#ifndef SERVICE_RESP_KEYS_H
#define SERVICE_RESP_KEYS_H

#include "service/resp/command.h"

command_fn key_del, key_delete, key_exists, key_type, key_ttl, key_pttl, key_expiretime,
    key_pexpiretime, key_expire, key_pexpire, key_expireat, key_pexpireat, key_persist;

#endif
