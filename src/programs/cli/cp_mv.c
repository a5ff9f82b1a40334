/*
 * varve cp and varve mv. They read a page of keys, write it with conditions, and continue after it.
 * All operations for one key are in one batch, so a moved key always has exactly one of its names.
 * A copy of a prefix takes its pages from a temporary file, into which it has saved a snapshot.
 */
#include <errno.h>
#include <string.h>

#include "base/hash_slot.h"
#include "base/minmax.h"
#include "base/text/log_escape.h"
#include "programs/cli/command.h"
#include "programs/common/key_successor.h"
#include "programs/common/scratch_dir.h"

/* A move skips the keys that change between the read and the write of their page, so its pages are
 * small. A copy has no such race, and saves requests with larger ones. */
#define MOVE_PAGE_KEYS 500u
#define COPY_PAGE_KEYS 2500u
#define PAGE_BYTES ((size_t)2 << 20)
#define FILE_BUFFER_BYTES ((size_t)64 << 10)
#define PAGE_OPS_MAX (2 * COPY_PAGE_KEYS) /* a copy takes up to two for each key, and a move four */
#define SHOWN_KEYS 5u                     /* by a dry run */

static_assert(4 * MOVE_PAGE_KEYS <= PAGE_OPS_MAX, "a page of a move must fit");

struct copy_page {
    struct varve_client_op ops[PAGE_OPS_MAX];
    size_t op_count, key_count;
    /* These hold the old key, the new key, and the value of each item, for `ops`. `bytes` has a
     * fixed capacity, so it never moves. An item that doesn't fit goes to `last`, which ends
     * the page. */
    struct buf bytes, last;
};

struct key_copy {
    struct cli *cli;
    bool is_move;
    struct varve_slice from, to; /* two keys, or two prefixes */
    struct copy_page page;
    struct key_bound next; /* the first key after those that were read */
    uint64_t read, skipped;
    uint64_t would_replace; /* by a dry run with --overwrite */
    struct cli_bulk bulk;
};

static size_t page_keys(const struct key_copy *copy)
{
    return copy->is_move ? MOVE_PAGE_KEYS : COPY_PAGE_KEYS;
}

static void report_skipped(struct key_copy *copy, struct varve_slice key, const char *reason)
{
    progress_clear_line();
    cli_note_key(key, reason);
    copy->skipped++;
}

/* Reports a key that cli_write_bulk has left out. `ops` are those that add_ops has made for it. */
static void on_skipped(void *context, const struct varve_client_op *ops, enum varve_status status)
{
    struct key_copy *copy = context;
    const struct varve_slice new_key = ops[copy->bulk.ops_per_key - 1].key;
    const bool has_source_changed = copy->is_move && ops[0].failed;
    if (status == VARVE_TOO_LARGE)
        report_skipped(copy, ops[0].key,
                       "skipped: the value is too large for a batch; raise the server's "
                       "max_body_bytes or max_value_bytes");
    else if (has_source_changed && ops[0].revision == 0)
        report_skipped(copy, ops[0].key, "skipped: it has just expired or been deleted");
    else if (has_source_changed)
        report_skipped(copy, ops[0].key, "skipped: it has just changed; run the command again");
    else if (GIVEN(copy->cli, overwrite)) /* then only a dry run checks the destination */
        copy->would_replace++;
    else
        report_skipped(copy, new_key, "skipped: this key already exists; --overwrite replaces it");
}

/* Adds the operations for one key to the page. They borrow the bytes of `item` and `new_key`. The
 * first operation of a move is about the source, and the last one is always about the destination.
 */
static void add_ops(struct key_copy *copy, const struct varve_client_item *item,
                    struct varve_slice new_key)
{
    struct varve_client_op *ops = &copy->page.ops[copy->page.op_count];
    const bool is_dry = GIVEN(copy->cli, dry_run);
    struct varve_attributes attributes = item->attributes;
    /* As with files, a copy gets a new modification time. So does a move that may replace a value:
     * with an older time, If-Modified-Since would tell caches that nothing has changed. */
    if (!copy->is_move || GIVEN(copy->cli, overwrite))
        attributes.modified_at_ms = 0;

    /* A copy cannot lose a write to its source, so it does not check that, and may cross slots. */
    size_t count = 0;
    if (copy->is_move)
        ops[count++] =
            (struct varve_client_op){VARVE_CLIENT_CHECK, item->key, .revision = item->revision};
    /* A dry run always names the destination, so that a wrong slot or token is refused. */
    if (is_dry || !GIVEN(copy->cli, overwrite))
        ops[count++] = (struct varve_client_op){VARVE_CLIENT_CHECK, new_key, .revision = 0};
    if (!is_dry && copy->is_move)
        ops[count++] = (struct varve_client_op){VARVE_CLIENT_DELETE, item->key};
    if (!is_dry)
        ops[count++] = (struct varve_client_op){VARVE_CLIENT_PUT, new_key, item->value,
                                                .attributes = attributes};
    copy->page.op_count += count;
    copy->bulk.ops_per_key = count;

    /* Dividing such a batch among groups could commit the delete without the put. */
    if (copy->is_move && slot_of_key(item->key) != slot_of_key(new_key))
        copy->bulk.must_not_divide = true;
}

static bool page_is_full(const struct key_copy *copy)
{
    return copy->page.key_count == page_keys(copy) || copy->page.last.size > 0;
}

/* Copies an item into the page, which must not be full. */
static enum varve_status add_item(struct key_copy *copy, const struct varve_client_item *item)
{
    struct copy_page *page = &copy->page;
    if (!slice_begins(item->key, copy->from)) /* the server has sent a key that was not asked for */
        return status_raise(VARVE_CORRUPT);
    const struct varve_slice suffix = slice_skip(item->key, copy->from.size);
    key_bound_after(&copy->next, item->key);
    copy->read++;

    const size_t new_key_size = copy->to.size + suffix.size;
    const size_t size = item->key.size + new_key_size + item->value.size;
    const size_t room = PAGE_BYTES - page->bytes.size;
    struct buf *bytes = size <= room ? &page->bytes : &page->last;
    RETURN_UNLESS_OK(buf_reserve(bytes, max_u64(size, room)));
    struct varve_client_item saved = *item;
    saved.key.data = bytes->data + bytes->size;
    const struct varve_slice new_key =
        varve_slice_of(saved.key.data + item->key.size, new_key_size);
    saved.value.data = new_key.data + new_key.size;

    RETURN_UNLESS_OK(buf_append_slice(bytes, item->key));
    RETURN_UNLESS_OK(buf_append_slice(bytes, copy->to));
    RETURN_UNLESS_OK(buf_append_slice(bytes, suffix));
    RETURN_UNLESS_OK(buf_append_slice(bytes, item->value));
    page->key_count++;

    if (GIVEN(copy->cli, dry_run) && copy->read <= SHOWN_KEYS) {
        char old_name[ESCAPE_SHORT_BYTES], new_name[ESCAPE_SHORT_BYTES];
        progress_clear_line();
        fprintf(stderr, "  %s -> %s\n", escape_short(item->key, old_name),
                escape_short(new_key, new_name));
    }
    if (new_key.size > VARVE_KEY_BYTES_MAX)
        report_skipped(copy, item->key, "skipped: its new name would be too long");
    else
        add_ops(copy, &saved, new_key);
    return VARVE_OK;
}

/* Adds an item of a scan to the page, and ends the scan if that fills the page. */
static enum varve_status add_scanned_item(void *context, const struct varve_client_item *item)
{
    RETURN_UNLESS_OK(add_item(context, item));
    return page_is_full(context) ? VARVE_END : VARVE_OK;
}

static void clear_page(struct copy_page *page)
{
    buf_clear(&page->bytes);
    buf_clear(&page->last);
    page->op_count = page->key_count = 0;
}

static enum cli_exit write_page(struct key_copy *copy)
{
    const enum cli_exit result = cli_write_bulk(&copy->bulk, copy->page.ops, copy->page.op_count);
    if (result == CLI_REFUSED && strcmp(store_failure(copy->cli->store)->code, "cross_slot") == 0)
        cli_note("a key cannot move between slots: keep its {tag}, or use cp and then del");
    return result;
}

static enum cli_exit copy_key(struct key_copy *copy)
{
    /* Unlike a plain get, one in a batch returns the expiry. */
    struct cli *cli = copy->cli;
    struct varve_client_op get = {VARVE_CLIENT_GET, copy->from};
    enum varve_status status = STORE_CALL(cli->store, batch, &get, 1, cli_sync(cli), NULL);
    if (status != VARVE_OK)
        return cli_fail_store(cli, status, &copy->from);
    if (get.revision == 0)
        return cli_fail_key(CLI_ABSENT, copy->from,
                            "there is no such key; for the keys that begin with it, add --prefix");

    status = add_item(
        copy, &(struct varve_client_item){get.key, get.value, get.revision, get.attributes});
    if (status != VARVE_OK)
        return cli_fail(CLI_OTHER, "out of memory");
    return write_page(copy);
}

static enum cli_exit copy_pages(struct key_copy *copy, struct progress *progress)
{
    struct cli *cli = copy->cli;
    for (;;) {
        const struct key_bound start = copy->next;
        const struct varve_client_range range = {.prefix = copy->from,
                                                 .start = key_bound_slice(&start),
                                                 .limit = page_keys(copy),
                                                 .keys_only = GIVEN(cli, dry_run),
                                                 .paged = true};
        clear_page(&copy->page);
        const enum varve_status status =
            STORE_CALL(cli->store, range, &range, add_scanned_item, copy, NULL);
        if (status != VARVE_OK && status != VARVE_END)
            return cli_fail_store(cli, status, NULL);

        const enum cli_exit result = write_page(copy);
        progress_set(progress, copy->read);
        const bool may_have_more =
            page_is_full(copy) && slice_begins(key_bound_slice(&copy->next), copy->from);
        if (result != CLI_OK || !may_have_more)
            return result;
    }
}

/* Appends an item to the file `context`: its struct, whose pointers are of no use there, and then
 * its key and its value. */
static enum varve_status save_item(void *context, const struct varve_client_item *item)
{
    FILE *file = context;
    if (cli_interrupted)
        return VARVE_CANCELLED;
    const bool is_saved =
        fwrite(item, sizeof *item, 1, file) == 1 &&
        fwrite(item->key.data, item->key.size, 1, file) == 1 &&
        (item->value.size == 0 || fwrite(item->value.data, item->value.size, 1, file) == 1);
    return is_saved ? VARVE_OK : status_of_errno(errno);
}

/* Reads the next item that save_item has written, by way of `bytes`, and adds it to the page.
 * Returns VARVE_END at the end of the file. */
static enum varve_status add_saved_item(struct key_copy *copy, FILE *file, struct buf *bytes)
{
    struct varve_client_item item;
    if (fread(&item, sizeof item, 1, file) != 1)
        return ferror(file) != 0 ? status_of_errno(errno) : VARVE_END;
    RETURN_UNLESS_OK(buf_reserve(bytes, item.key.size + item.value.size));
    if (fread(bytes->data, item.key.size + item.value.size, 1, file) != 1)
        return status_of_errno(ferror(file) != 0 ? errno : EIO);
    item.key.data = bytes->data;
    item.value.data = bytes->data + item.key.size;
    return add_item(copy, &item);
}

static enum cli_exit fail_temporary_file(enum varve_status status)
{
    return cli_fail(CLI_OTHER,
                    "cannot use a temporary file in %s: %s; set TMPDIR to use another directory",
                    scratch_folder(), status_reason(status));
}

/* Saves one snapshot of the prefix, or one of each group, in the empty `file`, and only then writes
 * the copies. Writing in between would hold up the stream, which the server would then cut off. */
static enum cli_exit copy_through_file(struct key_copy *copy, FILE *file, struct progress *progress)
{
    const struct varve_client_range range = {.prefix = copy->from};
    enum varve_status status = STORE_CALL(copy->cli->store, range, &range, save_item, file, NULL);
    if (cli_interrupted)
        return CLI_INTERRUPTED;
    if (ferror(file) != 0)
        return fail_temporary_file(status);
    if (status != VARVE_OK)
        return cli_fail_store(copy->cli, status, NULL);
    if (fseeko(file, 0, SEEK_SET) != 0) /* it also writes what is still buffered */
        return fail_temporary_file(status_of_errno(errno));

    struct buf bytes = {0};
    enum cli_exit result = CLI_OK;
    while (result == CLI_OK && feof(file) == 0) {
        clear_page(&copy->page);
        do
            status = add_saved_item(copy, file, &bytes);
        while (status == VARVE_OK && !page_is_full(copy));
        result = status == VARVE_OK || status == VARVE_END ? write_page(copy)
                                                           : fail_temporary_file(status);
        progress_set(progress, copy->read);
    }
    buf_deinit(&bytes);
    return result;
}

static enum cli_exit copy_snapshot(struct key_copy *copy, struct progress *progress)
{
    FILE *file = scratch_file_open();
    if (file == NULL)
        return fail_temporary_file(status_of_errno(errno));
    char buffer[FILE_BUFFER_BYTES];
    setvbuf(file, buffer, _IOFBF, sizeof buffer);
    const enum cli_exit result = copy_through_file(copy, file, progress);
    (void)fclose(file); /* its content is no longer needed */
    return result;
}

static enum cli_exit copy_prefix(struct key_copy *copy)
{
    struct cli *cli = copy->cli;
    struct progress progress;
    cli_warn_of_wildcard(cli, copy->from);
    progress_begin(&progress, "keys", /* has_output */ false, /* total */ 0);
    /* A move needs no snapshot, because it checks the revision of each key when it writes. */
    const bool needs_snapshot = !copy->is_move && !GIVEN(cli, dry_run);
    store_set_keeps_base64(cli->store, true); /* values are only passed on */
    const enum cli_exit result =
        needs_snapshot ? copy_snapshot(copy, &progress) : copy_pages(copy, &progress);
    store_set_keeps_base64(cli->store, false);
    progress_end(&progress);

    /* A mistyped prefix must not pass for a copy. A move that is repeated finds no keys either. */
    if (result == CLI_OK && copy->read == 0 && !copy->is_move)
        return cli_fail_key(CLI_ABSENT, copy->from, "no key has this prefix");
    if (result != CLI_OK || !copy->is_move || copy->skipped > 0 || GIVEN(cli, dry_run))
        return result;

    /* Success must mean that the source is empty, but others may have written behind the scan. */
    const long key_size = cli_first_key_size(cli, copy->from);
    if (key_size < 0)
        return cli_fail_store(cli, store_failure(cli->store)->status, NULL);
    if (key_size > 0)
        return cli_fail_key(CLI_CONDITION, copy->from,
                            "keys were created here during the move; run the command again");
    return CLI_OK;
}

/* Prints how many keys were written or skipped, also after a failure. Returns `result`, or
 * CLI_OTHER if only the printing has failed. */
static enum cli_exit print_summary(const struct key_copy *copy, enum cli_exit result)
{
    const bool is_dry = GIVEN(copy->cli, dry_run);
    const uint64_t written = copy->bulk.written + copy->would_replace;
    if (GIVEN(copy->cli, json)) {
        const enum varve_status status = output_tree(
            json_pack("{s:o, s:o, s:b, s:b}", "written", tree_uint(written), "skipped",
                      tree_uint(copy->skipped), "complete", result == CLI_OK, "dry_run", is_dry));
        return result != CLI_OK ? result : output_exit_status(status);
    }
    if (!GIVEN(copy->cli, prefix) && !is_dry) /* like put, it is silent about a single key */
        return result;

    fprintf(stderr, "%" PRIu64 " key%s %s%s", written, plural_s(written), is_dry ? "would be " : "",
            copy->is_move ? "moved" : "copied");
    if (result == CLI_UNKNOWN)
        fprintf(stderr, ", and perhaps more");
    if (copy->would_replace > 0)
        fprintf(stderr, ", replacing %" PRIu64, copy->would_replace);
    if (copy->skipped > 0)
        fprintf(stderr, ", %" PRIu64 " skipped", copy->skipped);
    fputc('\n', stderr);
    return result;
}

static enum cli_exit copy_or_move(struct cli *cli, char **operands, bool is_move)
{
    const bool is_prefix = GIVEN(cli, prefix);
    struct varve_slice from = {0}, to = {0};
    if (!cli_read_key(cli, operands[0], &from) || !cli_read_key(cli, operands[1], &to))
        return CLI_USAGE;
    if (varve_slice_compare(from, to) == 0)
        return cli_fail(CLI_USAGE, "the source and the destination are the same");
    /* A new key could otherwise be taken for a source, by this run or by a repeated one. */
    if (is_prefix && (slice_begins(from, to) || slice_begins(to, from)))
        return cli_fail(CLI_USAGE, "the prefixes overlap; go through a third prefix, in two steps");

    struct key_copy copy = {
        .cli = cli,
        .is_move = is_move,
        .from = from,
        .to = to,
        .bulk = {.cli = cli, .on_skipped = on_skipped, .context = &copy},
    };
    enum cli_exit result = is_prefix ? copy_prefix(&copy) : copy_key(&copy);
    buf_deinit(&copy.page.bytes);
    buf_deinit(&copy.page.last);
    if (result == CLI_OK && copy.skipped > 0)
        result = CLI_CONDITION;
    return print_summary(&copy, result);
}

static enum cli_exit run_cp(struct cli *cli, int count, char **operands)
{
    return copy_or_move(cli, operands, /* is_move */ false);
}

static enum cli_exit run_mv(struct cli *cli, int count, char **operands)
{
    return copy_or_move(cli, operands, /* is_move */ true);
}

const struct cli_command command_cp = {
    .name = "cp",
    .operands = "[--prefix] KEY NEW_KEY",
    .summary = "copy a key, or all keys with a prefix",
    .options = WITH(prefix) | WITH(overwrite) | WITH(dry_run) | WITH(no_sync),
    .operands_min = 2,
    .operands_max = 2,
    .takes_prefixes = true,
    .destroys_data = true,
    .needs = NEEDS_STORE,
    .run = run_cp,
};

const struct cli_command command_mv = {
    .name = "mv",
    .operands = "[--prefix] KEY NEW_KEY",
    .summary = "rename a key, or all keys with a prefix",
    .options = WITH(prefix) | WITH(overwrite) | WITH(dry_run) | WITH(no_sync),
    .operands_min = 2,
    .operands_max = 2,
    .takes_prefixes = true,
    .destroys_data = true,
    .needs = NEEDS_STORE,
    .run = run_mv,
};
