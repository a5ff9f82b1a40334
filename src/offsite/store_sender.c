/*
 * The calling thread only supervises. Once the store is sharded, it reads the maps each second,
 * starts a sender for each new group, and passes new addresses on. No sender is ever restarted, so
 * the backup of a cluster continues on the same connection when that becomes a group.
 */
#include "offsite/store_sender.h"

#include "client/shard_groups.h"
#include "offsite/base_backup.h"
#include "offsite/sender.h"
#include "os/clock.h"

#define POLL_MS 1000u

struct group_sender {
    struct sender *sender;
    uint64_t removed_ms; /* when its group was first seen to have left the store; 0: it has not */
};

struct store_sender {
    const struct job_options *options;
    struct varve_client *client; /* for reading the maps */
    struct buf members;          /* an array of struct group_sender, in the order of their starts */
    bool has_warned;             /* of the last failure to follow the groups */
};

static size_t member_count(const struct store_sender *supervisor)
{
    return supervisor->members.size / sizeof(struct group_sender);
}

static struct group_sender *member_at(const struct store_sender *supervisor, size_t index)
{
    return (struct group_sender *)(void *)supervisor->members.data + index;
}

/* Returns the member that was started last for this group, or NULL. */
static struct group_sender *find_member(const struct store_sender *supervisor, const char *group)
{
    for (size_t i = member_count(supervisor); i-- > 0;) {
        char name[SLOT_NAME_BYTES];
        backup_job_read_group(sender_job(member_at(supervisor, i)->sender), name);
        if (strcmp(name, group) == 0)
            return member_at(supervisor, i);
    }
    return NULL;
}

/* Starts a sender for the group with this name, or with "" for a store that is not sharded. Without
 * `nodes`, it uses those that the user has named. */
static enum varve_status start_sender(struct store_sender *supervisor, const char *group,
                                      const struct nodes *nodes, struct varve_error *ret_error)
{
    struct group_sender member = {0};
    RETURN_UNLESS_OK(
        sender_new(supervisor->client, supervisor->options, &member.sender, ret_error));
    if (buf_append(&supervisor->members, &member, sizeof member) != VARVE_OK) {
        (void)!sender_finish(member.sender, NULL); /* it has sent nothing */
        return error_no_memory(ret_error);
    }

    backup_job_set_group(sender_job(member.sender), group);
    if (nodes != NULL)
        backup_job_set_nodes(sender_job(member.sender), nodes);
    if (member_count(supervisor) == 1)
        RETURN_UNLESS_OK(sender_check(member.sender, ret_error));
    return sender_start(member.sender, ret_error);
}

/* Ends the sender of a removed group, once it has caught up or has lost its connection. Until then
 * the bucket may lack the handover in which that group has given its last slots away. */
static void retire_when_done(struct group_sender *member)
{
    struct backup_job *job = sender_job(member->sender);
    const struct job_state state = backup_job_read(job);
    if (member->removed_ms == 0)
        member->removed_ms = monotonic_ms();

    const bool has_caught_up =
        state.sent_ms != 0 && (int64_t)(state.sent_ms - member->removed_ms) >= 0;
    if ((has_caught_up || state.connection == 0) && !atomic_exchange(&job->is_retired, true))
        log_write(&job->options->log, VARVE_LOG_INFO,
                  "this group has left the store, so its backup is stopping");
}

/* Starts, updates or ends the sender of one group. `is_certain`: all groups with slots have
 * responded. Otherwise a removed group may look like a member again. */
static enum varve_status follow_group(struct store_sender *supervisor, const struct group *group,
                                      bool is_certain, struct varve_error *ret_error)
{
    struct group_sender *member = find_member(supervisor, group->listed.name);
    if (group->is_removed) {
        if (member != NULL)
            retire_when_done(member);
        return VARVE_OK;
    }

    if (member == NULL || (is_certain && atomic_load(&sender_job(member->sender)->is_retired)))
        return start_sender(supervisor, group->listed.name, &group->nodes, ret_error);
    member->removed_ms = 0;
    backup_job_set_nodes(sender_job(member->sender), &group->nodes);
    return VARVE_OK;
}

/* Reads the maps, and makes the senders match the groups in them. */
static enum varve_status follow_groups(struct store_sender *supervisor,
                                       struct varve_error *ret_error)
{
    struct varve_client *client = supervisor->client;
    const enum varve_status refreshed = groups_refresh(client, /* asks_all */ false);
    for (unsigned i = 0; client_groups(client) != NULL && i < client_groups(client)->count; i++)
        RETURN_UNLESS_OK(follow_group(supervisor, &client_groups(client)->at[i],
                                      refreshed == VARVE_OK, ret_error));

    /* VARVE_BUSY is normal: within a handover, no group has the slots. */
    return refreshed == VARVE_BUSY ? VARVE_OK : server_fail(client, refreshed, ret_error);
}

/* Follows the groups until a stop is requested. */
static void supervise(struct store_sender *supervisor)
{
    const struct backup_job idle = {.options =
                                        supervisor->options}; /* only for waiting and warning */
    do {
        /* A sender without a group follows a store that is not sharded, and notices if that
         * ends. */
        if (supervisor->options->group != NULL || find_member(supervisor, "") != NULL)
            continue;
        struct varve_error error = {0};
        const bool has_failed = follow_groups(supervisor, &error) != VARVE_OK;
        if (has_failed && !supervisor->has_warned)
            backup_job_warn(
                &idle, "cannot refresh the list of groups, so a new group may not be backed up",
                &error);
        supervisor->has_warned = has_failed;
    } while (backup_job_wait(&idle, POLL_MS));
}

/* Starts the sender that checks the settings. In a sharded store, its group is one that responds,
 * so that a group that is down does not keep the others from being backed up. */
static enum varve_status start_first_sender(struct store_sender *supervisor,
                                            struct varve_error *ret_error)
{
    struct varve_client *client = supervisor->client;
    if (supervisor->options->group != NULL)
        return start_sender(supervisor, supervisor->options->group, NULL, ret_error);

    /* If this fails for another reason than that there is no map, so does the sender. */
    (void)!groups_refresh(client, /* asks_all */ false);
    for (unsigned i = 0; client_groups(client) != NULL && i < client_groups(client)->count; i++) {
        const struct group *group = &client_groups(client)->at[i];
        if (group->is_read && !group->is_removed)
            return start_sender(supervisor, group->listed.name, &group->nodes, ret_error);
    }
    return start_sender(supervisor, "", NULL, ret_error);
}

enum varve_status store_sender_run(struct varve_client *client, const struct job_options *options,
                                   struct varve_error *ret_error)
{
    struct store_sender supervisor = {.options = options};
    enum varve_status status = sender_copy_client(client, options, &supervisor.client, ret_error);
    if (status == VARVE_OK)
        status = start_first_sender(&supervisor, ret_error);
    if (status == VARVE_OK)
        supervise(&supervisor);

    atomic_store(options->stop_requested, true); /* after a failure, this ends the threads */
    for (size_t i = 0; i < member_count(&supervisor); i++) {
        const enum varve_status finished =
            sender_finish(member_at(&supervisor, i)->sender, status == VARVE_OK ? ret_error : NULL);
        if (status == VARVE_OK)
            status = finished;
    }
    buf_deinit(&supervisor.members);
    varve_client_close(supervisor.client);

    /* A stop during the start is no failure. */
    return status == VARVE_CANCELLED ? VARVE_OK : status;
}
