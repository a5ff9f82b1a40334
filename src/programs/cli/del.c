/* varve del, for listed keys or for a range. Like import, it reports on standard error, or with
 * --json on standard output. */
#include <assert.h>
#include <string.h>
#include <unistd.h>

#include "base/text/log_escape.h"
#include "client/raw_request.h"
#include "programs/cli/command.h"
#include "programs/cli/output.h"
#include "programs/common/key_successor.h"

#define SHOWN_KEYS 5u

enum key_match {
    MATCH_NONE,
    MATCH_SOME,
    MATCH_UNKNOWN, /* the range cannot be read */
};

struct deletion_summary {
    enum key_match match;
    uint64_t count;    /* the number of keys, or 0 if they weren't counted */
    uint64_t revision; /* the deletion's revision, or 0 if there is none to undo by */
};

static enum varve_status print_json(const struct cli *cli, struct deletion_summary summary)
{
    const bool is_counted = summary.count > 0 || summary.match == MATCH_NONE;
    json_t *tree = json_object();
    tree_set(&tree, "matched",
             summary.match == MATCH_UNKNOWN ? json_null()
                                            : json_boolean(summary.match == MATCH_SOME));
    tree_set(&tree, "count", is_counted ? tree_uint(summary.count) : json_null());
    tree_set(&tree, "dry_run", json_boolean(GIVEN(cli, dry_run)));
    tree_set(&tree, "revision_before",
             summary.revision > 0 ? tree_uint(summary.revision - 1) : json_null());
    return output_tree(tree);
}

static enum cli_exit print_summary(const struct cli *cli, struct deletion_summary summary)
{
    if (GIVEN(cli, json))
        return output_exit_status(print_json(cli, summary));

    const char *deleted = summary.match == MATCH_SOME ? "keys deleted" : "any such keys deleted";
    if (summary.match == MATCH_NONE)
        cli_note("no key matched, so nothing %s deleted", GIVEN(cli, dry_run) ? "would be" : "was");
    else if (GIVEN(cli, dry_run))
        fprintf(stderr, "%" PRIu64 " key%s would be deleted\n", summary.count,
                plural_s(summary.count));
    else if (summary.revision > 0)
        fprintf(stderr, "%s; the revision before the deletion is %" PRIu64 "\n", deleted,
                summary.revision - 1);
    else
        fprintf(stderr, "%s; to undo that, use a time instead of a revision\n", deleted);
    return CLI_OK;
}

/* Ranges */

/* Reads the range from --prefix, --start, and --end. Prints a usage error. */
static enum cli_exit read_range(struct cli *cli, struct varve_client_range *ret_range)
{
    /* Without the other bound, `--end log/2027` would also delete all keys before log/. */
    if (!GIVEN(cli, prefix) && GIVEN(cli, start) != GIVEN(cli, end))
        return cli_fail(CLI_USAGE, "%s is missing: pass both bounds, or one bound and --prefix",
                        GIVEN(cli, start) ? "--end" : "--start");
    if (!cli_read_range(cli, 0, NULL, ret_range))
        return CLI_USAGE;

    if (max_u64(ret_range->prefix.size, max_u64(ret_range->start.size, ret_range->end.size)) >
        VARVE_KEY_BYTES_MAX)
        return cli_fail(CLI_USAGE, "the prefix or a bound is too long: a key has at most %u bytes",
                        (unsigned)VARVE_KEY_BYTES_MAX);
    if (GIVEN(cli, end) && varve_slice_compare(ret_range->start, ret_range->end) > 0)
        return cli_fail(CLI_USAGE, "--start is greater than --end; keys are compared byte by byte");
    return CLI_OK;
}

static enum varve_status print_example_key(void *context, const struct varve_client_item *item)
{
    char text[ESCAPE_SHORT_BYTES];
    fprintf(stderr, "  %s\n", escape_short(item->key, text));
    return VARVE_OK;
}

/* Shows the first of the range's `count` keys, and the last one, which reveals a wrong --end. */
static enum varve_status print_example_keys(struct cli *cli, struct varve_client_range range,
                                            uint64_t count)
{
    range.limit = SHOWN_KEYS;
    RETURN_UNLESS_OK(STORE_CALL(cli->store, range, &range, print_example_key, NULL, NULL));
    if (count <= SHOWN_KEYS)
        return VARVE_OK;

    if (count > SHOWN_KEYS + 1)
        fprintf(stderr, "  ...\n");
    range.limit = 1;
    range.reverse = true;
    return STORE_CALL(cli->store, range, &range, print_example_key, NULL, NULL);
}

/* Counts the keys of the range and shows some. Unless this is a dry run, then asks whether to
 * delete them. Fails if the user doesn't agree. */
static enum cli_exit preview_range(struct cli *cli, struct varve_client_range range,
                                   struct deletion_summary *summary)
{
    const enum varve_status status = STORE_CALL(cli->store, count, &range, &summary->count);
    if (status != VARVE_OK || summary->count == 0)
        return cli_report(cli, status);
    summary->match = MATCH_SOME;

    char text[ESCAPE_SHORT_BYTES];
    if (GIVEN(cli, start) || GIVEN(cli, end) || GIVEN(cli, all))
        fprintf(stderr, "%" PRIu64 " %s:\n", summary->count,
                summary->count == 1 ? "key matches" : "keys match");
    else
        fprintf(stderr, "%" PRIu64 " %s with \"%s\":\n", summary->count,
                summary->count == 1 ? "key begins" : "keys begin",
                escape_short(range.prefix, text));
    const enum varve_status shown = print_example_keys(cli, range, summary->count);
    if (shown != VARVE_OK)
        return cli_report(cli, shown);

    if (GIVEN(cli, dry_run))
        return CLI_OK;
    if (isatty(STDIN_FILENO) != 1) /* nobody can be asked */
        return cli_fail(CLI_USAGE, "nothing was deleted: add --yes to delete them");
    return cli_confirm("Delete them?") ? CLI_OK : cli_fail(CLI_USAGE, "nothing was deleted");
}

static enum varve_status set_matched(void *context, const struct varve_client_item *item)
{
    *(enum key_match *)context = MATCH_SOME;
    return VARVE_OK;
}

/* Finds out whether the range contains a key. It doesn't count them, because that takes as long as
 * the range is large, and the deletion doesn't. */
static enum cli_exit probe_range(struct cli *cli, struct varve_client_range range,
                                 struct deletion_summary *summary)
{
    range.limit = 1;
    const enum varve_status status =
        STORE_CALL(cli->store, range, &range, set_matched, &summary->match, NULL);

    /* A token that may only write can still delete a range, and damaged keys can be deleted. */
    const struct varve_client_failure *failure = store_failure(cli->store);
    if (status == VARVE_OK ||
        (status != VARVE_CORRUPT && status != VARVE_IO && failure->http_status != 403))
        return cli_report(cli, status);
    cli_note("cannot tell whether any key matches: %s", failure->text);
    summary->match = MATCH_UNKNOWN;
    return CLI_OK;
}

/* Returns the revision of the server's last write, or 0 if a proxy has removed it or the store may
 * be sharded. A sharded store reports the sum of its groups' revisions, which no group can undo to.
 */
static uint64_t read_undo_revision(struct varve_client *client)
{
    uint64_t revision = 0;
    if (request_read_revision(client, &revision) != VARVE_OK)
        return 0;
    struct http_request request = {.method = "GET"};
    const enum varve_status status = request_send(client, &request, "/cluster/slots");
    const struct varve_client_failure *failure = varve_client_failure(client);
    const bool is_from_varved = failure->code[0] != '\0';
    return status != VARVE_OK && failure->http_status == 404 && is_from_varved ? revision : 0;
}

/* Applies a range deletion, and optionally a second operation. Sets `ret_revision` to the revision
 * to report, and leaves it as it is if there is none. */
static enum varve_status write_deletion(struct cli *cli, struct varve_client_op *ops, size_t count,
                                        uint64_t *ret_revision)
{
    struct varve_client *client = cli->store->client;
    if (client == NULL)
        return embedded_store_batch(cli->store->directory, ops, count, cli_sync(cli), ret_revision);

    struct varve_client_range range = {.start = ops[0].key, .end = ops[0].end};
    if (ops[0].kind == VARVE_CLIENT_DELETE_PREFIX)
        range = (struct varve_client_range){.prefix = ops[0].key};

    /* A batch cannot reach all groups of a sharded store, which gets the two one at a time. */
    const enum varve_status status =
        count == 1 ? varve_client_delete_range(client, &range, cli_sync(cli), NULL)
                   : varve_client_batch(client, ops, count, cli_sync(cli), NULL);
    if (status == VARVE_OK)
        *ret_revision = read_undo_revision(client);
    if (status == VARVE_OK || count == 1 ||
        !(request_failed_with(client, "needs_group") || request_failed_with(client, "cross_slot")))
        return status;
    RETURN_UNLESS_OK(varve_client_delete_range(client, &range, cli_sync(cli), NULL));
    return varve_client_batch(client, &ops[1], 1, cli_sync(cli), NULL);
}

/* Deletes the keys from `start` up to `end`, either of which may be open. */
static enum varve_status delete_between(struct cli *cli, struct varve_slice start,
                                        struct varve_slice end, uint64_t *ret_revision)
{
    /* A range deletion needs both bounds and excludes its end. The least possible key is a single
     * NUL, and the greatest one needs an operation of its own. */
    uint8_t bytes[VARVE_KEY_BYTES_MAX];
    const struct varve_slice greatest =
        varve_slice_of(memset(bytes, 0xff, sizeof bytes), sizeof bytes);
    struct varve_client_op ops[] = {
        {.kind = VARVE_CLIENT_DELETE_RANGE,
         .key = start.size > 0 ? start : varve_slice_of("", 1),
         .end = end.size > 0 ? end : greatest},
        {.kind = VARVE_CLIENT_DELETE, .key = greatest},
    };
    if (varve_slice_compare(start, greatest) == 0) /* that range would be empty */
        return write_deletion(cli, &(struct varve_client_op){VARVE_CLIENT_DELETE_PREFIX, greatest},
                              1, ret_revision);
    return write_deletion(cli, ops, end.size > 0 ? 1 : ARRAY_COUNT(ops), ret_revision);
}

/* Deletes the range that the options select, or with --all every key. */
static enum cli_exit delete_range(struct cli *cli)
{
    struct varve_client_range range = {.keys_only = true, .paged = true};
    enum cli_exit result = GIVEN(cli, all) ? CLI_OK : read_range(cli, &range);
    if (result != CLI_OK)
        return result;
    cli_warn_of_wildcard(cli, range.prefix);

    struct key_bound prefix_end = {0};
    if (range.prefix.size > 0)
        key_bound_after_prefix(&prefix_end, range.prefix);
    const struct varve_slice start = bounds_narrower_start(range.start, range.prefix);
    const struct varve_slice end = bounds_narrower_end(range.end, key_bound_slice(&prefix_end));

    struct deletion_summary summary = {.match = MATCH_NONE};
    if (bounds_are_empty(start, end))
        return print_summary(cli, summary);
    result = GIVEN(cli, yes) && !GIVEN(cli, dry_run) ? probe_range(cli, range, &summary)
                                                     : preview_range(cli, range, &summary);
    if (result != CLI_OK)
        return result;
    if (summary.match == MATCH_NONE || GIVEN(cli, dry_run))
        return print_summary(cli, summary);

    struct varve_client_op op = {.kind = VARVE_CLIENT_DELETE_PREFIX, .key = range.prefix};
    const enum varve_status status = GIVEN(cli, all) || GIVEN(cli, start) || GIVEN(cli, end)
                                         ? delete_between(cli, start, end, &summary.revision)
                                         : write_deletion(cli, &op, 1, &summary.revision);
    return status == VARVE_OK ? print_summary(cli, summary) : cli_report(cli, status);
}

/* Listed keys */

/* Warns if `key` does not exist, and seems meant as a folder or a pattern. Deleting an absent key
 * succeeds, so the user would think that many keys are gone. */
static void warn_of_folder_or_wildcard(struct cli *cli, struct varve_slice key)
{
    assert(key.size > 0); /* cli_run and cli_read_key refuse an empty one */
    cli_warn_of_wildcard(cli, key);
    if (key.data[key.size - 1] == '/' && cli_first_key_size(cli, key) > (long)key.size)
        cli_note_key(key, "there is no such key; del --prefix deletes the keys that begin with it");
}

/* Shows and counts the key for a dry run, if it exists. */
static enum varve_status preview_key(struct cli *cli, struct varve_slice key,
                                     struct deletion_summary *summary)
{
    struct varve_slice value;
    const enum varve_status status = STORE_CALL(cli->store, get, key, &value, NULL);
    if (status != VARVE_OK)
        return status == VARVE_NOT_FOUND ? VARVE_OK : status;
    summary->match = MATCH_SOME;
    summary->count++;
    return print_example_key(NULL, &(struct varve_client_item){.key = key});
}

/* Deletes the keys one by one, and stops at the first failure. */
static enum cli_exit delete_keys(struct cli *cli, int count, char **operands)
{
    const struct varve_client_write how = {.if_revision = NUMBER_OF(cli, if_revision),
                                           .sync = cli_sync(cli)};
    struct deletion_summary summary = {.match = MATCH_NONE};
    for (int i = 0; i < count; i++) {
        struct varve_slice key = {0};
        if (!cli_read_key(cli, operands[i], &key))
            return CLI_USAGE;
        warn_of_folder_or_wildcard(cli, key);
        const enum varve_status status = GIVEN(cli, dry_run)
                                             ? preview_key(cli, key, &summary)
                                             : STORE_CALL(cli->store, delete, key, &how, NULL);
        if (status != VARVE_OK)
            return cli_fail_store(cli, status, &key);
    }
    return GIVEN(cli, dry_run) ? print_summary(cli, summary) : CLI_OK;
}

static enum cli_exit del(struct cli *cli, int count, char **operands)
{
    const bool has_prefix = GIVEN(cli, prefix) && TEXT_OF(cli, prefix)[0] != '\0';
    const bool has_range = has_prefix || GIVEN(cli, start) || GIVEN(cli, end);
    if (GIVEN(cli, prefix) && !has_prefix && !GIVEN(cli, all))
        return cli_fail(CLI_USAGE, "--prefix: it is empty; deleting all keys needs --all");
    if (count == 1 && has_range && !has_prefix) /* ls and count take the prefix as an operand */
        return cli_fail_key(CLI_USAGE, varve_slice_str(operands[0]),
                            "expected keys or a range, but not both; if this is a prefix, put "
                            "--prefix before it");
    if ((count > 0) + has_range + GIVEN(cli, all) != 1) /* exactly one of the three */
        return cli_fail(CLI_USAGE,
                        "expected keys, or a range (--prefix, --start, --end), or --all");
    if (GIVEN(cli, if_revision) && (count != 1 || NUMBER_OF(cli, if_revision) == 0))
        return cli_fail(CLI_USAGE,
                        "--if-revision needs exactly one key and a revision of at least 1");
    if (GIVEN(cli, if_revision) && GIVEN(cli, dry_run))
        return cli_fail(CLI_USAGE, "use --if-revision or --dry-run, but not both");
    return count > 0 ? delete_keys(cli, count, operands) : delete_range(cli);
}

const struct cli_command command_del = {
    .name = "del",
    .operands = "[KEY...]",
    .summary = "delete keys, or all keys with a prefix or in a range",
    .options = WITH(if_revision) | WITH(no_sync) | WITH(prefix) | WITH(start) | WITH(end) |
               WITH(all) | WITH(yes) | WITH(dry_run),
    .operands_max = OPERANDS_MANY,
    .destroys_data = true,
    .needs = NEEDS_STORE,
    .run = del,
};
