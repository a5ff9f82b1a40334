/* When a move waits for the continuous backups of its group. */
#include "shards/backup_pace.h"
#include "sizes.h"
#include "suite.h"

#define START_MS 1000u
#define BUCKET 7u
#define STORE_REVISION 100u

TEST(a_move_waits_for_nobody_if_no_backup_has_reported)
{
    struct backup_reports reports;
    backup_reports_init(&reports);

    ck_assert(!backup_reports_lag(&reports, STORE_REVISION, START_MS));
    backup_reports_deinit(&reports);
}

TEST(a_move_waits_for_the_slowest_of_several_backups)
{
    struct backup_reports reports;
    backup_reports_init(&reports);
    backup_reports_add(&reports, BUCKET, /* revision */ 40, STORE_REVISION, START_MS);
    backup_reports_add(&reports, BUCKET + 1, STORE_REVISION, STORE_REVISION, START_MS);

    ck_assert(!backup_reports_lag(&reports, 40, START_MS));
    ck_assert(backup_reports_lag(&reports, 41, START_MS));
    backup_reports_deinit(&reports);
}

/* A sender whose bucket is down still reports, but always the same revision. */
TEST(the_wait_ends_a_minute_after_the_revision_of_a_backup_has_last_risen)
{
    const uint64_t end_ms = START_MS + BACKUP_PATIENCE_MS;
    struct backup_reports reports;
    backup_reports_init(&reports);
    backup_reports_add(&reports, BUCKET, /* revision */ 40, STORE_REVISION, START_MS);
    backup_reports_add(&reports, BUCKET, /* revision */ 40, STORE_REVISION, end_ms - 1);

    ck_assert(backup_reports_lag(&reports, STORE_REVISION, end_ms - 1));
    ck_assert(!backup_reports_lag(&reports, STORE_REVISION, end_ms));

    backup_reports_add(&reports, BUCKET, /* revision */ 41, STORE_REVISION, end_ms);
    ck_assert(backup_reports_lag(&reports, STORE_REVISION, end_ms));
    backup_reports_deinit(&reports);
}

TEST(the_backup_of_a_store_that_has_been_idle_for_long_still_counts)
{
    const uint64_t later_ms = START_MS + 10 * BACKUP_PATIENCE_MS;
    struct backup_reports reports;
    backup_reports_init(&reports);
    backup_reports_add(&reports, BUCKET, STORE_REVISION, STORE_REVISION, START_MS);
    backup_reports_add(&reports, BUCKET, STORE_REVISION, STORE_REVISION, later_ms);

    ck_assert(backup_reports_lag(&reports, STORE_REVISION + 1, later_ms));
    backup_reports_deinit(&reports);
}

/* Each revision here adds 1 MiB, so a difference of revisions is a size. */
TEST(about_a_quarter_of_the_kept_wal_is_not_due_yet)
{
    const uint64_t kept_mib = 800, portion_mib = kept_mib / 8 + 1; /* it ends above an eighth */
    struct backup_pace pace = {0};

    for (uint64_t revision = 1; revision < 10 * kept_mib; revision++) {
        backup_pace_count(&pace, MIB(1), revision, MIB(kept_mib));

        ck_assert_uint_lt(revision - pace.due_revision, 2 * portion_mib);
        ck_assert(pace.due_revision == 0 || revision - pace.due_revision >= portion_mib);
    }
}
