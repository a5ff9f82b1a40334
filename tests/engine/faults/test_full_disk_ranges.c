/* One range deletion makes room on a full disk, and a power cut never undoes a part of it. */
#include "budget.h"
#include "fault_env.h"
#include "full_disk_rig.h"
#include "must.h"
#include "suite.h"

struct cuts {
    struct fixture *f;
    struct model before, after;
    unsigned images, deleted;
};

/* An image has all keys of the range, or none. */
static void cut_check(void *context)
{
    struct cuts *cuts = context;
    struct model found = {0};
    struct fixture image =
        fixture_image(cuts->f, cuts->images++ % 2 == 0 ? CRASH_CUT_NONE : CRASH_CUT_RANDOM);
    reopen(&image);
    ck_ok(rig_try_read(image.db, NULL, &found));
    const bool is_deleted = model_equal(&found, &cuts->after, true);
    ck_assert(is_deleted || model_equal(&found, &cuts->before, true));
    cuts->deleted += is_deleted;
    model_deinit(&found);
    fixture_deinit(&image);
}

/* The disk is full of tables, or of log. The range has 90 keys, or half of all, or all. */
TEST_LOOP(a_range_deletion_makes_room, 0, 12)
{
    struct fixture f;
    struct cuts cuts = {.f = &f};
    char start[32], end[32];
    disk_init(&f, policies[_i % 2]);
    die(&f);
    if (_i / 2 % 2 == 1)
        f.options.memtable_bytes = 4 << 20;
    struct fault_env *fault = fault_env_new(f.env);
    f.db = rig_open(fault_env_env(fault), &f.options);
    const unsigned next = fill(&f, 0, VARVE_SYNC_ON, &cuts.before);
    ck_assert_uint_gt(next, 200);
    model_clone(&cuts.before, &cuts.after);

    key_make(start, 7);
    key_make(end, _i / 4 == 0 ? 97 : next / 2);
    ck_ok(rig_delete_range(f.db, _i / 4 == 2 ? "" : start, _i / 4 == 2 ? "" : end, VARVE_SYNC_OFF,
                           &cuts.after));
    const struct fault_rule rule = {.operations = FAULT_SYNC | FAULT_REMOVE | FAULT_RENAME,
                                    .at = 1,
                                    .every = budget_choose(3, 1, 1),
                                    .status = VARVE_OK,
                                    .hook = cut_check,
                                    .context = &cuts};
    fault_env_set_rule(fault, &rule);
    for (int i = 0; i < 3; i++)
        settle(&f);
    fault_env_set_rule(fault, NULL);
    ck_assert_uint_gt(cuts.deleted, 0);
    rig_expect_model(f.db, NULL, &cuts.after, true);

    const size_t freed = cuts.before.count - cuts.after.count;
    ck_assert_uint_gt(fill(&f, next, VARVE_SYNC_OFF, &cuts.after) - next, freed / 3);
    rig_expect_model(f.db, NULL, &cuts.after, true);
    die(&f);
    fault_env_free(fault);
    reopen(&f);
    rig_expect_model(f.db, NULL, &cuts.after, true);
    model_deinit(&cuts.before);
    model_deinit(&cuts.after);
    fixture_deinit(&f);
}
