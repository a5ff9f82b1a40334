/* "A single server and a node run the same code" in service/README.md lists all differences. */
#include "service/transaction/replica_rules.h"

#include "engine/replica/api.h"
#include "service/transaction/read_barrier.h"

/* A write of one key has at most two conditions, If-Match and If-None-Match. */
#define CONDITIONS_OF_A_KEY 2u
/* The most that a node reads for one condition or increment: a block, which has no value above this
 * size. */
#define LOOKUP_READ_BYTES (16u << 10)

static bool is_replica(struct varve_db *db)
{
    return varve_replica_position(db, NULL, NULL);
}

bool replica_rules_read_time(struct varve_db *db, const struct work *work, uint64_t *ret_unix_ms)
{
    if (!is_replica(db))
        return false;
    *ret_unix_ms = barrier_time_ms(db, work);
    return true;
}

bool replica_rules_must_read_conditions(struct varve_db *db, size_t unread, size_t max_value_bytes)
{
    /* The conditions of a single-key write always pass. So do others, if the largest values would
     * fit the limit. That is checked before each read, so the last value does not count. */
    return unread > CONDITIONS_OF_A_KEY && max_value_bytes > WORK_READ_BYTES / (unread - 1) &&
           is_replica(db);
}

size_t replica_rules_lookup_bytes(struct varve_db *db, size_t count)
{
    return count > 0 && is_replica(db) ? count * LOOKUP_READ_BYTES : 0;
}

bool replica_rules_allow_increments(struct varve_db *db, size_t op_count)
{
    return op_count == 1 ? is_replica(db) : varve_replica_can_mix_increments(db);
}
