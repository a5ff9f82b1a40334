/* Without CURRENT, the only store files allowed are the leftovers of an interrupted creation. */
#include "engine/manifest/check.h"

#include <stdio.h>

#include "base/slice.h"
#include "format/filename.h"
#include "format/wal_reader.h"

static enum varve_status segment_has_frame(const struct store_files *files, uint64_t id,
                                           bool thorough, bool *ret_has,
                                           struct varve_error *ret_error)
{
    char path[FILENAME_BYTES_MAX];
    enum varve_status status = filename_path(path, files->dir, FILE_WAL, id);
    if (status == VARVE_OK)
        status = wal_segment_has_frame(files->env, path, id, thorough, ret_has);
    if (status != VARVE_OK)
        return error_set(ret_error, status, path, STATUS_NO_OFFSET,
                         "reading a log segment failed: %s", status_reason(status));
    return VARVE_OK;
}

/* Checks whether the directory has more than the leftovers of an interrupted creation. Creating a
 * store writes manifest 1 and an empty segment 1 before CURRENT. */
static enum varve_status files_have_data(const struct store_files *files, bool *ret_has,
                                         struct varve_error *ret_error)
{
    const struct id_list *manifests = &files->scan.manifests, *segments = &files->scan.segments;
    bool has = files->scan.tables.count > 0;
    for (size_t i = 0; i < manifests->count; i++)
        has = has || manifests->ids[i] > 1;
    for (size_t i = 0; !has && i < segments->count; i++) {
        enum varve_status status =
            segment_has_frame(files, segments->ids[i], false, &has, ret_error);
        if (status != VARVE_OK)
            return status;
        has = has || segments->ids[i] > 1;
    }
    *ret_has = has;
    return VARVE_OK;
}

/* Returns repair advice. If there is only one manifest, it includes the line to write to
 * CURRENT. */
static const char *current_advise(const struct store_files *files, char advice[200])
{
    char line[CURRENT_BYTES_MAX];
    if (files->scan.manifests.count != 1)
        return REPAIR_ADVICE;
    size_t size = current_encode(line, files->scan.manifests.ids[0]);
    snprintf(advice, 200,
             "; run varve-tool repair, or if only CURRENT was lost, write this line into it: %.*s",
             (int)size - 1, line);
    return advice;
}

static enum varve_status current_miss(const struct store_files *files,
                                      struct varve_error *ret_error)
{
    char advice[200];
    bool has_data = false;
    enum varve_status status = files_have_data(files, &has_data, ret_error);
    if (status != VARVE_OK)
        return status;
    if (!has_data)
        return VARVE_NOT_FOUND;
    return error_set(ret_error, VARVE_CORRUPT, files->dir, STATUS_NO_OFFSET,
                     "CURRENT is missing, but the directory contains store files%s",
                     current_advise(files, advice));
}

enum varve_status store_check_current(const struct store_files *files, uint64_t *ret_manifest_id,
                                      struct varve_error *ret_error)
{
    char path[FILENAME_BYTES_MAX], advice[200];
    struct buf content = {0};
    const char *text = NULL;

    if (!files->scan.has_current)
        return current_miss(files, ret_error);
    enum varve_status status = filename_path(path, files->dir, FILE_CURRENT, 0);
    if (status == VARVE_OK)
        status = env_read_file(files->env, path, CURRENT_BYTES_MAX, &content);
    if (status == VARVE_TOO_LARGE)
        status = VARVE_CORRUPT;
    if (status == VARVE_OK)
        status = current_stranger(content.data, content.size, &text);
    if (status == VARVE_OK)
        status = current_decode(content.data, content.size, ret_manifest_id);
    if (status == VARVE_CORRUPT && slice_is(buf_slice(&content), CURRENT_IN_REPAIR))
        text = "a repair was interrupted; run varve-tool repair again";
    if (status == VARVE_IO)
        text = status_reason(status);
    buf_deinit(&content);
    if (text != NULL)
        return error_set(ret_error, status, path, STATUS_NO_OFFSET, "%s", text);
    if (status != VARVE_OK)
        return error_set(ret_error, status, path, 0, "%s; it should name the current manifest%s",
                         status_reason(status),
                         status == VARVE_CORRUPT ? current_advise(files, advice) : "");
    return VARVE_OK;
}

/* True if the segment ids after `last` have a gap. The missing segment must have been flushed, so
 * the manifest has lost more than a torn record. This holds even if all files that the manifest
 * names still exist as obsolete files. */
static bool has_gap_after(const struct id_list *segments, uint64_t last)
{
    for (size_t i = 0; i < segments->count; i++)
        if (segments->ids[i] > last && segments->ids[i] != ++last)
            return true;
    return false;
}

enum varve_status store_check_manifest(const struct store_files *files, uint64_t manifest_id,
                                       struct manifest_replay *replay, uint64_t *ret_torn_offset,
                                       struct varve_error *ret_error)
{
    char path[FILENAME_BYTES_MAX];
    bool valid_follows = false;
    enum varve_status status = filename_path(path, files->dir, FILE_MANIFEST, manifest_id);
    if (status == VARVE_OK)
        status = manifest_read(files->env, path, manifest_id, manifest_replay_edit, replay,
                               ret_torn_offset, &valid_follows, ret_error);
    if (status == VARVE_OK)
        status = manifest_replay_end(replay, ret_error);
    if (status == VARVE_NOT_FOUND)
        return error_set(ret_error, VARVE_CORRUPT, path, STATUS_NO_OFFSET,
                         "the manifest named in CURRENT is missing");
    if (status != VARVE_OK)
        return status;
    if (*ret_torn_offset != UINT64_MAX && valid_follows)
        return error_set(ret_error, VARVE_CORRUPT, path, *ret_torn_offset,
                         "a record of the manifest is damaged");
    if (replay->state->last_segment == 0)
        return error_set(ret_error, VARVE_CORRUPT, path, *ret_torn_offset,
                         "the manifest names no log segment");
    if (*ret_torn_offset != UINT64_MAX &&
        has_gap_after(&files->scan.segments, replay->state->last_segment))
        return error_set(ret_error, VARVE_CORRUPT, path, *ret_torn_offset,
                         "records at the end of the manifest are missing");
    return VARVE_OK;
}

static enum varve_status segment_beyond_check(const struct store_files *files,
                                              const struct manifest_state *state, uint64_t id,
                                              bool *ret_in_log, struct varve_error *ret_error)
{
    uint64_t last = state->last_segment;
    bool follows = id == last + 1 && manifest_state_sealed_length(state, last) == 0;
    /* If the segment `follows`, look beyond its first frame too: that frame may be damaged because
     * it did not reach the disk. */
    enum varve_status status = segment_has_frame(files, id, follows, ret_in_log, ret_error);
    if (status != VARVE_OK || !*ret_in_log || follows)
        return status;
    return error_set(ret_error, VARVE_CORRUPT, files->dir, STATUS_NO_OFFSET,
                     "log segment %" PRIu64
                     " contains data, but the manifest ends with segment %" PRIu64 ": a "
                     "record of the manifest is missing",
                     id, last);
}

enum varve_status store_check_segment(const struct store_files *files,
                                      const struct manifest_state *state, uint64_t id,
                                      bool *ret_in_log, struct varve_error *ret_error)
{
    if (id > state->last_segment)
        return segment_beyond_check(files, state, id, ret_in_log, ret_error);
    if (!id_list_has(&files->scan.segments, id))
        return error_set(ret_error, VARVE_CORRUPT, files->dir, STATUS_NO_OFFSET,
                         "log segment %" PRIu64 " is missing (expected segments %" PRIu64
                         " to %" PRIu64 ")",
                         id, state->first_live_segment, state->last_segment);
    if (id != state->last_segment && manifest_state_sealed_length(state, id) == 0)
        return error_set(ret_error, VARVE_CORRUPT, files->dir, STATUS_NO_OFFSET,
                         "log segment %" PRIu64 " is not the last one, but was never sealed", id);
    *ret_in_log = true;
    return VARVE_OK;
}
