/*
 *              begin          offload, linger       suspend
 *   (unused) ---------> RUNS ---------------> LINGERS ------> SUSPENDED
 *                         ^   <- deliver: ASK -'                 |
 *                         '------------- deliver: RESUME --------'
 *
 * A connection may close in state RUNS or LINGERS. If the exchange is offloaded at that moment, it
 * is freed when it is delivered back; otherwise it is freed on close. Freeing an iterator may wait
 * for the disk, so an exchange with an open iterator is first offloaded to a scanner once more,
 * without a connection.
 *
 * The state changes on delivery rather than in the handler that uses the result, because no handler
 * is called if the connection has already closed.
 */
#include "service/http/exchange_lifecycle.h"

#include <assert.h>

void lifecycle_begin(struct lifecycle *life)
{
    assert(life->peer == LIFECYCLE_GONE && !life->offloaded);
    life->peer = LIFECYCLE_RUNS;
}

void lifecycle_offload(struct lifecycle *life)
{
    assert(!life->offloaded);
    life->offloaded = true;
}

void lifecycle_linger(struct lifecycle *life)
{
    assert(life->offloaded && life->peer == LIFECYCLE_RUNS);
    life->peer = LIFECYCLE_LINGERS;
}

void lifecycle_suspend(struct lifecycle *life)
{
    assert(life->offloaded && (life->peer == LIFECYCLE_RUNS || life->peer == LIFECYCLE_LINGERS));
    life->peer = LIFECYCLE_SUSPENDED;
}

/* Called when neither a connection nor another thread uses the exchange. */
static enum lifecycle_action action_when_unused(bool has_iterator)
{
    return has_iterator ? LIFECYCLE_CLOSE_SCAN : LIFECYCLE_RELEASE;
}

enum lifecycle_action lifecycle_deliver(struct lifecycle *life, bool has_iterator)
{
    assert(life->offloaded);
    enum lifecycle_peer before = life->peer;
    life->offloaded = false;
    if (before == LIFECYCLE_GONE)
        return action_when_unused(has_iterator);
    life->peer = LIFECYCLE_RUNS;
    if (before == LIFECYCLE_SUSPENDED)
        return LIFECYCLE_RESUME;
    return before == LIFECYCLE_LINGERS ? LIFECYCLE_ASK : LIFECYCLE_KEEP;
}

enum lifecycle_action lifecycle_close(struct lifecycle *life, bool has_iterator)
{
    assert(life->peer == LIFECYCLE_RUNS || life->peer == LIFECYCLE_LINGERS);
    life->peer = LIFECYCLE_GONE;
    return life->offloaded ? LIFECYCLE_KEEP : action_when_unused(has_iterator);
}
