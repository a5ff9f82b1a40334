/*
 * Recovery relies on two ordering rules. (1) A new segment's file and directory entry are durable
 * before its first frame is written. (2) Frames in the new segment are acknowledged as durable only
 * after the previous segment is sealed. Sealing syncs the previous segment, and then writes one
 * durable manifest edit that records its length and names the new segment.
 */
#include "engine/wal/wal.h"

#include <assert.h>
#include <stdio.h>

#include "base/minmax.h"
#include "engine/core/background_scheduler.h"
#include "engine/core/core.h"
#include "engine/manifest/version_set.h"
#include "engine/memtable/memtable.h"

/*
 * Pins. Flushes retire segments in the order of their ids, so a pinned segment has been retired if
 * and only if its id is below `retired_end`. The pins and `retired_end` are read and changed under
 * one lock. So exactly one caller recycles a segment: the flush that retires it, or the one that
 * removes the last pin.
 */

static void wal_pins_init(struct wal_pins *pins)
{
    *pins = (struct wal_pins){0};
    mutex_init(&pins->mu.lock);
}

static void wal_pins_deinit(struct wal_pins *pins) LOCKS_UNCHECKED
{
    assert(pins->mu.first == NULL);
    mutex_deinit(&pins->mu.lock);
}

static bool is_pinned_locked(const struct wal_pins *pins, uint64_t id) REQUIRES(pins->mu.lock)
{
    const struct wal_pin *pin = pins->mu.first;
    while (pin != NULL && (id < pin->first || id > pin->last))
        pin = pin->next;
    return pin != NULL;
}

void wal_pin(struct wal_pins *pins, struct wal_pin *pin, uint64_t first, uint64_t last)
{
    mutex_lock(&pins->mu.lock);
    *pin = (struct wal_pin){.next = pins->mu.first, .first = first, .last = last};
    pins->mu.first = pin;
    mutex_unlock(&pins->mu.lock);
}

/* For wal_retire: if segment `id` is pinned, records that its retirement is deferred and returns
 * true. Whoever removes its last pin then retires it. */
static bool wal_pins_defer(struct wal_pins *pins, uint64_t id)
{
    mutex_lock(&pins->mu.lock);
    bool pinned = is_pinned_locked(pins, id);
    if (pinned && pins->mu.retired_end <= id)
        pins->mu.retired_end = id + 1;
    mutex_unlock(&pins->mu.lock);
    return pinned;
}

/*
 * Spare segments. Their files are removed without the lock: nobody else uses a segment that was
 * taken from the list.
 */

/* Spare segments may total at most an eighth of the free disk space. */
#define SPARES_FREE_FRACTION 8u
/* So may the segments that are kept for subscribers. */
#define KEPT_FREE_FRACTION 8u

static void wal_spares_init(struct wal_spares *spares, struct core *core)
{
    *spares = (struct wal_spares){.core = core};
    mutex_init(&spares->mu.lock);
}

static void wal_spares_deinit(struct wal_spares *spares)
{
    mutex_deinit(&spares->mu.lock);
}

/* Returns the free disk space, or UINT64_MAX if it is unknown. */
static uint64_t free_bytes(const struct core *core)
{
    uint64_t free_bytes = 0, total_bytes = 0;
    enum varve_status status = env_space(core->env, core->dir, &free_bytes, &total_bytes);
    return status == VARVE_OK ? free_bytes : UINT64_MAX;
}

/* Keeps segment `id`, of size `bytes`, as a spare. Returns false if there are enough spares, none
 * are wanted, or space is short; the caller then removes the file. */
static bool wal_spares_keep(struct wal_spares *spares, uint64_t id, uint64_t bytes)
{
    struct core *core = spares->core;
    if (!atomic_load(&spares->wanted) || core_state(core) != VARVE_STATE_OK)
        return false;
    uint64_t most = free_bytes(core) / SPARES_FREE_FRACTION;
    mutex_lock(&spares->mu.lock);
    bool keep = id > spares->mu.barred_id && spares->mu.count < core->options.wal_segments_spare &&
                atomic_load_explicit(&spares->bytes, memory_order_relaxed) + bytes <= most;
    if (keep) {
        spares->mu.ids[spares->mu.count] = id;
        spares->mu.segment_bytes[spares->mu.count++] = bytes;
        atomic_fetch_add_explicit(&spares->bytes, bytes, memory_order_relaxed);
    }
    mutex_unlock(&spares->mu.lock);
    return keep;
}

/* Takes a spare segment and returns its id; 0: there is none. */
static uint64_t wal_spares_take(struct wal_spares *spares)
{
    uint64_t id = 0;
    mutex_lock(&spares->mu.lock);
    if (spares->mu.count > 0) {
        id = spares->mu.ids[--spares->mu.count];
        atomic_fetch_sub_explicit(&spares->bytes, spares->mu.segment_bytes[spares->mu.count],
                                  memory_order_relaxed);
    }
    mutex_unlock(&spares->mu.lock);
    return id;
}

/* Removes all spare segments. True if that freed space. */
static bool wal_spares_drop(struct wal_spares *spares)
{
    bool dropped = false;
    for (uint64_t id = wal_spares_take(spares); id != 0; id = wal_spares_take(spares))
        dropped |= core_remove_file(spares->core, FILE_WAL, id);
    return dropped;
}

/*
 * Copies of torn tails in lost/.
 */

#define LOST_COPY_BYTES ((size_t)1 << 16)

/* Copies the tail from the segment file `from` to the start of `to`, and syncs `to`. Unreadable
 * sectors are copied as zeros. */
static enum varve_status tail_copy(struct env_file *from, const struct lost_tail *tail,
                                   struct env_file *to)
{
    uint8_t data[LOST_COPY_BYTES];
    uint64_t file_bytes = 0, unreadable_end = 0;
    RETURN_UNLESS_OK(env_file_size(from, &file_bytes));

    const uint64_t end = min_u64(tail->end_offset, file_bytes);
    for (uint64_t offset = tail->offset; offset < end; offset += sizeof data) {
        const size_t size = (size_t)min_u64(end - offset, sizeof data);
        RETURN_UNLESS_OK(env_file_salvage(from, offset, data, size, &unreadable_end));
        RETURN_UNLESS_OK(env_file_write(to, offset - tail->offset, varve_slice_of(data, size)));
    }
    return env_file_sync(to);
}

/* Creates the file `path` with a copy of the tail. A partial copy is removed, because it wastes
 * space and could pass for a complete one. */
static enum varve_status tail_file_create(struct env_file *from, const struct lost_tail *tail,
                                          struct env *lost, const char *path)
{
    struct env_file *file = NULL;
    RETURN_UNLESS_OK(
        env_open(lost, path, ENV_OPEN_WRITE | ENV_OPEN_CREATE | ENV_OPEN_TRUNCATE, &file));
    enum varve_status status = tail_copy(from, tail, file);
    const enum varve_status closed = env_file_close(file);
    if (status == VARVE_OK)
        status = closed;
    if (status != VARVE_OK) {
        enum varve_status removed = env_remove(lost, path);
        (void)removed; /* return the error of the copy, not of the removal */
    }
    return status;
}

enum varve_status lost_tail_save(struct core *core, const struct lost_tail *tail)
{
    char dir[FILENAME_BYTES_MAX], from_path[FILENAME_BYTES_MAX];
    char path[FILENAME_BYTES_MAX + 64];
    struct env_file *from = NULL;
    struct env *lost = NULL;

    RETURN_UNLESS_OK(filename_path(from_path, core->dir, FILE_WAL, tail->segment_id));
    RETURN_UNLESS_OK(store_dir_hold_lost(&core->home, dir, &lost));
    snprintf(path, sizeof path, "%s/%06" PRIu64 ".wal-%" PRIu64, dir, tail->segment_id,
             tail->offset);
    enum varve_status status = env_open(core->env, from_path, ENV_OPEN_READ, &from);
    if (status == VARVE_OK) {
        status = tail_file_create(from, tail, lost, path);
        (void)env_file_close(from); /* it was only read */
    }

    /* Make the name of the copy durable, and that of lost/, which may be new. */
    if (status == VARVE_OK)
        status = env_sync_dir(lost, dir);
    if (status == VARVE_OK)
        status = env_sync_dir(core->env, core->dir);
    env_release_dir(lost);
    return status;
}

/*
 * The live segments.
 */

/* A new segment is preallocated in steps of up to this size, so that one sync in thousands has to
 * write metadata. */
#define ZERO_STEP_BYTES_MAX ((uint64_t)1 << 20)
#define ZERO_STEP_FREE_FRACTION 16u

/* A segment counts as long when it exceeds all three limits below: an age, a quarter of the tables'
 * size, and a minimum size. Its memtable is then rotated. A memtable of 64 MiB saves flushes under
 * load, but the WAL of a slow writer would hold 64 MiB too, in up to four segments. The age limits
 * these rotations to one in four seconds, at any rate of writes. The quarter keeps the cost of
 * compactions proportional to the data. */
#define LONG_US THRESHOLD((uint64_t)4000000, 40000)
#define LONG_TABLES_FRACTION 4u
#define LONG_BYTES_MIN THRESHOLD((uint64_t)4 << 20, 64 << 10)
/* The minimum size in a store at rest. It is small so that an emptied store keeps almost no WAL. */
#define LONG_AT_REST_BYTES_MIN THRESHOLD((uint64_t)64 << 10, 4 << 10)

/* If a segment was active for LONG_US or longer, spare segments are kept for recycling only if it
 * was written at least at this rate. Recycling pays because overwriting existing blocks makes most
 * syncs free of metadata. */
#define RECYCLE_BYTES_PER_US 4u

void wal_set_init(struct wal_set *wal, struct core *core, struct version_set *versions,
                  struct background *background)
{
    *wal = (struct wal_set){
        .core = core, .versions = versions, .background = background, .max_bytes = UINT64_MAX};
    mutex_init(&wal->lock);
    mutex_init(&wal->full.lock);
    mutex_init(&wal->next.lock);
    wal_spares_init(&wal->spares, core);
    wal_pins_init(&wal->pins);
    wal_segments_init(&wal->segments);
    mutex_init(&wal->drop_lock);
}

void wal_set_deinit(struct wal_set *wal)
{
    wal_writer_close(&wal->writer);
    wal_writer_close(&wal->full.writer);
    wal_writer_close(&wal->next.writer);
    mutex_deinit(&wal->drop_lock);
    wal_segments_deinit(&wal->segments);
    wal_pins_deinit(&wal->pins);
    wal_spares_deinit(&wal->spares);
    mutex_deinit(&wal->next.lock);
    mutex_deinit(&wal->full.lock);
    mutex_deinit(&wal->lock);
}

/* The step shrinks when free space is short: flushes need the space, while preallocation only saves
 * time. */
uint64_t wal_zero_step_bytes(struct wal_set *wal, uint64_t free_bytes)
{
    uint64_t step = min_u64(wal->core->options.memtable_bytes / 4, ZERO_STEP_BYTES_MAX);
    if (step > free_bytes / ZERO_STEP_FREE_FRACTION)
        step = free_bytes / ZERO_STEP_FREE_FRACTION / WAL_BYTES_MIN * WAL_BYTES_MIN;
    return core_state(wal->core) == VARVE_STATE_OK ? max_u64(step, WAL_BYTES_MIN) : WAL_BYTES_MIN;
}

bool wal_cannot_grow(const struct wal_set *wal, uint64_t bytes)
{
    return core_state(wal->core) == VARVE_STATE_NO_SPACE &&
           core_space(wal->core).free_bytes < bytes;
}

/* Renames a spare segment to `path`. False if there is none, or if that failed. */
static bool spare_rename(struct wal_set *wal, const char *path)
{
    char spare_path[FILENAME_BYTES_MAX];
    uint64_t spare = wal_spares_take(&wal->spares);
    if (spare == 0 || filename_path(spare_path, wal->core->dir, FILE_WAL, spare) != VARVE_OK)
        return false;
    enum varve_status status = env_rename(wal->core->env, spare_path, path);
    if (status != VARVE_OK)
        log_write(&wal->core->log, VARVE_LOG_WARNING, "cannot reuse %s: %s", spare_path,
                  status_reason(status));
    return status == VARVE_OK;
}

enum varve_status wal_create_segment(struct wal_set *wal, uint64_t id,
                                     struct wal_writer *ret_writer)
{
    char path[FILENAME_BYTES_MAX];
    struct wal_writer writer = {0};

    RETURN_UNLESS_OK(filename_path(path, wal->core->dir, FILE_WAL, id));
    if (spare_rename(wal, path))
        COUNT(wal->core->counters.wal_segments_recycled, 1);
    else if (wal_cannot_grow(wal, WAL_BYTES_MIN)) /* a new file would not fit */
        return status_raise(VARVE_NO_SPACE);

    const uint64_t step_bytes = wal_zero_step_bytes(wal, free_bytes(wal->core));
    enum varve_status status =
        wal_writer_open(&writer, wal->core->env, path, id, core_store_time_ms(wal->core),
                        step_bytes, atomic_load(&wal->core->format));
    if (status == VARVE_OK)
        status = env_sync_dir(wal->core->env, wal->core->dir);
    if (status != VARVE_OK) {
        wal_writer_close(&writer);
        core_remove_file(wal->core, FILE_WAL, id);
        return status;
    }
    *ret_writer = writer;
    return VARVE_OK;
}

/* Maps the status of a rotation or seal to the status of the writes that wait for it. Their frame
 * has not been started, so they definitely failed, even if a manifest edit's outcome is unknown. An
 * I/O error makes the store read-only, with `what` as the reason. */
static enum varve_status failure_for_writers(struct wal_set *wal, enum varve_status status,
                                             const char *what)
{
    status = core_cause_of(wal->core, status);
    if (status == VARVE_IO) {
        core_read_only(wal->core, status, what);
        status = VARVE_READ_ONLY;
    }
    return status;
}

/* Counts a WAL sync in the statistics, or makes the store read-only if it failed. Returns
 * `status`. */
static enum varve_status sync_record_result(struct core *core, enum varve_status status,
                                            uint64_t began_us)
{
    if (status != VARVE_OK) {
        core_read_only(core, status, "syncing the WAL");
        return status;
    }
    COUNT(core->counters.wal_syncs, 1);
    histogram_record(&core->latencies[VARVE_LATENCY_SYNC], env_mono_us(core->env) - began_us);
    return VARVE_OK;
}

enum varve_status wal_sync_segment(struct core *core, struct wal_writer *writer)
{
    const uint64_t began_us = env_mono_us(core->env);
    return sync_record_result(core, wal_writer_sync(writer), began_us);
}

enum varve_status wal_sync_active_locked(struct wal_set *wal)
{
    struct core *core = wal->core;
    struct wal_writer *writer = &wal->writer;
    const uint64_t segment_id = writer->segment_id, offset = writer->offset;
    const uint64_t began_us = env_mono_us(core->env);
    char path[FILENAME_BYTES_MAX];
    struct env_file *file = NULL;
    assert(mutex_is_held(&wal->lock));

    /* A rotation may close the writer's file during the sync, so this opens it once more. */
    enum varve_status status = filename_path(path, core->dir, FILE_WAL, segment_id);
    if (status == VARVE_OK)
        status = env_open(core->env, path, ENV_OPEN_WRITE, &file);
    if (status == VARVE_NO_FILES || status == VARVE_NO_MEMORY)
        return status; /* these are temporary; any other failure counts as a failed sync */

    mutex_unlock(&wal->lock);
    if (status == VARVE_OK) {
        status = env_file_sync(file);
        const enum varve_status closed = env_file_close(file);
        if (status == VARVE_OK)
            status = closed;
    }
    status = sync_record_result(core, status, began_us);
    mutex_lock(&wal->lock);

    if (status != VARVE_OK)
        return status_raise(VARVE_READ_ONLY);
    if (writer->segment_id == segment_id) /* there was no rotation meanwhile */
        writer->synced_offset = max_u64(writer->synced_offset, offset);
    return VARVE_OK;
}

static enum varve_status full_sync_locked(struct wal_set *wal) REQUIRES(wal->full.lock)
{
    struct wal_writer *writer = &wal->full.writer;
    if (writer->synced_offset == writer->offset)
        return VARVE_OK;
    if (wal_sync_segment(wal->core, writer) != VARVE_OK)
        return status_raise(VARVE_READ_ONLY);
    return VARVE_OK;
}

/* Truncates the previous segment (`full`) behind its frames, if it will be kept for subscribers and
 * most of its file is unused. That happens when a recycled file is rotated early. Its whole size
 * would count against changes_keep_bytes, and displace segments that do hold commits. */
static void full_trim_locked(struct wal_set *wal) REQUIRES(wal->full.lock)
{
    struct wal_writer *writer = &wal->full.writer;
    if (wal->core->gauges.feed_in_use &&
        writer->written_until > 2 * writer->offset + ZERO_STEP_BYTES_MAX)
        wal_writer_trim(writer);
}

/* Seals the previous segment (`full`): syncs it, and then writes a manifest edit that records its
 * length and names the active segment as the last one. */
static enum varve_status full_seal_locked(struct wal_set *wal) REQUIRES(wal->full.lock)
{
    assert(mutex_is_held(&wal->full.lock));
    const struct wal_writer *writer = &wal->full.writer;
    struct manifest_edit edit = {0};

    if (core_state(wal->core) == VARVE_STATE_READ_ONLY)
        return status_raise(VARVE_READ_ONLY);
    full_trim_locked(wal);
    enum varve_status status = full_sync_locked(wal);
    if (status == VARVE_OK)
        status = version_set_repair(wal->versions); /* resolves an earlier edit that failed */

    edit.has_last_segment = edit.has_last_sequence = true;
    edit.last_segment = writer->segment_id + 1;
    edit.last_sequence = wal->full.last_sequence;
    edit.has_position = core_is_replica(wal->core);
    edit.position = wal->full.position;
    /* A recovery on a full disk may have reopened a segment whose length is recorded already. */
    if (status == VARVE_OK && writer->segment_id != wal->sealed_id)
        status = manifest_edit_add_sealed(&edit, writer->segment_id, writer->offset);
    if (status == VARVE_OK)
        status = version_set_install(wal->versions, &edit, NULL);
    if (status == VARVE_OK && edit.has_position)
        core_position_synced(wal->core, &edit.position);
    manifest_edit_deinit(&edit);
    return failure_for_writers(wal, status, "sealing a WAL segment");
}

/* Copies the torn tails to lost/ that a recovery on a full disk had no space for. */
static enum varve_status tails_save_locked(struct wal_set *wal) REQUIRES(wal->full.lock)
{
    assert(mutex_is_held(&wal->full.lock));
    while (wal->full.tail_count > 0) {
        enum varve_status status =
            lost_tail_save(wal->core, &wal->full.tails[wal->full.tail_count - 1]);
        if (status != VARVE_OK)
            return failure_for_writers(wal, status, "saving the WAL's truncated tail");
        wal->full.tail_count--;
    }
    return VARVE_OK;
}

enum varve_status wal_seal(struct wal_set *wal)
{
    struct wal_writer sealed = {0};
    mutex_lock(&wal->full.lock);
    /* A seal would make recovery overlook a torn tail, so any that is not in lost/ yet goes
     * first. */
    enum varve_status status = tails_save_locked(wal);
    if (status == VARVE_OK && wal->full.writer.file != NULL)
        status = full_seal_locked(wal);
    if (status == VARVE_OK) {
        sealed = wal->full.writer;
        wal->full.writer = (struct wal_writer){0};
        atomic_store_explicit(&wal->core->gauges.full_bytes, 0, memory_order_relaxed);
    }
    mutex_unlock(&wal->full.lock);
    wal_writer_close(&sealed); /* without the lock, which writers may be waiting for */
    return status;
}

enum varve_status wal_seal_locked(struct wal_set *wal)
{
    assert(mutex_is_held(&wal->lock));
    RETURN_UNLESS_OK(wal_seal(wal));
    wal->must_seal = false;

    /* After a crash, recovery skips some revisions, so that those of lost commits are not used
     * again. On a full disk it leaves that to a seal, which records the skip in the manifest. If
     * this seal has done so, readers may see the skip now. No frame has been written to the active
     * segment yet. */
    if (wal->full.last_sequence > wal->last_sequence) {
        wal->last_sequence = wal->full.last_sequence;
        wal_segments_skip(&wal->segments, wal->last_sequence, &wal->versions->read_state.visible);
    }
    return VARVE_OK;
}

static enum varve_status sync_all_locked(struct wal_set *wal) REQUIRES(wal->lock)
{
    struct wal_writer *writer = &wal->writer;
    if (core_state(wal->core) == VARVE_STATE_READ_ONLY || writer->sync_failed)
        return status_raise(VARVE_READ_ONLY);

    /* Seal first: later frames record the sync of the active segment, and recovery refuses a synced
     * segment that the manifest does not name. */
    RETURN_UNLESS_OK(wal_seal_locked(wal));
    if (writer->synced_offset < writer->offset)
        return wal_sync_segment(wal->core, writer);
    return VARVE_OK;
}

enum varve_status wal_sync_all(struct wal_set *wal)
{
    mutex_lock(&wal->lock);
    const enum varve_status status = sync_all_locked(wal);
    mutex_unlock(&wal->lock);
    return status;
}

/* Ends the WAL for a close: seals the previous segment, syncs the active one, and records its
 * length and the clean shutdown in the manifest. */
static enum varve_status finish_locked(struct wal_set *wal) REQUIRES(wal->lock)
{
    struct wal_writer *writer = &wal->writer;
    struct manifest_edit edit = {0};

    if (core_state(wal->core) == VARVE_STATE_READ_ONLY)
        return VARVE_READ_ONLY;
    RETURN_UNLESS_OK(wal_seal_locked(wal));
    if (writer->synced_offset < writer->offset) {
        if (writer->sync_failed)
            return VARVE_READ_ONLY;
        RETURN_UNLESS_OK(wal_writer_sync(writer));
    }
    /* The segment is damaged or could not grow. Leave it unsealed, so that the next open recovers
     * it as after a crash. */
    if (wal->must_rotate)
        return VARVE_OK;

    edit.has_clean_shutdown = edit.clean_shutdown = edit.has_last_sequence = true;
    edit.last_sequence = wal->last_sequence;
    edit.has_position = core_is_replica(wal->core);
    edit.position = core_position(wal->core);
    enum varve_status status = manifest_edit_add_sealed(&edit, writer->segment_id, writer->offset);
    if (status == VARVE_OK)
        status = version_set_install(wal->versions, &edit, NULL);
    manifest_edit_deinit(&edit);
    return status;
}

enum varve_status wal_finish(struct wal_set *wal)
{
    mutex_lock(&wal->lock);
    const enum varve_status status = finish_locked(wal);
    mutex_unlock(&wal->lock);
    return status;
}

/* True if the active segment has at least `bytes_min` and a quarter of the tables' size, and can be
 * rotated without stalling writes. */
static bool active_segment_is_long(const struct wal_set *wal, uint64_t bytes_min)
{
    const struct gauges *gauges = &wal->core->gauges;
    uint64_t bytes = atomic_load_explicit(&gauges->active_bytes, memory_order_relaxed);
    return bytes >= bytes_min && atomic_load(&gauges->waiting_memtables) == 0 &&
           bytes >= atomic_load(&gauges->tables_bytes) / LONG_TABLES_FRACTION;
}

bool wal_is_long(const struct wal_set *wal, uint64_t now_us)
{
    return active_segment_is_long(wal, LONG_BYTES_MIN) &&
           now_us >= atomic_load(&wal->begun_us) + LONG_US;
}

bool wal_is_long_at_rest(const struct wal_set *wal)
{
    /* A trickle of writes would reach the small size every few seconds. So flush only a segment
     * that dates from a period of load, or one that remains when writes have stopped. */
    const bool has_seen_load =
        atomic_load(&wal->begun_us) <= atomic_load(&wal->core->gauges.last_busy_us);
    return active_segment_is_long(wal, LONG_AT_REST_BYTES_MIN) && core_is_at_rest(wal->core) &&
           (has_seen_load || core_is_idle(wal->core));
}

void wal_flush_early(struct wal_set *wal, uint64_t segment_id)
{
    enum varve_status status = VARVE_OK;
    mutex_lock(&wal->lock);
    if (wal->writer.segment_id == segment_id &&
        atomic_load(&wal->core->gauges.waiting_memtables) == 0)
        status = wal_rotate_locked(wal); /* also schedules the flush */
    mutex_unlock(&wal->lock);
    if (status == VARVE_NO_SPACE) /* nothing else would start the sweeps that make room */
        core_no_space(wal->core, CORE_NO_SPACE_LOG, "starting a new WAL segment");
    else if (status != VARVE_OK)
        log_write(&wal->core->log, VARVE_LOG_DEBUG, "memtable flush postponed: %s",
                  status_reason(status));
}

static void next_gauges_update_locked(struct wal_set *wal) REQUIRES(wal->next.lock)
{
    assert(mutex_is_held(&wal->next.lock));
    atomic_store_explicit(&wal->core->gauges.next_allocated_bytes, wal->next.writer.written_until,
                          memory_order_relaxed);
}

bool wal_can_trim(const struct wal_set *wal)
{
    const struct gauges *gauges = &wal->core->gauges;
    const uint64_t used = atomic_load(&gauges->active_bytes);
    const uint64_t step = min_u64((WAL_GROWTH_FACTOR - 1) * used, ZERO_STEP_BYTES_MAX);
    return atomic_load(&wal->spares.bytes) > 0 ||
           atomic_load(&gauges->next_allocated_bytes) > WAL_BYTES_MIN ||
           atomic_load(&gauges->active_allocated_bytes) > used + step + WAL_BYTES_MIN;
}

void wal_trim(struct wal_set *wal)
{
    (void)wal_spares_drop(&wal->spares);
    mutex_lock(&wal->lock);
    wal_writer_trim(&wal->writer);
    atomic_store_explicit(&wal->core->gauges.active_allocated_bytes, wal->writer.written_until,
                          memory_order_relaxed);
    mutex_unlock(&wal->lock);
    mutex_lock(&wal->next.lock);
    wal_writer_trim(&wal->next.writer);
    next_gauges_update_locked(wal);
    mutex_unlock(&wal->next.lock);
}

void wal_stop_recycling(struct wal_set *wal, uint64_t id)
{
    mutex_lock(&wal->spares.mu.lock);
    wal->spares.mu.barred_id = max_u64(wal->spares.mu.barred_id, id);
    mutex_unlock(&wal->spares.mu.lock);
}

enum varve_status wal_forget_files_locked(struct wal_set *wal)
{
    char next_path[FILENAME_BYTES_MAX];
    const uint64_t active_id = wal->writer.segment_id;
    RETURN_UNLESS_OK(filename_path(next_path, wal->core->dir, FILE_WAL, active_id + 1));
    wal_stop_recycling(wal, active_id);
    (void)wal_spares_drop(&wal->spares);

    /* The next segment may be a recycled file. It has no frames yet, and the manifest doesn't name
     * it, so the rotation can create it again. */
    mutex_lock(&wal->next.lock);
    wal_writer_close(&wal->next.writer);
    wal->next.writer = (struct wal_writer){0};
    next_gauges_update_locked(wal);
    const enum varve_status status = env_remove(wal->core->env, next_path);
    mutex_unlock(&wal->next.lock);
    return status == VARVE_NOT_FOUND ? VARVE_OK : status;
}

void wal_maintain(struct wal_set *wal)
{
    enum varve_status status = wal_seal(wal);
    if (!atomic_load(&wal->spares.wanted)) /* writes are too slow for recycling to pay */
        (void)wal_spares_drop(&wal->spares);

    /* Create the next segment in advance, if its id is known and it does not exist yet. */
    mutex_lock(&wal->next.lock);
    if (status == VARVE_OK && wal->next.id != 0 && wal->next.writer.file == NULL)
        status = wal_create_segment(wal, wal->next.id, &wal->next.writer);
    next_gauges_update_locked(wal);
    mutex_unlock(&wal->next.lock);

    if (status == VARVE_IO)
        core_read_only(wal->core, status, "creating the next WAL segment");
    else if (status != VARVE_OK)
        log_write(&wal->core->log, VARVE_LOG_DEBUG,
                  "cannot seal or create a WAL segment; the next write tries again: %s",
                  status_reason(status));
}

/* Hands over the writer of segment `id`, which was created in advance or is created now. Notes that
 * `id` + 1 is the next segment to create. */
static enum varve_status next_take(struct wal_set *wal, uint64_t id, struct wal_writer *ret_writer)
{
    enum varve_status status = VARVE_OK;
    mutex_lock(&wal->next.lock);
    assert(wal->next.writer.file == NULL || wal->next.writer.segment_id == id);
    if (wal->next.writer.file == NULL)
        status = wal_create_segment(wal, id, &wal->next.writer);
    if (status == VARVE_OK) {
        *ret_writer = wal->next.writer;
        wal->next.writer = (struct wal_writer){0};
        wal->next.id = id + 1;
    }
    next_gauges_update_locked(wal);
    mutex_unlock(&wal->next.lock);
    return status;
}

/* Undoes next_take after a failed rotation, and removes the following segment if it has been
 * created in the meantime. */
static void next_put_back(struct wal_set *wal, const struct wal_writer *writer)
{
    mutex_lock(&wal->next.lock);
    wal_writer_close(&wal->next.writer);
    core_remove_file(wal->core, FILE_WAL, wal->next.id);
    wal->next.writer = *writer;
    wal->next.id = writer->segment_id;
    next_gauges_update_locked(wal);
    mutex_unlock(&wal->next.lock);
}

/* Does the first half of a WAL rotation: makes `memtable` the active one for readers, and moves the
 * active segment to `wal->full`, where it waits to be sealed (synced, and its length recorded in
 * the manifest). Both happen under full.lock, so a flush that finds the previous memtable also
 * finds that its segment has to be sealed. */
static enum varve_status full_begin_locked(struct wal_set *wal, struct memtable *memtable)
    REQUIRES(wal->lock)
{
    assert(mutex_is_held(&wal->lock));
    mutex_lock(&wal->full.lock);
    assert(wal->full.writer.file == NULL); /* the caller has sealed the segment before */
    enum varve_status status = version_set_activate(wal->versions, memtable);
    if (status == VARVE_OK) {
        wal->full.writer = wal->writer;

        /* The seal also records the revisions that a recovery had to skip after a crash, if the
         * disk was too full to record them then. */
        wal->full.last_sequence = wal->last_sequence + wal->pending_skip;
        wal->pending_skip = 0;
        wal->full.position = core_position(wal->core);
        /* List the new segment for subscribers before the flush, which waits only for this lock,
         * can retire the old one. */
        wal_segments_begin(&wal->segments, memtable_segment_id(memtable), wal->last_sequence);
        atomic_store_explicit(&wal->core->gauges.full_bytes, wal->writer.offset,
                              memory_order_relaxed);
    }
    mutex_unlock(&wal->full.lock);
    return status;
}

/* Completes a rotation: the next frames go to `writer`, and their entries to `memtable`. */
static void active_set_locked(struct wal_set *wal, const struct wal_writer *writer,
                              struct memtable *memtable) REQUIRES(wal->lock)
{
    /* Recycling segments pays only if the one that ends here was written fast. */
    uint64_t now_us = env_mono_us(wal->core->env), passed_us = now_us - wal->begun_us;
    bool fast = passed_us < LONG_US || wal->writer.offset >= passed_us * RECYCLE_BYTES_PER_US;
    atomic_store(&wal->spares.wanted, fast && wal->core->options.wal_segments_spare > 0);

    wal->begun_us = now_us;
    /* After a failed write, only the seal tells recovery where the old segment ends. */
    wal->must_seal = wal->writer.damaged;
    wal->must_rotate = false;
    wal->must_flush = false;
    wal->range_deletes = 0;
    wal->writer = *writer;
    wal->memtable = memtable;
    wal->marked_offset = writer->synced_offset;
    atomic_store(&wal->core->gauges.active_segment, writer->segment_id);
    atomic_store_explicit(&wal->core->gauges.active_bytes, writer->offset, memory_order_relaxed);
    atomic_store_explicit(&wal->core->gauges.active_allocated_bytes, writer->written_until,
                          memory_order_relaxed);
}

enum varve_status wal_rotate_locked(struct wal_set *wal)
{
    assert(mutex_is_held(&wal->lock));
    struct wal_writer writer = {0};
    struct memtable *memtable = NULL;
    uint64_t id = wal->writer.segment_id + 1;

    /* Only one segment can await its seal, so the last rotation must be complete. */
    RETURN_UNLESS_OK(wal_seal_locked(wal));
    RETURN_UNLESS_OK(wal_segments_reserve(&wal->segments));

    enum varve_status status =
        memtable_new(wal->pool, id, memtable_expected(wal->memtable), &memtable);
    if (status == VARVE_OK)
        status = next_take(wal, id, &writer);
    if (status == VARVE_OK) {
        status = full_begin_locked(wal, memtable);
        if (status != VARVE_OK)
            next_put_back(wal, &writer);
    }
    if (status == VARVE_OK) {
        active_set_locked(wal, &writer, memtable);
        background_schedule_log(wal->background); /* seals the old segment */
        background_schedule_flush(wal->background);
    }
    memtable_unref(memtable); /* on success the read state holds it */
    return failure_for_writers(wal, status, "starting a new WAL segment");
}

/* Keeps the file of obsolete segment `id` as a spare for recycling, or else removes it. If a
 * checkpoint has pinned the segment, the last wal_unpin does that. */
static void wal_retire(struct wal_set *wal, uint64_t id)
{
    char path[FILENAME_BYTES_MAX];
    struct env_file_info info = {0};

    if (wal_pins_defer(&wal->pins, id))
        return;
    enum varve_status status = filename_path(path, wal->core->dir, FILE_WAL, id);
    if (status == VARVE_OK)
        status = env_info(wal->core->env, path, &info);

    /* A file with a second hard link must not be overwritten. The link count shows the links of
     * other programs too, but FUSE may report one that is stale, or always 1, so checkpoints also
     * call wal_stop_recycling. */
    if (status == VARVE_OK && info.link_count == 1 &&
        wal_spares_keep(&wal->spares, id, info.size_bytes))
        return;
    if (status == VARVE_OK)
        status = env_remove(wal->core->env, path);
    if (status != VARVE_OK && status != VARVE_NOT_FOUND)
        log_write(&wal->core->log, VARVE_LOG_WARNING, "cannot remove %s: %s", path,
                  status_reason(status));
}

enum varve_status wal_to_keep(struct wal_set *wal, uint64_t id, struct manifest_edit *edit)
{
    if (!wal->core->gauges.feed_in_use)
        return VARVE_OK;
    return wal_segments_to_edit(&wal->segments, id, core_store_time_ms(wal->core), edit);
}

uint64_t wal_kept_bytes_max(struct wal_set *wal)
{
    const struct core *core = wal->core;
    if (!core->gauges.feed_in_use || core_state(core) == VARVE_STATE_NO_SPACE)
        return 0;
    /* Kept segments may take an eighth of the free space. Dropping one frees its space, so the
     * limit is a ninth of both together. */
    const uint64_t divisor = KEPT_FREE_FRACTION + 1;
    return min_u64(core->options.changes_keep_bytes,
                   free_bytes(core) / divisor + wal->segments.kept_bytes / divisor);
}

uint64_t wal_drop_kept(struct wal_set *wal, const struct wal_drop_rules *rules)
{
    uint64_t last = 0;

    mutex_lock(&wal->drop_lock);
    for (;;) {
        const uint64_t id = wal_segments_drop(&wal->segments, rules);
        if (id == 0)
            break;
        wal_retire(wal, id);
        last = id;
    }
    mutex_unlock(&wal->drop_lock);
    return last;
}

void wal_keep(struct wal_set *wal, uint64_t id)
{
    char path[FILENAME_BYTES_MAX];
    struct env_file_info info = {0};

    if (wal->core->gauges.feed_in_use &&
        (filename_path(path, wal->core->dir, FILE_WAL, id) != VARVE_OK ||
         env_info(wal->core->env, path, &info) != VARVE_OK))
        info.size_bytes = 0; /* unknown, so the length of its frames counts instead */
    /* If subscribers of the change feed can read the segment, add it to the kept ones, and retire
     * (recycle or remove) the oldest of those down to their size limit. That limit is 0 if the feed
     * is not in use. Any other segment is retired at once. */
    if (wal_segments_keep(&wal->segments, id, info.size_bytes, core_store_time_ms(wal->core)))
        (void)wal_drop_kept(wal, &(struct wal_drop_rules){.max_bytes = wal_kept_bytes_max(wal)});
    else
        wal_retire(wal, id);
}

bool wal_free_space(struct wal_set *wal)
{
    const bool had_kept = wal->segments.kept_bytes > 0;
    if (had_kept)
        (void)wal_drop_kept(wal, &(struct wal_drop_rules){.max_bytes = 0});
    return wal_spares_drop(&wal->spares) || had_kept;
}

void wal_unpin(struct wal_set *wal, struct wal_pin *pin)
{
    struct wal_pins *pins = &wal->pins;
    mutex_lock(&pins->mu.lock);

    /* A pin keeps a range of segments from being recycled while they are copied. Those below
     * `retired_end` have become obsolete meanwhile. Take them out of the pin one by one, and retire
     * (recycle or remove) each without the lock, unless another pin has it. */
    while (pin->first <= pin->last && pin->first < pins->mu.retired_end) {
        const uint64_t id = pin->first++;
        const bool has_other_pin = is_pinned_locked(pins, id);
        mutex_unlock(&pins->mu.lock);
        if (!has_other_pin)
            wal_retire(wal, id);
        mutex_lock(&pins->mu.lock);
    }

    struct wal_pin **link = &pins->mu.first;
    while (*link != pin)
        link = &(*link)->next;
    *link = pin->next;
    mutex_unlock(&pins->mu.lock);
}
