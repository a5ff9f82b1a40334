/* Threads poll, because `stop_requested` is set by a signal handler, which cannot wake them. */
#include "offsite/job_state.h"

#include <stdio.h>

#include "base/minmax.h"
#include "os/clock.h"

#define PAUSE_MS_MIN 250u
#define BASE_HANGS_MS (UINT64_C(24) * 3600 * 1000)

struct job_state backup_job_read(struct backup_job *job)
{
    mutex_lock(&job->mu.lock);
    const struct job_state state = job->mu.state;
    mutex_unlock(&job->mu.lock);
    return state;
}

void backup_job_read_group(struct backup_job *job, char ret_group[SLOT_NAME_BYTES])
{
    mutex_lock(&job->mu.lock);
    memcpy(ret_group, job->mu.group, SLOT_NAME_BYTES);
    mutex_unlock(&job->mu.lock);
}

void backup_job_set_group(struct backup_job *job, const char *group)
{
    mutex_lock(&job->mu.lock);
    snprintf(job->mu.group, sizeof job->mu.group, "%s", group);
    mutex_unlock(&job->mu.lock);
}

/* Like nodes_assign. If `from` is empty or there is no memory, the previous URLs still serve. */
static void nodes_update(struct nodes *to, const struct nodes *from)
{
    if (from->count > 0)
        (void)!nodes_assign(to, from);
}

void backup_job_set_nodes(struct backup_job *job, const struct nodes *nodes)
{
    mutex_lock(&job->mu.lock);
    nodes_update(&job->mu.nodes, nodes);
    mutex_unlock(&job->mu.lock);
}

void backup_job_update_client(struct backup_job *job, struct varve_client *client)
{
    mutex_lock(&job->mu.lock);
    nodes_update(client_named_nodes(client), &job->mu.nodes);
    mutex_unlock(&job->mu.lock);
}

bool backup_job_is_failing(struct backup_job *job)
{
    const uint64_t begun_ms = atomic_load(&job->base_begun_ms);
    return atomic_load(&job->base_failures) > 1 || atomic_load(&job->prune_failures) > 1 ||
           (begun_ms != 0 && monotonic_ms() - begun_ms > BASE_HANGS_MS);
}

void backup_job_set_window(struct backup_job *job, struct window_id window)
{
    mutex_lock(&job->mu.lock);
    if (!window_id_equals(job->mu.state.window, window))
        job->mu.state = (struct job_state){.window = window};
    mutex_unlock(&job->mu.lock);
}

void backup_job_set_connection(struct backup_job *job, uint64_t connection)
{
    mutex_lock(&job->mu.lock);
    job->mu.state.connection = connection;
    mutex_unlock(&job->mu.lock);
}

void backup_job_set_sent(struct backup_job *job, uint64_t revision, uint64_t sent_ms)
{
    mutex_lock(&job->mu.lock);
    job->mu.state.sent_connection = job->mu.state.connection;
    job->mu.state.sent_revision = revision;
    job->mu.state.sent_ms = sent_ms;
    job->mu.state.is_upload_failing = false;
    mutex_unlock(&job->mu.lock);
}

void backup_job_set_upload_failing(struct backup_job *job)
{
    mutex_lock(&job->mu.lock);
    job->mu.state.is_upload_failing = true;
    mutex_unlock(&job->mu.lock);
}

void backup_job_set_restorable(struct backup_job *job, struct window_id window, bool is_restorable)
{
    mutex_lock(&job->mu.lock);
    if (window_id_equals(job->mu.state.window, window))
        job->mu.state.is_restorable = is_restorable;
    mutex_unlock(&job->mu.lock);
}

bool backup_job_is_ending(const struct backup_job *job)
{
    return atomic_load(job->options->stop_requested) || atomic_load(&job->is_retired);
}

bool backup_job_wait(const struct backup_job *job, uint64_t ms)
{
    for (uint64_t waited = 0; waited < ms && !backup_job_is_ending(job); waited += JOB_TICK_MS)
        sleep_us(JOB_TICK_MS * UINT64_C(1000));
    return !backup_job_is_ending(job);
}

bool backup_job_wait_sent(struct backup_job *job, uint64_t connection, uint64_t revision)
{
    do {
        const struct job_state state = backup_job_read(job);
        if (state.connection != connection)
            return false;
        if (state.sent_connection == connection && state.sent_revision >= revision)
            return true;
        if (state.is_upload_failing)
            return false;
    } while (backup_job_wait(job, JOB_TICK_MS));
    return false;
}

uint64_t backup_job_next_pause_ms(uint64_t pause_ms, uint64_t max_ms)
{
    return min_u64(max_u64(2 * pause_ms, PAUSE_MS_MIN), max_ms);
}

void backup_job_warn(const struct backup_job *job, const char *what,
                     const struct varve_error *error)
{
    if (!backup_job_is_ending(job))
        log_write(&job->options->log, VARVE_LOG_WARNING, "%s: %s%s%s", what, error->path,
                  error->path[0] != '\0' ? ": " : "", error->text);
}
