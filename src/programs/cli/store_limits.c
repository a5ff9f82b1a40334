/* A token may not be allowed to read /stats. The server then enforces its limits alone. */
#include "programs/cli/store_limits.h"

#include "base/minmax.h"
#include "programs/cli/api_request.h"
#include "programs/cli/command.h"

#define BODY_BYTES_MAX (UINT64_C(1) << 30) /* the highest setting of max_body_bytes */

/* Returns the limits of a server with these settings. Batches are sent in base64. */
static struct store_limits server_limits(uint64_t value_bytes, uint64_t body_bytes, bool is_known)
{
    return (struct store_limits){min_u64(value_bytes, body_bytes), body_bytes / 4 * 3, is_known};
}

struct store_limits store_limits_read(const struct store *store)
{
    if (store == NULL || store->client == NULL) {
        struct varve_options defaults;
        varve_options_init(&defaults);
        return (struct store_limits){defaults.max_value_bytes, defaults.max_batch_bytes, true};
    }

    struct varve_slice text;
    json_t *stats = NULL;
    if (varve_client_read(store->client, VARVE_CLIENT_STATS, &text) == VARVE_OK)
        stats = api_parse(text);
    json_t *config = json_object_get(stats, "config");
    const struct flag size = {.kind = FLAG_SIZE};
    char reason[FLAG_TEXT_BYTES];
    uint64_t value_bytes = 0, body_bytes = 0;
    const bool is_known =
        flag_read(&size, member_text(config, "max_value_bytes"), &value_bytes, reason) &&
        flag_read(&size, member_text(config, "max_body_bytes"), &body_bytes, reason);
    json_decref(stats);
    if (!is_known)
        return server_limits(VARVE_VALUE_BYTES_MAX, BODY_BYTES_MAX, /* is_known */ false);
    return server_limits(value_bytes, body_bytes, /* is_known */ true);
}
