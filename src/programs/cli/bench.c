/*
 * varve bench: measures puts and gets from this machine. Each client has its own connection and
 * waits for each response. The keys are deleted at the end.
 */
#include <stdlib.h>
#include <string.h>

#include "base/histogram.h"
#include "os/env.h"
#include "os/thread_pool.h"
#include "programs/cli/command.h"
#include "programs/cli/output.h"

#define KEY_BYTES 64u

struct bench {
    uint64_t num;
    size_t clients;
    uint64_t run; /* makes the keys of this run unique */
    struct varve_slice value;
    struct histogram latency;
};

struct worker {
    struct thread_job job;
    struct bench *bench;
    struct cli cli;
    size_t index;
    enum varve_client_op_kind kind;
    enum cli_exit result;
};

static enum varve_status run_one(struct worker *worker, uint64_t i)
{
    struct store *store = worker->cli.store;
    const struct varve_client_write how = {.sync = cli_sync(&worker->cli)};
    struct varve_slice value = {0};
    char text[KEY_BYTES];
    snprintf(text, sizeof text, "varve-bench/%016" PRIx64 "/%012" PRIu64, worker->bench->run, i);
    struct varve_slice key = varve_slice_str(text);
    if (worker->kind == VARVE_CLIENT_PUT)
        return store->ops->put(store, key, worker->bench->value, &how, NULL);
    return worker->kind == VARVE_CLIENT_GET ? store->ops->get(store, key, &value, NULL)
                                            : store->ops->remove(store, key, &how, NULL);
}

static void run_worker(struct thread_job *job)
{
    struct worker *worker = (struct worker *)(void *)job;
    struct bench *bench = worker->bench;
    struct env *env = env_posix();
    for (uint64_t i = worker->index; worker->result == CLI_OK && i < bench->num;
         i += bench->clients) {
        uint64_t begin_us = env_mono_us(env);
        enum varve_status status = run_one(worker, i);
        histogram_record(&bench->latency, env_mono_us(env) - begin_us);
        if (status != VARVE_OK)
            worker->result = cli_fail_store(&worker->cli, status, NULL);
    }
}

/* Has the workers run one operation of `kind` on every key. Prints throughput and latency, except
 * for deletes. */
static enum cli_exit run_round(struct bench *bench, struct worker *workers, const char *name,
                               enum varve_client_op_kind kind)
{
    const struct thread_pool_options options = {.name = "bench",
                                                .high_priority_workers = bench->clients};
    struct thread_pool *pool = NULL;
    struct env *env = env_posix();
    memset(&bench->latency, 0, sizeof bench->latency);
    enum varve_status status = thread_pool_new(&options, &pool);
    if (status != VARVE_OK)
        return cli_fail(CLI_OTHER, "%s", status_reason(status));
    uint64_t begin_us = env_mono_us(env);
    for (size_t i = 0; i < bench->clients; i++) {
        workers[i].kind = kind;
        thread_pool_submit(pool, &workers[i].job);
    }
    thread_pool_free(pool); /* waits for the workers */
    double seconds = (double)(env_mono_us(env) - begin_us) / 1e6;
    for (size_t i = 0; i < bench->clients; i++)
        if (workers[i].result != CLI_OK)
            return workers[i].result;
    if (kind == VARVE_CLIENT_DELETE)
        return CLI_OK;
    return output_format("%s: %.0f per second, p50 %" PRIu64 " us, p99 %" PRIu64 " us\n", name,
                         (double)bench->num / seconds, histogram_percentile(&bench->latency, 50),
                         histogram_percentile(&bench->latency, 99)) == VARVE_OK
               ? CLI_OK
               : CLI_OTHER;
}

static enum cli_exit open_workers(struct cli *cli, struct bench *bench, struct worker *workers)
{
    enum varve_status status = VARVE_OK;
    for (size_t i = 0; status == VARVE_OK && i < bench->clients; i++) {
        workers[i] =
            (struct worker){.job = {.run = run_worker}, .bench = bench, .cli = *cli, .index = i};
        workers[i].cli.store = NULL;
        status = cli->store->ops->share(cli->store, &workers[i].cli.store);
    }
    return status == VARVE_OK ? CLI_OK : cli_fail(CLI_OTHER, "%s", varve_status_text(status));
}

static enum cli_exit run_bench(struct cli *cli, int count, char **operands)
{
    struct bench *bench = calloc(1, sizeof *bench);
    uint64_t clients = NUMBER_OF(cli, clients), value_bytes = NUMBER_OF(cli, value_size);
    struct worker *workers = calloc(clients, sizeof *workers);
    void *value = calloc(1, value_bytes + 1);
    enum cli_exit result = CLI_OK;
    if (bench == NULL || workers == NULL || value == NULL ||
        env_random(env_posix(), value, value_bytes) != VARVE_OK ||
        env_random(env_posix(), &bench->run, sizeof bench->run) != VARVE_OK) {
        result = cli_fail(CLI_OTHER, "out of memory");
        clients = 0;
    } else {
        bench->num = NUMBER_OF(cli, num);
        bench->clients = clients;
        bench->value = varve_slice_of(value, value_bytes);
        result = open_workers(cli, bench, workers);
    }
    if (result == CLI_OK)
        result = run_round(bench, workers, "put", VARVE_CLIENT_PUT);
    if (result == CLI_OK)
        result = run_round(bench, workers, "get", VARVE_CLIENT_GET);
    if (result == CLI_OK)
        result = run_round(bench, workers, "delete", VARVE_CLIENT_DELETE);
    for (size_t i = 0; i < clients; i++)
        (void)cli_close(&workers[i].cli); /* `cli` keeps the store open and closes it later */
    free(value);
    free(workers);
    free(bench);
    return result;
}

const struct command command_bench = {
    .name = "bench",
    .operands = "",
    .summary = "measure the speed of puts and gets, with temporary keys",
    .options = WITH(num) | WITH(clients) | WITH(value_size) | WITH(no_sync),
    .needs = NEEDS_WRITER,
    .run = run_bench,
};
