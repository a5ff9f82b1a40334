/*
 * A worker makes the backup, because that reads the whole store and may take long. The folder is
 * always the configured one: the name in a request has no slash and no leading dot, so it cannot
 * refer to a path outside the folder. Names with the suffix of an unfinished backup are refused,
 * because the engine would remove such a backup. Details of folder errors go to the log, not to the
 * client.
 */
#include "service/routes/backup.h"

#include <string.h>

#include <varve/db.h>

#include "service/body/json_body.h"
#include "service/core/backup_folder.h"
#include "service/http/exchange.h"
#include "service/message/headers.h"
#include "json/json_writer.h"

static enum varve_status prepare_backup(struct exchange *exchange)
{
    return content_type_choose(&exchange->fields, REPRESENTATION_JSON, &exchange->representation,
                               &exchange->problem);
}

static enum exchange_step respond_info(struct exchange *exchange, const char *name,
                                       const struct varve_backup_info *info)
{
    struct json_writer w;
    json_writer_init(&w, &exchange->response.body);
    json_write_object_begin(&w);
    json_member_text(&w, "name", name);
    json_member_uint(&w, "revision", info->revision);
    json_member_uint(&w, "files", info->files);
    json_member_uint(&w, "bytes", info->bytes);
    if (info->tables_damaged > 0)
        json_member_uint(&w, "tables_damaged", info->tables_damaged);
    json_write_object_end(&w);
    enum varve_status status = json_writer_status(&w);
    return status == VARVE_OK
               ? exchange_respond(exchange, HTTP_OK, representation_types[REPRESENTATION_JSON])
               : exchange_fail(exchange, status);
}

static enum exchange_step explain(struct exchange *exchange, enum varve_status status)
{
    struct problem *problem = &exchange->problem;
    switch (status) {
    case VARVE_EXISTS:
        (void)problem_set(problem, PROBLEM_CONFLICT, "a backup with this name exists");
        break;
    case VARVE_LOCKED:
        (void)problem_set(problem, PROBLEM_CONFLICT, "a backup with this name is being made");
        break;
    case VARVE_NOT_FOUND:
    case VARVE_INVALID:
        (void)problem_set(problem, PROBLEM_BACKUP_FAILED,
                          "the folder for backups cannot be used; the log says why");
        break;
    case VARVE_CORRUPT:
        (void)problem_set(problem, PROBLEM_CORRUPTION,
                          "a store file is damaged (see the server log); varve backup --salvage "
                          "(\"salvage\": true) backs up everything else");
        break;
    case VARVE_IO:
        (void)problem_set(problem, PROBLEM_BACKUP_FAILED,
                          "the backup could not be written or read; the log says why");
        break;
    case VARVE_CLOSED:
        (void)problem_set(problem, PROBLEM_DRAINING,
                          "the server is shutting down; no backup was made");
        break;
    default:
        return exchange_fail(exchange, status);
    }
    return exchange_refuse(exchange);
}

/* exchange->value holds the arguments: one byte for the salvage flag, then the NUL-terminated
 * name. */
static void run_backup(struct thread_job *job)
{
    struct exchange *exchange = exchange_of_job(job);
    const char *name = (const char *)exchange->value.data + 1;
    bool salvage = exchange->value.data[0] != 0;
    struct varve_backup_info info = {0};
    enum varve_status status = backup_folder_make(exchange->loop->service, name, salvage, &info);
    if (status == VARVE_OK)
        (void)respond_info(exchange, name, &info);
    else
        (void)explain(exchange, status);
    exchange_job_done(exchange, VARVE_OK);
}

static enum exchange_step handle_backup(struct exchange *exchange)
{
    char name[BACKUP_NAME_BYTES];
    struct problem *problem = &exchange->problem;
    bool salvage = false;
    enum varve_status status =
        json_body_parse_backup(buf_slice(&exchange->body), name, &salvage, problem);
    if (status == VARVE_OK && exchange->loop->service->config->backup_dir[0] == '\0')
        status = problem_set(problem, PROBLEM_NO_BACKUP_DIR,
                             "no folder for backups is configured (backup_dir)");
    if (status != VARVE_OK)
        return exchange_refuse(exchange);
    status = buf_append(&exchange->value, &(const uint8_t){salvage}, 1);
    if (status == VARVE_OK)
        status = buf_append(&exchange->value, name, strlen(name) + 1);
    if (status != VARVE_OK)
        return exchange_fail(exchange, status);
    return exchange_work(exchange, THREAD_JOB_LOW, run_backup, exchange_is_answered);
}

static const char *const no_params[] = {NULL};
const struct route backup_route = {
    .meter = METER_ADMIN,
    .scopes = TOKEN_ADMIN,
    .needs_store = true,
    .takes_body = true,
    .needs_body = true,
    .params = no_params,
    .prepare = prepare_backup,
    .handle = handle_backup,
};
