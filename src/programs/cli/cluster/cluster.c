/* varve cluster: its subcommands, and `status`, which shows nodes, groups and slots. */
#include <string.h>

#include "client/client_setup.h"
#include "programs/cli/cluster/groups.h"
#include "programs/cli/cluster/move.h"
#include "programs/cli/cluster/nodes.h"
#include "programs/cli/command.h"
#include "programs/common/print_line.h"

/* Prints the group's slots and size, and the progress of the move that it takes part in, if any. */
static enum varve_status print_slots(const struct group *group, const struct slot_set *slots,
                                     json_t *view)
{
    const struct slot_move *move = &group->map->move;
    struct buf text = {0};
    enum varve_status status = slot_set_format(slots, &text);
    if (status == VARVE_OK)
        printf("  %u slot%s%s%s\n", slot_set_count(slots), plural_s(slot_set_count(slots)),
               text.size > 0 ? ": " : "", text.size > 0 ? (const char *)text.data : "");
    printf("  %" PRIu64 " bytes on each node\n", member_uint(view, "store_bytes"));
    if (move->phase != SLOT_NO_MOVE)
        printf("  moving %u-%u from %s to %s: %s\n", move->first, move->last,
               group->map->groups[move->from].name, group->map->groups[move->to].name,
               slot_phase_name(move->phase));
    if (move->phase == SLOT_IMPORTING && move->driver[0] != '\0')
        print_line(stdout, "  node %s has copied %" PRIu64 " keys, %" PRIu64 " MB", move->driver,
                   move->keys, move->bytes / 1000000);
    if (json_is_true(json_object_get(view, "move_waits_for_backup")))
        printf("  the move is waiting for the continuous backup to catch up\n");
    if (move->problem[0] != '\0')
        print_line(stdout, "  the move is stuck: %s", move->problem);
    buf_deinit(&text);
    return status;
}

/* Adds the group's ranges of slots to its JSON view, and the move that it takes part in, if any. */
static enum varve_status add_slots(json_t *view, const struct group *group,
                                   const struct slot_set *slots)
{
    json_t *ranges = json_array();
    for (unsigned first, last, from = 0; slot_set_next(slots, from, &first, &last); from = last + 1)
        tree_append(&ranges, json_pack("[i, i]", first, last));
    if (json_object_set_new(view, "slots", ranges) != 0)
        return VARVE_NO_MEMORY;

    const struct slot_move *move = &group->map->move;
    if (move->phase == SLOT_NO_MOVE)
        return VARVE_OK;
    json_t *problem = move->problem[0] != '\0' ? json_string(move->problem) : NULL; /* optional */
    json_t *described =
        json_pack("{s:[i, i], s:s, s:s, s:s, s:I, s:I, s:o*}", "slots", move->first, move->last,
                  "from", group->map->groups[move->from].name, "to",
                  group->map->groups[move->to].name, "phase", slot_phase_name(move->phase), "keys",
                  (json_int_t)move->keys, "bytes", (json_int_t)move->bytes, "problem", problem);
    return json_object_set_new(view, "move", described) == 0 ? VARVE_OK : VARVE_NO_MEMORY;
}

/* If both `group` and another group claim the slot, returns the other one. Otherwise NULL. */
static const struct group *find_second_owner(const struct groups *groups, const struct group *group,
                                             unsigned slot)
{
    const struct group *other = groups_find_contender(groups, group, slot);
    if (other == NULL || !group_claims_slot(group, slot) || !group_claims_slot(other, slot))
        return NULL;

    /* During a move two claims prove nothing: the maps were read one after the other, and the slot
     * may have changed its owner in between. */
    if (group->map->move.phase != SLOT_NO_MOVE || other->map->move.phase != SLOT_NO_MOVE)
        return NULL;
    return other;
}

/* Warns of each range of the group's slots that another group claims too, and of slots that it does
 * not serve because they are unconfirmed. Returns whether there was anything to warn of. */
static bool report_disputed_slots(const struct groups *groups, const struct group *group)
{
    bool has_second_owner = false;
    for (unsigned first = 0, end = 0; first < SLOT_COUNT; first = end) {
        const struct group *other = find_second_owner(groups, group, first);
        while (end < SLOT_COUNT && find_second_owner(groups, group, end) == other)
            end++;
        if (other != NULL) {
            cli_note("slots %u-%u have two owners, %s and %s", first, end - 1, group->listed.name,
                     other->listed.name);
            has_second_owner = true;
        }
    }

    const unsigned unconfirmed = slot_set_count(&group->map->unconfirmed);
    if (unconfirmed > 0)
        cli_note("group %s is not serving %u unconfirmed slots. It must first reach all other "
                 "groups; after a restore on new machines, run varve cluster add. If that does not "
                 "help, see \"Resolve disputed slots\" in shards.md",
                 group->listed.name, unconfirmed);
    return has_second_owner || unconfirmed > 0;
}

/* Prints the nodes and the slots of a group. With --json it adds the slots to the group's view
 * instead. Returns the exit status for this group, as view_exit_status describes it, or CLI_OTHER
 * if memory runs out. */
static enum cli_exit show_group(struct cli *cli, const struct group *group, json_t *view)
{
    if (!GIVEN(cli, json))
        view_print(view, "group");
    if (!group->is_read) /* its map could not be read, and only that tells its slots */
        return CLI_REFUSED;

    struct slot_set slots;
    slot_map_slots_of(group->map, group->self, &slots);
    enum cli_exit result = view_exit_status(view);
    if (result == CLI_OK && group->map->move.problem[0] != '\0') /* a move is stuck */
        result = CLI_CONDITION;
    if (report_disputed_slots(client_groups(cli->store->client), group))
        result = CLI_REFUSED;

    enum varve_status status;
    if (GIVEN(cli, json))
        status = add_slots(view, group, &slots);
    else
        status = print_slots(group, &slots, view);
    return status == VARVE_OK ? result : CLI_OTHER;
}

/* Reads the group's view, shows it, and stores it in `views` under the group's name. A group that
 * does not respond gets null there. Returns like show_group. */
static enum cli_exit read_and_show_group(struct cli *cli, struct group *group, json_t *views)
{
    struct varve_client *client = cli->store->client;
    enum cli_exit result = CLI_REFUSED;
    json_t *view = NULL;
    if (view_read(client, &group->nodes, &view) == VARVE_OK) {
        result = show_group(cli, group, view);
    } else {
        cli_note("group %s: %s", group->listed.name, varve_client_failure(client)->text);
        json_decref(view);
        view = json_null();
    }
    return json_object_set_new(views, group->listed.name, view) == 0 ? result : CLI_OTHER;
}

/* Warns of each setting that differs between the two nodes that have sent these views. A setting
 * that one of them does not report counts as equal. */
static void print_group_differences(json_t *view, json_t *other)
{
    const char *name = NULL;
    json_t *digest = NULL;
    json_object_foreach(json_object_get(view, "setting_digests"), name, digest)
    {
        const json_t *theirs = json_object_get(json_object_get(other, "setting_digests"), name);
        if (theirs != NULL && !json_equal(digest, theirs))
            print_line(stdout, "  Warning: nodes %s/%s and %s/%s differ in %s.",
                       member_text(view, "cluster"), member_text(view, "node"),
                       member_text(other, "cluster"), member_text(other, "node"), name);
    }
}

/* Shows each group of a sharded store, and adds their views to `own_view` as "groups". That is the
 * view of the node in --url. Returns the worst exit status of any group. */
static enum cli_exit show_groups(struct cli *cli, struct groups *groups, json_t *own_view)
{
    json_t *views = json_object();
    if (json_object_set_new(own_view, "groups", views) != 0)
        return cli_fail(CLI_OTHER, "out of memory");

    enum cli_exit worst = CLI_OK;
    for (unsigned i = 0; i < groups->count; i++) {
        if (groups->at[i].is_removed) {
            cli_note("group %s is no longer a part of the store", groups->at[i].listed.name);
            continue;
        }
        const enum cli_exit result = read_and_show_group(cli, &groups->at[i], views);
        if (!GIVEN(cli, json))
            print_group_differences(own_view, json_object_get(views, groups->at[i].listed.name));
        if (result == CLI_OTHER)
            return cli_fail(CLI_OTHER, "out of memory");
        if (result == CLI_REFUSED || worst == CLI_OK) /* CLI_CONDITION lies between the two */
            worst = result;
    }
    return worst;
}

/* Whether some slot is claimed by no group, and no move is about to give it to one. */
static bool has_ownerless_slots(const struct groups *groups)
{
    for (unsigned slot = 0; slot < SLOT_COUNT; slot++) {
        bool has_owner = false; /* a group whose map is unknown may own any slot */
        for (unsigned i = 0; i < groups->count; i++)
            has_owner |= (!groups->at[i].is_read && !groups->at[i].is_removed) ||
                         group_claims_slot(&groups->at[i], slot);
        if (!has_owner && groups_find_importer(groups, slot) == NULL)
            return true;
    }
    return false;
}

/* Reads the view of a node in --url. If the store is sharded, also reads the maps of its groups
 * into client_groups(client). The caller releases `*ret_view`, also after a failure. */
static enum varve_status read_status(struct varve_client *client, json_t **ret_view)
{
    RETURN_UNLESS_OK(view_read(client, client_named_nodes(client), ret_view));
    if (!view_is_ready(*ret_view))
        return VARVE_OK;

    /* 404 means that the store is not sharded. If groups are known, each shows its own failure. */
    const enum varve_status status = groups_refresh(client, /* asks_all */ true);
    if (client_groups(client) != NULL || varve_client_failure(client)->http_status == 404)
        return VARVE_OK;
    return status;
}

/* Prints what read_status has read: one cluster, or all groups. Returns the exit status. */
static enum cli_exit show_status(struct cli *cli, struct varve_client *client, json_t *view)
{
    enum cli_exit result;
    if (client_groups(client) == NULL) {
        result = view_exit_status(view);
        if (!GIVEN(cli, json))
            view_print(view, "cluster");
    } else {
        /* If slots have no owner, the failure of the refresh names them. Save it, because
         * show_groups sends more requests. */
        const struct varve_client_failure refresh = *varve_client_failure(client);
        result = show_groups(cli, client_groups(client), view);
        if (has_ownerless_slots(client_groups(client)))
            result = cli_fail(CLI_REFUSED, "%s", refresh.text);
    }

    if (GIVEN(cli, json) && output_tree(json_incref(view)) != VARVE_OK)
        return CLI_OTHER;
    return result;
}

/* Runs `varve cluster status`. It does not retry requests, so that the status of a cluster that is
 * down comes at once. */
static enum cli_exit run_status(struct cli *cli, struct varve_client *client)
{
    const bool retry = client_set_retry(client, false);
    json_t *view = NULL;
    enum cli_exit result = cli_report(cli, read_status(client, &view));
    if (result == CLI_OK)
        result = show_status(cli, client, view);
    client_set_retry(client, retry);
    json_decref(view);
    return result;
}

/* Runs `varve cluster shard`. It works on the store of the first of `urls`, whatever --url says. A
 * store without keys is rebalanced at once, since that takes no time. */
static enum varve_status shard_and_spread(struct cli *cli, struct varve_client *client, int count,
                                          char **urls)
{
    struct varve_error error = {0};
    struct nodes first = {0}, named = *client_named_nodes(client);
    enum varve_status status = nodes_add(&first, client, urls[0], &error);
    *client_named_nodes(client) = first;

    bool has_keys = false;
    if (status == VARVE_OK)
        status = cli_cluster_shard(client, count, urls, &has_keys);
    else
        (void)request_fail(client, status, "%s", error.text);
    if (status == VARVE_OK && !has_keys && count > 1)
        status = cli_cluster_rebalance(cli);
    if (status == VARVE_OK)
        status = cli_cluster_print_groups(client);

    *client_named_nodes(client) = named;
    nodes_deinit(&first);
    return status;
}

/* Parses one slot, or one range such as 100-199. Returns false for anything else. */
static bool read_slot_range(const char *text, unsigned *ret_first, unsigned *ret_last)
{
    struct slot_set slots;
    return slot_set_parse(varve_slice_str(text), &slots) &&
           slot_set_next(&slots, 0, ret_first, ret_last) &&
           slot_set_count(&slots) == *ret_last - *ret_first + 1;
}

enum cluster_subcommand {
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

/* --json is a global option. Since some subcommands list it, the others refuse it. */
static const struct subcommand subcommands[] = {
    [STATUS] = {"status", "", "show the nodes, and how many machines the cluster can lose",
                "--url https://a.example:7070", 0, 0, WITH(json)},
    [INIT] = {"init", "",
              "create a cluster in containers; with systemd, use varve-tool cluster init",
              "--url https://a.example:7070"},
    [REMOVE_NODE] = {"remove-node", "NAME", "remove a node, whether it is lost or running", "c", 1,
                     1},
    [RAISE_FORMAT] = {"raise-format", "", "finish a rolling upgrade; this cannot be undone", ""},
    [SHARD] = {"shard", "URL...", "combine several clusters into the groups of a sharded store",
               "https://a.example:7070 https://d.example:7070", 1, SLOT_GROUPS_MAX,
               .details = "The store can stay in use, but first release all locks under /raw/, "
                          "such as\nTerraform's, because sharding renames them.\n"},
    [ADD] = {"add", "URL...", "add empty clusters as groups, or join restored groups to the store",
             "https://g.example:7070", 1, SLOT_GROUPS_MAX},
    [REMOVE] = {"remove", "GROUP", "remove a group that has no slots", "west", 1, 1},
    [MOVE] = {"move", "FIRST-LAST --to GROUP", "move a range of slots to another group",
              "0-99 --to west", 1, 1, WITH(to) | WITH(abort) | WITH(json),
              .required_options = WITH(to)},
    [REBALANCE] = {"rebalance", "", "move slots until all groups have equal shares",
                   "--empty west --dry-run", 0, 0, WITH(empty) | WITH(dry_run) | WITH(json)},
    [CONFIRM] = {"confirm", "GROUP",
                 "let a restored group serve its slots, without waiting for lost groups", "west", 1,
                 1, WITH(drop)},
    [ASSIGN] = {"assign", "FIRST-LAST --to GROUP", "assign slots that have no owner to a group",
                "0-99 --to west", 1, 1, WITH(to), .required_options = WITH(to)},
    {NULL},
};

/* Runs the chosen subcommand of `varve cluster`. */
static enum cli_exit run_cluster(struct cli *cli, int count, char **operands)
{
    struct varve_client *client = cli->store->client;
    unsigned first = 0, last = 0;
    const bool takes_slots = cli->subcommand == MOVE || cli->subcommand == ASSIGN;
    if (takes_slots && !read_slot_range(operands[0], &first, &last))
        return cli_fail(CLI_USAGE, "%s: expected one range of slots within 0-%u", operands[0],
                        SLOT_COUNT - 1);
    if (client == NULL)
        return cli_fail(CLI_USAGE, "this command needs the URL of a node, not a directory");

    /* Forget the groups that an earlier command of the shell has seen: some may be gone. */
    groups_forget(client);

    switch ((enum cluster_subcommand)cli->subcommand) {
    case STATUS:
        break;
    case INIT:
        return cli_report(cli, cli_cluster_init(client));
    case REMOVE_NODE:
        return cli_report(cli, cli_cluster_remove_node(client, operands[0]));
    case RAISE_FORMAT:
        return cli_report(cli, cli_cluster_raise_format(client));
    case SHARD:
        return cli_report(cli, shard_and_spread(cli, client, count, operands));
    case ADD:
        return cli_report(cli, cli_cluster_add(client, count, operands));
    case REMOVE:
        return cli_report(cli, cli_cluster_remove(client, operands[0]));
    case CONFIRM:
        return cli_report(cli, cli_cluster_confirm(client, operands[0], GIVEN(cli, drop)));
    case ASSIGN:
        return cli_report(cli, cli_cluster_assign(client, first, last, TEXT_OF(cli, to)));
    case MOVE:
        return cli_report(cli, cli_cluster_move(cli, first, last));
    case REBALANCE:
        return cli_report(cli, cli_cluster_rebalance(cli));
    }
    return run_status(cli, client);
}

const struct cli_command command_cluster = {
    .name = "cluster",
    .operands = "SUBCOMMAND ...",
    .summary = "show or change a cluster's nodes, groups, and slots",
    .needs = NEEDS_STORE,
    .run = run_cluster,
    .subcommands = subcommands,
};
