/*
 * cluster/replication/node_clock.h: how a starting node learns the time; "Time" in README.md
 * explains the design. It has no lock, thread or clock of its own: the caller provides these.
 * `now_ms` is monotonic, and all other times are store times.
 */
#ifndef CLUSTER_REPLICATION_NODE_CLOCK_H
#define CLUSTER_REPLICATION_NODE_CLOCK_H

#include "cluster/etcd/replicated_log.h"
#include "engine/replica/api.h"

#define NODE_CLOCK_PROBE_MS                                                                        \
    1500u /* a node that knows the time has sent an entry within this time */
#define NODE_CLOCK_ALONE_MS 15000u /* how long a node waits for a second estimate */

/* A zeroed struct is that of a node which has just started. */
struct node_clock {
    bool knows_time;
    /* True if the node's store starts the log, until an entry brings a time. No other node can have
     * a store before that, so there is no second estimate to wait for. */
    bool is_founding;
    /* True once the node has applied an entry of its own. The next one that it sends is the marker.
     * When that has been applied too, the node has caught up with the log. */
    bool has_applied_own;
    uint64_t marker_number; /* 0 until the marker is sent */
    uint64_t caught_up_ms;  /* monotonic; 0 until the marker is applied */
    uint64_t probe_number;  /* the first entry sent NODE_CLOCK_PROBE_MS after that; 0: none yet */
    /* The log time when that entry was applied, which shows that no node knows the time; or 0. */
    uint64_t resumes_from_ms;
    uint64_t second_estimate_ms, second_estimate_at_ms; /* another node's, and when it came */
};

/* The time that an entry brings to a log which is at `log_time_ms`; 0: none. */
uint64_t node_clock_time_of_entry(const Record__Entry *entry, uint64_t log_time_ms);
/* True if a starting node resumes the time with this entry. All clocks are then set to its time. */
bool node_clock_is_resumed_by(const Record__Entry *entry, uint64_t log_time_ms);

/* True if the time may have been resumed without the node's knowledge. `applied_sent_ms` is when
 * the newest entry was sent that it has applied of its own. */
bool node_clock_may_be_outdated(uint64_t applied_sent_ms, uint64_t timeout_ms, uint64_t now_ms);

/* Notes that the node sends its entry `number` for the first time. */
void node_clock_note_sent(struct node_clock *clock, uint64_t number, uint64_t now_ms);
/* Learns from an applied entry what a starting node needs to know about the cluster's time, by
 * which keys expire. Either another node still knows that time, or all have been down, and it has
 * to be resumed by their wall clocks. `is_own`: this process has sent the entry. `log_time_ms` is
 * the cluster's time before it. */
void node_clock_note_applied(struct node_clock *clock, const Record__Entry *entry, bool is_own,
                             uint64_t log_time_ms, uint64_t now_ms);

/* Returns the value from which a starting node proposes to resume the cluster's time (by which keys
 * expire) after an outage of all nodes; 0: it proposes none yet. `own` has this node's two
 * estimates: by its wall clock, and as if no time had passed. `is_alone`: the cluster has no other
 * node. */
uint64_t node_clock_resume_ms(const struct node_clock *clock, struct varve_time_estimates own,
                              bool is_alone, uint64_t now_ms);

/* Estimates the cluster's time for a node without a store, from its wall clock `wall_ms` and the
 * clock offsets in its peers' records. Returns 0 if fewer than two of them have a store. Without
 * this estimate, the node that it must fetch from would wait for NODE_CLOCK_ALONE_MS. */
uint64_t node_clock_estimate_without_store(const struct replicated_log_nodes *nodes,
                                           uint64_t wall_ms);

#endif
