/* Trees with what jansson cannot hold by itself, and trees for which memory runs out. */
#include "json/tree.h"

#include <math.h>

#include "support.h"

TEST(numbers)
{
    struct buf out = {0};
    ck_ok(tree_write(json_pack("[ooooooo]", tree_uint(UINT64_MAX), tree_id(UINT64_MAX),
                               tree_real(0.1), tree_real(-2.5e300), tree_real(NAN),
                               tree_real(INFINITY), tree_real(3)),
                     &out));
    ck_text(buf_slice(&out), "[9223372036854775807,\"ffffffffffffffff\",0.1,-2.5e300,null,null,3]");
    buf_deinit(&out);
}

static int allocations_left;

static void *fail_once(size_t size)
{
    return allocations_left-- == 0 ? NULL : malloc(size);
}

TEST(tree_is_written_whole_or_fails)
{
    json_set_alloc_funcs(fail_once, free);
    enum varve_status status = VARVE_NO_MEMORY;
    struct buf out = {0};
    for (int failing = 0; status == VARVE_NO_MEMORY; failing++) {
        allocations_left = failing;
        json_t *list = json_array();
        tree_append(&list, tree_text("\xff\xe2\x80\xa8"));
        json_t *root = json_pack("{s:o, s:o}", "a", list, "b", tree_text(""));
        tree_set(&root, "c", tree_base64url(L("\xff")));
        buf_clear(&out);
        status = tree_write(root, &out);
    }
    json_set_alloc_funcs(malloc, free);

    ck_ok(status);
    ck_text(buf_slice(&out), "{\"a\":[\"\xef\xbf\xbd\\u2028\"],\"b\":\"\",\"c\":\"_w\"}");
    buf_deinit(&out);
}
