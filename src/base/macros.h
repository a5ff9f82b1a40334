/* base/macros.h: attributes and idioms that all layers use; base/status.h includes it. */
#ifndef BASE_MACROS_H
#define BASE_MACROS_H

#include <inttypes.h>
#include <stddef.h>

#include <varve/status.h>

#include "base/threshold.h"

#define PRINTF_LIKE(format_at, args_at) __attribute__((format(printf, format_at, args_at)))

/* A function that returns enum varve_status doesn't need this, because that type is [[nodiscard]].
 * To ignore a status on purpose, cast the call to void, or write (void)! if it has this mark. */
#define MUST_CHECK VARVE_MUST_CHECK

/* The number of elements of an array. Not for pointers. */
#define ARRAY_COUNT(array) (sizeof(array) / sizeof((array)[0]))

/* The struct of `type` whose `member` is at `pointer`. */
#define container_of(pointer, type, member)                                                        \
    ((type *)(void *)((char *)(pointer) - offsetof(type, member)))

#endif
