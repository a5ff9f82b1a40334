/* What the client refuses in a batch before it sends anything. */
#include <varve/client.h>

#include "suite.h"

/* Nothing listens at the client's address, so a batch that it tries to send is VARVE_UNREACHABLE.
 */
static enum varve_status send_op(struct varve_client_op op)
{
    struct varve_client_options options;
    struct varve_client *client = NULL;
    struct varve_error error = {0};
    varve_client_options_init(&options);
    options.url = "http://127.0.0.1:1";
    options.retry = false;
    ck_assert_int_eq(varve_client_open(&options, &client, &error), VARVE_OK);

    op.key = varve_slice_str("k");
    enum varve_status status = varve_client_batch(client, &op, 1, VARVE_CLIENT_SYNC_DEFAULT, NULL);
    varve_client_close(client);
    return status;
}

static enum varve_status send_with_expiry_time(enum varve_client_op_kind kind)
{
    const uint64_t in_2096_ms = 4000000000000;
    return send_op((struct varve_client_op){.kind = kind, .attributes.expires_at_ms = in_2096_ms});
}

/* A touch takes only a time to live. If the time were left out, it would remove the expiry. */
TEST(a_touch_with_an_expiry_time_is_refused)
{
    ck_assert_int_eq(send_with_expiry_time(VARVE_CLIENT_TOUCH), VARVE_INVALID);
}

/* For these operations the expiry time is a result, which an earlier attempt may have left. */
TEST(a_get_or_an_add_with_an_expiry_time_is_sent)
{
    const enum varve_status tried_to_send = VARVE_UNREACHABLE; /* there is no server */

    ck_status(send_with_expiry_time(VARVE_CLIENT_GET), tried_to_send);
    ck_status(send_with_expiry_time(VARVE_CLIENT_ADD), tried_to_send);
}

static const struct {
    const char *name, *patch;
    uint64_t ttl_ms;
    enum varve_status expected;
} patches[] = {
    {"valid", "{\n}", 0, VARVE_UNREACHABLE}, /* the client tries to send it */
    {"empty", "", 0, VARVE_INVALID},
    {"second operation", "{}}\n{\"op\":\"delete\",\"key\":\"other\"", 0, VARVE_INVALID},
    {"time to live", "{}", 1000, VARVE_INVALID},
};

/* A patch goes into its line as it is, so other text could add operations to the batch. */
TEST_EACH(only_plain_json_patch_is_sent, row, patches)
{
    const struct varve_client_op op = {
        .kind = VARVE_CLIENT_PATCH, .value = varve_slice_str(row->patch), .ttl_ms = row->ttl_ms};

    ck_status(send_op(op), row->expected);
}
