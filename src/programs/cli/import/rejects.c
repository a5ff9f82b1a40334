/* Each record is flushed immediately, so an import that is killed has saved all that it skipped. */
#include "programs/cli/import/rejects.h"

#include <errno.h>
#include <fcntl.h>
#include <unistd.h>

enum cli_exit rejects_create(struct rejects *rejects, const char *path, bool is_dry_run)
{
    /* An existing file may be the input, or hold the only copy of an earlier run's records. */
    if (access(path, F_OK) == 0)
        return cli_fail(CLI_USAGE, "--rejects: %s already exists; choose a new name", path);
    if (is_dry_run)
        return CLI_OK;

    /* The records are as private as the store's own files. */
    const int fd = open(path, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    *rejects = (struct rejects){path, fd >= 0 ? fdopen(fd, "w") : NULL};
    if (rejects->file != NULL)
        return CLI_OK;
    const int error = errno;
    if (fd >= 0)
        close(fd);
    return cli_fail(CLI_USAGE, "--rejects: cannot create %s: %s", path, strerror(error));
}

/* Writes `text` between two strings. */
static bool write_text(FILE *file, const char *before, struct varve_slice text, const char *after)
{
    return fputs(before, file) >= 0 && fwrite(text.data, 1, text.size, file) == text.size &&
           fputs(after, file) >= 0;
}

enum varve_status rejects_add(struct rejects *rejects, const struct records *records)
{
    FILE *file = rejects->file;
    if (file == NULL)
        return VARVE_OK;
    const struct varve_slice header = buf_slice(&records->table.header_text);
    const struct varve_slice record = records->input->record;
    const bool needs_header = header.size > 0 && !rejects->has_records;
    rejects->has_records = true;

    const char *end = record.data[record.size - 1] == '\n' ? "" : "\n";
    if ((!needs_header || write_text(file, "", header, "\n")) &&
        (!records->has_ids || write_text(file, "{", buf_slice(&records->id), ":")) &&
        write_text(file, "", record, records->has_ids ? "}\n" : end) && fflush(file) == 0)
        return VARVE_OK;
    const int error = errno;
    cli_note("--rejects: cannot write %s: %s", rejects->path, strerror(error));
    rejects->has_failed = true;
    return status_of_errno(error);
}

enum cli_exit rejects_close(struct rejects *rejects)
{
    if (rejects->file == NULL)
        return CLI_OK;
    if (fclose(rejects->file) != 0 || (!rejects->has_records && remove(rejects->path) != 0))
        return cli_fail(CLI_OTHER, "--rejects: %s: %s", rejects->path, strerror(errno));
    return CLI_OK;
}
