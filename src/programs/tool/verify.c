/*
 * varve-tool verify: reads a whole store or backup without changing it. A directory that contains
 * the file BACKUP is a backup.
 */
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include <varve/backup.h>

#include "base/buf.h"
#include "format/backup_list.h"
#include "programs/common/print_line.h"
#include "programs/tool/tool.h"
#include "json/json_writer.h"

/*
 * The output of a verification. With `json`, findings are collected in `text`; otherwise each is
 * printed at once.
 */
struct findings {
    bool json;
    struct buf text;
    struct json_writer writer;
};

static void finding_add(void *context, const struct varve_error *found, bool is_damage)
{
    struct findings *findings = context;
    struct json_writer *w = &findings->writer;
    if (!findings->json) {
        char place[TOOL_PLACE_BYTES];
        tool_describe_place(found, place);
        print_line(stdout, "%s: %s: %s%s", is_damage ? "damaged" : "unfinished", found->path,
                   found->text, place);
        return;
    }
    json_write_object_begin(w);
    json_member_text(w, "kind", is_damage ? "damaged" : "unfinished");
    json_member_bytes_lossy(w, "path", varve_slice_str(found->path));
    if (found->offset != UINT64_MAX)
        json_member_uint(w, "offset", found->offset);
    json_member_bytes_lossy(w, "text", varve_slice_str(found->text));
    json_write_object_end(w);
}

static void json_begin(struct findings *findings, const char *path, const char *kind)
{
    json_writer_init(&findings->writer, &findings->text);
    json_write_object_begin(&findings->writer);
    json_member_bytes_lossy(&findings->writer, "path", varve_slice_str(path));
    json_member_text(&findings->writer, "kind", kind);
    json_write_name(&findings->writer, "findings");
    json_write_array_begin(&findings->writer);
}

#define FIGURES_BYTES 512 /* size of the text with all figures */

struct figure {
    const char *name;
    uint64_t value;
};

/* Completes the JSON report, prints it and frees its buffer. Returns the exit code. */
static int json_end(struct findings *findings, enum varve_status status,
                    const struct figure *figures, size_t count)
{
    struct json_writer *w = &findings->writer;
    json_write_array_end(w);
    for (size_t i = 0; i < count; i++)
        json_member_uint(w, figures[i].name, figures[i].value);
    json_member_text(w, "status", varve_status_name(status));
    json_write_object_end(w);
    enum varve_status written = json_writer_status(w);
    if (written == VARVE_OK)
        printf("%.*s\n", (int)findings->text.size, (const char *)findings->text.data);
    buf_deinit(&findings->text);
    return tool_exit_of(written == VARVE_OK ? status : written);
}

static int text_end(const char *path, enum varve_status status, const struct figure *figures,
                    size_t count)
{
    char text[FIGURES_BYTES] = "";
    for (size_t i = 0, at = 0; i < count && at < sizeof text; i++)
        at += (size_t)snprintf(text + at, sizeof text - at, "%s %s %" PRIu64, i == 0 ? ":" : ",",
                               figures[i].name, figures[i].value);
    print_line(stdout, "%s: %s%s", path, status == VARVE_OK ? "sound" : "DAMAGED", text);
    return tool_exit_of(status);
}

static int backup_run(const char *path, bool json)
{
    struct findings findings = {.json = json};
    struct varve_backup_info info = {0};
    struct varve_error error = {0};
    enum varve_status status = varve_backup_verify(path, &info, &error);
    if (status != VARVE_OK && status != VARVE_CORRUPT)
        return tool_fail("cannot verify the backup", status, &error);
    const struct figure figures[] = {
        {"revision", info.revision}, {"files", info.files}, {"bytes", info.bytes}};
    size_t count = status == VARVE_OK ? ARRAY_COUNT(figures) : 0;
    if (json)
        json_begin(&findings, path, "backup");
    if (status != VARVE_OK)
        finding_add(&findings, &error, true);
    return json ? json_end(&findings, status, figures, count)
                : text_end(path, status, figures, count);
}

static int store_run(const char *path, bool json)
{
    struct findings findings = {.json = json};
    struct varve_verify_report report = {0};
    struct varve_error error = {0};
    if (json)
        json_begin(&findings, path, "store");
    enum varve_status status = varve_verify(path, finding_add, &findings, &report, &error);
    if (status != VARVE_OK && status != VARVE_CORRUPT) {
        buf_deinit(&findings.text);
        return tool_fail("cannot verify the store", status, &error);
    }
    const struct figure figures[] = {
        {"revision", report.revision}, {"tables", report.tables},     {"blocks", report.blocks},
        {"entries", report.entries},   {"bytes", report.table_bytes}, {"segments", report.segments},
        {"frames", report.frames},     {"problems", report.problems},
    };
    size_t count = ARRAY_COUNT(figures);
    if (json)
        return json_end(&findings, status, figures, count);
    if (status == VARVE_CORRUPT)
        print_line(stdout, "restore a backup, or see what varve-tool repair --dry-run finds");
    return text_end(path, status, figures, count);
}

static int run(char **operands, bool json)
{
    struct buf list_path = {0};
    enum varve_status status = buf_append_format(&list_path, "%s/" BACKUP_LIST_NAME, operands[0]);
    if (status != VARVE_OK) {
        const struct varve_error error = {.offset = UINT64_MAX};
        return tool_fail("cannot verify the directory", status, &error);
    }
    bool is_backup = access((const char *)list_path.data, F_OK) == 0;
    buf_deinit(&list_path);
    return is_backup ? backup_run(operands[0], json) : store_run(operands[0], json);
}

const struct tool_command tool_verify = {
    .name = "verify",
    .arguments = "[--json] STORE-OR-BACKUP",
    .summary = "check every block and frame without changing anything",
    .operand_count = 1,
    .takes_json = true,
    .run = run,
};
