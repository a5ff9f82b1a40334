/* Undo writes into a live store, so it refuses where a restore would only warn. */
#include "programs/cli/backup/undo_source.h"

#include <errno.h>
#include <string.h>
#include <unistd.h>

#include <varve/backup.h>

#include "client/download.h"
#include "offsite/lines.h"
#include "programs/common/bucket_restore.h"

#define BACKUPS_ROUTE "/admin/backups"

static enum varve_status server_position_read(const struct undo_source *source,
                                              struct server_position *ret_position)
{
    return server_ask_about(source->cli->store->client, source->prefix, TEXT_OF(source->cli, group),
                            ret_position);
}

static void state_print(uint64_t revision, uint64_t time_ms)
{
    char time[UTC_TEXT_BYTES];
    fprintf(stderr, "Keys compared with revision %" PRIu64 " of %s:\n", revision,
            utc_format(time_ms, time));
}

/* From a bucket */

/* A search of the server's change feed for a commit that the bucket lacks. */
struct unsent_search {
    uint64_t until_ms;      /* later commits do not matter */
    uint64_t last_revision; /* the server's; the search ends there */
    bool has_none;          /* the result */
};

static enum varve_status unsent_take(void *context, const struct varve_client_change *change)
{
    struct unsent_search *search = context;
    if (change->kind == VARVE_CLIENT_CHANGE_RETRY || cli_interrupted)
        return VARVE_END;

    /* Like a restore, stop at the first commit that is later than the moment. */
    if (change->time_ms != 0) {
        search->has_none = change->time_ms > search->until_ms;
        return VARVE_END;
    }
    search->has_none = change->item.revision >= search->last_revision;
    return search->has_none ? VARVE_END : VARVE_OK;
}

/* Whether the server confirms that nothing in the prefix has changed from the end of `history`
 * until the time `until_ms`. It cannot if it has another store, or no longer has those changes. */
static bool is_unchanged_since_end(const struct undo_source *source, const struct history *history,
                                   uint64_t until_ms)
{
    /* Ask again: the moment may be later than the first question, as with --until 0s. */
    struct server_position server = {0};
    if (server_position_read(source, &server) != VARVE_OK ||
        !lines_share_store(history->id, server.history))
        return false;

    char since[64];
    snprintf(since, sizeof since, HISTORY_FORMAT ".%" PRIu64, server.history, history->highest);
    const struct varve_client_follow what = {.prefix = source->prefix,
                                             .since = since,
                                             .keys_only = true,
                                             .heartbeat_s = 1,
                                             .group = TEXT_OF(source->cli, group)};
    struct unsent_search search = {.until_ms = until_ms, .last_revision = server.revision};
    return varve_client_follow(source->cli->store->client, &what, unsent_take, &search) ==
               VARVE_END &&
           search.has_none;
}

/* Restores the open bucket, and checks that it reaches the moment. */
static enum cli_exit moment_restore(struct undo_source *source, struct bucket_restore *restore,
                                    const char *path)
{
    char time[UTC_TEXT_BYTES];
    struct varve_error error = {0};
    const struct restore_request *request = &restore->request;
    const enum varve_status status = bucket_restore_run(restore, path, &error);
    if (status == VARVE_NOT_FOUND && restore->catalog.history_count > 1)
        (void)cli_fail(CLI_OK, "for a moment before a restore or a rollback, name the earlier "
                               "history with --history; varve backup ls BUCKET lists them");
    if (status != VARVE_OK)
        return cli_fail_error(&error);

    /* A bucket that ends before the moment may be lagging, or the store was just quiet. */
    if (restore->result.is_at_end &&
        !is_unchanged_since_end(source, request->history, request->until_ms))
        return cli_fail(CLI_OTHER,
                        "nothing was written: the bucket ends at %s, and may lack later writes. "
                        "If a backup of this history still runs, let it catch up; or accept that "
                        "state with --until %" PRIu64,
                        utc_format(restore->result.time_ms, time), restore->result.revision);

    if (request->until_ms != RESTORE_NO_LIMIT)
        (void)utc_format(request->until_ms, source->until);
    else
        snprintf(source->until, sizeof source->until, "%" PRIu64, request->until_revision);
    fprintf(stderr, "For the same moment in a second run, use --until %s\n", source->until);
    state_print(restore->result.revision, restore->result.time_ms);
    return CLI_OK;
}

static enum cli_exit from_bucket(struct undo_source *source, const char *path)
{
    struct varve_error error = {0};
    struct bucket_restore restore = {.program = "varve",
                                     .address = source->address,
                                     .key_file = TEXT_OF(source->cli, key_file),
                                     .until = TEXT_OF(source->cli, until),
                                     .until_option = "--until",
                                     .history = TEXT_OF(source->cli, history),
                                     .store = source->server.history,
                                     .stop_requested = source->stop_requested};
    const enum varve_status status = bucket_restore_open(&restore, &error);
    enum cli_exit result = CLI_USAGE;
    if (status == VARVE_OK)
        result = moment_restore(source, &restore, path);
    else if (status != VARVE_END) /* with that status, the user has been told */
        result = cli_fail_error(&error);
    bucket_restore_close(&restore);
    return result;
}

/* From a single backup */

/* Refuses the backup in `dir` unless it is of this server's store, or of the one in --history. */
static enum cli_exit backup_check(struct undo_source *source, const char *dir)
{
    struct varve_backup_info info = {0};
    struct varve_error error = {0};
    if (varve_backup_read(dir, &info, &error) != VARVE_OK)
        return cli_fail_error(&error);

    char history[sizeof "0123456789abcdef"];
    const char *named = TEXT_OF(source->cli, history);
    snprintf(history, sizeof history, HISTORY_FORMAT, info.history);
    if (named != NULL && strcmp(named, history) != 0)
        return cli_fail(CLI_USAGE, "%s has the history %s, not %s", source->address, history,
                        named);
    if (named == NULL && info.history != source->server.history)
        return cli_fail(CLI_USAGE,
                        "%s is not a backup of this server, whose history is " HISTORY_FORMAT
                        ". If you do want the values of another store, add --history %s",
                        source->address, source->server.history, history);

    snprintf(source->until, sizeof source->until, "%" PRIu64, info.revision);
    state_print(info.revision, info.store_time_ms);
    return CLI_OK;
}

static enum cli_exit from_directory(struct undo_source *source, const char *path)
{
    struct varve_error error = {0};
    const enum cli_exit result = backup_check(source, source->address);
    if (result == CLI_OK && varve_backup_restore(source->address, path, NULL, &error) != VARVE_OK)
        return cli_fail_error(&error);
    return result;
}

/* Downloads all files of the server's backup into `dir`, and verifies their checksums. */
static enum varve_status backup_download(const struct undo_source *source, const char *dir)
{
    char route[sizeof BACKUPS_ROUTE + DOWNLOAD_NAME_BYTES];
    struct download_list list = {0};
    struct download download = {.client = source->cli->store->client,
                                .route = route,
                                .dir = dir,
                                .stop_requested = source->stop_requested};
    snprintf(route, sizeof route, BACKUPS_ROUTE "/%s", source->address);
    enum varve_status status = download_list(&download, "GET", 0, &list);

    download.route = BACKUPS_ROUTE;
    for (size_t i = 0; status == VARVE_OK && i < list.count; i++) {
        char path[FILENAME_BYTES_MAX + DOWNLOAD_NAME_BYTES];
        snprintf(path, sizeof path, "%s/%s", dir, list.files[i].name);
        status = download_file(&download, &list, &list.files[i], path);
    }
    download_list_deinit(&list);
    return status;
}

static enum cli_exit from_server(struct undo_source *source, const char *path)
{
    const enum varve_status status = backup_download(source, path);
    if (status != VARVE_OK)
        return cli_fail_store(source->cli, status, NULL);
    const enum cli_exit result = backup_check(source, path);

    /* A backup without its list of files opens as a store, which saves a second copy. */
    char list[FILENAME_BYTES_MAX + sizeof BACKUP_LIST_NAME];
    snprintf(list, sizeof list, "%s/" BACKUP_LIST_NAME, path);
    if (result == CLI_OK && unlink(list) != 0)
        return cli_fail(CLI_OTHER, "%s: %s", list, strerror(errno));
    return result;
}

enum cli_exit undo_source_restore(struct undo_source *source, const char *path)
{
    struct cli *cli = source->cli;
    const bool is_bucket = bucket_is_at(source->address);
    if (is_bucket && !GIVEN(cli, until))
        return cli_fail(CLI_USAGE, "give a moment before the mistake, such as --until 1h");

    /* Only a bucket has these options. If the path is wrong, that is the more useful thing to say.
     */
    const bool needs_bucket = GIVEN(cli, until) || GIVEN(cli, key_file);
    if (!is_bucket && needs_bucket && access(source->address, F_OK) != 0)
        return cli_fail(CLI_USAGE, "%s: %s; a backup on the server takes no --until or --key-file",
                        source->address, strerror(errno));
    if (!is_bucket && needs_bucket)
        return cli_fail(CLI_USAGE,
                        "%s is not a bucket; a single backup has one moment and no key. If this "
                        "used to be a bucket, somebody has replaced it, so do not trust it",
                        source->address);

    /* This also finds a wrong URL or token before the long download. */
    const enum varve_status status = server_position_read(source, &source->server);
    if (status != VARVE_OK)
        return cli_fail_store(cli, status, NULL);
    cli_warn_of_pattern(cli, source->prefix);

    if (is_bucket)
        return from_bucket(source, path);
    if (download_name_is_plain(source->address) && access(source->address, F_OK) != 0)
        return from_server(source, path);
    return from_directory(source, path);
}
