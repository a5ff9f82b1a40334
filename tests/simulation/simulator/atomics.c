/*
 * Makes each atomic operation a scheduling point, in code that gcc has compiled with
 * -fno-inline-atomics. It then calls functions such as __atomic_load_8, which the linker redirects
 * to these. They need not be atomic themselves, because one thread runs at a time.
 */
#include "scheduler.h"

/* An operation that stores `result`, and returns the old value. */
#define DEFINE_UPDATE(name, bytes, type, result)                                                   \
    type __wrap___atomic_##name##_##bytes(type *object, type operand)                              \
    {                                                                                              \
        scheduler_preempt();                                                                       \
        const type old = *object;                                                                  \
        *object = (result);                                                                        \
        return old;                                                                                \
    }

#define DEFINE_ATOMICS(bytes, type)                                                                \
    DEFINE_UPDATE(store, bytes, type, operand)                                                     \
    DEFINE_UPDATE(exchange, bytes, type, operand)                                                  \
    DEFINE_UPDATE(fetch_add, bytes, type, old + operand)                                           \
    DEFINE_UPDATE(fetch_sub, bytes, type, old - operand)                                           \
    DEFINE_UPDATE(fetch_or, bytes, type, old | operand)                                            \
    DEFINE_UPDATE(fetch_and, bytes, type, (old) & (operand))                                       \
                                                                                                   \
    type __wrap___atomic_load_##bytes(const type *object)                                          \
    {                                                                                              \
        scheduler_preempt();                                                                       \
        return *object;                                                                            \
    }                                                                                              \
                                                                                                   \
    bool __wrap___atomic_compare_exchange_##bytes(type *object, type *expected, type desired)      \
    {                                                                                              \
        scheduler_preempt();                                                                       \
        if (*object != *expected) {                                                                \
            *expected = *object;                                                                   \
            return false;                                                                          \
        }                                                                                          \
        *object = desired;                                                                         \
        return true;                                                                               \
    }

DEFINE_ATOMICS(1, uint8_t)
DEFINE_ATOMICS(2, uint16_t)
DEFINE_ATOMICS(4, uint32_t)
DEFINE_ATOMICS(8, uint64_t)
