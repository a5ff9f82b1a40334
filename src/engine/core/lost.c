/* A finding is one line, so that a report can be searched with grep. */
#include "engine/core/lost.h"

#include <stdio.h>
#include <string.h>

#include <varve/options.h>

#include "base/escape.h"

/* Keys are written in full, because a shortened one would not be a correct bound. */
static enum varve_status bound_describe(struct buf *line, const char *word, struct varve_slice key)
{
    char text[4 * VARVE_KEY_BYTES_MAX];
    if (key.size == 0)
        return VARVE_OK;
    size_t size = escape_write(text, sizeof text, key, ESCAPE_TEXT);
    return buf_append_format(line, " %s \"%.*s\"", word, (int)size, text);
}

static enum varve_status loss_describe(struct buf *line, const struct finding *loss)
{
    enum varve_status status =
        buf_append_format(line, "; revisions from %" PRIu64, loss->first_revision);
    if (status == VARVE_OK && loss->last_revision != UINT64_MAX)
        status = buf_append_format(line, " to %" PRIu64, loss->last_revision);
    if (status == VARVE_OK)
        status = buf_append_format(line, ", %skeys",
                                   loss->first_key.size + loss->last_key.size == 0 ? "any " : "");
    if (status == VARVE_OK)
        status = bound_describe(line, "from", loss->first_key);
    return status == VARVE_OK ? bound_describe(line, "up to", loss->last_key) : status;
}

enum varve_status finding_describe(const struct finding *finding, struct buf *line)
{
    char path[FILENAME_BYTES_MAX];
    const char *word = "found";
    if (finding->is_loss)
        word = "lost";
    else if (finding->is_doubt)
        word = "possibly lost";

    enum varve_status status = filename_path(path, "", finding->kind, finding->id);
    if (status == VARVE_OK)
        status = buf_append_format(line, "%s: %s", word, path + 1);
    if (status == VARVE_OK && finding->offset < finding->end_offset)
        status = buf_append_format(line, ", bytes %" PRIu64 " to %" PRIu64, finding->offset,
                                   finding->end_offset);

    /* Omit the advice that follows a semicolon in error texts. */
    if (status == VARVE_OK)
        status = buf_append_format(line, ": %.*s", (int)strcspn(finding->text, ";"), finding->text);

    if (status == VARVE_OK && (finding->is_loss || finding->is_doubt))
        status = loss_describe(line, finding);
    return status;
}

enum varve_status lost_report_write(const struct store_dir *home, const char *name, uint64_t id,
                                    struct varve_slice text)
{
    char dir[FILENAME_BYTES_MAX], path[FILENAME_BYTES_MAX];
    struct env *lost = NULL;
    enum varve_status status = store_dir_hold_lost(home, dir, &lost);
    if (status != VARVE_OK)
        return status;
    int size = snprintf(path, sizeof path, "%s/%s-%06" PRIu64 ".txt", dir, name, id);
    status = (size_t)size < sizeof path ? VARVE_OK : status_raise(VARVE_TOO_LARGE);
    if (status == VARVE_OK)
        status = env_replace_file(lost, dir, path, text);
    env_release_dir(lost);
    return status == VARVE_OK ? env_sync_dir(home->env, home->path) : status; /* lost/ may be new */
}
