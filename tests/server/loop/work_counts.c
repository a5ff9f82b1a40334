/* Implements work_counts.h. */
#include "work_counts.h"

#include <string.h>

#include "engine/write/batch.h"
#include "one_loop.h"
#include "service/http/exchange.h"
#include "service/resp/dispatch.h"

struct work_counts counted;

static thread_local bool is_loop;

/* Of this thread's current time slice or step. */
static thread_local size_t bytes_so_far, requests_so_far, bytes_sent_so_far;

void work_counts_reset(void)
{
    atomic_store(&counted.slice_bytes, 0);
    atomic_store(&counted.slice_requests, 0);
    atomic_store(&counted.slice_bytes_sent, 0);
    atomic_store(&counted.comparisons, 0);
    atomic_store(&counted.response_capacity, 0);
    counted.steps = counted.step_bytes = 0;
}

bool try_run_step(void)
{
    bytes_so_far = 0;
    if (!try_run_any_job())
        return false;
    counted.steps++;
    if (bytes_so_far > counted.step_bytes)
        counted.step_bytes = bytes_so_far;
    return true;
}

static void raise_slice_maximum(atomic_size_t *maximum, size_t value)
{
    if (is_loop && value > atomic_load(maximum))
        atomic_store(maximum, value);
}

static void count_entry(size_t bytes)
{
    bytes_so_far += WORK_ENTRY_BYTES + bytes;
    raise_slice_maximum(&counted.slice_bytes, bytes_so_far);
}

static void count_request(void)
{
    raise_slice_maximum(&counted.slice_requests, ++requests_so_far);
}

/* Begins the definition of the function that the linker calls in place of `name`. */
#define WRAP(type, name, ...)                                                                      \
    type __real_##name(__VA_ARGS__);                                                               \
    type __wrap_##name(__VA_ARGS__);                                                               \
    type __wrap_##name(__VA_ARGS__)

/* Each time slice of an event loop begins by emptying its mailbox. */
WRAP(void, mailbox_take, struct mailbox *mailbox,
     void (*each)(void *, struct varve_write_request *), void *context)
{
    is_loop = true;
    bytes_so_far = requests_so_far = bytes_sent_so_far = 0;
    __real_mailbox_take(mailbox, each, context);
}

WRAP(void, command_input_next, struct command_input *input)
{
    count_request();
    __real_command_input_next(input);
}

WRAP(enum MHD_Result, MHD_queue_response, struct MHD_Connection *connection, unsigned status,
     struct MHD_Response *response)
{
    count_request();

    const struct http_connection *client =
        MHD_get_connection_info(connection, MHD_CONNECTION_INFO_SOCKET_CONTEXT)->socket_context;
    const struct exchange *exchange = client->request;
    if (exchange != NULL)
        atomic_store(&counted.response_capacity, exchange->response.body.capacity);
    return __real_MHD_queue_response(connection, status, response);
}

/* Counts what the time slice would have sent if the socket had taken all. */
WRAP(ssize_t, transport_send, struct transport *transport, const void *data, size_t size)
{
    ssize_t sent = __real_transport_send(transport, data, size);
    raise_slice_maximum(&counted.slice_bytes_sent, bytes_sent_so_far + size);
    bytes_sent_so_far += sent > 0 ? (size_t)sent : 0;
    return sent;
}

static enum varve_status count_get(enum varve_status status, const struct varve_value *value)
{
    if (status != VARVE_WOULD_BLOCK)
        count_entry(value->read_bytes > value->data.size ? value->read_bytes : value->data.size);
    return status;
}

WRAP(enum varve_status, varve_get_with, struct varve_db *db, struct varve_slice key,
     const struct varve_snapshot *snapshot, unsigned flags, struct varve_value *value)
{
    return count_get(__real_varve_get_with(db, key, snapshot, flags, value), value);
}

WRAP(enum varve_status, varve_iterator_next, struct varve_iterator *iterator)
{
    count_entry(varve_iterator_value_bytes(iterator));
    return __real_varve_iterator_next(iterator);
}

WRAP(enum varve_status, varve_iterator_prev, struct varve_iterator *iterator)
{
    count_entry(varve_iterator_value_bytes(iterator));
    return __real_varve_iterator_prev(iterator);
}

static enum varve_status count_change(enum varve_status status, const struct varve_change *change)
{
    if (status == VARVE_OK)
        count_entry(change->read_bytes);
    return status;
}

WRAP(enum varve_status, varve_changes_next, struct varve_changes *changes,
     struct varve_change *change)
{
    return count_change(__real_varve_changes_next(changes, change), change);
}

WRAP(enum varve_status, varve_changes_next_cached, struct varve_changes *changes,
     struct varve_change *change)
{
    return count_change(__real_varve_changes_next_cached(changes, change), change);
}

/* On a worker a commit is one piece of work, however large. */
WRAP(void, varve_write_async_list, struct varve_db *db, struct varve_write_request *list)
{
    for (const struct varve_write_request *write = list; write != NULL; write = write->next) {
        size_t entries = varve_batch_count(write->batch) + write->batch->conditions.count;
        count_entry(entries * WORK_ENTRY_BYTES / 2);
    }
    __real_varve_write_async_list(db, list);
}

WRAP(int, memcmp, const void *a, const void *b, size_t size)
{
    atomic_fetch_add_explicit(&counted.comparisons, 1, memory_order_relaxed);
    return __real_memcmp(a, b, size);
}
