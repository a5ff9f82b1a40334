/* A budget is an atomic counter that all threads change. A reservation that exceeds the limit is
 * undone. */
#include "service/core/service.h"

#include <varve/db.h>

#include "service/config/budgets.h"
#include "service/config/settings.h"
#include "service/core/transaction.h"

void service_submit(struct service *service, struct varve_write_request *list,
                    enum work_place place)
{
    if (service->cluster == NULL) {
        transaction_submit(service_db(service), list, place);
        return;
    }
    if (place != WORK_ON_LOOP)
        list->next = NULL;
    cluster_submit(service->cluster, list);
}

enum varve_status service_wait_for_barrier(struct service *service)
{
    struct varve_write_request barrier = {0};
    return service->cluster != NULL ? cluster_submit_and_wait(service->cluster, &barrier)
                                    : VARVE_OK;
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
    atomic_store(&service->has_several_tokens,
                 settings->tokens != NULL && token_list_count(settings->tokens) > 1);
    const uint64_t limit = service->memory_limit != 0 ? service->memory_limit : UINT64_MAX;
    atomic_store_explicit(
        &service->body_bytes_max,
        memory_budget_in_flight(limit, config->bodies_in_flight_bytes, config->max_body_bytes),
        memory_order_relaxed);
    atomic_store_explicit(&service->response_bytes_max,
                          memory_budget_in_flight(limit, config->responses_in_flight_bytes, 0),
                          memory_order_relaxed);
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

/* Adds `size` to a counter that has `own` bytes of the caller, unless the sum would exceed `limit`.
 * The limit does not apply if the counter has nothing else and `allows_one` is set. */
static bool add_within(_Atomic size_t *counter, size_t own, size_t size, size_t limit,
                       bool allows_one)
{
    const size_t before = atomic_fetch_add_explicit(counter, size, memory_order_relaxed);
    if ((allows_one && before == own) || (size <= limit && before <= limit - size))
        return true;
    atomic_fetch_sub_explicit(counter, size, memory_order_relaxed);
    return false;
}

/* What the tokens share. */
struct pool {
    _Atomic size_t *total, *accounts;
    size_t limit;
    bool allows_one; /* a reservation of any size while there is no other */
};

static bool reservation_grow(struct service *service, struct pool pool, const struct access *access,
                             struct reservation *reservation, size_t size)
{
    if (reservation->bytes == 0)
        reservation->account = access->account;
    _Atomic size_t *account = &pool.accounts[reservation->account];
    if (!add_within(account, reservation->bytes, size,
                    atomic_load(&service->has_several_tokens) ? pool.limit / 2 : SIZE_MAX, true))
        return false;
    if (!add_within(pool.total, reservation->bytes, size, pool.limit, pool.allows_one)) {
        atomic_fetch_sub_explicit(account, size, memory_order_relaxed);
        return false;
    }
    reservation->bytes += size;
    return true;
}

static void reservation_empty(_Atomic size_t *total, _Atomic size_t *accounts,
                              struct reservation *reservation)
{
    if (reservation->bytes == 0)
        return;
    atomic_fetch_sub_explicit(total, reservation->bytes, memory_order_relaxed);
    atomic_fetch_sub_explicit(&accounts[reservation->account], reservation->bytes,
                              memory_order_relaxed);
    reservation->bytes = 0;
}

bool service_reserve_body(struct service *service, const struct access *access,
                          struct reservation *reservation, size_t size)
{
    const struct pool pool = {&service->body_bytes, service->account_body_bytes,
                              atomic_load(&service->body_bytes_max), false};
    return reservation_grow(service, pool, access, reservation, size);
}

void service_release_body(struct service *service, struct reservation *reservation)
{
    reservation_empty(&service->body_bytes, service->account_body_bytes, reservation);
}

bool service_reserve_response(struct service *service, const struct access *access,
                              struct reservation *reservation, size_t size)
{
    const struct pool pool = {&service->response_bytes, service->account_response_bytes,
                              atomic_load(&service->response_bytes_max), true};
    if (reservation_grow(service, pool, access, reservation, size))
        return true;
    atomic_fetch_add_explicit(&service->responses_refused, 1, memory_order_relaxed);
    return false;
}

void service_release_response(struct service *service, struct reservation *reservation)
{
    reservation_empty(&service->response_bytes, service->account_response_bytes, reservation);
}

bool service_begin_scan(struct service *service, bool is_stream, size_t limit)
{
    _Atomic size_t *places = is_stream ? &service->streams : &service->scans;
    size_t before = atomic_fetch_add_explicit(places, 1, memory_order_relaxed);
    if (before < limit)
        return true;
    service_end_scan(service, is_stream);
    return false;
}

void service_end_scan(struct service *service, bool is_stream)
{
    atomic_fetch_sub_explicit(is_stream ? &service->streams : &service->scans, 1,
                              memory_order_relaxed);
}

bool service_begin_waiting(struct service *service, const struct access *access,
                           struct reservation *reservation, size_t limit)
{
    const struct pool pool = {&service->waiting, service->account_waiting, limit, false};
    return reservation_grow(service, pool, access, reservation, 1);
}

void service_end_waiting(struct service *service, struct reservation *reservation)
{
    reservation_empty(&service->waiting, service->account_waiting, reservation);
}
