/*
 * service/resp/scans.h: commands that read many keys, in steps. They do not use sockets.
 * service/resp/command.h says when handlers are called.
 */
#ifndef SERVICE_RESP_SCANS_H
#define SERVICE_RESP_SCANS_H

#include "service/resp/command.h"

command_fn walk_scan, walk_keys, walk_dbsize, walk_randomkey, walk_flushdb;

#endif
