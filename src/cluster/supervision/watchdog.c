/*
 * The first half of this file only decides, without I/O. The second half probes the child, and
 * restarts it.
 */
#include "cluster/supervision/watchdog.h"

#include "base/minmax.h"
#include "os/clock.h"

/* It takes two checks to see that a child catches up. After a partition, the node may read the log
 * from the other members for those seconds. At 40 Mbit/s, it read between 0 and 32 MB from them in
 * 15 runs. */
#define CHECK_EVERY_MS 2000u
#define LIMIT_TIMEOUTS 3u /* times cluster_timeout, so 15 s by default */
#define LIMIT_MS_MIN 10000u
#define DOUBLINGS_MAX 2u
#define STARTING_DOUBLINGS_MAX 8u /* a child that has never responded may be loading a snapshot */
#define BLOCKED_PAUSE_MS 5000u
/* Heartbeats and probes alone make etcd read about a quarter of this. */
#define BUSY_BYTES_PER_MS 16u

/* Deciding */

bool watchdog_begin_check(struct watchdog *watchdog, uint64_t started_ms, bool child_runs,
                          uint64_t now_ms)
{
    if (watchdog->started_ms != started_ms)
        *watchdog = (struct watchdog){.started_ms = started_ms,
                                      .sample = {.at_ms = started_ms},
                                      .due_ms = now_ms + CHECK_EVERY_MS,
                                      .doublings = watchdog->doublings};
    if (!child_runs || now_ms < watchdog->due_ms)
        return false;
    watchdog->due_ms = now_ms + CHECK_EVERY_MS;
    return true;
}

bool watchdog_sees_hang(const struct watchdog *watchdog, bool is_down, unsigned missed_lists)
{
    /* A starting etcd serves no client until it has found a quorum. So silence counts only if it
     * has responded before, or if the others have a quorum: one has given the list in its place. */
    return (is_down && watchdog->has_responded) || missed_lists > 0;
}

static bool has_read_much(const struct progress_sample *last, const struct progress_sample *sample)
{
    return left_of(sample->read_bytes, last->read_bytes) >
           (sample->at_ms - last->at_ms) * BUSY_BYTES_PER_MS;
}

void watchdog_record_sample(struct watchdog *watchdog, const struct progress_sample *sample)
{
    const struct progress_sample *last = &watchdog->sample;
    const bool receives_snapshot = sample->snapshot_bytes > last->snapshot_bytes;

    /* An etcd that hangs may still receive all new entries. So reading counts only while it starts,
     * or while it lacks entries that the others had at the last check already. */
    const bool is_behind = sample->responds && sample->own_index < last->others_index;
    if (receives_snapshot ||
        (has_read_much(last, sample) && (!watchdog->has_responded || is_behind)))
        watchdog->progress_ms = sample->at_ms;
    watchdog->sample = *sample;
}

uint64_t watchdog_limit_ms(const struct watchdog *watchdog, uint64_t timeout_ms)
{
    return max_u64(LIMIT_TIMEOUTS * timeout_ms, LIMIT_MS_MIN) << watchdog->doublings;
}

bool watchdog_record_check(struct watchdog *watchdog, bool has_failed, uint64_t timeout_ms,
                           uint64_t now_ms)
{
    if (!has_failed) {
        watchdog->failing_ms = 0;

        /* Restarts double the time for which a child may fail. Undo that only for one that has
         * worked for long. */
        if (now_ms > watchdog->started_ms + ROUND_STEADY_MS)
            watchdog->doublings = 0;
        return false;
    }

    if (watchdog->failing_ms == 0)
        watchdog->failing_ms = now_ms;

    /* A child that catches up serves nothing, and a restart would throw its progress away. */
    const uint64_t since_ms = max_u64(watchdog->failing_ms, watchdog->progress_ms);
    return now_ms >= since_ms + watchdog_limit_ms(watchdog, timeout_ms);
}

void watchdog_record_restart(struct watchdog *watchdog)
{
    const unsigned doublings_max = watchdog->has_responded ? DOUBLINGS_MAX : STARTING_DOUBLINGS_MAX;
    watchdog->doublings = (unsigned)min_u64(watchdog->doublings + 1, doublings_max);
}

/* Probing and restarting */

/* Returns the highest index that another member has committed, by this round's probes. If none has
 * responded, as on a link that the missed entries fill, any index may be behind: UINT64_MAX. */
static uint64_t highest_index_of_others(struct members *members)
{
    const struct members_view *view = &members->view;
    uint64_t highest = 0;
    for (const struct member_view *one = view->at; one < view->at + view->count; one++) {
        const struct contact *contact = contact_open_member(members, &one->listed);
        if (one->listed.id != view->own_id && contact->failures == 0)
            highest = max_u64(highest, contact->status.committed_index);
    }
    return highest == 0 && view->count > 1 ? UINT64_MAX : highest;
}

/* Measures the child's progress. */
static struct progress_sample take_sample(struct members *members, uint64_t now_ms)
{
    struct progress_sample sample = {.at_ms = now_ms,
                                     .snapshot_bytes = space_incoming_snapshot_bytes(members),
                                     .read_bytes = child_process_read_bytes(&members->child),
                                     .others_index = highest_index_of_others(members)};

    /* The index matters only then, and asking a child that is frozen would delay its restart. */
    if (has_read_much(&members->watchdog.sample, &sample))
        sample.responds = probe_own_index(members, &sample.own_index);
    return sample;
}

/* Probes the child. Returns what is wrong with it, as a text for the log, or NULL. */
static const char *find_fault(struct members *members)
{
    const bool is_down = probe_own_state(members) == MEMBER_DOWN;
    const struct contact *own = contact_open(members, members->nearest[0]);
    if (own->failures == 0 && !is_down)
        members->watchdog.has_responded = true;

    if (watchdog_sees_hang(&members->watchdog, is_down, members->missed_lists))
        return "is not serving requests";
    if (probe_is_deaf(members, &members->local))
        return "is not accepting connections on its peer port";
    return NULL;
}

/* Returns whether this machine's faulty etcd may be restarted now: the other voters must be a
 * quorum without it, and this member must be the next. The fault may be that it is "deaf": it
 * still votes, but accepts no new connection from peers. `has_list`: a member with a quorum has
 * responded in this round. */
static bool may_restart_child(struct members *members, bool has_list)
{
    const struct members_view *view = &members->view;
    const bool is_working = probe_own_state(members) >= MEMBER_FOLLOWER;

    /* If the cluster has no quorum, a restart cannot cost it. A single voter is restarted too:
     * nobody could ever join it while it is deaf, and its node holds requests back meanwhile. */
    if ((!has_list && view->healthy_voters == 0) || view->voters == 1)
        return true;

    /* The view may be seconds old, so the others are asked again. */
    size_t others = 0;
    for (const struct member_view *one = view->at; one < view->at + view->count; one++) {
        struct host host;
        if (one->listed.id == view->own_id || one->listed.is_learner ||
            !host_of_member(&one->listed, &host))
            continue;

        /* If this member and others are deaf but still vote, the one with the lowest id is
         * restarted first. Test the other's peer port before its status. One that is just being
         * stopped then fails one of the two tests, and does not count for the quorum. */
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

void watchdog_check(struct members *members, bool has_list)
{
    struct watchdog *watchdog = &members->watchdog;
    const uint64_t now_ms = monotonic_ms(), timeout_ms = members->options.timeout_ms;
    if (!watchdog_begin_check(watchdog, members->started_ms, members->child.pid != 0, now_ms))
        return;

    const struct progress_sample sample = take_sample(members, now_ms);
    watchdog_record_sample(watchdog, &sample);
    const char *fault = find_fault(members);
    const bool needs_restart = watchdog_record_check(watchdog, fault != NULL, timeout_ms, now_ms);
    if (!needs_restart)
        return;

    /* A member that accepts no new connection still votes over those that it has, so a restart may
     * cost the quorum. */
    if (!may_restart_child(members, has_list)) {
        log_write(&members->options.log, VARVE_LOG_WARNING,
                  "etcd %s, but has not been restarted yet because the quorum needs its vote",
                  fault);
        watchdog->due_ms = monotonic_ms() + BLOCKED_PAUSE_MS;
        return;
    }

    log_write(&members->options.log, VARVE_LOG_WARNING,
              "etcd %s; restarting it after %" PRIu64 " s", fault,
              watchdog_limit_ms(watchdog, timeout_ms) / 1000);
    atomic_store(&members->has_vote, false);
    child_process_stop(&members->child);
    members->view.restarts++;
    watchdog_record_restart(watchdog);
}
