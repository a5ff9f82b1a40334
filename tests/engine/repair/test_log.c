/*
 * A store has written a, b and c, and the WAL is damaged at b. Recovery refuses it. A repair keeps
 * a and c, or only a if it stops at the damage.
 */
#include <string.h>

#include "base/crc32c.h"
#include "engine/repair/repair.h"
#include "fault_env.h"
#include "must.h"
#include "recovery_rig.h"
#include "suite.h"

#define REVISIONS 3u

enum damage { FRAME_DAMAGED, HEADER_DAMAGED, SEGMENT_MISSING, LAST_SEGMENT_DAMAGED, DAMAGES };

/* Creates the files of a store that crashed after writing a, b and c. Then damages b's frame or
 * segment, as `damage` selects. */
static void second_write_damage(struct fixture *f, enum damage damage)
{
    struct fixture live;
    uint64_t first = 0;
    if (damage == LAST_SEGMENT_DAMAGED) {
        fixture_open_new_store(&live);
        first = active_wal_segment(&live);
        for (const char *key = "abc"; *key != '\0'; key++)
            rig_put(live.db, (const char[]){*key, '\0'}, "1", VARVE_SYNC_ON);
    } else {
        first = fixture_open_with_three_segments(&live);
    }
    *f = fixture_copy_after_power_cut(&live, CRASH_KEEP_UNSYNCED);
    fixture_deinit(&live);
    if (damage == LAST_SEGMENT_DAMAGED)
        damage_wal_frame(f, first, 1);
    else if (damage == SEGMENT_MISSING)
        must_ok(env_remove(f->env, wal_segment_path(first + 1)));
    else
        ck_assert(crash_env_flip_byte(
            f->crash, wal_segment_path(first + 1),
            damage == HEADER_DAMAGED ? 9 : find_wal_frame(f, first + 1, 0).offset + 50, 1));
}

static void file_account(void *context, const char *path, struct varve_slice content)
{
    uint32_t *crc = context;
    *crc = crc32c_extend(crc32c_extend(*crc, path, strlen(path)), content.data, content.size);
}

static uint32_t files_sum(struct fixture *f)
{
    uint32_t crc = 0;
    crash_env_each_file(f->crash, file_account, &crc);
    return crc;
}

/* Which of the three writes the repairs have reported as lost, by revision. */
struct report {
    bool is_lost[REVISIONS + 1];
};

static void finding_note(void *context, const struct finding *finding, const char *line)
{
    struct report *report = context;
    for (uint64_t revision = 1; revision <= REVISIONS; revision++)
        if (finding->is_loss && finding->first_revision <= revision &&
            revision <= finding->last_revision)
            report->is_lost[revision] = true;
}

static enum varve_status repair(struct env *env, enum repair_mode mode, bool stop_at_damage,
                                struct report *report)
{
    const struct repair_options options = {
        .mode = mode, .stop_at_damage = stop_at_damage, .found = finding_note, .context = report};
    struct varve_error error = {0};
    enum varve_status status =
        store_repair(env, RIG_STORE, &options, &(struct repair_result){0}, &error);
    ck_assert(status == VARVE_OK || error.text[0] != '\0');
    return status;
}

/* Checks that exactly the reported writes are lost, and that the old log is in lost/. */
static void expect_reported_loss(struct fixture *f, const struct report *report)
{
    fixture_open(f);
    for (unsigned revision = 1; revision <= REVISIONS; revision++) {
        const char key[] = {"abc"[revision - 1], '\0'};
        struct varve_value value = {0};
        ck_status(varve_get(f->db, varve_slice_str(key), NULL, &value),
                  report->is_lost[revision] ? VARVE_NOT_FOUND : VARVE_OK);
        varve_value_release(&value);
    }
    ck_assert_uint_gt(count_files(f, RIG_STORE "/lost/repair-", ".wal"), 0);
}

TEST_LOOP(a_damaged_log_is_refused_until_it_is_repaired, 0, 2 * DAMAGES)
{
    const enum damage damage = (enum damage)(_i % DAMAGES);
    const bool stop_requested = _i >= DAMAGES;
    struct fixture f;
    struct report report = {0};
    second_write_damage(&f, damage);
    const uint32_t before = files_sum(&f);

    expect_open_fails(&f, VARVE_CORRUPT, "varve-tool repair --dry-run", ANY_OFFSET);
    f.options.recovery_mode = VARVE_RECOVERY_MISSING_TABLES;
    expect_open_fails(&f, VARVE_CORRUPT, "--stop-at-damage", ANY_OFFSET);
    f.options.recovery_mode = VARVE_RECOVERY_STRICT;

    /* A damaged header loses no write, so there is nothing to stop at. */
    const bool loses = damage != HEADER_DAMAGED;
    ck_ok(repair(f.env, REPAIR_DRY_RUN, stop_requested, &report));
    ck_assert(!report.is_lost[1]);
    ck_assert_int_eq(report.is_lost[2], loses);
    ck_assert_int_eq(report.is_lost[3], loses && stop_requested);
    if (loses)
        ck_status(repair(f.env, REPAIR_LOSSLESS, stop_requested, &report), VARVE_CORRUPT);
    ck_assert_uint_eq(files_sum(&f), before);

    ck_ok(repair(f.env, REPAIR_ACCEPT_LOSS, stop_requested, &report));
    expect_reported_loss(&f, &report);

    /* Clients may know the revisions of the dropped writes, so none is used again. */
    uint64_t revision = 0;
    ck_ok(varve_delete(f.db, varve_slice_str("a"), VARVE_SYNC_ON, &revision));
    ck_assert_uint_gt(revision, REVISIONS);
    fixture_deinit(&f);
}

TEST_LOOP(a_repair_of_the_log_survives_power_cuts, 0, 2)
{
    const bool stop_requested = _i == 1;
    const struct report expected = {.is_lost = {[2] = true, [3] = stop_requested}};
    struct report ignored = {0};
    struct fixture base;
    bool done = false;
    second_write_damage(&base, FRAME_DAMAGED);

    for (uint64_t k = 0; !done; k++) {
        struct crash_env *crash = crash_env_clone(base.crash);
        crash_env_cut_power_after(crash, crash_env_operations(crash) + k);
        done = repair(crash_env_env(crash), REPAIR_ACCEPT_LOSS, stop_requested, &ignored) ==
                   VARVE_OK &&
               !crash_env_has_lost_power(crash);

        for (int mode = CRASH_LOSE_UNSYNCED; mode <= CRASH_LOSE_SOME_UNSYNCED; mode++) {
            struct fixture f = {
                .crash = crash_env_copy_after_power_cut(crash, k + 1, (enum crash_loss)mode),
                .options = base.options};
            f.env = crash_env_env(f.crash);
            ck_ok(repair(f.env, REPAIR_ACCEPT_LOSS, stop_requested, &ignored));
            expect_reported_loss(&f, &expected);
            fixture_deinit(&f);
        }
        crash_env_free(crash);
    }
    fixture_deinit(&base);
}

/* Repairs a copy of `base` while `rule` makes a file operation fail or a read return a changed
 * byte, and then repairs it again. A repair cannot tell a failed read from damage, so it may lose
 * more than b, but it must say so. Returns false if the rule matched no operation. */
static bool failure_try(const struct fixture *base, const struct fault_rule *rule,
                        bool stop_requested)
{
    struct report first = {0}, second = {0};
    struct fixture f = {.crash = crash_env_clone(base->crash), .options = base->options};
    f.env = crash_env_env(f.crash);
    struct fault_env *fault = fault_env_new(f.env);

    fault_env_set_rule(fault, rule);
    (void)repair(fault_env_env(fault), REPAIR_ACCEPT_LOSS, stop_requested, &first);
    const bool chosen = fault_env_selected_calls(fault) > 0;
    ck_assert_uint_eq(fault_env_open_handles(fault), 0);
    fault_env_free(fault);

    /* The second repair finds the damage only if the first has changed nothing. */
    ck_ok(repair(f.env, REPAIR_ACCEPT_LOSS, stop_requested, &second));
    const struct report *report = second.is_lost[2] ? &second : &first;
    ck_assert(!stop_requested || report->is_lost[3]);
    expect_reported_loss(&f, report);
    fixture_deinit(&f);
    return chosen;
}

TEST_LOOP(a_repair_of_the_log_survives_failures, 0, 2)
{
    static const struct fault_rule rules[] = {
        {.operations = FAULT_ANY & ~FAULT_CLOSE, .status = VARVE_IO},
        {.operations = FAULT_ANY & ~FAULT_CLOSE, .status = VARVE_NO_SPACE, .is_permanent = true},
        {.operations = FAULT_READ, .read = FAULT_READ_DAMAGED}};
    struct fixture base;
    second_write_damage(&base, FRAME_DAMAGED);

    for (size_t i = 0; i < ARRAY_COUNT(rules); i++) {
        struct fault_rule rule = rules[i];
        rule.nth_call = 1;
        while (failure_try(&base, &rule, _i == 1))
            rule.nth_call++;
    }
    fixture_deinit(&base);
}
