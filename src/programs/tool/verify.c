/*
 * varve-tool verify: reads a whole store or backup without changing it. A directory that contains
 * the file BACKUP is a backup. The second half of this file is for --deep.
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
#include "engine/core/options.h"
#include "format/backup_list.h"
#include "format/filename.h"
#include "os/env.h"
#include "programs/common/print_line.h"
#include "programs/tool/tool.h"
#include "json/jansson_tree.h"

/*
 * The output of a verification. With `json`, findings are collected in `list`; otherwise each is
 * printed at once.
 */
struct verify_findings {
    bool json;
    json_t *report, *list; /* owned */
};

/* Prints one finding of a verification, or adds it to the JSON report. A varve_verify_fn. */
static void report_finding(void *context, const struct varve_error *found, bool is_damage)
{
    struct verify_findings *findings = context;

    /* Two findings lose no data. "unfinished" is a torn write at the end of a file. "history" is
     * damage in a WAL segment that is kept only for subscribers of the change feed. */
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
    if (found->offset != STATUS_NO_OFFSET)
        tree_set(&entry, "offset", tree_uint(found->offset));
    tree_set(&entry, "text", tree_text(found->text));
    tree_append(&findings->list, entry);
}

static void begin_json_report(struct verify_findings *findings, const char *path, const char *kind)
{
    findings->report = json_pack("{s:o, s:s}", "path", tree_text(path), "kind", kind);
    findings->list = json_array();
}

#define STATISTICS_BYTES 512 /* size of the text with all statistics */

struct statistic {
    const char *name;
    uint64_t value;
};

/* Completes the JSON report, prints it and frees it. Returns the exit code. */
static int print_json_report(struct verify_findings *findings, enum varve_status status,
                             const struct statistic *statistics, size_t count)
{
    tree_set(&findings->report, "findings", findings->list);
    for (size_t i = 0; i < count; i++)
        tree_set(&findings->report, statistics[i].name, tree_uint(statistics[i].value));
    tree_set(&findings->report, "status", tree_text(varve_status_name(status)));

    struct buf text = {0};
    const enum varve_status written = tree_write(findings->report, &text);
    if (written == VARVE_OK && print_json_text(stdout, buf_slice(&text)))
        putchar('\n');
    buf_deinit(&text);
    return tool_exit_of(written == VARVE_OK ? status : written);
}

/* Prints the last line of a text report: the verdict and the statistics. Returns the exit code. */
static int print_text_summary(const char *path, enum varve_status status,
                              const struct statistic *statistics, size_t count)
{
    char text[STATISTICS_BYTES] = "";
    for (size_t i = 0, at = 0; i < count && at < sizeof text; i++)
        at += (size_t)snprintf(text + at, sizeof text - at, "%s %s %" PRIu64, i == 0 ? ":" : ",",
                               statistics[i].name, statistics[i].value);
    print_line(stdout, "%s: %s%s", path, status == VARVE_OK ? "intact" : "DAMAGED", text);
    return tool_exit_of(status);
}

/* Verifies a backup directory, and prints the result as text or JSON. Returns the exit code. */
static int verify_backup(const char *path, bool json)
{
    struct verify_findings findings = {.json = json};
    struct varve_backup_info info = {0};
    struct varve_error error = {0};
    enum varve_status status = varve_backup_verify(path, &info, &error);
    if (status != VARVE_OK && status != VARVE_CORRUPT)
        return tool_fail("cannot verify the backup", status, &error);

    /* An intact backup is reported with its statistics, and a damaged one with its first damage. */
    const struct statistic statistics[] = {
        {"revision", info.revision}, {"files", info.files}, {"bytes", info.bytes}};
    size_t count = status == VARVE_OK ? ARRAY_COUNT(statistics) : 0;
    if (json)
        begin_json_report(&findings, path, "backup");
    if (status != VARVE_OK)
        report_finding(&findings, &error, /* is_damage */ true);
    if (json)
        return print_json_report(&findings, status, statistics, count);
    return print_text_summary(path, status, statistics, count);
}

/* Verifies a closed store, and prints its findings and totals as text or JSON. Returns the exit
 * code. */
static int verify_store(const char *path, bool json)
{
    struct verify_findings findings = {.json = json};
    struct varve_verify_report report = {0};
    struct varve_error error = {0};
    if (json)
        begin_json_report(&findings, path, "store");
    enum varve_status status = varve_verify(path, report_finding, &findings, &report, &error);
    if (status != VARVE_OK && status != VARVE_CORRUPT) {
        json_decref(findings.report);
        json_decref(findings.list);
        return tool_fail_reading("cannot verify the store", status, &error);
    }

    /* The verification has run to its end. VARVE_CORRUPT means that it has reported damage. */
    const struct statistic statistics[] = {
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
    const size_t count = ARRAY_COUNT(statistics);
    if (json)
        return print_json_report(&findings, status, statistics, count);
    if (status == VARVE_CORRUPT) {
        print_line(stdout, "only the first error in each table is shown. The totals below exclude "
                           "damaged tables, though most of their data may be readable");
        print_line(stdout,
                   "restore a backup, or list what is lost with varve-tool repair --dry-run");
    }
    return print_text_summary(path, status, statistics, count);
}

/* Verifies the directory as a backup if it has the file BACKUP, and otherwise as a store. */
static int verify(const char *path, bool json)
{
    struct buf list_path = {0};
    enum varve_status status = buf_append_format(&list_path, "%s/" BACKUP_LIST_NAME, path);
    if (status != VARVE_OK)
        return tool_fail_status("cannot verify the directory", status);
    bool is_backup = access((const char *)list_path.data, F_OK) == 0;
    buf_deinit(&list_path);
    if (is_backup)
        return verify_backup(path, json);
    return verify_store(path, json);
}

/*
 * --deep also opens a copy of the store, which shares the table files through hard links, and reads
 * every key in three ways: in order, in reverse order, and with a get. The results must agree. The
 * store itself is not changed.
 */

#define LEVEL0_TRIGGER 64u
#define SCRATCH_ENDING ".check"

struct store_copy {
    const char *from, *to;
};

/* Adds one file to the copy. A table is immutable, so it is hard-linked if that is possible. WAL
 * segments, manifests and CURRENT are copied, because opening the copy may change them. Other files
 * are skipped. */
static enum varve_status copy_file(void *context, const char *name)
{
    const struct store_copy *copy = context;
    struct env *env = env_posix();
    enum file_kind kind = FILE_LOCK;
    uint64_t id = 0;
    if (!filename_parse(name, &kind, &id) ||
        (kind != FILE_TABLE && kind != FILE_WAL && kind != FILE_MANIFEST && kind != FILE_CURRENT))
        return VARVE_OK;

    char from[FILENAME_BYTES_MAX], to[FILENAME_BYTES_MAX];
    RETURN_UNLESS_OK(filename_path(from, copy->from, kind, id));
    RETURN_UNLESS_OK(filename_path(to, copy->to, kind, id));
    if (kind == FILE_TABLE && env_link(env, from, to) == VARVE_OK)
        return VARVE_OK;

    struct env_file_info info = {0};
    uint32_t crc = 0;
    RETURN_UNLESS_OK(env_info(env, from, &info));
    return file_copy(env, from, to, info.size_bytes, NULL, &crc);
}

/* The result of one scan over all keys. */
struct key_scan {
    uint64_t keys, sum; /* `sum` is a checksum that is independent of the key order */
    uint64_t problems;
};

/* Counts a problem with a key. Only the first ten of a scan are printed. */
static void report_key(struct key_scan *pass, struct varve_slice key, const char *what)
{
    if (pass->problems++ < 10)
        print_line(stdout, "damaged: key \"%.*s\": %s", (int)key.size, (const char *)key.data,
                   what);
}

/* Compares a get with the iterator's current entry. */
static void check_get(struct varve_db *db, const struct varve_snapshot *snapshot,
                      const struct varve_iterator *it, struct key_scan *pass)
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

/* Reads all keys of the snapshot in one direction, checks their order, and adds them to the count
 * and the checksum in `pass`. The forward scan also compares each value with the result of a get.
 * Wrong results are counted in `pass`; only a failure to read is returned. */
static enum varve_status scan_all_keys(struct varve_db *db, const struct varve_snapshot *snapshot,
                                       bool backwards, struct key_scan *pass)
{
    const struct varve_iterator_options options = {.snapshot = snapshot};
    struct varve_iterator *it = NULL;
    RETURN_UNLESS_OK(varve_iterator_new(db, &options, &it));

    struct buf previous_key = {0};
    enum varve_status status;
    if (backwards)
        status = varve_iterator_seek_last(it);
    else
        status = varve_iterator_seek_first(it);
    while (status == VARVE_OK) {
        struct varve_slice key = varve_iterator_key(it);
        const int order = varve_slice_compare(buf_slice(&previous_key), key);
        const bool is_in_order = backwards ? order > 0 : order < 0;
        if (pass->keys > 0 && !is_in_order)
            report_key(pass, key, "is out of order");
        pass->keys++;
        pass->sum += hash_mix(hash_slice(key) + varve_iterator_revision(it));
        if (!backwards)
            check_get(db, snapshot, it, pass);

        status = buf_assign(&previous_key, key);
        if (status == VARVE_OK && backwards)
            status = varve_iterator_prev(it);
        else if (status == VARVE_OK)
            status = varve_iterator_next(it);
    }
    varve_iterator_free(it);
    buf_deinit(&previous_key);
    return status == VARVE_END ? VARVE_OK : status;
}

/* Scans all keys forwards and backwards. Both scans use one snapshot, so that no key expires
 * between them. */
static enum varve_status scan_both_ways(struct varve_db *db, struct key_scan *forwards,
                                        struct key_scan *back)
{
    const struct varve_snapshot *snapshot = NULL;
    RETURN_UNLESS_OK(varve_snapshot_acquire(db, &snapshot));
    enum varve_status status = scan_all_keys(db, snapshot, /* backwards */ false, forwards);
    if (status == VARVE_OK)
        status = scan_all_keys(db, snapshot, /* backwards */ true, back);
    varve_snapshot_release(db, snapshot);
    return status;
}

/* Opens the copy in `scratch`, and checks that a forward scan, a reverse scan and gets agree on all
 * keys. Prints the verdict under the name of the original store, `path`. Returns the exit code. */
static int check_copy(const char *path, const char *scratch)
{
    struct varve_options options;
    struct varve_error error = {0};
    struct varve_db *db = NULL;
    struct key_scan forwards = {0}, back = {0};
    varve_options_init(&options);
    options.create_if_missing = false;
    options_allow_old_replica(&options);     /* accept the store of a node too */
    options.level0_trigger = LEVEL0_TRIGGER; /* high, so that no compaction runs */
    options.level0_stop = 2 * LEVEL0_TRIGGER;
    enum varve_status status = varve_open(scratch, &options, &db, &error);
    if (status != VARVE_OK)
        return tool_fail("the copy cannot be opened", status, &error);

    status = scan_both_ways(db, &forwards, &back);
    const enum varve_status closed = varve_close(db);
    if (status != VARVE_OK || closed != VARVE_OK)
        return tool_fail_status("reading every key failed", status != VARVE_OK ? status : closed);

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
static enum varve_status copy_store(struct store_copy *copy)
{
    struct env *env = env_posix();
    struct env_lock *lock = NULL;

    /* Without a signed lock file, opening the copy would wait for a holder that can't exist. */
    char lock_path[FILENAME_BYTES_MAX];
    RETURN_UNLESS_OK(filename_path(lock_path, copy->to, FILE_LOCK, 0));
    RETURN_UNLESS_OK(env_lock_file(env, lock_path, &lock));
    env_unlock_file(env, lock);

    RETURN_UNLESS_OK(env_lock_file(env, copy->from, &lock));
    const enum varve_status status = env_list(env, copy->from, copy_file, copy);
    env_unlock_file(env, lock);
    return status;
}

/* Copies the store to STORE.check, reads every key of that copy, and removes it again. Opening the
 * store itself would change it. Returns the exit code. */
static int check_deep(const char *path)
{
    char scratch[FILENAME_BYTES_MAX];
    struct varve_error error = {.offset = STATUS_NO_OFFSET};
    size_t size = strlen(path);
    while (size > 1 && path[size - 1] == '/')
        size--;
    snprintf(scratch, sizeof scratch, "%.*s" SCRATCH_ENDING, (int)size, path);
    enum varve_status status = env_make_dir(env_posix(), scratch);
    if (status != VARVE_OK) {
        snprintf(error.path, sizeof error.path, "%.*s", (int)sizeof error.path - 1, scratch);
        return tool_fail("cannot make a copy beside the store", status, &error);
    }

    int result;
    status = copy_store(&(struct store_copy){.from = path, .to = scratch});
    if (status == VARVE_OK)
        result = check_copy(path, scratch);
    else
        result = tool_fail_status("cannot copy the store", status);

    /* Remove the copy in any case. An earlier failure matters more than one of the removal. */
    status = varve_destroy(scratch, &error);
    if (status != VARVE_OK && result == TOOL_OK)
        return tool_fail("the copy cannot be removed", status, &error);
    return result;
}

enum { JSON, DEEP };
static const struct flag verify_flags[] = {
    [JSON] = {"json", FLAG_SWITCH, NULL, "print JSON"},
    [DEEP] = {"deep", FLAG_SWITCH, NULL,
              "also check that scans and gets agree, in a temporary copy"}};

static int run_verify(char **operands, const struct flag_value *values)
{
    if (values[JSON].given && values[DEEP].given)
        return tool_refuse(&tool_verify, "use --json or --deep, but not both");

    const int result = verify(operands[0], values[JSON].given);
    if (result != TOOL_OK || !values[DEEP].given)
        return result;
    return check_deep(operands[0]);
}

const struct tool_command tool_verify = {
    .name = "verify",
    .arguments = "[--json | --deep] PATH",
    .summary = "check every block and frame of a store or backup, without changing it",
    .operand_count = 1,
    .flags = verify_flags,
    .flag_count = ARRAY_COUNT(verify_flags),
    .run = run_verify,
};
