/*
 * The inputs may overlap in any way, and may contain the same entries. A table is open only while
 * the merge is within its key range, so about as many are open as the store had runs.
 */
#include "engine/repair/job.h"

#include <assert.h>
#include <stdlib.h>

#include "engine/table/table_open.h"

#define TABLE_BYTES ((uint64_t)64 << 20)
#define LEVEL (VARVE_LEVELS_MAX - 1)

struct open_input {
    struct sstable_reader *reader;
    struct entry_iterator *it;
};

struct repair_merge {
    struct repair_job *job;
    struct direct_fetcher fetcher;
    struct open_input *open;
    size_t open_count;
    uint64_t run_id;
    struct tombstone_list *ranges;
    struct buf last_key; /* user key of the previous entry */
};

static int smallest_compare(const void *a, const void *b)
{
    const struct manifest_table *x = a, *y = b;
    return entry_key_compare(buf_slice(&x->smallest), buf_slice(&y->smallest));
}

/* Opens a table as an input of the merge, at its first entry. The caller closes the input, also
 * after a failure. */
static enum varve_status input_open(struct repair_merge *merge, const struct manifest_table *table)
{
    struct repair_job *job = merge->job;
    struct open_input *input = &merge->open[merge->open_count++];
    /* A table that this repair has written is still in the staging directory. */
    const char *dir = table->file_id >= job->first_new_id ? job->staging : job->files.dir;
    *input = (struct open_input){0};
    RETURN_UNLESS_OK(table_open(job->env, dir, table, &input->reader, job->error));
    RETURN_UNLESS_OK(
        sstable_iterator_new(input->reader, &merge->fetcher.base, /* fill */ false, &input->it));
    input->it->ops->seek_first(input->it);
    return input->it->status;
}

static void input_close(struct repair_merge *merge, struct open_input *input)
{
    entry_iterator_free(input->it);
    sstable_reader_free(input->reader);
    *input = merge->open[--merge->open_count];
}

/* Returns the open input with the smallest current key, or NULL if no input is open. */
static struct open_input *input_first(const struct repair_merge *merge)
{
    struct open_input *first = NULL;
    for (size_t i = 0; i < merge->open_count; i++)
        if (first == NULL || entry_key_compare(merge->open[i].it->key, first->it->key) < 0)
            first = &merge->open[i];
    return first;
}

/* Writes the iterator's entry to the output if it is the newest of its key, and not deleted.
 * Tombstones, also those of ranges, are dropped with what they hide, because no older data
 * remains. */
static enum varve_status entry_write(struct repair_merge *merge, struct entry_iterator *it)
{
    const struct varve_slice key = entry_user_key(it->key);
    const uint64_t tag = entry_key_tag(it->key);
    if (varve_slice_compare(key, buf_slice(&merge->last_key)) == 0) /* a newer entry came before */
        return VARVE_OK;
    RETURN_UNLESS_OK(buf_assign(&merge->last_key, key));
    if (entry_tag_kind(tag) == ENTRY_DELETE ||
        tombstone_view_hides(tombstone_view_of(&merge->ranges, UINT64_MAX), key,
                             entry_tag_sequence(tag)))
        return VARVE_OK;

    RETURN_UNLESS_OK(repair_copy(merge->job, it));
    if (sstable_writer_bytes(merge->job->writer) >= TABLE_BYTES)
        return repair_write_end(merge->job, LEVEL, merge->run_id);
    return VARVE_OK;
}

static enum varve_status input_advance(struct repair_merge *merge, struct open_input *input)
{
    RETURN_UNLESS_OK(entry_write(merge, input->it));
    input->it->ops->next(input->it);
    const enum varve_status status = input->it->status;
    if (!input->it->valid)
        input_close(merge, input);
    return status;
}

enum varve_status repair_merge(struct repair_job *job)
{
    assert(job->staging != NULL);
    struct manifest_edit inputs = job->tables;
    if (inputs.added_count == 0)
        return VARVE_OK;
    struct repair_merge merge = {.job = job,
                                 .fetcher = direct_fetcher_make(),
                                 .open = calloc(inputs.added_count, sizeof *merge.open),
                                 .run_id = job->state.next_run_id++};
    if (merge.open == NULL)
        return status_raise(VARVE_NO_MEMORY);

    /* `inputs` owns the old list now, and job->tables receives the outputs. */
    job->tables = (struct manifest_edit){0};
    qsort(inputs.added, inputs.added_count, sizeof *inputs.added, smallest_compare);
    const struct manifest_table *next = inputs.added, *end = next + inputs.added_count;
    enum varve_status status = tombstone_list_apply(NULL, buf_slice(&inputs.ranges_added),
                                                    varve_slice_of(NULL, 0), &merge.ranges);

    /* Write the smallest entry of the open inputs, again and again. Open the next table only when
     * the merge reaches its first key, so that few are open at a time. */
    while (status == VARVE_OK && (next < end || merge.open_count > 0)) {
        struct open_input *first = input_first(&merge);
        if (first == NULL ||
            (next < end && entry_key_compare(buf_slice(&next->smallest), first->it->key) <= 0))
            status = input_open(&merge, next++);
        else
            status = input_advance(&merge, first);
    }

    while (merge.open_count > 0)
        input_close(&merge, merge.open);
    free(merge.open);
    tombstone_list_unref(merge.ranges);
    buf_deinit(&merge.last_key);
    manifest_edit_deinit(&inputs);
    RETURN_UNLESS_OK(status);
    return repair_write_end(job, LEVEL, merge.run_id);
}
