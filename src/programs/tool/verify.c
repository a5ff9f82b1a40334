/*
 * varve-tool verify: reads a whole store or backup without changing it. A directory that contains
 * the file BACKUP is a backup.
 */
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include <varve/backup.h>
#include <varve/db.h>
#include <varve/iterator.h>

#include "base/buf.h"
#include "base/hash.h"
#include "engine/core/file_copy.h"
#include "format/backup_list.h"
#include "format/filename.h"
#include "os/env.h"
#include "programs/common/print_line.h"
#include "programs/tool/tool.h"
#include "json/tree.h"

/*
 * The output of a verification. With `json`, findings are collected in `list`; otherwise each is
 * printed at once.
 */
struct findings {
    bool json;
    json_t *report, *list; /* owned */
};

static void finding_add(void *context, const struct varve_error *found, bool is_damage)
{
    struct findings *findings = context;
    const char *kind = found->status == VARVE_OK ? "unfinished" : "history";
    if (is_damage)
        kind = "damaged";

    if (!findings->json) {
        char place[TOOL_PLACE_BYTES];
        tool_describe_place(found, place);
        print_line(stdout, "%s: %s: %s%s", kind, found->path, found->text, place);
        return;
    }
    json_t *entry = json_object();
    tree_set(&entry, "kind", tree_text(kind));
    tree_set(&entry, "path", tree_text(found->path));
    if (found->offset != UINT64_MAX)
        tree_set(&entry, "offset", tree_uint(found->offset));
    tree_set(&entry, "text", tree_text(found->text));
    tree_append(&findings->list, entry);
}

static void findings_begin(struct findings *findings, const char *path, const char *kind)
{
    findings->report = json_pack("{s:o, s:s}", "path", tree_text(path), "kind", kind);
    findings->list = json_array();
}

#define FIGURES_BYTES 512 /* size of the text with all figures */

struct figure {
    const char *name;
    uint64_t value;
};

/* Completes the JSON report, prints it and frees it. Returns the exit code. */
static int findings_end(struct findings *findings, enum varve_status status,
                        const struct figure *figures, size_t count)
{
    tree_set(&findings->report, "findings", findings->list);
    for (size_t i = 0; i < count; i++)
        tree_set(&findings->report, figures[i].name, tree_uint(figures[i].value));
    tree_set(&findings->report, "status", tree_text(varve_status_name(status)));

    struct buf text = {0};
    enum varve_status written = tree_write(findings->report, &text);
    if (written == VARVE_OK && print_json_text(stdout, buf_slice(&text)))
        putchar('\n');
    buf_deinit(&text);
    return tool_exit_of(written == VARVE_OK ? status : written);
}

static int text_end(const char *path, enum varve_status status, const struct figure *figures,
                    size_t count)
{
    char text[FIGURES_BYTES] = "";
    for (size_t i = 0, at = 0; i < count && at < sizeof text; i++)
        at += (size_t)snprintf(text + at, sizeof text - at, "%s %s %" PRIu64, i == 0 ? ":" : ",",
                               figures[i].name, figures[i].value);
    print_line(stdout, "%s: %s%s", path, status == VARVE_OK ? "intact" : "DAMAGED", text);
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
        findings_begin(&findings, path, "backup");
    if (status != VARVE_OK)
        finding_add(&findings, &error, true);
    return json ? findings_end(&findings, status, figures, count)
                : text_end(path, status, figures, count);
}

static int store_run(const char *path, bool json)
{
    struct findings findings = {.json = json};
    struct varve_verify_report report = {0};
    struct varve_error error = {0};
    if (json)
        findings_begin(&findings, path, "store");
    enum varve_status status = varve_verify(path, finding_add, &findings, &report, &error);
    if (status != VARVE_OK && status != VARVE_CORRUPT) {
        json_decref(findings.report);
        json_decref(findings.list);
        return tool_fail_reading("cannot verify the store", status, &error);
    }
    const struct figure figures[] = {
        {"revision", report.revision},
        {"tables", report.tables},
        {"blocks", report.blocks},
        {"entries", report.entries},
        {"bytes", report.table_bytes},
        {"segments", report.segments},
        {"frames", report.frames},
        {"range_tombstones", report.range_tombstones},
        {"kept_segments", report.kept_segments},
        {"problems", report.problems},
    };
    size_t count = ARRAY_COUNT(figures);
    if (json)
        return findings_end(&findings, status, figures, count);
    if (status == VARVE_CORRUPT) {
        print_line(stdout, "only the first damage of each table is shown. The totals below leave "
                           "damaged tables out, though most of their data may be readable");
        print_line(stdout,
                   "restore a backup, or see all that is lost with varve-tool repair --dry-run");
    }
    return text_end(path, status, figures, count);
}

static int verify(char **operands, bool json)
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

static const struct flag verify_flags[] = {{"json", FLAG_SWITCH, NULL, "print JSON"}};

static int run_verify(char **operands, const struct flag_value *values)
{
    return verify(operands, values[0].given);
}

const struct tool_command tool_verify = {
    .name = "verify",
    .arguments = "[--json] STORE-OR-BACKUP",
    .summary = "check every block and frame without changing anything",
    .operand_count = 1,
    .flags = verify_flags,
    .flag_count = ARRAY_COUNT(verify_flags),
    .run = run_verify,
};

/*
 * varve-tool check: verifies a store like varve-tool verify. With --deep it also opens a copy of
 * the store, which shares the table files through hard links, and reads every key in three ways: in
 * order, in reverse order, and with a get. The results must agree. The store itself is not changed.
 */

#define LEVEL0_TRIGGER 64u /* prevents compactions during the check */
#define SCRATCH_ENDING ".check"

struct copy {
    const char *from, *to;
};

/* Adds one file to the copy. A table is immutable, so it is hard-linked if that is possible. WAL
 * segments, manifests and CURRENT are copied, because opening the copy may change them. Other files
 * are skipped. */
static enum varve_status copy_file(void *context, const char *name)
{
    const struct copy *copy = context;
    struct env *env = env_posix();
    enum file_kind kind = FILE_LOCK;
    uint64_t id = 0;
    char from[FILENAME_BYTES_MAX], to[FILENAME_BYTES_MAX];
    struct env_file_info info = {0};
    uint32_t crc = 0;
    if (!filename_parse(name, &kind, &id) ||
        (kind != FILE_TABLE && kind != FILE_WAL && kind != FILE_MANIFEST && kind != FILE_CURRENT))
        return VARVE_OK;
    enum varve_status status = filename_path(from, copy->from, kind, id);
    if (status == VARVE_OK)
        status = filename_path(to, copy->to, kind, id);
    if (status == VARVE_OK && kind == FILE_TABLE && env_link(env, from, to) == VARVE_OK)
        return VARVE_OK;
    if (status == VARVE_OK)
        status = env_info(env, from, &info);
    return status == VARVE_OK ? file_copy(env, from, to, info.size_bytes, NULL, &crc) : status;
}

struct pass {
    uint64_t keys, sum; /* `sum` is a checksum that is independent of the key order */
    uint64_t problems;
};

static void report_key(struct pass *pass, struct varve_slice key, const char *what)
{
    if (pass->problems++ < 10)
        print_line(stdout, "damaged: key \"%.*s\": %s", (int)key.size, (const char *)key.data,
                   what);
}

/* Compares a get with the iterator's current entry. */
static void check_get(struct varve_db *db, const struct varve_snapshot *snapshot,
                      const struct varve_iterator *it, struct pass *pass)
{
    struct varve_slice key = varve_iterator_key(it);
    struct varve_value value = {0};
    enum varve_status status = varve_get(db, key, snapshot, &value);
    if (status != VARVE_OK)
        report_key(pass, key, varve_status_text(status));
    else if (value.revision != varve_iterator_revision(it) ||
             varve_slice_compare(value.data, varve_iterator_value(it)) != 0)
        report_key(pass, key, "a scan and a get return different values");
    varve_value_release(&value);
}

static enum varve_status run_pass(struct varve_db *db, const struct varve_snapshot *snapshot,
                                  bool backwards, struct pass *pass)
{
    const struct varve_iterator_options options = {.snapshot = snapshot};
    struct varve_iterator *it = NULL;
    struct buf last = {0};
    enum varve_status status = varve_iterator_new(db, &options, &it);
    if (status != VARVE_OK)
        return status;
    status = backwards ? varve_iterator_seek_last(it) : varve_iterator_seek_first(it);
    while (status == VARVE_OK) {
        struct varve_slice key = varve_iterator_key(it);
        int order = varve_slice_compare(buf_slice(&last), key);
        if (pass->keys > 0 && (backwards ? order <= 0 : order >= 0))
            report_key(pass, key, "is out of order");
        pass->keys++;
        pass->sum += hash_mix(hash_slice(key) + varve_iterator_revision(it));
        if (!backwards)
            check_get(db, snapshot, it, pass);
        status = buf_assign(&last, key);
        if (status == VARVE_OK)
            status = backwards ? varve_iterator_prev(it) : varve_iterator_next(it);
    }
    varve_iterator_free(it);
    buf_deinit(&last);
    return status == VARVE_END ? VARVE_OK : status;
}

/* All reads use one snapshot, so that no key expires between them. */
static enum varve_status run_passes(struct varve_db *db, struct pass *forwards, struct pass *back)
{
    const struct varve_snapshot *snapshot = NULL;
    enum varve_status status = varve_snapshot_acquire(db, &snapshot);
    if (status != VARVE_OK)
        return status;
    status = run_pass(db, snapshot, false, forwards);
    if (status == VARVE_OK)
        status = run_pass(db, snapshot, true, back);
    varve_snapshot_release(db, snapshot);
    return status;
}

static int check_copy(const char *path, const char *scratch)
{
    struct varve_options options;
    struct varve_error error = {0};
    struct varve_db *db = NULL;
    struct pass forwards = {0}, back = {0};
    varve_options_init(&options);
    options.create_if_missing = false;
    options.replica = true;
    options.level0_trigger = LEVEL0_TRIGGER;
    options.level0_stop = 2 * LEVEL0_TRIGGER;
    enum varve_status status = varve_open(scratch, &options, &db, &error);
    if (status != VARVE_OK)
        return tool_fail("the copy cannot be opened", status, &error);
    status = run_passes(db, &forwards, &back);
    enum varve_status closed = varve_close(db);
    if (status != VARVE_OK || closed != VARVE_OK) {
        error = (struct varve_error){.offset = UINT64_MAX};
        return tool_fail("reading every key failed", status != VARVE_OK ? status : closed, &error);
    }
    bool agree = forwards.keys == back.keys && forwards.sum == back.sum;
    if (!agree)
        print_line(stdout,
                   "damaged: forward and reverse scans differ: %" PRIu64 " keys forwards, %" PRIu64
                   " backwards",
                   forwards.keys, back.keys);
    bool is_intact = agree && forwards.problems + back.problems == 0;
    print_line(stdout, "%s: %s: %" PRIu64 " keys read forwards, backwards and with gets", path,
               is_intact ? "intact" : "DAMAGED", forwards.keys);
    return is_intact ? TOOL_OK : TOOL_DAMAGED;
}

/* Copies the store while holding its lock. */
static enum varve_status copy_store(const struct copy *copy)
{
    struct env *env = env_posix();
    struct env_lock *lock = NULL;
    enum varve_status status = env_lock_file(env, copy->from, &lock);
    if (status == VARVE_OK)
        status = env_list(env, copy->from, copy_file, (void *)(uintptr_t)copy);
    if (lock != NULL)
        env_unlock_file(env, lock);
    return status;
}

static int check_deep(char *path)
{
    char scratch[FILENAME_BYTES_MAX];
    struct varve_error error = {.offset = UINT64_MAX};
    size_t size = strlen(path);
    while (size > 1 && path[size - 1] == '/')
        size--;
    snprintf(scratch, sizeof scratch, "%.*s" SCRATCH_ENDING, (int)size, path);
    enum varve_status status = env_make_dir(env_posix(), scratch);
    if (status != VARVE_OK) {
        snprintf(error.path, sizeof error.path, "%.*s", (int)sizeof error.path - 1, scratch);
        return tool_fail("cannot make a copy beside the store", status, &error);
    }
    const struct copy copy = {.from = path, .to = scratch};
    status = copy_store(&copy);
    int result = status == VARVE_OK ? check_copy(path, scratch)
                                    : tool_fail("cannot copy the store", status, &error);
    status = varve_destroy(scratch, &error);
    return status == VARVE_OK || result != TOOL_OK
               ? result
               : tool_fail("the copy cannot be removed", status, &error);
}

static const struct flag check_flags[] = {{"deep", FLAG_SWITCH, NULL, "also read every key"}};

static int run_check(char **operands, const struct flag_value *values)
{
    int result = verify(operands, false);
    return result == TOOL_OK && values[0].given ? check_deep(operands[0]) : result;
}

const struct tool_command tool_check = {
    .name = "check",
    .arguments = "[--deep] STORE",
    .summary = "verify; with --deep, also read every key of a copy in several ways",
    .operand_count = 1,
    .flags = check_flags,
    .flag_count = ARRAY_COUNT(check_flags),
    .run = run_check,
};
