/*
 * service/routes/kv.h: the steps of a PUT and a DELETE of one key. The locks under /raw/
 * (terraform_locks.c) and PATCH (patch.c) are built from them.
 */
#ifndef SERVICE_ROUTES_KV_H
#define SERVICE_ROUTES_KV_H

#include "service/http/exchange.h"
#include "service/transaction/batch_operations.h"

/* Checks a PUT before its body is received: the token's right to the key, the parameters and the
 * Content-Type. On failure the problem is set. */
enum varve_status kv_prepare_put(struct exchange *exchange);
/* Runs kv_put, commits, and responds. */
enum exchange_outcome kv_handle_put(struct exchange *exchange);
/* Runs kv_delete, commits, and responds. */
enum exchange_outcome kv_handle_delete(struct exchange *exchange);

/* Adds the put of the request's value to the transaction, and seals that for the commit. The value
 * is the body, or is decoded from it if that is JSON. On failure the problem is set. */
enum varve_status kv_put(struct exchange *exchange);
/* Like kv_put, but deletes the request's key. */
enum varve_status kv_delete(struct exchange *exchange);

/* Adds the request's conditions to a write that returned `status`, and seals the transaction. On
 * failure the problem is set. */
enum varve_status kv_seal_write(struct exchange *exchange, enum varve_status status);

/* Sets the problem for a write whose If-Match or If-None-Match doesn't hold for the key's current
 * `revision`, and returns its status. */
enum varve_status kv_refuse_write_condition(struct exchange *exchange, uint64_t revision);
/* Sets the problem for an operation that the stored value doesn't allow, and returns its status.
 * The detail begins with `place`. */
enum varve_status kv_refuse_operation(struct exchange *exchange, const char *place,
                                      enum operation_refusal refusal);

/* Sets the response to a PUT whose commit has ended with `status`. */
enum exchange_outcome kv_finish_put(struct exchange *exchange, enum varve_status status);
/* Sets the response to a DELETE whose commit has ended with `status`. */
enum exchange_outcome kv_finish_delete(struct exchange *exchange, enum varve_status status);

#endif
