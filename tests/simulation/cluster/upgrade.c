/*
 * The upgrade from format 3. Most clusters are founded in that format, and an operator raises it at
 * a random time during the faults. Each entry must be readable by a build that only knows the
 * format that the entry declares.
 */
#include "cluster/etcd/replicated_log.h"
#include "engine/replica/api.h"
#include "engine/replica/counter_increment.h"
#include "nodes.h"

#define OLD_FORMAT (MIXED_INCREMENTS_FORMAT - 1)
#define RETRY_TIME (500 * MILLISECOND)

uint32_t __real_format_version_newest(void);
enum varve_status __real_replicated_log_propose(struct grpc_channel *channel,
                                                const struct replicated_log_proposal *proposal,
                                                uint64_t until_ms,
                                                struct replicated_log_fence *ret_fence);

static bool is_founded_in_old_format, is_raise_requested;

uint32_t __wrap_format_version_newest(void)
{
    return is_founded_in_old_format && phase == FOUNDING ? OLD_FORMAT
                                                         : __real_format_version_newest();
}

/* Checks the batches of an entry, apart from large ones, of which it only has the end. */
static void check_fits_old_format(const Record__Entry *entry)
{
    struct varve_batch *batch = NULL;
    CHECK_OK(varve_batch_new(&batch));
    for (size_t i = 0; i < entry->n_batches; i++) {
        const ProtobufCBinaryData *encoded = &entry->batches[i]->encoded;
        if (entry->batches[i]->parts != NULL)
            continue;
        CHECK_OK(varve_batch_decode(batch, varve_slice_of(encoded->data, encoded->len)));
        CHECK(!increments_are_mixed(batch), "an entry of the old format needs the new one");
    }
    varve_batch_free(batch);
}

enum varve_status __wrap_replicated_log_propose(struct grpc_channel *channel,
                                                const struct replicated_log_proposal *proposal,
                                                uint64_t until_ms,
                                                struct replicated_log_fence *ret_fence)
{
    Record__Entry *entry = record__entry__unpack(NULL, proposal->entry.size, proposal->entry.data);
    CHECK(entry != NULL, "a node proposes an invalid entry");
    if (entry->format == OLD_FORMAT)
        check_fits_old_format(entry);
    else
        CHECK(!is_founded_in_old_format || is_raise_requested, "the format rises by itself");
    grpc_message_free(entry);
    return __real_replicated_log_propose(channel, proposal, until_ms, ret_fence);
}

void choose_first_format(void)
{
    is_founded_in_old_format = !one_in(4);
}

static bool is_raised;

static void *try_to_raise(void *context)
{
    struct node *node = context;
    struct varve_error error = {0};
    is_raise_requested = true;
    const enum varve_status status = cluster_raise_format(node->cluster, &error);
    sim_trace("raising the format ends with %s", varve_status_name(status));
    is_raised |= status == VARVE_OK;
    sim_count("raises of the format", status == VARVE_OK);
    node->users--;
    return NULL;
}

static void *run_operator(void *context)
{
    sim_sleep(*(const uint64_t *)context);
    for (; !is_raised && phase != ENDING; sim_sleep(RETRY_TIME)) {
        struct node *node = &nodes[random_below(HOSTS)];
        if (!node_is_ready(node))
            continue;
        node->users++;
        sim_join(sim_spawn(&node->machine, "operator", try_to_raise, node));
    }
    return NULL;
}

void raise_format_within(uint64_t duration)
{
    static uint64_t delay;
    delay = random_below(duration);
    if (is_founded_in_old_format)
        sim_spawn(NULL, "operator", run_operator, &delay);
}
