/*
 * service/proxy/proxy.h: serves the HTTP requests of a sharded store that this node's group cannot
 * serve alone, by asking other groups. Read README.md first.
 */
#ifndef SERVICE_PROXY_PROXY_H
#define SERVICE_PROXY_PROXY_H

#include "service/http/http.h"

extern const struct proxy_hooks proxy_hooks;

#endif
