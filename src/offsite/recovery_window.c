/* Each complete base begins a span, unless the changes after an earlier one have reached it. */
#include "offsite/recovery_window.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/minmax.h"
#include "os/utc.h"

/* Records a complete base in `spans`, the periods that can be restored. It belongs to the last span
 * if the changes of that reach it, and otherwise begins a new one. Bases must come in the order of
 * their revisions, and `spans` must have room. */
static void base_add(struct spans *spans, const struct history *history,
                     const struct object *object, const struct base *base)
{
    assert(spans->at != NULL);
    struct span *span = spans->count > 0 ? &spans->at[spans->count - 1] : NULL;
    if (span == NULL || span->history != history->id || span->last_revision < object->last) {
        const struct chain end = chain_end(history, object);
        span = &spans->at[spans->count++];
        *span = (struct span){.history = history->id,
                              .first_revision = object->last,
                              .first_ms = object->time_ms,
                              .last_revision = end.revision,
                              .last_ms =
                                  max_u64(end.time_ms, history_idle_until(history, end.revision))};
    }
    if (object->last == span->last_revision) /* nobody has written since */
        span->last_ms = max_u64(span->last_ms, object->time_ms);

    /* Count the changes after the base too: a store that was empty at its base has all its data
     * there. */
    span->bytes = backup_list_bytes(&base->list);
    for (size_t i = 0; i < history->changes_count; i++) {
        const struct object *changes = &history->changes[i];
        if (changes->last > object->last && changes->last <= span->last_revision)
            span->bytes += changes->bytes;
    }
}

/* Adds the periods of `history` that can be restored to `spans`. A base that is damaged or lacks
 * files (VARVE_CORRUPT) is logged, counted and skipped. */
static enum varve_status history_add(const struct catalog *catalog, const struct history *history,
                                     const struct log *log, struct spans *spans,
                                     struct varve_error *ret_error)
{
    struct base base = {0};
    enum varve_status status = VARVE_OK;
    for (size_t i = 0; status == VARVE_OK && i < history->base_count; i++) {
        status = catalog_get_complete_base(catalog, &history->bases[i], &base, ret_error);
        if (status == VARVE_OK) {
            base_add(spans, history, &history->bases[i], &base);
        } else if (status == VARVE_CORRUPT) {
            log_write(log, VARVE_LOG_WARNING, "a base cannot be used: %s: %s", ret_error->path,
                      ret_error->text);
            spans->damaged_bases++;
            status = VARVE_OK;
        }
    }
    base_deinit(&base);
    return status;
}

static int earliest_first(const void *a, const void *b)
{
    const uint64_t x = ((const struct span *)a)->first_ms, y = ((const struct span *)b)->first_ms;
    return (x > y) - (x < y);
}

enum varve_status spans_find(const struct catalog *catalog, const struct log *log,
                             struct spans *spans, struct varve_error *ret_error)
{
    size_t room = 1; /* calloc may refuse 0 */
    for (size_t i = 0; i < catalog->history_count; i++)
        room += catalog->histories[i].base_count;
    spans->at = calloc(room, sizeof *spans->at);
    if (spans->at == NULL)
        return error_no_memory(ret_error);

    enum varve_status status = VARVE_OK;
    for (size_t i = 0; status == VARVE_OK && i < catalog->history_count; i++)
        status = history_add(catalog, &catalog->histories[i], log, spans, ret_error);
    qsort(spans->at, spans->count, sizeof *spans->at, earliest_first);
    return status;
}

const char *span_format(const struct span *span, char ret_text[SPAN_TEXT_BYTES])
{
    char first[UTC_TEXT_BYTES], last[UTC_TEXT_BYTES];
    snprintf(ret_text, SPAN_TEXT_BYTES,
             HISTORY_FORMAT "  %s  %s  %14" PRIu64 "  %" PRIu64 " to %" PRIu64, span->history,
             utc_format(span->first_ms, first), utc_format(span->last_ms, last), span->bytes,
             span->first_revision, span->last_revision);
    return ret_text;
}
