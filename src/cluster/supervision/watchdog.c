/* Finds a child that runs but does not work. "The child" in README.md has the argument. */
#include "cluster/supervision/round.h"

#include "base/minmax.h"

#define CHECK_EVERY_MS 2000u
#define LIMIT_TIMEOUTS 3u /* times cluster_timeout, so 15 s by default */
#define LIMIT_MS_MIN 10000u
#define DOUBLINGS_MAX 2u
#define STARTING_DOUBLINGS_MAX 8u /* a child that has never responded may be loading a snapshot */
#define BLOCKED_PAUSE_MS 5000u

/* Returns what is wrong with the child, or NULL. */
static const char *find_fault(struct members *members)
{
    /* A starting etcd serves no client until it has found a quorum. So silence counts only if it
     * has responded before, or if the others have a quorum. */
    const bool is_down = probe_own_state(members) == MEMBER_DOWN;
    if (contact_open(members, members->nearest[0])->failures == 0 && !is_down)
        members->watchdog.has_responded = true;
    if ((is_down && members->watchdog.has_responded) || members->missed_lists > 0)
        return "does not serve requests";
    return probe_is_deaf(members, &members->local) ? "accepts no connection at its peer port"
                                                   : NULL;
}

/* Returns whether a restart leaves the cluster with the quorum that it has now. */
static bool can_spare_vote(struct members *members, const struct contact *source)
{
    const struct members_view *view = &members->view;
    const bool is_working = probe_own_state(members) >= MEMBER_FOLLOWER;

    /* Without a quorum there is none to lose. Nobody could ever join an only voter that is deaf,
     * and its node holds requests back during the restart. */
    if ((source == NULL && view->healthy_voters == 0) || view->voters == 1)
        return true;

    /* The view may be seconds old, so the others are asked again. */
    size_t others = 0;
    for (const struct member_view *one = view->at; one < view->at + view->count; one++) {
        struct host host;
        if (one->listed.id == view->own_id || one->listed.is_learner ||
            !host_of_member(&one->listed, &host))
            continue;

        /* Of several deaf voters, that with the lowest id goes first. Its port is tested before its
         * status, so that one which is just being stopped fails one of the two. */
        const bool goes_first =
            is_working && one->listed.id < view->own_id && probe_is_deaf(members, &host);
        if (!probe_runs_member(members, &one->listed))
            continue;
        if (goes_first)
            return false;
        others++;
    }
    return 2 * others > view->voters;
}

void watchdog_check(struct members *members, const struct contact *source)
{
    struct watchdog *watchdog = &members->watchdog;
    const uint64_t now_ms = monotonic_ms();
    if (watchdog->child_ms != members->started_ms)
        *watchdog = (struct watchdog){members->started_ms, .due_ms = now_ms + CHECK_EVERY_MS,
                                      .doublings = watchdog->doublings};
    if (members->child.pid == 0 || now_ms < watchdog->due_ms)
        return;
    watchdog->due_ms = now_ms + CHECK_EVERY_MS;

    const char *fault = find_fault(members);
    if (fault == NULL) {
        watchdog->failing_ms = 0;
        if (now_ms > members->started_ms + ROUND_STEADY_MS)
            watchdog->doublings = 0;
        return;
    }

    /* The limit doubles with each restart, so an etcd that is only slow gets its time in the end.
     */
    const uint64_t limit_ms = max_u64(LIMIT_TIMEOUTS * members->options.timeout_ms, LIMIT_MS_MIN)
                              << watchdog->doublings;
    if (watchdog->failing_ms == 0)
        watchdog->failing_ms = now_ms;
    if (now_ms < watchdog->failing_ms + limit_ms)
        return;

    if (!can_spare_vote(members, source)) {
        log_write(&members->options.log, VARVE_LOG_WARNING,
                  "etcd %s, but is not restarted yet, because the quorum needs its vote", fault);
        watchdog->due_ms = monotonic_ms() + BLOCKED_PAUSE_MS;
        return;
    }

    log_write(&members->options.log, VARVE_LOG_WARNING,
              "etcd %s; restarting it after %" PRIu64 " s", fault, limit_ms / 1000);
    atomic_store(&members->has_vote, false);
    child_stop(&members->child);
    members->view.restarts++;
    watchdog->doublings = (unsigned)min_u64(
        watchdog->doublings + 1, watchdog->has_responded ? DOUBLINGS_MAX : STARTING_DOUBLINGS_MAX);
}
