/* Where two times are possible, the earlier one is taken, so keys expire late but never early. */
#include "cluster/replication/node_clock.h"

#include <stdckdint.h>

#include "base/minmax.h"

uint64_t node_clock_time_of_entry(const Record__Entry *entry, uint64_t log_time_ms)
{
    const bool is_outdated = entry->resumes_from_ms != 0 && entry->resumes_from_ms != log_time_ms;
    return is_outdated ? 0 : entry->time_ms;
}

bool node_clock_is_resumed_by(const Record__Entry *entry, uint64_t log_time_ms)
{
    return entry->estimate_ms != 0 && node_clock_time_of_entry(entry, log_time_ms) != 0;
}

bool node_clock_may_be_outdated(uint64_t applied_sent_ms, uint64_t timeout_ms, uint64_t now_ms)
{
    /* The node takes requests for one timeout, and they wait for another. Until then their entries
     * must bring the time, or a time to live would count from the past. */
    return now_ms > applied_sent_ms + 2 * timeout_ms;
}

void node_clock_note_sent(struct node_clock *clock, uint64_t number, uint64_t now_ms)
{
    if (clock->marker_number == 0 && clock->has_applied_own)
        clock->marker_number = number;
    if (clock->probe_number == 0 && clock->caught_up_ms != 0 &&
        now_ms >= clock->caught_up_ms + NODE_CLOCK_PROBE_MS)
        clock->probe_number = number;
}

void node_clock_note_applied(struct node_clock *clock, const Record__Entry *entry, bool is_own,
                             uint64_t log_time_ms, uint64_t now_ms)
{
    const bool has_time = node_clock_time_of_entry(entry, log_time_ms) != 0;
    if (has_time)
        clock->is_founding = false;

    /* Ignore all entries until the marker has come back. Earlier ones may be of any age, and so may
     * their times. That includes the node's own first entries, which wait in the log while it
     * fetches a store or replays a backlog. */
    if (clock->caught_up_ms == 0) {
        clock->has_applied_own |= is_own;
        if (is_own && clock->marker_number != 0 && entry->number >= clock->marker_number)
            clock->caught_up_ms = now_ms;
        return;
    }

    if (has_time)
        clock->knows_time = true;

    /* The entry `probe_number` was sent so long after the marker that any node which knows the time
     * has sent one in between. If the time is still unknown by then, no node knows it, and this one
     * may propose to resume it from the log's last time. */
    if (is_own && clock->probe_number != 0 && entry->number >= clock->probe_number)
        clock->resumes_from_ms = log_time_ms;

    /* Another node is starting too, and has sent the time by its wall clock. */
    if (!is_own && entry->estimate_ms != 0) {
        clock->second_estimate_ms = entry->estimate_ms;
        clock->second_estimate_at_ms = now_ms;
    }
}

uint64_t node_clock_resume_ms(const struct node_clock *clock, struct varve_time_estimates own,
                              bool is_alone, uint64_t now_ms)
{
    if (clock->resumes_from_ms == 0) /* another node may still know the time */
        return 0;

    uint64_t estimate_ms = own.by_wall_clock_ms;
    if (clock->second_estimate_ms != 0) {
        /* Take the earlier of two wall clocks, so that one which is ahead cannot expire keys
         * early. */
        const uint64_t age_ms = left_of(now_ms, clock->second_estimate_at_ms);
        estimate_ms = min_u64(estimate_ms, clock->second_estimate_ms + age_ms);
    } else if (!is_alone && !clock->is_founding) {
        /* One wall clock is not trusted. Wait for a second estimate, and if none comes, resume as
         * if no time had passed during the outage. */
        return now_ms >= clock->caught_up_ms + NODE_CLOCK_ALONE_MS ? own.by_uptime_ms : 0;
    }
    /* A wall clock that is behind must not set the time back. */
    return max_u64(estimate_ms, own.by_uptime_ms);
}

uint64_t node_clock_estimate_without_store(const struct replicated_log_nodes *nodes,
                                           uint64_t wall_ms)
{
    /* Take the smallest offset of the nodes that have a store. A single node's offset could be as
     * wrong as its wall clock, and this estimate would then confirm that node's. */
    int64_t offset_ms = INT64_MAX, estimate_ms = 0;
    size_t stores = 0;
    for (const struct replicated_log_node *node = nodes->at; node < nodes->at + nodes->count;
         node++) {
        if (node->listed.version > 0 && node->clock_offset_ms < offset_ms)
            offset_ms = node->clock_offset_ms;
        stores += node->listed.version > 0;
    }
    if (stores < 2 || ckd_add(&estimate_ms, wall_ms, offset_ms))
        return 0;
    return estimate_ms > 0 ? (uint64_t)estimate_ms : 0;
}
