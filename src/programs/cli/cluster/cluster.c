/* varve cluster: its subcommands, and `status`, which shows nodes, groups and slots. */
#include <string.h>

#include "programs/cli/cluster/groups.h"
#include "programs/cli/cluster/move.h"
#include "programs/cli/cluster/nodes.h"
#include "programs/cli/command.h"
#include "programs/common/print_line.h"

static enum varve_status print_slots(const struct group *group, const struct slot_set *slots)
{
    const struct slot_move *move = &group->map->move;
    struct buf text = {0};
    enum varve_status status = slot_set_format(slots, &text);
    if (status == VARVE_OK)
        printf("  %u slots%s%s\n", slot_set_count(slots), text.size > 0 ? ": " : "",
               text.size > 0 ? (const char *)text.data : "");
    if (move->phase != SLOT_NO_MOVE)
        printf("  moving %u-%u from %s to %s: %s\n", move->first, move->last,
               group->map->groups[move->from].name, group->map->groups[move->to].name,
               slot_phase_name(move->phase));
    if (move->phase == SLOT_IMPORTING && move->driver[0] != '\0')
        print_line(stdout, "  node %s has copied %" PRIu64 " keys, %" PRIu64 " MB", move->driver,
                   move->keys, move->bytes / 1000000);
    if (move->problem[0] != '\0')
        print_line(stdout, "  the move is stuck: %s", move->problem);
    buf_deinit(&text);
    return status;
}

/* Adds "slots", and "move" if there is one. */
static enum varve_status add_slots(json_t *view, const struct group *group,
                                   const struct slot_set *slots)
{
    const struct slot_move *move = &group->map->move;
    json_t *ranges = json_array();
    int failed = json_object_set_new(view, "slots", ranges);
    for (unsigned first, last, from = 0; !failed && slot_set_next(slots, from, &first, &last);
         from = last + 1)
        failed = json_array_append_new(ranges, json_pack("[i, i]", first, last));
    if (!failed && move->phase != SLOT_NO_MOVE)
        failed = json_object_set_new(
            view, "move",
            json_pack("{s:[i, i], s:s, s:s, s:s, s:I, s:I, s:o*}", "slots", move->first, move->last,
                      "from", group->map->groups[move->from].name, "to",
                      group->map->groups[move->to].name, "phase", slot_phase_name(move->phase),
                      "keys", (json_int_t)move->keys, "bytes", (json_int_t)move->bytes, "problem",
                      move->problem[0] != '\0' ? json_string(move->problem) : NULL));
    return failed ? VARVE_NO_MEMORY : VARVE_OK;
}

/* Says which slots of the group another one claims too, and whether some are not confirmed. */
static bool report_dispute(const struct groups *groups, const struct group *group)
{
    const unsigned unconfirmed = slot_set_count(&group->map->unconfirmed);
    const struct group *before = NULL; /* the contender for the slots from `first` on */
    bool has_contender = false;
    for (unsigned slot = 0, first = 0; slot <= SLOT_COUNT; slot++) {
        const bool is_own = slot < SLOT_COUNT && group_claims_slot(group, slot);
        const struct group *contender = is_own ? groups_find_contender(groups, group, slot) : NULL;

        /* The maps were read one after the other, and a move may have ended between them. */
        const bool is_contender = contender != NULL && group_claims_slot(contender, slot) &&
                                  group->map->move.phase == SLOT_NO_MOVE &&
                                  contender->map->move.phase == SLOT_NO_MOVE;
        if (!is_contender)
            contender = NULL;
        if (contender == before)
            continue;
        if (before != NULL)
            (void)cli_fail(CLI_OK, "the slots %u-%u have two owners, %s and %s", first, slot - 1,
                           group->listed.name, before->listed.name);
        before = contender;
        has_contender = true;
        first = slot;
    }

    if (unconfirmed > 0)
        (void)cli_fail(CLI_OK,
                       "group %s does not serve %u slots that are not confirmed; "
                       "see varve cluster confirm",
                       group->listed.name, unconfirmed);
    return has_contender || unconfirmed > 0;
}

/* Prints the group, or with --json adds it to `views`. Only a group itself knows its slots. */
static enum cli_exit show_group(struct cli *cli, struct group *group, json_t *views)
{
    struct varve_client *client = cli->store->client;
    struct slot_set slots;
    json_t *view = NULL;
    if (view_read(client, &group->nodes, &view) != VARVE_OK) {
        json_decref(view);
        (void)cli_fail(CLI_OK, "group %s: %s", group->listed.name, client->failure.text);
        return json_object_set_new(views, group->listed.name, json_null()) == 0 ? CLI_REFUSED
                                                                                : CLI_OTHER;
    }
    enum cli_exit result = group->is_read ? view_exit_status(view) : CLI_REFUSED;
    if (!GIVEN(cli, json))
        view_print(view, "group");
    if (group->is_read) {
        slot_map_slots_of(group->map, group->self, &slots);
        if (result == CLI_OK && group->map->move.problem[0] != '\0')
            result = CLI_CONDITION;
        if (report_dispute(client->groups, group))
            result = CLI_REFUSED;
        if ((GIVEN(cli, json) ? add_slots(view, group, &slots) : print_slots(group, &slots)) !=
            VARVE_OK)
            result = CLI_OTHER;
    }
    return json_object_set_new(views, group->listed.name, view) == 0 ? result : CLI_OTHER;
}

/* Compares nodes of two groups. A setting that one of them does not report counts as agreeing. */
static void print_group_differences(json_t *view, json_t *other)
{
    const char *name = NULL;
    json_t *digest = NULL;
    json_object_foreach(json_object_get(view, "setting_digests"), name, digest)
    {
        const json_t *theirs = json_object_get(json_object_get(other, "setting_digests"), name);
        if (theirs != NULL && !json_equal(digest, theirs))
            print_line(stdout, "  Warning: the nodes %s/%s and %s/%s differ in %s.",
                       member_text(view, "cluster"), member_text(view, "node"),
                       member_text(other, "cluster"), member_text(other, "node"), name);
    }
}

static enum cli_exit show_groups(struct cli *cli, struct groups *groups, json_t *document)
{
    json_t *views = json_object();
    enum cli_exit worst = json_object_set_new(document, "groups", views) == 0 ? CLI_OK : CLI_OTHER;
    for (unsigned i = 0; worst != CLI_OTHER && i < groups->count; i++) {
        const enum cli_exit result = show_group(cli, &groups->at[i], views);
        if (!GIVEN(cli, json))
            print_group_differences(document, json_object_get(views, groups->at[i].listed.name));
        if (result != CLI_OK && (result != CLI_CONDITION || worst == CLI_OK))
            worst = result;
    }
    return worst == CLI_OTHER ? cli_fail(worst, "out of memory") : worst;
}

/* Only a slot that a group is about to take may be without an owner. */
static bool has_lost_slots(const struct groups *groups)
{
    for (unsigned slot = 0; slot < SLOT_COUNT; slot++) {
        bool has_owner = false;
        for (unsigned i = 0; i < groups->count; i++)
            has_owner |= !groups->at[i].is_read || group_claims_slot(&groups->at[i], slot);
        if (!has_owner && groups_find_importer(groups, slot) == NULL)
            return true;
    }
    return false;
}

static enum cli_exit run_status(struct cli *cli, struct varve_client *client)
{
    /* The status of a cluster that is down must come at once. */
    const bool retry = client->retry;
    json_t *view = NULL;
    client->retry = false;

    /* A 404 says that the store is not sharded. Once there are groups, each shows its own failure.
     */
    enum varve_status status = view_read(client, &client->named, &view);
    if (status == VARVE_OK && view_is_ready(view) && groups_refresh(client, true) != VARVE_OK &&
        client->groups == NULL && client->failure.http_status != 404)
        status = client->failure.status;
    const struct varve_client_failure refresh = client->failure;

    enum cli_exit result = CLI_OK;
    if (status != VARVE_OK)
        result = cli_fail_store(cli, status, NULL);
    else if (client->groups != NULL)
        result = show_groups(cli, client->groups, view);
    else
        result = view_exit_status(view);
    if (status == VARVE_OK && client->groups != NULL && has_lost_slots(client->groups))
        result = cli_fail(CLI_REFUSED, "%s", refresh.text);

    if (status == VARVE_OK && GIVEN(cli, json))
        result = output_tree(json_incref(view)) == VARVE_OK ? result : CLI_OTHER;
    else if (status == VARVE_OK && client->groups == NULL)
        view_print(view, "cluster");

    client->retry = retry;
    json_decref(view);
    return result;
}

static bool read_slot_range(const char *text, unsigned *ret_first, unsigned *ret_last)
{
    struct slot_set slots;
    return slot_set_parse(varve_slice_str(text), &slots) &&
           slot_set_next(&slots, 0, ret_first, ret_last) &&
           slot_set_count(&slots) == *ret_last - *ret_first + 1;
}

#define OPTIONS (WITH(to) | WITH(abort) | WITH(empty) | WITH(dry_run) | WITH(drop))

enum subcommand {
    STATUS,
    INIT,
    REMOVE_NODE,
    RAISE_FORMAT,
    SHARD,
    ADD,
    REMOVE,
    MOVE,
    REBALANCE,
    CONFIRM,
    ASSIGN
};
static const struct {
    const char *name, *usage;
    int operands_min, operands_max;
    uint64_t options;
    const char *summary;
} subcommands[] = {
    [STATUS] = {"status", " [--json]", 0, 0, WITH(json),
                "show the nodes, and how many machines may fail"},
    [INIT] = {"init", "", 0, 0, 0,
              "create a cluster in containers; with systemd, use varve-tool cluster init"},
    [REMOVE_NODE] = {"remove-node", " NAME", 1, 1, 0,
                     "remove a node, whether it is lost or running"},
    [RAISE_FORMAT] = {"raise-format", "", 0, 0, 0,
                      "finish a rolling upgrade; this cannot be undone"},
    [SHARD] = {"shard", " URL...", 1, SLOT_GROUPS_MAX, 0,
               "combine several clusters into the groups of a sharded store"},
    [ADD] = {"add", " URL", 1, 1, 0,
             "add an empty cluster as a group, or update a group's addresses"},
    [REMOVE] = {"remove", " GROUP", 1, 1, 0, "remove a group that has no slots"},
    [MOVE] = {"move", " FIRST-LAST --to GROUP [--abort] [--json]", 1, 1,
              WITH(to) | WITH(abort) | WITH(json), "move a range of slots to another group"},
    [REBALANCE] = {"rebalance", " [--empty GROUP] [--dry-run] [--json]", 0, 0,
                   WITH(empty) | WITH(dry_run) | WITH(json),
                   "move slots until all groups have equal shares"},
    [CONFIRM] = {"confirm", " GROUP [--drop]", 1, 1, WITH(drop),
                 "let a restored group serve its slots, without waiting for lost groups"},
    [ASSIGN] = {"assign", " FIRST-LAST --to GROUP", 1, 1, WITH(to),
                "give slots that have no owner to a group"},
};

static enum cli_exit fail_usage(size_t which)
{
    for (size_t i = 0; i < ARRAY_COUNT(subcommands); i++)
        if (i == which || which == ARRAY_COUNT(subcommands))
            (void)cli_fail(CLI_USAGE, "usage: varve cluster %s%s", subcommands[i].name,
                           subcommands[i].usage);
    return CLI_USAGE;
}

/* Returns the number of subcommands if there is none of that name. */
static size_t find_subcommand(const char *name)
{
    size_t which = 0;
    while (which < ARRAY_COUNT(subcommands) && strcmp(subcommands[which].name, name) != 0)
        which++;
    return which;
}

static bool takes_slots(size_t which)
{
    return which == MOVE || which == ASSIGN;
}

static bool is_used_rightly(const struct cli *cli, size_t which, int operand_count)
{
    /* cli_run has accepted the options of all subcommands. */
    const uint64_t foreign = (OPTIONS | WITH(json)) & ~subcommands[which].options;
    for (size_t i = 0; i < OPTION_COUNT; i++) {
        if (cli->options[i].given && (foreign >> i & 1) != 0)
            return false;
    }
    return operand_count >= subcommands[which].operands_min &&
           operand_count <= subcommands[which].operands_max &&
           (!takes_slots(which) || GIVEN(cli, to));
}

static enum cli_exit run_cluster(struct cli *cli, int count, char **operands)
{
    struct varve_client *client = cli->store->client;
    unsigned first = 0, last = 0;
    const size_t which = find_subcommand(count > 0 ? operands[0] : "");
    if (which == ARRAY_COUNT(subcommands) || !is_used_rightly(cli, which, count - 1))
        return fail_usage(which);
    if (takes_slots(which) && !read_slot_range(operands[1], &first, &last))
        return cli_fail(CLI_USAGE, "%s: expected one range of slots within 0-%u", operands[1],
                        SLOT_COUNT - 1);
    if (client == NULL)
        return cli_fail(CLI_USAGE, "this command needs the URL of a node, not a directory");

    /* In a shell, the client may still list groups that have been removed. */
    groups_free(client->groups);
    client->groups = NULL;

    enum varve_status status = VARVE_OK;
    switch ((enum subcommand)which) {
    case STATUS:
        return run_status(cli, client);
    case INIT:
        status = cli_cluster_init(client);
        break;
    case REMOVE_NODE:
        status = cli_cluster_remove_node(client, operands[1]);
        break;
    case RAISE_FORMAT:
        status = cli_cluster_raise_format(client);
        break;
    case SHARD:
        status = cli_cluster_shard(client, count - 1, operands + 1);
        break;
    case ADD:
        status = cli_cluster_add(client, operands[1]);
        break;
    case REMOVE:
        status = cli_cluster_remove(client, operands[1]);
        break;
    case CONFIRM:
        status = cli_cluster_confirm(client, operands[1], GIVEN(cli, drop));
        break;
    case ASSIGN:
        status = cli_cluster_assign(client, first, last, TEXT_OF(cli, to));
        break;
    case MOVE:
        status = cli_cluster_move(cli, first, last);
        break;
    case REBALANCE:
        status = cli_cluster_rebalance(cli);
        break;
    }
    return status == VARVE_OK ? CLI_OK : cli_fail_store(cli, status, NULL);
}

static void print_subcommands(void)
{
    for (size_t i = 0; i < ARRAY_COUNT(subcommands); i++)
        printf("  varve cluster %s%s\n        %s\n", subcommands[i].name, subcommands[i].usage,
               subcommands[i].summary);
}

const struct command command_cluster = {
    .name = "cluster",
    .operands = "SUBCOMMAND ...",
    .summary = "show or change the nodes of a cluster, its groups and its slots",
    .options = OPTIONS,
    .operands_max = OPERANDS_MANY,
    .needs = NEEDS_SERVER,
    .run = run_cluster,
    .print_details = print_subcommands,
};
