/* Damage is reported at the next intact frame, whose sequence shows which sequences are missing.
 * Unlike recovery, this does not depend on the manifest. */
#include "engine/repair/job.h"

#include <stdio.h>

#include "base/minmax.h"
#include "engine/recovery/replay_buffer.h"
#include "engine/wal/replay.h"

#define BUFFER_BYTES ((size_t)64 << 20)
/* A sequence gap this large is a deliberate skip (lineage.h): no segment holds that many
 * commits. */
#define LEAP_MIN ((uint64_t)1 << 31)

struct log_repair {
    struct repair_job *job;
    struct replay_buffer buffer;
    uint64_t segment_id;     /* the segment that is being read */
    uint64_t next_sequence;  /* the first sequence not yet seen in a table or frame */
    uint64_t obsolete_until; /* frames up to this sequence are left out */
    struct buf damage;       /* array of struct finding: damage since the last frame */
    uint64_t uncertain_id;   /* a segment that may be truncated after the last frame; 0: none */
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

/* Reports the damage found since the previous intact frame. The sequences from log->next_sequence
 * to `last` are lost; if that range is empty, the damage does not count as a loss. */
static enum varve_status damage_report(struct log_repair *log, uint64_t last)
{
    bool is_loss = last >= log->next_sequence;
    enum varve_status status = VARVE_OK;
    if (log->damage.size == 0 && log->uncertain_id != 0 && is_loss &&
        last - log->next_sequence < LEAP_MIN)
        status = damage_add(log, log->uncertain_id, 0, 0,
                            "writes are missing from the WAL, and were not flushed to a table");

    /* See "A log that the tables need" in recovery/README.md. */
    const bool loses_writes = log->damage.size > 0 && is_loss;
    const bool splits_batches =
        loses_writes && log->next_sequence <= log->job->state.needed_sequence;
    if (status == VARVE_OK && splits_batches)
        status = damage_add(log, ((struct finding *)(void *)log->damage.data)->id, 0, 0,
                            "lost batches may be partly visible, since a full disk has dropped "
                            "keys that they deleted or replaced");

    struct finding *found = (struct finding *)(void *)log->damage.data;
    for (size_t i = 0; status == VARVE_OK && i < log->damage.size / sizeof *found; i++) {
        found[i].is_loss = is_loss;
        found[i].first_revision = log->next_sequence;
        found[i].last_revision = last;
        status = repair_report(log->job, &found[i]);
    }
    buf_clear(&log->damage);
    log->uncertain_id = 0;
    if (status != VARVE_OK || !loses_writes || !log->job->options->stop_at_damage)
        return status;

    if (splits_batches)
        return repair_refuse_to_stop(log->job, "the tables already show a part of lost batches");
    log->has_stopped = true;
    return VARVE_OK;
}

static enum varve_status buffer_flush(struct log_repair *log)
{
    struct entry_iterator *it = NULL;
    if (log->buffer.count == 0)
        return VARVE_OK;
    enum varve_status status = replay_buffer_sort(&log->buffer, &it);
    if (status != VARVE_OK)
        return status;
    for (it->ops->seek_first(it); status == VARVE_OK && it->valid; it->ops->next(it))
        status = repair_copy(log->job, it);
    if (status == VARVE_OK)
        status = it->status;
    entry_iterator_free(it);
    replay_buffer_clear(&log->buffer);
    return status == VARVE_OK ? repair_write_end(log->job, 0, log->job->state.next_run_id++)
                              : status;
}

static enum varve_status frame_found(void *context, const struct wal_frame *frame)
{
    struct log_repair *log = context;
    if (frame->first_sequence == 0)
        return VARVE_CORRUPT;
    enum varve_status status = damage_report(log, frame->first_sequence - 1);
    repair_saw(log->job, frame->first_sequence + frame->batch_count - 1, frame->time.store_ms);
    if (frame->batch_count > 0 && frame->first_sequence < log->next_sequence)
        log->job->must_merge = true; /* the frame is not newer than all earlier data */
    log->next_sequence = log->job->last_sequence + 1;
    return status == VARVE_OK && log->buffer.bytes >= BUFFER_BYTES ? buffer_flush(log) : status;
}

static enum varve_status batch_keep(void *context, const struct wal_frame *frame,
                                    struct varve_slice batch, uint64_t sequence)
{
    struct log_repair *log = context;
    struct batch_reader reader = {0};
    struct batch_op op = {0};

    if (sequence <= log->obsolete_until)
        return VARVE_OK;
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

static enum varve_status damage_found(void *context, const struct log_damage *damage)
{
    struct log_repair *log = context;
    const char *text = damage->next_sequence != 0 ? "damaged frames" : END_DAMAGED;

    if (damage->offset < WAL_HEADER_BLOCK_BYTES) {
        /* The header of a segment that no record of the manifest names may not be written yet.
         * The intact records of a damaged manifest count too. */
        const uint64_t last_named =
            max_u64(log->job->state.last_segment, log->job->traces.last_segment);
        if (damage->segment_id > last_named && damage->next_sequence == 0)
            return VARVE_OK;
        text = "the header is damaged";
    }
    return damage_add(log, damage->segment_id, damage->offset, damage->end_offset, text);
}

static enum varve_status segment_repair(struct log_repair *log, uint64_t id)
{
    struct repair_job *job = log->job;
    struct log_replay replay = {.env = job->files.env,
                                .dir = job->files.dir,
                                .state = &job->state,
                                .each = batch_keep,
                                .damaged = damage_found,
                                .found = frame_found,
                                .context = log};
    struct log_end end = {0};
    char path[FILENAME_BYTES_MAX];

    log->segment_id = id;
    enum varve_status status = filename_path(path, job->files.dir, FILE_WAL, id);
    if (status == VARVE_OK)
        status = replay_buffer_log(&log->buffer, job->files.env, path);
    if (status == VARVE_OK)
        status = log_replay_segment(&replay, id, &end, job->error);
    if (status == VARVE_OK && end.torn != NULL)
        status = damage_add(log, id, end.offset, end.end_offset, END_DAMAGED);
    if (manifest_state_sealed_length(&job->state, id) == 0)
        log->uncertain_id = id;
    return status == VARVE_OK ? buffer_flush(log) : status;
}

/* Records that the segments in [first, end) are missing. */
static enum varve_status segments_miss(struct log_repair *log, uint64_t first, uint64_t end)
{
    uint64_t last = log->job->state.last_segment;
    if (first >= end)
        return VARVE_OK;
    log->uncertain_id = end - 1;
    if (first > last)
        return VARVE_OK;
    return damage_add(log, first, 0, 0,
                      first + 1 < end && first < last ? "this file and later ones are missing"
                                                      : "the file is missing");
}

/* Without a manifest, reports data that may be missing after the last frame. All existing segments
 * have ids below `next`. A store never removes its last segment, so at least one should exist. */
static enum varve_status end_examine(struct log_repair *log, uint64_t next)
{
    struct repair_job *job = log->job;
    if (job->files.scan.segments.count == 0)
        return damage_add(log, next, 0, 0, "the whole WAL is missing");
    if (next <= job->traces.last_segment || next <= job->live.first_live_segment)
        return damage_add(log, next, 0, 0, "this WAL segment and all later ones are missing");
    const struct finding doubt = {.kind = FILE_WAL,
                                  .id = next - 1,
                                  .text = "the end position of the WAL is unknown",
                                  .is_doubt = true,
                                  .first_revision = log->next_sequence,
                                  .last_revision = UINT64_MAX};
    return log->damage.size == 0 ? repair_report(job, &doubt) : VARVE_OK;
}

static enum varve_status dropped_report(const struct log_repair *log)
{
    char text[100];
    struct finding dropped = log->dropped;
    snprintf(text, sizeof text, "%" PRIu64 " intact batches after the damage are dropped too",
             log->dropped_batches);
    dropped.text = text;
    return repair_report(log->job, &dropped);
}

enum varve_status repair_log(struct repair_job *job)
{
    const struct id_list *segments = &job->files.scan.segments;
    const struct manifest_state *state = &job->state;
    bool has_manifest = state->last_segment != 0;
    uint64_t flushed = job->last_sequence, next = state->first_live_segment;
    struct log_repair log = {.job = job, .next_sequence = flushed + 1};
    enum varve_status status = VARVE_OK;

    if (!has_manifest && next < job->live.first_live_segment)
        next = job->live.first_live_segment;
    for (size_t i = 0; status == VARVE_OK && i < segments->count; i++) {
        uint64_t id = segments->ids[i];
        if (id < next)
            continue;

        /* Without a manifest, a segment before a gap in the ids may be an obsolete spare. Skip its
         * frames unless they are newer than all tables: replaying old puts could resurrect keys
         * whose tombstones have been dropped. */
        bool before_gap = segments->ids[segments->count - 1] - id > segments->count - 1 - i;
        log.obsolete_until = before_gap && !has_manifest ? flushed : 0;
        status = segments_miss(&log, next, id);
        if (status == VARVE_OK)
            status = segment_repair(&log, id);
        next = id + 1;
    }

    /* Report what is missing at the end. Only a clean shutdown tells the last revision. */
    if (status == VARVE_OK)
        status = segments_miss(&log, next, state->last_segment + 1);
    if (status == VARVE_OK && !has_manifest)
        status = end_examine(&log, next);
    if (status == VARVE_OK)
        status = damage_report(&log, state->clean_shutdown ? state->last_sequence : UINT64_MAX);
    if (status == VARVE_OK && log.dropped_batches > 0)
        status = dropped_report(&log);

    replay_buffer_deinit(&log.buffer);
    buf_deinit(&log.damage);
    return status;
}
