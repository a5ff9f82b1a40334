/*
 * varve backup versions: lists the values that one key has had, from the bases and changes in a
 * bucket. It walks over the changes as a restore does. A base is large, so it is downloaded only if
 * the changes do not tell the key's value: at the beginning, and after a gap.
 */
#include <string.h>

#include "base/escape.h"
#include "client/item.h"
#include "engine/db.h"
#include "offsite/storage/utc.h"
#include "offsite/until.h"
#include "programs/cli/backup/subcommands.h"
#include "programs/cli/output.h"
#include "programs/common/bucket_restore.h"
#include "programs/common/scratch.h"

#define ROW_FORMAT "%-24s  %16s  %-12s  "
#define NUMBER_BYTES 24u

enum row_kind {
    ROW_UNKNOWN,
    ROW_PUT,
    ROW_DELETE,
    ROW_DELETE_RANGE,
    ROW_ABSENT, /* the key does not exist, and no change says why */
    ROW_GAP,
};

static const char *const kind_names[] = {[ROW_PUT] = "put",
                                         [ROW_DELETE] = "delete",
                                         [ROW_DELETE_RANGE] = "delete_range",
                                         [ROW_ABSENT] = "absent",
                                         [ROW_GAP] = "gap"};

/* One row of the list. */
struct row {
    enum row_kind kind;
    uint64_t revision, time_ms;
    struct buf value;                   /* of a put */
    struct varve_attributes attributes; /* of a put */
    uint64_t end_revision, end_ms;      /* of a gap */
};

struct lister {
    struct cli *cli;
    struct varve_slice key;
    struct bucket_restore source; /* its limit is the moment of --since */
    struct varve_error error;
    bool has_damage;

    uint64_t first_listed; /* commits from this revision on come after the moment */
    uint64_t revision;     /* of the last commit that was read */
    size_t base;           /* index of the base that tells the value, while that is unknown */
    struct row current;
    bool is_printed;            /* `current` has its row */
    enum row_kind printed_kind; /* of the last row that is no gap */
    uint64_t printed_revision;  /* of that row */
};

/* Printing */

static enum varve_status row_print_json(const struct lister *lister, const struct row *row)
{
    struct buf line = {0};
    struct item_writer writer;
    writer_init(&writer, &line);
    writer_object_begin(&writer);
    writer_member_text(&writer, "op", kind_names[row->kind]);
    item_write_key(&writer, "key", lister->key);
    writer_member_uint(&writer, "revision", row->revision);
    writer_member_uint(&writer, "time_ms", row->time_ms);
    if (row->kind == ROW_PUT) {
        writer_name(&writer, "value");
        writer_base64(&writer, buf_slice(&row->value));
        writer_member_text(&writer, "encoding", "base64");
        writer_attributes(&writer, &row->attributes);
    } else if (row->kind == ROW_GAP) {
        writer_member_uint(&writer, "end_revision", row->end_revision);
        writer_member_uint(&writer, "end_time_ms", row->end_ms);
    }
    writer_object_end(&writer);

    enum varve_status status = writer_status(&writer);
    if (status == VARVE_OK)
        status = output_json(buf_slice(&line));
    buf_deinit(&line);
    return status;
}

static enum varve_status row_print_text(const struct row *row)
{
    char time[UTC_TEXT_BYTES], revision[NUMBER_BYTES], value[ESCAPE_SHORT_BYTES];
    snprintf(revision, sizeof revision, "%" PRIu64, row->revision);
    RETURN_UNLESS_OK(
        output_format(ROW_FORMAT, utc_format(row->time_ms, time), revision, kind_names[row->kind]));
    if (row->kind == ROW_GAP)
        return output_format("changes are missing up to revision %" PRIu64 " (%s)",
                             row->end_revision, utc_format(row->end_ms, time));
    if (row->kind != ROW_PUT)
        return output_text("-");

    RETURN_UNLESS_OK(output_text(escape_short(buf_slice(&row->value), value)));
    if (row->attributes.expires_at_ms == 0)
        return VARVE_OK;
    return output_format("  (expires %s)", utc_format(row->attributes.expires_at_ms, time));
}

static enum varve_status row_print(struct lister *lister, const struct row *row)
{
    enum varve_status status =
        GIVEN(lister->cli, json) ? row_print_json(lister, row) : row_print_text(row);
    if (status == VARVE_OK)
        status = output_text("\n");
    if (status == VARVE_NO_MEMORY)
        return error_no_memory(&lister->error);
    return status; /* output_end reports any other failure */
}

/* Prints the key's present value, unless that is unknown or no news. */
static enum varve_status current_print(struct lister *lister)
{
    struct row *current = &lister->current;
    if (lister->is_printed || current->kind == ROW_UNKNOWN)
        return VARVE_OK;
    lister->is_printed = true;

    /* Expiry is no commit, so the last change before the moment may be a put that was over. */
    const uint64_t moment_ms = lister->source.request.until_ms;
    const uint64_t expiry_ms = current->attributes.expires_at_ms;
    if (current->kind == ROW_PUT && current->revision < lister->first_listed &&
        moment_ms != RESTORE_NO_LIMIT && expiry_ms != 0 && expiry_ms <= moment_ms) {
        current->kind = ROW_ABSENT;
        current->time_ms = expiry_ms;
    }

    /* A range deletion may find the key gone already, and a gap may have left it as it was. */
    const bool was_put = lister->printed_kind == ROW_PUT;
    const bool is_same = current->kind == ROW_PUT
                             ? was_put && current->revision == lister->printed_revision
                             : !was_put && lister->printed_kind != ROW_UNKNOWN;
    lister->printed_kind = current->kind;
    lister->printed_revision = current->revision;
    return is_same ? VARVE_OK : row_print(lister, current);
}

/* Reading a base */

/* The real environment, but its wall clock stands still. */
struct stopped_clock {
    struct env env; /* first, so that stopped_wall_ms finds the rest */
    struct env_ops ops;
    uint64_t time_ms;
};

static uint64_t stopped_wall_ms(struct env *env)
{
    return ((const struct stopped_clock *)env)->time_ms;
}

static void stopped_clock_init(struct stopped_clock *clock, uint64_t time_ms)
{
    *clock = (struct stopped_clock){{&clock->ops}, *env_posix()->ops, time_ms};
    clock->ops.wall_ms = stopped_wall_ms;
    clock->ops.hold_dir = NULL; /* a held directory would have the real clock */
}

/* Sets `current` from the store in `path`, which is a restore of `base`. */
static enum varve_status store_read(struct lister *lister, const struct object *base,
                                    const char *path, struct env *env)
{
    struct varve_db *db = NULL;
    RETURN_UNLESS_OK(db_open(path, NULL, env, false, &db, &lister->error));

    struct row *current = &lister->current;
    struct varve_value value = {0};
    enum varve_status status = varve_get(db, lister->key, NULL, &value);
    const bool exists = status == VARVE_OK;
    if (exists || status == VARVE_NOT_FOUND)
        status = buf_assign(&current->value, value.data);
    if (status == VARVE_OK) {
        current->kind = exists ? ROW_PUT : ROW_ABSENT;
        current->revision = exists ? value.revision : base->last;
        current->time_ms = exists ? value.attributes.modified_at_ms : base->time_ms;
        current->attributes = value.attributes;
    }
    varve_value_release(&value);
    (void)!varve_close(db); /* it is about to be removed */

    if (status != VARVE_OK)
        return error_set_path(&lister->error, status, base->name, "the key cannot be read: %s",
                              status_reason(status));
    return VARVE_OK;
}

/* Sets `current` from `base`. The clock stands at the base's time, so that a key which has expired
 * since is still there. */
static enum varve_status base_read(struct lister *lister, const struct object *base)
{
    struct stopped_clock clock;
    stopped_clock_init(&clock, base->time_ms);

    /* Offer no other base: with changes on top of an older one, keys would get new revisions. */
    const struct history only = {
        .id = base->history, .bases = base, .base_count = 1, .highest = base->last};
    const struct restore_request whole = lister->source.request;
    lister->source.request.history = &only;
    lister->source.request.until_revision = lister->source.request.until_ms = RESTORE_NO_LIMIT;
    lister->source.request.env = &clock.env;

    struct scratch scratch;
    enum varve_status status = scratch_create(&scratch, "versions", &lister->error);
    if (status == VARVE_OK) {
        status = bucket_restore_run(&lister->source, scratch.path, &lister->error);
        if (status == VARVE_OK)
            status = store_read(lister, base, scratch.path, &clock.env);
        if (scratch_remove(&scratch, &lister->error) != VARVE_OK)
            status = VARVE_IO;
    }
    lister->source.request = whole;
    return status;
}

/* Prints the value that the key has at `revision`, if the list does not have it yet. */
static enum varve_status value_print_at(struct lister *lister, uint64_t revision)
{
    const struct history *history = lister->source.request.history;
    while (lister->current.kind == ROW_UNKNOWN && lister->base < history->base_count &&
           history->bases[lister->base].last <= revision) {
        /* The restore has named a damaged base. The key has not changed up to the next one. */
        const enum varve_status status = base_read(lister, &history->bases[lister->base++]);
        if (status == VARVE_CORRUPT)
            lister->has_damage = true;
        else if (status != VARVE_OK)
            return status;
    }
    return current_print(lister);
}

/* Reading changes */

static bool change_has_key(const struct varve_client_change *change, struct varve_slice key)
{
    const int order = varve_slice_compare(change->item.key, key);
    if (change->kind != VARVE_CLIENT_CHANGE_DELETE_RANGE)
        return order == 0;
    return order <= 0 && (change->end.size == 0 || varve_slice_compare(key, change->end) < 0);
}

/* Makes `change` the key's present value. */
static enum varve_status current_set(struct lister *lister,
                                     const struct varve_client_change *change)
{
    struct row *current = &lister->current;
    const uint64_t revision = change->item.revision;

    /* Only the last change of a commit is ever visible, so a row waits for the next commit. */
    const bool is_same_commit = current->kind != ROW_UNKNOWN && current->revision == revision;
    if (revision >= lister->first_listed && !is_same_commit)
        RETURN_UNLESS_OK(value_print_at(lister, revision - 1));

    if (buf_assign(&current->value, change->item.value) != VARVE_OK)
        return error_no_memory(&lister->error);
    if (change->kind == VARVE_CLIENT_CHANGE_PUT)
        current->kind = ROW_PUT;
    else if (change->kind == VARVE_CLIENT_CHANGE_DELETE)
        current->kind = ROW_DELETE;
    else
        current->kind = ROW_DELETE_RANGE;
    current->revision = revision;
    current->time_ms = change->time_ms;
    current->attributes = change->item.attributes;
    lister->is_printed = false;
    return VARVE_OK;
}

/* VARVE_END: listing has failed, and lister->error says why. */
static enum varve_status change_take(void *context, const struct varve_client_change *change)
{
    struct lister *lister = context;

    /* The base, or an object that overlaps this one, had the commit already. */
    if (change->item.revision <= lister->revision)
        return VARVE_OK;
    if (change_has_key(change, lister->key) && current_set(lister, change) != VARVE_OK)
        return VARVE_END;
    if (!change->more)
        lister->revision = change->item.revision;
    return VARVE_OK;
}

/* Prints a gap between two places of a chain. The key's value is unknown after it. */
static enum varve_status gap_print(struct lister *lister, const struct chain *from,
                                   const struct chain *to)
{
    const struct history *history = from->history;
    RETURN_UNLESS_OK(value_print_at(lister, from->revision));

    lister->current.kind = ROW_UNKNOWN;
    lister->is_printed = false;
    lister->first_listed = 0; /* the moment is in this gap at the latest */
    lister->revision = to->revision;
    while (lister->base < history->base_count && history->bases[lister->base].last < to->revision)
        lister->base++;

    const uint64_t idle_ms = history_idle_until(history, from->revision);
    return row_print(lister, &(struct row){.kind = ROW_GAP,
                                           .revision = from->revision,
                                           .time_ms = idle_ms != 0 ? idle_ms : from->time_ms,
                                           .end_revision = to->revision,
                                           .end_ms = to->time_ms});
}

/* Walks over the changes from the chosen base to the end of the history. */
static enum varve_status changes_list(struct lister *lister)
{
    const struct history *history = lister->source.request.history;
    struct chain chain = chain_begin(history, &history->bases[lister->base]);
    lister->revision = chain.revision;
    for (;;) {
        const struct chain before = chain;
        const struct object *changes = chain_next(&chain);
        if (changes == NULL && !chain_skip_gap(&chain))
            return value_print_at(lister, chain.revision);

        enum varve_status status = VARVE_OK;
        if (changes != NULL)
            status = catalog_get_changes(&lister->source.catalog, changes, change_take, lister,
                                         &lister->error);
        if (status == VARVE_CORRUPT) {
            (void)cli_fail_error(&lister->error);
            lister->has_damage = true;
        } else if (status != VARVE_OK) {
            return status;
        }

        /* Changes that cannot be read are a gap like those that are missing. */
        if (changes == NULL || status == VARVE_CORRUPT)
            RETURN_UNLESS_OK(gap_print(lister, &before, &chain));
    }
}

/* Chooses the base to begin with, and the first commit that gets a row of its own. */
static enum varve_status start_choose(struct lister *lister)
{
    const struct restore_request *request = &lister->source.request;
    const struct history *history = request->history;
    if (history->base_count == 0)
        return bucket_fail(&lister->source.bucket, NULL, VARVE_NOT_FOUND, &lister->error,
                           "has no base of the history " HISTORY_FORMAT, history->id);
    if (!GIVEN(lister->cli, since))
        return VARVE_OK;

    struct until until = {.time_ms = request->until_ms};
    RETURN_UNLESS_OK(until_find(request->catalog, history, &until, &lister->error));
    const size_t count = until_count_bases(&until, history, request->until_revision);
    if (count == 0) {
        char time[UTC_TEXT_BYTES];
        (void)cli_fail(CLI_OK, "the list begins with the oldest state in the bucket, of %s",
                       utc_format(history->bases[0].time_ms, time));
        return VARVE_OK;
    }
    lister->base = count - 1;
    lister->first_listed =
        request->until_revision != RESTORE_NO_LIMIT ? request->until_revision + 1 : until.late;
    return VARVE_OK;
}

static enum cli_exit list(struct lister *lister)
{
    enum varve_status status = bucket_restore_open(&lister->source, &lister->error);
    if (status == VARVE_END) /* the user has been told */
        return CLI_USAGE;
    if (status == VARVE_OK)
        status = start_choose(lister);
    if (status == VARVE_OK && output_is_terminal() && !GIVEN(lister->cli, json))
        status = output_format(ROW_FORMAT "VALUE\n", "TIME", "REVISION", "CHANGE");
    if (status == VARVE_OK)
        status = changes_list(lister);

    if (output_has_failed())
        return CLI_OTHER;
    if (status != VARVE_OK)
        return cli_interrupted ? CLI_INTERRUPTED : cli_fail_error(&lister->error);

    /* The server may have later changes, so say how far the list goes. */
    char time[UTC_TEXT_BYTES];
    const struct history *history = lister->source.request.history;
    const enum cli_exit result = output_end(lister->has_damage ? CLI_OTHER : CLI_OK);
    if (result == CLI_PIPE_CLOSED)
        return result;
    return cli_fail(result, "the bucket%s ends at revision %" PRIu64 " (%s)",
                    lister->has_damage ? " is damaged, so the list is incomplete. It" : "",
                    history->highest, utc_format(history_end_ms(history), time));
}

enum cli_exit cli_backup_versions(struct cli *cli, const char *address, char *key)
{
    if (cli->in_shell)
        return cli_fail(CLI_USAGE, "varve backup versions does not run in the shell");
    struct lister lister = {.cli = cli,
                            .source = {.program = "varve",
                                       .address = address,
                                       .key_file = TEXT_OF(cli, key_file),
                                       .until = TEXT_OF(cli, since),
                                       .until_option = "--since",
                                       .history = TEXT_OF(cli, history),
                                       .stop_requested = cli_defer_stop()}};
    enum cli_exit result = cli_read_key(cli, key, &lister.key);
    if (result == CLI_OK && (lister.key.size == 0 || lister.key.size > VARVE_KEY_BYTES_MAX))
        result = cli_fail(CLI_USAGE, "a key has 1 to %u bytes", (unsigned)VARVE_KEY_BYTES_MAX);
    if (result == CLI_OK)
        result = list(&lister);

    bucket_restore_close(&lister.source);
    buf_deinit(&lister.current.value);
    return result;
}
