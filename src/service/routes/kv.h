/*
 * service/routes/kv.h: the steps of a PUT and a DELETE of one key. The locks under /raw/ (locks.c)
 * are built from them.
 */
#ifndef SERVICE_ROUTES_KV_H
#define SERVICE_ROUTES_KV_H

#include "service/http/exchange.h"

/* The `prepare` and the `handle` of a PUT. */
enum varve_status kv_prepare_put(struct exchange *exchange);
enum exchange_outcome kv_handle_put(struct exchange *exchange);

/* The task of a PUT: writes the body to the key, and ends with kv_seal_write. */
enum varve_status kv_put(struct exchange *exchange);

/* Adds the request's conditions to a write that returned `status`, and seals the transaction. On
 * failure the problem is set. */
enum varve_status kv_seal_write(struct exchange *exchange, enum varve_status status);

/* These set the response after a commit that has ended with `status`. */
enum exchange_outcome kv_finish_put(struct exchange *exchange, enum varve_status status);
enum exchange_outcome kv_finish_delete(struct exchange *exchange, enum varve_status status);

#endif
