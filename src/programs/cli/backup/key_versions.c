/*
 * varve backup versions: lists the values that one key has had, from the bases and changes in a
 * bucket. It walks over the changes as a restore does. A base is a full backup, and large. So it is
 * read only if the changes do not tell the key's value: at the beginning, and after a gap. Even
 * then, only the tables that may have the key are downloaded.
 *
 * The folder of a group also has what a move writes while the key is another group's: its copies
 * before a handover, and its deletion after one. Those changes are followed, but get no rows.
 */
#include <stdlib.h>
#include <string.h>

#include "base/text/log_escape.h"
#include "client/items/item_json.h"
#include "client/shard_groups.h"
#include "offsite/recovery_target.h"
#include "offsite/storage/prefetch.h"
#include "os/utc.h"
#include "programs/cli/backup/subcommands.h"
#include "programs/cli/output.h"
#include "programs/common/bucket_restore.h"
#include "programs/common/key_successor.h"
#include "programs/common/scratch_dir.h"

#define ROW_FORMAT "%-24s  %16s  %-12s  "
#define NUMBER_BYTES 24u

enum row_kind {
    ROW_UNKNOWN, /* neither a change nor a base has told the value yet */
    ROW_PUT,
    ROW_DELETE,
    ROW_DELETE_RANGE,
    ROW_ABSENT, /* the key does not exist, and no change says why */
    ROW_GAP,    /* the bucket lacks the changes of a period */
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
    struct bucket_restore source;        /* its limit is the moment of --since */
    const struct history *history;       /* the chosen folder */
    struct restored_folder *base_folder; /* for restoring one base at a time */
    struct varve_error error;
    bool has_failed_change; /* true if handle_change has failed; `error` says why */
    bool has_damage;
    struct prefetch *prefetch; /* of the changes */
    struct buf download;       /* the changes that are being read */
    struct progress progress;

    uint64_t first_listed; /* commits from this revision on are later than --since, and get rows */
    uint64_t revision;     /* of the last commit that was read */
    size_t base;           /* index of the base that tells the value, while that is unknown */
    struct row current;    /* the key's state after that commit */
    bool is_foreign;       /* after that commit, the key belongs to another group */
    bool is_printed;       /* `current` has been printed, or needs no row */
    enum row_kind printed_kind; /* of the last row that is no gap */
    uint64_t printed_revision;  /* of that row */
};

/* Printing */

/* Prints the row as a line of JSON, with the whole value. */
static enum varve_status print_row_json(const struct lister *lister, const struct row *row)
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

    const enum varve_status status = output_written_line(&writer);
    buf_deinit(&line);
    return status;
}

/* Prints the row as a line of the table. Its last column has the beginning of the value, or the end
 * of a gap. */
static enum varve_status print_row_text(const struct row *row)
{
    char time[UTC_TEXT_BYTES], revision[NUMBER_BYTES], value[ESCAPE_SHORT_BYTES];
    snprintf(revision, sizeof revision, "%" PRIu64, row->revision);
    RETURN_UNLESS_OK(
        output_format(ROW_FORMAT, utc_format(row->time_ms, time), revision, kind_names[row->kind]));
    if (row->kind == ROW_GAP)
        return output_format("changes are missing up to revision %" PRIu64 " (%s)\n",
                             row->end_revision, utc_format(row->end_ms, time));
    if (row->kind != ROW_PUT)
        return output_text("-\n");

    RETURN_UNLESS_OK(output_text(escape_short(buf_slice(&row->value), value)));
    if (row->attributes.expires_at_ms == 0)
        return output_text("\n");
    return output_format("  (expires %s)\n", utc_format(row->attributes.expires_at_ms, time));
}

static enum varve_status print_row(struct lister *lister, const struct row *row)
{
    enum varve_status status;
    progress_erase(&lister->progress);
    if (GIVEN(lister->cli, json))
        status = print_row_json(lister, row);
    else
        status = print_row_text(row);
    if (status == VARVE_NO_MEMORY)
        return error_no_memory(&lister->error);
    return status; /* output_end reports any other failure */
}

/* Prints a row for the key's current state, unless that is unknown or has been printed already. */
static enum varve_status print_current(struct lister *lister)
{
    struct row *current = &lister->current;
    if (lister->is_printed || current->kind == ROW_UNKNOWN || lister->is_foreign)
        return VARVE_OK;
    lister->is_printed = true;

    /* No change records an expiry. So if the last put before --since had expired by that time, show
     * the key as absent. */
    const uint64_t since_ms = lister->source.request.until_ms;
    const uint64_t expiry_ms = current->attributes.expires_at_ms;
    const bool had_expired =
        since_ms != RESTORE_NO_LIMIT && expiry_ms != 0 && expiry_ms <= since_ms;
    if (current->kind == ROW_PUT && current->revision < lister->first_listed && had_expired) {
        current->kind = ROW_ABSENT;
        current->time_ms = expiry_ms;
    }

    /* Leave out a row that repeats the last: the same put after a gap, or the deletion of a key
     * that was gone already. */
    const bool is_put = current->kind == ROW_PUT, was_put = lister->printed_kind == ROW_PUT;
    const bool is_same_put = is_put && was_put && current->revision == lister->printed_revision;
    const bool is_still_gone = !is_put && !was_put && lister->printed_kind != ROW_UNKNOWN;
    lister->printed_kind = current->kind;
    lister->printed_revision = current->revision;
    if (is_same_put || is_still_gone)
        return VARVE_OK;
    return print_row(lister, current);
}

/* Reading a base */

/* Opens the store in `path`, into which the full backup `base` was restored, and sets
 * lister->current to the key's state there. */
static enum varve_status read_key_from_store(struct lister *lister, const struct object *base,
                                             const char *path, struct env *env)
{
    struct varve_db *db = NULL;
    RETURN_UNLESS_OK(restore_reopen_store(path, env, &db, &lister->error));

    struct row *current = &lister->current;
    struct varve_value value = {0};
    enum varve_status status = varve_get(db, lister->key, NULL, &value);
    const bool exists = status == VARVE_OK;
    if (exists || status == VARVE_NOT_FOUND)
        status = buf_assign(&current->value, value.data);
    if (status == VARVE_OK) {
        /* The row of an absent key has the revision and the time of the base. */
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

/* Restores the full backup `base` into a temporary store, and sets lister->base_folder. With
 * `reads_key`, sets lister->current to the key's state there. That store's clock stands at the time
 * of the base, so that it still has a key which has expired since. */
static enum varve_status read_base(struct lister *lister, const struct object *base, bool reads_key)
{
    struct scratch scratch;
    RETURN_UNLESS_OK(scratch_create(&scratch, "versions", &lister->error));
    struct key_bound end;
    key_bound_after(&end, lister->key);

    /* Restore a history that consists of only this base. Otherwise the restore might apply changes
     * to an older base, which gives keys new revisions. */
    lister->base_folder->timeline = (struct history){.id = base->history,
                                                     .group = lister->history->group,
                                                     .bases = base,
                                                     .base_count = 1,
                                                     .highest = base->last};
    struct restore_request request = lister->source.request;
    request.until_revision = request.until_ms = RESTORE_NO_LIMIT;
    request.start = lister->key;
    request.end = key_bound_slice(&end);
    request.env = &scratch.disk.env;

    progress_erase(&lister->progress); /* the restore shows its own */
    enum varve_status status = bucket_restore_folder(&lister->source, request, lister->base_folder,
                                                     scratch.path, &lister->error);
    if (status == VARVE_OK && reads_key)
        status = read_key_from_store(lister, base, scratch.path, &scratch.disk.env);
    if (scratch_remove(&scratch, &lister->error) != VARVE_OK)
        status = VARVE_IO;
    return status;
}

/* Whether a group with this map, which may have no groups, lacks the key's slot. */
static bool is_foreign_in(const struct lister *lister, const struct slot_map *map)
{
    struct slot_set slots = {0};
    restore_find_slots(map, lister->history->group, &slots);
    return !slot_set_has(&slots, slot_of_key(lister->key));
}

/* Sets lister->is_foreign for lister->revision, where the changes begin or continue after a gap. It
 * takes the map of the next base, and undoes the handovers in between. */
static enum varve_status read_owner(struct lister *lister)
{
    const struct history *history = lister->history;
    if (history->group == NULL || lister->base == history->base_count)
        return VARVE_OK;
    const enum varve_status status =
        read_base(lister, &history->bases[lister->base], /* reads_key */ false);
    lister->has_damage |= status == VARVE_CORRUPT;
    if (status != VARVE_OK)
        return status == VARVE_CORRUPT ? VARVE_OK : status;

    struct slot_map *map = &lister->base_folder->map;
    const int self = slot_map_find(map, varve_slice_str(history->group));
    while (self >= 0 && map->handovers.count > 0 &&
           map->handovers.at[map->handovers.count - 1].revision > lister->revision)
        slot_map_undo_handover(map, (unsigned)self);
    lister->is_foreign = is_foreign_in(lister, map);
    return VARVE_OK;
}

/* Prints the value that the key has at `revision`, unless that has been printed. If no change has
 * told the value, reads it from a base (a full backup) that is not later than `revision`. */
static enum varve_status print_value_at(struct lister *lister, uint64_t revision)
{
    const struct history *history = lister->history;
    while (lister->current.kind == ROW_UNKNOWN && lister->base < history->base_count &&
           history->bases[lister->base].last <= revision) {
        /* If a base is damaged, the restore has printed that. The next base will do, because no
         * change has touched the key up to `revision`. */
        const enum varve_status status =
            read_base(lister, &history->bases[lister->base++], /* reads_key */ true);
        if (status == VARVE_CORRUPT)
            lister->has_damage = true;
        else if (status != VARVE_OK)
            return status;
    }
    return print_current(lister);
}

/* Reading changes */

static bool change_affects_key(const struct varve_client_change *change, struct varve_slice key)
{
    const int order = varve_slice_compare(change->item.key, key);
    if (change->kind != VARVE_CLIENT_CHANGE_DELETE_RANGE)
        return order == 0;
    return order <= 0 && (change->end.size == 0 || varve_slice_compare(key, change->end) < 0);
}

/* Applies a change that affects the key to lister->current. Its row is printed later, when the next
 * change or the end of the list shows that it is final. */
static enum varve_status apply_change(struct lister *lister,
                                      const struct varve_client_change *change)
{
    struct row *current = &lister->current;
    const uint64_t revision = change->item.revision;

    /* Print the previous value before it is replaced. Skip it if it is older than --since, or from
     * the same commit: only the last change of a commit is ever visible. */
    const bool is_same_commit = current->kind != ROW_UNKNOWN && current->revision == revision;
    if (revision >= lister->first_listed && !is_same_commit)
        RETURN_UNLESS_OK(print_value_at(lister, revision - 1));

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

/* Follows a handover. If the key leaves the group or arrives in it, says so. */
static enum varve_status apply_handover(struct lister *lister,
                                        const struct varve_client_change *handover)
{
    struct slot_map *map = &lister->base_folder->map;
    const enum varve_status status = change_read_map(handover, map);
    if (status != VARVE_OK)
        return error_set(&lister->error, status, "cannot read a slot map in the bucket");
    const bool is_foreign = is_foreign_in(lister, map);
    const uint64_t revision = handover->item.revision;
    if (is_foreign == lister->is_foreign)
        return VARVE_OK;

    /* The last value of a key that leaves needs its row. That of one that arrives is a copy, which
     * counts from the handover on. */
    const char *other =
        map->handovers.count > 0 ? map->handovers.at[map->handovers.count - 1].other_group : "NAME";
    if (revision >= lister->first_listed) {
        char time[UTC_TEXT_BYTES];
        RETURN_UNLESS_OK(print_value_at(lister, revision - 1));
        progress_erase(&lister->progress);
        cli_note("at %s the key moved %s group %s; --group %s lists its %s values",
                 utc_format(handover->time_ms, time), is_foreign ? "to" : "here from", other, other,
                 is_foreign ? "later" : "earlier");
    }
    lister->is_foreign = is_foreign;
    lister->is_printed = false;
    lister->current.revision = revision;
    lister->current.time_ms = handover->time_ms;
    return VARVE_OK;
}

/* Takes the next change from the bucket, and applies it if it affects the key. */
static enum varve_status handle_change(void *context, const struct varve_client_change *change)
{
    struct lister *lister = context;

    /* The base, or an object that overlaps this one, had the commit already. */
    if (change->item.revision <= lister->revision)
        return VARVE_OK;
    enum varve_status status = VARVE_OK;
    if (change->kind == CHANGE_HANDOVER)
        status = apply_handover(lister, change);
    else if (change_affects_key(change, lister->key))
        status = apply_change(lister, change);
    lister->has_failed_change = status != VARVE_OK;
    if (status == VARVE_OK && !change->more)
        lister->revision = change->item.revision;
    return status;
}

/* Prints the key's last known value, and then a row for the changes that are missing between the
 * positions `from` and `to`. Makes the list continue at `to`. */
static enum varve_status print_gap(struct lister *lister, const struct chain *from,
                                   const struct chain *to)
{
    const struct history *history = from->history;
    RETURN_UNLESS_OK(print_value_at(lister, from->revision));

    /* The key may have changed in the gap, so only a later change or base can tell its value. */
    lister->current.kind = ROW_UNKNOWN;
    lister->is_printed = false;
    lister->first_listed = 0; /* all commits after the gap are later than --since */
    lister->revision = to->revision;
    while (lister->base < history->base_count && history->bases[lister->base].last < to->revision)
        lister->base++;
    RETURN_UNLESS_OK(read_owner(lister));

    /* If the store is known to have been idle after its last commit, the gap begins that much
     * later. */
    const uint64_t idle_ms = history_idle_until(history, from->revision);
    return print_row(lister, &(struct row){.kind = ROW_GAP,
                                           .revision = from->revision,
                                           .time_ms = idle_ms != 0 ? idle_ms : from->time_ms,
                                           .end_revision = to->revision,
                                           .end_ms = to->time_ms});
}

/* Begins the downloads of all changes from the start of `chain` on, and the line that shows their
 * progress. */
static enum varve_status prefetch_changes(struct lister *lister, struct chain chain)
{
    uint64_t bytes = 0;
    RETURN_UNLESS_OK(prefetch_new(&lister->source.bucket, &lister->prefetch, &lister->error));
    do {
        for (const struct object *each = chain_next(&chain); each != NULL;
             each = chain_next(&chain)) {
            RETURN_UNLESS_OK(prefetch_add(lister->prefetch, each->name, each->bytes,
                                          OBJECT_BYTES_MAX, &lister->error));
            bytes += each->bytes;
        }
    } while (chain_skip_gap(&chain));

    /* The rows may go to the same terminal, because print_row erases the line first. */
    if (bytes > 0)
        progress_begin_bytes(&lister->progress, "reading changes", bytes);
    return VARVE_OK;
}

/* Takes an object of changes from the downloads, and applies those that affect the key. */
static enum varve_status read_changes(struct lister *lister, const struct object *changes)
{
    enum varve_status status = prefetch_get(lister->prefetch, changes->name, OBJECT_BYTES_MAX,
                                            &lister->download, &lister->error);
    if (status == VARVE_OK) {
        struct varve_error error = {0}; /* it blames the object, even if handle_change has failed */
        status =
            catalog_decode_changes(&lister->source.catalog, changes, buf_slice(&lister->download),
                                   handle_change, lister, &error);
        if (status != VARVE_OK && !lister->has_failed_change)
            lister->error = error;
    }
    progress_set(&lister->progress, lister->progress.done + changes->bytes);
    return status;
}

/* Reads the changes from the chosen base to the end of the history, one object of the bucket at a
 * time. Prints a row for each value of the key, and for each gap. */
static enum varve_status list_changes(struct lister *lister)
{
    const struct history *history = lister->history;
    struct chain chain = chain_begin(history, &history->bases[lister->base]);
    lister->revision = chain.revision;
    RETURN_UNLESS_OK(read_owner(lister));
    RETURN_UNLESS_OK(prefetch_changes(lister, chain));
    for (;;) {
        const struct chain before = chain;
        const struct object *changes = chain_next(&chain);
        if (changes != NULL) {
            const enum varve_status status = read_changes(lister, changes);
            if (status == VARVE_OK)
                continue;
            if (status != VARVE_CORRUPT || lister->has_failed_change)
                return status;
            /* Changes that cannot be read are a gap, like those that are missing. */
            progress_erase(&lister->progress);
            (void)cli_fail_error(&lister->error);
            lister->has_damage = true;
        } else if (!chain_skip_gap(&chain)) { /* the history ends here */
            return print_value_at(lister, chain.revision);
        }
        RETURN_UNLESS_OK(print_gap(lister, &before, &chain));
    }
}

/* Sets lister->base to the last base (full backup) before --since, and lister->first_listed to the
 * first commit after it. */
static enum varve_status choose_start(struct lister *lister)
{
    const struct restore_request *request = &lister->source.request;
    const struct history *history = lister->history;
    if (history->base_count == 0)
        return bucket_fail(&lister->source.bucket, NULL, VARVE_NOT_FOUND, &lister->error,
                           "has no base backup for history " HISTORY_FORMAT, history->id);
    if (!GIVEN(lister->cli, since))
        return VARVE_OK; /* begin with the oldest base, and list every commit */

    /* --since is a time or a revision. Count the bases that are not later than that. */
    struct recovery_target until = {.time_ms = request->until_ms};
    RETURN_UNLESS_OK(recovery_target_find(request->catalog, history, &until, &lister->error));
    const size_t count = recovery_target_count_bases(&until, history, request->until_revision);
    if (count == 0) {
        char time[UTC_TEXT_BYTES];
        cli_note("the list begins with the oldest state in the bucket, from %s",
                 utc_format(history->bases[0].time_ms, time));
        return VARVE_OK;
    }

    /* until.late_revision is the first commit after the time. */
    lister->base = count - 1;
    lister->first_listed = request->until_revision != RESTORE_NO_LIMIT ? request->until_revision + 1
                                                                       : until.late_revision;
    return VARVE_OK;
}

/* Chooses the folder to list. Of several groups, that is the one that has the key at present, which
 * only the server knows. Fails with a usage error if the user has to choose. */
static enum varve_status choose_folder(struct lister *lister)
{
    struct bucket_restore *source = &lister->source;
    lister->history = &source->folders[0].timeline;
    lister->base_folder = calloc(1, sizeof *lister->base_folder);
    if (lister->base_folder == NULL)
        return error_no_memory(&lister->error);
    if (source->group != NULL && lister->history->group == NULL) {
        cli_note("no backup in %s is labeled with group %s", source->address, source->group);
        return bucket_restore_fail_usage(source, &lister->error);
    }
    if (source->folder_count == 1)
        return VARVE_OK;

    struct varve_client *client = lister->cli->store->client;
    if (client != NULL && groups_refresh(client, /* asks_all */ false) == VARVE_OK) {
        const struct group *owner =
            &client_groups(client)->at[client_groups(client)->owners[slot_of_key(lister->key)]];
        for (size_t i = 0; i < source->folder_count; i++) {
            lister->history = &source->folders[i].timeline;
            if (strcmp(lister->history->group, owner->listed.name) == 0)
                return bucket_restore_check_choice(source, &source->folders[i], &lister->error);
        }
        cli_note("the key belongs to group %s, which has no backup here", owner->listed.name);
    } else if (client != NULL) {
        cli_note("cannot find out which group owns the key: %s",
                 varve_client_failure(client)->text);
    }
    cli_note("the bucket has several groups; choose one with --group");
    return bucket_restore_fail_usage(source, &lister->error);
}

/* Opens the bucket, prints the versions of the key, and says where the bucket ends. Returns the
 * exit status. */
static enum cli_exit list_versions(struct lister *lister)
{
    enum varve_status status = bucket_restore_open(&lister->source, &lister->error);
    if (status == VARVE_OK)
        status = choose_folder(lister);
    if (lister->source.is_usage_error)
        return CLI_USAGE;
    if (status == VARVE_OK)
        status = choose_start(lister);
    if (status == VARVE_OK && output_is_terminal() && !GIVEN(lister->cli, json))
        status = output_format(ROW_FORMAT "VALUE\n", "TIME", "REVISION", "CHANGE");
    if (status == VARVE_OK)
        status = list_changes(lister);
    progress_erase(&lister->progress);

    if (output_has_failed()) /* output_end reports why */
        return CLI_OTHER;
    if (status != VARVE_OK && cli_interrupted)
        return CLI_INTERRUPTED;
    if (status != VARVE_OK)
        return cli_fail_error(&lister->error);

    /* The server may have later changes, so say how far the list goes, also after a success. */
    char time[UTC_TEXT_BYTES];
    const struct history *history = lister->history;
    if (lister->printed_kind == ROW_UNKNOWN && lister->is_foreign)
        cli_note("the key did not belong to group %s during this period", history->group);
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
                                       .histories = VALUE_OF(cli, history),
                                       .group = TEXT_OF(cli, group),
                                       .stop_requested = cli_defer_stop()}};
    if (!cli_read_key(cli, key, &lister.key))
        return CLI_USAGE;
    if (lister.key.size == 0 || lister.key.size > VARVE_KEY_BYTES_MAX)
        return cli_fail(CLI_USAGE, "a key must have 1 to %u bytes", (unsigned)VARVE_KEY_BYTES_MAX);

    const enum cli_exit result = list_versions(&lister);
    prefetch_free(lister.prefetch);
    free(lister.base_folder);
    buf_deinit(&lister.download);
    bucket_restore_close(&lister.source);
    buf_deinit(&lister.current.value);
    return result;
}
