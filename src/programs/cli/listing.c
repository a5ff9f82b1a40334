/* varve ls and varve count. */
#include <string.h>

#include "programs/cli/command.h"
#include "programs/cli/item_text.h"
#include "programs/cli/output.h"
#include "programs/common/key_range.h"

#define SKIP_KEYS 200u /* after this many keys of one folder, --dirs seeks past the rest */

struct listing {
    const struct cli *cli;
    struct buf line;
    uint64_t left; /* lines that may still be printed */
    /* for --dirs */
    size_t prefix_size;
    struct key_bound folder; /* the last printed folder, with its slash */
    uint64_t folder_keys;
};

static enum varve_status print_end(const struct listing *listing)
{
    return GIVEN(listing->cli, null) ? output_value(varve_slice_of("", 1), true)
                                     : output_text("\n");
}

static enum varve_status print_long(const struct varve_client_item *item)
{
    enum varve_status status = output_format("%20" PRIu64 " ", item->revision);
    if (status != VARVE_OK)
        return status;
    return item->expires_at != 0 ? output_format("%12" PRIu64 " ", item->expires_at)
                                 : output_format("%12s ", "-");
}

static enum varve_status print_item(void *context, const struct varve_client_item *item)
{
    struct listing *listing = context;
    if (GIVEN(listing->cli, json)) {
        struct json_writer writer;
        buf_clear(&listing->line);
        json_writer_init(&writer, &listing->line);
        item_write(&writer, item, true);
        enum varve_status status = json_writer_status(&writer);
        if (status == VARVE_OK)
            status = output_json(buf_slice(&listing->line));
        return status == VARVE_OK ? output_text("\n") : status;
    }
    enum varve_status status = GIVEN(listing->cli, long) ? print_long(item) : VARVE_OK;
    if (status == VARVE_OK)
        status = output_key(item->key);
    return status == VARVE_OK ? print_end(listing) : status;
}

/* Prints each folder once. A key's folder is the key up to the first slash after the listing's
 * prefix; a key without such a slash is printed whole. Returns VARVE_END to make list_folders seek
 * past the rest of the folder. */
static enum varve_status print_folder(void *context, const struct varve_client_item *item)
{
    struct listing *listing = context;
    struct key_bound *folder = &listing->folder;
    struct varve_slice key = item->key;
    if (folder->size > 0 && key.size >= folder->size &&
        memcmp(key.data, folder->data, folder->size) == 0)
        return ++listing->folder_keys < SKIP_KEYS ? VARVE_OK : VARVE_END;
    size_t from = listing->prefix_size < key.size ? listing->prefix_size : key.size;
    const uint8_t *slash = memchr(key.data + from, '/', key.size - from);
    if (slash != NULL)
        key.size = (size_t)(slash - key.data) + 1;
    folder->size = slash != NULL ? key.size : 0;
    listing->folder_keys = 0;
    memcpy(folder->data, key.data, folder->size);
    if (listing->left == 0)
        return VARVE_BUSY; /* the limit is reached */
    listing->left--;
    struct varve_client_item shown = *item;
    shown.key = key;
    return print_item(listing, &shown);
}

static enum varve_status list_folders(struct cli *cli, struct listing *listing,
                                      struct varve_client_range range)
{
    struct key_bound start, end;
    enum varve_status status = VARVE_END;
    listing->prefix_size = range.prefix.size;
    listing->left = range.limit != 0 ? range.limit : UINT64_MAX;
    range.limit = 0;
    if (range.prefix.size > 0) {
        key_bound_after_prefix(&end, range.prefix);
        range.start = range.prefix;
        range.end = key_bound_slice(&end);
        range.prefix = (struct varve_slice){0};
    }
    while (status == VARVE_END) {
        status = cli->store->ops->range(cli->store, &range, print_folder, listing, NULL);
        if (status != VARVE_END)
            break;
        key_bound_after_prefix(&start, key_bound_slice(&listing->folder));
        range.start = key_bound_slice(&start);
        if (start.size == 0 ||
            (range.end.size > 0 && varve_slice_compare(range.start, range.end) >= 0))
            return VARVE_OK;
    }
    return status == VARVE_BUSY && listing->left == 0 ? VARVE_OK : status;
}

static enum cli_exit ls(struct cli *cli, int count, char **operands)
{
    struct listing listing = {.cli = cli};
    struct varve_client_range range = {
        .limit = NUMBER_OF(cli, limit),
        .reverse = GIVEN(cli, reverse),
        .keys_only = true,
        .paged = true,
    };
    if (GIVEN(cli, dirs) && (range.reverse || GIVEN(cli, long)))
        return cli_fail(CLI_USAGE, "--dirs cannot be combined with --reverse or --long");
    enum cli_exit result = cli_read_range(cli, count, operands, &range);
    if (result != CLI_OK || (GIVEN(cli, limit) && range.limit == 0))
        return result;
    enum varve_status status =
        GIVEN(cli, dirs) ? list_folders(cli, &listing, range)
                         : cli->store->ops->range(cli->store, &range, print_item, &listing, NULL);
    buf_deinit(&listing.line);
    return status == VARVE_OK ? CLI_OK : cli_fail_store(cli, status, NULL);
}

const struct command command_ls = {
    .name = "ls",
    .operands = "[PREFIX]",
    .summary = "print keys in order, one per line",
    .options = WITH(start) | WITH(end) | WITH(reverse) | WITH(limit) | WITH(long) | WITH(dirs) |
               WITH(null),
    .operands_max = 1,
    .needs = NEEDS_STORE,
    .run = ls,
};

static enum cli_exit count_keys(struct cli *cli, int count, char **operands)
{
    struct varve_client_range range = {0};
    uint64_t keys = 0;
    enum cli_exit result = cli_read_range(cli, count, operands, &range);
    if (result != CLI_OK)
        return result;
    enum varve_status status = cli->store->ops->count(cli->store, &range, &keys);
    if (status != VARVE_OK)
        return cli_fail_store(cli, status, NULL);
    return output_format("%" PRIu64 "\n", keys) == VARVE_OK ? CLI_OK : CLI_OTHER;
}

const struct command command_count = {
    .name = "count",
    .operands = "[PREFIX]",
    .summary = "print the number of keys",
    .options = WITH(start) | WITH(end),
    .operands_max = 1,
    .needs = NEEDS_STORE,
    .run = count_keys,
};
