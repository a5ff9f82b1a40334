/* File descriptors are divided so that the store always has enough. */
#include "service/config/budgets.h"

#include "support.h"

#define LOOPS 2u

TEST(test_enough_for_all)
{
    struct file_budget budget = file_budget_divide(1 << 20, LOOPS, 4096, 4000);
    ck_assert_uint_eq(budget.tables, 4000);
    ck_assert_uint_eq(file_budget_served(budget.connections, 4096), 4096);
    ck_assert_uint_eq(file_budget_served(0, 4096), 4096);
}

TEST(test_few_connections_leave_more_to_tables)
{
    struct file_budget budget = file_budget_divide(1024, LOOPS, 8, 4000);
    ck_assert_uint_eq(budget.tables, 1024 - 256 - 8 - FILE_BUDGET_REFUSED);
    ck_assert_uint_eq(file_budget_served(budget.connections, 8), 8);
}

/* Whatever the descriptor limit is, connections and tables each get some, and the sum stays
 * below the limit. */
TEST(test_any_limit)
{
    static const size_t asked[] = {1, 16, 100, 4096, 1000000};
    for (size_t files = 96; files < 6000; files += 7) {
        for (size_t c = 0; c < COUNT_OF(asked); c++) {
            for (size_t t = 1; t < COUNT_OF(asked); t++) {
                struct file_budget budget = file_budget_divide(files, LOOPS, asked[c], asked[t]);
                size_t served = file_budget_served(budget.connections, asked[c]);
                ck_assert_uint_ge(served, 1);
                ck_assert_uint_le(served, asked[c]);
                ck_assert_uint_ge(budget.tables, 16);
                ck_assert_uint_le(budget.tables, asked[t]);
                ck_assert_uint_lt(budget.connections + budget.tables, files);
            }
        }
    }
}
