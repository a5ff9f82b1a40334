/* Entries of a user key come newest first. No reader looks past the first entry at or below the GC
 * horizon (`keep`), so all older entries are dropped. That entry is dropped too if it is a
 * tombstone and no older run can contain the key. Above the horizon, an overwritten entry is
 * dropped if no snapshot sees it. */
#include "engine/compaction/merge.h"

#include "base/minmax.h"
#include "engine/core/core.h"
#include "engine/core/options.h"
#include "engine/manifest/manifest.h"
#include "engine/manifest/version_set.h"
#include "engine/table/table_open.h"
#include "format/bloom.h"
#include "format/range_tombstone.h"

/* `cancelled` is polled after this many entries or bytes, whichever comes first. */
#define MERGE_CANCEL_EVERY THRESHOLD(4096u, 4)
#define MERGE_CANCEL_BYTES ((size_t)4 << 20)
/* Additional bits per key for filters above the last level: 10 bits give one false positive in 100,
 * and 14 bits one in 550. The upper tiers hold about a third as many keys as the last level, so the
 * average cost is one more bit per key. */
#define FILTER_BITS_MORE 4u

struct merge_output {
    const struct merge_job *job;
    struct manifest_edit *edit; /* NULL: the tables are only measured */
    struct merge_size size;
    uint64_t table_bytes;
    struct sstable_writer *writer; /* the open table, NULL between tables */
    uint64_t file_id;
    enum compression compression;
    size_t next_boundary; /* the first boundary at or above the last key */
    /* The number of entries in the open table that a newer entry of the same key hides, and the
     * sequence range of those newer entries. */
    uint64_t superseded_count, superseded_min, superseded_max;
    uint64_t tombstone_min; /* the smallest sequence of a tombstone in the open table, or 0 */
};

/* Returns the Bloom filter bits per key for an output table. A lookup checks the filters of all
 * runs, so their false positives add up. For a given amount of memory the sum is minimal if each
 * rate is proportional to the size of its run (Dayan, Athanassoulis, Idreos: Monkey, 2017). The
 * last level has 4 to 40 times as many keys as a run above it, so such a run would ideally get 3 to
 * 8 more bits (1.44 * log2 of the ratio). */
static size_t filter_bits(const struct varve_options *options, bool last_level)
{
    size_t bits = options->bloom_bits_per_key;
    if (bits == 0 || last_level)
        return bits;
    return min_u64(bits + FILTER_BITS_MORE, BLOOM_BITS_PER_KEY_MAX);
}

struct sstable_writer_options compaction_merge_writer_options(struct core *core, uint64_t file_id,
                                                              uint32_t level, uint64_t time_min_ms,
                                                              uint64_t time_max_ms)
{
    const bool last_level = level + 1 >= core->options.max_levels;
    return (struct sstable_writer_options){
        .file_id = file_id,
        .format = atomic_load(&core->format),
        .block_bytes = core->options.block_bytes,
        .restart_interval = core->options.block_restart_interval,
        .bloom_bits_per_key = filter_bits(&core->options, last_level),
        .compression = options_compression(last_level ? core->options.compression_bottom
                                                      : core->options.compression),
        .time_min_ms = time_min_ms,
        .time_max_ms = time_max_ms,
        .memory = memory_budget_meter(&core->memory, MEMORY_WRITERS),
    };
}

/* Opens the next output table. If the merge only measures (there is no edit), the writer counts
 * bytes and creates no file. */
static enum varve_status output_begin(struct merge_output *output)
{
    char path[FILENAME_BYTES_MAX];
    struct core *core = output->job->core;
    struct version_set *versions = output->job->versions;
    enum varve_status status = VARVE_OK;

    /* A table that is only measured borrows the next file id, without using it up. */
    if (output->edit != NULL)
        status = live_list_writer_new_table(&versions->live, &versions->manifest, &output->file_id);
    else
        output->file_id = atomic_load(&versions->manifest.next_file_id);

    output->superseded_count = output->superseded_min = output->superseded_max = 0;
    output->tombstone_min = 0;
    const struct sstable_writer_options options =
        compaction_merge_writer_options(core, output->file_id, output->job->level,
                                        output->job->time_min_ms, output->job->time_max_ms);
    output->compression = options.compression;

    if (output->edit == NULL)
        return sstable_writer_new(core->env, /* path */ NULL, &options, &output->writer);
    if (status == VARVE_OK)
        status = filename_path(path, core->dir, FILE_TABLE, output->file_id);
    if (status == VARVE_OK)
        status = sstable_writer_new(core->env, path, &options, &output->writer);
    if (status != VARVE_OK)
        live_list_writer_forget(&versions->live, output->file_id);
    return status;
}

/* Finishes the open table, and adds it to the total size. Adds it to the edit too, unless the merge
 * only measures. */
static enum varve_status output_end(struct merge_output *output)
{
    struct sstable_properties properties = {0};
    uint64_t file_bytes = 0;
    enum varve_status status = sstable_writer_finish(output->writer, &properties, &file_bytes);
    output->size.entries += properties.entry_count;
    output->size.file_bytes += file_bytes;
    output->size.disk_bytes += (file_bytes / CORE_DISK_BLOCK_BYTES + 1) * CORE_DISK_BLOCK_BYTES;
    if (status == VARVE_OK && output->edit != NULL) {
        struct manifest_table table = table_describe(&properties, file_bytes);
        table.level = output->job->level;
        table.run_id = output->job->run_id;
        table.superseded_count = output->superseded_count;
        table.superseded_min = output->superseded_min;
        table.superseded_max = output->superseded_max;
        table.tombstone_min = output->tombstone_min;
        table.compression = output->compression;
        table.applied = tombstone_view_newest(output->job->ranges);
        status = manifest_edit_add_table(output->edit, &table);
    }
    sstable_properties_deinit(&properties);
    if (status != VARVE_OK)
        return status; /* the writer stays open, so that output_abort removes the file */
    sstable_writer_free(output->writer);
    output->writer = NULL;
    return VARVE_OK;
}

/* Closes and removes an unfinished table, if there is one. */
static void output_abort(struct merge_output *output)
{
    if (output->writer == NULL)
        return;
    sstable_writer_free(output->writer);
    output->writer = NULL;
    if (output->edit != NULL)
        version_set_remove_table(output->job->versions, output->file_id);
}

struct merge_key_state {
    struct buf user_key;
    uint64_t tag;            /* the tag of the last entry read */
    struct put put;          /* its value, decoded */
    uint64_t newer_sequence; /* of the previous entry of the same key; 0: none */
    bool older_are_hidden;   /* by an entry at or below the GC horizon, or by a range tombstone */
};

/* An entry that has expired for all readers counts as a tombstone with the same sequence. */
static bool entry_has_expired(const struct merge_job *job, const struct merge_key_state *state)
{
    return expiry_has_passed(state->put.attributes.expires_at_ms, job->keep.time_ms);
}

/* True if the entry with `tag` sorts after the previous one; `order` compares their user keys. The
 * merge relies on that, and a checksum only shows that a block is unchanged since it was written. A
 * tombstone may appear twice after damage was discarded. */
static bool entry_is_in_order(const struct merge_key_state *state, uint64_t tag, int order)
{
    if (order != 0)
        return order < 0;
    return tag < state->tag || (tag == state->tag && entry_tag_kind(tag) == ENTRY_DELETE);
}

/* True if the job may drop the entry because a range tombstone hides it. */
static bool range_hides_entry(const struct merge_job *job, struct varve_slice user_key,
                              uint64_t tag)
{
    const struct tombstone_view *ranges = &job->ranges;
    if (job->ranges_over_deletes != NULL && entry_tag_kind(tag) == ENTRY_DELETE)
        ranges = job->ranges_over_deletes;
    return tombstone_view_hides(*ranges, user_key, entry_tag_sequence(tag));
}

/* Decodes the input's current entry into `state`, and decides whether it must be written
 * (*ret_needed). The entries of a user key come newest first; *ret_new_key is set for the first.
 * VARVE_CORRUPT: the input is not sorted. */
static enum varve_status entry_examine(const struct merge_job *job, struct merge_key_state *state,
                                       bool *ret_new_key, bool *ret_needed)
{
    struct varve_slice user_key = entry_user_key(job->input->key);
    uint64_t tag = entry_key_tag(job->input->key);
    int order = -1; /* the first entry begins a new key */
    if (state->user_key.size > 0)
        order = user_key_compare(buf_slice(&state->user_key), user_key);
    bool new_key = order != 0;

    if (!entry_is_in_order(state, tag, order))
        return status_raise(VARVE_CORRUPT);
    RETURN_UNLESS_OK(entry_decode(tag, job->input->value, &state->put));

    state->newer_sequence = new_key ? 0 : entry_tag_sequence(state->tag);
    state->tag = tag;
    if (new_key) {
        RETURN_UNLESS_OK(buf_assign(&state->user_key, user_key));
        state->older_are_hidden = false;
    }
    *ret_new_key = new_key;

    /* Drop an entry that a newer one or a range tombstone hides from all readers. Of two entries
     * with the same sequence keep the first; the second is a tombstone from discarding damage. */
    state->older_are_hidden = state->older_are_hidden || range_hides_entry(job, user_key, tag);
    if (state->older_are_hidden || state->newer_sequence == entry_tag_sequence(tag)) {
        *ret_needed = false;
        return VARVE_OK;
    }

    /* No reader looks past the newest entry at or below the GC horizon, so that hides all older
     * ones. If it is a tombstone or has expired, it is itself needed only while an older table may
     * have the key. */
    *ret_needed = true;
    if (entry_tag_sequence(tag) <= job->keep.sequence) {
        state->older_are_hidden = true;
        if ((entry_tag_kind(tag) == ENTRY_DELETE || entry_has_expired(job, state)) &&
            job->older_may_hold != NULL && !job->older_may_hold(job->context, user_key))
            *ret_needed = false;
    } else if (!new_key) {
        /* An overwritten entry stays only if a reader can still see it. */
        *ret_needed =
            snapshots_keep_needs(&job->keep, entry_tag_sequence(tag), state->newer_sequence);
    }
    return VARVE_OK;
}

/* Counts an entry that was overwritten at sequence `newer` and is only kept for a snapshot. The
 * same output table always holds a newer entry of the key: had the newest one been dropped, this
 * entry would have been dropped too. */
static void superseded_record(struct merge_output *output, uint64_t newer)
{
    if (output->superseded_count == 0 || newer < output->superseded_min)
        output->superseded_min = newer;
    output->superseded_max = max_u64(output->superseded_max, newer);
    output->superseded_count++;
}

/* Writes the input's current entry, after reading its value if that has a block of its own. A
 * failed read is also recorded in the input, by whose status callers tell an unreadable input from
 * an unwritable output. */
static enum varve_status put_write(struct merge_output *output, struct put *put)
{
    struct entry_iterator *input = output->job->input;
    const enum varve_status status = entry_iterator_read_value(input, put);
    if (status == VARVE_OK)
        return sstable_writer_add(output->writer, input->key, put);

    input->valid = false;
    input->status = status;
    return status;
}

/* Writes the input's current entry to the open table, or a tombstone if it has expired. */
static enum varve_status entry_write(struct merge_output *output, struct merge_key_state *state)
{
    if (state->newer_sequence != 0)
        superseded_record(output, state->newer_sequence);
    struct varve_slice key = output->job->input->key;
    const bool has_expired = entry_has_expired(output->job, state);
    const uint64_t sequence = entry_tag_sequence(state->tag);
    if ((has_expired || entry_tag_kind(state->tag) == ENTRY_DELETE) &&
        (output->tombstone_min == 0 || sequence < output->tombstone_min))
        output->tombstone_min = sequence;
    if (!has_expired)
        return put_write(output, &state->put);

    uint8_t tombstone[ENTRY_KEY_BYTES_MAX];
    return sstable_writer_add(output->writer, entry_tombstone_key(tombstone, key),
                              &(struct put){0});
}

/* True if the open table must end before `user_key`. Call it for each new key in order, because it
 * also advances past the output boundaries, the keys after which tables preferably end. */
static bool output_should_stop_before(struct merge_output *output, struct varve_slice user_key)
{
    const struct merge_job *job = output->job;
    bool passed_boundary = false, passed_shared_boundary = false;

    while (output->next_boundary < job->boundary_count &&
           varve_slice_compare(user_key, job->boundaries[output->next_boundary]) > 0) {
        if (!passed_shared_boundary)
            passed_shared_boundary = compaction_merge_shares_boundary(
                job->boundaries[output->next_boundary], job->boundary_mask);
        passed_boundary = true;
        output->next_boundary++;
    }
    if (output->writer == NULL) /* no table is open */
        return false;

    /* A table ends at its full size, or at a boundary once it is large enough. It always ends at a
     * boundary that all compactions share, so that tables of different runs line up. */
    uint64_t bytes = sstable_writer_bytes(output->writer);
    return bytes >= output->table_bytes || (passed_boundary && bytes >= job->boundary_bytes) ||
           passed_shared_boundary;
}

/* Writes the input's current entry, unless it is obsolete. Ends and begins tables as needed. */
static enum varve_status merge_step(struct merge_output *output, struct merge_key_state *state)
{
    const struct merge_job *job = output->job;
    bool new_key = false, needed = false;
    RETURN_UNLESS_OK(entry_examine(job, state, &new_key, &needed));

    /* A table ends only between two user keys, so that all entries of a key are in one table. */
    if (new_key && output_should_stop_before(output, entry_user_key(job->input->key)))
        RETURN_UNLESS_OK(output_end(output));
    if (!needed)
        return VARVE_OK;
    if (output->writer == NULL)
        RETURN_UNLESS_OK(output_begin(output));
    return entry_write(output, state);
}

/* Counts the current entry in *passed and *passed_bytes. When either has reached its limit, resets
 * them, and returns whether the job is cancelled. */
static bool poll_cancellation(const struct merge_job *job, const struct put *put, size_t *passed,
                              size_t *passed_bytes)
{
    *passed += 1;
    *passed_bytes += job->input->key.size + put->value.size;
    if (*passed < MERGE_CANCEL_EVERY && *passed_bytes < MERGE_CANCEL_BYTES)
        return false;
    *passed = *passed_bytes = 0;
    return job->cancelled != NULL && job->cancelled(job->context);
}

static void input_seek_start(const struct merge_job *job)
{
    uint8_t target[ENTRY_KEY_BYTES_MAX];
    if (job->start.size == 0)
        job->input->ops->seek_first(job->input);
    else
        job->input->ops->seek(job->input, entry_seek_key(target, job->start));
}

/* Merges the input into output tables. On failure removes the unfinished table, and leaves
 * the finished ones to the caller. */
static enum varve_status merge_all(struct merge_output *output)
{
    const struct merge_job *job = output->job;
    struct merge_key_state state = {0};
    enum varve_status status = VARVE_OK;
    size_t passed = 0, passed_bytes = 0;

    output->table_bytes = min_u64(job->table_bytes, core_space(job->core).max_table_bytes);
    input_seek_start(job);
    while (status == VARVE_OK && job->input->valid &&
           range_ends_after(job->end, entry_user_key(job->input->key))) {
        status = merge_step(output, &state);
        if (status != VARVE_OK)
            break;
        if (poll_cancellation(job, &state.put, &passed, &passed_bytes))
            status = VARVE_CANCELLED;
        else
            job->input->ops->next(job->input);
    }

    if (status == VARVE_OK)
        status = job->input->status;
    if (status == VARVE_OK && output->writer != NULL)
        status = output_end(output);
    output_abort(output); /* does nothing unless a failure has left a table open */
    buf_deinit(&state.user_key);
    return status;
}

enum varve_status compaction_merge_run(const struct merge_job *job, struct manifest_edit *edit)
{
    struct merge_output output = {.job = job, .edit = edit};
    size_t added_before = edit->added_count;
    enum varve_status status = merge_all(&output);
    if (status == VARVE_OK)
        status = env_sync_dir(job->core->env, job->core->dir);
    if (status != VARVE_OK)
        version_set_remove_outputs(job->versions, edit, added_before);
    return status;
}

enum varve_status compaction_merge_measure(const struct merge_job *job, struct merge_size *ret_size)
{
    struct merge_output output = {.job = job};
    enum varve_status status = merge_all(&output);
    *ret_size = output.size;
    return status;
}

enum varve_status compaction_merge_verify_outputs(struct core *core,
                                                  const struct manifest_edit *edit)
{
    enum varve_status status = VARVE_OK;

    for (size_t i = 0; status == VARVE_OK && i < edit->added_count; i++) {
        struct sstable_reader *reader = NULL;
        struct varve_error error = {0};
        status = table_open(core->env, core->dir, &edit->added[i], &reader, &error);
        if (status == VARVE_OK)
            status = sstable_reader_load_filter(reader, /* may_wait */ true, &error);
        if (status != VARVE_OK)
            log_write(&core->log, VARVE_LOG_ERROR,
                      "the compaction output %s cannot be verified: %s", error.path, error.text);
        sstable_reader_free(reader);
    }
    return status;
}
