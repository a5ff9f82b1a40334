/*
 * Compares the data of the voters. etcd's database has no checksums, so a damaged member starts and
 * votes as usual, but gives other responses. "Quiet damage" in README.md has the argument.
 */
#include "cluster/supervision/round.h"

#include <stdio.h>

#include "cluster/etcd/log.h"

struct voter {
    const struct cluster_member *listed;
    struct contact *contact;
    struct log_state state; /* its present one; the revision is 0 if it does not respond */
    size_t agreeing;        /* voters with the same data, itself included; 0: not known */
};

static enum varve_status state_read(struct contact *contact, struct log_state *state)
{
    if (!contact_is_open(contact))
        return VARVE_IO;
    const enum varve_status status =
        log_read_state(&contact->channel, monotonic_ms() + ROUND_CALL_MS, state);
    if (status != VARVE_NOT_FOUND)
        (void)contact_note(contact, status);
    return status;
}

/* Reads the present state of each voter in `list`. Returns their number. */
static size_t voters_read(struct members *members, const struct member_list *list,
                          struct voter ret_voters[CLUSTER_MEMBERS_MAX])
{
    size_t count = 0;
    for (const struct cluster_member *one = list->at; one < list->at + list->count; one++) {
        if (one->is_learner)
            continue;
        struct voter *voter = &ret_voters[count++];
        *voter = (struct voter){.listed = one, .contact = contact_open_member(members, one)};

        /* The etcd at its address may be a successor, or belong to another cluster. */
        if (state_read(voter->contact, &voter->state) != VARVE_OK ||
            voter->state.member_id != one->id)
            voter->state.revision = 0;
    }
    return count;
}

/* Returns whether `voter` has the same data as `reference`, at that one's revision. The read is
 * linearizable, so a slow member responds late or not at all, but never differs. */
static bool has_same_data(struct voter *voter, const struct voter *reference)
{
    if (voter->state.revision == reference->state.revision)
        return voter->state.digest == reference->state.digest;

    struct log_state then = {.revision = reference->state.revision};
    const enum varve_status status = state_read(voter->contact, &then);
    if (status != VARVE_OK && status != VARVE_NOT_FOUND)
        voter->state.revision = 0;
    return status == VARVE_OK && then.digest == reference->state.digest;
}

static bool awaits_group(const struct voter *voter)
{
    return voter->state.revision != 0 && voter->agreeing == 0;
}

/* Forms the next group of voters that have the same data, and returns its size, or 0 if no voter is
 * left. It compares at the highest revision, because a member that has stopped applying writes
 * agrees with the others about all earlier ones. */
static size_t group_form(struct voter *voters, size_t count)
{
    struct voter *reference = NULL, *group[CLUSTER_MEMBERS_MAX];
    for (struct voter *voter = voters; voter < voters + count; voter++) {
        if (awaits_group(voter) &&
            (reference == NULL || voter->state.revision > reference->state.revision))
            reference = voter;
    }

    size_t size = 0;
    for (struct voter *voter = voters; reference != NULL && voter < voters + count; voter++) {
        if (awaits_group(voter) && has_same_data(voter, reference))
            group[size++] = voter;
    }
    for (size_t i = 0; i < size; i++)
        group[i]->agreeing = size;
    return size;
}

/* `largest` is the size of the largest group, and `responding` that of all groups together. */
static enum agreement agreement_of(const struct voter *voter, size_t count, size_t largest,
                                   size_t responding)
{
    if (voter->agreeing == 0)
        return AGREEMENT_UNKNOWN;
    if (2 * largest > count)
        return voter->agreeing == largest ? AGREEMENT_FOUND : AGREEMENT_OUTVOTED;
    if (voter->agreeing < responding)
        return AGREEMENT_DISPUTED;

    /* Most voters are out of reach. Two that agree still rule out a single damaged one. */
    return voter->agreeing >= 2 ? AGREEMENT_FOUND : AGREEMENT_UNKNOWN;
}

/* Returns whether the node keeps its own member in a dispute. Damage mostly happens while a machine
 * is off, so it does if all others have been away since they last agreed. One damaged machine then
 * does not stop the other. If two members differ that have run side by side, both nodes stop. */
static bool own_is_trusted(const struct members *members, const struct voter *voters, size_t count)
{
    for (const struct voter *voter = voters; voter < voters + count; voter++) {
        if (voter->listed->id != members->membership.own_id && voter->agreeing > 0 &&
            !voter->contact->is_reconnected)
            return false;
    }
    return true;
}

void agreement_check(struct members *members, const struct member_list *list)
{
    struct voter voters[CLUSTER_MEMBERS_MAX];
    const size_t count = voters_read(members, list, voters);
    size_t largest = 0, responding = 0;
    for (size_t size; (size = group_form(voters, count)) > 0; responding += size)
        largest = size > largest ? size : largest;

    enum agreement own = AGREEMENT_UNKNOWN;
    struct verified_members verified = {0};
    for (const struct voter *voter = voters; voter < voters + count; voter++) {
        const enum agreement agreement = agreement_of(voter, count, largest, responding);
        const bool is_own = voter->listed->id == members->membership.own_id;
        if (is_own)
            own = agreement;
        if (agreement == AGREEMENT_FOUND)
            voter->contact->is_reconnected = false;

        const bool stays =
            agreement == AGREEMENT_UNKNOWN ||
            (agreement == AGREEMENT_DISPUTED && is_own && own_is_trusted(members, voters, count));
        const char *url = voter->contact->url;
        if (agreement == AGREEMENT_FOUND || (stays && agreement_is_verified(members, url)))
            snprintf(verified.urls[verified.count++], CLUSTER_URL_BYTES, "%s", url);
    }

    mutex_lock(&members->mu.lock);
    members->mu.verified = verified;
    mutex_unlock(&members->mu.lock);

    if (own == AGREEMENT_DISPUTED && members->agreement != AGREEMENT_DISPUTED)
        log_write(
            &members->options.log, VARVE_LOG_WARNING,
            "the members of etcd that respond have different data, and no majority says which "
            "is damaged; start the other machines");
    members->agreement = own;
}

void agreement_forget_own(struct members *members)
{
    mutex_lock(&members->mu.lock);
    for (size_t i = 0; i < members->mu.verified.count; i++) {
        if (strcmp(members->mu.verified.urls[i], members->nearest[0]) == 0)
            members->mu.verified.urls[i][0] = '\0';
    }
    mutex_unlock(&members->mu.lock);
}

bool agreement_is_verified(struct members *members, const char *url)
{
    bool is_verified = !members->options.runs_etcd;
    mutex_lock(&members->mu.lock);
    for (size_t i = 0; !is_verified && i < members->mu.verified.count; i++)
        is_verified = strcmp(members->mu.verified.urls[i], url) == 0;
    mutex_unlock(&members->mu.lock);
    return is_verified;
}
