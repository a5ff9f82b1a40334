/* tests/support/c/sizes.h: sizes in bytes, written in larger units. */
#ifndef TESTS_SUPPORT_C_SIZES_H
#define TESTS_SUPPORT_C_SIZES_H

#include <stdint.h>

#define KIB(n) ((uint64_t)(n) << 10)
#define MIB(n) ((uint64_t)(n) << 20)

#endif
