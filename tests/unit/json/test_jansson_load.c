/* Parses during which one allocation fails. AddressSanitizer checks that an abandoned parse frees
 * each block exactly once. */
#include "json/jansson_load.h"

#include "failing_allocator.h"
#include "support.h"
#include "json/scanner.h"

/* jansson's token buffer grows when it receives its 16th, 32nd, and 64th byte. */
static const struct {
    const char *name, *text;
} texts[] = {
    {"inside a string", "{\"prefix\":\"shop/customer/1234/\"}"},
    {"at a closing quote", "[\"fourteen bytes\",\"\"]"},
    {"at the end of a number", "[123456789012345,1234567890123456789012345678.25]"},
    {"at an invalid character", "[\"fourteen bytes\n\"]"},
    {"in an invalid word", "[truetruetruetru]"},
    {"in growing containers",
     "{\"a\":[1,2,3,4,5,6,7,8,9],\"b\":0,\"c\":0,\"d\":0,\"e\":0,\"f\":0,\"g\":0,\"h\":0,\"b\":1,"
     "\"i\":{\"j\":\"k\"}}"},
};

TEST_EACH(failed_allocation_fails_the_parse, row, texts)
{
    tree_guard_allocations();
    const struct varve_slice text = varve_slice_str(row->text);

    /* The first allocation fails, then the second, and so on, until the parse needs fewer. */
    for (int failing = 0;; failing++) {
        json_error_t error;
        allocations_before_failure = failing;
        json_t *tree = tree_load(text, 0, &error);
        const bool has_failed = allocations_before_failure == NEVER;
        allocations_before_failure = NEVER;

        if (!has_failed) {
            ck_assert_int_gt(failing, 0);
            ck_assert(tree != NULL || !tree_ran_out_of_memory(&error));
            json_decref(tree);
            return;
        }
        ck_assert_ptr_null(tree);
        ck_assert(tree_ran_out_of_memory(&error));
    }
}

/* Otherwise, a failure would hide a field such as a condition from its reader. */
TEST(escaped_name_is_found_without_allocating)
{
    tree_guard_allocations();
    const struct varve_slice object = L("{\"caf\\u00e9s\":1,\"caf\\u00e9\":2}");
    allocations_before_failure = 0;

    const struct varve_slice found = scanner_find_member(object, "café");

    allocations_before_failure = NEVER;
    ck_text(found, "2");
}
