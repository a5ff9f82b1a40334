/* varve backup: makes a backup, and lists, downloads and removes those of a server. */
#include <stdatomic.h>
#include <string.h>
#include <time.h>

#include "base/crc32c.h"
#include "base/minmax.h"
#include "client/file_download.h"
#include "format/backup_list.h"
#include "os/clock.h"
#include "os/env.h"
#include "os/thread_pool.h"
#include "programs/cli/api_request.h"
#include "programs/cli/backup/subcommands.h"
#include "programs/cli/output.h"
#include "programs/common/print_line.h"
#include "json/jansson_tree.h"

#define ROUTE "/admin/backups"
#define POLL_US 100000u
#define QUARANTINE_POLLS 300u /* maximum number of polls, one every POLL_US */
#define TIME_BYTES 32u

/* Formats a time in UTC. With `is_name`, in the compact form that names a backup. */
static void format_time(time_t seconds, bool is_name, char ret_text[TIME_BYTES])
{
    struct tm date = {0};
    gmtime_r(&seconds, &date);
    if (is_name)
        strftime(ret_text, TIME_BYTES, "%Y%m%dT%H%M%SZ", &date);
    else
        strftime(ret_text, TIME_BYTES, "%Y-%m-%dT%H:%M:%SZ", &date);
}

/* Sends a request about the backup `name`, or with NULL about all backups. */
static enum varve_status request_backups(struct varve_client *client, const char *method,
                                         const char *name)
{
    struct http_request request = {.method = method,
                                   .writes = strcmp(method, "GET") != 0,
                                   .may_take_long = true,
                                   .headers = {"Accept: application/json"}};
    if (name == NULL)
        return request_send(client, &request, ROUTE);
    return request_send(client, &request, ROUTE "/%s", name);
}

/* Reads the description of the backup `name`, or with NULL the list of all backups. The caller
 * releases `*ret_json`, also after a failure. */
static enum varve_status read_backups(struct varve_client *client, const char *name,
                                      json_t **ret_json)
{
    RETURN_UNLESS_OK(request_backups(client, "GET", name));
    *ret_json = request_parse_response(client, 0);
    if (json_is_array(json_object_get(*ret_json, name != NULL ? "files" : "backups")))
        return VARVE_OK;
    return request_unexpected_response(client);
}

/* Making */

struct backup {
    struct thread_job job;
    struct store *store;
    const char *name;
    unsigned flags; /* enum varve_client_backup_flag */
    struct varve_client_backup info;
    enum varve_status status;
    atomic_bool is_done;
};

static void run_backup(struct thread_job *job)
{
    struct backup *backup = (struct backup *)(void *)job;
    backup->status = STORE_CALL(backup->store, backup, backup->name, backup->flags, &backup->info);
    atomic_store(&backup->is_done, true);
}

/* Returns the statistic at `path`, or -1 if the statistics cannot be read. */
static double read_statistic(struct store *store, const char *path)
{
    struct varve_slice text = {0};
    if (STORE_CALL(store, read, VARVE_CLIENT_STATS, &text) != VARVE_OK)
        return -1;
    json_t *stats = api_parse(text);
    const double number = member_at_path(stats, path);
    json_decref(stats);
    return number;
}

/* Shows the progress of the backup until it is done. `store` is a second connection. */
static void show_backup_progress(struct backup *backup, struct store *store)
{
    struct progress progress;
    double bytes_at_start = -1; /* the statistic also counts earlier backups */
    progress_begin_bytes(&progress, "copying and checking", /* total */ 0);
    while (!atomic_load(&backup->is_done)) {
        sleep_us(POLL_US);
        const double bytes = read_statistic(store, "disk.backup_bytes");
        if (bytes < 0)
            continue; /* the backup itself will report the error */
        if (bytes_at_start < 0)
            bytes_at_start = bytes;
        progress_set(&progress, (uint64_t)(bytes - bytes_at_start));
    }
    progress_end(&progress);
}

/* Makes the backup, and waits for it. If progress can be shown, the request runs on another thread,
 * while this one polls the statistics. */
static enum varve_status make_backup(struct backup *backup)
{
    const struct thread_pool_options options = {.name = "backup", .high_priority_workers = 1};
    struct thread_pool *pool = NULL;
    struct store *second = NULL;
    atomic_store(&backup->is_done, false);
    if (!progress_is_wanted(/* has_output */ false) ||
        thread_pool_new(&options, &pool) != VARVE_OK) {
        run_backup(&backup->job);
        return backup->status;
    }

    /* Without a second connection, the backup runs without a progress line. */
    enum varve_status status = store_share(backup->store, &second);
    thread_pool_submit(pool, &backup->job);
    if (status == VARVE_OK)
        show_backup_progress(backup, second);
    thread_pool_free(pool); /* waits for the backup */
    if (second != NULL)
        (void)store_close(second); /* closes only this connection; the store stays open */
    return backup->status;
}

/* Waits until the store has more tables in quarantine than `before`. Returns false if that does not
 * happen in time, or if the number is unknown (-1). */
static bool wait_for_quarantine(struct store *store, double before)
{
    for (unsigned i = 0; before >= 0 && i < QUARANTINE_POLLS; i++) {
        double count = read_statistic(store, "disk.tables_damaged");
        if (count != before)
            return count > before;
        sleep_us(POLL_US);
    }
    return false;
}

/* Makes a backup with --salvage, which copies the readable parts of tables in quarantine. Damage
 * that is new still fails the backup, and the store then quarantines that table. So the backup is
 * retried for as long as the number of such tables grows. */
static enum varve_status make_salvage_backup(struct backup *backup)
{
    /* Poll on a second connection, so that the details of the backup's failure are kept. */
    struct store *second = NULL;
    RETURN_UNLESS_OK(store_share(backup->store, &second));
    enum varve_status status;
    double before;
    do {
        before = read_statistic(second, "disk.tables_damaged");
        status = make_backup(backup);
    } while (status == VARVE_CORRUPT && wait_for_quarantine(second, before));
    (void)store_close(second); /* closes only this connection */
    return status;
}

/* Prints the revision, size and place of a backup that was just made. */
static enum varve_status print_new_backup(const struct cli *cli, const struct backup *made,
                                          const char *path)
{
    const struct varve_client_backup *info = &made->info;
    if (GIVEN(cli, json))
        return output_tree(json_pack("{s:o, s:o, s:o, s:o, s:o}", "name", tree_text(made->name),
                                     "path", tree_text(path), "revision", tree_uint(info->revision),
                                     "files", tree_uint(info->files), "bytes",
                                     tree_uint(info->bytes)));

    return output_format("revision %" PRIu64 ", %" PRIu64 " files, %" PRIu64 " bytes, %s%s\n",
                         info->revision, info->files, info->bytes,
                         cli->store->client != NULL ? "on the server in " : "in ", path);
}

/* Prints what the server's response to a new backup has to say: that the backup holds only one
 * group, or why it had to be a full copy of the store's files. */
static void print_server_notes(const struct varve_client *client)
{
    const char *group = request_header(client, "X-Varve-Group");
    if (group != NULL)
        print_line(stderr, "warning: this backup holds only group %s of a sharded store", group);

    json_t *response = request_parse_response(client, 0);
    const char *note = json_string_value(json_object_get(response, "note"));
    if (note != NULL)
        cli_note("%s", note);
    json_decref(response);
}

/* Runs `varve backup create`: makes a backup, and prints where it is. `name` may be NULL. */
static enum cli_exit create_backup(struct cli *cli, const char *name)
{
    if (name != NULL && strcmp(name, "-") == 0) /* elsewhere that names the standard output */
        return cli_fail(CLI_USAGE,
                        "a backup is a directory; varve export writes to standard output");

    struct varve_client *client = cli->store->client;
    char now[TIME_BYTES];
    struct backup made = {
        .job = {.run = run_backup}, .store = cli->store, .name = name != NULL ? name : now};
    if (GIVEN(cli, salvage))
        made.flags |= VARVE_CLIENT_BACKUP_SALVAGE;
    if (GIVEN(cli, stale))
        made.flags |= VARVE_CLIENT_BACKUP_STALE;

    /* A backup without a name is named after the current second. If that name is taken, wait for
     * the next second. */
    const unsigned tries_max = name != NULL ? 1 : 3;
    enum varve_status status = VARVE_EXISTS;
    for (unsigned tries = 0; status == VARVE_EXISTS && tries < tries_max; tries++) {
        if (tries > 0)
            sleep_us(1000000);
        format_time(time(NULL), /* is_name */ true, now);
        if (GIVEN(cli, salvage))
            status = make_salvage_backup(&made);
        else
            status = make_backup(&made);
    }
    if (status != VARVE_OK)
        return cli_fail_store(cli, status, NULL);

    if (client != NULL)
        print_server_notes(client);
    if (made.info.tables_damaged > 0)
        cli_note("damaged tables in the backup: %" PRIu64, made.info.tables_damaged);

    /* Ask the server for the path. If that fails, the backup still exists, so print its name. */
    json_t *described = NULL;
    const char *path = made.name;
    if (client != NULL && read_backups(client, made.name, &described) == VARVE_OK)
        (void)json_unpack(described, "{s:s}", "path", &path);
    status = print_new_backup(cli, &made, path);
    json_decref(described);
    return output_exit_status(status);
}

/* Listing */

/* Prints the row of one backup. `width` is that of the column of names. */
static enum varve_status print_entry(json_t *entry, int width)
{
    const char *name = json_string_value(json_object_get(entry, "name"));
    char created[TIME_BYTES];
    if (name == NULL || !download_name_is_plain(name)) /* the server is not trusted */
        name = "?";
    if (json_object_get(entry, "unreadable") != NULL)
        return output_format("%-*s  cannot be read; see the server log\n", width, name);
    format_time((time_t)member_uint(entry, "created_at"), /* is_name */ false, created);
    return output_format("%-*s  %-20s  %12" PRIu64 "  %14" PRIu64 "\n", width, name, created,
                         member_uint(entry, "revision"), member_uint(entry, "bytes"));
}

/* Prints the table of a server's backups, with a heading only on a terminal. */
static enum varve_status print_list(json_t *backups)
{
    size_t width = strlen("NAME");
    for (size_t i = 0; i < json_array_size(backups); i++)
        width =
            max_u64(width, json_string_length(json_object_get(json_array_get(backups, i), "name")));
    width = min_u64(width, DOWNLOAD_NAME_BYTES);

    if (output_is_terminal())
        RETURN_UNLESS_OK(output_format("%-*s  %-20s  %12s  %14s\n", (int)width, "NAME", "CREATED",
                                       "REVISION", "BYTES"));
    for (size_t i = 0; i < json_array_size(backups); i++)
        RETURN_UNLESS_OK(print_entry(json_array_get(backups, i), (int)width));
    return VARVE_OK;
}

static enum varve_status list_backups(const struct cli *cli, struct varve_client *client)
{
    json_t *json = NULL;
    enum varve_status status = read_backups(client, NULL, &json);
    if (status == VARVE_OK && GIVEN(cli, json))
        status = output_json_line(request_response_body(client));
    else if (status == VARVE_OK)
        status = print_list(json_object_get(json, "backups"));
    json_decref(json);
    return status;
}

/*
 * Downloading. The file BACKUP lists the other files of a backup. It is downloaded first, under
 * UNFINISHED_NAME, and is renamed last. So a later attempt can tell to which backup the files in
 * the directory belong, and half a copy does not count as a backup. CURRENT is downloaded after all
 * other files, so half a copy does not open as a store either.
 */

#define UNFINISHED_NAME BACKUP_LIST_NAME ".partial"

struct backup_download {
    struct download download;
    struct download_list list;
    const struct download_file *list_file, *current; /* the files BACKUP and CURRENT */
    char finished[FILENAME_BYTES_MAX], unfinished[FILENAME_BYTES_MAX]; /* the paths of BACKUP */
    size_t present; /* listed files that the directory had before */
    uint64_t done_bytes;
    struct progress progress;
};

static void show_download_progress(void *context, uint64_t bytes)
{
    struct backup_download *copy = context;
    progress_set(&copy->progress, copy->done_bytes + bytes);
}

/* Counts an entry of the target directory. VARVE_EXISTS: it is no file of this backup. */
static enum varve_status check_entry(void *context, const char *name)
{
    struct backup_download *copy = context;
    if (strcmp(name, "lost+found") == 0 || strcmp(name, UNFINISHED_NAME) == 0)
        return VARVE_OK;
    copy->present++;
    return download_list_find(&copy->list, name) != NULL ? VARVE_OK : VARVE_EXISTS;
}

/* Whether the file at `path` has the size and the checksum of the file BACKUP of this backup. */
static bool is_this_backups_list(const struct backup_download *copy, const char *path)
{
    struct buf text = {0};
    const bool is_same =
        env_read_file(env_posix(), path, copy->list_file->bytes, &text) == VARVE_OK &&
        text.size == copy->list_file->bytes &&
        crc32c_extend(0, text.data, text.size) == copy->list_file->crc;
    buf_deinit(&text);
    return is_same;
}

/* Creates and locks the target directory. It may hold files from an earlier download of the same
 * backup, which then continues. VARVE_EXISTS: it holds anything else. The caller releases
 * `*ret_lock`, also after a failure. */
static enum varve_status claim_directory(struct backup_download *copy, struct env_lock **ret_lock)
{
    const char *dir = copy->download.dir;
    const enum varve_status status = env_make_dir(env_posix(), dir);
    if (status != VARVE_OK && status != VARVE_EXISTS)
        return status;
    RETURN_UNLESS_OK(env_lock_file(env_posix(), dir, ret_lock));
    RETURN_UNLESS_OK(env_list(env_posix(), dir, check_entry, copy));
    if (copy->present == 0 || is_this_backups_list(copy, copy->unfinished))
        return VARVE_OK;

    /* A finished download counts as unfinished again while its files are checked and repaired. */
    if (is_this_backups_list(copy, copy->finished))
        return env_rename(env_posix(), copy->finished, copy->unfinished);
    return VARVE_EXISTS;
}

/* Stores in the client why the target directory cannot be used, unless `status` is VARVE_OK.
 * Returns `status`. */
static enum varve_status explain_directory_status(const struct backup_download *copy,
                                                  enum varve_status status)
{
    const char *reason = NULL;
    switch (status) {
    case VARVE_OK:
        return VARVE_OK;
    case VARVE_EXISTS:
        reason = "it holds files that are not part of this backup; use a new directory";
        break;
    case VARVE_NOT_FOUND:
        reason = "its parent directory does not exist";
        break;
    case VARVE_LOCKED:
        reason = "another download is writing to it";
        break;
    default:
        reason = status_reason(status);
    }
    return request_fail(copy->download.client, status, "%s: %s", copy->download.dir, reason);
}

/* Downloads one file. The directory is synced first, so that a crash cannot keep this file and lose
 * earlier ones. */
static enum varve_status copy_file(struct backup_download *copy, const struct download_file *file)
{
    char path[FILENAME_BYTES_MAX];
    snprintf(path, sizeof path, "%s/%s", copy->download.dir,
             file == copy->list_file ? UNFINISHED_NAME : file->name);
    if (cli_interrupted)
        return explain_directory_status(copy, VARVE_CANCELLED);
    RETURN_UNLESS_OK(explain_directory_status(copy, env_sync_dir(env_posix(), copy->download.dir)));
    const enum varve_status status = download_file(&copy->download, &copy->list, file, path);
    copy->done_bytes += file->bytes;
    return status;
}

/* Downloads all files, and shows the progress. BACKUP comes first, because it tells a later attempt
 * whose files these are. CURRENT comes last, so that half a copy does not open as a store. */
static enum varve_status copy_files(struct backup_download *copy)
{
    const struct download_file *files = copy->list.files, *end = files + copy->list.count;
    uint64_t total = 0;
    for (const struct download_file *file = files; file < end; file++)
        total += file->bytes;
    progress_begin_bytes(&copy->progress, "downloading", total);

    enum varve_status status = copy_file(copy, copy->list_file);
    for (const struct download_file *file = files; status == VARVE_OK && file < end; file++)
        if (file != copy->list_file && file != copy->current)
            status = copy_file(copy, file);
    if (status == VARVE_OK)
        status = copy_file(copy, copy->current);
    progress_end(&copy->progress);
    return status;
}

/* Marks the download as complete, by giving BACKUP its name once all files are on stable storage.
 */
static enum varve_status finish_copy(struct backup_download *copy)
{
    char parent[FILENAME_BYTES_MAX];
    snprintf(parent, sizeof parent, "%s/..", copy->download.dir);
    RETURN_UNLESS_OK(env_sync_dir(env_posix(), copy->download.dir));
    RETURN_UNLESS_OK(env_rename(env_posix(), copy->unfinished, copy->finished));
    RETURN_UNLESS_OK(env_sync_dir(env_posix(), copy->download.dir));
    return env_sync_dir(env_posix(), parent); /* the directory itself may be new */
}

/* Downloads the files in copy->list, and prints how many there are. The caller releases
 * `*ret_lock`, which locks the directory, also after a failure. */
static enum varve_status copy_backup(const struct cli *cli, struct backup_download *copy,
                                     struct env_lock **ret_lock)
{
    copy->list_file = download_list_find(&copy->list, BACKUP_LIST_NAME);
    copy->current = download_list_find(&copy->list, "CURRENT");
    if (copy->list_file == NULL || copy->current == NULL)
        return request_fail(copy->download.client, VARVE_CORRUPT,
                            "the list of files does not describe a backup");

    RETURN_UNLESS_OK(explain_directory_status(copy, claim_directory(copy, ret_lock)));
    RETURN_UNLESS_OK(copy_files(copy));
    RETURN_UNLESS_OK(explain_directory_status(copy, finish_copy(copy)));

    /* The statistics leave out the file BACKUP, which only lists the others. */
    const uint64_t files = copy->list.count - 1, bytes = copy->done_bytes - copy->list_file->bytes;
    if (GIVEN(cli, json))
        return output_tree(
            json_pack("{s:o, s:o}", "files", tree_uint(files), "bytes", tree_uint(bytes)));
    return output_format("%" PRIu64 " files, %" PRIu64 " bytes; all checksums match\n", files,
                         bytes);
}

/* Runs `varve backup get`: downloads the server's backup `name` into the directory `dir`. */
static enum varve_status get_backup(const struct cli *cli, struct varve_client *client,
                                    const char *name, const char *dir)
{
    struct backup_download copy = {.download = {.client = client,
                                                .route = ROUTE,
                                                .dir = dir,
                                                .progress = show_download_progress,
                                                .context = &copy}};
    char route[sizeof ROUTE + DOWNLOAD_NAME_BYTES];
    if (strlen(dir) + DOWNLOAD_NAME_BYTES >= FILENAME_BYTES_MAX)
        return request_fail(client, VARVE_INVALID, "the name of the directory is too long");

    snprintf(route, sizeof route, ROUTE "/%s", name);
    snprintf(copy.finished, sizeof copy.finished, "%s/" BACKUP_LIST_NAME, dir);
    snprintf(copy.unfinished, sizeof copy.unfinished, "%s/" UNFINISHED_NAME, dir);
    RETURN_UNLESS_OK(
        download_list(&(struct download){.client = client, .route = route}, "GET", 0, &copy.list));

    struct env_lock *lock = NULL;
    const enum varve_status status = copy_backup(cli, &copy, &lock);
    if (lock != NULL)
        env_unlock_file(env_posix(), lock);
    download_list_deinit(&copy.list);
    return status;
}

/* The command */

enum backup_subcommand { CREATE, LS, GET, RM, TO, KEY, UNDO, VERSIONS };

static const char bucket_help[] =
    "BUCKET is a directory or s3://NAME/PREFIX. S3 credentials come from\n"
    "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or from AWS_PROFILE. The endpoint comes\n"
    "from AWS_REGION or AWS_ENDPOINT_URL.\n";

static const struct subcommand subcommands[] = {
    [CREATE] = {"create", "[NAME]", "create a one-off backup on the server", "monday", 0, 1,
                WITH(salvage) | WITH(stale)},
    [LS] = {"ls", "[BUCKET]",
            "list the server's backups, or the times in BUCKET that varve-tool restore can use",
            "s3://my-bucket/shop", 0, 1, WITH(key_file), .details = bucket_help},
    [GET] = {"get", "NAME DIR", "download a backup from the server", "monday /mnt/monday", 2, 2},
    [RM] = {"rm", "NAME|BUCKET",
            "remove a backup from the server, or with --history an earlier timeline from BUCKET",
            "monday", 1, 1, WITH(history) | WITH(yes) | WITH(key_file)},
    [TO] = {"to", "BUCKET --keep TIME", "back up continuously: copy the store and each change",
            "s3://my-bucket/shop --keep 14d", 1, 1,
            WITH(keep) | WITH(interval) | WITH(every) | WITH(group) | WITH(key_file),
            .required_options = WITH(keep), .details = bucket_help},
    [KEY] = {"key", "", "print a new key for encrypting a bucket", "",
             .details = "To save it: (umask 077 && set -C && varve backup key > backup.key)\n"},
    [UNDO] = {"undo", "BUCKET|NAME PREFIX|--all",
              "restore keys on the server: from BUCKET as of --until, or from a one-off backup",
              "s3://my-bucket/shop user/ --until 1h", 1, 2,
              WITH(until) | WITH(all) | WITH(overwrite) | WITH(yes) | WITH(history) | WITH(group) |
                  WITH(key_file),
              .details = bucket_help},
    [VERSIONS] = {"versions", "BUCKET KEY", "list the values that a key has had",
                  "s3://my-bucket/shop user/2 --since 1h", 2, 2,
                  WITH(since) | WITH(history) | WITH(group) | WITH(key_file),
                  .details = bucket_help},
    {NULL},
};

/* Runs ls, rm or get for the backups of a server. */
static enum cli_exit run_on_server(struct cli *cli, int count, char **operands)
{
    struct varve_client *client = cli->store->client;
    if (client == NULL)
        return cli_fail(CLI_USAGE, "varve backup %s needs a server, not a directory",
                        subcommands[cli->subcommand].name);
    if (GIVEN(cli, key_file))
        return cli_fail(CLI_USAGE, "--key-file needs a bucket");
    /* The name becomes a part of the URL. */
    if (count > 0 && !download_name_is_plain(operands[0]))
        return cli_fail(CLI_USAGE, "%s is not a valid backup name; see varve backup ls",
                        operands[0]);

    if (cli->subcommand == LS)
        return cli_report(cli, list_backups(cli, client));
    if (cli->subcommand == RM)
        return cli_report(cli, request_backups(client, "DELETE", operands[0]));
    return cli_report(cli, get_backup(cli, client, operands[0], operands[1]));
}

/* Runs the chosen subcommand of `varve backup`. */
static enum cli_exit backup(struct cli *cli, int count, char **operands)
{
    switch ((enum backup_subcommand)cli->subcommand) {
    case CREATE:
        return create_backup(cli, count > 0 ? operands[0] : NULL);
    case TO:
        return cli_backup_to(cli, operands[0]);
    case KEY:
        return cli_backup_key();
    case UNDO:
        return cli_backup_undo(cli, operands[0], count > 1 ? operands[1] : NULL);
    case VERSIONS:
        return cli_backup_versions(cli, operands[0], operands[1]);
    case LS:
        if (count > 0)
            return cli_backup_list_bucket(cli, operands[0]);
        break;
    case RM:
        if (GIVEN(cli, history))
            return cli_backup_remove_timeline(cli, operands[0]);
        if (GIVEN(cli, yes))
            return cli_fail(CLI_USAGE, "--yes needs a bucket and --history");
        break;
    case GET:
        break;
    }
    return run_on_server(cli, count, operands);
}

const struct cli_command command_backup = {
    .name = "backup",
    .operands = "SUBCOMMAND ...",
    .summary = "create, list, or download backups, or back up continuously to a bucket",
    .needs = NEEDS_STORE,
    .run = backup,
    .subcommands = subcommands,
};
