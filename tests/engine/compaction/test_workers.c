/*
 * A second worker does not end a request while the first still has work for it. The stores have no
 * threads. A test runs the second worker's jobs from within the job of the first, at the moment
 * that matters.
 */
#include <string.h>

#include "engine/compaction/manual.h"
#include "fixture.h"
#include "must.h"
#include "suite.h"

#define KEYS 200u

struct workers {
    struct fixture f;
    const char *at_line;      /* when the store logs a line with this text, the queued jobs run */
    bool request_was_pending; /* after that */
    unsigned losses;
};

static void run_second_worker_at_line(void *context, enum varve_log_level level, const char *line)
{
    struct workers *w = context;
    if (w->at_line == NULL || strstr(line, w->at_line) == NULL)
        return;
    w->at_line = NULL;
    rig_run_jobs(w->f.db);
    w->request_was_pending = background_has_manual(&w->f.db->background);
}

static void open_store_with_two_workers(struct workers *w)
{
    *w = (struct workers){0};
    fixture_prepare(&w->f);
    fixture_add_faults(&w->f);
    w->f.options.compaction_workers = 2;
    w->f.options.log = run_second_worker_at_line;
    w->f.options.log_context = w;
    fixture_open(&w->f);
}

static void put_keys_and_flush(struct workers *w)
{
    rig_put_and_flush(w->f.db, (struct rig_keys){'k', KEYS, .step = 1, .value_bytes = 100});
}

static void count_loss(void *workers, const struct varve_loss *loss)
{
    ((struct workers *)workers)->losses++;
}

/* Damages one block of a new table, and reports that as a read would. A job will verify the table,
 * and put it in quarantine. */
static void make_suspect_table(struct workers *w)
{
    char path[FILENAME_BYTES_MAX];
    put_keys_and_flush(w);
    rig_run_jobs(w->f.db);
    const struct table *table = w->f.db->versions.manifest.mu.state.version->by_id.tables[0];
    must_ok(filename_path(path, RIG_STORE, FILE_TABLE, table->meta.file_id));
    ck_assert(crash_env_flip_byte(w->f.crash, path, SSTABLE_HEADER_BYTES + 1, /* mask */ 4));
    table_cache_suspect(w->f.db->tables, table, VARVE_CORRUPT);
}

/* The first worker has replaced the table, so the second finds no damage. If that ended the
 * request, its caller could return before the first worker has passed on the loss. */
TEST(discard_ends_only_when_the_worker_that_replaced_the_table_has_reported_its_loss)
{
    struct workers w;
    open_store_with_two_workers(&w);
    make_suspect_table(&w);
    rig_run_jobs(w.f.db);
    w.at_line = "replaced the damaged table";

    ck_ok(varve_discard_damaged(w.f.db, /* accept_data_loss */ true, count_loss, &w));

    ck_assert(w.request_was_pending);
    ck_assert_uint_eq(w.losses, 1);
    fixture_deinit(&w.f);
}

static void request_discard(void *workers)
{
    struct workers *w = workers;
    /* A store without threads says BUSY where a caller would wait, and the request stays queued. */
    ck_status(varve_discard_damaged(w->f.db, /* accept_data_loss */ true, NULL, NULL), VARVE_BUSY);
}

/* A read has met the damage, but the table is in quarantine only after the verification. */
TEST(discard_waits_for_a_worker_that_is_verifying_a_suspect_table)
{
    struct workers w;
    const struct fault_rule discard_during_the_verification = {.operations = FAULT_READ,
                                                               .pattern = "*.sst",
                                                               .nth_call = 1,
                                                               .status = VARVE_OK,
                                                               .hook = request_discard,
                                                               .context = &w};
    open_store_with_two_workers(&w);
    make_suspect_table(&w);
    fault_env_set_rule(w.f.fault, &discard_during_the_verification);

    rig_run_jobs(w.f.db);

    ck_assert_uint_eq(fault_env_selected_calls(w.f.fault), 1);
    ck_assert_uint_eq(rig_stats(w.f.db).tables_damaged, 0);
    ck_assert(!background_has_manual(&w.f.db->background));
    fixture_deinit(&w.f);
}

/* The rest of a sweep that another worker has begun. */
struct other_sweep {
    struct thread_job job;
    struct fixture *f;
};

static void other_sweep_finish(struct thread_job *job)
{
    struct fixture *f = container_of(job, struct other_sweep, job)->f;
    fault_env_set_rule(f->fault, NULL); /* the disk has space again */
    atomic_store(&f->db->sweep.busy, false);
    ck_assert(sweep_free_space(&f->db->sweep));
}

/* A manual compaction sweeps when it finds no space, but only one sweep can run at a time. */
TEST(manual_compaction_on_a_full_disk_waits_for_the_sweep_of_another_worker)
{
    const struct fault_rule no_table_fits = {.operations = FAULT_SYNC,
                                             .pattern = "*.sst",
                                             .nth_call = 1,
                                             .is_permanent = true,
                                             .status = VARVE_NO_SPACE};
    struct workers w;
    struct other_sweep sweep = {{.run = other_sweep_finish, .priority = THREAD_JOB_LOW}, &w.f};
    open_store_with_two_workers(&w);
    atomic_store(&w.f.db->garbage.is_off, true); /* leaves the garbage to the sweep */
    put_keys_and_flush(&w);
    put_keys_and_flush(&w); /* makes the first table garbage */
    rig_run_jobs(w.f.db);
    fault_env_set_rule(w.f.fault, &no_table_fits);
    atomic_store(&w.f.db->sweep.busy, true);

    /* Jobs run in this order, so the compaction fails before the sweep has ended. */
    ck_ok(varve_compact(w.f.db, /* wait */ false));
    thread_pool_submit(w.f.db->core.pool, &sweep.job);
    struct manual_compaction *request = w.f.db->background.mu.manual;
    request->references++; /* as a waiting caller does */
    rig_run_jobs(w.f.db);

    ck_assert(request->done);
    ck_ok(request->status);
    ck_assert_uint_eq(rig_stats(w.f.db).levels[0].runs, 0);
    manual_unref_locked(&w.f.db->background, request);
    fixture_deinit(&w.f);
}
