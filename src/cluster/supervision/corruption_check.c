/*
 * Compares the data of the voters. etcd's database has no checksums, so a damaged member starts and
 * votes as usual, but gives other responses. "Silent corruption" in README.md explains the design.
 */
#include "cluster/supervision/members_thread.h"

#include <stdio.h>

#include "base/minmax.h"
#include "cluster/etcd/replicated_log.h"
#include "os/clock.h"

struct voter {
    const struct cluster_member *listed;
    struct contact *contact;
    struct replicated_log_state
        state;       /* its present one; the revision is 0 if it does not respond */
    size_t agreeing; /* voters with the same data, itself included; 0: not known */
};

/* Reads a digest of the contact's data. Fails like replicated_log_read_state. VARVE_NOT_FOUND is a
 * regular response, so the connection stays open then. */
static enum varve_status read_state(struct contact *contact, struct replicated_log_state *state)
{
    if (!contact_is_open(contact))
        return VARVE_IO;
    const enum varve_status status =
        replicated_log_read_state(&contact->channel, monotonic_ms() + ROUND_CALL_MS, state);
    if (status != VARVE_NOT_FOUND)
        (void)contact_call_ok(contact, status);
    return status;
}

/* Reads the present revision and digest of each voter in `list`. Returns the number of voters,
 * including those that do not respond. */
static size_t read_voters(struct members *members, const struct member_list *list,
                          struct voter ret_voters[CLUSTER_MEMBERS_MAX])
{
    size_t count = 0;
    for (const struct cluster_member *one = list->at; one < list->at + list->count; one++) {
        if (one->is_learner)
            continue;
        struct voter *voter = &ret_voters[count++];
        *voter = (struct voter){.listed = one, .contact = contact_open_member(members, one)};

        /* The etcd at its address may be a successor, or belong to another cluster. */
        if (read_state(voter->contact, &voter->state) != VARVE_OK ||
            voter->state.member_id != one->id)
            voter->state.revision = 0;
    }
    return count;
}

/* Returns whether `voter` has the same data as `reference` at that one's revision, as of which it
 * is read again if needed. The read is linearizable, so a slow member responds late or not at all,
 * but never differs. */
static bool compare_data(struct voter *voter, const struct voter *reference)
{
    if (voter->state.revision == reference->state.revision)
        return voter->state.digest == reference->state.digest;

    struct replicated_log_state then = {.revision = reference->state.revision};
    const enum varve_status status = read_state(voter->contact, &then);

    /* A voter that lacks the revision (VARVE_NOT_FOUND) differs. After any other failure it counts
     * as not responding. */
    if (status != VARVE_OK && status != VARVE_NOT_FOUND)
        voter->state.revision = 0;
    return status == VARVE_OK && then.digest == reference->state.digest;
}

static bool awaits_group(const struct voter *voter)
{
    return voter->state.revision != 0 && voter->agreeing == 0;
}

/* Forms the next group of voters that have the same data, out of those that respond and are in no
 * group yet. Sets `agreeing` of each to the group's size, and returns that, or 0 if no voter is
 * left. */
static size_t form_group(struct voter *voters, size_t count)
{
    /* Compare with the voter at the highest revision, because a member that has stopped applying
     * writes agrees with the others about all earlier ones. */
    struct voter *reference = NULL, *group[CLUSTER_MEMBERS_MAX];
    for (struct voter *voter = voters; voter < voters + count; voter++) {
        if (awaits_group(voter) &&
            (reference == NULL || voter->state.revision > reference->state.revision))
            reference = voter;
    }
    if (reference == NULL)
        return 0;

    size_t size = 0;
    for (struct voter *voter = voters; voter < voters + count; voter++) {
        if (awaits_group(voter) && compare_data(voter, reference))
            group[size++] = voter;
    }
    for (size_t i = 0; i < size; i++)
        group[i]->agreeing = size;
    return size;
}

/* Returns how a voter's data compares with that of all `count` voters. Voters with the same data
 * form a group. `largest` is the size of the largest group, and `responding` that of all
 * together. */
static enum agreement agreement_of(const struct voter *voter, size_t count, size_t largest,
                                   size_t responding)
{
    if (voter->agreeing == 0) /* it does not respond */
        return AGREEMENT_UNKNOWN;
    if (2 * largest > count) /* a majority agrees */
        return voter->agreeing == largest ? AGREEMENT_FOUND : AGREEMENT_DIVERGED;
    if (voter->agreeing < responding) /* some differ from it, and there is no majority */
        return AGREEMENT_DISPUTED;

    /* Most voters are out of reach. Two that agree still rule out a single damaged one. */
    return voter->agreeing >= 2 ? AGREEMENT_FOUND : AGREEMENT_UNKNOWN;
}

/* Returns whether the node keeps using its own member of etcd when the members differ and no
 * majority decides. It does if all the others have been away since they last agreed, because damage
 * mostly happens while a machine is off. One damaged machine then does not stop the other. If two
 * members differ that have run side by side, neither node trusts its own. */
static bool is_own_trusted_in_dispute(const struct members *members, const struct voter *voters,
                                      size_t count)
{
    for (const struct voter *voter = voters; voter < voters + count; voter++) {
        if (voter->listed->id != members->membership.own_id && voter->agreeing > 0 &&
            !voter->contact->is_reconnected)
            return false;
    }
    return true;
}

void corruption_check_run(struct members *members, const struct member_list *list)
{
    struct voter voters[CLUSTER_MEMBERS_MAX];
    const size_t count = read_voters(members, list, voters);

    /* Divide the voters that respond into groups with the same data. */
    size_t largest = 0, responding = 0;
    for (size_t size; (size = form_group(voters, count)) > 0; responding += size)
        largest = max_u64(largest, size);

    enum agreement own = AGREEMENT_UNKNOWN;
    struct verified_members verified = {0};
    for (const struct voter *voter = voters; voter < voters + count; voter++) {
        const enum agreement agreement = agreement_of(voter, count, largest, responding);
        const bool is_own = voter->listed->id == members->membership.own_id;
        if (is_own)
            own = agreement;
        if (agreement == AGREEMENT_FOUND) /* only a later absence makes it suspect again */
            voter->contact->is_reconnected = false;

        /* A voter that could not be compared stays verified if it was. If the voters differ and no
         * majority decides, only this machine's own member may stay so. */
        const bool stays =
            agreement == AGREEMENT_UNKNOWN || (agreement == AGREEMENT_DISPUTED && is_own &&
                                               is_own_trusted_in_dispute(members, voters, count));
        const char *url = voter->contact->url;
        if (agreement == AGREEMENT_FOUND || (stays && corruption_check_is_verified(members, url)))
            snprintf(verified.urls[verified.count++], CLUSTER_URL_BYTES, "%s", url);
    }

    mutex_lock(&members->mu.lock);
    members->mu.verified = verified;
    mutex_unlock(&members->mu.lock);

    if (own == AGREEMENT_DISPUTED && members->agreement != AGREEMENT_DISPUTED)
        log_write(&members->options.log, VARVE_LOG_WARNING,
                  "the reachable etcd members have different data, and there is no majority to "
                  "decide which is damaged; start the other machines");
    members->agreement = own;
}

void corruption_check_forget_own(struct members *members)
{
    mutex_lock(&members->mu.lock);
    for (size_t i = 0; i < members->mu.verified.count; i++) {
        if (strcmp(members->mu.verified.urls[i], members->nearest[0]) == 0)
            members->mu.verified.urls[i][0] = '\0';
    }
    mutex_unlock(&members->mu.lock);
}

bool corruption_check_is_verified(struct members *members, const char *url)
{
    bool is_verified = !members->options.runs_etcd;
    mutex_lock(&members->mu.lock);
    for (size_t i = 0; !is_verified && i < members->mu.verified.count; i++)
        is_verified = strcmp(members->mu.verified.urls[i], url) == 0;
    mutex_unlock(&members->mu.lock);
    return is_verified;
}
