/*
 * The members of the model: who leads, how far each has applied Raft's log, and what they respond.
 * contract.c compares the responses with those of the real etcd.
 */
#include "cluster/etcd/grpc.h"
#include "etcd_model.h"
#include "must.h"

#define HEARTBEAT_TIME (100 * MILLISECOND)
#define ELECTION_TIMEOUT SECOND
#define REQUEST_TIMEOUT (7 * SECOND)
#define RAFT_ENTRIES_MAX (1 << 20)
#define LARGE_PROPOSAL_BYTES 1500
#define EMPTY_DATABASE_BYTES 20000
#define CLUSTER_ID 77

#define GRPC_UNAVAILABLE 14
#define NO_LEADER "etcdserver: no leader"
#define TIMED_OUT "etcdserver: request timed out"
#define FUTURE_REVISION "etcdserver: mvcc: required revision is a future revision"
#define COMPACTED_REVISION "etcdserver: mvcc: required revision has been compacted"

struct etcd_faults etcd_faults;
const char *const etcd_urls[HOSTS] = {"http://host0:2379", "http://host1:2379",
                                      "http://host2:2379"};

/* The state after each committed entry. Elections and compactions take an entry, but no
 * revision. */
static struct state {
    int64_t revision, compacted_revision;
} raft_log[RAFT_ENTRIES_MAX];
static uint64_t committed_index, term;
static int64_t compacted_revision;
static int leader = NO_HOST;

static struct member {
    uint64_t applied_index;
    int leader;                   /* as it believes */
    uint64_t trusts_leader_until; /* unless it hears of it again */
} members[HOSTS];

/*
 * Raft.
 */

static bool can_vote(int member)
{
    return member != NO_HOST && !etcd_faults.down[member] && !network.isolated[member];
}

static bool has_quorum(void)
{
    return can_vote(0) + can_vote(1) + can_vote(2) > HOSTS / 2;
}

static bool reaches_leader(int member)
{
    return can_vote(member) && can_vote(leader) && has_quorum();
}

static bool follows_leader(int member)
{
    return reaches_leader(member) && members[member].leader == leader;
}

int etcd_leader_seen_by(int member)
{
    return etcd_faults.down[member] ? NO_HOST : members[member].leader;
}

static void commit_entry(void)
{
    must(++committed_index < RAFT_ENTRIES_MAX);
    raft_log[committed_index] = (struct state){etcd_newest_revision(), compacted_revision};
    sim_wake(raft_log);
}

/* A member's thread, which applies the committed entries after a delay. */
static void *apply_entries(void *context)
{
    struct member *member = context;
    const int number = (int)(member - members);
    for (;;) {
        while (member->applied_index == committed_index || !follows_leader(number) ||
               etcd_faults.stalled[number])
            (void)sim_wait(raft_log, NEVER);

        const uint64_t index = committed_index;
        network_delay(leader, number, 0);
        member->applied_index = one_in(4) ? random_between(member->applied_index, index) : index;
        sim_wake(member);
    }
    return NULL;
}

static void elect_leader(void)
{
    do
        leader = (int)random_below(HOSTS);
    while (!can_vote(leader));
    term++;
    etcd_faults.wants_election = false;
    commit_entry();
    sim_trace("member %d leads", leader);
    sim_count("elections", 1);
}

/* Lets a member hear of the leader, or give up on it. */
static void send_heartbeat(int number)
{
    struct member *member = &members[number];
    if (reaches_leader(number)) {
        member->leader = leader;
        member->trusts_leader_until =
            sim_now() + random_between(ELECTION_TIMEOUT, 3 * ELECTION_TIMEOUT);
    } else if (sim_now() > member->trusts_leader_until || etcd_faults.down[number]) {
        member->leader = NO_HOST;
        sim_wake(member); /* it may end its watches */
    }
    if (member->applied_index < committed_index) /* a fault may have ended */
        sim_wake(raft_log);
}

static void *hold_elections(void *context)
{
    for (uint64_t election_at = 0;; sim_sleep(HEARTBEAT_TIME)) {
        if (reaches_leader(leader))
            election_at = sim_now() + random_between(ELECTION_TIMEOUT, 2 * ELECTION_TIMEOUT);
        if (has_quorum() && (sim_now() >= election_at || etcd_faults.wants_election))
            elect_leader();
        for (int member = 0; member < HOSTS; member++)
            send_heartbeat(member);
    }
    return NULL;
}

void etcd_start(void)
{
    network.latency = random_magnitude(100, 20 * MILLISECOND);
    network.bytes_per_ms = random_magnitude(5000, 500000);
    raft_log[0].revision = etcd_newest_revision();
    for (int member = 0; member < HOSTS; member++) {
        members[member].leader = NO_HOST;
        sim_spawn(NULL, "etcd-apply", apply_entries, &members[member]);
    }
    sim_spawn(NULL, "etcd-raft", hold_elections, NULL);
}

/*
 * The steps of a call. Those that return false have failed it.
 */

static struct state state_of(const struct rpc *rpc)
{
    return raft_log[members[rpc->member].applied_index];
}

static Etcd__Header header_of(const struct rpc *rpc)
{
    Etcd__Header header = ETCD__HEADER__INIT;
    header.cluster_id = CLUSTER_ID;
    header.member_id = (uint64_t)rpc->member + 1;
    header.revision = state_of(rpc).revision;
    return header;
}

/* etcd does not say that a request is lost, until its own timeout. */
static bool time_out(struct rpc *rpc)
{
    for (const uint64_t until = sim_now() + REQUEST_TIMEOUT;
         sim_now() < until && rpc_is_awaited(rpc);)
        sim_sleep(SECOND);
    rpc_fail(rpc, GRPC_UNAVAILABLE, TIMED_OUT);
    return false;
}

static bool await_applied(struct rpc *rpc, uint64_t index)
{
    const struct member *member = &members[rpc->member];
    for (const uint64_t until = sim_now() + REQUEST_TIMEOUT; member->applied_index < index;) {
        if (!sim_wait(member, until) || !rpc_is_awaited(rpc)) {
            rpc_fail(rpc, GRPC_UNAVAILABLE, TIMED_OUT);
            return false;
        }
    }
    return true;
}

/* Takes a proposal to the leader, and from there to a follower. It may then commit, even if its
 * sender has long given up. */
static bool replicate(struct rpc *rpc)
{
    if (!follows_leader(rpc->member))
        return time_out(rpc);

    const uint64_t first_term = term;
    network_delay(rpc->member, leader, rpc->request.size);
    network_delay(leader, (leader + 1) % HOSTS, rpc->request.size);
    if ((etcd_faults.delays_proposals && one_in(4)) ||
        (etcd_faults.delays_large_proposals && rpc->request.size > LARGE_PROPOSAL_BYTES))
        sim_sleep(random_between(100 * MILLISECOND, REQUEST_TIMEOUT));

    /* A new leader may or may not have it. */
    if (!has_quorum() || (term != first_term && one_in(2)))
        return time_out(rpc);
    return true;
}

/* Waits until the member has all that was committed before, for a linearizable read. */
static bool await_read_index(struct rpc *rpc)
{
    /* A deposed leader may respond from its own state (etcd-io/etcd#20418). */
    if (!follows_leader(rpc->member))
        return (members[rpc->member].leader == rpc->member && !one_in(4)) || time_out(rpc);

    const uint64_t index = committed_index;
    network_delay(rpc->member, leader, 0);
    network_delay(leader, (leader + 1) % HOSTS, 0);
    return await_applied(rpc, index);
}

/*
 * The calls.
 */

static void serve_range(struct rpc *rpc, const void *message)
{
    const Etcd__RangeRequest *request = message;
    if (!request->serializable && !await_read_index(rpc))
        return;

    Etcd__Header header = header_of(rpc);
    const int64_t revision = request->revision != 0 ? request->revision : header.revision;
    if (revision > header.revision) {
        rpc_fail(rpc, GRPC_OUT_OF_RANGE, FUTURE_REVISION);
    } else if (revision < state_of(rpc).compacted_revision) {
        rpc_fail(rpc, GRPC_OUT_OF_RANGE, COMPACTED_REVISION);
    } else {
        struct etcd_range range;
        etcd_read(request, revision, &range);
        range.response.header = &header;
        rpc_respond(rpc, &range.response.base);
    }
}

static void serve_transaction(struct rpc *rpc, const void *message)
{
    const Etcd__TxnRequest *request = message;
    if (!replicate(rpc))
        return;

    Etcd__TxnResponse response = ETCD__TXN_RESPONSE__INIT;
    response.succeeded = true;
    for (size_t i = 0; i < request->n_compare; i++) {
        const Etcd__KeyValue *pair = etcd_get(request->compare[i]->key, etcd_newest_revision());
        if ((pair != NULL ? pair->mod_revision : 0) != request->compare[i]->mod_revision)
            response.succeeded = false;
    }

    struct etcd_range range;
    Etcd__ResponseOp result = ETCD__RESPONSE_OP__INIT, *results = &result;
    if (response.succeeded) {
        etcd_write(request->success, request->n_success);
    } else {
        etcd_read(request->failure->range, etcd_newest_revision(), &range);
        result.range = &range.response;
        response.responses = &results;
        response.n_responses = 1;
    }
    commit_entry();

    Etcd__Header header = header_of(rpc);
    header.revision = etcd_newest_revision();
    response.header = &header;
    if (await_applied(rpc, committed_index))
        rpc_respond(rpc, &response.base);
}

static void serve_compaction(struct rpc *rpc, const void *message)
{
    const Etcd__CompactionRequest *request = message;
    if (!replicate(rpc))
        return;

    const char *refusal = NULL;
    if (request->revision > etcd_newest_revision())
        refusal = FUTURE_REVISION;
    else if (request->revision <= compacted_revision)
        refusal = COMPACTED_REVISION;
    else
        compacted_revision = request->revision;
    commit_entry();
    sim_trace("etcd keeps revisions %" PRId64 " to %" PRId64, compacted_revision,
              etcd_newest_revision());
    sim_count("trims of the log", refusal == NULL);

    if (!await_applied(rpc, committed_index))
        return;
    if (refusal != NULL)
        rpc_fail(rpc, GRPC_OUT_OF_RANGE, refusal);
    else
        rpc_respond(rpc, &(Etcd__CompactionResponse)ETCD__COMPACTION_RESPONSE__INIT.base);
}

/* Sends the next puts of `key` after `revision`. Returns the revision that it has got to. */
static int64_t send_events(struct rpc *rpc, ProtobufCBinaryData key, int64_t revision)
{
    Etcd__Event events[ETCD_PAIRS_MAX], *pointers[ETCD_PAIRS_MAX];
    Etcd__WatchResponse response = ETCD__WATCH_RESPONSE__INIT;
    response.events = pointers;
    while (revision < state_of(rpc).revision && response.n_events < ETCD_PAIRS_MAX) {
        Etcd__Event *event = &events[response.n_events];
        etcd__event__init(event);
        event->kv = etcd_get(key, ++revision);
        if (event->kv != NULL && event->kv->mod_revision == revision)
            pointers[response.n_events++] = event;
    }
    if (response.n_events > 0)
        rpc_respond(rpc, &response.base);
    return revision;
}

static void serve_watch(struct rpc *rpc, const void *message)
{
    const Etcd__WatchRequest *request = message;
    Etcd__WatchResponse response = ETCD__WATCH_RESPONSE__INIT;
    Etcd__Header header = header_of(rpc);
    response.header = &header;
    response.created = true;
    rpc_respond(rpc, &response.base);

    for (int64_t revision = header.revision; rpc_is_awaited(rpc);) {
        /* etcd lets a watch outlast an ordinary election. */
        if (sim_now() > members[rpc->member].trusts_leader_until + 3 * ELECTION_TIMEOUT) {
            rpc_fail(rpc, GRPC_UNAVAILABLE, NO_LEADER);
            return;
        }
        if (revision + 1 < state_of(rpc).compacted_revision) {
            response.canceled = true;
            rpc_respond(rpc, &response.base);
            return;
        }
        if (revision < state_of(rpc).revision)
            revision = send_events(rpc, request->create->key, revision);
        else
            (void)sim_wait(&members[rpc->member], NEVER);
    }
}

static void serve_status(struct rpc *rpc, const void *message)
{
    const struct member *member = &members[rpc->member];
    const uint64_t kept_bytes = etcd_bytes_written_until(state_of(rpc).revision) -
                                etcd_bytes_written_until(state_of(rpc).compacted_revision);
    Etcd__Header header = header_of(rpc);
    Etcd__StatusResponse response = ETCD__STATUS_RESPONSE__INIT;
    response.header = &header;
    response.leader = (uint64_t)member->leader + 1;
    response.applied_index = member->applied_index;
    response.committed_index =
        follows_leader(rpc->member) ? committed_index : member->applied_index;
    response.db_size = response.db_size_in_use = (int64_t)(EMPTY_DATABASE_BYTES + kept_bytes);
    rpc_respond(rpc, &response.base);
}

static void serve_member_list(struct rpc *rpc, const void *message)
{
    Etcd__Member listed[HOSTS], *pointers[HOSTS];
    for (int i = 0; i < HOSTS; i++) {
        etcd__member__init(&listed[i]);
        listed[i].id = (uint64_t)i + 1;
        listed[i].client_urls = (char **)&etcd_urls[i];
        listed[i].n_client_urls = 1;
        pointers[i] = &listed[i];
    }

    Etcd__Header header = header_of(rpc);
    Etcd__MemberListResponse response = ETCD__MEMBER_LIST_RESPONSE__INIT;
    response.header = &header;
    response.members = pointers;
    response.n_members = HOSTS;
    rpc_respond(rpc, &response.base);
}

void etcd_serve(struct rpc *rpc)
{
    static const struct method {
        const char *name;
        const ProtobufCMessageDescriptor *request_type;
        void (*serve)(struct rpc *rpc, const void *message);
    } methods[] = {
        {"Range", &etcd__range_request__descriptor, serve_range},
        {"Txn", &etcd__txn_request__descriptor, serve_transaction},
        {"Compact", &etcd__compaction_request__descriptor, serve_compaction},
        {"Watch", &etcd__watch_request__descriptor, serve_watch},
        {"Status", &etcd__empty__descriptor, serve_status},
        {"MemberList", &etcd__empty__descriptor, serve_member_list},
    };
    if (members[rpc->member].leader == NO_HOST) { /* grpc.c asks for this refusal */
        rpc_fail(rpc, GRPC_UNAVAILABLE, NO_LEADER);
        return;
    }

    const struct method *method = methods;
    while (strcmp(method->name, rpc->method) != 0)
        CHECK(++method < methods + ARRAY_COUNT(methods), "the model lacks %s", rpc->method);
    ProtobufCMessage *request =
        protobuf_c_message_unpack(method->request_type, NULL, rpc->request.size, rpc->request.data);
    method->serve(rpc, request);
    grpc_message_free(request);
}
