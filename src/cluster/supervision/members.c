/* The main loop of the thread "cluster-members", and the functions that other threads call. */
#include "cluster/supervision/members.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/minmax.h"
#include "base/slice.h"
#include "cluster/supervision/disk_space.h"
#include "cluster/supervision/etcd_program.h"
#include "cluster/supervision/members_thread.h"
#include "cluster/supervision/watchdog.h"
#include "os/clock.h"
#include "os/thread.h"

#define ROUND_MS 1000u
#define STARTING_ROUND_MS 100u
#define WAITING_ROUND_MS 500u
#define STARTING_MS 10000u /* after this, a node probably waits for a person */
#define REQUEST_MS 10000u  /* how long another thread waits for this one */
/* Longer than the 30 s for which the name server of Kubernetes caches an address. */
#define UNREACHED_MS_MAX 55000u

/* The thread */

static void publish_view(struct members *members)
{
    mutex_lock(&members->mu.lock);
    members->mu.view = members->view;
    cond_broadcast(&members->mu.changed);
    mutex_unlock(&members->mu.lock);
}

/* Runs a round for an etcd that the operator runs: only finds out how its members are. */
static void run_watching_round(struct members *members)
{
    struct member_list list;
    if (probe_list(members, &list) != NULL)
        members->membership.list = list;
    probe_members(members);
    publish_view(members);
}

/* Runs a round for an etcd that is a child: also lets it join, and looks after it. */
static void run_supervising_round(struct members *members)
{
    struct contact *source = join_run_round(members);
    probe_members(members);
    publish_view(members); /* now, because the next two calls may take long */

    watchdog_check(members, /* has_list */ source != NULL);
    maintain_etcd(members, source);
    publish_view(members);
}

/* Returns the pause until the next round. It is short while this node starts, and while a learner
 * joins. `began_ms` is when the thread started. */
static uint64_t pause_ms(const struct members *members, uint64_t began_ms)
{
    const struct members_view *view = &members->view;
    const bool is_up =
        members->options.runs_etcd ? members_allows_readiness(members) : view->count > 0;
    if (!is_up && monotonic_ms() < max_u64(began_ms, members->started_ms) + STARTING_MS)
        return STARTING_ROUND_MS;
    return is_up && view->voters == view->count ? ROUND_MS : WAITING_ROUND_MS;
}

/* The thread "cluster-members": checks the members of etcd in rounds, and supervises the child, if
 * there is one. Stops the child at the end. */
static void *members_main(void *context)
{
    struct members *members = context;
    const uint64_t began_ms = monotonic_ms();
    while (!atomic_load(&members->stop_requested)) {
        probe_certificates(members);
        if (members->options.runs_etcd)
            run_supervising_round(members);
        else
            run_watching_round(members);
        contacts_end_round(members);

        mutex_lock(&members->mu.lock);
        if (!atomic_load(&members->stop_requested))
            cond_wait_for(&members->mu.changed, &members->mu.lock, pause_ms(members, began_ms));
        mutex_unlock(&members->mu.lock);
    }

    /* No contact is used any more, so this closes them all. */
    contacts_end_round(members);
    child_process_stop(&members->child);
    return NULL;
}

/* Start and end */

enum varve_status members_check(const struct cluster_options *options,
                                struct varve_error *ret_error)
{
    struct hosts hosts = {0}; /* this and `program` are only filled to check them */
    char program[PATH_MAX];
    if (!host_parse(varve_slice_str(options->peer_url), &hosts.at[0]))
        return error_set(ret_error, VARVE_INVALID,
                         "peer_url: the host name is too long or the port is too high; etcd uses "
                         "that port plus 100 and plus 200");
    if (!hosts_parse(&hosts, options->hosts))
        return error_set(
            ret_error, VARVE_INVALID,
            "cluster_join must be a comma-separated list of up to %u HOST or HOST:PORT entries",
            CLUSTER_MEMBERS_MAX);
    RETURN_UNLESS_OK(etcd_find_program(program, ret_error));
    return etcd_check_version(/* view */ NULL, ret_error);
}

static void copy_endpoints(struct members *members)
{
    struct varve_slice rest = varve_slice_str(members->options.endpoints), url = {0};
    while (members->nearest_count < CLUSTER_MEMBERS_MAX && slice_take_part(&rest, ',', &url))
        snprintf(members->nearest[members->nearest_count++], CLUSTER_URL_BYTES, "%.*s",
                 (int)url.size, (const char *)url.data);
}

/* Prepares this machine to run its own etcd: finds its addresses and the program, locks etcd's
 * folder, and loads the membership that an earlier run has saved there. */
static enum varve_status prepare_child(struct members *members, struct varve_error *ret_error)
{
    const struct cluster_options *options = &members->options;
    RETURN_UNLESS_OK(members_check(options, ret_error)); /* so the next two cannot fail */
    (void)host_parse(varve_slice_str(options->peer_url), &members->own);
    (void)hosts_parse(&members->hosts, options->hosts);

    /* Reach the own etcd by a local address, which needs neither a name server nor a router. */
    members->local.port = members->own.port;
    const bool is_any =
        strcmp(options->listen_host, "0.0.0.0") == 0 || strcmp(options->listen_host, "::") == 0;
    host_set_address(&members->local, is_any ? "127.0.0.1" : options->listen_host);
    host_url(&members->local, HOST_ETCD_CLIENT, members->nearest[members->nearest_count++]);
    atomic_store(&members->unreached_until_ms, monotonic_ms() + UNREACHED_MS_MAX);

    struct membership *membership = &members->membership;
    enum varve_status status = etcd_find_program(members->program, ret_error);
    if (status == VARVE_OK)
        status = etcd_dir_open(&members->etcd_dir, ret_error);
    if (status == VARVE_OK)
        status = etcd_dir_read(&members->etcd_dir, membership, ret_error);
    if (status == VARVE_CORRUPT) {
        log_write(&options->log, VARVE_LOG_WARNING,
                  "%s is damaged, so this node will get the membership from its etcd again",
                  ret_error->path);
        status = VARVE_OK;
    }
    RETURN_UNLESS_OK(status);
    if (!etcd_dir_has_data(&members->etcd_dir)) /* a saved membership is void without etcd's data */
        return VARVE_OK;

    /* Refuse a changed node_name: the new name could belong to another node. */
    const struct cluster_member *own = member_list_find(&membership->list, membership->own_id);
    if (own != NULL && own->name[0] != '\0' && strcmp(own->name, options->node_name) != 0)
        return error_set(ret_error, VARVE_INVALID,
                         "node_name: this machine holds the data of node %s; to turn it into a "
                         "different node, run `varve-tool cluster join --again`",
                         own->name);

    mutex_lock(&members->mu.lock);
    members->mu.is_member = true;
    members->mu.is_founder = membership->is_founder;
    mutex_unlock(&members->mu.lock);
    members->view.cluster_id = membership->list.cluster_id;
    members->view.own_id = membership->own_id;
    return VARVE_OK;
}

enum varve_status members_new(const struct cluster_options *options, struct members **ret_members,
                              struct varve_error *ret_error)
{
    struct members *members = calloc(1, sizeof *members);
    if (members == NULL)
        return error_no_memory(ret_error);
    members->options = *options;
    members->tls_files =
        (struct grpc_tls_files){options->ca_file, options->cert_file, options->key_file};
    members->child.log = &members->options.log;
    etcd_dir_locate(&members->etcd_dir, options->data_dir);
    mutex_init(&members->mu.lock);
    cond_init(&members->mu.changed);

    enum varve_status status = VARVE_OK;
    if (options->runs_etcd)
        status = prepare_child(members, ret_error);
    else
        copy_endpoints(members);
    if (status != VARVE_OK) {
        members_free(members);
        return status;
    }

    probe_certificates(members);
    publish_view(members);
    *ret_members = members;
    return VARVE_OK;
}

enum varve_status members_start(struct members *members, struct varve_error *ret_error)
{
    if (members->thread_runs)
        return VARVE_OK;
    const enum varve_status status = thread_start(&members->thread, members_main, members);
    if (status != VARVE_OK)
        return error_set(ret_error, status, "%s", status_reason(status));
    members->thread_runs = true;
    pthread_setname_np(members->thread, "cluster-members");
    return VARVE_OK;
}

void members_free(struct members *members)
{
    if (members == NULL)
        return;
    mutex_lock(&members->mu.lock);
    atomic_store(&members->stop_requested, true);
    cond_broadcast(&members->mu.changed);
    mutex_unlock(&members->mu.lock);
    if (members->thread_runs)
        pthread_join(members->thread, NULL);

    etcd_dir_close(&members->etcd_dir);
    cond_deinit(&members->mu.changed);
    mutex_deinit(&members->mu.lock);
    free(members);
}

enum varve_status members_end_reason(struct members *members, struct varve_error *ret_error)
{
    mutex_lock(&members->mu.lock);
    const enum varve_status status = members->mu.end.status;
    if (status != VARVE_OK)
        *ret_error = members->mu.end;
    mutex_unlock(&members->mu.lock);
    return status;
}

/* Questions */

void members_read(struct members *members, struct members_view *ret_view)
{
    mutex_lock(&members->mu.lock);
    *ret_view = members->mu.view;
    mutex_unlock(&members->mu.lock);
}

size_t members_view_spare_votes(const struct members_view *view)
{
    return left_of(view->healthy_voters, view->voters / 2 + 1);
}

uint64_t members_own_id(struct members *members)
{
    mutex_lock(&members->mu.lock);
    const uint64_t id = members->mu.view.own_id;
    mutex_unlock(&members->mu.lock);
    return id;
}

bool members_share_disk(const struct members *members)
{
    const struct cluster_options *options = &members->options;
    if (options->runs_etcd)
        return etcd_dir_shares_disk(&members->etcd_dir, options->data_dir);
    return options->shares_disk;
}

const char *members_why_waiting(struct members *members)
{
    mutex_lock(&members->mu.lock);
    const char *reason = members->mu.reason;
    mutex_unlock(&members->mu.lock);
    return reason;
}

void members_set_store(struct members *members, enum members_store store, uint64_t history)
{
    mutex_lock(&members->mu.lock);
    members->mu.store = store;
    members->mu.history = history;
    cond_broadcast(&members->mu.changed);
    mutex_unlock(&members->mu.lock);
}

void members_set_fit(struct members *members, bool is_fit)
{
    atomic_store(&members->is_node_fit, is_fit);
}

bool members_has_vote(const struct members *members)
{
    return !members->options.runs_etcd || atomic_load(&members->has_vote);
}

bool members_allows_readiness(const struct members *members)
{
    return members_has_vote(members) && monotonic_ms() >= atomic_load(&members->unreached_until_ms);
}

bool members_is_catching_up(const struct members *members)
{
    return atomic_load(&members->is_catching_up);
}

bool members_is_verified(struct members *members, const char *url)
{
    return corruption_check_is_verified(members, url);
}

bool members_is_newcomer(const struct members *members)
{
    return atomic_load(&members->admission) == ADMITTED_AS_LEARNER;
}

bool members_is_founder(struct members *members)
{
    mutex_lock(&members->mu.lock);
    const bool is_founder = members->mu.is_founder;
    mutex_unlock(&members->mu.lock);
    return is_founder;
}

size_t members_endpoints(struct members *members,
                         char ret_urls[CLUSTER_MEMBERS_MAX][CLUSTER_URL_BYTES])
{
    mutex_lock(&members->mu.lock);
    const size_t count = members->mu.endpoint_count;
    memcpy(ret_urls, members->mu.endpoints, count * CLUSTER_URL_BYTES);
    mutex_unlock(&members->mu.lock);
    return count;
}

/* The operator's requests */

/* Checks by the setting cluster_join that this machine may create the cluster: it is the first
 * host, and all others respond that they are in no cluster. That keeps a repeated request from
 * making a second cluster, also after this machine was wiped. */
static enum varve_status check_hosts(struct members *members, struct varve_error *ret_error)
{
    const struct hosts *hosts = &members->hosts;
    if (hosts->count > 0 && !host_equals(&hosts->at[0], &members->own))
        return error_set(
            ret_error, VARVE_CONFLICT,
            "only the first host in cluster_join can create the cluster; send the request to %s:%u",
            hosts->at[0].name, hosts->at[0].port);

    for (const struct host *host = hosts->at + 1; host < hosts->at + hosts->count; host++) {
        struct host_answer answer;
        struct varve_error error = {0};
        if (host_ask(&members->options, host, &members->stop_requested, &answer, &error) !=
            VARVE_OK)
            return error_set(
                ret_error, VARVE_BUSY,
                "all hosts in cluster_join must be running, but %s:%u is not responding: %s",
                host->name, host->port, error.text);
        json_decref(answer.view);
        if (answer.cluster_id != 0)
            return error_set(ret_error, VARVE_CONFLICT,
                             "%s:%u is already in a cluster; this node will join that cluster "
                             "automatically once the cluster has a quorum",
                             host->name, host->port);
    }
    return VARVE_OK;
}

/* Checks that this machine's own state allows it to create a cluster. Fails like
 * members_bootstrap. */
static enum varve_status check_may_create_locked(struct members *members,
                                                 struct varve_error *ret_error)
    REQUIRES(members->mu.lock)
{
    if (!members->options.runs_etcd)
        return error_set(
            ret_error, VARVE_CONFLICT,
            "with etcd_endpoints, use the cluster_create setting to create the cluster");
    if (members->mu.is_member)
        return VARVE_EXISTS;
    if (members->mu.store == STORE_UNKNOWN)
        return error_set(ret_error, VARVE_BUSY, "the store is being opened; see /health");
    if (members->mu.store == STORE_REPLICA)
        return error_set(
            ret_error, VARVE_CONFLICT,
            "this store belongs to an earlier cluster; stop varved, and run `varve-tool "
            "cluster init --again`");
    return VARVE_OK;
}

enum varve_status members_bootstrap(struct members *members, struct varve_error *ret_error)
{
    mutex_lock(&members->mu.lock);
    enum varve_status status = check_may_create_locked(members, ret_error);
    mutex_unlock(&members->mu.lock);
    RETURN_UNLESS_OK(status);
    RETURN_UNLESS_OK(space_check_for_etcd(members->options.data_dir, ret_error));
    RETURN_UNLESS_OK(check_hosts(members, ret_error));

    /* Ask the supervising thread to start etcd, and wait until it has cleared the flag. This thread
     * cannot do that: the kernel kills the child when the thread that has started it exits. */
    const uint64_t until_ms = monotonic_ms() + REQUEST_MS;
    mutex_lock(&members->mu.lock);
    members->mu.bootstrap = !members->mu.is_member;
    cond_broadcast(&members->mu.changed);
    while (members->mu.bootstrap && !atomic_load(&members->stop_requested) &&
           monotonic_ms() < until_ms)
        cond_wait_for(&members->mu.changed, &members->mu.lock, left_of(until_ms, monotonic_ms()));

    /* Withdraw the request after a timeout, since what the hosts have said will be out of date. */
    members->mu.bootstrap = false;
    if (!members->mu.is_member)
        status = error_set(ret_error, VARVE_BUSY, "etcd has not started; see /cluster");
    mutex_unlock(&members->mu.lock);
    return status;
}

static bool is_shown_locked(const struct members *members, uint64_t id) REQUIRES(members->mu.lock)
{
    const struct members_view *view = &members->mu.view;
    for (size_t i = 0; i < view->count; i++) {
        if (view->at[i].listed.id == id)
            return true;
    }
    return false;
}

/* Waits up to REQUEST_MS until this node's view no longer shows the removed member `id`. The
 * operator's next command reads that view or the saved list, and should not find the member
 * there. */
static void await_removal(struct members *members, uint64_t id)
{
    const uint64_t until_ms = monotonic_ms() + REQUEST_MS;
    mutex_lock(&members->mu.lock);
    cond_broadcast(&members->mu.changed); /* begins a round at once */
    while (is_shown_locked(members, id) && !atomic_load(&members->stop_requested) &&
           monotonic_ms() < until_ms)
        cond_wait_for(&members->mu.changed, &members->mu.lock, left_of(until_ms, monotonic_ms()));
    mutex_unlock(&members->mu.lock);
}

enum varve_status members_remove(struct members *members, const char *name,
                                 struct grpc_channel *channel, uint64_t until_ms)
{
    struct member_list list;
    struct members_view view;
    if (!members->options.runs_etcd)
        return VARVE_NOT_FOUND;
    RETURN_UNLESS_OK(admin_list(channel, until_ms, &list));

    const struct cluster_member *named = list.at;
    while (named < list.at + list.count && strcmp(named->name, name) != 0)
        named++;
    if (named == list.at + list.count)
        return VARVE_NOT_FOUND;

    /* Refuse if the remaining voters that are up would not be a majority. etcd checks this too, but
     * its refusal looks like one that passes after some seconds. */
    members_read(members, &view);
    size_t voters = 0, failed = 0;
    for (const struct member_view *one = view.at; one < view.at + view.count; one++) {
        /* Count the other voters. The view may still have some that have been removed. */
        if (one->listed.id == named->id || one->listed.is_learner ||
            member_list_find(&list, one->listed.id) == NULL)
            continue;
        voters++;
        if (one->state == MEMBER_DOWN)
            failed++;
    }
    if (!named->is_learner && 2 * failed >= voters)
        return VARVE_CONFLICT;

    RETURN_UNLESS_OK(admin_remove(channel, named->id, until_ms));
    await_removal(members, named->id);
    return VARVE_OK;
}
