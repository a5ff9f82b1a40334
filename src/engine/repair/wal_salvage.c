/* Damage is reported at the next intact frame, whose sequence shows which sequences are missing.
 * Unlike recovery, this does not depend on the manifest. */
#include "engine/repair/job.h"

#include <stdio.h>

#include "base/minmax.h"
#include "engine/recovery/replay_buffer.h"
#include "engine/wal/replay_reader.h"
#include "format/range_tombstone.h"

#define BUFFER_BYTES ((size_t)64 << 20)
/* A sequence gap this large is a deliberate skip (revision_bump.h): no segment holds that many
 * commits. */
#define SKIP_MIN ((uint64_t)1 << 31)

struct log_repair {
    struct repair_job *job;
    struct replay_buffer buffer;
    uint64_t segment_id;         /* the segment that is being read */
    uint64_t next_sequence;      /* the first sequence not yet seen in a table or frame */
    uint64_t obsolete_until;     /* frames up to this sequence are left out */
    struct buf damage;           /* array of struct finding: damage since the last frame */
    uint64_t maybe_truncated_id; /* a segment that may have lost its end; 0: none */
    /* With stop_at_damage: set at the first loss. Then the intact batches that were left out. */
    bool has_stopped;
    struct finding dropped;
    uint64_t dropped_batches;
};

static enum varve_status damage_add(struct log_repair *log, uint64_t id, uint64_t offset,
                                    uint64_t end_offset, const char *text)
{
    const struct finding damage = {
        .kind = FILE_WAL, .id = id, .offset = offset, .end_offset = end_offset, .text = text};
    return buf_append(&log->damage, &damage, sizeof damage);
}

/* Reports the damage found since the previous intact frame, now that it is known what it has cost:
 * the sequences from log->next_sequence to `last`. If that range is empty, the damage is no loss.
 * With stop_at_damage, a loss ends the part of the WAL that is kept. */
static enum varve_status damage_report(struct log_repair *log, uint64_t last)
{
    const bool is_loss = last >= log->next_sequence;

    /* Sequences may be missing without visible damage, if a segment has lost its end. A very large
     * gap is a deliberate skip of revisions instead. */
    if (log->damage.size == 0 && log->maybe_truncated_id != 0 && is_loss &&
        last - log->next_sequence < SKIP_MIN)
        RETURN_UNLESS_OK(
            damage_add(log, log->maybe_truncated_id, 0, 0,
                       "writes are missing from the WAL, and were not flushed to a table"));

    /* On a full disk, the tables may have dropped keys that batches up to needed_sequence delete or
     * replace. If such a batch is lost, that part of its effect remains. See "A WAL that the tables
     * need" in recovery/README.md. */
    const bool loses_writes = log->damage.size > 0 && is_loss;
    const bool splits_batches =
        loses_writes && log->next_sequence <= log->job->state.needed_sequence;
    if (splits_batches) {
        const uint64_t segment_id = ((struct finding *)(void *)log->damage.data)->id;
        RETURN_UNLESS_OK(
            damage_add(log, segment_id, 0, 0,
                       "lost batches may be partly visible, since a full disk has dropped "
                       "keys that they deleted or replaced"));
    }

    struct finding *found = (struct finding *)(void *)log->damage.data;
    for (size_t i = 0; i < log->damage.size / sizeof *found; i++) {
        found[i].is_loss = is_loss;
        found[i].first_revision = log->next_sequence;
        found[i].last_revision = last;
        RETURN_UNLESS_OK(repair_report(log->job, &found[i]));
    }
    buf_clear(&log->damage);
    log->maybe_truncated_id = 0;

    /* stop_at_damage asks for the state before the first loss, which no longer exists if a lost
     * batch has had a part of its effect. */
    if (!loses_writes || !log->job->options->stop_at_damage)
        return VARVE_OK;

    if (splits_batches)
        return repair_refuse_to_stop(log->job, "the tables already contain parts of lost batches");
    log->has_stopped = true;
    return VARVE_OK;
}

/* Writes the buffered WAL entries to a table that forms a new run of level 0, and empties the
 * buffer. */
static enum varve_status buffer_flush(struct log_repair *log)
{
    struct entry_iterator *it = NULL;
    if (log->buffer.count == 0)
        return VARVE_OK;
    RETURN_UNLESS_OK(replay_buffer_sort(&log->buffer, &it));

    enum varve_status status = VARVE_OK;
    for (it->ops->seek_first(it); status == VARVE_OK && it->valid; it->ops->next(it))
        status = repair_copy(log->job, it);
    if (status == VARVE_OK)
        status = it->status;
    entry_iterator_free(it);
    replay_buffer_clear(&log->buffer);
    RETURN_UNLESS_OK(status);
    return repair_write_end(log->job, /* level */ 0, log->job->state.next_run_id++);
}

/* The replay's callback for an intact frame, before its batches. Reports the damage that precedes
 * it, because its sequence shows which writes are missing. */
static enum varve_status frame_found(void *context, const struct wal_frame *frame)
{
    struct log_repair *log = context;
    if (frame->first_sequence == 0) /* sequences start at 1 */
        return VARVE_CORRUPT;
    RETURN_UNLESS_OK(damage_report(log, frame->first_sequence - 1));

    repair_raise_maxima(log->job, frame->first_sequence + frame->batch_count - 1,
                        frame->time.store_ms);
    /* The WAL's entries go to level 0, which must be newer than all other data. If this frame is
     * older than data seen before, all tables have to be merged by sequence instead. */
    if (frame->batch_count > 0 && frame->first_sequence < log->next_sequence)
        log->job->must_merge = true;
    log->next_sequence = log->job->last_sequence + 1;

    if (log->buffer.bytes >= BUFFER_BYTES)
        return buffer_flush(log);
    return VARVE_OK;
}

/* The replay's callback for an intact batch: buffers its operations for a new table, and adds its
 * range deletions to the new store. */
static enum varve_status batch_keep(void *context, const struct wal_frame *frame,
                                    struct varve_slice batch, uint64_t sequence)
{
    struct log_repair *log = context;
    struct batch_reader reader = {0};
    struct batch_op op = {0};

    if (sequence <= log->obsolete_until) /* flushed long ago, and left in a spare segment */
        return VARVE_OK;

    /* With stop_at_damage, batches after the first loss are only counted for the report. */
    if (log->has_stopped) {
        if (log->dropped_batches == 0)
            log->dropped = (struct finding){.kind = FILE_WAL,
                                            .id = log->segment_id,
                                            .is_loss = true,
                                            .first_revision = sequence};
        log->dropped.last_revision = sequence;
        log->dropped_batches++;
        return VARVE_OK;
    }

    enum varve_status status = batch_reader_init(&reader, batch);
    reader.commit_wall_ms = frame->time.wall_ms;
    while (status == VARVE_OK) {
        status = batch_reader_next(&reader, &op);
        if (status == VARVE_OK && op.kind == ENTRY_DELETE_RANGE)
            status = range_tombstone_encode(&(struct range_tombstone){op.key, op.value, sequence},
                                            &log->job->tables.ranges_added);
        else if (status == VARVE_OK)
            status = replay_buffer_add(&log->buffer, sequence, &op,
                                       wal_frame_offset_of(frame, op.value));
    }
    return status == VARVE_END ? VARVE_OK : status;
}

#define END_DAMAGED "the last frames are damaged, missing or unfinished"

/* The replay's callback for damage. Saves it for damage_report, which needs the next intact frame
 * to say what is lost. */
static enum varve_status damage_found(void *context, const struct wal_replay_damage *damage)
{
    struct log_repair *log = context;
    const char *text = damage->next_sequence != 0 ? "damaged frames" : END_DAMAGED;

    if (damage->offset < WAL_HEADER_BLOCK_BYTES) {
        /* A bad header is no damage if the segment has no frames and the manifest does not name it
         * yet: a crash may have come before the header was written. For a damaged manifest,
         * `salvage` has the last segment that its intact records name. */
        const uint64_t last_named =
            max_u64(log->job->state.last_segment, log->job->salvage.last_segment);
        if (damage->segment_id > last_named && damage->next_sequence == 0)
            return VARVE_OK;
        text = "the header is damaged";
    }
    return damage_add(log, damage->segment_id, damage->offset, damage->end_offset, text);
}

/* Writes the intact frames of WAL segment `id` to tables, and saves its damage for the report. */
static enum varve_status segment_repair(struct log_repair *log, uint64_t id)
{
    struct repair_job *job = log->job;
    struct wal_replay replay = {.env = job->files.env,
                                .dir = job->files.dir,
                                .state = &job->state,
                                .each = batch_keep,
                                .damaged = damage_found,
                                .found = frame_found,
                                .context = log};
    struct wal_replay_end end = {0};
    char path[FILENAME_BYTES_MAX];

    log->segment_id = id;
    RETURN_UNLESS_OK(filename_path(path, job->files.dir, FILE_WAL, id));
    RETURN_UNLESS_OK(replay_buffer_open_segment(&log->buffer, job->files.env, path));
    RETURN_UNLESS_OK(wal_replay_segment(&replay, id, &end, job->error));
    if (end.torn != NULL)
        RETURN_UNLESS_OK(damage_add(log, id, end.offset, end.end_offset, END_DAMAGED));

    /* Without a recorded length, the segment may have lost its end unnoticed. */
    if (manifest_state_sealed_length(&job->state, id) == 0)
        log->maybe_truncated_id = id;
    return buffer_flush(log);
}

/* Records that the segments in [first, end) do not exist. That is damage if the manifest names
 * them; otherwise only a gap in the sequences can show a loss. */
static enum varve_status missing_segments_add(struct log_repair *log, uint64_t first, uint64_t end)
{
    uint64_t last = log->job->state.last_segment;
    if (first >= end)
        return VARVE_OK;
    log->maybe_truncated_id = end - 1;
    if (first > last)
        return VARVE_OK;
    const bool are_several = first + 1 < end && first < last;
    return damage_add(log, first, 0, 0,
                      are_several ? "this file and later ones are missing" : "the file is missing");
}

/* Reports what may be missing after the last frame, if no manifest says where the WAL ends. All
 * existing segments have ids below `next`. */
static enum varve_status unknown_end_report(struct log_repair *log, uint64_t next)
{
    struct repair_job *job = log->job;
    if (job->files.scan.segments.count == 0) /* a store never removes its last segment */
        return damage_add(log, next, 0, 0, "the whole WAL is missing");
    /* An intact record of the damaged manifest, or the file LIVE, may name a later segment. */
    if (next <= job->salvage.last_segment || next <= job->live.first_live_segment)
        return damage_add(log, next, 0, 0, "this WAL segment and all later ones are missing");
    if (log->damage.size > 0) /* damage at the end is reported as a loss anyway */
        return VARVE_OK;

    const struct finding doubt = {.kind = FILE_WAL,
                                  .id = next - 1,
                                  .text = "the end position of the WAL is unknown",
                                  .is_doubt = true,
                                  .first_revision = log->next_sequence,
                                  .last_revision = UINT64_MAX};
    return repair_report(job, &doubt);
}

static enum varve_status dropped_report(const struct log_repair *log)
{
    char text[100];
    struct finding dropped = log->dropped;
    snprintf(text, sizeof text, "%" PRIu64 " intact batches after the corruption are dropped too",
             log->dropped_batches);
    dropped.text = text;
    return repair_report(log->job, &dropped);
}

/* Repairs the WAL segments in the order of their ids, and reports the missing ones. */
static enum varve_status segments_repair(struct log_repair *log)
{
    struct repair_job *job = log->job;
    const struct id_list *segments = &job->files.scan.segments;
    const struct manifest_state *state = &job->state;
    const bool has_manifest = state->last_segment != 0;
    const uint64_t flushed_sequence = job->last_sequence; /* the newest in the tables */

    /* Skip the flushed segments. Without a manifest, the file LIVE, which says what files are
     * obsolete, may know more of them. */
    uint64_t expected = state->first_live_segment;
    if (!has_manifest)
        expected = max_u64(expected, job->live.first_live_segment);
    for (size_t i = 0; i < segments->count; i++) {
        const uint64_t id = segments->ids[i];
        if (id < expected)
            continue;

        /* Without a manifest, a segment before a gap in the ids may be an obsolete spare. Skip its
         * frames unless they are newer than all tables: replaying old puts could resurrect keys
         * whose tombstones have been dropped. */
        const bool before_gap = segments->ids[segments->count - 1] - id > segments->count - 1 - i;
        log->obsolete_until = before_gap && !has_manifest ? flushed_sequence : 0;
        RETURN_UNLESS_OK(missing_segments_add(log, expected, id));
        RETURN_UNLESS_OK(segment_repair(log, id));
        expected = id + 1;
    }

    /* Report what is missing at the end. The last revision is known only after a clean shutdown;
     * otherwise a loss has no upper bound. */
    RETURN_UNLESS_OK(missing_segments_add(log, expected, state->last_segment + 1));
    if (!has_manifest)
        RETURN_UNLESS_OK(unknown_end_report(log, expected));
    return damage_report(log, state->clean_shutdown ? state->last_sequence : UINT64_MAX);
}

enum varve_status repair_salvage_wal(struct repair_job *job)
{
    struct log_repair log = {.job = job, .next_sequence = job->last_sequence + 1};
    enum varve_status status = segments_repair(&log);
    if (status == VARVE_OK && log.dropped_batches > 0)
        status = dropped_report(&log);
    replay_buffer_deinit(&log.buffer);
    buf_deinit(&log.damage);
    return status;
}
