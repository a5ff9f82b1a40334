/*
 * A request's `next` is cleared as soon as it leaves a list. So returning one request to its caller
 * cannot return the following ones by mistake.
 */
#include "engine/write/write_request.h"

#include <assert.h>

void commit_waiter_init(struct commit_waiter *waiter) LOCKS_UNCHECKED
{
    mutex_init(&waiter->lock);
    cond_init_untimed(&waiter->wake);
    waiter->state = COMMIT_WAITER_WAITS;
}

void commit_waiter_deinit(struct commit_waiter *waiter)
{
    cond_deinit(&waiter->wake);
    mutex_deinit(&waiter->lock);
}

void commit_waiter_wake(struct commit_waiter *waiter, enum commit_waiter_state state)
{
    mutex_lock(&waiter->lock);
    waiter->state = state;
    cond_signal(&waiter->wake);
    mutex_unlock(&waiter->lock);
}

enum commit_waiter_state commit_waiter_wait(struct commit_waiter *waiter)
{
    mutex_lock(&waiter->lock);
    while (waiter->state == COMMIT_WAITER_WAITS)
        cond_wait(&waiter->wake, &waiter->lock);
    enum commit_waiter_state state = waiter->state;
    if (state == COMMIT_WAITER_LEADS) /* it will wait again, until its request is done */
        waiter->state = COMMIT_WAITER_WAITS;
    mutex_unlock(&waiter->lock);
    return state;
}

void request_take(struct varve_write_request *request)
{
    request->next = NULL;
    pending_of(request)->place = REQUEST_HELD;
}

void request_list_push(struct request_list *list, struct varve_write_request *request)
{
    assert(pending_of(request)->place == REQUEST_HELD && request->next == NULL);
    pending_of(request)->place = REQUEST_LISTED;
    if (list->first == NULL)
        list->first = request;
    else
        list->last->next = request;
    list->last = request;
}

void request_list_push_first(struct request_list *list, struct varve_write_request *request)
{
    assert(pending_of(request)->place == REQUEST_HELD && request->next == NULL);
    pending_of(request)->place = REQUEST_LISTED;
    request->next = list->first;
    if (list->first == NULL)
        list->last = request;
    list->first = request;
}

void request_list_prepend(struct request_list *list, struct request_list *front)
{
    if (front->first == NULL)
        return;
    front->last->next = list->first;
    if (list->first == NULL)
        list->last = front->last;
    list->first = front->first;
    *front = (struct request_list){0};
}

struct varve_write_request *request_list_pop(struct request_list *list)
{
    struct varve_write_request *request = list->first;
    if (request == NULL)
        return NULL;
    assert(pending_of(request)->place == REQUEST_LISTED);
    list->first = request->next;
    request->next = NULL;
    pending_of(request)->place = REQUEST_HELD;
    return request;
}

static void callers_wake(struct request_list *list)
{
    while (list->first != NULL) {
        struct varve_write_request *request = request_list_pop(list);
        pending_of(request)->place = REQUEST_RETURNED;
        commit_waiter_wake(pending_of(request)->waiter, COMMIT_WAITER_DONE);
    }
}

static void receiver_deliver(struct varve_write_receiver *receiver, const struct request_list *list)
{
    for (struct varve_write_request *r = list->first; r != NULL; r = r->next) {
        assert(pending_of(r)->place == REQUEST_LISTED && r->receiver == receiver);
        pending_of(r)->place = REQUEST_RETURNED;
    }
    receiver->deliver(receiver, list->first);
}

void request_list_return(struct request_list *list)
{
    /* Each round takes out the requests of one receiver. Blocking callers have none. */
    while (list->first != NULL) {
        struct varve_write_receiver *receiver = list->first->receiver;
        struct request_list same = {0}, others = {0};
        while (list->first != NULL) {
            struct varve_write_request *request = request_list_pop(list);
            request_list_push(request->receiver == receiver ? &same : &others, request);
        }

        if (receiver == NULL)
            callers_wake(&same);
        else
            receiver_deliver(receiver, &same);
        *list = others;
    }
}

void requests_refuse(struct varve_write_request *requests, enum varve_status status)
{
    struct request_list refused = {0};
    while (requests != NULL) {
        struct varve_write_request *request = requests;
        requests = request->next;
        request_take(request);
        request->status = status;
        request->revision = 0;
        request_list_push(&refused, request);
    }
    request_list_return(&refused);
}
