/*
 * varve backup undo: restores a backup into a temporary store, compares one prefix of it with the
 * server, and writes keys back. Each write checks the revision that the comparison has seen, so
 * whatever somebody writes meanwhile stays, however long the user takes to answer.
 */
#include <errno.h>
#include <stdlib.h>
#include <unistd.h>

#include <varve/iterator.h>

#include "base/escape.h"
#include "base/minmax.h"
#include "base/slice.h"
#include "format/replica.h"
#include "os/env.h"
#include "programs/cli/backup/subcommands.h"
#include "programs/cli/backup/undo_source.h"
#include "programs/cli/output.h"
#include "programs/common/scratch.h"

#define EXAMPLES 3u
#define BATCH_KEYS 500u
#define BATCH_BYTES ((size_t)1 << 20)
#define EXPIRY_SLACK_MS 1000u /* each store converts an expiry with its own clock offset */

enum difference { MISSING, CHANGED, NEW, DIFFERENCE_COUNT };

/* A record of the plan. The key follows it. */
struct planned {
    uint64_t revision; /* that the server must still have; 0: the key must be absent */
    uint64_t key_size;
};

struct undo {
    struct cli *cli;
    struct varve_client_range range;
    struct undo_source source;
    struct progress progress;

    struct varve_iterator *old;   /* over the prefix in the temporary store */
    enum varve_status old_status; /* of its last move; VARVE_END: it has no more keys */
    struct {
        uint64_t count;
        char examples[EXAMPLES][ESCAPE_SHORT_BYTES];
    } found[DIFFERENCE_COUNT];

    FILE *plan; /* the keys to write, in a file because there may be more than fit in memory */
    uint64_t planned_count, expired_count;
    struct cli_bulk bulk;
};

static enum cli_exit fail_scratch(enum varve_status status)
{
    return cli_fail(CLI_OTHER, "the temporary files cannot be used: %s", status_reason(status));
}

/* Comparing */

static void difference_note(struct undo *undo, enum difference kind, struct varve_slice key,
                            uint64_t revision)
{
    if (undo->found[kind].count < EXAMPLES)
        (void)escape_short(key, undo->found[kind].examples[undo->found[kind].count]);
    undo->found[kind].count++;

    /* `compare` checks the file for errors. */
    if (kind == MISSING || (kind == CHANGED && GIVEN(undo->cli, overwrite))) {
        fwrite(&(struct planned){revision, key.size}, sizeof(struct planned), 1, undo->plan);
        fwrite(key.data, key.size, 1, undo->plan);
        undo->planned_count++;
    }
}

/* Notes the old keys before `key`, or with NULL all the rest, as missing. Returns whether the
 * iterator is then at `key`. */
static bool old_advance(struct undo *undo, const struct varve_slice *key)
{
    while (undo->old_status == VARVE_OK && !cli_interrupted) {
        const int order =
            key != NULL ? varve_slice_compare(varve_iterator_key(undo->old), *key) : -1;
        if (order >= 0)
            return order == 0;
        difference_note(undo, MISSING, varve_iterator_key(undo->old), 0);
        progress_set(&undo->progress, undo->progress.done + 1);
        undo->old_status = varve_iterator_next(undo->old);
    }
    return false;
}

static bool has_changed(const struct varve_iterator *old, const struct varve_client_item *item)
{
    const uint64_t old_ms = varve_iterator_attributes(old).expires_at_ms;
    const uint64_t new_ms = item->attributes.expires_at_ms;
    return varve_slice_compare(varve_iterator_value(old), item->value) != 0 ||
           max_u64(old_ms, new_ms) - min_u64(old_ms, new_ms) > EXPIRY_SLACK_MS;
}

static enum varve_status item_compare(void *context, const struct varve_client_item *item)
{
    struct undo *undo = context;
    if (old_advance(undo, &item->key)) {
        if (has_changed(undo->old, item))
            difference_note(undo, CHANGED, item->key, item->revision);
        undo->old_status = varve_iterator_next(undo->old);
    } else {
        difference_note(undo, NEW, item->key, item->revision);
    }
    progress_set(&undo->progress, undo->progress.done + 1);
    return cli_interrupted || status_failed(undo->old_status) ? VARVE_CANCELLED : VARVE_OK;
}

/* Walks over the old keys and the server's side by side, and writes the plan. */
static enum cli_exit compare(struct undo *undo)
{
    undo->old_status = varve_iterator_seek_first(undo->old);
    progress_begin(&undo->progress, "keys compared", false, 0);
    const enum varve_status status =
        varve_client_range(undo->cli->store->client, &undo->range, item_compare, undo, NULL);
    if (status == VARVE_OK)
        (void)old_advance(undo, NULL);
    progress_end(&undo->progress);

    if (cli_interrupted)
        return CLI_INTERRUPTED;
    if (status_failed(undo->old_status))
        return fail_scratch(undo->old_status);
    if (status != VARVE_OK)
        return cli_fail_store(undo->cli, status, NULL);
    if (fseek(undo->plan, 0, SEEK_SET) != 0 || ferror(undo->plan))
        return fail_scratch(status_of_errno(errno));
    return CLI_OK;
}

/* Shows the differences, and asks whether to continue. */
static enum cli_exit confirm(const struct undo *undo)
{
    const char *const labels[] = {[MISSING] = "missing, to be restored",
                                  [CHANGED] = GIVEN(undo->cli, overwrite)
                                                  ? "changed, to be overwritten"
                                                  : "changed, left alone without --overwrite",
                                  [NEW] = "new, left alone"};
    for (size_t kind = 0; kind < DIFFERENCE_COUNT; kind++) {
        fprintf(stderr, "%" PRIu64 " %s\n", undo->found[kind].count, labels[kind]);
        for (size_t i = 0; i < undo->found[kind].count && i <= EXAMPLES; i++)
            fprintf(stderr, "  %s\n", i < EXAMPLES ? undo->found[kind].examples[i] : "...");
    }

    if (undo->planned_count == 0 || GIVEN(undo->cli, yes))
        return CLI_OK;
    if (isatty(STDIN_FILENO) != 1)
        return cli_fail(CLI_USAGE, "nothing was written: add --yes to restore them");
    return cli_confirm("Restore them?") ? CLI_OK : cli_fail(CLI_USAGE, "nothing was written");
}

/* Writing */

struct batch {
    struct varve_client_op ops[2 * BATCH_KEYS]; /* a check and a put for each key */
    struct buf copies[BATCH_KEYS];              /* its key and its value */
    size_t count, bytes;
};

/* Adds the next key of the plan, unless it has expired since the comparison. */
static enum varve_status batch_add(struct undo *undo, struct batch *batch)
{
    uint8_t bytes[VARVE_KEY_BYTES_MAX];
    struct planned planned;
    if (fread(&planned, sizeof planned, 1, undo->plan) != 1 || planned.key_size > sizeof bytes ||
        fread(bytes, planned.key_size, 1, undo->plan) != 1)
        return status_of_errno(errno);

    struct varve_slice key = varve_slice_of(bytes, planned.key_size);
    enum varve_status status = varve_iterator_seek(undo->old, key);
    if (status_failed(status))
        return status;
    const bool is_found =
        status == VARVE_OK && varve_slice_compare(varve_iterator_key(undo->old), key) == 0;
    const uint64_t expiry_ms = is_found ? varve_iterator_attributes(undo->old).expires_at_ms : 0;
    if (!is_found || (expiry_ms != 0 && expiry_ms <= env_wall_ms(env_posix()))) {
        undo->expired_count++;
        return VARVE_OK;
    }

    struct varve_client_op *ops = &batch->ops[2 * batch->count];
    struct buf *copy = &batch->copies[batch->count++];
    if (buf_assign(copy, key) != VARVE_OK ||
        buf_append_slice(copy, varve_iterator_value(undo->old)) != VARVE_OK)
        return VARVE_NO_MEMORY;
    key.data = copy->data;
    ops[0] = (struct varve_client_op){VARVE_CLIENT_CHECK, key, .revision = planned.revision};
    ops[1] = (struct varve_client_op){VARVE_CLIENT_PUT, key, slice_skip(buf_slice(copy), key.size),
                                      .attributes = varve_iterator_attributes(undo->old)};
    batch->bytes += copy->size;
    return VARVE_OK;
}

static enum cli_exit plan_apply(struct undo *undo)
{
    enum cli_exit result = CLI_OK;
    progress_begin(&undo->progress, "keys written", false, undo->planned_count);
    for (uint64_t done = 0; result == CLI_OK && done < undo->planned_count;) {
        struct batch batch = {0};
        enum varve_status status = VARVE_OK;
        for (; status == VARVE_OK && done < undo->planned_count && batch.count < BATCH_KEYS &&
               batch.bytes < BATCH_BYTES;
             done++)
            status = batch_add(undo, &batch);

        result = status == VARVE_OK ? cli_write_bulk(&undo->bulk, batch.ops, 2 * batch.count)
                                    : fail_scratch(status);
        for (size_t i = 0; i < batch.count; i++)
            buf_deinit(&batch.copies[i]);
        progress_set(&undo->progress, done);
    }
    progress_end(&undo->progress);
    return result;
}

static enum varve_status summary_print(const struct undo *undo, bool is_complete)
{
    if (!GIVEN(undo->cli, json))
        return output_format("%s%" PRIu64 " restored; skipped: %" PRIu64
                             " written meanwhile, %" PRIu64 " expired meanwhile\n",
                             is_complete ? "" : "not finished: ", undo->bulk.written,
                             undo->bulk.kept, undo->expired_count);

    json_t *tree = json_pack("{s:s, s:b}", "until", undo->source.until, "complete", is_complete);
    tree_set(&tree, "missing", tree_uint(undo->found[MISSING].count));
    tree_set(&tree, "changed", tree_uint(undo->found[CHANGED].count));
    tree_set(&tree, "new", tree_uint(undo->found[NEW].count));
    tree_set(&tree, "written", tree_uint(undo->bulk.written));
    tree_set(&tree, "kept", tree_uint(undo->bulk.kept));
    tree_set(&tree, "expired", tree_uint(undo->expired_count));
    return output_tree(tree);
}

/* Creates a file without a name, beside the temporary store. NULL: errno says why. */
static FILE *plan_open(const char *store_path)
{
    char path[FILENAME_BYTES_MAX + sizeof "/plan"];
    snprintf(path, sizeof path, "%s/plan", store_path);
    FILE *file = fopen(path, "w+xe");
    if (file != NULL && unlink(path) != 0) {
        (void)fclose(file);
        return NULL;
    }
    return file;
}

/* Does all the work that needs the temporary store. */
static enum cli_exit undo_from(struct undo *undo, const char *path)
{
    struct varve_db *db = NULL;
    struct varve_error error = {0};
    if (varve_open(path, NULL, &db, &error) != VARVE_OK)
        return cli_fail_error(&error);

    /* The metadata of a store is its map of slots. */
    if (varve_metadata_revision(db) != 0)
        (void)cli_fail(CLI_OK, "warning: this backup holds only one group of a sharded store; run "
                               "undo for the backup of each group, with --group");

    uint8_t end[VARVE_KEY_BYTES_MAX];
    const struct varve_iterator_options options = {.start = undo->range.prefix,
                                                   .end = slice_prefix_end(undo->range.prefix, end),
                                                   .fill_cache = true};
    undo->plan = plan_open(path);
    const enum varve_status status =
        undo->plan != NULL ? varve_iterator_new(db, &options, &undo->old) : status_of_errno(errno);

    enum cli_exit result = status == VARVE_OK ? compare(undo) : fail_scratch(status);
    if (result == CLI_OK)
        result = confirm(undo);
    if (result == CLI_OK) {
        result = plan_apply(undo);
        if (summary_print(undo, result == CLI_OK) != VARVE_OK && result == CLI_OK)
            result = CLI_OTHER;
    }

    /* Both are about to be removed, so a failure to close them loses nothing. */
    if (undo->plan != NULL)
        (void)fclose(undo->plan);
    varve_iterator_free(undo->old);
    (void)!varve_close(db);
    return result;
}

enum cli_exit cli_backup_undo(struct cli *cli, const char *address, char *prefix)
{
    struct undo undo = {.cli = cli, .range.paged = true, .bulk.cli = cli};
    if (cli->store->client == NULL || cli->in_shell)
        return cli_fail(CLI_USAGE,
                        "varve backup undo needs a server, and does not run in the shell");
    enum cli_exit result = cli_read_range(cli, 1, &prefix, &undo.range);
    if (result != CLI_OK)
        return result;
    if (undo.range.prefix.size > VARVE_KEY_BYTES_MAX)
        return cli_fail(CLI_USAGE, "no key is longer than %u bytes", (unsigned)VARVE_KEY_BYTES_MAX);

    undo.source = (struct undo_source){.cli = cli,
                                       .address = address,
                                       .prefix = undo.range.prefix,
                                       .stop_requested = cli_defer_stop()};
    struct scratch scratch;
    struct varve_error error = {0};
    if (scratch_create(&scratch, "undo", &error) != VARVE_OK)
        return cli_fail_error(&error);
    result = undo_source_restore(&undo.source, scratch.path);
    if (result == CLI_OK)
        result = undo_from(&undo, scratch.path);

    if (scratch_remove(&scratch, &error) != VARVE_OK)
        result = cli_fail(result == CLI_OK ? CLI_OTHER : result, "%s: %s", error.path, error.text);
    return cli_interrupted && result != CLI_OK && result != CLI_UNKNOWN ? CLI_INTERRUPTED : result;
}
