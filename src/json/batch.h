/*
 * json/batch.h: parses the body of POST /kv/batch, which is also the input of varve batch and
 * varve import. It is strict: no duplicate and no unknown members, valid UTF-8, and the limits of
 * json/limits.h. Thread safe.
 */
#ifndef JSON_BATCH_H
#define JSON_BATCH_H

#include <stddef.h>

#include "json/batch_operation.h"

/* The operations of a batch body. A zeroed struct is empty. */
struct batch_ops {
    struct varve_client_op *ops;    /* owned; their keys and values point into `decoded` */
    enum value_encoding *encodings; /* owned: how each operation wants its result */
    size_t count;
    struct buf decoded; /* owned */
};
void batch_ops_deinit(struct batch_ops *batch);

/*
 * A BATCH_LINES body may also be a stream exported by GET /kv/range. Items without "op" are puts,
 * and the last line may be the stream's trailer. So such a batch may have no operations.
 */
enum batch_form {
    BATCH_OBJECT, /* {"ops":[…]} */
    BATCH_LINES,  /* one operation per line, no blank lines; the last line feed is optional */
};

/*
 * Parses `body`, which the caller may free afterwards. In both forms, the JSON pointer /ops/N of an
 * error identifies the operation. `ret_ops` must be empty; the caller frees it with
 * batch_ops_deinit. VARVE_INVALID, VARVE_TOO_LARGE, VARVE_NO_MEMORY: `ret_refusal` is set, and the
 * caller frees that.
 */
MUST_CHECK enum varve_status batch_parse(struct varve_slice body, enum batch_form form,
                                         size_t value_bytes_max, struct batch_ops *ret_ops,
                                         struct body_refusal *ret_refusal);

#endif
