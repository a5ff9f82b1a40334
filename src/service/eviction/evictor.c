/*
 * A pass over a cache has two scans. The first measures it: how many bytes have which age. The
 * second deletes the keys above the age that frees enough. So its memory does not depend on the
 * number of keys.
 *
 * Puts that wait for room are released only by publish_usage. So everything that may take long
 * calls it now and then.
 */
#include "service/eviction/evictor.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <varve/db.h>
#include <varve/stats.h>

#include "base/minmax.h"
#include "cluster/cluster.h"
#include "os/clock.h"
#include "os/env.h"
#include "os/thread.h"
#include "service/config/current_settings.h"
#include "service/state/node.h"
#include "service/transaction/transaction.h"

#define TICK_MS 50u
#define FAILURE_PAUSE_MS 1000u
#define STEP_KEYS 1024u /* with one iterator, so that none keeps garbage on the disk for long */
#define COMMIT_KEYS 256u
#define SCAN_TIME_FRACTION 20u /* low-priority passes take at most a twentieth of the time */

/* Scans that only correct the reported size pause for a second, and take at most a hundredth of the
 * time. */
#define REFRESH_PAUSE_MS 1000u
#define REFRESH_TIME_FRACTION 100u

/* Ages are in classes that are about 6 % apart. */
#define CLASSES_PER_DOUBLING 16u
#define AGE_CLASSES (64 * CLASSES_PER_DOUBLING)

/* What the evictor knows of one cache. A zeroed one has not been measured. */
struct estimate {
    bool is_measured;
    uint64_t bytes;              /* the cache's size according to the last pass */
    uint64_t written_bytes;      /* all bytes written to the store when that pass began */
    uint64_t put_bytes;          /* bytes of this node's puts into the cache, at that time */
    uint64_t retry_at_ms;        /* after a failure: no pass before this time */
    uint64_t throttled_until_ms; /* no low-priority pass before this time */
    uint64_t refresh_at_ms;      /* from then on, any write to the store or expiry causes a pass */
    uint64_t first_expiry_ms; /* when the first measured key expires, or UINT64_MAX if none does */
    enum varve_status status; /* of the last pass */
};

struct evictor {
    struct service *service;
    struct caches *caches;
    struct settings *settings; /* holds a reference */
    pthread_t thread;

    uint64_t written_bytes; /* to the whole store, as of the last publish_usage */
    uint64_t published_at_ms;
    struct estimate estimates[CACHES_MAX];

    struct varve_write_receiver receiver;
    struct {
        struct mutex lock;
        struct cond wake;
        bool stop_requested, is_delivered;
    } mu GUARDED;
};

/* One pass over one cache. */
struct eviction_pass {
    struct evictor *evictor;
    const struct cache_rule *rule;
    struct estimate *estimate;
    const _Atomic uint64_t *put_bytes;
    uint64_t now_ms; /* the Unix time from which ages count */
    struct work work;
    struct transaction transaction;
    struct buf next_key; /* where the next step begins */

    uint64_t bytes, bytes_of_class[AGE_CLASSES];
    uint64_t shortest_ttl_ms;      /* as of `now_ms`, or UINT64_MAX if no key expires */
    unsigned cutoff_class;         /* higher age classes are deleted, and a part of this one */
    uint64_t partial_bytes;        /* how much of that part is still to be deleted */
    uint64_t pending_delete_bytes; /* of the deletes in the transaction */
};

/* Estimates */

/* Returns an upper bound for the size of a cache: all that was written to the store since the last
 * pass might have gone into it. */
static uint64_t bytes_at_most(const struct evictor *evictor, const struct estimate *estimate)
{
    return estimate->bytes + (evictor->written_bytes - estimate->written_bytes);
}

/* Returns the likely size of a cache: the last measurement, plus this node's puts since then. */
static uint64_t bytes_estimated(const struct evictor *evictor, unsigned index)
{
    const struct estimate *estimate = &evictor->estimates[index];
    return estimate->bytes + atomic_load(&evictor->caches->put_bytes[index]) - estimate->put_bytes;
}

/* Returns whether a cache is more than a fifth above its size, so that its puts have to wait. */
static bool is_overfull(const struct evictor *evictor, unsigned index)
{
    const uint64_t size = caches_rules(evictor->caches)->rules[index].size_bytes;
    return evictor->estimates[index].is_measured &&
           bytes_estimated(evictor, index) > size + size / 5;
}

/* Publishes the estimated size of each cache for the metrics, and which caches are overfull. That
 * also releases the waiting puts that may continue. Refreshes `written_bytes` too. */
static void publish_usage(struct evictor *evictor)
{
    struct varve_stats stats;
    varve_stats_read(service_db(evictor->service), &stats);
    evictor->written_bytes = stats.user_write_bytes;
    evictor->published_at_ms = monotonic_ms();

    uint32_t overfull = 0;
    for (unsigned i = 0; i < caches_rules(evictor->caches)->count; i++) {
        if (evictor->estimates[i].is_measured)
            atomic_store(&caches_rules(evictor->caches)->used_bytes[i],
                         bytes_estimated(evictor, i));
        if (is_overfull(evictor, i))
            overfull |= UINT32_C(1) << i;
    }
    caches_set_overfull(evictor->caches, overfull);
}

/* Waits for up to `wait_ms`, and calls publish_usage if that is due. Returns false if the thread
 * has to end. */
static bool wait_and_publish(struct evictor *evictor, uint64_t wait_ms)
{
    mutex_lock(&evictor->mu.lock);
    if (wait_ms > 0 && !evictor->mu.stop_requested)
        (void)cond_wait_for(&evictor->mu.wake, &evictor->mu.lock, wait_ms);
    const bool stop_requested = evictor->mu.stop_requested;
    mutex_unlock(&evictor->mu.lock);

    if (monotonic_ms() >= evictor->published_at_ms + TICK_MS)
        publish_usage(evictor);
    return !stop_requested;
}

/* Returns whether the cache `index` should be scanned now, to measure it and to evict keys if it is
 * above its size. */
static bool needs_pass(const struct evictor *evictor, unsigned index)
{
    const struct estimate *estimate = &evictor->estimates[index];
    const uint64_t size = caches_rules(evictor->caches)->rules[index].size_bytes,
                   now_ms = monotonic_ms();
    if (now_ms < estimate->retry_at_ms)
        return false; /* the last pass has failed a moment ago */
    if (!estimate->is_measured)
        return true;

    /* The estimate misses deletes, expiries, and puts through other nodes. So measure again from
     * time to time while the store is being written or keys are expiring. */
    const bool may_have_changed =
        evictor->written_bytes != estimate->written_bytes || now_ms >= estimate->first_expiry_ms;
    if (may_have_changed && now_ms >= estimate->refresh_at_ms)
        return true;

    /* Only a pass can end the overfull state, even if the puts that were counted have failed. */
    if (is_overfull(evictor, index))
        return true;

    /* Scan if the cache might be above its size. That bound also counts writes of other keys, so an
     * almost full cache would be scanned all the time. Therefore throttle the scans, unless a
     * twentieth of the cache's size has been written since the last one. */
    const uint64_t bytes = bytes_at_most(evictor, estimate);
    const bool has_many_writes = bytes - estimate->bytes > size / 20;
    return bytes > size && (has_many_writes || now_ms >= estimate->throttled_until_ms);
}

/* Returns whether this server is the one that deletes keys: a single server, or the ready node with
 * the lowest name. */
static bool is_evicting_node(struct service *service)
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

/* Commits a batch of deletes, and returns its status. Keeps calling publish_usage while it waits,
 * so that waiting puts are still released on time. */
static enum varve_status submit_and_wait(struct evictor *evictor, struct varve_batch *batch)
{
    /* A delete that a crash undoes is repeated by the next pass, so it needs no sync. */
    struct cluster_request request = {
        .write = {.batch = batch, .receiver = &evictor->receiver, .sync = VARVE_SYNC_OFF}};
    service_submit(evictor->service, &request, WORK_ON_WORKER, CLUSTER_NO_TOKEN);

    mutex_lock(&evictor->mu.lock);
    while (!evictor->mu.is_delivered) {
        (void)cond_wait_for(&evictor->mu.wake, &evictor->mu.lock, TICK_MS);
        mutex_unlock(&evictor->mu.lock);
        publish_usage(evictor);
        mutex_lock(&evictor->mu.lock);
    }
    evictor->mu.is_delivered = false;
    mutex_unlock(&evictor->mu.lock);
    return request.write.status;
}

/* Commits the deletes that a step has collected, and subtracts them from the cache's estimated
 * size. */
static enum varve_status commit_deletes(struct eviction_pass *pass)
{
    const size_t count = transaction_write_count(&pass->transaction);
    enum varve_status status = transaction_seal(&pass->transaction);
    if (status == VARVE_OK)
        status = submit_and_wait(pass->evictor, pass->transaction.batch);
    if (status == VARVE_OK) {
        pass->estimate->bytes = left_of(pass->estimate->bytes, pass->pending_delete_bytes);
        atomic_fetch_add(&pass->evictor->caches->keys_evicted, count);
    }

    /* VARVE_CONFLICT: one of the keys has just been written, or has expired, so nothing was
     * deleted. That is no failure; a later pass deletes the other keys. */
    return status == VARVE_CONFLICT ? VARVE_OK : status;
}

/* Scanning */

typedef enum varve_status visit_fn(struct eviction_pass *pass, const struct varve_iterator *item);

/* Calls `visit` for a limited number of the cache's keys, beginning at `next_key`, and commits the
 * deletes that it has added. VARVE_OK: more keys follow. VARVE_END: these were the last. */
static enum varve_status scan_step(struct eviction_pass *pass, visit_fn *visit)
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
        /* This skips the keys of other groups' slots, and passes on a failure or VARVE_END. */
        status = transaction_finish_move(transaction->db, &pass->work, iterator,
                                         /* reverse */ false, status);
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

    const bool has_succeeded = status == VARVE_OK || status == VARVE_END;
    if (has_succeeded && transaction_write_count(transaction) > 0) {
        const enum varve_status committed = commit_deletes(pass);
        if (committed != VARVE_OK)
            status = committed;
    }
    transaction_clear(transaction, /* kept_bytes */ SIZE_MAX);
    pass->pending_delete_bytes = 0;
    return status;
}

/* Calls `visit` for all keys of the cache, step by step. VARVE_CANCELLED: the thread has to end. */
static enum varve_status scan_cache(struct eviction_pass *pass, visit_fn *visit)
{
    enum varve_status status = buf_assign(&pass->next_key, pass->rule->prefix);
    while (status == VARVE_OK) {
        if (!wait_and_publish(pass->evictor, 0))
            return VARVE_CANCELLED;
        status = scan_step(pass, visit);
    }
    return status == VARVE_END ? VARVE_OK : status;
}

/* A pass */

static uint64_t bytes_of(const struct varve_iterator *item)
{
    return varve_iterator_key(item).size + varve_iterator_value_bytes(item);
}

/* Returns the size to which a pass shrinks the cache. */
static uint64_t target_bytes(const struct eviction_pass *pass)
{
    return pass->rule->size_bytes / 10 * 9;
}

/* Returns the histogram bucket for a key's age, which is the time since its last write or read.
 * Older keys have higher classes. */
static unsigned age_class_of(const struct eviction_pass *pass, const struct varve_iterator *item)
{
    /* A value that is too large for the cache counts as oldest. Otherwise all older keys would be
     * evicted before it, in vain. */
    if (bytes_of(item) > target_bytes(pass))
        return AGE_CLASSES - 1;

    const uint64_t used_ms =
        max_u64(varve_iterator_attributes(item).modified_at_ms,
                caches_last_read_ms(pass->evictor->caches, varve_iterator_key(item)));
    uint64_t age = left_of(pass->now_ms, used_ms);

    /* The scale is logarithmic, with CLASSES_PER_DOUBLING linear steps for each power of two. */
    unsigned halvings = 0;
    for (; age >= 2 * CLASSES_PER_DOUBLING; age /= 2)
        halvings++;
    return halvings * CLASSES_PER_DOUBLING + (unsigned)age;
}

static enum varve_status measure(struct eviction_pass *pass, const struct varve_iterator *item)
{
    pass->bytes += bytes_of(item);
    pass->bytes_of_class[age_class_of(pass, item)] += bytes_of(item);
    const uint64_t expires_at_ms = varve_iterator_attributes(item).expires_at_ms;
    if (expires_at_ms != 0)
        pass->shortest_ttl_ms =
            min_u64(pass->shortest_ttl_ms, left_of(expires_at_ms, pass->now_ms));
    return VARVE_OK;
}

/* Finds the age from which keys have to be deleted, so that the cache shrinks to its target. */
static void choose_age_cutoff(struct eviction_pass *pass)
{
    uint64_t excess = pass->bytes - target_bytes(pass);
    unsigned age_class = AGE_CLASSES - 1;
    for (; pass->bytes_of_class[age_class] < excess; age_class--)
        excess -= pass->bytes_of_class[age_class];
    pass->cutoff_class = age_class;
    pass->partial_bytes = excess;
}

/* Adds a delete of the iterator's key to the pass's transaction, if the key is above the age
 * cutoff. Of the keys in the cutoff class itself, only `partial_bytes` are deleted. */
static enum varve_status delete_if_old(struct eviction_pass *pass,
                                       const struct varve_iterator *item)
{
    const unsigned age_class = age_class_of(pass, item);
    if (age_class < pass->cutoff_class)
        return VARVE_OK;
    if (age_class == pass->cutoff_class) {
        if (pass->partial_bytes == 0)
            return VARVE_OK;
        pass->partial_bytes = left_of(pass->partial_bytes, bytes_of(item));
    }
    pass->pending_delete_bytes += bytes_of(item);

    /* The delete is conditional on the revision, so a key that is written meanwhile stays. */
    struct transaction *transaction = &pass->transaction;
    struct varve_slice key = {0};
    RETURN_UNLESS_OK(transaction_copy(transaction, varve_iterator_key(item), &key));
    RETURN_UNLESS_OK(transaction_require_revision(transaction, key, varve_iterator_revision(item)));
    return transaction_delete(transaction, key);
}

/* Scans the cache to measure it. If it is above its size, scans it again to delete its least
 * recently used keys. In a cluster all nodes measure, but only one deletes. */
static enum varve_status measure_and_evict(struct eviction_pass *pass)
{
    struct evictor *evictor = pass->evictor;

    /* Read the write counters before the scan, so that writes during it count as new. publish_usage
     * refreshes `written_bytes`. */
    publish_usage(evictor);
    const uint64_t written_bytes = evictor->written_bytes;
    const uint64_t put_bytes = atomic_load(pass->put_bytes);
    const uint64_t began_ms = monotonic_ms();
    RETURN_UNLESS_OK(scan_cache(pass, measure));

    pass->estimate->is_measured = true;
    pass->estimate->bytes = pass->bytes;
    pass->estimate->written_bytes = written_bytes;
    pass->estimate->put_bytes = put_bytes;
    pass->estimate->first_expiry_ms =
        began_ms + min_u64(pass->shortest_ttl_ms, UINT64_MAX - began_ms);
    if (pass->bytes <= pass->rule->size_bytes || !is_evicting_node(evictor->service))
        return VARVE_OK;

    choose_age_cutoff(pass);
    return scan_cache(pass, delete_if_old);
}

/* Measures the cache `index`, evicts keys if it is above its size, and sets the times before which
 * it is not scanned again. */
static void run_pass(struct evictor *evictor, unsigned index)
{
    struct estimate *estimate = &evictor->estimates[index];
    const uint64_t began_ms = monotonic_ms();

    /* The pass may read stale data, without a barrier, because each delete is conditional. */
    struct eviction_pass pass = {
        .evictor = evictor,
        .rule = &caches_rules(evictor->caches)->rules[index],
        .estimate = estimate,
        .put_bytes = &evictor->caches->put_bytes[index],
        .now_ms = env_wall_ms(env_posix()),
        .shortest_ttl_ms = UINT64_MAX,
        .work = {.place = WORK_UNBOUNDED, .reads_stale = true, .routing.spans_slots = true},
        .transaction = {.db = service_db(evictor->service), .work = &pass.work},
    };
    const enum varve_status status = measure_and_evict(&pass);
    transaction_deinit(&pass.transaction);
    placement_unref(pass.work.routing.placement);
    buf_deinit(&pass.next_key);
    publish_usage(evictor);

    const uint64_t now_ms = monotonic_ms();
    estimate->retry_at_ms = status == VARVE_OK ? 0 : now_ms + FAILURE_PAUSE_MS;
    estimate->throttled_until_ms = now_ms + SCAN_TIME_FRACTION * (now_ms - began_ms);
    estimate->refresh_at_ms =
        now_ms + REFRESH_PAUSE_MS + REFRESH_TIME_FRACTION * (now_ms - began_ms);

    /* Log a failure once, and not at each retry. */
    if (status != VARVE_OK && status != VARVE_CANCELLED && status != estimate->status)
        logger_print(evictor->service->logger, VARVE_LOG_WARNING,
                     "cache %.*s: cannot evict keys right now: %s", (int)pass.rule->prefix.size,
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
        const uint64_t theirs = cache_rules_size(nodes[i].settings.cache, rule->prefix);
        size = theirs > 0 ? max_u64(size, theirs) : 0;
    }
    return size;
}

/* Writes the cache rules that are safe for the whole cluster, in the format of the setting `cache`.
 * Each prefix of this node's rules `own` gets the largest size that any node gives it, and is left
 * out if a node gives it none. So this node evicts no key that another node would keep. */
static void format_agreed_rules(struct cluster *cluster, const char *own,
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

/* Applies the current setting `cache`, or in a cluster what all nodes' settings agree on. If the
 * rules have changed, forgets all measurements. If there is no memory for the new rules, the next
 * call tries again. */
static void update_rules(struct evictor *evictor)
{
    service_follow_settings(evictor->service, &evictor->settings);
    const char *text = evictor->settings->config.cache;
    char agreed[CACHE_RULES_BYTES];
    if (evictor->service->cluster != NULL) {
        format_agreed_rules(evictor->service->cluster, text, agreed);
        text = agreed;
    }

    if (strcmp(text, caches_rules(evictor->caches)->text) == 0)
        return;
    if (caches_set_rules(evictor->caches, text) == VARVE_OK)
        memset(evictor->estimates, 0, sizeof evictor->estimates);
}

static void *run_evictor(void *context)
{
    struct evictor *evictor = context;
    pthread_setname_np(pthread_self(), "evict");
    do {
        update_rules(evictor);
        for (unsigned i = 0; i < caches_rules(evictor->caches)->count; i++) {
            if (needs_pass(evictor, i))
                run_pass(evictor, i);
        }
    } while (wait_and_publish(evictor, TICK_MS));
    return NULL;
}

static void evictor_destroy(struct evictor *evictor)
{
    settings_unref(evictor->settings);
    cond_deinit(&evictor->mu.wake);
    mutex_deinit(&evictor->mu.lock);
    free(evictor);
}

/* Creates the evictor, and starts its thread. */
static enum varve_status evictor_start(struct service *service, struct evictor **ret_evictor)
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
        evictor_destroy(evictor);
    return status;
}

void evictor_start_if_needed(struct service *service, struct evictor **evictor)
{
    if (*evictor != NULL || service->loaded->config.cache[0] == '\0')
        return;
    const enum varve_status status = evictor_start(service, evictor);
    if (status != VARVE_OK)
        logger_print(service->logger, VARVE_LOG_ERROR, "cannot enforce cache size limits: %s",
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
    evictor_destroy(evictor);
}
