/*
 * cluster/replication/thread_entry_points.h: the main functions of a node's threads, which
 * cluster.c starts.
 */
#ifndef CLUSTER_REPLICATION_THREAD_ENTRY_POINTS_H
#define CLUSTER_REPLICATION_THREAD_ENTRY_POINTS_H

/* `cluster` is a struct cluster. */
void *proposer_main(void *cluster);
void *channel_main(void *cluster);
void *applier_main(void *cluster);
void *read_barrier_main(void *cluster);
void *syncer_main(void *cluster);
void *maintenance_main(void *cluster);
void *resync_main(void *cluster);
void *resolver_main(void *cluster);

#endif
