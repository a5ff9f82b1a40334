/*
 * The routes of /admin/backup, /admin/backups and /offsite, and the download of files. Workers
 * make, list and remove backups, because that waits for a disk, and may take long. The folder is
 * always the configured one: the name in a request has no slash and no leading dot, so it cannot
 * refer to a path outside the folder. Names with the suffix of an unfinished backup are refused,
 * because the engine would remove such a backup. Details of folder errors go to the log, not to the
 * client.
 */
#include "service/routes/routes.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <unistd.h>

#include <varve/changes.h>

#include "base/minmax.h"
#include "os/clock.h"
#include "os/env.h"
#include "service/backup/backup_dir.h"
#include "service/body/request_body_json.h"
#include "service/config/limits.h"
#include "service/http/exchange.h"
#include "service/http/stream.h"
#include "service/message/access_control.h"
#include "shards/shards.h"
#include "json/jansson_tree.h"

#define HISTORY_BYTES 17u /* with the NUL */

static const char *const no_params[] = {NULL};

static enum varve_status require_folder(struct exchange *exchange)
{
    if (exchange->loop->service->config->backup_dir[0] != '\0')
        return VARVE_OK;
    return problem_set(
        &exchange->problem, PROBLEM_NO_BACKUP_DIR,
        "no backup directory is configured: create one and start varved with backup_dir set to it");
}

/* Checks that the token may use the backup `name`. The scope `backup` is enough only for the
 * backups that `varve backup to` makes for itself. */
static enum varve_status require_access(struct exchange *exchange, const char *name)
{
    if (backup_name_is_offsite(name))
        return VARVE_OK;
    return access_require(&exchange->access, TOKEN_ADMIN, &exchange->problem);
}

static const char *history_format(uint64_t history, char ret_text[HISTORY_BYTES])
{
    snprintf(ret_text, HISTORY_BYTES, "%016" PRIx64, history);
    return ret_text;
}

/* POST /admin/backup */

static enum varve_status prepare_backup(struct exchange *exchange)
{
    return content_type_choose(&exchange->fields, REPRESENTATION_JSON, &exchange->representation,
                               &exchange->problem);
}

/* Responds with the description of a backup that has just been made. */
static enum exchange_outcome respond_backup_info(struct exchange *exchange, const char *name,
                                                 const struct varve_backup_info *info,
                                                 const char *note)
{
    json_t *body = json_object();
    tree_set(&body, "name", tree_text(name));
    tree_set(&body, "history", tree_id(info->history));
    tree_set(&body, "revision", tree_uint(info->revision));
    tree_set(&body, "files", tree_uint(info->files));
    tree_set(&body, "bytes", tree_uint(info->bytes));
    if (info->tables_damaged > 0)
        tree_set(&body, "tables_damaged", tree_uint(info->tables_damaged));
    if (note[0] != '\0')
        tree_set(&body, "note", tree_text(note));
    return route_respond_json(exchange, tree_write(body, &exchange->response.body));
}

/* Responds with the problem for a backup that could not be made, and has failed with `status`. */
static enum exchange_outcome fail_backup(struct exchange *exchange, enum varve_status status)
{
    struct problem *problem = &exchange->problem;
    switch (status) {
    case VARVE_EXISTS:
        (void)problem_set(problem, PROBLEM_CONFLICT, "a backup with this name already exists");
        break;
    case VARVE_LOCKED:
        (void)problem_set(problem, PROBLEM_CONFLICT, "a backup with this name is being created");
        break;
    case VARVE_NOT_FOUND:
    case VARVE_INVALID:
        (void)problem_set(problem, PROBLEM_BACKUP_FAILED,
                          "the backup directory cannot be used; see the server log");
        break;
    case VARVE_CORRUPT:
        (void)problem_set(problem, PROBLEM_CORRUPTION,
                          "a store file is damaged (see the server log); varve backup create "
                          "--salvage (\"salvage\": true) backs up everything else");
        break;
    case VARVE_IO:
        (void)problem_set(problem, PROBLEM_BACKUP_FAILED,
                          "the backup could not be written or read; the server log says why");
        break;
    case VARVE_CANCELLED:
        (void)problem_set(problem, PROBLEM_DRAINING,
                          "the server is shutting down; no backup was made");
        break;
    default:
        return exchange_fail(exchange, status);
    }
    return exchange_refuse(exchange);
}

/* Makes the backup on a worker, and sets the response or the problem, so it always returns
 * VARVE_OK. exchange->value holds the arguments: one byte for the salvage flag, then the
 * NUL-terminated name. */
static enum varve_status run_backup(struct exchange *exchange)
{
    const char *name = (const char *)exchange->value.data + 1;
    const unsigned flags = exchange->value.data[0] != 0 ? VARVE_BACKUP_SALVAGE : 0;
    struct varve_backup_info info = {0};
    char note[BACKUP_NOTE_BYTES];
    enum varve_status status = backup_dir_make(exchange->loop->service, name, flags,
                                               exchange->work.reads_stale, &info, note);

    /* A base keeps old tables on the disk, and a client that has gone would never remove it. */
    if (status == VARVE_OK && backup_name_is_base(name) &&
        cancel_get(&exchange->work.cancel) == CANCEL_CLIENT_GONE)
        (void)!backup_dir_remove(exchange->loop->service, name); /* it logs a failure */

    if (status == VARVE_OK) {
        (void)respond_backup_info(exchange, name, &info, note);
    } else if (status == VARVE_NO_SPACE && note[0] != '\0') {
        /* The store had to be copied instead of linked, and did not fit. The note says why. */
        (void)problem_set(&exchange->problem, PROBLEM_NO_SPACE, "%s", note);
        (void)exchange_refuse(exchange);
    } else {
        (void)fail_backup(exchange, status);
    }
    return VARVE_OK;
}

/* Handles POST /admin/backup: checks the request, and has a worker make the backup. */
static enum exchange_outcome handle_backup(struct exchange *exchange)
{
    char name[BACKUP_NAME_BYTES];
    struct problem *problem = &exchange->problem;
    bool salvage = false;
    enum varve_status status =
        request_body_parse_backup(buf_slice(&exchange->body), name, &salvage, problem);
    if (status == VARVE_OK)
        status = require_access(exchange, name);
    if (status == VARVE_OK && !backup_name_is_base(name))
        status = require_folder(exchange);
    if (status != VARVE_OK)
        return exchange_refuse(exchange);

    /* run_backup gets its arguments in exchange->value: a byte for the flag, and then the name. */
    status = buf_append(&exchange->value, &(const uint8_t){salvage}, 1);
    if (status == VARVE_OK)
        status = buf_append(&exchange->value, name, strlen(name) + 1);
    if (status != VARVE_OK)
        return exchange_fail(exchange, status);

    /* Have the loop notice at once if the client of a base goes. Otherwise it does so later. */
    if (backup_name_is_base(name))
        (void)event_loop_watch(exchange->loop, exchange->peer, EPOLLRDHUP | EPOLLONESHOT);
    return exchange_work(exchange, THREAD_JOB_LOW, run_backup, exchange_is_done);
}

static const char *const backup_params[] = {"consistency", NULL};
const struct route backup_route = {
    .meter = METER_ADMIN,
    .scopes = TOKEN_ADMIN | TOKEN_BACKUP,
    .needs_store = true,
    .may_be_stale = true,
    .takes_body = true,
    .needs_body = true,
    .params = backup_params,
    .prepare = prepare_backup,
    .handle = handle_backup,
};

/* Downloads of files, also those of checkpoints. Scanners read them, a chunk at a time. */

/* Responds with the problem for a request that could not list, describe or remove a backup, or open
 * a file of a backup or checkpoint. */
static enum exchange_outcome fail_folder_request(struct exchange *exchange,
                                                 enum varve_status status)
{
    struct problem *problem = &exchange->problem;
    const bool is_backup = slice_begins(exchange->target.path, varve_slice_str(BACKUP_PATH));
    const bool is_download = exchange->state != NULL; /* only route_send_file has a state */

    /* Each node has its own backups, and behind a load balancer the client cannot tell which one it
     * has asked. */
    const struct service_config *config = exchange->loop->service->config;
    const bool is_node = config_is_node(config);
    if (status == VARVE_NOT_FOUND)
        (void)problem_set(problem, PROBLEM_NOT_FOUND, "there is no such %s%s%s%s",
                          is_backup ? "backup" : "checkpoint", is_node ? " on node " : "",
                          is_node ? config->node_name : "", is_download ? ", or no such file" : "");
    else if (status == VARVE_LOCKED || status == VARVE_EXISTS)
        (void)problem_set(problem, PROBLEM_CONFLICT,
                          "the backup is in use or contains files that do not belong to it; the "
                          "server log says which");
    else if (status == VARVE_CORRUPT || status == VARVE_UNSUPPORTED)
        (void)problem_set(
            problem, PROBLEM_CORRUPTION,
            "the backup is damaged, or has a newer format; the server log says which");
    else
        return exchange_fail(exchange, status);
    return exchange_refuse(exchange);
}

struct served_file {
    route_open_fn *open;
    route_progress_fn *on_progress;
    int fd; /* -1: not open */
    uint64_t left_bytes;
};

static void free_download(void *state)
{
    struct served_file *download = state;
    if (download->fd >= 0)
        close(download->fd);
    free(download);
}

static enum varve_status run_open(struct exchange *exchange)
{
    struct served_file *download = exchange->state;
    return download->open(exchange, &download->fd, &download->left_bytes);
}

/* Reads the download's next bytes into the empty `chunk`. VARVE_END: no more bytes follow. */
static enum varve_status read_chunk(struct exchange *exchange, struct buf *chunk)
{
    struct served_file *download = exchange->state;
    const size_t wanted = min_u64(download->left_bytes, LIMIT_SCAN_CHUNK_BYTES);
    if (wanted == 0)
        return VARVE_END;
    download->on_progress(exchange);

    RETURN_UNLESS_OK(buf_reserve(chunk, wanted));
    const ssize_t size = read(download->fd, chunk->data, wanted);
    if (size < 0)
        return status_of_errno(errno);
    if (size == 0) /* the file is shorter than it was when it was opened */
        return status_raise(VARVE_CORRUPT);
    chunk->size = (size_t)size;
    download->left_bytes -= chunk->size;
    return download->left_bytes > 0 ? VARVE_OK : VARVE_END;
}

static enum exchange_outcome send_file(struct exchange *exchange, enum varve_status status)
{
    const struct served_file *download = exchange->state;
    if (status != VARVE_OK)
        return fail_folder_request(exchange, status);
    if (exchange->method != METHOD_HEAD && download->left_bytes > 0)
        return stream_begin_bytes(exchange, read_chunk);
    exchange->response.is_length_only = exchange->method == METHOD_HEAD;
    exchange->response.length = download->left_bytes;
    return exchange_respond(exchange, HTTP_OK, representation_types[REPRESENTATION_RAW]);
}

enum exchange_outcome route_send_file(struct exchange *exchange, route_open_fn *open,
                                      route_progress_fn *on_progress)
{
    struct served_file *download = exchange_new_state(exchange, sizeof *download, free_download);
    if (download == NULL)
        return exchange_refuse(exchange);
    *download = (struct served_file){.open = open, .on_progress = on_progress, .fd = -1};
    return exchange_work(exchange, THREAD_JOB_HIGH, run_open, send_file);
}

/* /admin/backups. They need no store. */

/* Postpones the expiry of the backup that exchange->value names, if it is a base. */
static void keep_base(struct exchange *exchange)
{
    const char *name = (const char *)exchange->value.data;
    if (backup_name_is_base(name))
        checkpoints_mark_used(&exchange->loop->service->checkpoints, varve_slice_str(name));
}

/* Parses the path /admin/backups/NAME[/FILE], and checks the token's access to that backup. Leaves
 * NAME, a NUL and FILE in exchange->value. On failure the problem is set. */
static enum varve_status parse_backup_path(struct exchange *exchange)
{
    struct varve_slice file = slice_skip(exchange->target.path, strlen(BACKUP_PATH)), name = {0};
    (void)slice_take_part(&file, '/', &name);
    enum varve_status status =
        percent_decode(name, /* form */ false, &exchange->target.decoded, &name);
    if (status == VARVE_INVALID || (status == VARVE_OK && !backup_name_is_valid(name)))
        return problem_set(&exchange->problem, PROBLEM_NOT_FOUND,
                           "this is not a valid backup name");

    if (status == VARVE_OK)
        status = buf_append_format(&exchange->value, "%.*s%c", (int)name.size,
                                   (const char *)name.data, '\0');
    if (status == VARVE_OK)
        status = buf_append_slice(&exchange->value, file);
    if (status != VARVE_OK)
        return exchange_set_status(exchange, status);

    const char *text = (const char *)exchange->value.data;
    if (!backup_name_is_base(text))
        RETURN_UNLESS_OK(require_folder(exchange));
    RETURN_UNLESS_OK(require_access(exchange, text));
    keep_base(exchange);
    return VARVE_OK;
}

/* Lists all backups, or removes or describes the one that exchange->value names. */
static enum varve_status run_folder_request(struct exchange *exchange)
{
    struct service *service = exchange->loop->service;
    const char *name = (const char *)exchange->value.data;
    if (exchange->value.size == 0) /* the path has no name */
        return backup_dir_list(service, &exchange->response.body);
    if (exchange->method == METHOD_DELETE)
        return backup_dir_remove(service, name);
    return backup_dir_describe(service, name, &exchange->response.body);
}

static enum exchange_outcome finish_folder_request(struct exchange *exchange,
                                                   enum varve_status status)
{
    if (status != VARVE_OK)
        return fail_folder_request(exchange, status);
    if (exchange->method == METHOD_DELETE)
        return exchange_respond(exchange, HTTP_NO_CONTENT, NULL);
    return exchange_respond(exchange, HTTP_OK, representation_types[REPRESENTATION_JSON]);
}

static enum exchange_outcome handle_folder_request(struct exchange *exchange)
{
    return exchange_work(exchange, THREAD_JOB_LOW, run_folder_request, finish_folder_request);
}

static enum varve_status open_file(struct exchange *exchange, int *ret_fd, uint64_t *ret_bytes)
{
    const char *name = (const char *)exchange->value.data;
    return backup_dir_open_file(exchange->loop->service, name,
                                slice_skip(buf_slice(&exchange->value), strlen(name) + 1), ret_fd,
                                ret_bytes);
}

static enum exchange_outcome handle_file(struct exchange *exchange)
{
    return route_send_file(exchange, open_file, keep_base);
}

const struct route backup_list_route = {
    .meter = METER_ADMIN,
    .scopes = TOKEN_ADMIN,
    .params = no_params,
    .prepare = require_folder,
    .handle = handle_folder_request,
};

const struct route backup_named_route = {
    .meter = METER_ADMIN,
    .scopes = TOKEN_ADMIN | TOKEN_BACKUP,
    .params = no_params,
    .prepare = parse_backup_path,
    .handle = handle_folder_request,
};

const struct route backup_file_route = {
    .meter = METER_ADMIN,
    .scopes = TOKEN_ADMIN | TOKEN_BACKUP,
    .params = no_params,
    .prepare = parse_backup_path,
    .handle = handle_file,
};

/*
 * POST /offsite. A report has an age instead of a time, so the clocks of the two machines need not
 * agree. The path is outside /admin, where each request would leave a line in the audit log.
 */

/* What a backup says about its copy of a store. A number that is not given is REPORT_ABSENT. */
struct offsite_report {
    uint64_t age_ms; /* of the newest state that it can restore */
    bool is_failing;
    uint64_t revision, bucket; /* how far it has sent the changes, and to where */
};
#define REPORT_ABSENT UINT64_MAX

/* Reads the report from the parameters. On failure the problem is set. */
static enum varve_status parse_report(struct exchange *exchange, struct offsite_report *ret_report)
{
    const struct query *query = &exchange->target.query;
    struct problem *problem = &exchange->problem;
    *ret_report = (struct offsite_report){.age_ms = REPORT_ABSENT, .revision = REPORT_ABSENT};
    RETURN_UNLESS_OK(query_get_uint(query, "age_ms", 0, INT64_MAX, &ret_report->age_ms, problem));
    RETURN_UNLESS_OK(query_get_bool(query, "failing", &ret_report->is_failing, problem));
    RETURN_UNLESS_OK(
        query_get_uint(query, "revision", 0, INT64_MAX, &ret_report->revision, problem));
    RETURN_UNLESS_OK(query_get_uint(query, "bucket", 0, UINT32_MAX, &ret_report->bucket, problem));

    if (query_find(query, "history") == NULL ||
        (ret_report->age_ms == REPORT_ABSENT && ret_report->revision == REPORT_ABSENT))
        return problem_set(problem, PROBLEM_INVALID_PARAMETER,
                           "\"history\" is required, along with \"age_ms\" or \"revision\"");
    return VARVE_OK;
}

/* Handles POST /offsite, with which a client reports on its off-site copy of the store. Records the
 * time of that copy for the metrics, and its revision for moves. Responds whether it has. */
static enum exchange_outcome handle_offsite(struct exchange *exchange)
{
    struct service *service = exchange->loop->service;
    struct offsite_report report;
    if (parse_report(exchange, &report) != VARVE_OK)
        return exchange_refuse(exchange);

    /* The history is the id of the store that was copied. The copy of another store, such as
     * another group's, does not protect this one. */
    char own[HISTORY_BYTES];
    struct varve_history history;
    varve_history_read(exchange->db, &history);
    const bool is_accepted = slice_is(query_find(&exchange->target.query, "history")->value,
                                      history_format(history.id, own));
    if (is_accepted && report.age_ms != REPORT_ABSENT) {
        atomic_store(&service->offsite_ms, left_of(env_wall_ms(env_posix()), report.age_ms));
        atomic_store(&service->is_offsite_failing, report.is_failing);
    }
    if (is_accepted && report.revision != REPORT_ABSENT && service->shards != NULL)
        backup_reports_add(shards_backup_reports(service->shards), report.bucket, report.revision,
                           history.revision, monotonic_ms());

    json_t *body = json_pack("{s:b}", "accepted", is_accepted);
    return route_respond_json(exchange, tree_write(body, &exchange->response.body));
}

static const char *const offsite_params[] = {"history",  "age_ms", "failing",
                                             "revision", "bucket", NULL};
const struct route offsite_route = {
    .meter = METER_OFFSITE,
    .scopes = TOKEN_ADMIN | TOKEN_BACKUP,
    .needs_store = true,
    .params = offsite_params,
    .handle = handle_offsite,
};
