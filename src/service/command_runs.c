/*
 * Only one commit is pending at a time. Sessions that want to write meanwhile wait for it, but
 * reads do not. If a batch fails, one client may be the reason, so each of its clients gets its own
 * transaction next.
 */
#include "service/command_runs.h"

#include <stddef.h>

#include "service/commands.h"
#include "service/limits.h"

/* After so many consecutive conflicts each client gets its own transaction. */
#define CONFLICTS_MAX 3u

void command_runs_init(struct command_runs *runs, struct session_host *host,
                       struct mailbox *mailbox, struct session_list *ready)
{
    *runs = (struct command_runs){.host = host, .mailbox = mailbox, .ready = ready};
    runs->transaction.value_bytes_max = host->service->config->engine.value_bytes_max;
    session_list_init(&runs->members);
    session_list_init(&runs->waiting);
}

void command_runs_deinit(struct command_runs *runs)
{
    transaction_deinit(&runs->transaction);
    varve_batch_free(runs->batch);
}

struct transaction *command_runs_open(struct command_runs *runs)
{
    struct transaction *transaction = &runs->transaction;
    if (runs->is_committing || transaction_is_full(transaction) ||
        transaction_write_count(transaction) > LIMIT_BATCH_OPS ||
        (runs->alone > 0 && runs->members.first != NULL))
        return NULL;
    transaction->db = service_db(runs->host->service);
    return transaction;
}

void command_runs_add(struct command_runs *runs, struct session *session)
{
    session_list_add_waiting(&runs->members, session);
    runs->member_count++;
}

void command_runs_wait(struct command_runs *runs, struct session *session)
{
    session->is_waiting = true;
    session_list_add_waiting(&runs->waiting, session);
}

static void clear(struct command_runs *runs)
{
    transaction_clear(&runs->transaction);
    runs->is_committing = false;
    runs->member_count = 0;
    if (runs->batch != NULL && varve_batch_bytes(runs->batch) > TRANSACTION_BYTES) {
        varve_batch_free(runs->batch);
        runs->batch = NULL;
    } else if (runs->batch != NULL) {
        varve_batch_clear(runs->batch);
    }
    for (struct session *s = session_list_take(&runs->waiting), *next = NULL; s != NULL; s = next) {
        next = s->next_waiting;
        s->is_waiting = false;
        session_list_add_ready(runs->ready, s);
    }
}

/* Handles one client's run after the common commit has failed. */
static void fail_run(struct command_runs *runs, struct session *session, enum varve_status status)
{
    uint64_t now_ms = runs->host->now_ms;
    session->outcome = COMMANDS_ENOUGH; /* its remaining commands must still be served */
    if (status == VARVE_CONFLICT) {
        if (session->conflicts_since_ms == 0)
            session->conflicts_since_ms = now_ms;
        if (now_ms - session->conflicts_since_ms <= runs->host->settings->config.request_timeout_ms)
            session_go_back(session);
        else
            session_refuse_run(session, VARVE_BUSY);
    } else if (runs->member_count == 1 || status == VARVE_OUTCOME_UNKNOWN) {
        session_refuse_run(session, status);
    } else {
        session_go_back(session);
    }
}

static void finish(struct command_runs *runs, enum varve_status status)
{
    size_t count = runs->member_count;
    runs->alone -= runs->alone > 0;
    runs->conflicts = status == VARVE_CONFLICT ? runs->conflicts + 1 : 0;
    if (status == VARVE_CONFLICT)
        meter_add(&runs->host->meter.command_conflicts, 1);
    bool parts = status == VARVE_CONFLICT ? runs->conflicts % CONFLICTS_MAX == 0
                                          : status != VARVE_OK && status != VARVE_OUTCOME_UNKNOWN;
    if (parts && count > 1)
        runs->alone = count;
    for (struct session *s = session_list_take(&runs->members), *next = NULL; s != NULL; s = next) {
        next = s->next_waiting;
        if (status == VARVE_OK)
            session_finish_run(s);
        else
            fail_run(runs, s, status);
        session_list_add_ready(runs->ready, s);
    }
    clear(runs);
}

/* Commits on a worker, because the keys of conditions must be read from disk. */
static void run_commit(struct thread_job *job)
{
    struct command_runs *runs =
        (struct command_runs *)(void *)((char *)job - offsetof(struct command_runs, job));
    enum varve_status status = varve_write_async(runs->transaction.db, &runs->write);
    if (status == VARVE_OK)
        return;
    runs->write.status = status;
    runs->write.next = NULL;
    runs->write.receiver->deliver(runs->write.receiver, &runs->write);
}

void command_runs_commit(struct command_runs *runs)
{
    if (runs->is_committing || runs->members.first == NULL)
        return;
    enum varve_status status = VARVE_OK;
    if (transaction_write_count(&runs->transaction) == 0) {
        finish(runs, transaction_validate(&runs->transaction));
        return;
    }
    if (runs->batch == NULL)
        status = varve_batch_new(&runs->batch);
    if (status == VARVE_OK)
        status = transaction_fill(&runs->transaction, runs->batch);
    if (status != VARVE_OK) {
        finish(runs, status);
        return;
    }
    runs->is_committing = true;
    runs->write = (struct varve_write_request){
        .batch = runs->batch, .receiver = &runs->mailbox->receiver, .sync = VARVE_SYNC_DEFAULT};
    mailbox_gather(runs->mailbox, runs->transaction.db, &runs->write);
    mailbox_submit(runs->mailbox);
}

void command_runs_on_delivered(struct command_runs *runs)
{
    if (runs->write.status != VARVE_WOULD_BLOCK) {
        finish(runs, runs->write.status);
        return;
    }
    runs->job.run = run_commit;
    runs->job.priority = THREAD_JOB_HIGH;
    thread_pool_submit(runs->host->service->workers, &runs->job);
}
