/*
 * tests/support/c/suite.h: defines the tests of a Check program.
 *
 * A test registers itself, so none can be forgotten. Tests run in the order of their lines, each as
 * a case of its own: CK_RUN_CASE=name runs one. Time limits are in meson.build.
 *
 * suite_main.c has the main function. A program that needs a fixture defines its own main.
 */
#ifndef TESTS_SUPPORT_C_SUITE_H
#define TESTS_SUPPORT_C_SUITE_H

#include <check.h>
#include <stdlib.h>

#include "must.h"

/* Declares the function `name`, and registers it as a test with the cases `first` to `end` - 1. */
#define SUITE_REGISTER(name, first, end, name_case)                                                \
    static void name(int _i);                                                                      \
    __attribute__((constructor)) static void name##_register(void)                                 \
    {                                                                                              \
        static struct suite_entry entry = {                                                        \
            {#name, name, __FILE__, __LINE__}, first, end, name_case};                             \
        suite_register(&entry);                                                                    \
    }

/* A test whose body runs once for each `_i` from `first` to `end` - 1. Use it only where the number
 * itself is the case, such as a seed or a size. Otherwise use TEST_EACH. */
#define TEST_LOOP(name, first, end)                                                                \
    SUITE_REGISTER(name, first, end, NULL)                                                         \
    static void name(int _i CK_ATTRIBUTE_UNUSED)

/* A test that runs once. */
#define TEST(name) TEST_LOOP(name, 0, 1)

/* A test whose body runs once for each row of the array `table`, to which `row` then points. Each
 * row is a struct with a member `const char *name`, which a failure prints. */
#define TEST_EACH(name, row, table) TEST_FIRST_ROWS(name, row, table, COUNT_OF(table))

/* Like TEST_EACH, for only the first `count` rows. */
#define TEST_FIRST_ROWS(test, row, table, count)                                                   \
    static const char *test##_name_case(int index)                                                 \
    {                                                                                              \
        return (table)[index].name;                                                                \
    }                                                                                              \
    SUITE_REGISTER(test, 0, (int)(count), test##_name_case)                                        \
    static void test##_row(const typeof((table)[0]) *row);                                         \
    static void test(int _i)                                                                       \
    {                                                                                              \
        must_case_name = (table)[_i].name;                                                         \
        test##_row(&(table)[_i]);                                                                  \
    }                                                                                              \
    static void test##_row(const typeof((table)[0]) *row)

/* A slow test that has only one thread, in a program of the suite `concurrent`. ThreadSanitizer
 * could find nothing in it, so there it does not run. */
#ifdef __SANITIZE_THREAD__
#define SERIAL_TEST_LOOP(name, first, end) TEST_LOOP(name, first, first)
#define SERIAL_TEST_EACH(name, row, table) TEST_FIRST_ROWS(name, row, table, 0)
#else
#define SERIAL_TEST_LOOP(name, first, end) TEST_LOOP(name, first, end)
#define SERIAL_TEST_EACH(name, row, table) TEST_EACH(name, row, table)
#endif
#define SERIAL_TEST(name) SERIAL_TEST_LOOP(name, 0, 1)

#define COUNT_OF(array) (sizeof(array) / sizeof((array)[0]))

/* Assert that a call returns this status, or VARVE_OK. */
#define ck_status(call, expected) ck_assert_int_eq((int)(call), (int)(expected))
#define ck_ok(call) ck_status(call, VARVE_OK)

/* Asserts that two slices have the same bytes. */
#define ck_slice_eq(a, b) ck_assert_int_eq(varve_slice_compare(a, b), 0)

struct suite_entry {
    TTest test;
    int first, end;
    const char *(*name_case)(int index); /* NULL: its cases have only numbers */
    TTest *cases;                        /* set by suite_run; lives until the program exits */
    struct suite_entry *next;
};

/* Registers a test; used by the macros above. Keeps a pointer to `entry`. */
void suite_register(struct suite_entry *entry);

/* Returns `is_there`. If that is false, the test must return: it is reported as skipped, because
 * the machine lacks `what`. With VARVE_REQUIRE_ALL=1, which the full suite sets, it fails instead.
 */
bool suite_require(bool is_there, const char *what);

/* Runs the tests, with `setup` before and `teardown` after each; both may be NULL. Returns the
 * program's exit code, which is a failure if a test failed or none ran, and 77 if all were
 * skipped. */
int suite_run(SFun setup, SFun teardown);

#endif
