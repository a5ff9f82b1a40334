/* varve ls, varve count and varve du. */
#include <string.h>
#include <time.h>

#include "base/buf.h"
#include "base/utf8.h"
#include "client/item.h"
#include "programs/cli/command.h"
#include "programs/cli/output.h"
#include "programs/common/key_range.h"

#define SKIP_KEYS 200u /* after this many keys of one folder, --dirs seeks past the rest */
#define COLUMN_BYTES 32u
#define LONG_FORMAT "%9s %16s  %-20s  %-20s  "

struct listing {
    const struct cli *cli;
    struct buf line;
    bool needs_heading;
    uint64_t left; /* lines that may still be printed */
    /* for --dirs */
    size_t prefix_size;
    struct key_bound folder; /* the last printed folder, with its slash */
    uint64_t folder_keys;
};

static void format_time(uint64_t unix_s, char text[COLUMN_BYTES])
{
    const time_t time = (time_t)unix_s;
    struct tm date;
    if (gmtime_r(&time, &date) == NULL || strftime(text, COLUMN_BYTES, "%FT%TZ", &date) == 0)
        snprintf(text, COLUMN_BYTES, "%" PRIu64, unix_s);
}

/* A folder is an item whose revision is 0. */
static enum varve_status print_long(const struct varve_client_item *item)
{
    char size[COLUMN_BYTES] = "-", revision[COLUMN_BYTES] = "-", modified[COLUMN_BYTES] = "-",
         expiry[COLUMN_BYTES] = "-";
    if (item->revision != 0) {
        snprintf(size, sizeof size, "%" PRIu64, item->value_size);
        snprintf(revision, sizeof revision, "%" PRIu64, item->revision);
    }
    if (item->attributes.modified_at_ms != 0)
        format_time(item->attributes.modified_at_ms / 1000, modified);
    if (item->attributes.expires_at_ms != 0) /* rounded up, like "expires_at" */
        format_time((item->attributes.expires_at_ms - 1) / 1000 + 1, expiry);
    return output_format(LONG_FORMAT, size, revision, modified, expiry);
}

static enum varve_status print_json(struct listing *listing, const struct varve_client_item *item)
{
    struct item_writer writer;
    buf_clear(&listing->line);
    writer_init(&writer, &listing->line);
    writer_object_begin(&writer);
    item_write_key(&writer, "key", item->key);
    if (item->revision != 0 && GIVEN(listing->cli, values)) {
        const bool is_text = utf8_is_text(item->value);
        writer_name(&writer, "value");
        (is_text ? writer_string : writer_base64)(&writer, item->value);
        writer_member_text(&writer, "encoding", is_text ? "utf8" : "base64");
    }
    if (item->revision != 0) {
        writer_member_uint(&writer, "size", item->value_size);
        writer_member_uint(&writer, "revision", item->revision);
    }
    writer_attributes(&writer, &item->attributes);
    writer_object_end(&writer);
    enum varve_status status = writer_status(&writer);
    if (status == VARVE_OK)
        status = output_json(buf_slice(&listing->line));
    return status == VARVE_OK ? output_text("\n") : status;
}

/* Prints a key or value, and then `end`, or NUL with -0. Lines with values are always escaped, so
 * that each has one tab and one line feed. */
static enum varve_status print_field(const struct cli *cli, struct varve_slice field, char end)
{
    if (GIVEN(cli, values) && !GIVEN(cli, null))
        RETURN_UNLESS_OK(output_escaped(field));
    else
        RETURN_UNLESS_OK(output_key(field));
    const char terminator = GIVEN(cli, null) ? '\0' : end;
    return output_value(varve_slice_of(&terminator, 1), true);
}

static enum varve_status print_item(void *context, const struct varve_client_item *item)
{
    struct listing *listing = context;
    const struct cli *cli = listing->cli;
    if (GIVEN(cli, json))
        return print_json(listing, item);
    enum varve_status status = VARVE_OK;
    if (listing->needs_heading)
        status = output_format(LONG_FORMAT "KEY\n", "SIZE", "REVISION", "MODIFIED", "EXPIRES");
    listing->needs_heading = false;
    if (status == VARVE_OK && GIVEN(cli, long))
        status = print_long(item);
    if (status == VARVE_OK)
        status = print_field(cli, item->key, GIVEN(cli, values) ? '\t' : '\n');
    return status == VARVE_OK && GIVEN(cli, values) ? print_field(cli, item->value, '\n') : status;
}

/* Returns the key up to the first slash after the prefix, or nothing if there is no such slash. */
static struct varve_slice folder_of(struct varve_slice key, size_t prefix_size)
{
    const size_t from = prefix_size < key.size ? prefix_size : key.size;
    const uint8_t *slash = memchr(key.data + from, '/', key.size - from);
    return varve_slice_of(key.data, slash != NULL ? (size_t)(slash - key.data) + 1 : 0);
}

/* Prints each folder once, and a key without a folder whole. Returns VARVE_END to make list_folders
 * seek past the rest of the folder. */
static enum varve_status print_folder(void *context, const struct varve_client_item *item)
{
    struct listing *listing = context;
    struct key_bound *folder = &listing->folder;
    struct varve_slice key = item->key;
    if (folder->size > 0 && key.size >= folder->size &&
        memcmp(key.data, folder->data, folder->size) == 0)
        return ++listing->folder_keys < SKIP_KEYS ? VARVE_OK : VARVE_END;
    key = folder_of(key, listing->prefix_size);
    folder->size = key.size;
    listing->folder_keys = 0;
    memcpy(folder->data, key.data, folder->size);
    if (listing->left == 0)
        return VARVE_BUSY; /* the limit is reached */
    listing->left--;
    return print_item(listing, key.size > 0 ? &(struct varve_client_item){.key = key} : item);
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
        status = STORE_CALL(cli->store, range, &range, print_folder, listing, NULL);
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
    struct listing listing = {.cli = cli,
                              .needs_heading = GIVEN(cli, long) && output_is_terminal()};
    struct varve_client_range range = {
        .limit = NUMBER_OF(cli, limit),
        .reverse = GIVEN(cli, reverse),
        .keys_only = !GIVEN(cli, values),
        .paged = true,
    };
    if (GIVEN(cli, dirs) && range.reverse)
        return cli_fail(CLI_USAGE, "--dirs cannot be combined with --reverse");
    enum cli_exit result = cli_read_range(cli, count, operands, &range);
    if (result != CLI_OK || (GIVEN(cli, limit) && range.limit == 0))
        return result;
    cli_warn_of_pattern(cli, range.prefix);
    enum varve_status status =
        GIVEN(cli, dirs) ? list_folders(cli, &listing, range)
                         : STORE_CALL(cli->store, range, &range, print_item, &listing, NULL);
    buf_deinit(&listing.line);
    return status == VARVE_OK ? CLI_OK : cli_fail_store(cli, status, NULL);
}

const struct command command_ls = {
    .name = "ls",
    .operands = "[PREFIX]",
    .summary = "print keys in order, one per line; with -v also their values",
    .options = WITH(prefix) | WITH(start) | WITH(end) | WITH(reverse) | WITH(limit) | WITH(long) |
               WITH(values) | WITH(dirs) | WITH(null) | WITH(group),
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
    cli_warn_of_pattern(cli, range.prefix);
    enum varve_status status = STORE_CALL(cli->store, count, &range, &keys);
    if (status != VARVE_OK)
        return cli_fail_store(cli, status, NULL);
    return output_format("%" PRIu64 "\n", keys) == VARVE_OK ? CLI_OK : CLI_OTHER;
}

const struct command command_count = {
    .name = "count",
    .operands = "[PREFIX]",
    .summary = "print the number of keys",
    .options = WITH(prefix) | WITH(start) | WITH(end) | WITH(group),
    .operands_max = 1,
    .needs = NEEDS_STORE,
    .run = count_keys,
};

/* varve du */

struct usage {
    uint64_t keys, bytes;
};

struct usage_listing {
    const struct cli *cli;
    size_t prefix_size;
    struct buf folder; /* of the last key; empty: it has none */
    struct usage of_folder, outside_folders, total;
};

static enum varve_status print_usage_json(struct varve_slice prefix, struct usage usage,
                                          bool is_outside_folders)
{
    struct buf line = {0};
    struct item_writer writer;
    writer_init(&writer, &line);
    writer_object_begin(&writer);
    item_write_key(&writer, "prefix", prefix);
    if (is_outside_folders)
        writer_member_bool(&writer, "outside_folders", true);
    writer_member_uint(&writer, "count", usage.keys);
    writer_member_uint(&writer, "bytes", usage.bytes);
    writer_object_end(&writer);

    enum varve_status status = writer_status(&writer);
    if (status == VARVE_OK)
        status = output_json(buf_slice(&line));
    buf_deinit(&line);
    return status;
}

/* Prints the row of all keys with the prefix, or of those among them that are in no folder. */
static enum varve_status print_usage(const struct cli *cli, struct varve_slice prefix,
                                     struct usage usage, bool is_outside_folders)
{
    enum varve_status status = VARVE_OK;
    if (GIVEN(cli, json)) {
        status = print_usage_json(prefix, usage, is_outside_folders);
    } else {
        status = output_format("%15" PRIu64 " %11" PRIu64 "  ", usage.bytes, usage.keys);
        if (status == VARVE_OK && is_outside_folders)
            status = output_text("(in no folder)");
        else if (status == VARVE_OK)
            status = prefix.size > 0 ? output_key(prefix) : output_text("(all)");
    }
    return status == VARVE_OK ? output_text("\n") : status;
}

/* Prints the folder so far, if there is one, and begins `next`. */
static enum varve_status change_folder(struct usage_listing *listing, struct varve_slice next)
{
    enum varve_status status = VARVE_OK;
    if (listing->folder.size > 0)
        status = print_usage(listing->cli, buf_slice(&listing->folder), listing->of_folder,
                             /* is_outside_folders */ false);
    listing->of_folder = (struct usage){0};
    return status == VARVE_OK ? buf_assign(&listing->folder, next) : status;
}

static enum varve_status add_usage(void *context, const struct varve_client_item *item)
{
    struct usage_listing *listing = context;
    const struct varve_slice folder = folder_of(item->key, listing->prefix_size);
    enum varve_status status = cli_interrupted ? VARVE_CANCELLED : VARVE_OK;
    if (status == VARVE_OK && varve_slice_compare(folder, buf_slice(&listing->folder)) != 0)
        status = change_folder(listing, folder);

    const uint64_t bytes = item->key.size + item->value_size;
    struct usage *row = folder.size > 0 ? &listing->of_folder : &listing->outside_folders;
    row->keys++;
    row->bytes += bytes;
    listing->total.keys++;
    listing->total.bytes += bytes;
    return status;
}

static enum cli_exit du(struct cli *cli, int count, char **operands)
{
    struct varve_client_range range = {.keys_only = true, .paged = true};
    enum cli_exit result = cli_read_range(cli, count, operands, &range);
    if (result != CLI_OK)
        return result;
    cli_warn_of_pattern(cli, range.prefix);

    struct usage_listing listing = {.cli = cli, .prefix_size = range.prefix.size};
    enum varve_status status = VARVE_OK;
    if (output_is_terminal() && !GIVEN(cli, json))
        status = output_format("%15s %11s  FOLDER\n", "BYTES", "KEYS");
    if (status == VARVE_OK)
        status = STORE_CALL(cli->store, range, &range, add_usage, &listing, NULL);
    if (status == VARVE_OK)
        status = change_folder(&listing, (struct varve_slice){0});
    if (status == VARVE_OK && listing.outside_folders.keys > 0)
        status =
            print_usage(cli, range.prefix, listing.outside_folders, /* is_outside_folders */ true);
    if (status == VARVE_OK)
        status = print_usage(cli, range.prefix, listing.total, /* is_outside_folders */ false);
    buf_deinit(&listing.folder);

    if (cli_interrupted)
        return CLI_INTERRUPTED;
    return status == VARVE_OK ? CLI_OK : cli_fail_store(cli, status, NULL);
}

const struct command command_du = {
    .name = "du",
    .operands = "[PREFIX]",
    .summary = "print the bytes and the number of keys per folder, and the total",
    .options = WITH(prefix),
    .operands_max = 1,
    .needs = NEEDS_STORE,
    .run = du,
};
