/*
 * The list of tests is sorted by line, because constructors run in no defined order.
 */
#include "suite.h"

#include <stdio.h>

#include "budget.h"
#include "must.h"

static struct suite_entry *entries;

void suite_register(struct suite_entry *entry)
{
    struct suite_entry **link = &entries;
    while (*link != NULL && (*link)->test.line < entry->test.line)
        link = &(*link)->next;
    entry->next = *link;
    *link = entry;
}

bool suite_require(bool is_there, const char *what)
{
    if (is_there)
        return true;
    ck_assert_msg(budget_number("VARVE_REQUIRE_ALL", 0) == 0, "this test needs %s", what);

    /* Check cannot skip a test. tools/count.py reads this line, which has the form of pytest's. */
    printf("SKIPPED [1] %s: needs %s\n", tcase_name(), what);
    return false;
}

int suite_run(SFun setup, SFun teardown)
{
    must(entries != NULL);
    must(setenv("VARVE_ABORT_IF_STUCK", "1", 1) == 0); /* see engine/core/background.h */
    Suite *suite = suite_create(entries->test.file);
    for (const struct suite_entry *entry = entries; entry != NULL; entry = entry->next) {
        TCase *tcase = tcase_create(entry->test.name);
        tcase_set_timeout(tcase, 0);
        tcase_add_checked_fixture(tcase, setup, teardown);
        tcase_add_loop_test(tcase, &entry->test, entry->first, entry->end);
        suite_add_tcase(suite, tcase);
    }
    SRunner *runner = srunner_create(suite);
    srunner_run_all(runner, CK_ENV);
    bool passed = srunner_ntests_run(runner) > 0 && srunner_ntests_failed(runner) == 0;
    srunner_free(runner);
    return passed ? EXIT_SUCCESS : EXIT_FAILURE;
}
