/*
 * A pass over a cache has two scans. The first measures it: how many bytes have which age. The
 * second deletes the keys above the age that frees enough. So its memory does not depend on the
 * number of keys.
 *
 * Requests that wait depend on `tick`. So everything that may take long calls it now and then.
 */
#include "service/core/eviction.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <varve/db.h>
#include <varve/stats.h>

#include "base/minmax.h"
#include "os/env.h"
#include "service/config/settings.h"
#include "service/core/transaction.h"

#define TICK_MS 50u
#define FAILURE_PAUSE_MS 1000u
#define STEP_KEYS 1024u /* with one iterator, so that none keeps garbage on the disk for long */
#define COMMIT_KEYS 256u
#define SCAN_TIME_FRACTION 20u /* of the time, for scans that are not urgent */

/* Scans that only correct the reported size pause for a second, and one more for each megabyte. */
#define REFRESH_PAUSE_MS 1000u
#define REFRESH_BYTES_PER_MS 1000u

/* Ages are in classes that are about 6 % apart. */
#define CLASSES_PER_DOUBLING 16u
#define AGE_CLASSES (64 * CLASSES_PER_DOUBLING)

/* What the evictor knows of one cache. A zeroed one has not been measured. */
struct estimate {
    bool is_measured;
    uint64_t bytes;         /* by the last pass */
    uint64_t written_bytes; /* the store's count when that began */
    uint64_t put_bytes;     /* and that of this node's puts into the cache */
    uint64_t rest_until_ms; /* no pass before this time, */
    uint64_t calm_until_ms; /* and only an urgent one before this */
    uint64_t refresh_at_ms; /* from then on, any write to the store is reason for a pass */
    enum varve_status status;
};

struct evictor {
    struct service *service;
    struct caches *caches;
    struct settings *settings; /* holds a reference */
    pthread_t thread;

    uint64_t written_bytes; /* to the whole store, as of the last tick */
    uint64_t ticked_ms;
    struct estimate estimates[CACHES_MAX];

    struct varve_write_receiver receiver;
    struct {
        struct mutex lock;
        struct cond wake;
        bool stop_requested, is_delivered;
    } mu;
};

/* One pass over one cache. */
struct pass {
    struct evictor *evictor;
    const struct cache_rule *rule;
    struct estimate *estimate;
    const _Atomic uint64_t *put_bytes;
    uint64_t now_ms; /* the Unix time from which ages count */
    struct work work;
    struct transaction transaction;
    struct buf next_key; /* where the next step begins */

    uint64_t bytes, bytes_of_class[AGE_CLASSES];
    unsigned oldest_kept;   /* the class of which only a part is deleted, */
    uint64_t partial_bytes; /* and how much of it is still to go */
    uint64_t doomed_bytes;  /* of the deletes in the transaction */
};

/* Estimates */

/* An upper bound: all that was written since the last pass might have gone into this cache. */
static uint64_t bytes_at_most(const struct evictor *evictor, const struct estimate *estimate)
{
    return estimate->bytes + (evictor->written_bytes - estimate->written_bytes);
}

/* The last measurement, and this node's puts since then. */
static uint64_t bytes_estimated(const struct evictor *evictor, unsigned index)
{
    const struct estimate *estimate = &evictor->estimates[index];
    return estimate->bytes + atomic_load(&evictor->caches->put_bytes[index]) - estimate->put_bytes;
}

static bool is_overfull(const struct evictor *evictor, unsigned index)
{
    const uint64_t size = evictor->caches->rw.rules[index].size_bytes;
    return evictor->estimates[index].is_measured &&
           bytes_estimated(evictor, index) > size + size / 5;
}

/* Tells the requests which caches are overfull now, and the metrics how full each is. */
static void tick(struct evictor *evictor)
{
    struct varve_stats stats;
    varve_stats_read(service_db(evictor->service), &stats);
    evictor->written_bytes = stats.user_write_bytes;
    evictor->ticked_ms = monotonic_ms();

    uint32_t overfull = 0;
    for (unsigned i = 0; i < evictor->caches->rw.count; i++) {
        if (evictor->estimates[i].is_measured)
            atomic_store(&evictor->caches->used_bytes[i], bytes_estimated(evictor, i));
        if (is_overfull(evictor, i))
            overfull |= UINT32_C(1) << i;
    }
    caches_set_overfull(evictor->caches, overfull);
}

/* Waits for up to `wait_ms`, and ticks if that is due. Returns false if the thread has to end. */
static bool keep_ticking(struct evictor *evictor, uint64_t wait_ms)
{
    mutex_lock(&evictor->mu.lock);
    if (wait_ms > 0 && !evictor->mu.stop_requested)
        (void)cond_wait_for(&evictor->mu.wake, &evictor->mu.lock, wait_ms);
    const bool stop_requested = evictor->mu.stop_requested;
    mutex_unlock(&evictor->mu.lock);

    if (monotonic_ms() >= evictor->ticked_ms + TICK_MS)
        tick(evictor);
    return !stop_requested;
}

static bool needs_pass(const struct evictor *evictor, unsigned index)
{
    const struct estimate *estimate = &evictor->estimates[index];
    const uint64_t size = evictor->caches->rw.rules[index].size_bytes, now_ms = monotonic_ms();
    if (now_ms < estimate->rest_until_ms)
        return false;
    if (!estimate->is_measured)
        return true;

    /* The estimate misses deletes, and puts through other nodes. */
    if (now_ms >= estimate->refresh_at_ms && evictor->written_bytes != estimate->written_bytes)
        return true;

    /* Also if its puts have failed, because only a pass ends that. */
    if (is_overfull(evictor, index))
        return true;

    /* Writes of other keys must not have a cache that is almost full scanned all the time. */
    const uint64_t bytes = bytes_at_most(evictor, estimate);
    const bool is_urgent = bytes - estimate->bytes > size / 20;
    return bytes > size && (is_urgent || now_ms >= estimate->calm_until_ms);
}

/* Returns whether this is a single server, or the ready node with the lowest name. */
static bool is_in_charge(struct service *service)
{
    if (service->cluster == NULL)
        return true;
    struct cluster_node nodes[CLUSTER_NODES_MAX];
    const size_t count = cluster_nodes(service->cluster, nodes);
    for (size_t i = 0; i < count && strcmp(nodes[i].name, service->config->node_name) < 0; i++) {
        if (cluster_node_is_ready(service->cluster, &nodes[i]))
            return false;
    }
    return cluster_state(service->cluster) == CLUSTER_READY;
}

/* Committing */

static void deliver(struct varve_write_receiver *receiver, struct varve_write_request *list)
{
    struct evictor *evictor = container_of(receiver, struct evictor, receiver);
    mutex_lock(&evictor->mu.lock);
    evictor->mu.is_delivered = true;
    cond_signal(&evictor->mu.wake);
    mutex_unlock(&evictor->mu.lock);
}

/* A delete that a crash undoes is repeated by the next pass, so it needs no sync. */
static enum varve_status submit_and_wait(struct evictor *evictor, struct varve_batch *batch)
{
    struct varve_write_request write = {
        .batch = batch, .receiver = &evictor->receiver, .sync = VARVE_SYNC_OFF};
    service_submit(evictor->service, &write, WORK_ON_WORKER, CLUSTER_NO_TOKEN);

    mutex_lock(&evictor->mu.lock);
    while (!evictor->mu.is_delivered) {
        (void)cond_wait_for(&evictor->mu.wake, &evictor->mu.lock, TICK_MS);
        mutex_unlock(&evictor->mu.lock);
        tick(evictor);
        mutex_lock(&evictor->mu.lock);
    }
    evictor->mu.is_delivered = false;
    mutex_unlock(&evictor->mu.lock);
    return write.status;
}

static enum varve_status commit_deletes(struct pass *pass)
{
    const size_t count = transaction_write_count(&pass->transaction);
    enum varve_status status = transaction_seal(&pass->transaction);
    if (status == VARVE_OK)
        status = submit_and_wait(pass->evictor, pass->transaction.batch);
    if (status == VARVE_OK) {
        pass->estimate->bytes = left_of(pass->estimate->bytes, pass->doomed_bytes);
        atomic_fetch_add(&pass->evictor->caches->keys_evicted, count);
    }

    /* One of the keys has just been written, or has expired. The others are left to a later pass.
     */
    return status == VARVE_CONFLICT ? VARVE_OK : status;
}

/* Scanning */

typedef enum varve_status visit_fn(struct pass *pass, const struct varve_iterator *item);

/* Visits some keys, and commits their deletes. VARVE_END: they were the last. */
static enum varve_status scan_step(struct pass *pass, visit_fn *visit)
{
    struct transaction *transaction = &pass->transaction;
    uint8_t end[CONFIG_TEXT_BYTES];
    const struct varve_iterator_options options = {
        .start = buf_slice(&pass->next_key),
        .end = slice_prefix_end(pass->rule->prefix, end),
        .keys_only = true,
        .skip_damaged = true,
    };
    struct varve_iterator *iterator = NULL;
    enum varve_status status = service_route(pass->evictor->service, &pass->work);
    if (status == VARVE_OK)
        status = transaction_iterate(transaction, &options, &iterator);
    if (status == VARVE_OK)
        status = varve_iterator_seek_first(iterator);

    for (unsigned keys = 0; keys < STEP_KEYS && transaction_write_count(transaction) < COMMIT_KEYS;
         keys++) {
        status = transaction_finish_move(transaction->db, &pass->work, iterator, false, status);
        if (status == VARVE_OK)
            status = visit(pass, iterator);
        if (status != VARVE_OK)
            break;
        status = varve_iterator_next(iterator);
    }

    /* Remember where the next step begins, so that no iterator stays open in between. */
    if (status == VARVE_OK)
        status = buf_assign(&pass->next_key, varve_iterator_key(iterator));
    varve_iterator_free(iterator);

    if ((status == VARVE_OK || status == VARVE_END) && transaction_write_count(transaction) > 0) {
        const enum varve_status committed = commit_deletes(pass);
        status = committed != VARVE_OK ? committed : status;
    }
    transaction_clear(transaction, SIZE_MAX);
    pass->doomed_bytes = 0;
    return status;
}

static enum varve_status scan(struct pass *pass, visit_fn *visit)
{
    enum varve_status status = buf_assign(&pass->next_key, pass->rule->prefix);
    while (status == VARVE_OK)
        status = keep_ticking(pass->evictor, 0) ? scan_step(pass, visit) : VARVE_CANCELLED;
    return status == VARVE_END ? VARVE_OK : status;
}

/* A pass */

static uint64_t bytes_of(const struct varve_iterator *item)
{
    return varve_iterator_key(item).size + varve_iterator_value_bytes(item);
}

/* What is left after a pass. */
static uint64_t target_bytes(const struct pass *pass)
{
    return pass->rule->size_bytes / 10 * 9;
}

/* A key's age is the time since its last write or read. Older keys have higher classes. */
static unsigned class_of(const struct pass *pass, const struct varve_iterator *item)
{
    /* A value that cannot stay goes first, or all older ones would go before it. */
    if (bytes_of(item) > target_bytes(pass))
        return AGE_CLASSES - 1;

    const uint64_t used_ms =
        max_u64(varve_iterator_attributes(item).modified_at_ms,
                caches_last_read_ms(pass->evictor->caches, varve_iterator_key(item)));
    uint64_t age = left_of(pass->now_ms, used_ms);
    unsigned halvings = 0;
    for (; age >= 2 * CLASSES_PER_DOUBLING; age /= 2)
        halvings++;
    return halvings * CLASSES_PER_DOUBLING + (unsigned)age;
}

static enum varve_status measure(struct pass *pass, const struct varve_iterator *item)
{
    pass->bytes += bytes_of(item);
    pass->bytes_of_class[class_of(pass, item)] += bytes_of(item);
    return VARVE_OK;
}

/* Decides which keys go. */
static void choose_age(struct pass *pass)
{
    uint64_t excess = pass->bytes - target_bytes(pass);
    unsigned age_class = AGE_CLASSES - 1;
    for (; pass->bytes_of_class[age_class] < excess; age_class--)
        excess -= pass->bytes_of_class[age_class];
    pass->oldest_kept = age_class;
    pass->partial_bytes = excess;
}

static enum varve_status delete_if_old(struct pass *pass, const struct varve_iterator *item)
{
    const unsigned age_class = class_of(pass, item);
    if (age_class < pass->oldest_kept ||
        (age_class == pass->oldest_kept && pass->partial_bytes == 0))
        return VARVE_OK;
    if (age_class == pass->oldest_kept)
        pass->partial_bytes = left_of(pass->partial_bytes, bytes_of(item));
    pass->doomed_bytes += bytes_of(item);

    struct transaction *transaction = &pass->transaction;
    struct varve_slice key = {0};
    enum varve_status status = transaction_copy(transaction, varve_iterator_key(item), &key);
    if (status == VARVE_OK)
        status = transaction_require_revision(transaction, key, varve_iterator_revision(item));
    return status == VARVE_OK ? transaction_delete(transaction, key) : status;
}

static enum varve_status measure_and_evict(struct pass *pass)
{
    struct evictor *evictor = pass->evictor;
    tick(evictor);
    const uint64_t written_bytes = evictor->written_bytes;
    const uint64_t put_bytes = atomic_load(pass->put_bytes);
    const enum varve_status status = scan(pass, measure);
    if (status != VARVE_OK)
        return status;

    pass->estimate->is_measured = true;
    pass->estimate->bytes = pass->bytes;
    pass->estimate->written_bytes = written_bytes;
    pass->estimate->put_bytes = put_bytes;
    if (pass->bytes <= pass->rule->size_bytes || !is_in_charge(evictor->service))
        return VARVE_OK;

    choose_age(pass);
    return scan(pass, delete_if_old);
}

static void run_pass(struct evictor *evictor, unsigned index)
{
    struct estimate *estimate = &evictor->estimates[index];
    const uint64_t began_ms = monotonic_ms();

    /* Each delete is conditional, so this node's own state is good enough. */
    struct pass pass = {
        .evictor = evictor,
        .rule = &evictor->caches->rw.rules[index],
        .estimate = estimate,
        .put_bytes = &evictor->caches->put_bytes[index],
        .now_ms = env_wall_ms(env_posix()),
        .work = {.place = WORK_UNBOUNDED, .reads_stale = true, .routing.spans_slots = true},
        .transaction = {.db = service_db(evictor->service), .work = &pass.work},
    };
    const enum varve_status status = measure_and_evict(&pass);
    transaction_deinit(&pass.transaction);
    placement_unref(pass.work.routing.placement);
    buf_deinit(&pass.next_key);
    tick(evictor);

    const uint64_t now_ms = monotonic_ms();
    estimate->rest_until_ms = status == VARVE_OK ? 0 : now_ms + FAILURE_PAUSE_MS;
    estimate->calm_until_ms = now_ms + SCAN_TIME_FRACTION * (now_ms - began_ms);
    estimate->refresh_at_ms = now_ms + REFRESH_PAUSE_MS + estimate->bytes / REFRESH_BYTES_PER_MS;
    if (status != VARVE_OK && status != VARVE_CANCELLED && status != estimate->status)
        logger_print(evictor->service->logger, VARVE_LOG_WARNING,
                     "cache %.*s: no keys can be evicted for now: %s", (int)pass.rule->prefix.size,
                     (const char *)pass.rule->prefix.data, varve_status_text(status));
    estimate->status = status;
}

/* The thread */

/* Returns the largest size that the nodes give to the rule's prefix, or 0 if one gives it none. */
static uint64_t agreed_size(const struct cache_rule *rule, const struct cluster_node *nodes,
                            size_t count)
{
    uint64_t size = count > 0 ? rule->size_bytes : 0; /* the nodes may not be known yet */
    for (size_t i = 0; size > 0 && i < count; i++) {
        if (cluster_node_runs_0_1_0(&nodes[i]))
            continue;
        const uint64_t theirs = cache_rules_size(nodes[i].settings.cache, rule->prefix);
        size = theirs > 0 ? max_u64(size, theirs) : 0;
    }
    return size;
}

/* Writes the rules by which no node would keep a key that this one evicts. */
static void agree_on_rules(struct cluster *cluster, const char *own,
                           char ret_text[CACHE_RULES_BYTES])
{
    struct cluster_node nodes[CLUSTER_NODES_MAX];
    const size_t count = cluster_nodes(cluster, nodes);
    struct varve_slice rest = varve_slice_str(own);
    ret_text[0] = '\0';
    for (struct cache_rule rule; cache_rules_take(&rest, &rule);) {
        const uint64_t size = agreed_size(&rule, nodes, count);
        const size_t used = strlen(ret_text);
        if (size > 0)
            snprintf(ret_text + used, CACHE_RULES_BYTES - used, "%.*s %" PRIu64 ",",
                     (int)rule.prefix.size, (const char *)rule.prefix.data, size);
    }
}

/* If there is no memory for new rules, it tries again at its next call. */
static void follow_settings(struct evictor *evictor)
{
    service_follow_settings(evictor->service, &evictor->settings);
    const char *text = evictor->settings->config.cache;
    char agreed[CACHE_RULES_BYTES];
    if (evictor->service->cluster != NULL) {
        agree_on_rules(evictor->service->cluster, text, agreed);
        text = agreed;
    }

    if (strcmp(text, evictor->caches->rw.text) != 0 &&
        caches_set_rules(evictor->caches, text) == VARVE_OK)
        memset(evictor->estimates, 0, sizeof evictor->estimates);
}

static void *run_evictor(void *context)
{
    struct evictor *evictor = context;
    pthread_setname_np(pthread_self(), "evict");
    do {
        follow_settings(evictor);
        for (unsigned i = 0; i < evictor->caches->rw.count; i++) {
            if (needs_pass(evictor, i))
                run_pass(evictor, i);
        }
    } while (keep_ticking(evictor, TICK_MS));
    return NULL;
}

static void destroy(struct evictor *evictor)
{
    settings_unref(evictor->settings);
    cond_deinit(&evictor->mu.wake);
    mutex_deinit(&evictor->mu.lock);
    free(evictor);
}

static enum varve_status start(struct service *service, struct evictor **ret_evictor)
{
    struct evictor *evictor = calloc(1, sizeof *evictor);
    if (evictor == NULL)
        return status_raise(VARVE_NO_MEMORY);
    evictor->service = service;
    evictor->caches = &service->caches;
    evictor->receiver.deliver = deliver;
    mutex_init(&evictor->mu.lock);
    cond_init(&evictor->mu.wake);

    const enum varve_status status = thread_start(&evictor->thread, run_evictor, evictor);
    if (status == VARVE_OK)
        *ret_evictor = evictor;
    else
        destroy(evictor);
    return status;
}

void evictor_start_if_needed(struct service *service, struct evictor **evictor)
{
    if (*evictor != NULL || service->loaded->config.cache[0] == '\0')
        return;
    const enum varve_status status = start(service, evictor);
    if (status != VARVE_OK)
        logger_print(service->logger, VARVE_LOG_ERROR, "caches are not kept within their sizes: %s",
                     status_reason(status));
}

void evictor_free(struct evictor *evictor)
{
    if (evictor == NULL)
        return;
    mutex_lock(&evictor->mu.lock);
    evictor->mu.stop_requested = true;
    cond_signal(&evictor->mu.wake);
    mutex_unlock(&evictor->mu.lock);
    pthread_join(evictor->thread, NULL);
    destroy(evictor);
}
