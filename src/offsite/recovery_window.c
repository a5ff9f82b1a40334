/* Each complete base begins a recovery window, unless the changes after an earlier one have reached
 * it. */
#include "offsite/recovery_window.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/minmax.h"
#include "offsite/resume_overlap.h"
#include "os/utc.h"

/* Reads the commit at which the changes up to `revision` end, so that the catalog learns of any
 * damage there. Logs damage that lies after `base`. */
static enum varve_status commit_check(const struct catalog *catalog, const struct history *history,
                                      const struct object *base, uint64_t revision,
                                      const struct log *log, struct varve_error *ret_error)
{
    struct overlap commit;
    RETURN_UNLESS_OK(overlap_read(catalog, history, revision, &commit, ret_error));
    if (commit.damaged_revision > base->last)
        log_write(log, VARVE_LOG_WARNING, "%s: %s", ret_error->path, ret_error->text);
    return VARVE_OK;
}

/* Begins a recovery window at the base `object`. It ends before any changes that a crash has
 * truncated. `windows` must have room. */
static enum varve_status window_add(const struct catalog *catalog, const struct history *history,
                                    const struct object *object, const struct log *log,
                                    struct recovery_windows *windows, struct varve_error *ret_error)
{
    /* A sender that finds truncated changes starts a new window, possibly right where they end. */
    struct chain end = chain_end(history, object);
    for (size_t i = 0; i < history->changes_count; i++) {
        const struct object *changes = &history->changes[i];
        if (changes->since == changes->last && changes->last > object->last &&
            changes->last < end.revision) {
            RETURN_UNLESS_OK(commit_check(catalog, history, object, changes->last, log, ret_error));
            end = chain_end(history, object);
        }
    }

    /* Otherwise truncated changes are the last ones. */
    for (uint64_t checked = 0; end.revision > object->last && end.revision != checked;) {
        checked = end.revision;
        RETURN_UNLESS_OK(commit_check(catalog, history, object, checked, log, ret_error));
        end = chain_end(history, object);
    }

    assert(windows->at != NULL);
    windows->at[windows->count++] = (struct recovery_window){
        .history = history->id,
        .group = history->group,
        .first_revision = object->last,
        .first_ms = object->time_ms,
        .last_revision = end.revision,
        .last_ms = max_u64(end.time_ms, history_idle_until(history, end.revision))};
    return VARVE_OK;
}

/* Records a complete base in `windows`, the periods that can be restored. It belongs to the last
 * recovery window if the changes of that reach it, and otherwise begins a new one. Bases must come
 * in the order of their revisions. */
static enum varve_status base_add(const struct catalog *catalog, const struct history *history,
                                  const struct object *object, const struct base *base,
                                  const struct log *log, struct recovery_windows *windows,
                                  struct varve_error *ret_error)
{
    struct recovery_window *window = windows->count > 0 ? &windows->at[windows->count - 1] : NULL;
    if (window == NULL || window->history != history->id || window->last_revision < object->last) {
        RETURN_UNLESS_OK(window_add(catalog, history, object, log, windows, ret_error));
        window = &windows->at[windows->count - 1];
    }

    /* Count the changes after the base too: a store that was empty at its base has all its data
     * there. */
    window->bytes = backup_list_bytes(&base->list);
    for (size_t i = 0; i < history->changes_count; i++) {
        const struct object *changes = &history->changes[i];
        if (changes->last > object->last && changes->last <= window->last_revision)
            window->bytes += changes->bytes;
    }
    return VARVE_OK;
}

/* Adds the periods of `history` that can be restored to `windows`. A base that is damaged or lacks
 * files (VARVE_CORRUPT) is logged, counted and skipped. */
static enum varve_status history_add(const struct catalog *catalog, const struct history *history,
                                     const struct log *log, struct recovery_windows *windows,
                                     struct varve_error *ret_error)
{
    struct base base = {0};
    enum varve_status status = VARVE_OK;
    for (size_t i = 0; status == VARVE_OK && i < history->base_count; i++) {
        const struct object *object = &history->bases[i];
        status = catalog_get_complete_base(catalog, object, &base, ret_error);
        if (status == VARVE_OK) {
            status = base_add(catalog, history, object, &base, log, windows, ret_error);
        } else if (status == VARVE_CORRUPT && bucket_is_missing(catalog->bucket, object->name)) {
            status = VARVE_OK; /* it was pruned since the listing */
        } else if (status == VARVE_CORRUPT) {
            log_write(log, VARVE_LOG_WARNING, "a base backup cannot be used: %s: %s",
                      ret_error->path, ret_error->text);
            windows->damaged_bases++;
            status = VARVE_OK;
        }
    }
    base_deinit(&base);
    return status;
}

static int earliest_first(const void *a, const void *b)
{
    const uint64_t x = ((const struct recovery_window *)a)->first_ms,
                   y = ((const struct recovery_window *)b)->first_ms;
    return (x > y) - (x < y);
}

enum varve_status recovery_windows_find(const struct catalog *catalog, const struct log *log,
                                        struct recovery_windows *windows,
                                        struct varve_error *ret_error)
{
    size_t room = 1; /* calloc may refuse 0 */
    for (size_t i = 0; i < catalog->history_count; i++)
        room += catalog->histories[i].base_count;
    windows->at = calloc(room, sizeof *windows->at);
    if (windows->at == NULL)
        return error_no_memory(ret_error);

    enum varve_status status = VARVE_OK;
    for (size_t i = 0; status == VARVE_OK && i < catalog->history_count; i++)
        status = history_add(catalog, &catalog->histories[i], log, windows, ret_error);
    qsort(windows->at, windows->count, sizeof *windows->at, earliest_first);
    return status;
}

const char *recovery_window_format(const struct recovery_window *window,
                                   char ret_text[RECOVERY_WINDOW_TEXT_BYTES])
{
    char first[UTC_TEXT_BYTES], last[UTC_TEXT_BYTES];
    snprintf(ret_text, RECOVERY_WINDOW_TEXT_BYTES,
             HISTORY_FORMAT "  %s  %s  %14" PRIu64 "  %" PRIu64 " to %" PRIu64 "%s%s",
             window->history, utc_format(window->first_ms, first),
             utc_format(window->last_ms, last), window->bytes, window->first_revision,
             window->last_revision, window->group != NULL ? " of group " : "",
             window->group != NULL ? window->group : "");
    return ret_text;
}
