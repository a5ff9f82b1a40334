/* Says how each reason for a retry is forced, and traces the decisions of the scheduler. */
#include "forced.h"
#include "service/scheduler/scheduler.h"

/* The compiler insists on a case for each reason, and test_forced_paths.py on seeing it occur. */
static const char *name_of(enum retry_reason reason)
{
#define CASE(name, how_it_is_forced)                                                               \
    case name:                                                                                     \
        (void)(how_it_is_forced);                                                                  \
        return #name

    switch (reason) {
        CASE(RETRY_NONE, "it is the end of a request");
        CASE(RETRY_BUDGET, STEP_IS_OVER);
        CASE(RETRY_DISK, READ_WOULD_BLOCK);
        CASE(RETRY_SYNC, SUBSCRIPTION_WOULD_BLOCK);
        CASE(RETRY_LONG_WORK, "by the tiny LIMIT_INLINE_JSON_BYTES");
        CASE(RETRY_SCAN, "it is the usual path of KEYS, SCAN, and large pages");
        CASE(RETRY_CACHE_FULL, CACHE_IS_FULL);
        CASE(RETRY_BARRIER, KEY_IS_DUE);
        CASE(RETRY_QUOTA, QUOTA_IS_DENIED);
        CASE(RETRY_IN_COMMIT, KEY_IS_HOT);
        CASE(RETRY_BACKOFF, WRITES_ARE_SLOWED);
        CASE(RETRY_WAIT_IS_OVER, "it follows each wait");
        CASE(RETRY_MAP_CHANGED, MAP_HAS_CHANGED);
        CASE(RETRY_SLOT_FROZEN, SLOT_IS_FROZEN);
        CASE(RETRY_NOT_HERE, MAP_IS_BEHIND);
        CASE(RETRY_CONDITIONS_ON_DISK, CONDITIONS_WOULD_BLOCK);
        CASE(RETRY_CONFLICT, COMMIT_LOSES);
        CASE(RETRY_SHARED_FAILURE, SHARED_BATCH_FAILS);
    }
    return "an unknown reason";
}

static enum scheduler_action trace_decision(const struct scheduler *scheduler,
                                            enum scheduler_action action)
{
    static const char *const actions[] = {[SCHEDULER_FINISH] = "ends",
                                          [SCHEDULER_RESTART] = "restarts",
                                          [SCHEDULER_WAIT] = "waits",
                                          [SCHEDULER_OFFLOAD] = "moves to another thread"};
    forced_trace("%s: the request %s", name_of(scheduler->reason), actions[action]);
    return action;
}

WRAP(scheduler_decide);
enum scheduler_action __wrap_scheduler_decide(struct scheduler *scheduler,
                                              enum varve_status *status)
{
    return trace_decision(scheduler, __real_scheduler_decide(scheduler, status));
}

WRAP(scheduler_decide_commit);
enum scheduler_action __wrap_scheduler_decide_commit(struct scheduler *scheduler,
                                                     enum varve_status *status, bool is_shared)
{
    return trace_decision(scheduler, __real_scheduler_decide_commit(scheduler, status, is_shared));
}
