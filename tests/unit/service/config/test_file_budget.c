/* File descriptors are divided so that the store always has enough. */
#include "service/config/budgets.h"

#include "support.h"

#define LOOPS 2u

TEST(ample_descriptors_give_tables_and_connections_all_that_they_ask_for)
{
    const size_t files = 1 << 20, connections = 4096, tables = 4000;

    struct file_budget budget = file_budget_divide(files, LOOPS, connections, tables);

    ck_assert_uint_eq(budget.tables, tables);
    ck_assert_uint_eq(file_budget_served(budget.connections, connections), connections);
    ck_assert_uint_eq(file_budget_served(/* no budget */ 0, connections), connections);
}

TEST(tables_get_the_descriptors_that_connections_do_not_need)
{
    const size_t files = 1024, connections = 8, tables = 4000;
    const size_t reserved = files / 4; /* for the WAL, compactions, backups and event loops */

    struct file_budget budget = file_budget_divide(files, LOOPS, connections, tables);

    ck_assert_uint_eq(budget.tables, files - reserved - connections - FILE_BUDGET_REFUSED);
    ck_assert_uint_eq(file_budget_served(budget.connections, connections), connections);
}

/* Each row has 4,096 connections. 256 descriptors are reserved, and 64 are for refusals. */
static const struct automatic {
    const char *name;
    size_t files, tables, served;
} automatics[] = {
    {"few descriptors are halved", 4096, (4096 - 256) / 2, (4096 - 256) / 2 - 64},
    {"4,000 tables do not give way to forwarded requests", 9000, 4000, 4096},
    {"more tables do", 16384, 16384 - 256 - 64 - 4096 - 4096 / 3, 4096},
    {"the unit's limit: three quarters", 65536, 49152, 4096},
    {"never more than the setting's maximum", 1 << 20, 100000, 4096},
};

TEST_EACH(automatic_number_of_open_tables_follows_the_descriptor_limit, expected, automatics)
{
    const size_t connections = 4096;

    struct file_budget budget =
        file_budget_divide(expected->files, LOOPS, connections, /* auto */ 0);

    ck_assert_uint_eq(budget.tables, expected->tables);
    ck_assert_uint_eq(file_budget_served(budget.connections, connections), expected->served);
}

/* Whatever the descriptor limit is, connections and tables each get some, and the sum stays
 * below the limit. */
TEST(tables_and_connections_both_get_some_descriptors_under_any_limit)
{
    enum { TABLES_MIN = 16 }; /* the smallest valid max_open_tables, so asked[0] is skipped */
    static const size_t asked[] = {1, TABLES_MIN, 100, 4096, 1000000};

    for (size_t files = 96; files < 6000; files += 7) {
        for (size_t c = 0; c < COUNT_OF(asked); c++) {
            for (size_t t = 1; t < COUNT_OF(asked); t++) {
                struct file_budget budget = file_budget_divide(files, LOOPS, asked[c], asked[t]);
                size_t served = file_budget_served(budget.connections, asked[c]);

                ck_assert_uint_ge(served, 1);
                ck_assert_uint_le(served, asked[c]);
                ck_assert_uint_ge(budget.tables, TABLES_MIN);
                ck_assert_uint_le(budget.tables, asked[t]);
                ck_assert_uint_lt(budget.connections + budget.tables, files);
            }
        }
    }
}
