/* varve backup: makes a backup, and lists, downloads and removes those of a server. */
#include <stdatomic.h>
#include <string.h>
#include <time.h>

#include "base/crc32c.h"
#include "base/minmax.h"
#include "client/download.h"
#include "format/backup_list.h"
#include "os/env.h"
#include "os/sync.h"
#include "os/thread_pool.h"
#include "programs/cli/api.h"
#include "programs/cli/backup/subcommands.h"
#include "programs/cli/output.h"
#include "programs/common/print_line.h"
#include "json/tree.h"

#define ROUTE "/admin/backups"
#define WATCH_US 100000u
#define QUARANTINE_POLLS 300u /* maximum number of polls, one every WATCH_US */
#define TIME_BYTES 32u

static void time_format(time_t seconds, bool is_name, char ret_text[TIME_BYTES])
{
    struct tm date = {0};
    gmtime_r(&seconds, &date);
    if (is_name)
        strftime(ret_text, TIME_BYTES, "%Y%m%dT%H%M%SZ", &date);
    else
        strftime(ret_text, TIME_BYTES, "%Y-%m-%dT%H:%M:%SZ", &date);
}

/* Asks for the backup `name`, or with NULL for all. Sets `ret_json` (may be NULL) to the response,
 * which the caller frees. */
static enum varve_status ask(struct varve_client *client, const char *method, const char *name,
                             json_t **ret_json)
{
    struct request request = {.method = method,
                              .writes = ret_json == NULL,
                              .may_take_long = true,
                              .headers = {"Accept: application/json"}};
    enum varve_status status = target_begin(client, ROUTE);
    if (status == VARVE_OK && name != NULL &&
        buf_append_format(&client->target, "/%s", name) != VARVE_OK)
        return request_no_memory(client);
    if (status == VARVE_OK)
        status = request_perform(client, &request);
    if (status != VARVE_OK || ret_json == NULL)
        return status;
    *ret_json = api_parse(buf_slice(&client->response));
    if (json_is_array(json_object_get(*ret_json, name != NULL ? "files" : "backups")))
        return VARVE_OK;
    return request_fail(client, VARVE_CORRUPT, "unexpected response; is this server varved?");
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

/* Shows the progress of the backup, through a second connection. */
static void watch_backup(struct backup *backup, struct store *store)
{
    struct progress progress;
    double before = -1;
    progress_begin(&progress, "bytes copied and checked", false, 0);
    while (!atomic_load(&backup->is_done)) {
        struct varve_slice text = {0};
        sleep_us(WATCH_US);
        if (STORE_CALL(store, read, VARVE_CLIENT_STATS, &text) != VARVE_OK)
            continue; /* the backup itself will report the error */
        json_t *stats = api_parse(text);
        double bytes = member_at_path(stats, "disk.backup_bytes");
        json_decref(stats);
        before = before < 0 ? bytes : before;
        progress_set(&progress, (uint64_t)(bytes - before));
    }
    progress_end(&progress);
}

static enum varve_status make_backup(struct backup *backup)
{
    const struct thread_pool_options options = {.name = "backup", .high_priority_workers = 1};
    struct thread_pool *pool = NULL;
    struct store *watched = NULL;
    if (!progress_is_wanted(false) || thread_pool_new(&options, &pool) != VARVE_OK) {
        run_backup(&backup->job);
        return backup->status;
    }
    enum varve_status status = store_share(backup->store, &watched);
    thread_pool_submit(pool, &backup->job);
    if (status == VARVE_OK)
        watch_backup(backup, watched);
    thread_pool_free(pool); /* waits for the backup */
    if (watched != NULL)
        (void)store_close(watched); /* closes only this connection; the store stays open */
    return backup->status;
}

/* Returns the number of tables in quarantine, or -1 if the statistics cannot be read. */
static double count_damaged(struct store *store)
{
    struct varve_slice text = {0};
    if (STORE_CALL(store, read, VARVE_CLIENT_STATS, &text) != VARVE_OK)
        return -1;
    json_t *stats = api_parse(text);
    double count = member_at_path(stats, "disk.tables_damaged");
    json_decref(stats);
    return count;
}

static bool wait_for_quarantine(struct store *store, double before)
{
    for (unsigned i = 0; before >= 0 && i < QUARANTINE_POLLS; i++) {
        double count = count_damaged(store);
        if (count != before)
            return count > before;
        sleep_us(WATCH_US);
    }
    return false;
}

/* A backup that finds new damage fails, and the store then quarantines the table. So the backup is
 * retried while the number of quarantined tables grows. Polling uses a second connection, so that
 * it does not overwrite the backup's error details. */
static enum varve_status salvage(struct backup *backup)
{
    struct store *watched = NULL;
    enum varve_status status = store_share(backup->store, &watched);
    if (status != VARVE_OK)
        return status;
    double before = 0;
    do {
        before = count_damaged(watched);
        atomic_store(&backup->is_done, false);
        status = make_backup(backup);
    } while (status == VARVE_CORRUPT && wait_for_quarantine(watched, before));
    (void)store_close(watched); /* closes only this connection */
    return status;
}

static enum varve_status print_made(const struct cli *cli, const struct backup *made,
                                    const char *path)
{
    const struct varve_client_backup *info = &made->info;
    if (GIVEN(cli, json))
        return output_tree(json_pack("{s:o, s:o, s:o, s:o, s:o}", "name", tree_text(made->name),
                                     "path", tree_text(path), "revision", tree_uint(info->revision),
                                     "files", tree_uint(info->files), "bytes",
                                     tree_uint(info->bytes)));

    enum varve_status status = output_format(
        "revision %" PRIu64 ", %" PRIu64 " files, %" PRIu64 " bytes, %s", info->revision,
        info->files, info->bytes, cli->store->client != NULL ? "on the server in " : "in ");
    if (status == VARVE_OK)
        status = output_key(varve_slice_str(path));
    return status == VARVE_OK ? output_text("\n") : status;
}

/* Passes on why the server had to copy the store, if its last response says so. */
static void print_note(const struct varve_client *client)
{
    json_t *response = api_parse(buf_slice(&client->response));
    const char *note = json_string_value(json_object_get(response, "note"));
    if (note != NULL)
        (void)cli_fail(CLI_OK, "%s", note);
    json_decref(response);
}

static enum cli_exit make(struct cli *cli, const char *name)
{
    struct varve_client *client = cli->store->client;
    char now[TIME_BYTES];
    struct backup made = {
        .job = {.run = run_backup}, .store = cli->store, .name = name != NULL ? name : now};
    if (GIVEN(cli, salvage))
        made.flags |= VARVE_CLIENT_BACKUP_SALVAGE;
    if (GIVEN(cli, stale))
        made.flags |= VARVE_CLIENT_BACKUP_STALE;

    enum varve_status status = VARVE_EXISTS;
    /* A backup without a name is named for the current second. If that name exists, try the next
     * second. */
    for (unsigned tries = 0; status == VARVE_EXISTS && tries < (name != NULL ? 1u : 3u); tries++) {
        sleep_us(tries > 0 ? 1000000 : 0);
        time_format(time(NULL), true, now);
        atomic_store(&made.is_done, false);
        status = GIVEN(cli, salvage) ? salvage(&made) : make_backup(&made);
    }
    if (status != VARVE_OK)
        return cli_fail_store(cli, status, NULL);

    const char *group = client != NULL ? request_header(client, "X-Varve-Group") : NULL;
    if (group != NULL)
        print_line(stderr, "warning: this backup holds only group %s of a sharded store", group);
    if (client != NULL)
        print_note(client);
    if (made.info.tables_damaged > 0)
        (void)cli_fail(CLI_OK, "damaged tables in the backup: %" PRIu64, made.info.tables_damaged);

    /* The backup is made, even if the server does not say where. */
    json_t *described = NULL;
    const char *path = made.name;
    if (client != NULL && ask(client, "GET", made.name, &described) == VARVE_OK)
        (void)json_unpack(described, "{s:s}", "path", &path);
    status = print_made(cli, &made, path);
    json_decref(described);
    return status == VARVE_OK ? CLI_OK : CLI_OTHER;
}

/* Listing */

static enum varve_status print_entry(json_t *entry, int width)
{
    const char *name = json_string_value(json_object_get(entry, "name"));
    char created[TIME_BYTES];
    if (name == NULL || !download_name_is_plain(name))
        name = "?";
    if (json_object_get(entry, "unreadable") != NULL)
        return output_format("%-*s  cannot be read; see the server log\n", width, name);
    time_format((time_t)json_integer_value(json_object_get(entry, "created_at")), false, created);
    return output_format("%-*s  %-20s  %12" JSON_INTEGER_FORMAT "  %14" JSON_INTEGER_FORMAT "\n",
                         width, name, created,
                         json_integer_value(json_object_get(entry, "revision")),
                         json_integer_value(json_object_get(entry, "bytes")));
}

static enum varve_status print_list(json_t *backups)
{
    size_t width = strlen("NAME");
    for (size_t i = 0; i < json_array_size(backups); i++)
        width =
            max_u64(width, json_string_length(json_object_get(json_array_get(backups, i), "name")));
    width = min_u64(width, DOWNLOAD_NAME_BYTES);
    enum varve_status status = output_is_terminal()
                                   ? output_format("%-*s  %-20s  %12s  %14s\n", (int)width, "NAME",
                                                   "CREATED", "REVISION", "BYTES")
                                   : VARVE_OK;
    for (size_t i = 0; status == VARVE_OK && i < json_array_size(backups); i++)
        status = print_entry(json_array_get(backups, i), (int)width);
    return status;
}

static enum varve_status list(const struct cli *cli, struct varve_client *client)
{
    json_t *json = NULL;
    enum varve_status status = ask(client, "GET", NULL, &json);
    if (status == VARVE_OK && GIVEN(cli, json)) {
        status = output_json(buf_slice(&client->response));
        if (status == VARVE_OK)
            status = output_text("\n");
    } else if (status == VARVE_OK) {
        status = print_list(json_object_get(json, "backups"));
    }
    json_decref(json);
    return status;
}

/*
 * Downloading. The file BACKUP comes first, as UNFINISHED_NAME, and gets its own name last. So it
 * tells a later attempt whose files the directory has, and half a copy is no backup. CURRENT comes
 * after all other files, so half a copy is no store either.
 */

#define UNFINISHED_NAME BACKUP_LIST_NAME ".partial"

struct copy {
    struct download download;
    struct download_list list;
    const struct download_file *identity, *current; /* the files BACKUP and CURRENT */
    char finished[FILENAME_BYTES_MAX], unfinished[FILENAME_BYTES_MAX]; /* the paths of BACKUP */
    size_t present; /* listed files that the directory had before */
    uint64_t done_bytes;
    struct progress progress;
};

static void show_progress(void *context, uint64_t bytes)
{
    struct copy *copy = context;
    progress_set(&copy->progress, copy->done_bytes + bytes);
}

static enum varve_status check_entry(void *context, const char *name)
{
    struct copy *copy = context;
    if (strcmp(name, "lost+found") == 0 || strcmp(name, UNFINISHED_NAME) == 0)
        return VARVE_OK;
    copy->present++;
    return download_list_find(&copy->list, name) != NULL ? VARVE_OK : VARVE_EXISTS;
}

static bool is_identity(const struct copy *copy, const char *path)
{
    struct buf text = {0};
    const bool is_same =
        env_read_file(env_posix(), path, copy->identity->bytes, &text) == VARVE_OK &&
        text.size == copy->identity->bytes &&
        crc32c_extend(0, text.data, text.size) == copy->identity->crc;
    buf_deinit(&text);
    return is_same;
}

/* Creates and locks the directory. VARVE_EXISTS: it has anything but files of this backup. */
static enum varve_status take_dir(struct copy *copy, struct env_lock **ret_lock)
{
    const char *dir = copy->download.dir;
    enum varve_status status = env_make_dir(env_posix(), dir);
    if (status == VARVE_OK || status == VARVE_EXISTS)
        status = env_lock_file(env_posix(), dir, ret_lock);
    if (status == VARVE_OK)
        status = env_list(env_posix(), dir, check_entry, copy);
    if (status != VARVE_OK || copy->present == 0 || is_identity(copy, copy->unfinished))
        return status;
    return is_identity(copy, copy->finished)
               ? env_rename(env_posix(), copy->finished, copy->unfinished)
               : VARVE_EXISTS;
}

static enum varve_status fail_dir(const struct copy *copy, enum varve_status status)
{
    const char *reason = NULL;
    switch (status) {
    case VARVE_OK:
        return VARVE_OK;
    case VARVE_EXISTS:
        reason = "it has other files than those of this backup; name a new directory";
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

/* The directory is synced first, so that no crash keeps this file and loses those before it. */
static enum varve_status copy_file(struct copy *copy, const struct download_file *file)
{
    char path[FILENAME_BYTES_MAX];
    snprintf(path, sizeof path, "%s/%s", copy->download.dir,
             file == copy->identity ? UNFINISHED_NAME : file->name);
    enum varve_status status =
        cli_interrupted ? VARVE_CANCELLED : env_sync_dir(env_posix(), copy->download.dir);
    if (status != VARVE_OK)
        return fail_dir(copy, status);
    status = download_file(&copy->download, &copy->list, file, path);
    copy->done_bytes += file->bytes;
    return status;
}

static enum varve_status copy_files(struct copy *copy)
{
    const struct download_file *files = copy->list.files, *end = files + copy->list.count;
    uint64_t total = 0;
    for (const struct download_file *file = files; file < end; file++)
        total += file->bytes;
    progress_begin(&copy->progress, "bytes", false, total);
    enum varve_status status = copy_file(copy, copy->identity);
    for (const struct download_file *file = files; status == VARVE_OK && file < end; file++)
        if (file != copy->identity && file != copy->current)
            status = copy_file(copy, file);
    if (status == VARVE_OK)
        status = copy_file(copy, copy->current);
    progress_end(&copy->progress);
    return status;
}

static enum varve_status finish_copy(struct copy *copy)
{
    char parent[FILENAME_BYTES_MAX];
    snprintf(parent, sizeof parent, "%s/..", copy->download.dir);
    enum varve_status status = env_sync_dir(env_posix(), copy->download.dir);
    if (status == VARVE_OK)
        status = env_rename(env_posix(), copy->unfinished, copy->finished);
    if (status == VARVE_OK)
        status = env_sync_dir(env_posix(), copy->download.dir);
    if (status == VARVE_OK)
        status = env_sync_dir(env_posix(), parent);
    return fail_dir(copy, status);
}

static enum varve_status get(const struct cli *cli, struct varve_client *client, const char *name,
                             const char *dir)
{
    struct copy copy = {.download = {.client = client,
                                     .route = ROUTE,
                                     .dir = dir,
                                     .progress = show_progress,
                                     .context = &copy}};
    struct env_lock *lock = NULL;
    char route[sizeof ROUTE + DOWNLOAD_NAME_BYTES];
    if (strlen(dir) + DOWNLOAD_NAME_BYTES >= FILENAME_BYTES_MAX)
        return request_fail(client, VARVE_INVALID, "the name of the directory is too long");

    snprintf(route, sizeof route, ROUTE "/%s", name);
    snprintf(copy.finished, sizeof copy.finished, "%s/" BACKUP_LIST_NAME, dir);
    snprintf(copy.unfinished, sizeof copy.unfinished, "%s/" UNFINISHED_NAME, dir);

    enum varve_status status =
        download_list(&(struct download){.client = client, .route = route}, "GET", 0, &copy.list);
    if (status != VARVE_OK)
        return status;

    copy.identity = download_list_find(&copy.list, BACKUP_LIST_NAME);
    copy.current = download_list_find(&copy.list, "CURRENT");
    status = copy.identity != NULL && copy.current != NULL
                 ? fail_dir(&copy, take_dir(&copy, &lock))
                 : request_fail(client, VARVE_CORRUPT, "the list of files is not that of a backup");

    if (status == VARVE_OK)
        status = copy_files(&copy);
    if (status == VARVE_OK)
        status = finish_copy(&copy);

    /* The figures leave out the file BACKUP, which only lists the others. */
    if (status == VARVE_OK)
        status =
            GIVEN(cli, json)
                ? output_tree(json_pack("{s:o, s:o}", "files", tree_uint(copy.list.count - 1),
                                        "bytes", tree_uint(copy.done_bytes - copy.identity->bytes)))
                : output_format("%zu files, %" PRIu64 " bytes; all checksums match\n",
                                copy.list.count - 1, copy.done_bytes - copy.identity->bytes);

    if (lock != NULL)
        env_unlock_file(env_posix(), lock);
    download_list_deinit(&copy.list);
    return status;
}

/* Returns the number of operands of a subcommand, with its name; 0 if there is no such one. */
static int count_operands(const char *subcommand)
{
    if (strcmp(subcommand, "ls") == 0 || strcmp(subcommand, "key") == 0)
        return 1;
    if (strcmp(subcommand, "rm") == 0 || strcmp(subcommand, "to") == 0)
        return 2;
    if (strcmp(subcommand, "get") == 0 || strcmp(subcommand, "undo") == 0 ||
        strcmp(subcommand, "versions") == 0)
        return 3;
    return 0;
}

/* Runs ls, rm or get for the backups of a server. */
static enum cli_exit manage(struct cli *cli, int count, char **operands)
{
    struct varve_client *client = cli->store->client;
    const char *first = operands[0];
    if (client == NULL)
        return cli_fail(CLI_USAGE, "varve backup %s is for the backups of a server", first);
    /* The name becomes a part of the URL. */
    if (count > 1 && !download_name_is_plain(operands[1]))
        return cli_fail(CLI_USAGE, "no backup can be called %s; see varve backup ls", operands[1]);

    enum varve_status status = VARVE_OK;
    if (strcmp(first, "ls") == 0)
        status = list(cli, client);
    else if (strcmp(first, "rm") == 0)
        status = ask(client, "DELETE", operands[1], NULL);
    else
        status = get(cli, client, operands[1], operands[2]);
    return status == VARVE_OK ? CLI_OK : cli_fail_store(cli, status, NULL);
}

static enum cli_exit fail_usage(void)
{
    return cli_fail(
        CLI_USAGE,
        "usage: varve backup [NAME] [--salvage] [--stale] | ls [BUCKET] | get "
        "NAME DIR | rm NAME | to BUCKET [--interval|--every|--keep TIME] | key | undo "
        "BUCKET PREFIX --until WHEN | undo NAME PREFIX | versions BUCKET KEY [--since WHEN]");
}

#define WITH_MAKE (WITH(salvage) | WITH(stale))
#define WITH_SEND (WITH(key_file) | WITH(interval) | WITH(every) | WITH(keep))
#define WITH_UNDO                                                                                  \
    (WITH(key_file) | WITH(until) | WITH(history) | WITH(overwrite) | WITH(yes) | WITH(group))
#define WITH_VERSIONS (WITH(key_file) | WITH(since) | WITH(history))

/* Whether no option was given but the global ones and those in `allowed`. */
static bool options_fit(const struct cli *cli, uint64_t allowed)
{
    for (size_t i = 0; i < OPTION_COUNT; i++)
        if (cli->options[i].given && ((allowed | WITH_GLOBAL) >> i & 1) == 0)
            return false;
    return true;
}

static enum cli_exit backup(struct cli *cli, int count, char **operands)
{
    const char *first = count > 0 ? operands[0] : "";
    const int needed = count_operands(first);
    if (strcmp(first, "-") == 0)
        return cli_fail(CLI_USAGE,
                        "a backup is a directory; varve export writes to standard output");

    /* Any word that is no subcommand is the name of a new backup. */
    if (needed == 0 && count <= 1) {
        if (!options_fit(cli, WITH_MAKE))
            return fail_usage();
        return make(cli, count > 0 ? first : NULL);
    }

    if (count == 2 && strcmp(first, "to") == 0 && options_fit(cli, WITH_SEND))
        return cli_backup_to(cli, operands[1]);
    if (count == 2 && strcmp(first, "ls") == 0 && options_fit(cli, WITH(key_file)))
        return cli_backup_list_bucket(cli, operands[1]);
    if (count == 3 && strcmp(first, "undo") == 0 && options_fit(cli, WITH_UNDO))
        return cli_backup_undo(cli, operands[1], operands[2]);
    if (count == 3 && strcmp(first, "versions") == 0 && options_fit(cli, WITH_VERSIONS))
        return cli_backup_versions(cli, operands[1], operands[2]);
    if (count != needed || !options_fit(cli, 0))
        return fail_usage();
    return strcmp(first, "key") == 0 ? cli_backup_key() : manage(cli, count, operands);
}

static void print_details(void)
{
    printf("  backup [NAME]        make a backup on the server\n"
           "  backup ls            list the server's backups\n"
           "  backup get NAME DIR  download one\n"
           "  backup rm NAME       remove one\n"
           "  backup to BUCKET     copy the store and all its changes, until interrupted\n"
           "  backup ls BUCKET     show the times that varve-tool restore can bring back\n"
           "  backup key           print a new key, for --key-file\n"
           "  backup undo BUCKET PREFIX --until WHEN\n"
           "                       bring the keys of that moment back into the server\n"
           "  backup undo NAME PREFIX\n"
           "                       the same from a backup on the server, or in a directory\n"
           "  backup versions BUCKET KEY [--since WHEN]\n"
           "                       list a key's value at that moment, and each later change\n"
           "\n"
           "BUCKET is a folder, or s3://NAME/PREFIX. S3 takes its keys from AWS_ACCESS_KEY_ID and\n"
           "AWS_SECRET_ACCESS_KEY or from AWS_PROFILE, and its address from AWS_REGION or\n"
           "AWS_ENDPOINT_URL.\n");
}

const struct command command_backup = {
    .name = "backup",
    .operands = "[NAME]",
    .summary = "make a backup; or back up continuously: backup to BUCKET",
    .options = WITH_MAKE | WITH_SEND | WITH_UNDO | WITH_VERSIONS,
    .operands_max = 3,
    .needs = NEEDS_STORE,
    .run = backup,
    .print_details = print_details,
};
