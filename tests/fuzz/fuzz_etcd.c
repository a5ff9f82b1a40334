/* Fuzz target: what etcd sends. The first byte selects a call of the log, and says whether the rest
 * is all that the server sends, or the message in a well-formed response. */
#include "../unit/cluster/script.h"
#include "base/slice.h"
#include "cluster/etcd/admin.h"
#include "cluster/etcd/log.h"
#include "fuzz.h"

enum call { ORIGIN, PROPOSE, READ, PARTS, FOLLOW, STATUS, NODES, CALLS };

#define BYTES(literal)                                                                             \
    {                                                                                              \
        (const uint8_t *)literal, sizeof(literal) - 1                                              \
    }
#define HEADER "\x0a\x02\x18\x2a"
/* A key at revision 7, with a node's record as its value. */
#define PAIR "\x23\x0a\x0dvarve/nodes/a\x18\x07\x20\x01\x2a\x0e\x08\x01\x22\x0ahttp://a:1"
#define PAIR_RANGE HEADER "\x12" PAIR

static void respond(struct buf *out, enum call call, struct varve_slice message)
{
    script_begin(out);
    if (call == FOLLOW)
        script_message(out, 6, varve_slice_str(HEADER "\x18\x01"));
    script_message(out, (uint32_t)message.size, message);
    script_end(out, "0", "");
}

bool fuzz_seed(unsigned which, struct buf *out)
{
    static const struct varve_slice messages[CALLS] = {
        [ORIGIN] = BYTES(HEADER "\x12\x0b\x18\x02\x20\x01\x2a\x05\x08\x01\x12\x01x"),
        [PROPOSE] = BYTES(HEADER "\x1a\x2b\x0a\x29" PAIR_RANGE),
        [READ] = BYTES(PAIR_RANGE),
        [PARTS] = BYTES(PAIR_RANGE),
        [FOLLOW] = BYTES(HEADER "\x5a\x25\x12" PAIR),
        [STATUS] = BYTES(HEADER "\x12\x01v\x42\x07NOSPACE\x48\x05"),
        [NODES] = BYTES(PAIR_RANGE)};
    if (which >= 2 * CALLS)
        return false;
    must_ok(buf_append_byte(out, (uint8_t)which));
    if (which < CALLS)
        must_ok(buf_append_slice(out, messages[which]));
    else
        respond(out, which % CALLS, messages[which % CALLS]);
    return true;
}

static enum varve_status check_entry(void *context, const struct log_entry *entry)
{
    must(entry->version > 0 && entry->revision > 0 && entry->revision <= INT64_MAX);
    (void)log_hash_part(0, entry->bytes);
    return VARVE_OK;
}

static enum varve_status perform(struct grpc_channel *channel, enum call call, struct buf *out)
{
    static struct log_nodes nodes;
    const uint64_t never = UINT64_MAX / 2; /* the server has closed, so nothing waits */
    uint64_t number = 0;
    enum varve_status status = VARVE_OK;
    Record__Origin *origin = NULL;
    struct grpc_call *watch = NULL;
    switch (call) {
    case ORIGIN:
        status = log_origin(channel, NULL, (struct varve_slice){0}, never, &origin, &number);
        grpc_message_free(origin);
        return status;
    case PROPOSE:
        return log_propose(channel, &(struct log_proposal){"a"}, never, &(struct log_fence){0});
    case READ:
        return log_read(channel, 7, 7, never, check_entry, NULL);
    case PARTS:
        return log_read_parts(channel, "a", &(Record__Parts){.part_bytes = 14, .count = 1}, 7,
                              never, out);
    case FOLLOW:
        status = log_follow(channel, never, &watch, &number);
        return status == VARVE_OK ? log_next(channel, watch, never, check_entry, NULL) : status;
    case STATUS:
        return admin_status(channel, never, &(struct member_status){0});
    default:
        return log_read_nodes(channel, never, &nodes);
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    if (size == 0)
        return 0;
    struct varve_slice rest = slice_skip(varve_slice_of(data, size), 1);
    struct grpc_channel channel = {0};
    struct buf script = {0}, seed = {0};
    if (data[0] < CALLS)
        respond(&script, data[0], rest);
    int server = script_attach(&channel, data[0] < CALLS ? buf_slice(&script) : rest);
    must(shutdown(server, SHUT_WR) == 0);
    buf_clear(&script);
    enum varve_status status = perform(&channel, data[0] % CALLS, &script);
    /* The seeds are valid, or mutations of them would reach little. */
    if (fuzz_seed(data[0], &seed) && seed.size == size && memcmp(seed.data, data, size) == 0)
        must_ok(status);
    must(status == VARVE_OK || channel.error[0] != '\0');
    grpc_close(&channel);
    close(server);
    buf_deinit(&script);
    buf_deinit(&seed);
    return 0;
}
