/*
 * tests/support/c/budget.h: how much work an open-ended test does. The environment variable
 * VARVE_BUDGET is set to `small` for slow builds (sanitizers) and to `long` for runs of hours. Any
 * other value selects the standard budget. VARVE_SEED selects which cases a shorter run samples, so
 * that many runs together cover all cases.
 */
#ifndef TESTS_SUPPORT_C_BUDGET_H
#define TESTS_SUPPORT_C_BUDGET_H

#include <stdint.h>
#include <stdlib.h>
#include <string.h>

/* Returns the argument that belongs to the current budget. */
static inline uint64_t budget_choose(uint64_t small, uint64_t standard, uint64_t large)
{
    const char *budget = getenv("VARVE_BUDGET");
    if (budget == NULL)
        return standard;
    if (strcmp(budget, "small") == 0)
        return small;
    return strcmp(budget, "long") == 0 ? large : standard;
}

/* Whether this is a run of hours. */
static inline bool budget_is_long(void)
{
    return budget_choose(false, false, true);
}

/* Returns a number from an environment variable, or `standard` if it is not set. */
static inline uint64_t number_from_environment(const char *name, uint64_t standard)
{
    const char *text = getenv(name);
    return text != NULL && *text != '\0' ? strtoull(text, NULL, 10) : standard;
}

/* For a test that runs only every `stride`-th case: returns the case to start with, from 0 to
 * stride - 1. VARVE_SEED selects it. */
static inline uint64_t budget_offset(uint64_t stride)
{
    return number_from_environment("VARVE_SEED", 0) % stride;
}

/* For a slow TEST_LOOP: the small budget includes only every second value of `_i`. */
static inline bool budget_includes(int variant)
{
    const uint64_t stride = budget_choose(2, 1, 1);
    return (uint64_t)variant % stride == budget_offset(stride);
}

/* The same for a slow TEST_EACH: the small budget includes only every second row of the table. */
#define budget_includes_row(row, table) budget_includes((int)((row) - (table)))

#endif
