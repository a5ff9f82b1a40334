/* varve-tool backup: opens the store, which includes crash recovery, and backs it up. */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include <varve/backup.h>

#include "engine/core/store_dir.h"
#include "format/filename.h"
#include "programs/common/print_line.h"
#include "programs/tool/tool.h"

static int run_backup(char **operands, const struct flag_value *values)
{
    struct varve_options options;
    struct varve_error error = {0};
    struct varve_backup_info info = {0};
    struct varve_db *db = NULL;

    varve_options_init(&options);
    options.create_if_missing = false;
    options.replica = true;
    enum varve_status status = varve_open(operands[0], &options, &db, &error);
    if (status != VARVE_OK)
        return tool_fail_reading("cannot open the store", status, &error);
    status = varve_backup_create(db, operands[1], 0, &info, &error);
    enum varve_status closed = varve_close(db);
    if (status != VARVE_OK)
        return tool_fail("the backup failed", status, &error);
    print_line(stdout,
               "backed up %s to %s: revision %" PRIu64 ", %" PRIu64 " files, %" PRIu64 " bytes",
               operands[0], operands[1], info.revision, info.files, info.bytes);
    if (closed != VARVE_OK) {
        error = (struct varve_error){.offset = UINT64_MAX};
        return tool_fail("the backup is complete, but closing the store failed", closed, &error);
    }
    return TOOL_OK;
}

const struct tool_command tool_backup = {
    .name = "backup",
    .arguments = "STORE BACKUP",
    .summary = "back up a store to a new directory and verify the copy",
    .operand_count = 2,
    .run = run_backup,
};

/* varve-tool restore: creates a store from a backup. varve-tool drill: tests whether a backup can
 * be restored. */

static int run_restore(char **operands, const struct flag_value *values)
{
    struct varve_error error = {0};
    struct varve_backup_info info = {0};

    enum varve_status status = varve_backup_restore(operands[0], operands[1], &info, &error);
    if (status != VARVE_OK)
        return tool_fail("the restore failed", status, &error);
    print_line(stdout,
               "restored %s to %s: revision %" PRIu64 ", %" PRIu64 " files, %" PRIu64 " bytes",
               operands[0], operands[1], info.revision, info.files, info.bytes);
    return TOOL_OK;
}

/* Verifies the restored store, then opens it with the default options and closes it. */
static enum varve_status try_store(const char *path, struct varve_verify_report *ret_report,
                                   struct varve_error *ret_error)
{
    struct varve_db *db = NULL;
    enum varve_status status = varve_verify(path, NULL, NULL, ret_report, ret_error);
    if (status == VARVE_OK)
        status = varve_open(path, NULL, &db, ret_error);
    return status == VARVE_OK ? varve_close(db) : status;
}

static int drill(const char *backup, const char *store)
{
    struct varve_error error = {0}, left = {0};
    struct varve_verify_report report = {0};
    const bool existed = access(store, F_OK) == 0;

    enum varve_status status = varve_backup_restore(backup, store, NULL, &error);
    if (status != VARVE_OK)
        return tool_fail("the restore failed", status, &error);
    status = try_store(store, &report, &error);
    enum varve_status removed = store_dir_destroy(store, env_posix(), existed, &left);
    if (status != VARVE_OK)
        return tool_fail("the restored store cannot be used", status, &error);
    if (removed != VARVE_OK)
        return tool_fail("the restored store cannot be removed", removed, &left);
    print_line(stdout, "%s can be restored: revision %" PRIu64 ", %" PRIu64 " entries in tables",
               backup, report.revision, report.entries);
    return TOOL_OK;
}

/* The default place is /var/tmp, because /tmp is often in memory. */
static int run_drill(char **operands, const struct flag_value *values)
{
    char store[FILENAME_BYTES_MAX];
    const char *folder = getenv("TMPDIR");
    if (operands[1] != NULL)
        return drill(operands[0], operands[1]);
    folder = folder != NULL && folder[0] != '\0' ? folder : "/var/tmp";
    snprintf(store, sizeof store, "%s/varve-drill-XXXXXX", folder);
    if (mkdtemp(store) == NULL) {
        print_line(stderr, "varve-tool: cannot create a store in %s: %s", folder, strerror(errno));
        return TOOL_CANNOT;
    }
    const int result = drill(operands[0], store);
    (void)rmdir(store); /* drill has reported it if files are left */
    return result;
}

const struct tool_command tool_drill = {
    .name = "drill",
    .arguments = "BACKUP [STORE]",
    .summary = "test a backup: restore it to a temporary store, then verify and open it",
    .operand_count = 1,
    .optional_count = 1,
    .run = run_drill,
};

const struct tool_command tool_restore = {
    .name = "restore",
    .arguments = "BACKUP STORE",
    .summary = "create a store from a backup and verify every file",
    .operand_count = 2,
    .run = run_restore,
};
