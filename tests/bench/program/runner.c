/*
 * All threads are started first and wait at a barrier; the clock starts when it opens. The last of
 * the measured threads to finish stops the clock and then stops the background thread if there is
 * one.
 */
#include "runner.h"

#include <stdlib.h>

#include "os/mutex.h"
#include "os/thread_pool.h"
#include "process.h"
#include "workload.h"

#define NS_PER_MS 1000000u

static_assert(OPTIONS_THREADS_MAX <= FLOW_LANES, "each thread needs a lane of its own");

/* Two streams of random numbers per thread: one for keys, one for values. */
#define STREAMS_PER_THREAD 2u
#define STREAMS_PER_STEP (STREAMS_PER_THREAD * (OPTIONS_THREADS_MAX + 1))

struct runner {
    struct {
        struct mutex lock;
        struct cond opened;
        bool is_open;
    } gate;
    atomic_uint_fast64_t running; /* measured threads still running */
    atomic_bool done;
    uint64_t begin_ns, end_ns;
    struct flow *flow;
    struct zipfian zipfian; /* only for YCSB workloads */
    size_t count;
    struct member *members;
};

struct member {
    struct thread_job job; /* must be the first field: the job is cast to struct member */
    struct runner *runner;
    task_fn run;
    bool measured;
    enum varve_status status;
    struct task task;
};

static void gate_wait(struct runner *runner)
{
    mutex_lock(&runner->gate.lock);
    while (!runner->gate.is_open)
        cond_wait(&runner->gate.opened, &runner->gate.lock);
    mutex_unlock(&runner->gate.lock);
}

static void gate_open(struct runner *runner)
{
    mutex_lock(&runner->gate.lock);
    runner->begin_ns = process_now_ns();
    flow_begin(runner->flow, runner->begin_ns);
    runner->gate.is_open = true;
    cond_broadcast(&runner->gate.opened);
    mutex_unlock(&runner->gate.lock);
}

static void member_run(struct thread_job *job)
{
    struct member *member = (struct member *)job;
    gate_wait(member->runner);
    pace_begin(&member->task.pace, member->runner->begin_ns);
    member->status = member->run(&member->task);
    if (member->measured && atomic_fetch_sub(&member->runner->running, 1) == 1) {
        member->runner->end_ns = process_now_ns();
        atomic_store(&member->runner->done, true);
    }
}

/* Returns the random generator that selects a thread's keys, in its initial state. */
static struct random numbers_of(const struct run_config *config, size_t index)
{
    return random_make(config->options->seed,
                       config->step * STREAMS_PER_STEP + index * STREAMS_PER_THREAD);
}

/* Returns the pace of one thread, with its share of `ops`. --rate and --duration apply only to
 * random workloads; --duration replaces the limit on operations. */
static struct pace pace_of(const struct run_config *config, const struct task *task, uint64_t ops)
{
    const struct bench_options *options = config->options;
    struct pace pace = {
        .count = ops / task->threads + (task->index < ops % task->threads),
        .threads = task->threads,
        .index = task->index,
    };
    if (!workload_is_random(config->workload))
        return pace;
    pace.rate = options->rate;
    if (options->duration_ms != 0) {
        pace.duration_ns = options->duration_ms * NS_PER_MS;
        pace.count = UINT64_MAX;
    }
    return pace;
}

static enum varve_status member_init(struct member *member, struct runner *runner,
                                     const struct run_config *config, size_t index)
{
    const struct bench_options *options = config->options;
    const struct workload_counts counts = {
        .keys = options->num,
        .writes = options->writes,
        .reads = options->reads,
    };
    uint64_t ops = workload_ops(config->workload, &counts);
    uint64_t threads = runner->running;
    member->job = (struct thread_job){.run = member_run, .priority = THREAD_JOB_HIGH};
    member->runner = runner;
    member->measured = index < threads;
    member->run = member->measured ? config->workload->run : config->workload->run_beside;
    struct task *task = &member->task;
    task->workload = config->workload;
    task->engine = options->engine;
    task->store = config->store;
    task->keys = config->keys;
    task->sums = config->sums;
    task->order = config->order;
    task->zipfian = &runner->zipfian;
    task->index = index;
    task->threads = threads;
    task->flow = config->flow;
    task->path = config->path;
    task->scan_keys = options->scan_keys;
    task->verify = options->verify;
    task->sync = options->sync || config->workload->sync;
    if (member->measured) {
        task->first = ops / threads * index + (index < ops % threads ? index : ops % threads);
        task->pace = pace_of(config, task, ops);
    }
    task->numbers = numbers_of(config, index);
    task->measured_done = &runner->done;
    struct random values = random_make(options->seed, config->step * STREAMS_PER_STEP +
                                                          index * STREAMS_PER_THREAD + 1);
    return generator_init(&task->generator, config->pool, config->key_format, options->value_bytes,
                          values);
}

/* Records the keys that a fill workload has written. Replays the random sequence after the run, to
 * keep this bookkeeping out of the measured time. */
static void record_filled_keys(const struct run_config *config, struct task *task, size_t index)
{
    if (config->workload->choose == NULL)
        return;
    task->numbers = numbers_of(config, index);
    for (uint64_t i = 0; i < task->ops && config->keys->count < config->keys->num; i++)
        key_set_add(config->keys, config->workload->choose(task, i));
}

/* Records the keys that a YCSB workload has inserted. */
static enum varve_status record_inserted_keys(const struct run_config *config,
                                              const struct runner *runner)
{
    uint64_t first = config->keys->num, num = first;
    for (size_t i = 0; i < runner->count; i++) {
        const struct task *task = &runner->members[i].task;
        if (task->inserted != 0 && ycsb_inserted_number(task, first, task->inserted - 1) >= num)
            num = ycsb_inserted_number(task, first, task->inserted - 1) + 1;
    }
    if (num == first)
        return VARVE_OK;
    enum varve_status status = key_set_grow(config->keys, num);
    for (size_t i = 0; status == VARVE_OK && i < runner->count; i++) {
        const struct task *task = &runner->members[i].task;
        for (uint64_t k = 0; k < task->inserted; k++)
            key_set_add(config->keys, ycsb_inserted_number(task, first, k));
    }
    return status;
}

/* Records the keys that a delete workload has removed, by replaying its random sequence. The draws
 * depend on the key set, so the set is changed only after the last draw. */
static enum varve_status record_deleted_keys(const struct run_config *config,
                                             const struct runner *runner)
{
    struct key_set removed = {0};
    enum varve_status status = key_set_init(&removed, config->keys->num);
    if (status != VARVE_OK)
        return status;
    for (size_t i = 0; i < runner->count; i++) {
        struct random numbers = numbers_of(config, i);
        for (uint64_t op = 0; op < runner->members[i].task.ops; op++)
            key_set_add(&removed, key_set_draw(config->keys, &numbers));
    }
    key_set_remove_all(config->keys, &removed);
    key_set_deinit(&removed);
    return VARVE_OK;
}

static enum varve_status runner_finish(struct runner *runner, const struct run_config *config,
                                       struct run_result *ret_result, struct varve_error *ret_error)
{
    for (size_t i = 0; i < runner->count; i++) {
        if (runner->members[i].status != VARVE_OK) {
            *ret_error = runner->members[i].task.error;
            return runner->members[i].status;
        }
    }
    for (size_t i = 0; i < runner->count; i++) {
        struct task *task = &runner->members[i].task;
        ret_result->threads += runner->members[i].measured;
        ret_result->ops += task->ops;
        ret_result->user_bytes += task->user_bytes;
        ret_result->puts += task->puts;
        ret_result->put_bytes += task->put_bytes;
        histogram_merge(&ret_result->times_ns, &task->times_ns);
        record_filled_keys(config, task, i);
    }
    ret_result->seconds = (double)(runner->end_ns - runner->begin_ns) / 1e9;
    if ((config->workload->mix != NULL && record_inserted_keys(config, runner) != VARVE_OK) ||
        (config->workload->removes && record_deleted_keys(config, runner) != VARVE_OK))
        return error_no_memory(ret_error);
    return VARVE_OK;
}

enum varve_status runner_run(const struct run_config *config, struct run_result *ret_result,
                             struct varve_error *ret_error)
{
    if (config->workload->needs_keys && config->keys->count == 0)
        return error_set(ret_error, VARVE_NOT_FOUND, "%s: no key is left in the store",
                         config->workload->name);
    struct runner runner = {.flow = config->flow};
    struct thread_pool *pool = NULL;
    mutex_init(&runner.gate.lock);
    cond_init(&runner.gate.opened);
    atomic_init(&runner.running,
                config->workload->extent == WORKLOAD_ONE ? 1 : config->options->threads);
    runner.count = runner.running + (config->workload->run_beside != NULL);
    runner.members = calloc(runner.count, sizeof *runner.members);
    if (config->workload->mix != NULL)
        runner.zipfian = zipfian_make(config->keys->num);
    enum varve_status status = runner.members != NULL ? VARVE_OK : status_raise(VARVE_NO_MEMORY);
    for (size_t i = 0; status == VARVE_OK && i < runner.count; i++)
        status = member_init(&runner.members[i], &runner, config, i);
    if (status == VARVE_OK)
        status = thread_pool_new(
            &(struct thread_pool_options){.name = "bench", .high_priority_workers = runner.count},
            &pool);
    if (status != VARVE_OK) {
        status = error_set(ret_error, status, "%s: cannot start: %s", config->workload->name,
                           status_reason(status));
        goto out;
    }
    for (size_t i = 0; i < runner.count; i++)
        thread_pool_submit(pool, &runner.members[i].job);
    gate_open(&runner);
    thread_pool_free(pool);
    status = runner_finish(&runner, config, ret_result, ret_error);
out:
    for (size_t i = 0; runner.members != NULL && i < runner.count; i++)
        generator_deinit(&runner.members[i].task.generator);
    free(runner.members);
    cond_deinit(&runner.gate.opened);
    mutex_deinit(&runner.gate.lock);
    return status;
}
