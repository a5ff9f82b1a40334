/* A worker may block, so it commits its writes itself, and tries again after a conflict. */
#include "service/resp/workers.h"

#include <stddef.h>

#include "service/core/service.h"
#include "service/resp/dispatch.h"

static struct session *session_of_job(struct thread_job *job)
{
    return container_of(job, struct session, job);
}

static void give_back(struct session *session)
{
    struct varve_write_request *delivery = &session->delivery;
    delivery->next = NULL;
    delivery->receiver->deliver(delivery->receiver, delivery);
}

/*
 * Commits the writes of the session's command. On failure it rewinds the session, so that the next
 * pass retries the command or replies with the error.
 */
static bool commit_on_worker(struct session *session, struct transaction *transaction,
                             uint64_t until_ms)
{
    struct varve_batch *batch = NULL;
    enum varve_status status = VARVE_OK;
    if (transaction_write_count(transaction) > 0) {
        status = varve_batch_new(&batch);
        if (status == VARVE_OK)
            status = transaction_fill(transaction, (struct transaction_mark){0},
                                      transaction_mark(transaction), batch);
        if (status == VARVE_OK)
            status = varve_write(transaction->db, batch, VARVE_SYNC_DEFAULT, NULL);
        varve_batch_free(batch);
    } else {
        status = transaction_validate(transaction);
    }
    if (status == VARVE_OK)
        session_finish_run(session);
    else if (status == VARVE_CONFLICT && service_clock_ms() < until_ms)
        session_go_back(session);
    else
        session_refuse_run(session, status == VARVE_CONFLICT ? VARVE_BUSY : status);
    transaction_clear(transaction);
    return status == VARVE_OK;
}

static void run_on_worker(struct thread_job *job)
{
    struct session *session = session_of_job(job);
    struct service *service = session->host->service;
    struct transaction transaction = {.db = service_db(service),
                                      .value_bytes_max = service->config->engine.value_bytes_max,
                                      .may_block = true};
    uint64_t until_ms = service_clock_ms() + atomic_load(&service->request_timeout_ms);
    bool done = false;
    while (!done) {
        (void)commands_serve(session, &transaction, COMMANDS_ON_WORKER);
        done = !session->is_joined || commit_on_worker(session, &transaction, until_ms);
    }
    transaction_deinit(&transaction);
    give_back(session);
}

static void run_on_scanner(struct thread_job *job)
{
    struct session *session = session_of_job(job);
    if (commands_serve(session, NULL, COMMANDS_ON_SCANNER) == COMMANDS_NEED_WALK) {
        thread_pool_submit(session->host->service->scanners, job);
        return;
    }
    session_walk_end(&session->walk);
    give_back(session);
}

void command_workers_serve(struct session *session, bool walks,
                           struct varve_write_receiver *receiver)
{
    struct service *service = session->host->service;
    session->delivery.receiver = receiver;
    session->job.run = walks ? run_on_scanner : run_on_worker;
    session->job.priority = THREAD_JOB_HIGH;
    thread_pool_submit(walks ? service->scanners : service->workers, &session->job);
}
