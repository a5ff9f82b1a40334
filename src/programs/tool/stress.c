/*
 * varve-tool stress: writes, reads and scans from several threads, and compares every result with a
 * model. With --kill-every the process that has the store open is killed repeatedly, and the next
 * one must find all acknowledged writes.
 */
#include <assert.h>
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
#include "base/minmax.h"
#include "os/clock.h"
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

struct stress_worker {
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

static uint64_t random_below(struct stress_worker *worker, uint64_t bound)
{
    worker->random = hash_mix(worker->random + 1);
    return worker->random % bound;
}

/* Returns a random slot (the number of a key) that belongs to this worker, in or next to its
 * current range. */
static uint32_t random_own_slot(struct stress_worker *worker)
{
    const struct stress_model *model = worker->stress->model;
    uint32_t slot = worker->from + (uint32_t)random_below(worker, worker->to - worker->from);

    /* Worker i owns the slots whose number is i modulo the number of workers. */
    slot = slot - slot % model->workers + worker->index;
    return slot < model->keys ? slot : slot - model->workers;
}

static void fail_store(struct stress_worker *worker, const char *what)
{
    stress_fail(worker->stress->model, "%s: %s", what, store_failure(worker->store)->text);
}

/* Adds a put or a delete of a random key to the batch `ops`, which has `*count` operations, and
 * stores the key's text in `keys`. Also records it in the model as pending, so that it is known
 * after a kill. Does nothing if the batch has that key already. */
static void add_op(struct stress_worker *worker, struct varve_client_op *ops,
                   char keys[][STRESS_KEY_BYTES], uint32_t *count)
{
    struct stress_model *model = worker->stress->model;
    uint32_t slot = random_own_slot(worker), at = *count;
    assert(at < STRESS_BATCH_MAX);
    for (uint32_t i = 0; i < at; i++)
        if (model->pending[worker->index].slots[i] == slot)
            return;

    struct stress_slot *state = &model->slots[slot];
    state->written++;
    ops[at] = (struct varve_client_op){.key = stress_key(model, slot, keys[at])};
    if (random_below(worker, 5) == 0) { /* one write in five is a delete */
        state->next = 0;                /* the key will be absent */
        ops[at].kind = VARVE_CLIENT_DELETE;
    } else {
        state->next = state->written;
        ops[at].kind = VARVE_CLIENT_PUT;
        ops[at].value = stress_value(model, slot, state->next, &worker->values[at]);
    }
    model->pending[worker->index].slots[at] = slot;
    model->pending[worker->index].count = ++*count;
}

/* Writes a batch of random puts and deletes, and updates the model. */
static void run_write(struct stress_worker *worker)
{
    struct stress_model *model = worker->stress->model;
    struct varve_client_op ops[STRESS_BATCH_MAX];
    char keys[STRESS_BATCH_MAX][STRESS_KEY_BYTES];
    uint32_t count = 0;

    /* One batch in four has a random number of keys, and one in eight is synced. */
    uint64_t wanted = 1;
    if (random_below(worker, 4) == 0)
        wanted += random_below(worker, STRESS_BATCH_MAX);
    for (uint64_t i = 0; i < wanted; i++)
        add_op(worker, ops, keys, &count);
    const bool syncs = random_below(worker, 8) == 0;
    const enum varve_client_sync sync = syncs ? VARVE_CLIENT_SYNC_ON : VARVE_CLIENT_SYNC_OFF;
    if (STORE_CALL(worker->store, batch, ops, count, sync, NULL) != VARVE_OK) {
        fail_store(worker, "a write failed");
        return;
    }

    /* The write is acknowledged, so the model now expects its versions. */
    for (uint32_t i = 0; i < count; i++) {
        struct stress_slot *state = &model->slots[model->pending[worker->index].slots[i]];
        state->current = state->next;
    }
    model->pending[worker->index].count = 0;
}

/* Reads one of the worker's keys at random, and compares the result with the model. */
static void run_get(struct stress_worker *worker)
{
    struct stress_model *model = worker->stress->model;
    struct varve_slice value = {0};
    char key[STRESS_KEY_BYTES];
    uint32_t slot = random_own_slot(worker), version = model->slots[slot].current;
    enum varve_status status =
        STORE_CALL(worker->store, get, stress_key(model, slot, key), &value, NULL);
    if (status != VARVE_OK && status != VARVE_NOT_FOUND) {
        fail_store(worker, "a get failed");
        return;
    }

    const bool is_found = status == VARVE_OK;
    bool is_right = !is_found && version == 0; /* version 0 means that the key is absent */
    if (is_found)
        is_right = stress_value_equals(model, slot, version, value, &worker->values[0]);
    if (!is_right)
        stress_fail(model, "a get of key %u returned %s; expected version %u (0: absent)", slot,
                    is_found ? "another value" : "nothing", version);
    atomic_fetch_add(&model->checks, 1);
}

/*
 * Increments the shared counter with a conditional write. If several workers have read the same
 * revision, only one may succeed.
 */
static void run_increment(struct stress_worker *worker)
{
    struct stress_model *model = worker->stress->model;
    struct varve_client_write how = {.sync = VARVE_CLIENT_SYNC_OFF};
    char key[STRESS_KEY_BYTES];
    uint8_t value[sizeof(uint64_t)];
    const uint64_t count = stress_check_counter(model, worker->store, &how.if_revision);
    how.if_absent = how.if_revision == 0;
    fixed64_encode(value, count + 1);

    /* The counter's key follows the last slot. VARVE_CONFLICT: another worker was faster. */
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
    struct stress_worker *worker = context;
    for (unsigned i = 0; i < SCAN_WRITES; i++)
        run_write(worker);
    if (STORE_CALL(worker->store, flush) != VARVE_OK)
        fail_store(worker, "a flush failed");
}

/* Scans a random range of keys, and compares the worker's own keys in it with the model. With
 * `is_interrupted`, overwrites and flushes keys in the middle of the scan, which must not affect
 * it. */
static void run_scan(struct stress_worker *worker, bool is_interrupted)
{
    struct stress_model *model = worker->stress->model;
    worker->from = (uint32_t)random_below(worker, model->keys);
    worker->to = (uint32_t)min_u64(worker->from + SCAN_SLOTS, model->keys);
    const struct stress_scan scan = {
        .from = worker->from,
        .to = worker->to,
        .worker = worker->index,
        .reverse = random_below(worker, 3) == 0,
        .interrupt = is_interrupted ? overwrite_and_flush : NULL,
        .context = worker,
    };

    /* Put versions into the memtable that the scan must still see after the flush. */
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

/* The loop of a worker thread: runs random operations until a stop is requested. */
static void run_worker(struct thread_job *job)
{
    struct stress_worker *worker = container_of(job, struct stress_worker, job);
    struct stress_model *model = worker->stress->model;
    while (!atomic_load(&model->stop_requested)) {
        if (is_ahead_of_rate(worker->stress)) {
            sleep_until_tick();
            continue;
        }

        worker->from = 0; /* use all keys again, also after a scan */
        worker->to = model->keys;

        /* 50 % writes, 43 % gets, 5 % increments, and 2 % scans, a few of them interrupted. */
        uint64_t kind = random_below(worker, 1000);
        if (kind < 500)
            run_write(worker);
        else if (kind < 930)
            run_get(worker);
        else if (kind < 980)
            run_increment(worker);
        else
            run_scan(worker, /* is_interrupted */ kind == 999);

        uint64_t done = atomic_fetch_add(&model->operations, 1) + 1;
        if (worker->stress->operations != 0 && done >= worker->stress->operations)
            atomic_store(&model->stop_requested, true);
    }
}

/* Starts the worker threads, each with its own handles to `store`, and waits until all have
 * stopped. */
static void run_workers(const struct stress *stress, struct store *store)
{
    const struct thread_pool_options options = {.name = "stress",
                                                .high_priority_workers = stress->workers};
    struct stress_worker *workers = calloc(stress->workers, sizeof *workers);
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
        workers[i] = (struct stress_worker){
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
static void test_store(const struct stress *stress)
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

/* Forks the child process that opens and tests the store. Returns its id, or -1 if the fork
 * fails. */
static pid_t start_process(const struct stress *stress)
{
    pid_t parent = getpid(), child = fork();
    if (child != 0)
        return child;

    /* The child is to die with its parent, which may have exited before the prctl. */
    if (prctl(PR_SET_PDEATHSIG, SIGKILL) == 0 && getppid() == parent)
        test_store(stress);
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
        if (isatty(STDERR_FILENO) == 1) /* show progress */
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

    /* With --rate the workers may be asleep. kill_is_near lets them run from the next tick on. */
    if (stress->rate != 0) {
        sleep_until_tick();
        sleep_us(hash_mix(monotonic_ms()) % KILL_SPREAD_US);
    }
    kill(child, SIGKILL);
    waitpid(child, &status, 0);
    atomic_store(&stress->model->kill_is_near, false);

    /* The process may have ended by itself before the signal arrived. */
    if (!WIFSIGNALED(status) || WTERMSIG(status) != SIGKILL)
        check_exit(stress->model, status);
}

/* Runs the test in a child process, which --kill-every repeatedly kills and restarts. Returns the
 * number of kills. */
static uint64_t run_all_processes(const struct stress *stress)
{
    const uint64_t end_ms = monotonic_ms() + stress->seconds * 1000;
    for (uint64_t kills = 0;; kills++) {
        const uint64_t kill_ms = monotonic_ms() + stress->kill_every_ms;
        const bool is_last = stress->kill_every_ms == 0 || kill_ms >= end_ms;
        const pid_t child = start_process(stress);
        if (child < 0) {
            stress_fail(stress->model, "cannot start a process: %s", strerror(errno));
            return kills;
        }

        /* A process ends by itself after a failure, or when --operations is reached. */
        if (wait_process(stress, child, is_last ? end_ms : kill_ms))
            return kills;

        /* The last process is asked to stop instead, so that it checks all keys once more. */
        if (is_last) {
            atomic_store(&stress->model->stop_requested, true);
            (void)wait_process(stress, child, UINT64_MAX);
            return kills;
        }
        kill_process(stress, child);
    }
}

/* Creates the model, runs the test, and prints its result. Returns the exit code. */
static int run_and_report(struct stress *stress)
{
    if (stress_model_new(stress->seed, (uint32_t)stress->keys, (uint32_t)stress->workers,
                         &stress->model) != VARVE_OK)
        return tool_fail_status("cannot start", VARVE_NO_MEMORY);

    struct stress_model *model = stress->model;
    stress->begun_ms = monotonic_ms();
    uint64_t kills = run_all_processes(stress);
    bool has_failed = atomic_load(&model->has_failed);
    if (isatty(STDERR_FILENO) == 1) /* end the line of progress */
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
    [RATE] = {"rate", FLAG_COUNT, "N", "maximum operations per second", 1, UINT32_MAX},
    [KILL_EVERY] = {"kill_every", FLAG_DURATION, "TIME",
                    "kill and restart the store's process this often", 1, UINT32_MAX},
    [SEED] = {"seed", FLAG_COUNT, "N", "use the same keys and values as the run with this seed"},
    [LEVELED] = {"leveled", FLAG_SWITCH, NULL, "use leveled compaction"},
};

/* Runs the stress test with these options on the directory or URL operands[0]. Returns the exit
 * code. */
static int run_stress(char **operands, const struct flag_value *values)
{
    /* With --operations alone, the default limit on time does not apply. */
    const bool is_counted = values[OPERATIONS].given && !values[SECONDS].given;
    struct stress stress = {
        .target = operands[0],
        .seed = values[SEED].number,
        .seconds = is_counted ? UINT32_MAX : values[SECONDS].number,
        .operations = values[OPERATIONS].number,
        .kill_every_ms = values[KILL_EVERY].number,
        .keys = values[KEYS].number,
        .workers = values[THREADS].number,
        .rate = values[RATE].number,
    };
    if (!values[SEED].given)
        stress.seed = hash_mix(monotonic_us()) >> 32; /* 32 bits are short enough to type */
    varve_options_init(&stress.engine);
    stress.engine.memtable_bytes = MEMTABLE_BYTES;
    if (values[LEVELED].given)
        stress.engine.compaction = VARVE_COMPACTION_LEVELED;
    if (stress.kill_every_ms != 0 && strstr(stress.target, "://") != NULL)
        return tool_refuse(
            &tool_stress,
            "--kill-every needs a directory, because it kills the process that has the store open");
    return run_and_report(&stress);
}

const struct tool_command tool_stress = {
    .name = "stress",
    .arguments = "STORE-OR-URL",
    .summary = "put load on a store and check every result",
    .operand_count = 1,
    .flags = flags,
    .flag_count = ARRAY_COUNT(flags),
    .run = run_stress,
};
