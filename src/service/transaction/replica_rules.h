/*
 * service/transaction/replica_rules.h: what a transaction does differently on a node of a cluster,
 * whose store is a replica, apart from its barrier (read_barrier.h) and its slots. For the thread
 * that runs the request.
 *
 * Once a batch is in the replicated log, each node has to read the keys of its conditions and
 * increments, on its one applying thread, which can neither wait nor refuse. So these reads are
 * limited and charged before the batch enters the log. A single server limits them at the commit.
 */
#ifndef SERVICE_TRANSACTION_REPLICA_RULES_H
#define SERVICE_TRANSACTION_REPLICA_RULES_H

#include "service/transaction/work_context.h"

/* Sets `*ret_unix_ms` to the present time of the replicated log, from which the time to live of a
 * pending put counts on a node. A single server returns false. */
bool replica_rules_read_time(struct varve_db *db, const struct work *work, uint64_t *ret_unix_ms);

/* Returns whether reading the keys of `unread` conditions could take more than WORK_READ_BYTES, so
 * that the transaction has to read them itself first. A single server returns false. */
bool replica_rules_must_read_conditions(struct varve_db *db, size_t unread, size_t max_value_bytes);

/* Returns how many bytes of the memory for commits `count` conditions and increments cost. A single
 * server returns 0. */
size_t replica_rules_lookup_bytes(struct varve_db *db, size_t count);

/* Returns whether a batch of `op_count` operations may contain increments. A single server returns
 * false. */
bool replica_rules_allow_increments(struct varve_db *db, size_t op_count);

#endif
