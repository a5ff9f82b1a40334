/*
 * tests/simulation/cluster/etcd_model.h: three members of etcd, as far as a node can tell. They run
 * no Raft: there is one committed history, of which each member has applied a prefix.
 */
#ifndef TESTS_SIMULATION_CLUSTER_ETCD_MODEL_H
#define TESTS_SIMULATION_CLUSTER_ETCD_MODEL_H

#include "base/buf.h"
#include "cluster/etcd/etcd.pb-c.h"
#include "network.h"

/*
 * etcd_members.c: elections, and the calls of etcd's API.
 */

extern struct etcd_faults {
    unsigned down[HOSTS];
    unsigned stalled[HOSTS];         /* it applies nothing, as with a disk that hangs */
    unsigned resets[HOSTS];          /* raising this breaks the member's connections */
    unsigned delays_proposals;       /* some of them, for seconds, so that later ones pass them */
    unsigned delays_large_proposals; /* all of them */
    bool wants_election;
} etcd_faults;

extern const char *const etcd_urls[HOSTS];

void etcd_start(void);
int etcd_leader_seen_by(int member); /* or NO_HOST */

/* A call that has arrived at a member. */
struct rpc {
    int member;
    const char *method; /* such as "Range" */
    struct buf request;
};
void etcd_serve(struct rpc *rpc);

/*
 * connections.c: stands behind cluster/etcd/grpc.h, and runs etcd_serve on a thread for each call.
 */

/* Both return when the message has arrived or is lost. */
void rpc_respond(struct rpc *rpc, const ProtobufCMessage *response);
void rpc_fail(struct rpc *rpc, int grpc_status, const char *reason);
bool rpc_is_awaited(struct rpc *rpc);

/*
 * etcd_keys.c: all keys with all their versions. Results stay valid until the end of the run.
 */

#define ETCD_PAIRS_MAX 64 /* of one response */

int64_t etcd_newest_revision(void);
uint64_t etcd_bytes_written_until(int64_t revision);
/* Returns NULL if the key was absent at that revision. */
Etcd__KeyValue *etcd_get(ProtobufCBinaryData key, int64_t revision);
/* Applies puts and deletes. If they change anything, they share the next revision. */
void etcd_write(Etcd__RequestOp *const *operations, size_t count);

struct etcd_range {
    Etcd__RangeResponse response; /* without a header */
    Etcd__KeyValue pairs[ETCD_PAIRS_MAX], *pointers[ETCD_PAIRS_MAX];
};
void etcd_read(const Etcd__RangeRequest *request, int64_t revision, struct etcd_range *ret_range);

#endif
