/* Each priority has its own workers, and no submitted job is lost. */
#include <dirent.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/resource.h>
#include <unistd.h>

#include "must.h"
#include "os/sync.h"
#include "os/thread_pool.h"
#include "suite.h"

#define WAIT_MS_MAX 20000 /* a longer wait counts as a failure */
#define HIGH_WORKERS 1
#define LOW_WORKERS 2
#define LOW_PRIORITY_JOBS 8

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
    struct scene *scene;
    char letter;
    unsigned again;
};

static struct scene scene;
static bool on_demand; /* whether the pool of this test starts its threads on demand */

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

static enum varve_status pool_new(size_t high, size_t low, const char *name,
                                  struct thread_pool **ret_pool)
{
    const struct thread_pool_options options = {.name = name,
                                                .high_priority_workers = high,
                                                .low_priority_workers = low,
                                                .low_priority_nice = 5,
                                                .on_demand = on_demand};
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
                                  void (*run)(struct thread_job *), char letter)
{
    return (struct scene_job){
        .job = {.run = run, .priority = priority}, .scene = &scene, .letter = letter};
}

static void note_letter(struct thread_job *job)
{
    struct scene_job *self = (struct scene_job *)job;
    mutex_lock(&scene.lock);
    strncat(scene.order, &self->letter, 1);
    mutex_unlock(&scene.lock);
}

static void submit_again(struct thread_job *job)
{
    struct scene_job *self = (struct scene_job *)job;
    mutex_lock(&scene.lock);
    scene.done++;
    mutex_unlock(&scene.lock);
    if (self->again-- > 0)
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

static void high_priority_runs(struct thread_job *job)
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

TEST(stepped_pool_runs_high_priority_first)
{
    on_demand = false;
    struct thread_pool *pool = NULL;
    ck_assert_int_eq(pool_new(0, 0, "test", &pool), VARVE_OK);
    ck_assert(!thread_pool_step(pool));
    struct scene_job a = scene_job(THREAD_JOB_LOW, note_letter, 'a');
    struct scene_job b = scene_job(THREAD_JOB_HIGH, note_letter, 'b');
    struct scene_job c = scene_job(THREAD_JOB_LOW, note_letter, 'c');
    struct scene_job d = scene_job(THREAD_JOB_HIGH, note_letter, 'd');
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

TEST_LOOP(job_may_submit_itself, 0, 2)
{
    on_demand = _i == 1;
    for (size_t workers = 0; workers <= 2; workers++) {
        ck_assert_int_eq(pool_new(workers, workers, "test", &scene.pool), VARVE_OK);
        scene.done = 0;
        struct scene_job high = scene_job(THREAD_JOB_HIGH, submit_again, 'u');
        struct scene_job low = scene_job(THREAD_JOB_LOW, submit_again, 'p');
        high.again = low.again = 99;
        thread_pool_submit(scene.pool, &high.job);
        thread_pool_submit(scene.pool, &low.job);
        thread_pool_free(scene.pool);
        ck_assert_uint_eq(scene.done, 200);
    }
}

TEST_LOOP(low_priority_jobs_never_delay_high_priority_jobs, 0, 2)
{
    on_demand = _i == 1;
    struct thread_pool *pool = NULL;
    ck_assert_int_eq(pool_new(HIGH_WORKERS, LOW_WORKERS, "test", &pool), VARVE_OK);
    struct scene_job low[LOW_PRIORITY_JOBS];
    struct scene_job high[3];
    for (int i = 0; i < LOW_PRIORITY_JOBS; i++) {
        low[i] = scene_job(THREAD_JOB_LOW, wait_at_gate, 'p');
        thread_pool_submit(pool, &low[i].job);
    }
    mutex_lock(&scene.lock);
    bool started = wait_until_locked(&scene.low_started, LOW_WORKERS);
    mutex_unlock(&scene.lock);
    ck_assert(started);
    /* High-priority jobs run although all low-priority workers are blocked at the gate. */
    for (int i = 0; i < 3; i++) {
        high[i] = scene_job(THREAD_JOB_HIGH, high_priority_runs, 'u');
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

TEST_LOOP(freeing_runs_queued_jobs, 0, 2)
{
    on_demand = _i == 1;
    for (int round = 0; round < 50; round++) {
        struct thread_pool *pool = NULL;
        scene.done = 0;
        scene.gate_open = true;
        ck_assert_int_eq(pool_new(0, 2, "test", &pool), VARVE_OK);
        struct scene_job jobs[LOW_PRIORITY_JOBS];
        for (int i = 0; i < LOW_PRIORITY_JOBS; i++) {
            jobs[i] = scene_job(THREAD_JOB_LOW, wait_at_gate, 'p');
            thread_pool_submit(pool, &jobs[i].job);
        }
        thread_pool_free(pool);
        ck_assert_uint_eq(scene.done, LOW_PRIORITY_JOBS);
    }
}

/* The pause usually lets the workers fall asleep. The pool must stop whether they sleep or not. */
TEST_LOOP(freeing_wakes_sleeping_workers, 0, 2)
{
    on_demand = _i == 1;
    for (int round = 0; round < 20; round++) {
        struct thread_pool *pool = NULL;
        ck_assert_int_eq(pool_new(HIGH_WORKERS, LOW_WORKERS, "test", &pool), VARVE_OK);
        usleep(1000);
        thread_pool_free(pool);
    }
}

/* A job that resubmits itself with the other priority, while the pool is stopping. */
static void submit_other(struct thread_job *job)
{
    struct scene_job *self = (struct scene_job *)job;
    mutex_lock(&scene.lock);
    scene.done++;
    mutex_unlock(&scene.lock);
    job->priority = job->priority == THREAD_JOB_HIGH ? THREAD_JOB_LOW : THREAD_JOB_HIGH;
    usleep(100);
    if (self->again-- > 0)
        thread_pool_submit(scene.pool, job);
}

TEST_LOOP(freeing_waits_for_jobs_submitted_by_jobs, 0, 2)
{
    on_demand = _i == 1;
    for (size_t workers = 0; workers <= 2; workers++) {
        for (int priority = 0; priority < THREAD_JOB_PRIORITIES; priority++) {
            ck_assert_int_eq(pool_new(workers, workers, "test", &scene.pool), VARVE_OK);
            scene.done = 0;
            struct scene_job job = scene_job((enum thread_job_priority)priority, submit_other, 'o');
            job.again = 19;
            thread_pool_submit(scene.pool, &job.job);
            thread_pool_free(scene.pool);
            ck_assert_uint_eq(scene.done, 20);
        }
    }
}

static int seen_priority[THREAD_JOB_PRIORITIES];

static void look_at_priority(struct thread_job *job)
{
    seen_priority[job->priority] = getpriority(PRIO_PROCESS, 0);
}

TEST_LOOP(low_priority_is_set, 0, 2)
{
    on_demand = _i == 1;
    struct thread_pool *pool = NULL;
    const int before = getpriority(PRIO_PROCESS, 0);
    ck_assert_int_eq(pool_new(1, 1, "test", &pool), VARVE_OK);
    struct scene_job high = scene_job(THREAD_JOB_HIGH, look_at_priority, 'u');
    struct scene_job low = scene_job(THREAD_JOB_LOW, look_at_priority, 'p');
    thread_pool_submit(pool, &high.job);
    thread_pool_submit(pool, &low.job);
    thread_pool_free(pool);
    ck_assert_int_eq(getpriority(PRIO_PROCESS, 0), before);
    ck_assert_int_eq(seen_priority[THREAD_JOB_HIGH], before);
    ck_assert_int_eq(seen_priority[THREAD_JOB_LOW], before + 5 < 19 ? before + 5 : 19);
}

static char seen_name[16];
static sigset_t seen_blocked;

static void look_at_thread(struct thread_job *job)
{
    pthread_getname_np(pthread_self(), seen_name, sizeof seen_name);
    pthread_sigmask(SIG_SETMASK, NULL, &seen_blocked);
}

TEST(workers_have_a_name_and_take_no_signals)
{
    struct thread_pool *pool = NULL;
    ck_assert_int_eq(pool_new(1, 1, "a-name-that-is-too-long", &pool), VARVE_OK);
    struct scene_job job = scene_job(THREAD_JOB_HIGH, look_at_thread, 'l');
    thread_pool_submit(pool, &job.job);
    thread_pool_free(pool);
    ck_assert_str_eq(seen_name, "a-name-that-is-");
    ck_assert_int_eq(sigismember(&seen_blocked, SIGTERM), 1);
    ck_assert_int_eq(sigismember(&seen_blocked, SIGBUS), 0);
    sigset_t mask;
    pthread_sigmask(SIG_SETMASK, NULL, &mask);
    ck_assert_int_eq(sigismember(&mask, SIGTERM), 0);
}

TEST(threads_start_for_their_jobs)
{
    on_demand = true;
    /* New threads inherit this name, so they are counted from their start. */
    ck_assert_int_eq(pthread_setname_np(pthread_self(), "counted"), 0);
    const unsigned before = threads_named("counted");
    struct thread_pool *pool = NULL;
    ck_assert_int_eq(pool_new(3, 3, "counted", &pool), VARVE_OK);
    ck_assert_uint_eq(threads_named("counted"), before + 1);
    struct scene_job low[LOW_WORKERS];
    for (int i = 0; i < LOW_WORKERS; i++) {
        low[i] = scene_job(THREAD_JOB_LOW, wait_at_gate, 'p');
        thread_pool_submit(pool, &low[i].job);
    }
    mutex_lock(&scene.lock);
    bool started = wait_until_locked(&scene.low_started, LOW_WORKERS);
    scene.gate_open = true;
    cond_broadcast(&scene.changed);
    mutex_unlock(&scene.lock);
    ck_assert(started);
    ck_assert_uint_eq(threads_named("counted"), before + 1 + LOW_WORKERS);
    thread_pool_free(pool);
}

TEST(too_many_workers_are_rejected)
{
    struct thread_pool *pool = NULL;
    ck_assert_int_eq(pool_new(SIZE_MAX, 0, "test", &pool), VARVE_NO_MEMORY);
    ck_assert_int_eq(pool_new(1, SIZE_MAX, "test", &pool), VARVE_NO_MEMORY);
    ck_assert_ptr_null(pool);
    thread_pool_free(NULL);
}

int main(void)
{
    return suite_run(setup, teardown);
}

static struct thread_job *last_run;

static void note_last_run(struct thread_job *job)
{
    last_run = job;
}

TEST(owners_take_turns)
{
    static const uint64_t owners[] = {7, 7, 7, 8, 9, 8};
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
