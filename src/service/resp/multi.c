/*
 * MULTI queues the commands that follow. EXEC calls their handlers one after the other: in one
 * transaction if any of them writes, otherwise on one snapshot. WATCH notes the revisions of keys,
 * and EXEC runs nothing if one of them has changed.
 */
#include "service/resp/handlers.h"

#include <assert.h>
#include <string.h>

#include "engine/core/server_hooks.h"
#include "service/state/node.h"

/* Commands that describe the server, such as INFO, in a transaction that writes. So many took 35 ms
 * on a small machine. */
#define REPORTS_MAX 100u

static enum varve_status append_size(struct buf *out, size_t size)
{
    return buf_append(out, &size, sizeof size);
}

static enum varve_status queue_arguments(struct session_queue *queue, const struct call *call)
{
    RETURN_UNLESS_OK(append_size(&queue->bytes, call->count));
    for (size_t i = 0; i < call->count; i++) {
        RETURN_UNLESS_OK(append_size(&queue->bytes, call->arguments[i].size));
        RETURN_UNLESS_OK(buf_append_slice(&queue->bytes, call->arguments[i]));
    }
    return VARVE_OK;
}

static enum varve_status append_watch(struct session_queue *queue, struct varve_slice key,
                                      struct session_watch watch)
{
    watch.at = queue->watched_keys.size;
    watch.size = key.size;
    RETURN_UNLESS_OK(buf_append_slice(&queue->watched_keys, key));
    return buf_append(&queue->watched, &watch, sizeof watch);
}

/* Makes EXEC read the keys that a queued command writes. A condition in the replicated log can only
 * say that a watched key is absent, not that it has been all along. But if another client sets it,
 * writes one of these keys, and deletes it again before the commit, EXEC now gets a conflict, and
 * its next attempt notices the watched key's change. */
static enum varve_status watch_written_keys(struct call *call, const struct command *command)
{
    const size_t last = command_last_key(command, call->count);
    for (size_t at = (size_t)command->first_key; at <= last; at += (size_t)command->key_step)
        RETURN_UNLESS_OK(append_watch(&call->session->queue, call_argument(call, at),
                                      (struct session_watch){.kind = WATCH_WRITTEN}));
    return VARVE_OK;
}

enum varve_status multi_queue(struct call *call, const struct command *command)
{
    struct session_queue *queue = &call->session->queue;
    const size_t before = queue->bytes.size;
    if ((command->flags & (COMMAND_WALKS | COMMAND_NO_MULTI)) != 0) {
        queue->has_errors = true;
        reply_error(call->reply, "ERR '%s' is not supported in transactions", command->name);
        return VARVE_OK;
    }

    /* A transaction that writes may have to run on the commit thread, while all writes wait. */
    const size_t reports = queue->reports + ((command->flags & COMMAND_REPORTS) != 0 ? 1 : 0);
    const bool writes = queue->writes || (command->flags & COMMAND_WRITES) != 0;
    if (writes && reports > REPORTS_MAX) {
        queue->has_errors = true;
        reply_error(call->reply,
                    "ERR a transaction that writes can contain at most %u INFO, CONFIG, COMMAND, "
                    "and CLUSTER commands in total",
                    REPORTS_MAX);
        return VARVE_OK;
    }

    /* If the queue has to grow, its earlier commands may be copied too. */
    const size_t size = call->session->input.at + (1 + call->count) * sizeof(size_t);
    const bool grows = size > queue->bytes.capacity - before;
    RETURN_UNLESS_OK(work_check_copy(&call->session->work, size + (grows ? before : 0)));

    const bool watches_keys = queue->watches_absent_key && command->first_key > 0 &&
                              (command->flags & COMMAND_WRITES) != 0 &&
                              service_is_node(call->session->loop->service);
    const size_t watch_bytes =
        watches_keys ? call->session->input.at + call->count * sizeof(struct session_watch) : 0;
    enum varve_status status = session_queue_reserve(call->session, size + watch_bytes);
    if (status == VARVE_PAUSED)
        return status;
    if (status == VARVE_OK)
        status = queue_arguments(queue, call);
    if (status == VARVE_OK && watches_keys)
        status = watch_written_keys(call, command);

    if (status == VARVE_OK) {
        work_charge(&call->session->work, queue->bytes.size - before);
        call->session->current.is_queued = true;
        queue->count++;
        queue->reports = reports;
        queue->writes = writes;
        reply_simple(call->reply, "QUEUED");
        return VARVE_OK;
    }

    queue->bytes.size = before;
    queue->has_errors = true;
    if (status == VARVE_TOO_LARGE)
        reply_error(call->reply, "ERR the transaction is too large to queue '%s'", command->name);
    else
        reply_status(call->reply, status);
    return VARVE_OK;
}

enum varve_status multi_begin(struct call *call)
{
    if (call->session->queue.is_open)
        return call_refuse(call, "ERR MULTI calls can not be nested");
    call->session->queue.is_open = true;
    call->session->queue.has_errors |=
        buf_assign(&call->session->queue.name, buf_slice(&call->session->name)) != VARVE_OK;
    reply_ok(call->reply);
    return VARVE_OK;
}

enum varve_status multi_discard(struct call *call)
{
    if (!call->session->queue.is_open)
        return call_refuse(call, "ERR DISCARD without MULTI");
    session_queue_clear(call->session);
    reply_ok(call->reply);
    return VARVE_OK;
}

enum varve_status multi_unwatch(struct call *call)
{
    reply_ok(call->reply);
    if (call->session->queue.is_open)
        return VARVE_OK; /* keep the watches for a retry of EXEC, which clears them at its end */
    session_queue_clear(call->session);
    return VARVE_OK;
}

static enum varve_status read_revision(struct call *call, struct varve_slice key,
                                       uint64_t *ret_revision)
{
    struct varve_value value = {0};
    enum varve_status status = transaction_read_metadata(call->transaction, key, &value);
    *ret_revision = value.revision;
    return status == VARVE_NOT_FOUND ? VARVE_OK : status;
}

/* Records the key at argument `at`, and what EXEC needs to notice its change. */
static enum varve_status watch_key(struct call *call, size_t at)
{
    struct session_queue *queue = &call->session->queue;
    const struct varve_slice key = call_argument(call, at);
    const uint64_t next_revision = varve_next_revision(call->db);
    struct session_watch watch = {.kind = WATCH_PRESENT};
    RETURN_UNLESS_OK(read_revision(call, key, &watch.revision));
    if (watch.revision == 0)
        watch = (struct session_watch){.kind = WATCH_ABSENT, .revision = next_revision};
    RETURN_UNLESS_OK(append_watch(queue, key, watch));
    queue->watches_absent_key |= watch.kind == WATCH_ABSENT;
    call->session->progress.count++;
    return VARVE_OK;
}

/* WATCH key...: records the revisions of the keys, so that EXEC runs nothing if one of them
 * changes. */
enum varve_status multi_watch(struct call *call)
{
    struct session *session = call->session;
    struct session_queue *queue = &session->queue;
    const size_t watch_bytes = sizeof(struct session_watch);
    if (queue->is_open)
        return call_refuse(call, "ERR WATCH inside MULTI is not allowed");

    /* The command always begins on the loop, so a worker finds its memory reserved. */
    enum varve_status status = VARVE_OK;
    if (session->work.place == WORK_ON_LOOP)
        status = session_queue_reserve(session, session->input.at + call->count * watch_bytes);
    if (status == VARVE_TOO_LARGE)
        return call_refuse(call, "ERR too many keys are watched");

    if (status == VARVE_OK)
        status = call_each_key(call, 1, watch_key);
    if (status == VARVE_OK) {
        reply_ok(call->reply);
    } else if (session->progress.count > 0 && !work_has_next_step(&session->work, status)) {
        /* The command has failed, or will begin again. Remove the `count` watches that it has
         * added. */
        queue->watched.size -= session->progress.count * watch_bytes;
        const struct session_watch *first =
            (const void *)(queue->watched.data + queue->watched.size);
        queue->watched_keys.size = first->at;
    }
    return status;
}

static enum varve_status check_watch(struct call *call, const struct session_watch *watch)
{
    const uint8_t *keys = call->session->queue.watched_keys.data;
    const struct varve_slice key = varve_slice_of(keys + watch->at, watch->size);
    uint64_t revision = 0;
    RETURN_UNLESS_OK(read_revision(call, key, &revision));
    if (watch->kind == WATCH_WRITTEN)
        return VARVE_OK;
    if (watch->kind == WATCH_ABSENT && revision == 0)
        return transaction_check_unwritten(call->transaction, key, watch->revision);
    return watch->kind == WATCH_PRESENT && revision == watch->revision ? VARVE_OK : VARVE_CONFLICT;
}

/* Checks that no watched key has changed. Returns VARVE_CONFLICT if one has. After VARVE_PAUSED,
 * the next step continues with the same key. It goes from last to first, because the keys that EXEC
 * writes must be read before the absent ones are checked. */
static enum varve_status check_watched(struct call *call)
{
    const struct session_queue *queue = &call->session->queue;
    const struct session_watch *watches = (const void *)queue->watched.data;
    const size_t count = queue->watched.size / sizeof *watches;
    size_t *done = &call->session->progress.exec.watched;
    for (; *done < count; ++*done) {
        RETURN_UNLESS_OK(work_check(&call->session->work));
        RETURN_UNLESS_OK(check_watch(call, &watches[count - 1 - *done]));
    }
    return VARVE_OK;
}

static size_t take_size(const uint8_t **at)
{
    size_t size = 0;
    memcpy(&size, *at, sizeof size);
    *at += sizeof size;
    return size;
}

/* Decodes the next command of the queue into `progress->exec`, and notes where its reply and its
 * writes will begin, so that they can be undone. */
static enum varve_status load_next_queued(struct call *call)
{
    struct session *session = call->session;
    struct session_progress *progress = &session->progress;
    const uint8_t *at = session->queue.bytes.data + progress->exec.queue_at;
    size_t count = take_size(&at);
    enum varve_status status = VARVE_OK;
    for (size_t i = 0; status == VARVE_OK && i < count; i++) {
        size_t size = take_size(&at);
        struct varve_slice argument = varve_slice_of(at, size);
        at += size;
        status = buf_append(&progress->exec.arguments, &argument, sizeof argument);
    }
    progress->count = 0;
    progress->exec.queue_at = (size_t)(at - session->queue.bytes.data);
    progress->exec.reply_at = call->reply->out.size;
    progress->exec.mark = transaction_mark(call->transaction);
    return status;
}

/* Runs the queued command in `progress->exec`. Any status but VARVE_OK stops the whole EXEC, such
 * as a storage error or a lack of memory. An error reply to this one command does not. */
static enum varve_status run_current(struct call *call, const struct command_table *table)
{
    struct session_progress *progress = &call->session->progress;
    struct call queued = *call;
    queued.arguments = (const void *)progress->exec.arguments.data;
    queued.count = progress->exec.arguments.size / sizeof *queued.arguments;
    const struct command *command = command_find(table, queued.arguments[0], /* is_line */ false);
    assert(command != NULL); /* an unknown command is never queued */
    const enum varve_status status = command->run(&queued);
    if (status == VARVE_PAUSED)
        return status; /* it stays the current command, for the next step */

    buf_clear(&progress->exec.arguments);
    work_charge(&call->session->work,
                command_work(queued.count) + call->reply->out.size - progress->exec.reply_at);
    if (status != VARVE_TOO_LARGE)
        return status;

    /* A value that is too large fails only this command: undo it, and reply with the error. */
    call->reply->out.size = progress->exec.reply_at;
    transaction_go_back(call->transaction, progress->exec.mark);
    reply_status(call->reply, status);
    return VARVE_OK;
}

/* Runs the queued commands in order, and replies with an array of their replies. On a worker this
 * may take several steps, each of which ends with VARVE_PAUSED. */
static enum varve_status run_all_queued(struct call *call, const struct command_table *table)
{
    struct session *session = call->session;
    struct session_progress *progress = &session->progress;
    if (!progress->exec.has_begun)
        reply_array(call->reply, session->queue.count);
    progress->exec.has_begun = true;

    enum varve_status status = VARVE_OK;
    if (progress->exec.arguments.size > 0) /* the last step has paused in this command */
        status = run_current(call, table);
    while (status == VARVE_OK && progress->exec.queue_at < session->queue.bytes.size) {
        status = work_check(&session->work);
        if (status == VARVE_OK)
            status = load_next_queued(call);
        if (status == VARVE_OK)
            status = run_current(call, table);
    }

    /* EXEC has failed or will begin again, so undo a CLIENT SETNAME among its commands. */
    if (status != VARVE_OK && !work_has_next_step(&session->work, status))
        session_restore_name(session);
    return status;
}

enum varve_status multi_exec(struct call *call, const struct command_table *table)
{
    struct session_queue *queue = &call->session->queue;
    if (!queue->is_open)
        return call_refuse(call, "ERR EXEC without MULTI");
    if (queue->has_errors) {
        session_queue_clear(call->session);
        return call_refuse(call, "EXECABORT Transaction discarded because of previous errors.");
    }

    /* A queue that only reads uses one snapshot. If it writes, its reads become conditions of the
     * commit instead, and so do those of the watched keys. */
    enum varve_status status = VARVE_OK;
    if (!queue->writes)
        status = transaction_snapshot(call->transaction);
    if (status == VARVE_OK)
        status = check_watched(call);
    if (status == VARVE_OK)
        status = run_all_queued(call, table);
    else if (status == VARVE_CONFLICT) /* a watched key has changed */
        reply_null_array(call->reply);

    /* If EXEC is going to run again, it still needs its queue. */
    if (status == VARVE_PAUSED || status == VARVE_MOVED)
        return status;
    if (queue->writes)
        call->session->pipeline_is_exec = true; /* keep the queue until the commit, for a retry */
    else
        session_queue_clear(call->session);
    return status == VARVE_CONFLICT ? VARVE_OK : status; /* the null reply is no failure */
}
