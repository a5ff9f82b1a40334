/*
 * engine/write/increment_result.h: the result of adding to a counter. A batch holds it, and
 * engine/replica/api.h returns it.
 */
#ifndef ENGINE_WRITE_INCREMENT_RESULT_H
#define ENGINE_WRITE_INCREMENT_RESULT_H

#include <stdint.h>

/* The most increments in one batch. Each costs every replica a lookup, on the thread that applies
 * the log. This limit is part of the format. */
#define VARVE_BATCH_INCREMENTS_MAX 32u

enum varve_increment_outcome {
    VARVE_INCREMENT_WRITTEN,
    VARVE_INCREMENT_NOT_A_NUMBER,
    VARVE_INCREMENT_OVERFLOWS
};
struct varve_increment_result {
    enum varve_increment_outcome outcome; /* the others follow only if it is written */
    int64_t number;
    uint64_t same_expiry; /* as in struct varve_value */
};

#endif
