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

static void reports_count(void *context, enum varve_log_level level, const char *text)
{
    unsigned *reports = context;
    if (level == VARVE_LOG_ERROR && strstr(text, "no job is scheduled") != NULL)
        ++*reports;
}

/* Leaves work of one kind undone, by taking away the job that a memtable rotation schedules. */
static void set_up(struct fixture *f, bool level0, unsigned *reports)
{
    fixture_prepare(f);
    fixture_add_clock(f);
    f->options.level0_stop = f->options.level0_trigger + 1;
    f->options.log = reports_count;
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

TEST_LOOP(work_without_a_job_is_reported_once_and_done, 0, 2)
{
    struct fixture f;
    unsigned reports = 0;
    set_up(&f, _i == 1, &reports);

    must(unsetenv(BACKGROUND_ABORT_VARIABLE) == 0);
    background_check_progress(&f.db->background);
    background_check_progress(&f.db->background);
    must(setenv(BACKGROUND_ABORT_VARIABLE, "1", 1) == 0);
    ck_assert_uint_eq(reports, 1);

    clock_us += 1000000;
    rig_run_idle_work(f.db);
    ck_assert_uint_eq(rig_stats(f.db).memtables, 1);
    ck_assert_uint_lt(rig_stats(f.db).levels[0].runs, f.options.level0_trigger);
    fixture_close_and_deinit(&f);
}

TEST_LOOP(in_tests_it_aborts, 0, 2)
{
    struct fixture f;
    unsigned reports = 0;
    int ended = 0;
    set_up(&f, _i == 1, &reports);

    const pid_t child = fork();
    must(child >= 0);
    if (child == 0) {
        must(setrlimit(RLIMIT_CORE, &(struct rlimit){0, 0}) == 0);
        background_check_progress(&f.db->background);
        _exit(0);
    }
    must(waitpid(child, &ended, 0) == child);
    ck_assert(WIFSIGNALED(ended) && WTERMSIG(ended) == SIGABRT);
    fixture_deinit(&f);
}
