/*
 * service/body/request_body_json.h: parses the JSON bodies of requests. It is strict: one object
 * and nothing after it, no duplicate and no unknown members, valid UTF-8, at most LIMIT_JSON_DEPTH
 * levels. On VARVE_INVALID, VARVE_TOO_LARGE or VARVE_NO_MEMORY, `ret_problem` is set. Thread safe
 * once request_body_setup has been called.
 */
#ifndef SERVICE_BODY_REQUEST_BODY_JSON_H
#define SERVICE_BODY_REQUEST_BODY_JSON_H

#include <stddef.h>
#include <stdint.h>

#include <varve/slice.h>

#include "base/buf.h"
#include "base/status.h"
#include "service/backup/backup_dir.h"
#include "service/message/problem.h"
#include "service/message/request_target.h"
#include "json/batch.h"

/* Seeds jansson's hash function. Call it once, before any thread starts. */
void request_body_setup(void);

/* Parses the body of a PUT: {"value":…,"encoding":"base64"|"utf8"|"json","ttl" or "ttl_ms":…}. The
 * decoded value replaces the content of `ret_value`. On failure `ret_problem` is set. */
MUST_CHECK enum varve_status request_body_parse_put(struct varve_slice body, size_t value_bytes_max,
                                                    struct buf *ret_value,
                                                    struct lifetime *ret_lifetime,
                                                    struct problem *ret_problem);

/* Checks the body of a PATCH, which may be any JSON value that document_check accepts. On failure
 * `ret_problem` is set. */
MUST_CHECK enum varve_status request_body_check_patch(struct varve_slice body,
                                                      size_t value_bytes_max,
                                                      struct problem *ret_problem);

/* Parses the body of POST /set: {"key":…,"value":…}, where both members are plain text. The slices
 * point into `bytes`, whose content is replaced. On failure `ret_problem` is set. */
MUST_CHECK enum varve_status request_body_parse_pair(struct varve_slice body, struct buf *bytes,
                                                     struct varve_slice *ret_key,
                                                     struct varve_slice *ret_value,
                                                     struct problem *ret_problem);

/* Parses the request for a backup: {"name":…,"salvage":true}, with a name that a new backup may
 * have. If "salvage" is absent, `ret_salvage` is not changed. On failure `ret_problem` is set. */
MUST_CHECK enum varve_status request_body_parse_backup(struct varve_slice body,
                                                       char ret_name[BACKUP_NAME_BYTES],
                                                       bool *ret_salvage,
                                                       struct problem *ret_problem);

/* Reads the member "ID" of a lock, which may have any other members. `ret_id` becomes empty if the
 * text is not a JSON object with such a string. Fails only with VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status request_body_parse_lock(struct varve_slice text, struct buf *ret_id);

/* Parses the body of a batch with batch_parse, and turns a refusal into `ret_problem`. */
MUST_CHECK enum varve_status request_body_parse_batch(struct varve_slice body, enum batch_form form,
                                                      size_t value_bytes_max,
                                                      struct batch_ops *ret_ops,
                                                      struct problem *ret_problem);

#endif
