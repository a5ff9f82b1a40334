/* This file publishes the store and the settings, and tracks write stalls. It also sets the limits
 * of the shared resources, from the settings and from the store. */
#include "service/state/service.h"

#include <varve/db.h>
#include <varve/stats.h>

#include "base/minmax.h"
#include "engine/core/server_hooks.h"
#include "engine/write/commit_turn.h"
#include "os/clock.h"
#include "service/config/current_settings.h"

/* Large commits that subscribers read may take this part of the store's memory budget, and so may
 * large batches that wait for their commit. */
#define STORE_MEMORY_FRACTION 8u

#define JOBS_MIN 4u /* so that a server with few connections can still run two for each token */

#define STALL_LOG_PAUSE_MS_MAX 60000u
/* A longer time between two ticks means that the process was paused. */
#define TICK_GAP_MS_MAX 900u

void service_init(struct service *service)
{
    mutex_init(&service->mu.lock);
    mutex_init(&service->managed.lock);
    caches_init(&service->caches);
    quotas_init(&service->quotas);
    tombstone_quota_init(&service->tombstones, &service->quotas);
}

void service_deinit(struct service *service) LOCKS_UNCHECKED
{
    settings_unref(service->mu.settings);
    settings_unref(service->loaded);
    buf_deinit(&service->managed.text);
    mutex_deinit(&service->managed.lock);
    tombstone_quota_deinit(&service->tombstones);
    quotas_deinit(&service->quotas);
    caches_deinit(&service->caches);
    mutex_deinit(&service->mu.lock);
}

void service_set_store(struct service *service, struct varve_db *db)
{
    struct varve_stats stats;
    varve_stats_read(db, &stats);
    const size_t bytes = stats.memory_budget_bytes / STORE_MEMORY_FRACTION;
    quotas_set_limit(&service->quotas, RESOURCE_FEED, bytes);

    /* The other half of the store's write queue is left to small batches, which are not charged. */
    quotas_set_limit(&service->quotas, RESOURCE_COMMITS,
                     min_u64(bytes, service->config->engine.write_queue_bytes / 2));
    varve_allow_reordering(db); /* a connection submits a write only after its last one is done */
    atomic_store_explicit(&service->db, db, memory_order_release);
}

/* Write stalls */

uint64_t service_stall_ms(struct service *service)
{
    struct varve_db *db = service_db(service);
    if (db == NULL)
        return 0;

    /* If the whole process was paused, as in the migration of a virtual machine, the commit in
     * progress looks old, but is about to end. So only the time that ticks have seen counts. */
    const uint64_t seen_ms = atomic_load_explicit(&service->seen_stall_ms, memory_order_relaxed);
    return min_u64(varve_stall_ms(db), seen_ms + TICK_GAP_MS_MAX);
}

bool service_stall_refuses_waits(struct service *service)
{
    return service_stall_ms(service) >=
           (service_is_crowded(service) ? LIMIT_SHORT_STALL_MS : LIMIT_STALL_MS);
}

/* Updates `seen_stall_ms`. Logs when a stall begins to refuse all writes, that it lasts, and when
 * it has ended. */
static void track_write_stall(struct service *service)
{
    /* The store is asked under the lock, so that only the end of a stall makes its time fall. */
    mutex_lock(&service->mu.lock);
    const uint64_t now_ms = monotonic_ms(), before_ms = atomic_load(&service->seen_stall_ms);
    const uint64_t passed_ms = min_u64(now_ms - service->mu.ticked_ms, TICK_GAP_MS_MAX);
    const uint64_t stall_ms = min_u64(service_stall_ms(service), before_ms + passed_ms);
    atomic_store(&service->seen_stall_ms, stall_ms);
    service->mu.ticked_ms = now_ms;

    /* Each line doubles the pause before the next one, up to STALL_LOG_PAUSE_MS_MAX. */
    const uint64_t logged_ms = service->mu.logged_stall_ms;
    const bool has_ended = stall_ms < logged_ms;
    const bool is_due = stall_ms >= LIMIT_STALL_MS &&
                        stall_ms >= logged_ms + min_u64(logged_ms, STALL_LOG_PAUSE_MS_MAX);
    if (has_ended || is_due)
        service->mu.logged_stall_ms = is_due ? stall_ms : 0;
    mutex_unlock(&service->mu.lock);

    if (has_ended)
        logger_print(service->logger, VARVE_LOG_WARNING,
                     "the write stall ended after %" PRIu64 " s, and writes are accepted again",
                     before_ms / 1000);
    if (is_due)
        logger_print(service->logger, VARVE_LOG_WARNING,
                     "writes are %sstalled: none has been committed for %" PRIu64
                     " s, so new ones are rejected; check the disk",
                     logged_ms != 0 ? "still " : "", stall_ms / 1000);
}

/* Sends back all writes that wait for their turn to be submitted, so that they are refused. */
static void end_waits_of_writes(struct service *service)
{
    for (enum resource resource = 0; resource < RESOURCE_COUNT; resource++) {
        if (resource_is_held_by_writes(resource))
            quota_expire(&service->quotas, resource, UINT64_MAX);
    }
    caches_release_all(&service->caches);
}

void service_tick(struct service *service, uint64_t now_ms)
{
    if (service_db(service) != NULL)
        tombstone_quota_count(&service->tombstones, service_db(service));
    quotas_expire(&service->quotas, now_ms);
    track_write_stall(service);
    if (service_stall_refuses_waits(service))
        end_waits_of_writes(service);
}

/* Derives the limit of each shared resource from the settings, and gives each token its accounts.
 * With several tokens, each may hold only a share of a limit. */
static void set_quota_limits(struct service *service, const struct settings *settings)
{
    const struct service_config *config = &settings->config;
    struct quotas *quotas = &service->quotas;
    const bool is_shared = settings->tokens != NULL && token_list_count(settings->tokens) > 1;
    quotas_set_shared(quotas, is_shared);
    for (size_t i = 0; settings->tokens != NULL && i < token_list_count(settings->tokens); i++)
        quotas_add_token(quotas, token_list_at(settings->tokens, i)->name);

    /* Subscribers leave a quarter of the connections to others, such as the writers whose changes
     * they wait for. */
    const size_t connections = config->max_connections;
    quotas_set_limit(quotas, RESOURCE_CONNECTIONS, connections);
    quotas_set_limit(quotas, RESOURCE_SUBSCRIBERS, connections * 3 / 4);

    /* Waiting writes leave a quarter of a token's connections to its readers. Half of them need no
     * permit, and a quarter get one. With several tokens, each has only half of both limits. */
    atomic_store(&service->uncrowded_connections, connections / (is_shared ? 4 : 2));
    quotas_set_limit(quotas, RESOURCE_WRITES, max_u64(connections / 4, 1));
    quotas_set_limit(quotas, RESOURCE_JOBS, max_u64(connections / 8, JOBS_MIN));

    quotas_set_limit(quotas, RESOURCE_STREAMS, config->max_streams);
    quotas_set_limit(quotas, RESOURCE_SCANS, config->max_streams);

    /* A request that is forwarded to another group takes two connections. One group's share is half
     * of this limit, so a group that hangs can tie up only a third of all connections. */
    quotas_set_limit(quotas, RESOURCE_FORWARDS, connections / 3);

    quotas_set_limit(quotas, RESOURCE_FORWARDED, config->bodies_in_flight_bytes);
    quotas_set_limit(quotas, RESOURCE_BODIES, config->bodies_in_flight_bytes);
    quotas_set_limit(quotas, RESOURCE_SMALL_BODIES, config->bodies_in_flight_bytes / 8);

    /* A stream holds its chunks while it waits for the memory of a value. If both had one limit,
     * stalled streams could keep a large value out. */
    const size_t responses = config->responses_in_flight_bytes;
    quotas_set_limit(quotas, RESOURCE_CHUNKS, responses);

    /* An eighth is kept for small responses, or a few slow downloads could delay them all. */
    quotas_set_limit(quotas, RESOURCE_SMALL_RESPONSES, responses / 8);
    quotas_set_limit(quotas, RESOURCE_RESPONSES, responses - responses / 8);
}

void service_set_settings(struct service *service, struct settings *settings)
{
    const struct service_config *config = &settings->config;
    mutex_lock(&service->mu.lock);
    struct settings *old = service->mu.settings;
    service->mu.settings = settings;
    atomic_store_explicit(&service->settings_now, settings, memory_order_relaxed);
    mutex_unlock(&service->mu.lock);
    atomic_store(&service->max_body_bytes, config->max_body_bytes);
    atomic_store(&service->request_timeout_ms, config->request_timeout_ms);
    set_quota_limits(service, settings);
    settings_unref(old);
}

struct settings *service_get_settings(struct service *service)
{
    mutex_lock(&service->mu.lock);
    struct settings *settings = settings_ref(service->mu.settings);
    mutex_unlock(&service->mu.lock);
    return settings;
}

/* Comparing addresses is enough: the caller holds a reference to its old settings, so new ones
 * cannot have the same address. */
void service_follow_settings(struct service *service, struct settings **settings)
{
    if (atomic_load_explicit(&service->settings_now, memory_order_relaxed) == *settings)
        return;
    struct settings *old = *settings;
    *settings = service_get_settings(service);
    settings_unref(old);
}
