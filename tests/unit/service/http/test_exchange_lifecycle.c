/*
 * Tries every sequence of an exchange's events (handoff to another thread, wait, delivery, close)
 * up to a maximum length. Each sequence ends with delivery and close, in both orders. The exchange
 * must be released exactly once, by its last user.
 */
#include "service/http/exchange_lifecycle.h"

#include "support.h"

#define DEPTH 9

enum event {
    OFFLOAD,
    LINGER,
    SUSPEND,
    DELIVER,
    DELIVER_WITH_ITERATOR,
    CLOSE,
    EVENTS,
};

/* A lifecycle, and what the test tracks about it during one event sequence. */
struct run {
    struct lifecycle life;
    bool has_iterator; /* the iterator was open at the last delivery */
    unsigned closings; /* how often a scanner thread was asked to close the iterator */
    unsigned released;
};

static unsigned runs_ended;

/* libmicrohttpd never closes a suspended connection, and only a request's handler can hand the
 * exchange to another thread. */
static bool can_happen(const struct run *run, enum event event)
{
    const struct lifecycle *life = &run->life;
    switch (event) {
    case OFFLOAD:
        return life->peer == LIFECYCLE_RUNS && !life->offloaded;
    case LINGER:
        return life->peer == LIFECYCLE_RUNS && life->offloaded;
    case SUSPEND:
        return (life->peer == LIFECYCLE_RUNS || life->peer == LIFECYCLE_LINGERS) && life->offloaded;
    case DELIVER:
    case DELIVER_WITH_ITERATOR:
        return life->offloaded;
    case CLOSE:
        return life->peer == LIFECYCLE_RUNS || life->peer == LIFECYCLE_LINGERS;
    case EVENTS:
        break;
    }
    return false;
}

/* Checks that the action is right for the state, and does what it asks for. */
static void check_and_perform(struct run *run, enum lifecycle_action action,
                              enum lifecycle_peer before)
{
    bool is_free = run->life.peer == LIFECYCLE_GONE && !run->life.offloaded;
    ck_assert_uint_eq(run->released, 0);
    ck_assert(is_free == (action == LIFECYCLE_RELEASE || action == LIFECYCLE_CLOSE_SCAN));
    if (action == LIFECYCLE_CLOSE_SCAN) {
        ck_assert(run->has_iterator);
        run->closings++;
        lifecycle_offload(&run->life);
    } else if (action == LIFECYCLE_RELEASE) {
        ck_assert(!run->has_iterator);
        run->released++;
    } else if (action != LIFECYCLE_KEEP) {
        ck_assert_int_eq(action, before == LIFECYCLE_SUSPENDED ? LIFECYCLE_RESUME : LIFECYCLE_ASK);
        ck_assert_int_eq(run->life.peer, LIFECYCLE_RUNS);
    }
}

static void apply_event(struct run *run, enum event event)
{
    enum lifecycle_peer before = run->life.peer;
    switch (event) {
    case OFFLOAD:
        lifecycle_offload(&run->life);
        break;
    case LINGER:
        lifecycle_linger(&run->life);
        break;
    case SUSPEND:
        lifecycle_suspend(&run->life);
        break;
    case DELIVER:
    case DELIVER_WITH_ITERATOR:
        run->has_iterator = event == DELIVER_WITH_ITERATOR && run->closings == 0;
        check_and_perform(run, lifecycle_deliver(&run->life, run->has_iterator), before);
        break;
    case CLOSE:
        check_and_perform(
            run, lifecycle_close(&run->life, !run->life.offloaded && run->has_iterator), before);
        break;
    case EVENTS:
        break;
    }
}

/* Ends a run like a shutdown: other threads return the exchange, and the connection closes. */
static void finish(struct run run, enum event first, enum event second)
{
    while (run.released == 0) {
        enum event event = can_happen(&run, first) ? first : second;
        ck_assert(can_happen(&run, event));
        apply_event(&run, event);
    }
    ck_assert_uint_le(run.closings, 1);
    runs_ended++;
}

static void check_all_event_sequences(const struct run *run, unsigned depth)
{
    if (run->released > 0) {
        runs_ended++;
        return;
    }
    finish(*run, CLOSE, DELIVER);
    finish(*run, DELIVER, CLOSE);
    finish(*run, DELIVER_WITH_ITERATOR, CLOSE);
    for (int event = 0; depth > 0 && event < EVENTS; event++) {
        struct run next = *run;
        if (!can_happen(run, (enum event)event))
            continue;
        apply_event(&next, (enum event)event);
        check_all_event_sequences(&next, depth - 1);
    }
}

/* The events are handoff to another thread, wait, delivery and close. Every possible sequence of
 * up to DEPTH of them must release the exchange once, when nobody uses it and its iterator is
 * closed. */
TEST(exchange_is_released_exactly_once_in_every_order_of_events)
{
    struct run run = {0};
    lifecycle_begin(&run.life);
    runs_ended = 0;

    check_all_event_sequences(&run, DEPTH);

    /* Guards against a search that has tried almost nothing. */
    ck_assert_uint_gt(runs_ended, 1000);
}
