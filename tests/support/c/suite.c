/*
 * The list of tests is sorted by line, because constructors run in no defined order.
 */
#include "suite.h"

#include <stdio.h>

#include "budget.h"

#define EXIT_SKIPPED 77 /* Meson's status for a skipped test */

static struct suite_entry *entries;
static int skipped_cases; /* stays 0 if Check forks, which it does not under Meson */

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
    ck_assert_msg(number_from_environment("VARVE_REQUIRE_ALL", 0) == 0, "this test needs %s", what);

    /* Check cannot skip a test. tools/count.py reads this line, which has the form of pytest's. */
    printf("SKIPPED [1] %s: needs %s\n", tcase_name(), what);
    skipped_cases++;
    return false;
}

/* Adds the cases of a test. Check prints the name of a case's TTest with its failure, so a named
 * case gets a TTest of its own. Those are in `entry->cases`. */
static void add_cases(TCase *tcase, struct suite_entry *entry)
{
    if (entry->name_case == NULL) {
        tcase_add_loop_test(tcase, &entry->test, entry->first, entry->end);
        return;
    }

    entry->cases = must_calloc((size_t)entry->end + 1, sizeof *entry->cases);
    for (int i = entry->first; i < entry->end; i++) {
        entry->cases[i] = entry->test;
        entry->cases[i].name = entry->name_case(i);
        tcase_add_loop_test(tcase, &entry->cases[i], i, i + 1);
    }
}

/* Keeps the name of one test's case from being printed with the failure of the next test. */
static void forget_case_name(void)
{
    must_case_name = NULL;
}

int suite_run(SFun setup, SFun teardown)
{
    must(entries != NULL);
    must(setenv("VARVE_ABORT_IF_STUCK", "1", 1) == 0); /* see engine/core/background_scheduler.h */
    Suite *suite = suite_create(entries->test.file);
    for (struct suite_entry *entry = entries; entry != NULL; entry = entry->next) {
        TCase *tcase = tcase_create(entry->test.name);
        tcase_set_timeout(tcase, 0);
        tcase_add_checked_fixture(tcase, forget_case_name, NULL);
        tcase_add_checked_fixture(tcase, setup, teardown);
        add_cases(tcase, entry);
        suite_add_tcase(suite, tcase);
    }
    SRunner *runner = srunner_create(suite);
    srunner_run_all(runner, CK_ENV);
    const int cases = srunner_ntests_run(runner), failed_cases = srunner_ntests_failed(runner);
    srunner_free(runner);
    if (cases == 0 || failed_cases > 0)
        return EXIT_FAILURE;
    return skipped_cases == cases ? EXIT_SKIPPED : EXIT_SUCCESS;
}
