/* Trees with what jansson cannot hold by itself, and trees for which memory runs out. */
#include "json/jansson_tree.h"

#include <math.h>

#include "support.h"

TEST(numbers_that_jansson_cannot_hold_are_written_in_a_substitute_form)
{
    json_t *tree = json_array();
    tree_append(&tree, tree_uint(UINT64_MAX)); /* jansson's integers end at INT64_MAX */
    tree_append(&tree, tree_id(UINT64_MAX));   /* an identifier keeps all bits, as a string */
    tree_append(&tree, tree_real(NAN));        /* JSON has no such numbers */
    tree_append(&tree, tree_real(INFINITY));
    struct buf out = {0};

    ck_ok(tree_write(tree, &out));

    ck_text(buf_slice(&out), "[9223372036854775807,\"ffffffffffffffff\",null,null]");
    buf_deinit(&out);
}

TEST(reals_are_written_without_needless_digits)
{
    json_t *tree = json_pack("[ooo]", tree_real(0.1), tree_real(-2.5e300), tree_real(3));
    struct buf out = {0};

    ck_ok(tree_write(tree, &out));

    ck_text(buf_slice(&out), "[0.1,-2.5e300,3]");
    buf_deinit(&out);
}

static int allocations_before_failure;

static void *malloc_that_fails_once(size_t size)
{
    return allocations_before_failure-- == 0 ? NULL : malloc(size);
}

/* The first allocation fails, then the second, and so on, until the tree is written. If a failure
 * were swallowed, the loop would end early, with a part of the tree missing. */
TEST(tree_is_written_whole_or_reports_that_memory_ran_out)
{
    json_set_alloc_funcs(malloc_that_fails_once, free);
    enum varve_status status = VARVE_NO_MEMORY;
    struct buf out = {0};

    for (int failing = 0; status == VARVE_NO_MEMORY; failing++) {
        allocations_before_failure = failing;
        json_t *list = json_array();
        tree_append(&list, tree_text("\xff\xe2\x80\xa8"));
        json_t *root = json_pack("{s:o, s:o}", "a", list, "b", tree_text(""));
        tree_set(&root, "c", tree_base64url(L("\xff")));
        buf_clear(&out);
        status = tree_write(root, &out);
    }
    json_set_alloc_funcs(malloc, free);

    /* In a text, 0xff becomes U+FFFD and the line separator is escaped. In base64url it is "_w". */
    ck_ok(status);
    ck_text(buf_slice(&out), "{\"a\":[\"\ufffd\\u2028\"],\"b\":\"\",\"c\":\"_w\"}");
    buf_deinit(&out);
}
