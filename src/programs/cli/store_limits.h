/*
 * programs/cli/store_limits.h: how much a store accepts, so that a command can reject larger input
 * without reading all of it. Not thread safe.
 */
#ifndef PROGRAMS_CLI_STORE_LIMITS_H
#define PROGRAMS_CLI_STORE_LIMITS_H

#include "programs/common/store.h"

/* Input up to this size is cheap to hold, and so is not worth a request for the limits. */
#define SMALL_INPUT_BYTES ((size_t)1 << 20)

struct store_limits {
    size_t value_bytes;
    size_t batch_bytes; /* of all keys and values in one batch */
    bool is_known;      /* false if these are the highest limits that any server can have */
};

/* Returns the limits of a server, which it reads from /stats, or of a directory. `store` is NULL
 * for a directory that doesn't exist yet. */
struct store_limits store_limits_read(const struct store *store);

#endif
