/*
 * The upkeep that etcd would otherwise need an operator for: removing dead learners, clearing the
 * space alarm, noticing hosts that are in another cluster, and reading how long its syncs take.
 * Every node does all of it, so none depends on another.
 */
#include "cluster/supervision/members_thread.h"

#include <stdio.h>
#include <stdlib.h>

#include "os/clock.h"
#include "transport/http.h"

#define LEARNER_TIMEOUTS 12u /* times cluster_timeout, so a minute by default */
#define FOREIGN_TIMEOUTS 2u
#define DEFRAGMENT_MS 120000u
#define DEFRAGMENT_PAUSE_MS 5000u
#define SYNCS_EVERY_MS 15000u /* as often as Prometheus usually scrapes */
#define SYNCS_METRIC "\netcd_disk_wal_fsync_duration_seconds"

/* Removes a learner (a member of etcd that is joining) whose machine has been silent for long. etcd
 * takes one learner at a time, so a dead one blocks all joins. `source` is a member with a
 * quorum. */
static void remove_dead_learner(struct members *members, struct contact *source)
{
    const struct member_list *list = &members->membership.list;
    const struct cluster_member *learner = NULL;
    for (size_t i = 0; i < list->count; i++) {
        if (list->at[i].is_learner)
            learner = &list->at[i];
    }
    if (learner == NULL)
        return;

    /* Restart the clock for a new learner, and for one that is alive. Its varved is asked, because
     * an etcd that receives a large snapshot shows no progress for long. Asking may take seconds
     * and delay the join, so it begins only when half of the time is up. */
    struct suspect *suspect = &members->learner;
    const uint64_t limit_ms = LEARNER_TIMEOUTS * members->options.timeout_ms;
    const uint64_t now_ms = monotonic_ms();
    if (suspect->id != learner->id ||
        (now_ms > suspect->since_ms + limit_ms / 2 && probe_is_alive(members, learner)))
        *suspect = (struct suspect){learner->id, now_ms};
    if (now_ms < suspect->since_ms + limit_ms)
        return;

    /* If this fails, the next round tries again. */
    if (contact_call_ok(
            source, admin_remove(&source->channel, learner->id, monotonic_ms() + ROUND_CALL_MS)))
        log_write(&members->options.log, VARVE_LOG_WARNING,
                  "removed the learner at %s, which stopped responding while joining",
                  learner->peer_url);
}

/* If etcd has reached its quota, defragments this machine's member and clears the alarm. Trimming
 * frees space only inside etcd's file, and the quota counts the whole file. The nodes take no
 * turns: under this alarm no lock can be written, and nothing is served anyway. */
static void clear_space_alarm(struct members *members)
{
    if (!members->view.has_space_alarm || monotonic_ms() < members->defragment_due_ms)
        return;

    struct contact *own = contact_open(members, members->nearest[0]);
    struct grpc_channel *channel = &own->channel;
    const uint64_t until_ms = monotonic_ms() + DEFRAGMENT_MS;
    const uint64_t quota_bytes = child_process_quota_bytes(&members->options);
    enum varve_status status = admin_defragment(channel, until_ms);
    if (status == VARVE_OK)
        status = admin_status(channel, monotonic_ms() + ROUND_CALL_MS, &own->status);
    if (status == VARVE_OK && own->status.file_bytes > quota_bytes - quota_bytes / 10)
        status = grpc_fail(channel, VARVE_NO_SPACE,
                           "etcd's database file is still nearly as large as the quota");
    if (status == VARVE_OK)
        status = admin_clear_space_alarms(channel, monotonic_ms() + ROUND_CALL_MS);

    members->defragment_due_ms = monotonic_ms() + DEFRAGMENT_PAUSE_MS;
    if (contact_call_ok(own, status))
        log_write(&members->options.log, VARVE_LOG_WARNING,
                  "etcd reached its quota; defragmented it and cleared the alarm");
    else
        log_write(&members->options.log, VARVE_LOG_WARNING,
                  "etcd has reached its quota; cannot clear its alarm yet: %s", channel->error);
}

static bool has_healthy_member(const struct members_view *view, const struct host *host)
{
    for (size_t i = 0; i < view->count; i++) {
        struct host listed;
        if (view->at[i].state >= MEMBER_LEARNER && host_of_member(&view->at[i].listed, &listed) &&
            host_equals(&listed, host))
            return true;
    }
    return false;
}

/* Looks for known hosts that are in another cluster of the same name, and records them in the view.
 * That happens if machines have missed a restore, and have a quorum of their own. Nothing says
 * which of the two clusters is the right one, so this only reports it. */
static void find_foreign_hosts(struct members *members)
{
    struct members_view *view = &members->view;
    if (monotonic_ms() < members->foreign_due_ms)
        return;

    struct hosts hosts;
    probe_other_hosts(members, &hosts);
    view->foreign_count = 0;
    for (size_t i = 0; i < hosts.count; i++) {
        struct host_answer answer;

        /* A host with a working member of this cluster need not be asked. */
        if (has_healthy_member(view, &hosts.at[i]) ||
            host_ask(&members->options, &hosts.at[i], &members->stop_requested, &answer, NULL) !=
                VARVE_OK)
            continue;

        /* A cluster of another name is no conflict: a machine that was removed may have joined it
         * since. */
        if (answer.cluster_id != 0 && answer.cluster_id != view->cluster_id &&
            strcmp(tree_text_at(answer.view, "cluster"), members->options.name) == 0) {
            view->foreign_count++;
            snprintf(view->foreign_url, sizeof view->foreign_url, "%s",
                     tree_text_at(answer.view, "url"));
        }
        json_decref(answer.view);
    }

    members->foreign_due_ms = monotonic_ms() + FOREIGN_TIMEOUTS * members->options.timeout_ms;
    if (view->foreign_count > 0)
        log_write(&members->options.log, VARVE_LOG_ERROR,
                  "%s belongs to a different cluster that is also named %s; run `varve-tool "
                  "cluster join` on the machines that missed a restore",
                  view->foreign_url, members->options.name);
}

/* Returns the number that follows `name` in the `text` of etcd's metrics, or 0. */
static double find_metric(const char *text, const char *name)
{
    const char *line = strstr(text, name);
    const double value = line != NULL ? strtod(line + strlen(name), NULL) : 0;
    return value > 0 && value < 1e12 ? value : 0;
}

/* Copies how often and how long the child has synced its WAL from its metrics into the view. Writes
 * at all nodes wait for the syncs of etcd's leader, and only etcd knows whose disk is slow. The
 * operator cannot scrape it without the cluster's secret. A failure leaves the last statistics. */
static void read_sync_times(struct members *members)
{
    if (monotonic_ms() < members->syncs_due_ms)
        return;
    members->syncs_due_ms = monotonic_ms() + SYNCS_EVERY_MS;

    const struct http_options options = {.timeout_ms = ROUND_CALL_MS,
                                         .stop_requested = &members->stop_requested,
                                         .ca_file = members->tls_files.ca,
                                         .cert_file = members->tls_files.cert,
                                         .key_file = members->tls_files.key,
                                         .is_direct = true};
    struct http_request request = {.method = "GET", .headers = {"Accept: text/plain"}};
    struct url url;
    struct http http;
    if (http_init(&http, options) &&
        url_parse(varve_slice_str(members->nearest[0]), &url, NULL) == VARVE_OK &&
        http_send(&http, &url, "/metrics", &request) == VARVE_OK && http.response.status == 200 &&
        buf_append_byte(&http.response.body, '\0') == VARVE_OK) {
        const char *text = (const char *)http.response.body.data;
        members->view.syncs = (uint64_t)find_metric(text, SYNCS_METRIC "_count ");
        members->view.sync_us = (uint64_t)(1e6 * find_metric(text, SYNCS_METRIC "_sum "));
    }
    http_deinit(&http);
}

void maintain_etcd(struct members *members, struct contact *source)
{
    if (members->view.cluster_id != 0)
        find_foreign_hosts(members);

    /* The rest is for voters. A learner would take itself for a dead one. */
    if (!atomic_load(&members->has_vote))
        return;
    read_sync_times(members);
    clear_space_alarm(members);
    if (source != NULL)
        remove_dead_learner(members, source);
}
