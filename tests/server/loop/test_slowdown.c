/*
 * Requests while compactions are behind. The debt is full, but no compaction runs, so a MiB costs
 * 20 ms. "Slowdown" in src/engine/write/README.md has the rules.
 */
#include <string.h>

#include "engine/db_impl.h"
#include "one_loop.h"
#include "os/mutex.h"
#include "suite.h"

/* 60 KB cost more than a millisecond, and the event loop still handles them itself. */
#define LARGE_BYTES 60000u

static const char *large_value(void)
{
    static char value[LARGE_BYTES + 1];
    return memset(value, 'v', LARGE_BYTES);
}

static void set_full_debt(void)
{
    stall_set_debt(&service_db(&service)->stall, (struct compaction_debt){.tiers_percent = 100});
}

static uint64_t delayed_writes(void)
{
    struct varve_stats stats;
    varve_stats_read(service_db(&service), &stats);
    return stats.slowdowns;
}

/* The store's clock stands still, so the upload's delay does not end by itself. */
TEST(small_put_passes_the_delayed_upload_of_another_client_on_the_same_loop)
{
    struct http_client uploader;
    struct http_response response;
    struct text upload = {0};
    text_append_request(&upload, "PUT", "/raw/upload", NULL, large_value(), LARGE_BYTES);
    fault_env_set_clock(cache, monotonic_us());
    set_full_debt();
    client_open(&uploader, loop_address);
    ck_assert(http_client_send(&uploader, upload.data, upload.bytes));
    while (delayed_writes() == 0)
        (void)try_run_worker_job();

    send_request("PUT", "/kv/lock", RAW_FIELD, "mine");

    expect_committed_at(FIRST_UNUSED_REVISION);
    fault_env_set_clock(cache, 0);
    ck_assert(http_client_receive(&uploader, &response));
    ck_assert_uint_eq(response.revision, FIRST_UNUSED_REVISION + 1);
    http_client_close(&uploader);
    text_deinit(&upload);
}

/* An attempt that has read a hot key goes straight to its rerun, which the store does not delay. If
 * the key has cooled down meanwhile, the attempt is submitted, and the store delays that. */
TEST(request_on_a_hot_key_is_delayed_once_like_any_other)
{
    struct text body = {0};
    text_format(&body,
                "{\"ops\":[{\"op\":\"get\",\"key\":\"hot\"},"
                "{\"op\":\"put\",\"key\":\"new\",\"value\":\"%s\",\"encoding\":\"utf8\"}]}",
                large_value());
    text_append(&body, "", 1);
    set_full_debt();
    hot_keys_add(&service.hot_keys, varve_slice_str("hot"));

    send_request("POST", "/kv/batch", JSON_FIELD, body.data);
    while (!is_stored("new", large_value()))
        (void)try_run_worker_job();

    expect_committed_at(FIRST_UNUSED_REVISION);
    ck_assert_uint_eq(delayed_writes(), 1);
    text_deinit(&body);
}

int main(void)
{
    return suite_run(service_start, service_stop);
}
