/*
 * service/command_walks.h: commands that read many keys, in steps. They do not use sockets.
 * service/command.h says when handlers are called.
 */
#ifndef SERVICE_COMMAND_WALKS_H
#define SERVICE_COMMAND_WALKS_H

#include "service/command.h"

command_fn walk_scan, walk_keys, walk_dbsize, walk_randomkey, walk_flushdb;

#endif
