/* Fetches the old state for an undo. An undo writes into a live store, so it refuses in some cases
 * in which a restore would only warn. */
#include "programs/cli/backup/undo_source.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include <varve/backup.h>

#include "client/file_download.h"
#include "client/shard_groups.h"
#include "engine/backup/backup.h"
#include "engine/backup/partial_restore.h"
#include "offsite/timeline.h"
#include "programs/common/bucket_restore.h"

#define BACKUPS_ROUTE "/admin/backups"

/* Returns the server or group whose store has this history, or NULL. */
static const struct server_position *find_server(const struct undo_source *source, uint64_t history)
{
    return server_find(source->servers, source->server_count, history);
}

/* Sets source->slots for a backup of the store `history` that does not name its group: a single
 * backup, or a folder without a label. If `has_own_map`, it is of a group, and `map` is that map.
 * Fails if it has only a part of the prefix, unless --group asks for that. */
static enum cli_exit choose_slots(struct undo_source *source, uint64_t history,
                                  const struct slot_map *map, bool has_own_map)
{
    const char *named = TEXT_OF(source->cli, group);
    const struct server_position *server = find_server(source, history);
    const char *group = server != NULL && server->group[0] != '\0' ? server->group : named;
    if (named != NULL && strcmp(named, group) != 0)
        return cli_fail(CLI_USAGE, "%s is a backup of group %s, not %s", source->address, group,
                        named);
    if (!has_own_map) {
        restore_find_slots(map, NULL, &source->slots);
        return CLI_OK;
    }

    unsigned slot = 0;
    if (group != NULL && slot_map_find(map, varve_slice_str(group)) < 0)
        return cli_fail(CLI_USAGE, "the slot map in %s has no group %s", source->address, group);
    if (group != NULL)
        restore_find_slots(map, group, &source->slots);
    if (named != NULL || slot_set_count(&source->slots) == SLOT_COUNT ||
        (slot_of_prefix(source->prefix, &slot) && slot_set_has(&source->slots, slot)))
        return CLI_OK;
    return cli_fail(CLI_USAGE,
                    "nothing was written: %s has only one group of a sharded store. Run undo for "
                    "the backup of each group, with --group %s",
                    source->address, group != NULL ? group : "NAME");
}

static void print_backup_state(uint64_t revision, uint64_t time_ms)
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
    bool is_unchanged;      /* the result: there is no such commit */
};

/* Takes an event of the server's change feed, which begins where the bucket ends. Sets
 * search->is_unchanged if the event proves that no commit was made up to search->until_ms. Returns
 * VARVE_END once the answer is known. */
static enum varve_status check_first_commit(void *context, const struct varve_client_change *change)
{
    struct unsent_search *search = context;
    if (change->kind == VARVE_CLIENT_CHANGE_RETRY || cli_interrupted)
        return VARVE_CANCELLED; /* nothing is confirmed */

    /* Only commits have a time. The first decides, because a restore also stops at the first commit
     * that is later than its limit. */
    if (change->time_ms != 0) {
        search->is_unchanged = change->time_ms > search->until_ms;
        return VARVE_END;
    }

    /* Other events tell how far the feed has got without a commit. */
    search->is_unchanged = change->item.revision >= search->last_revision;
    return search->is_unchanged ? VARVE_END : VARVE_OK;
}

/* Asks the server whether the prefix has stayed unchanged from the end of the bucket's `history`
 * until the time `until_ms`. Also returns false if the server cannot tell, because it has another
 * store or no longer has those changes. */
static bool is_unchanged_since_end(const struct undo_source *source, const struct history *history,
                                   uint64_t until_ms)
{
    /* source->servers may be from before the moment, as with --until 0s, so ask again. */
    const struct server_position *earlier = find_server(source, history->id);
    struct server_position server = {0};
    if (earlier == NULL ||
        server_ask_about(source->cli->store->client, source->prefix, earlier->group, &server) !=
            VARVE_OK ||
        !timeline_share_store(history->id, server.history))
        return false;

    /* Follow the feed from the last revision that the bucket has. VARVE_END: the search has ended.
     */
    char since[64];
    snprintf(since, sizeof since, HISTORY_FORMAT ".%" PRIu64, server.history, history->highest);
    const struct varve_client_follow what = {.prefix = source->prefix,
                                             .since = since,
                                             .keys_only = true,
                                             .heartbeat_s = 1,
                                             .group =
                                                 server.group[0] != '\0' ? server.group : NULL};
    struct unsent_search search = {.until_ms = until_ms, .last_revision = server.revision};
    const enum varve_status status =
        varve_client_follow(source->cli->store->client, &what, check_first_commit, &search);
    return status == VARVE_END && search.is_unchanged;
}

/* Fails if the restored folder may lack writes from before the moment in --until. If it ends before
 * that, either it lags behind, or nothing was written since. Only the server can tell which. */
static enum cli_exit check_folder_reaches(const struct undo_source *source,
                                          const struct bucket_restore *restore,
                                          const struct restored_folder *folder)
{
    char time[UTC_TEXT_BYTES];
    if (!folder->result.is_at_end || slot_set_count(&folder->slots) == 0 ||
        is_unchanged_since_end(source, &folder->timeline, restore->request.until_ms))
        return CLI_OK;

    const char *group = folder->timeline.group;
    return cli_fail(CLI_OTHER,
                    "nothing was written: the bucket ends at %s, and may be missing later writes. "
                    "If a backup of this history is still running, let it catch up; or accept that "
                    "state with --until %" PRIu64 "%s%s",
                    utc_format(folder->result.time_ms, time), folder->result.revision,
                    group != NULL ? " --group " : "", group != NULL ? group : "");
}

/* Fails unless the first folder is of this store, or the user has named a history. With --group,
 * it may be that of a removed group. No history shows that, so its map has to know a node. */
static enum cli_exit check_folder_is_of_store(const struct undo_source *source,
                                              const struct restored_folder *folder)
{
    const struct groups *groups = client_groups(source->cli->store->client);
    if (folder->reason != FOLDER_FOUND || GIVEN(source->cli, history))
        return CLI_OK;
    for (unsigned i = 0; groups != NULL && i < groups->count; i++) {
        if (slot_map_knows_a_node(&folder->map, &groups->at[i].listed))
            return CLI_OK;
    }
    return cli_fail(
        CLI_USAGE,
        "nothing was written: group %s in the bucket does not list any node of this store. If you "
        "do want the values of another store, add --history " HISTORY_FORMAT,
        folder->timeline.group, folder->timeline.id);
}

/* Restores the open bucket into `path`, as of the moment in --until. Fails if the bucket may lack
 * writes from before that moment. Sets source->until, and prints which state was restored. */
static enum cli_exit restore_to_moment(struct undo_source *source, struct bucket_restore *restore,
                                       const char *path)
{
    struct varve_error error = {0};
    const struct restore_request *request = &restore->request;
    const enum varve_status status = bucket_restore_run(restore, path, &error);
    if (restore->is_usage_error)
        return CLI_USAGE;
    if (status == VARVE_NOT_FOUND && restore->catalog.history_count > restore->folder_count)
        cli_note("for a time before a restore or a rollback, specify the earlier history with "
                 "--history; varve backup ls BUCKET lists them");
    if (status != VARVE_OK)
        return cli_fail_error(&error);

    const struct restored_folder *first = restore->folders;
    enum cli_exit result = check_folder_is_of_store(source, first);
    for (size_t i = 0; result == CLI_OK && i < restore->folder_count; i++) {
        result = check_folder_reaches(source, restore, &restore->folders[i]);
        if (first->timeline.group != NULL)
            slot_set_unite(&source->slots, &restore->folders[i].slots);
    }
    if (result == CLI_OK && first->timeline.group == NULL)
        result = choose_slots(source, first->timeline.id, &first->map, first->result.has_own_map);
    if (result != CLI_OK)
        return result;

    /* A time such as 1h means another moment in each run, so print the absolute one. */
    if (request->until_ms != RESTORE_NO_LIMIT)
        (void)utc_format(request->until_ms, source->until);
    else
        snprintf(source->until, sizeof source->until, "%" PRIu64, request->until_revision);
    fprintf(stderr, "To go back to the same time again, use --until %s\n", source->until);
    if (restore->joins_groups) /* their revisions have been printed */
        fprintf(stderr, "Keys compared with these groups:\n");
    else
        print_backup_state(first->result.revision, first->result.time_ms);
    return CLI_OK;
}

/* Opens the bucket at source->address, and restores it into `path` as of the moment in --until. */
static enum cli_exit restore_bucket(struct undo_source *source, const char *path)
{
    struct varve_error error = {0};
    struct bucket_restore restore = {
        .program = "varve",
        .address = source->address,
        .key_file = TEXT_OF(source->cli, key_file),
        .until = TEXT_OF(source->cli, until),
        .until_option = "--until",
        .histories = VALUE_OF(source->cli, history),
        .group = TEXT_OF(source->cli, group),
        .may_be_unsharded = true,
        .servers = source->servers,
        .server_count = source->server_count,
        .clock = *source->clock,
        .stop_requested = source->stop_requested,
        .request = {.start = source->prefix, .end = source->end, .env = source->env}};
    const enum varve_status status = bucket_restore_open(&restore, &error);
    enum cli_exit result = CLI_USAGE;
    if (status == VARVE_OK)
        result = restore_to_moment(source, &restore, path);
    else if (!restore.is_usage_error)
        result = cli_fail_error(&error);
    bucket_restore_close(&restore);
    return result;
}

/* From a single backup */

/* Fails unless the backup in `dir` is of this server's store, or of the one whose id is in
 * --history. Otherwise sets source->until, and prints which state the backup has. */
static enum cli_exit check_backup_history(struct undo_source *source, const char *dir,
                                          uint64_t *ret_history)
{
    struct varve_backup_info info = {0};
    struct varve_error error = {0};
    if (varve_backup_read(dir, &info, &error) != VARVE_OK)
        return cli_fail_error(&error);

    char history[sizeof "0123456789abcdef"];
    const char *named = TEXT_OF(source->cli, history);
    snprintf(history, sizeof history, HISTORY_FORMAT, info.history);
    if (named != NULL && strcmp(named, history) != 0)
        return cli_fail(CLI_USAGE, "%s belongs to history %s, not %s", source->address, history,
                        named);
    if (named == NULL && find_server(source, info.history) == NULL)
        return cli_fail(CLI_USAGE,
                        "%s is not a backup of this server, whose history is " HISTORY_FORMAT
                        ". If you do want the values of another store, add --history %s",
                        source->address, source->servers[0].history, history);

    *ret_history = info.history;
    snprintf(source->until, sizeof source->until, "%" PRIu64, info.revision);
    print_backup_state(info.revision, info.store_time_ms);
    return CLI_OK;
}

/* A single backup while its files are fetched. */
struct single {
    struct undo_source *source;
    const char *path; /* of the temporary store */
    bool is_on_server;
    uint64_t history; /* of the store of which it was made */
    struct download download;
    struct download_list served; /* if it is on the server */
    struct backup_list all, needed;
};

/* Downloads a file of the server's backup into the temporary store, and verifies its checksum. */
static enum cli_exit download_named(struct single *single, const char *name)
{
    char path[FILENAME_BYTES_MAX + DOWNLOAD_NAME_BYTES];
    const struct download_file *file = download_list_find(&single->served, name);
    if (file == NULL)
        return cli_fail(CLI_OTHER, "the server's backup is missing %s", name);
    snprintf(path, sizeof path, "%s/%s", single->path, name);
    return cli_report(single->source->cli,
                      download_file(&single->download, &single->served, file, path));
}

/* Downloads or copies a file of the backup into the temporary store. */
static enum cli_exit fetch_file(struct single *single, const struct backup_file *file)
{
    char name[FILENAME_BYTES_MAX];
    struct varve_error error = {0};
    if (cli_interrupted)
        return CLI_INTERRUPTED;
    if (single->is_on_server) {
        (void)!filename_path(name, "", file->kind, file->id); /* a name alone is never too long */
        return download_named(single, name + strlen("/"));
    }
    if (backup_copy_file(env_posix(), single->source->address, single->path, file, &error) !=
        VARVE_OK)
        return cli_fail_error(&error);
    return CLI_OK;
}

/* Asks the server which files its backup has, and downloads the one that lists the others. */
static enum cli_exit download_lists(struct single *single)
{
    char route[sizeof BACKUPS_ROUTE + DOWNLOAD_NAME_BYTES];
    snprintf(route, sizeof route, BACKUPS_ROUTE "/%s", single->source->address);
    struct download listing = single->download;
    listing.route = route;
    const enum varve_status status = download_list(&listing, "GET", 0, &single->served);
    if (status != VARVE_OK)
        return cli_fail_store(single->source->cli, status, NULL);
    return download_named(single, BACKUP_LIST_NAME);
}

/* Fetches the backup's manifest, checks whose backup it is, and finds the files that the prefix
 * needs. Fails if there is no room for those. */
static enum cli_exit choose_files(struct single *single)
{
    struct undo_source *source = single->source;
    struct varve_error error = {0};
    const char *dir = single->is_on_server ? single->path : source->address;
    if (backup_read_list(env_posix(), dir, &single->all, &error) != VARVE_OK)
        return cli_fail_error(&error);
    enum cli_exit result = fetch_file(single, backup_list_manifest(&single->all));
    if (result == CLI_OK)
        result = check_backup_history(source, dir, &single->history);
    if (result != CLI_OK)
        return result;

    /* With its list of files, the directory would count as a backup, and not open as a store. */
    char list[FILENAME_BYTES_MAX + sizeof BACKUP_LIST_NAME];
    snprintf(list, sizeof list, "%s/" BACKUP_LIST_NAME, single->path);
    if (single->is_on_server && unlink(list) != 0)
        return cli_fail(CLI_OTHER, "%s: %s", list, strerror(errno));

    enum varve_status status =
        partial_restore_prepare(env_posix(), single->path, &single->all, source->prefix,
                                source->end, &single->needed, &error);
    if (status == VARVE_OK)
        status = restore_check_room(source->env, single->path, backup_list_bytes(&single->needed),
                                    &error);
    return status == VARVE_OK ? CLI_OK : cli_fail_error(&error);
}

/* Gives the temporary store the server's time, and sets source->slots by its map, if it has one. */
static enum cli_exit prepare_store(const struct single *single)
{
    struct varve_db *db = NULL;
    struct varve_error error = {0};
    if (restore_reopen_store(single->path, single->source->env, &db, &error) != VARVE_OK)
        return cli_fail_error(&error);
    const struct server_position *server = find_server(single->source, single->history);
    if (server != NULL)
        varve_clock_adopt(db, server->clock);

    bool has_own_map = false;
    struct slot_map *map = malloc(sizeof *map);
    enum varve_status status = VARVE_NO_MEMORY;
    if (map != NULL)
        status = restore_read_map(db, single->history, map, &has_own_map, NULL);
    if (status != VARVE_OK)
        (void)error_set(&error, status, "cannot read the backup's slot map: %s",
                        status_reason(status));
    status = restore_close_store(single->path, db, status, &error);

    const enum cli_exit result =
        status == VARVE_OK ? choose_slots(single->source, single->history, map, has_own_map)
                           : cli_fail_error(&error);
    free(map);
    return result;
}

/* Makes a store in `path` from the single backup that source->address names. */
static enum cli_exit restore_single(struct undo_source *source, const char *path)
{
    /* A name stands for a backup on the server, unless a local directory has that name. */
    struct single single = {
        .source = source,
        .path = path,
        .is_on_server =
            download_name_is_plain(source->address) && access(source->address, F_OK) != 0,
        .download = {source->cli->store->client, BACKUPS_ROUTE, path, source->stop_requested}};
    enum cli_exit result = single.is_on_server ? download_lists(&single) : CLI_OK;
    if (result == CLI_OK)
        result = choose_files(&single);

    struct progress progress = {0};
    if (result == CLI_OK)
        progress_begin_bytes(&progress, "reading the backup", backup_list_bytes(&single.needed));
    for (size_t i = 0; result == CLI_OK && i < single.needed.count; i++) {
        result = fetch_file(&single, &single.needed.files[i]);
        progress_set(&progress, progress.done + single.needed.files[i].bytes);
    }
    progress_end(&progress);
    if (result == CLI_OK)
        result = prepare_store(&single);

    download_list_deinit(&single.served);
    backup_list_deinit(&single.all);
    backup_list_deinit(&single.needed);
    return result;
}

enum cli_exit undo_source_restore(struct undo_source *source, const char *path)
{
    struct cli *cli = source->cli;
    const bool is_bucket = bucket_is_at(source->address);
    if (is_bucket && !GIVEN(cli, until))
        return cli_fail(CLI_USAGE, "specify a time before the mistake, such as --until 1h");

    /* These options need a bucket. If there is nothing at the address, say that first. */
    const bool needs_bucket = GIVEN(cli, until) || GIVEN(cli, key_file);
    if (!is_bucket && needs_bucket && access(source->address, F_OK) != 0)
        return cli_fail(CLI_USAGE,
                        "%s: %s; --until and --key-file do not apply to a backup on the server",
                        source->address, strerror(errno));
    if (!is_bucket && needs_bucket)
        return cli_fail(CLI_USAGE,
                        "%s is not a bucket, so --until and --key-file do not apply. If this "
                        "used to be a bucket, somebody has replaced it, so do not trust it",
                        source->address);

    /* Read the server's history id. This also finds a wrong URL or token before a long download. */
    enum varve_status status =
        server_ask_all(cli->store->client, source->prefix, source->servers, &source->server_count);
    if (status == VARVE_OK)
        status = server_clock_read(cli->store->client, source->clock);
    if (status != VARVE_OK)
        return cli_fail_store(cli, status, NULL);
    if (GIVEN(cli, group) && !GIVEN(cli, history) && source->servers[0].group[0] == '\0')
        return cli_fail(CLI_USAGE, "--group: this store is not sharded");
    cli_warn_of_wildcard(cli, source->prefix);

    if (is_bucket)
        return restore_bucket(source, path);
    return restore_single(source, path);
}
