/* varve ls, varve count and varve du. */
#include <string.h>
#include <time.h>

#include "base/buf.h"
#include "base/minmax.h"
#include "client/items/item_json.h"
#include "programs/cli/command.h"
#include "programs/cli/output.h"
#include "programs/common/key_line.h"
#include "programs/common/key_successor.h"

#define SKIP_KEYS 200u /* after this many keys of one folder, --dirs seeks past the rest */
#define COLUMN_BYTES 32u
#define LONG_FORMAT "%9s %16s  %-20s  %-20s  "

struct key_listing {
    const struct cli *cli;
    struct buf line;
    bool needs_heading;
    bool has_omitted; /* true if a key could not be printed as one row */

    /* For --dirs. A folder is a key's beginning, up to the first slash after the prefix. */
    uint64_t lines_left; /* of --limit */
    size_t prefix_size;
    struct key_bound folder; /* the last printed folder, with its slash */
    uint64_t folder_keys;    /* keys of that folder that were skipped since */
};

static void format_time(uint64_t unix_s, char text[COLUMN_BYTES])
{
    const time_t time = (time_t)unix_s;
    struct tm date;
    if (gmtime_r(&time, &date) == NULL || strftime(text, COLUMN_BYTES, "%FT%TZ", &date) == 0)
        snprintf(text, COLUMN_BYTES, "%" PRIu64, unix_s);
}

/* With --dirs, a folder is printed as an item that has only a key. */
static bool is_folder(const struct varve_client_item *item)
{
    return item->revision == 0;
}

/* Prints the columns of --long that precede the key. A column without a value gets a dash. */
static enum varve_status print_long(const struct varve_client_item *item)
{
    char size[COLUMN_BYTES] = "-", revision[COLUMN_BYTES] = "-", modified[COLUMN_BYTES] = "-",
         expiry[COLUMN_BYTES] = "-";
    if (!is_folder(item)) {
        snprintf(size, sizeof size, "%" PRIu64, item->value_size);
        snprintf(revision, sizeof revision, "%" PRIu64, item->revision);
    }
    if (item->attributes.modified_at_ms != 0)
        format_time(item->attributes.modified_at_ms / 1000, modified);
    if (item->attributes.expires_at_ms != 0) /* in seconds, rounded up as the server does */
        format_time((item->attributes.expires_at_ms - 1) / 1000 + 1, expiry);
    return output_format(LONG_FORMAT, size, revision, modified, expiry);
}

/* Prints the item as a line of JSON, with its value only if --values is given. */
static enum varve_status print_json(struct key_listing *listing,
                                    const struct varve_client_item *item)
{
    struct item_writer writer;
    buf_clear(&listing->line);
    writer_init(&writer, &listing->line);
    writer_object_begin(&writer);
    item_write_key(&writer, "key", item->key);
    if (!is_folder(item) && GIVEN(listing->cli, values))
        writer_member_value(&writer, item->value, VALUE_UTF8);
    if (!is_folder(item)) {
        writer_member_uint(&writer, "size", item->value_size);
        writer_member_uint(&writer, "revision", item->revision);
    }
    writer_attributes(&writer, &item->attributes);
    writer_object_end(&writer);
    return output_written_line(&writer);
}

/* Returns whether a script would read the row of this key back as that key. If not, prints why, and
 * the caller must omit the row (see key_line.h). */
static bool check_row(const struct cli *cli, struct varve_slice key, struct varve_slice value)
{
    if (output_is_terminal())
        return true;

    const char *problem = NULL;
    if (has_byte(key, '\0'))
        problem = "not listed: the key contains a NUL byte; use --json";
    else if (GIVEN(cli, null) && has_byte(value, '\0'))
        problem = "not listed: the value contains a NUL byte; use --json";
    else if (!GIVEN(cli, null) && !key_fits_line(key))
        problem = "not listed: the key contains a line break; use --json, or ls -0";
    else if (!GIVEN(cli, null) && GIVEN(cli, values) && has_byte(key, '\t'))
        problem = "not listed: the key contains a tab; use --json, or ls -0";
    if (problem != NULL)
        cli_note_key(key, problem);
    return problem == NULL;
}

/* Prints `end` after a key or value, or NUL with -0. */
static enum varve_status end_field(const struct cli *cli, char end)
{
    const char terminator = GIVEN(cli, null) ? '\0' : end;
    return output_value(varve_slice_of(&terminator, 1), /* raw */ true);
}

/* Prints one line of `varve ls`, in the form that the options select. */
static enum varve_status print_item(void *context, const struct varve_client_item *item)
{
    struct key_listing *listing = context;
    const struct cli *cli = listing->cli;
    if (GIVEN(cli, json))
        return print_json(listing, item);
    if (!check_row(cli, item->key, item->value)) {
        listing->has_omitted = true;
        return VARVE_OK;
    }

    if (listing->needs_heading) {
        listing->needs_heading = false;
        RETURN_UNLESS_OK(
            output_format(LONG_FORMAT "KEY\n", "SIZE", "REVISION", "MODIFIED", "EXPIRES"));
    }
    if (GIVEN(cli, long))
        RETURN_UNLESS_OK(print_long(item));
    RETURN_UNLESS_OK(output_key(item->key));
    if (GIVEN(cli, values)) {
        RETURN_UNLESS_OK(end_field(cli, '\t'));
        RETURN_UNLESS_OK(GIVEN(cli, null) ? output_key(item->value) : output_escaped(item->value));
    }
    return end_field(cli, '\n');
}

/* Returns the key up to the first slash after the prefix, or nothing if there is no such slash. */
static struct varve_slice folder_of(struct varve_slice key, size_t prefix_size)
{
    const size_t from = min_u64(prefix_size, key.size);
    const uint8_t *slash = memchr(key.data + from, '/', key.size - from);
    return varve_slice_of(key.data, slash != NULL ? (size_t)(slash - key.data) + 1 : 0);
}

/* Sets the folder whose keys are skipped from now on. */
static void set_folder(struct key_listing *listing, struct varve_slice folder)
{
    listing->folder.size = min_u64(folder.size, sizeof listing->folder.data);
    memcpy(listing->folder.data, folder.data, listing->folder.size);
    listing->folder_keys = 0;
}

/* Takes the next key of `varve ls --dirs`. Prints its folder if that is new, or the key itself if
 * it is in no folder. Returns VARVE_END once this scan has nothing more to print: --limit is
 * reached, or the folder is so large that the caller should seek past it. */
static enum varve_status print_folder_or_key(void *context, const struct varve_client_item *item)
{
    struct key_listing *listing = context;
    const struct key_bound *last = &listing->folder;
    if (last->size > 0 && slice_begins(item->key, key_bound_slice(last))) {
        listing->folder_keys++;
        return listing->folder_keys < SKIP_KEYS ? VARVE_OK : VARVE_END;
    }

    const struct varve_client_item folder = {.key = folder_of(item->key, listing->prefix_size)};
    set_folder(listing, folder.key);
    RETURN_UNLESS_OK(print_item(listing, folder.key.size > 0 ? &folder : item));
    listing->lines_left--;
    return listing->lines_left > 0 ? VARVE_OK : VARVE_END;
}

/* Prints the range for --dirs: each folder once, and the keys that are in no folder. To skip a
 * large folder, it ends the scan and starts a new one after that folder. */
static enum varve_status list_folders(struct cli *cli, struct key_listing *listing,
                                      struct varve_client_range range)
{
    /* The limit counts printed lines, not scanned keys. */
    listing->lines_left = range.limit != 0 ? range.limit : UINT64_MAX;
    range.limit = 0;

    /* If --after names a folder, skip its keys as if it had just been printed. */
    listing->prefix_size = range.prefix.size;
    if (cli->after.size > 0 && folder_of(cli->after, range.prefix.size).size == cli->after.size)
        set_folder(listing, cli->after);

    struct key_bound resume;
    for (;;) {
        const enum varve_status status =
            STORE_CALL(cli->store, range, &range, print_folder_or_key, listing, NULL);
        if (listing->lines_left == 0) /* --limit is reached */
            return VARVE_OK;
        if (status != VARVE_END)
            return status;

        /* The scan has stopped in a large folder. Continue after it, if any range is left there. */
        if (range.reverse) {
            resume = listing->folder;
            range.end = key_bound_slice(&resume);
        } else {
            key_bound_after_prefix(&resume, key_bound_slice(&listing->folder));
            range.start = key_bound_slice(&resume);
        }
        if (resume.size == 0 || bounds_are_empty(range.start, range.end))
            return VARVE_OK;
    }
}

/* Runs `varve ls`: prints the keys of a range, or with --dirs its folders. */
static enum cli_exit ls(struct cli *cli, int count, char **operands)
{
    struct key_listing listing = {.cli = cli,
                                  .needs_heading = GIVEN(cli, long) && output_is_terminal()};
    struct varve_client_range range = {
        .limit = NUMBER_OF(cli, limit),
        .reverse = GIVEN(cli, reverse),
        .keys_only = !GIVEN(cli, values),
        .paged = true,
    };
    if (!cli_read_range(cli, count, operands, &range))
        return CLI_USAGE;
    if (GIVEN(cli, limit) && range.limit == 0) /* to the store, 0 would mean no limit */
        return CLI_OK;

    cli_warn_of_wildcard(cli, range.prefix);
    enum varve_status status;
    if (GIVEN(cli, dirs))
        status = list_folders(cli, &listing, range);
    else
        status = STORE_CALL(cli->store, range, &range, print_item, &listing, NULL);
    buf_deinit(&listing.line);
    return status == VARVE_OK && listing.has_omitted ? CLI_OTHER : cli_report(cli, status);
}

const struct cli_command command_ls = {
    .name = "ls",
    .operands = "[PREFIX]",
    .summary = "print keys in order, one per line; with -v also their values",
    .options = WITH(prefix) | WITH(start) | WITH(end) | WITH(after) | WITH(reverse) | WITH(limit) |
               WITH(long) | WITH(values) | WITH(dirs) | WITH(null) | WITH(group),
    .operands_max = 1,
    .needs = NEEDS_STORE,
    .run = ls,
};

static enum cli_exit count_keys(struct cli *cli, int count, char **operands)
{
    struct varve_client_range range = {0};
    uint64_t keys = 0;
    if (!cli_read_range(cli, count, operands, &range))
        return CLI_USAGE;
    cli_warn_of_wildcard(cli, range.prefix);
    enum varve_status status = STORE_CALL(cli->store, count, &range, &keys);
    if (status != VARVE_OK)
        return cli_fail_store(cli, status, NULL);
    return output_exit_status(output_format("%" PRIu64 "\n", keys));
}

const struct cli_command command_count = {
    .name = "count",
    .operands = "[PREFIX]",
    .summary = "print the number of keys",
    .options = WITH(prefix) | WITH(start) | WITH(end) | WITH(after) | WITH(group),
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
    bool has_omitted; /* true if a folder could not be printed as one row */
};

/* Prints a row of `varve du` as a line of JSON. */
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

    const enum varve_status status = output_written_line(&writer);
    buf_deinit(&line);
    return status;
}

/* Prints a row of `varve du`: the usage of all keys with the prefix, or with `is_outside_folders`
 * of those among them that are in no folder. */
static enum varve_status print_usage(struct usage_listing *listing, struct varve_slice prefix,
                                     struct usage usage, bool is_outside_folders)
{
    if (GIVEN(listing->cli, json))
        return print_usage_json(prefix, usage, is_outside_folders);
    if (!is_outside_folders && !check_row(listing->cli, prefix, (struct varve_slice){0})) {
        listing->has_omitted = true;
        return VARVE_OK;
    }

    RETURN_UNLESS_OK(output_format("%15" PRIu64 " %11" PRIu64 "  ", usage.bytes, usage.keys));
    if (is_outside_folders)
        return output_text("(in no folder)\n");
    if (prefix.size == 0)
        return output_text("(all)\n");
    RETURN_UNLESS_OK(output_key(prefix));
    return output_text("\n");
}

/* Prints the row of the current folder, if there is one, and starts counting for `next`. */
static enum varve_status change_folder(struct usage_listing *listing, struct varve_slice next)
{
    if (listing->folder.size > 0)
        RETURN_UNLESS_OK(print_usage(listing, buf_slice(&listing->folder), listing->of_folder,
                                     /* is_outside_folders */ false));
    listing->of_folder = (struct usage){0};
    return buf_assign(&listing->folder, next);
}

/* Adds a key to its row and to the total. Keys arrive in order, so a folder is complete as soon as
 * a key is outside it. */
static enum varve_status add_usage(void *context, const struct varve_client_item *item)
{
    struct usage_listing *listing = context;
    const struct varve_slice folder = folder_of(item->key, listing->prefix_size);
    if (cli_interrupted)
        return VARVE_CANCELLED;
    if (varve_slice_compare(folder, buf_slice(&listing->folder)) != 0)
        RETURN_UNLESS_OK(change_folder(listing, folder));

    const uint64_t bytes = item->key.size + item->value_size;
    struct usage *row = folder.size > 0 ? &listing->of_folder : &listing->outside_folders;
    row->keys++;
    row->bytes += bytes;
    listing->total.keys++;
    listing->total.bytes += bytes;
    return VARVE_OK;
}

/* Scans the range, and prints a row for each folder, one for the keys in no folder, and the total.
 */
static enum varve_status print_usage_table(struct usage_listing *listing,
                                           const struct varve_client_range *range)
{
    const struct cli *cli = listing->cli;
    if (output_is_terminal() && !GIVEN(cli, json))
        RETURN_UNLESS_OK(output_format("%15s %11s  FOLDER\n", "BYTES", "KEYS"));
    RETURN_UNLESS_OK(STORE_CALL(cli->store, range, range, add_usage, listing, NULL));
    RETURN_UNLESS_OK(change_folder(listing, (struct varve_slice){0})); /* prints the last folder */
    if (listing->outside_folders.keys > 0)
        RETURN_UNLESS_OK(print_usage(listing, range->prefix, listing->outside_folders,
                                     /* is_outside_folders */ true));
    return print_usage(listing, range->prefix, listing->total, /* is_outside_folders */ false);
}

/* Runs `varve du`: prints how many keys and bytes each folder below the prefix has. */
static enum cli_exit du(struct cli *cli, int count, char **operands)
{
    struct varve_client_range range = {.keys_only = true, .paged = true};
    if (!cli_read_range(cli, count, operands, &range))
        return CLI_USAGE;
    cli_warn_of_wildcard(cli, range.prefix);

    struct usage_listing listing = {.cli = cli, .prefix_size = range.prefix.size};
    const enum varve_status status = print_usage_table(&listing, &range);
    buf_deinit(&listing.folder);
    if (cli_interrupted)
        return CLI_INTERRUPTED;
    return status == VARVE_OK && listing.has_omitted ? CLI_OTHER : cli_report(cli, status);
}

const struct cli_command command_du = {
    .name = "du",
    .operands = "[PREFIX]",
    .summary = "print the bytes and the number of keys per folder, and the total",
    .options = WITH(prefix),
    .operands_max = 1,
    .needs = NEEDS_STORE,
    .run = du,
};
