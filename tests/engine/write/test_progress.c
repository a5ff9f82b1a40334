/* What a store does if a bug leaves a full level 0 or a waiting memtable without a job. */
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>

#include "fixture.h"
#include "must.h"
#include "suite.h"

static void count_reports_of_a_missing_job(void *context, enum varve_log_level level,
                                           const char *text)
{
    unsigned *reports = context;
    if (level == VARVE_LOG_ERROR && strstr(text, "no job is scheduled") != NULL)
        ++*reports;
}

static const struct work {
    const char *name;
    bool is_level0;
} works[] = {{"waiting memtable", .is_level0 = false}, {"full level 0", .is_level0 = true}};

/* Leaves work of one kind undone, by taking away the job that a memtable rotation schedules. The
 * store's log counts its errors about that in `reports`. */
static void open_with_work_that_has_no_job(struct fixture *f, const struct work *work,
                                           unsigned *reports)
{
    const bool level0 = work->is_level0;
    fixture_prepare(f);
    fixture_add_clock(f);
    f->options.level0_stop = f->options.level0_trigger + 1;
    f->options.log = count_reports_of_a_missing_job;
    f->options.log_context = reports;
    fixture_open(f);
    rig_run_jobs(f->db);

    /* A job that seems to be queued already is not submitted. */
    struct background *background = &f->db->background;
    background->mu.flush.queued = !level0;
    background->mu.compactions[0].state = COMPACTION_SLOT_QUEUED;
    for (size_t i = 0; i < (level0 ? f->options.level0_stop : 1); i++) {
        rig_put(f->db, "a", "1", VARVE_SYNC_OFF);
        must_ok(varve_flush(f->db, false));
        rig_run_jobs(f->db);
    }
    background->mu.flush = (struct background_job_state){0};
    background->mu.compactions[0].state = COMPACTION_SLOT_IDLE;
}

/* If a bug leaves a waiting memtable or a full level 0 without a job, writers would stall forever.
 * In production, the store logs an error and schedules a retry, which finds the work. */
TEST_EACH(work_without_a_job_is_reported_once_and_done_a_second_later, work, works)
{
    struct fixture f;
    unsigned logged_errors = 0;
    open_with_work_that_has_no_job(&f, work, &logged_errors);

    must(unsetenv(BACKGROUND_ABORT_VARIABLE) == 0); /* as in production */
    background_check_progress(&f.db->background);
    background_check_progress(&f.db->background);
    must(setenv(BACKGROUND_ABORT_VARIABLE, "1", 1) == 0);
    clock_us += SECOND_US; /* STUCK_RETRY_US in background_scheduler.c */
    rig_run_idle_work(f.db);

    ck_assert_uint_eq(logged_errors, 1);
    ck_assert_uint_eq(rig_stats(f.db).memtables, 1); /* only the active one */
    ck_assert_uint_lt(rig_stats(f.db).levels[0].runs, f.options.level0_trigger);
    fixture_close_and_deinit(&f);
}

/* All tests run with BACKGROUND_ABORT_VARIABLE set, so that the retry cannot hide such a bug. */
TEST_EACH(work_without_a_job_aborts_the_process_in_tests, work, works)
{
    struct fixture f;
    unsigned logged_errors = 0;
    int wait_status = 0;
    open_with_work_that_has_no_job(&f, work, &logged_errors);

    const pid_t child = fork();
    must(child >= 0);
    if (child == 0) {
        must(setrlimit(RLIMIT_CORE, &(struct rlimit){0, 0}) == 0); /* no core dump */
        background_check_progress(&f.db->background);
        _exit(EXIT_SUCCESS);
    }
    must(waitpid(child, &wait_status, 0) == child);

    ck_assert(WIFSIGNALED(wait_status) && WTERMSIG(wait_status) == SIGABRT);
    fixture_deinit(&f);
}
