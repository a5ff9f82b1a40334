/*
 * Finished writes arrive as lists. A committing thread pushes its whole list onto a lock-free stack
 * and writes to the eventfd only if the stack was empty; the loop takes the whole stack at once. So
 * a commit group costs at most one wake-up, however many clients wait for it.
 */
#include "service/scheduler/mailbox.h"

#include <errno.h>
#include <stddef.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include "service/state/node.h"
#include "service/state/service.h"

void mailbox_signal(struct mailbox *mailbox)
{
    uint64_t one = 1;
    ssize_t written = write(mailbox->wake_fd, &one, sizeof one);
    (void)written; /* fails only if the counter is full, and then the loop wakes up anyway */
}

/* Pushes a list of finished requests onto the stack. Called by a committing thread or a worker. */
static void receive(struct varve_write_receiver *receiver, struct varve_write_request *list)
{
    struct mailbox *mailbox = container_of(receiver, struct mailbox, receiver);
    struct varve_write_request *last = list;
    while (last->next != NULL)
        last = last->next;

    struct varve_write_request *head =
        atomic_load_explicit(&mailbox->delivered, memory_order_relaxed);
    do {
        last->next = head;
    } while (!atomic_compare_exchange_weak_explicit(&mailbox->delivered, &head, list,
                                                    memory_order_release, memory_order_relaxed));
    if (head == NULL)
        mailbox_signal(mailbox);
}

enum varve_status mailbox_init(struct mailbox *mailbox)
{
    *mailbox = (struct mailbox){.receiver.deliver = receive};
    mailbox->gathered_end = &mailbox->gathered;
    mailbox->wake_fd = eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC);
    if (mailbox->wake_fd < 0)
        return status_of_errno(errno);
    return VARVE_OK;
}

void mailbox_deinit(struct mailbox *mailbox)
{
    if (mailbox->wake_fd >= 0)
        close(mailbox->wake_fd);
    mailbox->wake_fd = -1;
}

void mailbox_gather(struct mailbox *mailbox, struct cluster_request *request,
                    uint64_t token_generation)
{
    if (mailbox->gathered == NULL || token_generation < mailbox->token_generation)
        mailbox->token_generation = token_generation;
    request->write.next = NULL;
    *mailbox->gathered_end = &request->write;
    mailbox->gathered_end = &request->write.next;
}

void mailbox_submit(struct mailbox *mailbox, struct service *service)
{
    struct varve_write_request *list = mailbox->gathered;
    if (list == NULL)
        return;
    mailbox->gathered = NULL;
    mailbox->gathered_end = &mailbox->gathered;
    service_submit(service, cluster_request_of(list), WORK_ON_LOOP, mailbox->token_generation);
}

void mailbox_start_timer(struct mailbox *mailbox, struct mailbox_timer *timer)
{
    struct mailbox_timer **link = &mailbox->timers;
    while (*link != NULL && (*link)->until_ms <= timer->until_ms)
        link = &(*link)->next;
    timer->next = *link;
    *link = timer;
}

uint64_t mailbox_run_timers(struct mailbox *mailbox, uint64_t now_ms)
{
    while (mailbox->timers != NULL && mailbox->timers->until_ms <= now_ms) {
        struct varve_write_request *request = mailbox->timers->request;
        mailbox->timers = mailbox->timers->next;
        request->status = VARVE_OK;
        request->next = NULL;
        receive(&mailbox->receiver, request);
    }
    return mailbox->timers != NULL ? mailbox->timers->until_ms : UINT64_MAX;
}

bool mailbox_clear_signal(struct mailbox *mailbox)
{
    eventfd_t count = 0;
    (void)eventfd_read(mailbox->wake_fd, &count); /* fails if there is no earlier signal */
    return atomic_load(&mailbox->delivered) == NULL;
}

void mailbox_take(struct mailbox *mailbox,
                  void (*each)(void *context, struct varve_write_request *request), void *context)
{
    if (atomic_load_explicit(&mailbox->delivered, memory_order_relaxed) == NULL)
        return;

    struct varve_write_request *list =
        atomic_exchange_explicit(&mailbox->delivered, NULL, memory_order_acquire);
    while (list != NULL) {
        struct varve_write_request *next = list->next; /* `each` may free the request */
        each(context, list);
        list = next;
    }
}
