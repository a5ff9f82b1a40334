/* A finding is one line, so that a report can be searched with grep. */
#include "engine/core/damage_report.h"

#include <stdio.h>
#include <string.h>

#include <varve/options.h>

#include "base/text/log_escape.h"

/* Appends `word` and the escaped key, unless the key is empty, which means no bound. The key is
 * written in full, because a shortened one would not be a correct bound. */
static enum varve_status bound_describe(struct buf *line, const char *word, struct varve_slice key)
{
    char text[4 * VARVE_KEY_BYTES_MAX];
    if (key.size == 0)
        return VARVE_OK;
    size_t size = escape_write(text, sizeof text, key, ESCAPE_TEXT);
    return buf_append_format(line, " %s \"%.*s\"", word, (int)size, text);
}

/* Appends the revisions and keys that the loss affects. */
static enum varve_status loss_describe(struct buf *line, const struct finding *loss)
{
    RETURN_UNLESS_OK(buf_append_format(line, "; revisions from %" PRIu64, loss->first_revision));
    if (loss->last_revision != UINT64_MAX)
        RETURN_UNLESS_OK(buf_append_format(line, " to %" PRIu64, loss->last_revision));

    const bool has_key_bounds = loss->first_key.size > 0 || loss->last_key.size > 0;
    RETURN_UNLESS_OK(buf_append_format(line, ", %skeys", has_key_bounds ? "" : "any "));
    RETURN_UNLESS_OK(bound_describe(line, "from", loss->first_key));
    return bound_describe(line, "up to", loss->last_key);
}

enum varve_status finding_describe(const struct finding *finding, struct buf *line)
{
    char path[FILENAME_BYTES_MAX];
    const char *word = "found";
    if (finding->is_loss)
        word = "lost";
    else if (finding->is_doubt)
        word = "possibly lost";

    /* With an empty directory, the path is a slash and the file's name. */
    RETURN_UNLESS_OK(filename_path(path, "", finding->kind, finding->id));
    RETURN_UNLESS_OK(buf_append_format(line, "%s: %s", word, path + 1));
    if (finding->offset < finding->end_offset) /* else the place is unknown */
        RETURN_UNLESS_OK(buf_append_format(line, ", bytes %" PRIu64 " to %" PRIu64, finding->offset,
                                           finding->end_offset));

    /* Omit the advice that follows a semicolon in error texts. */
    const int text_size = (int)strcspn(finding->text, ";");
    RETURN_UNLESS_OK(buf_append_format(line, ": %.*s", text_size, finding->text));

    if (finding->is_loss || finding->is_doubt)
        return loss_describe(line, finding);
    return VARVE_OK;
}

enum varve_status damage_report_write(const struct store_dir *home, const char *name, uint64_t id,
                                      struct varve_slice text)
{
    char dir[FILENAME_BYTES_MAX], path[FILENAME_BYTES_MAX];
    struct env *lost = NULL;
    RETURN_UNLESS_OK(store_dir_hold_lost(home, dir, &lost));

    const int size = snprintf(path, sizeof path, "%s/%s-%06" PRIu64 ".txt", dir, name, id);
    enum varve_status status;
    if ((size_t)size < sizeof path)
        status = env_replace_file(lost, dir, path, text);
    else
        status = status_raise(VARVE_TOO_LARGE);
    env_release_dir(lost);
    if (status != VARVE_OK)
        return status;
    return env_sync_dir(home->env, home->path); /* lost/ itself may be new */
}
