/* Each priority has its own workers, and no submitted job is lost. */
#include <dirent.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/resource.h>
#include <unistd.h>

#include "must.h"
#include "os/mutex.h"
#include "os/thread.h"
#include "os/thread_pool.h"
#include "suite.h"

#define WAIT_MS_MAX 20000 /* a longer wait counts as a failure */
#define HIGH_WORKERS 1
#define LOW_WORKERS 2
#define LOW_PRIORITY_JOBS 8
#define LOW_PRIORITY_NICE 5
#define NICE_MAX 19 /* of Linux */

/* Shared by the jobs of a test. */
struct scene {
    struct mutex lock;
    struct cond changed;
    bool gate_open;
    unsigned low_started, high_done, done;
    unsigned low_running, low_running_max;
    char order[64];
    struct thread_pool *pool;
};

struct scene_job {
    struct thread_job job;
    char letter;
    unsigned resubmissions;
};

static struct scene scene;

static const struct thread_start {
    const char *name;
    bool on_demand;
} thread_starts[] = {{"threads start with the pool", false}, {"threads start on demand", true}};

static void setup(void)
{
    scene = (struct scene){.gate_open = false};
    mutex_init(&scene.lock);
    cond_init(&scene.changed);
}

static void teardown(void)
{
    cond_deinit(&scene.changed);
    mutex_deinit(&scene.lock);
}

struct pool_shape {
    size_t high, low; /* the number of workers of each priority */
    bool on_demand;
    const char *name; /* NULL: "test" */
};

static enum varve_status pool_new(struct pool_shape shape, struct thread_pool **ret_pool)
{
    const struct thread_pool_options options = {.name = shape.name != NULL ? shape.name : "test",
                                                .high_priority_workers = shape.high,
                                                .low_priority_workers = shape.low,
                                                .low_priority_nice = LOW_PRIORITY_NICE,
                                                .on_demand = shape.on_demand};
    return thread_pool_new(&options, ret_pool);
}

/* Counts this process's threads named `wanted`. A count of all threads would be unreliable, because
 * joined threads of earlier tests stay in /proc briefly. */
static unsigned threads_named(const char *wanted)
{
    unsigned count = 0;
    DIR *dir = opendir("/proc/self/task");
    ck_assert_ptr_nonnull(dir);
    for (struct dirent *entry = NULL; (entry = readdir(dir)) != NULL;) {
        char path[sizeof entry->d_name + 32], name[16];
        snprintf(path, sizeof path, "/proc/self/task/%s/comm", entry->d_name);
        FILE *file = entry->d_name[0] != '.' ? fopen(path, "re") : NULL;
        if (file == NULL)
            continue;
        count += fscanf(file, "%15s", name) == 1 && strcmp(name, wanted) == 0;
        fclose(file);
    }
    closedir(dir);
    return count;
}

static struct scene_job scene_job(enum thread_job_priority priority,
                                  void (*run)(struct thread_job *))
{
    return (struct scene_job){.job = {.run = run, .priority = priority}};
}

static void note_letter(struct thread_job *job)
{
    struct scene_job *self = (struct scene_job *)job;
    mutex_lock(&scene.lock);
    strncat(scene.order, &self->letter, 1);
    mutex_unlock(&scene.lock);
}

/* Returns a job that appends `letter` to scene.order. */
static struct scene_job letter_job(enum thread_job_priority priority, char letter)
{
    return (struct scene_job){.job = {.run = note_letter, .priority = priority}, .letter = letter};
}

static void submit_again(struct thread_job *job)
{
    struct scene_job *self = (struct scene_job *)job;
    mutex_lock(&scene.lock);
    scene.done++;
    mutex_unlock(&scene.lock);
    if (self->resubmissions-- > 0)
        thread_pool_submit(scene.pool, job);
}

static void wait_at_gate(struct thread_job *job)
{
    mutex_lock(&scene.lock);
    scene.low_started++;
    if (++scene.low_running > scene.low_running_max)
        scene.low_running_max = scene.low_running;
    cond_broadcast(&scene.changed);
    while (!scene.gate_open)
        cond_wait(&scene.changed, &scene.lock);
    scene.low_running--;
    scene.done++;
    mutex_unlock(&scene.lock);
}

static void count_high_done(struct thread_job *job)
{
    mutex_lock(&scene.lock);
    scene.high_done++;
    cond_broadcast(&scene.changed);
    mutex_unlock(&scene.lock);
}

/* Waits until `*counter` reaches `value`. Returns false on timeout. */
static bool wait_until_locked(const unsigned *counter, unsigned value)
{
    while (*counter < value) {
        if (!cond_wait_for(&scene.changed, &scene.lock, WAIT_MS_MAX))
            return false;
    }
    return true;
}

/* A pool without workers runs one job for each step. A job appends its letter to scene.order. */
TEST(stepped_pool_runs_high_priority_first)
{
    struct thread_pool *pool = NULL;
    ck_ok(pool_new((struct pool_shape){.high = 0, .low = 0}, &pool));
    ck_assert(!thread_pool_step(pool));
    struct scene_job a = letter_job(THREAD_JOB_LOW, 'a');
    struct scene_job b = letter_job(THREAD_JOB_HIGH, 'b');
    struct scene_job c = letter_job(THREAD_JOB_LOW, 'c');
    struct scene_job d = letter_job(THREAD_JOB_HIGH, 'd');

    thread_pool_submit(pool, &a.job);
    thread_pool_submit(pool, &b.job);
    thread_pool_submit(pool, &c.job);
    thread_pool_submit(pool, &d.job);
    ck_assert_str_eq(scene.order, "");

    ck_assert(thread_pool_step(pool));
    ck_assert_str_eq(scene.order, "b");
    ck_assert(thread_pool_step(pool));
    ck_assert(thread_pool_step(pool));
    ck_assert_str_eq(scene.order, "bda");
    thread_pool_free(pool); /* runs the last job */
    ck_assert_str_eq(scene.order, "bdac");
}

TEST_EACH(job_may_submit_itself, start, thread_starts)
{
    for (size_t workers = 0; workers <= 2; workers++) {
        const struct pool_shape shape = {
            .high = workers, .low = workers, .on_demand = start->on_demand};
        ck_ok(pool_new(shape, &scene.pool));
        scene.done = 0;
        struct scene_job high = scene_job(THREAD_JOB_HIGH, submit_again);
        struct scene_job low = scene_job(THREAD_JOB_LOW, submit_again);
        high.resubmissions = low.resubmissions = 99;

        thread_pool_submit(scene.pool, &high.job);
        thread_pool_submit(scene.pool, &low.job);
        thread_pool_free(scene.pool);

        /* Both jobs have run once, and again for each resubmission. */
        ck_assert_uint_eq(scene.done, 2 * (1 + 99));
    }
}

TEST_EACH(low_priority_jobs_never_delay_high_priority_jobs, start, thread_starts)
{
    struct thread_pool *pool = NULL;
    const struct pool_shape shape = {
        .high = HIGH_WORKERS, .low = LOW_WORKERS, .on_demand = start->on_demand};
    ck_ok(pool_new(shape, &pool));
    struct scene_job low[LOW_PRIORITY_JOBS];
    struct scene_job high[3];
    for (int i = 0; i < LOW_PRIORITY_JOBS; i++) {
        low[i] = scene_job(THREAD_JOB_LOW, wait_at_gate);
        thread_pool_submit(pool, &low[i].job);
    }
    mutex_lock(&scene.lock);
    bool started = wait_until_locked(&scene.low_started, LOW_WORKERS);
    mutex_unlock(&scene.lock);
    ck_assert(started);

    /* High-priority jobs run although all low-priority workers are blocked at the gate. */
    for (int i = 0; i < 3; i++) {
        high[i] = scene_job(THREAD_JOB_HIGH, count_high_done);
        thread_pool_submit(pool, &high[i].job);
        mutex_lock(&scene.lock);
        bool passed = wait_until_locked(&scene.high_done, (unsigned)i + 1);
        mutex_unlock(&scene.lock);
        ck_assert(passed);
    }

    mutex_lock(&scene.lock);
    scene.gate_open = true;
    cond_broadcast(&scene.changed);
    mutex_unlock(&scene.lock);
    thread_pool_free(pool);
    ck_assert_uint_eq(scene.done, LOW_PRIORITY_JOBS);
    ck_assert_uint_le(scene.low_running_max, LOW_WORKERS);
}

/* The pool is freed while its workers may not even have started. That is a race, so it is
 * repeated. */
TEST_EACH(freeing_runs_queued_jobs, start, thread_starts)
{
    for (int round = 0; round < 50; round++) {
        struct thread_pool *pool = NULL;
        scene.done = 0;
        scene.gate_open = true; /* the jobs do not block */
        const struct pool_shape shape = {.high = 0, .low = 2, .on_demand = start->on_demand};
        ck_ok(pool_new(shape, &pool));
        struct scene_job jobs[LOW_PRIORITY_JOBS];
        for (int i = 0; i < LOW_PRIORITY_JOBS; i++) {
            jobs[i] = scene_job(THREAD_JOB_LOW, wait_at_gate);
            thread_pool_submit(pool, &jobs[i].job);
        }

        thread_pool_free(pool);

        ck_assert_uint_eq(scene.done, LOW_PRIORITY_JOBS);
    }
}

/* The pause usually lets the workers fall asleep. The pool must stop whether they sleep or not;
 * otherwise this test hangs. */
TEST_EACH(freeing_wakes_sleeping_workers, start, thread_starts)
{
    for (int round = 0; round < 20; round++) {
        struct thread_pool *pool = NULL;
        const struct pool_shape shape = {
            .high = HIGH_WORKERS, .low = LOW_WORKERS, .on_demand = start->on_demand};
        ck_ok(pool_new(shape, &pool));
        usleep(1000);
        thread_pool_free(pool);
    }
}

/* A job that resubmits itself with the other priority, while the pool is stopping. */
static void resubmit_with_other_priority(struct thread_job *job)
{
    struct scene_job *self = (struct scene_job *)job;
    mutex_lock(&scene.lock);
    scene.done++;
    mutex_unlock(&scene.lock);
    job->priority = job->priority == THREAD_JOB_HIGH ? THREAD_JOB_LOW : THREAD_JOB_HIGH;
    usleep(100);
    if (self->resubmissions-- > 0)
        thread_pool_submit(scene.pool, job);
}

/* The job alternates between the priorities, so the workers of one priority must not stop while
 * those of the other still run. */
TEST_EACH(freeing_waits_for_jobs_submitted_by_jobs, start, thread_starts)
{
    for (size_t workers = 0; workers <= 2; workers++) {
        for (int priority = 0; priority < THREAD_JOB_PRIORITIES; priority++) {
            const struct pool_shape shape = {
                .high = workers, .low = workers, .on_demand = start->on_demand};
            ck_ok(pool_new(shape, &scene.pool));
            scene.done = 0;
            struct scene_job job =
                scene_job((enum thread_job_priority)priority, resubmit_with_other_priority);
            job.resubmissions = 19;

            thread_pool_submit(scene.pool, &job.job);
            thread_pool_free(scene.pool);

            ck_assert_uint_eq(scene.done, 1 + 19); /* the first run and the resubmissions */
        }
    }
}

static int seen_nice[THREAD_JOB_PRIORITIES];

static void record_nice(struct thread_job *job)
{
    seen_nice[job->priority] = getpriority(PRIO_PROCESS, 0);
}

TEST_EACH(only_low_priority_workers_get_a_higher_nice_value, start, thread_starts)
{
    struct thread_pool *pool = NULL;
    const int before = getpriority(PRIO_PROCESS, 0);
    const struct pool_shape shape = {.high = 1, .low = 1, .on_demand = start->on_demand};
    ck_ok(pool_new(shape, &pool));
    struct scene_job high = scene_job(THREAD_JOB_HIGH, record_nice);
    struct scene_job low = scene_job(THREAD_JOB_LOW, record_nice);

    thread_pool_submit(pool, &high.job);
    thread_pool_submit(pool, &low.job);
    thread_pool_free(pool);

    ck_assert_int_eq(getpriority(PRIO_PROCESS, 0), before);
    ck_assert_int_eq(seen_nice[THREAD_JOB_HIGH], before);
    const int lowered = before + LOW_PRIORITY_NICE;
    ck_assert_int_eq(seen_nice[THREAD_JOB_LOW], lowered < NICE_MAX ? lowered : NICE_MAX);
}

static char seen_name[16];
static sigset_t seen_blocked;

static void record_name_and_signal_mask(struct thread_job *job)
{
    pthread_getname_np(pthread_self(), seen_name, sizeof seen_name);
    pthread_sigmask(SIG_SETMASK, NULL, &seen_blocked);
}

TEST(workers_have_a_name_and_block_signals_except_for_faults)
{
    struct thread_pool *pool = NULL;
    const struct pool_shape shape = {.high = 1, .low = 1, .name = "a-name-that-is-too-long"};
    ck_ok(pool_new(shape, &pool));

    struct scene_job job = scene_job(THREAD_JOB_HIGH, record_name_and_signal_mask);
    thread_pool_submit(pool, &job.job);
    thread_pool_free(pool);

    /* Linux keeps 15 bytes of a thread's name. SIGBUS stays unblocked, because writes through a
     * mapping handle it. */
    ck_assert_str_eq(seen_name, "a-name-that-is-");
    ck_assert_int_eq(sigismember(&seen_blocked, SIGTERM), 1);
    ck_assert_int_eq(sigismember(&seen_blocked, SIGBUS), 0);

    /* The mask of the thread that created the pool is as before. */
    sigset_t mask;
    pthread_sigmask(SIG_SETMASK, NULL, &mask);
    ck_assert_int_eq(sigismember(&mask, SIGTERM), 0);
}

TEST(on_demand_pool_starts_one_thread_and_more_only_for_jobs)
{
    enum { BLOCKING_JOBS = 2 }; /* fewer than the workers that the pool may have */
    /* New threads inherit this name, so they are counted from their start. */
    ck_assert_int_eq(pthread_setname_np(pthread_self(), "counted"), 0);
    const unsigned before = threads_named("counted");
    struct thread_pool *pool = NULL;
    const struct pool_shape shape = {.high = 3, .low = 3, .on_demand = true, .name = "counted"};
    ck_ok(pool_new(shape, &pool));
    ck_assert_uint_eq(threads_named("counted"), before + 1); /* the permanent thread */

    struct scene_job low[BLOCKING_JOBS];
    for (int i = 0; i < BLOCKING_JOBS; i++) {
        low[i] = scene_job(THREAD_JOB_LOW, wait_at_gate);
        thread_pool_submit(pool, &low[i].job);
    }
    mutex_lock(&scene.lock);
    bool started = wait_until_locked(&scene.low_started, BLOCKING_JOBS);
    scene.gate_open = true;
    cond_broadcast(&scene.changed);
    mutex_unlock(&scene.lock);

    ck_assert(started);
    ck_assert_uint_eq(threads_named("counted"), before + 1 + BLOCKING_JOBS);
    thread_pool_free(pool);
}

TEST_EACH(too_many_workers_are_rejected, start, thread_starts)
{
    struct thread_pool *pool = NULL;
    ck_status(
        pool_new((struct pool_shape){.high = SIZE_MAX, .low = 0, .on_demand = start->on_demand},
                 &pool),
        VARVE_NO_MEMORY);
    ck_status(
        pool_new((struct pool_shape){.high = 1, .low = SIZE_MAX, .on_demand = start->on_demand},
                 &pool),
        VARVE_NO_MEMORY);
    ck_assert_ptr_null(pool);
    thread_pool_free(NULL); /* is allowed */
}

static struct thread_job *last_run;

static void note_last_run(struct thread_job *job)
{
    last_run = job;
}

/* The jobs of one owner keep their order, but an owner with many jobs does not delay the others. */
TEST(owners_take_turns)
{
    static const uint64_t owners[] = {7, 7, 7, 8, 9, 8};
    /* Indexes into `owners`. The turns are 7 8 9, then 7 8, then 7. */
    static const size_t order[] = {0, 3, 4, 1, 5, 2};
    struct thread_job jobs[ARRAY_COUNT(owners)];
    struct thread_pool *pool = NULL;
    ck_assert_int_eq(thread_pool_new(&(struct thread_pool_options){"turns"}, &pool), VARVE_OK);
    for (size_t i = 0; i < ARRAY_COUNT(jobs); i++) {
        jobs[i] = (struct thread_job){.run = note_last_run, .owner = owners[i]};
        thread_pool_submit(pool, &jobs[i]);
    }

    for (size_t i = 0; i < ARRAY_COUNT(order); i++) {
        ck_assert(thread_pool_step(pool));
        ck_assert_ptr_eq(last_run, &jobs[order[i]]);
    }
    ck_assert(!thread_pool_step(pool));
    thread_pool_free(pool);
}

int main(void)
{
    return suite_run(setup, teardown);
}
