/* Which requests a node admits. None of its threads runs here, as right after a pause. */
#include "cluster/cluster.h"
#include "cluster/replication/node_shared.h"
#include "os/clock.h"
#include "suite.h"

#define TIMEOUT_MS 1000

static struct varve_write_request *delivered;

static void note_delivery(struct varve_write_receiver *receiver, struct varve_write_request *list)
{
    delivered = list;
}

/* Returns a ready node. The last of its entries that came back was sent at `sent_ms`. */
static struct cluster *new_ready_node(uint64_t sent_ms) LOCKS_UNCHECKED
{
    static const struct cluster_options options = {.name = "test",
                                                   .node_name = "a",
                                                   .data_dir = "unused",
                                                   .endpoints = "http://127.0.0.1:2379",
                                                   .peer_url = "http://127.0.0.1:7070",
                                                   .ca_file = "",
                                                   .cert_file = "",
                                                   .key_file = "",
                                                   .peer_ca_file = "",
                                                   .peer_token_file = "",
                                                   .timeout_ms = TIMEOUT_MS};
    struct cluster *cluster = NULL;
    ck_ok(cluster_new(&options, &cluster, NULL));
    cluster->state = CLUSTER_READY;
    cluster->mu.applied.own_sent_ms = sent_ms;
    return cluster;
}

/* The entry of such a request would not bring the node's time, so a key that it writes would get a
 * time to live that counts from the last entry of another node. */
TEST(paused_node_refuses_a_request_before_its_timer_has_noticed_the_pause)
{
    struct cluster *cluster = new_ready_node(/* sent_ms */ monotonic_ms() - 3 * TIMEOUT_MS);
    struct varve_write_receiver receiver = {.deliver = note_delivery};
    struct cluster_request request = {.write.receiver = &receiver};

    cluster_submit(cluster, &request, CLUSTER_NO_TOKEN);

    ck_assert_ptr_eq(delivered, &request.write);
    ck_status(request.write.status, VARVE_NO_QUORUM);
    ck_assert_int_eq(cluster_state(cluster), CLUSTER_CUT_OFF);
    cluster_free(cluster);
}

int main(void)
{
    return suite_run(NULL, NULL);
}
