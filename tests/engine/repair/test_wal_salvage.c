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

enum { REVISION_OF_A = 1, REVISION_OF_B, REVISION_OF_C, REVISIONS = REVISION_OF_C };

enum damage { FRAME_DAMAGED, HEADER_DAMAGED, SEGMENT_MISSING, LAST_SEGMENT_DAMAGED };

/* Creates the files of a store that crashed after writing a, b and c. Then damages b's frame or
 * segment, as `damage` selects. */
static void write_a_b_c_and_damage_b(struct fixture *f, enum damage damage)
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
        damage_wal_frame(f, first, 1); /* the second frame */
    else if (damage == SEGMENT_MISSING)
        must_ok(env_remove(f->env, wal_segment_path(first + 1)));
    else if (damage == HEADER_DAMAGED)
        ck_assert(
            crash_env_flip_byte(f->crash, wal_segment_path(first + 1), WAL_HEADER_VERSION + 1, 1));
    else
        damage_wal_frame(f, first + 1, 0); /* the only frame of the second segment */
}

static void add_file_to_checksum(void *context, const char *path, struct varve_slice content)
{
    uint32_t *crc = context;
    *crc = crc32c_extend(crc32c_extend(*crc, path, strlen(path)), content.data, content.size);
}

static uint32_t checksum_of_all_files(struct fixture *f)
{
    uint32_t crc = 0;
    crash_env_each_file(f->crash, add_file_to_checksum, &crc);
    return crc;
}

/* Which of the three writes the repairs have reported as lost, by revision. */
struct report {
    bool is_lost[REVISIONS + 1];
};

static void note_lost_revisions(void *context, const struct finding *finding, const char *line)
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
    const struct repair_options options = {.mode = mode,
                                           .stop_at_damage = stop_at_damage,
                                           .found = note_lost_revisions,
                                           .context = report};
    struct varve_error error = {0};
    enum varve_status status =
        store_repair(env, RIG_STORE, &options, &(struct repair_result){0}, &error);
    ck_assert(status == VARVE_OK || error.text[0] != '\0');
    return status;
}

/* Checks that exactly the reported writes are lost, and that the old log is in lost/. */
static void open_and_expect_only_these_lost(struct fixture *f, const struct report *report)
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

static const struct damaged_wal {
    const char *name;
    enum damage damage;
    bool stops_at_damage;
} damaged_wals[] = {
    {"frame of a sealed segment", FRAME_DAMAGED, .stops_at_damage = false},
    {"header of a segment", HEADER_DAMAGED, .stops_at_damage = false},
    {"missing segment", SEGMENT_MISSING, .stops_at_damage = false},
    {"frame of the last segment", LAST_SEGMENT_DAMAGED, .stops_at_damage = false},
    {"frame of a sealed segment, stop", FRAME_DAMAGED, .stops_at_damage = true},
    {"header of a segment, stop", HEADER_DAMAGED, .stops_at_damage = true},
    {"missing segment, stop", SEGMENT_MISSING, .stops_at_damage = true},
    {"frame of the last segment, stop", LAST_SEGMENT_DAMAGED, .stops_at_damage = true},
};

TEST_EACH(damaged_wal_stays_unchanged_until_a_repair_may_accept_the_loss, wal, damaged_wals)
{
    const bool loses_b = wal->damage != HEADER_DAMAGED; /* a segment's header holds no write */
    struct fixture f;
    struct report report = {0};
    write_a_b_c_and_damage_b(&f, wal->damage);
    const uint32_t files_before = checksum_of_all_files(&f);

    /* No recovery mode opens the store, and the error says what to run. */
    expect_open_fails(&f, VARVE_CORRUPT, "varve-tool repair --dry-run", ANY_OFFSET);
    f.options.recovery_mode = VARVE_RECOVERY_MISSING_TABLES;
    expect_open_fails(&f, VARVE_CORRUPT, "--stop-at-damage", ANY_OFFSET);
    f.options.recovery_mode = VARVE_RECOVERY_STRICT;

    /* A dry run foretells the loss, and a lossless repair refuses it. */
    ck_ok(repair(f.env, REPAIR_DRY_RUN, wal->stops_at_damage, &report));
    ck_assert(!report.is_lost[REVISION_OF_A]);
    ck_assert_int_eq(report.is_lost[REVISION_OF_B], loses_b);
    ck_assert_int_eq(report.is_lost[REVISION_OF_C], loses_b && wal->stops_at_damage);
    if (loses_b)
        ck_status(repair(f.env, REPAIR_LOSSLESS, wal->stops_at_damage, &report), VARVE_CORRUPT);
    ck_assert_uint_eq(checksum_of_all_files(&f), files_before);

    ck_ok(repair(f.env, REPAIR_ACCEPT_LOSS, wal->stops_at_damage, &report));
    open_and_expect_only_these_lost(&f, &report);

    /* Clients may know the revisions of the dropped writes, so none is used again. */
    uint64_t revision = 0;
    ck_ok(varve_delete(f.db, varve_slice_str("a"), VARVE_SYNC_ON, &revision));
    ck_assert_uint_gt(revision, REVISION_OF_C);
    fixture_deinit(&f);
}

static const struct repair_kind {
    const char *name;
    bool stops_at_damage;
} repair_kinds[] = {
    {"continues after the damage", .stops_at_damage = false},
    {"stops at the damage", .stops_at_damage = true},
};

/* The power fails at each file operation of the repair in turn, and none, all or some unsynced data
 * is lost. A second repair must then give the same result as an uninterrupted one. */
TEST_EACH(repair_of_the_wal_can_be_repeated_after_a_power_cut, kind, repair_kinds)
{
    const bool stops = kind->stops_at_damage;
    const struct report expected = {.is_lost = {[REVISION_OF_B] = true, [REVISION_OF_C] = stops}};
    struct report ignored = {0};
    struct fixture damaged;
    bool has_finished = false;
    write_a_b_c_and_damage_b(&damaged, FRAME_DAMAGED);

    for (uint64_t operations = 0; !has_finished; operations++) {
        const uint64_t seed = operations + 1;
        struct crash_env *disk = crash_env_clone(damaged.crash);
        crash_env_cut_power_after(disk, crash_env_operations(disk) + operations);
        const enum varve_status status =
            repair(crash_env_env(disk), REPAIR_ACCEPT_LOSS, stops, &ignored);
        has_finished = status == VARVE_OK && !crash_env_has_lost_power(disk);

        for (enum crash_loss loss = CRASH_LOSE_UNSYNCED; loss <= CRASH_LOSE_SOME_UNSYNCED; loss++) {
            struct fixture f = {.crash = crash_env_copy_after_power_cut(disk, seed, loss),
                                .options = damaged.options};
            f.env = crash_env_env(f.crash);
            ck_ok(repair(f.env, REPAIR_ACCEPT_LOSS, stops, &ignored));
            open_and_expect_only_these_lost(&f, &expected);
            fixture_deinit(&f);
        }
        crash_env_free(disk);
    }
    fixture_deinit(&damaged);
}

/* Repairs a copy of `base` while `rule` makes a file operation fail or a read return a changed
 * byte, and then repairs it again. Returns false if the rule matched no operation. */
static bool repair_twice_and_expect_true_report(const struct fixture *base,
                                                const struct fault_rule *rule, bool stops_at_damage)
{
    struct report first = {0}, second = {0};
    struct fixture f = {.crash = crash_env_clone(base->crash), .options = base->options};
    f.env = crash_env_env(f.crash);
    struct fault_env *fault = fault_env_new(f.env);

    fault_env_set_rule(fault, rule);
    (void)repair(fault_env_env(fault), REPAIR_ACCEPT_LOSS, stops_at_damage, &first);
    const bool has_struck = fault_env_selected_calls(fault) > 0;
    ck_assert_uint_eq(fault_env_open_handles(fault), 0);
    fault_env_free(fault);

    /* The second repair finds the damage only if the first has changed nothing. */
    ck_ok(repair(f.env, REPAIR_ACCEPT_LOSS, stops_at_damage, &second));
    const struct report *report = second.is_lost[REVISION_OF_B] ? &second : &first;
    ck_assert(!stops_at_damage || report->is_lost[REVISION_OF_C]);
    open_and_expect_only_these_lost(&f, report);
    fixture_deinit(&f);
    return has_struck;
}

/* Each file operation of a first repair fails in turn, and then a second repair runs without
 * faults. A repair cannot tell a failed read from damage, so it may lose more than b. But exactly
 * the writes that it reports as lost must be missing. */
TEST_EACH(repair_of_the_wal_reports_its_true_loss_whichever_operation_fails, kind, repair_kinds)
{
    static const struct fault_rule faults[] = {
        {.operations = FAULT_ANY & ~FAULT_CLOSE, .status = VARVE_IO},
        {.operations = FAULT_ANY & ~FAULT_CLOSE, .status = VARVE_NO_SPACE, .is_permanent = true},
        {.operations = FAULT_READ, .read = FAULT_READ_DAMAGED}};
    struct fixture damaged;
    write_a_b_c_and_damage_b(&damaged, FRAME_DAMAGED);

    for (size_t i = 0; i < COUNT_OF(faults); i++) {
        struct fault_rule fault = faults[i];
        bool has_struck = true;
        for (fault.nth_call = 1; has_struck; fault.nth_call++)
            has_struck =
                repair_twice_and_expect_true_report(&damaged, &fault, kind->stops_at_damage);
    }
    fixture_deinit(&damaged);
}
