/*
 * tests/unit/service/failing_allocator.h: makes one call of malloc or realloc fail, in a test that
 * is linked with failing_allocator_dep. For one thread.
 */
#ifndef TESTS_UNIT_SERVICE_FAILING_ALLOCATOR_H
#define TESTS_UNIT_SERVICE_FAILING_ALLOCATOR_H

#define NEVER (-1)

/* Each allocation decrements it, unless it is NEVER. The one that finds 0 fails. */
extern int allocations_before_failure;

#endif
