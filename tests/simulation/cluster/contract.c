/* After each call, this also prints a digest of all keys with their revisions and versions. */
#include "contract.h"

#include <stdio.h>

#include "cluster/etcd/admin.h"
#include "cluster/etcd/replicated_log.h"
#include "must.h"
#include "os/clock.h"

#define WAIT_MS 60000
#define UNTIL_MS (monotonic_ms() + WAIT_MS)
#define POLL_US 100000
#define FUTURE_REVISION 1000
#define HISTORY 42

static struct grpc_channel connection, *const etcd = &connection;

static void print_status(const char *call, enum varve_status status)
{
    printf("> %s: %s %s\n", call, varve_status_name(status), status < 0 ? etcd->error : "");
}

static void print_status_and_keys(const char *call, enum varve_status status)
{
    struct replicated_log_state state = {0};
    print_status(call, status);
    must_ok(replicated_log_read_state(etcd, UNTIL_MS, &state));
    printf(">   revision %" PRIu64 ", digest %" PRIx64 "\n", state.revision, state.digest);
}
#define PRINT(call) print_status_and_keys(#call, replicated_log_##call)

static enum varve_status print_entry(void *ret_version, const struct replicated_log_entry *entry)
{
    printf(">   entry %" PRIu64 " at revision %" PRIu64 ": %.*s\n", entry->version, entry->revision,
           (int)entry->bytes.size, (const char *)entry->bytes.data);
    *(uint64_t *)ret_version = entry->version;
    return VARVE_OK;
}

/* Waits until the member has a quorum and is up to date, and returns what it says of itself. */
static struct member_status await_status(void)
{
    struct member_list list;
    struct member_status status;
    while (admin_list(etcd, UNTIL_MS, &list) != VARVE_OK)
        sleep_us(POLL_US);
    must_ok(admin_status(etcd, UNTIL_MS, &status));
    must(list.count == CONTRACT_MEMBERS && member_list_find(&list, status.leader_id) != NULL);
    return status;
}

static struct member_status connect_to(const char *url)
{
    static struct url address;
    struct grpc_sockets sockets;
    must(grpc_address_parse(varve_slice_str(url), &address));
    must(grpc_resolve(&address, &sockets) == NULL);
    while (grpc_connect(etcd, &address, &sockets, NULL, WAIT_MS) != VARVE_OK)
        sleep_us(POLL_US);
    return await_status();
}

/* Reads through a follower rely on this number: only an entry that is no write raises it. */
static void print_whether_index_has_outrun_revision(const char *after)
{
    static uint64_t last_gap;
    const struct member_status status = await_status();
    const uint64_t gap = status.committed_index - status.revision;
    if (after != NULL)
        printf("> after %s, index minus revision has grown: %d\n", after, gap > last_gap);
    last_gap = gap;
}

static void create_cluster(void)
{
    Record__Origin origin = RECORD__ORIGIN__INIT, *found = NULL;
    uint64_t revision = 0;
    PRINT(check_origin(etcd, HISTORY, UNTIL_MS));
    for (origin.history = HISTORY; origin.history <= HISTORY + 1; origin.history++) {
        PRINT(origin(etcd, &origin, varve_slice_str(""), UNTIL_MS, &found, &revision));
        printf(">   history %" PRIu64 " at revision %" PRIu64 "\n", found->history, revision);
        grpc_message_free(found);
    }
}

/* Asks for an entry before it is sent, sends it twice, and asks again. */
static void propose_twice(struct replicated_log_proposal *proposal, const char *entry)
{
    struct replicated_log_fence fence;
    proposal->entry = varve_slice_str(entry);
    PRINT(await_proposal(etcd, proposal, UNTIL_MS, &fence));
    print_whether_index_has_outrun_revision(NULL);
    for (int copy = 0; copy < 2; copy++) {
        PRINT(propose(etcd, proposal, UNTIL_MS, &fence));
        printf(">   fence %" PRIu64 ", is new: %d\n", fence.revision, fence.is_new);
        print_whether_index_has_outrun_revision("a proposal");
    }
    PRINT(await_proposal(etcd, proposal, UNTIL_MS, &fence));
    proposal->fence = fence.revision;
}

/* Writes three entries: a claim, one with a part of a large batch, and one that deletes that. */
static void write_entries(void)
{
    struct replicated_log_proposal proposal = {.node = "a", .is_claim = true};
    propose_twice(&proposal, "claim");

    const Record__Parts parts = {.id = 1, .count = 1, .part_bytes = sizeof "part" - 1};
    proposal = (struct replicated_log_proposal){
        .node = "a", .fence = proposal.fence, .part = varve_slice_str("part"), .part_id = parts.id};
    propose_twice(&proposal, "first half");
    proposal = (struct replicated_log_proposal){
        .node = "a", .fence = proposal.fence, .dropped_id = parts.id};
    propose_twice(&proposal, "second half");

    struct buf bytes = {0};
    PRINT(read_parts(etcd, "a", &parts, proposal.fence, WAIT_MS, &bytes));
    PRINT(read_parts(etcd, "a", &parts, proposal.fence - 1, WAIT_MS, &bytes));
    buf_deinit(&bytes);

    struct replicated_log_fence fence;
    PRINT(replace_tokens(etcd, varve_slice_str("tokens"), UNTIL_MS, &(uint64_t){0}));
    PRINT(propose(etcd, &proposal, UNTIL_MS, &fence));
    PRINT(forget(etcd, "a", proposal.fence, UNTIL_MS));
    for (int round = 0; round < 2; round++) { /* a deleted key begins again with version 1 */
        PRINT(begin_resync(etcd, "a", &(struct replicated_log_nodes){0}, UNTIL_MS));
        PRINT(end_resync(etcd, "a", UNTIL_MS));
    }
}

static void read_and_trim(void)
{
    const uint64_t kept = 4; /* the revision of the second entry */
    uint64_t version = 0;
    PRINT(read(etcd, 1, kept + 2, WAIT_MS, print_entry, &version));
    PRINT(check_position(etcd, /* version */ 2, kept, UNTIL_MS));
    PRINT(read(etcd, FUTURE_REVISION, FUTURE_REVISION, WAIT_MS, print_entry, &version));

    print_whether_index_has_outrun_revision(NULL);
    PRINT(trim(etcd, kept, UNTIL_MS));
    print_whether_index_has_outrun_revision("trimming");
    PRINT(trim(etcd, kept, UNTIL_MS));
    PRINT(trim(etcd, FUTURE_REVISION, UNTIL_MS));
    PRINT(read(etcd, kept - 1, kept - 1, WAIT_MS, print_entry, &version));
    PRINT(read(etcd, kept, kept, WAIT_MS, print_entry, &version));
}

void print_contract(const char *const urls[CONTRACT_MEMBERS], void (*kill_member)(int member))
{
    int leader = 0;
    while (!connect_to(urls[leader]).is_leader)
        leader = (leader + 1) % CONTRACT_MEMBERS;
    (void)connect_to(urls[(leader + 1) % CONTRACT_MEMBERS]);
    create_cluster();

    struct grpc_call *watch = NULL;
    uint64_t head = 0, version = 0, newest_version = 0;
    PRINT(follow(etcd, UNTIL_MS, &watch, &head));
    write_entries();
    PRINT(version(etcd, UNTIL_MS, &newest_version));
    printf("> the watch has begun after revision %" PRIu64 "\n", head);
    while (version < newest_version)
        must_ok(replicated_log_next(etcd, watch, UNTIL_MS, print_entry, &version));
    read_and_trim();

    print_whether_index_has_outrun_revision(NULL);
    kill_member(leader);
    print_whether_index_has_outrun_revision("an election");

    kill_member((leader + 2) % CONTRACT_MEMBERS);
    print_status("a watch without a quorum",
                 replicated_log_next(etcd, watch, UNTIL_MS, print_entry, &version));
    print_status("a local read without a quorum", replicated_log_head(etcd, UNTIL_MS, &head));
    grpc_close(etcd);
}
