/*
 * varve-tool stress: writes, reads and scans from several threads, and compares every result with a
 * model. With --kill-every the process that has the store open is killed repeatedly, and the next
 * one must find all acknowledged writes.
 */
#include <errno.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include <varve/options.h>

#include "base/coding.h"
#include "base/hash.h"
#include "os/sync.h"
#include "os/thread_pool.h"
#include "programs/common/print_line.h"
#include "programs/tool/stress_model.h"
#include "programs/tool/tool.h"

#define KEYS_MAX 100000000u
#define SCAN_SLOTS 200u
#define MEMTABLE_BYTES ((size_t)256 << 10) /* small, so that all levels are used soon */
#define TICK_US 100000u
#define KILL_SPREAD_US 50000u
#define SCAN_WRITES 8u /* writes before an interrupted scan, and as many during it */

struct stress {
    const char *target;
    uint64_t seed, seconds, operations, kill_every_ms, keys, workers;
    uint64_t rate;     /* operations per second; 0: no limit */
    uint64_t begun_ms; /* monotonic */
    struct varve_options engine;
    struct stress_model *model;
};

struct worker {
    struct thread_job job;
    const struct stress *stress;
    struct store *store;
    struct store *scanner; /* a second handle, so that the worker can write during a scan */
    uint32_t index;
    uint32_t from, to; /* the current operation picks keys with an index in [from, to) */
    uint64_t random;
    struct buf values[STRESS_BATCH_MAX];
};

/* Sleeps until the next multiple of TICK_US, so that all threads and processes wake together. */
static void sleep_until_tick(void)
{
    sleep_us(TICK_US - monotonic_us() % TICK_US);
}

static uint64_t draw(struct worker *worker, uint64_t below)
{
    worker->random = hash_mix(worker->random + 1);
    return worker->random % below;
}

/* Draws one of the worker's own slots. */
static uint32_t draw_slot(struct worker *worker)
{
    const struct stress_model *model = worker->stress->model;
    uint32_t slot = worker->from + (uint32_t)draw(worker, worker->to - worker->from);
    slot = slot - slot % model->workers + worker->index;
    return slot < model->keys ? slot : slot - model->workers;
}

static void fail_store(struct worker *worker, const char *what)
{
    stress_fail(worker->stress->model, "%s: %s", what, store_failure(worker->store)->text);
}

/* Draws a slot and adds a put or delete of it to the batch and to the model's pending write. Does
 * nothing if the slot is already in the batch. */
static void add_op(struct worker *worker, struct varve_client_op *ops,
                   char keys[][STRESS_KEY_BYTES], uint32_t *count)
{
    struct stress_model *model = worker->stress->model;
    uint32_t slot = draw_slot(worker), at = *count;
    for (uint32_t i = 0; i < at; i++)
        if (model->pending[worker->index].slots[i] == slot)
            return;
    struct stress_slot *state = &model->slots[slot];
    bool deletes = draw(worker, 5) == 0;
    state->written++;
    state->next = deletes ? 0 : state->written;
    if (!deletes && stress_value(model, slot, state->next, &worker->values[at]) != VARVE_OK)
        stress_fail(model, "out of memory");
    ops[at] = (struct varve_client_op){
        .kind = deletes ? VARVE_CLIENT_DELETE : VARVE_CLIENT_PUT,
        .key = stress_key(model, slot, keys[at]),
        .value = deletes ? (struct varve_slice){0} : buf_slice(&worker->values[at]),
    };
    model->pending[worker->index].slots[at] = slot;
    model->pending[worker->index].count = ++*count;
}

static void run_write(struct worker *worker)
{
    struct stress_model *model = worker->stress->model;
    struct varve_client_op ops[STRESS_BATCH_MAX];
    char keys[STRESS_BATCH_MAX][STRESS_KEY_BYTES];
    uint32_t count = 0;
    uint64_t wanted = draw(worker, 4) == 0 ? 1 + draw(worker, STRESS_BATCH_MAX) : 1;
    for (uint64_t i = 0; i < wanted; i++)
        add_op(worker, ops, keys, &count);
    enum varve_client_sync sync =
        draw(worker, 8) == 0 ? VARVE_CLIENT_SYNC_ON : VARVE_CLIENT_SYNC_OFF;
    enum varve_status status = STORE_CALL(worker->store, batch, ops, count, sync, NULL);
    if (status != VARVE_OK) {
        fail_store(worker, "a write failed");
        return;
    }
    for (uint32_t i = 0; i < count; i++) {
        struct stress_slot *state = &model->slots[model->pending[worker->index].slots[i]];
        state->current = state->next;
    }
    model->pending[worker->index].count = 0;
}

static void run_get(struct worker *worker)
{
    struct stress_model *model = worker->stress->model;
    struct varve_slice value = {0};
    char key[STRESS_KEY_BYTES];
    uint32_t slot = draw_slot(worker), version = model->slots[slot].current;
    enum varve_status status =
        STORE_CALL(worker->store, get, stress_key(model, slot, key), &value, NULL);
    if (status != VARVE_OK && status != VARVE_NOT_FOUND) {
        fail_store(worker, "a get failed");
        return;
    }
    if (version != 0 && stress_value(model, slot, version, &worker->values[0]) != VARVE_OK)
        stress_fail(model, "out of memory");
    else if ((status == VARVE_OK) != (version != 0) ||
             (version != 0 && varve_slice_compare(value, buf_slice(&worker->values[0])) != 0))
        stress_fail(model, "a get of key %u returned %s; expected version %u (0: absent)", slot,
                    status == VARVE_OK ? "another value" : "nothing", version);
    atomic_fetch_add(&model->checks, 1);
}

/*
 * Increments the shared counter with a conditional write. If several workers have read the same
 * revision, only one may succeed.
 */
static void run_increment(struct worker *worker)
{
    struct stress_model *model = worker->stress->model;
    struct varve_client_write how = {.sync = VARVE_CLIENT_SYNC_OFF};
    char key[STRESS_KEY_BYTES];
    uint8_t value[sizeof(uint64_t)];
    fixed64_encode(value, stress_check_counter(model, worker->store, &how.if_revision) + 1);
    how.if_absent = how.if_revision == 0;
    enum varve_status status = STORE_CALL(worker->store, put, stress_key(model, model->keys, key),
                                          varve_slice_of(value, sizeof value), &how, NULL);
    if (status == VARVE_OK)
        atomic_fetch_add(&model->increments, 1);
    else if (status != VARVE_CONFLICT)
        fail_store(worker, "a conditional write failed");
}

/* Overwrites keys that an open scan has yet to return. The flush must keep their old versions. */
static void overwrite_and_flush(void *context)
{
    struct worker *worker = context;
    for (unsigned i = 0; i < SCAN_WRITES; i++)
        run_write(worker);
    if (STORE_CALL(worker->store, flush) != VARVE_OK)
        fail_store(worker, "a flush failed");
}

static void run_scan(struct worker *worker, bool is_interrupted)
{
    struct stress_model *model = worker->stress->model;
    worker->from = (uint32_t)draw(worker, model->keys);
    worker->to = model->keys - worker->from > SCAN_SLOTS ? worker->from + SCAN_SLOTS : model->keys;
    const struct stress_scan scan = {
        .from = worker->from,
        .to = worker->to,
        .worker = worker->index,
        .reverse = draw(worker, 3) == 0,
        .interrupt = is_interrupted ? overwrite_and_flush : NULL,
        .context = worker,
    };
    for (unsigned i = 0; is_interrupted && i < SCAN_WRITES; i++)
        run_write(worker);
    stress_check_range(model, worker->scanner, &scan);
}

/* Returns whether the workers must pause because this second's quota of operations is used up. The
 * quota is spent in one burst, so that the workers run concurrently even at a low rate. */
static bool is_ahead_of_rate(const struct stress *stress)
{
    return stress->rate != 0 && !atomic_load(&stress->model->kill_is_near) &&
           atomic_load(&stress->model->operations) / stress->rate >
               (monotonic_ms() - stress->begun_ms) / 1000;
}

static void run_worker(struct thread_job *job)
{
    struct worker *worker = (struct worker *)(void *)job;
    struct stress_model *model = worker->stress->model;
    while (!atomic_load(&model->stop_requested)) {
        if (is_ahead_of_rate(worker->stress)) {
            sleep_until_tick();
            continue;
        }
        worker->from = 0;
        worker->to = model->keys;
        uint64_t kind = draw(worker, 1000);
        if (kind < 500)
            run_write(worker);
        else if (kind < 930)
            run_get(worker);
        else if (kind < 980)
            run_increment(worker);
        else
            run_scan(worker, kind == 999);
        uint64_t done = atomic_fetch_add(&model->operations, 1) + 1;
        if (worker->stress->operations != 0 && done >= worker->stress->operations)
            atomic_store(&model->stop_requested, true);
    }
}

/* Runs all workers until model->stops is set. */
static void run_workers(const struct stress *stress, struct store *store)
{
    const struct thread_pool_options options = {.name = "stress",
                                                .high_priority_workers = stress->workers};
    struct worker *workers = calloc(stress->workers, sizeof *workers);
    struct thread_pool *pool = NULL;
    if (workers == NULL || thread_pool_new(&options, &pool) != VARVE_OK) {
        free(workers);
        stress_fail(stress->model, "cannot start threads");
        return;
    }

    for (uint32_t i = 0; i < stress->workers; i++) {
        /* Mix the operation count into the seed, so that a restarted process does not repeat the
         * random numbers of the previous one. */
        uint64_t begun = atomic_load(&stress->model->operations);
        workers[i] = (struct worker){
            .job = {.run = run_worker},
            .stress = stress,
            .index = i,
            .random = hash_mix(stress->seed + hash_mix(begun + i)),
        };
        if (store_share(store, &workers[i].store) == VARVE_OK &&
            store_share(store, &workers[i].scanner) == VARVE_OK)
            thread_pool_submit(pool, &workers[i].job);
        else
            stress_fail(stress->model, "out of memory");
    }

    thread_pool_free(pool); /* waits for the workers */
    for (uint32_t i = 0; i < stress->workers; i++) {
        if (workers[i].store != NULL)
            (void)store_close(workers[i].store); /* `store` stays open */
        if (workers[i].scanner != NULL)
            (void)store_close(workers[i].scanner);
        for (size_t v = 0; v < STRESS_BATCH_MAX; v++)
            buf_deinit(&workers[i].values[v]);
    }
    free(workers);
}

/* Runs in the child process: opens the store, checks what the previous process has left, runs the
 * workers, and checks all keys again. */
static void run_process(const struct stress *stress)
{
    struct stress_model *model = stress->model;
    struct varve_error error = {0};
    struct store *store = NULL;
    const struct varve_client_options server = {.url = stress->target, .retry = true};
    if (store_open(&server, stress->engine, &store, &error) != VARVE_OK) {
        stress_fail(model, "%s%s%s", error.path, error.path[0] != '\0' ? ": " : "", error.text);
        return;
    }
    stress_resolve(model, store);
    struct stress_scan all = {.to = model->keys, .worker = STRESS_ALL};
    stress_check_range(model, store, &all);
    if (!atomic_load(&model->has_failed))
        run_workers(stress, store);
    all.reverse = true;
    if (!atomic_load(&model->has_failed))
        stress_check_range(model, store, &all);
    enum varve_status status = store_close(store);
    if (status != VARVE_OK)
        stress_fail(model, "closing the store failed: %s", varve_status_text(status));
}

static pid_t start_process(const struct stress *stress)
{
    pid_t parent = getpid(), child = fork();
    if (child != 0)
        return child;
    if (prctl(PR_SET_PDEATHSIG, SIGKILL) == 0 && getppid() == parent)
        run_process(stress);
    _exit(0);
}

static void check_exit(struct stress_model *model, int status)
{
    if (!WIFEXITED(status))
        stress_fail(model, "the store process was killed by signal %d", WTERMSIG(status));
    else if (WEXITSTATUS(status) != 0)
        stress_fail(model, "the store process exited with status %d", WEXITSTATUS(status));
}

/* Waits until the process ends or `until_ms` is reached. Returns whether it has ended. */
static bool wait_process(const struct stress *stress, pid_t child, uint64_t until_ms)
{
    struct stress_model *model = stress->model;
    int status = 0;
    while (waitpid(child, &status, WNOHANG) == 0) {
        if (monotonic_ms() >= until_ms)
            return false;
        sleep_us(TICK_US);
        if (isatty(STDERR_FILENO) == 1)
            fprintf(stderr, "\r%" PRIu64 " operations, %" PRIu64 " values checked ",
                    atomic_load(&model->operations), atomic_load(&model->checks));
    }
    check_exit(model, status);
    return true;
}

/* Kills the process while its workers run at full speed. */
static void kill_process(const struct stress *stress, pid_t child)
{
    int status = 0;
    atomic_store(&stress->model->kill_is_near, true);
    if (stress->rate != 0) {
        sleep_until_tick();
        sleep_us(hash_mix(monotonic_ms()) % KILL_SPREAD_US);
    }
    kill(child, SIGKILL);
    waitpid(child, &status, 0);
    atomic_store(&stress->model->kill_is_near, false);
    if (!WIFSIGNALED(status) || WTERMSIG(status) != SIGKILL)
        check_exit(stress->model, status);
}

/* Runs the test in a child process, which --kill-every repeatedly kills and restarts. Returns the
 * number of kills. */
static uint64_t run_all_processes(const struct stress *stress)
{
    uint64_t end_ms = monotonic_ms() + stress->seconds * 1000, kills = 0;
    bool has_ended = false;
    while (!has_ended) {
        uint64_t until_ms = monotonic_ms() + stress->kill_every_ms;
        bool is_last = stress->kill_every_ms == 0 || until_ms >= end_ms;
        pid_t child = start_process(stress);
        if (child < 0) {
            stress_fail(stress->model, "cannot start a process: %s", strerror(errno));
            return kills;
        }
        has_ended = wait_process(stress, child, is_last ? end_ms : until_ms);
        if (!has_ended && is_last) {
            atomic_store(&stress->model->stop_requested, true);
            has_ended = wait_process(stress, child, UINT64_MAX);
        } else if (!has_ended) {
            kill_process(stress, child);
            kills++;
        }
    }
    return kills;
}

static int run_stress(struct stress *stress)
{
    if (stress_model_new(stress->seed, (uint32_t)stress->keys, (uint32_t)stress->workers,
                         &stress->model) != VARVE_OK)
        return tool_fail("cannot start", VARVE_NO_MEMORY,
                         &(struct varve_error){.offset = STATUS_NO_OFFSET});
    struct stress_model *model = stress->model;
    stress->begun_ms = monotonic_ms();
    uint64_t kills = run_all_processes(stress);
    bool has_failed = atomic_load(&model->has_failed);
    if (isatty(STDERR_FILENO) == 1)
        fputc('\n', stderr);
    if (has_failed)
        print_line(stdout, "FAILED: %s", model->failure);
    printf("%s: %" PRIu64 " operations, %" PRIu64 " values checked, %" PRIu64
           " kills in %.1f s, seed %" PRIu64 "\n",
           has_failed ? "wrong" : "right", model->operations, model->checks, kills,
           (double)(monotonic_ms() - stress->begun_ms) / 1000, stress->seed);
    stress_model_free(model);
    return has_failed ? TOOL_DAMAGED : TOOL_OK;
}

enum { SECONDS, OPERATIONS, KEYS, THREADS, RATE, KILL_EVERY, SEED, LEVELED };
static const struct flag flags[] = {
    [SECONDS] = {"seconds", FLAG_COUNT, "N", "run this long", 1, UINT32_MAX, "10"},
    [OPERATIONS] = {"operations", FLAG_COUNT, "N", "run this many operations instead", 1},
    [KEYS] = {"keys", FLAG_COUNT, "N", "number of keys", STRESS_WORKERS_MAX, KEYS_MAX, "20000"},
    [THREADS] = {"threads", FLAG_COUNT, "N", "number of threads", 1, STRESS_WORKERS_MAX, "4"},
    [RATE] = {"rate", FLAG_COUNT, "N", "operations per second", 1, UINT32_MAX},
    [KILL_EVERY] = {"kill_every", FLAG_DURATION, "TIME", "kill the store's process", 1, UINT32_MAX},
    [SEED] = {"seed", FLAG_COUNT, "N", "take the keys and values of an earlier run"},
    [LEVELED] = {"leveled", FLAG_SWITCH, NULL, "use leveled compaction"},
};

static int run(char **operands, const struct flag_value *values)
{
    const bool is_counted = values[OPERATIONS].given && !values[SECONDS].given;
    struct stress stress = {
        .target = operands[0],
        .seed = values[SEED].given ? values[SEED].number
                                   : hash_mix(monotonic_us()) >> 32, /* short to type */
        .seconds = is_counted ? UINT32_MAX : values[SECONDS].number,
        .operations = values[OPERATIONS].number,
        .kill_every_ms = values[KILL_EVERY].number,
        .keys = values[KEYS].number,
        .workers = values[THREADS].number,
        .rate = values[RATE].number,
    };
    varve_options_init(&stress.engine);
    stress.engine.memtable_bytes = MEMTABLE_BYTES;
    if (values[LEVELED].given)
        stress.engine.compaction = VARVE_COMPACTION_LEVELED;
    if (stress.kill_every_ms != 0 && strstr(stress.target, "://") != NULL)
        return tool_refuse(
            &tool_stress,
            "--kill-every needs a directory, because it kills the process that has the store open");
    return run_stress(&stress);
}

const struct tool_command tool_stress = {
    .name = "stress",
    .arguments = "STORE-OR-URL",
    .summary = "put load on a store and check every result",
    .operand_count = 1,
    .flags = flags,
    .flag_count = ARRAY_COUNT(flags),
    .run = run,
};
